//! A running store of any kind. Dropping it kills its processes and removes its data.

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use launcher::{Disks, Node};
use nix::sys::signal::{Signal, killpg};
use nix::sys::wait::{Id, WaitPidFlag, waitid};
use nix::unistd::Pid;
use tempfile::TempDir;
use tokio::runtime::Builder;
use tokio::task::{JoinHandle, JoinSet, LocalSet, spawn_blocking};

use crate::load::{Figures, Plan};
use crate::options::Options;
use crate::point::{Operation, Point};
use crate::process::{
    WAIT_MAX, output, proc_field, proc_mib, processor_seconds, wait_for, wait_in_steps,
};
use crate::watchers::{Audience, median_delay_ms};
use crate::{etcd, kvraft, redis};

/// The interval between the requests that test whether a store serves again. It is the resolution
/// of the measured restart and failover times.
const ATTEMPT_EVERY: Duration = Duration::from_millis(10);

/// For how long [`Cluster::stall`] stalls a disk.
pub(crate) const STALL: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Store {
    Kvraft,
    Kvetcd,
    Etcd,
    Redis,
}

impl Store {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Store::Kvraft => "kvraft",
            Store::Kvetcd => "kvraft through kvetcd",
            Store::Etcd => "etcd",
            Store::Redis => "Redis",
        }
    }

    async fn run(self, address: &str, point: Point, plan: Plan) -> Result<Figures> {
        match self {
            Store::Kvraft => kvraft::run(address, point, plan).await,
            Store::Kvetcd | Store::Etcd => etcd::run(address, point, plan).await,
            Store::Redis => redis::run(address, point, plan).await,
        }
    }
}

/// The processor time and disk writes that a cluster's servers have used since their start.
#[derive(Clone, Copy)]
pub(crate) struct Usage {
    /// The processor time of all nodes and the gateway together.
    pub(crate) processor_seconds: f64,
    /// The bytes written to disk per node, averaged over the running nodes.
    pub(crate) disk_bytes: f64,
}

pub(crate) struct Cluster {
    pub(crate) store: Store,
    pub(crate) nodes: Vec<Node>,
    gateway: Option<Node>,
    pub(crate) disks: Option<Disks>,
    _dir: TempDir,
}

impl Cluster {
    /// Starts `count` nodes. With a `sync_delay`, each has an emulated disk on which every sync
    /// takes that much longer.
    pub(crate) fn start(
        options: &Options,
        store: Store,
        count: usize,
        sync_delay: Option<Duration>,
        configure: impl Fn(&mut Node),
    ) -> Result<Cluster> {
        let dir = TempDir::with_prefix("bench-")?;
        let server = if store == Store::Kvetcd { Store::Kvraft } else { store };
        let mut members =
            launcher::Cluster::on_free_ports(&options.program(server)?, dir.path(), count)?;
        members.nodes.iter_mut().for_each(configure);
        match store {
            Store::Kvraft | Store::Kvetcd => members.init_all()?,
            Store::Etcd => etcd::configure(&mut members.nodes),
            Store::Redis => redis::configure(&mut members.nodes)?,
        }
        let disks = sync_delay.map(|delay| slow_disks(&mut members.nodes, delay)).transpose()?;
        let mut gateway = None;
        if store == Store::Kvetcd {
            // This port is known to differ from all others, and nothing here needs HTTP.
            let address = members.nodes[0].http_addr.take().context("no port")?;
            let args =
                ["--listen", &address, "--endpoints", &members.endpoints()].map(String::from);
            let program = options.program(store)?;
            let mut node = Node::new(&program, dir.path(), "gateway", address, String::new());
            node.run_args = args.into();
            node.start(plain_command(&node), launcher::spawn)?;
            gateway = Some(node);
        }
        let mut cluster = Cluster { store, nodes: members.nodes, gateway, disks, _dir: dir };
        for number in 0..count {
            cluster.start_node(number)?;
        }
        Ok(cluster)
    }

