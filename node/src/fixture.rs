//! For tests: one node on a fake disk.

use data::{FakeDisk, Identity, InitialMember, Options};
use raft::{
    AppendOutcome, ClusterId, DiskId, EntryHeader, EntryId, EntryKind, EntryMeta, Incarnation,
    Index, Message, NodeId, Term,
};
use wire::{PeerFrame, PeerHello, Reply};

use crate::{Bounds, ClientId, MaxLogBytes, Node, NodeConfig, NodeError, Outbox, Stored};

pub(crate) const INCARNATION: Incarnation = Incarnation(11);

/// A test's node, which is n1 of three members. The others have greeted it, and the test sends
/// frames in their names.
pub(crate) struct Member {
    pub(crate) node: Node,
    pub(crate) disk: FakeDisk,
    pub(crate) now_us: u64,
}

/// An outbox that keeps only the encoded frames that are not Raft messages.
pub(crate) struct Auxiliary(pub(crate) Vec<Vec<u8>>);

impl Outbox for Auxiliary {
    fn send(&mut self, _: NodeId, _: &Message, _: &[u8]) {}

    fn send_auxiliary(&mut self, _: NodeId, frame: &PeerFrame<'_>) {
        let mut bytes = Vec::new();
        wire::encode_peer(frame, &mut bytes);
        self.0.push(bytes);
    }

    fn flush(&mut self) {}

    fn reply(&mut self, _: ClientId, _: u64, _: &Reply) {}
}

impl Member {
    pub(crate) fn new() -> Member {
        let member = |id| InitialMember {
            id: NodeId(id),
            name: format!("n{id}"),
            peer_addr: format!("n{id}:7217"),
        };
        let members: Vec<InitialMember> = (1..=3).map(member).collect();
        let first_entry = crate::first_entry(&members);
        let identity = Identity {
            cluster_id: ClusterId(7),
            node: NodeId(1),
            name: "n1".into(),
            disk_id: DiskId(1),
            members,
            origin: None,
        };
        let mut disk = FakeDisk::new();
        data::init(&mut disk, &identity, &first_entry).expect("an empty disk");
        let options = Options { max_log_bytes: Some(100), ..Options::default() };
        let stored =
            Stored::open(disk.clone(), &identity, options, wire::LEVEL_MAX).expect("a good disk");
        let config = NodeConfig {
            identity,
            incarnation: INCARNATION,
            seed: 1,
            client_addr: "n1:7117".into(),
            peer_addr: "n1:7217".into(),
            http_addr: String::new(),
            version: "test".into(),
            level_max: wire::LEVEL_MAX,
            election_ticks: 30,
            heartbeat_ticks: 5,
            tick_us: 10_000,
            avoids_leading: false,
            max_data_bytes: None,
            memory_bytes: None,
            disk_bytes: None,
            max_log_bytes: MaxLogBytes::Above(100),
            max_log_entries: None,
            first_admin: None,
            bounds: Bounds::default(),
        };
        let mut member =
            Member { node: Node::new(config, stored, 0).expect("a good log"), disk, now_us: 0 };
        member.drive();
        for id in [2, 3] {
            let hello = PeerHello {
                node: NodeId(id),
                disk_id: DiskId(id.into()),
                ..member.node.hello(None)
            };
            member.node.greeted(&hello).expect("a member");
        }
        member
    }

    /// The leader of a formed cluster.
    pub(crate) fn leader() -> Member {
        let mut member = Member::elected();
        member.both_accept();
        assert!(member.node.raft().is_leader() && member.node.status().formed);
        member
    }

    /// A leader that has committed nothing yet.
    pub(crate) fn elected() -> Member {
        let mut member = Member::new();
        while member.node.raft().role() == raft::RoleName::Follower {
            member.tick(1);
            member.drive();
        }
        let term = member.node.raft().term().next();
        member.both_send(&Message::PreVoteReply { term, vote_granted: true });
        member.both_send(&Message::RequestVoteReply { term, vote_granted: true });
        member
    }

    pub(crate) fn both_send(&mut self, message: &Message) {
        for peer in [2, 3] {
            self.node.peer_message(NodeId(peer), message.clone(), &[]).expect("no entries");
        }
        self.drive();
    }

    pub(crate) fn both_accept(&mut self) {
        let term = self.node.raft().term();
        let match_index = self.node.raft().log().last_index();
        self.both_send(&Message::AppendReply {
            term,
            outcome: AppendOutcome::Accepted { match_index },
        });
    }

    pub(crate) fn tick(&mut self, ticks: u32) {
        self.now_us += 10_000;
        self.node.tick(ticks, self.now_us);
    }

    /// Drives the node until it has no work left. Returns the encoded frames that it has sent to
    /// its peers, apart from Raft's messages.
    pub(crate) fn drive(&mut self) -> Vec<Vec<u8>> {
        self.try_drive().expect("nothing stops it")
    }

    /// Like `drive`, but returns the error that stops the node.
    pub(crate) fn try_drive(&mut self) -> Result<Vec<Vec<u8>>, NodeError> {
        let mut sent = Auxiliary(Vec::new());
        loop {
            self.node.drive(&mut sent)?;
            if !self.node.has_work() {
                self.node.maintain()?;
                if !self.node.replica.scheduler.wants_turn {
                    break;
                }
            }
        }
        Ok(sent.0)
    }
}

/// The encoded entry, as it travels in an append.
pub(crate) fn entry(term: u64, time_ms: u64, kind: EntryKind, payload: &[u8]) -> Vec<u8> {
    let payload_len = u32::try_from(payload.len()).expect("a short payload");
    [
        &EntryHeader { term: Term(term), time_ms, wall_ms: 0, payload_len, kind }.encode()[..],
        payload,
    ]
    .concat()
}

/// Builds an `Append` message whose entries follow the entry `prev`, and returns it with the
/// encoded entries.
pub(crate) fn append(
    leader_term: Term,
    prev: EntryId,
    leader_commit: u64,
    entries: &[Vec<u8>],
) -> (Message, Vec<u8>) {
    let meta = |(index, entry): (u64, &Vec<u8>)| {
        EntryHeader::decode(entry).expect("a good entry").meta(Index(index))
    };
    let metas: Vec<EntryMeta> = (prev.index.0 + 1..).zip(entries).map(meta).collect();
    let prev_log_index = prev.index;
    let prev_log_term = prev.term;
    let leader_commit = Index(leader_commit);
    (
        Message::Append {
            term: leader_term,
            prev_log_index,
            prev_log_term,
            leader_commit,
            entries: metas,
        },
        entries.concat(),
    )
}

/// Sends the node a client's request to delete a key.
pub(crate) fn request_write(node: &mut Node) {
    let write_id = wire::WriteId {
        session: wire::SessionId(1),
        birth_index: Index(1),
        seq: 1,
        first_unanswered: 1,
    };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &wire::Op::delete(b"k"), &mut command);
    node.request(ClientId(1), 1, wire::Request::Write { command: &command }, 0);
}
