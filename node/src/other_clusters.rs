//! Nodes of other clusters: they are refused and reported, and nothing that they say is believed.
//!
//! A restored or recovered cluster has another id. One that was founded again with the same
//! arguments has the same id, but another origin. An old copy of a member that was once alone has
//! both. It does not know the later members, and stops serving as soon as one of them greets it.

use std::collections::BTreeMap;

use raft::{ClusterId, NodeId};
use wire::limits::MEMBERS_MAX;
use wire::{PeerHello, Refused, RefusedReason, Refuser};

use crate::limits::FOREIGN_PEER_US;
use crate::node::Node;
use crate::replica::announcements::remembers_start;

/// The nodes of other clusters that this node has met, as `NAME=HOST:PORT`, and until when each is
/// reported.
#[derive(Default)]
pub(crate) struct ForeignPeers(BTreeMap<String, u64>);

impl ForeignPeers {
    pub(crate) fn at(&self, now_us: u64) -> Vec<String> {
        let recent = self.0.iter().filter(|(_, until_us)| now_us < **until_us);
        recent.map(|(peer, _)| peer.clone()).collect()
    }
}

impl Node {
    /// Returns this cluster's origin (a hash that tells apart clusters with the same id). It is
    /// `None` on an initial member that has not seen the cluster form, and so has no acknowledged
    /// writes.
    pub fn known_origin(&self) -> Option<u64> {
        self.replica.announcements.origin(&self.state.members)
    }

    /// Refuses a client or a node that names another cluster.
    pub(crate) fn check_cluster(&self, who: &str, theirs: ClusterId) -> Result<(), Refused> {
        let ours = self.replica.config.identity.cluster_id;
        if theirs == ours {
            return Ok(());
        }
        let message = format!("this node is of cluster {ours}, the {who} of cluster {theirs}");
        Err(Refused { reason: RefusedReason::WrongCluster, message })
    }

    /// Checks that a dialling peer belongs to this cluster. Call it before `greeted`.
    ///
    /// # Errors
    ///
    /// Fails with `WrongCluster` if the peer has another cluster id or origin.
    pub fn check_peer(&mut self, cluster_id: ClusterId, hello: &PeerHello) -> Result<(), Refused> {
        let checked = self
            .check_cluster("node", cluster_id)
            .and_then(|()| self.replica.announcements.check_origin(&self.state.members, hello));
        if checked.is_err() && hello.origin.is_some() {
            self.report_foreign(format!("{}={}", hello.name, hello.peer_addr));
        }
        checked
    }

    /// Fails if an authenticated peer's greeting shows that this node runs on an old copy of its
    /// data. A sole voter knows every member that its cluster ever had, so an unknown one proves
    /// that.
    pub(crate) fn check_own_age(&mut self, hello: &PeerHello) -> Result<(), Refused> {
        let members = self.members();
        let me = &self.replica.announcements.own;
        let may_be_known = members.named(&hello.name).is_some()
            || members.removed().contains(&hello.name)
            || members.removed().len() == MEMBERS_MAX;
        let is_of_own_cluster = hello.origin.is_some() && hello.origin == self.known_origin();
        let is_alone = self.raft().membership().is_sole_voter(me.node)
            && self.raft().membership_index() <= self.state.last_applied().index;
        if is_of_own_cluster && is_alone && !may_be_known {
            self.old_copy = Some(format!(
                "the data directory of {name} is an old copy, from before {} joined, so it serves \
                 nothing. Move it away, and: kvcli member replace {name} {name}={}",
                hello.name,
                me.peer_addr,
                name = me.name,
            ));
        }
        let Some(message) = self.old_copy.clone() else { return Ok(()) };
        Err(Refused { reason: RefusedReason::WrongCluster, message })
    }

    /// Returns the identity that this node sends with a refusal, so that the peer can judge whether
    /// to believe it.
    pub fn refuser(&self) -> Refuser {
        let PeerHello { node, starts, .. } = &self.replica.announcements.own;
        Refuser { node: *node, origin: self.known_origin(), starts: starts.clone() }
    }

