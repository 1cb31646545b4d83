//! The state that the steps of the demo share: the nodes, their status, the terminal, and the
//! signals.

use std::io::{self, Write as _};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use clerk::Options;
use clerk::internal::{Driver, role_name};
use cli::words;
use launcher::{Cluster, ProcessState};
use wire::{NodeStatus, RoleName};

use super::faults::{Fault, Faults};
use super::relay::{PortTaken, Relay};
use super::{NODES, RUN_ARGS};
use crate::client::interrupts::{Interrupted, Interrupts};

/// Timeout for steps that usually take much less than a second. The machine may be busy and its
/// disk slow.
const WAIT_MAX: Duration = Duration::from_secs(60);
/// Timeout for a status request.
const ANSWER_WAIT_MAX: Duration = Duration::from_millis(500);
/// The maximum number of attempts to start the cluster, if other processes take the chosen ports.
const STARTS_MAX: usize = 5;
/// Interval of status requests. It is short because it limits the accuracy of the measured times.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// The error for a check of the demo that has failed.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct CheckFailed(pub(super) String);

/// The error for a failed write to standard output.
#[derive(Debug, thiserror::Error)]
#[error("stdout: {0}")]
pub(super) struct StdoutFailed(pub(super) io::Error);

/// The running cluster of the demo, with the means to query it and to wait for it.
pub(super) struct DemoContext {
    pub(super) cluster: Cluster,
    pub(super) faults: Faults,
    /// The relays through which the nodes reach each other.
    relays: Vec<Arc<Relay>>,
    pub(super) interrupts: &'static Interrupts,
    /// The path of this program.
    pub(super) kvcli: PathBuf,
    dir: PathBuf,
    /// The client with which the nodes are asked for their status.
    clerk: Driver,
}

/// Starts the demo's nodes, each behind a relay that carries its peer traffic and can cut it off.
fn start_cluster(
    kvnode: &Path,
    dir: &Path,
    faults: &Faults,
) -> anyhow::Result<(Cluster, Vec<Arc<Relay>>)> {
    let mut cluster = Cluster::on_free_ports(kvnode, dir, NODES)?;
    cluster.run_args = RUN_ARGS.map(String::from).into();
    let private = launcher::free_addresses(Ipv4Addr::LOCALHOST.into(), NODES)?;
    let mut relays = Vec::new();
    for (node, private) in cluster.nodes.iter_mut().zip(private) {
        node.run_args = vec![
            format!("--listen-peer={private}"),
            format!("--advertise-peer={}", node.peer_addr),
        ];
        relays.push(Relay::start(&node.name, node.peer_addr.parse()?, private, faults.clone()));
    }
    cluster.init_all()?;
    cluster.start_all()?;
    Ok((cluster, relays))
}

fn is_port_clash(error: &anyhow::Error) -> bool {
    error.is::<PortTaken>() || error.downcast_ref().is_some_and(launcher::Error::is_port_clash)
}

/// Returns a client that asks nodes for their status, and does not wait long for an answer.
pub(super) fn status_clerk<'a>(
    addresses: impl Iterator<Item = &'a String>,
) -> anyhow::Result<Driver> {
    Ok(Driver::new(addresses, Options::default().with_timeout(ANSWER_WAIT_MAX))?)
}

impl DemoContext {
    /// Starts the nodes. There may be no leader yet when this returns.
    pub(super) fn start(
        kvnode: &Path,
        dir: &Path,
        interrupts: &'static Interrupts,
        kvcli: PathBuf,
    ) -> anyhow::Result<DemoContext> {
        let faults = Faults::default();
        let (cluster, relays) = start_cluster(kvnode, dir, &faults)?;
        let clerk = status_clerk(cluster.nodes.iter().map(|node| &node.client_addr))?;
        Ok(DemoContext { cluster, faults, relays, interrupts, kvcli, dir: dir.into(), clerk })
    }

    /// Returns the command that starts a node, quoted for a shell.
    pub(super) fn run_line(&self, at: usize) -> String {
        let command = self.cluster.run_command(at);
        words::join(std::iter::once(command.get_program()).chain(command.get_args()))
    }

