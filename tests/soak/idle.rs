//! Connections that were idle for long still get replies.

use std::time::Duration;

use tests::connections::IdleClients;
use tests::wait::let_pass;

const CONNECTIONS: usize = 4_000;

/// Opens many connections to the leader, leaves them idle for `seconds`, and panics unless each
/// then gets a reply.
pub(crate) fn run(seconds: u64) -> bool {
    let cluster = crate::cluster();
    let leader = cluster.leader();
    let mut connections = IdleClients::at(&cluster, leader, CONNECTIONS);
    let_pass(Duration::from_secs(seconds));
    connections.expect_answers();
    println!("{CONNECTIONS} connections to one node, idle for {seconds} s: every one was answered");
    println!("  its resident memory grew by {} KiB with them", connections.grown_kib);
    true
}
