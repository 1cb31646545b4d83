//! `--apply-trace`: the trace of applied entries, also after a node was killed.

use std::fs;
use std::path::PathBuf;

use clerk::ResumeToken;
use serde_json::{Value, json};
use tests::client::Client;
use tests::disk::SmallDisk;
use tests::lossy::Proxies;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, host, wait_until};

use crate::clients::resumed::{resume_command, run_in_shell};

/// Prepares nodes with an apply trace outside their data directories, and frequent snapshots.
fn prepare(size: usize) -> Cluster {
    let mut cluster = Cluster::prepare(size);
    cluster.run_args = ["--max-log-bytes", "64KiB"].map(String::from).into();
    for number in 0..size {
        let trace = path(&cluster, number).display().to_string();
        cluster.nodes[number].run_args = vec!["--apply-trace".into(), trace];
    }
    cluster
}

fn path(cluster: &Cluster, number: usize) -> PathBuf {
    cluster.path().join(format!("{}.applied.jsonl", cluster.nodes[number].name))
}

/// Parses a node's apply trace, and asserts that its indexes strictly increase.
fn lines(cluster: &Cluster, number: usize) -> Vec<Value> {
    let text = fs::read_to_string(path(cluster, number)).expect("a trace");
    let lines: Vec<Value> = text
        .lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|error| panic!("{error}: {line}")))
        .collect();
    let indexes: Vec<u64> =
        lines.iter().map(|line| line["index"].as_u64().expect("an index")).collect();
    assert!(indexes.is_sorted_by(|a, b| a < b), "{indexes:?}");
    lines
}

/// Returns the lines of a node's apply trace, without those of deduplicated retries. On a busy
/// machine a client may have sent a write twice.
fn ran(cluster: &Cluster, number: usize) -> Vec<Value> {
    let mut lines = lines(cluster, number);
    lines.retain(|line| line["outcome"] != "repeated");
    lines
}

#[test]
fn every_node_records_applied_commands_and_their_outcomes() {
    let mut cluster = prepare(3);
    cluster.start_all();
    cluster.wait_healthy();
    cluster.kvcli(["put", "k", "1"]).expect_code(0);
    cluster.kvcli(["get", "k"]).expect_code(0);
    cluster.kvcli(["append", "k", "2"]).expect_code(0);
    cluster.kvcli(["cas", "k", "3", "--expect", "12"]).expect_code(0);
    cluster.kvcli(["cas", "k", "4", "--expect", "12"]).expect_code(1);
    cluster.kvcli(["delete", "k"]).expect_code(0);
    cluster.kvcli(["delete", "k"]).expect_code(0);
    cluster.wait_equal();
    let traces: Vec<Vec<Value>> = (0..3).map(|number| lines(&cluster, number)).collect();
    assert!(traces.iter().all(|trace| *trace == traces[0]), "{traces:#?}");
    let ran_first = ran(&cluster, 0);
    let outcomes: Vec<&Value> = ran_first.iter().map(|line| &line["outcome"]).collect();
    assert_eq!(outcomes, ["done", "done", "swapped", "not_swapped", "deleted", "not_found"]);
    // The position in replies is the index.
    let told = cluster.kvcli(["-o", "json", "put", "k", "5"]).expect_code(0).stdout;
    let told: Value = serde_json::from_slice(&told).expect("JSON");
    cluster.wait_equal();
    let last = ran(&cluster, 0).pop().expect("a line");
    assert_eq!((&last["index"], &last["seq"]), (&told["position"], &json!(1)), "{told}");
}

#[test]
fn a_killed_node_continues_its_trace_without_repeated_lines() {
    let mut cluster = prepare(3);
    cluster.start_all();
    cluster.wait_healthy();
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    let mut put = |keys: std::ops::Range<usize>| {
        for key in keys {
            client.put(&format!("key {key}"), vec![7; 300]).expect("a put");
        }
    };
    put(0..100);
    cluster.wait_equal(); // so that the victim's trace has all 100 writes
    let victim = cluster.follower();
    cluster.kill(victim);
    put(100..300);
    cluster.kill_all();
    // The incomplete last line of a killed process.
    let begun =
        fs::read_to_string(path(&cluster, victim)).expect("a trace") + "{\"index\":9999,\"te";
    fs::write(path(&cluster, victim), begun).expect("it is written");
    cluster.start_all();
    cluster.wait_healthy();
    put(300..320);
    cluster.wait_equal();
    let others: Vec<usize> = (0..3).filter(|number| *number != victim).collect();
    for number in others {
        assert_eq!(
            ran(&cluster, number).len(),
            320,
            "{} was there all the time",
            cluster.nodes[number].name
        );
    }
    // The victim may have got missing entries with a snapshot; these are in another node's trace.
    let all = lines(&cluster, cluster.leader());
    let own = lines(&cluster, victim);
    assert!(own.len() >= 100 && own.iter().all(|line| all.contains(line)), "{own:#?}");
}

