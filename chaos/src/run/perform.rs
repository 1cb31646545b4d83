//! Makes a call with a real Clerk, and converts the result for the history. Long keys and values
//! are written there without their filler (`sim::shorten`), so their bytes are checked here.

use std::time::{Duration, Instant};

use checker::{Answer, Call, Op, Outcome};
use clerk::{Clerk, ClerkError, Expect, Range, Request, ResumeToken, WriteOutcome, Written};
use sim::{STROKE, as_read, lengthen, shorten};
use wire::{Condition, KeyWrite, Op as Write, OwnedTransaction};

use super::applied::session_name;

/// The result of a call.
pub(crate) struct Ended {
    pub(crate) outcome: Outcome,
    pub(crate) position: Option<u64>,
    pub(crate) version: Option<u64>,
    /// The versions of the keys that a read of several has found.
    pub(crate) versions: Vec<u64>,
    /// The token that settles an unknown write.
    pub(crate) token: Option<ResumeToken>,
    /// The nodes belong to a different cluster than the clerk: the old one was recovered under a
    /// new id.
    pub(crate) is_refused: bool,
    /// A local error, which says nothing about the cluster.
    pub(crate) local: Option<String>,
}

impl Ended {
    /// Only the outcome; all other fields are empty.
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

    /// Completes an operation of the history. An unknown write has no end, because it may still
    /// happen; the traces identify it by its call.
    pub(crate) fn close(&self, op: &mut Op, now_ns: u64) {
        op.return_ns = (self.outcome != Outcome::Unknown).then_some(now_ns);
        (op.outcome, op.position, op.version) = (self.outcome.clone(), self.position, self.version);
        if let Some(token) = &self.token {
            (op.session, op.seq) = (Some(session_name(token.session.0)), Some(token.seq));
        }
    }

    fn written(written: &Written) -> Ended {
        let answer = match written.outcome {
            WriteOutcome::Done | WriteOutcome::DeletedMany(_) | WriteOutcome::Waiting => {
                Answer::Done
            }
            WriteOutcome::Deleted | WriteOutcome::Swapped => Answer::Flag(true),
            WriteOutcome::NotFound | WriteOutcome::NotSwapped => Answer::Flag(false),
            WriteOutcome::Incremented(_) | WriteOutcome::Committed => Answer::Done,
            WriteOutcome::Decided { branches, .. } => Answer::Flag(branches & 1 == 1),
            WriteOutcome::CheckFailed(check) => Answer::CheckFailed(check.into()),
            WriteOutcome::ValueTooLong
            | WriteOutcome::NotANumber
            | WriteOutcome::Overflow
            | WriteOutcome::WriteFailed { .. }
            | WriteOutcome::LeaseExists
            | WriteOutcome::LeaseNotFound
            | WriteOutcome::ClaimNotFound
            | WriteOutcome::UserUnchanged(_) => {
                return Ended::of(Outcome::Fail);
            }
        };
        let has_version =
            !matches!(written.outcome, WriteOutcome::Committed | WriteOutcome::CheckFailed(_));
        let (position, version) =
            (Some(written.position.0), Some(written.version).filter(|_| has_version));
        Ended { position, version, ..Ended::of(Outcome::Ok(answer)) }
    }

    /// `read`: the key of a read.
    pub(crate) fn answered(answer: Result<clerk::Answer, ClerkError>, read: &[u8]) -> Ended {
        match answer {
            Ok(clerk::Answer::Written(written)) => Ended::written(&written),
            Ok(
                clerk::Answer::Value { value, position }
                | clerk::Answer::StaleValue { value, position, .. },
            ) => {
                let version = value.as_ref().map_or(0, |value| value.version);
                let answer = Answer::Value(value.map(|value| as_read(read, &value.value)));
                Ended {
                    position: Some(position.0),
                    version: Some(version),
                    ..Ended::of(Outcome::Ok(answer))
                }
            }
            Ok(clerk::Answer::Page { page, .. }) => {
                let versions = page.items.iter().map(|item| item.version).collect();
                let items = page
                    .items
                    .into_iter()
                    .map(|item| (shorten(&item.key), as_read(&item.key, &item.value)))
                    .collect();
                Ended {
                    position: Some(page.position.0),
                    versions,
                    ..Ended::of(Outcome::Ok(Answer::List(items)))
                }
            }
            Ok(clerk::Answer::Transacted(done)) => {
                let read = done.reads.iter().flatten().next();
                let version =
                    read.map(|page| page.records.first().map_or(0, |record| record.version));
                Ended { version, ..Ended::written(&done.written()) }
            }
            Ok(clerk::Answer::Range(mut page)) => {
                page.records.sort_by(|one, other| one.key.cmp(&other.key));
                let items = page
                    .records
                    .iter()
                    .map(|record| (shorten(&record.key), as_read(&record.key, &record.value)))
                    .collect();
                Ended {
                    position: Some(page.position.0),
                    ..Ended::of(Outcome::Ok(Answer::List(items)))
                }
            }
            Ok(other) => unreachable!("nobody asked for {other:?}"),
            Err(error) => Ended::failed(&error),
        }
    }

    /// A read without a reply has failed. A write without a definite reply may have happened.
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

/// The clock of a history that began at `start`.
pub(crate) fn now_ns(start: Instant) -> u64 {
    u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX)
}

