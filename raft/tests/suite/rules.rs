//! Tests of protocol rules that are too long for a script: which messages a node accepts at which
//! time, and how much it may send.

use raft::*;

use crate::builders::*;
use crate::cluster::{Cluster, Start, config, start};

/// Returns node 1 of three, which has just received a heartbeat from its leader, node 2, in term 1.
fn follower(seed: u64) -> Cluster {
    let mut cluster = Cluster::build(3, vec![(config(1, seed), start(1, &[], 0))]);
    cluster.step(1, 2, heartbeat(1, 0));
    cluster.queue.clear();
    cluster
}

#[test]
fn a_follower_ignores_vote_requests_for_an_election_timeout_after_a_heartbeat() {
    let mut cluster = follower(3);
    for _ in 0..10 {
        for message in [vote(9, (9, 8)), pre_vote(9, (9, 8))] {
            cluster.step(1, 3, message);
        }
        assert_eq!(
            (cluster.raft(1).term(), sent_messages(&mut cluster)),
            (Term(1), vec![]),
            "the leader was heard"
        );
        cluster.tick(1, 1);
    }
    assert_eq!(
        cluster.raft(1).leader(),
        Some(NodeId(2)),
        "this seed waits longer than the minimum"
    );
    cluster.step(1, 3, pre_vote(9, (9, 8)));
    assert_eq!(
        (cluster.raft(1).term(), sent_messages(&mut cluster)),
        (Term(1), vec![(3, pre_vote_reply(9, true))]),
        "a pre-vote changes no term"
    );
    cluster.step(1, 3, vote(9, (9, 8)));
    assert_eq!(
        (cluster.raft(1).term(), sent_messages(&mut cluster)),
        (Term(9), vec![(3, vote_reply(9, true))])
    );
}

/// While a long append is still arriving, neither the follower nor the leader times out. On a slow
/// link it may take longer than an election timeout.
#[test]
fn neither_follower_nor_leader_times_out_while_a_long_append_is_arriving() {
    for (peer, leader) in [(2, Some(NodeId(2))), (3, None)] {
        let mut cluster = follower(3);
        for _ in 0..100 {
            cluster.tick(1, 1);
            cluster.input(1, |raft| raft.part_arrived(NodeId(peer)));
        }
        assert_eq!(
            cluster.raft(1).leader(),
            leader,
            "n1 follows n2, and part of an append comes from n{peer}"
        );
    }
    let mut cluster = settled_leader(3, Start::default());
    for _ in 0..100 {
        cluster.tick(1, 1);
        cluster.input(1, |raft| raft.part_delivered(NodeId(3)));
    }
    assert!(cluster.raft(1).is_leader(), "with n3 it is a majority");
    for _ in 0..10 {
        cluster.tick(1, 1);
    }
    assert!(!cluster.raft(1).is_leader());
}

/// Returns the number of ticks until node 1 knows no leader, with `input` before each of them.
fn ticks_with_leader(cluster: &mut Cluster, input: impl Fn(&mut Raft)) -> Option<u32> {
    (1..1_000).find(|_| {
        cluster.input(1, &input);
        cluster.tick(1, 1);
        cluster.raft(1).leader().is_none()
    })
}

#[test]
fn a_follower_times_out_even_if_its_silent_leader_still_receives_data() {
    let ticks = ticks_with_leader(&mut follower(3), |raft| raft.part_delivered(NodeId(2)));
    assert!(matches!(ticks, Some(10..20)), "{ticks:?}");
}

#[test]
fn a_follower_forgets_a_leader_that_requests_a_pre_vote_for_a_later_term() {
    let mut cluster = follower(3);
    cluster.step(1, 2, pre_vote(1, (9, 1)));
    assert_eq!(cluster.raft(1).leader(), Some(NodeId(2)), "that was before its election");
    cluster.step(1, 2, pre_vote(2, (9, 1)));
    assert_eq!(cluster.raft(1).leader(), None);
    assert_eq!(sent_messages(&mut cluster), [(2, pre_vote_reply(2, true))]);
}

/// Returns the timeout of nodes behind slow links.
fn slow(ticks: u32) -> raft::Timeout {
    raft::Timeout { silence_ticks: ticks, save_ticks: ticks }
}

#[test]
fn slow_disks_do_not_make_a_follower_wait_longer_for_a_silent_leader() {
    let on_slow_disk = raft::Timeout { silence_ticks: 0, save_ticks: 500 };
    let ticks = ticks_with_leader(&mut follower(3), |raft| {
        raft.set_timeouts(on_slow_disk, [(NodeId(2), on_slow_disk)])
    });
    assert!(matches!(ticks, Some(10..20)), "{ticks:?}");
}

