//! The report of a failed run.

use std::io::Write;

use sim::FailureKind;

use super::recipe::Recipe;
use super::smaller;
use crate::exit::{Exit, Failure};
use crate::interrupt::Interrupt;

/// The number of events that are printed for a failed run; `--trace` prints all.
const EVENTS_SHOWN: usize = 60;

/// Prints the failure of a run, and the command that repeats it.
pub(super) fn print_failure(
    failure: &sim::Failure,
    recipe: &Recipe,
    shrink: bool,
    interrupt: &Interrupt,
    out: &mut impl Write,
) -> Result<Exit, Failure> {
    let events = &failure.last_events;
    if !events.is_empty() {
        let shown = &events[events.len().saturating_sub(EVENTS_SHOWN)..];
        writeln!(out, "the last {} events of seed {}:", shown.len(), failure.seed)?;
        shown.iter().try_for_each(|event| writeln!(out, "{event}"))?;
    }
    let (what, exit) = match failure.kind {
        FailureKind::Safety => ("VIOLATION", Exit::Violation),
        FailureKind::Liveness => ("TIMEOUT", Exit::Late),
        FailureKind::Undecided => ("UNDECIDED", Exit::Unknown),
    };
    let seconds = failure.at_us as f64 / 1e6;
    writeln!(out, "{what} in seed {} after {seconds:.6} s: {}", failure.seed, failure.rule)?;
    writeln!(out, "  {}", failure.detail.trim_end().replace('\n', "\n  "))?;
    writeln!(out, "replay: {}", recipe.command(failure.seed))?;
    if shrink {
        smaller::find(failure, recipe, interrupt, out)?;
    }
    Ok(exit)
}
