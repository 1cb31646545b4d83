//! Finds the retained entries again after a start, while the node serves. Part of [`Store`].
//!
//! A start skips the segments that hold only retained entries. *Reindexing* reads them afterwards,
//! the newest first. A segment counts if it leaves a log with the index and term of an entry that
//! the next segment builds on: two such logs agree up to there (Raft 5.3). The first segment that
//! does not count ends the reindexing, and is deleted with all earlier ones.

use raft::{ClusterId, EntryId};

use crate::error::StoreError;
use crate::limits::READ_LEN_MAX;
use crate::log::batch::{self, BatchHeader};
use crate::log::segment::{SEGMENT_HEADER_LEN, SegmentHeader, SegmentName};
use crate::recovery::replay::{LogStart, Replay};
use crate::store::Store;
use crate::store::reading::Purpose;

/// The progress of reindexing one segment.
#[derive(Debug)]
pub(super) struct Reindex {
    name: SegmentName,
    /// The entry on which the later log builds, and which this segment must have.
    link: EntryId,
    /// The end of the log before this segment, which its first batch names.
    previous_end: Option<EntryId>,
    header: Option<SegmentHeader>,
    /// The offset in the segment at which `unparsed` begins.
    offset: u64,
    unparsed: Vec<u8>,
    replay: Replay,
}

impl Reindex {
    fn new(name: SegmentName, link: EntryId) -> Reindex {
        Reindex {
            name,
            link,
            previous_end: None,
            header: None,
            offset: 0,
            unparsed: Vec::new(),
            replay: Replay::new(LogStart::Unknown),
        }
    }

    /// Adds the next slice of the segment. Returns whether its intact batches have ended.
    fn push(&mut self, slice: &[u8], cluster_id: ClusterId) -> bool {
        self.unparsed.extend_from_slice(slice);
        let mut rest = &self.unparsed[..];
        if self.header.is_none() {
            self.header = SegmentHeader::decode_head(rest, cluster_id, self.name).ok();
            rest = rest.get(SEGMENT_HEADER_LEN..).unwrap_or_default();
            self.offset = SEGMENT_HEADER_LEN as u64;
        }
        let Some(segment) = self.header else { return true };
        while let Some(first) = rest.first_chunk() {
            let location = segment.location(self.offset);
            let Some(header) = BatchHeader::decode(first, &location) else { return true };
            let Some(bytes) = rest.split_off(..header.end(0)) else { break };
            let body_end = batch::BATCH_HEADER_LEN + header.body_len as usize;
            if !batch::is_intact(bytes, &location)
                || self.replay.batch(self.name, self.offset, &header, &bytes[..body_end]).is_err()
            {
                return true;
            }
            self.previous_end.get_or_insert(header.last());
            self.offset += header.batch_len();
        }
        self.unparsed.drain(..self.unparsed.len() - rest.len());
        slice.len() < READ_LEN_MAX
    }
}

impl Store {
    /// Begins to look for the entries that the last process has retained. Call it right after the
    /// store is opened. It ends when `compact` drops what it could find.
    pub fn begin_reindex(&mut self) {
        // The start may have dropped the first entry of the oldest segment that it has read.
        let is_useful = !self.is_below_floor() && self.skipped_segment().is_some();
        self.reindex = is_useful.then(|| Reindex::new(self.oldest, self.base));
    }

    /// Whether `reindex_step` is due, and may lower `first_index`.
    pub fn is_reindexing(&self) -> bool {
        self.reindex.is_some()
    }

    /// Starts to read the next slice of a segment that the start has skipped.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the file cannot be accessed, and [`StoreError::Poisoned`] after an
    /// earlier failure.
    pub fn reindex_step(&mut self) -> Result<(), StoreError> {
        self.step(|store| {
            let Some(Reindex { name, offset, unparsed, .. }) = &store.reindex else {
                return Ok(());
            };
            let offset = offset + unparsed.len() as u64;
            store.start_read(name.path(), offset, READ_LEN_MAX as u64, Purpose::Reindex)
        })
    }

    /// Handles the `slice` that `reindex_step` has read.
    pub(super) fn continue_reindex(&mut self, slice: &[u8]) {
        let cluster_id = self.identity.cluster_id;
        let Some(done) = self.reindex.take_if(|it| it.push(slice, cluster_id)) else { return };
        let Reindex { name, link, previous_end, replay, .. } = done;
        if replay.id_at(link.index) != Some(link) {
            return;
        }
        self.coverage.mark("retained entries are found again after a start");
        self.retained.prepend(replay.retained_until(self.first_index().prev()));
        self.oldest = name;
        self.repairs.set_aside.retain(|path| *path != name.path());
        // The base has no known term if the segment has replaced entries of an earlier one.
        let link = replay.id_at(replay.base_index()).or(previous_end);
        self.reindex =
            self.skipped_segment().zip(link).map(|(name, link)| Reindex::new(name, link));
    }

    /// Returns the segment before the oldest one, if it exists.
    fn skipped_segment(&self) -> Option<SegmentName> {
        let name = SegmentName(self.oldest.0 - 1);
        self.repairs.set_aside.contains(&name.path()).then_some(name)
    }
}
