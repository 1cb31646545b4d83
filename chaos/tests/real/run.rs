//! Tests the exit codes and the files of `chaos run`.

use std::path::Path;
use std::process::Stdio;
use std::thread;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use test_support::effort;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{CommandOutput, host, process, programs, unique};

use crate::up::{chaos, lacks};

/// Runs `chaos run` with these flags, and with its output under `out`.
fn run(out: &Path, flags: &[&str]) -> CommandOutput {
    let out = format!("--out={}", out.display());
    let kvnode = format!("--kvnode={}", programs::kvnode().display());
    let mut words = vec!["run", &out, &kvnode];
    words.extend(flags);
    CommandOutput::run(chaos(&words), b"")
}

/// Calls `attempt` up to three times until it succeeds, and panics otherwise. On a stalled machine
/// a short chaos run may miss the situation under test. `attempt` then returns an error that says
/// what did not happen.
pub(crate) fn with_evidence<T>(attempt: impl Fn() -> Result<T, String>) -> T {
    let found = (0..2).find_map(|_| attempt().inspect_err(|missing| host::repeated(missing)).ok());
    found.unwrap_or_else(|| {
        attempt()
            .unwrap_or_else(|missing| panic!("none of three runs has enough evidence: {missing}"))
    })
}

/// Repeats a run until it passes with a result that `suffices` accepts, and returns that result. A
/// violation, an undecided check or a timeout fails the test at once.
fn expect_pass_with(out: &Path, flags: &[&str], suffices: impl Fn(&Value) -> bool) -> Value {
    with_evidence(|| {
        let ran = run(out, flags).expect_one_of(&[0, 4]);
        assert!(out.join("latest/result.json").exists(), "the history was not judged\n{ran}");
        let result = result(out);
        if ran.code == 0 && suffices(&result) {
            Ok(result)
        } else {
            Err(format!("too little evidence\n{ran}"))
        }
    })
}

fn expect_pass(out: &Path, flags: &[&str]) {
    expect_pass_with(out, flags, |_| true);
}

fn faults_of(result: &Value) -> impl Iterator<Item = &Value> {
    result["faults"].as_array().expect("a list").iter()
}

pub(crate) fn result(out: &Path) -> Value {
    let text = std::fs::read_to_string(out.join("latest/result.json")).expect("result.json");
    serde_json::from_str(&text).expect("JSON")
}

pub(crate) fn lines(out: &Path, name: &str) -> Vec<Value> {
    let text = std::fs::read_to_string(out.join("latest").join(name)).expect(name);
    text.lines().map(|line| serde_json::from_str(line).expect("JSON")).collect()
}

