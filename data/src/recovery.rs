//! Opens a log: what a crash can leave, what is damage, and what must be on disk before raft
//! starts.
//!
//! Saves are synced one after the other, so a crash can damage only the last batch. It may be
//! there, missing, or any mixture of its sectors. Hence, if a batch has a wrong checksum:
//!
//! - and there is valid data after it, it *had* been synced: this is damage. The node refuses to
//!   start and names file and offset (exit 65). Cutting the log there would drop entries that this
//!   node has acknowledged, and the next leader might be elected without them.
//! - and there is nothing after it, its sync never returned, so nothing was promised. It is cut
//!   off, and overwritten with zeros.
//!
//! In a recycled segment only the valid header of a later batch is such a proof, since old bytes
//! follow every batch. A missing end mark is treated like a bad batch.
//!
//! **The remaining risk.** In the second case the last batch may have been synced and acknowledged
//! after all: if it was damaged after the node had crashed and before its seal was written, it is
//! dropped like a torn one. The seal is an empty batch, written once the log has become idle,
//! and at a clean stop; as valid data after the batch it proves the sync. Under load the next batch
//! does. If the last batch and everything after it are damaged together, nothing is left as proof
//! either.
//!
//! Then the last valid batch is written again in place and synced, and so are the directories,
//! before anything is returned. What was just read may have come from the page cache of a system
//! whose last sync had failed, and no vote or acknowledgement may depend on that. If another crash
//! interrupts this, the next recovery repeats it.
//!
//! **Where the log begins.** At entry 1, after a base batch, or, after compaction, with the oldest
//! segment. In the last case the term of the entry before the first is unknown, unless a snapshot
//! ends there. Then the first entry itself becomes the base, since its own term is known. If a
//! later batch has replaced even the first entries of the oldest segment, the log begins with that
//! batch.
//!
//! **The newest snapshot** must fit to the log. If the log has the snapshot's last entry, both
//! belong together; older entries are kept for slow followers. If it does not, a crash came after
//! the snapshot had got its name and before the base batch, and the snapshot is installed now. If
//! the log begins after the snapshot's end, entries are missing: damage. Only the header of the
//! snapshot is read here. Its chunks are verified while they are loaded, before raft starts.
//!
//! **A protected log** knows how far it reached, and survives damage: see `protected`. The rules
//! for bad batches above are those of the other logs.

mod protected;

use std::collections::VecDeque;
use std::io;

pub(crate) use protected::recover as recover_protected;
use raft::{ClusterId, CoverageMarks, EntryId, EntryMeta, HardState, Index, Term};

use crate::directory::identity::Identity;
use crate::directory::promised::Promised;
use crate::directory::replacement::NEW;
use crate::disk::garbage::TEMPORARY;
use crate::disk::{Disk, File, is_zero_from, read_all, write_zeros};
use crate::error::{Damage, Inconsistency, OpenError};
use crate::limits::{SEGMENT_LEN_MAX, SEGMENT_LEN_MIN};
use crate::log::batch::{
    self, BadTail, BatchFields, BatchHeader, BatchKind, LogEnd, SegmentBatches, read_batches,
};
use crate::log::free_segments::{FreeSegments, without_suffix};
use crate::log::salt::Salt;
use crate::log::segment::{
    HeaderError, LOG_DIR, Place, SEGMENT_HEADER_LEN, Segment, SegmentHeader, SegmentName,
    next_segment_len,
};
use crate::log::spare::Spare;
use crate::snapshot::files::{self, SnapshotFiles, Snapshots};
use crate::snapshot::{SnapshotInfo, SnapshotMeta};
use crate::store::{Notice, Repairs};

/// What raft starts from.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    pub hard_state: HardState,
    /// Entries up to here are committed; later ones may be, too.
    pub commit_index: Index,
    /// The newest snapshot. The log has its last entry, or begins right after it.
    pub snapshot: Option<SnapshotInfo>,
    /// The entry before the first in `entries`: `i0/t0` if nothing was compacted.
    pub base: EntryId,
    /// The log. Entries up to the snapshot's end are kept for slow followers.
    pub entries: Vec<EntryMeta>,
    /// Cluster time of the last entry, in milliseconds.
    pub last_time_ms: u64,
}

