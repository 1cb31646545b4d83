//! Tests of leadership transfers: who is chosen, and when a transfer is refused or abandoned.

use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, start};

/// Returns a cluster of three nodes that n1 has led for a few ticks.
fn with_leader() -> Cluster {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    for _ in 0..3 {
        cluster.tick_all();
    }
    cluster
}

fn transfer(cluster: &mut Cluster, to: Option<u64>) -> Result<NodeId, TransferError> {
    let leader = cluster.leader().expect("somebody leads");
    let chosen = cluster.input(leader, |raft| raft.transfer_leadership(to.map(NodeId)));
    cluster.turn(leader);
    chosen
}

#[test]
fn leadership_is_transferred_to_the_chosen_voter_at_once() {
    let mut cluster = with_leader();
    for to in [2, 3, 1] {
        assert_eq!(transfer(&mut cluster, Some(to)), Ok(NodeId(to)));
        cluster.settle();
        assert_eq!(cluster.leader(), Some(to));
        for _ in 0..3 {
            cluster.tick_all();
        }
    }
    let chosen = transfer(&mut cluster, None).expect("both others are fit");
    cluster.settle();
    assert_eq!(cluster.leader(), Some(chosen.0));
}

#[test]
fn nobody_hands_over_to_a_node_whose_disk_is_stalled() {
    let mut cluster = with_leader();
    let last = cluster.raft(2).log().last();
    let report = LogReport {
        last,
        is_complete: true,
        may_lead: true,
        disk_stalled: true,
        hears_majority: false,
    };
    cluster.input(1, |raft| raft.peer_reported(NodeId(2), Some(report)));
    assert_eq!(transfer(&mut cluster, Some(2)), Err(TransferError::Behind));
    assert_eq!(transfer(&mut cluster, None), Ok(NodeId(3)));
}

#[test]
fn a_transfer_waits_until_the_voter_has_all_entries_and_they_are_committed() {
    let mut cluster = with_leader();
    cluster.propose(1).expect("it leads");
    cluster.turn(1);
    assert_eq!(transfer(&mut cluster, Some(2)), Ok(NodeId(2)));
    assert!(
        !sent_messages(&mut cluster)
            .iter()
            .any(|(_, message)| matches!(message, Message::TimeoutNow { .. }))
    );
    assert_eq!(cluster.propose(1), Err(ProposeError::Busy));
    let term = cluster.raft(1).term().0;
    let last = cluster.raft(1).log().last_index().0;
    cluster.step(1, 3, accepted(term, last));
    assert_eq!(
        (cluster.commit(1), sent_messages(&mut cluster)),
        (last, vec![]),
        "committed, but n2 does not have it"
    );
    cluster.step(1, 2, accepted(term, last));
    assert!(sent_messages(&mut cluster).contains(&(2, Message::TimeoutNow { term: Term(term) })));
}

#[test]
fn a_transfer_does_not_wait_for_the_leaders_own_disk() {
    let mut cluster = with_leader();
    cluster.hold_saves(1);
    cluster.propose(1).expect("it leads");
    assert_eq!(transfer(&mut cluster, Some(2)), Ok(NodeId(2)));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn leadership_is_not_transferred_to_a_learner_or_to_a_node_that_is_behind() {
    let mut cluster = with_leader();
    assert_eq!(transfer(&mut cluster, Some(9)), Err(TransferError::NotAVoter));
    assert_eq!(
        cluster.input(2, |raft| raft.transfer_leadership(None)),
        Err(TransferError::NotLeader)
    );
    cluster.isolate(2);
    for _ in 0..15 {
        cluster.propose(1).expect("it leads");
        cluster.tick_all();
    }
    assert_eq!(transfer(&mut cluster, Some(2)), Err(TransferError::Behind));
    assert_eq!(transfer(&mut cluster, None), Ok(NodeId(3)));
}

#[test]
fn a_transfer_that_does_not_succeed_is_abandoned_after_an_election_timeout() {
    let mut cluster = with_leader();
    cluster.isolate(2);
    assert_eq!(transfer(&mut cluster, Some(2)), Ok(NodeId(2)), "it has not been silent for long");
    for _ in 0..9 {
        cluster.tick_all();
        assert_eq!(cluster.propose(1), Err(ProposeError::Busy));
    }
    cluster.tick_all();
    assert!(cluster.raft(1).is_leader() && cluster.propose(1).is_ok());
}

#[test]
fn a_lost_timeout_now_message_is_repeated() {
    let mut cluster = with_leader();
    cluster.loses = Some(|message| matches!(message, Message::TimeoutNow { .. }));
    assert_eq!(transfer(&mut cluster, Some(2)), Ok(NodeId(2)));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(1));
    cluster.heal();
    for _ in 0..2 {
        cluster.tick_all();
    }
    assert_eq!(cluster.leader(), Some(2));
}

