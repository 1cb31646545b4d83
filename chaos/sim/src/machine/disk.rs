//! The disk of a machine, and the part of the log that would survive a power cut at this instant in
//! the worst case. This is computed from the bytes of every written batch, and from the fake disk's
//! list of synced bytes. The state of the node and of its store is not used.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::io;
use std::ops::Deref;
use std::rc::Rc;

use data::limits::BLOCK_LEN;
use data::{Completion, Disk, DiskCall, DiskUsage, FakeDisk, File, Recovered, Request};
use raft::{CoverageMarks, EntryId, HardState, Index, NodeId, Term};

use crate::plan::disk_speed::DiskSpeed;
use crate::report::failure::must;

/// A running node: the real one, on a simulated disk.
pub(crate) type Process = node::Node;

/// A disk whose writes are recorded; clones are handles on the same disk.
#[derive(Clone, Debug)]
pub(crate) struct WatchedDisk {
    disk: FakeDisk,
    durability: Rc<RefCell<Durability>>,
}

/// A log batch that was written to a disk, summarised for the check of log matching.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(crate) first_index: Index,
    /// The term of the entry before the first in the batch.
    pub(crate) prev_term: Term,
    /// The term and the digest of each entry in the batch.
    pub(crate) entries: Vec<(Term, u64)>,
}

#[derive(Clone, Debug, Default)]
struct Durability {
    /// The log as it was written, whether or not it is synced.
    log: Log,
    /// The index up to which entries would survive a power cut.
    durable_to: Index,
    /// Term and vote that would survive a power cut.
    hard_state: HardState,
    /// Batches that are written and may not be durable yet; oldest first.
    pending: VecDeque<Batch>,
    /// The completely written snapshot files on the disk.
    snapshots: Vec<Snapshot>,
    /// The written batches that the check of log matching has not taken yet.
    written: Vec<Written>,
    /// The written log entries that have yet to be added to the run's HTML animation, or `None` if
    /// they are not being collected.
    entries: Option<Vec<(Index, Vec<u8>)>>,
    /// Whether entries that were durable may have been lost since the last check.
    may_have_lost: bool,
    /// Whether the process has ended. The next start then shows which pending batches have
    /// survived.
    crashed: bool,
    has_started: bool,
    /// The number of syncs that have blocked since the last `take_blocking_syncs`.
    blocking_syncs: u32,
    speed: DiskSpeed,
    /// The duration of a sync that blocks.
    sync_us: u64,
    /// The time that the last request needs for its bytes.
    transfer_us: u64,
    /// The calls so far, and the time for which they have blocked.
    usage: DiskUsage,
    coverage: CoverageMarks,
}

/// A model of a Raft log, without the contents of its entries.
#[derive(Clone, Debug, Default)]
struct Log {
    /// The index and term of the entry before the first one in the log.
    base: EntryId,
    /// For each entry, its term and the number of the segment that holds it.
    entries: VecDeque<(Term, u64)>,
}

#[derive(Clone, Debug)]
struct Batch {
    path: Rc<str>,
    offset: u64,
    len: u64,
    is_base: bool,
    first_index: Index,
    last_index: Index,
    hard_state: HardState,
    /// The entries that this batch has replaced, which return if a crash loses the batch.
    replaced: Log,
}

#[derive(Clone, Debug)]
struct Snapshot {
    index: Index,
    path: String,
    len: u64,
    is_durable: bool,
}

impl Log {
    fn last_index(&self) -> Index {
        Index(self.base.index.0 + self.entries.len() as u64)
    }

    fn last(&self) -> EntryId {
        self.entries
            .back()
            .map_or(self.base, |(term, _)| EntryId { index: self.last_index(), term: *term })
    }

    fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        let position = usize::try_from(index.0.checked_sub(self.base.index.0 + 1)?).ok()?;
        self.entries.get(position).map(|(term, _)| *term)
    }

    /// Removes and returns all entries from `first` on.
    fn cut(&mut self, first: Index) -> Log {
        let kept =
            usize::try_from(first.0 - self.base.index.0 - 1).expect("the entries are in memory");
        let base =
            EntryId { index: first.prev(), term: self.term_at(first.prev()).unwrap_or_default() };
        Log { base, entries: self.entries.split_off(kept.min(self.entries.len())) }
    }
}

impl WatchedDisk {
    pub(crate) fn new() -> WatchedDisk {
        WatchedDisk { disk: FakeDisk::new(), durability: Rc::default() }
    }

    /// Returns an independent disk with the same content. Only what survives a power cut now is
    /// sure to be there.
    pub(crate) fn copy(&self) -> WatchedDisk {
        let mut durability = self.durability.borrow().clone();
        durability.process_ends(&self.disk);
        WatchedDisk { disk: self.disk.fork(), durability: Rc::new(RefCell::new(durability)) }
    }

    /// Wraps a disk that was just written by `kvnode recover`, with all entries up to `last` in a
    /// snapshot.
    pub(crate) fn of_new_cluster(disk: FakeDisk, last: EntryId, term: Term) -> WatchedDisk {
        let path = data::snapshot_path(last);
        let len = disk.content(&path).map_or(0, |content| content.len() as u64);
        let durability = Durability {
            log: Log { base: last, entries: VecDeque::new() },
            durable_to: last.index,
            hard_state: HardState { term, voted_for: None },
            snapshots: vec![Snapshot { index: last.index, path, len, is_durable: true }],
            ..Durability::default()
        };
        WatchedDisk { disk, durability: Rc::new(RefCell::new(durability)) }
    }

    /// Replaces the content of the disk without telling the durability model, so that the checks
    /// see lost data.
    pub(crate) fn restore(&mut self, other: FakeDisk) {
        self.disk = other;
    }

    /// Returns whether this entry would survive a power cut now, in the log or as part of a
    /// snapshot.
    pub(crate) fn holds(&self, entry: EntryId) -> bool {
        let durability = &mut *self.durability.borrow_mut();
        durability.settle(&self.disk);
        let in_log =
            entry.index <= durability.durable_to && durability.log.base.index < entry.index;
        entry.index <= durability.snapshot_index()
            || in_log && durability.log.term_at(entry.index) == Some(entry.term)
    }

    /// Returns the last index up to which all entries would survive a power cut now.
    pub(crate) fn durable_index(&self) -> Index {
        let durability = &mut *self.durability.borrow_mut();
        durability.settle(&self.disk);
        let snapshot_index = durability.snapshot_index();
        if durability.log.base.index <= snapshot_index {
            durability.durable_to.max(snapshot_index)
        } else {
            snapshot_index
        }
    }

    /// Returns the term and vote that would survive a power cut now.
    pub(crate) fn hard_state(&self) -> HardState {
        let durability = &mut *self.durability.borrow_mut();
        durability.settle(&self.disk);
        durability.hard_state
    }

    /// Moves the batches that were written since the last call to `out`.
    pub(crate) fn take_written(&self, out: &mut Vec<Written>) {
        out.append(&mut self.durability.borrow_mut().written);
    }

