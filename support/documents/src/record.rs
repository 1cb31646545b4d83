//! The JSON forms of a key with its value, with or without metadata, and of a number of keys.

use raft::Index;
use serde::Serialize;
use wire::KeyRecord;

use crate::{LeaseFields, text_or_base64};

/// A key and optionally its value, each as text or, if it is not UTF-8, in base 64.
#[derive(Serialize)]
pub struct Pair<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    /// The length of the whole value, if it is truncated.
    #[serde(skip_serializing_if = "Option::is_none")]
    length: Option<usize>,
}

impl<'a> Pair<'a> {
    pub fn new(key: &'a [u8], value: Option<&'a [u8]>) -> Pair<'a> {
        Pair::truncated(key, value, usize::MAX)
    }

    /// Returns the key of `record`, with its value unless `keys_only`.
    pub fn of(record: &'a KeyRecord, keys_only: bool) -> Pair<'a> {
        Pair::new(&record.key, (!keys_only).then_some(&record.value))
    }

    /// Returns a pair with at most `len_max` bytes of the value.
    pub fn truncated(key: &'a [u8], value: Option<&'a [u8]>, len_max: usize) -> Pair<'a> {
        let length = value.map(<[u8]>::len).filter(|len| len_max < *len);
        let value = value.map(|value| &value[..value.len().min(len_max)]);
        let (key, key_b64) = text_or_base64(key);
        let (value, value_b64) = value.map_or((None, None), text_or_base64);
        Pair { key, key_b64, value, value_b64, length }
    }

    /// Returns the most bytes that the key and the value take in JSON, if each `\u` escape counts
    /// as one.
    pub fn escaped_len_max(&self) -> usize {
        let escaped_len = |text: &str| {
            let escapes =
                text.bytes().filter(|byte| matches!(byte, b'\x08'..=b'\r' | b'"' | b'\\'));
            text.len() + escapes.count()
        };
        let texts = [self.key, self.key_b64.as_deref(), self.value, self.value_b64.as_deref()];
        texts.into_iter().flatten().map(escaped_len).sum()
    }
}

/// A key as it is now, in the result of a get, a scan or a dump.
#[derive(Serialize)]
pub struct Item<'a> {
    #[serde(flatten)]
    pair: Pair<'a>,
    version: u64,
    modified: u64,
    /// The log position of the read. Only a get has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    #[serde(flatten)]
    lease: Option<LeaseFields>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remaining_ms: Option<u64>,
}

impl<'a> Item<'a> {
    /// Adds the metadata of `record` to `pair`.
    pub fn new(pair: Pair<'a>, record: &KeyRecord, position: Option<Index>) -> Item<'a> {
        Item {
            pair,
            version: record.version,
            modified: record.modified.0,
            position: position.map(|position| position.0),
            lease: record.lease.map(LeaseFields::from),
            remaining_ms: record.lease.and(record.remaining_ms),
        }
    }
}

/// The number of keys that a range had at a log position.
#[derive(Serialize)]
pub struct Counted {
    pub position: u64,
    pub keys: u64,
}

/// A key with its value and full metadata, as read from the key history.
#[derive(Serialize)]
pub struct Record<'a> {
    #[serde(flatten)]
    pair: Pair<'a>,
    version: u64,
    modified: u64,
    created: u64,
    writes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    #[serde(flatten)]
    lease: Option<LeaseFields>,
}

impl<'a> Record<'a> {
    /// Adds the metadata of `record` to `pair`.
    pub fn new(pair: Pair<'a>, record: &KeyRecord, position: Option<Index>) -> Record<'a> {
        Record {
            pair,
            version: record.version,
            modified: record.modified.0,
            created: record.created.0,
            writes: record.writes,
            position: position.map(|position| position.0),
            lease: record.lease.map(LeaseFields::from),
        }
    }
}
