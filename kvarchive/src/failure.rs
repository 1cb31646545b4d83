//! The errors that end a command, and their exit codes.

use std::fmt;

/// An exit code. The numbers mean the same as for `kvcli`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exit {
    /// The archive cannot give what was asked for, is too old, or is damaged.
    No = 1,
    Usage = 2,
    /// The archive's directory or bucket cannot be reached, read or written, or `save` cannot reach
    /// the cluster. A retry may help.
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
    pub(crate) fn with_message(self, message: impl fmt::Display) -> Failure {
        Failure::new(self, message)
    }
}

impl From<Exit> for u8 {
    fn from(exit: Exit) -> u8 {
        exit as u8
    }
}

impl cli::OutputExit for Exit {
    const OUTPUT_FAILED: Exit = Exit::Local;
    const CLOSED_PIPE: Exit = Exit::ClosedPipe;
}

/// An error for the user, with the exit code that it causes.
pub(crate) type Failure = cli::Failure<Exit>;
