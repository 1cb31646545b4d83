//! Messages from outside never cause a panic, and invalid ones change nothing. Raft's safety does
//! not cover malicious members, but a node must not crash because of them.

use proptest::prelude::*;
use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, Start, meta, start};
use crate::disk::Snapshot;

/// Returns node 1 as a follower of node 2 in term 4. Its entries have the terms 1, 1 and 3, and the
/// first two are committed.
fn follower() -> Cluster {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(4, &[1, 1, 3], 2));
    cluster.step(1, 2, heartbeat(4, 2));
    cluster.queue.clear();
    cluster
}

fn assert_ignores(mut cluster: Cluster, from: u64, message: Message) {
    let state = |cluster: &Cluster| {
        (
            crate::cluster::notation(cluster.raft(1)),
            cluster.terms(1),
            cluster.raft(1).wanted_snapshot(),
        )
    };
    let before = state(&cluster);
    cluster.step(1, from, message.clone());
    assert_eq!(state(&cluster), before, "{message}");
    assert_eq!(sent_messages(&mut cluster), [], "{message}");
}

#[test]
fn an_append_that_would_overwrite_committed_entries_is_ignored() {
    assert_ignores(follower(), 2, append(4, (1, 1), &[4], 0));
    assert_ignores(follower(), 2, append(4, (0, 0), &[2, 2, 2], 0));
}

#[test]
fn an_append_that_conflicts_with_the_last_compacted_entry_is_ignored() {
    let compacted = || {
        let mut cluster = follower();
        cluster.compact_all(1);
        assert_eq!((cluster.raft(1).log().base(), cluster.terms(1)), (entry_id(2, 1), vec![3]));
        cluster
    };
    // The append has a lower term at the base and after it.
    assert_ignores(compacted(), 2, append(4, (0, 0), &[0, 0, 0, 4], 1));
    assert_ignores(compacted(), 2, append(4, (0, 0), &[1, 2, 3, 4], 1));
    assert_ignores(compacted(), 2, append(4, (1, 1), &[2], 1));
    let mut cluster = compacted();
    cluster.step(1, 2, append(4, (0, 0), &[1, 1, 3, 4], 3));
    assert_eq!(
        (cluster.terms(1), cluster.commit(1)),
        (vec![3, 4], 3),
        "one that agrees with it is taken"
    );
    assert_eq!(sent_messages(&mut cluster), [(2, accepted(4, 4))]);
    cluster.step(1, 2, append(4, (0, 0), &[1], 1));
    assert_eq!(
        sent_messages(&mut cluster),
        [(2, accepted(4, 2))],
        "what is below the base is held"
    );
}

#[test]
fn an_append_that_would_overwrite_entries_of_the_current_term_is_ignored() {
    let with_own_term = |then: Message| {
        let mut cluster = follower();
        // Both in one turn: the promise of the first is not on disk yet.
        cluster.input(1, |raft| raft.step(NodeId(2), append(4, (3, 3), &[4, 4], 2)));
        cluster.input(1, |raft| raft.step(NodeId(2), then));
        cluster.turn(1);
        assert_eq!(cluster.terms(1), [1, 1, 3, 4, 4]);
        assert_eq!(sent_messages(&mut cluster), [(2, accepted(4, 5))]);
    };
    with_own_term(append(4, (3, 3), &[3], 2));
    // The conflict is in an older term, but truncating there would drop this term's entries, too.
    with_own_term(append(4, (2, 1), &[2], 2));
}

#[test]
fn an_append_that_contradicts_an_earlier_one_of_its_term_is_ignored() {
    let mut cluster = follower();
    // The first append replaces the entry of term 3, and the second tries to restore it.
    cluster.input(1, |raft| raft.step(NodeId(2), append(4, (2, 1), &[2, 2], 2)));
    cluster.input(1, |raft| raft.step(NodeId(2), append(4, (2, 1), &[3], 2)));
    cluster.turn(1);
    assert_eq!(
        (cluster.terms(1), sent_messages(&mut cluster)),
        (vec![1, 1, 2, 2], vec![(2, accepted(4, 4))])
    );
    cluster.step(1, 3, append(5, (2, 1), &[3], 2));
    assert_eq!(cluster.terms(1), [1, 1, 3], "the leader of another term is not bound by that");
}

