//! The replicated record of the wall clock's jumps, and of the periods in which members disagreed
//! on the time.
//!
//! Nobody can tell whether a clock was wrong before a jump or after it. So the record does not
//! correct any time. It says how far the times of changes may be off, and a question by time is
//! answered only if that makes no difference.

use raft::Index;
use wire::snapshot::{Dated, SavedClocks};
use wire::{BootTime, ClockNote, ClockPeriod, OpenPeriod};

use crate::limits::CLOCK_TOLERANCE_MS;
use crate::state::hash::mix;
use crate::state::snapshot::encoded;

/// The maximum number of periods in the record. Beyond it the oldest two are merged, which can only
/// widen the doubt about them.
const PERIODS_MAX: usize = 128;

/// The error of a time about which nothing is known.
const UNKNOWN: u64 = u64::MAX;

/// What the leaders have logged about the wall clock.
#[derive(Clone, Default, PartialEq, Debug)]
pub(crate) struct ClockRecord(pub(super) SavedClocks);

impl ClockRecord {
    pub(crate) fn is_disputed(&self) -> bool {
        self.0.dispute.is_some()
    }

    /// Returns the boot time in the last note of an agreed time.
    pub(crate) fn boot(&self) -> Option<BootTime> {
        self.0.boot
    }

    /// Returns whether a recorded clock has shown `wall_ms` or a later time.
    pub(crate) fn has_reached(&self, wall_ms: u64) -> bool {
        let wall_ms = wall_ms.saturating_sub(CLOCK_TOLERANCE_MS);
        self.0.periods.iter().any(|period| wall_ms <= period.to_ms)
    }

    /// Returns by how much the times of the changes around `wall_ms` may be wrong, or 0 if they are
    /// within the tolerance.
    pub(crate) fn error_ms(&self, wall_ms: u64) -> u64 {
        if self.0.dispute.is_some_and(|dispute| dispute.from_ms <= wall_ms) {
            return UNKNOWN;
        }
        // A period counts until its end by either clock, its own or the present one.
        let contains = |period: &&ClockPeriod| {
            let last_ms = period.to_ms.max(period.to_ms.saturating_sub_signed(period.ahead_ms));
            (period.from_ms..=last_ms).contains(&wall_ms)
        };
        let errors = self.0.periods.iter().filter(contains).map(error_of);
        errors.filter(|error_ms| CLOCK_TOLERANCE_MS < *error_ms).max().unwrap_or(0)
    }

    /// Returns how far the clock at the log index `position` was ahead of the present one.
    pub(crate) fn ahead_ms(&self, position: Index) -> i64 {
        let period = self.0.periods.iter().find(|period| position < period.end);
        period.map_or(0, |period| period.ahead_ms)
    }

    /// Applies the note in the entry `at`. `revision` is the log index of the last change of a key.
    pub(super) fn apply(&mut self, note: ClockNote, at: Dated, revision: Index) {
        let next = OpenPeriod { start: at.position, from_ms: note.last_change_ms };
        if note.is_disputed {
            self.0.dispute.get_or_insert(next);
            return;
        }
        self.0.boot = note.boot;
        if note.jump_ms != 0 {
            self.jump(note, at, revision);
            self.0.present = next;
        }
        if let Some(dispute) = self.0.dispute.take().filter(|dispute| dispute.start <= revision) {
            self.push(ClockPeriod { slack_ms: UNKNOWN, ..ended(dispute, at) });
        }
    }

    /// Ends the present period with a jump, and compares all periods with the new clock.
    fn jump(&mut self, note: ClockNote, at: Dated, revision: Index) {
        let before = Dated { wall_ms: at.wall_ms.saturating_sub_signed(note.jump_ms), ..at };
        let is_return = self.0.periods.last().is_some_and(|period| {
            note.is_measured && period.ahead_ms.abs_diff(note.jump_ms) <= CLOCK_TOLERANCE_MS
        });
        // A clock that was away and has dated no change leaves no doubt behind.
        if !is_return || self.0.present.start <= revision {
            self.push(ended(self.0.present, before));
        }
        for period in &mut self.0.periods {
            period.ahead_ms = period.ahead_ms.saturating_sub(note.jump_ms);
            if !note.is_measured {
                period.slack_ms = UNKNOWN;
            }
        }
    }

