//! A batch: what one save writes and one sync makes durable. It is a header, then the encoded
//! entries (`raft::EntryHeader`), then zeros up to a multiple of 8, and then the padding.
//!
//! | offset | size | field           | meaning; all integers are little-endian                                              |
//! |-------:|-----:|-----------------|---------------------------------------------------------------------------------------|
//! |      0 |    4 | header_crc      | CRC-32C of bytes 4 to 64, salted with cluster, segment, offset                        |
//! |      4 |    4 | body_crc        | of the body, zeros at its end included, salted alike: a bad body keeps a valid header |
//! |      8 |    4 | body_len        | a multiple of 8, 0 to `BATCH_BODY_LEN_MAX`; 0: no entries, the hard state only        |
//! |     12 |    4 | entry_count     | 0 if and only if `body_len` is                                                        |
//! |     16 |    8 | first_index     | at or below the last index: replaces everything from here; no entries: the next index |
//! |     24 |    8 | last_entry_term | of the log's last entry, counting this batch                                          |
//! |     32 |    8 | term            | hard state                                                                            |
//! |     40 |    8 | voted_for       | hard state; 0: nobody                                                                 |
//! |     48 |    8 | commit          | a hint: everything up to here is committed                                            |
//! |     56 |    2 | kind            | 0: entries; 1: *base*, see below; anything else is no batch of this version           |
//! |     58 |    2 | padding_len     | bytes after the body, which neither checksum covers                                   |
//! |     60 |    4 | tag             | the low half of the segment's salt                                                    |
//!
//! A base batch has no entries. It makes the log begin here: the entry before the first has index
//! `first_index` - 1 and term `last_entry_term`, a snapshot covers everything up to it, and the
//! entries of older batches no longer count.
//!
//! The padding fills the last block of 4 KiB, so no save writes a physical sector that holds an
//! earlier one. The blocks of the batch's `trailer` complete it. The first batch follows the
//! segment's header, and each other one begins a block.
//!
//! "Salted" means that cluster id (16 bytes), segment sequence (8) and the batch's offset (8) go
//! into the checksum first, and that their checksum is XORed with the high half of the salt.
//! `recovery` describes what a crash can leave of a batch.

use std::io;

use byteorder::{ByteOrder, LE, ReadBytesExt, WriteBytesExt};
use raft::{
    ENTRY_HEADER_LEN, EntryHeader, EntryId, HardState, Index, NodeId, TERM_AND_INDEX_LIMIT, Term,
};

use crate::checksum::BatchLocation;
use crate::disk::nonzero_len;
use crate::error::{BatchDamage, Inconsistency};
use crate::limits::{BATCH_BODY_LEN_MAX, BLOCK_LEN};
use crate::log::segment::{SEGMENT_HEADER_LEN, SegmentHeader};
use crate::log::trailer;

pub const BATCH_HEADER_LEN: usize = 64;
const TAG_OFFSET: usize = 60;
/// The multiple to which the length of a batch's body is padded.
pub(crate) const ALIGNMENT: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchKind {
    /// An ordinary batch, with zero or more log entries. They replace all entries of the log from
    /// their first index on.
    Entries,
    /// The log begins anew after the last entry of a snapshot.
    Base,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    pub body_crc: u32,
    /// The length of the body in bytes, a multiple of 8.
    pub body_len: u32,
    pub padding_len: u16,
    pub entry_count: u32,
    /// Index of the first entry. Without entries: the next index of the log.
    pub first_index: Index,
    /// Term of the last entry of the log, including this batch.
    pub last_entry_term: Term,
    pub hard_state: HardState,
    /// The commit index that was known when the batch was written.
    pub commit_index: Index,
    pub kind: BatchKind,
}

impl BatchHeader {
    /// Returns the length of the whole batch: header, body and padding.
    pub fn batch_len(&self) -> u64 {
        BATCH_HEADER_LEN as u64 + u64::from(self.body_len) + u64::from(self.padding_len)
    }

    /// The last entry of the log, including this batch.
    pub(crate) fn last(&self) -> EntryId {
        EntryId {
            index: Index(self.first_index.prev().0.saturating_add(self.entry_count.into())),
            term: self.last_entry_term,
        }
    }

    /// Returns the offset of the next batch, if this one begins at `offset`.
    pub(crate) fn end(&self, offset: usize) -> usize {
        offset + BATCH_HEADER_LEN + self.body_len as usize + usize::from(self.padding_len)
    }

