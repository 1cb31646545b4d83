//! A node that gets SIGTERM answers the requests that it has received.
//!
//! The tests pause the node while they send, so that the signal finds the requests in its sockets.

use std::io::{Read, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::FileExt as _;
use std::path::PathBuf;

use nix::sys::signal::Signal;
use raft::{EntryId, Index, Term};
use tests::cluster::CALM_TICKS;
use tests::raw::Raw;
use tests::strace::Strace;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, host};
use wire::{Op, Reply, Request, SessionId, WriteId};

const INCR: &str = "POST /kv/count?incr HTTP/1.1\r\nHost: localhost\r\nContent-Length: 0\r\n\r\n";

/// Starts a cluster that serves HTTP, and has no elections on a busy machine.
fn start(size: usize) -> Cluster {
    if size == 1 {
        return crate::web::http::start(1);
    }
    let mut cluster = Cluster::prepare(size);
    cluster.serve_http();
    cluster.start_all_calm(CALM_TICKS);
    cluster
}

/// Sends `requests` on a new HTTP connection.
fn send(cluster: &Cluster, number: usize, requests: &str) -> TcpStream {
    let mut stream = TcpStream::connect(cluster.http_addr(number)).expect("it listens");
    stream.set_read_timeout(Some(WAIT_MAX)).expect("a timeout");
    stream.set_nodelay(true).expect("a TCP socket");
    stream.write_all(requests.as_bytes()).expect("an open connection");
    stream
}

/// Reads a connection to its end, which must not be a reset.
fn responses(mut stream: impl Read) -> String {
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("responses, and a clean end");
    text
}

/// Sends SIGTERM to a paused node, and lets it run.
fn stop_paused(cluster: &mut Cluster, number: usize) {
    cluster.signal(number, Signal::SIGTERM);
    cluster.resume(number);
}

fn wait_for_drain(cluster: &Cluster, number: usize) {
    let is_refused = || TcpStream::connect(&cluster.nodes[number].client_addr).is_err();
    wait_until("the node takes no new connections", WAIT_MAX, is_refused);
}

fn count(cluster: &Cluster) -> usize {
    let value = cluster.kvcli(["get", "count"]).expect_code(0).stdout;
    String::from_utf8_lossy(&value).trim().parse().expect("a number")
}

/// Returns the frame of an increment, as the first write of this session.
fn incr(session: u64, applied: Index) -> Vec<u8> {
    let write_id = WriteId {
        session: SessionId(session.into()),
        birth_index: applied,
        seq: 1,
        first_unanswered: 1,
    };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &Op::incr(b"count", 1), &mut command);
    let mut frame = Vec::new();
    wire::encode_request(session, &Request::Write { command: &command }, &mut frame);
    frame
}

#[test]
fn a_stopping_leader_follower_or_sole_node_runs_and_answers_all_pipelined_http_writes() {
    const CONNECTIONS: usize = 5;
    const PIPELINED: usize = 4;
    for (size, stops_leader) in [(3, true), (3, false), (1, true)] {
        let mut cluster = start(size);
        let number = if stops_leader { cluster.leader() } else { cluster.follower() };
        cluster.pause(number);
        let streams = [(); CONNECTIONS].map(|()| send(&cluster, number, &INCR.repeat(PIPELINED)));
        stop_paused(&mut cluster, number);
        for stream in streams {
            let text = responses(stream);
            assert_eq!(text.matches("HTTP/1.1 200 ").count(), PIPELINED, "{size} nodes: {text}");
        }
        assert!(cluster.wait_end(number).success());
        cluster.start_node(number);
        assert_eq!(count(&cluster), CONNECTIONS * PIPELINED);
    }
}

#[test]
fn nodes_that_all_stop_at_once_run_and_answer_the_writes_of_any_one_of_them() {
    const PIPELINED: usize = 50;
    for writes_to_leader in [true, false] {
        let mut cluster = start(3);
        let number = if writes_to_leader { cluster.leader() } else { cluster.follower() };
        (0..3).for_each(|number| cluster.pause(number));
        let stream = send(&cluster, number, &INCR.repeat(PIPELINED));
        (0..3).for_each(|number| cluster.signal(number, Signal::SIGTERM));
        (0..3).for_each(|number| cluster.resume(number));
        let text = responses(stream);
        assert_eq!(text.matches("HTTP/1.1 200 ").count(), PIPELINED, "{text}");
        assert!((0..3).all(|number| cluster.wait_end(number).success()));
    }
}

