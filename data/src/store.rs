//! The log of a running node: entries are staged, saved in batches, and read back.
//!
//! The disk has one request at a time. So all work is divided into steps that start one request
//! each, and the caller decides whose turn it is.

mod compaction; // snapshots and compaction
mod deferred; // a save that waits for the next segment
mod promised; // term, vote and reach in `promised`
mod reading; // entries and snapshots that are read back
mod reindex; // finds the retained entries again after a start
mod repair; // the scrub, and repairs
mod requests; // the request in flight
pub(crate) mod scrub; // finds damage while the node runs

use std::collections::VecDeque;
use std::io;

use deferred::DeferredSave;
use promised::Recorded;
use raft::{
    CoverageMarks, EntryHeader, EntryId, EntryMeta, HardState, Incarnation, Index, Save, SaveId,
    Start, Terms,
};
pub use reading::SnapshotPart;
use reindex::Reindex;
pub use repair::Notice;
pub(crate) use repair::Repairs;
use requests::Job;

use crate::directory::identity::Identity;
use crate::directory::promised::Promised;
use crate::directory::starts;
use crate::disk::Disk;
use crate::disk::garbage::Garbage;
use crate::disk::usage::{DiskCall, DiskUsage};
use crate::error::{OpenError, StoreError};
use crate::limits::{
    BATCH_BODY_LEN_MAX, CACHE_BYTES_DEFAULT, HUGE_BATCH_LEN, LOG_BYTES_DEFAULT, LONG_BATCH_LEN,
    REPLAY_BYTES_DEFAULT, SEGMENT_LEN_MAX,
};
use crate::log::batch::{self, BatchFields, BatchKind, LogEnd};
use crate::log::cache::Cache;
use crate::log::free_segments::FreeSegments;
use crate::log::loaded::Loaded;
use crate::log::replay_cache::ReplayCache;
use crate::log::retained::Retained;
use crate::log::salt::Salt;
use crate::log::segment::{Place, SEGMENT_START_LEN, Segment, SegmentName, segment_len};
use crate::log::spare::Spare;
use crate::recovery::{Recovered, Recovery, recover};
use crate::snapshot::files::{Snapshots, is_no_space};
use crate::snapshot::survey::SnapshotLoader;
use crate::snapshot::{SnapshotInfo, SnapshotMeta};

/// Encoded length of term and vote, as counted by `log_bytes`.
const HARD_STATE_LEN: u64 = 16;

/// The factor by which a segment for huge batches is longer than the batch or a usual segment.
const LONG_SEGMENT_FACTOR: u64 = 4;

