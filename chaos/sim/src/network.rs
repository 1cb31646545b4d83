//! Links between nodes: cuts, delays and losses. A link is directed. Between two nodes there are
//! three connections in each direction, and a node sends only on those that it opened, as the real
//! ones do.
//!
//! A seed draws one of two modes. *In order*, as with TCP: a connection delivers messages in order
//! and once. If the network loses one, it arrives late, and so do all behind it. A peer that is
//! silent for an election timeout is dialled again. *In disorder*, which no real connection does:
//! every message travels on its own and may be lost, duplicated or reordered, or arrive after a
//! restart of its sender. Raft must tolerate both.

pub(crate) mod addresses; // the addresses of machines
pub(crate) mod links; // connections between nodes, opened and closed as the server does
pub(crate) mod peers; // messages between nodes

use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::rc::Rc;
use std::time::{Duration, Instant};

use addresses::Address;
use fastrand::Rng;
use node::PeerLinks;
use node::link::LinkAction;
use wire::Purpose;
use wire::peer::Timings;

use crate::faults::kind::FaultKind;
use crate::plan::network::{LinkQuality, NetworkPlan};
use crate::plan::{Plan, stream};

/// A message in transit.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) from: usize,
    /// The incarnation of the sender.
    pub(crate) from_incarnation: u64,
    pub(crate) to: usize,
    /// The incarnation of the receiver to which the message was sent.
    pub(crate) to_incarnation: u64,
    pub(crate) purpose: Purpose,
    /// The number of the connection on which the message was sent.
    pub(crate) number: u64,
    /// Whether this is a replayed copy of an earlier message.
    pub(crate) is_replay: bool,
    pub(crate) sent_us: u64,
    pub(crate) frame: Rc<[u8]>,
}

/// A connection attempt.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Dial {
    pub(crate) from: usize,
    /// The incarnation of `from`.
    pub(crate) incarnation: u64,
    /// The machine of the member that the dialling node wants to reach.
    pub(crate) to: usize,
    /// The address at which the dialling node expects that member.
    pub(crate) address: Address,
    pub(crate) purpose: Purpose,
    pub(crate) number: u64,
}

/// The state of one connection between two nodes, at both ends.
#[derive(Clone, Default, Debug)]
pub(crate) struct Connection {
    /// The incarnation of the peer, or `None` if the dialling node regards the connection as
    /// closed.
    pub(crate) up: Option<u64>,
    /// The dialling node's unanswered ping, if any.
    pub(crate) ping: Option<Ping>,
    /// The earliest time at which the receiver next acknowledges that part of a long frame has
    /// arrived.
    pub(crate) next_receipt_us: u64,
    /// The sequence number of the current connection or attempt, which rises with each close.
    pub(crate) number: u64,
    /// The number of the connection that the peer reads from, if any.
    pub(crate) accepted: Option<u64>,
    /// When the link has transmitted all queued bytes.
    free_at_us: u64,
    last_arrival_us: u64,
    queued_bytes: u64,
    /// The messages that wait for a cut to heal. Only in-order networks keep them.
    stalled: VecDeque<Packet>,
}

/// A ping and its reply. They cause no events: both ends look at them when they tick or wake up.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ping {
    /// The time at which the peer can read the ping, or has read it.
    pub(crate) read_us: u64,
    /// The delay of the reply.
    pub(crate) back_us: u64,
    /// The content of the reply, once the peer has read the ping.
    pub(crate) answer: Option<Timings>,
}

impl Connection {
    /// Marks the connection as open and empty, after the handshake.
    pub(crate) fn open(&mut self, to_incarnation: u64) {
        let number = self.number;
        *self = Connection {
            up: Some(to_incarnation),
            number,
            accepted: Some(number),
            ..Connection::default()
        };
    }

    /// Closes the dialling node's end of the connection. Data in transit may still be read. Returns
    /// whether the handshake had been completed.
    pub(crate) fn close(&mut self) -> bool {
        self.number += 1;
        self.up.take().is_some()
    }