#[test]
fn a_node_with_a_stalled_disk_neither_stands_nor_grants_a_pre_vote() {
    let mut cluster = Cluster::build(3, vec![(config(1, 3), start(1, &[], 0))]);
    cluster.input(1, |raft| raft.set_disk_stalled(true));
    cluster.input(1, Raft::campaign);
    cluster.step(1, 2, pre_vote(2, (9, 1)));
    assert_eq!(sent_messages(&mut cluster), [(2, pre_vote_reply(1, false))]);
}

#[test]
fn a_follower_that_has_only_just_returned_does_not_depose_a_stalled_leader() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.propose(1).expect("it leads");
    cluster.turn(1);
    let term = cluster.raft(1).term();
    cluster.step(1, 2, accepted(term.0, cluster.raft(1).log().last_index().0));
    cluster.input(1, |raft| raft.set_disk_stalled(true));
    for follower in std::iter::repeat_n(2, 300).chain([3]) {
        cluster.step(
            1,
            follower,
            Message::HeartbeatReply { term, read_tag: None, disk_full: false },
        );
        cluster.tick(1, 1);
    }
    assert!(cluster.raft(1).is_leader());
}

#[test]
fn a_followers_timeout_grows_with_a_slow_majority_but_not_with_only_a_slow_leader() {
    let waits = |majority, leader| {
        ticks_with_leader(&mut follower(3), |raft| {
            raft.set_timeouts(slow(majority), [(NodeId(2), slow(leader))])
        })
    };
    assert!(matches!((waits(100, 100), waits(0, 100)), (Some(100..200), Some(10..20))));
}

#[test]
fn a_leader_steps_down_only_after_the_measured_timeout_of_a_slow_follower() {
    let mut cluster = settled_leader(3, Start::default());
    let ticks =
        ticks_with_leader(&mut cluster, |raft| raft.set_timeouts(slow(0), [(NodeId(2), slow(70))]));
    assert_eq!(ticks, Some(70));
}

#[test]
fn a_leader_that_lost_its_majority_campaigns_soon_even_if_peers_are_measured_as_slow() {
    let mut cluster = settled_leader(3, Start::default());
    assert_eq!(ticks_with_leader(&mut cluster, |_| {}), Some(10));
    cluster.input(1, |raft| raft.set_timeouts(slow(500), []));
    for _ in 0..20 {
        cluster.tick(1, 1);
    }
    assert_eq!(cluster.raft(1).role(), RoleName::PreCandidate);
}

/// Returns node 1 of three as a candidate in term 2. Node 2, whose timeout is 500 ticks, has
/// granted its pre-vote. Node 3 is silent.
fn candidate_with_a_slow_supporter() -> Cluster {
    let mut cluster = Cluster::build(3, vec![(config(1, 3), start(1, &[], 0))]);
    cluster.input(1, |raft| raft.set_timeouts(slow(0), [(NodeId(2), slow(500))]));
    cluster.input(1, Raft::campaign);
    cluster.step(1, 2, pre_vote_reply(2, true));
    assert_eq!(cluster.raft(1).role(), RoleName::Candidate);
    cluster
}

/// Returns the number of ticks until node 1 asks for pre-votes again.
fn ticks_until_next_attempt(cluster: &mut Cluster) -> Option<u32> {
    (1..=1_000).find(|_| {
        cluster.tick(1, 1);
        cluster.raft(1).role() == RoleName::PreCandidate
    })
}

#[test]
fn a_candidate_waits_for_the_vote_of_a_slow_supporter() {
    let ticks = ticks_until_next_attempt(&mut candidate_with_a_slow_supporter());
    assert!(matches!(ticks, Some(500..1_000)), "{ticks:?}");
}

/// The supporter may have voted for a rival that has failed since. If this candidate has the longer
/// log, nobody else can win, so the cluster has no leader for as long as it waits.
#[test]
fn a_candidate_stops_waiting_for_a_slow_supporter_that_refuses_its_vote() {
    let mut cluster = candidate_with_a_slow_supporter();
    cluster.step(1, 2, vote_reply(2, false));
    let ticks = ticks_until_next_attempt(&mut cluster);
    assert!(matches!(ticks, Some(10..20)), "{ticks:?}");
}

