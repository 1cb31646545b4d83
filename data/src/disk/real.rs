//! The `Disk` of a real data directory, which times and counts every system call.

use std::cell::{Cell, RefCell};
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::time::Instant;

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::sys::statfs::statfs;
use nix::sys::statvfs::statvfs;

use crate::directory::identity::{IDENTITY, IDENTITY_COPY};
use crate::directory::lock::LOCK;
use crate::directory::promised::PROMISED;
use crate::disk::aio::{Operation, Requests};
use crate::disk::direct::{OpenFile, read_fully};
use crate::disk::usage::{DiskCall, DiskUsage};
use crate::disk::{Completion, Disk, File, Request, write_zeros};
use crate::limits::{BLOCK_LEN, READ_LEN_MAX};
use crate::log::segment::LOG_DIR;
use crate::snapshot::SNAPSHOT_DIR;

/// The permissions of a node's directories. Only the owner may read keys, values and the disk id.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// A data directory in the real file system.
#[derive(Debug)]
pub struct RealDisk {
    dir: PathBuf,
    writable: bool,
    shared: Rc<Shared>,
}

/// The statistics and the request that a `RealDisk` shares with its open files.
#[derive(Debug, Default)]
struct Shared {
    usage: RefCell<DiskUsage>,
    requests: RefCell<Requests>,
    on_read: RefCell<Option<Weak<dyn Fn()>>>,
}

impl Shared {
    /// Makes a call to the disk that moves `len` bytes, and counts it. All calls go through here.
    fn timed<T>(&self, kind: DiskCall, len: usize, call: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = call();
        let took_us = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.usage.borrow_mut().add(kind, len as u64, took_us);
        result
    }

    fn metadata<T>(&self, call: impl FnOnce() -> T) -> T {
        self.timed(DiskCall::Metadata, 0, call)
    }
}

impl RealDisk {
    /// The files and folders that a node keeps in its directory.
    pub const OWN_NAMES: [&str; 7] =
        [IDENTITY, IDENTITY_COPY, PROMISED[0], PROMISED[1], LOCK, LOG_DIR, SNAPSHOT_DIR];

    /// Opens an existing directory.
    ///
    /// # Errors
    ///
    /// Fails if `dir` does not exist, cannot be accessed, or is not a directory.
    pub fn open(dir: &Path) -> io::Result<RealDisk> {
        Ok(RealDisk { writable: true, ..RealDisk::open_read_only(dir)? })
    }