#[test]
fn a_write_resumed_after_a_lost_reply_is_traced_as_executed_only_once() {
    let mut cluster = prepare(3);
    let proxies = Proxies::to(&mut cluster);
    cluster.start_all();
    cluster.wait_healthy();
    let ran = proxies.with_lost_reply(|| {
        CommandOutput::kvcli([
            "--endpoints",
            &proxies.endpoints,
            "append",
            "k",
            "once,",
            "--timeout",
            "1s",
        ])
    });
    let line = resume_command(&ran);
    let token: ResumeToken = line
        .split(' ')
        .nth(2)
        .and_then(|token| token.parse().ok())
        .unwrap_or_else(|| panic!("no token: {line}"));
    let is_it = |line: &&Value| {
        line["session"] == format!("{:032x}", token.session.0) && line["seq"] == token.seq
    };
    wait_until("all have applied it", WAIT_MAX, || {
        (0..3).all(|number| lines(&cluster, number).iter().any(|line| is_it(&line)))
    });
    run_in_shell(&line).expect_code(0);
    cluster.wait_equal();
    for number in 0..3 {
        let lines = lines(&cluster, number);
        let ran: Vec<&Value> =
            lines.iter().filter(is_it).filter(|line| line["outcome"] == "done").collect();
        assert_eq!(ran.len(), 1, "{lines:#?}");
        let again = lines.iter().filter(is_it).filter(|line| line["outcome"] != "done");
        for line in again {
            assert_eq!((&line["outcome"], &line["first"]), (&json!("repeated"), &ran[0]["index"]));
        }
    }
}

#[test]
fn a_full_disk_stops_the_apply_trace_but_not_the_node() {
    if host::lacks("mount", "a_full_disk_stops_the_apply_trace_but_not_the_node") {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    let place = cluster.path().join("small");
    fs::create_dir(&place).expect("a directory");
    let disk = SmallDisk::mount(&place, 1 << 20);
    cluster.nodes[0].wrapper = disk.wrapper();
    cluster.nodes[0].run_args =
        vec!["--apply-trace".into(), place.join("trace").display().to_string()];
    cluster.start_all();
    cluster.wait_healthy();
    cluster.kvcli(["put", "k", "1"]).expect_code(0);
    disk.fill_except(0);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    // On a full disk the last page of a file may still have space.
    for count in 0..100 {
        client.put("k", count.to_string()).expect("the node serves");
    }
    wait_until("it says so", WAIT_MAX, || cluster.log(0).contains("cannot write to --apply-trace"));
    disk.free();
    client.put("k", "after").expect("the node serves");
    let before = fs::read_to_string(disk.path("trace")).expect("a trace");
    // The trace has ended without a gap. After a restart it continues with the entries that the log
    // still holds.
    assert!(before.lines().count() < 101, "{before}");
    cluster.kill(0);
    cluster.start_node(0);
    cluster.wait_healthy();
    client.put("k", "at last").expect("the node serves");
    wait_until("it goes on", WAIT_MAX, || {
        fs::read_to_string(disk.path("trace")).is_ok_and(|text| text.lines().count() >= 103)
    });
}

#[test]
fn a_node_exits_78_instead_of_writing_its_apply_trace_into_an_unrelated_file() {
    let mut cluster = prepare(1);
    fs::write(path(&cluster, 0), "milk\n").expect("a file");
    cluster.start_node(0);
    assert_eq!(cluster.wait_end(0).code(), Some(78), "{}", cluster.log(0));
    assert!(
        cluster.log(0).contains("it is not an apply trace; name a new file"),
        "{}",
        cluster.log(0)
    );
    assert_eq!(fs::read_to_string(path(&cluster, 0)).expect("a file"), "milk\n");
}
