//! Tests of the first election of a cluster, and disks that are wiped before or after it and have
//! lost their promises.

use node::Bounds;
use sim::{Cluster, DiskCopy};
use wire::{Op, Reply};

use crate::{SEED, cluster, get, is_append, lose_nothing, stopped};

/// Returns whether no other node has a connection with this one.
fn is_refused(cluster: &mut Cluster, node: usize) -> bool {
    (0..3)
        .filter(|other| *other != node)
        .all(|other| !cluster.has_connection(other, node) && !cluster.has_connection(node, other))
}

/// Wipes a node that is down, and starts it.
fn start_wiped(cluster: &mut Cluster, node: usize) {
    cluster.wipe(node);
    cluster.start(node);
}

#[test]
fn a_cluster_forms_soon_in_whatever_order_its_nodes_start() {
    for (order, pause_ms) in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]]
        .into_iter()
        .zip([0, 10, 70, 600, 2_000, 30])
    {
        let mut cluster = stopped();
        for node in order {
            cluster.run_for_ms(pause_ms);
            cluster.start(node);
        }
        let is_formed = |cluster: &mut Cluster| (0..3).all(|node| cluster.status(node).formed);
        assert!(
            cluster.run_until(1_200, is_formed),
            "{order:?}: not within two of the longest election timeouts\n{}",
            cluster.describe()
        );
    }
}

#[test]
fn an_incomplete_cluster_elects_no_leader_and_names_the_missing_node() {
    let mut cluster = stopped();
    cluster.start(0);
    cluster.start(1);
    cluster.run_for_ms(5_000);
    assert_eq!(cluster.leader(), None);
    let requests = [cluster.write(0, &Op::put(b"k", b"v")), cluster.request(1, get())];
    for request in requests {
        assert_eq!(cluster.reply(request), Some(&Reply::Forming { missing: vec!["n3".into()] }));
    }
}

/// A node that is wiped before the cluster forms joins with its new disk. Its greeting has a lower
/// count of starts, but must not be mistaken for a delayed one from the old disk.
#[test]
fn a_node_wiped_before_the_cluster_is_formed_joins_with_its_new_disk() {
    let mut cluster = stopped();
    cluster.start(1);
    cluster.crash(1);
    for node in 0..3 {
        cluster.start(node);
    }
    assert!(
        cluster.run_until(1_000, |cluster| cluster.has_connection(0, 1)
            && cluster.has_connection(2, 1))
    );
    assert_eq!(cluster.leader(), None);
    cluster.crash(1);
    start_wiped(&mut cluster, 1);
    cluster.agree(b"x", 3);
    cluster.crash(1);
    cluster.start(1);
    cluster.agree(b"y", 3);
}

#[test]
fn a_disk_wiped_before_the_cluster_is_formed_does_not_vote_twice_in_a_term() {
    let mut cluster = stopped();
    cluster.start(0);
    cluster.start(1);
    cluster.run_for_ms(1_500);
    cluster.crash(1);
    cluster.crash(0);
    cluster.start(2);
    start_wiped(&mut cluster, 1);
    cluster.run_for_ms(4_000);
    assert_eq!(cluster.leader(), None, "n2 may have voted for n1 in any of these terms");
    cluster.start(0);
    cluster.agree(b"x", 3);
    for (node, count) in [1, 0, 2].into_iter().zip(2..) {
        cluster.crash(node);
        assert_eq!(cluster.agree(b"x", 2), count, "without n{}", node + 1);
        cluster.start(node);
        cluster.run_for_ms(1_000);
    }
}

#[test]
fn a_wiped_node_cannot_elect_a_leader_even_if_only_the_crashed_leader_knew_its_disk() {
    let mut cluster = stopped();
    cluster.lose(|_, _, frame| is_append(frame));
    for node in 0..3 {
        cluster.start(node);
    }
    assert!(cluster.run_until(10_000, |cluster| cluster.leader().is_some()));
    let leader = cluster.leader().expect("it was just there");
    assert_eq!(
        cluster.status(leader).last_log_index.0,
        5,
        "its first batch has a no-op and the announcements of all three disks"
    );
    let wiped = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    cluster.run_for_ms(100); // the leader syncs the batch, and its appends are lost
    cluster.crash(leader);
    cluster.crash(wiped);
    lose_nothing(&mut cluster);
    start_wiped(&mut cluster, wiped);
    cluster.run_for_ms(5_000);
    assert_eq!(
        (cluster.leader(), cluster.status(other).last_log_index.0),
        (None, 1),
        "n{} has forgotten its vote",
        wiped + 1
    );
    cluster.start(leader);
    assert_eq!(cluster.status(leader).last_log_index.0, 5, "the batch has survived the crash");
    cluster.lose(|_, _, frame| matches!(frame, wire::PeerFrame::Raft { .. }));
    cluster.run_for_ms(2_000);
    assert!(!cluster.has_connection(wiped, leader), "the batch counts before it is committed");
    lose_nothing(&mut cluster);
    cluster.agree(b"x", 2);
    assert_eq!(cluster.status(wiped).last_log_index.0, 1);
    assert!(is_refused(&mut cluster, wiped));
    cluster.crash(leader);
    cluster.run_for_ms(5_000);
    assert_eq!(
        cluster.leader(),
        None,
        "with the vote of n{} another node would lead without the write",
        wiped + 1
    );
}

