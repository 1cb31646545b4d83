//! One change of a key, and the order of changes.

use crc32c::crc32c;
use raft::Index;
use wire::ChangeKind;
use wire::snapshot::{Dated, UserNumber};

use crate::state::hash::mix;
use crate::state::map::slot::{KeySums, Slot, Value};

/// A log entry's index and cluster time (the clock by which leases expire).
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Moment {
    pub(crate) position: Index,
    pub(crate) time_ms: u64,
}

/// A point in the history that is finer than a log position. An entry can change a key twice: first
/// the key's lease expires, and then the entry's command writes it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Stamp(u64);

impl Stamp {
    /// Returns the point at which the entry at `position` has expired leases, but has not yet run
    /// its command.
    pub(crate) fn before(position: Index) -> Stamp {
        Stamp(2 * position.0)
    }

    pub(crate) fn after(position: Index) -> Stamp {
        Stamp(2 * position.0 + 1)
    }
}

/// The place of a change among all others.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Mark {
    pub(super) offset: u64,
    pub(super) at: Dated,
}

/// A change of a key. It borrows its bytes from the block in which the history has packed it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Change<'a> {
    /// The total size of all changes ever made, up to and including this one. It identifies the
    /// change, and measures its age.
    pub(crate) offset: u64,
    pub(crate) at: Dated,
    /// The cluster time of the change, which decides how long it is kept.
    pub(super) time_ms: u64,
    pub(crate) kind: ChangeKind,
    pub(crate) key: &'a [u8],
    /// The length that the value had before an append, and 0 for other changes.
    pub(crate) kept_len: u32,
    /// The record that the change replaced, if the key existed. For an append the value is left
    /// empty.
    pub(super) old: Option<Slot<Value<'a>>>,
    /// The time that the lease of the replaced record had left. It is kept from level 7 on.
    pub(crate) left_ms: Option<u64>,
    /// The user who has made the change, in the history's `UserNames`. It is kept from level 7 on.
    pub(crate) user: Option<UserNumber>,
}

impl<'a> Change<'a> {
    pub(super) fn new(
        last_offset: u64,
        Moment { position, time_ms }: Moment,
        wall_ms: u64,
        kind: ChangeKind,
        key: &'a [u8],
        old: Option<Slot<Value<'a>>>,
    ) -> Change<'a> {
        let (kept_len, old) = match old {
            Some(old) if kind == ChangeKind::Append => {
                (old.value.len(), Some(old.with(Value::Plain(&[]))))
            }
            _ => (0, old),
        };
        let change = Change {
            offset: last_offset,
            at: Dated { position, wall_ms },
            time_ms,
            kind,
            key,
            kept_len: u32::try_from(kept_len).expect("at most VALUE_LEN_MAX"),
            old,
            left_ms: None,
            user: None,
        };
        Change { offset: last_offset + change.bytes(), ..change }
    }

    /// Returns the bytes that the change counts towards the history's budget.
    pub(super) fn bytes(&self) -> u64 {
        wire::HistoryStatus::change_bytes(self.key, self.old.map_or(&[], |old| old.value.bytes()))
    }

    /// Returns the record that the change replaced. For an append the value is left empty.
    pub(crate) fn old(&self) -> Option<Slot<&'a [u8]>> {
        self.old.map(Slot::plain)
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

    /// Returns whether the old value still matches its checksum.
    pub(super) fn is_intact(&self) -> bool {
        self.kind == ChangeKind::Append
            || self.old().is_none_or(|old| crc32c(old.value) == old.checksum)
    }

    pub(super) fn digest(&self) -> u64 {
        let old =
            self.old().map_or(0, |old| old.digest(KeySums::default(), self.kept_len as usize));
        let key = u64::from(crc32c(self.key)) << 8 | self.kind as u64;
        [key, self.offset, self.at.position.0, self.at.wall_ms ^ self.time_ms.rotate_left(32)]
            .into_iter()
            .chain(self.left_ms)
            .chain(self.user.map(|user| u64::from(user.0.get()) << 48))
            .fold(old, |digest, part| mix(digest ^ part))
    }
}