    /// Returns whether the padding has room for a trailer, as it has from version 0.5.0 on.
    pub(crate) fn has_trailer(&self) -> bool {
        BLOCK_LEN <= usize::from(self.padding_len)
    }

    fn encode(&self, location: &BatchLocation) -> [u8; BATCH_HEADER_LEN] {
        let mut bytes = [0; BATCH_HEADER_LEN];
        bytes[TAG_OFFSET..].copy_from_slice(location.salt.tag());
        let (header_crc, fields) = bytes.split_at_mut(size_of::<u32>());
        self.write(fields).expect("the fields are as long as the header");
        LE::write_u32(header_crc, location.checksum(fields));
        bytes
    }

    fn write(&self, mut fields: &mut [u8]) -> io::Result<()> {
        fields.write_u32::<LE>(self.body_crc)?;
        fields.write_u32::<LE>(self.body_len)?;
        fields.write_u32::<LE>(self.entry_count)?;
        fields.write_u64::<LE>(self.first_index.0)?;
        fields.write_u64::<LE>(self.last_entry_term.0)?;
        fields.write_u64::<LE>(self.hard_state.term.0)?;
        fields.write_u64::<LE>(self.hard_state.voted_for.map_or(0, |node| node.0))?;
        fields.write_u64::<LE>(self.commit_index.0)?;
        fields.write_u16::<LE>(u16::from(self.kind == BatchKind::Base))?;
        fields.write_u16::<LE>(self.padding_len)
    }

    /// Decodes a header. `None`: the checksum is wrong, or the fields are impossible.
    pub(crate) fn decode(
        bytes: &[u8; BATCH_HEADER_LEN],
        location: &BatchLocation,
    ) -> Option<BatchHeader> {
        if bytes[TAG_OFFSET..] != *location.salt.tag() {
            return None;
        }
        let (header_crc, fields) = bytes.split_at(size_of::<u32>());
        let header = BatchHeader::read(fields).ok()?;
        let is_plausible = header.body_len <= BATCH_BODY_LEN_MAX
            && (header.body_len as usize).is_multiple_of(ALIGNMENT)
            && (location.offset + header.batch_len()).is_multiple_of(BLOCK_LEN as u64)
            && (header.body_len == 0) == (header.entry_count == 0)
            && (header.body_len == 0 || header.kind == BatchKind::Entries);
        (is_plausible && LE::read_u32(header_crc) == location.checksum(fields)).then_some(header)
    }

    fn read(mut fields: &[u8]) -> io::Result<BatchHeader> {
        Ok(BatchHeader {
            body_crc: fields.read_u32::<LE>()?,
            body_len: fields.read_u32::<LE>()?,
            entry_count: fields.read_u32::<LE>()?,
            first_index: Index(fields.read_u64::<LE>()?),
            last_entry_term: Term(fields.read_u64::<LE>()?),
            hard_state: HardState {
                term: Term(fields.read_u64::<LE>()?),
                voted_for: Some(NodeId(fields.read_u64::<LE>()?)).filter(|node| node.0 != 0),
            },
            commit_index: Index(fields.read_u64::<LE>()?),
            kind: match fields.read_u16::<LE>()? {
                0 => BatchKind::Entries,
                1 => BatchKind::Base,
                _ => return Err(io::ErrorKind::InvalidData.into()),
            },
            padding_len: fields.read_u16::<LE>()?,
        })
    }
}

/// The fields of a batch header that the caller supplies. The others, such as the length and the
/// checksums, are computed from the entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchFields {
    pub(crate) kind: BatchKind,
    pub(crate) first_index: Index,
    pub(crate) last_entry_term: Term,
    pub(crate) hard_state: HardState,
    pub(crate) commit_index: Index,
}

impl BatchFields {
    /// Returns the fields of a base batch, which restarts the log after a snapshot up to `last`.
    pub(crate) fn base(last: EntryId, hard_state: HardState) -> BatchFields {
        BatchFields {
            kind: BatchKind::Base,
            first_index: last.index.next(),
            last_entry_term: last.term,
            hard_state,
            commit_index: last.index,
        }
    }
}

/// Returns the padded length of a batch body that holds `entry_bytes` of entries.
pub(crate) fn body_len(entry_bytes: u64) -> u64 {
    entry_bytes.next_multiple_of(ALIGNMENT as u64)
}

