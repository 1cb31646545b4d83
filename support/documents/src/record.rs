//! The JSON forms of a key with its value, with or without metadata.

use serde::Serialize;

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
}

impl<'a> Pair<'a> {
    pub fn new(key: &'a [u8], value: Option<&'a [u8]>) -> Pair<'a> {
        let (key, key_b64) = text_or_base64(key);
        let (value, value_b64) = value.map_or((None, None), text_or_base64);
        Pair { key, key_b64, value, value_b64 }
    }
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
    pub fn new(
        record: &'a wire::KeyRecord,
        keys_only: bool,
        position: Option<raft::Index>,
    ) -> Record<'a> {
        Record {
            pair: Pair::new(&record.key, (!keys_only).then_some(&record.value)),
            version: record.version,
            modified: record.modified.0,
            created: record.created.0,
            writes: record.writes,
            position: position.map(|position| position.0),
            lease: record.lease.map(LeaseFields::from),
        }
    }
}