#[test]
fn a_run_injects_its_planned_faults_and_saves_the_recording() {
    if lacks("a_run_injects_its_planned_faults_and_saves_the_recording") {
        return;
    }
    let dir = unique::directory();
    let out = dir.path().join("runs");
    // This plan kills a leader, so the next one is elected without a timeout.
    let flags = [
        "--nodes=3",
        "--time=10s",
        "--clients=6",
        "--rate=300",
        "--faults=kill,pause,partition",
        "--seed=10",
    ];
    let result = expect_pass_with(&out, &flags, |result| {
        result["ok"].as_u64() > Some(300)
            && faults_of(result).all(|line| line["not_begun"] == 0 && line["not_possible"] == 0)
    });
    assert_eq!(
        (result["verdict"].as_str(), result["exit_code"].as_u64()),
        (Some("passed"), Some(0)),
        "{result:#}"
    );
    assert!(result["contended_reads"].as_u64() > Some(0), "{result:#}");
    let recording = lines(&out, "history.jsonl");
    assert_eq!(result["operations"].as_u64(), Some(recording.len() as u64));
    // Every fault of the plan began and ended, and had an effect; so did the restart at the end.
    let plan = lines(&out, "plan.jsonl");
    let faults = lines(&out, "faults.jsonl");
    assert!(
        plan.iter().any(|step| step["inject"] == "kill leader"),
        "another seed is needed: {plan:?}"
    );
    let of = |event: &str| faults.iter().filter(|line| line["event"] == event).collect::<Vec<_>>();
    assert!(
        of("begin").len() == plan.len() + 1 && of("end").len() == plan.len() + 1,
        "{plan:?} {faults:?}"
    );
    assert!(
        of("end")
            .iter()
            .all(|line| line["effect"].as_object().is_some_and(|effect| !effect.is_empty())),
        "{faults:?}"
    );
    // The saved recording can be checked again.
    CommandOutput::run(
        chaos(&["check", out.join("latest/history.jsonl").to_str().expect("text")]),
        b"",
    )
    .expect_code(0);
    // At the end all nodes were killed after a write, which was found again.
    assert_eq!(
        recording.iter().filter(|op| op["key"] == "last" && op["outcome"] == "ok").count(),
        2,
        "one write and one read"
    );
    let log = std::fs::read_to_string(out.join("latest/n1.log")).expect("the log of n1");
    assert!(!log.is_empty());
    // The page has a row for each fault, and can be made again from the records.
    let latest = out.join("latest");
    let page = || std::fs::read_to_string(latest.join("report.html")).expect("a page");
    let first = page();
    assert!(first.contains(">Passed<") && first.matches("id=\"fault-").count() == plan.len() + 1);
    std::fs::remove_file(latest.join("report.html")).expect("it exists");
    for (command, words) in [("report", "NO WRITE"), ("check", "linearizable")] {
        let ran = CommandOutput::run(chaos(&[command, latest.to_str().expect("text")]), b"")
            .expect_code(0);
        assert!(String::from_utf8_lossy(&ran.stdout).contains(words), "{ran}");
    }
    assert!(page() == first);
}

#[test]
fn no_read_is_stale_while_the_leader_is_cut_off() {
    if lacks("no_read_is_stale_while_the_leader_is_cut_off") {
        return;
    }
    expect_pass(unique::directory().path(), &["stale-reads", "--time=9s"]);
}

#[test]
#[ignore = "full tier"]
fn no_write_is_lost_while_one_machine_after_the_other_is_replaced() {
    if lacks("no_write_is_lost_while_one_machine_after_the_other_is_replaced") {
        return;
    }
    let dir = unique::directory();
    expect_pass(
        dir.path(),
        &["--nodes=3", "--time=12s", "--clients=6", "--rate=300", "--faults=replace", "--seed=4"],
    );
    let plan = lines(dir.path(), "plan.jsonl");
    assert!(
        plan.len() > 2 && plan.iter().any(|step| step["inject"] == "replace leader"),
        "another seed is needed: {plan:?}"
    );
}

#[test]
#[ignore = "full tier"]
fn nodes_find_each_other_after_any_number_of_them_has_moved() {
    if lacks("nodes_find_each_other_after_any_number_of_them_has_moved") {
        return;
    }
    let dir = unique::directory();
    expect_pass(
        dir.path(),
        &["--nodes=3", "--time=12s", "--clients=6", "--rate=300", "--faults=move", "--seed=4"],
    );
    let plan = lines(dir.path(), "plan.jsonl");
    assert!(
        ["move leader", "move all"]
            .iter()
            .all(|fault| plan.iter().any(|step| step["inject"] == *fault)),
        "another seed is needed: {plan:?}"
    );
}

#[test]
fn a_cluster_recovered_from_the_leader_has_every_acknowledged_write() {
    if lacks("a_cluster_recovered_from_the_leader_has_every_acknowledged_write") {
        return;
    }
    let dir = unique::directory();
    expect_pass(
        dir.path(),
        &["--nodes=3", "--time=12s", "--clients=6", "--rate=300", "--faults=recover", "--seed=4"],
    );
    let faults = lines(dir.path(), "faults.jsonl");
    assert!(
        faults
            .iter()
            .any(|line| line["fault"] == "recover leader" && line["effect"]["killed"] == 3),
        "{faults:?}"
    );
}

