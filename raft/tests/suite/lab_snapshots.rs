//! The teaching labs' cases of snapshots, T-54 to T-59 (`tests/lab-cases.tsv`). Where ours differs,
//! the test says so.

use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, config, meta};

/// Returns node 1 after a restart: its log begins after `snapshot` with entries of these terms, and
/// `commit` of all are known to be committed.
fn restarted(snapshot: EntryId, terms: &[u64], commit: u64, membership: Membership) -> Raft {
    let entries =
        (snapshot.index.0 + 1..).zip(terms).map(|(index, term)| meta(index, *term)).collect();
    let term = snapshot.term.max(Term(terms.last().copied().unwrap_or(0)));
    let commit_index = Index(commit);
    let applied_index = snapshot.index;
    let hard_state = HardState { term, voted_for: None };
    Raft::new(
        config(1, 1),
        Recovered {
            hard_state,
            commit_index,
            applied_index,
            snapshot,
            base: snapshot,
            entries,
            membership,
        },
    )
}

fn voters(ids: std::ops::RangeInclusive<u64>) -> Membership {
    Membership::of_voters(ids.map(NodeId))
}

/// Processes the node's output until it has no more, and returns the messages sent.
fn turn(raft: &mut Raft) -> Vec<(u64, Message)> {
    let mut sent_messages = Vec::new();
    while raft.has_ready() {
        let before = raft.facts();
        let ready = raft.take_ready();
        sent_messages.extend(ready.appends);
        if let Some(save) = ready.save {
            raft.saved(save.id);
        }
        let released = raft.take_released();
        sent_messages.extend(released.promises);
        if let Some((_, last)) = released.committed {
            raft.applied(last);
        }
        raft.check(&before);
    }
    sent_messages.into_iter().map(|(to, message)| (to.0, message)).collect()
}

fn step(raft: &mut Raft, from: u64, message: Message) -> Vec<(u64, Message)> {
    let before = raft.facts();
    raft.step(NodeId(from), message);
    raft.check(&before);
    turn(raft)
}

#[test]
fn t54_an_installed_snapshot_replaces_the_log_and_the_membership() {
    let mut raft = restarted(EntryId::default(), &[], 0, voters(1..=1));
    assert_eq!(step(&mut raft, 2, offer(11, (11, 11))), [], "there is nothing to promise yet");
    assert_eq!(raft.wanted_snapshot(), Some((NodeId(2), entry_id(11, 11))));
    let before = raft.facts();
    let id = raft.install(entry_id(11, 11), voters(1..=3));
    raft.saved(id);
    raft.check(&before);
    assert_eq!(
        (raft.log().last_index(), raft.log().term_at(Index(11)), raft.membership()),
        (Index(11), Some(Term(11)), &voters(1..=3))
    );
    assert_eq!(
        (raft.commit_index(), raft.applied_index(), raft.log().stable_index()),
        (Index(11), Index(11), Index(11))
    );
    assert_eq!((raft.snapshot(), raft.wanted_snapshot()), (entry_id(11, 11), None));
    assert_eq!(turn(&mut raft), [(2, accepted(11, 11))]);
}

#[test]
fn t55_a_snapshot_of_committed_entries_is_not_needed() {
    let mut raft = restarted(EntryId::default(), &[1, 1, 1], 3, voters(1..=2));
    turn(&mut raft);
    assert!(!raft.needs_snapshot(entry_id(1, 1)));
    // Ours: the reply tells the leader that the follower has these entries; otherwise it would
    // offer the snapshot for ever.
    assert_eq!(step(&mut raft, 2, offer(1, (1, 1))), [(2, accepted(1, 3))]);
    assert_eq!((raft.wanted_snapshot(), raft.commit_index()), (None, Index(3)));
}

#[test]
fn t56_a_leader_offers_one_snapshot_to_a_peer_that_needs_compacted_entries() {
    let mut raft = restarted(entry_id(11, 11), &[], 11, voters(1..=2));
    raft.campaign();
    turn(&mut raft);
    step(&mut raft, 2, pre_vote_reply(12, true));
    let probe = step(&mut raft, 2, vote_reply(12, true));
    assert_eq!(
        (raft.is_leader(), probe),
        (true, vec![(2, append(12, (11, 11), &[12], 11))].into_iter().map(as_noop).collect())
    );
    assert_eq!(
        step(&mut raft, 2, rejected(12, 11, (9, 10))),
        [(2, offer(12, (11, 11)))],
        "it needs entry 10"
    );
    assert_eq!(raft.peers_in_snapshot().collect::<Vec<_>>(), [NodeId(2)]);
    for _ in 0..3 {
        raft.propose(10).unwrap();
        assert_eq!(turn(&mut raft), [], "exactly one, and no appends");
    }
}

/// Turns the entries of an append into no-ops, which have no payload.
fn as_noop((to, mut message): (u64, Message)) -> (u64, Message) {
    if let Message::Append { entries, .. } = &mut message {
        for entry in entries {
            entry.payload_len = 0;
            entry.kind = EntryKind::NoOp;
        }
    }
    (to, message)
}

#[test]
fn t57_a_node_follows_the_sender_of_a_snapshot_offer() {
    let mut raft = restarted(EntryId::default(), &[], 0, voters(1..=2));
    step(&mut raft, 2, offer(2, (11, 1)));
    assert_eq!(
        (raft.role(), raft.term(), raft.leader()),
        (RoleName::Follower, Term(2), Some(NodeId(2)))
    );
}

#[test]
fn t58_a_snapshot_replaces_the_membership_instead_of_merging_it() {
    let mut raft = restarted(EntryId::default(), &[], 0, voters(1..=3));
    step(&mut raft, 2, offer(11, (11, 11)));
    let id = raft.install(entry_id(11, 11), voters(2..=4));
    raft.saved(id);
    assert_eq!(raft.membership(), &voters(2..=4));
}

#[test]
fn t59_a_lagging_node_installs_a_snapshot_and_gets_later_entries_by_appends() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.isolate(3);
    for _ in 0..101 {
        cluster.propose(1).unwrap();
        cluster.settle();
    }
    cluster.compact_all(1);
    cluster.heal();
    cluster.beat(1);
    assert!(cluster.fetch(3), "it is offered a snapshot: {:?}", cluster.raft(3).wanted_snapshot());
    cluster.propose(1).unwrap();
    assert!(cluster.install(3));
    cluster.settle();
    cluster.propose(1).unwrap();
    cluster.settle();
    cluster.beat(1);
    assert_eq!((cluster.commit(3), cluster.commit(1)), (104, 104));
    assert_eq!(cluster.member(3).applied, cluster.member(1).applied);
    assert_eq!(cluster.terms(3).len(), 2, "the rest came by appends");
}