    fn start_node(&mut self, number: usize) -> Result<()> {
        let node = &mut self.nodes[number];
        let command = match self.store {
            Store::Kvraft | Store::Kvetcd => node.run_command(),
            Store::Etcd | Store::Redis => plain_command(node),
        };
        Ok(node.start(command, launcher::spawn)?)
    }

    pub(crate) async fn run(&self, point: Point, plan: Plan) -> Result<Figures> {
        self.run_at(self.entrance().await?, point, plan).await
    }

    /// Runs one measurement of throughput and latency, with clients that connect to `address`.
    /// `point` describes the requests and clients, and `plan` says how long they run.
    pub(crate) async fn run_at(&self, address: &str, point: Point, plan: Plan) -> Result<Figures> {
        self.store.run(address, point, plan).await
    }

    /// Starts a measurement at node `number` on a thread of its own, so that it is independent of
    /// any other load.
    pub(crate) fn run_beside(
        &self,
        number: usize,
        point: Point,
        seconds: f64,
    ) -> JoinHandle<Result<Figures>> {
        let store = self.store;
        let address = self.address(number).to_owned();
        spawn_blocking(move || {
            let runtime = Builder::new_current_thread().enable_all().build()?;
            LocalSet::new().block_on(&runtime, store.run(&address, point, Plan::Seconds(seconds)))
        })
    }

    /// Returns the longest time in which a writer or a reader at a follower gets no success, while
    /// the disk of the leader or of the other follower stalls. Afterwards its syncs have the delay
    /// `usual` again.
    pub(crate) async fn stall(
        &self,
        is_leader: bool,
        puts: Point,
        usual: Duration,
    ) -> Result<Duration> {
        let disks = self.disks.as_ref().context("the disks are not emulated")?;
        let leader = self.leader().await?;
        let [entrance, other] = [1, 2].map(|offset| (leader + offset) % self.nodes.len());
        let stalled = if is_leader { leader } else { other };
        let seconds = 2.0 * STALL.as_secs_f64();
        let clients = [puts, Point { operation: Operation::Get, ..puts }]
            .map(|point| self.run_beside(entrance, point, seconds));
        for delay in [Duration::from_secs(60), usual] {
            tokio::time::sleep(STALL).await;
            disks.delay_syncs(stalled, delay)?;
        }
        let mut longest = Duration::ZERO;
        for client in clients {
            let figures = client.await??;
            ensure!(!figures.latency_us.is_empty(), "no request has succeeded");
            longest = longest.max(figures.stall);
        }
        Ok(longest)
    }

    /// Reads all keys that start with `KEY_PREFIX`, and returns how long that took. Fails unless
    /// there are exactly `key_count` of them.
    pub(crate) async fn list(&self, key_count: u32) -> Result<Duration> {
        let address = self.entrance().await?.to_owned();
        let began = Instant::now();
        let (count, time) = match self.store {
            // On a thread, because the generator of other load seldom yields.
            Store::Kvraft => {
                spawn_blocking(move || (kvraft::list(&address), began.elapsed())).await?
            }
            _ => (etcd::list(&address).await, began.elapsed()),
        };
        let count = count?;
        ensure!(count == key_count as usize, "a list has {count} keys instead of {key_count}");
        Ok(time)
    }

    /// Measures the median time from sending a put until a watcher receives its event, in
    /// milliseconds. `audience` gives the number of watchers and the rate of puts.
    pub(crate) async fn event_delay_ms(&self, audience: Audience, seconds: f64) -> Result<f64> {
        let address = self.entrance().await?;
        match self.store {
            Store::Kvraft => median_delay_ms::<kvraft::Client>(address, audience, seconds).await,
            _ => median_delay_ms::<etcd::Client>(address, audience, seconds).await,
        }
    }

