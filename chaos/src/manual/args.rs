//! The command lines of `chaos up`, `chaos inject` and the other commands for manual fault
//! injection.

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::consent::Consent;
use crate::duration::bounded_duration;
use crate::host::disk::image::FileSystem;
use crate::host::disk::timing::TimingArgs;
use crate::host::network::{Backend, HOSTS_MAX};
use crate::system::SystemArgs;

/// The subcommands for manual fault injection.
#[derive(Subcommand)]
pub(crate) enum Command {
    /// Show which faults this machine supports. Exits 5 if it cannot start a cluster at all.
    ///
    /// With --cluster, it checks a deployed cluster and each of its hosts instead, and exits 0 only
    /// if all support every fault. It changes no key and injects no fault, but for a moment it adds
    /// firewall rules that count packets.
    Doctor(DoctorArgs),
    /// Start a cluster of real nodes, each on its own host, and leave it running.
    ///
    /// Each host is a network namespace, so this machine's network is not changed, and no process
    /// is left behind however the cluster ends. The command waits until all nodes are ready. Nodes
    /// that already have data in DIR keep it.
    #[command(after_help = "Example:\n  chaos up -n 5\n  chaos exec -- kvcli put greeting \
                            hello\n  chaos inject pause leader --for 5s\n  chaos down")]
    Up(UpArgs),
    /// Run a command on a client's host, with KVCLI_ENDPOINTS set, and return its exit code.
    Exec(ExecArgs),
    /// Run your shell on a client's host, with KVCLI_ENDPOINTS set.
    Shell(ShellArgs),
    /// Inject a fault, which lasts until it is healed.
    ///
    /// WHO is leader, follower, one, minority, majority, all, n1, or n1,n2. With a client host such
    /// as c1, kill, restart, pause and partition hit the commands of `chaos exec`. Exits 4 if there
    /// is no target at the moment, 5 if this host does not support the fault.
    ///
    /// With --cluster, it shows its plan and asks first. There, --for waits for the end of the
    /// fault and prints its effect, and a fault without --for ends after ten minutes at most.
    #[command(after_help = inject_help())]
    Inject(InjectArgs),
    /// Undo all faults, or one by its number, and print the effect that each had.
    ///
    /// With --cluster, it also checks that the nodes answer again. It can be repeated, from any
    /// machine that has the file.
    Heal(HealArgs),
    /// Show the nodes with their roles and terms, and the active faults.
    Status(StatusArgs),
    /// Heal everything and stop the cluster. Data and logs stay in DIR.
    Down(DirArgs),
    /// Clean up after chaos was killed: stop leftover processes, and restore the files it changed.
    Clean(CleanArgs),
    /// Commands that `chaos` uses to start itself.
    #[command(hide = true, subcommand)]
    Internal(Internal),
}

#[derive(Args)]
pub(crate) struct DirArgs {
    /// The directory with the data, logs and records of the cluster.
    #[arg(long, value_name = "DIR", default_value = "chaos-run", env = "CHAOS_DIR")]
    pub(crate) dir: PathBuf,
}

#[derive(Args)]
pub(crate) struct ClusterArgs {
    /// The file that describes a deployed cluster, to act on that one. See
    /// docs/testing/deployed.md.
    #[arg(id = "cluster", long, value_name = "FILE")]
    pub(crate) file: Option<PathBuf>,
}

#[derive(Args)]
pub(crate) struct DoctorArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Print one JSON object per line.
    #[arg(long)]
    pub(crate) json: bool,
    /// The kvnode program [default: the one in the directory of chaos, or in PATH]
    #[arg(long, value_name = "FILE")]
    pub(crate) kvnode: Option<PathBuf>,
}

