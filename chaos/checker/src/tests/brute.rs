//! Compares the verdicts on short recordings with random answers with a search through all orders.

use std::collections::BTreeMap;

use fastrand::Rng;
use test_support::effort::share;

use super::bad::only;
use super::make::{WORKLOADS, Workload, key, several};
use crate::model::Prepared;
use crate::recording::{Answer, Call, Op, Outcome, Recording};
use crate::tiers::search::{Search, search, search_with_repeats};
use crate::tiers::sources;
use crate::tiers::witness::{Witness, witness};
use crate::{Limits, Verdict, check};

/// The reference store of the brute-force search, with a value and a version for each key.
#[derive(Clone, Default)]
struct Store {
    keys: BTreeMap<Vec<u8>, (Vec<u8>, u64)>,
    /// The highest version of any deleted key: new keys start above it.
    deleted: u64,
}

impl Store {
    fn write(&mut self, key: &[u8], value: Vec<u8>) {
        let version = self.keys.get(key).map_or(self.deleted, |(_, version)| *version) + 1;
        self.keys.insert(key.into(), (value, version));
    }
}

/// Whether the brute-force search must respect the reported log positions.
#[derive(Clone, Copy, PartialEq)]
enum Positions {
    Ignored,
    Binding,
}

/// Returns whether an order of the remaining operations, beginning with `store`, gives all answers
/// and versions. `done` has a bit for each operation that is already in the order.
fn some_order(ops: &[&Op], done: u32, store: &Store, positions: Positions) -> bool {
    let by_position = positions == Positions::Binding;
    let is_left = |index: &usize| done & 1 << index == 0;
    // An operation with a position did happen.
    let may_never_be =
        |op: &Op| op.outcome == Outcome::Unknown && !(by_position && op.position.is_some());
    let end =
        |op: &Op| if op.outcome == Outcome::Unknown { u64::MAX } else { op.return_ns.unwrap() };
    if (0..ops.len()).filter(is_left).all(|index| may_never_be(ops[index])) {
        return true;
    }
    let only_reads = |op: &Op| {
        op.call.is_read()
            || matches!(op.outcome, Outcome::Ok(Answer::Flag(false) | Answer::CheckFailed(_)))
    };
    let behind = |a: &Op, b: &Op| {
        a.position
            .zip(b.position)
            .is_some_and(|(at, other)| (other, only_reads(b)) < (at, only_reads(a)))
    };
    (0..ops.len()).filter(is_left).any(|index| {
        if by_position && (0..ops.len()).filter(is_left).any(|other| behind(ops[index], ops[other]))
        {
            return false;
        }
        if (0..ops.len()).filter(is_left).any(|other| end(ops[other]) < ops[index].call_ns) {
            return false;
        }
        let mut next = store.clone();
        let answer = run(&mut next, &ops[index].call);
        let fits = match &ops[index].outcome {
            Outcome::Ok(Answer::Done) => !matches!(answer, Answer::CheckFailed(_)),
            Outcome::Unknown => {
                !matches!(answer, Answer::CheckFailed(_)) || may_never_be(ops[index])
            }
            Outcome::Ok(reported) => *reported == answer,
            Outcome::Fail => false,
        };
        let version = ops[index]
            .call
            .key()
            .and_then(|key| next.keys.get(key))
            .map_or(0, |(_, version)| *version);
        fits && ops[index].version.is_none_or(|reported| reported == version)
            && some_order(ops, done | 1 << index, &next, positions)
    })
}

