//! Namespaces: parts of the key space, like directories.
//!
//! Key `k` of namespace `users` is stored as `users/k`. So a scan of `users` returns no key of
//! `users2`, but `users/old` lies inside `users`.

use wire::{KeyRecord, RejectedReason};

use crate::request::Range;

const SEPARATOR: u8 = b'/';

/// A prefix for all keys of a client. The default is the whole key space.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Namespace {
    prefix: Vec<u8>,
}

impl Namespace {
    /// Creates the namespace with this name, where a trailing `/` is optional. An empty name stands
    /// for the whole key space.
    pub fn new(name: &str) -> Namespace {
        let mut prefix = name.as_bytes().to_vec();
        if !prefix.is_empty() && !prefix.ends_with(&[SEPARATOR]) {
            prefix.push(SEPARATOR);
        }
        Namespace { prefix }
    }

    /// Returns the prefix of the namespace's keys: its name and a `/`, or nothing for the whole key
    /// space.
    pub fn prefix(&self) -> &[u8] {
        &self.prefix
    }

    /// Returns `key` with the namespace's prefix, as the cluster stores it.
    pub fn key(&self, key: &[u8]) -> Vec<u8> {
        [&self.prefix, key].concat()
    }

    /// Returns `key` with the namespace's prefix, after checking its length.
    ///
    /// # Errors
    /// Fails if `key` is empty, or too long together with the prefix.
    pub fn stored_key(&self, key: &[u8]) -> Result<Vec<u8>, RejectedReason> {
        let stored = self.key(key);
        wire::validate_key(key).and_then(|()| wire::validate_key(&stored))?;
        Ok(stored)
    }

    /// Returns the range of stored keys that `range` stands for within the namespace.
    pub fn range(&self, range: Range) -> Range {
        let to = match &range.to {
            Some(to) => Some(self.key(to)),
            None => Range::prefix(&*self.prefix).to,
        };
        Range { from: self.key(&range.from), to, ..range }
    }

    /// Removes the prefix from the keys that a scan returned.
    ///
    /// # Panics
    /// May panic if a key lacks the prefix.
    pub fn strip(&self, items: &mut [KeyRecord]) {
        for item in items {
            debug_assert!(item.key.starts_with(&self.prefix), "a scan stays within its range");
            item.key.drain(..self.prefix.len());
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn contains(range: &Range, key: &[u8]) -> bool {
        *range.from <= *key && range.to.as_ref().is_none_or(|to| key < &to[..])
    }

    #[test]
    fn the_empty_namespace_leaves_keys_and_ranges_unchanged() {
        let none = Namespace::new("");
        assert_eq!(none, Namespace::default());
        assert_eq!(
            (none.key(b"k"), none.range(Range::default()), none.prefix()),
            (b"k".to_vec(), Range::default(), &b""[..])
        );
    }

    #[test]
    fn a_trailing_slash_in_a_namespace_changes_nothing() {
        assert_eq!(Namespace::new("users/"), Namespace::new("users"));
        assert_eq!(Namespace::new("users").key(b"k"), b"users/k");
    }

    proptest! {
        #[test]
        fn a_range_holds_the_keys_of_its_own_namespace_and_no_others(
            names in proptest::array::uniform2("[a/\u{7f}\u{ff}]{0,3}"),
            key in proptest::collection::vec(
                prop_oneof![Just(0), Just(b'a'), Just(b'/'), Just(0xff)], 0..4
            ),
            from in proptest::collection::vec(prop_oneof![Just(0), Just(b'a'), Just(0xff)], 0..3),
            to in proptest::option::of(
                proptest::collection::vec(prop_oneof![Just(0), Just(b'a'), Just(0xff)], 0..3)
            ),
        ) {
            let folder = format!("{}/", names[0].strip_suffix('/').unwrap_or(&names[0]));
            let is_default = names[0].is_empty();
            let [one, other] = names.map(|name| Namespace::new(&name));
            let range = Range { from, to, ..Range::default() };
            let stored = other.key(&key);
            let is_inside = is_default || stored.starts_with(folder.as_bytes());
            prop_assert!(is_inside || !contains(&one.range(range.clone()), &stored));
            prop_assert_eq!(
                contains(&one.range(range.clone()), &one.key(&key)), contains(&range, &key)
            );
            let mut items = [KeyRecord::default()];
            items[0].key = one.key(&key);
            one.strip(&mut items);
            prop_assert_eq!(&items[0].key, &key);
        }
    }
}
