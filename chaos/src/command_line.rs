//! The command line of `chaos`.

use std::collections::BTreeSet;
use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::str::FromStr;
use std::time::Duration;

use clap::{Args, Parser, Subcommand};
use sim::{FaultKind, Omissions, Profile};
use strum::IntoEnumIterator;

use crate::sim::seeds::Seeds;

/// Injects faults into kvraft, real or simulated, or into another system, and checks every answer
/// that its clients get.
///
/// Exit codes: 0 passed, 1 violation, 2 the checker gave up, 3 the cluster did not recover in time,
/// 4 inconclusive (the run tested too little), 5 not supported by this host, 64 wrong command line,
/// 70 internal error, 74 I/O error, 130 interrupted.
#[derive(Parser)]
#[command(name = "chaos", version, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Subcommand)]
pub(crate) enum Command {
    /// Check whether a recording of requests and answers is linearizable.
    ///
    /// A recording has one JSON object per line: {client, op, key, value, call_ns, return_ns,
    /// outcome, result, position, ...}. It may come from any system, so `position` and `version`
    /// are optional. A transaction is {op: "txn", checks: [{key, value}, ...], writes: [{op, key,
    /// value}, ...], ...}; if it wrote nothing, `failed_check` says which check failed, counted
    /// from 0. Jepsen's history.edn, history.txt and logs work too, and so do the logs of
    /// Porcupine's tests.
    #[command(after_help = "Examples:\n  chaos check runs/latest\n  chaos check history.edn \
                            --report a.html")]
    Check(CheckArgs),
    /// List or run the test cases of the teaching labs MIT 6.5840 (6.824) and TinyKV.
    ///
    /// A case for real nodes runs as a scenario of `chaos run`, and writes a report. For any other
    /// case, chaos prints the command that runs its test. If several courses use a name, chaos
    /// takes the first of 2024/, 2025/, 6.824/ and tinykv/. Add that prefix to choose another.
    #[command(after_help = "Examples:\n  chaos lab list tinykv/2B\n  chaos lab TestFigure83C\n  \
                            chaos lab 4B --short --seed 7")]
    Lab(crate::lab::LabArgs),
    /// Inject faults into a cluster of real nodes while clients use it, and check every answer.
    ///
    /// The seed determines the faults, their times, and the clients' requests. Each run gets a
    /// directory with report.html, the recording (history.jsonl), run.json, plan.jsonl,
    /// faults.jsonl, leaders.jsonl, result.json, and the log of every node. A run that does not
    /// pass also keeps the list of writes that each node applied: n1.applied.jsonl and so on.
    ///
    /// With --cluster, the run tests a cluster that you have deployed. It then shows its plan and
    /// asks first, keeps its keys below a fresh prefix, and leaves a majority unless you allow
    /// more.
    #[command(after_help = "Examples:\n  chaos run\n  chaos run --time 20s --nodes 3 --faults \
                            pause,partition --workload mixed --seed 7\n  chaos run --cluster \
                            chaos.toml --time 10m")]
    Run(crate::run::RunArgs),
    /// List the built-in scenarios of `chaos run`, and what each would expose.
    Scenarios {
        /// Print this scenario's file, as a starting point for your own.
        name: Option<PathBuf>,
    },
    /// Repeat the faults of a run as they happened: at the same times, on the same roles.
    ///
    /// A fault that was aimed at the leader hits the node that leads this time. If a fault names a
    /// node whose role is different now, the replay prints a warning.
    Replay(crate::run::ReplayArgs),
    /// Regenerate a run's report.html, and print its table of faults.
    Report {
        /// The directory of the run.
        run: PathBuf,
    },
    /// Simulate whole clusters under random faults. By default, try new seeds for 30 seconds.
    ///
    /// Every seed has its own mix of faults, and always gives the same run. With a range of seeds,
    /// chaos stops at the first that fails, and prints the last events, the violated rule, and the
    /// command that repeats the run. With a single seed, it prints the state of each node once per
    /// simulated second.
    ///
    /// Exit codes: 0 passed, 1 a safety rule was violated, 2 the checker gave up and nothing else
    /// failed, 3 the cluster missed a deadline, 4 inconclusive (an expected event, such as a crash
    /// or a leader change, occurred in no seed), 64 wrong command line, 130 interrupted.
    #[command(after_help = "Examples:\n  chaos sim\n  chaos sim --seeds 1..1000\n  chaos sim \
                            --seeds 1.. --for 10m --nodes 5\n  chaos sim --seed 3\n  \
                            chaos sim --seed 3 --trace | less\n  chaos sim --seeds \
                            1..1000 --profile storm --shrink")]
    Sim(SimArgs),
    /// Watch Raft at work, step by step: a write, an election, Figure 8 and more.
    ///
    /// A story runs real nodes in the simulator, and writes a web page with a player and captions.
    /// It needs neither root nor a cluster.
    #[command(after_help = "Examples:\n  chaos story\n  chaos story all\n  chaos story \
                            figure-8\n  chaos story retry --broken")]
    Story(crate::story::StoryArgs),
    #[command(flatten)]
    Manual(crate::manual::Command),
}

