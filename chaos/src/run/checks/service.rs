//! Checks that the system served requests during the faults that left a majority. A system that
//! gives no answer gives no wrong answer, so a run in which it was silent has not tested it.

use std::collections::BTreeMap;
use std::ops::Range;
use std::time::{Duration, Instant};

use checker::{Op, Outcome};
use sim::names;

use super::memory::is_from_memory;
use crate::cluster::conditions;
use crate::fault::Fault;
use crate::report::records::Coverage;

/// The time that a healthy system may need to elect a new leader.
const FAILOVER: Duration = Duration::from_secs(3);
/// The shortest period with a connected majority in which the run looks for successful requests.
/// Shorter ones arise by accident, between faults that are scheduled to begin or end together.
const WINDOW_MIN: Duration = Duration::from_millis(100);
/// The kinds of faults that make a node unavailable. Even with a random fault schedule, a run is
/// inconclusive if the system never serves requests during the long faults of one of these kinds.
const LOSSES: [&str; 3] = [names::KILL, names::PAUSE, names::PARTITION];

/// A fault that stayed active for a while, unlike a restart.
pub(in crate::run) struct HeldFault {
    pub(in crate::run) fault: Fault,
    /// When the fault began, in seconds as the output shows them.
    pub(in crate::run) at_s: f64,
    /// The time from the end of the injection until the fault was due to be healed.
    pub(in crate::run) span: Range<Instant>,
}

/// How the reads, or the writes, fared during one fault.
#[derive(Default)]
struct Outcomes {
    has_succeeded: bool,
    has_failed: bool,
}

/// The availability of the system during one scheduled fault, or during all random faults of one
/// kind. If the faults lasted long enough, requests must have succeeded during at least one.
#[derive(Default)]
struct Group {
    silent: Vec<String>,
    lasted: Duration,
    is_long: bool,
    is_served: bool,
}

/// Checks that requests succeeded during each fault, adds the results to `coverage`, and returns
/// the reason if the run is inconclusive. `held` has the time in which each fault was fully in
/// force, and `periods` the times with a majority.
///
/// Faults that a scenario schedules are judged one by one. Drawn ones are judged kind by kind,
/// since a long run will meet some slow election.
pub(in crate::run) fn judge(
    ops: &[Op],
    start: Instant,
    held: &[HeldFault],
    periods: &[Range<Instant>],
    are_scheduled: bool,
    coverage: &mut Coverage,
) -> Option<String> {
    let at = |ns| start + Duration::from_nanos(ns);
    let mut ops = Vec::from_iter(ops.iter().filter(|op| !is_from_memory(op)));
    ops.sort_unstable_by_key(|op| op.call_ns);
    let place = |moment| ops.partition_point(|op| at(op.call_ns) < moment);
    let mut served = 0;
    let mut all = 0;
    let mut groups = BTreeMap::<_, Group>::new();
    for HeldFault { fault, at_s, span } in held {
        let windows = periods
            .iter()
            .map(|period| period.start.max(span.start)..period.end.min(span.end))
            .filter(|window| window.start + WINDOW_MIN <= window.end);
        let Some(longest) = windows.clone().map(|it| it.end - it.start).max() else { continue };
        let mut reads = Outcomes::default();
        let mut writes = Outcomes::default();
        for Range { start, end } in windows {
            // At first a system may not have noticed the fault, and later the fault is over.
            let second_half = start + (end - start) / 2..end;
            for op in &ops[place(start)..place(end)] {
                let outcomes = if op.call.is_read() { &mut reads } else { &mut writes };
                let is_ok = matches!(op.outcome, Outcome::Ok(_));
                outcomes.has_failed |= !is_ok;
                outcomes.has_succeeded |=
                    is_ok && op.return_ns.is_some_and(|ns| second_half.contains(&at(ns)));
            }
        }
        let missing = if !writes.has_succeeded && !reads.has_succeeded {
            Some("request")
        } else if !writes.has_succeeded && writes.has_failed {
            Some("write")
        } else if !reads.has_succeeded && reads.has_failed {
            Some("read")
        } else {
            None
        };
        all += 1;
        let group = groups.entry((fault.kind(), are_scheduled.then_some(all))).or_default();
        group.lasted += longest;
        group.is_long |= (are_scheduled || LOSSES.contains(&fault.kind()))
            && conditions::extend(FAILOVER, fault.slowdown()) <= group.lasted;
        let Some(what) = missing else {
            served += 1;
            group.is_served = true;
            continue;
        };
        let name = format!("`{fault}` at {at_s:.1} s");
        coverage
            .add_not_checked(format!("{what}s during {name}: none succeeded in its second half"));
        group.silent.push(format!("no {what} succeeded in the second half of {name}"));
    }
    match (served, all) {
        (0, 0) => {
            coverage.add_not_checked("requests during faults: no lasting fault left a majority")
        }
        (0, _) => {}
        (_, 1) => coverage.add_checked("requests during the one fault that left a majority"),
        _ => coverage.add_checked(format!(
            "requests during {served} of the {all} faults that left a majority"
        )),
    }
    let outage = groups.values().find(|it| !it.is_served && (it.is_long || served == 0))?;
    Some(format!(
        "{}, although a majority was up and connected. If the system only needs more time to fail \
         over, use longer faults or a shorter timeout",
        outage.silent.join(", and ")
    ))
}