/// Returns the disk space of a batch with `entries_len` bytes of entries, including its trailer.
pub(crate) fn padded_len(entries_len: u64) -> u64 {
    let len = BATCH_HEADER_LEN + usize::try_from(body_len(entries_len)).expect("it is in memory");
    (len.next_multiple_of(BLOCK_LEN) + trailer::padded_len(len)) as u64
}

/// Returns the encoded header that precedes these entries in their batch, and the zeros between
/// them and the trailer. They must fit into a body.
pub(crate) fn header_and_padding(
    location: &BatchLocation,
    fields: &BatchFields,
    entry_count: u32,
    entries: &[u8],
) -> ([u8; BATCH_HEADER_LEN], &'static [u8]) {
    let padding = &[0; ALIGNMENT][..entries.len().next_multiple_of(ALIGNMENT) - entries.len()];
    let start = usize::try_from(location.offset % BLOCK_LEN as u64).expect("less than a block");
    let covered_len = start + BATCH_HEADER_LEN + entries.len() + padding.len();
    let zeros_len = covered_len.next_multiple_of(BLOCK_LEN) - covered_len;
    let header = BatchHeader {
        padding_len: u16::try_from(zeros_len + trailer::padded_len(covered_len))
            .expect("the longest trailer fits"),
        body_crc: crc32c::crc32c_append(location.checksum(entries), padding),
        body_len: u32::try_from(entries.len() + padding.len())
            .expect("the caller checks it against BATCH_BODY_LEN_MAX"),
        entry_count,
        first_index: fields.first_index,
        last_entry_term: fields.last_entry_term,
        hard_state: fields.hard_state,
        commit_index: fields.commit_index,
        kind: fields.kind,
    };
    (header.encode(location), &[0; BLOCK_LEN][..padding.len() + zeros_len])
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyEntry<'a> {
    pub(crate) header: EntryHeader,
    /// The whole encoded entry, with header and payload.
    pub(crate) encoded: &'a [u8],
    /// The byte offset of the entry in the batch's body.
    pub(crate) offset: usize,
}

impl<'a> BodyEntry<'a> {
    pub(crate) fn payload(&self) -> &'a [u8] {
        &self.encoded[ENTRY_HEADER_LEN..]
    }
}

/// Decodes the entries of a body with a correct checksum.
pub(crate) fn entries<'a>(
    header: &BatchHeader,
    body: &'a [u8],
) -> Result<Vec<BodyEntry<'a>>, Inconsistency> {
    let mut entries = Vec::new();
    let mut offset = 0;
    for _ in 0..header.entry_count {
        let rest = body.get(offset..).ok_or(Inconsistency::Entries)?;
        let entry = EntryHeader::decode(rest).map_err(|_| Inconsistency::Entries)?;
        let encoded = rest
            .get(..ENTRY_HEADER_LEN + entry.payload_len as usize)
            .ok_or(Inconsistency::Entries)?;
        entries.push(BodyEntry { header: entry, encoded, offset });
        offset += encoded.len();
    }
    match body.get(offset..) {
        Some(padding) if padding.len() < ALIGNMENT && padding.iter().all(|byte| *byte == 0) => {
            Ok(entries)
        }
        _ => Err(Inconsistency::Entries),
    }
}

/// The state at the end of the log, with which the next batch must be consistent.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    /// The index before the log's first entry. No batch may replace entries at or below it.
    pub(crate) base_index: Index,
    pub(crate) last_index: Index,
    pub(crate) hard_state: HardState,
}

impl LogEnd {
    /// Checks that a batch is consistent with the log that it would continue. `save` checks this
    /// too, since the log could not be opened again otherwise.
    pub(crate) fn check_next(
        &self,
        fields: &BatchFields,
        entry_count: u32,
    ) -> Result<(), Inconsistency> {
        let BatchFields { kind, first_index, last_entry_term, hard_state, commit_index } = *fields;
        let last_index = first_index.0.saturating_add(u64::from(entry_count));
        if [last_index, last_entry_term.0, hard_state.term.0, commit_index.0]
            .iter()
            .any(|number| *number >= TERM_AND_INDEX_LIMIT)
        {
            return Err(Inconsistency::Range);
        }
        let next = self.last_index.next();
        let follows = match kind {
            BatchKind::Entries => first_index <= next && (entry_count > 0 || first_index == next),
            BatchKind::Base => true,
        };
        if !follows || first_index <= self.base_index {
            return Err(Inconsistency::Gap);
        }
        if hard_state.term < self.hard_state.term {
            return Err(Inconsistency::TermFell);
        }
        let voted = self.hard_state.voted_for;
        if hard_state.term == self.hard_state.term
            && voted.is_some()
            && hard_state.voted_for != voted
        {
            return Err(Inconsistency::VoteChanged);
        }
        if last_entry_term > hard_state.term {
            return Err(Inconsistency::EntryTermAhead);
        }
        Ok(())
    }
}