/// Makes a call and waits for its end.
pub(crate) fn perform(clerk: &Clerk, call: &Call, timeout: Duration) -> Ended {
    perform_request(clerk, request_for(call), timeout)
}

/// The same for a request of the Clerk, which can also expect a version.
pub(crate) fn perform_request(clerk: &Clerk, request: Request, timeout: Duration) -> Ended {
    if let Request::Scan(range) = request {
        return match scan(clerk, range) {
            Ok((position, items)) => {
                Ended { position: Some(position), ..Ended::of(Outcome::Ok(Answer::List(items))) }
            }
            Err(error) => Ended::failed(&error),
        };
    }
    if let Request::Range { read, .. } = request {
        return Ended::answered(clerk.range(read).map(clerk::Answer::Range), b"");
    }
    let read = if let Request::Get { key } | Request::GetStale { key } = &request {
        key.clone()
    } else {
        Vec::new()
    };
    Ended::answered(clerk.submit(request, timeout).wait(), &read)
}

/// Settles an earlier clerk's write of unknown outcome.
pub(crate) fn settle(
    clerk: &Clerk,
    token: ResumeToken,
    request: Request,
    timeout: Duration,
) -> Ended {
    Ended::answered(clerk.submit_resumed(token, request, timeout).wait(), b"")
}

type Items = Vec<(Vec<u8>, Vec<u8>)>;

/// All items of a range, and the position at which they were read.
pub(crate) fn scan(clerk: &Clerk, range: Range) -> Result<(u64, Items), ClerkError> {
    let scan = clerk.scan(range)?;
    let position = scan.position().0;
    let items =
        scan.map(|item| item.map(|item| (shorten(&item.key), as_read(&item.key, &item.value))));
    Ok((position, items.collect::<Result<_, _>>()?))
}

/// Converts a call of a history into a request.
pub(crate) fn request_for(call: &Call) -> Request {
    let long = |bytes: &Vec<u8>| lengthen(bytes);
    match call {
        Call::Get { key } => Request::Get { key: long(key) },
        Call::Put { key, value } => Write::Put { key: &long(key), value: &long(value) }.into(),
        Call::Append { key, value } if value == STROKE => Write::Incr { key, amount: 1 }.into(),
        Call::Append { key, value } => {
            Write::Append { key: &long(key), value: &long(value) }.into()
        }
        Call::Delete { key } => Write::Delete { key: &long(key) }.into(),
        Call::Cas { key, expect, value } => {
            let expect = expect.as_ref().map(long);
            Write::Cas {
                key: &long(key),
                expect: expect.as_deref().map_or(Expect::Absent, Expect::Value),
                value: &long(value),
            }
            .into()
        }
        Call::GetMany { keys } => {
            Request::GetMany { keys: keys.iter().map(long).collect(), stale: false }
        }
        Call::Transaction { checks, writes } => {
            Write::Transaction(transaction(checks, writes).borrow()).into()
        }
        Call::Scan { from, to, limit } => {
            let from = from.as_ref().map(long).unwrap_or_default();
            Request::Scan(Range {
                from,
                to: to.as_ref().map(long),
                limit: *limit,
                ..Range::default()
            })
        }
    }
}

fn transaction(checks: &[(Vec<u8>, Option<Vec<u8>>)], writes: &[Call]) -> OwnedTransaction {
    let mut transaction = OwnedTransaction::default();
    for (key, value) in checks {
        let value = value.as_deref().map(lengthen);
        transaction
            .check(&lengthen(key), value.as_deref().map_or(Condition::Absent, Condition::Value));
    }
    for write in writes {
        match request_for(write).op() {
            Some(Write::Put { key, value }) => transaction.write(KeyWrite::Put { key, value }),
            Some(Write::Append { key, value }) => {
                transaction.write(KeyWrite::Append { key, value })
            }
            Some(Write::Delete { key }) => transaction.write(KeyWrite::Delete { key }),
            Some(Write::Incr { key, amount }) => transaction.write(KeyWrite::Incr { key, amount }),
            other => unreachable!("no write of a transaction: {other:?}"),
        }
    }
    transaction
}

#[cfg(test)]
mod tests {
    use checker::{History, Limits, Verdict, check};
    use clerk::WriteOutcome;

    use super::*;

    /// Sets a key, if it does not exist, and appends to another.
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
    fn a_transaction_writes_everything_or_nothing_or_its_outcome_is_unknown() {
        let ended = |outcome, position| {
            Ended::written(&Written { outcome, version: 0, position: raft::Index(position) })
        };
        let first = transaction("x", &ended(WriteOutcome::Committed, 5));
        let second = transaction("y", &ended(WriteOutcome::CheckFailed(0), 6));
        let unknown = transaction("z", &Ended::of(Outcome::Unknown));
        let is_linearizable = |ops: &[&Op], found: Option<&str>| {
            let read = Op::new("reader", Call::Get { key: b"b".into() }, 30)
                .ok(40, Answer::Value(found.map(Into::into)))
                .at(6);
            let mut history = History::new();
            ops.iter()
                .copied()
                .chain([&read])
                .for_each(|op| history.push(op.clone()).expect("a valid operation"));
            check(&history, &Limits::default()) == Verdict::Linearizable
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
