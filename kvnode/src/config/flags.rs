//! The command line of `kvnode`. Every flag has an environment variable, `KVNODE_` and its name;
//! the flag wins, and an empty variable is unset. Those of `recover` and `restore` have none: these
//! commands must not run by accident. The flags of `run` are also the keys of its configuration
//! file: see `kvnode/src/config/file.rs`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueEnum};
use tracing_subscriber::filter::{LevelFilter, Targets};
use wire::address::{Address, parse_member, parse_name};
use wire::limits::MEMBERS_MAX;

/// The help that `kvnode` prints when it has no arguments. It does not start a server: a forgotten
/// configuration must not start a cluster of one.
pub(crate) const HINT: &str = "\
kvnode: a replica of a replicated key/value store.

  one node, to try:    kvnode dev
  three of them:       kvnode init --data-dir D1 --name n1 --cluster \
                               n1=HOST:PORT,n2=HOST:PORT,n3=HOST:PORT
                       kvnode run  --data-dir D1
                       ... and the same with n2 and n3, each with its own directory
  talk to them:        kvcli --endpoints HOST:7117 put hello world
  inspect one:         kvnode dump D1

Options of each command: kvnode help COMMAND
";

const RECOVER_HELP: &str = "Without --new-cluster nothing is changed: the command compares the \
                            directories, names the best, and prints the next command.\n\nWith \
                            --new-cluster it first asks the recorded members, and exits 75 if a \
                            majority of them answers.";

/// A replica of kvraft.
#[derive(Parser, Debug)]
#[command(
    name = "kvnode",
    version,
    about = "A replica of a replicated key/value store",
    max_term_width = 120
)]
pub(crate) struct Cli {
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

#[derive(Subcommand, Debug)]
pub(crate) enum Command {
    /// Make DIR a node of a new cluster, or with --join a new member of a running one. Run it
    /// once, and never from a start script
    Init(InitArgs),
    /// Run the node whose data is in DIR until SIGTERM or SIGINT
    #[command(args_override_self = true)]
    Run(Box<RunArgs>),
    /// Tell the node that waits in an empty DIR to found its cluster. Run it once, for one member.
    /// It refuses if a member that the node can reach has data
    Found {
        /// The data directory of the waiting node [default: that of this machine's only service
        /// kvnode@NAME]
        #[arg(long, value_name = "DIR", env = "KVNODE_DATA_DIR")]
        data_dir: Option<PathBuf>,
    },
    /// Check or show the settings of `kvnode run`
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Run a cluster of one on loopback, to try things: real disk writes, a temporary directory
    /// unless --data-dir
    Dev(DevArgs),
    /// Make a CA and certificates for TLS, each with its key, in the directory of --certs-dir
    #[command(subcommand)]
    Certs(CertsCommand),
    /// After the loss of a majority: compare the surviving directories, and make one the first
    /// member of a new cluster
    #[command(after_help = RECOVER_HELP)]
    Recover(RecoverArgs),
    /// Make an empty DIR the first member of a new cluster that has the keys, users and leases of a
    /// backup. `kvcli backup` makes one
    Restore(RestoreArgs),
    /// Print the content of DIR: identity, segments, batches, entries. Changes nothing. Reports
    /// damage and exits 65
    Dump(DumpArgs),
}

/// The subcommands of `kvnode config`. `definition` gives them the flags of `run`, all optional.
#[derive(Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Check the configuration file, the environment, these flags and the files that they name, as
    /// the node's user would see them. Exits 78 and says what to correct if something is wrong
    Check,
    /// Print all settings with their origin: default, file, environment or flag. The output is a
    /// configuration file
    Show,
}

