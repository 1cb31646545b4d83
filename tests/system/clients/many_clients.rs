//! Many clients: some write once and disconnect, others stay connected and idle.

use std::time::Duration;

use raft::Index;
use tests::connections::IdleClients;
use tests::process::memory_kib;
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, host, wait_for};
use wire::limits::SESSIONS_MAX;
use wire::{Op, Reply, Request, SessionId, WriteId, WriteOutcome};

/// The number of sessions that write once each, which is more than a cluster keeps.
const SESSIONS: usize = 70_000;
/// The number of pending requests on the single connection that stands for all clients.
const IN_FLIGHT: usize = 2_000;

/// Sends a put whose value is the id of the request.
fn put(raw: &mut Raw, id: u64, write_id: &WriteId) {
    let mut command = Vec::new();
    wire::encode_write(write_id, &Op::put(b"k", &id.to_le_bytes()), &mut command);
    raw.request(id, &Request::Write { command: &command });
}

/// Makes one write in each of `SESSIONS` new client sessions. Each session begins at the highest
/// log index seen so far, at first `known`. Returns the id and the log position of each write.
fn put_all(raw: &mut Raw, known: Index, mut random: fastrand::Rng) -> Vec<(WriteId, Index)> {
    let mut writes = Vec::new();
    let mut answered = 0;
    let mut known = known;
    while answered < SESSIONS {
        while writes.len() < SESSIONS && writes.len() < answered + IN_FLIGHT {
            let write_id = WriteId {
                session: SessionId(random.u128(..)),
                birth_index: known,
                seq: 1,
                first_unanswered: 1,
            };
            put(raw, writes.len() as u64, &write_id);
            writes.push((write_id, Index(0)));
        }
        match raw.reply() {
            (id, Reply::Written(written))
                if matches!(written.outcome, WriteOutcome::Stored { .. }) =>
            {
                writes[usize::try_from(id).expect("few")].1 = written.position;
                known = known.max(written.position);
            }
            (id, other) => panic!("{id}: {other:?}"),
        }
        answered += 1;
    }
    writes
}

#[test]
#[ignore = "full tier"]
fn after_70_000_sessions_the_newest_65_536_are_kept_and_the_others_refused() {
    let mut cluster = Cluster::start_calm(3);
    let leader = cluster.leader();
    let (mut raw, welcome) = Raw::client(&cluster.nodes[leader].client_addr);
    let before = cluster.status().term();

    let writes = put_all(&mut raw, welcome.applied_index, fastrand::Rng::with_seed(host::seed()));
    cluster.wait_equal();
    let status = cluster.status();
    for node in &cluster.nodes {
        assert_eq!(
            status.number(&node.name, "sessions"),
            Some(SESSIONS_MAX as u64),
            "{}",
            node.name
        );
    }

    // The sessions with the lowest positions have been idle longest. A retry of an evicted one is
    // refused; one of the others gets the first reply again. The same holds after a leader change,
    // because evictions are part of the replicated state.
    let mut in_order = writes;
    in_order.sort_unstable_by_key(|(_, position)| *position);
    let evicted = in_order.len() - SESSIONS_MAX;
    let check = |raw: &mut Raw| {
        for place in
            [0, evicted / 2, evicted - 1, evicted, evicted + SESSIONS_MAX / 2, in_order.len() - 1]
        {
            let (write_id, position) = &in_order[place];
            put(raw, place as u64, write_id);
            match raw.reply() {
                (_, Reply::SessionExpired) => {
                    assert!(place < evicted, "the session at place {place} was evicted too early")
                }
                (_, Reply::Written(written)) => assert!(
                    place >= evicted && written.position == *position,
                    "place {place}: {written:?}"
                ),
                (_, other) => panic!("place {place}: {other:?}"),
            }
        }
    };
    check(&mut raw);
    assert_eq!(cluster.status().term(), before, "one of these replies came from another leader");
    cluster.kill(leader);
    let next = cluster.leader();
    cluster.kvcli_at([next], ["get", "k"]).expect_code(0);
    let (mut raw, _) = Raw::client(&cluster.nodes[next].client_addr);
    check(&mut raw);
    cluster.start_node(leader);
    cluster.wait_healthy();
    cluster.wait_equal();
}

#[test]
#[ignore = "full tier"]
fn all_of_4_000_idle_connections_still_work_and_their_memory_is_released() {
    if host::lacks("files", "all_of_4_000_idle_connections_still_work_and_their_memory_is_released")
    {
        return;
    }
    let cluster = Cluster::start_calm(3);
    let leader = cluster.leader();
    let mut connections = IdleClients::at(&cluster, leader, 4_000);
    host::report(format!(
        "4000 connections: the node's resident memory grew by {} KiB",
        connections.grown_kib
    ));
    // Longer than the time limit for a handshake. `cargo xtask soak` waits a minute.
    let_pass(Duration::from_secs(6));
    // Other clients are served at the same time.
    cluster.kvcli_at([leader], ["put", "other", "w"]).expect_code(0);
    connections.expect_answers();
    let before = connections.resident_before_kib;
    drop(connections);
    wait_for("the memory that they took is given back", WAIT_MAX, || {
        let more = memory_kib(cluster.pid(leader), "VmRSS:").saturating_sub(before);
        if more < 16 << 10 { Ok(()) } else { Err(format!("{more} KiB more than before they came")) }
    });
}
