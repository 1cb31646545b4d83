//! Named locks, a part of the replicated state. A lock is the queue of its claims, in the order of
//! the log. A claim is exclusive, shared, or asks for one of the slots of a semaphore. The first
//! one holds the lock. Unless that is exclusive, so do the claims of its kind that follow directly,
//! as far as the slots reach. So no claim is overtaken, and a later holder has a higher token.
//!
//! The claims of caches are here, too. They never wait: a claim of keys that others have claimed
//! has no effect.

use std::collections::BTreeSet;
use std::ops::Bound::{Excluded, Unbounded};
use std::rc::Rc;

use crc32c::crc32c;
use raft::Index;
use wire::snapshot::SavedClaim;
use wire::{ClaimDetails, ClaimState, Holder, LeaseId};

use crate::state::caches::Caches;
use crate::state::hash::{mix, mix_name};
use crate::state::semaphores::{Semaphore, Semaphores};
use crate::state::snapshot::{Table, encoded};

/// The memory that is counted for each claim (a place in a lock's queue, or a prefix reserved for a
/// cache), besides its value and two copies of its lock's name.
const CLAIM_BYTES: u64 = 192;
/// The extra memory that is counted for a claim of a semaphore, which may be the only one of its
/// entry in `Semaphores`.
const SLOT_BYTES: u64 = 192;

/// A token above all real ones, which stands for the first waiter of a lock that has none.
const NO_WAITER: Index = Index(u64::MAX);

/// Identifies a claim (a place in a lock's queue, or a prefix reserved for a cache) by the name of
/// its lock and its token, which is the log index at which it was made.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct ClaimId {
    pub(crate) name: Box<[u8]>,
    pub(crate) token: Index,
}

impl ClaimId {
    pub(crate) fn new(name: &[u8], token: Index) -> ClaimId {
        ClaimId { name: name.into(), token }
    }
}

#[derive(Default)]
pub(crate) struct Locks {
    claims: Table<ClaimId, Claim>,
    /// The clients' places in lock queues, holding or waiting, that ask for exclusive access.
    exclusive: BTreeSet<ClaimId>,
    /// The clients' places in lock queues, holding or waiting, that ask for shared access. Many
    /// caches may have the same name, so `claims` is not searched for them.
    shared: BTreeSet<ClaimId>,
    semaphores: Semaphores,
    /// The claims (places in lock queues, or prefixes reserved for caches) that belong to each
    /// lease.
    by_lease: BTreeSet<(LeaseId, ClaimId)>,
    data_bytes: u64,
    pub(crate) caches: Caches,
    digest: u64,
    /// The claims (places in lock queues, or prefixes reserved for caches) that have acquired their
    /// lock or were released since the last `take_changed`.
    changed: Vec<ClaimId>,
}

#[derive(Clone)]
struct Claim {
    holder: Rc<Holder>,
    token: Index,
    lease: LeaseId,
    shared: bool,
    /// Whether this claim reserves a key prefix for a client's cache, instead of a lock.
    cache: bool,
    details: Rc<ClaimDetails>,
}

/// A client's place in a lock's queue, as `Locks::list` returns it.
pub(crate) struct Listed<'a> {
    pub(crate) name: &'a [u8],
    pub(crate) token: Index,
    pub(crate) lease: LeaseId,
    pub(crate) shared: bool,
    pub(crate) held: bool,
    pub(crate) cache: bool,
    pub(crate) details: &'a ClaimDetails,
}

impl Locks {
    /// Adds a client to the queue of the lock `name`, in the place `token`. Returns whether it
    /// holds the lock at once. The caller has checked [`Locks::other_slots`].
    pub(crate) fn claim(
        &mut self,
        name: &[u8],
        token: Index,
        lease: LeaseId,
        shared: bool,
        details: ClaimDetails,
    ) -> bool {
        let details = Rc::new(details);
        let id = ClaimId::new(name, token);
        self.insert(
            id.clone(),
            Claim { token, lease, shared, cache: false, details, holder: Rc::default() },
        );
        self.state(&id) == ClaimState::Held
    }

    /// Returns the number of slots of the semaphore `name`, if a new claim asks for another number.
    pub(crate) fn other_slots(&self, name: &[u8], asked: Option<u32>) -> Option<u32> {
        let asked = asked?;
        Some(self.semaphores.get(name)?.slots).filter(|slots| *slots != asked)
    }

