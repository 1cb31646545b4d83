//! One request in flight, and its attempts.

use std::collections::{BTreeMap, BTreeSet};

use raft::Index;
use wire::Query;

use super::servers::ServerId;
use super::sessions::WriteSlot;
use crate::core::AttemptId;
use crate::reason::Reason;
use crate::request::Request;
use crate::resume_token::Purpose;
use crate::timeout::Timeout;
use crate::transport::micros;

/// A request that has not finished yet, with the state of its retries.
#[derive(Debug)]
pub(super) struct PendingRequest {
    pub(super) request: Request,
    pub(super) began_us: u64,
    pub(super) timeout: Timeout,
    /// The time at which the request times out. An adaptive timeout can postpone it.
    pub(super) deadline_us: u64,
    /// The bytes that this write counts towards the limit on writes in flight, once it was sent.
    pub(super) sent_len: usize,
    /// The time under which the request is filed in `Timers`.
    pub(super) timer_us: Option<u64>,
    /// The session and sequence number of a write, which all its attempts share.
    pub(super) slot: Option<WriteSlot>,
    /// Whether the write's resume token is that of a single write or of a bulk load, or `None` if
    /// it was not resumed. A resumed write may have been sent before.
    pub(super) resumed: Option<Purpose>,
    pub(super) phase: Phase,
    /// The time at which the request stops waiting for a connection, and chooses a server again.
    pub(super) joining_until_us: u64,
    /// The servers for whose new connections the request has waited. It may have gone on to others,
    /// but must still learn if one fails.
    pub(super) joined: BTreeSet<ServerId>,
    /// The time since which the request has waited for other endpoints to say which cluster they
    /// belong to.
    pub(super) compares_since_us: Option<u64>,
    /// The attempts that were sent and not answered, at most one per connection. Each may still
    /// take effect.
    pub(super) attempts: BTreeMap<AttemptId, Attempt>,
    /// Whether an attempt that may take effect will never be answered.
    pub(super) lost: bool,
    /// The highest applied index known before the first attempt of a membership change. Retries
    /// carry it, since an earlier attempt can only have taken effect after that index.
    pub(super) tried_after: Option<Index>,
    /// The servers tried in the current sweep, which is one pass over all servers.
    pub(super) tried: BTreeSet<ServerId>,
    /// The number of pauses so far, each after a failure at all servers or a busy reply. It
    /// determines the backoff.
    pub(super) sweeps: u32,
    /// The last failure of each server.
    pub(super) reasons: BTreeMap<ServerId, Reason>,
}

/// What a request waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// The request needs a server for its next attempt.
    Choosing,
    /// The write waits until fewer writes are in flight.
    Queued,
    /// The request waits for a connection to this server.
    Joining(ServerId),
    /// The request waits for the reply to this attempt.
    Waiting { attempt_id: AttemptId, server: ServerId, since_us: u64, until_us: u64 },
    /// The request backs off before it tries the servers again.
    Pausing { until_us: u64 },
}

/// One transmission of a request, on one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Attempt {
    pub(super) server: ServerId,
    pub(super) sent_us: u64,
    /// How long the server may hold this attempt as a long poll, waiting for a change, before it
    /// replies.
    pub(super) wait_us: u64,
    pub(super) kind: AttemptKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AttemptKind {
    /// The attempt carries the caller's request.
    Request,
    /// The attempt asks for the applied index of a node that has evicted our session. The next
    /// session must begin at a later log index than the evicted one.
    BirthIndex,
}

impl PendingRequest {
    pub(super) fn new(request: Request, began_us: u64, timeout: Timeout) -> PendingRequest {
        PendingRequest {
            request,
            began_us,
            timeout,
            deadline_us: began_us.saturating_add(micros(timeout.shortest())),
            sent_len: 0,
            timer_us: None,
            slot: None,
            resumed: None,
            phase: Phase::Choosing,
            joining_until_us: u64::MAX,
            joined: BTreeSet::new(),
            compares_since_us: None,
            attempts: BTreeMap::new(),
            lost: false,
            tried_after: None,
            tried: BTreeSet::new(),
            sweeps: 0,
            reasons: BTreeMap::new(),
        }
    }

