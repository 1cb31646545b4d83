//! `chaos check` and `chaos report`, which check and display the recording of an earlier run.

mod columns; // Jepsen's history.txt and logs
mod edn; // Jepsen's history.edn
mod history; // recognises the format
mod jepsen; // pairs Jepsen's events

use std::fs::File;
use std::io::{self, Read, Write};
use std::path::Path;

use checker::{Limits, Outcome, Recording, Verdict};

use self::history::History;
use crate::command_line::CheckArgs;
use crate::exit::{Exit, Failure};
use crate::report::{
    self,
    records::{Conclusion, Records},
};
use crate::run::artifacts::RECORDING;

/// Runs `chaos report`, which regenerates the HTML report of the run in `dir`. The original verdict
/// is kept, because it rests on more checks than that of the clients' recorded operations.
pub(crate) fn report(dir: &Path) -> Result<Exit, Failure> {
    if !dir.join("run.json").is_file() {
        return Err(Exit::Usage.with_message(format!(
            "{} has no run.json: for a recording alone, use `chaos check FILE --report PAGE`",
            dir.display()
        )));
    }
    let (recording, records) = read(dir)?;
    let page = dir.join(report::FILE);
    let verdict = checker::check(&recording, &Limits::default());
    let table = report::write(&records, recording.ops(), Some(&verdict), &page)?;
    writeln!(io::stdout(), "{table}report: {}", page.display())?;
    Ok(Exit::Passed)
}

/// Reads a recording and the other records of its run. `path` is a file, `-` for standard input, or
/// the directory of a chaos or Jepsen run.
fn read(path: &Path) -> Result<(Recording, Records), Failure> {
    let (file, mut records) = if path.is_dir() {
        let files = ["history.edn", RECORDING, "history.txt"].map(|name| path.join(name));
        let file = files.into_iter().find(|file| file.is_file());
        (file.unwrap_or_else(|| path.join(RECORDING)), Records::read(path)?)
    } else {
        (path.to_owned(), Records::default())
    };
    let name = file.display();
    records.run.title.get_or_insert_with(|| name.to_string());
    let input: Box<dyn Read> = if path == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        let cannot = |error| Exit::Usage.with_message(format!("cannot open {name}: {error}"));
        Box::new(File::open(&file).map_err(cannot)?)
    };
    let History { recording, faults, skipped } =
        history::read(input).map_err(|why| Exit::Usage.with_message(format!("{name}: {why}")))?;
    if skipped.count > 0 {
        let lines = report::count(skipped.count, "line");
        crate::print_error(&format!(
            "skipped {lines} without an operation, beginning with line {}",
            skipped.first
        ));
    }
    records.faults.extend(faults);
    Ok((recording, records))
}

/// Runs `chaos check`, which prints whether a recording is linearizable.
///
/// # Errors
///
/// The recording cannot be read or parsed, or the output cannot be written.
pub(crate) fn check(args: &CheckArgs) -> Result<Exit, Failure> {
    let (recording, mut records) = read(&args.history)?;
    let count = recording.ops().len();
    let answered = recording.ops().iter().any(|op| matches!(op.outcome, Outcome::Ok(_)));
    let mut out = io::stdout().lock();
    let verdict = checker::check(&recording, &Limits::default());
    let exit = match &verdict {
        // A recording without any answer is linearizable, but proves nothing.
        Verdict::Linearizable if !answered => {
            writeln!(out, "inconclusive: {count} operations, but none of them succeeded")?;
            Exit::Inconclusive
        }
        Verdict::Linearizable => {
            writeln!(out, "linearizable: {count} operations")?;
            Exit::Passed
        }
        Verdict::Violation(violation) => {
            write!(out, "violation: {violation}")?;
            Exit::Violation
        }
        Verdict::Unknown(why) => {
            writeln!(out, "unknown: {why}")?;
            Exit::Unknown
        }
    };
    // A run checks more than its recording.
    let failed_run = records
        .conclusion
        .take()
        .filter(|run| exit == Exit::Passed && run.verdict != exit.verdict());
    if let Some(run) = &failed_run {
        let reasons = format!("{}: {}", run.verdict, run.reasons.join("; "));
        let lines: Vec<String> = reasons.lines().map(|line| cli::escape(line.as_bytes())).collect();
        writeln!(out, "but the verdict of the run was {}", lines.join("\n"))?;
    }
    let exit = failed_run.as_ref().map_or(exit, |run| Exit::of_verdict(&run.verdict));
    if let Some(page) = &args.report {
        let reasons =
            if let Verdict::Unknown(why) = &verdict { vec![why.to_string()] } else { Vec::new() };
        records.conclusion =
            failed_run.or(Some(Conclusion { verdict: exit.verdict().into(), reasons }));
        let table = report::write(&records, recording.ops(), Some(&verdict), page)?;
        writeln!(out, "{table}report: {}", page.display())?;
    }
    Ok(exit)
}
