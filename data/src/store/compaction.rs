//! Snapshots, compaction of the log, and installation of a received snapshot. Part of [`Store`].
//!
//! **Compaction.** The *base* is the entry before the first that a start needs. `compact` raises
//! it, never beyond the newest snapshot. A segment is deleted, or kept for recycling, when all its
//! entries are at or below the base, oldest first, with a sync of the directory each time. The
//! current segment always stays, and every batch repeats the hard state, so nothing is lost with
//! the deleted ones. After a restart the log begins with the first remaining entry, which may be
//! below the old base.
//!
//! **Retention.** `retain` raises the base, too, but the entries can be read until `compact` drops
//! them: see `log::retained`. Instead of deleting their segments, `trim_slice` makes `promised`
//! name a later first segment. So a start skips them, and earlier versions delete them.
//!
//! **Installation.** A snapshot from the leader replaces a log that does not have the snapshot's
//! last entry. First the snapshot is completed, synced and renamed. Then a *base batch* makes the
//! log begin after it, and repeats the hard state. After a crash before that batch is synced,
//! recovery finds that the snapshot does not fit to the log, and installs it. After a later crash,
//! the base batch makes recovery ignore the old segments. The base batch goes after the last batch
//! like any other: a new segment would first have to be filled with zeros, and on a full disk there
//! may be none.

use std::io;

use raft::{EntryId, HardState, Index, SaveId, Terms};

use crate::disk::garbage::Garbage;
use crate::error::StoreError;
use crate::limits::{TRIM_LATE_SEGMENTS, TRIM_LATE_SNAPSHOTS, TRIM_PACE, TRIM_SLICE_LEN};
use crate::log::batch::{self, BatchFields};
use crate::log::retained::{LogSize, Retained};
use crate::log::segment::{LOG_DIR, SegmentName};
use crate::snapshot::files::{Unfinished, store_error};
use crate::snapshot::parity::PARITY;
use crate::snapshot::{SNAPSHOT_DIR, SnapshotInfo, SnapshotMeta, snapshot_path};
use crate::store::requests::Job;
use crate::store::{HARD_STATE_LEN, SaveStatus, Store, io_error};

impl Store {
    /// Begins a snapshot of the state after `meta.last`. That entry is applied, and not older than
    /// the newest snapshot. It need not be saved yet. Only one snapshot can be taken at a time.
    ///
    /// # Panics
    ///
    /// If a newer snapshot exists, or if one is being taken.
    pub fn begin_snapshot(&mut self, meta: SnapshotMeta) {
        self.snapshots.begin(meta);
    }

    /// Appends content to the snapshot that is being taken, so far only in memory. Does nothing if
    /// the snapshot was aborted: see `snapshot_in_progress`.
    ///
    /// # Panics
    ///
    /// If it is called after `end_snapshot`.
    pub fn write_snapshot(&mut self, content: &[u8]) {
        self.snapshots.write(content);
    }

    /// Notes that an unfinished snapshot has all its bytes, so that `snapshot_step` writes and
    /// syncs the rest.
    pub fn end_snapshot(&mut self, which: Unfinished) {
        self.snapshots.end(which);
    }

    /// Returns how many bytes of an unfinished snapshot wait in memory for `snapshot_step`.
    pub fn unwritten_len(&self, which: Unfinished) -> u64 {
        self.snapshots.unwritten_len(which)
    }

    /// Starts the next write or sync of an unfinished snapshot. Returns false if there is none. A
    /// full disk aborts the snapshot, without an error.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be created, written or synced although the disk is not
    /// full, and [`StoreError::Poisoned`] after an earlier failure.
    pub fn snapshot_step(&mut self, which: Unfinished) -> Result<bool, StoreError> {
        self.step(|store| {
            let Some(kind) = store.snapshots.step(&mut *store.disk, which)? else {
                return Ok(false);
            };
            store.expect(Job::Snapshot(which, kind));
            store.follow_up().map(|()| true)
        })
    }

    /// Whether `finish_snapshot` takes only one step: the snapshot is synced, and the log on disk
    /// has its last entry.
    pub fn can_finish_snapshot(&self) -> bool {
        self.snapshots.is_synced(Unfinished::Own)
            && self.snapshots.taking().is_some_and(|last| self.holds(last))
    }

    /// Completes the snapshot that is being taken, makes it the newest, and starts the sync of its
    /// name. `trim_slice` deletes older ones. `None`: it was aborted because the disk is full.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be written, renamed or synced, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    ///
    /// # Panics
    ///
    /// If the log on disk does not hold the snapshot's last entry.
    pub fn finish_snapshot(&mut self) -> Result<Option<SnapshotInfo>, StoreError> {
        if let Some(last) = self.snapshots.taking() {
            assert!(
                self.holds(last),
                "a snapshot of {last}, which the log does not hold: it would take the log's place"
            );
        }
        self.publish(Unfinished::Own)
    }

