//! `kvarchive run`: saves a cluster's log and bases continuously. It uses three threads, so that a
//! slow node or bucket in one job does not hold up the others.
//!
//! The *follower* reads the log, and packs the new entries into an object every few seconds. The
//! *uploader* writes those objects to the archive, in order. The *keeper* takes bases and prunes.

mod base_reader; // reads a base from a node
mod collector; // gathers pages of the log into objects, and judges their times
mod follower; // reads the log
mod keeper; // takes bases, and prunes
mod metrics; // what Prometheus reads
mod steady_clock; // the time by which old objects are pruned
mod trouble; // logs a lasting failure
mod uploader; // writes the log objects

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use bytesize::ByteSize;
use clerk::internal::{Driver, requests};
use clerk::{ClerkError, Reason, RefusedReason, Tried};
use follower::Follower;
use parking_lot::Mutex;
use raft::Index;
use steady_clock::SteadyClock;
use tokio::runtime::Runtime;
use tokio::signal::unix::{SignalKind, signal};
use trouble::Trouble;

use crate::catalog::timeline::Timeline;
use crate::failure::{Exit, Failure};
use crate::keys::Encryption;
use crate::limits::{MEMORY_BYTES_MIN, POLL_INTERVAL, RETRY_PAUSE, STOP_WAIT, queue_bytes};
use crate::log;
use crate::name::Cluster;
use crate::options::RunArgs;
use crate::target::{ROLLED_BACK_FILE, Target};

/// Whether SIGTERM or SIGINT has arrived.
static MUST_STOP: AtomicBool = AtomicBool::new(false);

/// What the threads of an archiver share.
struct Archiver {
    cluster: Cluster,
    target: Target,
    encryption: Encryption,
    /// The retention period (`--keep`), or `None` if nothing is ever pruned.
    keep: Option<Duration>,
    /// The limit of `State::queued_bytes`.
    queue_bytes_max: u64,
    /// The current addresses of the nodes, as learnt while reading the log. Bases are read from
    /// these, because the nodes named by `--endpoints` may be gone.
    addresses: Mutex<Vec<String>>,
    state: Arc<Mutex<State>>,
}

/// The progress of a running archiver, which its threads update and its metrics show.
#[derive(Clone, Copy, Default)]
struct State {
    /// Whether the cluster answers, and has shown that its log continues the archive.
    is_following: bool,
    /// The last log position that has been read from the cluster.
    read_position: Index,
    /// The position that must be restorable, or else a new base is taken. It is the last uploaded
    /// position or, if that is higher, the one at which reading began or resumed after a gap.
    needed_position: Index,
    /// The clock by which pruning judges the age of objects. It is `None` without `--keep`, and
    /// until the nodes and this machine have agreed on a time.
    clock: Option<SteadyClock>,
    /// The time in the name of the last uploaded log object, not counting objects without a time.
    uploaded_ms: u64,
    /// Whether the archive is known to have a base from which the newest uploaded entries can be
    /// restored. A gap resets it.
    has_base: bool,
    /// The latest time that can be restored, as far as this archiver knows.
    restorable_ms: u64,
    /// The total size of the log objects that are not uploaded yet.
    queued_bytes: u64,
    gap_count: u64,
    failure_count: u64,
}

impl State {
    /// Sets `restorable_ms` to the time of the last upload, provided that there is a usable base.
    fn update_restorable(&mut self) {
        if self.has_base {
            self.restorable_ms = self.uploaded_ms;
        }
    }
}

