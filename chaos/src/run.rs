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

mod args; // the flags
pub(crate) mod artifacts; // the files of a run
mod checks; // what is checked besides the recording, and the verdict
mod clients; // a thread and a Clerk each
mod execution; // the steps of a run in progress
mod observer; // records the leaders
pub(crate) mod plan; // the schedule of faults
mod status_line; // the progress on a terminal

use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use checker::{Op, Verdict};
use serde::{Deserialize, Serialize};

pub(crate) use self::args::{ReplayArgs, RunArgs};
use self::artifacts::Artifacts;
use self::checks::findings::{Findings, bugs};
use self::checks::finish::Restart;
use self::checks::gap::Gap;
use self::checks::verdict::{PlanOutcomes, Result as RunResult};
use self::checks::{service, verdict};
use self::clients::program::Programs;
use self::clients::{ClientOptions, Clients, StoppedClients};
use self::execution::Execution;
use self::observer::Observer;
use self::plan::prefix::Prefix;
pub(crate) use self::plan::scenario::scenarios;
use self::plan::scenario::{CLIENT_HOSTS_MAX, Scenario};
use self::plan::sizes::{MaxBytes, Sizes};
use self::plan::{Step, admission, scenario};
use crate::cluster::Cluster;
use crate::cluster::deployed::Deployed;
use crate::cluster::deployed::file::ClusterFile;
use crate::cluster::local::Options;
use crate::cluster::local::disks::DiskBackend;
use crate::exit::{Exit, Failure};
use crate::host::programs;
use crate::interrupt::Interrupt;
use crate::report::{self, records::Records};
use crate::system::{System, SystemArgs};

/// How long nodes may take to form a cluster, and to converge after the last fault.
const CONVERGE_MAX: Duration = Duration::from_secs(30);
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
    /// The file given with `--cluster`, or `None` if the run started its own cluster.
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
    /// The absolute path of the file given with `--cluster`, which describes a deployed cluster.
    cluster_file: Option<PathBuf>,
    /// The path of `kvnode`, or `None` if chaos starts none.
    kvnode: Option<PathBuf>,
    other_kvnode: Option<PathBuf>,
    /// Whether a scheduled fault skews the clocks of kvraft's nodes.
    skews_clocks: bool,
    disk_backend: DiskBackend,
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
        let disk_backend = scenario.disk_backend(&steps)?;
        Ok(Setup {
            scenario,
            seed,
            steps,
            cluster_file,
            kvnode,
            other_kvnode,
            skews_clocks,
            disk_backend,
        })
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
        if self.disk_backend == DiskBackend::Calls {
            writeln!(
                out,
                "without block devices, system calls are delayed and Linux AIO is refused"
            )?;
        }
        let mut title = vec![system.map_or("kvraft", |system| &system.name)];
        title.extend(scenario.scope.is_deployed.then_some("deployed"));
        title.extend(match self.disk_backend {
            DiskBackend::Direct => None,
            DiskBackend::Calls => Some("with delayed system calls and without AIO"),
            DiskBackend::Devices(file_system) => Some(file_system.name()),
        });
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
            disk_backend: self.disk_backend,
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
        } else if scenario.max_bytes != MaxBytes::default() {
            // A session from below level 7 would leave a fingerprint in every snapshot.
            cluster.wait_for_level(CONVERGE_MAX)?;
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
        ("--file-system", args.file_system.map(|file_system| file_system.name().to_owned())),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_that_repeats_a_run_includes_the_disk_option() {
        let args = RunArgs { disk: Some("cloud".into()), ..RunArgs::default() };
        assert_eq!(command_line(&args, 1), "chaos run --disk cloud --seed 1");
    }
}
