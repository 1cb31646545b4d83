//! The `Disk` of a real data directory, which times and counts every system call.

use std::cell::{Cell, RefCell};
use std::fs::{self, DirBuilder, OpenOptions, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{DirBuilderExt, FileExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::rc::{Rc, Weak};
use std::time::{Duration, Instant};

use nix::errno::Errno;
use nix::fcntl::{FallocateFlags, fallocate};
use nix::libc;
use nix::sys::statfs::statfs;
use nix::sys::statvfs::statvfs;

use crate::directory::identity::{IDENTITY, IDENTITY_COPY};
use crate::directory::lock::LOCK;
use crate::directory::promised::PROMISED;
use crate::disk::direct::{DirectReader, DirectWriter};
use crate::disk::usage::{DiskCall, DiskUsage};
use crate::disk::write_buffer::WriteBuffer;
use crate::disk::{Disk, File, write_zeros};
use crate::limits::BLOCK_LEN;
use crate::log::segment::LOG_DIR;
use crate::snapshot::SNAPSHOT_DIR;

/// The permissions of a node's directories. Only the owner may read keys, values and the disk id.
const DIR_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

/// The time for merely accepting a write above which a disk counts as congested.
const CONGESTED: Duration = Duration::from_millis(20);

/// A data directory in the real file system.
#[derive(Debug)]
pub struct RealDisk {
    dir: PathBuf,
    writable: bool,
    shared: Rc<Shared>,
}

/// The statistics and buffers that a `RealDisk` shares with its open files.
#[derive(Debug, Default)]
struct Shared {
    usage: RefCell<DiskUsage>,
    last_call_us: Cell<u64>,
    last_sync_us: Cell<u64>,
    /// The time until which `write_behind` does nothing, because its last call blocked.
    congested_until: Cell<Option<Instant>>,
    /// The buffer for the direct writes to all files.
    write_buffer: RefCell<WriteBuffer>,
    on_read: RefCell<Option<Weak<dyn Fn()>>>,
}

impl Shared {
    /// Makes a call to the disk that moves `len` bytes, and counts it. All calls go through here.
    fn timed<T>(&self, kind: DiskCall, len: usize, call: impl FnOnce() -> T) -> T {
        let start = Instant::now();
        let result = call();
        let took_us = u64::try_from(start.elapsed().as_micros()).unwrap_or(u64::MAX);
        self.last_call_us.set(took_us);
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
        Ok(Box::new(RealFile {
            file: self.shared.metadata(|| options.open(self.path(path)))?,
            direct: RefCell::default(),
            write_us: Cell::default(),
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
        let sync = || fs::File::open(self.path(dir))?.sync_all();
        let result = self.shared.timed(DiskCall::Sync, 0, sync);
        self.shared.last_sync_us.set(self.shared.last_call_us.get());
        result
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

    fn last_sync_us(&self) -> u64 {
        self.shared.last_sync_us.get()
    }

    fn usage(&self) -> DiskUsage {
        *self.shared.usage.borrow()
    }
}

#[derive(Debug)]
struct RealFile {
    file: fs::File,
    direct: RefCell<Option<DirectWriter>>,
    /// The time spent in direct writes since the last sync. They wait for the disk, so it counts as
    /// part of the next sync.
    write_us: Cell<u64>,
    shared: Rc<Shared>,
}

impl RealFile {
    /// Reads until `buf` is full or the file ends.
    fn fill(
        &self,
        offset: u64,
        buf: &mut [u8],
        mut read_some: impl FnMut(&fs::File, u64, &mut [u8]) -> io::Result<usize>,
    ) -> io::Result<usize> {
        let mut read = 0;
        while read < buf.len() {
            if let Some(callback) = self.shared.on_read.borrow().as_ref().and_then(Weak::upgrade) {
                callback();
            }
            match read_some(&self.file, offset + read as u64, &mut buf[read..]) {
                Ok(0) => break,
                Ok(count) => read += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(read)
    }
}

impl File for RealFile {
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.shared.timed(DiskCall::Read, buf.len(), || {
            self.fill(offset, buf, |file, offset, buf| file.read_at(buf, offset))
        })
    }

    fn read_direct(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        self.shared.timed(DiskCall::Read, buf.len(), || {
            let mut reader = DirectReader::new(&self.file);
            self.fill(offset, buf, |file, offset, buf| reader.read_some(file, offset, buf))
        })
    }

    fn size(&self) -> io::Result<u64> {
        Ok(self.shared.metadata(|| self.file.metadata())?.len())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.shared.timed(DiskCall::Write, bytes.len(), || self.file.write_all_at(bytes, offset))
    }

    fn write_tail(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        let len = parts.iter().map(|part| part.len()).sum::<usize>().next_multiple_of(BLOCK_LEN);
        let mut direct = self.direct.borrow_mut();
        let writer = direct.get_or_insert_with(|| DirectWriter::new(&self.file));
        let buffer = &mut self.shared.write_buffer.borrow_mut();
        self.shared
            .timed(DiskCall::Write, len, || writer.write(&self.file, buffer, offset, parts))?;
        self.write_us.update(|us| us + self.shared.last_call_us.get());
        Ok(())
    }

    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        let allocate = || {
            fallocate(
                &self.file,
                FallocateFlags::empty(),
                from.cast_signed(),
                (to - from).cast_signed(),
            )
        };
        match self.shared.metadata(allocate) {
            Err(Errno::EOPNOTSUPP | Errno::EINTR) => write_zeros(self, from, to),
            other => Ok(other?),
        }
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.shared.metadata(|| self.file.set_len(len))
    }

    #[expect(
        unsafe_code,
        reason = "no crate that we use has this call; it takes a descriptor that is open and \
                  three numbers"
    )]
    fn write_behind(&self, offset: u64, len: u64) {
        let (Ok(offset), Ok(len)) = (i64::try_from(offset), i64::try_from(len)) else { return };
        let start = Instant::now();
        if self.shared.congested_until.get().is_some_and(|until| start < until) {
            return;
        }
        // SAFETY: it accesses no memory of this process.
        self.shared.timed(DiskCall::Write, 0, || unsafe {
            libc::sync_file_range(self.file.as_raw_fd(), offset, len, libc::SYNC_FILE_RANGE_WRITE)
        });
        // The call blocks while the queue of the disk is full. Like other work that can wait, it
        // then gets a tenth of the time.
        let took = start.elapsed();
        self.shared.congested_until.set((CONGESTED < took).then(|| start + 10 * took));
    }

    fn sync(&self) -> io::Result<()> {
        // fdatasync also syncs a changed length.
        let result = self.shared.timed(DiskCall::Sync, 0, || self.file.sync_data());
        self.shared.last_sync_us.set(self.write_us.take() + self.shared.last_call_us.get());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).expect("it exists").permissions().mode() & 0o777
    }

    #[test]
    fn a_reused_write_buffer_leaks_no_old_bytes_into_the_next_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut disk = RealDisk::open(dir.path()).unwrap();
        disk.create("first").unwrap().write_tail(0, &[b"old bytes"]).unwrap();
        assert!(disk.shared.write_buffer.borrow().blocks().starts_with(b"old bytes"));

        let next = disk.create("next").unwrap();
        next.write_tail(0, &[b"new"]).unwrap();
        assert!(fs::read(dir.path().join("next")).unwrap().starts_with(b"new\0\0\0"));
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
