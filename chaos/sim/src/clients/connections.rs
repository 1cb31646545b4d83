//! Connections from clerks to nodes. Bytes arrive in order, in pieces and late; when a connection breaks, data in transit may be lost. The
//! node's end does only what the server does: it decodes frames into requests, and encodes replies.

use std::collections::VecDeque;

use clerk::Reason;
use clerk::core::ConnectionId;
use node::ClientId;
use wire::client::Reply;
use wire::frame::FrameBuffer;
use wire::hello::Hello;
use wire::limits::{FRAME_BODY_LEN_MAX, WELCOME_BODY_LEN_MAX};

use crate::clients::hostile::{OTHERS, credentials};
use crate::cluster::NOBODY;
use crate::machine::environment::Source;
use crate::network::addresses::Address;
use crate::report::trace::tell;
use crate::report::words::{ShowReply, ShowRequest};
use crate::world::World;
use crate::world::event::{Event, Wire};

/// The open connections, by number, from 1.
#[derive(Default)]
pub(crate) struct Connections(Vec<Option<Box<Connection>>>);

pub(crate) struct Connection {
    pub(crate) clerk: u64,
    pub(crate) id: ConnectionId,
    /// The machine that had the address when the clerk dialled.
    pub(crate) node: usize,
    pub(crate) address: Address,
    /// The incarnation of the node that has accepted it; 0: not accepted yet.
    pub(crate) incarnation: u64,
    pub(crate) up: Pipe,
    pub(crate) down: Pipe,
    /// The clerk has closed it, or was lost; data that it sent before may still arrive.
    pub(crate) is_left: bool,
    /// Bytes that the node has received and not decoded yet, while its end is open.
    pub(crate) input: Option<Input>,
    pub(crate) why_over: &'static str,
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
        (1..).zip(&self.0).filter_map(|(number, open)| open.as_deref().map(|connection| (number, connection)))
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

/// One direction.
#[derive(Default)]
pub(crate) struct Pipe {
    /// Pieces of data with their arrival times, in order.
    pub(crate) pieces: VecDeque<(u64, Vec<u8>)>,
    /// An event is scheduled for the first piece.
    pub(crate) is_flowing: bool,
}

impl Pipe {
    /// Returns the time for which an event must be scheduled; `None`: one is scheduled already.
    pub(crate) fn push(&mut self, bytes: Vec<u8>, at_us: u64) -> Option<u64> {
        let at_us = self.pieces.back().map_or(at_us, |(last_us, _)| at_us.max(*last_us));
        self.pieces.push_back((at_us, bytes));
        (!std::mem::replace(&mut self.is_flowing, true)).then_some(at_us)
    }
}

/// The delay before a connection request is repeated to a machine that does not answer.
const CONNECT_RETRY_US: u64 = 100_000;

impl World {
    /// Draws a delay between a clerk and a node, microseconds.
    fn wire_delay_us(&mut self) -> u64 {
        let workload = &self.plan.workload;
        let rng = &mut self.clerks.rng;
        if let Some(conditions) = &self.conditions {
            return rng.u64(conditions.way_us.clone());
        }
        if self.calm {
            return rng.u64(50..1_000);
        }
        if rng.f64() < workload.stall { rng.u64(20_000..1_500_000) } else { rng.u64(50..=workload.delay_us_max.max(51)) }
    }

    pub(crate) fn dial(&mut self, clerk: u64, id: ConnectionId, address: &str) -> u64 {
        let address = Address::parse(address);
        let node = self.addresses.machine(address);
        let (up, down) = (Pipe::default(), Pipe::default());
        let connection = Connection { clerk, id, node, address, incarnation: 0, up, down, is_left: false, input: None, why_over: "" };
        let number = self.clerks.connections.add(connection);
        let delay_us = self.wire_delay_us();
        self.after(delay_us, Event::Wire(Wire::ConnectRequest(number)));
        number
    }

    /// Draws the delay of a request or a reply. `None`: the network conditions of a script have lost it. The connection ends too, so that the
    /// caller notices at once, as in the labs.
    fn call_delay_us(&mut self, number: u64, is_answer: bool) -> Option<u64> {
        let Some(conditions) = &self.conditions else { return Some(self.wire_delay_us()) };
        let delay_us = conditions.call_delay_us(is_answer, &mut self.clerks.rng);
        if delay_us.is_none() {
            self.end_connection(number, "reset on its way");
        }
        delay_us
    }

