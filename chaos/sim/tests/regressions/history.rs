//! Tests of the size limit and the timestamps of the key history.

use sim::Cluster;
use wire::{At, HistoryLimit, Op, Query, RangeRead, Reply};

use crate::cluster;

/// Waits a second, and returns the size limit of a node's key history in MiB, with the resource or
/// setting that determines it.
fn limit(cluster: &mut Cluster, node: usize) -> (u64, HistoryLimit) {
    cluster.run_for_ms(1_000);
    let history = cluster.status(node).setup.history;
    (history.budget_bytes >> 20, history.limited_by)
}

#[test]
#[ignore = "full tier"]
fn the_member_with_the_least_memory_or_disk_limits_the_key_history_even_while_it_is_down() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let small = (leader + 1) % 3;
    cluster.crash(small);
    for (memory_mib, disk_mib, expected) in [
        (256, 10_000, (32, HistoryLimit::Memory)),
        (10_000, 1_000, (128, HistoryLimit::Disk)),
        (10_000, 10_000, (1_024, HistoryLimit::Setting)),
    ] {
        cluster.set_machine(small, memory_mib << 20, disk_mib << 20);
        cluster.start(small);
        assert_eq!(limit(&mut cluster, small), expected);
        cluster.crash(small);
        cluster.run_for_ms(25_000);
        assert_eq!(limit(&mut cluster, leader), expected);
    }
}

#[test]
fn the_size_limit_of_the_key_history_falls_only_while_a_majority_is_low_on_disk_space() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.set_disk_bytes(leader, 150 << 20);
    assert_eq!(limit(&mut cluster, leader), (1_024, HistoryLimit::Setting));
    cluster.set_disk_bytes((leader + 1) % 3, 1_000 << 20);
    assert_eq!(limit(&mut cluster, leader), (128, HistoryLimit::FreeSpace));
    cluster.set_disk_bytes(leader, 10_000 << 20);
    assert_eq!(limit(&mut cluster, leader), (1_024, HistoryLimit::Setting));
}

#[test]
fn reads_by_time_and_by_age_account_for_a_cluster_outage() {
    let mut cluster = cluster();
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"k", b"before").into());
    for node in 0..3 {
        cluster.crash(node);
    }
    cluster.run_for_ms(3_600_000);
    let end_ms = cluster.now_ms();
    for node in 0..3 {
        cluster.start(node);
    }
    cluster.done(clerk, Op::put(b"k", b"after").into());
    for (at, expected) in [
        (At::AgeMs(7_200_000), None),
        (At::AgeMs(1_800_000), Some(&b"before"[..])),
        (At::WallMs(end_ms), Some(b"before")),
        (At::WallMs(cluster.now_ms()), Some(b"after")),
    ] {
        let read = clerk::internal::Request::Read(Query::range(RangeRead::key("k").at(at), false));
        let Reply::Range(page) = cluster.done(clerk, read) else { panic!("no range") };
        assert_eq!(page.records.first().map(|record| &record.value[..]), expected, "{at:?}");
    }
}
