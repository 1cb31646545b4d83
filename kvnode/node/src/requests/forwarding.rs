//! A follower passes requests that need the leader to it, and the replies back. The leader treats
//! them like those of its own clients, so sessions, roles, shares and the audit log hold. A request
//! is forwarded once: a node that no longer leads answers *not the leader*.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use raft::NodeId;
use wire::{BusyReason, Credentials, OWNERS_LEVEL, PeerFrame, Reply, Request};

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
}

struct Forwarded {
    request: RequestId,
    leader: NodeId,
    until_us: u64,
    _room: Hold,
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
            Request::WaitLock { token, .. } => {
                self.state.last_applied().index < token
                    || self.state.keyspace.locks.caches.prefix(token).is_some()
            }
            _ => false,
        };
        (needs_leader && OWNERS_LEVEL <= self.replica.announcements.heard.get(&leader)?.level)
            .then_some(leader)
    }

    pub(super) fn forward(
        &mut self,
        leader: NodeId,
        from: RequestId,
        request: Request<'_>,
    ) -> Option<Reply> {
        let Some(room) = from.account().try_hold(Resource::Forwarded, request.content_len()) else {
            return Some(Reply::Busy { reason: BusyReason::Waiting });
        };
        let wait_us = if let Request::WaitLock { wait_ms, .. } = request {
            WATCH_WAIT_US_MAX.min(u64::from(wait_ms) * 1000)
        } else {
            0
        };
        let until_us = self.replica.clock.now_us
            + wait_us
            + FORWARDED_ELECTIONS_MAX * self.replica.config.election_us();
        let forwarding = &mut self.requests.forwarding;
        forwarding.last_id += 1;
        let (id, mut frame) = (forwarding.last_id, Vec::with_capacity(room.amount()));
        wire::encode_peer(
            &PeerFrame::Forward { id, credentials: from.caller.credentials.clone(), request },
            &mut frame,
        );
        forwarding.unsent.push((id, frame));
        forwarding.pending.insert(id, Forwarded { request: from, leader, until_us, _room: room });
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
        let caller = Caller { name: self.name_in(&credentials), credentials, via: Some(follower) };
        self.handle(FORWARDED, id, Rc::new(caller), request);
    }

    /// The leader has answered.
    pub(crate) fn forward_reply(&mut self, id: u64, reply: Reply) {
        self.requests.replies.extend(
            self.requests
                .forwarding
                .pending
                .remove(&id)
                .map(|forwarded| (forwarded.request, reply)),
        );
    }

    /// Answers the requests that have waited for too long, and those that were sent to `lost`. They
    /// may have arrived, so their outcome is unknown.
    pub(crate) fn abandon_forwarded(&mut self, lost: Option<NodeId>) {
        let now_us = self.replica.clock.now_us;
        let is_abandoned = |_: &u64, forwarded: &mut Forwarded| {
            Some(forwarded.leader) == lost || forwarded.until_us <= now_us
        };
        for (_, Forwarded { request, .. }) in
            self.requests.forwarding.pending.extract_if(.., is_abandoned)
        {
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
    fn a_request_is_forwarded_only_once() {
        let mut node = follower();
        node.forwarded(NodeId(3), 1, Credentials::default(), Request::PinLevel { level: None });
        assert!(matches!(node.requests.take_replies()[..], [(_, Reply::NotLeader { .. })]));
    }
}