    fn publish(&mut self, which: Unfinished) -> Result<Option<SnapshotInfo>, StoreError> {
        self.end_snapshot(which);
        while self.snapshot_step(which)? {}
        self.step(|store| {
            let published = store.snapshots.publish(&mut *store.disk, which)?;
            // If this fails, it is unknown whether the name is durable, so it is an error.
            store.expect_sync(SNAPSHOT_DIR, "sync");
            store.count_below_snapshot();
            store.follow_up().map(|()| published)
        })
    }

    /// Aborts an unfinished snapshot, if there is one. Its file is deleted once the disk is free.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if its file cannot be deleted, and [`StoreError::Poisoned`] after an
    /// earlier failure.
    pub fn abort_snapshot(&mut self, which: Unfinished) -> Result<(), StoreError> {
        self.snapshots.abort(which);
        self.poison_on_error(Store::follow_up)
    }

    /// Whether a snapshot is being taken. A full disk aborts it, without an error.
    pub fn snapshot_in_progress(&self) -> bool {
        self.snapshots.taking().is_some()
    }

    /// Whether the last snapshot, taken or received, was aborted because the disk was full. Reset
    /// when the next one starts.
    pub fn snapshot_no_space(&self) -> bool {
        self.snapshots.no_space()
    }

    pub fn snapshot(&self) -> Option<SnapshotInfo> {
        self.snapshots.newest()
    }

    /// Keeps these snapshots even if a newer one is taken, and releases all others.
    pub fn pin_snapshots(&mut self, pinned: impl IntoIterator<Item = EntryId>) {
        self.snapshots.pin(pinned.into_iter().collect());
    }

    /// Begins to receive a snapshot from a peer. Aborts an earlier one.
    ///
    /// # Errors
    ///
    /// Those of [`Store::abort_snapshot`].
    pub fn begin_incoming(&mut self, last: EntryId) -> Result<(), StoreError> {
        self.snapshots.begin_incoming(last);
        self.poison_on_error(Store::follow_up)
    }

    /// Appends bytes to the snapshot that is being received, so far only in memory. Does nothing if
    /// the snapshot was aborted: see `incoming_len`.
    pub fn write_incoming(&mut self, bytes: &[u8]) {
        self.snapshots.write_incoming(bytes);
    }

    /// Returns the last entry of the snapshot that is being received, and its length so far, from
    /// which to resume. `None` also if a full disk has aborted it.
    pub fn incoming_len(&self) -> Option<(EntryId, u64)> {
        self.snapshots.incoming_len()
    }

    /// Returns whether a received snapshot can be installed without waiting for the disk, because
    /// `snapshot_step` and `segment_step` have done their part.
    pub fn is_ready_to_install(&self) -> bool {
        !self.is_busy()
            && self.snapshots.is_synced(Unfinished::Incoming)
            && (self.no_space || self.can_write_now(batch::padded_len(0)))
    }

    /// Makes the received snapshot the newest, and starts the sync of its name. The caller has
    /// verified all of it with a `SnapshotDecoder`. If the log does not have its last entry, call
    /// `install` before saving anything else; so no save may be pending. `None`: it was aborted,
    /// because the disk is full or because it is not newer than the newest.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be synced or renamed or the next segment cannot be
    /// written, and [`StoreError::Poisoned`] after an earlier failure.
    pub fn finish_incoming(&mut self) -> Result<Option<SnapshotInfo>, StoreError> {
        // Secure disk space for the base batch first: once the snapshot has its name, the
        // installation must succeed.
        let batch_len = batch::padded_len(0);
        if self.no_space && !self.can_write_now(batch_len) || !self.ensure_writable(batch_len)? {
            self.snapshots.abort_for_space(Unfinished::Incoming);
        }
        self.publish(Unfinished::Incoming)
    }

    /// Whether the log has this entry, or begins right after it.
    pub fn holds(&self, entry: EntryId) -> bool {
        self.base.index <= entry.index
            && entry.index <= self.written_last()
            && self.terms.at(entry.index) == entry.term
    }

    /// Replaces the log by an empty one that begins after the newest snapshot, and saves
    /// `hard_state`. On disk that counts as the save `id`. Staged entries that were not saved are
    /// dropped.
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
    pub fn install(
        &mut self,
        id: SaveId,
        last: EntryId,
        hard_state: HardState,
    ) -> Result<SaveStatus, StoreError> {
        self.begin_after(last, hard_state, Some(id))?;
        Ok(self.poll_saved()?.map_or(SaveStatus::Pending, |_| SaveStatus::Synced))
    }

