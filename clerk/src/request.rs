//! The requests that a clerk can make, and the checks of their limits.

use std::marker::PhantomData;

use wire::{LeaseOp, MemberChange, Op, OwnedOp, Query, RangeRead, RejectedReason, Written};

use crate::answer::{Cursor, Page};

/// An operation that a client asks of the cluster: a write, a read, or an administrative request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Request {
    /// A write of keys, leases, locks or users. Make it from an [`Op`]:
    /// `Op::delete(key).into()`.
    Write(OwnedOp),
    /// A read. Any node can answer it.
    Read(Query),
    /// A request for the next page of a scan or backup. Only that node has it, so no other is
    /// asked, and it may take the whole timeout.
    Next(Cursor),
    /// A request for the status of one node. It is retried only while that node is silent.
    Status {
        /// The node's address, as `HOST:PORT`.
        address: String,
    },
    /// Changes the membership of the cluster.
    ChangeMembers(MemberChange),
    /// Hands leadership to another voter.
    TransferLeader {
        /// The name of the voter that is to lead, or `None` to let the leader choose.
        to: Option<String>,
    },
    /// Sets or removes an upper limit for the cluster's level, which says what operations and
    /// formats it may use.
    PinLevel {
        /// The highest level (version of operations and formats) that the cluster may reach, or
        /// `None` to remove the limit.
        level: Option<u16>,
    },
}

impl From<Op<'_>> for Request {
    fn from(op: Op<'_>) -> Request {
        Request::Write(op.into())
    }
}

impl From<OwnedOp> for Request {
    fn from(op: OwnedOp) -> Request {
        Request::Write(op)
    }
}

impl Request {
    /// Returns whether the request changes anything. Only then can its outcome be unknown.
    pub fn is_write(&self) -> bool {
        matches!(
            self,
            Request::Write(_)
                | Request::ChangeMembers(_)
                | Request::TransferLeader { .. }
                | Request::PinLevel { .. }
        )
    }

    /// Returns the operation of a valid `Write`.
    pub fn op(&self) -> Option<Op<'_>> {
        if let Request::Write(op) = self { op.borrow() } else { None }
    }

    /// Returns the query, if the request is a read.
    pub fn query(&self) -> Option<&Query> {
        match self {
            Request::Read(query) | Request::Next(Cursor { query, .. }) => Some(query),
            _ => None,
        }
    }

    /// Returns whether the request renews a lease, and so must not wait behind other writes.
    pub(crate) fn is_renewal(&self) -> bool {
        matches!(self.op(), Some(Op::Lease(LeaseOp::Keep { .. })))
    }

    /// Returns whether the request should go to the leader. Any node can answer a stale read or a
    /// watch.
    pub(crate) fn prefers_leader(&self) -> bool {
        !self.query().is_some_and(|query| query.is_stale() || query.as_events().is_some())
    }

    /// Returns whether the request is a stale range read at a fixed position, which is how
    /// [`Query::later_page`] asks for the pages of a list after the first.
    pub(crate) fn is_later_page(&self) -> bool {
        let Some(Query::Range { read, stale, .. }) = self.query() else { return false };
        *stale && matches!(read.at, wire::At::Position(_))
    }

    /// Returns whether only one particular node can answer the request.
    pub(crate) fn is_bound(&self) -> bool {
        matches!(self, Request::Next(_) | Request::Status { .. })
    }

    /// Checks the limits that nodes enforce, so that nothing too large is sent.
    pub(crate) fn check(&self) -> Result<(), RejectedReason> {
        match self {
            Request::Write(op) => op.validate(),
            Request::Read(query) => query.validate(),
            _ => Ok(()),
        }
    }
}

/// A request whose result has the type `T`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct TypedRequest<T> {
    request: Request,
    result: PhantomData<fn() -> T>,
}

impl<T> TypedRequest<T> {
    pub(crate) fn new(request: Request) -> TypedRequest<T> {
        TypedRequest { request, result: PhantomData }
    }

    /// Returns the request without the type of its result.
    pub fn untyped(&self) -> &Request {
        &self.request
    }
}

impl<T> From<TypedRequest<T>> for Request {
    fn from(typed: TypedRequest<T>) -> Request {
        typed.request
    }
}

impl From<Op<'_>> for TypedRequest<Written> {
    fn from(op: Op<'_>) -> Self {
        TypedRequest::new(op.into())
    }
}

impl From<OwnedOp> for TypedRequest<Written> {
    fn from(op: OwnedOp) -> Self {
        TypedRequest::new(op.into())
    }
}

impl From<Range> for TypedRequest<Page> {
    fn from(range: Range) -> Self {
        TypedRequest::new(range.into())
    }
}

/// The keys of a scan, in byte order. The default is all keys, linearizable.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct Range {
    /// The start of the range, included.
    pub from: Vec<u8>,
    /// The end of the range, excluded, or `None` for no end.
    pub to: Option<Vec<u8>>,
    /// The maximum number of keys.
    pub limit: Option<u64>,
    /// Whether the values are left empty.
    pub keys_only: bool,
    /// Whether any node may reply from its own state, without asking the leader. The values may
    /// then be old.
    pub stale: bool,
}

impl Range {
    /// Selects all keys that begin with `prefix`.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> Range {
        let from = prefix.as_ref().to_vec();
        Range { to: wire::prefix_end(&from), from, ..Range::default() }
    }

    /// Selects the keys from `from`, included, up to `to`, excluded. With `None` there is no end.
    pub fn new(from: impl Into<Vec<u8>>, to: Option<Vec<u8>>) -> Range {
        Range { from: from.into(), to, ..Range::default() }
    }

    /// Sets the maximum number of keys.
    #[must_use]
    pub fn with_limit(self, limit: impl Into<Option<u64>>) -> Self {
        Self { limit: limit.into(), ..self }
    }

    /// Sets whether the values are left out.
    #[must_use]
    pub fn with_keys_only(self, keys_only: bool) -> Self {
        Self { keys_only, ..self }
    }

    /// Sets whether any node may reply from its own state, which may be old.
    #[must_use]
    pub fn with_stale(self, stale: bool) -> Self {
        Self { stale, ..self }
    }
}

impl From<Range> for RangeRead {
    fn from(Range { from, to, limit, keys_only, stale: _ }: Range) -> RangeRead {
        let mut read = RangeRead::default();
        read.from = from;
        read.to = to;
        read.limit = limit;
        read.keys_only = keys_only;
        read
    }
}

/// Builds the request for the first page of a scan.
impl From<Range> for Request {
    fn from(range: Range) -> Request {
        let stale = range.stale;
        Request::Read(Query::scan(range.into(), stale))
    }
}
