//! How fast the disks and links of the cluster are, and the timeouts that follow from that.
//!
//! There are two clocks. Whether a peer is *alive* shows within a round trip, unless a call to its
//! disk blocks it. How long it needs for a *save*, and so for a vote or an acknowledgement, also
//! depends on its syncs. A node measures its round trips and its own disk, and each pong tells it
//! about the disk of a peer. Its election timeout is a multiple of the slowest save in the fastest
//! majority that it belongs to. So one slow node makes nobody else patient, unless the others need
//! it. Only answers are measured, so a partition raises nothing.

use std::collections::BTreeMap;

use data::{DiskCall, DiskUsage};
use raft::{NodeId, Timeout};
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
    tick_us: u64,
    syncs: Samples,
    /// The estimate from `syncs`, updated at each tick and after a slower sync.
    sync: Estimate,
    reads: Samples,
    /// The times for which calls to the disk have blocked a turn.
    blocks: Samples,
    /// The longest such time that is to be expected.
    blocked_us: u64,
    /// The store's completed requests, when they were last looked at.
    requests: DiskUsage,
    /// The store's total of blocked time at the end of the last turn, or `None` before the first.
    blocked_total_us: Option<u64>,
    /// Whether a request has completed in this turn.
    has_completed: bool,
    /// The time since which the request in flight is known.
    busy_since_us: Option<u64>,
    /// The time by which the last turn was longer than a tick. A completion may have lain unnoticed
    /// for that long.
    pub(crate) late_us: u64,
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
    /// When this node sent the ping that the peer's last pong answers.
    pinged_us: u64,
    /// The ticks since the peer's last pong, not counting pauses of this node.
    silent_ticks: u32,
    /// Whether the peer's process has exited since its last pong.
    has_ended: bool,
}

/// Durations of one exchange with a peer, in microseconds.
impl Peer {
    /// Returns the time within which the peer answers a ping.
    fn answer_us(&self) -> u64 {
        self.round_trip.longest_us() + micros(self.timings.recent_sync_ms)
    }

    /// Returns the expected time of a round trip and a sync.
    fn next_us(&self) -> u64 {
        self.round_trip.next_us + micros(self.timings.next_sync_ms)
    }

    fn save_us(&self) -> u64 {
        self.answer_us().max(self.next_us())
    }

    fn steady_us(&self) -> u64 {
        self.round_trip.steady_us + micros(self.timings.next_sync_ms)
    }
}

impl Timing {
    pub(super) fn new(tick_us: u64) -> Timing {
        Timing { tick_us, ..Timing::default() }
    }

    /// Takes samples from the store's completed `requests`, and notes whether one is in flight.
    pub(super) fn note_requests(&mut self, requests: DiskUsage, is_busy: bool, now_us: u64) {
        if requests != self.requests {
            let before = std::mem::replace(&mut self.requests, requests);
            let mean_us = |kind| {
                let new = requests.of(kind).since(before.of(kind));
                Some(new.took_us.checked_div(new.count)?.saturating_sub(self.late_us))
            };
            let read_us = mean_us(DiskCall::Read);
            if let Some(sync_us) = mean_us(DiskCall::Sync) {
                self.synced(sync_us, now_us);
            }
            if let Some(read_us) = read_us {
                self.reads.add(read_us, now_us);
            }
            self.has_completed = true;
            self.busy_since_us = None;
        }
        self.busy_since_us = is_busy.then_some(self.busy_since_us.unwrap_or(now_us));
    }

    pub(crate) fn synced(&mut self, sync_us: u64, now_us: u64) {
        self.syncs.add(sync_us, now_us);
        if self.sync.next_us < sync_us {
            self.sync = self.syncs.estimate(now_us); // pings are answered before the next tick
        }
    }

    /// Notes for how long calls to the disk have blocked so far, at the end of a turn.
    pub(super) fn note_blocked(&mut self, total_us: u64, now_us: u64) {
        let blocked_us = total_us - self.blocked_total_us.replace(total_us).unwrap_or(total_us);
        // A turn that has not used the disk says nothing about it.
        if std::mem::take(&mut self.has_completed) || self.tick_us <= blocked_us {
            self.blocks.add(blocked_us, now_us);
            self.blocked_us = self.blocked_us.max(blocked_us);
        }
    }

