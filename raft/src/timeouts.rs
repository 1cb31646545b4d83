//! Timeouts that the caller has measured. [`Config::election_ticks`](crate::Config) is their
//! minimum. They decide only when nodes give up waiting: no rule of safety depends on them.

use alloc::vec::Vec;

use crate::raft::Raft;
use crate::types::NodeId;

/// The largest factor by which the window of a slow peer grows. See [`Raft::peer_slowness`].
const SLOWNESS_MAX: u32 = 4;

#[derive(Clone, Debug)]
pub(crate) struct Timeouts {
    min_ticks: u32,
    /// The measured time to wait for a majority, which may be below `min_ticks`.
    pub(crate) majority_ticks: u32,
    /// How long to wait for a leader that was fast so far. See [`Raft::set_sudden_timeout`].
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

    /// Returns the timeout that follows from this peer's disk and link alone. It may be below the
    /// minimum.
    pub(crate) fn measured(&self, peer: NodeId) -> Option<u32> {
        self.peer_ticks.iter().find(|(id, _)| *id == peer).map(|(_, ticks)| *ticks)
    }

    /// Returns how long a follower waits for a heartbeat. Slow followers delay none, so the silence
    /// of a fast leader counts early, even if the election will be slow.
    pub(crate) fn of_leader(&self, leader: NodeId) -> u32 {
        let ticks = self.measured(leader).unwrap_or(u32::MAX).max(self.sudden_ticks);
        ticks.clamp(self.min_ticks, self.election_ticks())
    }

    pub(crate) fn slowness(&self, peer: NodeId) -> u32 {
        (self.of_peer(peer) / self.min_ticks).min(SLOWNESS_MAX)
    }
}

impl Raft {
    /// Sets how many ticks to wait for a majority, and for each single peer. Timers that are
    /// running follow at once.
    pub fn set_timeouts(
        &mut self,
        majority_ticks: u32,
        peer_ticks: impl IntoIterator<Item = (NodeId, u32)>,
    ) {
        self.timeouts.majority_ticks = majority_ticks;
        self.timeouts.peer_ticks.clear();
        self.timeouts.peer_ticks.extend(peer_ticks);
    }

    /// Sets how long to wait for a leader that was fast so far, because trouble has only just begun
    /// and may have hit it, too. The election timeout is both the default and the limit.
    pub fn set_sudden_timeout(&mut self, ticks: u32) {
        self.timeouts.sudden_ticks = ticks;
    }

    /// Returns the present election timeout. Each timer runs for this long, or up to twice as long.
    pub fn election_ticks(&self) -> u32 {
        self.timeouts.election_ticks()
    }

    /// Returns this peer's timeout as a multiple of the minimum, from 1 to 4. A peer accepts one
    /// window of bytes per sync and round trip, so its window grows by this factor.
    pub fn peer_slowness(&self, peer: NodeId) -> u32 {
        self.timeouts.slowness(peer)
    }

    /// Returns how long this peer may take to answer. It is never less than the election timeout.
    pub fn peer_timeout_ticks(&self, peer: NodeId) -> u32 {
        self.timeouts.of_peer(peer)
    }
}
