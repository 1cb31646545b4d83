//! The writes of one key, and the conditions on one key. Both are used alone and in transactions.
//!
//! CONTRIBUTING.md says how to add a write.

use raft::Index;

use crate::codec::{Field, one_of_each};
use crate::limits::VALUE_LEN_MAX;
use crate::{LEVEL_0_5, LEVEL_MIN, LeaseId, NewLease, RejectedReason};

encoded! {
    /// A change to make to one key.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Write<'a> {
        /// Sets the value and the lease.
        Put {
            /// The lease whose expiry deletes the key. In a transaction, all puts that ask for a
            /// new lease share one, whose id is the transaction's log index.
            lease: Option<NewLease>,
            /// The new value.
            value: &'a [u8],
        } = 1,
        /// Appends to the value. A missing key counts as empty.
        Append {
            /// The bytes to add.
            value: &'a [u8],
        } = 2,
        /// Removes the key.
        Delete = 3,
        /// Adds to a number in decimal text with an optional sign. A missing key counts as 0.
        Incr {
            /// The number to add.
            amount: i64,
        } = 4,
        /// A put that can keep the value or the lease. The key must exist.
        Update {
            /// The new value, or `None` to keep the present one.
            value: Option<&'a [u8]>,
            /// The new lease. `Some(None)` detaches the key from its lease, and `None` keeps the
            /// present one.
            lease: Option<Option<LeaseId>>,
        } = 5,
        /// Moves the key to a new lease, and keeps its value. The key must exist, and the other
        /// keys of its old lease are not affected. It needs level 7.
        Expire {
            /// The TTL of the new lease, in milliseconds.
            ttl_ms: u64,
        } = 6,
        /// An `Incr` that also gives the key a new lease, unless it has one. It needs level 7.
        IncrWithTtl {
            /// The number to add.
            amount: i64,
            /// The TTL of the new lease, in milliseconds.
            ttl_ms: u64,
        } = 7,
    }

    /// A condition that a key must meet for a write or a transaction to take effect.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum Condition<'a> {
        /// The key does not exist.
        Absent = 0,
        /// The key has this value.
        Value(&'a [u8]) = 1,
        /// The key has this version.
        Version(u64) = 2,
        /// The key exists.
        Present = 3,
        /// The key exists, and was last written at this log index or before.
        UnchangedSince(Index) = 4,
        /// The key is the name of a lock, and the client with this fencing token holds that lock.
        Locked(Index) = 5,
        /// The key does not exist, and the history has no delete of it after this log index.
        AbsentSince(Index) = 6,
        /// The key's version is in a list, or is not in it. A missing key has the version 0. This
        /// is for the entity tags of HTTP, and needs level 7.
        #[doc(hidden)]
        Versions {
            /// The versions, as numbers of eight bytes in little-endian order.
            list: &'a [u8],
            /// Whether the key's version must not be in the list.
            excluded: bool,
        } = 7,
    }
}

/// The properties of a [`Write`] that access checks, limits and logs need.
#[derive(Clone, Copy, Default, Debug)]
pub struct Traits<'a> {
    /// The write's name in logs, such as `put`. The `kvcli` command and the client method have the
    /// same name.
    pub name: &'static str,
    /// The lowest feature level at which a cluster may use the write.
    pub level: u16,
    /// Whether the write's effect depends on the old value or lease. Only then is the key looked up
    /// first.
    pub reads_old: bool,
    /// Whether the write always removes its key. Such a write is accepted when memory is full.
    pub deletes: bool,
    /// The lease that the write gives to its key, unless its effect keeps the present one.
    pub lease: Option<NewLease>,
    /// The value that the write stores or appends.
    pub value: Option<&'a [u8]>,
    /// The write's numeric argument, with a name for logs.
    pub number: Option<(&'static str, i64)>,
}

impl<'a> Write<'a> {
    /// Returns a put without a lease.
    pub const fn put(value: &'a [u8]) -> Write<'a> {
        Write::Put { lease: None, value }
    }

    /// Describes the write, so that most code need not know its variants.
    #[inline]
    #[doc(hidden)]
    pub fn traits(&self) -> Traits<'a> {
        let at_level = |level, name| Traits { name, level, ..Traits::default() };
        match *self {
            Write::Put { lease, value } => {
                Traits { lease, value: Some(value), ..at_level(LEVEL_MIN, "put") }
            }
            Write::Append { value } => {
                Traits { reads_old: true, value: Some(value), ..at_level(LEVEL_MIN, "append") }
            }
            Write::Delete => Traits { deletes: true, ..at_level(LEVEL_MIN, "delete") },
            Write::Incr { amount } => Traits {
                reads_old: true,
                number: Some(("amount", amount)),
                ..at_level(LEVEL_MIN, "incr")
            },
            Write::Update { value, lease } => {
                let lease = lease.flatten().map(NewLease::from);
                Traits { reads_old: true, lease, value, ..at_level(LEVEL_MIN, "put") }
            }
            Write::Expire { ttl_ms } => Traits {
                reads_old: true,
                lease: Some(NewLease::Ttl { ttl_ms }),
                ..at_level(LEVEL_0_5, "expire")
            },
            Write::IncrWithTtl { amount, ttl_ms } => Traits {
                level: LEVEL_0_5,
                lease: Some(NewLease::Ttl { ttl_ms }),
                ..Write::Incr { amount }.traits()
            },
        }
    }

    /// Returns the write's name in logs. A put without a lease is called `cas` if it has a
    /// condition.
    #[doc(hidden)]
    pub fn name(&self, only_if: Option<Condition<'_>>) -> &'static str {
        match (self, only_if) {
            (Write::Put { lease: None, .. }, Some(_)) => "cas",
            _ => self.traits().name,
        }
    }

    /// Returns every variant, with empty arguments, for code that must cover them all.
    #[doc(hidden)]
    pub fn kinds() -> Vec<Write<'a>> {
        one_of_each()
    }

    /// Checks that the key's length, the TTL of a new lease and the lengths of the write's values
    /// are within their limits.
    #[inline]
    pub(crate) fn validate(&self, key: &[u8]) -> Result<(), RejectedReason> {
        self.traits().lease.map_or(Ok(()), |lease| lease.validate())?;
        crate::validate_key(key)?;
        validate_values(self)
    }
}

impl<'a> Condition<'a> {
    /// Returns every variant, with empty arguments, for code that must cover them all.
    #[doc(hidden)]
    pub fn kinds() -> Vec<Condition<'a>> {
        one_of_each()
    }
}

/// Rejects `fields` if any byte string in it is longer than `VALUE_LEN_MAX`.
pub(crate) fn validate_values<'a, T: Field<'a>>(fields: &T) -> Result<(), RejectedReason> {
    if T::longest_bytes(fields) > VALUE_LEN_MAX {
        Err(RejectedReason::ValueTooLong)
    } else {
        Ok(())
    }
}
