//! Command-line helpers that all programs share, such as tables, progress bars and shell quoting.

mod duration; // lengths of time, with a unit
mod escape; // bytes as text that is safe to print
mod failure; // an error with its exit code
mod memory; // how much memory a process may use
mod new_file; // a file that appears only when it is complete
mod pages; // manual pages and completions
mod program; // the frame around the commands of a program
mod progress; // the progress of a long command
mod service; // a node that the package runs
pub mod settings_file; // settings in TOML
mod size; // numbers of bytes with a unit
mod table; // aligns columns
mod time; // ages, dates and times of day
mod unnamed_file; // a file that a killed process does not leave behind
mod usage; // errors in a command line
mod variables; // misspelt environment variables
pub mod words; // splits a line into words, and joins words

pub use duration::parse_duration;
pub use escape::{escape, escape_controls, one_line, printable_lines, printable_message};
pub use failure::{Failure, OutputExit};
pub use memory::{are_sockets_charged, memory_limit};
pub use new_file::{NewFile, NewFileError};
pub use pages::Completers;
pub use program::Program;
pub use progress::Progress;
pub use service::Service;
pub use size::parse_size;
pub use table::{pad, table, width};
pub use time::{TimeError, format_time, format_utc, local_zone, parse_age_or_time, timestamp};
pub use unnamed_file::{PostponedSignals, UNFINISHED, UnnamedFile};
pub use usage::printable_usage;
pub use variables::{unknown_option_variables, unknown_variables};
