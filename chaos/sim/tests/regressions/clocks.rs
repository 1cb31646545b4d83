//! Tests that a read at a wall time is answered correctly or refused when wall clocks are wrong.

use clerk::ClerkError;
use sim::{Cluster, Conditions, Limits};
use wire::{At, HistoryOp, Op, Query, RangeRead, RejectedReason, Reply};

use crate::health_findings;

const DAY_MS: u64 = 86_400_000;
/// The wall-clock offset that counts as the correct time in these tests.
const RIGHT_MS: u64 = 10 * DAY_MS;
const AHEAD_AND_BEHIND_MS: [u64; 2] = [RIGHT_MS + DAY_MS, RIGHT_MS - DAY_MS];

/// Returns a cluster with correct clocks, whose key has the value `first`.
fn cluster() -> Cluster {
    cluster_of(3)
}

fn cluster_of(size: usize) -> Cluster {
    let mut cluster =
        Cluster::stopped(crate::SEED, size, Conditions::reliable(), Limits::default());
    set_all_clocks(&mut cluster, RIGHT_MS);
    start_all(&mut cluster);
    put_and_wait(&mut cluster, "first");
    cluster
}

fn start_all(cluster: &mut Cluster) {
    for node in 0..cluster.size() {
        cluster.start(node);
    }
    cluster.run_for_ms(2_000);
}

/// Stops all nodes for `outage_ms`, and starts them with their clocks at `offset_ms`.
fn restart_all(cluster: &mut Cluster, outage_ms: u64, offset_ms: u64) {
    for node in 0..cluster.size() {
        cluster.crash(node);
    }
    set_all_clocks(cluster, offset_ms);
    cluster.run_for_ms(outage_ms);
    start_all(cluster);
}

/// Lets the nodes' uptime outlast their processes, as it does without a reboot.
fn identify_boots(cluster: &mut Cluster) {
    for node in 0..cluster.size() {
        cluster.set_boot_id(node, node as u64);
    }
    cluster.run_for_ms(200);
}

fn set_all_clocks(cluster: &mut Cluster, offset_ms: u64) {
    for node in 0..cluster.size() {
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
        Ok(Reply::Range(page)) => page
            .records
            .first()
            .map_or("absent".into(), |record| String::from_utf8_lossy(&record.value).into()),
        Err(ClerkError::Rejected { reason: RejectedReason::UnreliableTime }) => "refused".into(),
        other => panic!("{other:?}"),
    }
}

/// Returns the age that the true time `at` has now.
fn age_of(cluster: &Cluster, at: At) -> At {
    let At::WallMs(wall_ms) = at else { panic!("{at:?} is no time") };
    At::AgeMs(RIGHT_MS + cluster.now_ms() - wall_ms)
}

/// Returns the key's value at a true time, asked once by that time and once by its age.
fn by_time_and_age(cluster: &mut Cluster, at: At) -> [String; 2] {
    let by_time = value_at(cluster, at);
    let age = age_of(cluster, at);
    [by_time, value_at(cluster, age)]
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

/// The timestamps of the wrong clock advance as they should, and its correction looks like an
/// outage.
#[test]
fn times_from_before_the_correction_of_a_slow_clock_are_refused() {
    for size in 1..=3 {
        let mut cluster = cluster_of(size);
        restart_all(&mut cluster, 700_000, RIGHT_MS - 600_000);
        let during = put_and_wait(&mut cluster, "good");
        put_and_wait(&mut cluster, "oops");
        set_all_clocks(&mut cluster, RIGHT_MS);
        let after = put_and_wait(&mut cluster, "after");
        restart_all(&mut cluster, 1_000, RIGHT_MS);
        assert_eq!(by_time_and_age(&mut cluster, during), ["refused"; 2], "{size} nodes");
        assert_eq!(by_time_and_age(&mut cluster, after), ["after"; 2], "{size} nodes");
    }
}

#[test]
fn a_read_by_age_is_right_or_refused_while_a_jump_is_being_logged() {
    let mut cluster = cluster();
    put_and_wait(&mut cluster, "oops");
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"other", b"").into());
    // The followers' disks delay the commit of the leader's notes, while the leader answers reads.
    let leader = cluster.leader().unwrap();
    for node in 0..cluster.size() {
        cluster.set_wall_offset_ms(node, RIGHT_MS + DAY_MS);
        if node != leader {
            cluster.set_sync_ms(node, 100);
        }
    }
    let until_ms = cluster.now_ms() + 1_500;
    while cluster.now_ms() < until_ms {
        let read = Query::range(RangeRead::key("k").at(At::AgeMs(6_000)), true);
        match cluster.submit_and_wait(clerk, clerk::internal::Request::Read(read), 5_000) {
            Ok(Reply::Range(page)) => assert_eq!(page.records[0].value, b"first"),
            Err(ClerkError::Rejected { reason: RejectedReason::UnreliableTime }) => {}
            other => panic!("{other:?}"),
        }
        cluster.run_for_ms(5);
    }
    assert_stale_read_is_refused(&mut cluster);
}

