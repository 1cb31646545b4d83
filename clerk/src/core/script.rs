//! A core with a scripted network: the test decides who connects and what is answered. Nodes are
//! `n1:1`, `n2:1`, `n3:1`.

use std::collections::BTreeMap;
use std::time::Duration;

use raft::{ClusterId, Index, NodeId};
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::{
    Command, FrameBuffer, Hello, KeyRecord, Kind, MemberAddress, Op, Query, RangePage, Reply,
    SessionId, Welcome, WriteId, WriteOutcome, Written, decode_hello, decode_request, encode_reply,
    encode_welcome,
};

use super::*;

pub(super) const MS: u64 = 1_000;
pub(super) const CLUSTER: ClusterId = ClusterId(42);
pub(super) const SESSION: SessionId = SessionId(1000);

/// A request as a node receives it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Seen {
    pub(super) connection: ConnectionId,
    pub(super) address: String,
    pub(super) id: u64,
    pub(super) what: RequestKind,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum RequestKind {
    Write { write_id: WriteId, key: Vec<u8> },
    Read(Query),
    ChangeMembers { known: raft::Index },
    Status,
    PinLevel,
}

pub(super) struct Script {
    pub(super) core: Core,
    pub(super) now_us: u64,
    /// The connections that are being dialled, with their addresses, the oldest first.
    pub(super) dialling: Vec<(ConnectionId, String)>,
    pub(super) open: BTreeMap<ConnectionId, String>,
    pub(super) hellos: Vec<Option<ClusterId>>,
    /// The access tokens that the client has sent in its greetings.
    pub(super) tokens: Vec<String>,
    /// Requests that the test has not taken yet.
    pub(super) asked: Vec<Seen>,
    /// The connections on which the core has asked for the member list.
    pub(super) refreshing: Vec<ConnectionId>,
    pub(super) finished: BTreeMap<RequestNumber, Result<Answer, ClerkError>>,
    pub(super) closed_count: usize,
    /// The extra timeout that nodes announce in their greetings, to say that they are slow.
    pub(super) extra_timeout_us: u64,
    pub(super) has_foreign_peers: bool,
}

pub(super) fn put(key: &str) -> Request {
    Op::put(key.as_bytes(), b"v").into()
}

pub(super) fn get(key: &str) -> Request {
    Request::Read(Query::get(key))
}

pub(super) fn written(position: u64) -> Reply {
    Reply::Written(Written {
        outcome: WriteOutcome::Stored { version: 1 },
        position: Index(position),
    })
}

/// Returns a reply with one page of a scan, which holds only this key.
pub(super) fn page(key: &str, last: bool) -> Reply {
    let mut record = KeyRecord::default();
    record.key = key.into();
    let mut page = RangePage::default();
    page.scan = (!last).then_some(7);
    page.position = Index(20);
    page.records.push(record);
    Reply::Range(page)
}

pub(super) fn no_such_key(position: u64) -> Reply {
    Reply::Records { position: Index(position), age_ms: None, records: Vec::new() }
}

pub(super) fn member(id: u64) -> MemberAddress {
    MemberAddress { id: NodeId(id), name: format!("n{id}"), client_addr: format!("n{id}:1") }
}

/// Returns a refusal that names the leader.
pub(super) fn not_leader(leader: Option<u64>) -> Reply {
    Reply::NotLeader {
        leader: leader.map(NodeId),
        client_addr: leader.map_or_else(String::new, |id| format!("n{id}:1")),
    }
}

impl Script {
    pub(super) fn new(endpoints: &[&str]) -> Script {
        let core = Core::new(CoreConfig {
            endpoints: endpoints.iter().map(ToString::to_string).collect(),
            session: SESSION,
            seed: 7,
            cluster_id: None,
            token: None,
            timeouts: Timeouts::default(),
        });
        Script {
            core,
            now_us: 0,
            dialling: Vec::new(),
            open: BTreeMap::new(),
            hellos: Vec::new(),
            tokens: Vec::new(),
            asked: Vec::new(),
            refreshing: Vec::new(),
            finished: BTreeMap::new(),
            closed_count: 0,
            has_foreign_peers: false,
            extra_timeout_us: 0,
        }
    }