impl Recovered {
    /// The state after the snapshot is installed. The term does not decrease, and a vote counts
    /// only in its own term.
    pub(crate) fn installed(self, last: EntryId, time_ms: u64) -> Recovered {
        let HardState { term, voted_for } = self.hard_state;
        let hard_state = HardState {
            term: term.max(last.term),
            voted_for: voted_for.filter(|_| last.term <= term),
        };
        Recovered {
            hard_state,
            commit_index: last.index,
            base: last,
            entries: Vec::new(),
            last_time_ms: time_ms,
            ..self
        }
    }
}

/// What a store starts from.
pub(crate) struct Recovery {
    pub(crate) recovered: Recovered,
    pub(crate) places: VecDeque<Place>,
    pub(crate) sealed: bool,
    /// The first existing segment.
    pub(crate) oldest: SegmentName,
    pub(crate) current: Segment,
    /// Offset of the next batch in it.
    pub(crate) used: u64,
    pub(crate) spare: Spare,
    pub(crate) free: FreeSegments,
    pub(crate) snapshots: Snapshots,
    /// Whether the newest snapshot, if there is one, ends in this log. Otherwise it must be
    /// installed.
    pub(crate) holds_snapshot: bool,
    pub(crate) coverage: CoverageMarks,
    pub(crate) promised: Option<Promised>,
    pub(crate) repairs: Repairs,
}

/// Reads the log like an opening store, but changes nothing. Returns what `kvnode run` would start
/// from. Fails if entries are missing.
pub fn verify(disk: &mut dyn Disk, identity: &Identity) -> Result<Recovered, OpenError> {
    if let Some(promised) = Promised::read(disk, identity)? {
        return protected::verify(disk, &promised);
    }
    let Survey { log, found, holds_snapshot, .. } = survey(disk, identity.cluster_id)?;
    open_spare(disk, identity.cluster_id, log.last.name.next(), 0)?;
    let (recovered, _) = log.replay.into_recovered(found.newest);
    let Some(SnapshotInfo { meta: SnapshotMeta { last, time_ms }, .. }) = recovered.snapshot else {
        return Ok(recovered);
    };
    files::load(disk, identity.cluster_id, last, |_, _| {})?;
    Ok(if holds_snapshot { recovered } else { recovered.installed(last, time_ms) })
}

/// Repairs the end of the log and makes it durable. New segments get the length `segment_len`.
pub(crate) fn recover(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    segment_len: u64,
) -> Result<Recovery, OpenError> {
    let Survey { log, found, holds_snapshot } = survey(disk, cluster_id)?;
    let LogSurvey { replay, oldest, last: LastBatch { name, size, salt, offset, bytes }, torn } =
        log;
    let mut spare = open_spare(disk, cluster_id, name.next(), next_segment_len(segment_len, size))?;
    // The survey has read only its header. Verify the newest snapshot before deleting an older one
    // or replacing the log by it. Otherwise a damaged snapshot would be noticed only after the rest
    // of this copy was destroyed.
    if let Some(newest) = found.newest
        && (!holds_snapshot || torn.is_some() || found.has_usable_leftover())
    {
        files::load(disk, cluster_id, newest.meta.last, |_, _| {})?;
    }

    let mut coverage = CoverageMarks::default();
    let mut repairs = Repairs::default();
    if let Some(torn) = &torn {
        repairs.notices.push(Notice::TailCut { segment: torn.name, offset: torn.from });
        coverage.mark("a torn batch is truncated at start");
    }
    found.mark(&mut coverage);
    // Nothing was written so far. The following steps keep all promises, and can be repeated if a
    // crash interrupts them.
    if let Some(Torn { name, from, to }) = torn {
        let file = open(disk, name)?;
        write_zeros(&*file, from, to).and_then(|()| file.sync()).map_err(io_error(name))?;
    }
    let file = open(disk, name)?;
    let used = offset + bytes.len() as u64;
    let bytes = [&bytes, salt.end_mark(size - used)].concat();
    file.write_at(offset, &bytes).and_then(|()| file.sync()).map_err(io_error(name))?;
    if spare.is_filled() {
        // The last process may have failed to sync the name of a recycled file, this header, or the
        // next file.
        disk.sync_dir(LOG_DIR).map_err(io_error(spare.segment.name))?;
        spare.make_ready(disk, cluster_id, 0).map_err(io_error(name.next()))?;
    }
    remove_garbage(disk)?;
    disk.sync_dir(LOG_DIR)
        .and_then(|()| disk.sync_dir(""))
        .map_err(|source| OpenError::Io { file: LOG_DIR.to_owned(), source })?;
    let free = FreeSegments::open(disk, segment_len)
        .map_err(|source| OpenError::Io { file: LOG_DIR.to_owned(), source })?;
    let newest = found.newest;
    let snapshots = Snapshots::open(disk, cluster_id, found)?;
    let sealed = replay.sealed;
    let (recovered, places) = replay.into_recovered(newest);
    let current = Segment { name, size, salt, file };
    Ok(Recovery {
        recovered,
        places,
        sealed,
        oldest,
        current,
        used,
        spare,
        free,
        snapshots,
        holds_snapshot,
        coverage,
        promised: None,
        repairs,
    })
}

