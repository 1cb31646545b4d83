//! Writes and reads files without the page cache (`O_DIRECT`). Their bytes are synced at once and
//! seldom read, so the cache would only cost time and memory, and only direct I/O is asynchronous.
//! A direct write is not durable by itself: it needs a sync like any other.

use std::cell::{Cell, OnceCell};
use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use nix::fcntl::{FcntlArg, OFlag, PosixFadviseAdvice, fcntl, posix_fadvise};
use nix::libc;

use crate::limits::{BLOCK_LEN, PAGE_LEN_MAX, READ_LEN_MAX};

/// An open file, with a second descriptor for direct I/O where the system supports that.
#[derive(Debug)]
pub(super) struct OpenFile {
    pub(super) plain: File,
    is_writable: bool,
    direct: OnceCell<Option<File>>,
    /// Whether the disk needs longer blocks, or the file system has refused a direct transfer.
    is_direct_refused: Cell<bool>,
}

impl OpenFile {
    pub(super) fn new(plain: File, is_writable: bool) -> OpenFile {
        OpenFile {
            plain,
            is_writable,
            direct: OnceCell::new(),
            is_direct_refused: Cell::new(false),
        }
    }

    /// Returns the descriptor for direct I/O, or `None` if the system does not support it.
    pub(super) fn direct(&self) -> Option<&File> {
        // The file's path may name another file by now.
        let reopen = || {
            let mut options = OpenOptions::new();
            options.read(true).write(self.is_writable).custom_flags(libc::O_DIRECT);
            let direct = options.open(format!("/proc/self/fd/{}", self.plain.as_raw_fd())).ok()?;
            // A new access time may wait for the journal. Only the file's owner can prevent that.
            let _ = fcntl(&direct, FcntlArg::F_SETFL(OFlag::O_DIRECT | OFlag::O_NOATIME));
            Some(direct)
        };
        self.direct.get_or_init(reopen).as_ref().filter(|_| !self.is_direct_refused.get())
    }

    /// Uses the page cache from now on, because a direct transfer was refused.
    pub(super) fn stop_direct(&self) {
        self.is_direct_refused.set(true);
    }

    /// Writes whole blocks from aligned memory, and waits for that.
    pub(super) fn write_blocks(&self, offset: u64, blocks: &[u8]) -> io::Result<()> {
        self.try_direct(|direct| direct.write_all_at(blocks, offset))
            .unwrap_or_else(|| self.plain.write_all_at(blocks, offset))
    }

    /// Reads any range past the page cache, until `buf` is full or the file ends, and waits for
    /// that. Returns the number of bytes.
    pub(super) fn read_direct(&self, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let mut memory = Vec::new();
        read_fully(offset, buf, |offset, buf| self.read_some(&mut memory, offset, buf))
    }

    /// Reads into the beginning of `buf`, by a direct read of the whole blocks around that range
    /// into `memory`. Returns the number of bytes, which is 0 at the end of the file.
    fn read_some(&self, memory: &mut Vec<u8>, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
        let start = offset - offset % BLOCK_LEN as u64;
        let skipped = usize::try_from(offset - start).expect("less than a block");
        let len = (skipped + buf.len()).next_multiple_of(BLOCK_LEN).min(READ_LEN_MAX);
        memory.resize(len + BLOCK_LEN, 0);
        let aligned = memory.as_ptr().align_offset(BLOCK_LEN);
        let blocks = &mut memory[aligned..][..len];
        let Some(read) = self.try_direct(|direct| direct.read_at(blocks, start)) else {
            // Without direct reads, the next best is to drop the cached pages.
            let pages = whole_pages(start..start + len as u64);
            let _ = posix_fadvise(
                &self.plain,
                pages.start.cast_signed(),
                (pages.end - pages.start).cast_signed(),
                PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            );
            let wanted = buf.len().min(len - skipped);
            return self.plain.read_at(&mut buf[..wanted], offset);
        };
        let count = read?.saturating_sub(skipped).min(buf.len());
        buf[..count].copy_from_slice(&blocks[skipped..][..count]);
        Ok(count)
    }

    /// Runs a direct transfer. Returns `None` if the system does not support it.
    fn try_direct<T>(
        &self,
        transfer: impl FnOnce(&File) -> io::Result<T>,
    ) -> Option<io::Result<T>> {
        match transfer(self.direct()?) {
            Err(error) if error.raw_os_error() == Some(libc::EINVAL) => {
                self.stop_direct();
                None
            }
            result => Some(result),
        }
    }
}

/// Repeats `read_some` until `buf` is full or the file ends. Returns the number of bytes.
pub(super) fn read_fully(
    offset: u64,
    buf: &mut [u8],
    mut read_some: impl FnMut(u64, &mut [u8]) -> io::Result<usize>,
) -> io::Result<usize> {
    let mut read = 0;
    while read < buf.len() {
        match read_some(offset + read as u64, &mut buf[read..]) {
            Ok(0) => break,
            Ok(count) => read += count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
    Ok(read)
}

/// Extends a byte range of a file to multiples of `PAGE_LEN_MAX`, so that it covers whole pages of
/// the page cache, whatever their size. The kernel does not drop a page if it is asked to drop only
/// a part of it.
fn whole_pages(range: Range<u64>) -> Range<u64> {
    range.start - range.start % PAGE_LEN_MAX..range.end.next_multiple_of(PAGE_LEN_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::disk::write_buffer::WriteBuffer;

    #[test]
    fn a_range_to_drop_from_the_page_cache_is_extended_to_multiples_of_64_kib() {
        assert_eq!(whole_pages(68 << 10..72 << 10), 64 << 10..128 << 10);
        assert_eq!(whole_pages(60 << 10..68 << 10), 0..128 << 10);
        assert_eq!(whole_pages(0..64 << 10), 0..64 << 10);
    }

    #[test]
    fn a_direct_write_keeps_the_bytes_before_it_and_the_blocks_after_it() {
        let mut rng = fastrand::Rng::with_seed(1);
        let file = tempfile::tempfile().unwrap();
        let mut expected = vec![0xee; 1 << 20];
        file.write_all_at(&expected, 0).unwrap();
        let open = || OpenFile::new(file.try_clone().unwrap(), true);
        let mut writer = open();
        let mut buffer = WriteBuffer::default();
        let mut offset = 0;
        for number in 1..=100 {
            match number % 20 {
                0 => writer = open(),
                15 => writer.stop_direct(),
                _ => {}
            }
            let mut bytes =
                vec![0; rng.choice([8, 400, BLOCK_LEN, BLOCK_LEN + 8, 10_000]).unwrap()];
            rng.fill(&mut bytes);
            let was_direct = writer.direct().is_some();
            buffer.fill(&[&bytes[..3], &[], &bytes[3..]]).unwrap();
            writer.write_blocks(offset as u64, buffer.blocks()).unwrap();
            assert_eq!(writer.direct().is_some(), was_direct, "write {number} was not aligned");

            let end = offset + bytes.len();
            expected[offset..end].copy_from_slice(&bytes);
            expected[end..end.next_multiple_of(BLOCK_LEN)].fill(0);
            let mut found = vec![0; expected.len()];
            file.read_exact_at(&mut found, 0).unwrap();
            assert!(found == expected, "write {number}, {offset}..{end}");
            offset = end - end % BLOCK_LEN;
        }
    }
}