    pub(super) fn submit(&mut self, request: Request) -> RequestNumber {
        self.submit_for(request, 5_000 * MS)
    }

    pub(super) fn submit_for(&mut self, request: Request, timeout_us: u64) -> RequestNumber {
        self.submit_with(request, Duration::from_micros(timeout_us).into())
    }

    pub(super) fn submit_with(&mut self, request: Request, timeout: Timeout) -> RequestNumber {
        let number = self.core.submit(self.now_us, request, timeout);
        self.pump();
        number
    }

    pub(super) fn resume(&mut self, request: Request, token: ResumeToken) -> RequestNumber {
        let number = self.core.resume(self.now_us, request, token, Duration::from_secs(5).into());
        self.pump();
        number
    }

    /// Lets time pass, with all ticks that are due.
    pub(super) fn pass(&mut self, us: u64) {
        let until_us = self.now_us + us;
        while let Some(at_us) = self.core.next_tick_us().filter(|at_us| *at_us <= until_us) {
            self.now_us = self.now_us.max(at_us);
            self.core.tick(self.now_us);
            self.pump();
        }
        self.now_us = until_us;
    }

    /// Returns the addresses being dialled.
    pub(super) fn dialled(&self) -> Vec<&str> {
        self.dialling.iter().map(|(_, address)| address.as_str()).collect()
    }

    /// Refuses the connection to this address.
    pub(super) fn refuse(&mut self, address: &str) {
        let connection = self.take_dial(address);
        self.core.closed(
            self.now_us,
            connection,
            Reason::Connect { message: "connection refused".into() },
        );
        self.pump();
    }

    /// Accepts the connection, without a greeting.
    pub(super) fn accept(&mut self, address: &str) -> ConnectionId {
        let connection = self.take_dial(address);
        self.open.insert(connection, address.into());
        self.core.connected(self.now_us, connection);
        self.pump();
        connection
    }

    /// Accepts the connection and greets, with all three members and perhaps the leader.
    pub(super) fn welcome(&mut self, address: &str, leader: Option<u64>) -> ConnectionId {
        let connection = self.accept(address);
        self.greet(connection, leader, 10);
        connection
    }

    pub(super) fn greet(
        &mut self,
        connection: ConnectionId,
        leader: Option<u64>,
        applied_index: u64,
    ) {
        let node = self.open[&connection]
            .trim_start_matches('n')
            .split(':')
            .next()
            .and_then(|id| id.parse().ok())
            .map(NodeId);
        let members = (1..=3).map(member);
        let welcome = Welcome {
            origin: wire::Origin::Known(1),
            has_foreign_peers: self.has_foreign_peers,
            extra_timeout_us: self.extra_timeout_us,
            cluster_id: CLUSTER,
            node: node.expect("a node's address"),
            applied_index: Index(applied_index),
            leader: leader.map(NodeId),
            members: members.collect(),
            version: "0.1.0".into(),
        };
        let mut bytes = Vec::new();
        encode_welcome(&welcome, &mut bytes);
        self.bytes(connection, &bytes);
    }

    pub(super) fn bytes(&mut self, connection: ConnectionId, bytes: &[u8]) {
        self.core.received(self.now_us, connection, bytes);
        self.pump();
    }

    /// Closes a connection from the node's side.
    pub(super) fn end(&mut self, connection: ConnectionId) {
        self.open.remove(&connection);
        self.core.closed(self.now_us, connection, Reason::Closed { message: "reset".into() });
        self.pump();
    }

    /// Takes the request that the client has sent. Panics unless there is exactly one.
    pub(super) fn take(&mut self) -> Seen {
        assert_eq!(self.asked.len(), 1, "requests: {:?}; dialling {:?}", self.asked, self.dialling);
        self.asked.remove(0)
    }

