//! A model of the leases and locks after each entry, computed from the log alone and without the
//! server's code.

use std::collections::BTreeMap;

use raft::Index;
use wire::limits::ENDED_PER_ENTRY_MAX;
use wire::{
    ClaimDetails, Compare, Condition, KeyLease, LeaseId, LeaseOp, LeaseStatus, LockClaim, LockOp,
    NewClaim, NewLease, Op,
};

use crate::report::failure::must;

/// The expected leases at one log position, with the keys, lock requests and client caches that
/// depend on them.
#[derive(Clone, PartialEq, Eq, Default)]
pub(crate) struct Leases {
    known: BTreeMap<LeaseId, Lease>,
    /// The lease of each key that has one.
    pub(crate) keys: BTreeMap<Vec<u8>, LeaseId>,
    /// The places in lock queues and the prefixes reserved by client caches, keyed by lock name or
    /// prefix, and by fencing token.
    claims: BTreeMap<(Vec<u8>, Index), Claim>,
    /// The leases with which recoveries from a lost majority keep locks from being granted, oldest
    /// first.
    recoveries: Vec<LeaseId>,
}

/// A client's place in the queue of a lock, or a client cache's reservation of a key prefix.
#[derive(Clone, PartialEq, Eq)]
struct Claim {
    lease: LeaseId,
    shared: bool,
    cache: bool,
    details: ClaimDetails,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Lease {
    ttl_ms: u64,
    end_ms: u64,
    grant: Grant,
}

/// How a lease came to exist.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Grant {
    /// A request granted the lease alone, so it lasts until it expires or is revoked.
    Explicit,
    /// A write granted the lease for its own keys, lock or cache, so it is removed with the last of
    /// them.
    Implicit,
}

