//! The exit codes of commands.

use std::ffi::OsString;
use std::io::{ErrorKind, Write};

use clerk::ClerkError;
use wire::RejectedReason;

use crate::calls::shared_clerk::SharedClerk;
use crate::command_line::settings::Settings;
use crate::command_line::{Cli, Command};
use crate::failure::Failure;
use crate::output;

/// Runs a command and returns its exit code.
pub(crate) fn run(
    cli: Cli,
    shared_clerk: &SharedClerk,
    command: impl FnOnce(Command, &Settings) -> Result<u8, Failure>,
) -> u8 {
    let json = is_json(cli.global.output.as_deref())
        || matches!(&cli.command, Command::Bench(args) if args.json);
    let settings = Settings::new(cli.global, &cli.command, |name| std::env::var_os(name));
    let settings =
        settings.map(|settings| Settings { shared_clerk: shared_clerk.clone(), ..settings });
    report(settings.and_then(|settings| command(cli.command, &settings)), json)
}

/// Prints the error, if there is one, and returns the exit code.
pub(crate) fn report(result: Result<u8, Failure>, json: bool) -> u8 {
    result.unwrap_or_else(|failure| {
        let code = exit_code(&failure);
        print_error(&failure, code, json);
        code
    })
}

/// Returns the exit code for a failure.
fn exit_code(failure: &Failure) -> u8 {
    match failure {
        Failure::No(_) | Failure::NotHealthy(_) => 1,
        Failure::Usage(_) | Failure::OtherInput(_) => 2,
        Failure::Clerk { error, .. } => match error {
            ClerkError::NotDone { .. } | ClerkError::ScanLost { .. } => 3,
            ClerkError::Conflict { .. } | ClerkError::BufferLost { .. } => 3,
            ClerkError::Unknown { .. } => 4,
            ClerkError::Refused { .. }
            | ClerkError::Denied { .. }
            | ClerkError::Rejected { reason: RejectedReason::Level } => 5,
            ClerkError::Rejected { .. } => 6,
            ClerkError::PositionGone { .. } => 7,
            ClerkError::Local { .. } => 74,
            _ => 1, // the cluster has said no
        },
        Failure::Lines { why, .. } | Failure::Unfinished { why, .. } => exit_code(why),
        Failure::Exited(code) => *code,
        Failure::Interrupted { signal, .. } | Failure::Stopped(signal) => 128 + *signal as u8,
        Failure::Output(error) if error.kind() == ErrorKind::BrokenPipe => 141,
        Failure::Local(_) | Failure::Output(_) => 74,
    }
}

fn print_error(failure: &Failure, code: u8, json: bool) {
    if code == 141 {
        return; // the reader of the output has closed it
    }
    let text = if json {
        serde_json::to_string(&failure.json(code)).unwrap_or_default()
    } else {
        failure.text()
    };
    if !text.is_empty() {
        let _ = output::at_once(|out| writeln!(out, "{text}")); // ignore errors of stderr
    }
}

/// Prints clap's message for a command line that runs no command, and returns the exit code. Help
/// and version go to standard output with code 0, other texts to standard error with 2.
pub(crate) fn not_a_command(error: &clap::Error, words: &[OsString], json: bool) -> u8 {
    let is_error = error.use_stderr();
    if is_error && wants_json(words).unwrap_or(json) {
        let message = error.render().to_string();
        return report(
            Err(Failure::Usage(message.trim_end().trim_start_matches("error: ").into())),
            true,
        );
    }
    match error.print() {
        Err(error) if !is_error => report(Err(Failure::Output(error)), json),
        _ => u8::from(is_error) * 2,
    }
}

/// Returns whether errors are printed as JSON.
pub(crate) fn is_json(output: Option<&str>) -> bool {
    let variable = std::env::var("KVCLI_OUTPUT").ok();
    output.or(variable.as_deref()).is_some_and(|mode| mode == "json" || mode == "jsonl")
}

/// Returns whether an unparsable command line asks for JSON output, or `None` if it has no
/// `--output`.
fn wants_json(words: &[OsString]) -> Option<bool> {
    let args: Vec<String> = words
        .iter()
        .map(|arg| arg.to_string_lossy().into_owned())
        .take_while(|arg| arg != "--")
        .collect();
    let separate = args
        .windows(2)
        .filter(|pair| pair[0] == "-o" || pair[0] == "--output")
        .map(|pair| pair[1].as_str());
    let joined = args.iter().filter_map(|arg| {
        arg.strip_prefix("--output=").or(arg.strip_prefix("-o").filter(|rest| !rest.is_empty()))
    });
    let flag = separate.chain(joined).last().map(|mode| mode.trim_start_matches('=').to_string());
    flag.map(|mode| is_json(Some(&mode)))
}
