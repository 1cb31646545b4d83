//! A blocking client for the part of etcd's gRPC API that Kubernetes uses.
//!
//! JSON would not do, because etcd reads no progress request once it has begun to answer a stream
//! of HTTP/1. The messages are not those of the gateway, whose mistakes they would share.

use std::time::Duration;

use anyhow::{Context as _, Result, anyhow};
use futures_channel::mpsc::{self, UnboundedSender};
use futures_util::stream::{BoxStream, StreamExt as _};
use futures_util::{TryFutureExt as _, TryStreamExt as _};
use prost::Message;
use tokio::runtime::{Builder, Runtime};
use tonic::client::Grpc;
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

/// A connection to one endpoint. It reads and writes only while one of its methods runs.
pub(in crate::run) struct Connection {
    pub(in crate::run) endpoint: String,
    pub(in crate::run) timeout: Duration,
    client: Grpc<Channel>,
    runtime: Runtime,
}

/// The requests and responses of one call of `Watch`.
pub(in crate::run) struct WatchStream {
    requests: UnboundedSender<WatchRequest>,
    responses: BoxStream<'static, Result<WatchResponse>>,
}

impl Connection {
    pub(in crate::run) fn open(endpoint: &str, timeout: Duration) -> Result<Connection> {
        let runtime = Builder::new_current_thread().enable_io().enable_time().build()?;
        let url = Endpoint::from_shared(format!("http://{endpoint}"))?;
        let channel = within(&runtime, timeout, url.connect().err_into())?;
        let client = Grpc::new(channel).max_decoding_message_size(usize::MAX);
        Ok(Connection { endpoint: endpoint.into(), timeout, client, runtime })
    }

    /// Calls a method such as `KV/Range`.
    pub(in crate::run) fn call<R: Message + Default + 'static>(
        &mut self,
        method: &str,
        request: &(impl Message + Clone + 'static),
    ) -> Result<R> {
        within(&self.runtime, self.timeout, async {
            let path = format!("/etcdserverpb.{method}").parse()?;
            self.client.ready().await?;
            let call = self.client.unary(Request::new(request.clone()), path, ProstCodec::new());
            Ok(call.await.map_err(message_of)?.into_inner())
        })
    }

    /// Prepares a call of `Watch`, which begins with the first [`Connection::receive`].
    pub(in crate::run) fn watch(&self) -> WatchStream {
        let (requests, unsent) = mpsc::unbounded();
        let mut client = self.client.clone();
        let call = async move {
            let path = "/etcdserverpb.Watch/Watch".parse()?;
            client.ready().await?;
            let call = client.streaming(Request::new(unsent), path, ProstCodec::new());
            anyhow::Ok(call.await.map_err(message_of)?.into_inner().map_err(message_of))
        };
        WatchStream { requests, responses: call.try_flatten_stream().boxed() }
    }

    pub(in crate::run) fn receive(&self, stream: &mut WatchStream) -> Result<WatchResponse> {
        within(&self.runtime, self.timeout, stream.responses.try_next())?
            .context("the stream has ended")
    }
}

impl WatchStream {
    pub(in crate::run) fn send(&self, request: WatchRequest) -> Result<()> {
        Ok(self.requests.unbounded_send(request)?)
    }
}

fn within<T>(on: &Runtime, limit: Duration, work: impl Future<Output = Result<T>>) -> Result<T> {
    on.block_on(async { tokio::time::timeout(limit, work).await? })
}

fn message_of(status: Status) -> anyhow::Error {
    anyhow!("{}", status.message())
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
