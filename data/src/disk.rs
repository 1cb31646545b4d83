//! The file operations that this crate needs; few enough to simulate with all their faults. Paths
//! are relative to the data directory and use `/`. The empty path is the directory itself.
//!
//! A running node moves and syncs data with *requests*, which it starts and later finds completed.
//! A disk has one at a time. All other calls block. Of those, a running node needs only the ones
//! that create, rename, resize and delete files, and makes them while no request is in flight.

mod aio; // the requests to a real disk
mod direct; // files without the page cache
pub(crate) mod garbage; // deleting large files in slices
pub(crate) mod real;
pub(crate) mod usage; // counts calls and their time
pub(crate) mod write_buffer; // the memory of direct writes

use std::fmt::Debug;
use std::io;

use nix::libc;
use usage::DiskUsage;

use crate::limits::BLOCK_LEN;

/// Work on a file that its caller does not wait for. It bypasses the page cache.
#[derive(Clone, Copy, Debug)]
pub enum Request<'a> {
    /// Writes all parts, one after the other, and zeros up to the end of their last block. `offset`
    /// is the beginning of a block. With `is_synced`, these bytes are on disk at the completion,
    /// but earlier writes need not be.
    Write { offset: u64, parts: &'a [&'a [u8]], is_synced: bool },
    /// Makes all writes to the file durable.
    Sync,
    /// Reads bytes that lie within the file.
    Read { offset: u64, len: usize },
}

/// The end of a request.
#[derive(Debug)]
pub struct Completion {
    /// The bytes of a read, which are empty for other requests.
    pub result: io::Result<Vec<u8>>,
    /// The time since the request was started, in microseconds.
    pub took_us: u64,
}

/// The file operations on a data directory, real or simulated. After a failed write or sync its
/// content is uncertain, and the store makes no further calls.
///
/// Methods fail with the error of the underlying system call, such as `NotFound` or `StorageFull`.
pub trait Disk: Debug {
    /// Returns the names in a directory, in any order. Fails with `NotFound` if it does not exist.
    fn list(&mut self, dir: &str) -> io::Result<Vec<String>>;
    /// Creates a directory, unless it exists.
    fn make_dir(&mut self, dir: &str) -> io::Result<()>;
    /// Creates a file, which must not exist. It is durable once its directory is synced.
    fn create(&mut self, path: &str) -> io::Result<Box<dyn File>>;
    /// Opens an existing file.
    fn open(&mut self, path: &str) -> io::Result<Box<dyn File>>;
    /// Starts a request that makes the names in a directory durable.
    fn start_sync_dir(&mut self, dir: &str);
    /// Whether a request was started, and neither `poll` nor `wait` has returned its completion.
    fn has_request(&self) -> bool;
    /// Returns the completion of the request, if there is one and it has ended.
    fn poll(&mut self) -> Option<Completion>;
    /// Waits for the end of the request, which must exist.
    fn wait(&mut self) -> Completion;
    /// Renames a file and replaces the target. Durable once the directory is synced.
    fn rename(&mut self, from: &str, to: &str) -> io::Result<()>;
    /// Deletes a file. Durable once the directory is synced.
    fn remove(&mut self, path: &str) -> io::Result<()>;
    /// Returns once the names in a directory are on disk.
    fn sync_dir(&mut self, dir: &str) -> io::Result<()>;
    /// Returns the count and size of the calls to this disk and its files so far, and how long they
    /// have blocked. A disk that measures nothing reports zeros.
    fn usage(&self) -> DiskUsage {
        DiskUsage::default()
    }
    /// Whether overwriting a file needs new space. Then a full disk can fail a save in a prepared
    /// segment.
    fn is_copy_on_write(&self) -> bool {
        false
    }
    /// Returns the free disk space in bytes, if it is known.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// An open file of a [`Disk`].
///
/// Methods fail with the error of the underlying system call.
pub trait File: Debug {
    /// Reads until `buf` is full or the file ends. Returns the number of bytes.
    fn read_at(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Reads like `read_at`, but bypasses the page cache. The page cache may hide damage, or hold
    /// bytes that a failed sync has lost.
    fn read_direct(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize>;
    /// Returns the length of the file in bytes.
    fn size(&self) -> io::Result<u64>;
    /// Writes all of `bytes`. Extends the file if necessary.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Reserves space for `from..to`, if possible without writing it. Bytes that are there already
    /// may become zeros.
    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        write_zeros(self, from, to)
    }
    /// Shortens the file to `len` bytes.
    fn set_len(&self, len: u64) -> io::Result<()>;
    /// Returns once all writes to the file are on disk.
    fn sync(&self) -> io::Result<()>;
    /// Starts a request, whose result the file's [`Disk`] reports. That must have no other.
    fn start(&self, request: Request<'_>);
}

/// Waits for the request of a disk, if it has one. For starts and offline commands.
pub(crate) fn finish_request(disk: &mut dyn Disk) -> io::Result<()> {
    if disk.has_request() { disk.wait().result.map(drop) } else { Ok(()) }
}

/// Wraps the error of a failed sync so that it is not recognised as a full disk, after which the
/// step would be retried. A second sync can report success for pages that the first one has lost.
pub(crate) fn never_retried(error: io::Error) -> io::Error {
    if crate::snapshot::files::is_no_space(&error) { io::Error::other(error) } else { error }
}

/// The parent directory of `path`.
pub(crate) fn parent(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// Returns whether a file exists at `path`.
pub(crate) fn exists(disk: &mut dyn Disk, path: &str) -> io::Result<bool> {
    match disk.open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
        file => file.map(|_| true),
    }
}

/// Creates an empty file, and deletes an existing one first.
pub(crate) fn create_anew(disk: &mut dyn Disk, path: &str) -> io::Result<Box<dyn File>> {
    match disk.create(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            disk.remove(path)?;
            disk.create(path)
        }
        other => other,
    }
}

/// Returns the names in a directory, or an empty list if the directory does not exist.
pub(crate) fn list_existing(disk: &mut dyn Disk, dir: &str) -> io::Result<Vec<String>> {
    match disk.list(dir) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        names => names,
    }
}

/// Whether an error says that data is lost: the file is gone, or the disk or its file system cannot
/// read it.
pub(crate) fn is_lost(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::UnexpectedEof)
        || matches!(
            error.raw_os_error(),
            Some(libc::EIO | libc::EBADMSG | libc::EUCLEAN | libc::ENODATA)
        )
}

