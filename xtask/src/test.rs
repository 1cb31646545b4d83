//! Runs the tests by tier, and prints a table at the end. A failure does not stop the later tiers.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, bail};

use crate::host::Host;
use crate::traces::Traces;
use crate::{labs, shell};

const USAGE: &str = "usage: cargo xtask test [--full] [--install] [--seed N] [FILTER]";

/// The arguments of cargo that build all tests and the programs that they start.
pub(crate) const BUILD: [&str; 6] = ["test", "--workspace", "--no-run", "--lib", "--bins", "--tests"];

/// The options of the command line.
pub(crate) struct Options {
    /// Install missing system packages without asking.
    install: bool,
    /// All seeds and rounds (see the crate `effort`), and the tests on real processes of what is simulated, too.
    full: bool,
    seed: u64,
    filter: Option<String>,
}

impl Options {
    pub(crate) fn parse(args: &[&str]) -> Result<Options> {
        let now = SystemTime::now().duration_since(UNIX_EPOCH).expect("after 1970");
        let mut options = Options { install: false, full: false, seed: now.as_secs() ^ u64::from(now.subsec_nanos()), filter: None };
        let mut args = args.iter();
        while let Some(arg) = args.next() {
            match *arg {
                "--install" => options.install = true,
                "--full" => options.full = true,
                "--seed" => options.seed = args.next().and_then(|seed| seed.parse().ok()).context(USAGE)?,
                filter if !filter.starts_with('-') && options.filter.is_none() => options.filter = Some(filter.into()),
                _ => bail!("{arg}: {USAGE}"),
            }
        }
        Ok(options)
    }

    pub(crate) fn full(self) -> Options {
        Options { full: true, ..self }
    }
}

/// A group of tests with similar cost.
struct Tier {
    name: &'static str,
    /// They run at the same time.
    calls: Vec<Call>,
}

/// A call of `cargo test` on the whole workspace. Never on a single package: its dependencies would be compiled again with only the features that it
/// needs.
struct Call {
    args: Vec<String>,
    /// Tests that run at the same time.
    threads: usize,
    /// It runs with the lowest priority, beside other tiers. Its tests need no facility of the host.
    background: bool,
    /// Names of tests that are left out.
    skipped: BTreeSet<String>,
}

/// More than the two cores, because many tests mostly wait for disks, elections and timeouts.
const THREADS: usize = 6;

/// The test programs in `tests` directories that simulate clusters or disks, and those that start real clusters.
const SIMULATE: [&str; 8] = ["labs", "regressions", "seeds", "sim", "trace", "world", "explore", "log"];
const START_CLUSTERS: [&str; 2] = ["real", "whole"];

/// Long runs of real processes whose subject the simulation or a unit test covers, too. Only `--full` runs these.
const LONG_RUNS: [&str; 12] = [
    "run::no_write_is_lost_while_one_machine_after_the_other_is_replaced",
    "run::no_write_is_lost_while_members_leave_and_return_and_leadership_is_transferred",
    "run::nodes_find_each_other_after_any_number_of_them_has_moved",
    "run::a_new_cluster_of_the_leader_has_every_acknowledged_write",
    "run::clients_notice_nothing_while_nodes_change_between_two_versions",
    "random_kills::five_nodes_under_kills_and_pauses_lose_and_duplicate_nothing",
    "paused::a_leader_paused_for_5_s_under_load_answers_nothing_stale",
    "many_keys::a_counter_updated_by_16_processes_is_exact_although_the_leader_is_killed",
    "many_keys::every_dump_shows_one_point_in_time_during_concurrent_writes",
    "many_clients::after_70_000_sessions_the_newest_65_536_are_kept_and_the_others_refused",
    "members::a_cluster_moves_to_other_machines_while_clients_write",
    "upgrade::a_cluster_is_upgraded_node_by_node_and_back_until_its_level_rises",
];