#[test]
fn no_write_is_lost_while_members_leave_and_return_and_leadership_is_transferred() {
    if lacks("no_write_is_lost_while_members_leave_and_return_and_leadership_is_transferred") {
        return;
    }
    let dir = unique::directory();
    let flags = [
        "--nodes=3",
        "--time=12s",
        "--clients=6",
        "--rate=300",
        "--faults=remove,transfer",
        "--seed=4",
    ];
    expect_pass_with(dir.path(), &flags, |result| {
        let plan = lines(dir.path(), "plan.jsonl");
        assert!(
            plan.iter().any(|step| step["inject"] == "remove leader"),
            "another seed is needed: {plan:?}"
        );
        faults_of(result)
            .any(|line| line["fault"] == "remove leader" && line["injected"].as_u64() > Some(0))
    });
    let faults = lines(dir.path(), "faults.jsonl");
    let had = |name: &str, effect: &str| {
        faults
            .iter()
            .any(|line| line["fault"].as_str() == Some(name) && line["effect"][effect] == 1)
    };
    assert!(had("remove leader", "killed") && had("transfer", "transferred"), "{faults:?}");
}

#[test]
#[ignore = "full tier"]
fn a_node_switches_to_the_other_kvnode_when_it_restarts() {
    if lacks("a_node_switches_to_the_other_kvnode_when_it_restarts") {
        return;
    }
    let dir = unique::directory();
    let other = dir.path().join("other-kvnode");
    // A child writes the script, because a file that this process has open cannot be executed.
    let script = r#"printf '#!/bin/sh\necho the other kvnode >&2\nexec "%s" "$@"\n' "$1" > "$0"
        chmod +x "$0""#;
    let mut write = programs::command("sh");
    write.args(["-ec", script]).arg(&other).arg(programs::kvnode());
    CommandOutput::run(write, b"").expect_code(0);
    let other = format!("--other-kvnode={}", other.display());
    let flags = [
        "--nodes=3",
        "--time=12s",
        "--clients=6",
        "--rate=300",
        "--faults=restart,kill",
        "--seed=4",
        &other,
    ];
    expect_pass(dir.path(), &flags);
    let log =
        |name: &str| std::fs::read_to_string(dir.path().join("latest").join(name)).expect(name);
    let logs = ["n1.log", "n2.log", "n3.log"].map(log).concat();
    assert!(logs.contains("the other kvnode"), "{logs}");
}

#[test]
fn a_run_without_faults_and_contention_is_inconclusive() {
    if lacks("a_run_without_faults_and_contention_is_inconclusive") {
        return;
    }
    let dir = unique::directory();
    // With a single client no read is contended, unless its workload settles writes later.
    let flags = [
        "--nodes=1",
        "--time=5s",
        "--clients=1",
        "--rate=50",
        "--faults=pause",
        "--workload=register",
    ];
    let ran = run(dir.path(), &flags).expect_code(4);
    let text = String::from_utf8_lossy(&ran.stdout).into_owned();
    assert!(
        text.contains("inconclusive\n  no read was concurrent with a write of its key"),
        "{text}"
    );
    assert_eq!(result(dir.path())["verdict"], "inconclusive");
    // The trace of applied entries is kept, to explain the result.
    assert!(lines(dir.path(), "n1.applied.jsonl").iter().any(|line| line["outcome"] == "done"));
}

fn is_placed(op: &Value) -> bool {
    op["outcome"] == "unknown" && op["position"].is_u64()
}

/// Writes a scenario in which requests reach the leader and its replies are lost. Returns the path.
fn lost_replies(dir: &Path) -> String {
    let scenario = dir.join("scenario.toml");
    let steps = ["1s", "3s", "5s"].map(|at| {
        format!("[[fault]]\nat = \"{at}\"\nfor = \"1s\"\ninject = \"one-way leader clients\"\n")
    });
    std::fs::write(&scenario, format!("timeout = \"400ms\"\n{}", steps.concat())).expect("a file");
    scenario.to_str().expect("text").to_owned()
}