    /// Records a pong that has arrived `took_us` after its ping.
    pub(crate) fn ponged(&mut self, peer: NodeId, took_us: u64, timings: Timings, now_us: u64) {
        // The ping may have waited for two blocked turns of the peer, and the pong for this node.
        let waited_us =
            2 * micros(timings.recent_sync_ms) + now_us.saturating_sub(self.listened_us);
        let peer = self.peers.entry(peer).or_default();
        peer.round_trips.add(took_us.saturating_sub(waited_us), now_us);
        peer.round_trip = peer.round_trips.estimate(now_us);
        peer.timings = timings;
        peer.pinged_us = now_us.saturating_sub(took_us);
        peer.silent_ticks = 0;
        peer.has_ended = false;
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
            recent_sync_ms: millis(self.blocked_us),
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

    /// Returns for how long the request in flight has been stalled, or `None` if there is none that
    /// takes far longer than expected.
    pub(crate) fn stalled_us(&self) -> Option<u64> {
        self.overdue_us(self.timing.sync.next_us)
    }

    /// Returns the age of the request in flight, if that is far more than `expected_us`.
    pub(super) fn overdue_us(&self, expected_us: u64) -> Option<u64> {
        let age_us = self.clock.now_us - self.timing.busy_since_us?;
        let limit_us = expected_us.saturating_mul(TIMEOUT_FACTOR).min(TIMEOUT_US_MAX);
        (limit_us.max(self.config.election_us_min()) <= age_us).then_some(age_us)
    }

    /// Returns how long this peer may be silent.
    pub(crate) fn peer_silence_us(&self, peer: NodeId) -> u64 {
        u64::from(self.raft.peer_timeout(peer).silence_ticks) * self.config.tick_us
    }

    /// Returns how long this peer may take for an answer that needs its disk.
    pub(crate) fn peer_timeout_us(&self, peer: NodeId) -> u64 {
        u64::from(self.raft.peer_timeout(peer).save_ticks) * self.config.tick_us
    }

    /// Computes raft's timeouts from the measured speeds of disks and links. Call it before raft
    /// advances by `ticks`.
    pub(super) fn adapt_timeouts(&mut self, ticks: u32) {
        let now_us = self.clock.now_us;
        let tick_us = self.config.tick_us;
        self.timing.listened_us = now_us;
        self.timing.sync = self.timing.syncs.estimate(now_us);
        self.timing.blocked_us = self.timing.blocks.estimate(now_us).longest_us();
        self.timing.peers.retain(|_, peer| {
            peer.silent_ticks += ticks.min(self.config.heartbeat_ticks);
            u64::from(peer.silent_ticks) * tick_us < 2 * TIMEOUT_US_MAX
        });
        self.timing.commit_us = self.majority_us(self.timing.sync.next_us, Peer::next_us);
        let blocked_us = self.timing.blocked_us;
        let timeout = |answer_us, save_us| Timeout {
            silence_ticks: timeout_ticks(answer_us, tick_us),
            save_ticks: timeout_ticks(save_us, tick_us),
        };
        let majority = timeout(
            self.expected_majority_us(blocked_us, Peer::answer_us),
            self.expected_majority_us(blocked_us.max(self.timing.sync.next_us), Peer::save_us),
        );
        let peers = self.timing.peers.iter();
        let peers = peers.map(|(id, peer)| (*id, timeout(peer.answer_us(), peer.save_us())));
        self.raft.set_timeouts(majority, peers);
        self.raft.set_disk_stalled(self.stalled_us().is_some());
        self.log_timeout();
    }

    /// Returns `majority_us`, or the time of the slowest voter if no majority answers: the fastest
    /// may be the one that is dead. The first election of a cluster needs the slowest in any case.
    fn expected_majority_us(&self, own_us: u64, duration_us: fn(&Peer) -> u64) -> u64 {
        self.majority_us(own_us, duration_us)
            .filter(|_| !self.raft.requires_every_vote())
            .unwrap_or_else(|| self.voters().map(duration_us).fold(own_us, u64::max))
    }

    /// Returns whether a peer's last pong has said that it is stopping.
    pub(crate) fn is_peer_stopping(&self, peer: NodeId) -> bool {
        self.timing.peers.get(&peer).is_some_and(|peer| peer.timings.stop.is_some())
    }

    /// Returns whether a running peer may be stopping and still have requests to answer. That is
    /// assumed of one that has answered no ping from after `since_us`.
    pub(crate) fn may_peer_be_draining(&self, since_us: u64) -> bool {
        let mut running = self.timing.peers.values().filter(|peer| self.answers(peer));
        running
            .any(|peer| peer.pinged_us <= since_us || peer.timings.stop == Some(StopReport::Busy))
    }

    /// Whether a peer has sent a pong lately. It stops counting well before its timeout, so that
    /// the timeouts fit the remaining nodes by then. Only its own figures decide: otherwise the
    /// longer timeout after its loss would make it count again.
    fn answers(&self, peer: &Peer) -> bool {
        let config = &self.config;
        let timeout_ticks =
            timeout_ticks(peer.answer_us(), config.tick_us).max(config.election_ticks);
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
            self.events.push(Event::Timeout { timeout_us, sync_us: self.timing.sync.next_us });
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
