//! `chaos lab`: the test cases of the teaching labs, under the labs' own names. A case for real
//! nodes is a scenario of `chaos run`. For any other case, the command names its test.

mod cases; // the table of cases, and their names
mod scenario; // the scenario file of a case

use std::io::{self, Write as _};
use std::path::PathBuf;
use std::process::Command;

use clap::Args;

use self::cases::Case;
use crate::exit::{Exit, Failure};
use crate::interrupt::Interrupt;
use crate::run::{self, RunArgs, artifacts};

#[derive(Args)]
pub(crate) struct LabArgs {
    /// Parts (4B), tests (TestFigure83C), ids (K-A4) or `all`. After `list`, they are only listed
    #[arg(value_name = "NAME", default_value = "list")]
    names: Vec<String>,
    /// Run one round of load and faults instead of three
    #[arg(long)]
    short: bool,
    /// The seed for requests and partitions [default: a random one, which is printed]
    #[arg(long)]
    seed: Option<u64>,
    /// Where to create the directories of the runs
    #[arg(long, default_value = "runs")]
    out: PathBuf,
}

/// Runs `chaos lab`, which lists or runs the named cases.
pub(crate) fn lab(args: &LabArgs) -> Result<Exit, Failure> {
    let listed = args.names.strip_prefix(&["list".to_owned()]);
    let names = listed.unwrap_or(&args.names);
    let mut cases = if names.is_empty() { cases::all() } else { Vec::new() };
    for name in names {
        let (found, others) = cases::find(name).map_err(|why| Exit::Usage.with_message(why))?;
        if !others.is_empty() {
            let others = others.join(", ");
            writeln!(io::stderr(), "note: other courses use the name {name}, too: try {others}")?;
        }
        cases.extend(found);
    }
    if listed.is_some() { list(&cases) } else { run_all(&cases, args) }
}

fn list(cases: &[Case]) -> Result<Exit, Failure> {
    let row = |case: &Case| {
        let part = format!("{}/{}", case.course, case.part);
        [case.id, &part, case.tier(), case.name, case.about].map(String::from)
    };
    // A table per part, so that a few long names do not widen all lines.
    for part in cases.chunk_by(|a, b| a.part == b.part) {
        write!(io::stdout(), "{}", cli::table(&Vec::from_iter(part.iter().map(row))))?;
    }
    Ok(Exit::Passed)
}

fn run_all(cases: &[Case], args: &LabArgs) -> Result<Exit, Failure> {
    let mut out = io::stdout();
    if let [case @ Case { scenario: Some(_), .. }] = cases {
        writeln!(out, "{case}")?;
        let file = args.out.join(format!("{}.toml", case.id));
        std::fs::create_dir_all(&args.out)
            .and_then(|()| std::fs::write(&file, scenario::file(case, args.short)))
            .map_err(|error| artifacts::cannot_write(&file, &error))?;
        let seed = args.seed;
        let out = args.out.clone();
        return run::run(&RunArgs { scenario: Some(file), seed, out, ..RunArgs::default() });
    }
    let interrupt = Interrupt::catch()?;
    let mut verdicts = Vec::new();
    for case in cases {
        writeln!(out, "{case}")?;
        if case.scenario.is_some() {
            verdicts.push(run_in_child(case, args)?);
        }
        if interrupt.is_requested() {
            return Ok(Exit::Interrupted);
        }
    }
    let ran = verdicts.len();
    verdicts.retain(|exit| *exit != Exit::Passed);
    match ran {
        0 => writeln!(out, "Nothing was run. Run these tests with cargo, in kvraft's sources.")?,
        _ => writeln!(out, "{} of {ran} passed on real nodes", ran - verdicts.len())?,
    }
    // The worst verdict has the lowest code.
    Ok(verdicts.into_iter().min_by_key(|exit| *exit as u8).unwrap_or(Exit::Passed))
}

/// Runs a case in a child process, and prints its verdict. Each run needs a process of its own,
/// because a process can enter its namespaces only once.
fn run_in_child(case: &Case, args: &LabArgs) -> Result<Exit, Failure> {
    use Exit::{
        Inconclusive, Interrupted, Io, Late, Passed, Unknown, Unsupported, Usage, Violation,
    };
    let cannot = |error| Io.with_message(format!("cannot start chaos for {}: {error}", case.id));
    let ran = Command::new(std::env::current_exe().map_err(cannot)?)
        .args(["lab", case.id, "--out"])
        .arg(&args.out)
        .args(args.seed.map(|seed| format!("--seed={seed}")))
        .args(args.short.then_some("--short"))
        .stderr(io::stderr())
        .output()
        .map_err(cannot)?;
    let is_code = |exit: &Exit| ran.status.code() == Some(*exit as i32);
    let Some(exit) = [Passed, Violation, Unknown, Late, Inconclusive].into_iter().find(is_code)
    else {
        let exit = [Unsupported, Usage, Io, Interrupted].into_iter().find(is_code);
        return Err(exit.unwrap_or(Exit::Internal).with_message(format!("stopped at {}", case.id)));
    };
    let said = String::from_utf8_lossy(&ran.stdout);
    let report = said.lines().find(|line| line.starts_with("report: "));
    writeln!(io::stdout(), "  {} on real nodes; {}", exit.verdict(), report.unwrap_or(&said))?;
    Ok(exit)
}