/// `skipped`: tests on real processes that are left out.
fn tiers(skipped: &BTreeSet<String>) -> Result<[Tier; 3]> {
    let call = |args: &[&str]| Call {
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        threads: THREADS,
        background: false,
        skipped: BTreeSet::new(),
    };
    let of_programs = |programs: &[&str]| call(&programs.iter().flat_map(|program| ["--test", program]).collect::<Vec<_>>());
    let all = programs(&crate::root())?;
    let units: Vec<&str> =
        all.iter().map(String::as_str).filter(|name| !SIMULATE.contains(name) && !START_CLUSTERS.contains(name)).collect();
    let [real, whole] = START_CLUSTERS.map(|program| Call { skipped: skipped.clone(), ..of_programs(&[program]) });
    // Cargo runs one test program at a time, and its last test leaves a core idle. So each tier has several calls.
    Ok([
        Tier { name: "1 units, scripts, properties", calls: vec![of_programs(&units), call(&["--lib", "--bins"]), call(&["--doc"])] },
        Tier {
            name: "2 simulation",
            calls: SIMULATE.chunks(2).map(|programs| Call { background: true, threads: 2, ..of_programs(programs) }).collect(),
        },
        // The shorter one has half the threads, so that both end at about the same time.
        Tier { name: "3 real processes", calls: vec![Call { threads: THREADS / 2, ..real }, whole] },
    ])
}

/// The test programs of the packages here and one folder down: `tests/NAME.rs` and `tests/NAME/main.rs`.
fn programs(root: &Path) -> Result<Vec<String>> {
    let mut packages = folders(root)?;
    for folder in packages.clone() {
        packages.extend(folders(&folder)?);
    }
    let mut programs = BTreeSet::new();
    for tests in packages.iter().filter(|folder| folder.join("Cargo.toml").is_file()).map(|package| package.join("tests")) {
        for entry in std::fs::read_dir(tests).into_iter().flatten() {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "rs") || path.join("main.rs").is_file() {
                programs.extend(path.file_stem().map(|name| name.to_string_lossy().into_owned()));
            }
        }
    }
    Ok(programs.into_iter().collect())
}

fn folders(parent: &Path) -> Result<Vec<PathBuf>> {
    let mut folders = Vec::new();
    for entry in std::fs::read_dir(parent).with_context(|| format!("cannot read {}", parent.display()))? {
        let path = entry?.path();
        if path.is_dir() && !path.ends_with("target") {
            folders.push(path);
        }
    }
    Ok(folders)
}

/// The result of a tier.
#[derive(Default)]
struct Outcome {
    name: String,
    passed: usize,
    failed: usize,
    not_run: Vec<String>,
    /// The number of these that only need a package.
    uninstalled: usize,
    failures: Vec<String>,
    seconds: f64,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    println!("seed={}", options.seed);
    let host = Host::probe();
    host.print();
    let host = host.install_missing(options.install);
    let run = Run::new(options, &host)?;
    let before = run.traces();

    let mut skipped = BTreeSet::new();
    if !options.full && options.filter.is_none() {
        skipped.extend(labs::also_simulated()?.into_iter().chain(LONG_RUNS.map(String::from)));
    }
    let tiers = tiers(&skipped)?;
    let mut outcomes = vec![run.build(skipped.is_empty())];
    if outcomes[0].failed == 0 {
        let ([units, simulation, real], filter) = (&tiers, options.filter.as_deref());
        // Real processes often wait. The simulation only computes, so it takes the time that they leave.
        std::thread::scope(|scope| {
            let simulation = scope.spawn(|| run.tier(simulation, filter));
            let [units, real] = [units, real].map(|tier| run.tier(tier, filter));
            outcomes.extend([units, simulation.join().expect("it does not panic"), real]);
        });
        if outcomes.iter().all(|outcome| outcome.passed + outcome.failed + outcome.not_run.len() == 0) {
            outcomes[0].fail("no test has such a name");
        }
    }
    outcomes.push(run.nothing_left(&before, &outcomes));
    if !skipped.is_empty() {
        println!("\n--full runs ten times the seeds, and {} long tests on real processes", skipped.len());
    }
    report(options, &outcomes)
}

