//! Checks the snapshot and the segments of a running node, a slice at a time. So damage is found
//! while the state in memory can still repair it.

use std::ops::RangeInclusive;

use crc32c::crc32c_append;
use raft::{ClusterId, EntryId};

use crate::error::{BatchDamage, Damage, OpenError};
use crate::limits::{BLOCK_LEN, SCRUB_SLICE_LEN};
use crate::log::batch::{BATCH_HEADER_LEN, BatchHeader};
use crate::log::segment::{SEGMENT_HEADER_LEN, SegmentHeader, SegmentName};
use crate::log::trailer;
use crate::snapshot::{SnapshotDecoder, snapshot_path};

/// The progress of one pass of checking all files for damage.
#[derive(Debug)]
pub(crate) struct Scrub {
    pub(crate) copied_files: &'static [&'static str],
    pub(crate) snapshot: Option<SnapshotCheck>,
    pub(crate) segment: SegmentCheck,
    /// The segment in which the log ended when the pass began.
    pub(crate) end_segment: SegmentName,
    /// The offset in `end_segment` at which the synced batches ended when the pass began.
    pub(crate) end_offset: u64,
}

#[derive(Debug)]
pub(crate) struct SnapshotCheck {
    pub(crate) last: EntryId,
    pub(crate) decoder: SnapshotDecoder,
}

impl SnapshotCheck {
    /// Checks the next slice. Returns whether the file is finished.
    pub(crate) fn push(&mut self, slice: &[u8]) -> Result<bool, OpenError> {
        let damaged = |damage| OpenError::Snapshot { file: snapshot_path(self.last), damage };
        self.decoder.push(slice).map_err(damaged)?;
        self.decoder.take_content();
        if slice.len() as u64 == SCRUB_SLICE_LEN {
            Ok(false)
        } else {
            self.decoder.end().map(|_| true).map_err(damaged)
        }
    }
}

#[derive(Debug)]
pub(crate) struct SegmentCheck {
    pub(crate) name: SegmentName,
    /// The offset in the segment at which the next slice begins.
    pub(crate) offset: u64,
    header: Option<SegmentHeader>,
    /// The batch whose body is being checked, which may span several slices.
    batch: Option<BatchCheck>,
    /// The offset and header of the batch whose trailer begins at `offset`.
    trailer_of: Option<(u64, BatchHeader)>,
    /// The offset of the end mark, while the rest of the segment is searched for a trailer that
    /// shows a batch in its place.
    end_mark: Option<u64>,
}

#[derive(Debug)]
struct BatchCheck {
    offset: u64,
    header: BatchHeader,
    /// The checksum of the part of the body that has been read.
    crc: u32,
}

impl SegmentCheck {
    pub(crate) fn new(name: SegmentName) -> SegmentCheck {
        SegmentCheck {
            name,
            offset: 0,
            header: None,
            batch: None,
            trailer_of: None,
            end_mark: None,
        }
    }

    /// Checks the next slice of a segment file of `file_len` bytes for damage. Its batches must end
    /// at an offset in the range `end`; later ones are not checked. Returns whether the file is
    /// finished.
    pub(crate) fn push(
        &mut self,
        slice: &[u8],
        cluster_id: ClusterId,
        file_len: u64,
        end: RangeInclusive<u64>,
    ) -> Result<bool, OpenError> {
        let segment = self.name;
        let start = self.offset;
        let damaged = |offset, damage| Err(OpenError::Corrupt { segment, offset, damage });
        self.header =
            self.header.or_else(|| SegmentHeader::decode_head(slice, cluster_id, segment).ok());
        let Some(segment_header @ SegmentHeader { size, salt, .. }) = self.header else {
            return damaged(0, Damage::SegmentHeader);
        };
        if file_len < size {
            return damaged(file_len, Damage::Length { expected: size });
        }
        self.offset = self.offset.max(SEGMENT_HEADER_LEN as u64);
        loop {
            let rest = usize::try_from(self.offset - start)
                .ok()
                .and_then(|at| slice.get(at..))
                .unwrap_or_default();
            if let Some(mark) = self.end_mark {
                let is_trailer = |block| trailer::begins_for(block, mark, &segment_header);
                if rest.chunks(BLOCK_LEN).any(is_trailer) {
                    return damaged(mark, Damage::Batch(BatchDamage::Header));
                }
                self.offset += rest.len() as u64;
                return Ok(size <= self.offset);
            }
            if let Some(BatchCheck { offset, header, crc }) = &mut self.batch {
                let body_end = *offset + BATCH_HEADER_LEN as u64 + u64::from(header.body_len);
                let part = usize::try_from(body_end - self.offset)
                    .ok()
                    .and_then(|len| rest.get(..len))
                    .unwrap_or(rest);
                *crc = crc32c_append(*crc, part);
                self.offset += part.len() as u64;
                if self.offset < body_end.min(size) {
                    return Ok(false);
                }
                if *crc != header.body_crc {
                    return damaged(*offset, Damage::Batch(BatchDamage::Body));
                }
                self.offset = self.offset.next_multiple_of(BLOCK_LEN as u64);
                self.trailer_of = Some((*offset, *header));
                self.batch = None;
                continue;
            }
            if let Some((offset, header)) = self.trailer_of {
                let batch_end = (offset + header.batch_len()).min(size);
                let len = usize::try_from(batch_end - self.offset).expect("less than the padding");
                let Some(blocks) = rest.get(..len) else { return Ok(false) };
                if !blocks.is_empty() && !trailer::is_intact(blocks, self.offset, &segment_header) {
                    return damaged(offset, Damage::Batch(BatchDamage::Trailer));
                }
                self.offset = batch_end;
                self.trailer_of = None;
                continue;
            }
            if size.min(*end.end()) < self.offset + BATCH_HEADER_LEN as u64 {
                return Ok(true);
            }
            let Some(bytes) = rest.first_chunk() else { return Ok(false) };
            let location = segment_header.location(self.offset);
            match BatchHeader::decode(bytes, &location) {
                Some(header) => {
                    let crc = location.checksum(&[]);
                    self.batch = Some(BatchCheck { offset: self.offset, header, crc });
                }
                // The salt is the end mark of a segment. A misdirected write may have put it here.
                None if end.contains(&self.offset)
                    && bytes.starts_with(&salt.number().to_le_bytes()) =>
                {
                    self.end_mark = Some(self.offset);
                    continue;
                }
                None => return damaged(self.offset, Damage::Batch(BatchDamage::Header)),
            }
            self.offset += BATCH_HEADER_LEN as u64;
        }
    }
}