/// The valid batches of a segment, up to the first bad one.
#[derive(Debug)]
pub(crate) struct SegmentBatches {
    /// The headers of the valid batches, each with its offset in the segment.
    pub(crate) batches: Vec<(u64, BatchHeader)>,
    /// The offset at which the last valid batch ends.
    pub(crate) end: u64,
    /// The invalid bytes after the valid batches, or `None` if the segment ends properly there.
    pub(crate) bad: Option<BadTail>,
}

/// A description of the invalid bytes that follow the valid batches of a segment.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadTail {
    pub(crate) damage: BatchDamage,
    /// The header of the first damaged batch, if the header is intact and only the body is bad.
    pub(crate) header: Option<BatchHeader>,
    /// The offset of the next valid header, if any, which proves that the bad batch had been
    /// synced.
    pub(crate) next_offset: Option<u64>,
}

/// Reads the batches of a whole segment, from offset `start` on.
pub(crate) fn read_batches(bytes: &[u8], start: usize, segment: &SegmentHeader) -> SegmentBatches {
    let location = |offset: usize| segment.location(offset as u64);
    let written_end = written_len(bytes);
    let mut batches = Vec::new();
    let mut at = start;
    while at < written_end {
        let header = header_at(bytes, at, segment);
        if let Some(header) = header
            && has_body(&header, &bytes[at..], &location(at))
        {
            batches.push((at as u64, header));
            at = header.end(at);
            continue;
        }
        // The body of a valid header is skipped, since it may contain something that looks like a
        // batch. Without a valid header every block is tried.
        let behind = header.map_or(next_block(at), |header| header.end(at));
        let next_offset = find_header(bytes, behind, segment).map(|(at, _)| at as u64);
        let damage = match header {
            Some(_) => BatchDamage::Body,
            None if bytes[at..].iter().take(BATCH_HEADER_LEN).all(|byte| *byte == 0) => {
                BatchDamage::Garbage
            }
            None => BatchDamage::Header,
        };
        let bad = BadTail { damage, header, next_offset };
        return SegmentBatches { batches, end: at as u64, bad: Some(bad) };
    }
    SegmentBatches { batches, end: at as u64, bad: None }
}

/// Returns whether `bytes` begin with an intact batch of this location.
pub(crate) fn is_intact(bytes: &[u8], location: &BatchLocation) -> bool {
    let header = bytes.first_chunk().and_then(|header| BatchHeader::decode(header, location));
    header.is_some_and(|header| has_body(&header, bytes, location))
}

/// Returns whether the batch at the start of `bytes` has the body that its header describes.
fn has_body(header: &BatchHeader, bytes: &[u8], location: &BatchLocation) -> bool {
    // A length from a valid header may still be too large for the segment.
    let body = bytes.get(BATCH_HEADER_LEN..BATCH_HEADER_LEN + header.body_len as usize);
    body.is_some_and(|body| location.checksum(body) == header.body_crc)
}

/// Returns the used length of a segment file, up to the mark after its last batch. A missing end
/// mark counts as used. Of any other file, it is the length without trailing zeros.
pub fn written_len(bytes: &[u8]) -> usize {
    let Ok(segment) = SegmentHeader::decode_any(bytes) else { return nonzero_len(bytes) };
    // The search goes on after an end mark: a lost write may have left one in the middle of the
    // log.
    let mut end = SEGMENT_HEADER_LEN;
    while let Some((at, header)) = find_header(bytes, end, &segment) {
        end = header.end(at).min(bytes.len());
    }
    let mark =
        segment.salt.end_mark(segment.size.min(bytes.len() as u64).saturating_sub(end as u64));
    if bytes[end..].starts_with(mark) { end } else { end + mark.len() }
}

