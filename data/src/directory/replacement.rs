//! Replaces everything in a data directory, for `kvnode recover` and `restore`. A crash at any
//! moment leaves the old content or the new.
//!
//! The new files are written beside the old ones, under names that end in `.new`, and synced;
//! `identity.new` comes last. Without that file the old content counts, and other new files are
//! leftovers. With it the new content counts, and two steps remain:
//!
//! 1. The old files are deleted, `identity` last.
//! 2. Once `identity` is gone, the new files get their final names, `identity.new` last.
//!
//! After a crash both can be repeated. `read_identity` fails until they are done, so that nobody
//! opens a mixture: see `IdentityError::Unfinished`.

use std::io;

use raft::HardState;

use crate::directory::identity::{IDENTITY, INIT_IDENTITY, Identity, NEW_IDENTITY};
use crate::directory::init::{BESIDE_IDENTITY, ensure_empty, init_after, io_error};
use crate::disk::{Completion, Disk, File, exists, list_existing, remove_existing};
use crate::error::InitError;
use crate::log::free_segments::without_suffix;
use crate::log::segment::{LOG_DIR, SegmentName};
use crate::snapshot::files::DAMAGED;
use crate::snapshot::{
    SNAPSHOT_DIR, SnapshotEncoder, SnapshotMeta, parse_snapshot_name, snapshot_path,
};

/// The suffix of the files that will replace the content of a data directory, until all of them are
/// written.
pub(crate) const NEW: &str = ".new";

/// Replaces everything in the directory by a snapshot of the state at `meta`, and an empty log
/// after it. `content` appends the next piece of the snapshot, and returns whether more follows.
/// The disk needs space for both the old and the new content. The directory may be empty, but a log
/// without an identity is not replaced.
///
/// # Errors
///
/// [`InitError::Io`] if the disk fails or is full, and another [`InitError`] if the directory has a
/// node's files but no identity.
pub fn replace(
    disk: &mut dyn Disk,
    identity: &Identity,
    hard_state: HardState,
    meta: SnapshotMeta,
    content: impl FnMut(&mut Vec<u8>) -> bool,
) -> Result<(), InitError> {
    if !exists(disk, IDENTITY).map_err(io_error(IDENTITY))? {
        ensure_empty(disk)?;
    }
    let mut new = NewFiles(&mut *disk);
    new.clear().map_err(io_error("."))?;
    let written = write_snapshot(&mut new, identity, meta, content)
        .and_then(|()| init_after(&mut new, identity, hard_state, meta.last));
    if written.is_err() {
        // If the identity was renamed, but not synced, it is not certain which content the next
        // start will find. Both are complete.
        if new.open(IDENTITY).is_err() {
            let _ = new.clear();
        }
        return written;
    }
    finish_replacement(disk).map_err(io_error("."))
}

/// Finishes a [`replace`] that a crash has interrupted. Call it when `read_identity` fails with
/// `IdentityError::Unfinished`. The caller has locked the directory.
///
/// # Errors
///
/// Fails if a file cannot be deleted or renamed, or a directory cannot be listed or synced. The
/// call can be repeated.
pub fn finish_replacement(disk: &mut dyn Disk) -> io::Result<()> {
    if !exists(disk, NEW_IDENTITY)? {
        return Ok(()); // another process has finished it
    }
    // The name may be only in the page cache, and the old files are needed until it is durable.
    disk.sync_dir("")?;
    if exists(disk, IDENTITY)? {
        for dir in [LOG_DIR, SNAPSHOT_DIR] {
            for name in disk.list(dir)? {
                if SegmentName::parse(without_suffix(&name)).is_some()
                    || parse_snapshot_name(&name).is_some()
                    || name.contains(DAMAGED)
                {
                    disk.remove(&format!("{dir}/{name}"))?;
                }
            }
            disk.sync_dir(dir)?;
        }
        for path in BESIDE_IDENTITY {
            remove_existing(disk, path)?;
        }
        disk.sync_dir("")?;
        disk.remove(IDENTITY)?;
        disk.sync_dir("")?;
    }
    for dir in [LOG_DIR, SNAPSHOT_DIR, ""] {
        let names = NewFiles(&mut *disk).list(dir)?;
        for path in names.iter().map(|name| path(dir, name)).filter(|path| path != IDENTITY) {
            disk.rename(&(path.clone() + NEW), &path)?;
        }
        disk.sync_dir(dir)?;
    }
    disk.rename(NEW_IDENTITY, IDENTITY)?;
    disk.sync_dir("")
}

