//! Connections from clerks to nodes. Bytes arrive in order, in pieces and late; when a connection
//! breaks, data in transit may be lost. The node's end does only what the server does: it decodes
//! frames into requests, and encodes replies.

use std::collections::VecDeque;

use clerk::Reason;
use clerk::internal::ConnectionId;
use node::ClientId;
use wire::client::Reply;
use wire::frame::FrameBuffer;
use wire::hello::Hello;
use wire::limits::{FRAME_BODY_LEN_MAX, WELCOME_BODY_LEN_MAX};

use crate::checks::outcomes;
use crate::clients::clerks;
use crate::clients::hostile::{OTHERS, credentials};
use crate::cluster::SCRIPT_CLIENT;
use crate::machine::environment::Source;
use crate::machine::process;
use crate::network::Direction;
use crate::network::addresses::Address;
use crate::report::playback;
use crate::report::trace::record;
use crate::report::words::{ShowReply, ShowRequest};
use crate::world::World;
use crate::world::event::{Death, Event, Wire};

/// The value of [`Connection::incarnation`] until the node accepts the connection.
const NOT_ACCEPTED: u64 = 0;
/// The value of [`Connection::incarnation`] after the connection was reset.
const RESET: u64 = u64::MAX;

/// The open client connections, numbered from 1.
#[derive(Default)]
pub(crate) struct Connections(Vec<Option<Box<Connection>>>);

pub(crate) struct Connection {
    pub(crate) clerk: u64,
    pub(crate) id: ConnectionId,
    /// The machine that had the address when the clerk dialled.
    pub(crate) node: usize,
    pub(crate) address: Address,
    /// The incarnation of the node that accepted the connection, or [`NOT_ACCEPTED`] or [`RESET`].
    pub(crate) incarnation: u64,
    pub(crate) up: Pipe,
    pub(crate) down: Pipe,
    /// Whether the clerk has closed the connection or was lost. Data that it sent before may still
    /// arrive.
    pub(crate) is_closed_by_clerk: bool,
    /// Bytes that the node has received and not decoded yet, while its end is open.
    pub(crate) input: Option<Input>,
    /// The reason for which the connection was closed, or an empty string if it was refused.
    pub(crate) close_reason: &'static str,
}

