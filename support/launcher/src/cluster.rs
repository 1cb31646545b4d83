//! Starts and stops all nodes of a local cluster.

use std::io;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;

use crate::{Node, ProcessState, describe_exit, free_addresses, spawn};

/// How long a node may take to stop before it is killed.
const STOP_WAIT_MAX: Duration = Duration::from_secs(5);
/// The maximum number of lines of a node's log in an error message.
const QUOTED_LINES_MAX: usize = 6;

/// Why nodes could not be started or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("{name}: kvnode {command} ended with {}{log}", describe_exit(*status))]
    Failed { name: String, command: &'static str, status: ExitStatus, log: String },
    #[error("cannot run {}", .0.display())]
    Spawn(PathBuf, #[source] io::Error),
    #[error("cannot find free ports on 127.0.0.1")]
    NoPorts(#[source] io::Error),
    #[error("no node {name}: there are {}", known.join(", "))]
    NoSuchNode { name: String, known: Vec<String> },
    #[error(transparent)]
    Io(#[from] io::Error),
}

impl Error {
    /// Whether another process has taken a port between its choice and the node's start.
    pub fn is_port_clash(&self) -> bool {
        matches!(self, Error::Failed { log, .. } if log.to_lowercase().contains("in use"))
    }

    fn of_run(node: &Node, status: ExitStatus) -> Error {
        let log = node.log_end(QUOTED_LINES_MAX);
        Error::Failed { name: node.name.clone(), command: "run", status, log }
    }
}

/// A cluster of `kvnode` processes on this machine. Dropping it kills their processes; their files
/// stay.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes, in order of name: `n1` is at index 0.
    pub nodes: Vec<Node>,
    /// The first members, as `kvnode init --cluster` takes them. The cluster's id depends on it.
    pub members: String,
    /// More arguments for every `kvnode run`.
    pub run_args: Vec<String>,
}

impl Cluster {
    /// Describes nodes with these addresses for clients and peers, and with files in `dir`. Nothing
    /// is created yet.
    pub fn new(kvnode: &Path, dir: &Path, addresses: impl Iterator<Item = [String; 2]>) -> Cluster {
        let node = |([client, peer], number): ([String; 2], u32)| {
            Node::new(kvnode, dir, &format!("n{number}"), client, peer)
        };
        let nodes: Vec<Node> = addresses.zip(1..).map(node).collect();
        let members = nodes.iter().map(|node| format!("{}={}", node.name, node.peer_addr));
        Cluster { members: Vec::from_iter(members).join(","), nodes, run_args: Vec::new() }
    }

    /// Describes nodes on free ports of 127.0.0.1, which also serve HTTP. Nothing is created yet.
    ///
    /// # Errors
    /// `NoPorts` if not enough ports can be bound.
    pub fn on_free_ports(kvnode: &Path, dir: &Path, size: usize) -> Result<Cluster, Error> {
        let free = free_addresses(Ipv4Addr::LOCALHOST.into(), 3 * size).map_err(Error::NoPorts)?;
        let (per_node, _) = free.as_chunks();
        let addresses =
            per_node.iter().map(|[client, peer, _]| [client.to_string(), peer.to_string()]);
        let mut cluster = Cluster::new(kvnode, dir, addresses);
        for (node, [_, _, http]) in cluster.nodes.iter_mut().zip(per_node) {
            node.http_addr = Some(http.to_string());
        }
        Ok(cluster)
    }

    /// Runs `kvnode init` for every node.
    ///
    /// # Errors
    /// `Spawn` if `kvnode` cannot be run, and `Failed` if it exits with an error.
    pub fn init_all(&self) -> Result<(), Error> {
        for node in &self.nodes {
            let mut command = node.init_command(&self.members);
            command.stdout(Stdio::null()).stderr(Stdio::piped());
            let output = spawn(command).and_then(Child::wait_with_output);
            let output = output.map_err(|error| Error::Spawn(node.kvnode.clone(), error))?;
            if !output.status.success() {
                let log = String::from_utf8_lossy(&output.stderr);
                let log = log.lines().map(|line| format!("\n    {line}")).collect();
                let name = node.name.clone();
                return Err(Error::Failed { name, command: "init", status: output.status, log });
            }
        }
        Ok(())
    }

    /// Returns the command `kvnode run` for one node.
    ///
    /// # Panics
    /// If no node has such a number.
    pub fn run_command(&self, number: usize) -> Command {
        let mut command = self.nodes[number].run_command();
        command.args(&self.run_args);
        command
    }

    /// Starts a node with its data and ports. Kills it first if it runs.
    ///
    /// # Panics
    /// If no node has such a number.
    ///
    /// # Errors
    /// `Io` if the old process cannot be killed, and `Spawn` if the new one cannot be started.
    pub fn restart(&mut self, number: usize) -> Result<(), Error> {
        let command = self.run_command(number);
        let node = &mut self.nodes[number];
        node.kill()?;
        node.start(command, spawn).map_err(|error| Error::Spawn(node.kvnode.clone(), error))
    }

    /// Starts every node that is down. Does not wait for a leader.
    ///
    /// # Errors
    /// The first error of [`Cluster::restart`].
    pub fn start_all(&mut self) -> Result<(), Error> {
        for number in 0..self.nodes.len() {
            if self.nodes[number].state() == ProcessState::Down {
                self.restart(number)?;
            }
        }
        Ok(())
    }

    /// Kills all nodes at once: it sends SIGKILL to each before it waits for the first.
    ///
    /// # Errors
    /// If the system refuses to signal or wait for a process.
    pub fn kill_all(&mut self) -> io::Result<()> {
        for node in &self.nodes {
            node.signal(Signal::SIGKILL)?;
        }
        for node in &mut self.nodes {
            node.kill()?;
        }
        Ok(())
    }

    /// Checks that no node has exited by itself since the last call.
    ///
    /// # Errors
    /// `Failed`, with the end of that node's log, or `Io` if a process cannot be waited for.
    pub fn check_running(&mut self) -> Result<(), Error> {
        for node in &mut self.nodes {
            if let Some(status) = node.try_wait()? {
                return Err(Error::of_run(node, status));
            }
        }
        Ok(())
    }

    /// Sends SIGTERM to all nodes, and after some seconds SIGKILL to the rest.
    ///
    /// # Errors
    /// `Failed` if a node exits with an error or has to be killed, and `Io` if a process cannot be
    /// signalled or waited for.
    pub fn stop(&mut self) -> Result<(), Error> {
        for node in &mut self.nodes {
            node.terminate()?;
        }
        let deadline = Instant::now() + STOP_WAIT_MAX;
        let mut outcome = Ok(());
        for node in &mut self.nodes {
            if let Some(status) = node.wait_until(deadline)?.filter(|status| !status.success()) {
                outcome = Err(Error::of_run(node, status));
            }
        }
        outcome
    }

    /// Returns the index in `nodes` of the node called `name`.
    ///
    /// # Errors
    /// `NoSuchNode`, with the names that exist.
    pub fn find(&self, name: &str) -> Result<usize, Error> {
        self.nodes.iter().position(|node| node.name == name).ok_or_else(|| Error::NoSuchNode {
            name: name.to_owned(),
            known: self.nodes.iter().map(|node| node.name.clone()).collect(),
        })
    }

    /// Returns the value of `--endpoints` for all nodes.
    pub fn endpoints(&self) -> String {
        self.endpoints_of(0..self.nodes.len())
    }

    /// Returns the value of `--endpoints` for these nodes, in this order.
    ///
    /// # Panics
    /// If no node has such a number.
    pub fn endpoints_of(&self, numbers: impl IntoIterator<Item = usize>) -> String {
        let addresses = numbers.into_iter().map(|number| self.nodes[number].client_addr.as_str());
        Vec::from_iter(addresses).join(",")
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::kill;
    use nix::unistd::Pid;

    use super::*;

    /// Starts three nodes that run a script in place of kvnode: `init` succeeds, `run` runs the
    /// script.
    fn cluster(run: &str) -> (tempfile::TempDir, Cluster) {
        let dir = tempfile::tempdir().unwrap();
        let kvnode = dir.path().join("kvnode");
        // A child process writes the script. If this process had it open for writing, a child of
        // another test could inherit the descriptor, and the script could not be executed.
        let write =
            r#"printf '%s\n' '#!/bin/sh' '[ "$1" = init ] && exit 0' "$1" >"$0" && chmod +x "$0""#;
        assert!(
            std::process::Command::new("sh")
                .args(["-c", write])
                .arg(&kvnode)
                .arg(run)
                .status()
                .unwrap()
                .success()
        );
        let mut cluster = Cluster::on_free_ports(&kvnode, dir.path(), 3).unwrap();
        cluster.init_all().unwrap();
        cluster.start_all().unwrap();
        (dir, cluster)
    }

    fn alive(pid: u32) -> bool {
        kill(Pid::from_raw(i32::try_from(pid).unwrap()), None).is_ok()
    }

    #[test]
    fn the_error_for_an_unknown_node_lists_the_known_ones() {
        let (_dir, cluster) = cluster("exec sleep 60");
        assert_eq!(cluster.find("n3").unwrap(), 2);
        assert_eq!(cluster.find("n4").unwrap_err().to_string(), "no node n4: there are n1, n2, n3");
    }

    #[test]
    fn dropping_the_cluster_ends_all_processes_even_paused_ones() {
        let (_dir, mut cluster) = cluster("exec sleep 60");
        cluster.nodes[1].pause().unwrap();
        let pids: Vec<u32> = cluster.nodes.iter().filter_map(Node::pid).collect();
        assert_eq!(pids.len(), 3);
        assert!(pids.iter().all(|pid| alive(*pid)));
        drop(cluster);
        assert!(!pids.iter().any(|pid| alive(*pid)));
    }

    #[test]
    fn a_killed_node_is_down_until_it_is_restarted() {
        let (_dir, mut cluster) = cluster("exec sleep 60");
        let before = cluster.nodes[0].pid().unwrap();
        assert!(cluster.nodes[0].kill().unwrap());
        assert!(!alive(before));
        assert_eq!(cluster.nodes[0].state(), ProcessState::Down);
        cluster.check_running().unwrap(); // it was killed on purpose
        cluster.restart(0).unwrap();
        assert_eq!(cluster.nodes[0].state(), ProcessState::Running);
        cluster.nodes[0].pause().unwrap();
        assert_eq!(cluster.nodes[0].state(), ProcessState::Paused);
        cluster.nodes[0].resume().unwrap();
        assert_eq!(cluster.nodes[0].state(), ProcessState::Running);
    }

    #[test]
    fn a_node_that_exits_by_itself_is_reported_with_its_last_log_lines() {
        let (_dir, mut cluster) =
            cluster("echo 'cannot listen on 127.0.0.1:7117: Address already in use' >&2; exit 74");
        let error = loop {
            if let Err(error) = cluster.check_running() {
                break error;
            }
            std::thread::yield_now();
        };
        assert!(error.to_string().contains("Address already in use"), "{error}");
        assert!(error.is_port_clash());
    }

    #[test]
    fn a_node_that_exits_with_an_error_when_stopped_is_reported() {
        let (_dir, mut cluster) =
            cluster("trap 'exit 74' TERM; echo ready >&2; while :; do sleep 0.01; done");
        while !cluster
            .nodes
            .iter()
            .all(|node| std::fs::read(&node.log_file).is_ok_and(|log| log == b"ready\n"))
        {
            std::thread::yield_now();
        }
        assert!(cluster.stop().unwrap_err().to_string().contains("74"));
        assert!(cluster.nodes.iter().all(|node| node.pid().is_none()));
    }
}