fn write_snapshot(
    disk: &mut dyn Disk,
    identity: &Identity,
    meta: SnapshotMeta,
    mut content: impl FnMut(&mut Vec<u8>) -> bool,
) -> Result<(), InitError> {
    let path = snapshot_path(meta.last);
    let mut write = || {
        disk.make_dir(SNAPSHOT_DIR)?;
        let file = disk.create(&path)?;
        let mut encoder = SnapshotEncoder::new(identity.cluster_id, meta);
        let mut piece = Vec::new();
        let mut bytes = Vec::new();
        let mut len = 0;
        let mut has_more = true;
        while has_more {
            has_more = content(&mut piece);
            encoder.push(&piece, &mut bytes);
            file.write_at(len, &bytes)?;
            len += bytes.len() as u64;
            piece.clear();
            bytes.clear();
        }
        encoder.finish(&mut bytes);
        file.write_at(len, &bytes)?;
        file.sync()?;
        disk.sync_dir(SNAPSHOT_DIR)
    };
    write().map_err(io_error(&path))
}

fn path(dir: &str, name: &str) -> String {
    if dir.is_empty() { name.to_owned() } else { format!("{dir}/{name}") }
}

/// A view of a disk that shows only the files ending in `.new`, without that suffix.
#[derive(Debug)]
struct NewFiles<'a>(&'a mut dyn Disk);

impl NewFiles<'_> {
    /// Deletes what an interrupted replacement has left.
    fn clear(&mut self) -> io::Result<()> {
        for dir in ["", LOG_DIR, SNAPSHOT_DIR] {
            for name in self.list(dir)? {
                self.remove(&path(dir, &name))?;
            }
        }
        Ok(())
    }
}

impl Disk for NewFiles<'_> {
    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        let names = list_existing(self.0, dir)?;
        // The directory itself may hold files of other programs.
        let is_ours = |name: &&str| {
            !dir.is_empty()
                || [IDENTITY, INIT_IDENTITY].contains(name)
                || BESIDE_IDENTITY.contains(name)
        };
        Ok(names
            .iter()
            .filter_map(|name| name.strip_suffix(NEW))
            .filter(is_ours)
            .map(str::to_owned)
            .collect())
    }

    fn make_dir(&mut self, dir: &str) -> io::Result<()> {
        self.0.make_dir(dir)
    }

    fn create(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        self.0.create(&(path.to_owned() + NEW))
    }

    fn open(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        self.0.open(&(path.to_owned() + NEW))
    }

    fn start_sync_dir(&mut self, dir: &str) {
        self.0.start_sync_dir(dir);
    }

    fn has_request(&self) -> bool {
        self.0.has_request()
    }

    fn poll(&mut self) -> Option<Completion> {
        self.0.poll()
    }

    fn wait(&mut self) -> Completion {
        self.0.wait()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(&(from.to_owned() + NEW), &(to.to_owned() + NEW))
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.0.remove(&(path.to_owned() + NEW))
    }

    fn sync_dir(&mut self, dir: &str) -> io::Result<()> {
        self.0.sync_dir(dir)
    }
}

#[cfg(test)]
mod tests {
    use test_support::effort;

    use raft::{
        ClusterId, DiskId, EntryHeader, EntryId, EntryKind, Index, NodeId, Save, SaveId, Term,
    };

    use super::*;
    use crate::directory::identity::read_identity;
    use crate::error::IdentityError;
    use crate::fake::FakeDisk;
    use crate::inspect::{Record, inspect};
    use crate::store::{Options, Store};

    const META: SnapshotMeta =
        SnapshotMeta { last: EntryId { index: Index(7), term: Term(3) }, time_ms: 9 };
    const CONTENT: [u8; 3000] = [5; 3000];

    fn identity(number: u128) -> Identity {
        Identity {
            cluster_id: ClusterId(number),
            node: NodeId(1),
            name: "n1".into(),
            disk_id: DiskId(number),
            members: vec![],
            origin: None,
        }
    }

    fn old_disk() -> FakeDisk {
        let mut disk = FakeDisk::new();
        let entry = EntryHeader {
            term: Term(0),
            time_ms: 0,
            wall_ms: 0,
            payload_len: 0,
            kind: EntryKind::NoOp,
        }
        .encode();
        crate::init(&mut disk, &identity(1), &entry).expect("nothing fails");
        drop(Store::open(disk.clone(), &identity(1), Options::default()).expect("undamaged data"));
        disk
    }

    fn replace_all(disk: &mut FakeDisk) -> Result<(), InitError> {
        let mut pieces = CONTENT.chunks(1000);
        replace(disk, &identity(2), HardState { term: Term(4), voted_for: None }, META, |out| {
            out.extend_from_slice(pieces.next().expect("there is more"));
            pieces.len() > 0
        })
    }

