//! Tests of what Cargo builds in this workspace.

use std::collections::BTreeSet;
use std::process::Command;

use crate::install::PROGRAMS;
use crate::workspace::DEMO_PACKAGES;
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
fn no_dependency_is_compiled_with_different_features_for_xtask_programs_and_tests() {
    let demo = format!("{DEMO_PACKAGES} --edges=no-dev");
    for (part, whole) in [
        ("--package=xtask", "--workspace"),
        ("--package=xtask --edges=no-dev", demo.as_str()),
        ("--workspace --edges=no-dev", "--workspace"),
    ] {
        let of_part = crates_with_features(part);
        let of_whole = crates_with_features(whole);
        let names = of_part.difference(&of_whole).filter_map(|line| line.split_once(" with "));
        let wanted: Vec<&String> = names
            .flat_map(|(name, _)| of_whole.iter().filter(move |line| line.starts_with(name)))
            .collect();
        assert!(
            wanted.is_empty(),
            "compiled twice; add to xtask/Cargo.toml, or to kvarchive/Cargo.toml if only that \
             program has the crate: {wanted:#?}"
        );
    }
}

#[test]
fn the_demo_builds_no_crate_that_only_the_archiver_needs() {
    let demo = crates_with_features(&format!("{DEMO_PACKAGES} --edges=no-dev"));
    let archiver = crates_with_features("--package=kvarchive --edges=no-dev");
    // The first three bring most of the others. The last two would come in as features of crates
    // that the other programs use, too.
    for name in ["age ", "object_store ", "reqwest ", "futures-macro ", "zeroize_derive "] {
        assert!(archiver.iter().any(|line| line.starts_with(name)), "{name}is no longer needed");
        assert_eq!(demo.iter().find(|line| line.starts_with(name)), None);
    }
}

#[test]
fn the_only_binary_targets_are_the_installed_programs() {
    // Without a name, the error message lists all of them, indented.
    let output = cargo().args(["build", "--color=never", "--bin"]).output().unwrap();
    let message = String::from_utf8(output.stderr).unwrap();
    let offered = message.lines().filter_map(|line| line.strip_prefix("    "));
    assert_eq!(BTreeSet::from_iter(offered), BTreeSet::from(PROGRAMS));
}

#[test]
fn a_build_for_a_system_other_than_linux_fails_with_one_clear_error() {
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

#[test]
fn a_client_without_default_features_builds_no_tls_library() {
    let crates =
        crates_with_features("--package=kvraft-clerk --edges=no-dev --no-default-features");
    let is_for_tls = |line: &&String| line.starts_with("rustls") || line.starts_with("ring ");
    assert_eq!(crates.iter().find(is_for_tls), None);
}

#[test]
fn the_async_client_does_not_enable_the_feature_that_makes_wire_types_exhaustive() {
    let crates = crates_with_features("--package=kvraft-clerk --features=async");
    let wire = crates.iter().find(|line| line.starts_with("kvraft-wire ")).unwrap();
    assert!(!wire.contains("exhaustive"), "{wire}");
}

#[test]
fn the_clients_exported_enums_and_structs_with_public_fields_are_non_exhaustive() {
    let lib = crate::read("clerk/src/lib.rs").unwrap();
    let (own, of_wire) = lib.split_once("pub use wire::").unwrap();
    let mut checked_count = 0;
    for (folder, exports) in [("clerk/src/", own), ("wire/src/", of_wire)] {
        let names: BTreeSet<&str> = exports.split(|c: char| !c.is_alphanumeric()).collect();
        let paths = crate::workspace::files().unwrap();
        for path in paths.iter().filter(|path| path.starts_with(folder)) {
            // Blank lines separate the definitions, each with its attributes.
            for item in crate::read(path).unwrap().split("\n\n") {
                let open_struct =
                    item.split_once("pub struct ").filter(|(_, rest)| rest.contains(" pub "));
                let Some((attributes, rest)) = item.split_once("pub enum ").or(open_struct) else {
                    continue;
                };
                let name = rest.split([' ', '<']).next().unwrap();
                if names.contains(name) {
                    assert!(attributes.contains("non_exhaustive"), "{name} in {path}");
                    checked_count += 1;
                }
            }
        }
    }
    assert!(checked_count >= 40, "only {checked_count} types were found");
}
