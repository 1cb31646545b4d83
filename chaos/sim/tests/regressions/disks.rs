//! Tests of slow and full disks: who leads, what clients are told, and which promises must not be
//! made.

use sim::{Cluster, RequestId};
use wire::{BusyReason, Op, OwnedOp, Reply};

use crate::{cluster, get};

const DISK_FULL: Reply = Reply::Busy { reason: BusyReason::NoSpace };

/// Writes a value that is too large for the preallocated part of the log, so that a full disk is
/// noticed only when the entry is saved.
fn write_large(cluster: &mut Cluster, leader: usize) -> RequestId {
    cluster.write(leader, &Op::put(b"large", &[1; 200_000]))
}

fn write_small(cluster: &mut Cluster, leader: usize) -> RequestId {
    cluster.write(leader, &Op::put(b"small", b"v"))
}

fn reply_within(cluster: &mut Cluster, ms: u64, request: RequestId) -> Option<Reply> {
    cluster.run_until(ms, |cluster| cluster.reply(request).is_some());
    cluster.reply(request).cloned()
}

/// Sends a read per second to the leader; returns how many of them were answered.
fn reads_answered(cluster: &mut Cluster, seconds: usize) -> usize {
    let is_answered = |_: &usize| {
        let read = cluster.leader().map(|leader| cluster.request(leader, get()));
        cluster.run_for_ms(1_000);
        read.is_some_and(|read| matches!(cluster.reply(read), Some(Reply::Records { .. })))
    };
    (0..seconds).filter(is_answered).count()
}

#[test]
fn a_single_node_stays_leader_with_a_very_slow_disk() {
    let mut cluster =
        Cluster::new(crate::SEED, 1, sim::Conditions::reliable(), sim::Limits::default());
    cluster.run_for_ms(2_000); // it records its roster
    let term = cluster.term(0);
    cluster.set_sync_ms(0, 3_000);
    let write = write_small(&mut cluster, 0);
    assert!(matches!(reply_within(&mut cluster, 3_100, write), Some(Reply::Written(_))));
    assert_eq!((cluster.leads(0), cluster.term(0)), (true, term));
}

#[test]
fn a_leader_with_a_full_disk_is_replaced_by_a_node_with_free_space() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let clerk = cluster.clerk();
    cluster.fill_disk(leader);
    for _ in 0..200 {
        cluster.done(clerk, Op::put(b"k", &vec![1; 1_000]).into());
    }
    assert_ne!(cluster.leader(), Some(leader));
    // It still receives messages, and catches up when it has space.
    cluster.free_disk(leader);
    cluster.agree(b"x", 3);
}

#[test]
fn a_leader_that_cannot_save_a_write_commits_it_with_its_followers_and_steps_down() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.fill_disk(leader);
    let write = write_large(&mut cluster, leader);
    let read = cluster.request(leader, get());
    assert!(matches!(reply_within(&mut cluster, 3_000, write), Some(Reply::Written(_))));
    assert!(reply_within(&mut cluster, 3_000, read).is_some());
    cluster.run_until(3_000, |cluster| !cluster.leads(leader));
    assert_ne!(cluster.one_leader(), leader);
    cluster.agree(b"x", 2);
}

#[test]
#[ignore = "full tier"]
fn while_all_disks_are_full_reads_are_answered_and_leaders_rarely_change() {
    let mut cluster = cluster();
    for node in 0..3 {
        cluster.fill_disk(node);
    }
    let is_refused = |cluster: &mut Cluster| {
        let write =
            cluster.leader().map(|leader| cluster.write(leader, &Op::put(b"k", &[1; 1_000])));
        cluster.run_for_ms(9);
        write.is_some_and(|write| cluster.reply(write) == Some(&DISK_FULL))
    };
    assert!(cluster.run_until(10_000, is_refused));
    let before = cluster.report().leader_changes;
    let answered = reads_answered(&mut cluster, 180);
    let changes = cluster.report().leader_changes - before;
    assert!(
        answered >= 160 && changes <= 9,
        "in three minutes {answered} of 180 reads were answered, with {changes} changes of leader"
    );
    for node in 0..3 {
        cluster.free_disk(node);
    }
    cluster.agree(b"x", 3);
}