impl Leases {
    /// Returns the leases whose TTL ran out before `time_ms`, and which no longer exist in `after`.
    pub(crate) fn expired<'a>(
        &'a self,
        after: &'a Leases,
        time_ms: u64,
    ) -> impl Iterator<Item = LeaseId> {
        let is_over = move |(id, lease): &(&LeaseId, &Lease)| {
            (1..time_ms).contains(&lease.end_ms) && !after.known.contains_key(id)
        };
        self.known.iter().filter(is_over).map(|(id, _)| *id)
    }

    /// Expires the leases that have run out before `time_ms`, the timestamp of a log entry, up to
    /// the limit of work per entry. Returns the keys that this deletes.
    pub(crate) fn pass(&mut self, time_ms: u64, level: u16) -> Vec<Vec<u8>> {
        let mut gone = Vec::new();
        let mut begun = None;
        for step in 0..ENDED_PER_ENTRY_MAX {
            let over = self
                .known
                .iter()
                .filter(|(_, lease)| lease.end_ms < time_ms)
                .min_by_key(|(id, lease)| (lease.end_ms, **id));
            let Some(id) = over.map(|(id, _)| *id) else { break };
            if let Some(key) =
                self.keys.iter().find(|(_, of)| **of == id).map(|(key, _)| key.clone())
            {
                // From level 6 on, only the first lease with keys may exceed the limit.
                let exceeds = step + self.key_count(id) > ENDED_PER_ENTRY_MAX;
                if 6 <= level && exceeds && begun.is_some_and(|begun| begun != id) {
                    break;
                }
                self.written(&key, None);
                self.end_unused();
                gone.push(key);
                begun = Some(id);
            } else if let Some(claim) = self
                .claims
                .iter()
                .find(|(_, claim)| claim.lease == id)
                .map(|(claim, _)| claim.clone())
            {
                self.claims.remove(&claim);
                self.end_unused();
            } else {
                self.known.remove(&id);
            }
        }
        let rest = self.keys.extract_if(.., |_, lease| Some(*lease) == begun);
        gone.extend(rest.map(|(key, _)| key));
        self.end_unused();
        gone
    }

    /// Returns whether the lease exists and has not expired at `time_ms`, on the cluster's clock
    /// for leases.
    pub(crate) fn is_alive(&self, id: LeaseId, time_ms: u64) -> bool {
        self.known.get(&id).is_some_and(|lease| time_ms <= lease.end_ms)
    }

    /// Attaches a written key to `lease`, or detaches the key with `None`.
    pub(crate) fn written(&mut self, key: &[u8], lease: Option<LeaseId>) {
        self.keys.remove(key);
        if let Some(lease) = lease {
            self.keys.insert(key.to_vec(), lease);
        }
    }

    /// Removes the implicitly granted leases that have no keys, locks or caches left. Call it after
    /// `written` for all keys of a write.
    pub(crate) fn end_unused(&mut self) {
        let Leases { known, keys, claims, .. } = self;
        known.retain(|id, lease| {
            lease.grant == Grant::Explicit
                || keys.values().chain(claims.values().map(|claim| &claim.lease)).any(|of| of == id)
        });
    }

    pub(crate) fn grant(&mut self, id: LeaseId, ttl_ms: u64, time_ms: u64, grant: Grant) {
        self.known.insert(id, Lease { ttl_ms, end_ms: time_ms + ttl_ms, grant });
    }

    /// Grants, renews or revokes a lease. Returns the keys that are deleted at once.
    pub(crate) fn change(
        &mut self,
        op: LeaseOp,
        granted: LeaseId,
        time_ms: u64,
        level: u16,
    ) -> Vec<Vec<u8>> {
        match op {
            LeaseOp::Grant { ttl_ms } => self.grant(granted, ttl_ms, time_ms, Grant::Explicit),
            LeaseOp::GrantAs { lease, .. } | LeaseOp::Import { lease, .. }
                if self.known.contains_key(&lease) => {}
            LeaseOp::GrantAs { lease, ttl_ms } | LeaseOp::Import { lease, ttl_ms } => {
                self.grant(lease, ttl_ms, time_ms, Grant::Explicit)
            }
            LeaseOp::Keep { lease } | LeaseOp::Revoke { lease }
                if !self.is_alive(lease, time_ms) => {}
            LeaseOp::Keep { lease } => {
                let lease = self.known.get_mut(&lease).expect("it is alive");
                lease.end_ms = time_ms + lease.ttl_ms;
            }
            LeaseOp::Revoke { lease } => {
                self.known.get_mut(&lease).expect("it is alive").end_ms = 0;
                return self.pass(time_ms.max(1), level); // a deadline of 0 has not passed at 0
            }
        }
        Vec::new()
    }

    /// Applies a lock operation to the model: queues a client for a lock, reserves a prefix for a
    /// cache, or releases either.
    pub(crate) fn change_lock(&mut self, op: LockOp<'_>, index: Index, time_ms: u64) {
        match op {
            LockOp::Claim { name, shared, lease } => {
                let claim = NewClaim { name, shared, lease, slots: None, value: b"" };
                self.queue(claim, index, time_ms);
            }
            LockOp::ClaimWith(claim) => self.queue(claim, index, time_ms),
            LockOp::Cache { prefix, shared, ttl_ms } => {
                let lease = LeaseId::granted_at(index);
                self.grant(lease, ttl_ms, time_ms, Grant::Implicit);
                self.claims.insert(
                    (prefix.to_vec(), index),
                    Claim { lease, shared, cache: true, details: ClaimDetails::default() },
                );
            }
            LockOp::Release { name, token } => {
                self.claims.remove(&(name.to_vec(), token));
                self.end_unused();
            }
        }
    }

    fn queue(&mut self, claim: NewClaim<'_>, index: Index, time_ms: u64) {
        let NewClaim { name, shared, lease, slots, value } = claim;
        if slots.zip(self.slots(name)).is_some_and(|(asked, present)| asked != present) {
            return;
        }
        let lease = match lease {
            NewLease::Existing { lease } if !self.is_alive(lease, time_ms) => return,
            NewLease::Existing { lease } => lease,
            NewLease::Ttl { ttl_ms } => {
                self.grant(LeaseId::granted_at(index), ttl_ms, time_ms, Grant::Implicit);
                LeaseId::granted_at(index)
            }
        };
        let details = ClaimDetails { slots, value: value.to_vec() };
        self.claims.insert((name.to_vec(), index), Claim { lease, shared, cache: false, details });
    }

    /// Returns the number of slots for which the holders and waiters of the lock `name` have asked.
    pub(crate) fn slots(&self, name: &[u8]) -> Option<u32> {
        let mut own = self.claims.iter().filter(|((of, _), _)| of == name);
        own.find_map(|(_, claim)| claim.details.slots)
    }

    /// Changes the leases as the recovery from a lost majority does, at `position` and `time_ms`.
    /// Those with claims and the explicit ones start again, holders stay for `wait_ms` at least,
    /// and a new lease lasts for that time.
    ///
    /// An implicit lease starts again if it was ever renewed. The log does not always tell that, so
    /// the leases that the new cluster has `shown` decide.
    pub(crate) fn recover(
        &mut self,
        position: Index,
        time_ms: u64,
        wait_ms: u64,
        shown: &[LeaseStatus],
    ) {
        let claims = self.claims();
        for (id, lease) in self.known.iter_mut().filter(|(_, lease)| time_ms.max(1) <= lease.end_ms)
        {
            let mut own = claims.iter().filter(|claim| claim.lease.lease == *id);
            let is_shown_full =
                shown.iter().any(|shown| shown.lease == *id && shown.remaining_ms == lease.ttl_ms);
            if lease.grant == Grant::Explicit || is_shown_full || own.clone().next().is_some() {
                lease.end_ms = lease.end_ms.max(time_ms + lease.ttl_ms);
            }
            if own.any(|claim| claim.held && !claim.cache) {
                lease.end_ms = lease.end_ms.max(time_ms + wait_ms);
            }
        }
        let lease = LeaseId::granted_at(position);
        self.grant(lease, wait_ms, time_ms, Grant::Explicit);
        self.recoveries.push(lease);
    }

    /// Checks that the claim which was just made at `index` does not hold its lock, if a holder
    /// from before a recovery may still work.
    pub(crate) fn check_new_claim(&self, op: LockOp<'_>, index: Index, time_ms: u64) {
        let last = self.recoveries.last().copied();
        let Some(recovery) = last.filter(|lease| self.is_alive(*lease, time_ms)) else { return };
        if let Some(NewClaim { name, lease, .. }) = op.as_claim() {
            must!(
                lease.existing() == Some(recovery) || self.holds(name, index) != Some(true),
                "a recovered cluster must not grant a lock while an unknown holder may work",
                "the claim at {index} holds its lock at {time_ms} ms"
            );
        }
    }

    /// Removes the client cache's reservation of a prefix that `token` identifies.
    pub(crate) fn end_cache(&mut self, token: Index) {
        self.claims.retain(|(_, known), claim| *known != token || !claim.cache);
        self.end_unused();
    }

    /// Returns whether the client that queued for the lock `name` with `token` holds it, or `None`
    /// if it is not in the queue. A shared claim tolerates shared ones in front of it, and a claim
    /// of a semaphore fewer of its kind than there are slots.
    pub(crate) fn holds(&self, name: &[u8], token: Index) -> Option<bool> {
        let claim = self.claims.get(&(name.to_vec(), token))?;
        let before = self.claims.range((name.to_vec(), Index(0))..(name.to_vec(), token));
        let mut before = before.map(|(_, before)| before).filter(|before| !before.cache);
        Some(match claim.details.slots {
            _ if claim.cache => true,
            Some(slots) => {
                before.clone().count() < slots as usize
                    && before.all(|before| before.details.slots.is_some())
            }
            None => before.all(|before| claim.shared && before.shared),
        })
    }

    /// Returns whether a client cache's reservation of a prefix forbids this operation, for example
    /// because it writes a cached key.
    pub(crate) fn forbid(&self, op: &Op<'_>) -> bool {
        let overlap = |one: &[u8], other: &[u8]| one.starts_with(other) || other.starts_with(one);
        let txn = super::writes::as_txn(op).unwrap_or_default();
        let is_checked = |key: &[u8], token: Index| {
            let check = Compare::Key { key, condition: Condition::Locked(token) };
            op.key().is_none() && txn.otherwise.is_empty() && txn.compares.contains(&check)
        };
        let writes = |prefix: &[u8], step: &wire::Step<'_>| match *step {
            wire::Step::DeleteRange { from, to } => {
                from.starts_with(prefix) || super::past::is_within(prefix, from, to)
            }
            _ => step.key().is_some_and(|key| key.starts_with(prefix)),
        };
        let mut caches = self.claims.iter().filter(|(_, claim)| claim.cache);
        caches.any(|((prefix, token), claim)| match op {
            Op::Lease(LeaseOp::Revoke { lease }) => claim.lease == *lease,
            Op::Lock(LockOp::Cache { prefix: other, shared, .. }) => {
                overlap(prefix, other) && !(claim.shared && *shared)
            }
            _ => txn.all_steps().any(|step| writes(prefix, step)) && !is_checked(prefix, *token),
        })
    }

    /// Returns all claims (places in lock queues and prefixes reserved by caches) as a node lists
    /// them, but with 0 as the remaining time of their leases.
    pub(crate) fn claims(&self) -> Vec<LockClaim> {
        let listed = |((name, token), claim): (&(Vec<u8>, Index), &Claim)| LockClaim {
            name: name.clone(),
            token: *token,
            held: self.holds(name, *token) == Some(true),
            shared: claim.shared,
            cache: claim.cache,
            lease: KeyLease { lease: claim.lease, remaining_ms: 0 },
            slots: claim.details.slots,
            value: claim.details.value.clone(),
        };
        self.claims.iter().map(listed).collect()
    }

    /// Returns the number of keys and claims that are attached to the lease `id`.
    fn key_count(&self, id: LeaseId) -> usize {
        let leases = self.keys.values().chain(self.claims.values().map(|claim| &claim.lease));
        leases.filter(|of| **of == id).count()
    }

    /// Returns the leases that a client gets who lists those with ids above `after`. The lease of a
    /// recovery is among them only if it holds a lock, or its id is the next one.
    pub(crate) fn listed_after(&self, after: u64) -> Vec<LeaseStatus> {
        let mut listed = self.list(u64::MAX);
        listed.retain(|status| {
            let id = status.lease.0.get();
            let is_hidden = status.key_count == 0 && self.recoveries.contains(&status.lease);
            after < id && (!is_hidden || after == id - 1)
        });
        listed
    }

    /// Returns all leases as a node lists them at `time_ms`, on the cluster's clock for leases.
    pub(crate) fn list(&self, time_ms: u64) -> Vec<LeaseStatus> {
        let status = |(id, lease): (&LeaseId, &Lease)| LeaseStatus {
            lease: *id,
            ttl_ms: lease.ttl_ms,
            remaining_ms: lease.end_ms.saturating_sub(time_ms),
            key_count: self.key_count(*id) as u64,
        };
        self.known.iter().map(status).collect()
    }
}

/// Checks that no semaphore among the `claims` of a node has more holders than slots.
pub(crate) fn check_slots(claims: &[LockClaim]) {
    for queue in claims.chunk_by(|one, next| one.name == next.name) {
        let holders = Vec::from_iter(queue.iter().filter(|claim| claim.held && !claim.cache));
        let slots = holders.iter().filter_map(|claim| claim.slots).min();
        must!(
            slots.is_none_or(|slots| holders.len() <= slots as usize),
            "a semaphore must not have more holders than slots",
            "{holders:?}"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_can_be_revoked_in_the_first_millisecond_of_a_cluster() {
        let mut leases = Leases::default();
        let lease = LeaseId::granted_at(Index(6));
        leases.grant(lease, 300, 0, Grant::Explicit);
        leases.change(LeaseOp::Revoke { lease }, lease, 0, wire::LEVEL_MAX);
        assert_eq!(leases.list(0), []);
    }
}
