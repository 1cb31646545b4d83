//! What a span of the log has done to some keys. `kvarchive span` writes it, and `kvcli revert`
//! reads it. It is not meant for scripts.

use std::num::NonZeroU64;

use serde::{Deserialize, Serialize};
use wire::{KeyRecord, LeaseId};

use crate::Authors;

/// The keys that differ between two log positions.
#[derive(Serialize, Deserialize)]
pub struct Span {
    pub start: u64,
    pub end: u64,
    /// The position up to which every entry has counted for [`SpanKey::is_recreated`].
    pub followed_until: u64,
    /// The keys, in order.
    pub keys: Vec<SpanKey>,
}

/// A key whose value or lease a span has changed.
#[derive(Serialize, Deserialize)]
pub struct SpanKey {
    #[serde(with = "crate::base64")]
    pub key: Vec<u8>,
    /// The key at the start of the span, if it existed.
    pub earlier: Option<EarlierValue>,
    /// The key's version at the end of the span, if it existed.
    pub end_version: Option<u64>,
    /// Whether the span has deleted the key, and a later entry has created it again.
    pub is_recreated: bool,
    /// Who has changed the key within the span.
    #[serde(default)]
    pub authors: Authors,
}

/// The content of a key before a span.
#[derive(Serialize, Deserialize)]
pub struct EarlierValue {
    #[serde(with = "crate::base64")]
    pub value: Vec<u8>,
    pub lease: Option<NonZeroU64>,
    /// The time that the lease had left when the value was replaced, if that is known.
    pub remaining_ms: Option<u64>,
}

impl SpanKey {
    /// Returns the change between the records of one key at the start and the end of a span, or
    /// `None` if value and lease are the same.
    pub fn between(earlier: Option<KeyRecord>, later: Option<KeyRecord>) -> Option<SpanKey> {
        if have_same_content(earlier.as_ref(), later.as_ref()) {
            return None;
        }
        Some(SpanKey {
            key: earlier.as_ref().or(later.as_ref())?.key.clone(),
            earlier: earlier.map(|KeyRecord { value, lease, remaining_ms, .. }| EarlierValue {
                value,
                lease: lease.map(|lease| lease.0),
                remaining_ms,
            }),
            end_version: later.map(|record| record.version),
            is_recreated: false,
            authors: Authors::default(),
        })
    }

    /// Returns the key's record at the start of the span, without its version and positions.
    pub fn into_earlier(self) -> Option<KeyRecord> {
        let EarlierValue { value, lease, remaining_ms } = self.earlier?;
        let lease = lease.map(LeaseId);
        Some(KeyRecord { key: self.key, value, lease, remaining_ms, ..KeyRecord::default() })
    }
}

/// Returns whether two records of a key have the same value and lease, or are both missing.
pub fn have_same_content(one: Option<&KeyRecord>, other: Option<&KeyRecord>) -> bool {
    one.map(|it| (&it.value, it.lease)) == other.map(|it| (&it.value, it.lease))
}
