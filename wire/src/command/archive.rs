//! The operations by which a cluster knows its archives, so that the nodes keep log for them.

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

use raft::Index;

use crate::RejectedReason;
use crate::codec::{DecodeError, Field, Reader, newtypes};
use crate::limits::ARCHIVE_TARGET_LEN_MAX;

/// Identifies an archive. All archivers that write to the same directory or bucket use the same id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct ArchiveId(pub u32);

newtypes! {
    ArchiveId(u32), "4", u32::read;
}

encoded! {
    /// An operation that changes what the cluster knows of an archive.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ArchiveOp<'a> {
        /// Says how far an archive reaches. The nodes keep the log after that.
        Report {
            /// The archive, which the cluster need not know yet.
            id: ArchiveId,
            /// The log position up to which the archive needs no more entries.
            position: Index,
            /// How long ago the last moment is that can be restored, in milliseconds, if the
            /// archiver knows that.
            age_ms: Option<u64>,
            /// Whether the archiver has found no base from which the log leads to `position`.
            lacks_base: bool,
            /// The archive's directory or bucket, as text for people.
            target: &'a [u8],
        } = 1,
        /// Forgets an archive until its next report.
        Forget {
            /// The archive.
            id: ArchiveId,
        } = 2,
    }
}

impl ArchiveOp<'_> {
    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        match self {
            ArchiveOp::Report { target, .. } if ARCHIVE_TARGET_LEN_MAX < target.len() => {
                Err(RejectedReason::TooLarge)
            }
            _ => Ok(()),
        }
    }
}

impl fmt::Display for ArchiveId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}", self.0)
    }
}

impl FromStr for ArchiveId {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<ArchiveId, ParseIntError> {
        u32::from_str_radix(text, 16).map(ArchiveId)
    }
}
