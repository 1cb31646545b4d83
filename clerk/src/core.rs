//! The client without I/O: events go in, actions come out. It decides which server to try next,
//! which retries are safe, and what the outcome of a request is. It has no clock, no socket and no
//! random source, so the simulator runs the same code as `kvcli`.
//!
//! ```text
//! submit, connected, received, closed, tick  ->  Core  ->  Dial, Send, Close, Finished
//! ```
//!
//! **Outcomes.** An attempt of a write may take effect until a node says otherwise: *not the
//! leader*, *busy*, *forming*, *replaced* and *session expired* do; silence, a lost connection and
//! lost leadership do not. If every attempt was answered "no", the request is not done. If any
//! other attempt remains, the request is unknown, unless an attempt succeeds: all attempts have the
//! same number in the same session, so one answer settles them all.
//!
//! **Choice of a server.** First the server that is believed to lead, then connected ones, then the
//! others in order. A server that has not answered in the usual time is avoided for a second, and
//! comes last until it is heard again.
//!
//! No server is tried twice before all others were tried once: that is a sweep. There is a short
//! pause between sweeps. A request waits only briefly for a new connection before it dials the next
//! server as well. Followers forward writes, so a write does not wait for a connection to the
//! leader if the last one has failed, or if it may be the client's only write.
//!
//! **Timeouts.** After twice the recent latency of a server, a request goes on to the next one. The
//! connection stays open, since the greeting or reply may still come: that is how a client that has
//! measured nothing gets its first answer from a slow cluster. A connection without any reply is
//! closed in the end.
//!
//! **Overload.** A write is not repeated elsewhere while its server completes other writes, and the
//! bytes in flight are limited. So retries add little to the load that has caused them.

mod choice; // which server a request tries next
mod cluster; // checks that the endpoints are one cluster
mod connections; // dials, greetings and frames
mod credentials; // the token of the user
mod latency; // what timeouts follow
mod lists; // which server continues a list
mod pending; // one request in flight
mod refresh; // keeps the members and the leader up to date
mod servers; // known servers and their connections
mod sessions; // sessions and sequence numbers, which make retries safe
mod settle; // what a reply or its absence means for a request
mod timeouts; // when to try another server
mod timers; // when each request needs attention

#[cfg(test)]
mod random_networks; // a request always finishes once, with a true outcome
#[cfg(test)]
pub(crate) mod scenarios; // single situations
#[cfg(test)]
mod script; // a scripted network for both

use std::collections::{BTreeMap, BTreeSet};

use raft::ClusterId;
use wire::AccessToken;
use wire::command::SessionId;

use self::choice::behind_other_writes;
pub(crate) use self::cluster::ClusterName;
use self::credentials::Credentials;
pub(crate) use self::latency::ATTEMPT_US_MAX;
use self::latency::Latency;
use self::pending::{Attempt, AttemptKind, PendingRequest, Phase};
use self::refresh::Refresh;
use self::servers::{ConnectDeadlines, Link, PendingConnection, ServerId, Servers};
use self::sessions::{Sessions, WriteSlot};
pub use self::timeouts::Timeouts;
use self::timers::Timers;
use crate::answer::Answer;
use crate::error::ClerkError;
use crate::reason::{Reason, Tried};
use crate::request::Request;
use crate::resume_token::{Purpose, ResumeToken};
use crate::timeout::Timeout;
use crate::transport::micros;

/// The total size of writes in flight, in bytes, above which further writes wait in the client.
/// More would only wait in the connection, where nothing can overtake them, and be sent again after
/// each failure.
const WINDOW_LEN_MAX: usize = 4 << 20;
/// The length of a request's adaptive timeout, as a multiple of the timeout of one attempt at the
/// measured latency.
const ATTEMPTS_PER_REQUEST: u64 = 10;

/// An output of the client's state machine (`Core`), which its caller must carry out.
#[derive(Debug)]
pub enum Action {
    /// Connect to this address, then call `connected` or `closed`.
    Dial {
        /// The id of the new connection.
        connection: ConnectionId,
        /// The server's address, as `HOST:PORT`.
        address: String,
    },
    /// Send these bytes, in order. The connection is established.
    Send {
        /// The connection to send on.
        connection: ConnectionId,
        /// One or more complete frames.
        bytes: Vec<u8>,
        /// The request that the bytes belong to, or `None` for a greeting or a refresh of the
        /// members.
        number: Option<RequestNumber>,
    },
    /// Close the connection, or stop dialling. The core needs no confirmation.
    Close {
        /// The connection to close.
        connection: ConnectionId,
    },
    /// A request has finished.
    Finished {
        /// The number that `submit` or `resume` returned for the request.
        number: RequestNumber,
        /// The node's reply, or why the request has failed.
        outcome: Result<Answer, ClerkError>,
    },
}

