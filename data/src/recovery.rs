//! Recovers a log at start: tells torn writes from damage, and makes the result durable before raft
//! sees it.
//!
//! Saves are synced one after the other, so a crash can damage only the last batch. It may be
//! there, missing, or any mixture of its sectors. `promised` names the last segment, and an offset
//! there that its batches reach.
//!
//! | found | it is | then |
//! |---|---|---|
//! | one bad block in a batch or its trailer | torn or damaged | it is rebuilt: keeping a batch is always safe |
//! | other bad bytes beyond that offset, and no batch after them | probably a torn write | the cut is recorded, and they are cut off |
//! | anything in later segments | unused | they are prepared again |
//! | other damage, but an intact snapshot and the intact batches make the whole log | harmless | it is skipped, and the running store repairs it |
//! | any other damage | a loss | the files are set aside, and the log begins anew, with a floor |
//!
//! **The floor** is the last entry that `promised` or a later header names. If the end of the log
//! is destroyed and the stop was not clean, the log may have had any entry of the node's term. One
//! write of `promised` sets the floor and switches to the new log, so a crash leaves the old log or
//! both.
//!
//! No intact block that was acknowledged is written again. Instead the last segment is synced
//! first, and then read from the disk itself.
//!
//! **The cut.** The offset in `promised` lags behind the log. So if several blocks beyond it are
//! destroyed after a crash, they look like a torn write, although they may have been acknowledged.
//! Recovery cannot decide that. It records a [`Cut`] before it erases the evidence, and raft then
//! asks the other voters: see `raft::Raft::set_cut`.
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

mod reader; // finds the intact batches
pub(crate) mod replay; // makes a log of them

use std::collections::VecDeque;
use std::io;

use raft::{CoverageMarks, EntryId, EntryMeta, HardState, Index};
use reader::LogReader;
use replay::LogStart;

use crate::directory::identity::Identity;
use crate::directory::promised::{Cut, PROMISED, Promised};
use crate::directory::replacement::NEW;
use crate::disk::garbage::TEMPORARY;
use crate::disk::{Disk, Request, finish_request, is_lost, salvage};
use crate::error::{Missing, OpenError};
use crate::log::batch::BatchFields;
use crate::log::free_segments::{FreeSegments, without_suffix};
use crate::log::replay_cache::ReplayCache;
use crate::log::salt::Salt;
use crate::log::segment::{
    LOG_DIR, Place, SEGMENT_START_LEN, Segment, SegmentHeader, SegmentName, list_segments,
};
use crate::log::spare::Spare;
use crate::log::trailer::Rebuilt;
use crate::snapshot::files::{DAMAGED, Snapshots, open_error};
use crate::snapshot::survey::{self, SnapshotFiles, SnapshotLoader};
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
        let mut bytes = Vec::new();
        salvage(disk, path, 0, Repairs::COPY_LEN_MAX, &mut bytes)
            .and_then(|()| {
                repairs.repair_copy(disk, path, &bytes, identity, &promised, promised.sequence)
            })
            .map_err(open_error(path))?;
    }
    for (last, damage) in bad_snapshots {
        let path = snapshot_path(last);
        disk.rename(&path, &(path.clone() + DAMAGED)).map_err(open_error(&path))?;
        repairs.found(damage.to_string());
    }
    if let Some(damage) = found.mended_damage() {
        coverage.mark("a block of a snapshot is rebuilt at start");
        repairs.found(damage);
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
    for (segment, rebuilt) in &log.rebuilt {
        coverage.mark("a block of the log is rebuilt at start");
        write_rebuilt(disk, *segment, rebuilt, &promised, &mut repairs)?;
    }
    if log.has_tail() {
        coverage.mark("a torn batch is truncated at start");
        let segment = promised.segment.name;
        repairs.notices.push(Notice::TailCut { segment, offset: log.end });
        record_cut(disk, identity, &mut promised, log.replay.log_end().last_index)?;
    }
    for (segment, damage) in log.skipped {
        coverage.mark("damage is skipped at start");
        repairs.found_in_log(segment, damage);
    }
    repairs.without_parity = log.without_parity;
    let SegmentHeader { name, size, .. } = promised.segment;
    let file = disk.open(&name.path()).map_err(io_error(name))?;
    let used = log.end;
    let mut current = Segment { header: promised.segment, file };
    if log.file_len < size {
        current.header.size = used; // a file that was cut gets no more batches
    }
    if used < current.header.size {
        // Write the end mark again, which also cuts off a torn batch.
        let mark = promised.segment.end_mark(used);
        let zeros = log.remains.iter().map(|offset| (*offset, &[0][..]));
        for (offset, bytes) in zeros.chain([(used, &mark[..])]) {
            current.file.start(Request::Write { offset, parts: &[bytes], is_synced: false });
            finish_request(disk).map_err(io_error(name))?;
        }
        current.file.sync().map_err(io_error(name))?;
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

/// Writes and syncs blocks of a segment that were rebuilt in memory, and reports them.
fn write_rebuilt(
    disk: &mut dyn Disk,
    segment: SegmentName,
    rebuilt: &Rebuilt,
    promised: &Promised,
    repairs: &mut Repairs,
) -> Result<(), OpenError> {
    let offset = rebuilt.offset as u64;
    disk.open(&segment.path())
        .and_then(|file| file.write_at(offset, &rebuilt.blocks).and_then(|()| file.sync()))
        .map_err(io_error(segment))?;
    // Only damage to bytes that are known to be synced counts against the disk.
    if (segment, offset) < (promised.segment.name, promised.offset) {
        repairs.found(format!("{segment}: bad block at offset {offset}"));
    } else {
        repairs.notices.push(Notice::TailRebuilt { segment, offset });
    }
    Ok(())
}

/// Records durably that bytes after the entry `after` are about to be cut off, unless they cannot
/// have been acknowledged: the stop was clean, or no term has had a leader yet.
fn record_cut(
    disk: &mut dyn Disk,
    identity: &Identity,
    promised: &mut Promised,
    after: Index,
) -> Result<(), OpenError> {
    let term = promised.hard_state.term;
    if promised.is_closed || term.0 == 0 {
        return Ok(());
    }
    let after = promised.integrity.cut.map_or(after, |earlier| earlier.after.min(after));
    promised.integrity.cut = Some(Cut { after, term });
    promised.write(disk, identity).map_err(open_error(PROMISED[0]))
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
    promised.offset = SEGMENT_START_LEN;
    promised.last = base;
    promised.floor = Some(floor);
    promised.commit_index = Index(0);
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
    let (found, bad_snapshots) = survey::survey(disk, promised.segment.cluster_id, loader)?;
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

fn io_error(segment: SegmentName) -> impl Fn(io::Error) -> OpenError {
    move |source| OpenError::Io { file: segment.path(), source }
}

#[cfg(test)]
mod tests;
