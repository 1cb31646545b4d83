//! Mutants: edits of the sources that break one rule each. The tests that a mutant names must
//! detect it: a check that cannot fail proves nothing. `tests/mutants/` has one file per crate, and
//! docs/testing/mutants.md describes the format.
//!
//! The work is done in one or two copies of the sources under `target/mutants/`, so that the tree
//! itself is never changed. One copy takes the mutants from the front, the other from the back, so
//! that each builds about half of the crates. First the tests must pass there without a mutant:
//! otherwise their failure would prove nothing. Every run uses new random seeds, so no seed is
//! chosen for a mutant.
//!
//! If a test is skipped because this host lacks a facility (for example `ptrace`), its mutant is
//! counted separately.

pub(crate) mod filters; // whether the named tests exist

use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Mutex;
use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use test_support::{effort, host};

use crate::workspace::temp_dir;

/// The Cargo option for the optimised profile of `cargo xtask test --full`. Mutants are tested that
/// way, because some show only in one of many random seeds.
const PROFILE: &str = "--profile=full";
const KINDS: [&str; 6] = ["script", "unit", "property", "exhaustive", "simulation", "real"];
/// The kinds of tests that use random seeds.
const SEEDED_KINDS: [&str; 3] = ["property", "simulation", "real"];
/// The number of runs with new seeds before a mutant counts as a survivor: the hardest mutant is
/// detected by one random seed in 35, and each run tries 150.
const ATTEMPTS_MAX: u64 = 3;
/// The distance between the first seeds of two test runs against the same mutant. It is more than
/// any test uses, so their seeds do not overlap.
const SEEDS_BETWEEN_ATTEMPTS: u64 = 100_000;
/// The time limit of a build, in seconds. The first one builds everything.
const BUILD_S_MAX: u32 = 900;
/// The time limit for the tests of one mutant, in seconds. A mutant names the cheapest tests that
/// detect it, so they are quick.
const TEST_S_MAX: u32 = 600;
/// The time limit for running all needed tests of one test program without a mutant, in seconds.
const BASELINE_S_MAX: u32 = 1800;
/// The number of mutants from which two copies of the sources work in parallel. Fewer mutants do
/// not pay for the first build of a second copy.
const MUTANTS_FOR_TWO_COPIES: usize = 40;
/// The exit code of `cargo test` when a test fails.
const EXIT_TEST_FAILED: i32 = 101;
/// The exit code of `timeout` when the time limit has passed.
const EXIT_TIMED_OUT: i32 = 124;
/// The exit code of `timeout` when its command was killed with SIGKILL.
const EXIT_KILLED: i32 = 137;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MutantsFile {
    mutant: Vec<Mutant>,
}

#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Mutant {
    name: String,
    rule: String,
    #[serde(rename = "tests")]
    catchers: Vec<Catcher>,
    #[serde(rename = "edit")]
    edits: Vec<Edit>,
}

/// A replacement of a text that occurs exactly once in a source file.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct Edit {
    file: String,
    find: String,
    replace: String,
}

/// A test that must detect a mutant.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
#[serde(try_from = "String")]
struct Catcher {
    kind: String,
    /// The arguments of `cargo` before the names of tests; they select one test program.
    program: Vec<String>,
    /// The substring that selects the tests by name.
    filter: String,
}

/// The result of running a test against a mutant.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Verdict {
    CaughtBy(String),
    /// The test was skipped, because this host lacks the named facility.
    Skipped(String),
    /// The mutant was not caught, for this reason.
    NotCaught(String),
}

/// The verdict of one test on a mutant, with the last seed that was tried and the time taken.
#[derive(Clone)]
struct Trial {
    verdict: Verdict,
    seed: u64,
    seconds: f64,
}

