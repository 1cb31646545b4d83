//! Keeps requests in flight on many connections, with one event loop. All due requests of a
//! connection share one write, and all replies of a read share one look at the clock.
//!
//! The generator shares the processor with the store, so it must be cheap. A task for each
//! connection would cost a microsecond more per request.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::rc::Rc;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use mio::{Events, Interest, Poll, Token, unix::SourceFd};
use wire::{FrameBuffer, limits::FRAME_BODY_LEN_MAX};

use crate::load::{Figures, Load, Plan, RequestArgs};
use crate::point::{Operation, Point};
use crate::process::WAIT_MAX;

/// How often the load generator's event loop yields to the async tasks that detect Ctrl-C and an
/// unresponsive store.
const YIELD_EVERY: Duration = Duration::from_millis(100);

/// The encoding of a store's requests and replies. Each connection numbers its requests from 1.
pub(crate) trait Protocol {
    fn encode(
        &mut self,
        operation: Operation,
        args: &RequestArgs<'_>,
        id: u64,
        first_unanswered: u64,
        out: &mut Vec<u8>,
    );
    /// Consumes the next reply, if it is complete. Returns the id and the outcome of its request.
    fn decode(&mut self, input: &mut FrameBuffer) -> Result<Option<(u64, Result<()>)>>;
}

/// A TCP connection with its buffers. The socket blocks until [`run`] takes it over.
pub(crate) struct Connection {
    pub(crate) stream: TcpStream,
    pub(crate) input: FrameBuffer,
    pub(crate) output: Vec<u8>,
}

impl Connection {
    pub(crate) fn open(address: &str) -> Result<Connection> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(WAIT_MAX))?;
        Ok(Connection { stream, input: FrameBuffer::new(FRAME_BODY_LEN_MAX), output: Vec::new() })
    }

    /// Sends all output, then waits for some input.
    pub(crate) fn exchange(&mut self) -> Result<()> {
        self.send()?;
        let pending_len = self.input.pending_len();
        self.receive()?;
        ensure!(pending_len < self.input.pending_len(), "no answer for {WAIT_MAX:?}");
        Ok(())
    }

    /// Writes as much as the socket takes.
    fn send(&mut self) -> Result<()> {
        while !self.output.is_empty()
            && let Some(len) = unless_blocked(self.stream.write(&self.output))?
        {
            self.output.drain(..len);
        }
        Ok(())
    }

    /// Reads once. Returns whether the socket may have more.
    fn receive(&mut self) -> Result<bool> {
        let space = self.input.space();
        let Some(len) = unless_blocked(self.stream.read(space))? else { return Ok(false) };
        ensure!(len > 0, "the server closed the connection");
        let is_full = len == space.len();
        self.input.filled(len);
        Ok(is_full)
    }
}

fn unless_blocked(result: io::Result<usize>) -> io::Result<Option<usize>> {
    match result {
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(None),
        other => other.map(Some),
    }
}

pub(crate) async fn run(
    point: Point,
    plan: Plan,
    connections: Vec<(Connection, impl Protocol + 'static)>,
) -> Result<Figures> {
    let clients = connections
        .into_iter()
        .map(|(connection, protocol)| Client::new(connection, protocol))
        .collect();
    Load::run(point, plan, vec![clients], run_clients).await
}

async fn run_clients(clients: Vec<Client<impl Protocol>>, load: Rc<Load>) -> Result<()> {
    let mut poll = Poll::new()?;
    let mut events = Events::with_capacity(clients.len());
    for (number, Client { connection: Connection { stream, .. }, .. }) in clients.iter().enumerate()
    {
        stream.set_nonblocking(true)?;
        // Each is writable at once, and then makes its first requests.
        poll.registry().register(
            &mut SourceFd(&stream.as_raw_fd()),
            Token(number),
            Interest::READABLE | Interest::WRITABLE,
        )?;
    }
    let mut running = clients.len();
    let mut memory = Vec::new();
    let mut yielded = Instant::now();
    let mut clients: Vec<_> = clients.into_iter().map(Some).collect();
    while running > 0 {
        match poll.poll(&mut events, Some(YIELD_EVERY)) {
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            other => other?,
        }
        for event in &events {
            let has_ended = |client: &mut Client<_>| match client.step(&load, &mut memory) {
                Ok(has_unanswered) => !has_unanswered,
                Err(error) => {
                    load.failed(error);
                    true
                }
            };
            running -= usize::from(clients[event.token().0].take_if(has_ended).is_some());
        }
        if yielded.elapsed() > YIELD_EVERY {
            tokio::task::yield_now().await;
            yielded = Instant::now();
        }
    }
    Ok(())
}

struct Client<P> {
    connection: Connection,
    protocol: P,
    first_unanswered: u64,
    /// The send time of each request from `first_unanswered` on, or `None` once it is answered.
    requests: VecDeque<Option<Instant>>,
}

impl<P: Protocol> Client<P> {
    fn new(mut connection: Connection, protocol: P) -> Client<P> {
        connection.input.return_memory(&mut Vec::new());
        Client { connection, protocol, first_unanswered: 1, requests: VecDeque::new() }
    }

    /// Reads replies, and sends the next requests. Returns whether any are unanswered. All clients
    /// read into the same `memory`.
    fn step(&mut self, load: &Load, memory: &mut Vec<u8>) -> Result<bool> {
        self.connection.input.borrow_memory(memory);
        let now = loop {
            let has_more = self.connection.receive()?;
            let now = Instant::now();
            self.take_replies(load, now)?;
            if !has_more {
                break now;
            }
        };
        self.connection.input.return_memory(memory);
        // Counted requests go in whole batches, so that the server's work does not depend on
        // timing.
        if self.requests.is_empty() || !load.is_counted() {
            while self.requests.len() < load.point.depth
                && let Some(args) = load.next_request(now)
            {
                let id = self.first_unanswered + self.requests.len() as u64;
                self.protocol.encode(
                    load.point.operation,
                    &args,
                    id,
                    self.first_unanswered,
                    &mut self.connection.output,
                );
                self.requests.push_back(Some(now));
            }
        }
        self.connection.send()?;
        Ok(!self.requests.is_empty())
    }

    fn take_replies(&mut self, load: &Load, now: Instant) -> Result<()> {
        while let Some((id, outcome)) = self.protocol.decode(&mut self.connection.input)? {
            let sent = self
                .requests
                .get_mut(id.wrapping_sub(self.first_unanswered) as usize)
                .and_then(Option::take);
            load.answered(sent.context("a reply without a request")?, now, outcome);
        }
        while self.requests.pop_front_if(|sent| sent.is_none()).is_some() {
            self.first_unanswered += 1;
        }
        Ok(())
    }
}
