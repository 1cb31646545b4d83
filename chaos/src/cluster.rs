//! A cluster of real nodes on its own hosts, and the faults in it.
//!
//! ```text
//! let mut cluster = Cluster::start(options, None)?;    // before a second thread starts
//! cluster.wait_healthy(limit)?;
//! let id = cluster.inject(&Fault::parse(&["pause", "leader"])?, None)?;
//! cluster.turn()?;                                     // every few milliseconds
//! let effect = cluster.heal(id)?;
//! ```
//!
//! A client's thread calls `cluster.network().hosts()[i].network.enter()` first: its sockets are
//! then those of that host.

mod active; // active faults
pub(crate) mod conditions; // what the active faults leave of the cluster
mod damage; // damage that can be undone
pub(crate) mod files; // damage to a node's files
pub(crate) mod health; // readiness and the leader, for every system
pub(crate) mod lock; // the lock on the directory
pub(crate) mod node; // one process
mod operator; // transfers of leadership, and members that leave and return
mod record; // faults.jsonl
mod recover; // a new cluster of one node

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use active::ActiveFault;
use clerk::Options as ClerkOptions;
use clerk::internal::{Driver, Overview, Verdict};
use cli::words::quote;
use fastrand::Rng;

use self::conditions::{Connectivity, Slowdown};
use self::health::{HEALTHY, Health, Job, Monitor, Runner};
use self::lock::Lock;
use self::node::Node;
use self::record::Record;
use crate::exit::{Exit, Failure};
use crate::fault::target::Topology;
use crate::host::network::{Backend, Network};
use crate::host::processes::Processes;
use crate::host::{namespaces, programs, tun};
use crate::journal::{Journal, Undo, pending_steps};
use crate::system::{DeployedNode, Deployment, System};

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(400);
/// How long a fault aimed at a leader waits for one.
const LEADER_WAIT: Duration = Duration::from_secs(5);
/// How long to wait for the lock on the cluster's directory, which a killed `chaos` may still hold.
const LOCK_WAIT: Duration = Duration::from_secs(5);
/// The name of the file that holds the id of the chaos process that owns the cluster.
pub(crate) const PID: &str = "pid";
/// The name of a marker file, which exists once the `setup` command of the system under test has
/// succeeded for the present data.
const SETUP_DONE: &str = "setup-done";
/// The pause between two checks while chaos waits for a condition, such as an elected leader.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause between two checks of a condition if each check starts shell commands, as for systems
/// other than kvraft.
pub(crate) const COMMAND_INTERVAL: Duration = Duration::from_millis(250);

/// A cluster of real nodes, with its network and its active faults. None of them outlives this
/// process.
pub(crate) struct Cluster {
    network: Network,
    processes: Processes,
    nodes: Vec<Node>,
    /// The member list, in the format of `kvnode init --cluster`.
    members: String,
    monitor: Monitor,
    active: Vec<ActiveFault>,
    connectivity: Vec<Connectivity>,
    /// The latency that active faults add, which extends every timeout for the nodes.
    slowdown: Slowdown,
    last_id: u64,
    journal: Journal,
    record: Record,
    random: Rng,
    options: Options,
    _marked: ProcessMarkGuard,
    _lock: Lock,
}

/// The result of comparing nodes that have applied the same log entries.
pub(crate) struct Converged {
    /// A description of how the nodes' states differ, or `None` if they are equal.
    pub(crate) differ: Option<String>,
}

/// A guard for the entry of the undo journal that tells `chaos clean` to kill the cluster's
/// processes. Dropping it marks the entry as finished, because those processes exit together with
/// this one.
struct ProcessMarkGuard {
    dir: PathBuf,
    step: u64,
}

impl Drop for ProcessMarkGuard {
    fn drop(&mut self) {
        // If this fails, `chaos clean` only looks for processes that no longer exist.
        let _ = Journal::open(&self.dir).and_then(|mut journal| journal.end(self.step));
    }
}

