//! Errors of requests. The variants tell whether a request can simply be repeated.

use std::io;

use raft::Index;
use wire::limits::{
    CACHE_PREFIX_LEN_MAX, CACHE_TTL_MS_MAX, EXAMINED_MAX, HISTORY_BYTES_MAX, HISTORY_BYTES_MIN,
    KEY_LEN_MAX, KEYS_MAX, LOCK_VALUE_LEN_MAX, TRANSACTION_LEN_MAX, TTL_MS_MIN, TXN_DEPTH_MAX,
    VALUE_LEN_MAX, VALUES_LEN_MAX,
};
use wire::{RejectedReason, WriteError, WriteOutcome, Written};

use crate::reason::Tried;
use crate::resume_token::ResumeToken;

/// Why a request failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ClerkError {
    /// The request did not take effect and never will. It is safe to try again.
    #[error("not done: {}", last_reasons(endpoints))]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    NotDone {
        /// Every endpoint tried, and why it did not help.
        endpoints: Vec<Tried>,
    },
    /// The write may have taken effect, or may still do so.
    #[error("unknown, it may have happened: {}", last_reasons(endpoints))]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Unknown {
        /// The token with which the write can be repeated so that it takes effect at most once. If
        /// it is `None`, only a read can tell what has happened, usually because the session was
        /// evicted.
        resume: Option<Box<ResumeToken>>,
        /// Every endpoint tried, and why it did not help.
        endpoints: Vec<Tried>,
    },
    /// The node that served the scan has dropped it, or can no longer be reached. The pages so far
    /// are valid; the rest needs a new scan.
    #[error("the scan is lost: {}", last_reasons(endpoints))]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    ScanLost {
        /// The node and its failure. This is empty if the connection was already closed when the
        /// next page was requested.
        endpoints: Vec<Tried>,
    },
    /// The key history does not go back to the requested log position. To watch, read the keys
    /// again, and continue from there.
    #[error("the changes since then are no longer kept, only those after position {}", oldest.0)]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    PositionGone {
        /// The oldest log position from which a node can continue.
        oldest: Index,
    },
    /// Every endpoint that answered has refused the connection, for example because of wrong
    /// credentials or because it belongs to another cluster.
    #[error("refused: {message}")]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Refused {
        /// The explanation from the last node that refused.
        message: String,
        /// The resume token, if the request was a resumed write. It is still valid at its own
        /// cluster.
        resume: Option<Box<ResumeToken>>,
        /// Every endpoint tried, and why it did not help.
        endpoints: Vec<Tried>,
    },
    /// The cluster has declined the request, such as a change of its members. Nothing was changed.
    #[error("{message}")]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Declined {
        /// The reason for declining, with advice for the operator.
        message: String,
    },
    /// The user has no role that allows the request. Nothing was changed.
    #[error("{message}")]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Denied {
        /// What is not allowed, and who can change that.
        message: String,
    },
    /// The request is invalid and will never be executed.
    #[error("{}", rejected(*reason))]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Rejected {
        /// The rule or limit that the request violates.
        reason: RejectedReason,
    },
    /// In every attempt, other clients changed keys that the transaction had read. Nothing was
    /// changed.
    #[error("not done: conflicts with other clients in {attempts} attempts")]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Conflict {
        /// The number of times that the transaction was run.
        attempts: u32,
    },
    /// The buffered writes of a `Buffered` are lost, because its reservation of the prefix has
    /// expired or the cluster could not be reached.
    #[error("{}", buffer_lost(*unknown))]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    BufferLost {
        /// Whether the buffered transactions may have been committed after all, either all of them
        /// or none.
        unknown: bool,
    },
    /// The key to delete or update does not exist.
    #[error("no such key")]
    KeyNotFound,
    /// The condition of a compare-and-swap did not hold. Nothing was changed.
    #[error("not swapped: the key is at version {version}")]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    NotSwapped {
        /// The key's current version, or 0 if it does not exist.
        version: u64,
    },
    /// The value is not a 64-bit number in decimal text. Nothing was changed.
    #[error("not incremented: the key does not hold a 64-bit number")]
    NotANumber,
    /// The sum does not fit into 64 bits. Nothing was changed.
    #[error("not incremented: the sum would not fit in 64 bits")]
    Overflow,
    /// The lease has expired, was revoked, or never existed. Nothing was changed.
    #[error("no such lease, or it has ended")]
    LeaseNotFound,
    /// A lease with the chosen id exists. Nothing was changed.
    #[error("a lease with this id exists")]
    LeaseExists,
    /// Other clients held the lock until the wait timed out.
    #[error("the lock is held by others")]
    LockHeld,
    /// The lock has expired, or was released. Nothing was changed.
    #[error("the lock was lost")]
    LockLost,
    /// The holders or waiters of the semaphore have asked for another number of slots. Nothing was
    /// changed.
    #[error("other clients use the semaphore with another number of slots: {slots}")]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    SlotsDiffer {
        /// The number of slots that they have asked for.
        slots: u32,
    },
    /// An operation on the client's own machine has failed, such as starting a thread.
    #[error("{doing}: {source}")]
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Local {
        /// The operation that failed, such as "reading the token".
        doing: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
}