#[derive(Subcommand, Debug)]
pub(crate) enum CertsCommand {
    /// Create the CA of a cluster. An existing CA is kept
    Init {
        /// Also make the certificates of these nodes and of a client `admin`: the list of
        /// `kvnode init --cluster`
        #[arg(
            long,
            value_name = "n1=HOST:PORT,...",
            env = "KVNODE_CLUSTER",
            value_parser = parse_cluster
        )]
        cluster: Option<Cluster>,
        #[command(flatten)]
        args: CertsArgs,
    },
    /// Create the certificate of a node, or renew it with the same key
    Node {
        /// The member, as in `kvnode init --name`
        #[arg(value_parser = parse_name)]
        name: String,
        /// Where clients reach it, without port: all names and addresses that they may use
        /// [default: this machine only]
        host: Vec<String>,
        #[command(flatten)]
        args: CertsArgs,
    },
    /// Create the certificate with which kvetcd serves its clients, or renew it with the same key
    Server {
        /// A name for its files
        #[arg(value_parser = parse_name)]
        name: String,
        /// Where clients reach it, without port: all names and addresses that they may use
        #[arg(required = true)]
        host: Vec<String>,
        #[command(flatten)]
        args: CertsArgs,
    },
    /// Create the certificate of a client, or renew it with the same key
    Client {
        /// A name for the client
        #[arg(value_parser = parse_name)]
        name: String,
        #[command(flatten)]
        args: CertsArgs,
    },
    /// Renew certificates for another year, with the same hosts and keys. Revoked ones are left out
    Renew {
        /// The certificates, as their files are named: node-n1, client-admin [default: all]
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Renew only those that expire within this time, such as 60d
        #[arg(long, value_name = "TIME", value_parser = cli::parse_duration)]
        expiring_within: Option<Duration>,
        #[command(flatten)]
        args: CertsArgs,
    },
}

#[derive(Args, Debug)]
pub(crate) struct CertsArgs {
    /// The directory for the CA, its key, and all certificates
    #[arg(long, value_name = "DIR", env = "KVNODE_CERTS_DIR", default_value = "certs")]
    pub(crate) certs_dir: PathBuf,
}

#[derive(Args, Debug)]
pub(crate) struct InitArgs {
    /// The data directory of the node
    #[arg(long, value_name = "DIR", env = "KVNODE_DATA_DIR")]
    pub(crate) data_dir: PathBuf,
    /// Which of the members this directory belongs to
    #[arg(long, value_name = "NAME", env = "KVNODE_NAME", value_parser = parse_name)]
    pub(crate) name: String,
    /// All members with the addresses they reach each other at; the same list on every node. This
    /// needs no network
    #[arg(
        long,
        value_name = "n1=HOST:PORT,...",
        env = "KVNODE_CLUSTER",
        value_parser = parse_cluster,
        required_unless_present = "join"
    )]
    pub(crate) cluster: Option<Cluster>,
    /// Join a running cluster: the address of any member. First add the new member: kvcli member
    /// add NAME=HOST:PORT
    #[arg(
        long,
        value_name = "HOST:PORT,...",
        env = "KVNODE_JOIN",
        value_delimiter = ',',
        conflicts_with_all = ["cluster", "cluster_token"]
    )]
    pub(crate) join: Vec<Address>,
    /// Distinguishes clusters with the same members: nodes with different tokens refuse each other
    #[arg(
        long,
        value_name = "TOKEN",
        env = "KVNODE_CLUSTER_TOKEN",
        default_value = "",
        hide_default_value = true
    )]
    pub(crate) cluster_token: String,
    /// The token of the first user, `admin`. FILE is created if it is missing. Give the same token
    /// to all nodes: the cluster then admits only users, from the start
    #[arg(long, value_name = "FILE", env = "KVNODE_ADMIN_TOKEN_FILE", conflicts_with = "join")]
    pub(crate) admin_token_file: Option<PathBuf>,
    /// For --join: the members require the certificate of this node
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    /// The directory that `kvnode init` made, or with --cluster an empty one
    #[arg(long, value_name = "DIR", env = "KVNODE_DATA_DIR")]
    pub(crate) data_dir: PathBuf,
    /// A TOML file with these settings, such as listen-client = "10.0.0.1:7117". Flags and
    /// environment override it. Write -FILE if it may be missing
    #[arg(long, value_name = "FILE", env = "KVNODE_CONFIG")]
    pub(crate) config: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) first_start: FirstStartArgs,
    #[command(flatten)]
    pub(crate) addresses: AddressArgs,
    #[command(flatten)]
    pub(crate) tuning: Tuning,
}

