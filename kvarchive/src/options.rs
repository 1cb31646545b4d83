//! The command line.

use std::ffi::OsString;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use clap::{ArgGroup, Args, Parser};
use raft::Index;
use wire::At;

use crate::keys::PublicKey;
use crate::target::Bucket;
use crate::time;

const EXAMPLES: &str = "Examples:
  kvarchive keygen archive.key
  kvarchive run s3://bucket/prod --recipient age1... --keep 7d \\
      --endpoints db1,db2,db3 --tls backup.pem
  kvarchive status s3://bucket/prod
  kvarchive changes s3://bucket/prod --key-file archive.key --prefix app/ --since 14:00
  kvarchive extract s3://bucket/prod --key-file archive.key --at 14:29:59 before.backup

A bucket is reached with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY and AWS_REGION, or with
AWS_PROFILE, and with AWS_ENDPOINT_URL if it is not Amazon's. az://CONTAINER/FOLDER is at Azure,
and gs://BUCKET/FOLDER at Google.

Exit codes: 0 done, 1 the archive lacks that state, is too old or is damaged, 2 wrong usage,
3 the target or the cluster has failed, 5 the cluster refuses, 7 the archive has a gap, 74 local
I/O error, 78 too little memory";

/// Saves a kvraft cluster continuously, and gives a backup of any moment
#[derive(Parser, Debug)]
#[command(name = "kvarchive", version, after_help = EXAMPLES, disable_help_subcommand = true)]
pub(crate) enum Command {
    /// Save a base and then the log of a cluster, until SIGTERM or SIGINT
    Run(Box<RunArgs>),
    /// Make sure that the archive has all writes up to now, and exit
    Save(Box<ArchiverArgs>),
    /// Delete the objects that only old times need. Needs no key
    Prune(PruneArgs),
    /// Show which times can be restored, and how old the archive is. Needs no key
    Status(StatusArgs),
    /// Replay the whole archive and check it. Needs as much memory as a node
    Verify(VerifyArgs),
    /// List the changes of keys and users with their positions, to find the moment of a mistake
    Changes(ChangesArgs),
    /// Write the state of one moment as a backup, for `kvnode restore` or `kvcli load`
    Extract(ExtractArgs),
    /// Write a new private key to a file, and print its public key
    Keygen(KeygenArgs),
    /// Tell `kvcli revert --archive` what a span of the log has changed
    #[command(hide = true)]
    Span(SpanArgs),
}

#[derive(Args, Debug)]
pub(crate) struct RunArgs {
    #[command(flatten)]
    pub(crate) archiver: ArchiverArgs,
    /// Delete what only older times need, such as 7d [default: keep everything]
    #[arg(long, env = "KVARCHIVE_KEEP", value_name = "TIME", value_parser = seconds_or_more)]
    pub(crate) keep: Option<Duration>,
    /// How often new entries are uploaded. So much can be lost with all machines
    #[arg(long, env = "KVARCHIVE_INTERVAL", value_name = "TIME", value_parser = interval)]
    #[arg(default_value = "4s")]
    pub(crate) interval: Duration,
    /// How often a new base is taken [default: 24h, or --keep if that is shorter]
    #[arg(long, env = "KVARCHIVE_BASE_INTERVAL", value_name = "TIME")]
    #[arg(value_parser = seconds_or_more)]
    pub(crate) base_interval: Option<Duration>,
    /// Serve metrics for Prometheus at this address, such as 127.0.0.1:7417
    #[arg(long, env = "KVARCHIVE_LISTEN_METRICS", value_name = "IP:PORT")]
    pub(crate) listen_metrics: Option<SocketAddr>,
}

