//! Divides all keys into ranges, with a value for each: the index of the map.
//!
//! The separators lie in sorted arrays, in two levels. So a search touches little memory, and an
//! insert moves few separators. A full group is split and an empty one is removed. Groups are never
//! merged.

use crate::state::map::key::Key;
use crate::state::map::sorted_keys::{SortedKeys, remove_and_shrink};

/// The maximum number of key ranges in one node (`Group`) of the index, beyond which it is split.
/// With 8 KiB per leaf, a GiB of data has some 2,000 groups.
const GROUP_LEN_MAX: usize = if cfg!(test) { 4 } else { 128 };

/// A partition of all keys into ranges, with a value for each range. Each separator ends a range
/// and begins the next.
pub(crate) struct Separators<V> {
    groups: Group<Group<V>>,
}

/// A node of the index of key ranges: n separator keys, and the values of the n + 1 ranges that
/// they delimit.
struct Group<V> {
    separators: SortedKeys,
    values: Vec<V>,
}

/// The location of a key range within `Separators`. It is valid until the next insert or removal.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub(crate) struct RangeId {
    group: usize,
    number: usize,
}

impl RangeId {
    pub(crate) fn is_first(self) -> bool {
        self == RangeId::default()
    }
}

impl<V> Separators<V> {
    /// Creates a single range that covers all keys, and maps it to `value`.
    pub(crate) fn new(value: V) -> Separators<V> {
        Separators { groups: Group::new(Group::new(value)) }
    }

    /// Returns the range that contains `key`.
    pub(crate) fn find(&self, key: &[u8]) -> RangeId {
        let group = self.groups.separators.count_up_to(key);
        RangeId { group, number: self.groups.values[group].separators.count_up_to(key) }
    }

    pub(crate) fn last(&self) -> RangeId {
        let group = self.groups.values.len() - 1;
        RangeId { group, number: self.groups.values[group].values.len() - 1 }
    }

    /// Returns the key at which a range begins, which is empty for the first range.
    pub(crate) fn separator(&self, range: RangeId) -> &[u8] {
        self.groups.values[range.group]
            .separator(range.number)
            .or(self.groups.separator(range.group))
            .unwrap_or_default()
    }

    pub(crate) fn value(&self, range: RangeId) -> &V {
        &self.groups.values[range.group].values[range.number]
    }

    pub(crate) fn value_mut(&mut self, range: RangeId) -> &mut V {
        &mut self.groups.values[range.group].values[range.number]
    }

    /// Returns the values of this range and all later ones.
    pub(crate) fn values_from(&self, range: RangeId) -> impl Iterator<Item = &V> {
        self.groups.values[range.group..].iter().flat_map(|group| &group.values).skip(range.number)
    }

    /// Returns the values of this range and all earlier ones, backwards.
    pub(crate) fn values_down_from(&self, range: RangeId) -> impl Iterator<Item = &V> {
        let earlier = self.groups.values[..range.group].iter().flat_map(|group| &group.values);
        earlier.chain(&self.groups.values[range.group].values[..=range.number]).rev()
    }

    /// Divides a range: its keys from `separator` on get `value`.
    pub(crate) fn insert_after(&mut self, range: RangeId, separator: Key, value: V) {
        let group = &mut self.groups.values[range.group];
        group.insert_after(range.number, separator, value);
        if group.values.len() > GROUP_LEN_MAX {
            let (separator, right) = group.split();
            self.groups.insert_after(range.group, separator, right);
        }
    }

    /// Joins a range to the one before it, and returns its value. The first range cannot be
    /// removed.
    pub(crate) fn remove(&mut self, range: RangeId) -> V {
        let group = &mut self.groups.values[range.group];
        if range.number > 0 {
            let (_, value) = group.remove(range.number - 1, range.number);
            return value;
        }
        // The separator of a group's first range is kept one level up.
        if group.values.len() == 1 {
            let (_, mut removed) = self.groups.remove(range.group - 1, range.group);
            return removed.values.remove(0);
        }
        let (next, value) = group.remove(0, 0);
        self.groups.separators.replace(range.group - 1, next);
        value
    }

    #[cfg(test)]
    pub(crate) fn allocated_len(&self) -> usize {
        self.groups.allocated_len()
            + self.groups.values.iter().map(Group::allocated_len).sum::<usize>()
    }
}

impl<V> Group<V> {
    fn new(value: V) -> Group<V> {
        Group { separators: SortedKeys::default(), values: vec![value] }
    }

    /// Returns the key at which the range of the value at index `number` begins. The first value
    /// has none.
    fn separator(&self, number: usize) -> Option<&[u8]> {
        Some(&self.separators.keys()[number.checked_sub(1)?])
    }

    fn insert_after(&mut self, number: usize, separator: Key, value: V) {
        self.separators.insert(number, separator);
        self.values.insert(number + 1, value);
    }

    fn remove(&mut self, separator: usize, value: usize) -> (Key, V) {
        (self.separators.remove(separator), remove_and_shrink(&mut self.values, value))
    }

    /// Splits off the second half of the group, and returns it with the separator that precedes it.
    fn split(&mut self) -> (Key, Group<V>) {
        let middle = self.values.len() / 2;
        let (separator, separators) = self.separators.split_at(middle - 1);
        let values = self.values.split_off(middle);
        self.values.shrink_to_fit();
        (separator, Group { separators, values })
    }

    #[cfg(test)]
    fn allocated_len(&self) -> usize {
        self.separators.allocated_len() + self.values.capacity() * size_of::<V>()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(256)))]

        #[test]
        fn find_returns_the_range_of_the_greatest_separator_up_to_the_key(
            steps in vec((0..3, 1..60_u8, 1..30_usize), 0..300)
        ) {
            let mut ranges = Separators::new(0);
            let mut model = BTreeMap::from([(Vec::new(), 0)]);
            for (step, (action, byte, len)) in (1..).zip(steps) {
                let key = vec![byte; len];
                let range = ranges.find(&key);
                let (separator, value) = model.range(..=key.clone()).next_back()
                    .map(|(key, value)| (key.clone(), *value)).expect("the empty one");
                assert_eq!(ranges.separator(range), separator);
                assert!(
                    ranges.values_from(range)
                        .eq(model.range(separator.clone()..).map(|(_, value)| value))
                );
                if action == 0 && !range.is_first() {
                    assert_eq!(ranges.remove(range), value);
                    model.remove(&separator);
                } else if separator < key {
                    ranges.insert_after(range, key.clone().into(), step);
                    model.insert(key, step);
                }
                assert_eq!(Some(ranges.value(ranges.last())), model.values().last());
                assert!(
                    ranges.groups.values.iter().all(|group| group.values.len() <= GROUP_LEN_MAX)
                );
            }
        }
    }
}
