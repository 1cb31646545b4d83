//! Runs a range of seeds on all cores, up to the first failing seed.

use std::io::{IsTerminal, Write};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use sim::{FailureKind, Report};

use crate::command_line::SimArgs;
use crate::exit::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::sim::failure::print_failure;
use crate::sim::pool;
use crate::sim::recipe::Recipe;
use crate::sim::seeds::Seeds;
use crate::sim::totals::{Stopwatch, Totals};

/// How long `chaos sim` keeps starting new seeds if neither a last seed nor `--for` is given.
const TIME: Duration = Duration::from_secs(30);
/// One in this many seeds is simulated twice, to check that runs are deterministic.
const TWICE_EVERY: u64 = 20;
/// The number of seeds between two progress lines, unless the output is a terminal.
const STATUS_EVERY: u64 = 100;
/// The time between two progress lines on a terminal.
const STATUS_AFTER: Duration = Duration::from_secs(1);

pub(crate) fn run(
    recipe: &Recipe,
    args: &SimArgs,
    interrupt: &Interrupt,
    out: &mut impl Write,
) -> Result<Exit, Failure> {
    let seeds =
        args.seeds.unwrap_or_else(|| Seeds { first: fastrand::u64(1..1_000_000_000), last: None });
    let time = args.time.or_else(|| seeds.last.is_none().then_some(TIME));
    let jobs = args
        .jobs
        .map_or_else(|| std::thread::available_parallelism().map_or(1, usize::from), usize::from);
    let for_time =
        time.map_or_else(String::new, |time| format!(" for={}", humantime::format_duration(time)));
    writeln!(
        out,
        "seeds={seeds}{for_time} nodes={} profile={} jobs={jobs}",
        recipe.node_count, recipe.profile
    )?;
    out.flush()?;

    let began = Stopwatch::now();
    let deadline = time.map(|time| Instant::now() + time);
    let in_time = move |_: &u64| deadline.is_none_or(|deadline| Instant::now() < deadline);
    let work = |seed: u64| {
        let plan = recipe.plan(seed);
        let is_repeated = (seed - seeds.first).is_multiple_of(TWICE_EVERY);
        let result = if is_repeated { sim::run_twice(&plan) } else { sim::run(&plan) };
        SeedResult { seed, is_repeated, result }
    };
    let mut range = Range::default();
    let mut status = Status { is_terminal: std::io::stdout().is_terminal(), last: Instant::now() };
    let mut printed = Ok(());
    pool::in_order(jobs, seeds.iter().take_while(in_time), work, |result| {
        if let Some(SeedResult { seed, is_repeated, result }) = result {
            range.take(seed, is_repeated, result);
            if range.failure.is_none() && status.is_due(range.totals.seeds) {
                printed =
                    writeln!(out, "up to seed {seed}: {}", range.totals).and_then(|()| out.flush());
            }
        }
        range.interrupted |= interrupt.is_requested();
        if range.interrupted || range.failure.is_some() || printed.is_err() {
            ControlFlow::Break(())
        } else {
            ControlFlow::Continue(())
        }
    });
    printed?;

    let totals = &range.totals;
    writeln!(
        out,
        "{totals}\n{}\n{}\n{}\n{}",
        totals.faults(),
        totals.rates(),
        totals.sizes(),
        totals.alone()
    )?;
    writeln!(out, "{}", totals.speed(&began.spent()))?;
    let done = match range.last {
        Some(last) => format!("seeds={}..{last}", seeds.first),
        None => format!("seeds={seeds}"),
    };
    if let Some(failure) = range.failure {
        return print_failure(&failure, recipe, args.shrink, interrupt, out);
    }
    if range.interrupted {
        match range.last {
            Some(_) => writeln!(out, "interrupted: {done} had passed")?,
            None => writeln!(out, "interrupted before the first seed had finished")?,
        }
        return Ok(Exit::Interrupted);
    }
    let missing = range.totals.missing(recipe.profile);
    if !missing.is_empty() {
        writeln!(out, "inconclusive: {done} never had {}", missing.join(", "))?;
        return Ok(Exit::Inconclusive);
    }
    if range.undecided > 0 {
        writeln!(
            out,
            "undecided: the checker gave up on {} of {} seeds; no other failure in {done}",
            range.undecided, range.totals.seeds
        )?;
        return Ok(Exit::Unknown);
    }
    writeln!(out, "{done} passed")?;
    Ok(Exit::Passed)
}

/// The result of simulating one seed.
struct SeedResult {
    seed: u64,
    /// Whether the seed was run twice, to check its determinism.
    is_repeated: bool,
    result: Result<Report, sim::Failure>,
}

/// The results of a range of seeds so far.
#[derive(Default)]
struct Range {
    totals: Totals,
    undecided: u64,
    interrupted: bool,
    last: Option<u64>,
    failure: Option<sim::Failure>,
}

impl Range {
    fn take(&mut self, seed: u64, is_repeated: bool, result: Result<Report, sim::Failure>) {
        match result {
            Ok(report) => {
                self.totals.add(&report);
                if is_repeated {
                    self.totals.repeated(&report);
                }
            }
            // The range goes on: other seeds may show a violation.
            Err(failure) if failure.kind == FailureKind::Undecided => self.undecided += 1,
            Err(failure) => {
                self.failure = Some(failure);
                return;
            }
        }
        self.last = Some(seed);
    }
}

struct Status {
    is_terminal: bool,
    last: Instant,
}

impl Status {
    fn is_due(&mut self, seeds: u64) -> bool {
        if !self.is_terminal {
            return seeds.is_multiple_of(STATUS_EVERY);
        }
        let is_due = self.last.elapsed() >= STATUS_AFTER;
        if is_due {
            self.last = Instant::now();
        }
        is_due
    }
}
