//! `chaos lab`: the teaching labs' cases on real processes, real disks and a network that loses and
//! delays packets by the labs' figures.
//!
//! A case is a run of its own, because a process moves into namespaces once. What the labs do to
//! messages is done to packets here: each waits up to 26 ms and a tenth is lost, in each direction;
//! TCP sends again, so what a node sees is delay, and order.

mod counter; // M-R: a counter that everybody increments
mod generic; // K-A, K-B: appends that must all be there, once and in order
mod lock; // M-L: a lock made of conditional puts
mod parameters; // the parameters of a case
mod partition; // K-A6, M-K5: one partition, step by step
mod puts; // M-K: conditional puts of one key
mod stage; // a cluster, its network and the history of all calls

use std::io::{
    Write as _, {self},
};
use std::time::{Duration, Instant};

use clap::Args;

use self::parameters::{Length, MaxLog, NEVER, Parameters};
use crate::exit::{Exit, Failure};

#[derive(Args)]
pub(crate) struct LabArgs {
    /// The id of the case, such as K-A4. `list` prints all of them.
    case: String,
    /// One round instead of three, and three seconds of load in it.
    #[arg(long)]
    short: bool,
    /// The seed for the random choices of the clients and the partitioner.
    #[arg(long)]
    seed: Option<u64>,
}

enum Driver {
    Appends(Parameters),
    ContendedPuts(Parameters),
    OneKey,
    OnePartition { conditional: bool },
    LeaderFailure,
    LeaderPartition,
    Lock { clients: usize, unreliable: bool },
}

const LABS: MaxLog = Some(1000);

/// Clients, servers, unreliable, restarts, partitions, random keys, limit on the log.
const fn parameters(
    clients: usize,
    servers: usize,
    flags: [bool; 4],
    max_log: MaxLog,
) -> Parameters {
    let [unreliable, restarts, partitions, random_keys] = flags;
    Parameters { clients, servers, unreliable, restarts, partitions, random_keys, max_log }
}

/// Of K-A and K-B.
const fn appends(clients: usize, servers: usize, flags: [bool; 4], max_log: MaxLog) -> Driver {
    Driver::Appends(parameters(clients, servers, flags, max_log))
}

/// Of M-K.
const fn fight(clients: usize, servers: usize, flags: [bool; 4], max_log: MaxLog) -> Driver {
    Driver::ContendedPuts(parameters(clients, servers, flags, max_log))
}

const N: bool = false;
const Y: bool = true;

const CASES: [(&str, Driver); 41] = [
    ("K-A1", appends(1, 5, [N, N, N, N], NEVER)),
    ("K-A3", appends(5, 5, [N, N, N, N], NEVER)),
    ("K-A4", appends(5, 5, [Y, N, N, N], NEVER)),
    ("K-A5", Driver::OneKey),
    ("K-A6", Driver::OnePartition { conditional: false }),
    ("K-A7", appends(1, 5, [N, N, Y, N], NEVER)),
    ("K-A8", appends(5, 5, [N, N, Y, N], NEVER)),
    ("K-A9", appends(1, 5, [N, Y, N, N], NEVER)),
    ("K-A10", appends(5, 5, [N, Y, N, N], NEVER)),
    ("K-A11", appends(5, 5, [Y, Y, N, N], NEVER)),
    ("K-A12", appends(5, 5, [N, Y, Y, N], NEVER)),
    ("K-A13", appends(5, 5, [Y, Y, Y, N], NEVER)),
    ("K-A14", appends(15, 7, [Y, Y, Y, Y], NEVER)),
    ("K-B4", appends(1, 5, [N, Y, N, N], LABS)),
    ("K-B5", appends(20, 5, [N, Y, N, N], LABS)),
    ("K-B6", appends(5, 5, [Y, N, N, N], LABS)),
    ("K-B7", appends(5, 5, [Y, Y, N, N], LABS)),
    ("K-B8", appends(5, 5, [Y, Y, Y, N], LABS)),
    ("K-B9", appends(15, 7, [Y, Y, Y, Y], LABS)),
    ("M-R3", Driver::LeaderFailure),
    ("M-R4", Driver::LeaderPartition),
    ("M-K1", fight(1, 5, [N, N, N, N], NEVER)),
    ("M-K3", fight(5, 5, [N, N, N, N], NEVER)),
    ("M-K4", fight(5, 5, [Y, N, N, N], NEVER)),
    ("M-K5", Driver::OnePartition { conditional: true }),
    ("M-K6", fight(1, 5, [N, N, Y, N], NEVER)),
    ("M-K7", fight(5, 5, [N, N, Y, N], NEVER)),
    ("M-K8", fight(1, 5, [N, Y, N, N], NEVER)),
    ("M-K9", fight(5, 5, [N, Y, N, N], NEVER)),
    ("M-K10", fight(5, 5, [Y, Y, N, N], NEVER)),
    ("M-K11", fight(5, 5, [N, Y, Y, N], NEVER)),
    ("M-K12", fight(5, 5, [Y, Y, Y, N], NEVER)),
    ("M-K13", fight(15, 7, [Y, Y, Y, Y], NEVER)),
    ("M-K17", fight(1, 5, [N, Y, N, N], LABS)),
    ("M-K19", fight(5, 5, [Y, N, N, N], LABS)),
    ("M-K20", fight(5, 5, [Y, Y, N, N], LABS)),
    ("M-K21", fight(5, 5, [Y, Y, Y, N], LABS)),
    ("M-K22", fight(15, 7, [Y, Y, Y, Y], LABS)),
    ("M-L2", Driver::Lock { clients: 10, unreliable: N }),
    ("M-L3", Driver::Lock { clients: 1, unreliable: Y }),
    ("M-L4", Driver::Lock { clients: 10, unreliable: Y }),
];

pub(crate) fn lab(args: &LabArgs) -> Result<Exit, Failure> {
    let mut out = io::stdout();
    if args.case == "list" {
        for (id, _) in &CASES {
            writeln!(out, "{id}")?;
        }
        return Ok(Exit::Passed);
    }
    let Some((id, driver)) = CASES.iter().find(|(id, _)| *id == args.case) else {
        return Err(Exit::Usage
            .with_message(format!("no case {}: `chaos lab list` prints them", args.case)));
    };
    let seed = args.seed.unwrap_or_else(|| fastrand::Rng::new().u64(..1_000_000_000));
    writeln!(out, "seed={seed}")?;
    let length = |load: u64| {
        if args.short {
            Length { rounds: 1, load: Duration::from_secs(3) }
        } else {
            Length { rounds: 3, load: Duration::from_secs(load) }
        }
    };
    let start = Instant::now();
    let told = match driver {
        Driver::Appends(parameters) => generic::run(parameters, length(5), seed)?,
        Driver::ContendedPuts(parameters) => puts::run(parameters, length(1), seed)?,
        Driver::OneKey => generic::one_key(seed)?,
        Driver::OnePartition { conditional } => partition::one_partition(*conditional, seed)?,
        Driver::LeaderFailure => counter::leader_failure(seed)?,
        Driver::LeaderPartition => counter::leader_partition(seed)?,
        Driver::Lock { clients, unreliable } => {
            lock::lock(*clients, *unreliable, Duration::from_secs(2), seed)?
        }
    };
    writeln!(out, "{id} passed in {:.1} s: {told}", start.elapsed().as_secs_f64())?;
    Ok(Exit::Passed)
}