    /// Opens an existing directory to read only, which works even on a read-only file system.
    ///
    /// # Errors
    ///
    /// Those of [`RealDisk::open`].
    pub fn open_read_only(dir: &Path) -> io::Result<RealDisk> {
        if !fs::metadata(dir)?.is_dir() {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        Ok(RealDisk { dir: dir.to_owned(), writable: false, shared: Rc::default() })
    }

    /// Creates the directory and its parents durably, unless they exist. Only the owner can access
    /// it; its parents get the usual permissions.
    ///
    /// # Errors
    ///
    /// Fails if a directory cannot be created or synced, or if `dir` is not a directory.
    pub fn create(dir: &Path) -> io::Result<RealDisk> {
        let dir = std::path::absolute(dir)?;
        let missing: Vec<&Path> = dir.ancestors().take_while(|dir| !dir.exists()).collect();
        for made in missing.iter().rev() {
            let mode = if **made == *dir { DIR_MODE } else { 0o777 };
            match DirBuilder::new().mode(mode).create(made) {
                Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
                _ => {}
            }
            if let Some(parent) = made.parent() {
                fs::File::open(parent)?.sync_all()?;
            }
        }
        RealDisk::open(&dir)
    }

    /// Lets requests run while their caller goes on. Until then each is carried out as it is
    /// started. Returns a descriptor that signals every completion to an edge-triggered poll.
    ///
    /// # Errors
    ///
    /// Fails if the kernel refuses Linux AIO, for example under a seccomp filter.
    pub fn use_aio(&self) -> io::Result<OwnedFd> {
        self.shared.requests.borrow_mut().use_aio()
    }

    /// Calls `callback` before each read, until the caller drops it. So the thread that loads a
    /// directory can do other work in between.
    pub fn on_read(&self, callback: &Rc<dyn Fn()>) {
        self.shared.on_read.replace(Some(Rc::downgrade(callback)));
    }

    /// Removes the permissions of other users from the files. Returns whether there were any.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be listed, or if permissions cannot be read or changed.
    pub fn restrict(&self) -> io::Result<bool> {
        let mut names = Vec::new();
        for entry in fs::read_dir(&self.dir)? {
            names.push(entry?.file_name());
        }
        let mut open: Vec<PathBuf> = RealDisk::OWN_NAMES
            .iter()
            .filter(|name| names.iter().any(|there| there == *name))
            .map(|name| self.path(name))
            .collect();
        // If the directory has other files, it is not only for this node.
        if names.iter().all(|name| RealDisk::OWN_NAMES.iter().any(|ours| name == ours)) {
            open.push(self.dir.clone());
        }
        let mut restricted = false;
        for path in open {
            let mode = fs::metadata(&path)?.permissions().mode();
            if mode & 0o077 != 0 {
                fs::set_permissions(&path, Permissions::from_mode(mode & 0o700))?;
                restricted = true;
            }
        }
        Ok(restricted)
    }

    /// Returns the size of the file system that holds the directory, if it is known.
    pub fn total_bytes(&self) -> Option<u64> {
        statvfs(&self.dir)
            .ok()
            .map(|found| found.blocks() * found.fragment_size())
            .filter(|total| *total > 0)
    }

    fn open_with(&self, path: &str, options: &OpenOptions) -> io::Result<Box<dyn File>> {
        let file = self.shared.metadata(|| options.open(self.path(path)))?;
        Ok(Box::new(RealFile {
            file: Rc::new(OpenFile::new(file, self.writable)),
            len_min: Cell::new(0),
            shared: self.shared.clone(),
        }))
    }

    fn path(&self, path: &str) -> PathBuf {
        if path.is_empty() { self.dir.clone() } else { self.dir.join(path) }
    }
}

impl Disk for RealDisk {
    fn list(&mut self, dir: &str) -> io::Result<Vec<String>> {
        // No file of ours has a name that is not UTF-8.
        self.shared.metadata(|| {
            fs::read_dir(self.path(dir))?
                .filter_map(|entry| {
                    entry.map(|entry| entry.file_name().into_string().ok()).transpose()
                })
                .collect()
        })
    }

    fn make_dir(&mut self, dir: &str) -> io::Result<()> {
        match self.shared.metadata(|| DirBuilder::new().mode(DIR_MODE).create(self.path(dir))) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            other => other,
        }
    }

    fn create(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        self.open_with(
            path,
            OpenOptions::new().read(true).write(true).create_new(true).mode(FILE_MODE),
        )
    }

    fn open(&mut self, path: &str) -> io::Result<Box<dyn File>> {
        self.open_with(path, OpenOptions::new().read(true).write(self.writable))
    }

    fn rename(&mut self, from: &str, to: &str) -> io::Result<()> {
        self.shared.metadata(|| fs::rename(self.path(from), self.path(to)))
    }

    fn remove(&mut self, path: &str) -> io::Result<()> {
        self.shared.metadata(|| fs::remove_file(self.path(path)))
    }

    fn sync_dir(&mut self, dir: &str) -> io::Result<()> {
        self.shared.timed(DiskCall::Sync, 0, || fs::File::open(self.path(dir))?.sync_all())
    }

    fn start_sync_dir(&mut self, dir: &str) {
        self.shared.timed(DiskCall::Sync, 0, || {
            let dir = fs::File::open(self.path(dir)).map(|dir| Rc::new(OpenFile::new(dir, false)));
            self.shared.requests.borrow_mut().start(dir, Operation::SyncDir, &[]);
        });
    }

    fn has_request(&self) -> bool {
        self.shared.requests.borrow().has_request()
    }

    fn poll(&mut self) -> Option<Completion> {
        self.shared.requests.borrow_mut().poll()
    }

    fn wait(&mut self) -> Completion {
        self.shared.requests.borrow_mut().wait()
    }

    fn is_copy_on_write(&self) -> bool {
        const BTRFS_ZFS_BCACHEFS: [i128; 3] = [0x9123_683e, 0x2fc1_2fc1, 0xca45_1a4e];
        self.shared
            .metadata(|| statfs(&self.dir))
            .is_ok_and(|found| BTRFS_ZFS_BCACHEFS.contains(&found.filesystem_type().0.into()))
    }

    fn free_bytes(&self) -> Option<u64> {
        // A file system without a size reports zeros.
        let found =
            self.shared.metadata(|| statvfs(&self.dir)).ok().filter(|found| found.blocks() > 0)?;
        Some(found.blocks_available() * found.fragment_size())
    }