impl Cluster {
    /// Moves this process into namespaces of its own, and starts everything there. Nodes may still
    /// be electing when this returns.
    ///
    /// It must be called while the process has one thread.
    ///
    /// Without a `system` the nodes are kvraft's.
    ///
    /// # Errors
    ///
    /// The directory is in use or needs `chaos clean`, this host cannot create namespaces, or a
    /// node cannot be initialised or started.
    pub(crate) fn start(mut options: Options, system: Option<System>) -> Result<Cluster, Failure> {
        let kvnode = match system {
            None => programs::given_or_ours(options.kvnode.as_deref(), "kvnode")?,
            Some(_) => PathBuf::new(),
        };
        options.dir = programs::absolute(&options.dir)?;
        programs::text(&options.dir)?;
        let io = |doing: &'static str| {
            move |error: std::io::Error| Exit::Io.with_message(format!("cannot {doing}: {error}"))
        };
        let shown = quote(options.dir.as_os_str().as_encoded_bytes());
        let in_use = || {
            Exit::Usage.with_message(format!(
                "{shown} is in use: `chaos down --dir {shown}` stops the cluster there"
            ))
        };
        let lock =
            lock::take(&options.dir, LOCK_WAIT).map_err(io("take the lock"))?.ok_or_else(in_use)?;
        if !pending_steps(&options.dir).map_err(io("read the undo journal"))?.is_empty() {
            return Err(Exit::Usage.with_message(format!(
                "the cluster in {shown} was killed: run `chaos clean --dir {shown}` first"
            )));
        }
        // First of all: `chaos clean` removes a cluster's files only from a directory whose journal
        // mentions a cluster.
        let mut journal = Journal::open(&options.dir).map_err(io("write the undo journal"))?;
        let mark = format!("{:016x}", Rng::new().u64(..));
        let step =
            journal.begin(Undo::EndMarked(mark.clone())).map_err(io("write the undo journal"))?;
        let marked = ProcessMarkGuard { dir: options.dir.clone(), step };
        std::fs::write(options.dir.join(PID), format!("{}\n", std::process::id()))
            .map_err(io("write the pid file"))?;
        let record = Record::open(&options.dir, options.epoch).map_err(io("write faults.jsonl"))?;

