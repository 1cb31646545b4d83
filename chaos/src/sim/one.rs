//! Runs a single seed and prints a line per simulated second with a column per node, or every
//! event. Then the run is repeated without output, and must be equal.

use std::collections::BTreeSet;
use std::io::Write;

use sim::{Keep, NodeView, Plan, Report, Run};

use crate::command_line::SimArgs;
use crate::exit::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::sim::failure::print_failure;
use crate::sim::recipe::Recipe;
use crate::sim::totals::{Stopwatch, Totals};

const SECOND_US: u64 = 1_000_000;

pub(crate) fn run(
    recipe: &Recipe,
    seed: u64,
    args: &SimArgs,
    interrupt: &Interrupt,
    out: &mut impl Write,
) -> Result<Exit, Failure> {
    let plan = recipe.plan(seed);
    let began = Stopwatch::now();
    let trace = args.trace;
    writeln!(out, "seed={seed} nodes={} profile={}", recipe.node_count, recipe.profile)?;
    let mut run = Run::new(&plan);
    if trace {
        run.keep_events(Keep::All);
    } else {
        writeln!(out, "{}", NodeView::LEGEND)?;
        let names: Vec<String> = (1..=recipe.node_count)
            .map(|node| format!("n{node}"))
            .chain(["faults".into()])
            .collect();
        writeln!(out, "{}", columns("s", &names))?;
    }
    let ended = loop {
        let from_us = run.now_us();
        let advanced = run.advance(SECOND_US);
        if trace {
            run.take_events().iter().try_for_each(|event| writeln!(out, "{event}"))?;
        } else {
            let nodes: Vec<String> = run
                .nodes()
                .iter()
                .map(|node| node.map_or("-".into(), |node| node.to_string()))
                .chain([faults_between(&plan, from_us, run.now_us())])
                .collect();
            writeln!(out, "{}", columns(&format!("{:.1}", run.now_us() as f64 / 1e6), &nodes))?;
        }
        match advanced {
            Ok(None) if interrupt.is_requested() => {
                writeln!(out, "interrupted")?;
                break Ok((run.report(), Exit::Interrupted));
            }
            Ok(None) => (),
            Ok(Some(report)) => break Ok((report, Exit::Passed)),
            Err(failure) if trace => {
                failure.last_events.iter().try_for_each(|event| writeln!(out, "{event}"))?;
                break Err(sim::Failure { last_events: Vec::new(), ..failure });
            }
            Err(failure) => break Err(sim::explain(&plan, failure)),
        }
    };
    let repeated = ended.and_then(|(report, exit)| match exit {
        Exit::Passed => sim::repeat(&plan, &report).map(|()| (report, exit)),
        _ => Ok((report, exit)),
    });
    match repeated {
        Ok((report, exit)) => {
            summary(&report, exit == Exit::Passed, &began, out)?;
            if exit == Exit::Passed {
                writeln!(out, "seed={seed} passed, and a second run was identical")?;
            }
            Ok(exit)
        }
        Err(failure) => print_failure(&failure, recipe, args.shrink, interrupt, out),
    }
}

/// Returns the comma-separated kinds of the faults that are scheduled to be active between these
/// two simulated times.
fn faults_between(plan: &Plan, from_us: u64, to_us: u64) -> String {
    let active =
        super::records::spans(plan).filter(|(_, span)| span.start <= to_us && from_us < span.end);
    let kinds: BTreeSet<&str> = active.map(|(fault, _)| fault.kind().name()).collect();
    Vec::from_iter(kinds).join(",")
}

fn summary(
    report: &Report,
    is_repeated: bool,
    began: &Stopwatch,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let mut totals = Totals::default();
    totals.add(report);
    if is_repeated {
        totals.repeated(report);
    }
    writeln!(
        out,
        "{totals}\n{}\n{}\n{}",
        totals.faults(),
        totals.rates(),
        totals.speed(&began.spent())
    )?;
    Ok(())
}

fn columns(first: &str, nodes: &[String]) -> String {
    let line = nodes.iter().fold(format!("{first:>5}"), |line, node| {
        format!("{line}  {node:<width$}", width = NodeView::WIDTH)
    });
    line.trim_end().to_owned()
}
