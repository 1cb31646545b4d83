//! The results of calls.

use raft::{Index, NodeId};
use wire::{Change, ClaimState, LeaseStatus, LockClaim, NodeStatus, Page, User, Value, Written};

use crate::core::ConnectionId;
use crate::lists::Listed;

/// The result of a call that succeeded.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Answer {
    /// The result of a write.
    Written(Written),
    /// The result of a `Get`.
    Value {
        /// `None`: the key does not exist.
        value: Option<Value>,
        /// The log index at which it was read.
        position: Index,
    },
    /// The result of a `GetStale`.
    StaleValue {
        /// `None`: the key does not exist.
        value: Option<Value>,
        /// The log index at which it was read.
        position: Index,
        /// Milliseconds since the node was up to date with its leader. `None`: not since it
        /// started.
        age_ms: Option<u64>,
    },
    /// The result of a `Scan`, `ScanNext` or `GetMany`. For `GetMany` it is the only page.
    Page {
        /// The keys and their position.
        page: Page,
        /// Requests the next page. `None`: this is the last.
        next: Option<Cursor>,
    },
    /// The result of a `Backup`.
    Backup {
        /// The records and their position.
        part: wire::BackupPart,
        /// Requests the next part. `None`: this is the last.
        next: Option<Cursor>,
    },
    /// The result of a `Watch`.
    Changes {
        /// There are no other changes up to here.
        position: Index,
        /// In the order of the log.
        changes: Vec<Change>,
    },
    /// The result of a `Range`.
    Range(wire::RangePage),
    /// The result of an `Events`.
    Events(wire::EventsPage),
    /// The result of a `LeaseKeys`.
    LeaseKeys(wire::LeaseKeys),
    /// The result of a full transaction that has taken effect. One that has not gives `Written`.
    Transacted(Transacted),
    /// The result of a `Leases`.
    Leases {
        /// By id.
        leases: Vec<Listed<LeaseStatus>>,
        /// Whether there are no more.
        last: bool,
    },
    /// The result of a `Users`, by name.
    Users(Vec<User>),
    /// The result of a `WhoAmI`.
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
    pub(crate) fn written(self) -> Written {
        match self {
            Answer::Written(written) => written,
            Answer::Transacted(done) => done.written(),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    pub(crate) fn page(self) -> (Page, Option<Cursor>) {
        let Answer::Page { page, next } = self else {
            unreachable!("the core answers what was asked")
        };
        (page, next)
    }
}

/// The position of an open scan. It is valid only on the connection on which the scan began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    pub(crate) connection: ConnectionId,
    pub(crate) scan: u64,
}

/// The result of [`Clerk::get`](crate::Clerk::get).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Reading {
    /// `None`: the key does not exist.
    pub value: Option<Value>,
    /// The log index at which it was read.
    pub position: Index,
}

/// The result of [`Clerk::get_stale`](crate::Clerk::get_stale).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StaleReading {
    /// `None`: the key does not exist.
    pub value: Option<Value>,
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
        Stored { version: written.version, position: written.position }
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

/// A full transaction has taken effect.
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
    pub reads: Option<Vec<wire::RangePage>>,
}

impl Transacted {
    /// Whether the outermost compares held.
    pub fn succeeded(&self) -> bool {
        self.branches & 1 == 1
    }

    /// The same without the reads, as a session keeps it.
    pub fn written(&self) -> Written {
        let outcome =
            wire::WriteOutcome::Decided { branches: self.branches, deleted: self.deleted };
        Written { outcome, version: self.revision.0, position: self.position }
    }
}
