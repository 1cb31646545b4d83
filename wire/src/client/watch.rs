//! Watching keys: what a client asks for, and the changes in the reply.

use raft::Index;

use crate::codec::{DecodeError, Elsewhere, Field, Many, Name, Reader};
use crate::{KeyRecord, RangeRead};

encoded! {
    /// The kind of a change of a key.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum ChangeKind {
        /// The key has a new value, from a put, a compare-and-swap or an increment.
        #[default]
        Put = 1,
        /// Bytes were appended to the key's value. If it did not exist, they are its value.
        Append = 2,
        /// The key was deleted.
        Delete = 3,
        /// The key was deleted because its lease expired or was revoked.
        Expire = 4,
    }

    /// A request to read, or wait for, the changes of a range of keys. The changes of one log entry
    /// may take several replies.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct EventsRead {
        /// The start of the range, included.
        pub from: Vec<u8>,
        /// The end of the range, excluded. `None`: no end.
        pub to: Option<Vec<u8>>,
        /// The log position after which changes are wanted. `None`: the oldest that the key history
        /// keeps.
        pub since: Option<Index>,
        /// The `cursor` of the previous page, if that page ended amid the changes of one log entry.
        /// It is valid at any node.
        pub cursor: Option<u64>,
        /// Whether to leave values empty.
        pub keys_only: bool,
        /// Whether each event includes the value that its key had before the change.
        pub previous_values: bool,
        /// Whether to leave out what a client knows from earlier changes: the bytes before an
        /// append, and the previous record of a key that still exists.
        pub brief: bool,
        /// How long the node may wait for a change, in milliseconds. `None` makes this a
        /// linearizable read instead of a watch.
        pub wait_ms: Option<u32>,
        /// The approximate maximum size of the page, in bytes. The page ends before a change that
        /// would exceed it, even before the first, which bounds what many waiting watches can
        /// receive at once.
        pub bytes_max: Option<u32>,
    }

    /// The result of an `EventsRead`.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct EventsPage {
        /// The log position up to which all changes have been returned.
        pub position: Index,
        /// The value to pass as `cursor` in the next request, if this page ends amid the changes of
        /// one log entry.
        pub cursor: Option<u64>,
        /// The log index of the last change of any key, at the time of the reply.
        pub revision: Index,
        /// The oldest log position after which the key history still has all changes of the
        /// requested keys.
        pub oldest: Index,
        /// The changes, in log order.
        pub events: Vec<KeyEvent> as EventsThenUsers,
    }

    /// A change of a key, with the records before and after it. At least one of them is present.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct KeyEvent {
        /// The log index of the change.
        pub position: Index,
        /// The leader's wall time of the change, in milliseconds since 1970. It never falls.
        pub wall_ms: u64,
        /// The age of the change, in milliseconds of wall time.
        pub age_ms: u64,
        /// The kind of change.
        pub kind: ChangeKind,
        /// For an append: how many bytes of the value in `record` were there before.
        pub kept_len: u32,
        /// The key's record before the change. `None`: it did not exist, or it was left out because
        /// the request set `brief`. If the change is older than the user's role, only a delete has
        /// it, with nothing but the key and the version.
        pub previous: Option<KeyRecord>,
        /// The key's record after the change. `None`: it is gone.
        pub record: Option<KeyRecord>,
        /// The user who has made the change, or has revoked the key's lease. `None`: the lease has
        /// expired, the client was anonymous, or the change is older than level 7 or than the
        /// reader's role.
        pub user: Option<String> as Elsewhere,
    }
}

/// The encoding of the events at the end of a reply. Their users follow in a list of their own,
/// which clients of 0.4.0 ignore and its nodes do not send. It ends with the last event that has a
/// user.
struct EventsThenUsers;