fn run(store: &mut Store, call: &Call) -> Answer {
    let held = |store: &Store, key: &[u8]| store.keys.get(key).map(|(value, _)| value.clone());
    match call {
        Call::Get { key } => return Answer::Value(held(store, key)),
        Call::Put { key, value } => store.write(key, value.clone()),
        Call::Append { key, value } => {
            let whole = [held(store, key).unwrap_or_default(), value.clone()].concat();
            store.write(key, whole);
        }
        Call::Delete { key } => {
            let old = store.keys.remove(key);
            store.deleted = store.deleted.max(old.as_ref().map_or(0, |(_, version)| *version));
            return Answer::Flag(old.is_some());
        }
        Call::Cas { key, expect, value } => {
            let swaps = held(store, key) == *expect;
            if swaps {
                store.write(key, value.clone());
            }
            return Answer::Flag(swaps);
        }
        Call::GetMany { keys } => {
            return Answer::List(
                keys.iter().filter_map(|key| Some((key.clone(), held(store, key)?))).collect(),
            );
        }
        Call::Transaction { checks, writes } => {
            if let Some(failed) =
                checks.iter().position(|(key, expect)| held(store, key) != *expect)
            {
                return Answer::CheckFailed(failed);
            }
            for write in writes {
                run(store, write);
            }
        }
        Call::Scan { limit, .. } => {
            let limit = limit.map_or(9, |limit| usize::try_from(limit).unwrap());
            return Answer::List(
                store
                    .keys
                    .iter()
                    .take(limit)
                    .map(|(key, (value, _))| (key.clone(), value.clone()))
                    .collect(),
            );
        }
    }
    Answer::Done
}

/// Generates a short recording of random operations at random times, with answers that are often
/// possible.
fn random(rng: &mut Rng, workload: Workload) -> Recording {
    let mut recording = Recording::new();
    let count = rng.usize(1..8);
    let keys = rng.u64(1..3);
    let letter = |rng: &mut Rng| vec![b'a' + rng.u8(..3)];
    for number in 0..count {
        let key = key(rng.u64(..keys));
        let unique = vec![b'a' + u8::try_from(number).unwrap()];
        let some = |rng: &mut Rng| vec![b'a' + rng.u8(..u8::try_from(count).unwrap())];
        let (call, answer) = match workload {
            Workload::Append | Workload::Register | Workload::Words if rng.bool() => {
                let longest = if workload == Workload::Register { 2 } else { 3 };
                let value: Vec<u8> = (0..rng.usize(..longest)).flat_map(|_| some(rng)).collect();
                (Call::Get { key }, Answer::Value((!value.is_empty()).then_some(value)))
            }
            Workload::Words if rng.bool() => (Call::Put { key, value: unique }, Answer::Done),
            Workload::Append | Workload::Words => {
                (Call::Append { key, value: unique }, Answer::Done)
            }
            Workload::Register => (Call::Put { key, value: unique }, Answer::Done),
            Workload::Scans if rng.u8(..3) == 0 => {
                let all = [(b"k0".to_vec(), letter(rng)), (b"k1".to_vec(), letter(rng))];
                let limit = (rng.u8(..3) == 0).then_some(1);
                let most = if limit.is_some() { 1 } else { 2 };
                let items: Vec<_> =
                    all.into_iter().filter(|_| rng.u8(..3) > 0).take(most).collect();
                (Call::Scan { from: None, to: None, limit }, Answer::List(items))
            }
            Workload::Transactions if rng.u8(..3) > 0 => {
                let call = several(rng, 2);
                let answer = match &call {
                    Call::GetMany { keys } => {
                        let found =
                            |key: &Vec<u8>| (rng.u8(..3) > 0).then(|| (key.clone(), letter(rng)));
                        Answer::List(keys.iter().filter_map(found).collect())
                    }
                    Call::Transaction { checks, .. } if !checks.is_empty() && rng.u8(..3) == 0 => {
                        Answer::CheckFailed(rng.usize(..checks.len()))
                    }
                    _ => Answer::Done,
                };
                (call, answer)
            }
            Workload::Mixed | Workload::Scans | Workload::Transactions => match rng.u8(..5) {
                0 => (Call::Put { key, value: letter(rng) }, Answer::Done),
                1 => (Call::Append { key, value: letter(rng) }, Answer::Done),
                2 => (
                    Call::Delete { key },
                    if rng.bool() { Answer::Done } else { Answer::Flag(rng.bool()) },
                ),
                3 => (
                    Call::Cas { key, expect: rng.bool().then(|| letter(rng)), value: letter(rng) },
                    Answer::Flag(rng.bool()),
                ),
                _ => {
                    let value: Vec<u8> = (0..rng.usize(..3)).flat_map(|_| letter(rng)).collect();
                    (Call::Get { key }, Answer::Value((!value.is_empty()).then_some(value)))
                }
            },
        };
        let from = rng.u64(..12);
        let op = Op::new(number as u64, call, from);
        let end = from + rng.u64(..6);
        let op = match rng.u8(..8) {
            0 => op,
            1 if rng.bool() => op.fail(end),
            _ => op.ok(end, answer),
        };
        recording.push(op).unwrap();
    }
    recording
}