    /// Sends bytes from a clerk to a node.
    pub(crate) fn send_up(&mut self, number: u64, bytes: Vec<u8>) {
        let Some(delay_us) = self.call_delay_us(number, false) else { return };
        let at_us = self.now_us + delay_us;
        let Some(connection) = self.clerks.connections.get_mut(number) else { return };
        if let Some(at_us) = connection.up.push(bytes, at_us) {
            self.after(at_us - self.now_us, Event::Wire(Wire::Up(number)));
        }
    }

    /// Sends a reply of a node, if the connection still exists.
    pub(crate) fn answer(&mut self, client: ClientId, request_id: u64, reply: &Reply) {
        if client == NOBODY {
            self.clerks.told.insert(request_id, reply.clone());
            return;
        }
        let Some(connection) = self.clerks.connections.get(client.0) else { return };
        let (node, clerk) = (connection.node, connection.clerk);
        tell!(self, "n{} -> c{clerk} {}", node + 1, ShowReply(reply));
        let mut bytes = Vec::new();
        wire::encode_reply(request_id, reply, &mut bytes);
        self.send_down(client.0, bytes);
    }

    fn send_down(&mut self, number: u64, bytes: Vec<u8>) {
        let Some(delay_us) = self.call_delay_us(number, true) else { return };
        let at_us = self.now_us + delay_us;
        let Some(connection) = self.clerks.connections.get_mut(number) else { return };
        if connection.is_left {
            return;
        }
        if let Some(at_us) = connection.down.push(bytes, at_us) {
            self.after(at_us - self.now_us, Event::Wire(Wire::Down(number)));
        }
    }

    pub(crate) fn handle_wire(&mut self, event: Wire) {
        let (Wire::ConnectRequest(number) | Wire::Connected(number) | Wire::Up(number) | Wire::Down(number) | Wire::Over(number)) = event;
        let Some(connection) = self.clerks.connections.get(number) else { return };
        let (clerk, node) = (connection.clerk, connection.node);
        let is_cut = !self.calm && (self.clerks.is_cut(clerk, node) || self.is_hidden_leader(clerk, node));
        // While a majority must serve, clerks reach only its nodes.
        if is_cut || !self.core.contains(&node) {
            // Neither side notices the loss: the event is repeated later.
            let delay_us = self.clerks.rng.u64(20_000..200_000);
            return self.after(delay_us, Event::Wire(event));
        }
        match event {
            Wire::ConnectRequest(_) => self.connect_requested(number),
            Wire::Connected(_) => self.tell_connected(number),
            Wire::Up(_) => self.flow_up(number),
            Wire::Down(_) => self.flow_down(number),
            Wire::Over(_) => self.tell_over(number),
        }
    }

    /// Where clients have faults, every fourth reaches only followers.
    fn is_hidden_leader(&self, clerk: u64, node: usize) -> bool {
        let leads = self.hosts[node].process.as_ref().is_some_and(|node| node.raft().is_leader());
        leads && clerk.is_multiple_of(4) && self.plan.workload.fault_every_us.is_some() && self.clerks.hired.contains(&clerk)
    }

    fn connect_requested(&mut self, number: u64) {
        let refusal = if self.calm { 0.0 } else { self.plan.workload.refusal };
        let is_refused = self.clerks.rng.f64() < refusal;
        let delay_us = self.wire_delay_us();
        let Some(connection) = self.clerks.connections.get_mut(number) else { return };
        let host = &self.hosts[connection.node];
        if host.has_no_power {
            // The machine does not answer: the connection request is repeated.
            return self.after(delay_us + CONNECT_RETRY_US, Event::Wire(Wire::ConnectRequest(number)));
        }
        // The kernel accepts for a process that is paused.
        if host.process.is_none() || host.is_former || host.address != connection.address || is_refused {
            connection.why_over = "";
            return self.after(delay_us, Event::Wire(Wire::Over(number)));
        }
        connection.incarnation = host.incarnation;
        connection.input = Some(Input::default());
        self.after(delay_us, Event::Wire(Wire::Connected(number)));
    }

