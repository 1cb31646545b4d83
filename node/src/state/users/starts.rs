//! Since when a user has had roles for which keys. That decides how much of their past it may read.

use std::collections::BTreeMap;
use std::ops::Bound;

use raft::Index;
use wire::{Grant, Role, User};

use super::GRANT_BYTES;
use crate::state::map::key::KeyRange;

/// The bytes that one user's starts may take for prefixes whose own roles were revoked in favour of
/// wider ones. It decides the outcome of commands, so it must never change.
const WIDENED_BYTES_MAX: usize = 8 << 10;

/// The *starts* of one user's roles, by prefix. A start is the log position of the last change of
/// any key before the user got a role for the prefix, which it has had without a break since then.
///
/// The prefix of each role has a start, which is never later than those of shorter prefixes.
#[derive(Default)]
pub(super) struct RoleStarts(BTreeMap<Vec<u8>, Index>);

impl RoleStarts {
    /// Returns the earliest start that applies to all keys of `range`.
    pub(super) fn of(&self, range: KeyRange<'_>) -> Option<Index> {
        let covers = |prefix: &[u8]| {
            wire::prefix_end(prefix).is_none_or(|end| range.to.is_some_and(|to| *to <= *end))
        };
        self.above(range.from).find(|(prefix, _)| covers(prefix)).map(|(_, start)| start)
    }

    /// Returns the starts of all prefixes of `key`, the longest and so the earliest first.
    fn above(&self, key: &[u8]) -> impl Iterator<Item = (&[u8], Index)> {
        wire::prefixes_of(key, |key| {
            let up_to = (Bound::Unbounded, Bound::Included(key));
            let (prefix, start) = self.0.range::<[u8], _>(up_to).next_back()?;
            Some((&prefix[..], *start))
        })
    }

    /// Adds the start of a new role. It is `revision`, unless the user may read those keys already.
    pub(super) fn add(&mut self, prefix: &[u8], revision: Index) {
        let start = self.above(prefix).next().map_or(revision, |(_, start)| start);
        self.0.insert(prefix.to_vec(), start);
    }

    /// Drops the starts of the prefixes that `user` may no longer read.
    pub(super) fn keep_those_of(&mut self, user: &User) {
        let mut widened_bytes = 0;
        self.0.retain(|prefix, _| {
            let has = |role| user.grants.binary_search(&Grant { role, prefix: prefix.clone() });
            if Role::ALL.into_iter().any(|role| has(role).is_ok()) {
                return true;
            }
            if !user.may(Role::Read, prefix) {
                return false;
            }
            // Beyond the limit, the later start of the wider role applies.
            widened_bytes += GRANT_BYTES + prefix.len();
            widened_bytes <= WIDENED_BYTES_MAX
        });
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (&[u8], Index)> {
        self.0.iter().map(|(prefix, start)| (&prefix[..], *start))
    }

    /// Adds a start from a snapshot.
    pub(super) fn restore(&mut self, prefix: &[u8], start: Index) {
        self.0.insert(prefix.to_vec(), start);
    }
}
