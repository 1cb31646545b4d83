//! Runs the requests to a real disk, one at a time, through Linux AIO. The kernel reports their end
//! on an eventfd, so the node needs no second thread. Where the kernel refuses AIO, a request is
//! carried out before it returns.
//!
//! The kernel uses the buffer for as long as a request is in flight. So this module owns the
//! buffer, and lends it to nobody.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::rc::Rc;
use std::time::Instant;

use nix::libc;
use nix::sys::eventfd::{EfdFlags, EventFd};
use vmm_sys_util::aio::{
    IOCB_CMD_FDSYNC, IOCB_CMD_FSYNC, IOCB_CMD_PREAD, IOCB_CMD_PWRITE, IOCB_FLAG_RESFD, IoContext,
    IoControlBlock, IoEvent,
};

use crate::disk::Completion;
use crate::disk::direct::OpenFile;
use crate::disk::write_buffer::WriteBuffer;
use crate::limits::BLOCK_LEN;

/// The request in flight to a real disk, with its memory.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The kernel's side, or `None` without AIO. It comes first, because dropping it waits for the
    /// request, which may still use the other fields.
    kernel: Option<Kernel>,
    buffer: WriteBuffer,
    current: Option<Started>,
}

#[derive(Debug)]
struct Kernel {
    context: IoContext,
    completed: EventFd,
}

/// What a request does with its file.
#[derive(Clone, Copy, Debug)]
pub(super) enum Operation {
    /// Writes the buffer at this offset.
    Write {
        offset: u64,
        is_synced: bool,
    },
    Sync,
    SyncDir,
    /// Reads bytes that lie within the file.
    Read {
        offset: u64,
        len: usize,
    },
}

#[derive(Debug)]
enum Started {
    InFlight { file: Rc<OpenFile>, operation: Operation, since: Instant },
    Done(Completion),
}

impl Requests {
    /// Makes later requests asynchronous. Returns a descriptor that becomes readable anew whenever
    /// one has completed.
    pub(super) fn use_aio(&mut self) -> io::Result<OwnedFd> {
        assert!(self.kernel.is_none(), "AIO is set up twice");
        let completed = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)?;
        let copy = completed.as_fd().try_clone_to_owned()?;
        self.kernel = Some(Kernel { context: IoContext::new(1)?, completed });
        Ok(copy)
    }

    pub(super) fn has_request(&self) -> bool {
        self.current.is_some()
    }

    /// Starts a request. `parts` are the bytes of a write. If `file` is an error, the request fails
    /// with it.
    pub(super) fn start(
        &mut self,
        file: io::Result<Rc<OpenFile>>,
        operation: Operation,
        parts: &[&[u8]],
    ) {
        assert!(self.current.is_none(), "a request while another is under way");
        let since = Instant::now();
        let started = file.and_then(|file| {
            match operation {
                Operation::Write { .. } => self.buffer.fill(parts)?,
                Operation::Read { offset, len } => {
                    self.buffer.reset((within_block(offset) + len).next_multiple_of(BLOCK_LEN))?;
                }
                Operation::Sync | Operation::SyncDir => {}
            }
            self.submit(file, operation, since)
        });
        self.current =
            Some(started.unwrap_or_else(|error| Started::Done(completion(Err(error), since))));
    }

    /// Returns the result of the request, if there is one and it has completed.
    pub(super) fn poll(&mut self) -> Option<Completion> {
        self.take_completion(0)
    }

    /// Waits for the request, and returns its result.
    pub(super) fn wait(&mut self) -> Completion {
        assert!(self.has_request(), "there is no request to wait for");
        loop {
            if let Some(completion) = self.take_completion(1) {
                return completion;
            }
        }
    }

    fn submit(
        &mut self,
        file: Rc<OpenFile>,
        operation: Operation,
        since: Instant,
    ) -> io::Result<Started> {
        let Some(kernel) = &self.kernel else { return Ok(self.perform(&file, operation, since)) };
        let (command, target, offset, flags) = match (operation, file.direct_for(operation)) {
            (Operation::Sync, _) => (IOCB_CMD_FDSYNC, &file.plain, 0, 0),
            (Operation::SyncDir, _) => (IOCB_CMD_FSYNC, &file.plain, 0, 0),
            (Operation::Write { offset, is_synced }, Some(direct)) => {
                (IOCB_CMD_PWRITE, direct, offset, if is_synced { libc::RWF_DSYNC } else { 0 })
            }
            (Operation::Read { offset, .. }, Some(direct)) => {
                (IOCB_CMD_PREAD, direct, offset - within_block(offset) as u64, 0)
            }
            // AIO would block in the page cache. At least the sync need not.
            (Operation::Write { offset, is_synced: true }, None) => {
                file.write_blocks(offset, self.buffer.blocks())?;
                return self.submit(file, Operation::Sync, since);
            }
            (_, None) => return Ok(self.perform(&file, operation, since)),
        };
        let mut block = control_block(command, target, kernel);
        if matches!(operation, Operation::Write { .. } | Operation::Read { .. }) {
            let memory = self.buffer.blocks_mut();
            block.aio_buf = memory.as_mut_ptr().expose_provenance() as u64;
            block.aio_nbytes = memory.len() as u64;
            block.aio_offset = offset.cast_signed();
            block.aio_reserved1 = flags.cast_unsigned(); // the kernel calls it `aio_rw_flags`
        }
        match kernel.context.submit(&[&mut block]) {
            Ok(_) => Ok(Started::InFlight { file, operation, since }),
            Err(error) if is_unsupported(&error) => Ok(self.perform(&file, operation, since)),
            Err(error) => Err(error),
        }
    }

    /// Returns the result of the request, after waiting for `count_min` events of the kernel.
    fn take_completion(&mut self, count_min: libc::c_long) -> Option<Completion> {
        loop {
            let (file, operation, since) = match self.current.take()? {
                Started::Done(completion) => return Some(completion),
                Started::InFlight { file, operation, since } => (file, operation, since),
            };
            let context = &self.kernel.as_ref().expect("it has the request").context;
            let mut events = [IoEvent::default()];
            // With a valid context, the only error is an interruption.
            if context.get_events(count_min, &mut events, None).unwrap_or(0) == 0 {
                self.current = Some(Started::InFlight { file, operation, since });
                return None;
            }
            self.current = Some(self.conclude(&file, operation, events[0].res, since));
        }
    }

    /// Interprets the kernel's `result` of a request: a number of bytes, or a negative error code.
    fn conclude(
        &self,
        file: &OpenFile,
        operation: Operation,
        result: i64,
        since: Instant,
    ) -> Started {
        let is_sync = matches!(operation, Operation::Sync | Operation::SyncDir);
        let result = match (usize::try_from(result), operation) {
            (Ok(count), Operation::Read { offset, len }) if within_block(offset) + len <= count => {
                Ok(self.buffer.blocks()[within_block(offset)..][..len].to_vec())
            }
            (Ok(count), Operation::Write { .. }) if count == self.buffer.blocks().len() => {
                Ok(Vec::new())
            }
            (Ok(_), _) if is_sync => Ok(Vec::new()),
            // Blocking calls finish a short transfer, or tell why it has ended.
            (Ok(_), _) => return self.perform(file, operation, since),
            (Err(_), _) if !is_sync && result == -i64::from(libc::EINVAL) => {
                file.stop_direct();
                return self.perform(file, operation, since);
            }
            (Err(_), _) => {
                Err(io::Error::from_raw_os_error(i32::try_from(-result).unwrap_or(libc::EIO)))
            }
        };
        Started::Done(completion(result, since))
    }

    /// Carries out a request with blocking calls.
    fn perform(&self, file: &OpenFile, operation: Operation, since: Instant) -> Started {
        let mut bytes = Vec::new();
        let result = match operation {
            Operation::Write { offset, is_synced } => file
                .write_blocks(offset, self.buffer.blocks())
                .and_then(|()| if is_synced { file.plain.sync_data() } else { Ok(()) }),
            Operation::Sync => file.plain.sync_data(),
            Operation::SyncDir => file.plain.sync_all(),
            Operation::Read { offset, len } => {
                bytes.resize(len, 0);
                file.read_direct(offset, &mut bytes).map(|count| bytes.truncate(count))
            }
        };
        Started::Done(completion(result.map(|()| bytes), since))
    }
}

