//! The settings of etcd, and its protocol: gRPC. The messages are those of etcd's `rpc.proto`,
//! with only the fields that we use.

use std::rc::Rc;
use std::time::Instant;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use launcher::Node;
use prost::Message;
use tokio::net::TcpStream;

use crate::load::{Figures, Load, Plan, RequestArgs};
use crate::point::{Operation, Point};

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
    request(&connect(address).await?, "KV/Range", RangeRequest { key: b"key".into() }).await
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
                request(channel, "KV/Range", RangeRequest { key: args.key(0).into() }).await?;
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

async fn request<R: Message + Default>(
    channel: &Channel,
    method: &str,
    message: impl Message,
) -> Result<R> {
    let mut bytes = Vec::with_capacity(GRPC_HEADER_LEN + message.encoded_len());
    bytes.push(0);
    bytes.extend(u32::try_from(message.encoded_len())?.to_be_bytes());
    message.encode(&mut bytes)?;
    let head = http::Request::post(format!("http://localhost/etcdserverpb.{method}"));
    let head = head.header("content-type", "application/grpc").header("te", "trailers").body(())?;
    let (response, mut stream) = channel.clone().ready().await?.send_request(head, false)?;
    stream.send_data(bytes.into(), true)?;

    let (head, mut body) = response.await?.into_parts();
    let mut bytes = Vec::new();
    while let Some(chunk) = body.data().await.transpose()? {
        body.flow_control().release_capacity(chunk.len())?;
        bytes.extend_from_slice(&chunk);
    }
    let trailers = body.trailers().await?.unwrap_or(head.headers);
    ensure!(trailers.get("grpc-status").is_some_and(|status| status == "0"), "{trailers:?}");
    Ok(R::decode(bytes.get(GRPC_HEADER_LEN..).context("no message")?)?)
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
    RangeRequest { key: Vec<u8> = (bytes, tag = 1) }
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