    /// Returns 1 if the directory has its content from before the replacement, and 2 if it has the
    /// new content. Panics in any other case.
    fn number(disk: &FakeDisk, what: &str) -> u128 {
        let found = read_identity(&mut disk.clone())
            .unwrap_or_else(|error| panic!("{what}: {error}"))
            .expect("there is one");
        let mut content = Vec::new();
        let opened = Store::open_loading(disk.clone(), &found, Options::default(), &mut content);
        let (mut store, recovered) = opened.unwrap_or_else(|error| panic!("{what}: {error}"));
        assert_eq!(store.take_notices(), [], "{what}");
        if found == identity(1) {
            assert_eq!((recovered.entries.len(), content.len()), (1, 0), "{what}");
        } else {
            assert_eq!(
                (found, recovered.base, recovered.hard_state.term),
                (identity(2), META.last, Term(4)),
                "{what}"
            );
            assert_eq!((recovered.last_time_ms, content == CONTENT), (9, true), "{what}");
        }
        recovered.snapshot.map_or(1, |_| 2)
    }

    #[test]
    fn a_crash_at_any_step_leaves_the_old_or_the_new_directory() {
        let mut whole = old_disk();
        let before = whole.steps();
        replace_all(&mut whole).expect("nothing fails");
        assert_eq!(number(&whole, "without a crash"), 2);
        let mut old = 0;
        let mut new = 0;
        let mut unfinished = 0;
        for step in 0..whole.steps() - before {
            for seed in effort::sample(0..40) {
                let mut disk = old_disk();
                let what = format!("step {step}, seed {seed}");
                disk.stop_after(step);
                if replace_all(&mut disk).is_ok() {
                    continue; // only opening the result was left
                }
                disk.crash(seed);
                if let Err(IdentityError::Unfinished) = read_identity(&mut disk) {
                    unfinished += 1;
                    let see = &mut |record: Record<'_>| {
                        assert!(
                            matches!(record, Record::NoIdentity(Some(IdentityError::Unfinished))),
                            "{what}: {record:?}"
                        );
                    };
                    inspect(&mut disk, see).expect("it can be listed");
                    // Another crash may interrupt that, too.
                    disk.stop_after(seed % 12);
                    if finish_replacement(&mut disk).is_err() {
                        disk.crash(seed + 1);
                    }
                    disk.disarm();
                    if let Err(IdentityError::Unfinished) = read_identity(&mut disk) {
                        finish_replacement(&mut disk)
                            .unwrap_or_else(|error| panic!("{what}: {error}"));
                    }
                }
                match number(&disk, &what) {
                    1 => old += 1,
                    _ => new += 1,
                }
                disk.crash_losing_all();
                number(&disk, &what);
                replace_all(&mut disk).unwrap_or_else(|error| panic!("{what}, again: {error}"));
                assert_eq!(number(&disk, &what), 2);
                assert_eq!(disk.files(), whole.files(), "{what}");
            }
        }
        assert!(
            effort::share(100) < old.min(new).min(unfinished),
            "{old} old, {new} new, {unfinished} unfinished"
        );
    }

    #[test]
    fn a_crash_leaves_an_empty_directory_empty_or_with_the_new_content() {
        let mut whole = FakeDisk::new();
        replace_all(&mut whole).expect("nothing fails");
        assert_eq!(number(&whole, "without a crash"), 2);
        for step in 0..whole.steps() {
            for seed in 0..10 {
                let mut disk = FakeDisk::new();
                let what = format!("step {step}, seed {seed}");
                disk.stop_after(step);
                if replace_all(&mut disk).is_ok() {
                    continue; // only opening the result was left
                }
                disk.crash(seed);
                finish_replacement(&mut disk).unwrap_or_else(|error| panic!("{what}: {error}"));
                if read_identity(&mut disk)
                    .unwrap_or_else(|error| panic!("{what}: {error}"))
                    .is_none()
                {
                    replace_all(&mut disk).unwrap_or_else(|error| panic!("{what}, again: {error}"));
                }
                assert_eq!(number(&disk, &what), 2);
            }
        }
    }

    #[test]
    fn a_directory_with_an_interrupted_init_can_be_replaced() {
        let mut disk = old_disk();
        crate::undo_init(&mut disk).expect("nothing fails");
        replace_all(&mut disk).expect("nothing fails");
        assert_eq!(number(&disk, "replaced"), 2);
    }

    #[test]
    fn a_log_without_an_identity_is_not_replaced() {
        let mut disk = old_disk();
        let (mut store, recovered) =
            Store::open(disk.clone(), &identity(1), Options::default()).expect("undamaged data");
        let hard_state = HardState { term: Term(1), ..recovered.hard_state };
        store
            .save(&Save { id: SaveId(1), hard_state, commit_index: Index(1), entries: vec![] })
            .expect("nothing fails");
        drop(store);
        disk.remove(IDENTITY).expect("it exists");
        let files = disk.files();
        assert!(matches!(replace_all(&mut disk), Err(InitError::LogWithoutIdentity { .. })));
        assert_eq!(disk.files(), files);
    }

    #[test]
    fn a_full_disk_leaves_the_old_directory_without_new_files() {
        let mut disk = old_disk();
        let files = disk.files();
        disk.set_space(Some(disk.used() + 2000));
        replace_all(&mut disk).expect_err("it is full");
        assert_eq!((number(&disk, "full"), disk.files()), (1, files));
    }
}
