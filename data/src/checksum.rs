//! CRC-32C checksums that also cover where the data is stored.

use crc32c::{crc32c, crc32c_append};
use raft::ClusterId;

use crate::log::salt::Salt;
use crate::log::segment::SegmentName;

/// Returns the CRC-32C of the cluster id and the little-endian numbers of a location, as the
/// initial value of a checksum that is valid only there. Misplaced bytes, those of an earlier use
/// of the same blocks, and those of another cluster do not pass.
pub(crate) fn location_crc(cluster_id: ClusterId, place: &[u64]) -> u32 {
    place.iter().fold(crc32c(&cluster_id.0.to_le_bytes()), |crc, number| {
        crc32c_append(crc, &number.to_le_bytes())
    })
}

/// The location and salt of a batch, on which its checksums depend.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct BatchLocation {
    pub(crate) cluster_id: ClusterId,
    pub(crate) segment: SegmentName,
    pub(crate) offset: u64,
    pub(crate) salt: Salt,
}

impl BatchLocation {
    /// Returns the CRC-32C of `bytes`, salted with this location and the segment's salt.
    pub(crate) fn checksum(&self, bytes: &[u8]) -> u32 {
        crc32c_append(
            location_crc(self.cluster_id, &[self.segment.0, self.offset]) ^ self.salt.mask(),
            bytes,
        )
    }
}

/// Decodes hexadecimal digits, for tests of formats.
#[cfg(test)]
pub(crate) fn hex(text: &str) -> Vec<u8> {
    text.split_whitespace()
        .map(|digits| u8::from_str_radix(digits, 16).expect("two hexadecimal digits"))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checksum_is_crc_32c_of_the_position_and_the_bytes() {
        let location = BatchLocation {
            cluster_id: ClusterId(1),
            segment: SegmentName(2),
            offset: 3,
            salt: Salt::new(0),
        };
        let place =
            [&1_u128.to_le_bytes()[..], &2_u64.to_le_bytes(), &3_u64.to_le_bytes()].concat();
        let reference = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
        assert_eq!(
            location.checksum(b"bytes"),
            reference.checksum(&[&place, &b"bytes"[..]].concat())
        );
    }

    #[test]
    fn a_batch_checksum_depends_on_the_cluster_id_the_segment_and_the_offset() {
        let location = BatchLocation {
            cluster_id: ClusterId(1),
            segment: SegmentName(2),
            offset: 3,
            salt: Salt::new(0),
        };
        let others = [
            BatchLocation { cluster_id: ClusterId(9), ..location },
            BatchLocation { segment: SegmentName(9), ..location },
            BatchLocation { offset: 9, ..location },
        ];
        for other in others {
            assert_ne!(location.checksum(b"bytes"), other.checksum(b"bytes"), "{other:?}");
        }
    }
}
