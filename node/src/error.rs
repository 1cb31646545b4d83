//! Errors that stop a node.

use raft::Index;
use wire::command::ClusterLevel;

/// An error after which a node must stop.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The disk failed. What it holds is known only after a restart.
    #[error(transparent)]
    Store(#[from] data::StoreError),
    /// An entry of an unknown format, written by a newer version.
    #[error(
        "entry {index}: {error}; this node is older than the one that wrote it: install that \
         version"
    )]
    Command { index: Index, error: wire::DecodeError },
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// The node's own snapshot has an intact file, but its content is wrong.
    #[error("{file}: {error}")]
    SnapshotContent {
        /// The path of the snapshot file, relative to the data directory.
        file: String,
        error: SnapshotContentError,
    },
    /// The node's own snapshot cannot be read.
    #[error(transparent)]
    Snapshot(#[from] data::OpenError),
    /// A majority has another state than this node. It must not serve wrong data.
    #[error(
        "the state after entry {index} differs from that of a majority (digest {own:016x}, theirs \
         {theirs:016x}). Keep this directory: it may show why"
    )]
    Diverged {
        /// The log index at which this node's state and that of the majority were compared.
        index: Index,
        own: u64,
        /// The hash of the state on which the majority agrees.
        theirs: u64,
    },
    /// A key or value was corrupted in memory. The files are not affected, so a restart repairs it.
    #[error("a key or a value has changed in memory: test the memory of this machine")]
    Memory,
    /// An entry with an invalid header, though the checksum of its batch is right.
    #[error("entry {index}: its header cannot be read")]
    Entry { index: Index },
}

impl NodeError {
    /// Whether a running node has met damage that the next start can repair.
    pub fn needs_restart(&self) -> bool {
        matches!(self, NodeError::Memory | NodeError::Store(data::StoreError::Corrupt { .. }))
    }
}

/// The error that this program is too old for the cluster level (the version of operations and
/// formats).
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("the cluster is at level {}, and this program supports up to {level_max}: install version {} or later", .level.level, .level.version)]
pub struct TooOld {
    pub level: ClusterLevel,
    level_max: u16,
}

impl TooOld {
    /// Fails if this program does not support the cluster level (the version of operations and
    /// formats).
    pub(crate) fn check(level: &ClusterLevel, level_max: u16) -> Result<(), TooOld> {
        if level.level > level_max {
            Err(TooOld { level: level.clone(), level_max })
        } else {
            Ok(())
        }
    }
}

/// Why the content of a snapshot is not a valid state.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum SnapshotContentError {
    #[error("{0}")]
    Record(#[from] wire::DecodeError),
    #[error(transparent)]
    TooOld(#[from] TooOld),
    /// Records are out of order or repeated.
    #[error("its records are not in their order")]
    Order,
    /// The numbers of sessions or keys differ from those that the snapshot's first record states.
    #[error("it holds {sessions} sessions and {keys} keys, and another number was announced")]
    Count { sessions: u64, keys: u64 },
    #[error("its digest is {found:016x}, and {expected:016x} was announced")]
    Digest { found: u64, expected: u64 },
}
