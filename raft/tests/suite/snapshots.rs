//! Tests of the rules for snapshots that are too long for a script: which state an install keeps,
//! and which requests are invalid.

use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, Start, start};
use crate::disk::Snapshot;

/// Returns node 1 of three as a follower of node 2 in term 4, with this log and commit index.
fn follower(log: &[u64], commit: u64) -> Cluster {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(4, log, commit));
    cluster.step(1, 2, heartbeat(4, commit));
    cluster.queue.clear();
    cluster
}

fn snapshot((last_index, term): (u64, u64)) -> Snapshot {
    let applied = (1..=last_index).map(|index| entry_id(index, term)).collect();
    Snapshot { applied, membership: Membership::of_voters((1..=3).map(NodeId)) }
}

#[test]
fn an_offer_of_a_snapshot_whose_entries_the_follower_has_only_commits_them() {
    let mut cluster = follower(&[1, 1, 3], 1);
    cluster.step(1, 2, offer(4, (2, 1)));
    assert_eq!((cluster.commit(1), cluster.raft(1).wanted_snapshot()), (2, None));
    assert_eq!(
        sent_messages(&mut cluster),
        [(2, accepted(4, 2))],
        "what is behind it is not vouched for"
    );
    cluster.step(1, 2, offer(4, (1, 1)));
    assert_eq!(
        sent_messages(&mut cluster),
        [(2, accepted(4, 2))],
        "an older one: what is committed is"
    );
}

#[test]
fn a_snapshot_offer_that_covers_unsaved_entries_is_answered_after_their_save() {
    let mut cluster = follower(&[1, 1], 1);
    cluster.hold_saves(1);
    cluster.step(1, 2, append(4, (2, 1), &[4], 1));
    cluster.step(1, 2, offer(4, (3, 4)));
    assert_eq!((cluster.commit(1), sent_messages(&mut cluster)), (3, vec![]));
    cluster.finish_save(1);
    assert_eq!(
        sent_messages(&mut cluster),
        [(2, accepted(4, 3))],
        "one answer to both the append and the offer"
    );
}

#[test]
fn a_snapshot_offer_that_conflicts_with_the_log_is_accepted() {
    let mut cluster = follower(&[1, 1, 3], 2);
    cluster.step(1, 2, offer(4, (3, 4)));
    assert_eq!(cluster.raft(1).wanted_snapshot(), Some((NodeId(2), entry_id(3, 4))));
}

#[test]
fn a_follower_wants_the_newest_of_several_offered_snapshots() {
    let mut cluster = follower(&[1], 1);
    for (last, (wanted_index, wanted_term)) in
        [((5, 2), (5, 2)), ((9, 4), (9, 4)), ((7, 3), (9, 4))]
    {
        cluster.step(1, 2, offer(4, last));
        assert_eq!(
            cluster.raft(1).wanted_snapshot(),
            Some((NodeId(2), entry_id(wanted_index, wanted_term))),
            "after {last:?}"
        );
    }
    assert!(
        cluster.raft(1).needs_snapshot(entry_id(5, 2)),
        "a transfer of the first one is still worth something"
    );
}

#[test]
fn a_snapshot_offer_is_dropped_after_a_leader_change_or_when_the_log_has_caught_up() {
    let wanting = || {
        let mut cluster = follower(&[1], 1);
        cluster.step(1, 2, offer(4, (2, 4)));
        assert!(cluster.raft(1).wanted_snapshot().is_some());
        cluster
    };
    let void = |why: &str, end: fn(&mut Cluster)| {
        let mut cluster = wanting();
        end(&mut cluster);
        assert_eq!(cluster.raft(1).wanted_snapshot(), None, "{why}");
    };
    void("its process is gone", |cluster| cluster.input(1, |raft| raft.leader_lost(NodeId(2))));
    void("its time is up", |cluster| {
        for _ in 0..40 {
            cluster.tick(1, 1);
        }
    });
    void("another leads", |cluster| cluster.step(1, 3, heartbeat(5, 0)));
    void("the log holds the entry", |cluster| cluster.step(1, 2, append(4, (1, 1), &[4], 1)));
    void("more than that is committed", |cluster| {
        cluster.step(1, 2, append(4, (1, 1), &[4, 4], 3))
    });
    let mut cluster = wanting();
    cluster.step(1, 2, heartbeat(4, 1));
    assert!(cluster.raft(1).wanted_snapshot().is_some(), "the same leader is still alive");
}

#[test]
fn a_snapshot_offer_counts_as_a_heartbeat() {
    let mut cluster = follower(&[1], 1);
    for _ in 0..40 {
        cluster.tick(1, 5);
        cluster.step(1, 2, offer(4, (2, 4)));
    }
    assert_eq!(
        (cluster.raft(1).role(), cluster.raft(1).leader()),
        (RoleName::Follower, Some(NodeId(2)))
    );
    let mut cluster = node_in_role(RoleName::Candidate, 3, start(3, &[], 0));
    cluster.step(1, 2, offer(4, (2, 4)));
    assert_eq!(
        (cluster.raft(1).role(), cluster.raft(1).leader()),
        (RoleName::Follower, Some(NodeId(2))),
        "of its own term"
    );
}

