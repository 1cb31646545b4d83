//! Tests of the event loop on real sockets, turn by turn.

use std::io::{Read, Write};
use std::net::TcpStream;

use data::RealDisk;
use node::first_entry;
use wire::Query;
use wire::address::Address;
use wire::limits::HELLO_BODY_LEN_MAX;

use node::shares::{Hold, Resource};
use wire::Reply;

use super::*;
use crate::commands::init::initial_identity;
use crate::commands::run::{Started, start};
use crate::config::addresses::Addresses;
use crate::config::flags::{AddressArgs, Cluster, LogBytes, LogFormat, Tuning};

/// Starts a server that is the only member of its cluster.
pub(crate) fn server(dir: &std::path::Path) -> Box<Server> {
    let anywhere = || "127.0.0.1:0".parse::<Address>().unwrap();
    let identity =
        initial_identity(&Cluster(vec![("n1".to_owned(), anywhere())]), "n1", "").unwrap();
    data::init(&mut RealDisk::create(dir).unwrap(), &identity, &first_entry(&identity.members))
        .unwrap();
    let own = AddressArgs { listen_http: Some(anywhere()), ..AddressArgs::for_clients(anywhere()) };
    let addresses = Addresses::of(&own, &identity);
    let tuning = Tuning { max_log_bytes: Some(LogBytes::Above(1 << 20)), ..Tuning::default() };
    let signals = Signals::block(crate::server::signals::OnHangup::Stop).unwrap();
    match start(dir, &identity, &addresses, &tuning, signals, &Log::new(LogFormat::Text), |_| {}) {
        Ok(Started::Running { server, .. }) => server,
        _ => panic!("it does not start"),
    }
}

/// Returns the number of connections of a listener that were greeted or refused.
fn greeted(server: &Server, kind: ListenerKind) -> usize {
    let is_greeted = |connection: &Connection| {
        connection.accepted_by == Some(kind)
            && !matches!(connection.state, ConnectionState::Handshaking { .. })
    };
    server.network.iter().filter(|(_, connection)| is_greeted(connection)).count()
}

#[test]
fn many_busy_clients_delay_neither_peers_nor_new_clients() {
    const CROWD: usize = 30; // fewer than may greet from one address at once
    let dir = tempfile::tempdir().unwrap();
    let mut server = server(dir.path());
    let mut events = Events::with_capacity(POLL_EVENTS_MAX);
    let listeners = [ListenerKind::Client, ListenerKind::Peer];
    let mut streams: Vec<TcpStream> = listeners
        .iter()
        .flat_map(|kind| [*kind; CROWD])
        .map(|kind| TcpStream::connect(server.listeners[kind as usize].address).unwrap())
        .collect();
    while listeners.iter().any(|kind| server.network.count(*kind) < CROWD) {
        server.turn(&mut events).unwrap();
    }

    // With no time for clients, a turn serves one client and all connections of the peers'
    // listener.
    server.network.slice = Duration::ZERO;
    let mut hello = Vec::new();
    wire::encode_hello(&wire::Hello::Client { cluster_id: None, token: None }, &mut hello);
    for stream in &mut streams {
        stream.write_all(&hello).unwrap();
    }
    let mut turns = 0;
    while greeted(&server, ListenerKind::Peer) < CROWD {
        server.turn(&mut events).unwrap();
        turns += 1;
    }
    let clients = greeted(&server, ListenerKind::Client);
    assert!(clients <= turns, "{clients} clients in {turns} turns");
    // Later turns answer all of them.
    while greeted(&server, ListenerKind::Client) < CROWD || server.network.has_work() {
        server.turn(&mut events).unwrap();
    }

    // The clients' listener is full now. One more client replaces the one that has been idle for
    // longest.
    server.clients_max = CROWD;
    let longest = server
        .network
        .iter()
        .filter(|(_, connection)| connection.accepted_by == Some(ListenerKind::Client))
        .min_by_key(|(_, of)| of.idle_since());
    let (longest, remote) = longest.map(|(key, connection)| (key, connection.remote)).unwrap();
    let mut newest = TcpStream::connect(server.listeners[CLIENT_LISTENER.0].address).unwrap();
    for _ in 0..1000 {
        if server.network.get(longest).is_some() {
            server.turn(&mut events).unwrap();
        }
    }
    assert!(server.network.get(longest).is_none(), "it is still there");
    newest.write_all(&hello).unwrap();
    while greeted(&server, ListenerKind::Client) < CROWD {
        server.turn(&mut events).unwrap();
    }
    let closed = streams.iter_mut().find(|stream| stream.local_addr().unwrap() == remote).unwrap();
    let mut answer = Vec::new();
    closed.read_to_end(&mut answer).unwrap();
    let mut frames = wire::FrameBuffer::new(HELLO_BODY_LEN_MAX);
    frames.push(&answer);
    assert_eq!(frames.next().unwrap().map(|frame| frame.kind), Some(Kind::Welcome));
    assert_eq!(frames.pending_len(), 0, "no refusal: it has done nothing wrong");

    // After ten minutes only the client that waits for a reply is left.
    while server.network.has_work() {
        server.turn(&mut events).unwrap();
    }
    let waiting = server
        .network
        .iter()
        .find(|(_, connection)| connection.accepted_by == Some(ListenerKind::Client))
        .map(|(key, _)| key)
        .unwrap();
    let ConnectionState::Client(client) = &mut server.network.get_mut(waiting).unwrap().state
    else {
        panic!("all of them are clients")
    };
    client.in_flight = 1;
    server.close_timed_out(Instant::now() + limits::CLIENT_IDLE_MAX);
    while server.network.has_work() {
        server.turn(&mut events).unwrap();
    }
    assert!(
        server.network.count(ListenerKind::Client) == 1 && server.network.get(waiting).is_some()
    );
}