/// Settings of a `Core`, the state machine of a client.
#[derive(Clone, Debug)]
pub struct CoreConfig {
    /// The addresses of some members, as `HOST:PORT`. The core learns the others from them.
    pub endpoints: Vec<String>,
    /// The id of the first session, which must be 128 random bits. Two clerks with the same session
    /// would get each other's replies.
    pub session: SessionId,
    /// The seed for the jitter of pauses between retries.
    pub seed: u64,
    /// The expected cluster, if known.
    pub cluster_id: Option<ClusterId>,
    /// The user's access token, if there is one.
    pub token: Option<AccessToken>,
    /// The timeouts of single attempts.
    pub timeouts: Timeouts,
}

/// The state machine of a client, which chooses servers and retries requests without doing any I/O.
#[derive(Debug)]
pub struct Core {
    timeouts: Timeouts,
    /// The recent latency of all servers together, which adaptive timeouts follow.
    latency: Latency,
    /// The total size of the writes in flight, in bytes.
    window_len: usize,
    credentials: Credentials,
    /// The cluster that this client uses, or `None` until it has chosen one from the greetings of
    /// its endpoints.
    cluster_id: Option<ClusterId>,
    /// The hash that tells this client's cluster apart from others with the same id, once it is
    /// known.
    pub(crate) origin: Option<u64>,
    /// The number of connections so far on which a server has answered this client's `Hello`.
    pub(crate) greeting_count: u64,
    servers: Servers,
    refresh: Refresh,
    sessions: Sessions,
    requests: BTreeMap<RequestNumber, PendingRequest>,
    /// The request that each unanswered attempt belongs to.
    attempts: BTreeMap<AttemptId, RequestNumber>,
    /// The requests that need a server, which are those in `Phase::Choosing`.
    choosing: BTreeSet<RequestNumber>,
    /// The writes that wait until fewer writes are in flight, which are those in `Phase::Queued`.
    queued: BTreeSet<RequestNumber>,
    timers: Timers,
    actions: Vec<Action>,
    random: fastrand::Rng,
    now_us: u64,
    next_number: u64,
    next_attempt: u64,
}

impl Core {
    /// Creates a core, which dials no server before the first request.
    pub fn new(config: CoreConfig) -> Core {
        Core {
            timeouts: config.timeouts,
            latency: Latency::default(),
            window_len: 0,
            credentials: Credentials { token: config.token, source: None },
            cluster_id: config.cluster_id,
            origin: None,
            greeting_count: 0,
            servers: Servers::new(config.endpoints),
            refresh: Refresh::default(),
            sessions: Sessions::new(config.session),
            requests: BTreeMap::new(),
            attempts: BTreeMap::new(),
            choosing: BTreeSet::new(),
            queued: BTreeSet::new(),
            timers: Timers::default(),
            actions: Vec::new(),
            random: fastrand::Rng::with_seed(config.seed),
            now_us: 0,
            next_number: 1,
            next_attempt: 1,
        }
    }

    /// Starts a request, which finishes within `timeout`.
    pub fn submit(&mut self, now_us: u64, request: Request, timeout: Timeout) -> RequestNumber {
        let now_us = self.advance_clock(now_us);
        let checked = request.check();
        let target = if let Request::Status { address } = &request {
            Some(self.servers.add(address))
        } else {
            None
        };
        let number = self.enter(PendingRequest::new(request, now_us, timeout));
        match (checked, target) {
            (Err(reason), _) => self.finish(number, Err(ClerkError::Rejected { reason })),
            // the list of servers is full
            (_, Some(None)) => {
                self.finish(number, Err(ClerkError::NotDone { endpoints: Vec::new() }))
            }
            _ => self.proceed(),
        }
        number
    }

