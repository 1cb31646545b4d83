//! Finds the first claim of a semaphore for which no slot is left, without counting the claims in
//! front of it. This is an index of `Locks`, and adds nothing to snapshots or digests.

use std::collections::{BTreeMap, BTreeSet};

use raft::Index;

/// The claims that ask for a slot, by the name of their lock.
#[derive(Default)]
pub(super) struct Semaphores(BTreeMap<Box<[u8]>, Semaphore>);

/// The tokens of the claims that ask for a slot of one lock. There is at least one.
pub(super) struct Semaphore {
    pub(super) slots: u32,
    /// The lowest tokens, at most one for each slot. They may still wait for a claim of another
    /// kind.
    within: BTreeSet<Index>,
    /// All higher tokens.
    beyond: BTreeSet<Index>,
}

impl Semaphores {
    pub(super) fn get(&self, name: &[u8]) -> Option<&Semaphore> {
        self.0.get(name)
    }

    /// Adds a claim, whose token must be above all others of its lock. The first claim of a lock
    /// sets its number of slots.
    pub(super) fn push(&mut self, name: &[u8], token: Index, slots: u32) {
        let semaphore = self.0.entry(name.into()).or_insert_with(|| Semaphore {
            slots,
            within: BTreeSet::new(),
            beyond: BTreeSet::new(),
        });
        if semaphore.within.len() < semaphore.slots as usize {
            semaphore.within.insert(token);
        } else {
            semaphore.beyond.insert(token);
        }
    }

    /// Removes a claim, if it is here. Its slot goes to the first claim that has none.
    pub(super) fn remove(&mut self, name: &[u8], token: Index) {
        let Some(semaphore) = self.0.get_mut(name) else { return };
        if semaphore.within.remove(&token) {
            semaphore.within.extend(semaphore.beyond.pop_first());
        } else {
            semaphore.beyond.remove(&token);
        }
        if semaphore.within.is_empty() {
            self.0.remove(name);
        }
    }
}

impl Semaphore {
    /// Returns the lowest token, and then the lowest one for which no slot is left, if any.
    pub(super) fn firsts(&self) -> impl Iterator<Item = Index> {
        self.within.first().into_iter().chain(self.beyond.first()).copied()
    }
}