    /// Adds a claim to the table, all indexes and the digest. It must be the last of its lock.
    fn insert(&mut self, id: ClaimId, claim: Claim) {
        let ClaimId { name, token } = &id;
        self.digest = self.digest.wrapping_add(claim_digest(name, &claim));
        self.data_bytes += claim_bytes(name, claim.details.slots, &claim.details.value);
        self.by_lease.insert((claim.lease, id.clone()));
        if claim.cache {
            self.caches.insert(name, *token, claim.shared, &claim.holder.user);
        } else if let Some(slots) = claim.details.slots {
            self.semaphores.push(name, *token, slots);
        } else if claim.shared {
            self.shared.insert(id.clone());
        } else {
            self.exclusive.insert(id.clone());
        }
        self.claims.insert(id, claim);
    }

    /// Reserves a key prefix for a client's cache, with the lease that was granted at the index
    /// `token`.
    pub(crate) fn claim_cache(&mut self, prefix: &[u8], token: Index, shared: bool) {
        self.insert(
            ClaimId::new(prefix, token),
            Claim {
                token,
                lease: LeaseId::granted_at(token),
                shared,
                cache: true,
                details: Rc::default(),
                holder: Rc::default(),
            },
        );
    }

    /// Returns the id of the reservation of a key prefix that a client's cache has made under this
    /// token.
    pub(crate) fn cache(&self, token: Index) -> Option<ClaimId> {
        Some(ClaimId::new(self.caches.prefix(token)?, token))
    }

    /// Records which user and host own a claim (a place in a lock's queue, or a prefix reserved for
    /// a cache) that was just made, if it exists.
    pub(crate) fn set_holder(&mut self, id: ClaimId, holder: &Rc<Holder>) {
        if let Some(claim) = self.take(&id) {
            self.insert(id, Claim { holder: Rc::clone(holder), ..claim });
        }
    }

    pub(crate) fn holder(&self, id: &ClaimId) -> Option<&Holder> {
        Some(&self.claims.get(id)?.holder)
    }

    pub(crate) fn details(&self, id: &ClaimId) -> Option<&ClaimDetails> {
        Some(&self.claims.get(id)?.details)
    }

    /// Removes a claim (a place in a lock's queue, or a prefix reserved for a cache) from the
    /// table, all indexes and the digest, and returns it.
    fn take(&mut self, id: &ClaimId) -> Option<Claim> {
        let ClaimId { name, token } = id;
        let claim = self.claims.remove(id)?;
        self.digest = self.digest.wrapping_sub(claim_digest(name, &claim));
        self.data_bytes -= claim_bytes(name, claim.details.slots, &claim.details.value);
        self.by_lease.remove(&(claim.lease, id.clone()));
        self.exclusive.remove(id);
        self.shared.remove(id);
        self.semaphores.remove(name, *token);
        self.caches.remove(*token, &claim.holder.user);
        Some(claim)
    }

    pub(crate) fn is_cache(&self, id: &ClaimId) -> bool {
        self.claims.get(id).is_some_and(|claim| claim.cache)
    }

    /// Releases a claim (a place in a lock's queue, or a prefix reserved for a cache), and returns
    /// its lease, or `None` if the claim does not exist. The claims that acquire the lock as a
    /// result are added to `changed`.
    pub(crate) fn remove(&mut self, id: &ClaimId) -> Option<LeaseId> {
        let ClaimId { name, .. } = id;
        let waited_from = self.first_waiter(name);
        let claim = self.take(id)?;
        self.changed.push(id.clone());
        let waits_from = self.first_waiter(name);
        if waited_from < waits_from {
            let between = ClaimId::new(name, waited_from)..ClaimId::new(name, waits_from);
            let held = self.claims.range(between).filter(|(_, other)| !other.cache);
            self.changed.extend(held.map(|(id, _)| id.clone()));
        }
        Some(claim.lease)
    }

    pub(crate) fn state(&self, id: &ClaimId) -> ClaimState {
        let Some(claim) = self.claims.get(id) else { return ClaimState::Ended };
        let is_held = claim.cache || id.token < self.first_waiter(&id.name);
        if is_held { ClaimState::Held } else { ClaimState::Waiting }
    }

