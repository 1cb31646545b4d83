//! Exit codes, as in sysexits.h, and errors that carry one.

use std::fmt;

/// The exit codes of `kvnode`. They are documented, and scripts and systemd units rely on them.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Exit {
    Usage = 64,
    Corrupt = 65,
    /// A bug in kvnode.
    Internal = 70,
    Io = 74,
    /// Another process uses the data directory or an address, or this machine lacks the address. A
    /// retry may succeed.
    InUse = 75,
    /// The configuration does not fit the data directory or the machine.
    Config = 78,
}

/// An error with its exit code.
pub(crate) type Failure = cli::Failure<Exit>;

impl Exit {
    /// Returns a failure whose message has the error and its causes.
    pub(crate) fn with_error(self, error: impl Into<anyhow::Error>) -> Failure {
        self.with_message(format_args!("{:#}", error.into()))
    }

    pub(crate) fn with_message(self, message: impl fmt::Display) -> Failure {
        Failure::new(self, message)
    }
}

impl From<Exit> for u8 {
    fn from(exit: Exit) -> u8 {
        exit as u8
    }
}

/// Adds an exit code and a context to an error.
pub(crate) trait OrExit<T> {
    /// Converts an error to a `Failure` with the code `exit` and the message "`doing`: the error".
    fn or_exit<C: fmt::Display + Send + Sync + 'static>(
        self,
        exit: Exit,
        doing: impl FnOnce() -> C,
    ) -> Result<T, Failure>;
}

impl<T, E: Into<anyhow::Error>> OrExit<T> for Result<T, E> {
    fn or_exit<C: fmt::Display + Send + Sync + 'static>(
        self,
        exit: Exit,
        doing: impl FnOnce() -> C,
    ) -> Result<T, Failure> {
        self.map_err(|error| exit.with_error(error.into().context(doing())))
    }
}

/// Prints a result to stdout. A closed pipe is no error.
pub(crate) fn say(line: impl fmt::Display) {
    use std::io::Write;
    let lines = Vec::from_iter(line.to_string().split('\n').map(cli::one_line));
    let _ = writeln!(std::io::stdout(), "{}", lines.join("\n"));
}

/// Prints a warning of an offline command to stderr.
pub(crate) fn warn(line: impl fmt::Display) {
    use std::io::Write;
    let line = cli::printable_message(&line.to_string());
    let _ = writeln!(std::io::stderr(), "kvnode: warning: {line}");
}
