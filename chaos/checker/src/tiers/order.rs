//! Checks that a proposed order of events respects real time.

use crate::model::{Event, returned_before};
use crate::verdict::Anomaly;

/// Finds two events whose order contradicts the clock: the first comes after the second in the
/// order, but had returned before the second was called. `ranked`: an event's place in the order,
/// and its index; events of one rank may stand in any order among themselves.
pub(crate) fn contradiction<R: Ord + Copy>(
    events: &[Event<'_>],
    mut ranked: Vec<(R, usize)>,
) -> Option<(usize, usize)> {
    ranked.sort_unstable_by(|a, b| b.cmp(a));
    let mut earliest: Option<usize> = None; // the earliest end of all later events
    for group in ranked.chunk_by(|a, b| a.0 == b.0) {
        if let Some(behind) = earliest {
            // The latest call gives the clearest proof.
            let last_called = group
                .iter()
                .map(|(_, index)| *index)
                .max_by_key(|index| (events[*index].call, *index))
                .expect("no group is empty");
            if returned_before(events[behind].end, events[last_called].call) {
                return Some((behind, last_called));
            }
        }
        earliest = group
            .iter()
            .map(|(_, index)| *index)
            .chain(earliest)
            .min_by_key(|index| (events[*index].end, *index));
    }
    None
}

/// Returns the anomaly if `behind` had returned before `ahead` was called, but comes after it in
/// the order.
pub(crate) fn name(behind: &Event<'_>, ahead: &Event<'_>) -> Anomaly {
    match (behind.action.only_reads(), ahead.action.only_reads()) {
        (false, true) => Anomaly::StaleRead,
        (true, true) => Anomaly::NonMonotonicRead,
        (false, false) => Anomaly::ReorderedWrites,
        (true, false) => Anomaly::PhantomValue,
    }
}
