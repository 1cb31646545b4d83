//! The steps of a plan, and their division into transactions.

use std::num::NonZeroU64;
use std::time::Duration;

use clerk::{KeyRecord, LeaseId, Namespace, NewLease};
use serde::{Deserialize, Serialize};
use wire::limits::{KEYS_MAX, TRANSACTION_LEN_MAX};

use super::leases::{LiveLeases, Replacement};
use crate::commands::history::diff::Difference;
use crate::failure::Failure;

/// An upper bound on the bytes that one step adds to a transaction, not counting its key
/// and value.
const STEP_OVERHEAD: usize = 40;

/// One step of a plan: a conditional put or delete of one key.
#[derive(Serialize, Deserialize)]
pub(crate) struct Step {
    /// The key, including its namespace.
    #[serde(with = "documents::base64")]
    pub(crate) key: Vec<u8>,
    /// The version that the key must still have. `None`: it must not exist.
    pub(super) seen: Option<u64>,
    /// The log position at which the plan read the key's current state.
    seen_at: u64,
    /// The value to write, or `None` to delete the key.
    put: Option<Put>,
    /// Whether the step creates its key or makes the value longer. Such steps are sorted last, so
    /// that the others free memory first. The flag is not saved with the plan.
    #[serde(skip)]
    pub(super) grows: bool,
}

#[derive(Serialize, Deserialize)]
struct Put {
    #[serde(with = "documents::base64")]
    value: Vec<u8>,
    lease: Option<NonZeroU64>,
    /// Whether the key has that lease already.
    #[serde(default)]
    keeps_lease: bool,
    /// The TTL of a new lease, if the key's old lease no longer exists.
    ttl: Option<Duration>,
    /// The lease that the new one replaces, unless the user has chosen the TTL.
    replaces: Option<NonZeroU64>,
}

impl Step {
    pub(super) fn new(
        difference: Difference,
        seen_at: clerk::Index,
        replacement: Option<Replacement>,
        namespace: &Namespace,
    ) -> Step {
        let values = difference.values();
        let old_lease = difference.before.as_ref().and_then(|record| record.lease);
        Step {
            grows: values.before.map(<[u8]>::len) < values.after.map(<[u8]>::len),
            key: namespace.key(difference.key()),
            seen: difference.before.map(|record| record.version),
            seen_at: seen_at.0,
            put: difference.after.map(|record| Put {
                value: record.value,
                lease: record.lease.map(|lease| lease.0),
                keeps_lease: old_lease.is_some() && old_lease == record.lease,
                ttl: replacement.map(|replacement| replacement.ttl),
                replaces: replacement.and_then(|replacement| replacement.of),
            }),
        }
    }

    /// Returns the condition that the key has not changed since the plan read it. For a missing
    /// key, `Absent` would not do: it also holds if the key was created and deleted again.
    pub(super) fn condition(&self) -> wire::Condition<'static> {
        self.seen.map_or(
            wire::Condition::AbsentSince(clerk::Index(self.seen_at)),
            wire::Condition::Version,
        )
    }

    /// Returns the existing lease that the written key is attached to, if any.
    pub(super) fn lease(&self) -> Option<LeaseId> {
        self.put.as_ref()?.lease.map(LeaseId)
    }

    /// Returns the new lease that the written key needs, if any.
    pub(super) fn replacement(&self) -> Option<Replacement> {
        let put = self.put.as_ref()?;
        Some(Replacement { ttl: put.ttl?, of: put.replaces })
    }

    /// Returns the step's write. A put attaches its key to `lease`.
    pub(super) fn write(&self, lease: Option<NewLease>) -> wire::Write<'_> {
        match &self.put {
            None => wire::Write::Delete,
            // To name the lease, the user would have to own it.
            Some(Put { value, keeps_lease: true, .. }) => {
                wire::Write::Update { value: Some(value), lease: None }
            }
            Some(Put { value, .. }) => wire::Write::Put { lease, value },
        }
    }

    /// Returns whether the key is as this step would leave it.
    pub(super) fn is_done(
        &self,
        present: Option<&KeyRecord>,
        leases: &mut LiveLeases<'_>,
    ) -> Result<bool, Failure> {
        match (&self.put, present, self.replacement()) {
            (Some(put), Some(item), _) if put.value != item.value => Ok(false),
            (Some(_), Some(item), Some(new)) => leases.is_granted_for(item.lease, new),
            (Some(_), Some(item), None) => Ok(item.lease == self.lease()),
            (put, item, _) => Ok(put.is_none() && item.is_none()),
        }
    }

    fn encoded_len(&self) -> usize {
        STEP_OVERHEAD + 2 * self.key.len() + self.put.as_ref().map_or(0, |put| put.value.len())
    }
}

/// Divides the steps into batches that each fit into a transaction. A step that is too large for
/// any transaction gets its own batch.
pub(crate) fn batches(mut steps: &[Step]) -> impl Iterator<Item = &[Step]> {
    std::iter::from_fn(move || {
        let mut len = 0;
        let fitting = steps.iter().take(KEYS_MAX).take_while(|step| {
            len += step.encoded_len();
            len <= TRANSACTION_LEN_MAX
        });
        steps.split_off(..fitting.count().max(1))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    impl Step {
        /// Returns a put with the longest encoding of its numbers.
        pub(crate) fn example(key: u8, value_len: usize) -> Step {
            let put = Put {
                value: vec![0xff; value_len],
                lease: Some(NonZeroU64::MAX),
                keeps_lease: false,
                ttl: None,
                replaces: None,
            };
            Step { key: vec![key], seen: Some(u64::MAX), seen_at: 1, put: Some(put), grows: true }
        }
    }

    #[test]
    fn batches_stay_within_the_limits_of_a_transaction() {
        let mut transaction = wire::TxnBuilder::default();
        let one = Step::example(0, 9);
        transaction.check(&one.key, one.condition());
        transaction.write(&one.key, one.write(one.lease().map(NewLease::from)));
        assert!(transaction.encoded_len() <= one.encoded_len());
        let lens = |count, value_len| {
            let steps: Vec<Step> = (0..count).map(|_| Step::example(0, value_len)).collect();
            batches(&steps).map(<[Step]>::len).collect::<Vec<_>>()
        };
        assert_eq!(lens(KEYS_MAX + 1, 0), [KEYS_MAX, 1]);
        assert_eq!(lens(3, TRANSACTION_LEN_MAX / 3), [2, 1]);
        assert_eq!(lens(2, TRANSACTION_LEN_MAX), [1, 1]);
    }
}
