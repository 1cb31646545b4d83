//! A cluster for one case, with the labs' network, clients on their own hosts, and one history of
//! all calls.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use checker::{Answer, Call, History, Limits, Op, Outcome, Verdict};
use clerk::{Clerk, Condition, Options as ClerkOptions, Overview, Request};
use fastrand::Rng;

use super::parameters::{MaxLog, Parameters};
use crate::cluster::{Cluster, Options};
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::run::perform::{Ended, now_ns, perform, perform_request};

/// How long the nodes may take to form a cluster, or to converge.
const CONVERGE_MAX: Duration = Duration::from_secs(60);
/// The labs' time limit for one case: a pending call is retried until then.
const CALL_MAX: Duration = Duration::from_secs(120);
/// After this time a client is considered stuck: it has to finish at most two calls.
const FINISH_MAX: Duration = Duration::from_secs(300);
const CLIENT_HOSTS: usize = 2;
/// The interval between two calls of `Cluster::turn`.
const TURN: Duration = Duration::from_millis(10);

pub(crate) struct Stage {
    pub(crate) cluster: Cluster,
    pub(crate) random: Rng,
    pub(crate) start: Instant,
    max_log: MaxLog,
    longest_log: u64,
    /// Of any node in any check, in bytes.
    pub(crate) largest_snapshot: u64,
    ops: Arc<Mutex<Vec<Op>>>,
    next_sample: Instant,
    /// Removed at the end of the case.
    _dir: tempfile::TempDir,
}

impl Stage {
    pub(crate) fn new(
        servers: usize,
        unreliable: bool,
        max_log: MaxLog,
        seed: u64,
    ) -> Result<Stage, Failure> {
        let dir = tempfile::tempdir()
            .map_err(|error| Exit::Io.with_message(format!("no temporary directory: {error}")))?;
        let start = Instant::now();
        let max_log_bytes = max_log.map_or("-1".to_owned(), |bytes| bytes.to_string());
        let mut cluster = Cluster::start(Options {
            kvnode: None,
            other_kvnode: None,
            dir: dir.path().into(),
            nodes: servers,
            clients: CLIENT_HOSTS,
            run_args: vec!["--max-log-bytes".into(), max_log_bytes],
            short_logs: false,
            apply_traces: false,
            backend: None,
            seed,
            epoch: start,
        })?;
        cluster.wait_healthy(CONVERGE_MAX)?;
        if max_log.is_some() {
            // The labs limit the size of snapshots, which would otherwise have the history.
            let off = wire::Op::History(wire::HistoryOp::SetBudget { bytes: 0 });
            Clerk::new(
                cluster.nodes().iter().map(|node| &node.client_addr),
                clerk::Options::default(),
            )
            .and_then(|clerk| clerk.submit(off.into(), CALL_MAX).wait())
            .map_err(|error| Exit::Internal.with_message(error))?;
        }
        let mut stage = Stage {
            cluster,
            random: Rng::with_seed(seed),
            start,
            max_log,
            longest_log: 0,
            largest_snapshot: 0,
            ops: Arc::default(),
            next_sample: start,
            _dir: dir,
        };
        if unreliable {
            // The labs' values, in each direction: up to 26 ms delay, and a tenth of the packets is
            // lost.
            stage.inject("jitter 26ms all")?;
            stage.inject("loss 10% all")?;
        }
        Ok(stage)
    }

    /// Injects a fault; returns its number.
    pub(crate) fn inject(&mut self, words: &str) -> Result<u64, Failure> {
        let fault = Fault::parse(&words.split(' ').collect::<Vec<_>>())
            .map_err(|error| Exit::Internal.with_message(error))?;
        Ok(self.cluster.inject(&fault, None)?.id)
    }

    pub(crate) fn heal(&mut self, id: u64) -> Result<(), Failure> {
        self.cluster.heal(id).map(drop)
    }

