//! Builds the HTTP responses to writes that the cluster has executed, and to requests for the state
//! of a lock.

use documents::{Deleted, Granted, LeaseFields, TxnResult, text_or_base64};
use raft::Index;
use serde::Serialize;
use wire::{
    ClaimDetails, ClaimState, LeaseId, NewLease, RangePage, WriteError, WriteOutcome, Written,
};

use super::refusal::{no_such_key, no_such_lease, precondition_failed, too_long};
use super::response::Response;
use crate::server::compact_json;

/// The kind of an HTTP write, which decides how its outcome is turned into a response.
#[derive(Clone, Debug)]
pub(crate) enum Subject {
    Key {
        has_condition: bool,
    },
    Prefix,
    Txn,
    NewLease,
    NewClaim(NewLease, ClaimDetails),
    /// A lease's renewal or revocation, or a lock's release. On success the response has no body.
    Other,
}

#[derive(Serialize)]
struct Claim<'a> {
    held: bool,
    token: u64,
    #[serde(flatten)]
    lease: Option<LeaseFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    slots: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
}

/// Returns the HTTP response to an executed write. `reads` are the results of a transaction's
/// reads. The response depends only on the arguments, so a retry gets the same one.
pub(super) fn written(
    subject: &Subject,
    written: &Written,
    reads: Option<&[RangePage]>,
) -> Response<'static> {
    let Written { outcome, position } = *written;
    let response = match (subject, outcome) {
        (Subject::Txn, _) => {
            let mut body = Vec::new();
            compact_json::write_line(&TxnResult::new(written, reads), &mut body);
            Response::compact_json(txn_status(outcome), body).with("Content-Type: application/json")
        }
        (_, WriteOutcome::Failed { error, .. }) => failed(error),
        (_, WriteOutcome::ClaimNotFound) => no_such_claim(),
        (_, WriteOutcome::SlotsDiffer { slots }) => slots_differ(slots),
        (_, WriteOutcome::NotSwapped { version }) => precondition_failed(version),
        (_, WriteOutcome::Incremented { sum, .. }) => Response::text("200 OK", sum.to_string()),
        (Subject::Key { has_condition: false }, WriteOutcome::NotFound) => no_such_key(),
        (Subject::Prefix, WriteOutcome::Decided { deleted, .. }) => {
            let deleted = u64::from(deleted);
            let result = Deleted { deleted, keys: None, position: position.0, revertible: None };
            Response::json("200 OK", &result)
        }
        (Subject::NewLease, _) => {
            let lease = LeaseId::granted_at(position).into();
            Response::json("200 OK", &Granted { lease, position: position.0 })
        }
        (Subject::NewClaim(lease, details), _) => {
            let lease = lease.existing().unwrap_or(LeaseId::granted_at(position));
            let held = outcome == WriteOutcome::Done;
            Claim { lease: Some(lease.into()), ..Claim::new(position, held, details) }.response()
        }
        _ => Response::new("204 No Content", Vec::new()),
    };
    response.with_version(written.version().unwrap_or(0)).with_position(position)
}

/// Returns the response to `GET /locks/NAME` for the claim with the fencing token `token`: 200 if
/// it holds the lock, 202 if it is waiting, and 404 if it has ended.
pub(super) fn claim(token: Index, state: ClaimState, details: &ClaimDetails) -> Response<'static> {
    let held = match state {
        ClaimState::Held | ClaimState::Unwanted => true,
        ClaimState::Waiting => false,
        ClaimState::Ended => return no_such_claim(),
    };
    Claim::new(token, held, details).response()
}

impl<'a> Claim<'a> {
    fn new(token: Index, held: bool, details: &'a ClaimDetails) -> Claim<'a> {
        let (value, value_b64) = text_or_base64(&details.value);
        let value = value.filter(|value| !value.is_empty());
        Claim { held, token: token.0, lease: None, slots: details.slots, value, value_b64 }
    }

    fn response(&self) -> Response<'static> {
        Response::json(if self.held { "200 OK" } else { "202 Accepted" }, self)
    }
}

/// Returns the HTTP status for the outcome of a transaction. One that ran its `else` list gets 200,
/// because it may have written, and a status from 400 to 499 promises that nothing has changed.
fn txn_status(outcome: WriteOutcome) -> &'static str {
    match outcome {
        WriteOutcome::Decided { .. } => "200 OK",
        WriteOutcome::CheckFailed { .. } => "412 Precondition Failed",
        _ => "409 Conflict",
    }
}

fn failed(error: WriteError) -> Response<'static> {
    match error {
        WriteError::NotANumber => Response::text("409 Conflict", "the value is not a number"),
        WriteError::Overflow => Response::text("409 Conflict", "the sum does not fit into 64 bits"),
        WriteError::LeaseNotFound => no_such_lease(),
        _ => too_long(),
    }
}

fn slots_differ(slots: u32) -> Response<'static> {
    let message = format!("the holders and waiters of this semaphore have asked for slots={slots}");
    let body = serde_json::json!({ "error": "slots_differ", "slots": slots, "message": message });
    Response::json("409 Conflict", &body)
}

fn no_such_claim() -> Response<'static> {
    Response::text(
        "404 Not Found",
        "this token neither holds nor awaits the lock: it was released, or its lease has ended",
    )
}
