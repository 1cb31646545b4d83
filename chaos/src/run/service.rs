//! Whether the system served requests during the faults that left a majority. A system that gives
//! no answer gives no wrong answer, so a run in which it was silent has not tested it.

use std::ops::Range;
use std::time::{Duration, Instant};

use checker::{Op, Outcome};

use super::memory::is_from_memory;
use crate::cluster::conditions;
use crate::fault::Fault;
use crate::report::records::Coverage;

/// A fault that is shorter than this may end before a healthy system has elected a leader.
const FAILOVER: Duration = Duration::from_secs(3);
/// Faults that are planned to begin or end together leave a majority for a moment in between.
const WINDOW_MIN: Duration = Duration::from_millis(100);

/// Adds the faults to `coverage`, and returns the reason if the run is inconclusive. `held` has the
/// time in which each fault was fully in force, and `periods` the times with a majority.
///
/// Of drawn faults one must have been tested, since a long run will meet some slow election. Faults
/// that a scenario schedules must also be tested one by one, if they leave time for a failover.
pub(super) fn judge(
    ops: &[Op],
    start: Instant,
    held: &[(Fault, f64, Range<Instant>)],
    periods: &[Range<Instant>],
    are_scheduled: bool,
    coverage: &mut Coverage,
) -> Option<String> {
    let at = |ns| start + Duration::from_nanos(ns);
    let mut successes: Vec<(Instant, Instant, bool)> = ops
        .iter()
        .filter(|op| matches!(op.outcome, Outcome::Ok(_)) && !is_from_memory(op))
        .filter_map(|op| Some((at(op.call_ns), at(op.return_ns?), op.call.is_read())))
        .collect();
    successes.sort_unstable();
    let place = |moment| successes.partition_point(|(call, ..)| *call < moment);
    let (mut served, mut silent, mut is_outage) = (0, Vec::new(), false);
    for (fault, at_s, span) in held {
        let windows = periods
            .iter()
            .map(|period| period.start.max(span.start)..period.end.min(span.end))
            .filter(|window| window.start + WINDOW_MIN <= window.end);
        let Some(longest) = windows.clone().map(|it| it.end - it.start).max() else { continue };
        // A request that overlaps an end of the window may have been served outside it.
        let mut inside = windows.flat_map(|Range { start, end }| {
            successes[place(start)..place(end)].iter().filter(move |(_, reply, _)| *reply < end)
        });
        let name = format!("`{fault}` at {at_s:.1} s");
        if inside.clone().next().is_none() {
            coverage.add(false, format!("requests during {name}, because none succeeded"));
            is_outage |= are_scheduled && conditions::extend(FAILOVER, fault.slowdown()) <= longest;
            silent.push(name);
        } else {
            served += 1;
            if inside.all(|(.., is_read)| *is_read) {
                coverage.add(false, format!("writes during {name}, because only reads succeeded"));
            }
        }
    }
    let all = served + silent.len();
    match (served, all) {
        (0, 0) => coverage.add(false, "requests during faults: no lasting fault left a majority"),
        (0, _) => {}
        (_, 1) => coverage.add(true, "requests during the one fault that left a majority"),
        _ => coverage.add(
            true,
            format!("requests during {served} of the {all} faults that left a majority"),
        ),
    }
    (is_outage || (served == 0 && !silent.is_empty())).then(|| {
        format!(
            "no request succeeded during {}, although a majority was up and connected. If the \
             system only needs more time to fail over, use longer faults or a shorter timeout",
            silent.join(" or ")
        )
    })
}

#[cfg(test)]
mod tests {
    use checker::{Answer, Call};

    use super::*;

    /// Whether a run with these kills and successful reads can pass, and what it has not checked.
    /// Times are in seconds, and there is no majority from 50 to 60.
    fn judged(kills: &[(u64, u64)], reads: &[(u64, u64)], are_scheduled: bool) -> (bool, String) {
        const S: u64 = 1_000_000_000;
        let (start, s) = (Instant::now(), Duration::from_secs);
        let span = |(from, to)| start + s(from)..start + s(to);
        let held = Vec::from_iter(kills.iter().map(|&(from, to)| {
            let fault = Fault::parse(&["kill", "n1"]).expect("a fault");
            (fault, from as f64, span((from, to)))
        }));
        let ops = Vec::from_iter(reads.iter().map(|(from, to)| {
            Op::new(1, Call::Get { key: b"k".into() }, from * S).ok(to * S, Answer::Value(None))
        }));
        let (periods, mut coverage) = ([(0, 50), (60, 99)].map(span), Coverage::default());
        let reason = judge(&ops, start, &held, &periods, are_scheduled, &mut coverage);
        (reason.is_none(), coverage.not_checked.join("; "))
    }

    #[test]
    fn only_a_request_that_begins_and_ends_during_a_fault_tests_it() {
        assert!(!judged(&[(10, 12)], &[(1, 2), (9, 11), (11, 13)], false).0);
        let only_reads = "writes during `kill n1` at 10.0 s, because only reads succeeded";
        assert_eq!(judged(&[(10, 12)], &[(11, 11)], false), (true, only_reads.into()));
    }

    #[test]
    fn a_fault_that_leaves_no_majority_needs_no_service() {
        let (passes, not_checked) = judged(&[(50, 60)], &[], true);
        assert!(passes && not_checked.contains("no lasting fault left a majority"));
    }

    #[test]
    fn one_silent_fault_is_listed_and_decides_only_if_it_is_scheduled_and_long() {
        for (end, are_scheduled, expected) in
            [(24, true, false), (22, true, true), (24, false, true)]
        {
            let (passes, not_checked) = judged(&[(10, 14), (20, end)], &[(11, 12)], are_scheduled);
            assert_eq!(passes, expected);
            assert!(not_checked.ends_with("at 20.0 s, because none succeeded"));
        }
    }
}