pub(crate) fn run(seed: u64, count: Option<u64>, names: &[String]) -> Result<()> {
    let start = Instant::now();
    let mut mutants = chosen(all()?, names)?;
    if let Some(count) = count {
        ensure!(count > 0, "--count 0 would try nothing");
        // Take consecutive mutants: they mostly need the same test programs, so few are built.
        let first = usize::try_from(seed)? % mutants.len();
        mutants.rotate_left(first);
        mutants.truncate(usize::try_from(count)?);
    }
    let mutants_dir = MutantsDir::lock()?;
    let copies = if mutants.len() < MUTANTS_FOR_TWO_COPIES { 1 } else { 2 };
    let sandboxes = (0..copies)
        .map(|number| Sandbox::prepare(&mutants_dir, number, seed, &mutants))
        .collect::<Result<Vec<Sandbox>>>()?;
    println!(
        "{:<52} | {:<10} | {:<72} | {:<10} | {:>7}",
        "mutant", "kind", "caught by", "seed", "seconds"
    );
    let todo = Mutex::new(VecDeque::from_iter(&mutants));
    let tally: Mutex<Tally> = Mutex::new(Tally::default());
    std::thread::scope(|scope| {
        for (number, mut sandbox) in sandboxes.into_iter().enumerate() {
            let todo = &todo;
            let tally = &tally;
            scope.spawn(move || {
                loop {
                    let next = |todo: &mut VecDeque<_>| {
                        if number == 0 { todo.pop_front() } else { todo.pop_back() }
                    };
                    let Some(mutant) = next(&mut todo.lock().expect("no panic")) else { break };
                    let verdicts = sandbox.judge(mutant);
                    tally.lock().expect("no panic").count(seed, mutant, verdicts);
                }
            });
        }
    });
    let Tally { mut failed, caught, skipped } = tally.into_inner().expect("no panic");
    failed.sort_unstable();
    for failure in &failed {
        println!("failed: {failure}");
    }
    println!(
        "{} mutants, {caught} caught, {} not, {skipped} skipped, {} s",
        mutants.len(),
        failed.len(),
        start.elapsed().as_secs()
    );
    ensure!(failed.is_empty(), "{} mutants were not caught", failed.len());
    Ok(())
}

/// Applies the named mutants to the working tree, and leaves them there. Fails if a name is unknown
/// or an edit no longer applies.
pub(crate) fn apply(names: &[String]) -> Result<()> {
    chosen(all()?, names)?.iter().try_for_each(|mutant| mutant.apply(&crate::root()))
}

/// Checks that the text that each mutant replaces is still in the sources. A mutation test run
/// might find a stale mutant only after half an hour, or not select it at all.
pub(crate) fn check() -> Result<()> {
    let errors = all()?.into_iter().filter_map(|mutant| mutant.edited_files(&crate::root()).err());
    let errors: Vec<String> = errors.map(|error| format!("{error:#}")).collect();
    ensure!(errors.is_empty(), "{}", errors.join("\n"));
    Ok(())
}

/// The results of all mutants.
#[derive(Default)]
struct Tally {
    failed: Vec<String>,
    caught: usize,
    /// The number of mutants whose tests cannot run on this host.
    skipped: usize,
}

impl Tally {
    /// Adds the results of a mutant to the tally, and prints a line for each of its tests.
    fn count(&mut self, seed: u64, mutant: &Mutant, verdicts: Vec<Trial>) {
        let mut wrongs = Vec::new();
        let mut caught = 0;
        let mut lines = String::new();
        for (catcher, Trial { verdict, seed: last_seed, seconds }) in
            mutant.catchers.iter().zip(verdicts)
        {
            let seed = if SEEDED_KINDS.contains(&catcher.kind.as_str()) {
                last_seed.to_string()
            } else {
                "-".to_owned()
            };
            let shown = match &verdict {
                Verdict::CaughtBy(test) => test.clone(),
                Verdict::Skipped(why) => format!("skipped: {why}"),
                Verdict::NotCaught(why) => {
                    format!("NOT CAUGHT: {}", why.lines().next().unwrap_or_default())
                }
            };
            lines += &format!(
                "{:<52} | {:<10} | {shown:<72} | {seed:<10} | {seconds:>7.1}\n",
                mutant.name, catcher.kind
            );
            match verdict {
                Verdict::CaughtBy(_) => caught += 1,
                Verdict::Skipped(_) => {}
                Verdict::NotCaught(why) => {
                    wrongs.push(format!("{} ({}): {why}", mutant.name, catcher.kind))
                }
            }
        }
        print!("{lines}"); // in one call, because the other copy prints too
        match (wrongs.is_empty(), caught) {
            (true, 0) => self.skipped += 1,
            (true, _) => self.caught += 1,
            (false, _) => {
                let again =
                    format!("again with: cargo xtask mutants --seed {seed} {}", mutant.name);
                self.failed.push(format!("{}\n  {again}", wrongs.join("\n  ")));
            }
        }
    }
}

