//! The keys and values of a cache. Content is immutable and is replaced as a whole, so a reader
//! that loads it once sees one point in time.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};

use arc_swap::ArcSwapOption;
use imbl::shared_ptr::DefaultSharedPtr;
use imbl::{GenericHashMap, OrdSet};
use raft::Index;
use wire::{ChangeKind, KeyEvent, KeyRecord};

use crate::results::Reading;

/// The estimated memory overhead of each cached key, in bytes.
const KEY_BYTES: usize = 300;

/// A cache's reservation of its prefix in the cluster, during which reads from memory are current.
#[derive(Debug)]
pub(super) struct Claim {
    pub(super) token: Index,
    /// The time before which no other client can write the cached keys, unless this client releases
    /// its reservation of them.
    pub(super) until_us: AtomicU64,
}

/// The cached keys and values at one log position. Clones share their memory.
#[derive(Clone, Debug, Default)]
pub(super) struct Content {
    /// The log index up to which all changes are applied to the cached keys.
    pub(super) position: Index,
    /// The reservation in the cluster that keeps other clients from writing the cached keys.
    /// Without one, the content must not be read.
    pub(super) claim: Option<Arc<Claim>>,
    known: GenericHashMap<Arc<[u8]>, Arc<Known>, foldhash::fast::RandomState, DefaultSharedPtr>,
    /// The cached keys in byte order, for scans.
    ordered: OrdSet<Arc<[u8]>>,
    /// Keys that this client is writing: the cluster may have either value.
    writing: OrdSet<Vec<u8>>,
    /// Whether all keys with the prefix are cached, so that a missing key does not exist.
    is_whole: bool,
    bytes: usize,
    /// A counter of published versions of the content, which serves as the clock for LRU eviction.
    round: u32,
}

#[derive(Debug)]
struct Known {
    /// The key's record, or `None` if the key is known not to exist.
    value: Option<KeyRecord>,
    /// The log index up to which `value` includes the key's changes.
    position: Index,
    /// The value of `Content::round` when the key was last read.
    used: AtomicU32,
}

impl Known {
    /// Returns whether the key has a lease, and so may be deleted at any moment even while the
    /// cache has reserved its prefix.
    fn is_leased(&self) -> bool {
        self.value.as_ref().is_some_and(|record| record.lease.is_some())
    }
}

fn memory_of(key: &[u8], record: Option<&KeyRecord>) -> usize {
    KEY_BYTES + key.len() + record.map_or(0, |record| record.key.len() + record.value.len())
}

impl Content {
    /// Returns the cached state of a key, or `None` if the cluster must be asked.
    #[inline]
    fn get(&self, key: &[u8]) -> Option<Reading> {
        if !self.writing.is_empty() && self.writing.contains(key) {
            return None;
        }
        let Some(known) = self.known.get(key) else {
            return self.is_whole.then_some(Reading { record: None, position: self.position });
        };
        if known.used.load(Ordering::Relaxed) != self.round {
            // only once, since readers on other processors have it in their caches, too
            known.used.store(self.round, Ordering::Relaxed);
        }
        (!known.is_leased())
            .then(|| Reading { record: known.value.clone(), position: self.position })
    }

    /// Returns all keys in a range, or `None` if the cluster must be asked.
    fn scan(&self, from: &[u8], to: Option<&[u8]>) -> Option<Vec<KeyRecord>> {
        let range = (Bound::Included(from), to.map_or(Bound::Unbounded, Bound::Excluded));
        if !self.is_whole || self.writing.range::<_, [u8]>(range).next().is_some() {
            return None;
        }
        let item = |key: &Arc<[u8]>| {
            let known = &self.known[key];
            known.value.clone().filter(|_| !known.is_leased())
        };
        self.ordered.range::<_, [u8]>(range).map(item).collect()
    }

    /// Updates the cached keys with `events`, which must be all their changes up to the log index
    /// `position`.
    pub(super) fn change(&mut self, position: Index, events: Vec<KeyEvent>) {
        self.position = position;
        for event in events {
            let key = event.key().to_vec();
            let modified = event.position;
            let known = self.known.get(&key[..]);
            if known.is_some_and(|known| modified <= known.position) {
                continue;
            }
            let mut value = event.record;
            // An append carries only the new bytes, so it needs the cached value.
            if let (ChangeKind::Append, Some(after)) = (event.kind, &mut value) {
                match known.map(|known| &known.value) {
                    Some(Some(before)) => after.value = [&before.value[..], &after.value].concat(),
                    None if !self.is_whole => continue,
                    _ => {}
                }
            }
            // Another change of the key may follow in the same entry: its lease expires there, and
            // it is written again.
            self.set(modified.prev(), key, value);
        }
    }

