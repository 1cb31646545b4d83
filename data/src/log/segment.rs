//! A segment of the log, `log/` + its sequence number as 16 hexadecimal digits + `.seg`: a header,
//! then batches, then an end mark. The rest is zeros, or the old bytes of a recycled file.
//!
//! The header is described in `header`; the magic is `kvraftsg`, the format version 3. Its numbers:
//!
//! | offset | size | field    | meaning                                                   |
//! |-------:|-----:|----------|-----------------------------------------------------------|
//! |     28 |    8 | sequence | as in the name; the first segment of a new directory is 1 |
//! |     36 |    8 | size     | of the segment, a multiple of 4 KiB                       |
//! |     44 |    8 | salt     | see `salt`                                                |
//! |     52 |    8 | recycled | 1 if the file held an earlier segment, or else 0          |
//!
//! The file of a segment is prepared in advance: see `spare`. The log *begins* a segment by writing
//! its header and a batch without entries, which share a block and a trailer. It syncs that, and
//! names the segment in `promised`. That batch says where the log ended before, so the loss of the
//! previous segment's last batches is noticed.
//!
//! The end mark is the salt, and then its own offset in 8 bytes, which are zeros in segments of
//! 0.4.0 and earlier. Each batch overwrites it, and has a new one after it unless the segment is
//! full.
//!
//! The oldest segments are deleted one by one once a snapshot covers them. If a segment that is
//! still needed is missing, the log begins after the end of the newest snapshot, which is noticed.
//!
//! Zeros after the size in the header are ignored: some file systems leave them after a power cut.

use std::{fmt, io};

use crc32c::{crc32c, crc32c_append};
use raft::{ClusterId, NodeId};

use crate::checksum::BatchLocation;
use crate::disk::{
    Disk, File, Request, create_anew, finish_request, list_existing, nonzero_len, write_zeros,
};
use crate::error::Damage;
use crate::header::{FILE_HEADER_LEN, FileHeader};
use crate::limits::{
    BLOCK_LEN, READ_LEN_MAX, SEGMENT_GROWTH_MAX, SEGMENT_LEN_MAX, SEGMENT_LEN_MIN, SEQUENCE_MAX,
    STAGGER_LEN, STAGGERED_NODES,
};
use crate::log::batch::{self, BatchFields};
use crate::log::salt::Salt;
use crate::log::trailer;

pub const SEGMENT_HEADER_LEN: usize = FILE_HEADER_LEN;
/// The length of what begins each segment: its header, a batch without entries, and their trailer.
pub(crate) const SEGMENT_START_LEN: u64 = 2 * BLOCK_LEN as u64;
const MAGIC: &[u8; 8] = b"kvraftsg";
const FORMAT_VERSION: u32 = 3;
/// The number of segments into which a full log is divided. Compaction frees only whole segments.
const SEGMENTS_PER_LOG: u64 = 4;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    pub cluster_id: ClusterId,
    pub name: SegmentName,
    /// Length of the segment in bytes.
    pub size: u64,
    pub salt: Salt,
    /// Whether the file held an earlier segment, whose bytes may remain in it.
    pub is_recycled: bool,
}

/// Why the header of a segment cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HeaderError {
    Damaged(Damage),
    Version(u32),
}

impl SegmentHeader {
    /// Returns the header of the segment with which the log of a new node begins.
    ///
    /// Its length depends on the node. Members save the same batches, so with equal segments all
    /// would switch to the next at once, and no majority could save meanwhile.
    pub(crate) fn first(cluster_id: ClusterId, node: NodeId, salt: Salt) -> SegmentHeader {
        let size = SEGMENT_LEN_MIN + node.0.wrapping_sub(1) % STAGGERED_NODES * STAGGER_LEN;
        SegmentHeader { size, ..SegmentHeader::shortest(cluster_id, SegmentName::FIRST, salt) }
    }