/// Reads all mutants from `tests/mutants`, in the order of their numbers.
fn all() -> Result<Vec<Mutant>> {
    let dir = crate::root().join("tests/mutants");
    let mut mutants = Vec::new();
    for entry in
        std::fs::read_dir(&dir).with_context(|| format!("cannot list {}", dir.display()))?
    {
        let path = entry?.path();
        if path.extension().is_some_and(|extension| extension == "toml") {
            let text = std::fs::read_to_string(&path)?;
            mutants.extend(parse(&text).with_context(|| path.display().to_string())?);
        }
    }
    mutants.sort_unstable_by(|a, b| a.name.cmp(&b.name));
    Ok(mutants)
}

/// Returns the mutants whose names contain one of `names`; all, if there are no names.
fn chosen(mutants: Vec<Mutant>, names: &[String]) -> Result<Vec<Mutant>> {
    for name in names {
        ensure!(
            mutants.iter().any(|mutant| mutant.name.contains(name)),
            "no mutant's name contains {name}"
        );
    }
    let is_chosen =
        |mutant: &Mutant| names.is_empty() || names.iter().any(|name| mutant.name.contains(name));
    let mutants: Vec<Mutant> = mutants.into_iter().filter(is_chosen).collect();
    ensure!(!mutants.is_empty(), "there are no mutants: nothing was tried");
    Ok(mutants)
}

fn parse(text: &str) -> Result<Vec<Mutant>> {
    let mutants = toml::from_str::<MutantsFile>(text)?.mutant;
    for Mutant { name, rule, catchers, edits } in &mutants {
        let (number, rest) = name.split_once('-').unwrap_or(("", name));
        let is_number = number.len() == 3 && number.bytes().all(|byte| byte.is_ascii_digit());
        ensure!(is_number && !rest.is_empty(), "{name}: not NNN-name");
        ensure!(
            !rule.is_empty() && !catchers.is_empty() && !edits.is_empty(),
            "{name}: it needs a rule, a test and an edit"
        );
        for Edit { file, find, replace } in edits {
            ensure!(find != replace, "{name}: an edit changes nothing");
            // A mutant must not change the tests that have to detect it.
            let is_test = file.contains("tests/") || file.ends_with("tests.rs");
            ensure!(!is_test, "{name}: it changes tests");
        }
    }
    Ok(mutants)
}

impl Mutant {
    fn apply(&self, root: &Path) -> Result<()> {
        for (path, text) in self.edited_files(root)? {
            std::fs::write(path, text)?;
        }
        Ok(())
    }

    /// Returns the files under `root` that the mutant changes, with their new contents.
    fn edited_files(&self, root: &Path) -> Result<BTreeMap<PathBuf, String>> {
        let mut files = BTreeMap::new();
        for edit in &self.edits {
            let path = root.join(&edit.file);
            let stale = || format!("mutant {} no longer applies to {}", self.name, edit.file);
            let text = files.remove(&path).map_or_else(|| std::fs::read_to_string(&path), Ok);
            files.insert(path, edit.apply(&text.with_context(stale)?).with_context(stale)?);
        }
        Ok(files)
    }
}

