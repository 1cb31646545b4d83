//! Tests that a node repairs damaged files, and breaks no promise meanwhile.

use data::fake::Rot;
use sim::Cluster;
use wire::Op;
use wire::client::health::{Context, findings};

use crate::cluster;

const VALUE: &[u8] = b"acknowledged";

/// The roles of the three nodes in a test.
#[derive(Clone, Copy)]
struct Nodes {
    leader: usize,
    /// The follower that has acknowledged `VALUE`.
    holder: usize,
    /// The follower that was down when `VALUE` was written.
    behind: usize,
}

/// Returns a cluster in which only the leader and one follower hold `VALUE`, because the third node
/// is down.
fn held_by_two() -> (Cluster, Nodes) {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let clerk = cluster.clerk();
    let holder = (leader + 1) % 3;
    let behind = (leader + 2) % 3;
    cluster.crash(behind);
    cluster.done(clerk, Op::put(b"k", VALUE).into());
    cluster.run_for_ms(500);
    (cluster, Nodes { leader, holder, behind })
}

/// Returns a cluster in which no running node has an intact copy of `VALUE`: the leader is down,
/// and the follower that held it has restarted with damage.
fn without_source(rot: Rot) -> (Cluster, Nodes) {
    let (mut cluster, nodes @ Nodes { leader, holder, .. }) = held_by_two();
    cluster.crash(leader);
    cluster.crash(holder);
    cluster.damage(holder, VALUE, rot, 1);
    cluster.start(holder);
    (cluster, nodes)
}

fn health_findings(cluster: &Cluster, node: usize) -> String {
    findings(&cluster.status(node), Context { entries_behind: 0, absent: &[], now_s: 0 })
        .iter()
        .map(ToString::to_string)
        .collect()
}

fn wait_repaired(cluster: &mut Cluster, node: usize, repairs: u64) {
    let is_done = |cluster: &mut Cluster| cluster.status(node).setup.repairs == repairs;
    assert!(cluster.run_until(30_000, is_done), "{}", cluster.describe());
    assert_eq!(cluster.peek(node, b"k").expect("it was acknowledged").value, VALUE);
}

#[test]
#[ignore = "full tier"]
fn a_damaged_node_waits_for_an_intact_peer_and_reports_the_missing_entries() {
    for &rot in Rot::ALL {
        let (mut cluster, Nodes { leader, holder, behind }) = without_source(rot);
        cluster.start(behind);
        cluster.run_for_ms(3_000);
        assert_eq!(cluster.leader(), None, "{rot:?}");
        assert!(
            health_findings(&cluster, holder)
                .contains("waits for a leader that has them. Positions 1 to "),
            "{}",
            health_findings(&cluster, holder)
        );
        cluster.start(leader);
        wait_repaired(&mut cluster, holder, 1);
        cluster.agree(b"x", 3);
    }
}

#[test]
fn damage_to_the_synced_end_of_the_log_is_reported_as_lost_entries_and_not_as_a_torn_write() {
    let (mut cluster, Nodes { holder, behind, .. }) = held_by_two();
    cluster.crash(holder);
    cluster.damage(holder, VALUE, Rot::ZeroedBlock, 4);
    cluster.start(holder);
    assert!(health_findings(&cluster, holder).contains("it has lost entries"));
    cluster.start(behind);
    wait_repaired(&mut cluster, holder, 1);
}

#[test]
fn a_node_under_repair_still_refuses_a_peer_restored_from_an_old_disk_copy() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let damaged = (leader + 1) % 3;
    let copied = (leader + 2) % 3;
    let older = cluster.copy_disk(copied);
    cluster.crash(copied);
    cluster.start(copied);
    cluster.agree(VALUE, 3);
    cluster.run_for_ms(1_000);
    for node in 0..3 {
        cluster.crash(node);
    }
    cluster.damage(damaged, VALUE, Rot::FlippedBit, 1);
    cluster.restore_disk(copied, older);
    cluster.start(damaged);
    cluster.start(copied);
    cluster.run_for_ms(1_000);
    assert!(!cluster.has_connection(damaged, copied) && !cluster.has_connection(copied, damaged));
}

#[test]
#[ignore = "full tier"]
fn a_leader_repairs_an_unreadable_entry_without_losing_leadership() {
    let (mut cluster, Nodes { leader, behind, .. }) = held_by_two();
    let term = cluster.term(leader);
    let clerk = cluster.clerk();
    // Write more than the leader keeps in memory, so that it must read the entry from its disk.
    for _ in 0..24 {
        cluster.done(clerk, Op::put(b"large", &vec![1; 1 << 20]).into());
    }
    cluster.damage(leader, VALUE, Rot::UnreadableBlock, 1);
    cluster.start(behind);
    assert!(
        cluster.run_until(3_000, |cluster| cluster.peek(behind, b"k").is_some()),
        "{}",
        cluster.describe()
    );
    wait_repaired(&mut cluster, leader, 1);
    assert_eq!((cluster.leader(), cluster.term(leader)), (Some(leader), term));
}

#[test]
fn running_nodes_heal_from_memory_even_if_all_copies_of_a_write_are_damaged() {
    let (mut cluster, Nodes { leader, holder, .. }) = held_by_two();
    for repairs in 1..=3 {
        assert!(!health_findings(&cluster, leader).contains("keeps damaging"));
        for node in [leader, holder] {
            cluster.damage(node, VALUE, Rot::FlippedBit, 1);
        }
        for node in [leader, holder] {
            wait_repaired(&mut cluster, node, repairs);
        }
    }
    assert!(health_findings(&cluster, leader).contains("its disk keeps damaging files: 3 repairs"));
    for node in [leader, holder] {
        cluster.crash(node);
    }
    for node in 0..3 {
        cluster.start(node);
    }
    cluster.agree(b"x", 3);
}