/// One run: its directory, and the mark in the environment of all its processes.
struct Run {
    marker: String,
    temp: PathBuf,
    not_run: PathBuf,
    missing: Vec<(&'static str, &'static str)>,
    environment: Vec<(&'static str, String)>,
}

impl Run {
    fn new(options: &Options, host: &Host) -> Result<Run> {
        let name = format!("run-{}", std::process::id());
        let temp = crate::target_dir().join("tmp").join(&name);
        std::fs::create_dir_all(&temp).with_context(|| format!("cannot create {}", temp.display()))?;
        let not_run = crate::target_dir().join("tmp").join(format!("{name}.not-run"));
        std::fs::write(&not_run, "")?;
        let missing = host.missing().to_vec();
        let mut environment = vec![
            ("KVRAFT_SEED", options.seed.to_string()),
            ("PROPTEST_RNG_SEED", options.seed.to_string()),
            ("KVRAFT_HOST_LACKS", host.lacks().join(",")),
            ("KVRAFT_NOT_RUN", not_run.to_string_lossy().into_owned()),
            ("KVRAFT_RUN", name.clone()),
            ("KVRAFT_BIN_DIR", crate::target_dir().join("debug").to_string_lossy().into_owned()),
            ("TMPDIR", temp.to_string_lossy().into_owned()),
        ];
        if !options.full {
            environment.extend([("KVRAFT_QUICK", "1".to_owned()), ("PROPTEST_CASES", "26".to_owned())]);
        }
        for (name, value) in &environment {
            println!("$ export {name}={value}");
        }
        Ok(Run { marker: format!("KVRAFT_RUN={name}"), temp, not_run, missing, environment })
    }

    fn traces(&self) -> Traces {
        Traces::take(&crate::root(), &crate::target_dir(), &self.marker)
    }

    /// Builds everything first, so that the times of the tiers contain no builds, and the third finds the programs that it starts.
    fn build(&self, with_long_runs: bool) -> Outcome {
        let start = Instant::now();
        let mut outcome = Outcome { name: "build".into(), ..Outcome::default() };
        // The program of a next version, for the long runs that test upgrades. It runs for seconds, so it is not optimised.
        let [kvnode, wire] = ["kvnode", "wire"].map(|name| format!("--config=profile.dev.package.{name}.opt-level=0"));
        // With any test among its targets, cargo gives the dependencies the features with which they are compiled already.
        let next = ["build", "--workspace", "--bin=kvnode-next", "--test=explore", "--features", "kvnode/next-level", &kvnode, &wire];
        for args in std::iter::once(&BUILD[..]).chain(with_long_runs.then_some(&next[..])) {
            if let Err(error) = shell::run(crate::cargo_for_tests().args(args)) {
                outcome.fail(&format!("{error:#}"));
            }
        }
        outcome.seconds = start.elapsed().as_secs_f64();
        outcome
    }

    fn tier(&self, tier: &Tier, filter: Option<&str>) -> Outcome {
        let start = Instant::now();
        let mut outcome = Outcome { name: tier.name.into(), ..Outcome::default() };
        std::thread::scope(|scope| {
            let calls: Vec<_> = tier.calls.iter().map(|call| scope.spawn(|| self.call(call, filter))).collect();
            for call in calls {
                outcome.add(call.join().expect("it does not panic"));
            }
        });
        if tier.calls.iter().all(|call| !call.background) {
            for line in std::fs::read_to_string(&self.not_run).unwrap_or_default().lines() {
                outcome.count_not_run(line, &self.missing);
            }
            let _ = std::fs::write(&self.not_run, "");
        }
        outcome.seconds = start.elapsed().as_secs_f64();
        outcome
    }

