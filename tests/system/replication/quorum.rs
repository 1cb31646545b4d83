//! Without a majority no write is acknowledged. A node with a wiped disk is refused, because it has
//! lost its promises.

use std::time::Duration;

use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, CommandOutput, wait_until};

#[test]
fn with_two_of_three_nodes_down_writes_time_out_and_are_never_acknowledged() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "before", "1"]).expect_code(0);
    let survivor = cluster.leader();
    for number in (0..3).filter(|number| *number != survivor) {
        cluster.kill(number);
    }
    for attempt in 0..3 {
        let ran = cluster
            .kvcli(["--timeout", "1s", "put", "lonely", &attempt.to_string()])
            .expect_one_of(&[3, 4]);
        assert!(ran.took < WAIT_MAX, "it hangs: {ran}");
    }
    // A read has no unknown outcome.
    cluster.kvcli(["--timeout", "1s", "get", "before"]).expect_code(3);
    // With a majority again, acknowledged writes are still there, and new ones are accepted.
    cluster.start_all();
    assert_eq!(cluster.kvcli(["get", "before"]).expect_code(0).stdout, b"1");
    cluster.kvcli(["put", "after", "2"]).expect_code(0);
}

#[test]
fn a_put_started_a_second_before_the_nodes_succeeds() {
    let mut cluster = Cluster::prepare(3);
    let put = tests::process::spawn(
        cluster.kvcli_command(&cluster.endpoints(), ["put", "early", "bird"]),
    );
    let mut put = put.expect("kvcli starts");
    let_pass(Duration::from_secs(1));
    cluster.start_all();
    assert_eq!(put.wait().expect("it ends").code(), Some(0));
    assert_eq!(cluster.kvcli(["get", "early"]).expect_code(0).stdout, b"bird");
}

#[test]
fn a_cluster_serves_no_request_before_all_initial_members_have_connected() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_node(0);
    cluster.start_node(1);
    wait_until("status says who is missing", WAIT_MAX, || {
        let ran = cluster.kvcli(["--timeout", "2s", "status"]);
        ran.code == 1 && format!("{ran}").contains("n3") && format!("{ran}").contains("forming")
    });
    CommandOutput::until(3, &["n3"], &[4], || cluster.kvcli(["--timeout", "1s", "put", "k", "v"]));
    cluster.start_node(2);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
}

#[test]
fn a_wiped_node_initialised_again_is_refused_by_all_and_never_votes() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "city", "Turin"]).expect_code(0);
    cluster.wait_equal();
    let before = cluster.status().term();
    cluster.kill(0);
    std::fs::remove_dir_all(&cluster.nodes[0].data_dir).expect("wiped");
    cluster.init(0).expect_code(0);
    std::fs::remove_file(&cluster.nodes[0].log_file).expect("its log so far");
    cluster.start_node(0);

    // Its log and those of the others say what has happened and what to do.
    for number in 0..3 {
        let name = cluster.nodes[number].name.clone();
        wait_until(&format!("{name} says what to do"), WAIT_MAX, || {
            cluster.log(number).contains("kvcli member replace")
        });
    }
    // The others go on without it.
    cluster.kvcli_at([1, 2], ["put", "city", "Asti"]).expect_code(0);
    assert_eq!(cluster.kvcli_at([1, 2], ["get", "city"]).expect_code(0).stdout, b"Asti");

    // Its vote would complete a majority now. It must not count: there is no leader, and no write
    // succeeds.
    cluster.kill(1);
    cluster.kvcli_at([2], ["--timeout", "3s", "put", "city", "Rome"]).expect_one_of(&[3, 4]);
    let status = cluster.status();
    assert!(
        status.number("n1", "term").unwrap_or(0) < before,
        "the wiped node took part in a term: {:#}",
        status.0
    );
    cluster.start_node(1);
    wait_until("the two go on", WAIT_MAX, || {
        cluster.kvcli_at([1, 2], ["--timeout", "5s", "put", "city", "Novara"]).code == 0
    });
}
