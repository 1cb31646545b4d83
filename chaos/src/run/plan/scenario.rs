//! The settings of a run: the defaults, overridden by a scenario file, overridden by options.

use std::io::Write as _;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use sim::names;

use super::sizes::MaxBytes;
use crate::cluster::active::takes_majority;
use crate::cluster::local::best_backend;
use crate::cluster::local::disks::DiskBackend;
use crate::cluster::{conditions, deployed};
use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::fault::target::Layout;
use crate::host::disk::device;
use crate::host::disk::image::FileSystem;
use crate::host::disk::timing::Volume;
use crate::host::{clock, programs};
use crate::run::args::RunArgs;
use crate::run::clients::workload::{SLOTS, Workload};
use crate::run::plan::{self, Scope, Step};
use crate::system::System;

macro_rules! named {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../../../scenarios/", $name, ".toml")))),*]
    };
}

/// The name and the file of each built-in scenario.
const NAMED: &[(&str, &str)] = named![
    "partitions",
    "stale-reads",
    "lost-writes",
    "failover",
    "paused-leader",
    "total-crash",
    "partial-partitions",
    "flaky-network",
    "slow-disk",
    "slow-disks-everywhere",
    "far-nodes",
    "bursts",
    "cloud",
    "clock-jumps",
    "bad-disks",
    "membership"
];

/// The complete settings of a run. Written to `run.json`.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Scenario {
    pub(crate) name: String,
    /// A description of the bugs that the scenario would expose.
    pub(crate) about: String,
    /// Whether chaos can find out which node of the system under test is the leader.
    #[serde(skip)]
    pub(crate) has_leader: bool,
    #[serde(skip)]
    pub(crate) scope: Scope,
    pub(crate) nodes: usize,
    /// How long clients send requests while faults are injected.
    #[serde(serialize_with = "as_words")]
    pub(crate) time: Duration,
    pub(crate) workload: Workload,
    pub(crate) clients: usize,
    /// How many keys the clients use at a time.
    pub(crate) keys: usize,
    /// Whether the run can pass although no read was concurrent with a write.
    pub(crate) sequential: bool,
    /// Whether clients record stale reads as current ones, to provoke a violation.
    pub(crate) stale_reads: bool,
    pub(crate) max_bytes: MaxBytes,
    /// The requests per second of all clients together, or 0 for no limit.
    pub(crate) rate: u32,
    /// The timeout of every request.
    #[serde(serialize_with = "as_words")]
    pub(crate) timeout: Duration,
    /// The time without a successful write that fails the run, if a majority is up and connected
    /// meanwhile.
    #[serde(serialize_with = "as_optional_words")]
    pub(crate) max_gap: Option<Duration>,
    /// The kinds of faults from which the run's fault schedule is drawn at random.
    pub(crate) faults: Vec<String>,
    /// The faults that the scenario schedules at fixed times, instead of random ones.
    pub(crate) fault: Vec<Step>,
    /// Whether the faults were chosen at random, in this run or in the one that `chaos replay` is
    /// repeating. If so, the run can pass although some fault had no effect.
    pub(crate) drawn: bool,
    /// The speed of every node's disk, as `--disk` describes it.
    pub(crate) disk: Option<String>,
    /// The file system on the nodes' block devices, if one was asked for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) file_system: Option<FileSystem>,
    /// More arguments for every `kvnode run`.
    pub(crate) node_args: Vec<String>,
}

/// A scenario file. Missing settings have their defaults.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    name: Option<String>,
    about: Option<String>,
    nodes: Option<usize>,
    time: Option<String>,
    workload: Option<Workload>,
    clients: Option<usize>,
    keys: Option<usize>,
    sequential: Option<bool>,
    stale_reads: Option<bool>,
    max_bytes: Option<MaxBytes>,
    rate: Option<u32>,
    timeout: Option<String>,
    max_gap: Option<String>,
    disk: Option<String>,
    file_system: Option<FileSystem>,
    faults: Option<Vec<String>>,
    #[serde(default)]
    fault: Vec<FileStep>,
    drawn: Option<bool>,
    node_args: Option<Vec<String>>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct FileStep {
    at: String,
    #[serde(rename = "for")]
    hold: String,
    inject: String,
    leader: Option<String>,
}

