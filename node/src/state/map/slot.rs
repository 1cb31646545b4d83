//! What the state holds for a key.

use raft::Index;
use wire::snapshot::Generation;
use wire::{KeyRecord, LeaseId};

use crate::state::hash::mix;

/// `V` is `&[u8]` when it is read, `NewValue` when it is written, and `Vec<u8>` when a view keeps
/// it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Slot<V> {
    pub(crate) value: V,
    /// CRC-32C of the value. An append extends it without reading the old value.
    pub(crate) checksum: u32,
    pub(crate) version: u64,
    pub(crate) modified: Index,
    pub(crate) generation: Generation,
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
    /// What a client gets. `value` is as much of the value as it has asked for.
    pub(crate) fn record(&self, key: Vec<u8>, value: Vec<u8>) -> KeyRecord {
        let Slot { version, modified, generation, lease, .. } = *self;
        let created = generation.created;
        let writes = generation.writes;
        KeyRecord { key, value, version, modified, created, writes, lease, remaining_ms: None }
    }

    /// `None`: the last write has created the key.
    pub(crate) fn generation_if_rewritten(&self) -> Option<Generation> {
        Some(self.generation)
            .filter(|generation| *generation != Generation { created: self.modified, writes: 1 })
    }

    /// The first argument has the parts that depend only on the key.
    pub(crate) fn digest(&self, [key_sum, key_len]: [u64; 2], value_len: usize) -> u64 {
        let sums = key_sum | u64::from(self.checksum);
        let lens = key_len | value_len as u64;
        let digest = [lens, self.version, self.modified.0]
            .into_iter()
            .fold(mix(sums), |digest, part| mix(digest ^ part));
        let digest = self.lease.map_or(digest, |lease| mix(digest ^ lease.0.get()));
        self.generation_if_rewritten().map_or(digest, |generation| {
            mix(mix(digest ^ generation.created.0) ^ generation.writes)
        })
    }

    /// This slot, with its value in another form.
    pub(crate) fn with<W>(&self, value: W) -> Slot<W> {
        Slot {
            value,
            checksum: self.checksum,
            version: self.version,
            modified: self.modified,
            generation: self.generation,
            lease: self.lease,
        }
    }
}

impl Slot<Vec<u8>> {
    pub(crate) fn borrowed(&self) -> Slot<&[u8]> {
        self.with(&self.value[..])
    }
}
