//! An index of the history by key. Puts, appends and deletes each have their own table, so a search
//! for one kind need not skip the others. Creations are not indexed, because a key's record already
//! says when it was created.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::hash::BuildHasher as _;
use std::rc::Rc;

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
    deletes: MaxTree<Delete, Stamp>,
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
    shards: Vec<HashMap<Key, VecDeque<Rc<Change>>>>,
    hasher: RandomState,
}

/// A change that deleted a key, ordered by key and then by time.
#[derive(Debug)]
struct Delete(Rc<Change>);

/// The first changes of a key after some point in its history.
pub(super) struct NextChanges<'a> {
    /// The first put, append or delete.
    pub(super) first: Option<&'a Change>,
    /// The first put or delete. Unlike an append, it stores the whole old value.
    pub(super) replacing: Option<&'a Change>,
}

impl KeyIndex {
    /// Adds a change, which must be the newest of its key.
    pub(super) fn add(&mut self, change: &Rc<Change>) {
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
                self.deletes.insert(Delete(Rc::clone(change)), change.stamp(), priority);
            }
        }
    }

    /// Removes a change, which must be the oldest of its key.
    pub(super) fn remove(&mut self, change: Rc<Change>) {
        self.count -= 1;
        self.digest = self.digest.wrapping_sub(change.digest());
        if let Some(user) = change.user {
            self.users.release(user);
        }
        match change.kind {
            _ if change.old.is_none() => {}
            ChangeKind::Put => self.puts.pop(&change),
            ChangeKind::Append => self.appends.pop(&change),
            ChangeKind::Delete | ChangeKind::Expire => {
                let delete = Delete(change);
                self.deletes.remove(&|other| other.cmp(&delete));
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
    ) -> impl Iterator<Item = &'a Change> {
        let behind = if descending { Ordering::Greater } else { Ordering::Less };
        // Searches the part of the range that lies beyond the key `done`.
        let beyond = move |done: Option<&'a Key>| {
            let order = move |Delete(change): &Delete| match &change.key {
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
            let Delete(change) = rest.next()?;
            if rest.peek().is_none_or(|Delete(next)| next.key != change.key) {
                return Some(&**change);
            }
            // The key has several deletes. A new search skips them, however many they are.
            rest = beyond(Some(&change.key));
            let first = self.next_delete(&change.key, then)?;
            second = self.next_delete(&change.key, first.stamp());
            Some(first)
        })
    }

    pub(super) fn next_delete(&self, key: &[u8], then: Stamp) -> Option<&Change> {
        let order = |Delete(change): &Delete| (*change.key).cmp(key);
        Some(&self.deletes.select(order, |stamp| then < *stamp, false).next()?.0)
    }

    /// Returns the first changes after `then` that modified or deleted the key.
    pub(super) fn next(&self, key: &[u8], then: Stamp) -> NextChanges<'_> {
        let replacing = earlier(self.puts.next(key, then), self.next_delete(key, then));
        NextChanges { first: earlier(replacing, self.appends.next(key, then)), replacing }
    }
}

fn earlier<'a>(one: Option<&'a Change>, other: Option<&'a Change>) -> Option<&'a Change> {
    one.into_iter().chain(other).min_by_key(|change| change.offset)
}

impl Versions {
    fn shard(&self, key: &[u8]) -> usize {
        usize::from(self.hasher.hash_one(key).to_le_bytes()[0]) % SHARD_COUNT
    }

    fn push(&mut self, change: &Rc<Change>) {
        if self.shards.is_empty() {
            self.shards.resize_with(SHARD_COUNT, HashMap::default);
        }
        let shard = self.shard(&change.key);
        if let Some(changes) = self.shards[shard].get_mut(&change.key) {
            return changes.push_back(Rc::clone(change));
        }
        self.shards[shard].insert(change.key.clone(), [Rc::clone(change)].into());
    }

    fn pop(&mut self, change: &Rc<Change>) {
        let shard = self.shard(&change.key);
        let table = &mut self.shards[shard];
        let changes = table.get_mut(&change.key).expect("every kept change is in the index");
        let is_oldest = pop_and_shrink(changes).is_some_and(|first| Rc::ptr_eq(&first, change));
        assert!(is_oldest, "the changes of a key are dropped in their order");
        if changes.is_empty() {
            table.remove(&change.key);
            // Free the memory of a table that is mostly empty, unless it is tiny.
            if table.capacity() > 4 * table.len() + 8 {
                table.shrink_to_fit();
            }
        }
    }

    fn next(&self, key: &[u8], then: Stamp) -> Option<&Change> {
        let changes = self.shards.get(self.shard(key))?.get(key)?;
        Some(changes.get(changes.partition_point(|change| change.stamp() <= then))?)
    }
}

impl Ord for Delete {
    fn cmp(&self, other: &Delete) -> Ordering {
        (&self.0.key, self.0.offset).cmp(&(&other.0.key, other.0.offset))
    }
}

impl PartialOrd for Delete {
    fn partial_cmp(&self, other: &Delete) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for Delete {
    fn eq(&self, other: &Delete) -> bool {
        self.0.offset == other.0.offset
    }
}

impl Eq for Delete {}