impl Edit {
    fn apply(&self, text: &str) -> Result<String> {
        let count = text.matches(&self.find).count();
        ensure!(count == 1, "`{}` occurs {count} times", self.find);
        Ok(text.replace(&self.find, &self.replace))
    }
}

impl TryFrom<String> for Catcher {
    type Error = anyhow::Error;

    fn try_from(text: String) -> Result<Catcher> {
        let (kind, test) = text.split_once(": ").context("a test is `KIND: COMMAND`")?;
        ensure!(KINDS.contains(&kind), "no such kind: {kind}");
        let words: Vec<String> = test.split_whitespace().map(str::to_owned).collect();
        let is_program = words.len() > 3
            && words[..2] == ["cargo", "test"]
            && words[words.len() - 2] != "-p"
            && words[words.len() - 2] != "--test";
        ensure!(is_program, "its test is not `cargo test PROGRAM NAME`: {test}");
        let [program @ .., filter] = &words[1..] else { unreachable!("more than three words") };
        Ok(Catcher { kind: kind.to_owned(), program: program.to_vec(), filter: filter.clone() })
    }
}

/// The locked directory `target/mutants`, which holds the copies of the sources.
struct MutantsDir {
    dir: PathBuf,
    /// A file lock that keeps a second run from changing the same copies.
    _lock: File,
}

impl MutantsDir {
    fn lock() -> Result<MutantsDir> {
        let dir = crate::target_dir().join("mutants");
        std::fs::create_dir_all(&dir)
            .with_context(|| format!("cannot create {}", dir.display()))?;
        let lock = File::create(dir.join("lock"))?;
        lock.try_lock().with_context(|| format!("another run works in {}", dir.display()))?;
        Ok(MutantsDir { dir, _lock: lock })
    }
}

/// A copy of the sources with its own build directory.
struct Sandbox {
    dir: PathBuf,
    seed: u64,
    tmp: PathBuf,
    /// The name filters of all tests that the mutants need, by test program.
    filters: BTreeMap<Vec<String>, Vec<String>>,
    /// The output of each test program that has been run without a mutant.
    baselines: BTreeMap<Vec<String>, Result<CommandOutput, String>>,
}

/// The exit code and output of a command.
#[derive(Clone, PartialEq, Eq, Debug)]
struct CommandOutput {
    /// The exit code, or `None` if a signal killed the command.
    code: Option<i32>,
    stdout: String,
    stderr: String,
}

impl Sandbox {
    fn prepare(
        mutants_dir: &MutantsDir,
        number: usize,
        seed: u64,
        mutants: &[Mutant],
    ) -> Result<Sandbox> {
        let mut filters: BTreeMap<Vec<String>, Vec<String>> = BTreeMap::new();
        for Catcher { program, filter, .. } in mutants.iter().flat_map(|mutant| &mutant.catchers) {
            filters.entry(program.clone()).or_default().push(filter.clone());
        }
        let dir = mutants_dir.dir.join(number.to_string());
        let tmp = temp_dir(&format!("kvraft-mutants-{}-{number}", std::process::id()))?;
        let sandbox = Sandbox { dir, seed, tmp, filters, baselines: BTreeMap::new() };
        let _ = std::fs::remove_dir_all(sandbox.tree()); // the rest of an interrupted run
        let list = ["ls-files", "-z", "--cached", "--others", "--exclude-standard"];
        let output = Command::new("git")
            .args(list)
            .current_dir(crate::root())
            .output()
            .context("cannot run git")?;
        ensure!(
            output.status.success(),
            "git ls-files: {}",
            String::from_utf8_lossy(&output.stderr)
        );
        for path in String::from_utf8(output.stdout)?.split_terminator('\0') {
            let from = crate::root().join(path);
            let to = sandbox.tree().join(path);
            // A file that was deleted and not committed is still listed.
            if from.is_file() {
                std::fs::create_dir_all(to.parent().unwrap_or(&to))?;
                std::fs::copy(&from, &to).with_context(|| format!("cannot copy {path}"))?;
            }
        }
        Ok(sandbox)
    }

