//! What clients saw during each fault, and while the cluster recovered from it.

use serde::Serialize;

use super::html::duration;
use super::records::{FaultSpan, Records};
use super::timeline::{Access, End, Timeline, latencies, percentile};

/// How long after a fault's end operations still count towards its impact, unless the next fault
/// begins sooner.
const RECOVERY_NS: u64 = 5_000_000_000;

/// What clients saw during one fault, as a row of the table of faults.
#[derive(Serialize)]
pub(super) struct Impact {
    name: String,
    detail: String,
    #[serde(skip)]
    in_full: String,
    effect: Option<String>,
    at: String,
    lasted: String,
    ok: usize,
    failed: usize,
    unknown: usize,
    slowest: String,
    write_gap: String,
    write_gap_ns: u64,
    read_gap: String,
    /// The sequence of leaders from the start of the fault through the recovery from it. `-` is a
    /// time without one.
    leaders: Vec<String>,
}

pub(super) fn of(timeline: &Timeline, records: &Records) -> Vec<Impact> {
    let faults = &records.faults;
    let time = |ns: Option<u64>| ns.map_or("-".into(), duration);
    let impact = |fault: &FaultSpan| {
        let next = faults.get(faults.partition_point(|other| other.from_ns <= fault.to_ns));
        let from_ns = fault.from_ns;
        let to_ns =
            fault.to_ns.saturating_add(RECOVERY_NS).min(next.map_or(u64::MAX, |next| next.from_ns));
        let calls = timeline.between(from_ns, to_ns);
        let write_gap = timeline.longest_gap(Access::Write, from_ns, to_ns);
        Impact {
            name: fault.name.clone(),
            detail: fault.detail.clone(),
            in_full: fault.to_string(),
            effect: fault.effect.map(|effect| effect.to_string()),
            at: timeline.moment(from_ns, 1),
            lasted: time(
                (from_ns < fault.to_ns && fault.to_ns < u64::MAX).then(|| fault.to_ns - from_ns),
            ),
            ok: End::Ok.count(calls),
            failed: End::Failed.count(calls),
            unknown: End::Unknown.count(calls),
            slowest: time(percentile(&latencies(calls), 100)),
            write_gap: time(write_gap),
            write_gap_ns: write_gap.unwrap_or(0),
            read_gap: time(timeline.longest_gap(Access::Read, from_ns, to_ns)),
            leaders: leaders(records, from_ns, to_ns.min(timeline.len_ns)),
        }
    };
    faults.iter().map(impact).collect()
}

fn leaders(records: &Records, from_ns: u64, to_ns: u64) -> Vec<String> {
    // Real leaders are polled, so a shorter gap in the records means nothing. In a simulation it is
    // a handover that clients hardly notice.
    let poll_ns = if records.run.scenario.is_some() { 1_000_000_000 } else { 10_000_000 };
    let all = &records.leaders;
    let before = all.partition_point(|seen| seen.at_ns() <= from_ns).saturating_sub(1);
    let mut names = Vec::new();
    let mut known_ns = from_ns;
    for seen in all[before..].iter().take_while(|seen| seen.at_ns() < to_ns) {
        if seen.at_ns().saturating_sub(known_ns) > poll_ns {
            names.push("-");
        }
        if from_ns.saturating_sub(seen.until_ns()) <= poll_ns {
            names.push(&*seen.leader);
        }
        known_ns = seen.until_ns();
    }
    if names.is_empty() || to_ns.saturating_sub(known_ns) > poll_ns {
        names.push("-");
    }
    names.dedup();
    names.into_iter().map(String::from).collect()
}

/// Formats the table of faults for a terminal. It is empty if there were no faults.
pub(super) fn table(impacts: &[Impact]) -> String {
    if impacts.is_empty() {
        return String::new();
    }
    let head = [
        "AT", "FOR", "OK", "FAILED", "UNKNOWN", "SLOWEST", "NO WRITE", "NO READ", "LEADER", "FAULT",
    ];
    let mut rows = vec![head.map(String::from)];
    for it in impacts {
        let leaders = it.leaders.join(" > ");
        rows.push(
            [
                &it.at,
                &it.lasted,
                &it.ok.to_string(),
                &it.failed.to_string(),
                &it.unknown.to_string(),
                &it.slowest,
                &it.write_gap,
                &it.read_gap,
                &leaders,
                &it.in_full,
            ]
            .map(|cell| cli::escape(cell.as_bytes())),
        );
    }
    cli::table(&rows)
}

#[cfg(test)]
mod tests {
    use checker::{Answer, Call, Op};

    use super::*;

    #[test]
    fn a_write_gap_that_outlasts_a_fault_is_attributed_to_that_fault() {
        const MS: u64 = 1_000_000;
        let put =
            |ms: u64| Op::new(1, Call::Put { key: b"k".into(), value: b"v".into() }, ms * MS - 1);
        let times = (10..=500).chain(900..=1000).filter(|ms| ms % 10 == 0);
        let mut ops: Vec<Op> = times.map(|ms| put(ms).ok(ms * MS, Answer::Done)).collect();
        ops.extend([put(600), put(700).fail(710 * MS)]);
        let fault =
            |ms| FaultSpan { from_ns: ms * MS, to_ns: (ms + 50) * MS, ..FaultSpan::default() };
        let records =
            Records { faults: vec![fault(100), fault(505), fault(2000)], ..Records::default() };
        let impacts = of(&Timeline::new(&ops, &records), &records);
        let seen: Vec<_> =
            impacts.iter().map(|it| (&*it.write_gap, it.failed, it.unknown)).collect();
        assert_eq!(seen, [("10.0 ms", 0, 0), ("395 ms", 1, 1), ("-", 0, 0)]);
    }

    #[test]
    fn a_period_without_a_leader_is_shown_as_a_dash() {
        let mut records = Records::default();
        for (leader, term, s) in [("n1", 1, 0), ("n1", 1, 3), ("n2", 2, 7), ("n2", 2, 9)] {
            crate::report::Leadership::note(&mut records.leaders, leader.into(), term, s * 1000);
        }
        let shown = [(1, 2), (2, 5), (4, 6), (4, 8), (2, 8), (10, 11)].map(|(from, to)| {
            leaders(&records, from * 1_000_000_000, to * 1_000_000_000).join(" ")
        });
        assert_eq!(shown, ["n1", "n1 -", "-", "- n2", "n1 - n2", "-"]);
    }
}
