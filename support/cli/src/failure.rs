//! The error that ends a command, with its exit code.

use std::{fmt, io};

/// The exit code for a closed output pipe. A shell reports the same code for a process that SIGPIPE
/// has killed.
pub(crate) const CLOSED_PIPE: u8 = 141;

/// The exit codes that a program has for a failed write to standard output.
pub trait OutputExit {
    const OUTPUT_FAILED: Self;
    const CLOSED_PIPE: Self;
}

/// An error message for the user, with the exit code that it causes.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure<Exit> {
    pub exit: Exit,
    message: String,
}

impl<Exit> Failure<Exit> {
    pub fn new(exit: Exit, message: impl fmt::Display) -> Failure<Exit> {
        Failure { exit, message: message.to_string() }
    }

    /// Combines failures into one with the exit code of the first, or `None` if there are none.
    pub fn of_all(failures: Vec<Failure<Exit>>) -> Option<Failure<Exit>> {
        let mut messages: Vec<&str> = failures.iter().map(|failure| &*failure.message).collect();
        messages.dedup();
        let message = messages.join("; ");
        Some(Failure { exit: failures.into_iter().next()?.exit, message })
    }
}

/// Treats an I/O error as a failure to write the command's output.
impl<Exit: OutputExit> From<io::Error> for Failure<Exit> {
    fn from(error: io::Error) -> Failure<Exit> {
        let is_closed = error.kind() == io::ErrorKind::BrokenPipe;
        let exit = if is_closed { Exit::CLOSED_PIPE } else { Exit::OUTPUT_FAILED };
        Failure::new(exit, format_args!("cannot write the output: {error}"))
    }
}