    fn tree(&self) -> PathBuf {
        self.dir.join("tree")
    }

    /// Runs each test of a mutant with the mutant applied, and returns their results.
    fn judge(&mut self, mutant: &Mutant) -> Vec<Trial> {
        let baseline_error: Vec<Option<String>> =
            mutant.catchers.iter().map(|catcher| self.baseline_error(catcher).err()).collect();
        let mut verdicts = Vec::new();
        let applied = self.with_mutant(mutant, |sandbox| {
            for (catcher, baseline_error) in mutant.catchers.iter().zip(&baseline_error) {
                let begun = Instant::now();
                let (verdict, seed) = match baseline_error {
                    Some(why) => (
                        Verdict::NotCaught(format!("its test fails without it: {why}")),
                        sandbox.seed,
                    ),
                    None => sandbox.try_seeds(catcher),
                };
                verdicts.push(Trial { verdict, seed, seconds: begun.elapsed().as_secs_f64() });
            }
        });
        if let Err(error) = applied {
            let verdict = Verdict::NotCaught(format!("{error:#}"));
            verdicts =
                vec![Trial { verdict, seed: self.seed, seconds: 0.0 }; mutant.catchers.len()];
        }
        verdicts
    }

    /// Runs a test on the applied mutant, with new seeds as long as the mutant survives. Returns
    /// the last seed too.
    fn try_seeds(&self, catcher: &Catcher) -> (Verdict, u64) {
        let attempts = if SEEDED_KINDS.contains(&catcher.kind.as_str()) { ATTEMPTS_MAX } else { 1 };
        let mut verdict = Verdict::NotCaught("it was not tried".to_owned());
        let mut seed = self.seed;
        for attempt in 0..attempts {
            seed = self.seed + attempt * SEEDS_BETWEEN_ATTEMPTS;
            let ran = self.test(&catcher.program, [&catcher.filter], seed, TEST_S_MAX);
            let survives = ran.as_ref().is_ok_and(|ran| ran.code == Some(0));
            verdict = ran
                .map_or_else(|error| Verdict::NotCaught(format!("{error:#}")), |ran| judge(&ran));
            if !survives || matches!(verdict, Verdict::Skipped(_)) {
                break;
            }
        }
        (verdict, seed)
    }

    /// Checks that the tests pass without a mutant. All needed tests of a program run at once.
    fn baseline_error(&mut self, catcher: &Catcher) -> Result<(), String> {
        let ran = match self.baselines.get(&catcher.program) {
            Some(known) => known,
            None => {
                let ran = self.test(
                    &catcher.program,
                    &self.filters[&catcher.program],
                    self.seed,
                    BASELINE_S_MAX,
                );
                let ran = ran.map_err(|error| format!("{error:#}"));
                self.baselines.entry(catcher.program.clone()).or_insert(ran)
            }
        };
        check_baseline(ran.as_ref().map_err(Clone::clone)?, &catcher.filter)
            .map_err(|error| format!("{error:#}"))
    }

    /// Applies a mutant, runs `act`, and reverts it.
    fn with_mutant(&self, mutant: &Mutant, mut act: impl FnMut(&Sandbox)) -> Result<()> {
        let mut originals = Vec::new();
        for path in mutant.edited_files(&self.tree())?.into_keys() {
            originals.push((std::fs::read(&path)?, path));
        }
        let done = mutant.apply(&self.tree());
        if done.is_ok() {
            act(self);
        }
        // Writing gives the files a new modification time, so cargo does not reuse the mutant's
        // build.
        for (original, path) in originals {
            std::fs::write(path, original)?;
        }
        done
    }

