//! A cluster of real node processes, into which faults are injected.
//!
//! ```text
//! let mut cluster = Cluster::start(options, None)?;    // or Cluster::attach
//! cluster.wait_healthy(limit)?;
//! let injected = cluster.inject(&Fault::parse(&["pause", "leader"])?, Until::Healed)?;
//! cluster.turn()?;                                     // every few milliseconds
//! let healed = cluster.heal(injected.id)?;
//! ```
//!
//! A [`Cluster`] chooses the nodes and links that a fault hits, keeps the list of active faults,
//! and knows which hosts can still reach each other. It works the same for a *local* cluster, which
//! chaos has started itself, and for a *deployed* one, which runs independently of chaos. The trait
//! [`Hosts`] hides how their hosts are reached.

pub(crate) mod active; // active faults
pub(crate) mod conditions; // what the active faults leave of the cluster
pub(crate) mod deployed; // hosts that chaos reaches through a command such as ssh
pub(crate) mod health; // readiness and the leader, for every system
pub(crate) mod local; // hosts that are namespaces on this machine
pub(crate) mod lock; // the lock on the directory
mod record; // faults.jsonl

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use clerk::internal::{Overview, Verdict};
use fastrand::Rng;
use serde::Serialize;

use self::active::{ActiveFault, Until};
use self::conditions::Connectivity;
use self::deployed::Deployed;
use self::health::{HEALTHY, Health, Monitor, cannot_ask};
use self::local::Local;
use self::record::Record;
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::fault::aim::Change;
use crate::fault::effect::Effect;
use crate::fault::target::Layout;
use crate::host::network::Backend;
use crate::system::System;

/// A cluster of real nodes with its active faults.
pub(crate) struct Cluster {
    hosts: AnyHosts,
    layout: Layout,
    monitor: Monitor,
    /// Whether to refuse faults that would leave clients without a majority.
    keeps_majority: bool,
    active: Vec<ActiveFault>,
    connectivity: Vec<Connectivity>,
    last_id: u64,
    record: Option<Record>,
    random: Rng,
}

/// Applies and undoes faults on the hosts of a local or deployed cluster. The parameter `id` of its
/// methods is the number of a fault.
trait Hosts {
    /// Fails if these hosts do not support the fault.
    fn check(&self, fault: &Fault) -> Result<(), Failure>;

    /// Applies a fault to the hosts. After an error, `end` undoes whatever was already applied.
    fn begin(&mut self, order: &Order<'_>) -> Result<(), Failure>;

    /// Returns whether anything of fault `id` remains to be undone. Nothing remains of an
    /// instantaneous fault, such as a restart.
    fn is_in_force(&self, id: u64) -> bool;

    /// Returns whether fault `id` affects the processes or files of `host`.
    fn holds(&self, id: u64, host: usize) -> bool;

    /// Returns what fault `id` has measurably done so far, such as packets dropped or nodes killed.
    fn effect(&mut self, id: u64) -> Result<Effect, Failure>;

    /// Undoes fault `id`, and returns its total effect. After an error, the call can be repeated.
    fn end(&mut self, id: u64) -> Result<Effect, Failure>;

    /// Does the periodic work: drives crash loops, and notices exited nodes and lost hosts.
    fn turn(&mut self) -> Result<(), Failure>;

    /// Fails with `Exit::Late` if a node has exited although no fault has killed it.
    fn check_running(&mut self) -> Result<(), Failure>;

    /// Describes the process of each node.
    fn node_states(&mut self) -> Vec<NodeState>;
}

enum AnyHosts {
    Local(Box<Local>),
    Deployed(Box<Deployed>),
}

impl AnyHosts {
    fn get(&self) -> &dyn Hosts {
        match self {
            AnyHosts::Local(local) => &**local,
            AnyHosts::Deployed(deployed) => &**deployed,
        }
    }

    fn get_mut(&mut self) -> &mut dyn Hosts {
        match self {
            AnyHosts::Local(local) => &mut **local,
            AnyHosts::Deployed(deployed) => &mut **deployed,
        }
    }
}

/// The instruction to apply a fault, as it is passed to [`Hosts::begin`].
struct Order<'a> {
    id: u64,
    /// The fault as it was requested, such as `pause leader`.
    fault: &'a str,
    targets: &'a [String],
    change: &'a Change,
    until: Until,
}

