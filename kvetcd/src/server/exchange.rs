//! The messages of one call, as gRPC or as JSON. Their bytes count for the caller from when they
//! arrive until they are sent.

use std::sync::{Arc, Mutex};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::{BodyExt as _, Full, StreamBody};
use hyper::StatusCode;
use hyper::body::{Bytes, Frame, Incoming};
use hyper::header::{CONTENT_TYPE, HeaderValue};
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use serde_json::json;
use tonic::body::Body;
use tonic::codec::{BufferSettings, EncodeBody};
use tonic::{Code, Status, Streaming};
use tonic_prost::{ProstDecoder, ProstEncoder};
use wire::limits::TXN_ITEMS_MAX;

use crate::api::Messages;
use crate::errors::{Error, Result};
use crate::limits::{CALL_BYTES, JSON_VALUES_MAX, REQUEST_LEN_MAX};
use crate::locked;
use crate::messages::Json;
use crate::messages::json::Splitter;
use crate::shares::{Account, Share};
use crate::users::User;

pub(super) type Response = hyper::Response<Body>;

pub(super) trait Message: prost::Message + Json + 'static {}
impl<T: prost::Message + Json + 'static> Message for T {}

pub(super) const GRPC: &str = "application/grpc";
pub(super) const JSON: &str = "application/json";

pub(super) struct Exchange {
    pub(super) user: Arc<User>,
    pub(super) is_grpc: bool,
    /// Only a transaction has lists of messages.
    pub(super) is_txn: bool,
    /// The client wants an error instead of a silent stream while there is no leader.
    pub(super) needs_leader: bool,
    pub(super) memory: Arc<Account>,
    /// Longest request, in bytes.
    pub(super) len_max: usize,
}

impl Exchange {
    /// One request and one response.
    pub(super) async fn unary<Q: Message, R: Message, F: Future<Output = Result<R>>>(
        self,
        body: Incoming,
        handle: impl FnOnce(Q) -> F,
    ) -> Result<Response> {
        let call = self.memory.take(CALL_BYTES)?;
        let whole = async {
            // It is decoded only when it is complete, since it may be far larger then.
            let (mut chunks, mut bytes, mut memory) =
                (chunks(body), Vec::new(), self.memory.charge(0));
            while let Some(chunk) = chunks.try_next().await? {
                if bytes.len() + chunk.len() > self.len_max {
                    return Err(Error::TooLarge);
                }
                memory.grow(2 * chunk.len())?; // the clerk has a copy
                bytes.extend_from_slice(&chunk);
            }
            Ok((bytes, memory))
        };
        let whole = tokio::time::timeout(self.user.gateway.options.client_timeout, whole).await;
        let (bytes, memory) = whole.map_err(|_| Error::TimedOut)??;
        // A frame of gRPC begins with 0 for no compression, and its length.
        if self.is_grpc
            && self.is_txn
            && let [0, _, _, _, _, message @ ..] = &bytes[..]
        {
            check_txn_items(message)?;
        }
        let request = self.decode::<Q>(stream::iter([Ok(bytes.into())]).boxed()).try_next().await?;
        let request = request.unwrap_or_default();
        if request.encoded_len() > REQUEST_LEN_MAX {
            return Err(Error::TooLarge);
        }
        let response = handle(request).await?;
        drop(memory);
        if response.encoded_len() > CALL_BYTES && !self.memory.has_room(response.encoded_len()) {
            return Err(Error::TimedOut); // a write has taken effect
        }
        if self.is_grpc {
            return Ok(self.encode(stream::iter([Ok(response)]).boxed(), call));
        }
        let mut text = String::new();
        response.write(&[], &mut text);
        Ok(whole_response(StatusCode::OK, JSON, counted(text.into(), &self.memory)))
    }

    /// Any number of both.
    pub(super) async fn streaming<Q: Message, R: Message>(
        self,
        body: Incoming,
        handle: impl FnOnce(Messages<Q>) -> Messages<R>,
    ) -> Result<Response> {
        let call = self.memory.take(CALL_BYTES)?;
        // A buffer keeps its size, so the longest request counts until the stream ends.
        let (mut buffer, pending) = (self.memory.charge(0), Arc::new(Mutex::new(0)));
        let arrived = pending.clone();
        let chunks = chunks(body).map(move |chunk| {
            let (chunk, mut pending) = (chunk?, locked(&arrived));
            *pending += chunk.len();
            if *pending > CALL_BYTES + buffer.amount() {
                buffer.grow(*pending - buffer.amount())?;
            }
            Ok(chunk)
        });
        let requests = self.decode(chunks.boxed()).inspect(move |_| *locked(&pending) = 0);
        let (user, needs_leader) = (self.user.clone(), self.needs_leader);
        let running = Some((handle(requests.boxed()), user));
        let responses = stream::unfold(running, move |running| async move {
            let (mut responses, user) = running?;
            let next = tokio::select! {
                biased;
                error = user.gateway.interruption(needs_leader) => Err(error),
                () = user.revoked() => Err(Error::InvalidToken),
                next = responses.next() => next?,
            };
            let running = next.is_ok().then_some((responses, user));
            Some((next, running))
        });
        Ok(self.encode(responses.boxed(), call))
    }

    fn decode<Q: Message>(&self, chunks: Messages<Bytes>) -> Messages<Q> {
        if !self.is_grpc {
            let parse = |text: Result<Vec<u8>>| {
                let value = serde_json::from_slice(&text?);
                let value = value.map_err(|error| Error::invalid(format!("bad JSON: {error}")))?;
                Q::read(&value, &[]).map_err(Error::invalid)
            };
            return objects(chunks, self.len_max).map(parse).boxed();
        }
        let body = StreamBody::new(chunks.map_ok(Frame::data).map_err(Status::from));
        let requests =
            Streaming::new_request(ProstDecoder::new(buffers()), body, None, Some(self.len_max));
        let explain = |status: Status| match status.code() {
            Code::OutOfRange => Error::TooLarge,
            code => Error::Other(code, status.message().to_owned()),
        };
        requests.map_err(explain).boxed()
    }

