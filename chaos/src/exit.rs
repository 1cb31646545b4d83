//! The exit codes of commands, which scripts rely on, and the errors that lead to them.

use std::fmt;

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The exit code of a chaos command. Not every command uses every code.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exit {
    /// No violation was found, and the run tested enough for that to be meaningful.
    Passed = 0,
    /// A safety rule was violated.
    Violation = 1,
    /// The checker gave up.
    Unknown = 2,
    /// A liveness or recovery goal was missed.
    Late = 3,
    /// No violation was found, but the run tested too little to pass, for example because a fault
    /// had no effect.
    Inconclusive = 4,
    /// This host does not support the request.
    Unsupported = 5,
    /// The command line, or a file that it names, is wrong.
    Usage = 64,
    /// An internal error.
    Internal = 70,
    /// Reading or writing a file or the terminal failed.
    Io = 74,
    /// The command was interrupted by Ctrl-C or SIGTERM.
    Interrupted = 130,
    /// The reader of our output has closed it.
    ClosedPipe = 141,
}

impl From<Exit> for u8 {
    fn from(exit: Exit) -> u8 {
        exit as u8
    }
}

impl cli::OutputExit for Exit {
    const OUTPUT_FAILED: Exit = Exit::Io;
    const CLOSED_PIPE: Exit = Exit::ClosedPipe;
}

/// The reason why a command failed.
pub(crate) type Failure = cli::Failure<Exit>;

impl Exit {
    /// Returns the verdict that reports show for this exit code, such as `passed`.
    pub(crate) fn verdict(self) -> &'static str {
        match self {
            Exit::Passed => "passed",
            Exit::Violation => "violation",
            Exit::Unknown => "unknown",
            Exit::Late => "late",
            _ => "inconclusive",
        }
    }

    /// Returns the exit code for a verdict such as `passed`. An unknown word counts as
    /// inconclusive.
    pub(crate) fn of_verdict(word: &str) -> Exit {
        [Exit::Passed, Exit::Violation, Exit::Unknown, Exit::Late]
            .into_iter()
            .find(|exit| exit.verdict() == word)
            .unwrap_or(Exit::Inconclusive)
    }

    /// Returns a failure with this exit code.
    pub(crate) fn with_message(self, message: impl fmt::Display) -> Failure {
        Failure::new(self, message)
    }
}

/// The outcome of a request, as one process of chaos sends it to another.
#[derive(Serialize, Deserialize, Debug)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Reply {
    Done(Value),
    Failed { code: u8, message: String },
}

impl Reply {
    pub(crate) fn of(outcome: Result<Value, Failure>) -> Reply {
        match outcome {
            Ok(value) => Reply::Done(value),
            Err(failure) => {
                Reply::Failed { code: failure.exit as u8, message: failure.to_string() }
            }
        }
    }

    pub(crate) fn outcome(self) -> Result<Value, Failure> {
        match self {
            Reply::Done(value) => Ok(value),
            Reply::Failed { code, message } => Err(exit(code).with_message(message)),
        }
    }
}

fn exit(code: u8) -> Exit {
    let known = [Exit::Late, Exit::Inconclusive, Exit::Unsupported, Exit::Usage, Exit::Io];
    known.into_iter().find(|exit| *exit as u8 == code).unwrap_or(Exit::Internal)
}