/// Constructors for the variants with fields, which cannot be written as literals because they may
/// get more fields. Use them to test how your program handles an error.
impl ClerkError {
    /// Creates [`ClerkError::NotDone`], without endpoints.
    pub fn not_done() -> ClerkError {
        ClerkError::NotDone { endpoints: Vec::new() }
    }

    /// Creates [`ClerkError::Unknown`], without endpoints. Without a token, the write cannot be
    /// retried safely.
    pub fn unknown(resume: Option<ResumeToken>) -> ClerkError {
        ClerkError::Unknown { resume: resume.map(Box::new), endpoints: Vec::new() }
    }

    /// Creates [`ClerkError::ScanLost`], without endpoints.
    pub fn scan_lost() -> ClerkError {
        ClerkError::ScanLost { endpoints: Vec::new() }
    }

    /// Creates [`ClerkError::PositionGone`].
    pub fn position_gone(oldest: Index) -> ClerkError {
        ClerkError::PositionGone { oldest }
    }

    /// Creates [`ClerkError::Refused`], without endpoints or a resume token.
    pub fn refused(message: impl Into<String>) -> ClerkError {
        ClerkError::Refused { message: message.into(), resume: None, endpoints: Vec::new() }
    }

    /// Creates [`ClerkError::Declined`].
    pub fn declined(message: impl Into<String>) -> ClerkError {
        ClerkError::Declined { message: message.into() }
    }

    /// Creates [`ClerkError::Denied`].
    pub fn denied(message: impl Into<String>) -> ClerkError {
        ClerkError::Denied { message: message.into() }
    }

    /// Creates [`ClerkError::Rejected`].
    pub fn rejected(reason: RejectedReason) -> ClerkError {
        ClerkError::Rejected { reason }
    }

    /// Creates [`ClerkError::Conflict`].
    pub fn conflict(attempts: u32) -> ClerkError {
        ClerkError::Conflict { attempts }
    }

    /// Creates [`ClerkError::BufferLost`].
    pub fn buffer_lost(unknown: bool) -> ClerkError {
        ClerkError::BufferLost { unknown }
    }

    /// Creates [`ClerkError::NotSwapped`].
    pub fn not_swapped(version: u64) -> ClerkError {
        ClerkError::NotSwapped { version }
    }

    /// Creates [`ClerkError::SlotsDiffer`].
    pub fn slots_differ(slots: u32) -> ClerkError {
        ClerkError::SlotsDiffer { slots }
    }

    /// Creates [`ClerkError::Local`].
    pub fn local(doing: &'static str, source: io::Error) -> ClerkError {
        ClerkError::Local { doing, source }
    }
}

impl ClerkError {
    /// Returns the error for endpoints of two different clusters. Their reasons say which belongs
    /// to which.
    pub(crate) fn two_clusters(endpoints: Vec<Tried>) -> ClerkError {
        let message = "these endpoints belong to two clusters. Name only those of one, or see \
                       `kvcli doctor`";
        ClerkError::Refused { message: message.to_owned(), resume: None, endpoints }
    }

    /// Returns every endpoint that was tried, with its last failure.
    pub fn endpoints(&self) -> &[Tried] {
        match self {
            ClerkError::NotDone { endpoints } | ClerkError::ScanLost { endpoints } => endpoints,
            ClerkError::Unknown { endpoints, .. } | ClerkError::Refused { endpoints, .. } => {
                endpoints
            }
            _ => &[],
        }
    }

    /// Returns the resume token with which the write can be retried safely, if its outcome is
    /// unknown.
    pub fn resume(&self) -> Option<&ResumeToken> {
        match self {
            ClerkError::Unknown { resume, .. } | ClerkError::Refused { resume, .. } => {
                resume.as_deref()
            }
            _ => None,
        }
    }
}

/// Returns a function that wraps an I/O error in [`ClerkError::Local`], for `map_err`.
pub fn local(doing: &'static str) -> impl FnOnce(std::io::Error) -> ClerkError {
    move |source| ClerkError::Local { doing, source }
}