/// Options of `run` that matter only while the directory is empty.
#[derive(Args, Debug)]
pub(crate) struct FirstStartArgs {
    /// With --cluster: the name of this member
    #[arg(long, value_name = "NAME", env = "KVNODE_NAME", value_parser = parse_name)]
    pub(crate) name: Option<String>,
    /// The first members. With an empty directory the node joins them if they expect it, and
    /// otherwise waits, on the first day for `kvnode found`. An initialised one starts as it is
    #[arg(
        long,
        value_name = "n1=HOST:PORT,...",
        env = "KVNODE_CLUSTER",
        value_parser = parse_cluster
    )]
    pub(crate) cluster: Option<Cluster>,
    /// When a cluster is founded: distinguishes it from others with the same members
    #[arg(long, value_name = "TOKEN", env = "KVNODE_CLUSTER_TOKEN")]
    pub(crate) cluster_token: Option<String>,
    /// When a cluster is founded: the token of the first user, `admin`. Give the same token to all
    /// nodes
    #[arg(long, value_name = "FILE", env = "KVNODE_ADMIN_TOKEN_FILE")]
    pub(crate) admin_token_file: Option<PathBuf>,
}

#[derive(Args, Clone, Debug)]
pub(crate) struct AddressArgs {
    /// Where clients connect
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "KVNODE_LISTEN_CLIENT",
        default_value = "127.0.0.1:7117"
    )]
    pub(crate) listen_client: Address,
    /// Where peers connect [default: this node's address in `init --cluster`]
    #[arg(long, value_name = "HOST:PORT", env = "KVNODE_LISTEN_PEER")]
    pub(crate) listen_peer: Option<Address>,
    /// Where to serve HTTP, for example 127.0.0.1:7317: keys, /metrics, /livez and /readyz. Without
    /// TLS, anyone who can connect can write [default: nowhere]
    #[arg(long, value_name = "HOST:PORT", env = "KVNODE_LISTEN_HTTP")]
    pub(crate) listen_http: Option<Address>,
    /// The address that is announced to clients [default: --listen-client]
    #[arg(long, value_name = "HOST:PORT", env = "KVNODE_ADVERTISE_CLIENT")]
    pub(crate) advertise_client: Option<Address>,
    /// The address that is announced to peers [default: --listen-peer]
    #[arg(long, value_name = "HOST:PORT", env = "KVNODE_ADVERTISE_PEER")]
    pub(crate) advertise_peer: Option<Address>,
    /// The address at which browsers and the status page reach this node [default: --listen-http]
    #[arg(long, value_name = "HOST:PORT", env = "KVNODE_ADVERTISE_HTTP")]
    pub(crate) advertise_http: Option<Address>,
    /// Where another member can be reached now, for a start after all members have moved to new
    /// addresses. May be repeated
    #[arg(long, value_name = "HOST:PORT", env = "KVNODE_PEER", value_delimiter = ',')]
    pub(crate) peer: Vec<Address>,
}

/// The TLS options: either one file with certificate, key and CA, or three separate files.
#[derive(Args, Clone, Default, Debug)]
pub(crate) struct TlsArgs {
    /// Use TLS for all connections. FILE has the certificate and key of this node, and the
    /// certificate of the CA: `kvnode certs` makes it.
    #[arg(long, value_name = "FILE", env = "KVNODE_TLS")]
    pub(crate) tls: Option<PathBuf>,
    /// Instead of --tls: the certificate, which must name the node
    #[arg(long, value_name = "FILE", env = "KVNODE_TLS_CERT")]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, value_name = "FILE", env = "KVNODE_TLS_KEY")]
    pub(crate) tls_key: Option<PathBuf>,
    /// The certificate of the CA. Nodes and clients without a certificate of this CA are refused
    #[arg(long, value_name = "FILE", env = "KVNODE_TLS_CA")]
    pub(crate) tls_ca: Option<PathBuf>,
}

