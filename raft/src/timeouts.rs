//! Timeouts that the caller has measured. [`Config::election_ticks`](crate::Config) is their
//! minimum. They decide only when nodes give up waiting: no rule of safety depends on them.

use alloc::vec::Vec;

use crate::raft::Raft;
use crate::types::NodeId;

/// The largest factor by which the limit on unacknowledged bytes is raised for a slow follower. See
/// [`Raft::peer_slowness`].
const SLOWNESS_MAX: u32 = 4;

#[derive(Clone, Debug)]
pub(crate) struct Timeouts {
    min_ticks: u32,
    /// The election timeout in ticks that the caller has derived from the disk and network
    /// latencies of a majority. If it is below `min_ticks`, that applies instead.
    pub(crate) majority_ticks: u32,
    /// The least number of ticks that a follower waits for a heartbeat, even from a leader that was
    /// measured as fast. See [`Raft::set_sudden_timeout`].
    sudden_ticks: u32,
    peer_ticks: Vec<(NodeId, u32)>,
}

impl Timeouts {
    pub(crate) fn new(min_ticks: u32) -> Timeouts {
        Timeouts { min_ticks, majority_ticks: 0, sudden_ticks: u32::MAX, peer_ticks: Vec::new() }
    }

    pub(crate) fn election_ticks(&self) -> u32 {
        self.majority_ticks.max(self.min_ticks)
    }

    pub(crate) fn of_peer(&self, peer: NodeId) -> u32 {
        self.measured(peer).unwrap_or(0).max(self.election_ticks())
    }

    /// Returns the timeout in ticks that the caller has derived from this peer's disk and network
    /// latency, if any. It may be below the configured election timeout.
    pub(crate) fn measured(&self, peer: NodeId) -> Option<u32> {
        self.peer_ticks.iter().find(|(id, _)| *id == peer).map(|(_, ticks)| *ticks)
    }

    /// Returns how many ticks a follower waits for a heartbeat from `leader`. That depends on the
    /// leader's own measured latency, so the failure of a fast leader is noticed early, even if
    /// slow followers have raised the election timeout.
    pub(crate) fn of_leader(&self, leader: NodeId) -> u32 {
        let ticks = self.measured(leader).unwrap_or(u32::MAX).max(self.sudden_ticks);
        ticks.clamp(self.min_ticks, self.election_ticks())
    }

    pub(crate) fn slowness(&self, peer: NodeId) -> u32 {
        (self.of_peer(peer) / self.min_ticks).min(SLOWNESS_MAX)
    }
}

impl Raft {
    /// Sets the timeouts, in ticks, that the caller has derived from disk and network latencies:
    /// one for answers of a majority, and one for each peer. They apply to running timers at once.
    pub fn set_timeouts(
        &mut self,
        majority_ticks: u32,
        peer_ticks: impl IntoIterator<Item = (NodeId, u32)>,
    ) {
        self.timeouts.majority_ticks = majority_ticks;
        self.timeouts.peer_ticks.clear();
        self.timeouts.peer_ticks.extend(peer_ticks);
    }

    /// Sets the least number of ticks that a follower waits for a heartbeat, even from a leader
    /// that was measured as fast. It allows for a sudden slowdown that the leader's measurements do
    /// not show yet. The election timeout is both the default and the maximum.
    pub fn set_sudden_timeout(&mut self, ticks: u32) {
        self.timeouts.sudden_ticks = ticks;
    }

    /// Returns the present election timeout. Each timer runs for this long, or up to twice as long.
    pub fn election_ticks(&self) -> u32 {
        self.timeouts.election_ticks()
    }

    /// Returns this peer's timeout as a multiple of the configured election timeout, from 1 to 4.
    /// The limit on unacknowledged bytes for the peer is multiplied by it, so that slow syncs and
    /// round trips do not cut its throughput.
    pub fn peer_slowness(&self, peer: NodeId) -> u32 {
        self.timeouts.slowness(peer)
    }

    /// Returns how long this peer may take to answer. It is never less than the election timeout.
    pub fn peer_timeout_ticks(&self, peer: NodeId) -> u32 {
        self.timeouts.of_peer(peer)
    }
}
