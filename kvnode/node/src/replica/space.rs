//! How a node divides its disk space. Only a snapshot lets it delete its log, so room for the next one is always kept.
//!
//! | if | then |
//! |---|---|
//! | the free space is little more than the next snapshot needs | space is *short*: unneeded files are deleted, and the snapshot is taken early and fast |
//! | the free space and the node's own files together are little more than two snapshots need | the disk is *full*: the data must not grow |
//!
//! The second rule does not depend on the length of the log. So nodes with equal disks agree on it, and a delete ends it at once.

use crate::limits::{RESERVED_SEGMENTS, SNAPSHOT_PACE_SHORT};

/// A measurement of a disk. All numbers are bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// Free, or taken by the unfinished snapshot.
    pub(crate) free: u64,
    /// Free, or taken by any file of this node.
    pub(crate) usable: u64,
    /// The unit in which the log takes space.
    pub(crate) segment: u64,
}

impl Space {
    /// Room for a snapshot of this length, and for the log that is written meanwhile.
    fn needed(&self, snapshot: u64) -> u64 {
        snapshot + snapshot / SNAPSHOT_PACE_SHORT + RESERVED_SEGMENTS * self.segment
    }

    pub(crate) fn is_short(&self, snapshot: u64) -> bool {
        self.free < self.needed(snapshot)
    }

    pub(crate) fn is_full(&self, snapshot: u64) -> bool {
        self.usable < 2 * self.needed(snapshot)
    }

    /// Whether space is short, and the node's files would be smaller after a snapshot.
    pub(crate) fn wants_snapshot(&self, snapshot: u64) -> bool {
        self.is_short(snapshot) && self.usable > self.free + snapshot + RESERVED_SEGMENTS * self.segment
    }
}
