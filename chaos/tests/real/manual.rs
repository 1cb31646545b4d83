//! Tests `chaos up`, and the commands that use its running cluster.

use std::time::Duration;

use serde_json::Value;
use tests::CommandOutput;
use tests::wait::{WAIT_MAX, wait_until};

use crate::up::{Up, counter, lacks, target};

#[test]
fn a_cluster_stays_up_between_commands_and_keeps_its_data_when_started_again() {
    if lacks("a_cluster_stays_up_between_commands_and_keeps_its_data_when_started_again") {
        return;
    }
    let up = Up::start(3);
    up.wait_healthy();
    let status = up.status();
    let addresses: Vec<&Value> =
        status["nodes"].as_array().expect("nodes").iter().map(|node| &node["address"]).collect();
    assert_eq!(addresses, ["10.117.0.1", "10.117.0.2", "10.117.0.3"]);

    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    assert_eq!(up.kvcli(&["get", "city"]).expect_code(0).stdout, b"Turin");
    up.up(3, &[]).expect_code(64).expect_output(&["in use"]);
    up.chaos(&["clean"]).expect_code(64).expect_output(&["is up"]);

    up.chaos(&["down"]).expect_code(0);
    up.chaos(&["status"]).expect_code(64).expect_output(&["no cluster is up"]);
    up.up(5, &[]).expect_code(64).expect_output(&["data of 3 nodes"]);
    up.up(3, &[]).expect_code(0);
    assert_eq!(up.kvcli(&["get", "city"]).expect_code(0).stdout, b"Turin");
}

#[test]
fn commands_run_on_client_hosts_and_keep_their_exit_codes() {
    if lacks("commands_run_on_client_hosts_and_keep_their_exit_codes") {
        return;
    }
    let up = Up::start_with(1, &["--clients=2"]);
    let address = |host: &str| {
        let ran = up
            .chaos(&["exec", "--as", host, "--", "ip", "-o", "-4", "addr", "show", "dev", "kv0"])
            .expect_code(0);
        String::from_utf8(ran.stdout)
            .expect("text")
            .split_whitespace()
            .nth(3)
            .expect("an address")
            .to_owned()
    };
    assert_eq!(
        ["c1", "c2", "n1"].map(address),
        ["10.117.0.101/24", "10.117.0.102/24", "10.117.0.1/24"]
    );
    up.chaos(&["exec", "--", "sh", "-c", "test $KVCLI_ENDPOINTS = 10.117.0.1:7117 && exit 42"])
        .expect_code(42);
    up.chaos(&["exec", "--", "sh", "-c", "kill -9 $$"]).expect_code(128 + 9);
    up.chaos(&["exec", "--as", "c3", "--", "true"])
        .expect_code(64)
        .expect_output(&["unknown host c3", "c1, c2"]);
    up.chaos(&["exec", "--", "/no/such/program"]).expect_code(64);
    let mut shell = up.command(&["shell", "--as", "c2"]);
    shell.env("SHELL", "/bin/sh");
    let ran =
        CommandOutput::run(shell, b"echo $CHAOS_HOST $KVCLI_ENDPOINTS; exit 7\n").expect_code(7);
    assert_eq!(ran.stdout, b"c2 10.117.0.1:7117\n");
}

#[test]
fn invalid_commands_are_refused_and_inject_no_fault() {
    if lacks("invalid_commands_are_refused_and_inject_no_fault") {
        return;
    }
    let up = Up::start(3);
    up.chaos(&["inject", "explode", "n1"])
        .expect_code(64)
        .expect_output(&["unknown fault explode"]);
    up.chaos(&["inject", "kill", "n9"]).expect_code(64).expect_output(&["unknown host n9"]);
    up.chaos(&["inject", "wipe", "c1"]).expect_code(64).expect_output(&["runs no node"]);
    up.chaos(&["inject", "kill", "c1"]).expect_code(4).expect_output(&["nothing runs on c1"]);
    // of three, each has two neighbours
    up.chaos(&["inject", "partition", "ring"]).expect_code(64).expect_output(&["affects no link"]);
    up.chaos(&["heal", "7"]).expect_code(64).expect_output(&["fault 7 is not active"]);
    assert_eq!(up.status()["faults"], serde_json::json!([]));
    assert!(up.record().is_empty());
    // A node that has a fault cannot get another one.
    up.inject("kill n2");
    up.chaos(&["inject", "pause", "n2"]).expect_code(4).expect_output(&["affected by fault"]);
    up.heal();
}

#[test]
fn chaos_replaces_a_node_while_the_first_node_is_cut_off_and_misses_the_change() {
    if lacks("chaos_replaces_a_node_while_the_first_node_is_cut_off_and_misses_the_change") {
        return;
    }
    let up = Up::start(5);
    up.inject("partition n1");
    up.kvcli(&["--timeout", "60s", "put", "city", "Turin"]).expect_code(0);
    up.inject("replace n3");
    up.chaos(&["heal"]).expect_code(0);
    up.wait_healthy();
}

#[test]
fn a_fault_with_a_duration_heals_itself() {
    if lacks("a_fault_with_a_duration_heals_itself") {
        return;
    }
    let up = Up::start(3);
    up.leader();
    up.chaos(&["inject", "pause", "follower", "--for", "300ms"]).expect_code(0);
    wait_until("it is over", WAIT_MAX, || {
        up.status()["faults"].as_array().is_some_and(Vec::is_empty)
    });
    let record = up.record();
    assert_eq!(record.len(), 2, "{record:?}");
    let stopped = record[1]["effect"]["stopped_ms"].as_u64().expect("an effect");
    let lasted =
        record[1]["at_ns"].as_u64().expect("a time") - record[0]["at_ns"].as_u64().expect("a time");
    assert!(Duration::from_nanos(lasted) >= Duration::from_millis(300), "{record:?}");
    // The fault begins with the request; the pause is measured from the state in /proc.
    assert!(
        stopped > 0 && Duration::from_millis(stopped) <= Duration::from_nanos(lasted),
        "{record:?}"
    );
    up.wait_healthy();
}

#[test]
fn a_removed_member_returns_and_leadership_goes_to_the_named_node() {
    if lacks("a_removed_member_returns_and_leadership_goes_to_the_named_node") {
        return;
    }
    let up = Up::start(3);
    let leader = up.leader();
    let other = if leader == "n1" { "n2" } else { "n1" };
    let transferred = up.inject(&format!("transfer {other}"));
    assert_eq!(
        (target(&transferred).as_str(), &transferred["over"]["transferred"]),
        (other, &1.into()),
        "{transferred}"
    );
    up.chaos(&["inject", "transfer", "n1,n2"]).expect_code(64);

    let removed = target(&up.inject("remove leader"));
    assert_eq!(up.node(&removed)["process"], "down");
    up.kvcli(&["put", "city", "Paris"]).expect_code(0);
    assert_eq!(counter(&up.heal(), "killed"), 1);
    up.wait_healthy();
    let headline = up.status()["headline"].to_string();
    assert!(headline.contains("3/3 voters"), "{headline}");
}

#[test]
fn a_member_keeps_running_if_its_removal_is_declined() {
    if lacks("a_member_keeps_running_if_its_removal_is_declined") {
        return;
    }
    let up = Up::start(1);
    up.wait_healthy();
    let pid = up.pid("n1");
    let ran =
        up.chaos(&["inject", "remove", "n1"]).expect_code(4).expect_output(&["n1 was not removed"]);
    assert_eq!(up.node("n1")["pid"], pid, "{ran}");
    up.kvcli(&["put", "city", "Paris"]).expect_code(0);
}