/// The number of client hosts: enough that a fault can cut off some clients and not the others.
pub(in crate::run) const CLIENT_HOSTS_MAX: usize = 3;
/// The maximum number of nodes.
const NODES_MAX: usize = 9;
/// The maximum number of clients. Each client has its own thread.
const CLIENTS_MAX: usize = 1000;
/// The minimum duration of a run. In a shorter run no fault could begin.
const TIME_MIN: Duration = Duration::from_secs(5);
/// The smallest value of `--max-gap`, because gaps are measured in milliseconds.
const GAP_MIN: Duration = Duration::from_millis(1);
/// The maximum duration of a run. The whole plan and the whole recording are held in memory.
const TIME_MAX: Duration = Duration::from_secs(7 * 24 * 60 * 60);

impl Scenario {
    /// Combines the options, the scenario file and the defaults into the settings of a run, and
    /// checks them. `deployed` has the hosts of a deployed cluster, or is `None` if chaos starts
    /// its own.
    pub(crate) fn new(
        args: &RunArgs,
        system: Option<&System>,
        deployed: Option<Layout>,
    ) -> Result<Scenario, Failure> {
        let mut file = match &args.scenario {
            Some(path) => read(path)?,
            None => File::default(),
        };
        let given = |words: &Option<String>, default| words.as_deref().map_or(Ok(default), time);
        let mut asked = args.faults.clone().or(file.faults);
        if let Some(kinds) = asked.as_mut().filter(|kinds| **kinds == [plan::NONE]) {
            kinds.clear();
            file.fault.clear();
        }
        let steps = file.fault.iter().map(step).collect::<Result<Vec<Step>, Failure>>()?;
        let clients = args.clients.or(file.clients).unwrap_or(16);
        let scope = match deployed {
            Some(layout) => {
                Scope { layout, is_deployed: true, keeps_majority: !args.consent.allow_outage }
            }
            None => {
                let nodes = checked_nodes(args.nodes.or(file.nodes).unwrap_or(5))?;
                Scope::local(nodes, clients.min(CLIENT_HOSTS_MAX))
            }
        };
        let drawn: &[&str] = match () {
            () if !steps.is_empty() => &[],
            () if scope.is_deployed => &deployed::KINDS,
            () => &plan::DEFAULT_KINDS,
        };
        let usual = if system.is_some() { Workload::Register } else { Workload::Mixed };
        let workload = args.workload.or(file.workload).unwrap_or(usual);
        if workload == Workload::Kubernetes && !cfg!(feature = "kubernetes") {
            let why = "this chaos was built without the workload kubernetes: build it again with \
                       --features kubernetes";
            return Err(Exit::Unsupported.with_message(why));
        }
        if workload == Workload::Kubernetes && system.is_none() {
            let why = "the workload kubernetes needs etcd's API: add --system with kvetcd.toml";
            return Err(Exit::Usage.with_message(why));
        }
        let named = asked.unwrap_or_else(|| drawn.iter().map(|kind| (*kind).to_owned()).collect());
        let mut faults = plan::named(named.clone(), &scope, best_backend());
        faults.retain(|kind| named.contains(kind) || is_in_all(kind, args, system, &scope));
        if matches!(workload, Workload::Registry | Workload::Locks | Workload::Cached) {
            if named.iter().any(|name| name == "recover") || steps.iter().any(Step::recovers) {
                let why = "it prolongs leases, and renumbers keys";
                return Err(Exit::Usage.with_message(format!(
                    "recover: {why}, which the workload {} forbids. Use mixed or bank",
                    workload.name()
                )));
            }
            faults.retain(|name| name != "recover");
        }
        let timeout = steps
            .iter()
            .map(|step| conditions::extend(workload.timeout(), step.fault.slowdown()))
            .fold(workload.timeout(), Duration::max);
        let max_gap = file
            .max_gap
            .as_deref()
            .map(time)
            .transpose()
            .map_err(|why| Exit::Usage.with_message(format!("max_gap: {why}")))?;
        let scenario = Scenario {
            name: file.name.unwrap_or_else(|| "default".into()),
            about: file.about.unwrap_or_default(),
            has_leader: system.is_none_or(|system| system.leader.is_some()),
            nodes: scope.layout.nodes,
            time: args.time.map_or_else(|| given(&file.time, Duration::from_secs(60)), Ok)?,
            workload,
            clients,
            keys: file.keys.unwrap_or(SLOTS),
            sequential: file.sequential.unwrap_or(false),
            stale_reads: args.stale_reads || file.stale_reads.unwrap_or(false),
            max_bytes: file.max_bytes.unwrap_or_default(),
            rate: args.rate.or(file.rate).unwrap_or(if scope.is_deployed { 500 } else { 2000 }),
            timeout: given(&file.timeout, timeout)?,
            max_gap: args.max_gap.or(max_gap),
            drawn: file.drawn.unwrap_or(!faults.is_empty()),
            faults,
            fault: steps,
            disk: args.disk.clone().or(file.disk).map(checked_disk).transpose()?,
            file_system: args.file_system.or(file.file_system),
            node_args: file.node_args.unwrap_or_default(),
            scope,
        };
        if scenario.scope.is_deployed {
            scenario.check_for_deployed()?;
        }
        scenario.check()?;
        if let Some(system) = system {
            scenario.check_for(system)?;
        }
        Ok(scenario)
    }

