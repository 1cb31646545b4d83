//! Runs a plan in slices of virtual time: between two slices the caller may inspect the run, print
//! its state, or stop.

use crate::checks::end;
use crate::faults::damage::{cut_wait_us, scrub_wait_us};
use crate::faults::recovery;
use crate::faults::recovery::bound_us;
use crate::machine::view::NodeView;
use crate::plan::Plan;
use crate::report::Report;
use crate::report::failure::{self, Failure, FailureKind, Violation};
use crate::report::playback::{self, Playback};
use crate::report::trace::Keep;
use crate::world::World;

/// A simulation in progress. Its result is the same whether it is advanced in one step or in many.
pub struct Run {
    world: World,
    phase: Phase,
}

#[derive(Clone, Copy)]
enum Phase {
    /// The planned faults are being injected.
    Faults,
    /// The faults are over for a majority, which must serve before the deadline.
    Core { deadline_us: u64 },
    /// All faults are over. The cluster must converge before the deadline.
    Recovery { deadline_us: u64 },
}

/// The number of trace events that a failure report shows.
const LAST_EVENTS: usize = 200;

/// Runs the simulation that `plan` describes to its end.
///
/// # Errors
///
/// Returns the first violated rule. The run is repeated to record the events that led to it.
pub fn run(plan: &Plan) -> Result<Report, Failure> {
    Run::new(plan).finish().map_err(|failure| explain(plan, failure))
}

/// Adds the last events to a failure by repeating the run. If the second run does not fail in the
/// same way, returns a violation of determinism instead.
pub fn explain(plan: &Plan, failure: Failure) -> Failure {
    let mut again = Run::new(plan);
    again.keep_events(Keep::Last(LAST_EVENTS));
    match again.finish() {
        Err(repeated) if Failure { last_events: Vec::new(), ..repeated.clone() } == failure => {
            repeated
        }
        other => {
            let then = other.map_or_else(|other| other.to_string(), |_| "nothing".into());
            let detail = format!("first run: {failure}\nsecond run: {then}");
            Failure {
                kind: FailureKind::Safety,
                rule: SAME_SEED_SAME_RUN.into(),
                detail,
                ..failure
            }
        }
    }
}

/// Runs a plan twice, and returns the report.
///
/// # Errors
///
/// Fails if a rule is violated, or if the two runs differ.
pub fn run_twice(plan: &Plan) -> Result<Report, Failure> {
    let report = run(plan)?;
    repeat(plan, &report)?;
    Ok(report)
}

/// Runs a plan again, to check that it gives the same `report`.
///
/// # Errors
///
/// Reports a violation of determinism if this run fails or gives another report.
pub fn repeat(plan: &Plan, report: &Report) -> Result<(), Failure> {
    let then = match Run::new(plan).finish() {
        Ok(again) if again == *report => return Ok(()),
        Ok(again) => format!("{again:?}"),
        Err(failure) => failure.to_string(),
    };
    let rule = SAME_SEED_SAME_RUN.into();
    let detail = format!("first run: {report:?}\nsecond run: {then}");
    Err(Failure {
        seed: plan.seed,
        kind: FailureKind::Safety,
        rule,
        detail,
        at_us: report.simulated_us,
        last_events: Vec::new(),
    })
}

const SAME_SEED_SAME_RUN: &str = "the same seed must give the same run";

impl Run {
    /// Creates a run at virtual time 0.
    pub fn new(plan: &Plan) -> Run {
        Run { world: World::new(plan.clone()), phase: Phase::Faults }
    }

    /// Runs the rest of the plan, and returns the report.
    ///
    /// # Errors
    ///
    /// Returns the first violated rule or failed assertion of a node.
    pub fn finish(mut self) -> Result<Report, Failure> {
        loop {
            if let Some(report) = self.advance(u64::MAX)? {
                return Ok(report);
            }
        }
    }

    /// Runs for at most `for_us` microseconds of virtual time. Returns the report if the run has
    /// ended.
    ///
    /// # Errors
    ///
    /// Returns the first violated rule or failed assertion of a node. The run cannot continue then.
    pub fn advance(&mut self, for_us: u64) -> Result<Option<Report>, Failure> {
        let until_us = self.world.now_us.saturating_add(for_us);
        let advanced = failure::catch(|| {
            loop {
                let report = self.run_phase(until_us);
                if report.is_some() || self.world.now_us >= until_us {
                    return report;
                }
            }
        });
        advanced.map_err(|Violation { kind, rule, detail }| {
            let seed = self.world.plan.seed;
            let at_us = self.world.now_us;
            Failure { seed, kind, rule, detail, at_us, last_events: self.take_events() }
        })
    }

