//! Translates HTTP write requests into operations for the node. An `Err` holds the error response
//! to send.

use documents::{TxnError, TxnRequest};
use wire::{Condition, LeaseOp, LockOp, NewClaim, NewLease, Op, OwnedOp, RejectedReason};

use super::Task;
use super::head::Head;
use super::outcomes::Subject;
use super::parameters::{
    Parameter, bad, duration, fencing_token, flag, lease_id, new_lease, number, parameters,
};
use super::preconditions::KeyCondition;
use super::refusal::{rejected, rejected_at};
use super::response::Response;
use super::sessions::Idempotency;

/// An HTTP write request as parsed from its URL and headers, before its body is read.
#[derive(Debug)]
pub(crate) struct Write {
    action: Action,
    subject: Subject,
    pub(super) idempotency: Option<Idempotency>,
}

#[derive(Debug)]
enum Action {
    /// A write of one key. The request body is the value to put or append.
    Key { key: Vec<u8>, verb: Verb, expected: Option<KeyCondition> },
    /// A transaction, which the request body contains as JSON.
    Txn,
    /// A request for a lock. The request body is the claim's value.
    Claim { name: Vec<u8>, shared: bool, lease: NewLease, slots: Option<u32> },
    /// An operation that the URL describes completely. The request body must be empty.
    Complete(OwnedOp),
}

#[derive(Clone, Copy, Debug)]
enum Verb {
    Put(Option<NewLease>),
    Append,
    Incr(i64),
    Delete,
}

