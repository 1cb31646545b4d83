//! Snapshots, compaction of the log, and installation of a received snapshot. Part of [`Store`].
//!
//! **Compaction.** The *base* is the entry before the first that can be read. `compact` raises it,
//! never beyond the newest snapshot. A segment is deleted, or kept for recycling, when all its
//! entries are at or below the base, oldest first, with a sync of the directory each time. The
//! current segment always stays, and every batch repeats the hard state, so nothing is lost with
//! the deleted ones. After a restart the log begins with the first remaining entry, which may be
//! below the old base.
//!
//! **Installation.** A snapshot from the leader replaces a log that does not have the snapshot's
//! last entry. First the snapshot is completed, synced and renamed. Then a *base batch* makes the
//! log begin after it, and repeats the hard state. After a crash before that batch is synced,
//! recovery finds that the snapshot does not fit to the log, and installs it. After a later crash,
//! the base batch makes recovery ignore the old segments. The base batch goes after the last batch
//! like any other: a new segment would first have to be filled with zeros, and on a full disk there
//! may be none.

use raft::{EntryId, HardState, Index, Terms};

use crate::disk::garbage::Garbage;
use crate::disk::is_lost;
use crate::error::StoreError;
use crate::limits::{TRIM_LATE_SEGMENTS, TRIM_LATE_SNAPSHOTS, TRIM_PACE, TRIM_SLICE_LEN};
use crate::log::batch::{self, BatchFields};
use crate::log::segment::{LOG_DIR, SegmentName};
use crate::snapshot::files::store_error;
use crate::snapshot::parity::PARITY;
use crate::snapshot::{SNAPSHOT_DIR, SnapshotInfo, SnapshotMeta, snapshot_path};
use crate::store::{HARD_STATE_LEN, Store, io_error};

impl Store {
    /// Starts a snapshot of the state after `meta.last`. That entry is applied, and not older than
    /// the newest snapshot. Only one can be taken at a time.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be created although the disk is not full, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    ///
    /// # Panics
    ///
    /// If the log does not hold `meta.last`, if a newer snapshot exists, or if one is being taken.
    pub fn begin_snapshot(&mut self, meta: SnapshotMeta) -> Result<(), StoreError> {
        assert!(
            self.holds(meta.last),
            "a snapshot of {}, which the log does not hold: it would take the log's place",
            meta.last
        );
        self.poison_on_error(|store| store.snapshots.begin(&mut *store.disk, meta))
    }

    /// Appends content to the snapshot that is being taken. Does nothing if the snapshot was
    /// aborted: see `snapshot_in_progress`.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the write fails although the disk is not full, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    ///
    /// # Panics
    ///
    /// If it is called between `end_snapshot` and `finish_snapshot`.
    pub fn write_snapshot(&mut self, content: &[u8]) -> Result<(), StoreError> {
        self.poison_on_error(|store| store.snapshots.write(&mut *store.disk, content))
    }