    /// Returns the header of a segment of the minimum length.
    pub(crate) fn shortest(cluster_id: ClusterId, name: SegmentName, salt: Salt) -> SegmentHeader {
        SegmentHeader { cluster_id, name, size: SEGMENT_LEN_MIN, salt, is_recycled: false }
    }

    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_LEN] {
        let numbers = [self.name.0, self.size, self.salt.number(), self.is_recycled.into()];
        FileHeader { version: FORMAT_VERSION, cluster_id: self.cluster_id, numbers }.encode(MAGIC)
    }

    /// Returns the location and salt for the checksums of the batch at this offset.
    pub(crate) fn location(&self, offset: u64) -> BatchLocation {
        BatchLocation { cluster_id: self.cluster_id, segment: self.name, offset, salt: self.salt }
    }

    /// Returns the bytes to write after a last batch that ends at `offset`.
    pub(crate) fn end_mark(&self, offset: u64) -> Vec<u8> {
        let bytes_left = self.size.checked_sub(offset).expect("the batch fits into the segment");
        match self.salt.end_mark(bytes_left) {
            [] => Vec::new(),
            salt => [salt, &offset.to_le_bytes()].concat(),
        }
    }

    /// Returns whether `bytes`, found at `offset`, begin with an end mark that was written for
    /// another place.
    pub(crate) fn is_misplaced_end_mark(&self, bytes: &[u8], offset: u64) -> bool {
        let rest = bytes.strip_prefix(&self.salt.number().to_le_bytes());
        let named = rest.and_then(<[u8]>::first_chunk).map(|named| u64::from_le_bytes(*named));
        named.is_some_and(|named| named != 0 && named != offset)
    }

    /// Decodes the header of a whole segment file, found as `name` in the log of `cluster_id`.
    pub(crate) fn decode(
        file: &[u8],
        cluster_id: ClusterId,
        name: SegmentName,
    ) -> Result<SegmentHeader, HeaderError> {
        let header = SegmentHeader::decode_head(file, cluster_id, name)?;
        let behind = usize::try_from(header.size).ok().and_then(|size| file.get(size..));
        if behind.is_none_or(|behind| nonzero_len(behind) > 0) {
            return Err(HeaderError::Damaged(Damage::Length { expected: header.size }));
        }
        Ok(header)
    }

    /// Decodes a segment's header from the first bytes of its file, and checks cluster and name,
    /// but not the file's length.
    pub(crate) fn decode_head(
        head: &[u8],
        cluster_id: ClusterId,
        name: SegmentName,
    ) -> Result<SegmentHeader, HeaderError> {
        let header = SegmentHeader::decode_any(head)?;
        if header.cluster_id != cluster_id {
            return Err(HeaderError::Damaged(Damage::OtherCluster(header.cluster_id)));
        }
        if header.name != name {
            return Err(HeaderError::Damaged(Damage::OtherSequence(header.name.0)));
        }
        Ok(header)
    }

    /// Decodes a segment's header without checking which cluster or file it belongs to.
    pub(crate) fn decode_any(head: &[u8]) -> Result<SegmentHeader, HeaderError> {
        let damaged = HeaderError::Damaged(Damage::SegmentHeader);
        let FileHeader { version, cluster_id, numbers: [sequence, size, salt, recycled] } =
            head.first_chunk().and_then(|head| FileHeader::decode(head, MAGIC)).ok_or(damaged)?;
        if version != FORMAT_VERSION {
            return Err(HeaderError::Version(version));
        }
        if 1 < recycled
            || !size.is_multiple_of(BLOCK_LEN as u64)
            || !(SEGMENT_LEN_MIN..=SEGMENT_LEN_MAX).contains(&size)
        {
            return Err(damaged);
        }
        let name = SegmentName(sequence);
        let salt = Salt::new(salt);
        Ok(SegmentHeader { cluster_id, name, size, salt, is_recycled: recycled == 1 })
    }
}