    /// Keeps trace events from now on, for [`Run::take_events`]. This does not affect the run.
    pub fn keep_events(&mut self, keep: Keep) {
        self.world.trace.keep(keep);
    }

    /// Records the run for the HTML player from now on. This does not affect the run.
    pub fn record(&mut self) {
        self.world.playback = Some(Box::default());
    }

    /// Stops recording for the HTML player, and returns the playback.
    pub fn take_playback(&mut self) -> Playback {
        playback::finish(&mut self.world)
    }

    /// Removes and returns the recorded events, the newest last.
    pub fn take_events(&mut self) -> Vec<String> {
        self.world.trace.take()
    }

    /// Returns the state of each node, or `None` for a node that is down.
    pub fn nodes(&self) -> Vec<Option<NodeView>> {
        self.world.hosts.iter().map(|host| host.process.as_ref().map(NodeView::of)).collect()
    }

    /// Returns the path and content of every file in a node's data directory, as a process would
    /// read them.
    ///
    /// # Panics
    ///
    /// Panics if the cluster has no such node.
    pub fn files(&self, node: usize) -> Vec<(String, Vec<u8>)> {
        let disk = &self.world.hosts[node].disk;
        disk.files()
            .into_iter()
            .filter_map(|path| disk.content(&path).map(|content| (path, content)))
            .collect()
    }

    /// Returns the recording of the clients' calls so far, as the linearizability checker gets it.
    pub fn recording(&self) -> checker::Recording {
        let clerks = &self.world.clerks;
        crate::checks::outcomes::recording(&clerks.calls, Some(&clerks.ledger))
    }

    /// Returns the counters so far.
    pub fn report(&self) -> Report {
        Report { trace_digest: self.world.trace.digest, ..self.world.report.clone() }
    }

    pub fn now_us(&self) -> u64 {
        self.world.now_us
    }

    /// Runs until `until_us` or the end of the current phase. Returns the report if the run has
    /// ended.
    fn run_phase(&mut self, until_us: u64) -> Option<Report> {
        match self.phase {
            Phase::Faults => {
                let end_us = self.world.plan.faulty_us;
                self.world.until(end_us.min(until_us), |_| false);
                if self.world.now_us == end_us {
                    recovery::check_progress(&self.world);
                    recovery::calm_core(&mut self.world);
                    let bound_us = bound_us(&self.world.plan.ticks) + cut_wait_us(&self.world);
                    self.phase = Phase::Core { deadline_us: end_us + bound_us };
                }
                None
            }
            Phase::Core { deadline_us } => {
                if self.world.last_write.is_none()
                    && self.world.until(deadline_us.min(until_us), recovery::core_agrees)
                {
                    recovery::begin_last_write(&mut self.world);
                }
                let is_done = |world: &World| {
                    recovery::last_write_is_done(world) && recovery::core_agrees(world)
                };
                if self.world.last_write.is_some()
                    && self.world.until(deadline_us.min(until_us), is_done)
                {
                    self.world.report.core_us = self.world.now_us - self.world.plan.faulty_us;
                    recovery::calm_all(&mut self.world);
                    let allowed_us = bound_us(&self.world.plan.ticks) + scrub_wait_us(&self.world);
                    self.phase = Phase::Recovery { deadline_us: self.world.now_us + allowed_us };
                } else if self.world.now_us == deadline_us {
                    failure::fail_run(
                        FailureKind::Liveness,
                        "a majority without faults must serve requests",
                        recovery::liveness_report(&self.world),
                    );
                }
                None
            }
            Phase::Recovery { deadline_us } => {
                if self.world.until(deadline_us.min(until_us), end::has_converged) {
                    end::judge(&mut self.world);
                    return Some(self.report());
                }
                if self.world.now_us == deadline_us {
                    failure::fail_run(
                        FailureKind::Liveness,
                        "a cluster without faults must converge",
                        recovery::liveness_report(&self.world),
                    );
                }
                None
            }
        }
    }
}
