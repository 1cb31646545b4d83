//! A leader that was paused during an election still believes that it leads when it is resumed: it
//! must not answer reads from its old state.

use std::time::Duration;

use tests::Cluster;
use tests::cluster::CALM_TICKS;
use tests::load::Load;
use tests::raw::Raw;
use tests::wait::let_pass;
use wire::{Query, Reply, Request};

const PAUSE: Duration = Duration::from_secs(5);

#[test]
fn a_leader_paused_for_5_s_under_load_answers_nothing_stale() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "register", "old"]).expect_code(0);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    let load = Load::start(&cluster.endpoints(), 4);
    load.wait_progress(20);
    // Connected before the pause, so that the read below needs no handshake.
    let (mut by_hand, _) = Raw::client(&cluster.nodes[leader].client_addr);

    cluster.pause(leader);
    let_pass(PAUSE);
    cluster.kvcli_at(others, ["put", "register", "new"]).expect_code(0);
    // Sent after that put was acknowledged. The request waits in the paused node's socket, and is
    // one of the first inputs after the pause.
    by_hand.request(1, &Request::Read(Query::get(b"register")));
    cluster.resume(leader);

    match by_hand.reply() {
        (1, Reply::Records { records, .. }) => {
            assert_eq!(String::from_utf8_lossy(&records[0].value), "new", "a stale read")
        }
        (1, Reply::NotLeader { .. } | Reply::LeadershipLost | Reply::Busy { .. }) => {}
        other => panic!("an unexpected answer: {other:?}"),
    }
    for _ in 0..20 {
        let ran = cluster.kvcli_at([leader], ["get", "register"]).expect_code(0);
        assert_eq!(ran.stdout, b"new", "a stale read\n{ran}");
    }
    load.wait_progress(20);
    let recording = load.stop();
    recording.check_all(&cluster.endpoints());
    assert!(recording.done() > 0);
    cluster.wait_healthy();
    cluster.wait_equal();
}

#[test]
fn a_deposed_leader_that_is_resumed_alone_answers_no_read() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "register", "old"]).expect_code(0);
    let leader = cluster.leader();
    let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    let (mut by_hand, _) = Raw::client(&cluster.nodes[leader].client_addr);
    cluster.pause(leader);
    // Let the others close their connections to it, so that no new messages wait in its sockets.
    let_pass(Duration::from_secs(2));
    cluster.kvcli_at(others.clone(), ["put", "register", "new"]).expect_code(0);
    // No node can tell it that it was deposed, so only the missing majority can prevent an answer.
    for number in &others {
        cluster.pause(*number);
    }
    by_hand.request(1, &Request::Read(Query::get(b"register")));
    cluster.resume(leader);
    let answer = by_hand.reply_within(Duration::from_millis(1500));
    assert!(!matches!(answer, Some((_, Reply::Records { .. }))), "it answered alone: {answer:?}");
    for number in &others {
        cluster.resume(*number);
    }
    let ran = cluster.kvcli_at([leader], ["get", "register"]).expect_code(0);
    assert_eq!(ran.stdout, b"new", "a stale read\n{ran}");
}

#[test]
fn a_paused_follower_does_not_disturb_the_cluster_when_it_is_resumed() {
    let mut cluster = Cluster::prepare(3);
    cluster.start_all_calm(CALM_TICKS);
    // Only this node has the default election timeout.
    let follower = cluster.follower();
    cluster.kill(follower);
    cluster.nodes[follower].run_args = Vec::new();
    cluster.start_node(follower);
    cluster.wait_healthy();
    let load = Load::start(&cluster.endpoints(), 2);
    load.wait_progress(20);
    let before = cluster.status().term();
    cluster.pause(follower);
    let_pass(Duration::from_secs(2)); // longer than its election timeout
    load.wait_progress(20);
    cluster.resume(follower);
    load.wait_progress(50);
    load.stop();
    cluster.wait_healthy();
    assert_eq!(cluster.status().term(), before, "its missed heartbeats must not start an election");
    cluster.wait_equal();
}
