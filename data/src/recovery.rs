//! Recovers a log at start: tells torn writes from damage, and makes the result durable before raft
//! sees it.
//!
//! Saves are synced one after the other, so a crash can damage only the last batch. It may be
//! there, missing, or any mixture of its sectors. `promised` names the last segment, and an offset
//! there that its batches reach.
//!
//! | found | it is | then |
//! |---|---|---|
//! | bad bytes beyond that offset, and no batch after them | a torn write | they are cut off |
//! | anything in later segments | unused | they are prepared again |
//! | other damage, but an intact snapshot and the intact batches make the whole log | harmless | it is skipped, and the running store repairs it |
//! | any other damage | a loss | the files are set aside, and the log begins anew, with a floor |
//!
//! **The floor** is the last entry that `promised` or a later header names. If the end of the log
//! is destroyed and the stop was not clean, the log may have had any entry of the node's term. One
//! write of `promised` sets the floor and switches to the new log, so a crash leaves the old log or
//! both.
//!
//! Nothing that was acknowledged is written again. Instead the last segment is synced first, and
//! then read from the disk itself.
//!
//! **The remaining risk.** The offset in `promised` lags behind the log. If the last batches beyond
//! it are destroyed between a crash and the next start, they are cut off like a torn write,
//! although they may have been acknowledged.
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
//! the log begins after the snapshot's end, entries are missing: damage.

mod replay;

use std::collections::VecDeque;
use std::io;

use raft::{CoverageMarks, EntryId, EntryMeta, HardState, Index};
use replay::{LogStart, Replay};

use crate::directory::identity::Identity;
use crate::directory::promised::{PROMISED, Promised};
use crate::directory::replacement::NEW;
use crate::disk::garbage::TEMPORARY;
use crate::disk::{Disk, is_lost, salvage};
use crate::error::{BatchDamage, Damage, Missing, OpenError};
use crate::limits::{BLOCK_LEN, SEGMENT_LEN_MAX};
use crate::log::batch::{self, BatchFields, BatchHeader, SegmentBatches, read_batches};
use crate::log::free_segments::{FreeSegments, without_suffix};
use crate::log::replay_cache::ReplayCache;
use crate::log::salt::Salt;
use crate::log::segment::{
    HeaderError, LOG_DIR, Place, SEGMENT_HEADER_LEN, Segment, SegmentHeader, SegmentName,
    list_segments,
};
use crate::log::spare::Spare;
use crate::snapshot::files::{self, DAMAGED, SnapshotFiles, SnapshotLoader, Snapshots, open_error};
use crate::snapshot::{SNAPSHOT_DIR, SnapshotInfo, snapshot_path};
use crate::store::{Notice, Repairs};

/// The persistent state that was found on disk, from which raft starts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Recovered {
    pub hard_state: HardState,
    /// The highest index that is known to be committed. Later entries may be committed, too.
    pub commit_index: Index,
    /// The newest snapshot. The log has its last entry, or begins right after it.
    pub snapshot: Option<SnapshotInfo>,
    /// The entry before the first in `entries`: `i0/t0` if nothing was compacted.
    pub base: EntryId,
    /// The metadata of all entries in the log. Entries up to the snapshot's end are kept for slow
    /// followers.
    pub entries: Vec<EntryMeta>,
    /// Cluster time of the last entry, in milliseconds.
    pub last_time_ms: u64,
}

