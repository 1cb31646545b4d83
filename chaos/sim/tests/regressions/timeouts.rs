//! Tests that timeouts adapt to the disks and links that a majority needs, and that a slow leader
//! hands over.

use raft::Message;
use sim::Cluster;
use wire::{Op, PeerFrame, Query, Reply, Request};

use crate::{cluster, get, health_findings};

const PUT: Op<'_> = Op::put(b"k", b"v");

/// A function that sets the sync time or the round-trip time of a node, in milliseconds.
type Slow = fn(&mut Cluster, usize, u64);
const DISKS_AND_LINKS: [Slow; 2] = [Cluster::set_sync_ms, Cluster::set_round_trip_ms];

/// Writes one value after the other for `ms` milliseconds.
fn write_for_ms(cluster: &mut Cluster, ms: u64) {
    let clerk = cluster.clerk();
    let end_ms = cluster.now_ms() + ms;
    while cluster.now_ms() < end_ms {
        cluster.submit_and_wait(clerk, PUT.into(), 20_000).as_ref().expect("writes go on");
        cluster.run_for_ms(20);
    }
}

fn timeout_ms(cluster: &Cluster, node: usize) -> u64 {
    cluster.status(node).setup.measured.election_us / 1_000
}

#[track_caller]
fn assert_fast_failover(cluster: &mut Cluster) {
    let old = cluster.leader().expect("a leader");
    cluster.pause(old, 5_000);
    assert!(cluster.run_until(650, |cluster| cluster.leader().is_some_and(|new| new != old)));
}

#[test]
#[ignore = "full tier"]
fn election_timeouts_rise_while_all_nodes_are_slow_and_fall_afterwards() {
    for (slow, finding) in
        DISKS_AND_LINKS.into_iter().zip(["its disk is slow", "link to n2 and n3 is slow"])
    {
        for (writing_ms, idle_ms) in [(6_000, 0), (0, 17_000)] {
            let mut cluster = cluster();
            for node in 0..3 {
                slow(&mut cluster, node, 400);
            }
            write_for_ms(&mut cluster, 15_000);
            assert!(cluster.report().leader_changes <= 2, "slow links cost one election");
            assert!(
                (1_900..3_000).contains(&timeout_ms(&cluster, 0)),
                "{}",
                timeout_ms(&cluster, 0)
            );
            assert!(
                health_findings(&cluster, 0).contains(finding),
                "{}",
                health_findings(&cluster, 0)
            );
            for node in 0..3 {
                slow(&mut cluster, node, 1);
            }
            write_for_ms(&mut cluster, writing_ms);
            cluster.run_for_ms(idle_ms);
            assert_eq!(health_findings(&cluster, 0), "");
            assert_fast_failover(&mut cluster);
        }
    }
}

#[test]
#[ignore = "full tier"]
fn one_slow_follower_raises_only_its_own_timeout_until_the_leader_needs_it() {
    for slow in DISKS_AND_LINKS {
        let mut cluster = cluster();
        let leader = cluster.one_leader();
        let term = cluster.term(leader);
        let slow_one = (leader + 1) % 3;
        let other = (leader + 2) % 3;
        slow(&mut cluster, slow_one, 500);
        write_for_ms(&mut cluster, 6_000);
        assert_eq!([leader, other].map(|node| timeout_ms(&cluster, node)), [300, 300]);
        let read = cluster.request(slow_one, get());
        cluster.run_until(5_000, |cluster| cluster.reply(read).is_some());
        assert!(matches!(cluster.reply(read), Some(Reply::Records { .. })));
        cluster.crash(other);
        write_for_ms(&mut cluster, 5_000);
        assert!(timeout_ms(&cluster, leader) > 2_000);
        assert_eq!(cluster.term(leader), term);
    }
}

#[test]
#[ignore = "full tier"]
fn rare_writes_to_two_slow_followers_cause_no_further_elections() {
    let mut cluster = cluster();
    let fast = cluster.one_leader();
    for step in 1..3 {
        cluster.set_sync_ms((fast + step) % 3, 800);
    }
    write_for_ms(&mut cluster, 20_000);
    let term = cluster.term(fast);
    for _ in 0..4 {
        cluster.run_for_ms(50_000);
        write_for_ms(&mut cluster, 1);
    }
    assert_eq!(cluster.term(fast), term);
}

