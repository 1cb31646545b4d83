//! Writes and reads the log without the page cache (`O_DIRECT`). Each batch is synced at once and
//! seldom read, so the cache would only cost time and memory. A direct write is not durable by
//! itself: it needs a sync like any other.

use std::fs::{File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, OpenOptionsExt};

use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::libc;

use crate::disk::write_buffer::WriteBuffer;
use crate::limits::{BLOCK_LEN, PAGE_LEN_MAX, READ_LEN_MAX};

/// Turns writes at the end of a log into writes of whole blocks from aligned memory.
#[derive(Debug, Default)]
pub(crate) struct DirectWriter {
    /// The file, opened again for direct writes. `None`: the system does not support them.
    direct: Option<File>,
}

impl DirectWriter {
    pub(crate) fn new(file: &File) -> DirectWriter {
        DirectWriter { direct: reopen(file, OpenOptions::new().write(true)) }
    }

    /// Writes the parts at the block-aligned offset `start`, padded with zeros to a whole block.
    /// They are gathered in `buffer`.
    pub(crate) fn write(
        &mut self,
        file: &File,
        buffer: &mut WriteBuffer,
        start: u64,
        parts: &[&[u8]],
    ) -> io::Result<()> {
        assert!(start.is_multiple_of(BLOCK_LEN as u64), "a write within a block, at {start}");
        buffer.fill(parts)?;
        let blocks = buffer.blocks();
        match self.direct.as_ref().unwrap_or(file).write_all_at(blocks, start) {
            // The disk has not failed: it needs longer blocks, or the file system refuses direct
            // writes only now.
            Err(error)
                if error.raw_os_error() == Some(libc::EINVAL) && self.direct.take().is_some() =>
            {
                file.write_all_at(blocks, start)
            }
            written => written,
        }
    }
}

/// Reads any range of a file past the page cache, by making direct reads of the whole blocks around
/// that range into aligned memory.
pub(crate) struct DirectReader {
    /// The file, opened again for direct reads. `None`: the system does not support them.
    direct: Option<File>,
    memory: Vec<u8>,
}

impl DirectReader {
    pub(crate) fn new(file: &File) -> DirectReader {
        DirectReader { direct: reopen(file, OpenOptions::new().read(true)), memory: Vec::new() }
    }

    /// Reads into the beginning of `buf` without the page cache. Returns the number of bytes read,
    /// which is 0 at the end of the file.
    pub(crate) fn read_some(
        &mut self,
        file: &File,
        offset: u64,
        buf: &mut [u8],
    ) -> io::Result<usize> {
        let start = offset - offset % BLOCK_LEN as u64;
        let skipped = usize::try_from(offset - start).expect("less than a block");
        let len = (skipped + buf.len()).next_multiple_of(BLOCK_LEN).min(READ_LEN_MAX);
        self.memory.resize(len + BLOCK_LEN, 0);
        let aligned = self.memory.as_ptr().align_offset(BLOCK_LEN);
        let blocks = &mut self.memory[aligned..][..len];
        let direct = self.direct.as_ref().map(|direct| direct.read_at(blocks, start));
        let Some(read) = direct.filter(|read| {
            !read.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::EINVAL))
        }) else {
            // Without direct reads, the next best is to drop the cached pages.
            let pages = whole_pages(start..start + len as u64);
            let _ = posix_fadvise(
                file,
                pages.start.cast_signed(),
                (pages.end - pages.start).cast_signed(),
                PosixFadviseAdvice::POSIX_FADV_DONTNEED,
            );
            let wanted = buf.len().min(len - skipped);
            return file.read_at(&mut buf[..wanted], offset);
        };
        let count = read?.saturating_sub(skipped).min(buf.len());
        buf[..count].copy_from_slice(&blocks[skipped..][..count]);
        Ok(count)
    }
}

/// Extends a byte range of a file to multiples of `PAGE_LEN_MAX`, so that it covers whole pages of
/// the page cache, whatever their size. The kernel does not drop a page if it is asked to drop only
/// a part of it.
fn whole_pages(range: Range<u64>) -> Range<u64> {
    range.start - range.start % PAGE_LEN_MAX..range.end.next_multiple_of(PAGE_LEN_MAX)
}

/// Opens a file again for direct I/O, through its descriptor, since its path may name another file
/// by now.
fn reopen(file: &File, options: &mut OpenOptions) -> Option<File> {
    options.custom_flags(libc::O_DIRECT).open(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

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
        let mut writer = DirectWriter::new(&file);
        let mut buffer = WriteBuffer::default();
        let mut offset = 0;
        for number in 1..=100 {
            match number % 20 {
                0 => writer = DirectWriter::new(&file),
                15 => writer = DirectWriter::default(), // without support
                _ => {}
            }
            let mut bytes =
                vec![0; rng.choice([8, 400, BLOCK_LEN, BLOCK_LEN + 8, 10_000]).unwrap()];
            rng.fill(&mut bytes);
            let was_direct = writer.direct.is_some();
            writer
                .write(&file, &mut buffer, offset as u64, &[&bytes[..3], &[], &bytes[3..]])
                .unwrap();
            assert_eq!(writer.direct.is_some(), was_direct, "write {number} was not aligned");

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
