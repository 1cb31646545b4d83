//! A segment of the log, `log/` + its sequence number as 16 hexadecimal digits + `.seg`: a header,
//! then batches, then zeros. A segment with a salt has an end mark after its batches, and then the
//! old bytes of its file.
//!
//! The header is described in `header`; the magic is `kvraftsg`, the format version 1, or 2 if it
//! has a salt. Its numbers:
//!
//! | offset | size | field    | meaning                                                   |
//! |-------:|-----:|----------|-----------------------------------------------------------|
//! |     28 |    8 | sequence | as in the name; the first segment of a new directory is 1 |
//! |     36 |    8 | size     | of the segment, a multiple of 8                           |
//! |     44 |    8 | salt     | zero if and only if the version is 1; see `salt`          |
//! |     52 |    8 | zero     | anything else is an error                                 |
//!
//! A segment is prepared in this order: write zeros in slices and sync them; write the header and
//! sync it; create the file of the *next* segment, empty, and sync the directory. Only then may it
//! get batches. So a segment with a batch always has a file after it, and a missing file is
//! noticed, even the last one. A write over zeros that are on disk already changes no metadata, so
//! its sync waits only for data. The oldest segments are deleted one by one once a snapshot covers
//! them. If a segment that is still needed is missing, the log begins after the end of the newest
//! snapshot, which is noticed too.
//!
//! While batches are long, slices are allocated instead of written. They read as zeros all the
//! same.
//!
//! If a batch is longer than the prepared segment, the segment is extended. Its header must be
//! written again, and a crash may tear it. So the empty file after it is deleted first, durably: a
//! segment without batches may have a bad header only if no file follows it.
//!
//! A segment is recycled in this order: rename an unneeded one to `.seg.free` and sync the
//! directory; write its new header and the end mark, and sync them; rename it over the empty file
//! of the next segment, and sync the directory; create the file after it as above. The end mark is
//! the salt. Each batch overwrites it, and has a new one after it unless the segment is full. A
//! recycled segment is never extended: an empty file replaces it.
//!
//! A protected log *begins* a prepared segment: it writes the first block again, with a new salt
//! and a batch without entries, syncs it, and names the segment in `promised`. That batch says
//! where the log ended before, so the loss of the previous segment's last batches is noticed.
//!
//! Zeros after the size in the header are ignored: some file systems leave them after a power cut.

use std::{fmt, io};

use crc32c::crc32c;
use raft::ClusterId;

use crate::checksum::Seed;
use crate::disk::{File, nonzero_len};
use crate::error::Damage;
use crate::header::{FILE_HEADER_LEN, FileHeader};
use crate::limits::{SEGMENT_GROWTH_MAX, SEGMENT_LEN_MAX, SEGMENT_LEN_MIN, SEQUENCE_MAX};
use crate::log::batch::{self, BatchFields};
use crate::log::salt::Salt;

pub const SEGMENT_HEADER_LEN: usize = FILE_HEADER_LEN;
const MAGIC: &[u8; 8] = b"kvraftsg";
const ZEROED_VERSION: u32 = 1;
const SALTED_VERSION: u32 = 2;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct SegmentHeader {
    pub cluster_id: ClusterId,
    pub name: SegmentName,
    /// Length of the segment in bytes.
    pub size: u64,
    pub salt: Salt,
}

/// Why the header of a segment cannot be used.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HeaderError {
    Damaged(Damage),
    Version(u32),
}

impl SegmentHeader {
    pub(crate) fn encode(&self) -> [u8; SEGMENT_HEADER_LEN] {
        let numbers = [self.name.0, self.size, self.salt.number(), 0];
        FileHeader { version: version(self.salt), cluster_id: self.cluster_id, numbers }
            .encode(MAGIC)
    }

    /// The beginning of the segment while it has no batch.
    pub(crate) fn encode_empty(&self) -> Vec<u8> {
        [&self.encode(), self.salt.end_mark(self.size)].concat()
    }

