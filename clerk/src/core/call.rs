//! One call in flight, and its attempts.

use std::collections::{BTreeMap, BTreeSet};

use raft::Index;
use wire::Query;

use super::servers::ServerId;
use super::sessions::CallSlot;
use crate::core::RequestId;
use crate::reason::Reason;
use crate::request::Request;
use crate::resume_token::Purpose;
use crate::timeout::Timeout;
use crate::transport::micros;

#[derive(Debug)]
pub(super) struct Call {
    pub(super) request: Request,
    pub(super) began_us: u64,
    pub(super) timeout: Timeout,
    /// It may move while the cluster is slow.
    pub(super) deadline_us: u64,
    /// The bytes that a write takes in the window, once it was sent.
    pub(super) sent_len: usize,
    /// Its entry among the timers.
    pub(super) timer_us: Option<u64>,
    /// Its number in a session, which all attempts share.
    pub(super) slot: Option<CallSlot>,
    /// The slot comes from a resume token, so another process has made attempts, too.
    pub(super) resumed: Option<Purpose>,
    pub(super) phase: Phase,
    /// In `Phase::Joining`: when it chooses a server again.
    pub(super) joining_until_us: u64,
    /// When it began to wait for the greetings of further endpoints.
    pub(super) compares_since_us: Option<u64>,
    /// Sent and not answered: each may take effect. At most one per connection.
    pub(super) attempts: BTreeMap<RequestId, Attempt>,
    /// Some attempt may have taken effect, or may yet, and will never be answered.
    pub(super) lost: bool,
    /// What the cluster had applied before the first attempt, as far as known.
    pub(super) tried_after: Option<Index>,
    /// Servers tried in this sweep.
    pub(super) tried: BTreeSet<ServerId>,
    /// Sweeps without success since the last progress. They determine the pause.
    pub(super) sweeps: u32,
    /// The last failure of each server.
    pub(super) reasons: BTreeMap<ServerId, Reason>,
}

/// What a call waits for.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Phase {
    /// For a server to be chosen.
    Choosing,
    /// For room in the session's window.
    Queued,
    /// For a connection to this server.
    Joining(ServerId),
    /// For the reply to this request.
    Waiting { request: RequestId, server: ServerId, since_us: u64, until_us: u64 },
    /// For the next sweep.
    Pausing { until_us: u64 },
}

/// One request on one connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) struct Attempt {
    pub(super) server: ServerId,
    pub(super) sent_us: u64,
    /// How long the server may wait for a change.
    pub(super) wait_us: u64,
    pub(super) kind: AttemptKind,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum AttemptKind {
    /// The call itself.
    Call,
    /// A request for the status of a node that has forgotten our session. The next session must be
    /// born at a later index.
    News,
}

impl Call {
    pub(super) fn new(request: Request, began_us: u64, timeout: Timeout) -> Call {
        Call {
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
            compares_since_us: None,
            attempts: BTreeMap::new(),
            lost: false,
            tried_after: None,
            tried: BTreeSet::new(),
            sweeps: 0,
            reasons: BTreeMap::new(),
        }
    }

    /// Whether any attempt may have taken effect, or may yet.
    pub(super) fn maybe(&self) -> bool {
        self.request.is_write()
            && (self.lost
                || self.attempts.values().any(|attempt| attempt.kind == AttemptKind::Call))
    }

    /// This attempt will not be answered any more.
    pub(super) fn lose(&mut self, request: RequestId) {
        if self.attempts.remove(&request).is_some_and(|attempt| attempt.kind == AttemptKind::Call) {
            self.lost |= self.request.is_write();
        }
    }

    /// The unanswered attempt at this server.
    pub(super) fn attempt_at(&self, server: ServerId) -> Option<Attempt> {
        self.attempts.values().find(|attempt| attempt.server == server).copied()
    }

    /// This server did not help.
    pub(super) fn failed_at(&mut self, server: ServerId, reason: Reason) {
        self.tried.insert(server);
        self.reasons.insert(server, reason);
    }

    /// The oldest position from which a server can continue a watch, if some have said that they
    /// cannot continue this one.
    pub(super) fn oldest_kept(&self) -> Option<Index> {
        self.reasons
            .values()
            .filter_map(|reason| {
                if let Reason::PositionGone(oldest) = reason { Some(*oldest) } else { None }
            })
            .min()
    }

    /// How long a server may wait for a change before it replies. Only the first one waits. If
    /// another takes its place, an immediate reply shows that it is alive.
    pub(super) fn wait_ms(&self) -> u32 {
        match self.request {
            Request::Read(
                Query::Events(wire::EventsRead { wait_ms: Some(wait_ms), .. })
                | Query::WaitLock { wait_ms, .. },
            ) if self.reasons.is_empty() => wait_ms,
            _ => 0,
        }
    }

    /// What the next attempt sends, unless this is a `Write`. The cluster has applied `known`.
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
                let tried_after = self.maybe().then_some(before);
                wire::Request::ChangeMembers { tried_after, change, known }
            }
            Request::TransferLeader { to } => wire::Request::TransferLeader { to },
            Request::PinLevel { level } => wire::Request::PinLevel { level },
        }
    }

    /// When a timeout is due.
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

    /// Whether it waits for this server.
    pub(super) fn depends_on(&self, server: ServerId) -> bool {
        match self.phase {
            Phase::Joining(at) | Phase::Waiting { server: at, .. } => at == server,
            Phase::Choosing | Phase::Queued | Phase::Pausing { .. } => false,
        }
    }
}