#[test]
fn a_candidate_stops_waiting_for_a_slow_supporter_that_is_in_a_later_term() {
    let mut cluster = candidate_with_a_slow_supporter();
    cluster.step(1, 2, vote_reply(3, false));
    let ticks = ticks_until_next_attempt(&mut cluster);
    assert!(matches!(ticks, Some(10..20)), "{ticks:?}");
}

#[test]
fn a_candidates_timeout_falls_when_its_supporter_is_measured_as_fast_again() {
    let mut cluster = candidate_with_a_slow_supporter();
    cluster.input(1, |raft| raft.set_timeouts(slow(0), [(NodeId(2), slow(1))]));
    let ticks = ticks_until_next_attempt(&mut cluster);
    assert!(matches!(ticks, Some(10..20)), "{ticks:?}");
}

#[test]
fn the_timeout_of_a_transfer_restarts_when_the_target_is_told_to_campaign() {
    let mut cluster = Cluster::new(3);
    cluster.elect(1);
    cluster.tick_all();
    cluster.hold_saves(2);
    cluster.propose(1).unwrap();
    cluster.input(1, |raft| raft.transfer_leadership(Some(NodeId(2)))).unwrap();
    for _ in 0..7 {
        cluster.tick_all();
    }
    cluster.finish_save(2);
    cluster.settle();
    cluster.isolate(2); // it reads nothing during its sync
    for _ in 0..7 {
        cluster.tick_all();
    }
    assert_eq!(cluster.raft(2).role(), RoleName::Candidate, "it is saving its vote");
    assert_eq!(cluster.propose(1), Err(ProposeError::Busy));
}

#[test]
fn a_candidate_does_not_time_out_while_its_own_vote_waits_for_the_disk() {
    let mut cluster = Cluster::new(3);
    cluster.hold_saves(1);
    cluster.input(1, Raft::campaign);
    cluster.settle();
    let term = cluster.raft(1).term();
    for _ in 0..100 {
        cluster.tick(1, 1);
        cluster.settle();
    }
    cluster.stop_holding(1);
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.raft(1).term()), (Some(1), term));
}

#[test]
fn a_pre_candidate_yields_to_a_rival_with_a_lower_id_only_once() {
    let mut cluster = Cluster::build(3, vec![(config(2, 1), start(1, &[], 0))]);
    let roles = [3, 1, 1].map(|rival| {
        cluster.input(2, Raft::campaign);
        cluster.step(2, rival, pre_vote(2, (0, 0)));
        cluster.raft(2).role()
    });
    assert_eq!(roles, [RoleName::PreCandidate, RoleName::Follower, RoleName::PreCandidate]);
}

#[test]
fn a_vote_request_of_a_leadership_transfer_is_granted_despite_a_live_leader() {
    let transfer = |term| Message::RequestVote {
        term: Term(term),
        last_log_index: Index(9),
        last_log_term: Term(1),
        transfer: true,
    };
    let mut cluster = follower(1);
    cluster.step(1, 3, transfer(2));
    assert_eq!(sent_messages(&mut cluster), [(3, vote_reply(2, true))]);
    let mut cluster = settled_leader(3, Start::default());
    cluster.step(1, 3, transfer(2));
    assert_eq!(
        (cluster.raft(1).is_leader(), sent_messages(&mut cluster)),
        (false, vec![(3, vote_reply(2, true))])
    );
}

#[test]
fn a_node_that_lost_its_leader_grants_votes_at_once() {
    let mut cluster = follower(1);
    cluster.input(1, |raft| raft.leader_lost(NodeId(2)));
    cluster.step(1, 3, pre_vote(2, (0, 0)));
    cluster.step(1, 3, vote(2, (0, 0)));
    assert_eq!(
        sent_messages(&mut cluster),
        [(3, pre_vote_reply(2, true)), (3, vote_reply(2, true))]
    );
}

#[test]
fn a_campaigning_node_reports_the_reason_for_its_election() {
    let reason = |input: &dyn Fn(&mut Cluster)| {
        let mut cluster = follower(1);
        input(&mut cluster);
        (0..100).find_map(|_| {
            let reason = cluster.raft(1).election_reason();
            cluster.tick(1, 1);
            reason
        })
    };
    assert_eq!(reason(&|_| ()), Some(ElectionReason::Silence));
    assert_eq!(
        reason(&|cluster| cluster.input(1, |raft| raft.leader_lost(NodeId(2)))),
        Some(ElectionReason::LeaderEnded)
    );
    assert_eq!(
        reason(&|cluster| cluster.step(1, 2, Message::TimeoutNow { term: Term(1) })),
        Some(ElectionReason::Transfer)
    );
}

