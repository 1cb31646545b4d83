//! The command line as defined with clap. docs/reference/commands.md has what scripts may rely on.

mod cluster_args; // of `member` and `cluster`
mod key_args; // of writes, scans and watches
mod lease_args; // of leases and locks
pub(crate) mod local_node; // the node that the package runs on this machine
pub(crate) mod parse; // refuses options in place of values
pub(crate) mod settings; // the settings of a command
pub(crate) mod settings_files; // `kvcli.toml`
pub(crate) mod sources; // options, variables and files, and which of them wins
pub(crate) mod suggestions; // hints for commands of other tools
pub(crate) mod tls_files; // `--tls-ca`, `--token-file` and the like
mod when; // positions, ages and times

use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Args, CommandFactory as _, Parser, Subcommand, ValueEnum};
use clerk::ResumeToken;
use tls_files::TlsArgs;
pub(crate) use when::parse_at;
use wire::At;

pub(crate) use self::cluster_args::{ClusterCommand, MemberCommand, Pin};
pub(crate) use self::key_args::{DeleteArgs, Expected, RangeArgs, ScanArgs, WatchArgs, Write};
pub(crate) use self::lease_args::{LeaseArgs, LeaseCommand, LockArgs, parse_lease, parse_ttl};
use crate::commands::backups::BackupArgs;
use crate::commands::bench::BenchArgs;
use crate::commands::dump::DumpArgs;
use crate::commands::history::changes::HistoryArgs;
use crate::commands::history::diff::DiffArgs;
use crate::commands::history::revert::RevertArgs;
use crate::commands::load::LoadArgs;
use crate::commands::push::PushArgs;
use crate::commands::ttl::ExpireArgs;
use crate::commands::usage::UsageArgs;
use crate::commands::users::UserArgs;

const TEMPLATE: &str = "\
{about}

{usage-heading} {usage}

Data:
  put KEY VALUE        write a value (also: set)
  append KEY VALUE     add to the end of a value
  get KEY...           print a value, or several as of one moment
  delete KEY           remove a key (also: del, rm)
  cas KEY VALUE        write a value if the key is as expected
  incr KEY [N]         add to a number
  edit KEY             change a value in your editor
  ttl KEY              print the time until a key expires
  expire KEY TIME      let a key expire after a time, or never
  lease ...            manage leases, whose keys expire unless renewed
  lock NAME ...        run a command while holding a lock
  txn [FILE]           write several keys: all or nothing
  scan [PREFIX]        print keys and values in order (also: ls)
  du [PREFIX]          show which keys take the most memory
  watch [PREFIX]       report changes as they happen, or keep files equal to keys
  push DIR PREFIX      make keys equal to the files of a directory
  dump [PREFIX]        print keys and values, for load
  load [FILE]          write many keys and values
  backup FILE          save everything in a file, for `kvnode restore`

History:
  history KEY          print the changes of a key, or of a prefix
  diff [PREFIX]        compare keys with an earlier state
  revert KEY           undo the changes of a key, or of a prefix
  compact POSITION     drop the history before a position

Cluster:
  status               show the state of the cluster and its members
  doctor               find present and upcoming problems, and suggest fixes
  wait                 wait until the cluster serves requests
  member ...           list, add, promote, remove and replace members
  transfer-leader      make another member the leader
  cluster ...          show or set the level of the cluster and the size of its history
  user ...             manage users and their roles

Tools:
  bench                measure throughput, latency and failover time
  config show          print the settings in effect, and where each comes from
  shell                run one command per line, over one connection
  demo                 start three nodes, try them, kill the leader, clean up
  help [COMMAND]       describe a command and its options

Options:
{options}{after-help}
";

const AFTER_HELP: &str = "
VALUE is literal, but `-` means all bytes of standard input. In scripts: kvcli put --literal -- \
                          \"$key\" \"$value\"

Exit codes: 0 done; 1 no (missing key, lost cas, not healthy, no such member); 2 usage; 3 not \
                          done, safe to retry; 4 unknown, the write may have happened;
