//! The events that a watch reports: each is a line of the output, or a run of the user's command.

use clerk::{Change, ChangeKind, KeyRecord};
use raft::Index;

pub(super) struct Event<'a> {
    pub(super) name: &'static str,
    /// Of the write that made the key or the change; without a key, that of the state.
    pub(super) position: Index,
    /// `None`: the state begins or ends.
    pub(super) key: Option<Key<'a>>,
}

pub(super) struct Key<'a> {
    pub(super) name: &'a [u8],
    pub(super) version: u64,
    /// `None`: the key is gone, or only keys are reported.
    pub(super) value: Option<&'a [u8]>,
}

impl<'a> Event<'a> {
    /// The keys that exist follow. They replace everything that was reported earlier.
    pub(super) fn state(position: Index) -> Event<'a> {
        Event { name: "state", position, key: None }
    }

    /// All keys that exist were reported. From here on there are changes.
    pub(super) fn complete(position: Index) -> Event<'a> {
        Event { name: "complete", position, key: None }
    }

    pub(super) fn exists(item: &'a KeyRecord, keys_only: bool) -> Event<'a> {
        let KeyRecord { key, value, version, modified, .. } = item;
        let key = Key { name: key, version: *version, value: (!keys_only).then_some(value) };
        Event { name: "exists", position: *modified, key: Some(key) }
    }

    pub(super) fn change(change: &'a Change, keys_only: bool) -> Event<'a> {
        let name = change.kind.name();
        let has_value = matches!(change.kind, ChangeKind::Put | ChangeKind::Append);
        let value = (has_value && !keys_only).then_some(change.value.as_slice());
        Event {
            name,
            position: change.position,
            key: Some(Key { name: &change.key, version: change.version, value }),
        }
    }
}
