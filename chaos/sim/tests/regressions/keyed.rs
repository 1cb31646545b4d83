//! Tests of writes with an idempotency key, at followers that lag, across crashes, and without
//! memory.

use raft::Index;
use sim::{Cluster, Conditions, Limits};
use wire::{BusyReason, IdempotencyKey, Op, RejectedReason, Reply, Request};

use crate::cluster;

/// Sends a keyed increment of `key` by `amount`, and returns the reply if it comes within 100 ms.
/// The idempotency key is `key`, too.
fn count(cluster: &mut Cluster, node: usize, key: &str, amount: i64) -> Option<Reply> {
    let text = key.as_bytes();
    let birth_index = Index(cluster.status(node).applied_index.0 + 1);
    let mut command = Vec::new();
    let key = IdempotencyKey { text, ..IdempotencyKey::default() };
    wire::encode_keyed_write(key, birth_index, &Op::incr(text, amount), &mut command);
    let request = cluster.request(node, Request::Write { command: &command });
    cluster.run_until(100, |cluster| cluster.reply(request).is_some());
    cluster.reply(request).cloned()
}

/// Each key is tried with two different requests. The log is short, so nodes that return need
/// snapshots.
#[test]
fn one_request_of_a_key_runs_once_despite_crashes_partitions_snapshots_and_wrong_clocks() {
    const KEYS: u64 = 20;
    for seed in 0..test_support::effort::share(40) {
        let limits = Limits { max_log_bytes: Some(1_000), ..Limits::default() };
        let mut cluster = Cluster::new(seed, 3, Conditions::unreliable(), limits);
        for round in 0..150 {
            let node = cluster.draw_node();
            match cluster.draw(12) {
                0 if cluster.is_up(node) => cluster.crash(node),
                1 => cluster.partition(&[node]),
                2 => cluster.set_wall_offset_ms(node, round * 3_600_000),
                3..6 => cluster.heal(),
                _ if !cluster.is_up(node) => cluster.start(node),
                _ => {}
            }
            cluster.run_for_ms(50);
            let node = cluster.draw_node();
            let key = cluster.draw(KEYS).to_string();
            let amount = [1, 100][usize::from(cluster.draw(3) == 0)];
            if cluster.is_up(node) {
                count(&mut cluster, node, &key, amount);
            }
        }
        cluster.heal();
        cluster.set_conditions(Conditions::reliable());
        for node in 0..3 {
            if !cluster.is_up(node) {
                cluster.start(node);
            }
        }
        cluster.agree(b"end", 3);
        let leader = cluster.one_leader();
        for key in (0..KEYS).map(|key| key.to_string()) {
            let reply = count(&mut cluster, leader, &key, 1);
            let expected: &[u8] = match reply {
                Some(Reply::Written(_)) => b"1",
                Some(Reply::Rejected { reason: RejectedReason::KeyReused }) => b"100",
                other => panic!("seed {seed}: {other:?}"),
            };
            let record = cluster.peek(leader, key.as_bytes()).expect("one request has run");
            assert_eq!(record.value, expected, "seed {seed}, key {key}");
        }
    }
}

#[test]
fn the_memory_of_the_smallest_member_limits_the_keys_on_all_nodes() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let small = (leader + 1) % 3;
    cluster.set_machine(small, 16 * 20 * 20, 1 << 40);
    cluster.kill(small);
    cluster.start(small);
    cluster.run_for_ms(2_000);
    let replies =
        Vec::from_iter((0..12).map(|key| count(&mut cluster, leader, &key.to_string(), 1)));
    assert!(replies[..10].iter().all(|reply| matches!(reply, Some(Reply::Written(_)))));
    assert_eq!(replies[10], Some(Reply::Busy { reason: BusyReason::KeysFull }));
    assert_eq!(count(&mut cluster, small, "0", 1), replies[0]);
}
