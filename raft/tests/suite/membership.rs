//! Membership changes: learners, one voter at a time, and nodes that were removed. Random ones are
//! in `properties`.

use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, start};

fn membership(voters: &[u64], learners: &[u64]) -> Membership {
    let ids = |ids: &[u64]| ids.iter().copied().map(NodeId).collect();
    Membership { voters: ids(voters), learners: ids(learners) }
}

/// Returns a cluster of `count` voters that n1 leads. The nodes `others` run, but are no members
/// yet.
fn with_leader(count: u64, others: &[u64]) -> Cluster {
    let mut cluster = Cluster::new(count);
    cluster.elect(1);
    for node in others {
        cluster.join(*node);
    }
    cluster
}

/// Makes `leader` propose this membership, and delivers all messages.
#[track_caller]
fn change(cluster: &mut Cluster, leader: u64, voters: &[u64], learners: &[u64]) -> EntryId {
    let entry = cluster
        .propose_membership(leader, membership(voters, learners))
        .expect("nothing is under way");
    cluster.settle();
    cluster.beat(leader);
    entry
}

#[test]
fn learners_receive_the_log_and_do_not_count_towards_a_majority() {
    let mut cluster = with_leader(3, &[4, 5]);
    change(&mut cluster, 1, &[1, 2, 3], &[4, 5]);
    assert_eq!(cluster.commit(4), cluster.commit(1));
    cluster.isolate(2);
    cluster.isolate(3);
    let before = cluster.commit(1);
    cluster.propose(1).expect("it leads");
    cluster.read(1, 7).expect("it leads");
    cluster.settle();
    cluster.beat(1);
    assert_eq!(cluster.raft(4).log().last(), cluster.raft(1).log().last());
    assert_eq!(
        (cluster.commit(1), cluster.member(1).reads.len()),
        (before, 0),
        "n1 and two learners are no majority of three voters"
    );
    for _ in 0..20 {
        cluster.tick(1, 1);
        cluster.settle();
    }
    assert!(!cluster.raft(1).is_leader(), "and they do not keep a leader");
}

#[test]
fn an_isolated_learner_forgets_its_leader_and_does_not_campaign() {
    let mut cluster = with_leader(3, &[4]);
    change(&mut cluster, 1, &[1, 2, 3], &[4]);
    assert_eq!(cluster.raft(4).leader(), Some(NodeId(1)));
    cluster.isolate(4);
    for _ in 0..40 {
        cluster.tick(4, 1);
    }
    assert_eq!(
        (cluster.raft(4).role(), cluster.raft(4).leader(), cluster.raft(4).term()),
        (RoleName::Follower, None, cluster.raft(1).term())
    );
}

#[test]
fn a_new_member_counts_as_caught_up_only_while_it_keeps_up_and_answers() {
    let mut cluster = with_leader(3, &[4]);
    cluster.isolate(4);
    change(&mut cluster, 1, &[1, 2, 3], &[4]);
    for _ in 0..30 {
        cluster.propose(1).expect("it leads");
        cluster.tick_all();
    }
    assert!(!cluster.raft(1).has_caught_up(NodeId(4)) && cluster.raft(1).has_caught_up(NodeId(3)));
    cluster.heal();
    for _ in 0..5 {
        cluster.tick_all();
    }
    assert!(cluster.raft(1).has_caught_up(NodeId(4)));
    cluster.isolate(4);
    for _ in 0..20 {
        cluster.tick_all();
    }
    assert!(
        !cluster.raft(1).has_caught_up(NodeId(4)),
        "nothing is missing, but it does not answer"
    );
}

#[test]
fn a_second_membership_change_waits_until_the_first_is_committed() {
    let mut cluster = with_leader(3, &[4, 5]);
    cluster.propose_membership(1, membership(&[1, 2, 3, 4], &[])).expect("nothing is under way");
    assert_eq!(
        cluster.propose_membership(1, membership(&[1, 2, 3, 4, 5], &[])),
        Err(MembershipError::Unsettled)
    );
    cluster.settle();
    change(&mut cluster, 1, &[1, 2, 3, 4, 5], &[]);
    assert_eq!(cluster.raft(5).membership(), &membership(&[1, 2, 3, 4, 5], &[]));
}

/// A new leader refuses membership changes until its no-op is committed. Otherwise the majority of
/// the new members may not share a node with one that has committed an older change.
#[test]
fn a_membership_change_waits_until_the_leader_has_committed_in_its_own_term() {
    let mut cluster = node_in_role(RoleName::Leader, 3, start(1, &[1, 1], 2));
    assert_eq!(
        cluster.propose_membership(1, membership(&[1, 2], &[])),
        Err(MembershipError::Unsettled)
    );
    cluster.step(1, 2, accepted(2, 3));
    assert!(cluster.propose_membership(1, membership(&[1, 2], &[])).is_ok());
}

