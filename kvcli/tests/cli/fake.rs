//! A fake node: it implements the client protocol, with the errors that a test needs.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::Instant;

use raft::{ClusterId, Index, NodeId, Term};
use wire::client::status::MemberStatus;
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::snapshot::{SavedKey, SnapshotHead};
use wire::{
    BusyReason, Command, Compare, Condition, FrameBuffer, KeyRecord, Kind, MemberAddress,
    MemberRole, NodeStatus, Op, Query, RangePage, RangeRead, RefusedReason, RejectedReason, Reply,
    Request, RoleName, SessionId, Welcome, WriteError, WriteId, WriteOutcome, Written,
};

/// The cluster id of all fake nodes.
pub(crate) const CLUSTER: ClusterId = ClusterId(7);

/// The behaviour of a fake node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Behaviour {
    /// Answers like the leader of a healthy cluster.
    Serves,
    /// Redirects clients to this leader.
    Follows(Option<String>),
    /// Accepts connections and sends nothing.
    Silent,
    /// Completes the handshake, and answers no request.
    Mute,
    /// Completes the handshake, and holds back writes until `let_through`, like a slow network or a
    /// paused leader.
    HoldsBack,
    /// Executes this many requests but closes the connection instead of replying, and then serves
    /// normally.
    LosesAnswers(usize),
    /// Serves, but does not store writes.
    Forgets,
    /// Serves, but does not answer requests for the second page of a scan.
    FirstPages,
    /// Answers every request with this reply.
    Answers(Reply),
    /// Refuses connections for this reason.
    Refuses(RefusedReason),
    /// Replies with an HTTP error instead of the client protocol.
    Garbage,
}

/// A fake node, which listens on a local port until the test process exits.
#[derive(Clone)]
pub(crate) struct Fake {
    /// The address at which the node accepts clients.
    pub(crate) address: String,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    behaviour: Behaviour,
    id: u64,
    members: Vec<(u64, String)>,
    unformed: bool,
    applied_index: u64,
    state: BTreeMap<Vec<u8>, Stored>,
    /// The reply to each write by session and sequence number, which a retry gets again.
    replies: BTreeMap<(SessionId, u64), Reply>,
    /// The lowest unanswered sequence number of each session. Writes with lower numbers are
    /// rejected.
    first_unanswered: BTreeMap<SessionId, u64>,
    forgotten: BTreeSet<SessionId>,
    /// The encoded writes that were received but are held back.
    held: Vec<Vec<u8>>,
    /// The number of further writes after which the held-back ones are applied.
    let_through_at: Option<usize>,
    /// The number of further writes to serve before the node starts to hold writes back.
    served_until: Option<usize>,
    /// The replies to held-back writes that have since been applied.
    delayed_replies: Vec<Reply>,
    asked: Vec<String>,
    /// The time at which the node started, from which its uptime is computed.
    started: Instant,
    clock_rate: f64,
    /// The age that the node reports for stale reads.
    age_ms: Option<u64>,
    /// The scans that clients have opened. Scan number 1 is at index 0.
    scans: Vec<OpenScan>,
    /// The number of further pages to serve before replying `ScanLost`.
    pages_left: usize,
    /// The number of further writes to accept before replying that memory is full.
    writes_left: usize,
}

/// The value of a key, with its version and the log position of its last write.
struct Stored {
    value: Vec<u8>,
    version: u64,
    modified: u64,
}

struct OpenScan {
    left: Vec<KeyRecord>,
    position: u64,
    age_ms: Option<u64>,
}

impl Fake {
    /// Starts a fake cluster of one node.
    pub(crate) fn new(behaviour: Behaviour) -> Fake {
        let fake = Fake::listening("127.0.0.1:0".parse().expect("an address"), behaviour);
        fake.join(1, &[(1, fake.address.clone())]);
        fake
    }

    /// Starts a fake cluster of three nodes.
    pub(crate) fn cluster(behaviours: [Behaviour; 3]) -> [Fake; 3] {
        let fakes = behaviours.map(|behaviour| {
            Fake::listening("127.0.0.1:0".parse().expect("an address"), behaviour)
        });
        let members: Vec<(u64, String)> =
            (1..).zip(&fakes).map(|(id, fake)| (id, fake.address.clone())).collect();
        for (id, fake) in (1..).zip(&fakes) {
            fake.join(id, &members);
        }
        fakes
    }

