//! `chaos run`, which injects planned faults into a cluster of real nodes under load, and gives a
//! verdict.
//!
//! Clients send requests while faults are injected. Then all faults are healed, all nodes are
//! killed and restarted, every key is read again, and the recording of the clients is checked. A
//! run that has not tested anything is inconclusive, never passed.
//!
//! The cluster is either started for the run, or has been deployed by somebody. In that case the
//! run needs consent, keeps its keys below a prefix, and leaves a majority unless it is told
//! otherwise.

mod admission; // the checks and the consent before a run on a deployed cluster
mod applied; // the nodes' traces of applied writes
mod args; // the flags
pub(crate) mod artifacts; // the files of a run
mod clients; // a thread and a Clerk each
#[cfg(feature = "kubernetes")]
mod etcd; // a client of etcd's API
mod events; // what clients did and saw besides the recording
mod findings; // problems outside the recording
mod finish; // the checks after the last fault
mod gap; // times without a successful write
mod leases; // whether keys ended with their leases, and watchers saw it
mod locks; // whether a lock had one holder at a time
mod memory; // reads from the memory of clients
mod observer; // records the leaders
mod perform; // one request
mod plan; // the schedule of faults
pub(crate) mod prefix; // the keys of a run in a shared cluster
mod program; // the client program of a system file
mod recording_stats; // statistics of a recording
pub(crate) mod scenario; // the settings of a run
mod service; // whether requests succeeded during faults
mod sizes; // limits on logs and snapshots
mod verdict; // the result of a run
#[cfg(feature = "kubernetes")]
mod watches; // whether watches kept etcd's guarantees
mod workload; // the requests of the clients

use std::io::{self, IsTerminal as _, Write};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use checker::{Op, Recording, Verdict};
use serde::{Deserialize, Serialize};

use self::applied::Applied;
pub(crate) use self::args::{ReplayArgs, RunArgs};
use self::artifacts::Artifacts;
use self::clients::{ClientOptions, Clients, StoppedClients};
use self::events::Event;
use self::findings::{Findings, bugs};
use self::finish::{Keys, Restart};
use self::gap::Gap;
use self::observer::Observer;
use self::plan::Step;
use self::prefix::Prefix;
use self::program::Programs;
pub(crate) use self::scenario::scenarios;
use self::scenario::{CLIENT_HOSTS_MAX, Scenario};
use self::service::HeldFault;
use self::sizes::Sizes;
use self::verdict::{Outcome, PlanOutcomes, Result as RunResult};
use self::workload::Workload;
use crate::cluster::Cluster;
use crate::cluster::active::Until;
use crate::cluster::deployed::Deployed;
use crate::cluster::deployed::file::ClusterFile;
use crate::cluster::local::Options;
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::host::programs;
use crate::interrupt::Interrupt;
use crate::report::{
    self,
    records::{Coverage, Records},
};
use crate::system::{System, SystemArgs};

/// How long nodes may take to form a cluster, and to converge after the last fault.
const CONVERGE_MAX: Duration = Duration::from_secs(30);
/// How long the main loop waits for finished operations before it checks the nodes and the fault
/// schedule again.
const TURN: Duration = Duration::from_millis(5);
/// The interval between two updates of the terminal's status line.
const STATUS_EVERY: Duration = Duration::from_millis(250);
/// The scenario file with the faults of a run as they happened.
const REPLAY: &str = "replay.toml";

/// The content of `run.json`: the seed and the settings with which a run can be repeated.
#[derive(Serialize)]
struct RunJson<'a> {
    version: &'static str,
    /// The name and the settings of the system under test, for the report's heading.
    title: String,
    #[serde(flatten)]
    inputs: Inputs,
    replay: String,
    scenario: &'a Scenario,
    /// The wall-clock time at which the recording's monotonic clock was 0.
    began: String,
}

/// The seed and the programs of a run, which `chaos replay` needs besides its scenario file. Paths
/// are absolute.
#[derive(Serialize, Deserialize)]
struct Inputs {
    seed: u64,
    #[serde(flatten)]
    system: SystemArgs,
    kvnode: Option<PathBuf>,
    other_kvnode: Option<PathBuf>,
    /// The file of the deployed cluster, if the run has not started its own.
    cluster: Option<PathBuf>,
}

