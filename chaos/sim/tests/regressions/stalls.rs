//! Tests that a stalled disk costs the clients nothing, and that its node survives a crash.

use node::Bounds;
use sim::{Cluster, RequestId};
use wire::{ClaimState, LeaseId, LeaseOp, LockOp, NewLease, Op, Query, Reply, Request};

use crate::troubles::longest_gap_ms;
use crate::{SEED, get, health_findings};

const FOR_EVER_MS: u64 = 1_000_000;

/// Returns a cluster on cloud volumes that has been written to, and its leader.
fn busy(bounds: Bounds) -> (Cluster, usize) {
    let mut cluster = Cluster::in_cloud(SEED, 3, bounds);
    let leader = cluster.one_leader();
    longest_gap_ms(&mut cluster, 500);
    (cluster, leader)
}

fn reply_within(cluster: &mut Cluster, ms: u64, request: RequestId) -> Option<Reply> {
    cluster.run_until(ms, |cluster| cluster.reply(request).is_some());
    cluster.reply(request).cloned()
}

fn reads_at_once(cluster: &mut Cluster, node: usize) -> bool {
    let read = cluster.request(node, get());
    matches!(reply_within(cluster, 50, read), Some(Reply::Records { .. }))
}

#[test]
fn reads_and_writes_go_on_while_any_one_disk_stalls() {
    for (step, stall_ms) in [(0, 100), (0, 1_500), (1, 100), (1, FOR_EVER_MS)] {
        let (mut cluster, leader) = busy(Bounds::default());
        let term = cluster.term(leader);
        cluster.stall_disk((leader + step) % 3, stall_ms);
        for _ in 0..30 {
            let gap_ms = longest_gap_ms(&mut cluster, 100);
            assert!(gap_ms <= 20, "no write for {gap_ms} ms in a stall of {stall_ms} ms");
            assert!((0..3).all(|node| reads_at_once(&mut cluster, node)));
        }
        assert_eq!(cluster.term(leader), term);
    }
}

#[test]
fn a_leader_whose_disk_stalls_for_ever_hands_over_and_is_reported() {
    let (mut cluster, leader) = busy(Bounds::default());
    cluster.stall_disk(leader, FOR_EVER_MS);
    let gap_ms = longest_gap_ms(&mut cluster, 4_000);
    assert!(gap_ms <= 40, "no write for {gap_ms} ms");
    assert!(cluster.leader().is_some_and(|new| new != leader));
    assert_eq!(cluster.report().leader_changes, 2);
    assert!(health_findings(&cluster, leader).contains("its disk has not answered for 3 s"));
}

#[test]
fn a_renewed_lock_outlasts_a_stall_of_the_leaders_disk_and_an_abandoned_key_expires() {
    let (mut cluster, leader) = busy(Bounds::default());
    let clerk = cluster.clerk();
    let mut position_of = |op: Op<'_>| match cluster.done(clerk, op.into()) {
        Reply::Written(written) => written.position,
        other => panic!("{other:?}"),
    };
    let lease = LeaseId::granted_at(position_of(Op::Lease(LeaseOp::Grant { ttl_ms: 500 })));
    let claim = LockOp::Claim { name: b"lock", shared: false, lease: lease.into() };
    let token = position_of(Op::Lock(claim));
    cluster.write(leader, &Op::put_leased(b"abandoned", b"v", NewLease::Ttl { ttl_ms: 1_000 }));
    cluster.stall_disk(leader, FOR_EVER_MS);
    let follower = (leader + 1) % 3;
    for round in 0..30 {
        cluster.done(clerk, Op::Lease(LeaseOp::Keep { lease }).into());
        longest_gap_ms(&mut cluster, 150);
        if !(4..10).contains(&round) {
            assert_eq!(cluster.peek(follower, b"abandoned").is_some(), round < 4);
        }
    }
    let query = Query::WaitLock { name: b"lock".to_vec(), token, wait_ms: 0, unused: false };
    let wait = cluster.request(follower, Request::Read(query));
    let reply = reply_within(&mut cluster, 50, wait);
    assert!(matches!(reply, Some(Reply::Claim { state: ClaimState::Held, .. })), "{reply:?}");
    assert!(cluster.leader().is_some_and(|new| new != leader));
}

#[test]
fn a_second_stall_of_the_leaders_disk_holds_up_large_writes_no_longer_than_the_first() {
    let (mut cluster, leader) = busy(Bounds::default());
    cluster.stall_disk(leader, 1_500);
    longest_gap_ms(&mut cluster, 1_400);
    cluster.stall_disk(leader, FOR_EVER_MS);
    longest_gap_ms(&mut cluster, 150);
    assert_eq!(cluster.leader(), Some(leader));
    let clerk = cluster.clerk();
    let began_ms = cluster.now_ms();
    for _ in 0..30 {
        cluster.done(clerk, Op::put(b"k", &vec![1; 100_000]).into());
    }
    let took_ms = cluster.now_ms() - began_ms;
    assert!(took_ms < 1_000, "{took_ms} ms");
}

