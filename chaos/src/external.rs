//! Faults for nodes on this host that chaos did not start: their processes are stopped and killed,
//! their packets dropped by this host's firewall.
//!
//! These faults do not end with this process, so each step is in the undo journal before it is
//! done, and `chaos heal` and `chaos clean` undo it. Firewall rules are identified by a comment.
//! Only packets between this host and others can be dropped, and hosts are identified by address.

mod nodes; // which nodes, and which of them are here
mod rules; // of the firewall

use std::fs::OpenOptions;
use std::io::Write as _;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use clerk::internal::Driver;
use clerk::{Options, Tls};
use fastrand::Rng;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};

pub(crate) use self::nodes::is_stopped;
use self::nodes::{Node, Nodes};
use crate::exit::{Exit, Failure};
use crate::fault::effect::Effect;
use crate::fault::shape::Shape;
use crate::fault::target::{Target, Topology};
use crate::fault::{Fault, LinkFault, ProcessFault};
use crate::journal::{self, Journal, Undo};

/// The timeout of a status request.
const STATUS_TIMEOUT: Duration = Duration::from_millis(800);

/// An attempt to inject a fault into external nodes, whether or not it succeeded.
pub(crate) struct StartedFault {
    /// The ids of the fault's steps in the undo journal. They must be undone even after an error.
    pub(crate) steps: Vec<u64>,
    /// When the injection was finished.
    pub(crate) at: Instant,
    pub(crate) outcome: Result<Injected, Failure>,
}

/// The result of injecting a fault.
pub(crate) struct Injected {
    /// The affected nodes.
    pub(crate) targets: Vec<String>,
    /// The measured effect of an instantaneous fault, such as a restart, or `None` if the fault is
    /// still active.
    pub(crate) over: Option<Effect>,
}

/// Injects a fault into the nodes that `nodes_file` describes, with an undo journal in `dir`.
///
/// # Errors
///
/// The journal or the nodes file cannot be opened. Later errors are returned in
/// `StartedFault::outcome`.
pub(crate) fn inject(
    dir: &Path,
    nodes_file: &Path,
    fault: &Fault,
) -> Result<StartedFault, Failure> {
    let journal = Journal::open(dir).map_err(journal_failure)?;
    let mut here =
        ExternalCluster { nodes: Nodes::read(nodes_file)?, journal, begun: Vec::new(), over: None };
    let targets = here.inject(fault);
    let at = Instant::now();
    if let Ok(targets) = &targets {
        note(
            dir,
            &json!(
                {"event": "begin", "fault": fault.to_string(), "targets": targets, "here": true}
            ),
        );
    }
    let over = here.over;
    if let Some(effect) = &over {
        note_end(dir, effect);
    }
    Ok(StartedFault {
        steps: here.begun,
        at,
        outcome: targets.map(|targets| Injected { targets, over }),
    })
}

/// Heals faults of nodes that chaos did not start, by performing the pending steps of the undo
/// journal in `dir`, and returns the faults' measured effect. If `only` is given, other step ids
/// are skipped. An error, for example a unit that does not start, does not prevent the other steps.
pub(crate) fn heal(dir: &Path, only: Option<&[u64]>) -> Result<Effect, Failure> {
    let mut journal = Journal::open(dir).map_err(journal_failure)?;
    let mut effect = Effect::default();
    let mut failures = Vec::new();
    let open = journal::pending_steps(dir).map_err(journal_failure)?;
    for (id, step) in open
        .iter()
        .filter(|(id, step)| step.is_external() && only.is_none_or(|only| only.contains(id)))
    {
        match undo(step) {
            Ok(done) => {
                effect = effect.with(&done);
                journal.end(*id).map_err(journal_failure)?;
            }
            Err(failure) => failures.push(failure),
        }
    }
    note_end(dir, &effect);
    Failure::of_all(failures).map_or(Ok(effect), Err)
}

/// Appends the end of a fault, with its measured effect, to `faults.jsonl` in `dir`.
pub(crate) fn note_end(dir: &Path, effect: &Effect) {
    note(dir, &json!({"event": "end", "effect": effect, "here": true}));
}

