//! Calls in flight on one connection. All due requests share one write, and all replies of a read share one look at the clock.

use std::collections::VecDeque;
use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use wire::{FrameBuffer, limits::FRAME_BODY_LEN_MAX};

use crate::load::{Call, Load};
use crate::point::Operation;

/// The calls of a connection have ids from 1.
pub(crate) trait Protocol {
    fn encode(&mut self, operation: Operation, call: &Call<'_>, id: u64, first_unanswered: u64, out: &mut Vec<u8>);
    /// Consumes the next reply, if it is complete. Returns the id and the outcome of its call.
    fn decode(&mut self, input: &mut FrameBuffer) -> Result<Option<(u64, Result<()>)>>;
}

pub(crate) struct Connection {
    stream: TcpStream,
    pub(crate) input: FrameBuffer,
    pub(crate) output: Vec<u8>,
}

impl Connection {
    pub(crate) async fn open(address: &str) -> Result<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        Ok(Connection { stream, input: FrameBuffer::new(FRAME_BODY_LEN_MAX), output: Vec::new() })
    }

    /// Sends all output, then waits for some input.
    pub(crate) async fn exchange(&mut self) -> Result<()> {
        self.stream.write_all(&self.output).await?;
        self.output.clear();
        let len = self.stream.read(self.input.space()).await?;
        ensure!(len > 0, "the server closed the connection");
        self.input.filled(len);
        Ok(())
    }
}

pub(crate) async fn client((mut connection, mut protocol): (Connection, impl Protocol), load: Rc<Load>) -> Result<()> {
    // When each call from `first_unanswered` on was sent. `None`: it is answered.
    let mut calls = VecDeque::with_capacity(load.point.depth);
    let (mut first_unanswered, mut now) = (1, Instant::now());
    loop {
        // Counted calls go in whole batches, so that the server's work does not depend on timing.
        if calls.is_empty() || !load.is_counted() {
            while calls.len() < load.point.depth
                && let Some(call) = load.next_call(now)
            {
                let id = first_unanswered + calls.len() as u64;
                protocol.encode(load.point.operation, &call, id, first_unanswered, &mut connection.output);
                calls.push_back(Some(now));
            }
        }
        if calls.is_empty() {
            return Ok(());
        }
        connection.exchange().await?;
        now = Instant::now();
        while let Some((id, outcome)) = protocol.decode(&mut connection.input)? {
            let sent = calls.get_mut(id.wrapping_sub(first_unanswered) as usize).and_then(Option::take);
            load.answered(sent.context("a reply without a request")?, now, outcome);
        }
        while calls.pop_front_if(|sent| sent.is_none()).is_some() {
            first_unanswered += 1;
        }
    }
}
