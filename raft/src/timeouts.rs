//! Timeouts that the caller has measured. [`Config::election_ticks`](crate::Config) is their
//! minimum. They decide only when nodes give up waiting: no rule of safety depends on them.

use alloc::vec::Vec;

use crate::raft::Raft;
use crate::types::NodeId;

/// How long to wait for a peer, or for a majority.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Timeout {
    /// The ticks of silence after which it counts as gone. They do not depend on its disk.
    pub silence_ticks: u32,
    /// The ticks that it may take for an answer that needs its disk, such as a vote.
    pub save_ticks: u32,
}

impl Timeout {
    fn max(self, other: Timeout) -> Timeout {
        Timeout {
            silence_ticks: self.silence_ticks.max(other.silence_ticks),
            save_ticks: self.save_ticks.max(other.save_ticks),
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Timeouts {
    min_ticks: u32,
    /// The timeout that the caller has derived from the latencies of a majority. It may be below
    /// `min_ticks`.
    pub(crate) majority: Timeout,
    peers: Vec<(NodeId, Timeout)>,
}

impl Timeouts {
    pub(crate) fn new(min_ticks: u32) -> Timeouts {
        Timeouts { min_ticks, majority: Timeout::default(), peers: Vec::new() }
    }

    pub(crate) fn of_majority(&self) -> Timeout {
        self.majority.max(Timeout { silence_ticks: self.min_ticks, save_ticks: self.min_ticks })
    }

    pub(crate) fn of_peer(&self, peer: NodeId) -> Timeout {
        self.measured(peer).unwrap_or_default().max(self.of_majority())
    }

    /// Returns the timeout that the caller has derived from this peer's latencies, if any. It may
    /// be below the configured election timeout.
    pub(crate) fn measured(&self, peer: NodeId) -> Option<Timeout> {
        self.peers.iter().find(|(id, _)| *id == peer).map(|(_, timeout)| *timeout)
    }

    /// Returns how many ticks a follower waits for a heartbeat from `leader`. A slow leader gets no
    /// more than a majority needs, and a fast one no more than it needs itself.
    pub(crate) fn of_leader(&self, leader: NodeId) -> u32 {
        let ticks = self.measured(leader).map_or(u32::MAX, |timeout| timeout.silence_ticks);
        ticks.clamp(self.min_ticks, self.of_majority().silence_ticks)
    }
}

impl Raft {
    /// Sets the timeouts that the caller has derived from the latencies of disks and links: one for
    /// answers of a majority, and one for each peer. They apply to running timers at once.
    pub fn set_timeouts(
        &mut self,
        majority: Timeout,
        peers: impl IntoIterator<Item = (NodeId, Timeout)>,
    ) {
        self.timeouts.majority = majority;
        self.timeouts.peers.clear();
        self.timeouts.peers.extend(peers);
    }

    /// Sets whether this node's disk is stalled: it takes far longer for a request than expected.
    /// Meanwhile the node takes no part in elections, and as a leader does not rely on its own
    /// copy.
    pub fn set_disk_stalled(&mut self, disk_stalled: bool) {
        self.disk_stalled = disk_stalled;
    }

    /// Returns the present election timeout. An election may take this long, or up to twice as
    /// long.
    pub fn election_ticks(&self) -> u32 {
        self.timeouts.of_majority().save_ticks
    }

    /// Returns how long to wait for this peer. It is never less than for a majority.
    pub fn peer_timeout(&self, peer: NodeId) -> Timeout {
        self.timeouts.of_peer(peer)
    }
}
