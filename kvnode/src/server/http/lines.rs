//! Writes keys, changes, leases and locks as lines of compact JSON.

use documents::{Event, Item, ListedClaim, ListedLease, ListedRole, Pair, Record, Start};
use node::limits::PAGE_BYTES_MAX;
use raft::Index;
use serde::Serialize;
use wire::{Change, ChangeKind, Holder, KeyEvent, KeyRecord, LeaseStatus, LockClaim, User};

use crate::server::compact_json::write_line as line;

/// Enough bytes for the fields of a line other than the key and the value.
const OTHER_FIELDS_LEN: usize = 1 << 10;

/// The first line of the answer that tells a client who it is.
#[derive(Serialize)]
struct Caller<'a> {
    name: Option<&'a str>,
    enforced: bool,
}

pub(crate) fn key(key: &[u8], out: &mut Vec<u8>) {
    line(&Pair::new(key, None), out);
}

pub(crate) fn item(item: &KeyRecord, cut: usize, out: &mut Vec<u8>) {
    let pair = reserve_pair(&item.key, Some(&item.value), cut, out);
    line(&Item::new(pair, item, None), out);
}

pub(crate) fn record(record: &KeyRecord, cut: usize, out: &mut Vec<u8>) {
    let pair = reserve_pair(&record.key, Some(&record.value), cut, out);
    line(&Record::new(pair, record, None), out);
}

pub(crate) fn change(change: &Change, out: &mut Vec<u8>) {
    line(&event_of(change, usize::MAX, out), out);
}

pub(crate) fn event(event: &KeyEvent, cut: usize, out: &mut Vec<u8>) {
    let change = Change::from(event.clone());
    line(&event_of(&change, cut, out).dated(Some(event.age_ms), Some(event.wall_ms)), out);
}

/// Writes the JSON line with the event `exists`, which shows a key's value at `oldest`, the log
/// position where its history begins, or from which a watch knows it.
pub(crate) fn exists(record: &KeyRecord, oldest: Index, cut: usize, out: &mut Vec<u8>) {
    let pair = reserve_pair(&record.key, Some(&record.value), cut, out);
    line(&Event::new("exists", oldest).of_key(pair, record.version), out);
}

/// Writes the JSON line with an event that has no key, such as `complete`.
pub(crate) fn marker(event: &'static str, position: Index, out: &mut Vec<u8>) {
    line(&Event::new(event, position), out);
}

pub(crate) fn lease(lease: &LeaseStatus, holder: &Holder, now_ms: u64, out: &mut Vec<u8>) {
    line(&ListedLease::new(lease, holder_at(holder, now_ms)), out);
}

pub(crate) fn claim(claim: &LockClaim, holder: &Holder, now_ms: u64, out: &mut Vec<u8>) {
    line(&ListedClaim::new(claim, holder_at(holder, now_ms)), out);
}

/// Writes a line for the user, and one for each of its roles.
pub(crate) fn caller(user: Option<&User>, enforced: bool, out: &mut Vec<u8>) {
    line(&Caller { name: user.map(|user| user.name.as_str()), enforced }, out);
    for grant in user.iter().flat_map(|user| &user.grants) {
        line(&ListedRole::new(grant), out);
    }
}

fn event_of<'a>(change: &'a Change, cut: usize, out: &mut Vec<u8>) -> Event<'a> {
    let has_value = matches!(change.kind, ChangeKind::Put | ChangeKind::Append);
    let pair = reserve_pair(&change.key, has_value.then_some(&change.value), cut, out);
    let event = Event::new(change.kind.name(), change.position);
    event.of_key(pair, change.version).by(change.user.as_deref())
}

/// Returns a key with at most `cut` bytes of its value. For a large value, it reserves the exact
/// room in `out`, because doubling the buffer could waste as much again.
fn reserve_pair<'a>(
    key: &'a [u8],
    value: Option<&'a [u8]>,
    cut: usize,
    out: &mut Vec<u8>,
) -> Pair<'a> {
    let pair = Pair::truncated(key, value, cut);
    if value.is_some_and(|value| PAGE_BYTES_MAX < value.len().min(cut)) {
        out.reserve_exact(pair.escaped_len_max() + OTHER_FIELDS_LEN);
    }
    pair
}

/// Describes the holder of a lease or lock at the cluster time `now_ms`.
fn holder_at(holder: &Holder, now_ms: u64) -> documents::Holder {
    let known = |text: &String| (!text.is_empty()).then(|| text.clone());
    let age_ms = (*holder != Holder::default()).then(|| now_ms.saturating_sub(holder.since_ms));
    documents::Holder {
        user: known(&holder.user),
        host: known(&holder.host),
        start: Start::AgeMs(age_ms),
    }
}
