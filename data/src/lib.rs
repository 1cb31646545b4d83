//! The data directory of a node: its identity, the replicated log, and snapshots that replace the
//! beginning of the log.
//!
//! One save is one synced write of a *batch*, which the caller need not wait for. Batches go into
//! *segments*, files that have their full length already. This crate knows nothing of elections or
//! keys. It has no thread, and its only clock times the disk. All I/O goes through the small
//! [`Disk`] trait, which [`fake::FakeDisk`] simulates with its faults.
//!
//! After a crash the log has every batch whose sync had returned, and the next one as a whole or
//! not at all. One damaged block of a batch or snapshot is rebuilt from parity. Larger damage that
//! is known to be synced is never cut off: the store skips it, or asks for a refill. Term, vote and
//! the reach of the log are also kept outside the log, in [`Promised`].
//! After a failed write or sync every call on the [`Store`] fails: the process must stop, and its
//! next start makes the end of the log durable before raft sees it. The module docs of `recovery`
//! give the reasons.
//!
//! A snapshot is a file that gets its name only when it is complete and synced. Its content is up
//! to the caller. The log can be compacted only up to the end of a snapshot. A full disk may abort
//! a snapshot or delay a save, but stops nothing.
//!
//! ```
//! use data::fake::FakeDisk;
//! use data::{Identity, Options, Store, cluster_id, init};
//! use raft::{
//!     DiskId, EntryHeader, EntryKind, HardState, Index, NodeId, Save, SaveId, Term,
//! };
//!
//! let entry = |term, payload: &[u8]| {
//!     let header = EntryHeader {
//!         term: Term(term),
//!         time_ms: 0, wall_ms: 0,
//!         payload_len: payload.len() as u32,
//!         kind: EntryKind::Command,
//!     };
//!     [&header.encode()[..], payload].concat()
//! };
//! let cluster_id = cluster_id("", &[("n1", "127.0.0.1:7217")]);
//! let identity = Identity {
//!     cluster_id,
//!     node: NodeId(1),
//!     name: "n1".into(),
//!     disk_id: DiskId(7),
//!     members: vec![],
//!     origin: None,
//! };
//! let mut disk = FakeDisk::new();
//! init(&mut disk, &identity, &entry(0, b"the first members"))?;
//!
//! let (mut store, _) = Store::open(disk.clone(), &identity, Options::default())?;
//! let put = entry(1, b"put k v");
//! let meta = EntryHeader::decode(&put).unwrap().meta(Index(2));
//! store.stage(Index(2), &[&put]);
//! let hard_state = HardState { term: Term(1), voted_for: Some(NodeId(1)) };
//! store.save(&Save {
//!     id: SaveId(1),
//!     hard_state,
//!     commit_index: Index(1),
//!     entries: vec![meta],
//! })?;
//!
//! disk.crash_losing_all();
//! let (_, recovered) = Store::open(disk, &identity, Options::default())?;
//! assert_eq!((recovered.hard_state, recovered.entries.len()), (hard_state, 2));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

mod directory; // the small files of a data directory, and how it is made, locked and replaced
mod log; // the files of the log, and their formats
mod recovery; // opening a log after a crash
mod store; // the log of a running node

mod snapshot; // the format of a snapshot

mod inspect; // reading all files for people

mod checksum;
mod disk; // the file operations that all of this needs
mod error;
pub mod fake;
mod header; // the header of segments and snapshots
pub mod limits;
mod parity; // the XOR of blocks

pub use directory::identity::{Identity, InitialMember, cluster_id, read_identity};
pub use directory::init::{has_state, init, init_empty, undo_init};
pub use directory::lock::{LockError, LockGuard, lock};
pub use directory::promised::{Cut, Integrity, Promised, Roster};
pub use directory::replacement::{finish_replacement, replace};
pub use disk::real::RealDisk;
pub use disk::usage::{CallTotals, DiskCall, DiskUsage};
pub use disk::{Completion, Disk, File, Request};
pub use error::{
    BatchDamage, Damage, IdentityError, Inconsistency, InitError, Missing, OpenError, StoreError,
};
pub use fake::{FakeDisk, FakeError};
pub use inspect::{Bad, Record, SnapshotState, inspect};
pub use log::batch::{BATCH_HEADER_LEN, BatchHeader, BatchKind, written_len};
pub use log::retained::LogSize;
pub use log::salt::Salt;
pub use log::segment::{SEGMENT_HEADER_LEN, SegmentHeader, SegmentName};
pub use recovery::{Recovered, verify};
pub use snapshot::files::Unfinished;
pub use snapshot::survey::{SnapshotLoader, newest_snapshot_len};
pub use snapshot::{
    SnapshotDamage, SnapshotDecoder, SnapshotEncoder, SnapshotFault, SnapshotInfo, SnapshotMeta,
    snapshot_path,
};
pub use store::{Notice, Options, SaveStatus, SnapshotPart, Store};