/// Deletes the remains of segments that were being freed, and those of an interrupted replacement.
fn remove_garbage(disk: &mut dyn Disk) -> Result<(), OpenError> {
    let is_garbage = |name: &String| {
        name.strip_suffix(TEMPORARY)
            .or(name.strip_suffix(NEW))
            .map(without_suffix)
            .and_then(SegmentName::parse)
            .is_some()
    };
    let names =
        disk.list(LOG_DIR).map_err(|source| OpenError::Io { file: LOG_DIR.to_owned(), source })?;
    for path in names.iter().filter(|name| is_garbage(name)).map(|name| format!("{LOG_DIR}/{name}"))
    {
        disk.remove(&path).map_err(|source| OpenError::Io { file: path, source })?;
    }
    Ok(())
}

/// What [`survey`] has read, before anything is written.
struct Survey {
    log: LogSurvey,
    found: SnapshotFiles,
    holds_snapshot: bool,
}

/// Reads and checks the whole log, and the header of the newest snapshot: the slow part of opening
/// a store. It changes nothing.
fn survey(disk: &mut dyn Disk, cluster_id: ClusterId) -> Result<Survey, OpenError> {
    let found = files::survey(disk, cluster_id)?;
    let mut log = survey_log(disk, cluster_id)?;
    let holds_snapshot =
        log.replay.settle_base(found.newest.map(|newest| newest.meta.last), log.oldest)?;
    Ok(Survey { log, found, holds_snapshot })
}

/// The log, and what must be repaired.
struct LogSurvey {
    replay: Replay,
    oldest: SegmentName,
    last: LastBatch,
    torn: Option<Torn>,
}

/// The last valid batch.
struct LastBatch {
    name: SegmentName,
    /// Of its segment.
    size: u64,
    salt: Salt,
    offset: u64,
    bytes: Vec<u8>,
}

/// The bytes of a batch whose sync never returned.
struct Torn {
    name: SegmentName,
    from: u64,
    to: u64,
}

fn survey_log(disk: &mut dyn Disk, cluster_id: ClusterId) -> Result<LogSurvey, OpenError> {
    let (oldest, names) = segments(disk)?;
    // One buffer for all: once glibc has freed a large one, it keeps the memory of later ones.
    let mut bytes = Vec::new();
    let last_used = last_used(disk, oldest, &names, &mut bytes)?;
    let (mut replay, mut last, mut torn) = (Replay::new(oldest == SegmentName::FIRST), None, None);
    for name in names.into_iter().take_while(|name| *name <= last_used) {
        let file = open(disk, name)?;
        read(name, &*file, &mut bytes)?;
        let SegmentHeader { size, salt, .. } = SegmentHeader::decode(&bytes, cluster_id, name)
            .map_err(|error| header_error(name, error, bytes.len() as u64))?;
        bytes.truncate(to_usize(size));
        let SegmentBatches { batches, end, bad } = read_batches(&bytes, cluster_id, name);
        for (offset, header) in &batches {
            let batch = batch_bytes(&bytes, *offset, header);
            replay
                .batch(name, *offset, header, batch)
                .map_err(|nonsense| corrupt(name, *offset, Damage::Inconsistency(nonsense)))?;
        }
        let behind = (name < last_used).then_some((last_used, SEGMENT_HEADER_LEN as u64));
        if let Some(BadTail { damage: batch, next_offset, written_end, .. }) = bad {
            if let Some((next, next_offset)) = next_offset.map(|offset| (name, offset)).or(behind) {
                return Err(corrupt(name, end, Damage::Batch { batch, next, next_offset }));
            }
            torn = Some(Torn { name, from: end, to: written_end });
        }
        match batches.last() {
            Some((offset, header)) => {
                last = Some(LastBatch {
                    name,
                    size,
                    salt,
                    offset: *offset,
                    bytes: batch_bytes(&bytes, *offset, header).to_vec(),
                });
            }
            None if behind.is_some() => return Err(corrupt(name, end, Damage::Empty)),
            None => {}
        }
    }
    let last = last.ok_or(no_batch(oldest))?;
    Ok(LogSurvey { replay, oldest, last, torn })
}

