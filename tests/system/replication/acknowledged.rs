//! No acknowledged write is lost or done twice, whichever node is killed. With SIGKILL no handler
//! runs and no buffer is flushed.

mod stops; // a node that gets SIGTERM answers the requests that it has received

use std::time::Duration;

use test_support::effort;
use tests::Cluster;
use tests::load::{AppendRecording, Load};
use tests::wait::let_pass;

const CLIENTS: usize = 4;
const ROUNDS: usize = 5;
/// The minimum number of acknowledged appends between two kills.
const PROGRESS: usize = 40;

fn check(cluster: &Cluster, recording: &AppendRecording) {
    recording.check_all(&cluster.endpoints());
    cluster.wait_equal();
}

/// Kills the node that `choose` names and starts it again, in a loop under load.
fn kill_in_a_loop(choose: impl Fn(&Cluster) -> usize) {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster.endpoints(), CLIENTS);
    for _ in 0..effort::share(ROUNDS).max(2) {
        load.wait_progress(PROGRESS);
        let victim = choose(&cluster);
        cluster.kill(victim);
        load.wait_progress(PROGRESS); // the other two go on
        cluster.start_node(victim);
    }
    load.wait_progress(PROGRESS);
    let recording = load.stop();
    cluster.wait_healthy();
    check(&cluster, &recording);
}

#[test]
fn appends_survive_sigkill_of_the_leader_in_a_loop() {
    kill_in_a_loop(Cluster::leader);
}

#[test]
fn appends_survive_sigkill_of_a_follower_in_a_loop() {
    kill_in_a_loop(Cluster::follower);
}

#[test]
fn appends_survive_sigkill_of_all_nodes_in_a_loop() {
    let mut cluster = Cluster::start(3);
    let load = Load::start(&cluster.endpoints(), CLIENTS);
    for _ in 0..effort::share(ROUNDS).max(2) {
        load.wait_progress(PROGRESS);
        cluster.kill_all();
        cluster.start_all();
    }
    load.wait_progress(PROGRESS);
    let recording = load.stop();
    cluster.wait_healthy();
    check(&cluster, &recording);
}

#[test]
fn a_majority_of_restarted_nodes_keeps_writes_that_the_third_has_missed() {
    // The third node stops before the writes. The two others are killed and started, so only their
    // disks hold the writes.
    let mut cluster = Cluster::start(3);
    let absent = cluster.follower();
    cluster.kill(absent);
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    cluster.kill_all();
    cluster.start_all();
    assert_eq!(cluster.kvcli(["get", "city"]).expect_code(0).stdout, b"Turin");
}

#[test]
fn sigterm_makes_a_node_exit_0_and_a_restart_keeps_its_data() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    for number in 0..3 {
        let status = cluster.terminate(number);
        assert_eq!(
            status.code(),
            Some(0),
            "{} after SIGTERM: {status}\n{}",
            cluster.nodes[number].name,
            cluster.log(number)
        );
    }
    let_pass(Duration::from_millis(100));
    cluster.start_all();
    assert_eq!(cluster.kvcli(["get", "city"]).expect_code(0).stdout, b"Turin");
}