/// Performs one step of the undo journal: resumes a process, restarts a node or removes a firewall
/// rule. Returns the measured effect of the healed fault. Other kinds of steps are ignored.
pub(crate) fn undo(step: &Undo) -> Result<Effect, Failure> {
    let mut effect = Effect::default();
    match step {
        Undo::Resume { pid, begun, since_ms } => {
            // The start time tells it from a later process with the same number.
            if nodes::start_time(*pid).as_ref() == Some(begun) {
                if is_stopped(*pid) {
                    effect.stopped_ms =
                        since_ms.map_or(0, |since_ms| uptime_ms().saturating_sub(since_ms)).max(1);
                }
                // if the process has ended, there is nothing to resume
                signal(*pid, Signal::SIGCONT)?;
            }
        }
        Undo::Start { unit, pid_file, command, since_ms } => {
            // A service manager may have restarted it already: systemd, if the unit says
            // `Restart=`.
            let runs = || nodes::pid_of(pid_file.as_deref(), unit.as_deref()).ok();
            let up_ms = match runs().and_then(nodes::start_time_ms) {
                Some(start_time_ms) => start_time_ms,
                None => {
                    start(unit.as_deref(), command.as_deref())?;
                    uptime_ms()
                }
            };
            if let Some(since_ms) = since_ms {
                effect.killed = 1;
                effect.down_ms = up_ms.saturating_sub(*since_ms).max(1);
            }
        }
        Undo::DropRule { chain, rule, comment } => effect = rules::remove(chain, rule, comment)?,
        Undo::EndMarked(_) | Undo::MoveBack { .. } | Undo::PutBack { .. } => {}
    }
    Ok(effect)
}

struct ExternalCluster {
    nodes: Nodes,
    journal: Journal,
    /// The ids of the steps that this injection has written to the undo journal.
    begun: Vec<u64>,
    /// The measured effect of a fault that was over at once, such as a restart.
    over: Option<Effect>,
}

impl ExternalCluster {
    fn inject(&mut self, fault: &Fault) -> Result<Vec<String>, Failure> {
        let only_ours = || {
            Err(Exit::Unsupported.with_message(format!(
                "{fault}: this fault needs a cluster that `chaos up` has started"
            )))
        };
        match fault {
            Fault::Process(
                fault @ (ProcessFault::Pause | ProcessFault::Kill | ProcessFault::Restart),
                target,
            ) => {
                let hosts = self.resolve(target)?;
                self.process(*fault, &hosts)
            }
            Fault::Partition(Shape::Isolate(target)) => {
                let group = self.resolve(target)?;
                let all: Vec<usize> = (0..self.nodes.all.len()).collect();
                let pairs = crate::fault::shape::apart(&group, &all);
                let links = pairs.into_iter().flat_map(|(a, b)| [(a, b), (b, a)]).collect();
                self.links(&group, links, LinkFault::Loss(1.0))
            }
            Fault::OneWay(from, to) => self.between(from, to, LinkFault::Loss(1.0)),
            Fault::Link(fault @ (LinkFault::Loss(_) | LinkFault::Reset), from, to) => {
                self.between(from, to, *fault)
            }
            Fault::Links(fault @ (LinkFault::Loss(_) | LinkFault::Reset), target) => {
                let group = self.resolve(target)?;
                let all = 0..self.nodes.all.len();
                let pairs = all.clone().flat_map(|from| all.clone().map(move |to| (from, to)));
                let links = pairs
                    .filter(|(from, to)| from != to && (group.contains(from) || group.contains(to)))
                    .collect();
                self.links(&group, links, *fault)
            }
            _ => only_ours(),
        }
    }

    fn between(
        &mut self,
        from: &Target,
        to: &Target,
        fault: LinkFault,
    ) -> Result<Vec<String>, Failure> {
        let mut from = self.resolve(from)?;
        let to = self.resolve(to)?;
        let links = from
            .iter()
            .flat_map(|from| to.iter().map(move |to| (*from, *to)))
            .filter(|(from, to)| from != to)
            .collect();
        from.extend(to);
        self.links(&from, links, fault)
    }

