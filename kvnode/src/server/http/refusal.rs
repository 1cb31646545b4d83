//! Error responses.

use wire::limits::{
    CHANGED_VALUES_LEN_MAX, KEYS_MAX, LOCK_VALUE_LEN_MAX, TRANSACTION_LEN_MAX, TXN_ITEMS_MAX,
};
use wire::{BusyReason, RejectedReason, Reply};

use super::response::Response;
use crate::server::limits::{HTTP_1_0_LIST_LEN_MAX, HTTP_BODY_LEN_MAX};

/// Converts an unsuccessful reply of the node to an HTTP error response. Nothing was changed,
/// unless the status is 504.
pub(crate) fn refusal(reply: &Reply) -> Response<'static> {
    match reply {
        Reply::LeadershipLost => unknown(),
        Reply::NotLeader { leader: None, .. } => {
            unavailable("there is no leader that this node can reach")
        }
        Reply::NotLeader { .. } => {
            unavailable("this node cannot reach its leader, is stopping, or has a stalled disk")
        }
        Reply::Forming { missing } => unavailable(&format!(
            "the cluster is still forming, never heard of: {}",
            missing.join(", ")
        )),
        Reply::Unavailable { message } => unavailable(message),
        Reply::Busy { reason: BusyReason::Full } => {
            unavailable("full: it is at its --max-data-bytes; deletes still work")
        }
        Reply::Busy { reason: BusyReason::NoSpace } => {
            unavailable("disk full, on this node or on too many others; reads still work")
        }
        Reply::Busy { reason: BusyReason::Log } => unavailable("the log waits to be compacted"),
        Reply::Busy { reason: BusyReason::Audit } => unavailable("the audit log cannot be written"),
        Reply::Busy { reason: BusyReason::CatchingUp } => {
            unavailable("large or frequent writes wait while a member catches up")
        }
        Reply::Busy { reason: BusyReason::KeysFull } => Response::not_done(
            "429 Too Many Requests",
            "this user's memory for idempotency keys is full: add ?since=N from GET /position, or \
             wait until older keys have expired",
        ),
        Reply::Busy { reason } => Response::not_done("429 Too Many Requests", short_delay(*reason)),
        Reply::PositionGone { oldest, .. } => Response::text(
            "410 Gone",
            format!("the history goes back only to position {}", oldest.0),
        )
        .with(&format!("Kvraft-Oldest: {}", oldest.0)),
        Reply::LeaseKeys(_) => no_such_lease(),
        Reply::Rejected { reason } => rejected(*reason),
        Reply::Refused { message, .. } => Response::text("403 Forbidden", message.clone()),
        _ => unavailable("not done: try again"),
    }
}

/// Returns the message for a `BusyReason` that usually passes within moments.
fn short_delay(reason: BusyReason) -> &'static str {
    match reason {
        BusyReason::Uncommitted => "too many bytes wait for a majority",
        BusyReason::Waiting => "too many requests are waiting",
        BusyReason::Unwanted => "a write is waiting for a cache to release its keys",
        BusyReason::Unconfirmed => "the leader has not heard from a majority lately",
        BusyReason::Applying => "the leader has earlier writes to apply first",
        BusyReason::RaisingLevel => "the leader is raising the level of the cluster",
        BusyReason::HandingOver => "the leader is handing over to another member",
        _ => "the leader is busy",
    }
}

/// Returns the error response for an invalid item of a transaction. `place` names the item, such as
/// `checks[3]`, and precedes the message.
pub(super) fn rejected_at(place: &str, reason: RejectedReason) -> Response<'static> {
    let response = rejected(reason);
    Response { body: [place.as_bytes(), b": ", &response.body].concat().into(), ..response }
}

