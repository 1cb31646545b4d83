//! One real process, `kvnode dev`, tested with the raw protocol: every client is served, whatever
//! the others do.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::time::{Duration, Instant};

use nix::sys::signal::Signal;
use raft::{ClusterId, DiskId, EntryId, Incarnation, Index, NodeId, Term};
use test_support::host;
use wire::limits::{FRAME_BODY_LEN_MAX, VALUE_LEN_MAX};
use wire::{
    FrameBuffer, Hello, Op, PeerHello, Purpose, Query, Refused, RefusedReason, Reply, Request,
    SessionId, WriteId, WriteOutcome, Written,
};

/// The time limit of all waits; only a failed node takes that long.
const TIMEOUT: Duration = Duration::from_secs(30);
const KVNODE: &str = env!("CARGO_BIN_EXE_kvnode");

/// A running `kvnode` process, with the address on which it accepts clients.
struct Node {
    process: launcher::Node,
    address: String,
}

fn n1(dir: &tempfile::TempDir) -> launcher::Node {
    launcher::Node::new(KVNODE.as_ref(), dir.path(), "n1", "127.0.0.1:0".to_owned(), String::new())
}

impl Node {
    fn start(dir: &tempfile::TempDir) -> Node {
        Node::start_by(dir, Command::new(KVNODE))
    }

    /// Starts `kvnode dev` by appending its arguments to `command`, which must run `kvnode`.
    fn start_by(dir: &tempfile::TempDir, mut command: Command) -> Node {
        command
            .args(["dev", "--listen-client", "127.0.0.1:0", "--data-dir"])
            .arg(&n1(dir).data_dir);
        Node::run(n1(dir), command)
    }

    /// Starts n1 of three; the others are down.
    fn start_first_of_three(dir: &tempfile::TempDir) -> Node {
        let process = n1(dir);
        assert!(
            process
                .init_command("n1=127.0.0.1:1,n2=127.0.0.1:2,n3=127.0.0.1:3")
                .output()
                .unwrap()
                .status
                .success()
        );
        let mut command = process.run_command();
        command.args(["--listen-peer", "127.0.0.1:0"]);
        Node::run(process, command)
    }

    fn run(mut process: launcher::Node, command: Command) -> Node {
        std::fs::write(&process.log_file, "").unwrap(); // an earlier process had other addresses
        process.start(command, launcher::spawn).unwrap();
        let mut node = Node { process, address: String::new() };
        node.address = node.said_address("clients at ");
        node
    }

    /// Waits until the node logs `words`, and returns the address that follows them.
    fn said_address(&self, words: &str) -> String {
        self.wait_for_line(words);
        address_after(&std::fs::read_to_string(&self.process.log_file).unwrap(), words).unwrap()
    }

    /// Sends the signal, and returns the exit code.
    fn stop(mut self, signal: Signal) -> Option<i32> {
        self.process.signal(signal).unwrap();
        self.process.wait_until(Instant::now() + TIMEOUT).unwrap()?.code()
    }

    fn wait_for_line(&self, part: &str) {
        wait_until(&format!("{part:?} was not logged"), || {
            std::fs::read_to_string(&self.process.log_file).unwrap().contains(part)
        });
    }

    fn resident_kib(&self) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.process.pid().unwrap()))
                .unwrap();
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).unwrap();
        line.trim().trim_end_matches(" kB").parse().unwrap()
    }
}

fn address_after(log: &str, words: &str) -> Option<String> {
    Some(log.split(words).nth(1)?.split(',').next()?.to_owned())
}

/// A client after its handshake.
struct Client {
    socket: TcpStream,
    input: FrameBuffer,
    seq: u64,
    session: SessionId,
}

impl Client {
    fn connect(node: &Node) -> Client {
        let mut client = Client::greet(node, &Hello::Client { cluster_id: None, token: None });
        client.welcome().unwrap();
        client
    }

    fn greet(node: &Node, hello: &Hello) -> Client {
        Client::greet_at(&node.address, hello)
    }

    fn greet_at(address: &str, hello: &Hello) -> Client {
        let socket = TcpStream::connect(address).unwrap();
        socket.set_read_timeout(Some(TIMEOUT)).unwrap();
        let mut client = Client {
            socket,
            input: FrameBuffer::new(FRAME_BODY_LEN_MAX),
            seq: 0,
            session: SessionId(u128::from(getrandom::u64().unwrap())),
        };
        let mut out = Vec::new();
        wire::encode_hello(hello, &mut out);
        client.socket.write_all(&out).unwrap();
        client
    }