/// Options that most nodes leave at their defaults.
#[derive(Args, Clone, Debug)]
pub(crate) struct Tuning {
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Accept connections from other machines without TLS. With --tls, both kinds are accepted: to
    /// move a running cluster to TLS
    #[arg(long, env = "KVNODE_INSECURE")]
    pub(crate) insecure: bool,
    /// Names of nodes, such as kv-*. A node that does not know a new member yet accepts its
    /// certificate if the name matches, or if `kvnode certs` has made it
    #[arg(long, value_name = "PATTERN", env = "KVNODE_NODE_NAMES", value_delimiter = ',')]
    pub(crate) node_names: Vec<String>,
    /// Further host names under which HTTP without TLS is served, such as that of a proxy, or
    /// *.example.org. May be repeated
    #[arg(long, value_name = "PATTERN", env = "KVNODE_HTTP_HOSTS", value_delimiter = ',')]
    pub(crate) http_hosts: Vec<String>,
    /// The length of a tick, the unit of the heartbeat interval and the election timeout
    #[arg(
        long,
        value_name = "TIME",
        env = "KVNODE_TICK",
        default_value = "10ms",
        value_parser = parse_tick
    )]
    pub(crate) tick: Duration,
    /// The interval between the heartbeats of a leader
    #[arg(
        long,
        value_name = "N",
        env = "KVNODE_HEARTBEAT_TICKS",
        default_value_t = 5,
        value_parser = clap::value_parser!(u32).range(1..=1000)
    )]
    pub(crate) heartbeat_ticks: u32,
    /// The shortest election timeout: a follower that hears no leader for this long, or up to
    /// twice as long, starts an election. Nodes raise it by themselves on slow links
    #[arg(
        long,
        value_name = "N",
        env = "KVNODE_ELECTION_TICKS",
        default_value_t = 30,
        value_parser = clap::value_parser!(u32).range(2..=10_000)
    )]
    pub(crate) election_ticks: u32,
    /// Vote like any member, but lead only while no ordinary voter can: for a small or distant
    /// machine
    #[arg(long, env = "KVNODE_AVOID_LEADING")]
    pub(crate) avoid_leading: bool,
    /// Take a snapshot when the log above the last one is longer than this; -1: never [default:
    /// four times the last snapshot, limited to 64MiB..256MiB, but never less than that snapshot;
    /// or 200,000 entries]
    #[arg(
        long,
        value_name = "SIZE|-1",
        env = "KVNODE_MAX_LOG_BYTES",
        allow_hyphen_values = true,
        value_parser = parse_log_bytes
    )]
    pub(crate) max_log_bytes: Option<LogBytes>,
    /// Take a snapshot when the log above the last one has this many entries, too: for tests
    #[arg(
        long,
        value_name = "N",
        env = "KVNODE_MAX_LOG_ENTRIES",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    pub(crate) max_log_entries: Option<u64>,
    /// Answer "busy: full" to a write that would take keys and values above this size; reads and
    /// deletes still work [default: a quarter of the memory that this process may use]
    #[arg(long, value_name = "SIZE", env = "KVNODE_MAX_DATA_BYTES", value_parser = parse_size)]
    pub(crate) max_data_bytes: Option<u64>,
    /// Append a JSON line to FILE for every client's write that this node applies: index, term,
    /// session, seq, outcome. Not synced; it only grows
    #[arg(long, value_name = "FILE", env = "KVNODE_APPLY_TRACE")]
    pub(crate) apply_trace: Option<PathBuf>,
    /// Append a JSON line to FILE for every change that this node makes as the leader: user,
    /// address, key, position, outcome. It only grows
    #[arg(long, value_name = "FILE", env = "KVNODE_AUDIT_LOG")]
    pub(crate) audit_log: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) logging: LogArgs,
    /// The settings that the node reports in its status, as `NodeSetup::settings`.
    #[arg(skip)]
    pub(crate) reported: Vec<String>,
    /// The configuration files that `kvnode run` has read. `None` for other commands.
    #[arg(skip)]
    pub(crate) config_files: Option<Vec<PathBuf>>,
}

/// The options for logging.
#[derive(Args, Clone, Debug)]
pub(crate) struct LogArgs {
    /// What to log: error, warn, info, debug or trace. Parts of the program can have their own:
    /// info,kvnode::server=debug
    #[arg(
        long,
        value_name = "LEVEL",
        env = "KVNODE_LOG",
        default_value = "info",
        value_parser = parse_levels
    )]
    pub(crate) log: Targets,
    /// text: log lines for people; json: one JSON document per line
    #[arg(long, value_name = "FORMAT", env = "KVNODE_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum LogFormat {
    Text,
    Json,
}

