//! The clients of a run. Each has its own thread and a real Clerk, or a client program. They share
//! one clock, and their requests go into one recording.

mod cached; // clients that read from memory
#[cfg(feature = "kubernetes")]
mod controller; // clients that write as Kubernetes does
#[cfg(feature = "kubernetes")]
pub(super) mod etcd; // a client of etcd's API
pub(super) mod events; // what clients did and saw besides the recording
#[cfg(feature = "kubernetes")]
mod informer; // clients that list and watch as Kubernetes does
mod locks; // clients that take locks
pub(super) mod perform; // one request
pub(super) mod program; // the client program of a system file
mod registry; // services that keep leases
mod watcher;
pub(super) mod workload; // the requests of the clients // a client that watches keys

use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::mpsc::{self, Receiver, Sender};
use std::sync::{Arc, Barrier};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use checker::{Op, Outcome};
use clerk::internal::{Request, adaptive_if_default};
use clerk::{Clerk, ClerkError, ResumeToken};
use fastrand::Rng;
#[cfg(feature = "kubernetes")]
use parking_lot::{Mutex, MutexGuard};
use wire::Query;

use self::events::{Event, EventKind};
use self::perform::{Ended, now_ns, perform_request, settle};
use self::program::{Program, Programs};
use self::workload::{NextCall, Rotation, Script, Workload, has_cache, is_stale};
use super::checks::recording_stats::STALE_SINCE_NS;
#[cfg(feature = "kubernetes")]
use super::checks::watches::Judge;
use crate::cluster::health::Contact;

/// The options of all clients of a run.
#[derive(Clone)]
pub(crate) struct ClientOptions {
    pub(crate) workload: Workload,
    /// The external client programs of the system under test (`--system`), or `None` if kvraft's
    /// client library is used.
    pub(crate) programs: Option<Programs>,
    /// The checker to which the clients of the workload `kubernetes` report.
    #[cfg(feature = "kubernetes")]
    pub(crate) judge: Arc<Mutex<Judge>>,
    pub(crate) contact: Contact,
    /// The prefix of all keys and locks. It is empty if the cluster has no other clients.
    pub(crate) prefix: String,
    /// Whether clients resend each write of unknown outcome until they learn its result. The
    /// checker needs that if there are no `--apply-trace` files to tell it the log position of such
    /// a write.
    pub(crate) settles_all: bool,
    /// Whether clients send stale reads but record them as linearizable ones, to provoke a
    /// violation (`--stale-reads`).
    pub(crate) stale_reads: bool,
    pub(crate) clients: usize,
    pub(crate) keys: usize,
    /// The requests per second of all clients together, or `None` for no limit.
    pub(crate) rate: Option<u32>,
    /// The time limit of a request, including retries.
    pub(crate) timeout: Duration,
    pub(crate) seed: u64,
    /// The instant from which the timestamps of recorded operations are counted.
    pub(crate) start: Instant,
    /// Moves a client's thread to its host before it opens a socket.
    pub(crate) enter: Arc<dyn Fn(usize) -> io::Result<()> + Send + Sync>,
}

#[cfg(feature = "kubernetes")]
impl ClientOptions {
    pub(crate) fn judge(&self) -> MutexGuard<'_, Judge> {
        self.judge.lock()
    }
}

/// The longest wait before a write of unknown outcome is resumed to learn its outcome.
const SETTLE_AFTER_MAX: Duration = Duration::from_secs(8);
/// The maximum number of attempts to resume a write of unknown outcome.
const SETTLE_TRIES_MAX: usize = 3;

/// The running clients.
pub(crate) struct Clients {
    threads: Vec<JoinHandle<()>>,
    stop: Arc<AtomicBool>,
    /// The number of writes whose outcome was unknown until a new client resent them and got their
    /// result.
    settled: Arc<AtomicU64>,
    ops: Receiver<Result<Op, String>>,
    /// The clients' lease, lock and watch events, which are not part of the recording.
    events: Receiver<Event>,
}

/// The results that are collected when the clients stop.
pub(crate) struct StoppedClients {
    /// The finished operations that `Clients::take` has not returned.
    pub(crate) last_ops: Vec<Op>,
    /// The number of writes whose outcome was unknown until a new client resent them and got their
    /// result.
    pub(crate) settled: u64,
    pub(crate) events: Vec<Event>,
}