    /// Returns the run's fault schedule, ordered by time: the faults drawn from `seed`, and those
    /// that the scenario fixes.
    pub(crate) fn plan(&self, seed: u64) -> Vec<Step> {
        let mut steps = plan::draw(&self.faults, &self.scope, self.time, seed);
        if !self.has_leader {
            for step in &mut steps {
                step.fault = step.fault.without_roles();
            }
        }
        steps.extend(self.fault.clone());
        steps.sort_by_key(|step| step.at);
        steps
    }

    /// Returns how chaos must control the nodes' disks in a run with these faults.
    ///
    /// # Errors
    ///
    /// `Exit::Unsupported` if this host cannot do what the run needs.
    pub(crate) fn disk_backend(&self, steps: &[Step]) -> Result<DiskBackend, Failure> {
        let has = |kind| steps.iter().any(|step| step.fault.kind() == kind);
        if has(names::POWER_CUT) || self.file_system.is_some() {
            let file_system = self.file_system.unwrap_or_default();
            let user = if has(names::POWER_CUT) { names::POWER_CUT } else { "--file-system" };
            return DiskBackend::devices(file_system, user);
        }
        if !has(names::SLOW_DISK) && self.disk.is_none() {
            return Ok(DiskBackend::Direct);
        }
        match DiskBackend::best() {
            DiskBackend::Direct => Err(Exit::Unsupported.with_message(
                "slow disks need root or seccomp's notifications: see `chaos doctor`",
            )),
            best => Ok(best),
        }
    }

    /// Returns a scenario file with the same settings and these faults.
    pub(crate) fn to_file(&self, steps: &[Step]) -> String {
        let ms = |time: Duration| format!("{}ms", time.as_millis());
        let step = |step: &Step| FileStep {
            at: ms(step.at),
            hold: ms(step.hold),
            inject: step.fault.to_string(),
            leader: step.leader.clone(),
        };
        // A fault may have begun late.
        let time = steps
            .iter()
            .map(|step| step.at + Duration::from_millis(100))
            .fold(self.time, Duration::max);
        let file = File {
            name: Some(self.name.clone()),
            about: Some(self.about.clone()),
            nodes: Some(self.nodes),
            time: Some(ms(time)),
            workload: Some(self.workload),
            clients: Some(self.clients),
            keys: Some(self.keys),
            sequential: Some(self.sequential),
            stale_reads: self.stale_reads.then_some(true),
            max_bytes: Some(self.max_bytes),
            rate: Some(self.rate),
            timeout: Some(ms(self.timeout)),
            max_gap: self.max_gap.map(ms),
            faults: Some(Vec::new()),
            drawn: self.drawn.then_some(true),
            fault: steps.iter().map(step).collect(),
            disk: self.disk.clone(),
            file_system: self.file_system,
            node_args: Some(self.node_args.clone()),
        };
        toml::to_string(&file).expect("TOML can hold strings and small numbers")
    }

