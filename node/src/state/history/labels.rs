//! Checks the wall times of changes, their *labels*, against their cluster times.
//!
//! Cluster time stops in an outage, but never runs ahead. So between two changes at least as much
//! wall time has passed as cluster time, and labels that say otherwise come from a wrong clock.

use raft::Index;

use super::History;
use super::change::Change;
use crate::limits::{CLOCK_DRIFT_PARTS, CLOCK_TOLERANCE_MS};
use crate::state::map::key::KeyRange;

/// The longest time, by the cluster's lease clock, that may lie between two changes with the same
/// wall-clock timestamp. If more has passed, the timestamp counts as stuck.
pub(crate) const SAME_LABEL_MS_MAX: u64 = 10;

/// The current cluster time (the clock by which leases expire) and wall time.
#[derive(Clone, Copy)]
pub(crate) struct Present {
    pub(crate) time_ms: u64,
    pub(crate) wall_ms: u64,
}

impl History {
    /// Returns whether a read as of the wall time `asked_ms` may have resolved to the wrong log
    /// `position`, because a change has a wrong timestamp. Only the changes on both sides of the
    /// position matter.
    pub(crate) fn is_mislabelled(
        &self,
        range: KeyRange<'_>,
        position: Index,
        asked_ms: u64,
        now: Present,
    ) -> bool {
        let first_after = |position| self.after(range, position, 0).next();
        let latest_ms = |change: &Change<'_>| {
            now.wall_ms.saturating_sub(least_wall_ms(change.time_ms, now.time_ms))
        };
        let is_ahead = |change: &Change<'_>| {
            latest_ms(change).saturating_add(CLOCK_TOLERANCE_MS) < change.at.wall_ms
        };
        // While the time is disputed or behind the last label, all changes get that label.
        let is_stuck = |change: &Change<'_>| {
            let label_ms = change.at.wall_ms;
            let before = self.last_where(KeyRange::ALL, |at| at.wall_ms < label_ms);
            let first = self.after(KeyRange::ALL, before.position, 0).next();
            // If the history begins with that label, no earlier change is left to compare with.
            label_ms <= before.wall_ms
                || first.is_some_and(|first| {
                    SAME_LABEL_MS_MAX < least_wall_ms(first.time_ms, change.time_ms)
                })
        };
        let may_be_later =
            |change: &Change<'_>| asked_ms.saturating_add(CLOCK_TOLERANCE_MS) < latest_ms(change);
        let last = first_after(Index(position.0.saturating_sub(1)))
            .filter(|change| change.at.position == position);
        first_after(position).is_some_and(|next| is_ahead(&next))
            || last.is_some_and(|last| may_be_later(&last) && is_stuck(&last))
    }
}

/// Returns the least wall time that must have passed between two cluster times, allowing for drift.
fn least_wall_ms(from_ms: u64, to_ms: u64) -> u64 {
    let passed_ms = to_ms.saturating_sub(from_ms);
    passed_ms - passed_ms / CLOCK_DRIFT_PARTS
}