/// Runs `chaos replay`, which repeats the faults of an earlier run.
///
/// # Errors
///
/// The directory lacks the records of a run, or the new run fails as in [`run`].
pub(crate) fn replay(args: ReplayArgs) -> Result<Exit, Failure> {
    // Absolute, because `latest` is about to lead to the new run.
    let dir = programs::absolute(&args.run)?;
    if !dir.join(REPLAY).is_file() {
        return Err(Exit::Usage.with_message(format!(
            "{} has no {REPLAY}: name a directory that `chaos run` has written",
            args.run.display()
        )));
    }
    let inputs = report::records::read_values(&dir.join("run.json"))?.pop();
    let Inputs { seed, system, kvnode, other_kvnode, cluster } = inputs.ok_or_else(|| {
        Exit::Usage.with_message(format!("{} has no run.json", args.run.display()))
    })?;
    run(&RunArgs {
        scenario: Some(dir.join(REPLAY)),
        seed: Some(seed),
        system,
        kvnode: args.kvnode.or(kvnode),
        other_kvnode,
        cluster,
        consent: args.consent,
        out: args.out,
        ..RunArgs::default()
    })
}

/// Runs `chaos run`, and returns the exit code of its verdict.
///
/// # Errors
///
/// The settings are invalid, the cluster does not start, a file cannot be written, or the run is
/// interrupted.
pub(crate) fn run(args: &RunArgs) -> Result<Exit, Failure> {
    let system = args.system.load()?;
    let mut deployed =
        args.cluster.as_deref().map(ClusterFile::read).transpose()?.map(Deployed::new);
    deployed.as_mut().map(Deployed::identify).transpose()?;
    let setup = Setup::new(args, system.as_ref(), deployed.as_ref())?;
    let admit = |it| admission::admit(it, &setup.scenario, &setup.steps, setup.seed, args.consent);
    let admitted = deployed.map(admit).transpose()?;
    let mut artifacts = setup.create_artifacts(args, system.as_ref())?;
    let cannot = |error: io::Error| artifacts::cannot_write(&args.out, &error);

    // The cluster comes first, because only a process with one thread can enter namespaces.
    let start = Instant::now();
    let (cluster, prefix) = match admitted {
        Some((mut cluster, prefix)) => {
            cluster.record_in(artifacts.dir(), start)?;
            (cluster, prefix)
        }
        None => (setup.start_cluster(system, artifacts.dir(), start)?, String::new()),
    };
    let interrupt = Interrupt::catch()?;
    let Setup { scenario, seed, steps, .. } = setup;
    let options = client_options(&scenario, &cluster, prefix, seed, start);
    let own_keys = || Prefix::new(options.contact.clone(), options.prefix.clone());
    let mut own_keys = scenario.scope.is_deployed.then(own_keys);
    let sizes = Sizes::start(scenario.max_bytes, &options.contact)?;
    let observer = Observer::start(cluster.monitor().clone(), start)?;
    let clients = Clients::start(&options)?;
    let mut execution = Execution::new(cluster, start, steps, &scenario, sizes, &interrupt);

    let began = Instant::now();
    let faulty = execution.inject_plan(&scenario, &clients, &observer, &mut artifacts);
    // Also after an error the faults are healed and the records are kept.
    let healed = execution.heal_all().and_then(|()| execution.settle(&clients, &mut artifacts));
    let periods = execution.periods_with_majority(&scenario, began);
    let StoppedClients { last_ops, settled, events } =
        clients.stop().map_err(|why| Exit::Io.with_message(why))?;
    execution.keep(last_ops, &mut artifacts)?;
    artifacts.flush()?;
    std::fs::write(artifacts.dir().join(REPLAY), scenario.to_file(&execution.happened))
        .map_err(cannot)?;

    if interrupt.is_requested() {
        return execution.stop_interrupted(observer, &mut artifacts);
    }

    let is_cut_short = scenario.scope.is_deployed && faulty.is_err();
    let mut found = Findings { is_cut_short, ..Findings::default() };
    found.late(faulty)?;
    let is_healthy = execution.judge_health(healed, &mut found)? && !found.is_cut_short;
    // Counted now, because the final restart brings another leader.
    let leader_count = observer.count();
    execution.sizes.judge(&mut found, &mut execution.coverage);
    execution.judge_workload(&options, &events, &artifacts, &mut found).map_err(cannot)?;
    let restart = Restart::of(&scenario, &execution.steps);
    let checked =
        execution.check_durability(&options, restart, is_healthy, &mut artifacts, &mut found);
    if interrupt.is_requested() {
        return execution.stop_interrupted(observer, &mut artifacts);
    }
    checked?;
    found.late(own_keys.as_mut().map_or(Ok(()), Prefix::remove))?;
    artifacts.lines("leaders.jsonl", &observer.stop()).map_err(cannot)?;
    found.late(execution.cluster.stop())?;
    found.wrong(bugs(&execution.cluster));
    found.wrong(execution.place(&mut artifacts)?);

    let recording = execution.take_recording(&mut found);
    let mut coverage = std::mem::take(&mut execution.coverage);
    found.extend(Exit::Inconclusive, verdict::too_few(scenario.workload, &recording));
    let held = &execution.held;
    let are_scheduled = !scenario.drawn;
    let silence =
        service::judge(recording.ops(), start, held, &periods, are_scheduled, &mut coverage);
    found.extend(Exit::Inconclusive, silence);
    let gap = Gap::longest(recording.ops(), start, &periods);
    let plan = PlanOutcomes { steps: &execution.steps, outcomes: &execution.outcomes, gap };
    let result = RunResult::of(&scenario, seed, &recording, &plan, leader_count, settled, found)
        .covering(&scenario, coverage);
    artifacts.json("result.json", &result).map_err(cannot)?;
    execution.conclude(&result, &recording, artifacts.dir())?;
    Ok(result.exit())
}