#[test]
fn a_membership_change_is_undone_when_its_entry_is_truncated() {
    let mut cluster = with_leader(3, &[]);
    cluster.isolate(1);
    cluster.propose_membership(1, membership(&[1, 2], &[])).expect("nothing is under way");
    cluster.turn(1);
    assert_eq!(cluster.raft(1).membership().voters.len(), 2, "in effect at once");
    cluster.elect(2);
    cluster.heal();
    for _ in 0..3 {
        cluster.tick_all();
    }
    assert_eq!(
        (cluster.raft(1).leader(), cluster.raft(1).membership()),
        (Some(NodeId(2)), &membership(&[1, 2, 3], &[]))
    );
}

#[test]
fn removing_a_dead_voter_commits_an_entry_that_lacked_one_acknowledgement() {
    let mut cluster = with_leader(4, &[]);
    cluster.isolate(3);
    cluster.isolate(4);
    let entry = cluster.propose(1).expect("it leads");
    cluster.settle();
    assert!(cluster.raft(1).commit_index() < entry.index, "two of four");
    change(&mut cluster, 1, &[1, 2, 3], &[]);
    assert!(entry.index < cluster.raft(1).commit_index(), "two of three");
}

#[test]
fn a_leader_that_removes_itself_leads_until_that_is_committed() {
    for count in [2, 3] {
        let mut cluster = with_leader(count, &[]);
        let rest: Vec<u64> = (2..=count).collect();
        cluster.propose_membership(1, membership(&rest, &[])).expect("nothing is under way");
        cluster.turn(1);
        assert!(cluster.raft(1).is_leader(), "it does not count its own copy any more");
        cluster.settle();
        let leader = cluster.leader().expect("the next one is asked to stand at once");
        assert!(leader != 1 && cluster.raft(leader).own_term_committed(), "{leader}");
        assert_eq!(cluster.raft(leader).membership(), &membership(&rest, &[]));
    }
}

#[test]
fn a_removed_node_that_missed_its_removal_does_not_disturb_the_cluster() {
    let mut cluster = with_leader(4, &[]);
    cluster.isolate(4);
    change(&mut cluster, 1, &[1, 2, 3], &[]);
    for _ in 0..50 {
        cluster.tick_all();
    }
    cluster.heal();
    let term = cluster.raft(1).term();
    for _ in 0..50 {
        cluster.tick_all();
    }
    assert_eq!((cluster.leader(), cluster.raft(1).term()), (Some(1), term));
}

#[test]
fn a_removed_node_does_not_campaign_even_on_request() {
    let mut cluster = with_leader(3, &[]);
    change(&mut cluster, 1, &[1, 2], &[3]);
    cluster.step(3, 1, Message::TimeoutNow { term: cluster.raft(1).term() });
    cluster.input(3, Raft::campaign);
    cluster.turn(3);
    assert_eq!((cluster.raft(3).role(), cluster.queue.len()), (RoleName::Follower, 0));
}

#[test]
fn a_node_that_is_no_member_stays_a_follower_even_with_votes() {
    let mut cluster = with_leader(3, &[4]);
    let term = cluster.raft(1).term();
    cluster.step(4, 1, heartbeat(term.0, 0));
    cluster.step(4, 1, Message::TimeoutNow { term });
    for voter in 1..=3 {
        assert_eq!(cluster.raft(4).role(), RoleName::Follower);
        cluster.step(4, voter, vote_reply(term.0 + 1, true));
    }
    assert_eq!(cluster.raft(4).role(), RoleName::Follower);
}

#[test]
fn the_membership_survives_restarts_and_is_part_of_snapshots() {
    let mut cluster = with_leader(3, &[4, 5]);
    change(&mut cluster, 1, &[1, 2, 3, 4], &[]);
    cluster.crash(4);
    cluster.restart(4);
    assert_eq!(cluster.raft(4).membership(), &membership(&[1, 2, 3, 4], &[]));
    cluster.compact_all(1);
    change(&mut cluster, 1, &[1, 2, 3, 4], &[5]);
    assert!(cluster.fetch(5) && cluster.install(5));
    cluster.settle();
    assert_eq!(cluster.raft(5).membership(), &membership(&[1, 2, 3, 4], &[5]));
    cluster.compact_all(5);
    cluster.crash(5);
    cluster.restart(5);
    assert_eq!(cluster.raft(5).membership(), &membership(&[1, 2, 3, 4], &[5]));
}

#[test]
#[should_panic(expected = "2 voters would change at once")]
fn only_one_voter_changes_at_a_time() {
    let _never = with_leader(3, &[]).propose_membership(1, membership(&[1, 2, 4], &[]));
}

#[test]
fn a_cluster_grows_from_one_node_to_three_and_shrinks_to_a_different_single_node() {
    let mut cluster = with_leader(1, &[2, 3]);
    change(&mut cluster, 1, &[1], &[2]);
    change(&mut cluster, 1, &[1, 2], &[]);
    change(&mut cluster, 1, &[1, 2, 3], &[]);
    change(&mut cluster, 1, &[1, 3], &[]);
    cluster.propose_membership(1, membership(&[3], &[])).expect("nothing is under way");
    cluster.settle();
    for _ in 0..40 {
        cluster.tick_all();
    }
    assert_eq!(cluster.leader(), Some(3));
    cluster.propose(3).expect("it leads");
    cluster.turn(3);
    assert_eq!(cluster.raft(3).commit_index(), cluster.raft(3).log().last_index());
}