    /// Starts a fake cluster of one node that listens at `address`.
    pub(crate) fn at(address: SocketAddr, behaviour: Behaviour) -> Fake {
        let fake = Fake::listening(address, behaviour);
        fake.join(1, &[(1, fake.address.clone())]);
        fake
    }

    /// Sets how the node treats requests from now on.
    pub(crate) fn set_behaviour(&self, behaviour: Behaviour) {
        self.shared().behaviour = behaviour;
    }

    /// Makes the node report that its cluster is still forming.
    pub(crate) fn set_forming(&self) {
        self.shared().unformed = true;
    }

    /// Applies the held-back writes after `writes` further ones, or at once for 0.
    pub(crate) fn let_through_after(&self, writes: usize) {
        let mut shared = self.shared();
        shared.let_through_at = Some(writes);
        shared.let_through();
    }

    /// Makes the node serve `writes` further writes, and hold back the later ones.
    pub(crate) fn hold_back_after(&self, writes: usize) {
        self.shared().served_until = Some(writes);
    }

    /// Returns the replies to held-back writes that have since been applied.
    pub(crate) fn delayed_replies(&self) -> Vec<Reply> {
        self.shared().delayed_replies.clone()
    }

    /// Evicts the sessions of all held-back writes.
    pub(crate) fn forget_sessions(&self) {
        let mut shared = self.shared();
        let sessions: Vec<SessionId> =
            shared.held.iter().filter_map(|command| Some(write_id_of(command)?.session)).collect();
        shared.forgotten.extend(sessions);
    }

    /// Sets the applied index.
    pub(crate) fn set_applied_index(&self, index: u64) {
        self.shared().applied_index = index;
    }

    /// Sets the age that the node reports for stale reads.
    pub(crate) fn age(&self, ms: u64) {
        self.shared().age_ms = Some(ms);
    }

    /// Makes the node reply `ScanLost` after `pages` further pages.
    pub(crate) fn lose_scans_after(&self, pages: usize) {
        self.shared().pages_left = pages;
    }

    /// Makes the node's clock run `rate` times as fast as the machine's.
    pub(crate) fn run_clock_at(&self, rate: f64) {
        self.shared().clock_rate = rate;
    }

    /// Makes the node reply that its memory is full after `writes` further writes.
    pub(crate) fn become_full_after(&self, writes: usize) {
        self.shared().writes_left = writes;
    }

    /// Stores key/value pairs directly, without requests.
    pub(crate) fn store(&self, pairs: impl IntoIterator<Item = (Vec<u8>, Vec<u8>)>) {
        let mut shared = self.shared();
        for (key, value) in pairs {
            shared.applied_index += 1;
            let at = shared.applied_index;
            shared.state.insert(key, Stored { value, version: 1, modified: at });
        }
    }

    /// Returns a short description of each request that the node has received.
    pub(crate) fn asked(&self) -> Vec<String> {
        self.shared().asked.clone()
    }

    /// Returns the value of a key.
    pub(crate) fn value(&self, key: &[u8]) -> Option<Vec<u8>> {
        self.shared().state.get(key).map(|stored| stored.value.clone())
    }

    /// Returns all stored keys in order.
    pub(crate) fn keys(&self) -> Vec<Vec<u8>> {
        self.shared().state.keys().cloned().collect()
    }

    fn join(&self, id: u64, members: &[(u64, String)]) {
        let mut shared = self.shared();
        shared.id = id;
        shared.members = members.to_vec();
    }

