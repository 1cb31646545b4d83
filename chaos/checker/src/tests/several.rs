//! Transactions and reads of several keys, on accounts between which money is moved.

use std::ops::Range;

use crate::recording::{Answer, Call, Op, Recording};
use crate::verdict::Anomaly::{self, *};
use crate::{Limits, Verdict, Violation, check};

fn pairs(values: &[(&str, &str)]) -> Vec<(Vec<u8>, Vec<u8>)> {
    values.iter().map(|(key, value)| (key.as_bytes().to_vec(), value.as_bytes().to_vec())).collect()
}

/// Returns a transaction that checks the balances `from` and writes the balances `to`.
fn transfer(from: &[(&str, &str)], to: &[(&str, &str)]) -> Call {
    let checks = pairs(from).into_iter().map(|(key, value)| (key, Some(value))).collect();
    Call::Transaction {
        checks,
        writes: pairs(to).into_iter().map(|(key, value)| Call::Put { key, value }).collect(),
    }
}

fn read(found: &[(&str, &str)]) -> (Call, Answer) {
    (Call::GetMany { keys: vec![b"a".into(), b"b".into()] }, Answer::List(pairs(found)))
}

const BEGIN: [(&str, &str); 2] = [("a", "10 x"), ("b", "0 x")];
const MOVED: [(&str, &str); 2] = [("a", "7 y"), ("b", "3 y")];

/// Builds a recording in which a transaction creates two bank accounts, followed by `ops`, each
/// from its own client.
fn recording(ops: &[Op]) -> Recording {
    let open = Op::new(0, transfer(&[], &BEGIN), 1).ok(2, Answer::Done).at(1);
    let mut recording = Recording::new();
    recording.push(open).unwrap();
    for (client, op) in (1_u64..).zip(ops) {
        recording.push(Op { client: client.into(), ..op.clone() }).unwrap();
    }
    recording
}

/// Returns an operation that ran during `time`. [`recording`] assigns its client.
fn of((call, answer): (Call, Answer), time: Range<u64>, position: u64) -> Op {
    Op::new(0, call, time.start).ok(time.end, answer).at(position)
}

/// Returns the violation that the checker finds with the log positions, and the one without them.
fn violations(recording: &Recording) -> [Box<Violation>; 2] {
    [recording.clone(), recording.clone().without_positions()].map(|recording| {
        match check(&recording, &Limits::default()) {
            Verdict::Violation(violation) => violation,
            other => panic!("{other:?}"),
        }
    })
}

fn names(recording: &Recording) -> [Anomaly; 2] {
    violations(recording).map(|violation| violation.anomaly)
}

fn is_good(recording: &Recording) -> bool {
    [recording.clone(), recording.clone().without_positions()]
        .iter()
        .all(|recording| check(recording, &Limits::default()) == Verdict::Linearizable)
}

#[test]
fn a_transfer_is_seen_as_a_whole_or_not_at_all() {
    let moved = || of((transfer(&BEGIN, &MOVED), Answer::Done), 10..50, 2);
    let late = transfer(&BEGIN, &[("a", "0 z")]);
    assert!(is_good(&recording(&[
        moved(),
        of(read(&BEGIN), 20..30, 1),
        of(read(&MOVED), 20..30, 2),
        of((late, Answer::CheckFailed(0)), 60..70, 3)
    ])));
    // Neither key alone shows it: the read and the transfer are concurrent.
    let torn = recording(&[moved(), of(read(&[BEGIN[0], MOVED[1]]), 20..30, 2)]);
    assert_eq!(names(&torn), [TornRead; 2]);
    assert_eq!(violations(&torn)[1].ops, [1, 2]);
}

#[test]
fn a_transaction_that_writes_despite_a_false_check_is_a_violation() {
    let moved = || of((transfer(&BEGIN, &MOVED), Answer::Done), 10..20, 2);
    let late = |answer| of((transfer(&BEGIN, &[("a", "0 z"), ("b", "10 z")]), answer), 30..40, 3);
    let seen = || of(read(&[("a", "0 z"), ("b", "10 z")]), 50..60, 3);
    assert_eq!(
        names(&recording(&[moved(), late(Answer::CheckFailed(0)), seen()])),
        [PhantomValue; 2],
        "its writes happened all the same"
    );
    assert_eq!(
        names(&recording(&[moved(), late(Answer::Done), seen()])),
        [StaleRead; 2],
        "it has found a value that was replaced before"
    );
    // Concurrent transfers from one state: each key alone has an order.
    let rival = of((transfer(&BEGIN, &[("a", "0 z"), ("b", "10 z")]), Answer::Done), 10..20, 3);
    assert_eq!(names(&recording(&[moved(), rival])), [WrongCheck { held: true }; 2]);
}

