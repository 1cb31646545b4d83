//! Contradictory positions and versions in recordings where only some operations have them.

use fastrand::Rng;
use test_support::effort;

use super::good::executions;
use crate::model::Prepared;
use crate::recording::{Answer, Call, Op, Recording};
use crate::tiers::witness::{Witness, witness};
use crate::verdict::Anomaly::{self, *};
use crate::verdict::show_against;
use crate::{Limits, Verdict, check};

fn put(value: &str) -> Call {
    Call::Put { key: b"k".into(), value: value.into() }
}

fn get() -> Call {
    Call::Get { key: b"k".into() }
}

fn found(value: &str) -> Answer {
    Answer::Value(Some(value.into()))
}

/// Builds a recording in which the operations run one after the other.
fn in_turn(ops: impl IntoIterator<Item = Op>) -> Recording {
    let mut recording = Recording::new();
    for (number, mut op) in ops.into_iter().enumerate() {
        op.call_ns += 100 * number as u64;
        op.return_ns = op.return_ns.map(|end| end + 100 * number as u64);
        recording.push(op).unwrap();
    }
    recording
}

fn done(call: Call) -> Op {
    Op::new(1, call, 10).ok(20, Answer::Done)
}

fn named(recording: &Recording) -> Anomaly {
    match check(recording, &Limits::default()) {
        Verdict::Violation(violation) => violation.anomaly,
        other => panic!("{other:?}"),
    }
}

#[test]
fn two_writes_at_one_log_position_are_a_violation_even_if_another_write_has_no_position() {
    let other = |key: &[u8]| Call::Put { key: key.into(), value: b"v".into() };
    assert_eq!(
        named(&in_turn([done(other(b"a")).at(1), done(other(b"b")).at(1), done(other(b"c"))])),
        Fork
    );
}

#[test]
fn log_positions_that_contradict_real_time_are_a_violation_even_if_some_are_missing() {
    let other = |key: &[u8]| Call::Put { key: key.into(), value: b"v".into() };
    assert_eq!(
        named(&in_turn([done(other(b"a")).at(2), done(other(b"b")).at(1), done(other(b"c"))])),
        ReorderedWrites
    );
}

#[test]
fn a_wrong_log_position_on_one_key_is_detected_even_if_another_key_has_no_positions() {
    let other = done(Call::Put { key: b"other".into(), value: b"v".into() });
    let overlapping = |op: Op| Op { call_ns: 10, return_ns: Some(50), ..op };
    let ops = [
        done(put("a")).at(1),
        done(put("b")).at(2),
        Op::new(2, get(), 10).ok(20, found("a")).at(2),
        other,
    ];
    let mut recording = Recording::new();
    for op in ops {
        recording.push(overlapping(op)).unwrap();
    }
    assert_eq!(named(&recording), WrongPosition);
}

/// A linearizable recording is still accepted if log positions or versions are left out.
#[test]
fn a_linearizable_recording_is_accepted_with_any_subset_of_positions_and_versions() {
    let mut without_position = 0;
    for (seed, shape, execution) in executions(5000..5000 + effort::share(200)) {
        for keep_positions in [0, 1, 2] {
            let mut rng = Rng::with_seed(seed);
            let mut recording = Recording::new();
            for op in execution.recording().ops() {
                let position = op.position.filter(|_| rng.u8(..2) < keep_positions);
                let version = op.version.filter(|_| rng.u8(..4) > 0);
                recording.push(Op { position, version, ..op.clone() }).unwrap();
            }
            without_position += usize::from(matches!(
                witness(&Prepared::new(&recording), &Limits::default()),
                Witness::MissingPositions
            ));
            let verdict = check(&recording, &Limits::default());
            assert_eq!(
                verdict,
                Verdict::Linearizable,
                "seed {seed} {:?} unknown {}",
                shape.workload,
                shape.unknown
            );
        }
    }
    assert!(
        without_position > effort::share(1000),
        "{without_position} say only some positions: hardly anything is tested"
    );
}

fn versioned(op: Op, version: u64) -> Op {
    Op { version: Some(version), ..op }
}

fn read(value: &str) -> Op {
    Op::new(2, get(), 10).ok(20, found(value))
}

fn absent() -> Op {
    Op::new(2, get(), 10).ok(20, Answer::Value(None))
}

/// Returns the verdict on this sequence: a put, a put of unknown outcome, the optional operation
/// `unknown`, another put, and a read that reports `version`.
fn after_unknown(unknown: Option<Call>, version: u64) -> Verdict {
    let mut ops = vec![versioned(done(put("a")).at(1), 1), Op::new(7, put("b"), 10)];
    ops.extend(unknown.map(|call| Op::new(8, call, 10)));
    ops.push(done(put("c")).at(4));
    ops.push(versioned(read("c").at(4), version));
    check(&in_turn(ops), &Limits::default())
}

#[test]
fn a_write_of_unknown_outcome_may_raise_the_version_of_its_key_by_at_most_one() {
    let delete = || Some(Call::Delete { key: b"k".into() });
    for (unknown, version, fits) in [
        (None, 1, false),
        (None, 2, true),
        (None, 3, true),
        (None, 4, false),
        (None, 77, false),
        (Some(put("d")), 4, true),
        (Some(put("d")), 5, false),
        (delete(), 0, false),
        (delete(), 1, false),
        (delete(), 2, true),
        (delete(), 3, true),
        (delete(), 4, false),
    ] {
        let verdict = after_unknown(unknown.clone(), version);
        assert_eq!(
            verdict == Verdict::Linearizable,
            fits,
            "{unknown:?}, version {version}: {verdict:?}"
        );
    }
}

