//! A blocking client for the part of etcd's gRPC API that Kubernetes uses.
//!
//! JSON would not do, because etcd reads no progress request once it has begun to answer a stream
//! of HTTP/1. The messages are not those of the gateway, whose mistakes they would share.

use std::time::Duration;

use anyhow::{Context as _, Result, bail};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
use hyper::HeaderMap;
use prost::Message;
use prost::bytes::Bytes;
use tokio::runtime::{Builder, Runtime};

/// The length of the header before each gRPC message: a compression flag, and four bytes with the
/// length.
const FRAME_HEADER_LEN: usize = 5;

/// A connection to one endpoint. It reads and writes only while one of its methods runs.
pub(in crate::run) struct Connection {
    pub(in crate::run) endpoint: String,
    pub(in crate::run) timeout: Duration,
    sender: SendRequest<Bytes>,
    runtime: Runtime,
}

/// The request and response streams of one gRPC call.
pub(in crate::run) struct Stream {
    requests: SendStream<Bytes>,
    response: ResponseFuture,
    body: Option<RecvStream>,
    received: Vec<u8>,
}

impl Connection {
    pub(in crate::run) fn open(endpoint: &str, timeout: Duration) -> Result<Connection> {
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let sender = within(&runtime, timeout, async {
            let socket = tokio::net::TcpStream::connect(endpoint).await?;
            socket.set_nodelay(true)?;
            let (sender, connection) = h2::client::handshake(socket).await?;
            tokio::spawn(connection);
            Ok(sender)
        })?;
        Ok(Connection { endpoint: endpoint.into(), timeout, sender, runtime })
    }

    pub(in crate::run) fn call<R: Message + Default>(
        &mut self,
        method: &str,
        request: &impl Message,
    ) -> Result<R> {
        let mut stream = self.stream(method)?;
        stream.send(request)?;
        stream.requests.send_data(Bytes::new(), true)?;
        let response = self.receive(&mut stream)?;
        // Dropping a stream before its end would reset it, and servers limit resets.
        within(&self.runtime, self.timeout, stream.next::<()>())?;
        Ok(response)
    }

    pub(in crate::run) fn stream(&mut self, method: &str) -> Result<Stream> {
        let head = hyper::Request::post(format!("http://{}/etcdserverpb.{method}", self.endpoint))
            .header("content-type", "application/grpc")
            .header("te", "trailers");
        let (response, requests) = self.sender.send_request(head.body(())?, false)?;
        Ok(Stream { requests, response, body: None, received: Vec::new() })
    }

    pub(in crate::run) fn receive<R: Message + Default>(&self, stream: &mut Stream) -> Result<R> {
        within(&self.runtime, self.timeout, stream.next())?.context("the stream has ended")
    }
}

fn within<T>(on: &Runtime, limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    on.block_on(async { tokio::time::timeout(limit, work).await? })
}

impl Stream {
    pub(in crate::run) fn send(&mut self, request: &impl Message) -> Result<()> {
        let mut frame = vec![0];
        frame.extend(u32::try_from(request.encoded_len())?.to_be_bytes());
        request.encode(&mut frame)?;
        Ok(self.requests.send_data(frame.into(), false)?)
    }

    async fn next<R: Message + Default>(&mut self) -> Result<Option<R>> {
        let body = match &mut self.body {
            Some(body) => body,
            None => {
                let response = (&mut self.response).await?;
                check_status(response.headers())?;
                self.body.insert(response.into_body())
            }
        };
        loop {
            if let Some(([_, len @ ..], rest)) =
                self.received.split_first_chunk::<FRAME_HEADER_LEN>()
                && let Some(bytes) = rest.get(..u32::from_be_bytes(*len) as usize)
            {
                let message = R::decode(bytes)?;
                self.received.drain(..FRAME_HEADER_LEN + bytes.len());
                return Ok(Some(message));
            }
            let Some(chunk) = body.data().await.transpose()? else {
                return check_status(&body.trailers().await?.unwrap_or_default()).map(|()| None);
            };
            body.flow_control().release_capacity(chunk.len())?;
            self.received.extend_from_slice(&chunk);
        }
    }
}

fn check_status(headers: &HeaderMap) -> Result<()> {
    if let Some(code) = headers.get("grpc-status").filter(|code| *code != "0") {
        bail!("{}", headers.get("grpc-message").unwrap_or(code).to_str()?);
    }
    Ok(())
}