#[derive(Args, Debug)]
pub(crate) struct DevArgs {
    /// Keep the data here; by default it is deleted on exit
    #[arg(long, value_name = "DIR", env = "KVNODE_DATA_DIR")]
    pub(crate) data_dir: Option<PathBuf>,
    /// Where clients connect; port 0: any free one
    #[arg(
        long,
        value_name = "HOST:PORT",
        env = "KVNODE_LISTEN_CLIENT",
        default_value = "127.0.0.1:7117"
    )]
    pub(crate) listen_client: Address,
    /// Where to serve HTTP, for example 127.0.0.1:7317 [default: nowhere]
    #[arg(long, value_name = "HOST:PORT", env = "KVNODE_LISTEN_HTTP")]
    pub(crate) listen_http: Option<Address>,
    /// Accept connections from other machines, or from outside its container, without TLS
    #[arg(long, env = "KVNODE_INSECURE")]
    pub(crate) insecure: bool,
    #[command(flatten)]
    pub(crate) logging: LogArgs,
}

#[derive(Args, Debug)]
pub(crate) struct RecoverArgs {
    /// The directory of a surviving member, whose node is stopped. Repeat it to compare several
    #[arg(long, value_name = "DIR", required = true)]
    pub(crate) data_dir: Vec<PathBuf>,
    /// Make DIR the only member of a new cluster, with this name and address for nodes. The members
    /// of the old cluster cannot join it again
    #[arg(long, value_name = "NAME=HOST:PORT", value_parser = parse_member)]
    pub(crate) new_cluster: Option<(String, Address)>,
    /// Make the new cluster even if the old one still runs, without asking its members. Both then
    /// grant the same locks, so give a copy of the directory, and keep their clients apart
    #[arg(long, requires = "new_cluster")]
    pub(crate) rehearsal: bool,
    /// The first position of the new cluster, if the clock is wrong. No earlier cluster may have
    /// reached it [default: microseconds since 2026]
    #[arg(long, value_name = "N", requires = "new_cluster")]
    pub(crate) position: Option<u64>,
    /// Append to FILE the writes of the old log that the new cluster applies, as
    /// `kvnode run --apply-trace` does
    #[arg(long, value_name = "FILE", env = "KVNODE_APPLY_TRACE")]
    pub(crate) apply_trace: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct RestoreArgs {
    /// The file that `kvcli backup` has written; -: standard input
    #[arg(long, value_name = "FILE")]
    pub(crate) backup: PathBuf,
    /// The data directory of the new node; it must be empty or not exist yet
    #[arg(long, value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
    /// The member's name, and its address for nodes. Other members are added later: kvcli member
    /// add
    #[arg(long, value_name = "NAME=HOST:PORT", value_parser = parse_member)]
    pub(crate) new_cluster: (String, Address),
    /// The first position of the new cluster, if the clock is wrong. No earlier cluster may have
    /// reached it [default: microseconds since 2026]
    #[arg(long, value_name = "N")]
    pub(crate) position: Option<u64>,
    /// Make `admin` an admin with only this token, for a backup without users or after its token
    /// was lost. FILE is created if it is missing
    #[arg(long, value_name = "FILE")]
    pub(crate) admin_token_file: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct DumpArgs {
    /// A node's directory; the node may be running
    #[arg(value_name = "DIR")]
    pub(crate) data_dir: PathBuf,
}

/// Builds clap's definition of the command line. `change` is applied to each flag of `run`, and the
/// subcommands of `config` get copies of the changed flags.
pub(crate) fn definition(change: impl FnMut(Arg) -> Arg) -> clap::Command {
    let command = Cli::command().mut_subcommand("run", |run| run.mut_args(change));
    let run = command.find_subcommand("run").expect("it is defined above");
    let flags: Vec<Arg> = run.get_arguments().map(|flag| flag.clone().required(false)).collect();
    without_void_variables(command.mut_subcommand("config", |config| {
        config.mut_subcommands(|action| action.args(&flags).args_override_self(true))
    }))
}

/// Returns a warning for each `KVNODE_` variable that no subcommand reads.
pub(crate) fn unknown_variables() -> Vec<String> {
    cli::unknown_option_variables("KVNODE_", &Cli::command())
}

/// Pairs of mutually exclusive groups of flags. If both groups are set, the stronger source wins:
/// flags, then variables, then the file.
const ALTERNATIVES: [[&[&str]; 2]; 2] = [
    [&["tls"], &["tls-cert", "tls-key", "tls-ca"]],
    [&["join"], &["cluster", "cluster-token", "admin-token-file"]],
];

fn alternatives(flag: &Arg) -> impl Iterator<Item = &'static str> {
    let both_ways = ALTERNATIVES.into_iter().flat_map(|[one, other]| [(one, other), (other, one)]);
    both_ways
        .filter(|(own, _)| own.contains(&flag.get_long().unwrap_or_default()))
        .flat_map(|(_, other)| other)
        .copied()
}

fn is_on_command_line(name: &str) -> bool {
    std::env::args_os().any(|word| {
        word.to_string_lossy().split('=').next().and_then(|flag| flag.strip_prefix("--"))
            == Some(name)
    })
}

/// Returns whether the configuration file's value for `flag` must be ignored, because a mutually
/// exclusive option is set on the command line or in the environment.
pub(crate) fn is_overridden(flag: &Arg) -> bool {
    let variable =
        |name: &str| std::env::var_os(format!("KVNODE_{}", name.to_uppercase().replace('-', "_")));
    alternatives(flag).any(|name| {
        is_on_command_line(name) || variable(name).is_some_and(|value| !value.is_empty())
    })
}

/// Makes clap ignore the environment variables that are empty, or mutually exclusive with a flag on
/// the command line.
fn without_void_variables(command: clap::Command) -> clap::Command {
    command.mut_subcommands(without_void_variables).mut_args(|flag| {
        let value = flag.get_env().and_then(std::env::var_os);
        if value
            .is_some_and(|value| value.is_empty() || alternatives(&flag).any(is_on_command_line))
        {
            flag.env(None)
        } else {
            flag
        }
    })
}

impl AddressArgs {
    /// Returns address flags in which only `--listen-client` is set.
    pub(crate) fn for_clients(listen_client: Address) -> AddressArgs {
        AddressArgs {
            listen_client,
            listen_peer: None,
            listen_http: None,
            advertise_client: None,
            advertise_peer: None,
            advertise_http: None,
            peer: Vec::new(),
        }
    }
}

impl TlsArgs {
    /// Returns the paths of the TLS files, or `None` without TLS. Fails if the flags are incomplete
    /// or conflict.
    pub(crate) fn files(&self) -> Result<Option<tls::Files>, String> {
        let given = [
            ("--tls-cert", &self.tls_cert),
            ("--tls-key", &self.tls_key),
            ("--tls-ca", &self.tls_ca),
        ];
        match given.map(|(_, file)| file.clone()) {
            [None, None, None] => Ok(self.tls.clone().map(tls::Files::in_one)),
            _ if self.tls.is_some() => Err("--tls has everything in one file: set either that, \
                                            or --tls-cert, --tls-key and --tls-ca"
                .to_owned()),
            [Some(cert), Some(key), Some(ca)] => Ok(Some(tls::Files { cert, key, ca })),
            _ => {
                let missing: Vec<&str> = given
                    .iter()
                    .filter(|(_, file)| file.is_none())
                    .map(|(flag, _)| *flag)
                    .collect();
                Err(format!(
                    "TLS needs --tls-cert, --tls-key and --tls-ca, or none of them. Set {}",
                    missing.join(" and ")
                ))
            }
        }
    }
}

impl Default for Tuning {
    fn default() -> Tuning {
        /// Parses `Tuning` alone, for its defaults.
        #[derive(Parser)]
        struct TuningOnly {
            #[command(flatten)]
            tuning: Tuning,
        }
        let matches = without_void_variables(TuningOnly::command()).get_matches_from([""; 1]);
        TuningOnly::from_arg_matches(&matches).expect("they were parsed for it").tuning
    }
}

/// The value of `--max-log-bytes`: the size of the log above which a snapshot is taken.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum LogBytes {
    Never,
    Above(u64),
}

