use raft::{AppendOutcome, Index, Message, NodeId};
use wire::{Op, SessionId, WriteId};

use crate::MaxLogBytes;
use crate::fixture::{Auxiliary, Member};

const TICK_US: u64 = 10_000;

/// A leader whose clock advances by the time of its syncs. Its followers answer at once.
struct Leader {
    member: Member,
    sync_us: u64,
    /// Syncs that belonged to no save.
    extra_syncs: u64,
}

impl Leader {
    fn new(sync_us: u64) -> Leader {
        let member = Member::elected();
        member.disk.set_sync_us(sync_us);
        Leader { member, sync_us, extra_syncs: 0 }
    }

    /// Returns an idle leader that takes no snapshots, and has space for a dozen saves in its
    /// segment.
    fn settled(sync_us: u64) -> Leader {
        let mut leader = Leader::new(sync_us);
        leader.member.node.replica.config.max_log_bytes = MaxLogBytes::Never;
        leader.idle(20 * sync_us + 200_000);
        leader.put(60_000); // too long for the first segment
        leader.idle(100 * sync_us + 2_000_000);
        leader.extra_syncs = 0;
        leader
    }

    fn put(&mut self, value_len: usize) {
        let session = SessionId(self.member.now_us.into());
        let write_id = WriteId { session, birth_index: Index(1), seq: 1, first_unanswered: 1 };
        let mut command = Vec::new();
        wire::encode_write(&write_id, &Op::put(b"k", &vec![1; value_len]), &mut command);
        self.member.node.replica.append(&command).unwrap();
        self.turn();
    }

    fn idle(&mut self, for_us: u64) {
        let until_us = self.member.now_us + for_us;
        while self.member.now_us < until_us {
            self.turn();
        }
    }

    fn turn(&mut self) {
        let Member { node, disk, now_us } = &mut self.member;
        let term = node.raft().term();
        let match_index = node.raft().log().stable_index();
        for peer in [2, 3] {
            let outcome = AppendOutcome::Accepted { match_index };
            node.peer_message(NodeId(peer), Message::AppendReply { term, outcome }, &[]).unwrap();
        }
        let syncs = disk.syncs();
        let saves_us = node.counters.syncs_us;
        while node.has_work() {
            node.drive(&mut Auxiliary(Vec::new())).unwrap();
        }
        node.maintain().unwrap();
        let syncs = disk.syncs() - syncs;
        let extra_syncs = syncs - (node.counters.syncs_us - saves_us) / self.sync_us;
        assert!(extra_syncs <= 1, "{extra_syncs} syncs besides the saves of a turn");
        self.extra_syncs += extra_syncs;
        *now_us += TICK_US.max(syncs * self.sync_us);
        node.end_turn(0, *now_us);
        node.tick(1, *now_us);
    }
}

#[test]
fn segments_and_snapshots_advance_by_one_sync_per_turn_and_none_starves() {
    for value_len in [200, 70_000] {
        let mut leader = Leader::new(1_000_000);
        for _ in 0..150 {
            leader.put(value_len);
        }
        let Member { node, disk, .. } = &leader.member;
        assert!(node.raft().snapshot().index > Index(60), "{}", node.raft().snapshot());
        assert!(disk.files().len() < 25, "{:?}", disk.files());
    }
}

#[test]
fn after_a_single_write_the_synced_log_end_is_recorded_in_one_file_and_later_in_its_copy() {
    let mut leader = Leader::settled(1_000);
    leader.put(500);
    leader.idle(120_000);
    assert!(!leader.member.node.store().has_unrecorded_reach());
    leader.idle(500_000);
    assert_eq!(leader.extra_syncs, 1);
    leader.idle(600_000);
    let disk = &leader.member.disk;
    assert_eq!(disk.content("promised"), disk.content("promised.copy"));
}

#[test]
fn a_long_incoming_snapshot_is_synced_even_while_other_syncs_must_pause() {
    let mut leader = Leader::settled(1_000);
    let replica = &mut leader.member.node.replica;
    replica.bookkeeping.pause_until_us = u64::MAX;
    replica.store.begin_incoming(raft::EntryId::default()).unwrap();
    let slice = vec![0; (crate::limits::INCOMING_UNSYNCED_BYTES_MAX / 2).try_into().unwrap()];
    for unsynced_len in [slice.len() as u64, 0] {
        leader.member.node.replica.store.write_incoming(&slice).unwrap();
        leader.member.node.maintain().unwrap();
        assert_eq!(leader.member.node.store().incoming_unsynced_len(), unsynced_len);
    }
}

#[test]
fn steady_writes_on_a_slow_disk_rarely_cause_a_background_sync() {
    let mut leader = Leader::settled(400_000);
    for _ in 0..10 {
        leader.put(1);
        leader.idle(800_000);
    }
    assert_eq!(leader.extra_syncs, 1);
}

#[test]
fn extra_syncs_after_sparse_writes_take_at_most_a_tenth_of_the_time() {
    let mut leader = Leader::settled(100_000);
    let began_us = leader.member.now_us;
    for _ in 0..12 {
        leader.put(1);
        leader.idle(500_000);
    }
    let allowed = (leader.member.now_us - began_us).div_ceil(10 * leader.sync_us);
    assert!((4..=allowed).contains(&leader.extra_syncs), "{} of {allowed}", leader.extra_syncs);
}