    fn resolve(&self, target: &Target) -> Result<Vec<usize>, Failure> {
        let names: Vec<String> = self.nodes.all.iter().map(|node| node.name.clone()).collect();
        let leader = if target.needs_leader() { Some(self.leader()?) } else { None };
        let found = target
            .resolve(&Topology { nodes: &names, clients: &[], leader }, &mut Rng::new())
            .map_err(|why| Exit::Usage.with_message(why))?;
        Ok(found.iter().filter_map(|name| names.iter().position(|known| known == name)).collect())
    }

    fn leader(&self) -> Result<usize, Failure> {
        let endpoints = self.nodes.all.iter().map(|node| node.client.as_str());
        let cannot =
            |error| Exit::Io.with_message(format!("cannot read the status of the nodes: {error}"));
        let tls =
            self.nodes.tls.as_deref().map(|file| Tls::load(file, Some((file, file)))).transpose();
        let tls = tls.map_err(|error| Exit::Usage.with_message(error.to_string()))?;
        let options = Options::default().with_timeout(STATUS_TIMEOUT).with_tls(tls);
        let overview = Driver::new(endpoints, options)
            .and_then(|mut clerk| clerk.overview())
            .map_err(cannot)?;
        let name = overview.leader.map(|id| overview.name_of(id));
        let found = name.and_then(|name| self.nodes.all.iter().position(|node| node.name == name));
        found.ok_or_else(|| {
            Exit::Inconclusive.with_message(format!("there is no leader: {}", overview.headline()))
        })
    }

    /// Pauses, kills or restarts these nodes, and returns their names.
    fn process(&mut self, fault: ProcessFault, hosts: &[usize]) -> Result<Vec<String>, Failure> {
        // All nodes are checked before the first is changed.
        let pids: Vec<i32> =
            hosts.iter().map(|at| self.nodes.all[*at].pid()).collect::<Result<_, _>>()?;
        for (at, pid) in hosts.iter().zip(pids) {
            let node: &Node = &self.nodes.all[*at];
            let has_ended =
                || Exit::Inconclusive.with_message(format!("{} has just ended", node.name));
            let (mut step, what) = match fault {
                ProcessFault::Pause => {
                    let begun = nodes::start_time(pid).ok_or_else(has_ended)?;
                    (Undo::Resume { pid, begun, since_ms: None }, Signal::SIGSTOP)
                }
                _ => (node.how_to_start()?, Signal::SIGKILL),
            };
            let id = self.journal.begin(step.clone()).map_err(journal_failure)?;
            self.begun.push(id);
            let sent = signal(pid, what);
            if !matches!(sent, Ok(true)) {
                // nothing was done; the first error is the one to report
                let _ = self.journal.end(id);
                return sent.and(Err(has_ended()));
            }
            if fault == ProcessFault::Pause {
                node.wait_stopped(pid)?; // else an immediate heal could find it still running
            }
            // The time counts from here, because syncing the journal may have taken long.
            if let Undo::Resume { since_ms, .. } | Undo::Start { since_ms, .. } = &mut step {
                *since_ms = Some(uptime_ms());
            }
            self.journal.done(id, step.clone()).map_err(journal_failure)?;
            if fault != ProcessFault::Pause {
                node.wait_end(pid)?; // else an immediate heal could take it for the next process
            }
            if fault == ProcessFault::Restart {
                let effect = undo(&step)?;
                self.over = Some(self.over.unwrap_or_default().with(&effect));
                self.journal.end(id).map_err(journal_failure)?;
            }
        }
        Ok(self.names(hosts))
    }

