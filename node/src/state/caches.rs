//! An index of the key prefixes that clients have claimed for their caches. It finds the claims
//! that conflict with a write, in a time that grows only with the write and the claims found.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Included, Unbounded};

use raft::Index;
use wire::{Compare, Condition, DecodedOp, LeaseOp, LockOp, Op, Step, prefixes_of};

use super::map::key::KeyRange;

/// The tokens of the client caches that have reserved one key prefix. They are all shared, or there
/// is only one.
#[derive(Default)]
struct Claims {
    tokens: BTreeSet<Index>,
    shared: bool,
}

#[derive(Default)]
pub(crate) struct Caches {
    by_prefix: BTreeMap<Box<[u8]>, Claims>,
    /// The key prefix that each client cache has reserved, by the token of the reservation.
    prefixes: BTreeMap<Index, Box<[u8]>>,
    /// The number of cache claims (key prefixes that clients have reserved for caching) of each
    /// user.
    counts: BTreeMap<String, usize>,
}

impl Caches {
    pub(crate) fn insert(&mut self, prefix: &[u8], token: Index, shared: bool, user: &str) {
        let claims = self.by_prefix.entry(prefix.into()).or_default();
        claims.tokens.insert(token);
        claims.shared = shared;
        self.prefixes.insert(token, prefix.into());
        *self.counts.entry(user.to_owned()).or_default() += 1;
    }

    pub(crate) fn remove(&mut self, token: Index, user: &str) {
        let Some(prefix) = self.prefixes.remove(&token) else { return };
        if let Some(claims) = self.by_prefix.get_mut(&prefix) {
            claims.tokens.remove(&token);
            if claims.tokens.is_empty() {
                self.by_prefix.remove(&prefix);
            }
        }
        if let Some((user, count @ 2..)) = self.counts.remove_entry(user) {
            self.counts.insert(user, count - 1);
        }
    }

    pub(crate) fn count(&self) -> usize {
        self.prefixes.len()
    }

    pub(crate) fn count_of(&self, user: &str) -> usize {
        self.counts.get(user).copied().unwrap_or(0)
    }

    pub(crate) fn prefix(&self, token: Index) -> Option<&[u8]> {
        self.prefixes.get(&token).map(|prefix| &**prefix)
    }

    /// Returns the tokens of the cache claims (key prefixes that clients have reserved for caching)
    /// that conflict with `op`, each once.
    ///
    /// A write conflicts with the claims that cover its keys, except the claims that it checks with
    /// `Condition::Locked`. A new cache claim conflicts with overlapping claims unless both are
    /// shared. Revoking the lease of a cache conflicts with that cache's claim.
    pub(crate) fn conflicting_claims(&self, op: &DecodedOp<'_>) -> Vec<Index> {
        if self.prefixes.is_empty() {
            return Vec::new();
        }
        let mut found = BTreeMap::new();
        let mut checked = BTreeSet::new();
        match op.op() {
            Op::Lock(LockOp::Cache { prefix, shared, .. }) => found
                .extend(self.overlapping(prefix).filter(|(_, claims)| !(*shared && claims.shared))),
            Op::Lease(LeaseOp::Revoke { lease }) => {
                return Vec::from_iter(
                    Some(Index(lease.0.get())).filter(|token| self.prefixes.contains_key(token)),
                );
            }
            _ if let Some(txn) = op.txn() => {
                // Keys with a common prefix share the search from there on.
                let searched = RefCell::new(BTreeSet::new());
                let mut ranges = Vec::new();
                for step in txn.all_steps() {
                    let key = match *step {
                        Step::DeleteRange { from, to } => {
                            ranges.push(KeyRange { from, to });
                            from
                        }
                        _ if let Some(key) = step.key() => key,
                        _ => continue,
                    };
                    found.extend(prefixes_of(key, |start| {
                        searched
                            .borrow_mut()
                            .insert(&key[..start.len()])
                            .then(|| self.floor(start))?
                    }));
                }
                found.extend(self.beginning_within(ranges));
                // A check exempts a claim only if there is no `otherwise` list, because that list
                // would write even if the check fails.
                let checks = txn.compares.iter().filter(|_| txn.otherwise.is_empty());
                checked.extend(checks.filter_map(|compare| match *compare {
                    Compare::Key { key, condition: Condition::Locked(token) }
                        if self.prefix(token) == Some(key) =>
                    {
                        Some(token)
                    }
                    _ => None,
                }));
            }
            op => found.extend(op.key().into_iter().flat_map(|key| self.of_key(key))),
        }
        found
            .values()
            .flat_map(|claims| &claims.tokens)
            .filter(|token| !checked.contains(*token))
            .copied()
            .collect()
    }

    /// Returns the cache claims (key prefixes that clients have reserved for caching) whose prefix
    /// lies in one of the ranges, after its start. Each claim is visited once, even if ranges
    /// overlap.
    fn beginning_within(&self, mut ranges: Vec<KeyRange<'_>>) -> Vec<(&[u8], &Claims)> {
        ranges.sort_by_key(|range| range.from);
        let mut found: Vec<(&[u8], &Claims)> = Vec::new();
        for range in ranges {
            let after = found.last().map_or(range.from, |(last, _)| range.from.max(last));
            let later = self.by_prefix.range::<[u8], _>((Excluded(after), Unbounded));
            found.extend(
                later
                    .map(|(prefix, claims)| (&**prefix, claims))
                    .take_while(|(prefix, _)| range.contains(prefix)),
            );
        }
        found
    }

    /// Returns the greatest prefix reserved for client caches that does not sort after `key`, with
    /// its reservations.
    fn floor(&self, key: &[u8]) -> Option<(&[u8], &Claims)> {
        self.by_prefix
            .range::<[u8], _>((Unbounded, Included(key)))
            .next_back()
            .map(|(prefix, claims)| (&**prefix, claims))
    }

    /// Returns the cache claims (key prefixes that clients have reserved for caching) whose prefix
    /// covers `key`.
    fn of_key<'a>(&'a self, key: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Claims)> {
        prefixes_of(key, |start| self.floor(start))
    }

    /// Returns the cache claims (key prefixes that clients have reserved for caching) that cover at
    /// least one key that begins with `prefix`.
    fn overlapping<'a>(&'a self, prefix: &[u8]) -> impl Iterator<Item = (&'a [u8], &'a Claims)> {
        let later = self
            .by_prefix
            .range::<[u8], _>((Excluded(prefix), Unbounded))
            .map(|(prefix, claims)| (&**prefix, claims));
        self.of_key(prefix).chain(later.take_while(move |(longer, _)| longer.starts_with(prefix)))
    }
}
