//! The lab cases M-R, which replicate a counter. Its value is the version of a key, and an
//! increment is an append.

use clerk::ClerkError;
use clerk::internal::Request;
use sim::{ClerkRequestId, Cluster};
use wire::Op;
use wire::client::Reply;

use crate::clients::{get, limits, reliable, token, written};
use crate::under_seeds;

fn cluster(seed: u64, max_log: Option<u64>) -> Cluster {
    Cluster::new(seed, 3, reliable(), limits(max_log))
}

fn increment(number: usize) -> Request {
    Op::append(b"counter", token(0, number).as_bytes()).into()
}

/// Increments the counter from a new client, and returns the new value. The time limit is that of
/// the labs, ten seconds.
#[track_caller]
fn inc(cluster: &mut Cluster, number: usize) -> u64 {
    let clerk = cluster.clerk();
    written(&cluster.done(clerk, increment(number))).version().expect("a key was written")
}

fn counts(cluster: &Cluster, node: usize) -> u64 {
    cluster.peek(node, b"counter").map_or(0, |value| value.version)
}

/// Waits until `nodes` nodes have this value of the counter. Checks after 10 ms, twice that, ...
/// 1.28 s, thirty times in all.
#[track_caller]
fn wait_counter(cluster: &mut Cluster, count: u64, nodes: usize) {
    let mut pause_ms = 10;
    for _ in 0..30 {
        if (0..3).filter(|node| counts(cluster, *node) == count).count() >= nodes {
            return;
        }
        cluster.run_for_ms(pause_ms);
        pause_ms = (2 * pause_ms).min(1280);
    }
    panic!("not {nodes} nodes count to {count}:\n{}", cluster.describe());
}

fn count_to_a_hundred(cluster: &mut Cluster) {
    for number in 0..100 {
        assert_eq!(inc(cluster, number), number as u64 + 1);
    }
    wait_counter(cluster, 100, 3);
}

fn power_cut_of_all(cluster: &mut Cluster, down_ms: u64) {
    for node in 0..3 {
        cluster.crash(node);
    }
    cluster.run_for_ms(down_ms);
    for node in 0..3 {
        cluster.start(node);
    }
}

#[test]
fn m_r1_ten_increments_return_one_to_ten_and_reach_every_node() {
    under_seeds(10, |seed| {
        let mut cluster = cluster(seed, None);
        for number in 0..10 {
            assert_eq!(inc(&mut cluster, number), number as u64 + 1);
            wait_counter(&mut cluster, number as u64 + 1, 3);
        }
        cluster.judge();
    });
}

#[test]
fn m_r2_fifty_increments_at_once_count_to_fifty() {
    under_seeds(10, |seed| {
        let mut cluster = cluster(seed, None);
        let requests: Vec<ClerkRequestId> = (0..50)
            .map(|number| {
                let clerk = cluster.clerk();
                cluster.submit(clerk, increment(number), 10_000)
            })
            .collect();
        assert!(cluster.run_until(10_001, |cluster| {
            requests.iter().all(|request| cluster.outcome(*request).is_some())
        }));
        let mut told: Vec<u64> = requests
            .iter()
            .map(|request| {
                written(
                    cluster.outcome(*request).expect("it is over").as_ref().expect("it is done"),
                )
                .version()
                .expect("a key was written")
            })
            .collect();
        told.sort_unstable();
        assert!(told.into_iter().eq(1..=50), "everyone is told a count of their own");
        wait_counter(&mut cluster, 50, 3);
        cluster.judge();
    });
}

#[test]
fn m_r3_no_increment_is_lost_with_the_leader() {
    under_seeds(10, |seed| {
        let mut cluster = cluster(seed, None);
        assert_eq!(inc(&mut cluster, 0), 1);
        let leader = cluster.one_leader();
        cluster.disconnect(leader);
        let began_ms = cluster.now_ms();
        assert_eq!(inc(&mut cluster, 1), 2);
        // Stricter than the lab: the limit is an election, and the timeout of a clerk that the old
        // leader does not answer.
        let took_ms = cluster.now_ms() - began_ms;
        assert!(took_ms <= 2_500, "an increment took {took_ms} ms while the leader was replaced");
        wait_counter(&mut cluster, 2, 2);
        cluster.connect(leader);
        wait_counter(&mut cluster, 2, 3);
        cluster.judge();
    });
}

