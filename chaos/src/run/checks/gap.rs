//! `--max-gap`: the longest time in which no write succeeded although a majority was up and
//! connected. The injected faults decide when that was, never the status that the system reports.

use std::ops::Range;
use std::time::{Duration, Instant};

use checker::{Op, Outcome};
use serde::Serialize;
use wire::limits::CUT_WAIT_US;

use crate::cluster::conditions::{Connectivity, has_majority};
use crate::fault::target::Layout;
use crate::run::plan::scenario::Scenario;

/// A time without a successful write, on the clock of the recording.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize)]
pub(crate) struct Gap {
    pub(crate) at_ms: u64,
    pub(crate) for_ms: u64,
}

impl Gap {
    /// Returns the longest time without a successful write within one of `periods`. The timestamps
    /// of `ops` count from `start`.
    pub(crate) fn longest(ops: &[Op], start: Instant, periods: &[Range<Instant>]) -> Gap {
        let mut writes: Vec<Instant> = ops
            .iter()
            .filter(|op| !op.call.is_read() && matches!(op.outcome, Outcome::Ok(_)))
            .filter_map(|op| Some(start + Duration::from_nanos(op.return_ns?)))
            .collect();
        writes.sort_unstable();
        let ms = |time: Duration| u64::try_from(time.as_millis()).unwrap_or(u64::MAX);
        let gaps = periods.iter().flat_map(|period| {
            let place = |moment| writes.partition_point(|write| *write < moment);
            let inside = &writes[place(period.start)..place(period.end)];
            [&period.start].into_iter().chain(inside).zip(inside.iter().chain([&period.end]))
        });
        gaps.map(|(from, to)| Gap { at_ms: ms(*from - start), for_ms: ms(*to - *from) })
            .max_by_key(|gap| gap.for_ms)
            .unwrap_or_default()
    }

    /// Returns a failure message if this time without a successful write is at least the scenario's
    /// `max_gap`.
    pub(crate) fn too_long(self, scenario: &Scenario) -> Option<String> {
        let at = Duration::from_millis(self.at_ms);
        let length = Duration::from_millis(self.for_ms);
        scenario.max_gap.filter(|max| *max <= length).map(|max| {
            format!(
                "no write succeeded for {length:?}, from {:.1} s on, although a majority was up \
                 and connected: --max-gap is {max:?}, and requests time out after {:?}. If no \
                 request failed, --rate may be too low for that limit",
                at.as_secs_f64(),
                scenario.timeout
            )
        })
    }
}

/// Returns the parts of `run` in which a majority of the nodes could have served a client. Clients
/// send their requests only to the first `asked` nodes.
///
/// A node that has cut its log waits for absent voters before it votes. So from a fault that may
/// cause a cut until all voters have met again, a majority gets that time after each change.
pub(crate) fn periods_with_majority(
    changes: &[Connectivity],
    run: Range<Instant>,
    layout: &Layout,
    asked: usize,
) -> Vec<Range<Instant>> {
    let mut periods = Vec::new();
    let mut since = Some(run.start);
    let mut may_wait = false;
    for change in changes.iter().filter(|change| run.contains(&change.since)) {
        // The damaged node itself counts as down while its fault is active.
        let waits = may_wait && !change.may_cut_log && !change.has_all_voters(layout);
        may_wait = waits || change.may_cut_log;
        let has_majority = has_majority(&change.reaches, layout, asked);
        if waits || !has_majority {
            periods.extend(since.take().map(|since| since..change.since));
        }
        if has_majority {
            let due = change.since + Duration::from_micros(if waits { CUT_WAIT_US } else { 0 });
            since = Some(since.map_or(due, |since| since.min(due)));
        }
    }
    periods.extend(since.map(|since| since..run.end));
    periods.retain(|period| !period.is_empty());
    periods
}

#[cfg(test)]
mod tests {
    use checker::{Answer, Call};

    use super::*;

