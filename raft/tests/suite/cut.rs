//! A node whose log was cut elects only a log that has all that it may have acknowledged.

use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, start};

const WAIT_TICKS: u32 = 600;

/// Returns node 1 of three. Its log ends with entry 2 of term 1, where it was cut.
fn cut_node() -> Cluster {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(1, &[1, 1], 1));
    cluster.input(1, |raft| raft.set_cut(Term(1), WAIT_TICKS));
    cluster
}

/// Returns the report of an intact voter whose log ends with this entry of term 1.
fn intact(last_index: u64) -> LogReport {
    LogReport {
        last: entry_id(last_index, 1),
        is_complete: true,
        may_lead: true,
        disk_stalled: false,
        hears_majority: false,
    }
}

fn report(cluster: &mut Cluster, from: u64, report: LogReport) {
    cluster.input(1, |raft| raft.peer_reported(NodeId(from), Some(report)));
}

/// Lets time pass, in which these peers keep reporting.
fn wait(cluster: &mut Cluster, ticks: u32, reports: &[(u64, LogReport)]) {
    for _ in 0..ticks {
        for (from, said) in reports {
            report(cluster, *from, *said);
        }
        cluster.tick(1, 1);
    }
}

/// Returns whether node 1 votes for node 2 in a new term, if that has this last entry of term 1.
fn votes_for(cluster: &mut Cluster, last_index: u64) -> bool {
    let term = cluster.raft(1).term().0 + 1;
    cluster.queue.clear();
    cluster.step(1, 2, vote(term, (last_index, 1)));
    sent_messages(cluster) == [(2, vote_reply(term, true))]
}

fn stands(cluster: &mut Cluster) -> bool {
    cluster.queue.clear();
    cluster.campaign(1);
    !sent_messages(cluster).is_empty()
}

fn has_taken_a_risk(cluster: &mut Cluster) -> bool {
    cluster.input(1, Raft::take_unverified_election)
}

#[test]
fn a_node_with_a_cut_neither_votes_nor_stands_until_all_voters_have_reported() {
    let mut cluster = cut_node();
    wait(&mut cluster, WAIT_TICKS - 1, &[(2, intact(2))]);
    assert!(!votes_for(&mut cluster, 2) && !stands(&mut cluster));
    assert_eq!(cluster.raft(1).cut_wait_ticks(), Some(1));
    report(&mut cluster, 3, intact(2));
    assert!(stands(&mut cluster) && votes_for(&mut cluster, 2));
    assert!(!has_taken_a_risk(&mut cluster));
}

#[test]
fn a_node_with_a_cut_elects_only_a_log_as_up_to_date_as_all_reported_ones() {
    let mut cluster = cut_node();
    report(&mut cluster, 3, intact(4));
    // Node 3 goes down again, but may be back within the wait.
    wait(&mut cluster, WAIT_TICKS / 2, &[(2, intact(3))]);
    assert!(!votes_for(&mut cluster, 3) && !stands(&mut cluster));
    assert!(votes_for(&mut cluster, 4) && !has_taken_a_risk(&mut cluster));
}

#[test]
fn after_its_wait_a_node_with_a_cut_goes_on_without_an_absent_voter_and_says_so() {
    let mut cluster = cut_node();
    report(&mut cluster, 3, intact(4));
    wait(&mut cluster, WAIT_TICKS, &[(2, intact(3))]);
    assert!(!stands(&mut cluster), "node 2 is still heard, and has more");
    assert!(votes_for(&mut cluster, 3) && has_taken_a_risk(&mut cluster));
}

#[test]
fn after_its_wait_a_node_with_a_cut_does_not_hold_out_for_a_peer_that_cannot_lead() {
    let mut cluster = cut_node();
    let full = LogReport { may_lead: false, ..intact(4) };
    wait(&mut cluster, WAIT_TICKS, &[(2, intact(2)), (3, full)]);
    assert!(votes_for(&mut cluster, 2) && has_taken_a_risk(&mut cluster));
}

