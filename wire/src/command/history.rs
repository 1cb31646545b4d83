//! What an admin can do to the history of the keys.

use crate::RejectedReason;
use crate::limits::{HISTORY_BYTES_MAX, HISTORY_BYTES_MIN};

encoded! {
    /// Changes the history.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum HistoryOp {
        /// Drops what only reads before a position need. It fails with `PositionGone` unless that
        /// is above the position of the last compaction.
        Compact {
            /// The oldest log index at which keys can still be read.
            position: u64,
            /// Whether watches can still get the changes of that entry itself, and with them the
            /// values that it has replaced.
            keep_changes: bool,
        } = 1,
        /// Sets the size of the history.
        SetBudget {
            /// From `HISTORY_BYTES_MIN` to `HISTORY_BYTES_MAX`. With 0, snapshots have no history,
            /// and each node keeps only recent changes in memory.
            bytes: u64,
        } = 2,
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
