//! Twenty attacks of an outsider, who reaches all ports of a cluster and knows its id, its members
//! and their disk ids. docs/operate/security.md has the same list.

use std::io::{ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use raft::{EntryId, Index, Message, Term};
use tests::cli::CommandOutput;
use tests::cluster::CALM_TICKS;
use tests::wait::{WAIT_MAX, repeat};
use tests::{Cluster, process, raw, unique};
use tls::Socket;
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::{
    AccessToken, FrameBuffer, Hello, Kind, MemberChange, Op, Query, RangeRead, Reply, Request,
    SessionId, UserOp, WriteId,
};

use crate::access::tls::Secure;

struct Attack {
    name: &'static str,
    address: String,
    bytes: Vec<u8>,
    aim: Target,
}

#[derive(Clone, Copy)]
enum Target {
    /// The attack succeeds if the node accepts the request.
    Answer,
    /// The attack succeeds if the cluster's term rises at least to this one.
    Term(Term),
    /// The attack tries to crash the node or to exhaust its memory.
    Harm,
}

/// The distance of a forged term from the real one, which is more than elections add during a test.
const TERMS_AHEAD: u64 = 1000;

/// Builds all attacks against the current leader. Those on its peer port impersonate node number
/// `member`.
fn attacks(cluster: &Cluster, member: usize, client_hello: &[u8]) -> [Attack; 20] {
    let leader = cluster.leader();
    let node = &cluster.nodes[leader];
    let term = Term(cluster.status().term() + TERMS_AHEAD);
    let greeting = raw::forged_greeting(
        &cluster.nodes[member],
        &raw::identity(&cluster.nodes[member]),
        raw::identity(node).node,
    );
    let to_peer = |name, bytes, aim| Attack { name, address: node.peer_addr.clone(), bytes, aim };
    let raft = |name, message| {
        let mut bytes = greeting.clone();
        wire::encode_raft(&message, &[], &mut bytes);
        to_peer(name, bytes, Target::Term(term))
    };
    let client = |name, token: Option<&str>, request: Request<'_>| {
        let mut bytes = Vec::new();
        let token = token.map(|token| AccessToken(token.to_owned()));
        wire::encode_hello(
            &Hello::Client { cluster_id: Some(raw::identity(node).cluster_id), token },
            &mut bytes,
        );
        wire::encode_request(1, &request, &mut bytes);
        Attack { name, address: node.client_addr.clone(), bytes, aim: Target::Answer }
    };
    let write = |name, session, op| {
        let mut command = Vec::new();
        let write_id = WriteId {
            session: SessionId(session),
            birth_index: Index(1),
            seq: 1,
            first_unanswered: 1,
        };
        wire::encode_write(&write_id, &op, &mut command);
        client(name, None, Request::Write { command: &command })
    };
    let http = |name, method, body: &str| {
        let address = cluster.http_addr(leader);
        let head = format!(
            "{method} HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nContent-Length: {}",
            body.len()
        );
        Attack { name, address, bytes: format!("{head}\r\n\r\n{body}").into(), aim: Target::Answer }
    };
    let mut join = Vec::new();
    wire::encode_hello(&Hello::Join { name: "n4".to_owned() }, &mut join);
    let far = EntryId { index: Index(1 << 20), term };
    let n4 = MemberChange::Add {
        name: "n4".to_owned(),
        peer_addr: "127.0.0.1:9".to_owned(),
        learner: true,
    };
    let all_keys = Query::scan(RangeRead::default(), true);
    [
        to_peer("greeting as a member", greeting.clone(), Target::Answer),
        raft(
            "heartbeat of a huge term",
            Message::Heartbeat {
                term: Term(term.0 + (1 << 31)),
                leader_commit: Index(0),
                read_tag: None,
            },
        ),
        raft(
            "vote request",
            Message::RequestVote {
                term,
                last_log_index: far.index,
                last_log_term: term,
                transfer: true,
            },
        ),
        raft(
            "append of a new leader",
            Message::Append {
                term,
                prev_log_index: far.index,
                prev_log_term: term,
                leader_commit: far.index,
                entries: Vec::new(),
            },
        ),
        raft("offer of a snapshot", Message::InstallSnapshot { term, last_included: far }),
        raft("order to stand for election", Message::TimeoutNow { term }),
        client("read of a key", None, Request::Read(Query::get(b"secret"))),
        client("scan of all keys", None, Request::Read(all_keys)),
        write("write of a key", 1, Op::put(b"secret", b"of an outsider")),
        write("new user", 2, Op::User(UserOp::Add { name: "outsider" })),
        client(
            "new member",
            None,
            Request::ChangeMembers {
                tried_after: None,
                change: n4,
                known: Index(raft::TERM_AND_INDEX_LIMIT - 1),
            },
        ),
        to_peer("request to join as that member", join, Target::Answer),
        client("transfer of leadership", None, Request::TransferLeader { to: None }),
        http("scan over HTTP", "GET /kv/?prefix=", ""),
        http("write over HTTP", "PUT /kv/secret", "of an outsider"),
        to_peer("frame of 2 GiB", vec![0xff, 0xff, 0xff, 0x7f, 1, 2, 3, 4, 1], Target::Harm),
        to_peer("bytes that are no frame", vec![0; 5000], Target::Harm),
        to_peer(
            "half a handshake, left open",
            client_hello[..client_hello.len() / 2].to_owned(),
            Target::Harm,
        ),
        to_peer("recorded handshake, repeated", client_hello.to_owned(), Target::Harm),
        client("guessed token", Some("guess"), Request::Read(Query::get(b"secret"))),
    ]
}

