//! Keys and changes as JSON, with the fields that `kvcli -o jsonl` prints.

use serde::Serialize;
use text::text_or_base64;
use wire::{Change, ChangeKind, Item};

#[derive(Serialize)]
struct Line<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    event: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    key_b64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    value_b64: Option<String>,
    version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    modified: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    lease: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remaining_ms: Option<u64>,
}

pub(crate) fn item(item: &Item, out: &mut Vec<u8>) {
    let lease = item.lease.as_ref();
    let (lease, remaining_ms) =
        (lease.map(|lease| lease.lease.0.get()), lease.map(|lease| lease.remaining_ms));
    write(
        Line {
            modified: Some(item.modified.0),
            lease,
            remaining_ms,
            ..line(&item.key, Some(&item.value), item.version)
        },
        out,
    );
}

pub(crate) fn change(change: &Change, out: &mut Vec<u8>) {
    let (event, has_value) = match change.kind {
        ChangeKind::Put => ("put", true),
        ChangeKind::Append => ("append", true),
        ChangeKind::Delete => ("delete", false),
        ChangeKind::Expire => ("expire", false),
    };
    let line = line(&change.key, has_value.then_some(&change.value), change.version);
    write(Line { event: Some(event), position: Some(change.position.0), ..line }, out);
}

fn line<'a>(key: &'a [u8], value: Option<&'a Vec<u8>>, version: u64) -> Line<'a> {
    let ((key, key_b64), (value, value_b64)) =
        (text_or_base64(key), value.map_or((None, None), |value| text_or_base64(value)));
    Line {
        event: None,
        key,
        key_b64,
        value,
        value_b64,
        version,
        modified: None,
        position: None,
        lease: None,
        remaining_ms: None,
    }
}

fn write(line: Line<'_>, out: &mut Vec<u8>) {
    serde_json::to_writer(&mut *out, &line).expect("memory does not fail");
    out.push(b'\n');
}