    /// Adds a firewall rule for each link, and returns the names of `hosts`.
    fn links(
        &mut self,
        hosts: &[usize],
        links: Vec<(usize, usize)>,
        fault: LinkFault,
    ) -> Result<Vec<String>, Failure> {
        // All links are checked before the first is changed.
        let mut steps = Vec::new();
        for (from, to) in links {
            let from = &self.nodes.all[from];
            let to = &self.nodes.all[to];
            if from.address == to.address {
                let a = &from.name;
                let b = &to.name;
                let address = from.address;
                return Err(Exit::Unsupported.with_message(format!(
                    "{a} and {b} have the same address, {address}: a firewall cannot distinguish \
                     them"
                )));
            }
            // Packets are dropped where they arrive, or else where they leave.
            let chain = match (to.is_local(), from.is_local()) {
                (true, _) => "INPUT",
                (_, true) => "OUTPUT",
                _ => {
                    let a = &from.name;
                    let b = &to.name;
                    return Err(Exit::Unsupported.with_message(format!(
                        "neither {a} nor {b} is on this host: run chaos where one of them runs"
                    )));
                }
            };
            steps.push(rules::rule(chain, from.address, to.address, fault));
        }
        for step in steps {
            self.begun.push(self.journal.begin(step.clone()).map_err(journal_failure)?);
            rules::add(&step)?;
        }
        Ok(self.names(hosts))
    }

    fn names(&self, hosts: &[usize]) -> Vec<String> {
        hosts.iter().map(|at| self.nodes.all[*at].name.clone()).collect()
    }
}

fn start(unit: Option<&str>, command: Option<&str>) -> Result<(), Failure> {
    let mut program = match (unit, command) {
        (Some(unit), _) => {
            let mut program = Command::new("systemctl");
            program.args(["start", unit]);
            program
        }
        (None, Some(command)) => {
            // it must survive this process and its terminal
            let mut program = Command::new("setsid");
            program.args(["--fork", "sh", "-c", command]);
            program
        }
        (None, None) => return Ok(()),
    };
    let shown = format!("{program:?}");
    let status = program.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null()).status();
    match status {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(Exit::Io.with_message(format!("{shown}: {status}"))),
        Err(error) => Err(Exit::Io.with_message(format!("{shown}: {error}"))),
    }
}

/// Sends a signal to a process. Returns false if the process has ended.
fn signal(pid: i32, signal: Signal) -> Result<bool, Failure> {
    match kill(Pid::from_raw(pid), signal) {
        Ok(()) => Ok(true),
        Err(Errno::ESRCH) => Ok(false),
        Err(errno) => {
            Err(Exit::Io.with_message(format!("cannot send {signal} to process {pid}: {errno}")))
        }
    }
}

/// Returns the milliseconds since this machine started. Unlike an `Instant`, they also mean
/// something to the process that undoes a step.
fn uptime_ms() -> u64 {
    let text = std::fs::read_to_string("/proc/uptime").unwrap_or_default();
    let seconds =
        text.split(' ').next().and_then(|seconds| seconds.parse::<f64>().ok()).unwrap_or_default();
    u64::try_from(Duration::from_secs_f64(seconds).as_millis()).unwrap_or_default()
}

/// Writes a line of `faults.jsonl`. An error is ignored, because it must not prevent an undo.
fn note(dir: &Path, line: &Value) {
    let mut line = line.clone();
    line["at_ns"] = json!(uptime_ms() * 1_000_000);
    let file = OpenOptions::new().create(true).append(true).open(dir.join("faults.jsonl"));
    let _ = file.and_then(|mut file| writeln!(file, "{line}"));
}