/// Defines protobuf messages. Each field has its name, its type, and the arguments of `#[prost]`.
macro_rules! messages {
    ($($name:ident { $($field:ident: $type:ty = $prost:tt,)* })*) => {$(
        #[derive(Clone, PartialEq, Message, serde::Serialize)]
        pub(in crate::run) struct $name { $(#[prost $prost] pub(in crate::run) $field: $type,)* }
    )*};
}

// A field without a tag has the one after that of the field before it.
messages! {
    Header {
        revision: i64 = (int64, tag = "3"),
    }
    KeyValue {
        key: String = (string),
        create_revision: i64 = (int64),
        mod_revision: i64 = (int64),
        version: i64 = (int64),
        value: String = (string),
        lease: i64 = (int64),
    }
    Range {
        key: String = (string),
        range_end: String = (string),
        limit: u64 = (uint64),
        revision: i64 = (int64),
    }
    Page {
        header: Header = (message, required),
        kvs: Vec<KeyValue> = (message, repeated),
        more: bool = (bool),
        count: u64 = (uint64),
    }
    Put {
        key: String = (string),
        value: String = (string),
        lease: i64 = (int64),
    }
    Compare {
        target: i32 = (int32, tag = "2"),
        key: String = (string),
        mod_revision: i64 = (int64, required, tag = "6"),
    }
    RequestOp {
        range: Option<Range> = (message, optional),
        put: Option<Put> = (message, optional),
        delete: Option<Range> = (message, optional),
    }
    ResponseOp {
        range: Page = (message, required),
    }
    Txn {
        compare: Vec<Compare> = (message, repeated),
        success: Vec<RequestOp> = (message, repeated),
        failure: Vec<RequestOp> = (message, repeated),
    }
    TxnResponse {
        header: Header = (message, required),
        succeeded: bool = (bool),
        responses: Vec<ResponseOp> = (message, repeated),
    }
    Lease {
        id: i64 = (int64, tag = "2"),
    }
    WatchCreate {
        key: String = (string),
        range_end: String = (string),
        start_revision: i64 = (int64),
        progress_notify: bool = (bool),
        prev_kv: bool = (bool, tag = "6"),
    }
    WatchRequest {
        create: Option<WatchCreate> = (message, optional),
        progress: Option<()> = (message, optional, tag = "3"),
    }
    Event {
        is_delete: bool = (bool),
        kv: KeyValue = (message, required),
        prev_kv: Option<KeyValue> = (message, optional),
    }
    WatchResponse {
        header: Header = (message, required),
        watch_id: i64 = (int64),
        created: bool = (bool),
        canceled: bool = (bool),
        compact_revision: i64 = (int64),
        cancel_reason: String = (string),
        events: Vec<Event> = (message, repeated, tag = "11"),
    }
}

impl Compare {
    /// The value of `Compare::target` that makes etcd compare the revision at which a key was last
    /// modified.
    pub(in crate::run) const MOD: i32 = 2;
}

impl Event {
    /// Returns the event that a put, or else a delete, of `key` must cause at `revision`.
    pub(in crate::run) fn of(
        key: &str,
        put: Option<Put>,
        old: Option<KeyValue>,
        revision: i64,
    ) -> Event {
        let mut kv = KeyValue { key: key.into(), mod_revision: revision, ..KeyValue::default() };
        let is_delete = put.is_none();
        if let Some(put) = put {
            kv.value = put.value;
            kv.lease = put.lease;
            kv.create_revision = old.as_ref().map_or(revision, |old| old.create_revision);
            kv.version = old.as_ref().map_or(1, |old| old.version + 1);
        }
        Event { is_delete, kv, prev_kv: old }
    }

    pub(in crate::run) fn revision(&self) -> i64 {
        self.kv.mod_revision
    }

    /// Returns the revision and the key, which together identify a change.
    pub(in crate::run) fn id(&self) -> (i64, &str) {
        (self.revision(), &self.kv.key)
    }
}

impl std::fmt::Display for Event {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let kind = if self.is_delete { "delete" } else { "put" };
        write!(f, "the {kind} of {} at revision {}", self.kv.key, self.revision())
    }
}