    /// Closes the peer's end of the connection, and drops the messages that wait for a cut to heal.
    pub(crate) fn stop_reading(&mut self) {
        self.accepted = None;
        self.stalled.clear();
    }

    /// Frees the queue capacity of a message of `len` bytes that was dropped on its way.
    pub(crate) fn never_arrives(&mut self, len: u64) {
        self.queued_bytes = self.queued_bytes.saturating_sub(len);
    }
}

/// The delivery delays of a message, which may arrive once, twice or never.
pub(crate) type Delays = [Option<u64>; 2];

/// The result of sending a message.
pub(crate) enum Posted {
    /// The message was sent. If the network has lost it, it arrives only on an in-order connection,
    /// after a retransmission.
    InTransit {
        delays: Delays,
        is_lost: bool,
    },
    NotConnected,
    /// The message was dropped because the connection's queue is full.
    QueueFull,
}

/// The maximum number of old messages that are kept so that a fault can deliver them again, per
/// directed link.
const OLD_MAX: usize = 48;
/// The number of connections from one node to another: one for each [`Purpose`].
const CONNECTIONS_PER_LINK: usize = 3;
/// The delay of a retransmission.
const RETRANSMIT_US: u64 = 200_000;

/// The simulated network: all directed links between nodes, and their connections.
pub(crate) struct Network {
    plan: NetworkPlan,
    node_count: usize,
    /// The number of current cuts of each link.
    cuts: Vec<u32>,
    temporary_quality: Vec<Option<TemporaryQuality>>,
    /// The connections of all links, three for each.
    connections: Vec<Connection>,
    /// For each link, the server's own logic that decides when to dial, to ping, or to disconnect.
    peer_links: Vec<PeerLinks>,
    /// Random numbers for the pauses between dials.
    jitter: Rng,
    old: Vec<VecDeque<Packet>>,
    keeps_old: bool,
    rngs: Vec<Rng>,
    /// For each node, whether its faults are over. Links between two such nodes are good, whatever
    /// delays and losses were drawn for the run.
    pub(crate) is_calm: Vec<bool>,
}

/// The delays, losses and bandwidth that a link has for a while, instead of those drawn for the
/// whole run.
#[derive(Clone, Copy)]
struct TemporaryQuality {
    /// The index of the planned fault that has set the quality, and will end it.
    fault: Option<u64>,
    quality: LinkQuality,
}

impl Network {
    pub(crate) fn new(plan: &Plan) -> Network {
        let links = plan.node_count * plan.node_count;
        Network {
            plan: plan.network.clone(),
            node_count: plan.node_count,
            cuts: vec![0; links],
            temporary_quality: vec![None; links],
            connections: vec![Connection::default(); CONNECTIONS_PER_LINK * links],
            peer_links: vec![PeerLinks::new(plan.ticks.link_timeouts(), Instant::now()); links],
            jitter: stream(plan.seed, "dials"),
            old: vec![VecDeque::new(); links],
            keeps_old: plan.kinds.contains(&FaultKind::Replays),
            rngs: (0..links).map(|link| stream(plan.seed, &format!("link {link}"))).collect(),
            is_calm: vec![false; plan.node_count],
        }
    }

    fn link(&self, from: usize, to: usize) -> usize {
        from * self.node_count + to
    }

    pub(crate) fn connection(
        &mut self,
        from: usize,
        to: usize,
        purpose: Purpose,
    ) -> &mut Connection {
        let link = self.link(from, to);
        &mut self.connections[CONNECTIONS_PER_LINK * link + purpose.number()]
    }

    pub(crate) fn peer_links(&mut self, from: usize, to: usize) -> &mut PeerLinks {
        let link = self.link(from, to);
        &mut self.peer_links[link]
    }