/// All segments, in order.
fn list_segments(disk: &mut dyn Disk) -> Result<Vec<SegmentName>, OpenError> {
    let names = match disk.list(LOG_DIR) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        other => other.map_err(|source| OpenError::Io { file: LOG_DIR.to_owned(), source })?,
    };
    let mut names: Vec<SegmentName> =
        names.iter().filter_map(|name| SegmentName::parse(name)).collect();
    names.sort_unstable();
    Ok(names)
}

/// The first segment, and all segments in order. Fails if one is missing.
fn segments(disk: &mut dyn Disk) -> Result<(SegmentName, Vec<SegmentName>), OpenError> {
    let names = list_segments(disk)?;
    let Some(oldest) = names.first().copied() else {
        return Err(corrupt(SegmentName::FIRST, 0, Damage::Missing));
    };
    match names.windows(2).find(|pair| pair[0].next() != pair[1]) {
        Some(gap) => Err(corrupt(gap[0].next(), 0, Damage::Missing)),
        None => Ok((oldest, names)),
    }
}

/// The last segment in which a batch was started. After it come the spare segment and, if that is
/// complete, one more empty file.
fn last_used(
    disk: &mut dyn Disk,
    oldest: SegmentName,
    names: &[SegmentName],
    bytes: &mut Vec<u8>,
) -> Result<SegmentName, OpenError> {
    let mut unused = 0;
    let mut last_len = 0;
    for name in names.iter().rev() {
        let file = open(disk, *name)?;
        let file_len = file_len(*name, &*file)?;
        if is_unused(&*file, bytes).map_err(io_error(*name))? {
            unused += 1;
            last_len = if unused == 1 { file_len } else { last_len };
            continue;
        }
        return match unused {
            0 => Err(corrupt(name.next(), 0, Damage::Missing)),
            1 => Ok(*name),
            2 if last_len == 0 => Ok(*name),
            // A spare segment is prepared only once the segment before it has a batch.
            _ => Err(corrupt(name.next(), SEGMENT_HEADER_LEN as u64, Damage::Empty)),
        };
    }
    Err(no_batch(oldest))
}

/// Whether no batch was started in this segment.
fn is_unused(file: &dyn File, bytes: &mut Vec<u8>) -> io::Result<bool> {
    read_all(file, SEGMENT_LEN_MIN, bytes)?;
    if SegmentHeader::salted_seed(bytes).is_none() {
        return is_zero_from(file, SEGMENT_HEADER_LEN as u64);
    }
    // The beginning usually shows that a segment is used. Only all of it can show that it is not.
    if batch::written_len(bytes) == SEGMENT_HEADER_LEN {
        read_all(file, SEGMENT_LEN_MAX, bytes)?;
    }
    Ok(batch::written_len(bytes) == SEGMENT_HEADER_LEN)
}

/// The log has no valid batch. A finished `init` has synced one, and compaction keeps one, so this
/// is damage.
fn no_batch(oldest: SegmentName) -> OpenError {
    match oldest.prev() {
        Some(before) => corrupt(before, 0, Damage::Missing),
        None => corrupt(oldest, SEGMENT_HEADER_LEN as u64, Damage::NoBatch),
    }
}

/// The segment after the last batch: complete, or still to be prepared.
fn open_spare(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    name: SegmentName,
    segment_len: u64,
) -> Result<Spare, OpenError> {
    let file = open(disk, name)?;
    let file_len = file_len(name, &*file)?;
    let mut head = [0; SEGMENT_HEADER_LEN];
    let read = file.read_at(0, &mut head).map_err(io_error(name))?;
    let error = match SegmentHeader::decode_head(&head[..read], file_len, cluster_id, name) {
        Ok(SegmentHeader { size, salt, .. })
            if is_zero_from(&*file, size).map_err(io_error(name))? =>
        {
            return Ok(Spare::found(Segment { name, size, salt, file }));
        }
        Ok(SegmentHeader { size, .. }) => HeaderError::Damaged(Damage::Length { expected: size }),
        Err(error) => error,
    };
    // The next file is created after the header is on disk, and the header is written after the
    // zeros. The segment has no batch, so a crash in between loses nothing. If the file is longer
    // than its header says, it was being extended for a longer batch.
    let complete = match disk.open(&name.next().path()) {
        Ok(_) => true,
        Err(error) if error.kind() == io::ErrorKind::NotFound => false,
        Err(error) => return Err(io_error(name.next())(error)),
    };
    match error {
        HeaderError::Damaged(Damage::SegmentHeader) if !complete => {}
        HeaderError::Damaged(Damage::Length { expected }) if !complete && expected < file_len => {}
        error => return Err(header_error(name, error, file_len)),
    }
    // Files are never shortened.
    Ok(Spare::unfinished(name, segment_len.max(file_len.next_multiple_of(SEGMENT_LEN_MIN)), file))
}