    fn listening(address: SocketAddr, behaviour: Behaviour) -> Fake {
        let listener = TcpListener::bind(address).expect("a listener");
        let address = listener.local_addr().expect("its address").to_string();
        let shared = Shared {
            behaviour,
            id: 1,
            members: Vec::new(),
            unformed: false,
            applied_index: 5,
            state: BTreeMap::new(),
            replies: BTreeMap::new(),
            first_unanswered: BTreeMap::new(),
            forgotten: BTreeSet::new(),
            held: Vec::new(),
            let_through_at: None,
            served_until: None,
            delayed_replies: Vec::new(),
            asked: Vec::new(),
            started: Instant::now(),
            clock_rate: 1.0,
            age_ms: None,
            scans: Vec::new(),
            pages_left: usize::MAX,
            writes_left: usize::MAX,
        };
        let fake = Fake { address, shared: Arc::new(Mutex::new(shared)) };
        let node = fake.clone();
        thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let node = node.clone();
                thread::spawn(move || node.serve_connection(stream));
            }
        });
        fake
    }

    fn shared(&self) -> std::sync::MutexGuard<'_, Shared> {
        self.shared.lock().expect("no test panics with it")
    }

    /// Serves one connection until either side closes it.
    fn serve_connection(&self, mut stream: TcpStream) -> Option<()> {
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        loop {
            let count = stream.read(buffer.space()).ok().filter(|count| *count > 0)?;
            buffer.filled(count);
            while let Some(frame) = buffer.next().ok()? {
                let behaviour = self.shared().behaviour.clone();
                let mut out = Vec::new();
                match (frame.kind, behaviour) {
                    (_, Behaviour::Silent) => {}
                    (_, Behaviour::Garbage) => {
                        out.extend_from_slice(b"HTTP/1.1 400 Bad Request\r\n\r\n")
                    }
                    (Kind::Hello, Behaviour::Refuses(reason)) => {
                        wire::encode_refused(
                            &wire::Refused {
                                reason,
                                message: "this is cluster \x1b[31mred".into(),
                            },
                            &mut out,
                        );
                        stream.write_all(&out).ok()?;
                        return None;
                    }
                    (Kind::Hello, _) => wire::encode_welcome(&self.welcome(), &mut out),
                    (_, Behaviour::Mute) => {
                        self.shared().asked.push("unheard".into());
                    }
                    (_, behaviour) => {
                        let (id, request) = wire::decode_request(frame).ok()?;
                        if request == Request::Members {
                            continue;
                        }
                        if let (Behaviour::HoldsBack, Request::Write { command }) =
                            (&behaviour, &request)
                        {
                            let mut shared = self.shared();
                            shared.held.push(command.to_vec());
                            shared.asked.push("held".into());
                            continue;
                        }
                        if behaviour == Behaviour::FirstPages
                            && matches!(request, Request::Read(Query::ScanNext { .. }))
                        {
                            self.shared().asked.push("unheard".into());
                            continue;
                        }
                        let reply = self.answer(&request, &behaviour)?;
                        wire::encode_reply(id, &reply, &mut out);
                    }
                }
                stream.write_all(&out).ok()?;
            }
        }
    }

    fn welcome(&self) -> Welcome {
        let shared = self.shared();
        let member = |(id, client_addr): &(u64, String)| MemberAddress {
            id: NodeId(*id),
            name: format!("n{id}"),
            client_addr: client_addr.clone(),
        };
        Welcome {
            origin: wire::Origin::Known(1),
            has_foreign_peers: false,
            extra_timeout_us: 0,
            cluster_id: CLUSTER,
            node: NodeId(shared.id),
            applied_index: Index(shared.applied_index),
            leader: shared.leader(),
            members: shared.members.iter().map(member).collect(),
            version: "0.1.0".into(),
        }
    }

    /// Returns the reply to a request, or `None` to close the connection.
    fn answer(&self, request: &Request<'_>, behaviour: &Behaviour) -> Option<Reply> {
        let mut shared = self.shared();
        shared.asked.push(name_of(request));
        if matches!(request, Request::Status) {
            return Some(Reply::Status(Box::new(shared.status())));
        }
        match behaviour {
            Behaviour::Answers(reply) => Some(reply.clone()),
            Behaviour::Follows(leader) => {
                let client_addr = leader.clone().unwrap_or_default();
                Some(Reply::NotLeader { leader: shared.leader(), client_addr })
            }
            Behaviour::LosesAnswers(left) => {
                shared.behaviour =
                    if *left > 1 { Behaviour::LosesAnswers(left - 1) } else { Behaviour::Serves };
                shared.serve(request);
                None
            }
            Behaviour::Forgets => {
                let reply = shared.serve(request);
                shared.state.clear();
                reply
            }
            _ => shared.serve(request),
        }
    }
}

impl Shared {
    fn leader(&self) -> Option<NodeId> {
        match &self.behaviour {
            Behaviour::Follows(leader) => {
                let leader = leader.as_ref()?;
                self.members
                    .iter()
                    .find(|(_, address)| address == leader)
                    .map(|(id, _)| NodeId(*id))
            }
            _ => Some(NodeId(self.id)),
        }
    }

