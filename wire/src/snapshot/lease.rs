//! The records with which a snapshot stores leases, and the claims of locks.

use raft::Index;

use super::key::Key;
use super::{encode_record, record_type};
use crate::codec::{Elsewhere, Field, Trailing};
use crate::command::lease::LeaseId;
use crate::command::lock::ClaimDetails;
use crate::command::user::Holder;

encoded! {
    /// A lease, as a snapshot stores it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SavedLease {
        /// The lease's id.
        pub id: LeaseId,
        /// How long the lease lasts without a renewal, in milliseconds.
        pub ttl_ms: u64,
        /// When the lease expires, in milliseconds of cluster time (the replicated clock by which
        /// leases expire).
        pub end_ms: u64,
        /// The log index at which the lease was granted or last renewed.
        pub renewed: Index,
        /// Whether the lease was created implicitly by a put or lock request with a TTL, and so is
        /// removed with the last key or lock that uses it.
        pub is_own: bool,
        /// Whether every writer may renew the lease, because it had no owner and no keys when a
        /// user first used it.
        pub stays_open: bool as Elsewhere,
        /// The client that has created the lease.
        pub holder: Holder as Trailing<Holder>,
    }

    /// A holder or waiter of a lock, or a cache's reservation of a key prefix, as a snapshot stores
    /// it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SavedClaim<'a> {
        /// The fencing token: the log index at which the client asked for the lock.
        pub token: Index,
        /// The lease whose expiry releases the lock, or removes the client from the lock's queue.
        pub lease: LeaseId,
        /// Whether others may hold the lock at the same time.
        pub shared: bool,
        /// Whether this is no ordinary lock, but a client cache's reservation of the keys that
        /// begin with `name`.
        pub cache: bool,
        /// The name of the lock.
        pub name: &'a [u8] as Key,
        /// The claim's slots and value.
        pub details: ClaimDetails as Elsewhere,
        /// The client that holds or awaits the lock.
        pub holder: Holder as Trailing<Holder>,
    }
}

impl SavedLease {
    /// Appends the lease to `out` as a snapshot record.
    ///
    /// # Panics
    /// If a name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let code = if self.stays_open { record_type::OPEN_LEASE } else { record_type::LEASE };
        encode_record(out, code, |out| SavedLease::write(self, out));
    }
}

impl SavedClaim<'_> {
    /// Appends this holder or waiter of a lock to `out` as a snapshot record.
    ///
    /// # Panics
    /// If a name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let is_plain = self.details == ClaimDetails::default();
        let code = if is_plain { record_type::CLAIM } else { record_type::DETAILED_CLAIM };
        encode_record(out, code, |out| {
            Trailing::<ClaimDetails>::write(&self.details, out);
            SavedClaim::write(self, out);
        });
    }
}
