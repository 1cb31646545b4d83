//! The settings of etcd, and its protocol: gRPC. The messages are those of etcd's `rpc.proto`,
//! with only the fields that we use.

use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::{Buf as _, Bytes, BytesMut};
use launcher::Node;
use prost::Message;
use tokio::net::TcpStream;

use crate::load::{Figures, KEY_PREFIX, Load, Plan, RequestArgs};
use crate::point::{Operation, Point};
use crate::watchers::{self, Delays, WATCHERS_PER_CONNECTION};

pub(crate) const HOW_TO_INSTALL: &str = "put etcd 3.5 or newer into PATH, or on Debian run \
    `tests/judges/install.sh target/compat etcd`";
/// The length of the prefix of a gRPC message: a compression flag and a 32-bit length.
const GRPC_HEADER_LEN: usize = 5;
/// The size of the HTTP/2 windows, large enough that flow control never delays a reply.
const WINDOW_BYTES: u32 = 16 << 20;
/// The storage quota for etcd, which keeps every old value. Its default quota would stop a run with
/// large ones.
const QUOTA_BYTES: u64 = 8 << 30;

type Channel = h2::client::SendRequest<Bytes>;

pub(crate) fn configure(nodes: &mut [Node]) {
    let members = nodes.iter().map(|node| format!("{}=http://{}", node.name, node.peer_addr));
    let members = Vec::from_iter(members).join(",");
    for Node { name, client_addr: client, peer_addr: peer, data_dir, run_args, .. } in nodes {
        let args = format!(
            "--name {name} --initial-cluster {members}
            --quota-backend-bytes {QUOTA_BYTES} --log-level error
            --listen-peer-urls http://{peer} --initial-advertise-peer-urls http://{peer}
            --listen-client-urls http://{client} --advertise-client-urls http://{client}"
        );
        run_args.extend(args.split_whitespace().map(String::from));
        run_args.push(format!("--data-dir={}", data_dir.display()));
    }
}

pub(crate) async fn leads(address: &str) -> Result<bool> {
    let status: StatusResponse =
        request(&connect(address).await?, "Maintenance/Status", ()).await?;
    Ok(status.header.member_id == status.leader)
}

/// Runs one measurement of throughput and latency against the server at `address`, through etcd's
/// gRPC API.
pub(crate) async fn run(address: &str, point: Point, plan: Plan) -> Result<Figures> {
    let mut channels = Vec::new();
    for _ in 0..point.connections {
        channels.extend(std::iter::repeat_n(connect(address).await?, point.depth));
    }
    Load::run(point, plan, channels, client).await
}

pub(crate) async fn put(address: &str) -> Result<()> {
    let put = PutRequest { key: b"key".into(), value: b"value".into() };
    request(&connect(address).await?, "KV/Put", put).await
}

pub(crate) async fn get(address: &str) -> Result<()> {
    request(&connect(address).await?, "KV/Range", RangeRequest::of(b"key")).await
}

/// Reads all keys that start with `KEY_PREFIX` in one request, as `etcdctl get --prefix` does.
/// Returns how many there are.
pub(crate) async fn list(address: &str) -> Result<usize> {
    let range_end = wire::prefix_end(KEY_PREFIX).unwrap_or_default();
    let range = RangeRequest { key: KEY_PREFIX.into(), range_end };
    let response: ListResponse = request(&connect(address).await?, "KV/Range", range).await?;
    Ok(response.kvs.len())
}

async fn connect(address: &str) -> Result<Channel> {
    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let (channel, connection) = h2::client::Builder::new()
        .initial_window_size(WINDOW_BYTES)
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake(stream)
        .await?;
    tokio::task::spawn_local(connection);
    Ok(channel)
}

async fn client(mut channel: Channel, load: Rc<Load>) -> Result<()> {
    let mut now = Instant::now();
    while let Some(args) = load.next_request(now) {
        channel = channel.ready().await?; // a broken connection ends this client
        let sent = now;
        let outcome = execute(&channel, load.point.operation, &args).await;
        now = Instant::now();
        load.answered(sent, now, outcome);
    }
    Ok(())
}

async fn execute(channel: &Channel, operation: Operation, args: &RequestArgs<'_>) -> Result<()> {
    let put = |which| PutRequest { key: args.key(which).into(), value: args.value.into() };
    match operation {
        Operation::Put => request(channel, "KV/Put", put(0)).await?,
        Operation::Get => {
            let response: RangeResponse =
                request(channel, "KV/Range", RangeRequest::of(&args.key(0))).await?;
            ensure!(response.count == 1, "no value");
        }
        Operation::Transaction => {
            let compare = [0, 1]
                .map(|which| Compare { result: GREATER, key: args.key(which).into(), version: 0 })
                .into();
            let success = [0, 1].map(|which| RequestOp { request_put: put(which) }).into();
            let response: TxnResponse =
                request(channel, "KV/Txn", TxnRequest { compare, success }).await?;
            ensure!(response.succeeded, "a check failed");
        }
    }
    Ok(())
}

/// A gRPC connection for the watch benchmark, which either watches the key or writes it.
pub(crate) struct Client(Channel);

impl watchers::Client for Client {
    async fn connect(address: &str) -> Result<Client> {
        connect(address).await.map(Client)
    }

    async fn put(&mut self, value: &[u8]) -> Result<()> {
        let put = PutRequest { key: watchers::KEY.into(), value: value.into() };
        request(&self.0, "KV/Put", put).await
    }

