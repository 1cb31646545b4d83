//! The command line.

use std::path::PathBuf;

use clap::{Parser, ValueEnum, builder::PossibleValuesParser, value_parser};

use crate::point::POINTS;

/// Measures kvraft beside etcd and Redis. Their data is in TMPDIR
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench")]
pub(crate) struct Options {
    /// The rows of the table [default: all]
    #[arg(
        value_name = "POINT",
        value_parser = PossibleValuesParser::new(POINTS.map(|(name, _)| name)),
        conflicts_with = "job"
    )]
    pub(crate) points: Vec<String>,
    /// Runs of each store at each point [default: 5; with --growth: 1; with --failover: 20]
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..))]
    pub(crate) rounds: Option<u32>,
    /// The length of a run, after a warm-up of a quarter of it
    #[arg(long, value_name = "S", default_value_t = 2.0)]
    pub(crate) seconds: f64,
    /// The columns of the table
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "kvraft,kvetcd,etcd,redis",
        conflicts_with = "job"
    )]
    pub(crate) stores: Vec<Store>,
    /// Measure the kvnode in DIR; without this, xtask builds one
    #[arg(long, value_name = "DIR")]
    pub(crate) programs: PathBuf,
    /// Add a column for the kvnode in DIR
    #[arg(long, value_name = "DIR", conflicts_with = "job")]
    pub(crate) against: Option<PathBuf>,
    /// Measure kvraft with more and more clients, bytes, keys and nodes, and under overload
    #[arg(long, group = "job")]
    pub(crate) growth: bool,
    /// With --growth: only this curve
    #[arg(
        long,
        value_name = "NAME",
        value_parser = ["clients", "bytes", "keys", "nodes", "large"],
        requires = "growth",
        conflicts_with = "write"
    )]
    pub(crate) curve: Option<String>,
    /// Where the curve of keys ends
    #[arg(
        long,
        value_name = "N",
        default_value_t = 5_000_000,
        value_parser = value_parser!(u32).range(10_000..)
    )]
    pub(crate) keys_max: u32,
    /// The data of the large state, in MiB
    #[arg(
        long,
        value_name = "N",
        default_value_t = 2048,
        value_parser = value_parser!(u32).range(1..=1 << 20)
    )]
    pub(crate) large_mib: u32,
    /// How long the large state is overwritten. It must be long enough for several snapshots
    #[arg(long, value_name = "S", default_value_t = 300.0)]
    pub(crate) large_seconds: f64,
    /// Measure how long clients wait when the leader is killed, stopped or paused
    #[arg(long, group = "job", conflicts_with = "write")]
    pub(crate) failover: bool,
    /// Compare kvetcd with etcd: the pause when the leader is killed, and memory with many keys
    #[arg(long, group = "job", conflicts_with = "write")]
    pub(crate) gateway: bool,
    /// Count instructions per call, and compare them with tests/bench/instructions.txt
    #[arg(long, group = "job")]
    pub(crate) guard: bool,
    /// Record the figures in docs/, or those of --guard in its file
    #[arg(long)]
    pub(crate) write: bool,
}

#[derive(Clone, Copy, ValueEnum)]
pub(crate) enum Store {
    Kvraft,
    Kvetcd,
    Etcd,
    Redis,
}
