//! A node halts when its leader has committed other entries than it has.

use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, start};

/// Returns node 1 as a follower of node 2 in term 3. It has committed four entries of the terms 1,
/// 1, 2 and 2.
fn follower() -> Cluster {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(2, &[1, 1, 2, 2], 4));
    cluster.step(1, 2, heartbeat(3, 0));
    cluster.queue.clear();
    cluster
}

fn compacted() -> Cluster {
    let mut cluster = follower();
    cluster.compact_all(1);
    cluster
}

/// Has the leader answer a read of node 1 with this index, and returns whether it is confirmed.
fn confirms_read(cluster: &mut Cluster, index: u64) -> bool {
    cluster.input(1, |raft| raft.read(ReadId(7))).unwrap();
    cluster.turn(1);
    let [(2, Message::ReadIndex { term, tag })] = sent_messages(cluster)[..] else {
        panic!("it asks its leader")
    };
    cluster.step(1, 2, Message::ReadIndexReply { term, tag, index: Index(index) });
    let node = cluster.member(1);
    assert_eq!(node.reads.len() + node.reads_failed.len(), 1);
    !node.reads.is_empty()
}

#[test]
fn a_node_halts_at_any_message_that_names_a_committed_entry_which_contradicts_its_own() {
    for (mut cluster, message, index) in [
        (follower(), append(3, (2, 1), &[3], 3), 3),
        (follower(), append(3, (4, 3), &[], 4), 4),
        (follower(), append(3, (9, 1), &[3], 10), 4),
        (follower(), offer(3, (3, 3)), 3),
        (compacted(), append(3, (1, 1), &[3], 2), 2),
        (compacted(), offer(3, (2, 3)), 2),
    ] {
        let log = cluster.terms(1);
        cluster.step(1, 2, message.clone());
        assert_eq!(cluster.raft(1).contradicted_at(), Some(Index(index)), "{message}");
        assert_eq!((cluster.terms(1), sent_messages(&mut cluster)), (log, vec![]), "{message}");
    }
}

#[test]
fn a_node_ignores_but_survives_a_leader_that_has_not_committed_the_contradicting_entry() {
    let mut cluster = follower();
    cluster.step(1, 2, append(3, (2, 1), &[3], 2));
    assert_eq!(cluster.raft(1).contradicted_at(), None);
    assert_eq!((cluster.terms(1), sent_messages(&mut cluster)), (vec![1, 1, 2, 2], vec![]));
}

#[test]
fn a_read_is_not_confirmed_by_a_leader_whose_commit_index_contradicts_the_log() {
    for (index, is_confirmed) in [(3, false), (4, false), (5, true)] {
        let mut cluster = follower();
        assert_eq!(confirms_read(&mut cluster, index), is_confirmed, "{index}");
        assert_eq!(cluster.raft(1).contradicted_at().is_none(), is_confirmed, "{index}");
    }
}

#[test]
fn a_read_is_not_confirmed_by_a_second_leader_of_the_same_term_that_has_committed_less() {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(2, &[1, 1, 2, 2], 4));
    cluster.step(1, 2, heartbeat(2, 0));
    cluster.queue.clear();
    assert!(!confirms_read(&mut cluster, 3));
}

#[test]
fn a_halted_node_neither_follows_nor_votes_nor_stands_nor_wants_a_snapshot() {
    let mut cluster = follower();
    cluster.input(1, |raft| raft.set_contradicted(Index(3)));
    for message in [heartbeat(3, 9), offer(3, (90, 3)), pre_vote(4, (90, 3)), vote(4, (90, 3))] {
        cluster.step(1, 2, message);
    }
    for _ in 0..100 {
        cluster.tick(1, 1);
    }
    let raft = cluster.raft(1);
    assert_eq!((raft.leader(), raft.term(), raft.wanted_snapshot()), (None, Term(3), None));
    assert_eq!(sent_messages(&mut cluster), []);
}
