//! Ranges of keys, and a fast way to find those that contain a key. They may overlap in any way.

use std::cmp::Ordering;
use std::sync::Arc;

use crate::max_tree::MaxTree;
use crate::state::hash::mix;

/// A set of key ranges, stored as the end of each range by its start and id.
#[derive(Default)]
pub(crate) struct Ranges(MaxTree<(Box<[u8]>, u64), End>);

/// The end of a range, excluded.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Key(Arc<[u8]>),
    Never,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Key(end) => key < &**end,
            End::Never => true,
        }
    }
}

impl Ranges {
    /// Adds a range. Its id must be unique, and unpredictable for clients, because it balances the
    /// tree.
    pub(crate) fn insert(&mut self, from: &[u8], to: Option<&[u8]>, id: u64) {
        self.0.insert((from.into(), id), to.map_or(End::Never, |to| End::Key(to.into())), mix(id));
    }

    pub(crate) fn remove(&mut self, from: &[u8], id: u64) {
        self.0.remove(&|(start, other)| (&**start, *other).cmp(&(from, id)));
    }

    /// Calls `found` with the id of every range that contains `key`.
    pub(crate) fn find(&self, key: &[u8], found: &mut impl FnMut(u64)) {
        // Select the ranges that begin at or before the key, and end after it.
        let containing = self.0.select(
            |(from, _)| (**from).cmp(key).max(Ordering::Equal),
            |to| to.is_after(key),
            false,
        );
        for (_, id) in containing {
            found(*id);
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::option;
    use proptest::prelude::*;

    use super::*;

    fn key() -> impl Strategy<Value = Vec<u8>> {
        vec(0..3u8, 0..4)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(256)))]

        #[test]
        fn exactly_the_ranges_with_the_key_are_found(
            steps in vec(
                (key(), option::of(key()), option::of(any::<prop::sample::Index>())), 0..60
            ),
            keys in vec(key(), 1..20),
        ) {
            let mut ranges = Ranges::default();
            let mut all = Vec::new();
            for (id, (from, to, removed)) in (0..).zip(steps) {
                ranges.insert(&from, to.as_deref(), id);
                all.push((from, to, id));
                if let Some(removed) = removed {
                    let (from, _, id) = all.swap_remove(removed.index(all.len()));
                    ranges.remove(&from, id);
                }
            }
            for key in keys {
                let mut found = Vec::new();
                ranges.find(&key, &mut |id| found.push(id));
                found.sort_unstable();
                let has_key = |(from, to, _): &&(Vec<u8>, Option<Vec<u8>>, u64)| *from <= key
                    && to.as_ref().is_none_or(|to| key < *to);
                let mut expected: Vec<u64> =
                    all.iter().filter(has_key).map(|(.., id)| *id).collect();
                expected.sort_unstable();
                prop_assert_eq!(found, expected);
            }
        }
    }
}
