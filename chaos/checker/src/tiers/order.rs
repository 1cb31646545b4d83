//! Checks that a proposed order of events respects real time.

use crate::model::{Event, returned_before};
use crate::verdict::Anomaly;

/// An event with its place in a proposed order. Sorting these gives that order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Ranked {
    /// The number of the state that the event wrote or read: a log position, a version, or a count
    /// of appends.
    pub(crate) state: u64,
    /// Whether the event only reads that state, and so comes after the write that created it.
    pub(crate) is_read: bool,
    /// The index of the event in the list that is being checked.
    pub(crate) index: usize,
}

impl Ranked {
    /// Returns whether the proposed order leaves open which of the two events comes first.
    fn ties_with(&self, other: &Ranked) -> bool {
        self.state == other.state && self.is_read == other.is_read
    }
}

/// Finds two writes in `sorted` that both claim to have created the same state.
pub(crate) fn conflicting_writes(sorted: &[Ranked]) -> Option<[Ranked; 2]> {
    let pair = sorted.windows(2).find(|pair| pair[0].ties_with(&pair[1]) && !pair[0].is_read)?;
    Some([pair[0], pair[1]])
}

/// Finds two events whose ranks contradict real time: the first is ranked after the second, but had
/// returned before the second was called. Events of equal rank may stand in any order among
/// themselves.
pub(crate) fn contradiction(
    events: &[Event<'_>],
    mut ranked: Vec<Ranked>,
) -> Option<(usize, usize)> {
    ranked.sort_unstable_by(|a, b| b.cmp(a));
    let mut earliest: Option<usize> = None; // the earliest end of all later events
    for group in ranked.chunk_by(Ranked::ties_with) {
        if let Some(behind) = earliest {
            // The latest call gives the clearest proof.
            let last_called = group
                .iter()
                .map(|ranked| ranked.index)
                .max_by_key(|index| (events[*index].call, *index))
                .expect("no group is empty");
            if returned_before(events[behind].end, events[last_called].call) {
                return Some((behind, last_called));
            }
        }
        earliest = group
            .iter()
            .map(|ranked| ranked.index)
            .chain(earliest)
            .min_by_key(|index| (events[*index].end, *index));
    }
    None
}

/// Classifies the anomaly in which `behind` had returned before `ahead` was called, but took effect
/// after it. The result depends on which of the two are reads.
pub(crate) fn name(behind: &Event<'_>, ahead: &Event<'_>) -> Anomaly {
    match (behind.action.only_reads(), ahead.action.only_reads()) {
        (false, true) => Anomaly::StaleRead,
        (true, true) => Anomaly::NonMonotonicRead,
        (false, false) => Anomaly::ReorderedWrites,
        (true, false) => Anomaly::PhantomValue,
    }
}
