//! Initialises a data directory.
//!
//! The first file is the identity, under the name `identity.init`. While that name exists, the
//! directory counts as empty, and the next `init` deletes the other files. Once all of them are
//! durable, one rename to `identity` completes the directory. So an interrupted `init` is never
//! confused with a directory that has lost its identity, whose files must stay.

use std::io;

use raft::{EntryHeader, EntryId, HardState, Index};

use crate::directory::identity::{IDENTITY, IDENTITY_COPY, INIT_IDENTITY, Identity};
use crate::directory::promised::{Integrity, PROMISED, Promised, Roster};
use crate::disk::{Disk, exists, finish_request, list_existing, remove_existing};
use crate::error::{InitError, OpenError};
use crate::log::batch::{BatchFields, BatchKind};
use crate::log::salt::Salt;
use crate::log::segment::{
    LOG_DIR, SEGMENT_START_LEN, Segment, SegmentHeader, SegmentName, list_segments,
};
use crate::snapshot::SNAPSHOT_DIR;

/// The metadata files that `init` creates in addition to `identity`.
pub(crate) const BESIDE_IDENTITY: [&str; 3] = [IDENTITY_COPY, PROMISED[0], PROMISED[1]];

/// Initialises a data directory durably, with a log whose committed entry 1 is `first_entry`.
///
/// # Errors
///
/// [`InitError::AlreadyInitialised`] or [`InitError::LogWithoutIdentity`] if the directory holds a
/// node's files, and [`InitError::Io`] if the disk fails.
///
/// # Panics
///
/// If `first_entry` is not an encoded entry that fits into the first segment, or if the identity
/// exceeds `IDENTITY_LEN_MAX`.
pub fn init(disk: &mut dyn Disk, identity: &Identity, first_entry: &[u8]) -> Result<(), InitError> {
    create(disk, identity, &first_batch(EntryId::default()), Some(first_entry))
}

/// Initialises a data directory with an empty log, for a new member that receives even the first
/// entry from others.
///
/// # Errors
///
/// Those of [`init`].
pub fn init_empty(disk: &mut dyn Disk, identity: &Identity) -> Result<(), InitError> {
    create(disk, identity, &first_batch(EntryId::default()), None)
}

/// Initialises a data directory that already holds a snapshot, with an empty log after `last`.
pub(crate) fn init_after(
    disk: &mut dyn Disk,
    identity: &Identity,
    hard_state: HardState,
    last: EntryId,
) -> Result<(), InitError> {
    create(disk, identity, &BatchFields::base(last, hard_state), None)
}

/// Returns whether the directory has a snapshot or a saved list of members, and so belongs to a
/// formed cluster. Its node may be running.
///
/// # Errors
///
/// Fails if the files cannot be accessed. Damage is no error: the directory may have state then.
pub fn has_state(disk: &mut dyn Disk, identity: &Identity) -> io::Result<bool> {
    let may_have_roster = match Promised::read(disk, identity) {
        Ok(promised) => !promised.roster.bytes.is_empty(),
        Err(OpenError::Io { source, .. }) => return Err(source),
        Err(_) => true,
    };
    Ok(may_have_roster || !list_existing(disk, SNAPSHOT_DIR)?.is_empty())
}

/// Makes the directory count as empty, atomically. Only for a node that has never voted or
/// received an entry.
///
/// # Errors
///
/// Fails if the identity file cannot be renamed, or the directory cannot be synced.
pub fn undo_init(disk: &mut dyn Disk) -> io::Result<()> {
    disk.rename(IDENTITY, INIT_IDENTITY)?;
    disk.sync_dir("")
}

/// Returns the header fields of a batch that starts at index 1 and ends with `last`.
fn first_batch(last: EntryId) -> BatchFields {
    BatchFields {
        kind: BatchKind::Entries,
        first_index: Index(1),
        last_entry_term: last.term,
        hard_state: HardState { term: last.term, voted_for: None },
        commit_index: last.index,
    }
}

