//! Invalid bytes from unknown programs: the connection is closed, one log line reports it, and
//! other clients are served.

use std::time::Duration;

use data::Identity;
use raft::{DiskId, NodeId};
use tests::raw::{self, Raw};
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, process, wait_until};
use wire::{Hello, Kind, Query, RefusedReason};

/// Returns the client address and the peer address of n1.
fn listeners(cluster: &Cluster) -> [&str; 2] {
    [&cluster.nodes[0].client_addr, &cluster.nodes[0].peer_addr]
}

/// Sends `bytes` to n1 at `address`, and checks that the node closes the connection, logs at most
/// one line about it, and keeps serving.
#[track_caller]
fn expect_closed(cluster: &Cluster, address: &str, bytes: &[u8]) {
    let before = cluster.log(0).lines().count();
    let mut raw = Raw::connect(address);
    raw.send(bytes);
    raw.wait_closed();
    cluster.kvcli_at([0], ["put", "still", "serving"]).expect_code(0);
    let log = cluster.log(0);
    // There may also be a summary line for connections of the same second, or a line about a slow
    // disk.
    let others = ["more connections for what they sent", "a sync took"];
    let new: Vec<&str> = log
        .lines()
        .skip(before)
        .filter(|line| !others.iter().any(|other| line.contains(other)))
        .collect();
    assert!(new.len() <= 1, "one line per connection, not {}:\n{}", new.len(), new.join("\n"));
}

/// Waits until the log file of n1 has more than `lines_before` lines.
#[track_caller]
fn expect_logged(cluster: &Cluster, lines_before: usize) {
    wait_until("n1 says so in its log", WAIT_MAX, || cluster.log(0).lines().count() > lines_before);
}

#[test]
fn random_bytes_close_the_connection_and_have_no_other_effect() {
    let mut random = fastrand::Rng::with_seed(host::seed());
    let cluster = Cluster::start(1);
    for address in listeners(&cluster) {
        for len in [9, 100, 5000] {
            let bytes: Vec<u8> = (0..len).map(|_| random.u8(..)).collect();
            let before = cluster.log(0).lines().count();
            // Random length fields may announce more bytes than are sent, so they are set to 0.
            let bytes = [&[0, 0, 0, 0], &bytes[4..]].concat();
            expect_closed(&cluster, address, &bytes);
            if len == 9 {
                expect_logged(&cluster, before);
            }
        }
    }
}

#[test]
fn a_huge_frame_length_is_refused_before_memory_is_allocated_for_it() {
    let cluster = Cluster::start(1);
    let resident = || process::memory_kib(cluster.pid(0), "VmHWM:");
    let before = resident();
    for address in listeners(&cluster) {
        for _ in 0..20 {
            expect_closed(&cluster, address, &[0xff, 0xff, 0xff, 0x7f, 1, 2, 3, 4, 1]);
        }
        // After the handshake frames may be larger, but are still limited.
    }
    let (mut raw, _) = Raw::client(&cluster.nodes[0].client_addr);
    raw.send(&[0xff, 0xff, 0xff, 0xff, 1, 2, 3, 4, 1]);
    raw.wait_closed();
    assert!(resident() < before + (16 << 10), "{} KiB grew to {} KiB", before, resident());
}

#[test]
fn connections_with_an_incomplete_frame_or_no_hello_are_closed_after_a_timeout() {
    let cluster = Cluster::start(1);
    let before = cluster.log(0).lines().count();
    let mut hello = Vec::new();
    wire::encode_hello(&Hello::Client { cluster_id: None, token: None }, &mut hello);
    let silent: Vec<Raw> = listeners(&cluster)
        .into_iter()
        .flat_map(|address| {
            let mut half = Raw::connect(address);
            half.send(&hello[..hello.len() / 2]);
            [half, Raw::connect(address)]
        })
        .collect();
    for raw in silent {
        raw.wait_closed();
    }
    expect_logged(&cluster, before);
    // An incomplete frame before the end of the connection is no protocol error.
    let mut half = Raw::connect(&cluster.nodes[0].client_addr);
    half.send(&hello[..hello.len() / 2]);
    drop(half);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
}