/// An open segment file to which batches are appended. Each is one synced write, whose completion
/// the caller awaits.
#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) header: SegmentHeader,
    pub(crate) file: Box<dyn File>,
}

impl Segment {
    /// Creates a segment file filled with zeros, and writes its header and a first batch without
    /// entries. The caller syncs the file.
    pub(crate) fn create(
        disk: &mut dyn Disk,
        header: SegmentHeader,
        fields: &BatchFields,
    ) -> io::Result<Segment> {
        let file = create_anew(disk, &header.name.path())?;
        write_zeros(&*file, 0, header.size)?;
        let segment = Segment::begin(file, header, fields);
        finish_request(disk).map(|()| segment)
    }

    /// Turns a prepared file into a segment, by starting to write the segment header and a batch
    /// without entries.
    pub(crate) fn begin(
        file: Box<dyn File>,
        header: SegmentHeader,
        fields: &BatchFields,
    ) -> Segment {
        let segment = Segment { header, file };
        segment.write(0, &header.encode(), fields, 0, &[]);
        segment
    }

    /// Starts to write a batch of these encoded entries, and returns where it ends.
    pub(crate) fn write_batch(
        &self,
        offset: u64,
        fields: &BatchFields,
        entry_count: u32,
        entries: &[u8],
    ) -> u64 {
        self.write(offset, &[], fields, entry_count, entries)
    }

    /// Writes `head`, a batch, their trailer and the end mark from `start` on, with one request.
    /// Returns where the batch ends.
    fn write(
        &self,
        start: u64,
        head: &[u8],
        fields: &BatchFields,
        entry_count: u32,
        entries: &[u8],
    ) -> u64 {
        let location = self.header.location(start + head.len() as u64);
        let (batch, zeros) = batch::header_and_padding(&location, fields, entry_count, entries);
        let body_end = &zeros[..zeros.len() % batch::ALIGNMENT];
        let trailer = trailer::encode(&self.header, start, &[head, &batch, entries, body_end]);
        let end =
            location.offset + (batch.len() + entries.len() + zeros.len() + trailer.len()) as u64;
        let parts = &[head, &batch, entries, zeros, &trailer, &self.header.end_mark(end)];
        self.file.start(Request::Write { offset: start, parts, is_synced: true });
        end
    }
}

/// The location and checksum of a log entry on disk, or of several adjacent ones. It has only 16
/// bytes, because there is one for each entry of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    segment: u32,
    offset: u32,
    pub(crate) len: u32,
    /// The CRC-32C of the encoded entry, which is checked when the entry is read back. Those of
    /// further entries are chained to it.
    pub(crate) crc: u32,
}

impl Place {
    pub(crate) fn new(segment: SegmentName, offset: u64, encoded: &[u8]) -> Place {
        let small = |number: u64| {
            u32::try_from(number).expect("SEQUENCE_MAX and SEGMENT_LEN_MAX fit in 32 bits")
        };
        Place {
            segment: small(segment.0),
            offset: small(offset),
            len: small(encoded.len() as u64),
            crc: crc32c(encoded),
        }
    }

    /// Adds the entry at `next`, unless it is not adjacent or one read could not fetch them all.
    pub(crate) fn try_extend(&mut self, next: Place) -> bool {
        let fits = (self.segment, self.offset + self.len) == (next.segment, next.offset)
            && (self.len + next.len) as usize <= READ_LEN_MAX;
        if fits {
            self.len += next.len;
            self.crc = chain(self.crc, next.crc);
        }
        fits
    }

    /// Whether these are the encoded entries that were written here.
    pub(crate) fn has<'a>(&self, entries: impl Iterator<Item = &'a [u8]>) -> bool {
        entries.map(crc32c).reduce(chain) == Some(self.crc)
    }

    pub(crate) fn segment(&self) -> SegmentName {
        SegmentName(u64::from(self.segment))
    }

    pub(crate) fn offset(&self) -> u64 {
        u64::from(self.offset)
    }

    /// Returns the byte range of this entry relative to the start of `first`, an earlier entry of
    /// the same segment.
    pub(crate) fn range_from(&self, first: &Place) -> std::ops::Range<usize> {
        let start = (self.offset - first.offset) as usize;
        start..start + self.len as usize
    }
}

