//! Sends a request with a real Clerk, and converts the result for the recording. Long keys and
//! values are written there without their filler (`sim::shorten`), so their bytes are checked here.

use std::time::{Duration, Instant};

use checker::{Answer, Call, Op, Outcome};
use clerk::internal::{Page, Request, adaptive_if_default};
use clerk::{Clerk, ClerkError, Range, ResumeToken};
use sim::{STROKE, lengthen, shorten};
use wire::{Condition, Query, Reply, TxnBuilder, WriteOutcome, Written};

use crate::run::checks::applied::session_name;

/// The result of a request.
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    pub(crate) position: Option<u64>,
    pub(crate) version: Option<u64>,
    /// The versions of the keys that a multi-key read has found.
    pub(crate) versions: Vec<u64>,
    /// The resume token of a write whose outcome is unknown.
    pub(crate) token: Option<ResumeToken>,
    /// Whether the nodes refused the client because `kvnode recover` has given the cluster a new
    /// id.
    pub(crate) is_refused: bool,
    /// A local error, which says nothing about the cluster.
    pub(crate) local: Option<String>,
}

impl Ended {
    /// Creates a result that has only an outcome.
    pub(crate) fn of(outcome: Outcome) -> Ended {
        Ended {
            outcome,
            position: None,
            version: None,
            versions: Vec::new(),
            token: None,
            is_refused: false,
            local: None,
        }
    }

    /// Copies this result into an operation of the recording. A write of unknown outcome gets no
    /// return time, because it may still happen. Its session and sequence number identify it in the
    /// traces.
    pub(crate) fn close(&self, op: &mut Op, now_ns: u64) {
        op.return_ns = (self.outcome != Outcome::Unknown).then_some(now_ns);
        op.outcome = self.outcome.clone();
        op.position = self.position;
        op.version = self.version;
        if let Some(token) = &self.token {
            op.session = Some(session_name(token.session.0));
            op.seq = Some(token.seq);
        }
    }

    fn written(written: &Written) -> Ended {
        let answer = match written.outcome {
            // Only a compare-and-swap is sent with reads.
            WriteOutcome::Decided { branches, has_reads: true, .. } => {
                Answer::Flag(branches & 1 == 1)
            }
            WriteOutcome::Done
            | WriteOutcome::Stored { .. }
            | WriteOutcome::Incremented { .. }
            | WriteOutcome::Decided { .. }
            | WriteOutcome::Waiting => Answer::Done,
            WriteOutcome::Deleted | WriteOutcome::Swapped { .. } => Answer::Flag(true),
            WriteOutcome::NotFound | WriteOutcome::NotSwapped { .. } => Answer::Flag(false),
            WriteOutcome::CheckFailed { check, .. } => Answer::CheckFailed(check.into()),
            WriteOutcome::Failed { .. }
            | WriteOutcome::LeaseExists
            | WriteOutcome::ClaimNotFound
            | WriteOutcome::SlotsDiffer { .. }
            | WriteOutcome::UserUnchanged(_) => {
                return Ended::of(Outcome::Fail);
            }
        };
        let position = Some(written.position.0);
        let version = written.version();
        Ended { position, version, ..Ended::of(Outcome::Ok(answer)) }
    }

    /// Converts a list of records into a single value if `call` is a get, as the checker expects.
    pub(crate) fn for_call(mut self, call: &Call) -> Ended {
        if let (Call::Get { .. }, Outcome::Ok(Answer::List(items))) = (call, &mut self.outcome) {
            self.outcome = Outcome::Ok(Answer::Value(items.pop().map(|(_, value)| value)));
            self.version = Some(self.versions.pop().unwrap_or(0));
        }
        self
    }

