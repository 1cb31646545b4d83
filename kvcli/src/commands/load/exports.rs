//! Parses the JSON documents that etcd and Consul export. Each is read and checked as a whole,
//! before the first write.

use std::io::{self, BufReader, Read};

use cli::escape;
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::Value;

use super::LoadArgs;
use super::record::{NOT_UTF_8, invalid};
use crate::input::lines::{Expiry, Pair};

/// The maximum size of an export, in bytes. A default etcd stores no more than that.
const LEN_MAX: u64 = 2 << 30;

/// A key with its value and attributes, in an export of etcd or Consul. The names with capitals are
/// those of Consul's HTTP API.
#[derive(Deserialize)]
struct Entry {
    #[serde(alias = "Key")]
    key: String,
    /// The value in base 64. An export may omit an empty value.
    #[serde(alias = "Value")]
    value: Option<String>,
    #[serde(default, alias = "Session")]
    lease: Value,
    #[serde(alias = "Flags")]
    flags: Option<u64>,
    #[serde(alias = "Namespace")]
    namespace: Option<String>,
    #[serde(alias = "Partition")]
    partition: Option<String>,
}

/// Parses the output of `etcdctl get -w json` into key/value pairs.
///
/// # Errors
///
/// `InvalidData` if the export is malformed or partial, or has no values.
pub(super) fn etcd(
    input: impl Read,
    args: &LoadArgs,
    warnings: &mut Vec<String>,
) -> io::Result<Vec<Pair>> {
    #[derive(Deserialize)]
    #[serde(deny_unknown_fields)]
    struct Answer {
        header: Option<IgnoredAny>,
        #[serde(default)]
        kvs: Vec<Entry>,
        #[serde(default)]
        more: bool,
        /// The number of keys in the requested range. etcd's HTTP gateway writes it as a string.
        #[serde(default)]
        count: Value,
    }
    let Answer { header, kvs, more, count } = parse(input, "etcdctl get -w json")?;
    if header.is_none() && kvs.is_empty() {
        return Err(invalid("not what `etcdctl get -w json` prints: it has no header and no keys"));
    }
    let found = kvs.len() as u64;
    let count = count.as_u64().or_else(|| count.as_str()?.parse().ok()).unwrap_or(0);
    if more || found < count {
        return Err(invalid(format!(
            "the export is partial: it has {found} keys, and says that there are more. Export \
             without --limit and --count-only, or accept this part: jq 'del(.more, .count)'"
        )));
    }
    let lacks_values = found > 0 && kvs.iter().all(|entry| entry.value.is_none());
    let pairs = pairs(kvs, |key| documents::from_base64(&key), args, warnings)?;
    if lacks_values {
        return Err(invalid(
            r#"the export has no values. Export without --keys-only, or load empty ones: jq '.kvs[].value = ""'"#,
        ));
    }
    Ok(pairs)
}

/// Parses the output of `consul kv export` into key/value pairs.
///
/// # Errors
///
/// `InvalidData` if the input is not such an export.
pub(super) fn consul(
    input: impl Read,
    args: &LoadArgs,
    warnings: &mut Vec<String>,
) -> io::Result<Vec<Pair>> {
    let entries: Vec<Entry> = parse(input, "consul kv export")?;
    // In other lists of keys and values, a value could pass for base 64 by accident.
    if !args.consul && entries.iter().any(|entry| entry.flags.is_none()) {
        let fix = "If its values are base 64, add --consul. If they are text, convert it: jq -c \
                   '.[] | {key, value}'";
        return Err(invalid(format!(
            "this JSON array lacks the flags that `consul kv export` prints. {fix}"
        )));
    }
    pairs(entries, |key| Some(key.into_bytes()), args, warnings)
}

/// Fails if an export of `len` bytes is too large to be read into memory.
pub(super) fn check_len(len: u64) -> io::Result<()> {
    if len > LEN_MAX {
        let gib = LEN_MAX >> 30;
        return Err(invalid(format!(
            "the export is larger than the limit of {gib} GiB: export one prefix at a time"
        )));
    }
    Ok(())
}

fn parse<T: DeserializeOwned>(input: impl Read, command: &str) -> io::Result<T> {
    let mut input = input.take(LEN_MAX + 1);
    let parsed = serde_json::from_reader(BufReader::new(&mut input));
    check_len(LEN_MAX + 1 - input.limit())?;
    parsed.map_err(|error| match error.io_error_kind() {
        Some(_) => error.into(),
        None if error.is_eof() => invalid(format!("the output of `{command}` is cut off: {error}")),
        None if error.to_string().starts_with("invalid unicode") => {
            invalid(format!("line {}: {NOT_UTF_8}", error.line()))
        }
        None => invalid(format!("not what `{command}` prints: {error}")),
    })
}

fn pairs(
    entries: Vec<Entry>,
    decode_key: fn(String) -> Option<Vec<u8>>,
    args: &LoadArgs,
    warnings: &mut Vec<String>,
) -> io::Result<Vec<Pair>> {
    let mut pairs = Vec::new();
    let mut lost_flags = Loss::default();
    let mut lost_scopes = Loss::default();
    for (number, Entry { key, value, lease, flags, namespace, partition }) in (1..).zip(entries) {
        let wrong = |why: &str| invalid(format!("record {number}: {why}"));
        let key = decode_key(key).ok_or_else(|| wrong("the key is not base 64"))?;
        if !key.starts_with(args.prefix()) {
            continue;
        }
        let value = documents::from_base64(&value.unwrap_or_default())
            .ok_or_else(|| wrong("the value is not base 64"))?;
        let is_leased = !(lease.is_null() || lease == 0 || lease == "0" || lease == "");
        let expiry = if is_leased { args.chosen_expiry(&key) } else { Ok(Expiry::Never) };
        let expiry = expiry.map_err(|why| wrong(&why))?;
        let is_scoped = [namespace, partition]
            .iter()
            .flatten()
            .any(|name| !["", "default"].contains(&name.as_str()));
        if flags > Some(0) {
            lost_flags.add(&key);
        }
        if is_scoped {
            lost_scopes.add(&key);
        }
        pairs.push(Pair { expiry, ..Pair::new(key, value).map_err(|why| wrong(&why))? });
    }
    warnings.extend(lost_flags.warning("flags, which are dropped"));
    warnings.extend(
        lost_scopes.warning(
            "a namespace or partition, which is dropped: load each with its own --namespace",
        ),
    );
    Ok(pairs)
}

/// Counts the keys of an export that have an attribute which cannot be loaded.
#[derive(Default)]
struct Loss {
    count: usize,
    first_key: Option<String>,
}

impl Loss {
    fn add(&mut self, key: &[u8]) {
        self.count += 1;
        self.first_key.get_or_insert_with(|| escape(key));
    }

    /// Returns the warning that the keys have `attribute`, unless there are none.
    fn warning(self, attribute: &str) -> Option<String> {
        let first = self.first_key?;
        Some(match self.count {
            1 => format!("the key {first} has {attribute}"),
            count => format!("{count} keys, such as {first}, have {attribute}"),
        })
    }
}
