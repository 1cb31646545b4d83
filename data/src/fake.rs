//! A disk in memory for tests and the simulator. It knows both what a running system sees and what
//! a power cut would leave.
//!
//! Bytes become durable by a sync of their file, or by being written with one, and names by a sync
//! of their directory. A crash keeps any subset of the 512-byte sectors that are not synced, any
//! prefix of the unsynced changes of names, and either length. After a failed sync the sectors
//! count as clean although the disk never got them, as on real systems: they stay visible until the
//! next crash, and a later sync does not save them. All randomness comes from the seed passed to
//! `crash`.

mod damage; // what a bad disk does to synced data
mod requests; // requests that take time

use std::cell::{RefCell, RefMut};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use std::rc::Rc;

use fastrand::Rng;

pub use self::damage::Rot;
use self::requests::{Held, Outcome};
use crate::disk::{Completion, Disk, File, Request, parent};
use crate::limits::BLOCK_LEN;

const SECTOR_LEN: usize = 512;

/// The content of a disk sector, where `None` stands for all zeros.
type Sector = Option<Rc<[u8; SECTOR_LEN]>>;

/// A disk in memory that can simulate crashes, failures and damage. Clones share the same disk.
#[derive(Clone, Debug, Default)]
pub struct FakeDisk(Rc<RefCell<State>>);

/// An open file. A crash closes it.
#[derive(Debug)]
struct FakeFile {
    disk: FakeDisk,
    id: FileId,
}

#[derive(Clone, Copy, Debug)]
struct FileId {
    inode: usize,
    incarnation: u64,
}

/// An injected failure, as the source of an `io::Error`.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FakeError {
    /// The disk fails every call until the next crash; see `FakeDisk::stop_after`.
    #[error("fake disk: stopped")]
    Stopped,
    #[error("fake disk: injected sync failure")]
    Sync,
    /// A write that failed halfway.
    #[error("fake disk: injected write failure")]
    Write,
}

impl FakeError {
    /// Returns the injected failure that caused `error`, if any.
    pub fn of(error: &io::Error) -> Option<FakeError> {
        error.get_ref()?.downcast_ref().copied()
    }
}