fn line(op: &Op) -> String {
    let mut line = Vec::new();
    crate::write(op, &mut line).unwrap();
    String::from_utf8(line).unwrap()
}

fn truth(recording: &Recording) -> bool {
    some_order(&happened(recording), 0, &Store::default(), Positions::Ignored)
}

/// Returns all operations except refused calls and reads without an answer.
fn happened(recording: &Recording) -> Vec<&Op> {
    let counts = |op: &&Op| {
        op.outcome != Outcome::Fail && !(op.outcome == Outcome::Unknown && op.call.is_read())
    };
    recording.ops().iter().filter(counts).collect()
}

fn workload(seed: u64) -> Workload {
    WORKLOADS.get(usize::try_from(seed % 6).unwrap()).copied().unwrap_or(Workload::Words)
}

/// Checks one random recording per seed. Returns a message for each verdict that differs from brute
/// force, and the number of linearizable recordings.
fn disagreements(seeds: std::ops::Range<u64>) -> (Vec<String>, usize) {
    let mut disagreements = Vec::new();
    let mut linearizable = 0;
    for seed in seeds {
        let mut rng = Rng::with_seed(seed);
        let workload = workload(seed);
        let recording = random(&mut rng, workload);
        let truth = truth(&recording);
        linearizable += usize::from(truth);
        let verdict = check(&recording, &Limits::default());
        if (verdict == Verdict::Linearizable) != truth || matches!(verdict, Verdict::Unknown(_)) {
            disagreements.push(format!(
                "seed {seed} {workload:?}, linearizable: {truth}, but {verdict:?} of {:#?}",
                recording.ops()
            ));
        }
    }
    (disagreements, linearizable)
}

#[test]
fn short_recordings_get_the_verdict_of_a_brute_force_search() {
    let (disagreements, linearizable) = disagreements(0..share(40_000));
    assert!(
        disagreements.is_empty(),
        "{} disagree, the first: {}",
        disagreements.len(),
        disagreements[0]
    );
    assert!(
        (share(10_000)..share(30_000)).contains(&linearizable),
        "{linearizable} are linearizable: one side is hardly tested"
    );
}

#[test]
fn a_brute_force_search_confirms_that_the_operations_in_a_violation_are_not_linearizable() {
    let mut violations = 0;
    for seed in (400_000..).take(share(20_000)) {
        let mut rng = Rng::with_seed(seed);
        let workload = workload(seed);
        let recording = random(&mut rng, workload);
        let Verdict::Violation(violation) = check(&recording, &Limits::default()) else { continue };
        violations += 1;
        let lines: String = recording.ops().iter().map(line).collect();
        assert!(
            !truth(&only(&recording, &violation.ops)),
            "seed {seed} {workload:?}:\n{lines}{violation}"
        );
    }
    assert!(violations > share(5000), "{violations} violations: hardly anything is tested");
}

/// Runs the search alone on each key, even where a cheaper tier could decide, and compares its
/// result with brute force.
#[test]
fn the_per_key_search_agrees_with_brute_force() {
    for seed in (100_000..).take(share(20_000)) {
        let mut rng = Rng::with_seed(seed);
        let recording = random(&mut rng, WORKLOADS[usize::try_from(seed % 3).unwrap()]);
        let prepared = Prepared::new(&recording);
        let fits = |(key, own): (usize, &Vec<_>)| {
            matches!(
                search(&prepared.of_key(key, own), key..key + 1, &Limits::default()),
                Search::Fits
            )
        };
        assert_eq!(
            prepared.by_key().iter().enumerate().all(fits),
            truth(&recording),
            "seed {seed}: {:#?}",
            recording.ops()
        );
    }
}

