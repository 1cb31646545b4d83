//! Clusters of two versions: the later one supports one more level.

use serde_json::Value;
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, programs};
use wire::{Op, RejectedReason, Reply, Request, SessionId, WriteId, WriteOutcome};

use crate::members::start_load;

/// Restarts nodes with this program, one after the other.
fn restart_with(
    cluster: &mut Cluster,
    numbers: impl IntoIterator<Item = usize>,
    kvnode: &std::path::Path,
) {
    for number in numbers {
        assert!(cluster.terminate(number).success());
        kvnode.clone_into(&mut cluster.nodes[number].kvnode);
        cluster.start_node(number);
        cluster.wait_healthy();
    }
}

/// The feature level (the version of operations and formats) that a cluster uses, and the highest
/// one that all its members support.
#[derive(Debug, PartialEq)]
struct Levels {
    current: Value,
    supported: Value,
}

fn levels(cluster: &Cluster) -> Levels {
    let ran = cluster.kvcli(["-o", "json", "cluster", "level"]).expect_code(0);
    let mut level: Value = serde_json::from_slice(&ran.stdout).expect("JSON");
    Levels { current: level["level"].take(), supported: level["supported"].take() }
}

/// Sends the leader a write whose operation code exists only at the next feature level, that of
/// `kvnode-next`, and returns the reply.
fn touch(cluster: &Cluster, seq: u64) -> Reply {
    let (mut raw, welcome) = Raw::client(&cluster.nodes[cluster.leader()].client_addr);
    let write_id = WriteId {
        session: SessionId(7),
        birth_index: welcome.applied_index,
        seq,
        first_unanswered: seq,
    };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &Op::delete(b"k"), &mut command);
    // The code of the write is the last byte.
    let op_at = command.len() - 1;
    assert_eq!(command[op_at], 3, "delete");
    command[op_at] = 250;
    raw.request(1, &Request::Write { command: &command });
    raw.reply().1
}

#[test]
fn a_rolling_restart_keeps_the_pinned_feature_level_and_causes_no_client_errors() {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["cluster", "pin-level", &wire::LEVEL_MAX.to_string()]).expect_code(0);
    let load = start_load(&cluster, None);
    restart_with(&mut cluster, 0..3, &programs::kvnode());
    load.finish_without_errors(&cluster.endpoints());
    let ran = cluster.kvcli(["-o", "json", "cluster", "level"]).expect_code(0);
    let level: Value = serde_json::from_slice(&ran.stdout).expect("JSON");
    assert_eq!(level["pinned"], wire::LEVEL_MAX);
}

#[test]
#[ignore = "full tier"]
fn a_rolling_upgrade_can_be_rolled_back_until_the_feature_level_is_raised() {
    let old = programs::kvnode();
    let new = programs::kvnode_next();
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let this = wire::LEVEL_MAX;
    let next = wire::LEVEL_MAX + 1;
    cluster
        .kvcli(["cluster", "pin-level", "999"])
        .expect_code(1)
        .expect_output(&["there is no level 999 yet"]);
    cluster.kvcli(["cluster", "pin-level", &this.to_string()]).expect_code(0);
    let load = start_load(&cluster, None);
    restart_with(&mut cluster, 0..3, &new);
    assert_eq!(levels(&cluster), Levels { current: this.into(), supported: next.into() });
    assert_eq!(touch(&cluster, 1), Reply::Rejected { reason: RejectedReason::Level });
    restart_with(&mut cluster, 0..2, &old);
    assert_eq!(levels(&cluster), Levels { current: this.into(), supported: this.into() });
    restart_with(&mut cluster, 0..2, &new);
    cluster.kvcli(["cluster", "pin-level", "none"]).expect_code(0);
    wait_until("the level rises", WAIT_MAX, || levels(&cluster).current == next);
    load.finish_without_errors(&cluster.endpoints());

    assert!(matches!(
        touch(&cluster, 2),
        Reply::Written(written) if written.outcome == WriteOutcome::Stored { version: 2 }
    ));
    cluster.wait_equal();
    // Now the old program is too old. Nothing is lost: the new one goes on.
    assert!(cluster.terminate(0).success());
    cluster.nodes[0].kvnode.clone_from(&old);
    cluster.start_node(0);
    assert_eq!(cluster.wait_end(0).code(), Some(78));
    assert!(cluster.log(0).contains(&format!("level {next}")), "{}", cluster.log(0));
    // So is it for a new member.
    let old_member = crate::members::join(&mut cluster, &["add"], "n4");
    wait_until("the old program is refused", WAIT_MAX, || {
        cluster.log(old_member).contains(&format!("supports up to {this}: install version"))
    });
    cluster.kill(old_member);
    cluster.nodes.truncate(old_member);
    cluster.nodes[0].kvnode.clone_from(&new);
    cluster.start_node(0);
    cluster.wait_equal();
}
