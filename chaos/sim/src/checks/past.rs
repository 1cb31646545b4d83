//! The model of range reads. It works on whole copies of the keys, where a node uses its history.

use std::collections::BTreeMap;

use wire::{KeyRecord, RangeRead};

pub(crate) type Records = BTreeMap<Vec<u8>, KeyRecord>;

pub(crate) fn is_within(key: &[u8], from: &[u8], to: Option<&[u8]>) -> bool {
    from <= key && to.is_none_or(|to| key < to)
}

/// Returns the records that a range read selects from `all`, and the count that it reports.
pub(crate) fn select(all: &Records, read: &RangeRead) -> (Vec<KeyRecord>, u64) {
    let mut found: Vec<KeyRecord> = all
        .values()
        .filter(|record| is_within(&record.key, &read.from, read.to.as_deref()))
        .cloned()
        .collect();
    let count = found.len();
    if read.descending {
        found.reverse();
    }
    found.truncate(read.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(count));
    if read.keys_only {
        for record in &mut found {
            record.value.clear();
        }
    }
    let count = if read.count { count } else { found.len() };
    (found, count as u64)
}
