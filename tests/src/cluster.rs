//! Clusters of real nodes, which tests start, kill and pause.

use std::ffi::OsStr;
use std::net::{Ipv6Addr, SocketAddr};
use std::ops::{Deref, DerefMut};
use std::path::Path;
use std::process::{Command, ExitStatus};
use std::time::Duration;

use clerk::{Clerk, Options};
use launcher::{Node, ProcessState, free_addresses};
use nix::sys::signal::Signal;
use tempfile::TempDir;

use crate::cli::{CommandOutput, kvcli_command};
use crate::status::Status;
use crate::wait::{WAIT_MAX, let_pass, wait_for, wait_until};
use crate::{connections, programs, unique};

/// A [`launcher::Cluster`] that panics on errors, with `kvcli` to query it. Dropping it kills the
/// nodes; their files are kept if the test has failed.
#[derive(Debug)]
pub struct Cluster {
    dir: Option<TempDir>,
    launcher: launcher::Cluster,
    /// Extra arguments for every `kvcli` command that is run against this cluster.
    pub kvcli_args: Vec<String>,
}

/// The election timeout, in ticks, for tests that need a stable leader. It gives 20 to 40 s: longer
/// than a machine stalls, and short enough for a test to wait if the successor of a killed leader
/// is not elected at once.
pub const CALM_TICKS: u32 = 2000;

impl Cluster {
    /// Starts a cluster of `size` nodes, and waits until it is healthy and has the level of this
    /// version. The leader raises the level with a log entry soon after the cluster has formed, and
    /// that entry must not come between those of a test.
    ///
    /// # Panics
    ///
    /// Panics if a node cannot be started, or the cluster is not healthy within [`WAIT_MAX`].
    pub fn start(size: usize) -> Cluster {
        let mut cluster = Cluster::prepare(size);
        cluster.start_all();
        cluster.wait_healthy();
        cluster.wait_level();
        cluster
    }

    /// Starts a cluster whose timeouts are so long that a busy machine causes no elections or
    /// closed links. See [`Cluster::start_all_calm`].
    ///
    /// # Panics
    ///
    /// Panics with fewer than three nodes, or if the cluster does not become healthy.
    pub fn start_calm(size: usize) -> Cluster {
        let mut cluster = Cluster::prepare(size);
        cluster.start_all_calm(CALM_TICKS);
        cluster
    }

    /// Starts a cluster with `bytes_max` as its `--max-log-bytes`, and waits until it is healthy.
    ///
    /// # Panics
    ///
    /// Panics if a node cannot be started, or the cluster is not healthy within [`WAIT_MAX`].
    pub fn start_with_log(size: usize, bytes_max: u64) -> Cluster {
        let mut cluster = Cluster::prepare(size);
        cluster.run_args = vec!["--max-log-bytes".into(), bytes_max.to_string()];
        cluster.start_all();
        cluster.wait_healthy();
        cluster
    }

    /// Initialises the data directories of `size` nodes, without starting them.
    ///
    /// # Panics
    ///
    /// Panics if there are no free addresses, or if `kvnode init` fails.
    pub fn prepare(size: usize) -> Cluster {
        Cluster::prepare_at((0..size).map(|_| {
            let address = unique::loopback();
            [unique::CLIENT_PORT, unique::PEER_PORT].map(|port| format!("{address}:{port}"))
        }))
    }

    /// Initialises the data directories of `size` nodes with IPv6 addresses, without starting them.
    ///
    /// # Panics
    ///
    /// Panics if there are no free addresses, or if `kvnode init` fails.
    pub fn prepare_on_ipv6(size: usize) -> Cluster {
        let addresses =
            free_addresses(Ipv6Addr::LOCALHOST.into(), 2 * size).expect("free ports of [::1]");
        Cluster::prepare_at(
            addresses.chunks(2).map(|pair| [pair[0].to_string(), pair[1].to_string()]),
        )
    }

    /// Initialises a node for each pair of a client address and a peer address.
    fn prepare_at(addresses: impl Iterator<Item = [String; 2]>) -> Cluster {
        // All tests of a process share its open files, and the usual soft limit is only 1,024.
        connections::allow_connections(0);
        let dir = unique::directory();
        let mut launcher = launcher::Cluster::new(&programs::kvnode(), dir.path(), addresses);
        // Small segments: the default would write 128 MiB per node before the first entry.
        launcher.run_args = ["--max-log-bytes", "4MiB"].map(String::from).into();
        launcher.init_all().expect("kvnode init");
        Cluster { dir: Some(dir), launcher, kvcli_args: Vec::new() }
    }

    /// Runs `kvnode init` for one node.
    pub fn init(&self, number: usize) -> CommandOutput {
        CommandOutput::run(self.nodes[number].init_command(&self.members), b"")
    }

