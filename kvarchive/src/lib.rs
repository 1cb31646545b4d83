//! Saves a cluster's log continuously, and rebuilds the state of any moment from it.
//!
//! The archiver is an ordinary client with the role of an admin. It ships log entries without
//! understanding them, and a replay applies them with the node's own state machine. Objects are
//! never changed, and their names say all that planning needs. So archivers need no lock, and no
//! private key. docs/design/archive.md gives the reasons.
//!
//! ```text
//! run:      nodes -> collector -> object -> target
//! extract:  target -> catalog -> object -> replayer -> backup
//! ```

mod catalog; // what the names of a cluster's objects say
mod commands; // the commands that read an archive
mod failure; // errors and exit codes
#[cfg(any(test, fuzzing))]
pub mod fuzz; // what must hold for any bytes in a target
mod keys; // encryption with age
mod limits; // limits, with their reasons
mod name; // the names of objects
mod object; // the content of objects
mod options; // the command line
mod replayer; // applies the archived log to a base
mod run; // `kvarchive run`
mod target; // the directory or bucket
mod time; // wall times

use std::io::Write as _;
use std::process::ExitCode;

use clap::{CommandFactory as _, Parser as _};
use failure::Exit;
use options::Command;

/// Runs `kvarchive` with the arguments of this process.
pub fn main() -> ExitCode {
    cli::exit_70_on_panic(|message| log(message));
    if let Some(exit) = cli::write_pages_if_asked(Command::command, Exit::Usage as u8) {
        return exit;
    }
    let definition = Command::command();
    let flags = definition.get_subcommands().flat_map(clap::Command::get_arguments);
    let known: Vec<_> = flags.filter_map(|flag| flag.get_env()?.to_str()).collect();
    for warning in cli::unknown_variables("KVARCHIVE_", &known) {
        log(warning);
    }
    let result = match Command::parse() {
        Command::Run(args) => run::run(&args),
        Command::Status(args) => commands::status::run(&args),
        Command::Verify(args) => commands::verify::run(&args),
        Command::Changes(args) => commands::changes::run(&args),
        Command::Extract(args) => commands::extract::run(&args),
        Command::Keygen(args) => keys::generate(&args.file),
    };
    let Err(failure) = result else { return ExitCode::SUCCESS };
    if failure.exit != Exit::ClosedPipe {
        log(&failure);
    }
    ExitCode::from(failure.exit as u8)
}

/// Writes a line to standard error.
fn log(line: impl std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "kvarchive: {line}");
}