const FULL: usize = limits::TURN_REQUEST_BYTES_MAX;

/// Reads the clients in an event-loop turn that has taken `request_bytes` already. The node is not
/// driven, so it answers nothing.
fn read_clients(server: &mut Server, request_bytes: usize) {
    server.take_events(&mut Events::with_capacity(POLL_EVENTS_MAX), Duration::ZERO).unwrap();
    server.accept(Instant::now());
    server.request_bytes = request_bytes;
    server.network.slice = Duration::MAX;
    server.read_ready(ListenerKind::Client, Instant::now());
}

fn full_turns_until(server: &mut Server, is_done: impl Fn(&Server) -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !is_done(server) {
        assert!(Instant::now() < deadline, "full turns do not read the client");
        read_clients(server, FULL);
    }
}

/// Returns the number of requests that were taken from each client.
pub(crate) fn in_flight(server: &Server) -> Vec<u64> {
    let of = |connection: &Connection| match &connection.state {
        ConnectionState::Client(client) => Some(u64::from(client.in_flight)),
        _ => None,
    };
    server.network.iter().filter_map(|(_, connection)| of(connection)).collect()
}

pub(crate) fn greeted_client(server: &mut Server) -> TcpStream {
    let before = greeted(server, ListenerKind::Client);
    let mut stream = TcpStream::connect(server.listeners[CLIENT_LISTENER.0].address).unwrap();
    stream.set_nodelay(true).unwrap();
    let mut hello = Vec::new();
    wire::encode_hello(&wire::Hello::Client { cluster_id: None, token: None }, &mut hello);
    stream.write_all(&hello).unwrap();
    full_turns_until(server, |server| greeted(server, ListenerKind::Client) > before);
    stream
}

/// Connects a client that sends `count` gets at once. The server has taken the first.
fn pipelining_client(server: &mut Server, count: u64) -> TcpStream {
    let mut stream = greeted_client(server);
    let mut gets = Vec::new();
    for id in 1..=count {
        wire::encode_request(id, &wire::Request::Read(Query::get([b'k'; 100])), &mut gets);
    }
    stream.write_all(&gets).unwrap();
    full_turns_until(server, |server| !in_flight(server).contains(&0));
    stream
}

#[test]
fn at_its_byte_limit_the_event_loop_reads_short_pipelines_and_postpones_long_ones() {
    for (sent, expected) in [(3, 3), (32, 1)] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = server(dir.path());
        let _client = pipelining_client(&mut server, sent);
        for _ in 0..sent {
            read_clients(&mut server, FULL);
        }
        assert_eq!(in_flight(&server), [expected]);
        read_clients(&mut server, 0);
        assert_eq!(in_flight(&server), [sent]);
    }
}

#[test]
fn at_its_byte_limit_the_event_loop_still_reads_a_small_request_that_arrives_in_pieces() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = server(dir.path());
    let mut stream = greeted_client(&mut server);
    let mut get = Vec::new();
    wire::encode_request(
        1,
        &wire::Request::Read(Query::get([b'k'; limits::LONG_PIPELINE_BYTES_MIN])),
        &mut get,
    );
    let (first, last) = get.split_at(get.len() - 1);
    stream.write_all(first).unwrap();
    full_turns_until(&mut server, |server| {
        server.network.iter().any(|(_, client)| client.stream.input.pending_len() == first.len())
    });
    stream.write_all(last).unwrap();
    full_turns_until(&mut server, |server| in_flight(server) == [1]);
}

#[test]
fn at_its_byte_limit_the_event_loop_still_reads_a_small_pipelined_http_request() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = server(dir.path());
    let mut stream = TcpStream::connect(server.listeners[HTTP_LISTENER.0].address).unwrap();
    let request = format!(
        "GET /livez HTTP/1.1\r\nHost: n1\r\nPadding: {}\r\n\r\n",
        "p".repeat(limits::LONG_PIPELINE_BYTES_MIN)
    );
    stream.write_all(request.repeat(2).as_bytes()).unwrap();
    let pending_len = |server: &Server| {
        server.network.iter().map(|(_, client)| client.stream.input.pending_len()).sum::<usize>()
    };
    full_turns_until(&mut server, |server| pending_len(server) == request.len());
    server.network.flush_all(); // the second request waits for the first response
    read_clients(&mut server, FULL);
    assert_eq!(pending_len(&server), 0);
}