/// The process of a node and its addresses, as `chaos status` shows them.
#[derive(Default, Serialize)]
pub(crate) struct NodeState {
    /// One word for the state of the process, such as `running` or `paused`.
    pub(crate) process: String,
    /// The exit status in words, if the process has exited although no fault has killed it.
    ended: Option<String>,
    pid: Option<u32>,
    address: String,
    peer_addr: Option<String>,
    http_addr: Option<String>,
    log: Option<PathBuf>,
    data: Option<PathBuf>,
}

/// The result of comparing nodes that have applied the same log entries.
pub(crate) struct Converged {
    /// A description of how the nodes' states differ, or `None` if they are equal.
    pub(crate) differ: Option<String>,
}

impl Cluster {
    /// Moves this process into new Linux namespaces, and starts a local cluster there, which ends
    /// with this process. Nodes may still be electing a leader when this returns. `system`
    /// describes another system to test; with `None` the nodes run `kvnode`.
    ///
    /// It must be called while the process has one thread.
    ///
    /// # Errors
    ///
    /// The directory is in use or needs `chaos clean`, this host cannot create namespaces, or a
    /// node cannot be initialised or started.
    pub(crate) fn start(
        options: local::Options,
        system: Option<System>,
    ) -> Result<Cluster, Failure> {
        let layout = Layout::numbered(options.nodes, options.clients);
        let local = Local::start(options.clone(), system)?;
        let monitor = local.monitor().clone();
        let hosts = AnyHosts::Local(Box::new(local));
        let mut cluster = Cluster::new(hosts, layout, monitor, options.seed);
        cluster.record_in(&options.dir, options.epoch)?;
        Ok(cluster)
    }

    /// Creates a `Cluster` for a deployed cluster, and adopts the faults that are already active on
    /// its hosts. Unless `allows_outage` is set, faults that would leave no majority are refused.
    pub(crate) fn attach(mut deployed: Deployed, allows_outage: bool, seed: u64) -> Cluster {
        let layout = deployed.layout();
        let monitor = deployed.monitor();
        let active = deployed.adopt_faults();
        let last_id = active.iter().map(|active| active.id).max().unwrap_or(0);
        let cluster = Cluster::new(AnyHosts::Deployed(Box::new(deployed)), layout, monitor, seed);
        Cluster { keeps_majority: !allows_outage, active, last_id, ..cluster }
    }

    fn new(hosts: AnyHosts, layout: Layout, monitor: Monitor, seed: u64) -> Cluster {
        Cluster {
            hosts,
            layout,
            monitor,
            keeps_majority: false,
            active: Vec::new(),
            connectivity: Vec::new(),
            last_id: 0,
            record: None,
            random: Rng::with_seed(seed),
        }
    }

    /// Writes all further faults to `faults.jsonl` in `dir`, with times that count from `epoch`.
    pub(crate) fn record_in(&mut self, dir: &Path, epoch: Instant) -> Result<(), Failure> {
        let cannot = |error| Exit::Io.with_message(format!("cannot write faults.jsonl: {error}"));
        self.record = Some(Record::open(dir, epoch).map_err(cannot)?);
        Ok(())
    }

    /// Returns the hosts of a cluster that chaos has started, or `None` for a deployed cluster.
    pub(crate) fn local(&self) -> Option<&Local> {
        if let AnyHosts::Local(local) = &self.hosts { Some(local) } else { None }
    }

