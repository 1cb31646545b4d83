//! The options of `cargo xtask bench`.

use std::path::PathBuf;

use anyhow::{Context, Result};
use clap::{Parser, value_parser};

use crate::cluster::Store;
use crate::parts::Part;

/// Measures kvraft beside etcd and Redis. Their data is in TMPDIR
#[derive(Parser)]
#[command(bin_name = "cargo xtask bench")]
pub(crate) struct Options {
    /// What to measure [default: all]
    #[arg(value_name = "PART", conflicts_with_all = ["write", "guard"])]
    pub(crate) parts: Vec<Part>,
    /// The columns of the tables
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "kvraft,kvetcd,etcd,redis",
        conflicts_with_all = ["write", "guard"]
    )]
    pub(crate) stores: Vec<Store>,
    /// How often throughput and restarts are measured; failovers three times as often
    #[arg(long, value_name = "N", default_value_t = 3)]
    #[arg(value_parser = value_parser!(u32).range(1..))]
    pub(crate) rounds: u32,
    /// The length of a short measurement. Those of the steady state take 15 times as long
    #[arg(long, value_name = "S", default_value_t = 2.0)]
    pub(crate) seconds: f64,
    /// The keys of the largest data set. All other data sets grow and shrink with it
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1_000_000,
        value_parser = value_parser!(u32).range(1_000..=100_000_000)
    )]
    pub(crate) keys: u32,
    /// The size of kvraft's key history in the part steady-state. Raise --seconds with it, so that
    /// each measurement still includes a snapshot
    #[arg(long, value_name = "MIB", default_value_t = 128)]
    #[arg(value_parser = value_parser!(u32).range(4..=1024))]
    pub(crate) history_mib: u32,
    /// Measure the kvnode, kvcli and kvetcd in DIR; without this, xtask builds them
    #[arg(long, value_name = "DIR")]
    pub(crate) programs: Option<PathBuf>,
    /// Only count instructions per request, and compare them with tests/bench/instructions.txt
    #[arg(long)]
    pub(crate) guard: bool,
    /// Write tests/bench/FIGURES.md, the charts and the table in README.md; with --guard, its file
    #[arg(long)]
    pub(crate) write: bool,
}

impl Options {
    /// Returns the path of the server program of `store`, or an error that says how to get it.
    /// Without `--programs`, xtask has put its own build first in `PATH`.
    pub(crate) fn program(&self, store: Store) -> Result<PathBuf> {
        let (name, advice) = match store {
            Store::Kvraft => ("kvnode", "`cargo xtask bench` builds it"),
            Store::Kvetcd => ("kvetcd", "`cargo xtask bench` builds it"),
            Store::Etcd => ("etcd", crate::etcd::HOW_TO_INSTALL),
            Store::Redis => ("redis-server", "install the package redis-server"),
        };
        match (&self.programs, store) {
            (Some(dir), Store::Kvraft | Store::Kvetcd) => Ok(dir.join(name)),
            _ => launcher::find_in_path(name).with_context(|| {
                format!("{name} is not in PATH: {advice}. --stores can leave it out")
            }),
        }
    }
}