impl Recovered {
    /// Returns this state with its log replaced by a snapshot that ends with `last`. The term does
    /// not decrease, and a vote counts only in its own term.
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

/// The result of recovering a data directory, from which a `Store` is built.
pub(crate) struct Recovery {
    pub(crate) recovered: Recovered,
    pub(crate) places: VecDeque<Place>,
    pub(crate) replay_cache: ReplayCache,
    pub(crate) sealed: bool,
    /// The first existing segment.
    pub(crate) oldest: SegmentName,
    pub(crate) current: Segment,
    /// The offset of the next batch in the current segment.
    pub(crate) used: u64,
    pub(crate) spare: Spare,
    pub(crate) free: FreeSegments,
    pub(crate) snapshots: Snapshots,
    /// Whether the log contains the last entry of the newest snapshot, or begins right after it.
    /// Also true without a snapshot. If false, the snapshot must replace the log.
    pub(crate) holds_snapshot: bool,
    pub(crate) coverage: CoverageMarks,
    pub(crate) promised: Promised,
    pub(crate) repairs: Repairs,
}

/// Reads and checks the log without changing anything, and returns the state that `kvnode run`
/// would start from.
///
/// # Errors
///
/// [`OpenError::Lost`] if entries are missing. It also fails if both files of `promised` are
/// damaged, if a file has an unknown format version, or if the disk fails.
pub fn verify(disk: &mut dyn Disk, identity: &Identity) -> Result<Recovered, OpenError> {
    let promised = &Promised::read(disk, identity)?;
    let Survey { log, found, holds_snapshot, loss, .. } = survey(disk, promised, 0, &mut ())?;
    let (recovered, _) = log.replay.into_recovered(found.newest);
    let meta = found.newest.unwrap_or_default().meta;
    let recovered =
        if holds_snapshot { recovered } else { recovered.installed(meta.last, meta.time_ms) };
    let last = recovered.entries.last().map_or(recovered.base, |entry| entry.id());
    let earlier = promised.floor.map(|floor| Loss {
        damage: format!("{LOG_DIR}: it was damaged, and is not refilled yet"),
        first: last.index.next(),
        floor,
    });
    if let Some(loss) = loss {
        loss.check(meta.last)?;
    }
    if let Some(loss) = earlier {
        loss.check(last)?;
    }
    Ok(recovered)
}

/// Repairs the end of the log and makes it durable. New segments get the length `segment_len`.
/// The snapshot goes to `loader`, and up to `replay_bytes` of the log after it stay in memory.
pub(crate) fn recover(
    disk: &mut dyn Disk,
    identity: &Identity,
    segment_len: u64,
    replay_bytes: u64,
    loader: &mut dyn SnapshotLoader,
) -> Result<Recovery, OpenError> {
    // What is read must stay, even if the last process ended before its syncs.
    for path in PROMISED {
        sync(disk, path)?;
    }
    let mut promised = Promised::read(disk, identity)?;
    sync(disk, &promised.segment.name.path())?;
    let Survey { mut log, found, bad_snapshots, mut holds_snapshot, loss } =
        survey(disk, &promised, replay_bytes, loader)?;
    let base = found.newest.unwrap_or_default().meta.last;
    if let Some(loss) = loss.as_ref().filter(|_| promised.roster.is_sole_voter) {
        loss.check(base)?;
    }

    // Nothing was changed so far. The following steps keep all promises, and can be repeated if a
    // crash interrupts them.
    let mut repairs = Repairs::default();
    let mut coverage = CoverageMarks::default();
    found.mark(&mut coverage);
    disk.make_dir(LOG_DIR).and_then(|()| disk.sync_dir("")).map_err(open_error(LOG_DIR))?;
    for path in Repairs::COPIED_FILES {
        repairs
            .repair_copy(disk, path, identity, &promised, promised.sequence)
            .map_err(open_error(path))?;
    }
    for (last, damage) in bad_snapshots {
        let path = snapshot_path(last);
        disk.rename(&path, &(path.clone() + DAMAGED)).map_err(open_error(&path))?;
        repairs.found(damage.to_string());
    }
    let newest = found.newest;
    let snapshots = Snapshots::open(disk, identity.cluster_id, found)?;
    remove_garbage(disk)?;
    if let Some(Loss { damage, floor, .. }) = loss {
        coverage.mark("a damaged log is set aside");
        repairs.found(damage);
        start_empty_log(disk, identity, &mut promised, base, floor)?;
        log = LogReader::read(disk, &promised, ReplayCache::default())?;
        holds_snapshot = true;
    }
    for (segment, damage) in log.skipped {
        coverage.mark("damage is skipped at start");
        repairs.found_in_log(segment, damage);
    }
    let SegmentHeader { name, size, salt, .. } = promised.segment;
    let file = disk.open(&name.path()).map_err(io_error(name))?;
    let used = log.end;
    if log.gap.is_some() {
        coverage.mark("a torn batch is truncated at start");
        repairs.notices.push(Notice::TailCut { segment: name, offset: used });
    }
    let mut current = Segment { header: promised.segment, file };
    if log.file_len < size {
        current.header.size = used; // a file that was cut gets no more batches
    }
    if used < current.header.size {
        // Write the end mark again, which also cuts off a torn batch.
        let mark = salt.end_mark(size - used);
        current
            .file
            .write_tail(used, &[mark, &[0; BLOCK_LEN][mark.len()..]])
            .and_then(|()| current.file.sync())
            .map_err(io_error(name))?;
    }
    let mut spare = Spare::after(&promised.segment, segment_len);
    spare.adopt_file(disk).map_err(io_error(name.next()))?;
    disk.sync_dir(LOG_DIR).map_err(open_error(LOG_DIR))?;
    let free = FreeSegments::open(disk, segment_len).map_err(open_error(LOG_DIR))?;
    repairs.set_aside = list_set_aside(disk, promised.first)?;
    let sealed = log.replay.sealed;
    let oldest = log.oldest;
    let (recovered, places) = log.replay.into_recovered(newest);
    Ok(Recovery {
        recovered,
        places,
        replay_cache: log.replay_cache,
        sealed,
        oldest,
        current,
        used,
        spare,
        free,
        snapshots,
        holds_snapshot,
        coverage,
        promised,
        repairs,
    })
}

/// Replaces a damaged log with an empty one that begins after `base`. Records `floor`, the last
/// entry that the old log may have had, in the metadata file `promised`.
fn start_empty_log(
    disk: &mut dyn Disk,
    identity: &Identity,
    promised: &mut Promised,
    base: EntryId,
    floor: EntryId,
) -> Result<(), OpenError> {
    // If any entry of the floor's term may be lost, only a later term can reach the floor.
    let term = if floor == EntryId::end_of(floor.term) { floor.term.next() } else { floor.term }
        .max(base.term);
    if promised.hard_state.term < term {
        promised.hard_state = HardState { term, voted_for: None };
    }
    let name = promised.segment.name.next();
    let salt = Salt::derive(identity.disk_id, promised.sequence);
    let header = SegmentHeader::shortest(identity.cluster_id, name, salt);
    Segment::create(disk, header, &BatchFields::base(base, promised.hard_state))
        .and_then(|segment| segment.file.sync())
        .and_then(|()| disk.sync_dir(LOG_DIR))
        .map_err(io_error(name))?;
    promised.first = name;
    promised.segment = header;
    promised.offset = BLOCK_LEN as u64;
    promised.last = base;
    promised.floor = Some(floor);
    promised.write(disk, identity).map_err(open_error(PROMISED[0]))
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

fn list_set_aside(disk: &mut dyn Disk, first: SegmentName) -> Result<Vec<String>, OpenError> {
    let snapshots = disk
        .list(SNAPSHOT_DIR)
        .map_err(open_error(SNAPSHOT_DIR))?
        .into_iter()
        .filter(|name| name.contains(DAMAGED));
    let segments = list_segments(disk)
        .map_err(open_error(LOG_DIR))?
        .into_iter()
        .filter(|name| *name < first)
        .map(|name| name.path());
    Ok(segments.chain(snapshots.map(|name| format!("{SNAPSHOT_DIR}/{name}"))).collect())
}

fn sync(disk: &mut dyn Disk, path: &str) -> Result<(), OpenError> {
    match disk.open(path) {
        Err(error) if is_lost(&error) => Ok(()),
        file => file.and_then(|file| file.sync()).map_err(open_error(path)),
    }
}

/// The findings from reading a data directory, before recovery writes anything.
struct Survey {
    log: LogReader,
    found: SnapshotFiles,
    bad_snapshots: Vec<(EntryId, OpenError)>,
    holds_snapshot: bool,
    loss: Option<Loss>,
}

/// The damage that makes a log unusable, and the range of entries that are lost with it.
struct Loss {
    damage: String,
    /// The first entry that is lost.
    first: Index,
    floor: EntryId,
}

impl Loss {
    /// Fails with `OpenError::Lost` unless the intact data, which ends with `last`, reaches as far
    /// as the log once did.
    fn check(&self, last: EntryId) -> Result<(), OpenError> {
        let missing = Missing { first: self.first, floor: self.floor };
        if last.rank() < self.floor.rank() {
            Err(OpenError::Lost { damage: self.damage.clone(), missing })
        } else {
            Ok(())
        }
    }
}

fn survey(
    disk: &mut dyn Disk,
    promised: &Promised,
    replay_bytes: u64,
    loader: &mut dyn SnapshotLoader,
) -> Result<Survey, OpenError> {
    let (found, bad_snapshots) = files::survey(disk, promised.segment.cluster_id, loader)?;
    let snapshot = found.newest.map(|newest| newest.meta.last);
    let replay_cache = ReplayCache::new(snapshot.unwrap_or_default().index, replay_bytes);
    let mut log = LogReader::read(disk, promised, replay_cache)?;
    // Entries after a gap follow the snapshot only if the one before them was committed.
    let is_loose = log.broken_by.is_some()
        && matches!(
            log.replay.begin,
            LogStart::Truncated(base, None) if log.replay.commit_index < base
                && snapshot.is_some_and(|last| last.index == base)
        );
    let settled = log.replay.settle_base(snapshot, log.oldest);
    let cause =
        || bad_snapshots.first().map(|(_, damage)| damage.to_string()).or(log.broken_by.clone());
    let damage = log.damage_at_end(promised).or_else(|| match &settled {
        Ok(_) => cause().filter(|_| is_loose),
        Err(hole) => cause().or(Some(hole.to_string())),
    });
    // The first lost entry follows the parts that continue the snapshot without a gap.
    let mut intact = snapshot.unwrap_or_default().index;
    for part in log.parts.iter().chain([&log.part()]) {
        if part.base <= intact {
            intact = intact.max(part.last);
        }
    }
    let first = intact.next();
    let loss = damage.map(|damage| Loss { damage, first, floor: log.floor(promised) });
    Ok(Survey { holds_snapshot: loss.is_none() && settled?, log, found, bad_snapshots, loss })
}

/// A run of consecutive intact entries in a log that may have gaps.
struct LogPart {
    /// The index before the first entry of the run.
    base: Index,
    last: Index,
}

/// Reads all intact batches. After a gap, the log begins with the next one.
struct LogReader {
    replay: Replay,
    replay_cache: ReplayCache,
    oldest: SegmentName,
    /// The first damage after the last intact batch.
    gap: Option<String>,
    /// Whether the damage in `gap` cannot be a torn write, because a valid header follows it.
    is_gap_synced: bool,
    /// A description of the last damage in which entries may have been lost.
    broken_by: Option<String>,
    /// The runs of intact entries that precede each damaged stretch of the log.
    parts: Vec<LogPart>,
    /// All damage before the last intact batch, with the last segment that it concerns.
    skipped: Vec<(SegmentName, String)>,
    // The next five fields describe the last segment.
    is_last_missing: bool,
    file_len: u64,
    /// The offset at which the last intact batch of the last segment ends.
    end: u64,
    /// The offset at which the last batch with a valid header ends, even if its body is bad.
    headers_end: u64,
    has_end_mark: bool,
    /// The most up-to-date entry that the log is known to have had, according to the metadata file
    /// `promised` or a later batch header.
    reached: EntryId,
}

impl LogReader {
    fn read(
        disk: &mut dyn Disk,
        promised: &Promised,
        replay_cache: ReplayCache,
    ) -> Result<LogReader, OpenError> {
        let last = promised.segment.name;
        let mut names = list_segments(disk).map_err(open_error(LOG_DIR))?;
        let is_last_missing = !names.contains(&last);
        names.retain(|name| (promised.first..last).contains(name));
        names.push(last);
        let begin = match names[0] {
            SegmentName::FIRST => LogStart::After(EntryId::default()),
            _ => LogStart::Unknown,
        };
        let mut log = LogReader {
            replay: Replay::new(begin),
            replay_cache,
            oldest: names[0],
            gap: None,
            is_gap_synced: false,
            broken_by: None,
            parts: Vec::new(),
            skipped: Vec::new(),
            is_last_missing,
            file_len: 0,
            end: 0,
            headers_end: 0,
            has_end_mark: false,
            reached: promised.last,
        };
        let mut bytes = Vec::new();
        let mut expected = log.oldest;
        for name in names {
            if expected < name {
                log.damaged(expected, 0, Damage::Missing);
            }
            expected = name.next();
            salvage(disk, &name.path(), 0, SEGMENT_LEN_MAX, &mut bytes).map_err(io_error(name))?;
            log.segment(name, &mut bytes, promised)?;
            // Later batches will overwrite the rest of the last segment.
            bytes.truncate(to_usize(log.end));
            log.replay_cache.offer(name, log.replay.log_end().last_index, &mut bytes);
        }
        Ok(log)
    }

    fn segment(
        &mut self,
        name: SegmentName,
        bytes: &mut Vec<u8>,
        promised: &Promised,
    ) -> Result<(), OpenError> {
        self.file_len = bytes.len() as u64;
        self.end = 0;
        self.headers_end = 0;
        let is_last = name == promised.segment.name;
        let header = match SegmentHeader::decode_head(bytes, promised.segment.cluster_id, name) {
            Err(HeaderError::Version(version)) => {
                return Err(OpenError::Version { segment: name, version });
            }
            found if is_last => {
                if found != Ok(promised.segment) {
                    self.damaged(
                        name,
                        0,
                        if self.is_last_missing { Damage::Missing } else { Damage::SegmentHeader },
                    );
                }
                promised.segment
            }
            Err(HeaderError::Damaged(damage)) => {
                self.damaged(name, 0, damage);
                return Ok(());
            }
            Ok(header) => header,
        };
        if self.file_len < header.size {
            self.skipped.push((
                name,
                corrupt(name, self.file_len, Damage::Length { expected: header.size }).to_string(),
            ));
        }
        // Pad a truncated file and restore a damaged header, so that the intact batches can be
        // read.
        bytes.resize(to_usize(header.size), 0);
        bytes[..SEGMENT_HEADER_LEN].copy_from_slice(&header.encode());

        let mut next = Some(SEGMENT_HEADER_LEN as u64);
        while let Some(from) = next {
            let SegmentBatches { batches, end, bad } = read_batches(bytes, to_usize(from), &header);
            for (offset, batch) in &batches {
                self.batch(name, *offset, batch, batch_bytes(bytes, *offset, batch));
            }
            for (offset, batch) in
                batches.into_iter().chain(bad.and_then(|bad| Some((end, bad.header?))))
            {
                self.headers_end = offset + batch.batch_len();
                if is_last && promised.offset <= offset && self.reached.rank() < batch.last().rank()
                {
                    self.reached = batch.last();
                }
            }
            let Some(bad) = bad else { break };
            self.damaged(name, end, Damage::Batch(bad.damage));
            self.is_gap_synced |= bad.next_offset.is_some();
            next = bad.next_offset;
        }
        let rest = bytes.get(to_usize(self.headers_end)..).unwrap_or_default();
        self.has_end_mark = rest.starts_with(header.salt.end_mark(rest.len() as u64));
        Ok(())
    }

    /// Returns the run of entries that were read since the last gap.
    fn part(&self) -> LogPart {
        LogPart { base: self.replay.begin.base_index(), last: self.replay.log_end().last_index }
    }

    fn damaged(&mut self, segment: SegmentName, offset: u64, damage: Damage) {
        self.gap.get_or_insert_with(|| corrupt(segment, offset, damage).to_string());
    }

    fn batch(&mut self, segment: SegmentName, offset: u64, header: &BatchHeader, bytes: &[u8]) {
        // A gap without entries is harmless. An empty batch names the last entry, and a node
        // replaces no entries of its present term.
        let last_term =
            if header.entry_count == 0 { header.last_entry_term } else { header.hard_state.term };
        let continues = (header.first_index.prev(), last_term)
            == (self.replay.log_end().last_index, self.replay.last_entry_term());
        let mut is_broken = self.gap.is_some() && !continues;
        if !is_broken && let Err(inconsistency) = self.replay.batch(segment, offset, header, bytes)
        {
            self.damaged(segment, offset, Damage::Inconsistency(inconsistency));
            is_broken = true;
        }
        if is_broken {
            self.parts.push(self.part());
            self.replay = Replay::new(LogStart::Unknown);
            self.broken_by = self.gap.clone();
            self.is_gap_synced = true;
            if self.replay.batch(segment, offset, header, bytes).is_err() {
                self.replay = Replay::new(LogStart::Unknown);
                return;
            }
        }
        if let Some(damage) = self.gap.take() {
            self.skipped.push((segment, damage));
        }
        self.end = offset + header.batch_len();
        self.is_gap_synced = false;
    }

    /// Returns a description of the damage at the end of the log, unless a torn write explains it.
    fn damage_at_end(&self, promised: &Promised) -> Option<String> {
        // A batch that fills its segment needs no end mark, so none is missing if the cut is within
        // that batch.
        let lacks_end =
            !self.has_end_mark || self.gap.is_some() && self.file_len < self.headers_end;
        let is_cut_off = self.file_len < promised.segment.size && lacks_end && !promised.is_closed;
        let ends_early = || {
            corrupt(promised.segment.name, self.end, Damage::Batch(BatchDamage::Garbage))
                .to_string()
        };
        (self.end < promised.offset || self.is_gap_synced || is_cut_off)
            .then(|| self.gap.clone().unwrap_or_else(ends_early))
    }

    /// Returns the most up-to-date entry that this node may have acknowledged.
    fn floor(&self, promised: &Promised) -> EntryId {
        let knows_end =
            promised.is_closed || promised.offset <= self.headers_end && self.has_end_mark;
        // Term 0 has no leader, so nothing was acknowledged in it.
        let knows_end = knows_end || promised.hard_state.term.0 == 0;
        let last = if knows_end { self.reached } else { EntryId::end_of(promised.hard_state.term) };
        promised.floor.filter(|earlier| last.rank() < earlier.rank()).unwrap_or(last)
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

/// Converts an offset or length within data that is in memory, and so always fits.
fn to_usize(number: u64) -> usize {
    usize::try_from(number).expect("it is within what is in memory")
}

#[cfg(test)]
mod tests;
