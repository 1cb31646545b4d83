//! Recordings of a single copy must be accepted by every tier, within the limits.

use fastrand::Rng;
use test_support::effort;

use super::make::{Execution, Shape, WORKLOADS, Workload, make};
use crate::model::Prepared;
use crate::recording::{Answer, Call, Op, Outcome, Recording};
use crate::tiers::search::{Search, search, search_with_repeats};
use crate::tiers::sources;
use crate::tiers::witness::{Witness, witness};
use crate::{Limits, Verdict, check};

fn shapes(rng: &mut Rng) -> Vec<Shape> {
    let mut shapes = Vec::new();
    for workload in WORKLOADS {
        for unknown in [0, 12] {
            // Recordings that need a search are kept short, because concurrent operations are tried
            // in every order.
            let ops =
                if matches!(workload, Workload::Scans | Workload::Mixed | Workload::Transactions) {
                    rng.usize(1..60)
                } else {
                    rng.usize(1..300)
                };
            shapes.push(Shape {
                workload,
                ops,
                keys: rng.u64(1..4),
                spread: rng.u64(..40),
                unknown,
            });
        }
    }
    shapes
}

pub(super) fn executions(
    seeds: std::ops::Range<u64>,
) -> impl Iterator<Item = (u64, Shape, Execution)> {
    seeds.flat_map(|seed| {
        let mut rng = Rng::with_seed(seed);
        shapes(&mut rng)
            .into_iter()
            .map(|shape| (seed, shape, make(&mut rng, shape)))
            .collect::<Vec<_>>()
    })
}

/// Returns a message for each linearizable recording that the checker does not accept.
fn rejected(seeds: std::ops::Range<u64>) -> Vec<String> {
    let mut rejected = Vec::new();
    for (seed, shape, execution) in executions(seeds) {
        let recording = execution.recording();
        let bare = recording.clone().without_positions();
        for (what, recording) in [("with positions", &recording), ("without positions", &bare)] {
            match check(recording, &Limits::default()) {
                Verdict::Linearizable => {}
                Verdict::Violation(violation) => {
                    rejected.push(format!(
                        "seed {seed} {:?} unknown {} {what}: {violation}",
                        shape.workload, shape.unknown
                    ));
                }
                Verdict::Unknown(why) => rejected.push(format!(
                    "seed {seed} {:?} unknown {} {what}: {why}",
                    shape.workload, shape.unknown
                )),
            }
        }
    }
    rejected
}

#[test]
fn recordings_of_an_unreplicated_store_are_accepted_as_linearizable() {
    let rejected = rejected(0..effort::share(300));
    assert!(
        rejected.is_empty(),
        "{} good recordings rejected, the first: {}",
        rejected.len(),
        rejected[0]
    );
}

/// Replaying a correct recording in the order of its log positions accepts it without a search.
#[test]
fn replaying_in_log_order_accepts_a_correct_recording_without_a_search() {
    for (seed, shape, execution) in executions(1000..1000 + effort::share(300)) {
        let recording = execution.recording();
        match witness(&Prepared::new(&recording), &Limits::default()) {
            Witness::Fits => {}
            // A transaction of unknown outcome has happened, and has no position: that is left to
            // the search.
            Witness::Broken { certain: false, .. } if shape.workload == Workload::Transactions => {}
            Witness::MissingPositions => panic!("seed {seed}: it has positions"),
            Witness::Broken { violation, .. } => {
                panic!("seed {seed} {:?}: {violation}", shape.workload)
            }
        }
    }
}

/// Checks a recording with hundreds of writes of unknown outcome on one key, which are too many for
/// a search. With log positions for those that happened there is only one order to replay; the
/// others never happened, and have no positions.
#[test]
fn writes_of_unknown_outcome_are_checked_without_a_search_if_they_have_log_positions() {
    let shape =
        Shape { workload: Workload::Scans, ops: 100_000, keys: 1, spread: 300, unknown: 300 };
    let Execution { mut ops, happened } = make(&mut Rng::with_seed(417), shape);
    assert!(happened.len() > 100, "{} are too few", happened.len());
    for (number, position) in happened {
        ops[number].position = Some(position);
    }
    let unknown = ops
        .iter()
        .filter(|op| op.outcome == Outcome::Unknown && op.position.is_none() && !op.call.is_read())
        .count();
    assert!(unknown > 50, "{unknown} are too few");
    let recording = Execution { ops, happened: Vec::new() }.recording();
    // A step per operation, and not one more.
    let limits = Limits { steps_max: 100_000, ..Limits::default() };
    assert!(matches!(witness(&Prepared::new(&recording), &limits), Witness::Fits));
}