impl Clients {
    /// Starts a thread for each client. Client programs may be slow to start, so it waits until
    /// each has finished a first read.
    pub(crate) fn start(options: &ClientOptions) -> io::Result<Clients> {
        let (sender, ops) = mpsc::channel();
        let (event_sender, events) = mpsc::channel();
        let stop = Arc::new(AtomicBool::new(false));
        let settled = Arc::new(AtomicU64::new(0));
        let rotation = Arc::new(Rotation::default());
        let started = Arc::new(Barrier::new(options.clients + 1));
        let mut threads = Vec::new();
        for number in 0..options.clients {
            let client = Client {
                script: Script::new(options.workload, number, options.seed, Arc::clone(&rotation))
                    .with_keys(options.keys)
                    .with_prefix(&options.prefix),
                number,
                incarnation: 0,
                rng: Rng::with_seed(options.seed.wrapping_add(number as u64 * 7919)),
                options: options.clone(),
                stop: Arc::clone(&stop),
                settled: Arc::clone(&settled),
                ops: sender.clone(),
                events: event_sender.clone(),
                due: None,
                unsettled: Vec::new(),
            };
            let name = format!("client {number}");
            let started = Arc::clone(&started);
            threads
                .push(std::thread::Builder::new().name(name).spawn(move || client.work(&started))?);
        }
        started.wait();
        Ok(Clients { threads, stop, settled, ops, events })
    }

    /// Returns the operations that have finished since this was last called. Waits for at most
    /// `wait` if there are none.
    ///
    /// # Errors
    ///
    /// A client has hit an error of this machine, not of the cluster.
    pub(crate) fn take(&self, wait: Duration) -> Result<Vec<Op>, String> {
        let mut ops = Vec::new();
        if let Ok(first) = self.ops.recv_timeout(wait) {
            ops.push(first?);
        }
        for op in self.ops.try_iter() {
            ops.push(op?);
        }
        Ok(ops)
    }

    /// Stops the clients, and waits until each has finished its request and resumed its writes of
    /// unknown outcome.
    ///
    /// # Errors
    ///
    /// A client has panicked, or has hit an error of this machine.
    pub(crate) fn stop(self) -> Result<StoppedClients, String> {
        self.stop.store(true, Ordering::Relaxed);
        for thread in self.threads {
            thread.join().map_err(|_| "a client's thread panicked".to_owned())?;
        }
        let ops = self.ops.try_iter().collect::<Result<_, _>>()?;
        Ok(StoppedClients {
            last_ops: ops,
            settled: self.settled.load(Ordering::Relaxed),
            events: self.events.try_iter().collect(),
        })
    }
}

struct Client {
    script: Script,
    number: usize,
    /// The suffix of this client's name in the recording, such as 2 in `c1.2`. It rises after a
    /// request of unknown outcome, which stays pending under the old name.
    incarnation: u64,
    rng: Rng,
    options: ClientOptions,
    stop: Arc<AtomicBool>,
    settled: Arc<AtomicU64>,
    ops: Sender<Result<Op, String>>,
    events: Sender<Event>,
    /// The time of the next request.
    due: Option<Instant>,
    unsettled: Vec<Unsettled>,
}

/// A write of unknown outcome that will be resent later, with its resume token, to learn its
/// result.
struct Unsettled {
    op: Op,
    request: Request,
    token: ResumeToken,
    due: Instant,
    tries: usize,
}

/// Returns the address of a node that answers in time, and says that it leads.
fn leader_among(contact: &Contact, request_timeout: Duration) -> Option<String> {
    let timeout = (request_timeout / 10).max(Duration::from_millis(100));
    let mut driver = contact.driver(timeout).ok()?;
    contact
        .endpoints
        .iter()
        .find(|address| driver.status(address).is_ok_and(|status| status.leader == Some(status.id)))
        .cloned()
}

impl Client {
    fn work(mut self, started: &Barrier) {
        let program = self.prepare();
        started.wait();
        let outcome = program.and_then(|program| match program {
            Some(program) => self.drive(program),
            None => self.try_work(),
        });
        if let Err(error) = outcome {
            // an error means that the run is over
            let _ = self.ops.send(Err(format!("client {}: {error}", self.number)));
        }
    }

    /// Moves this thread to its host, and starts its program, if it has one.
    fn prepare(&self) -> Result<Option<Program>, String> {
        (self.options.enter)(self.number)
            .map_err(|error| format!("cannot enter the clients' network namespace: {error}"))?;
        let Some(programs) = &self.options.programs else { return Ok(None) };
        let step = self.options.workload.clients_per_program();
        if !self.number.is_multiple_of(step) {
            return Ok(None);
        }
        let mut program = programs.client(self.number / step);
        self.send(program.perform("first", checker::Call::Get { key: b"first".into() }))?;
        Ok(Some(program))
    }

