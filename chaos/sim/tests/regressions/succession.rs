//! Tests that a member with `--avoid-leading` leads only while it must, and that leadership always
//! settles.

use sim::Cluster;
use wire::{BusyReason, Op, Reply, Request};

use crate::troubles::longest_gap_ms;
use crate::{health_findings, stopped};

/// The index of the node that runs with `--avoid-leading`, as one on a small machine would.
const SMALL: usize = 2;

/// Starts a cluster in which `SMALL` avoids leading, after `configure` has adjusted it.
fn cluster_with(configure: impl FnOnce(&mut Cluster)) -> Cluster {
    let mut cluster = stopped();
    cluster.avoid_leading(SMALL);
    configure(&mut cluster);
    for node in 0..3 {
        cluster.start(node);
        cluster.run_for_ms(3);
    }
    cluster.run_for_ms(2_000);
    cluster
}

#[track_caller]
fn assert_lasting_leader(cluster: &mut Cluster) -> usize {
    longest_gap_ms(cluster, 4_000);
    let changes = cluster.report().leader_changes;
    longest_gap_ms(cluster, 6_000);
    assert_eq!(cluster.report().leader_changes, changes);
    cluster.one_leader()
}

#[test]
fn a_member_that_avoids_leading_does_not_delay_failover_to_another_voter() {
    let mut cluster = cluster_with(|_| {});
    for _ in 0..6 {
        let old = cluster.one_leader();
        cluster.kill(old);
        assert!(cluster.run_until(50, |cluster| cluster.leads(1 - old)));
        cluster.start(old);
        cluster.run_for_ms(500);
        cluster.request(1 - old, Request::TransferLeader { to: None });
        assert!(cluster.run_until(50, |cluster| cluster.leads(old)));
        cluster.run_for_ms(500);
        cluster.pause(old, 700);
        assert!(cluster.run_until(650, |cluster| cluster.leads(1 - old)));
    }
}

#[test]
fn a_member_that_avoids_leading_is_elected_if_only_it_has_a_write_and_then_hands_over() {
    let mut cluster = cluster_with(|_| {});
    let old = cluster.one_leader();
    cluster.cut_one_way(old, 1 - old);
    cluster.write(old, &Op::put(b"k", b"v"));
    cluster.run_for_ms(5);
    cluster.heal();
    cluster.kill(old);
    assert!(cluster.run_until(50, |cluster| cluster.leads(SMALL)));
    assert!(cluster.run_until(500, |cluster| cluster.leads(1 - old)));
    assert!(cluster.peek(1 - old, b"k").is_some());
}

#[test]
fn members_that_all_avoid_leading_have_a_lasting_leader_and_a_quick_failover() {
    let mut cluster = cluster_with(|cluster| {
        for node in 0..3 {
            cluster.avoid_leading(node);
        }
    });
    let leader = assert_lasting_leader(&mut cluster);
    cluster.kill(leader);
    assert!(cluster.run_until(100, |cluster| cluster.leader().is_some()));
}

#[test]
#[ignore = "full tier"]
fn a_slow_leader_does_not_hand_over_to_members_that_avoid_leading() {
    let mut cluster = cluster_with(|cluster| cluster.avoid_leading(1));
    cluster.set_sync_ms(0, 50);
    assert_eq!(assert_lasting_leader(&mut cluster), 0);
}

#[test]
#[ignore = "full tier"]
fn a_member_that_avoids_leading_stays_leader_while_the_preferred_voter_lacks_memory() {
    let mut cluster = cluster_with(|cluster| {
        cluster.avoid_leading(1);
        cluster.set_max_data_bytes(0, 10_000);
    });
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"long", &[1; 20_000]).into());
    assert_ne!(assert_lasting_leader(&mut cluster), 0);
    assert!(health_findings(&cluster, 0).ends_with("so it may run out of memory and stop"));
}

#[test]
fn a_member_that_avoids_leading_hands_over_despite_having_slightly_more_memory() {
    let mut cluster = cluster_with(|cluster| {
        for (node, bytes) in [1_000_000, 1_000_000, 1_004_096].into_iter().enumerate() {
            cluster.set_max_data_bytes(node, bytes);
        }
    });
    let leader = cluster.one_leader();
    cluster.request(leader, Request::TransferLeader { to: Some("n3".into()) });
    assert!(cluster.run_until(50, |cluster| cluster.leads(SMALL)));
    assert!(cluster.run_until(500, |cluster| !cluster.leads(SMALL)));
}

#[test]
fn a_just_restarted_voter_is_preferred_to_a_member_that_avoids_leading() {
    let mut cluster = cluster_with(|_| {});
    let old = cluster.one_leader();
    cluster.kill(1 - old);
    cluster.start(1 - old);
    longest_gap_ms(&mut cluster, 50);
    cluster.request(old, Request::TransferLeader { to: None });
    assert!(cluster.run_until(50, |cluster| cluster.leads(1 - old)));
}

#[test]
fn a_member_warns_if_its_data_limit_is_too_high_for_its_memory() {
    let mut cluster = cluster_with(|cluster| cluster.set_machine(SMALL, 1_000_000, 1 << 40));
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"long", &vec![1; 400_000]).into());
    cluster.run_for_ms(200);
    assert!(health_findings(&cluster, SMALL).ends_with("so it may run out and stop"));
}

#[test]
fn a_leader_out_of_memory_for_data_replies_busy_and_hands_over() {
    let mut cluster = cluster_with(|cluster| cluster.set_max_data_bytes(0, 10_000));
    let leader = cluster.one_leader();
    cluster.request(leader, Request::TransferLeader { to: Some("n1".into()) });
    cluster.run_for_ms(200);
    let write = cluster.write(0, &Op::put(b"long", &[1; 20_000]));
    cluster.run_for_ms(200);
    assert_eq!(cluster.reply(write), Some(&Reply::Busy { reason: BusyReason::HandingOver }));
    assert!(cluster.leads(1));
}

#[test]
fn a_write_above_the_data_limit_of_a_temporary_leader_still_succeeds() {
    let mut cluster = cluster_with(|cluster| cluster.set_max_data_bytes(SMALL, 10_000));
    let old = cluster.one_leader();
    cluster.request(old, Request::TransferLeader { to: Some("n3".into()) });
    assert!(cluster.run_until(50, |cluster| cluster.leads(SMALL)));
    cluster.kill(old);
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"long", &[1; 20_000]).into());
}