/// Generates a short recording of one key, with few values, little concurrency and many timeouts.
fn with_timeouts(rng: &mut Rng) -> Recording {
    let mut recording = Recording::new();
    let letter = |rng: &mut Rng| vec![b'a' + rng.u8(..2)];
    for number in 0..rng.u64(3..10) {
        let key = key(0);
        let value = letter(rng);
        let seen = (rng.u8(..6) > 0).then(|| letter(rng));
        let (call, answer) = match rng.u8(..12) {
            0..4 => (Call::Put { key, value }, Answer::Done),
            4 => (Call::Append { key, value }, Answer::Done),
            5 => (Call::Delete { key }, Answer::Done),
            6 | 7 => (Call::Cas { key, expect: seen, value }, Answer::Flag(rng.bool())),
            _ => (Call::Get { key }, Answer::Value(seen)),
        };
        let op = Op::new(number, call, 2 * number + rng.u64(..2));
        let end = op.call_ns + rng.u64(..4);
        let is_answered = op.call.is_read() || rng.bool();
        recording.push(if is_answered { op.ok(end, answer) } else { op }).unwrap();
    }
    recording
}

/// Runs the two tests for hard searches alone, because no short recording is hard.
#[test]
fn the_tests_for_hard_searches_reject_only_what_brute_force_rejects() {
    let mut wrong = 0;
    let mut by_sources = 0;
    let mut by_repeats = 0;
    for seed in (600_000..).take(share(60_000)) {
        let mut rng = Rng::with_seed(seed);
        let recording =
            if rng.bool() { with_timeouts(&mut rng) } else { random(&mut rng, workload(seed)) };
        let prepared = Prepared::new(&recording);
        let mut keys = prepared.by_key().into_iter().enumerate();
        let lacks_source = keys.any(|(key, own)| sources::are_lacking(&prepared.of_key(key, &own)));
        let all = 0..prepared.keys.len();
        let has_no_order =
            search_with_repeats(&prepared.events, all, &Limits::default()) == Search::Impossible;
        let truth = truth(&recording);
        assert!(
            !truth || !(lacks_source || has_no_order),
            "seed {seed}, by sources: {lacks_source}\n{}",
            recording.ops().iter().map(line).collect::<String>()
        );
        wrong += usize::from(!truth);
        by_sources += usize::from(lacks_source);
        by_repeats += usize::from(has_no_order);
    }
    assert!(
        wrong < share(45_000) && by_sources > wrong / 2 && by_repeats > wrong / 2,
        "{wrong} are wrong, of which {by_sources} and {by_repeats} were found"
    );
}

/// A search is hard at once if it may take few steps, so every tier and explanation gets its turn.
#[test]
fn low_limits_never_give_a_wrong_verdict() {
    for seed in (700_000..).take(share(20_000)) {
        let mut rng = Rng::with_seed(seed);
        let recording = with_timeouts(&mut rng);
        let is_accepted = check(&recording, &Limits::default()) == Verdict::Linearizable;
        assert_eq!(is_accepted, truth(&recording), "seed {seed}");
        match check(&recording, &Limits { steps_max: rng.u64(..40), ..Limits::default() }) {
            Verdict::Linearizable => assert!(is_accepted, "seed {seed}"),
            Verdict::Violation(violation) => assert!(!is_accepted, "seed {seed} {violation}"),
            Verdict::Unknown(_) => {}
        }
    }
}

/// A recording that is accepted is linearizable, even with invented log positions.
#[test]
fn invented_positions_do_not_make_a_bad_recording_linearizable() {
    let mut passed = 0;
    for seed in (200_000..).take(share(60_000)) {
        let mut rng = Rng::with_seed(seed);
        let workload = WORKLOADS[usize::try_from(seed % 5).unwrap()];
        let mut recording = Recording::new();
        for op in random(&mut rng, workload).ops() {
            let unplaced = op.outcome == Outcome::Unknown && rng.bool();
            recording
                .push(if unplaced { op.clone() } else { op.clone().at(op.call_ns + rng.u64(..4)) })
                .unwrap();
        }
        if let Witness::Fits = witness(&Prepared::new(&recording), &Limits::default()) {
            passed += 1;
            assert!(truth(&recording), "seed {seed} {workload:?}: {:#?}", recording.ops());
        }
    }
    assert!(passed > share(3000), "{passed} pass: hardly anything is tested");
}

