//! The nodes of the demo: `kvnode` processes on free ports of the loopback interface.
//!
//! Each node has a directory `NAME` for its data, and a file `NAME.log`. Dropping the cluster kills
//! the processes but keeps the files.

use std::ffi::OsStr;
use std::path::PathBuf;
use std::process::{ExitStatus, Stdio};
use std::time::{Duration, Instant};

use anyhow::Context as _;
use launcher::{Node, describe_exit, free_addresses, spawn};

/// After this time a stopping node is killed.
const STOP_WAIT_MAX: Duration = Duration::from_secs(5);
/// Lines of a node's log in an error message.
const QUOTED_LINES_MAX: usize = 6;

#[derive(Debug, thiserror::Error)]
#[error("{name}: {command} ended with {}{said}", describe_exit(*status))]
pub(super) struct NodeFailed {
    name: String,
    command: &'static str,
    status: ExitStatus,
    /// The last lines of its log.
    said: String,
}

impl NodeFailed {
    /// Whether another process has taken the port between its choice and the node's start.
    pub(super) fn is_port_clash(&self) -> bool {
        self.said.to_lowercase().contains("in use")
    }
}

/// A cluster of local nodes.
#[derive(Debug)]
pub(super) struct LocalCluster {
    /// In order of name.
    pub(super) nodes: Vec<Node>,
    /// The status page of the first node.
    pub(super) page: String,
    kvnode: PathBuf,
    dir: PathBuf,
    run_args: Vec<String>,
}

impl LocalCluster {
    /// Prepares a directory for each node under `dir` (`kvnode init`) and starts the nodes. There
    /// may be no leader yet when this returns.
    pub(super) fn start(
        kvnode: PathBuf,
        dir: PathBuf,
        size: usize,
        run_args: &[&str],
    ) -> anyhow::Result<LocalCluster> {
        let addresses = free_addresses([127, 0, 0, 1].into(), 3 * size)
            .context("cannot find free ports on 127.0.0.1")?;
        let run_args: Vec<String> = run_args.iter().map(|arg| (*arg).to_owned()).collect();
        let node = |(at, three): (usize, &[std::net::SocketAddr])| {
            let mut node = Node::new(
                &kvnode,
                &dir,
                &format!("n{}", at + 1),
                three[0].to_string(),
                three[1].to_string(),
            );
            node.run_args =
                [&run_args[..], &["--listen-http".to_owned(), three[2].to_string()]].concat();
            node
        };
        let nodes: Vec<Node> = addresses.chunks(3).enumerate().map(node).collect();
        let members = nodes
            .iter()
            .map(|node| format!("{}={}", node.name, node.peer_addr))
            .collect::<Vec<_>>()
            .join(",");
        let mut cluster = LocalCluster {
            nodes,
            page: format!("http://{}/", addresses[2]),
            kvnode,
            dir,
            run_args,
        };
        for node in &cluster.nodes {
            let mut command = node.init_command(&members);
            command.stdout(Stdio::null()).stderr(Stdio::piped());
            let output = spawn(command).and_then(|child| child.wait_with_output());
            let output =
                output.with_context(|| format!("cannot run {}", cluster.kvnode.display()))?;
            if !output.status.success() {
                let said = String::from_utf8_lossy(&output.stderr)
                    .lines()
                    .map(|line| format!("\n    {line}"))
                    .collect();
                return Err(NodeFailed {
                    name: node.name.clone(),
                    command: "kvnode init",
                    status: output.status,
                    said,
                }
                .into());
            }
        }
        (0..size).try_for_each(|at| cluster.restart(at))?;
        Ok(cluster)
    }

    /// Starts a new cluster without the old data and on other ports, after a [port
    /// clash](NodeFailed::is_port_clash).
    pub(super) fn start_over(&mut self) -> anyhow::Result<()> {
        for node in &mut self.nodes {
            node.kill()?;
            std::fs::remove_dir_all(&node.data_dir)
                .with_context(|| format!("cannot remove {}", node.data_dir.display()))?;
        }
        let run_args: Vec<&str> = self.run_args.iter().map(String::as_str).collect();
        *self = LocalCluster::start(
            self.kvnode.clone(),
            self.dir.clone(),
            self.nodes.len(),
            &run_args,
        )?;
        Ok(())
    }

    /// The index of the node called `name`.
    pub(super) fn find(&self, name: &str) -> anyhow::Result<usize> {
        self.nodes.iter().position(|node| node.name == name).with_context(|| {
            let known: Vec<&str> = self.nodes.iter().map(|node| node.name.as_str()).collect();
            format!("no node {name}: there are {}", known.join(", "))
        })
    }

    /// The clients' addresses, in the format of `--endpoints`.
    pub(super) fn endpoints(&self) -> String {
        self.nodes.iter().map(|node| node.client_addr.as_str()).collect::<Vec<_>>().join(",")
    }

    /// Restarts the node with the same data and ports. Kills it first if it runs.
    pub(super) fn restart(&mut self, at: usize) -> anyhow::Result<()> {
        let node = &mut self.nodes[at];
        node.kill()?;
        node.start(node.run_command(), spawn)
            .with_context(|| format!("cannot run {}", self.kvnode.display()))
    }

    /// Fails if a node has ended by itself since the last call. The error has the end of its log.
    pub(super) fn check_running(&mut self) -> Result<(), anyhow::Error> {
        for node in &mut self.nodes {
            if let Some(status) = node.try_wait()? {
                return Err(run_failed(node, status).into());
            }
        }
        Ok(())
    }

    /// Sends SIGTERM to all nodes, and after some seconds SIGKILL to the rest. Fails if a node has
    /// ended with an error.
    pub(super) fn stop(&mut self) -> anyhow::Result<()> {
        self.nodes.iter_mut().try_for_each(Node::terminate)?;
        let deadline = Instant::now() + STOP_WAIT_MAX;
        let mut outcome = Ok(());
        for node in &mut self.nodes {
            if let Some(status) = node.wait_until(deadline)?.filter(|status| !status.success()) {
                outcome = Err(run_failed(node, status).into());
            }
        }
        outcome
    }

    /// The command that starts the node, quoted for a shell.
    pub(super) fn run_line(&self, at: usize) -> String {
        let command = self.nodes[at].run_command();
        text::words::join(
            std::iter::once(command.get_program())
                .chain(command.get_args())
                .collect::<Vec<&OsStr>>(),
        )
    }
}

fn run_failed(node: &Node, status: ExitStatus) -> NodeFailed {
    NodeFailed {
        name: node.name.clone(),
        command: "kvnode run",
        status,
        said: node.log_end(QUOTED_LINES_MAX),
    }
}

#[cfg(test)]
mod tests {
    use launcher::ProcessState;
    use nix::sys::signal::kill;
    use nix::unistd::Pid;

    use super::*;

    /// Three nodes that run a script in place of kvnode: `init` succeeds, `run` runs the script.
    fn cluster(run: &str) -> (tempfile::TempDir, LocalCluster) {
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
        let cluster = LocalCluster::start(kvnode, dir.path().to_owned(), 3, &[]).unwrap();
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
        assert!(error.downcast::<NodeFailed>().unwrap().is_port_clash());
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
