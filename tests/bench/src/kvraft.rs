//! The benchmark's client for kvraft. This uses `wire`, not `clerk`: the generator shares the
//! processor with the nodes, so it must be cheap.

use std::rc::Rc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Result, anyhow, bail, ensure};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use wire::{
    Condition, EventsRead, FrameBuffer, Hello, HistoryOp, NodeStatus, Op, Query, RangeRead, Reply,
    Request, RoleName, SessionId, TxnBuilder, Write, WriteId, WriteOutcome, Written,
};

use crate::load::{Figures, KEY_LEN, KEY_PREFIX, Plan, RequestArgs};
use crate::pipeline::{self, Connection, Protocol};
use crate::point::{Operation, Point};
use crate::watchers::{self, Delays, WATCHERS_PER_CONNECTION};

/// How long a node may wait for a change before it answers a watch request without events.
const WATCH_WAIT_MS: u32 = 30_000;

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
    write(address, &Op::put(b"key", b"value"))
}

/// Sets the size limit of the cluster's key history.
pub(crate) fn limit_history(address: &str, bytes: u64) -> Result<()> {
    write(address, &Op::History(HistoryOp::SetBudget { bytes }))
}

/// Returns how many puts are needed to overfill a key history of `bytes`, so that it has begun to
/// drop old changes. `puts` gives the number of keys and the length of the values.
pub(crate) fn puts_to_fill_history(bytes: u64, puts: Point) -> u32 {
    let change_bytes = wire::HistoryStatus::change_bytes(&[0; KEY_LEN], &vec![0; puts.value_len]);
    puts.keys + (5 * bytes / 4 / change_bytes) as u32
}

/// Fails unless the key history has dropped changes for lack of space.
pub(crate) fn ensure_full_history(address: &str) -> Result<()> {
    let history = status(address)?.setup.history;
    ensure!(history.is_short, "the history is not full: {history:?}");
    Ok(())
}

fn write(address: &str, op: &Op<'_>) -> Result<()> {
    let mut command = Vec::new();
    wire::encode_write(&first_write(&status(address)?), op, &mut command);
    ensure_written(send_request(address, &Request::Write { command: &command })?)
}

fn ensure_written(reply: Reply) -> Result<()> {
    use WriteOutcome::{Decided, Done, Stored};
    match reply {
        Reply::Written(Written { outcome: Stored { .. } | Decided { .. } | Done, .. }) => Ok(()),
        other => bail!("{other:?}"),
    }
}

/// Reads all keys that start with `KEY_PREFIX`, as `kvcli scan` does. Returns how many there are.
pub(crate) fn list(address: &str) -> Result<usize> {
    let mut connection = connect(address)?;
    let mut next = Some(Query::scan(RangeRead::prefix(KEY_PREFIX), false));
    let mut count = 0;
    while let Some(query) = next {
        let page = match exchange(&mut connection, &Request::Read(query))? {
            Reply::Range(page) => page,
            other => bail!("{other:?}"),
        };
        count += page.records.len();
        next = page.scan.map(|scan| Query::ScanNext { scan });
    }
    Ok(count)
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
    exchange(&mut connect(address)?, request)
}

fn exchange(connection: &mut Connection, request: &Request<'_>) -> Result<Reply> {
    wire::encode_request(1, request, &mut connection.output);
    loop {
        connection.exchange()?;
        if let Some(frame) = connection.input.next()? {
            return Ok(wire::decode_reply(frame)?.1);
        }
    }
}

pub(crate) fn status(address: &str) -> Result<NodeStatus> {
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
        let (id, reply) = wire::decode_reply(frame)?;
        Ok(Some((id, ensure_written(reply))))
    }
}

/// An asynchronous connection to a node for the watch benchmark, which either watches the key or
/// writes it.
pub(crate) struct Client {
    stream: tokio::net::TcpStream,
    input: FrameBuffer,
    output: Vec<u8>,
    /// The node's status from just before the connection was made.
    status: NodeStatus,
    next_write: WriteId,
}

impl Client {
    /// Returns the next reply with the id of its request. If no reply is buffered, it first sends
    /// the requests that are queued in `output`.
    async fn reply(&mut self) -> Result<(u64, Reply)> {
        loop {
            if let Some(frame) = self.input.next()? {
                return Ok(wire::decode_reply(frame)?);
            }
            self.stream.write_all(&std::mem::take(&mut self.output)).await?;
            let len = self.stream.read(self.input.space()).await?;
            ensure!(len > 0, "the server closed the connection");
            self.input.filled(len);
        }
    }

    fn ask_for_events(&mut self, watcher: u64, read: EventsRead) {
        wire::encode_request(watcher, &Request::Read(Query::Events(read)), &mut self.output);
    }
}

impl watchers::Client for Client {
    async fn connect(address: &str) -> Result<Client> {
        let status = status(address)?;
        let Connection { stream, input, output } = connect(address)?;
        stream.set_nonblocking(true)?;
        let stream = tokio::net::TcpStream::from_std(stream)?;
        Ok(Client { stream, input, output, next_write: first_write(&status), status })
    }

    async fn put(&mut self, value: &[u8]) -> Result<()> {
        let mut command = Vec::new();
        wire::encode_write(&self.next_write, &Op::put(watchers::KEY, value), &mut command);
        wire::encode_request(1, &Request::Write { command: &command }, &mut self.output);
        self.next_write.seq += 1;
        self.next_write.first_unanswered += 1;
        let (_, reply) = self.reply().await?;
        ensure_written(reply)
    }

    async fn watch(
        mut self,
        delays: Rc<Delays>,
    ) -> Result<impl Future<Output = Result<()>> + 'static> {
        let since = self.status.applied_index;
        let read = EventsRead::watch(RangeRead::key(watchers::KEY), since, WATCH_WAIT_MS);
        for watcher in 1..=WATCHERS_PER_CONNECTION as u64 {
            self.ask_for_events(watcher, read.clone());
        }
        Ok(async move {
            loop {
                let (watcher, page) = match self.reply().await? {
                    (watcher, Reply::Events(page)) => (watcher, page),
                    (_, other) => bail!("{other:?}"),
                };
                for record in page.events.iter().flat_map(|event| &event.record) {
                    delays.received(&record.value)?;
                }
                self.ask_for_events(watcher, read.clone().after(&page));
            }
        })
    }
}