/// Compares the replay of log positions with a brute-force search through all orders that agree
/// with the positions, with writes of unknown outcome at every possible place.
#[test]
fn recordings_with_positions_get_the_verdict_of_a_brute_force_search() {
    let mut fits = 0;
    let mut open = 0;
    for seed in (300_000..).take(share(60_000)) {
        let mut rng = Rng::with_seed(seed);
        let workload = WORKLOADS[usize::try_from(seed % 5).unwrap()];
        let mut recording = Recording::new();
        for (number, op) in random(&mut rng, workload).ops().iter().enumerate() {
            let unplaced = op.outcome == Outcome::Unknown && rng.u8(..4) > 0;
            // No two have one position: two reads of one position are of one state, whatever is
            // unknown.
            let position = 10 * (op.call_ns + rng.u64(..3)) + number as u64;
            recording.push(if unplaced { op.clone() } else { op.clone().at(position) }).unwrap();
        }
        let truth = some_order(&happened(&recording), 0, &Store::default(), Positions::Binding);
        let witness = witness(&Prepared::new(&recording), &Limits::default());
        let lines: String = recording.ops().iter().map(line).collect();
        // Whether a transaction of unknown outcome explains the answers is left to the search.
        if let Witness::Broken { certain: false, .. } = witness {
            assert_eq!(workload, Workload::Transactions, "seed {seed}");
            open += 1;
            continue;
        }
        assert_eq!(matches!(witness, Witness::Fits), truth, "seed {seed} {workload:?}:\n{lines}");
        fits += usize::from(truth);
    }
    assert!(
        (share(3000)..share(57_000)).contains(&fits) && open < share(1000),
        "{fits} fit, {open} are open: one side is hardly tested"
    );
}

/// Gives operations random versions, with and without log positions. A recording that some order
/// explains must not be rejected.
#[test]
fn a_recording_is_accepted_if_some_order_explains_its_answers_and_key_versions() {
    let mut fits = 0;
    let mut wrong = 0;
    for seed in (500_000..).take(share(60_000)) {
        let mut rng = Rng::with_seed(seed);
        let workload = WORKLOADS[usize::try_from(seed % 5).unwrap()];
        let with_positions = rng.bool();
        let mut recording = Recording::new();
        for (number, op) in random(&mut rng, workload).ops().iter().enumerate() {
            let has_version =
                op.outcome != Outcome::Unknown && counts_versions(&op.call) && rng.bool();
            let version = has_version.then(|| rng.u64(..4));
            let unplaced = op.outcome == Outcome::Unknown && rng.u8(..4) > 0 || !with_positions;
            let position = (!unplaced).then(|| 10 * (op.call_ns + rng.u64(..3)) + number as u64);
            recording.push(Op { version, position, ..op.clone() }).unwrap();
        }
        let positions = if with_positions { Positions::Binding } else { Positions::Ignored };
        let truth = some_order(&happened(&recording), 0, &Store::default(), positions);
        let verdict = check(&recording, &Limits::default());
        let lines: String = recording.ops().iter().map(line).collect();
        if truth {
            assert_eq!(verdict, Verdict::Linearizable, "seed {seed} {workload:?}:\n{lines}");
        }
        let by_answers = check(&recording.clone().without_positions(), &Limits::default());
        wrong +=
            usize::from(by_answers == Verdict::Linearizable && verdict != Verdict::Linearizable);
        fits += usize::from(truth);
    }
    assert!(
        fits > share(3000) && wrong > share(3000),
        "{fits} fit and {wrong} were wrong in what they told alone: hardly anything is tested"
    );
}

fn counts_versions(call: &Call) -> bool {
    call.key().is_some() && !matches!(call, Call::Delete { .. })
}
