//! The health of a cluster and its leader, in the same terms for every system.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clerk::internal::{Driver, Overview};
use clerk::{Clerk, ClerkError, Options, Timeout};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::conditions::Slowdown;
use crate::exit::{Exit, Failure};
use crate::host::namespaces::NetNs;
use crate::host::processes::Processes;
use crate::system::{DeployedNode, Deployment, Script};

/// The pause between two checks while chaos waits for a condition, such as an elected leader.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// The pause between two checks of a condition if each is costly, because it starts shell commands
/// or opens connections to other machines.
const COSTLY_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout of a status request to a node on this machine.
const LOCAL_TIMEOUT: Duration = Duration::from_millis(400);
/// The timeout of a status request to a deployed node, which may be far away.
const REMOTE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time limit of the shell commands that ask a node of another system whether it is ready
/// (`probe`) and whether it leads (`leader`).
const TIMEOUT: Duration = Duration::from_secs(5);
/// The extra wait for slow nodes when all nodes are asked whether they lead. The deadline is twice
/// the time of the first answer, plus this. Waiting longer would let a paused node hide a new
/// leader for seconds.
const STRAGGLER_WAIT: Duration = Duration::from_millis(500);
/// The maximum number of bytes that are read from a command's output.
const OUTPUT_LEN_MAX: u64 = 1000;
pub(crate) const HEALTHY: &str = "healthy";

pub(crate) struct Health {
    /// The cluster's state in one word: [`HEALTHY`], or a word for what is wrong.
    pub(crate) verdict: &'static str,
    pub(crate) headline: String,
    pub(crate) leader: Option<String>,
    pub(crate) nodes: Vec<NodeHealth>,
}

pub(crate) struct NodeHealth {
    pub(crate) role: Option<String>,
    pub(crate) term: Option<u64>,
    pub(crate) commit_index: Option<u64>,
    pub(crate) applied_index: Option<u64>,
}

/// A node that claims to lead.
pub(crate) struct Leader {
    pub(crate) name: String,
    pub(crate) term: u64,
}

/// The addresses and credentials with which clients reach a cluster of kvraft.
#[derive(Clone, Debug)]
pub(crate) struct Contact {
    /// The client address of every node, as `HOST:PORT`.
    pub(crate) endpoints: Vec<String>,
    pub(crate) options: Options,
}

impl Contact {
    /// Creates a `Contact` for a cluster that needs neither TLS nor an access token.
    pub(crate) fn plain(endpoints: Vec<String>) -> Contact {
        Contact { endpoints, options: Options::default() }
    }

    /// Returns a `Contact` that has only the endpoint of `node`, and the same credentials.
    pub(crate) fn only(&self, node: usize) -> Contact {
        Contact { endpoints: vec![self.endpoints[node].clone()], options: self.options.clone() }
    }

    pub(crate) fn clerk(&self, timeout: impl Into<Timeout>) -> Result<Clerk, ClerkError> {
        Clerk::new(&self.endpoints, self.options.clone().with_timeout(timeout))
    }

    pub(crate) fn driver(&self, timeout: Duration) -> Result<Driver, ClerkError> {
        Driver::new(&self.endpoints, self.options.clone().with_timeout(timeout))
    }
}

/// Queries the health and the leader of a cluster.
#[derive(Clone)]
pub(crate) struct Monitor {
    pub(crate) contact: Contact,
    /// The latency that active faults add. Timeouts for requests to the nodes are extended to allow
    /// for it.
    pub(super) slowdown: Slowdown,
    /// The runner of the shell commands for a system under test (`--system`), or `None` for kvraft.
    runner: Option<Runner>,
    /// Whether the cluster is deployed rather than started by chaos. chaos reaches a deployed
    /// cluster like any client, so a fault can cut it off from a node. In a local cluster chaos has
    /// its own host, whose links never get faults.
    is_remote: bool,
}

/// Runs the shell commands that control a system other than kvraft, as the file of `--system`
/// defines them.
#[derive(Clone)]
pub(crate) struct Runner {
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) processes: Processes,
}

impl Monitor {
    pub(super) fn local(contact: Contact, runner: Option<Runner>) -> Monitor {
        Monitor { contact, slowdown: Slowdown::default(), runner, is_remote: false }
    }

    pub(super) fn remote(contact: Contact) -> Monitor {
        Monitor { is_remote: true, ..Monitor::local(contact, None) }
    }

    /// Returns the runner of the shell commands that control the system under test (`--system`), or
    /// `None` if kvraft is tested.
    pub(crate) fn runner(&self) -> Option<&Runner> {
        self.runner.as_ref()
    }