/// The search alone accepts each key of a correct recording, without relying on log positions or
/// unique values.
#[test]
fn the_search_alone_accepts_every_key_of_a_linearizable_recording() {
    for (seed, shape, execution) in executions(2000..2100) {
        let recording = execution.recording();
        let prepared = Prepared::new(&recording);
        for (key, own) in prepared.by_key().iter().enumerate().filter(|(_, own)| own.len() < 60) {
            let result = search(&prepared.of_key(key, own), key..key + 1, &Limits::default());
            assert!(matches!(result, Search::Fits), "seed {seed} {:?} key {key}", shape.workload);
        }
    }
}

#[test]
fn the_tests_for_hard_searches_reject_no_key_of_a_linearizable_recording() {
    let limits = Limits { steps_max: 10_000, ..Limits::default() };
    for (seed, shape, execution) in executions(4000..4000 + effort::share(100)) {
        let recording = execution.recording().without_positions();
        let prepared = Prepared::new(&recording);
        for (key, own) in prepared.by_key().iter().enumerate() {
            let events = prepared.of_key(key, own);
            let is_rejected = sources::are_lacking(&events)
                || search_with_repeats(&events, key..key + 1, &limits) == Search::Impossible;
            assert!(!is_rejected, "seed {seed} {:?} key {key}", shape.workload);
        }
    }
}

/// Twelve concurrent appends have 479 million orders, and the read allows only the last one tried.
#[test]
fn concurrent_appends_before_a_put_are_not_tried_in_every_order() {
    let mut recording = Recording::new();
    let key = || b"k".to_vec();
    for letter in b'a'..=b'l' {
        let append = Call::Append { key: key(), value: vec![letter] };
        recording.push(Op::new(1, append, 0).ok(letter.into(), Answer::Done)).unwrap();
    }
    let found = Answer::Value(Some((b'a'..=b'l').rev().collect()));
    recording.push(Op::new(2, Call::Get { key: key() }, 200).ok(210, found)).unwrap();
    let put = Call::Put { key: key(), value: b"z".into() };
    recording.push(Op::new(2, put, 220).ok(230, Answer::Done)).unwrap();
    assert_eq!(check(&recording, &Limits::default()), Verdict::Linearizable);
}

#[test]
fn the_same_recording_gets_the_same_verdict() {
    for (_, _, execution) in executions(3000..3020) {
        let mut recording = execution.recording().without_positions();
        for _ in 0..2 {
            assert_eq!(check(&recording, &Limits::default()), Verdict::Linearizable);
        }
        let phantom = Op::new(9, Call::Get { key: b"k0".into() }, 0)
            .ok(1, Answer::Value(Some(b"phantom".into())));
        recording.push(phantom).unwrap();
        let verdict = check(&recording, &Limits::default());
        assert!(matches!(verdict, Verdict::Violation(_)));
        assert_eq!(verdict, check(&recording.clone(), &Limits::default()));
    }
}

#[test]
fn a_search_that_exceeds_its_limits_stops_and_names_the_key() {
    let mut recording = Recording::new();
    // Sixteen concurrent writes, two of the same value, and a read that none of their orders
    // explains: all must be tried.
    for client in 0..16 {
        let key = b"hot".to_vec();
        let value = vec![b'a' + u8::try_from(client % 15).unwrap()];
        let call =
            if client % 2 == 0 { Call::Append { key, value } } else { Call::Put { key, value } };
        recording.push(Op::new(client, call, 0).ok(100, Answer::Done)).unwrap();
    }
    recording
        .push(
            Op::new(99, Call::Get { key: b"hot".into() }, 200)
                .ok(300, Answer::Value(Some(b"zza".into()))),
        )
        .unwrap();
    let limits = Limits { steps_max: 1000, states_max: 1_000_000 };
    let Verdict::Unknown(why) = check(&recording, &limits) else { panic!("not given up") };
    assert_eq!(why.to_string(), "17 operations on key \"hot\" need more than 1000 steps to search");
    let limits = Limits { steps_max: 1_000_000, states_max: 100 };
    let Verdict::Unknown(why) = check(&recording, &limits) else { panic!("not given up") };
    assert_eq!(why.to_string(), "17 operations on key \"hot\" need more than 100 states to search");
}