    /// Parses a connectivity table, which has a word for each host with the numbers of the nodes
    /// that it reaches. The last host is a client.
    fn reaches(words: &str) -> Vec<Vec<usize>> {
        let nodes = |word: &str| word.matches(char::is_numeric).flat_map(str::parse).collect();
        words.split(' ').map(nodes).collect()
    }

    #[test]
    fn a_majority_counts_as_available_only_if_fully_connected_and_reachable_by_a_client() {
        for (what, words, nodes, asked, expected) in [
            ("one is down", "- 12 12 12", 3, 3, true),
            ("the only node with a client is down", "- 12 12 12", 3, 1, false),
            ("one is down, and the others are apart", "- 1 2 12", 3, 3, false),
            ("clients are cut off", "012 012 012 -", 3, 3, false),
            ("a bridge", "01 012 12 012", 3, 3, true),
            ("halves", "01 01 23 23 0123", 4, 4, false),
            ("a ring", "401 012 123 234 340 01234", 5, 5, false),
        ] {
            assert_eq!(
                has_majority(&reaches(words), &Layout::numbered(nodes, 1), asked),
                expected,
                "{what}"
            );
        }
    }

    #[test]
    fn a_write_outage_is_measured_until_a_write_succeeds_or_the_majority_is_lost() {
        const S: u64 = 1_000_000_000;
        let start = Instant::now();
        let at = |s| start + Duration::from_secs(s);
        let put = || Op::new(1, Call::Put { key: b"k".into(), value: b"v".into() }, 0);
        let ops = [
            put().ok(20 * S, Answer::Done),
            put().ok(3 * S, Answer::Done),
            put().fail(10 * S),
            put(),
            Op::new(1, Call::Get { key: b"k".into() }, 0).ok(11 * S, Answer::Value(None)),
        ];
        let longest_s = |end_s, changes: &[(u64, &str)]| {
            let changes = changes.iter().map(|(s, words)| Connectivity {
                since: at(*s),
                reaches: reaches(words),
                may_cut_log: false,
            });
            let periods = periods_with_majority(
                &Vec::from_iter(changes),
                at(1)..at(end_s),
                &Layout::numbered(1, 1),
                1,
            );
            let gap = Gap::longest(&ops, start, &periods);
            (gap.at_ms / 1000, gap.for_ms / 1000)
        };
        assert_eq!(longest_s(21, &[(5, "0 0")]), (3, 17));
        assert_eq!(longest_s(21, &[(5, "- -"), (16, "0 0")]), (16, 4));
        assert_eq!(longest_s(21, &[(4, "- -")]), (1, 2), "before the first write");
        assert_eq!(longest_s(50, &[(60, "- -")]), (20, 30), "after the last write");
    }

    #[test]
    fn the_wait_of_a_node_with_a_cut_log_is_left_out_only_while_a_voter_is_away() {
        let start = Instant::now();
        let at = |s| start + Duration::from_secs(s);
        let periods_s =
            |later: &[(u64, &str)]| {
                let changes = [(10, "- 12 12 12")].iter().chain(later).map(|(s, words)| {
                    Connectivity { since: at(*s), reaches: reaches(words), may_cut_log: *s == 10 }
                });
                let layout = Layout::numbered(3, 1);
                let periods =
                    periods_with_majority(&Vec::from_iter(changes), at(0)..at(99), &layout, 3);
                let seconds = |moment: Instant| (moment - start).as_secs();
                Vec::from_iter(
                    periods.iter().map(|period| (seconds(period.start), seconds(period.end))),
                )
            };
        let all = "012 012 012 012";
        let two = "01 01 - 01";
        assert_eq!(periods_s(&[(12, two)]), [(0, 12), (42, 99)]);
        assert_eq!(periods_s(&[(12, two), (20, all)]), [(0, 12), (20, 99)]);
        assert_eq!(periods_s(&[(12, all), (20, two)]), [(0, 99)]);
    }
}
