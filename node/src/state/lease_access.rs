//! Who may use a lease. The leader asks before it proposes a write, and every node again when it
//! applies the write, because earlier entries may have given the lease other keys or an owner.
//!
//! A lease has no owner if it was imported, or granted to a client that needed no roles. Its keys
//! then tell who holds it: the first user who renews it and may write them all becomes its owner.
//! If it has no keys, nothing tells, and it is *open*: every writer may renew it for as long as it
//! exists, so that no stranger can take it from its holder. The first user who does so becomes its
//! owner for all other purposes.

use wire::{DecodedOp, LEVEL_0_4, LEVEL_0_5, LeaseId, LeaseOp, Op, Role, User};

use super::State;
use super::users::is_admin;

/// What a client does with a lease.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LeaseUse {
    /// It renews the lease, or reads its TTL.
    Renew,
    /// It attaches a key or a lock.
    Attach,
    /// It revokes the lease, or lists its keys.
    Revoke,
}

impl LeaseUse {
    /// Returns what `op` does with the leases that it names.
    pub(crate) fn of(op: &Op<'_>) -> LeaseUse {
        match op {
            Op::Lease(LeaseOp::Keep { .. }) => LeaseUse::Renew,
            Op::Lease(LeaseOp::Revoke { .. }) => LeaseUse::Revoke,
            _ => LeaseUse::Attach,
        }
    }
}

impl State {
    /// Returns whether `user`, who is no admin of all keys, may use a lease in this way. A lease
    /// that does not exist is no secret.
    pub(crate) fn may_use_lease(&self, user: &User, lease: LeaseId, usage: LeaseUse) -> bool {
        let Some(holder) = self.keyspace.leases.holder(lease) else { return true };
        let has_no_owner = holder.user.is_empty();
        let is_usable = has_no_owner || holder.user == user.name;
        let writes_all = || is_usable && self.keyspace.outside_of(lease, user).is_none();
        let shares = || has_no_owner && self.has_writable_key(lease, user);
        match usage {
            // Revoking deletes the keys.
            LeaseUse::Revoke => writes_all(),
            _ if self.level.level < LEVEL_0_5 => {
                writes_all() || usage == LeaseUse::Renew && lease.position().is_none() && shares()
            }
            LeaseUse::Renew if self.keyspace.leases.is_open(lease) => true,
            LeaseUse::Attach if self.keyspace.leases.is_open(lease) => is_usable,
            LeaseUse::Renew => writes_all() || shares(),
            LeaseUse::Attach => writes_all(),
        }
    }

    /// Returns whether the lease has a key or a lock that `user` may write.
    fn has_writable_key(&self, lease: LeaseId, user: &User) -> bool {
        let has_key_under = |prefix: &[u8]| {
            let key = self.keyspace.leases.keys_from(lease, prefix).next();
            let lock = self.keyspace.locks.next_lock(lease, prefix);
            key.into_iter().chain(lock).any(|name| name.starts_with(prefix))
        };
        user.prefixes(Role::Write).any(has_key_under)
    }

    /// Returns whether `op` uses a lease that the user `name` may not use by the time that its
    /// entry is applied.
    pub(super) fn uses_foreign_lease(&self, name: &str, op: &DecodedOp<'_>) -> bool {
        let usage = LeaseUse::of(op.op());
        let leases = &self.keyspace.leases;
        let is_foreign = |lease: LeaseId| {
            let Some(holder) = leases.holder(lease) else { return false };
            let user = self.users.get(name);
            if user.is_some_and(is_admin) {
                false
            } else if usage == LeaseUse::Renew || self.level.level < LEVEL_0_4 {
                // Keys do not count here, or a holder would be told that its lease has ended. But a
                // lease id that a client has chosen can have got a new owner.
                let is_anothers = !holder.user.is_empty() && holder.user != name;
                lease.position().is_none() && is_anothers && !leases.is_open(lease)
            } else if self.level.level < LEVEL_0_5 {
                self.is_foreign_at_level_6(name, lease)
            } else {
                user.is_none_or(|user| !self.may_use_lease(user, lease, usage))
            }
        };
        op.leases().into_iter().any(is_foreign)
    }

    /// Decides for `uses_foreign_lease` as logs of level 6 must be replayed.
    fn is_foreign_at_level_6(&self, name: &str, lease: LeaseId) -> bool {
        let owner = self.keyspace.leases.holder(lease).map_or("", |holder| &holder.user);
        let user = self.users.get(name);
        lease.position().is_none() && !owner.is_empty() && owner != name
            || user.is_none_or(|user| self.keyspace.outside_of(lease, user).is_some())
    }

    /// Keeps the open leases that `op` names open, although the user `name` may give them keys now.
    /// A renewal makes that user the owner of one that has none, if it may write all its keys.
    pub(super) fn note_use_of_leases(&mut self, name: &str, op: &DecodedOp<'_>) {
        if self.level.level < LEVEL_0_5 {
            return;
        }
        let user = self.users.get(name);
        if user.is_some_and(is_admin) {
            return;
        }
        let owner = (LeaseUse::of(op.op()) == LeaseUse::Renew).then_some(name);
        for lease in op.leases() {
            let leases = &self.keyspace.leases;
            let is_claimed = || {
                owner.is_some()
                    && leases.holder(lease).is_some_and(|holder| holder.user.is_empty())
                    && user.is_some_and(|user| self.keyspace.outside_of(lease, user).is_none())
            };
            if leases.is_open(lease) || is_claimed() {
                self.keyspace.leases.note_use(lease, owner);
            }
        }
    }
}
