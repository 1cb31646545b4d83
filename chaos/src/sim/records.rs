//! `chaos sim --out`: the records and the report of a seed, as `chaos run` writes them.

use std::io::Write;
use std::ops::Range;
use std::path::Path;

use checker::Limits;
use serde_json::json;
use sim::{Fault, Plan, Run};

use super::recipe::Recipe;
use crate::exit::{Exit, Failure};
use crate::report::{
    self,
    records::{Coverage, Leadership, Records},
};
use crate::run::artifacts::{Artifacts, cannot_write};

/// Returns each scheduled fault of a simulated run with its start and end, in simulated
/// microseconds.
pub(super) fn spans(plan: &Plan) -> impl Iterator<Item = (&Fault, Range<u64>)> {
    plan.faults.iter().filter(|planned| planned.at_us <= plan.faulty_us).map(|planned| {
        let end_us = planned.at_us.saturating_add(planned.fault.duration_us());
        (&planned.fault, planned.at_us..end_us.min(plan.faulty_us))
    })
}

/// Repeats the run of a seed, which has ended with `exit`, and records it in `dir`.
pub(super) fn write(
    recipe: &Recipe,
    seed: u64,
    exit: Exit,
    dir: &Path,
    out: &mut impl Write,
) -> Result<(), Failure> {
    let plan = recipe.plan(seed);
    let mut run = Run::new(&plan);
    let mut faults = Vec::new();
    run.record();
    let reasons = loop {
        match run.advance(u64::MAX) {
            Ok(None) => {}
            Ok(Some(_)) => break Vec::new(),
            Err(failure) => break vec![failure.to_string()],
        }
    };
    let playback = run.take_playback();
    let mut leaders = Vec::new();
    for (node, term, span) in playback.leaders() {
        for at_us in [span.start, span.end] {
            Leadership::note(&mut leaders, format!("n{}", node + 1), term, at_us / 1000);
        }
    }
    for (id, (fault, span)) in
        spans(&plan).enumerate().filter(|(_, (_, span))| span.start <= run.now_us())
    {
        for (event, at_us) in [("begin", span.start), ("end", span.end.min(run.now_us()))] {
            faults.push(json!({
                "at_ns": at_us * 1000, "event": event, "id": id,
                "fault": fault.kind().name(), "detail": fault.to_string(),
            }));
        }
    }
    let cannot = |error| cannot_write(dir, &error);
    let mut files = Artifacts::create_in(dir.into()).map_err(cannot)?;
    let recording = run.recording();
    files.record(recording.ops())?;
    files.flush()?;
    let requests = run.report().calls;
    let recorded = recording.ops().len();
    let scope = format!(
        "Clients finished {requests} requests. The report counts the {recorded} that are checked \
         for linearizability. It leaves out stale reads, watches, leases and the like, and also \
         reads that got no result, so only writes are counted as failed."
    );
    let about = json!({
        "title": "kvraft, simulated", "seed": seed, "replay": recipe.command(seed), "scope": scope,
    });
    files.json("run.json", &about).map_err(cannot)?;
    let mut coverage = Coverage::default();
    coverage.add_checked("Raft's invariants and every reply, at each step until the run ended");
    let end = "whether the nodes converge after the faults, and the recording is linearizable";
    if exit == Exit::Passed {
        coverage.add_checked(end);
    } else {
        coverage.add_not_checked("anything after the failure");
    }
    coverage.add_not_checked("real sockets, signals and file systems, which are simulated here");
    let result = json!({
        "verdict": exit.verdict(), "reasons": reasons,
        "checked": coverage.checked, "not_checked": coverage.not_checked,
    });
    files.json("result.json", &result).map_err(cannot)?;
    files.lines("faults.jsonl", &faults).map_err(cannot)?;
    files.lines("leaders.jsonl", &leaders).map_err(cannot)?;
    files.lines("recording.json", &[playback]).map_err(cannot)?;
    let verdict = (exit == Exit::Violation).then(|| checker::check(&recording, &Limits::default()));
    let page = dir.join(report::FILE);
    let table = report::write(&Records::read(dir)?, recording.ops(), verdict.as_ref(), &page)?;
    Ok(writeln!(out, "{table}{scope}\nreport: {}", page.display())?)
}