// Which cluster to save, and where. A doc comment would replace the summary in `--help`.
#[derive(Args, Debug)]
#[command(group(ArgGroup::new("encryption").args(["recipient", "unencrypted"])))]
pub(crate) struct ArchiverArgs {
    /// A directory, or a bucket such as s3://BUCKET/FOLDER. Archivers and clusters may share it
    #[arg(env = "KVARCHIVE_TARGET", value_parser = target)]
    pub(crate) target: String,
    /// Encrypt for this public key from `kvarchive keygen`. Any one of several can decrypt
    #[arg(long, env = "KVARCHIVE_RECIPIENT", value_name = "KEY,...", value_delimiter = ',')]
    #[arg(hide_env_values = true)]
    pub(crate) recipient: Vec<PublicKey>,
    /// Do not encrypt. Every reader of the target then sees all values, even deleted ones
    #[arg(long, env = "KVARCHIVE_UNENCRYPTED")]
    pub(crate) unencrypted: bool,

    /// Some nodes of the cluster
    #[arg(long, env = "KVARCHIVE_ENDPOINTS", value_name = "HOST:PORT,...", value_delimiter = ',')]
    #[arg(value_parser = clerk::parse_endpoint, default_value = "127.0.0.1:7117")]
    pub(crate) endpoints: Vec<String>,
    /// Use TLS. FILE has the certificate of a user with the role `backup`, its key, and the CA of
    /// the nodes: `kvnode certs client` makes it
    #[arg(long, env = "KVARCHIVE_TLS", value_name = "FILE")]
    #[arg(conflicts_with_all = ["tls_ca", "tls_cert", "tls_key"])]
    pub(crate) tls: Option<PathBuf>,
    /// Instead of --tls: the CA of the nodes
    #[arg(long, env = "KVARCHIVE_TLS_CA", value_name = "FILE")]
    pub(crate) tls_ca: Option<PathBuf>,
    /// With --tls-ca: that user's certificate
    #[arg(long, env = "KVARCHIVE_TLS_CERT", value_name = "FILE")]
    #[arg(requires_all = ["tls_ca", "tls_key"])]
    pub(crate) tls_cert: Option<PathBuf>,
    /// The private key of --tls-cert
    #[arg(long, env = "KVARCHIVE_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub(crate) tls_key: Option<PathBuf>,
    /// That user's token, instead of a certificate
    #[arg(long, env = "KVARCHIVE_TOKEN_FILE", value_name = "FILE")]
    pub(crate) token_file: Option<PathBuf>,
}

// Which archive to read. A doc comment would replace the summary in `--help`.
#[derive(Args, Debug)]
pub(crate) struct Source {
    /// A directory, or a bucket such as s3://BUCKET/FOLDER
    #[arg(env = "KVARCHIVE_TARGET", value_parser = target)]
    pub(crate) target: String,
    /// The cluster, if the target has several: the beginning of its name in `kvarchive status`
    #[arg(long, value_name = "NAME")]
    pub(crate) cluster: Option<String>,
}

#[derive(Args, Debug)]
pub(crate) struct KeyFiles {
    /// The file with the private key. Repeat the option if the key was changed
    #[arg(long, env = "KVARCHIVE_KEY_FILE", value_name = "FILE")]
    pub(crate) key_file: Vec<PathBuf>,
}

// Only these commands read the variable. An outdated one must not choose what is restored.
#[derive(Args, Debug)]
#[command(mut_arg("cluster", |option| option.env("KVARCHIVE_CLUSTER")))]
pub(crate) struct StatusArgs {
    #[command(flatten)]
    pub(crate) source: Source,
    /// Exit with 1 if the latest time that can be restored is longer ago than this
    #[arg(long, env = "KVARCHIVE_MAX_AGE", value_name = "TIME", value_parser = seconds_or_more)]
    #[arg(default_value = "5m")]
    pub(crate) max_age: Duration,
    /// Print one JSON document
    #[arg(long)]
    pub(crate) json: bool,
}

#[derive(Args, Debug)]
pub(crate) struct VerifyArgs {
    #[command(flatten)]
    pub(crate) status: StatusArgs,
    #[command(flatten)]
    pub(crate) keys: KeyFiles,
    /// Write the outcome to this file, for the textfile collector of Prometheus's node exporter
    #[arg(long, value_name = "FILE")]
    pub(crate) metrics_file: Option<PathBuf>,
}

