//! Finds and repairs damage while the node runs. Part of [`Store`].
//!
//! The small files are written again from memory. A damaged snapshot or segment is made unneeded:
//! the log moves on to a new segment, the caller takes a snapshot and compacts the log, and the
//! file is deleted. A segment without parity is made unneeded in the same way, but stays for the
//! followers and archivers that may still read it.

use std::io;

use nix::libc;
use raft::Index;

use crate::directory::identity::{IDENTITY, IDENTITY_COPY, Identity, write_copy};
use crate::directory::promised::{PROMISED, Promised};
use crate::disk::{Disk, is_lost};
use crate::error::StoreError;
use crate::limits::{IDENTITY_LEN_MAX, SCRUB_SLICE_LEN};
use crate::log::segment::{LOG_DIR, SegmentName};
use crate::snapshot::files::{is_no_space, store_error};
use crate::snapshot::{SNAPSHOT_DIR, SnapshotDecoder, snapshot_path};
use crate::store::Store;
use crate::store::reading::Purpose;
use crate::store::scrub::{Scrub, SegmentCheck, SnapshotCheck};

/// An event of damage or repair that the node should report to its operator.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Notice {
    /// Recovery has cut off bytes at the end of the log, probably a torn write.
    TailCut { segment: SegmentName, offset: u64 },
    /// Recovery has rebuilt a block of one of the last batches, which was torn or damaged.
    TailRebuilt { segment: SegmentName, offset: u64 },
    /// Damage was found. The text names the file and what is wrong with it.
    Damaged(String),
    /// All damage found so far is repaired.
    Repaired,
}

/// The damage that is known, and not repaired yet.
#[derive(Debug, Default)]
pub(crate) struct Repairs {
    pub(crate) notices: Vec<Notice>,
    /// A description of the latest damage, kept until all damage is repaired.
    damage: Option<String>,
    /// The last damaged segment. The repair deletes it and all earlier ones.
    pub(super) segment: Option<SegmentName>,
    /// The last segment that has a batch without parity, which an earlier version has written.
    pub(crate) without_parity: Option<SegmentName>,
    /// The segment that `segment_step` must stop writing to, if it is the current one.
    pub(super) leaving: Option<SegmentName>,
    /// The last entry that could not be read.
    pub(super) entry: Index,
    /// The identity files that could not be rewritten because the disk was full.
    lacking_copies: Vec<&'static str>,
    /// Files of a damaged log, and segments that the last process has retained. They stay until the
    /// new log reaches as far as a damaged one did, and until the reindexing has ended.
    pub(crate) set_aside: Vec<String>,
    /// Whether the files in `set_aside` may be deleted early, because the new log needs their disk
    /// space.
    is_space_needed: bool,
    scrub: Option<Scrub>,
}

impl Repairs {
    /// Both copies of each of the metadata files `promised` and `identity`.
    pub(crate) const COPIED_FILES: [&'static str; 4] =
        [PROMISED[0], PROMISED[1], IDENTITY, IDENTITY_COPY];

    /// The number of bytes of such a file that are read to check it.
    pub(crate) const COPY_LEN_MAX: u64 = IDENTITY_LEN_MAX as u64 + 1;

    pub(crate) fn found(&mut self, damage: String) {
        if self.damage.as_ref() != Some(&damage) {
            self.notices.push(Notice::Damaged(damage.clone()));
            self.damage = Some(damage);
        }
    }

    pub(crate) fn found_in_log(&mut self, segment: SegmentName, damage: String) {
        if self.segment < Some(segment) {
            self.segment = Some(segment);
            self.found(damage);
        }
    }

    /// Checks the `bytes` of one of `COPIED_FILES`. If they are bad, it writes the file again, and
    /// waits for that.
    pub(crate) fn repair_copy(
        &mut self,
        disk: &mut dyn Disk,
        path: &'static str,
        bytes: &[u8],
        identity: &Identity,
        promised: &Promised,
        sequence_min: u64,
    ) -> io::Result<()> {
        self.lacking_copies.retain(|lacking| *lacking != path);
        let was_bad = if PROMISED.contains(&path) {
            promised.repair(disk, identity, path, bytes, sequence_min)?
        } else if bytes != identity.encode() {
            match write_copy(disk, path, identity) {
                Err(error) if is_no_space(&error) => self.lacking_copies.push(path),
                written => written?,
            }
            true
        } else {
            false
        };
        if was_bad {
            self.found(format!("{path}: the file is bad or missing"));
        }
        Ok(())
    }
}

impl Store {
    /// Returns the notices of damage and repair since the last call.
    pub fn take_notices(&mut self) -> Vec<Notice> {
        std::mem::take(&mut self.repairs.notices)
    }