5 refused (another cluster, no permission); 6 rejected (too large, empty key); 7 changes that are \
                          no longer kept; 74 local I/O; 130 interrupted; 141 closed pipe.

Examples:
  kvcli put greeting hello
  kvcli --endpoints db1,db2,db3 status
  kvcli help put";

/// The version that `kvcli -V` prints, with the git commit if it is known.
static VERSION: LazyLock<String> = LazyLock::new(|| match option_env!("KVRAFT_COMMIT") {
    Some(commit) => format!("{} ({commit})", env!("CARGO_PKG_VERSION")),
    None => env!("CARGO_PKG_VERSION").into(),
});

/// Read and write the keys of a kvraft cluster, and manage it.
#[derive(Parser, Debug)]
#[command(
    name = "kvcli",
    version = VERSION.as_str(),
    help_template = TEMPLATE,
    after_help = AFTER_HELP
)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Command,
}

/// A placeholder argument, used to ask the parser what an ordinary word would mean at some place.
/// It cannot be confused with a real argument, because those have no zero bytes.
pub(crate) const PLACEHOLDER: &str = "\0";

#[derive(Args, Clone, Default, Debug)]
pub(crate) struct Global {
    /// Nodes to connect to; the other members are learned from the first that answers [env:
    /// KVCLI_ENDPOINTS] [default: 127.0.0.1:7117].
    #[arg(long, value_name = "HOST:PORT,...")]
    pub(crate) endpoints: Option<String>,
    /// The timeout of one request, including all retries: 300ms, 5s, 1m [env: KVCLI_TIMEOUT]
    /// [default: 5s, up to 30s if the cluster is slow; wait: 30s].
    #[arg(long, value_name = "TIME")]
    pub(crate) timeout: Option<String>,
    /// The output format [env: KVCLI_OUTPUT] [default: table on a terminal; else raw for get, plain
    /// for the others].
    #[arg(short, long, value_name = "MODE")]
    pub(crate) output: Option<String>,
    /// Every KEY is NAME/KEY in the cluster, and is printed without NAME/ [env: KVCLI_NAMESPACE].
    #[arg(long, value_name = "NAME")]
    pub(crate) namespace: Option<String>,
    #[command(flatten)]
    pub(crate) tls: TlsArgs,
    /// Read settings only from FILE; /dev/null has none. Options and variables override them [env:
    /// KVCLI_CONFIG] [default: ~/.config/kvcli.toml, then /etc/kvcli.toml].
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Settle the write, or continue the load, that printed this token. The write takes effect at
    /// most once. Run the command exactly as printed.
    #[arg(long, value_name = "TOKEN")]
    pub(crate) resume: Option<ResumeToken>,
}

impl Global {
    /// Returns the names of the options that were given.
    pub(crate) fn given(&self) -> impl Iterator<Item = &'static str> {
        let others = [("resume", self.resume.is_some()), ("config", self.config.is_some())];
        let others = others.into_iter().filter_map(|(name, is_given)| is_given.then_some(name));
        self.settings().map(|(name, _)| name).chain(others)
    }

    /// Returns the name and value of each given option that a settings file can also set.
    pub(crate) fn settings(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let options = [
            ("endpoints", &self.endpoints),
            ("timeout", &self.timeout),
            ("output", &self.output),
            ("namespace", &self.namespace),
        ];
        let given = options.into_iter().filter_map(|(name, text)| Some((name, text.as_ref()?)));
        given.chain(self.tls.given())
    }
}

/// Returns whether a command uses this option of `Global`.
pub(crate) fn uses(command: &str, option: &str) -> bool {
    match option {
        "resume" => {
            ["cas", "txn", "lease", "load"].contains(&command)
                || wire::Write::kinds().iter().any(|write| write.traits().name == command)
        }
        "namespace" => ![
            "backup",
            "compact",
            "lease",
            "status",
            "doctor",
            "wait",
            "member",
            "transfer-leader",
            "cluster",
            "user",
            "demo",
        ]
        .contains(&command),
        _ => command != "demo", // it starts its own cluster
    }
}