    fn encode<R: Message>(self, responses: Messages<R>, call: Share) -> Response {
        let responses = responses.map_err(Status::from);
        let (content_type, body) = if self.is_grpc {
            let encoder = ProstEncoder::new(buffers());
            (
                GRPC,
                Body::new(EncodeBody::new_server(
                    encoder,
                    responses,
                    None,
                    Default::default(),
                    None,
                )),
            )
        } else {
            // Some clients expect one message in each chunk.
            let lines = responses.map(|next| Ok::<_, Status>(Frame::data(Bytes::from(line(next)))));
            (JSON, Body::new(StreamBody::new(lines)))
        };
        let body = body.map_frame(move |frame| {
            let _until_the_end = &call;
            frame.map_data(|bytes| counted(bytes, &self.memory))
        });
        with_type(content_type, Body::new(body))
    }
}

/// Refuses an encoded transaction with too many items. One of two bytes takes 112 when decoded.
fn check_txn_items(txn: &[u8]) -> Result<()> {
    let malformed = |error: prost::DecodeError| Error::Other(Code::Internal, error.to_string());
    // Each is a `TxnRequest`, or else a `RequestOp`.
    let (mut messages, mut count) = (vec![(txn, true)], 0);
    while let Some((mut rest, is_txn)) = messages.pop() {
        while !rest.is_empty() {
            let (tag, kind) = decode_key(&mut rest).map_err(malformed)?;
            let start = rest;
            skip_field(kind, tag, &mut rest, DecodeContext::default()).map_err(malformed)?;
            match (is_txn, tag, kind) {
                (true, 1, _) => {}
                (true, 2 | 3, WireType::LengthDelimited)
                | (false, 4, WireType::LengthDelimited) => {
                    let mut inner = &start[..start.len() - rest.len()];
                    prost::decode_length_delimiter(&mut inner).map_err(malformed)?;
                    messages.push((inner, !is_txn));
                }
                _ => continue,
            }
            count += 1;
            // A nested transaction has counted twice.
            if count > 2 * TXN_ITEMS_MAX {
                return Err(Error::TooManyOps);
            }
        }
    }
    Ok(())
}

/// Most messages are short.
fn buffers() -> BufferSettings {
    BufferSettings::new(512, CALL_BYTES)
}

fn chunks(body: Incoming) -> Messages<Bytes> {
    body.into_data_stream()
        .map_err(|error| Error::Other(Code::Cancelled, error.to_string()))
        .boxed()
}

/// The text of each object, and at the end whatever else there is.
fn objects(chunks: Messages<Bytes>, len_max: usize) -> Messages<Vec<u8>> {
    let start = (chunks.fuse(), Bytes::new());
    let objects = stream::try_unfold(start, move |(mut chunks, mut rest)| async move {
        let (mut text, mut splitter) = (Vec::new(), Splitter::default());
        loop {
            let end = rest.iter().position(|byte| splitter.is_end(*byte));
            text.extend_from_slice(&rest.split_to(end.map_or(rest.len(), |end| end + 1)));
            if text.len() > len_max || splitter.values > JSON_VALUES_MAX {
                return Err(Error::TooLarge);
            }
            match if end.is_none() { chunks.try_next().await? } else { None } {
                Some(chunk) => rest = chunk,
                None => {
                    return Ok((!text.trim_ascii().is_empty()).then_some((text, (chunks, rest))));
                }
            }
        }
    });
    objects.boxed()
}

/// A message of a stream as JSON.
fn line(next: Result<impl Json, Status>) -> String {
    match next {
        Ok(response) => {
            let mut text = r#"{"result":"#.to_owned();
            response.write(&[], &mut text);
            text + "}\n"
        }
        Err(status) => {
            let http = http_status(status.code());
            let error = json!({
                "grpc_code": status.code() as i32,
                "http_code": http.as_u16(),
                "http_status": http.canonical_reason(),
                "message": status.message(),
            });
            format!("{}\n", json!({ "error": error }))
        }
    }
}

/// The same bytes, which count for the account until they are dropped.
pub(super) fn counted(bytes: Bytes, account: &Arc<Account>) -> Bytes {
    struct Counted {
        _memory: Share,
        bytes: Bytes,
    }
    impl AsRef<[u8]> for Counted {
        fn as_ref(&self) -> &[u8] {
            &self.bytes
        }
    }
    Bytes::from_owner(Counted { _memory: account.charge(bytes.len()), bytes })
}

pub(super) fn failure(status: Status, is_grpc: bool) -> Response {
    if is_grpc {
        return status.into_http();
    }
    let (code, message) = (status.code(), status.message());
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

#[cfg(test)]
mod tests {
    use super::{Error, TXN_ITEMS_MAX, check_txn_items};
    use crate::messages::{Compare, RequestOp, TxnRequest};

    #[test]
    fn nested_items_are_counted_without_decoding_them() {
        let check = |count: usize| {
            let inner =
                TxnRequest { compare: vec![Compare::default(); count], ..Default::default() };
            let op = RequestOp { request_txn: Some(Box::new(inner)), ..Default::default() };
            let outer = TxnRequest { failure: vec![op], ..Default::default() };
            check_txn_items(&prost::Message::encode_to_vec(&outer))
        };
        assert_eq!(check(TXN_ITEMS_MAX), Ok(()));
        assert_eq!(check(2 * TXN_ITEMS_MAX), Err(Error::TooManyOps));
    }
}