    /// Connects to a node, and retries for as long as it refuses clients.
    fn connect_with_retries(node: &Node) -> Client {
        let start = Instant::now();
        loop {
            let mut client = Client::greet(node, &Hello::Client { cluster_id: None, token: None });
            let mut byte = [0];
            if matches!(client.socket.peek(&mut byte), Ok(1)) && client.welcome().is_ok() {
                return client;
            }
            assert!(start.elapsed() < TIMEOUT, "still turned away");
        }
    }

    fn welcome(&mut self) -> Result<wire::Welcome, Refused> {
        self.read(|frame| wire::decode_welcome(frame).unwrap())
    }

    fn read<T>(&mut self, take: impl FnOnce(wire::Frame<'_>) -> T) -> T {
        loop {
            if let Some(frame) = self.input.next().unwrap() {
                return take(frame);
            }
            assert!(self.fill() > 0, "the node closed the connection");
        }
    }

    fn fill(&mut self) -> usize {
        let count = self.socket.read(self.input.space()).unwrap();
        self.input.filled(count);
        count
    }

    fn send(&mut self, request_id: u64, request: &Request<'_>) {
        let mut out = Vec::new();
        wire::encode_request(request_id, request, &mut out);
        self.socket.write_all(&out).unwrap();
    }

    fn reply(&mut self) -> (u64, Reply) {
        self.read(|frame| wire::decode_reply(frame).unwrap())
    }

    fn put(&mut self, key: &[u8], value: &[u8]) -> Reply {
        self.seq += 1;
        let write_id = WriteId {
            session: self.session,
            birth_index: Index(1),
            seq: self.seq,
            first_unanswered: self.seq,
        };
        let mut command = Vec::new();
        wire::encode_write(&write_id, &Op::put(key, value), &mut command);
        // A cluster of one that has just started is without a leader for a moment.
        let start = Instant::now();
        loop {
            self.send(0, &Request::Write { command: &command });
            let (_, reply) = self.reply();
            if !matches!(reply, Reply::NotLeader { .. } | Reply::Forming { .. })
                || start.elapsed() > TIMEOUT
            {
                return reply;
            }
        }
    }

    fn get(&mut self, key: &[u8]) -> Option<Vec<u8>> {
        self.send(0, &Request::Read(Query::get(key)));
        match self.reply() {
            (_, Reply::Records { mut records, .. }) => records.pop().map(|value| value.value),
            (_, other) => panic!("{other:?}"),
        }
    }

    fn expect_end(&mut self) {
        while self.fill() > 0 {}
    }
}

fn wait_until(failure: &str, is_done: impl Fn() -> bool) {
    let start = Instant::now();
    while !is_done() {
        assert!(start.elapsed() < TIMEOUT, "{failure}");
        std::thread::sleep(Duration::from_millis(5)); // sleeps because files do not signal changes
    }
}

fn expect_done(reply: Reply) {
    assert!(
        matches!(&reply, Reply::Written(Written { outcome: WriteOutcome::Stored { .. }, .. })),
        "{reply:?}"
    );
}

#[test]
fn acknowledged_writes_survive_a_stop_and_a_kill() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start(&dir);
    expect_done(Client::connect(&node).put(b"k", b"one"));
    assert_eq!(node.stop(Signal::SIGTERM), Some(0));

    let mut node = Node::start(&dir);
    let mut client = Client::connect(&node);
    expect_done(client.put(b"other", b""));
    assert_eq!(client.get(b"k").as_deref(), Some(&b"one"[..]));
    node.process.kill().unwrap();

    let node = Node::start(&dir);
    let mut client = Client::connect(&node);
    expect_done(client.put(b"third", b""));
    assert_eq!(client.get(b"other").as_deref(), Some(&b""[..]));
}

#[test]
fn a_started_service_ignores_sighup_and_unknown_signals() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start_first_of_three(&dir);
    for (signal, said) in [
        (Signal::SIGHUP, "SIGHUP: nothing to reload"),
        (Signal::SIGUSR1, "SIGUSR1 from process"),
        (Signal::SIGUSR2, "SIGUSR2 from process"),
        (Signal::SIGALRM, "SIGALRM from process"),
        (Signal::SIGHUP, "SIGHUP: nothing to reload"),
    ] {
        node.process.signal(signal).unwrap();
        node.wait_for_line(said);
    }
    assert_eq!(node.stop(Signal::SIGTERM), Some(0));
}

#[test]
fn kvnode_dev_ends_on_sighup() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    assert_eq!(Node::start(&dir).stop(Signal::SIGHUP), Some(0));
}