    /// Repeats a write whose outcome an earlier client could not learn, so that it takes effect at
    /// most once. With the resume token of an interrupted bulk load, it sends the first write that
    /// continues the load.
    ///
    /// # Panics
    /// If the token belongs to another write: see [`ResumeToken::is_of`].
    pub fn resume(
        &mut self,
        now_us: u64,
        request: Request,
        token: ResumeToken,
        timeout: Timeout,
    ) -> RequestNumber {
        assert!(token.is_of(&request), "a resume token of another write");
        let now_us = self.advance_clock(now_us);
        let mut pending = PendingRequest::new(request, now_us, timeout);
        pending.slot = Some(WriteSlot {
            session: token.session,
            birth_index: token.birth_index,
            seq: token.seq,
        });
        pending.resumed = Some(token.purpose);
        pending.lost = true;
        let known = *self.cluster_id.get_or_insert(token.cluster_id);
        let number = self.enter(pending);
        if known == token.cluster_id
            && token.origin.is_none_or(|origin| *self.origin.get_or_insert(origin) == origin)
        {
            self.proceed();
        } else {
            let message = format!(
                "the token belongs to cluster {}, and this is another cluster, {known}",
                token.cluster_id
            );
            self.finish(
                number,
                Err(ClerkError::Refused {
                    message,
                    resume: Some(Box::new(token)),
                    endpoints: Vec::new(),
                }),
            );
        }
        number
    }