#[test]
fn only_a_refusal_with_a_higher_term_raises_the_term_of_a_pre_candidate() {
    for (refusal, term, role) in
        [(5, 5, RoleName::Follower), (1, 1, RoleName::PreCandidate), (0, 1, RoleName::PreCandidate)]
    {
        let mut cluster = node_in_role(RoleName::PreCandidate, 3, start(1, &[], 0));
        cluster.step(1, 2, pre_vote_reply(refusal, false));
        assert_eq!(
            (cluster.raft(1).term(), cluster.raft(1).role()),
            (Term(term), role),
            "refused with {refusal}"
        );
    }
}

/// Returns the ticks before each of node 1's next `count` election attempts, none of which is
/// answered.
fn attempts(cluster: &mut Cluster, count: usize) -> Vec<u32> {
    let next = |cluster: &mut Cluster| {
        let ticks = (1..100).find(|_| {
            cluster.tick(1, 1);
            !sent_messages(cluster).is_empty()
        });
        ticks.expect("an attempt within 100 ticks")
    };
    (0..count).map(|_| next(cluster)).collect()
}

#[test]
fn a_lost_leader_causes_six_quick_election_attempts_then_normal_ones() {
    for seed in 0..200 {
        let mut cluster = follower(seed);
        cluster.input(1, |raft| raft.leader_lost(NodeId(2)));
        let ticks = attempts(&mut cluster, 8);
        assert!((1..=3).contains(&ticks[0]), "seed {seed}: {ticks:?}");
        assert!(ticks[1..6].iter().all(|ticks| (2..=5).contains(ticks)), "seed {seed}: {ticks:?}");
        assert!(ticks[6..].iter().all(|ticks| (10..20).contains(ticks)), "seed {seed}: {ticks:?}");
    }
}

#[test]
fn after_the_loss_of_a_leader_a_candidate_does_not_wait_a_whole_timeout() {
    let mut cluster = follower(1);
    cluster.input(1, |raft| raft.leader_lost(NodeId(2)));
    attempts(&mut cluster, 1);
    cluster.step(1, 3, pre_vote_reply(2, true));
    assert_eq!((cluster.raft(1).role(), cluster.raft(1).term()), (RoleName::Candidate, Term(2)));
    cluster.queue.clear();
    assert!(attempts(&mut cluster, 1)[0] <= 5, "the vote was split: two asked at once");
}

#[test]
fn after_the_loss_of_a_leader_a_node_campaigns_later_than_the_one_it_voted_for() {
    for seed in 0..50 {
        let mut cluster = follower(seed);
        cluster.input(1, |raft| raft.leader_lost(NodeId(2)));
        cluster.step(1, 3, pre_vote(2, (0, 0)));
        cluster.queue.clear();
        assert!(2 <= attempts(&mut cluster, 1)[0], "seed {seed}");
    }
}

#[test]
fn only_followers_react_to_the_loss_of_their_leader() {
    for role in [RoleName::PreCandidate, RoleName::Candidate, RoleName::Leader] {
        let mut cluster = node_in_role(role, 3, Start::default());
        for node in 1..=3 {
            cluster.input(1, |raft| raft.leader_lost(NodeId(node)));
        }
        assert_eq!(cluster.raft(1).role(), role);
    }
    let mut cluster = follower(1);
    cluster.input(1, |raft| raft.leader_lost(NodeId(3)));
    assert_eq!(cluster.raft(1).leader(), Some(NodeId(2)));
}

#[test]
fn a_learner_never_campaigns() {
    let membership = Membership { voters: [NodeId(2)].into(), learners: [NodeId(1)].into() };
    let recovered = Recovered {
        hard_state: HardState::default(),
        commit_index: Index(0),
        applied_index: Index(0),
        snapshot: EntryId::default(),
        base: EntryId::default(),
        entries: vec![],
        membership,
    };
    let mut raft = Raft::new(config(1, 1), recovered);
    for _ in 0..100 {
        raft.tick(1);
    }
    raft.campaign();
    assert_eq!((raft.role(), raft.has_ready()), (RoleName::Follower, false));
}