    /// Starts to write the batch that makes the log begin after `last`, or has it follow the
    /// request in flight.
    pub(super) fn begin_after(
        &mut self,
        last: EntryId,
        hard_state: HardState,
        id: Option<SaveId>,
    ) -> Result<(), StoreError> {
        assert_eq!(
            self.snapshot().map(|newest| newest.meta.last),
            Some(last),
            "an installation of what is not the newest snapshot"
        );
        let has_room = self.ensure_writable(batch::padded_len(0))?;
        self.poison_on_error(|store| {
            assert!(store.is_idle(), "an installation while a save is under way");
            if !has_room {
                return Err(io_error(store.spare.name, "preparing")(
                    io::ErrorKind::StorageFull.into(),
                ));
            }
            store.put_batch(&BatchFields::base(last, hard_state), 0)?;
            store.hard_state = hard_state;
            store.commit_index = last.index;
            store.sealed = false;
            store.pending = id;
            store.note_vote();
            store.follow_up()
        })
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
        if to.next() < self.first_index() {
            return self.ensure_not_poisoned();
        }
        let needed_before = self.oldest_needed();
        self.reindex = None;
        if to < self.base.index {
            self.retained.compact(to);
        } else {
            self.retained = Retained::default();
        }
        self.released_count = self.released_count.max(self.oldest_needed().0 - needed_before.0);
        self.raise_base(to);
        self.ensure_not_poisoned()
    }

    /// Leaves the entries up to `to` on disk only for readers that are behind. They take no memory
    /// of their own any more. After a restart, see `begin_reindex`.
    ///
    /// # Panics
    ///
    /// If `to` is beyond the newest snapshot or the written entries.
    pub fn retain(&mut self, to: Index) {
        for (index, place) in (self.base.index.next().0..=to.0).zip(&self.places) {
            self.retained.push(Index(index), *place);
        }
        self.raise_base(to);
        self.evict(to);
    }

    /// Returns the size of the entries after `index` that the newest snapshot covers, or of all
    /// that it covers if `index` is compacted. `index` must be before the first entry that a start
    /// needs. Only the retained entries count with their padding.
    pub fn covered_size_after(&self, index: Index) -> LogSize {
        let LogSize { entry_bytes, disk_bytes } = self.retained.size_from(index.next());
        LogSize {
            entry_bytes: entry_bytes + self.below_snapshot_bytes,
            disk_bytes: disk_bytes + self.below_snapshot_bytes,
        }
    }

    /// Returns the disk space that the retained entries take.
    pub fn retained_bytes(&self) -> u64 {
        self.retained.size_from(Index(0)).disk_bytes
    }

    /// Returns the disk space that the retained entries after `index` take.
    pub fn retained_bytes_after(&self, index: Index) -> u64 {
        if index < self.base.index { self.retained.size_from(index.next()).disk_bytes } else { 0 }
    }

    /// Returns the lowest index to compact to so that the retained entries take at most `bytes_max`
    /// on disk.
    pub fn retained_start(&self, bytes_max: u64) -> Index {
        self.retained.start_within(bytes_max).unwrap_or(self.base.index)
    }

