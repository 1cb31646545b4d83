//! The random number that tells the batches of a recycled segment from the old bytes in its file.
//!
//! Their place would be enough for old batches. But the old bytes include values, and a client
//! knows the cluster id: it could write a value that is a valid batch of a later segment. It cannot
//! know the salt. A protected log is searched for batches after damage, so all its segments have a
//! salt.

use byteorder::{ByteOrder, LE};

/// Zero, the default, has no effect. It is the salt of a segment that is neither recycled nor
/// protected.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Salt([u8; 8]);

impl Salt {
    pub(crate) const fn new(number: u64) -> Salt {
        Salt(number.to_le_bytes())
    }

    pub(crate) fn number(self) -> u64 {
        LE::read_u64(&self.0)
    }

    /// The salt of a segment in a protected log. The lowest bit of every salt says whether the file
    /// is recycled.
    pub(crate) fn renewed(self, secret: u64) -> Salt {
        Salt::new(secret << 2 | 2 | u64::from(self.is_recycled()))
    }

    pub(crate) fn is_set(self) -> bool {
        self != Salt::default()
    }

    pub fn is_recycled(self) -> bool {
        self.number() & 1 == 1
    }

    /// The low half, which ends the header of each batch.
    pub(crate) fn tag(&self) -> &[u8] {
        &self.0[..4]
    }

    /// The high half, which changes all checksums of batches.
    pub(crate) fn mask(self) -> u32 {
        LE::read_u32(&self.0[4..])
    }

    /// The bytes after the last batch, if the segment has `room` bytes left there. Only a salted
    /// segment that is not full has an end mark.
    pub(crate) fn end_mark(&self, room: u64) -> &[u8] {
        if self.is_set() && self.0.len() as u64 <= room { &self.0 } else { &[] }
    }
}
