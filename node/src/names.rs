//! Decides when the host names of peers are looked up, and keeps the results. The caller makes the
//! lookups.
//!
//! A name server can hang for one name and answer for the others, for example when it went down
//! with that member's site. So no name waits for another, and no dial waits for a lookup if the
//! name has ever had an address.

use std::collections::{BTreeMap, BTreeSet};

use crate::limits::LOOKUPS_MAX;

/// The last good address of each name, and the lookups that are running. `A` is an address.
#[derive(Debug)]
pub struct Names<A> {
    addresses: BTreeMap<String, A>,
    running: BTreeSet<String>,
}

impl<A> Default for Names<A> {
    fn default() -> Names<A> {
        Names { addresses: BTreeMap::new(), running: BTreeSet::new() }
    }
}

impl<A: Clone> Names<A> {
    /// Returns whether to start a lookup of this name, which must end with `looked_up`. Call it at
    /// each dial, since a peer that has to be dialled may have moved.
    pub fn begin_lookup(&mut self, name: &str) -> bool {
        self.running.len() < LOOKUPS_MAX && self.running.insert(name.to_owned())
    }

    /// Stores the result of a DNS lookup, where `found` is `None` after a failure. Returns whether
    /// this is the name's first address, so that waiting dials should start now. A changed address
    /// must not hurry them, because DNS records may rotate.
    pub fn looked_up(&mut self, name: &str, found: Option<A>) -> bool {
        self.running.remove(name);
        let Some(address) = found else { return false };
        self.addresses.insert(name.to_owned(), address).is_none()
    }

    /// The address to dial. `None`: no lookup of this name has succeeded yet.
    pub fn address(&self, name: &str) -> Option<A> {
        self.addresses.get(name).cloned()
    }

    /// Forgets the addresses of names that no member has any more.
    pub fn retain(&mut self, is_used: impl Fn(&str) -> bool) {
        self.addresses.retain(|name, _| is_used(name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_address_until_a_lookup_finds_another() {
        let mut names = Names::default();
        for (found, is_first, address) in
            [(Some(1), true, 1), (None, false, 1), (Some(1), false, 1), (Some(2), false, 2)]
        {
            assert!(names.begin_lookup("db1"));
            assert_eq!(names.looked_up("db1", found), is_first);
            assert_eq!(names.address("db1"), Some(address));
        }
    }

    #[test]
    fn concurrent_dns_lookups_are_limited_to_one_per_name_and_to_a_total() {
        let mut names = Names::<u8>::default();
        assert!(names.begin_lookup("db"));
        assert!(!names.begin_lookup("db"));
        let others = (0..1_000).filter(|number| names.begin_lookup(&format!("db{number}")));
        assert_eq!(others.count(), LOOKUPS_MAX - 1);
    }
}
