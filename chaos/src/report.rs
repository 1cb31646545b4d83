//! `report.html`: one page without outside resources. Its size is bounded, however many operations
//! there were. Only the page of a simulation has a script, which is its player.

pub(crate) mod html; // templates, and what they have in common
mod impact; // what clients saw during each fault
mod plots; // latency and rate
mod proof; // the picture of a violation
pub(crate) mod records; // what is known of a run besides its recording
mod timeline; // calls in the order of time

use std::path::Path;

use checker::{Op, Verdict};
use serde_json::json;

use self::html::{Bar, duration, lanes};
use self::records::{Conclusion, Leadership, Records};
use self::timeline::{Access, End, Timeline};
use crate::exit::{Exit, Failure};
use crate::run::artifacts::cannot_write;

/// The name of the report in a run's directory.
pub(crate) const FILE: &str = "report.html";

/// Writes the HTML report of a run to `path`. Returns the table of faults and the totals as text.
pub(crate) fn write(
    records: &Records,
    ops: &[Op],
    verdict: Option<&Verdict>,
    path: &Path,
) -> Result<String, Failure> {
    let timeline = Timeline::new(ops, records);
    let impacts = impact::of(&timeline, records);
    let mut conclusion = records.conclusion.clone().unwrap_or_else(|| Conclusion {
        verdict: Exit::Inconclusive.verdict().into(),
        reasons: vec!["The run did not finish. `chaos check` can check its recording.".into()],
    });
    let mut proof = None;
    if let Some(Verdict::Violation(violation)) = verdict {
        conclusion.verdict = Exit::Violation.verdict().into();
        conclusion.reasons.retain(|reason| *reason != violation.to_string());
        proof = Some(proof::of(violation, ops, &timeline, records));
    }
    let faults = records.faults.iter().zip(1..).map(|(fault, number)| Bar {
        number,
        label: fault.name.clone(),
        title: format!("{number}. {fault}"),
        ..timeline.bar(fault.from_ns, fault.to_ns)
    });
    let leader = |seen: &Leadership| Bar {
        number: seen.leader.bytes().last().map_or(0, |digit| usize::from(digit % 5)),
        label: seen.leader.clone(),
        title: seen.to_string(),
        ..timeline.bar(seen.at_ns(), seen.until_ns())
    };
    let all = &timeline.calls;
    let latencies = timeline::latencies(&timeline.calls);
    let quantile = |percent| timeline::percentile(&latencies, percent).map(duration);
    let cannot_draw = |error| Exit::Internal.with_message(format!("cannot draw a plot: {error}"));
    let ok = End::Ok.count(all);
    let failed = End::Failed.count(all);
    let unknown = End::Unknown.count(all);
    let gap = timeline.longest_gap(Access::Write, 0, u64::MAX).map(duration);
    let page = json!({
        "run": records.run,
        "conclusion": conclusion,
        "proof": proof,
        "coverage": records.coverage,
        "ok": ok,
        "failed": failed,
        "unknown": unknown,
        "median": quantile(50),
        "p99": quantile(99),
        "gap": gap,
        "impacts": impacts,
        "player": records.playback.as_ref().map(html::player),
        "fault_lanes": lanes(faults.collect()),
        "leaders": records.leaders.iter().map(leader).collect::<Vec<_>>(),
        "errors": plots::errors(&timeline),
        "latency": plots::latency(&timeline).map_err(cannot_draw)?,
        "rate": plots::rate(&timeline).map_err(cannot_draw)?,
    });
    let page = html::render(include_str!("report/report.html"), &page)?;
    std::fs::write(path, page).map_err(|error| cannot_write(path, &error))?;
    let mut text = impact::table(&impacts);
    if records.run.scenario.is_some() {
        if !impacts.is_empty() {
            text += "Each row includes up to 5 s of recovery after its fault.\n";
        }
        let ok = count(ok, "request");
        text +=
            &format!("\n{ok} succeeded, {failed} failed, and {unknown} had an unknown outcome.\n");
        text.extend(gap.map(|gap| format!("The longest time without a write was {gap}.\n")));
    }
    Ok(text)
}

/// Formats a count with its noun, such as `1 node` or `3 nodes`.
pub(crate) fn count(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
