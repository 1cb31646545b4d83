//! Tests that a lease's TTL runs only while the lease could be renewed.

use std::num::NonZeroU64;

use sim::{Cluster, Conditions, Limits};
use wire::{LeaseId, LeaseOp, NewLease, Op, PeerFrame, Reply, WriteError};

const TTL_MS: u64 = 10_000;
const OUTAGE_MS: u64 = 13_000;

/// Calls `disturb` with the leader when a leased key has 4 s left. Returns how long the key lasts
/// once there is a leader again.
fn left_ms_after(node_count: usize, disturb: impl FnOnce(&mut Cluster, usize)) -> u64 {
    let mut cluster = Cluster::new(1, node_count, Conditions::reliable(), Limits::default());
    let leader = cluster.one_leader();
    cluster.run_for_ms(1_000); // until the cluster is formed
    let lease = NewLease::Ttl { ttl_ms: TTL_MS };
    cluster.write(leader, &Op::put_leased(b"k", b"v", lease));
    cluster.run_for_ms(TTL_MS - 4_000);
    disturb(&mut cluster, leader);
    assert!(cluster.run_until(TTL_MS, |cluster| cluster.leader().is_some()));
    let began_ms = cluster.now_ms();
    assert!(cluster.run_until(3 * TTL_MS, |cluster| {
        cluster.leader().is_some_and(|leader| cluster.peek(leader, b"k").is_none())
    }));
    cluster.now_ms() - began_ms
}

#[track_caller]
fn assert_lease_continues(node_count: usize, disturb: impl FnOnce(&mut Cluster, usize)) {
    let left_ms = left_ms_after(node_count, disturb);
    assert!((3_500..5_000).contains(&left_ms), "{left_ms} ms with {node_count} nodes");
}

#[test]
fn a_lease_does_not_count_down_while_a_majority_is_down() {
    assert_lease_continues(3, |cluster, leader| {
        for other in 1..3 {
            cluster.crash((leader + other) % 3);
        }
        cluster.propose_no_wait(leader, b"so that it is elected again");
        cluster.run_for_ms(OUTAGE_MS);
        cluster.start((leader + 1) % 3);
    });
}

#[test]
fn a_lease_does_not_count_down_while_no_side_of_a_partition_has_a_majority() {
    assert_lease_continues(5, |cluster, leader| {
        for other in 2..5 {
            cluster.disconnect((leader + other) % 5);
        }
        cluster.run_for_ms(OUTAGE_MS);
        for node in 0..5 {
            cluster.connect(node);
        }
    });
}

#[test]
fn a_lease_does_not_count_down_while_all_nodes_are_paused() {
    for node_count in [1, 3] {
        assert_lease_continues(node_count, |cluster, _| {
            for node in 0..node_count {
                cluster.pause(node, OUTAGE_MS);
            }
            cluster.run_for_ms(OUTAGE_MS);
        });
    }
}

#[test]
fn a_lease_does_not_count_down_while_the_disks_are_full() {
    assert_lease_continues(3, |cluster, leader| {
        for node in 0..3 {
            cluster.fill_disk(node);
        }
        cluster.propose_no_wait(leader, &vec![0; 1 << 20]);
        cluster.run_for_ms(OUTAGE_MS);
        for node in 0..3 {
            cluster.free_disk(node);
        }
    });
}

#[test]
fn electing_a_freshly_restarted_node_does_not_reset_the_ttl_of_a_lease() {
    assert_lease_continues(3, |cluster, leader| {
        for follower in [(leader + 1) % 3, (leader + 2) % 3] {
            cluster.crash(follower);
            cluster.start(follower);
            cluster.run_for_ms(150);
        }
        cluster.crash(leader);
    });
}

/// A renewal of a missing lease keeps its refusal, although the lease is granted before the retry.
/// Other clients renew the lease all the time, so the simulator's checks cannot tell from its
/// deadline whether the retry ran. The checks must accept the refusal.
#[test]
#[ignore = "full tier"]
fn a_refused_renewal_stays_refused_if_its_lease_is_granted_before_the_retry() {
    let mut cluster = crate::cluster();
    let leader = cluster.one_leader();
    let clerk = cluster.clerk();
    let lease = LeaseId(NonZeroU64::MAX);
    let keep = Op::Lease(LeaseOp::Keep { lease });
    cluster.done(clerk, Op::put(b"opens the session", b"").into());
    // Nothing commits, so the next leader does not know the first result, and logs the retry.
    cluster.lose(|_, _, frame| {
        matches!(frame, PeerFrame::Raft { message: raft::Message::AppendReply { .. }, .. })
    });
    let renewal = cluster.submit(clerk, keep.into(), OUTAGE_MS);
    cluster.run_for_ms(20);
    cluster.write(leader, &Op::Lease(LeaseOp::GrantAs { lease, ttl_ms: TTL_MS }));
    cluster.run_for_ms(20);
    cluster.crash(leader);
    for _ in 0..2_000 {
        if let Some(leader) = cluster.leader() {
            cluster.write(leader, &keep);
        }
        cluster.run_for_ms(1);
    }
    crate::lose_nothing(&mut cluster);
    cluster.run_for_ms(3_000);
    match cluster.outcome(renewal) {
        Some(Ok(Reply::Written(written))) => {
            assert_eq!(written.outcome, WriteError::LeaseNotFound.into());
        }
        other => panic!("{other:?}"),
    }
}
