//! The reply that has completed a request, and its conversion to the request's result type.

use std::io;

use raft::{Index, NodeId};
use wire::{
    BackupPart, EventsPage, KeyRecord, LeaseKeys, LeaseStatus, LockClaim, LogPage, NodeStatus,
    Query, RangePage, Reply, User, WriteOutcome, Written,
};

use crate::core::ConnectionId;
use crate::error::{ClerkError, local};
use crate::lists::Listed;
use crate::request::{Request, TypedRequest};
use crate::results::{Listing, Reading, StaleReading, Transacted};

/// The reply that has completed a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Answer {
    /// The node's reply. The core has checked that its kind fits the request.
    pub reply: Reply,
    /// The request for the next page, if the reply is a part of a range or backup and more follows.
    pub next: Option<Request>,
}

impl Answer {
    /// Wraps the reply to `request` that has arrived on `connection`.
    pub(crate) fn new(request: &Request, reply: Reply, connection: Option<ConnectionId>) -> Answer {
        let next_here = |query| Some(Request::Next(Cursor { connection: connection?, query }));
        let next = match (request.query(), &reply) {
            (_, Reply::Range(RangePage { scan: Some(scan), .. })) => {
                next_here(Query::ScanNext { scan: *scan })
            }
            (Some(Query::Range { read, .. }), Reply::Range(page)) => {
                read.after(page).map(Query::later_page).map(Request::Read)
            }
            (Some(Query::Backup { part }), Reply::Backup(BackupPart { last: false, .. })) => {
                next_here(Query::Backup { part: part + 1 })
            }
            (Some(Query::Base), Reply::Backup(BackupPart { last: false, .. })) => {
                next_here(Query::Backup { part: 1 })
            }
            _ => None,
        };
        Answer { reply, next }
    }

    /// Converts the answer to the result type of its request.
    ///
    /// # Errors
    /// As for [`FromAnswer::from_answer`].
    pub fn decode<T: FromAnswer>(self) -> Result<T, ClerkError> {
        T::from_answer(self)
    }
}

impl From<Reply> for Answer {
    fn from(reply: Reply) -> Answer {
        Answer { reply, next: None }
    }
}

/// Returns whether `reply` is the kind of result that `request` asks for.
pub(crate) fn is_result_of(request: &Request, reply: &Reply) -> bool {
    match request {
        Request::Write(_) => match reply {
            Reply::Transacted { written, .. } => {
                matches!(written.outcome, WriteOutcome::Decided { .. })
            }
            _ => matches!(reply, Reply::Written(_)),
        },
        Request::Read(query) | Request::Next(Cursor { query, .. }) => match query {
            Query::Get { .. } => matches!(reply, Reply::Records { .. }),
            Query::Range { .. } | Query::ScanNext { .. } => matches!(reply, Reply::Range(_)),
            Query::Events(_) | Query::EventsBy { .. } => matches!(reply, Reply::Events(_)),
            Query::Leases { .. } => matches!(reply, Reply::Leases { .. }),
            Query::LeaseKeys { .. } => matches!(reply, Reply::LeaseKeys(_)),
            Query::WaitLock { .. } => matches!(reply, Reply::Claim { .. }),
            Query::Locks { .. } => matches!(reply, Reply::Locks { .. }),
            Query::Users => matches!(reply, Reply::Users { .. }),
            Query::WhoAmI | Query::WhoIs { .. } => matches!(reply, Reply::Caller { .. }),
            Query::Backup { .. } | Query::Base => matches!(reply, Reply::Backup(_)),
            Query::Log { .. } => matches!(reply, Reply::Log(_)),
        },
        Request::Status { .. } => matches!(reply, Reply::Status(_)),
        Request::ChangeMembers(_) | Request::PinLevel { .. } => {
            matches!(reply, Reply::Changed { .. })
        }
        Request::TransferLeader { .. } => matches!(reply, Reply::Transferred { .. }),
    }
}

/// The place at which a scan or backup continues. It is valid only on the connection on which the
/// first page arrived.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Cursor {
    pub(crate) connection: ConnectionId,
    pub(crate) query: Query,
}

/// The result of a read of several keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Records {
    /// The log index at which the keys were read.
    pub position: Index,
    /// The age of a stale read, as in [`StaleReading::age_ms`].
    pub age_ms: Option<u64>,
    /// The keys that exist, in the order of the request.
    pub records: Vec<KeyRecord>,
}

/// One page of a range, with the request for the next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Page {
    /// The keys of this page, and the log position at which they were read.
    pub page: RangePage,
    /// The request for the next page, or `None` if this is the last.
    pub next: Option<TypedRequest<Page>>,
}

/// One part of a backup, with the request for the next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BackupPage {
    /// The records of this part of the backup, and the log position whose state they show.
    pub part: BackupPart,
    /// The request for the next part, or `None` if this is the last.
    pub next: Option<TypedRequest<BackupPage>>,
}