#[test]
fn votes_that_arrive_before_the_vote_request_is_sent_do_not_count() {
    let mut cluster = node_in_role(RoleName::PreCandidate, 3, start(3, &[1], 1));
    for message in [pre_vote_reply(4, true), vote_reply(4, true)] {
        // all before the save of the term and the vote
        cluster.input(1, |raft| raft.step(NodeId(2), message));
    }
    assert_eq!((cluster.raft(1).role(), cluster.raft(1).term()), (RoleName::Candidate, Term(4)));
    cluster.turn(1);
    assert_eq!(cluster.raft(1).role(), RoleName::Candidate);
    cluster.step(1, 2, vote_reply(4, true));
    assert_eq!(cluster.raft(1).role(), RoleName::Leader, "this one was asked");
}

#[test]
fn an_append_with_a_gap_is_ignored() {
    let entries = vec![meta(4, 4), meta(6, 4)];
    let prev_log_index = Index(3);
    let prev_log_term = Term(3);
    assert_ignores(
        follower(),
        2,
        Message::Append {
            term: Term(4),
            prev_log_index,
            prev_log_term,
            leader_commit: Index(0),
            entries,
        },
    );
}

#[test]
fn an_append_with_decreasing_or_future_terms_is_ignored() {
    assert_ignores(follower(), 2, append(4, (3, 3), &[2], 0));
    assert_ignores(follower(), 2, append(4, (3, 3), &[4, 3], 0));
    assert_ignores(follower(), 2, append(4, (3, 3), &[5], 0));
}

#[test]
fn a_second_leader_of_a_term_is_ignored() {
    assert_ignores(follower(), 3, append(4, (3, 3), &[4], 0));
    assert_ignores(follower(), 3, heartbeat(4, 3));
    let leader = || settled_leader(3, Start::default());
    assert_ignores(leader(), 2, append(1, (1, 1), &[1], 2));
    assert_ignores(leader(), 2, heartbeat(1, 1));
}

#[test]
fn an_invalid_snapshot_offer_is_ignored() {
    assert_ignores(follower(), 2, offer(4, (9, 5))); // of a term that is still to come
    assert_ignores(follower(), 3, offer(4, (9, 4))); // from a second leader
    assert_ignores(follower(), 2, offer(4, (TERM_AND_INDEX_LIMIT, 4)));
    assert_ignores(settled_leader(3, Start::default()), 2, offer(1, (9, 1)));
    assert_ignores(settled_leader(3, Start::default()), 9, offer(1, (9, 1)));
}

#[test]
fn a_reply_to_a_message_that_was_never_sent_is_ignored() {
    let leader = || settled_leader(3, Start::default());
    assert_ignores(leader(), 2, accepted(1, 2));
    assert_ignores(leader(), 2, rejected(1, 9, (8, 1)));
    assert_ignores(leader(), 2, vote_reply(1, false));
    assert_ignores(leader(), 2, pre_vote_reply(2, true));
    assert_ignores(
        node_in_role(RoleName::PreCandidate, 3, Start::default()),
        2,
        vote_reply(0, true),
    );
    assert_ignores(
        node_in_role(RoleName::PreCandidate, 3, start(3, &[], 0)),
        2,
        pre_vote_reply(3, true),
    );
}

#[test]
fn votes_and_acknowledgements_from_nodes_outside_the_membership_do_not_count() {
    let mut cluster = node_in_role(RoleName::Candidate, 5, Start::default());
    for non_member in [8, 9] {
        cluster.step(1, non_member, vote_reply(1, true));
    }
    assert_eq!(cluster.raft(1).role(), RoleName::Candidate);
    assert_ignores(settled_leader(3, Start::default()), 9, accepted(1, 1));
}

