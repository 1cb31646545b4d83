//! Requests of clients. `handle` admits each one, and queues it, forwards it, or passes it on to
//! `write_path`, `read_path` or `members`. These methods of `Node` connect the pending requests,
//! the state and the replica.

mod access; // what each client may do
pub mod audit; // audit records
pub(crate) mod backups; // backups that are being read
mod cached; // writes of keys that clients cache
mod callers; // who each client is
mod forwarding; // requests that a follower passes to the leader
mod history; // watches, and reads of the past
mod keyed; // writes with an idempotency key
mod log; // pages of the log, for archivers
mod members; // requests for the cluster itself
mod operators; // pending membership changes and transfers
pub(crate) mod pending; // all pending requests
mod queued; // writes that wait to be proposed or forwarded
mod ranges; // ranges of keys, found by a key in them
mod read_path; // what a read waits for, and its reply
pub(crate) mod reads; // pending reads
mod recovery_claims; // claims for the unknown holders of a lost cluster
pub(crate) mod request_id; // where to send a reply
mod reserve; // what a full store still accepts
pub(crate) mod scans; // open scans
pub mod shares; // each user's share of memory and time
pub(crate) mod staleness; // how old a stale read may be
mod stopping; // the pending requests of a node that stops
#[cfg(test)]
mod tests;
mod watches; // watches that wait for a change
mod withdrawals; // proposed changes of users that take permissions away
mod write_path; // from a write to its entry
pub(crate) mod writes; // pending writes

use std::rc::Rc;

use queued::QueuedWrite;
use raft::{ClusterId, Raft};
use request_id::{AddressedReply, Caller, ClientId, RequestId, RequestKind};
use shares::Resource;
use wire::hello::{Origin, Refused, Welcome};
use wire::limits::IDEMPOTENCY_KEY_LEN_MAX;
use wire::{BusyReason, Command, Credentials, LeaseOp, Op, Query, Reply, Request};

use crate::limits;
use crate::node::Node;
use crate::state::members::Members;
use crate::work::REQUEST_WORK;

impl Node {
    /// Accepts the greeting of a client, which may name the cluster that it expects.
    ///
    /// # Errors
    ///
    /// Fails if the client expects another cluster, if this node runs on an old copy of its data,
    /// or if [`Node::identify`] refuses the credentials.
    pub fn client_greeted(
        &mut self,
        client: ClientId,
        cluster_id: Option<ClusterId>,
        credentials: Credentials,
    ) -> Result<Welcome, Refused> {
        // A node that only waits for its first members is no other cluster yet, and says so.
        let is_waiting = self.is_new() && self.members().count() > 1;
        if let Some(theirs) = cluster_id.filter(|_| !is_waiting) {
            self.check_cluster("client", theirs)?;
        }
        if let Some(message) = self.old_copy.clone() {
            return Err(Refused { reason: wire::RefusedReason::OldCopy, message });
        }
        self.identify(client, credentials)?;
        Ok(self.welcome())
    }

    /// Handles a request, which had been received at `now_us`.
    pub fn request(
        &mut self,
        client: ClientId,
        request_id: u64,
        request: Request<'_>,
        now_us: u64,
    ) {
        self.replica.clock.read(now_us);
        let caller = self.requests.callers.get_or_add(client);
        self.handle(client, request_id, caller, request);
    }

    /// Handles a request of a client of this node or of a follower.
    fn handle(
        &mut self,
        client: ClientId,
        request_id: u64,
        caller: Rc<Caller>,
        request: Request<'_>,
    ) {
        let account = self.account_of(&caller);
        let (resource, bytes) = memory_of(&request);
        let has_quota = account.has_quota(resource);
        let hold = account.hold(resource, bytes);
        let is_keyed =
            matches!(request, Request::Write { command } if wire::is_keyed_write(command));
        let id = RequestId {
            client,
            request_id,
            kind: RequestKind::of(&request),
            is_keyed,
            received_us: self.replica.clock.now_us,
            caller,
            hold,
        };
        let answer = match request {
            // Monitoring must work on an overloaded or excluded node, too.
            Request::Status | Request::Members => self.serve(id, request),
            _ if let Some(refusal) = self.refusal(&request, has_quota) => Some((id, refusal)),
            _ if self.turns_away(client, id.caller.via) => Some((id, self.not_leader())),
            Request::Write { command } if self.must_queue(&id) => {
                // A follower limits by itself what it forwards.
                if id.caller.via.is_none() {
                    self.requests.shares.charge(&account, REQUEST_WORK + bytes);
                }
                let write = QueuedWrite { request: id, command: command.to_vec(), since: None };
                return self.requests.queued.push(write);
            }
            _ if let Some(leader) =
                self.requests.forwarding.target(self.raft(), &self.state, &id, &request) =>
            {
                self.forward(leader, id.clone(), request).map(|reply| (id, reply))
            }
            _ => self.serve(id, request),
        };
        self.requests.shares.charge(&account, REQUEST_WORK + bytes);
        if let Some(answer) = answer {
            self.requests.replies.push(answer);
        }
    }