#[test]
fn a_client_that_does_not_read_uses_bounded_memory_and_delays_no_other() {
    const ASKED: u64 = 600;
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start(&dir);
    let mut other = Client::connect(&node);
    expect_done(other.put(b"large", &vec![b'x'; VALUE_LEN_MAX]));
    expect_done(other.put(b"small", b"s"));

    let mut greedy = Client::connect(&node);
    for id in 1..=ASKED {
        greedy.send(id, &Request::Read(Query::get(b"large")));
    }
    for _ in 0..200 {
        assert_eq!(other.get(b"small").as_deref(), Some(&b"s"[..]));
    }
    assert!(
        node.resident_kib() < 160 << 10,
        "{} KiB for {ASKED} unread replies of 1 MiB",
        node.resident_kib()
    );

    // The client was slow, but not wrong: it must still get every reply.
    let mut answered: Vec<u64> = (0..ASKED)
        .map(|_| match greedy.reply() {
            (id, Reply::Records { records, .. }) if records[0].value.len() == VALUE_LEN_MAX => id,
            (id, other) => panic!("{id}: {other:?}"),
        })
        .collect();
    answered.sort_unstable();
    assert!(answered.iter().copied().eq(1..=ASKED));
}

#[test]
fn requests_may_be_pipelined_or_arrive_byte_by_byte() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start(&dir);
    let mut client = Client::connect(&node);
    expect_done(client.put(b"k", b"v"));
    let mut out = Vec::new();
    for id in 0..500 {
        wire::encode_request(id, &Request::Read(Query::get(b"k")), &mut out);
    }
    client.socket.write_all(&out).unwrap();
    let mut seen: Vec<u64> = (0..500).map(|_| client.reply().0).collect();
    seen.sort_unstable();
    assert!(seen.into_iter().eq(0..500));

    client.socket.set_nodelay(true).unwrap();
    let mut one = Vec::new();
    wire::encode_request(7, &Request::Read(Query::get(b"k")), &mut one);
    for byte in one {
        client.socket.write_all(&[byte]).unwrap();
    }
    assert_eq!(client.reply().0, 7);
}

/// Returns the greeting that the member n2 sends when it dials n1.
fn n2() -> PeerHello {
    PeerHello {
        node: NodeId(2),
        name: "n2".to_owned(),
        to: Some(NodeId(1)),
        disk_id: DiskId(7),
        incarnation: Incarnation(7),
        client_addr: "127.0.0.1:1".to_owned(),
        peer_addr: "127.0.0.1:2".to_owned(),
        version: "0.1.0".to_owned(),
        level: wire::LEVEL_MAX,
        starts: Vec::new(),
        term: Term(0),
        last_entry: EntryId { index: Index(0), term: Term(0) },
        http_addr: String::new(),
        max_data_bytes: 0,
        members: Vec::new(),
        origin: None,
        details: wire::hello::PeerDetails::default(),
    }
}

#[test]
fn a_connection_to_the_wrong_port_or_cluster_is_refused_with_a_reason() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start(&dir);
    let other = ClusterId(5);
    for (hello, reason) in [
        (Hello::Client { cluster_id: Some(other), token: None }, RefusedReason::WrongCluster),
        (
            Hello::Peer { cluster_id: other, purpose: Purpose::Control, peer: n2() },
            RefusedReason::NotHello,
        ),
    ] {
        let mut client = Client::greet(&node, &hello);
        let refused = client.welcome().unwrap_err();
        assert_eq!(refused.reason, reason, "{}", refused.message);
        client.expect_end();
    }
}

#[test]
fn a_peer_is_accepted_only_by_its_own_cluster() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start_first_of_three(&dir);
    let peer_addr = node.said_address("peers at ");
    let ours = Client::greet(&node, &Hello::Client { cluster_id: None, token: None })
        .welcome()
        .unwrap()
        .cluster_id;
    for (cluster_id, refused) in
        [(ours, None), (ClusterId(ours.0 ^ 1), Some(RefusedReason::WrongCluster)), (ours, None)]
    {
        let hello = Hello::Peer { cluster_id, purpose: Purpose::Control, peer: n2() };
        let mut peer = Client::greet_at(&peer_addr, &hello);
        let answer = peer.read(|frame| wire::decode_peer_welcome(frame).unwrap());
        assert_eq!(
            answer.map(|hello| hello.node).map_err(|refused| refused.reason),
            refused.map_or(Ok(NodeId(1)), Err)
        );
    }
}

#[test]
fn too_many_clients_are_refused_and_connected_ones_are_still_served() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start_by(&dir, with_descriptors(48));
    let mut first = Client::connect(&node);
    expect_done(first.put(b"k", b"v"));
    let crowd: Vec<TcpStream> =
        (0..64).map(|_| TcpStream::connect(&node.address).unwrap()).collect();
    node.wait_for_line("this node has 24 clients already");
    assert_eq!(first.get(b"k").as_deref(), Some(&b"v"[..]));
    drop(crowd);
    let mut later = Client::connect_with_retries(&node);
    assert_eq!(later.get(b"k").as_deref(), Some(&b"v"[..]));
}

