//! The benchmark's client for kvraft. This uses `wire`, not `clerk`: the generator shares the
//! processor with the nodes, so it must be cheap.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, anyhow, bail};
use wire::{
    Condition, FrameBuffer, Hello, NodeStatus, Op, Query, Reply, Request, RoleName, SessionId,
    TxnBuilder, Write, WriteId, WriteOutcome, Written,
};

use crate::load::{Figures, Plan, RequestArgs};
use crate::pipeline::{self, Connection, Protocol};
use crate::point::{Operation, Point};

pub(crate) async fn run(address: &str, point: Point, plan: Plan) -> Result<Figures> {
    let status = status(address)?;
    let mut connections = Vec::new();
    for _ in 0..point.connections {
        let session = Session { first_write: first_write(&status), command: Vec::new() };
        connections.push((connect(address)?, session));
    }
    pipeline::run(point, plan, connections).await
}

pub(crate) fn leads(address: &str) -> Result<bool> {
    status(address).map(|status| status.role == RoleName::Leader && status.formed)
}

pub(crate) fn put(address: &str) -> Result<()> {
    let mut command = Vec::new();
    wire::encode_write(&first_write(&status(address)?), &Op::put(b"key", b"value"), &mut command);
    match send_request(address, &Request::Write { command: &command })? {
        Reply::Written(Written { outcome: WriteOutcome::Stored { .. }, .. }) => Ok(()),
        other => bail!("{other:?}"),
    }
}

pub(crate) fn get(address: &str) -> Result<()> {
    match send_request(address, &Request::Read(Query::get(b"key")))? {
        Reply::Records { .. } => Ok(()),
        other => bail!("{other:?}"),
    }
}

/// Returns the id of the first write of a new session. Every run uses the same ids, so that
/// `--guard` counts the same instructions.
fn first_write(status: &NodeStatus) -> WriteId {
    static SESSIONS: AtomicU64 = AtomicU64::new(1);
    let id = fastrand::Rng::with_seed(SESSIONS.fetch_add(1, Ordering::Relaxed)).u128(..);
    WriteId {
        session: SessionId(id),
        birth_index: status.applied_index,
        seq: 1,
        first_unanswered: 1,
    }
}

fn connect(address: &str) -> Result<Connection> {
    let mut connection = Connection::open(address)?;
    wire::encode_hello(&Hello::Client { cluster_id: None, token: None }, &mut connection.output);
    loop {
        connection.exchange()?;
        if let Some(frame) = connection.input.next()? {
            wire::decode_welcome(frame)?.map_err(|refused| anyhow!("{refused:?}"))?;
            return Ok(connection);
        }
    }
}

/// Sends one request on a new connection, and waits for the reply.
fn send_request(address: &str, request: &Request<'_>) -> Result<Reply> {
    let mut connection = connect(address)?;
    wire::encode_request(1, request, &mut connection.output);
    loop {
        connection.exchange()?;
        if let Some(frame) = connection.input.next()? {
            return Ok(wire::decode_reply(frame)?.1);
        }
    }
}

fn status(address: &str) -> Result<NodeStatus> {
    match send_request(address, &Request::Status)? {
        Reply::Status(status) => Ok(*status),
        other => bail!("{other:?}"),
    }
}

struct Session {
    first_write: WriteId,
    /// A buffer that is reused for encoding each write.
    command: Vec<u8>,
}

impl Protocol for Session {
    fn encode(
        &mut self,
        operation: Operation,
        args: &RequestArgs<'_>,
        id: u64,
        first_unanswered: u64,
        out: &mut Vec<u8>,
    ) {
        let key = &args.key(0);
        let value = args.value;
        let mut transaction = TxnBuilder::default();
        let built;
        let op = match operation {
            Operation::Get => {
                return wire::encode_request(id, &Request::Read(Query::get(key)), out);
            }
            Operation::Put => Op::put(key, value),
            Operation::Transaction => {
                for key in [key, &args.key(1)] {
                    transaction.check(key, Condition::Present);
                    transaction.write(key, Write::put(value));
                }
                built = transaction.build();
                built.borrow().expect("it is valid")
            }
        };
        self.command.clear();
        wire::encode_write(
            &WriteId { seq: id, first_unanswered, ..self.first_write },
            &op,
            &mut self.command,
        );
        wire::encode_request(id, &Request::Write { command: &self.command }, out);
    }

    fn decode(&mut self, input: &mut FrameBuffer) -> Result<Option<(u64, Result<()>)>> {
        let Some(frame) = input.next()? else { return Ok(None) };
        // `decode_reply` would copy the value. This is `Reply::Records` (2), its position, no age
        // (0), and one record: see docs/reference/protocol.md.
        if let Some((id, [2, _, _, _, _, _, _, _, _, 0, 1, ..])) = frame.body.split_first_chunk() {
            return Ok(Some((u64::from_le_bytes(*id), Ok(()))));
        }
        Ok(Some(match wire::decode_reply(frame)? {
            (
                id,
                Reply::Written(Written {
                    outcome: WriteOutcome::Stored { .. } | WriteOutcome::Decided { .. },
                    ..
                }),
            ) => (id, Ok(())),
            (id, other) => (id, Err(anyhow!("{other:?}"))),
        }))
    }
}