fn assert_stale_read_is_refused(cluster: &mut Cluster) {
    let clerk = cluster.clerk();
    let read = Query::range(RangeRead::key("k").at(At::AgeMs(6_000)), true);
    let reply = cluster.submit_and_wait(clerk, clerk::internal::Request::Read(read), 5_000);
    let is_refused =
        matches!(reply, Err(ClerkError::Rejected { reason: RejectedReason::UnreliableTime }));
    assert!(is_refused, "{reply:?}");
}

#[test]
fn a_small_jump_of_the_clock_refuses_only_times_near_a_change() {
    let mut cluster = cluster_of(1);
    let near = put_and_wait(&mut cluster, "good");
    let At::WallMs(near_ms) = near else { unreachable!() };
    cluster.run_for_ms(20_000);
    put_and_wait(&mut cluster, "oops");
    set_all_clocks(&mut cluster, RIGHT_MS + 3_000);
    let values = [near, At::WallMs(near_ms + 10_000)].map(|at| value_at(&mut cluster, at));
    assert_eq!(values, ["refused", "good"]);
}

#[test]
fn an_outage_does_not_hide_that_the_clock_was_ahead() {
    // The clock is corrected before the outage, or during it.
    for is_corrected_before in [true, false] {
        let mut cluster = cluster_of(1);
        set_all_clocks(&mut cluster, RIGHT_MS + 60_000);
        let during = put_and_wait(&mut cluster, "good");
        put_and_wait(&mut cluster, "oops");
        if is_corrected_before {
            set_all_clocks(&mut cluster, RIGHT_MS);
        }
        restart_all(&mut cluster, 1_000, RIGHT_MS);
        restart_all(&mut cluster, 600_000, RIGHT_MS);
        assert_eq!(by_time_and_age(&mut cluster, during), ["refused"; 2]);
    }
}

/// The clock is ahead from the first start, so only the timestamps in the future show that it was
/// set back during the reboot.
#[test]
fn a_clock_that_was_set_back_during_a_reboot_is_remembered_after_a_later_outage() {
    let mut cluster = cluster_of(1);
    restart_all(&mut cluster, 1_000, RIGHT_MS + 60_000);
    let during = put_and_wait(&mut cluster, "good");
    restart_all(&mut cluster, 1_000, RIGHT_MS);
    restart_all(&mut cluster, 600_000, RIGHT_MS);
    assert_eq!(by_time_and_age(&mut cluster, during), ["refused"; 2]);
}

#[test]
fn a_restarted_node_notices_that_its_clock_was_set_while_it_was_stopped() {
    let mut cluster = cluster_of(1);
    identify_boots(&mut cluster);
    let then = put_and_wait(&mut cluster, "good");
    put_and_wait(&mut cluster, "oops");
    restart_all(&mut cluster, 600_000, RIGHT_MS);
    assert_eq!(by_time_and_age(&mut cluster, then), ["good"; 2], "an outage is no jump");
    restart_all(&mut cluster, 1_000, RIGHT_MS + DAY_MS);
    let age = age_of(&cluster, then);
    assert_eq!(value_at(&mut cluster, age), "refused");
}

