//! `kvarchive run` and `save`, which save a cluster's log and bases.
//!
//! The *follower* reads the log, and packs the new entries into objects. The *uploader* writes
//! those objects to the archive, in order. The *keeper* takes bases and prunes. The *reporter*
//! tells the cluster how far the archive reaches. `run` gives each a thread, so that a slow node or
//! bucket in one job does not hold up the others. `save` lets them take turns, and gives up where
//! `run` would try again.

mod base_reader; // reads a base from a node
mod collector; // gathers pages of the log into objects, and judges their times
mod connection; // reaches the cluster
mod follower; // reads the log
mod keeper; // takes bases, and prunes
mod metrics; // what Prometheus reads
mod reporter; // tells the cluster how far the archive reaches
mod steady_clock; // the time by which old objects are pruned
mod stop; // SIGTERM and SIGINT
mod uploader; // writes the log objects

use std::io::{self, Write as _};
use std::sync::{Arc, mpsc};
use std::time::Duration;

use bytesize::ByteSize;
use connection::{find_cluster, new_driver};
use follower::Follower;
use keeper::Keeper;
use parking_lot::Mutex;
use raft::Index;
use reporter::Reporter;
use steady_clock::SteadyClock;

use crate::catalog::timeline::Timeline;
use crate::failure::{Exit, Failure};
use crate::keys::Encryption;
use crate::limits::{BASE_INTERVAL, MEMORY_BYTES_MIN, POLL_INTERVAL, queue_bytes};
use crate::log;
use crate::name::{Cluster, LogName};
use crate::options::{ArchiverArgs, RunArgs};
use crate::target::{ROLLED_BACK_FILE, Target};

/// What the threads of an archiver share.
struct Archiver {
    cluster: Cluster,
    target: Target,
    encryption: Encryption,
    options: clerk::Options,
    /// Whether it waits for a cluster that does not answer.
    is_patient: bool,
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
    /// Whether the archiver has found its cluster and its place in the archive.
    has_begun: bool,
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
    /// Whether the last listing has shown that there is no such base.
    lacks_base: bool,
    /// The latest time that can be restored, as far as this archiver knows.
    restorable_ms: u64,
    /// The total size of the log objects that are not uploaded yet.
    queued_bytes: u64,
    /// The total length of the uploaded entries.
    uploaded_bytes: u64,
    gap_count: u64,
    /// How often an object that the present needs was found to be gone or unreadable.
    loss_count: u64,
}

impl State {
    /// Sets `restorable_ms` to the time of the last upload, provided that there is a usable base.
    fn update_restorable(&mut self) {
        if self.has_base {
            self.restorable_ms = self.uploaded_ms;
        }
    }
}

/// Where an archiver begins to read the log.
#[derive(Clone, Copy)]
struct Start {
    /// The archive's last log object, if it has one.
    end: Option<LogName>,
    /// The cluster's position.
    position: Index,
}

/// Runs `kvarchive run`.
pub(crate) fn run(args: &RunArgs) -> Result<(), Failure> {
    let (archiver, start) = Archiver::begin(&args.archiver, Some(args))?;
    let archiver = Arc::new(archiver);
    let (queue, queued) = mpsc::channel();
    let follower = Follower::new(&archiver, queue, start, args.interval)?;
    let by_default = args.keep.map_or(BASE_INTERVAL, |keep| keep.min(BASE_INTERVAL));
    let base_interval = args.base_interval.unwrap_or(by_default);
    let interval = args.interval;
    let for_uploader = Arc::clone(&archiver);
    let for_keeper = Arc::clone(&archiver);
    let for_reporter = Arc::clone(&archiver);
    spawn("reporter", move || Reporter::run(&for_reporter))?;
    spawn("uploader", move || uploader::run(&for_uploader, &queued))?;
    spawn("keeper", move || Keeper::new(&for_keeper, base_interval).run(interval))?;
    let followed = follower.run();
    // The queued objects may be the only copy of the last writes, so only a signal ends this wait.
    while archiver.state.lock().queued_bytes > 0 {
        pause(POLL_INTERVAL / 10);
    }
    let stopped = stop::outcome(&archiver.state.lock());
    followed.and(stopped)
}

