//! The hosts of a cluster that chaos has started itself: a network namespace on this machine for
//! each node and client. They support every fault, and none of them outlives this process.
//!
//! To connect from host `i`, a client thread first calls
//! `local.network().hosts()[i].network.enter()`.

mod damage; // damage that can be undone
pub(crate) mod disks; // slow disks and power cuts
mod faults; // what each fault does here, and how it is undone
mod files; // damage to a node's files
pub(crate) mod node; // one process
mod operator; // members that leave and return
mod recover; // a new cluster of one node

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cli::words::quote;
use fastrand::Rng;

use self::disks::{Disk, DiskBackend, PlannedDisk};
use self::faults::Held;
use self::node::Node;
use super::health::{Contact, Job, Monitor, Runner};
use super::lock::{self, Lock};
use crate::exit::{Exit, Failure};
use crate::host::disk::image::Entrance;
use crate::host::network::{Backend, Network};
use crate::host::processes::Processes;
use crate::host::{namespaces, programs, tun};
use crate::journal::{Journal, Undo, pending_steps};
use crate::system::{DeployedNode, Deployment, System};

/// How long to wait for the lock on the cluster's directory, which a killed `chaos` may still hold.
const LOCK_WAIT: Duration = Duration::from_secs(5);
/// The name of the file that holds the id of the chaos process that owns the cluster.
pub(crate) const PID: &str = "pid";
/// The name of a marker file, which exists once the `setup` command of the system under test has
/// succeeded for the present data.
const SETUP_DONE: &str = "setup-done";

