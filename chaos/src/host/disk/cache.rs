//! The volatile write cache of an emulated disk.
//!
//! Each write goes to the image at once, so that reads are simple. Until a flush covers the write,
//! the cache keeps the bytes that it has replaced, and a power cut may put them back.

use std::collections::{HashSet, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;

use fastrand::Rng;

/// The unit that the disk writes completely or not at all. Requests are multiples of it.
pub(super) const SECTOR_LEN: usize = 512;
/// The size of the cache. Older writes become durable without a flush, as on a real disk.
const CACHE_LEN_MAX: usize = 64 << 20;

/// A disk image with the writes that are not durable yet.
pub(super) struct Cache {
    image: File,
    /// The writes that are not durable, the oldest first.
    writes: VecDeque<Write>,
    /// The sum of their lengths.
    len: usize,
    /// The number of all writes so far.
    count: u64,
    /// The value of `count` when the power was cut, or `None` while there is power.
    count_at_cut: Option<u64>,
}

struct Write {
    /// The number of writes before this one.
    number: u64,
    offset: u64,
    replaced: Vec<u8>,
}

impl Cache {
    pub(super) fn new(image: File) -> Cache {
        Cache { image, writes: VecDeque::new(), len: 0, count: 0, count_at_cut: None }
    }

    pub(super) fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.image.read_exact_at(&mut bytes, offset)?;
        Ok(bytes)
    }

    pub(super) fn write(&mut self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let replaced = self.read(offset, bytes.len())?;
        self.writes.push_back(Write { number: self.count, offset, replaced });
        self.count += 1;
        self.len += bytes.len();
        self.make_durable_while(|cache, _| cache.len > CACHE_LEN_MAX);
        self.image.write_all_at(bytes, offset)
    }

    /// Returns the number of writes so far, which a flush that begins now will cover.
    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// Completes a flush, which makes the first `count` writes durable if there is still power.
    pub(super) fn flush(&mut self, count: u64) {
        self.make_durable_while(|_, write| write.number < count);
    }

    fn make_durable_while(&mut self, is_due: impl Fn(&Cache, &Write) -> bool) {
        while self.count_at_cut.is_none()
            && let Some(oldest) = self.writes.front().filter(|oldest| is_due(self, oldest))
        {
            self.len -= oldest.replaced.len();
            self.writes.pop_front();
        }
    }

    /// Cuts the power. The disk seems to work on, so that its file system can be unmounted without
    /// errors, but nothing becomes durable any more.
    pub(super) fn cut_power(&mut self) {
        self.count_at_cut.get_or_insert(self.count);
    }

    /// Leaves in the image what the power cut has left, and turns the power on. Each write that was
    /// in the cache at the cut is kept, lost or torn at random, and all later ones are lost.
    /// Returns the number of bytes that the former have lost.
    pub(super) fn restore_power(&mut self, random: &mut Rng) -> io::Result<u64> {
        let count_at_cut = self.count_at_cut.take().unwrap_or(self.count);
        // The sectors in which a later write has been kept.
        let mut kept = HashSet::new();
        let mut lost_len = 0;
        self.len = 0;
        while let Some(Write { number, offset, replaced }) = self.writes.pop_back() {
            let was_cached = number < count_at_cut;
            let chance_to_keep = if was_cached { [0.0, 0.5, 1.0][random.usize(..3)] } else { 0.0 };
            for (offset, sector) in (offset..).step_by(SECTOR_LEN).zip(replaced.chunks(SECTOR_LEN))
            {
                if random.f64() < chance_to_keep {
                    kept.insert(offset);
                } else if !kept.contains(&offset) {
                    self.image.write_all_at(sector, offset)?;
                    lost_len += if was_cached { sector.len() as u64 } else { 0 };
                }
            }
        }
        Ok(lost_len)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    /// Runs `work` on a disk of two sectors, and then restores the power. Returns the pairs of
    /// values that the sectors can have afterwards.
    fn outcomes(work: impl Fn(&mut Cache)) -> Vec<[u8; 2]> {
        let outcome = |seed| {
            let image = tempfile::tempfile().unwrap();
            image.set_len(2 * SECTOR_LEN as u64).unwrap();
            let mut cache = Cache::new(image);
            work(&mut cache);
            cache.restore_power(&mut Rng::with_seed(seed)).unwrap();
            let bytes = cache.read(0, 2 * SECTOR_LEN).unwrap();
            assert!(bytes.chunks(SECTOR_LEN).all(|sector| sector == [sector[0]; SECTOR_LEN]));
            [bytes[0], bytes[SECTOR_LEN]]
        };
        (0..500).map(outcome).collect::<BTreeSet<_>>().into_iter().collect()
    }

    fn fill(cache: &mut Cache, value: u8) {
        cache.write(0, &[value; 2 * SECTOR_LEN]).unwrap();
    }

    #[test]
    fn a_power_cut_keeps_flushed_writes_and_may_lose_or_tear_later_ones() {
        let found = outcomes(|cache| {
            fill(cache, 1);
            let covered = cache.count();
            fill(cache, 2);
            cache.flush(covered);
            cache.cut_power();
        });
        assert_eq!(found, [[1, 1], [1, 2], [2, 1], [2, 2]]);
    }

    #[test]
    fn each_sector_is_left_by_any_of_its_cached_writes() {
        let found = outcomes(|cache| {
            fill(cache, 1);
            fill(cache, 2);
            cache.cut_power();
        });
        assert_eq!(found.len(), 9, "{found:?}");
    }

    #[test]
    fn nothing_becomes_durable_after_the_cut() {
        let found = outcomes(|cache| {
            fill(cache, 1);
            cache.cut_power();
            fill(cache, 2);
            cache.flush(cache.count());
            assert_eq!(cache.read(0, 1).unwrap(), [2]);
        });
        assert_eq!(found, [[0, 0], [0, 1], [1, 0], [1, 1]]);
    }
}