    /// Returns the entries written since the last call.
    pub(crate) fn take_entries(&self) -> Vec<(Index, Vec<u8>)> {
        self.durability.borrow_mut().entries.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns whether, since the last call, an entry may have been lost that would have survived a
    /// power cut before.
    pub(crate) fn take_may_have_lost(&self) -> bool {
        std::mem::take(&mut self.durability.borrow_mut().may_have_lost)
    }

    /// Sets how long reads and writes take from now on, and syncs that block.
    pub(crate) fn set_times(&self, speed: DiskSpeed, sync_us: u64) {
        let durability = &mut *self.durability.borrow_mut();
        durability.speed = speed;
        durability.sync_us = sync_us;
        self.disk.set_sync_us(sync_us);
    }

    /// Returns the number of syncs that have blocked since the last call.
    pub(crate) fn take_blocking_syncs(&self) -> u32 {
        std::mem::take(&mut self.durability.borrow_mut().blocking_syncs)
    }

    /// Returns the time that the request in flight needs for its bytes.
    pub(crate) fn transfer_us(&self) -> u64 {
        self.durability.borrow().transfer_us
    }

    /// Moves the rare paths that were taken since the last call to `out`.
    pub(crate) fn take_coverage(&self, out: &mut Vec<&'static str>) {
        self.durability.borrow_mut().coverage.take(out);
    }

    /// Records that the process has ended, and calls `how` to apply the kill or power cut to the
    /// disk.
    pub(crate) fn crash(&self, how: impl FnOnce(&FakeDisk)) {
        self.durability.borrow_mut().process_ends(&self.disk);
        how(&self.disk);
    }

    /// Adjusts the durability model to what a process recovered from a damaged disk, where
    /// snapshots may be gone and the log may be cut or have begun anew. Call it before `recovered`.
    /// The checks of votes and leaders show whether the loss was safe.
    pub(crate) fn recovered_from_damage(&self, recovered: &Recovered, has_cut: bool) {
        let durability = &mut *self.durability.borrow_mut();
        durability.snapshots.retain(|snapshot| self.disk.files().contains(&snapshot.path));
        // The node may now need a snapshot or a segment whose removal a power cut has undone.
        if let Some(data::SnapshotInfo { meta, len }) = recovered.snapshot {
            durability.snapshots.push(Snapshot {
                index: meta.last.index,
                path: data::snapshot_path(meta.last),
                len,
                is_durable: false,
            });
        }
        let known = durability.log.base;
        if let Some(end) = recovered.entries.iter().position(|meta| meta.id() == known) {
            let oldest = self
                .disk
                .files()
                .iter()
                .map(|path| segment_number(path))
                .find(|number| *number > 0)
                .unwrap_or(0);
            for meta in recovered.entries[..=end].iter().rev() {
                durability.log.entries.push_front((meta.term, oldest));
            }
            durability.log.base = recovered.base;
        }
        if recovered.entries.is_empty()
            && recovered.base == recovered.snapshot.unwrap_or_default().meta.last
        {
            durability.pending.clear();
            durability.log = Log { base: recovered.base, entries: VecDeque::new() };
            durability.durable_to = recovered.base.index;
            durability.hard_state = recovered.hard_state;
        } else if has_cut {
            // Entries that the lost batches had replaced are back.
            let log = &mut durability.log;
            // The batch that installed a snapshot may be among the lost ones.
            if recovered.base.index < log.base.index {
                *log = Log { base: recovered.base, entries: VecDeque::new() };
            }
            // The recovered log begins later than the model if an old segment is gone too.
            let base = log.base.index.max(recovered.base.index);
            let mut entries = recovered.entries.iter().filter(|meta| base < meta.index).peekable();
            let mut first_lost = base.next();
            while entries.next_if(|meta| log.term_at(meta.index) == Some(meta.term)).is_some() {
                first_lost = first_lost.next();
            }
            let newest = log.entries.back().map_or(0, |(_, segment)| *segment);
            log.cut(first_lost);
            log.entries.extend(entries.map(|meta| (meta.term, newest)));
            durability.pending.clear();
            durability.durable_to = durability.log.last_index();
            durability.hard_state = recovered.hard_state;
        }
    }

    /// Checks the state that a new process has recovered from the disk. It must be what was
    /// durable, with or without the batches whose syncs had not returned.
    pub(crate) fn recovered(&self, node: NodeId, recovered: &Recovered) {
        let durability = &mut *self.durability.borrow_mut();
        durability.recovered(node, recovered);
        durability.settle(&self.disk);
    }
}

impl Deref for WatchedDisk {
    type Target = FakeDisk;