/// The settings, the fault schedule and the programs of a run, all checked before anything is
/// created.
struct Setup {
    scenario: Scenario,
    seed: u64,
    steps: Vec<Step>,
    /// The absolute path of the file of a deployed cluster.
    cluster_file: Option<PathBuf>,
    /// The path of `kvnode`, or `None` if chaos starts none.
    kvnode: Option<PathBuf>,
    other_kvnode: Option<PathBuf>,
    /// Whether a scheduled fault skews the clocks of kvraft's nodes.
    skews_clocks: bool,
}

impl Setup {
    fn new(
        args: &RunArgs,
        system: Option<&System>,
        deployed: Option<&Deployed>,
    ) -> Result<Setup, Failure> {
        let scenario = Scenario::new(args, system, deployed.map(Deployed::layout))?;
        let seed = args.seed.unwrap_or_else(|| fastrand::Rng::new().u64(..1_000_000_000));
        let steps = scenario.plan(seed);
        // checked first: otherwise `latest` would lead to an empty run
        let kvnode = (system.is_none() && deployed.is_none())
            .then(|| programs::given_or_ours(args.kvnode.as_deref(), "kvnode"))
            .transpose()?;
        let other_kvnode = args.other_kvnode.as_deref().map(programs::given).transpose()?;
        // Other systems are first checked, at the fault, for whether they can run with libfaketime.
        let skews_clocks = system.is_none()
            && steps.iter().any(|step| step.fault.kind() == sim::names::CLOCK_SKEW);
        if skews_clocks {
            scenario::check_clocks(args)?;
        }
        let cluster_file = deployed.map(|deployed| deployed.file().path.clone());
        Ok(Setup { scenario, seed, steps, cluster_file, kvnode, other_kvnode, skews_clocks })
    }