    /// Checks that the scenario can run on a deployed cluster. Fails if it configures the nodes, as
    /// `node_args` does, or has a kind of fault that needs a cluster started by chaos.
    fn check_for_deployed(&self) -> Result<(), Failure> {
        for (name, is_set) in [
            ("disk", self.disk.is_some()),
            ("file_system", self.file_system.is_some()),
            ("node_args", !self.node_args.is_empty()),
            ("max_bytes", self.max_bytes != MaxBytes::default()),
        ] {
            if is_set {
                let why = format!("{name} needs a cluster that chaos starts: leave it out");
                return Err(Exit::Usage.with_message(why));
            }
        }
        let drawn = self.faults.iter().filter_map(|name| plan::kind(name)).map(|kind| kind.name);
        drawn
            .chain(self.fault.iter().map(|step| step.fault.kind()))
            .try_for_each(deployed::check_kind)
    }

    /// Fails if a setting or a fault is not possible with this other system.
    fn check_for(&self, system: &System) -> Result<(), Failure> {
        use Workload::{Append, Cas, Insert, Kubernetes, Register};
        if !matches!(self.workload, Register | Insert | Cas | Append | Kubernetes) {
            return Err(Exit::Usage.with_message(format!(
                "the workload {} works only with kvraft: use register, insert, cas or append",
                self.workload.name()
            )));
        }
        if !self.node_args.is_empty() {
            return Err(Exit::Usage.with_message("node_args are for kvnode: use --set instead"));
        }
        if self.max_bytes != MaxBytes::default() {
            return Err(Exit::Usage.with_message("max_bytes works only with kvraft: leave it out"));
        }
        self.faults.iter().try_for_each(|kind| system.check_kind(kind))?;
        self.fault.iter().try_for_each(|step| system.check(&step.fault))
    }

    /// Fails if a setting is out of range, or the faults do not fit the cluster or the duration.
    fn check(&self) -> Result<(), Failure> {
        let wrong = |what: String| Err(Exit::Usage.with_message(what));
        if !(1..=CLIENTS_MAX).contains(&self.clients) {
            return wrong(format!("{} clients: choose 1 to {CLIENTS_MAX}", self.clients));
        }
        if !(1..=SLOTS).contains(&self.keys) {
            return wrong(format!("{} keys: choose 1 to {SLOTS}", self.keys));
        }
        if self.time < TIME_MIN {
            return wrong(format!(
                "a run of {:?} is too short for faults: use at least {TIME_MIN:?}",
                self.time
            ));
        }
        if let Some(gap) = self.max_gap.filter(|gap| !(GAP_MIN..=TIME_MAX).contains(gap)) {
            return wrong(format!(
                "--max-gap or max_gap is {gap:?}: use {GAP_MIN:?} to {TIME_MAX:?}, or leave it out \
                 for no limit"
            ));
        }
        let holds = self.fault.iter().map(|step| step.hold);
        if let Some(long) =
            [self.time, self.timeout].into_iter().chain(holds).find(|time| *time > TIME_MAX)
        {
            return wrong(format!("{long:?} is too long: the limit is {TIME_MAX:?}"));
        }
        if !self.faults.is_empty() && !self.fault.is_empty() {
            return wrong("`faults` and [[fault]] cannot be used together".into());
        }
        if let Some(unknown) = self.faults.iter().find(|name| plan::kind(name).is_none()) {
            let known: Vec<&str> = plan::KINDS.iter().map(|kind| kind.name).collect();
            return wrong(format!(
                "unknown fault {unknown}: choose from {}; or {} or {}",
                known.join(", "),
                plan::ALL,
                plan::NONE
            ));
        }
        let fits = |name: &&String| plan::kind(name).is_some_and(|kind| kind.fits(&self.scope));
        if let Some(impossible) = self.faults.iter().find(|name| !fits(name)) {
            let unless = if self.scope.keeps_majority { " without --allow-outage" } else { "" };
            let nodes = self.nodes;
            return wrong(format!(
                "{impossible}: it has no target in a cluster of {nodes}{unless}"
            ));
        }
        let time_min = plan::time_min(self.faults.len());
        if self.time < time_min {
            let kinds = self.faults.len();
            return wrong(format!(
                "a run of {:?} is too short for {kinds} kinds of faults: use at least \
                 {time_min:?}, or fewer kinds",
                self.time
            ));
        }
        for Step { fault, .. } in &self.fault {
            fault
                .check(&self.scope.layout)
                .map_err(|why| Exit::Usage.with_message(format!("`{fault}`: {why}")))?;
            if !self.scope.admits(fault) {
                return wrong(takes_majority(fault));
            }
        }
        if let Some(late) = self.fault.iter().find(|step| step.at >= self.time) {
            return wrong(format!(
                "`{}` would begin {:?} into a run of {:?}",
                late.fault, late.at, self.time
            ));
        }
        Ok(())
    }
}