    /// Caches a key's record, or its absence, as of `position`.
    pub(super) fn set(&mut self, position: Index, key: Vec<u8>, value: Option<KeyRecord>) {
        self.forget(&key);
        if value.is_some() || !self.is_whole {
            self.bytes += memory_of(&key, value.as_ref());
            let key = Arc::<[u8]>::from(key);
            self.ordered.insert(key.clone());
            self.known
                .insert(key, Arc::new(Known { value, position, used: AtomicU32::new(self.round) }));
        }
    }

    fn forget(&mut self, key: &[u8]) {
        if let Some(known) = self.known.remove(key) {
            self.ordered.remove(key);
            self.bytes -= memory_of(key, known.value.as_ref());
        }
    }

    /// Replaces the content with the result of a complete scan at this log position.
    pub(super) fn set_all(&mut self, position: Index, items: Vec<KeyRecord>) {
        self.clear();
        self.is_whole = true;
        self.position = position;
        for record in items {
            self.set(position, record.key.clone(), Some(record));
        }
    }

    /// Removes all keys.
    pub(super) fn clear(&mut self) {
        self.known = GenericHashMap::default();
        self.ordered = OrdSet::new();
        self.is_whole = false;
        self.bytes = 0;
    }

    /// Replaces the set of keys that this client is writing, which must be read from the cluster.
    pub(super) fn set_writing(&mut self, keys: impl Iterator<Item = Vec<u8>>) {
        self.writing = keys.collect();
    }

    /// Advances the LRU clock and, above `bytes_max`, evicts the least recently read keys until a
    /// tenth of the memory is free.
    pub(super) fn shrink(&mut self, bytes_max: usize) {
        self.round = self.round.wrapping_add(1);
        if self.bytes <= bytes_max {
            return;
        }
        let round = self.round;
        let age = |known: &Known| round.wrapping_sub(known.used.load(Ordering::Relaxed));
        let mut keys: Vec<(u32, Arc<[u8]>)> =
            self.known.iter().map(|(key, known)| (age(known), key.clone())).collect();
        keys.sort_unstable_by(|one, other| other.cmp(one));
        for (_, key) in keys {
            if self.bytes <= bytes_max / 10 * 9 {
                break;
            }
            self.forget(&key);
            self.is_whole = false;
        }
    }
}

/// The memory of a cache, which readers share.
#[derive(Debug, Default)]
pub(super) struct Memory {
    content: ArcSwapOption<Content>,
    /// Whether the cache was read since it last renewed or released its reservation of the prefix.
    pub(super) is_used: AtomicBool,
}

impl Memory {
    /// Replaces the cached keys and values that readers see. `None` stops all reads from memory.
    /// The old content is valid for readers that loaded it before this call returned.
    pub(super) fn replace(&self, content: Option<Content>) {
        self.content.store(content.map(Arc::new));
    }

    /// Passes the cached keys to `read`, or returns `None` unless the cache's reservation of its
    /// prefix is still valid. `now_us` is called after the keys were loaded, since a reservation
    /// that is valid then was valid before, too.
    #[inline]
    fn read<T>(
        &self,
        now_us: impl FnOnce() -> u64,
        read: impl FnOnce(&Content) -> Option<T>,
    ) -> Option<T> {
        let content = self.content.load();
        let content = content.as_ref()?;
        let claim = content.claim.as_ref()?;
        if claim.until_us.load(Ordering::Acquire) <= now_us() {
            return None;
        }
        read(content)
    }

    /// Marks the cache as recently read. Only a cache in use reserves its prefix in the cluster and
    /// renews that reservation.
    #[inline]
    pub(super) fn set_used(&self) {
        if !self.is_used.load(Ordering::Relaxed) {
            self.is_used.store(true, Ordering::Relaxed);
        }
    }

    /// Returns the fencing token of the cache's reservation of its prefix, if that is still valid.
    pub(super) fn token(&self, now_us: impl FnOnce() -> u64) -> Option<Index> {
        self.set_used();
        self.read(now_us, |content| content.claim.as_ref().map(|claim| claim.token))
    }

    /// Returns the value of a key, or `None` if the cluster must be asked.
    #[inline]
    pub(super) fn get(&self, key: &[u8], now_us: impl FnOnce() -> u64) -> Option<Reading> {
        self.read(now_us, |content| content.get(key))
    }

    /// Reads several keys at one log position, or returns `None` if the cluster must be asked.
    pub(super) fn get_many<'a>(
        &self,
        keys: impl Iterator<Item = &'a [u8]>,
        now_us: impl FnOnce() -> u64,
    ) -> Option<Vec<Reading>> {
        self.read(now_us, |content| keys.map(|key| content.get(key)).collect())
    }

    /// Returns the keys in a range and their log position, or `None` if the cluster must be asked.
    pub(super) fn scan(
        &self,
        from: &[u8],
        to: Option<&[u8]>,
        now_us: impl FnOnce() -> u64,
    ) -> Option<(Index, Vec<KeyRecord>)> {
        self.read(now_us, |content| Some((content.position, content.scan(from, to)?)))
    }
}