#[derive(Clone, Debug, Default)]
struct State {
    inodes: Vec<Inode>,
    names: BTreeMap<String, Node>,
    durable_names: BTreeMap<String, Node>,
    unsynced: Vec<NameChange>,
    /// The inodes that have lost a name, and can be freed if it was their last.
    unnamed: Vec<usize>,
    incarnation: u64,
    steps: u64,
    stop_at: Option<u64>,
    stop_behind_rename: Option<u64>,
    full_at: Option<u64>,
    stopped: bool,
    writes: u64,
    fail_write: Option<u64>,
    syncs: u64,
    fail_sync: Option<u64>,
    space: Option<u64>,
    /// Whether `space` is a quota, which does not show in the free space.
    is_quota: bool,
    sync_us: u64,
    holds_requests: bool,
    /// The number of times that a caller has waited for a held request.
    waits: u64,
    /// The number of written sectors that crashes have lost.
    lost_sectors: u64,
    held: Option<Held>,
    /// The result of the request, and its duration in microseconds.
    finished: Option<(Outcome, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Node {
    Dir,
    File(usize),
}

/// A change of the names in a directory. It reaches the disk as a whole or not at all.
#[derive(Clone, Debug)]
struct NameChange {
    dir: String,
    removed: Option<String>,
    added: Option<(String, Node)>,
}

#[derive(Clone, Debug, Default)]
struct Inode {
    sectors: Vec<Sector>,
    len: u64,
    durable_len: u64,
    /// The sectors written since the last sync, with the old content that is still on disk.
    dirty: BTreeMap<usize, Sector>,
    /// The sectors that were written but dropped by a failed sync, with the old content that is
    /// still on disk.
    lost: BTreeMap<usize, Sector>,
    /// Blocks that cannot be read until they are written again.
    unreadable: BTreeSet<usize>,
    last_write_offset: u64,
}

impl FakeDisk {
    pub fn new() -> FakeDisk {
        FakeDisk::default()
    }

    /// Returns an independent copy of the disk, including its unsynced data and injected faults.
    pub fn fork(&self) -> FakeDisk {
        FakeDisk(Rc::new(RefCell::new(self.0.borrow().clone())))
    }

    /// Simulates a power cut. Any part of the unsynced data may survive. Closes files and clears
    /// injected faults.
    pub fn crash(&self, seed: u64) {
        let mut rng = Rng::with_seed(seed);
        let crash_outcome = match rng.u8(..8) {
            0 => CrashOutcome::Kept,
            1 => CrashOutcome::Gone,
            2 => CrashOutcome::Torn(rng.u64(..64 << 10)),
            3 => CrashOutcome::Torn(rng.u64(..256)),
            _ => CrashOutcome::Random(&mut rng),
        };
        self.state().crash(crash_outcome);
    }

    /// Simulates a power cut that loses all unsynced data.
    pub fn crash_losing_all(&self) {
        self.state().crash(CrashOutcome::Gone);
    }

    /// Simulates a power cut that keeps all names and writes, but only the first `bytes` of the
    /// last write.
    pub fn crash_tearing_at(&self, bytes: u64) {
        self.state().crash(CrashOutcome::Torn(bytes));
    }

    /// Simulates a power cut that keeps all names but no unsynced bytes: a rename may reach the
    /// disk before the file's content.
    pub fn crash_keeping_names(&self) {
        self.state().crash(CrashOutcome::Named);
    }

    /// Simulates killing the process. Files are closed, but the page cache keeps all written data.
    pub fn kill(&self) {
        self.state().crash(CrashOutcome::Kept);
    }

    /// The number of written sectors that crashes have lost.
    pub fn lost_sectors(&self) -> u64 {
        self.state().lost_sectors
    }

    /// Returns the number of *steps* so far: the calls that change the disk or sync it.
    pub fn steps(&self) -> u64 {
        self.state().steps
    }

    /// The number of syncs of files and directories so far.
    pub fn syncs(&self) -> u64 {
        self.state().syncs
    }

    /// Makes the disk stop after `steps` more modifying calls or syncs. From then on every call
    /// fails, until a crash.
    pub fn stop_after(&self, steps: u64) {
        let mut state = self.state();
        state.stop_at = Some(state.steps + steps);
    }

    /// Makes every call to the disk fail once a rename and then `steps` more modifying calls or
    /// syncs have happened. See `stop_after`.
    pub fn stop_behind_rename(&self, steps: u64) {
        self.state().stop_behind_rename = Some(steps);
    }

    /// Makes one call fail with a full disk, without any effect, after `steps` more modifying calls
    /// or syncs.
    pub fn full_after(&self, steps: u64) {
        let mut state = self.state();
        state.full_at = Some(state.steps + steps);
    }

    /// Makes one write fail halfway, after `writes` more have succeeded.
    pub fn fail_write_after(&self, writes: u64) {
        let mut state = self.state();
        state.fail_write = Some(state.writes + writes);
    }

    /// Makes one sync fail and drop its data, after `syncs` more syncs of files or directories.
    pub fn fail_sync_after(&self, syncs: u64) {
        let mut state = self.state();
        state.fail_sync = Some(state.syncs + syncs);
    }

    /// Clears the injected faults that have not happened yet.
    pub fn disarm(&self) {
        let mut state = self.state();
        state.stop_at = None;
        state.stop_behind_rename = None;
        state.full_at = None;
        state.fail_write = None;
        state.fail_sync = None;
        state.space = None;
    }

    /// Sets the capacity of the disk. `None`: unlimited.
    pub fn set_space(&self, bytes: Option<u64>) {
        let mut state = self.state();
        state.space = bytes;
        state.is_quota = false;
    }

    /// Limits the total length of all files, while the disk reports no lack of space.
    pub fn set_quota(&self, bytes: u64) {
        let mut state = self.state();
        state.space = Some(bytes);
        state.is_quota = true;
    }

    /// The total length of all files.
    pub fn used(&self) -> u64 {
        self.state().used()
    }

    /// Whether the bytes `from..to` of a file would survive any power cut now, under its name. The
    /// answer is unreliable for a file that was shortened since its last sync.
    pub fn survives(&self, path: &str, from: u64, to: u64) -> bool {
        let state = self.state();
        let Some(Node::File(inode)) = state.names.get(path) else { return false };
        let touches = |change: &NameChange| {
            change.removed.as_deref() == Some(path)
                || change.added.as_ref().is_some_and(|(added, _)| added == path)
        };
        state.durable_names.get(path) == Some(&Node::File(*inode))
            && !state.unsynced.iter().any(touches)
            && state.inodes[*inode].survives(from, to)
    }

    /// Returns the paths of all files, sorted.
    pub fn files(&self) -> Vec<String> {
        self.state()
            .names
            .iter()
            .filter(|(_, node)| **node != Node::Dir)
            .map(|(path, _)| path.clone())
            .collect()
    }

    pub fn content(&self, path: &str) -> Option<Vec<u8>> {
        let state = self.state();
        let Some(Node::File(inode)) = state.names.get(path) else { return None };
        let inode = &state.inodes[*inode];
        let mut bytes = vec![0; usize::try_from(inode.len).ok()?];
        inode.read(0, &mut bytes);
        Some(bytes)
    }

    /// Returns whether a file has these bytes at `offset`, whether or not they are synced.
    pub fn has_bytes(&self, path: &str, offset: u64, bytes: &[u8]) -> bool {
        let state = self.state();
        let Some(Node::File(inode)) = state.names.get(path) else { return false };
        let mut found = vec![0; bytes.len()];
        state.inodes[*inode].read(offset, &mut found);
        found == bytes
    }

    /// Replaces the content of a file durably, to simulate damage.
    pub fn set_content(&self, path: &str, bytes: &[u8]) {
        let mut state = self.state();
        let mut inode =
            Inode { len: bytes.len() as u64, durable_len: bytes.len() as u64, ..Inode::default() };
        inode.write(0, bytes);
        inode.dirty.clear();
        match state.names.get(path) {
            Some(Node::File(known)) => {
                let known = *known;
                state.inodes[known] = inode;
            }
            _ => {
                state.inodes.push(inode);
                let node = Node::File(state.inodes.len() - 1);
                state.names.insert(path.to_owned(), node);
                state.durable_names.insert(path.to_owned(), node);
            }
        }
    }

    /// XORs one byte of a file with `pattern`, to simulate damage.
    ///
    /// # Panics
    ///
    /// If the file does not exist, or ends before `offset`.
    pub fn flip(&self, path: &str, offset: u64, pattern: u8) {
        let mut state = self.state();
        let Some(Node::File(inode)) = state.names.get(path).copied() else {
            panic!("no file {path}")
        };
        let inode = &mut state.inodes[inode];
        let mut byte = [0];
        assert_eq!(inode.read(offset, &mut byte), 1, "no byte {offset} in {path}");
        inode.write(offset, &[byte[0] ^ pattern]);
        inode.dirty.clear();
    }

    /// Deletes a file durably, to simulate damage.
    pub fn delete(&self, path: &str) {
        let mut state = self.state();
        state.names.remove(path);
        state.durable_names.remove(path);
    }

    fn state(&self) -> RefMut<'_, State> {
        self.0.borrow_mut()
    }
}

impl State {
    fn crash(&mut self, mut crash_outcome: CrashOutcome<'_>) {
        // If only the process was killed, the page cache survives, including sectors dropped by a
        // failed sync.
        if !matches!(crash_outcome, CrashOutcome::Kept) {
            for inode in &mut self.inodes {
                self.lost_sectors += inode.crash(&mut crash_outcome);
            }
            self.crash_names(&mut crash_outcome);
        }
        self.incarnation += 1;
        self.stopped = false;
        self.stop_at = None;
        self.stop_behind_rename = None;
        self.full_at = None;
        self.fail_write = None;
        self.fail_sync = None;
        self.held = None;
        self.finished = None;
    }