#[test]
fn a_candidates_own_vote_does_not_count_when_only_an_earlier_disk_write_finishes() {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(1, &[], 0));
    cluster.hold_saves(1);
    cluster.step(1, 2, append(1, (0, 0), &[1], 0)); // save 1 begins
    cluster.input(1, |raft| raft.leader_lost(NodeId(2)));
    cluster.campaign(1);
    cluster.step(1, 2, pre_vote_reply(2, true));
    cluster.step(1, 3, vote_reply(2, true)); // of a liar: nobody was asked yet
    cluster.queue.clear();
    cluster.finish_save(1);
    assert_eq!(
        (cluster.raft(1).role(), sent_messages(&mut cluster)),
        (RoleName::Candidate, vec![]),
        "save 1 holds no vote"
    );
    cluster.finish_save(1);
    assert_eq!(
        cluster.raft(1).role(),
        RoleName::Candidate,
        "what the liar said counts for nothing later, either"
    );
    cluster.step(1, 2, vote_reply(2, true));
    assert!(cluster.raft(1).is_leader());
}

#[test]
fn messages_that_depend_on_no_save_do_not_wait_for_the_disk() {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(1, &[], 0));
    cluster.hold_saves(1);
    cluster.step(1, 2, vote(2, (0, 0)));
    assert_eq!(sent_messages(&mut cluster), [], "a vote does");
    cluster.step(1, 3, pre_vote(3, (0, 0)));
    assert_eq!(sent_messages(&mut cluster), [(3, pre_vote_reply(3, true))]);
}

#[test]
fn a_heartbeat_reply_does_not_wait_for_the_disk() {
    let mut cluster = follower(1);
    cluster.hold_saves(1);
    cluster.step(1, 2, append(1, (0, 0), &[1], 0));
    assert_eq!(sent_messages(&mut cluster), [], "an acknowledgement does");
    cluster.step(1, 2, heartbeat(1, 0));
    assert_eq!(sent_messages(&mut cluster), [(2, heartbeat_reply(1))]);
    cluster.step(1, 3, heartbeat(0, 0));
    assert_eq!(sent_messages(&mut cluster), [(3, heartbeat_reply(1))], "of an older term");
}

/// Proposes an entry that reaches no follower, and returns the ticks until the leader steps down,
/// or 1000 if it does not. `act` plays the followers in every tick.
fn ticks_led(cluster: &mut Cluster, mut act: impl FnMut(&mut Cluster)) -> u32 {
    let last = cluster.propose(1).expect("it leads").index.0;
    cluster.turn(1);
    for tick in 1..=1_000 {
        cluster.tick(1, 1);
        act(cluster);
        cluster.queue.clear();
        if !cluster.raft(1).is_leader() {
            assert_eq!(cluster.commit(1), last - 1);
            return tick;
        }
    }
    1_000
}

#[test]
fn a_leader_whose_heartbeats_arrive_but_not_its_entries_steps_down() {
    let answer = |disk_full| Message::HeartbeatReply { term: Term(1), read_tag: None, disk_full };
    let answers = |cluster: &mut Cluster, peers: &[u64]| {
        for peer in peers {
            cluster.step(1, *peer, answer(false));
        }
    };
    let mut cluster = settled_leader(3, Start::default());
    assert_eq!(
        ticks_led(&mut cluster, |cluster| answers(cluster, &[2, 3])),
        100,
        "ten election timeouts"
    );
    // The timers of the others expire before its own.
    for _ in 0..20 {
        cluster.tick(1, 1);
    }
    assert_eq!(cluster.raft(1).role(), RoleName::Follower);

    let mut cluster = settled_leader(3, Start::default());
    assert_eq!(
        ticks_led(&mut cluster, |cluster| answers(cluster, &[2])),
        1_000,
        "n2 alone could not lead either"
    );

    let mut cluster = settled_leader(3, Start::default());
    let full = |cluster: &mut Cluster| {
        for peer in 2..=3 {
            cluster.step(1, peer, answer(true));
        }
    };
    assert_eq!(
        ticks_led(&mut cluster, full),
        1_000,
        "their disks are full: nobody could do better"
    );

    let mut cluster = settled_leader(3, Start::default());
    let slow = |cluster: &mut Cluster| {
        answers(cluster, &[2, 3]);
        cluster.input(1, |raft| raft.part_delivered(NodeId(3)));
    };
    assert_eq!(ticks_led(&mut cluster, slow), 1_000, "n3 receives an append, slowly");
}

