//! Named locks. A claim holds its lock or waits for it, and belongs to a lease. The claims of a
//! lock are served in the order of the log.
//!
//! A client's cache is a claim, too, of all keys that begin with its name: nobody writes them
//! before the claim is released or has expired.

use raft::Index;

use crate::client::reasons::RejectedReason;
use crate::command::key::validate_key;
use crate::command::lease::{KeyLease, NewLease};
use crate::limits::{CACHE_PREFIX_LEN_MAX, CACHE_TTL_MS_MAX};

encoded! {
    /// An operation that claims or releases a lock.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum LockOp<'a> {
        /// Claims a lock. The position of the reply is the claim's token.
        Claim {
            /// The name of the lock.
            name: &'a [u8],
            /// Whether other shared claims may hold the lock at the same time.
            shared: bool,
            /// The claim's lease. The claim is released when the lease expires.
            lease: NewLease,
        } = 1,
        /// Releases a claim, whether it holds the lock or waits.
        Release {
            /// The name of the lock.
            name: &'a [u8],
            /// The claim's token.
            token: Index,
        } = 2,
        /// Claims the keys with a prefix, for a cache. While the claim exists, a write of such a
        /// key takes effect only if it checks that claim. The position of the reply is the token,
        /// and the id of a lease of its own.
        Cache {
            /// The prefix, at most `CACHE_PREFIX_LEN_MAX` bytes.
            prefix: &'a [u8],
            /// Whether others may cache such keys at the same time.
            shared: bool,
            /// How long the claim lasts without a renewal, in milliseconds of cluster time, at most
            /// `CACHE_TTL_MS_MAX`.
            ttl_ms: u64,
        } = 3,
    }

    /// The state of a claim on a lock.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum ClaimState {
        /// The claim holds the lock.
        Held = 1,
        /// The claim waits, because others hold the lock.
        Waiting = 2,
        /// The claim was released, or its lease has expired or was revoked.
        Ended = 3,
        /// The claim belongs to a cache, and other clients wait for its release.
        Unwanted = 4,
    }

    /// A claim on a lock, as lists of locks show it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct LockClaim {
        /// The name of the lock.
        pub name: Vec<u8>,
        /// The log index of the claim.
        pub token: Index,
        /// Whether others may hold the lock at the same time.
        pub shared: bool,
        /// Whether the claim holds the lock; otherwise it waits.
        pub held: bool,
        /// Whether the claim belongs to a cache of the keys that begin with `name`.
        pub cache: bool,
        /// The claim's lease.
        pub lease: KeyLease,
    }
}

impl<'a> LockOp<'a> {
    /// Returns the name of the lock, or the prefix of a cache.
    pub fn name(&self) -> &'a [u8] {
        match self {
            LockOp::Claim { name, .. }
            | LockOp::Release { name, .. }
            | LockOp::Cache { prefix: name, .. } => name,
        }
    }

    /// Returns the lease that a `Claim` names, or `None` for other operations.
    pub fn lease(&self) -> Option<NewLease> {
        if let LockOp::Claim { lease, .. } = self { Some(*lease) } else { None }
    }

    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        validate_key(self.name())?;
        match *self {
            LockOp::Claim { lease, .. } => lease.validate(),
            LockOp::Cache { prefix, .. } if prefix.len() > CACHE_PREFIX_LEN_MAX => {
                Err(RejectedReason::KeyTooLong)
            }
            LockOp::Cache { ttl_ms, .. } if ttl_ms > CACHE_TTL_MS_MAX => Err(RejectedReason::Ttl),
            LockOp::Cache { ttl_ms, .. } => NewLease::Ttl { ttl_ms }.validate(),
            LockOp::Release { .. } => Ok(()),
        }
    }
}