    fn crash_names(&mut self, crash_outcome: &mut CrashOutcome<'_>) {
        let changes = std::mem::take(&mut self.unsynced);
        let kept = match crash_outcome {
            CrashOutcome::Kept | CrashOutcome::Named | CrashOutcome::Torn(_) => changes.len(),
            CrashOutcome::Gone => 0,
            CrashOutcome::Random(rng) => rng.usize(..=changes.len()),
        };
        for change in &changes[..kept] {
            change.apply(&mut self.durable_names);
        }
        // A name is lost if its directory is.
        let names = self.durable_names.clone();
        self.durable_names.retain(|path, _| {
            parent(path).is_empty() || names.get(parent(path)) == Some(&Node::Dir)
        });
        let before = std::mem::replace(&mut self.names, self.durable_names.clone());
        let gone =
            before.values().filter(|node| !self.durable_names.values().any(|named| named == *node));
        self.unnamed.extend(
            gone.filter_map(|node| if let Node::File(inode) = node { Some(*inode) } else { None }),
        );
        self.forget_nameless();
    }

    fn inode(&mut self, file: &FileId) -> io::Result<&mut Inode> {
        if file.incarnation != self.incarnation {
            return Err(io::Error::other("fake disk: a file that was opened before the crash"));
        }
        self.check_running()?;
        Ok(&mut self.inodes[file.inode])
    }