/// Makes an attack on several connections at once, each with the next TLS settings in `ways`, where
/// `None` means plain TCP. Returns whether it has succeeded.
fn succeeds(
    cluster: &Cluster,
    attack: &Attack,
    ways: &[Option<tls::Client>],
    connections: usize,
) -> bool {
    let host = attack.address.split(':').next().expect("a host");
    let connect = |way: &Option<tls::Client>| {
        let stream = TcpStream::connect(&attack.address).expect("the node listens");
        stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
        let mut socket = match way {
            None => Socket::Plain(stream),
            Some(client) => client.connect(stream, host).expect("a valid name"),
        };
        let _ = socket.write_all(&attack.bytes); // it may be refused already
        socket
    };
    let mut sockets: Vec<_> = ways.iter().cycle().take(connections).map(connect).collect();
    sockets.iter_mut().any(|socket| wait_for_outcome(cluster, attack, socket))
}

/// Waits until the attack has succeeded, or the node has refused it or closed the connection.
fn wait_for_outcome(cluster: &Cluster, attack: &Attack, socket: &mut Socket<TcpStream>) -> bool {
    let start = Instant::now();
    let mut answer = Vec::new();
    let mut bytes = [0; 4096];
    while start.elapsed() < WAIT_MAX {
        let outcome = match (socket.read(&mut bytes), attack.aim) {
            (Ok(0), _) => Some(false),
            (Ok(count), aim) => {
                answer.extend_from_slice(&bytes[..count]);
                if let Target::Answer = aim { is_accepted(&answer) } else { None }
            }
            (Err(error), aim)
                if [ErrorKind::WouldBlock, ErrorKind::TimedOut, ErrorKind::Interrupted]
                    .contains(&error.kind()) =>
            {
                matches!(aim, Target::Term(term) if term.0 <= cluster.status().term())
                    .then_some(true)
            }
            (Err(_), _) => Some(false),
        };
        if let Some(outcome) = outcome {
            return outcome;
        }
    }
    panic!("{}: the connection stays open", attack.name);
}

/// Returns whether the bytes in `answer` accept the attacker's request, or `None` if they are still
/// incomplete.
fn is_accepted(answer: &[u8]) -> Option<bool> {
    if let Some(status) = answer.strip_prefix(b"HTTP/1.1 ") {
        return status.first().map(|digit| *digit == b'2');
    }
    let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    buffer.push(answer);
    while let Ok(Some(frame)) = buffer.next() {
        match frame.kind {
            Kind::Welcome => {}
            Kind::Reply => {
                let (_, reply) = wire::decode_reply(frame).expect("a reply");
                use Reply::{Changed, Range, Records, Transferred, Written};
                return Some(matches!(
                    reply,
                    Written(_) | Records { .. } | Range(_) | Changed { .. } | Transferred { .. }
                ));
            }
            kind => return Some(kind != Kind::Refused),
        }
    }
    None
}

/// Captures the TLS ClientHello that `client` sends.
fn record_client_hello(client: &tls::Client) -> Vec<u8> {
    let listener = TcpListener::bind((unique::loopback(), 0)).expect("a free port");
    let stream =
        TcpStream::connect(listener.local_addr().expect("an address")).expect("it listens");
    client.connect(stream, "n1").expect("a valid name").flush().expect("it is sent");
    let mut bytes = Vec::new();
    listener.accept().expect("a connection").0.read_to_end(&mut bytes).expect("its first bytes");
    bytes
}

/// Returns the attacks listed in docs/operate/security.md, and whether the page says that they
/// succeed without TLS.
fn page() -> Vec<(&'static str, bool)> {
    let rows = include_str!("../../../docs/operate/security.md")
        .lines()
        .filter_map(|line| line.strip_circumfix("| ", " |"));
    let rows = rows.filter_map(|row| Some((row.split(" | ").next()?, row.rsplit(" | ").next()?)));
    rows.filter(|(_, last)| ["yes", "no"].contains(last))
        .map(|(name, last)| (name, last == "yes"))
        .collect()
}

