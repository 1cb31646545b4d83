//! Deferred appends: which followers get them, and what ends the wait.

use raft::*;

use crate::cluster::Cluster;

const BYTES_MAX: usize = 1_000;

/// n1 leads, and is not in a streak. Followers with lower ids reply first.
fn led(count: u64) -> Cluster {
    let mut cluster = Cluster::deferring(count, BYTES_MAX);
    cluster.elect(1);
    (0..3).for_each(|_| cluster.tick_all());
    cluster
}

/// Three nodes; one entry is deferred for n3.
fn in_streak() -> Cluster {
    let mut cluster = led(3);
    assert_eq!([(); 3].map(|()| write(&mut cluster)), [[0, 0], [0, 0], [0, 1]]);
    cluster
}

/// Proposes an entry. Returns `lags`.
fn write(cluster: &mut Cluster) -> Vec<u64> {
    cluster.propose(1).expect("it leads");
    lags(cluster)
}

/// Delivers all messages. Returns how many entries each follower lacks then.
fn lags(cluster: &mut Cluster) -> Vec<u64> {
    cluster.settle();
    cluster.ids()[1..].iter().map(|node| last(cluster, 1) - last(cluster, *node)).collect()
}

fn last(cluster: &Cluster, node: u64) -> u64 {
    cluster.raft(node).log().last_index().0
}

#[test]
fn followers_outside_the_majority_get_eight_entries_at_once() {
    let mut cluster = led(5);
    for lag in [0, 0, 1, 2, 3, 4, 5, 6, 7, 0, 1] {
        assert_eq!(write(&mut cluster), [0, 0, lag, lag]);
        assert_eq!(cluster.commit(1), last(&cluster, 1));
    }
}

#[test]
fn deferred_entries_are_limited_in_bytes() {
    let mut cluster = in_streak();
    for lag in [2, 0] {
        cluster.input(1, |raft| raft.propose(u32::try_from(BYTES_MAX / 2).unwrap())).expect("it leads");
        assert_eq!(lags(&mut cluster), [0, lag]);
    }
}

#[test]
fn a_follower_that_is_first_to_acknowledge_its_deferred_entries_joins_the_majority() {
    let mut cluster = in_streak();
    assert_eq!([(); 6].map(|()| write(&mut cluster)[1]), [2, 3, 4, 5, 6, 7]);
    cluster.hold_saves(2);
    assert_eq!([(); 2].map(|()| write(&mut cluster)), [[0, 0], [1, 0]]);
}

#[test]
fn a_write_waits_for_a_failed_follower_until_a_whole_tick_has_no_commit() {
    let mut cluster = in_streak();
    cluster.isolate(2);
    write(&mut cluster);
    for uncommitted in [1, 0] {
        cluster.tick_all();
        assert_eq!(last(&cluster, 1) - cluster.commit(1), uncommitted);
    }
}

#[test]
fn an_update_brings_all_followers_the_entries_and_the_commit_index() {
    let mut cluster = in_streak();
    cluster.input(1, Raft::update_followers);
    cluster.settle();
    assert_eq!([cluster.commit(2), cluster.commit(3)], [last(&cluster, 1); 2]);
}

#[test]
fn writes_with_pauses_between_them_are_never_deferred() {
    let mut cluster = led(3);
    for _ in 0..5 {
        assert_eq!(write(&mut cluster), [0, 0]);
        cluster.input(1, Raft::update_followers);
    }
}

#[test]
fn overlapping_writes_end_a_streak() {
    let mut cluster = in_streak();
    cluster.propose(1).expect("it leads");
    cluster.turn(1);
    assert_eq!(write(&mut cluster), [0, 0]);
}

#[test]
fn a_read_at_a_follower_ends_a_streak() {
    let mut cluster = in_streak();
    cluster.read(3, 1).expect("it knows the leader");
    cluster.settle();
    assert_eq!(cluster.raft(3).applied_index().0, last(&cluster, 1));
}

#[test]
fn a_follower_that_is_catching_up_is_not_deferred() {
    let mut cluster = led(3);
    cluster.isolate(3);
    cluster.input(1, |raft| raft.peer_unreachable(NodeId(3)));
    assert_eq!([(); 3].map(|()| write(&mut cluster)[1]), [1, 2, 3]);
    cluster.heal();
    cluster.tick_all();
    assert_eq!(lags(&mut cluster), [0, 0]);
}

#[test]
fn a_transfer_a_new_membership_and_a_broken_connection_end_a_streak() {
    let events: [fn(&mut Cluster); 3] = [
        |cluster| _ = cluster.input(1, |raft| raft.transfer_leadership(Some(NodeId(3)))).expect("it has caught up"),
        |cluster| _ = cluster.propose_membership(1, Membership::of_voters([1, 3].map(NodeId))).expect("nothing else changes"),
        |cluster| cluster.input(1, |raft| raft.peer_unreachable(NodeId(2))),
    ];
    for (number, event) in events.iter().enumerate() {
        let mut cluster = in_streak();
        event(&mut cluster);
        assert_eq!(lags(&mut cluster)[1], 0, "event {number}");
    }
}
