//! Errors of commands, and their texts for people and as JSON.

use std::fmt::Write as _;
use std::io;

use clerk::{ClerkError, Reason, ResumeToken};
use cli::{escape, printable_lines, printable_message};
use nix::sys::signal::Signal;

use crate::output::json;

/// Why a command did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The command has a definite negative result, such as a missing key or a failed
    /// compare-and-swap.
    No(String),
    /// Others hold the lock that `kvcli lock` has waited for. The user may choose the exit code.
    LockHeld {
        message: String,
        code: u8,
    },
    /// The cluster is not healthy. `status` has printed the reason to standard output.
    NotHealthy(String),
    /// The command line or the input is invalid.
    Usage(String),
    /// A request to the cluster has failed.
    Clerk {
        error: ClerkError,
        /// The command line that safely finishes the write, if its outcome is unknown and it can be
        /// resumed.
        finish: Option<String>,
        /// Advice for the user.
        hint: Option<String>,
    },
    /// Ctrl-C was pressed, or another signal came, before the reply.
    Interrupted {
        signal: Signal,
        /// The outcome of the request when it was interrupted: not done, or unknown.
        error: ClerkError,
        /// The command line that safely finishes the write, if its outcome is unknown.
        finish: Option<String>,
    },
    /// A signal has stopped the command, and no write needs to be resumed. It has no message for
    /// people.
    Stopped(Signal),
    /// `kvcli load` has stopped before the end of its input.
    Lines {
        /// The line number up to which all lines are done.
        done: u64,
        /// How to resume safely, if writes of this load or an earlier one may still take effect.
        unsettled: Option<Unsettled>,
        why: Box<Failure>,
    },
    /// A revert, push or edit has stopped before all its writes were known to be done.
    Unfinished {
        why: Box<Failure>,
        /// A message with the progress so far, and the command to run next.
        next: String,
    },
    /// The input of a continued load differs from that of the first one, at this line.
    OtherInput(u64),
    /// A file or standard input could not be read, or another system call has failed.
    Local(anyhow::Error),
    Output(io::Error),
    /// The command that `kvcli lock` ran has exited with this code, which is passed on.
    Exited(u8),
}

/// How to continue a load safely while some of its writes may still take effect.
#[derive(Debug)]
pub(crate) struct Unsettled {
    pub(crate) token: Box<ResumeToken>,
    pub(crate) line: String,
    /// Whether the resumed load needs the same standard input again.
    pub(crate) reads_stdin: bool,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Output(error)
    }
}

impl Failure {
    /// Returns the error message for people: what happened, every node that was tried, and what to
    /// do. Empty if nothing needs to be said.
    pub(crate) fn text(&self) -> String {
        if let Failure::Lines { done, unsettled, why } = self {
            let outcomes = match unsettled {
                None => lines_done(*done),
                Some(Unsettled { line, reads_stdin: false, .. }) => {
                    format!("{done} lines done\nfinish safely with: {line}")
                }
                Some(Unsettled { line, .. }) => format!(
                    "{done} lines done; this reads the same input again\nfinish safely with: \
                     {line}"
                ),
            };
            return format!("{}\n{outcomes}", why.text());
        }
        if let Failure::Unfinished { why, next } = self {
            return format!("{}\n{}", why.text(), printable_lines(next));
        }
        let mut text = format!("kvcli: {}", printable_message(&self.message()));
        let (error, finish, hint) = match self {
            Failure::NotHealthy(_) | Failure::Stopped(_) | Failure::Exited(_) => {
                return String::new();
            }
            Failure::Clerk { error, finish, hint } => (error, finish, hint.as_ref()),
            Failure::Interrupted { error, finish, .. } => (error, finish, None),
            Failure::No(_)
            | Failure::LockHeld { .. }
            | Failure::Usage(_)
            | Failure::Lines { .. }
            | Failure::Unfinished { .. }
            | Failure::OtherInput(_)
            | Failure::Local(_)
            | Failure::Output(_) => {
                return text;
            }
        };
        for tried in error.endpoints() {
            let line = match (error, &tried.reason) {
                (ClerkError::Refused { message, .. }, Reason::Refused { message: said, .. })
                    if said == message =>
                {
                    format!("{}: refused", tried.address)
                }
                _ => tried.to_string(),
            };
            // writing to a String cannot fail
            let _ = write!(text, "\n  {}", escape(line.as_bytes()));
        }
        if let Some(hint) = hint {
            let _ = write!(text, "\n{}", printable_lines(hint));
        }
        if let Some(finish) = finish {
            let _ = write!(text, "\nfinish safely with: {finish}");
        }
        text
    }