#[test]
fn a_write_of_unknown_outcome_seen_in_a_key_version_must_count_once_in_later_versions() {
    // Version 3 after two known puts shows that the unknown one was among them; a third known put
    // then makes version 4.
    let recording = |last| {
        let known = |value: &str, position| done(put(value)).at(position);
        in_turn([
            Op::new(7, put("u"), 10),
            known("a", 1),
            versioned(known("b", 3), 3),
            versioned(known("c", 4), last),
        ])
    };
    assert_eq!(check(&recording(4), &Limits::default()), Verdict::Linearizable);
    assert_eq!(named(&recording(3)), LostWrite);
    assert_eq!(named(&recording(5)), Duplicate);
}

#[test]
fn a_recreated_key_repeats_no_version() {
    let recording = |version| {
        let delete = Op::new(1, Call::Delete { key: b"k".into() }, 10).ok(20, Answer::Flag(true));
        in_turn([
            Op::new(7, put("u"), 10),
            versioned(done(put("a")).at(2), 2),
            delete.at(3),
            versioned(absent().at(3), 0),
            versioned(done(put("b")).at(4), version),
        ])
    };
    assert_eq!(check(&recording(3), &Limits::default()), Verdict::Linearizable);
    assert_eq!(named(&recording(1)), LostWrite);
    assert_eq!(named(&recording(2)), LostWrite);
    assert_eq!(named(&recording(4)), Duplicate, "three writes cannot make four versions");
}

fn without_any_position(ops: impl IntoIterator<Item = Op>) -> Recording {
    in_turn(ops.into_iter().map(|op| Op { position: None, ..op }))
}

#[test]
fn a_version_above_the_number_of_writes_is_detected_without_positions() {
    let recording = |version| {
        without_any_position([
            Op::new(7, put("b"), 10),
            done(put("a")),
            versioned(read("a"), version),
        ])
    };
    assert_eq!(check(&recording(1), &Limits::default()), Verdict::Linearizable);
    assert_eq!(
        check(&recording(2), &Limits::default()),
        Verdict::Linearizable,
        "the unknown put may have come first"
    );
    assert_eq!(named(&recording(3)), Duplicate);
    assert_eq!(named(&recording(7)), Duplicate);
    assert_eq!(named(&recording(0)), LostWrite);
}

#[test]
fn key_versions_that_contradict_real_time_are_detected_without_log_positions() {
    let three = |versions: [u64; 3]| {
        let values = ["a", "b", "c"].into_iter().zip(versions);
        without_any_position(values.map(|(value, version)| versioned(done(put(value)), version)))
    };
    assert_eq!(check(&three([1, 2, 3]), &Limits::default()), Verdict::Linearizable);
    assert_eq!(named(&three([1, 1, 3])), LostWrite);
    // At once, so that no count is too low.
    let at_once = |versions: [u64; 3]| {
        let mut recording = Recording::new();
        for op in three(versions).ops() {
            recording.push(Op { call_ns: 10, return_ns: Some(500), ..op.clone() }).unwrap();
        }
        recording
    };
    assert_eq!(check(&at_once([3, 1, 2]), &Limits::default()), Verdict::Linearizable);
    assert_eq!(named(&at_once([3, 2, 2])), Fork);
    let maybe = |value: &str| Op::new(7, put(value), 10);
    let recording = without_any_position([
        maybe("u"),
        maybe("v"),
        versioned(done(put("a")), 3),
        versioned(done(put("b")), 2),
    ]);
    assert_eq!(named(&recording), ReorderedWrites);
}

#[test]
fn a_key_version_reused_after_a_delete_is_detected_without_log_positions() {
    let delete = Op::new(7, Call::Delete { key: b"k".into() }, 10);
    let recording = |version| {
        without_any_position([
            delete.clone(),
            versioned(done(put("a")), 1),
            versioned(done(put("b")), version),
        ])
    };
    assert_eq!(check(&recording(2), &Limits::default()), Verdict::Linearizable);
    assert_eq!(named(&recording(1)), LostWrite);
    assert_eq!(named(&recording(3)), Duplicate);
}

#[test]
fn a_new_key_may_start_above_version_one_only_after_some_key_was_deleted() {
    let other =
        |call: fn(Vec<u8>) -> Call, answer| Op::new(1, call(b"other".to_vec()), 10).ok(20, answer);
    let write = || other(|key| Call::Put { key, value: b"v".into() }, Answer::Done);
    let delete = other(|key| Call::Delete { key }, Answer::Flag(true));
    for positions in [true, false] {
        let recording = |version, deletes: bool| {
            let ops = [
                write(),
                write(),
                if deletes { delete.clone() } else { write() },
                versioned(done(put("a")), version),
            ];
            in_turn(
                ops.into_iter()
                    .zip(1..)
                    .map(|(op, position)| if positions { op.at(position) } else { op }),
            )
        };
        assert_eq!(check(&recording(3, true), &Limits::default()), Verdict::Linearizable);
        assert_eq!(named(&recording(4, true)), Duplicate);
        assert_eq!(named(&recording(3, false)), Duplicate);
    }
}

#[test]
fn the_excerpt_of_a_long_value_includes_the_byte_where_it_differs_from_another_value() {
    for same in [0, 1, 23, 24, 25, 500, 999] {
        let value = [b"=".repeat(same), b"!".to_vec(), b"=".repeat(999 - same)].concat();
        let shown = show_against(&value, &b"=".repeat(1000));
        assert!(shown.contains('!') && shown.len() < 200, "{same}: {shown}");
    }
}
