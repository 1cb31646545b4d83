//! Cluster time, by which leases expire. It passes only while a leader could renew them.
//!
//! The clock runs for a short while after each sign of such a leader, and then stops by itself. So
//! it also stops in a process that is paused. It never makes up for lost time: since any entry of
//! the log, no more cluster time has passed than real time. Only that matters for safety.

use super::Replica;
use crate::limits::SLOW_COMMIT_TIMEOUTS;
use crate::state::history::labels::SAME_LABEL_MS_MAX;

/// A node's monotonic time, and its estimate of the cluster time (the clock by which leases
/// expire).
pub(crate) struct ClusterClock {
    /// This node's monotonic clock.
    pub(crate) now_us: u64,
    pub(crate) last_entry_ms: u64,
    /// The cluster time (the clock by which leases expire) that has passed since the last log
    /// entry, in microseconds.
    passed_us: u64,
    /// The time for which the clock by which leases expire keeps running without another sign of a
    /// leader.
    left_us: u64,
}

impl ClusterClock {
    pub(crate) const fn stopped(last_entry_ms: u64, now_us: u64) -> ClusterClock {
        ClusterClock { now_us, last_entry_ms, passed_us: 0, left_us: 0 }
    }

    /// Creates the lease clock of a starting process, set to the time of its last log entry. It
    /// runs for a moment, because otherwise the first change after an outage could repeat the
    /// wall-clock timestamp of the last one before it unnoticed.
    pub(super) const fn at_start(last_entry_ms: u64, now_us: u64) -> ClusterClock {
        let left_us = 2 * SAME_LABEL_MS_MAX * 1000;
        ClusterClock { left_us, ..ClusterClock::stopped(last_entry_ms, now_us) }
    }

    /// Advances the clock to the monotonic time `now_us`.
    ///
    /// That time must be read after receiving the bytes that are handled next. Otherwise an entry
    /// that came after a pause of this node would be dated before the pause. The node would count
    /// the pause twice, and leases would expire early if it led.
    pub(crate) fn read(&mut self, now_us: u64) {
        let counted_us = now_us.saturating_sub(self.now_us).min(self.left_us);
        self.left_us -= counted_us;
        self.passed_us = self.passed_us.saturating_add(counted_us);
        self.now_us = self.now_us.max(now_us);
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.last_entry_ms.saturating_add(self.passed_us / 1000)
    }

    /// Sets the clock to the time of a new last entry of the log.
    pub(crate) fn entry(&mut self, time_ms: u64) {
        // After an entry of this node, keep the fraction of a millisecond for the next one.
        // Otherwise more than a thousand entries a second would stop the clock.
        self.passed_us = if time_ms == self.now_ms() { self.passed_us % 1000 } else { 0 };
        self.last_entry_ms = time_ms;
    }
}

impl Replica {
    /// On a leader, keeps the clock by which leases expire running if a client could renew a lease
    /// now, and stops it otherwise. Call it before raft counts new ticks, which would make the
    /// replies that were just read seem old.
    pub(super) fn run_clock_if_serving(&mut self) {
        if !self.raft.is_leader() {
            return;
        }
        // The election timeout follows slow disks, so their syncs count in full.
        let silence_us = (self.election_us() / 2).max(self.two_heartbeats_us());
        let is_committing = self.clock.now_us < self.committed_us + self.election_us();
        let timeouts = if is_committing { SLOW_COMMIT_TIMEOUTS } else { 1 };
        let serves = self.raft.commits_promptly(silence_us / self.config.tick_us, timeouts)
            && self.raft.own_term_committed()
            && self.accepts_renewals();
        self.clock.left_us = if serves { silence_us } else { 0 };
    }

    /// Adopts the cluster time (the clock by which leases expire) in a heartbeat of the leader. A
    /// follower continues from there if it is elected, so an election does not restart leases.
    pub(crate) fn follow_clock(&mut self, time_ms: u64) {
        // Otherwise this log may have a renewal that the leader lacks, from a slower clock.
        if self.raft.log().last().term == self.raft.term() {
            self.clock.passed_us =
                time_ms.saturating_sub(self.clock.last_entry_ms).saturating_mul(1000);
            self.clock.left_us = self.two_heartbeats_us();
        }
    }

    fn two_heartbeats_us(&self) -> u64 {
        2 * u64::from(self.config.heartbeat_ticks) * self.config.tick_us
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn running() -> ClusterClock {
        ClusterClock { left_us: u64::MAX, ..ClusterClock::stopped(50, 700) }
    }

    #[test]
    fn entries_every_300_microseconds_do_not_slow_the_clock() {
        let mut clock = running();
        for _ in 0..10_000 {
            clock.read(clock.now_us + 300);
            clock.entry(clock.now_ms());
        }
        assert_eq!(clock.last_entry_ms, 50 + 3_000);
    }

    #[test]
    fn the_cluster_clock_adopts_the_time_of_a_new_entry_even_if_it_is_earlier() {
        let mut clock = running();
        clock.read(2_400);
        for time_ms in [70, 40, u64::MAX] {
            clock.entry(time_ms);
            assert_eq!(clock.now_ms(), time_ms);
        }
        clock.read(clock.now_us + 1_000_000);
        assert_eq!(clock.now_ms(), u64::MAX);
        clock.entry(u64::MAX);
        clock.entry(7);
        clock.read(clock.now_us + 1_000);
        assert_eq!(clock.now_ms(), 8);
    }
}