#[test]
fn a_stopping_node_runs_and_answers_the_writes_in_a_tls_connection() {
    const PIPELINED: usize = 20;
    let mut secure = crate::access::tls::Secure::prepare(1);
    secure.cluster.serve_http();
    secure.cluster.start_all();
    secure.kvcli(&["wait", "--timeout", "100s"]).expect_code(0);
    let [ca, certificate, key] =
        ["ca.crt", "client-alice.crt", "client-alice.key"].map(|file| secure.certs.join(file));
    let client = tls::Client::load(&ca, Some((&certificate, &key))).expect("certificates");
    let mut stream = client.connect(send(&secure.cluster, 0, ""), &secure.host(0)).expect("TLS");
    stream.write_all(INCR.as_bytes()).expect("an open connection");
    stream.read_exact(&mut [0; "HTTP/1.1 200 ".len()]).expect("a response");
    secure.cluster.pause(0);
    stream.write_all(INCR.repeat(PIPELINED).as_bytes()).expect("an open connection");
    stop_paused(&mut secure.cluster, 0);
    let text = responses(stream);
    assert_eq!(text.matches("HTTP/1.1 200 ").count(), PIPELINED, "{text}");
    assert!(secure.cluster.wait_end(0).success());
}

#[test]
fn a_stopping_follower_or_sole_node_runs_and_answers_a_long_pipeline_of_native_writes() {
    const COUNT: u64 = 600;
    for size in [3, 1] {
        let mut cluster = start(size);
        let number = if size == 1 { 0 } else { cluster.follower() };
        let (mut raw, welcome) = Raw::client(&cluster.nodes[number].client_addr);
        cluster.pause(number);
        raw.send(&Vec::from_iter(
            (1..=COUNT).flat_map(|session| incr(session, welcome.applied_index)),
        ));
        stop_paused(&mut cluster, number);
        for _ in 0..COUNT {
            let (_, reply) = raw.reply();
            assert!(matches!(reply, Reply::Written(_)), "{size} nodes: {reply:?}");
        }
        assert!(cluster.wait_end(number).success());
    }
}

#[test]
fn a_stopping_follower_waits_for_a_slow_leader_despite_a_second_signal() {
    let mut cluster = start(3);
    let (leader, follower) = cluster.leader_and_follower();
    let (mut late, welcome) = Raw::client(&cluster.nodes[follower].client_addr);
    cluster.pause(leader);
    let stream = send(&cluster, follower, INCR);
    cluster.signal(follower, Signal::SIGTERM);
    wait_for_drain(&cluster, follower);
    cluster.signal(follower, Signal::SIGINT);
    wait_until("the node has got the second signal", WAIT_MAX, || {
        cluster.log(follower).contains("already stopping")
    });
    late.send(&incr(1, welcome.applied_index));
    assert!(matches!(late.reply().1, Reply::NotLeader { leader: Some(_), .. }));
    assert!(late.frame_or_end(WAIT_MAX).is_none());
    cluster.resume(leader);
    let text = responses(stream);
    assert!(text.starts_with("HTTP/1.1 200 ") && text.contains("Connection: close"), "{text}");
    assert!(cluster.wait_end(follower).success());
    assert_eq!(count(&cluster), 1);
}

#[test]
fn a_node_without_a_majority_stops_and_says_which_writes_may_have_happened() {
    let mut cluster = start(3);
    let (leader, follower) = cluster.leader_and_follower();
    cluster.kill(3 - leader - follower);
    cluster.pause(leader);
    let forwarded = send(&cluster, follower, INCR);
    let mut half_sent = send(&cluster, follower, "GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n");
    // The node reads connections in order, so this response shows that it has the first write.
    assert_ne!(half_sent.read(&mut [0; 1024]).expect("a response"), 0);
    cluster.kill(leader);
    wait_until("the follower has no leader", WAIT_MAX, || {
        let ready = "GET /readyz HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
        responses(send(&cluster, follower, ready)).contains("no leader")
    });
    cluster.pause(follower);
    half_sent.write_all(b"PUT /kv/k HTTP/1.1\r\n").expect("an open connection");
    let never_sent = send(&cluster, follower, INCR);
    stop_paused(&mut cluster, follower);
    for (stream, status) in [(forwarded, "504"), (never_sent, "503")] {
        let text = responses(stream);
        assert!(text.starts_with(&format!("HTTP/1.1 {status} ")), "{text}");
    }
    assert!(cluster.wait_end(follower).success());
}