    /// Returns a description of the latest damage, or `None` once all damage is repaired.
    pub fn damage(&self) -> Option<&str> {
        self.repairs.damage.as_deref()
    }

    /// Whether the newest snapshot is damaged, so that another must be taken.
    pub fn is_snapshot_damaged(&self) -> bool {
        self.snapshots.is_damaged
    }

    /// Whether this entry or a later one could not be read, so that the repair will drop it.
    pub fn is_unreadable_from(&self, index: Index) -> bool {
        index <= self.repairs.entry
    }

    /// Returns the index, at most `covered`, up to which the log must be compacted to get rid of
    /// damage. That is the end of the last damaged segment. Until its entries are covered, it is
    /// the last unreadable entry: the later ones may be committed only once a follower has got past
    /// that.
    pub fn repair_index(&self, covered: Index) -> Index {
        let Some(segment) = self.repairs.segment else { return Index(0) };
        self.end_of(segment)
            .into_iter()
            .chain([self.repairs.entry])
            .find(|index| *index <= covered)
            .unwrap_or_default()
    }

    /// Returns the index that a snapshot must cover, so that a start needs no segment without
    /// parity. Returns `None` if there is no such segment, or while the log still grows in one.
    pub fn end_without_parity(&self) -> Option<Index> {
        self.end_of(self.repairs.without_parity?)
    }

    /// Returns the last entry in this segment or an earlier one, or `None` for the current segment.
    fn end_of(&self, segment: SegmentName) -> Option<Index> {
        let count = self.places.partition_point(|place| place.segment() <= segment);
        (segment < self.current.header.name).then_some(Index(self.base.index.0 + count as u64))
    }

    /// Allows the files of a damaged log to be deleted before its lost entries have been fetched
    /// again. Call it if another node has all committed entries, and the disk is too small for both
    /// the old and the new log.
    pub fn release_set_aside(&mut self) {
        self.repairs.is_space_needed = true;
    }

    pub(super) fn may_delete_set_aside(&self) -> bool {
        !self.repairs.set_aside.is_empty()
            && !self.is_reindexing()
            && (self.repairs.is_space_needed || !self.is_below_floor())
    }

    pub(super) fn is_below_floor(&self) -> bool {
        self.promised.floor.is_some()
    }

    /// Advances the repair of damage: recreates lost directories, schedules the switch from a
    /// damaged segment, and reports when all is repaired. Call it once per tick.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a lost directory cannot be created, and [`StoreError::Poisoned`] after
    /// an earlier failure.
    pub fn advance_repairs(&mut self) -> Result<(), StoreError> {
        for dir in [LOG_DIR, SNAPSHOT_DIR] {
            if self.repairs.damage.is_some()
                && self.disk.list(dir).is_err_and(|error| is_lost(&error))
            {
                self.step(|store| {
                    store
                        .disk
                        .make_dir(dir)
                        .and_then(|()| store.disk.sync_dir(""))
                        .map_err(store_error(dir, "repair"))
                })?;
            }
        }
        // The log may leave a segment only now, because the next one needs its directory.
        self.repairs.leaving = self.repairs.segment.max(self.repairs.without_parity);
        if self.repairs.segment.take_if(|segment| *segment < self.oldest).is_some() {
            self.repairs.entry = Index(0);
        }
        self.repairs.without_parity.take_if(|segment| *segment < self.oldest);
        let Repairs { segment, lacking_copies, set_aside, .. } = &self.repairs;
        let is_pending = segment.is_some()
            || !lacking_copies.is_empty()
            || !set_aside.is_empty()
            || self.snapshots.is_damaged
            || self.is_below_floor();
        if !is_pending && self.repairs.damage.take().is_some() {
            self.repairs.notices.push(Notice::Repaired);
        }
        Ok(())
    }

    /// Whether no file can be opened for lack of descriptors. Work that can wait should wait then.
    pub fn lacks_descriptors(&mut self) -> bool {
        self.disk
            .open(PROMISED[0])
            .is_err_and(|error| matches!(error.raw_os_error(), Some(libc::EMFILE | libc::ENFILE)))
    }