/// Adds the checksum of an entry to that of the entries before it.
fn chain(before: u32, next: u32) -> u32 {
    crc32c_append(before, &next.to_le_bytes())
}

/// Length of new segments for a log of at most `log_bytes_max`.
pub(crate) fn segment_len(log_bytes_max: u64) -> u64 {
    (log_bytes_max / SEGMENTS_PER_LOG).clamp(SEGMENT_LEN_MIN, SEGMENT_LEN_MAX)
        & !(BLOCK_LEN as u64 - 1)
}

/// Length of the segment after one of `current_len`. Segments grow to `segment_len` in steps.
pub(crate) fn next_segment_len(segment_len: u64, current_len: u64) -> u64 {
    segment_len.min(current_len * SEGMENT_GROWTH_MAX)
}

pub(crate) const LOG_DIR: &str = "log";

/// Returns the names of all segments on the disk, sorted.
pub(crate) fn list_segments(disk: &mut dyn Disk) -> io::Result<Vec<SegmentName>> {
    let mut names: Vec<SegmentName> =
        list_existing(disk, LOG_DIR)?.iter().filter_map(|name| SegmentName::parse(name)).collect();
    names.sort_unstable();
    Ok(names)
}

/// The sequence number of a segment. It is displayed as its path in the data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SegmentName(pub u64);

impl SegmentName {
    pub(crate) const FIRST: SegmentName = SegmentName(1);

    pub(crate) fn next(self) -> SegmentName {
        SegmentName(self.0 + 1)
    }

    pub(crate) fn path(self) -> String {
        self.to_string()
    }

    /// Parses the file name of a segment. Returns `None` for any other name.
    pub(crate) fn parse(file_name: &str) -> Option<SegmentName> {
        let digits = file_name.strip_suffix(".seg")?;
        let sequence = u64::from_str_radix(digits, 16)
            .ok()
            .filter(|sequence| (1..=SEQUENCE_MAX).contains(sequence))?;
        let name = SegmentName(sequence);
        // Accept only the exact name: `1.seg` and `+000000000000001.seg` are not segments.
        (name.path().strip_prefix("log/") == Some(file_name)).then_some(name)
    }
}

