//! Named locks. A claim holds its lock or waits for it, and belongs to a lease. The claims of a
//! lock are served in the order of the log.
//!
//! A client's cache is a claim, too, of all keys that begin with its name: nobody writes them
//! before the claim has ended.

use raft::Index;

use crate::client::reasons::RejectedReason;
use crate::command::key::validate_key;
use crate::command::lease::{KeyLease, NewLease};
use crate::limits::{CACHE_PREFIX_LEN_MAX, CACHE_TTL_MS_MAX};

encoded! {
    /// Changes the claims of a lock.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum LockOp<'a> {
        /// Claims a lock. The position of the reply is the claim's token.
        Claim {
            /// The name of the lock.
            name: &'a [u8],
            /// Whether others may hold it at the same time, if they have claimed it in this way,
            /// too.
            shared: bool,
            /// Its lease. The claim ends with it.
            lease: NewLease,
        } = 1,
        /// Ends a claim, whether it holds the lock or waits.
        Release {
            /// The name of the lock.
            name: &'a [u8],
            /// The claim's token.
            token: Index,
        } = 2,
        /// Claims the keys with a prefix, for a cache. Until the claim has ended, a write of such a
        /// key takes effect only if it checks that claim. The position of the reply is the token,
        /// and the id of a lease of its own.
        Cache {
            /// The prefix, at most `CACHE_PREFIX_LEN_MAX` bytes.
            prefix: &'a [u8],
            /// Whether others may cache such keys at the same time.
            shared: bool,
            /// How long it lasts without a renewal, in milliseconds of cluster time, at most
            /// `CACHE_TTL_MS_MAX`.
            ttl_ms: u64,
        } = 3,
    }

    /// What has become of a claim.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum ClaimState {
        /// It holds the lock.
        Held = 1,
        /// Others hold the lock.
        Waiting = 2,
        /// It has ended.
        Ended = 3,
        /// It is that of a cache, and others wait for its end.
        Unwanted = 4,
    }

    /// A claim in a list.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct LockClaim {
        /// The name of the lock.
        pub name: Vec<u8>,
        /// The log index of the claim.
        pub token: Index,
        /// Whether others may hold the lock at the same time.
        pub shared: bool,
        /// Whether it holds the lock; otherwise it waits.
        pub held: bool,
        /// Whether it is that of a cache of the keys that begin with the name.
        pub cache: bool,
        /// Its lease.
        pub lease: KeyLease,
    }
}

impl<'a> LockOp<'a> {
    /// The name of the lock.
    pub fn name(&self) -> &'a [u8] {
        match self {
            LockOp::Claim { name, .. }
            | LockOp::Release { name, .. }
            | LockOp::Cache { prefix: name, .. } => name,
        }
    }

    /// The lease of a claim. That of a cache has its own.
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
