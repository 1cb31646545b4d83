//! Checks that the tests which mutants name exist. A run of the mutants tries only a few of them,
//! so it would find a renamed or moved test only by chance.

use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use super::{Catcher, all};

/// A test, and the program that contains it.
struct Test<'a> {
    /// The name of the library or test target.
    program: &'a str,
    name: &'a str,
}

/// Fails if a mutant names a test that does not exist. `cargo_test` is the `cargo test` command
/// that has built all tests, without a `--`.
pub(crate) fn check(mut cargo_test: Command) -> Result<()> {
    // Cargo names each program on standard error, before that lists its tests on standard output.
    let (mut reader, writer) = std::io::pipe()?;
    cargo_test.args(["--tests", "--color=never", "--", "--list"]);
    let mut child = cargo_test.stdout(writer.try_clone()?).stderr(writer).spawn()?;
    drop(cargo_test);
    let mut listing = String::new();
    reader.read_to_string(&mut listing).context("cannot read the list of tests")?;
    ensure!(child.wait()?.success(), "cannot list the tests:\n{listing}");

    let tests = parse(&listing);
    let mut stale = Vec::new();
    for mutant in all()? {
        for catcher in &mutant.catchers {
            if !tests.iter().any(|test| catcher.selects(test)) {
                let command = format!("cargo {} {}", catcher.program.join(" "), catcher.filter);
                stale.push(format!("mutant {}: `{command}` runs no test", mutant.name));
            }
        }
    }
    ensure!(stale.is_empty(), "{}", stale.join("\n"));
    Ok(())
}

/// Returns the tests in the output of `cargo test -- --list`.
fn parse(listing: &str) -> Vec<Test<'_>> {
    let mut program = "";
    let mut tests = Vec::new();
    for line in listing.lines() {
        if let Some(name) = line.strip_suffix(": test") {
            tests.push(Test { program, name });
        } else if let Some(running) = line.trim_start().strip_circumfix("Running ", ")")
            && let Some(file) = Path::new(running).file_name().and_then(|file| file.to_str())
        {
            program = file.rsplit_once('-').map_or(file, |(name, _hash)| name);
        }
    }
    tests
}

impl Catcher {
    fn selects(&self, test: &Test<'_>) -> bool {
        let words = Vec::from_iter(self.program.iter().map(String::as_str));
        let is_in_program = match words[..] {
            [.., "--test", target] => test.program == target,
            [.., "-p", package, "--lib"] => test.program == package.trim_start_matches("kvraft-"),
            _ => true,
        };
        is_in_program && test.name.contains(&self.filter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_test_that_was_renamed_or_has_moved_to_another_program_is_not_found() {
        let tests = parse(
            "     Running unittests src/lib.rs (target/debug/out/wire-0f)\n\
             frames::are_cut: test\n\n1 test, 0 benchmarks\n\
             \x20    Running tests/log/main.rs (target/debug/out/log-a1)\n\
             torn::tails_go: test\n",
        );
        for (arguments, is_found) in [
            ("-p kvraft-wire --lib are_cut", true),
            ("--workspace --test log torn::", true),
            ("--workspace --lib are_cut", true),
            ("-p kvraft-wire --lib are_split", false),
            ("-p kvraft-health --lib are_cut", false),
            ("--workspace --test log are_cut", false),
        ] {
            let catcher = Catcher::try_from(format!("unit: cargo test {arguments}")).unwrap();
            assert_eq!(tests.iter().any(|test| catcher.selects(test)), is_found, "{arguments}");
        }
    }
}
