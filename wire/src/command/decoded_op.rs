//! An operation together with its decoded transaction.

use super::user::{Role, UserOp};
use std::collections::BTreeSet;

use crate::{
    Compare, Condition, LEVEL_0_4, LEVEL_0_5, LEVEL_MIN, LeaseId, LeaseOp, LockOp, NewLease, Op,
    RejectedReason, Step, Txn, Write,
};

/// An operation whose transaction, if it has one, is decoded.
///
/// An [`Op::Txn`] holds only bytes, so that a follower can store it without parsing it. A leader
/// asks many questions about each write, and uses this type to parse the bytes only once.
#[derive(Debug)]
pub struct DecodedOp<'a> {
    op: Op<'a>,
    txn: Option<Txn<'a>>,
}

impl<'a> Op<'a> {
    /// Decodes the transaction in this operation, if there is one. A malformed transaction counts
    /// as writing nothing, and [`DecodedOp::validate`] rejects it.
    #[inline]
    pub fn decoded(self) -> DecodedOp<'a> {
        DecodedOp { txn: self.decode_txn(), op: self }
    }
}

impl<'a> DecodedOp<'a> {
    /// Returns the operation as the client has sent it.
    pub fn op(&self) -> &Op<'a> {
        &self.op
    }

    /// Returns the transaction, if the operation is a well-formed [`Op::Txn`].
    pub fn txn(&self) -> Option<&Txn<'a>> {
        self.txn.as_ref()
    }

    /// Checks the limits of keys and values.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`Op::validate`].
    #[inline]
    pub fn validate(&self) -> Result<(), RejectedReason> {
        match &self.txn {
            Some(txn) => txn.validate(),
            None => self.op.validate(),
        }
    }

    /// Visits each write of a single key that the operation may make. In a transaction these are
    /// the writes of both branches.
    #[inline]
    pub fn for_each_write(&self, mut visit: impl FnMut(&'a [u8], Write<'a>)) {
        if let Op::Key { key, write, .. } = self.op {
            return visit(key, write);
        }
        if let Op::Import(import) = self.op
            && let Some((key, write)) = import.put()
        {
            return visit(key, write);
        }
        for step in self.txn.iter().flat_map(Txn::all_steps) {
            if let Step::Write { key, write } = *step {
                visit(key, write);
            }
        }
    }

    /// Returns the lowest feature level at which a cluster may use the operation.
    pub fn level(&self) -> u16 {
        let mut level = match self.op {
            Op::Import(_) | Op::Archive(_) | Op::Lock(LockOp::ClaimWith(_)) => LEVEL_0_5,
            Op::User(
                UserOp::Grant { role: Role::Backup, .. }
                | UserOp::Revoke { role: Role::Backup, .. },
            ) => LEVEL_0_5,
            Op::Lease(LeaseOp::Import { .. }) => LEVEL_0_4,
            _ => LEVEL_MIN,
        };
        self.for_each_write(|_, write| level = write.traits().level.max(level));
        let lists_versions = |condition| matches!(condition, Condition::Versions { .. });
        let compares_versions = |compare: &Compare<'a>| match *compare {
            Compare::Key { condition, .. } => lists_versions(condition),
            Compare::Range { .. } => false,
        };
        if matches!(self.op, Op::Key { only_if: Some(condition), .. } if lists_versions(condition))
            || self.txn.iter().flat_map(Txn::all_compares).any(compares_versions)
        {
            level = level.max(LEVEL_0_5);
        }
        level
    }

    /// Returns the number of writes of single keys that the operation may make.
    pub fn key_count(&self) -> usize {
        let mut count = 0;
        self.for_each_write(|_, _| count += 1);
        count
    }

    /// Returns the existing leases that the operation may use.
    pub fn leases(&self) -> BTreeSet<LeaseId> {
        let mut leases = BTreeSet::new();
        match self.op {
            Op::Lock(op) => leases.extend(op.as_claim().and_then(|claim| claim.lease.existing())),
            Op::Lease(LeaseOp::Keep { lease } | LeaseOp::Revoke { lease }) => {
                leases.extend([lease])
            }
            _ => self.for_each_write(|_, write| {
                leases.extend(write.traits().lease.and_then(NewLease::existing))
            }),
        }
        leases
    }

    /// Returns whether the operation may create a lease or a claim (a place in a lock's queue), for
    /// which the creating client must be recorded.
    pub fn has_holder(&self) -> bool {
        let is_new = |lease: NewLease| lease.existing().is_none();
        match self.op {
            Op::Key { write, .. } => write.traits().lease.is_some_and(is_new),
            Op::Lease(op) => matches!(op, LeaseOp::Grant { .. } | LeaseOp::GrantAs { .. }),
            Op::Lock(op) => !matches!(op, LockOp::Release { .. }),
            _ => self.txn().is_some_and(|txn| txn.all_steps().filter_map(Step::lease).any(is_new)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{OwnedOp, Write};

    #[test]
    fn a_claim_needs_level_7_only_with_slots_or_a_value() {
        let level = |slots, value| {
            let lease = NewLease::Ttl { ttl_ms: 100 };
            let claim = crate::NewClaim { name: b"l", shared: false, lease, slots, value };
            Op::Lock(claim.into()).decoded().level()
        };
        assert_eq!(level(None, b""), LEVEL_MIN);
        assert_eq!(level(Some(1), b""), LEVEL_0_5);
        assert_eq!(level(None, b"v"), LEVEL_0_5);
    }

    #[test]
    fn the_writes_that_give_a_ttl_to_an_existing_key_need_level_7_and_a_valid_ttl() {
        for write in [Write::Expire { ttl_ms: 1 }, Write::IncrWithTtl { amount: 1, ttl_ms: 1 }] {
            let op = Op::Key { key: b"k", only_if: None, write }.decoded();
            assert_eq!((op.level(), op.validate()), (LEVEL_0_5, Err(RejectedReason::Ttl)));
        }
    }

    #[test]
    fn a_list_of_versions_needs_level_7_alone_and_in_a_nested_transaction() {
        let condition = Condition::Versions { list: &[0; 8], excluded: true };
        let alone = Op::Key { key: b"k", only_if: Some(condition), write: Write::Delete };
        assert_eq!(alone.decoded().level(), LEVEL_0_5);
        let inner = Txn { compares: vec![Compare::Key { key: b"k", condition }], ..Txn::default() };
        let outer = OwnedOp::from(&Txn { then: vec![Step::Nested(inner)], ..Txn::default() });
        assert_eq!(outer.borrow().unwrap().decoded().level(), LEVEL_0_5);
    }
}
