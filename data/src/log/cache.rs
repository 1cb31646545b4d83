//! A cache of consecutive encoded log entries in one buffer. So a new entry needs no allocation,
//! and several can be written or sent without a copy.

use std::collections::VecDeque;

use raft::Index;

use crate::limits::CACHE_KEPT_LEN;

#[derive(Debug, Default)]
pub(crate) struct Cache {
    first: Index,
    /// Where each entry begins in `bytes`. The bytes before the first are those of evicted entries.
    starts: VecDeque<usize>,
    bytes: Vec<u8>,
}

impl Cache {
    /// Sets the entry at `index` to these parts, one after the other, and drops all later entries.
    pub(crate) fn put(&mut self, index: Index, parts: &[&[u8]]) {
        if index < self.first || self.starts.is_empty() {
            self.clear();
            self.first = index;
        }
        let position = self
            .position(index)
            .unwrap_or_else(|| panic!("entry {index} leaves a gap in the cache"));
        self.bytes.truncate(self.start(position));
        self.starts.truncate(position);
        self.starts.push_back(self.bytes.len());
        for part in parts {
            self.bytes.extend_from_slice(part);
        }
    }

    /// Evicts the oldest entries until at most `len_max` bytes are left, but none from `keep_from`
    /// on.
    pub(crate) fn shrink(&mut self, len_max: usize, keep_from: Index) {
        while self.len() > len_max && self.first < keep_from {
            self.starts.pop_front();
            self.first = self.first.next();
        }
        // The rest moves to the front only once it is less than half, so that moving stays cheap.
        let evicted_len = self.start(0);
        if evicted_len > self.len() {
            self.bytes.drain(..evicted_len);
            self.bytes.shrink_to(CACHE_KEPT_LEN.max(2 * self.bytes.len()));
            for start in &mut self.starts {
                *start -= evicted_len;
            }
        }
    }

    pub(crate) fn clear(&mut self) {
        self.starts.clear();
        self.bytes.clear();
    }

    /// Returns the encoded entry at `index`, if it is cached.
    pub(crate) fn get(&self, index: Index) -> Option<&[u8]> {
        let position = self.position(index)?;
        Some(&self.bytes[*self.starts.get(position)?..self.start(position + 1)])
    }

    /// Returns the encoded entries `first..=last`, if all are cached.
    pub(crate) fn range(&self, first: Index, last: Index) -> Option<&[u8]> {
        if last < first {
            return Some(&[]);
        }
        Some(
            &self.bytes[self.start(self.position(first)?)..self.start(self.position(last.next())?)],
        )
    }

    /// Returns the range of log indexes that are cached.
    pub(crate) fn indexes(&self) -> std::ops::Range<Index> {
        self.first..Index(self.first.0 + self.starts.len() as u64)
    }

    pub(crate) fn last(&self) -> Option<Index> {
        let count = self.starts.len() as u64;
        (count > 0).then(|| Index(self.first.0 + count - 1))
    }

    /// Returns the position in `starts` of a cached entry, or of the entry that would come next.
    fn position(&self, index: Index) -> Option<usize> {
        usize::try_from(index.0.checked_sub(self.first.0)?)
            .ok()
            .filter(|position| *position <= self.starts.len())
    }

    fn start(&self, position: usize) -> usize {
        self.starts.get(position).copied().unwrap_or(self.bytes.len())
    }

    fn len(&self) -> usize {
        self.bytes.len() - self.start(0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a cache in which each entry consists of two bytes that equal its index.
    fn cache(indexes: std::ops::RangeInclusive<u8>) -> Cache {
        let mut cache = Cache::default();
        for index in indexes {
            cache.put(Index(index.into()), &[&[index], &[index]]);
        }
        cache
    }

    #[test]
    fn the_oldest_entries_are_evicted_first_and_unsaved_ones_never() {
        let mut cache = cache(1..=5);
        cache.shrink(5, Index(2));
        assert_eq!((cache.get(Index(1)), cache.get(Index(2))), (None, Some(&[2, 2][..])));
        cache.shrink(5, Index(9));
        assert_eq!(cache.range(Index(4), Index(5)), Some(&[4, 4, 5, 5][..]));
        assert_eq!(
            (cache.range(Index(3), Index(5)), cache.range(Index(4), Index(6))),
            (None, None)
        );
        assert_eq!(cache.bytes.len(), 4, "the memory of evicted entries is used again");
    }

    #[test]
    fn caching_an_entry_drops_all_cached_entries_with_a_higher_index() {
        let mut cache = cache(5..=8);
        cache.put(Index(6), &[&[0]]);
        assert_eq!(
            (cache.range(Index(5), Index(6)), cache.get(Index(7))),
            (Some(&[5, 5, 0][..]), None)
        );
        cache.put(Index(3), &[&[3]]);
        assert_eq!((cache.first, cache.last(), cache.len()), (Index(3), Some(Index(3)), 1));
    }
}
