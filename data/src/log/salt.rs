//! The secret number that tells the batches of a segment from all other bytes in its file.
//!
//! Recovery searches a segment for batches, also among the old bytes of a recycled file. These
//! include values, and a client knows the cluster id: it could write a value that is a valid batch
//! of a later segment. It cannot know the salt.

use byteorder::{ByteOrder, LE};
use raft::DiskId;

/// A secret number of each segment, which goes into the checksums of its batches.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Salt([u8; 8]);

impl Salt {
    pub(crate) const fn new(number: u64) -> Salt {
        Salt(number.to_le_bytes())
    }

    pub(crate) fn number(self) -> u64 {
        LE::read_u64(&self.0)
    }

    /// Derives the secret that goes into the checksums of a new segment. No client knows the disk
    /// id, and `sequence`, the change counter of the file `promised`, differs for each segment. A
    /// salt is odd, so that zeros never pass for it.
    pub(crate) fn derive(disk_id: DiskId, sequence: u64) -> Salt {
        let secret = LE::read_u64(&disk_id.0.to_le_bytes());
        Salt::new(secret.wrapping_add(sequence) << 1 | 1)
    }

    /// Returns the low half of the salt, with which each batch header ends.
    pub(crate) fn tag(&self) -> &[u8] {
        &self.0[..4]
    }

    /// Returns the high half of the salt, which is XORed into the checksums of batches.
    pub(crate) fn mask(self) -> u32 {
        LE::read_u32(&self.0[4..])
    }

    /// Returns the bytes with which the end mark begins, if the segment has `bytes_left` bytes left
    /// after its last batch. A full segment has no end mark.
    pub(crate) fn end_mark(&self, bytes_left: u64) -> &[u8] {
        if self.0.len() as u64 <= bytes_left { &self.0 } else { &[] }
    }
}