    /// The seed of the first batch, if the file begins with the header of a salted segment.
    pub(crate) fn salted_seed(file: &[u8]) -> Option<Seed> {
        let FileHeader { version, cluster_id, numbers: [sequence, _, salt, _] } =
            FileHeader::decode(file.first_chunk()?, MAGIC)?;
        let seed = Seed {
            cluster_id,
            segment: SegmentName(sequence),
            offset: SEGMENT_HEADER_LEN as u64,
            salt: Salt::new(salt),
        };
        (version == SALTED_VERSION).then_some(seed)
    }

    /// The cluster of a segment, if its header is valid.
    pub(crate) fn cluster_of(file: &[u8]) -> Option<ClusterId> {
        FileHeader::decode(file.first_chunk()?, MAGIC).map(|header| header.cluster_id)
    }

    /// Decodes the header of a whole segment file, found as `name` in the log of `cluster_id`.
    pub(crate) fn decode(
        file: &[u8],
        cluster_id: ClusterId,
        name: SegmentName,
    ) -> Result<SegmentHeader, HeaderError> {
        let header = SegmentHeader::decode_head(file, file.len() as u64, cluster_id, name)?;
        let behind = usize::try_from(header.size).map_or(&[][..], |size| &file[size..]);
        if nonzero_len(behind) > 0 {
            return Err(HeaderError::Damaged(Damage::Length { expected: header.size }));
        }
        Ok(header)
    }

    /// Decodes the header from the first bytes of a file. If the file is longer than the segment,
    /// the caller checks the rest.
    pub(crate) fn decode_head(
        head: &[u8],
        file_len: u64,
        cluster_id: ClusterId,
        name: SegmentName,
    ) -> Result<SegmentHeader, HeaderError> {
        let damaged = |damage| Err(HeaderError::Damaged(damage));
        let Some(header) = head.first_chunk().and_then(|head| FileHeader::decode(head, MAGIC))
        else {
            return damaged(Damage::SegmentHeader);
        };
        if ![ZEROED_VERSION, SALTED_VERSION].contains(&header.version) {
            return Err(HeaderError::Version(header.version));
        }
        if header.cluster_id != cluster_id {
            return damaged(Damage::OtherCluster(header.cluster_id));
        }
        let [sequence, size, salt, zero] = header.numbers;
        let salt = Salt::new(salt);
        if sequence != name.0 {
            return damaged(Damage::OtherSequence(sequence));
        }
        if zero != 0
            || header.version != version(salt)
            || !size.is_multiple_of(8)
            || !(SEGMENT_LEN_MIN..=SEGMENT_LEN_MAX).contains(&size)
        {
            return damaged(Damage::SegmentHeader);
        }
        if file_len < size {
            return damaged(Damage::Length { expected: size });
        }
        Ok(SegmentHeader { cluster_id, name, size, salt })
    }
}

fn version(salt: Salt) -> u32 {
    if salt.is_set() { SALTED_VERSION } else { ZEROED_VERSION }
}

#[derive(Debug)]
pub(crate) struct Segment {
    pub(crate) name: SegmentName,
    pub(crate) size: u64,
    pub(crate) salt: Salt,
    pub(crate) file: Box<dyn File>,
}

impl Segment {
    pub(crate) fn header(&self, cluster_id: ClusterId) -> SegmentHeader {
        SegmentHeader { cluster_id, name: self.name, size: self.size, salt: self.salt }
    }

    /// Writes and syncs the first block of a protected segment.
    pub(crate) fn begin(
        &mut self,
        cluster_id: ClusterId,
        secret: u64,
        fields: &BatchFields,
    ) -> io::Result<()> {
        self.salt = self.salt.renewed(secret);
        let seed = Seed {
            cluster_id,
            segment: self.name,
            offset: SEGMENT_HEADER_LEN as u64,
            salt: self.salt,
        };
        let (batch, padding) = batch::header_and_padding(&seed, fields, 0, &[], true);
        self.file.write_tail(
            0,
            &[&self.header(cluster_id).encode(), &batch, padding, self.salt.end_mark(self.size)],
        )?;
        self.file.sync()
    }
}

