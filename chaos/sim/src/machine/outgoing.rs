//! The messages of one turn of a node. If its disk blocks it, the messages that it sends after that
//! leave that much later.

use std::rc::Rc;

use data::Disk;
use node::{Applied, ClientId, Outbox, State};
use raft::{Index, Message, NodeId, Term};
use wire::Purpose;
use wire::client::Reply;
use wire::peer::PeerFrame;

use crate::checks::ledger::Ledger;
use crate::checks::{Vote, check_durable, leads};
use crate::machine::disk::WatchedDisk;
use crate::network::Direction;

/// The messages that a node sends at one instant.
#[derive(Default, Debug)]
pub(crate) struct Sent {
    pub(crate) votes: Vec<Vote>,
    /// Terms that the node claims to lead, each with its commit index.
    pub(crate) leads: Vec<(Term, Index)>,
    /// Whether the node requests a read index from its leader.
    pub(crate) requests_read_index: bool,
    pub(crate) frames: Vec<SentFrame>,
    pub(crate) replies: Vec<(ClientId, u64, Reply)>,
}

impl Sent {
    pub(crate) fn is_empty(&self) -> bool {
        let Sent { votes, leads, requests_read_index: _, frames, replies } = self;
        frames.is_empty() && replies.is_empty() && votes.is_empty() && leads.is_empty()
    }
}

/// One frame for a peer.
#[derive(Clone, Debug)]
pub(crate) struct SentFrame {
    pub(crate) to: NodeId,
    pub(crate) purpose: Purpose,
    pub(crate) direction: Direction,
    /// Whether the frame relies on TCP to arrive at most once. All other frames may be duplicated
    /// or replayed.
    pub(crate) arrives_once: bool,
    pub(crate) frame: Rc<[u8]>,
}

/// The outbox that collects the messages which a node sends during one iteration of its event loop.
pub(crate) struct Outgoing<'a> {
    node: NodeId,
    disk: &'a WatchedDisk,
    /// The reference model (`Ledger`) that checks each entry that the node applies.
    ledger: &'a mut Ledger,
    /// The buffer in which frames are encoded.
    bytes: &'a mut Vec<u8>,
    /// The time for which the disk had blocked before this turn.
    blocked_us: u64,
    done: Done,
}

/// All messages that a node has sent in one iteration of its event loop.
#[derive(Default)]
pub(crate) struct Done {
    pub(crate) at_once: Sent,
    /// The messages that the node sent after a call to its disk had blocked it.
    pub(crate) delayed: Option<Sent>,
}

impl<'a> Outgoing<'a> {
    pub(crate) fn new(
        node: NodeId,
        disk: &'a WatchedDisk,
        ledger: &'a mut Ledger,
        bytes: &'a mut Vec<u8>,
    ) -> Outgoing<'a> {
        Outgoing {
            node,
            disk,
            ledger,
            bytes,
            blocked_us: disk.usage().took_us(),
            done: Done::default(),
        }
    }

    pub(crate) fn finish(self) -> Done {
        self.done
    }

    fn now(&mut self) -> &mut Sent {
        match self.blocked_us < self.disk.usage().took_us() {
            true => self.done.delayed.get_or_insert_default(),
            false => &mut self.done.at_once,
        }
    }
}

impl Outbox for Outgoing<'_> {
    fn applied(&mut self, state: &State, entry: &[u8], _applied: &Applied) {
        self.ledger.applied(self.node, state, entry);
    }

    fn send(&mut self, to: NodeId, message: &Message, entries: &[u8]) {
        check_durable(self.node, to, message, self.disk);
        self.bytes.clear();
        wire::peer::encode_raft(message, entries, self.bytes);
        let frame = self.bytes.as_slice().into();
        let purpose = Purpose::of_message(message);
        let vote = Vote::of(self.node, to, message);
        let sent = self.now();
        sent.frames.push(SentFrame {
            to,
            purpose,
            direction: direction(message),
            arrives_once: false,
            frame,
        });
        sent.votes.extend(vote);
        sent.requests_read_index |= matches!(message, Message::ReadIndex { .. });
        if let Some(leads) = leads(message).filter(|leads| sent.leads.last() != Some(leads)) {
            sent.leads.push(leads);
        }
    }

    fn send_auxiliary(&mut self, to: NodeId, frame: &PeerFrame<'_>) {
        self.bytes.clear();
        wire::peer::encode_peer(frame, self.bytes);
        let bytes = self.bytes.as_slice().into();
        let purpose = frame.purpose();
        self.now().frames.push(SentFrame {
            to,
            purpose,
            direction: if purpose == Purpose::Snapshot {
                Direction::Reply
            } else {
                Direction::Request
            },
            arrives_once: false,
            frame: bytes,
        });
    }

    fn forward(&mut self, to: NodeId, frame: &[u8]) {
        self.now().frames.push(SentFrame {
            to,
            purpose: Purpose::Entries,
            direction: Direction::Request,
            arrives_once: true,
            frame: frame.into(),
        });
    }

    fn flush(&mut self) {}

    fn reply(&mut self, client: ClientId, request_id: u64, reply: &Reply) {
        self.now().replies.push((client, request_id, reply.clone()));
    }
}

fn direction(message: &Message) -> Direction {
    match message {
        Message::PreVoteReply { .. }
        | Message::RequestVoteReply { .. }
        | Message::AppendReply { .. }
        | Message::HeartbeatReply { .. }
        | Message::ReadIndexReply { .. } => Direction::Reply,
        Message::PreVote { .. }
        | Message::RequestVote { .. }
        | Message::Append { .. }
        | Message::InstallSnapshot { .. }
        | Message::Heartbeat { .. }
        | Message::ReadIndex { .. }
        | Message::TimeoutNow { .. } => Direction::Request,
    }
}