#[test]
fn a_leader_sends_heartbeats_on_request_without_a_tick() {
    let mut cluster = settled_leader(3, start(1, &[1, 1], 2));
    cluster.input(1, |raft| raft.send_heartbeats());
    cluster.turn(1);
    assert!(matches!(
        sent_messages(&mut cluster)[..],
        [(2, Message::Heartbeat { .. }), (3, Message::Heartbeat { .. })]
    ));
}

/// A follower restarts without entries that it has acknowledged, for example because its disk did
/// not really sync. The node still votes in elections, so it must get the missing entries again
/// soon.
#[test]
fn a_follower_that_lost_acknowledged_entries_gets_them_again() {
    let mut cluster = settled_leader(3, start(1, &[1, 1], 2));
    cluster.step(1, 2, rejected(2, 3, (2, 1)));
    assert_eq!(
        sent_messages(&mut cluster),
        [],
        "a rejection from before the acknowledgement comes late"
    );
    // It has restarted. The leader sends an append at once, although there are no new entries.
    cluster.input(1, |raft| raft.peer_unreachable(NodeId(2)));
    cluster.turn(1);
    assert_eq!(sent_messages(&mut cluster), [(2, append(2, (3, 2), &[], 3))]);
    cluster.step(1, 2, rejected(2, 3, (1, 1)));
    let [(2, Message::Append { prev_log_index: Index(1), entries, .. })] =
        &sent_messages(&mut cluster)[..]
    else {
        panic!("it is not believed")
    };
    assert_eq!(
        entries.iter().map(EntryMeta::id).collect::<Vec<_>>(),
        [entry_id(2, 1), entry_id(3, 2)]
    );
    cluster.step(1, 2, accepted(2, 3));
    assert_eq!(
        cluster.raft(1).progress().next().map(|(_, progress)| progress.match_index()),
        Some(Index(3))
    );
}

#[test]
fn a_heartbeat_commits_nothing_on_a_restarted_follower_before_an_append() {
    let mut cluster = node_in_role(RoleName::Follower, 3, start(2, &[1, 1, 1], 1));
    cluster.step(1, 2, heartbeat(2, 3));
    assert_eq!(cluster.commit(1), 1, "the leader may have other entries there");
    cluster.step(1, 2, append(2, (2, 1), &[], 3));
    assert_eq!(cluster.commit(1), 2);
    cluster.step(1, 2, append(2, (2, 1), &[2], 3));
    assert_eq!(cluster.commit(1), 3);
}

/// The leader repeats its appends during a save that does not finish, as on a full disk. The
/// follower keeps only one reply of each kind.
#[test]
fn repeated_appends_during_a_stalled_disk_write_do_not_pile_up_replies() {
    let mut cluster = follower(1);
    cluster.hold_saves(1);
    cluster.step(1, 2, append(1, (0, 0), &[1], 0));
    for _ in 0..1_000 {
        cluster.step(1, 2, append(1, (1, 1), &[1, 1], 0));
        cluster.step(1, 2, append(1, (1, 1), &[], 0));
        cluster.step(1, 2, append(1, (9, 1), &[], 0));
    }
    cluster.finish_save(1);
    assert_eq!(
        sent_messages(&mut cluster),
        [(2, accepted(1, 1))],
        "the rest relies on the next save"
    );
    cluster.finish_save(1);
    assert_eq!(
        sent_messages(&mut cluster),
        [(2, accepted(1, 3)), (2, rejected(1, 9, (3, 1)))],
        "the one that covers most, and the newest no"
    );
}

#[test]
fn a_leader_knows_whether_a_majority_of_disks_has_free_space() {
    let mut cluster = settled_leader(3, Start::default());
    let answer = |disk_full| Message::HeartbeatReply { term: Term(1), read_tag: None, disk_full };
    let mut has_disk_space = |peer: u64, disk_full| {
        cluster.step(1, peer, answer(disk_full));
        cluster.raft(1).majority_has_space()
    };
    assert!(has_disk_space(2, true), "it and n3 have free space");
    assert!(!has_disk_space(3, true));
    assert!(has_disk_space(2, false));
    cluster.input(1, |raft| raft.set_disk_full(true));
    assert!(!cluster.raft(1).majority_has_space());
}

#[test]
fn a_follower_with_nothing_to_save_replies_without_waiting_for_the_disk() {
    let mut cluster = follower(1);
    cluster.hold_saves(1);
    cluster.step(1, 2, heartbeat(1, 0));
    cluster.step(1, 2, append(1, (0, 0), &[], 0));
    assert_eq!(sent_messages(&mut cluster), [(2, heartbeat_reply(1)), (2, accepted(1, 0))]);
}