/// Rebuilds the log from its batches.
struct Replay {
    begin: LogStart,
    hard_state: HardState,
    commit_index: Index,
    entries: Vec<EntryMeta>,
    places: VecDeque<Place>,
    last_time_ms: u64,
    sealed: bool,
}

/// Where the log begins, as far as it is known.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum LogStart {
    /// After this entry: at the start of the log, or at a base batch.
    After(EntryId),
    /// Earlier segments were deleted. Nothing was read yet.
    Unknown,
    /// Earlier segments were deleted. The first remaining batch begins after this index, whose term
    /// may be known.
    Truncated(Index, Option<Term>),
}

impl LogStart {
    fn base_index(&self) -> Index {
        match self {
            LogStart::After(base) => base.index,
            LogStart::Unknown => Index(0),
            LogStart::Truncated(index, _) => *index,
        }
    }

    fn base_term(&self) -> Option<Term> {
        match self {
            LogStart::After(base) => Some(base.term),
            LogStart::Unknown => None,
            LogStart::Truncated(_, term) => *term,
        }
    }
}

impl Replay {
    fn new(from_entry_1: bool) -> Replay {
        let begin =
            if from_entry_1 { LogStart::After(EntryId::default()) } else { LogStart::Unknown };
        let (hard_state, commit_index) = (HardState::default(), Index(0));
        Replay {
            begin,
            hard_state,
            commit_index,
            entries: Vec::new(),
            places: VecDeque::new(),
            last_time_ms: 0,
            sealed: false,
        }
    }

    /// The result for raft. The log may be long, so it is moved, not copied.
    fn into_recovered(self, snapshot: Option<SnapshotInfo>) -> (Recovered, VecDeque<Place>) {
        let last_index = self.log_end().last_index;
        let base = EntryId {
            index: self.begin.base_index(),
            term: self.begin.base_term().unwrap_or_default(),
        };
        let Replay { hard_state, commit_index, entries, places, last_time_ms, .. } = self;
        let meta = snapshot.map_or(SnapshotMeta::default(), |snapshot| snapshot.meta);
        // A snapshot covers only committed entries.
        let commit_index = commit_index.max(meta.last.index).min(last_index);
        let last_time_ms = if last_index == meta.last.index { meta.time_ms } else { last_time_ms };
        (Recovered { hard_state, commit_index, snapshot, base, entries, last_time_ms }, places)
    }

    /// Determines where the log begins, once all of it is read. Returns whether the newest snapshot
    /// ends in it.
    fn settle_base(
        &mut self,
        snapshot: Option<EntryId>,
        oldest: SegmentName,
    ) -> Result<bool, OpenError> {
        let (base_index, covered) =
            (self.begin.base_index(), snapshot.map_or(Index(0), |last| last.index));
        if covered < base_index {
            return Err(corrupt(oldest, 0, Damage::Hole { first: base_index.next(), snapshot }));
        }
        let Some(last) = snapshot else { return Ok(true) };
        if self.begin.base_term().is_none() {
            if base_index == last.index {
                self.begin = LogStart::Truncated(base_index, Some(last.term));
            } else if let (Some(entry), Some(_)) =
                (self.entries.first().copied(), self.places.pop_front())
            {
                self.entries.remove(0);
                self.begin = LogStart::Truncated(entry.index, Some(entry.term));
            }
        }
        let held = match last.index.0.checked_sub(self.begin.base_index().0) {
            Some(0) => self.begin.base_term(),
            Some(count) => self.entries.get(to_usize(count - 1)).map(|entry| entry.term),
            None => None,
        };
        Ok(held == Some(last.term) && last.term <= self.hard_state.term)
    }

    fn log_end(&self) -> LogEnd {
        let last_index = Index(self.begin.base_index().0 + self.entries.len() as u64);
        // Deleted entries may have been replaced later, so only a certain beginning is a limit.
        let base_index = if let LogStart::After(base) = self.begin { base.index } else { Index(0) };
        LogEnd { base_index, last_index, hard_state: self.hard_state }
    }

