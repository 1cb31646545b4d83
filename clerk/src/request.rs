//! The calls that a clerk can make, and the checks of their limits.

use raft::Index;
use wire::{LeaseOp, MemberChange, Op, OwnedOp, RejectedReason};

use crate::answer::Cursor;

/// A call: a write, a read, or a request to a single node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// A write of keys, leases, locks or users. Make it from an [`Op`]:
    /// `Op::Delete { key }.into()`.
    Write(OwnedOp),
    /// Lists leases by id.
    Leases {
        /// Only those with a higher id; 0: all.
        after: u64,
    },
    /// Waits until a claim holds its lock, or until the claim of a cache is unwanted, which only
    /// the leader knows.
    WaitLock {
        /// The name of the lock.
        name: Vec<u8>,
        /// The claim's token.
        token: Index,
        /// If nothing has changed after this time, the answer says so.
        wait_ms: u32,
        /// For the claim of a cache: the client no longer uses it, so that the leader may end it.
        unused: bool,
    },
    /// Lists the claims of locks by name, those of a lock by token.
    Locks {
        /// The name of the first lock.
        from: Vec<u8>,
        /// Only those of this lock with a higher token; 0: all.
        after: Index,
    },
    /// Lists the users. Only an admin of all keys may do that.
    Users,
    /// Asks which user this client is.
    WhoAmI,
    /// Reads several keys at one position. Those that exist are returned, in the order of this
    /// list.
    GetMany {
        /// The keys.
        keys: Vec<Vec<u8>>,
        /// Read what any one node has applied, leader or not. The values may be old.
        stale: bool,
    },
    /// Reads a key (linearizable).
    Get {
        /// The key.
        key: Vec<u8>,
    },
    /// Reads what any one node has applied, leader or not. The value may be old.
    GetStale {
        /// The key.
        key: Vec<u8>,
    },
    /// Reads many keys as of one log position. Returns the first page.
    Scan(Range),
    /// Reads the next page. Only the node that returned the last one has it, so no other is asked,
    /// and it may take the whole timeout.
    ScanNext {
        /// From the last page.
        cursor: Cursor,
    },
    /// Reads a part of the whole state, with users and leases. Only an admin of all keys may do
    /// that.
    Backup {
        /// From the last part, as for `ScanNext`. `None` begins a backup.
        cursor: Option<Cursor>,
    },
    /// Waits for changes of keys. Any node can answer.
    Watch {
        /// The keys. Only the ends and `keys_only` matter.
        range: Range,
        /// The position up to which all changes are known.
        since: Index,
        /// If there is no change for this long, the answer has none.
        wait_ms: u32,
    },
    /// Reads a page of a range of keys, now or in the past.
    Range {
        /// The keys.
        read: wire::RangeRead,
        /// Read what any one node has applied, leader or not. The values may be old.
        stale: bool,
    },
    /// Reads or awaits changes with their records. Any node can answer.
    Events(wire::EventsRead),
    /// Reads a lease and a page of its keys.
    LeaseKeys {
        /// Its id.
        lease: wire::LeaseId,
        /// The first key, included. `None`: no keys are wanted.
        from: Option<Vec<u8>>,
    },
    /// The status of the node at this address. Any failure but silence ends the call.
    Status {
        /// `HOST:PORT`.
        address: String,
    },
    /// Changes the membership of the cluster.
    ChangeMembers(MemberChange),
    /// Hands leadership to another voter.
    TransferLeader {
        /// The name of that voter. `None`: the leader chooses.
        to: Option<String>,
    },
    /// Keeps the level of the cluster at or below this one.
    PinLevel {
        /// `None`: it may rise again.
        level: Option<u16>,
    },
}

impl From<Op<'_>> for Request {
    fn from(op: Op<'_>) -> Request {
        Request::Write(op.into())
    }
}

impl Request {
    /// Whether it changes anything. Only then can its outcome be unknown.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Request::Write(_)
                | Request::ChangeMembers(_)
                | Request::TransferLeader { .. }
                | Request::PinLevel { .. }
        )
    }

    /// The operation of a valid `Write`.
    pub fn op(&self) -> Option<Op<'_>> {
        if let Request::Write(op) = self { op.borrow() } else { None }
    }

    /// Whether it renews a lease, and so must not wait behind other writes.
    pub(crate) fn is_renewal(&self) -> bool {
        matches!(self.op(), Some(Op::Lease(LeaseOp::Keep { .. })))
    }

    /// Whether it should go to the leader. Any node can answer a stale read or a watch.
    pub(crate) fn prefers_leader(&self) -> bool {
        !matches!(
            self,
            Request::GetStale { .. }
                | Request::Watch { .. }
                | Request::Events(_)
                | Request::Range { stale: true, .. }
                | Request::GetMany { stale: true, .. }
                | Request::Scan(Range { stale: true, .. })
        )
    }

    /// Whether only one node can answer it, so that any failure there ends it.
    pub(crate) fn is_bound(&self) -> bool {
        matches!(
            self,
            Request::ScanNext { .. } | Request::Backup { cursor: Some(_) } | Request::Status { .. }
        )
    }

    /// Checks the limits that nodes enforce, so that nothing too large is sent.
    pub(crate) fn check(&self) -> Result<(), RejectedReason> {
        match self {
            Request::Write(op) => op.validate(),
            Request::Range { read, .. } => wire::validate_range(&read.from, read.to.as_deref()),
            Request::Events(read) => wire::validate_range(&read.from, read.to.as_deref()),
            Request::Get { key } | Request::GetStale { key } => wire::validate_key(key),
            Request::GetMany { keys, .. } => {
                wire::validate_keys(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>())
            }
            _ => Ok(()),
        }
    }
}

/// The keys of a scan, in byte order. The default is all keys, linearizable.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Range {
    /// The start of the range, included.
    pub from: Vec<u8>,
    /// The end of the range, excluded. `None`: no end.
    pub to: Option<Vec<u8>>,
    /// The maximum number of keys.
    pub limit: Option<u64>,
    /// Return no values.
    pub keys_only: bool,
    /// Read what any one node has applied, leader or not. The values may be old.
    pub stale: bool,
}

impl Range {
    /// All keys with this prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Range {
        let from = prefix.as_ref().to_vec();
        Range { to: wire::prefix_end(&from), from, ..Range::default() }
    }
}