#[test]
fn installing_a_snapshot_drops_unsent_acknowledgements_of_the_replaced_log() {
    let mut cluster = follower(&[1], 1);
    cluster.hold_saves(1);
    cluster.step(1, 2, append(4, (1, 1), &[4, 4], 1)); // save 1 begins
    cluster.step(1, 2, append(4, (3, 4), &[4], 1)); // waits for save 2
    cluster.step(1, 2, offer(4, (9, 4)));
    // Nothing may be installed while a save is outstanding. It ends, and save 2 is not begun before
    // the install.
    cluster.finish_save_only(1);
    cluster.install_unchecked(1, snapshot((9, 4)));
    assert_eq!(
        sent_messages(&mut cluster),
        [(2, accepted(4, 9))],
        "one promise, of all that is on disk"
    );
    assert!(!cluster.raft(1).has_ready(), "and nothing is left to save");
}

#[test]
fn an_unsaved_vote_is_saved_together_with_an_installed_snapshot() {
    let mut cluster = follower(&[1], 1);
    cluster.input(1, |raft| raft.leader_lost(NodeId(2)));
    cluster.input(1, |raft| raft.step(NodeId(3), vote(5, (9, 4)))); // decided, and in no save yet
    cluster.hold_saves(1);
    cluster.install_unchecked(1, snapshot((9, 4)));
    assert_eq!(sent_messages(&mut cluster), [(3, vote_reply(5, true))]);
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(
        cluster.raft(1).hard_state(),
        HardState { term: Term(5), voted_for: Some(NodeId(3)) }
    );
}

#[test]
fn a_follower_replies_without_saving_the_entries_that_a_snapshot_has_replaced() {
    let mut cluster = follower(&[1], 1);
    cluster.input(1, |raft| raft.step(NodeId(2), append(4, (1, 1), &[4, 4], 1)));
    cluster.input(1, |raft| raft.step(NodeId(2), heartbeat(4, 1)));
    cluster.install_unchecked(1, snapshot((9, 4)));
    assert_eq!(sent_messages(&mut cluster), [(2, heartbeat_reply(4)), (2, accepted(4, 9))]);
    assert_eq!(cluster.member(1).saved, []);
}

#[test]
fn a_follower_accepts_appends_after_an_installed_snapshot() {
    let mut cluster = follower(&[1, 1, 3, 3], 2);
    cluster.install_unchecked(1, snapshot((3, 4)));
    cluster.queue.clear();
    cluster.step(1, 2, append(4, (5, 4), &[4], 4));
    assert_eq!(sent_messages(&mut cluster), [(2, rejected(4, 5, (3, 4)))], "the hint is the base");
    cluster.step(1, 2, append(4, (3, 4), &[4, 4], 4));
    assert_eq!((sent_messages(&mut cluster), cluster.commit(1)), (vec![(2, accepted(4, 5))], 4));
    assert_eq!(
        cluster.member(1).applied,
        (1..=4).map(|index| entry_id(index, 4)).collect::<Vec<_>>()
    );
}

#[test]
fn a_waiting_read_is_served_from_an_installed_snapshot() {
    let mut cluster = follower(&[1], 1);
    cluster.read(1, 7).unwrap();
    cluster.turn(1);
    let tag = ReadTag { incarnation: Incarnation(1), round: 1 };
    cluster.install_unchecked(1, snapshot((9, 4)));
    cluster.step(1, 2, Message::ReadIndexReply { term: Term(4), tag, index: Index(8) });
    assert_eq!(
        (cluster.member(1).reads.clone(), cluster.raft(1).applied_index()),
        (vec![(ReadId(7), Index(8))], Index(9))
    );
}

#[test]
fn a_leader_offers_its_newest_snapshot() {
    let mut cluster = settled_leader(3, start(1, &[1, 1, 1], 3));
    cluster.compact_all(1);
    cluster.propose(1).unwrap();
    cluster.turn(1);
    cluster.step(1, 2, accepted(2, 5));
    cluster.queue.clear();
    // Node 3 has lost entries after 4 that it had acknowledged, which a correct node never does;
    // its request is harmless.
    cluster.take_snapshot(1);
    cluster.compact(1, Index(5));
    assert_eq!(cluster.raft(1).peers_in_snapshot().count(), 0, "what is in flight may yet arrive");
    cluster.step(1, 3, rejected(2, 5, (4, 2)));
    assert_eq!(sent_messages(&mut cluster), [(3, offer(2, (5, 2)))]);
    for _ in 0..3 {
        cluster.propose(1).unwrap();
        cluster.turn(1);
        cluster.step(1, 2, accepted(2, cluster.raft(1).log().last_index().0));
    }
    cluster.take_snapshot(1);
    cluster.queue.clear();
    cluster.tick(1, 1);
    cluster.queue.clear();
    cluster.step(1, 3, heartbeat_reply(2));
    assert_eq!(sent_messages(&mut cluster), [(3, offer(2, (8, 2)))]);
    cluster.step(1, 3, accepted(2, 5)); // it had finished with the first one
    let [(3, Message::Append { prev_log_index: Index(5), .. })] = &sent_messages(&mut cluster)[..]
    else {
        panic!("the base is enough to go on")
    };
}

