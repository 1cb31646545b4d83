//! Messages between nodes, from sending to arrival.

use raft::NodeId;
use wire::frame::FrameBuffer;

use crate::checks::promises;
use crate::clients::{connections, hostile};
use crate::faults::effects::Effect;
use crate::faults::lost_majority;
use crate::machine::environment::Source;
use crate::machine::outgoing::Sent;
use crate::machine::process;
use crate::network::{Arrived, Direction, Packet, Posted};
use crate::plan::network::LinkQuality;
use crate::report::playback::{self, Delivery};
use crate::report::trace::record;
use crate::report::words::{ShowFrame, decoded};
use crate::world::World;
use crate::world::event::Event;

/// Returns the index of the machine that runs `member` in the cluster of `node`, or `None` if
/// another member has replaced it.
pub(crate) fn place_of(world: &World, node: usize, member: NodeId) -> Option<usize> {
    let is_former = world.hosts[node].is_former;
    world.hosts.iter().position(|host| host.identity.node == member && host.is_former == is_former)
}

/// Sends the messages that a node has produced in one iteration of its event loop.
pub(crate) fn send_all(world: &mut World, node: usize, part: Sent) {
    if part.is_empty() {
        return;
    }
    let id = world.hosts[node].identity.node;
    let from_incarnation = world.hosts[node].incarnation;
    for (term, commit) in part.leads {
        lost_majority::checker_of(world, node).check_leader(id, term, commit);
    }
    for vote in part.votes {
        lost_majority::checker_of(world, node).check_vote(id, vote);
    }
    for sent in part.frames {
        let Some(to) = place_of(world, node, sent.to) else { continue };
        world.traffic.requests += u64::from(sent.direction == Direction::Request);
        world.traffic.bytes += sent.frame.len() as u64;
        let posted =
            world.network.post(world.now_us, node, to, sent.purpose, sent.frame.len() as u64);
        let (delays, is_lost) = match (posted, &world.conditions) {
            (Posted::NotConnected, _) => continue,
            (Posted::QueueFull, _) => {
                world.report.effects[Effect::QueueFull] += 1;
                if let Some(running) = &mut world.hosts[node].process {
                    running.messages_lost(sent.to, sent.purpose);
                }
                continue;
            }
            (Posted::InTransit { .. }, Some(conditions)) => {
                let base_us = world.network.quality(node, to).base_us;
                let extra_us = base_us.saturating_sub(LinkQuality::GOOD.base_us);
                let delays = conditions.delays(sent.direction, &mut world.rng);
                (delays.map(|delay_us| Some(delay_us? + extra_us)), false)
            }
            (Posted::InTransit { delays, is_lost }, None) => (delays, is_lost),
        };
        let [original, mut duplicate] = delays;
        if sent.arrives_once && duplicate.take().is_some() {
            world.network.connection(node, to, sent.purpose).never_arrives(sent.frame.len() as u64);
        }
        let delays = [original, duplicate];
        if is_lost {
            world.report.effects[Effect::LostMessage] += 1;
            let text = || decoded(&sent.frame, |frame| ShowFrame(frame).to_string());
            record!(world, "n{} -> n{} lost: {}", node + 1, to + 1, text());
        }
        world.report.effects[Effect::DuplicatedMessage] += u64::from(duplicate.is_some());
        let connection = world.network.connection(node, to, sent.purpose);
        if delays == [None, None] && world.conditions.is_some() {
            connection.never_arrives(sent.frame.len() as u64);
        }
        let Some(to_incarnation) = connection.up else { continue };
        let number = connection.number;
        let packet = Packet {
            from: node,
            from_incarnation,
            to,
            to_incarnation,
            purpose: sent.purpose,
            number,
            is_replay: false,
            sent_us: world.now_us,
            frame: sent.frame,
        };
        if is_lost {
            playback::packet(world, &packet, Delivery::Lost);
        }
        if !sent.arrives_once {
            world.network.keep(&packet);
        }
        if let [Some(delay_us), None] = delays {
            tell_progress(world, &packet, delay_us);
        }
        for delay_us in delays.into_iter().flatten() {
            world.after(delay_us, Event::Deliver { packet: packet.clone() });
        }
    }
    for (client, request_id, reply) in part.replies {
        promises::check_reply(world, node, client, request_id, &reply);
        hostile::check_hostile(world, client, request_id, &reply);
        connections::answer(world, client, request_id, &reply);
    }
}

/// Schedules the partial arrivals of a frame that is longer than one read, or long for the
/// bandwidth of its link.
fn tell_progress(world: &mut World, packet: &Packet, delay_us: u64) {
    let len = packet.frame.len() as u64;
    if world.plan.network.part_len < len {
        world.after(delay_us.saturating_sub(1), Event::Progress { packet: packet.clone() });
    }
    let Some(bytes_per_ms) = world.network.quality(packet.from, packet.to).bytes_per_ms else {
        return;
    };
    let carried_us = len * 1_000 / bytes_per_ms.max(1);
    let every_us = world.plan.ticks.heartbeat_us();
    for part in 1..=carried_us.min(delay_us) / every_us {
        world.after(delay_us - part * every_us, Event::Progress { packet: packet.clone() });
    }
}