    /// Returns whether any attempt may have taken effect, or may yet.
    pub(super) fn may_take_effect(&self) -> bool {
        self.request.is_write()
            && (self.lost
                || self.attempts.values().any(|attempt| attempt.kind == AttemptKind::Request))
    }

    /// Records that an attempt will never be answered.
    pub(super) fn lose(&mut self, attempt_id: AttemptId) {
        if self
            .attempts
            .remove(&attempt_id)
            .is_some_and(|attempt| attempt.kind == AttemptKind::Request)
        {
            self.lost |= self.request.is_write();
        }
    }

    /// Returns the unanswered attempt at this server.
    pub(super) fn attempt_at(&self, server: ServerId) -> Option<Attempt> {
        self.attempts.values().find(|attempt| attempt.server == server).copied()
    }

    /// Records a failure at `server`, which is not tried again in the current pass over the
    /// servers.
    pub(super) fn failed_at(&mut self, server: ServerId, reason: Reason) {
        self.tried.insert(server);
        self.reasons.insert(server, reason);
    }

    /// Returns the oldest log position that any server still has, among those that replied that the
    /// requested one is gone.
    pub(super) fn oldest_kept(&self) -> Option<Index> {
        self.reasons
            .values()
            .filter_map(|reason| {
                if let Reason::PositionGone { oldest } = reason { Some(*oldest) } else { None }
            })
            .min()
    }

    /// Returns how long a server may wait for a change before it replies. Only the first server
    /// that is tried waits. If another takes its place, an immediate reply shows that it is alive.
    pub(super) fn wait_ms(&self) -> u32 {
        match self.request {
            Request::Read(
                Query::Events(wire::EventsRead { wait_ms: Some(wait_ms), .. })
                | Query::WaitLock { wait_ms, .. },
            ) if self.reasons.is_empty() => wait_ms,
            _ => 0,
        }
    }

    /// Builds the message for the next attempt of any request but a `Write`. `known` is an index
    /// that the cluster has applied.
    pub(super) fn message(&mut self, known: Index) -> wire::Request<'static> {
        match self.request.clone() {
            Request::Write(_) => unreachable!("a write is encoded with its place in a session"),
            Request::Read(mut query) => {
                match &mut query {
                    Query::Events(read) => {
                        read.since = read.since.min(Some(Index(raft::TERM_AND_INDEX_LIMIT - 1)));
                        read.wait_ms = read.wait_ms.and(Some(self.wait_ms()));
                    }
                    Query::WaitLock { wait_ms, .. } => *wait_ms = self.wait_ms(),
                    _ => {}
                }
                wire::Request::Read(query)
            }
            Request::Next(cursor) => wire::Request::Read(cursor.query),
            Request::Status { .. } => wire::Request::Status,
            Request::ChangeMembers(change) => {
                let before = *self.tried_after.get_or_insert(known);
                let tried_after = self.may_take_effect().then_some(before);
                wire::Request::ChangeMembers { tried_after, change, known }
            }
            Request::TransferLeader { to } => wire::Request::TransferLeader { to },
            Request::PinLevel { level } => wire::Request::PinLevel { level },
        }
    }

    /// Returns the time of the request's next timeout.
    pub(super) fn next_due_us(&self) -> u64 {
        match self.phase {
            // Only this node has the next page, so wait for it to the end.
            Phase::Waiting { .. } if matches!(self.request, Request::Next(_)) => self.deadline_us,
            Phase::Waiting { until_us, .. } | Phase::Pausing { until_us } => {
                self.deadline_us.min(until_us)
            }
            Phase::Joining(_) => self.deadline_us.min(self.joining_until_us),
            Phase::Choosing | Phase::Queued => self.deadline_us,
        }
    }

    /// Returns whether the request waits for a connection to `server`, or for its reply.
    pub(super) fn depends_on(&self, server: ServerId) -> bool {
        match self.phase {
            Phase::Joining(at) | Phase::Waiting { server: at, .. } => at == server,
            Phase::Choosing | Phase::Queued | Phase::Pausing { .. } => false,
        }
    }
}
