//! The segments that recovery has read, kept until their entries are applied. Without them a start
//! would read the log twice: once to check it, and again to apply it.

use std::collections::VecDeque;

use raft::Index;

use crate::log::segment::SegmentName;

#[derive(Debug, Default)]
pub(crate) struct ReplayCache {
    /// The index up to which the snapshot makes entries unnecessary.
    covered: Index,
    /// The bytes that may still be added.
    room: u64,
    segments: VecDeque<ReadSegment>,
}

#[derive(Debug)]
struct ReadSegment {
    name: SegmentName,
    /// The last entry of the log at the end of this segment.
    last_index: Index,
    /// The beginning of the file, up to the end of its last intact batch.
    bytes: Vec<u8>,
}

impl ReplayCache {
    /// Creates a cache of at most `bytes_max` for the entries after `covered`.
    pub(crate) fn new(covered: Index, bytes_max: u64) -> ReplayCache {
        ReplayCache { covered, room: bytes_max, segments: VecDeque::new() }
    }

    /// Takes the `bytes` of a segment if it has entries to apply and there is room for it.
    /// Otherwise the caller can use the buffer again.
    pub(crate) fn offer(&mut self, name: SegmentName, last_index: Index, bytes: &mut Vec<u8>) {
        let room = self.room.checked_sub(bytes.len() as u64);
        if let Some(room) = room.filter(|_| self.covered < last_index) {
            self.room = room;
            bytes.shrink_to_fit();
            self.segments.push_back(ReadSegment { name, last_index, bytes: std::mem::take(bytes) });
        }
    }

    /// Returns `len` bytes of a segment from `offset` on, if all of them are kept.
    pub(crate) fn get(&self, name: SegmentName, offset: u64, len: usize) -> Option<&[u8]> {
        let place = self.segments.binary_search_by_key(&name, |segment| segment.name).ok()?;
        self.segments[place].bytes.get(usize::try_from(offset).ok()?..)?.get(..len)
    }

    /// Frees the segments that have no entry after `applied`.
    pub(crate) fn evict(&mut self, applied: Index) {
        while self.segments.pop_front_if(|segment| segment.last_index <= applied).is_some() {}
    }
}
