//! `kvcli bench`: measures throughput and latency under load, and the gap that clients see during a
//! failover.
//!
//! Every client has its own connection and session, and keeps a fixed number of requests in flight:
//! the next one starts when one finishes (a closed loop). All clients run on one thread with one
//! `Transport`: `load` sends the requests, and `meter` keeps the statistics. They use the same
//! client core as all other commands, with the same sessions, retries and outcomes. Its cost per
//! request is about that of encoding the frames, much less than that of the system calls.

mod args; // its arguments
mod load; // the requests
mod meter; // the statistics

use std::os::fd::{AsRawFd as _, BorrowedFd};
use std::time::Duration;

use clerk::internal::{Core, Finished, Transport, local, new_core};
use clerk::{ClerkError, Namespace, Options, Timeout};
use nix::sys::resource::{Resource, getrlimit, setrlimit};

pub(crate) use self::args::{BenchArgs, BenchOp};
use self::load::Load;
pub(crate) use self::meter::Report;

/// The interval at which the benchmark checks for the end of a phase and retries failed requests.
const TICK_US: u64 = 2_000;

/// Why a bench has no results.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BenchError {
    /// The keys could not be written before the measurement.
    #[error(transparent)]
    Prepare(#[from] ClerkError),
    #[error("interrupted")]
    Interrupted,
}

/// Runs a benchmark. `timeout` limits each request, including its retries.
///
/// # Errors
///
/// `BenchError::Interrupted` when `interrupt` becomes readable, and `BenchError::Prepare` if the
/// keys cannot be written or a local system call fails.
pub(crate) fn run(
    args: &BenchArgs,
    endpoints: &[String],
    options: &Options,
    namespace: &Namespace,
    timeout: Timeout,
    interrupt: BorrowedFd<'_>,
) -> Result<Report, BenchError> {
    raise_open_files_limit();
    let cores: Vec<Core> =
        (0..args.clients).map(|_| new_core(endpoints, options)).collect::<Result<_, _>>()?;
    let mut transport = Transport::new(cores, options).map_err(local("preparing the clients"))?;
    transport.watch(interrupt.as_raw_fd()).map_err(local("preparing the clients"))?;
    let mut load = Load::new(args, namespace, timeout);
    let mut next_tick_us = 0;
    while !load.is_over() {
        let now_us = transport.now_us();
        if next_tick_us <= now_us {
            next_tick_us = now_us + TICK_US;
            load.tick(&mut transport, now_us);
        }
        let wait = Duration::from_micros(next_tick_us.saturating_sub(now_us));
        let mut finished = |client: usize, core: &mut Core, now_us: u64, result: Finished| {
            load.finished(client, core, result, now_us)
        };
        if transport.turn(wait, &mut finished).map_err(local("waiting for the network"))? {
            return Err(BenchError::Interrupted);
        }
    }
    Ok(load.into_report()?)
}

/// Raises the soft limit on open files to the hard limit. Each client may have a connection to
/// every node. If the limit cannot be raised, clients without a connection report errors.
fn raise_open_files_limit() {
    if let Ok((_, hard)) = getrlimit(Resource::RLIMIT_NOFILE) {
        let _ = setrlimit(Resource::RLIMIT_NOFILE, hard, hard);
    }
}