#[test]
fn a_peer_that_is_heard_but_never_elected_holds_a_node_with_a_cut_back_for_two_waits() {
    let mut cluster = cut_node();
    let reports = [(2, intact(2)), (3, intact(4))];
    wait(&mut cluster, 2 * WAIT_TICKS - 1, &reports);
    assert!(!votes_for(&mut cluster, 2));
    wait(&mut cluster, 1, &reports);
    assert!(votes_for(&mut cluster, 2) && has_taken_a_risk(&mut cluster));
}

#[test]
fn the_wait_of_a_node_with_a_cut_begins_only_when_a_majority_is_up() {
    let mut cluster = cut_node();
    wait(&mut cluster, 2 * WAIT_TICKS, &[]);
    wait(&mut cluster, 1, &[(2, intact(2))]);
    assert!(!votes_for(&mut cluster, 2));
}

/// Node 4 was made a voter by an entry that node 1 lacks.
#[test]
fn the_wait_of_a_node_with_a_cut_also_passes_while_a_peer_with_a_longer_log_hears_a_majority() {
    for (last_index, hears_majority, has_passed) in
        [(4, true, true), (4, false, false), (2, true, false)]
    {
        let mut cluster = cut_node();
        wait(&mut cluster, WAIT_TICKS, &[(4, LogReport { hears_majority, ..intact(last_index) })]);
        assert_eq!(votes_for(&mut cluster, 4), has_passed, "{last_index} {hears_majority}");
    }
}

#[test]
fn a_node_reports_that_it_hears_a_majority_even_if_that_refuses_its_pre_vote() {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(1, &[1, 1], 1));
    cluster.campaign(1);
    assert!(!cluster.raft(1).log_report().hears_majority);
    cluster.step(1, 2, Message::PreVoteReply { term: Term(1), vote_granted: false });
    assert!(cluster.raft(1).log_report().hears_majority);
}

#[test]
fn an_election_counts_as_a_risk_if_a_majority_has_cuts() {
    let mut cluster = cut_node();
    report(&mut cluster, 2, intact(2));
    report(&mut cluster, 3, LogReport { is_complete: false, ..intact(2) });
    assert!(votes_for(&mut cluster, 2) && has_taken_a_risk(&mut cluster));
}

#[test]
fn a_sole_voter_with_a_cut_leads_at_once_and_says_that_it_took_a_risk() {
    let mut cluster = node_in_role(RoleName::Follower, 1, start(1, &[1, 1], 1));
    cluster.input(1, |raft| raft.set_cut(Term(1), WAIT_TICKS));
    cluster.tick(1, 1);
    cluster.settle();
    assert!(cluster.raft(1).is_leader() && !cluster.raft(1).has_cut());
    assert!(has_taken_a_risk(&mut cluster));
}

#[test]
fn a_cut_ends_when_the_log_has_all_that_the_leader_had_after_the_restart() {
    let mut cluster = cut_node();
    cluster.step(1, 2, heartbeat(1, 1));
    report(&mut cluster, 3, intact(2));
    assert!(cluster.raft(1).has_cut(), "a follower may lack entries");
    report(&mut cluster, 2, intact(4));
    report(&mut cluster, 2, intact(9));
    cluster.step(1, 2, append(1, (2, 1), &[1], 1));
    assert!(cluster.raft(1).has_cut());
    cluster.step(1, 2, append(1, (3, 1), &[1], 1));
    assert!(!cluster.raft(1).has_cut());
}

#[test]
fn a_cut_ends_with_an_entry_of_a_later_term_but_not_with_a_report_from_before_that_term() {
    let mut cluster = cut_node();
    cluster.step(1, 2, heartbeat(2, 1));
    report(&mut cluster, 2, intact(2)); // it may have received more before it was elected
    assert!(cluster.raft(1).has_cut());
    cluster.step(1, 2, append(2, (2, 1), &[1, 2], 1));
    assert!(!cluster.raft(1).has_cut());
}
