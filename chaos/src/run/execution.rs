//! Carries out a run: injects and heals the scheduled faults, records what the clients saw, and
//! makes the final checks.

use std::io::{self, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use checker::{Op, Recording};

use super::artifacts::Artifacts;
use super::checks::applied::Applied;
use super::checks::findings::Findings;
use super::checks::finish::{Keys, Restart};
use super::checks::service::HeldFault;
use super::checks::verdict::{Outcome, Result as RunResult};
use super::checks::{finish, gap, leases, locks, memory};
use super::clients::events::Event;
use super::clients::workload::Workload;
use super::clients::{ClientOptions, Clients};
use super::observer::Observer;
use super::plan::Step;
use super::plan::scenario::Scenario;
use super::plan::sizes::Sizes;
use super::status_line::StatusLine;
use super::{CONVERGE_MAX, artifacts, write_report};
use crate::cluster::Cluster;
use crate::cluster::active::Until;
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::interrupt::Interrupt;
use crate::report::{self, records::Coverage};

/// How long the main loop waits for finished operations before it checks the nodes and the fault
/// schedule again.
const TURN: Duration = Duration::from_millis(5);

/// The state of a run in progress.
pub(super) struct Execution {
    pub(super) cluster: Cluster,
    /// The instant from which all timestamps in the run's output and files are counted.
    start: Instant,
    pub(super) steps: Vec<Step>,
    /// The outcome of each scheduled fault, in the order of `steps`.
    pub(super) outcomes: Vec<Outcome>,
    /// The faults as they were really injected, with their actual start times, and with random
    /// targets resolved to host names. They are saved for `chaos replay`.
    pub(super) happened: Vec<Step>,
    /// The injected faults that lasted for a while, unlike an instant one such as `restart`. The
    /// run later checks that requests were served during them.
    pub(super) held: Vec<HeldFault>,
    pub(super) coverage: Coverage,
    active: Vec<ActiveStep>,
    /// Whether the recording includes the versions of keys. The checker can verify them only if it
    /// sees every deletion, because a new key's version is above those of all deleted keys. That
    /// rules out deployed clusters, expiring keys, and `recover`, which raises all versions.
    has_versions: bool,
    /// Whether this is a run without faults on a deployed cluster. Others may then be stopping or
    /// upgrading nodes, so a node that is down does not fail the run.
    is_bystander: bool,
    interrupt: Interrupt,
    pub(super) sizes: Sizes,
    ops: Vec<Op>,
    /// The number of finished operations, for the status line.
    done: usize,
    out: io::Stdout,
}

/// Returns whether `step` must wait, because a fault that was scheduled to end before it is still
/// active. That happens when the machine stalls. Without the wait, a fault aimed at the leader
/// could find none because all nodes are still paused.
fn comes_too_early(step: &Step, active: &[ActiveStep]) -> bool {
    active.iter().any(|running| running.end <= step.at)
}

/// Returns whether `step` only repeats a fault in `happened`, so that skipping it cannot make the
/// run inconclusive. That takes an earlier fault of the same kind, which must also force a change
/// of leader if `step` does.
fn is_repetition(step: &Step, happened: &[Step]) -> bool {
    let mut alike = happened.iter().filter(|earlier| earlier.fault.kind() == step.fault.kind());
    alike.any(|earlier| earlier.fault.deposes() || !step.fault.deposes())
}

/// A scheduled fault that has been injected and not yet healed.
struct ActiveStep {
    until: Instant,
    id: u64,
    /// The index of this fault in the run's fault schedule.
    step: usize,
    /// The time at which the fault was scheduled to end, counted from the start of the schedule.
    end: Duration,
}

impl Execution {
    pub(super) fn new(
        cluster: Cluster,
        start: Instant,
        steps: Vec<Step>,
        scenario: &Scenario,
        sizes: Sizes,
        interrupt: &Interrupt,
    ) -> Execution {
        let outcomes = vec![Outcome::NotBegun; steps.len()];
        let is_deployed = scenario.scope.is_deployed;
        let has_hidden_ends = is_deployed || scenario.workload == Workload::Registry;
        let mut coverage = Coverage::default();
        if is_deployed {
            coverage.add_not_checked("the nodes' logs and apply traces, and the versions of keys");
        }
        if scenario.scope.keeps_majority && !steps.is_empty() {
            coverage
                .add_not_checked("faults that take the majority away: they need --allow-outage");
        }
        Execution {
            has_versions: !has_hidden_ends && !steps.iter().any(Step::recovers),
            interrupt: interrupt.clone(),
            is_bystander: is_deployed && steps.is_empty(),
            cluster,
            steps,
            outcomes,
            start,
            happened: Vec::new(),
            held: Vec::new(),
            coverage,
            active: Vec::new(),
            sizes,
            ops: Vec::new(),
            done: 0,
            out: io::stdout(),
        }
    }

    /// Injects and heals faults at their scheduled times while clients send requests.
    pub(super) fn inject_plan(
        &mut self,
        scenario: &Scenario,
        clients: &Clients,
        observer: &Observer,
        artifacts: &mut Artifacts,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut due = self.steps.clone().into_iter().enumerate().peekable();
        let mut status_line = StatusLine::new();
        // A fault that began late still gets its time, or the system could not serve during it.
        while began.elapsed() < scenario.time
            || self.active.iter().any(|it| it.end <= scenario.time)
        {
            self.interrupt.check().inspect_err(|_| status_line.clear())?;
            self.cluster.turn()?;
            if self.active.iter().any(|running| running.until <= Instant::now()) {
                status_line.clear();
                self.heal_due()?;
            }
            while let Some((number, step)) = due.next_if(|(_, step)| {
                step.at <= began.elapsed() && !comes_too_early(step, &self.active)
            }) {
                // The user has agreed to faults for the time of the run, however long nodes have
                // taken to come back.
                let is_overtime = scenario.scope.is_deployed && scenario.time <= began.elapsed();
                if is_overtime && scenario.drawn && is_repetition(&step, &self.happened) {
                    continue;
                }
                status_line.clear();
                self.inject(number, &step, began, observer)?;
            }
            self.sizes.sample_if_due(&self.cluster);
            let ops = clients.take(TURN).map_err(|why| Exit::Io.with_message(why))?;
            self.keep(ops, artifacts)?;
            status_line.show(self.start.elapsed(), self.done, &self.cluster, observer);
        }
        status_line.clear();
        Ok(())
    }

    fn inject(
        &mut self,
        number: usize,
        step: &Step,
        began: Instant,
        observer: &Observer,
    ) -> Result<(), Failure> {
        let at = self.start.elapsed().as_secs_f64();
        let leader = observer.last().map(|seen| seen.leader);
        let injected = match self.cluster.inject(&step.fault, Until::Planned(step.hold)) {
            Ok(injected) => injected,
            // A partition may have left no leader as a target, and the two random nodes of
            // `one one` may be the same.
            Err(failure) if matches!(failure.exit, Exit::Inconclusive | Exit::Usage) => {
                writeln!(self.out, "{at:7.1} s  not possible: {}: {failure}", step.fault)?;
                self.outcomes[number] = Outcome::NotPossible(failure.to_string());
                return Ok(());
            }
            Err(failure) => return Err(failure),
        };
        let at = (injected.begun - self.start).as_secs_f64();
        if let Some(change) = step.change_of_roles(leader.as_deref()) {
            writeln!(self.out, "{at:7.1} s  warning: `{}` hits other roles: {change}", step.fault)?;
            let what = format!("`{}` at {at:.1} s on the same roles: {change}", step.fault);
            self.coverage.add_not_checked(what);
        }
        // A replay resolves roles again, because another node may lead by then.
        let has_role =
            step.fault.without_roles() != step.fault || step.fault == Fault::Transfer(None);
        let (fault, leader) =
            if has_role { (step.fault.clone(), None) } else { (injected.exact, leader) };
        self.happened.push(Step { at: injected.begun - began, hold: step.hold, fault, leader });
        let cut = injected.cut.map_or(String::new(), |cut| format!(": {cut}"));
        writeln!(
            self.out,
            "{at:7.1} s  {} ({}){cut}",
            injected.fault,
            injected.targets.join(", ")
        )?;
        self.outcomes[number] = Outcome::Did(injected.over.unwrap_or_default());
        match injected.over {
            Some(effect) => writeln!(self.out, "           {effect}")?,
            None => {
                let until = Instant::now() + step.hold;
                let end = step.at + step.hold;
                let span = until - step.hold..until;
                self.held.push(HeldFault { fault: step.fault.clone(), at_s: at, span });
                self.active.push(ActiveStep { until, id: injected.id, step: number, end });
            }
        }
        Ok(())
    }

    fn heal_due(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        while let Some(place) = self.active.iter().position(|running| running.until <= now) {
            let ActiveStep { id, step, .. } = self.active.remove(place);
            let healed = self.cluster.heal(id)?;
            let at = self.start.elapsed().as_secs_f64();
            writeln!(self.out, "{at:7.1} s  healed: {}: {}", healed.fault, healed.effect)?;
            self.outcomes[step] = Outcome::Did(healed.effect);
        }
        Ok(())
    }

    pub(super) fn heal_all(&mut self) -> Result<(), Failure> {
        for HeldFault { span, .. } in &mut self.held {
            span.end = span.end.min(Instant::now());
        }
        if let Some(deployed) = self.cluster.deployed() {
            deployed.retry_lost_hosts();
        }
        for healed in self.cluster.heal_all()? {
            if let Some(running) = self.active.iter().find(|running| running.id == healed.id) {
                self.outcomes[running.step] = Outcome::Did(healed.effect);
            }
        }
        self.active.clear();
        Ok(())
    }

    /// Waits until the cluster is healthy after the last fault, and records what the clients did
    /// meanwhile.
    pub(super) fn settle(
        &mut self,
        clients: &Clients,
        artifacts: &mut Artifacts,
    ) -> Result<(), Failure> {
        self.cluster.wait_healthy(CONVERGE_MAX)?;
        let ops = clients.take(TURN).map_err(|why| Exit::Io.with_message(why))?;
        self.keep(ops, artifacts)
    }

    /// Returns whether `waited`, the result of a wait for all nodes, is a success. A timeout is
    /// added to `found`, except in a run without faults on a deployed cluster, where somebody else
    /// may be keeping a node down. Other errors are passed on.
    pub(super) fn judge_health(
        &self,
        waited: Result<(), Failure>,
        found: &mut Findings,
    ) -> Result<bool, Failure> {
        match waited {
            Err(failure) if failure.exit == Exit::Late && self.is_bystander => Ok(false),
            waited => Ok(found.late(waited)?.is_some()),
        }
    }

    /// Returns the periods since `began` in which a majority could have served a client.
    pub(super) fn periods_with_majority(
        &self,
        scenario: &Scenario,
        began: Instant,
    ) -> Vec<Range<Instant>> {
        // A client program keeps to one node.
        let asked = if self.cluster.monitor().runner().is_some() {
            scenario.clients.div_ceil(scenario.workload.clients_per_program())
        } else {
            scenario.nodes
        };
        gap::periods_with_majority(
            self.cluster.connectivity(),
            began..Instant::now(),
            &scenario.scope.layout,
            asked,
        )
    }

    /// Stops the nodes of an interrupted run, and writes its report. It fails with
    /// `Exit::Interrupted`, or with `Exit::Violation` if the nodes' `--apply-trace` files show one.
    pub(super) fn stop_interrupted(
        &mut self,
        observer: Observer,
        artifacts: &mut Artifacts,
    ) -> Result<Exit, Failure> {
        // Without the positions of unknown writes, `chaos check` may give up on this recording.
        self.cluster.stop()?;
        if let Some(violation) = self.place(artifacts)?.first() {
            return Err(Exit::Violation.with_message(violation));
        }
        artifacts.flush()?;
        let written = artifacts.lines("leaders.jsonl", &observer.stop());
        written.map_err(|error| artifacts::cannot_write(artifacts.dir(), &error))?;
        write_report(artifacts.dir(), &self.ops, None)?;
        self.interrupt.check().map(|()| Exit::Interrupted)
    }

    /// Runs the checker of leases, locks or watches if the workload has one, adds its problems to
    /// `found`, and saves the events that explain them in the run's directory.
    pub(super) fn judge_workload(
        &mut self,
        options: &ClientOptions,
        events: &[Event],
        artifacts: &Artifacts,
        found: &mut Findings,
    ) -> io::Result<()> {
        match options.workload {
            Workload::Registry => {
                artifacts.lines("registry.jsonl", events)?;
                self.coverage.add_checked(leases::judge(events, found));
            }
            Workload::Locks => {
                artifacts.lines("locks.jsonl", events)?;
                self.coverage.add_checked(locks::judge(events, found));
            }
            #[cfg(feature = "kubernetes")]
            Workload::Kubernetes => {
                let mut judge = options.judge();
                self.coverage.add_checked(judge.finish(found));
                if !found.all.is_empty() {
                    artifacts.lines("watches.jsonl", &judge.evidence())?;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Checks that acknowledged writes survive a restart: writes one more key, restarts the nodes,
    /// compares their data, and reads every key again, so that a lost write shows in the recording.
    /// Unless `is_healthy`, the first three steps are skipped.
    pub(super) fn check_durability(
        &mut self,
        options: &ClientOptions,
        restart: Restart,
        is_healthy: bool,
        artifacts: &mut Artifacts,
        found: &mut Findings,
    ) -> Result<(), Failure> {
        let keys = Keys { contact: &options.contact, prefix: &options.prefix, start: self.start };
        let earlier = found.all.len();
        if is_healthy {
            let writes = if let Some(programs) = &options.programs {
                programs.write_one("last", &self.ops, CONVERGE_MAX, found)
            } else {
                found.late(keys.wait_for_leases())?;
                vec![keys.write_one("last", found)?]
            };
            self.keep(writes, artifacts)?;
        }
        let mut is_healthy = is_healthy
            && found.late(restart.perform(&mut self.cluster, &self.interrupt))?.is_some();
        let mut final_ops = Vec::new();
        if let Some(programs) = &options.programs {
            final_ops = programs.read_all(&self.ops, CONVERGE_MAX, found);
            final_ops.extend(programs.write_one("final", &self.ops, CONVERGE_MAX, found));
            found.extend(Exit::Inconclusive, programs.problem());
        } else {
            if is_healthy {
                let compared = keys.compare_nodes(&mut self.cluster, found);
                is_healthy = self.judge_health(compared, found)?;
            }
            found.late(keys.read_all(&self.ops, &mut final_ops))?;
            if is_healthy || self.is_bystander {
                final_ops.push(keys.write_one("final", found)?);
            }
        }
        // A violation is a result of these checks, but any other new finding has cut them short.
        let is_complete = is_healthy
            && final_ops.iter().any(|op| !op.call.is_read())
            && found.all[earlier..].iter().all(|finding| finding.exit == Exit::Violation);
        restart.cover(is_complete, &self.happened, &mut self.coverage);
        let why = match () {
            () if options.programs.is_some() => ": chaos can only compare kvraft's nodes",
            () if is_complete => "",
            () if self.is_bystander && !is_healthy => ": not all were healthy at the end",
            () => finish::INCOMPLETE,
        };
        self.coverage.add(why.is_empty(), format!("whether all nodes end with the same data{why}"));
        self.keep(final_ops, artifacts)?;
        artifacts.flush()
    }

    /// Moves all operations into a recording, and reports each invalid one as a violation.
    pub(super) fn take_recording(&mut self, found: &mut Findings) -> Recording {
        let mut recording = Recording::new();
        for op in std::mem::take(&mut self.ops) {
            let client = op.client.clone();
            let at_s = op.call_ns as f64 / 1e9;
            if let Err(error) = recording.push(op) {
                found.wrong([format!("client {client}, request at {at_s:.3} s: {error}")]);
            }
        }
        recording
    }

    /// Writes the HTML report and prints the result. If the run has passed, it first deletes the
    /// nodes' `--apply-trace` files.
    pub(super) fn conclude(
        &mut self,
        result: &RunResult,
        recording: &Recording,
        dir: &Path,
    ) -> Result<(), Failure> {
        if result.exit() == Exit::Passed {
            // Only after a failure can the traces help to find a bug.
            for trace in self.traces() {
                let _ = std::fs::remove_file(trace); // a leftover file is harmless
            }
        }
        let table = write_report(dir, recording.ops(), Some(&result.judged))?;
        writeln!(self.out, "\n{table}\n{result}report: {}", dir.join(report::FILE).display())?;
        writeln!(self.out, "{}", dir.display())?;
        Ok(())
    }

    /// Adds log positions, as hints for the checker, to two kinds of recorded operations: reads
    /// from a client's cache, and writes of unknown outcome. The positions of writes come from the
    /// stopped nodes' `--apply-trace` files. Returns the violations that these files show.
    pub(super) fn place(&mut self, artifacts: &mut Artifacts) -> Result<Vec<String>, Failure> {
        let mut placed = memory::place(&mut self.ops);
        let wrong = match Applied::read(&self.traces()) {
            Ok(applied) => {
                placed += applied.place(&mut self.ops);
                applied.wrong
            }
            // The positions are only hints: the recording can be checked without them.
            Err(error) => {
                writeln!(self.out, "the apply traces cannot be used: {error}")?;
                Vec::new()
            }
        };
        if placed > 0 {
            artifacts.rewrite(&self.ops)?;
        }
        Ok(wrong)
    }

    fn traces(&self) -> Vec<PathBuf> {
        let nodes = self.cluster.local().map_or(&[][..], |local| local.nodes());
        nodes.iter().filter_map(|node| node.apply_trace.clone()).collect()
    }

    /// Appends finished operations to the recording, in memory and on disk.
    pub(super) fn keep(
        &mut self,
        mut ops: Vec<Op>,
        artifacts: &mut Artifacts,
    ) -> Result<(), Failure> {
        if !self.has_versions {
            for op in &mut ops {
                op.version = None;
            }
        }
        artifacts.record(&ops)?;
        self.done += ops.len();
        self.ops.extend(ops);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fault_planned_after_another_waits_until_that_one_is_healed() {
        let second = Duration::from_secs(1);
        let step = Step {
            at: 3 * second,
            hold: second,
            fault: Fault::parse(&["kill", "leader"]).expect("a fault"),
            leader: None,
        };
        // Begun late, it ends late.
        let running =
            |end: Duration| ActiveStep { until: Instant::now() + second, id: 1, step: 0, end };
        assert!(
            comes_too_early(&step, &[running(4 * second), running(2 * second)])
                && comes_too_early(&step, &[running(3 * second)])
        );
        assert!(!comes_too_early(&step, &[running(4 * second)]), "the plan has them together");
        assert!(!comes_too_early(&step, &[]));
    }

    #[test]
    fn a_second_fault_of_a_kind_is_a_repetition_unless_it_is_the_first_to_depose_the_leader() {
        let step = |words: [&str; 2]| {
            let fault = Fault::parse(&words).expect("a fault");
            Step { at: Duration::ZERO, hold: Duration::ZERO, fault, leader: None }
        };
        let happened = [step(["kill", "n1"])];
        assert!(is_repetition(&step(["kill", "follower"]), &happened));
        assert!(!is_repetition(&step(["kill", "leader"]), &happened));
        assert!(!is_repetition(&step(["pause", "n1"]), &happened));
    }
}