    pub(crate) fn answered(answer: Result<Reply, ClerkError>) -> Ended {
        match answer {
            Ok(Reply::Written(written)) => Ended::written(&written),
            Ok(Reply::Records { position, records, .. }) => {
                let versions = records.iter().map(|item| item.version).collect();
                let items = records
                    .into_iter()
                    .map(|item| (shorten(&item.key), as_read(&item.key, &item.value)))
                    .collect();
                Ended {
                    position: Some(position.0),
                    versions,
                    ..Ended::of(Outcome::Ok(Answer::List(items)))
                }
            }
            Ok(Reply::Transacted { written, reads }) => {
                let read = reads.iter().flatten().next();
                let version =
                    read.map(|page| page.records.first().map_or(0, |record| record.version));
                Ended { version, ..Ended::written(&written) }
            }
            Ok(other) => Ended {
                local: Some(format!("an unexpected reply: {other:?}")),
                ..Ended::of(Outcome::Unknown)
            },
            Err(error) => Ended::failed(&error),
        }
    }

    /// Converts a clerk's error into a result. A read without a reply has failed. A write without a
    /// definite reply may have happened.
    fn failed(error: &ClerkError) -> Ended {
        match error {
            ClerkError::Refused { resume: None, .. } => {
                Ended { is_refused: true, ..Ended::of(Outcome::Fail) }
            }
            ClerkError::Unknown { resume, .. } | ClerkError::Refused { resume, .. } => {
                Ended { token: resume.as_deref().cloned(), ..Ended::of(Outcome::Unknown) }
            }
            ClerkError::Local { .. } => {
                Ended { local: Some(error.to_string()), ..Ended::of(Outcome::Unknown) }
            }
            _ => Ended::of(Outcome::Fail),
        }
    }
}

/// Converts a value that was read from `key` to its form in a recording, with `sim::as_read`. Only
/// the key's last path segment is passed on, so that the run's prefix does not hide that the key is
/// a counter.
fn as_read(key: &[u8], value: &[u8]) -> Vec<u8> {
    sim::as_read(key.rsplit(|byte| *byte == b'/').next().unwrap_or(key), value)
}

