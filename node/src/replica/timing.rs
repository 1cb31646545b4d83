//! How fast the disks and links of the cluster are, and the timeouts that follow from that.
//!
//! A node measures its own syncs and its round trips, and each pong tells it the syncs of a peer.
//! Its election timeout is a multiple of the slowest exchange with the fastest majority that it
//! belongs to. So one slow node makes nobody else patient, unless the others need it. Only answers
//! are measured, so a partition raises nothing.

use std::collections::BTreeMap;

use raft::NodeId;
use wire::HistoryBudget;
use wire::client::status::{Measured, RoundTrip};
use wire::limits::TIMEOUT_FACTOR;
use wire::peer::{StopReport, Timings};

use super::Replica;
use super::samples::{Estimate, Samples};
use crate::event::Event;
use crate::limits::{READS_REPORTED_US, TIMEOUT_US_MAX};

/// The measured speeds of this node's disk, and of its peers and the links to them.
#[derive(Default)]
pub(crate) struct Timing {
    syncs: Samples,
    /// The estimate from `syncs`, updated at each tick and after a slower sync.
    sync: Estimate,
    /// The durations of background reads, which stall the node as syncs do.
    reads: Samples,
    /// The estimate from `reads`, updated at each tick and read.
    read: Estimate,
    peers: BTreeMap<NodeId, Peer>,
    /// The time that a commit would take if this node led, or `None` if it hears no majority.
    commit_us: Option<u64>,
    /// The time of the last tick. Messages that arrived later may have lain unread while this node
    /// was busy.
    listened_us: u64,
    /// The election timeout that the last event has reported.
    logged_timeout_us: Option<u64>,
    logged_at_us: u64,
}

#[derive(Default)]
struct Peer {
    round_trips: Samples,
    /// The estimate from `round_trips`, as of the peer's last pong.
    round_trip: Estimate,
    timings: Timings,
    /// The time of the peer's last pong.
    ponged_us: u64,
    /// The ticks since the peer's last pong, not counting pauses of this node.
    silent_ticks: u32,
    /// Whether the peer's process has exited since its last pong.
    has_ended: bool,
    /// The number of pongs from the peer since this node's disk last stalled.
    pongs_since_stall: u32,
}

/// Durations of one exchange with a peer, which is a round trip and a sync, in microseconds.
impl Peer {
    fn recent_us(&self) -> u64 {
        self.round_trip.recent_us + micros(self.timings.recent_sync_ms)
    }

    fn next_us(&self) -> u64 {
        self.round_trip.next_us + micros(self.timings.next_sync_ms)
    }

    fn longest_us(&self) -> u64 {
        self.recent_us().max(self.next_us())
    }

    fn steady_us(&self) -> u64 {
        let Timings { recent_sync_ms, next_sync_ms, .. } = self.timings;
        self.round_trip.steady_us + micros(recent_sync_ms.min(next_sync_ms))
    }
}

impl Timing {
    pub(crate) fn synced(&mut self, sync_us: u64, now_us: u64) {
        self.syncs.add(sync_us, now_us);
        if self.sync.next_us.min(self.sync.recent_us) < sync_us {
            self.sync = self.syncs.estimate(now_us); // pings are answered before the next tick
        }
        self.note_stall(sync_us);
    }

    pub(super) fn has_read(&mut self, read_us: u64, now_us: u64) {
        self.reads.add(read_us, now_us);
        self.read = self.reads.estimate(now_us);
        self.note_stall(read_us);
    }

    /// Restarts the counts of pongs if a wait for the disk was about as long as the longest recent
    /// one.
    fn note_stall(&mut self, waited_us: u64) {
        if self.stall_us() <= 2 * waited_us {
            for peer in self.peers.values_mut() {
                peer.pongs_since_stall = 0;
            }
        }
    }

    /// Returns whether a burst that has stalled this node's disk may still hold up `leader`,
    /// without showing in the measurements that the leader has reported.
    fn may_share_stall(&self, leader: NodeId) -> bool {
        // If this disk has been slow for a while, the leader has long reported whether its own is.
        let is_sudden = 2 * self.sync.steady_us < self.stall_us();
        // The first pong may have been sent before the stall, but the second answers a later ping.
        let has_reported = self.peers.get(&leader).is_some_and(|peer| 2 <= peer.pongs_since_stall);
        is_sudden && !has_reported
    }

    /// Returns the longest recent wait for the disk, in a sync or a read, apart from outliers.
    fn stall_us(&self) -> u64 {
        self.sync.recent_us.max(self.read.recent_us)
    }

