//! Bursts of more connections than a node accepts must not depose the leader.

use tests::connections;

/// The number of connections in a burst, which is more than a node accepts at a time.
const CONNECTIONS: usize = 17_000;

/// Sends `rounds` bursts of connections to the leader; returns whether it stayed the leader.
pub(crate) fn run(rounds: u64) -> bool {
    let cluster = crate::cluster();
    let before = cluster.status().term();
    for _ in 0..rounds {
        let leader = cluster.leader();
        connections::burst(&cluster.nodes[leader].client_addr, CONNECTIONS);
    }
    println!("{rounds} bursts of {CONNECTIONS} connections, opened and closed at once");
    crate::same_term(&cluster, before)
}
