//! The errors that end a command, and their exit codes.

use std::io;

/// An exit code. The numbers mean the same as for `kvcli`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exit {
    /// The archive cannot give what was asked for, is too old, or is damaged.
    No = 1,
    Usage = 2,
    /// The archive's directory or bucket cannot be reached, read or written. A retry may help.
    Target = 3,
    /// The cluster refuses this archiver, or is not the cluster that it has followed so far.
    Refused = 5,
    /// The archive is up to date, but some earlier moments cannot be restored.
    Gap = 7,
    /// An operation on this machine has failed: `EX_IOERR` of sysexits.h.
    Local = 74,
    /// The process has too little memory: `EX_CONFIG` of sysexits.h.
    Config = 78,
    /// Standard output is a pipe that its reader has closed. A shell reports the same code for a
    /// process that SIGPIPE has killed.
    ClosedPipe = 141,
}

impl Exit {
    pub(crate) fn with_message(self, message: impl Into<String>) -> Failure {
        Failure { exit: self, message: message.into() }
    }
}

/// An error for the user, with the exit code that it causes.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    pub(crate) exit: Exit,
    pub(crate) message: String,
}

impl Failure {
    /// Converts an error of writing to standard output.
    pub(crate) fn of_output(error: io::Error) -> Failure {
        let is_closed = error.kind() == io::ErrorKind::BrokenPipe;
        let exit = if is_closed { Exit::ClosedPipe } else { Exit::Local };
        exit.with_message(format!("cannot write the output: {error}"))
    }
}
