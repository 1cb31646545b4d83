//! A leader sends a heartbeat as soon as a follower is connected again.

use tests::wait::WAIT_MAX;
use tests::{Cluster, wait_until};

#[test]
fn a_restarted_follower_finds_the_leader_before_the_next_heartbeat_is_due() {
    let mut cluster = Cluster::prepare(2);
    // The heartbeats of n1 are 500 s apart, which is longer than this test waits.
    cluster.nodes[0].run_args.extend(
        ["--tick=500ms", "--heartbeat-ticks=1000", "--election-ticks=2000"].map(String::from),
    );
    // n2 leads first, and must not step down if the machine stalls: n1 would not vote again in
    // time.
    cluster.nodes[1].run_args.push("--election-ticks=300".to_owned());
    cluster.start_all();
    wait_until("n1 leads", WAIT_MAX, || cluster.kvcli(["transfer-leader", "n1"]).code == 0);

    let old_len = cluster.log(0).len();
    cluster.kill(1);
    wait_until("n1 has lost n2", WAIT_MAX, || cluster.log(0)[old_len..].contains("is lost"));

    let old_len = cluster.log(1).len();
    cluster.start_node(1);
    wait_until("n2 follows n1 again", WAIT_MAX, || {
        cluster.log(1)[old_len..].contains("follows n1")
    });
}