    /// Returns the hosts of a deployed cluster, or `None` if chaos has started the cluster.
    pub(crate) fn deployed(&mut self) -> Option<&mut Deployed> {
        if let AnyHosts::Deployed(deployed) = &mut self.hosts { Some(deployed) } else { None }
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Returns the backend that implements network faults: TUN devices or iptables.
    pub(crate) fn backend(&self) -> Backend {
        self.local().map_or(Backend::Iptables, |local| local.network().backend())
    }

    /// Returns the record of which hosts could reach which nodes at each time, the oldest entry
    /// first. Entries are added when faults begin and end.
    pub(crate) fn connectivity(&self) -> &[Connectivity] {
        &self.connectivity
    }

    /// Describes the process of each node.
    pub(crate) fn node_states(&mut self) -> Vec<NodeState> {
        self.hosts.get_mut().node_states()
    }

    /// Keeps the cluster from raising its feature level, which says what operations and formats it
    /// may use. Nodes that run an older `kvnode` can then always take part.
    pub(crate) fn pin_level(&self) -> Result<(), Failure> {
        let pin = || {
            let overview = self.monitor.overview()?;
            let statuses = overview.rows.iter().filter_map(|row| row.status());
            let level = statuses.map(|status| status.level.level).max();
            self.monitor.driver()?.pin_level(level).map(drop).map_err(cannot_ask)
        };
        // A new cluster may raise its level between the two requests.
        pin().or_else(|_| pin())
    }

    /// Waits until a new cluster has raised its feature level as far as its nodes support.
    pub(crate) fn wait_for_level(&self, limit: Duration) -> Result<(), Failure> {
        self.monitor.await_for(limit, || {
            let overview = self.monitor.overview()?;
            let mut statuses = overview.rows.iter().filter_map(|row| row.status());
            let is_raised = statuses.any(|status| status.level.level == status.level_max);
            Ok(is_raised.then_some(()).ok_or(Exit::Late.with_message("the level does not rise")))
        })
    }

    /// Waits until all nodes are ready after the start. Then runs the one-time `setup` command of
    /// the system under test, if it has one that has not succeeded yet.
    ///
    /// # Errors
    ///
    /// The nodes are not ready within `limit`, or `setup` fails.
    pub(crate) fn set_up(&mut self, limit: Duration) -> Result<(), Failure> {
        self.wait_healthy(limit)?;
        if self.local().map_or(Ok(false), Local::run_setup)? {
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
        self.monitor.clone().await_for(limit, || {
            self.turn()?;
            self.check_running()?;
            let health = self.monitor.health(self.layout.node_names())?;
            if health.verdict == HEALTHY {
                return Ok(Ok(health));
            }
            Ok(Err(Exit::Late
                .with_message(format!("not healthy after {limit:?}: {}", health.headline))))
        })
    }

    /// Waits until all nodes have caught up with the leader, and then compares their digests. On a
    /// deployed cluster other clients may keep writing, so only nodes that happen to be at the same
    /// position are compared.
    ///
    /// # Errors
    ///
    /// `Exit::Late` if the nodes do not converge within `limit`.
    pub(crate) fn converge(&mut self, limit: Duration) -> Result<Converged, Failure> {
        self.monitor.clone().await_for(limit, || {
            self.wait_healthy(limit)?;
            let overview = self.monitor.overview()?;
            let digests = digests_by_position(&overview);
            let is_still = digests.len() == 1 || self.local().is_none();
            if is_still && overview.verdict == Verdict::Healthy {
                let differ = digests.values().find(|digests| digests.len() > 1).map(|digests| {
                    format!(
                        "nodes that have applied the same writes hold different data: digests {}",
                        digests.join(" and ")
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

    /// Checks that no node has exited unexpectedly.
    ///
    /// # Errors
    ///
    /// `Exit::Late`, with the end of that node's log or the command that shows it.
    pub(crate) fn check_running(&mut self) -> Result<(), Failure> {
        self.hosts.get_mut().check_running()
    }

    /// Notices nodes that have exited, heals faults at their deadline, and drives crash loops. Call
    /// this every few milliseconds.
    ///
    /// # Errors
    ///
    /// A fault cannot be healed, a node in a crash loop cannot be killed or started, or a deployed
    /// host is lost.
    pub(crate) fn turn(&mut self) -> Result<(), Failure> {
        let turned = self.hosts.get_mut().turn();
        self.heal_due().and(turned)
    }

    /// Heals all faults, and stops the nodes if chaos has started them.
    ///
    /// # Errors
    ///
    /// A fault cannot be healed. The nodes then keep running.
    pub(crate) fn stop(&mut self) -> Result<(), Failure> {
        self.heal_all()?;
        if let AnyHosts::Local(local) = &mut self.hosts {
            local.stop()?;
        }
        Ok(())
    }
}

/// Returns the distinct digests that nodes report, for each log position that a node has applied.
fn digests_by_position(overview: &Overview) -> BTreeMap<u64, Vec<String>> {
    let mut digests = BTreeMap::<u64, Vec<String>>::new();
    for status in overview.rows.iter().filter_map(|row| row.status()) {
        let there = digests.entry(status.digest_index.0).or_default();
        let digest = format!("{:016x}", status.state_digest);
        if !there.contains(&digest) {
            there.push(digest);
        }
    }
    digests
}

/// Converts a duration to whole milliseconds.
pub(crate) fn ms(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