#[test]
fn messages_from_the_node_itself_are_ignored() {
    assert_ignores(follower(), 1, append(9, (0, 0), &[], 0));
}

#[test]
fn a_message_with_a_term_or_index_of_2_to_the_56_or_more_is_ignored() {
    let limit = TERM_AND_INDEX_LIMIT;
    for message in [
        vote(limit, (1, 1)),
        vote(5, (limit, 1)),
        pre_vote(u64::MAX, (1, 1)),
        append(u64::MAX, (0, 0), &[], 0),
        append(4, (u64::MAX - 1, 3), &[], 0),
        append(4, (3, 3), &[], limit),
        heartbeat(limit, 0),
        heartbeat_reply(limit),
    ] {
        assert_ignores(follower(), 2, message);
    }
}

#[test]
fn a_read_is_not_confirmed_by_the_reply_to_an_unrelated_heartbeat() {
    let tag = |incarnation, round| Some(ReadTag { incarnation: Incarnation(incarnation), round });
    for read_tag in [None, tag(1, 2), tag(1, u64::MAX), tag(2, 1)] {
        let mut cluster = settled_leader(3, Start::default());
        cluster.read(1, 5).unwrap();
        cluster.turn(1);
        let asked = sent_messages(&mut cluster);
        assert!(
            matches!(
                &asked[..],
                [(2, Message::Heartbeat { read_tag, .. }), (3, _)] if *read_tag == tag(1, 1)
            ),
            "{asked:?}"
        );
        cluster.step(1, 2, Message::HeartbeatReply { term: Term(1), read_tag, disk_full: false });
        assert_eq!(cluster.member(1).reads, [], "confirmed by {read_tag:?}");
        cluster.step(
            1,
            2,
            Message::HeartbeatReply { term: Term(1), read_tag: tag(1, 1), disk_full: false },
        );
        assert_eq!(cluster.member(1).reads, [(ReadId(5), Index(1))]);
    }
}

#[test]
fn a_follower_accepts_a_read_index_only_from_its_leader() {
    let mut cluster = follower();
    cluster.read(1, 5).unwrap();
    cluster.turn(1);
    let tag = ReadTag { incarnation: Incarnation(1), round: 1 };
    let reply = |tag, index| Message::ReadIndexReply { term: Term(4), tag, index: Index(index) };
    cluster.step(1, 3, reply(tag, 2));
    cluster.step(1, 2, reply(ReadTag { round: 2, ..tag }, 2));
    cluster.step(1, 2, reply(ReadTag { incarnation: Incarnation(7), ..tag }, 2));
    assert_eq!(cluster.member(1).reads, []);
    cluster.step(1, 2, reply(tag, 3));
    cluster.step(1, 2, reply(tag, 2));
    assert_eq!(cluster.member(1).reads, [(ReadId(5), Index(3))], "once");
}