    /// Announces the run, and creates its directory with `run.json` and `plan.jsonl`.
    fn create_artifacts(
        &self,
        args: &RunArgs,
        system: Option<&System>,
    ) -> Result<Artifacts, Failure> {
        let Setup { scenario, steps, kvnode, other_kvnode, .. } = self;
        let seed = self.seed;
        let mut out = io::stdout();
        writeln!(out, "seed={seed}")?;
        let cannot = |error: io::Error| artifacts::cannot_write(&args.out, &error);
        let artifacts = Artifacts::create(&args.out, seed).map_err(cannot)?;
        writeln!(
            out,
            "{}, {}, {:?} of workload {}: {}",
            report::count(scenario.nodes, "node"),
            report::count(scenario.clients, "client"),
            scenario.time,
            scenario.workload.name(),
            artifacts.dir().display()
        )?;
        let mut title = vec![system.map_or("kvraft", |system| &system.name)];
        title.extend(scenario.scope.is_deployed.then_some("deployed"));
        title.extend(scenario.stale_reads.then_some("with stale reads"));
        title.extend(args.system.set.iter().map(String::as_str));
        let run = RunJson {
            version: env!("CARGO_PKG_VERSION"),
            title: title.join(", "),
            inputs: Inputs {
                seed,
                system: SystemArgs {
                    system: system.map(|system| system.file.clone()),
                    set: args.system.set.clone(),
                },
                kvnode: args.kvnode.as_ref().and(kvnode.clone()),
                other_kvnode: other_kvnode.clone(),
                cluster: self.cluster_file.clone(),
            },
            replay: command_line(args, seed),
            scenario,
            began: humantime::format_rfc3339_millis(std::time::SystemTime::now()).to_string(),
        };
        artifacts.json("run.json", &run).map_err(cannot)?;
        artifacts.lines("plan.jsonl", steps).map_err(cannot)?;
        Ok(artifacts)
    }

    /// Starts the nodes in `dir`, and waits until they are ready.
    fn start_cluster(
        &self,
        system: Option<System>,
        dir: &Path,
        start: Instant,
    ) -> Result<Cluster, Failure> {
        let scenario = &self.scenario;
        let options = Options {
            kvnode: self.kvnode.clone(),
            other_kvnode: self.other_kvnode.clone(),
            dir: dir.into(),
            nodes: scenario.nodes,
            clients: scenario.clients.min(CLIENT_HOSTS_MAX),
            disk: scenario.disk.clone(),
            run_args: scenario.node_args.clone(),
            short_logs: true,
            apply_traces: true,
            adjustable_clocks: self.skews_clocks,
            backend: None,
            seed: self.seed,
            epoch: start,
        };
        let mut cluster = Cluster::start(options, system)?;
        if let Err(failure) = cluster.set_up(CONVERGE_MAX) {
            return Err(bugs(&cluster)
                .first()
                .map_or(failure, |bug| Exit::Violation.with_message(bug)));
        }
        if self.other_kvnode.is_some() {
            cluster.pin_level()?;
        }
        Ok(cluster)
    }
}

/// Writes `report.html` from the records in `dir`, and returns its summary as text.
fn write_report(dir: &Path, ops: &[Op], verdict: Option<&Verdict>) -> Result<String, Failure> {
    report::write(&Records::read(dir)?, ops, verdict, &dir.join(report::FILE))
}

/// Returns the `chaos run` command line that repeats this run with the same fault schedule.
fn command_line(args: &RunArgs, seed: u64) -> String {
    let mut words = vec!["chaos".to_owned(), "run".to_owned()];
    words.extend(args.scenario.iter().map(|path| path.display().to_string()));
    let flags = [
        ("--cluster", args.cluster.as_ref().map(|path| path.display().to_string())),
        ("--system", args.system.system.as_ref().map(|path| path.display().to_string())),
        ("--kvnode", args.kvnode.as_ref().map(|path| path.display().to_string())),
        ("--nodes", args.nodes.map(|nodes| nodes.to_string())),
        (
            "--time",
            args.time.map(|time| humantime::format_duration(time).to_string().replace(' ', "")),
        ),
        ("--faults", args.faults.as_ref().map(|faults| faults.join(","))),
        ("--workload", args.workload.map(|workload| workload.name())),
        ("--clients", args.clients.map(|clients| clients.to_string())),
        ("--rate", args.rate.map(|rate| rate.to_string())),
        (
            "--max-gap",
            args.max_gap.map(|time| humantime::format_duration(time).to_string().replace(' ', "")),
        ),
        ("--disk", args.disk.clone()),
        ("--other-kvnode", args.other_kvnode.as_ref().map(|path| path.display().to_string())),
        ("--seed", Some(seed.to_string())),
    ];
    let settings = args.system.set.iter().map(|setting| ("--set", Some(setting.clone())));
    words.extend(flags.into_iter().chain(settings).filter_map(|(flag, value)| {
        Some(format!("{flag} {}", cli::words::quote(value?.as_bytes())))
    }));
    words.extend(args.stale_reads.then(|| "--stale-reads".into()));
    words.extend(args.consent.allow_outage.then(|| "--allow-outage".into()));
    words.join(" ")
}

