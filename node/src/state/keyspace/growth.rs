//! Estimates what a write adds to the memory of the data, so that a leader whose memory is full can
//! tell the writes that help to empty it from those that fill it further.

use std::collections::BTreeMap;

use wire::limits::LEASED_KEY_BYTES;
use wire::{DecodedOp, LeaseOp, NewLease, Op, Step, Write};

use super::effect::{Effect, effect};
use super::{Keyspace, counted_bytes};
use crate::state::leases::LEASE_BYTES;
use crate::state::locks::claim_bytes;
use crate::state::map::key::KeyRange;

/// An estimate of how much memory an operation would add to the data if it were applied now.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Growth {
    /// An upper bound on the added bytes. It counts the writes of all branches of a transaction,
    /// and subtracts nothing for deleted keys.
    pub(crate) bytes_max: u64,
    pub(crate) kind: GrowthKind,
}

/// The kind of data that an operation adds beyond what it frees.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum GrowthKind {
    Nothing,
    /// The operation adds only leases, locks, or another digit of a counter.
    Overhead,
    /// The operation stores more bytes of keys and values than it frees.
    Content,
}

/// The memory of one key before and after a write, in bytes.
#[derive(Default)]
struct KeyGrowth {
    before: u64,
    after: u64,
    /// The bytes that the write adds on top of `after` and that do not count as content, such as
    /// those of a new lease.
    overhead: u64,
}

impl Keyspace {
    /// Estimates how much memory `op` would add to the data. Entries that are not applied yet can
    /// make the estimate wrong, for example by deleting the keys that `op` was going to free.
    pub(crate) fn growth(&self, op: &DecodedOp<'_>) -> Growth {
        let mut bytes_max = match op.op() {
            Op::Lock(lock) if let Some(claim) = lock.as_claim() => {
                LEASE_BYTES + claim_bytes(claim.name, claim.slots, claim.value)
            }
            Op::Lock(lock) => LEASE_BYTES + claim_bytes(lock.name(), None, b""),
            Op::Lease(LeaseOp::Keep { .. } | LeaseOp::Revoke { .. }) => 0,
            Op::Lease(_) => LEASE_BYTES,
            _ => 0,
        };
        op.for_each_write(|key, write| {
            let KeyGrowth { before, after, overhead } = self.key_growth(key, write);
            bytes_max += (after + overhead).saturating_sub(before);
        });
        let kind = match *op.op() {
            Op::Key { key, write, .. } => self.growth_kind(&[&Step::Write { key, write }]),
            Op::Import(_) => GrowthKind::Content,
            _ if let Some(txn) = op.txn() => self.growth_kind(&self.chosen_steps(txn)),
            _ => GrowthKind::Overhead,
        };
        Growth { bytes_max, kind }
    }

    fn growth_kind(&self, steps: &[&Step<'_>]) -> GrowthKind {
        // A transaction may delete a key many times, which frees it only once.
        let mut replaced = BTreeMap::new();
        let mut ranges = Vec::new();
        let mut content_bytes = 0;
        let mut all_bytes = 0;
        for step in steps {
            match **step {
                Step::Write { key, write } => {
                    let KeyGrowth { before, after, overhead } = self.key_growth(key, write);
                    replaced.insert(key, before);
                    content_bytes += after;
                    all_bytes += after + overhead;
                }
                Step::DeleteRange { from, to } => ranges.push(KeyRange { from, to }),
                Step::Read(_) | Step::Nested(_) => {}
            }
        }
        // Looking no further than needed keeps the work in proportion to the request.
        let mut needed_bytes = all_bytes.saturating_sub(replaced.values().sum());
        let mut deleted = ranges.into_iter().flat_map(|range| self.map.ascending(range));
        while needed_bytes > 0
            && let Some((key, slot)) = deleted.next()
        {
            let bytes = counted_bytes(key, slot.value.len());
            replaced.insert(key, bytes);
            needed_bytes = needed_bytes.saturating_sub(bytes);
        }
        match replaced.values().sum() {
            freed_bytes if all_bytes <= freed_bytes => GrowthKind::Nothing,
            freed_bytes if content_bytes <= freed_bytes => GrowthKind::Overhead,
            _ => GrowthKind::Content,
        }
    }

    fn key_growth(&self, key: &[u8], write: Write<'_>) -> KeyGrowth {
        let old = self.map.get(key);
        let before = old.map_or(0, |old| counted_bytes(key, old.value.len()));
        let traits = write.traits();
        if traits.deletes {
            return KeyGrowth { before, ..KeyGrowth::default() };
        }
        // A write that would fail now may still succeed when its turn comes.
        let own_len = traits.value.map_or(0, <[u8]>::len);
        let effect = effect(&write, old).ok();
        let value_len = effect.as_ref().map_or(own_len, Effect::value_len);
        let after = counted_bytes(key, value_len);

        let old_lease = old.and_then(|old| old.lease);
        let mut overhead = 0;
        if traits.lease.is_some() && old_lease.is_none() {
            overhead += LEASED_KEY_BYTES + key.len() as u64;
        }
        if matches!(traits.lease, Some(NewLease::Ttl { .. }))
            && effect.as_ref().and_then(Effect::kept_lease).is_none()
            && !old_lease.is_some_and(|lease| self.leases.ends_with_its_only_key(lease))
        {
            overhead += LEASE_BYTES;
        }

        let is_counter =
            old.is_some() && matches!(write, Write::Incr { .. } | Write::IncrWithTtl { .. });
        // etcd's clients take a lock by attaching an empty key to their lease.
        let is_etcd_lock = value_len == 0 && traits.lease.and_then(NewLease::existing).is_some();
        if (is_counter || is_etcd_lock) && before < after {
            return KeyGrowth { before, after: before, overhead: overhead + after - before };
        }
        KeyGrowth { before, after, overhead }
    }
}
