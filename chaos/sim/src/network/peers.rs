//! Messages between nodes, from sending to arrival.

use raft::NodeId;
use wire::frame::FrameBuffer;

use crate::faults::effects::Effect;
use crate::machine::environment::Source;
use crate::machine::outgoing::Sent;
use crate::network::{Arrived, Packet, Posted};
use crate::report::trace::tell;
use crate::report::words::{ShowFrame, on_its_way};
use crate::world::World;
use crate::world::event::Event;

impl World {
    /// The machine of this member of the cluster of `node`; `None`: it was lost, and another member has its place.
    pub(crate) fn place_of(&self, node: usize, member: NodeId) -> Option<usize> {
        let is_former = self.hosts[node].is_former;
        self.hosts.iter().position(|host| host.identity.node == member && host.is_former == is_former)
    }

    /// Sends the messages of a turn.
    pub(crate) fn carry(&mut self, node: usize, part: Sent) {
        if part.is_empty() {
            return;
        }
        let (id, from_incarnation) = (self.hosts[node].identity.node, self.hosts[node].incarnation);
        for (term, commit) in part.leads {
            self.checker_of(node).hear_leader(id, term, commit);
        }
        for vote in part.votes {
            self.checker_of(node).hear(id, vote);
        }
        for sent in part.frames {
            let Some(to) = self.place_of(node, sent.to) else { continue };
            self.traffic.requests += u64::from(!sent.is_answer);
            self.traffic.bytes += sent.frame.len() as u64;
            let posted = self.network.post(self.now_us, node, to, sent.purpose, sent.frame.len() as u64);
            let (delays, is_lost) = match (posted, &self.conditions) {
                (Posted::NotConnected, _) => continue,
                (Posted::QueueFull, _) => {
                    self.report.effects[Effect::QueueFull] += 1;
                    if let Some(running) = &mut self.hosts[node].process {
                        running.messages_lost(sent.to, sent.purpose);
                    }
                    continue;
                }
                (Posted::InTransit(..), Some(conditions)) => (conditions.delays(sent.is_answer, &mut self.rng), false),
                (Posted::InTransit(delays, is_lost), None) => (delays, is_lost),
            };
            if sent.arrives_once && delays[1].is_some() {
                self.network.connection(node, to, sent.purpose).never_arrives(sent.frame.len() as u64);
            }
            let delays = if sent.arrives_once { [delays[0], None] } else { delays };
            if is_lost {
                self.report.effects[Effect::LostMessage] += 1;
                tell!(self, "n{} -> n{} lost: {}", node + 1, to + 1, on_its_way(&sent.frame));
            }
            self.report.effects[Effect::DuplicatedMessage] += u64::from(delays[1].is_some());
            let connection = self.network.connection(node, to, sent.purpose);
            if delays == [None, None] && self.conditions.is_some() {
                connection.never_arrives(sent.frame.len() as u64);
            }
            let (Some(to_incarnation), number) = (connection.up, connection.number) else { continue };
            let packet = Packet {
                from: node,
                from_incarnation,
                to,
                to_incarnation,
                purpose: sent.purpose,
                number,
                is_old: false,
                frame: sent.frame,
            };
            if !sent.arrives_once {
                self.network.keep(&packet);
            }
            if let [Some(delay_us), None] = delays {
                self.tell_progress(&packet, delay_us);
            }
            for delay_us in delays.into_iter().flatten() {
                self.after(delay_us, Event::Deliver { packet: packet.clone() });
            }
        }
        for (client, request_id, reply) in part.replies {
            self.check_reply(node, client, request_id, &reply);
            self.check_hostile(client, request_id, &reply);
            self.answer(client, request_id, &reply);
        }
    }