/// Returns the result of a write only if the write has taken effect.
///
/// # Errors
/// The error that corresponds to the outcome, such as [`ClerkError::NotSwapped`], if nothing was
/// changed.
pub fn effective(written: Written) -> Result<Written, ClerkError> {
    use WriteOutcome as W;
    let rejected = ClerkError::rejected;
    Err(match written.outcome {
        W::Done
        | W::Stored { .. }
        | W::Swapped { .. }
        | W::Incremented { .. }
        | W::Deleted
        | W::Decided { .. }
        | W::Waiting => return Ok(written),
        W::NotFound => ClerkError::KeyNotFound,
        W::NotSwapped { version } => ClerkError::NotSwapped { version },
        W::Failed { error, .. } => match error {
            WriteError::KeyNotFound => ClerkError::KeyNotFound,
            WriteError::NotANumber => ClerkError::NotANumber,
            WriteError::Overflow => ClerkError::Overflow,
            WriteError::LeaseNotFound => ClerkError::LeaseNotFound,
            WriteError::PositionGone { oldest } => ClerkError::PositionGone { oldest },
            WriteError::ValueTooLong => rejected(RejectedReason::ValueTooLong),
            WriteError::KeyWrittenTwice => rejected(RejectedReason::KeyWrittenTwice),
            WriteError::TooLarge => rejected(RejectedReason::TooLarge),
            WriteError::NoSuchPosition => rejected(RejectedReason::NoSuchPosition),
        },
        W::LeaseExists => ClerkError::LeaseExists,
        W::ClaimNotFound => ClerkError::LockLost,
        W::SlotsDiffer { slots } => ClerkError::SlotsDiffer { slots },
        W::CheckFailed { .. } => ClerkError::Conflict { attempts: 1 },
        W::UserUnchanged(_) => ClerkError::Declined { message: "the user is unchanged".into() },
    })
}

fn last_reasons(endpoints: &[Tried]) -> String {
    if endpoints.is_empty() {
        return "no endpoint was asked".into();
    }
    endpoints.iter().map(Tried::to_string).collect::<Vec<_>>().join("; ")
}

fn buffer_lost(unknown: bool) -> &'static str {
    match unknown {
        true => "unknown: the buffered writes may have been committed",
        false => {
            "not done: the buffered writes are lost, because the claim has ended or the cluster \
             could not be reached"
        }
    }
}

fn rejected(reason: RejectedReason) -> String {
    match reason {
        RejectedReason::Other => "rejected, for a reason that only a newer client knows".into(),
        RejectedReason::KeyEmpty => "rejected: the key is empty".into(),
        RejectedReason::KeyTooLong => {
            format!(
                "rejected: the key is longer than {KEY_LEN_MAX} bytes, or the prefix of a cache \
                 longer than {CACHE_PREFIX_LEN_MAX}"
            )
        }
        RejectedReason::ValueTooLong => {
            format!("rejected: the value is, or would become, longer than {VALUE_LEN_MAX} bytes")
        }
        RejectedReason::Version => {
            "rejected: the node runs another version, which does not know this request or protocol"
                .into()
        }
        RejectedReason::Level => "rejected: the level of the cluster is too low for this \
                                  operation. `kvcli cluster level` shows whether it is pinned, or \
                                  whether members need an upgrade"
            .into(),
        RejectedReason::TooLarge => {
            let kib = TRANSACTION_LEN_MAX >> 10;
            let values = VALUES_LEN_MAX >> 20;
            format!(
                "rejected: too large: a transaction has at most {KEYS_MAX} checks, {KEYS_MAX} \
                 writes, {kib} KiB and {TXN_DEPTH_MAX} levels, and examines {EXAMINED_MAX} keys; \
                 a read has {KEYS_MAX} keys and {values} MiB of values"
            )
        }
        RejectedReason::LeaseId => "rejected: the chosen id of a lease must be 2^56 or more".into(),
        RejectedReason::Budget => format!(
            "rejected: the history takes from {} MiB to {} MiB, or 0",
            HISTORY_BYTES_MIN >> 20,
            HISTORY_BYTES_MAX >> 20
        ),
        RejectedReason::KeyWrittenTwice => "rejected: the transaction writes a key twice".into(),
        RejectedReason::NoSuchPosition => {
            "rejected: the cluster's log has not reached the position, or the time is in the \
             future: see `kvcli status`, or add the date"
                .into()
        }
        RejectedReason::UnreliableTime => {
            "rejected: the members' clocks differ, or one was wrong around that time. Give a \
             position instead. `kvcli history KEY` shows them: choose by the values, because its \
             times are wrong, too. `kvcli doctor` says whether a clock is still wrong"
                .into()
        }
        RejectedReason::Ttl => {
            format!(
                "rejected: a lease lasts at least {TTL_MS_MIN} ms, and at most ten years, or {} s \
                 for a cache",
                CACHE_TTL_MS_MAX / 1000
            )
        }
        RejectedReason::TtlsDiffer => "rejected: the keys of one transaction have different TTLs: \
                                       grant a lease for each TTL first, and name it"
            .into(),
        RejectedReason::Slots => {
            "rejected: a semaphore has at least one slot, and cannot be shared".into()
        }
        RejectedReason::LockValueTooLong => {
            format!("rejected: the value of a lock is longer than {LOCK_VALUE_LEN_MAX} bytes")
        }
        RejectedReason::KeyReused => {
            "rejected: the idempotency key was used for another request".into()
        }
        RejectedReason::AlreadyRan => {
            "rejected: the write with this idempotency key has run before".into()
        }
        RejectedReason::Sequence => "rejected: the session has moved past this call".into(),
        #[cfg(not(feature = "internals"))]
        _ => rejected(RejectedReason::Other),
    }
}