    /// Returns the token of the first claim that waits for the lock `name`, or `NO_WAITER`. All
    /// claims in front of it hold the lock.
    ///
    /// Only five claims can be the first in the queue or the first that waits: the first two
    /// exclusive ones, the first shared one, the first of the semaphore, and its first without a
    /// slot. No two of them can hold the lock together, so the second in the queue is the answer.
    fn first_waiter(&self, name: &[u8]) -> Index {
        let from = ClaimId::new(name, Index(0));
        let token = |id: &ClaimId| (*id.name == *name).then_some(id.token);
        let exclusive = self.exclusive.range(&from..).take(2).map_while(token);
        let shared = self.shared.range(&from..).take(1).map_while(token);
        let slots = self.semaphores.get(name).into_iter().flat_map(Semaphore::firsts);
        let mut tokens = [NO_WAITER; 5];
        for (place, token) in tokens.iter_mut().zip(exclusive.chain(shared).chain(slots)) {
            *place = token;
        }
        tokens.sort_unstable();
        tokens[1]
    }

    /// Returns the first lock name, starting at `from`, that is held or awaited under this lease.
    pub(crate) fn next_lock(&self, lease: LeaseId, from: &[u8]) -> Option<&[u8]> {
        let first = self.by_lease.range((lease, ClaimId::new(from, Index(0)))..).next();
        first.filter(|(of, _)| *of == lease).map(|(_, ClaimId { name, .. })| &**name)
    }

    /// Returns the first claim (a place in a lock's queue, or a prefix reserved for a cache) that
    /// belongs to the lease.
    pub(crate) fn first_of(&self, lease: LeaseId) -> Option<ClaimId> {
        let (of, id) = self.by_lease.range((lease, ClaimId::default())..).next()?;
        (*of == lease).then(|| id.clone())
    }

    /// Returns the claims (places in lock queues, or prefixes reserved for caches) that have
    /// acquired their lock or were released since the last call.
    pub(crate) fn take_changed(&mut self) -> Vec<ClaimId> {
        std::mem::take(&mut self.changed)
    }

    /// Returns the claims (places in lock queues, or prefixes reserved for caches) that follow
    /// `after`, sorted by lock name and then by token.
    pub(crate) fn list(&self, after: ClaimId) -> impl Iterator<Item = Listed<'_>> {
        self.claims.range((Excluded(after), Unbounded)).map(|(id, claim)| {
            let ClaimId { name, token } = id;
            let held = self.state(id) == ClaimState::Held;
            Listed {
                name,
                token: *token,
                lease: claim.lease,
                shared: claim.shared,
                held,
                cache: claim.cache,
                details: &claim.details,
            }
        })
    }

    // Snapshots.

    /// Adds a claim (a place in a lock's queue, or a prefix reserved for a cache) from a snapshot.
    /// Returns false if it does not sort after the last one, or has slots that no valid claim has.
    pub(crate) fn restore(&mut self, saved: &SavedClaim<'_>) -> bool {
        let id = ClaimId::new(saved.name, saved.token);
        let slots = saved.details.slots;
        let is_valid = self.claims.get_max().is_none_or(|(last, _)| *last < id)
            && slots != Some(0)
            && self.other_slots(saved.name, slots).is_none();
        if is_valid {
            self.insert(
                id,
                Claim {
                    token: saved.token,
                    lease: saved.lease,
                    shared: saved.shared,
                    cache: saved.cache,
                    details: Rc::new(saved.details.clone()),
                    holder: Rc::new(saved.holder.clone()),
                },
            );
        }
        is_valid
    }

    /// Returns the encoded snapshot records of the claims (places in lock queues, or prefixes
    /// reserved for caches) as they are now. Later changes do not affect them.
    pub(crate) fn records(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        self.claims.clone().into_iter().map(|(ClaimId { name, .. }, claim)| {
            let Claim { token, lease, shared, cache, .. } = claim;
            let name = &*name;
            let holder = Holder::clone(&claim.holder);
            let details = ClaimDetails::clone(&claim.details);
            let saved = SavedClaim { token, lease, shared, cache, name, details, holder };
            encoded(|out| saved.encode(out))
        })
    }

    /// Returns the number of lock claims, held or waiting.
    pub(crate) fn lock_claim_count(&self) -> u64 {
        (self.claims.len() - self.caches.count()) as u64
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.claims.is_empty()
    }

    /// Returns the memory that is counted for the claims (places in lock queues, or prefixes
    /// reserved for caches), which is the same on all nodes.
    pub(crate) fn data_bytes(&self) -> u64 {
        self.data_bytes
    }

    /// Returns a hash of all claims (places in lock queues, or prefixes reserved for caches), or 0
    /// if there are none.
    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }
}

