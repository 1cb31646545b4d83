//! Collects who changes the keys of a range, while a span of the log is replayed.

use std::collections::BTreeMap;

use documents::Authors;
use node::Replay;
use wire::{EventsRead, KeyRecord, RangeRead};

/// The keys of a range that existed at the start of a span or exist now, with their authors so far.
pub(super) struct AuthorsSoFar {
    range: RangeRead,
    keys: BTreeMap<Vec<u8>, Followed>,
}

#[derive(Default)]
struct Followed {
    existed_at_start: bool,
    /// The key's present version, or `None` if it is deleted.
    version: Option<u64>,
    authors: Authors,
}

impl AuthorsSoFar {
    /// Begins a span, at whose start `range` has these `records`.
    pub(super) fn new(range: &RangeRead, records: &[KeyRecord]) -> AuthorsSoFar {
        let followed = |record: &KeyRecord| {
            let version = Some(record.version);
            (
                record.key.clone(),
                Followed { existed_at_start: true, version, ..Followed::default() },
            )
        };
        let range = RangeRead { keys_only: true, ..range.clone() };
        AuthorsSoFar { range, keys: records.iter().map(followed).collect() }
    }

    /// Adds the changes of the entry that `replay` has just applied.
    pub(super) fn add(&mut self, replay: &Replay) {
        let read = EventsRead::watch(self.range.clone(), replay.position(), 0);
        let Some(events) = replay.last_changes(&read) else { return self.add_by_versions(replay) };
        for event in events {
            let followed = self.keys.entry(event.key().to_vec()).or_default();
            followed.version = event.record.as_ref().map(|record| record.version);
            followed.authors.add(event.kind, event.user.as_deref());
            // The keys of a queue would otherwise fill the memory.
            if !followed.is_needed() {
                self.keys.remove(event.key());
            }
        }
    }

    /// Adds an entry with more changes than the key history holds, by comparing all keys.
    fn add_by_versions(&mut self, replay: &Replay) {
        let mut versions = BTreeMap::new();
        for KeyRecord { key, version, .. } in super::records(replay, &self.range) {
            self.keys.entry(key.clone()).or_default();
            versions.insert(key, version);
        }
        let (kind, user) = replay.last_change().unwrap_or_default();
        self.keys.retain(|key, followed| {
            let version = versions.get(key).copied();
            if std::mem::replace(&mut followed.version, version) != version {
                followed.authors.add(kind, user);
            }
            followed.is_needed()
        });
    }

    /// Removes and returns the authors of a key.
    pub(super) fn take(&mut self, key: &[u8]) -> Authors {
        self.keys.remove(key).unwrap_or_default().authors
    }
}

impl Followed {
    fn is_needed(&self) -> bool {
        self.existed_at_start || self.version.is_some()
    }
}
