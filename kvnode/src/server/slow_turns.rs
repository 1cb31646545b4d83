//! The slowest recent turns of the event loop, and the time of each step in them. A request that
//! took long has waited for one of these.

use std::cmp::Reverse;
use std::time::{Duration, Instant};

use strum::{EnumCount, VariantNames};

/// The number of slowest event-loop turns that are kept.
const KEPT_MAX: usize = 3;
/// How long a slow event-loop turn is kept. It is longer than the usual interval between two
/// scrapes.
const AGE_MAX: Duration = Duration::from_secs(120);

/// A step of an event-loop turn. Its name is a label of the metric `slow_turn_seconds`.
#[derive(Clone, Copy, EnumCount, VariantNames)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum Step {
    /// Reading and handling the messages of peers.
    Peers,
    /// Accepting connections, reading requests, and waiting for more writes.
    Clients,
    /// Calls that wait for the disk. Without AIO, these include every sync of the log.
    Sync,
    /// The node's own work: building batches, applying entries, snapshots.
    Apply,
    /// Sending, closing and dialling.
    Send,
    /// Preparing and deleting files.
    Files,
}

/// The duration of one step in one of the slowest event-loop turns.
pub(crate) struct StepTime {
    /// The rank of the event-loop turn, where 1 is the slowest.
    pub(crate) rank: usize,
    pub(crate) name: &'static str,
    pub(crate) time: Duration,
}

pub(crate) struct Turn {
    /// The time at which the previous step of this event-loop turn ended.
    at: Instant,
    /// The time spent in each step, indexed by `Step`.
    times: [Duration; Step::COUNT],
}

impl Turn {
    pub(crate) fn begin(now: Instant) -> Turn {
        Turn { at: now, times: Default::default() }
    }

    /// Attributes all time since the end of the previous step to `step`.
    pub(crate) fn end_step(&mut self, step: Step) {
        self.add(step, self.at.elapsed());
    }

    /// Attributes `time`, out of the time since the end of the previous step, to `step`.
    pub(crate) fn add(&mut self, step: Step, time: Duration) {
        self.times[step as usize] += time;
        self.at += time;
    }

    fn total(&self) -> Duration {
        self.times.iter().sum()
    }
}

/// The slowest recent event-loop turns, slowest first.
#[derive(Default)]
pub(crate) struct SlowTurns(Vec<Turn>);

impl SlowTurns {
    pub(crate) fn add(&mut self, turn: Turn) {
        self.0.retain(|kept| turn.at < kept.at + AGE_MAX);
        if self.0.get(KEPT_MAX - 1).is_none_or(|fastest| fastest.total() < turn.total()) {
            self.0.push(turn);
            self.0.sort_by_key(|turn| Reverse(turn.total()));
            self.0.truncate(KEPT_MAX);
        }
    }

    /// Returns the duration of each step of each kept event-loop turn.
    pub(crate) fn steps(&self) -> impl Iterator<Item = StepTime> {
        self.0.iter().zip(1..).flat_map(|(turn, rank)| {
            Step::VARIANTS.iter().zip(turn.times).map(move |(name, time)| StepTime {
                rank,
                name,
                time,
            })
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_three_slowest_event_loop_turns_are_kept_with_step_times_for_two_minutes() {
        let start = Instant::now();
        let mut slow = SlowTurns::default();
        let mut add = |at_s, step, ms| {
            let mut turn = Turn::begin(start + Duration::from_secs(at_s));
            turn.add(step, Duration::from_millis(ms));
            slow.add(turn);
            slow.steps()
                .map(|StepTime { rank, name, time }| (rank, name, time.as_millis()))
                .filter(|(.., ms)| *ms > 0)
                .collect::<Vec<_>>()
        };
        add(0, Step::Sync, 90);
        add(1, Step::Peers, 2);
        add(2, Step::Apply, 5);
        assert_eq!(add(60, Step::Files, 7), [(1, "sync", 90), (2, "files", 7), (3, "apply", 5)]);
        assert_eq!(add(130, Step::Send, 1), [(1, "files", 7), (2, "send", 1)]);
    }
}