    fn serve(&mut self, request: &Request<'_>) -> Option<Reply> {
        match request {
            Request::ChangeMembers { .. }
            | Request::TransferLeader { .. }
            | Request::PinLevel { .. } => {
                Some(Reply::Refused { message: "it has no other members".into(), denied: false })
            }
            Request::Read(Query::Get { keys, stale }) => Some(Reply::Records {
                position: Index(self.applied_index),
                age_ms: self.age_ms.filter(|_| *stale),
                records: keys.iter().filter_map(|key| self.value(key)).collect(),
            }),
            Request::Write { command } => {
                let reply = self.run(command);
                self.served_until = self.served_until.map(|left| left - 1);
                if self.served_until.take_if(|left| *left == 0).is_some() {
                    self.behaviour = Behaviour::HoldsBack;
                }
                self.let_through_at = self.let_through_at.map(|left| left.saturating_sub(1));
                self.let_through();
                reply
            }
            Request::Status | Request::Members | Request::Read(Query::Leases { .. }) => None,
            Request::Read(
                Query::WaitLock { .. }
                | Query::Locks { .. }
                | Query::Users
                | Query::WhoAmI
                | Query::WhoIs { .. },
            ) => None,
            // The completion of keys asks for this. The tests have too few keys for a second page.
            Request::Read(Query::Range { view: false, stale: true, read }) if read.keys_only => {
                let mut records: Vec<KeyRecord> = self.records(read).collect();
                if read.descending {
                    records.reverse();
                }
                let position = Index(self.applied_index);
                Some(Reply::Range(RangePage { position, records, ..RangePage::default() }))
            }
            Request::Read(
                Query::Range { view: false, .. }
                | Query::Events(_)
                | Query::EventsBy { .. }
                | Query::LeaseKeys { .. },
            ) => Some(Reply::Rejected { reason: wire::RejectedReason::Version }),
            Request::Read(Query::Range { stale, read, .. }) => {
                let scan = OpenScan {
                    left: self.records(read).collect(),
                    position: self.applied_index,
                    age_ms: self.age_ms.filter(|_| *stale),
                };
                self.scans.push(scan);
                Some(self.page(self.scans.len() as u64))
            }
            Request::Read(Query::Backup { part }) => Some(self.backup_part(*part)),
            Request::Read(Query::ScanNext { scan }) => Some(self.page(*scan)),
            Request::Read(Query::Base | Query::Log { .. }) => unreachable!("only archivers ask"),
        }
    }

    /// Returns a part of a backup. Part 0 has the backup's header, and each later part one key.
    fn backup_part(&mut self, part: u64) -> Reply {
        let Some(pages_left) = self.pages_left.checked_sub(1) else { return Reply::ScanLost };
        self.pages_left = pages_left;
        let key_count = self.state.len() as u64;
        let mut records = Vec::new();
        match (1..).zip(&self.state).find(|(number, _)| *number == part) {
            None => SnapshotHead { key_count, ..SnapshotHead::default() }.encode(&mut records),
            Some((_, (key, Stored { value, version, modified }))) => {
                SavedKey {
                    key,
                    value,
                    version: *version,
                    modified: Index(*modified),
                    generation: None,
                }
                .encode(None, &mut records);
            }
        }
        let position = Index(self.applied_index);
        let last = part == key_count;
        Reply::Backup(wire::BackupPart { position, time_ms: 0, total_len: 0, last, records })
    }

    fn let_through(&mut self) {
        if self.let_through_at == Some(0) {
            for command in std::mem::take(&mut self.held) {
                let reply = self.run(&command).expect("a write");
                self.delayed_replies.push(reply);
            }
        }
    }

    /// Applies a command like a real node.
    fn run(&mut self, command: &[u8]) -> Option<Reply> {
        let Command::Write { write_id, op } = Command::decode(command).ok()? else {
            return None;
        };
        if self.forgotten.contains(&write_id.session) {
            return Some(Reply::SessionExpired);
        }
        let first_unanswered = self.first_unanswered.entry(write_id.session).or_default();
        *first_unanswered = write_id.first_unanswered.max(*first_unanswered);
        if write_id.seq < *first_unanswered {
            return Some(Reply::Rejected { reason: RejectedReason::Sequence });
        }
        if let Some(reply) = self.replies.get(&(write_id.session, write_id.seq)) {
            return Some(reply.clone());
        }
        if self.writes_left == 0 {
            return Some(Reply::Busy { reason: BusyReason::Full });
        }
        self.writes_left -= 1;
        self.applied_index += 1;
        let reply = Reply::Written(self.write(&op));
        self.replies.insert((write_id.session, write_id.seq), reply.clone());
        Some(reply)
    }