    /// Plays this client's role in the workload until the run is over.
    fn try_work(&mut self) -> Result<(), String> {
        // Where there are watches, every fourth client watches, two make the changes, and one reads
        // and writes other keys.
        match (self.options.workload, self.number % 4) {
            (Workload::Registry, 1) => self.watch_services()?,
            (Workload::Registry, 2 | 3) => self.serve()?,
            (Workload::Locks, 1) => self.watch_locks()?,
            (Workload::Locks, 2 | 3) => self.take_locks()?,
            #[cfg(feature = "kubernetes")]
            (Workload::Kubernetes, 1) => self.inform(),
            #[cfg(feature = "kubernetes")]
            (Workload::Kubernetes, 2 | 3) => self.control(),
            (Workload::Cached, _) if has_cache(self.number) => self.use_caches()?,
            _ => self.follow_script()?,
        }
        Ok(())
    }

    /// Sends the workload's generated requests with kvraft's client library, and records their
    /// results, until the run is over.
    fn follow_script(&mut self) -> Result<(), String> {
        let mut clerk = self.clerk()?;
        let mut knows_cluster = false;
        while self.wait_until_due() {
            self.settle_due()?;
            if !knows_cluster {
                // a new clerk may meet a recovered cluster, in which the same values have other
                // versions
                self.script.forget();
            }
            let NextCall { call, mut request } = self.script.next();
            // A stale read may show the state of any earlier moment.
            let begun =
                if is_stale(&request) { STALE_SINCE_NS } else { now_ns(self.options.start) };
            if let Request::Read(Query::Get { stale, .. }) = &mut request {
                *stale |= self.options.stale_reads;
            }
            let ended = perform_request(&clerk, &call, request.clone(), self.options.timeout);
            let needs_new_clerk = ended.outcome == Outcome::Unknown || ended.is_refused;
            knows_cluster =
                !needs_new_clerk && (knows_cluster || matches!(ended.outcome, Outcome::Ok(_)));
            self.record(Op::new(self.name().as_str(), call, begun), request, ended)?;
            if needs_new_clerk {
                self.incarnation += 1;
                clerk = self.clerk()?;
            }
        }
        // All faults are healed, so the remaining writes can be settled now. After one without an
        // answer the others are not tried.
        let mut is_answered = true;
        for unsettled in std::mem::take(&mut self.unsettled) {
            if is_answered {
                is_answered = self.settle(unsettled, SETTLE_TRIES_MAX)?;
            } else {
                self.send(unsettled.op)?;
            }
        }
        Ok(())
    }

    /// Sends the workload's requests through the external client program of the system under test,
    /// until the run is over.
    fn drive(&mut self, mut program: Program) -> Result<(), String> {
        while self.wait_until_due() {
            let op = program.perform(&self.name(), self.script.next().call);
            match &op.outcome {
                Outcome::Ok(answer) => self.script.learn(&op.call, answer, &[]),
                Outcome::Unknown => self.incarnation += 1,
                Outcome::Fail => {}
            }
            self.send(op)?;
        }
        Ok(())
    }

    /// Waits until the next request is due. Returns false if the run is over.
    fn wait_until_due(&mut self) -> bool {
        if let Some(rate) = self.options.rate {
            // Requests are due at fixed times: a slow one delays the next ones, but does not lower
            // the rate.
            let pace = Duration::from_secs(1) * u32::try_from(self.options.clients).unwrap_or(1)
                / rate.max(1);
            let due = self.due.unwrap_or_else(|| Instant::now() + pace.mul_f64(self.rng.f64()));
            self.pause_until(due);
            self.due = Some((due + pace).max(Instant::now() - Duration::from_secs(1)));
        }
        !self.is_over()
    }

    /// Creates a kvraft client with a new session and shuffled endpoints. Every fourth client, and
    /// each one in the workload `large`, is made to avoid the current leader, so that its requests
    /// go through followers.
    fn clerk(&mut self) -> Result<Clerk, String> {
        let mut contact = self.options.contact.clone();
        self.rng.shuffle(&mut contact.endpoints);
        let avoids_leader = self.number % 4 == 3 || self.options.workload == Workload::Large;
        let excluded = Vec::from_iter(
            (avoids_leader && contact.endpoints.len() >= 3)
                .then(|| leader_among(&contact, self.options.timeout))
                .flatten(),
        );
        contact.options.excluded = excluded;
        contact.clerk(adaptive_if_default(self.options.timeout)).map_err(|error| error.to_string())
    }

