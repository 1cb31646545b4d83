//! Keys, changes, leases and locks as JSON, with the fields that `kvcli -o jsonl` prints.

use documents::text_or_base64;
use node::limits::PAGE_BYTES_MAX;
use raft::Index;
use serde::Serialize;
use wire::{
    Change, ChangeKind, Holder, KeyEvent, KeyRecord, LeaseId, LeaseStatus, LockClaim, User,
};

/// Enough bytes for the fields that follow the value in a line.
const OTHER_FIELDS_LEN: usize = 1 << 10;

/// A JSON object that is being written. Its fields keep their order.
struct Line<'a> {
    out: &'a mut Vec<u8>,
    separator: u8,
}

impl<'a> Line<'a> {
    fn new(out: &'a mut Vec<u8>) -> Line<'a> {
        Line { out, separator: b'{' }
    }

    fn field(self, name: &str, value: impl Serialize) -> Self {
        self.out.push(self.separator);
        serde_json::to_writer(&mut *self.out, name).expect("memory does not fail");
        self.out.push(b':');
        serde_json::to_writer(&mut *self.out, &value).expect("memory does not fail");
        Line { separator: b',', ..self }
    }

    fn optional(self, name: &str, value: Option<impl Serialize>) -> Self {
        match value {
            Some(value) => self.field(name, value),
            None => self,
        }
    }

    fn bytes(self, name: &str, bytes: &[u8]) -> Self {
        match text_or_base64(bytes) {
            (Some(text), _) => {
                // Escapes can make a text six times as long, and doubling the buffer could waste as
                // much again.
                if PAGE_BYTES_MAX < text.len() {
                    let escapes = text.bytes().filter(|byte| matches!(byte, ..b' ' | b'"' | b'\\'));
                    self.out.reserve_exact(text.len() + 5 * escapes.count() + OTHER_FIELDS_LEN);
                }
                self.field(name, text)
            }
            (_, base64) => self.field(&format!("{name}_b64"), base64),
        }
    }

    /// Adds the fields for a key, its value and its version. A value of more than `cut` bytes is
    /// cut, and comes with its length.
    fn pair(self, key: &[u8], value: Option<&[u8]>, version: u64, cut: usize) -> Self {
        let mut line = self.bytes("key", key);
        if let Some(value) = value {
            line = line
                .bytes("value", &value[..value.len().min(cut)])
                .optional("length", (cut < value.len()).then_some(value.len()));
        }
        line.field("version", version)
    }

    /// Adds the id of `lease`, if there is one, as the number `lease` and as the string `lease_id`,
    /// like [`documents::LeaseFields`].
    fn lease(self, lease: Option<LeaseId>) -> Self {
        self.optional("lease", lease.map(|lease| lease.0))
            .optional("lease_id", lease.map(|lease| lease.to_string()))
    }

    fn change(self, change: &Change, cut: usize) -> Self {
        let has_value = matches!(change.kind, ChangeKind::Put | ChangeKind::Append);
        self.field("event", change.kind.name())
            .pair(&change.key, has_value.then_some(&change.value), change.version, cut)
            .field("position", change.position.0)
    }

    /// Adds the fields that describe the holder of a lease or lock. `now_ms` is the cluster time.
    fn holder(self, holder: &Holder, now_ms: u64) -> Self {
        let [user, host] =
            [&holder.user, &holder.host].map(|text| (!text.is_empty()).then_some(text));
        let age_ms = (*holder != Holder::default()).then(|| now_ms.saturating_sub(holder.since_ms));
        self.field("user", user).field("host", host).field("age_ms", age_ms)
    }

    fn end(self) {
        self.out.extend_from_slice(b"}\n");
    }
}

pub(crate) fn key(key: &[u8], out: &mut Vec<u8>) {
    Line::new(out).bytes("key", key).end();
}

pub(crate) fn item(item: &KeyRecord, cut: usize, out: &mut Vec<u8>) {
    Line::new(out)
        .pair(&item.key, Some(&item.value), item.version, cut)
        .field("modified", item.modified.0)
        .lease(item.lease)
        .optional("remaining_ms", item.remaining_ms)
        .end();
}

pub(crate) fn record(record: &KeyRecord, cut: usize, out: &mut Vec<u8>) {
    Line::new(out)
        .pair(&record.key, Some(&record.value), record.version, cut)
        .field("modified", record.modified.0)
        .field("created", record.created.0)
        .field("writes", record.writes)
        .lease(record.lease)
        .end();
}

pub(crate) fn change(change: &Change, out: &mut Vec<u8>) {
    Line::new(out).change(change, usize::MAX).end();
}

pub(crate) fn event(event: &KeyEvent, cut: usize, out: &mut Vec<u8>) {
    let line = Line::new(out).change(&event.clone().into(), cut);
    line.field("age_ms", event.age_ms).field("time_ms", event.wall_ms).end();
}

/// Writes the JSON line with the event `exists`, which shows a key's value at `oldest`, the log
/// position where its history begins.
pub(crate) fn exists(record: &KeyRecord, oldest: Index, cut: usize, out: &mut Vec<u8>) {
    Line::new(out)
        .field("event", "exists")
        .pair(&record.key, Some(&record.value), record.version, cut)
        .field("position", oldest.0)
        .end();
}

pub(crate) fn lease(lease: &LeaseStatus, holder: &Holder, now_ms: u64, out: &mut Vec<u8>) {
    Line::new(out)
        .lease(Some(lease.lease))
        .field("ttl_ms", lease.ttl_ms)
        .field("remaining_ms", lease.remaining_ms)
        .field("keys", lease.key_count)
        .holder(holder, now_ms)
        .end();
}

pub(crate) fn claim(claim: &LockClaim, holder: &Holder, now_ms: u64, out: &mut Vec<u8>) {
    Line::new(out)
        .bytes("key", &claim.name)
        .field("token", claim.token.0)
        .field("held", claim.held)
        .field("shared", claim.shared)
        .field("cache", claim.cache)
        .field("remaining_ms", claim.lease.remaining_ms)
        .lease(Some(claim.lease.lease))
        .holder(holder, now_ms)
        .end();
}

/// Writes a line for the user, and one for each of its roles.
pub(crate) fn caller(user: Option<&User>, enforced: bool, out: &mut Vec<u8>) {
    Line::new(out).field("name", user.map(|user| &user.name)).field("enforced", enforced).end();
    for grant in user.iter().flat_map(|user| &user.grants) {
        Line::new(out).field("role", grant.role.name()).bytes("prefix", &grant.prefix).end();
    }
}
