//! Wall time, which labels the entries so that people can ask for the past by time.
//!
//! Labels never fall, so a single one from a clock that is ahead would spoil all that follow.
//! Therefore nodes tell each other their clocks, and use a time that a majority agrees with.

use std::collections::BTreeMap;

use raft::NodeId;

use super::Replica;
use crate::limits::{CLOCK_TOLERANCE_MS, TIMEOUT_US_MAX};
use crate::state::State;

/// The wall clocks of all members, and the time that this node has chosen from them.
#[derive(Default)]
pub(crate) struct WallClock {
    /// This node's wall time minus its monotonic time, wrapping around.
    offset_us: u64,
    readings: BTreeMap<NodeId, Reading>,
    /// The wall time that was chosen from the members' clocks, minus that of this node's clock,
    /// wrapping around.
    correction_ms: u64,
    /// The wall time with which the last change of a key is labelled.
    last_label_ms: u64,
    /// Whether the clock that would timestamp new entries lacks the agreement of a majority.
    pub(crate) is_disputed: bool,
    /// How far this node's clock is ahead of the others. It is 0 while they agree.
    pub(crate) ahead_ms: i64,
}

/// One reading of a member's wall clock, and the time at which this node received it.
#[derive(Clone, Copy)]
struct Reading {
    wall_ms: u64,
    received_us: u64,
    /// How long the message may have been under way.
    delay_ms: u64,
}

impl Reading {
    /// Returns whether the reading is fresh enough to confirm a time. An older one has long
    /// advanced with this node's clock, and can only raise doubt.
    fn is_recent(&self, now_us: u64) -> bool {
        now_us < self.received_us + TIMEOUT_US_MAX
    }

    /// The earliest time that the clock may show now.
    fn earliest_ms(&self, now_us: u64) -> u64 {
        self.wall_ms.saturating_add(now_us.saturating_sub(self.received_us) / 1000)
    }

    fn agrees_with(&self, wall_ms: u64, now_us: u64) -> bool {
        let earliest_ms = self.earliest_ms(now_us);
        let nearest_ms = wall_ms.clamp(earliest_ms, earliest_ms.saturating_add(self.delay_ms));
        nearest_ms.abs_diff(wall_ms) <= CLOCK_TOLERANCE_MS
    }
}

impl WallClock {
    /// Returns what this node's wall clock shows at the monotonic time `now_us`.
    pub(crate) fn own_ms(&self, now_us: u64) -> u64 {
        now_us.wrapping_add(self.offset_us) / 1000
    }

    /// Notes the clock of a peer, from a message that has taken up to `delay_us`.
    pub(crate) fn heard(&mut self, peer: NodeId, wall_ms: u64, delay_us: u64, now_us: u64) {
        // A slower message would agree with almost any time.
        if delay_us <= TIMEOUT_US_MAX {
            let delay_ms = delay_us / 1000;
            self.readings.insert(peer, Reading { wall_ms, received_us: now_us, delay_ms });
        }
    }

    /// Notes the clock in a greeting, since a node may be elected before its first pong arrives.
    pub(super) fn greeted(&mut self, peer: NodeId, wall_ms: u64, now_us: u64) {
        if !self.readings.get(&peer).is_some_and(|reading| reading.is_recent(now_us)) {
            self.heard(peer, wall_ms, TIMEOUT_US_MAX, now_us);
        }
    }
}