#[test]
fn failover_takes_one_term_although_it_needs_the_vote_of_a_slow_follower() {
    let losses: [fn(&mut Cluster, usize); 2] =
        [Cluster::kill, |cluster, node| cluster.pause(node, 60_000)];
    for lose in losses {
        let mut cluster = cluster();
        let leader = cluster.one_leader();
        let term = cluster.term(leader);
        cluster.set_sync_ms((leader + 1) % 3, 1_000);
        write_for_ms(&mut cluster, 4_500);
        lose(&mut cluster, leader);
        // It needs three syncs to finish its work, and three to vote.
        assert!(
            cluster.run_until(7_000, |cluster| cluster.leader().is_some_and(|new| new != leader))
        );
        assert_eq!(cluster.term((leader + 2) % 3), term.map(raft::Term::next));
    }
}

#[test]
fn a_partition_does_not_raise_election_timeouts() {
    let mut cluster = cluster();
    for node in 0..3 {
        cluster.disconnect(node);
    }
    cluster.run_for_ms(30_000);
    assert_eq!([0, 1, 2].map(|node| timeout_ms(&cluster, node)), [300; 3]);
    cluster.heal();
    assert!(cluster.run_until(650, |cluster| cluster.leader().is_some()));
}

#[test]
#[ignore = "full tier"]
fn failover_stays_fast_when_one_leader_after_another_hangs() {
    let mut cluster = cluster();
    for _ in 0..8 {
        write_for_ms(&mut cluster, 5_500);
        assert_fast_failover(&mut cluster);
    }
}

/// Without further writes, the slow sync remains the follower's last measurement of its disk.
#[test]
fn a_past_slow_sync_of_a_follower_does_not_delay_the_replacement_of_a_hanging_leader() {
    let mut cluster = cluster();
    write_for_ms(&mut cluster, 1_000);
    let leader = cluster.one_leader();
    let follower = (leader + 1) % 3;
    cluster.set_sync_ms(follower, 2_000);
    cluster.write(leader, &PUT);
    cluster.run_for_ms(100);
    cluster.set_sync_ms(follower, 1);
    cluster.run_for_ms(2_500);
    assert_fast_failover(&mut cluster);
}

#[test]
fn a_hanging_leader_is_replaced_quickly_as_soon_as_all_disks_have_recovered() {
    let mut cluster = cluster();
    for sync_ms in [1_500, 1] {
        for node in 0..3 {
            cluster.set_sync_ms(node, sync_ms);
        }
        write_for_ms(&mut cluster, 10 * sync_ms);
        cluster.run_for_ms(3_000);
    }
    assert_fast_failover(&mut cluster);
}

#[test]
fn a_burst_that_stalls_the_leaders_disk_longer_than_the_others_causes_no_election() {
    let mut cluster = cluster();
    write_for_ms(&mut cluster, 1_000);
    let leader = cluster.one_leader();
    let term = cluster.term(leader);
    for node in 0..3 {
        cluster.set_sync_ms(node, if node == leader { 2_000 } else { 500 });
    }
    cluster.write(leader, &PUT);
    cluster.run_for_ms(100);
    for node in 0..3 {
        cluster.set_sync_ms(node, 1);
    }
    write_for_ms(&mut cluster, 3_000);
    assert_eq!([0, 1, 2].map(|node| cluster.term(node)), [term; 3]);
}

#[test]
fn a_stall_of_all_nodes_at_once_causes_no_election() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let term = cluster.term(leader);
    for node in 0..3 {
        cluster.pause(node, 1_000);
    }
    write_for_ms(&mut cluster, 3_000);
    assert_eq!(cluster.term(leader), term);
}

#[test]
fn a_stale_read_from_a_paused_and_isolated_leader_reports_an_age_that_includes_the_pause() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.disconnect(leader);
    cluster.pause(leader, 5_000);
    cluster.run_for_ms(5_020);
    let read = cluster.request(leader, Request::Read(Query::get_stale(b"k")));
    let reply = cluster.reply(read);
    assert!(matches!(reply, Some(Reply::Records { age_ms: Some(5_000..), .. })), "{reply:?}");
}