/// One page of the list of leases, or of the list of clients that hold or wait for locks.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ListPage<T> {
    /// The entries of this page: leases sorted by id, or holders and waiters of locks sorted by
    /// lock name and fencing token.
    pub items: Vec<Listed<T>>,
    /// Whether this is the last page.
    pub last: bool,
}

/// The user that a client's credentials belong to.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Identity {
    /// The user, or `None` if the credentials belong to no user.
    pub user: Option<User>,
    /// Whether this client needs roles. Otherwise it may do everything.
    pub enforced: bool,
}

/// The result type of some kind of request.
pub trait FromAnswer: Sized {
    /// Extracts the result from an answer.
    ///
    /// # Errors
    /// If the answer belongs to another kind of request: [`ClerkError::Unknown`] for the result of
    /// a write, and otherwise [`ClerkError::Local`]. [`Transacted`] also fails if a step of the
    /// transaction did, for example an `incr` of a value that is not a number.
    fn from_answer(answer: Answer) -> Result<Self, ClerkError>;
}

impl FromAnswer for Written {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Written(written) | Reply::Transacted { written, .. } => Ok(written),
            _ => Err(ClerkError::unknown(None)),
        }
    }
}

/// The reply to a write: its outcome, even an unsuccessful one, and what a transaction has read.
#[derive(Debug)]
pub struct WriteReply {
    /// The outcome and the position of the write.
    pub written: Written,
    /// A page of keys for each read of the transaction. It is `None` if there were no reads, or if
    /// the key history no longer has their results.
    pub reads: Option<Vec<RangePage>>,
}

impl FromAnswer for WriteReply {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Written(written) => Ok(WriteReply { written, reads: None }),
            Reply::Transacted { written, reads } => Ok(WriteReply { written, reads }),
            _ => Err(ClerkError::unknown(None)),
        }
    }
}

impl FromAnswer for Transacted {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Written(written) => written.try_into(),
            Reply::Transacted { written, reads } => Ok(Transacted { reads, ..written.try_into()? }),
            _ => Err(ClerkError::unknown(None)),
        }
    }
}

impl FromAnswer for Records {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Records { position, age_ms, records } => {
                Ok(Records { position, age_ms, records })
            }
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for Reading {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Records { position, mut records, .. } => {
                Ok(Reading { record: records.pop(), position })
            }
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for StaleReading {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Records { position, age_ms, mut records } => {
                Ok(StaleReading { record: records.pop(), position, age_ms })
            }
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for Listing {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Records { position, records, .. }
            | Reply::Range(RangePage { position, records, .. }) => {
                Ok(Listing { items: records, position })
            }
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for Page {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Range(page) => Ok(Page { page, next: answer.next.map(TypedRequest::new) }),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for BackupPage {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Backup(part) => {
                Ok(BackupPage { part, next: answer.next.map(TypedRequest::new) })
            }
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for LogPage {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Log(page) => Ok(page),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for EventsPage {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Events(page) => Ok(page),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for LeaseKeys {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::LeaseKeys(keys) => Ok(keys),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for ListPage<LeaseStatus> {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Leases { leases, holders, time_ms, last, .. } => {
                Ok(ListPage { items: Listed::all(leases, holders, time_ms), last })
            }
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for ListPage<LockClaim> {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Locks { claims, holders, time_ms, last, .. } => {
                Ok(ListPage { items: Listed::all(claims, holders, time_ms), last })
            }
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for Vec<User> {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Users { users, .. } => Ok(users),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for Identity {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Caller { user, enforced } => Ok(Identity { user, enforced }),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for Box<NodeStatus> {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Status(status) => Ok(status),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for Index {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Changed { position } => Ok(position),
            _ => Err(wrong_kind()),
        }
    }
}

impl FromAnswer for NodeId {
    fn from_answer(answer: Answer) -> Result<Self, ClerkError> {
        match answer.reply {
            Reply::Transferred { leader } => Ok(leader),
            _ => Err(wrong_kind()),
        }
    }
}

fn wrong_kind() -> ClerkError {
    let why = "it belongs to another kind of request";
    local("reading a reply")(io::Error::new(io::ErrorKind::InvalidData, why))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decoding_a_reply_of_the_wrong_kind_fails_without_a_panic() {
        let answer = || Answer::from(Reply::Changed { position: Index(3) });
        assert!(matches!(answer().decode::<Reading>(), Err(ClerkError::Local { .. })));
        assert!(matches!(answer().decode::<Written>(), Err(ClerkError::Unknown { .. })));
        let delete = Written { outcome: WriteOutcome::Deleted, position: Index(3) };
        assert!(matches!(Transacted::try_from(delete), Err(ClerkError::Unknown { .. })));
    }
}