#[test]
fn a_long_diverged_log_is_repaired_with_at_most_four_appends() {
    let mut leader = vec![1; 10];
    let mut other = vec![1; 10];
    leader.extend([[2; 25], [4; 25]].concat());
    other.extend([[3; 25], [5; 25]].concat());
    let mut cluster =
        Cluster::with(&[start(6, &leader, 0), start(6, &leader, 0), start(6, &other, 0)]);
    cluster.crash(2);
    // Node 3's log is newer, so node 2 has to elect node 1 before node 3 gets a request.
    cluster.restart(2);
    cluster.isolate(3);
    cluster.elect(1);
    cluster.heal();
    cluster.tick(1, 1);
    let mut appends = 0;
    while let Some(envelope) = cluster.queue.pop_front() {
        appends += usize::from(
            envelope.to == NodeId(3) && matches!(envelope.message, Message::Append { .. }),
        );
        cluster.deliver(envelope);
    }
    assert_eq!(cluster.terms(3), cluster.terms(1));
    assert!(appends <= 4, "{appends} appends");
}

#[test]
fn the_number_of_waiting_reads_is_bounded() {
    let mut leader = settled_leader(3, Start::default());
    let mut follower = follower(1);
    for read in 0..READS_MAX as u64 {
        assert_eq!(leader.input(1, |raft| raft.read(ReadId(read))), Ok(()));
        assert_eq!(follower.input(1, |raft| raft.read(ReadId(read))), Ok(()));
    }
    assert_eq!(leader.read(1, 0), Err(ReadError::Busy));
    assert_eq!(follower.read(1, 0), Err(ReadError::Busy));
    leader.input(1, Raft::step_down);
    leader.turn(1);
    assert_eq!(leader.member(1).reads_failed.len(), READS_MAX);
    assert_eq!(leader.read(1, 0), Err(ReadError::NoLeader));
}

/// Counts the requests that the nodes send while `act` runs. As in the labs, replies are not
/// counted.
fn requests(cluster: &mut Cluster, act: impl FnOnce(&mut Cluster)) -> usize {
    cluster.trace.clear();
    act(cluster);
    let requests = [" pre-vote t", " vote t", " append ", " heartbeat ", " read index "];
    let is_request = |line: &&String| {
        line.contains(" -> ")
            && !line.contains("granted")
            && !line.contains("refused")
            && requests.iter().any(|request| line.contains(request))
    };
    cluster.trace.iter().filter(is_request).count()
}

/// An election, twelve commands and an idle second each need no more messages than the teaching
/// labs' test of message counts (R-B10) allows.
#[test]
fn message_counts_stay_within_the_limits_of_the_teaching_lab() {
    let configs = (1..=3).map(|id| {
        (Config { election_ticks: 30, heartbeat_ticks: 5, ..config(id, id) }, Start::default())
    });
    let mut cluster = Cluster::build(3, configs.collect());
    let election = requests(&mut cluster, |cluster| cluster.elect(1));
    assert!((1..=30).contains(&election), "{election} for the first election");

    let commands = requests(&mut cluster, |cluster| {
        for _ in 0..12 {
            cluster.propose(1).unwrap();
            cluster.turn(1); // not waiting for the one before
        }
        cluster.settle();
        cluster.tick_all();
    });
    assert!((1..=42).contains(&commands), "{commands} for twelve commands in a row");
    assert_eq!((1..=3).map(|node| cluster.commit(node)).collect::<Vec<_>>(), [13; 3]);

    let idle = requests(&mut cluster, |cluster| {
        for _ in 0..100 {
            cluster.tick_all();
        }
    });
    assert!((1..=60).contains(&idle), "{idle} in an idle second");
}

#[test]
fn a_majority_does_not_win_an_election_while_every_vote_is_required() {
    let mut cluster = node_in_role(RoleName::Follower, 3, Start::default());
    cluster.input(1, |raft| raft.require_every_vote(true));
    cluster.campaign(1);
    cluster.step(1, 2, pre_vote_reply(1, true));
    assert_eq!(cluster.raft(1).role(), RoleName::PreCandidate);
    cluster.step(1, 3, pre_vote_reply(1, true));
    cluster.step(1, 3, vote_reply(1, true));
    assert_eq!(cluster.raft(1).role(), RoleName::Candidate);
    cluster.step(1, 2, vote_reply(1, false));
    assert_eq!(cluster.raft(1).role(), RoleName::Candidate, "a refusal is no vote");
    cluster.step(1, 2, vote_reply(1, true));
    assert!(cluster.raft(1).is_leader());
    cluster.input(1, |raft| raft.require_every_vote(false));
    cluster.step(1, 2, heartbeat(2, 0));
    cluster.campaign(1);
    cluster.step(1, 3, pre_vote_reply(3, true));
    assert_eq!(cluster.raft(1).role(), RoleName::Candidate, "now a majority is enough");
}