fn any_message() -> impl Strategy<Value = Message> {
    let number =
        || prop_oneof![8 => 0u64..7, 1 => any::<u64>(), 1 => Just(TERM_AND_INDEX_LIMIT - 1)];
    let term = move || number().prop_map(Term);
    let index = move || number().prop_map(Index);
    let entry = (index(), term()).prop_map(|(index, term)| EntryMeta { term, ..meta(index.0, 0) });
    let tag = (0u64..3, 0u64..4)
        .prop_map(|(incarnation, round)| ReadTag { incarnation: Incarnation(incarnation), round });
    let optional_tag = proptest::option::of(tag.clone());
    let entries = prop_oneof![
        proptest::collection::vec(entry, 0..4),
        // Mostly messages that a real peer would send.
        (0u64..6, proptest::collection::vec(0u64..4, 0..4)).prop_map(|(first, mut terms)| {
            terms.sort_unstable();
            (first..).zip(terms).map(|(index, term)| meta(index, term)).collect()
        }),
    ];
    let outcome = prop_oneof![
        index().prop_map(|match_index| AppendOutcome::Accepted { match_index }),
        (index(), index(), term()).prop_map(|(prev_log_index, hint_index, hint_term)| {
            AppendOutcome::Rejected { prev_log_index, hint_index, hint_term }
        }),
    ];
    prop_oneof![
        1 => (term(), index(), term()).prop_map(
            |(term, last_log_index, last_log_term)| Message::PreVote {
                term, last_log_index, last_log_term
            }
        ),
        1 => (term(), any::<bool>()).prop_map(
            |(term, vote_granted)| Message::PreVoteReply { term, vote_granted }
        ),
        1 => (term(), index(), term(), any::<bool>())
            .prop_map(|(term, last_log_index, last_log_term, transfer)| Message::RequestVote {
            term,
            last_log_index,
            last_log_term,
            transfer
        }),
        1 => (term(), any::<bool>()).prop_map(
            |(term, vote_granted)| Message::RequestVoteReply { term, vote_granted }
        ),
        3 => (term(), index(), term(), index(), entries).prop_map(|(
            term, prev_log_index, prev_log_term, leader_commit, entries
        )| Message::Append {
            term,
            prev_log_index,
            prev_log_term,
            leader_commit,
            entries
        }),
        2 => (term(), outcome).prop_map(|(term, outcome)| Message::AppendReply { term, outcome }),
        2 => (term(), index(), term())
            .prop_map(|(term, index, last_term)| Message::InstallSnapshot {
            term,
            last_included: EntryId { index, term: last_term }
        }),
        1 => (term(), index(), optional_tag.clone())
            .prop_map(|(term, leader_commit, read_tag)| Message::Heartbeat {
            term,
            leader_commit,
            read_tag
        }),
        1 => (term(), optional_tag, any::<bool>())
            .prop_map(|(term, read_tag, disk_full)| Message::HeartbeatReply {
            term,
            read_tag,
            disk_full,
        }),
        1 => (term(), tag.clone()).prop_map(|(term, tag)| Message::ReadIndex { term, tag }),
        1 => (term(), tag, index()).prop_map(
            |(term, tag, index)| Message::ReadIndexReply { term, tag, index }
        ),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: test_support::effort::share(512),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn random_messages_in_any_role_break_no_invariant(
        role in 0usize..4,
        // Several messages may come in one turn, as from a socket.
        messages in proptest::collection::vec(
            (1u64..6, any_message(), 0u32..6, 0u8..8, any::<bool>()), 1..60
        ),
    ) {
        let role = [
            RoleName::Follower, RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader
        ][role];
        let mut cluster = node_in_role(role, 3, start(2, &[1, 1, 2], 1));
        for (read, (from, message, ticks, doing, ends_turn)) in (0..).zip(messages) {
            let _shows_well = message.to_string();
            cluster.input(1, |raft| raft.step(NodeId(from), message));
            if !ends_turn {
                continue;
            }
            cluster.turn(1);
            let _refused_without_leader = (
                cluster.propose(1), cluster.input(1, |raft| raft.read(ReadId(read)))
            );
            cluster.tick(1, ticks);
            let raft = cluster.raft(1);
            match doing {
                0 if raft.snapshot().index < raft.applied_index() => cluster.take_snapshot(1),
                1 => cluster.compact(1, raft.snapshot().index),
                2..5 => if let Some((_, last)) =
                    raft.wanted_snapshot().filter(|(_, last)| last.index < Index(100)) {
                    let applied = (1..=last.index.0)
                        .map(|index| EntryId { index: Index(index), ..last }).collect();
                    let membership = raft.membership().clone();
                    cluster.install_unchecked(1, Snapshot { applied, membership });
                },
                _ => {}
            }
        }
    }
}