    /// Waits until all nodes follow the same leader. Starts again if another process has taken a
    /// port.
    pub(super) fn open(&mut self) -> anyhow::Result<()> {
        for _ in 1..STARTS_MAX {
            match self.wait_ready() {
                Err(error) if is_port_clash(&error) => {
                    self.cluster.kill_all()?;
                    for dir in self.cluster.nodes.iter().map(|node| &node.data_dir) {
                        std::fs::remove_dir_all(dir)
                            .with_context(|| format!("cannot remove {}", dir.display()))?;
                    }
                    let kvnode = self.cluster.nodes[0].kvnode.clone();
                    *self = Self::start(&kvnode, &self.dir, self.interrupts, self.kvcli.clone())?;
                }
                other => return other,
            }
        }
        self.wait_ready()
    }

    fn wait_ready(&mut self) -> anyhow::Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            self.cluster.check_running()?;
            self.relays.iter().try_for_each(|relay| relay.check_port())?;
            let statuses = self.statuses();
            let all: Vec<&NodeStatus> = statuses.iter().flatten().collect();
            let leader = statuses.iter().position(|status| {
                status.as_ref().is_some_and(|status| status.role == RoleName::Leader)
            });
            if let Some(leader) = leader
                && all.len() == statuses.len()
                && all.iter().all(|status| status.formed && status.leader == all[leader].leader)
            {
                return Ok(());
            }
            if Instant::now() >= deadline {
                anyhow::bail!(
                    "the nodes were not ready within {} s: {}",
                    WAIT_MAX.as_secs(),
                    self.described(&statuses)
                );
            }
            self.interrupts.sleep(5 * POLL_INTERVAL)?;
        }
    }

    /// Returns the index of the leader. If two nodes report that they lead, the one with the higher
    /// term. A node that is cut off does not count, although it may not have stepped down yet.
    pub(super) fn leader(&mut self) -> Option<usize> {
        let statuses = self.statuses();
        let leaders =
            statuses.iter().enumerate().filter_map(|(at, status)| Some((at, status.as_ref()?)));
        let newest = leaders
            .filter(|(at, status)| status.role == RoleName::Leader && self.is_sound(*at))
            .max_by_key(|(_, status)| status.term);
        newest.map(|(at, _)| at)
    }

    /// Returns whether the node with the index `at` currently has `fault`.
    pub(super) fn has(&self, at: usize, fault: Fault) -> bool {
        let node = &self.cluster.nodes[at];
        match fault {
            Fault::Down => node.state() == ProcessState::Down,
            Fault::Paused => node.state() == ProcessState::Paused,
            Fault::CutOff => self.faults.has(&node.name, fault),
        }
    }

    /// Returns whether the node with the index `at` has no fault: it is not down, paused or cut
    /// off.
    pub(super) fn is_sound(&self, at: usize) -> bool {
        Fault::ALL.into_iter().all(|fault| !self.has(at, fault))
    }

    /// Returns whether enough nodes run and reach each other to elect a leader.
    pub(super) fn has_quorum(&self) -> bool {
        2 * (0..NODES).filter(|at| self.is_sound(*at)).count() > NODES
    }

    /// Waits until a running node leads.
    pub(super) fn wait_leader(&mut self) -> anyhow::Result<usize> {
        let deadline = Instant::now() + WAIT_MAX;
        loop {
            self.cluster.check_running()?;
            if let Some(leader) = self.leader() {
                return Ok(leader);
            }
            if Instant::now() >= deadline {
                let statuses = self.statuses();
                anyhow::bail!(CheckFailed(format!(
                    "no leader within {} s: {}",
                    WAIT_MAX.as_secs(),
                    self.described(&statuses)
                )));
            }
            self.interrupts.sleep(POLL_INTERVAL)?;
        }
    }

    /// Waits until the node has applied everything that is committed now.
    pub(super) fn wait_caught_up(&mut self, at: usize) -> anyhow::Result<()> {
        let deadline = Instant::now() + WAIT_MAX;
        let mut goal = None;
        loop {
            self.cluster.check_running()?;
            if goal.is_none() {
                goal = self
                    .leader()
                    .and_then(|leader| self.status(leader))
                    .map(|status| status.commit_index);
            }
            if let (Some(goal), Some(status)) = (goal, self.status(at))
                && status.leader.is_some()
                && status.applied_index >= goal
            {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let name = &self.cluster.nodes[at].name;
                anyhow::bail!(CheckFailed(format!(
                    "{name} has not caught up within {} s",
                    WAIT_MAX.as_secs()
                )));
            }
            self.interrupts.sleep(POLL_INTERVAL)?;
        }
    }

    /// Returns a table with the name, address, process id and role of each node.
    pub(super) fn table(&mut self) -> String {
        let statuses = self.statuses();
        let mut rows = vec![["node", "client address", "pid", "role"].map(str::to_owned)];
        for (node, status) in self.cluster.nodes.iter().zip(&statuses) {
            let pid = node.pid().map_or("-".to_owned(), |pid| pid.to_string());
            let cut = if self.faults.has(&node.name, Fault::CutOff) { ", cut off" } else { "" };
            let role = format!("{}{cut}", role(node.state(), status.as_ref()));
            rows.push([node.name.clone(), node.client_addr.clone(), pid, role]);
        }
        cli::table(&rows)
    }

    /// Returns the status of a node, if it answers.
    fn status(&mut self, at: usize) -> Option<NodeStatus> {
        let node = &self.cluster.nodes[at];
        if node.state() == ProcessState::Running {
            self.clerk.status(&node.client_addr).ok()
        } else {
            None
        }
    }

    fn statuses(&mut self) -> Vec<Option<NodeStatus>> {
        (0..self.cluster.nodes.len()).map(|at| self.status(at)).collect()
    }

    fn described(&self, statuses: &[Option<NodeStatus>]) -> String {
        let nodes = self.cluster.nodes.iter().zip(statuses);
        nodes
            .map(|(node, status)| format!("{} {}", node.name, role(node.state(), status.as_ref())))
            .collect::<Vec<_>>()
            .join(", ")
    }

    /// Returns a command that runs `kvcli` against the demo's cluster.
    pub(super) fn kvcli_command(&self) -> Command {
        let mut command = launcher::command(&self.kvcli);
        command.env("KVCLI_ENDPOINTS", self.cluster.endpoints());
        command
    }

    /// Waits for a child that uses the terminal. Ctrl-C is only for the child; other signals end
    /// both.
    pub(super) fn wait_foreground(&self, child: &mut Child) -> anyhow::Result<ExitStatus> {
        loop {
            if let Some(status) = child.try_wait()? {
                // The Ctrl-C that ended the child has also reached this process.
                while let Err(interrupted) = self.interrupts.check() {
                    if interrupted.0 != nix::sys::signal::Signal::SIGINT {
                        return Err(interrupted.into());
                    }
                }
                return Ok(status);
            }
            match self.interrupts.sleep(2 * POLL_INTERVAL) {
                Ok(()) | Err(Interrupted(nix::sys::signal::Signal::SIGINT)) => {}
                Err(interrupted) => {
                    child.kill()?;
                    child.wait()?;
                    return Err(interrupted.into());
                }
            }
        }
    }

    /// Returns what the user must type to run this program: `kvcli` if `PATH` leads to it, and
    /// otherwise its path.
    pub(super) fn kvcli_as_typed(&self) -> String {
        let found = launcher::find_in_path("kvcli").and_then(|path| path.canonicalize().ok());
        match found {
            Some(path) if path == self.kvcli => "kvcli".to_owned(),
            _ => words::quote(self.kvcli.as_os_str().as_encoded_bytes()),
        }
    }
}

/// Prints a text to stdout.
pub(super) fn say(text: &str) -> Result<(), StdoutFailed> {
    show(format!("{text}\n").as_bytes())
}

/// Writes bytes to stdout and flushes them.
pub(super) fn show(bytes: &[u8]) -> Result<(), StdoutFailed> {
    let mut stdout = io::stdout().lock();
    stdout.write_all(bytes).and_then(|()| stdout.flush()).map_err(StdoutFailed)
}

fn role(state: ProcessState, status: Option<&NodeStatus>) -> &'static str {
    match (state, status.map(|status| status.role)) {
        (ProcessState::Down, _) => "down",
        (ProcessState::Paused, _) => "paused",
        (ProcessState::Running, None) => "no answer",
        (ProcessState::Running, Some(role)) => role_name(role),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_without_a_status_is_shown_as_down_paused_or_not_answering() {
        assert_eq!(role(ProcessState::Down, None), "down");
        assert_eq!(role(ProcessState::Paused, None), "paused");
        assert_eq!(role(ProcessState::Running, None), "no answer");
    }
}
