//! A follower passes requests that need the leader to it, and the replies back. The leader treats
//! them like those of its own clients, so sessions, roles, shares and the audit log hold. A request
//! is forwarded once: a node that no longer leads answers *not the leader*.
//!
//! Neither direction can fill a link. A follower has few bytes of requests under way, and queues
//! further writes. Replies are short, because the follower takes the reads of a transaction from
//! its own history, when its client has room for them.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use raft::{Index, NodeId};
use wire::{BusyReason, Command, Credentials, Op, PeerFrame, Query, Reply, Request, WriteOutcome};

use super::reads::{WaitingRead, Wanted};
use super::request_id::{Caller, ClientId, RequestId, RequestKind};
use super::shares::{Hold, Resource};
use crate::limits::{FORWARDED_ELECTIONS_MAX, WATCH_WAIT_US_MAX};
use crate::node::Node;
use crate::outbox::Outbox;

/// Stands for the clients of other nodes. No connection has this id.
const FORWARDED: ClientId = ClientId(u64::MAX - 1);

#[derive(Default)]
pub(crate) struct Forwarding {
    /// The peers to which requests can be sent.
    pub(crate) links: BTreeSet<NodeId>,
    pending: BTreeMap<u64, Forwarded>,
    /// Encoded frames.
    unsent: Vec<(u64, Vec<u8>)>,
    last_id: u64,
    /// The lowest id that the leader has answered since the last tick.
    answered_id: Option<u64>,
    /// Transactions that have taken effect at a position that this node has not applied, by that
    /// position and their id.
    decided: BTreeMap<(Index, u64), WaitingRead>,
    /// The last applied entry, and since when these transactions have waited for the next.
    applied: (Index, u64),
}

struct Forwarded {
    request: RequestId,
    leader: NodeId,
    /// When it last made progress, or when the wait that it has asked for ends.
    since_us: u64,
    /// Its command, if it is a transaction.
    txn: Option<Vec<u8>>,
    _room: Option<Hold>,
}

impl Forwarding {
    /// `first_id` is random, so that a reply to an earlier process matches no request.
    pub(crate) fn new(first_id: u64) -> Forwarding {
        Forwarding { last_id: first_id >> 1, ..Forwarding::default() }
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.unsent.is_empty()
    }

    pub(crate) fn send(&mut self, outbox: &mut impl Outbox) {
        for (id, frame) in std::mem::take(&mut self.unsent) {
            if let Some(forwarded) = self.pending.get(&id) {
                outbox.forward(forwarded.leader, &frame);
            }
        }
    }
}

impl Node {
    /// The node to which this request is to be forwarded.
    pub(super) fn forwards_to(&self, id: &RequestId, request: &Request<'_>) -> Option<NodeId> {
        let leader = self.leader().filter(|leader| {
            id.caller.via.is_none() && self.requests.forwarding.links.contains(leader)
        })?;
        let needs_leader = match *request {
            Request::Write { .. }
            | Request::ChangeMembers { .. }
            | Request::PinLevel { .. }
            | Request::TransferLeader { .. } => true,
            // Only the leader knows whether a cache is unwanted. A claim that is not applied here
            // yet may be that of a cache.
            Request::Read(Query::WaitLock { token, .. }) => {
                self.state.last_applied().index < token
                    || self.state.keyspace.locks.caches.prefix(token).is_some()
            }
            _ => false,
        };
        needs_leader.then_some(leader)
    }

    pub(super) fn forward(
        &mut self,
        leader: NodeId,
        from: RequestId,
        request: Request<'_>,
    ) -> Option<Reply> {
        let account = from.account();
        let len = request.content_len();
        let room = match request {
            _ if from.is_renewal() => None,
            Request::Write { .. } => Some(account.hold(Resource::ForwardedWrites, len)),
            _ if account.has_room(Resource::Forwarded) => {
                Some(account.hold(Resource::Forwarded, len))
            }
            _ => return Some(Reply::Busy { reason: BusyReason::Waiting }),
        };
        let txn = match request {
            Request::Write { command }
                if let Ok(Command::Write { op: Op::Txn { .. }, .. }) = Command::decode(command) =>
            {
                Some(command.to_vec())
            }
            _ => None,
        };
        let wait_us = if let Request::Read(Query::WaitLock { wait_ms, .. }) = request {
            WATCH_WAIT_US_MAX.min(u64::from(wait_ms) * 1000)
        } else {
            0
        };
        let since_us = self.replica.clock.now_us + wait_us;
        let forwarding = &mut self.requests.forwarding;
        forwarding.last_id += 1;
        let id = forwarding.last_id;
        let mut frame = Vec::with_capacity(256 + len);
        wire::encode_peer(
            &PeerFrame::Forward { id, credentials: from.caller.credentials.clone(), request },
            &mut frame,
        );
        forwarding.unsent.push((id, frame));
        forwarding
            .pending
            .insert(id, Forwarded { request: from, leader, since_us, txn, _room: room });
        None
    }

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