    fn push(&mut self, period: ClockPeriod) {
        let periods = &mut self.0.periods;
        if PERIODS_MAX <= periods.len() {
            let oldest = periods.remove(0);
            let next = &mut periods[0];
            let apart_ms = oldest.ahead_ms.abs_diff(next.ahead_ms);
            next.slack_ms = next.slack_ms.max(oldest.slack_ms.saturating_add(apart_ms));
            next.from_ms = next.from_ms.min(oldest.from_ms);
            next.to_ms = next.to_ms.max(oldest.to_ms);
        }
        periods.push(period);
    }

    /// Forgets the times after `wall_ms`, because a compaction has dropped all changes that had
    /// them.
    pub(super) fn forget_after(&mut self, wall_ms: u64) {
        for period in &mut self.0.periods {
            period.from_ms = period.from_ms.min(wall_ms);
            period.to_ms = period.to_ms.min(wall_ms.saturating_add_signed(period.ahead_ms.min(0)));
        }
        for open in std::iter::once(&mut self.0.present).chain(&mut self.0.dispute) {
            open.from_ms = open.from_ms.min(wall_ms);
        }
    }

    /// Returns the record for a snapshot, or `None` if it is empty, as it is below level 7.
    pub(super) fn saved(&self) -> Option<&SavedClocks> {
        (*self != ClockRecord::default()).then_some(&self.0)
    }

    /// Returns a hash of the record, or `None` if it is empty.
    pub(super) fn digest(&self) -> Option<u64> {
        let saved = self.saved()?;
        Some(mix(crc32c::crc32c(&encoded(|out| saved.encode(out))).into()))
    }
}

/// Returns the period from `open` to the entry `at`, whose clock is the present one.
fn ended(open: OpenPeriod, at: Dated) -> ClockPeriod {
    let Dated { position: end, wall_ms: to_ms } = at;
    ClockPeriod { end, from_ms: open.from_ms, to_ms, ahead_ms: 0, slack_ms: 0 }
}

fn error_of(period: &ClockPeriod) -> u64 {
    period.ahead_ms.unsigned_abs().saturating_add(period.slack_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR_MS: u64 = 3_600_000;

    /// Applies a measured jump at `position`, after which the clock shows `wall_ms`. A key has
    /// changed just before.
    fn jump(record: &mut ClockRecord, position: u64, wall_ms: u64, jump_ms: i64) {
        let last_change_ms = wall_ms.saturating_sub_signed(jump_ms);
        let note = ClockNote {
            is_disputed: false,
            jump_ms,
            is_measured: true,
            last_change_ms,
            boot: None,
        };
        record.apply(note, Dated { position: Index(position), wall_ms }, Index(position - 1));
    }

    #[test]
    fn a_full_record_of_jumps_stays_bounded_and_keeps_its_oldest_doubt() {
        let mut record = ClockRecord::default();
        for round in 1..=PERIODS_MAX as u64 {
            jump(&mut record, 4 * round, round * HOUR_MS + 5_000, 5_000);
            jump(&mut record, 4 * round + 2, round * HOUR_MS + 1_000, -5_000);
        }
        assert_eq!(record.0.periods.len(), PERIODS_MAX);
        assert!(5_000 <= record.error_ms(HOUR_MS + 500));
        let last_ms = PERIODS_MAX as u64 * HOUR_MS;
        let errors = [last_ms - 1, last_ms + 500, last_ms + 6_001].map(|ms| record.error_ms(ms));
        assert_eq!(errors, [0, 5_000, 0]);
    }

    #[test]
    fn a_compaction_ends_the_doubt_about_later_times_but_not_about_earlier_ones() {
        let mut record = ClockRecord::default();
        jump(&mut record, 5, 10 * HOUR_MS, -HOUR_MS.cast_signed());
        assert_eq!(record.error_ms(10 * HOUR_MS + 1), HOUR_MS);
        record.forget_after(10 * HOUR_MS);
        assert_eq!([10 * HOUR_MS, 10 * HOUR_MS + 1].map(|ms| record.error_ms(ms)), [HOUR_MS, 0]);
    }
}