/// Handles the arrival of part of a frame. As in the server, its receiver acknowledges the
/// progress, once per heartbeat interval.
pub(crate) fn progress(world: &mut World, packet: Packet) {
    let Packet { from, to, purpose, number, .. } = packet;
    if process::is_paused(world, to) {
        return world.hosts[to].inbox.push(Event::Progress { packet });
    }
    let is_open = world.network.is_open(from, to);
    let connection = world.network.connection(from, to, purpose);
    if !is_open || connection.accepted != Some(number) || world.now_us < connection.next_receipt_us
    {
        return;
    }
    connection.next_receipt_us = world.now_us + world.plan.ticks.heartbeat_us();
    let delay_us = world.network.delay_us(to, from);
    world.after(delay_us, Event::Receipt { packet });
    let peer = world.hosts[from].identity.node;
    process::pass_input(world, to, Source::Peer, |node| node.part_arrived(peer, purpose));
}

/// Tells the sender of a long frame that the receiver has acknowledged a part of it.
pub(crate) fn receipt(world: &mut World, packet: Packet) {
    let Packet { from, to, purpose, number, .. } = packet;
    if process::is_paused(world, from) {
        return world.hosts[from].inbox.push(Event::Receipt { packet });
    }
    if !world.network.is_open(to, from)
        || world.network.connection(from, to, purpose).number != number
    {
        return;
    }
    world.report.receipts += 1;
    let now = world.hosts[from].clock.instant(world.now_us);
    world.network.peer_links(from, to).progress(now);
    let peer = world.hosts[to].identity.node;
    process::pass_input(world, from, Source::Peer, |node| node.part_delivered(peer, purpose));
}

pub(crate) fn deliver(world: &mut World, packet: Packet) {
    let from = packet.from;
    let to = packet.to;
    if process::is_paused(world, to) {
        return world.hosts[to].inbox.push(Event::Deliver { packet });
    }
    let incarnation = world.hosts[to].incarnation;
    let arrived = match world.network.arrived(&packet, incarnation) {
        // The sender's disk was wiped or lost since: its promises do not count any more, and its
        // hello would be refused.
        Arrived::Read if packet.from_incarnation < world.hosts[from].first_incarnation_on_disk => {
            Arrived::TooLate
        }
        // It was sent to the member that had the place of this one before.
        Arrived::Read if packet.to_incarnation < world.hosts[to].first_incarnation_on_disk => {
            Arrived::TooLate
        }
        arrived => arrived,
    };
    match arrived {
        Arrived::Cut => world.report.effects[Effect::BlockedMessage] += 1,
        Arrived::TooLate => world.report.effects[Effect::LateMessage] += 1,
        Arrived::Read => {
            world.report.effects[Effect::ReplayedMessage] += u64::from(packet.is_replay);
            world.trace.hash_frame(&packet.frame);
            return read_frame(world, &packet);
        }
    }
    playback::packet(world, &packet, Delivery::Lost);
}

fn read_frame(world: &mut World, packet: &Packet) {
    let Packet { from, to, .. } = *packet;
    let mut received = std::mem::replace(&mut world.received, FrameBuffer::new(0));
    received.push(&packet.frame);
    let frame = received.next().expect("a good frame").expect("a whole frame");
    let frame = wire::peer::decode_peer(frame).expect("what a node sent");
    let is_lost = (world.loses)(from, to, &frame);
    playback::packet(world, packet, if is_lost { Delivery::Lost } else { Delivery::Arrived });
    if !is_lost {
        record!(world, "n{} -> n{} {}", from + 1, to + 1, ShowFrame(&frame));
        let from = world.hosts[from].identity.node;
        let now_us = world.hosts[to].clock.micros(world.now_us);
        process::pass_input(world, to, Source::Peer, |node| {
            node.peer_frame(from, frame, now_us).expect("what honest nodes send is taken")
        });
    }
    world.received = received;
}

/// Schedules the arrival of the messages that were held back by cuts that have now healed.
pub(crate) fn cuts_healed(world: &mut World) {
    let node_count = world.hosts.len();
    for (from, to) in (0..node_count).flat_map(|from| (0..node_count).map(move |to| (from, to))) {
        if let Some(delay_us) = world.network.resumes_in_us(from, to) {
            world.after(delay_us, Event::Resume { from, to });
        }
    }
}

/// Delivers the messages that were held back by a cut, in order.
pub(crate) fn resume_link(world: &mut World, from: usize, to: usize) {
    for packet in world.network.take_stalled(from, to) {
        deliver(world, Packet { sent_us: world.now_us, ..packet });
    }
}