/// Returns the memory that is counted for a claim of the lock `name`.
pub(super) fn claim_bytes(name: &[u8], slots: Option<u32>, value: &[u8]) -> u64 {
    CLAIM_BYTES + slots.map_or(0, |_| SLOT_BYTES) + (2 * name.len() + value.len()) as u64
}

fn claim_digest(name: &[u8], claim: &Claim) -> u64 {
    let parts = [
        name.len() as u64,
        claim.token.0,
        claim.lease.0.get(),
        claim.shared.into(),
        claim.cache.into(),
    ];
    // A claim without details has the digest that it had before level 7.
    let ClaimDetails { slots, value } = &*claim.details;
    let details = (*claim.details != ClaimDetails::default())
        .then(|| [slots.unwrap_or(0).into(), value.len() as u64, crc32c(value).into()]);
    parts
        .into_iter()
        .chain(details.into_iter().flatten())
        .fold(mix_name(mix(crc32c(name).into()), &claim.holder.user), |digest, part| {
            mix(digest ^ part)
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Index = Index(1);

    fn id(token: u64) -> ClaimId {
        ClaimId::new(b"lock", Index(token))
    }

    /// Returns a table with these claims of one lock, each given by its token and whether it is
    /// shared.
    fn locks(claims: &[(u64, bool)]) -> Locks {
        let mut locks = Locks::default();
        for (token, shared) in claims {
            locks.claim(
                b"lock",
                Index(*token),
                LeaseId::granted_at(LEASE),
                *shared,
                ClaimDetails::default(),
            );
        }
        locks
    }

    fn held(locks: &Locks) -> Vec<u64> {
        locks
            .list(ClaimId::default())
            .filter(|claim| claim.held)
            .map(|claim| claim.token.0)
            .collect()
    }

    /// Releases a claim, and returns the tokens of the claims that acquire the lock as a result.
    fn remove(locks: &mut Locks, token: u64) -> Vec<u64> {
        assert_eq!(locks.remove(&id(token)), Some(LeaseId::granted_at(LEASE)));
        let changed = locks.take_changed();
        assert_eq!(changed[0], id(token));
        changed[1..].iter().map(|id| id.token.0).collect()
    }

    #[test]
    fn one_client_holds_a_lock_and_the_next_gets_it_in_the_order_of_the_log() {
        let mut locks = locks(&[(3, false), (5, false), (7, false)]);
        assert_eq!(held(&locks), [3]);
        assert_eq!(remove(&mut locks, 5), [0; 0], "it has only waited");
        assert_eq!(remove(&mut locks, 3), [7]);
        assert_eq!(held(&locks), [7]);
        assert_eq!((locks.remove(&id(3)), locks.state(&id(3))), (None, ClaimState::Ended));
        assert_eq!(remove(&mut locks, 7), [0; 0]);
        assert_eq!(
            (locks.digest(), locks.data_bytes(), locks.by_lease.len(), locks.exclusive.len()),
            (0, 0, 0, 0)
        );
    }

    #[test]
    fn shared_claims_hold_a_lock_together_and_do_not_overtake_a_waiting_exclusive_claim() {
        let mut locks =
            locks(&[(1, true), (2, true), (3, false), (4, true), (5, true), (6, false)]);
        assert_eq!(held(&locks), [1, 2]);
        assert_eq!(remove(&mut locks, 1), [0; 0]);
        assert_eq!(remove(&mut locks, 2), [3]);
        assert_eq!(remove(&mut locks, 3), [4, 5]);
        assert_eq!(held(&locks), [4, 5]);
    }

    #[test]
    fn shared_claims_get_the_lock_when_the_exclusive_claim_before_them_is_released() {
        let mut locks = locks(&[(1, true), (2, false), (3, true), (4, true)]);
        assert_eq!(remove(&mut locks, 2), [3, 4]);
        assert_eq!(held(&locks), [1, 3, 4]);
    }

    /// Adds a claim of a slot, and returns whether it holds the lock at once.
    fn claim_slot(locks: &mut Locks, token: u64, slots: u32) -> bool {
        let details = ClaimDetails { slots: Some(slots), value: Vec::new() };
        locks.claim(b"lock", Index(token), LeaseId::granted_at(LEASE), false, details)
    }

    #[test]
    fn a_semaphore_has_as_many_holders_as_slots_and_hands_each_slot_to_the_first_waiter() {
        let mut locks = Locks::default();
        let at_once = [1, 2, 3, 4, 5].map(|token| claim_slot(&mut locks, token, 2));
        assert_eq!(at_once, [true, true, false, false, false]);
        assert_eq!(remove(&mut locks, 3), [0; 0], "it has only waited");
        assert_eq!(remove(&mut locks, 2), [4]);
        assert_eq!(held(&locks), [1, 4]);
        assert_eq!(remove(&mut locks, 1), [5]);
        assert_eq!(locks.other_slots(b"lock", Some(3)), Some(2));
        assert_eq!([Some(2), None].map(|asked| locks.other_slots(b"lock", asked)), [None; 2]);
        remove(&mut locks, 4);
        remove(&mut locks, 5);
        assert_eq!(locks.other_slots(b"lock", Some(3)), None, "the number ends with its claims");
        assert_eq!((locks.digest(), locks.data_bytes()), (0, 0));
    }

    /// Tries every queue of five claims that are exclusive (0), shared (1) or ask for one of two
    /// slots (2), and the release of each claim in it.
    #[test]
    fn claims_of_different_kinds_exclude_each_other_and_all_new_holders_are_reported() {
        const LEN: u32 = 5;
        let holders = |queue: &[(u64, u32)]| {
            let (_, first) = queue[0];
            let count_max = [1, usize::MAX, 2][first as usize];
            let same = queue.iter().take_while(|(_, kind)| *kind == first).take(count_max);
            Vec::from_iter(same.map(|(token, _)| *token))
        };
        for digits in 0..3_u32.pow(LEN) {
            let claim = |place| (u64::from(place) + 1, digits / 3_u32.pow(place) % 3);
            let queue = Vec::from_iter((0..LEN).map(claim));
            for released in 0..queue.len() {
                let mut locks = Locks::default();
                for &(token, kind) in &queue {
                    let details = ClaimDetails { slots: (kind == 2).then_some(2), value: vec![] };
                    let lease = LeaseId::granted_at(LEASE);
                    locks.claim(b"lock", Index(token), lease, kind == 1, details);
                }
                let before = holders(&queue);
                assert_eq!(held(&locks), before, "{queue:?}");
                let mut rest = queue.clone();
                let (token, _) = rest.remove(released);
                let mut new = holders(&rest);
                new.retain(|token| !before.contains(token));
                assert_eq!(remove(&mut locks, token), new, "{queue:?} without {token}");
                assert_eq!(held(&locks), holders(&rest), "{queue:?} without {token}");
            }
        }
    }

    #[test]
    fn the_slots_and_the_value_of_a_claim_count_in_memory_and_in_the_digest() {
        let measure = |slots, value: &[u8]| {
            let mut locks = Locks::default();
            let details = ClaimDetails { slots, value: value.to_vec() };
            locks.claim(b"lock", Index(1), LeaseId::granted_at(LEASE), false, details);
            (locks.data_bytes() - CLAIM_BYTES - 8, locks.digest())
        };
        let all = [
            measure(None, b""),
            measure(None, b"abc"),
            measure(None, b"abd"),
            measure(Some(1), b""),
            measure(Some(2), b""),
        ];
        assert_eq!(all.map(|(bytes, _)| bytes), [0, 3, 3, SLOT_BYTES, SLOT_BYTES]);
        assert_eq!(BTreeSet::from(all.map(|(_, digest)| digest)).len(), all.len());
    }

    #[test]
    fn locks_with_other_names_are_independent() {
        let mut locks = locks(&[(1, false)]);
        let lease = LeaseId::granted_at(LEASE);
        assert!(locks.claim(b"loc", Index(2), lease, false, ClaimDetails::default()));
        assert!(locks.claim(b"lock2", Index(3), lease, false, ClaimDetails::default()));
        assert_eq!(
            locks
                .list(ClaimId::new(b"lock", Index(0)))
                .map(|claim| claim.token.0)
                .collect::<Vec<_>>(),
            [1, 3]
        );
        assert_eq!(remove(&mut locks, 1), [0; 0]);
    }
}