    /// Builds a test program, and runs its tests that match `filters`. Fails if it does not
    /// compile.
    fn test<'a>(
        &self,
        program: &[String],
        filters: impl IntoIterator<Item = &'a String>,
        seed: u64,
        seconds_max: u32,
    ) -> Result<CommandOutput> {
        // These tests build the programs that they start, and a failure of that build must not
        // count as a catch.
        let started: &[&str] = match program.last().map(String::as_str) {
            Some("system" | "gateway") => &["--bin=kvnode", "--bin=kvcli"],
            Some("real") => &["--bin=kvnode", "--bin=kvcli", "--bin=kvetcd", "--bin=chaos"],
            _ => &[],
        };
        let program = &[program, &[PROFILE.to_owned()]].concat()[..];
        let mut builds = vec![[program, &["--no-run".to_owned()]].concat()];
        if !started.is_empty() {
            builds.push(
                ["build", "--workspace", PROFILE]
                    .iter()
                    .chain(started)
                    .map(|word| word.to_string())
                    .collect(),
            );
        }
        for build in builds {
            let built = self.cargo(BUILD_S_MAX, &build, seed)?;
            if built.code != Some(0) {
                let errors: Vec<&str> =
                    built.stderr.lines().filter(|line| line.starts_with("error")).take(3).collect();
                bail!("it does not compile ({:?}): {}", built.code, errors.join("; "));
            }
        }
        let filters: Vec<String> = filters.into_iter().cloned().collect();
        self.cargo(
            seconds_max,
            &[program, &["--".to_owned(), "--include-ignored".to_owned()], &filters].concat(),
            seed,
        )
    }

    fn cargo(&self, seconds_max: u32, args: &[String], seed: u64) -> Result<CommandOutput> {
        let cargo = crate::cargo();
        // `timeout` also ends the programs of the tests, which are not our children.
        let mut command = Command::new("timeout");
        command
            .arg("--kill-after=5")
            .arg(seconds_max.to_string())
            .arg(cargo.get_program())
            .args(args)
            .current_dir(self.tree());
        for (name, value) in cargo.get_envs() {
            match value {
                Some(value) => command.env(name, value),
                None => command.env_remove(name),
            };
        }
        command
            .env("CARGO_TARGET_DIR", self.dir.join("build"))
            .env("TMPDIR", &self.tmp)
            .env("RUST_BACKTRACE", "0");
        command.env("CARGO_INCREMENTAL", "1").env(effort::FULL, "1");
        for name in ["KVRAFT_SEED", "PROPTEST_RNG_SEED"] {
            command.env(name, seed.to_string());
        }
        // Tests of real processes must build their programs from the copy.
        command.env_remove("KVRAFT_BIN_DIR");
        let output = command.output().context("cannot run timeout")?;
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Ok(CommandOutput {
            code: output.status.code(),
            stdout: text(&output.stdout),
            stderr: text(&output.stderr),
        })
    }
}

impl Drop for Sandbox {
    /// Removes the copied sources and the temporary files. The build directory is kept: it saves
    /// most of the time of the next run.
    fn drop(&mut self) {
        for dir in [&self.tree(), &self.tmp] {
            let _ = std::fs::remove_dir_all(dir);
        }
    }
}

/// Returns the names of the passed and of the failed tests in the output of `cargo test`.
fn results(stdout: &str) -> (Vec<String>, Vec<String>) {
    let of = |line: &str, ending: &str| Some(line.strip_circumfix("test ", ending)?.to_owned());
    let passed = stdout.lines().filter_map(|line| of(line, " ... ok")).collect();
    (passed, stdout.lines().filter_map(|line| of(line, " ... FAILED")).collect())
}

/// Returns the reason if the tests timed out or were killed.
fn unfinished(ran: &CommandOutput) -> Option<String> {
    match ran.code {
        Some(EXIT_TIMED_OUT | EXIT_KILLED) => {
            Some("not finished within the time limit: no test has failed".to_owned())
        }
        None => Some("a signal ended the tests".to_owned()),
        Some(_) => None,
    }
}

