//! Members that need a snapshot catch up while clients write, although the snapshot is far larger
//! than the log.

use std::cell::Cell;
use std::rc::Rc;

use raft::{Index, Message};
use sim::{Cluster, Conditions, Limits};
use wire::{Op, PeerFrame};

use crate::{SEED, is_append, lose_nothing};

const LOG_BYTES: u64 = 64 << 10;

/// A cluster with 2 MB of data, whose leader gets a write every 20 ms.
struct Loaded {
    cluster: Cluster,
    leader: usize,
    /// The nodes that are down at first, and will need a snapshot.
    behind: Vec<usize>,
    value: Vec<u8>,
}

impl Loaded {
    /// Creates a cluster in which the largest possible minority is down and behind. A round trip
    /// takes 100 ms, so the leader takes several snapshots during one transfer.
    fn new(node_count: usize) -> Loaded {
        let limits = Limits { max_log_bytes: Some(LOG_BYTES), max_log_entries: None };
        let mut cluster = Cluster::new(SEED, node_count, Conditions::reliable(), limits);
        let leader = cluster.one_leader();
        let clerk = cluster.clerk();
        let behind = Vec::from_iter((1..=node_count / 2).map(|n| (leader + n) % node_count));
        for node in &behind {
            cluster.crash(*node);
        }
        for n in 0..10 {
            cluster.done(clerk, Op::put(&[n], &vec![n; 200_000]).into());
        }
        let mut loaded = Loaded { cluster, leader, behind, value: vec![1; 5_000] };
        loaded.set_round_trip_ms(100);
        loaded.run_for_ms(500);
        loaded
    }

    /// Returns a cluster of three nodes, and the node that is in the middle of receiving a
    /// snapshot.
    fn receiving() -> (Loaded, usize) {
        let mut loaded = Loaded::new(3);
        let node = loaded.behind[0];
        let has_begun = Rc::new(Cell::new(false));
        let seen = Rc::clone(&has_begun);
        loaded.cluster.lose(move |_, _, frame| {
            seen.set(seen.get() || matches!(frame, PeerFrame::SnapshotChunk { offset: 1.., .. }));
            false
        });
        loaded.cluster.start(node);
        loaded.run_until(5_000, |_| has_begun.get());
        (loaded, node)
    }

    fn set_round_trip_ms(&mut self, ms: u64) {
        let one_way_us = 500 * ms..500 * ms + 1;
        self.cluster.set_conditions(Conditions { one_way_us, ..Conditions::reliable() });
    }

    fn run_for_ms(&mut self, ms: u64) {
        for _ in 0..ms / 20 {
            self.leader = self.cluster.leader().unwrap_or(self.leader);
            if self.cluster.leads(self.leader) {
                self.cluster.write(self.leader, &Op::put(b"busy", &self.value));
            }
            self.cluster.run_for_ms(20);
        }
    }

    #[track_caller]
    fn run_until(&mut self, limit_ms: u64, mut done: impl FnMut(&Loaded) -> bool) {
        let end_ms = self.cluster.now_ms() + limit_ms;
        while !done(self) {
            assert!(
                self.cluster.now_ms() < end_ms,
                "late, after {} installed snapshots:\n{}",
                self.installs(),
                self.cluster.describe()
            );
            self.run_for_ms(20);
        }
    }

    /// Runs until all members have the leader's recent entries in their logs.
    #[track_caller]
    fn catch_up(&mut self, limit_ms: u64) {
        self.run_until(limit_ms, |loaded| {
            loaded.behind.iter().map(|node| loaded.cluster.status(*node)).all(|status| {
                status.first_log_index <= status.last_log_index
                    && loaded.committed() <= status.last_log_index.0 + 20
            })
        });
    }

    fn installs(&self) -> u64 {
        self.cluster.report().installs
    }

    fn committed(&self) -> u64 {
        self.cluster.status(self.leader).commit_index.0
    }

    fn log_start(&self) -> Index {
        self.cluster.status(self.leader).first_log_index
    }

    fn has_short_log(&self) -> bool {
        self.cluster.log_entries(self.leader) * self.value.len() as u64 <= 2 * LOG_BYTES
    }

    fn lose_chunks(&mut self) {
        self.cluster.lose(|_, _, frame| matches!(frame, PeerFrame::SnapshotChunk { .. }));
    }
}

#[test]
fn a_member_catches_up_with_one_snapshot_and_then_the_log_is_short_again() {
    let (mut loaded, _) = Loaded::receiving();
    loaded.catch_up(5_000);
    loaded.run_until(1_000, Loaded::has_short_log);
    loaded.run_for_ms(2_000);
    assert_eq!(loaded.installs(), 1);
}

#[test]
#[ignore = "full tier"]
fn several_members_receive_different_snapshots_at_once() {
    let mut loaded = Loaded::new(7);
    for node in loaded.behind.clone() {
        loaded.cluster.start(node);
        loaded.run_for_ms(300);
    }
    loaded.catch_up(10_000);
    assert_eq!(loaded.installs(), 3);
}