pub(super) fn rejected(reason: RejectedReason) -> Response<'static> {
    match reason {
        RejectedReason::ValueTooLong => too_long(),
        RejectedReason::TooLarge => Response::text(
            "413 Content Too Large",
            format!(
                "a transaction has at most {KEYS_MAX} items in a list, {TXN_ITEMS_MAX} in all, and \
                 {TRANSACTION_LEN_MAX} bytes, and appends to at most {CHANGED_VALUES_LEN_MAX}"
            ),
        ),
        RejectedReason::KeyWrittenTwice => {
            Response::text("400 Bad Request", "a list may write each key only once")
        }
        RejectedReason::TtlsDiffer => {
            Response::text("400 Bad Request", "all ttl_ms must be equal, since they share a lease")
        }
        RejectedReason::NoSuchPosition => {
            Response::text("400 Bad Request", "the log has not reached this position")
        }
        RejectedReason::UnreliableTime => Response::text(
            "409 Conflict",
            "the members' clocks differ, or one was wrong around that time: give a position",
        ),
        RejectedReason::KeyReused => Response::text(
            "422 Unprocessable Content",
            "this Idempotency-Key was used for another request within the last hour: repeat that \
             request exactly, or use a new key for a new write",
        ),
        RejectedReason::AlreadyRan => never_again(
            "unknown: an earlier attempt with this Idempotency-Key has run, and its response is no \
             longer kept. This request will not run again: read the keys to find out what has \
             happened",
        ),
        RejectedReason::Slots => Response::text(
            "400 Bad Request",
            format!("slots is a number from 1 to {}, and cannot be combined with shared", u32::MAX),
        ),
        RejectedReason::LockValueTooLong => Response::text(
            "413 Content Too Large",
            format!("the value of a lock has at most {LOCK_VALUE_LEN_MAX} bytes"),
        ),
        RejectedReason::Ttl => {
            Response::text("400 Bad Request", "ttl is a time from 100ms to ten years")
        }
        RejectedReason::Level => Response::text(
            "400 Bad Request",
            "the level of the cluster is too low for this: see kvcli status",
        ),
        _ => Response::text("400 Bad Request", "the key is empty or too long"),
    }
}

pub(crate) fn too_long() -> Response<'static> {
    Response::text(
        "413 Content Too Large",
        format!("a body or a value has at most {HTTP_BODY_LEN_MAX} bytes"),
    )
}

/// Returns the response to a request of HTTP/1.0 for a list that is too long to be sent at once.
pub(super) fn needs_chunks() -> Response<'static> {
    let why = format!(
        "this list has more than {HTTP_1_0_LIST_LEN_MAX} bytes, and HTTP/1.0 could not show if it \
         broke off. Use HTTP/1.1 (in nginx: proxy_http_version 1.1), or ask for pages with limit \
         and after"
    );
    Response::text("400 Bad Request", why)
}

/// Returns the response to a request whose condition fails for a key with this version, or for a
/// missing key if it is 0.
pub(super) fn precondition_failed(version: u64) -> Response<'static> {
    let line = if version > 0 {
        format!("the version is {version}")
    } else {
        "there is no such key".to_owned()
    };
    Response::text("412 Precondition Failed", line)
}

pub(crate) fn too_many() -> Response<'static> {
    refusal(&Reply::Busy { reason: BusyReason::Waiting })
}

/// Returns the 504 response for a write whose outcome is unknown.
pub(crate) fn unknown() -> Response<'static> {
    Response::text("504 Gateway Timeout", "unknown: it may have happened")
}

/// Returns the 504 response for a retried write whose `since` position is so old that the cluster
/// may have forgotten an earlier attempt. It tells the client not to retry again.
pub(super) fn forgotten() -> Response<'static> {
    let why = "unknown: since is too old, so the cluster may have forgotten an earlier attempt. \
               This request will never run: read the keys to find out what has happened";
    never_again(why)
}

fn never_again(why: &str) -> Response<'static> {
    Response::text("504 Gateway Timeout", why).with("Kvraft-Retry: never")
}

pub(super) fn no_such_key() -> Response<'static> {
    Response::text("404 Not Found", "no such key")
}

pub(super) fn no_such_lease() -> Response<'static> {
    Response::text("404 Not Found", "no such lease, or it has ended")
}

pub(crate) fn unavailable(why: &str) -> Response<'static> {
    Response::not_done("503 Service Unavailable", why)
}