#[test]
fn a_transaction_that_fails_a_true_check_is_a_violation() {
    let refused =
        |check| recording(&[of((transfer(&BEGIN, &MOVED), Answer::CheckFailed(check)), 10..20, 2)]);
    assert_eq!(names(&refused(0)), [WrongCheck { held: false }; 2]);
    assert_eq!(names(&refused(1)), [WrongCheck { held: false }; 2]);
}

#[test]
fn a_bank_transfer_that_is_applied_twice_is_reported_as_a_violation() {
    let add = |key: &str, value: &str| Call::Append { key: key.into(), value: value.into() };
    let log =
        Call::Transaction { checks: Vec::new(), writes: vec![add("c", "-3;"), add("d", "+3;")] };
    let get =
        |key: &str, value: &str| (Call::Get { key: key.into() }, Answer::Value(Some(value.into())));
    let twice = |value| {
        recording(&[of((log.clone(), Answer::Done), 10..20, 2), of(get("d", value), 30..40, 2)])
    };
    assert!(is_good(&twice("+3;")));
    assert_eq!(names(&twice("+3;+3;")), [Duplicate; 2]);
    // With values that replace each other, the second time brings an old state back.
    let moved = of((transfer(&BEGIN, &MOVED), Answer::Done), 10..20, 2);
    let back = of(read(&MOVED), 50..60, 3);
    let later = of((transfer(&MOVED, &[("a", "0 z"), ("b", "10 z")]), Answer::Done), 30..40, 3);
    assert!(
        names(&recording(&[moved, later, back]))
            .iter()
            .all(|name| matches!(name, StaleRead | LostWrite))
    );
}

#[test]
fn reading_a_transfer_before_it_is_invoked_is_a_phantom_value() {
    let early = recording(&[
        of(read(&MOVED), 10..20, 2),
        of((transfer(&BEGIN, &MOVED), Answer::Done), 30..40, 2),
    ]);
    assert_eq!(names(&early), [PhantomValue; 2]);
}

#[test]
fn a_transfer_of_unknown_outcome_happens_at_any_time_or_never() {
    let unknown = Op::new(9, transfer(&BEGIN, &MOVED), 10);
    let with = |position: Option<u64>, reads: &[Op]| {
        let mut recording = recording(reads);
        recording.push(Op { position, ..unknown.clone() }).unwrap();
        recording
    };
    for position in [None, Some(2)] {
        let late = if position.is_some() { 2 } else { 1 };
        assert!(is_good(&with(
            position,
            &[of(read(&BEGIN), 20..30, 1), of(read(&MOVED), 40..50, late)]
        )));
        let torn = with(position, &[of(read(&[BEGIN[0], MOVED[1]]), 20..30, late)]);
        assert_eq!(names(&torn), [TornRead; 2], "{position:?}");
    }
    assert!(is_good(&with(None, &[of(read(&BEGIN), 20..30, 1)])));
}

#[test]
fn a_torn_read_is_printed_with_its_operations_reasons_and_timeline() {
    let moved = of((transfer(&BEGIN, &MOVED), Answer::Done), 1_000_000..5_000_000, 2);
    let torn = recording(&[moved, of(read(&[BEGIN[0], MOVED[1]]), 2_000_000..3_000_000, 2)]);
    assert_eq!(
        violations(&torn)[0].to_string(),
        "\
torn read: a read shows a combination of values that never existed
  A (#1): client 1, 1.000000 to 5.000000 ms, position 2: txn if \"a\" is \"10 x\" and \"b\" is \"0 \
         x\": put \"a\" \"7 y\", put \"b\" \"3 y\" -> done.
  B (#2): client 2, 2.000000 to 3.000000 ms, position 2: get \"a\", \"b\" -> {\"a\": \"10 x\", \
         \"b\": \"3 y\"}.
  A found \"10 x\" under \"a\" and replaced it.
  B shows \"3 y\" under \"b\", which was written at the same moment, and still the old state of \
         \"a\".
             from 1.000000 ms, in order of time but not to scale
  A 1        |-----------|      txn if \"a\" is \"10 x\" and \"b\" is \"0 x\": put \"a\" \"7 y\", \
         put \"b\" \"3 y\" -> done
  B 2            |---|          get \"a\", \"b\" -> {\"a\": \"10 x\", \"b\": \"3 y\"}
"
    );
}