fn client_options(
    scenario: &Scenario,
    cluster: &Cluster,
    prefix: String,
    seed: u64,
    start: Instant,
) -> ClientOptions {
    // The clients of a deployed cluster stay where they are.
    let hosts = cluster.local().map(|local| &local.network().hosts()[cluster.layout().clients()]);
    let networks = Vec::from_iter(hosts.into_iter().flatten().map(|host| host.network.try_clone()));
    ClientOptions {
        programs: cluster.monitor().runner().map(|runner| Programs {
            runner: runner.clone(),
            timeout: scenario.timeout,
            start,
            errors: Arc::default(),
        }),
        workload: scenario.workload,
        #[cfg(feature = "kubernetes")]
        judge: Arc::default(),
        contact: cluster.monitor().contact.clone(),
        prefix,
        settles_all: scenario.scope.is_deployed,
        stale_reads: scenario.stale_reads,
        clients: scenario.clients,
        keys: scenario.keys,
        rate: Some(scenario.rate).filter(|rate| *rate > 0),
        timeout: scenario.timeout,
        seed,
        start,
        enter: Arc::new(move |client| match networks.iter().cycle().nth(client) {
            Some(Ok(network)) => network.enter(),
            Some(Err(error)) => Err(io::Error::new(error.kind(), error.to_string())),
            None => Ok(()),
        }),
    }
}

