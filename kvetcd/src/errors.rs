//! etcd's errors. Its clients compare both the code and the whole message.

use clerk::{BusyReason, ClerkError, Reason, RefusedReason, RejectedReason};
use tonic::{Code, Status};

pub(crate) type Result<T, E = Error> = std::result::Result<T, E>;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Error {
    /// The requested revision is compacted. Only the changes after this log position are kept.
    Compacted(u64),
    FutureRevision,
    EmptyKey,
    KeyNotFound,
    ValueProvided,
    LeaseProvided,
    InvalidSort,
    DuplicateKey,
    TooManyOps,
    TooLarge,
    LeaseNotFound,
    LeaseExists,
    TtlTooLarge,
    NoSpace,
    TooManyRequests,
    /// A response must wait for memory: see `Buffer::recover`.
    NoMemory,
    NoLeader,
    /// The request has timed out. This is the only error of a write that may have taken effect.
    TimedOut,
    Stopped,
    AuthNotEnabled,
    AuthFailed,
    NoUser,
    InvalidToken,
    Denied,
    /// An error for which etcd's server has no fixed text.
    Other(Code, String),
}

impl Error {
    pub(crate) fn invalid(why: impl std::fmt::Display) -> Error {
        Error::Other(Code::InvalidArgument, format!("kvetcd: {why}"))
    }

    pub(crate) fn unimplemented(why: impl std::fmt::Display) -> Error {
        Error::Other(Code::Unimplemented, format!("kvetcd: {why}"))
    }
}

impl From<Error> for Status {
    fn from(error: Error) -> Status {
        use Code::{FailedPrecondition, InvalidArgument, OutOfRange, ResourceExhausted};
        let (code, text) = match error {
            Error::Compacted(_) => (OutOfRange, "mvcc: required revision has been compacted"),
            Error::FutureRevision => (OutOfRange, "mvcc: required revision is a future revision"),
            Error::EmptyKey => (InvalidArgument, "key is not provided"),
            Error::KeyNotFound => (InvalidArgument, "key not found"),
            Error::ValueProvided => (InvalidArgument, "value is provided"),
            Error::LeaseProvided => (InvalidArgument, "lease is provided"),
            Error::InvalidSort => (InvalidArgument, "invalid sort option"),
            Error::DuplicateKey => (InvalidArgument, "duplicate key given in txn request"),
            Error::TooManyOps => (InvalidArgument, "too many operations in txn request"),
            Error::TooLarge => (InvalidArgument, "request is too large"),
            Error::LeaseNotFound => (Code::NotFound, "requested lease not found"),
            Error::LeaseExists => (FailedPrecondition, "lease already exists"),
            Error::TtlTooLarge => (OutOfRange, "too large lease TTL"),
            Error::NoSpace => (ResourceExhausted, "mvcc: database space exceeded"),
            Error::TooManyRequests | Error::NoMemory => (ResourceExhausted, "too many requests"),
            Error::NoLeader => (Code::Unavailable, "no leader"),
            Error::TimedOut => (Code::Unavailable, "request timed out"),
            Error::Stopped => (Code::Unavailable, "server stopped"),
            Error::AuthNotEnabled => (FailedPrecondition, "authentication is not enabled"),
            Error::AuthFailed => {
                (InvalidArgument, "authentication failed, invalid user ID or password")
            }
            Error::NoUser => (InvalidArgument, "user name is empty"),
            Error::InvalidToken => (Code::Unauthenticated, "invalid auth token"),
            Error::Denied => (Code::PermissionDenied, "permission denied"),
            Error::Other(code, message) => return Status::new(code, message),
        };
        Status::new(code, format!("etcdserver: {text}"))
    }
}

impl From<ClerkError> for Error {
    fn from(error: ClerkError) -> Error {
        use RejectedReason as Why;
        let any = |is: fn(&Reason) -> bool| error.endpoints().iter().any(|tried| is(&tried.reason));
        let is_full = any(|why| {
            matches!(why, Reason::Busy { reason: BusyReason::Full | BusyReason::NoSpace })
        });
        let is_busy = any(|why| matches!(why, Reason::Busy { .. }));
        let is_no_user =
            any(|why| matches!(why, Reason::Refused { reason: RefusedReason::NoUser, .. }));
        match error {
            ClerkError::NotDone { .. } if is_full => Error::NoSpace,
            ClerkError::NotDone { .. } if is_busy => Error::TooManyRequests,
            ClerkError::NotDone { .. } => Error::NoLeader,
            ClerkError::Refused { .. } if is_no_user => Error::InvalidToken,
            ClerkError::Refused { .. } => {
                Error::Other(Code::Unavailable, format!("kvetcd: {}", explain(&error)))
            }
            ClerkError::PositionGone { oldest } => Error::Compacted(oldest.0),
            ClerkError::Denied { .. } => Error::Denied,
            ClerkError::KeyNotFound => Error::KeyNotFound,
            ClerkError::LeaseNotFound => Error::LeaseNotFound,
            ClerkError::LeaseExists => Error::LeaseExists,
            ClerkError::Rejected { reason: Why::NoSuchPosition } => Error::FutureRevision,
            ClerkError::Rejected { reason: Why::KeyWrittenTwice } => Error::DuplicateKey,
            ClerkError::Rejected {
                reason: Why::TooLarge | Why::KeyTooLong | Why::ValueTooLong,
            } => Error::TooLarge,
            ClerkError::Rejected { reason: Why::LeaseId } => {
                Error::invalid("this lease ID is reserved: choose a positive one")
            }
            ClerkError::Rejected { .. } | ClerkError::Declined { .. } => {
                Error::Other(Code::FailedPrecondition, format!("kvetcd: {error}"))
            }
            _ => Error::TimedOut,
        }
    }
}

/// Formats an error of the clerk with the option names of the gateway. The nodes and `clerk` advise
/// the options of `kvcli`. Those of the gateway have other names, because its `--tls` is for its
/// own clients.
pub(crate) fn explain(error: &impl ToString) -> String {
    error.to_string().replace("--tls-", "--cluster-").replace("--tls", "--cluster-tls")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_advice_in_errors_uses_the_option_names_of_the_gateway() {
        let message = "set --tls-ca or --tls".to_owned();
        let text = explain(&ClerkError::Refused { message, resume: None, endpoints: Vec::new() });
        assert!(text.contains("set --cluster-ca or --cluster-tls"), "{text}");
    }

    #[test]
    fn a_write_of_unknown_outcome_is_reported_as_a_timeout_whatever_its_last_error_was() {
        for (reason, if_not_done) in [
            (Reason::Busy { reason: BusyReason::Full }, Error::NoSpace),
            (Reason::Busy { reason: BusyReason::Waiting }, Error::TooManyRequests),
            (Reason::NotLeader { leader: None }, Error::NoLeader),
        ] {
            let endpoints = vec![clerk::Tried { address: "n1:1".into(), reason }];
            let unknown = ClerkError::Unknown { resume: None, endpoints: endpoints.clone() };
            assert_eq!(Error::from(unknown), Error::TimedOut);
            assert_eq!(Error::from(ClerkError::NotDone { endpoints }), if_not_done);
        }
    }
}
