//! The flags of `chaos run`.

use std::path::PathBuf;

use clap::Args;

use super::clients::workload::Workload;
use crate::consent::Consent;
use crate::host::disk::image::FileSystem;
use crate::system::SystemArgs;

#[derive(Args, Default)]
pub(crate) struct RunArgs {
    /// A scenario that `chaos scenarios` lists, or a scenario file. Options override its settings
    /// [default: random faults]
    pub(crate) scenario: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) system: SystemArgs,
    /// Test the deployed cluster that this file describes, instead of starting one. See
    /// docs/testing/deployed.md
    #[arg(long, value_name = "FILE")]
    #[arg(conflicts_with_all = ["system", "nodes", "disk", "kvnode", "other_kvnode"])]
    pub(crate) cluster: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) consent: Consent,
    /// Number of nodes [default: 5]
    #[arg(long, value_parser = node_count)]
    pub(crate) nodes: Option<usize>,
    /// How long to run the workload and inject faults [default: 60s]
    #[arg(long, value_parser = cli::parse_duration)]
    pub(crate) time: Option<std::time::Duration>,
    /// Kinds of faults to draw from, `all` or `none` [default:
    /// kill,restart,crash-loop,pause,partition,one-way,loss,reset]
    #[arg(long, value_delimiter = ',')]
    pub(crate) faults: Option<Vec<String>>,
    /// What the clients do [default: mixed; with --system, register]
    #[arg(long)]
    pub(crate) workload: Option<Workload>,
    /// Number of clients [default: 16]
    #[arg(long)]
    pub(crate) clients: Option<usize>,
    /// Requests per second of all clients together, or 0 for no limit [default: 2000; with
    /// --cluster, 500]
    #[arg(long)]
    pub(crate) rate: Option<u32>,
    /// Fail the run if no write succeeds for this long although a majority is up and connected
    /// [default: no limit]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    #[arg(value_parser = cli::parse_duration)]
    pub(crate) max_gap: Option<std::time::Duration>,
    /// Give every node a slow disk for the whole run: cloud, which means
    /// sync=1ms,read=1ms,rate=125MiB,ops=3000, or some of these with other values
    #[arg(long, value_name = "SPEED")]
    pub(crate) disk: Option<String>,
    /// Give every node a block device with this file system, which needs root [default: ext4, if
    /// the run slows disks or cuts their power]
    #[arg(long, value_name = "TYPE", conflicts_with = "cluster")]
    pub(crate) file_system: Option<FileSystem>,
    /// See the checker at work: clients accept stale answers to their reads, but record them as
    /// current ones, so the run should end with a violation
    #[arg(long, conflicts_with = "system")]
    pub(crate) stale_reads: bool,
    /// The seed for faults and requests [default: a random one, which is printed]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// Where to create the run's directory.
    #[arg(long, default_value = "runs")]
    pub(crate) out: PathBuf,
    /// The kvnode program [default: the one in the directory of chaos, or in PATH]
    #[arg(long)]
    pub(crate) kvnode: Option<PathBuf>,
    /// Test upgrades and downgrades: each node switches between --kvnode and this program at every
    /// restart, while the cluster's level is pinned
    #[arg(long, value_name = "KVNODE", conflicts_with = "system")]
    pub(crate) other_kvnode: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct ReplayArgs {
    /// The directory of the run.
    pub(crate) run: PathBuf,
    /// Where to create the run's directory.
    #[arg(long, default_value = "runs")]
    pub(crate) out: PathBuf,
    /// The kvnode program [default: the one of that run]
    #[arg(long)]
    pub(crate) kvnode: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) consent: Consent,
}

fn node_count(text: &str) -> Result<usize, &'static str> {
    text.parse()
        .map_err(|_| "expected a number; the file of a deployed cluster goes after --cluster")
}
