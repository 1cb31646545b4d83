//! Errors of commands, and their texts for people and as JSON.

use std::fmt::Write as _;
use std::io;

use clerk::{ClerkError, Reason, ResumeToken};
use nix::sys::signal::Signal;

use crate::output::escape::escape;
use crate::output::json;

/// Why a command did not succeed.
#[derive(Debug)]
pub(crate) enum Failure {
    /// The answer is a definite "no".
    No(String),
    /// The cluster is not healthy. `status` has printed the reason to standard output.
    NotHealthy(String),
    /// The command line is wrong.
    Usage(String),
    /// A call has failed.
    Clerk {
        error: ClerkError,
        /// The command that settles the write, if its outcome is unknown and can be settled.
        finish: Option<String>,
        /// Advice for the user.
        hint: Option<String>,
    },
    /// Ctrl-C was pressed, or another signal came, before the reply.
    Interrupted {
        signal: Signal,
        /// The state of the call at that time.
        error: ClerkError,
        /// The command that settles the write, if its outcome is unknown.
        finish: Option<String>,
    },
    /// This signal has come, but the outcome of every write is known. Prints nothing.
    Stopped(Signal),
    /// A load has ended early.
    Lines {
        /// All lines up to this one are done.
        done: u64,
        /// Writes that may still take effect, of this load or of one before it.
        unsettled: Option<Unsettled>,
        why: Box<Failure>,
    },
    /// A revert has ended early.
    Unfinished {
        why: Box<Failure>,
        /// How far it has come, and the command to run now.
        next: String,
    },
    /// The input of a continued load differs from that of the first one, at this line.
    OtherInput(u64),
    /// A file or standard input could not be read, or another system call has failed.
    Local(anyhow::Error),
    Output(io::Error),
    /// The user's command has ended with this code, and has said why.
    Exited(u8),
}

/// How to continue a load safely while some of its writes may still take effect.
#[derive(Debug)]
pub(crate) struct Unsettled {
    pub(crate) token: Box<ResumeToken>,
    pub(crate) line: String,
    /// The command needs the same standard input again.
    pub(crate) reads_stdin: bool,
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        Failure::Output(error)
    }
}

impl Failure {
    /// The text for people: what happened, every server that was tried, and what to do. Empty if
    /// nothing needs to be said.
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
            return format!("{}\n{next}", why.text());
        }
        let mut text = format!("kvcli: {}", self.message());
        let (error, finish, hint) = match self {
            Failure::NotHealthy(_) | Failure::Stopped(_) | Failure::Exited(_) => {
                return String::new();
            }
            Failure::Clerk { error, finish, hint } => (error, finish, hint.as_ref()),
            Failure::Interrupted { error, finish, .. } => (error, finish, None),
            Failure::No(_)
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
                (ClerkError::Refused { message, .. }, Reason::Refused(_, said))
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
            let _ = write!(text, "\n{hint}");
        }
        if let Some(finish) = finish {
            let _ = write!(text, "\nfinish safely with: {finish}");
        }
        text
    }

    /// The JSON document for programs.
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
            Failure::No(message) | Failure::NotHealthy(message) | Failure::Usage(message) => {
                message.clone()
            }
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
            Failure::Clerk { error, .. } => what_became(error),
            Failure::Interrupted { error, .. } => format!("interrupted: {}", what_became(error)),
        }
    }

    /// The outcome of the request in one word.
    fn outcome(&self) -> Option<&'static str> {
        match self {
            Failure::No(_) | Failure::NotHealthy(_) => Some("no"),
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

fn what_became(error: &ClerkError) -> String {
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

pub(crate) fn plainly(error: ClerkError) -> Failure {
    Failure::Clerk { error, finish: None, hint: None }
}
