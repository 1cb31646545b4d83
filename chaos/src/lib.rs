//! `chaos`: injects faults into a cluster, checks the recording of its clients, and reports the
//! result as text, a drawing and an exit code.

mod agent; // the part that runs on the hosts of a deployed cluster
mod check; // `chaos check`
mod cluster; // real nodes and their faults
mod command_line; // commands and options
mod consent; // the question before a deployed cluster is touched
mod exit; // exit codes
mod fault; // the notation of faults
mod host; // network namespaces, and processes in them
mod interrupt; // Ctrl-C
mod journal; // the undo journal
mod lab; // `chaos lab`
mod manual; // `chaos up`, `inject`, `heal` and the like
mod process; // processes that are not our children
mod report; // report.html, and the table of faults
mod run; // `chaos run`
mod sim; // `chaos sim`
mod story; // `chaos story`
mod system; // other systems than kvraft

use std::io::Write;
use std::process::ExitCode;

use clap::{CommandFactory, Parser};
use command_line::{Cli, Command};
use exit::{Exit, Failure};

/// Runs the `chaos` command that the process's arguments name, and returns its exit code.
pub fn main() -> ExitCode {
    cli::exit_70_on_panic(print_error);
    interrupt::respect_nohup();
    if let Some(exit) = cli::write_pages_if_asked(Cli::command, Exit::Usage as u8) {
        return exit;
    }
    let cli = match Cli::try_parse() {
        Ok(cli) => cli,
        Err(error) => {
            let exit = if error.use_stderr() { Exit::Usage } else { Exit::Passed };
            let _ = error.print(); // a closed output is no error
            return exit.into();
        }
    };
    let outcome = match cli.command {
        Command::Check(args) => check::check(&args),
        Command::Lab(args) => lab::lab(&args),
        Command::Run(args) => run::run(&args),
        Command::Replay(args) => run::replay(args),
        Command::Report { run } => check::report(&run),
        Command::Scenarios { name } => run::scenarios(name.as_deref()),
        Command::Sim(args) => sim::sim(&args),
        Command::Story(args) => story::story(args),
        Command::Manual(command) => manual::run(command),
    };
    outcome.unwrap_or_else(|failure| complain(&failure)).into()
}

fn complain(failure: &Failure) -> Exit {
    if failure.exit != Exit::ClosedPipe {
        print_error(&failure.to_string());
    }
    failure.exit
}

fn print_error(message: &str) {
    // A closed stderr must not change the exit code.
    let _ = writeln!(std::io::stderr(), "chaos: {message}");
}
