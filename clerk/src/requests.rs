//! A constructor for each kind of request, which fixes the type of its result.
//!
//! Writes need none, because an [`Op`](wire::Op) converts to a `TypedRequest<Written>`.

use raft::{Index, NodeId};
use wire::{
    EventsPage, EventsRead, LeaseId, LeaseKeys, LeaseStatus, LockClaim, LogPage, MemberChange,
    NodeStatus, OwnedOp, Query, RangeRead, TokenHash, Txn, User,
};

use crate::answer::{BackupPage, Identity, ListPage, Page, Records, WriteReply};
use crate::request::{Request, TypedRequest};
use crate::results::{Reading, StaleReading, Transacted};

/// Builds a linearizable read of one key.
pub fn get(key: impl AsRef<[u8]>) -> TypedRequest<Reading> {
    TypedRequest::new(Request::Read(Query::get(key)))
}

/// Builds a read of one key from any node, whose value may be old.
pub fn get_stale(key: impl AsRef<[u8]>) -> TypedRequest<StaleReading> {
    TypedRequest::new(Request::Read(Query::get_stale(key)))
}

/// Builds a read of several keys at one log position.
pub fn get_many(
    keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    stale: bool,
) -> TypedRequest<Records> {
    TypedRequest::new(Request::Read(Query::get_many(keys, stale)))
}

/// Builds a read of no keys, which only returns the current log position.
pub fn position(stale: bool) -> TypedRequest<Records> {
    TypedRequest::new(Request::Read(Query::position(stale)))
}

/// Builds a read of a range whose later pages can come from any node.
pub fn range(read: RangeRead, stale: bool) -> TypedRequest<Page> {
    TypedRequest::new(Request::Read(Query::range(read, stale)))
}

/// Builds a read of a range whose later pages come from the same node, which keeps the keys as they
/// were at the first page.
pub fn scan(read: RangeRead, stale: bool) -> TypedRequest<Page> {
    TypedRequest::new(Request::Read(Query::scan(read, stale)))
}

/// Builds a request for a page of changes of keys.
pub fn events(read: EventsRead) -> TypedRequest<EventsPage> {
    events_by(read, None)
}

/// Builds a request for a page of the changes that `user` has made, or of all without one.
pub fn events_by(read: EventsRead, user: Option<String>) -> TypedRequest<EventsPage> {
    TypedRequest::new(Request::Read(Query::events(read, user)))
}

/// Builds a request for a page of the leases whose ids are above `after`.
pub fn leases(after: u64) -> TypedRequest<ListPage<LeaseStatus>> {
    TypedRequest::new(Request::Read(Query::Leases { after }))
}

/// Builds a request for the status of a lease and, if `from` is given, a page of its keys.
pub fn lease_keys(lease: LeaseId, from: Option<Vec<u8>>) -> TypedRequest<LeaseKeys> {
    TypedRequest::new(Request::Read(Query::LeaseKeys { lease, from }))
}

/// Builds a request for a page of the holders and waiters of locks, starting after the one with
/// fencing token `after` of the lock named `from`.
pub fn locks(from: Vec<u8>, after: Index) -> TypedRequest<ListPage<LockClaim>> {
    TypedRequest::new(Request::Read(Query::Locks { from, after }))
}

/// Builds a request for all users, sorted by name.
pub fn users() -> TypedRequest<Vec<User>> {
    TypedRequest::new(Request::Read(Query::Users))
}

/// Builds a request for the user as which this client is logged in.
pub fn who_am_i() -> TypedRequest<Identity> {
    TypedRequest::new(Request::Read(Query::WhoAmI))
}

/// Builds a request for the user that owns a token.
pub fn who_is(token: TokenHash) -> TypedRequest<Identity> {
    TypedRequest::new(Request::Read(Query::WhoIs { token }))
}

/// Builds a request for the first part of a new backup.
pub fn backup() -> TypedRequest<BackupPage> {
    TypedRequest::new(Request::Read(Query::Backup { part: 0 }))
}

/// Builds a request for the first part of a base: a backup that includes the key history.
pub fn base() -> TypedRequest<BackupPage> {
    TypedRequest::new(Request::Read(Query::Base))
}

/// Builds a request for a page of the log entries after `after`. With `None`, the reply has the
/// node's applied position, but no entries.
pub fn log(after: Option<Index>) -> TypedRequest<LogPage> {
    TypedRequest::new(Request::Read(Query::Log { after }))
}

/// Builds a request that runs a transaction.
pub fn txn(txn: &Txn<'_>) -> TypedRequest<Transacted> {
    TypedRequest::new(Request::Write(txn.into()))
}

/// Builds a write request whose result is a [`WriteReply`]: the outcome as the node reported it,
/// even an unsuccessful one, and what a transaction has read.
pub fn write_with_reads(op: OwnedOp) -> TypedRequest<WriteReply> {
    TypedRequest::new(Request::Write(op))
}

/// Builds a request for the status of the node at `address`.
pub fn status(address: String) -> TypedRequest<Box<NodeStatus>> {
    TypedRequest::new(Request::Status { address })
}

/// Builds a change of the membership, whose result is its log index.
pub fn change_members(change: MemberChange) -> TypedRequest<Index> {
    TypedRequest::new(Request::ChangeMembers(change))
}

/// Builds a request that sets or removes the limit on the cluster's level (the version of its
/// operations and formats). Its result is its log index.
pub fn pin_level(level: Option<u16>) -> TypedRequest<Index> {
    TypedRequest::new(Request::PinLevel { level })
}

/// Builds a transfer of leadership to the named voter, or to any. Its result is the new leader.
pub fn transfer_leader(to: Option<String>) -> TypedRequest<NodeId> {
    TypedRequest::new(Request::TransferLeader { to })
}