    fn value(&self, key: &[u8]) -> Option<KeyRecord> {
        let Stored { value, version, modified } = self.state.get(key)?;
        Some(KeyRecord {
            key: key.to_vec(),
            value: value.clone(),
            version: *version,
            modified: Index(*modified),
            ..KeyRecord::default()
        })
    }

    /// Returns the next two records of a scan, or `ScanLost` after the number of pages that the
    /// test has set.
    fn page(&mut self, number: u64) -> Reply {
        let Some(scan) = usize::try_from(number)
            .ok()
            .and_then(|number| self.scans.get_mut(number.checked_sub(1)?))
        else {
            return Reply::ScanLost;
        };
        if self.pages_left == 0 {
            return Reply::ScanLost;
        }
        self.pages_left -= 1;
        let items: Vec<KeyRecord> = scan.left.drain(..scan.left.len().min(2)).collect();
        Reply::Range(RangePage {
            scan: (!scan.left.is_empty()).then_some(number),
            position: Index(scan.position),
            age_ms: scan.age_ms,
            count: items.len() as u64,
            records: items,
            ..RangePage::default()
        })
    }

    fn write(&mut self, op: &Op<'_>) -> Written {
        let outcome = match *op {
            Op::Key { key, only_if: Some(condition), .. } if !self.holds(key, condition) => {
                WriteOutcome::NotSwapped { version: self.version(key) }
            }
            Op::Key { key, only_if, write } => match self.write_key(key, write) {
                WriteOutcome::Stored { version } if only_if.is_some() => {
                    WriteOutcome::Swapped { version }
                }
                outcome => outcome,
            },
            _ => self.transaction(op),
        };
        Written { outcome, position: Index(self.applied_index) }
    }

    fn transaction(&mut self, op: &Op<'_>) -> WriteOutcome {
        let txn = op.decode_txn().expect("other operations are tested with real nodes");
        let revision = Index(self.applied_index);
        for (check, compare) in (0..).zip(txn.compares) {
            if !matches!(compare, Compare::Key { key, condition } if self.holds(key, condition)) {
                return WriteOutcome::CheckFailed { check, revision };
            }
        }
        op.decoded().for_each_write(|key, write| _ = self.write_key(key, write));
        WriteOutcome::Decided { branches: 1, deleted: 0, has_reads: false, revision }
    }

    fn holds(&self, key: &[u8], condition: Condition<'_>) -> bool {
        let held = self.state.get(key).map(|stored| stored.value.as_slice());
        match condition {
            Condition::Absent => held.is_none(),
            Condition::Present => held.is_some(),
            Condition::Value(expected) => held == Some(expected),
            Condition::Version(expected) => self.version(key) == expected,
            _ => false,
        }
    }

    /// Returns the first keys of a range, up to its limit.
    fn records(&self, read: &RangeRead) -> impl Iterator<Item = KeyRecord> {
        let RangeRead { keys_only, from, to, limit, .. } = read;
        let keys = self.state.range::<[u8], _>((Bound::Included(&from[..]), Bound::Unbounded));
        keys.take_while(|(key, _)| to.as_ref().is_none_or(|to| **key < *to))
            .take(limit.map_or(usize::MAX, |limit| usize::try_from(limit).unwrap_or(usize::MAX)))
            .map(|(key, Stored { value, version, modified })| KeyRecord {
                key: key.clone(),
                value: if *keys_only { Vec::new() } else { value.clone() },
                version: *version,
                modified: Index(*modified),
                ..KeyRecord::default()
            })
    }

    fn version(&self, key: &[u8]) -> u64 {
        self.state.get(key).map_or(0, |stored| stored.version)
    }

