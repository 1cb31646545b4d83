//! A set of fingerprints that expire, which is dense and never needs much work at once.
//!
//! The first 16 bits of a fingerprint choose its list, and each list is in the order of expiry.
//! Even millions of fingerprints make short lists, and unlike a hash table they are never rehashed,
//! have the same order on every node, and can be frozen for a snapshot at no cost.

use std::collections::BTreeMap;
use std::rc::Rc;

use wire::snapshot::Fingerprint;

/// The lists whose fingerprints have the same first 8 bits. Like each list, a group is copied when
/// it changes while a snapshot shares it.
type Group = [Rc<Vec<Fingerprint>>; 256];

#[derive(Default)]
pub(super) struct Fingerprints {
    groups: BTreeMap<u8, Rc<Group>>,
    /// The fingerprints up to this `until_s` have expired. They count as absent until they are
    /// freed, which each node does at its own pace.
    expired_s: u32,
    /// The next group to sweep, while expired fingerprints may remain.
    sweep_at: Option<u8>,
}

/// Returns the spare capacity for a list of `len` fingerprints. Doubling would waste a third.
fn spare(len: usize) -> usize {
    2 + len / 8
}

fn empty_group() -> Rc<Group> {
    let empty = Rc::default();
    Rc::new(std::array::from_fn(|_| Rc::clone(&empty)))
}

impl Fingerprints {
    /// Returns the hash of the request that has used `key`.
    pub(super) fn request_of(&self, key: u64) -> Option<u32> {
        let [group, list, ..] = key.to_be_bytes();
        let list = &self.groups.get(&group)?[usize::from(list)];
        let newest = list.iter().rfind(|kept| kept.key == key)?;
        (self.expired_s < newest.until_s).then_some(newest.request)
    }

    /// Adds a fingerprint, which must not expire before an earlier one.
    pub(super) fn push(&mut self, fingerprint: Fingerprint) {
        let [group, list, ..] = fingerprint.key.to_be_bytes();
        let group = Rc::make_mut(self.groups.entry(group).or_insert_with(empty_group));
        let list = Rc::make_mut(&mut group[usize::from(list)]);
        if list.len() == list.capacity() {
            drop_expired(list, self.expired_s);
            list.reserve_exact(spare(list.len()));
        }
        list.push(fingerprint);
    }

    /// Forgets the fingerprints whose `until_s` is at most `expired_s`.
    pub(super) fn expire(&mut self, expired_s: u32) {
        self.expired_s = expired_s;
        self.sweep_at = Some(0);
    }

    /// Frees the expired fingerprints of one group.
    pub(super) fn free_some(&mut self) {
        let next = self.sweep_at.take().and_then(|at| self.groups.range_mut(at..).next());
        let Some((&number, group)) = next else { return };
        self.sweep_at = number.checked_add(1);
        for list in Rc::make_mut(group) {
            if list.first().is_some_and(|oldest| oldest.until_s <= self.expired_s) {
                let list = Rc::make_mut(list);
                drop_expired(list, self.expired_s);
                list.shrink_to(list.len() + spare(list.len()));
            }
        }
        if group.iter().all(|list| list.is_empty()) {
            self.groups.remove(&number);
        }
    }

    /// Returns the fingerprints as they are now. Later changes do not affect them.
    pub(super) fn frozen(&self) -> impl Iterator<Item = Fingerprint> + use<> {
        let expired_s = self.expired_s;
        self.groups.clone().into_values().flat_map(Rc::unwrap_or_clone).flat_map(move |list| {
            (expired_count(&list, expired_s)..list.len()).map(move |place| list[place])
        })
    }
}

fn expired_count(list: &[Fingerprint], expired_s: u32) -> usize {
    list.partition_point(|kept| kept.until_s <= expired_s)
}

fn drop_expired(list: &mut Vec<Fingerprint>, expired_s: u32) {
    list.drain(..expired_count(list, expired_s));
}