    /// Forgets the places of the entries up to `to`, if they are still known.
    fn raise_base(&mut self, to: Index) {
        let covered = self.snapshot_index().min(self.written_last());
        assert!(
            to <= covered.max(self.base.index),
            "a base of {to}, which is more than the newest snapshot covers of the log, {covered}"
        );
        if to <= self.base.index {
            return;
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

    /// Whether `trim_slice` can free unneeded files now.
    pub fn needs_trim(&self) -> bool {
        // A save that waits for disk space does not keep the disk busy, and this may free some.
        let is_settled = !self.is_busy() && self.is_segment_recorded();
        !self.poisoned && is_settled && self.has_unneeded_files()
    }

    pub fn has_unneeded_files(&self) -> bool {
        let unneeded = self.garbage.is_some()
            || !self.snapshots.garbage.is_empty()
            || self.may_delete_set_aside()
            || self.oldest < self.oldest_needed()
            || self.would_start_read_retained()
            || self.snapshots.removable().is_some();
        unneeded || self.free.count() > self.free_count_max()
    }

    /// Returns whether deleting unneeded files is urgent, because the disk is full or the calls
    /// of `trim_slice` do not keep up.
    pub fn trim_is_urgent(&self) -> bool {
        self.is_disk_full() || self.trim_falls_behind()
    }

    /// Returns whether files become unneeded faster than `trim_slice` deletes them.
    pub fn trim_falls_behind(&self) -> bool {
        // A small log may get small snapshots faster than they are deleted.
        TRIM_LATE_SEGMENTS + self.released_count < self.unneeded_count()
            || self.snapshots.removable_count() > TRIM_LATE_SNAPSHOTS
    }

    fn unneeded_count(&self) -> u64 {
        self.oldest_needed().0 - self.oldest.0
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
        self.step(|store| {
            if let Some(garbage) = store.garbage.take().or_else(|| store.snapshots.garbage.pop()) {
                let slice_len = TRIM_SLICE_LEN.max(TRIM_PACE * store.last_batch_len);
                let path = garbage.path().to_owned();
                store.garbage = garbage
                    .shorten(&mut *store.disk, slice_len)
                    .map_err(|source| StoreError::Io { file: path, what: "removing", source })?;
                return Ok(());
            }
            let parity = store.snapshots.parity_step(&mut *store.disk);
            if let Some(is_last) = parity.map_err(store_error(PARITY, "write"))? {
                store.expect(Job::Parity { is_last });
                return Ok(());
            }
            let path = match store.snapshots.removable() {
                Some(last) => {
                    store.snapshots.forget(last);
                    snapshot_path(last)
                }
                None if store.would_start_read_retained() => {
                    let first = store.oldest_placed();
                    store.change_record(|promised| promised.first = first);
                    return Ok(());
                }
                None if store.may_delete_set_aside() && !store.trim_falls_behind() => {
                    store.repairs.set_aside.remove(0)
                }
                None if store.free.count() > store.free_count_max() => {
                    let is_urgent = store.is_disk_full();
                    let failed = |source| StoreError::Io {
                        file: LOG_DIR.to_owned(),
                        what: "removing",
                        source,
                    };
                    store.garbage =
                        store.free.discard(&mut *store.disk, is_urgent).map_err(failed)?;
                    store.expect_sync(LOG_DIR, "removing");
                    return Ok(());
                }
                None => {
                    let name = store.oldest;
                    store.oldest = name.next();
                    store.released_count = store.released_count.min(store.unneeded_count());
                    // A segment that may be damaged is not recycled.
                    let is_wanted = store.free.count() < store.free_count_max()
                        && store.repairs.segment < Some(name);
                    if is_wanted
                        && store
                            .free
                            .try_add(&mut *store.disk, name)
                            .map_err(io_error(name, "removing"))?
                    {
                        store.expect_sync(&name.path(), "removing");
                        return Ok(());
                    }
                    name.path()
                }
            };
            store.garbage = Garbage::discard(&mut *store.disk, &path)
                .map_err(store_error(&path, "removing"))?;
            store.expect_sync(&path, "removing");
            Ok(())
        })
    }

    /// Returns the first segment that holds an uncompacted entry, or else the current segment.
    fn oldest_needed(&self) -> SegmentName {
        if self.is_reindexing() {
            return self.oldest;
        }
        self.retained.first_segment().unwrap_or(self.oldest_placed())
    }

    /// Returns the first segment that holds an entry after the base, or else the current segment.
    fn oldest_placed(&self) -> SegmentName {
        self.places.front().map_or(self.current.header.name, |place| place.segment())
    }

    /// Whether a start would read segments that are retained, or were so and are not deleted yet.
    fn would_start_read_retained(&self) -> bool {
        let has_any = self.retained.first_index().is_some() || 0 < self.released_count;
        has_any && self.first_for_start() < self.oldest_placed()
    }

    /// Returns the first segment that a start would read.
    pub(super) fn first_for_start(&self) -> SegmentName {
        self.oldest.max(self.promised.first)
    }

    /// Encoded length of the hard state and of the written entries after the newest snapshot.
    pub fn log_bytes(&self) -> u64 {
        HARD_STATE_LEN + self.entry_bytes - self.below_snapshot_bytes
    }

    /// Encoded length of the hard state and of all entries in the log, including those that the
    /// snapshot covers.
    pub fn held_bytes(&self) -> u64 {
        HARD_STATE_LEN + self.entry_bytes + self.retained.size_from(Index(0)).entry_bytes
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
        self.retained = Retained::default();
        self.reindex = None;
        self.base = base;
        self.terms = Terms::new(base);
        self.places.clear();
        self.entry_bytes = 0;
        self.below_snapshot_bytes = 0;
        self.cache.clear();
        self.loaded.clear();
        self.replay_cache.evict(Index(u64::MAX));
        self.unsaved = None;
        self.syncing_from = None;
    }
}
