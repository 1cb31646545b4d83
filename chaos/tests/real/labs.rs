//! Tests `chaos lab`, with one round of a case of each kind on real nodes. `cargo xtask soak labs`
//! runs all cases at full length.

use std::fs;
use std::path::Path;

use tests::{CommandOutput, host, unique};

use crate::run::{result, with_evidence};
use crate::up::{chaos, lacks};

fn said(ran: &CommandOutput) -> String {
    String::from_utf8_lossy(&ran.stdout).into_owned()
}

/// Runs the named lab cases, expects them to pass, and returns the output.
fn pass(out: &Path, names: &[&str]) -> String {
    with_evidence(|| {
        let mut command = chaos(&["lab", "--short", &format!("--seed={}", host::seed()), "--out"]);
        command.arg(out).args(names);
        let ran = CommandOutput::run(command, b"").expect_one_of(&[0, 4]);
        if ran.code == 0 { Ok(said(&ran)) } else { Err(ran.to_string()) }
    })
}

#[test]
fn lab_list_describes_each_case_in_a_sentence() {
    let list = said(&CommandOutput::run(chaos(&["lab", "list"]), b"").expect_code(0));
    assert!(list.lines().all(|line| line.ends_with('.')) && list.contains("TestSpeed4B"), "{list}");
    CommandOutput::run(chaos(&["lab", "list", "K-Z9"]), b"").expect_code(64);
}

#[test]
fn lab_prints_the_test_command_for_a_case_that_runs_only_in_simulation() {
    let said = said(&CommandOutput::run(chaos(&["lab", "TestFigure83C"]), b"").expect_code(0));
    assert!(said.contains("--test labs r_c4_") && said.contains("Nothing was run"), "{said}");
}

#[test]
fn running_several_lab_cases_gives_a_verdict_and_a_report_for_each() {
    if lacks("running_several_lab_cases_gives_a_verdict_and_a_report_for_each") {
        return;
    }
    let dir = unique::directory();
    let said = pass(dir.path(), &["TestManyClientsReliable", "TestSnapshotSize4C"]);
    let reports = said.lines().filter_map(|line| line.split_once("passed on real nodes; report: "));
    assert_eq!(reports.filter(|(_, page)| Path::new(page).is_file()).count(), 2, "{said}");
}

#[test]
#[ignore = "full tier"]
fn every_request_succeeds_despite_partitions_restarts_and_lost_packets() {
    if lacks("every_request_succeeds_despite_partitions_restarts_and_lost_packets") {
        return;
    }
    for case in ["K-A6", "K-B9"] {
        let dir = unique::directory();
        let said = pass(dir.path(), &[case]);
        let result = result(dir.path());
        assert_eq!(result["ok"], result["operations"], "{said}");
    }
}

#[test]
fn a_log_or_snapshot_above_its_limit_is_a_violation() {
    if lacks("a_log_or_snapshot_above_its_limit_is_a_violation") {
        return;
    }
    let dir = unique::directory();
    let scenario = "nodes = 1\ntime = '5s'\nfaults = []\nworkload = 'register'\nrate = 300\n\
                    node_args = ['--max-log-bytes', '1000']\nmax_bytes = { log = 9, snapshot = 8 }";
    fs::write(dir.path().join("small.toml"), scenario).expect("a file");
    with_evidence(|| {
        let mut command = chaos(&["run", "small.toml"]);
        command.current_dir(dir.path());
        let ran = CommandOutput::run(command, b"");
        let has_both = ["log is 9", "snapshot is 8"].iter().all(|end| said(&ran).contains(end));
        (ran.code == 1 && has_both).then_some(()).ok_or(ran.to_string())
    });
}