fn checked_nodes(nodes: usize) -> Result<usize, Failure> {
    if (1..=NODES_MAX).contains(&nodes) {
        return Ok(nodes);
    }
    Err(Exit::Usage.with_message(format!("{nodes} nodes: choose 1 to {NODES_MAX}")))
}

/// Returns the value of `--disk` unchanged, after checking its syntax.
fn checked_disk(disk: String) -> Result<String, Failure> {
    disk.parse::<Volume>().map_err(|why| Exit::Usage.with_message(format!("disk: {why}")))?;
    Ok(disk)
}

/// Returns whether `--faults all` includes the fault `kind`. It must work with the system under
/// test, and this host must support it.
fn is_in_all(kind: &str, args: &RunArgs, system: Option<&System>, scope: &Scope) -> bool {
    match kind {
        _ if scope.is_deployed => deployed::KINDS.contains(&kind),
        names::SLOW_DISK => DiskBackend::best() != DiskBackend::Direct,
        names::POWER_CUT => device::check_support(args.file_system.unwrap_or_default()).is_ok(),
        names::CLOCK_SKEW => system.is_none() && check_clocks(args).is_ok(),
        _ => system.is_none_or(|system| system.check_kind(kind).is_ok()),
    }
}

/// Fails if the nodes of kvraft cannot be given a wrong clock, as with the packaged `kvnode`.
pub(in crate::run) fn check_clocks(args: &RunArgs) -> Result<(), Failure> {
    let kvnode = programs::given_or_ours(args.kvnode.as_deref(), "kvnode")?;
    for program in args.other_kvnode.iter().chain([&kvnode]) {
        clock::check_program(program).map_err(|why| {
            Exit::Unsupported.with_message(format!(
                "clock-skew: {why}. Build a kvnode with `cargo build --release -p kvnode`, and \
                 name it with --kvnode"
            ))
        })?;
    }
    clock::library().map(drop).map_err(|why| Exit::Unsupported.with_message(why))
}

/// `chaos scenarios`: lists the built-in scenarios, or prints the file of one.
pub(crate) fn scenarios(name: Option<&Path>) -> Result<Exit, Failure> {
    let row = |(name, text): &(&str, &str)| {
        let file: File = toml::from_str(text).expect("a test parses each");
        [(*name).to_owned(), file.about.unwrap_or_default()]
    };
    let text = match name {
        Some(name) => text_of(name)?,
        None => cli::table(&NAMED.iter().map(row).collect::<Vec<_>>()),
    };
    write!(std::io::stdout(), "{text}")?;
    Ok(Exit::Passed)
}

/// Returns the file at `path`, otherwise the built-in scenario of that name.
fn text_of(path: &Path) -> Result<String, Failure> {
    crate::user_file::read_toml(path).or_else(|error| {
        let named = NAMED.iter().find(|(name, _)| Path::new(name) == path && !path.is_file());
        named.map(|(_, text)| (*text).to_owned()).ok_or_else(|| {
            Exit::Usage.with_message(format!(
                "cannot read {}: {error}; `chaos scenarios` lists the built-in ones",
                path.display()
            ))
        })
    })
}

fn read(path: &Path) -> Result<File, Failure> {
    toml::from_str(&text_of(path)?)
        .map_err(|error| Exit::Usage.with_message(format!("{}: {error}", path.display())))
}

