//! Keeps the locks of a lost cluster from getting a second holder in the cluster that is made from
//! its data.
//!
//! The data may lack the last renewals and the last grants. So the claims that it has get their
//! full TTL again. For the others there is the *recovery lease*: until it expires, the leader
//! claims each lock under it before any client does. All of this is made of ordinary leases and
//! claims, and so works at every cluster level.

use std::rc::Rc;

use wire::{Holder, LeaseId, LeaseStatus};

use crate::state::history::change::Moment;
use crate::state::keyspace::Keyspace;
use crate::state::leases::{LeaseKind, Leases};
use crate::state::locks::ClaimId;

/// The user and the host that lists show as the holder of the recovery lease. No client can create
/// such a lease, because the host of a client is an IP address.
pub(crate) const RECOVERY: &str = "(recovery)";

/// Gives all claims their full TTL from `start`, the beginning of the new cluster, and grants
/// the recovery lease for `wait_ms`.
pub(super) fn protect(keyspace: &mut Keyspace, start: Moment, wait_ms: u64) {
    let claims = keyspace.locks.list(ClaimId::default());
    // A holder stays for the whole wait, or a known waiter could get its lock before that is
    // over.
    let lifetimes = claims.map(|claim| (claim.lease, claim.held && !claim.cache));
    for (lease, is_holder) in Vec::from_iter(lifetimes) {
        keyspace.leases.restart(lease, start.time_ms, if is_holder { wait_ms } else { 0 });
    }
    keyspace.leases.grant(start.position, start.time_ms, wait_ms, LeaseKind::Explicit);
    let holder = Holder { user: RECOVERY.into(), host: RECOVERY.into(), since_ms: start.time_ms };
    let lease = LeaseId::granted_at(start.position);
    keyspace.leases.set_holder(start.position, lease, &Rc::new(holder));
}

/// Returns whether this is the recovery lease, and it holds no lock. Lists leave it out then, so
/// that they show the leases of the restored data and nothing else.
pub(crate) fn is_idle_recovery(leases: &Leases, status: &LeaseStatus) -> bool {
    status.key_count == 0
        && leases.holder(status.lease).is_some_and(|holder| holder.host == RECOVERY)
}

/// Returns the recovery lease, if there is one and it has no claim of the lock `name` yet.
pub(crate) fn recovery_lease_without(keyspace: &Keyspace, name: &[u8]) -> Option<LeaseId> {
    // After two recoveries in a row, the later lease lasts longer.
    let (leases, _) = keyspace.leases.list_of(RECOVERY, 0, usize::MAX, 0);
    let lease = leases.into_iter().map(|status| status.lease).rfind(|lease| {
        keyspace.leases.holder(*lease).is_some_and(|holder| holder.host == RECOVERY)
    })?;
    (keyspace.locks.next_lock(lease, name) != Some(name)).then_some(lease)
}