    /// Counts a modifying call or sync, and fails it if an injected fault is due.
    fn step(&mut self) -> io::Result<()> {
        self.check_running()?;
        self.stopped = self.stop_at == Some(self.steps);
        self.check_running()?;
        self.steps += 1;
        if self.full_at == Some(self.steps - 1) {
            Err(io::ErrorKind::StorageFull.into())
        } else {
            Ok(())
        }
    }

    fn check_running(&self) -> io::Result<()> {
        if self.stopped { Err(io::Error::other(FakeError::Stopped)) } else { Ok(()) }
    }

    /// Total length of all files that have a name.
    fn used(&self) -> u64 {
        let len = |node: &Node| match node {
            Node::File(inode) => self.inodes[*inode].len,
            Node::Dir => 0,
        };
        self.names.values().map(len).sum()
    }

    /// Frees the memory of deleted files that no crash can bring back. Unlike a real system, this
    /// disk does not let a deleted file be read.
    fn forget_nameless(&mut self) {
        let candidates = std::mem::take(&mut self.unnamed);
        for number in candidates {
            let node = Node::File(number);
            let added = self
                .unsynced
                .iter()
                .filter_map(|change| change.added.as_ref().map(|(_, node)| node));
            if self
                .names
                .values()
                .chain(self.durable_names.values())
                .chain(added)
                .any(|named| *named == node)
            {
                self.unnamed.push(number);
            } else {
                self.inodes[number] = Inode::default();
            }
        }
    }

    fn change_names(&mut self, change: NameChange) {
        let replaced =
            change.added.as_ref().map_or(change.removed.as_ref(), |(path, _)| Some(path));
        if let Some(Node::File(inode)) = replaced.and_then(|path| self.names.get(path)) {
            self.unnamed.push(*inode);
        }
        change.apply(&mut self.names);
        self.unsynced.push(change);
    }

    fn count_sync(&mut self) -> io::Result<()> {
        self.syncs += 1;
        if self.fail_sync == Some(self.syncs - 1) {
            Err(io::Error::other(FakeError::Sync))
        } else {
            Ok(())
        }
    }

    /// Makes the writes to these bytes of a file durable.
    fn sync(&mut self, file: &FileId, bytes: Range<u64>) -> io::Result<()> {
        self.step()?;
        let counted = self.count_sync();
        let inode = self.inode(file)?;
        let sector = |offset: u64| usize::try_from(offset).unwrap_or(usize::MAX) / SECTOR_LEN;
        let written = inode.dirty.extract_if(sector(bytes.start)..sector(bytes.end), |_, _| true);
        if let Err(error) = counted {
            inode.lost.extend(written);
            return Err(error);
        }
        written.count();
        inode.durable_len = inode.len.min(inode.durable_len.max(bytes.end));
        Ok(())
    }

    fn sync_dir(&mut self, dir: &str) -> io::Result<()> {
        self.step()?;
        self.count_sync()?;
        let changes = std::mem::take(&mut self.unsynced);
        let (synced, others): (Vec<_>, Vec<_>) =
            changes.into_iter().partition(|change| change.dir == dir);
        for change in synced {
            change.apply(&mut self.durable_names);
        }
        self.unsynced = others;
        self.forget_nameless();
        Ok(())
    }