    /// Returns the next action that the server's `Link` wants for a connection.
    pub(crate) fn poll(
        &mut self,
        from: usize,
        to: usize,
        purpose: Purpose,
        timeout: Duration,
        now: Instant,
    ) -> Option<LinkAction> {
        let jitter = self.jitter();
        self.peer_links(from, to).poll(purpose, timeout, now, jitter)
    }

    pub(crate) fn jitter(&mut self) -> f64 {
        self.jitter.f64()
    }

    pub(crate) fn is_in_order(&self) -> bool {
        self.plan.in_order
    }

    // Cuts.

    pub(crate) fn is_open(&self, from: usize, to: usize) -> bool {
        self.cuts[self.link(from, to)] == 0
    }

    pub(crate) fn is_open_both_ways(&self, a: usize, b: usize) -> bool {
        self.is_open(a, b) && self.is_open(b, a)
    }

    /// Returns the directed links that are cut, as (from, to).
    pub(crate) fn cut_links(&self) -> impl Iterator<Item = (usize, usize)> {
        let cut = (0..self.cuts.len()).filter(|link| self.cuts[*link] > 0);
        cut.map(|link| (link / self.node_count, link % self.node_count))
    }

    pub(crate) fn cut(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            let link = self.link(*from, *to);
            self.cuts[link] += 1;
        }
    }

    /// Ends one cut of each of these links.
    pub(crate) fn heal_links(&mut self, links: &[(usize, usize)]) {
        for (from, to) in links {
            let link = self.link(*from, *to);
            self.cuts[link] = self.cuts[link].saturating_sub(1);
        }
    }

    /// Cuts these links and no others.
    pub(crate) fn cut_exactly(&mut self, links: &BTreeSet<(usize, usize)>) {
        self.cuts.fill(0);
        for link in links {
            self.cut(&[*link]);
        }
    }

    /// Ends all cuts and all temporary link qualities.
    pub(crate) fn heal(&mut self) {
        self.cuts.fill(0);
        self.temporary_quality.fill(None);
    }

    // The quality of links.

    pub(crate) fn set_temporary_quality(
        &mut self,
        from: usize,
        to: usize,
        fault: Option<u64>,
        quality: LinkQuality,
    ) {
        let link = self.link(from, to);
        self.temporary_quality[link] = Some(TemporaryQuality { fault, quality });
    }

    /// Ends the temporary quality that the fault of this number has set, unless a later fault has
    /// replaced it.
    pub(crate) fn clear_temporary_quality(&mut self, from: usize, to: usize, number: u64) {
        let link = self.link(from, to);
        self.temporary_quality[link].take_if(|current| current.fault == Some(number));
    }

    pub(crate) fn quality(&self, from: usize, to: usize) -> LinkQuality {
        let link = self.link(from, to);
        match self.temporary_quality[link] {
            Some(temporary) => temporary.quality,
            None if self.is_calm_between(from, to) => LinkQuality::GOOD,
            None => self.plan.links[link],
        }
    }

    /// Returns whether the faults of both nodes are over.
    pub(crate) fn is_calm_between(&self, a: usize, b: usize) -> bool {
        self.is_calm[a] && self.is_calm[b]
    }

    /// Clears the backlog on the connections between nodes whose faults are over: pending pings
    /// arrive by `at_us`, and earlier traffic delays no new message beyond that time.
    pub(crate) fn hasten(&mut self, at_us: u64) {
        for link in 0..self.cuts.len() {
            if !self.is_calm_between(link / self.node_count, link % self.node_count) {
                continue;
            }
            for connection in
                &mut self.connections[CONNECTIONS_PER_LINK * link..][..CONNECTIONS_PER_LINK]
            {
                connection.last_arrival_us = connection.last_arrival_us.min(at_us);
                if let Some(ping) = &mut connection.ping {
                    ping.read_us = ping.read_us.min(at_us);
                    ping.back_us = 0;
                }
            }
        }
    }

    // Messages.

    /// Draws the one-way delay of something other than a message, such as a connection attempt or a
    /// close.
    pub(crate) fn delay_us(&mut self, from: usize, to: usize) -> u64 {
        let quality = self.quality(from, to);
        let link = self.link(from, to);
        quality.base_us + self.rngs[link].u64(0..=quality.jitter_us)
    }

    /// Sends a ping, which arrives after the messages in transit on its connection. Pings are never
    /// lost.
    pub(crate) fn ping(&mut self, now_us: u64, from: usize, to: usize, purpose: Purpose) {
        let there_us = self.delay_us(from, to);
        let back_us = self.delay_us(to, from);
        let connection = self.connection(from, to, purpose);
        let read_us = connection.last_arrival_us.max(now_us + there_us);
        connection.ping = Some(Ping { read_us, back_us, answer: None });
    }

    /// Sends a message of `len` bytes.
    pub(crate) fn post(
        &mut self,
        now_us: u64,
        from: usize,
        to: usize,
        purpose: Purpose,
        len: u64,
    ) -> Posted {
        let quality = self.quality(from, to);
        let link = self.link(from, to);
        let Network { plan, connections, rngs, .. } = self;
        let is_shared = plan.shared_line;
        let shared_at_us = match quality.bytes_per_ms {
            Some(_) => connections[CONNECTIONS_PER_LINK * link..][..CONNECTIONS_PER_LINK]
                .iter()
                .map(|connection| connection.free_at_us)
                .max()
                .unwrap_or(0),
            None => 0,
        };
        let connection = &mut connections[CONNECTIONS_PER_LINK * link + purpose.number()];
        let rng = &mut rngs[link];
        if connection.up.is_none() {
            return Posted::NotConnected;
        }
        // Earlier chunks of a snapshot that are only on their way have left the server's buffer.
        let has_left = purpose == Purpose::Snapshot
            && connection.free_at_us <= now_us
            && connection.stalled.is_empty();
        let as_usize = |len: u64| usize::try_from(len).expect("it fits into memory");
        let queued_len = if has_left { 0 } else { as_usize(connection.queued_bytes) };
        let frame_len = as_usize(len);
        let len_max = as_usize(plan.queue_bytes_max);
        if !PeerLinks::has_capacity(purpose, queued_len, frame_len, len_max) {
            return Posted::QueueFull;
        }
        let mut sent_at_us = now_us;
        if let Some(bytes_per_ms) = quality.bytes_per_ms {
            let free_at_us = if is_shared { shared_at_us } else { connection.free_at_us };
            sent_at_us = now_us.max(free_at_us) + len * 1_000 / bytes_per_ms.max(1);
            connection.free_at_us = sent_at_us;
        }
        let is_lost = quality.loss_permille > 0 && rng.u32(0..1_000) < quality.loss_permille;
        let mut arrival_us = sent_at_us + quality.base_us + rng.u64(0..=quality.jitter_us);
        if plan.in_order {
            arrival_us = (arrival_us + if is_lost { RETRANSMIT_US } else { 0 })
                .max(connection.last_arrival_us);
            connection.last_arrival_us = arrival_us;
            connection.queued_bytes += len;
            return Posted::InTransit { delays: [Some(arrival_us - now_us), None], is_lost };
        }
        if is_lost {
            return Posted::InTransit { delays: [None, None], is_lost: true };
        }
        connection.queued_bytes += len;
        let mut delays = [Some(arrival_us - now_us), None];
        if quality.duplicate_permille > 0 && rng.u32(0..1_000) < quality.duplicate_permille {
            connection.queued_bytes += len;
            delays[1] =
                Some(sent_at_us - now_us + quality.base_us + rng.u64(0..=2 * quality.jitter_us));
        }
        Posted::InTransit { delays, is_lost: false }
    }

    /// Decides whether the receiver reads an arriving message. If the link is cut, an in-order
    /// connection keeps the message until the cut heals.
    pub(crate) fn arrived(&mut self, packet: &Packet, incarnation: u64) -> Arrived {
        let Packet { from, to, to_incarnation, purpose, number, is_replay, .. } = *packet;
        let is_open = self.is_open(from, to);
        let in_order = self.plan.in_order;
        let past_incarnations = self.plan.past_incarnations;
        let connection = self.connection(from, to, purpose);
        if in_order && !is_replay {
            if connection.accepted != Some(number) || to_incarnation != incarnation {
                return Arrived::TooLate;
            }
            if !is_open || !connection.stalled.is_empty() {
                connection.stalled.push_back(packet.clone());
                return Arrived::Cut;
            }
        }
        if connection.number == number && !is_replay {
            connection.queued_bytes =
                connection.queued_bytes.saturating_sub(packet.frame.len() as u64);
        }
        if !is_open {
            return Arrived::Cut;
        }
        // A process reads only from peers that have completed a handshake with it.
        if connection.accepted.is_none() || to_incarnation != incarnation && !past_incarnations {
            return Arrived::TooLate;
        }
        Arrived::Read
    }

    /// Returns the delay until the messages that waited for the end of a cut arrive, if there are
    /// any.
    pub(crate) fn resumes_in_us(&mut self, from: usize, to: usize) -> Option<u64> {
        let waits = Purpose::ALL
            .into_iter()
            .any(|purpose| !self.connection(from, to, purpose).stalled.is_empty());
        let link = self.link(from, to);
        (waits && self.is_open(from, to))
            .then(|| self.quality(from, to).base_us + self.rngs[link].u64(0..RETRANSMIT_US))
    }

    /// Removes and returns the messages that waited for the end of a cut, in order.
    pub(crate) fn take_stalled(&mut self, from: usize, to: usize) -> Vec<Packet> {
        if !self.is_open(from, to) {
            return Vec::new(); // cut again
        }
        Purpose::ALL
            .into_iter()
            .flat_map(|purpose| std::mem::take(&mut self.connection(from, to, purpose).stalled))
            .collect()
    }

    // Old messages.

    /// Keeps a copy of about one message in six, so that a `Fault::Replay` can deliver it again
    /// later.
    pub(crate) fn keep(&mut self, packet: &Packet) {
        if !self.keeps_old {
            return;
        }
        let link = self.link(packet.from, packet.to);
        // Only one in six, so that the kept messages are up to seconds old.
        if self.rngs[link].u32(0..6) == 0 {
            if self.old[link].len() == OLD_MAX {
                self.old[link].pop_front();
            }
            self.old[link].push_back(packet.clone());
        }
    }

    /// Returns up to `count` old messages of a link for a replay, chosen with the seed `pick`.
    pub(crate) fn pick_old(&self, from: usize, to: usize, pick: u64, count: u32) -> Vec<Packet> {
        let old = &self.old[self.link(from, to)];
        let mut rng = Rng::with_seed(pick);
        let pick = |_| old.get(rng.usize(0..old.len().max(1))).cloned();
        (0..count).filter_map(pick).map(|packet| Packet { is_replay: true, ..packet }).collect()
    }
}

/// Lists the links that are cut.
impl fmt::Display for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (number, (from, to)) in self.cut_links().enumerate() {
            write!(f, "{}n{} -> n{}", if number == 0 { "" } else { ", " }, from + 1, to + 1)?;
        }
        Ok(())
    }
}

/// The result of the arrival of a message.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Arrived {
    /// The receiver reads the message.
    Read,
    /// The link is cut: the message is lost, or kept until the end of the cut.
    Cut,
    /// The message is dropped, because its connection was closed before it arrived.
    TooLate,
}

/// Counters of the messages between all nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Traffic {
    /// The number of messages that are not replies.
    pub requests: u64,
    /// The bytes of all messages.
    pub bytes: u64,
}

/// Whether a message asks for something or answers another.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Direction {
    Request,
    Reply,
}