fn step(step: &FileStep) -> Result<Step, Failure> {
    let words: Vec<&str> = step.inject.split_whitespace().collect();
    let fault = Fault::parse(&words).map_err(|error| Exit::Usage.with_message(error))?;
    Ok(Step { at: time(&step.at)?, hold: time(&step.hold)?, fault, leader: step.leader.clone() })
}

fn time(words: &str) -> Result<Duration, Failure> {
    cli::parse_duration(words).map_err(|error| {
        Exit::Usage.with_message(format!("{words}: not a duration such as 300ms or 5s: {error}"))
    })
}

fn as_words<S: serde::Serializer>(time: &Duration, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(&humantime::format_duration(*time))
}

fn as_optional_words<S: serde::Serializer>(
    time: &Option<Duration>,
    serializer: S,
) -> Result<S::Ok, S::Error> {
    time.map(|time| humantime::format_duration(time).to_string()).serialize(serializer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn scenario(text: &str, flags: &[&str]) -> Result<Scenario, String> {
        scenario_for(None, text, flags)
    }

    fn scenario_for(
        deployed: Option<Layout>,
        text: &str,
        flags: &[&str],
    ) -> Result<Scenario, String> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let path = dir.path().join("scenario.toml");
        std::fs::write(&path, text).expect("a file");
        let line = ["run", path.to_str().expect("text")].into_iter().chain(flags.iter().copied());
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: RunArgs,
        }
        let line: Line = clap::Parser::try_parse_from(line).map_err(|error| error.to_string())?;
        Scenario::new(&line.args, None, deployed).map_err(|failure| failure.to_string())
    }

    #[test]
    fn a_run_on_a_deployed_cluster_rejects_file_faults_node_settings_and_unapproved_outages() {
        let deployed =
            |text: &str, flags: &[&str]| scenario_for(Some(Layout::numbered(3, 1)), text, flags);
        let step = |words| format!("[[fault]]\nat = '3s'\nfor = '2s'\ninject = '{words}'");
        assert_eq!(deployed("", &["--faults=all"]).expect("good").faults, deployed::KINDS);
        for (text, flag, expected) in [
            (step("wipe n1"), "--yes", "wipe needs a cluster that chaos has started"),
            (String::new(), "--faults=flip", "flip needs a cluster that chaos has started"),
            ("max_bytes.history = 0".into(), "--yes", "max_bytes needs a cluster"),
            (step("kill majority"), "--yes", "needs --allow-outage"),
        ] {
            let error = deployed(&text, &[flag]).expect_err(expected);
            assert!(error.contains(expected), "{error}");
        }
        assert!(deployed(&step("kill majority"), &["--allow-outage"]).is_ok());
        let calm = deployed(&step("kill majority"), &["--faults=none"]).expect("good");
        assert_eq!(calm.plan(1), []);
    }

    #[test]
    fn options_override_the_scenario_file_which_overrides_the_defaults() {
        let scenario = scenario(
            "nodes = 3\ntime = \"20s\"\nfaults = [\"pause\"]\n",
            &["--time", "30s", "--clients", "4"],
        )
        .expect("good");
        assert_eq!(
            (scenario.nodes, scenario.time, scenario.clients),
            (3, Duration::from_secs(30), 4)
        );
        assert_eq!(
            (scenario.faults, scenario.workload, scenario.rate),
            (vec!["pause".to_owned()], Workload::Mixed, 2000)
        );
    }

    #[test]
    fn selecting_all_faults_omits_clock_skew_if_kvnode_is_linked_statically() {
        let skews = |head: &str| {
            let executable = std::os::unix::fs::PermissionsExt::from_mode(0o755);
            let kvnode =
                tempfile::Builder::new().permissions(executable).tempfile().expect("a file");
            std::fs::write(&kvnode, head).expect("a file");
            let kvnode = format!("--kvnode={}", kvnode.path().display());
            let all = scenario("", &["--faults=all", "--time=1h", &kvnode]).expect("good");
            all.faults.iter().any(|kind| kind == names::CLOCK_SKEW)
        };
        assert!(!skews("\x7fELF"));
        assert_eq!(skews("\x7fELF /lib/ld-linux.so"), clock::library().is_ok());
    }

    #[test]
    fn every_built_in_scenario_is_valid_and_keeps_its_faults_when_saved_and_reloaded() {
        for (name, text) in NAMED {
            let named = scenario(text, &[]).expect(name);
            assert!(named.name == *name && !named.about.is_empty());
            let faults =
                |steps: Vec<Step>| Vec::from_iter(steps.into_iter().map(|step| step.fault));
            let again = scenario(&named.to_file(&named.plan(1)), &[]).expect(name);
            assert_eq!(faults(again.plan(2)), faults(named.plan(1)));
            assert_eq!((again.max_gap, again.timeout), (named.max_gap, named.timeout));
        }
    }

    #[test]
    fn faults_scheduled_in_a_scenario_file_replace_the_random_ones() {
        let text = "[[fault]]\nat = \"3s\"\nfor = \"2s\"\ninject = \"partition n1,n2\"\n";
        let scenario = scenario(text, &[]).expect("good");
        assert_eq!((scenario.faults.len(), scenario.fault.len()), (0, 1));
        assert_eq!(scenario.fault[0].fault.to_string(), "partition n1,n2");
    }

    #[test]
    fn the_default_request_timeout_grows_with_scheduled_slow_disks_and_delays() {
        for (fault, timeout_s) in [("kill n1", 1), ("slow-disk all 1s", 11), ("delay 200ms", 5)] {
            let text = format!("[[fault]]\nat = '3s'\nfor = '2s'\ninject = '{fault}'");
            assert_eq!(scenario(&text, &[]).expect("good").timeout.as_secs(), timeout_s);
        }
    }

    #[test]
    fn an_invalid_scenario_is_refused_with_a_reason() {
        let with_message = |text: &str, flags: &[&str], word: &str| {
            let error = scenario(text, flags).expect_err(word);
            assert!(error.contains(word), "{error}");
        };
        with_message("node = 3", &[], "unknown field `node`");
        with_message("time = \"soon\"", &[], "soon: not a duration such as");
        with_message("time = \"1s\"", &[], "too short");
        with_message("", &["--time", "10000000000000000000s"], "is too long");
        with_message("timeout = \"10000000000000000000s\"", &[], "is too long");
        with_message(
            "[[fault]]\nat = \"9s\"\nfor = \"10000000000000000000s\"\ninject = \"kill n1\"\n",
            &[],
            "is too long",
        );
        with_message(
            "nodes = 1",
            &["--faults", "pause,one-way"],
            "one-way: it has no target in a cluster of 1",
        );
        with_message(
            "[[fault]]\nat = \"9s\"\nfor = \"2s\"\ninject = \"kill n6\"\n",
            &[],
            "`kill n6`: unknown host n6",
        );
        let all = plan::KINDS.map(|kind| kind.name).join(",");
        with_message(
            "time = \"9s\"",
            &["--faults", &all],
            "too short for 25 kinds of faults: use at least 14.25s",
        );
        with_message("max_gap = \"5\"", &[], "max_gap: 5: not a duration such as");
        with_message("max_gap = \"5s\"", &["--max-gap", "0s"], "max_gap is 0ns: use 1ms to");
        with_message("", &["--max-gap", "-1s"], "invalid value '-1s' for '--max-gap");
        with_message("keys = 9", &[], "9 keys: choose 1 to 8");
        with_message("nodes = 0", &[], "0 nodes");
        with_message("", &["--clients", "0"], "0 clients");
        with_message("faults = [\"meteor\"]", &[], "unknown fault meteor: choose from kill, ");
        with_message("workload = \"dance\"", &[], "dance");
        with_message(
            "[[fault]]\nat = \"99s\"\nfor = \"2s\"\ninject = \"kill n1\"\n",
            &[],
            "`kill n1` would begin 99s into a run of 60s",
        );
        with_message(
            "[[fault]]\nat = \"9s\"\nfor = \"2s\"\ninject = \"kil n1\"\n",
            &[],
            "unknown fault kil",
        );
        with_message(
            "faults = [\"kill\"]\n[[fault]]\nat = \"9s\"\nfor = \"2s\"\ninject = \"kill n1\"\n",
            &[],
            "cannot be used together",
        );
    }
}