/// Returns the nanoseconds since `start`, which is the time on a recording's clock.
pub(crate) fn now_ns(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Sends the request for `call`, and waits for the result.
pub(crate) fn perform(clerk: &Clerk, call: &Call, timeout: Duration) -> Ended {
    perform_request(clerk, call, request_for(call), timeout)
}

/// Performs `call` by sending `request`, which may be a variant such as a stale read or a write
/// that expects a version.
pub(crate) fn perform_request(
    clerk: &Clerk,
    call: &Call,
    request: Request,
    timeout: Duration,
) -> Ended {
    let answer = match request {
        Request::Read(Query::Range { .. }) => all_pages(clerk, request, timeout),
        _ => clerk.submit(request, adaptive_if_default(timeout)).wait().map(|answer| answer.reply),
    };
    Ended::answered(answer).for_call(call)
}

/// Reads all pages of a range, and returns its records in ascending order.
fn all_pages(clerk: &Clerk, mut request: Request, timeout: Duration) -> Result<Reply, ClerkError> {
    let mut records = Vec::new();
    let is_descending =
        matches!(request.query(), Some(Query::Range { read, .. }) if read.descending);
    loop {
        let Page { page, next } =
            clerk.submit(request, adaptive_if_default(timeout)).wait()?.decode()?;
        records.extend(page.records);
        let Some(next) = next else {
            if is_descending {
                records.reverse();
            }
            return Ok(Reply::Records { position: page.position, age_ms: None, records });
        };
        request = next.into();
    }
}

/// Resumes an earlier clerk's write of unknown outcome, to learn its result.
pub(crate) fn settle(
    clerk: &Clerk,
    token: ResumeToken,
    request: Request,
    timeout: Duration,
) -> Ended {
    Ended::answered(
        clerk
            .submit_resumed(token, request, adaptive_if_default(timeout))
            .wait()
            .map(|answer| answer.reply),
    )
}

type Items = Vec<(Vec<u8>, Vec<u8>)>;

/// Returns all items of a range, and the position at which they were read.
pub(crate) fn scan(clerk: &Clerk, range: Range) -> Result<(u64, Items), ClerkError> {
    let scan = clerk.scan(range)?;
    let position = scan.position().0;
    let items =
        scan.map(|item| item.map(|item| (shorten(&item.key), as_read(&item.key, &item.value))));
    Ok((position, items.collect::<Result<_, _>>()?))
}

/// Converts a checker's `Call` into a clerk's request.
pub(crate) fn request_for(call: &Call) -> Request {
    let long = |bytes: &Vec<u8>| lengthen(bytes);
    match call {
        Call::Get { key } => Request::Read(Query::get(long(key))),
        Call::Put { key, value } => wire::Op::put(&long(key), &long(value)).into(),
        Call::Append { key, value } if value == STROKE => wire::Op::incr(key, 1).into(),
        Call::Append { key, value } => wire::Op::append(&long(key), &long(value)).into(),
        Call::Delete { key } => wire::Op::delete(&long(key)).into(),
        Call::Cas { key, expect, value } => {
            let expect = expect.as_ref().map(long);
            wire::Op::cas(
                &long(key),
                expect.as_deref().map_or(Condition::Absent, Condition::Value),
                &long(value),
            )
            .into()
        }
        Call::GetMany { keys } => Request::Read(Query::get_many(keys.iter().map(long), false)),
        Call::Transaction { checks, writes } => transaction(checks, writes).build().into(),
        Call::Scan { from, to, limit } => {
            let from = from.as_ref().map(long).unwrap_or_default();
            Request::from(Range::new(from, to.as_ref().map(long)).with_limit(*limit))
        }
    }
}

fn transaction(checks: &[(Vec<u8>, Option<Vec<u8>>)], writes: &[Call]) -> TxnBuilder {
    let mut transaction = TxnBuilder::default();
    for (key, value) in checks {
        let value = value.as_deref().map(lengthen);
        transaction
            .check(&lengthen(key), value.as_deref().map_or(Condition::Absent, Condition::Value));
    }
    for write in writes {
        match request_for(write).op() {
            Some(wire::Op::Key { key, only_if: None, write }) => transaction.write(key, write),
            other => unreachable!("no write of a transaction: {other:?}"),
        }
    }
    transaction
}

#[cfg(test)]
mod tests {
    use checker::{Limits, Recording, Verdict, check};
    use wire::WriteOutcome;

    use super::*;

    /// Builds a transaction with this result, which sets one key if it is absent and appends to
    /// another.
    fn transaction(name: &str, ended: &Ended) -> Op {
        let writes = vec![
            Call::Put { key: b"a".into(), value: name.into() },
            Call::Append { key: b"b".into(), value: name.into() },
        ];
        let mut op =
            Op::new(name, Call::Transaction { checks: vec![(b"a".into(), None)], writes }, 10);
        ended.close(&mut op, 20);
        op
    }

    #[test]
    fn committed_failed_and_unanswered_transactions_are_recorded_as_atomic_operations() {
        let ended = |outcome, position| {
            Ended::written(&Written { outcome, position: raft::Index(position) })
        };
        let revision = raft::Index(5);
        let committed =
            WriteOutcome::Decided { branches: 1, deleted: 0, has_reads: false, revision };
        let first = transaction("x", &ended(committed, 5));
        let second = transaction("y", &ended(WriteOutcome::CheckFailed { check: 0, revision }, 6));
        let unknown = transaction("z", &Ended::of(Outcome::Unknown));
        let is_linearizable = |ops: &[&Op], found: Option<&str>| {
            let read = Op::new("reader", Call::Get { key: b"b".into() }, 30)
                .ok(40, Answer::Value(found.map(Into::into)))
                .at(6);
            let mut recording = Recording::new();
            for op in ops.iter().copied().chain([&read]) {
                recording.push(op.clone()).expect("a valid operation");
            }
            check(&recording, &Limits::default()) == Verdict::Linearizable
        };
        assert!(is_linearizable(&[&first, &second], Some("x")));
        assert!(
            !is_linearizable(&[&first, &second], Some("xy")),
            "the check of the second had failed"
        );
        assert!(!is_linearizable(&[&second], None), "its check held");
        assert!(is_linearizable(&[&unknown], None) && is_linearizable(&[&unknown], Some("z")));
    }
}