    /// Returns how long to sleep between polls of the cluster. It is longer if a poll runs shell
    /// commands or connects to other machines.
    pub(crate) fn interval(&self) -> Duration {
        if self.runner.is_some() || self.is_remote { COSTLY_INTERVAL } else { POLL_INTERVAL }
    }

    /// Creates a new client for status requests. Clients are not reused, because their connections
    /// may have been closed unnoticed, and because the fault `recover` creates a new cluster, which
    /// refuses clients of the old one.
    pub(super) fn driver(&self) -> Result<Driver, Failure> {
        self.driver_for(if self.is_remote { REMOTE_TIMEOUT } else { LOCAL_TIMEOUT })
    }

    /// Creates a client with this timeout, extended by the latency that active faults add.
    pub(super) fn driver_for(&self, timeout: Duration) -> Result<Driver, Failure> {
        self.contact.driver(self.slowdown.extend(timeout)).map_err(cannot_ask)
    }

    /// Returns the status of every node. This works only if the system under test is kvraft.
    pub(crate) fn overview(&self) -> Result<Overview, Failure> {
        self.driver()?.overview().map_err(cannot_ask)
    }

    /// Returns the status of every kvraft node, and also checks which nodes lag behind.
    pub(super) fn overview_with_lag(&self) -> Result<Overview, Failure> {
        self.driver()?.health().map_err(cannot_ask)
    }

    /// Returns the leader's name and term, or `None` if no leader is found. The term is 0 in a
    /// system without terms.
    pub(crate) fn leader(&self) -> Option<Leader> {
        let Some(runner) = &self.runner else {
            let overview = self.overview().ok()?;
            let name = match overview.leader {
                Some(leader) => overview.name_of(leader),
                None if self.is_remote => leader_by_hearsay(&overview)?,
                None => return None,
            };
            return Some(Leader { name, term: overview.term()?.0 });
        };
        let Deployment { system, nodes, .. } = &*runner.deployment;
        let answers = runner.ask_all(system.leader.as_ref()?, STRAGGLER_WAIT);
        let claims = nodes.iter().zip(answers).filter_map(|(DeployedNode { name, .. }, answer)| {
            Some(Leader { name: name.clone(), term: answer.ok()?.parse().unwrap_or(0) })
        });
        claims.max_by_key(|leader| leader.term)
    }

    /// Returns the health of the cluster, and of the nodes with these names.
    pub(crate) fn health(&self, names: &[String]) -> Result<Health, Failure> {
        let Some(runner) = &self.runner else {
            return Ok(Health::of_kvraft(&self.overview_with_lag()?, names));
        };
        let probes = runner.ask_all(&runner.deployment.system.probe, TIMEOUT);
        Ok(Health::of_other(&runner.deployment, &probes, self.leader()))
    }

    /// Polls `look` until it returns `Ok(Ok(value))`. `Ok(Err(_))` means "not yet", and that error
    /// is returned once the wait times out. `Err(_)` is returned at once.
    pub(super) fn await_for<T>(
        &self,
        limit: Duration,
        mut look: impl FnMut() -> Result<Result<T, Failure>, Failure>,
    ) -> Result<T, Failure> {
        let deadline = Instant::now() + self.slowdown.extend(limit);
        loop {
            match look()? {
                Ok(found) => return Ok(found),
                Err(too_late) if Instant::now() >= deadline => return Err(too_late),
                Err(_) => {}
            }
            // sleeps because there is no notification when a leader is elected, or a node has
            // caught up
            std::thread::sleep(self.interval());
        }
    }
}

/// Returns the name of the leader that a majority of the voters report in the current term, if
/// there is one. This finds a leader that chaos cannot ask, because a fault has cut it off from
/// clients.
fn leader_by_hearsay(overview: &Overview) -> Option<String> {
    let voters = Vec::from_iter(overview.rows.iter().filter(|row| row.is_voter()));
    let statuses = voters.iter().filter_map(|row| row.status());
    let current = statuses.filter(|status| Some(status.term) == overview.term());
    let followed = Vec::from_iter(current.filter_map(|status| status.leader));
    (2 * followed.len() > voters.len()).then(|| overview.name_of(followed[0]))
}

pub(super) fn cannot_ask(error: ClerkError) -> Failure {
    Exit::Io.with_message(format!("cannot read the status of the nodes: {error}"))
}