impl Field<'_, Vec<KeyEvent>> for EventsThenUsers {
    #[cfg(test)]
    const TYPE_NAME: &'static str =
        "count 4, then that many `KeyEvent`; count 4, then that many name";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<Vec<KeyEvent>, DecodeError> {
        let mut events: Vec<KeyEvent> = Many::read(reader, what)?;
        if reader.is_empty() {
            return Ok(events);
        }
        let offset = reader.offset();
        let count = u32::read(reader, "users")?;
        let wrong_count = DecodeError::OutOfRange { what: "users", offset, found: count.into() };
        let named = events.get_mut(..count as usize).ok_or(wrong_count)?;
        for event in named.iter_mut() {
            let name: &str = Name::read(reader, "user")?;
            event.user = (!name.is_empty()).then(|| name.to_owned());
        }
        if named.last().is_some_and(|last| last.user.is_none()) {
            return Err(wrong_count);
        }
        Ok(events)
    }

    fn write(events: &Vec<KeyEvent>, out: &mut Vec<u8>) {
        Many::write(events, out);
        let last = events.iter().rposition(|event| event.user.is_some());
        let named = &events[..last.map_or(0, |last| last + 1)];
        u32::write(&u32::try_from(named.len()).expect("a reply is short"), out);
        for event in named {
            Name::write(&event.user.as_deref().unwrap_or_default(), out);
        }
    }
}

/// A change of a key as watches report it: a shorter form of a [`KeyEvent`].
#[derive(Clone, Default, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
pub struct Change {
    /// The log index of the change. All changes of a transaction share it.
    pub position: Index,
    /// The kind of change.
    pub kind: ChangeKind,
    /// The key that has changed.
    pub key: Vec<u8>,
    /// The key's version afterwards; the last one if the key is gone.
    pub version: u64,
    /// The new value, or the appended bytes. Empty if the key is gone, or if only keys were
    /// requested.
    pub value: Vec<u8>,
    /// The user who has made the change, as in [`KeyEvent::user`].
    pub user: Option<String>,
}

impl ChangeKind {
    /// Returns the name of this kind in text and JSON output.
    pub fn name(self) -> &'static str {
        match self {
            ChangeKind::Put => "put",
            ChangeKind::Append => "append",
            ChangeKind::Delete => "delete",
            ChangeKind::Expire => "expire",
        }
    }
}

impl EventsRead {
    /// Returns a request that waits for changes of `keys` after `since`, and asks only for the
    /// fields of a [`Change`].
    pub fn watch(keys: RangeRead, since: Index, wait_ms: u32) -> EventsRead {
        let RangeRead { from, to, keys_only, .. } = keys;
        let since = Some(since);
        let wait_ms = Some(wait_ms);
        EventsRead { from, to, since, keys_only, brief: true, wait_ms, ..EventsRead::default() }
    }

    /// Returns the request for the changes that follow `page`.
    pub fn after(self, page: &EventsPage) -> EventsRead {
        EventsRead { since: Some(page.position), cursor: page.cursor, ..self }
    }

    /// Returns the request for the page after `page`, when listing changes up to the `revision` of
    /// the first page. That end is fixed, so any node can answer without asking its peers. If
    /// `page` made no progress, the request is a linearizable read instead.
    #[doc(hidden)]
    pub fn later_page(self, page: &EventsPage) -> EventsRead {
        // A node that had nothing new is behind. A linearizable read waits until it has caught up.
        let has_advanced = self.since != Some(page.position) || self.cursor != page.cursor;
        EventsRead { wait_ms: has_advanced.then_some(0), ..self.after(page) }
    }
}

impl EventsPage {
    /// Whether this is the last page for now, because the node knew of no later change of a key.
    pub fn is_last(&self) -> bool {
        self.revision <= self.position
    }
}

impl KeyEvent {
    /// Returns the key that has changed.
    pub fn key(&self) -> &[u8] {
        self.record.as_ref().or(self.previous.as_ref()).map_or(&[], |record| &record.key)
    }

    /// Returns an upper bound of the event's encoded length, in bytes.
    #[doc(hidden)]
    pub fn encoded_len(&self) -> usize {
        KeyRecord::OVERHEAD
            + self.user.as_ref().map_or(0, String::len)
            + self.previous.iter().chain(&self.record).map(KeyRecord::encoded_len).sum::<usize>()
    }
}

impl From<KeyEvent> for Change {
    fn from(KeyEvent { position, kind, kept_len, previous, record, user, .. }: KeyEvent) -> Change {
        let gone = previous.map(|previous| KeyRecord { value: Vec::new(), ..previous });
        let KeyRecord { key, mut value, version, .. } = record.or(gone).unwrap_or_default();
        value.drain(..value.len().min(kept_len as usize));
        Change { position, kind, key, version, value, user }
    }
}