/// Reads up to `len_max` bytes of a possibly damaged file, bypassing the page cache. Unreadable
/// blocks become zeros, and a missing file is empty: checksums then find all kinds of damage alike.
pub(crate) fn salvage(
    disk: &mut dyn Disk,
    path: &str,
    offset: u64,
    len_max: u64,
    bytes: &mut Vec<u8>,
) -> io::Result<()> {
    bytes.clear();
    match disk.open(path) {
        Err(error) if is_lost(&error) => Ok(()),
        file => salvage_file(&*file?, offset, len_max, bytes),
    }
}

/// Reads up to `len_max` bytes of an open file without the page cache. Unreadable blocks become
/// zeros.
pub(crate) fn salvage_file(
    file: &dyn File,
    offset: u64,
    len_max: u64,
    bytes: &mut Vec<u8>,
) -> io::Result<()> {
    bytes.resize(
        usize::try_from(file.size()?.saturating_sub(offset).min(len_max))
            .map_err(io::Error::other)?,
        0,
    );
    if file.read_direct(offset, bytes).is_ok() {
        return Ok(());
    }
    // Read block by block, so that only the bad blocks are lost.
    let head_len = usize::try_from(offset.next_multiple_of(BLOCK_LEN as u64) - offset)
        .map_err(io::Error::other)?
        .min(bytes.len());
    let (head, rest) = bytes.split_at_mut(head_len);
    let mut offset = offset;
    for block in std::iter::once(head).chain(rest.chunks_mut(BLOCK_LEN)) {
        match file.read_direct(offset, block) {
            Err(error) if is_lost(&error) => block.fill(0),
            read => _ = read?,
        }
        offset += block.len() as u64;
    }
    Ok(())
}

/// Deletes a file, if it exists.
pub(crate) fn remove_existing(disk: &mut dyn Disk, path: &str) -> io::Result<()> {
    disk.remove(path)
        .or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(()) } else { Err(error) })
}

/// The number of bytes that `nonzero_len` compares with zeros at once.
const ZERO_PIECE_LEN: usize = 512;

static ZEROS: [u8; 64 << 10] = [0; 64 << 10];

/// Length of `bytes` without trailing zeros.
pub(crate) fn nonzero_len(bytes: &[u8]) -> usize {
    // Compare pieces first: most of a segment is zeros, and comparing memory is faster than looking
    // at single bytes. The pieces are small because some segments are short.
    let mut len = bytes.len();
    for piece in bytes.rchunks(ZERO_PIECE_LEN).take_while(|piece| **piece == ZEROS[..piece.len()]) {
        len -= piece.len();
    }
    bytes[..len].iter().rposition(|byte| *byte != 0).map_or(0, |at| at + 1)
}

/// Starts a request that writes `len` zeros, which are whole blocks.
pub(crate) fn start_zeros(file: &dyn File, offset: u64, len: usize) {
    let pieces = (0..len).step_by(ZEROS.len()).map(|at| &ZEROS[..ZEROS.len().min(len - at)]);
    file.start(Request::Write { offset, parts: &Vec::from_iter(pieces), is_synced: false });
}

/// Writes zeros from `from` to `to`, and waits for that.
pub(crate) fn write_zeros(file: &(impl File + ?Sized), from: u64, to: u64) -> io::Result<()> {
    let mut at = from;
    while at < to {
        let piece = usize::try_from(to - at).map_or(ZEROS.len(), |left| left.min(ZEROS.len()));
        file.write_at(at, &ZEROS[..piece])?;
        at += piece as u64;
    }
    Ok(())
}