    fn deref(&self) -> &FakeDisk {
        &self.disk
    }
}

impl Durability {
    /// Counts a read or a write of `len` bytes. One that is `is_held` blocks nobody.
    fn count(&mut self, call: DiskCall, len: usize, is_held: bool) {
        let took_us = self.speed.time_us(call, len as u64);
        self.transfer_us = took_us;
        self.usage.add(call, len as u64, if is_held { 0 } else { took_us });
    }

    fn count_sync(&mut self, is_held: bool) {
        self.blocking_syncs += u32::from(!is_held);
        self.usage.add(DiskCall::Sync, 0, if is_held { 0 } else { self.sync_us });
    }

    fn snapshot_index(&self) -> Index {
        self.snapshots
            .iter()
            .filter(|snapshot| snapshot.is_durable)
            .map(|snapshot| snapshot.index)
            .max()
            .unwrap_or_default()
    }

    /// Takes account of the batches and snapshots that have become durable.
    fn settle(&mut self, disk: &FakeDisk) {
        if self.crashed {
            return;
        }
        for snapshot in self.snapshots.iter_mut().filter(|snapshot| !snapshot.is_durable) {
            snapshot.is_durable = disk.survives(&snapshot.path, 0, snapshot.len);
        }
        while let Some(batch) = self.pending.pop_front_if(|batch| {
            disk.survives(&batch.path, batch.offset, batch.offset + batch.len)
        }) {
            self.hard_state = batch.hard_state;
            // Entries that a later batch replaces do not count.
            let replaced_from = self.pending.iter().map(|later| later.first_index).min();
            self.durable_to =
                replaced_from.map_or(batch.last_index, |from| batch.last_index.min(from.prev()));
        }
    }

    fn process_ends(&mut self, disk: &FakeDisk) {
        self.settle(disk);
        self.crashed = true;
        if self.pending.iter().any(|batch| !batch.is_base && !batch.replaced.entries.is_empty()) {
            self.coverage.mark("a crash happens before a log truncation is durable");
        }
    }

    /// Adds the batch that was written at this offset of a segment to the model.
    fn batch(&mut self, path: &Rc<str>, offset: u64, bytes: &[u8]) {
        let Some(header) = Header::decode(bytes) else { return };
        let len = header.batch_len;
        let is_base = header.is_base;
        let hard_state = header.hard_state;
        let first_index = header.first_index;
        let segment = segment_number(path);
        let prev_term = self.log.term_at(first_index.prev()).unwrap_or_default();
        if let Some(kept) = &mut self.entries {
            kept.extend((first_index.0..).map(Index).zip(header.entries(bytes).map(Vec::from)));
        }
        let summary = |entry| (Term(u64_at(entry, 0)), digest(entry));
        let entries: Vec<(Term, u64)> = header.entries(bytes).map(summary).collect();
        let last_index = Index(first_index.prev().0 + entries.len() as u64);
        let replaced = match is_base {
            true => {
                let base = EntryId { index: first_index.prev(), term: header.last_entry_term };
                std::mem::replace(&mut self.log, Log { base, entries: VecDeque::new() })
            }
            false => self.log.cut(first_index),
        };
        self.may_have_lost |= is_base || first_index <= self.durable_to;
        self.durable_to = self.durable_to.min(first_index.prev());
        self.log.entries.extend(entries.iter().map(|(term, _)| (*term, segment)));
        self.pending.push_back(Batch {
            path: path.clone(),
            offset,
            len,
            is_base,
            first_index,
            last_index,
            hard_state,
            replaced,
        });
        if !entries.is_empty() {
            self.written.push(Written { first_index, prev_term, entries });
        }
    }

