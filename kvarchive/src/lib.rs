//! Saves a cluster's log continuously, and rebuilds the state of any moment from it.
//!
//! The archiver is an ordinary client with the role `backup`. It ships log entries without
//! understanding them, and a replay applies them with the node's own state machine. Objects are
//! never changed, and their names say all that planning needs. So archivers need no lock, and no
//! private key. docs/design/archive.md gives the reasons.
//!
//! ```text
//! run:      nodes -> collector -> object -> target
//! extract:  target -> catalog -> object -> replayer -> backup
//! ```

mod catalog; // what the names of a cluster's objects say
mod commands; // the commands that need no cluster
mod failure; // errors and exit codes
#[cfg(any(test, fuzzing))]
pub mod fuzz; // what must hold for any bytes in a target
mod keys; // encryption with age
mod limits; // limits, with their reasons
mod name; // the names of objects
mod object; // the content of objects
mod options; // the command line
mod replayer; // applies the archived log to a base
mod run; // `kvarchive run` and `save`
mod target; // the directory or bucket
mod time; // wall times
mod trouble; // logs and counts a lasting failure

use std::io::Write as _;
use std::process::ExitCode;

use clap::CommandFactory as _;
use cli::Program;
use failure::{Exit, Failure};
use options::Command;

/// Runs `kvarchive` with the arguments of this process.
pub fn main() -> ExitCode {
    let program = Program {
        definition: Command::command,
        usage_code: Exit::Usage.into(),
        report: |message| log(message),
        completers: None,
    };
    program.parse_and_run(Some("KVARCHIVE_"), |command| run_command(command).map(|()| 0))
}

fn run_command(command: Command) -> Result<(), Failure> {
    match command {
        Command::Run(args) => run::run(&args),
        Command::Save(args) => run::save(&args),
        Command::Prune(args) => commands::prune::run(&args),
        Command::Status(args) => commands::status::run(&args),
        Command::Verify(args) => commands::verify::run(&args),
        Command::Changes(args) => commands::changes::run(&args),
        Command::Extract(args) => commands::extract::run(&args),
        Command::Span(args) => commands::span::run(&args),
        Command::Keygen(args) => keys::generate(&args.file),
    }
}

/// Writes a line to standard error.
fn log(line: impl std::fmt::Display) {
    let line = cli::printable_message(&line.to_string());
    let _ = writeln!(std::io::stderr(), "kvarchive: {line}");
}
