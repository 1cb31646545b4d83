//! The health of a cluster and its leader, in the same terms for every system.

use std::fs::File;
use std::io::{self, Read as _, Seek as _};
use std::process::{Child, Command};
use std::sync::Arc;
use std::time::{Duration, Instant};

use clerk::Options;
use clerk::internal::{Driver, Overview};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::conditions::Slowdown;
use super::{POLL_INTERVAL, cannot_ask};
use crate::exit::Failure;
use crate::host::namespaces::NetNs;
use crate::host::processes::Processes;
use crate::system::{DeployedNode, Deployment, Script};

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

/// Queries the health and the leader of a cluster. It does so from the host of chaos, whose links
/// have no faults.
#[derive(Clone)]
pub(crate) enum Monitor {
    Kvraft { endpoints: Vec<String>, slowdown: Slowdown },
    Other(Runner),
}

/// Runs the shell commands that control a system other than kvraft, as the file of `--system`
/// defines them.
#[derive(Clone)]
pub(crate) struct Runner {
    pub(crate) deployment: Arc<Deployment>,
    pub(crate) processes: Processes,
}

impl Monitor {
    /// Returns the name of the leader and its term, which is 0 in a system without terms.
    pub(crate) fn leader(&self) -> Option<Leader> {
        match self {
            Monitor::Kvraft { endpoints, slowdown } => {
                let overview = driver(endpoints, slowdown).ok()?.overview().ok()?;
                Some(Leader { name: overview.name_of(overview.leader?), term: overview.term()?.0 })
            }
            Monitor::Other(runner) => {
                let Deployment { system, nodes, .. } = &*runner.deployment;
                let answers = runner.ask_all(system.leader.as_ref()?, STRAGGLER_WAIT);
                let claims =
                    nodes.iter().zip(answers).filter_map(|(DeployedNode { name, .. }, answer)| {
                        Some(Leader { name: name.clone(), term: answer.ok()?.parse().unwrap_or(0) })
                    });
                claims.max_by_key(|leader| leader.term)
            }
        }
    }

    pub(crate) fn health(&self) -> Result<Health, Failure> {
        match self {
            Monitor::Kvraft { endpoints, slowdown } => Ok(Health::of_kvraft(
                &driver(endpoints, slowdown)?.health().map_err(cannot_ask)?,
                endpoints,
            )),
            Monitor::Other(runner) => {
                let probes = runner.ask_all(&runner.deployment.system.probe, TIMEOUT);
                Ok(Health::of_other(&runner.deployment, &probes, self.leader()))
            }
        }
    }
}

/// Creates a new client for status requests. Clients are not reused, because the fault `recover`
/// may have created a new cluster, which refuses clients of the old one.
fn driver(endpoints: &[String], slowdown: &Slowdown) -> Result<Driver, Failure> {
    let timeout = slowdown.extend(super::STATUS_TIMEOUT);
    Driver::new(endpoints, Options::default().with_timeout(timeout)).map_err(cannot_ask)
}

impl Health {
    fn of_kvraft(overview: &Overview, endpoints: &[String]) -> Health {
        let node = |address: &String| {
            let row = overview.rows.iter().find(|row| row.address == *address);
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
            nodes: endpoints.iter().map(node).collect(),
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
