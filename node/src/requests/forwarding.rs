//! A follower passes requests that need the leader to it, and the replies back. The leader treats
//! them like those of its own clients, so sessions, roles, shares and the audit log hold. A request
//! is forwarded once: a node that no longer leads answers *not the leader*.
//!
//! Neither direction can fill a link. A follower has few bytes of requests under way, and queues
//! further writes. Replies are short, because the follower takes the reads of a transaction from
//! its own history, when its client can take them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use raft::{Index, NodeId, Raft};
use wire::{BusyReason, Command, Credentials, Op, PeerFrame, Query, Reply, Request, WriteOutcome};

use super::pending::Requests;
use super::reads::{WaitingRead, WaitingReads, Wanted};
use super::request_id::{AddressedReply, Caller, ClientId, RequestId, RequestKind};
use super::shares::{Hold, Resource};
use crate::limits::{FORWARDED_ELECTIONS_MAX, WATCH_WAIT_US_MAX};
use crate::node::Node;
use crate::outbox::Outbox;
use crate::state::State;

/// The client id of all requests that followers have forwarded. No connection has this id.
const FORWARDED: ClientId = ClientId(u64::MAX - 1);

/// The bytes reserved in a frame besides the request, which is enough for usual credentials.
const FRAME_OVERHEAD: usize = 256;

/// The requests that this follower has passed to a leader, and has not answered yet.
#[derive(Default)]
pub(crate) struct Forwarding {
    /// The peers to which requests can be sent.
    links: BTreeSet<NodeId>,
    pending: BTreeMap<u64, Forwarded>,
    unsent: Vec<UnsentFrame>,
    last_id: u64,
    /// The lowest id that the leader has answered since the last tick.
    answered_id: Option<u64>,
    /// The forwarded transactions that the leader has executed, by log index and request id. This
    /// follower answers their reads once it has applied that index.
    decided: BTreeMap<(Index, u64), WaitingRead>,
    /// The last applied entry, as of the last check for timeouts.
    last_applied: Index,
    /// The time since which the forwarded transactions in `decided` have waited without this
    /// follower applying any entry.
    decided_since_us: u64,
}

/// An encoded `PeerFrame::Forward` that the next `drive` sends.
struct UnsentFrame {
    id: u64,
    frame: Vec<u8>,
}

/// The facts about this node that decide whether forwarded requests have timed out.
struct Progress {
    now_us: u64,
    timeout_us: u64,
    applied: Index,
    /// Whether committed entries wait to be applied.
    is_applying: bool,
    /// Whether the state has lagged behind the leader's for longer than an election takes.
    is_far_behind: bool,
}

/// A request that waits for the leader's reply.
struct Forwarded {
    request: RequestId,
    leader: NodeId,
    /// The time from which the forwarded request's timeout runs: its last progress, or the end of
    /// the waiting time that the client has asked for, as for a lock.
    since_us: u64,
    /// The encoded command, if the request is a transaction. This follower needs it to add the
    /// results of the transaction's reads to the leader's reply.
    txn: Option<Vec<u8>>,
    _hold: Option<Hold>,
}

