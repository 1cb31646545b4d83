//! The trailer of a batch, from which recovery rebuilds any one damaged block of that batch.
//!
//! A trailer goes to the disk in the same write as its batch. It begins the first block after the
//! body, and *covers* the bytes from the start of the batch's first block to the end of its body.
//! So the first trailer of a segment also covers the segment's header.
//!
//! | offset |  size | field  | meaning; all integers are little-endian                           |
//! |-------:|------:|--------|-------------------------------------------------------------------|
//! |      0 |     4 | crc    | CRC-32C of the other fields, salted with the trailer's own offset |
//! |      4 |     4 | tag    | the low half of the segment's salt                                |
//! |      8 |     4 | start  | the offset in the segment of the first covered byte               |
//! |     12 |     4 | len    | the number of covered bytes                                       |
//! |     16 | ≤4096 | parity | the XOR of the covered blocks; `len` bytes if that is less        |
//! |      - |   4·n | crcs   | the CRC-32C of each covered block, which tells which one is bad   |
//!
//! Zeros fill its last block. All of it counts as the batch's padding, so a batch without a trailer
//! is valid, too.
//!
//! The parity must never begin a block, where recovery searches for batches. It is the batch's
//! header XORed with bytes that a client chooses, and a CRC is linear: the client could turn it
//! into a valid header for that place without knowing the salt.

use byteorder::{ByteOrder, LE};
use crc32c::{crc32c, crc32c_append};

use crate::limits::{BATCH_BODY_LEN_MAX, BLOCK_LEN};
use crate::log::batch::{self, BATCH_HEADER_LEN, BatchHeader};
use crate::log::segment::SegmentHeader;
use crate::parity::{Parity, xor};

const PARITY_OFFSET: usize = 16;
const CRC_LEN: usize = size_of::<u32>();

/// The offset in a segment at which its first trailer holds a copy of the segment's header.
pub(crate) const SEGMENT_HEADER_COPY_OFFSET: usize = BLOCK_LEN + PARITY_OFFSET;

const _: () = assert!(
    BLOCK_LEN + padded_len(BATCH_HEADER_LEN + BATCH_BODY_LEN_MAX as usize) <= u16::MAX as usize,
    "the longest trailer fits into the padding of a batch"
);

/// Returns the disk space of a trailer that covers `covered_len` bytes, in whole blocks.
pub(crate) const fn padded_len(covered_len: usize) -> usize {
    used_len(covered_len).next_multiple_of(BLOCK_LEN)
}

const fn used_len(covered_len: usize) -> usize {
    PARITY_OFFSET + parity_len(covered_len) + CRC_LEN * covered_len.div_ceil(BLOCK_LEN)
}

const fn parity_len(covered_len: usize) -> usize {
    if covered_len < BLOCK_LEN { covered_len } else { BLOCK_LEN }
}

/// Returns the blocks of the trailer for `parts`, which follow each other from the offset `start`.
pub(crate) fn encode(segment: &SegmentHeader, start: u64, parts: &[&[u8]]) -> Vec<u8> {
    let len: usize = parts.iter().map(|part| part.len()).sum();
    let mut trailer = vec![0; padded_len(len)];
    let (parity, crcs) = trailer[PARITY_OFFSET..].split_at_mut(parity_len(len));
    let mut at = 0;
    for mut part in parts.iter().copied() {
        while !part.is_empty() {
            let (piece, rest) = part.split_at(part.len().min(BLOCK_LEN - at % BLOCK_LEN));
            xor(&mut parity[at % BLOCK_LEN..], piece);
            let crc = &mut crcs[at / BLOCK_LEN * CRC_LEN..];
            LE::write_u32(crc, crc32c_append(LE::read_u32(crc), piece));
            at += piece.len();
            part = rest;
        }
    }
    let small = |number: u64| u32::try_from(number).expect("SEGMENT_LEN_MAX fits in 32 bits");
    trailer[4..8].copy_from_slice(segment.salt.tag());
    LE::write_u32_into(&[small(start), small(len as u64)], &mut trailer[8..PARITY_OFFSET]);
    let location = segment.location(start + len.next_multiple_of(BLOCK_LEN) as u64);
    let crc = location.checksum(&trailer[CRC_LEN..used_len(len)]);
    LE::write_u32(&mut trailer, crc);
    trailer
}

/// Blocks that recovery has restored in memory, and must write to their segment.
#[derive(Debug)]
pub(crate) struct Rebuilt {
    pub(crate) offset: usize,
    pub(crate) blocks: Vec<u8>,
}