    /// Reads what the disk itself has, and not the sectors that a failed sync has dropped.
    fn read_direct(&mut self, file: &FileId, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let inode = self.inode(file)?;
        inode.swap_lost();
        let read = inode.try_read(offset, buf);
        inode.swap_lost();
        read
    }
}

impl NameChange {
    fn apply(&self, names: &mut BTreeMap<String, Node>) {
        if let Some(removed) = &self.removed {
            names.remove(removed);
        }
        if let Some((added, node)) = &self.added {
            names.insert(added.clone(), *node);
        }
    }
}

impl Inode {
    /// Swaps the cached and the on-disk content of the sectors that a failed sync has dropped.
    fn swap_lost(&mut self) {
        for (sector, other) in &mut self.lost {
            std::mem::swap(&mut self.sectors[*sector], other);
        }
    }

    fn try_read(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let read = self.read(offset, buf);
        let overlaps = |start: u64| {
            read > 0 && start < offset + read as u64 && offset < start + BLOCK_LEN as u64
        };
        let fails = self.unreadable.iter().any(|block| overlaps((block * BLOCK_LEN) as u64));
        if fails { Err(io::Error::from_raw_os_error(nix::libc::EIO)) } else { Ok(read) }
    }

    fn read(&self, offset: u64, buf: &mut [u8]) -> usize {
        let (Ok(at), Ok(len)) = (usize::try_from(offset), usize::try_from(self.len)) else {
            return 0;
        };
        let count = len.saturating_sub(at).min(buf.len());
        let mut done = 0;
        while done < count {
            let sector = (at + done) / SECTOR_LEN;
            let from = (at + done) % SECTOR_LEN;
            let piece = (SECTOR_LEN - from).min(count - done);
            match self.sectors.get(sector) {
                Some(Some(bytes)) => {
                    buf[done..done + piece].copy_from_slice(&bytes[from..from + piece])
                }
                _ => buf[done..done + piece].fill(0),
            }
            done += piece;
        }
        count
    }

    fn write(&mut self, offset: u64, bytes: &[u8]) {
        let at = usize::try_from(offset).expect("a fake file fits in memory");
        self.last_write_offset = offset;
        self.unreadable.retain(|block| {
            !(at / BLOCK_LEN..(at + bytes.len()).div_ceil(BLOCK_LEN)).contains(block)
        });
        self.len = self.len.max(offset + bytes.len() as u64);
        self.sectors.resize(self.sectors.len().max((at + bytes.len()).div_ceil(SECTOR_LEN)), None);
        let mut done = 0;
        while done < bytes.len() {
            let sector = (at + done) / SECTOR_LEN;
            let from = (at + done) % SECTOR_LEN;
            let piece = &bytes[done..done + (SECTOR_LEN - from).min(bytes.len() - done)];
            done += piece.len();
            let old = &self.sectors[sector];
            // Zeros over zeros need no memory; otherwise preparing segments would fill it.
            if old.is_none()
                && !self.lost.contains_key(&sector)
                && *piece == [0; SECTOR_LEN][..piece.len()]
            {
                continue;
            }
            let on_disk = self.lost.remove(&sector).unwrap_or_else(|| old.clone());
            self.dirty.entry(sector).or_insert(on_disk);
            let mut new = old.as_deref().copied().unwrap_or([0; SECTOR_LEN]);
            new[from..from + piece.len()].copy_from_slice(piece);
            self.sectors[sector] = (new != [0; SECTOR_LEN]).then(|| Rc::new(new));
        }
    }

    /// Whether these bytes are on disk: they were synced, or equal the synced ones.
    fn survives(&self, from: u64, to: u64) -> bool {
        let (Ok(at), Ok(end)) = (usize::try_from(from), usize::try_from(to)) else { return false };
        let first = at / SECTOR_LEN;
        let last = end.div_ceil(SECTOR_LEN);
        let is_same = |(sector, on_disk): (&usize, &Sector)| {
            let start = sector * SECTOR_LEN;
            let from = at.saturating_sub(start);
            let to = (end - start).min(SECTOR_LEN);
            let bytes = |sector: &Sector| sector.as_deref().map_or([0; SECTOR_LEN], |bytes| *bytes);
            bytes(on_disk)[from..to] == bytes(&self.sectors[*sector])[from..to]
        };
        to <= self.len.min(self.durable_len)
            && self.dirty.range(first..last).all(is_same)
            && self.lost.range(first..last).all(is_same)
    }

