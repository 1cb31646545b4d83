//! The results that the methods of a clerk return.

use raft::Index;
use wire::{KeyRecord, RangePage, WriteOutcome, Written};

use crate::error::{ClerkError, effective};

/// The result of [`Clerk::get`](crate::Clerk::get).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Reading {
    /// The key's value and metadata, or `None` if the key does not exist.
    pub record: Option<KeyRecord>,
    /// The log index at which the key was read.
    pub position: Index,
}

/// The result of [`Clerk::get_stale`](crate::Clerk::get_stale).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct StaleReading {
    /// The key's value and metadata, or `None` if the key does not exist.
    pub record: Option<KeyRecord>,
    /// The log index at which the key was read. Later writes are not included.
    pub position: Index,
    /// The milliseconds since the node was last up to date with its leader, or `None` if it has not
    /// been since it started.
    pub age_ms: Option<u64>,
}

/// Keys that were read at one log position.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Listing {
    /// The keys that exist, with their values. The keys of a range are in byte order.
    pub items: Vec<KeyRecord>,
    /// The log index at which the keys were read.
    pub position: Index,
}

/// The result of a write that has set a key's value.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Stored {
    /// The key's new version.
    pub version: u64,
    /// The log index of the write.
    pub position: Index,
}

impl Stored {
    pub(crate) fn of(written: Written) -> Stored {
        Stored { version: written.version().unwrap_or(0), position: written.position }
    }
}

/// The result of deleting a key or a prefix.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Deleted {
    /// The number of deleted keys.
    pub count: u64,
    /// The log index of the write.
    pub position: Index,
}

/// The result of [`Clerk::incr`](crate::Clerk::incr).
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Incremented {
    /// The number after the addition.
    pub value: i64,
    /// The key's new version.
    pub version: u64,
    /// The log index of the write.
    pub position: Index,
}

/// The result of [`Clerk::txn`](crate::Clerk::txn).
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Transacted {
    /// The log index of the transaction.
    pub position: Index,
    /// The log index of the last change of any key. It equals `position` if this transaction has
    /// changed a key.
    pub revision: Index,
    /// A bit mask of the branches taken. Each transaction that was reached, nested ones included,
    /// has one bit, from the lowest, which is set if its comparisons held. See
    /// [`Txn::taken`](crate::Txn::taken).
    pub branches: u64,
    /// The number of keys that the transaction has deleted.
    pub deleted: u32,
    /// A page for each read step that was run, in order. It is `None` if the key history no longer
    /// has the results, as after a much later retry.
    pub reads: Option<Vec<RangePage>>,
}

impl Transacted {
    /// Returns whether the outermost comparisons held.
    pub fn succeeded(&self) -> bool {
        self.branches & 1 == 1
    }
}

#[doc(hidden)]
impl TryFrom<Written> for Transacted {
    type Error = ClerkError;

    /// Converts the outcome of a transaction, without its reads. Fails if a step was impossible.
    fn try_from(written: Written) -> Result<Transacted, ClerkError> {
        let position = written.position;
        match written.outcome {
            WriteOutcome::Decided { branches, deleted, has_reads, revision } => {
                let reads = (!has_reads).then(Vec::new);
                Ok(Transacted { position, revision, branches, deleted, reads })
            }
            WriteOutcome::CheckFailed { revision, .. } => Ok(Transacted {
                position,
                revision,
                branches: 0,
                deleted: 0,
                reads: Some(Vec::new()),
            }),
            _ => Err(effective(written).err().unwrap_or_else(|| ClerkError::unknown(None))),
        }
    }
}

/// The result of [`Clerk::settle`](crate::Clerk::settle): the write has taken effect, once.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Settled {
    /// The log index of the write.
    pub position: Index,
    /// The key's new version, if a single key was written. It is 0 after a delete.
    pub version: Option<u64>,
    /// The key's new value, if the write was an `incr`.
    pub sum: Option<i64>,
    /// The result without its reads, if the write was a transaction or a `delete_prefix`.
    pub transacted: Option<Transacted>,
}

impl Settled {
    pub(crate) fn of(written: Written) -> Settled {
        let sum = match written.outcome {
            WriteOutcome::Incremented { sum, .. } => Some(sum),
            _ => None,
        };
        let transacted = Transacted::try_from(written).ok();
        Settled { position: written.position, version: written.version(), sum, transacted }
    }
}
