//! A cluster of real nodes, and the faults in it.
//!
//! ```text
//! let mut cluster = Cluster::start(options, None)?;    // or Cluster::attach
//! cluster.wait_healthy(limit)?;
//! let injected = cluster.inject(&Fault::parse(&["pause", "leader"])?, Until::Healed)?;
//! cluster.turn()?;                                     // every few milliseconds
//! let healed = cluster.heal(injected.id)?;
//! ```
//!
//! A [`Cluster`] chooses the targets of a fault, keeps the list of active faults, and knows which
//! hosts still reach each other. Only the way to reach a host differs between a cluster that chaos
//! has started and one that somebody has deployed, and that is behind the trait [`Hosts`].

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
    /// Whether faults are refused that would leave clients without a majority.
    keeps_majority: bool,
    active: Vec<ActiveFault>,
    connectivity: Vec<Connectivity>,
    last_id: u64,
    record: Option<Record>,
    random: Rng,
}

/// The machines of a cluster, on which faults are made and undone. A fault is known by its number.
trait Hosts {
    /// Fails if these hosts do not support the fault.
    fn check(&self, fault: &Fault) -> Result<(), Failure>;

    /// Makes the change of a fault. After an error, `end` undoes the part that was made.
    fn begin(&mut self, order: &Order<'_>) -> Result<(), Failure>;

    /// Returns whether the fault has left anything to undo, which a restart has not.
    fn is_in_force(&self, id: u64) -> bool;

    /// Returns whether the fault affects the processes or files of this host.
    fn holds(&self, id: u64, host: usize) -> bool;

    /// Returns the fault's effect so far.
    fn effect(&mut self, id: u64) -> Result<Effect, Failure>;

    /// Undoes the fault, and returns its whole effect. After an error it can be called again.
    fn end(&mut self, id: u64) -> Result<Effect, Failure>;

    /// Does the work that is due, and notices nodes or hosts that have gone.
    fn turn(&mut self) -> Result<(), Failure>;

    /// Fails with `Exit::Late` if a node has exited without a fault.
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

/// A fault as the hosts get it.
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
    /// How the process has exited, if it did so without a fault.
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
    /// Moves this process into namespaces of its own, and starts a cluster there, which ends with
    /// this process. Nodes may still be electing when this returns. Without a `system` they are
    /// kvraft's.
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

    /// Takes charge of a deployed cluster, and of the faults that its hosts have. Unless
    /// `allows_outage` is set, it refuses faults that would take the majority away.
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

    /// Returns the hosts of a cluster that chaos has started.
    pub(crate) fn local(&self) -> Option<&Local> {
        if let AnyHosts::Local(local) = &self.hosts { Some(local) } else { None }
    }

    /// Returns the hosts of a deployed cluster.
    pub(crate) fn deployed(&mut self) -> Option<&mut Deployed> {
        if let AnyHosts::Deployed(deployed) = &mut self.hosts { Some(deployed) } else { None }
    }

    pub(crate) fn layout(&self) -> &Layout {
        &self.layout
    }

    pub(crate) fn monitor(&self) -> &Monitor {
        &self.monitor
    }

    /// Returns the mechanism of network faults.
    pub(crate) fn backend(&self) -> Backend {
        self.local().map_or(Backend::Iptables, |local| local.network().backend())
    }

    /// Returns every change of connectivity since the cluster started, the oldest first.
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

    /// Waits until all nodes have applied what is committed now, and then compares their digests.
    /// Other clients may go on writing to a deployed cluster, so there only those nodes are
    /// compared that happen to be at the same position.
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
            local.stop();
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