    /// Returns a refusal if the request is invalid, or this node cannot accept it now.
    fn refusal(&self, request: &Request<'_>, has_quota: bool) -> Option<Reply> {
        if let Err(reason) = request.validate() {
            return Some(Reply::Rejected { reason });
        }
        // A refilling node has an outdated state.
        if self.replica.is_refilling() {
            return Some(self.not_leader());
        }
        self.refusal_if_excluded()
            .or_else(|| (!has_quota).then_some(Reply::Busy { reason: BusyReason::Waiting }))
    }

    /// Handles a request on this node. Returns its reply, or `None` if it is now pending.
    fn serve(&mut self, id: RequestId, request: Request<'_>) -> Option<AddressedReply> {
        let reply = match request {
            Request::Write { command } => self.write(id.clone(), command, None),
            Request::Read(query) => return self.start_read(id, query),
            Request::ChangeMembers { tried_after, change, known } => self
                .require_admin(&id, || members::operation(&change))
                .or_else(|| self.is_forming().then(|| self.cannot_serve()))
                .or_else(|| {
                    self.membership_handler().change_members(id.clone(), tried_after, change, known)
                }),
            Request::PinLevel { level } => self
                .require_admin(&id, || members::pin(level))
                .or_else(|| self.membership_handler().pin_level(id.clone(), level)),
            Request::TransferLeader { to } => self
                .require_admin(&id, || members::transfer(to.as_deref()))
                .or_else(|| self.membership_handler().transfer_leader(id.clone(), to.as_deref())),
            // These two need no role. They say nothing of keys or users, and monitoring uses them.
            Request::Status => Some(Reply::Status(Box::new(self.status()))),
            Request::Members => Some(Reply::Members {
                leader: self.replica.raft.leader(),
                members: self.members().addresses(),
            }),
        };
        reply.map(|reply| (id, reply))
    }

    /// Returns a refusal unless the client may administer the cluster. A denial goes into the audit
    /// log as `operation`.
    fn require_admin(
        &mut self,
        id: &RequestId,
        operation: impl FnOnce() -> audit::Operation,
    ) -> Option<Reply> {
        let withdrawals = &self.requests.withdrawals;
        let refusal = self.access().deny_change(id, access::Action::Administer, withdrawals)?;
        if matches!(refusal, Reply::Refused { .. }) {
            self.auditor().denied(id, operation);
        }
        Some(refusal)
    }

    /// Ends a turn of the event loop that has taken `took_us`. Resumes queued writes, and the reads
    /// of users who had used up their share of the turn.
    pub fn end_turn(&mut self, took_us: u64, now_us: u64) {
        self.allow_work(self.replica.config.bounds.turn_work_max);
        self.replica.timing.late_us = took_us.saturating_sub(self.replica.config.tick_us);
        self.requests.shares.end_turn(took_us, now_us);
        let due: Vec<_> = self
            .requests
            .deferred
            .extract_if(.., |_, deferred| deferred.account.may_work())
            .collect();
        for (_, mut deferred) in due {
            let is_awaited = |request: &RequestId| {
                request.caller.via.is_some() || self.requests.callers.contains(request.client)
            };
            for read in deferred.reads.drain(..).filter(|read| is_awaited(&read.request)) {
                self.requests.reads.push_ready(read);
            }
        }
        self.start_queued_writes();
        let is_quiet = self.raft().log().last_index() == self.state.last_applied().index;
        self.requests.watches.pauses.sleep(is_quiet, now_us);
    }

    /// Returns whether this node has no leader, or has lagged behind the leader's commits for a
    /// while.
    pub(crate) fn is_behind(&self) -> bool {
        let age_ms = self.requests.staleness.ms(self.replica.clock.now_us);
        self.replica.raft.leader().is_none()
            || age_ms.is_none_or(|age_ms| age_ms > self.behind_ms())
    }

    fn behind_ms(&self) -> u64 {
        limits::BEHIND_MS + self.extra_timeout_us() / 1_000
    }

