//! Tests that a read at a wall time is answered correctly or refused when wall clocks are wrong.

use clerk::ClerkError;
use sim::Cluster;
use wire::{At, HistoryOp, Op, Query, RangeRead, RejectedReason, Reply};

use crate::health_findings;

const DAY_MS: u64 = 86_400_000;
/// The wall-clock offset that counts as the correct time in these tests.
const RIGHT_MS: u64 = 10 * DAY_MS;
const AHEAD_AND_BEHIND_MS: [u64; 2] = [RIGHT_MS + DAY_MS, RIGHT_MS - DAY_MS];

/// Returns a cluster with correct clocks, whose key has the value `first`.
fn cluster() -> Cluster {
    let mut cluster = crate::cluster();
    set_all_clocks(&mut cluster, RIGHT_MS);
    put_and_wait(&mut cluster, "first");
    cluster
}

fn set_all_clocks(cluster: &mut Cluster, offset_ms: u64) {
    for node in 0..3 {
        cluster.set_wall_offset_ms(node, offset_ms);
    }
    cluster.run_for_ms(200);
}

/// Writes a value, waits four seconds, and returns the wall time in the middle of that wait.
fn put_and_wait(cluster: &mut Cluster, value: &str) -> At {
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"k", value.as_bytes()).into());
    cluster.run_for_ms(4_000);
    At::WallMs(RIGHT_MS + cluster.now_ms() - 2_000)
}

/// Returns the key's value at a time, or `refused` if the cluster does not trust its timestamps.
fn value_at(cluster: &mut Cluster, at: At) -> String {
    let clerk = cluster.clerk();
    let read = clerk::internal::Request::Read(Query::range(RangeRead::key("k").at(at), false));
    match cluster.submit_and_wait(clerk, read, 5_000) {
        Ok(Reply::Range(page)) => String::from_utf8_lossy(&page.records[0].value).into(),
        Err(ClerkError::Rejected { reason: RejectedReason::UnreliableTime }) => "refused".into(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn one_wrong_wall_clock_is_reported_and_does_not_affect_reads_by_time() {
    for (wrong_ms, side) in AHEAD_AND_BEHIND_MS.into_iter().zip(["ahead of", "behind"]) {
        let mut cluster = cluster();
        let leader = cluster.one_leader();
        cluster.set_wall_offset_ms(leader, wrong_ms);
        let then = put_and_wait(&mut cluster, "good");
        put_and_wait(&mut cluster, "oops");
        assert_eq!(value_at(&mut cluster, then), "good");
        assert_eq!(value_at(&mut cluster, At::AgeMs(6_000)), "good");
        let finding = format!("its clock is 86400.0 s {side} other members' clocks");
        assert_eq!(health_findings(&cluster, leader), finding);
        assert_eq!(health_findings(&cluster, (leader + 1) % 3), "");
    }
}

#[test]
fn reads_by_time_are_refused_for_a_period_with_only_two_disagreeing_clocks() {
    // The last clock is behind by the length of the outage, so the log cannot expose it.
    for wrong_ms in [RIGHT_MS + DAY_MS, RIGHT_MS - 600_000] {
        let mut cluster = cluster();
        for node in 0..3 {
            cluster.crash(node);
        }
        cluster.run_for_ms(600_000);
        cluster.set_wall_offset_ms(0, wrong_ms);
        for node in 0..2 {
            cluster.start(node);
        }
        let during = put_and_wait(&mut cluster, "good");
        put_and_wait(&mut cluster, "oops");
        assert_eq!(value_at(&mut cluster, At::AgeMs(6_000)), "refused");
        assert!(health_findings(&cluster, 1).ends_with("so questions by time are refused"));
        cluster.start(2);
        cluster.run_for_ms(500);
        let after = put_and_wait(&mut cluster, "after");
        assert_eq!([during, after].map(|at| value_at(&mut cluster, at)), ["refused", "after"]);
    }
}

#[test]
fn reads_by_time_are_refused_only_for_the_period_with_unreliable_timestamps() {
    for wrong_ms in [RIGHT_MS + 10_000, RIGHT_MS - DAY_MS] {
        let mut cluster = cluster();
        let before = put_and_wait(&mut cluster, "before");
        put_and_wait(&mut cluster, "just before");
        set_all_clocks(&mut cluster, wrong_ms);
        let during = put_and_wait(&mut cluster, "good");
        put_and_wait(&mut cluster, "oops");
        set_all_clocks(&mut cluster, RIGHT_MS);
        assert_eq!(value_at(&mut cluster, At::AgeMs(6_000)), "refused");
        cluster.run_for_ms(15_000);
        let after = put_and_wait(&mut cluster, "after");
        let values = [before, during, after].map(|at| value_at(&mut cluster, at));
        assert_eq!(values, ["before", "refused", "after"]);
    }
}

#[test]
fn a_node_keeps_reporting_its_wrong_clock_after_its_peers_are_killed() {
    let mut cluster = cluster();
    cluster.set_wall_offset_ms(0, RIGHT_MS + DAY_MS);
    cluster.kill(1);
    cluster.kill(2);
    cluster.run_for_ms(15_000);
    assert!(health_findings(&cluster, 0).ends_with("so questions by time are refused"));
}

#[test]
fn the_first_write_after_an_outage_is_not_dated_before_it() {
    let mut cluster = cluster();
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"k", b"before").into());
    for node in 0..3 {
        cluster.crash(node);
    }
    cluster.run_for_ms(60_000);
    cluster.set_wall_offset_ms(0, RIGHT_MS - DAY_MS);
    cluster.start(0);
    cluster.start(1);
    assert!(cluster.run_until(3_000, |cluster| cluster.leader().is_some()));
    let leader = cluster.leader().unwrap();
    cluster.run_for_ms(8);
    cluster.write(leader, &Op::put(b"k", b"oops"));
    cluster.run_for_ms(100);
    cluster.start(2);
    cluster.run_for_ms(2_000);
    assert_eq!(value_at(&mut cluster, At::AgeMs(30_000)), "refused");
}

#[test]
fn a_clock_that_was_set_back_is_detected_even_after_a_full_compaction() {
    let mut cluster = cluster();
    let clerk = cluster.clerk();
    let leader = cluster.one_leader();
    let position = cluster.status(leader).applied_index.0;
    cluster.done(clerk, Op::History(HistoryOp::Compact { position, keep_changes: false }).into());
    set_all_clocks(&mut cluster, RIGHT_MS - DAY_MS);
    cluster.run_for_ms(5_000);
    put_and_wait(&mut cluster, "oops");
    set_all_clocks(&mut cluster, RIGHT_MS);
    assert_eq!(value_at(&mut cluster, At::AgeMs(7_000)), "refused");
}

#[test]
fn future_timestamps_are_reported_until_the_clock_reaches_them() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    set_all_clocks(&mut cluster, RIGHT_MS + 10_000);
    put_and_wait(&mut cluster, "early");
    set_all_clocks(&mut cluster, RIGHT_MS);
    assert!(health_findings(&cluster, leader).ends_with("clocks were ahead: 5 s remain"));
    cluster.run_for_ms(5_000);
    assert_eq!(health_findings(&cluster, leader), "");
}