#[derive(Args)]
pub(crate) struct CheckArgs {
    /// The file with the recording, the directory of a run, or `-` for standard input.
    pub(crate) history: PathBuf,
    /// Write a page with plots and, for a violation, its proof.
    #[arg(long, value_name = "FILE")]
    pub(crate) report: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct SimArgs {
    /// The range of seeds to run, such as 1..1000, or 1.. until --for ends [default: new seeds]
    #[arg(long, value_name = "A..B", conflicts_with = "seed")]
    pub(crate) seeds: Option<Seeds>,
    /// Run only this seed
    #[arg(long, value_name = "N")]
    pub(crate) seed: Option<u64>,
    /// Print every event of that seed, with its virtual time
    #[arg(long, requires = "seed", conflicts_with = "seeds")]
    pub(crate) trace: bool,
    /// Write the seed's recording and report.html, with a player, into this directory
    #[arg(long, value_name = "DIR", requires = "seed", conflicts_with = "seeds")]
    pub(crate) out: Option<PathBuf>,
    /// Number of nodes: 3, 5 or 7
    #[arg(long, value_name = "COUNT", default_value_t = 3, value_parser = node_count)]
    pub(crate) nodes: usize,
    /// Start no more seeds after this time, such as 90s or 10m [default: 30s, if the range has no
    /// end]
    #[arg(
        long = "for",
        value_name = "TIME",
        value_parser = cli::parse_duration,
        conflicts_with = "seed"
    )]
    pub(crate) time: Option<Duration>,
    /// Which faults and workloads to emphasise: default, calm, network, disk, crash, snapshots,
    /// clients, sizes, bank, registry, caches, storm, damage, large, hostile, slow-disks,
    /// far-nodes, bursts, cloud or outages
    #[arg(long, value_name = "NAME", default_value_t)]
    pub(crate) profile: Profile,
    /// If a seed fails, search for a smaller run that violates the same rule, and print its command
    #[arg(long)]
    pub(crate) shrink: bool,
    /// Cause a failure on purpose, to see what one looks like: n1 restarts from an old copy of its
    /// disk
    #[arg(long)]
    pub(crate) sabotage: bool,
    /// How many seeds to run in parallel [default: one per core]
    #[arg(long, value_name = "COUNT", conflicts_with = "seed")]
    pub(crate) jobs: Option<NonZeroUsize>,
    #[command(flatten)]
    pub(crate) omissions: OmissionArgs,
}

/// The options that leave out parts of a seed's plan. `--shrink` prints them to repeat the smaller
/// run.
#[derive(Args)]
#[command(next_help_heading = "Run only part of a seed (--shrink prints these options)")]
pub(crate) struct OmissionArgs {
    /// Leave out these kinds of faults
    #[arg(
        long,
        value_name = "KIND,...",
        value_delimiter = ',',
        value_parser = fault_kind,
        requires = "seed",
        conflicts_with = "seeds"
    )]
    pub(crate) without: Vec<FaultKind>,
    /// Inject only the planned faults with these numbers, counted from 0, or `none`
    #[arg(long, value_name = "N,...", requires = "seed", conflicts_with = "seeds")]
    pub(crate) faults: Option<Numbers>,
    /// The maximum number of clients
    #[arg(long, value_name = "COUNT", requires = "seed", conflicts_with = "seeds")]
    pub(crate) clerks: Option<usize>,
    /// Inject no faults into clients and their connections
    #[arg(long, requires = "seed", conflicts_with = "seeds")]
    pub(crate) calm_clerks: bool,
    /// Stop the faults at this simulated time, such as 2500ms
    #[arg(
        long,
        value_name = "TIME",
        value_parser = cli::parse_duration,
        requires = "seed",
        conflicts_with = "seeds"
    )]
    pub(crate) end: Option<Duration>,
}

impl OmissionArgs {
    pub(crate) fn omissions(&self) -> Omissions {
        Omissions {
            without: self.without.iter().copied().collect(),
            faults: self.faults.as_ref().map(|numbers| numbers.0.clone()),
            clerks: self.clerks,
            calm_clerks: self.calm_clerks,
            end_ms: self.end.map(|end| u64::try_from(end.as_millis()).unwrap_or(u64::MAX)),
        }
    }
}

/// A set of fault numbers, written as `3,17,20` or `none`.
#[derive(Clone, Debug)]
pub(crate) struct Numbers(BTreeSet<usize>);

impl FromStr for Numbers {
    type Err = String;

    fn from_str(text: &str) -> Result<Numbers, String> {
        let number =
            |text: &str| text.parse().map_err(|_| format!("{text:?} is not the number of a fault"));
        if text == "none" {
            Ok(Numbers(BTreeSet::new()))
        } else {
            text.split(',').map(number).collect::<Result<_, _>>().map(Numbers)
        }
    }
}

fn fault_kind(text: &str) -> Result<FaultKind, String> {
    let names = || Vec::from_iter(FaultKind::iter().map(FaultKind::name)).join(", ");
    FaultKind::iter()
        .find(|kind| kind.name() == text)
        .ok_or_else(|| format!("choose from {}", names()))
}

fn node_count(text: &str) -> Result<usize, String> {
    text.parse()
        .ok()
        .filter(|count| [3, 5, 7].contains(count))
        .ok_or_else(|| "a simulated cluster has 3, 5 or 7 nodes".into())
}