/// Returns the first valid header at `from` or in a later block, with its offset.
fn find_header(bytes: &[u8], from: usize, segment: &SegmentHeader) -> Option<(usize, BatchHeader)> {
    std::iter::once(from)
        .chain((next_block(from)..bytes.len()).step_by(BLOCK_LEN))
        .find_map(|at| Some((at, header_at(bytes, at, segment)?)))
}

fn header_at(bytes: &[u8], offset: usize, segment: &SegmentHeader) -> Option<BatchHeader> {
    BatchHeader::decode(bytes.get(offset..)?.first_chunk()?, &segment.location(offset as u64))
}

fn next_block(offset: usize) -> usize {
    (offset + 1).next_multiple_of(BLOCK_LEN)
}

#[cfg(test)]
mod tests {
    use raft::ClusterId;

    use super::*;
    use crate::checksum::hex;
    use crate::log::salt::Salt;
    use crate::log::segment::SegmentName;

    const LOCATION: BatchLocation = BatchLocation {
        cluster_id: ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
        segment: SegmentName(0x1f),
        offset: 0x3000,
        salt: Salt::new(0xa8a7_a6a5_a4a3_a2a1),
    };

    /// Encodes the header and body of a batch, without the padding to a whole block.
    fn batch(fields: &BatchFields, entries: &[&[u8]]) -> Vec<u8> {
        let count = u32::try_from(entries.len()).unwrap();
        let entries = entries.concat();
        let (header, zeros) = header_and_padding(&LOCATION, fields, count, &entries);
        [&header, &entries[..], &zeros[..zeros.len() % ALIGNMENT]].concat()
    }

    fn decoded(bytes: &[u8]) -> Option<BatchHeader> {
        BatchHeader::decode(bytes.first_chunk()?, &LOCATION)
    }

    fn one_entry() -> (BatchFields, Vec<u8>) {
        let header = EntryHeader {
            term: Term(7),
            time_ms: 1000,
            wall_ms: 0,
            payload_len: 3,
            kind: raft::EntryKind::Command,
        };
        let fields = BatchFields {
            kind: BatchKind::Entries,
            first_index: Index(9),
            last_entry_term: Term(7),
            hard_state: HardState { term: Term(8), voted_for: Some(NodeId(3)) },
            commit_index: Index(6),
        };
        (fields, [&header.encode()[..], b"abc"].concat())
    }

    #[test]
    fn the_batch_encoding_matches_its_pinned_bytes() {
        let bytes = hex("a6 e0 e4 01 55 1f 68 4d 20 00 00 00 01 00 00 00 09 00 00 00 00 00 00 00 \
                         07 00 00 00 00 00 00 00 08 00 00 00 00 00 00 00 03 00 00 00 00 00 00 00 \
                         06 00 00 00 00 00 00 00 00 00 a0 1f a1 a2 a3 a4 07 00 00 00 00 00 00 00 \
                         e8 03 00 00 00 00 00 00 00 00 00 00 03 00 00 01 61 62 63 00 00 00 00 00");
        let (fields, entry) = one_entry();
        assert_eq!(batch(&fields, &[&entry]), bytes);
        let header = decoded(&bytes).expect("a valid literal");
        assert_eq!((header.body_len, header.entry_count, header.batch_len()), (32, 1, 8192));
        assert_eq!(
            (header.first_index, header.last_entry_term),
            (fields.first_index, fields.last_entry_term)
        );
        assert_eq!(
            (header.hard_state, header.commit_index),
            (fields.hard_state, fields.commit_index)
        );
        assert_eq!(LOCATION.checksum(&bytes[64..]), header.body_crc);
        let entries = entries(&header, &bytes[64..]).expect("it makes sense");
        assert_eq!(entries.iter().map(|entry| entry.encoded).collect::<Vec<_>>(), [&entry[..]]);
        assert_eq!(entries[0].payload(), b"abc");
    }

    #[test]
    fn the_encoding_of_an_empty_batch_matches_its_pinned_bytes() {
        let bytes = hex("ec 31 37 52 a2 f0 29 33 00 00 00 00 00 00 00 00 0a 00 00 00 00 00 00 00 \
                         07 00 00 00 00 00 00 00 08 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 \
                         09 00 00 00 00 00 00 00 00 00 c0 1f a1 a2 a3 a4");
        let hard_state = HardState { term: Term(8), voted_for: None };
        let fields = BatchFields {
            kind: BatchKind::Entries,
            first_index: Index(10),
            last_entry_term: Term(7),
            hard_state,
            commit_index: Index(9),
        };
        assert_eq!(batch(&fields, &[]), bytes);
        assert_eq!(
            decoded(&bytes).map(|header| (header.body_len, header.hard_state)),
            Some((0, hard_state))
        );
    }

