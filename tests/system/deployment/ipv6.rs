//! Tests a cluster with only IPv6 addresses: for peers, for clients, and in the output of `status`.

use tests::cluster::CALM_TICKS;
use tests::{Cluster, CommandOutput, host};

#[test]
fn a_cluster_on_ipv6_addresses_serves_reads_writes_and_status_at_every_node() {
    if host::lacks(
        "ipv6",
        "a_cluster_on_ipv6_addresses_serves_reads_writes_and_status_at_every_node",
    ) {
        return;
    }
    let mut cluster = Cluster::prepare_on_ipv6(3);
    assert!(cluster.members.starts_with("n1=[::1]:"), "{}", cluster.members);
    cluster.start_all_calm(CALM_TICKS); // `status` is to say that all is well
    cluster.kvcli(["wait", "--all"]).expect_code(0);

    // Every node can be used as the only endpoint, and reports the addresses of the others
    // correctly.
    for number in 0..3 {
        let value = format!("written at n{}", number + 1);
        cluster.kvcli_at([number], ["put", "city", &value]).expect_code(0);
        assert_eq!(
            cluster.kvcli_at([number], ["get", "city"]).expect_code(0).stdout,
            value.as_bytes()
        );
        cluster
            .kvcli_at([number], ["get", "--stale", "city"])
            .expect_code(0)
            .expect_output(&["as of position"]);
        let status = cluster.kvcli_at([number], ["-o", "json", "status"]).expect_code(0);
        let status = tests::Status(serde_json::from_slice(&status.stdout).expect("a document"));
        for node in &cluster.nodes {
            let said = status.node(&node.name);
            assert_eq!(said["client_addr"].as_str(), Some(node.client_addr.as_str()), "{said:#}");
            assert_eq!(said["peer_addr"].as_str(), Some(node.peer_addr.as_str()), "{said:#}");
        }
    }
    cluster.kvcli(["delete", "city"]).expect_code(0);

    let lines: String =
        (0..500).map(|number| format!("key {number:03}\tvalue {number}\n")).collect();
    cluster.kvcli_reading(lines.as_bytes(), ["load"]).expect_code(0);
    assert_eq!(cluster.kvcli(["dump"]).expect_code(0).stdout, lines.as_bytes());
    let scanned = cluster.kvcli(["scan", "key 00", "--keys-only"]).expect_code(0).stdout;
    assert_eq!(scanned.split(|byte| *byte == b'\n').filter(|line| !line.is_empty()).count(), 10);

    // The next leader is found, and an unreachable node is named by the address that was given.
    let leader = cluster.leader();
    let gone = cluster.nodes[leader].client_addr.clone();
    cluster.kill(leader);
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    CommandOutput::kvcli(["--endpoints", &gone, "--timeout", "1s", "get", "city"])
        .expect_code(3)
        .expect_output(&[&gone, "refused"]);
    cluster.start_node(leader);
    cluster.wait_healthy();
    cluster.wait_equal();
}
