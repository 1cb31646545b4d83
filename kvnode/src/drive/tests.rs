//! The order of effects when a save finishes in a later pass than it began.

use data::FakeDisk;
use raft::{AppendOutcome, EntryKind, NodeId, Term};
use wire::{CallId, Op, Reply, SessionId};

use super::*;
use crate::fixture::{Member, append, entry};
use crate::{Bounds, ClientId};

/// Records each acknowledged index, and whether a sync was running at that moment.
struct Acknowledgements {
    disk: FakeDisk,
    sent: Vec<(Index, bool)>,
}

impl Outbox for Acknowledgements {
    fn send(&mut self, _: NodeId, message: &Message, _: &[u8]) {
        if let Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } = message {
            self.sent.push((*match_index, self.disk.sync_is_held()));
        }
    }

    fn send_auxiliary(&mut self, _: NodeId, _: &PeerFrame<'_>) {}

    fn flush(&mut self) {}

    fn reply(&mut self, _: ClientId, _: u64, _: &Reply) {}
}

/// The leader sends `count` entries, and says that all earlier ones are committed.
fn receive(follower: &mut Member, count: usize) {
    let last = follower.node.raft().log().last();
    let (message, entries) = append(Term(5), last, last.index.0, &vec![entry(5, 1_000, EntryKind::NoOp, &[]); count]);
    follower.node.peer_message(NodeId(2), message, &entries).expect("a good append");
}

/// A follower that is saving entry 1,002 in the background, and has received the next.
fn saving_follower() -> (Member, Acknowledgements) {
    let mut follower = Member::new();
    let mut outbox = Acknowledgements { disk: follower.disk.clone(), sent: Vec::new() };
    receive(&mut follower, 1_000);
    follower.drive();
    follower.disk.hold_syncs(true);
    for _ in 0..2 {
        receive(&mut follower, 1);
        follower.node.drive(&mut outbox).unwrap();
    }
    (follower, outbox)
}

#[test]
fn an_entry_is_acknowledged_after_its_save_and_before_the_next_begins() {
    let (mut follower, mut outbox) = saving_follower();
    assert_eq!(outbox.sent, []);
    follower.disk.finish_sync();
    follower.node.drive(&mut outbox).unwrap();
    assert_eq!(outbox.sent, [(Index(1_002), false)]);
    assert!(follower.disk.sync_is_held());
}

#[test]
fn entries_that_are_ready_to_be_applied_do_not_wait_for_the_next_save() {
    let (mut follower, mut outbox) = saving_follower();
    follower.disk.finish_sync();
    follower.node.poll_save(&mut outbox).unwrap();
    assert_eq!(follower.node.save_mode(1), SaveMode::Background);
}

#[test]
fn a_save_runs_in_the_background_after_a_large_batch_but_not_after_a_small_one() {
    for (count, mode) in [(1, SaveMode::Blocking), (1_000, SaveMode::Background)] {
        let mut follower = Member::new();
        receive(&mut follower, count);
        follower.drive();
        assert_eq!(follower.node.save_mode(1), mode);
    }
}

#[test]
fn many_entries_cause_a_background_save_only_on_a_leader() {
    let modes = |member: Member| [BACKGROUND_ENTRIES_MIN - 1, BACKGROUND_ENTRIES_MIN].map(|count| member.node.save_mode(count));
    assert_eq!(modes(Member::leader()), [SaveMode::Blocking, SaveMode::Background]);
    assert_eq!(modes(Member::new()), [SaveMode::Blocking; 2]);
}

#[test]
fn the_loop_waits_for_a_save_when_the_next_batch_is_full_or_a_whole_tick_has_passed() {
    let (mut follower, _) = saving_follower();
    let next_len = follower.node.raft().log().unsaved_bytes();
    assert!(follower.node.replica.must_wait_for_save(next_len));
    follower.tick(1);
    assert!(!follower.node.replica.must_wait_for_save(next_len + 1));
    follower.tick(1);
    assert!(follower.node.replica.must_wait_for_save(next_len + 1));
}

#[test]
fn old_files_are_freed_between_background_saves_and_saves_block_if_that_is_too_slow() {
    let (mut follower, mut outbox) = saving_follower();
    let first_snapshot = follower.disk.files().into_iter().find(|name| name.starts_with("snapshot/")).unwrap();
    // Each save leaves a segment and a snapshot to free.
    for _ in 0..50 {
        follower.tick(1);
        receive(&mut follower, 1_000);
        follower.drive();
        follower.disk.finish_sync();
        follower.drive();
        assert!(follower.disk.sync_is_held());
    }
    assert!(!follower.disk.files().contains(&first_snapshot));
    follower.disk.finish_sync();
    follower.node.poll_save(&mut outbox).unwrap();
    assert_eq!(follower.node.save_mode(1), SaveMode::Blocking);
}

#[test]
fn followers_are_due_to_learn_of_a_commit_while_its_deletion_is_unfinished() {
    let Member { mut node, disk, .. } = Member::leader();
    let mut outbox = Acknowledgements { disk, sent: Vec::new() };
    node.state = node.state.bounded(Bounds { deleted_keys_max: 1, ..Bounds::default() });
    for (seq, op) in (1..).zip([Op::Put { key: b"k", value: b"" }, Op::DeletePrefix { prefix: b"k" }]) {
        let mut command = Vec::new();
        wire::encode_write(&CallId { session: SessionId(1), birth_index: Index(1), seq, first_unanswered: 1 }, &op, &mut command);
        node.replica.append(&command).unwrap();
    }
    node.drive(&mut outbox).unwrap();
    node.replica.tell_commit_at_us = None;

    let outcome = AppendOutcome::Accepted { match_index: node.raft().log().last_index() };
    node.peer_message(NodeId(2), Message::AppendReply { term: node.raft().term(), outcome }, &[]).unwrap();
    node.drive(&mut outbox).unwrap();
    assert!(node.state.is_partial());
    assert!(node.replica.tell_commit_at_us.is_some());
}
