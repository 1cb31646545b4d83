//! A client reaches the cluster through any node that answers, and reports why the others did not.

use tests::cli::CommandOutput;
use tests::firewall::BlackHole;
use tests::{Cluster, host, unique};

/// Checks that a put and a get succeed within the default timeout when the endpoints are `first`
/// and then the working node `good`. A request that times out is retried, because the machine may
/// have stalled.
fn expect_fallback(cluster: &Cluster, first: &str, good: usize) {
    let endpoints = format!("{first},{}", cluster.nodes[good].client_addr);
    for value in ["v", "w"] {
        let kvcli = |args: &[&str]| {
            CommandOutput::until(0, &[], &[3, 4], || {
                CommandOutput::kvcli(
                    [&["--endpoints", &endpoints, "--timeout", "5s"], args].concat(),
                )
            })
        };
        kvcli(&["put", "k", value]);
        assert_eq!(kvcli(&["get", "k"]).stdout, value.as_bytes());
    }
}

#[test]
fn a_client_falls_back_if_its_first_endpoint_is_a_paused_follower() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = cluster.leader_and_follower();
    cluster.pause(follower);
    expect_fallback(&cluster, &cluster.nodes[follower].client_addr.clone(), leader);
    cluster.resume(follower);
    cluster.wait_healthy();
}

#[test]
fn a_client_falls_back_if_its_first_endpoint_is_a_paused_leader() {
    let mut cluster = Cluster::start(3);
    let (leader, follower) = cluster.leader_and_follower();
    cluster.pause(leader);
    expect_fallback(&cluster, &cluster.nodes[leader].client_addr.clone(), follower);
    cluster.resume(leader);
    cluster.wait_healthy();
}

#[test]
fn a_client_falls_back_if_a_firewall_drops_packets_to_its_first_endpoint() {
    if host::lacks(
        "iptables",
        "a_client_falls_back_if_a_firewall_drops_packets_to_its_first_endpoint",
    ) {
        return;
    }
    let cluster = Cluster::start(3);
    let (leader, follower) = cluster.leader_and_follower();
    // A running member whose clients' packets are dropped; then an address without a node.
    for first in [
        cluster.nodes[follower].client_addr.clone(),
        format!("{}:{}", unique::loopback(), unique::CLIENT_PORT),
    ] {
        let hole = BlackHole::at(&first);
        expect_fallback(&cluster, &first, leader);
        assert!(hole.dropped_packets() > 0, "nobody dialled it, and this showed nothing");
        let ran = CommandOutput::kvcli(["--endpoints", &first, "--timeout", "1s", "get", "k"])
            .expect_code(3);
        ran.expect_output(&[&first]);
    }
    // After the end of the packet loss the node is reachable again.
    let status = CommandOutput::until(0, &[], &[1, 3], || cluster.kvcli_at([follower], ["status"]));
    assert!(status.stdout.starts_with(b"healthy"), "{status}");
}

#[test]
fn a_client_falls_back_if_its_first_endpoint_refuses_or_cannot_be_routed_or_resolved() {
    let cluster = Cluster::start(3);
    let refusing = format!("{}:{}", unique::loopback(), unique::CLIENT_PORT);
    for first in [&refusing, host::UNROUTABLE, host::UNRESOLVABLE] {
        expect_fallback(&cluster, first, 0);
    }
}

#[test]
fn a_client_is_served_if_its_first_endpoint_is_a_follower() {
    let cluster = Cluster::start(3);
    let (leader, follower) = cluster.leader_and_follower();
    expect_fallback(&cluster, &cluster.nodes[follower].client_addr, leader);
}

#[test]
fn a_client_can_read_and_write_with_any_node_as_its_only_endpoint() {
    let cluster = Cluster::start(3);
    for number in 0..3 {
        let value = number.to_string();
        cluster.kvcli_at([number], ["put", "k", &value]).expect_code(0);
        for reader in 0..3 {
            assert_eq!(
                cluster.kvcli_at([reader], ["get", "k"]).expect_code(0).stdout,
                value.as_bytes()
            );
        }
    }
}

#[test]
fn every_unreachable_endpoint_is_named_with_a_reason() {
    let endpoints: Vec<String> =
        (0..2).map(|_| format!("{}:{}", unique::loopback(), unique::CLIENT_PORT)).collect();
    let all = format!("{},{},{}", endpoints[0], endpoints[1], host::UNRESOLVABLE);
    for command in [&["put", "k", "v"][..], &["get", "k"], &["status"]] {
        let options = ["--endpoints", &all, "--timeout", "1s"];
        let named = [&endpoints[0], &endpoints[1], host::UNRESOLVABLE, "refused"];
        let ran = CommandOutput::until(3, &named, &[], || {
            CommandOutput::kvcli(options.iter().chain(command))
        });
        assert!(ran.stdout.is_empty() || command == ["status"], "{ran}");
    }
}

#[test]
fn kvcli_wait_times_out_without_nodes_and_succeeds_once_they_serve() {
    let mut cluster = Cluster::prepare(3);
    cluster.kvcli(["--timeout", "1s", "wait"]).expect_code(3);
    let waiting = tests::process::spawn(cluster.kvcli_command(&cluster.endpoints(), ["wait"]));
    let mut waiting = waiting.expect("kvcli starts");
    cluster.start_all();
    assert_eq!(waiting.wait().expect("it ends").code(), Some(0));
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
}
