//! The command-line client of kvraft, whose commands are implemented in `commands`. Its client is
//! the crate `clerk`.

mod client; // progress messages and Ctrl-C during a request
mod command_line; // commands and options
mod commands; // implements the commands
mod completion; // completion of keys
mod demo; // three nodes to try, with a killed leader
mod exit; // exit codes
mod failure; // errors and their texts
mod input; // reads values and lines from arguments, files and pipes
mod output; // results in every output mode
mod program; // the main function
mod shell; // `kvcli shell`
mod supervisor; // controls the processes of a command

pub use program::main;