impl OpenFile {
    /// Returns the descriptor for direct I/O, if `operation` moves bytes and there is one.
    fn direct_for(&self, operation: Operation) -> Option<&fs::File> {
        match operation {
            Operation::Write { .. } | Operation::Read { .. } => self.direct(),
            Operation::Sync | Operation::SyncDir => None,
        }
    }
}

fn control_block(command: u32, file: &fs::File, kernel: &Kernel) -> IoControlBlock {
    IoControlBlock {
        aio_lio_opcode: u16::try_from(command).expect("the kernel has few commands"),
        aio_fildes: file.as_raw_fd().cast_unsigned(),
        aio_flags: IOCB_FLAG_RESFD,
        aio_resfd: kernel.completed.as_raw_fd().cast_unsigned(),
        ..IoControlBlock::default()
    }
}

/// Returns whether the kernel has declined to start a request that blocking calls may carry out.
fn is_unsupported(error: &io::Error) -> bool {
    matches!(
        error.raw_os_error(),
        Some(libc::ENOSYS | libc::EPERM | libc::EINVAL | libc::EOPNOTSUPP | libc::EAGAIN)
    )
}

fn completion(result: io::Result<Vec<u8>>, since: Instant) -> Completion {
    Completion { result, took_us: u64::try_from(since.elapsed().as_micros()).unwrap_or(u64::MAX) }
}

/// Returns how far `offset` is from the beginning of its block.
fn within_block(offset: u64) -> usize {
    usize::try_from(offset % BLOCK_LEN as u64).expect("less than a block")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns what becomes of a synced write to `file` for which the kernel reports one block of
    /// two.
    fn conclude_short_write(file: &OpenFile) -> io::Result<Vec<u8>> {
        let mut requests = Requests::default();
        requests.buffer.fill(&[&[7; 2 * BLOCK_LEN]]).unwrap();
        let write = Operation::Write { offset: 0, is_synced: true };
        match requests.conclude(file, write, BLOCK_LEN.try_into().unwrap(), Instant::now()) {
            Started::Done(completion) => completion.result,
            Started::InFlight { .. } => panic!("it has no kernel"),
        }
    }

    #[test]
    fn a_short_write_is_finished_or_fails() {
        let file = tempfile::NamedTempFile::new().unwrap();
        conclude_short_write(&OpenFile::new(file.reopen().unwrap(), true)).unwrap();
        assert_eq!(fs::read(file.path()).unwrap(), [7; 2 * BLOCK_LEN]);

        let read_only = OpenFile::new(fs::File::open(file.path()).unwrap(), false);
        conclude_short_write(&read_only).unwrap_err();
    }
}
