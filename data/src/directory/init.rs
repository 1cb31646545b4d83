//! Initialises a data directory: the first segment with entry 1, the next file, and finally the
//! identity.

use std::io;

use raft::{EntryHeader, EntryId, HardState, Index, Term};

use crate::checksum::Seed;
use crate::directory::identity::{IDENTITY, Identity, write_identity};
use crate::directory::promised::PROMISED;
use crate::directory::starts;
use crate::disk::{Disk, exists, read_all, write_zeros};
use crate::error::InitError;
use crate::limits::FIRST_SEGMENT_LEN;
use crate::log::batch::{self, BatchFields, BatchKind, read_batches};
use crate::log::salt::Salt;
use crate::log::segment::{LOG_DIR, SEGMENT_HEADER_LEN, SegmentHeader, SegmentName};
use crate::snapshot::SNAPSHOT_DIR;

/// Creates a log in which `first_entry` is entry 1, committed. All is durable when it returns. A
/// crash before that leaves no identity, and the next `init` removes the rest.
pub fn init(disk: &mut dyn Disk, identity: &Identity, first_entry: &[u8]) -> Result<(), InitError> {
    let term = EntryHeader::decode(first_entry).expect("the caller encodes it").term;
    create(disk, identity, &first_batch(term, Index(1)), Some(first_entry))
}

/// Like `init`, with an empty log, for a new member: it receives even the first entry from others.
pub fn init_empty(disk: &mut dyn Disk, identity: &Identity) -> Result<(), InitError> {
    create(disk, identity, &first_batch(Term(0), Index(0)), None)
}

/// Like `init`, with an empty log after a snapshot, which is there already.
pub(crate) fn init_after(
    disk: &mut dyn Disk,
    identity: &Identity,
    hard_state: HardState,
    last: EntryId,
) -> Result<(), InitError> {
    create(disk, identity, &BatchFields::base(last, hard_state), None)
}

/// Whether the directory has a snapshot or is protected: then it belongs to a formed cluster. Its
/// node may be running.
pub fn has_state(disk: &mut dyn Disk) -> io::Result<bool> {
    let has_snapshot = disk.list("")?.iter().any(|name| name == SNAPSHOT_DIR)
        && !disk.list(SNAPSHOT_DIR)?.is_empty();
    Ok(has_snapshot || exists(disk, PROMISED[0])?)
}

/// Deletes identity and log. Only for a node that has never voted or received an entry.
pub fn undo_init(disk: &mut dyn Disk) -> io::Result<()> {
    disk.remove(IDENTITY)?;
    disk.list(LOG_DIR)?.iter().try_for_each(|name| disk.remove(&format!("{LOG_DIR}/{name}")))?;
    disk.sync_dir(LOG_DIR)?;
    disk.sync_dir("")
}

fn first_batch(term: Term, commit_index: Index) -> BatchFields {
    BatchFields {
        kind: BatchKind::Entries,
        first_index: Index(1),
        last_entry_term: term,
        hard_state: HardState { term, voted_for: None },
        commit_index,
    }
}

fn create(
    disk: &mut dyn Disk,
    identity: &Identity,
    fields: &BatchFields,
    first_entry: Option<&[u8]>,
) -> Result<(), InitError> {
    match disk.open(IDENTITY) {
        Ok(_) => return Err(InitError::AlreadyInitialised),
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(source) => return Err(InitError::Io { file: IDENTITY.to_owned(), source }),
    }
    disk.make_dir(LOG_DIR).map_err(io_error(LOG_DIR))?;
    remove_leftovers(disk)?;

    let cluster_id = identity.cluster_id;
    let first = SegmentName::FIRST;
    let mut batch = Vec::new();
    let seed = Seed {
        cluster_id,
        segment: first,
        offset: SEGMENT_HEADER_LEN as u64,
        salt: Salt::default(),
    };
    batch::encode(&mut batch, &seed, fields, first_entry.into_iter());
    assert!(
        (SEGMENT_HEADER_LEN + batch.len()) as u64 <= FIRST_SEGMENT_LEN,
        "entry 1 of {} bytes",
        batch.len()
    );

    // The order of these does not matter: without the identity nothing counts.
    let path = first.path();
    let file = disk.create(&path).map_err(io_error(&path))?;
    write_zeros(&*file, 0, FIRST_SEGMENT_LEN).map_err(io_error(&path))?;
    let header =
        SegmentHeader { cluster_id, name: first, size: FIRST_SEGMENT_LEN, salt: seed.salt }
            .encode();
    file.write_at(0, &header).map_err(io_error(&path))?;
    file.write_at(SEGMENT_HEADER_LEN as u64, &batch).map_err(io_error(&path))?;
    file.sync().map_err(io_error(&path))?;
    let spare = first.next().path();
    disk.create(&spare).map_err(io_error(&spare))?;
    starts::create(disk).map_err(io_error(starts::STARTS))?;
    disk.sync_dir(LOG_DIR).map_err(io_error(LOG_DIR))?;
    disk.sync_dir("").map_err(io_error("."))?;
    write_identity(disk, identity)
}

/// Removes what an interrupted `init` may have left, but no log that a node has written to.
pub(crate) fn remove_leftovers(disk: &mut dyn Disk) -> Result<(), InitError> {
    let names: Vec<SegmentName> = disk
        .list(LOG_DIR)
        .map_err(io_error(LOG_DIR))?
        .iter()
        .filter_map(|name| SegmentName::parse(name))
        .collect();
    for name in &names {
        let path = name.path();
        let file = disk.open(&path).map_err(io_error(&path))?;
        let mut bytes = Vec::new();
        let len_max = if *name == SegmentName::FIRST { FIRST_SEGMENT_LEN } else { 0 };
        read_all(&*file, len_max, &mut bytes).map_err(io_error(&path))?;
        if bytes.len() as u64 > len_max || holds_more_than_init_writes(&bytes, *name) {
            return Err(InitError::LogWithoutIdentity { segment: *name });
        }
    }
    for name in names {
        disk.remove(&name.path()).map_err(io_error(&name.path()))?;
    }
    disk.sync_dir(LOG_DIR).map_err(io_error(LOG_DIR))
}

/// Whether a node has written to this segment. The segment's header names its cluster, which may
/// differ from that of this `init`.
fn holds_more_than_init_writes(bytes: &[u8], name: SegmentName) -> bool {
    SegmentHeader::cluster_of(bytes).is_some_and(|cluster_id| {
        let found = read_batches(bytes, cluster_id, name);
        found.batches.len() > 1 || found.bad.is_some_and(|bad| bad.next_offset.is_some())
    })
}

pub(crate) fn io_error(file: &str) -> impl FnOnce(io::Error) -> InitError {
    let file = file.to_owned();
    move |source| InitError::Io { file, source }
}