    /// Returns the expected cluster, or the one that was chosen for the first request other than a
    /// status.
    pub fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster_id
    }

    /// Copies what another core knows of the cluster, its members and the access token. This core's
    /// connection ids start at `first`.
    pub(crate) fn inherit(&mut self, other: &Core, first: ConnectionId) {
        self.cluster_id = other.cluster_id;
        self.origin = other.origin;
        self.credentials.token.clone_from(&other.credentials.token);
        self.latency = other.latency;
        self.servers.inherit(&other.servers, first);
    }

    /// Uses one session for all writes until `leave_session`, even if the outcome of some is
    /// unknown.
    pub fn hold_session(&mut self) {
        self.sessions.hold();
    }

    /// Ends the session started by `hold_session`. If the outcome of any write is unknown, returns
    /// a token for a write with this digest. Once that write was `resume`d, and is answered or the
    /// cluster has evicted the session (`Unknown` without a token), none of the older writes can
    /// take effect any more.
    pub fn leave_session(&mut self, op_digest: u32) -> Option<ResumeToken> {
        let WriteSlot { session, birth_index, seq } = self.sessions.leave()?;
        Some(ResumeToken {
            purpose: Purpose::Load,
            cluster_id: self.cluster_id?,
            origin: self.origin,
            session,
            birth_index,
            seq,
            op_digest,
        })
    }

    /// Cancels a request, which finishes as if it had timed out.
    pub fn cancel(&mut self, now_us: u64, number: RequestNumber) {
        self.advance_clock(now_us);
        if self.requests.contains_key(&number) {
            self.time_out(number);
        }
        self.proceed();
    }

    /// Returns whether greetings carry an access token, which must be kept secret.
    pub fn has_token(&self) -> bool {
        self.credentials.token.is_some() || self.credentials.source.is_some()
    }

    /// Asks `source` for the token of each greeting, and after each denial. A request that was
    /// denied with an older token is repeated on a new connection.
    pub fn set_token_source(
        &mut self,
        source: impl FnMut() -> Option<AccessToken> + Send + 'static,
    ) {
        self.credentials.source = Some(Box::new(source));
    }

    /// Handles all timeouts that are due at `now_us`.
    pub fn tick(&mut self, now_us: u64) {
        let now_us = self.advance_clock(now_us);
        if self.refresh_due_us().is_some_and(|due_us| due_us <= now_us) {
            self.refresh_members();
        }
        let due = self.timers.due(now_us);
        for number in &due {
            if self.requests.get(number).is_some_and(|pending| pending.deadline_us <= now_us)
                && !self.extend(*number)
            {
                self.time_out(*number);
            }
        }
        // Connections that are not ready in time are first skipped, and later dialled again.
        for id in self.servers.ids() {
            let Some(PendingConnection { since_us, is_skipped, reason }) =
                self.servers.get(id).link.awaited()
            else {
                continue;
            };
            let ConnectDeadlines { skip_us, overdue_us } =
                self.servers.connect_deadlines_us(id, since_us, &self.timeouts);
            if overdue_us <= now_us {
                let other = self.servers.set_aside(id, now_us);
                self.close(other);
                self.server_failed(id, reason);
            } else if !is_skipped && skip_us <= now_us {
                self.servers.skip(id);
                self.servers.silent(id, now_us + self.timeouts.avoid_us);
                self.go_elsewhere(id, &reason);
            }
        }
        // Requests whose attempt or pause has timed out choose a server again.
        for number in due {
            let Some(pending) = self.requests.get_mut(&number) else { continue };
            if let Some(phase) = behind_other_writes(pending, &self.servers, now_us, &self.timeouts)
            {
                pending.phase = phase;
                self.choosing.remove(&number);
                self.timers.set(number, pending);
                continue;
            }
            match pending.phase {
                Phase::Waiting { server, since_us, .. } if pending.next_due_us() <= now_us => {
                    pending.failed_at(server, Reason::NoReply);
                    if !self.servers.has_spoken_since(server, since_us) {
                        self.servers.silent(server, now_us + self.timeouts.avoid_us);
                    }
                }
                Phase::Pausing { until_us } if until_us <= now_us => pending.tried.clear(),
                Phase::Joining(_) if pending.joining_until_us <= now_us => {}
                _ => continue,
            }
            pending.phase = Phase::Choosing;
            self.choosing.insert(number);
        }
        self.proceed();
    }

    /// Postpones the deadline of a request with an adaptive timeout if the cluster is slow. Returns
    /// whether it did.
    fn extend(&mut self, number: RequestNumber) -> bool {
        let Some(&PendingRequest { began_us, timeout, .. }) = self.requests.get(&number) else {
            return false;
        };
        let deadline_us = began_us.saturating_add(self.extended_timeout_us(began_us, timeout));
        self.with_request(number, |pending| pending.deadline_us = deadline_us);
        self.set_timer(number);
        self.now_us < deadline_us
    }

    /// Returns how long a request with this timeout may take.
    pub(crate) fn extended_timeout_us(&self, began_us: u64, timeout: Timeout) -> u64 {
        let measured_us = ATTEMPTS_PER_REQUEST * self.latency.timeout_us(began_us, 0);
        measured_us.clamp(micros(timeout.shortest()), micros(timeout.longest()))
    }

    /// Returns when `tick` must be called, if nothing else happens before.
    pub fn next_tick_us(&self) -> Option<u64> {
        let links = self.servers.ids().filter_map(|id| {
            let PendingConnection { since_us, is_skipped, .. } =
                self.servers.get(id).link.awaited()?;
            let ConnectDeadlines { skip_us, overdue_us } =
                self.servers.connect_deadlines_us(id, since_us, &self.timeouts);
            Some(if is_skipped { overdue_us } else { skip_us })
        });
        links.chain(self.timers.first_us()).chain(self.refresh_due_us()).min()
    }

    /// Takes the actions that the core has queued, in order.
    pub fn take_actions(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.actions)
    }

    /// Returns the number of unfinished requests.
    pub fn requests_in_flight(&self) -> usize {
        self.requests.len()
    }

    /// Returns the servers that a request has tried so far, and why each did not help.
    pub fn tried(&self, number: RequestNumber) -> Vec<Tried> {
        self.requests.get(&number).map(|pending| self.tried_by(pending)).unwrap_or_default()
    }

    /// Returns the session and sequence number of an unfinished write, for tests, or `None` if it
    /// was not sent yet. They change if the cluster has evicted the session without running the
    /// request.
    pub fn identity(&self, number: RequestNumber) -> Option<(SessionId, u64)> {
        self.requests.get(&number)?.slot.map(|slot| (slot.session, slot.seq))
    }

    /// Advances the core's clock, which never goes back, and returns the current time.
    fn advance_clock(&mut self, now_us: u64) -> u64 {
        self.now_us = self.now_us.max(now_us);
        self.now_us
    }

    /// Registers a new request, and returns its number.
    fn enter(&mut self, pending: PendingRequest) -> RequestNumber {
        let number = RequestNumber(self.next_number);
        self.next_number += 1;
        // An archiver never stops reading, and a follower would ask the leader each time.
        let reads_log = matches!(pending.request.query(), Some(wire::Query::Log { .. }));
        self.refresh.needs_leader |= pending.request.is_write() || reads_log;
        self.requests.insert(number, pending);
        self.choosing.insert(number);
        number
    }

    /// Finds a server for every request that needs one. Runs after every event.
    fn proceed(&mut self) {
        while let Some(number) = self.choosing.pop_first() {
            self.place(number);
            self.set_timer(number);
        }
    }

    fn set_timer(&mut self, number: RequestNumber) {
        if let Some(pending) = self.requests.get_mut(&number) {
            self.timers.set(number, pending);
        }
    }

    fn with_request<T>(
        &mut self,
        number: RequestNumber,
        change: impl FnOnce(&mut PendingRequest) -> T,
    ) {
        if let Some(pending) = self.requests.get_mut(&number) {
            change(pending);
        }
    }

    /// Sends an attempt to a connected server, or queues a write while too many are in flight.
    fn send(&mut self, number: RequestNumber, id: ServerId) {
        let Some(connection) = self.servers.get(id).link.connection() else { return };
        let Some(pending) = self.requests.get_mut(&number) else { return };
        if matches!(pending.request, Request::Write(_)) && pending.slot.is_none() {
            if self.window_len < WINDOW_LEN_MAX || pending.request.is_renewal() {
                pending.slot = self.sessions.assign();
            }
            if pending.slot.is_none() {
                pending.phase = Phase::Queued;
                self.queued.insert(number);
                return;
            }
        }
        let attempt_id = AttemptId(self.next_attempt);
        self.next_attempt += 1;
        let mut bytes = Vec::new();
        match (&pending.request, pending.slot) {
            (Request::Write(op), Some(slot)) => {
                let id = match pending.resumed {
                    Some(Purpose::Load) => Sessions::fence_id(slot),
                    Some(Purpose::Write) | None => self.sessions.write_id(slot),
                };
                wire::encode_write_request(attempt_id.0, &id, op, &mut bytes);
                self.window_len = self.window_len - pending.sent_len + bytes.len();
                pending.sent_len = bytes.len();
            }
            _ => {
                let message = pending.message(self.sessions.known_index());
                wire::encode_request(attempt_id.0, &message, &mut bytes);
            }
        }
        self.await_reply(number, attempt_id, id, AttemptKind::Request);
        self.actions.push(Action::Send { connection, bytes, number: Some(number) });
    }

    /// Records a new attempt, and starts its timeout.
    fn await_reply(
        &mut self,
        number: RequestNumber,
        attempt_id: AttemptId,
        server: ServerId,
        kind: AttemptKind,
    ) {
        let Some(pending) = self.requests.get_mut(&number) else { return };
        let sent_us = self.now_us;
        let wait_us = u64::from(pending.wait_ms()) * 1000;
        let until_us =
            sent_us + wait_us + self.servers.reply_timeout_us(server, sent_us, &self.timeouts);
        self.attempts.insert(attempt_id, number);
        pending.attempts.insert(attempt_id, Attempt { server, sent_us, wait_us, kind });
        pending.phase = Phase::Waiting { attempt_id, server, since_us: sent_us, until_us };
        self.timers.set(number, pending);
    }

    /// Returns the last failure at each server, counting the current wait as a timeout.
    fn tried_by(&self, pending: &PendingRequest) -> Vec<Tried> {
        let mut reasons = pending.reasons.clone();
        match pending.phase {
            // The last failure is more informative than "connecting".
            Phase::Joining(id) => {
                let greeting = matches!(self.servers.get(id).link, Link::Greeting { .. });
                reasons.entry(id).or_insert(if greeting {
                    Reason::NoGreeting
                } else {
                    Reason::ConnectTimeout
                });
            }
            Phase::Waiting { server, attempt_id, since_us, .. }
                if pending.attempts.contains_key(&attempt_id) =>
            {
                // An attempt that was only just sent says less than the previous failure.
                let is_fresh = self.now_us < since_us + self.timeouts.reply_us / 5;
                if !is_fresh || !reasons.contains_key(&server) {
                    reasons.insert(server, Reason::NoReply);
                }
            }
            Phase::Waiting { .. } | Phase::Choosing | Phase::Queued | Phase::Pausing { .. } => {}
        }
        reasons
            .into_iter()
            .map(|(id, reason)| Tried { address: self.servers.get(id).address.clone(), reason })
            .collect()
    }
}

/// Identifies a connection. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ConnectionId(pub u64);

/// Identifies a request. Never reused.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestNumber(pub u64);

/// Identifies one attempt of a request. It is the request id on the wire.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct AttemptId(pub(super) u64);
