//! `chaos lab`: the teaching labs' cases on real processes, real disks and a network that loses and
//! delays packets by the labs' figures.
//!
//! A case is a run of its own, because a process moves into namespaces once. What the labs do to
//! messages is done to packets here: each waits up to 26 ms and a tenth is lost, in each direction;
//! TCP sends again, so what a node sees is delay, and order.

mod counter; // M-R: a counter that everybody increments
mod generic; // K-A, K-B: appends that must all be there, once and in order
mod lock; // M-L: a lock made of conditional puts
mod parameters; // of the common drivers
mod partition; // K-A6, M-K5: one partition, step by step
mod puts; // M-K: conditional puts of one key
mod single_client; // speed and snapshots
mod stage; // a cluster, its network and the history of all calls

use std::io::{self, Write as _};
use std::time::{Duration, Instant};

use clap::Args;

use self::Driver::*;
use self::parameters::{ALL_FAULTS, Length, MaxLog, NEVER, Parameters, SHORT, clients};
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
    OnePartition { conditional: bool },
    Sequence { conditional: bool, max_log: MaxLog },
    Rejoin { conditional: bool },
    SnapshotSize { conditional: bool },
    Restart { shutdown: bool, max_log: MaxLog },
    Script(fn(seed: u64) -> Result<String, Failure>),
    Lock { clients: usize, unreliable: bool },
}

const CASES: &[(&str, Driver)] = &[
    ("K-A1", Appends(clients(1))),
    ("K-A2", Sequence { conditional: false, max_log: NEVER }),
    ("K-A3", Appends(clients(5))),
    ("K-A4", Appends(clients(5).unreliable())),
    ("K-A5", Script(generic::one_key)),
    ("K-A6", OnePartition { conditional: false }),
    ("K-A7", Appends(clients(1).partitions())),
    ("K-A8", Appends(clients(5).partitions())),
    ("K-A9", Appends(clients(1).restarts())),
    ("K-A10", Appends(clients(5).restarts())),
    ("K-A11", Appends(clients(5).unreliable().restarts())),
    ("K-A12", Appends(clients(5).restarts().partitions())),
    ("K-A13", Appends(clients(5).unreliable().restarts().partitions())),
    ("K-A14", Appends(ALL_FAULTS)),
    ("K-B1", Rejoin { conditional: false }),
    ("K-B2", SnapshotSize { conditional: false }),
    ("K-B3", Sequence { conditional: false, max_log: SHORT }),
    ("K-B4", Appends(clients(1).restarts().snapshots())),
    ("K-B5", Appends(clients(20).restarts().snapshots())),
    ("K-B6", Appends(clients(5).unreliable().snapshots())),
    ("K-B7", Appends(clients(5).unreliable().restarts().snapshots())),
    ("K-B8", Appends(clients(5).unreliable().restarts().partitions().snapshots())),
    ("K-B9", Appends(ALL_FAULTS.snapshots())),
    ("M-R1", Script(counter::in_sequence)),
    ("M-R2", Script(counter::concurrently)),
    ("M-R3", Script(counter::leader_failure)),
    ("M-R4", Script(counter::leader_partition)),
    ("M-R5", Restart { shutdown: false, max_log: NEVER }),
    ("M-R6", Script(counter::shutdown)),
    ("M-R7", Restart { shutdown: true, max_log: NEVER }),
    ("M-R8", Restart { shutdown: false, max_log: SHORT }),
    ("M-K1", ContendedPuts(clients(1))),
    ("M-K2", Sequence { conditional: true, max_log: NEVER }),
    ("M-K3", ContendedPuts(clients(5))),
    ("M-K4", ContendedPuts(clients(5).unreliable())),
    ("M-K5", OnePartition { conditional: true }),
    ("M-K6", ContendedPuts(clients(1).partitions())),
    ("M-K7", ContendedPuts(clients(5).partitions())),
    ("M-K8", ContendedPuts(clients(1).restarts())),
    ("M-K9", ContendedPuts(clients(5).restarts())),
    ("M-K10", ContendedPuts(clients(5).unreliable().restarts())),
    ("M-K11", ContendedPuts(clients(5).restarts().partitions())),
    ("M-K12", ContendedPuts(clients(5).unreliable().restarts().partitions())),
    ("M-K13", ContendedPuts(ALL_FAULTS)),
    ("M-K14", Rejoin { conditional: true }),
    ("M-K15", SnapshotSize { conditional: true }),
    ("M-K16", Sequence { conditional: true, max_log: SHORT }),
    ("M-K17", ContendedPuts(clients(1).restarts().snapshots())),
    ("M-K18", ContendedPuts(clients(20).restarts().snapshots())),
    ("M-K19", ContendedPuts(clients(5).unreliable().snapshots())),
    ("M-K20", ContendedPuts(clients(5).unreliable().restarts().snapshots())),
    ("M-K21", ContendedPuts(clients(5).unreliable().restarts().partitions().snapshots())),
    ("M-K22", ContendedPuts(ALL_FAULTS.snapshots())),
    ("M-L1", Lock { clients: 1, unreliable: false }),
    ("M-L2", Lock { clients: 10, unreliable: false }),
    ("M-L3", Lock { clients: 1, unreliable: true }),
    ("M-L4", Lock { clients: 10, unreliable: true }),
];

pub(crate) fn lab(args: &LabArgs) -> Result<Exit, Failure> {
    let mut out = io::stdout();
    if args.case == "list" {
        for (id, _) in CASES {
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
    let summary = match driver {
        Appends(parameters) => generic::run(parameters, length(5), seed)?,
        ContendedPuts(parameters) => puts::run(parameters, length(1), seed)?,
        OnePartition { conditional } => partition::one_partition(*conditional, seed)?,
        Sequence { conditional, max_log } => single_client::sequence(*conditional, *max_log, seed)?,
        Rejoin { conditional } => single_client::rejoin(*conditional, seed)?,
        SnapshotSize { conditional } => single_client::snapshot_size(*conditional, seed)?,
        Restart { shutdown, max_log } => counter::restart(*shutdown, *max_log, seed)?,
        Script(script) => script(seed)?,
        Lock { clients, unreliable } => {
            lock::lock(*clients, *unreliable, Duration::from_secs(2), seed)?
        }
    };
    writeln!(out, "{id} passed in {:.1} s: {summary}", start.elapsed().as_secs_f64())?;
    Ok(Exit::Passed)
}