impl Forwarding {
    /// Creates an empty set of requests. `first_id` must be random, so that a reply to an earlier
    /// process matches no request.
    pub(crate) fn new(first_id: u64) -> Forwarding {
        Forwarding { last_id: first_id >> 1, ..Forwarding::default() }
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(crate) fn send(&mut self, outbox: &mut impl Outbox) {
        for UnsentFrame { id, frame } in std::mem::take(&mut self.unsent) {
            if let Some(forwarded) = self.pending.get(&id) {
                outbox.forward(forwarded.leader, &frame);
            }
        }
    }

    /// Notes that requests can be sent to `peer`.
    pub(crate) fn link_opened(&mut self, peer: NodeId) {
        self.links.insert(peer);
    }

    /// Notes that no requests can be sent to `peer`.
    pub(crate) fn link_closed(&mut self, peer: NodeId) {
        self.links.remove(&peer);
    }

    /// Returns the leader to forward a request to, or `None` if this node must answer it.
    pub(super) fn target(
        &self,
        raft: &Raft,
        state: &State,
        id: &RequestId,
        request: &Request<'_>,
    ) -> Option<NodeId> {
        let leader = raft
            .leader()
            .filter(|leader| id.caller.via.is_none() && self.links.contains(leader))?;
        let needs_leader = match *request {
            Request::Write { .. }
            | Request::ChangeMembers { .. }
            | Request::PinLevel { .. }
            | Request::TransferLeader { .. } => true,
            // Only the leader knows whether a cache is unwanted. A claim that is not applied here
            // yet may be that of a cache.
            Request::Read(Query::WaitLock { token, .. }) => {
                state.last_applied().index < token
                    || state.keyspace.locks.caches.prefix(token).is_some()
            }
            _ => false,
        };
        needs_leader.then_some(leader)
    }

    /// Queues a request for the leader. Returns a reply only if the user's quota is used up.
    pub(super) fn forward(
        &mut self,
        leader: NodeId,
        from: RequestId,
        request: Request<'_>,
        level: u16,
        now_us: u64,
    ) -> Option<Reply> {
        let account = from.account();
        let len = request.content_len();
        let hold = match request {
            // Renewals have a quota of their own, and other writes have queued for theirs.
            _ if from.is_renewal() => None,
            Request::Write { .. } => Some(account.hold(Resource::ForwardedWrites, len)),
            _ if account.has_quota(Resource::Forwarded) => {
                Some(account.hold(Resource::Forwarded, len))
            }
            _ => return Some(Reply::Busy { reason: BusyReason::Waiting }),
        };
        let txn = match request {
            Request::Write { command }
                if let Ok(Some((.., Op::Txn { .. }))) =
                    Command::decode(command).map(Command::into_write) =>
            {
                Some(command.to_vec())
            }
            _ => None,
        };
        // The leader is expected to be silent for as long as the client has asked it to wait.
        let wait_us = if let Request::Read(Query::WaitLock { wait_ms, .. }) = request {
            WATCH_WAIT_US_MAX.min(u64::from(wait_ms) * 1000)
        } else {
            0
        };
        let since_us = now_us + wait_us;
        self.last_id += 1;
        let id = self.last_id;
        let mut frame = Vec::with_capacity(FRAME_OVERHEAD + len);
        let mut credentials = from.caller.credentials.clone();
        if let Some(certificate) =
            credentials.certificate.as_mut().filter(|_| level < wire::LEVEL_0_5)
        {
            certificate.since_ms = 0; // the leader may not know the encoding with a time
        }
        wire::encode_peer(&PeerFrame::Forward { id, credentials, request }, &mut frame);
        self.unsent.push(UnsentFrame { id, frame });
        self.pending.insert(id, Forwarded { request: from, leader, since_us, txn, _hold: hold });
        None
    }

    /// Takes the leader's reply, and returns it for the client. The reply to a transaction with
    /// reads is kept instead, until `release_applied` passes it on.
    fn replied(&mut self, id: u64, reply: Reply, now_us: u64) -> Option<AddressedReply> {
        let Forwarded { request, txn, .. } = self.pending.remove(&id)?;
        self.answered_id = Some(self.answered_id.map_or(id, |other| other.min(id)));
        match (reply, txn) {
            (Reply::Written(written), Some(command))
                if matches!(written.outcome, WriteOutcome::Decided { has_reads: true, .. }) =>
            {
                if self.decided.is_empty() {
                    self.decided_since_us = now_us;
                }
                let read = WaitingRead { request, wanted: Wanted::TxnReads(command, written) };
                self.decided.insert((written.position, id), read);
                None
            }
            (reply, _) => Some((request, reply)),
        }
    }

    /// Moves the forwarded transactions up to the log index `applied` to `reads`, because this
    /// follower can now compute their read results from its own state.
    pub(crate) fn release_applied(&mut self, applied: Index, reads: &mut WaitingReads) {
        let last = (applied, u64::MAX);
        for (_, read) in self.decided.extract_if(..=last, |_, _| true) {
            reads.push_ready(read);
        }
    }

    /// Removes the requests that have timed out or were sent to `lost`, and returns their replies.
    /// They may have reached the leader, so their outcome is unknown.
    fn abandon(&mut self, lost: Option<NodeId>, progress: Progress) -> Vec<AddressedReply> {
        let Progress { now_us, timeout_us, applied, is_applying, is_far_behind } = progress;
        let answered_id = self.answered_id.take();
        let unanswered = self.pending.extract_if(.., |id, forwarded| {
            // While this node is busy with entries, the leader is probably busy with them, too. And
            // a reply to an earlier request shows that the queue ahead of this one moves.
            if is_applying || answered_id.is_some_and(|answered| answered < *id) {
                forwarded.since_us = forwarded.since_us.max(now_us);
            }
            Some(forwarded.leader) == lost || forwarded.since_us + timeout_us <= now_us
        });
        if is_applying || self.last_applied != applied {
            self.last_applied = applied;
            self.decided_since_us = now_us;
        }
        let is_stuck = is_far_behind || self.decided_since_us + timeout_us <= now_us;
        let unapplied = self.decided.extract_if(.., |_, _| is_stuck);
        let unanswered = unanswered.map(|(_, forwarded)| forwarded.request);
        unanswered.chain(unapplied.map(|(_, read)| read.request)).map(without_reply).collect()
    }

    /// Removes the requests whose kind `is_meant`, and returns their replies, as `abandon` does.
    pub(super) fn abandon_kinds(
        &mut self,
        is_meant: impl Fn(RequestKind) -> bool,
    ) -> Vec<AddressedReply> {
        let unanswered = self.pending.extract_if(.., |_, sent| is_meant(sent.request.kind));
        let unapplied = self.decided.extract_if(.., |_, read| is_meant(read.request.kind));
        let unanswered = unanswered.map(|(_, forwarded)| forwarded.request);
        unanswered.chain(unapplied.map(|(_, read)| read.request)).map(without_reply).collect()
    }

    /// Returns whether a forwarded request is unanswered, apart from those that wait for a lock.
    pub(super) fn has_writes(&self) -> bool {
        !self.decided.is_empty()
            || self.pending.values().any(|sent| sent.request.kind != RequestKind::Watch)
    }
}

/// Answers a forwarded request without the leader's reply. A write may have taken effect.
fn without_reply(request: RequestId) -> AddressedReply {
    let reply = match request.kind {
        RequestKind::Watch => Reply::NotLeader { leader: None, client_addr: String::new() },
        _ => Reply::LeadershipLost,
    };
    (request, reply)
}

impl Node {
    /// Handles a request that a follower has forwarded.
    pub(crate) fn forwarded(
        &mut self,
        follower: NodeId,
        id: u64,
        credentials: Credentials,
        request: Request<'_>,
    ) {
        self.replica.coverage.mark("a request is forwarded");
        let caller =
            Caller { name: self.access().name_in(&credentials), credentials, via: Some(follower) };
        self.handle(FORWARDED, id, Rc::new(caller), request);
    }

