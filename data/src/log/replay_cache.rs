//! Keeps the log segments that recovery has read in memory until their entries are applied.
//! Otherwise a starting node would read its log twice: once to check it, and again to apply it.

use std::collections::VecDeque;

use raft::Index;

use crate::log::segment::SegmentName;

#[derive(Debug, Default)]
pub(crate) struct ReplayCache {
    /// The last log index that the snapshot covers. Entries up to it need not be applied.
    covered: Index,
    /// The number of bytes that may still be added to the cache.
    room: u64,
    segments: VecDeque<ReadSegment>,
}

#[derive(Debug)]
struct ReadSegment {
    name: SegmentName,
    /// The log's last index as of the end of this segment.
    last_index: Index,
    /// The content of the segment file, from its start to the end of its last intact batch.
    bytes: Vec<u8>,
}

impl ReplayCache {
    /// Creates a cache of at most `bytes_max` bytes for the entries after `covered`, the snapshot's
    /// last index.
    pub(crate) fn new(covered: Index, bytes_max: u64) -> ReplayCache {
        ReplayCache { covered, room: bytes_max, segments: VecDeque::new() }
    }

    /// Moves a segment's `bytes` into the cache if they fit, and if its `last_index` is beyond the
    /// snapshot. Otherwise `bytes` is left as it is, and the caller can reuse the buffer.
    pub(crate) fn offer(&mut self, name: SegmentName, last_index: Index, bytes: &mut Vec<u8>) {
        let room = self.room.checked_sub(bytes.len() as u64);
        if let Some(room) = room.filter(|_| self.covered < last_index) {
            self.room = room;
            bytes.shrink_to_fit();
            self.segments.push_back(ReadSegment { name, last_index, bytes: std::mem::take(bytes) });
        }
    }

    /// Returns `len` bytes of a segment from `offset` on, or `None` unless all of them are cached.
    pub(crate) fn get(&self, name: SegmentName, offset: u64, len: usize) -> Option<&[u8]> {
        let place = self.segments.binary_search_by_key(&name, |segment| segment.name).ok()?;
        self.segments[place].bytes.get(usize::try_from(offset).ok()?..)?.get(..len)
    }

    /// Frees the segments that have no entry after `applied`.
    pub(crate) fn evict(&mut self, applied: Index) {
        while self.segments.pop_front_if(|segment| segment.last_index <= applied).is_some() {}
    }
}
