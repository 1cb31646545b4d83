//! A connection from a clerk to a node, and the data in transit on it.

use std::collections::VecDeque;

use clerk::core::ConnectionId;
use wire::frame::FrameBuffer;
use wire::limits::WELCOME_BODY_LEN_MAX;

use crate::network::addresses::Address;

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