#[cfg(test)]
mod tests {
    use checker::{Answer, Call};

    use super::*;

    const S: u64 = 1_000_000_000;

    fn read(from: u64, to: u64) -> Op {
        Op::new(1, Call::Get { key: b"k".into() }, from * S).ok(to * S, Answer::Value(None))
    }

    /// Returns whether a run with these faults and requests can pass, and what it has not checked.
    /// Times are in seconds, and there is no majority from 50 to 60.
    fn judged(faults: &[(&str, u64, u64)], ops: &[Op], are_scheduled: bool) -> (bool, String) {
        let start = Instant::now();
        let s = Duration::from_secs;
        let span = |(from, to)| start + s(from)..start + s(to);
        let held = Vec::from_iter(faults.iter().map(|&(kind, from, to)| {
            let fault = Fault::parse(&[kind, "n1"]).expect("a fault");
            HeldFault { fault, at_s: from as f64, span: span((from, to)) }
        }));
        let periods = [(0, 50), (60, 99)].map(span);
        let mut coverage = Coverage::default();
        let reason = judge(ops, start, &held, &periods, are_scheduled, &mut coverage);
        (reason.is_none(), coverage.not_checked.join("; "))
    }

    #[test]
    fn only_requests_sent_during_a_fault_and_answered_in_its_second_half_count_as_served() {
        let kill = [("kill", 10, 14)];
        assert!(!judged(&kill, &[read(1, 2), read(9, 13), read(10, 11), read(13, 15)], false).0);
        assert_eq!(judged(&kill, &[read(10, 13)], false), (true, String::new()));
    }

    #[test]
    fn a_run_is_inconclusive_if_all_writes_or_all_reads_fail_during_a_fault() {
        let write = || Op::new(1, Call::Put { key: b"k".into(), value: b"v".into() }, 13 * S);
        for (ops, what) in [
            ([read(13, 13), write().fail(13 * S)], "writes"),
            ([read(13, 13).fail(13 * S), write().ok(13 * S, Answer::Done)], "reads"),
        ] {
            let (passes, not_checked) = judged(&[("kill", 10, 14)], &ops, false);
            assert!(!passes && not_checked.starts_with(what), "{not_checked}");
        }
    }

    #[test]
    fn no_request_needs_to_succeed_during_a_fault_that_leaves_no_majority() {
        let (passes, not_checked) = judged(&[("kill", 50, 60)], &[], true);
        assert!(passes && not_checked.contains("no lasting fault left a majority"));
    }

    #[test]
    fn a_long_outage_passes_only_if_requests_succeeded_in_another_random_fault_of_its_kind() {
        for (served, end, are_scheduled, expected) in [
            ("kill", 24, true, false),
            ("kill", 22, true, true),
            ("kill", 24, false, true),
            ("reset", 24, false, false),
        ] {
            let faults = [(served, 10, 14), ("kill", 20, end)];
            let (passes, not_checked) = judged(&faults, &[read(12, 13)], are_scheduled);
            assert_eq!(passes, expected);
            assert!(not_checked.contains("at 20.0 s: none succeeded"));
        }
    }
}
