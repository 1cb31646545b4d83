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
use crate::limits::{BLOCK_LEN, READ_LEN_MAX};

/// Turns writes at the end of a log into writes of whole blocks from aligned memory.
#[derive(Debug, Default)]
pub(crate) struct DirectWriter {
    /// The same file, opened for direct writes. `None`: the system does not support them.
    direct: Option<File>,
    /// Holds the blocks of the last write.
    buffer: WriteBuffer,
    /// The offsets of these blocks in the file.
    held: Range<u64>,
}

impl DirectWriter {
    pub(crate) fn new(file: &File, buffer: WriteBuffer) -> DirectWriter {
        DirectWriter { direct: reopen(file, OpenOptions::new().write(true)), buffer, held: 0..0 }
    }

    pub(crate) fn into_buffer(self) -> WriteBuffer {
        self.buffer
    }

    /// Writes the parts at `offset`, and zeros up to the end of their last block. Nothing else may
    /// have changed `file` since `new`.
    pub(crate) fn write(&mut self, file: &File, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        // Only a log without padding has earlier bytes in the first block. They are written again.
        let start = offset - offset % BLOCK_LEN as u64;
        let before = &mut [0; BLOCK_LEN][..distance(start, offset)];
        let held = std::mem::take(&mut self.held);
        if held.contains(&start) {
            before.copy_from_slice(
                &self.buffer.blocks()[distance(held.start, start)..][..before.len()],
            );
        } else {
            file.read_exact_at(before, start)?;
        }
        self.buffer.fill(before, parts)?;
        self.held = start..start + self.buffer.blocks().len() as u64;
        let blocks = self.buffer.blocks();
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

/// Reads the beginning of `buf` without the page cache, and returns its length; 0 at the end of the
/// file.
pub(crate) fn read_some(file: &File, offset: u64, buf: &mut [u8]) -> io::Result<usize> {
    let start = offset - offset % BLOCK_LEN as u64;
    let skipped = distance(start, offset);
    let len = (skipped + buf.len()).next_multiple_of(BLOCK_LEN).min(READ_LEN_MAX);
    let mut memory = vec![0; len + BLOCK_LEN];
    let aligned = memory.as_ptr().align_offset(BLOCK_LEN);
    let blocks = &mut memory[aligned..][..len];
    let direct =
        reopen(file, OpenOptions::new().read(true)).map(|direct| direct.read_at(blocks, start));
    let Some(read) = direct.filter(|read| {
        !read.as_ref().is_err_and(|error| error.raw_os_error() == Some(libc::EINVAL))
    }) else {
        // Without direct reads, the next best is to drop the cached pages.
        let _ = posix_fadvise(
            file,
            start.cast_signed(),
            (len as u64).cast_signed(),
            PosixFadviseAdvice::POSIX_FADV_DONTNEED,
        );
        let wanted = buf.len().min(len - skipped);
        return file.read_at(&mut buf[..wanted], offset);
    };
    let count = read?.saturating_sub(skipped).min(buf.len());
    buf[..count].copy_from_slice(&blocks[skipped..][..count]);
    Ok(count)
}

/// Opens a file again, for direct I/O. Its path may name another one by now.
fn reopen(file: &File, options: &mut OpenOptions) -> Option<File> {
    options.custom_flags(libc::O_DIRECT).open(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

fn distance(from: u64, to: u64) -> usize {
    usize::try_from(to - from).expect("both are within one write")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_direct_write_keeps_the_bytes_before_it_and_the_blocks_after_it() {
        let mut rng = fastrand::Rng::with_seed(1);
        let (file, mut expected) = (tempfile::tempfile().unwrap(), vec![0xee; 1 << 20]);
        file.write_all_at(&expected, 0).unwrap();
        let (mut writer, mut offset) = (DirectWriter::new(&file, WriteBuffer::default()), 64);
        for number in 1..=100 {
            match number % 20 {
                0 => writer = DirectWriter::new(&file, writer.into_buffer()),
                15 => writer = DirectWriter::default(), // without support
                _ => {}
            }
            let to_block_end = BLOCK_LEN - offset % BLOCK_LEN;
            let mut bytes =
                vec![0; rng.choice([8, 400, to_block_end, to_block_end + 8, 10_000]).unwrap()];
            rng.fill(&mut bytes);
            let was_direct = writer.direct.is_some();
            writer.write(&file, offset as u64, &[&bytes[..3], &[], &bytes[3..]]).unwrap();
            assert_eq!(writer.direct.is_some(), was_direct, "write {number} was not aligned");

            let end = offset + bytes.len();
            expected[offset..end].copy_from_slice(&bytes);
            expected[end..end.next_multiple_of(BLOCK_LEN)].fill(0);
            let mut found = vec![0; expected.len()];
            file.read_exact_at(&mut found, 0).unwrap();
            assert!(found == expected, "write {number}, {offset}..{end}");
            offset = if rng.bool() { end } else { end - 8 };
        }
    }
}