#[derive(Args, Debug)]
pub(crate) struct PruneArgs {
    #[command(flatten)]
    pub(crate) source: Source,
    /// How much time must remain restorable, such as 7d
    #[arg(long, env = "KVARCHIVE_KEEP", value_name = "TIME", value_parser = seconds_or_more)]
    pub(crate) keep: Duration,
    /// Only say what would be deleted
    #[arg(long)]
    pub(crate) dry_run: bool,
}

#[derive(Args, Debug)]
pub(crate) struct ChangesArgs {
    #[command(flatten)]
    pub(crate) source: Source,
    #[command(flatten)]
    pub(crate) keys: KeyFiles,
    /// List only the keys that begin with this [default: all]
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) prefix: Option<OsString>,
    /// List only the changes that this user has made
    #[arg(long, value_name = "NAME", value_parser = wire::parse_user_name)]
    pub(crate) user: Option<String>,
    /// Begin after this position, age or time [default: the beginning of the archive]
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub(crate) since: Option<Moment>,
    /// End with this position, age or time [default: the end of the archive]
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub(crate) until: Option<Moment>,
}

#[derive(Args, Debug)]
pub(crate) struct SpanArgs {
    #[command(flatten)]
    pub(crate) source: Source,
    #[command(flatten)]
    pub(crate) keys: KeyFiles,
    /// The beginning of the keys
    #[arg(long, allow_hyphen_values = true)]
    pub(crate) prefix: OsString,
    /// Take only the key that equals --prefix
    #[arg(long)]
    pub(crate) exact: bool,
    /// The start of the span
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub(crate) to: Moment,
    /// The end of the span
    #[arg(long, value_name = "WHEN", value_parser = moment)]
    pub(crate) until: Moment,
}

#[derive(Args, Debug)]
pub(crate) struct ExtractArgs {
    #[command(flatten)]
    pub(crate) source: Source,
    /// The new backup. Only this user can read it. `-`: standard output
    pub(crate) file: PathBuf,
    #[command(flatten)]
    pub(crate) keys: KeyFiles,
    /// A position such as 4711, an age such as 10m, or a time such as 14:29:59, which is local, or
    /// 2027-01-31T14:30:00Z
    #[arg(long, value_name = "WHEN", value_parser = moment, default_value = "latest")]
    pub(crate) at: Moment,
    /// Replace FILE if it exists
    #[arg(long)]
    pub(crate) force: bool,
}

#[derive(Args, Debug)]
pub(crate) struct KeygenArgs {
    /// The new file. Only this user can read it
    pub(crate) file: PathBuf,
}

/// The moment that `--at`, `--since` or `--until` names: the end of the archive, a log position, or
/// a wall-clock time.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Moment {
    Latest,
    Position(Index),
    WallMs(u64),
}

/// Checks the argument that names the archive's directory or bucket.
fn target(text: &str) -> Result<String, String> {
    Bucket::parse(text).map(|_| text.to_owned())
}

fn moment(text: &str) -> Result<Moment, cli::TimeError> {
    let at = At::parse(text, |text| match text.eq_ignore_ascii_case("latest") {
        true => Ok(At::Now),
        false => cli::parse_age_or_time(text, cli::local_zone().as_ref()),
    });
    Ok(match at? {
        At::Now => Moment::Latest,
        At::Position(position) => Moment::Position(Index(position)),
        At::WallMs(wall_ms) => Moment::WallMs(wall_ms),
        At::AgeMs(age_ms) => Moment::WallMs(time::now_ms().saturating_sub(age_ms)),
    })
}

fn seconds_or_more(text: &str) -> Result<Duration, String> {
    duration_between(text, "1s", "100y")
}

fn interval(text: &str) -> Result<Duration, String> {
    duration_between(text, "100ms", "1m")
}

fn duration_between(text: &str, least: &str, most: &str) -> Result<Duration, String> {
    let parse = |text| cli::parse_duration(text).map_err(|error| error.to_string());
    let duration = parse(text)?;
    if duration < parse(least)? || parse(most)? < duration {
        return Err(format!("choose a time from {least} to {most}"));
    }
    Ok(duration)
}
