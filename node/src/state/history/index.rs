//! An index of the history by key. Puts, appends and deletes each have their own table, so a search
//! for one kind need not skip the others. Creations are not indexed, because a key's record already
//! says when it was created.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::hash::BuildHasher as _;

use foldhash::HashMap;
use foldhash::quality::RandomState;
use wire::ChangeKind;

use super::change::{Change, Stamp};
use super::queue::pop_and_shrink;
use super::user_names::UserNames;
use crate::max_tree::MaxTree;
use crate::state::map::key::{Key, KeyRange};

/// The number of hash tables over which the keys are spread. One table with millions of keys would
/// stall the node whenever it grows.
const SHARD_COUNT: usize = 256;

#[derive(Default, Debug)]
pub(super) struct KeyIndex {
    puts: Versions,
    appends: Versions,
    /// The deletes and expiries. They are in a tree because range reads need them in key order.
    deletes: MaxTree<(Key, Entry), Stamp>,
    /// Hashes a delete's offset to the random priority that balances the tree.
    priorities: RandomState,
    /// The number of changes in the history, including creations.
    pub(super) count: u64,
    /// The sum of the digests of all changes.
    pub(super) digest: u64,
    /// The names of the users of all changes.
    pub(super) users: UserNames,
}

/// The changes of each key, the oldest first. The hashes are seeded at random, since clients choose
/// the keys. The tables are never iterated, so no result depends on that.
#[derive(Default, Debug)]
struct Versions {
    shards: Vec<HashMap<Key, VecDeque<Entry>>>,
    hasher: RandomState,
}

/// An entry of the index. With its key, it suffices to find a change in the history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) struct Entry {
    pub(super) offset: u64,
    stamp: Stamp,
}

/// The first changes of a key after some point in its history.
pub(super) struct NextChanges {
    /// The first put, append or delete.
    pub(super) first: Option<Entry>,
    /// The first put or delete. Unlike an append, it stores the whole old value.
    pub(super) replacing: Option<Entry>,
}

impl KeyIndex {
    /// Adds a change, which must be the newest of its key.
    pub(super) fn add(&mut self, change: &Change<'_>) {
        self.count += 1;
        self.digest = self.digest.wrapping_add(change.digest());
        if let Some(user) = change.user {
            self.users.hold(user);
        }
        match change.kind {
            _ if change.old.is_none() => {}
            ChangeKind::Put => self.puts.push(change),
            ChangeKind::Append => self.appends.push(change),
            ChangeKind::Delete | ChangeKind::Expire => {
                let priority = self.priorities.hash_one(change.offset);
                let delete = (change.key.into(), Entry::of(change));
                self.deletes.insert(delete, change.stamp(), priority);
            }
        }
    }

    /// Removes a change, which must be the oldest of its key.
    pub(super) fn remove(&mut self, change: &Change<'_>) {
        self.count -= 1;
        self.digest = self.digest.wrapping_sub(change.digest());
        if let Some(user) = change.user {
            self.users.release(user);
        }
        match change.kind {
            _ if change.old.is_none() => {}
            ChangeKind::Put => self.puts.pop(change),
            ChangeKind::Append => self.appends.pop(change),
            ChangeKind::Delete | ChangeKind::Expire => {
                let delete = (change.key, change.offset);
                self.deletes.remove(&|(key, other)| (&**key, other.offset).cmp(&delete));
            }
        }
    }

    /// Returns the first two deletes after `then` of each key of `range`, in key order. Later
    /// deletes cannot have removed a record that existed at that position.
    pub(super) fn deletes<'a>(
        &'a self,
        range: KeyRange<'a>,
        then: Stamp,
        descending: bool,
    ) -> impl Iterator<Item = (&'a [u8], Entry)> {
        let behind = if descending { Ordering::Greater } else { Ordering::Less };
        // Searches the part of the range that lies beyond the key `done`.
        let beyond = move |done: Option<&'a Key>| {
            let order = move |(key, _): &(Key, Entry)| match key {
                key if done.is_some_and(|done| key.cmp(done) != behind.reverse()) => behind,
                key if **key < *range.from => Ordering::Less,
                key if range.contains(key) => Ordering::Equal,
                _ => Ordering::Greater,
            };
            self.deletes.select(order, move |stamp| then < *stamp, descending).peekable()
        };
        let mut rest = beyond(None);
        let mut second = None;
        std::iter::from_fn(move || {
            if second.is_some() {
                return second.take();
            }
            let (key, entry) = rest.next()?;
            if rest.peek().is_none_or(|(next, _)| next != key) {
                return Some((&**key, *entry));
            }
            // The key has several deletes. A new search skips them, however many they are.
            rest = beyond(Some(key));
            let first = self.next_delete(key, then)?;
            second = self.next_delete(key, first.stamp).map(|second| (&**key, second));
            Some((&**key, first))
        })
    }

    pub(super) fn next_delete(&self, key: &[u8], then: Stamp) -> Option<Entry> {
        let order = |(other, _): &(Key, Entry)| (**other).cmp(key);
        Some(self.deletes.select(order, |stamp| then < *stamp, false).next()?.1)
    }

    /// Returns the first changes after `then` that modified or deleted the key.
    pub(super) fn next(&self, key: &[u8], then: Stamp) -> NextChanges {
        let replacing = earlier(self.puts.next(key, then), self.next_delete(key, then));
        NextChanges { first: earlier(replacing, self.appends.next(key, then)), replacing }
    }
}

fn earlier(one: Option<Entry>, other: Option<Entry>) -> Option<Entry> {
    one.into_iter().chain(other).min()
}

impl Versions {
    fn shard(&self, key: &[u8]) -> usize {
        usize::from(self.hasher.hash_one(key).to_le_bytes()[0]) % SHARD_COUNT
    }

    fn push(&mut self, change: &Change<'_>) {
        if self.shards.is_empty() {
            self.shards.resize_with(SHARD_COUNT, HashMap::default);
        }
        let shard = self.shard(change.key);
        if let Some(changes) = self.shards[shard].get_mut(change.key) {
            return changes.push_back(Entry::of(change));
        }
        self.shards[shard].insert(change.key.into(), [Entry::of(change)].into());
    }

    fn pop(&mut self, change: &Change<'_>) {
        let shard = self.shard(change.key);
        let table = &mut self.shards[shard];
        let changes = table.get_mut(change.key).expect("every kept change is in the index");
        let is_oldest = pop_and_shrink(changes) == Some(Entry::of(change));
        assert!(is_oldest, "the changes of a key are dropped in their order");
        if changes.is_empty() {
            table.remove(change.key);
            // Free the memory of a table that is mostly empty, unless it is tiny.
            if table.capacity() > 4 * table.len() + 8 {
                table.shrink_to_fit();
            }
        }
    }

    fn next(&self, key: &[u8], then: Stamp) -> Option<Entry> {
        let changes = self.shards.get(self.shard(key))?.get(key)?;
        changes.get(changes.partition_point(|change| change.stamp <= then)).copied()
    }
}

impl Entry {
    fn of(change: &Change<'_>) -> Entry {
        Entry { offset: change.offset, stamp: change.stamp() }
    }
}