#[test]
fn a_restarted_leader_offers_its_snapshot_even_if_its_log_starts_earlier() {
    let mut cluster = Cluster::with(&[
        start(1, &[1, 1, 1, 1, 1], 5),
        start(1, &[1, 1, 1, 1, 1], 5),
        start(1, &[1], 1),
    ]);
    cluster.take_snapshot(1);
    cluster.compact(1, Index(3));
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(
        (cluster.raft(1).snapshot(), cluster.raft(1).log().base()),
        (entry_id(5, 1), entry_id(3, 1))
    );
    cluster.elect(1);
    assert_eq!(cluster.raft(3).wanted_snapshot(), Some((NodeId(1), entry_id(5, 1))));
}

#[test]
fn a_late_rejection_cancels_a_snapshot_offer_only_if_it_shows_that_appends_suffice() {
    let waiting = || {
        let mut cluster = settled_leader(3, start(1, &[1, 1, 1], 3));
        for _ in 0..3 {
            cluster.propose(1).unwrap();
        }
        cluster.turn(1);
        cluster.step(1, 2, accepted(2, 7));
        cluster.take_snapshot(1);
        cluster.compact(1, Index(6));
        cluster.step(1, 3, rejected(2, 7, (4, 2)));
        assert_eq!(cluster.raft(1).peers_in_snapshot().collect::<Vec<_>>(), [NodeId(3)]);
        cluster.queue.clear();
        cluster
    };
    for hint in [(0, 0), (4, 2), (5, 2), (7, 1)] {
        let mut cluster = waiting();
        cluster.step(1, 3, rejected(2, 7, hint));
        assert_eq!(
            sent_messages(&mut cluster),
            [],
            "{hint:?} is no place in the log, and no new reason for an offer"
        );
    }
    for (hint, place) in [((6, 2), 6), ((7, 2), 6)] {
        let mut cluster = waiting();
        cluster.step(1, 3, rejected(2, 7, hint));
        let [(3, Message::Append { prev_log_index, .. })] = &sent_messages(&mut cluster)[..] else {
            panic!("{hint:?} is a place in the log")
        };
        assert_eq!(*prev_log_index, Index(place));
    }
}

#[test]
fn a_leader_can_compact_its_own_no_op() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    for round in 0..5 {
        cluster.propose(1).unwrap();
        cluster.settle();
        cluster.beat(1);
        cluster.compact_all(1);
        cluster.read(1, round).unwrap();
        cluster.settle();
    }
    assert!(cluster.raft(1).own_term_committed());
    assert_eq!(
        (cluster.terms(1).len(), cluster.commit(3), cluster.member(1).reads.len()),
        (0, 6, 5)
    );
}

#[test]
#[should_panic(expected = "leads, and is to install")]
fn installing_a_snapshot_on_a_leader_panics() {
    settled_leader(3, Start::default()).install_unchecked(1, snapshot((9, 1)));
}

#[test]
#[should_panic(expected = "is to install the snapshot")]
fn installing_a_snapshot_of_committed_entries_panics() {
    follower(&[1, 1, 3], 2).install_unchecked(1, snapshot((2, 1)));
}

#[test]
#[should_panic(expected = "still outstanding")]
fn installing_a_snapshot_during_a_save_panics() {
    let mut cluster = follower(&[1], 1);
    cluster.hold_saves(1);
    cluster.step(1, 2, append(4, (1, 1), &[4, 4], 1));
    assert!(cluster.raft(1).has_outstanding_save());
    cluster.install_unchecked(1, snapshot((9, 4)));
}

#[test]
#[should_panic(expected = "cannot compact to i3")]
fn compacting_entries_that_no_snapshot_covers_panics() {
    let mut cluster = follower(&[1, 1, 3], 3);
    cluster.input(1, |raft| raft.snapshot_taken(entry_id(2, 1)));
    cluster.input(1, |raft| raft.compact(Index(3)));
}

#[test]
#[should_panic(expected = "the snapshot i2/t1 was taken after i3/t3")]
fn taking_a_snapshot_older_than_the_previous_one_panics() {
    let mut cluster = follower(&[1, 1, 3], 3);
    cluster.take_snapshot(1);
    cluster.input(1, |raft| raft.snapshot_taken(entry_id(2, 1)));
}

#[test]
#[should_panic(expected = "was taken, but only i1 was applied")]
fn taking_a_snapshot_of_unapplied_entries_panics() {
    follower(&[1, 1, 3], 1).input(1, |raft| raft.snapshot_taken(entry_id(2, 1)));
}