    #[test]
    fn the_encoding_of_a_base_batch_matches_its_pinned_bytes() {
        let bytes = hex("3c a8 f2 c2 a2 f0 29 33 00 00 00 00 00 00 00 00 2b 00 00 00 00 00 00 00 \
                         07 00 00 00 00 00 00 00 08 00 00 00 00 00 00 00 02 00 00 00 00 00 00 00 \
                         2a 00 00 00 00 00 00 00 01 00 c0 1f a1 a2 a3 a4");
        let fields = BatchFields {
            kind: BatchKind::Base,
            first_index: Index(43),
            last_entry_term: Term(7),
            hard_state: HardState { term: Term(8), voted_for: Some(NodeId(2)) },
            commit_index: Index(42),
        };
        assert_eq!(batch(&fields, &[]), bytes);
        assert_eq!(
            decoded(&bytes).map(|header| (header.kind, header.first_index)),
            Some((BatchKind::Base, Index(43)))
        );
    }

    #[test]
    fn an_unknown_batch_kind_is_refused() {
        let (fields, entry) = one_entry();
        let with_kind = |mut bytes: Vec<u8>, at: usize, value| {
            bytes[at] = value;
            let crc = LOCATION.checksum(&bytes[4..64]);
            bytes[0..4].copy_from_slice(&crc.to_le_bytes());
            decoded(&bytes).map(|header| header.kind)
        };
        let empty = batch(&fields, &[]);
        let with_entries = batch(&fields, &[&entry]);
        assert_eq!(with_kind(empty.clone(), 56, 1), Some(BatchKind::Base));
        assert_eq!(with_kind(empty.clone(), 56, 2), None);
        assert_eq!(with_kind(empty.clone(), 57, 1), None);
        assert_eq!(with_kind(empty, 60, 1), None, "another tag");
        assert_eq!(with_kind(with_entries.clone(), 56, 0), Some(BatchKind::Entries));
        assert_eq!(with_kind(with_entries, 56, 1), None, "a base has no entries");
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let (fields, entry) = one_entry();
        for whole in [
            batch(&fields, &[&entry]),
            batch(&BatchFields { kind: BatchKind::Base, ..fields }, &[]),
        ] {
            assert_flipped_bits_are_detected(&whole);
        }
    }

