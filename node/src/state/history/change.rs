//! One change of a key, and the order of changes.

use crc32c::crc32c;
use raft::Index;
use wire::ChangeKind;
use wire::snapshot::Dated;

use crate::state::hash::mix;
use crate::state::map::key::Key;
use crate::state::map::slot::Slot;

/// A log entry's index and cluster time.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Moment {
    pub(crate) position: Index,
    pub(crate) time_ms: u64,
}

/// Orders the changes of a key. An entry can change it twice: first its lease ends, then the
/// command writes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Stamp(u64);

impl Stamp {
    /// Leases have ended at this position, but its command has not run.
    pub(crate) fn before(position: Index) -> Stamp {
        Stamp(2 * position.0)
    }

    pub(crate) fn after(position: Index) -> Stamp {
        Stamp(2 * position.0 + 1)
    }
}

#[derive(Debug)]
pub(crate) struct Change {
    /// The size of all changes up to this one. It identifies the change, and measures its age.
    pub(crate) offset: u64,
    pub(crate) at: Dated,
    /// Its cluster time, which decides how long it is kept.
    pub(super) time_ms: u64,
    pub(crate) kind: ChangeKind,
    pub(crate) key: Key,
    /// For an append: the length of the value before it.
    pub(crate) kept_len: u32,
    /// For an append its value is empty.
    pub(super) old: Option<Slot<Box<[u8]>>>,
}

impl Change {
    pub(super) fn new(
        last_offset: u64,
        Moment { position, time_ms }: Moment,
        wall_ms: u64,
        kind: ChangeKind,
        key: &[u8],
        old: Option<Slot<&[u8]>>,
    ) -> Change {
        let value = old.map_or(&[][..], |old| old.value);
        let (kept, replaced) =
            value.split_at(if kind == ChangeKind::Append { value.len() } else { 0 });
        Change {
            offset: last_offset + Change::bytes_for(key, replaced),
            at: Dated { position, wall_ms },
            time_ms,
            kind,
            key: key.into(),
            kept_len: u32::try_from(kept.len()).expect("at most VALUE_LEN_MAX"),
            old: old.map(|old| old.with(replaced.into())),
        }
    }

    /// What a change counts towards the budget. The index has its key, too.
    pub(crate) fn bytes_for(key: &[u8], replaced: &[u8]) -> u64 {
        wire::HistoryStatus::change_bytes(key, replaced)
    }

    pub(super) fn bytes(&self) -> u64 {
        Change::bytes_for(&self.key, self.old().map_or(&[], |old| old.value))
    }

    /// The record before it. For an append the value is empty.
    pub(crate) fn old(&self) -> Option<Slot<&[u8]>> {
        self.old.as_ref().map(|old| old.with(&*old.value))
    }

    pub(crate) fn is_delete(&self) -> bool {
        matches!(self.kind, ChangeKind::Delete | ChangeKind::Expire)
    }

    pub(crate) fn stamp(&self) -> Stamp {
        match self.kind {
            ChangeKind::Expire => Stamp::before(self.at.position),
            _ => Stamp::after(self.at.position),
        }
    }

    /// Whether its value is as it was written.
    pub(super) fn is_intact(&self) -> bool {
        self.kind == ChangeKind::Append
            || self.old().is_none_or(|old| crc32c(old.value) == old.checksum)
    }

    pub(super) fn digest(&self) -> u64 {
        let old = self.old().map_or(0, |old| old.digest([0, 0], self.kept_len as usize));
        let key = u64::from(crc32c(&self.key)) << 8 | self.kind as u64;
        [key, self.offset, self.at.position.0, self.at.wall_ms ^ self.time_ms.rotate_left(32)]
            .into_iter()
            .fold(old, |digest, part| mix(digest ^ part))
    }
}
