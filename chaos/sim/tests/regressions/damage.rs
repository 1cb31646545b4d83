//! Tests that a node repairs damaged files, and breaks no promise meanwhile.

use data::fake::Rot;
use health::{Context, findings};
use raft::Message;
use sim::Cluster;
use wire::Op;
use wire::client::status::LogIntegrity;
use wire::peer::PeerFrame;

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
    let (mut cluster, nodes) = just_acknowledged();
    cluster.run_for_ms(500);
    (cluster, nodes)
}

/// Returns a cluster like `held_by_two`, in which no node has recorded yet that its log reaches as
/// far as `VALUE`.
fn just_acknowledged() -> (Cluster, Nodes) {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    let clerk = cluster.clerk();
    let holder = (leader + 1) % 3;
    let behind = (leader + 2) % 3;
    cluster.crash(behind);
    cluster.done(clerk, Op::put(b"k", VALUE).into());
    (cluster, Nodes { leader, holder, behind })
}

/// Returns a cluster in which no running node has an intact copy of `VALUE`: the leader is down,
/// and the follower that held it has restarted with damage.
fn without_source(rot: Rot) -> (Cluster, Nodes) {
    let (mut cluster, nodes @ Nodes { leader, holder, .. }) = held_by_two();
    cluster.crash(leader);
    cluster.crash(holder);
    cluster.damage(holder, VALUE, rot, if rot == Rot::Truncated { 1 } else { 2 });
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
    let is_done = |cluster: &mut Cluster| {
        cluster.status(node).setup.repairs == repairs && cluster.peek(node, b"k").is_some()
    };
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
    cluster.damage(damaged, VALUE, Rot::FlippedBit, 2);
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

/// Returns a cluster whose nodes are all down, and in which `blocks` blocks of the last write of
/// the follower that has acknowledged `VALUE` are damaged.
fn with_damaged_last_write(rot: Rot, blocks: usize) -> (Cluster, Nodes) {
    let (mut cluster, nodes) = just_acknowledged();
    cluster.crash(nodes.holder);
    cluster.crash(nodes.leader);
    cluster.damage(nodes.holder, VALUE, rot, blocks);
    (cluster, nodes)
}

fn assert_serves_the_value(cluster: &mut Cluster, nodes: &[usize]) {
    cluster.agree(b"x", nodes.len());
    cluster.run_for_ms(500);
    for node in nodes {
        assert_eq!(cluster.peek(*node, b"k").expect("it was acknowledged").value, VALUE);
        assert_eq!(cluster.status(*node).setup.integrity, LogIntegrity::default());
    }
}

#[test]
fn one_damaged_block_of_the_last_write_loses_nothing_even_if_the_other_copy_stays_away() {
    for rot in Rot::OF_BLOCKS {
        let (mut cluster, Nodes { holder, behind, .. }) = with_damaged_last_write(rot, 1);
        cluster.start(holder);
        cluster.start(behind);
        assert_serves_the_value(&mut cluster, &[holder, behind]);
    }
}

#[test]
fn a_destroyed_last_write_is_not_lost_if_the_other_copy_returns_within_half_a_minute() {
    let (mut cluster, Nodes { leader, holder, behind }) =
        with_damaged_last_write(Rot::GarbledBlock, 3);
    // The first start erases the evidence.
    cluster.start(holder);
    cluster.crash(holder);
    cluster.start(holder);
    cluster.start(behind);
    cluster.run_for_ms(29_000);
    assert_eq!(cluster.leader(), None);
    assert!(health_findings(&cluster, holder).contains("waits for the other voters"));
    cluster.start(leader);
    assert_serves_the_value(&mut cluster, &[0, 1, 2]);
}

#[test]
fn a_destroyed_last_write_is_not_lost_if_the_other_copy_has_been_running_all_along() {
    let (mut cluster, Nodes { leader, holder, behind }) = just_acknowledged();
    cluster.crash(leader);
    cluster.damage(leader, VALUE, Rot::ZeroedBlock, 2);
    // It cannot win the election that the others could hold without it.
    cluster.lose(move |from, _, frame| {
        from == holder && matches!(frame, PeerFrame::Raft { message: Message::PreVote { .. }, .. })
    });
    cluster.start(leader);
    cluster.start(behind);
    cluster.run_for_ms(3_000);
    assert_eq!(cluster.leader(), None);
    cluster.lose(|_, _, _| false);
    assert_serves_the_value(&mut cluster, &[0, 1, 2]);
}

#[test]
fn a_running_leader_sends_a_destroyed_last_write_again_instead_of_refusing_the_node() {
    let (mut cluster, Nodes { leader, holder, .. }) = just_acknowledged();
    cluster.kill(holder);
    cluster.damage(holder, VALUE, Rot::ZeroedBlock, 2);
    cluster.start(holder);
    assert_serves_the_value(&mut cluster, &[leader, holder]);
}

/// Returns a cluster whose nodes are all down, with torn logs.
fn after_power_cut() -> Cluster {
    let mut cluster = cluster();
    let clerk = cluster.clerk();
    cluster.done(clerk, Op::put(b"k", VALUE).into());
    cluster.run_for_ms(100);
    for node in 0..3 {
        cluster.crash(node);
        cluster.tear_log(node);
    }
    cluster
}

#[test]
fn a_cluster_serves_at_once_after_a_power_cut_that_tears_every_log() {
    let mut cluster = after_power_cut();
    for node in 0..3 {
        cluster.start(node);
    }
    assert!(cluster.run_until(3_000, |cluster| cluster.leader().is_some()));
}

#[test]
fn a_cluster_returns_by_itself_and_says_what_it_risks_if_that_power_cut_also_kills_a_machine() {
    let mut cluster = after_power_cut();
    cluster.start(0);
    cluster.start(1);
    assert!(cluster.run_until(33_000, |cluster| cluster.leader().is_some()));
    cluster.agree(b"x", 2);
    assert_eq!(cluster.peek(0, b"k").expect("it was acknowledged").value, VALUE);
    // The warning outlasts a restart, and the wait does not.
    cluster.crash(0);
    cluster.start(0);
    cluster.agree(b"y", 2);
    assert!(health_findings(&cluster, 0).contains("had to go on without knowing"));
}

/// Otherwise a leader that lacks this write could replace it unnoticed.
#[test]
fn a_node_that_restarts_alone_knows_that_the_last_write_before_a_pause_was_committed() {
    let (mut cluster, Nodes { leader, holder, .. }) = held_by_two();
    cluster.crash(leader);
    cluster.crash(holder);
    for node in [leader, holder] {
        cluster.start(node);
        cluster.run_for_ms(100);
        assert_eq!(cluster.peek(node, b"k").expect("it is applied again").value, VALUE);
        cluster.crash(node);
    }
}