/// Returns the clap definition of the command line. Each command gets only the global options that
/// it uses, so its help shows no others.
pub(crate) fn definition() -> clap::Command {
    let all = Cli::command();
    let options: Vec<clap::Arg> = all.get_arguments().cloned().collect();
    all.mut_subcommands(|command| {
        let name = command.get_name().to_owned();
        let used = options.iter().filter(|option| uses(&name, option.get_id().as_str()));
        // The high display order lists them after the command's own options.
        command.args(used.map(|option| option.clone().global(true).display_order(900)))
    })
}

#[derive(Subcommand, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub(crate) enum Command {
    /// Write VALUE under KEY, and wait until a majority has it on disk. Exits 4 if the outcome is
    /// unknown.
    #[command(
        visible_alias = "set",
        after_help = "Examples:\n  kvcli put greeting hello\n  kvcli put --ttl 10m session/17 - < \
                      session.json"
    )]
    Put {
        #[command(flatten)]
        lease: LeaseArgs,
        #[command(flatten)]
        write: Write,
    },
    /// Append VALUE to the value of KEY (a missing key is an empty value), and wait until a
    /// majority has it on disk.
    #[command(
        after_help = "Examples:\n  kvcli append log 'one more line'\n  date | kvcli append log -"
    )]
    Append(Write),
    /// Print the value of KEY, including the effect of every write that has finished. Waits for a
    /// majority. Exits 1 if there is no such key.
    ///
    /// Several keys are printed with their values, as they all were at one point in time.
    #[command(after_help = "Examples:\n  kvcli get greeting\n  kvcli get -o json alice bob")]
    Get {
        /// Any bytes, at most 64 KiB. Several: at most 1024, with 2 MiB of values.
        #[arg(value_name = "KEY", required = true)]
        keys: Vec<OsString>,
        /// Read from any node without waiting for a majority. The data may be stale; its age is
        /// printed on standard error.
        #[arg(long)]
        stale: bool,
        /// Read the past: a position, an age such as 10m, or a time such as 14:30.
        /// Exits 7 if it is no longer kept.
        #[arg(long, value_name = "WHEN", value_parser = parse_at)]
        at: Option<At>,
    },
    /// Remove KEY, or all keys that begin with PREFIX, and wait until a majority has that on disk.
    /// Exits 1 if KEY is not as --expect or --version says.
    #[command(visible_aliases = ["del", "rm"], after_help = "Examples:\n  kvcli delete --must-exist greeting || echo 'it was not there'\n  kvcli delete --prefix session/ --dry-run")]
    Delete(DeleteArgs),
    /// Write VALUE under KEY if the key is as expected, and wait until a majority has it on disk.
    /// Exits 1 if it is not: nothing is changed.
    #[command(after_help = "Examples:\n  kvcli cas --absent lock \"$HOSTNAME\"\n  kvcli cas \
                            counter --expect 41 42")]
    Cas {
        #[command(flatten)]
        expected: Expected,
        #[command(flatten)]
        lease: LeaseArgs,
        #[command(flatten)]
        write: Write,
    },
    /// Add N to the number that KEY holds, wait until a majority has it on disk, and print the sum.
    /// Exits 1 if the value is not a number.
    #[command(after_help = "Examples:\n  kvcli incr stock -3\n  kvcli incr --ttl 1m hits/alice")]
    Incr {
        /// Any bytes, at most 64 KiB. A missing key is 0.
        key: OsString,
        /// From -2^63 to 2^63-1, as is the sum.
        #[arg(value_name = "N", default_value_t = 1, allow_negative_numbers = true)]
        amount: i64,
        /// Delete KEY after this time, unless it expires already. So later increments do not extend
        /// the time.
        #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
        ttl: Option<Duration>,
    },
    /// Open the value of KEY in the editor that VISUAL or EDITOR names, and save it unless the key
    /// has changed meanwhile. Then it exits 1, and says where your edit is.
    #[command(
        after_help = "Examples:\n  kvcli edit app/config.json\n  EDITOR='code --wait' kvcli \
                            edit app/motd"
    )]
    Edit {
        /// Any bytes, at most 64 KiB. A missing key is created.
        key: OsString,
    },
    /// Print the time until KEY expires, or `never`. Waits for a majority. Exits 1 if there is no
    /// such key.
    #[command(after_help = "Examples:\n  kvcli ttl session/17\n  kvcli ttl -o json session/17")]
    Ttl {
        /// Any bytes, at most 64 KiB.
        key: OsString,
    },
    /// Let KEY expire after TIME, and wait until a majority has that on disk. Exits 1 if there is
    /// no such key.
    ///
    /// KEY keeps its value, and leaves its present lease. The other keys of that lease are not
    /// affected.
    #[command(after_help = "Examples:\n  kvcli expire session/17 10m\n  kvcli expire motd never")]
    Expire(ExpireArgs),
    /// Grant, renew, end and list leases. Keys that are written with a lease are deleted when it
    /// ends.
    ///
    /// A lease ends when its TTL has passed since it was granted or last renewed, never earlier.
    /// Time in which the cluster has no leader does not count.
    #[command(
        after_help = "Examples:\n  lease=$(kvcli lease grant 10s) && kvcli put --lease $lease \
                      web/$HOSTNAME up\n  kvcli lease keep $lease --every 3s",
        subcommand_required = true
    )]
    Lease {
        #[command(subcommand)]
        command: LeaseCommand,
    },
    /// Run COMMAND while holding the lock NAME, and exit with its exit code. If the lock is lost
    /// meanwhile, the exit code is never 0.
    ///
    /// COMMAND follows `--`. All its processes are stopped before another client can get the lock,
    /// even if kvcli is killed. KV_LOCK_TOKEN is set for COMMAND: a transaction with
    /// `check-lock NAME TOKEN` changes nothing once the lock has been lost. Without COMMAND it
    /// prints the token and holds the lock until Ctrl-C, or until its parent process ends.
    #[command(after_help = "Examples:\n  kvcli lock backup -- ./backup.sh\n  kvcli lock --list")]
    Lock(LockArgs),
    /// Write several keys atomically if all checks hold. Waits until a majority has it on disk.
    /// Exits 1 if a check fails.
    ///
    /// A line of FILE is `check KEY CONDITION`, `check-lock NAME TOKEN`,
    /// `put KEY VALUE [ttl TIME | lease ID]`, `append KEY VALUE`, `delete KEY` or `incr KEY [N]`,
    /// its words quoted as in a shell. CONDITION is `absent`, `exists`, `version N`, `value V` or
    /// `unchanged-since POSITION`. FILE may also be a JSON document, as for `POST /txn`, which can
    /// have reads and an `else` list too.
    #[command(after_help = "Examples:\n  kvcli txn transfer.txt\n  printf 'check alice \
                            exists\\nincr alice -5\\nincr bob 5\\n' | kvcli txn")]
    Txn {
        /// Left out, or `-`: standard input.
        file: Option<PathBuf>,
    },
    /// Print keys and values in byte order, as of one point in time. Waits for a majority first.
    #[command(
        visible_alias = "ls",
        after_help = "Examples:\n  kvcli ls --shallow user/\n  kvcli scan --keys-only --from a \
                      --to b --limit 10"
    )]
    Scan(ScanArgs),
    /// Show which keys take the most memory, grouped by the next part of their names. Waits for a
    /// majority, and then reads all these keys and values.
    #[command(after_help = "Examples:\n  kvcli du\n  kvcli du sessions/ --limit 5")]
    Du(UsageArgs),
    /// Print every change of keys as it happens, in order and without gaps, until Ctrl-C. Then
    /// print the position to resume from.
    ///
    /// A line is the event (put, append, delete, expire), the key, and its new value or what was
    /// appended.
    #[command(after_help = "Examples:\n  kvcli watch config/ -o json\n  kvcli watch config/ \
                            --into /etc/app --exec 'systemctl reload app'")]
    Watch(WatchArgs),
    /// Make the keys that begin with PREFIX equal to the files in DIR. Shows the changes, and asks
    /// first. With --dry-run, exits 1 if anything differs.
    ///
    /// A push overwrites no key that has changed since it looked, and exits 1 instead. Up to 1024
    /// keys and 1.5 MiB are written atomically. A larger push says so first, and a second run
    /// finishes it after an interruption.
    #[command(after_help = "Examples:\n  kvcli push config app/ --dry-run\n  kvcli push config \
                            app/ --delete --yes")]
    Push(PushArgs),
    /// Print keys and values in byte order, as they all were at one point in time, in lines
    /// that `load` reads. Waits for a majority first.
    ///
    /// A line is the key, a tab, and the value; or a JSON document if the key has a lease, or that
    /// line could be misread. A dump that breaks off ends with a line that `load` refuses. On a
    /// terminal: as scan.
    #[command(
        after_help = "Examples:\n  kvcli dump > all.tsv\n  kvcli dump app/ -o jsonl | jq .key"
    )]
    Dump(DumpArgs),
    /// Write the keys and values of FILE, and wait until a majority has them all on disk.
    ///
    /// FILE has lines with a key, a tab and a value, or JSON lines as in a dump. It may also be
    /// CSV, a `.env` file, JSON, YAML, a backup, or an export of etcd, Consul or Redis. A regular
    /// file is checked in full before the first write. Lines with the same key keep their order. If
    /// the load ends early, it prints the line to continue with; in the other formats, each key
    /// counts as a line.
    #[command(after_help = "Examples:\n  kvcli load monday.backup --prefix app/\n  kvcli \
                            --endpoints old dump | kvcli --endpoints new load")]
    Load(LoadArgs),
    /// Save all keys, users and leases in FILE, as they all were at one point in time.
    /// `kvnode restore` makes a new cluster from it.
    ///
    /// FILE gets its name when it is complete and on disk. It has checksums:
    /// `kvcli backup verify FILE` finds damage.
    #[command(after_help = "Examples:\n  kvcli backup \"kvraft-$(date +%F).backup\"\n  kvcli \
                            backup verify kvraft-2027-01-31.backup")]
    Backup(BackupArgs),
    /// Print the changes of KEY that are kept, the oldest first. Exits 1 if it did not exist in
    /// that time.
    ///
    /// A line has the position, the time, the event, the version, and the new value or what was
    /// appended, and the user if there is one. `exists` is the key at the beginning of the history.
    #[command(after_help = "Examples:\n  kvcli history app/port\n  kvcli history --prefix app/")]
    History(HistoryArgs),
    /// Print the keys whose value or lease differs from an earlier state. Exits 7 if that is no
    /// longer kept.
    #[command(
        after_help = "Examples:\n  kvcli diff app/ --at 10m\n  kvcli diff --at 4710 --until 4711"
    )]
    Diff(DiffArgs),
    /// Make KEY, or all keys that begin with PREFIX, as they were earlier. Shows the changes, and
    /// asks first.
    ///
    /// A revert is a new write. It overwrites no key that has changed since it looked, and exits 1
    /// instead. Up to 1024 keys and 1.5 MiB are reverted atomically. A larger revert says so first,
    /// and can be continued after an interruption.
    #[command(after_help = "Examples:\n  kvcli revert app/port --to 10m\n  kvcli revert --prefix \
                            app/ --to 4710 --dry-run")]
    Revert(RevertArgs),
    /// Drop the history before a position, so that no client can read older values. This cannot be
    /// undone.
    ///
    /// The history limits its own size. Use this command to hide a value, such as a leaked secret.
    #[command(after_help = "Examples:\n  kvcli compact 4711\n  kvcli delete app/password && \
                            kvcli compact now")]
    Compact {
        /// The oldest state that stays readable: a position, an age such as 1h, a time, or `now`.
        #[arg(value_name = "POSITION", value_parser = parse_at)]
        oldest: At,
    },
    /// Show the status of every member. Exits 0 if the cluster is healthy, 1 if it is not, and 3 if
    /// no node answers.
    #[command(
        after_help = "Examples:\n  kvcli status --watch\n  kvcli status -o json | jq -r .verdict"
    )]
    Status {
        /// Repeat every second, until Ctrl-C (130).
        #[arg(long)]
        watch: bool,
    },
    /// Find what is wrong with the members, their disks, clocks and settings, and print what to do.
    /// Takes two seconds. Exits 0 if it finds nothing, else 1.
    #[command(after_help = "Examples:\n  kvcli doctor\n  kvcli doctor -o jsonl | jq -r .finding")]
    Doctor,
    /// Show the settings of kvcli. Needs no cluster.
    #[command(
        after_help = "Examples:\n  kvcli config show\n  kvcli --config test.toml config show"
    )]
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Wait until a leader serves. Exits 3 if none does within the timeout (30s).
    #[command(after_help = "Examples:\n  kvcli wait\n  kvcli wait --all --timeout 2m")]
    Wait {
        /// Also wait until every member answers and has caught up.
        #[arg(long)]
        all: bool,
    },
    /// List and change the members of the cluster. Writes and reads continue meanwhile.
    #[command(
        after_help = "Examples:\n  kvcli member add n4=10.0.0.4:7217\n  kvcli member replace n3 \
                      n3=10.0.0.9:7217",
        subcommand_required = true
    )]
    Member {
        #[command(subcommand)]
        command: MemberCommand,
    },
    /// Transfer leadership to NAME, or to a voter that the leader chooses. Writes and reads wait a
    /// few milliseconds.
    #[command(after_help = "Examples:\n  kvcli transfer-leader\n  kvcli transfer-leader n2")]
    TransferLeader {
        /// The next leader.
        name: Option<String>,
    },
    /// Show and pin the level of the cluster: which operations and formats its members may use.
    /// Show and set the size of its history.
    #[command(
        after_help = "Examples:\n  kvcli cluster level\n  kvcli cluster history 256MiB",
        subcommand_required = true
    )]
    Cluster {
        #[command(subcommand)]
        command: ClusterCommand,
    },
    /// Manage users and their roles
    ///
    /// A user is identified by its token, or by a certificate with the same name. Its roles apply
    /// as soon as it has one. Until there is an admin of all keys, all other clients have full
    /// access.
    #[command(
        after_help = "Examples:\n  kvcli user grant app write app/\n  kvcli user token app \
                      app.token",
        subcommand_required = true
    )]
    User(UserArgs),
    /// Measure the cluster: many clients on one thread, each sending its next request when the last
    /// one has finished. Exits 1 on any error.
    #[command(after_help = "Examples:\n  kvcli bench --op get --clients 256\n  kvcli bench \
                            --clients 16 --failover --seconds 30 --json")]
    Bench(BenchArgs),
    /// Read commands from standard input, one per line, without the name of the program; one
    /// connection serves them all.
    ///
    /// On a terminal with history and completion. Otherwise it stops at the first command that
    /// exits with more than 1, and exits with that code.
    #[command(after_help = "Examples:\n  kvcli shell\n  kvcli shell < commands.txt")]
    Shell,
    /// Start three nodes on this machine, try them, kill the leader while clients write, and clean
    /// up. Needs no root and no fixed port.
    #[command(after_help = "Examples:\n  kvcli demo\n  kvcli demo --keep ./cluster")]
    Demo(DemoArgs),
}