/// Handles `PUT`, `POST` and `DELETE` of `/kv/KEY`.
pub(super) fn key(head: &Head<'_>, key: Vec<u8>) -> Result<Task, Response<'static>> {
    let expected = head.preconditions.for_write()?;
    let (verb, since) = match head.method {
        "PUT" => {
            let [ttl, lease, since] = parameters(head.query, ["ttl", "lease", "since"])?;
            (Verb::Put(new_lease(ttl, lease)?), since)
        }
        "POST" => match parameters(head.query, ["append", "incr", "since"])? {
            [Some(_), None, since] => (Verb::Append, since),
            [None, Some(amount), since] if amount.is_empty() => (Verb::Incr(1), since),
            [None, Some(amount), since] => {
                let why = "incr is a whole number, such as 5 or -1";
                (Verb::Incr(number(&amount).ok_or_else(|| bad(why))?), since)
            }
            _ => return Err(bad("POST takes either ?append or ?incr")),
        },
        _ => {
            let [since] = parameters(head.query, ["since"])?;
            (Verb::Delete, since)
        }
    };
    let subject = Subject::Key { has_condition: expected.is_some() };
    task(head, since, subject, Action::Key { key, verb, expected })
}

/// Handles `DELETE /kv/?prefix=P`.
pub(super) fn delete_prefix(head: &Head<'_>) -> Result<Task, Response<'static>> {
    let [prefix, all, since] = parameters(head.query, ["prefix", "all", "since"])?;
    let prefix = match (prefix, all.as_deref()) {
        (Some(prefix), None) if !prefix.is_empty() => prefix,
        (None, Some(b"true")) => Vec::new(),
        // An empty key or prefix may come from an unset variable.
        _ => return Err(bad("name a key, or a prefix that is not empty, or give ?all=true")),
    };
    task(head, since, Subject::Prefix, Action::Complete(OwnedOp::delete_prefix(&prefix)))
}

/// Handles `POST /txn`.
pub(super) fn txn(head: &Head<'_>) -> Result<Task, Response<'static>> {
    let [since] = parameters(head.query, ["since"])?;
    task(head, since, Subject::Txn, Action::Txn)
}

/// Handles `POST /leases?ttl=TIME`.
pub(super) fn grant(head: &Head<'_>) -> Result<Task, Response<'static>> {
    let [ttl, since] = parameters(head.query, ["ttl", "since"])?;
    let ttl = duration("ttl", &ttl.unwrap_or_default())?;
    let op = LeaseOp::Grant { ttl_ms: u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX) };
    task(head, since, Subject::NewLease, Action::Complete(Op::Lease(op).into()))
}

/// Handles `POST` and `DELETE` of `/leases/ID`.
pub(super) fn renew_or_revoke(head: &Head<'_>, id: &[u8]) -> Result<Task, Response<'static>> {
    let [since] = parameters(head.query, ["since"])?;
    let lease = lease_id(id)?;
    let op =
        if head.method == "POST" { LeaseOp::Keep { lease } } else { LeaseOp::Revoke { lease } };
    task(head, since, Subject::Other, Action::Complete(Op::Lease(op).into()))
}

/// Handles `POST /locks/NAME`, which takes a lock or joins its queue.
pub(super) fn lock(head: &Head<'_>, name: Vec<u8>) -> Result<Task, Response<'static>> {
    let [ttl, lease, shared, slots, since] =
        parameters(head.query, ["ttl", "lease", "shared", "slots", "since"])?;
    let lease = new_lease(ttl, lease)?.ok_or_else(|| bad("a lock needs ?ttl=15s or ?lease=ID"))?;
    let shared = flag("shared", shared)?;
    let slots = slots
        .map(|slots| number(&slots).ok_or_else(|| rejected(RejectedReason::Slots)))
        .transpose()?;
    task(head, since, Subject::Other, Action::Claim { name, shared, lease, slots })
}

/// Handles `DELETE /locks/NAME?token=N`, which releases a lock or leaves its queue.
pub(super) fn unlock(head: &Head<'_>, name: Vec<u8>) -> Result<Task, Response<'static>> {
    let [token, since] = parameters(head.query, ["token", "since"])?;
    let op = LockOp::Release { name: &name, token: fencing_token(token)? };
    task(head, since, Subject::Other, Action::Complete(Op::Lock(op).into()))
}

/// Returns the `Task::Write` for `action`, after parsing the idempotency key and `since`. Fails if
/// these are invalid, if the body is only a part, or if a write other than of one key has
/// `If-Match` or `If-None-Match`.
fn task(
    head: &Head<'_>,
    since: Parameter,
    subject: Subject,
    action: Action,
) -> Result<Task, Response<'static>> {
    if head.is_partial {
        return Err(bad("Content-Range is not supported: send the whole value, or use ?append"));
    }
    if !head.preconditions.is_empty() && !matches!(action, Action::Key { .. }) {
        return Err(bad("only a write of one key takes a condition: use the checks of POST /txn"));
    }
    let idempotency = Idempotency::parse(head.idempotency_key, since)?;
    Ok(Task::Write(Box::new(Write { action, subject, idempotency })))
}

impl Write {
    /// Builds the operation from this write and the request's `body`, and returns the result of
    /// calling `then` with it. Fails with the error response if the body or the operation is
    /// invalid.
    pub(super) fn with_op<T>(
        &self,
        body: &[u8],
        then: impl FnOnce(&Op<'_>) -> Result<T, Response<'static>>,
    ) -> Result<T, Response<'static>> {
        let owned = match self.action {
            Action::Key { ref key, verb, ref expected } => {
                let expected = expected.as_ref().map(KeyCondition::borrow);
                let write = verb.with_value(body, expected)?;
                return then(&Op::Key { key, only_if: expected, write });
            }
            Action::Txn => &parse_txn(body)?,
            Action::Claim { ref name, shared, lease, slots } => {
                let claim = NewClaim { name, shared, lease, slots, value: body };
                &OwnedOp::from(Op::Lock(claim.into()))
            }
            Action::Complete(_) if !body.is_empty() => {
                return Err(bad("this request takes no body: put its parameters into the URL"));
            }
            Action::Complete(ref op) => op,
        };
        owned.validate().map_err(rejected)?;
        then(&owned.borrow().expect("it is valid"))
    }

    /// Returns what the response needs to know about `op`, the operation of this write. For a claim
    /// that depends on the request's body.
    pub(super) fn subject(&self, op: &Op<'_>) -> Subject {
        match op {
            Op::Lock(op) if let Some(claim) = op.as_claim() => {
                Subject::NewClaim(claim.lease, claim.details())
            }
            _ => self.subject.clone(),
        }
    }

    /// Returns whether the body is parsed or hashed, which takes much longer than reading it.
    pub(super) fn examines_body(&self) -> bool {
        matches!(self.action, Action::Txn) || self.idempotency.is_some()
    }
}

impl Verb {
    fn with_value<'a>(
        self,
        value: &'a [u8],
        expected: Option<Condition<'_>>,
    ) -> Result<wire::Write<'a>, Response<'static>> {
        Ok(match self {
            Verb::Put(lease) => wire::Write::Put { lease, value },
            // It can only create the key, which watches see as a put.
            Verb::Append if expected == Some(Condition::Absent) => wire::Write::put(value),
            Verb::Append => wire::Write::Append { value },
            Verb::Incr(_) if !value.is_empty() => {
                return Err(bad("incr takes no body: write the amount as in ?incr=5"));
            }
            Verb::Incr(amount) => wire::Write::Incr { amount },
            Verb::Delete => wire::Write::Delete,
        })
    }
}

fn parse_txn(body: &[u8]) -> Result<OwnedOp, Response<'static>> {
    match TxnRequest::parse(body, b"") {
        Ok(request) => Ok(request.op),
        Err(TxnError::Malformed(why)) => Err(bad(&why)),
        Err(TxnError::Rejected { place, reason }) => Err(rejected_at(&place, reason)),
    }
}