/// The state of a run in progress.
struct Execution {
    cluster: Cluster,
    /// The instant from which all timestamps in the run's output and files are counted.
    start: Instant,
    steps: Vec<Step>,
    /// The outcome of each scheduled fault, in the order of `steps`.
    outcomes: Vec<Outcome>,
    /// The faults as they were really injected, with their actual start times, and with random
    /// targets resolved to host names. They are saved for `chaos replay`.
    happened: Vec<Step>,
    /// The injected faults that had a duration, unlike a restart. The run later checks that
    /// requests were served during them.
    held: Vec<HeldFault>,
    coverage: Coverage,
    active: Vec<ActiveStep>,
    /// Whether the recording has the versions of keys. The version of a new key is above those of
    /// all keys that have ended, so the checker must know those. `recover` raises all versions.
    has_versions: bool,
    /// Whether chaos only watches a deployed cluster, which others may break or upgrade meanwhile.
    is_bystander: bool,
    interrupt: Interrupt,
    sizes: Sizes,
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

/// Returns whether a run can leave out `step` without becoming inconclusive, because a fault like
/// it has happened already.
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
    fn new(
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
    fn inject_plan(
        &mut self,
        scenario: &Scenario,
        clients: &Clients,
        observer: &Observer,
        artifacts: &mut Artifacts,
    ) -> Result<(), Failure> {
        let began = Instant::now();
        let mut due = self.steps.clone().into_iter().enumerate().peekable();
        let mut status_line = StatusLine::new(io::stderr(), io::stderr().is_terminal());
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

    fn heal_all(&mut self) -> Result<(), Failure> {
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
    fn settle(&mut self, clients: &Clients, artifacts: &mut Artifacts) -> Result<(), Failure> {
        self.cluster.wait_healthy(CONVERGE_MAX)?;
        let ops = clients.take(TURN).map_err(|why| Exit::Io.with_message(why))?;
        self.keep(ops, artifacts)
    }

    /// Returns whether a wait for all nodes has succeeded. If it has timed out, that is a finding,
    /// unless chaos is only a bystander: then somebody else may be keeping a node down.
    fn judge_health(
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
    fn periods_with_majority(&self, scenario: &Scenario, began: Instant) -> Vec<Range<Instant>> {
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
    /// `Exit::Interrupted`, unless the traces of applied writes show a violation.
    fn stop_interrupted(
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
    fn judge_workload(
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

    /// Writes a last key, restarts the nodes, and reads every key again, so that a lost write shows
    /// in the recording. An unhealthy cluster skips the write and the restart.
    fn check_durability(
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
        restart.cover(is_complete, &mut self.coverage);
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
    fn take_recording(&mut self, found: &mut Findings) -> Recording {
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
    /// nodes' traces of applied writes.
    fn conclude(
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

    /// Adds log positions, as hints for the checker, to the recorded reads from caches and writes
    /// of unknown outcome. Those of writes come from the stopped nodes' `--apply-trace` files.
    /// Returns the violations that these files show.
    fn place(&mut self, artifacts: &mut Artifacts) -> Result<Vec<String>, Failure> {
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
    fn keep(&mut self, mut ops: Vec<Op>, artifacts: &mut Artifacts) -> Result<(), Failure> {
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

/// A status line that is rewritten on a terminal.
struct StatusLine<W> {
    terminal: W,
    is_terminal: bool,
    shown: bool,
    last: Instant,
    done: usize,
}

impl<W: Write> StatusLine<W> {
    fn new(terminal: W, is_terminal: bool) -> StatusLine<W> {
        StatusLine { terminal, is_terminal, shown: false, last: Instant::now(), done: 0 }
    }

    fn show(&mut self, at: Duration, done: usize, cluster: &Cluster, observer: &Observer) {
        if !self.is_terminal || self.last.elapsed() < STATUS_EVERY {
            return;
        }
        let rate = (done - self.done) as f64 / self.last.elapsed().as_secs_f64();
        self.last = Instant::now();
        self.done = done;
        self.shown = true;
        let leader = observer.last().map_or("no leader yet".into(), |seen| seen.to_string());
        let faults: Vec<String> = cluster
            .faults()
            .into_iter()
            .map(|fault| format!("{} ({})", fault.fault, fault.targets.join(",")))
            .collect();
        self.write(&format!(
            "{:7.1} s  {rate:6.0} requests/s  {leader}  {}",
            at.as_secs_f64(),
            faults.join("; ")
        ));
    }

    fn clear(&mut self) {
        if std::mem::take(&mut self.shown) {
            self.write("");
        }
    }

    /// Replaces the status line. Errors are ignored: the run goes on if the terminal is closed.
    fn write(&mut self, line: &str) {
        let _ = write!(self.terminal, "\r\x1b[K{line}").and_then(|()| self.terminal.flush());
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn the_command_that_repeats_a_run_includes_the_disk_option() {
        let args = RunArgs { disk: Some("cloud".into()), ..RunArgs::default() };
        assert_eq!(command_line(&args, 1), "chaos run --disk cloud --seed 1");
    }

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
    fn a_late_fault_is_a_repetition_only_if_the_verdict_does_not_need_it() {
        let step = |words: [&str; 2]| {
            let fault = Fault::parse(&words).expect("a fault");
            Step { at: Duration::ZERO, hold: Duration::ZERO, fault, leader: None }
        };
        let happened = [step(["kill", "n1"])];
        assert!(is_repetition(&step(["kill", "follower"]), &happened));
        assert!(!is_repetition(&step(["kill", "leader"]), &happened));
        assert!(!is_repetition(&step(["pause", "n1"]), &happened));
    }

    #[test]
    fn closing_the_terminal_does_not_end_a_run() {
        let full = || File::options().write(true).open("/dev/full").expect("every Linux has it");
        assert!(full().write_all(b"x").is_err(), "it takes nothing");
        let mut status_line = StatusLine::new(full(), true);
        status_line.write("nobody sees this");
        status_line.shown = true;
        status_line.clear();
        assert!(!status_line.shown);
    }
}
