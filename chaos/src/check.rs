//! `chaos check` and `chaos report`, which check and display the recording of an earlier run.

mod edn; // Jepsen's recordings

use std::fs::File;
use std::io::{self, BufRead, BufReader, Write};
use std::path::Path;

use checker::{Limits, Outcome, Recording, Verdict};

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
        let jepsen = path.join("history.edn");
        (if jepsen.is_file() { jepsen } else { path.join(RECORDING) }, Records::read(path)?)
    } else {
        (path.to_owned(), Records::default())
    };
    let name = file.display();
    records.run.title.get_or_insert_with(|| name.to_string());
    let wrong = |why: String| Exit::Usage.with_message(format!("{name}: {why}"));
    let mut input: Box<dyn BufRead> = if path == Path::new("-") {
        Box::new(io::stdin().lock())
    } else {
        let cannot = |error| Exit::Usage.with_message(format!("cannot open {name}: {error}"));
        Box::new(BufReader::new(File::open(&file).map_err(cannot)?))
    };
    let recording = if input.fill_buf().is_ok_and(edn::is_edn) {
        let text = io::read_to_string(input).map_err(|error| wrong(error.to_string()))?;
        edn::read(&text, &mut records.faults).map_err(wrong)?
    } else {
        checker::read(input).map_err(|error| wrong(error.to_string()))?
    };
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
        writeln!(
            out,
            "but the verdict of the run was {}: {}",
            run.verdict,
            run.reasons.join("; ")
        )?;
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