    /// Returns the directory of the cluster's files.
    pub fn path(&self) -> &Path {
        self.dir.as_ref().expect("a directory until drop").path()
    }

    /// Lets every node serve HTTP from its next start on.
    pub fn serve_http(&mut self) {
        for number in 0..self.nodes.len() {
            let address = self.http_addr(number);
            self.nodes[number].run_args.extend(["--listen-http".to_owned(), address]);
        }
    }

    /// Returns the address at which node `number` serves HTTP.
    ///
    /// # Panics
    ///
    /// Panics if the node's client address is not `IP:PORT`.
    pub fn http_addr(&self, number: usize) -> String {
        let client: SocketAddr = self.nodes[number].client_addr.parse().expect("IP:PORT");
        SocketAddr::new(client.ip(), unique::HTTP_PORT).to_string()
    }

    /// Starts a node. It appends to its log file.
    ///
    /// # Panics
    ///
    /// Panics if the node is already running, or cannot be started.
    pub fn start_node(&mut self, number: usize) {
        assert!(self.nodes[number].pid().is_none(), "it runs already");
        self.launcher.restart(number).expect("kvnode starts");
    }

    /// Starts every node that does not run.
    ///
    /// # Panics
    ///
    /// Panics if a process cannot be started.
    pub fn start_all(&mut self) {
        self.launcher.start_all().expect("kvnode starts");
    }

    /// Starts all nodes with an election timeout of `election_ticks` ticks of 10 ms, or up to twice
    /// that, and returns when they are healthy. A leader that gets no replies then leads on for
    /// that time.
    ///
    /// The first election does not take that long: the last node starts with the usual timeout,
    /// becomes leader and is killed. The others notice its end at once, and elect a leader.
    ///
    /// # Panics
    ///
    /// Panics with fewer than three nodes, or if the cluster does not become healthy.
    pub fn start_all_calm(&mut self, election_ticks: u32) {
        assert!(self.nodes.len() >= 3, "without the last node there is a majority");
        let calm = ["--election-ticks".to_owned(), election_ticks.to_string()];
        let last = self.nodes.len() - 1;
        for node in &mut self.nodes[..last] {
            node.run_args.extend(calm.clone());
        }
        self.start_all();
        self.wait_healthy();
        while self.leader() == last {
            self.restart_and_wait(last);
        }
        self.nodes[last].run_args.extend(calm);
        self.restart_and_wait(last);
    }

    fn restart_and_wait(&mut self, number: usize) {
        self.kill(number);
        self.start_node(number);
        self.wait_healthy();
    }

