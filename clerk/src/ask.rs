//! The calls that a clerk can make, and the checks of their limits.

use raft::Index;
use wire::{Expect, Grant, LeaseOp, LockOp, MemberChange, NewLease, Op, OwnedTransaction, RejectedReason, TokenHash, UserOp};

use crate::answer::Cursor;
use crate::range::Range;

/// A call: a write, a read, or a request to a single node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Ask {
    /// Sets the value of a key.
    Put {
        /// The key.
        key: Vec<u8>,
        /// The new value.
        value: Vec<u8>,
    },
    /// Appends to the value of a key. A missing key counts as empty.
    Append {
        /// The key.
        key: Vec<u8>,
        /// The bytes to append.
        value: Vec<u8>,
    },
    /// Deletes a key.
    Delete {
        /// The key.
        key: Vec<u8>,
    },
    /// Deletes all keys with a prefix, at one position.
    DeletePrefix {
        /// The prefix. Empty: all keys.
        prefix: Vec<u8>,
    },
    /// Compare-and-swap: sets the value if the key is as expected.
    Cas {
        /// The key.
        key: Vec<u8>,
        /// The expected state of the key.
        expect: Expectation,
        /// The new value.
        value: Vec<u8>,
    },
    /// Sets the value of a key that is deleted when its lease ends.
    PutLeased {
        /// The key.
        key: Vec<u8>,
        /// The expected state of the key, as for `Cas`.
        expect: Option<Expectation>,
        /// Its lease.
        lease: NewLease,
        /// The new value.
        value: Vec<u8>,
    },
    /// Grants, renews or ends a lease.
    Lease(LeaseOp),
    /// Lists leases by id.
    Leases {
        /// Only those with a higher id; 0: all.
        after: u64,
    },
    /// Claims a lock. The position of the answer is the claim's token.
    ClaimLock {
        /// The name of the lock.
        name: Vec<u8>,
        /// Whether others may hold it at the same time, if all have claimed it in this way.
        shared: bool,
        /// The claim ends with this lease.
        lease: NewLease,
    },
    /// Ends a claim, whether it holds the lock or waits.
    ReleaseLock {
        /// The name of the lock.
        name: Vec<u8>,
        /// The claim's token.
        token: Index,
    },
    /// Waits until a claim holds its lock, or until the claim of a cache is unwanted, which only the leader knows.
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
    /// Claims the keys with a prefix for a cache. The position of the answer is the claim's token, and the id of its lease.
    ClaimCache {
        /// The prefix.
        prefix: Vec<u8>,
        /// Whether others may cache such keys at the same time.
        shared: bool,
        /// How long it lasts without a renewal, in milliseconds.
        ttl_ms: u64,
    },
    /// Lists the claims of locks by name, those of a lock by token.
    Locks {
        /// The name of the first lock.
        from: Vec<u8>,
        /// Only those of this lock with a higher token; 0: all.
        after: Index,
    },
    /// Changes a user.
    ChangeUser {
        /// Its name.
        name: String,
        /// What to change.
        change: UserChange,
    },
    /// Lists the users. Only an admin of all keys may do that.
    Users,
    /// Adds to a number in decimal text. A missing key counts as 0.
    Incr {
        /// The key.
        key: Vec<u8>,
        /// The number to add.
        amount: i64,
    },
    /// Writes several keys if some are as expected.
    Transaction(OwnedTransaction),
    /// Reads several keys at one position. Those that exist are returned, in the order of this list.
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
    /// Reads the next page. Only the node that returned the last one has it, so no other is asked, and it may take the whole timeout.
    ScanNext {
        /// From the last page.
        cursor: Cursor,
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
    /// The status of the node at this address. It is asked once, and any failure ends the call.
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

/// How a user is changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum UserChange {
    /// It is new, without a token and without roles.
    Add,
    /// It is removed.
    Remove,
    /// It gets a role.
    Grant(Grant),
    /// It loses a role.
    Revoke(Grant),
    /// It gets a token with this hash, which replaces the previous token.
    SetToken(TokenHash),
}