pub(crate) fn run(args: &RunArgs) -> Result<(), Failure> {
    if args.recipient.is_empty() && !args.unencrypted {
        return Err(Exit::Usage.with_message(
            "an archive keeps every value, even deleted ones. Encrypt it with --recipient KEY, \
             which `kvarchive keygen FILE` prints, or decline that with --unencrypted",
        ));
    }
    let queue_bytes_max = queue_bytes(memory_bytes()?);
    let encryption = Encryption::new(&args.recipient)?;
    let tls = load_tls(args)?;
    let target = Target::create(&args.target)?;
    if let Some(tls) = &tls {
        target.runtime.spawn(warn_before_expiry(tls.clone()));
    }
    let options = clerk::Options::default().with_tls(tls).with_token_file(args.token_file.clone());
    let state: Arc<Mutex<State>> = Arc::default();
    if let Some(address) = args.listen_metrics {
        metrics::serve(address, target.runtime, Arc::clone(&state))?;
    }
    // A wrong target is reported at once, even if the cluster is down.
    target.clusters()?;
    let (cluster, position) = find_cluster(&args.endpoints, &options)?;
    if target.is_marked_rolled_back(cluster)? {
        return Err(rolled_back(cluster));
    }
    let catalog = target.recent_catalog(cluster, encryption.tag)?;
    let end = catalog
        .log
        .iter()
        .map(|object| object.name)
        .max_by_key(|name| (name.last, name.fingerprint));
    let end_ms = Timeline::of(&catalog).end_ms().unwrap_or(0);
    *state.lock() = State { uploaded_ms: end_ms, restorable_ms: end_ms, ..State::default() };
    drop(catalog);
    if end.is_some_and(|end| end.key != encryption.tag) {
        log("warning: the newest objects have another --recipient, or are encrypted differently. \
             Unless you are changing the key, give all archivers the same one");
    }
    log(format_args!(
        "saving cluster {cluster} to {}, after position {}",
        target.shown,
        end.map_or(position, |end| end.last).0
    ));

    // Until here a signal may end the process at once, because nothing is unsaved.
    catch_signals(target.runtime)?;
    let options = options.with_cluster_id(cluster.id).with_origin(cluster.origin);
    let addresses = Mutex::new(args.endpoints.clone());
    let keep = args.keep;
    let archiver =
        Arc::new(Archiver { cluster, target, encryption, keep, queue_bytes_max, addresses, state });
    let (queue, queued) = mpsc::channel();
    let driver = new_driver(&args.endpoints, &options)?;
    let follower = Follower::new(&archiver, driver, queue, end, position, args.interval);
    let keeper = keeper::Keeper::new(Arc::clone(&archiver), args, options);
    let for_uploader = Arc::clone(&archiver);
    spawn("uploader", move || uploader::run(&for_uploader, &queued))?;
    spawn("keeper", move || keeper.run())?;
    let followed = follower.run();
    let flushed = wait_for_uploads(&archiver);
    followed.and(flushed)
}

/// Returns the memory that this process may use. Fails if that is less than an archiver needs.
fn memory_bytes() -> Result<u64, Failure> {
    match cli::memory_limit() {
        Some((bytes, source)) if bytes < MEMORY_BYTES_MIN => {
            Err(Exit::Config.with_message(format!(
                "an archiver needs {} of memory, but {source} is {}",
                ByteSize(MEMORY_BYTES_MIN),
                ByteSize(bytes)
            )))
        }
        Some((bytes, _)) => Ok(bytes),
        None => Ok(u64::MAX),
    }
}

/// Installs handlers for SIGTERM and SIGINT that set `MUST_STOP`. SIGHUP is left alone, so that
/// `nohup` works.
fn catch_signals(runtime: &Runtime) -> Result<(), Failure> {
    let _entered = runtime.enter();
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let mut signals = signal(kind)
            .map_err(|error| Exit::Local.with_message(format!("cannot handle signals: {error}")))?;
        runtime.spawn(async move {
            signals.recv().await;
            MUST_STOP.store(true, Ordering::Relaxed);
        });
    }
    Ok(())
}

fn must_stop() -> bool {
    MUST_STOP.load(Ordering::Relaxed)
}

/// Sleeps for a time between two attempts or polls.
fn pause(time: Duration) {
    // sleeps because neither the nodes nor the target announce that they have something new
    std::thread::sleep(time);
}

fn spawn(name: &str, work: impl FnOnce() + Send + 'static) -> Result<(), Failure> {
    let spawned = std::thread::Builder::new().name(name.to_owned()).spawn(work);
    spawned
        .map(drop)
        .map_err(|error| Exit::Local.with_message(format!("cannot start a thread: {error}")))
}

