//! Decides which writes a store still accepts when its data has reached the memory limit. Writes
//! that free memory, or that keep leases and locks working, may use a *reserve* of an eighth on top
//! of that limit.

use wire::Op;

use super::shares::Account;
use crate::limits::GRANTED_LOCK_BYTES;
use crate::state::keyspace::Keyspace;
use crate::state::keyspace::growth::{Growth, GrowthKind};

/// The inputs for deciding whether a user's write may use the reserve, the extra memory that a full
/// store allows beyond its limit.
pub(super) struct Reserve<'a> {
    pub(super) keyspace: &'a Keyspace,
    pub(super) account: &'a Account,
    /// The memory limit for the data, in bytes, without the reserve.
    pub(super) max: u64,
}

/// The limits on how much of the memory reserve one kind of write may use, for all users together
/// and for each one, in sixteenths of the reserve.
struct Part {
    of_all: u64,
    /// The limit on how much one user may have grown the data since memory became short, in
    /// sixteenths of the reserve. Ordinary writes are refused from 7 on.
    of_one_user: u64,
}

/// The share of the reserve for granting leases. It is the smallest, because the clients that have
/// filled the store may go on asking for leases, which must not block writes that keep existing
/// keys alive.
const GRANTS: Part = Part { of_all: 10, of_one_user: 8 };
/// How much of a full store's memory reserve, in sixteenths, may go to writes that only add a lock
/// or a TTL, or make a counter's value longer. The rest is kept for transactions that free memory.
const OVERHEAD: Part = Part { of_all: 12, of_one_user: 8 };
/// The share of the reserve for writes that are estimated to free as much as they store. They use
/// up any of it only if that estimate proves wrong.
const EXCHANGES: Part = Part { of_all: 16, of_one_user: 9 };

impl Reserve<'_> {
    /// Returns whether a full store accepts `op`, whose estimated effect on memory is `growth`.
    /// `pending_bytes` is what the proposed but unapplied writes may still take from the reserve.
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
