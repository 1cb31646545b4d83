//! The result of a run as text, as `result.json` and as an exit code.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Instant;

use checker::{Answer, Call, Limits, Recording, Verdict};
use serde::Serialize;

use super::findings::{Finding, Findings};
use super::gap::Gap;
use super::recording_stats::RecordingStats;
use crate::exit::Exit;
use crate::fault::effect::Effect;
use crate::report::{count, records::Coverage};
use crate::run::clients::workload::Workload;
use crate::run::plan::scenario::Scenario;
use crate::run::plan::{self, Step};

/// The result of trying to inject one scheduled fault.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Outcome {
    /// The run ended before the fault was injected.
    NotBegun,
    /// The fault could not be injected for this reason, such as a missing target.
    NotPossible(String),
    /// The fault was injected, and had this effect.
    Did(Effect),
}

/// The planned faults of a run, and what became of each.
pub(crate) struct PlanOutcomes<'a> {
    pub(crate) steps: &'a [Step],
    /// The outcome of each scheduled fault, in the order of `steps`.
    pub(crate) outcomes: &'a [Outcome],
    /// The longest time without a successful write while a majority was up and connected.
    pub(crate) gap: Gap,
}

impl PlanOutcomes<'_> {
    fn each(&self) -> impl Iterator<Item = (&Step, &Outcome)> {
        self.steps.iter().zip(self.outcomes)
    }

    /// Returns one summary row for each distinct scheduled fault, such as `kill leader`.
    fn lines(&self) -> Vec<FaultLine> {
        let mut lines: BTreeMap<String, FaultLine> = BTreeMap::new();
        for (step, outcome) in self.each() {
            let fault = step.fault.to_string();
            let line =
                lines.entry(fault.clone()).or_insert(FaultLine { fault, ..FaultLine::default() });
            match outcome {
                Outcome::NotBegun => line.not_begun += 1,
                Outcome::NotPossible(_) => line.not_possible += 1,
                Outcome::Did(effect) => {
                    line.injected += 1;
                    line.had_effect += usize::from(!effect.is_nothing());
                    line.effect = line.effect.with(effect);
                }
            }
        }
        lines.into_values().collect()
    }
}

/// A summary of how often one fault, such as `kill leader`, was injected in a run, and of its total
/// effect.
#[derive(Default, Serialize)]
struct FaultLine {
    fault: String,
    injected: usize,
    /// The number of injections of this fault that had a measurable effect.
    had_effect: usize,
    /// How often this fault could not be injected, for example because there was no leader to aim
    /// at.
    not_possible: usize,
    /// The number of faults that were not injected before the run ended.
    not_begun: usize,
    effect: Effect,
}

/// The result of a run, as it is written to `result.json`.
#[derive(Serialize)]
pub(crate) struct Result {
    verdict: &'static str,
    exit_code: u8,
    seed: u64,
    operations: usize,
    #[serde(flatten)]
    stats: RecordingStats,
    /// The longest time without a write while a majority was up and connected.
    write_gap: Gap,
    /// The number of writes whose outcome was unknown until a new client resent them and got their
    /// result.
    settled: u64,
    /// The number of leaders seen before the final restart, or `None` if the system never named
    /// one.
    leaders: Option<usize>,
    faults: Vec<FaultLine>,
    checked_ms: u64,
    #[serde(flatten)]
    coverage: Coverage,
    /// Why the run has not passed.
    reasons: Vec<String>,
    #[serde(skip)]
    exit: Exit,
    #[serde(skip)]
    pub(crate) judged: Verdict,
}

