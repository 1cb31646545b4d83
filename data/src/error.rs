//! The errors of initialising, opening and using a data directory. Each names the file and, if
//! possible, the offset.

use std::{fmt, io};

use raft::{ClusterId, EntryId, Index};

use crate::log::segment::{LOG_DIR, SegmentName};
use crate::snapshot::SnapshotDamage;

/// Why a data directory cannot be initialised.
#[derive(Debug, thiserror::Error)]
pub enum InitError {
    /// The directory already belongs to a node. `read_identity` tells to which one.
    #[error("identity: the directory is already initialised")]
    AlreadyInitialised,
    /// The directory has a log, but its identity file was lost.
    #[error(
        "{segment}: holds a log, but there is no identity: restore the file, or empty the \
         directory to give up this copy of the data"
    )]
    LogWithoutIdentity {
        /// The first segment that was found.
        segment: SegmentName,
    },
    #[error("{file}: {source}")]
    Io {
        /// The path of the file, relative to the data directory.
        file: String,
        source: io::Error,
    },
}

/// Why an identity cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// The identity file is damaged, and has no intact copy.
    #[error("identity: {damage} at offset {offset}")]
    Corrupt { offset: u64, damage: &'static str },
    #[error("identity: the file is missing")]
    Missing,
    /// The file has a format that this version does not know.
    #[error("identity: format version {version} is unknown to this program")]
    Version { version: u32 },
    /// The content of the directory was being replaced: call `finish_replacement`.
    #[error(
        "identity.new: `kvnode recover` was interrupted at its end, and the next start of the \
         node finishes it"
    )]
    Unfinished,
    #[error("identity: {0}")]
    Io(#[from] io::Error),
}

/// Why a log cannot be opened.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The log has lost entries, and has not got them back from other nodes. Nothing was changed.
    #[error("{damage}. {missing}")]
    Lost { damage: String, missing: Missing },
    #[error(
        "promised: the file and its copy are both damaged, so this node does not know what it has \
         promised"
    )]
    Promised,
    /// Synced data is missing or damaged. Nothing was changed.
    #[error("{segment}: {}", damage.message(*offset))]
    Corrupt {
        segment: SegmentName,
        /// The byte offset in the segment at which the damage begins.
        offset: u64,
        damage: Damage,
    },
    /// The file has the format of another version.
    #[error("{segment}: format version {version} is unknown to this program")]
    Version { segment: SegmentName, version: u32 },
    /// A snapshot is damaged, or of another cluster or version. Nothing was changed.
    #[error("{file}: {damage}")]
    Snapshot { file: String, damage: SnapshotDamage },
    #[error("{file}: {source}")]
    Io {
        /// The path of the file, relative to the data directory.
        file: String,
        source: io::Error,
    },
}

/// The entries that a log has lost.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Missing {
    /// The index of the first lost entry.
    pub first: Index,
    /// The last entry that the log may have had.
    pub floor: EntryId,
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Missing { first, floor } = *self;
        match floor == EntryId::end_of(floor.term) {
            true => {
                write!(f, "Positions {} to the end of term {} are missing", first.0, floor.term.0)
            }
            false => {
                write!(f, "Positions {} to {} are missing", first.min(floor.index).0, floor.index.0)
            }
        }
    }
}

impl From<StoreError> for OpenError {
    /// Converts an error that the store met while it was being opened.
    fn from(error: StoreError) -> OpenError {
        match error {
            StoreError::Io { file, source, .. } => OpenError::Io { file, source },
            other => OpenError::Io { file: LOG_DIR.to_owned(), source: io::Error::other(other) },
        }
    }
}

/// A kind of damage to the files of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Damage {
    /// A segment file is missing, although a later segment or the metadata file `promised` proves
    /// that it existed.
    #[error("the file is missing")]
    Missing,
    /// The segment's header has a wrong checksum or magic.
    #[error("bad segment header")]
    SegmentHeader,
    #[error("a segment of another cluster, {0}")]
    OtherCluster(ClusterId),
    /// The segment's header has this sequence number, which differs from its file name.
    #[error("a segment with sequence number {0}")]
    OtherSequence(u64),
    /// The file has another length than its header says.
    #[error("the file is not {expected} bytes long")]
    Length {
        /// The length that the segment's header states.
        expected: u64,
    },
    /// Batches are bad or missing.
    #[error("{0}")]
    Batch(BatchDamage),
    /// The log begins after the end of the newest snapshot, so entries are missing.
    #[error("the log begins at {first}, {}; what was before is missing", match .snapshot {
        Some(last) => format!("and the newest snapshot ends with {last}"),
        None => "and there is no snapshot".to_owned(),
    })]
    Hole {
        /// The index of the log's first entry.
        first: Index,
        /// The last entry of the newest snapshot.
        snapshot: Option<EntryId>,
    },
    /// A batch with valid checksums that does not fit to the ones before it.
    #[error("a batch that makes no sense ({0})")]
    Inconsistency(Inconsistency),
}

impl Damage {
    /// Returns a description of the damage, with its offset where that has a meaning.
    fn message(&self, offset: u64) -> String {
        match self {
            Damage::Missing | Damage::Hole { .. } => self.to_string(),
            _ => format!("{self} at offset {offset}"),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum BatchDamage {
    /// The header's checksum is wrong, so its fields mean nothing.
    #[error("bad batch header")]
    Header,
    /// The body's checksum is wrong. The header still tells which entries it had.
    #[error("bad batch body")]
    Body,
    /// The batch is intact, but the trailer from which it could be rebuilt is not.
    #[error("bad batch trailer")]
    Trailer,
    /// Bytes after the last batch, where there should be an end mark.
    #[error("bytes that are not a batch")]
    Garbage,
}

/// How a batch contradicts itself or the log before it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Inconsistency {
    /// The batch's first entry leaves a gap, or lies before the start of the log.
    #[error("its first index leaves a gap or lies below the log")]
    Gap,
    /// The batch's term is lower than that of an earlier batch.
    #[error("the term fell")]
    TermFell,
    /// The vote has changed within a term.
    #[error("the vote changed within a term")]
    VoteChanged,
    /// The terms of entries decrease.
    #[error("the terms of its entries fall")]
    EntryTermFell,
    /// An entry has a higher term than the batch.
    #[error("an entry is of a later term than the batch")]
    EntryTermAhead,
    /// The entries do not match the header.
    #[error("its entries are not what its header says")]
    Entries,
    /// A term or an index is out of range.
    #[error("a number is out of range")]
    Range,
}

/// Why the log has failed while running. The node must stop: after a failed write or sync the
/// content of the disk is unknown, and a retry may report success for pages that the system has
/// dropped already.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    #[error("{file}: {what} failed: {source}")]
    Io {
        /// The path of the file, relative to the data directory.
        file: String,
        what: &'static str,
        source: io::Error,
    },
    /// An entry that was read back has a wrong checksum. The store stays usable after this error.
    #[error("{segment}: entry {index} at offset {offset} is damaged")]
    Corrupt { segment: SegmentName, offset: u64, index: Index },
    /// A save is too long for one batch.
    #[error("a save of {len} bytes is longer than a batch can be")]
    BatchTooLong {
        /// The length that the batch's body would have, in bytes.
        len: u64,
    },
    /// The store refuses all work, because an earlier operation has failed.
    #[error("the log is unusable after an earlier failure")]
    Poisoned,
}
