//! Tests how many bytes nodes send to each other to replicate a write.

use tests::cluster::CALM_TICKS;
use tests::{Cluster, Status, host};

/// Returns the number of bytes sent between the nodes so far. Each is counted by its sender and by
/// its receiver.
fn peer_bytes(cluster: &Cluster, status: &Status) -> u64 {
    let of_node = |name: &str| status.number(name, "peer_bytes").expect("a counter");
    cluster.nodes.iter().map(|node| of_node(&node.name)).sum::<u64>() / 2
}

#[test]
fn r_b2_each_command_crosses_the_network_once_per_peer() {
    const COMMANDS: u64 = 10;
    const COMMAND_LEN: u64 = 5000;
    let mut cluster = Cluster::prepare(3);
    // Heartbeats and pings are counted too: 10 KB each second with the default interval, and one
    // sync may take seconds. And if a link is closed because of silence, the messages on it are
    // lost and sent again. The last node keeps the default interval while it has the default
    // timeout.
    for (node, ticks) in cluster.nodes.iter_mut().zip(["200", "200", "15"]) {
        node.run_args = ["--heartbeat-ticks", ticks].map(String::from).into();
    }
    cluster.start_all_calm(CALM_TICKS);
    let servers = cluster.nodes.len() as u64;
    let clerk = cluster.clerk();
    clerk.put("first", "99").expect("a put");
    cluster.wait_equal();
    let mut random = fastrand::Rng::with_seed(host::seed());
    let before = peer_bytes(&cluster, &cluster.status());
    for count in 0..COMMANDS {
        let value: Vec<u8> = (0..COMMAND_LEN).map(|_| random.u8(..)).collect();
        clerk.put(count.to_string(), value).expect("a put");
    }
    cluster.wait_equal();
    let grown = peer_bytes(&cluster, &cluster.status()) - before;
    host::report(format!(
        "R-B2: {grown} bytes between {servers} nodes for {COMMANDS} commands of {COMMAND_LEN} \
         bytes"
    ));
    assert!(
        grown >= (servers - 1) * COMMANDS * COMMAND_LEN,
        "{grown} bytes cannot have brought them to everyone"
    );
    // The lab's own limit: every command once per server, plus a constant for everything else.
    assert!(grown <= servers * COMMANDS * COMMAND_LEN + 50_000, "{grown} bytes");
}