    /// Drops the entries of a removed segment from the model. A preallocated segment that was never
    /// used holds none.
    fn segment_removed(&mut self, path: &str) {
        let segment = segment_number(path);
        let up_to =
            self.log.entries.partition_point(|(_, entry_segment)| *entry_segment <= segment);
        if self
            .log
            .entries
            .get(up_to.wrapping_sub(1))
            .is_none_or(|(_, entry_segment)| *entry_segment < segment)
        {
            return;
        }
        self.may_have_lost = true;
        for (term, _) in self.log.entries.drain(..up_to) {
            self.log.base = EntryId { index: self.log.base.index.next(), term };
        }
    }

    /// Undoes pending batches, the newest first, until the model matches the recovered state. Fails
    /// the run if it never does.
    fn recovered(&mut self, node: NodeId, recovered: &Recovered) {
        assert!(
            self.crashed || !self.has_started,
            "{node} starts, but its previous process has not ended"
        );
        self.has_started = true;
        let last = recovered.entries.last().map_or(recovered.base, |meta| meta.id());
        let found = |durability: &Durability| {
            let hard_state =
                durability.pending.back().map_or(durability.hard_state, |batch| batch.hard_state);
            (durability.log.last(), hard_state) == (last, recovered.hard_state)
        };
        let newest = self.log.last();
        while !found(self) {
            let Some(batch) = self.pending.pop_back() else {
                let vote = |HardState { term, voted_for }| match voted_for {
                    Some(candidate) => format!("a vote for {candidate} in {term}"),
                    None => format!("no vote in {term}"),
                };
                must!(
                    false,
                    "synced data must survive a restart",
                    "{node} restarted with its log ending at {last} and {}, but had synced up to \
                     {} and {} (and written up to {newest})",
                    vote(recovered.hard_state),
                    self.log.last(),
                    vote(self.hard_state)
                );
                return;
            };
            let Batch { is_base, first_index, replaced, .. } = batch;
            if is_base {
                self.log = replaced;
            } else {
                self.log.cut(first_index);
                self.log.entries.extend(replaced.entries);
            }
            // The replaced entries were durable, unless their batch was itself pending.
            let still_pending = self.pending.iter().map(|batch| batch.first_index).min();
            self.durable_to = still_pending.map_or(self.log.last_index(), Index::prev);
        }
        for meta in &recovered.entries {
            let known = self.log.term_at(meta.index);
            let is_same = known == Some(meta.term) || meta.index <= self.log.base.index;
            must!(
                is_same,
                "synced data must survive a restart",
                "{node} restarted with entry {}, but the term that it had written there is \
                 {known:?}",
                meta.id()
            );
        }
        let snapshot_index =
            recovered.snapshot.map_or(Index(0), |snapshot| snapshot.meta.last.index);
        let durable = self.snapshot_index();
        must!(
            durable <= snapshot_index,
            "synced data must survive a restart",
            "{node} restarted with a snapshot at {snapshot_index}, but had synced one at {durable}"
        );
        self.snapshots.retain(|snapshot| snapshot.index <= snapshot_index);
        self.crashed = false;
        self.may_have_lost = true;
    }
}

/// Returns the number in the name of a segment; 0 for other files.
fn segment_number(path: &str) -> u64 {
    let digits = path.strip_circumfix("log/", ".seg");
    digits.and_then(|digits| u64::from_str_radix(digits, 16).ok()).unwrap_or(0)
}

fn snapshot_index(path: &str) -> Option<Index> {
    let (index, _) = path.strip_circumfix("snapshot/", ".snap")?.split_once('-')?;
    u64::from_str_radix(index, 16).ok().map(Index)
}

/// The header of a log batch. It is decoded from the documented format, without the code of `data`.
struct Header {
    batch_len: u64,
    is_base: bool,
    entry_count: usize,
    first_index: Index,
    last_entry_term: Term,
    hard_state: HardState,
}

const HEADER_LEN: usize = 64;
/// The length of the end mark, which is written after each batch and overwritten by the next.
const END_MARK_LEN: usize = 16;
const ENTRY_HEADER_LEN: usize = 24;

// The offsets of the fields of a batch header.
const HEADER_CRC_OFFSET: usize = 0;
const BODY_LEN_OFFSET: usize = 8;
const ENTRY_COUNT_OFFSET: usize = 12;
const FIRST_INDEX_OFFSET: usize = 16;
const LAST_ENTRY_TERM_OFFSET: usize = 24;
const TERM_OFFSET: usize = 32;
const VOTED_FOR_OFFSET: usize = 40;
const KIND_OFFSET: usize = 56;
const PADDING_LEN_OFFSET: usize = 58;

/// The kind of a batch that makes the log begin anew, after a snapshot.
const KIND_BASE: u8 = 1;
/// The offset of the three bytes in an entry header that hold the length of its payload.
const PAYLOAD_LEN_OFFSET: usize = 20;

fn u16_at(bytes: &[u8], at: usize) -> usize {
    u16::from_le_bytes([bytes[at], bytes[at + 1]]).into()
}

fn u32_at(bytes: &[u8], at: usize) -> usize {
    u32::from_le_bytes(std::array::from_fn(|i| bytes[at + i])) as usize
}

fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(std::array::from_fn(|i| bytes[at + i]))
}