/// The value of `--cluster`: the names and peer addresses of the members, sorted by name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Cluster(pub(crate) Vec<(String, Address)>);

fn parse_cluster(text: &str) -> Result<Cluster, String> {
    let mut members: Vec<(String, Address)> = Vec::new();
    for part in text.split(',') {
        let (name, address) = parse_member(part)?;
        if members.iter().any(|(other, _)| *other == name) {
            return Err(format!("two members are named {name}"));
        }
        if let Some((other, _)) = members.iter().find(|(_, other)| *other == address) {
            return Err(format!("members {other} and {name} have the same address, {address}"));
        }
        members.push((name, address));
    }
    if members.len() > MEMBERS_MAX {
        return Err(format!("{} members where {MEMBERS_MAX} are allowed", members.len()));
    }
    members.sort_by(|(a, _), (b, _)| a.cmp(b));
    Ok(Cluster(members))
}

fn parse_tick(text: &str) -> Result<Duration, String> {
    let tick = cli::parse_duration(text).map_err(|error| error.to_string())?;
    if (Duration::from_millis(1)..=Duration::from_secs(1)).contains(&tick) {
        Ok(tick)
    } else {
        Err("a tick is from 1ms to 1s".to_owned())
    }
}

fn parse_size(text: &str) -> Result<u64, String> {
    cli::parse_size(text).map_err(|error| format!("{error}; write 64MiB"))
}

