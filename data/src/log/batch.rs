//! A batch: what one save writes and one sync makes durable. It is a header, then the encoded
//! entries (`raft::EntryHeader`), then zeros up to a multiple of 8.
//!
//! | offset | size | field           | meaning; all integers are little-endian                                              |
//! |-------:|-----:|-----------------|---------------------------------------------------------------------------------------|
//! |      0 |    4 | header_crc      | CRC-32C of bytes 4 to 64, seeded with cluster, segment, offset                        |
//! |      4 |    4 | body_crc        | of the body, zeros at its end included, seeded alike: a rotten body keeps its identity |
//! |      8 |    4 | body_len        | a multiple of 8, 0 to `BATCH_BODY_LEN_MAX`; 0: no entries, the hard state only        |
//! |     12 |    4 | entry_count     | 0 if and only if `body_len` is                                                        |
//! |     16 |    8 | first_index     | at or below the last index: replaces everything from here; no entries: the next index |
//! |     24 |    8 | last_entry_term | of the log's last entry, counting this batch                                          |
//! |     32 |    8 | term            | hard state                                                                            |
//! |     40 |    8 | voted_for       | hard state; 0: nobody                                                                 |
//! |     48 |    8 | commit          | a hint: everything up to here is committed                                            |
//! |     56 |    2 | kind            | 0: entries; 1: *base*, see below; anything else is no batch of this version           |
//! |     58 |    2 | padding_len     | unused bytes after the body, which no checksum covers                                 |
//! |     60 |    4 | tag             | the low half of the segment's salt                                                    |
//!
//! A base batch has no entries. It makes the log begin here: the entry before the first has index
//! `first_index` - 1 and term `last_entry_term`, a snapshot covers everything up to it, and the
//! entries of older batches no longer count.
//!
//! In a protected log the padding fills the last block of 4 KiB. So no save writes a physical
//! sector that holds an earlier one.
//!
//! Batches follow each other without gaps, the first one after the segment's header, at offsets
//! that are multiples of 8. "Seeded" means that cluster id (16 bytes), segment sequence (8) and the
//! batch's offset (8) go into the checksum first, and that their checksum is XORed with the high
//! half of the salt. `recovery` describes what a crash can leave of a batch.

use std::io;

use byteorder::{ByteOrder, LE, ReadBytesExt, WriteBytesExt};
use raft::{
    ClusterId, ENTRY_HEADER_LEN, EntryHeader, EntryId, HardState, Index, NodeId,
    TERM_AND_INDEX_LIMIT, Term,
};

use crate::checksum::Seed;
use crate::disk::nonzero_len;
use crate::error::{BatchDamage, Inconsistency};
use crate::limits::{BATCH_BODY_LEN_MAX, BLOCK_LEN};
use crate::log::salt::Salt;
use crate::log::segment::{SEGMENT_HEADER_LEN, SegmentHeader, SegmentName};

