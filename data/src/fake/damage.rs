//! Simulates damage to synced data. Its unit is the physical sector, a block of 4 KiB: a disk
//! writes all of it to change a part.

use std::rc::Rc;

use fastrand::Rng;
use strum::VariantArray;

use super::{FakeDisk, Inode, Node, SECTOR_LEN};
use crate::limits::BLOCK_LEN;

const BLOCK_SECTORS: usize = BLOCK_LEN / SECTOR_LEN;

/// A kind of damage that `FakeDisk::rot` inflicts on a file at some offset.
#[derive(Clone, Copy, PartialEq, Eq, Debug, VariantArray)]
pub enum Rot {
    FlippedBit,
    ZeroedBlock,
    GarbledBlock,
    /// The block has the content of another one on this disk.
    MisdirectedBlock,
    UnreadableBlock,
    Truncated,
    Deleted,
}

impl Rot {
    pub const ALL: &[Rot] = Rot::VARIANTS;
    /// The kinds of damage that stay within one block.
    pub const OF_BLOCKS: [Rot; 5] = [
        Rot::FlippedBit,
        Rot::ZeroedBlock,
        Rot::GarbledBlock,
        Rot::MisdirectedBlock,
        Rot::UnreadableBlock,
    ];
}

impl FakeDisk {
    /// Damages a file at an offset within it.
    ///
    /// # Panics
    ///
    /// If the file does not exist, unless the damage is `Rot::Deleted`.
    pub fn rot(&self, path: &str, offset: usize, rot: Rot, seed: u64) {
        let mut rng = Rng::with_seed(seed);
        let block = offset / BLOCK_LEN;
        let mut bytes = [0; BLOCK_LEN];
        match rot {
            Rot::Deleted => return self.delete(path),
            Rot::GarbledBlock => rng.fill(&mut bytes),
            Rot::MisdirectedBlock => {
                let source = rng
                    .choice(self.files())
                    .and_then(|source| self.content(&source))
                    .unwrap_or_default();
                let source = rng.choice(source.chunks(BLOCK_LEN)).unwrap_or_default();
                bytes[..source.len()].copy_from_slice(source);
            }
            _ => {}
        }
        let mut state = self.state();
        let Some(Node::File(inode)) = state.names.get(path).copied() else {
            panic!("no file {path}")
        };
        let inode = &mut state.inodes[inode];
        match rot {
            Rot::Truncated => {
                inode.durable_len = inode.durable_len.min(offset as u64);
                return inode.cut(offset as u64);
            }
            Rot::FlippedBit => {
                inode.read((block * BLOCK_LEN) as u64, &mut bytes);
                bytes[offset % BLOCK_LEN] ^= 1 << rng.u8(..8);
            }
            Rot::UnreadableBlock => _ = inode.unreadable.insert(block),
            _ => {}
        }
        inode.replace_block(block, &bytes);
    }

    /// Simulates a power cut that also fills one block that was being written with random bytes.
    /// Returns whether there was such a block.
    pub fn crash_garbling(&self, seed: u64) -> bool {
        let mut rng = Rng::with_seed(seed);
        let mut blocks = Vec::new();
        for (number, inode) in self.state().inodes.iter().enumerate() {
            blocks.extend(inode.dirty.keys().map(|sector| (number, sector / BLOCK_SECTORS)));
        }
        self.crash(seed);
        let Some((number, block)) = rng.choice(blocks) else { return false };
        let mut bytes = [0; BLOCK_LEN];
        rng.fill(&mut bytes);
        self.state().inodes[number].replace_block(block, &bytes);
        true
    }
}

impl Inode {
    /// Overwrites a block durably, as far as it lies within the file.
    fn replace_block(&mut self, block: usize, bytes: &[u8; BLOCK_LEN]) {
        for (sector, bytes) in (block * BLOCK_SECTORS..self.sectors.len()).zip(bytes.as_chunks().0)
        {
            self.sectors[sector] = Some(Rc::new(*bytes));
            self.dirty.remove(&sector);
            self.lost.remove(&sector);
        }
        self.cut(self.len);
    }
}