    /// Returns the address of the leading kvnode, or `None` if the store is not kvraft.
    pub(crate) async fn kvraft_leader(&self) -> Result<Option<&str>> {
        let is_kvraft = matches!(self.store, Store::Kvraft | Store::Kvetcd);
        Ok(is_kvraft.then_some(&self.nodes[self.leader().await?].client_addr))
    }

    /// Returns the address to which clients send their load: the leader's, or the gateway's.
    pub(crate) async fn entrance(&self) -> Result<&str> {
        Ok(self.address(self.leader().await?))
    }

    /// Returns the address at which clients reach node `number`: its own, or that of the gateway.
    fn address(&self, number: usize) -> &str {
        &self.gateway.as_ref().unwrap_or(&self.nodes[number]).client_addr
    }

    /// Returns the addresses of all nodes, beginning with node `first`, or that of the gateway.
    pub(crate) fn endpoints_from(&self, first: usize) -> String {
        let count = self.nodes.len();
        let mut all = Vec::from_iter((0..count).map(|step| self.address((first + step) % count)));
        all.dedup();
        all.join(",")
    }

    /// Returns the URL at which clients of HTTP reach node `number`.
    pub(crate) fn url(&self, number: usize) -> Result<String> {
        let address = match self.store {
            Store::Kvraft => self.nodes[number].http_addr.as_deref().context("no port for HTTP")?,
            _ => self.address(number),
        };
        Ok(format!("http://{address}"))
    }

    /// Waits until all running nodes are ready, and returns the leader's index in `nodes`.
    /// Measuring while a follower is still starting would make the leader look faster.
    pub(crate) async fn leader(&self) -> Result<usize> {
        wait_for(async || {
            let mut leader = None;
            for (number, node) in self.nodes.iter().enumerate() {
                if node.pid().is_none() {
                    continue;
                }
                let leads = match self.store {
                    Store::Kvraft | Store::Kvetcd => kvraft::leads(&node.client_addr),
                    Store::Etcd => etcd::leads(&node.client_addr).await,
                    Store::Redis => redis::leads(&node.client_addr),
                };
                if leads.with_context(|| format!("{} is not ready", node.name))? {
                    leader = Some(number);
                }
            }
            if let Some(gateway) = &self.gateway {
                etcd::get(&gateway.client_addr).await.context("the gateway is not ready")?;
            }
            leader.context("no leader")
        })
        .await
    }

    async fn wait_for_read(&self, number: usize) -> Result<()> {
        let Node { name, client_addr, .. } = &self.nodes[number];
        let get = async || match self.store {
            Store::Kvraft | Store::Kvetcd => kvraft::get(client_addr),
            Store::Etcd => etcd::get(client_addr).await,
            Store::Redis => redis::get(client_addr),
        };
        wait_in_steps(ATTEMPT_EVERY, get).await.with_context(|| format!("{name} does not serve"))
    }

    /// Kills a follower, and returns its index in `nodes`.
    pub(crate) async fn kill_follower(&mut self) -> Result<usize> {
        let follower = (self.leader().await? + 1) % self.nodes.len();
        self.nodes[follower].kill()?;
        Ok(follower)
    }

    /// Restarts node `number`, killing it first if it runs. Returns the time from its start until
    /// it has answered a get.
    pub(crate) async fn restart(&mut self, number: usize) -> Result<Duration> {
        self.nodes[number].kill()?;
        let started = Instant::now();
        self.start_node(number)?;
        self.wait_for_read(number).await?;
        Ok(started.elapsed())
    }

