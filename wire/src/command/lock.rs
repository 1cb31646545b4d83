//! Named locks. A claim holds its lock or waits for it, and belongs to a lease. The claims of a
//! lock are served in the order of the log. A semaphore is a lock whose claims each ask for one of
//! its slots.
//!
//! A client's cache is a claim, too, of all keys that begin with its name: nobody writes them
//! before the claim is released or has expired.

use raft::Index;

use crate::client::reasons::RejectedReason;
use crate::codec::{DecodeError, Elsewhere, Field, Reader};
use crate::command::key::validate_key;
use crate::command::lease::{KeyLease, NewLease};
use crate::limits::{CACHE_PREFIX_LEN_MAX, CACHE_TTL_MS_MAX, LOCK_VALUE_LEN_MAX};

encoded! {
    /// An operation that acquires or releases a lock, or reserves a key prefix for a client's
    /// cache.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum LockOp<'a> {
        /// Acquires a lock, or joins its queue if others hold it. The log index of this write,
        /// which the reply reports, is the client's fencing token.
        Claim {
            /// The name of the lock.
            name: &'a [u8],
            /// Whether other clients that also ask for shared access may hold the lock at the same
            /// time.
            shared: bool,
            /// The lease whose expiry releases the lock, or removes the client from the lock's
            /// queue.
            lease: NewLease,
        } = 1,
        /// Releases a lock, or leaves its queue if the client is still waiting.
        Release {
            /// The name of the lock.
            name: &'a [u8],
            /// The fencing token of the holder or waiter to remove: the log index at which it asked
            /// for the lock.
            token: Index,
        } = 2,
        /// Reserves the keys with a prefix, so that a client can cache them. While this reservation
        /// (a claim) exists, a write of such a key takes effect only if it checks the claim's
        /// token. The log index of this operation is both that token and the id of a new lease for
        /// the claim.
        Cache {
            /// The prefix of the keys to cache, at most `CACHE_PREFIX_LEN_MAX` bytes.
            prefix: &'a [u8],
            /// Whether others may cache such keys at the same time.
            shared: bool,
            /// How long the cache's reservation of its prefix lasts without a renewal, in
            /// milliseconds of cluster time (the replicated clock by which leases expire), at most
            /// `CACHE_TTL_MS_MAX`.
            ttl_ms: u64,
        } = 3,
        /// Like `Claim`, with slots or a value. Level 7.
        ClaimWith(NewClaim<'a>) = 4,
    }

    /// A request for a lock. It becomes a `LockOp::Claim` if that can express it, and otherwise a
    /// `LockOp::ClaimWith`.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct NewClaim<'a> {
        /// The name of the lock.
        pub name: &'a [u8],
        /// Whether other clients that also ask for shared access may hold the lock at the same
        /// time.
        pub shared: bool,
        /// The lease whose expiry releases the lock, or removes the client from the lock's queue.
        pub lease: NewLease,
        /// For a semaphore: how many clients may hold it at once. It is at least 1, and rules out
        /// `shared`.
        pub slots: Option<u32>,
        /// The value that lists show with the claim, at most `LOCK_VALUE_LEN_MAX` bytes. Empty: it
        /// has none.
        pub value: &'a [u8],
    }

    /// What a claim may have from level 7 on. The default is a claim of a plain lock, without a
    /// value.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct ClaimDetails {
        /// For a semaphore: how many clients may hold it at once.
        pub slots: Option<u32>,
        /// The claim's value. Empty: it has none.
        pub value: Vec<u8>,
    }

    /// The state of a claim: a client's place in a lock's queue, or a cache's reservation of a key
    /// prefix.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum ClaimState {
        /// The client holds the lock.
        Held = 1,
        /// The client waits in the queue, because others hold the lock.
        Waiting = 2,
        /// The client neither holds nor awaits the lock any more: it was released, or its lease has
        /// expired or was revoked.
        Ended = 3,
        /// The client has reserved a key prefix for its cache, and other clients wait for it to
        /// release that reservation.
        Unwanted = 4,
    }

    /// A holder or waiter of a lock, or a cache's reservation of a key prefix, as lists of locks
    /// show it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct LockClaim {
        /// The name of the lock.
        pub name: Vec<u8>,
        /// The fencing token: the log index at which the client asked for the lock.
        pub token: Index,
        /// Whether the client has asked for shared access. That is false for a semaphore.
        pub shared: bool,
        /// Whether the client holds the lock; otherwise it waits.
        pub held: bool,
        /// Whether this is no ordinary lock, but a client cache's reservation of the keys that
        /// begin with `name`.
        pub cache: bool,
        /// The lease whose expiry releases the lock, or removes the client from the lock's queue.
        pub lease: KeyLease,
        /// For a semaphore: how many clients may hold it at once.
        pub slots: Option<u32> as Elsewhere,
        /// The value that the client has given, such as its address. Empty: it has given none.
        pub value: Vec<u8> as Elsewhere,
    }
}

