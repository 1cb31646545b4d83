//! `--shrink`: finds a smaller run with the same failure.

use std::io::{self, IsTerminal, Write};

use crate::exit::Failure;
use crate::interrupt::Interrupt;
use crate::sim::recipe::Recipe;

/// Shrinks a failing run, and prints the smaller run and the command that repeats it.
pub(crate) fn find(
    failure: &sim::Failure,
    recipe: &Recipe,
    interrupt: &Interrupt,
    out: &mut impl Write,
) -> Result<(), Failure> {
    writeln!(out, "shrinking ...")?;
    out.flush()?;
    let drawn = recipe.drawn(failure.seed);
    let before = recipe.plan(failure.seed);
    let shown = io::stderr().is_terminal();
    let mut interrupted = false;
    let shrunk = sim::shrink(&drawn, recipe.omissions.clone(), failure, &mut |tried| {
        if shown {
            let _ = write!(io::stderr(), "\r{tried} plans tried "); // progress only
        }
        interrupted |= interrupt.is_requested();
        !interrupted
    });
    if shown {
        let _ = writeln!(io::stderr()); // as above
    }
    let smaller = Recipe { omissions: shrunk.omissions, ..*recipe };
    let after = smaller.plan(failure.seed);
    let clerks = after.workload.clerk_count;
    let clerks_before = before.workload.clerk_count;
    let faults = after.faults.len();
    let faults_before = before.faults.len();
    let stopped = if interrupted { ", interrupted" } else { "" };
    writeln!(
        out,
        "{} plans tried{stopped}: it still fails with {faults} of {faults_before} faults and \
         {clerks} of {clerks_before} clients",
        shrunk.tried
    )?;
    for (number, planned) in
        smaller.omissions.happening(&drawn).map(|number| (number, &drawn.faults[number]))
    {
        writeln!(out, "  {:.6} s, fault {number}: {}", planned.at_us as f64 / 1e6, planned.fault)?;
    }
    writeln!(
        out,
        "violated rule: {}: {}",
        shrunk.failure.rule,
        shrunk.failure.detail.lines().next().unwrap_or_default()
    )?;
    writeln!(out, "replay: {}", smaller.command(failure.seed))?;
    Ok(())
}
