//! `chaos`: injects faults into a cluster, checks the recording of its clients, and reports the
//! result as text, a drawing and an exit code.

mod agent; // the part that runs on the hosts of a deployed cluster
mod check; // `chaos check`
mod cluster; // real nodes and their faults
mod command_line; // commands and options
mod consent; // the question before a deployed cluster is touched
mod duration; // durations of at most a year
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
mod user_file; // the files that users write or bring

use std::io::Write;
use std::process::ExitCode;

use clap::CommandFactory;
use cli::Program;
use command_line::{Cli, Command};
use exit::{Exit, Failure};

/// Runs the `chaos` command that the process's arguments name, and returns its exit code.
pub fn main() -> ExitCode {
    interrupt::respect_nohup();
    let program = Program {
        definition: Cli::command,
        usage_code: Exit::Usage.into(),
        report: print_error,
        completers: None,
    };
    program.parse_and_run(None, |cli: Cli| run_command(cli.command).map(u8::from))
}

fn run_command(command: Command) -> Result<Exit, Failure> {
    match command {
        Command::Check(args) => check::check(&args),
        Command::Lab(args) => lab::lab(&args),
        Command::Run(args) => run::run(&args),
        Command::Replay(args) => run::replay(args),
        Command::Report { run } => check::report(&run),
        Command::Scenarios { name } => run::scenarios(name.as_deref()),
        Command::Sim(args) => sim::sim(&args),
        Command::Story(args) => story::story(args),
        Command::Manual(command) => manual::run(command),
    }
}

fn print_error(message: &str) {
    // The errors of TOML have several lines, and quote the user's file.
    let message = cli::printable_lines(message);
    // A closed stderr must not change the exit code.
    let _ = writeln!(std::io::stderr(), "chaos: {message}");
}