/// Returns the message of the first test that was skipped because this host lacks a facility.
fn missing_facility(stdout: &str) -> Option<String> {
    stdout.lines().find_map(|line| Some(line.split_once(host::SKIPPED)?.1.to_owned()))
}

/// Decides whether a test run has caught its mutant. Only the failure of a named test counts.
fn judge(ran: &CommandOutput) -> Verdict {
    let (passed, failed) = results(&ran.stdout);
    if let Some(why) = unfinished(ran) {
        return Verdict::NotCaught(why);
    }
    if let (Some(0), Some(what)) = (ran.code, missing_facility(&ran.stdout)) {
        return Verdict::Skipped(what);
    }
    match (ran.code, failed.as_slice()) {
        (Some(EXIT_TEST_FAILED), [first]) => Verdict::CaughtBy(first.clone()),
        (Some(EXIT_TEST_FAILED), [first, rest @ ..]) => {
            Verdict::CaughtBy(format!("{first} (and {} more)", rest.len()))
        }
        (Some(0), []) if passed.is_empty() => {
            Verdict::NotCaught("its command runs no test".to_owned())
        }
        (Some(0), []) => Verdict::NotCaught(format!("it survives: {} tests passed", passed.len())),
        (code, _) => {
            let last = ran.stderr.lines().rev().find(|line| !line.is_empty()).unwrap_or_default();
            Verdict::NotCaught(format!("no test says so by name (code {code:?}): {last}"))
        }
    }
}

