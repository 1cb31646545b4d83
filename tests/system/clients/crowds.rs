//! A node with little memory and a nearly full store survives all the clients that it admits.
//!
//! The nodes get 128 MiB, or as many as `KVRAFT_MEMORY_MIB` says.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use raft::Index;
use tests::client::Client;
use tests::process::memory_kib;
use tests::raw::Raw;
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, wait_until};
use wire::limits::VALUE_LEN_MAX;
use wire::{Frame, Kind, Op, Query, Reply, Request, SessionId, WriteId};

const MIB: usize = 1 << 20;
const LENS: [usize; 2] = [100_000, VALUE_LEN_MAX];
const HTTP_HEAD: &str = "HTTP/1.1\r\nHost: localhost\r\n";

fn memory_mib() -> usize {
    std::env::var("KVRAFT_MEMORY_MIB").map_or(128, |mib| mib.parse().expect("a number"))
}

fn with_memory(size: usize, mib: usize) -> Cluster {
    let mut cluster = Cluster::prepare(size);
    cluster.serve_http();
    let script = format!("ulimit -d {}; exec \"$0\" \"$@\"", mib << 10);
    for node in &mut cluster.nodes {
        node.wrapper = ["sh", "-c", &script].map(String::from).into();
    }
    cluster
}

/// Starts three nodes whose store is 90 % full, and whose history is full. Each of `LENS` is the
/// name of a key with a value of that length.
fn full_cluster() -> Cluster {
    let mib = memory_mib();
    let mut cluster = with_memory(3, mib);
    cluster.start_all_calm(tests::cluster::CALM_TICKS);
    let mut client = Client::new(&cluster.endpoints(), WAIT_MAX);
    for number in 0..mib / 2 {
        let key = format!("filler/{}", number % (mib * 9 / 40 - 2));
        client.put(&key, vec![b'f'; MIB]).expect("enough memory");
    }
    for len in LENS {
        client.put(&len.to_string(), vec![b'v'; len]).expect("enough memory");
    }
    cluster
}

/// One connection of a crowd, with its request and the start of its response.
struct Caller<'a> {
    stream: TcpStream,
    unsent: &'a [u8],
    head: Vec<u8>,
    received_len: usize,
}

impl Caller<'_> {
    /// Sends and receives what it can without waiting, and returns the outcome once there is one.
    fn advance(&mut self, buffer: &mut [u8]) -> Option<String> {
        match self.stream.write(self.unsent) {
            Ok(len) => self.unsent = &self.unsent[len..],
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            Err(_) => return Some("closed".to_owned()),
        }
        loop {
            match self.stream.read(buffer) {
                Ok(len @ 1..) => {
                    self.head.extend(&buffer[..len.min(512 - self.head.len())]);
                    self.received_len += len;
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock => return self.outcome(),
                _ => return self.outcome().or(Some("closed".to_owned())),
            }
        }
    }

    fn outcome(&self) -> Option<String> {
        if self.head.starts_with(b"HTTP/") {
            let text = String::from_utf8_lossy(&self.head);
            let (head, _) = text.split_once("\r\n\r\n")?;
            let len = match head.lines().find_map(|line| line.strip_prefix("Content-Length: ")) {
                Some(len) => len.parse().expect("a number"),
                None if head.contains("event-stream") => LENS[0],
                None => 0,
            };
            return (head.len() + 4 + len <= self.received_len).then(|| head[9..12].to_owned());
        }
        let len = 9 + u32::from_le_bytes(*self.head.first_chunk()?) as usize;
        let reply = || wire::decode_reply(Frame { kind: Kind::Reply, body: &self.head[9..] });
        (len <= self.received_len).then(|| match reply() {
            Ok((_, Reply::Busy { .. })) => "busy".to_owned(),
            Ok((_, Reply::Written(_))) => "done".to_owned(),
            Ok((_, other)) => format!("{other:?}"),
            Err(_) => "done".to_owned(), // only the start of a long value is kept
        })
    }
}