impl Header {
    /// Decodes the header of a written batch. Returns `None` for other writes, such as zeros or a
    /// segment header.
    fn decode(bytes: &[u8]) -> Option<Header> {
        let is_batch = HEADER_LEN <= bytes.len()
            && u32_at(bytes, HEADER_CRC_OFFSET) != 0
            && [0, END_MARK_LEN].iter().any(|mark_len| {
                bytes.len()
                    == HEADER_LEN
                        + u32_at(bytes, BODY_LEN_OFFSET)
                        + u16_at(bytes, PADDING_LEN_OFFSET)
                        + mark_len
            });
        is_batch.then(|| Header {
            batch_len: (HEADER_LEN + u32_at(bytes, BODY_LEN_OFFSET)) as u64,
            is_base: bytes[KIND_OFFSET] == KIND_BASE,
            entry_count: u32_at(bytes, ENTRY_COUNT_OFFSET),
            first_index: Index(u64_at(bytes, FIRST_INDEX_OFFSET)),
            last_entry_term: Term(u64_at(bytes, LAST_ENTRY_TERM_OFFSET)),
            hard_state: HardState {
                term: Term(u64_at(bytes, TERM_OFFSET)),
                voted_for: Some(u64_at(bytes, VOTED_FOR_OFFSET)).filter(|id| *id != 0).map(NodeId),
            },
        })
    }

    fn entries<'a>(&self, batch: &'a [u8]) -> impl Iterator<Item = &'a [u8]> {
        let mut rest = &batch[HEADER_LEN..];
        (0..self.entry_count).map(move |_| {
            let (entry, behind) =
                rest.split_at(ENTRY_HEADER_LEN + (u32_at(rest, PAYLOAD_LEN_OFFSET) & 0xff_ffff));
            rest = behind;
            entry
        })
    }
}

fn digest(bytes: &[u8]) -> u64 {
    let add = |digest: u64, part: u64| {
        let mixed = (digest ^ part).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        mixed ^ (mixed >> 29)
    };
    let (words, rest) = bytes.as_chunks::<8>();
    let digest = words
        .iter()
        .fold(bytes.len() as u64, |digest, word| add(digest, u64::from_le_bytes(*word)));
    rest.iter().fold(digest, |digest, byte| add(digest, u64::from(*byte)))
}

/// An open file, and the name that it was opened under.
#[derive(Debug)]
struct WatchedFile {
    file: Box<dyn File>,
    path: Rc<str>,
    disk: FakeDisk,
    durability: Rc<RefCell<Durability>>,
}

impl WatchedFile {
    fn count(&self, call: DiskCall, len: usize) {
        self.durability.borrow_mut().count(call, len, false);
    }