    /// Returns whether the state has been out of date for longer than an election usually takes.
    pub(crate) fn is_cut_off(&self) -> bool {
        let now_us = self.replica.clock.now_us;
        self.requests
            .staleness
            .ms(now_us)
            .unwrap_or(now_us.saturating_sub(self.counters.started_us) / 1000)
            > self.behind_ms()
    }

    /// Retries the reads that were set aside while this client's output buffer was full.
    pub fn client_drained(&mut self, client: ClientId) {
        self.requests.reads.unpark(client);
    }

    /// Drops the scans and pending requests of a client that has disconnected.
    pub fn client_gone(&mut self, client: ClientId) {
        if !self.requests.callers.remove(client) {
            return;
        }
        self.requests.awaiting_transfer.retain(|write| write.request.client != client);
        self.requests.watches.client_gone(client);
        self.requests.cached.client_gone(client);
        self.requests.backups.close(&mut self.state, client);
        self.requests.reads.client_gone(client);
        self.requests.scans.client_gone(&mut self.state.keyspace, client);
    }

    /// Whether the cluster is not formed yet, as far as this node knows. If another node leads,
    /// this one may just be behind, for example after a restart while it waits for a snapshot.
    fn is_forming(&self) -> bool {
        !self.state.members.formed()
            && self.replica.raft.leader().is_none_or(|leader| leader == self.replica.id())
    }

    /// Returns the cluster's origin (a hash that tells apart clusters with the same id) for the
    /// greeting of a client, or the reason why it is unknown.
    pub(crate) fn origin(&self) -> Origin {
        if self.members().formed()
            && let Some(origin) = self.members().origin()
        {
            return Origin::Known(origin);
        }
        match self.cannot_serve() {
            Reply::Unavailable { message } => Origin::Unavailable { message },
            Reply::Forming { missing } if self.is_forming() => Origin::Forming { missing },
            _ => Origin::Unavailable {
                message: "it has not received the state of the cluster yet".to_owned(),
            },
        }
    }

    /// Makes the reply of a node whose cluster has not formed yet, or whose peers refuse it.
    fn cannot_serve(&self) -> Reply {
        if let Some(message) = self.replica.announcements.refused.clone() {
            return Reply::Unavailable { message };
        }
        let me = self.replica.id();
        Reply::Forming {
            missing: self
                .state
                .members
                .missing(|node| node == me || self.replica.announcements.is_accepted(node)),
        }
    }

    pub(crate) fn not_leader(&self) -> Reply {
        not_leader(&self.replica.raft, self.members())
    }
}

/// Makes the reply that sends a client to the leader, with its address if `members` has one.
fn not_leader(raft: &Raft, members: &Members) -> Reply {
    let leader = raft.leader().filter(|leader| *leader != raft.id());
    let client_addr = leader.map_or("", |leader| members.client_addr(leader));
    Reply::NotLeader { leader, client_addr: client_addr.to_owned() }
}

/// Returns the quota that a pending request counts against, and its size in bytes.
fn memory_of(request: &Request<'_>) -> (Resource, usize) {
    match request {
        // The keys of a watch are stored twice: in the request, and in a search tree.
        Request::Read(Query::Events(_) | Query::EventsBy { .. } | Query::WaitLock { .. }) => {
            (Resource::Watches, 2 * request.content_len())
        }
        Request::Read(query) if query.is_stale() => (Resource::LocalReads, query.content_len()),
        Request::Read(Query::Backup { .. } | Query::Base | Query::ScanNext { .. }) => {
            (Resource::LocalReads, 0)
        }
        Request::Write { command } if is_renewal(command) => (Resource::Renewals, 0),
        Request::Write { command } if limits::SHORT_WRITE_LEN_MAX < command.len() => {
            (Resource::LongWrites, request.content_len())
        }
        // The reply to a renewal lacks the TTL, so the gateway reads that with each one.
        Request::Read(Query::LeaseKeys { from: None, .. }) => (Resource::Renewals, 0),
        _ => (Resource::Requests, request.content_len()),
    }
}

fn is_renewal(command: &[u8]) -> bool {
    // Longer commands need not be decoded.
    const RENEWAL_LEN_MAX: usize = 64;
    const KEYED_RENEWAL_LEN_MAX: usize = 2 * RENEWAL_LEN_MAX + IDEMPOTENCY_KEY_LEN_MAX;
    let len_max =
        if wire::is_keyed_write(command) { KEYED_RENEWAL_LEN_MAX } else { RENEWAL_LEN_MAX };
    command.len() <= len_max
        && matches!(
            Command::decode(command).map(Command::into_write),
            Ok(Some((.., Op::Lease(LeaseOp::Keep { .. }))))
        )
}