/// Rebuilds the batch at `offset` in `bytes`, the content of a segment, if exactly one of its
/// blocks is bad. Otherwise it changes nothing, and returns `None`.
pub(crate) fn rebuild_batch(
    bytes: &mut [u8],
    offset: usize,
    segment: &SegmentHeader,
) -> Option<Rebuilt> {
    let start = block_start(offset);
    // The header may be destroyed, so its length cannot lead to the trailer. A longer batch that
    // was cut off at this offset may have left its trailer further on, so the nearest one counts.
    let trailer = (start + BLOCK_LEN..bytes.len()).step_by(BLOCK_LEN).find_map(|at| {
        Trailer::decode(&bytes[at..], at, segment).filter(|found| found.start == start)
    })?;
    let covered = &bytes[start..][..trailer.len];
    let mut bad = (0..).zip(covered.chunks(BLOCK_LEN)).filter(|(n, block)| !trailer.has(*n, block));
    let (Some((number, damaged)), None) = (bad.next(), bad.next()) else { return None };

    let mut parity = Parity::default();
    for part in [trailer.parity, covered, damaged] {
        parity.add(0, part);
    }
    let block = &parity.bytes()[..damaged.len()];
    let mut batch = covered.to_vec();
    batch[number * BLOCK_LEN..][..block.len()].copy_from_slice(block);
    if !trailer.has(number, block)
        || !batch::is_intact(&batch[offset - start..], &segment.location(offset as u64))
    {
        return None;
    }
    let rebuilt = Rebuilt { offset: start + number * BLOCK_LEN, blocks: parity.bytes().to_vec() };
    bytes[rebuilt.offset..][..BLOCK_LEN].copy_from_slice(&rebuilt.blocks);
    Some(rebuilt)
}

/// Returns a new trailer for the intact batch at `offset`, if its own is torn or damaged. The node
/// may yet acknowledge that batch, so it needs the protection.
pub(crate) fn rebuild_trailer(
    bytes: &[u8],
    offset: usize,
    header: &BatchHeader,
    segment: &SegmentHeader,
) -> Option<Rebuilt> {
    let start = block_start(offset);
    let covered = &bytes[start..offset + BATCH_HEADER_LEN + header.body_len as usize];
    let at = start + covered.len().next_multiple_of(BLOCK_LEN);
    // The first block has the checksum of the body, and so tells this batch from an earlier one.
    let is_own = |trailer: Trailer<'_>| {
        (trailer.start, trailer.len) == (start, covered.len())
            && trailer.has(0, &covered[..parity_len(covered.len())])
    };
    let is_intact = || Trailer::decode(&bytes[at..], at, segment).is_some_and(is_own);
    (header.has_trailer() && !is_intact())
        .then(|| Rebuilt { offset: at, blocks: encode(segment, start as u64, &[covered]) })
}

/// Returns whether `blocks`, found at `offset` in their segment, hold a trailer with a right
/// checksum.
pub(crate) fn is_intact(blocks: &[u8], offset: u64, segment: &SegmentHeader) -> bool {
    usize::try_from(offset).is_ok_and(|offset| Trailer::decode(blocks, offset, segment).is_some())
}

/// Returns whether `block` begins like a trailer of this segment, intact or not.
pub(crate) fn has_tag(block: &[u8], segment: &SegmentHeader) -> bool {
    block.get(4..8) == Some(segment.salt.tag())
}

/// Returns whether `block` begins like the trailer of a batch at the offset `start`.
pub(crate) fn begins_for(block: &[u8], start: u64, segment: &SegmentHeader) -> bool {
    has_tag(block, segment) && block.get(8..12).is_some_and(|it| start == LE::read_u32(it).into())
}

fn block_start(offset: usize) -> usize {
    offset - offset % BLOCK_LEN
}

/// A trailer whose checksum is right.
struct Trailer<'a> {
    start: usize,
    len: usize,
    parity: &'a [u8],
    crcs: &'a [u8],
}

impl<'a> Trailer<'a> {
    /// Decodes the trailer at the start of `rest`, the bytes of a segment from `offset` on.
    fn decode(rest: &'a [u8], offset: usize, segment: &SegmentHeader) -> Option<Trailer<'a>> {
        if !has_tag(rest, segment) {
            return None;
        }
        let start = LE::read_u32(rest.get(8..12)?) as usize;
        let len = LE::read_u32(rest.get(12..PARITY_OFFSET)?) as usize;
        let (crc, fields) = rest.get(..used_len(len))?.split_at(CRC_LEN);
        let is_valid = start + len.next_multiple_of(BLOCK_LEN) == offset
            && LE::read_u32(crc) == segment.location(offset as u64).checksum(fields);
        let (parity, crcs) = rest[PARITY_OFFSET..used_len(len)].split_at(parity_len(len));
        is_valid.then_some(Trailer { start, len, parity, crcs })
    }

    /// Returns whether `block` has the checksum of the covered block with this number.
    fn has(&self, number: usize, block: &[u8]) -> bool {
        LE::read_u32(&self.crcs[number * CRC_LEN..]) == crc32c(block)
    }
}

#[cfg(test)]
mod tests {
    use raft::ClusterId;

    use super::*;
    use crate::checksum::hex;
    use crate::log::salt::Salt;
    use crate::log::segment::SegmentName;

    #[test]
    fn the_trailer_encoding_matches_its_pinned_bytes() {
        let salt = Salt::new(0xa8a7_a6a5_a4a3_a2a1);
        let segment = SegmentHeader::shortest(ClusterId(7), SegmentName(0x1f), salt);
        let mut expected = hex("00 00 00 00 a1 a2 a3 a4 00 30 00 00 09 00 00 00 \
                                31 32 33 34 35 36 37 38 39 83 92 06 e3");
        let crc = segment.location(0x4000).checksum(&expected[CRC_LEN..]);
        expected[..CRC_LEN].copy_from_slice(&crc.to_le_bytes());
        expected.resize(BLOCK_LEN, 0);
        assert_eq!(encode(&segment, 0x3000, &[b"1234", b"56789"]), expected);
    }
}