    /// Adds a batch that a request has written to the model. A write may fail in the padding, when
    /// its batch is complete.
    fn write_requested(&self, offset: u64, parts: &[&[u8]]) {
        let bytes = parts.concat();
        let is_complete = |header: Header| {
            let len = usize::try_from(header.batch_len).expect("it is in memory");
            self.disk.has_bytes(&self.path, offset, &bytes[..len])
        };
        if Header::decode(&bytes).is_some_and(is_complete) {
            self.written(offset, &bytes);
        }
    }

    fn written(&self, offset: u64, bytes: &[u8]) {
        // Only batches follow the header of a segment.
        if HEADER_LEN as u64 <= offset && self.path.starts_with("log/") {
            self.durability.borrow_mut().batch(&self.path, offset, bytes);
        }
    }
}

impl Disk for WatchedDisk {
    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        self.disk.list(dir)
    }

    fn make_dir(&mut self, dir: &str) -> io::Result<()> {
        self.disk.make_dir(dir)
    }

    fn create(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(WatchedFile {
            file: self.disk.create(path)?,
            path: path.into(),
            disk: self.disk.clone(),
            durability: self.durability.clone(),
        }))
    }

    fn open(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        Ok(Box::new(WatchedFile {
            file: self.disk.open(path)?,
            path: path.into(),
            disk: self.disk.clone(),
            durability: self.durability.clone(),
        }))
    }

    fn start_sync_dir(&mut self, dir: &str) {
        self.disk.start_sync_dir(dir);
        let durability = &mut *self.durability.borrow_mut();
        durability.transfer_us = 0;
        durability.count_sync(self.disk.is_held());
    }

    fn has_request(&self) -> bool {
        self.disk.has_request()
    }

    fn poll(&mut self) -> Option<Completion> {
        self.disk.poll()
    }

    fn wait(&mut self) -> Completion {
        self.disk.wait()
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let file = self.disk.open(from)?;
        let len = file.size()?;
        self.settle();
        self.disk.rename(from, to)?;
        self.removed(from);
        if let Some(index) = snapshot_index(to) {
            let snapshot = Snapshot { index, path: to.to_owned(), len, is_durable: false };
            self.durability.borrow_mut().snapshots.push(snapshot);
        }
        Ok(())
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.settle();
        self.disk.remove(path)?;
        self.removed(path);
        Ok(())
    }

    fn sync_dir(&mut self, dir: &str) -> io::Result<()> {
        self.durability.borrow_mut().count_sync(false);
        self.disk.sync_dir(dir)
    }

    fn usage(&self) -> DiskUsage {
        self.durability.borrow().usage
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }
}

impl File for WatchedFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.count(DiskCall::Read, buf.len());
        self.file.read_at(offset, buf)
    }

    fn read_direct(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.count(DiskCall::Read, buf.len());
        self.file.read_direct(offset, buf)
    }

    fn size(&self) -> io::Result<u64> {
        self.file.size()
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // The page cache takes the short end of a file at once.
        self.durability.borrow_mut().count(DiskCall::Write, bytes.len(), bytes.len() < BLOCK_LEN);
        self.file.write_at(offset, bytes)?;
        self.written(offset, bytes);
        Ok(())
    }

    /// Reserves space without writing, so it takes no time.
    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        self.file.allocate(from, to)
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.file.set_len(len)
    }

    fn sync(&self) -> io::Result<()> {
        self.durability.borrow_mut().count_sync(false);
        self.file.sync()
    }

    fn start(&self, request: Request<'_>) {
        self.file.start(request);
        let is_held = self.disk.is_held();
        let durability = || self.durability.borrow_mut();
        match request {
            Request::Write { offset, parts, is_synced } => {
                let len = parts.iter().map(|part| part.len()).sum::<usize>();
                durability().count(DiskCall::Write, len.next_multiple_of(BLOCK_LEN), is_held);
                if is_synced {
                    durability().count_sync(is_held);
                    self.write_requested(offset, parts);
                }
            }
            Request::Sync => {
                durability().transfer_us = 0;
                durability().count_sync(is_held);
            }
            Request::Read { len, .. } => durability().count(DiskCall::Read, len, is_held),
        }
    }
}