fn journal_failure(error: std::io::Error) -> Failure {
    Exit::Io.with_message(format!("the undo journal: {error}"))
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::CommandExt as _;
    use std::process::Child;

    use super::*;

    /// A shell process that is named `kvnode`, with a nodes file that lists it.
    struct Lookalike {
        dir: tempfile::TempDir,
        process: Child,
    }

    impl Lookalike {
        fn start(name: &str) -> Lookalike {
            let dir = tempfile::tempdir().unwrap();
            let mut command = Command::new("sh");
            // It ends with its stdin, and so with us.
            let process = command
                .arg0("kvnode")
                .args(["-c", "read line"])
                .stdin(Stdio::piped())
                .spawn()
                .unwrap();
            std::fs::write(dir.path().join("its.pid"), process.id().to_string()).unwrap();
            let pid_file = dir.path().join("its.pid");
            let entry = format!(
                "[[node]]\nname = {name:?}\nclient = \"127.0.0.1:7117\"\npid_file = \
                 {pid_file:?}\nstart = \"true\"\n"
            );
            std::fs::write(dir.path().join("nodes.toml"), entry).unwrap();
            Lookalike { dir, process }
        }

        fn inject(&self, words: &[&str]) -> StartedFault {
            inject(
                self.dir.path(),
                &self.dir.path().join("nodes.toml"),
                &Fault::parse(words).unwrap(),
            )
            .unwrap()
        }

        fn lines(&self, file: &str) -> Vec<Value> {
            let text = std::fs::read_to_string(self.dir.path().join(file)).unwrap();
            text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
        }
    }

    impl Drop for Lookalike {
        fn drop(&mut self) {
            let _ = self.process.kill();
            let _ = self.process.wait();
        }
    }

    #[test]
    fn a_restart_is_finished_at_once_and_its_effect_is_recorded() {
        let node = Lookalike::start("n1");
        let over = node.inject(&["restart", "n1"]).outcome.ok().unwrap().over.expect("it is over");
        assert!(over.killed == 1 && over.down_ms > 0, "{over:?}");
        assert_eq!(journal::pending_steps(node.dir.path()).unwrap(), []);
        let record = node.lines("faults.jsonl");
        assert_eq!((&record[0]["event"], &record[1]["event"]), (&json!("begin"), &json!("end")));
        assert_eq!(record[1]["effect"]["killed"], 1);
    }

    #[test]
    fn a_fault_that_cannot_be_healed_does_not_keep_others_from_healing() {
        let node = Lookalike::start("n1");
        node.inject(&["pause", "n1"]).outcome.ok().unwrap();
        let pid = node.process.id().cast_signed();
        assert!(is_stopped(pid));
        let unit = |name: &str| Undo::Start {
            unit: Some(name.to_owned()),
            pid_file: None,
            command: None,
            since_ms: None,
        };
        let mut journal = Journal::open(node.dir.path()).unwrap();
        let lost = ["lost.service", "gone.service"].map(|name| journal.begin(unit(name)).unwrap());
        // The last that was done is the first to be undone.
        let failure = heal(node.dir.path(), None).err().unwrap();
        assert_eq!(failure.exit, Exit::Io);
        assert!(
            failure.to_string().contains("gone.service")
                && failure.to_string().contains("lost.service"),
            "{failure}"
        );
        assert!(!is_stopped(pid), "it goes on");
        let open: Vec<u64> = journal::pending_steps(node.dir.path())
            .unwrap()
            .into_iter()
            .map(|(id, _)| id)
            .collect();
        assert_eq!(open, [lost[1], lost[0]], "to be tried again");
    }

    #[test]
    fn a_pause_is_journalled_before_sigstop_and_gets_its_start_time_afterwards() {
        let node = Lookalike::start("n1");
        let begun = node.inject(&["pause", "n1"]);
        let lines = node.lines("undo.jsonl");
        let since: Vec<&Value> =
            lines.iter().map(|line| &line["begin"]["undo"]["go_on"]["since_ms"]).collect();
        assert!(
            since.len() == 2 && since[0].is_null() && since[1].is_u64(),
            "written before it is done, timed when it was: {since:?}"
        );
        let [(id, Undo::Resume { since_ms: Some(_), .. })] =
            &journal::pending_steps(node.dir.path()).unwrap()[..]
        else {
            panic!("{lines:?}")
        };
        assert_eq!(begun.steps, [*id]);
        assert!(heal(node.dir.path(), None).unwrap().stopped_ms > 0);
    }

    #[test]
    fn undoing_a_kill_that_was_never_confirmed_reports_no_effect() {
        let node = Lookalike::start("n1");
        let step = Undo::Start {
            unit: None,
            pid_file: Some(node.dir.path().join("its.pid")),
            command: None,
            since_ms: None,
        };
        assert!(undo(&step).unwrap().is_nothing());
    }

    #[test]
    fn an_external_node_is_targeted_by_its_name_in_the_nodes_file() {
        let node = Lookalike::start("turin-a");
        assert_eq!(node.inject(&["restart", "turin-a"]).outcome.ok().unwrap().targets, ["turin-a"]);
        let failure = node.inject(&["restart", "n1"]).outcome.err().unwrap();
        assert!(
            failure.exit == Exit::Usage
                && failure.to_string().contains("unknown host n1: choose from turin-a"),
            "{failure}"
        );
    }
}
