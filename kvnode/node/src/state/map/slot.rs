//! What the state holds for a key.

use raft::Index;
use wire::LeaseId;
use wire::image::Life;

use crate::state::hash::mix;
use crate::state::views::{HeapSize, LastWrite};

/// `V` is `&[u8]` when it is read, `NewValue` when it is written, and `Vec<u8>` when a view keeps
/// it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Slot<V> {
    pub(crate) value: V,
    /// CRC-32C of the value. An append extends it without reading the old value.
    pub(crate) checksum: u32,
    pub(crate) version: u64,
    pub(crate) modified: Index,
    pub(crate) life: Life,
    pub(crate) lease: Option<LeaseId>,
}

/// The first `kept_len` bytes of the old value, followed by `added`.
#[derive(Clone, Copy)]
pub(crate) struct NewValue<'a> {
    pub(crate) kept_len: usize,
    pub(crate) added: &'a [u8],
}

impl NewValue<'_> {
    pub(crate) fn len(&self) -> usize {
        self.kept_len + self.added.len()
    }
}

impl<V> Slot<V> {
    /// `None`: the last write has created the key. Below level 5 that holds for all keys, so their
    /// snapshots and digests stay as they were.
    pub(crate) fn longer_life(&self) -> Option<Life> {
        Some(self.life).filter(|life| *life != Life { created: self.modified, writes: 1 })
    }

    /// The first argument has the parts that depend only on the key.
    pub(crate) fn digest(&self, [key_sum, key_len]: [u64; 2], value_len: usize) -> u64 {
        let (sums, lens) = (key_sum | u64::from(self.checksum), key_len | value_len as u64);
        let digest = [lens, self.version, self.modified.0]
            .into_iter()
            .fold(mix(sums), |digest, part| mix(digest ^ part));
        let digest = self.lease.map_or(digest, |lease| mix(digest ^ lease.0.get()));
        self.longer_life().map_or(digest, |life| mix(mix(digest ^ life.created.0) ^ life.writes))
    }

    /// The same slot, with its value in another form.
    pub(crate) fn with<W>(&self, value: W) -> Slot<W> {
        Slot {
            value,
            checksum: self.checksum,
            version: self.version,
            modified: self.modified,
            life: self.life,
            lease: self.lease,
        }
    }
}

impl HeapSize for Slot<Vec<u8>> {
    fn bytes(&self) -> usize {
        self.value.len()
    }
}

impl<V> LastWrite for Slot<V> {
    fn written_at(&self) -> Index {
        self.modified
    }
}