#[test]
fn m_r4_writes_sent_to_an_isolated_leader_get_a_reply_but_never_take_effect() {
    under_seeds(10, |seed| {
        let mut cluster = cluster(seed, None);
        assert_eq!(inc(&mut cluster, 0), 1);
        let leader = cluster.one_leader();
        cluster.partition(&[leader]);
        let others = [(leader + 1) % 3, (leader + 2) % 3];
        let decrements: Vec<_> = (0..100)
            .map(|_| cluster.propose_no_wait(leader, b"dec").expect("it still leads"))
            .collect();
        cluster.run_for_ms(10);
        assert!(
            decrements.iter().all(|dec| cluster.reply(dec.request).is_none()),
            "a minority has answered"
        );
        let clerk = cluster.clerk();
        cluster.reach_only(clerk, &others);
        assert_eq!(
            written(&cluster.done(clerk, increment(1))).version().expect("a key was written"),
            2
        );
        // Different from the labs, whose leader answers none of them while it is cut off: this one
        // steps down without a majority (check-quorum), and answers all pending requests that their
        // outcome is unknown.
        let all = |cluster: &mut Cluster| {
            decrements.iter().all(|dec| cluster.reply(dec.request).is_some())
        };
        cluster.run_until(1_000, all);
        cluster.partition(&[]);
        assert!(
            cluster.run_until(1_000, all),
            "somebody is not answered within a second after the end of the partition"
        );
        for dec in &decrements {
            assert_eq!(cluster.reply(dec.request), Some(&Reply::LeadershipLost));
            assert_eq!(cluster.ordinal(*dec), None, "a decrement has happened");
        }
        wait_counter(&mut cluster, 2, 3);
        cluster.judge();
    });
}

#[test]
fn m_r5_after_a_power_cut_of_all_nodes_every_increment_is_replayed_once() {
    under_seeds(5, |seed| {
        let mut cluster = cluster(seed, None);
        count_to_a_hundred(&mut cluster);
        power_cut_of_all(&mut cluster, 1_000);
        assert_eq!(inc(&mut cluster, 100), 101);
        cluster.run_for_ms(1_000);
        wait_counter(&mut cluster, 101, 3);
        cluster.judge();
    });
}

/// Lets a hundred clients write at the same time, and cuts the power of all nodes 20 ms later. Each
/// client must get a result within eleven seconds, while no node is up, and the state after the
/// restart must match these results.
fn burst_and_power_cut(cluster: &mut Cluster) {
    let burst = |number: usize| Op::append(b"burst", token(number, 0).as_bytes()).into();
    let began_ms = cluster.now_ms();
    let requests: Vec<ClerkRequestId> = (0..100)
        .map(|number| {
            let clerk = cluster.clerk();
            cluster.submit(clerk, burst(number), 10_000)
        })
        .collect();
    cluster.run_for_ms(20);
    for node in 0..3 {
        cluster.crash(node);
    }
    let left_ms = 11_000 - (cluster.now_ms() - began_ms);
    assert!(
        cluster.run_until(left_ms, |cluster| requests
            .iter()
            .all(|request| cluster.outcome(*request).is_some())),
        "somebody still waits"
    );
    for node in 0..3 {
        cluster.start(node);
    }
    let value = get(cluster, "burst").map_or(Vec::new(), |value| value.value);
    for (number, request) in requests.iter().enumerate() {
        let count = String::from_utf8_lossy(&value).matches(&token(number, 0)).count();
        match cluster.outcome(*request).expect("it is over") {
            Ok(Reply::Written(_)) => {
                assert_eq!(count, 1, "client {number} was told that it is done")
            }
            Err(ClerkError::NotDone { .. }) => {
                assert_eq!(count, 0, "client {number} was told that it is not done")
            }
            Err(ClerkError::Unknown { .. }) => {
                assert!(count <= 1, "client {number} has done it twice")
            }
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn m_r6_no_client_with_a_pending_write_hangs_when_all_nodes_lose_power() {
    under_seeds(5, |seed| {
        let mut cluster = cluster(seed, None);
        burst_and_power_cut(&mut cluster);
        cluster.judge();
    });
}

#[test]
fn m_r7_increments_continue_correctly_after_a_power_cut_with_pending_requests() {
    under_seeds(5, |seed| {
        let mut cluster = cluster(seed, None);
        count_to_a_hundred(&mut cluster);
        power_cut_of_all(&mut cluster, 1_000);
        assert_eq!(inc(&mut cluster, 100), 101);
        cluster.run_for_ms(1_000);
        wait_counter(&mut cluster, 101, 3);
        burst_and_power_cut(&mut cluster);
        assert_eq!(inc(&mut cluster, 101), 102);
        wait_counter(&mut cluster, 102, 3);
        get(&mut cluster, "counter").expect("the key exists");
        cluster.judge();
    });
}

#[test]
fn m_r8_a_hundred_increments_leave_a_short_log_and_survive_a_power_cut() {
    const MAX: u64 = 1000;
    under_seeds(5, |seed| {
        let mut cluster = cluster(seed, Some(MAX));
        count_to_a_hundred(&mut cluster);
        // Checked at every step, and with a lower limit than in other cases.
        assert!(cluster.log_bytes_max() <= 2 * MAX, "a log of {} bytes", cluster.log_bytes_max());
        power_cut_of_all(&mut cluster, 0);
        assert_eq!(inc(&mut cluster, 100), 101);
        wait_counter(&mut cluster, 101, 3);
        cluster.judge();
    });
}
