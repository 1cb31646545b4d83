//! The file `parity`, from which recovery rebuilds any one damaged block of the newest snapshot.
//!
//! It is written in place before a node deletes the log and the older snapshot, which until then
//! hold the same state. A snapshot does not need it otherwise, so it may be missing, torn or stale.
//!
//! | offset | size | field  | meaning                                                             |
//! |-------:|-----:|--------|---------------------------------------------------------------------|
//! |      0 | 4096 | parity | the XOR of the blocks of the snapshot's file                        |
//! |   4096 |    4 | crc    | CRC-32C of cluster id, the snapshot's last index and term, `parity` |

use std::io;

use crc32c::crc32c_append;
use raft::{ClusterId, EntryId};

use crate::checksum::location_crc;
use crate::disk::{Disk, Request, exists, salvage, salvage_file};
use crate::limits::{BLOCK_LEN, READ_LEN_MAX, SNAPSHOT_CHUNK_LEN};
use crate::parity::{Parity, xor};
use crate::snapshot::{SnapshotDecoder, is_chunk, snapshot_path};

pub(crate) const PARITY: &str = "parity";

/// The parity of the snapshot that ends with `last`.
#[derive(Debug)]
pub(crate) struct SnapshotParity {
    pub(crate) last: EntryId,
    pub(crate) parity: Parity,
}

impl SnapshotParity {
    /// Reads the file, and returns `None` unless it is intact and belongs to this snapshot.
    fn read(
        disk: &mut dyn Disk,
        cluster_id: ClusterId,
        last: EntryId,
    ) -> io::Result<Option<SnapshotParity>> {
        let mut bytes = Vec::new();
        salvage(disk, PARITY, 0, 2 * BLOCK_LEN as u64, &mut bytes)?;
        let mut found = SnapshotParity { last, parity: Parity::default() };
        found.parity.add(0, &bytes[..bytes.len().min(BLOCK_LEN)]);
        Ok(bytes.starts_with(&found.encode(cluster_id)).then_some(found))
    }

    /// Returns whether the file has this parity.
    pub(crate) fn is_saved(&self, disk: &mut dyn Disk, cluster_id: ClusterId) -> io::Result<bool> {
        let saved = SnapshotParity::read(disk, cluster_id, self.last)?;
        Ok(saved.is_some_and(|saved| saved.parity == self.parity))
    }

    /// Starts one request towards saving this parity, and returns whether it is the last. Creating
    /// the file takes a step of its own.
    pub(crate) fn save_step(&self, disk: &mut dyn Disk, cluster_id: ClusterId) -> io::Result<bool> {
        if !exists(disk, PARITY)? {
            disk.create(PARITY)?;
            disk.start_sync_dir("");
            return Ok(false);
        }
        let parts = &[&self.encode(cluster_id)[..]];
        disk.open(PARITY)?.start(Request::Write { offset: 0, parts, is_synced: true });
        Ok(true)
    }

    fn encode(&self, cluster_id: ClusterId) -> Vec<u8> {
        let initial = location_crc(cluster_id, &[self.last.index.0, self.last.term.0]);
        let crc = crc32c_append(initial, self.parity.bytes());
        [&self.parity.bytes()[..], &crc.to_le_bytes()].concat()
    }
}

/// The bytes that a damaged block of a snapshot should have.
#[derive(Debug)]
pub(crate) struct RebuiltBlock {
    pub(crate) offset: u64,
    pub(crate) bytes: Vec<u8>,
}

impl RebuiltBlock {
    /// Puts this block into `bytes`, if it is among these whole blocks from `offset` on.
    pub(crate) fn patch(&self, offset: u64, bytes: &mut [u8]) {
        let at = self.offset.checked_sub(offset).and_then(|at| usize::try_from(at).ok());
        if let Some(block) = at.and_then(|at| bytes.get_mut(at..)?.get_mut(..self.bytes.len())) {
            block.copy_from_slice(&self.bytes);
        }
    }
}

/// Returns the block that mends the first damage in a snapshot, or `None` if the parity yields
/// none. The caller must check the whole snapshot with it, because other blocks may be damaged,
/// too.
pub(crate) fn rebuild(
    disk: &mut dyn Disk,
    cluster_id: ClusterId,
    last: EntryId,
) -> io::Result<Option<RebuiltBlock>> {
    let Some(SnapshotParity { parity: mut flipped, .. }) =
        SnapshotParity::read(disk, cluster_id, last)?
    else {
        return Ok(None);
    };
    // Adding all blocks to their parity leaves the bits that the damage has flipped.
    let file = disk.open(&snapshot_path(last))?;
    let mut decoder = SnapshotDecoder::new(cluster_id);
    let mut bytes = Vec::new();
    for offset in (0..file.size()?).step_by(READ_LEN_MAX) {
        salvage_file(&*file, offset, READ_LEN_MAX as u64, &mut bytes)?;
        flipped.add(offset, &bytes);
        let _ = decoder.push(&bytes); // it stops at the damage
        decoder.take_content();
    }

    // Try each block of the first bad chunk. A bad header is in the first block.
    let bad_offset = decoder.verified_len();
    let skipped = usize::try_from(bad_offset % BLOCK_LEN as u64).expect("less than a block");
    let start = bad_offset - skipped as u64;
    salvage_file(&*file, start, (SNAPSHOT_CHUNK_LEN + 2 * BLOCK_LEN) as u64, &mut bytes)?;
    Ok((0..bytes.len()).step_by(BLOCK_LEN).find_map(|at| {
        let mut tried = bytes.clone();
        xor(&mut tried[at..], flipped.bytes());
        let is_mended =
            bad_offset == 0 || is_chunk(cluster_id, last, bad_offset, tried.get(skipped..)?);
        let block = tried[at..].chunks(BLOCK_LEN).next()?;
        is_mended.then(|| RebuiltBlock { offset: start + at as u64, bytes: block.to_vec() })
    }))
}