fn parse_log_bytes(text: &str) -> Result<LogBytes, String> {
    if text == "-1" { Ok(LogBytes::Never) } else { parse_size(text).map(LogBytes::Above) }
}

/// Parses the filter of `--log`. A single word must be a level, because `Targets` would take any
/// other word for a module, and log nothing else.
fn parse_levels(text: &str) -> Result<Targets, String> {
    let is_level = |word: &str| !word.is_empty() && word.parse::<LevelFilter>().is_ok();
    match text
        .split(',')
        .find(|part| !is_level(part.split_once('=').map_or(part, |(_, level)| level)))
    {
        Some(part) => {
            Err(format!("{part:?} has no level; write error, warn, info, debug or trace"))
        }
        None => text.parse().map_err(|error| format!("{error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster_error(text: &str) -> String {
        parse_cluster(text).unwrap_err()
    }

    #[test]
    fn the_command_line_definition_passes_the_assertions_of_clap() {
        definition(|flag| flag).debug_assert();
    }

    #[test]
    fn members_are_sorted_by_name() {
        let Cluster(members) = parse_cluster("n2=h:2,n10=h:10,n1=h:1").unwrap();
        assert_eq!(
            members.iter().map(|(name, _)| name.as_str()).collect::<Vec<_>>(),
            ["n1", "n10", "n2"]
        );
    }

    #[test]
    fn an_invalid_member_list_in_the_cluster_option_is_rejected_with_a_reason() {
        for (text, named) in [
            ("n1", "\"n1\""),
            ("n1=", "member n1"),
            ("n1=h", "\"h\""),
            ("n1=h:1,", "\"\""),
            ("=h:1", "empty"),
            ("n1=h:1,n1=h:2", "two members are named n1"),
            ("n1=h:1,n2=h:1", "n1 and n2 have the same address, h:1"),
            ("n/1=h:1", "\"n/1\""),
            ("-n=h:1", "\"-n\""),
            ("n1=0.0.0.0:1", "0.0.0.0:1"),
            ("n1=h:0", "h:0"),
        ] {
            assert!(cluster_error(text).contains(named), "{text}: {}", cluster_error(text));
        }
        let many: Vec<String> = (1..=MEMBERS_MAX + 1).map(|i| format!("n{i}=h:{i}")).collect();
        assert!(cluster_error(&many.join(",")).contains("33 members"));
    }

    #[test]
    fn sizes_and_durations_are_parsed_with_their_units() {
        assert_eq!(parse_size("64MiB"), Ok(64 << 20));
        assert_eq!(parse_log_bytes("-1"), Ok(LogBytes::Never));
        assert_eq!(parse_log_bytes("4KiB"), Ok(LogBytes::Above(4096)));
        assert_eq!(parse_tick("10ms"), Ok(Duration::from_millis(10)));
        assert!(parse_tick("10").unwrap_err().contains("10ms"));
        assert!(parse_tick("1us").is_err());
        assert!(parse_size("much").unwrap_err().contains("64MiB"));
    }

    #[test]
    fn a_log_filter_without_a_valid_level_is_rejected() {
        assert!(parse_levels("warn").is_ok() && parse_levels("info,kvnode::server=debug").is_ok());
        for wrong in ["verbose", "", "info,", "kvnode", "kvnode=loud", "a=b=info"] {
            assert!(parse_levels(wrong).unwrap_err().contains("debug or trace"), "{wrong}");
        }
    }
}
