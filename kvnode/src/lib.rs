//! The program `kvnode`: the command line and the event loop around a [`node::Node`].

mod apply_trace; // `--apply-trace`
mod audit_log; // `--audit-log`
mod certs; // `kvnode certs`
mod config_file; // the file of `--config`
mod dev; // `kvnode dev`
mod dump; // `kvnode dump`
mod exit; // exit codes
mod first_admin; // `--admin-token-file`
mod first_position; // where a restored or recovered cluster begins
mod first_start; // `kvnode run` with an empty directory
mod flags;
mod init; // `kvnode init`
mod join; // `kvnode init --join`
mod journal; // log lines for systemd, with fields
mod loading; // refuses clients while the data is loaded
mod logging; // log lines on stderr
mod memory; // the default of `--max-data-bytes`
mod notify; // messages to the service manager
mod port_owner; // which process uses a port
mod program; // subcommands and exit codes
mod recover; // `kvnode recover`
mod restore; // `kvnode restore`
mod run; // `kvnode run`
mod server; // the event loop
mod settings; // `kvnode config`, and rules for several settings together
mod signals; // signals as events // the command line

pub use program::{definition, main};
