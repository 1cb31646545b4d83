//! `chaos check`: a history, judged.

use std::fs::File;
use std::io::{
    BufRead, BufReader, Write, {self},
};
use std::path::Path;

use checker::{Limits, Outcome, Verdict};

use crate::cli::CheckArgs;
use crate::exit::{Exit, Failure};

pub(crate) fn check(args: &CheckArgs) -> Result<Exit, Failure> {
    let name = args.history.display();
    let input: Box<dyn BufRead> =
        if args.history == Path::new("-") {
            Box::new(io::stdin().lock())
        } else {
            Box::new(BufReader::new(File::open(&args.history).map_err(|error| {
                Exit::Usage.with_message(format!("cannot open {name}: {error}"))
            })?))
        };
    let history = checker::read(input)
        .map_err(|error| Exit::Usage.with_message(format!("{name}: {error}")))?;
    let count = history.ops().len();
    let answered = history.ops().iter().any(|op| matches!(op.outcome, Outcome::Ok(_)));
    let mut out = io::stdout().lock();
    let verdict = checker::check(&history, &Limits::default());
    let exit = match &verdict {
        // A history without any answer is linearizable, but proves nothing.
        Verdict::Linearizable if !answered => {
            writeln!(out, "inconclusive: {count} operations, and none of them is ok")?;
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
    Ok(exit)
}
