//! Reads the requests of one call. Each is decoded only when it is complete, and its size is
//! checked before every step that can make it larger.

use std::any::TypeId;
use std::borrow::Cow;
use std::io::Read as _;
use std::sync::Arc;

use flate2::bufread::MultiGzDecoder;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use hyper::body::Bytes;
use prost::encoding::{DecodeContext, WireType, decode_key, skip_field};
use tokio::sync::Mutex;
use tonic::Code;
use wire::limits::TXN_ITEMS_MAX;

use crate::api::Messages;
use crate::errors::{Error, Result};
use crate::limits::{JSON_VALUES_MAX, SHORT_LEN_MAX};
use crate::messages::json::Splitter;
use crate::messages::parts::{FRAME_HEAD_LEN, Format};
use crate::messages::{Json, TxnRequest};
use crate::shares::Share;

pub(super) trait Request: prost::Message + Json + 'static {}
impl<T: prost::Message + Json + 'static> Request for T {}

pub(super) struct Requests {
    pub(super) body: Messages<Bytes>,
    /// Whether the method takes a stream of requests, and not just one.
    pub(super) has_many: bool,
    pub(super) format: Format,
    /// Longest request as it arrives, and after decompression, in bytes.
    pub(super) len_max: usize,
    /// Longest request in its binary encoding, in bytes.
    pub(super) encoded_len_max: usize,
    /// The lock with which the calls of a connection take turns at decompressing.
    pub(super) gzip_lock: Arc<Mutex<()>>,
    /// The memory charged for the latest request.
    pub(super) memory: Share,
    /// The bytes that have arrived and are not decoded yet.
    pub(super) unread: Bytes,
}

impl Requests {
    pub(super) async fn next<Q: Request>(&mut self) -> Result<Option<Q>> {
        self.memory = self.memory.account.charge(0);
        let request = match self.format {
            Format::Grpc => self.next_frame().await?.map(|bytes| decode::<Q>(&bytes)),
            Format::Json => self.next_object().await?.map(|text| parse(&text)),
        };
        let Some(request) = request.transpose()? else { return Ok(None) };
        let len = request.encoded_len();
        if len > self.encoded_len_max {
            return Err(Error::TooLarge);
        }
        self.hold(2 * len)?; // the clerk has a copy
        Ok(Some(request))
    }

    /// Reads the request of a unary call. An empty body is an empty request.
    pub(super) async fn only<Q: Request>(&mut self) -> Result<Q> {
        let request = self.next().await?.unwrap_or_default();
        // HTTP/1 can use the connection again only after the end of the body.
        while self.has_more().await? {
            self.unread = Bytes::new(); // `clear` would keep its memory
        }
        Ok(request)
    }

    /// Discards the rest of the request body, unless the method takes a stream of requests.
    /// Otherwise any extra bytes that a client sends would stay in memory until the call ends.
    pub(super) fn skip_rest_unless_stream(&mut self) {
        if !self.has_many {
            self.body = stream::empty().boxed();
            self.unread = Bytes::new();
        }
    }

    /// Charges a request of `len` bytes to the memory quota, less the part that the fixed charge
    /// for each call already covers.
    fn hold(&mut self, len: usize) -> Result<()> {
        self.memory.grow_to(len.saturating_sub(2 * SHORT_LEN_MAX))
    }

    /// Waits until `unread` has bytes, or the body has ended.
    async fn has_more(&mut self) -> Result<bool> {
        while self.unread.is_empty() {
            let Some(bytes) = self.body.try_next().await? else { return Ok(false) };
            self.unread = bytes;
        }
        Ok(true)
    }

    async fn read_exact(&mut self, len: usize) -> Result<Bytes> {
        if len <= self.unread.len() {
            return Ok(self.unread.split_to(len));
        }
        let mut bytes = Vec::new();
        while bytes.len() < len {
            if !self.has_more().await? {
                return Err(malformed("it is cut off"));
            }
            bytes
                .extend_from_slice(&self.unread.split_to(self.unread.len().min(len - bytes.len())));
            self.hold(bytes.capacity())?;
        }
        Ok(bytes.into())
    }

    async fn next_frame(&mut self) -> Result<Option<Bytes>> {
        if !self.has_more().await? {
            return Ok(None);
        }
        let head = self.read_exact(FRAME_HEAD_LEN).await?;
        let len = u32::from_be_bytes([head[1], head[2], head[3], head[4]]) as usize;
        if len > self.len_max {
            return Err(Error::TooLarge);
        }
        let message = self.read_exact(len).await?;
        if head[0] == 0 {
            return Ok(Some(message));
        }
        decompress(&message, self.len_max, &self.gzip_lock).await.map(Some)
    }

    /// Reads the text of the next JSON object. At the end of the body it returns any incomplete
    /// rest.
    async fn next_object(&mut self) -> Result<Option<Vec<u8>>> {
        let mut text = Vec::new();
        let mut splitter = Splitter::default();
        let mut end = None;
        while end.is_none() && self.has_more().await? {
            end = self.unread.iter().position(|byte| splitter.is_end(*byte));
            let len = end.map_or(self.unread.len(), |end| end + 1);
            text.extend_from_slice(&self.unread.split_to(len));
            if text.len() > self.len_max || splitter.values > JSON_VALUES_MAX {
                return Err(Error::TooLarge);
            }
            self.hold(text.capacity())?;
        }
        Ok((!text.trim_ascii().is_empty()).then_some(text))
    }
}

