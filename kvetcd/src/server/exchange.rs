//! The messages of one call, as gRPC or as JSON. Their bytes count for the caller from when they
//! arrive until they are sent.

use std::sync::Arc;

use futures_util::{FutureExt as _, Stream, StreamExt as _, stream};
use http_body_util::{Full, StreamBody};
use hyper::body::{Bytes, Frame};
use hyper::header::{CONTENT_TYPE, HeaderName, HeaderValue};
use hyper::{HeaderMap, StatusCode};
use serde_json::json;
use tonic::body::Body;
use tonic::{Code, Status};

use super::requests::{Request, Requests};
use crate::api::Messages;
use crate::buffers::Buffer;
use crate::errors::{Error, Result};
use crate::gateway::WithoutLeader;
use crate::limits::{CALL_BYTES, SHORT_LEN_MAX};
use crate::messages::parts::{self, Chunks, Format};
use crate::metrics::CallTimer;
use crate::shares::{Account, Share};
use crate::users::Caller;

pub(super) type Response = hyper::Response<Body>;

pub(super) const GRPC: &str = "application/grpc";
pub(super) const JSON: &str = "application/json";

pub(super) struct Exchange<'a> {
    pub(super) caller: &'a Caller,
    pub(super) timer: &'a Arc<CallTimer>,
    pub(super) requests: Requests,
    /// Whether the client wants an error instead of a silent stream while there is no leader.
    pub(super) without_leader: WithoutLeader,
    /// The memory that `admit` has charged for the call. It is held until the last byte is sent.
    pub(super) call: Arc<Share>,
}

/// Charges the fixed memory cost of a gRPC call to its connection's quota, or fails if that is used
/// up. One call per connection is always admitted, however much memory other connections hold.
pub(super) fn admit(connection: &Arc<Account>) -> Result<Share> {
    if connection.held() < CALL_BYTES {
        Ok(connection.charge(CALL_BYTES))
    } else {
        connection.take(CALL_BYTES)
    }
}

impl Exchange<'_> {
    /// Serves a unary call: reads one request, passes it to `handle`, and encodes the response.
    pub(super) async fn unary<Q: Request, R: parts::Response, F: Future<Output = Result<R>>>(
        mut self,
        handle: impl FnOnce(Q) -> F,
    ) -> Result<Response> {
        let time_max = self.caller.gateway.options.client_timeout;
        let request = tokio::time::timeout(time_max, self.requests.only()).await;
        let handling = handle(request.map_err(|_| Error::TimedOut)??);
        let mut unanswered = Unanswered(Some((&self.requests.memory, self.caller)));
        let response = handling.await;
        unanswered.0 = None;
        drop(unanswered);
        self.reply(&mut response?)
    }

    fn reply(self, response: &mut dyn parts::Response) -> Result<Response> {
        let is_long = response.encoded_len() > SHORT_LEN_MAX;
        let buffer = is_long.then(|| buffer_of(response, self.caller)).transpose()?;
        let chunks = Chunks::new(response, self.requests.format);
        let is_whole = chunks.is_whole();
        let mut chunks = chunks.map(move |chunk| unsent(chunk, &self.call, buffer.as_ref()));
        Ok(match self.requests.format {
            Format::Grpc => {
                streamed(GRPC, stream::iter(chunks.map(Frame::data).chain([trailers(Ok(()))])))
            }
            // Simple clients want to know the length.
            Format::Json if is_whole => {
                whole_response(StatusCode::OK, JSON, chunks.next().unwrap_or_default())
            }
            Format::Json => streamed(JSON, stream::iter(chunks.map(Frame::data))),
        })
    }

    /// Serves a streaming call, in which `handle` turns the stream of requests into one of
    /// responses.
    pub(super) async fn streaming<Q: Request, R: parts::Response>(
        self,
        handle: impl FnOnce(Messages<Q>) -> Messages<R>,
    ) -> Result<Response> {
        let Exchange { caller, requests, without_leader, call, timer } = self;
        let format = requests.format;
        let requests = stream::try_unfold(requests, |mut requests| async {
            let request = requests.next().await?;
            requests.skip_rest_unless_stream();
            Ok(request.map(|request| (request, requests)))
        });
        let running = Some((handle(requests.boxed()), caller.clone(), call, timer.clone()));
        let steps = stream::unfold(running, move |running| async move {
            let (mut responses, caller, call, timer) = running?;
            let next = tokio::select! {
                biased;
                error = caller.gateway.interruption(without_leader) => Err(error),
                () = caller.revoked() => Err(Error::InvalidToken),
                next = responses.next() => next.transpose(),
            };
            let frames = |mut response: R| frames_of(&mut response, format, &caller, call.clone());
            Some(match next.and_then(|next| next.map(frames).transpose()) {
                Ok(Some(frames)) => {
                    ((StatusCode::OK, frames), Some((responses, caller, call, timer)))
                }
                end => {
                    let end = end.map(drop).map_err(|error| caller.explain(error).into());
                    timer.finish(&end);
                    let code = end.as_ref().err().map(Status::code);
                    ((code.map_or(StatusCode::OK, http_status), last_frame(end, format)), None)
                }
            })
        });
        let frames = |(_, frames): (StatusCode, Frames)| stream::iter(frames);
        if format == Format::Grpc {
            return Ok(streamed(GRPC, joined(steps.flat_map(frames))));
        }
        // As in etcd, a stream that fails before its first message has the status of its error.
        // Patroni would take a failed renewal with status 200 for the end of its lease.
        let (first, later) = Box::pin(steps).into_future().await;
        let status = first.as_ref().map_or(StatusCode::OK, |(status, _)| *status);
        let mut response = streamed(JSON, stream::iter(first).chain(later).flat_map(frames));
        *response.status_mut() = status;
        Ok(response)
    }
}