#[test]
fn a_wiped_node_is_disconnected_by_a_node_that_learns_of_its_old_disk() {
    let mut cluster = stopped();
    cluster.lose(|_, _, frame| is_append(frame));
    for node in 0..3 {
        cluster.start(node);
    }
    assert!(cluster.run_until(10_000, |cluster| cluster.leader().is_some()));
    let leader = cluster.leader().expect("it was just there");
    let wiped = (leader + 1) % 3;
    let unaware = (leader + 2) % 3;
    cluster.lose(move |_, to, frame| to == unaware && is_append(frame));
    cluster.agree(b"x", 2);
    assert_eq!(cluster.status(unaware).last_log_index.0, 1);
    cluster.crash(leader);
    cluster.crash(wiped);
    start_wiped(&mut cluster, wiped);
    cluster.run_for_ms(2_000);
    assert!(cluster.has_connection(unaware, wiped) && cluster.has_connection(wiped, unaware));
    assert_eq!(cluster.leader(), None);
    lose_nothing(&mut cluster);
    cluster.start(leader);
    assert_eq!(cluster.agree(b"y", 2), 2);
    assert!(is_refused(&mut cluster, wiped));
    // An idle log does not grow.
    let before = cluster.status(leader).last_log_index;
    cluster.run_for_ms(10_000);
    assert_eq!(cluster.status(leader).last_log_index, before);
}

#[test]
fn a_node_restored_from_a_disk_copy_is_refused_if_it_lacks_acknowledged_entries() {
    let mut cluster = cluster();
    cluster.agree(b"x", 3);
    let leader = cluster.one_leader();
    let copied = (leader + 1) % 3;
    let other = (leader + 2) % 3;
    let whole = cluster.copy_disk(copied);
    restart_on(&mut cluster, copied, whole);
    assert!(!is_refused(&mut cluster, copied), "it has all that it had acknowledged");

    let old = cluster.copy_disk(copied);
    cluster.crash(other);
    cluster.agree(b"y", 2); // only the leader and the copied node have it
    cluster.start(other);
    restart_on(&mut cluster, copied, old);
    assert!(is_refused(&mut cluster, copied));
    cluster.agree(b"z", 2);
    cluster.crash(leader);
    cluster.run_for_ms(5_000);
    assert!(is_refused(&mut cluster, copied), "the other node refuses it, too");
    assert_eq!(cluster.leader(), None, "its vote would have elected a leader");
    cluster.start(leader);
    cluster.agree(b"!", 2);
}

#[test]
fn an_old_disk_copy_is_refused_also_after_many_restarts_with_a_long_log() {
    let mut cluster = Cluster::in_cloud(SEED, 3, Bounds::default());
    let leader = cluster.one_leader();
    let copied = (leader + 1) % 3;
    for _ in 0..4 {
        cluster.write(leader, &Op::put(b"k", &vec![1; 200_000]));
        cluster.run_for_ms(100);
    }
    let restart = |cluster: &mut Cluster| {
        cluster.kill(copied);
        cluster.start(copied);
        cluster.run_for_ms(400);
    };
    for _ in 0..=data::limits::STARTS_MAX {
        restart(&mut cluster);
    }
    let old = cluster.copy_disk(copied);
    restart(&mut cluster);
    restart_on(&mut cluster, copied, old);
    assert!(is_refused(&mut cluster, copied));
}

/// Starts a node on this copy of its disk.
fn restart_on(cluster: &mut Cluster, node: usize, copy: DiskCopy) {
    cluster.crash(node);
    cluster.restore_disk(node, copy);
    cluster.start(node);
    cluster.run_for_ms(1_000);
}
