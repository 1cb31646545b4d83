//! The events that a watch reports: each is a line of the output, or a run of the user's command.

use clerk::{Change, ChangeKind, KeyRecord};
use raft::Index;

pub(super) struct Event<'a> {
    pub(super) name: &'static str,
    /// The log position of the key's write. For an event without a key, it is the position at which
    /// the existing keys were read.
    pub(super) position: Index,
    /// The affected key, or `None` for the events before and after the list of existing keys.
    pub(super) key: Option<Key<'a>>,
}

pub(super) struct Key<'a> {
    pub(super) name: &'a [u8],
    pub(super) version: u64,
    /// The new value or the appended bytes. It is `None` after a delete or expiry, and with
    /// `--keys-only`.
    pub(super) value: Option<&'a [u8]>,
    /// The user who has made the change, if it has one.
    pub(super) user: Option<&'a str>,
}

impl<'a> Event<'a> {
    /// Returns the event that starts a list of all existing keys. That list replaces everything
    /// that was reported earlier.
    pub(super) fn state(position: Index) -> Event<'a> {
        Event { name: "state", position, key: None }
    }

    /// Returns the event that ends the list of existing keys. Changes follow it.
    pub(super) fn complete(position: Index) -> Event<'a> {
        Event { name: "complete", position, key: None }
    }

    pub(super) fn exists(item: &'a KeyRecord, keys_only: bool) -> Event<'a> {
        let KeyRecord { key, value, version, modified, .. } = item;
        let value = (!keys_only).then_some(value.as_slice());
        let key = Key { name: key, version: *version, value, user: None };
        Event { name: "exists", position: *modified, key: Some(key) }
    }

    pub(super) fn change(change: &'a Change, keys_only: bool) -> Event<'a> {
        let name = change.kind.name();
        let has_value = matches!(change.kind, ChangeKind::Put | ChangeKind::Append);
        let value = (has_value && !keys_only).then_some(change.value.as_slice());
        let user = change.user.as_deref();
        Event {
            name,
            position: change.position,
            key: Some(Key { name: &change.key, version: change.version, value, user }),
        }
    }
}
