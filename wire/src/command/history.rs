//! The operations that compact and configure the key history, and the limits of its size.

use crate::RejectedReason;
use crate::limits::{HISTORY_BYTES_MAX, HISTORY_BYTES_MIN};

encoded! {
    /// An operation that compacts the key history, or changes its limits.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum HistoryOp {
        /// Drops the key history before a log position. It fails with `PositionGone` unless that is
        /// above the position of the last compaction.
        Compact {
            /// The oldest log index at which keys can still be read.
            position: u64,
            /// Whether watches can still get the changes made by the log entry at `position`
            /// itself, and with them the values that it has replaced.
            keep_changes: bool,
        } = 1,
        /// Sets the maximum size of the key history.
        SetBudget {
            /// The new size: from `HISTORY_BYTES_MIN` to `HISTORY_BYTES_MAX`. With 0, snapshots
            /// have no history, and each node keeps only recent changes in memory.
            bytes: u64,
        } = 2,
        /// Sets for how long the key history keeps changes, provided that they fit within its size
        /// limit.
        SetAge {
            /// The maximum age of changes, in milliseconds of cluster time (the replicated clock by
            /// which leases expire).
            age_ms: u64,
        } = 3,
    }

    /// The history sizes that the members' memory and disks allow, in bytes. The default allows any
    /// size.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct HistoryBudget {
        /// The largest history that the members' memory allows.
        pub memory_bytes: u32,
        /// The largest history that the size of the members' disks allows.
        pub disk_bytes: u32,
        /// The largest history that fits into the disk space that other programs leave free.
        pub free_space_bytes: u32,
    }

    /// The limit that determines the size of the history.
    #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub enum HistoryLimit {
        /// The key history is limited by the size that an admin has set, or by its default.
        #[default]
        Setting = 0,
        /// The key history is limited by the memory of the member that has least.
        Memory = 1,
        /// The key history is limited by the size of the smallest disk among the members.
        Disk = 2,
        /// The key history is limited by the disk space that is free on a majority of the members.
        FreeSpace = 3,
    }
}

impl Default for HistoryBudget {
    fn default() -> HistoryBudget {
        let any = HistoryBudget::clamp(u64::MAX);
        HistoryBudget { memory_bytes: any, disk_bytes: any, free_space_bytes: any }
    }
}

impl HistoryBudget {
    /// Returns `bytes`, capped at `HISTORY_BYTES_MAX`.
    pub fn clamp(bytes: u64) -> u32 {
        u32::try_from(bytes.min(HISTORY_BYTES_MAX)).expect("the maximum fits")
    }
}

impl HistoryLimit {
    /// Returns the name of this limit in the output for scripts.
    pub fn name(self) -> &'static str {
        match self {
            HistoryLimit::Setting => "setting",
            HistoryLimit::Memory => "memory",
            HistoryLimit::Disk => "disk",
            HistoryLimit::FreeSpace => "free-space",
        }
    }
}

/// Describes the limit in a phrase that can follow the words "limited by".
impl std::fmt::Display for HistoryLimit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            HistoryLimit::Setting => "its setting",
            HistoryLimit::Memory => "the smallest member's memory",
            HistoryLimit::Disk => "the smallest member's disk",
            HistoryLimit::FreeSpace => "the members' free disk space",
        })
    }
}

impl HistoryOp {
    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        match self {
            HistoryOp::SetBudget { bytes }
                if *bytes != 0 && !(HISTORY_BYTES_MIN..=HISTORY_BYTES_MAX).contains(bytes) =>
            {
                Err(RejectedReason::Budget)
            }
            _ => Ok(()),
        }
    }
}
