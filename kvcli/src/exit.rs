//! The exit codes of commands.

use std::ffi::OsString;
use std::io::{ErrorKind, Write};

use clerk::ClerkError;
use wire::RejectedReason;

use crate::client::shared_clerk::SharedClerk;
use crate::command_line::settings::Settings;
use crate::command_line::settings_files::SettingsFiles;
use crate::command_line::{Cli, Command, Mode};
use crate::failure::Failure;
use crate::output;

/// The exit code for a definite negative result, such as a missing key.
pub(crate) const NO: u8 = 1;
/// The exit code for an invalid command line or input.
pub(crate) const USAGE: u8 = 2;
/// The exit code for a request that had no effect, and is safe to retry.
const NOT_DONE: u8 = 3;
/// The exit code for a write that may or may not have taken effect.
const UNKNOWN: u8 = 4;
/// The exit code for a request that goes to the wrong cluster, lacks permission, or needs an
/// operation that the cluster has not enabled yet.
const REFUSED: u8 = 5;
/// The exit code for an invalid request, such as one with an empty key.
const REJECTED: u8 = 6;
/// The exit code for a log position that the key history no longer keeps.
pub(crate) const POSITION_GONE: u8 = 7;
/// The exit code for an I/O error on this machine: `EX_IOERR` of sysexits.h.
pub(crate) const LOCAL_IO: u8 = 74;
/// The number that is added to a signal's number to form an exit code, as shells do.
pub(crate) const SIGNAL_BASE: u8 = 128;
/// The exit code for a closed output pipe, as if SIGPIPE had killed the process.
pub(crate) const CLOSED_PIPE: u8 = 141;

/// Builds the settings from `cli`, the environment and `files`, and runs `command` with them.
/// Prints any error, including one from reading `files`, and returns the exit code.
pub(crate) fn run(
    cli: Cli,
    files: Result<SettingsFiles, Failure>,
    shared_clerk: &SharedClerk,
    command: impl FnOnce(Command, &Settings) -> Result<u8, Failure>,
) -> u8 {
    let mode = match &cli.command {
        Command::Bench(args) if args.json => Mode::Json,
        _ => error_mode(cli.global.output.as_deref(), files.as_ref().ok()),
    };
    let settings = files.and_then(|files| {
        let tls = cli.global.tls.clone();
        let settings =
            Settings::new(cli.global, &cli.command, |name| std::env::var_os(name), files)?;
        Settings { shared_clerk: shared_clerk.clone(), ..settings }
            .or_local_node(&cli.command, &tls)
    });
    report(settings.and_then(|settings| command(cli.command, &settings)), mode)
}

/// Prints the error, if there is one, and returns the exit code.
pub(crate) fn report(result: Result<u8, Failure>, mode: Mode) -> u8 {
    result.unwrap_or_else(|failure| {
        let code = exit_code(&failure);
        print_error(&failure, code, mode);
        code
    })
}

/// Returns the exit code for a failure.
fn exit_code(failure: &Failure) -> u8 {
    match failure {
        Failure::No(_) | Failure::NotHealthy(_) => NO,
        Failure::Usage(_) | Failure::OtherInput(_) => USAGE,
        Failure::Clerk { error, .. } => match error {
            ClerkError::NotDone { .. } | ClerkError::ScanLost { .. } => NOT_DONE,
            ClerkError::Conflict { .. } | ClerkError::BufferLost { .. } => NOT_DONE,
            ClerkError::Unknown { .. } => UNKNOWN,
            ClerkError::Refused { .. }
            | ClerkError::Denied { .. }
            | ClerkError::Rejected { reason: RejectedReason::Level } => REFUSED,
            ClerkError::Rejected { .. } => REJECTED,
            ClerkError::PositionGone { .. } => POSITION_GONE,
            ClerkError::Local { .. } => LOCAL_IO,
            _ => NO, // the cluster has said no
        },
        Failure::Lines { why, .. } | Failure::Unfinished { why, .. } => exit_code(why),
        Failure::Exited(code) | Failure::LockHeld { code, .. } => *code,
        Failure::Interrupted { signal, .. } | Failure::Stopped(signal) => {
            SIGNAL_BASE + *signal as u8
        }
        Failure::Output(error) if error.kind() == ErrorKind::BrokenPipe => CLOSED_PIPE,
        Failure::Local(_) | Failure::Output(_) => LOCAL_IO,
    }
}

fn print_error(failure: &Failure, code: u8, mode: Mode) {
    if code == CLOSED_PIPE {
        return; // the reader of the output has closed it
    }
    let text = if mode == Mode::Json {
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
pub(crate) fn report_parse_error(error: &clap::Error, words: &[OsString], mode: Mode) -> u8 {
    let is_error = error.use_stderr();
    if is_error && requested_error_mode(words).unwrap_or(mode) == Mode::Json {
        let message = error.render().to_string();
        return report(
            Err(Failure::Usage(message.trim_end().trim_start_matches("error: ").into())),
            Mode::Json,
        );
    }
    match error.print() {
        Err(error) if !is_error => report(Err(Failure::Output(error)), mode),
        _ if is_error => USAGE,
        _ => 0,
    }
}

/// Returns the mode in which errors are printed, `Json` or `Plain`, given the text of `--output`
/// and the settings files, if they could be read.
pub(crate) fn error_mode(output: Option<&str>, files: Option<&SettingsFiles>) -> Mode {
    let variable = std::env::var("KVCLI_OUTPUT").ok().filter(|text| !text.is_empty());
    let in_file = files.and_then(|files| files.iter().find_map(|file| file.get("output")));
    match output.or(variable.as_deref()).or(in_file.map(|setting| &*setting.text)) {
        Some("json" | "jsonl") => Mode::Json,
        _ => Mode::Plain,
    }
}

/// Returns the mode for errors that an unparsable command line asks for, if it has `--output`.
fn requested_error_mode(words: &[OsString]) -> Option<Mode> {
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
    flag.map(|mode| error_mode(Some(&mode), None))
}
