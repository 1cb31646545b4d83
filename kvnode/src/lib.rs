//! The program `kvnode`: the command line and the event loop around a [`node::Node`].

mod commands; // the subcommands
mod config; // flags, the configuration file, and their defaults
mod exit; // exit codes
mod logs; // what a node writes for operators: log lines, the audit log and the apply trace
mod owner; // root acts as the owner of a data directory
mod program; // subcommands and exit codes
mod server; // the event loop

pub use program::main;
