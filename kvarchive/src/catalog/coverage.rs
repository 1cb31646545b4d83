//! The ranges of positions that log objects cover without a hole.

use raft::Index;

use super::Stretch;
use crate::name::LogName;

/// The ranges of positions for which the archive has all log entries, disjoint and in order. Each
/// range begins at the position before its first entry.
pub(super) struct Coverage(Vec<Stretch>);

impl Coverage {
    /// Merges the position ranges of log objects, which must be sorted by their first position.
    pub(super) fn of<'a>(objects: impl Iterator<Item = &'a LogName>) -> Coverage {
        let mut ranges: Vec<Stretch> = Vec::new();
        for object in objects {
            match ranges.last_mut() {
                Some(range) if object.after <= range.last => {
                    range.last = range.last.max(object.last)
                }
                _ => ranges.push(Stretch { first: object.after, last: object.last }),
            }
        }
        Coverage(ranges)
    }

    /// Returns the last position up to which every entry after `from` is covered. That is `from`
    /// itself if the next entry is missing.
    pub(super) fn reach(&self, from: Index) -> Index {
        let begun = &self.0[..self.0.partition_point(|range| range.first <= from)];
        begun.last().map_or(from, |range| range.last.max(from))
    }
}