#[test]
fn an_applied_write_whose_reply_was_lost_is_recorded_with_its_log_position() {
    if lacks("an_applied_write_whose_reply_was_lost_is_recorded_with_its_log_position") {
        return;
    }
    let dir = unique::directory();
    let scenario = lost_replies(dir.path());
    let flags =
        [&scenario, "--nodes=3", "--time=7s", "--clients=8", "--rate=200", "--workload=mixed"];
    let result =
        expect_pass_with(dir.path(), &flags, |result| result["unknown_applied"].as_u64() > Some(0));
    let recording = lines(dir.path(), "history.jsonl");
    let placed: Vec<&Value> = recording.iter().filter(|op| is_placed(op)).collect();
    assert!(!placed.is_empty(), "requests arrived and answers did not: {result:#}");
    assert!(
        placed.iter().all(|line| line["session"].is_string() && line["seq"].is_u64()),
        "{placed:#?}"
    );
    assert_eq!(result["unknown_applied"].as_u64(), Some(placed.len() as u64), "{result:#}");
    // The run has passed, so the traces were removed.
    let left = ["n1", "n2", "n3"]
        .map(|node| dir.path().join(format!("latest/{node}.applied.jsonl")).exists());
    assert_eq!(left, [false; 3]);
    CommandOutput::run(
        chaos(&["check", dir.path().join("latest/history.jsonl").to_str().expect("text")]),
        b"",
    )
    .expect_code(0);
}

#[test]
fn every_workload_is_checked() {
    if lacks("every_workload_is_checked") {
        return;
    }
    // In parallel, because these runs mostly wait. The summary names a repeated run by its thread.
    thread::scope(|scope| {
        for workload in effort::sample([
            "register", "cas", "mixed", "bank", "registry", "locks", "cached", "session",
        ]) {
            let named =
                thread::Builder::new().name(format!("run::every_workload_is_checked ({workload})"));
            named.spawn_scoped(scope, move || is_judged(workload)).expect("a thread");
        }
    });
}