impl fmt::Display for SegmentName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{LOG_DIR}/{:016x}.seg", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checksum::hex;

    const CLUSTER: ClusterId = ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
    const NAME: SegmentName = SegmentName(0x1f);

    fn file() -> (SegmentHeader, Vec<u8>) {
        let header = SegmentHeader {
            cluster_id: CLUSTER,
            name: NAME,
            size: 16 << 20,
            salt: Salt::new(0xa8a7_a6a5_a4a3_a2a1),
            is_recycled: true,
        };
        let mut file = vec![0; 16 << 20];
        file[..SEGMENT_HEADER_LEN].copy_from_slice(&header.encode());
        (header, file)
    }

    #[test]
    fn the_segment_header_encoding_matches_its_pinned_bytes() {
        let bytes = hex("6b 76 72 61 66 74 73 67 03 00 00 00 10 0f 0e 0d 0c 0b 0a 09 08 07 06 05 \
                         04 03 02 01 1f 00 00 00 00 00 00 00 00 00 00 01 00 00 00 00 a1 a2 a3 a4 \
                         a5 a6 a7 a8 01 00 00 00 00 00 00 00 a7 e4 8a 87");
        let (header, file) = file();
        assert_eq!(header.encode()[..], bytes);
        assert_eq!(SegmentHeader::decode(&file, CLUSTER, NAME), Ok(header));
    }

    #[test]
    fn misplaced_segments_and_wrong_lengths_are_distinguished() {
        let (_, mut file) = file();
        let damage = |result: Result<SegmentHeader, HeaderError>| match result {
            Err(HeaderError::Damaged(damage)) => damage,
            other => panic!("{other:?}"),
        };
        assert_eq!(
            damage(SegmentHeader::decode(&file, ClusterId(1), NAME)),
            Damage::OtherCluster(CLUSTER)
        );
        assert_eq!(
            damage(SegmentHeader::decode(&file, CLUSTER, SegmentName(7))),
            Damage::OtherSequence(0x1f)
        );
        file.push(0);
        assert!(
            SegmentHeader::decode(&file, CLUSTER, NAME).is_ok(),
            "zeros behind it mean nothing"
        );
        file.push(1);
        assert_eq!(
            damage(SegmentHeader::decode(&file, CLUSTER, NAME)),
            Damage::Length { expected: 16 << 20 }
        );
        file.truncate(100);
        assert_eq!(
            damage(SegmentHeader::decode(&file, CLUSTER, NAME)),
            Damage::Length { expected: 16 << 20 }
        );
        file.truncate(63);
        assert_eq!(damage(SegmentHeader::decode(&file, CLUSTER, NAME)), Damage::SegmentHeader);
    }

    #[test]
    fn a_newer_format_is_not_reported_as_damage() {
        let (_, mut file) = file();
        file[8] = 4;
        let crc = crc32c(&file[..60]);
        file[60..64].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&file, CLUSTER, NAME), Err(HeaderError::Version(4)));
    }

    #[test]
    fn segment_length_is_a_quarter_of_the_log_within_limits() {
        let sizes = [
            (0, 64 << 10),
            (256 << 10, 64 << 10),
            (1 << 20, 256 << 10),
            (1_000_000, 249_856),
            (64 << 20, 16 << 20),
            (u64::MAX, 64 << 20),
        ];
        for (log_bytes_max, expected) in sizes {
            assert_eq!(segment_len(log_bytes_max), expected, "{log_bytes_max}");
        }
    }

    #[test]
    fn five_new_nodes_that_save_the_same_batches_never_switch_segments_together() {
        let mut switches = Vec::new();
        for node in (1..=5).map(NodeId) {
            let mut len = SegmentHeader::first(ClusterId(7), node, Salt::new(0)).size;
            let mut batch_count = 0;
            for _ in 0..10 {
                batch_count += (len - SEGMENT_START_LEN) / batch::padded_len(300);
                switches.push(batch_count);
                len = next_segment_len(16 << 20, len);
            }
        }
        switches.sort_unstable();
        // A switch takes three syncs.
        assert!(switches.is_sorted_by(|one, next| one + 3 < *next), "{switches:?}");
    }

    #[test]
    fn segments_grow_in_steps_to_their_full_length() {
        let mut lens = vec![SEGMENT_LEN_MIN];
        while *lens.last().expect("there is one") < 16 << 20 {
            lens.push(next_segment_len(16 << 20, *lens.last().expect("there is one")));
        }
        assert_eq!(lens, [64 << 10, 512 << 10, 4 << 20, 16 << 20]);
        assert_eq!(
            next_segment_len(64 << 10, 1 << 20),
            64 << 10,
            "a small log has small segments at once"
        );
    }

    #[test]
    fn only_the_canonical_file_name_of_a_segment_is_parsed() {
        const NAME: SegmentName = SegmentName(0x1f);
        assert_eq!(NAME.path(), "log/000000000000001f.seg");
        assert_eq!(SegmentName::parse("000000000000001f.seg"), Some(NAME));
        let others = [
            "1f.seg",
            "000000000000001F.seg",
            "+00000000000001f.seg",
            "0000000000000000.seg",
            "ffffffffffffffff.seg",
            "x",
            "",
        ];
        for other in others {
            assert_eq!(SegmentName::parse(other), None, "{other}");
        }
    }
}