    fn call(&self, call: &Call, filter: Option<&str>) -> Outcome {
        let mut outcome = Outcome::default();
        let mut command = crate::cargo_for_tests();
        command
            .args(["test", "--workspace", "--no-fail-fast"])
            .args(call.background.then_some(r#"--config=target.'cfg(unix)'.runner="nice -n 19""#))
            .args(&call.args)
            .args(filter)
            .args(["--", &format!("--test-threads={}", call.threads)])
            .args(call.skipped.iter().map(|name| format!("--skip={name}")));
        match shell::run_reading(&mut command, &self.environment, |line| outcome.read(line)) {
            Ok(true) => {}
            Ok(false) if outcome.failed > 0 => {}
            Ok(false) => outcome.fail("a test program did not finish, see above"),
            Err(error) => outcome.fail(&format!("{error:#}")),
        }
        outcome
    }

    /// The last test: the run must have left nothing behind.
    fn nothing_left(self, before: &Traces, outcomes: &[Outcome]) -> Outcome {
        let mut outcome = Outcome { name: "nothing left behind".into(), ..Outcome::default() };
        // Some processes look now and then whether their test still runs.
        let start = Instant::now();
        while !self.traces().new_since(before).is_empty() && start.elapsed() < Duration::from_secs(5) {
            std::thread::sleep(Duration::from_millis(100)); // there is no notification of the end of another's children
        }
        for trace in self.traces().new_since(before) {
            outcome.failures.push(format!("left behind: {trace}"));
        }
        let _ = std::fs::remove_file(&self.not_run);
        // The directories of failed tests are kept for analysis.
        if outcomes.iter().all(|outcome| outcome.failed == 0) {
            for entry in std::fs::read_dir(&self.temp).into_iter().flatten().flatten() {
                outcome.failures.push(format!("left behind: file {}", entry.path().display()));
            }
        } else {
            println!("the failed tests' files are kept in {}", self.temp.display());
        }
        if outcome.failures.is_empty() {
            let _ = std::fs::remove_dir(&self.temp);
            outcome.passed = 1;
        } else {
            outcome.failed = 1;
        }
        outcome
    }
}

impl Outcome {
    fn add(&mut self, call: Outcome) {
        self.passed += call.passed;
        self.failed += call.failed;
        self.failures.extend(call.failures);
    }

    fn fail(&mut self, why: &str) {
        self.failed += 1;
        self.failures.push(why.to_owned());
    }

    /// Counts a skipped test. `line` names the missing facility; `missing` lists those that a package provides.
    fn count_not_run(&mut self, line: &str, missing: &[(&str, &str)]) {
        self.passed = self.passed.saturating_sub(1); // libtest knows only passed and failed
        match missing.iter().find(|(facility, _)| line.ends_with(&format!(" {facility}"))) {
            None => self.not_run.push(line.to_owned()),
            Some((_, package)) => {
                self.not_run.push(format!("{line}: package {package} is not installed"));
                self.uninstalled += 1;
            }
        }
    }

    /// Reads one line of libtest's output.
    fn read(&mut self, line: &str) {
        if let Some(name) = line.strip_prefix("test ").and_then(|rest| rest.strip_suffix(" ... FAILED")) {
            self.failures.push(name.to_owned());
        }
        if let Some(counts) = line.strip_prefix("test result: ") {
            let mut words = counts.split_whitespace().collect::<Vec<_>>();
            words.retain(|word| !word.is_empty());
            for pair in words.windows(2) {
                let Ok(count) = pair[0].parse::<usize>() else { continue };
                match pair[1] {
                    "passed;" => self.passed += count,
                    "failed;" => self.failed += count,
                    "ignored;" if count > 0 => self.fail(&format!("{count} tests are marked `ignore`: nobody would know if they failed")),
                    _ => {}
                }
            }
        }
    }
}

fn report(options: &Options, outcomes: &[Outcome]) -> Result<()> {
    println!("\n{:<30} {:>7} {:>7} {:>8} {:>8}", "tier", "passed", "failed", "not run", "seconds");
    for outcome in outcomes {
        let (name, seconds) = (&outcome.name, outcome.seconds);
        println!("{name:<30} {:>7} {:>7} {:>8} {seconds:>8.1}", outcome.passed, outcome.failed, outcome.not_run.len());
    }
    for outcome in outcomes {
        for not_run in &outcome.not_run {
            println!("not run: {not_run}");
        }
        for failure in &outcome.failures {
            println!("failed: {}: {failure}", outcome.name);
        }
    }
    let passed: usize = outcomes.iter().map(|outcome| outcome.passed).sum();
    let failed: usize = outcomes.iter().map(|outcome| outcome.failed).sum();
    let (seed, full) = (options.seed, if options.full { " --full" } else { "" });
    println!("seed={seed} (again with: cargo xtask test{full} --seed {seed})");
    let uninstalled: usize = outcomes.iter().map(|outcome| outcome.uninstalled).sum();
    let away =
        if uninstalled > 0 { format!(", {uninstalled} not run because the packages named above are missing") } else { String::new() };
    println!("{passed} passed, {failed} failed{away}");
    // The line above must be the last one, so no error is printed after it.
    if failed + uninstalled > 0 {
        std::process::exit(1);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_and_names_are_read_from_what_libtest_prints() {
        let mut outcome = Outcome::default();
        for line in [
            "test a::b ... ok",
            "test a::c ... FAILED",
            "test result: FAILED. 1 passed; 1 failed; 0 ignored; 0 measured; 7 filtered out; finished in 0.00s",
            "test result: ok. 12 passed; 0 failed; 0 ignored; 0 measured; 0 filtered out; finished in 1.25s",
        ] {
            outcome.read(line);
        }
        assert_eq!((outcome.passed, outcome.failed), (13, 1));
        assert_eq!(outcome.failures, ["a::c"]);
    }

    #[test]
    fn every_test_program_belongs_to_a_tier() {
        let programs = programs(&crate::root()).expect("the workspace");
        for name in SIMULATE.iter().chain(&START_CLUSTERS) {
            assert!(programs.iter().any(|program| program == name), "{name} is among {programs:?}");
        }
        let [units, ..] = tiers(&BTreeSet::new()).expect("tiers");
        for name in ["suite", "properties"] {
            assert!(units.calls[0].args.windows(2).any(|pair| pair == ["--test", name]), "{name} is in {:?}", units.calls[0].args);
        }
    }

    #[test]
    fn an_ignored_test_counts_as_failed() {
        let mut outcome = Outcome::default();
        outcome.read("test result: ok. 1 passed; 0 failed; 2 ignored; 0 measured; 0 filtered out; finished in 0.00s");
        assert_eq!((outcome.passed, outcome.failed), (1, 1));
    }

    #[test]
    fn a_missing_package_is_distinguished_from_a_feature_that_the_host_denies() {
        let mut outcome = Outcome { passed: 3, ..Outcome::default() };
        outcome.count_not_run("syncs: this host lacks ptrace", &[("ptrace", "strace")]);
        outcome.count_not_run("mounts: this host lacks mount", &[("ptrace", "strace")]);
        assert_eq!((outcome.passed, outcome.uninstalled), (1, 1));
        assert_eq!(outcome.not_run, ["syncs: this host lacks ptrace: package strace is not installed", "mounts: this host lacks mount"]);
    }

    #[test]
    fn the_command_line_is_read() {
        let options = Options::parse(&["--install", "--seed", "7", "wiped"]).expect("well-formed");
        assert_eq!((options.install, options.seed, options.filter.as_deref()), (true, 7, Some("wiped")));
        for bad in [&["--seed"][..], &["--seed", "x"], &["--bogus"], &["one", "two"]] {
            assert!(Options::parse(bad).is_err(), "{bad:?}");
        }
    }
}