#[test]
fn a_node_with_a_full_disk_campaigns_later_than_the_others() {
    let mut cluster = node_in_role(RoleName::Follower, 3, Start::default());
    cluster.input(1, |raft| raft.set_disk_full(true));
    for hears in [true, false] {
        cluster.step(1, 2, heartbeat(0, 0));
        if hears {
            cluster.input(1, |raft| raft.leader_lost(NodeId(2)));
        }
        // The longest timeout of the others is just below two of the shortest.
        cluster.queue.clear();
        for _ in 0..20 {
            cluster.tick(1, 1);
        }
        assert_eq!(
            (cluster.raft(1).role(), sent_messages(&mut cluster)),
            (RoleName::Follower, vec![])
        );
        for _ in 0..10 {
            cluster.tick(1, 1);
        }
        assert_eq!(cluster.raft(1).role(), RoleName::PreCandidate, "but it does");
    }
}

#[test]
fn a_sole_voter_counts_its_vote_only_after_its_save() {
    let mut cluster = Cluster::new(1);
    cluster.hold_saves(1);
    for term in [1, 2] {
        cluster.input(1, Raft::campaign);
        cluster.turn(1);
        assert_eq!(
            (cluster.raft(1).term(), cluster.raft(1).role()),
            (Term(term), RoleName::Candidate)
        );
    }
    // The finished save holds the vote of term 1. It must not count as a vote in term 2, which a
    // crash now would lose.
    cluster.finish_save(1);
    assert_eq!((cluster.raft(1).term(), cluster.raft(1).role()), (Term(2), RoleName::Candidate));
    cluster.finish_save(1);
    assert_eq!((cluster.raft(1).term(), cluster.raft(1).role()), (Term(2), RoleName::Leader));
}

/// Returns a cluster in which node 1 has committed entry 2 with node 2, and has not applied it. A
/// heartbeat is due in three ticks.
fn just_committed() -> Cluster {
    let configs =
        (1..=3).map(|id| (Config { heartbeat_ticks: 3, ..config(id, id) }, Start::default()));
    let mut cluster = Cluster::build(3, configs.collect());
    cluster.elect(1);
    cluster.beat(1);
    cluster.propose(1).unwrap();
    cluster.turn(1);
    cluster.queue.clear();
    cluster.input(1, |raft| raft.step(NodeId(2), accepted(1, 2)));
    cluster
}

#[test]
fn a_leader_announces_its_commit_index_on_request_even_before_applying_it() {
    let mut cluster = just_committed();
    cluster.input(1, Raft::tell_commit_index);
    cluster.tick(1, 1);
    assert_eq!(sent_messages(&mut cluster), [(2, heartbeat(1, 2))]);
}

#[test]
fn a_leader_announces_a_commit_to_followers_at_the_first_tick_after_applying_it() {
    let mut cluster = just_committed();
    cluster.tick(1, 1);
    assert_eq!((cluster.commit(1), sent_messages(&mut cluster)), (2, vec![]));
    cluster.tick(1, 1);
    assert_eq!(sent_messages(&mut cluster), [(2, heartbeat(1, 2))]);
}

#[test]
fn a_follower_with_the_best_log_does_not_sit_out_a_raised_timeout_after_it_has_learned_a_term() {
    let mut cluster = node_in_role(RoleName::PreCandidate, 3, start(1, &[1, 1], 0));
    cluster.input(1, |raft| raft.set_timeouts(slow(500), []));
    cluster.step(1, 2, pre_vote_reply(2, false));
    // A node with a shorter log keeps asking. It may win at first, with the vote of the third.
    for (ticks, role) in [(0, RoleName::Follower), (20, RoleName::PreCandidate)] {
        for _ in 0..ticks {
            cluster.tick(1, 1);
        }
        assert_eq!(cluster.raft(1).role(), RoleName::Follower);
        cluster.step(1, 2, pre_vote(3, (1, 1)));
        assert_eq!(cluster.raft(1).role(), role);
    }
}
