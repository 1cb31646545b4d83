//! The order of effects when a save finishes in a later pass than it began.

use raft::{AppendOutcome, EntryKind, NodeId, Term};
use wire::{Op, Reply, SessionId, WriteId};

use super::*;
use crate::ClientId;
use crate::fixture::{Member, append, entry};

/// Records each acknowledged index.
struct Acknowledgements {
    sent: Vec<Index>,
}

impl Outbox for Acknowledgements {
    fn send(&mut self, _: NodeId, message: &Message, _: &[u8]) {
        if let Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } =
            message
        {
            self.sent.push(*match_index);
        }
    }

    fn send_auxiliary(&mut self, _: NodeId, _: &PeerFrame<'_>) {}

    fn flush(&mut self) {}

    fn reply(&mut self, _: ClientId, _: u64, _: &Reply) {}
}

/// Gives the follower an append of `count` entries, which also commits all earlier ones.
fn receive(follower: &mut Member, count: usize) {
    let last = follower.node.raft().log().last();
    let (message, entries) =
        append(Term(5), last, last.index.0, &vec![entry(5, 1_000, EntryKind::NoOp, &[]); count]);
    follower.node.peer_message(NodeId(2), message, &entries).expect("a good append");
}

/// Returns a follower that is still syncing entry 1,002 and has received entry 1,003, with the
/// outbox that records its acknowledgements.
fn saving_follower() -> (Member, Acknowledgements) {
    let mut follower = Member::new();
    let mut outbox = Acknowledgements { sent: Vec::new() };
    receive(&mut follower, 1_000);
    follower.drive();
    follower.disk.hold_requests(true);
    for _ in 0..2 {
        receive(&mut follower, 1);
        follower.node.drive(&mut outbox).unwrap();
    }
    (follower, outbox)
}

#[test]
fn an_entry_is_acknowledged_only_after_its_save() {
    let (mut follower, mut outbox) = saving_follower();
    assert_eq!(outbox.sent, []);
    follower.disk.finish_request();
    follower.node.poll_disk().unwrap();
    follower.node.drive(&mut outbox).unwrap();
    assert_eq!(outbox.sent, [Index(1_002)]);
    assert!(follower.disk.is_held());
}

#[test]
fn a_follower_applies_committed_entries_that_its_own_disk_has_not_saved_yet() {
    let (mut follower, mut outbox) = saving_follower();
    receive(&mut follower, 1);
    follower.node.drive(&mut outbox).unwrap();
    assert_eq!(follower.node.state.last_applied().index, Index(1_003));
    assert_eq!(outbox.sent, []);
}

#[test]
fn entries_on_disk_are_not_recorded_as_committed_while_their_replacements_are_unsaved() {
    let mut follower = Member::new();
    let first = follower.node.raft().log().last();
    receive(&mut follower, 2);
    follower.drive();
    follower.disk.hold_requests(true);
    while !follower.disk.is_held() {
        follower.node.replica.store.scrub_slice().unwrap();
    }
    let replacements = vec![entry(6, 1_000, EntryKind::NoOp, &[]); 2];
    let (message, entries) = append(Term(6), first, 3, &replacements);
    follower.node.peer_message(NodeId(3), message, &entries).unwrap();
    follower.drive();
    assert_eq!(follower.node.state.last_applied().index, Index(3));

    follower.node.replica.store.record_reach().unwrap();
    assert_eq!(follower.node.store().promised().commit_index, first.index);
}

#[test]
fn a_leader_schedules_sending_its_commit_index_even_while_an_entry_is_half_applied() {
    let Member { mut node, .. } = Member::leader();
    let mut outbox = Acknowledgements { sent: Vec::new() };
    for (seq, op) in (1..).zip([
        Op::put(b"k", b""),
        Op::put(b"k2", b""),
        wire::OwnedOp::delete_prefix(b"k").borrow().unwrap(),
    ]) {
        let mut command = Vec::new();
        wire::encode_write(
            &WriteId { session: SessionId(1), birth_index: Index(1), seq, first_unanswered: 1 },
            &op,
            &mut command,
        );
        node.replica.append(&command).unwrap();
    }
    node.drive(&mut outbox).unwrap();
    node.replica.tell_commit_at_us = None;
    node.allow_work(6 * CHANGE_WORK);

    let outcome = AppendOutcome::Accepted { match_index: node.raft().log().last_index() };
    node.peer_message(NodeId(2), Message::AppendReply { term: node.raft().term(), outcome }, &[])
        .unwrap();
    node.drive(&mut outbox).unwrap();
    assert!(node.state.is_partial());
    assert!(node.replica.tell_commit_at_us.is_some());
}

#[test]
fn a_follower_with_a_full_backlog_acknowledges_nothing_until_it_has_applied_more() {
    let mut follower = Member::new();
    let mut acknowledges = |count, work| {
        let mut outbox = Acknowledgements { sent: Vec::new() };
        receive(&mut follower, count);
        follower.node.allow_work(work);
        follower.node.drive(&mut outbox).unwrap();
        while follower.node.raft().has_outstanding_save() {
            follower.node.maintain().unwrap(); // it prepares the next segment
            follower.node.drive(&mut outbox).unwrap();
        }
        !outbox.sent.is_empty()
    };
    assert!(acknowledges(BACKLOG_WORK_MAX / CHANGE_WORK, 1));
    assert!(acknowledges(1, 1), "only this append commits them");
    assert!(!acknowledges(1, BACKLOG_WORK_MAX / 2));
    assert!(acknowledges(0, 1));
}