/// Where an entry is on disk. It has only 16 bytes, because there is one for each entry of the log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Place {
    segment: u32,
    offset: u32,
    pub(crate) len: u32,
    /// Of the encoded entry; checked when it is read again.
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

    pub(crate) fn segment(&self) -> SegmentName {
        SegmentName(u64::from(self.segment))
    }

    pub(crate) fn offset(&self) -> u64 {
        u64::from(self.offset)
    }

    /// Where it lies in bytes that were read from the start of `first` on. That is an earlier entry
    /// of the same segment.
    pub(crate) fn range_from(&self, first: &Place) -> std::ops::Range<usize> {
        let start = (self.offset - first.offset) as usize;
        start..start + self.len as usize
    }
}

/// Length of new segments for a log of at most `log_bytes_max`.
pub(crate) fn segment_len(log_bytes_max: u64) -> u64 {
    (log_bytes_max / 4).clamp(SEGMENT_LEN_MIN, SEGMENT_LEN_MAX) & !(SEGMENT_LEN_MIN - 1)
}

/// Length of the segment after one of `current_len`. Segments grow to `segment_len` in steps.
pub(crate) fn next_segment_len(segment_len: u64, current_len: u64) -> u64 {
    segment_len.min(current_len.next_multiple_of(SEGMENT_LEN_MIN) * SEGMENT_GROWTH_MAX)
}

pub(crate) const LOG_DIR: &str = "log";

/// The sequence number of a segment. It is displayed as its path in the data directory.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SegmentName(pub u64);

impl SegmentName {
    pub(crate) const FIRST: SegmentName = SegmentName(1);

    pub(crate) fn next(self) -> SegmentName {
        SegmentName(self.0 + 1)
    }

    pub(crate) fn prev(self) -> Option<SegmentName> {
        (self > SegmentName::FIRST).then(|| SegmentName(self.0 - 1))
    }

    pub(crate) fn path(self) -> String {
        self.to_string()
    }

    /// `None`: the file is not a segment.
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
            salt: Salt::default(),
        };
        let mut file = vec![0; 16 << 20];
        file[..SEGMENT_HEADER_LEN].copy_from_slice(&header.encode());
        (header, file)
    }

    #[test]
    fn segment_header_bytes_are_fixed_for_ever() {
        let bytes = hex("6b 76 72 61 66 74 73 67 01 00 00 00 10 0f 0e 0d 0c 0b 0a 09 08 07 06 05 \
                         04 03 02 01 1f 00 00 00 00 00 00 00 00 00 00 01 00 00 00 00 00 00 00 00 \
                         00 00 00 00 00 00 00 00 00 00 00 00 a5 55 d4 1a");
        let (header, file) = file();
        assert_eq!(header.encode()[..], bytes);
        assert_eq!(SegmentHeader::decode(&file, CLUSTER, NAME), Ok(header));
        assert_eq!(SegmentHeader::cluster_of(&file), Some(CLUSTER));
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
        file[8] = 3;
        let crc = crc32c(&file[..60]);
        file[60..64].copy_from_slice(&crc.to_le_bytes());
        assert_eq!(SegmentHeader::decode(&file, CLUSTER, NAME), Err(HeaderError::Version(3)));
    }

    #[test]
    fn segment_length_is_a_quarter_of_the_log_within_limits() {
        let sizes = [
            (0, 4 << 10),
            (16 << 10, 4 << 10),
            (1 << 20, 256 << 10),
            (100_000, 24_576),
            (64 << 20, 16 << 20),
            (u64::MAX, 64 << 20),
        ];
        for (log_bytes_max, expected) in sizes {
            assert_eq!(segment_len(log_bytes_max), expected, "{log_bytes_max}");
        }
    }

    #[test]
    fn segments_grow_in_steps_to_their_full_length() {
        let mut lens = vec![crate::limits::FIRST_SEGMENT_LEN];
        while *lens.last().expect("there is one") < 16 << 20 {
            lens.push(next_segment_len(16 << 20, *lens.last().expect("there is one")));
        }
        assert_eq!(lens, [64 << 10, 512 << 10, 4 << 20, 16 << 20]);
        assert_eq!(
            next_segment_len(4 << 10, 64 << 10),
            4 << 10,
            "a small log has small segments at once"
        );
    }

    #[test]
    fn one_file_name_per_segment() {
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