impl<'a> LockOp<'a> {
    /// Returns the name of the lock, or the prefix of a cache.
    pub fn name(&self) -> &'a [u8] {
        match self {
            LockOp::Claim { name, .. }
            | LockOp::ClaimWith(NewClaim { name, .. })
            | LockOp::Release { name, .. }
            | LockOp::Cache { prefix: name, .. } => name,
        }
    }

    /// Returns the request of a `Claim` or `ClaimWith`, or `None` for other operations.
    pub fn as_claim(&self) -> Option<NewClaim<'a>> {
        match *self {
            LockOp::Claim { name, shared, lease } => {
                Some(NewClaim { name, shared, lease, slots: None, value: b"" })
            }
            LockOp::ClaimWith(claim) => Some(claim),
            LockOp::Release { .. } | LockOp::Cache { .. } => None,
        }
    }

    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        validate_key(self.name())?;
        match *self {
            LockOp::Claim { lease, .. } => lease.validate(),
            LockOp::ClaimWith(claim) => claim.validate(),
            LockOp::Cache { prefix, .. } if prefix.len() > CACHE_PREFIX_LEN_MAX => {
                Err(RejectedReason::KeyTooLong)
            }
            LockOp::Cache { ttl_ms, .. } if ttl_ms > CACHE_TTL_MS_MAX => Err(RejectedReason::Ttl),
            LockOp::Cache { ttl_ms, .. } => NewLease::Ttl { ttl_ms }.validate(),
            LockOp::Release { .. } => Ok(()),
        }
    }
}

impl<'a> From<NewClaim<'a>> for LockOp<'a> {
    fn from(claim: NewClaim<'a>) -> LockOp<'a> {
        match claim {
            NewClaim { name, shared, lease, slots: None, value: [] } => {
                LockOp::Claim { name, shared, lease }
            }
            _ => LockOp::ClaimWith(claim),
        }
    }
}

impl NewClaim<'_> {
    /// Returns the slots and a copy of the value.
    pub fn details(&self) -> ClaimDetails {
        ClaimDetails { slots: self.slots, value: self.value.to_vec() }
    }

    fn validate(&self) -> Result<(), RejectedReason> {
        if self.slots.is_some_and(|slots| slots == 0 || self.shared) {
            Err(RejectedReason::Slots)
        } else if self.value.len() > LOCK_VALUE_LEN_MAX {
            Err(RejectedReason::LockValueTooLong)
        } else {
            self.lease.validate()
        }
    }
}

/// Appends the `ClaimDetails` of each claim to an encoded `Reply::Locks`, unless no claim has any.
/// They come last, where a client of version 0.4.0 ignores them.
pub(crate) fn write_details(claims: &[LockClaim], out: &mut Vec<u8>) {
    if claims.iter().any(|claim| claim.slots.is_some() || !claim.value.is_empty()) {
        for claim in claims {
            let details = ClaimDetails { slots: claim.slots, value: claim.value.clone() };
            ClaimDetails::write(&details, out);
        }
    }
}

/// Completes the claims of a `Reply::Locks` with what [`write_details`] has appended to it.
pub(crate) fn read_details(
    claims: &mut [LockClaim],
    reader: &mut Reader<'_>,
) -> Result<(), DecodeError> {
    if !reader.is_empty() {
        for claim in claims {
            let details = ClaimDetails::read(reader, "details")?;
            claim.slots = details.slots;
            claim.value = details.value;
        }
    }
    Ok(())
}