#[test]
#[ignore = "full tier"]
fn a_leader_with_a_slow_disk_or_slow_links_hands_over_once() {
    for slow in DISKS_AND_LINKS {
        let mut cluster = cluster();
        let leader = cluster.one_leader();
        slow(&mut cluster, leader, 100);
        write_for_ms(&mut cluster, 1_500);
        assert_eq!(cluster.leader(), Some(leader), "it may be over soon");
        write_for_ms(&mut cluster, 3_000);
        assert_ne!(cluster.leader(), Some(leader));
        write_for_ms(&mut cluster, 20_000);
        assert_eq!(cluster.report().leader_changes, 2);
    }
}

#[test]
fn a_slow_leader_stays_if_every_majority_is_slow() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    for step in 0..2 {
        cluster.set_sync_ms((leader + step) % 3, 100);
    }
    write_for_ms(&mut cluster, 20_000);
    assert_eq!(cluster.report().leader_changes, 1);
}

#[test]
#[ignore = "full tier"]
fn leadership_moves_ever_more_rarely_if_every_leader_becomes_slow() {
    let mut cluster = cluster();
    let changes = [0, 1].map(|_| {
        for _ in 0..100 {
            for node in 0..3 {
                cluster.set_sync_ms(node, if cluster.leads(node) { 100 } else { 1 });
            }
            write_for_ms(&mut cluster, 1_000);
        }
        cluster.report().leader_changes
    });
    assert!(changes[0] > 3 && changes[1] - changes[0] <= 4, "{changes:?}");
}

/// The leader's disk becomes slow during a write, and the followers' disks do so shortly before
/// their election timeouts.
#[test]
fn staggered_disk_slowdown_causes_no_election() {
    for later_ms in [250, 280] {
        let mut cluster = cluster();
        let leader = cluster.one_leader();
        let term = cluster.term(leader);
        cluster.set_sync_ms(leader, 1_000);
        cluster.write(leader, &PUT);
        cluster.run_for_ms(later_ms);
        for node in 0..3 {
            cluster.set_sync_ms(node, 1_000);
        }
        write_for_ms(&mut cluster, 30_000);
        assert_eq!(cluster.term(leader), term);
    }
}

/// A cluster with slow disks elects a leader in one term, although the first vote is lost. Seed
/// 5919 of `slow-disks` found this: the voter's link was not up yet.
#[test]
fn a_lost_vote_does_not_cost_a_slow_cluster_another_term() {
    let mut cluster = cluster();
    for node in 0..3 {
        cluster.set_sync_ms(node, 1_000);
    }
    write_for_ms(&mut cluster, 20_000);
    let old = cluster.leader().expect("a leader");
    let has_lost = std::cell::Cell::new(false);
    let term = cluster.term(old);
    cluster.lose(move |_, _, frame| {
        matches!(frame, PeerFrame::Raft { message: Message::RequestVoteReply { .. }, .. })
            && !has_lost.replace(true)
    });
    cluster.crash(old);
    assert!(cluster.run_until(40_000, |cluster| cluster.leader().is_some()));
    assert_eq!(cluster.term((old + 1) % 3), term.map(raft::Term::next));
}

#[test]
fn only_a_leader_that_reaches_a_majority_denies_an_unauthorised_write() {
    use wire::{Op, Role, TokenHash, UserOp};
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let name = "admin";
    let is_denied = |cluster: &mut Cluster, op| {
        let write = cluster.write(leader, &op);
        cluster.run_until(5_000, |cluster| cluster.reply(write).is_some());
        matches!(cluster.reply(write).expect("a reply"), Reply::Refused { .. })
    };
    for op in [
        UserOp::Add { name },
        UserOp::AddToken { name, token: TokenHash([1; 32]) },
        UserOp::Grant { name, role: Role::Admin, prefix: b"" },
    ] {
        assert!(!is_denied(&mut cluster, Op::User(op)));
    }
    assert!(is_denied(&mut cluster, Op::delete(b"k")));
    cluster.disconnect(leader);
    assert!(!is_denied(&mut cluster, Op::delete(b"k")));
}
