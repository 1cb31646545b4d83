//! Encodes a long response in chunks, as its client reads them. Each record is freed when it is
//! encoded, so the response is in memory only once.

use std::sync::Arc;

use prost::encoding::{WireType, encode_key, encode_varint};

use super::Json;
use crate::buffers::{Buffer, Buffered};
use crate::limits::CHUNK_LEN;

/// The length of the head of a gRPC frame: a compression flag, and the message length in four
/// bytes.
pub(crate) const FRAME_HEAD_LEN: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Format {
    Grpc,
    Json,
}

pub(crate) trait Response: Send + 'static {
    /// Returns the length of the response in the binary encoding, in bytes.
    fn encoded_len(&self) -> usize;
    fn encode(&self, format: Format, out: &mut Vec<u8>);
    /// Removes and returns the field that can be very long, such as a list of keys, unless it is
    /// empty.
    fn take_long_field(&mut self) -> Option<LongField>;

    /// Returns the buffer that accounts for the memory of the response, if it has one.
    fn buffer(&self) -> Option<Arc<Buffer>> {
        None
    }
}

/// The messages of a field that are not encoded yet.
pub(crate) struct LongField {
    name: &'static str,
    tag: u32,
    brackets: Brackets,
    is_first: bool,
    items: Box<dyn Iterator<Item = Box<dyn Response>> + Send>,
}

/// The text before and after the items of a field in JSON.
pub(super) struct Brackets {
    open: &'static str,
    close: &'static str,
}

/// The type of a long field: a list of messages, or an optional message.
pub(super) trait Items:
    IntoIterator<Item: Response, IntoIter: Send + 'static> + Default
{
    /// The opening and the closing bracket of the field in JSON.
    const BRACKETS: Brackets;
}

impl<T: Response> Items for Vec<T> {
    const BRACKETS: Brackets = Brackets { open: "[", close: "]" };
}

impl<T: Response> Items for Option<T> {
    const BRACKETS: Brackets = Brackets { open: "", close: "" };
}

impl LongField {
    pub(super) fn take<F: Items>(field: &mut F, name: &'static str, tag: u32) -> Option<LongField> {
        let mut items = std::mem::take(field).into_iter().peekable();
        items.peek()?;
        let items = Box::new(items.map(|item| Box::new(item) as Box<dyn Response>));
        Some(LongField { name, tag, brackets: F::BRACKETS, is_first: true, items })
    }
}

impl Format {
    pub(super) fn encode(self, message: &(impl prost::Message + Json), out: &mut Vec<u8>) {
        match self {
            Format::Grpc => message.encode_raw(out),
            Format::Json => {
                let mut text = String::new();
                message.write(&[], &mut text);
                out.extend(text.as_bytes());
            }
        }
    }
}

/// An iterator over the encoded chunks of a response. For gRPC they include the head of its frame.
pub(crate) struct Chunks {
    format: Format,
    next: Vec<u8>,
    /// The stack of long fields whose items are still being encoded, the innermost last.
    open: Vec<LongField>,
}

impl Chunks {
    pub(crate) fn new(response: &mut dyn Response, format: Format) -> Chunks {
        let len = response.encoded_len();
        let mut chunks = Chunks {
            format,
            next: Vec::with_capacity(FRAME_HEAD_LEN + len.min(CHUNK_LEN)),
            open: Vec::new(),
        };
        if format == Format::Grpc {
            chunks.next.push(0); // not compressed
            chunks.next.extend(u32::try_from(len).expect("a buffer is smaller").to_be_bytes());
        }
        chunks.begin(response, len);
        chunks
    }

    /// Returns whether the first chunk is the only one.
    pub(crate) fn is_whole(&self) -> bool {
        self.open.is_empty()
    }

    /// Starts to encode a message of `len` bytes. If it exceeds one chunk, its long field is held
    /// back for later chunks, which is valid because fields may come in any order.
    fn begin(&mut self, message: &mut dyn Response, len: usize) {
        let long = if len > CHUNK_LEN { message.take_long_field() } else { None };
        message.encode(self.format, &mut self.next);
        if let (Some(LongField { name, brackets: Brackets { open, .. }, .. }), Format::Json) =
            (&long, self.format)
        {
            self.next.pop(); // the closing brace
            let comma = if self.next.ends_with(b"{") { "" } else { "," };
            self.next.extend(format!(r#"{comma}"{name}":{open}"#).bytes());
        }
        self.open.extend(long);
    }
}

impl Iterator for Chunks {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        while let Some(field) = self.open.last_mut().filter(|_| self.next.len() < CHUNK_LEN) {
            let Some(mut item) = field.items.next() else {
                if self.format == Format::Json {
                    self.next.extend(field.brackets.close.bytes().chain(*b"}"));
                }
                self.open.pop();
                continue;
            };
            let len = item.encoded_len();
            if self.format == Format::Grpc {
                encode_key(field.tag, WireType::LengthDelimited, &mut self.next);
                encode_varint(len as u64, &mut self.next);
            } else if !std::mem::take(&mut field.is_first) {
                self.next.push(b',');
            }
            self.begin(&mut *item, len);
        }
        Some(std::mem::take(&mut self.next)).filter(|chunk| !chunk.is_empty())
    }
}

impl<T: Response> Response for Buffered<T> {
    fn encoded_len(&self) -> usize {
        self.value.encoded_len()
    }

    fn encode(&self, format: Format, out: &mut Vec<u8>) {
        self.value.encode(format, out);
    }

    fn take_long_field(&mut self) -> Option<LongField> {
        self.value.take_long_field()
    }

    fn buffer(&self) -> Option<Arc<Buffer>> {
        Some(self.buffer.clone())
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::messages::{RangeStreamResponse, TxnResponse, WatchResponse};

    fn check<T: Response + prost::Message + Json + Clone>(json: Value) {
        let whole = T::read(&json, &[]).unwrap();
        let [binary, text] = [Format::Grpc, Format::Json].map(|format| {
            let chunks = Vec::from_iter(Chunks::new(&mut whole.clone(), format));
            assert!(chunks.len() > 1 && chunks.iter().all(|chunk| chunk.len() < 2 * CHUNK_LEN));
            chunks.concat()
        });
        assert_eq!(binary[1..5], u32::try_from(binary.len() - 5).unwrap().to_be_bytes());
        assert!(T::decode(&binary[5..]).unwrap() == whole);
        assert!(T::read(&serde_json::from_slice(&text).unwrap(), &[]).unwrap() == whole);
    }

    #[test]
    fn every_long_field_is_sent_in_chunks_that_make_the_whole_message() {
        let kv = json!({"key": "aw==", "value": "A".repeat(20_000)});
        let range = json!({"count": 10, "kvs": vec![&kv; 10]});
        let delete = json!({"response_delete_range": {"prev_kvs": vec![&kv; 10]}});
        let nested = json!({"response_txn": {"responses": [delete, {"response_put": {}}]}});
        check::<TxnResponse>(json!({"responses": [nested, {"response_range": range}]}));
        check::<RangeStreamResponse>(json!({"range_response": range}));
        check::<WatchResponse>(json!({"events": vec![json!({"kv": kv}); 10]}));
    }
}