#[derive(Args, Clone)]
pub(crate) struct UpArgs {
    /// Number of nodes.
    #[arg(short, long, default_value_t = 3, value_parser = count)]
    pub(crate) nodes: usize,
    /// Number of client hosts: c1, c2 and so on.
    #[arg(short, long, default_value_t = 1, value_parser = count)]
    pub(crate) clients: usize,
    /// The directory for data, logs and records.
    #[arg(long, value_name = "DIR", default_value = "chaos-run", env = "CHAOS_DIR")]
    pub(crate) dir: PathBuf,
    /// The kvnode program [default: the one in the directory of chaos, or in PATH]
    #[arg(long, value_name = "FILE")]
    pub(crate) kvnode: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) system: SystemArgs,
    /// How to inject network faults [default: the best method that this host supports]
    #[arg(long, value_enum)]
    pub(crate) net: Option<Backend>,
    /// Give every node a block device with this file system, which needs root [default: ext4 for
    /// kvraft, if this machine supports it]
    #[arg(long, value_name = "TYPE")]
    pub(crate) file_system: Option<FileSystem>,
    /// The seed for choosing random targets and packets [default: random]
    #[arg(long)]
    pub(crate) seed: Option<u64>,
    /// How long to wait for all nodes to follow one leader.
    #[arg(long, default_value = "60s", value_parser = bounded_duration)]
    pub(crate) wait: Duration,
    /// Stop the cluster when the process with this id exits.
    #[arg(long, value_name = "PID", env = "CHAOS_WITH")]
    pub(crate) with: Option<u32>,
    /// More arguments for `kvnode run`.
    #[arg(last = true, value_name = "ARGS", conflicts_with = "system")]
    pub(crate) run_args: Vec<String>,
}

#[derive(Args)]
pub(crate) struct ExecArgs {
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    /// The host to run on: a client's (c1, c2, ...) or a node's (n1, n2, ...).
    #[arg(long = "as", value_name = "HOST", default_value = "c1")]
    pub(crate) host: String,
    /// If the command is killed, start it again when the fault is healed.
    #[arg(long)]
    pub(crate) restart: bool,
    /// The command and its arguments.
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(crate) command: Vec<OsString>,
}

#[derive(Args)]
pub(crate) struct ShellArgs {
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    /// The host to run on: a client's (c1, c2, ...) or a node's (n1, n2, ...).
    #[arg(long = "as", value_name = "HOST", default_value = "c1")]
    pub(crate) host: String,
}

#[derive(Args)]
pub(crate) struct InjectArgs {
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    /// The fault and its target, such as `pause leader`.
    #[arg(required = true, value_name = "FAULT")]
    pub(crate) words: Vec<String>,
    /// Heal the fault after this time.
    #[arg(long = "for", value_name = "TIME", value_parser = bounded_duration)]
    pub(crate) lasts: Option<Duration>,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) consent: Consent,
}

#[derive(Args)]
pub(crate) struct HealArgs {
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// On a host of a deployed cluster: undo all faults that this machine has.
    #[arg(long, conflicts_with_all = ["cluster", "id"])]
    pub(crate) this_host: bool,
    /// The number of the fault, as `chaos status` shows it [default: all faults]
    pub(crate) id: Option<u64>,
    /// Print JSON, one line per fault.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args)]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    /// Print JSON.
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args)]
pub(crate) struct CleanArgs {
    #[command(flatten)]
    pub(crate) dir: DirArgs,
    /// Also kill a cluster that is still running.
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Subcommand)]
pub(crate) enum Internal {
    /// Acts for a controller on the host of a deployed node.
    Agent,
    /// Undoes a fault of such a host at its deadline.
    Guard { dir: PathBuf },
    /// The first process of a pid namespace.
    Hold,
    /// Tries one facility.
    Probe { name: String },
    /// The supervisor.
    Supervise(UpArgs),
    /// Runs a command on a slow disk.
    OnDisk {
        #[command(flatten)]
        timing: TimingArgs,
        #[arg(last = true, required = true)]
        command: Vec<OsString>,
    },
    /// Delays the calls of that command.
    DelayCalls(TimingArgs),
    /// Lends disks to another program.
    LendDisks {
        #[arg(long)]
        speed: Option<String>,
        homes: Vec<PathBuf>,
    },
    /// Serves a block device.
    ServeDisk {
        image: PathBuf,
        #[command(flatten)]
        timing: TimingArgs,
    },
}

fn count(text: &str) -> Result<usize, String> {
    text.parse()
        .ok()
        .filter(|count| (1..=HOSTS_MAX).contains(count))
        .ok_or_else(|| format!("expected a number from 1 to {HOSTS_MAX}"))
}

fn inject_help() -> String {
    let lines: Vec<String> =
        crate::fault::ALL.iter().map(|(_, usage)| format!("  {usage}")).collect();
    format!(
        "Faults:\n{}\n\nExamples:\n  chaos inject partition n1,n2\n  chaos inject loss 10% n2 \
         --for 30s\n  chaos inject -- clock-skew n1 -1h\n  chaos inject --cluster chaos.toml kill leader --for 10s",
        lines.join("\n")
    )
}