#[test]
fn an_offered_snapshot_is_kept_until_the_first_request_for_it_arrives() {
    let mut loaded = Loaded::new(3);
    loaded.value = vec![1; 40_000];
    loaded.set_round_trip_ms(240);
    loaded.cluster.start(loaded.behind[0]);
    loaded.catch_up(10_000);
    assert_eq!(loaded.installs(), 1);
}

#[test]
fn a_distant_member_gets_many_snapshot_chunks_per_round_trip() {
    let mut loaded = Loaded::new(3);
    loaded.set_round_trip_ms(2);
    loaded.cluster.set_round_trip_ms(loaded.behind[0], 500);
    let node = loaded.behind[0];
    loaded.cluster.start(node);
    loaded.run_until(20_000, |loaded| {
        let awaited = loaded.cluster.status(node).setup.awaited_snapshot;
        awaited.is_some_and(|awaited| awaited.received_bytes > 0)
    });
    loaded.run_until(2_000, |loaded| loaded.installs() == 1);
}

#[test]
fn a_lost_acknowledgement_of_a_snapshot_does_not_cause_another_transfer() {
    let (mut loaded, node) = Loaded::receiving();
    loaded.cluster.lose(move |from, _, frame| {
        from == node
            && matches!(frame, PeerFrame::Raft { message: Message::AppendReply { .. }, .. })
    });
    loaded.run_for_ms(3_000);
    lose_nothing(&mut loaded.cluster);
    loaded.catch_up(2_000);
    assert_eq!(loaded.installs(), 1);
}

#[test]
#[ignore = "full tier"]
fn the_leader_keeps_entries_while_a_lagging_member_makes_progress() {
    let (mut loaded, node) = Loaded::receiving();
    for _ in 0..3 {
        loaded.cluster.lose(move |_, to, frame| to == node && is_append(frame));
        loaded.run_for_ms(12_000);
        lose_nothing(&mut loaded.cluster);
        let before = loaded.cluster.status(node).last_log_index;
        loaded.run_until(1_000, |loaded| before < loaded.cluster.status(node).last_log_index);
    }
    loaded.catch_up(5_000);
    assert_eq!(loaded.installs(), 1);
}

#[test]
fn a_member_catches_up_although_the_leader_crashes_during_its_snapshot_transfer() {
    let mut loaded = Loaded::new(5);
    for node in &loaded.behind {
        loaded.cluster.start(*node);
    }
    loaded.run_for_ms(400);
    assert_eq!(loaded.installs(), 0);
    loaded.cluster.crash(loaded.leader);
    loaded.cluster.start(loaded.leader);
    loaded.run_until(5_000, |loaded| loaded.cluster.leads(loaded.leader));
    loaded.catch_up(5_000);
}

#[test]
#[ignore = "full tier"]
fn a_stalled_snapshot_receiver_blocks_no_writes_and_only_delays_log_compaction() {
    let faults: [fn(&mut Loaded, usize); 3] = [
        |loaded, node| loaded.cluster.crash(node),
        |loaded, node| loaded.cluster.fill_disk(node),
        |loaded, _| loaded.lose_chunks(),
    ];
    for fault in faults {
        let (mut loaded, node) = Loaded::receiving();
        fault(&mut loaded, node);
        let before = loaded.committed();
        loaded.run_for_ms(10_000);
        assert!(before + 490 < loaded.committed() && !loaded.has_short_log());
        loaded.run_until(30_000, Loaded::has_short_log);
    }
}

#[test]
#[ignore = "full tier"]
fn a_leader_short_of_disk_space_compacts_its_log_despite_a_lagging_member() {
    let (mut loaded, _) = Loaded::receiving();
    loaded.lose_chunks();
    loaded.cluster.set_disk_bytes(loaded.leader, 20 << 20);
    loaded.value = vec![1; 50_000];
    loaded.run_for_ms(1_000);
    let start = loaded.log_start();
    let before = loaded.committed();
    loaded.run_for_ms(10_000);
    assert!(start < loaded.log_start() && before + 490 < loaded.committed());
    lose_nothing(&mut loaded.cluster);
    loaded.catch_up(15_000);
}

#[test]
#[ignore = "full tier"]
fn a_new_member_with_a_slow_disk_becomes_a_voter_under_load() {
    let (mut loaded, node) = Loaded::receiving();
    loaded.set_round_trip_ms(2);
    loaded.catch_up(5_000);
    loaded.cluster.remove_and_add_member(node, 100);
    for _ in 0..1_500 {
        loaded.cluster.set_sync_ms(node, 400);
        loaded.run_for_ms(20);
        if !loaded.cluster.is_changing_members() {
            return;
        }
    }
    panic!("it has no vote:\n{}", loaded.cluster.describe());
}

#[test]
fn a_stalled_snapshot_transfer_is_reported_as_a_health_finding() {
    let (mut loaded, node) = Loaded::receiving();
    let health_findings = |loaded: &Loaded| crate::health_findings(&loaded.cluster, node);
    loaded.lose_chunks();
    loaded.run_for_ms(3_500);
    assert_eq!(
        health_findings(&loaded),
        "it is behind, and waits for a snapshot: 39% of 2MiB received, nothing for 3 s"
    );
    lose_nothing(&mut loaded.cluster);
    loaded.catch_up(10_000);
    assert_eq!(health_findings(&loaded), "");
}