    fn assert_flipped_bits_are_detected(whole: &[u8]) {
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let passes = decoded(&bytes)
                .is_some_and(|header| header.body_crc == LOCATION.checksum(&bytes[64..]));
            assert!(!passes, "bit {bit}");
        }
    }

    #[test]
    fn reading_batches_stops_at_the_end_mark_and_ignores_old_bytes_after_it() {
        let segment = SegmentHeader::shortest(LOCATION.cluster_id, LOCATION.segment, LOCATION.salt);
        let (batch, padding) = header_and_padding(&segment.location(64), &one_entry().0, 0, &[]);
        let mark = hex("a1 a2 a3 a4 a5 a6 a7 a8");
        let bytes =
            [&segment.encode(), &batch, padding, &[0; BLOCK_LEN], &mark, &[0xee; 9000]].concat();
        let SegmentBatches { batches, end, bad } = read_batches(&bytes, 64, &segment);
        assert_eq!((batches[0].1.first_index, end, bad.is_none()), (Index(9), 8192, true));
    }

    #[test]
    fn a_batch_is_valid_only_where_it_was_written() {
        let (fields, entry) = one_entry();
        let whole = batch(&fields, &[&entry]);
        let header = decoded(&whole).expect("in its place it passes");
        let elsewhere = [
            BatchLocation { offset: LOCATION.offset + 4096, ..LOCATION },
            BatchLocation { segment: LOCATION.segment.next(), ..LOCATION },
            BatchLocation { cluster_id: ClusterId(1), ..LOCATION },
            BatchLocation { salt: Salt::new(LOCATION.salt.number() ^ 1 << 32), ..LOCATION },
        ];
        for location in elsewhere {
            assert_eq!(
                BatchHeader::decode(whole.first_chunk().expect("64 bytes"), &location),
                None,
                "{location:?}"
            );
            assert_ne!(
                location.checksum(&whole[64..]),
                header.body_crc,
                "{location:?}: a body alone"
            );
        }
    }

    #[test]
    fn a_body_that_contradicts_its_header_is_refused() {
        let (fields, entry) = one_entry();
        let whole = batch(&fields, &[&entry, &entry]);
        let header = decoded(&whole).expect("undamaged data");
        let body = &whole[64..];
        assert_eq!(entries(&header, body).map(|entries| entries.len()), Ok(2));
        let other_count = |entry_count| BatchHeader { entry_count, ..header };
        assert_eq!(
            entries(&other_count(1), body).err(),
            Some(Inconsistency::Entries),
            "bytes are left over"
        );
        assert_eq!(
            entries(&other_count(3), body).err(),
            Some(Inconsistency::Entries),
            "bytes are missing"
        );
        assert_eq!(
            entries(&other_count(u32::MAX), body).err(),
            Some(Inconsistency::Entries),
            "an absurd count"
        );
        for (offset, value, what) in [
            (20, 0xff, "a long entry"),
            (22, 0xff, "an absurd length"),
            (23, 9, "an unknown kind"),
            (55, 1, "padding"),
        ] {
            let mut other = body.to_vec();
            other[offset] = value;
            assert_eq!(entries(&header, &other).err(), Some(Inconsistency::Entries), "{what}");
        }
    }

    #[test]
    fn only_a_batch_that_continues_the_log_is_accepted() {
        let vote = |term, node: u64| HardState {
            term: Term(term),
            voted_for: (node > 0).then_some(NodeId(node)),
        };
        let log_end = LogEnd { base_index: Index(2), last_index: Index(9), hard_state: vote(5, 1) };
        let fields = BatchFields {
            kind: BatchKind::Entries,
            first_index: Index(10),
            last_entry_term: Term(5),
            hard_state: vote(5, 1),
            commit_index: Index(9),
        };
        let check_next =
            |fields: BatchFields, entry_count| log_end.check_next(&fields, entry_count);
        let first = |index| BatchFields { first_index: Index(index), ..fields };
        let state = |hard_state| BatchFields { hard_state, ..fields };
        assert_eq!(check_next(fields, 1), Ok(()));
        assert_eq!(check_next(fields, 0), Ok(()));
        let base = |index| BatchFields { kind: BatchKind::Base, ..first(index) };
        assert_eq!(check_next(base(500), 0), Ok(()), "a base may leave a gap");
        assert_eq!(check_next(base(4), 0), Ok(()), "and end the log before its end");
        assert_eq!(check_next(base(2), 0), Err(Inconsistency::Gap), "but not go down");
        assert_eq!(
            check_next(BatchFields { hard_state: vote(4, 1), ..base(500) }, 0),
            Err(Inconsistency::TermFell)
        );
        assert_eq!(check_next(first(3), 1), Ok(()), "replaces everything above the base");
        assert_eq!(check_next(state(vote(6, 0)), 0), Ok(()), "a new term begins without a vote");
        assert_eq!(check_next(first(11), 1), Err(Inconsistency::Gap));
        assert_eq!(check_next(first(2), 1), Err(Inconsistency::Gap), "at the base");
        assert_eq!(check_next(first(9), 0), Err(Inconsistency::Gap), "replaces by nothing");
        assert_eq!(check_next(state(vote(4, 1)), 1), Err(Inconsistency::TermFell));
        assert_eq!(check_next(state(vote(5, 2)), 1), Err(Inconsistency::VoteChanged));
        assert_eq!(check_next(state(vote(5, 0)), 1), Err(Inconsistency::VoteChanged));
        assert_eq!(
            check_next(BatchFields { last_entry_term: Term(6), ..fields }, 1),
            Err(Inconsistency::EntryTermAhead)
        );
        assert_eq!(check_next(first(u64::MAX), 3), Err(Inconsistency::Range));
        assert_eq!(check_next(state(vote(u64::MAX, 1)), 1), Err(Inconsistency::Range));
        assert_eq!(
            check_next(BatchFields { commit_index: Index(1 << 56), ..fields }, 1),
            Err(Inconsistency::Range)
        );
    }
}