#[derive(Args, Debug)]
pub(crate) struct DemoArgs {
    /// Keep the cluster's data in DIR, which must be empty or not exist yet, and print how to start
    /// it again.
    #[arg(long, value_name = "DIR")]
    pub(crate) keep: Option<PathBuf>,
    /// Also start kvetcd, the gateway for etcd's clients, and print how to reach it.
    #[arg(long)]
    pub(crate) etcd: bool,
}

/// Formats a duration without spaces, such as `1m30s`, so that it is a single argument.
pub(crate) fn compact_duration(time: Duration) -> String {
    humantime::format_duration(time).to_string().replace(' ', "")
}

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum)]
pub(crate) enum Mode {
    /// Aligned, for people.
    Table,
    /// Tab-separated, no header, control bytes escaped.
    Plain,
    /// Value bytes only.
    Raw,
    /// One JSON document; errors too, on stderr.
    Json,
    /// One JSON document per line; errors too, on stderr.
    Jsonl,
}

#[derive(Subcommand, Debug)]
pub(crate) enum ConfigCommand {
    /// Print each setting in effect, and the option, variable or line of a file that it comes from.
    Show,
}

impl Command {
    /// Returns the name of the command as it is typed.
    pub(crate) fn name(&self) -> &'static str {
        self.into()
    }

    /// Returns whether the command supports this output mode. Checked before the command runs.
    pub(crate) fn takes(&self, mode: Mode) -> bool {
        match (self, mode) {
            (Command::Get { keys, .. }, Mode::Raw) => keys.len() == 1,
            (Command::Get { .. } | Command::Shell, _) => true,
            (_, Mode::Raw) => false, // only a single value can be raw
            _ => true,
        }
    }

    /// Returns whether the command reads its value or its lines from standard input.
    pub(crate) fn reads_stdin(&self) -> bool {
        match self {
            Command::Load(args) => args.reads_stdin(),
            Command::Edit { .. } => true, // the editor does
            Command::Txn { file } => file.as_ref().is_none_or(|file| file.as_os_str() == "-"),
            _ => self.write().is_some_and(Write::reads_stdin),
        }
    }

    /// Returns the key and the value, if the command writes one.
    pub(crate) fn write(&self) -> Option<&Write> {
        match self {
            Command::Put { write, .. } | Command::Append(write) | Command::Cas { write, .. } => {
                Some(write)
            }
            _ => None,
        }
    }
}