impl Result {
    /// Checks the recording, and combines that with the other findings into the run's result. The
    /// worst problem decides.
    pub(crate) fn of(
        scenario: &Scenario,
        seed: u64,
        recording: &Recording,
        plan: &PlanOutcomes<'_>,
        leaders: usize,
        settled: u64,
        mut found: Findings,
    ) -> Result {
        let begun = Instant::now();
        let judged = checker::check(recording, &Limits::default());
        let checked_ms = u64::try_from(begun.elapsed().as_millis()).unwrap_or(u64::MAX);
        let stats = RecordingStats::of(recording);
        match &judged {
            Verdict::Linearizable => {}
            Verdict::Violation(violation) => {
                found.all.insert(0, Finding { exit: Exit::Violation, why: violation.to_string() })
            }
            Verdict::Unknown(why) => found.push(Exit::Unknown, why.to_string()),
        }
        found.extend(Exit::Late, plan.gap.too_long(scenario));
        if scenario.workload == Workload::Bank {
            found.extend(Exit::Violation, wrong_total(recording));
        }
        if !found.is_cut_short {
            let reasons = reasons_inconclusive(scenario, plan, leaders, settled, &stats);
            found.extend(Exit::Inconclusive, reasons);
        }
        // The exit codes are ordered by severity: violation, unknown, late, inconclusive.
        found.all.sort_by_key(|finding| finding.exit as u8);
        let exit = found.all.first().map_or(Exit::Passed, |finding| finding.exit);
        Result {
            verdict: exit.verdict(),
            exit_code: exit as u8,
            seed,
            operations: recording.ops().len(),
            stats,
            write_gap: plan.gap,
            settled,
            leaders: (leaders > 0).then_some(leaders),
            faults: plan.lines(),
            checked_ms,
            coverage: Coverage::default(),
            reasons: found.all.into_iter().map(|finding| finding.why).collect(),
            exit,
            judged,
        }
    }

    /// Adds `coverage`, the lists of properties that the run has and has not checked, to this
    /// result. The lists first get further lines, such as those on linearizability and leader
    /// changes.
    pub(crate) fn covering(mut self, scenario: &Scenario, mut coverage: Coverage) -> Result {
        let figures = [
            (self.stats.contended_reads, "read", "concurrent with a write"),
            (self.stats.from_memory, "read", "from client caches"),
            (self.stats.committed, "transaction", "that committed"),
            (self.stats.unknown_applied.unwrap_or(0), "write", "applied without a reply"),
            (usize::try_from(self.settled).unwrap_or(0), "unknown outcome", "settled later"),
        ];
        let figures = figures.iter().filter(|(n, ..)| *n > 0);
        let figures =
            Vec::from_iter(figures.map(|(n, noun, rest)| format!("{} {rest}", count(*n, noun))));
        let what = "whether the recording is linearizable";
        match self.judged {
            Verdict::Unknown(_) => coverage.add_not_checked(format!("{what}: the checker gave up")),
            _ if figures.is_empty() => coverage.add(self.stats.ok > 0, what),
            _ => coverage.add_checked(format!("{what} ({})", figures.join(", "))),
        }
        match self.leaders {
            None => coverage.add_not_checked("leader changes: the system never named a leader"),
            Some(1) => coverage.add_not_checked("leader changes: none was seen during faults"),
            Some(all) => {
                coverage.add_checked(format!("{} of the leader", count(all - 1, "change")))
            }
        }
        match scenario.max_gap {
            Some(max) => coverage.add_checked(format!("whether a majority writes within {max:?}")),
            None => {
                coverage.add_not_checked("how long writes may stop: --max-gap TIME sets a limit")
            }
        }
        let hit = self.faults.iter().filter(|line| line.had_effect > 0);
        let kinds = BTreeSet::from_iter(hit.filter_map(|line| line.fault.split(' ').next()));
        if !kinds.is_empty() {
            coverage
                .add_not_checked(format!("faults other than {}", Vec::from_iter(kinds).join(", ")));
        }
        coverage.add_not_checked(format!("workloads other than {}", scenario.workload.name()));
        self.coverage = coverage;
        self
    }

    pub(crate) fn exit(&self) -> Exit {
        self.exit
    }
}

/// Describes the first read of the workload `bank` whose account balances do not add up to the
/// fixed total. The linearizability checker finds that too, but may give up first.
fn wrong_total(recording: &Recording) -> Option<String> {
    recording.ops().iter().find_map(|op| {
        let (Call::GetMany { .. }, checker::Outcome::Ok(Answer::List(items))) =
            (&op.call, &op.outcome)
        else {
            return None;
        };
        let why = sim::wrong_total(items.iter().map(|(_, value)| &value[..]))?;
        Some(format!("client {}, request at {:.3} s: {why}", op.client, op.call_ns as f64 / 1e9))
    })
}

/// Returns the reason for an inconclusive run if too few reads or writes have succeeded.
pub(crate) fn too_few(workload: Workload, recording: &Recording) -> Option<String> {
    // Few requests of these workloads write.
    let needed = if matches!(workload, Workload::Cached | Workload::Bank) { 1 } else { 10 };
    let ok = recording.ops().iter().filter(|op| matches!(op.outcome, checker::Outcome::Ok(_)));
    let reads = ok.clone().filter(|op| op.call.is_read()).count();
    let writes = ok.count() - reads;
    (reads.min(writes) < needed).then(|| {
        format!(
            "only {} and {} succeeded, but a verdict needs {needed} of each",
            count(reads, "read"),
            count(writes, "write")
        )
    })
}

