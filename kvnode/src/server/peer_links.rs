//! The three outgoing connections to one peer, without their sockets: the rules that concern all of them.

use std::ops::{Index, IndexMut};
use std::time::Instant;

use raft::NodeId;
use wire::Purpose;

use super::link::{Link, LinkTimeouts, PeerEvent};
use crate::node::Node;

#[derive(Clone, Debug)]
pub struct PeerLinks([Link; 3]);

impl PeerLinks {
    /// All dial at once.
    pub fn new(timeouts: LinkTimeouts, now: Instant) -> PeerLinks {
        PeerLinks(Purpose::ALL.map(|_| Link::new(timeouts, now)))
    }

    /// Part of a long frame has arrived at the peer. Other messages may wait behind it, so this counts for all links.
    pub fn progress(&mut self, now: Instant) {
        self.0.iter_mut().for_each(|link| link.heard(now));
    }

    /// The peer has dialled this node, so it is up: dials back without waiting.
    pub fn peer_dialled(&mut self, now: Instant) {
        self.0.iter_mut().for_each(|link| link.dial_now(now));
    }

    /// Restarts all timeouts after this process was paused.
    pub fn reset_silence(&mut self, now: Instant) {
        self.0.iter_mut().for_each(|link| link.reset_silence(now));
    }

    /// Whether a frame of `len` bytes may follow `unsent_len` others on a connection. Otherwise it is dropped, which the protocol tolerates.
    pub fn has_room(purpose: Purpose, unsent_len: usize, len: usize, unsent_len_max: usize) -> bool {
        // On a slow link a second chunk of a snapshot would only delay the first.
        unsent_len == 0 || purpose != Purpose::Snapshot && unsent_len + len <= unsent_len_max
    }
}

impl PeerEvent {
    pub fn report(self, peer: NodeId, node: &mut Node) {
        match self {
            PeerEvent::ProcessGone => node.leader_lost(peer),
        }
    }
}

impl Index<Purpose> for PeerLinks {
    type Output = Link;

    fn index(&self, purpose: Purpose) -> &Link {
        &self.0[purpose.number()]
    }
}

impl IndexMut<Purpose> for PeerLinks {
    fn index_mut(&mut self, purpose: Purpose) -> &mut Link {
        &mut self.0[purpose.number()]
    }
}
