//! What the state holds for a key.

use raft::Index;
use wire::LeaseId;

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
    /// The same slot, with its value in another form.
    pub(crate) fn with<W>(&self, value: W) -> Slot<W> {
        Slot {
            value,
            checksum: self.checksum,
            version: self.version,
            modified: self.modified,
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