    pub(super) fn reply(&mut self, seen: &Seen, reply: &Reply) {
        let mut bytes = Vec::new();
        encode_reply(seen.id, reply, &mut bytes);
        self.bytes(seen.connection, &bytes);
    }

    /// Returns the result of a request that must have finished.
    pub(super) fn outcome(&mut self, number: RequestNumber) -> Result<Answer, ClerkError> {
        self.finished
            .remove(&number)
            .unwrap_or_else(|| panic!("not over: {:?}", self.core.tried(number)))
    }

    /// Carries out the actions that the client under test has queued, such as dials and sends.
    pub(super) fn pump(&mut self) {
        let by_looking_at_all =
            self.core.requests.values().map(|pending| pending.next_due_us()).min();
        assert_eq!(self.core.timers.first_us(), by_looking_at_all, "when a request is due");
        for action in self.core.take_actions() {
            match action {
                Action::Dial { connection, address } => self.dialling.push((connection, address)),
                Action::Send { connection, bytes, .. } => self.read(connection, &bytes),
                Action::Close { connection } => {
                    self.closed_count += 1;
                    self.dialling.retain(|(dialled, _)| *dialled != connection);
                    self.open.remove(&connection);
                }
                Action::Finished { number, outcome } => {
                    assert!(
                        self.finished.insert(number, outcome).is_none(),
                        "{number:?} finished twice"
                    );
                }
            }
        }
    }

    fn read(&mut self, connection: ConnectionId, bytes: &[u8]) {
        let address =
            self.open.get(&connection).expect("bytes only for a connection that stands").clone();
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        let mut left = bytes;
        while !left.is_empty() {
            let space = buffer.space();
            let count = space.len().min(left.len());
            space[..count].copy_from_slice(&left[..count]);
            buffer.filled(count);
            left = &left[count..];
            while let Some(frame) = buffer.next().expect("a good frame") {
                if frame.kind == Kind::Hello {
                    let Hello::Client { cluster_id, token, .. } =
                        decode_hello(frame).expect("a hello")
                    else {
                        panic!("a client's hello")
                    };
                    self.hellos.push(cluster_id);
                    self.tokens.extend(token.map(|token| token.0));
                    continue;
                }
                let (id, request) = decode_request(frame).expect("a request");
                let what = match request {
                    wire::Request::Write { command } => {
                        match Command::decode(command).expect("a command") {
                            Command::Write { write_id, op } => RequestKind::Write {
                                write_id,
                                key: op.key().unwrap_or_default().to_vec(),
                            },
                            Command::Announce(_)
                            | Command::SetLevel(_)
                            | Command::Expire
                            | Command::Clock(_)
                            | Command::TrimHistory { .. }
                            | Command::WriteBy { .. }
                            | Command::OpenWrite { .. }
                            | Command::KeyedWrite { .. }
                            | Command::EndCaches { .. }
                            | Command::AddAdmin { .. } => {
                                panic!("clients write")
                            }
                        }
                    }
                    wire::Request::Read(query) => RequestKind::Read(query),
                    wire::Request::ChangeMembers { known, .. } => {
                        RequestKind::ChangeMembers { known }
                    }
                    wire::Request::Status => RequestKind::Status,
                    wire::Request::PinLevel { .. } => RequestKind::PinLevel,
                    wire::Request::Members => {
                        self.refreshing.push(connection);
                        continue;
                    }
                    other => panic!("never asked: {other:?}"),
                };
                self.asked.push(Seen { connection, address: address.clone(), id, what });
            }
        }
        assert_eq!(buffer.pending_len(), 0, "whole frames only");
    }

    fn take_dial(&mut self, address: &str) -> ConnectionId {
        let at = self.dialling.iter().position(|(_, dialled)| dialled == address);
        self.dialling
            .remove(
                at.unwrap_or_else(|| panic!("{address} is not dialled, but {:?}", self.dialling)),
            )
            .0
    }
}