    /// Sends `signal` to the leader, measures the time until a put succeeds, and restarts that
    /// node. No put waits for an earlier one, because then we would measure our own timeout.
    pub(crate) async fn fail_over(&mut self, signal: Signal) -> Result<Duration> {
        let leader = self.leader().await?;
        let address = self.address((leader + 1) % self.nodes.len());
        let mut puts = JoinSet::new();
        let failed = Instant::now();
        self.nodes[leader].signal(signal)?;
        // Until the signal has taken effect, the old leader could still commit a put.
        let has_effect = WaitPidFlag::WEXITED | WaitPidFlag::WSTOPPED | WaitPidFlag::WNOWAIT;
        waitid(Id::Pid(pid(&self.nodes[leader])?), has_effect)?;
        let mut ticks = tokio::time::interval(ATTEMPT_EVERY);
        let gap = loop {
            ensure!(failed.elapsed() < WAIT_MAX, "no put has succeeded");
            tokio::select! {
                Some(put) = puts.join_next() => if let Ok(()) = put? {
                    break failed.elapsed();
                },
                _ = ticks.tick() => {
                    let address = address.to_owned();
                    match self.store {
                        Store::Kvraft => puts.spawn_blocking(move || kvraft::put(&address)),
                        _ => puts.spawn_local(async move { etcd::put(&address).await }),
                    };
                }
            }
        };
        drop(puts);
        self.restart(leader).await?;
        Ok(gap)
    }

    /// Returns a memory field of `/proc/PID/status` in MiB: the largest of any node, plus that of
    /// the gateway.
    pub(crate) fn memory_mib(&self, field: &str) -> Result<f64> {
        let of = |node: &Node| proc_mib(&format!("{}/status", pid(node)?), field);
        Ok(self.largest(of)? + self.gateway.as_ref().map_or(Ok(0.0), of)?)
    }

    pub(crate) fn usage(&self) -> Result<Usage> {
        let nodes = Vec::from_iter(self.nodes.iter().flat_map(pid));
        let mut usage = Usage { processor_seconds: 0.0, disk_bytes: 0.0 };
        for &node in &nodes {
            let written: f64 = proc_field(&format!("{node}/io"), "write_bytes")?.parse()?;
            usage.disk_bytes += written / nodes.len() as f64;
        }
        for server in nodes.into_iter().chain(self.gateway.iter().flat_map(pid)) {
            usage.processor_seconds += processor_seconds(server)?;
        }
        Ok(usage)
    }

    pub(crate) fn disk_mib(&self) -> Result<f64> {
        self.largest(|node| {
            let line = output(Command::new("du").arg("-sk").arg(&node.data_dir))?;
            Ok(line.split('\t').next().unwrap_or_default().parse::<f64>()? / 1024.0)
        })
    }

    fn largest(&self, of: impl Fn(&Node) -> Result<f64>) -> Result<f64> {
        self.nodes.iter().try_fold(0.0, |max, node| Ok(of(node)?.max(max)))
    }

    pub(crate) fn show_logs(&self) {
        for node in self.nodes.iter().chain(&self.gateway) {
            eprintln!("the log of {}:{}", node.name, node.log_end(5));
        }
    }
}

impl Drop for Cluster {
    /// Kills the process group of each node, which includes the children that Redis forks.
    fn drop(&mut self) {
        for group in self.nodes.iter().flat_map(pid) {
            let _ = killpg(group, Signal::SIGKILL);
        }
    }
}

/// Moves the nodes to emulated disks, on which every sync takes `delay` longer.
fn slow_disks(nodes: &mut [Node], delay: Duration) -> Result<Disks> {
    let chaos = launcher::find_in_path("chaos").context("`cargo xtask bench` builds chaos")?;
    let disks = Disks::attach(&chaos, None, nodes)?;
    (0..nodes.len()).try_for_each(|number| disks.delay_syncs(number, delay))?;
    Ok(disks)
}

fn pid(node: &Node) -> Result<Pid> {
    Ok(Pid::from_raw(node.pid().context("a node is down")?.try_into()?))
}

/// Returns the command of a node whose program is not `kvnode`: all its arguments are in
/// `run_args`.
fn plain_command(node: &Node) -> Command {
    let mut command = launcher::command("env");
    command.args(&node.wrapper).arg(&node.kvnode).args(&node.run_args);
    command
}