impl Health {
    fn of_kvraft(overview: &Overview, names: &[String]) -> Health {
        let node = |name: &String| {
            let row = overview.rows.iter().find(|row| row.name() == name);
            let status = row.and_then(|row| row.status());
            NodeHealth {
                role: row.map(|row| row.role().to_string()),
                term: status.map(|status| status.term.0),
                commit_index: status.map(|status| status.commit_index.0),
                applied_index: status.map(|status| status.applied_index.0),
            }
        };
        Health {
            verdict: overview.verdict.name(),
            headline: overview.headline(),
            leader: overview.leader.map(|id| overview.name_of(id)),
            nodes: names.iter().map(node).collect(),
        }
    }

    fn of_other(
        deployment: &Deployment,
        probes: &[Result<String, String>],
        leader: Option<Leader>,
    ) -> Health {
        let mut problem = None;
        let mut nodes = Vec::new();
        for (DeployedNode { name, .. }, probe) in deployment.nodes.iter().zip(probes) {
            let term =
                leader.as_ref().filter(|leader| leader.name == *name).map(|leader| leader.term);
            if let Err(why) = probe {
                problem.get_or_insert(format!("; the probe of {name} {why}"));
            }
            let role = match (term, probe) {
                (Some(_), _) => "leader",
                (_, Ok(_)) => "ready",
                (_, Err(_)) => "not ready",
            };
            let role = Some(role.into());
            let term = term.filter(|term| *term > 0);
            nodes.push(NodeHealth { role, term, commit_index: None, applied_index: None });
        }
        let verdict = if problem.is_none() { HEALTHY } else { "degraded" };
        // Only a remark: nothing waits for an optional command.
        if deployment.system.leader.is_some() && leader.is_none() {
            problem.get_or_insert("; the command `leader` succeeds for none of them".into());
        }
        let ready = probes.iter().flatten().count();
        let problem = problem.unwrap_or_default();
        let headline = format!("{verdict}: {ready}/{} nodes are ready{problem}", nodes.len());
        Health { verdict, headline, leader: leader.map(|leader| leader.name), nodes }
    }
}

impl Runner {
    /// Runs `script` once per node, in parallel and in this thread's network namespace. Returns the
    /// output or the error for each node.
    fn ask_all(&self, script: &Script, straggler_wait: Duration) -> Vec<Result<String, String>> {
        let start = |node| {
            Job::start(&self.processes, &NetNs::current()?, self.deployment.command(script, node))
        };
        let began = Instant::now();
        let mut jobs: Vec<_> = (0..self.deployment.nodes.len()).map(start).collect();
        let runs = |job: &mut Job| matches!(job.group.0.try_wait(), Ok(None));
        while began.elapsed() < TIMEOUT && jobs.iter_mut().flatten().all(runs) {
            // sleeps because the system has no wait for a child with a deadline
            std::thread::sleep(POLL_INTERVAL);
        }
        let deadline = began + TIMEOUT.min(2 * began.elapsed() + straggler_wait);
        jobs.into_iter()
            .map(|job| job.map_err(|error| format!("cannot start: {error}"))?.finish(deadline))
            .collect()
    }
}

/// The leader of a process group. Dropping it kills the group.
pub(crate) struct ProcessGroup(pub(crate) Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // it may be empty
        let _ = killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL);
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// A short-lived child process whose output is captured.
pub(super) struct Job {
    group: ProcessGroup,
    stdout: File,
    stderr: File,
}

impl Job {
    pub(super) fn start(
        processes: &Processes,
        network: &NetNs,
        mut command: Command,
    ) -> io::Result<Job> {
        let stdout = tempfile::tempfile()?;
        let stderr = tempfile::tempfile()?;
        command.stdout(stdout.try_clone()?).stderr(stderr.try_clone()?);
        Ok(Job { group: ProcessGroup(processes.spawn(network, command)?), stdout, stderr })
    }

    /// Waits for the command until `deadline`, and returns its standard output.
    ///
    /// # Errors
    ///
    /// The command failed or timed out. The message includes its standard error.
    pub(super) fn finish(mut self, deadline: Instant) -> Result<String, String> {
        let read = |mut file: &File| {
            let mut bytes = Vec::new();
            let _ = file.rewind().and_then(|()| file.take(OUTPUT_LEN_MAX).read_to_end(&mut bytes));
            String::from_utf8_lossy(&bytes).trim().to_owned()
        };
        let how = loop {
            match self.group.0.try_wait().map_err(|error| error.to_string())? {
                Some(status) if status.success() => return Ok(read(&self.stdout)),
                Some(status) => break format!("ended with {}", launcher::describe_exit(status)),
                None if Instant::now() > deadline => break "timed out".into(),
                // sleeps because the system has no wait for a child with a deadline
                None => std::thread::sleep(POLL_INTERVAL),
            }
        };
        Err(format!("{how}: {}", read(&self.stderr)).trim_end_matches(": ").into())
    }
}
