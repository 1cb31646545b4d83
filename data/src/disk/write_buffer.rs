//! The memory from which a direct write goes to the disk, and into which a direct read comes.
//!
//! Each entry of a write's scatter-gather list takes time. Ordinary memory needs one for every
//! page, so the buffer asks for transparent huge pages.

use std::io;
use std::ops::Range;

use memmap2::{Advice, MmapMut};

use crate::limits::{BLOCK_LEN, DIRECT_KEPT_LEN, HUGE_PAGE_LEN};

/// An aligned buffer of whole blocks, as direct I/O needs it.
#[derive(Debug, Default)]
pub(crate) struct WriteBuffer {
    /// The permanent buffer, in huge pages. These pages are never replaced: the kernel may have to
    /// compact memory to find new ones.
    kept: Option<MmapMut>,
    /// A temporary buffer in ordinary pages, used while the content is too long for `kept`.
    long: Option<MmapMut>,
    content: Range<usize>,
}

impl WriteBuffer {
    pub(crate) fn blocks(&self) -> &[u8] {
        self.long
            .as_ref()
            .or(self.kept.as_ref())
            .map_or(&[], |memory| &memory[self.content.clone()])
    }

    pub(crate) fn blocks_mut(&mut self) -> &mut [u8] {
        let memory = self.long.as_mut().or(self.kept.as_mut());
        memory.map_or(&mut [], |memory| &mut memory[self.content.clone()])
    }

    /// Replaces the content with the parts, and zeros up to the end of their last block.
    pub(crate) fn fill(&mut self, parts: &[&[u8]]) -> io::Result<()> {
        let len: usize = parts.iter().map(|part| part.len()).sum();
        let mut rest = self.reset(len.next_multiple_of(BLOCK_LEN))?;
        for part in parts {
            rest.split_off_mut(..part.len()).expect("`len` covers all parts").copy_from_slice(part);
        }
        rest.fill(0);
        Ok(())
    }

    /// Discards the content, and returns `len` aligned bytes for the new content. They are not
    /// zeroed.
    pub(crate) fn reset(&mut self, len: usize) -> io::Result<&mut [u8]> {
        self.content = 0..0;
        let long = self.long.take().filter(|long| len <= long.len());
        let (memory, alignment) = if len > DIRECT_KEPT_LEN {
            (self.long.insert(long.map_or_else(|| MmapMut::map_anon(len), Ok)?), BLOCK_LEN)
        } else {
            let kept = self.kept.take().map_or_else(map_huge_pages, Ok)?;
            (self.kept.insert(kept), HUGE_PAGE_LEN)
        };
        let start = memory.as_ptr().align_offset(alignment);
        self.content = start..start + len;
        Ok(&mut memory[start..start + len])
    }
}

fn map_huge_pages() -> io::Result<MmapMut> {
    let memory = MmapMut::map_anon(HUGE_PAGE_LEN + DIRECT_KEPT_LEN)?; // not every kernel aligns it
    let _ = memory.advise(Advice::HugePage); // ordinary pages work, too
    Ok(memory)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_buffer_asks_for_huge_pages_if_the_kernel_has_them() {
        let has_huge_pages = std::path::Path::new("/sys/kernel/mm/transparent_hugepage").exists();
        let mut buffer = WriteBuffer::default();
        buffer.fill(&[b"x"]).unwrap();
        let mappings = std::fs::read_to_string("/proc/self/smaps").unwrap();
        let end_of =
            |line: &str| usize::from_str_radix(line.split_once('-')?.1.split_once(' ')?.0, 16).ok();
        let mut lines = mappings
            .lines()
            .skip_while(|line| end_of(line) <= Some(buffer.blocks().as_ptr().addr()));
        let flags = lines.find(|line| line.starts_with("VmFlags:")).unwrap();
        assert_eq!(flags.contains(" hg"), has_huge_pages, "{flags}");
    }

    #[test]
    fn the_write_buffer_grows_for_long_batches_and_shrinks_at_the_next_short_one() {
        const KEPT: usize = DIRECT_KEPT_LEN;
        let mut buffer = WriteBuffer::default();
        for (byte, len) in (1..).zip([5000, KEPT, KEPT + 9, KEPT + 5000, KEPT + 1, 9, 1]) {
            let mut expected = vec![byte; len];
            buffer.fill(&[&expected[..1], &expected[1..]]).unwrap();
            expected.resize(len.next_multiple_of(BLOCK_LEN), 0);
            assert!(buffer.blocks() == expected, "{len} bytes");
            assert_eq!(
                buffer.blocks().as_ptr().align_offset(if len > KEPT {
                    BLOCK_LEN
                } else {
                    HUGE_PAGE_LEN
                }),
                0
            );
            assert_eq!((buffer.kept.is_some(), buffer.long.is_some()), (true, len > KEPT));
        }
    }
}