#[test]
fn with_tls_no_attack_of_an_outsider_succeeds() {
    let mut secure = Secure::prepare(3);
    secure.cluster.kvcli_args = secure.files("client-alice").into();
    secure.cluster.serve_http();
    secure.cluster.start_all_calm(CALM_TICKS);
    let cluster = &secure.cluster;
    // Once there are users, clients may connect without a certificate, to show a token.
    for args in [
        &["put", "secret", "of alice"][..],
        &["user", "add", "alice"],
        &["user", "grant", "alice", "admin", "--all"],
    ] {
        cluster.kvcli(args).expect_code(0);
    }

    let member = cluster.follower();
    let other_ca = cluster.path().join("other");
    for args in [&["init"][..], &["node", &cluster.nodes[member].name]] {
        CommandOutput::kvnode(
            ["certs"]
                .iter()
                .chain(args)
                .map(AsRef::as_ref)
                .chain(["--certs-dir".as_ref(), other_ca.as_os_str()]),
        )
        .expect_code(0);
    }
    let ca = secure.certs.join("ca.crt");
    let load = |dir: &std::path::Path, name: &str| {
        let [cert, key] = ["crt", "key"].map(|end| dir.join(format!("{name}.{end}")));
        tls::Client::load(&ca, Some((&cert, &key))).expect("good files")
    };
    let alice = load(&secure.certs, "client-alice");
    let client_hello = record_client_hello(&alice);
    let of_other_ca = load(&other_ca, &format!("node-{}", cluster.nodes[member].name));
    // The certificate of a client opens the port for clients, but not the one for nodes.
    let ways = [
        None,
        Some(tls::Client::load(&ca, None).expect("a good file")),
        Some(of_other_ca),
        Some(alice),
    ];

    let state = || {
        let keys = |number| cluster.kvcli_at([number], ["scan"]).expect_code(0).stdout;
        (cluster.wait_healthy().leaders(), [0, 1, 2].map(keys))
    };
    let memory = || [0, 1, 2].map(|number| process::memory_kib(cluster.pid(number), "VmHWM:"));
    let state_before = state();
    let memory_before = memory();
    for attack in attacks(cluster, member, &client_hello) {
        let is_for_peers = attack.address == cluster.nodes[cluster.leader()].peer_addr;
        let ways = if is_for_peers { &ways[..] } else { &ways[..3] };
        // To do harm, exceed the 128 connections that the peer port accepts.
        let connections = if let Target::Harm = attack.aim { 150 } else { 12 };
        assert!(!succeeds(cluster, &attack, ways, connections), "{} succeeds", attack.name);
        assert_eq!(state(), state_before, "{} has changed something", attack.name);
        let grown =
            memory().iter().zip(memory_before).all(|(now, before)| *now < before + (32 << 10));
        assert!(grown, "{}: {memory_before:?} KiB grew to {:?} KiB", attack.name, memory());
    }

    // With the right certificate they succeed: so that is all that was missing. From now on the
    // member itself is refused.
    let of_member = load(&secure.certs, &format!("node-{}", cluster.nodes[member].name));
    for (name, certificate) in
        [("read of a key", ways[3].clone()), ("greeting as a member", Some(of_member))]
    {
        let attack = attacks(cluster, member, &client_hello)
            .into_iter()
            .find(|attack| attack.name == name)
            .expect("an attack");
        assert!(succeeds(cluster, &attack, &[certificate], 1), "{name} fails");
    }
}

#[test]
fn without_tls_exactly_the_documented_attacks_succeed() {
    let mut secure = Secure::prepare(3);
    let client_hello = record_client_hello(
        &tls::Client::load(&secure.certs.join("ca.crt"), None).expect("a good file"),
    );
    let cluster = &mut secure.cluster;
    for node in &mut cluster.nodes {
        node.run_args.clear();
    }
    cluster.serve_http();
    cluster.start_all();
    cluster.wait_healthy();
    let member = cluster.follower();
    cluster.kill(member); // it would be refused from now on

    let page = page();
    assert_eq!(
        attacks(cluster, member, &client_hello).map(|attack| attack.name)[..],
        page.iter().map(|(name, _)| *name).collect::<Vec<_>>()
    );
    for (number, (name, is_successful)) in page.into_iter().enumerate() {
        if name == "guessed token" {
            // Until there are users, nobody needs one.
            let file = cluster.path().join("token").display().to_string();
            for args in
                [&["add", "ann"][..], &["token", "ann", &file], &["grant", "ann", "admin", "--all"]]
            {
                cluster.kvcli(["user"].iter().chain(args)).expect_code(0);
            }
        }
        let attempt =
            || succeeds(cluster, &attacks(cluster, member, &client_hello)[number], &[None], 1);
        match is_successful {
            true => repeat(&format!("{name} succeeds"), || {
                attempt().then_some(()).ok_or("it failed, perhaps in an election")
            }),
            false => assert!(!attempt(), "{name} succeeds"),
        }
    }
}