fn create(
    disk: &mut dyn Disk,
    identity: &Identity,
    beginning: &BatchFields,
    first_entry: Option<&[u8]>,
) -> Result<(), InitError> {
    ensure_empty(disk)?;
    // This name marks the others as unfinished, so it must reach the disk before them.
    disk.create(INIT_IDENTITY).and_then(|_| disk.sync_dir("")).map_err(io_error(INIT_IDENTITY))?;
    for path in BESIDE_IDENTITY {
        disk.create(path).map_err(io_error(path))?;
    }
    for dir in [LOG_DIR, SNAPSHOT_DIR] {
        disk.make_dir(dir).map_err(io_error(dir))?;
    }
    disk.sync_dir("").map_err(io_error("."))?;

    let mut promised = create_log(disk, identity, beginning, first_entry)
        .map_err(io_error(&SegmentName::FIRST.path()))?;
    promised.write(disk, identity).map_err(io_error(PROMISED[0]))?;
    for path in [IDENTITY_COPY, INIT_IDENTITY] {
        let file = disk.open(path).map_err(io_error(path))?;
        file.write_at(0, &identity.encode()).and_then(|()| file.sync()).map_err(io_error(path))?;
    }
    disk.rename(INIT_IDENTITY, IDENTITY).map_err(io_error(IDENTITY))?;
    disk.sync_dir("").map_err(io_error(IDENTITY))
}

/// Writes the first segment durably, and returns the matching content for the file `promised`,
/// which records how far the log is synced.
fn create_log(
    disk: &mut dyn Disk,
    identity: &Identity,
    beginning: &BatchFields,
    first_entry: Option<&[u8]>,
) -> io::Result<Promised> {
    let salt = Salt::derive(identity.disk_id, 0);
    let header = SegmentHeader::first(identity.cluster_id, identity.node, salt);
    let segment = Segment::create(disk, header, beginning)?;
    let is_sole_voter = identity.members.iter().map(|member| member.id).eq([identity.node]);
    let mut promised = Promised {
        sequence: 0,
        hard_state: beginning.hard_state,
        first: header.name,
        segment: header,
        offset: SEGMENT_START_LEN,
        last: EntryId { index: beginning.first_index.prev(), term: beginning.last_entry_term },
        is_closed: false,
        floor: None,
        commit_index: Index(0),
        integrity: Integrity::default(),
        starts: Vec::new(),
        roster: Roster { is_sole_voter, bytes: Vec::new() },
    };
    if let Some(entry) = first_entry {
        promised.last = EntryHeader::decode(entry).expect("a whole entry").meta(Index(1)).id();
        let fields = first_batch(promised.last);
        promised.hard_state = fields.hard_state;
        promised.offset = segment.write_batch(promised.offset, &fields, 1, entry);
        finish_request(disk)?;
    }
    segment.file.sync()?;
    disk.sync_dir(LOG_DIR)?;
    Ok(promised)
}

/// Deletes what an interrupted `init` has left. Fails if the directory has other files of a node.
pub(crate) fn ensure_empty(disk: &mut dyn Disk) -> Result<(), InitError> {
    let has = |disk: &mut dyn Disk, path| exists(disk, path).map_err(io_error(path));
    if has(disk, IDENTITY)? {
        return Err(InitError::AlreadyInitialised);
    }
    if has(disk, INIT_IDENTITY)? {
        return remove_leftovers(disk).map_err(io_error("."));
    }
    if let Some(&segment) = list_segments(disk).map_err(io_error(LOG_DIR))?.first() {
        return Err(InitError::LogWithoutIdentity { segment });
    }
    for path in BESIDE_IDENTITY {
        if has(disk, path)? {
            return Err(InitError::AlreadyInitialised);
        }
    }
    Ok(())
}

fn remove_leftovers(disk: &mut dyn Disk) -> io::Result<()> {
    for name in list_segments(disk)? {
        disk.remove(&name.path())?;
        disk.sync_dir(LOG_DIR)?;
    }
    for path in BESIDE_IDENTITY {
        remove_existing(disk, path)?;
    }
    disk.sync_dir("")?;
    disk.remove(INIT_IDENTITY)
}

pub(crate) fn io_error(file: &str) -> impl FnOnce(io::Error) -> InitError {
    let file = file.to_owned();
    move |source| InitError::Io { file, source }
}