/// Sends one of `requests` on each of nearly as many connections as the node admits, all at once.
/// Returns how often each outcome came.
fn crowd(cluster: &Cluster, number: usize, requests: &[Vec<u8>]) -> BTreeMap<String, usize> {
    let count = (memory_mib() * 32).min(16_384) - 16;
    let is_http =
        requests[0].windows(HTTP_HEAD.len()).take(99).any(|it| it == HTTP_HEAD.as_bytes());
    let connect = || match is_http {
        true => {
            let mut stream = TcpStream::connect(cluster.http_addr(number)).expect("it listens");
            let request = format!("HEAD /kv/none?stale {HTTP_HEAD}\r\n");
            stream.write_all(request.as_bytes()).expect("an open connection");
            assert_ne!(stream.read(&mut [0; 1024]).expect("a response"), 0);
            stream
        }
        false => Raw::client(&cluster.nodes[number].client_addr).0.into_stream(),
    };
    let mut callers = Vec::from_iter(requests.iter().cycle().take(count).map(|request| {
        let stream = connect();
        stream.set_nonblocking(true).expect("a socket");
        Caller { stream, unsent: request, head: Vec::new(), received_len: 0 }
    }));
    let mut outcomes = BTreeMap::new();
    let mut buffer = vec![0; MIB];
    let deadline = Instant::now() + 3 * WAIT_MAX;
    while !callers.is_empty() {
        assert!(Instant::now() < deadline, "{} without an answer: {outcomes:?}", callers.len());
        callers.retain_mut(|caller| {
            let outcome = caller.advance(&mut buffer);
            outcome.map(|outcome| *outcomes.entry(outcome).or_default() += 1).is_none()
        });
        // sleeps because the nodes need the processors between two passes
        std::thread::sleep(Duration::from_millis(1));
    }
    outcomes
}

/// Returns requests for a crowd, of which one in sixteen has the longest value.
fn mixed(request: impl Fn(u64, usize) -> Vec<u8>) -> Vec<Vec<u8>> {
    (0..64).map(|number| request(number, LENS[usize::from(number % 16 == 0)])).collect()
}

fn frame(request: &Request<'_>) -> Vec<u8> {
    let mut frame = Vec::new();
    wire::encode_request(1, request, &mut frame);
    frame
}

fn native_put(birth_index: Index, session: u64, len: usize) -> Vec<u8> {
    let session = SessionId(u128::from(birth_index.0) << 64 | u128::from(session));
    let write_id = WriteId { session, birth_index, seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(
        &write_id,
        &Op::put(len.to_string().as_bytes(), &vec![b'n'; len]),
        &mut command,
    );
    frame(&Request::Write { command: &command })
}

#[test]
fn the_json_of_a_long_value_takes_little_memory_however_many_escapes_it_needs() {
    let mut cluster = with_memory(1, memory_mib());
    cluster.start_all();
    let clerk = cluster.clerk();
    for _ in 0..3 {
        clerk.put("k", vec![1; VALUE_LEN_MAX]).expect("it serves");
    }
    let peak_mib = || memory_kib(cluster.pid(0), "VmHWM:") >> 10;
    let before_mib = peak_mib();
    let reads = ["GET /history?key=k", "GET /kv/?prefix=k"]
        .map(|read| format!("{read} {HTTP_HEAD}Connection: close\r\n\r\n"));
    for request in reads {
        let mut stream = TcpStream::connect(cluster.http_addr(0)).expect("it listens");
        stream.write_all(request.as_bytes()).expect("it reads");
        let response = std::io::read_to_string(stream).expect("it answers");
        assert!(VALUE_LEN_MAX <= response.matches("\\u0001").count() && !response.contains('\x01'));
    }
    assert!(peak_mib() < before_mib + 12, "from {before_mib} to {} MiB", peak_mib());
}

#[test]
#[ignore = "full tier"]
fn all_connections_of_a_small_full_node_can_read_watch_and_upload_long_values_at_once() {
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).expect("a limit");
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).expect("the hard limit is allowed");
    let cluster = full_cluster();
    let clerk = cluster.clerk();
    let lock = clerk.lock("held").acquire(WAIT_MAX).expect("it is free");
    let (leader, follower) = cluster.leader_and_follower();
    for number in [leader, follower] {
        let resident_mib = || memory_kib(cluster.pid(number), "VmRSS:") >> 10;
        let before_mib = resident_mib();
        let position =
            clerk.put(LENS[0].to_string(), vec![b'w'; LENS[0]]).expect("it serves").position;
        let watch =
            format!("GET /watch?prefix={}&since={} {HTTP_HEAD}\r\n", LENS[0], position.0 - 1);
        let http_put = |_, len| {
            format!("PUT /kv/{len} {HTTP_HEAD}Content-Length: {len}\r\n\r\n{}", "h".repeat(len))
        };
        let get = |_, len: usize| frame(&Request::Read(Query::get(len.to_string().as_bytes())));
        for (name, requests) in [
            ("HTTP watches", vec![watch.into_bytes()]),
            ("HTTP gets", mixed(|_, len| format!("GET /kv/{len} {HTTP_HEAD}\r\n").into_bytes())),
            ("HTTP puts", mixed(|number, len| http_put(number, len).into_bytes())),
            ("gets", mixed(get)),
            ("puts", mixed(|session, len| native_put(position, session, len))),
        ] {
            let began = Instant::now();
            let outcomes = crowd(&cluster, number, &requests);
            let peak_mib = memory_kib(cluster.pid(number), "VmHWM:") >> 10;
            host::report(format!(
                "{name}: {outcomes:?} in {:.1?}, at most {peak_mib} MiB",
                began.elapsed()
            ));
            let has = |kinds: &[&str], outcome: &String| kinds.contains(&outcome.as_str());
            assert!(outcomes.keys().any(|it| has(&["done", "200", "204"], it)), "{name}");
            let fine = ["done", "busy", "200", "204", "429", "503"];
            assert!(outcomes.keys().all(|it| has(&fine, it)), "{name}: {}", cluster.log(number));
            assert!(lock.is_held(), "{name}");
        }
        let slack_mib = memory_mib() as u64 / 8;
        wait_until("the memory is back", WAIT_MAX, || resident_mib() < before_mib + slack_mib);
    }
    cluster.wait_equal();
}