    /// Records a pong that has arrived `took_us` after its ping.
    pub(crate) fn ponged(&mut self, peer: NodeId, took_us: u64, timings: Timings, now_us: u64) {
        // The ping may have waited for two syncs of the peer, and the pong for this node.
        let waited_us =
            2 * micros(timings.recent_sync_ms) + now_us.saturating_sub(self.listened_us);
        let peer = self.peers.entry(peer).or_default();
        peer.round_trips.add(took_us.saturating_sub(waited_us), now_us);
        peer.round_trip = peer.round_trips.estimate(now_us);
        peer.timings = timings;
        peer.ponged_us = now_us;
        peer.silent_ticks = 0;
        peer.has_ended = false;
        peer.pongs_since_stall = peer.pongs_since_stall.saturating_add(1);
    }

    /// Notes that the process of a peer has ended, so that no timeout relies on its speed.
    pub(crate) fn peer_ended(&mut self, peer: NodeId) {
        if let Some(peer) = self.peers.get_mut(&peer) {
            peer.has_ended = true;
        }
    }

    /// Returns the size of history that a peer can afford, if it has sent a pong recently.
    pub(super) fn history_budget(&self, peer: NodeId) -> Option<HistoryBudget> {
        self.peers.get(&peer)?.timings.history_budget
    }

    /// Returns the measurements that this node sends to peers in its pongs, such as the durations
    /// of its syncs and commits.
    pub(crate) fn own(&self, history_budget: Option<HistoryBudget>, wall_ms: u64) -> Timings {
        let millis = |us: u64| u16::try_from(us / 1_000).unwrap_or(u16::MAX);
        Timings {
            recent_sync_ms: millis(self.stall_us()),
            next_sync_ms: millis(self.sync.next_us),
            commit_ms: self.commit_us.map_or(u16::MAX, |us| millis(us.max(self.sync.next_us))),
            history_budget,
            wall_ms,
            log: None,
            stop: None,
        }
    }
}

impl Replica {
    /// Returns the current measurements and timeouts, for the status and the metrics.
    pub(crate) fn measured(&self) -> Measured {
        let peers = self.timing.peers.iter().filter(|(_, peer)| self.answers(peer));
        let round_trips = peers.map(|(id, peer)| RoundTrip {
            peer: *id,
            took_us: peer.round_trip.steady_us,
            timeout_us: self.peer_timeout_us(*id),
        });
        Measured {
            election_us: self.election_us(),
            sync_us: self.timing.sync.steady_us,
            round_trips: round_trips.collect(),
        }
    }

    /// Returns the typical duration of recent disk reads, for the status.
    pub(crate) fn steady_read_us(&self) -> u64 {
        self.timing.reads.steady_within_us(READS_REPORTED_US, self.clock.now_us)
    }

    /// The present election timeout.
    pub(crate) fn election_us(&self) -> u64 {
        u64::from(self.raft.election_ticks()) * self.config.tick_us
    }

    /// How long this peer may take to answer.
    pub(crate) fn peer_timeout_us(&self, peer: NodeId) -> u64 {
        u64::from(self.raft.peer_timeout_ticks(peer)) * self.config.tick_us
    }

    /// Computes raft's timeouts from the measured speeds of disks and links. Call it before raft
    /// advances by `ticks`.
    pub(super) fn adapt_timeouts(&mut self, ticks: u32) {
        let now_us = self.clock.now_us;
        let tick_us = self.config.tick_us;
        self.timing.listened_us = now_us;
        self.timing.sync = self.timing.syncs.estimate(now_us);
        self.timing.read = self.timing.reads.estimate(now_us);
        self.timing.peers.retain(|_, peer| {
            peer.silent_ticks += ticks.min(self.config.heartbeat_ticks);
            u64::from(peer.silent_ticks) * tick_us < 2 * TIMEOUT_US_MAX
        });
        self.timing.commit_us = self.majority_us(self.timing.sync.next_us, Peer::next_us);
        let stall_us = self.timing.stall_us();
        // Without a majority that answers, expect the slowest voter to be needed. The fastest may
        // be the one that is dead. The first election of a cluster needs the slowest in any case.
        let majority_us = self
            .majority_us(stall_us, Peer::recent_us)
            .filter(|_| !self.raft.requires_every_vote())
            .unwrap_or_else(|| self.voters().map(Peer::recent_us).fold(stall_us, u64::max));
        let peers = self.timing.peers.iter();
        self.raft.set_timeouts(
            timeout_ticks(majority_us, tick_us),
            peers.map(|(id, peer)| (*id, timeout_ticks(peer.longest_us(), tick_us))),
        );
        // A burst often stalls all disks at once.
        let is_shared =
            self.raft.leader().is_some_and(|leader| self.timing.may_share_stall(leader));
        self.raft.set_sudden_timeout(if is_shared { timeout_ticks(stall_us, tick_us) } else { 0 });
        self.log_timeout();
    }