    /// Applies a power cut to the file's unsynced sectors, and returns how many were lost.
    fn crash(&mut self, crash_outcome: &mut CrashOutcome<'_>) -> u64 {
        let mut lost = 0;
        let torn_at = match crash_outcome {
            CrashOutcome::Torn(bytes) => {
                usize::try_from(self.last_write_offset + *bytes).unwrap_or(usize::MAX)
            }
            _ => 0,
        };
        for (sector, on_disk) in std::mem::take(&mut self.dirty) {
            let start = sector * SECTOR_LEN;
            let stays = match crash_outcome {
                CrashOutcome::Random(rng) => rng.bool(),
                CrashOutcome::Torn(_) => start + SECTOR_LEN <= torn_at,
                CrashOutcome::Kept | CrashOutcome::Gone | CrashOutcome::Named => false,
            };
            if stays {
                continue;
            }
            let mut bytes = on_disk.as_deref().copied().unwrap_or([0; SECTOR_LEN]);
            if start < torn_at
                && let Some(written) = &self.sectors[sector]
            {
                bytes[..torn_at - start].copy_from_slice(&written[..torn_at - start]);
            }
            let left = (bytes != [0; SECTOR_LEN]).then(|| Rc::new(bytes));
            lost += u64::from(self.sectors[sector] != left);
            self.sectors[sector] = left;
        }
        for (sector, on_disk) in std::mem::take(&mut self.lost) {
            lost += u64::from(self.sectors[sector] != on_disk);
            self.sectors[sector] = on_disk;
        }
        let keeps_len = match crash_outcome {
            CrashOutcome::Random(rng) => rng.bool(),
            CrashOutcome::Torn(_) => true,
            CrashOutcome::Kept | CrashOutcome::Gone | CrashOutcome::Named => false,
        };
        if !keeps_len {
            self.truncate();
        }
        self.durable_len = self.len;
        lost
    }

    /// Resets the file to its last synced length.
    fn truncate(&mut self) {
        self.cut(self.durable_len);
    }

    /// Truncates the file to `len` bytes. After a crash that restores the length, bytes that were
    /// cut off may be zeros.
    fn cut(&mut self, len: u64) {
        self.len = len;
        let len = usize::try_from(self.len).expect("a fake file fits in memory");
        let sectors = len.div_ceil(SECTOR_LEN);
        self.sectors.truncate(sectors);
        self.dirty.retain(|sector, _| *sector < sectors);
        self.lost.retain(|sector, _| *sector < sectors);
        if let Some(Some(last)) = self.sectors.last_mut()
            && !len.is_multiple_of(SECTOR_LEN)
        {
            Rc::make_mut(last)[len % SECTOR_LEN..].fill(0);
        }
    }
}

impl Disk for FakeDisk {
    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        let state = self.state();
        state.check_running()?;
        if !dir.is_empty() && state.names.get(dir) != Some(&Node::Dir) {
            return Err(io::ErrorKind::NotFound.into());
        }
        let names = state.names.keys().filter(|path| parent(path) == dir);
        Ok(names.map(|path| path.rsplit('/').next().unwrap_or_default().to_owned()).collect())
    }

    fn make_dir(&mut self, dir: &str) -> io::Result<()> {
        let mut state = self.state();
        state.step()?;
        if !state.names.contains_key(dir) {
            state.change_names(NameChange {
                dir: parent(dir).to_owned(),
                removed: None,
                added: Some((dir.to_owned(), Node::Dir)),
            });
        }
        Ok(())
    }

    fn create(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        let mut state = self.state();
        state.step()?;
        if state.names.contains_key(path) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        state.inodes.push(Inode::default());
        let inode = state.inodes.len() - 1;
        state.change_names(NameChange {
            dir: parent(path).to_owned(),
            removed: None,
            added: Some((path.to_owned(), Node::File(inode))),
        });
        Ok(Box::new(FakeFile {
            disk: self.clone(),
            id: FileId { inode, incarnation: state.incarnation },
        }))
    }

    fn open(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        let state = self.state();
        state.check_running()?;
        match state.names.get(path) {
            Some(Node::File(inode)) => Ok(Box::new(FakeFile {
                disk: self.clone(),
                id: FileId { inode: *inode, incarnation: state.incarnation },
            })),
            _ => Err(io::ErrorKind::NotFound.into()),
        }
    }