impl WatchedDisk {
    fn settle(&self) {
        self.durability.borrow_mut().settle(&self.disk);
    }

    /// Drops a removed or renamed file from the model, although a power cut may bring it back.
    fn removed(&self, path: &str) {
        let durability = &mut *self.durability.borrow_mut();
        let snapshots = durability.snapshots.len();
        durability.snapshots.retain(|snapshot| snapshot.path != path);
        durability.may_have_lost |= durability.snapshots.len() < snapshots;
        if segment_number(path) > 0 {
            durability.segment_removed(path);
        }
    }
}

#[cfg(test)]
mod tests {
    use data::{Identity, Options, Store};
    use raft::{DiskId, EntryHeader, EntryKind, EntryMeta, Save, SaveId};

    use super::*;

    fn save(store: &mut Store, first: u64, term: u64) {
        let header = EntryHeader {
            term: Term(term),
            time_ms: 0,
            wall_ms: 0,
            payload_len: 1,
            kind: EntryKind::Command,
        };
        let meta = |index| EntryMeta {
            index: Index(index),
            term: Term(term),
            payload_len: 1,
            kind: EntryKind::Command,
        };
        let entries: Vec<EntryMeta> = (first..first + 2).map(meta).collect();
        for entry in &entries {
            store.stage(entry.index, &[&header.encode(), b"x"]);
        }
        let hard_state = HardState { term: Term(term), voted_for: None };
        store
            .save(&Save { id: SaveId(0), hard_state, commit_index: Index(1), entries })
            .expect("it is healthy");
    }

    /// Returns a disk with an empty log, its identity, and its open store.
    fn opened() -> (WatchedDisk, Identity, Store) {
        let members = Vec::new();
        let cluster_id = data::cluster_id("", &[("n1", "n1:7217")]);
        let identity = Identity {
            cluster_id,
            node: NodeId(1),
            name: "n1".into(),
            disk_id: DiskId(1),
            members,
            origin: None,
        };
        let mut disk = WatchedDisk::new();
        data::init(&mut disk, &identity, &node::first_entry(&[]))
            .expect("init succeeds on an empty disk");
        let (store, recovered) =
            Store::open(disk.clone(), &identity, Options::default()).expect("undamaged data");
        disk.recovered(identity.node, &recovered);
        (disk, identity, store)
    }

    #[test]
    fn the_old_log_is_back_if_a_cut_takes_the_batch_that_installed_a_snapshot() {
        let (disk, identity, mut store) = opened();
        save(&mut store, 2, 1);
        let base = EntryId { index: Index(22), term: Term(1) };
        disk.durability.borrow_mut().log = Log { base, entries: VecDeque::new() };
        disk.crash(|_| {});
        let recovered = data::verify(&mut disk.fork(), &identity).expect("undamaged data");
        disk.recovered_from_damage(&recovered, true);
        disk.recovered(identity.node, &recovered);
        assert_eq!(disk.durable_index(), Index(3));
    }

    #[test]
    fn overwriting_synced_entries_is_reported_as_a_loss_of_durable_data() {
        let (disk, _, mut store) = opened();
        assert!(disk.take_may_have_lost(), "a crash may have taken anything");
        save(&mut store, 2, 1);
        assert_eq!(disk.durable_index(), Index(3));
        assert!(!disk.take_may_have_lost(), "it holds more");
        save(&mut store, 3, 2);
        assert!(disk.take_may_have_lost(), "3/t1 is gone");
        assert!(!disk.holds(EntryId { index: Index(3), term: Term(1) }));
    }
}