pub const BATCH_HEADER_LEN: usize = 64;
const TAG_OFFSET: usize = 60;
/// Offsets of batches are multiples of this.
const ALIGNMENT: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum BatchKind {
    /// Adds entries, or none. They replace all entries of the log from their first index on.
    Entries,
    /// The log begins anew after the last entry of a snapshot.
    Base,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct BatchHeader {
    pub body_crc: u32,
    /// A multiple of 8.
    pub body_len: u32,
    pub padding_len: u16,
    pub entry_count: u32,
    /// Index of the first entry. Without entries: the next index of the log.
    pub first_index: Index,
    /// Term of the last entry of the log, including this batch.
    pub last_entry_term: Term,
    pub hard_state: HardState,
    /// Entries up to here are committed.
    pub commit_index: Index,
    pub kind: BatchKind,
}

impl BatchHeader {
    /// From the start of this batch to the start of the next.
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

    /// Where the next batch begins, if this one begins at `offset`.
    pub(crate) fn end(&self, offset: usize) -> usize {
        offset + BATCH_HEADER_LEN + self.body_len as usize + usize::from(self.padding_len)
    }

    fn encode(&self, seed: &Seed) -> [u8; BATCH_HEADER_LEN] {
        let mut bytes = [0; BATCH_HEADER_LEN];
        bytes[TAG_OFFSET..].copy_from_slice(seed.salt.tag());
        let (header_crc, fields) = bytes.split_at_mut(size_of::<u32>());
        self.write(fields).expect("the fields are as long as the header");
        LE::write_u32(header_crc, seed.checksum(fields));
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
    pub(crate) fn decode(bytes: &[u8; BATCH_HEADER_LEN], seed: &Seed) -> Option<BatchHeader> {
        if bytes[TAG_OFFSET..] != *seed.salt.tag() {
            return None;
        }
        let (header_crc, fields) = bytes.split_at(size_of::<u32>());
        let header = BatchHeader::read(fields).ok()?;
        // The checksum is checked last because it takes longest: the search after a bad batch calls
        // this at every eighth byte.
        let is_plausible = header.body_len <= BATCH_BODY_LEN_MAX
            && (header.body_len as usize).is_multiple_of(ALIGNMENT)
            && usize::from(header.padding_len).is_multiple_of(ALIGNMENT)
            && (header.body_len == 0) == (header.entry_count == 0)
            && (header.body_len == 0 || header.kind == BatchKind::Entries);
        (is_plausible && LE::read_u32(header_crc) == seed.checksum(fields)).then_some(header)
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

/// The header fields that do not follow from the entries.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchFields {
    pub(crate) kind: BatchKind,
    pub(crate) first_index: Index,
    pub(crate) last_entry_term: Term,
    pub(crate) hard_state: HardState,
    pub(crate) commit_index: Index,
}

impl BatchFields {
    /// Those of a log that begins anew after a snapshot up to `last`.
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

/// Length of the body for entries of `entry_bytes` in total.
pub(crate) fn body_len(entry_bytes: u64) -> u64 {
    entry_bytes.next_multiple_of(ALIGNMENT as u64)
}

/// Replaces `out` with an encoded batch. The entries must fit into a body.
pub(crate) fn encode<'a>(
    out: &mut Vec<u8>,
    seed: &Seed,
    fields: &BatchFields,
    entries: impl Iterator<Item = &'a [u8]>,
) {
    let entries: Vec<&[u8]> = entries.collect();
    let (entry_count, entries) =
        (u32::try_from(entries.len()).expect("they fit into a body"), entries.concat());
    let (header, padding) = header_and_padding(seed, fields, entry_count, &entries, false);
    *out = [&header, &entries[..], padding].concat();
}

/// What stands before and after these encoded entries in their batch. They must fit into a body.
pub(crate) fn header_and_padding(
    seed: &Seed,
    fields: &BatchFields,
    entry_count: u32,
    entries: &[u8],
    is_padded: bool,
) -> ([u8; BATCH_HEADER_LEN], &'static [u8]) {
    let padding = &[0; ALIGNMENT][..entries.len().next_multiple_of(ALIGNMENT) - entries.len()];
    let end = seed.offset + (BATCH_HEADER_LEN + entries.len() + padding.len()) as u64;
    let header = BatchHeader {
        padding_len: if is_padded {
            u16::try_from(end.next_multiple_of(BLOCK_LEN as u64) - end).expect("less than a block")
        } else {
            0
        },
        body_crc: crc32c::crc32c_append(seed.checksum(entries), padding),
        body_len: u32::try_from(entries.len() + padding.len())
            .expect("the caller checks it against BATCH_BODY_LEN_MAX"),
        entry_count,
        first_index: fields.first_index,
        last_entry_term: fields.last_entry_term,
        hard_state: fields.hard_state,
        commit_index: fields.commit_index,
        kind: fields.kind,
    };
    (header.encode(seed), &[0; BLOCK_LEN][..padding.len() + usize::from(header.padding_len)])
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct BodyEntry<'a> {
    pub(crate) header: EntryHeader,
    /// Header and payload.
    pub(crate) encoded: &'a [u8],
    /// In the body.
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

/// The end of the log, which the next batch must fit to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LogEnd {
    /// No batch may replace entries at or below this.
    pub(crate) base_index: Index,
    pub(crate) last_index: Index,
    pub(crate) hard_state: HardState,
}

impl LogEnd {
    /// Checks whether a batch may follow. `save` checks this too, since the log could not be opened
    /// again otherwise.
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
    /// With their offsets.
    pub(crate) batches: Vec<(u64, BatchHeader)>,
    /// Where the last valid batch ends.
    pub(crate) end: u64,
    /// What follows them, unless it is all zeros or an end mark.
    pub(crate) bad: Option<BadTail>,
}

/// The bytes after the valid batches.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadTail {
    pub(crate) damage: BatchDamage,
    /// The header, if only the body is bad.
    pub(crate) header: Option<BatchHeader>,
    /// Proof that the bad batch had been synced: the offset of the next valid header or, after a
    /// batch of known length over zeros, of any byte.
    pub(crate) next_offset: Option<u64>,
    /// See `written_len`.
    pub(crate) written_end: u64,
}

/// Reads the batches of a whole segment.
pub(crate) fn read_batches(
    bytes: &[u8],
    cluster_id: ClusterId,
    segment: SegmentName,
) -> SegmentBatches {
    read_batches_from(bytes, SEGMENT_HEADER_LEN, cluster_id, segment)
}

/// Reads the batches from offset `start` on.
pub(crate) fn read_batches_from(
    bytes: &[u8],
    start: usize,
    cluster_id: ClusterId,
    segment: SegmentName,
) -> SegmentBatches {
    let salt = SegmentHeader::salted_seed(bytes).map_or(Salt::default(), |seed| seed.salt);
    let seed = |offset: usize| Seed { cluster_id, segment, offset: offset as u64, salt };
    let header_at = |offset: usize| header_of(bytes, &seed(offset));
    let written_end = written_len(bytes);
    let mut batches = Vec::new();
    let mut at = start;
    while at < written_end {
        let header = header_at(at);
        // A length from a valid header may still be too large for the segment.
        let batch = header.and_then(|header| {
            Some((header, bytes.get(at + BATCH_HEADER_LEN..)?.get(..header.body_len as usize)?))
        });
        if let Some((header, body)) = batch
            && seed(at).checksum(body) == header.body_crc
        {
            batches.push((at as u64, header));
            at = header.end(at);
            continue;
        }
        // The body of a valid header is skipped, since it may contain something that looks like a
        // batch. Without a valid header every offset is tried.
        let behind = header.map_or(at + ALIGNMENT, |header| header.end(at));
        let next_offset = match header {
            // A torn batch leaves nothing after its own end: any byte there was written after the
            // batch had been synced.
            Some(_) if !salt.is_set() => {
                (behind..written_end).find(|at| bytes[*at] != 0).map(|at| at - at % ALIGNMENT)
            }
            _ => (behind..written_end).step_by(ALIGNMENT).find(|at| header_at(*at).is_some()),
        };
        let damage = match header {
            Some(_) => BatchDamage::Body,
            None if bytes[at..].iter().take(BATCH_HEADER_LEN).all(|byte| *byte == 0) => {
                BatchDamage::Garbage
            }
            None => BatchDamage::Header,
        };
        let bad = BadTail {
            damage,
            header,
            next_offset: next_offset.map(|at| at as u64),
            written_end: written_end as u64,
        };
        return SegmentBatches { batches, end: at as u64, bad: Some(bad) };
    }
    SegmentBatches { batches, end: at as u64, bad: None }
}

/// The length of a segment without its unused part, which is zeros, or in a recycled one the end
/// mark and old bytes. A missing end mark counts as used.
pub fn written_len(segment: &[u8]) -> usize {
    let Some(seed) = SegmentHeader::salted_seed(segment) else { return nonzero_len(segment) };
    // The search goes on after an end mark: a lost write may have left one in the middle of the
    // log.
    let next_end = |from: &usize| {
        let end_of =
            |at: usize| Some(header_of(segment, &Seed { offset: at as u64, ..seed })?.end(at));
        tagged_offsets(segment, *from, seed.salt).find_map(end_of)
    };
    let end = std::iter::successors(Some(SEGMENT_HEADER_LEN), next_end)
        .fold(0, usize::max)
        .min(segment.len());
    let mark = seed.salt.end_mark((segment.len() - end) as u64);
    if segment[end..].starts_with(mark) { end } else { end + mark.len() }
}

/// The offsets from `from` on at which a header would have the tag of this salt. This skips old
/// bytes faster than `header_of`.
fn tagged_offsets(segment: &[u8], from: usize, salt: Salt) -> impl Iterator<Item = usize> {
    const { assert!(TAG_OFFSET + size_of::<u32>() == BATCH_HEADER_LEN) };
    // Chunk n is the end of a header at `from + n * ALIGNMENT`.
    let (header_ends, _) = segment
        .get(from + BATCH_HEADER_LEN - ALIGNMENT..)
        .unwrap_or_default()
        .as_chunks::<ALIGNMENT>();
    header_ends
        .iter()
        .enumerate()
        .filter(move |(_, end)| end.ends_with(salt.tag()))
        .map(move |(number, _)| from + number * ALIGNMENT)
}

/// The valid header at the offset of the seed.
fn header_of(segment: &[u8], seed: &Seed) -> Option<BatchHeader> {
    BatchHeader::decode(segment.get(usize::try_from(seed.offset).ok()?..)?.first_chunk()?, seed)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::hex;

    const SEED: Seed = Seed {
        cluster_id: ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10),
        segment: SegmentName(0x1f),
        offset: 0x140,
        salt: Salt::new(0),
    };

    fn batch(fields: &BatchFields, entries: &[&[u8]]) -> Vec<u8> {
        let mut bytes = vec![0xee; 7]; // old content of the buffer must not matter
        encode(&mut bytes, &SEED, fields, entries.iter().copied());
        bytes
    }

    fn decoded(bytes: &[u8]) -> Option<BatchHeader> {
        BatchHeader::decode(bytes.first_chunk()?, &SEED)
    }

    fn one_entry() -> (BatchFields, Vec<u8>) {
        let header = EntryHeader {
            term: Term(7),
            time_ms: 1000,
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
    fn a_tag_is_found_at_every_offset_with_room_for_a_header() {
        let salt = Salt::new(0x0807_0605_0403_0201);
        for at in (0..=2 * BATCH_HEADER_LEN).step_by(ALIGNMENT) {
            let mut segment = [0; 3 * BATCH_HEADER_LEN];
            segment[at..][TAG_OFFSET..BATCH_HEADER_LEN].copy_from_slice(salt.tag());
            for from in (0..2 * segment.len()).step_by(ALIGNMENT) {
                assert!(
                    tagged_offsets(&segment, from, salt).eq((from <= at).then_some(at)),
                    "at {at}, from {from}"
                );
            }
        }
    }

    #[test]
    fn batch_bytes_are_fixed_for_ever() {
        let bytes = hex("fa 73 a2 44 0f 3f 84 47 20 00 00 00 01 00 00 00 09 00 00 00 00 00 00 00 \
                         07 00 00 00 00 00 00 00 08 00 00 00 00 00 00 00 03 00 00 00 00 00 00 00 \
                         06 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 07 00 00 00 00 00 00 00 \
                         e8 03 00 00 00 00 00 00 03 00 00 00 01 00 00 00 61 62 63 00 00 00 00 00");
        let (fields, entry) = one_entry();
        assert_eq!(batch(&fields, &[&entry]), bytes);
        let header = decoded(&bytes).expect("a valid literal");
        assert_eq!((header.body_len, header.entry_count, header.batch_len()), (32, 1, 96));
        assert_eq!(
            (header.first_index, header.last_entry_term),
            (fields.first_index, fields.last_entry_term)
        );
        assert_eq!(
            (header.hard_state, header.commit_index),
            (fields.hard_state, fields.commit_index)
        );
        assert_eq!(SEED.checksum(&bytes[64..]), header.body_crc);
        let entries = entries(&header, &bytes[64..]).expect("it makes sense");
        assert_eq!(entries.iter().map(|entry| entry.encoded).collect::<Vec<_>>(), [&entry[..]]);
        assert_eq!(entries[0].payload(), b"abc");
    }

    #[test]
    fn seal_bytes_are_fixed_for_ever() {
        let bytes = hex("5a 83 ba 0a e6 c8 8d 48 00 00 00 00 00 00 00 00 0a 00 00 00 00 00 00 00 \
                         07 00 00 00 00 00 00 00 08 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00 \
                         09 00 00 00 00 00 00 00 00 00 00 00 00 00 00 00");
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
    fn base_bytes_are_fixed_for_ever() {
        let bytes = hex("8a 1a 7f 9a e6 c8 8d 48 00 00 00 00 00 00 00 00 2b 00 00 00 00 00 00 00 \
                         07 00 00 00 00 00 00 00 08 00 00 00 00 00 00 00 02 00 00 00 00 00 00 00 \
                         2a 00 00 00 00 00 00 00 01 00 00 00 00 00 00 00");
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
            let crc = SEED.checksum(&bytes[4..64]);
            bytes[0..4].copy_from_slice(&crc.to_le_bytes());
            decoded(&bytes).map(|header| header.kind)
        };
        let (empty, with_entries) = (batch(&fields, &[]), batch(&fields, &[&entry]));
        assert_eq!(with_kind(empty.clone(), 56, 1), Some(BatchKind::Base));
        assert_eq!(with_kind(empty.clone(), 56, 2), None);
        assert_eq!(with_kind(empty.clone(), 57, 1), None);
        assert_eq!(with_kind(empty, 60, 1), None, "kept for what may come");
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
            no_flipped_bit_of(&whole);
        }
    }

    fn no_flipped_bit_of(whole: &[u8]) {
        for bit in 0..whole.len() * 8 {
            let mut bytes = whole.to_vec();
            bytes[bit / 8] ^= 1 << (bit % 8);
            let passes = decoded(&bytes)
                .is_some_and(|header| header.body_crc == SEED.checksum(&bytes[64..]));
            assert!(!passes, "bit {bit}");
        }
    }

    #[test]
    fn the_bytes_of_a_recycled_segment_are_fixed_for_ever() {
        // The header of the segment, a seal, and the end mark.
        let mut bytes = hex("6b 76 72 61 66 74 73 67 02 00 00 00 10 0f 0e 0d 0c 0b 0a 09 08 07 \
                             06 05 04 03 02 01 1f 00 00 00 00 00 00 00 00 10 00 00 00 00 00 00 \
                             a1 a2 a3 a4 a5 a6 a7 a8 00 00 00 00 00 00 00 00 90 53 68 23 19 57 \
                             9e 1e 8b 42 29 88 00 00 00 00 00 00 00 00 07 00 00 00 00 00 00 00 \
                             03 00 00 00 00 00 00 00 03 00 00 00 00 00 00 00 01 00 00 00 00 00 \
                             00 00 06 00 00 00 00 00 00 00 00 00 00 00 a1 a2 a3 a4 a1 a2 a3 a4 \
                             a5 a6 a7 a8");
        bytes.resize(4096, 0xee);
        assert_eq!(
            SegmentHeader::decode(&bytes, SEED.cluster_id, SEED.segment).unwrap().encode(),
            bytes[..64]
        );
        let SegmentBatches { batches, end, bad } =
            read_batches(&bytes, SEED.cluster_id, SEED.segment);
        assert_eq!((batches[0].1.first_index, end, bad.is_none()), (Index(7), 128, true));
    }

    #[test]
    fn a_batch_is_valid_only_where_it_was_written() {
        let (fields, entry) = one_entry();
        let whole = batch(&fields, &[&entry]);
        let header = decoded(&whole).expect("in its place it passes");
        let elsewhere = [
            Seed { offset: SEED.offset + 8, ..SEED },
            Seed { segment: SEED.segment.next(), ..SEED },
            Seed { cluster_id: ClusterId(1), ..SEED },
            Seed { salt: Salt::new(1 << 32), ..SEED },
        ];
        for seed in elsewhere {
            assert_eq!(
                BatchHeader::decode(whole.first_chunk().expect("64 bytes"), &seed),
                None,
                "{seed:?}"
            );
            assert_ne!(seed.checksum(&whole[64..]), header.body_crc, "{seed:?}: a body alone");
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
            (16, 0xff, "a long entry"),
            (19, 0xff, "an absurd length"),
            (20, 9, "an unknown kind"),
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