    /// Handles a refusal from the node at the address of `peer`. Returns it as it is to be logged
    /// and acted on, without what a node of another cluster says about this node's data.
    pub fn refused(&mut self, peer: NodeId, refused: Refused, by: Option<&Refuser>) -> Refused {
        use RefusedReason::{Invited, NotAMember, OldCopy, Other, WrongCluster, WrongDisk};
        let is_own = by.is_some_and(|by| self.is_of_this_cluster(by));
        self.is_told_of_removal |= is_own && matches!(refused.reason, NotAMember | Invited);
        // Without an origin there is nothing to lose, and the refusal says why this node waits.
        if is_own || self.known_origin().is_none() {
            // A node whose certificate is refused is a member all the same.
            if refused.reason != Other && (refused.reason != WrongCluster || self.is_new()) {
                self.replica.announcements.refused = Some(refused.message.clone());
            }
            return refused;
        }
        let known = self.peers().into_iter().find(|(id, ..)| *id == peer);
        if let Some((_, name, peer_addr)) = known
            && by.is_some_and(|by| by.origin.is_some())
        {
            self.report_foreign(format!("{name}={peer_addr}"));
        }
        if !matches!(refused.reason, WrongDisk | OldCopy | NotAMember | Invited) {
            return refused;
        }
        let message = "it belongs to another cluster, or runs on an old copy of its data \
                       directory. This node is not affected";
        Refused { reason: WrongCluster, message: message.to_owned() }
    }

    fn is_of_this_cluster(&self, by: &Refuser) -> bool {
        let announced = self.members().announced(by.node);
        by.origin.is_some_and(|theirs| self.known_origin() == Some(theirs))
            && announced.is_none_or(|announced| remembers_start(&by.starts, announced.start))
    }

    fn report_foreign(&mut self, peer: String) {
        let now_us = self.replica.clock.now_us;
        let until_us = now_us + FOREIGN_PEER_US + self.extra_timeout_us();
        let ForeignPeers(peers) = &mut self.foreign_peers;
        peers.retain(|other, until_us| now_us < *until_us && *other != peer);
        if peers.len() < MEMBERS_MAX {
            peers.insert(peer, until_us);
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::DiskId;

    use super::*;
    use crate::event::Event;
    use crate::fixture::Member;

    const N2: NodeId = NodeId(2);

    fn removal() -> Refused {
        Refused { reason: RefusedReason::NotAMember, message: "n1 was removed".into() }
    }

    fn foreign_hello(node: &Node) -> PeerHello {
        PeerHello { node: N2, disk_id: DiskId(2), origin: Some(1), ..node.hello(None) }
    }

    #[test]
    fn a_node_believes_that_it_was_removed_only_if_an_intact_member_of_its_cluster_says_so() {
        let mut node = Member::leader().node;
        let own = Refuser { node: N2, ..node.refuser() };
        for (by, reported_count) in [
            (None, 0),
            (Some(Refuser { origin: None, ..own.clone() }), 0),
            (Some(Refuser { origin: Some(1), ..own.clone() }), 1),
            (Some(Refuser { starts: Vec::new(), ..own.clone() }), 1),
        ] {
            let logged = node.refused(N2, removal(), by.as_ref());
            assert!(!logged.message.contains("removed"), "{by:?}");
            assert_eq!((node.refusal_if_excluded(), &*node.status().refused), (None, ""), "{by:?}");
            assert_eq!(node.foreign_peers.at(0).len(), reported_count);
        }
        assert_eq!(node.refused(N2, removal(), Some(&own)), removal());
        assert!(node.refusal_if_excluded().is_some());
    }

    #[test]
    fn a_node_reports_a_refusal_until_a_peer_accepts_it_and_not_only_until_one_dials_it() {
        let mut node = Member::leader().node;
        let by = Refuser { node: N2, ..node.refuser() };
        let refusal = Refused { reason: RefusedReason::OldCopy, message: "replace n1".into() };
        node.refused(N2, refusal, Some(&by));

        let answer = PeerHello { node: N2, disk_id: DiskId(2), ..node.hello(None) };
        let dial = PeerHello { to: Some(node.raft().id()), ..answer.clone() };
        node.greeted(&dial).expect("a member");
        assert_eq!(node.status().refused, "replace n1");
        node.greeted(&answer).expect("a member");
        assert_eq!(node.status().refused, "");
    }

    #[test]
    fn peers_of_another_cluster_with_the_same_id_are_refused_and_briefly_reported() {
        let Member { mut node, now_us, .. } = Member::leader();
        for number in 0..2 * MEMBERS_MAX {
            let hello = PeerHello { name: format!("n{number}"), ..foreign_hello(&node) };
            let refused = node.check_peer(ClusterId(7), &hello).unwrap_err();
            assert_eq!(refused.reason, RefusedReason::WrongCluster);
        }
        assert_eq!(node.foreign_peers.at(now_us).len(), MEMBERS_MAX);
        assert_eq!(node.foreign_peers.at(now_us + FOREIGN_PEER_US).len(), 0);
    }

    #[test]
    fn a_peer_of_another_cluster_with_the_same_id_is_disconnected_once_this_one_forms() {
        let mut member = Member::elected();
        let hello = foreign_hello(&member.node);
        member.node.greeted(&hello).expect("this node has no origin yet");
        member.both_accept();
        let events = member.node.take_events();
        assert!(events.iter().any(|event| matches!(event, Event::Refused { node: N2, .. })));
    }
}