#[test]
fn clients_are_read_round_robin_when_every_turn_reaches_its_byte_limit() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = server(dir.path());
    let _clients = [(); 3].map(|()| pipelining_client(&mut server, 32));
    for _ in 0..12 {
        read_clients(&mut server, FULL - 1); // the first request fills the turn
    }
    assert_eq!(in_flight(&server), [5, 5, 5]);
}

/// Uses up a quota `times` times, as other clients would.
pub(crate) fn use_up(server: &Server, resource: Resource, times: usize) -> Hold {
    let common = &server.node.requests.shares.common;
    common.hold(resource, times * common.quota(resource))
}

/// Runs turns until `stream` has got `count` replies, and returns them.
fn replies(server: &mut Server, stream: &mut TcpStream, count: usize) -> Vec<(u64, Reply)> {
    let mut events = Events::with_capacity(POLL_EVENTS_MAX);
    let mut frames = wire::FrameBuffer::new(wire::limits::FRAME_BODY_LEN_MAX);
    let mut replies = Vec::new();
    stream.set_nonblocking(true).unwrap();
    while replies.len() < count {
        server.turn(&mut events).unwrap();
        let len = stream.read(frames.space()).unwrap_or(0);
        frames.filled(len);
        while let Some(frame) = frames.next().unwrap() {
            replies.extend(wire::decode_reply(frame).ok());
        }
    }
    replies
}

fn stale_get(id: u64, key_len: usize) -> Vec<u8> {
    let mut frame = Vec::new();
    wire::encode_request(
        id,
        &wire::Request::Read(Query::get_stale(vec![b'k'; key_len])),
        &mut frame,
    );
    frame
}

#[test]
fn a_request_without_memory_is_answered_busy_and_its_connection_serves_the_next() {
    for (times, key_len, is_refused) in
        [(0, 30_000, false), (1, 30_000, true), (1, 5_000, false), (2, 5_000, true)]
    {
        let dir = tempfile::tempdir().unwrap();
        let mut server = server(dir.path());
        let mut stream = greeted_client(&mut server);
        let others = use_up(&server, Resource::Input, times);
        let request = stale_get(1, key_len);
        let (first, rest) = request.split_at(100);
        stream.write_all(first).unwrap();
        full_turns_until(&mut server, |server| server.network.client_traffic.received_bytes >= 100);
        stream.write_all(&[rest, &stale_get(2, 1)].concat()).unwrap();
        let replies = replies(&mut server, &mut stream, 2);
        let busy = Reply::Busy { reason: wire::BusyReason::Waiting };
        assert_eq!([replies[0] == (1, busy.clone()), replies[1] == (2, busy)], [is_refused, false]);
        if times > 0 {
            assert_eq!(
                others.account.held(Resource::Input),
                others.amount(),
                "spare memory is freed"
            );
        }
    }
}

#[test]
fn an_empty_output_buffer_counts_until_it_is_freed_for_other_clients() {
    let dir = tempfile::tempdir().unwrap();
    let mut server = server(dir.path());
    let mut stream = greeted_client(&mut server);
    for times in [0, 1] {
        let others = use_up(&server, Resource::Output, times);
        server.next_check = Instant::now() + Duration::from_secs(3600); // which would free it, too
        stream.write_all(&stale_get(1, 1)).unwrap();
        replies(&mut server, &mut stream, 1);
        assert_eq!(others.account.held(Resource::Output) == others.amount(), times == 1);
    }
}

#[test]
fn a_full_node_refuses_a_new_client_instead_of_closing_the_connection_of_a_lease_holder() {
    use wire::WriteOutcome::{Done, Stored};
    for (outcome, is_kept) in [(Done, true), (Stored { version: 9 }, false)] {
        let dir = tempfile::tempdir().unwrap();
        let mut server = server(dir.path());
        let _oldest = greeted_client(&mut server);
        let (key, _) = server.network.iter().next().unwrap();
        let written = Reply::Written(wire::Written { position: raft::Index(9), outcome });
        node::Outbox::reply(&mut server.network, network::client_id(key), 1, &written);
        server.network.flush_all();
        // A connection that is not idle would be kept anyway.
        full_turns_until(&mut server, |server| {
            server.network.get(key).unwrap().idle_since().is_some()
        });
        server.clients_max = 1;
        let _newest = TcpStream::connect(server.listeners[CLIENT_LISTENER.0].address).unwrap();
        full_turns_until(&mut server, |server| server.refused_count > 0);
        assert_eq!(server.network.get(key).is_some(), is_kept);
    }
}