#[test]
fn a_stopping_node_tells_an_http_client_that_waits_for_a_lock_to_ask_again() {
    let mut cluster = start(1);
    let claim = "POST /locks/job?ttl=1h HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n";
    responses(send(&cluster, 0, claim));
    let text = responses(send(&cluster, 0, claim));
    let (_, body) = text.split_once("\r\n\r\n").expect("a body");
    let token = &serde_json::from_str::<serde_json::Value>(body).expect("JSON")["token"];
    let wait = format!("GET /locks/job?token={token}&wait=30s HTTP/1.1\r\nHost: localhost\r\n\r\n");
    let waiting = send(&cluster, 0, &wait);
    let watching = send(&cluster, 0, "GET /watch?prefix=k HTTP/1.1\r\nHost: localhost\r\n\r\n");
    assert_ne!(watching.peek(&mut [0]).expect("a response"), 0);
    assert!(cluster.terminate(0).success());
    let text = responses(waiting);
    assert!(text.starts_with("HTTP/1.1 202 "), "{text}");
    let text = responses(watching);
    assert!(text.starts_with("HTTP/1.1 200 ") && text.contains("is stopping"), "{text}");
}

/// `strace` sends SIGTERM when the node begins to write the snapshot that repairs the damage.
#[test]
fn a_node_that_stops_during_a_repair_finishes_it_and_asks_the_service_manager_for_time() {
    let name =
        "a_node_that_stops_during_a_repair_finishes_it_and_asks_the_service_manager_for_time";
    if host::lacks("ptrace", name) {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    let (manager, manager_path) = crate::commands::readme::notify_socket();
    let mut command = cluster.run_command(0);
    command.env("NOTIFY_SOCKET", &manager_path);
    cluster.nodes[0].start(command, launcher::spawn).expect("kvnode starts");
    // The kernel queues only a few messages, and then blocks the node.
    let asked = std::thread::spawn(move || {
        let mut told = [0; 1024];
        while let Ok(len) = manager.recv(&mut told) {
            let told = String::from_utf8_lossy(&told[..len]);
            if told.contains("EXTEND_TIMEOUT_USEC=") && told.contains("repair") {
                return true;
            }
        }
        false
    });
    let clerk = cluster.clerk();
    clerk.put("first", [b'd'; 40_000]).expect("it serves");
    for number in 0..3 {
        clerk.put(format!("large/{number}"), vec![b'v'; 1 << 20]).expect("it serves");
    }
    let position = clerk.put("last", "v").expect("it serves").position;
    let mut args = vec!["-e", "inject=openat:signal=SIGTERM:when=1"];
    // The node may log a few entries of its own before it takes the snapshot.
    let snapshots = Vec::from_iter((position.0..position.0 + 20).map(|index| {
        let name = data::snapshot_path(EntryId { index: Index(index), term: Term(1) });
        format!("{}/{name}.tmp", cluster.nodes[0].data_dir.display())
    }));
    args.extend(snapshots.iter().flat_map(|path| ["-P", path]));
    let _strace = Strace::attach(cluster.pid(0), &cluster.path().join("trace"), &args);
    let segments = std::fs::read_dir(cluster.nodes[0].data_dir.join("log")).expect("the log");
    let find_value = |segment: PathBuf| {
        let bytes = std::fs::read(&segment).ok()?;
        Some((segment, bytes.windows(16).position(|window| window == [b'd'; 16])?))
    };
    let mut paths = Vec::from_iter(segments.flatten().map(|entry| entry.path()));
    paths.sort();
    let (segment, at) = paths.into_iter().find_map(find_value).expect("the value");
    let file = std::fs::OpenOptions::new().write(true).open(segment).expect("a segment");
    file.write_all_at(&[0; 30_000], at as u64).and_then(|()| file.sync_all()).expect("a write");
    assert!(asked.join().expect("no panic"), "{}", cluster.log(0));
    assert!(cluster.wait_end(0).success());
    cluster.start_node(0);
    assert_eq!(cluster.kvcli(["get", "first"]).expect_code(0).stdout, [b'd'; 40_000]);
}