    fn tell_connected(&mut self, number: u64) {
        let Some(connection) = self.clerks.connections.get(number) else { return };
        let (clerk, id) = (connection.clerk, connection.id);
        self.tell(clerk, |core, now_us| core.connected(now_us, id));
    }

    fn flow_up(&mut self, number: u64) {
        let connection = self.clerks.connections.get_mut(number).expect("it was looked up");
        let (clerk, node, incarnation) = (connection.clerk, connection.node, connection.incarnation);
        let host = &self.hosts[node];
        if host.paused_until_us > self.now_us {
            return self.hosts[node].inbox.push(Event::Wire(Wire::Up(number)));
        }
        if host.process.is_none() || host.incarnation != incarnation {
            return; // the clerk will be told
        }
        if connection.up.pieces.is_empty() {
            connection.up.is_flowing = false;
            return self.leave_if_empty(number);
        }
        let bytes = take_piece(&mut connection.up, &mut self.clerks.rng, self.calm);
        self.flow_on(number, |connection| &mut connection.up, Wire::Up(number));
        if let Some(input) = self.clerks.connections.input(number) {
            let mut taken = std::mem::take(input);
            self.trace.bytes(&bytes);
            self.read(number, (clerk, node), &mut taken, &bytes);
            // The input may have ended the process, and with it the connection.
            if let Some(input) = self.clerks.connections.input(number) {
                *input = taken;
            }
        }
        self.leave_if_empty(number);
    }

    fn flow_down(&mut self, number: u64) {
        let connection = self.clerks.connections.get_mut(number).expect("it was looked up");
        let (clerk, id, node) = (connection.clerk, connection.id, connection.node);
        if connection.down.pieces.is_empty() {
            connection.down.is_flowing = false;
            return; // lost with the connection
        }
        let bytes = take_piece(&mut connection.down, &mut self.clerks.rng, self.calm);
        self.flow_on(number, |connection| &mut connection.down, Wire::Down(number));
        self.trace.bytes(&bytes);
        self.clerks.hears(clerk, node);
        self.tell(clerk, |core, now_us| core.received(now_us, id, &bytes));
    }

    /// Schedules the arrival of the remaining data.
    fn flow_on(&mut self, number: u64, pipe: impl Fn(&mut Connection) -> &mut Pipe, event: Wire) {
        let Some(connection) = self.clerks.connections.get_mut(number) else { return };
        let pipe = pipe(connection);
        match pipe.pieces.front().map(|(at_us, _)| *at_us) {
            Some(at_us) => self.after(at_us.saturating_sub(self.now_us), Event::Wire(event)),
            None => pipe.is_flowing = false,
        }
    }

    /// The node reads bytes.
    fn read(&mut self, number: u64, (clerk, node): (u64, usize), input: &mut Input, bytes: &[u8]) {
        input.buffer.push(bytes);
        while let Some(frame) = input.buffer.next().expect("what a clerk sends are frames") {
            if input.is_greeted {
                let (request_id, request) = wire::decode_request(frame).expect("what a clerk asks is known");
                tell!(self, "c{clerk} -> n{} {}", node + 1, ShowRequest(&request));
                self.note_request(&request);
                let id = self.hosts[node].identity.node;
                self.checker.asked(id, ClientId(number), request_id, &request);
                let now_us = self.hosts[node].clock.micros(self.now_us);
                self.pass_input(node, Source::Client, |node| node.request(ClientId(number), request_id, request, now_us));
                continue;
            }
            let Ok(Hello::Client { cluster_id, .. }) = wire::decode_hello(frame) else { panic!("a clerk greets as one") };
            let Some(running) = &mut self.hosts[node].process else { return };
            let welcome =
                running.client_greeted(ClientId(number), cluster_id, credentials(OTHERS)).expect("there is only one cluster here");
            let mut answer = Vec::new();
            wire::encode_welcome(&welcome, &mut answer);
            self.send_down(number, answer);
            input.is_greeted = true;
            input.buffer.set_body_len_max(FRAME_BODY_LEN_MAX);
        }
    }

