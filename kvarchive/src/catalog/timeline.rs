//! Translates a wall-clock time into the log positions at which a restore of that time may stop.
//!
//! The name of each log object gives a *point*: a position, and a time at which the cluster was
//! there. Both the cluster's clocks and the archiver's have agreed on it. The times of single
//! entries only decide between two neighbouring points, so a clock that was once wrong spoils
//! nothing before or after.

use raft::Index;

use super::coverage::Coverage;
use super::{Catalog, Stretch};
use crate::limits::CLOCK_TOLERANCE_MS;
use crate::time::shown;

/// A restorable log position, together with a wall-clock time at which the cluster was at it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Point {
    pub(crate) position: Index,
    pub(crate) time_ms: u64,
}

/// A span of time in which every moment can be restored.
pub(crate) struct Span {
    /// The known pairs of position and time in this span, sorted by position. There is at least
    /// one.
    points: Vec<Point>,
    /// The latest time among `points`. It need not be that of the last point, because the times
    /// from two archivers may be slightly out of order.
    pub(crate) last_ms: u64,
    pub(crate) stretch: Stretch,
}

/// Where a replay of the archived log stops. It applies all entries up to `from`, and then stops
/// before the first entry that is later than `time_ms`, or at `until` at the latest.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Goal {
    /// The earliest position at which the replay may stop. All entries up to it are applied.
    pub(crate) from: Index,
    /// The latest position at which the replay may stop. No entry after it is applied.
    pub(crate) until: Index,
    /// The wall-clock time to restore. Between `from` and `until`, the replay stops before the
    /// first entry with a later time.
    pub(crate) time_ms: u64,
}

/// The spans of wall-clock time that can be restored from one cluster's archive.
pub(crate) struct Timeline {
    /// The spans, sorted by position.
    pub(crate) spans: Vec<Span>,
}

impl Goal {
    pub(crate) fn exactly(position: Index) -> Goal {
        Goal { from: position, until: position, time_ms: u64::MAX }
    }
}

impl Span {
    pub(crate) fn first(&self) -> Point {
        self.points[0]
    }

    fn contains(&self, time_ms: u64) -> bool {
        (self.first().time_ms..=self.last_ms).contains(&time_ms)
    }

    pub(crate) fn last_position(&self) -> Index {
        self.points[self.points.len() - 1].position
    }
}

impl Timeline {
    pub(crate) fn of(catalog: &Catalog) -> Timeline {
        let names = || catalog.log.iter().map(|object| &object.name);
        let trusted = Coverage::of(names().filter(|name| name.time_ms.is_some()));
        let mut points: Vec<Point> = names()
            .filter_map(|name| Some(Point { position: name.last, time_ms: name.time_ms? }))
            .collect();
        points.sort_unstable();
        let stretches = catalog.stretches();
        let mut spans: Vec<Span> = Vec::new();
        for point in points {
            let Some(&stretch) = stretches.iter().find(|it| it.contains(point.position)) else {
                continue;
            };
            let continues = |span: &&mut Span| {
                point.position <= trusted.reach(span.last_position())
                    && span.last_ms <= point.time_ms + CLOCK_TOLERANCE_MS
            };
            match spans.last_mut().filter(continues) {
                Some(span) => {
                    span.points.push(point);
                    span.last_ms = span.last_ms.max(point.time_ms);
                }
                None => spans.push(Span { points: vec![point], last_ms: point.time_ms, stretch }),
            }
        }
        Timeline { spans }
    }

    /// Returns the known pairs of position and time from all spans, sorted by position.
    pub(crate) fn points(&self) -> impl Iterator<Item = Point> {
        self.spans.iter().flat_map(|span| span.points.iter().copied())
    }

    /// Returns the time at which the last span ends, or `None` if no time can be restored.
    pub(crate) fn end_ms(&self) -> Option<u64> {
        self.spans.last().map(|span| span.last_ms)
    }

    /// Returns the time after which the spans have `length_ms` in total, or `None` if they have
    /// less. Gaps and jumps of the clocks do not count.
    pub(crate) fn start_of_last(&self, mut length_ms: u64) -> Option<u64> {
        for span in self.spans.iter().rev() {
            let span_ms = span.last_ms - span.first().time_ms;
            if length_ms <= span_ms {
                return Some(span.last_ms - length_ms);
            }
            length_ms -= span_ms;
        }
        None
    }

    /// Returns where a replay must stop to restore the state at `time_ms`. Fails with a message for
    /// the user if the archive lacks that time, or has it twice.
    pub(crate) fn goal(&self, time_ms: u64) -> Result<Goal, String> {
        match self.spans.iter().filter(|span| span.contains(time_ms)).collect::<Vec<_>>()[..] {
            [span] => {
                let first = span.first().position;
                Ok(between(span.points.iter().copied(), time_ms, first, span.last_position()))
            }
            [] => Err(self.why_missing(time_ms)),
            [..] => Err("the clocks were set back, so that time has occurred twice. Give a \
                         position instead: `kvarchive changes` shows them"
                .to_owned()),
        }
    }

    /// Returns where a replay should stop for `time_ms`, like [`Timeline::goal`], but also accepts
    /// a time in a gap or outside the archive. `end` is the archive's last position. Fails if a
    /// clock was wrong around that time.
    pub(crate) fn rough_goal(
        &self,
        catalog: &Catalog,
        time_ms: u64,
        end: Index,
    ) -> Result<Goal, String> {
        if self.spans.iter().any(|span| span.contains(time_ms)) {
            return self.goal(time_ms);
        }
        let goal = between(self.points(), time_ms, Index(0), end);
        let names = || catalog.log.iter().map(|object| &object.name);
        let has_untimed_entries = names().any(|name| {
            name.time_ms.is_none() && goal.from.max(name.after) < goal.until.min(name.last)
        });
        let is_passed_again =
            self.points().any(|point| goal.until < point.position && point.time_ms < time_ms);
        if has_untimed_entries || is_passed_again {
            return Err(
                "the clocks of the nodes or the archiver were wrong around that time. Give \
                        a position instead, or no time"
                    .to_owned(),
            );
        }
        Ok(goal)
    }

    fn why_missing(&self, time_ms: u64) -> String {
        let next = self.spans.partition_point(|span| span.last_ms < time_ms);
        match (self.spans[..next].last(), self.spans.get(next)) {
            (None, None) => "the archive has no time that can be restored".to_owned(),
            (None, Some(first)) => {
                format!("the archive begins at {}", shown(first.first().time_ms))
            }
            (Some(last), None) => format!(
                "the archive's times end at {}. Check your time zone, or wait for the next upload",
                shown(last.last_ms)
            ),
            (Some(before), Some(after)) => {
                let from = shown(before.last_ms);
                let until = shown(after.first().time_ms);
                if before.stretch != after.stretch {
                    return format!(
                        "the archive has a gap from {from} to {until}. Give one of these two times"
                    );
                }
                format!(
                    "the clocks of the nodes and the archiver disagreed from {from} to {until}. \
                     Give a position from {} to {} instead: `kvarchive changes` shows them",
                    before.last_position().0,
                    after.first().position.0,
                )
            }
        }
    }
}

/// Returns a goal for `time_ms` that is bounded by the two `points` around that time. If no point
/// is earlier, the lower bound is `first`. If all are earlier, the upper bound is `last`.
fn between(points: impl Iterator<Item = Point>, time_ms: u64, first: Index, last: Index) -> Goal {
    let mut from = first;
    for point in points {
        if time_ms <= point.time_ms {
            return Goal { from, until: point.position, time_ms };
        }
        from = point.position;
    }
    Goal { from, until: last, time_ms }
}
