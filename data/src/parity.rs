//! The XOR of the blocks of some bytes, from which any one of these blocks can be rebuilt.

use std::fmt;

use crate::limits::BLOCK_LEN;

/// The XOR of all blocks that were added. A short block counts as filled with zeros.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Parity(Box<[u8; BLOCK_LEN]>);

impl Default for Parity {
    fn default() -> Parity {
        Parity(Box::new([0; BLOCK_LEN]))
    }
}

impl Parity {
    /// Adds the bytes that a file has at `offset`.
    pub(crate) fn add(&mut self, offset: u64, bytes: &[u8]) {
        let at = usize::try_from(offset % BLOCK_LEN as u64).expect("less than a block");
        let (head, rest) = bytes.split_at(bytes.len().min(BLOCK_LEN - at));
        xor(&mut self.0[at..], head);
        for block in rest.chunks(BLOCK_LEN) {
            xor(&mut *self.0, block);
        }
    }

    pub(crate) fn bytes(&self) -> &[u8; BLOCK_LEN] {
        &self.0
    }
}

impl fmt::Debug for Parity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Parity({:08x})", crc32c::crc32c(self.bytes()))
    }
}

/// XORs `source` into `target`, as far as both reach.
pub(crate) fn xor(target: &mut [u8], source: &[u8]) {
    let len = target.len().min(source.len());
    // Whole words keep this fast in builds that do not vectorise loops.
    let (target_words, target_rest) = target[..len].as_chunks_mut::<16>();
    let (source_words, source_rest) = source[..len].as_chunks::<16>();
    for (target, source) in target_words.iter_mut().zip(source_words) {
        *target = (u128::from_ne_bytes(*target) ^ u128::from_ne_bytes(*source)).to_ne_bytes();
    }
    for (target, source) in target_rest.iter_mut().zip(source_rest) {
        *target ^= source;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_parity_does_not_depend_on_the_pieces_in_which_bytes_are_added() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut bytes = vec![0; 5 * BLOCK_LEN + 123];
        rng.fill(&mut bytes);
        let mut expected = [0; BLOCK_LEN];
        for (at, byte) in bytes.iter().enumerate() {
            expected[at % BLOCK_LEN] ^= byte;
        }
        for piece_len in [1, 17, BLOCK_LEN - 1, BLOCK_LEN, 2 * BLOCK_LEN + 9, bytes.len()] {
            let mut parity = Parity::default();
            for (offset, piece) in (0..).step_by(piece_len).zip(bytes.chunks(piece_len)) {
                parity.add(offset, piece);
            }
            assert!(*parity.bytes() == expected, "pieces of {piece_len}");
        }
    }
}