/// A leader keeps leading and serving reads while all disks are full. No vote can be saved then, so
/// without this leader there would be none.
#[test]
#[ignore = "full tier"]
fn a_leader_keeps_leading_and_serving_reads_while_all_disks_are_too_full_for_a_write() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    for node in 0..3 {
        cluster.fill_disk(node);
    }
    let large = write_large(&mut cluster, leader);
    assert_eq!((reads_answered(&mut cluster, 60), cluster.leader()), (60, Some(leader)));
    let small = write_small(&mut cluster, leader);
    assert_eq!(reply_within(&mut cluster, 100, small), Some(DISK_FULL));
    // Nothing was lost: when there is space, the large value is written.
    for node in 0..3 {
        cluster.free_disk(node);
    }
    assert!(matches!(reply_within(&mut cluster, 1_000, large), Some(Reply::Written(_))));
}

#[test]
#[ignore = "full tier"]
fn a_leader_whose_followers_have_full_disks_refuses_writes_and_answers_reads() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let followers = [1, 2].map(|step| (leader + step) % 3);
    for node in &followers {
        cluster.fill_disk(*node);
    }
    let large = write_large(&mut cluster, leader);
    assert_eq!(reply_within(&mut cluster, 100, large), None, "it may still be done");
    let small = write_small(&mut cluster, leader);
    assert_eq!(reply_within(&mut cluster, 100, small), Some(DISK_FULL));
    assert_eq!((reads_answered(&mut cluster, 60), cluster.leader()), (60, Some(leader)));
    let delete = cluster.write(leader, &Op::delete(b"k"));
    assert_eq!(reply_within(&mut cluster, 100, delete), Some(DISK_FULL));
    // With one of the followers the leader has a majority.
    cluster.free_disk(followers[0]);
    assert!(matches!(reply_within(&mut cluster, 1_000, large), Some(Reply::Written(_))));
}

/// Returns a cluster whose disks have `mib` MiB, far less than the size limit of its logs.
fn with_disks(mib: u64) -> Cluster {
    let limits = sim::Limits { max_log_bytes: Some(1 << 30), max_log_entries: None };
    let mut cluster = Cluster::new(crate::SEED, 3, sim::Conditions::reliable(), limits);
    for node in 0..3 {
        cluster.set_disk_bytes(node, mib << 20);
    }
    cluster
}

fn put_long(key: u8) -> clerk::internal::Request {
    Op::put(&[b'k', key], &[key; 100_000]).into()
}

#[test]
#[ignore = "full tier"]
fn a_log_is_compacted_before_it_fills_its_disk() {
    let mut cluster = with_disks(12);
    let clerk = cluster.clerk();
    for number in 0..=255 {
        cluster.done(clerk, put_long(number % 20));
    }
}

#[test]
fn deletes_free_disk_space_when_the_data_has_filled_all_disks() {
    let mut cluster = with_disks(12);
    let clerk = cluster.clerk();
    for _ in 0..6 {
        let count = (0..=255)
            .take_while(|key| cluster.submit_and_wait(clerk, put_long(*key), 10_000).is_ok())
            .count();
        assert!((20..60).contains(&count), "{count} values");
        let leader = cluster.one_leader();
        assert!((0..3).all(|node| cluster.status(node).disk_full));
        let write = write_small(&mut cluster, leader);
        assert_eq!(reply_within(&mut cluster, 100, write), Some(DISK_FULL));
        cluster.done(clerk, OwnedOp::delete_prefix(b"k").into());
        cluster.run_for_ms(200);
    }
}

#[test]
fn a_leader_out_of_disk_space_for_its_snapshots_hands_over() {
    let mut cluster = with_disks(100);
    let leader = cluster.one_leader();
    let clerk = cluster.clerk();
    cluster.set_disk_bytes(leader, 12 << 20);
    for key in 0..50 {
        cluster.done(clerk, put_long(key));
    }
    assert!(!cluster.leads(leader) && cluster.status(leader).disk_full);
}
