//! Leases: keys with a lease are deleted when it expires or is revoked.

use std::fmt;
use std::num::NonZeroU64;
use std::time::Duration;

use raft::Index;

use crate::client::reasons::RejectedReason;
use crate::codec::{DecodeError, Field, Reader};
use crate::limits::{TTL_MS_MAX, TTL_MS_MIN};

/// Identifies a lease: the log index of the entry that granted it, or a number above all indexes
/// that its client has chosen.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct LeaseId(pub NonZeroU64);

impl LeaseId {
    /// Returns the log index at which the lease was granted, or `None` if its client chose the id.
    pub fn position(self) -> Option<Index> {
        Some(Index(self.0.get())).filter(|index| index.0 < raft::TERM_AND_INDEX_LIMIT)
    }

    /// Returns the id of the lease granted at this log index.
    ///
    /// # Panics
    /// If the index is 0, which no entry has.
    pub fn granted_at(index: Index) -> LeaseId {
        LeaseId(NonZeroU64::new(index.0).expect("the first entry has index 1"))
    }
}

impl fmt::Display for LeaseId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Field<'_> for LeaseId {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "lease";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<LeaseId, DecodeError> {
        let offset = reader.offset();
        NonZeroU64::new(u64::read(reader, what)?).map(LeaseId).ok_or(DecodeError::OutOfRange {
            what,
            offset,
            found: 0,
        })
    }

    fn write(value: &LeaseId, out: &mut Vec<u8>) {
        u64::write(&value.0.get(), out);
    }
}

encoded! {
    /// An operation that grants, renews or revokes a lease.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum LeaseOp {
        /// Grants a lease. Its id is the log index of this write, which the reply reports.
        Grant {
            /// How long the lease lasts without a renewal, in milliseconds. Only time in which the
            /// cluster has a leader counts.
            ttl_ms: u64,
        } = 1,
        /// Renews a lease, which restarts its TTL.
        Keep {
            /// The lease's id.
            lease: LeaseId,
        } = 2,
        /// Revokes a lease, and deletes its keys.
        Revoke {
            /// The lease's id.
            lease: LeaseId,
        } = 3,
        /// Grants a lease with a chosen id, unless a lease with that id exists.
        GrantAs {
            /// The lease's id: 2^56 or more.
            lease: LeaseId,
            /// How long the lease lasts without a renewal, in milliseconds. Only time in which the
            /// cluster has a leader counts.
            ttl_ms: u64,
        } = 4,
        /// Grants a lease with a chosen id like `GrantAs`, but without an owner, so that any user
        /// who may write all its keys can use it. Only an admin of all keys may do this, and only
        /// from cluster level 6 on.
        Import {
            /// The lease's id: 2^56 or more.
            lease: LeaseId,
            /// How long the lease lasts without a renewal, in milliseconds.
            ttl_ms: u64,
        } = 5,
    }

    /// The lease for a key that is written.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum NewLease {
        /// A new lease, which is granted by the same log entry.
        Ttl {
            /// How long the lease lasts without a renewal, in milliseconds. Only time in which the
            /// cluster has a leader counts.
            ttl_ms: u64,
        } = 1,
        /// An existing lease.
        Existing {
            /// The lease's id.
            lease: LeaseId,
        } = 2,
    }

    /// The lease of a key.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct KeyLease {
        /// The lease's id.
        pub lease: LeaseId,
        /// Milliseconds until the lease expires if nobody renews it, at the time of the reply.
        pub remaining_ms: u64,
    }

    /// A lease with a page of its keys.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct LeaseKeys {
        /// The log index of the last change of any key.
        pub revision: Index,
        /// The state of the lease, or `None` if it does not exist.
        pub status: Option<LeaseStatus>,
        /// The key with which the next page begins. `None`: this is the last.
        pub rest: Option<Vec<u8>>,
        /// The keys that are attached to the lease, in byte order.
        pub keys: Vec<Vec<u8>> as crate::codec::Many,
    }

    /// The state of a lease, as lists of leases show it.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct LeaseStatus {
        /// The lease's id.
        pub lease: LeaseId,
        /// How long the lease lasts without a renewal, in milliseconds.
        pub ttl_ms: u64,
        /// Milliseconds until the lease expires if nobody renews it.
        pub remaining_ms: u64,
        /// The number of the lease's keys.
        pub key_count: u64,
    }
}

impl From<LeaseId> for NewLease {
    fn from(lease: LeaseId) -> NewLease {
        NewLease::Existing { lease }
    }
}

/// Asks for a new lease with this TTL.
impl From<Duration> for NewLease {
    fn from(ttl: Duration) -> NewLease {
        // A TTL that overflows is later rejected like any other that is too long.
        NewLease::Ttl { ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX) }
    }
}

impl LeaseOp {
    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        match *self {
            LeaseOp::GrantAs { lease, .. } | LeaseOp::Import { lease, .. }
                if lease.position().is_some() =>
            {
                Err(RejectedReason::LeaseId)
            }
            LeaseOp::Grant { ttl_ms }
            | LeaseOp::GrantAs { ttl_ms, .. }
            | LeaseOp::Import { ttl_ms, .. } => validate_ttl(ttl_ms),
            LeaseOp::Keep { .. } | LeaseOp::Revoke { .. } => Ok(()),
        }
    }
}

impl NewLease {
    /// Returns the id of an existing lease, or `None` for a new one.
    #[doc(hidden)]
    pub fn existing(self) -> Option<LeaseId> {
        if let NewLease::Existing { lease } = self { Some(lease) } else { None }
    }

    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        if let NewLease::Ttl { ttl_ms } = self { validate_ttl(*ttl_ms) } else { Ok(()) }
    }
}

fn validate_ttl(ttl_ms: u64) -> Result<(), RejectedReason> {
    if (TTL_MS_MIN..=TTL_MS_MAX).contains(&ttl_ms) { Ok(()) } else { Err(RejectedReason::Ttl) }
}
