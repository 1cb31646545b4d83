//! The value and metadata that the state holds for each key.

use std::ops::Deref;
use std::rc::Rc;

use raft::Index;
use wire::snapshot::Generation;
use wire::{KeyRecord, LeaseId};

use crate::state::hash::mix;

/// The value of a key with its metadata. `V` is `&[u8]` for a read, `NewValue` for a write, `Value`
/// for the history, and `Vec<u8>` when a view keeps the slot.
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

/// The maximum length of a value that is packed together with others. A longer one has an
/// allocation of its own, which the history takes over from the map.
pub(crate) const PACKED_LEN_MAX: usize = 8 << 10;

/// A borrowed value, which can be kept without a copy if it is long.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Value<'a> {
    Plain(&'a [u8]),
    Shared(&'a Rc<Vec<u8>>),
}

impl<'a> Value<'a> {
    #[inline]
    pub(crate) fn bytes(self) -> &'a [u8] {
        match self {
            Value::Plain(bytes) => bytes,
            Value::Shared(bytes) => bytes,
        }
    }

    /// Returns whether the value is too long to be packed.
    #[inline]
    pub(crate) fn is_long(self) -> bool {
        self.len() > PACKED_LEN_MAX
    }

    /// Returns whether the value is long, and must move to make room for `added_len` more bytes.
    pub(crate) fn must_move_for(self, added_len: usize) -> bool {
        matches!(self, Value::Shared(bytes) if bytes.capacity() < bytes.len() + added_len)
    }

    /// Returns the value in an allocation of its own. It is copied only if it has none yet.
    pub(crate) fn to_shared(self) -> Rc<Vec<u8>> {
        match self {
            Value::Plain(bytes) => Rc::new(bytes.to_vec()),
            Value::Shared(bytes) => Rc::clone(bytes),
        }
    }
}

impl Deref for Value<'_> {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        self.bytes()
    }
}

/// A value to be written: the first `kept_len` bytes of the old value, followed by `added`.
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

/// The checksum and length of a key, computed once for the hashes of its record before and after a
/// write.
#[derive(Clone, Copy, Default)]
pub(crate) struct KeySums {
    checksum: u32,
    len: usize,
}

impl KeySums {
    pub(crate) fn of(key: &[u8]) -> KeySums {
        KeySums { checksum: crc32c::crc32c(key), len: key.len() }
    }
}

impl<V> Slot<V> {
    /// Builds the record that is sent to a client. `value` is the part of the value that was
    /// requested.
    pub(crate) fn record(&self, key: Vec<u8>, value: Vec<u8>) -> KeyRecord {
        let Slot { version, modified, generation, lease, .. } = *self;
        let created = generation.created;
        let writes = generation.writes;
        KeyRecord { key, value, version, modified, created, writes, lease, remaining_ms: None }
    }

    /// Returns the key's creation position and write count, or `None` if its last write created it.
    pub(crate) fn generation_if_rewritten(&self) -> Option<Generation> {
        Some(self.generation)
            .filter(|generation| *generation != Generation { created: self.modified, writes: 1 })
    }

    /// Returns a hash of the key, its value and its metadata.
    pub(crate) fn digest(&self, key: KeySums, value_len: usize) -> u64 {
        let sums = u64::from(key.checksum) << 32 | u64::from(self.checksum);
        let lens = (key.len as u64) << 32 | value_len as u64;
        let digest = [lens, self.version, self.modified.0]
            .into_iter()
            .fold(mix(sums), |digest, part| mix(digest ^ part));
        let digest = self.lease.map_or(digest, |lease| mix(digest ^ lease.0.get()));
        self.generation_if_rewritten().map_or(digest, |generation| {
            mix(mix(digest ^ generation.created.0) ^ generation.writes)
        })
    }

    /// Returns a slot with the same metadata and the given value.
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

impl<'a> Slot<Value<'a>> {
    #[inline]
    pub(crate) fn plain(self) -> Slot<&'a [u8]> {
        self.with(self.value.bytes())
    }
}

impl Slot<Vec<u8>> {
    pub(crate) fn borrowed(&self) -> Slot<&[u8]> {
        self.with(&self.value[..])
    }
}
