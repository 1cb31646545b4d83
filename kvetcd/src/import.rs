//! `kvetcd import`: copies the keys and leases of a running etcd into the cluster.
//!
//! The import reads all of etcd's data into memory, as each node will have to hold it too, and
//! checks the kvraft cluster before its first write. It saves no progress: a repeated import
//! compares the cluster with etcd to find out what is left to do.

mod grpc; // calls to etcd
mod keys; // writes the keys with their revisions
mod leases; // grants the leases, and keeps them alive
mod p521; // the signatures of `etcd --auto-tls`
mod source; // what etcd has
mod target; // what the cluster has

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, bail, ensure};
use clap::Args;
use clerk::{AsyncClerk, ClerkError, Index, RangeRead, RejectedReason};
use wire::{ImportOp, ImportedRevisions, Op};

use self::leases::Keepers;
use self::source::Content;
use self::target::Comparison;
use crate::log;
use crate::options::{ClusterOptions, time, url};

const EXAMPLES: &str = "\
Keys keep their revisions and versions. Users and the history are not copied, and etcd is only read.
If the cluster has users, you must be an admin of all keys. After a failure, run the same command
again.

Examples:
  kvetcd import http://127.0.0.1:12379 --endpoints 127.0.0.1:7117

  kvetcd import https://etcd1:2379 --source-ca etcd-ca.crt --source-cert root.crt \\
      --source-key root.key --endpoints db1,db2,db3 --cluster-tls client-admin.pem

Exit codes: 0 the cluster has all of etcd's keys and leases, 1 refused or failed, 64 wrong usage,
70 internal error";

/// The interval between progress messages during a long step of the import.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(2);
/// The most bytes of a key that a message shows.
const KEY_SHOWN_MAX: usize = 100;
/// How far a cluster's revision must be above etcd's to show that it was restored. At 10,000 writes
/// a second, counting that far would take years.
const RESTORED_GAP: u64 = 1 << 40;
/// How many revisions after etcd's last one a watch may start from in a restored cluster. That has
/// skipped them, so none of its own clients can mean one.
const SKIPPED_REVISIONS: u64 = 1 << 32;

#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Options {
    /// The client URL of a member of etcd
    #[arg(value_name = "URL", value_parser = source_url)]
    source: String,
    /// For an https URL: the CA of etcd's certificate, or that certificate if it is self-signed
    #[arg(long, value_name = "FILE")]
    source_ca: Option<PathBuf>,
    /// The certificate to show to etcd
    #[arg(long, value_name = "FILE", requires_all = ["source_ca", "source_key"])]
    source_cert: Option<PathBuf>,
    /// The private key of --source-cert
    #[arg(long, value_name = "FILE", requires = "source_cert")]
    source_key: Option<PathBuf>,
    /// A user of etcd who may read all keys. The variable keeps the password out of `ps`
    #[arg(long, value_name = "NAME:PASSWORD", env = "KVETCD_SOURCE_USER", hide_env_values = true)]
    source_user: Option<String>,

    #[command(flatten)]
    cluster: ClusterOptions,
    /// Go on if the cluster has other keys. They stay, unless etcd has keys of the same names, but
    /// their history is dropped
    #[arg(long)]
    merge: bool,
    /// How long one request to either side may take
    #[arg(long, value_name = "TIME", value_parser = time, default_value = "30s")]
    timeout: Duration,
}

fn source_url(text: &str) -> Result<String> {
    ensure!(
        !Path::new(text).is_file(),
        "that is a file, but the import reads a running etcd. Restore a snapshot with `etcdutl \
         snapshot restore`, start etcd on the result, and give its URL"
    );
    url(text)
}

