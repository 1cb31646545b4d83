//! The ordered map from keys to values. As in a B-tree, records are packed into wide leaves, which
//! are found through an index of separator keys.
//!
//! A full leaf is split and an empty one is removed. Leaves are never merged: each but the last has
//! only the memory that its records need.

pub(crate) mod key; // a key that is quick to compare
pub(crate) mod leaf; // adjacent keys and values in one piece of memory
pub(crate) mod separators; // finds the leaf of a key
pub(crate) mod slot; // the value, version and lease of a key
pub(crate) mod sorted_keys; // a list of keys that is quick to search

use std::ops::Bound::{self, Excluded, Included};

use key::{Key, KeyRange};
use leaf::Leaf;
use separators::{RangeId, Separators};
use slot::{NewValue, Slot, Value};
use sorted_keys::common_len;

pub(crate) struct Map {
    leaves: Separators<Leaf>,
    count: usize,
}

impl Default for Map {
    fn default() -> Map {
        Map { leaves: Separators::new(Leaf::default()), count: 0 }
    }
}

impl Map {
    pub(crate) fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<Slot<&[u8]>> {
        self.leaves.value(self.leaves.find(key)).get(key)
    }

    pub(crate) fn ascending<'a>(
        &'a self,
        keys: KeyRange<'a>,
    ) -> impl Iterator<Item = (&'a [u8], Slot<&'a [u8]>)> {
        self.iter_from(Included(keys.from))
            .take_while(move |(key, _)| keys.to.is_none_or(|to| *key < to))
    }

    pub(crate) fn descending<'a>(
        &'a self,
        keys: KeyRange<'a>,
    ) -> impl Iterator<Item = (&'a [u8], Slot<&'a [u8]>)> {
        let range = keys.to.map_or(self.leaves.last(), |to| self.leaves.find(to));
        let mut end =
            keys.to.map(|to| self.leaves.value(range).search(to).unwrap_or_else(|next| next));
        let records = self.leaves.values_down_from(range).flat_map(move |leaf| {
            (0..end.take().unwrap_or(leaf.count()))
                .rev()
                .map(|number| (leaf.key(number), leaf.slot(number)))
        });
        records.take_while(move |(key, _)| keys.from <= *key)
    }

    /// Inserts or updates a key, with the slot that `change` computes from its current slot.
    /// Returns the new slot.
    pub(crate) fn write<'v>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(Option<Slot<Value<'_>>>) -> Slot<NewValue<'v>>,
    ) -> Slot<NewValue<'v>> {
        if self.ends_before(key) {
            let slot = change(None);
            self.push(key, &slot.with(slot.value.added));
            return slot;
        }
        let mut range = self.leaves.find(key);
        let leaf = self.leaves.value(range);
        let mut search = leaf.search(key);
        let slot = change(search.ok().map(|number| leaf.shareable_slot(number)));
        while !self.leaves.value_mut(range).try_write(search, key, &slot) {
            self.split_for(range, key);
            range = self.leaves.find(key);
            search = self.leaves.value(range).search(key);
        }
        if search == Err(0) {
            self.first_key_changed(range);
        }
        self.count += usize::from(search.is_err());
        slot
    }

    /// Whether the key is greater than all keys of the map.
    #[inline(always)]
    fn ends_before(&self, key: &[u8]) -> bool {
        let leaf = self.leaves.value(self.leaves.last());
        // the last leaf is empty only if the map is
        self.count == 0 || leaf.key(leaf.count() - 1) < key
    }

    /// Adds a key to a map that is being loaded. Returns false unless it is greater than all
    /// others.
    #[inline(always)]
    pub(crate) fn try_push(&mut self, key: &[u8], slot: &Slot<&[u8]>) -> bool {
        let is_in_order = self.ends_before(key);
        if is_in_order {
            self.push(key, slot);
        }
        is_in_order
    }

    /// Adds a key that is greater than all others. This needs no search. If records have equal
    /// lengths, a leaf is allocated only once.
    #[inline(always)]
    fn push(&mut self, key: &[u8], slot: &Slot<&[u8]>) {
        let range = self.leaves.last();
        let leaf = self.leaves.value_mut(range);
        if !leaf.try_push(key, slot) {
            let mut next = leaf.begin_next();
            assert!(next.try_push(key, slot), "an empty leaf takes any record");
            let separator = separator(leaf.key(leaf.count() - 1), key);
            self.leaves.insert_after(range, separator, next);
        }
        self.count += 1;
    }

    /// Removes a key, after passing its slot to `before`. Returns whether it existed.
    pub(crate) fn remove(&mut self, key: &[u8], before: impl FnOnce(Slot<Value<'_>>)) -> bool {
        let range = self.leaves.find(key);
        let leaf = self.leaves.value_mut(range);
        let Some(number) = leaf.find(key) else { return false };
        before(leaf.shareable_slot(number));
        leaf.remove(number);
        if number == 0 {
            self.first_key_changed(range);
        }
        self.count -= 1;
        true
    }

    /// Frees about `count` keys. Returns false once only one leaf is left.
    pub(crate) fn drop_some(&mut self, count: usize) -> bool {
        let left = self.count.saturating_sub(count);
        while self.count > left && !self.leaves.last().is_first() {
            self.count -= self.leaves.remove(self.leaves.last()).count();
        }
        !self.leaves.last().is_first()
    }

    #[cfg(test)]
    pub(crate) fn allocated_len(&self) -> usize {
        self.leaves.allocated_len()
            + self.leaves.values_from(RangeId::default()).map(Leaf::allocated_len).sum::<usize>()
    }

    /// Updates the index of leaves after a leaf's first key has changed. An empty leaf is removed.
    /// A separator (the lower bound of a leaf's keys) that is longer than the first key is
    /// replaced, since it would keep the memory of a deleted key.
    fn first_key_changed(&mut self, range: RangeId) {
        let leaf = self.leaves.value(range);
        let first_len = if leaf.count() > 0 { leaf.key(0).len() } else { 0 };
        if first_len < self.leaves.separator(range).len() {
            let leaf = self.leaves.remove(range);
            if leaf.count() > 0 {
                self.leaves.insert_after(self.leaves.find(leaf.key(0)), leaf.key(0).into(), leaf);
            }
        }
    }

    /// Splits a leaf that is too full to take the record of `key`.
    fn split_for(&mut self, range: RangeId, key: &[u8]) {
        let leaf = self.leaves.value_mut(range);
        let count = leaf.count();
        let middle = leaf.count() / 2;
        let (number, separator) = match leaf.search(key) {
            // Keys often come in order. Then the leaves stay full.
            Err(number) if number == count => (count, separator(leaf.key(count - 1), key)),
            _ if count == 1 => (0, separator(key, leaf.key(0))),
            _ => (middle, separator(leaf.key(middle - 1), leaf.key(middle))),
        };
        let right = leaf.split_off(number);
        self.leaves.insert_after(range, separator, right);
    }

    pub(crate) fn iter_from(
        &self,
        from: Bound<&[u8]>,
    ) -> impl Iterator<Item = (&[u8], Slot<&[u8]>)> {
        let key = if let Included(key) | Excluded(key) = from { key } else { &[] };
        let range = self.leaves.find(key);
        let search = self.leaves.value(range).search(key);
        let mut first = search
            .map_or_else(|next| next, |number| number + usize::from(matches!(from, Excluded(_))));
        let leaves = self.leaves.values_from(range);
        leaves.flat_map(move |leaf| {
            (std::mem::take(&mut first)..leaf.count())
                .map(|number| (leaf.key(number), leaf.slot(number)))
        })
    }
}