/// Merges short data frames of a response that are ready at the same time, so that the events of
/// many watchers on one stream are written with one system call.
fn joined(frames: impl Stream<Item = Frame<Bytes>>) -> impl Stream<Item = Frame<Bytes>> {
    let is_short =
        |frame: &Frame<Bytes>| frame.data_ref().is_some_and(|data| data.len() < SHORT_LEN_MAX);
    stream::unfold(Box::pin(frames.peekable()), move |mut frames| async move {
        let first = frames.next().await?;
        if !is_short(&first) {
            return Some((first, frames));
        }
        let mut bytes = first.data_ref()?.to_vec();
        while bytes.len() < SHORT_LEN_MAX
            && let Some(next) = frames.as_mut().next_if(is_short).now_or_never().flatten()
        {
            bytes.extend_from_slice(next.data_ref()?);
        }
        // The first frame holds the memory of the call, and tells since when bytes are unsent.
        Some((Frame::data(holding(bytes, first)), frames))
    })
}

/// A guard that, if a call is cancelled, keeps its request charged to the memory quota until the
/// timeout. The cluster client holds the request for that long.
struct Unanswered<'a>(Option<(&'a Share, &'a Caller)>);

impl Drop for Unanswered<'_> {
    fn drop(&mut self) {
        let Some((request, caller)) = self.0 else { return };
        let memory = request.account.charge(request.amount() + SHORT_LEN_MAX);
        let timeout = caller.gateway.options.timeout;
        tokio::spawn(async move {
            tokio::time::sleep(timeout).await;
            drop(memory);
        });
    }
}

type Frames = Box<dyn Iterator<Item = Frame<Bytes>> + Send>;

/// Encodes one response of a stream as HTTP body frames.
fn frames_of(
    response: &mut dyn parts::Response,
    format: Format,
    caller: &Caller,
    call: Arc<Share>,
) -> Result<Frames> {
    let buffer = buffer_of(response, caller)?;
    let frame = move |chunk| Frame::data(unsent(chunk, &call, Some(&buffer)));
    let chunks = Chunks::new(response, format);
    if format == Format::Grpc {
        return Ok(Box::new(chunks.map(frame)));
    }
    // Some clients expect one message in each chunk of HTTP.
    let mut line = br#"{"result":"#.to_vec();
    for chunk in chunks {
        line.extend(chunk);
    }
    line.extend(b"}\n");
    Ok(Box::new(std::iter::once(frame(line))))
}

fn last_frame(end: Result<(), Status>, format: Format) -> Frames {
    let as_json = |status: Status| {
        let http = http_status(status.code());
        let error = json!({
            "grpc_code": status.code() as i32,
            "http_code": http.as_u16(),
            "http_status": http.canonical_reason(),
            "message": status.message(),
        });
        Frame::data(format!("{}\n", json!({ "error": error })).into())
    };
    let frame = match format {
        Format::Grpc => Some(trailers(end)),
        Format::Json => end.err().map(as_json),
    };
    Box::new(frame.into_iter())
}

fn trailers(end: Result<(), Status>) -> Frame<Bytes> {
    let mut fields = HeaderMap::with_capacity(1);
    match end {
        Ok(()) => {
            fields.insert(
                const { HeaderName::from_static("grpc-status") },
                HeaderValue::from_static("0"),
            );
        }
        Err(status) => status.add_header(&mut fields).expect("it escapes its message"),
    }
    Frame::trailers(fields)
}

/// Returns the `Buffer` that charges a response to the caller's memory quota. If the response has
/// none yet, its memory is charged now.
fn buffer_of(response: &dyn parts::Response, caller: &Caller) -> Result<Arc<Buffer>> {
    if let Some(buffer) = response.buffer() {
        return Ok(buffer);
    }
    let mut buffer = caller.reply_buffer();
    buffer.grow(response.encoded_len()).map_err(|_| Error::TimedOut)?; // it may have taken effect
    Ok(Arc::new(buffer))
}

fn unsent(chunk: Vec<u8>, call: &Arc<Share>, buffer: Option<&Arc<Buffer>>) -> Bytes {
    holding(chunk, (call.clone(), buffer.map(Buffer::unsent)))
}

/// Wraps `bytes` so that `memory` is kept until these bytes are sent.
pub(super) fn holding(bytes: Vec<u8>, memory: impl Send + 'static) -> Bytes {
    struct Holding<T> {
        bytes: Vec<u8>,
        _memory: T,
    }
    impl<T> AsRef<[u8]> for Holding<T> {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Holding { bytes, _memory: memory })
}

fn streamed(
    content_type: &'static str,
    frames: impl Stream<Item = Frame<Bytes>> + Send + 'static,
) -> Response {
    with_type(content_type, Body::new(StreamBody::new(frames.map(Ok::<_, !>))))
}

pub(super) fn failure(status: Status, is_grpc: bool) -> Response {
    if is_grpc {
        return status.into_http();
    }
    let code = status.code();
    let message = status.message();
    let error = json!({ "error": message, "message": message, "code": code as i32 });
    whole_response(http_status(code), JSON, error.to_string())
}

fn http_status(code: Code) -> StatusCode {
    match code {
        Code::InvalidArgument | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::FailedPrecondition => StatusCode::PRECONDITION_FAILED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        _ => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub(super) fn whole_response(
    status: StatusCode,
    content_type: &'static str,
    body: impl Into<Bytes>,
) -> Response {
    let mut response = with_type(content_type, Body::new(Full::new(body.into())));
    *response.status_mut() = status;
    response
}

fn with_type(content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    response.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}