#[tokio::main(flavor = "current_thread")]
pub(crate) async fn run(options: &Options) -> Result<()> {
    let settings = options.cluster.clerk()?.with_timeout(options.timeout);
    let clerk = AsyncClerk::new(&options.cluster.endpoints, settings)?;
    let probe = clerk.range_page(RangeRead { limit: Some(0), ..RangeRead::default() });
    let revision = probe.await.context("cannot read the cluster")?.revision.0;
    let content = Content::read(options).await?;
    check_revision(revision, content.revision)?;
    keys::check_limits(&content)?;
    let before = Comparison::of(&clerk, &content).await?;
    before.check_leases()?;
    if let Some(key) = before.first_other.as_ref().filter(|_| !options.merge) {
        bail!(
            "the cluster has keys that etcd does not have, or has with other values, such as {}. \
             Nothing was changed. To keep the former and overwrite the latter, add --merge. If \
             they are all from an earlier import, remove them instead: kvcli delete --all",
            shown(key)
        );
    }

    let copy = async {
        let keepers = Keepers::start(&clerk, &content).await?;
        // Leases of an earlier import may have expired meanwhile, and taken their keys with them.
        let present = Comparison::of(&clerk, &content).await?;
        keys::write(&clerk, &present.missing).await?;

        log("comparing both sides");
        let after = Comparison::of(&clerk, &content).await?;
        if let Some(record) = after.missing.first() {
            bail!("{} has changed in the cluster: stop its clients", shown(&record.key));
        }
        content.confirm(options).await.with_context(|| options.source.clone())?;
        let revisions = imported_revisions(content.revision, &after);
        apply(&clerk, Op::Import(ImportOp::Finish(revisions))).await?;
        keepers.finish().await
    };
    copy.await.context("the import is incomplete, and can be repeated")?;
    let Content { revision, records, leases } = &content;
    let counts = format!("{} keys and {} leases", records.len(), leases.len());
    Ok(writeln!(std::io::stdout(), "the cluster has all {counts} of etcd's revision {revision}")?)
}

fn check_revision(target: u64, source: i64) -> Result<()> {
    ensure!(
        source.cast_unsigned() < target,
        "the cluster's revision, {target}, is not above etcd's, {source}, so clients would see \
         revisions go back. Nothing was changed. A restored cluster begins far above that:
  kvcli backup before-import.backup
then stop all nodes, and on one of them:
  kvnode restore --backup before-import.backup --data-dir NEW_DIR --new-cluster NAME=HOST:7217
Start that node, add the others as it tells you, and import again"
    );
    Ok(())
}

/// Returns the revisions from which etcd's clients can go on watching, given etcd's last revision
/// `source` and the comparison that has found all its keys in the cluster.
fn imported_revisions(source: i64, complete: &Comparison<'_>) -> ImportedRevisions {
    let Comparison { position, has_other_keys, .. } = *complete;
    let first = Index(source.cast_unsigned());
    let is_restored = RESTORED_GAP < position.0.saturating_sub(first.0);
    let last = if is_restored { Index(first.0 + SKIPPED_REVISIONS) } else { first };
    ImportedRevisions { first, last, position, has_other_keys }
}

/// Makes one write of the import, and fails unless it takes effect.
async fn apply(clerk: &AsyncClerk, op: Op<'_>) -> Result<()> {
    match clerk.execute(op.into()).await {
        Err(ClerkError::Rejected { reason: RejectedReason::Level }) => {
            bail!("the cluster's level is too low for an import: kvcli cluster pin-level none")
        }
        written => Ok(clerk::internal::effective(written?).map(drop)?),
    }
}

fn shown(key: &[u8]) -> String {
    key[..key.len().min(KEY_SHOWN_MAX)].escape_ascii().to_string()
}

/// Logs the progress of one step of the import, in plain lines that suit both a terminal and a log
/// file.
struct Progress {
    what: &'static str,
    shown: Instant,
}

impl Progress {
    fn begin(what: &'static str) -> Progress {
        Progress { what, shown: Instant::now() }
    }

    fn show(&mut self, done: usize, total: usize) {
        if done == total || PROGRESS_INTERVAL <= self.shown.elapsed() {
            self.shown = Instant::now();
            log(format_args!("{done} of {total} {}", self.what));
        }
    }
}