#[test]
fn if_all_disks_stall_reads_go_on_and_nobody_hands_over() {
    let (mut cluster, leader) = busy(Bounds::default());
    let term = cluster.term(leader);
    for node in 0..3 {
        cluster.stall_disk(node, 25_000);
    }
    let write = cluster.write(leader, &Op::put(b"other", b"v"));
    for _ in 0..38 {
        cluster.run_for_ms(500);
        assert!((0..3).all(|node| reads_at_once(&mut cluster, node)), "{}", cluster.describe());
    }
    assert_eq!(cluster.reply(write), None);
    assert!(matches!(reply_within(&mut cluster, 8_000, write), Some(Reply::Written(_))));
    assert_eq!([0, 1, 2].map(|node| cluster.term(node)), [term; 3]);
}

/// Asserts that `leader` stays, and answers reads for some `seconds` while writes arrive.
fn assert_reads_go_on(cluster: &mut Cluster, leader: usize, seconds: u64) {
    let term = cluster.term(leader);
    for _ in 0..2 * seconds {
        longest_gap_ms(cluster, 20);
        cluster.run_for_ms(480);
        assert!(reads_at_once(cluster, leader), "{}", cluster.describe());
    }
    assert_eq!(cluster.term(leader), term);
}

#[test]
fn reads_go_on_while_the_disks_of_the_leader_and_of_one_follower_stall() {
    let (mut cluster, leader) = busy(Bounds::default());
    cluster.stall_disk(leader, FOR_EVER_MS);
    cluster.stall_disk((leader + 1) % 3, FOR_EVER_MS);
    assert_reads_go_on(&mut cluster, leader, 8);
}

/// The follower needs entries from the stalled disk, so in the end only another leader can commit.
#[test]
fn a_stalled_leader_serves_reads_for_a_while_before_it_leaves_a_catch_up_to_another() {
    let (mut cluster, leader) = busy(Bounds::default());
    let behind = (leader + 1) % 3;
    cluster.kill(behind);
    for _ in 0..30 {
        cluster.write(leader, &Op::put(b"large", &vec![1; 100_000]));
        cluster.run_for_ms(150);
    }
    cluster.stall_disk(leader, FOR_EVER_MS);
    longest_gap_ms(&mut cluster, 500);
    cluster.start(behind);
    assert_reads_go_on(&mut cluster, leader, 2);
    cluster.run_for_ms(2_500);
    assert!(longest_gap_ms(&mut cluster, 200) <= 20, "{}", cluster.describe());
}

#[test]
fn a_stalled_node_keeps_few_unsaved_entries_and_then_sends_its_readers_elsewhere() {
    for step in 0..2 {
        let (mut cluster, leader) = busy(Bounds::default());
        let stalled = (leader + step) % 3;
        let saved = cluster.status(stalled).last_log_index;
        cluster.stall_disk(stalled, FOR_EVER_MS);
        let clerk = cluster.clerk();
        for _ in 0..150 {
            cluster.done(clerk, Op::put(b"k", &vec![1; 100_000]).into());
        }
        cluster.run_for_ms(500);
        let unsaved_count = cluster.status(stalled).last_log_index.0 - saved.0;
        assert!(unsaved_count < 110, "{unsaved_count} entries of 100 kB");
        let read = cluster.request(stalled, get());
        assert!(matches!(reply_within(&mut cluster, 20, read), Some(Reply::NotLeader { .. })));
    }
}

/// Snapshots are due while the node applies entries that it has not saved.
#[test]
fn a_node_that_has_applied_more_than_it_has_saved_survives_a_power_cut() {
    for (step, crash_ms) in (0..2).flat_map(|step| (0..12).map(move |n| (step, 400 + 90 * n))) {
        let (mut cluster, leader) = busy(Bounds { log_entries_default: 50, ..Bounds::default() });
        let slow = (leader + step) % 3;
        cluster.set_sync_ms(slow, 80);
        longest_gap_ms(&mut cluster, crash_ms);
        cluster.crash(slow);
        cluster.set_sync_ms(slow, 1);
        cluster.start(slow);
        assert!(!cluster.status(slow).setup.refilling, "it has lost nothing that it had promised");
        cluster.agree(b"x", 3);
    }
}

#[test]
fn without_aio_a_stall_of_the_leaders_disk_costs_one_election() {
    let (mut cluster, leader) = busy(Bounds::default());
    for node in 0..3 {
        cluster.refuse_aio(node);
    }
    cluster.stall_disk(leader, 5_000);
    let gap_ms = longest_gap_ms(&mut cluster, 8_000);
    assert!((300..700).contains(&gap_ms), "no write for {gap_ms} ms");
    assert_eq!(cluster.report().leader_changes, 2);
}