    fn start_sync_dir(&mut self, dir: &str) {
        self.state().start(Held::SyncDir(dir.to_owned()));
    }

    fn has_request(&self) -> bool {
        self.is_held() || self.has_completion()
    }

    fn poll(&mut self) -> Option<Completion> {
        let (outcome, took_us) = self.state().finished.take()?;
        Some(Completion { result: outcome.into_result(), took_us })
    }

    fn wait(&mut self) -> Completion {
        let waits = u64::from(self.is_held());
        self.state().waits += waits;
        self.finish_request();
        self.poll().unwrap_or_else(|| Completion {
            result: Err(io::Error::other("fake disk: a request from before the crash")),
            took_us: 0,
        })
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state();
        state.step()?;
        let node = *state.names.get(from).ok_or(io::ErrorKind::NotFound)?;
        assert_eq!(parent(from), parent(to), "nothing here moves between directories");
        let added = Some((to.to_owned(), node));
        state.change_names(NameChange {
            dir: parent(from).to_owned(),
            removed: Some(from.to_owned()),
            added,
        });
        if let Some(steps) = state.stop_behind_rename.take() {
            state.stop_at = Some(state.steps + steps);
        }
        Ok(())
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        let mut state = self.state();
        state.check_running()?;
        if !state.names.contains_key(path) {
            return Err(io::ErrorKind::NotFound.into());
        }
        state.step()?;
        state.change_names(NameChange {
            dir: parent(path).to_owned(),
            removed: Some(path.to_owned()),
            added: None,
        });
        Ok(())
    }

    fn sync_dir(&mut self, dir: &str) -> io::Result<()> {
        self.state().sync_dir(dir)
    }

    fn free_bytes(&self) -> Option<u64> {
        let state = self.state();
        state.space.filter(|_| !state.is_quota).map(|space| space.saturating_sub(state.used()))
    }
}

impl File for FakeFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.disk.state().inode(&self.id)?.try_read(offset, buf)
    }

    fn read_direct(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.disk.state().read_direct(&self.id, offset, buf)
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.disk.state().inode(&self.id)?.len)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut state = self.disk.state();
        state.step()?;
        state.writes += 1;
        let fails = state.fail_write == Some(state.writes - 1);
        let used = state.used();
        let space = state.space;
        let incarnation = state.incarnation;
        if self.id.incarnation != incarnation {
            return Err(io::Error::other("fake disk: a file that was opened before the crash"));
        }
        let inode = &mut state.inodes[self.id.inode];
        let growth = (offset + bytes.len() as u64).saturating_sub(inode.len);
        if growth > 0 && space.is_some_and(|space| space < used + growth) {
            return Err(io::ErrorKind::StorageFull.into());
        }
        if fails {
            inode.write(offset, &bytes[..bytes.len() / 2]);
            return Err(io::Error::other(FakeError::Write));
        }
        inode.write(offset, bytes);
        Ok(())
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        let mut state = self.disk.state();
        state.step()?;
        state.inode(&self.id)?.cut(len);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.state().sync(&self.id, 0..u64::MAX)
    }

    fn start(&self, request: Request<'_>) {
        let held = match request {
            // The bytes may reach the disk at any time from now on.
            Request::Write { offset, parts, is_synced } => {
                let mut bytes = parts.concat();
                bytes.resize(bytes.len().next_multiple_of(BLOCK_LEN), 0);
                match self.write_at(offset, &bytes) {
                    Ok(()) if is_synced => Held::Sync(self.id, offset..offset + bytes.len() as u64),
                    written => Held::Write(Outcome::of(written.map(|()| Vec::new()))),
                }
            }
            Request::Sync => Held::Sync(self.id, 0..u64::MAX),
            Request::Read { offset, len } => Held::Read { file: self.id, offset, len },
        };
        self.disk.state().start(held);
    }
}

/// What happens to unsynced sectors and names in a crash.
pub(super) enum CrashOutcome<'a> {
    /// All unsynced data survives, because only the process was killed.
    Kept,
    Gone,
    /// Changes of file names survive, but unsynced file content does not.
    Named,
    /// Only this many bytes of the last write of each file survive.
    Torn(u64),
    /// A random part of the unsynced data survives.
    Random(&'a mut Rng),
}