    /// Handles the leader's reply to a request that this node has forwarded.
    pub(crate) fn forward_reply(&mut self, id: u64, reply: Reply) {
        let Requests { forwarding, reads, replies, .. } = &mut self.requests;
        match forwarding.replied(id, reply, self.replica.clock.now_us) {
            Some(reply) => replies.push(reply),
            None => forwarding.release_applied(self.state.last_applied().index, reads),
        }
    }

    /// Answers the forwarded requests that have timed out, and those that were sent to `lost`.
    pub(crate) fn abandon_forwarded(&mut self, lost: Option<NodeId>) {
        let progress = Progress {
            now_us: self.replica.clock.now_us,
            timeout_us: FORWARDED_ELECTIONS_MAX * self.replica.election_us(),
            applied: self.state.last_applied().index,
            is_applying: self.has_backlog(),
            is_far_behind: self.is_cut_off(),
        };
        for reply in self.requests.forwarding.abandon(lost, progress) {
            self.replica.coverage.mark("a forwarded request gets no reply");
            self.requests.replies.push(reply);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::{Index, Message, Term};
    use wire::Purpose;

    use super::*;
    use crate::fixture::{Member, request_write};

    const LEADER: NodeId = NodeId(2);

    fn follower() -> Node {
        let mut node = Member::new().node;
        node.peer_message(
            LEADER,
            Message::Heartbeat { term: Term(1), leader_commit: Index(0), read_tag: None },
            &[],
        )
        .unwrap();
        node.link_opened(LEADER, Purpose::Entries);
        node
    }

    #[test]
    fn losing_the_leader_link_leaves_a_forwarded_writes_outcome_unknown_and_refuses_the_next() {
        let mut node = follower();
        request_write(&mut node);
        node.link_closed(LEADER, Purpose::Entries);
        request_write(&mut node);
        assert!(matches!(
            node.requests.take_replies()[..],
            [(_, Reply::LeadershipLost), (_, Reply::NotLeader { .. })]
        ));
    }

    #[test]
    fn a_forwarded_write_reports_an_unknown_outcome_at_once_when_the_leader_reconnects() {
        let mut node = follower();
        request_write(&mut node);
        node.link_accepted(LEADER, Purpose::Entries);
        assert!(matches!(node.requests.take_replies()[..], [(_, Reply::LeadershipLost)]));
    }

    #[test]
    fn the_timeout_of_a_forwarded_request_restarts_when_an_earlier_one_is_answered() {
        let mut node = follower();
        for _ in 0..4 {
            request_write(&mut node);
        }
        let last_id = node.requests.forwarding.last_id;
        for (seconds, id, left) in [(2, last_id - 3, 3), (4, last_id - 2, 2), (8, last_id, 0)] {
            node.pass_time(seconds * 1_000_000);
            node.forward_reply(id, Reply::SessionExpired);
            node.abandon_forwarded(None);
            assert_eq!(node.requests.forwarding.pending.len(), left);
        }
    }

    #[test]
    fn a_request_is_forwarded_only_once() {
        let mut node = follower();
        node.forwarded(NodeId(3), 1, Credentials::default(), Request::PinLevel { level: None });
        assert!(matches!(node.requests.take_replies()[..], [(_, Reply::NotLeader { .. })]));
    }
}