/// Parses a duration such as `300ms`, `5s` or `1m 30s`. Fails with a message if it is malformed or
/// zero.
pub(crate) fn parse_timeout(text: &str) -> Result<Duration, String> {
    match cli::parse_duration(text) {
        Ok(timeout) if timeout.is_zero() => {
            Err(format!("{text:?} is not a valid timeout (expected 300ms, 5s, 1m)"))
        }
        Ok(timeout) => Ok(timeout),
        Err(error) => Err(format!("{text:?} is not a duration: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_passes_the_assertions_of_clap() {
        definition().debug_assert();
    }

    #[test]
    fn every_command_is_in_a_group_of_the_help_and_has_two_examples() {
        for command in Cli::command().get_subcommands() {
            let listed = TEMPLATE
                .lines()
                .filter(|line| line.trim_start().split(' ').next() == Some(command.get_name()))
                .count();
            assert_eq!(listed, 1, "{} in the help", command.get_name());
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            assert_eq!(examples.matches("\n  ").count(), 2, "examples of {}", command.get_name());
        }
    }

    #[test]
    fn every_write_operation_has_a_subcommand() {
        for write in wire::Write::kinds() {
            let name = write.traits().name;
            assert!(Cli::command().find_subcommand(name).is_some(), "`Command` lacks {name}");

            if write.traits().value.is_some() {
                let command = Cli::try_parse_from(["kvcli", name, "1", "2"]).map(|cli| cli.command);
                assert!(command.iter().all(|it| it.write().is_some()), "`write` lacks {name}");
            }
        }
    }

    #[test]
    fn a_timeout_without_a_unit_or_of_zero_is_rejected() {
        assert_eq!(parse_timeout("300ms"), Ok(Duration::from_millis(300)));
        assert_eq!(parse_timeout("1m 30s"), Ok(Duration::from_secs(90)));
        for text in ["", "5", "0s", "-1s", "five"] {
            assert!(parse_timeout(text).unwrap_err().contains(&format!("{text:?}")), "{text}");
        }
    }
}