    /// Starts to check the next slice of the node's files for damage. Returns true if there is none
    /// left in this pass; the next call begins another.
    ///
    /// Damage is no error, but is reported by `take_notices`.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a file cannot be accessed or rewritten, and [`StoreError::Poisoned`]
    /// after an earlier failure.
    pub fn scrub_slice(&mut self) -> Result<bool, StoreError> {
        self.step(|store| {
            let newest = store.snapshot().map(|newest| newest.meta.last);
            let first = store.first_for_start();
            let mut scrub = store.repairs.scrub.take().unwrap_or_else(|| Scrub {
                copied_files: &Repairs::COPIED_FILES,
                snapshot: newest.map(|last| SnapshotCheck {
                    last,
                    decoder: SnapshotDecoder::new(store.identity.cluster_id),
                }),
                segment: SegmentCheck::new(first),
                end_segment: store.current.header.name,
                end_offset: store.used,
            });
            // Files may have been replaced since the last slice.
            scrub.snapshot.take_if(|check| Some(check.last) != newest);
            if scrub.segment.name < first {
                scrub.segment = SegmentCheck::new(first);
            }
            let (path, offset, len) = if let Some(path) = scrub.copied_files.first() {
                ((*path).to_owned(), 0, Repairs::COPY_LEN_MAX)
            } else if let Some(check) = &scrub.snapshot {
                (snapshot_path(check.last), check.decoder.len(), SCRUB_SLICE_LEN)
            } else if scrub.segment.name <= scrub.end_segment {
                (scrub.segment.name.path(), scrub.segment.offset, SCRUB_SLICE_LEN)
            } else {
                return Ok(true);
            };
            store.repairs.scrub = Some(scrub);
            store.start_read(path, offset, len, Purpose::Scrub).map(|()| false)
        })
    }

    /// Checks the `slice` that `scrub_slice` has read from a file of `file_len` bytes.
    pub(super) fn check_scrubbed(&mut self, slice: &[u8], file_len: u64) -> io::Result<()> {
        let mut scrub = self.repairs.scrub.take().expect("it has started the read");
        if let Some(path) = scrub.copied_files.split_off_first() {
            let Store { repairs, disk, identity, promised, recorded, .. } = self;
            repairs.repair_copy(
                &mut **disk,
                path,
                slice,
                identity,
                promised,
                recorded.in_both(),
            )?;
        } else if let Some(check) = &mut scrub.snapshot {
            if self.scrub_snapshot(check, slice) {
                scrub.snapshot = None;
            }
        } else {
            let name = scrub.segment.name;
            let end = (name == scrub.end_segment).then_some(scrub.end_offset);
            if self.scrub_segment(&mut scrub.segment, slice, file_len, end) {
                scrub.segment = SegmentCheck::new(name.next());
            }
        }
        self.repairs.scrub = Some(scrub);
        Ok(())
    }

    /// Checks a slice of a snapshot for damage. Returns whether the file is finished.
    fn scrub_snapshot(&mut self, check: &mut SnapshotCheck, slice: &[u8]) -> bool {
        check.push(slice).unwrap_or_else(|damage| {
            self.coverage.mark("the scrub finds a damaged snapshot");
            self.found_in_snapshot(damage.to_string());
            true
        })
    }

    /// Checks a slice of a segment for damage. Returns whether the file is finished.
    fn scrub_segment(
        &mut self,
        check: &mut SegmentCheck,
        slice: &[u8],
        file_len: u64,
        end: Option<u64>,
    ) -> bool {
        // A lost write leaves an end mark before the last entry.
        let until_here =
            self.places.range(..self.places.partition_point(|place| place.segment() <= check.name));
        let last_entry = until_here
            .last()
            .filter(|place| place.segment() == check.name)
            .map_or(0, |place| place.offset());
        let end = end.map_or(last_entry..=u64::MAX, |end| end..=end);
        check.push(slice, self.identity.cluster_id, file_len, end).unwrap_or_else(|damage| {
            self.coverage.mark("the scrub finds a damaged segment");
            self.repairs.found_in_log(check.name, damage.to_string());
            true
        })
    }

    pub(super) fn found_in_snapshot(&mut self, damage: String) {
        self.snapshots.is_damaged = true;
        self.repairs.found(damage);
    }
}
