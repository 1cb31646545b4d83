//! What every program does around its commands: it handles panics, `--write-pages`, a wrong command
//! line and failures in the same way.

use std::process::ExitCode;

use clap::{Command, Parser};

use crate::failure::{CLOSED_PIPE, Failure};
use crate::pages::{Completers, write_pages_if_asked};
use crate::usage::printable_usage;
use crate::variables::unknown_option_variables;

/// The exit code after a panic: `EX_SOFTWARE` of sysexits.h.
const INTERNAL_ERROR: i32 = 70;

/// The parts of the frame that differ between programs.
pub struct Program {
    /// Returns the definition of the command line.
    pub definition: fn() -> Command,
    /// The exit code for an invalid command line.
    pub usage_code: u8,
    /// Prints a message to standard error. It must not panic.
    pub report: fn(&str),
    /// What the program adds to its generated shell completions.
    pub completers: Option<Completers>,
}

impl Program {
    /// Runs `command`, which returns the exit code, unless the first argument is `--write-pages`.
    ///
    /// A panic on any thread ends the process with exit code 70, so that a script cannot mistake a
    /// bug for an answer.
    pub fn run(&self, command: impl FnOnce() -> u8) -> ExitCode {
        let report = self.report;
        std::panic::set_hook(Box::new(move |panic| {
            report(&format!("this is a bug: {panic}").replace('\n', "\n  "));
            std::process::exit(INTERNAL_ERROR);
        }));
        write_pages_if_asked(self).unwrap_or_else(|| command().into())
    }

    /// Parses the arguments of this process, and runs `command` with them inside [`Program::run`].
    /// It first warns of variables that begin with `variable_prefix`, and that no option reads.
    pub fn parse_and_run<Args: Parser, Exit: Into<u8>>(
        &self,
        variable_prefix: Option<&str>,
        command: impl FnOnce(Args) -> Result<u8, Failure<Exit>>,
    ) -> ExitCode {
        self.run(|| {
            if let Some(prefix) = variable_prefix {
                let warnings = unknown_option_variables(prefix, &(self.definition)());
                warnings.iter().for_each(|warning| (self.report)(warning));
            }
            match Args::try_parse() {
                Ok(args) => command(args).unwrap_or_else(|failure| self.fail(failure)),
                Err(error) => self.print_usage(error),
            }
        })
    }

    /// Reports a failure, unless it is only a closed output, and returns its exit code.
    pub fn fail<Exit: Into<u8>>(&self, failure: Failure<Exit>) -> u8 {
        let message = failure.to_string();
        let code = failure.exit.into();
        if code != CLOSED_PIPE {
            (self.report)(&message);
        }
        code
    }

    /// Prints the help, the version or the fault in the command line, and returns the exit code.
    pub fn print_usage(&self, error: clap::Error) -> u8 {
        let error = printable_usage(error);
        let _ = error.print(); // a closed output is no error
        if error.use_stderr() { self.usage_code } else { 0 }
    }
}