/// Returns the reasons why the run has proved nothing, if there are any.
fn reasons_inconclusive(
    scenario: &Scenario,
    plan: &PlanOutcomes<'_>,
    leaders: usize,
    settled: u64,
    stats: &RecordingStats,
) -> Vec<String> {
    let mut why = Vec::new();
    if stats.ok == 0 {
        why.push("no request succeeded".to_owned());
    }
    if stats.contended_reads == 0
        && !scenario.sequential
        && !matches!(scenario.workload, Workload::Insert | Workload::Kubernetes)
    {
        why.push("no read was concurrent with a write of its key".to_owned());
    }
    if scenario.has_leader && plan::deposes(plan.steps) && leaders < 2 {
        why.push("faults were aimed at the leader, but no new leader was seen".to_owned());
    }
    if scenario.workload == Workload::Bank && stats.committed == 0 {
        why.push("no transfer was committed".to_owned());
    }
    if scenario.workload == Workload::Cached && stats.from_memory == 0 {
        why.push("no read was served from a client's cache".to_owned());
    }
    if scenario.workload == Workload::Session && settled == 0 {
        why.push("no write of unknown outcome was settled later".to_owned());
    }
    let had_effect =
        |outcome: &Outcome| matches!(outcome, Outcome::Did(effect) if !effect.is_nothing());
    // Of drawn faults each kind must have had an effect; of faults in a scenario file each single
    // one.
    let had_kind = |name: &String| {
        plan.each().any(|(step, outcome)| step.fault.kind() == name && had_effect(outcome))
    };
    why.extend(
        scenario
            .faults
            .iter()
            .filter(|name| !had_kind(name))
            .map(|name| format!("no {name} had any effect")),
    );
    if !scenario.drawn {
        for (Step { at, fault, .. }, outcome) in
            plan.each().filter(|(_, outcome)| !had_effect(outcome))
        {
            why.push(match outcome {
                Outcome::Did(_) => format!("`{fault}` at {at:?} had no effect"),
                Outcome::NotPossible(reason) => {
                    format!("`{fault}` at {at:?} was not possible: {reason}")
                }
                Outcome::NotBegun => format!("`{fault}` at {at:?} was never injected"),
            });
        }
    }
    why
}