    fn usage(&self) -> DiskUsage {
        *self.shared.usage.borrow()
    }
}

#[derive(Debug)]
struct RealFile {
    file: Rc<OpenFile>,
    /// A length that the file is known to have, so that most writes need not ask for it.
    len_min: Cell<u64>,
    shared: Rc<Shared>,
}

impl RealFile {
    /// Reads until `buf` is full or the file ends, in pieces between which `on_read` is called.
    fn read(
        &self,
        offset: u64,
        buf: &mut [u8],
        read_some: impl Fn(u64, &mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        self.shared.timed(DiskCall::Read, buf.len(), || {
            read_fully(offset, buf, |offset, buf| {
                self.announce_read();
                let len = buf.len().min(READ_LEN_MAX);
                read_some(offset, &mut buf[..len])
            })
        })
    }

    fn announce_read(&self) {
        if let Some(callback) = self.shared.on_read.borrow().as_ref().and_then(Weak::upgrade) {
            callback();
        }
    }

    /// Reserves space without writing it. Returns false if the file system cannot.
    fn try_allocate(&self, from: u64, to: u64) -> io::Result<bool> {
        let len = (to - from).cast_signed();
        let allocate =
            || fallocate(&self.file.plain, FallocateFlags::empty(), from.cast_signed(), len);
        match self.shared.metadata(allocate) {
            Err(Errno::EOPNOTSUPP | Errno::EINTR) => Ok(false),
            other => Ok(other.map(|()| true)?),
        }
    }

    /// Makes the file at least `len` bytes long, because ext4 blocks in a write that extends it.
    fn extend_to(&self, len: u64) -> io::Result<()> {
        if self.len_min.get() < len {
            let size = self.size()?;
            if size < len {
                self.try_allocate(size, len)?;
            }
            self.len_min.set(size.max(len));
        }
        Ok(())
    }
}

impl File for RealFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.read(offset, buf, |offset, buf| self.file.plain.read_at(buf, offset))
    }

    fn read_direct(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.read(offset, buf, |offset, buf| self.file.read_direct(offset, buf))
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.shared.metadata(|| self.file.plain.metadata())?.len())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let write = || self.file.plain.write_all_at(bytes, offset);
        self.shared.timed(DiskCall::Write, bytes.len(), write)
    }

    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        if self.try_allocate(from, to)? { Ok(()) } else { write_zeros(self, from, to) }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.len_min.set(0);
        self.shared.metadata(|| self.file.plain.set_len(len))
    }

    fn sync(&self) -> io::Result<()> {
        // fdatasync also syncs a changed length.
        self.shared.timed(DiskCall::Sync, 0, || self.file.plain.sync_data())
    }

    fn start(&self, request: Request<'_>) {
        let start = |kind, len, prepared: io::Result<()>, operation, parts| {
            let file = prepared.map(|()| self.file.clone());
            let requests = &mut self.shared.requests.borrow_mut();
            self.shared.timed(kind, len, || requests.start(file, operation, parts));
        };
        match request {
            Request::Write { offset, parts, is_synced } => {
                assert!(offset.is_multiple_of(BLOCK_LEN as u64), "a write within a block");
                let len = parts.iter().map(|part| part.len()).sum::<usize>();
                let len = len.next_multiple_of(BLOCK_LEN);
                let prepared = self.extend_to(offset + len as u64);
                let operation = Operation::Write { offset, is_synced };
                if is_synced {
                    self.shared.usage.borrow_mut().add(DiskCall::Write, len as u64, 0);
                    start(DiskCall::Sync, 0, prepared, operation, parts);
                } else {
                    start(DiskCall::Write, len, prepared, operation, parts);
                }
            }
            Request::Sync => start(DiskCall::Sync, 0, Ok(()), Operation::Sync, &[]),
            Request::Read { offset, len } => {
                self.announce_read();
                start(DiskCall::Read, len, Ok(()), Operation::Read { offset, len }, &[]);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("it exists").permissions().mode() & 0o777
    }

    fn run(disk: &mut RealDisk, file: &dyn File, request: Request<'_>) -> io::Result<Vec<u8>> {
        file.start(request);
        assert!(disk.has_request());
        disk.wait().result
    }

    /// Returns a disk that carries out each request at once, and one with AIO if the kernel allows.
    fn disks(dir: &Path) -> [RealDisk; 2] {
        let disks = ["blocking", "aio"].map(|name| RealDisk::create(&dir.join(name)).unwrap());
        let _ = disks[1].use_aio();
        disks
    }

    #[test]
    fn a_reused_write_buffer_leaks_no_old_bytes_into_the_next_file() {
        let dir = tempfile::tempdir().unwrap();
        for mut disk in disks(dir.path()) {
            for (name, bytes) in [("first", &b"old bytes"[..]), ("next", b"new")] {
                let file = disk.create(name).unwrap();
                let write = Request::Write { offset: 0, parts: &[bytes], is_synced: true };
                run(&mut disk, &*file, write).unwrap();
            }
            assert!(fs::read(disk.path("next")).unwrap().starts_with(b"new\0\0\0"));
        }
    }

    #[test]
    fn requests_write_sync_and_read_the_same_with_and_without_aio() {
        let dir = tempfile::tempdir().unwrap();
        let bytes = Vec::from_iter((0..20_000_u32).map(|at| (at % 251).to_le_bytes()[0]));
        for mut disk in disks(dir.path()) {
            let file = disk.create("file").unwrap();
            let (blocks, tail) = bytes.split_at(4 * BLOCK_LEN);
            let parts = [&blocks[..7], &blocks[7..]];
            run(&mut disk, &*file, Request::Write { offset: 0, parts: &parts, is_synced: false })
                .unwrap();
            file.write_at(blocks.len() as u64, tail).unwrap();
            run(&mut disk, &*file, Request::Sync).unwrap();
            for range in [0..20_000, 4_095..4_097, 19_999..20_000] {
                let read = Request::Read { offset: range.start as u64, len: range.len() };
                assert!(run(&mut disk, &*file, read).unwrap() == bytes[range]);
            }
            disk.start_sync_dir("");
            disk.wait().result.unwrap();
            disk.start_sync_dir("missing");
            assert_eq!(disk.wait().result.unwrap_err().kind(), io::ErrorKind::NotFound);
            assert!(!disk.has_request() && disk.poll().is_none());
        }
    }

    #[test]
    fn new_files_and_directories_are_unreadable_for_other_users() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        let dir = parent.path().join("above/n1");
        let mut disk = RealDisk::create(&dir).expect("it is made");
        disk.make_dir(LOG_DIR).expect("it is made");
        disk.create("log/segment").expect("it is made");
        let _lock = crate::lock(&dir).expect("nobody has it");
        assert_eq!(
            ["", LOG_DIR, "log/segment", LOCK].map(|path| mode(&dir.join(path))),
            [0o700, 0o700, 0o600, 0o600]
        );
        assert!(!disk.restrict().expect("all is ours"));
    }

    #[test]
    fn permissions_are_restricted_only_in_a_directory_without_foreign_files() {
        let parent = tempfile::tempdir().expect("a temporary directory");
        for (name, others) in [("own", false), ("shared", true)] {
            let dir = parent.path().join(name);
            fs::create_dir_all(dir.join(LOG_DIR)).expect("it is made");
            fs::write(dir.join(IDENTITY), "").expect("it is written");
            fs::write(dir.join(PROMISED[0]), "").expect("it is written");
            let mut open = vec![dir.join(LOG_DIR), dir.join(IDENTITY), dir.clone()];
            if others {
                fs::write(dir.join("notes"), "").expect("it is written");
                open.push(dir.join("notes"));
            }
            for path in &open {
                fs::set_permissions(path, Permissions::from_mode(0o755)).expect("it is ours");
            }
            let disk = RealDisk::open(&dir).expect("it exists");
            assert!(disk.restrict().expect("all is ours"));
            assert!(!disk.restrict().expect("all is ours"), "once is enough");
            let kept = if others { 0o755 } else { 0o700 };
            let expected = [0o700, 0o700, kept, 0o755];
            assert_eq!(
                open.iter().map(|path| mode(path)).collect::<Vec<_>>(),
                expected[..open.len()],
                "{name}"
            );
        }
    }

    #[test]
    fn allocated_space_reads_as_zeros() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = RealDisk::open(dir.path()).unwrap();
        let file = disk.create("a").unwrap();
        file.write_at(0, b"head").unwrap();
        file.allocate(4, 1 << 20).unwrap();
        assert!(
            fs::read(dir.path().join("a")).unwrap()
                == [&b"head"[..], &vec![0; (1 << 20) - 4]].concat()
        );
    }
}
