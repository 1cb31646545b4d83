//! Tests of the core in single situations.

mod clusters;
mod credentials;
mod finding;
mod learning;
mod outcomes;
mod scans;
mod sessions;
mod slowness;
mod watches;

use raft::Index;
use wire::{
    BusyReason, NodeStatus, Query, RangeRead, RefusedReason, RejectedReason, Reply, RoleName,
    encode_refused,
};

use super::script::*;
use super::*;

fn write_id_of(seen: &Seen) -> wire::WriteId {
    match &seen.what {
        RequestKind::Write { write_id, .. } => *write_id,
        other => panic!("a write, not {other:?}"),
    }
}

pub(crate) fn status_at(applied_index: u64) -> Reply {
    Reply::Status(Box::new(NodeStatus {
        cluster_id: CLUSTER,
        id: raft::NodeId(1),
        name: "n1".into(),
        client_addr: "n1:1".into(),
        peer_addr: "n1:2".into(),
        role: RoleName::Leader,
        voter: true,
        leader: None,
        term: raft::Term(1),
        first_log_index: Index(1),
        last_log_index: Index(applied_index),
        commit_index: Index(applied_index),
        applied_index: Index(applied_index),
        snapshot_index: Index(0),
        log_bytes: 0,
        snapshot_bytes: 0,
        keys: 0,
        data_bytes: 0,
        sessions: 0,
        state_digest: 0,
        digest_index: Index(0),
        peer_messages_received: 0,
        peer_bytes: 0,
        fsync_us_p99: 0,
        uptime_ms: 0,
        version: String::new(),
        formed: true,
        members: Vec::new(),
        disk_full: false,
        max_data_bytes: None,
        level: wire::ClusterLevel::default(),
        level_max: wire::LEVEL_MAX,
        refused: String::new(),
        setup: Default::default(),
    }))
}

/// Returns a client of three nodes that has made one write, and its connection to the leader n1.
fn with_leader() -> (Script, ConnectionId) {
    let mut script = Script::new(&["n1:1", "n2:1", "n3:1"]);
    let number = script.submit(put("first"));
    let n1 = script.welcome("n1:1", Some(1));
    let seen = script.take();
    script.reply(&seen, &written(11));
    script.outcome(number).unwrap();
    (script, n1)
}

fn refuse_with(script: &mut Script, address: &str, reason: RefusedReason) {
    let connection = script.accept(address);
    let mut bytes = Vec::new();
    encode_refused(&wire::Refused { reason, message: "this is cluster 9".into() }, &mut bytes);
    script.bytes(connection, &bytes);
}

/// Lets time pass until this address is dialled. All others refuse.
fn until_dialled(script: &mut Script, address: &str) {
    let until_us = script.now_us + 60_000 * MS;
    while !script.dialled().contains(&address) {
        assert!(script.now_us < until_us, "{address} is never dialled");
        match script.dialling.first().cloned() {
            Some((_, other)) => script.refuse(&other),
            None => script.pass(MS),
        }
    }
}