        let backend = options.backend.unwrap_or_else(best_backend);
        namespaces::enter()?;
        let processes = Processes::begin(&mark)?;
        let network = Network::make(options.nodes, options.clients, backend, options.seed)?;
        let hosts = &network.hosts()[..options.nodes];
        let launcher::Cluster { nodes, members, .. } =
            launcher::Cluster::new(&kvnode, &options.dir, hosts.iter().map(Node::addresses));
        let mut nodes: Vec<Node> = nodes
            .into_iter()
            .zip(hosts)
            .map(|(node, host)| Node::new(node, host, &options, &mark))
            .collect();
        if options.adjustable_clocks {
            nodes.iter_mut().try_for_each(|node| node.set_clock_offset(0))?;
        }
        let slowdown = Slowdown::default();
        let monitor = if let Some(system) = system {
            let addresses = hosts
                .iter()
                .map(|host| DeployedNode { name: host.name.clone(), address: host.address })
                .collect();
            let deployment =
                Arc::new(Deployment { system, nodes: addresses, dir: options.dir.clone(), mark });
            for (at, node) in nodes.iter_mut().enumerate() {
                node.deploy(&deployment, at);
            }
            Monitor::Other(Runner { deployment, processes: processes.clone() })
        } else {
            Monitor::Kvraft {
                endpoints: nodes.iter().map(|node| node.client_addr.clone()).collect(),
                slowdown: slowdown.clone(),
            }
        };
        let random = Rng::with_seed(options.seed);
        let mut cluster = Cluster {
            network,
            processes,
            nodes,
            members,
            monitor,
            active: Vec::new(),
            connectivity: Vec::new(),
            slowdown,
            last_id: 0,
            journal,
            record,
            random,
            options,
            _marked: marked,
            _lock: lock,
        };
        cluster.init()?;
        for at in 0..cluster.nodes.len() {
            cluster.start_node(at)?;
        }
        Ok(cluster)
    }

    /// Returns the cluster's network. Its hosts are the nodes, then the clients, then chaos itself.
    pub(crate) fn network(&self) -> &Network {
        &self.network
    }

    /// Returns the nodes, `n1` first.
    pub(crate) fn nodes(&self) -> &[Node] {
        &self.nodes
    }

    /// Returns the id of the first process in the cluster's pid namespace.
    pub(crate) fn holder(&self) -> u32 {
        self.processes.holder()
    }

    /// Returns the value of the environment variable that identifies the cluster's processes.
    pub(crate) fn mark(&self) -> &str {
        self.processes.mark()
    }

    /// Returns the nodes' client addresses, separated by commas as for `kvcli --endpoints`.
    pub(crate) fn endpoints(&self) -> String {
        self.nodes.iter().map(|node| node.client_addr.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Returns the status of every node, requested from the virtual host of chaos itself.
    pub(crate) fn overview(&self) -> Result<Overview, Failure> {
        self.clerk()?.overview().map_err(cannot_ask)
    }

    pub(crate) fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Returns the runner of the shell commands that control the system under test (`--system`), or
    /// `None` if kvraft is tested.
    pub(crate) fn runner(&self) -> Option<&Runner> {
        if let Monitor::Other(runner) = &self.monitor { Some(runner) } else { None }
    }

    /// Keeps the cluster from raising its feature level, which says what operations and formats it
    /// may use. Nodes that run an older `kvnode` can then always take part.
    pub(crate) fn pin_level(&self) -> Result<(), Failure> {
        let pin = || {
            let level = self
                .overview()?
                .rows
                .iter()
                .filter_map(|row| row.status())
                .map(|status| status.level.level)
                .max();
            self.clerk()?.pin_level(level).map(drop).map_err(cannot_ask)
        };
        // A new cluster may raise its level between the two requests.
        pin().or_else(|_| pin())
    }

    /// Creates a new client for status requests. Clients are not reused, because their connections
    /// may have been closed unnoticed, which would lose the next request.
    fn clerk(&self) -> Result<Driver, Failure> {
        self.clerk_for(STATUS_TIMEOUT)
    }

    /// Creates a client with this timeout, extended by the latency that active faults add.
    fn clerk_for(&self, timeout: Duration) -> Result<Driver, Failure> {
        let endpoints = self.nodes.iter().map(|node| node.client_addr.as_str());
        let options = ClerkOptions::default().with_timeout(self.slowdown.extend(timeout));
        Driver::new(endpoints, options).map_err(cannot_ask)
    }

    /// Waits until all nodes are ready after the start. Then runs the one-time `setup` command of
    /// the system under test, if it has one that has not succeeded yet.
    ///
    /// # Errors
    ///
    /// The nodes are not ready within `limit`, or `setup` fails.
    pub(crate) fn set_up(&mut self, limit: Duration) -> Result<(), Failure> {
        self.wait_healthy(limit)?;
        let done = self.options.dir.join(SETUP_DONE);
        if let Some(Runner { deployment, processes }) = self.runner()
            && let Some(setup) = &deployment.system.setup
            && !done.exists()
        {
            Job::start(processes, &self.network.hosts()[0].network, deployment.command(setup, 0))
                .map_err(|error| format!("cannot start: {error}"))
                .and_then(|job| job.finish(Instant::now() + node::PREPARE_TIMEOUT))
                .map_err(|why| Exit::Io.with_message(format!("the command `setup` {why}")))?;
            std::fs::write(done, "")?;
            self.wait_healthy(limit)?;
        }
        Ok(())
    }

    /// Waits until all nodes are ready.
    ///
    /// # Errors
    ///
    /// `Exit::Late` if that takes longer than `limit`, or if a node has exited unexpectedly.
    pub(crate) fn wait_healthy(&mut self, limit: Duration) -> Result<Health, Failure> {
        self.await_for(limit, |cluster| {
            cluster.turn()?;
            cluster.check_running()?;
            let health = cluster.monitor.health()?;
            if health.verdict == HEALTHY {
                return Ok(Ok(health));
            }
            Ok(Err(Exit::Late
                .with_message(format!("not healthy after {limit:?}: {}", health.headline))))
        })
    }

    /// Waits until all nodes have applied the same entries, and then compares their digests.
    ///
    /// # Errors
    ///
    /// `Exit::Late` if the nodes do not converge within `limit`.
    pub(crate) fn converge(&mut self, limit: Duration) -> Result<Converged, Failure> {
        self.await_for(limit, |cluster| {
            cluster.wait_healthy(limit)?;
            let overview = cluster.overview()?;
            let statuses = overview.rows.iter().filter_map(|row| row.status());
            let states: BTreeSet<(u64, u64)> =
                statuses.map(|status| (status.applied_index.0, status.state_digest)).collect();
            let positions: BTreeSet<u64> = states.iter().map(|(position, _)| *position).collect();
            if positions.len() == 1 && overview.verdict == Verdict::Healthy {
                let digests = states
                    .iter()
                    .map(|(_, digest)| format!("{digest:016x}"))
                    .collect::<Vec<_>>()
                    .join(" and ");
                let differ = (states.len() > 1).then(|| {
                    format!(
                        "nodes that have applied the same writes hold different data: digests \
                         {digests}"
                    )
                });
                return Ok(Ok(Converged { differ }));
            }
            Ok(Err(Exit::Late.with_message(format!(
                "the nodes have not converged within {limit:?}: {}",
                overview.headline()
            ))))
        })
    }

    /// Polls `look` until it returns `Ok(Ok(value))`. `Ok(Err(_))` means "not yet", and that error
    /// is returned once the wait times out. `Err(_)` is returned at once.
    fn await_for<T>(
        &mut self,
        limit: Duration,
        mut look: impl FnMut(&mut Cluster) -> Result<Result<T, Failure>, Failure>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + self.slowdown.extend(limit);
        loop {
            match look(self)? {
                Ok(found) => return Ok(found),
                Err(too_late) if Instant::now() >= deadline => return Err(too_late),
                Err(_) => {}
            }
            // sleeps because there is no notification when a leader is elected, or a node has
            // caught up
            std::thread::sleep(if self.runner().is_some() {
                COMMAND_INTERVAL
            } else {
                POLL_INTERVAL
            });
        }
    }

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    ///
    /// `Exit::Late`, with the end of that node's log.
    pub(crate) fn check_running(&self) -> Result<(), Failure> {
        match self.nodes.iter().find(|node| node.failed().is_some()) {
            Some(node) => Err(Exit::Late.with_message(node.describe_state())),
            None => Ok(()),
        }
    }

    /// Notices nodes that have exited, heals faults at their deadline, and drives crash loops. Call
    /// this every few milliseconds.
    ///
    /// # Errors
    ///
    /// A fault cannot be healed, or a node in a crash loop cannot be killed or started.
    pub(crate) fn turn(&mut self) -> Result<(), Failure> {
        for node in &mut self.nodes {
            node.poll_exit();
        }
        self.turn_faults()
    }

    /// Heals all faults, sends SIGTERM to all nodes and waits for them. A node that does not exit
    /// is killed with the pid namespace.
    ///
    /// # Errors
    ///
    /// A fault cannot be healed. The nodes then keep running.
    pub(crate) fn stop(&mut self) -> Result<(), Failure> {
        self.heal_all()?;
        for node in &mut self.nodes {
            node.terminate();
        }
        for node in &mut self.nodes {
            node.wait_end();
        }
        let _ = std::fs::remove_file(self.options.dir.join(PID)); // a stale file is harmless
        Ok(())
    }

    /// Runs `kvnode init` for nodes without a data directory.
    fn init(&mut self) -> Result<(), Failure> {
        for at in 0..self.nodes.len() {
            if !self.nodes[at].data_dir.exists() {
                let _ = std::fs::remove_file(self.options.dir.join(SETUP_DONE)); // if there is one
                self.init_node(at)?;
            }
        }
        Ok(())
    }

    fn init_node(&self, at: usize) -> Result<(), Failure> {
        self.nodes[at].init(&self.processes, &self.network.hosts()[at], &self.members)
    }

    fn start_node(&mut self, at: usize) -> Result<(), Failure> {
        self.nodes[at].start(&self.processes, &self.network.hosts()[at])
    }

    /// Returns the index of the leader, waiting up to `LEADER_WAIT` for an election.
    fn leader(&mut self) -> Result<usize, Failure> {
        let why = match self.runner() {
            Some(_) => "there is no leader: the command `leader` succeeds for no node",
            None => "there is no leader",
        };
        self.await_for(LEADER_WAIT, |cluster| {
            Ok(cluster.leader_now().ok_or_else(|| Exit::Inconclusive.with_message(why)))
        })
    }

    fn leader_now(&self) -> Option<usize> {
        self.network.find(&self.monitor.leader()?.name)
    }

    fn names(&self, hosts: &[usize]) -> Vec<String> {
        hosts.iter().map(|at| self.network.hosts()[*at].name.clone()).collect()
    }

    /// Returns the indexes of the hosts that a fault's target, such as `leader`, stands for at this
    /// moment.
    fn resolve(&mut self, target: &crate::fault::target::Target) -> Result<Vec<usize>, Failure> {
        let leader = if target.needs_leader() { Some(self.leader()?) } else { None };
        let names: Vec<String> =
            self.network.hosts().iter().map(|host| host.name.clone()).collect();
        let (nodes, rest) = names.split_at(self.options.nodes);
        let topology = Topology { nodes, clients: &rest[..self.options.clients], leader };
        let found = target
            .resolve(&topology, &mut self.random)
            .map_err(|why| Exit::Usage.with_message(why))?;
        Ok(found.iter().filter_map(|name| self.network.find(name)).collect())
    }
}

fn cannot_ask(error: clerk::ClerkError) -> Failure {
    Exit::Io.with_message(format!("cannot read the status of the nodes: {error}"))
}

/// Returns the TUN backend if this process may open the TUN device, and the iptables backend
/// otherwise.
pub(crate) fn best_backend() -> Backend {
    let tun = std::fs::OpenOptions::new().read(true).write(true).open(tun::DEVICE);
    if tun.is_ok() { Backend::Tun } else { Backend::Iptables }
}

/// The settings with which a cluster is started.
#[derive(Clone, Debug)]
pub(crate) struct Options {
    /// The `kvnode` program, or `None` to look for it beside this program and then in `PATH`.
    pub(crate) kvnode: Option<PathBuf>,
    /// A second version of `kvnode`. Each node switches to the other version whenever it restarts.
    pub(crate) other_kvnode: Option<PathBuf>,
    /// The directory for data, logs and records. It must exist. Nodes continue with data that is
    /// there already.
    pub(crate) dir: PathBuf,
    pub(crate) nodes: usize,
    pub(crate) clients: usize,
    /// The speed of the nodes' disks, as `--disk` describes it. With `None` the disks are not
    /// slowed.
    pub(crate) disk: Option<String>,
    /// More arguments for `kvnode run`.
    pub(crate) run_args: Vec<String>,
    /// Whether every second node keeps a short log, so that snapshots are taken and sent. It is
    /// ignored if there are `run_args`.
    pub(crate) short_logs: bool,
    /// Whether nodes write a trace of the entries that they apply.
    pub(crate) apply_traces: bool,
    /// Whether nodes start under libfaketime, so that their clocks can jump without a restart.
    pub(crate) adjustable_clocks: bool,
    /// The network backend, or `None` for the best one that this host supports.
    pub(crate) backend: Option<Backend>,
    /// The seed for the random choice of targets and packets.
    pub(crate) seed: u64,
    /// The instant from which the timestamps in `faults.jsonl` are counted, in nanoseconds.
    pub(crate) epoch: Instant,
}