/// The condition of an [`Ask::Cas`].
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Expectation {
    /// The key does not exist.
    Absent,
    /// The key has this value.
    Value(Vec<u8>),
    /// The key has this version.
    Version(u64),
}

impl Expectation {
    fn borrow(&self) -> Expect<'_> {
        match self {
            Expectation::Absent => Expect::Absent,
            Expectation::Value(value) => Expect::Value(value),
            Expectation::Version(version) => Expect::Version(*version),
        }
    }
}

impl Ask {
    /// Whether it changes anything. Only then can its outcome be unknown.
    pub fn is_write(&self) -> bool {
        self.op().is_some() || matches!(self, Ask::ChangeMembers(_) | Ask::TransferLeader { .. } | Ask::PinLevel { .. })
    }

    /// The operation as it is logged, if it writes a key.
    pub fn op(&self) -> Option<Op<'_>> {
        match self {
            Ask::Put { key, value } => Some(Op::Put { key, value }),
            Ask::Append { key, value } => Some(Op::Append { key, value }),
            Ask::Delete { key } => Some(Op::Delete { key }),
            Ask::DeletePrefix { prefix } => Some(Op::DeletePrefix { prefix }),
            Ask::Cas { key, expect, value } => Some(Op::Cas { key, expect: expect.borrow(), value }),
            Ask::PutLeased { key, expect, lease, value } => {
                Some(Op::PutLeased { key, expect: expect.as_ref().map(Expectation::borrow), lease: *lease, value })
            }
            Ask::Lease(op) => Some(Op::Lease(*op)),
            Ask::ClaimLock { name, shared, lease } => Some(Op::Lock(LockOp::Claim { name, shared: *shared, lease: *lease })),
            Ask::ClaimCache { prefix, shared, ttl_ms } => Some(Op::Lock(LockOp::Cache { prefix, shared: *shared, ttl_ms: *ttl_ms })),
            Ask::ReleaseLock { name, token } => Some(Op::Lock(LockOp::Release { name, token: *token })),
            Ask::ChangeUser { name, change } => Some(Op::User(match change {
                UserChange::Add => UserOp::Add { name },
                UserChange::Remove => UserOp::Remove { name },
                UserChange::Grant(Grant { role, prefix }) => UserOp::Grant { name, role: *role, prefix },
                UserChange::Revoke(Grant { role, prefix }) => UserOp::Revoke { name, role: *role, prefix },
                UserChange::SetToken(token) => UserOp::SetToken { name, token: *token },
            })),
            Ask::Incr { key, amount } => Some(Op::Incr { key, amount: *amount }),
            Ask::Transaction(transaction) => Some(Op::Transaction(transaction.borrow())),
            Ask::GetMany { .. } | Ask::Get { .. } | Ask::GetStale { .. } | Ask::Scan(_) | Ask::ScanNext { .. } | Ask::Status { .. } => None,
            Ask::Watch { .. } | Ask::Leases { .. } | Ask::WaitLock { .. } | Ask::Locks { .. } | Ask::Users => None,
            Ask::ChangeMembers(_) | Ask::TransferLeader { .. } | Ask::PinLevel { .. } => None,
        }
    }

    /// Whether it should go to the leader. Any node can answer a stale read or a watch.
    pub(crate) fn prefers_leader(&self) -> bool {
        !matches!(self, Ask::GetStale { .. } | Ask::Watch { .. } | Ask::GetMany { stale: true, .. } | Ask::Scan(Range { stale: true, .. }))
    }

    /// Whether only one node can answer it, so that any failure there ends it.
    pub(crate) fn is_bound(&self) -> bool {
        matches!(self, Ask::ScanNext { .. } | Ask::Status { .. })
    }

    /// Checks the limits that nodes enforce, so that nothing too large is sent.
    pub(crate) fn check(&self) -> Result<(), RejectedReason> {
        match (self, self.op()) {
            (_, Some(op)) => op.validate(),
            (Ask::Get { key } | Ask::GetStale { key }, None) => wire::validate_key(key),
            (Ask::GetMany { keys, .. }, None) => wire::validate_keys(&keys.iter().map(Vec::as_slice).collect::<Vec<_>>()),
            _ => Ok(()),
        }
    }
}