    async fn watch(self, delays: Rc<Delays>) -> Result<impl Future<Output = Result<()>> + 'static> {
        let create = encode(&WatchRequest { create_request: RangeRequest::of(watchers::KEY) })?;
        let (response, mut requests) = begin(&self.0, "Watch/Watch").await?;
        requests.send_data(create.repeat(WATCHERS_PER_CONNECTION).into(), false)?;
        let mut responses = Responses::new(response.await?.into_body());
        let mut next = async move || {
            let response: WatchResponse = responses.next().await?.context("the watch has ended")?;
            ensure!(!response.canceled, "the watch is cancelled");
            Ok(response)
        };
        for _created in 0..WATCHERS_PER_CONNECTION {
            next().await?;
        }
        Ok(async move {
            let _keep_open = requests;
            loop {
                for event in next().await?.events {
                    delays.received(&event.kv.value)?;
                }
            }
        })
    }
}

async fn request<R: Message + Default>(
    channel: &Channel,
    method: &str,
    message: impl Message,
) -> Result<R> {
    let (response, mut requests) = begin(channel, method).await?;
    requests.send_data(encode(&message)?.into(), true)?;

    let (head, body) = response.await?.into_parts();
    let mut responses = Responses::new(body);
    let response = responses.next().await?;
    let trailers = responses.body.trailers().await?.unwrap_or(head.headers);
    ensure!(trailers.get("grpc-status").is_some_and(|status| status == "0"), "{trailers:?}");
    response.context("no message")
}

/// Begins a call of the gRPC `method`, such as `KV/Put`. Returns a future of the response, and the
/// stream on which to send the request messages.
async fn begin(
    channel: &Channel,
    method: &str,
) -> Result<(h2::client::ResponseFuture, h2::SendStream<Bytes>)> {
    let head = http::Request::post(format!("http://localhost/etcdserverpb.{method}"));
    let head = head.header("content-type", "application/grpc").header("te", "trailers").body(())?;
    Ok(channel.clone().ready().await?.send_request(head, false)?)
}

fn encode(message: &impl Message) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(GRPC_HEADER_LEN + message.encoded_len());
    bytes.push(0);
    bytes.extend(u32::try_from(message.encoded_len())?.to_be_bytes());
    message.encode(&mut bytes)?;
    Ok(bytes)
}

/// A reader that splits the response body of a gRPC call into messages.
struct Responses {
    body: h2::RecvStream,
    unread: BytesMut,
}

impl Responses {
    fn new(body: h2::RecvStream) -> Responses {
        Responses { body, unread: BytesMut::new() }
    }

    async fn next<R: Message + Default>(&mut self) -> Result<Option<R>> {
        if !self.receive(GRPC_HEADER_LEN).await? {
            return Ok(None);
        }
        let _is_compressed = self.unread.get_u8();
        let len = self.unread.get_u32() as usize;
        ensure!(self.receive(len).await?, "a message is cut off");
        Ok(Some(R::decode(self.unread.split_to(len).freeze())?))
    }

    /// Reads from the body until the buffer `unread` holds at least `len` bytes. Returns false if
    /// the body ends before that.
    async fn receive(&mut self, len: usize) -> Result<bool> {
        self.unread.reserve(len.saturating_sub(self.unread.len()));
        while self.unread.len() < len {
            let Some(chunk) = self.body.data().await.transpose()? else { return Ok(false) };
            self.body.flow_control().release_capacity(chunk.len())?;
            self.unread.extend_from_slice(&chunk);
        }
        Ok(true)
    }
}

impl RangeRequest {
    fn of(key: &[u8]) -> RangeRequest {
        RangeRequest { key: key.into(), range_end: Vec::new() }
    }
}

/// The code for "greater than" in `Compare::result`. A key exists if its version is greater than 0.
const GREATER: i32 = 1;

macro_rules! messages {
    ($($name:ident { $($field:ident: $type:ty = $encoding:tt),* })*) => {
        $(#[derive(Message)] struct $name { $(#[prost $encoding] $field: $type),* })*
    };
}

messages! {
    PutRequest { key: Vec<u8> = (bytes, tag = 1), value: Vec<u8> = (bytes, tag = 2) }
    RangeRequest { key: Vec<u8> = (bytes, tag = 1), range_end: Vec<u8> = (bytes, tag = 2) }
    KeyValue { value: Bytes = (bytes = "bytes", tag = 5) }
    ListResponse { kvs: Vec<KeyValue> = (message, repeated, tag = 2) }
    WatchRequest { create_request: RangeRequest = (message, required, tag = 1) }
    Event { kv: KeyValue = (message, required, tag = 2) }
    WatchResponse {
        canceled: bool = (bool, tag = 4), events: Vec<Event> = (message, repeated, tag = 11)
    }
    RangeResponse { count: i64 = (int64, tag = 4) }
    Compare {
        result: i32 = (int32, tag = 1),
        key: Vec<u8> = (bytes, tag = 3),
        version: i64 = (int64, required, tag = 4)
    }
    RequestOp { request_put: PutRequest = (message, required, tag = 2) }
    TxnRequest {
        compare: Vec<Compare> = (message, repeated, tag = 1),
        success: Vec<RequestOp> = (message, repeated, tag = 2)
    }
    TxnResponse { succeeded: bool = (bool, tag = 2) }
    ResponseHeader { member_id: u64 = (uint64, tag = 2) }
    StatusResponse {
        header: ResponseHeader = (message, required, tag = 1), leader: u64 = (uint64, tag = 4)
    }
}