#[test]
fn a_client_may_be_idle_for_long_after_the_handshake() {
    let cluster = Cluster::start(1);
    let (mut raw, _) = Raw::client(&cluster.nodes[0].client_addr);
    tests::wait::let_pass(Duration::from_secs(6));
    raw.request(1, &wire::Request::Read(Query::get(b"k")));
    assert!(matches!(raw.reply(), (1, wire::Reply::Records { records, .. }) if records.is_empty()));
}

#[test]
fn a_message_with_term_2_to_the_60_closes_the_connection_and_never_reaches_raft() {
    let mut cluster = Cluster::start(3);
    // n3 is down, and the test connects as n3, with its disk id, or it would be refused.
    let disk_id = raw::identity(&cluster.nodes[2]).disk_id;
    cluster.kill(2);
    cluster.kvcli_at([0], ["put", "without", "n3"]).expect_code(0);
    let lines = cluster.log(0).lines().count();

    let (mut raw, kind, body) = greet_as_n3(&cluster, disk_id);
    let answer = wire::decode_peer_welcome(wire::Frame { kind, body: &body }).expect("an answer");
    answer.expect("n1 believes that we are n3, so that the rest tests what it should");
    // A request for a vote (type 3): term, last log index, last log term, transfer. It would depose
    // any leader.
    let mut vote = vec![3];
    for number in [1_u64 << 60, 1 << 20, 1 << 20] {
        vote.extend_from_slice(&number.to_le_bytes());
    }
    vote.push(1);
    raw.send(&raw::frame(Kind::Raft, &vote));
    raw.wait_closed();

    expect_logged(&cluster, lines);
    cluster.kvcli_at([0], ["put", "still", "serving"]).expect_code(0);
    assert!(cluster.status().term() < 1 << 60, "raft saw it");
}

/// Connects to n1's peer port as n3 with this disk id; returns the reply.
fn greet_as_n3(cluster: &Cluster, disk_id: DiskId) -> (Raw, Kind, Vec<u8>) {
    let mut raw = Raw::connect(&cluster.nodes[0].peer_addr);
    let identity = Identity { disk_id, ..raw::identity(&cluster.nodes[2]) };
    raw.send(&raw::forged_greeting(&cluster.nodes[2], &identity, NodeId(1)));
    let (kind, body) = raw.frame();
    (raw, kind, body)
}

/// Checks that no output reveals a complete disk id, because it works like a password between
/// members.
#[test]
fn no_disk_id_appears_in_refusals_logs_dumps_or_status() {
    let mut cluster = Cluster::start(3);
    let wrong = DiskId(0x4711 << 96);
    let (_raw, kind, body) = greet_as_n3(&cluster, wrong);
    let refused = wire::decode_peer_welcome(wire::Frame { kind, body: &body })
        .expect("an answer")
        .expect_err("a refusal");
    assert_eq!(refused.reason, RefusedReason::WrongDisk);
    for word in ["data directory of n3", "00004711...", "kvcli member replace n3 n3="] {
        assert!(refused.message.contains(word), "{word}: {}", refused.message);
    }
    let right = raw::identity(&cluster.nodes[2]).disk_id;
    assert!(!refused.message.contains(&right.to_string()), "{}", refused.message);
    wait_until("n1's log names both, in short", WAIT_MAX, || {
        [right, wrong].iter().all(|disk| cluster.log(0).contains(&disk.to_string()))
    });

    let mut told = vec![refused.message, format!("{}", cluster.kvcli(["-o", "json", "status"]))];
    told.extend((0..3).map(|number| cluster.log(number)));
    cluster.terminate(0);
    told.push(format!(
        "{}",
        tests::CommandOutput::kvnode(["dump".as_ref(), cluster.nodes[0].data_dir.as_os_str()])
            .expect_code(0)
    ));
    for node in &cluster.nodes {
        let disk = raw::identity(node).disk_id.0;
        for (text, digits) in
            told.iter().flat_map(|text| [(text, format!("{disk:032x}")), (text, disk.to_string())])
        {
            assert!(!text.contains(&digits), "{digits} in {text}");
        }
    }
}