    /// Returns the error as a JSON document with the exit code `code`.
    pub(crate) fn json(&self, code: u8) -> json::Error {
        if let Failure::Lines { done, unsettled, why } = self {
            let error = why.json(code);
            let outcomes = match unsettled {
                None => lines_done(*done),
                Some(Unsettled { line, .. }) => {
                    format!("{done} lines done, finish safely with: {line}")
                }
            };
            let resume = unsettled.as_ref().map(|unsettled| unsettled.token.to_string());
            return json::Error {
                message: format!("{}; {outcomes}", error.message),
                resume,
                ..error
            };
        }
        if let Failure::Unfinished { why, next } = self {
            let error = why.json(code);
            return json::Error {
                message: format!("{}; {next}", error.message),
                resume: None,
                ..error
            };
        }
        let (error, hint) = match self {
            Failure::Clerk { error, hint, .. } => (Some(error), hint.as_deref()),
            Failure::Interrupted { error, .. } => (Some(error), None),
            _ => (None, None),
        };
        json::Error {
            code,
            message: match hint {
                Some(hint) => format!("{}; {hint}", self.message()),
                None => self.message(),
            },
            outcome: self.outcome(),
            resume: error.and_then(ClerkError::resume).map(ToString::to_string),
            endpoints: error
                .map_or(&[][..], ClerkError::endpoints)
                .iter()
                .map(json::Endpoint::new)
                .collect(),
        }
    }

    fn message(&self) -> String {
        match self {
            Failure::No(message)
            | Failure::LockHeld { message, .. }
            | Failure::NotHealthy(message)
            | Failure::Usage(message) => message.clone(),
            Failure::Lines { why, .. } | Failure::Unfinished { why, .. } => why.message(),
            Failure::OtherInput(number) => {
                format!(
                    "--resume: line {number} is not the one that the token was made for: other \
                     input, or another --from-line"
                )
            }
            Failure::Local(error) => format!("{error:#}"),
            Failure::Output(error) => format!("standard output: {error}"),
            Failure::Stopped(_) => "interrupted".into(),
            Failure::Exited(code) => format!("the command has ended with {code}"),
            Failure::Clerk { error, .. } => describe_outcome(error),
            Failure::Interrupted { error, .. } => {
                format!("interrupted: {}", describe_outcome(error))
            }
        }
    }

    /// Returns the field `outcome` of the JSON error, such as `not_done` or `unknown`.
    fn outcome(&self) -> Option<&'static str> {
        match self {
            Failure::No(_) | Failure::LockHeld { .. } | Failure::NotHealthy(_) => Some("no"),
            Failure::Usage(_) | Failure::OtherInput(_) | Failure::Local(_) => Some("not_done"),
            Failure::Lines { why, .. } | Failure::Unfinished { why, .. } => why.outcome(),
            // the request is done, only its result could not be printed
            Failure::Output(_) | Failure::Stopped(_) | Failure::Exited(_) => None,
            Failure::Clerk { error, .. } | Failure::Interrupted { error, .. } => match error {
                ClerkError::NotDone { .. }
                | ClerkError::ScanLost { .. }
                | ClerkError::Conflict { .. }
                | ClerkError::BufferLost { .. }
                | ClerkError::Refused { resume: None, .. } => Some("not_done"),
                ClerkError::Unknown { .. } | ClerkError::Refused { resume: Some(_), .. } => {
                    Some("unknown")
                }
                ClerkError::Denied { .. } | ClerkError::Rejected { .. } => Some("rejected"),
                ClerkError::Local { .. } => None,
                _ => Some("no"),
            },
        }
    }
}

fn lines_done(done: u64) -> String {
    format!("{done} lines done, resume with --from-line {}", done + 1)
}

fn describe_outcome(error: &ClerkError) -> String {
    match error {
        ClerkError::NotDone { .. } => "not done, safe to retry".into(),
        ClerkError::ScanLost { .. } => {
            "not done: the node that served the scan cannot continue it; safe to retry".into()
        }
        ClerkError::Unknown { resume: Some(_), .. } => {
            "unknown: the write may have happened, or may yet".into()
        }
        ClerkError::Unknown { resume: None, .. } => "unknown: the write may have happened, and \
                                                     the cluster has forgotten its session: look \
                                                     at the key"
            .into(),
        ClerkError::Refused { message, resume, .. } => {
            let token = if resume.is_some() {
                " (the token is still valid at its own cluster)"
            } else {
                ""
            };
            format!("refused: {}{token}", escape(message.as_bytes())) // the text comes from a node
        }
        // the text comes from a node
        ClerkError::Declined { message } | ClerkError::Denied { message } => {
            escape(message.as_bytes())
        }
        _ => error.to_string(),
    }
}

/// Wraps the error of a request, without advice or a resume command.
pub(crate) fn request_failure(error: ClerkError) -> Failure {
    Failure::Clerk { error, finish: None, hint: None }
}