    /// A process has ended: its kernel closes its connections, and data in transit may be lost.
    pub(crate) fn reset_connections_of(&mut self, node: usize) {
        let incarnation = self.hosts[node].incarnation;
        let theirs = |(_, connection): &(u64, &Connection)| connection.node == node && connection.incarnation == incarnation;
        let numbers: Vec<u64> = self.clerks.connections.iter().filter(theirs).map(|(number, _)| number).collect();
        for number in numbers {
            self.end_connection(number, "reset by the node's machine");
        }
    }

    /// Resets a connection of this clerk; both ends notice.
    pub(crate) fn break_connection_of_clerk(&mut self, clerk: u64) {
        let numbers: Vec<u64> = self.clerks.connections_of(clerk);
        if numbers.is_empty() {
            return;
        }
        let number = numbers[self.clerks.rng.usize(0..numbers.len())];
        let Some(connection) = self.clerks.connections.get(number) else { return };
        let (node, incarnation) = (connection.node, connection.incarnation);
        if incarnation > 0 && self.hosts[node].incarnation == incarnation && !self.is_paused(node) {
            self.with_node(node, Source::Client, |node| node.client_gone(ClientId(number)));
        }
        self.end_connection(number, "reset on its way");
    }

    fn end_connection(&mut self, number: u64, why: &'static str) {
        let delay_us = self.wire_delay_us();
        let is_lost = self.clerks.rng.bool();
        let connections = &mut self.clerks.connections;
        let Some(connection) = connections.get_mut(number) else { return };
        connection.input = None;
        if connection.is_left {
            connections.remove(number);
            return;
        }
        connection.incarnation = u64::MAX;
        connection.why_over = why;
        connection.up.pieces.clear();
        if is_lost {
            connection.down.pieces.clear();
        }
        let last_us = connection.down.pieces.back().map_or(0, |(at_us, _)| *at_us);
        let delay_us = last_us.saturating_sub(self.now_us) + delay_us;
        self.after(delay_us, Event::Wire(Wire::Over(number)));
    }

    fn tell_over(&mut self, number: u64) {
        let Some(connection) = self.clerks.connections.remove(number) else { return };
        let reason = match connection.why_over {
            "" => Reason::Connect("refused".into()),
            why => Reason::Closed(why.into()),
        };
        self.clerks.forget(connection.clerk, connection.id);
        self.tell(connection.clerk, |core, now_us| core.closed(now_us, connection.id, reason));
    }

    /// The clerk closes a connection, or is lost. Data that it sent before still arrives, unless its machine has failed too.
    pub(crate) fn leave_connection(&mut self, number: u64, is_lost: bool) {
        let Some(connection) = self.clerks.connections.get_mut(number) else { return };
        connection.is_left = true;
        connection.down.pieces.clear();
        if is_lost || connection.incarnation == 0 || connection.incarnation == u64::MAX {
            connection.up.pieces.clear();
        }
        self.leave_if_empty(number);
    }

    /// Tells the node about the end of the connection when all data has arrived.
    fn leave_if_empty(&mut self, number: u64) {
        let Some(connection) = self.clerks.connections.get(number) else { return };
        if !connection.is_left || !connection.up.pieces.is_empty() {
            return;
        }
        let (node, incarnation) = (connection.node, connection.incarnation);
        if self.hosts[node].incarnation == incarnation && self.is_paused(node) {
            return self.hosts[node].inbox.push(Event::Wire(Wire::Up(number)));
        }
        self.clerks.connections.remove(number);
        if self.hosts[node].incarnation == incarnation {
            self.pass_input(node, Source::Client, |node| node.client_gone(ClientId(number)));
        }
    }
}

/// Takes the next bytes, perhaps only a part of a piece.
fn take_piece(pipe: &mut Pipe, rng: &mut fastrand::Rng, calm: bool) -> Vec<u8> {
    let (at_us, mut bytes) = pipe.pieces.pop_front().expect("a piece is due");
    if !calm && bytes.len() > 1 && rng.u32(0..8) == 0 {
        let rest = bytes.split_off(rng.usize(1..bytes.len()));
        pipe.pieces.push_front((at_us + rng.u64(0..5_000), rest));
    }
    bytes
}