    /// The leader has answered.
    pub(crate) fn forward_reply(&mut self, id: u64, reply: Reply) {
        let forwarding = &mut self.requests.forwarding;
        let Some(Forwarded { request, txn, .. }) = forwarding.pending.remove(&id) else { return };
        forwarding.answered_id = Some(forwarding.answered_id.map_or(id, |other| other.min(id)));
        match (reply, txn) {
            (Reply::Written(written), Some(command))
                if matches!(written.outcome, WriteOutcome::Decided { has_reads: true, .. }) =>
            {
                if forwarding.decided.is_empty() {
                    forwarding.applied.1 = self.replica.clock.now_us;
                }
                let read = WaitingRead { request, wanted: Wanted::TxnReads(command, written) };
                forwarding.decided.insert((written.position, id), read);
                self.finish_forwarded();
            }
            (reply, _) => self.requests.replies.push((request, reply)),
        }
    }

    /// Turns the forwarded transactions that this node has applied into reads.
    pub(crate) fn finish_forwarded(&mut self) {
        let last = (self.state.last_applied().index, u64::MAX);
        for (_, read) in self.requests.forwarding.decided.extract_if(..=last, |_, _| true) {
            self.requests.reads.wait_for_room(read);
        }
    }

    /// Answers the requests that make no progress, and those that were sent to `lost`. They
    /// may have arrived, so their outcome is unknown.
    pub(crate) fn abandon_forwarded(&mut self, lost: Option<NodeId>) {
        let now_us = self.replica.clock.now_us;
        let timeout_us = FORWARDED_ELECTIONS_MAX * self.replica.election_us();
        let is_far_behind = self.is_cut_off();
        // While this node is busy with entries, the leader is probably busy with them, too.
        let is_applying = self.has_backlog();
        let applied = self.state.last_applied().index;
        let forwarding = &mut self.requests.forwarding;
        let answered_id = forwarding.answered_id.take();
        let unanswered = forwarding.pending.extract_if(.., |id, forwarded| {
            // A reply to an earlier request shows that the queue ahead of this one moves.
            if is_applying || answered_id.is_some_and(|answered| answered < *id) {
                forwarded.since_us = forwarded.since_us.max(now_us);
            }
            Some(forwarded.leader) == lost || forwarded.since_us + timeout_us <= now_us
        });
        if is_applying || forwarding.applied.0 != applied {
            forwarding.applied = (applied, now_us);
        }
        let is_stuck = is_far_behind || forwarding.applied.1 + timeout_us <= now_us;
        let unapplied = forwarding.decided.extract_if(.., |_, _| is_stuck);
        let unanswered = unanswered.map(|(_, forwarded)| forwarded.request);
        for request in unanswered.chain(unapplied.map(|(_, read)| read.request)) {
            self.replica.coverage.mark("a forwarded request gets no reply");
            let reply = match request.kind {
                RequestKind::Watch => Reply::NotLeader { leader: None, client_addr: String::new() },
                _ => Reply::LeadershipLost,
            };
            self.requests.replies.push((request, reply));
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
    fn a_write_is_unknown_if_its_link_breaks_and_not_done_if_there_is_none() {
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
    fn a_write_is_unknown_at_once_if_the_link_for_its_reply_was_broken() {
        let mut node = follower();
        request_write(&mut node);
        node.link_accepted(LEADER, Purpose::Entries);
        assert!(matches!(node.requests.take_replies()[..], [(_, Reply::LeadershipLost)]));
    }

    #[test]
    fn a_request_is_given_up_only_when_no_earlier_one_is_answered() {
        let mut node = follower();
        (0..4).for_each(|_| request_write(&mut node));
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