    /// Records a finished request, or keeps a write of unknown outcome in order to resend it later
    /// and learn its result.
    fn record(&mut self, mut op: Op, request: Request, ended: Ended) -> Result<(), String> {
        if let Some(error) = ended.local {
            return Err(error);
        }
        ended.close(&mut op, now_ns(self.options.start));
        if let Outcome::Ok(answer) = &op.outcome {
            self.script.learn(
                &op.call,
                answer,
                op.version.as_ref().map_or(&ended.versions, std::slice::from_ref),
            );
        }
        let mut settles =
            || self.options.settles_all || self.options.workload.settles(&mut self.rng);
        match ended.token {
            Some(token) if settles() && !op.call.is_read() => {
                let due = Instant::now() + SETTLE_AFTER_MAX.mul_f64(self.rng.f64());
                self.unsettled.push(Unsettled { op, request, token, due, tries: 0 });
                Ok(())
            }
            _ => self.send(op),
        }
    }

    /// Returns the name of this client in the recording.
    fn name(&self) -> String {
        format!("c{}.{}", self.number, self.incarnation)
    }

    /// Returns `name` with the run's key prefix in front.
    fn below_prefix(&self, name: &str) -> String {
        format!("{}{name}", self.options.prefix)
    }

    fn send(&self, op: Op) -> Result<(), String> {
        self.ops.send(Ok(op)).map_err(|_| "the run has ended".into())
    }

    fn settle_due(&mut self) -> Result<(), String> {
        let Some(place) =
            self.unsettled.iter().position(|unsettled| unsettled.due <= Instant::now())
        else {
            return Ok(());
        };
        let unsettled = self.unsettled.swap_remove(place);
        let tries = unsettled.tries + usize::from(!self.options.settles_all);
        self.settle(unsettled, tries).map(drop)
    }

    /// Resumes a write of unknown outcome with a new clerk, and returns whether there was a
    /// definite reply. `tries` is the number of attempts, including this one.
    fn settle(&mut self, unsettled: Unsettled, tries: usize) -> Result<bool, String> {
        let Unsettled { mut op, request, token, .. } = unsettled;
        let ended = settle(&self.clerk()?, token, request.clone(), self.options.timeout);
        if let Some(error) = ended.local {
            return Err(error);
        }
        let is_answered = ended.outcome != Outcome::Unknown;
        match (&ended.outcome, ended.token) {
            (Outcome::Unknown, Some(token)) if tries < SETTLE_TRIES_MAX => {
                let due = Instant::now() + SETTLE_AFTER_MAX.mul_f64(self.rng.f64());
                self.unsettled.push(Unsettled { op, request, token, due, tries });
            }
            // This attempt had no effect, but an earlier one may still arrive.
            (Outcome::Fail | Outcome::Unknown, _) => self.send(op)?,
            (Outcome::Ok(_), _) => {
                ended.close(&mut op, now_ns(self.options.start));
                self.settled.fetch_add(1, Ordering::Relaxed);
                self.send(op)?;
            }
        }
        Ok(is_answered)
    }

    /// Reports an event to the workload's checker. `call_ns` is when the request was sent, or
    /// `None` if the reply may show an older state.
    fn tell(
        &self,
        call_ns: Option<u64>,
        position: Option<u64>,
        what: EventKind,
    ) -> Result<(), String> {
        let event = Event {
            client: self.number,
            call_ns,
            return_ns: now_ns(self.options.start),
            position,
            what,
        };
        self.events.send(event).map_err(|_| "the run has ended".into())
    }

    /// Ignores an error of the cluster, which is expected under faults, but returns an error of
    /// this machine.
    fn tolerate(&self, error: &ClerkError) -> Result<(), String> {
        if let ClerkError::Local { .. } = error { Err(error.to_string()) } else { Ok(()) }
    }

    fn is_over(&self) -> bool {
        self.stop.load(Ordering::Relaxed)
    }

    fn pause(&self, ms: u64) {
        self.pause_until(Instant::now() + Duration::from_millis(ms));
    }

    fn pause_until(&self, end: Instant) {
        while !self.is_over() && Instant::now() < end {
            // sleeps because a client is idle between requests; briefly, to notice a stop
            std::thread::sleep(
                end.saturating_duration_since(Instant::now()).min(Duration::from_millis(100)),
            );
        }
    }
}