impl Connections {
    pub(crate) fn add(&mut self, connection: Connection) -> u64 {
        self.0.push(Some(Box::new(connection)));
        self.0.len() as u64
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Connection> {
        self.0.get(place(number))?.as_deref()
    }

    pub(crate) fn get_mut(&mut self, number: u64) -> Option<&mut Connection> {
        self.0.get_mut(place(number))?.as_deref_mut()
    }

    pub(crate) fn remove(&mut self, number: u64) -> Option<Box<Connection>> {
        self.0.get_mut(place(number))?.take()
    }

    pub(crate) fn input(&mut self, number: u64) -> Option<&mut Input> {
        self.get_mut(number)?.input.as_mut()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (u64, &Connection)> {
        (1..)
            .zip(&self.0)
            .filter_map(|(number, open)| open.as_deref().map(|connection| (number, connection)))
    }
}

fn place(number: u64) -> usize {
    usize::try_from(number.wrapping_sub(1)).unwrap_or(usize::MAX)
}

pub(crate) struct Input {
    pub(crate) buffer: FrameBuffer,
    pub(crate) is_greeted: bool,
}

impl Default for Input {
    fn default() -> Input {
        Input { buffer: FrameBuffer::new(WELCOME_BODY_LEN_MAX), is_greeted: false }
    }
}

/// The data in transit in one direction of a connection.
#[derive(Default)]
pub(crate) struct Pipe {
    /// Pieces of data with their arrival times, in order.
    pub(crate) pieces: VecDeque<(u64, Vec<u8>)>,
    /// Whether the arrival of the first piece is scheduled as an event.
    pub(crate) is_flowing: bool,
}

impl Pipe {
    /// Queues bytes that arrive at `at_us` at the earliest. Returns the time for which the caller
    /// must schedule an event, or `None` if one is scheduled already.
    pub(crate) fn push(&mut self, bytes: Vec<u8>, at_us: u64) -> Option<u64> {
        let at_us = self.pieces.back().map_or(at_us, |(last_us, _)| at_us.max(*last_us));
        self.pieces.push_back((at_us, bytes));
        (!std::mem::replace(&mut self.is_flowing, true)).then_some(at_us)
    }
}

/// The delay before a connection request is repeated to a machine that does not answer.
const CONNECT_RETRY_US: u64 = 100_000;

/// Draws a delay between a clerk and a node, microseconds.
fn wire_delay_us(world: &mut World) -> u64 {
    let workload = &world.plan.workload;
    let rng = &mut world.clerks.rng;
    if let Some(conditions) = &world.conditions {
        return rng.u64(conditions.one_way_us.clone());
    }
    if world.calm {
        return rng.u64(50..1_000);
    }
    if rng.f64() < workload.stall {
        rng.u64(20_000..1_500_000)
    } else {
        rng.u64(50..=workload.delay_us_max.max(51))
    }
}

pub(crate) fn dial(world: &mut World, clerk: u64, id: ConnectionId, address: &str) -> u64 {
    let address = Address::parse(address);
    let node = world.addresses.machine(address);
    let up = Pipe::default();
    let down = Pipe::default();
    let connection = Connection {
        clerk,
        id,
        node,
        address,
        incarnation: NOT_ACCEPTED,
        up,
        down,
        is_closed_by_clerk: false,
        input: None,
        close_reason: "",
    };
    let number = world.clerks.connections.add(connection);
    let delay_us = wire_delay_us(world);
    world.after(delay_us, Event::Wire(Wire::ConnectRequest(number)));
    number
}

/// Draws the delay of a request or a reply. Returns `None` if the network conditions of a script
/// have lost it. The connection is then reset, so that the client notices at once, as in the Raft
/// course labs.
fn client_delay_us(world: &mut World, number: u64, direction: Direction) -> Option<u64> {
    let Some(conditions) = &world.conditions else { return Some(wire_delay_us(world)) };
    let delay_us = conditions.client_delay_us(direction, &mut world.clerks.rng);
    if delay_us.is_none() {
        end_connection(world, number, "reset on its way");
    }
    delay_us
}

/// Sends bytes from a clerk to a node.
pub(crate) fn send_up(world: &mut World, number: u64, bytes: Vec<u8>) {
    let Some(delay_us) = client_delay_us(world, number, Direction::Request) else { return };
    let at_us = world.now_us + delay_us;
    let Some(connection) = world.clerks.connections.get_mut(number) else { return };
    if let Some(at_us) = connection.up.push(bytes, at_us) {
        world.after(at_us - world.now_us, Event::Wire(Wire::Up(number)));
    }
}

/// Sends a reply of a node, if the connection still exists.
pub(crate) fn answer(world: &mut World, client: ClientId, request_id: u64, reply: &Reply) {
    if client == SCRIPT_CLIENT {
        world.clerks.script_replies.insert(request_id, reply.clone());
        return;
    }
    let Some(connection) = world.clerks.connections.get(client.0) else { return };
    let node = connection.node;
    let clerk = connection.clerk;
    record!(world, "n{} -> c{clerk} {}", node + 1, ShowReply(reply));
    playback::reply(world, node, clerk, reply);
    let mut bytes = Vec::new();
    wire::encode_reply(request_id, reply, &mut bytes);
    send_down(world, client.0, bytes);
}

fn send_down(world: &mut World, number: u64, bytes: Vec<u8>) {
    let Some(delay_us) = client_delay_us(world, number, Direction::Reply) else { return };
    let at_us = world.now_us + delay_us;
    let Some(connection) = world.clerks.connections.get_mut(number) else { return };
    if connection.is_closed_by_clerk {
        return;
    }
    if let Some(at_us) = connection.down.push(bytes, at_us) {
        world.after(at_us - world.now_us, Event::Wire(Wire::Down(number)));
    }
}

pub(crate) fn handle_wire(world: &mut World, event: Wire) {
    let (Wire::ConnectRequest(number)
    | Wire::Connected(number)
    | Wire::Up(number)
    | Wire::Down(number)
    | Wire::Closed(number)) = event;
    let Some(connection) = world.clerks.connections.get(number) else { return };
    let clerk = connection.clerk;
    let node = connection.node;
    let is_cut =
        !world.calm && (world.clerks.is_cut(clerk, node) || is_hidden_leader(world, clerk, node));
    // While a majority must serve, clerks reach only its nodes.
    if is_cut || !world.core.contains(&node) {
        // Neither side notices the loss: the event is repeated later.
        let delay_us = world.clerks.rng.u64(20_000..200_000);
        return world.after(delay_us, Event::Wire(event));
    }
    match event {
        Wire::ConnectRequest(_) => connect_requested(world, number),
        Wire::Connected(_) => tell_connected(world, number),
        Wire::Up(_) => flow_up(world, number),
        Wire::Down(_) => flow_down(world, number),
        Wire::Closed(_) => tell_closed(world, number),
    }
}

/// Returns whether `node` is a leader that this clerk must not reach, so that followers have to
/// forward its writes. In runs with client faults that applies to every fourth clerk.
fn is_hidden_leader(world: &World, clerk: u64, node: usize) -> bool {
    let leads = world.hosts[node].process.as_ref().is_some_and(|node| node.raft().is_leader());
    let workload = &world.plan.workload;
    leads
        && (workload.reaches_only_followers
            || clerk.is_multiple_of(4) && workload.fault_every_us.is_some())
        && world.clerks.workload_clerks.contains(&clerk)
}

fn connect_requested(world: &mut World, number: u64) {
    let refusal = if world.calm { 0.0 } else { world.plan.workload.refusal };
    let is_refused = world.clerks.rng.f64() < refusal;
    let delay_us = wire_delay_us(world);
    let Some(connection) = world.clerks.connections.get_mut(number) else { return };
    let host = &world.hosts[connection.node];
    if host.has_no_power {
        // The machine does not answer: the connection request is repeated.
        return world.after(delay_us + CONNECT_RETRY_US, Event::Wire(Wire::ConnectRequest(number)));
    }
    // The kernel accepts for a process that is paused.
    if host.process.is_none() || host.is_former || host.address != connection.address || is_refused
    {
        connection.close_reason = "";
        return world.after(delay_us, Event::Wire(Wire::Closed(number)));
    }
    connection.incarnation = host.incarnation;
    connection.input = Some(Input::default());
    world.after(delay_us, Event::Wire(Wire::Connected(number)));
}

fn tell_connected(world: &mut World, number: u64) {
    let Some(connection) = world.clerks.connections.get(number) else { return };
    let clerk = connection.clerk;
    let id = connection.id;
    clerks::pass_event(world, clerk, |core, now_us| core.connected(now_us, id));
}

fn flow_up(world: &mut World, number: u64) {
    let connection = world.clerks.connections.get_mut(number).expect("it was looked up");
    let clerk = connection.clerk;
    let node = connection.node;
    let incarnation = connection.incarnation;
    let host = &world.hosts[node];
    if host.paused_until_us > world.now_us {
        return world.hosts[node].inbox.push(Event::Wire(Wire::Up(number)));
    }
    if host.process.is_none() || host.incarnation != incarnation {
        return; // the clerk will be told
    }
    if connection.up.pieces.is_empty() {
        connection.up.is_flowing = false;
        return leave_if_empty(world, number);
    }
    let mut bytes = take_piece(&mut connection.up, &mut world.clerks.rng, world.calm);
    // One read returns everything that has arrived while the node was away.
    while let Some((_, more)) =
        connection.up.pieces.pop_front_if(|(at_us, _)| *at_us < world.now_us)
    {
        bytes.extend(more);
    }
    flow_on(world, number, |connection| &mut connection.up, Wire::Up(number));
    if let Some(input) = world.clerks.connections.input(number) {
        let mut taken = std::mem::take(input);
        world.trace.hash_frame(&bytes);
        read(world, number, clerk, node, &mut taken, &bytes);
        // The input may have ended the process, and with it the connection.
        if let Some(input) = world.clerks.connections.input(number) {
            *input = taken;
        }
    }
    leave_if_empty(world, number);
}

fn flow_down(world: &mut World, number: u64) {
    let connection = world.clerks.connections.get_mut(number).expect("it was looked up");
    let clerk = connection.clerk;
    let id = connection.id;
    let node = connection.node;
    if connection.down.pieces.is_empty() {
        connection.down.is_flowing = false;
        return; // lost with the connection
    }
    let bytes = take_piece(&mut connection.down, &mut world.clerks.rng, world.calm);
    flow_on(world, number, |connection| &mut connection.down, Wire::Down(number));
    world.trace.hash_frame(&bytes);
    world.clerks.hears(clerk, node);
    clerks::pass_event(world, clerk, |core, now_us| core.received(now_us, id, &bytes));
}

/// Schedules `event` for the arrival of the next piece of data in one direction of a client
/// connection, or marks that direction as idle if nothing is in transit.
fn flow_on(
    world: &mut World,
    number: u64,
    pipe: impl Fn(&mut Connection) -> &mut Pipe,
    event: Wire,
) {
    let Some(connection) = world.clerks.connections.get_mut(number) else { return };
    let pipe = pipe(connection);
    match pipe.pieces.front().map(|(at_us, _)| *at_us) {
        Some(at_us) => world.after(at_us.saturating_sub(world.now_us), Event::Wire(event)),
        None => pipe.is_flowing = false,
    }
}

/// Passes a clerk's bytes to a node, which decodes them into a greeting and requests.
fn read(world: &mut World, number: u64, clerk: u64, node: usize, input: &mut Input, bytes: &[u8]) {
    input.buffer.push(bytes);
    while let Some(frame) = input.buffer.next().expect("what a clerk sends are frames") {
        if input.is_greeted {
            let (request_id, request) =
                wire::decode_request(frame).expect("what a clerk asks is known");
            record!(world, "c{clerk} -> n{} {}", node + 1, ShowRequest(&request));
            playback::request(world, clerk, node, &request);
            outcomes::note_request(world, &request);
            let id = world.hosts[node].identity.node;
            world.checker.note_request(id, ClientId(number), request_id, &request);
            let now_us = world.hosts[node].clock.micros(world.now_us);
            process::pass_input(world, node, Source::Client, |node| {
                node.request(ClientId(number), request_id, request, now_us)
            });
            continue;
        }
        let Ok(Hello::Client { cluster_id, .. }) = wire::decode_hello(frame) else {
            panic!("a clerk greets as one")
        };
        let Some(running) = &mut world.hosts[node].process else { return };
        let welcome = running
            .client_greeted(ClientId(number), cluster_id, credentials(OTHERS))
            .expect("there is only one cluster here");
        let mut answer = Vec::new();
        wire::encode_welcome(&welcome, &mut answer);
        send_down(world, number, answer);
        input.is_greeted = true;
        input.buffer.set_body_len_max(FRAME_BODY_LEN_MAX);
    }
}

/// Resets the client connections of a process that has ended. Data in transit may be lost.
pub(crate) fn reset_connections_of(world: &mut World, node: usize) {
    let incarnation = world.hosts[node].incarnation;
    let theirs = |(_, connection): &(u64, &Connection)| {
        connection.node == node && connection.incarnation == incarnation
    };
    let numbers: Vec<u64> =
        world.clerks.connections.iter().filter(theirs).map(|(number, _)| number).collect();
    for number in numbers {
        end_connection(world, number, "reset by the node's machine");
    }
}

/// Resets a connection of this clerk; both ends notice.
pub(crate) fn break_connection_of_clerk(world: &mut World, clerk: u64) {
    let numbers: Vec<u64> = world.clerks.connections_of(clerk);
    if numbers.is_empty() {
        return;
    }
    let number = numbers[world.clerks.rng.usize(0..numbers.len())];
    let Some(connection) = world.clerks.connections.get(number) else { return };
    let node = connection.node;
    let incarnation = connection.incarnation;
    if incarnation != NOT_ACCEPTED
        && world.hosts[node].incarnation == incarnation
        && !process::is_paused(world, node)
    {
        process::with_node(world, node, Source::Client, |node| node.client_gone(ClientId(number)));
    }
    end_connection(world, number, "reset on its way");
}

fn end_connection(world: &mut World, number: u64, why: &'static str) {
    let delay_us = wire_delay_us(world);
    let is_lost = world.clerks.rng.bool();
    let connections = &mut world.clerks.connections;
    let Some(connection) = connections.get_mut(number) else { return };
    connection.input = None;
    if connection.is_closed_by_clerk {
        connections.remove(number);
        return;
    }
    connection.incarnation = RESET;
    connection.close_reason = why;
    connection.up.pieces.clear();
    if is_lost {
        connection.down.pieces.clear();
    }
    let last_us = connection.down.pieces.back().map_or(0, |(at_us, _)| *at_us);
    let delay_us = last_us.saturating_sub(world.now_us) + delay_us;
    world.after(delay_us, Event::Wire(Wire::Closed(number)));
}

fn tell_closed(world: &mut World, number: u64) {
    let Some(connection) = world.clerks.connections.remove(number) else { return };
    let reason = match connection.close_reason {
        "" => Reason::Connect { message: "refused".into() },
        why => Reason::Closed { message: why.into() },
    };
    world.clerks.forget(connection.clerk, connection.id);
    clerks::pass_event(world, connection.clerk, |core, now_us| {
        core.closed(now_us, connection.id, reason)
    });
}

/// Closes the clerk's end of a connection. Data that it sent before still arrives, unless its
/// machine has failed too.
pub(crate) fn leave_connection(world: &mut World, number: u64, death: Death) {
    let Some(connection) = world.clerks.connections.get_mut(number) else { return };
    connection.is_closed_by_clerk = true;
    connection.down.pieces.clear();
    if death == Death::Power
        || connection.incarnation == NOT_ACCEPTED
        || connection.incarnation == RESET
    {
        connection.up.pieces.clear();
    }
    leave_if_empty(world, number);
}

/// Removes a connection that its client has closed and tells the node, but only once all of the
/// client's data has arrived.
fn leave_if_empty(world: &mut World, number: u64) {
    let Some(connection) = world.clerks.connections.get(number) else { return };
    if !connection.is_closed_by_clerk || !connection.up.pieces.is_empty() {
        return;
    }
    let node = connection.node;
    let incarnation = connection.incarnation;
    if world.hosts[node].incarnation == incarnation && process::is_paused(world, node) {
        return world.hosts[node].inbox.push(Event::Wire(Wire::Up(number)));
    }
    world.clerks.connections.remove(number);
    if world.hosts[node].incarnation == incarnation {
        process::pass_input(world, node, Source::Client, |node| node.client_gone(ClientId(number)));
    }
}

/// Removes and returns the next piece of data in transit. Unless `calm` is set, it sometimes
/// returns only the beginning, and leaves the rest to arrive later.
fn take_piece(pipe: &mut Pipe, rng: &mut fastrand::Rng, calm: bool) -> Vec<u8> {
    let (at_us, mut bytes) = pipe.pieces.pop_front().expect("a piece is due");
    if !calm && bytes.len() > 1 && rng.u32(0..8) == 0 {
        let rest = bytes.split_off(rng.usize(1..bytes.len()));
        pipe.pieces.push_front((at_us + rng.u64(0..5_000), rest));
    }
    bytes
}
