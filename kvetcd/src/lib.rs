//! A gateway that serves etcd's v3 API from a kvraft cluster, over gRPC and as JSON.
//!
//! It only translates. A revision is a log position, and what etcd does atomically is one entry of
//! the log. It stores nothing, so any number of gateways can serve a cluster, and any may be
//! killed. It checks no role: each call reaches the nodes with the credentials of its caller.
//!
//! ```text
//! connection -> route -> exchange -> api -> user -> clerk -> nodes
//!                                     '-> feed -'
//! ```

mod api; // what each call does
mod buffers; // memory for replies and events
mod errors; // etcd's codes and messages
mod feed; // one watch at the cluster for all watchers of the same keys
mod gateway; // what all connections share
mod import; // `kvetcd import`
mod limits; // limits, with their reasons
pub mod messages; // requests and responses
mod metrics; // what Prometheus reads
mod options; // the command line
mod quotas; // the limits that follow from the memory
mod server; // sockets, TLS and HTTP
mod shares; // divides memory and connections
mod users; // callers and their clients of the cluster

use std::io::Write as _;
use std::process::ExitCode;

use clap::CommandFactory as _;
use cli::{Failure, Program};

const IMPORT_FAILED: u8 = 1;
// The other exit codes are the same as those of `kvnode`.
const USAGE: u8 = 64;
const TRY_AGAIN: u8 = 75;
const CONFIG: u8 = 78;

/// The entry point of `kvetcd`. Runs the subcommand `import` if it is given, and otherwise serves
/// as a gateway until SIGTERM or SIGINT.
pub fn main() -> ExitCode {
    let program = Program {
        definition: options::Options::command,
        usage_code: USAGE,
        report: |message| log(message),
        completers: None,
    };
    program.parse_and_run(Some("KVETCD_"), |options| run_command(options).map(|()| 0))
}

fn run_command(options: options::Options) -> Result<(), Failure<u8>> {
    if let Some(options::Command::Import(options)) = options.command {
        return import::run(&options)
            .map_err(|error| Failure::new(IMPORT_FAILED, errors::explain(&format!("{error:#}"))));
    }
    server::run(options).map_err(|error| {
        let exit = match error.downcast_ref().map(std::io::Error::kind) {
            Some(std::io::ErrorKind::AddrInUse) => TRY_AGAIN,
            _ if error.is::<gateway::Replaced>() => TRY_AGAIN,
            _ => CONFIG,
        };
        Failure::new(exit, format_args!("{error:#}"))
    })
}

/// Writes a log line to stderr. Client requests cannot trigger log lines, so there is no rate
/// limit.
fn log(line: impl std::fmt::Display) {
    let line = cli::printable_message(&line.to_string());
    let _ = writeln!(std::io::stderr(), "kvetcd: {line}");
}
