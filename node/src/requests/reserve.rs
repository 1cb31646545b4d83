//! The reserve of a full store: an eighth on top of its limit, for the writes that free memory or
//! keep something alive.

use wire::Op;

use super::shares::Account;
use crate::limits::GRANTED_LOCK_BYTES;
use crate::state::keyspace::Keyspace;
use crate::state::keyspace::growth::{Growth, GrowthKind};

/// The reserve as one user sees it.
pub(super) struct Reserve<'a> {
    pub(super) keyspace: &'a Keyspace,
    pub(super) account: &'a Account,
    /// The limit of the data, in bytes.
    pub(super) max: u64,
}

/// How much of the reserve a kind of write may use, in sixteenths.
struct Part {
    of_all: u64,
    /// The limit for the growth that one user has caused near the limit of the data. Ordinary
    /// writes stop at 7.
    of_one_user: u64,
}

/// The part for new leases. The clients that have filled the store may go on asking for those,
/// which must not block the writes that keep existing keys alive.
const GRANTS: Part = Part { of_all: 10, of_one_user: 8 };
/// The part for locks, TTLs and counters. It leaves room for the transactions that empty the store.
const OVERHEAD: Part = Part { of_all: 12, of_one_user: 8 };
/// The part for transactions that free as much as they store. They take from it only if that
/// estimate proves wrong.
const EXCHANGES: Part = Part { of_all: 16, of_one_user: 9 };

impl Reserve<'_> {
    /// Returns whether a full store accepts `op`, if proposed writes may add `pending_bytes`.
    pub(super) fn admits(&self, op: &Op<'_>, growth: Growth, pending_bytes: u64) -> bool {
        let added_bytes = pending_bytes + growth.bytes_max;
        let is_granted_lock = matches!(op, Op::Lock(_))
            && self.keyspace.locks.data_bytes() + added_bytes <= GRANTED_LOCK_BYTES;
        match growth.kind {
            _ if growth.bytes_max == 0 || is_granted_lock => true,
            GrowthKind::Nothing => self.has_room(EXCHANGES, pending_bytes),
            GrowthKind::Overhead if matches!(op, Op::Lease(_)) => {
                self.has_room(GRANTS, added_bytes)
            }
            GrowthKind::Overhead => self.has_room(OVERHEAD, added_bytes),
            GrowthKind::Content => false,
        }
    }

    fn has_room(&self, part: Part, added_bytes: u64) -> bool {
        let sixteenth = self.max / 8 / 16;
        let used_bytes = (self.keyspace.data_bytes() + added_bytes).saturating_sub(self.max);
        let own_bytes = self.account.growth_bytes.get() + added_bytes;
        let has_share = own_bytes <= part.of_one_user * sixteenth || !self.account.is_limited();
        has_share && used_bytes <= part.of_all * sixteenth
    }
}