/// Decompresses a request. Stops just after `len_max` bytes, so that a small request cannot fill
/// the memory.
async fn decompress(gzip: &[u8], len_max: usize, turn: &Mutex<()>) -> Result<Bytes> {
    // A few bytes may cause milliseconds of work, so other connections go first.
    let _turn = turn.lock().await;
    tokio::task::yield_now().await;
    let mut plain = Vec::new();
    MultiGzDecoder::new(gzip)
        .take(len_max as u64 + 1)
        .read_to_end(&mut plain)
        .map_err(malformed)?;
    if plain.len() > len_max { Err(Error::TooLarge) } else { Ok(plain.into()) }
}

fn decode<Q: Request>(bytes: &[u8]) -> Result<Q> {
    // No other request has lists of messages.
    if TypeId::of::<Q>() == TypeId::of::<TxnRequest>() {
        check_txn_items(bytes)?;
    }
    Q::decode(bytes).map_err(malformed)
}

fn parse<Q: Request>(bytes: &[u8]) -> Result<Q> {
    // Text that had to be converted is UTF-16, in which `Splitter` cannot count the values.
    let Ok(Cow::Borrowed(text)) = text::decode(bytes) else {
        return Err(Error::invalid("bad JSON: it is in another encoding than UTF-8"));
    };
    let value = serde_json::from_str(text);
    let value = value.map_err(|error| Error::invalid(format!("bad JSON: {error}")))?;
    Q::read(&value, &[]).map_err(Error::invalid)
}

fn malformed(why: impl std::fmt::Display) -> Error {
    Error::Other(Code::Internal, format!("kvetcd: cannot decode the request: {why}"))
}

/// Refuses an encoded transaction with too many items. An item of two bytes takes 112 when decoded.
fn check_txn_items(txn: &[u8]) -> Result<()> {
    // The field numbers in `TxnRequest`, and that of the nested transaction in `RequestOp`.
    const COMPARE: u32 = 1;
    const SUCCESS: u32 = 2;
    const FAILURE: u32 = 3;
    const REQUEST_TXN: u32 = 4;
    #[derive(Clone, Copy, PartialEq)]
    enum Message {
        Txn,
        Op,
    }

    let mut messages = vec![(txn, Message::Txn)];
    let mut count = 0;
    while let Some((mut rest, message)) = messages.pop() {
        while !rest.is_empty() {
            let (tag, kind) = decode_key(&mut rest).map_err(malformed)?;
            let start = rest;
            skip_field(kind, tag, &mut rest, DecodeContext::default()).map_err(malformed)?;
            match (message, tag, kind) {
                (Message::Txn, COMPARE, _) => {}
                (Message::Txn, SUCCESS | FAILURE, WireType::LengthDelimited)
                | (Message::Op, REQUEST_TXN, WireType::LengthDelimited) => {
                    let mut inner = &start[..start.len() - rest.len()];
                    prost::decode_length_delimiter(&mut inner).map_err(malformed)?;
                    let nested = if message == Message::Txn { Message::Op } else { Message::Txn };
                    messages.push((inner, nested));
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

#[cfg(test)]
mod tests {
    use std::io::Read as _;

    use flate2::Compression;
    use flate2::read::GzEncoder;

    use super::{Arc, Error, Mutex, TXN_ITEMS_MAX, check_txn_items, decompress, parse};
    use crate::messages::{Compare, RequestOp, TxnRequest};

    #[tokio::test]
    async fn decompression_on_one_connection_does_not_starve_another() {
        let call =
            |turn: Arc<Mutex<()>>| tokio::spawn(async move { decompress(b"", 1, &turn).await });
        let busy = Arc::new(Mutex::new(()));
        let earlier = [(); 20].map(|()| call(busy.clone()));
        let _is_no_gzip = call(Arc::default()).await.unwrap();
        assert!(earlier.iter().filter(|call| call.is_finished()).count() < 5);
    }

    /// A gzip bomb is refused without being decompressed to its end. Its trailer is cut off, so a
    /// decoder that got there would report a malformed request instead.
    #[tokio::test]
    async fn decompression_stops_at_the_size_limit() {
        const PLAIN_LEN: usize = 1 << 20;
        let plain = vec![0; PLAIN_LEN];
        let mut gzip = Vec::new();
        GzEncoder::new(&plain[..], Compression::fast()).read_to_end(&mut gzip).unwrap();
        let lock = Mutex::new(());
        assert_eq!(decompress(&gzip, PLAIN_LEN, &lock).await.unwrap().len(), PLAIN_LEN);

        gzip.pop();
        assert!(matches!(decompress(&gzip, PLAIN_LEN, &lock).await, Err(Error::Other(..))));
        assert_eq!(decompress(&gzip, 1024, &lock).await, Err(Error::TooLarge));
    }

    #[test]
    fn the_item_limit_of_an_encoded_transaction_also_counts_items_in_nested_transactions() {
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

    #[test]
    fn json_may_have_a_byte_order_mark_but_may_not_be_utf_16() {
        assert_eq!(parse::<TxnRequest>(b"\xef\xbb\xbf{}"), Ok(TxnRequest::default()));
        assert!(parse::<TxnRequest>(b"\xfe\xff\0{\0}").is_err());
    }
}
