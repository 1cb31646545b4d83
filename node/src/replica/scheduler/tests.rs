use data::DiskCall;
use raft::{AppendOutcome, Index, Message, NodeId};
use wire::{Op, SessionId, WriteId};

use crate::MaxLogBytes;
use crate::fixture::{Auxiliary, Member};

const TICK_US: u64 = 10_000;

/// A leader whose disk takes time for each request. Its followers answer at once.
struct Leader {
    member: Member,
    sync_us: u64,
    /// The time at which the request in flight ends, and its duration.
    request: Option<(u64, u64)>,
    /// The extra syncs that came before the test's own.
    syncs_before: u64,
}

impl Leader {
    fn new(sync_us: u64) -> Leader {
        let member = Member::elected();
        member.disk.hold_requests(true);
        Leader { member, sync_us, request: None, syncs_before: 0 }
    }

    /// Returns the number of syncs that belonged to no save.
    fn extra_syncs(&self) -> u64 {
        let saves: u64 = self.member.node.counters.syncs.iter().map(|(_, count)| count).sum();
        self.member.disk.syncs() - saves - self.syncs_before
    }

    /// Returns an idle leader that takes no snapshots, and has space for a dozen saves in its
    /// segment.
    fn settled(sync_us: u64) -> Leader {
        let mut leader = Leader::new(sync_us);
        leader.member.node.replica.config.max_log_bytes = MaxLogBytes::Never;
        leader.idle(20 * sync_us + 200_000);
        leader.put(60_000); // too long for the first segment
        leader.idle(100 * sync_us + 2_000_000);
        leader.syncs_before = leader.extra_syncs();
        leader
    }

    fn propose(&mut self, value_len: usize) {
        let session = SessionId(self.member.now_us.into());
        let write_id = WriteId { session, birth_index: Index(1), seq: 1, first_unanswered: 1 };
        let mut command = Vec::new();
        wire::encode_write(&write_id, &Op::put(b"k", &vec![1; value_len]), &mut command);
        self.member.node.replica.append(&command).unwrap();
    }

    /// Writes a value, and waits until it is saved.
    fn put(&mut self, value_len: usize) {
        self.propose(value_len);
        let index = self.member.node.raft().log().last_index();
        let until_us = self.member.now_us + 20 * (self.sync_us + TICK_US);
        while self.member.node.raft().log().stable_index() < index {
            assert!(self.member.now_us < until_us, "the save starves");
            self.turn();
        }
    }

    fn idle(&mut self, for_us: u64) {
        let until_us = self.member.now_us + for_us;
        while self.member.now_us < until_us {
            self.turn();
        }
    }

    fn turn(&mut self) {
        let Member { node, disk, now_us } = &mut self.member;
        if let Some((_, took_us)) = self.request.take_if(|(end_us, _)| end_us <= now_us) {
            disk.finish_request_after(took_us);
        }
        node.poll_disk().unwrap();
        let term = node.raft().term();
        let match_index = node.raft().log().stable_index();
        for peer in [2, 3] {
            let outcome = AppendOutcome::Accepted { match_index };
            node.peer_message(NodeId(peer), Message::AppendReply { term, outcome }, &[]).unwrap();
        }
        while node.has_work() {
            node.drive(&mut Auxiliary(Vec::new())).unwrap();
        }
        node.maintain().unwrap();
        assert_eq!(disk.waits(), 0);
        if let Some(kind) = disk.held() {
            let took_us = if kind == DiskCall::Sync { self.sync_us } else { 100 };
            self.request.get_or_insert((*now_us + took_us, took_us));
        }
        *now_us += TICK_US;
        node.end_turn(0, *now_us);
        node.tick(1, *now_us);
    }
}

#[test]
fn neither_saves_nor_segments_nor_snapshots_starve_on_a_slow_disk() {
    for value_len in [200, 70_000] {
        let mut leader = Leader::new(200_000);
        for _ in 0..150 {
            leader.put(value_len);
        }
        let Member { node, disk, .. } = &leader.member;
        assert!(node.raft().snapshot().index > Index(60), "{}", node.raft().snapshot());
        assert!(disk.files().len() < 25, "{:?}", disk.files());
    }
}

#[test]
fn an_archiver_gets_the_disk_although_a_save_is_always_due() {
    let mut leader = Leader::settled(100_000);
    let old = leader.member.node.state.last_applied().index;
    let mut read_after_writes = |turn_count| {
        for _ in 0..turn_count {
            leader.propose(1);
            leader.turn();
        }
        leader.member.node.replica.read_log(old.prev(), old).unwrap().unwrap()
    };
    assert!(read_after_writes(15).is_empty(), "the entry is only on disk");
    assert!(!read_after_writes(40).is_empty());
}

#[test]
fn after_a_single_write_the_synced_log_end_is_recorded_in_one_file_and_later_in_its_copy() {
    let mut leader = Leader::settled(1_000);
    leader.put(500);
    leader.idle(120_000);
    assert!(!leader.member.node.store().has_unrecorded_reach());
    leader.idle(500_000);
    assert_eq!(leader.extra_syncs(), 1);
    leader.idle(600_000);
    let disk = &leader.member.disk;
    assert_eq!(disk.content("promised"), disk.content("promised.copy"));
}

#[test]
fn steady_writes_on_a_slow_disk_rarely_cause_a_background_sync() {
    let mut leader = Leader::settled(400_000);
    for _ in 0..10 {
        leader.put(1);
        leader.idle(800_000);
    }
    assert_eq!(leader.extra_syncs(), 1);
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
    assert!((4..=allowed).contains(&leader.extra_syncs()), "{} of {allowed}", leader.extra_syncs());
}