/// The number of extra long segments that must fit into the free disk space before one is created.
const LONG_SEGMENTS_FREE_MIN: u64 = 16;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Options {
    /// The size at which the caller compacts the log, or `None` for the default. Segments have a
    /// quarter of it.
    pub max_log_bytes: Option<u64>,
    /// Bytes of written entries kept in memory. Their buffer may be twice as long.
    pub cache_bytes: usize,
    /// The maximum number of log bytes that recovery keeps in memory until their entries are
    /// applied. Entries beyond this limit are read from disk a second time.
    pub replay_bytes: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            max_log_bytes: None,
            cache_bytes: CACHE_BYTES_DEFAULT,
            replay_bytes: REPLAY_BYTES_DEFAULT,
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SaveStatus {
    /// The save is on disk.
    Synced,
    /// The save is not durable yet, and `poll_saved` will report it. It waits for the disk, or
    /// for `segment_step`.
    Pending,
}

/// The log and snapshots of a running node. After any error except [`StoreError::Corrupt`] the
/// store is *poisoned*: later operations fail, and the process must stop.
#[derive(Debug)]
pub struct Store {
    disk: Box<dyn Disk>,
    /// The purpose of the request in flight.
    job: Option<Job>,
    /// The count and duration of the completed requests.
    requests: DiskUsage,
    identity: Identity,
    promised: Promised,
    recorded: Recorded,
    repairs: Repairs,
    segment_len: u64,
    current: Segment,
    /// Offset of the next batch in the current segment.
    used: u64,
    /// The length of the last written batch, including header and padding.
    last_batch_len: u64,
    last_save_us: u64,
    spare: Spare,
    free: FreeSegments,
    /// The maximum total length in bytes of the unneeded segment files that are kept for recycling.
    /// `None`: none are kept.
    free_bytes_max: Option<u64>,
    /// The first segment that was not deleted.
    oldest: SegmentName,
    /// The largest number of retained segments that have become unneeded at once, less those that
    /// are deleted. So many may wait for that.
    released_count: u64,
    snapshots: Snapshots,
    /// A large file that is being freed.
    garbage: Option<Garbage>,
    /// The bytes of a snapshot that were last read, until they are taken.
    snapshot_part: Option<SnapshotPart>,
    /// The entries up to `base` that can still be read.
    retained: Retained,
    reindex: Option<Reindex>,
    /// The last entry that is compacted or retained.
    base: EntryId,
    /// The locations on disk of the written entries, starting with the entry after `base`.
    places: VecDeque<Place>,
    entry_bytes: u64,
    /// The part of `entry_bytes` that the newest snapshot covers.
    below_snapshot_bytes: u64,
    terms: Terms,
    hard_state: HardState,
    commit_index: Index,
    /// The last entry that the caller has applied, for the next record in `promised`.
    applied_index: Index,
    /// Whether the log ends with a seal: an empty batch that proves that the previous one was
    /// synced.
    sealed: bool,
    cache: Cache,
    cache_bytes: usize,
    loaded: Loaded,
    replay_cache: ReplayCache,
    /// The index of the first entry that is only in memory, and not yet written to a segment. From
    /// here on `places` is outdated.
    unsaved: Option<Index>,
    /// The first entry of the batch that is being written.
    syncing_from: Option<Index>,
    /// The offset and header of a batch that installs a snapshot, while the name of that snapshot
    /// is being synced.
    unwritten_base: Option<(u64, BatchFields)>,
    /// The save that has been started, and is not durable yet.
    pending: Option<SaveId>,
    /// The save that is durable, and is not reported yet.
    saved: Option<SaveId>,
    waiting: Option<DeferredSave>,
    no_space: bool,
    is_space_short: bool,
    poisoned: bool,
    coverage: CoverageMarks,
}

impl Store {
    /// Opens a log created by `init`: reads all of it, repairs its end after a crash, and makes
    /// that durable.
    ///
    /// # Errors
    ///
    /// [`OpenError::Lost`] if a sole voter has lost entries; other nodes start with an empty log
    /// instead. It also fails if both files of `promised` are damaged, if a file has an unknown
    /// format version, or if the disk fails.
    pub fn open(
        disk: impl Disk + 'static,
        identity: &Identity,
        options: Options,
    ) -> Result<(Store, Recovered), OpenError> {
        Store::open_loading(disk, identity, options, &mut ())
    }

    /// Opens a log like [`Store::open`], and passes the content of its snapshot to `loader`. If
    /// `Recovered::snapshot` is `None`, any content that the loader received came from a damaged
    /// file, and must be discarded.
    ///
    /// # Errors
    ///
    /// Those of [`Store::open`].
    pub fn open_loading(
        mut disk: impl Disk + 'static,
        identity: &Identity,
        options: Options,
        loader: &mut dyn SnapshotLoader,
    ) -> Result<(Store, Recovered), OpenError> {
        let segment_len = segment_len(options.max_log_bytes.unwrap_or(LOG_BYTES_DEFAULT));
        let Recovery {
            mut recovered,
            places,
            replay_cache,
            sealed,
            oldest,
            current,
            used,
            spare,
            free,
            snapshots,
            holds_snapshot,
            mut coverage,
            promised,
            repairs,
        } = recover(&mut disk, identity, segment_len, options.replay_bytes, loader)?;
        if recovered.snapshot.is_some() && !holds_snapshot {
            coverage.mark("an interrupted installation is finished at start");
        }
        let mut terms = Terms::new(recovered.base);
        for entry in &recovered.entries {
            terms.push(entry.index, entry.term);
        }
        let mut store = Store {
            last_save_us: 0,
            disk: Box::new(disk),
            job: None,
            requests: DiskUsage::default(),
            recorded: Recorded::up_to_date(&promised),
            identity: identity.clone(),
            segment_len,
            promised,
            repairs,
            current,
            used,
            last_batch_len: 0,
            spare,
            free,
            free_bytes_max: None,
            oldest,
            released_count: 0,
            snapshots,
            garbage: None,
            snapshot_part: None,
            retained: Retained::default(),
            reindex: None,
            base: recovered.base,
            entry_bytes: places.iter().map(|place| u64::from(place.len)).sum(),
            below_snapshot_bytes: 0,
            places,
            terms,
            hard_state: recovered.hard_state,
            commit_index: recovered.commit_index,
            applied_index: Index(0),
            sealed,
            cache: Cache::default(),
            cache_bytes: options.cache_bytes,
            loaded: Loaded::default(),
            replay_cache,
            unsaved: None,
            syncing_from: None,
            unwritten_base: None,
            pending: None,
            saved: None,
            waiting: None,
            no_space: false,
            is_space_short: false,
            poisoned: false,
            coverage,
        };
        match recovered.snapshot {
            Some(SnapshotInfo { meta: SnapshotMeta { last, time_ms }, .. }) if !holds_snapshot => {
                // The last process ended after a received snapshot had got its name and before the
                // base batch.
                recovered = recovered.installed(last, time_ms);
                store.begin_after(last, recovered.hard_state, None)?;
            }
            _ => store.count_below_snapshot(),
        }
        store.wait()?;
        if store.has_unrecorded_reach()
            || store.promised.floor.is_some()
            || store.is_vote_outdated()
        {
            store.record_reach()?;
        }
        Ok((store, recovered))
    }

    /// Records this start of the process durably, and returns the recent starts. `committed` is the
    /// newest start that the log names.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if `promised` cannot be written, and [`StoreError::Poisoned`] after an
    /// earlier failure.
    pub fn record_start(
        &mut self,
        committed: Option<Start>,
        incarnation: Incarnation,
    ) -> Result<Vec<Start>, StoreError> {
        self.record(|promised| starts::add(&mut promised.starts, committed, incarnation))?;
        Ok(self.promised.starts.clone())
    }

    /// Adds an encoded entry, given in parts, that raft has accepted or appended. It replaces the
    /// entry at `index` and all later ones, and stays in memory at least until it is saved.
    ///
    /// # Panics
    ///
    /// If `index` is compacted, or would leave a gap after the last entry.
    pub fn stage(&mut self, index: Index, parts: &[&[u8]]) {
        assert!(
            self.base.index < index && index <= self.last_index().next(),
            "entry {index} staged behind {}",
            self.last_index()
        );
        if let Some(waiting) = &mut self.waiting {
            if waiting.found_disk_full {
                self.coverage.mark("entries arrive while a save waits for disk space");
            }
            waiting.make_way(index, &self.cache);
        }
        self.cache.put(index, parts);
        self.unsaved = Some(self.unsaved.map_or(index, |first| first.min(index)));
        self.cache.shrink(self.cache_bytes, self.first_kept());
    }

    /// Drops the saved entries up to `last` from memory. The next ones then reuse memory that is
    /// still in the processor's cache.
    pub fn evict(&mut self, last: Index) {
        self.cache.shrink(0, last.next().min(self.first_kept()));
        self.replay_cache.evict(last);
    }

    /// Starts a save, as one synced write of a batch. Its entries must be staged. After `Pending`,
    /// do not save anything until `poll_saved` returns its id. A save that needs the next segment
    /// is pending until that is ready. On a full disk this may take long, but nothing was promised
    /// yet, so the node need not stop.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the write or sync fails, [`StoreError::BatchTooLong`] if the entries
    /// exceed `BATCH_BODY_LEN_MAX`, and [`StoreError::Poisoned`] after an earlier failure.
    ///
    /// # Panics
    ///
    /// If another save is pending, if the entries differ from the staged ones, or if the save
    /// contradicts the log, for example by lowering the term.
    pub fn save(&mut self, save: &Save) -> Result<SaveStatus, StoreError> {
        self.ensure_not_poisoned()?;
        assert!(self.is_idle(), "a save while another is under way");
        self.wait()?;
        let first_index =
            save.entries.first().map_or(self.written_last().next(), |entry| entry.index);
        for (entry, index) in save.entries.iter().zip(first_index.0..) {
            assert_eq!(entry.index.0, index, "a save of entries that are not consecutive");
            let staged = self.cache.get(entry.index).expect("every entry of a save was staged");
            assert_eq!(
                EntryHeader::decode(staged).map(|header| header.meta(entry.index)),
                Ok(*entry),
                "another entry was staged"
            );
            assert_eq!(
                staged.len(),
                entry.encoded_len(),
                "entry {} is not one whole entry",
                entry.index
            );
        }
        let entries_len = save.entries.iter().map(EntryMeta::encoded_len).sum::<usize>() as u64;
        let is_too_long = u64::from(BATCH_BODY_LEN_MAX) < entries_len;
        if is_too_long || self.can_write_now(batch::padded_len(entries_len)) {
            self.write_save(save)?;
            return Ok(self.status_of_save());
        }
        let restaged = save
            .entries
            .last()
            .map(|last| last.index.next())
            .filter(|next| self.cache.last() >= Some(*next));
        self.waiting = Some(DeferredSave {
            save: save.clone(),
            entries_len,
            found_disk_full: self.no_space,
            replaced: None,
            restaged,
        });
        Ok(SaveStatus::Pending)
    }

    fn write_save(&mut self, save: &Save) -> Result<(), StoreError> {
        let first_index =
            save.entries.first().map_or(self.written_last().next(), |entry| entry.index);
        let fields = BatchFields {
            kind: BatchKind::Entries,
            first_index,
            last_entry_term: save.entries.last().map_or(self.terms.last(), |entry| entry.term),
            hard_state: save.hard_state,
            commit_index: save.commit_index,
        };
        self.step(|store| {
            store.put_batch(&fields, save.entries.len())?;
            let waited = store.waiting.take();
            if let Some(last) = save.entries.last() {
                let newer_staged = store.cache.last().is_some_and(|staged| last.index < staged);
                store.unsaved = match waited {
                    Some(waited) => waited.restaged,
                    None => newer_staged.then(|| last.index.next()),
                };
                store.syncing_from = Some(first_index);
            }
            store.sealed = save.entries.is_empty() && store.hard_state == save.hard_state;
            store.hard_state = save.hard_state;
            store.commit_index = save.commit_index;
            store.pending = Some(save.id);
            store.note_vote();
            Ok(())
        })?;
        if self.is_busy() && self.used <= SEGMENT_START_LEN + self.last_batch_len {
            self.coverage.mark("the first batch of a segment is not durable yet");
        }
        Ok(())
    }

    /// Returns whether the save that was just started is durable already, and then counts it as
    /// reported.
    fn status_of_save(&mut self) -> SaveStatus {
        self.saved.take().map_or(SaveStatus::Pending, |_| SaveStatus::Synced)
    }

    /// Whether `poll_saved` would report or start a save, even if no further request completed.
    pub fn has_save_to_poll(&self) -> bool {
        self.saved.is_some() || self.can_resume_save()
    }

    /// Whether a save that waits for the next segment could be written now: call `poll_saved`.
    pub fn can_resume_save(&self) -> bool {
        !self.poisoned
            && !self.is_busy()
            && self.waiting.is_some()
            && self.can_write_now(self.next_batch_len())
    }

    /// Returns whether `seal` should be called now. It appends an empty batch, which proves to
    /// recovery that the batch before it was synced. False if the log ends with such a batch
    /// already, or if none can be written now.
    pub fn needs_seal(&self) -> bool {
        !self.sealed
            && self.is_idle()
            && !self.poisoned
            && (!self.no_space || self.fits(batch::padded_len(0)))
    }

    /// Writes the seal, an empty batch that repeats the hard state, and waits for its sync. It
    /// proves that the batch before it was synced.
    ///
    /// Does nothing if the seal needs a new segment and the disk is full.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a write or sync fails, and [`StoreError::Poisoned`] after an earlier
    /// failure.
    ///
    /// # Panics
    ///
    /// If a save is pending.
    pub fn seal(&mut self) -> Result<(), StoreError> {
        let fields = self.empty_batch();
        if !self.ensure_writable(batch::padded_len(0))? {
            return Ok(());
        }
        self.step(|store| {
            assert!(store.is_idle(), "a seal while a save is under way");
            store.put_batch(&fields, 0)
        })?;
        self.wait()?;
        self.sealed = true;
        Ok(())
    }

    /// Returns whether `prepare_slice` is due: another step of creating and zero-filling the next
    /// segment file.
    pub fn needs_prepare(&self) -> bool {
        !self.is_busy()
            && !self.poisoned
            && self.spare.is_behind(self.used, self.current.header.size)
    }

    /// Whether the next `prepare_slice` starts a sync.
    fn prepare_will_sync(&self) -> bool {
        self.can_recycle() || !self.spare.is_filling()
    }

    /// Takes one step of preparing the next segment. A full disk is not a failure yet: see
    /// `no_space`.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be created, filled or synced, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn prepare_slice(&mut self) -> Result<(), StoreError> {
        if !self.needs_prepare() && !self.poisoned {
            return Ok(());
        }
        self.advance_spare(self.last_batch_len).map(drop)
    }

    /// Takes one step towards switching to the next segment, if the current one is
    /// full or damaged. Returns false if there is no need, or if the disk is full.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the segment or `promised` cannot be written, and
    /// [`StoreError::Poisoned`] after an earlier failure.
    pub fn segment_step(&mut self) -> Result<bool, StoreError> {
        Ok(self.needs_segment() && self.next_segment_step(self.next_batch_len())?)
    }

    /// Whether `segment_step` is due.
    pub fn needs_segment(&self) -> bool {
        let must_leave = !self.can_write_now(self.next_batch_len())
            || self.repairs.leaving == Some(self.current.header.name);
        must_leave && !self.is_busy()
    }

    /// Whether the disk was full when the next segment was last prepared. Refuse writes then: once
    /// the current segment is full too, saves have to wait.
    pub fn no_space(&self) -> bool {
        self.no_space || self.waits_for_space()
    }

    /// Returns the free disk space in bytes, including segments that wait to be recycled, if it is
    /// known.
    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.disk.free_bytes()? + self.free.total_len())
    }

    /// Whether a save waits for disk space.
    pub fn waits_for_space(&self) -> bool {
        self.waiting.as_ref().is_some_and(|waiting| waiting.found_disk_full)
    }

    /// Returns whether the written entry at `index` is known to have other bytes than `encoded`.
    /// It compares checksums, and reads nothing.
    pub fn differs(&self, index: Index, encoded: &[u8]) -> bool {
        let is_written =
            self.base.index < index && index <= self.written_last() && index < self.first_unsaved();
        is_written && self.places[self.position(index)].crc != crc32c::crc32c(encoded)
    }

    /// Moves the coverage marks hit since the last call to `out`.
    pub fn take_coverage(&mut self, out: &mut Vec<&'static str>) {
        self.coverage.take(out);
    }

    /// Returns the segment and the offset at which the last written batch ends.
    pub fn end(&self) -> (SegmentName, u64) {
        (self.current.header.name, self.used)
    }

    /// Length of the last batch, in bytes.
    pub fn last_batch_len(&self) -> u64 {
        self.last_batch_len
    }

    /// Duration of the synced write of the last batch, in microseconds.
    pub fn last_save_us(&self) -> u64 {
        self.last_save_us
    }

    /// Returns the count and size of the calls to the disk so far, and how long they have blocked.
    pub fn disk_usage(&self) -> DiskUsage {
        self.disk.usage()
    }

    /// Returns the index of the first entry that can be read. In an empty log, that is the next
    /// index.
    pub fn first_index(&self) -> Index {
        self.retained.first_index().unwrap_or(self.base.index.next())
    }

    /// Returns the index of the last entry, including staged ones.
    pub fn last_index(&self) -> Index {
        match self.unsaved {
            Some(_) => self.cache.last().unwrap_or(self.written_last()),
            None => self.written_last(),
        }
    }

    /// Returns the index of the last entry that was written to a segment.
    fn written_last(&self) -> Index {
        Index(self.base.index.0 + self.places.len() as u64)
    }

    /// Whether no save is under way.
    fn is_idle(&self) -> bool {
        self.pending.is_none() && self.waiting.is_none()
    }

    /// Returns the header fields of a batch without entries that repeats the current state.
    fn empty_batch(&self) -> BatchFields {
        BatchFields {
            kind: BatchKind::Entries,
            first_index: self.written_last().next(),
            last_entry_term: self.terms.last(),
            hard_state: self.hard_state,
            commit_index: self.commit_index,
        }
    }

    fn log_end(&self) -> LogEnd {
        LogEnd {
            base_index: self.base.index,
            last_index: self.written_last(),
            hard_state: self.hard_state,
        }
    }

    fn first_unsaved(&self) -> Index {
        self.unsaved.unwrap_or(Index(u64::MAX))
    }

    /// Returns the first entry that must stay in memory, because the disk may not have it yet.
    fn first_kept(&self) -> Index {
        self.syncing_from.map_or(self.first_unsaved(), |first| first.min(self.first_unsaved()))
    }

    /// Starts to write a batch into the current segment, which must have room for it. A batch that
    /// installs a snapshot is left to `follow_up`.
    fn put_batch(&mut self, fields: &BatchFields, entry_count: usize) -> Result<(), StoreError> {
        let source = DeferredSave::source(self.waiting.as_ref(), &self.cache);
        let last_index = Index(fields.first_index.0 + entry_count as u64 - 1);
        let body_len = batch::body_len(
            source.range(fields.first_index, last_index).map_or(0, <[u8]>::len) as u64,
        );
        let count = match u32::try_from(entry_count) {
            Ok(count) if body_len <= u64::from(BATCH_BODY_LEN_MAX) => count,
            _ => return Err(StoreError::BatchTooLong { len: body_len }),
        };
        let log_end = self.log_end();
        let admitted = log_end.check_next(fields, count);
        assert!(
            admitted.is_ok(),
            "a save that could not be opened again, {admitted:?}: {fields:?} with {count} entries \
             behind {log_end:?}"
        );

        let batch_len = batch::padded_len(body_len);
        assert!(self.can_write_now(batch_len), "a batch of {batch_len} bytes has no room");
        let name = self.current.header.name;
        if fields.kind == BatchKind::Base {
            self.unwritten_base = Some((self.used, *fields));
            self.reset_log(EntryId {
                index: fields.first_index.prev(),
                term: fields.last_entry_term,
            });
        } else {
            let entries = source
                .range(fields.first_index, last_index)
                .expect("they were staged, and are not saved yet");
            self.current.write_batch(self.used, fields, count, entries);
            self.expect(Job::Batch);
        }

        // Forget the entries that the batch replaces, and note where its own are.
        let covered = self.snapshots.newest().map_or(Index(0), |newest| newest.meta.last.index);
        for (replaced, index) in
            self.places.drain(self.position(fields.first_index)..).zip(fields.first_index.0..)
        {
            self.entry_bytes -= u64::from(replaced.len);
            self.below_snapshot_bytes -=
                if index <= covered.0 { u64::from(replaced.len) } else { 0 };
            self.loaded.clear();
        }
        self.terms.truncate(fields.first_index);
        let mut offset = self.used + batch::BATCH_HEADER_LEN as u64;
        let source = DeferredSave::source(self.waiting.as_ref(), &self.cache);
        for index in (fields.first_index.0..).take(entry_count) {
            let encoded = source.get(Index(index)).expect("it was staged, and is not saved yet");
            self.places.push_back(Place::new(name, offset, encoded));
            self.terms.push(
                Index(index),
                EntryHeader::decode(encoded).map_or(fields.last_entry_term, |header| header.term),
            );
            offset += encoded.len() as u64;
            self.entry_bytes += encoded.len() as u64;
        }
        self.used += batch_len;
        self.last_batch_len = batch_len;
        Ok(())
    }

    /// Returns whether a batch of this length fits into the rest of the current segment.
    fn fits(&self, batch_len: u64) -> bool {
        self.used + batch_len <= self.current.header.size
    }

    /// Whether a batch of this length can be written without another sync before it.
    fn can_write_now(&self, batch_len: u64) -> bool {
        self.fits(batch_len) && self.is_segment_recorded()
    }

    /// Returns whether both copies of the metadata file `promised` name the current segment. Until
    /// then, recovery may ignore it.
    fn is_segment_recorded(&self) -> bool {
        self.recorded.segment <= self.recorded.in_both()
    }

    /// Returns the batch length of the deferred save, or of an empty batch if there is none.
    fn next_batch_len(&self) -> u64 {
        batch::padded_len(self.waiting.as_ref().map_or(0, |waiting| waiting.entries_len))
    }

    /// Switches to the next segment if a batch of this length needs it, with as many steps as that
    /// takes. Returns false if the disk is full.
    fn ensure_writable(&mut self, batch_len: u64) -> Result<bool, StoreError> {
        while !self.can_write_now(batch_len) && self.next_segment_step(batch_len)? {}
        Ok(self.can_write_now(batch_len))
    }

    /// Takes the next step of switching to a new segment that can hold a batch of this length: it
    /// prepares the file, writes its header, or names it in the metadata file `promised`. Returns
    /// false if the disk is full.
    fn next_segment_step(&mut self, batch_len: u64) -> Result<bool, StoreError> {
        if !self.is_segment_recorded() {
            return self.record_step().map(|()| true);
        }
        let name = self.spare.name;
        self.step(|store| {
            let capacity = store.next_segment_capacity(batch_len);
            store.spare.reserve(&mut *store.disk, capacity).map_err(io_error(name, "preparing"))
        })?;
        if self.spare.is_ready() {
            return self.step(|store| {
                store.roll();
                Ok(true)
            });
        }
        // A save waits, so the file is only allocated, and not filled with zeros.
        while !self.prepare_will_sync() {
            if !self.advance_spare(batch_len.max(LONG_BATCH_LEN))? {
                return Ok(false);
            }
        }
        self.advance_spare(batch_len)
    }

    /// Returns the capacity that the next segment should have, if this batch does not fit into the
    /// current one. A new segment costs five syncs, so a slow follower must not need one for every
    /// batch.
    fn next_segment_capacity(&self, batch_len: u64) -> u64 {
        let long_len = (LONG_SEGMENT_FACTOR * self.segment_len.max(batch_len)).min(SEGMENT_LEN_MAX)
            - SEGMENT_START_LEN;
        let is_worth_it = HUGE_BATCH_LEN.min(self.segment_len) < batch_len
            && !self.spare.is_ready_for(batch_len)
            && self.disk.free_bytes().is_none_or(|free| LONG_SEGMENTS_FREE_MIN * long_len < free);
        if is_worth_it { long_len } else { batch_len }
    }

    /// Whether a free segment can become the next one now.
    fn can_recycle(&self) -> bool {
        self.free.count() > 0 && self.spare.is_replaceable(self.segment_len)
    }

    /// Takes one step of preparing the next segment. Returns false if the disk is full.
    fn advance_spare(&mut self, batch_len: u64) -> Result<bool, StoreError> {
        self.step(|store| {
            let kind = if store.prepare_will_sync() { DiskCall::Sync } else { DiskCall::Write };
            let started = if store.can_recycle() {
                store.coverage.mark("a segment is recycled");
                store.spare.recycle(&mut *store.disk, &mut store.free)
            } else {
                store.spare.prepare_slice(&mut *store.disk, batch_len)
            };
            store.expect(Job::Spare(kind));
            if store.is_busy() { Ok(()) } else { store.note_space(started) }
        })?;
        Ok(self.is_busy() || !self.no_space)
    }

    /// Takes the result of a step of preparing the next segment. A full disk is no error, but sets
    /// `no_space`.
    fn note_space(&mut self, result: io::Result<()>) -> Result<(), StoreError> {
        self.no_space = result.as_ref().is_err_and(is_no_space);
        if let Some(waiting) = &mut self.waiting {
            waiting.found_disk_full |= self.no_space;
        }
        if self.no_space { Ok(()) } else { result.map_err(io_error(self.spare.name, "preparing")) }
    }

    /// Starts to switch to the next segment, which must be ready. The metadata file `promised` must
    /// name that segment before another batch is written.
    fn roll(&mut self) {
        let salt = Salt::derive(self.identity.disk_id, self.promised.sequence);
        self.current = self.spare.begin(self.identity.cluster_id, salt, &self.empty_batch());
        self.expect_sync(&self.current.header.name.path(), "write or sync");
        self.spare = Spare::after(&self.current.header, self.segment_len);
        self.no_space = false;
        self.used = SEGMENT_START_LEN;
        let segment = self.current.header;
        let offset = self.used;
        self.recorded.segment = self.change_record(|promised| {
            promised.segment = segment;
            promised.offset = offset;
        });
    }

    /// The position of an entry in `places`.
    fn position(&self, index: Index) -> usize {
        usize::try_from(index.0 - self.base.index.0 - 1).expect("a position in a queue in memory")
    }

    fn ensure_not_poisoned(&self) -> Result<(), StoreError> {
        if self.poisoned { Err(StoreError::Poisoned) } else { Ok(()) }
    }

    /// Runs `act` unless the store is poisoned, and poisons the store if `act` fails.
    fn poison_on_error<T>(
        &mut self,
        act: impl FnOnce(&mut Store) -> Result<T, StoreError>,
    ) -> Result<T, StoreError> {
        self.ensure_not_poisoned()?;
        let result = act(self);
        if result.is_err() {
            self.poisoned = true;
            self.loaded.clear();
        }
        result
    }
}

fn io_error(segment: SegmentName, what: &'static str) -> impl Fn(io::Error) -> StoreError {
    move |source| StoreError::Io { file: segment.path(), what, source }
}