/// A cluster that chaos has started on this machine: its nodes, its network and the active faults.
pub(crate) struct Local {
    network: Network,
    processes: Processes,
    nodes: Vec<Node>,
    /// The disk of each node.
    disks: Vec<Disk>,
    /// The member list, in the format of `kvnode init --cluster`.
    members: String,
    monitor: Monitor,
    held: Vec<Held>,
    journal: Journal,
    random: Rng,
    options: Options,
    _marked: ProcessMarkGuard,
    _lock: Lock,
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

impl Local {
    /// Moves this process into new Linux namespaces, and creates the network and starts the nodes
    /// there. Nodes may still be electing a leader when this returns.
    ///
    /// It must be called while the process has one thread.
    ///
    /// `system` describes another system to test; with `None` the nodes run `kvnode`.
    ///
    /// # Errors
    ///
    /// The directory is in use or needs `chaos clean`, this host cannot create namespaces, or a
    /// node cannot be initialised or started.
    pub(super) fn start(mut options: Options, system: Option<System>) -> Result<Local, Failure> {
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

        let backend = options.backend.unwrap_or_else(best_backend);
        let entrance = if system.is_some() { Entrance::Mount } else { Entrance::Link };
        let plan = |number| PlannedDisk::new(&format!("n{number}"), entrance, &options, &mark);
        let planned: Result<Vec<PlannedDisk>, _> = (1..=options.nodes).map(plan).collect();
        let planned = planned.map_err(io("prepare a disk"))?;
        namespaces::enter()?;
        let disks = planned.into_iter().map(|disk| disk.create(options.nodes, &mut journal));
        let disks: Vec<Disk> = disks.collect::<Result<_, _>>().map_err(io("create a disk"))?;
        let processes = Processes::begin(&mark)?;
        let network = Network::make(options.nodes, options.clients, backend, options.seed)?;
        let hosts = &network.hosts()[..options.nodes];
        let launcher::Cluster { nodes, members, .. } =
            launcher::Cluster::new(&kvnode, &options.dir, hosts.iter().map(Node::addresses));
        let mut nodes: Vec<Node> = nodes
            .into_iter()
            .zip(hosts.iter().zip(&disks))
            .map(|(node, (host, disk))| Node::new(node, host, disk, &options, &mark))
            .collect();
        if options.adjustable_clocks {
            nodes.iter_mut().try_for_each(|node| node.set_clock_offset(0))?;
        }
        let runner = system.map(|system| {
            let addresses = hosts
                .iter()
                .map(|host| DeployedNode { name: host.name.clone(), address: host.address })
                .collect();
            let deployment =
                Arc::new(Deployment { system, nodes: addresses, dir: options.dir.clone(), mark });
            for (at, node) in nodes.iter_mut().enumerate() {
                node.deploy(&deployment, at);
            }
            Runner { deployment, processes: processes.clone() }
        });
        let endpoints = nodes.iter().map(|node| node.client_addr.clone()).collect();
        let monitor = Monitor::local(Contact::plain(endpoints), runner);
        let random = Rng::with_seed(options.seed);
        let mut cluster = Local {
            network,
            processes,
            nodes,
            disks,
            members,
            monitor,
            held: Vec::new(),
            journal,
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

    pub(super) fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Runs the one-time `setup` command of the system under test, if it has one that has not
    /// succeeded yet. Returns whether this call ran the command.
    pub(super) fn run_setup(&self) -> Result<bool, Failure> {
        let done = self.options.dir.join(SETUP_DONE);
        let Some(Runner { deployment, processes }) = self.monitor.runner() else {
            return Ok(false);
        };
        let Some(setup) = deployment.system.setup.as_ref().filter(|_| !done.exists()) else {
            return Ok(false);
        };
        Job::start(processes, &self.network.hosts()[0].network, deployment.command(setup, 0))
            .map_err(|error| format!("cannot start: {error}"))
            .and_then(|job| job.finish(Instant::now() + node::PREPARE_TIMEOUT))
            .map_err(|why| Exit::Io.with_message(format!("the command `setup` {why}")))?;
        std::fs::write(done, "")?;
        Ok(true)
    }

    /// Sends SIGTERM to all nodes and waits for them, and then closes their disks. A node that does
    /// not exit is killed.
    pub(super) fn stop(&mut self) -> Result<(), Failure> {
        for node in &mut self.nodes {
            node.terminate();
        }
        for node in &mut self.nodes {
            node.wait_end();
        }
        let _ = std::fs::remove_file(self.options.dir.join(PID)); // a stale file is harmless
        self.close_disks()
            .map_err(|error| Exit::Io.with_message(format!("cannot close a disk: {error}")))
    }

    /// Kills what still runs on the nodes' hosts, and leaves their data in plain directories.
    fn close_disks(&mut self) -> std::io::Result<()> {
        self.disks.iter().try_for_each(Disk::heal)?;
        for node in &self.nodes {
            node.processes.kill();
        }
        self.disks.iter_mut().try_for_each(Disk::close)
    }

    /// Runs `kvnode init` for nodes without a data directory.
    fn init(&mut self) -> Result<(), Failure> {
        for at in 0..self.nodes.len() {
            if !self.disks[at].has_data() {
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
        // A power cut may have failed halfway, and a node must not trust a disk without power.
        self.disks[at].restore_power(self.options.seed)?;
        self.nodes[at].start(&self.processes, &self.network.hosts()[at])
    }
}

impl Drop for Local {
    fn drop(&mut self) {
        let _ = self.close_disks(); // otherwise the journal leaves it to `chaos clean`
    }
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
    pub(crate) disk_backend: DiskBackend,
    /// More arguments for `kvnode run`.
    pub(crate) run_args: Vec<String>,
    /// Whether every other node keeps only a short log, so that snapshots are taken and sent. This
    /// is ignored if `run_args` is not empty.
    pub(crate) short_logs: bool,
    /// Whether nodes write a trace of the entries that they apply.
    pub(crate) apply_traces: bool,
    /// Whether nodes start under libfaketime, so that their clocks can jump without a restart.
    pub(crate) adjustable_clocks: bool,
    /// The network backend, or `None` for the best one that this host supports.
    pub(crate) backend: Option<Backend>,
    /// The seed for random choices, such as which nodes a fault hits and which packets are lost.
    pub(crate) seed: u64,
    /// The instant from which the timestamps in `faults.jsonl` are counted, in nanoseconds.
    pub(crate) epoch: Instant,
}
