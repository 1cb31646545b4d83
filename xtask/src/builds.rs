//! Tests of what Cargo builds in this workspace.

use std::collections::BTreeSet;
use std::process::Command;

use crate::install::PROGRAMS;
use crate::{cargo, root, shell};

/// Returns a line for each crate that these arguments of `cargo tree` select, with its features.
fn crates_with_features(selection: &str) -> BTreeSet<String> {
    let mut tree = cargo();
    tree.args(["tree", "--prefix=none", "--format={p} with {f}"]).args(selection.split(' '));
    let output = tree.arg("--color=never").output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let lines = String::from_utf8(output.stdout).unwrap().replace(" (*)", "");
    lines.lines().map(str::to_owned).collect()
}

#[test]
fn xtask_the_demo_and_the_tests_need_each_crate_with_the_same_features() {
    let tests = crates_with_features("--workspace");
    for selection in ["--package=xtask", "--workspace --edges=no-dev"] {
        let others = crates_with_features(selection);
        let names = others.difference(&tests).filter_map(|line| line.split_once(" with "));
        let wanted: Vec<&String> = names
            .flat_map(|(name, _)| tests.iter().filter(move |line| line.starts_with(name)))
            .collect();
        assert!(wanted.is_empty(), "compiled twice; add to xtask/Cargo.toml: {wanted:#?}");
    }
}

#[test]
fn cargo_offers_only_the_programs_for_users() {
    // Without a name, the error message lists all of them, indented.
    let output = cargo().args(["build", "--color=never", "--bin"]).output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    let offered = message.lines().filter_map(|line| line.strip_prefix("    "));
    assert_eq!(BTreeSet::from_iter(offered), BTreeSet::from(PROGRAMS));
}

#[test]
fn a_build_for_another_system_stops_with_one_sentence() {
    let dir = tempfile::tempdir().unwrap();
    let script = dir.path().join("build");
    let source = root().join("support/cli/build.rs");
    shell::run(Command::new("rustc").arg(source).arg("-o").arg(&script)).unwrap();
    for (system, errors) in [("linux", 0), ("macos", 1), ("windows", 1)] {
        let output = Command::new(&script).env("CARGO_CFG_TARGET_OS", system).output().unwrap();
        let printed = String::from_utf8(output.stdout).unwrap();
        assert_eq!(printed.matches("cargo::error=kvraft runs only on Linux").count(), errors);
    }
}