impl Replica {
    /// Takes a reading of this node's wall clock, and compares it with the other clocks. So a jump
    /// is noticed before it ends up in the timestamp of an entry. Returns the chosen time.
    pub(crate) fn read_wall_clock(&mut self, wall_us: u64, now_us: u64, state: &State) -> u64 {
        let own = Reading { wall_ms: wall_us / 1000, received_us: now_us, delay_ms: 0 };
        self.wall_clock.offset_us = wall_us.wrapping_sub(now_us);
        self.wall_clock.readings.insert(self.id(), own);
        // A peer that is no longer accepted sends no new reading, so its last one must not raise
        // doubt for ever.
        self.wall_clock.readings.retain(|peer, reading| {
            reading.is_recent(now_us) || self.announcements.is_accepted(*peer)
        });

        let agreed_ms = self.agreed_ms(own, now_us);
        let chosen_ms = agreed_ms.unwrap_or(own.wall_ms);
        let farthest_ms = || self.voters_ms(now_us).max_by_key(|ms| ms.abs_diff(own.wall_ms));
        let others_ms = agreed_ms.or_else(farthest_ms).unwrap_or(own.wall_ms);
        self.wall_clock.correction_ms = chosen_ms.wrapping_sub(own.wall_ms);
        self.wall_clock.is_disputed = agreed_ms.is_none();
        self.wall_clock.last_label_ms = state.keyspace.history.wall_ms();
        self.wall_clock.ahead_ms = own.wall_ms.wrapping_sub(others_ms).cast_signed();
        chosen_ms
    }

    /// The time of this node's own clock.
    pub(crate) fn own_wall_ms(&self) -> u64 {
        self.wall_clock.own_ms(self.clock.now_us)
    }

    /// Returns the wall-clock timestamp for a new log entry. While no majority agrees on the time,
    /// this repeats the last timestamp, which `History::is_mislabelled` recognises later. A wrong
    /// guess could go unnoticed.
    pub(super) fn label_ms(&self) -> u64 {
        if self.wall_clock.is_disputed { self.wall_clock.last_label_ms } else { self.wall_ms() }
    }

    /// Returns whether there are other voters, but this node knows none of their clocks.
    pub(crate) fn lacks_other_clocks(&self) -> bool {
        let voters = &self.raft.membership().voters;
        let mut others = voters.iter().filter(|voter| **voter != self.id()).peekable();
        others.peek().is_some() && others.all(|voter| !self.wall_clock.readings.contains_key(voter))
    }

    /// Returns how far the timestamp of the last change of a key is in the future, or 0 if it is
    /// within the tolerance.
    pub(crate) fn labels_ahead_ms(&self) -> u64 {
        let ahead_ms = self.wall_clock.last_label_ms.saturating_sub(self.wall_ms());
        if ahead_ms <= CLOCK_TOLERANCE_MS || self.wall_clock.is_disputed { 0 } else { ahead_ms }
    }

    /// Returns the wall time that a majority of the members' clocks agrees with, or else that of
    /// this node's own clock.
    pub(crate) fn wall_ms(&self) -> u64 {
        self.own_wall_ms().wrapping_add(self.wall_clock.correction_ms)
    }

    /// Returns a wall time that a majority of the clocks agrees with, or that no voter contradicts.
    /// That is this node's own if possible, and otherwise the one that it knows most exactly.
    fn agreed_ms(&self, own: Reading, now_us: u64) -> Option<u64> {
        let is_agreed = |reading: &Reading| {
            let agrees = |other: &Reading| other.agrees_with(reading.earliest_ms(now_us), now_us);
            let vouches = |other: &Reading| other.is_recent(now_us) && agrees(other);
            let votes_for = |voter| self.wall_clock.readings.get(&voter).is_some_and(vouches);
            self.voters_readings().all(agrees) || self.raft.membership().is_quorum(votes_for)
        };
        if is_agreed(&own) {
            return Some(own.wall_ms);
        }
        let agreed = self.voters_readings().filter(|reading| is_agreed(reading));
        agreed.min_by_key(|reading| reading.delay_ms).map(|reading| reading.earliest_ms(now_us))
    }

    fn voters_readings(&self) -> impl Iterator<Item = &Reading> {
        self.raft.membership().voters.iter().filter_map(|voter| self.wall_clock.readings.get(voter))
    }

    fn voters_ms(&self, now_us: u64) -> impl Iterator<Item = u64> {
        self.voters_readings().map(move |reading| reading.earliest_ms(now_us))
    }
}
