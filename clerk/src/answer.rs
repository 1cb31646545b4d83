//! The results of calls.

use raft::{Index, NodeId};
use wire::{Change, ClaimState, LeaseStatus, LockClaim, NodeStatus, Page, User, Value, Written};

use crate::core::ids::ConnectionId;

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
        /// Milliseconds since the node was up to date with its leader. `None`: not since it started.
        age_ms: Option<u64>,
    },
    /// The result of a `Scan`, `ScanNext` or `GetMany`. For `GetMany` it is the only page.
    Page {
        /// The keys and their position.
        page: Page,
        /// Requests the next page. `None`: this is the last.
        next: Option<Cursor>,
    },
    /// The result of a `Watch`.
    Changes {
        /// There are no other changes up to here.
        position: Index,
        /// In the order of the log.
        changes: Vec<Change>,
    },
    /// The result of a `Leases`.
    Leases {
        /// By id.
        leases: Vec<LeaseStatus>,
        /// Whether there are no more.
        last: bool,
    },
    /// The result of a `Users`, by name.
    Users(Vec<User>),
    /// The result of a `WaitLock`.
    Claim(ClaimState),
    /// The result of a `Locks`.
    Locks {
        /// By name, those of a lock by token.
        claims: Vec<LockClaim>,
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

/// The position of an open scan. It is valid only on the connection on which the scan began.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Cursor {
    pub(crate) connection: ConnectionId,
    pub(crate) scan: u64,
}
