//! Refuses a time from before a jump that the nodes' clocks and the archiver's have made together.
//!
//! Such clocks agree on both sides of the jump, so the names of the objects do not show it. The
//! leaders log it, however, so the replayed state knows.

use crate::catalog::timeline::{Goal, Timeline};
use crate::failure::{Exit, Failure};
use crate::limits::CLOCK_TOLERANCE_MS;
use crate::options::Moment;
use crate::replayer::Reader;

/// Fails if one of the `goals` is for a time, and the clocks have jumped between it and the last
/// time in the archive.
pub(super) fn check(reader: &mut Reader<'_>, goals: &[(Moment, Goal)]) -> Result<(), Failure> {
    let catalog = reader.catalog;
    let timeline = Timeline::of(catalog);
    let Some(last) = timeline.spans.last() else { return Ok(()) };
    // An object with a jump has no time, so the last span has none.
    let first = last.first().position;
    let earlier: Vec<_> = goals
        .iter()
        .filter(|(moment, goal)| matches!(moment, Moment::WallMs(_)) && goal.until < first)
        .map(|(_, goal)| goal.until)
        .collect();
    if earlier.is_empty() {
        return Ok(());
    }
    let mut replayer = reader.replay_for(Goal::exactly(first))?;
    replayer.advance(Goal::exactly(first), |_, _| Ok(()))?;
    let jumps = earlier.iter().map(|until| replayer.replay.clock_ahead_ms(*until).unsigned_abs());
    match jumps.max().filter(|jump_ms| CLOCK_TOLERANCE_MS < *jump_ms) {
        None => Ok(()),
        Some(jump_ms) => Err(Exit::No.with_message(format!(
            "the clocks have jumped by {} s since that time, so they were wrong then or are wrong \
             now. Give a position instead: `kvarchive changes` without a time shows them",
            jump_ms / 1000
        ))),
    }
}
