//! Tests with more writes than a cluster can take at once, at the leader and through a follower.

use sim::{Cluster, RequestId};
use wire::{LeaseId, LeaseOp, Op, OwnedOp, PeerFrame, RangeRead, Reply, Step, Txn};

use crate::{cluster, is_append};

fn wait(cluster: &mut Cluster, request: RequestId) -> &Reply {
    cluster.run_until(60_000, |cluster| cluster.reply(request).is_some());
    cluster.reply(request).expect("a reply within a minute")
}

struct SlowCluster {
    cluster: Cluster,
    leader: usize,
    lease: LeaseId,
}

/// Returns a cluster with slow disks, its leader, and a granted lease.
fn slow_cluster() -> SlowCluster {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let grant = cluster.write(leader, &Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 }));
    let Reply::Written(granted) = *wait(&mut cluster, grant) else { panic!("no lease") };
    for node in 0..3 {
        cluster.set_sync_ms(node, 40);
    }
    SlowCluster { cluster, leader, lease: LeaseId::granted_at(granted.position) }
}

fn upload(cluster: &mut Cluster, node: usize, mib: usize) -> Vec<RequestId> {
    let value = &vec![1; 1 << 20];
    (0..mib).map(|_| cluster.write(node, &Op::put(b"k", value))).collect()
}

fn written_count(cluster: &Cluster, writes: &[RequestId]) -> usize {
    writes.iter().filter(|write| matches!(cluster.reply(**write), Some(Reply::Written(_)))).count()
}

fn read_in_transaction(cluster: &mut Cluster, node: usize) -> RequestId {
    let txn = Txn { then: vec![Step::Read(RangeRead::prefix("k"))], ..Txn::default() };
    cluster.write(node, &OwnedOp::from(&txn).borrow().expect("a valid transaction"))
}

#[test]
fn a_lease_renewal_overtakes_queued_writes_even_when_the_queue_is_full() {
    for distance in [0, 1] {
        let SlowCluster { mut cluster, leader, lease } = slow_cluster();
        let node = (leader + distance) % 3;
        let puts = upload(&mut cluster, node, 65);
        let renewal = cluster.write(node, &Op::Lease(LeaseOp::Keep { lease }));
        assert!(matches!(wait(&mut cluster, renewal), Reply::Written(_)));
        assert!(written_count(&cluster, &puts) <= 4);
        assert!(matches!(cluster.reply(puts[64]), Some(Reply::Busy { .. })));
    }
}

#[test]
fn a_burst_of_writes_at_a_follower_is_queued_and_succeeds() {
    let SlowCluster { mut cluster, leader, .. } = slow_cluster();
    let puts = upload(&mut cluster, (leader + 1) % 3, 24);
    for put in &puts {
        assert!(matches!(wait(&mut cluster, *put), Reply::Written(_)));
    }
}

#[test]
fn a_write_forwarded_by_a_follower_overtakes_a_backlog_of_writes_sent_to_the_leader() {
    let SlowCluster { mut cluster, leader, .. } = slow_cluster();
    let direct = upload(&mut cluster, leader, 16);
    let forwarded = upload(&mut cluster, (leader + 1) % 3, 1)[0];
    assert!(matches!(wait(&mut cluster, forwarded), Reply::Written(_)));
    assert!(written_count(&cluster, &direct) <= 6);
}

#[test]
fn the_reads_of_a_forwarded_transaction_are_served_by_the_follower() {
    let SlowCluster { mut cluster, leader, .. } = slow_cluster();
    upload(&mut cluster, leader, 1);
    cluster.lose(|_, _, frame| {
        matches!(frame, PeerFrame::ForwardReply { reply: Reply::Transacted { .. }, .. })
    });
    for read in [(); 32].map(|()| read_in_transaction(&mut cluster, (leader + 1) % 3)) {
        let Reply::Transacted { reads: Some(pages), .. } = wait(&mut cluster, read) else {
            panic!("no reads")
        };
        assert_eq!(pages[0].records[0].value.len(), 1 << 20);
    }
}

#[test]
fn a_forwarded_transaction_has_an_unknown_outcome_if_its_follower_gets_no_entries() {
    let SlowCluster { mut cluster, leader, .. } = slow_cluster();
    let follower = (leader + 1) % 3;
    cluster.lose(move |_, to, frame| to == follower && is_append(frame));
    let read = read_in_transaction(&mut cluster, follower);
    assert_eq!(wait(&mut cluster, read), &Reply::LeadershipLost);
}

#[test]
fn a_forwarded_transaction_does_not_wait_at_a_follower_that_is_far_behind() {
    let SlowCluster { mut cluster, leader, .. } = slow_cluster();
    let follower = (leader + 1) % 3;
    cluster.lose(move |_, to, frame| to == follower && is_append(frame));
    upload(&mut cluster, leader, 1);
    cluster.run_for_ms(10_000);
    let read = read_in_transaction(&mut cluster, follower);
    cluster.run_for_ms(500);
    assert_eq!(cluster.reply(read), Some(&Reply::LeadershipLost));
}

#[test]
fn a_follower_with_slow_syncs_gets_a_larger_replication_window() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let slow = (leader + 1) % 3;
    cluster.set_sync_ms(slow, 500);
    cluster.write(leader, &Op::delete(b"k"));
    cluster.run_for_ms(3_000);
    let before = cluster.status(slow).last_log_index;
    cluster.lose(move |from, _, frame| {
        from == slow
            && matches!(frame, PeerFrame::Raft { message: raft::Message::AppendReply { .. }, .. })
    });
    upload(&mut cluster, leader, 12);
    cluster.run_for_ms(5_000);
    assert_eq!(cluster.status(slow).last_log_index.0 - before.0, 8);
}