fn load_tls(args: &RunArgs) -> Result<Option<tls::Client>, Failure> {
    let [ca, cert, key] = [&args.tls_ca, &args.tls_cert, &args.tls_key]
        .map(|file| file.as_deref().or(args.tls.as_deref()));
    let tls = ca.map(|ca| tls::Client::load(ca, cert.zip(key))).transpose();
    tls.map_err(|error| Exit::Usage.with_message(error.to_string()))
}

/// Logs a warning now and once a day, as long as the archiver's certificate expires soon.
async fn warn_before_expiry(tls: tls::Client) {
    let mut days = tokio::time::interval(Duration::from_hours(24));
    loop {
        days.tick().await;
        if let Some(warning) = tls.expiry_warning() {
            log(format_args!("warning: {warning}"));
        }
    }
}

fn new_driver(endpoints: &[String], options: &clerk::Options) -> Result<Driver, Failure> {
    Driver::new(endpoints, options.clone())
        .map_err(|error| Exit::Local.with_message(error.to_string()))
}

/// Waits until the cluster answers, and returns its identity and its present position.
fn find_cluster(
    endpoints: &[String],
    options: &clerk::Options,
) -> Result<(Cluster, Index), Failure> {
    let mut trouble = Trouble::new("the cluster answers");
    loop {
        // A client that has met a cluster before it had formed does not know its origin.
        let mut driver = new_driver(endpoints, options)?;
        match (driver.execute(requests::log(None)), driver.cluster_id().zip(driver.origin())) {
            (Ok(page), Some((id, origin))) => return Ok((Cluster { id, origin }, page.position)),
            (Ok(_), None) => {}
            (Err(error), _) => {
                fail_if_refused(&error)?;
                trouble.failed(format_args!("waiting for the cluster: {error}"));
            }
        }
        pause(RETRY_PAUSE);
    }
}

/// Fails if `error` means that the cluster will go on refusing this process.
fn fail_if_refused(error: &ClerkError) -> Result<(), Failure> {
    let message = match error {
        ClerkError::Denied { message } => format!("only an admin can read the log: {message}"),
        ClerkError::Refused { endpoints, .. } if endpoints.iter().any(is_of_other_cluster) => {
            format!(
                "{error}. If the cluster was restored or founded again, start the archiver again: \
                 it then writes to a new folder"
            )
        }
        ClerkError::Refused { .. } => error.to_string(),
        _ => return Ok(()),
    };
    Err(Exit::Refused.with_message(message))
}

/// Returns the error for a cluster that has lost log entries which its archive holds, probably
/// because the disks of all nodes were rolled back.
fn rolled_back(cluster: Cluster) -> Failure {
    Exit::Refused.with_message(format!(
        "the disks of all nodes were probably put back to an earlier state. The archive is \
         unchanged, and has the newer data. To save this cluster too, choose another target. If the \
         newer disks are in use again, delete {cluster}/{ROLLED_BACK_FILE} in the target"
    ))
}

fn is_of_other_cluster(tried: &Tried) -> bool {
    matches!(tried.reason, Reason::Refused { reason: RefusedReason::WrongCluster, .. })
}

/// Waits until all queued log objects are uploaded. They may be the only copy of the last writes,
/// so it gives up only after SIGTERM or SIGINT and a further `STOP_WAIT`.
fn wait_for_uploads(archiver: &Archiver) -> Result<(), Failure> {
    let mut deadline = None;
    loop {
        let state = *archiver.state.lock();
        if state.queued_bytes == 0 {
            log(format_args!("stopped at position {}", state.read_position.0));
            return Ok(());
        }
        if must_stop() && *deadline.get_or_insert(Instant::now() + STOP_WAIT) < Instant::now() {
            return Err(Exit::Target.with_message(format!(
                "stopped, although the target has not taken the entries up to position {}. The \
                 next start reads them again, if the nodes still have them",
                state.read_position.0
            )));
        }
        pause(POLL_INTERVAL / 10);
    }
}