    /// A frame that is long for the bandwidth of its link arrives in parts, and both sides notice the progress.
    fn tell_progress(&mut self, packet: &Packet, delay_us: u64) {
        let Some(bytes_per_ms) = self.network.quality(packet.from, packet.to).bytes_per_ms else { return };
        let (carried_us, every_us) = (packet.frame.len() as u64 * 1_000 / bytes_per_ms.max(1), self.plan.ticks.heartbeat_us());
        for part in 1..=carried_us.min(delay_us) / every_us {
            self.after(delay_us - part * every_us, Event::Progress { packet: packet.clone() });
        }
    }

    /// Part of a frame has arrived.
    pub(crate) fn progress(&mut self, packet: &Packet) {
        let Packet { from, from_incarnation, to, to_incarnation, purpose, number, .. } = *packet;
        let is_alive =
            |world: &World, node: usize, incarnation| world.hosts[node].incarnation == incarnation && world.hosts[node].process.is_some();
        let is_read = self.network.connection(from, to, purpose).accepted == Some(number) && self.network.is_open_both_ways(from, to);
        if !is_read
            || !is_alive(self, from, from_incarnation)
            || !is_alive(self, to, to_incarnation)
            || self.is_paused(from)
            || self.is_paused(to)
        {
            return;
        }
        let now = self.hosts[from].clock.instant(self.now_us);
        self.network.peer_links(from, to).progress(now);
        for (node, peer) in [(to, from), (from, to)] {
            let peer = self.hosts[peer].identity.node;
            self.pass_input(node, Source::Peer, |node| node.peer_progress(peer, purpose));
        }
    }

    pub(crate) fn deliver(&mut self, packet: Packet) {
        let (from, to) = (packet.from, packet.to);
        if self.is_paused(to) {
            return self.hosts[to].inbox.push(Event::Deliver { packet });
        }
        let incarnation = self.hosts[to].incarnation;
        let arrived = match self.network.arrived(&packet, incarnation) {
            // The sender's disk was wiped or lost since: its promises do not count any more, and its hello would be refused.
            Arrived::Read if packet.from_incarnation < self.hosts[from].first_incarnation_on_disk => Arrived::TooLate,
            // It was sent to the member that had the place of this one before.
            Arrived::Read if packet.to_incarnation < self.hosts[to].first_incarnation_on_disk => Arrived::TooLate,
            arrived => arrived,
        };
        match arrived {
            Arrived::Cut => self.report.effects[Effect::BlockedMessage] += 1,
            Arrived::TooLate => self.report.effects[Effect::LateMessage] += 1,
            Arrived::Read => {
                self.report.effects[Effect::ReplayedMessage] += u64::from(packet.is_old);
                self.trace.bytes(&packet.frame);
                self.read_frame(from, to, &packet.frame);
            }
        }
    }

    fn read_frame(&mut self, from: usize, to: usize, frame: &[u8]) {
        let mut received = std::mem::replace(&mut self.received, FrameBuffer::new(0));
        received.push(frame);
        let frame = received.next().expect("a good frame").expect("a whole frame");
        let frame = wire::peer::decode_peer(frame).expect("what a node sent");
        if !(self.loses)(from, to, &frame) {
            tell!(self, "n{} -> n{} {}", from + 1, to + 1, ShowFrame(&frame));
            let from = self.hosts[from].identity.node;
            let now_us = self.hosts[to].clock.micros(self.now_us);
            self.pass_input(to, Source::Peer, |node| node.peer_frame(from, frame, now_us).expect("what honest nodes send is taken"));
        }
        self.received = received;
    }

    /// Cuts have ended: schedules the arrival of the messages that waited.
    pub(crate) fn cuts_healed(&mut self) {
        let node_count = self.hosts.len();
        for (from, to) in (0..node_count).flat_map(|from| (0..node_count).map(move |to| (from, to))) {
            if let Some(delay_us) = self.network.resumes_in_us(from, to) {
                self.after(delay_us, Event::Resume { from, to });
            }
        }
    }

    /// The messages that waited for the end of a cut arrive, in order.
    pub(crate) fn resume_link(&mut self, from: usize, to: usize) {
        for packet in self.network.take_stalled(from, to) {
            self.deliver(packet);
        }
    }
}