    /// Syncs an unfinished snapshot, taken or received, if much of it is not synced yet. Returns
    /// whether there was one.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the sync fails although the disk is not full, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn sync_snapshot_part(&mut self) -> Result<bool, StoreError> {
        self.poison_on_error(|store| store.snapshots.sync_part(&mut *store.disk))
    }

    /// Writes the end of the snapshot, and syncs the file. Returns false if that is done already.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the write or sync fails although the disk is not full, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn end_snapshot(&mut self) -> Result<bool, StoreError> {
        self.poison_on_error(|store| store.snapshots.end(&mut *store.disk))
    }

    /// Completes the snapshot that is being taken, and makes it the newest, durably. After
    /// `end_snapshot` that takes one sync. `trim_slice` deletes older ones. `None`: it was aborted
    /// because the disk is full.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be written, renamed or synced, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn finish_snapshot(&mut self) -> Result<Option<SnapshotInfo>, StoreError> {
        let finished = self.poison_on_error(|store| store.snapshots.finish(&mut *store.disk))?;
        self.count_below_snapshot();
        Ok(finished)
    }

    /// Aborts the snapshot that is being taken, if there is one.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if its file cannot be deleted, and [`StoreError::Poisoned`] after an
    /// earlier failure.
    pub fn abort_snapshot(&mut self) -> Result<(), StoreError> {
        self.poison_on_error(|store| store.snapshots.abort(&mut *store.disk))
    }

    /// Whether a snapshot is being taken. A full disk aborts it, without an error.
    pub fn snapshot_in_progress(&self) -> bool {
        self.snapshots.is_taking()
    }

    /// Whether the last snapshot, taken or received, was aborted because the disk was full. Reset
    /// when the next one starts.
    pub fn snapshot_no_space(&self) -> bool {
        self.snapshots.no_space()
    }

    pub fn snapshot(&self) -> Option<SnapshotInfo> {
        self.snapshots.newest()
    }

    /// Appends at most `len_max` bytes of a complete snapshot's file to `out`, from `offset` on;
    /// none after its end. Returns the length of the file. `None`: this snapshot does not exist
    /// (any more), or cannot be read.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the read fails for another reason than lost data, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn read_snapshot(
        &mut self,
        last: EntryId,
        offset: u64,
        len_max: usize,
        out: &mut Vec<u8>,
    ) -> Result<Option<u64>, StoreError> {
        self.poison_on_error(|store| {
            match store.snapshots.read(&mut *store.disk, last, offset, len_max, out) {
                Err(StoreError::Io { file, source, .. }) if is_lost(&source) => {
                    if store.snapshot().is_some_and(|newest| newest.meta.last == last) {
                        store.found_in_snapshot(format!("{file}: {source}"));
                    }
                    Ok(None)
                }
                read => read,
            }
        })
    }

    /// Keeps these snapshots even if a newer one is taken, and releases all others.
    pub fn pin_snapshots(&mut self, pinned: impl IntoIterator<Item = EntryId>) {
        self.snapshots.pin(pinned.into_iter().collect());
    }

    /// Starts to receive a snapshot from a peer. Aborts an earlier one.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be created although the disk is not full, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn begin_incoming(&mut self, last: EntryId) -> Result<(), StoreError> {
        self.poison_on_error(|store| store.snapshots.begin_incoming(&mut *store.disk, last))
    }

    /// Appends bytes to the snapshot file that is being received. Does nothing if the snapshot was
    /// aborted: see `incoming_len`.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the write fails although the disk is not full, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn write_incoming(&mut self, bytes: &[u8]) -> Result<(), StoreError> {
        self.poison_on_error(|store| store.snapshots.write_incoming(&mut *store.disk, bytes))
    }

    /// Returns the last entry of the snapshot that is being received, and its length so far, from
    /// which to resume. `None` also if a full disk has aborted it.
    pub fn incoming_len(&self) -> Option<(EntryId, u64)> {
        self.snapshots.incoming_len()
    }

    /// Returns how many bytes of the snapshot that is being received are not synced yet.
    pub fn incoming_unsynced_len(&self) -> u64 {
        self.snapshots.incoming_unsynced_len()
    }

    /// Aborts the snapshot that is being received, if there is one.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if its file cannot be deleted, and [`StoreError::Poisoned`] after an
    /// earlier failure.
    pub fn abort_incoming(&mut self) -> Result<(), StoreError> {
        self.poison_on_error(|store| store.snapshots.abort_incoming(&mut *store.disk))
    }

    /// Syncs the snapshot that is being received. Returns false if there was nothing to sync.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the sync fails although the disk is not full, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn sync_incoming(&mut self) -> Result<bool, StoreError> {
        self.poison_on_error(|store| store.snapshots.sync_incoming(&mut *store.disk))
    }

    /// Returns whether a received snapshot can be installed quickly: `sync_incoming` and
    /// `segment_step` have done their part, so `finish_incoming` and `install` take one sync
    /// each.
    pub fn is_ready_to_install(&self) -> bool {
        self.snapshots.incoming_unsynced_len() == 0
            && (self.no_space || self.can_write_now(batch::padded_len(0)))
    }

    /// Makes the received snapshot the newest, durably. The caller has verified all of it with a
    /// `SnapshotDecoder`. If the log does not have its last entry, call `install` before saving
    /// anything else; so no save may be pending. `None`: it was aborted, because the disk is full
    /// or because it is not newer than the newest.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be synced or renamed or the next segment cannot be
    /// written, and [`StoreError::Poisoned`] after an earlier failure.
    pub fn finish_incoming(&mut self) -> Result<Option<SnapshotInfo>, StoreError> {
        // Secure disk space for the base batch first: once the snapshot has its name, the
        // installation must succeed.
        if !self.ensure_writable(batch::padded_len(0))? {
            self.poison_on_error(|store| {
                store.snapshots.abort_incoming_for_space(&mut *store.disk)
            })?;
        }
        let finished =
            self.poison_on_error(|store| store.snapshots.finish_incoming(&mut *store.disk))?;
        self.count_below_snapshot();
        Ok(finished)
    }

    /// Whether the log has this entry, or begins right after it.
    pub fn holds(&self, entry: EntryId) -> bool {
        self.base.index <= entry.index
            && entry.index <= self.written_last()
            && self.terms.at(entry.index) == entry.term
    }

    /// Replaces the log by an empty one that begins after the newest snapshot, and saves
    /// `hard_state`. Durable when it returns. Staged entries that were not saved are dropped.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a write or sync fails, and [`StoreError::Poisoned`] after an earlier
    /// failure.
    ///
    /// # Panics
    ///
    /// If the newest snapshot does not end with `last`, if a save is pending, or if `hard_state`
    /// contradicts the log or the snapshot.
    pub fn install(&mut self, last: EntryId, hard_state: HardState) -> Result<(), StoreError> {
        assert_eq!(
            self.snapshot().map(|newest| newest.meta.last),
            Some(last),
            "an installation of what is not the newest snapshot"
        );
        let fields = BatchFields::base(last, hard_state);
        self.poison_on_error(|store| {
            assert!(
                store.pending.is_none() && store.waiting.is_none(),
                "an installation while a save is under way"
            );
            store.put_batch(&fields, 0)?;
            store.current.file.sync().map_err(io_error(store.current.header.name, "sync"))
        })?;
        self.hard_state = hard_state;
        self.commit_index = last.index;
        self.sealed = false;
        self.record_vote()
    }

    /// Drops the log entries up to `to`, if they are not dropped already. They can no longer be
    /// read, and `trim_slice` deletes their files.
    ///
    /// # Errors
    ///
    /// [`StoreError::Poisoned`] after an earlier failure.
    ///
    /// # Panics
    ///
    /// If `to` is beyond the newest snapshot or the written entries.
    pub fn compact(&mut self, to: Index) -> Result<(), StoreError> {
        self.ensure_not_poisoned()?;
        let covered = self.snapshot_index().min(self.written_last());
        assert!(
            to <= covered,
            "a base of {to}, which is more than the newest snapshot covers of the log, {covered}"
        );
        if to <= self.base.index {
            return Ok(());
        }
        let end = self.position(to) + 1;
        let bytes: u64 = self.places.drain(..end).map(|place| u64::from(place.len)).sum();
        // As in raft's log: a ring would in time use all of its spare memory.
        if end > self.places.len() / 4 {
            self.places.shrink_to_fit();
        }
        self.entry_bytes -= bytes;
        self.below_snapshot_bytes -= bytes;
        self.base = EntryId { index: to, term: self.terms.at(to) };
        self.terms.forget_below(to);
        Ok(())
    }

    /// Turns on the recycling of unneeded segments, which are then kept up to this total length and
    /// one more file. Until the first call they are deleted.
    pub fn set_recycling(&mut self, free_bytes_max: u64) {
        self.free_bytes_max = Some(free_bytes_max);
    }

    /// Tells the store whether disk space is short. While space is short, unneeded files are
    /// deleted without delay, and none are kept for recycling.
    pub fn set_space_short(&mut self, is_short: bool) {
        self.is_space_short = is_short;
    }

    pub fn is_space_short(&self) -> bool {
        self.is_space_short
    }

    pub fn is_copy_on_write(&self) -> bool {
        self.disk.is_copy_on_write()
    }

    /// The usual length of a segment.
    pub fn segment_len(&self) -> u64 {
        self.segment_len
    }

    /// Returns the free space that the file system reports, not counting segments that wait to be
    /// recycled.
    pub fn disk_free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    /// The total length of all segments and snapshots, needed or not. It opens each of them.
    pub fn files_len(&mut self) -> u64 {
        let mut total: u64 =
            self.garbage.iter().chain(&self.snapshots.garbage).map(Garbage::unlisted_len).sum();
        for dir in [LOG_DIR, SNAPSHOT_DIR] {
            // Without a free descriptor the node must go on. It then takes its disk for fuller than
            // it is.
            for name in self.disk.list(dir).unwrap_or_default() {
                total += self
                    .disk
                    .open(&format!("{dir}/{name}"))
                    .and_then(|file| file.size())
                    .unwrap_or(0);
            }
        }
        total
    }

    fn is_disk_full(&self) -> bool {
        self.is_space_short || self.no_space() || self.snapshot_no_space()
    }

    /// Returns how many unneeded segments may be kept for recycling. On a full disk their space is
    /// worth more.
    fn free_count_max(&self) -> u64 {
        let bytes_max = self.free_bytes_max.filter(|_| !self.is_disk_full());
        bytes_max.map_or(0, |bytes_max| bytes_max / self.segment_len + 1)
    }

    /// Whether unneeded files can be freed now. Then call `trim_slice` once per tick.
    pub fn needs_trim(&self) -> bool {
        // Not while a save is pending, since it may be the first batch of its segment. But a save
        // that waits for disk space is not written yet, and this may free some.
        let is_settled = self.pending.is_none() && self.is_segment_recorded();
        !self.poisoned && is_settled && self.has_unneeded_files()
    }

    /// Whether the next `trim_slice` may make a sync.
    pub fn trim_will_sync(&self) -> bool {
        self.garbage.is_none() && self.snapshots.garbage.is_empty()
    }

    pub fn has_unneeded_files(&self) -> bool {
        let unneeded = self.garbage.is_some()
            || !self.snapshots.garbage.is_empty()
            || self.may_delete_set_aside()
            || self.oldest < self.oldest_needed()
            || self.snapshots.removable().is_some();
        unneeded || self.free.count() > self.free_count_max()
    }

    /// Returns whether deleting unneeded files is urgent, because the disk is full or one
    /// `trim_slice` per tick cannot keep up.
    pub fn trim_is_urgent(&self) -> bool {
        // A small log may get small snapshots faster than one per tick.
        self.is_disk_full()
            || self.oldest.0 + TRIM_LATE_SEGMENTS < self.oldest_needed().0
            || self.snapshots.removable_count() > TRIM_LATE_SNAPSHOTS
    }

    /// Deletes an unneeded file, or a slice of a large one. The first calls after a new snapshot
    /// save that snapshot's parity instead, since the files hold the only other copy of its state.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a file cannot be renamed, truncated or deleted, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn trim_slice(&mut self) -> Result<(), StoreError> {
        if !self.needs_trim() && !self.poisoned {
            return Ok(());
        }
        self.poison_on_error(|store| {
            if let Some(garbage) = store.garbage.take().or_else(|| store.snapshots.garbage.pop()) {
                let slice_len = TRIM_SLICE_LEN.max(TRIM_PACE * store.last_batch_len);
                let path = garbage.path().to_owned();
                store.garbage = garbage
                    .shorten(&mut *store.disk, slice_len)
                    .map_err(|source| StoreError::Io { file: path, what: "removing", source })?;
                return Ok(());
            }
            if store
                .snapshots
                .save_parity(&mut *store.disk)
                .map_err(store_error(PARITY, "write"))?
            {
                return Ok(());
            }
            let path = match store.snapshots.removable() {
                Some(last) => {
                    store.snapshots.forget(last);
                    snapshot_path(last)
                }
                None if store.may_delete_set_aside() => store.repairs.set_aside.remove(0),
                None if store.free.count() > store.free_count_max() => {
                    let is_urgent = store.is_disk_full();
                    let failed = |source| StoreError::Io {
                        file: LOG_DIR.to_owned(),
                        what: "removing",
                        source,
                    };
                    store.garbage =
                        store.free.discard(&mut *store.disk, is_urgent).map_err(failed)?;
                    return Ok(());
                }
                None => {
                    let name = store.oldest;
                    store.reader.take_if(|reader| reader.segment == name);
                    store.oldest = name.next();
                    // A segment that may be damaged is not recycled.
                    let is_wanted = store.free.count() < store.free_count_max()
                        && store.repairs.segment < Some(name);
                    if is_wanted
                        && store
                            .free
                            .try_add(&mut *store.disk, name)
                            .map_err(io_error(name, "removing"))?
                    {
                        return Ok(());
                    }
                    name.path()
                }
            };
            let discarded = Garbage::discard(&mut *store.disk, &path);
            store.garbage = discarded.map_err(|source| StoreError::Io {
                file: path,
                what: "removing",
                source,
            })?;
            Ok(())
        })
    }

    /// Returns the first segment that holds an uncompacted entry, or else the current segment.
    fn oldest_needed(&self) -> SegmentName {
        self.places.front().map_or(self.current.header.name, |place| place.segment())
    }

    /// Encoded length of the hard state and of the written entries after the newest snapshot.
    pub fn log_bytes(&self) -> u64 {
        HARD_STATE_LEN + self.entry_bytes - self.below_snapshot_bytes
    }

    /// Encoded length of the hard state and of all entries in the log, including those that the
    /// snapshot covers.
    pub fn held_bytes(&self) -> u64 {
        HARD_STATE_LEN + self.entry_bytes
    }

    /// The number of written entries after the newest snapshot.
    pub fn log_entries(&self) -> u64 {
        self.written_last().0
            - self.snapshot_index().max(self.base.index).min(self.written_last()).0
    }

    /// Returns the lowest index to compact to that leaves at most `bytes_max` of the entries that
    /// the newest snapshot covers. They are kept for slow followers.
    pub fn tail_start(&self, bytes_max: u64) -> Index {
        let covered = self.snapshot_index().clamp(self.base.index, self.written_last());
        let count = usize::try_from(covered.0 - self.base.index.0).unwrap_or(0);
        let mut left = bytes_max;
        let kept = self.places.range(..count).rev().take_while(|place| {
            match left.checked_sub(u64::from(place.len)) {
                Some(rest) => {
                    left = rest;
                    true
                }
                None => false,
            }
        });
        Index(covered.0 - kept.count() as u64)
    }

    /// Returns the lowest index to compact to so that the log's full segments take at most
    /// `bytes_max` plus one segment. Short batches take much more space than their entries.
    pub fn base_for_space(&self, bytes_max: u64) -> Index {
        let first = self.current.header.name.0.saturating_sub(bytes_max / self.segment_len + 1);
        Index(
            self.base.index.0
                + self.places.partition_point(|place| place.segment().0 < first) as u64,
        )
    }

    fn snapshot_index(&self) -> Index {
        self.snapshot().map_or(Index(0), |newest| newest.meta.last.index)
    }

    /// Recomputes `below_snapshot_bytes`, as is necessary whenever the newest snapshot has changed.
    pub(crate) fn count_below_snapshot(&mut self) {
        let covered = self.snapshot_index().0.saturating_sub(self.base.index.0);
        let count = usize::try_from(covered)
            .map_or(self.places.len(), |count| count.min(self.places.len()));
        self.below_snapshot_bytes =
            self.places.range(..count).map(|place| u64::from(place.len)).sum();
    }

    /// Makes the log in memory empty, after `base`.
    pub(super) fn reset_log(&mut self, base: EntryId) {
        self.base = base;
        self.terms = Terms::new(base);
        self.places.clear();
        self.entry_bytes = 0;
        self.below_snapshot_bytes = 0;
        self.cache.clear();
        self.loaded.clear();
        self.replay_cache.evict(Index(u64::MAX));
        self.unsaved = None;
    }
}
