//! Leases: keys with a lease are deleted when it ends.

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
    /// The log index at which it was granted. `None`: its client has chosen it.
    pub fn position(self) -> Option<Index> {
        Some(Index(self.0.get())).filter(|index| index.0 < raft::TERM_AND_INDEX_LIMIT)
    }

    /// The lease granted at this log index.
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
    /// Changes a lease.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum LeaseOp {
        /// Grants a lease. Its id is the position of the reply.
        Grant {
            /// How long it lasts without a renewal, in milliseconds of cluster time.
            ttl_ms: u64,
        } = 1,
        /// Renews a lease: its whole time begins again.
        Keep {
            /// Its id.
            lease: LeaseId,
        } = 2,
        /// Ends a lease, and deletes its keys.
        Revoke {
            /// Its id.
            lease: LeaseId,
        } = 3,
        /// Grants a lease with a chosen id, unless one with that id exists.
        GrantAs {
            /// Its id: 2^56 or more.
            lease: LeaseId,
            /// How long it lasts without a renewal, in milliseconds of cluster time.
            ttl_ms: u64,
        } = 4,
    }

    /// The lease for a key that is written.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum NewLease {
        /// A lease of its own, granted in the same entry.
        Ttl {
            /// How long it lasts without a renewal, in milliseconds of cluster time.
            ttl_ms: u64,
        } = 1,
        /// One that exists.
        Existing {
            /// Its id.
            lease: LeaseId,
        } = 2,
    }

    /// The lease of a key.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct KeyLease {
        /// Its id.
        pub lease: LeaseId,
        /// Milliseconds until it ends if nobody renews it, at the time of the reply.
        pub remaining_ms: u64,
    }

    /// A lease with some of its keys.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct LeaseKeys {
        /// The log index of the last change of any key.
        pub revision: Index,
        /// `None`: the lease does not exist.
        pub status: Option<LeaseStatus>,
        /// The key with which the next page begins. `None`: this is the last.
        pub rest: Option<Vec<u8>>,
        /// In byte order.
        pub keys: Vec<Vec<u8>> as crate::codec::Many,
    }

    /// A lease in a list.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct LeaseStatus {
        /// Its id.
        pub lease: LeaseId,
        /// How long it lasts without a renewal, in milliseconds.
        pub ttl_ms: u64,
        /// Milliseconds until it ends if nobody renews it.
        pub remaining_ms: u64,
        /// The number of its keys.
        pub key_count: u64,
    }
}

impl From<LeaseId> for NewLease {
    fn from(lease: LeaseId) -> NewLease {
        NewLease::Existing { lease }
    }
}

/// A lease of its own.
impl From<Duration> for NewLease {
    fn from(ttl: Duration) -> NewLease {
        // Too long a time is refused like any other.
        NewLease::Ttl { ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX) }
    }
}

impl LeaseOp {
    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        match *self {
            LeaseOp::GrantAs { lease, .. } if lease.position().is_some() => {
                Err(RejectedReason::LeaseId)
            }
            LeaseOp::Grant { ttl_ms } | LeaseOp::GrantAs { ttl_ms, .. } => validate_ttl(ttl_ms),
            LeaseOp::Keep { .. } | LeaseOp::Revoke { .. } => Ok(()),
        }
    }
}

impl NewLease {
    /// Its id, unless it is a new one.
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