    pub(crate) fn names(&self) -> Vec<String> {
        self.cluster.nodes().iter().map(|node| node.name.clone()).collect()
    }

    pub(crate) fn leader(&mut self) -> Result<String, Failure> {
        Ok(self.cluster.wait_healthy(CONVERGE_MAX)?.leader.expect("a healthy cluster has one"))
    }

    /// Lets time pass, and checks the size of the logs meanwhile. The labs check it only when there
    /// is no load.
    pub(crate) fn pass(&mut self, time: Duration) -> Result<(), Failure> {
        let end = Instant::now() + time;
        while Instant::now() < end {
            self.cluster.turn()?;
            if Instant::now() >= self.next_sample {
                let overview = self.cluster.overview()?;
                self.sample(&overview)?;
                self.next_sample = Instant::now() + Duration::from_millis(200);
            }
            // sleeps because time is what the case asks for
            std::thread::sleep(TURN.min(end.saturating_duration_since(Instant::now())));
        }
        Ok(())
    }

    fn sample(&mut self, overview: &Overview) -> Result<(), Failure> {
        for (row, status) in
            overview.rows.iter().filter_map(|row| row.status().map(|status| (row, status)))
        {
            self.longest_log = self.longest_log.max(status.log_bytes);
            self.largest_snapshot = self.largest_snapshot.max(status.snapshot_bytes);
            match self.max_log {
                Some(max) if status.log_bytes > 8 * max => {
                    return Err(broken(format!(
                        "{} has a log of {} bytes, more than 8 x {max}",
                        row.name(),
                        status.log_bytes
                    )));
                }
                None if status.snapshot_bytes > 0 => {
                    return Err(broken(format!(
                        "{} has a snapshot, but should have none",
                        row.name()
                    )));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Kills all nodes with SIGKILL, and starts them again after a second.
    pub(crate) fn restart_all(&mut self) -> Result<(), Failure> {
        let id = self.inject("kill all")?;
        self.pass(Duration::from_secs(1))?;
        self.heal(id)
    }

    /// Every 1000 to 1199 ms, puts each server on a random one of two sides. Ends the partition
    /// after `time`.
    pub(crate) fn partition_for(&mut self, time: Duration) -> Result<(), Failure> {
        let end = Instant::now() + time;
        let mut cut = None;
        while Instant::now() < end {
            let side: Vec<String> =
                self.names().into_iter().filter(|_| self.random.bool()).collect();
            if let Some(id) = cut.take() {
                self.heal(id)?;
            }
            if !side.is_empty() && side.len() < self.cluster.nodes().len() {
                cut = Some(self.inject(&format!("partition {}", side.join(",")))?);
            }
            let period = Duration::from_millis(self.random.u64(1000..1200));
            self.pass(period.min(end.saturating_duration_since(Instant::now())))?;
        }
        cut.map_or(Ok(()), |id| self.heal(id))
    }

    /// A round of the common drivers. The clients run already. They load the nodes for a while,
    /// with partitions if the case has them, and are then stopped. Then all nodes are restarted if
    /// the case says so; pending calls are retried until they succeed.
    pub(crate) fn round<T>(
        &mut self,
        parameters: &Parameters,
        load: Duration,
        stop: &Stop,
        clients: Vec<Work<T>>,
    ) -> Result<Vec<T>, Failure> {
        if parameters.partitions {
            self.pass(Duration::from_secs(1))?;
            self.partition_for(load)?;
            stop.now();
            self.pass(Duration::from_secs(1))?;
        } else {
            self.pass(load)?;
            stop.now();
        }
        if parameters.restarts {
            self.restart_all()?;
        }
        self.finish(clients)
    }

    /// Waits for the clients to end, and returns their results.
    pub(crate) fn finish<T>(&mut self, clients: Vec<Work<T>>) -> Result<Vec<T>, Failure> {
        let deadline = Instant::now() + FINISH_MAX;
        let mut ended = Vec::new();
        for client in clients {
            while !client.is_over() {
                if Instant::now() >= deadline {
                    return Err(Exit::Late
                        .with_message(format!("a client has not finished within {FINISH_MAX:?}")));
                }
                self.pass(Duration::from_millis(20))?;
            }
            ended.push(client.end()?);
        }
        Ok(ended)
    }

    /// A client that tries the nodes in its own random order.
    pub(crate) fn client(&mut self, number: usize) -> Caller {
        let mut endpoints: Vec<String> =
            self.cluster.nodes().iter().map(|node| node.client_addr.clone()).collect();
        self.random.shuffle(&mut endpoints);
        self.client_of(number, endpoints, CALL_MAX)
    }

    /// A client that knows only these nodes, and has its own timeout.
    pub(crate) fn client_of(
        &mut self,
        number: usize,
        endpoints: Vec<String>,
        timeout: Duration,
    ) -> Caller {
        Caller {
            number,
            endpoints,
            timeout,
            start: self.start,
            ops: Arc::clone(&self.ops),
            clerk: None,
        }
    }

    /// Runs a client's work on a thread in the namespace of its host (`c1` or `c2`).
    pub(crate) fn spawn<T: Send + 'static>(
        &self,
        host: &str,
        work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
    ) -> Result<Work<T>, Failure> {
        let cannot = |error: std::io::Error| {
            Exit::Internal.with_message(format!("cannot start a client: {error}"))
        };
        let at = self.cluster.network().find(host).expect("a host of this cluster");
        let network = self.cluster.network().hosts()[at].network.try_clone().map_err(cannot)?;
        let thread = std::thread::spawn(move || {
            network.enter().map_err(|error| {
                Exit::Internal.with_message(format!("cannot enter a client's network: {error}"))
            })?;
            work()
        });
        Ok(Work(thread))
    }

    /// Runs `work` with a new client on host `c1`, and checks the logs meanwhile.
    pub(crate) fn with_client<T: Send + 'static>(
        &mut self,
        work: impl FnOnce(&mut Caller) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Failure> {
        let mut client = self.client(0);
        let work = self.spawn("c1", move || work(&mut client))?;
        Ok(self.finish(vec![work])?.remove(0))
    }

    /// Waits for the nodes to converge, and checks that their states are equal.
    pub(crate) fn converge(&mut self) -> Result<(), Failure> {
        let converged = self.cluster.converge(CONVERGE_MAX)?;
        self.sample(&converged.overview)?;
        converged.differ.map_or(Ok(()), |why| Err(broken(why)))
    }

    /// The whole history must be proved linearizable. Returns the number of calls.
    pub(crate) fn judge(&self) -> Result<usize, Failure> {
        let mut history = History::new();
        for op in self.ops.lock().expect("nobody panics with it").iter() {
            history.push(op.clone()).map_err(|error| Exit::Internal.with_message(error))?;
        }
        match checker::check(&history, &Limits::default()) {
            Verdict::Linearizable => Ok(history.ops().len()),
            Verdict::Violation(violation) => Err(broken(violation)),
            Verdict::Unknown(why) => Err(Exit::Unknown.with_message(why)),
        }
    }

    /// The largest log of any node in any check.
    pub(crate) fn longest_log(&self) -> u64 {
        self.longest_log
    }
}

/// A client's work on its own thread.
pub(crate) struct Work<T>(JoinHandle<Result<T, Failure>>);

impl<T> Work<T> {
    pub(crate) fn is_over(&self) -> bool {
        self.0.is_finished()
    }

    pub(crate) fn end(self) -> Result<T, Failure> {
        self.0
            .join()
            .unwrap_or_else(|_| Err(Exit::Internal.with_message("a client's thread panicked")))
    }
}

/// A flag that ends a load.
#[derive(Clone, Default)]
pub(crate) struct Stop(Arc<AtomicBool>);

impl Stop {
    pub(crate) fn now(&self) {
        self.0.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_set(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A client whose calls are recorded in the history.
pub(crate) struct Caller {
    number: usize,
    endpoints: Vec<String>,
    timeout: Duration,
    start: Instant,
    ops: Arc<Mutex<Vec<Op>>>,
    clerk: Option<Clerk>,
}

impl Caller {
    /// Makes a call; returns its result.
    pub(crate) fn call(&mut self, call: Call) -> Result<Ended, Failure> {
        let timeout = self.timeout;
        self.record(call, |clerk, call| perform(clerk, call, timeout))
    }

    /// Writes if the key has not changed since it was read: compared by version, as in the labs.
    /// Values are unique, so the history names the value.
    pub(crate) fn put_at(
        &mut self,
        key: &str,
        seen: Option<(u64, Vec<u8>)>,
        value: Vec<u8>,
    ) -> Result<Ended, Failure> {
        let timeout = self.timeout;
        let (expect, old) = match seen {
            Some((version, old)) => (Condition::Version(version), Some(old)),
            None => (Condition::Absent, None),
        };
        let request = Request::from(wire::Op::cas(key.as_bytes(), expect, &value));
        self.record(Call::Cas { key: key.into(), expect: old, value }, |clerk, call| {
            perform_request(clerk, call, request, timeout)
        })
    }

    /// A put that must succeed. A conditional one reads the version first.
    pub(crate) fn put(&mut self, key: &str, value: &str, conditional: bool) -> Result<(), Failure> {
        let ended = if conditional {
            let seen = self.get(key)?;
            self.put_at(key, seen, value.into())?
        } else {
            self.call(Call::Put { key: key.into(), value: value.into() })?
        };
        match ended.outcome {
            Outcome::Ok(Answer::Done | Answer::Flag(true)) => Ok(()),
            other => Err(broken(format!("the put of {value:?} ended with {other:?}"))),
        }
    }

    /// An append that must succeed. Returns the new version.
    pub(crate) fn append(&mut self, key: &str, value: &str) -> Result<u64, Failure> {
        let ended = self.call(Call::Append { key: key.into(), value: value.into() })?;
        match (&ended.outcome, ended.version) {
            (Outcome::Ok(_), Some(version)) => Ok(version),
            (other, _) => Err(broken(format!("the append of {value:?} ended with {other:?}"))),
        }
    }

    /// The version and value of a key.
    pub(crate) fn get(&mut self, key: &str) -> Result<Option<(u64, Vec<u8>)>, Failure> {
        let ended = self.call(Call::Get { key: key.into() })?;
        match (ended.outcome, ended.version) {
            (Outcome::Ok(Answer::Value(value)), Some(version)) => {
                Ok(value.map(|value| (version, value)))
            }
            (other, _) => Err(broken(format!("a read of {key} did not finish: {other:?}"))),
        }
    }

    fn record(
        &mut self,
        call: Call,
        make: impl FnOnce(&Clerk, &Call) -> Ended,
    ) -> Result<Ended, Failure> {
        let clerk = match &mut self.clerk {
            Some(clerk) => clerk,
            none => {
                let options = ClerkOptions { timeout: self.timeout, ..ClerkOptions::default() };
                none.insert(
                    Clerk::new(self.endpoints.clone(), options)
                        .map_err(|error| Exit::Internal.with_message(error))?,
                )
            }
        };
        let mut op = Op::new(self.number as u64, call, now_ns(self.start));
        let ended = make(clerk, &op.call);
        if let Some(error) = &ended.local {
            return Err(Exit::Io.with_message(error));
        }
        ended.close(&mut op, now_ns(self.start));
        if op.outcome == Outcome::Unknown {
            self.number += 1_000; // after an unknown outcome a client continues under a new name
            self.clerk = None;
        }
        self.ops.lock().expect("nobody panics with it").push(op);
        Ok(ended)
    }
}

/// The failure of a case whose rule is violated.
pub(super) fn broken(what: impl std::fmt::Display) -> Failure {
    Exit::Violation.with_message(what)
}
