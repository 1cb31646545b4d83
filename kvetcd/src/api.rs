//! What each call does, and the conversions that several need.

pub(crate) mod cluster; // members, status, alarms and health
pub(crate) mod counts; // how many keys a paged list has left
pub(crate) mod election; // locks and elections
pub(crate) mod lease; // leases
pub(crate) mod range; // reads, and compaction
pub(crate) mod snapshot; // backups
pub(crate) mod txn; // writes
pub(crate) mod watch; // streams of changes

use std::num::NonZeroU64;

use clerk::{KeyRecord, LeaseId, RangeRead};

use crate::errors::{Error, Result};
use crate::messages::KeyValue;

/// The messages of a call in one direction. An error is the last.
pub(crate) type Messages<T> = futures_util::stream::BoxStream<'static, Result<T>>;

/// An empty end means one key, and the byte 0 means no end.
fn keys_of(key: &[u8], range_end: &[u8]) -> Result<RangeRead> {
    let to = match range_end {
        _ if key.is_empty() => return Err(Error::EmptyKey),
        [] => return Ok(RangeRead::key(key)),
        [0] => None,
        end => Some(end.max(key).to_vec()),
    };
    Ok(RangeRead { from: key.to_vec(), to, ..RangeRead::default() })
}

pub(crate) fn contains(keys: &RangeRead, key: &[u8]) -> bool {
    *keys.from <= *key && keys.to.as_deref().is_none_or(|to| key < to)
}

/// Converts the id of a lease, in either direction. With the highest bit flipped, every positive id
/// is one that a client of the cluster may choose, and the order stays. 0 is no lease on both
/// sides.
fn flip(id: u64) -> u64 {
    if id << 1 == 0 { id } else { id ^ 1 << 63 }
}

fn native_lease(id: i64) -> Option<LeaseId> {
    NonZeroU64::new(flip(id.cast_unsigned())).map(LeaseId)
}

fn etcd_lease(lease: LeaseId) -> i64 {
    flip(lease.0.get()).cast_signed()
}

impl From<KeyRecord> for KeyValue {
    fn from(record: KeyRecord) -> KeyValue {
        KeyValue {
            key: record.key,
            create_revision: record.created.0.cast_signed(),
            mod_revision: record.modified.0.cast_signed(),
            version: record.writes.cast_signed(),
            value: record.value,
            lease: record.lease.map_or(0, etcd_lease),
        }
    }
}