/// Returns the shortest prefix of `right` that is greater than `left`.
fn separator(left: &[u8], right: &[u8]) -> Key {
    right[..=common_len(left, right)].into()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::Bound::Unbounded;

    use proptest::collection::{btree_map, vec};
    use proptest::prelude::*;
    use raft::Index;
    use wire::LeaseId;

    use super::*;
    use crate::state::map::leaf::LEAF_LEN_MAX;

    fn slot(added: &[u8]) -> Slot<NewValue<'_>> {
        Slot {
            generation: wire::snapshot::Generation { created: Index(1), writes: 1 },
            value: NewValue { kept_len: 0, added },
            checksum: 7,
            version: 8,
            modified: Index(9),
            lease: None,
        }
    }

    /// Generates short and long keys, many of which are prefixes of others.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        vec(prop::sample::select(vec![vec![0], vec![1], vec![1; 21], vec![255]]), 1..4)
            .prop_map(|parts| parts.concat())
    }

    fn lens() -> impl Strategy<Value = usize> {
        prop_oneof![
            8 => 0..40_usize,
            8 => 0..3000_usize,
            1 => LEAF_LEN_MAX - 90..LEAF_LEN_MAX,
            1 => Just(70_000)
        ]
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(256)))]

        #[test]
        fn the_map_behaves_like_a_btree_map(
            steps in vec((0..5, keys(), lens(), keys()), 0..250)
        ) {
            let mut map = Map::default();
            let mut model = BTreeMap::<Vec<u8>, Slot<Vec<u8>>>::new();
            for (step, (action, key, len, from)) in (1..=u8::MAX).zip(steps) {
                let added = vec![step; len];
                let old = model.remove(&key);
                let old = old.as_ref().map(Slot::borrowed);
                if action < 2 {
                    let existed = map.remove(&key, |slot| assert_eq!(Some(slot.plain()), old));
                    assert_eq!(existed, old.is_some());
                } else {
                    let (kept, lease) = match old {
                        Some(old) if action == 2 => (old.value, old.lease),
                        _ => (
                            &[][..], (action == 3).then(|| LeaseId::granted_at(Index(step.into())))
                        ),
                    };
                    let new = map.write(&key, |found| {
                        assert_eq!(found.map(Slot::plain), old);
                        Slot {
                            value: NewValue { kept_len: kept.len(), added: &added },
                            lease,
                            version: step.into(),
                            ..slot(&[])
                        }
                    });
                    model.insert(key, new.with([kept, &added].concat()));
                }
                assert_eq!(
                    (map.count(), map.get(&from)),
                    (model.len(), model.get(&from).map(Slot::borrowed))
                );
                assert_eq!(map.ends_before(&from), model.keys().all(|key| *key < from));
                let mut first_keys =
                    map.leaves.values_from(RangeId::default()).skip(1).map(|leaf| leaf.key(0));
                assert!(
                    first_keys.all(
                        |key| map.leaves.separator(map.leaves.find(key)).len() <= key.len()
                    )
                );
                for from in [Unbounded, Included(&from[..]), Excluded(&from[..])] {
                    let expected = model.range::<[u8], _>((from, Unbounded))
                        .map(|(key, slot)| (&key[..], Slot::borrowed(slot)));
                    assert!(map.iter_from(from).eq(expected), "from {from:?}");
                }
            }
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(256)))]

        #[test]
        fn a_loaded_map_has_its_keys_and_little_spare_memory(
            lens in btree_map(keys(), lens(), 0..100)
        ) {
            let mut map = Map::default();
            let bytes = vec![1; 70_000];
            let slot_of = |len: usize| Slot {
                lease: (len % 2 == 1).then(|| LeaseId::granted_at(Index(1))),
                ..slot(&[]).with(&bytes[..len])
            };
            assert!(lens.iter().all(|(key, len)| map.try_push(key, &slot_of(*len))));
            assert!(lens.iter().all(|(key, len)| map.get(key) == Some(slot_of(*len))));
            assert!(map.iter_from(Unbounded).map(|(key, _)| key).eq(lens.keys()));
            let needed: usize = lens.iter().map(|(key, len)| 2 * key.len() + len + 110).sum();
            assert!(
                map.allocated_len() < needed + 2 * LEAF_LEN_MAX,
                "{} bytes for {needed}",
                map.allocated_len()
            );
        }
    }

    #[test]
    fn keys_take_little_memory_in_any_order_and_none_after_their_removal() {
        const COUNT: usize = 10_000;
        for stride in [1, COUNT - 1, 6_181] {
            let keys: Vec<String> =
                (0..COUNT).map(|number| format!("key/{:06}", number * stride % COUNT)).collect();
            let mut map = Map::default();
            for key in &keys {
                map.write(key.as_bytes(), |_| slot(&[0; 100]));
            }
            assert!(
                map.allocated_len() < 178 * COUNT,
                "stride {stride}: {} bytes",
                map.allocated_len()
            );
            assert!(keys.iter().all(|key| map.remove(key.as_bytes(), |_| {})));
            assert!(
                map.allocated_len() < 1000,
                "stride {stride}: {} bytes are left",
                map.allocated_len()
            );
        }
    }

    #[test]
    fn ascending_keys_leave_spare_memory_only_in_the_last_leaf() {
        // The third value begins a leaf with capacity for the first two, and stays alone in it.
        let lens = [LEAF_LEN_MAX / 2 - 50, LEAF_LEN_MAX / 2 - 50, 100, LEAF_LEN_MAX];
        let mut map = Map::default();
        let mut needed = 0;
        for (key, len) in (0..=u8::MAX).zip(lens.into_iter().cycle()) {
            map.write(&[key], |_| slot(&[0; LEAF_LEN_MAX][..len]));
            needed += len + 200;
        }
        assert!(
            map.allocated_len() < needed + 2 * LEAF_LEN_MAX,
            "{} bytes for {needed}",
            map.allocated_len()
        );
    }

    #[test]
    fn a_short_queue_of_ascending_keys_causes_no_repeated_reallocation() {
        // well below a power of two, so that a doubled capacity would shrink again
        const QUEUE_LEN: u8 = 20;
        let mut map = Map::default();
        let mut lens = Vec::new();
        for key in 0..100 {
            map.write(&[key], |_| slot(&[0; 100]));
            if key >= QUEUE_LEN {
                lens.push(map.allocated_len());
                assert!(map.remove(&[key - QUEUE_LEN], |_| {}));
                lens.push(map.allocated_len());
            }
        }
        lens.dedup();
        assert_eq!(lens.len(), 1, "{lens:?}");
    }

    #[test]
    fn loading_a_map_refuses_unsorted_keys_and_freeing_it_takes_several_steps() {
        let mut map = Map::default();
        for key in 1..=100 {
            assert_eq!(
                [key, key, key - 1].map(|key| map.try_push(&[key], &slot(&[]).with(&[0; 3000]))),
                [true, false, false]
            );
        }
        assert_eq!((map.drop_some(60), map.count(), map.drop_some(60)), (true, 40, false));
    }
}