    fn last_entry_term(&self) -> Term {
        self.entries.last().map_or(self.begin.base_term().unwrap_or_default(), |entry| entry.term)
    }

    fn batch(
        &mut self,
        segment: SegmentName,
        offset: u64,
        header: &BatchHeader,
        bytes: &[u8],
    ) -> Result<(), Inconsistency> {
        let BatchHeader {
            kind,
            first_index,
            last_entry_term,
            hard_state,
            commit_index,
            entry_count,
            ..
        } = *header;
        if self.begin == LogStart::Unknown {
            self.begin = LogStart::Truncated(
                first_index.prev(),
                (entry_count == 0).then_some(last_entry_term),
            );
        }
        self.log_end().check_next(
            &BatchFields { kind, first_index, last_entry_term, hard_state, commit_index },
            entry_count,
        )?;
        let before = first_index.prev();
        let kept = match kind {
            BatchKind::Base => {
                self.begin = LogStart::After(EntryId { index: before, term: last_entry_term });
                0
            }
            BatchKind::Entries if before < self.begin.base_index() => {
                self.begin = LogStart::Truncated(before, None);
                0
            }
            BatchKind::Entries => to_usize(before.0 - self.begin.base_index().0),
        };
        self.entries.truncate(kept);
        self.places.truncate(kept);
        let body_offset = offset + batch::BATCH_HEADER_LEN as u64;
        for (index, entry) in
            (first_index.0..).zip(batch::entries(header, &bytes[batch::BATCH_HEADER_LEN..])?)
        {
            if entry.header.term < self.last_entry_term() {
                return Err(Inconsistency::EntryTermFell);
            }
            self.entries.push(entry.header.meta(Index(index)));
            self.places.push_back(Place::new(
                segment,
                body_offset + entry.offset as u64,
                entry.encoded,
            ));
            self.last_time_ms = entry.header.time_ms;
        }
        if self.last_entry_term() != last_entry_term {
            return Err(Inconsistency::Entries);
        }
        self.sealed =
            kind == BatchKind::Entries && entry_count == 0 && hard_state == self.hard_state;
        self.hard_state = hard_state;
        self.commit_index = commit_index;
        Ok(())
    }
}

fn open(disk: &mut dyn Disk, name: SegmentName) -> Result<Box<dyn File>, OpenError> {
    disk.open(&name.path()).map_err(io_error(name))
}

fn read(name: SegmentName, file: &dyn File, bytes: &mut Vec<u8>) -> Result<(), OpenError> {
    file_len(name, file)?;
    read_all(file, SEGMENT_LEN_MAX, bytes).map_err(io_error(name))
}

/// The length of a segment's file, without trailing zeros beyond the largest possible segment.
fn file_len(name: SegmentName, file: &dyn File) -> Result<u64, OpenError> {
    let file_len = file.size().map_err(io_error(name))?;
    if SEGMENT_LEN_MAX < file_len && !is_zero_from(file, SEGMENT_LEN_MAX).map_err(io_error(name))? {
        return Err(corrupt(name, SEGMENT_LEN_MAX, Damage::Length { expected: SEGMENT_LEN_MAX }));
    }
    Ok(file_len.min(SEGMENT_LEN_MAX))
}

fn header_error(segment: SegmentName, error: HeaderError, file_len: u64) -> OpenError {
    match error {
        HeaderError::Version(version) => OpenError::Version { segment, version },
        HeaderError::Damaged(Damage::Length { expected }) => {
            corrupt(segment, expected.min(file_len), Damage::Length { expected })
        }
        HeaderError::Damaged(damage) => corrupt(segment, 0, damage),
    }
}

fn corrupt(segment: SegmentName, offset: u64, damage: Damage) -> OpenError {
    OpenError::Corrupt { segment, offset, damage }
}

fn io_error(segment: SegmentName) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Io { file: segment.path(), source }
}

fn batch_bytes<'a>(segment: &'a [u8], offset: u64, header: &BatchHeader) -> &'a [u8] {
    &segment[to_usize(offset)..][..batch::BATCH_HEADER_LEN + header.body_len as usize]
}

/// For offsets and lengths within data in memory.
fn to_usize(number: u64) -> usize {
    usize::try_from(number).expect("it is within what is in memory")
}

#[cfg(test)]
mod tests;
