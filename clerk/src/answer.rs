//! The results of calls.

use raft::{Index, NodeId};
use wire::{
    ClaimState, KeyRecord, LeaseStatus, LockClaim, NodeStatus, Query, RangePage, User,
    WriteOutcome, Written,
};

use crate::cache::Listing;
use crate::core::ConnectionId;
use crate::error::{ClerkError, effective};
use crate::lists::Listed;
use crate::request::Request;

/// The result of a call that succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The result of a write.
    Written(Written),
    /// The result of a `Get`.
    Records {
        /// The log index at which they were read.
        position: Index,
        /// For a stale read: milliseconds since the node was up to date with its leader, if it has
        /// been since its start.
        age_ms: Option<u64>,
        /// The keys that exist, in the order of the request.
        records: Vec<KeyRecord>,
    },
    /// The result of a `Range`, or a later page of it.
    Range {
        /// The keys and their position.
        page: RangePage,
        /// Requests the next page. `None`: this is the last.
        next: Option<Request>,
    },
    /// The result of a `Backup`.
    Backup {
        /// The records and their position.
        part: wire::BackupPart,
        /// Requests the next part. `None`: this is the last.
        next: Option<Request>,
    },
    /// The result of an `Events`.
    Events(wire::EventsPage),
    /// The result of a `LeaseKeys`.
    LeaseKeys(wire::LeaseKeys),
    /// The result of a transaction that has read keys. Any other gives `Written`.
    Transacted(Transacted),
    /// The result of a `Leases`.
    Leases {
        /// The log index at which they were read.
        position: Index,
        /// By id.
        leases: Vec<Listed<LeaseStatus>>,
        /// Whether there are no more.
        last: bool,
    },
    /// The result of a `Users`, by name.
    Users(Vec<User>),
    /// The result of a `WhoAmI` or `WhoIs`.
    Caller {
        /// `None`: this client is not a user.
        user: Option<User>,
        /// Whether roles are enforced. Otherwise every client may do everything.
        enforced: bool,
    },
    /// The result of a `WaitLock`.
    Claim(ClaimState),
    /// The result of a `Locks`.
    Locks {
        /// The log index at which they were read.
        position: Index,
        /// By name, those of a lock by token.
        claims: Vec<Listed<LockClaim>>,
        /// Whether there are no more.
        last: bool,
    },
    /// The result of a `Status`.
    Status(Box<NodeStatus>),
    /// The result of a `ChangeMembers` or `PinLevel`.
    Changed {
        /// The log index of the change.
        position: Index,
    },
    /// The result of a `TransferLeader`.
    Transferred {
        /// The new leader.
        leader: NodeId,
    },
}

impl Answer {
    /// The result of a transaction, with or without reads. Fails if a chosen step was impossible.
    ///
    /// # Panics
    /// If the call was no write.
    pub fn transacted(self) -> Result<Transacted, ClerkError> {
        if let Answer::Transacted(done) = self {
            return Ok(done);
        }
        let written = self.written();
        let unknown = || ClerkError::Unknown { resume: None, endpoints: Vec::new() };
        Transacted::of(written).ok_or_else(|| effective(written).err().unwrap_or_else(unknown))
    }

    pub(crate) fn written(self) -> Written {
        match self {
            Answer::Written(written) => written,
            Answer::Transacted(done) => done.written(),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    pub(crate) fn reading(self) -> Reading {
        let Listing { mut items, position } = self.listing();
        Reading { value: items.pop(), position }
    }

    pub(crate) fn listing(self) -> Listing {
        match self {
            Answer::Records { position, records, .. }
            | Answer::Range { page: RangePage { position, records, .. }, .. } => {
                Listing { items: records, position }
            }
            _ => unreachable!("the core answers what was asked"),
        }
    }

    pub(crate) fn page(self) -> (RangePage, Option<Request>) {
        let Answer::Range { page, next } = self else {
            unreachable!("the core answers what was asked")
        };
        (page, next)
    }
}

/// The rest of a scan or a backup. It is valid only on the connection on which that began.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor {
    pub(crate) connection: ConnectionId,
    pub(crate) query: Query,
}

/// The result of [`Clerk::get`](crate::Clerk::get).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reading {
    /// `None`: the key does not exist.
    pub value: Option<KeyRecord>,
    /// The log index at which it was read.
    pub position: Index,
}

/// The result of [`Clerk::get_stale`](crate::Clerk::get_stale).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StaleReading {
    /// `None`: the key does not exist.
    pub value: Option<KeyRecord>,
    /// The log index at which it was read. Later writes are not included.
    pub position: Index,
    /// Milliseconds since the node was up to date with its leader. `None`: not since it started.
    pub age_ms: Option<u64>,
}

/// A value was written.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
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

/// Keys were deleted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Deleted {
    /// The number of keys.
    pub count: u64,
    /// The log index of the write.
    pub position: Index,
}

/// A number was changed.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Incremented {
    /// The sum.
    pub value: i64,
    /// The key's new version.
    pub version: u64,
    /// The log index of the write.
    pub position: Index,
}

/// A transaction has taken effect.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Transacted {
    /// Its log index.
    pub position: Index,
    /// The log index of the last change of any key: `position` if it has changed one.
    pub revision: Index,
    /// A bit for each transaction that was reached, in order from the lowest: whether its compares
    /// held. See [`wire::Txn::taken`].
    pub branches: u64,
    /// The number of keys that it has deleted.
    pub deleted: u32,
    /// A page for each read that was taken, in order. `None`: they are gone from the history, as
    /// after a late retry.
    pub reads: Option<Vec<RangePage>>,
}

impl Transacted {
    /// From a reply without reads. `None`: the transaction has failed.
    fn of(written: Written) -> Option<Transacted> {
        let (branches, deleted, has_reads, revision) = match written.outcome {
            WriteOutcome::Decided { branches, deleted, has_reads, revision } => {
                (branches, deleted, has_reads, revision)
            }
            WriteOutcome::CheckFailed { revision, .. } => (0, 0, false, revision),
            _ => return None,
        };
        let reads = (!has_reads).then(Vec::new);
        Some(Transacted { position: written.position, revision, branches, deleted, reads })
    }

    /// Whether the outermost compares held.
    pub fn succeeded(&self) -> bool {
        self.branches & 1 == 1
    }

    /// The result as a `Decided` outcome, without the reads.
    pub fn written(&self) -> Written {
        let Transacted { position, revision, branches, deleted, ref reads } = *self;
        let has_reads = reads.as_ref().is_none_or(|pages| !pages.is_empty());
        Written {
            outcome: WriteOutcome::Decided { branches, deleted, has_reads, revision },
            position,
        }
    }
}