impl fmt::Display for Result {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Coverage { checked, not_checked } = &self.coverage;
        for (title, list) in [("Checked", checked), ("Not checked", not_checked)] {
            if !list.is_empty() {
                writeln!(f, "{title}:\n  {}\n", list.join("\n  "))?;
            }
        }
        writeln!(f, "{}", self.verdict)?;
        for reason in &self.reasons {
            writeln!(f, "  {}", reason.trim_end())?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use checker::Op;

    use super::*;
    use crate::fault::Fault;

    /// Returns a recording with a write of `v`, and a concurrent read that returns `value`.
    fn recording(value: &[u8]) -> Recording {
        let key = b"k".to_vec();
        let write = b"v".to_vec();
        let mut recording = Recording::new();
        let ops = [
            Op::new(1, Call::Put { key: key.clone(), value: write }, 0).ok(100, Answer::Done),
            Op::new(2, Call::Get { key }, 50).ok(150, Answer::Value(Some(value.into()))),
        ];
        for op in ops {
            recording.push(op).expect("a good operation");
        }
        recording
    }

    fn scenario(faults: &[&str], steps: &[Step], workload: Workload) -> Scenario {
        Scenario {
            name: "test".into(),
            about: String::new(),
            has_leader: true,
            scope: plan::Scope::local(3, 1),
            nodes: 3,
            stale_reads: false,
            time: Duration::from_secs(60),
            workload,
            clients: 1,
            keys: 1,
            drawn: !faults.is_empty(),
            sequential: false,
            max_bytes: Default::default(),
            rate: 0,
            timeout: workload.timeout(),
            max_gap: None,
            faults: faults.iter().map(|name| (*name).to_owned()).collect(),
            fault: steps.to_vec(),
            disk: None,
            file_system: None,
            node_args: Vec::new(),
        }
    }

    fn step(words: &str) -> Step {
        let fault = Fault::parse(&words.split(' ').collect::<Vec<_>>()).expect("a fault");
        Step { at: Duration::from_secs(2), hold: Duration::from_millis(500), fault, leader: None }
    }

    fn judged(
        scenario: &Scenario,
        value: &[u8],
        plan: &PlanOutcomes<'_>,
        settled: u64,
        found: Findings,
    ) -> (Exit, String) {
        let result = Result::of(scenario, 7, &recording(value), plan, 1, settled, found);
        (result.exit(), result.reasons.join("; "))
    }

    const NOTHING: PlanOutcomes<'_> =
        PlanOutcomes { steps: &[], outcomes: &[], gap: Gap { at_ms: 0, for_ms: 0 } };

    #[test]
    fn the_worst_finding_sets_the_exit_code_so_a_violation_outranks_a_timeout() {
        let scenario = scenario(&[], &[], Workload::Register);
        let late = || Findings {
            all: vec![Finding { exit: Exit::Late, why: "not healthy after 30s".into() }],
            ..Findings::default()
        };
        assert_eq!(
            judged(&scenario, b"v", &NOTHING, 0, Findings::default()),
            (Exit::Passed, String::new())
        );
        assert_eq!(
            judged(&scenario, b"v", &NOTHING, 0, late()),
            (Exit::Late, "not healthy after 30s".into())
        );
        let (exit, reasons) = judged(&scenario, b"phantom", &NOTHING, 0, late());
        assert!(
            exit == Exit::Violation && reasons.ends_with("; not healthy after 30s"),
            "{exit:?}: {reasons}"
        );
        let mut bug = late();
        bug.wrong(["n1: panicked: this is a bug".to_owned()]);
        assert_eq!(judged(&scenario, b"v", &NOTHING, 0, bug).0, Exit::Violation);
    }

    #[test]
    fn a_write_gap_that_reaches_max_gap_fails_the_run() {
        let plan = PlanOutcomes { gap: Gap { at_ms: 2_000, for_ms: 5_000 }, ..NOTHING };
        let exit = |max_s: Option<u64>| {
            let max_gap = max_s.map(Duration::from_secs);
            let scenario = Scenario { max_gap, ..scenario(&[], &[], Workload::Register) };
            judged(&scenario, b"v", &plan, 0, Findings::default()).0
        };
        assert_eq!([None, Some(6), Some(5)].map(exit), [Exit::Passed, Exit::Passed, Exit::Late]);
    }

    #[test]
    fn a_requested_kind_of_fault_without_an_effect_is_reported() {
        let scenario = scenario(&["kill", "loss"], &[], Workload::Register);
        let steps = [step("kill leader"), step("kill follower")];
        let did = Outcome::Did(Effect { killed: 1, ..Effect::default() });
        let plan = PlanOutcomes {
            steps: &steps,
            outcomes: &[did, Outcome::NotPossible("no leader to aim at".into())],
            ..NOTHING
        };
        assert_eq!(
            judged(&scenario, b"v", &plan, 0, Findings::default()),
            (Exit::Inconclusive, "no loss had any effect".into())
        );
        let table: Vec<(usize, usize)> =
            plan.lines().iter().map(|line| (line.had_effect, line.not_possible)).collect();
        assert_eq!(table, [(0, 1), (1, 0)]);
    }

    #[test]
    fn each_scheduled_fault_must_have_an_effect() {
        let steps = [step("kill n1"), step("kill n2"), step("kill n3"), step("kill n1")];
        let did = |killed: u64| Outcome::Did(Effect { killed, ..Effect::default() });
        let outcomes =
            [did(1), did(0), Outcome::NotPossible("it is down".into()), Outcome::NotBegun];
        let scenario = scenario(&[], &steps, Workload::Register);
        let (exit, reasons) = judged(
            &scenario,
            b"v",
            &PlanOutcomes { steps: &steps, outcomes: &outcomes, ..NOTHING },
            0,
            Findings::default(),
        );
        let expected = "`kill n2` at 2s had no effect; `kill n3` at 2s was not possible: it is \
                        down; `kill n1` at 2s was never injected";
        assert_eq!((exit, reasons.as_str()), (Exit::Inconclusive, expected));
    }

    #[test]
    fn the_session_workload_is_inconclusive_if_no_unknown_write_was_resumed() {
        let scenario = scenario(&[], &[], Workload::Session);
        let (exit, reasons) = judged(&scenario, b"v", &NOTHING, 0, Findings::default());
        assert_eq!(
            (exit, reasons.as_str()),
            (Exit::Inconclusive, "no write of unknown outcome was settled later")
        );
        assert_eq!(judged(&scenario, b"v", &NOTHING, 1, Findings::default()).0, Exit::Passed);
    }
}