    /// Returns whether a peer's last pong has said that it is stopping.
    pub(crate) fn is_peer_stopping(&self, peer: NodeId) -> bool {
        self.timing.peers.get(&peer).is_some_and(|peer| peer.timings.stop.is_some())
    }

    /// Returns whether a running peer may be stopping and still have requests to answer. That is
    /// assumed of one that has sent no pong after `since_us`.
    pub(crate) fn may_peer_be_draining(&self, since_us: u64) -> bool {
        let mut running = self.timing.peers.values().filter(|peer| self.answers(peer));
        running
            .any(|peer| peer.ponged_us <= since_us || peer.timings.stop == Some(StopReport::Busy))
    }

    /// Whether a peer has sent a pong lately. It stops counting well before its timeout, so that
    /// the timeouts fit the remaining nodes by then. Only its own figures decide: otherwise the
    /// longer timeout after its loss would make it count again.
    fn answers(&self, peer: &Peer) -> bool {
        let config = &self.config;
        let timeout_ticks =
            timeout_ticks(peer.longest_us(), config.tick_us).max(config.election_ticks);
        !peer.has_ended && peer.silent_ticks <= config.heartbeat_ticks + timeout_ticks / 2
    }

    /// The measured peers that vote. A new member does not know the voters yet, and takes all.
    fn voters(&self) -> impl Iterator<Item = &Peer> {
        let voters = &self.raft.membership().voters;
        let peers = self.timing.peers.iter();
        peers.filter(|(id, _)| voters.is_empty() || voters.contains(id)).map(|(_, peer)| peer)
    }

    /// Returns how long the slowest member of the fastest majority that includes this node takes,
    /// or `None` if too few voters answer. `duration_us` gives the time of a peer, and `own_us`
    /// that of this node.
    fn majority_us(&self, own_us: u64, duration_us: fn(&Peer) -> u64) -> Option<u64> {
        if self.is_sole_voter() {
            return Some(own_us);
        }
        let answering = self.voters().filter(|peer| self.answers(peer));
        let mut durations_us: Vec<u64> = answering.map(duration_us).collect();
        durations_us.sort_unstable();
        let needed_count = self.raft.membership().voters.len() / 2;
        durations_us.get(needed_count.saturating_sub(1)).map(|us| own_us.max(*us))
    }

    /// Reports when the timeout has doubled, and some seconds later when it has halved.
    fn log_timeout(&mut self) {
        let timeout_us = self.election_us();
        let now_us = self.clock.now_us;
        let logged_us = self.timing.logged_timeout_us.unwrap_or(self.config.election_us_min());
        let has_fallen =
            2 * timeout_us <= logged_us && self.timing.logged_at_us + TIMEOUT_US_MAX <= now_us;
        if (2 * logged_us <= timeout_us || has_fallen) && !self.is_sole_voter() {
            self.timing.logged_timeout_us = Some(timeout_us);
            self.timing.logged_at_us = now_us;
            self.events.push(Event::Timeout { timeout_us, sync_us: self.timing.sync.recent_us });
        }
    }

    /// Returns how long a commit would take if this peer led, or `None` if it is silent or hears no
    /// majority.
    pub(super) fn commit_us_of(&self, peer: NodeId) -> Option<u64> {
        let peer = self.timing.peers.get(&peer).filter(|peer| self.answers(peer))?;
        Some(peer.timings.commit_ms).filter(|ms| *ms < u16::MAX).map(micros)
    }

    /// Returns the least time that this node's commits have lately taken, or `None` if it hears no
    /// majority.
    pub(super) fn steady_commit_us(&self) -> Option<u64> {
        self.majority_us(self.timing.sync.steady_us, Peer::steady_us)
    }
}

/// Returns the timeout, in ticks, for an operation that is expected to take `duration_us`.
fn timeout_ticks(duration_us: u64, tick_us: u64) -> u32 {
    let timeout_us = duration_us.saturating_mul(TIMEOUT_FACTOR).min(TIMEOUT_US_MAX);
    u32::try_from(timeout_us / tick_us).unwrap_or(u32::MAX)
}

fn micros(ms: u16) -> u64 {
    u64::from(ms) * 1_000
}
