//! The *retained* entries: those that a snapshot covers, and that stay on disk only for readers who
//! are behind.
//!
//! They take no memory of their own. One record locates all entries of a batch, which takes 8 KiB
//! on disk at least. A start reads none of them: see `store::reindex`.

use std::collections::VecDeque;

use raft::Index;

use crate::log::batch;
use crate::log::segment::{Place, SegmentName};

/// The locations of the retained entries. They end with the base of the log.
#[derive(Debug, Default)]
pub(crate) struct Retained {
    /// The first entry that can be read, unless there are no runs. The first run may begin earlier.
    first: Index,
    runs: VecDeque<Run>,
    /// The encoded length of all entries that were ever pushed.
    total_bytes: i64,
}

/// Adjacent entries of one batch.
#[derive(Clone, Copy, Debug)]
struct Run {
    first: Index,
    place: Place,
    /// The value of `Retained::total_bytes` before these entries. Prepended ones count backwards.
    bytes_before: i64,
}

/// The size of a part of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogSize {
    /// The encoded length of its entries.
    pub entry_bytes: u64,
    /// The length of its batches, or slightly more.
    pub disk_bytes: u64,
}

impl Retained {
    /// Returns the first entry, or `None` if none is retained.
    pub(crate) fn first_index(&self) -> Option<Index> {
        self.runs.front().map(|_| self.first)
    }

    pub(crate) fn first_segment(&self) -> Option<SegmentName> {
        self.runs.front().map(|run| run.place.segment())
    }

    /// Adds the entry that follows the last one.
    pub(crate) fn push(&mut self, index: Index, place: Place) {
        if self.runs.is_empty() {
            self.first = index;
        }
        if !self.runs.back_mut().is_some_and(|run| run.place.try_extend(place)) {
            self.runs.push_back(Run { first: index, place, bytes_before: self.total_bytes });
        }
        self.total_bytes += i64::from(place.len);
    }

    /// Adds the `earlier` entries, which end right before the first one.
    pub(crate) fn prepend(&mut self, earlier: Retained) {
        let Some(first) = earlier.first_index() else { return };
        let shift = self.bytes_before(0) - earlier.total_bytes;
        for run in earlier.runs.into_iter().rev() {
            self.runs.push_front(Run { bytes_before: run.bytes_before + shift, ..run });
        }
        self.first = first;
    }

    /// Forgets the entries up to `to`, which must be before the last one.
    pub(crate) fn compact(&mut self, to: Index) {
        self.first = self.first.max(to.next());
        self.runs.drain(..self.position(to.next()));
        if self.runs.len() < self.runs.capacity() / 4 {
            self.runs.shrink_to_fit();
        }
    }

    /// Returns the runs of adjacent entries from the one that has `index` on, each with its first
    /// entry.
    pub(crate) fn runs_from(&self, index: Index) -> impl Iterator<Item = (Index, Place)> {
        self.runs.range(self.position(index)..).map(|run| (run.first, run.place))
    }

    /// Returns the size of the runs from the one that has `index` on.
    pub(crate) fn size_from(&self, index: Index) -> LogSize {
        self.size_of_runs_from(self.position(index))
    }

    /// Returns the lowest index to compact to that leaves at most `disk_bytes`, or `None` if not
    /// even the last run fits.
    pub(crate) fn start_within(&self, disk_bytes: u64) -> Option<Index> {
        let fits = |position| self.size_of_runs_from(position).disk_bytes <= disk_bytes;
        if fits(0) {
            return Some(Index(0));
        }
        let too_large = self.runs.partition_point(|run| !fits(self.position(run.first)));
        self.runs.get(too_large).map(|run| run.first.prev())
    }

    fn size_of_runs_from(&self, position: usize) -> LogSize {
        let entry_bytes = self.total_bytes.abs_diff(self.bytes_before(position));
        let count = (self.runs.len() - position) as u64;
        LogSize { entry_bytes, disk_bytes: entry_bytes + count * batch::padded_len(0) }
    }

    fn bytes_before(&self, position: usize) -> i64 {
        self.runs.get(position).map_or(self.total_bytes, |run| run.bytes_before)
    }

    /// Returns the position of the last run that begins at or before `index`, or else 0.
    fn position(&self, index: Index) -> usize {
        self.runs.partition_point(|run| run.first <= index).saturating_sub(1)
    }
}