/// Checks a run without a mutant: at least one test must match `filter`, and all that do must pass.
fn check_baseline(ran: &CommandOutput, filter: &str) -> Result<()> {
    let (mut passed, mut failed) = results(&ran.stdout);
    if let Some(why) = unfinished(ran) {
        bail!(why);
    }
    ensure!(
        failed.is_empty() == (ran.code == Some(0)),
        "code {:?}, and {} tests failed",
        ran.code,
        failed.len()
    );
    passed.retain(|name| name.contains(filter));
    failed.retain(|name| name.contains(filter));
    ensure!(failed.is_empty(), "{}", failed.join(", "));
    ensure!(!passed.is_empty(), "no test of the name {filter}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const MUTANT: &str = r#"
[[mutant]]
name = "001-one"
rule = "an entry of an older term is never committed by counting"
tests = ["script: cargo test -p kvraft-raft --test suite every_story"]
[[mutant.edit]]
file = "raft/src/replication.rs"
find = 'right'
replace = 'wrong'
"#;

    fn ran(code: Option<i32>, stdout: &str) -> CommandOutput {
        CommandOutput {
            code,
            stdout: stdout.to_owned(),
            stderr: "\nerror: test failed, to rerun pass `-p kvraft-raft`\n\n".to_owned(),
        }
    }

    fn wrong(verdict: Verdict) -> String {
        match verdict {
            Verdict::CaughtBy(what) | Verdict::Skipped(what) => panic!("{what}"),
            Verdict::NotCaught(why) => why,
        }
    }

    #[test]
    fn the_test_command_of_a_mutant_is_parsed_into_kind_program_and_filter() {
        let Catcher { kind, program, filter } = &parse(MUTANT).unwrap()[0].catchers[0];
        assert_eq!(
            (kind.as_str(), program.join(" ").as_str(), filter.as_str()),
            ("script", "test -p kvraft-raft --test suite", "every_story")
        );
    }

    #[test]
    fn a_mutant_edit_applies_only_if_its_text_occurs_exactly_once() {
        let edit = &parse(MUTANT).unwrap()[0].edits[0];
        assert_eq!(edit.apply("all right here").unwrap(), "all wrong here");
        assert!(edit.apply("left").is_err());
        assert!(edit.apply("right, right").is_err());
    }

    #[test]
    fn a_mutant_definition_with_a_missing_or_invalid_field_is_refused() {
        for (from, to) in [
            ("001-one", "1-short"),
            ("001-one", "001"),
            ("rule =", "# rule ="),
            ("script:", "luck:"),
            ("script: ", ""),
            ("cargo test -p", "make"),
            ("raft/src/", "raft/tests/suite/"),
            ("tests = [", "tests = [] # "),
            ("wrong", "right"),
            (" every_story", ""),
        ] {
            assert!(parse(&MUTANT.replace(from, to)).is_err(), "{from} -> {to}");
        }
    }

    #[test]
    fn a_mutant_is_caught_only_if_the_output_names_a_failed_test() {
        let failed = "running 2 tests\ntest a::b ... ok\ntest a::c ... FAILED\n\ntest result: \
                      FAILED. 1 passed; 1 failed; 0 ignored\n";
        assert_eq!(judge(&ran(Some(101), failed)), Verdict::CaughtBy("a::c".to_owned()));
        let two = "test a ... FAILED\ntest b ... FAILED\n";
        assert_eq!(judge(&ran(Some(101), two)), Verdict::CaughtBy("a (and 1 more)".to_owned()));
        assert!(wrong(judge(&ran(Some(0), "test a::b ... ok\n"))).contains("survives"));
        assert!(wrong(judge(&ran(Some(0), "running 0 tests\n"))).contains("runs no test"));
        let away = "skipped: a: needs strace\ntest a ... ok\n";
        assert_eq!(judge(&ran(Some(0), away)), Verdict::Skipped("a: needs strace".to_owned()));
        assert_eq!(
            judge(&ran(Some(101), &format!("{away}test b ... FAILED\n"))),
            Verdict::CaughtBy("b".to_owned())
        );
        // It did not compile, or a test program was killed.
        assert!(
            wrong(judge(&ran(Some(101), "test a::b ... ok\n"))).contains("test failed, to rerun")
        );
        assert!(wrong(judge(&ran(Some(124), failed))).contains("not finished"));
        assert!(wrong(judge(&ran(None, failed))).contains("signal"));
    }

    #[test]
    fn the_test_that_a_mutant_names_must_exist_and_pass_on_unmutated_code() {
        let good = ran(Some(0), "test a ... ok\n");
        let one_bad = ran(Some(101), "test a ... ok\ntest b ... FAILED\n");
        assert!(
            check_baseline(&good, "a").is_ok() && check_baseline(&one_bad, "a").is_ok(),
            "another test's failure is another mutant's"
        );
        assert!(check_baseline(&one_bad, "b").is_err());
        assert!(check_baseline(&good, "b").is_err());
        for (code, stdout) in [
            (0, "running 0 tests\n"),
            (101, "test a ... ok\n"),
            (0, "test b ... FAILED\ntest a ... ok\n"),
            (124, "test a ... ok\n"),
        ] {
            assert!(check_baseline(&ran(Some(code), stdout), "a").is_err(), "{code} {stdout}");
        }
    }

    #[test]
    fn all_mutants_apply_and_have_unique_numbers() {
        check().unwrap();
        let mutants = all().expect("every mutant is well-formed");
        let numbers: std::collections::BTreeSet<&str> =
            mutants.iter().map(|mutant| &mutant.name[..3]).collect();
        assert_eq!(numbers.len(), mutants.len(), "a number is used twice");
        assert!(mutants.len() >= 24, "{} mutants", mutants.len());
    }

    #[test]
    fn mutants_are_selected_by_name_and_unknown_names_are_refused() {
        let mutants = parse(&[MUTANT, &MUTANT.replace("001-one", "002-two")].concat()).unwrap();
        assert_eq!(chosen(mutants.clone(), &[]).expect("all").len(), 2);
        assert_eq!(
            chosen(mutants.clone(), &["two".into()]).expect("one of them")[0].name,
            "002-two"
        );
        assert!(chosen(mutants, &["three".into()]).is_err());
        assert!(chosen(Vec::new(), &[]).is_err());
    }
}
