//! A sorted list of keys that is quick to search. Adjacent keys often begin alike, so a search
//! compares the eight bytes after their common prefix, as one number (Graefe, Modern B-Tree
//! Techniques, 3.6). It reads a whole key only if these are equal.

use crate::state::map::key::Key;

#[derive(Default)]
pub(crate) struct SortedKeys {
    keys: Vec<Key>,
    /// A prefix that all keys have in common.
    prefix: Key,
    /// For each key, the eight bytes after the common prefix, as a number that a search can compare
    /// quickly.
    heads: Vec<u64>,
}

impl SortedKeys {
    fn new(keys: Vec<Key>) -> SortedKeys {
        let prefix = keys
            .first()
            .zip(keys.last())
            .map_or(Key::default(), |(first, last)| first[..common_len(first, last)].into());
        SortedKeys {
            heads: keys.iter().map(|key| head(&key[prefix.len()..])).collect(),
            prefix,
            keys,
        }
    }

    pub(crate) fn keys(&self) -> &[Key] {
        &self.keys
    }

    /// The number of keys that are not greater than `key`.
    pub(crate) fn count_up_to(&self, key: &[u8]) -> usize {
        let Some(rest) = key.strip_prefix(&*self.prefix) else {
            return if *key < *self.prefix { 0 } else { self.keys.len() };
        };
        let head = head(rest);
        let end = self.heads.partition_point(|other| *other <= head);
        if self.heads[..end].last() != Some(&head) {
            return end;
        }
        let start = self.heads.partition_point(|other| *other < head);
        start + self.keys[start..end].partition_point(|other| **other <= *key)
    }

    /// Inserts a key at index `number`, which must keep the order. If the key lacks the common
    /// prefix, all `heads` are computed again.
    pub(crate) fn insert(&mut self, number: usize, key: Key) {
        self.keys.insert(number, key);
        match self.keys[number].strip_prefix(&*self.prefix) {
            Some(rest) if self.keys.len() > 1 => self.heads.insert(number, head(rest)),
            _ => *self = SortedKeys::new(std::mem::take(&mut self.keys)),
        }
    }

    /// Replaces a key by one that has the same place in the order. Usually no other key moves.
    pub(crate) fn replace(&mut self, number: usize, key: Key) {
        self.keys[number] = key;
        match self.keys[number].strip_prefix(&*self.prefix) {
            Some(rest) => self.heads[number] = head(rest),
            None => *self = SortedKeys::new(std::mem::take(&mut self.keys)),
        }
    }

    pub(crate) fn remove(&mut self, number: usize) -> Key {
        let key = remove_and_shrink(&mut self.keys, number);
        remove_and_shrink(&mut self.heads, number);
        if self.keys.is_empty() {
            self.prefix = Key::default();
        }
        key
    }

    /// Removes the keys from index `number` on, and returns the first of them and a list of the
    /// rest.
    pub(crate) fn split_at(&mut self, number: usize) -> (Key, SortedKeys) {
        let right = self.keys.split_off(number + 1);
        let key = self.keys.remove(number);
        self.keys.shrink_to_fit();
        *self = SortedKeys::new(std::mem::take(&mut self.keys));
        (key, SortedKeys::new(right))
    }

    #[cfg(test)]
    pub(crate) fn allocated_len(&self) -> usize {
        let long_keys: usize = self.keys.iter().chain([&self.prefix]).map(Key::heap_len).sum();
        long_keys
            + self.keys.capacity() * size_of::<Key>()
            + self.heads.capacity() * size_of::<u64>()
    }
}

/// Removes the item at index `number`, and shrinks the vector once most of its capacity is unused.
pub(crate) fn remove_and_shrink<T>(items: &mut Vec<T>, number: usize) -> T {
    let item = items.remove(number);
    if items.len() <= items.capacity() / 4 {
        items.shrink_to_fit();
    }
    item
}

/// The length of the common prefix.
pub(crate) fn common_len(one: &[u8], other: &[u8]) -> usize {
    one.iter().zip(other).take_while(|(one, other)| one == other).count()
}

/// Returns the first eight bytes as a big-endian number, padded with zeros if there are fewer. A
/// greater key never has a smaller head.
fn head(bytes: &[u8]) -> u64 {
    match bytes.first_chunk() {
        Some(first) => u64::from_be_bytes(*first),
        None => bytes.iter().rfold(0, |head, byte| u64::from(*byte) << (u64::BITS - 8) | head >> 8),
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    /// Generates keys of which many have long common prefixes, or differ only in zeros at their
    /// ends.
    fn keys() -> impl Strategy<Value = Vec<u8>> {
        vec(prop::sample::select(vec![vec![0], vec![1], vec![1; 7], vec![255]]), 0..6)
            .prop_map(|parts| parts.concat())
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(256)))]

        #[test]
        fn a_search_agrees_with_comparing_whole_keys_after_any_change(
            prefix in keys(), steps in vec((0..8, keys(), keys()), 0..60)
        ) {
            let mut sorted = SortedKeys::default();
            for (action, end, other) in steps {
                let key = [&prefix[..], &end].concat();
                match (action, sorted.count_up_to(&key)) {
                    (0, count @ 1..) => drop(sorted.remove(count - 1)),
                    (1, count @ 1..) => sorted.replace(count - 1, key[..].into()),
                    (2, count @ 1..) => sorted = sorted.split_at(count / 2).1,
                    (_, count) => sorted.insert(count, key[..].into()),
                }
                let kept = sorted.keys().iter().map(|key| key.to_vec());
                for key in kept.chain([key, [&prefix[..], &other].concat(), other]) {
                    assert_eq!(
                        sorted.count_up_to(&key),
                        sorted.keys().iter().filter(|other| ***other <= *key).count(),
                        "{key:?}"
                    );
                }
            }
        }
    }
}