    /// Kills a node with SIGKILL. Its unsynced writes stay in the page cache, and unsent messages
    /// are lost.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    pub fn kill(&mut self, number: usize) {
        self.live(number).kill().expect("SIGKILL is delivered");
    }

    /// Kills all running nodes at once: each gets SIGKILL before the first is waited for.
    ///
    /// # Panics
    ///
    /// Panics if a signal cannot be sent.
    pub fn kill_all(&mut self) {
        self.launcher.kill_all().expect("SIGKILL is delivered");
    }

    /// Kills all nodes, and leaves a cluster of only the first one, with the data of `backup`. The
    /// node's own `kvnode` restores it. The node is not started.
    ///
    /// # Panics
    ///
    /// Panics if `kvnode restore` fails.
    pub fn replace_by_backup(&mut self, backup: &Path) {
        self.kill_all();
        self.nodes.truncate(1);
        let node = &self.nodes[0];
        std::fs::remove_dir_all(&node.data_dir).expect("the data directory");
        let mut restore = programs::command(&node.kvnode);
        restore.args(["restore", "--backup"]).arg(backup);
        restore.arg("--data-dir").arg(&node.data_dir);
        restore.arg(format!("--new-cluster={}={}", node.name, node.peer_addr));
        CommandOutput::run(restore, b"").expect_code(0);
    }

    /// Sends SIGTERM to a node, and waits for it to exit.
    ///
    /// # Panics
    ///
    /// Panics if the node is already down, or does not exit within [`WAIT_MAX`].
    pub fn terminate(&mut self, number: usize) -> ExitStatus {
        self.signal(number, Signal::SIGTERM);
        self.wait_end(number)
    }

    /// Pauses a node with SIGSTOP. It keeps its sockets and its state.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    pub fn pause(&mut self, number: usize) {
        self.live(number).pause().expect("SIGSTOP is delivered");
    }

    /// Pauses a node, and waits until all other running nodes have closed their connections to it.
    /// Messages that they send before that wait in its sockets, and it would read all of them when
    /// it is resumed, as if it had not been paused.
    ///
    /// # Panics
    ///
    /// Panics if the node is down, or the others do not notice its pause within [`WAIT_MAX`].
    pub fn cut_off(&mut self, number: usize) {
        let Node { name, peer_addr, .. } = &self.nodes[number];
        let lost = format!("{name} ({peer_addr}) is lost");
        let back = format!("{name} is back");
        self.pause(number);
        let is_lost = |other: usize| {
            let log = self.log(other);
            self.nodes[other].state() != ProcessState::Running
                || log.rfind(&lost) > log.rfind(&back)
        };
        let is_lost_for_all = || (0..self.nodes.len()).all(is_lost);
        wait_until(&format!("all others say that {lost}"), WAIT_MAX, || {
            // The log reports one link of three. On the others there was traffic until some
            // heartbeats later at most, and messages on them still arrive. A connection whose
            // handshake was interrupted by the pause is reported a second time.
            is_lost_for_all() && {
                let_pass(Duration::from_millis(200));
                is_lost_for_all()
            }
        });
    }

    /// Resumes a paused node with SIGCONT.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    pub fn resume(&mut self, number: usize) {
        self.live(number).resume().expect("SIGCONT is delivered");
    }

    /// Returns node `number`, and panics if it is down.
    fn live(&mut self, number: usize) -> &mut Node {
        assert!(self.nodes[number].pid().is_some(), "it runs");
        &mut self.nodes[number]
    }

    /// Sends `signal` to the process of node `number`.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    pub fn signal(&self, number: usize, signal: Signal) {
        assert!(self.nodes[number].pid().is_some(), "it runs");
        self.nodes[number].signal(signal).expect("the signal is delivered");
    }

    /// Returns the process id of a running node.
    ///
    /// # Panics
    ///
    /// Panics if the node is down.
    pub fn pid(&self, number: usize) -> u32 {
        self.nodes[number].pid().expect("it runs")
    }

    /// Waits until a node exits by itself.
    ///
    /// # Panics
    ///
    /// Panics if the node is already down, or does not exit within [`WAIT_MAX`].
    pub fn wait_end(&mut self, number: usize) -> ExitStatus {
        let node = self.live(number);
        wait_for(&format!("{} ends", node.name), WAIT_MAX, || {
            node.try_wait().expect("a child").ok_or("it runs")
        })
    }

    /// Returns the text of a node's log file, which is empty if there is none.
    pub fn log(&self, number: usize) -> String {
        std::fs::read_to_string(&self.nodes[number].log_file).unwrap_or_default()
    }

    /// Runs `kvcli` against all nodes.
    pub fn kvcli<A: AsRef<OsStr>>(&self, args: impl IntoIterator<Item = A>) -> CommandOutput {
        CommandOutput::run(self.kvcli_command(&self.endpoints(), args), b"")
    }

    /// Runs `kvcli` with only these nodes as endpoints.
    pub fn kvcli_at<A: AsRef<OsStr>>(
        &self,
        numbers: impl IntoIterator<Item = usize>,
        args: impl IntoIterator<Item = A>,
    ) -> CommandOutput {
        CommandOutput::run(self.kvcli_command(&self.endpoints_of(numbers), args), b"")
    }

    /// Runs `kvcli` with these bytes on stdin.
    pub fn kvcli_reading<A: AsRef<OsStr>>(
        &self,
        stdin: &[u8],
        args: impl IntoIterator<Item = A>,
    ) -> CommandOutput {
        CommandOutput::run(self.kvcli_command(&self.endpoints(), args), stdin)
    }

    pub fn kvcli_command<A: AsRef<OsStr>>(
        &self,
        endpoints: &str,
        args: impl IntoIterator<Item = A>,
    ) -> Command {
        let mut command = kvcli_command(["--endpoints", endpoints]);
        command.args(&self.kvcli_args).args(args);
        command
    }

    /// Keeps the key history out of snapshots, for tests of their size.
    ///
    /// # Panics
    ///
    /// Panics if the cluster does not accept the setting.
    pub fn save_no_history(&self) {
        self.kvcli(["cluster", "history", "0"]).expect_code(0);
    }

    /// Returns a client of all nodes, with a timeout that is long enough for a busy machine.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has no valid endpoints.
    pub fn clerk(&self) -> Clerk {
        Clerk::new(self.endpoints().split(','), Options::default().with_timeout(WAIT_MAX))
            .expect("valid endpoints")
    }

    /// Runs `kvcli status` once, and returns the status of all nodes.
    ///
    /// # Errors
    ///
    /// Returns the command's output if it is not JSON, as when no node answers.
    pub fn try_status(&self) -> Result<Status, String> {
        let ran = self.kvcli(["--timeout", "2s", "-o", "json", "status"]);
        serde_json::from_slice(&ran.stdout).map(Status).map_err(|error| format!("{error}\n{ran}"))
    }

    /// Returns the status of all nodes. It asks again until all running nodes answer, because a
    /// slow disk may delay one.
    ///
    /// # Panics
    ///
    /// Panics if a running node does not answer within [`WAIT_MAX`].
    pub fn status(&self) -> Status {
        wait_for("every node says how it is", WAIT_MAX, || {
            let status = self.try_status()?;
            match self.running().find(|node| status.node(&node.name)["reachable"] != true) {
                None => Ok(status),
                Some(silent) => Err(format!("{} does not answer: {:#}", silent.name, status.0)),
            }
        })
    }

    /// Waits until every member is up, follows one leader, and answers reads.
    ///
    /// # Panics
    ///
    /// Panics after [`WAIT_MAX`], and shows the last status.
    pub fn wait_healthy(&self) -> Status {
        let what = "the cluster is healthy";
        wait_for(what, WAIT_MAX, || {
            let status = self.try_status()?;
            if status.verdict() == "healthy" { Ok(status) } else { Err(format!("{:#}", status.0)) }
        })
    }

    /// Waits until the cluster has the level of this version.
    ///
    /// # Panics
    ///
    /// Panics after [`WAIT_MAX`].
    pub fn wait_level(&self) {
        wait_until("the cluster has the level of this version", WAIT_MAX, || {
            let ran = self.kvcli(["-o", "json", "cluster", "level"]).expect_code(0);
            let levels: serde_json::Value = serde_json::from_slice(&ran.stdout).expect("JSON");
            levels["level"] == wire::LEVEL_MAX
        });
    }

    /// Waits for a leader that a majority follows; returns its number.
    ///
    /// # Panics
    ///
    /// Panics after [`WAIT_MAX`], and shows the last status.
    pub fn leader(&self) -> usize {
        wait_for("a majority follows one leader", WAIT_MAX, || {
            let status = self.try_status()?;
            let newest = status.leaders().into_iter().max_by_key(|(_, term)| *term);
            let found = newest.and_then(|(name, term)| {
                let id = status.number(&name, "id")?;
                let follows = |node: &&Node| {
                    status.number(&node.name, "leader") == Some(id)
                        && status.number(&node.name, "term") == Some(term)
                };
                let followers = self.nodes.iter().filter(follows).count();
                (followers * 2 > self.nodes.len()).then(|| self.find(&name).expect("a node"))
            });
            found.ok_or_else(|| format!("{:#}", status.0))
        })
    }

    /// Returns the number of a running node that is not the leader.
    ///
    /// # Panics
    ///
    /// Panics if there is no leader within [`WAIT_MAX`], or if no other node is running.
    pub fn follower(&self) -> usize {
        self.leader_and_follower().1
    }

    /// Returns the numbers of the leader and of a running follower. Asking for them separately
    /// could give the same node twice, if there is an election in between.
    ///
    /// # Panics
    ///
    /// Panics if there is no leader within [`WAIT_MAX`], or if no other node is running.
    pub fn leader_and_follower(&self) -> (usize, usize) {
        let leader = self.leader();
        let follower = (0..self.nodes.len())
            .find(|number| *number != leader && self.nodes[*number].pid().is_some());
        (leader, follower.expect("a follower"))
    }

    /// Waits until every running node has applied the same state: same index, same digest.
    ///
    /// # Panics
    ///
    /// Panics after [`WAIT_MAX`], and shows the last status.
    pub fn wait_equal(&self) {
        wait_for("all nodes hold the same state", WAIT_MAX, || {
            let status = self.try_status()?;
            let mut states: Vec<_> = self
                .running()
                .map(|node| {
                    let node = status.node(&node.name);
                    (
                        node["applied_index"].clone(),
                        node["digest_index"].clone(),
                        node["state_digest"].clone(),
                    )
                })
                .collect();
            states.dedup();
            if let [(applied_index, _, _)] = &states[..]
                && applied_index.is_u64()
            {
                Ok(())
            } else {
                Err(format!("{states:?}"))
            }
        });
    }

    fn running(&self) -> impl Iterator<Item = &Node> {
        self.nodes.iter().filter(|node| node.state() == ProcessState::Running)
    }
}

impl Deref for Cluster {
    type Target = launcher::Cluster;

    fn deref(&self) -> &launcher::Cluster {
        &self.launcher
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut launcher::Cluster {
        &mut self.launcher
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        let mut ended = Vec::new();
        for node in &mut self.nodes {
            if let Ok(Some(status)) = node.try_wait() {
                ended.push(format!("{} ended by itself: {status}", node.name));
            }
            let _ = node.kill(); // before its directory goes
        }
        if std::thread::panicking() || !ended.is_empty() {
            let dir = self.dir.take().expect("a directory until drop").keep();
            eprintln!("the cluster's files are kept in {}", dir.display());
            for node in &self.nodes {
                eprintln!("the last lines of {}:{}", node.name, node.log_end(15));
            }
        }
        if !std::thread::panicking() {
            assert!(ended.is_empty(), "{}", ended.join(", "));
        }
    }
}