/// Half of the clients take locks, so that many more of them ask for the semaphore than it admits.
#[test]
#[ignore = "full tier"]
fn a_crowded_semaphore_has_no_more_holders_than_slots() {
    if lacks("a_crowded_semaphore_has_no_more_holders_than_slots") {
        return;
    }
    let dir = unique::directory();
    let scenario = dir.path().join("scenario.toml");
    let kill = "[[fault]]\nat = \"3s\"\nfor = \"1s\"\ninject = \"kill leader\"\n";
    std::fs::write(&scenario, kill).expect("a file");
    let scenario = scenario.to_str().expect("text");
    let flags = ["--nodes=3", "--time=12s", "--clients=24", "--rate=400", "--workload=locks"];
    expect_pass(dir.path(), &[&[scenario], &flags[..]].concat());
    let events = std::fs::read_to_string(dir.path().join("latest/locks.jsonl")).expect("a file");
    assert!(events.matches(r#"{"slots":2}"#).count() > 2, "{events}");
}

fn is_judged(workload: &str) {
    let dir = unique::directory();
    let workload = format!("--workload={workload}");
    // First no node answers for longer than a request's timeout: some outcomes are unknown, and are
    // settled later, at the latest after the last fault. Then a leader is killed: the next one is
    // elected without a timeout.
    let scenario = dir.path().join("scenario.toml");
    let silence = "[[fault]]\nat = \"1s\"\nfor = \"1500ms\"\ninject = \"pause all\"\n";
    let kill = "[[fault]]\nat = \"3s\"\nfor = \"3s\"\ninject = \"kill leader\"\n";
    std::fs::write(&scenario, format!("{silence}{kill}")).expect("a file");
    let scenario = scenario.to_str().expect("text").to_owned();
    expect_pass(
        dir.path(),
        &[&scenario, "--nodes=3", "--time=7s", "--clients=16", "--rate=400", &workload],
    );
    let result = result(dir.path());
    assert!(result["leaders"].as_u64() >= Some(2), "{workload}: {result:#}");
    assert_eq!(
        result["from_memory"].as_u64() > Some(0),
        workload.ends_with("cached"),
        "{workload}: {result:#}"
    );
    if workload.ends_with("mixed") || workload.ends_with("bank") {
        assert!(result["committed"].as_u64() > Some(0), "{workload}: {result:#}");
    } else {
        // Of those, half are settled.
        assert_eq!(
            result["settled"].as_u64() > Some(0),
            workload.ends_with("session"),
            "{workload}: {result:#}"
        );
    }
}

#[test]
fn ctrl_c_stops_a_run_and_leaves_a_checkable_recording() {
    if lacks("ctrl_c_stops_a_run_and_leaves_a_checkable_recording") {
        return;
    }
    with_evidence(|| {
        interrupted_recording()
            .into_iter()
            .find(is_placed)
            .ok_or("no write without a reply has a position".into())
    });
}

/// Interrupts a run in which replies are lost, and checks its recording.
fn interrupted_recording() -> Vec<Value> {
    let dir = unique::directory();
    let out = format!("--out={}", dir.path().display());
    let kvnode = format!("--kvnode={}", programs::kvnode().display());
    let mut command = chaos(&[
        "run",
        &lost_replies(dir.path()),
        &out,
        &kvnode,
        "--nodes=3",
        "--time=60s",
        "--rate=500",
    ]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = process::spawn(command).expect("chaos starts");
    let recording = dir.path().join("latest/history.jsonl");
    wait_until("a write has got no reply, or the faults are long over", WAIT_MAX, || {
        std::fs::read_to_string(&recording)
            .is_ok_and(|text| text.contains("\"unknown\"") || text.lines().count() > 5000)
    });
    process::signal(&child, Signal::SIGINT);
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(130), "{output:?}");
    CommandOutput::run(chaos(&["check", recording.to_str().expect("text")]), b"").expect_code(0);
    lines(dir.path(), "history.jsonl")
}

#[test]
fn the_recording_is_checked_even_if_another_process_killed_a_node() {
    if lacks("the_recording_is_checked_even_if_another_process_killed_a_node") {
        return;
    }
    let dir = unique::directory();
    let scenario = dir.path().join("scenario.toml");
    std::fs::write(&scenario, "faults = []\n").expect("a file");
    let out = format!("--out={}", dir.path().display());
    let kvnode = format!("--kvnode={}", programs::kvnode().display());
    let mut command = chaos(&[
        "run",
        scenario.to_str().expect("text"),
        &out,
        &kvnode,
        "--nodes=3",
        "--time=8s",
        "--rate=500",
    ]);
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = process::spawn(command).expect("chaos starts");
    let recording = dir.path().join("latest/history.jsonl");
    wait_until("clients have been answered", WAIT_MAX, || {
        recording.metadata().is_ok_and(|file| file.len() > 0)
    });
    let pid = std::fs::read_to_string(dir.path().join("latest/n1.pid")).expect("the pid of n1");
    kill(Pid::from_raw(pid.trim().parse().expect("a number")), Signal::SIGKILL).expect("it runs");
    let output = child.wait_with_output().expect("it ends");
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let result = result(dir.path());
    assert_eq!(
        (result["verdict"].as_str(), result["exit_code"].as_u64()),
        (Some("late"), Some(3)),
        "{result:#}"
    );
    let reason = result["reasons"][0].as_str().expect("a reason");
    assert!(
        reason.starts_with("n1 ended with SIGKILL") && result["ok"].as_u64() > Some(0),
        "{result:#}"
    );
    // The remaining two nodes have read every key once more.
    assert!(
        lines(dir.path(), "history.jsonl").iter().any(|op| op["client"] == "final"),
        "no final read"
    );
}

#[test]
fn a_run_without_a_kvnode_program_exits_64_and_creates_no_output_directory() {
    let dir = unique::directory();
    let out = dir.path().join("runs");
    let words = ["run", &format!("--out={}", out.display()), "--kvnode=no/such/kvnode"];
    CommandOutput::run(chaos(&words), b"").expect_code(64).expect_output(&["no/such/kvnode"]);
    assert!(!out.exists(), "nothing was begun");
}

#[test]
fn invalid_scenarios_are_refused_before_anything_starts() {
    let dir = unique::directory();
    let scenario = dir.path().join("scenario.toml");
    std::fs::write(&scenario, "nodes = 3\nnode = 3\n").expect("a file");
    let scenario = scenario.to_str().expect("text");
    for (flags, says) in [
        (&[scenario][..], "unknown field `node`"),
        (&["no/such.toml"], "cannot read no/such.toml"),
        (&["--faults=meteor"], "unknown fault meteor: choose from kill, "),
        (&["--time=1s"], "too short"),
        (&["--nodes=0"], "0 nodes"),
        (&["--nodes=1", "--faults=one-way"], "one-way: it has no target in a cluster of 1"),
        (&["--time=10000000000000000000s"], "is too long"),
        (&["--workload=dance"], "dance"),
    ] {
        let ran = run(&dir.path().join("runs"), flags).expect_code(64);
        assert!(ran.stderr.contains(says), "{flags:?}: {ran}");
    }
    assert!(!dir.path().join("runs").exists(), "nothing was begun");
}

#[test]
fn a_write_gap_caused_by_slow_disks_counts_against_max_gap() {
    let name = "a_write_gap_caused_by_slow_disks_counts_against_max_gap";
    if lacks(name) {
        return;
    }
    let dir = unique::directory();
    let out = dir.path().join("runs");
    let file = dir.path().join("slow.toml");
    // No write can succeed while each sync takes longer than the fault lasts.
    let fault = "[[fault]]\nat = '1s'\nfor = '3s'\ninject = 'slow-disk all 4s'";
    std::fs::write(&file, format!("nodes = 3\ntime = '5s'\nrate = 100\n{fault}")).expect("a file");
    let ran = run(&out, &[file.to_str().expect("text"), "--max-gap=1s"]).expect_one_of(&[3]);
    assert!(result(&out)["write_gap"]["for_ms"].as_u64() >= Some(1000), "{ran}");
    let read = |name| std::fs::read_to_string(out.join("latest").join(name)).expect("a record");
    assert!(read("report.html").contains("although a majority was up and connected"));
    assert!(read("replay.toml").contains("max_gap = \"1000ms\""));
}

#[test]
fn a_run_with_power_cuts_passes_and_reports_them_as_checked() {
    let name = "a_run_with_power_cuts_passes_and_reports_them_as_checked";
    if lacks(name) || host::lacks("disks", name) {
        return;
    }
    let dir = unique::directory();
    expect_pass(dir.path(), &["--nodes=3", "--time=6s", "--rate=300", "--faults=power-cut"]);
    let report = std::fs::read_to_string(dir.path().join("latest/report.html")).expect("a page");
    assert!(report.contains("survive the power cuts of this run"));
}

#[test]
#[ignore = "full tier"]
fn the_disk_option_delays_writes_and_is_saved_for_a_replay() {
    if lacks("the_disk_option_delays_writes_and_is_saved_for_a_replay") {
        return;
    }
    let dir = unique::directory();
    let out = dir.path().join("runs");
    let file = dir.path().join("disk.toml");
    std::fs::write(&file, "nodes = 1\ntime = '5s'\nrate = 300\nfaults = []").expect("a file");
    run(&out, &[file.to_str().expect("text"), "--disk=sync=200ms", "--max-gap=150ms"])
        .expect_one_of(&[3]);
    let replay = std::fs::read_to_string(out.join("latest/replay.toml")).expect("a record");
    assert!(replay.contains("disk = \"sync=200ms\""));
}