#[test]
fn a_new_leader_logs_a_jump_that_its_predecessor_has_missed() {
    let mut cluster = cluster();
    let then = put_and_wait(&mut cluster, "good");
    put_and_wait(&mut cluster, "oops");
    let leader = cluster.one_leader();
    cluster.crash(leader);
    set_all_clocks(&mut cluster, RIGHT_MS + DAY_MS);
    cluster.run_for_ms(3_000);
    cluster.start(leader);
    restart_all(&mut cluster, 1_000, RIGHT_MS + DAY_MS);
    let age = age_of(&cluster, then);
    assert_eq!(value_at(&mut cluster, age), "refused");
}

#[test]
fn a_member_that_has_heard_no_other_clock_refuses_a_stale_read_by_age() {
    let mut cluster = cluster();
    put_and_wait(&mut cluster, "good");
    put_and_wait(&mut cluster, "oops");
    for node in 0..3 {
        cluster.crash(node);
    }
    cluster.set_wall_offset_ms(0, RIGHT_MS + DAY_MS);
    cluster.start(0);
    cluster.run_for_ms(500);
    assert_stale_read_is_refused(&mut cluster);
}

#[test]
fn a_dispute_of_two_clocks_is_remembered_after_its_changes_are_compacted() {
    let mut cluster = cluster_of(2);
    let before = put_and_wait(&mut cluster, "good");
    cluster.set_wall_offset_ms(0, RIGHT_MS + DAY_MS);
    cluster.run_for_ms(1_000);
    put_and_wait(&mut cluster, "oops");
    set_all_clocks(&mut cluster, RIGHT_MS);
    let clerk = cluster.clerk();
    let leader = cluster.one_leader();
    let position = cluster.status(leader).applied_index.0;
    cluster.done(clerk, Op::History(HistoryOp::Compact { position, keep_changes: false }).into());
    assert_eq!(value_at(&mut cluster, before), "refused");
}

/// Draws jumps of some or all clocks, restarts and outages between the writes. All clocks are right
/// in the end. Only a cluster of one node has its clock set while it is down.
#[test]
fn a_read_by_time_is_right_or_refused_whatever_the_clocks_have_done() {
    let offsets_ms = [0, 0, 3_000, -3_000, 40_000, -40_000, 900_000, -900_000];
    let mut answered = 0;
    for seed in 0..test_support::effort::share(100) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let size = rng.usize(1..=3);
        let mut cluster = cluster_of(size);
        identify_boots(&mut cluster);
        let mut common_ms = RIGHT_MS;
        let mut moments = Vec::new();
        for round in 0..8 {
            let offset_ms = RIGHT_MS.wrapping_add_signed(rng.choice(offsets_ms).unwrap());
            let node = rng.usize(..size);
            let outage_ms = rng.choice([500, 100_000]).unwrap();
            match rng.u32(..6) {
                0 => {
                    common_ms = offset_ms;
                    set_all_clocks(&mut cluster, common_ms);
                }
                1 if size > 1 => cluster.set_wall_offset_ms(node, offset_ms),
                2 => {
                    set_all_clocks(&mut cluster, common_ms);
                    cluster.run_for_ms(1_000);
                    common_ms = if size == 1 { offset_ms } else { common_ms };
                    restart_all(&mut cluster, outage_ms, common_ms);
                }
                3 => {
                    cluster.crash(node);
                    cluster.run_for_ms(1_500);
                    cluster.start(node);
                }
                _ => {}
            }
            moments.push(put_and_wait(&mut cluster, &round.to_string()));
        }
        set_all_clocks(&mut cluster, RIGHT_MS);
        cluster.run_for_ms(1_000);
        restart_all(&mut cluster, rng.choice([500, 1_000_000]).unwrap(), RIGHT_MS);
        for (round, at) in moments.into_iter().enumerate() {
            for value in by_time_and_age(&mut cluster, at) {
                let is_right = value == round.to_string();
                assert!(is_right || value == "refused", "seed {seed}: {value} in round {round}");
                answered += u32::from(is_right);
            }
        }
    }
    assert!(answered > 0, "every read was refused");
}