#[test]
fn a_node_without_free_descriptors_still_serves() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let node = Node::start_by(&dir, with_descriptors(23));
    let mut first = Client::connect(&node);
    expect_done(first.put(b"k", b"v"));
    // It opens files to record how far its log reaches.
    let age = || {
        dir.path()
            .join("n1/promised")
            .metadata()
            .unwrap()
            .modified()
            .unwrap()
            .elapsed()
            .unwrap_or_default()
    };
    wait_until("it keeps recording", || age().as_millis() > 1_500);
    let peer_addr = node.said_address("peers at ");
    let crowd: Vec<TcpStream> = (0..64).map(|_| TcpStream::connect(&peer_addr).unwrap()).collect();
    node.wait_for_line("no file descriptor is left");
    assert_eq!(first.get(b"k").as_deref(), Some(&b"v"[..]));
    drop(crowd);
    let mut later = Client::connect_with_retries(&node);
    assert_eq!(later.get(b"k").as_deref(), Some(&b"v"[..]));
    let log = std::fs::read_to_string(&node.process.log_file).unwrap();
    assert_eq!(log.matches("no file descriptor is left").count(), 1, "{log}");
}

#[test]
fn the_limit_of_open_files_is_raised_to_what_the_system_allows() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -Sn 100 && ulimit -Hn 200 && exec \"$0\" \"$@\"", KVNODE]);
    let node = Node::start_by(&dir, command);
    let limits =
        std::fs::read_to_string(format!("/proc/{}/limits", node.process.pid().unwrap())).unwrap();
    let line = limits.lines().find(|line| line.starts_with("Max open files")).unwrap();
    assert_eq!(
        line.split_whitespace().skip(3).take(2).collect::<Vec<_>>(),
        ["200", "200"],
        "{line}"
    );
}

#[test]
fn an_unread_stderr_blocks_neither_requests_nor_shutdown() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let (mut reader, writer) = std::io::pipe().unwrap();
    let mut command = Command::new(KVNODE);
    command
        .args(["dev", "--listen-client", "127.0.0.1:0", "--data-dir"])
        .arg(dir.path().join("n1"));
    let mut process = n1(&dir);
    let (stdout, stdout_writer) = std::io::pipe().unwrap();
    let spawn = |mut command: Command| {
        command.stdout(stdout_writer).stderr(writer);
        launcher::spawn(command)
    };
    process.start(command, spawn).unwrap();
    let address =
        address_after(&BufReader::new(stdout).lines().next().unwrap().unwrap(), "one node at ")
            .unwrap();
    let node = Node { process, address };
    let mut client = Client::connect(&node);
    expect_done(client.put(b"k", b"v"));
    // Each of these signals is a line of 100 bytes: more than the pipe and the buffer of the node
    // can hold.
    let mut log_much = || {
        for _ in 0..6000 {
            node.process.signal(Signal::SIGUSR1).unwrap();
            assert_eq!(client.get(b"k").as_deref(), Some(&b"v"[..]));
        }
    };
    log_much();
    let mut log = Vec::new();
    while !String::from_utf8_lossy(&log).contains("log lines are missing here") {
        let mut part = vec![0; 64 << 10];
        let count = reader.read(&mut part).unwrap();
        assert!(count > 0, "the log ended");
        log.extend_from_slice(&part[..count]);
    }
    log_much();
    assert_eq!(node.stop(Signal::SIGTERM), Some(0));
}

#[test]
fn log_lines_have_a_syslog_priority_when_stderr_is_the_journal() {
    let dir = tempfile::tempdir_in(host::temp_dir()).unwrap();
    let mut command = Command::new("sh");
    // As systemd sets it: device and inode of stderr.
    let script = "export JOURNAL_STREAM=$(stat -Lc %d:%i /proc/self/fd/2); exec \"$0\" \"$@\"";
    command.args(["-c", script, KVNODE]);
    let node = Node::start_by(&dir, command);
    node.wait_for_line("<6>n1 leader t1: elected\n");
    node.process.signal(Signal::SIGUSR1).unwrap();
    node.wait_for_line("<4>n1 leader t1: SIGUSR1 from process");
}

fn with_descriptors(count: usize) -> Command {
    let mut command = Command::new("sh");
    let script = format!("ulimit -n {count}; exec \"$0\" \"$@\"");
    command.args(["-c", &script, KVNODE]);
    command
}
