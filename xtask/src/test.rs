//! Runs a tier of tests with one seed. Then it lists the skipped tests, the repeated runs and the
//! tests that hung, and checks that nothing is left behind.

pub(crate) mod watchdog; // ends tests that hang

use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use test_support::{effort, host};

use crate::leftovers::Leftovers;
use crate::{cargo, mutants, root, shell, target_dir, workspace};

pub(crate) fn run(
    install: bool,
    full: bool,
    seed: u64,
    timeout: Duration,
    args: &[String],
) -> Result<()> {
    if install {
        shell::install(host::missing_packages())?;
        crate::containers::install_compose()?;
        crate::containers::install_rclone()?;
        crate::python::install_environment()?;
    }
    let name = format!("kvraft-run-{}", std::process::id());
    let temp = workspace::temp_dir(&name)?;
    let notes_file = temp.join("notes");
    std::fs::write(&notes_file, "")
        .with_context(|| format!("cannot write {}", notes_file.display()))?;

    let mut command = cargo_test(full, args);
    command.envs(["KVRAFT_SEED", "PROPTEST_RNG_SEED"].map(|name| (name, seed.to_string())));
    command.env("KVRAFT_RUN", &name).env("TMPDIR", &temp).env(host::NOTES, &notes_file);
    let marker = format!("KVRAFT_RUN={name}");
    let leftovers = || Leftovers::take(&root(), &target_dir(), &temp, &marker);
    let before = leftovers();
    let outcome = watchdog::run(&mut command, &marker, timeout)?;

    let notes = std::fs::read_to_string(&notes_file)?;
    println!(
        "\nsummary of `cargo xtask test{} --seed {seed}`:\n{notes}",
        if full { " --full" } else { "" }
    );
    if outcome.left_out > 0 {
        println!(
            "{} heavy tests were left out: `cargo xtask test --full` runs them",
            outcome.left_out
        );
    }
    for name in &outcome.hung {
        println!("FAILED: {name} hung (if it is only slow, raise --timeout)");
    }
    if !outcome.hung.is_empty() {
        println!("a killed program cannot report on its other tests: repeat with `-- --skip NAME`");
    }
    ensure!(
        outcome.has_passed,
        "cargo test failed, see above; the files of failed tests are kept in {}",
        temp.display()
    );
    // Give processes time to exit: some only poll whether their test still runs, and nothing
    // notifies us of their exit.
    let start = Instant::now();
    while !leftovers().new_since(&before).is_empty() && start.elapsed() < Duration::from_secs(30) {
        std::thread::sleep(Duration::from_millis(100));
    }
    let left = leftovers().new_since(&before);
    ensure!(left.is_empty(), "the tests have left behind:\n{}", left.join("\n"));
    std::fs::remove_dir_all(&temp)?;
    if args.is_empty() {
        mutants::filters::check(cargo_test_of_tier(full))?;
    }
    let skips = if install { Skips::Fail } else { Skips::Allowed };
    println!("{}", verdict(&notes, skips)?);
    Ok(())
}

/// Returns the `cargo test` command for the quick tests, or for all tests if `full`. `args` are for
/// Cargo, and after a `--` for the tests.
fn cargo_test(full: bool, args: &[String]) -> Command {
    let mut command = cargo_test_of_tier(full);
    command.arg("--no-fail-fast").args(args);
    if !args.iter().any(|arg| arg == "--") {
        command.arg("--");
    }
    if full && !args.iter().any(|arg| arg == "--ignored" || arg == "--include-ignored") {
        command.arg("--include-ignored");
    }
    // Even with `--quiet`, the watchdog needs the names of the tests.
    if !args.iter().any(|arg| arg.starts_with("--format")) {
        command.arg("--format=pretty");
    }
    command
}

/// Returns `cargo test` with the build of the quick tier, or of the full one.
fn cargo_test_of_tier(full: bool) -> Command {
    let mut command = cargo();
    command.arg("test").env_remove(effort::FULL);
    if full {
        command.arg("--profile=full").env(effort::FULL, "1");
    }
    command
}

/// Whether a skipped test fails the run.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Skips {
    Allowed,
    Fail,
}

/// Returns the summary line of a run in which no test has failed, or an error if `notes` lists
/// skipped tests and `skips` forbids that.
fn verdict(notes: &str, skips: Skips) -> Result<String> {
    let skipped = notes.lines().filter(|line| line.starts_with(host::SKIPPED)).count();
    ensure!(
        skips == Skips::Allowed || skipped == 0,
        "{skipped} skipped, and with --install a skip is a failure"
    );
    let hint = if skipped > 0 { " (to run them, as root: cargo xtask test --install)" } else { "" };
    Ok(format!(
        "no test failed, nothing left behind, {} runs repeated, {skipped} tests skipped{hint}",
        notes.lines().count() - skipped
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_full_test_run_is_optimised_and_includes_ignored_tests_and_all_seeds() {
        for full in [false, true] {
            let command = format!("{:?}", cargo_test(full, &[]));
            for word in ["--profile=full", "--include-ignored", "KVRAFT_FULL=\"1\""] {
                assert_eq!(command.contains(word), full, "{command}");
            }
        }
    }

    #[test]
    fn a_run_that_forbids_skips_fails_on_a_skipped_test_but_not_on_a_retried_one() {
        let both = "skipped: a: needs curl\nrepeated: b: inconclusive\nrepeated: b: inconclusive\n";
        assert!(
            verdict(both, Skips::Allowed).unwrap().contains("2 runs repeated, 1 tests skipped")
        );
        assert!(verdict(both, Skips::Fail).is_err());
        assert!(verdict("repeated: b: inconclusive\n", Skips::Fail).is_ok());
    }
}