#[test]
fn a_second_transfer_replaces_the_first_and_one_to_the_leader_itself_cancels_it() {
    let mut cluster = with_leader();
    cluster.isolate(2);
    assert_eq!(transfer(&mut cluster, Some(2)), Ok(NodeId(2)));
    assert_eq!(transfer(&mut cluster, Some(1)), Ok(NodeId(1)));
    assert!(cluster.propose(1).is_ok());
    cluster.settle();
    assert_eq!(transfer(&mut cluster, Some(2)), Ok(NodeId(2)));
    assert_eq!(transfer(&mut cluster, Some(3)), Ok(NodeId(3)));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_voter_that_needs_a_snapshot_takes_over_only_after_installing_it() {
    let mut cluster = with_leader();
    cluster.isolate(3);
    for _ in 0..15 {
        cluster.propose(1).expect("it leads");
        cluster.tick_all();
    }
    cluster.compact_all(1);
    cluster.heal();
    assert_eq!(transfer(&mut cluster, Some(3)), Err(TransferError::Behind));
    for _ in 0..15 {
        cluster.tick_all();
    }
    assert!(cluster.fetch(3) && cluster.install(3));
    for _ in 0..5 {
        cluster.tick_all();
    }
    assert_eq!(transfer(&mut cluster, Some(3)), Ok(NodeId(3)));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(3));
}

#[test]
fn a_transfer_to_the_leader_or_to_no_member_changes_nothing() {
    let mut cluster = with_leader();
    for (to, result) in [(1, Ok(NodeId(1))), (9, Err(TransferError::NotAVoter))] {
        assert_eq!(transfer(&mut cluster, Some(to)), result);
        cluster.settle();
        assert!(cluster.propose(1).is_ok());
    }
}

#[test]
fn a_leadership_transfer_ends_when_the_leader_sees_a_higher_term() {
    let mut cluster = with_leader();
    cluster.isolate(3);
    assert_eq!(transfer(&mut cluster, Some(3)), Ok(NodeId(3)));
    cluster.step(2, 1, Message::TimeoutNow { term: cluster.raft(1).term() });
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.raft(1).transferring_to()), (Some(2), None));
}

#[test]
fn removing_the_target_of_a_leadership_transfer_is_refused_until_the_transfer_ends() {
    let mut cluster = with_leader();
    let rest = || Membership::of_voters([1, 3].map(NodeId));
    cluster.isolate(2);
    assert_eq!(transfer(&mut cluster, Some(2)), Ok(NodeId(2)));
    assert_eq!(
        cluster.propose_membership(1, rest()),
        Err(MembershipError::Proposal(ProposeError::Busy))
    );
    for _ in 0..10 {
        cluster.tick_all();
    }
    cluster.propose_membership(1, rest()).expect("the transfer was abandoned");
    cluster.turn(1);
    assert_eq!(transfer(&mut cluster, Some(2)), Err(TransferError::NotAVoter));
}

#[test]
fn a_timeout_now_message_is_accepted_only_from_the_present_leader() {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(1, &[1], 1));
    cluster.step(1, 2, heartbeat(1, 1));
    cluster.queue.clear();
    for (from, term) in [(3, 1), (2, 0)] {
        cluster.step(1, from, Message::TimeoutNow { term: Term(term) });
        assert_eq!(
            (cluster.raft(1).role(), sent_messages(&mut cluster)),
            (RoleName::Follower, vec![])
        );
    }
    cluster.step(1, 2, Message::TimeoutNow { term: Term(1) });
    let vote = Message::RequestVote {
        term: Term(2),
        last_log_index: Index(1),
        last_log_term: Term(1),
        transfer: true,
    };
    assert_eq!(
        sent_messages(&mut cluster),
        to_each([2, 3], &vote),
        "the others still hear the leader, and vote all the same"
    );
}

#[test]
fn a_node_that_has_lost_entries_neither_takes_over_nor_campaigns() {
    let mut cluster = with_leader();
    let term = cluster.raft(1).term();
    cluster.input(2, |raft| raft.set_floor(Some(EntryId::end_of(term))));
    cluster.step(2, 1, Message::TimeoutNow { term });
    cluster.input(2, Raft::campaign);
    assert_eq!((cluster.raft(2).role(), cluster.raft(2).term()), (RoleName::Follower, term));
}

#[test]
fn a_log_that_lost_entries_counts_as_repaired_only_once_they_are_on_disk_again() {
    let mut cluster = with_leader();
    cluster.hold_saves(2);
    cluster.propose(1).expect("it leads");
    cluster.settle();
    let floor = Some(cluster.raft(2).log().last());
    cluster.input(2, |raft| raft.set_floor(floor));
    assert_eq!(cluster.raft(2).floor(), floor);
}
