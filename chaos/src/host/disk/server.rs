//! The process that serves a block device, as the one file of a FUSE mount.
//!
//! Its standard input is the FUSE connection, and its standard output is a socket on which chaos
//! sends [`Order`]s. It ends when the loop device releases the file.
//!
//! It must hold nothing that depends on the device: no descriptor of it, and no mount namespace in
//! which it is mounted. Otherwise, if it were killed, the kernel would write out that file system
//! and wait for this process for ever. For the same reason it is not a thread of chaos.

use std::fs::OpenOptions;
use std::io::{self, BufRead as _, BufReader, Write as _};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, SystemTime};

use data::DiskCall;
use fastrand::Rng;
use fuser::{
    Config, FileAttr, FileHandle, FileType, Filesystem, FopenFlags, INodeNo, LockOwner, OpenFlags,
    ReplyAttr, ReplyData, ReplyEmpty, ReplyOpen, ReplyWrite, Request, Session, SessionACL,
    WriteFlags,
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::cache::Cache;
use super::timing::{Timing, TimingArgs};

/// The number of requests that the device works on at once. Each waits on its own thread.
const QUEUE_DEPTH: usize = 4;

/// An order to the server, as a line of JSON. The reply is a line with a number.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(super) enum Order {
    /// Begin to serve, because the FUSE connection has been mounted.
    Serve,
    CutPower,
    /// Restore the power, and reply with the number of bytes that were lost.
    RestorePower {
        seed: u64,
    },
}

/// Serves the file `image` until the device is removed.
pub(crate) fn serve(image: &Path, timing: &TimingArgs) -> io::Result<()> {
    let control = UnixStream::from(io::stdout().as_fd().try_clone_to_owned()?);
    let mut orders = BufReader::new(control.try_clone()?).lines();
    if orders.next().is_none() {
        return Ok(()); // chaos has ended before it needed the device
    }
    let image = OpenOptions::new().read(true).write(true).open(image)?;
    let len = image.metadata()?.len();
    let disk =
        Arc::new(Disk { cache: Mutex::new(Cache::new(image)), timing: Timing::new(timing)? });
    let file = DiskFile { disk: Arc::clone(&disk), len };
    let mut config = Config::default();
    config.n_threads = Some(QUEUE_DEPTH);
    let connection = io::stdin().as_fd().try_clone_to_owned()?;
    let session = Session::from_fd(file, connection, SessionACL::All, config)?;
    writeln!(&control, "0")?;
    thread::spawn(move || {
        let _ = orders.try_for_each(|line| {
            writeln!(&control, "{}", disk.obey(serde_json::from_str(&line?)?)?)
        });
        // Without chaos, a stalled disk would keep its node and its mount for ever.
        let _ = disk.timing.heal();
        let _ = control.shutdown(std::net::Shutdown::Both);
    });
    session.run()
}

struct Disk {
    cache: Mutex<Cache>,
    timing: Timing,
}

impl Disk {
    fn obey(&self, order: Order) -> io::Result<u64> {
        match order {
            Order::Serve => Ok(0),
            Order::CutPower => {
                self.cache.lock().cut_power();
                Ok(0)
            }
            Order::RestorePower { seed } => {
                self.cache.lock().restore_power(&mut Rng::with_seed(seed))
            }
        }
    }

    fn read(&self, offset: u64, len: u32) -> io::Result<Vec<u8>> {
        self.timing.wait(DiskCall::Read, len.into())?;
        self.cache.lock().read(offset, len as usize)
    }

    /// Writes first and waits then, so that a power cut can tear a write that is in progress.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.cache.lock().write(offset, bytes)?;
        self.timing.wait(DiskCall::Write, bytes.len() as u64)
    }

    fn flush(&self) -> io::Result<()> {
        let covered = self.cache.lock().count();
        self.timing.wait(DiskCall::Sync, 0)?;
        self.cache.lock().flush(covered);
        Ok(())
    }
}

/// The FUSE file system, whose root is the file under the loop device.
struct DiskFile {
    disk: Arc<Disk>,
    len: u64,
}

impl Filesystem for DiskFile {
    fn getattr(&self, _: &Request, ino: INodeNo, _: Option<FileHandle>, reply: ReplyAttr) {
        let time = SystemTime::UNIX_EPOCH;
        let attributes = FileAttr {
            ino,
            size: self.len,
            blocks: 0,
            atime: time,
            mtime: time,
            ctime: time,
            crtime: time,
            kind: FileType::RegularFile,
            perm: 0o600,
            nlink: 1,
            uid: 0,
            gid: 0,
            rdev: 0,
            blksize: 0,
            flags: 0,
        };
        reply.attr(&Duration::from_hours(24), &attributes);
    }

    fn open(&self, _: &Request, _: INodeNo, _: OpenFlags, _: bool, reply: ReplyOpen) {
        // No page cache may stand between the device and this process.
        let flags = FopenFlags::FOPEN_DIRECT_IO | FopenFlags::FOPEN_PARALLEL_DIRECT_WRITES;
        reply.opened(FileHandle(0), flags);
    }

    fn read(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        len: u32,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyData,
    ) {
        match self.disk.read(offset, len) {
            Ok(bytes) => reply.data(&bytes),
            Err(error) => reply.error(error.into()),
        }
    }

    fn write(
        &self,
        _: &Request,
        _: INodeNo,
        _: FileHandle,
        offset: u64,
        bytes: &[u8],
        _: WriteFlags,
        _: OpenFlags,
        _: Option<LockOwner>,
        reply: ReplyWrite,
    ) {
        match self.disk.write(offset, bytes) {
            Ok(()) => reply.written(u32::try_from(bytes.len()).expect("FUSE counts in 32 bits")),
            Err(error) => reply.error(error.into()),
        }
    }

    /// A loop device turns each flush into an fsync of its file.
    fn fsync(&self, _: &Request, _: INodeNo, _: FileHandle, _: bool, reply: ReplyEmpty) {
        match self.disk.flush() {
            Ok(()) => reply.ok(),
            Err(error) => reply.error(error.into()),
        }
    }
}