/// Runs `kvarchive save`.
pub(crate) fn save(args: &ArchiverArgs) -> Result<(), Failure> {
    let (archiver, start) = Archiver::begin(args, None)?;
    let (queue, queued) = mpsc::channel();
    let mut follower = Follower::new(&archiver, queue, start, POLL_INTERVAL)?;
    let mut keeper = Keeper::new(&archiver, BASE_INTERVAL);
    let upload = || queued.try_iter().try_for_each(|it| uploader::upload(&archiver, &it));
    follower.catch_up(upload)?;
    let state = *archiver.state.lock();
    // Only a second listing shows that a new base is stored.
    while keeper.review(&state)?.is_none() {
        // The log that leads to the base gives it a time. One beyond a gap would need another base.
        let has_gap = || archiver.state.lock().gap_count != state.gap_count;
        follower.catch_up(|| if has_gap() { Ok(()) } else { upload() })?;
    }
    // The writes are saved even if the cluster takes no report, for example with full disks.
    let latest = *archiver.state.lock();
    if let Err(failure) = Reporter::new(&archiver)?.report(&latest) {
        log(format_args!("warning: {failure}"));
    }
    let position = state.read_position.0;
    writeln!(io::stdout(), "cluster {}: saved up to position {position}", archiver.cluster)?;
    if state.gap_count > 0 {
        return Err(Exit::Gap.with_message("the archive is up to date, but has got a gap"));
    }
    Ok(())
}

impl Archiver {
    /// Opens the target, and finds the cluster and the end of its archive. `lasting` has the
    /// further options of `kvarchive run`.
    fn begin(args: &ArchiverArgs, lasting: Option<&RunArgs>) -> Result<(Archiver, Start), Failure> {
        if args.recipient.is_empty() && !args.unencrypted {
            return Err(Exit::Usage.with_message(
                "an archive keeps every value, even deleted ones. Encrypt it with --recipient \
                 KEY, which `kvarchive keygen FILE` prints, or decline that with --unencrypted",
            ));
        }
        let queue_bytes_max = queue_bytes(memory_bytes()?);
        let encryption = Encryption::new(&args.recipient)?;
        let tls = connection::load_tls(args)?;
        let target = Target::create(&args.target)?;
        if let Some(tls) = &tls {
            target.runtime.spawn(connection::warn_before_expiry(tls.clone()));
        }
        let state: Arc<Mutex<State>> = Arc::default();
        if let Some(lasting) = lasting {
            stop::watch_signals(target.runtime, Arc::clone(&state))?;
            if let Some(address) = lasting.listen_metrics {
                metrics::serve(address, target.runtime, Arc::clone(&state))?;
            }
        }
        // A wrong target is reported at once, even if the cluster is down.
        target.clusters()?;
        let options = clerk::Options::default().with_tls(tls);
        let options = options.with_token_file(args.token_file.clone());
        let is_patient = lasting.is_some();
        let (cluster, position) = find_cluster(&args.endpoints, &options, is_patient)?;
        let archiver = Archiver {
            cluster,
            target,
            encryption,
            options: options.with_cluster_id(cluster.id).with_origin(cluster.origin),
            is_patient,
            keep: lasting.and_then(|lasting| lasting.keep),
            queue_bytes_max,
            addresses: Mutex::new(args.endpoints.clone()),
            state,
        };
        let end = archiver.find_end()?;
        log(format_args!(
            "saving cluster {cluster} to {}, after position {}",
            archiver.target.shown,
            end.map_or(position, |end| end.last).0
        ));
        Ok((archiver, Start { end, position }))
    }

    /// Returns the archive's last log object, if it has one, and notes its last time.
    fn find_end(&self) -> Result<Option<LogName>, Failure> {
        let Archiver { cluster, target, encryption, state, .. } = self;
        if target.is_marked_rolled_back(*cluster)? {
            return Err(rolled_back(*cluster));
        }
        let catalog = target.recent_catalog(*cluster, encryption.tag)?;
        let names = catalog.log.iter().map(|object| object.name);
        let end = names.max_by_key(|name| (name.last, name.fingerprint));
        if end.is_some_and(|end| end.key != encryption.tag) {
            log("warning: the newest objects have another --recipient, or are encrypted \
                 differently. Unless you are changing the key, give all archivers the same one");
        }
        let end_ms = Timeline::of(&catalog.readable()).end_ms().unwrap_or(0);
        *state.lock() = State {
            has_begun: true,
            uploaded_ms: end_ms,
            restorable_ms: end_ms,
            ..State::default()
        };
        Ok(end)
    }

    /// Returns a new client of the cluster.
    fn driver(&self) -> Result<clerk::internal::Driver, Failure> {
        new_driver(&self.addresses.lock(), &self.options)
    }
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

/// Returns the error for a cluster that has lost log entries which its archive holds, probably
/// because the disks of all nodes were rolled back.
fn rolled_back(cluster: Cluster) -> Failure {
    Exit::Refused.with_message(format!(
        "the disks of all nodes were probably put back to an earlier state. The archive is \
         unchanged, and has the newer data. To save this cluster too, choose another target. If the \
         newer disks are in use again, delete {cluster}/{ROLLED_BACK_FILE} in the target"
    ))
}