    fn write_key(&mut self, key: &[u8], write: wire::Write<'_>) -> WriteOutcome {
        let held = self.state.get(key).map(|stored| stored.value.as_slice());
        let version = self.version(key) + 1;
        let stored = WriteOutcome::Stored { version };
        let (value, outcome) = match write {
            wire::Write::Put { lease: None, value } => (value.to_vec(), stored),
            wire::Write::Append { value } => ([held.unwrap_or_default(), value].concat(), stored),
            wire::Write::Delete => {
                return self
                    .state
                    .remove(key)
                    .map_or(WriteOutcome::NotFound, |_| WriteOutcome::Deleted);
            }
            wire::Write::Incr { amount } => {
                let number = String::from_utf8_lossy(held.unwrap_or(b"0")).parse::<i64>();
                match number.map(|number| number.checked_add(amount)) {
                    Ok(Some(sum)) => {
                        (sum.to_string().into_bytes(), WriteOutcome::Incremented { sum, version })
                    }
                    Ok(None) => return WriteError::Overflow.into(),
                    Err(_) => return WriteError::NotANumber.into(),
                }
            }
            _ => unreachable!("other writes are tested with real nodes"),
        };
        self.state.insert(key.to_vec(), Stored { value, version, modified: self.applied_index });
        outcome
    }

    fn status(&self) -> NodeStatus {
        let member = |(id, client_addr): &(u64, String)| MemberStatus {
            id: NodeId(*id),
            name: format!("n{id}"),
            role: MemberRole::Voter,
            client_addr: client_addr.clone(),
            peer_addr: format!("n{id}:7217"),
            announced: !self.unformed,
        };
        let leads = self.leader() == Some(NodeId(self.id));
        NodeStatus {
            cluster_id: CLUSTER,
            id: NodeId(self.id),
            name: format!("n{}", self.id),
            client_addr: self
                .members
                .iter()
                .find(|(id, _)| *id == self.id)
                .map(|(_, address)| address.clone())
                .unwrap_or_default(),
            peer_addr: format!("n{}:7217", self.id),
            role: if leads { RoleName::Leader } else { RoleName::Follower },
            voter: true,
            leader: self.leader(),
            term: Term(3),
            first_log_index: Index(1),
            last_log_index: Index(self.applied_index),
            commit_index: Index(self.applied_index),
            applied_index: Index(self.applied_index),
            snapshot_index: Index(0),
            log_bytes: 1000,
            snapshot_bytes: 0,
            keys: self.state.len() as u64,
            data_bytes: 0,
            sessions: 0,
            state_digest: 0,
            digest_index: Index(0),
            peer_messages_received: 0,
            peer_bytes: 0,
            fsync_us_p99: 0,
            uptime_ms: u64::try_from(self.started.elapsed().mul_f64(self.clock_rate).as_millis())
                .expect("a short test"),
            version: "0.1.0".into(),
            formed: !self.unformed,
            members: self.members.iter().map(member).collect(),
            disk_full: false,
            max_data_bytes: None,
            level: wire::ClusterLevel::default(),
            level_max: wire::LEVEL_MAX,
            refused: String::new(),
            setup: Default::default(),
        }
    }
}

fn write_id_of(command: &[u8]) -> Option<WriteId> {
    match Command::decode(command) {
        Ok(Command::Write { write_id, .. }) => Some(write_id),
        _ => None,
    }
}

fn name_of(request: &Request<'_>) -> String {
    match request {
        Request::Write { command } => match Command::decode(command) {
            Ok(Command::Write { write_id, .. }) => {
                format!("write {} {}", write_id.session.0, write_id.seq)
            }
            _ => "write of something else".into(),
        },
        Request::Read(Query::Get { stale: false, .. }) => "get".into(),
        Request::Status => "status".into(),
        Request::Members => "members".into(),
        Request::Read(Query::Get { stale: true, .. }) => "stale get".into(),
        Request::Read(Query::Range { view: true, stale, .. }) => {
            if *stale {
                "stale scan".into()
            } else {
                "scan".into()
            }
        }
        Request::Read(Query::ScanNext { .. }) => "next page".into(),
        Request::Read(Query::Backup { .. }) => "backup".into(),
        Request::ChangeMembers { .. } => "change of members".into(),
        Request::TransferLeader { .. } => "transfer".into(),
        Request::PinLevel { .. } => "pinned level".into(),
        Request::Read(Query::Leases { .. }) => "leases".into(),
        Request::Read(Query::Users | Query::WhoAmI | Query::WhoIs { .. }) => "users".into(),
        Request::Read(Query::WaitLock { .. }) => "wait lock".into(),
        Request::Read(
            Query::Range { view: false, .. }
            | Query::Events(_)
            | Query::EventsBy { .. }
            | Query::LeaseKeys { .. },
        ) => "history".into(),
        Request::Read(Query::Locks { .. }) => "locks".into(),
        Request::Read(Query::Base | Query::Log { .. }) => unreachable!("only archivers ask"),
    }
}
