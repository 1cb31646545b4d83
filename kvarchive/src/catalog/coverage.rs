//! The ranges of positions that log objects cover without a hole.

use raft::Index;

use super::Stretch;
use crate::name::LogName;

/// Disjoint ranges, in order. The log leads from the first position of each to its last.
pub(super) struct Coverage(Vec<Stretch>);

impl Coverage {
    /// Merges the ranges of objects, which must be sorted by their first position.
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

    /// Returns the last position to which the objects lead from `from`, which may be `from` itself.
    pub(super) fn reach(&self, from: Index) -> Index {
        let begun = &self.0[..self.0.partition_point(|range| range.first <= from)];
        begun.last().map_or(from, |range| range.last.max(from))
    }
}
