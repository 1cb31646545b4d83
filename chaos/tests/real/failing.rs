//! Tests faults that cannot be injected, recorded or undone: they can always be healed later, and
//! healed ones are not reported as active.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::{Value, json};
use tests::{CommandOutput, programs, unique};

use crate::up::{Up, chaos, lacks};

/// Returns the active faults.
fn active_faults(up: &Up) -> Vec<Value> {
    up.status()["faults"]
        .as_array()
        .expect("faults")
        .iter()
        .map(|fault| fault["fault"].clone())
        .collect()
}

/// Returns the path under which the node `name` knows its data directory.
fn data_dir(up: &Up, name: &str) -> PathBuf {
    let on_device = up.file(&format!("{name}.disk"));
    if on_device.exists() { on_device.join(name) } else { up.file(name) }
}

/// Counts the processes that have this directory on their command line.
fn processes_of(dir: &Path) -> usize {
    tests::process::command_lines().filter(|line| line.iter().any(|word| dir == word)).count()
}

#[test]
fn a_fault_that_cannot_be_recorded_is_undone() {
    if lacks("a_fault_that_cannot_be_recorded_is_undone") {
        return;
    }
    let up = Up::not_started();
    symlink("/dev/full", up.file("faults.jsonl")).expect("a link");
    up.up(3, &[]).expect_code(0);
    for words in ["kill n2", "pause n3", "partition n1"] {
        let mut all = vec!["inject"];
        all.extend(words.split(' '));
        up.chaos(&all).expect_code(74).expect_output(&["cannot write faults.jsonl"]);
        assert_eq!(active_faults(&up), Vec::<Value>::new());
        for name in ["n1", "n2", "n3"] {
            assert_eq!(up.node(name)["process"], "running", "after {words}");
        }
    }
    up.wait_healthy();
}

#[test]
fn a_kill_stays_active_if_healing_cannot_restart_the_node() {
    if lacks("a_kill_stays_active_if_healing_cannot_restart_the_node") {
        return;
    }
    let up = Up::start(3);
    assert_eq!(processes_of(&data_dir(&up, "n1")), 1);
    up.inject("pause n3");
    up.inject("kill n1");
    std::fs::create_dir(up.file("n1.pid")).expect("a directory, where a file should be written");
    // The last fault first; an error does not prevent the others.
    up.chaos(&["heal"]).expect_code(74).expect_output(&["n1: cannot write its pid file"]);
    assert_eq!(active_faults(&up), ["kill n1"]);
    assert_eq!(
        (up.node("n1")["process"].clone(), processes_of(&data_dir(&up, "n1"))),
        (json!("down"), 0)
    );
    assert_eq!(up.node("n3")["process"], "running");
    // `chaos down` reports it, and nothing is lost.
    up.chaos(&["down"]).expect_code(74).expect_output(&["n1: cannot write its pid file"]);
    assert_eq!(active_faults(&up), ["kill n1"]);
    std::fs::remove_dir(up.file("n1.pid")).expect("ours");
    let effect = up.heal();
    assert!(
        effect["killed"] == 1 && effect["down_ms"].as_u64().is_some_and(|ms| ms > 0),
        "{effect}"
    );
    up.wait_healthy();
}

#[test]
fn a_full_disk_fault_is_healed_even_if_its_files_were_deleted() {
    if lacks("a_full_disk_fault_is_healed_even_if_its_files_were_deleted") {
        return;
    }
    let up = Up::start(3);
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    up.inject("disk-full n1");
    let filler = up.file("n1").join("somebody-else's");
    up.chaos(&["exec", "--as", "n1", "--", "rm", filler.to_str().expect("text")]).expect_code(0);
    up.kvcli(&["put", "city", "Rome"]).expect_code(0);
    let effect = up.heal();
    assert!(effect["bytes_filled"].as_u64().is_some_and(|bytes| bytes > 0), "{effect}");
    up.wait_healthy();
    up.chaos(&["down"]).expect_code(0);
    let mut entries: Vec<String> = std::fs::read_dir(up.path())
        .expect("a directory")
        .map(|entry| entry.expect("an entry").file_name().into_string().expect("text"))
        .collect();
    entries.retain(|name| name.starts_with("n1"));
    entries.sort();
    assert_eq!(entries, ["n1", "n1.log"]);
    assert!(up.file("n1").join("log").is_dir(), "its data are on the disk that stays");
}

#[test]
fn if_the_second_of_two_nodes_cannot_be_wiped_the_first_is_restored() {
    if lacks("if_the_second_of_two_nodes_cannot_be_wiped_the_first_is_restored") {
        return;
    }
    let up = Up::start(3);
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    let aside = |name| {
        let dir = std::fs::read_link(up.file(name)).unwrap_or_else(|_| up.file(name));
        dir.with_extension("wiped-1")
    };
    let in_the_way = aside("n2").join("mine");
    std::fs::create_dir_all(&in_the_way).expect("a directory");
    up.chaos(&["inject", "wipe", "n1,n2"])
        .expect_code(74)
        .expect_output(&["n2: cannot move its directory"]);
    assert!(!aside("n1").exists() && in_the_way.exists());
    assert_eq!(active_faults(&up), Vec::<Value>::new());
    up.wait_healthy();
    // Both have their data, so each can be part of a majority.
    up.inject("kill n3");
    assert_eq!(up.kvcli(&["get", "city"]).expect_code(0).stdout, b"Turin");
    // A node that is named twice is wiped only once.
    up.heal();
    up.wait_healthy();
    std::fs::remove_dir_all(aside("n2")).expect("ours");
    assert_eq!(up.inject("wipe n2,n2")["targets"], json!(["n2"]));
    up.heal();
    up.wait_healthy();
}

#[test]
fn a_paused_node_that_another_process_resumed_can_be_healed_and_paused_again() {
    if lacks("a_paused_node_that_another_process_resumed_can_be_healed_and_paused_again") {
        return;
    }
    let up = Up::start(3);
    up.inject("pause n1");
    let pid = i32::try_from(up.pid("n1")).expect("a process");
    kill(Pid::from_raw(pid), Signal::SIGCONT).expect("it exists");
    tests::wait::wait_until("it goes on", tests::wait::WAIT_MAX, || {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).expect("a process");
        stat.split(' ').nth(2) != Some("T")
    });
    let effect = up.heal();
    assert!(effect.get("stopped_ms").is_none(), "nobody knows how long it stood: {effect}");
    assert_eq!(up.node("n1")["process"], "running");
    up.inject("pause n1");
    assert_eq!(up.node("n1")["process"], "paused");
    up.heal();
    up.wait_healthy();
}

#[test]
fn a_cluster_that_cannot_start_is_refused_before_anything_is_created() {
    let dir = unique::directory();
    let file = dir.path().join("kvnode");
    std::fs::write(&file, "#!/bin/sh\n").expect("a file");
    let up = |dir: &Path, kvnode: &Path| {
        let mut command = chaos(&["up", "--nodes=1", "--dir"]);
        command.arg(dir).arg("--kvnode").arg(kvnode);
        CommandOutput::run(command, b"")
    };
    up(&dir.path().join("run"), &file)
        .expect_code(64)
        .expect_output(&["not an executable program"]);
    assert!(!dir.path().join("run/n1").exists());
    let odd = dir.path().join(OsStr::from_bytes(b"\xff"));
    up(&odd, &programs::kvnode()).expect_code(64).expect_output(&["must be UTF-8"]);
    assert!(!odd.exists());
}