/// Returns the bytes that wait in the kernel's send queues of the sockets at this local address.
fn queued_len(address: &str) -> usize {
    let address: SocketAddr = address.parse().expect("an address");
    let sockets = procfs::net::tcp().expect("Linux").into_iter();
    let local = sockets.filter(|socket| socket.local_address == address);
    // A row can appear twice while the table changes.
    let queues = BTreeMap::from_iter(local.map(|socket| (socket.remote_address, socket.tx_queue)));
    queues.values().map(|len| *len as usize).sum()
}

/// Returns the number of connections that the node at `address` keeps open.
fn open_connections(address: &str) -> usize {
    let address: SocketAddr = address.parse().expect("an address");
    let sockets = procfs::net::tcp().expect("Linux").into_iter();
    let open = sockets.filter(|socket| {
        socket.local_address == address && socket.state == procfs::net::TcpState::Established
    });
    open.count()
}

/// The node sees a limit of cgroup v2 in a mount namespace, and the test counts for the kernel.
#[test]
fn under_a_cgroup_the_replies_that_wait_in_the_kernel_stay_within_their_quota() {
    let name = "under_a_cgroup_the_replies_that_wait_in_the_kernel_stay_within_their_quota";
    if host::lacks("mount", name) {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    let script = r#"mount -t tmpfs cgroup /sys/fs/cgroup
        echo 134217728 > /sys/fs/cgroup/memory.max; exec "$0" "$@""#;
    cluster.nodes[0].wrapper = ["unshare", "--mount", "sh", "-ec", script].map(String::from).into();
    cluster.start_all();
    let clerk = cluster.clerk();
    clerk.put("long", vec![b'v'; VALUE_LEN_MAX]).expect("enough memory");
    let address = &cluster.nodes[0].client_addr;
    let mut unread = Vec::from_iter((0..24).map(|_| Raw::client(address).0));
    for client in &mut unread {
        client.request(1, &Request::Read(Query::get(b"long")));
    }
    wait_until("the first clients are dropped, and the next ones, too", WAIT_MAX, || {
        let len = queued_len(address);
        assert!(len <= 8 * MIB, "the kernel holds {len} bytes");
        open_connections(address) < unread.len() - 4
    });
    assert!(cluster.log(0).contains("it does not read its replies"), "{}", cluster.log(0));
    drop(unread);
    // These are more than the quota, so it must be freed on the way.
    for _ in 0..8 {
        assert!(clerk.get("long").expect("it serves").record.is_some());
    }
}

#[test]
fn a_node_refuses_to_start_with_less_memory_than_it_needs() {
    let mut cluster = with_memory(1, 127);
    cluster.start_node(0);
    assert_eq!(cluster.wait_end(0).code(), Some(78));
    assert!(cluster.log(0).contains("needs 128.0 MiB of memory"), "{}", cluster.log(0));
}
