//! `kvcli txn`: reads a transaction, as lines or as one JSON document, and runs it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, IsTerminal as _, Read};
use std::num::NonZeroU64;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

use anyhow::Context as _;
use clerk::{ClerkError, Namespace};
use cli::words;
use raft::Index;
use serde::Deserialize;
use wire::{Condition, LeaseId, NewLease, TxnBuilder, Write, WriteError, WriteOutcome};

use crate::client::settle;
use crate::command_line::settings::Settings;
use crate::command_line::{parse_lease, parse_ttl};
use crate::failure::Failure;
use crate::input::byte_order_mark;
use crate::output::escape::escape;
use crate::output::{self, json, say};

/// The maximum length of the input, in bytes. JSON may write each byte of a transaction as
/// `\u0000`.
const INPUT_LEN_MAX: u64 = 12 << 20;
/// The maximum number of bytes of a key that an error message shows.
const KEY_SHOWN_MAX: usize = 80;

/// A parsed transaction, with a label for each check and write, for error messages.
#[derive(Default, Debug)]
struct Parsed {
    transaction: TxnBuilder,
    checks: Vec<String>,
    writes: Vec<String>,
}

/// Runs `kvcli txn`.
///
/// # Errors
///
/// `Failure::Usage` if the input is not a valid transaction, and `Failure::No` if a check or a
/// write fails.
pub(crate) fn run(file: Option<&Path>, settings: &Settings) -> Result<(), Failure> {
    let file = file.filter(|file| file.as_os_str() != "-");
    let input = read(file)?;
    let Parsed { transaction, checks, writes } =
        parse(&input, &settings.namespace).map_err(Failure::Usage)?;
    if checks.is_empty() && writes.is_empty() {
        return Err(Failure::Usage(
            "the transaction is empty: it has neither checks nor writes".to_owned(),
        ));
    }
    let again = match file {
        Some(file) => format!("-- {}", words::quote(file.as_os_str().as_bytes())),
        None => "# with the same standard input".to_owned(),
    };
    let written = settle(settings, transaction.build(), "txn", &again)?;
    say(|out| output::written(out, settings.mode, &written))?;
    let name =
        |names: &[String], number: u16| names.get(usize::from(number)).cloned().unwrap_or_default();
    match written.outcome {
        WriteOutcome::CheckFailed { check, .. } => {
            Err(Failure::No(format!("not committed: {} does not hold", name(&checks, check))))
        }
        WriteOutcome::Failed { step, error } => {
            let why = match error {
                WriteError::ValueTooLong => "the value would become too long",
                WriteError::NotANumber => "the key does not hold a 64-bit number",
                WriteError::Overflow => "the sum would not fit in 64 bits",
                WriteError::LeaseNotFound => "there is no such lease, or it has ended",
                _ => "it is not possible",
            };
            let place = step.map_or(String::new(), |step| name(&writes, step) + ": ");
            Err(Failure::No(format!("not committed: {place}{why}")))
        }
        _ => Ok(()),
    }
}

fn read(file: Option<&Path>) -> Result<Vec<u8>, Failure> {
    let mut input = Vec::new();
    let read = match file {
        Some(file) => {
            let cannot = || format!("cannot read {}", escape(file.as_os_str().as_bytes()));
            File::open(file)
                .and_then(|file| file.take(INPUT_LEN_MAX + 1).read_to_end(&mut input))
                .with_context(cannot)
        }
        None => {
            let stdin = io::stdin().lock();
            if stdin.is_terminal() && io::stderr().is_terminal() {
                eprintln!("checks and writes, a line for each, then Ctrl-D:");
            }
            stdin
                .take(INPUT_LEN_MAX + 1)
                .read_to_end(&mut input)
                .context("cannot read standard input")
        }
    };
    read.map_err(Failure::Local)?;
    if input.len() as u64 > INPUT_LEN_MAX {
        return Err(Failure::Usage(format!(
            "the transaction has more than {} MiB",
            INPUT_LEN_MAX >> 20
        )));
    }
    byte_order_mark::skip(&mut input).map_err(Failure::Usage)?;
    Ok(input)
}

fn parse(input: &[u8], namespace: &Namespace) -> Result<Parsed, String> {
    if input.trim_ascii_start().starts_with(b"{") {
        return parse_document(input, namespace);
    }
    let mut parsed = Parsed::default();
    for (number, line) in (1..).zip(input.split(|byte| *byte == b'\n')) {
        let at = |why: String| format!("line {number}: {why}");
        if line.trim_ascii_start().starts_with(b"#") {
            continue;
        }
        let words: Vec<Vec<u8>> = words::split(line)
            .map_err(|error| at(error.to_string()))?
            .into_iter()
            .map(OsString::into_vec)
            .collect();
        let words: Vec<&[u8]> = words.iter().map(Vec::as_slice).collect();
        if let [operation, rest @ ..] = words.as_slice() {
            let key = rest.first().copied().unwrap_or_default();
            parsed
                .add_line(
                    &words,
                    namespace,
                    format!("line {number} ({} {})", escape(operation), shown(key)),
                )
                .map_err(at)?;
        }
    }
    Ok(parsed)
}

impl Parsed {
    fn add_line(
        &mut self,
        words: &[&[u8]],
        namespace: &Namespace,
        name: String,
    ) -> Result<(), String> {
        let key =
            words.get(1).map(|key| stored_key(namespace, key)).transpose()?.unwrap_or_default();
        let key = key.as_slice();
        match *words {
            [b"check", _, ref condition @ ..] => {
                let condition = match *condition {
                    [b"absent"] => Condition::Absent,
                    [b"exists"] => Condition::Present,
                    [b"version", version] => Condition::Version(number(version)?),
                    [b"value", value] => Condition::Value(value),
                    [b"unchanged-since", position] => {
                        Condition::UnchangedSince(Index(number(position)?))
                    }
                    _ => {
                        return Err(
                            "check KEY is followed by absent, exists, version N, value V, \
                                    or unchanged-since POSITION"
                                .to_owned(),
                        );
                    }
                };
                self.add_check(key, condition, name);
            }
            [b"check-lock", _, token] => {
                self.add_check(key, Condition::Locked(Index(number(token)?)), name)
            }
            [b"put", _, value] => self.add_write(key, Write::put(value), name),
            [b"put", _, value, b"ttl", time] => self.add_write(
                key,
                Write::Put { lease: Some(parsed(time, parse_ttl)?.into()), value },
                name,
            ),
            [b"put", _, value, b"lease", id] => self.add_write(
                key,
                Write::Put { lease: Some(parsed(id, parse_lease)?.into()), value },
                name,
            ),
            [b"append", _, value] => self.add_write(key, Write::Append { value }, name),
            [b"delete", _] => self.add_write(key, Write::Delete, name),
            [b"incr", _] => self.add_write(key, Write::Incr { amount: 1 }, name),
            [b"incr", _, amount] => {
                self.add_write(key, Write::Incr { amount: number(amount)? }, name)
            }
            _ => {
                return Err("expected check KEY CONDITION, check-lock NAME TOKEN, put KEY VALUE \
                            [ttl TIME | lease ID], append KEY VALUE, delete KEY, or incr KEY [N]"
                    .to_owned());
            }
        }
        Ok(())
    }

    fn add_check(&mut self, key: &[u8], condition: Condition<'_>, name: String) {
        self.transaction.check(key, condition);
        self.checks.push(name);
    }

    fn add_write(&mut self, key: &[u8], write: Write<'_>, name: String) {
        self.transaction.write(key, write);
        self.writes.push(name);
    }
}

/// Escapes and truncates a key for an error message. Values are never shown, because they may be
/// secret.
fn shown(key: &[u8]) -> String {
    let cut = &key[..key.len().min(KEY_SHOWN_MAX)];
    let more = if cut.len() < key.len() { "..." } else { "" };
    format!("{}{more}", escape(cut))
}

/// Returns the key with the namespace in front. Fails if the key is empty.
fn stored_key(namespace: &Namespace, key: &[u8]) -> Result<Vec<u8>, String> {
    namespace.stored_key(key).map_err(|reason| ClerkError::Rejected { reason }.to_string())
}

fn parsed<T>(word: &[u8], parse: fn(&str) -> Result<T, String>) -> Result<T, String> {
    parse(&String::from_utf8_lossy(word))
}

fn number<T: std::str::FromStr>(word: &[u8]) -> Result<T, String> {
    let parsed = str::from_utf8(word).ok().and_then(|word| word.parse().ok());
    parsed.ok_or_else(|| format!("`{}` is not a number, or is too large", escape(word)))
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    #[serde(default)]
    checks: Vec<CheckDocument>,
    #[serde(default)]
    writes: Vec<WriteDocument>,
}

/// A check of a transaction in JSON: a key and exactly one condition.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct CheckDocument {
    key: Option<String>,
    key_b64: Option<String>,
    /// If `true`, the key must not exist. `false` is ignored.
    absent: Option<bool>,
    /// If `true`, the key must exist. `false` is ignored.
    exists: Option<bool>,
    version: Option<u64>,
    value: Option<String>,
    value_b64: Option<String>,
    unchanged_since: Option<u64>,
    /// The fencing token that a current holder of the lock must have. The check's key is the name
    /// of the lock.
    locked_by: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WriteDocument {
    op: Operation,
    key: Option<String>,
    key_b64: Option<String>,
    value: Option<String>,
    value_b64: Option<String>,
    amount: Option<i64>,
    ttl_ms: Option<u64>,
    lease: Option<NonZeroU64>,
}

#[derive(Deserialize, PartialEq, Eq, Clone, Copy)]
#[serde(rename_all = "lowercase")]
enum Operation {
    Put,
    Append,
    Delete,
    Incr,
}

fn parse_document(input: &[u8], namespace: &Namespace) -> Result<Parsed, String> {
    let document: Document = serde_json::from_slice(input).map_err(|error| error.to_string())?;
    let mut parsed = Parsed::default();
    for (number, check) in document.checks.into_iter().enumerate() {
        let at = |why: String| format!("checks[{number}]: {why}");
        let key = json::bytes("key", check.key, check.key_b64).map_err(at)?;
        let name = format!("checks[{number}] (key {})", shown(&key));
        let value = match (&check.value, &check.value_b64) {
            (None, None) => None,
            _ => Some(json::bytes("value", check.value, check.value_b64).map_err(at)?),
        };
        let conditions = [
            check.absent.filter(|absent| *absent).map(|_| Condition::Absent),
            check.exists.filter(|exists| *exists).map(|_| Condition::Present),
            check.version.map(Condition::Version),
            value.as_deref().map(Condition::Value),
            check.unchanged_since.map(|position| Condition::UnchangedSince(Index(position))),
            check.locked_by.map(|token| Condition::Locked(Index(token))),
        ];
        let mut given = conditions.into_iter().flatten();
        let (Some(condition), None) = (given.next(), given.next()) else {
            return Err(at("expected one condition: absent or exists, which are true, version, \
                           value, unchanged_since or locked_by"
                .to_owned()));
        };
        parsed.add_check(&stored_key(namespace, &key).map_err(at)?, condition, name);
    }
    for (number, write) in document.writes.into_iter().enumerate() {
        let at = |why: String| format!("writes[{number}]: {why}");
        let key = json::bytes("key", write.key, write.key_b64).map_err(at)?;
        let name = format!("writes[{number}] (key {})", shown(&key));
        let has_value = write.value.is_some() || write.value_b64.is_some();
        let stored = stored_key(namespace, &key).map_err(at)?;
        let takes_value = matches!(write.op, Operation::Put | Operation::Append);
        if has_value && !takes_value || write.amount.is_some() && write.op != Operation::Incr {
            return Err(at("put and append have a value, and incr has an amount".to_owned()));
        }
        let lease = match (write.ttl_ms, write.lease.map(LeaseId)) {
            (None, None) => None,
            (Some(ttl_ms), None) if write.op == Operation::Put => Some(NewLease::Ttl { ttl_ms }),
            (None, Some(lease)) if write.op == Operation::Put => Some(NewLease::Existing { lease }),
            _ => {
                return Err(at("only put has a lease, and then either ttl_ms or lease".to_owned()));
            }
        };
        let value = if takes_value {
            json::bytes("value", write.value, write.value_b64).map_err(at)?
        } else {
            Vec::new()
        };
        let key = stored.as_slice();
        let value = value.as_slice();
        let write = match write.op {
            Operation::Put => Write::Put { lease, value },
            Operation::Append => Write::Append { value },
            Operation::Delete => Write::Delete,
            Operation::Incr => Write::Incr { amount: write.amount.unwrap_or(1) },
        };
        parsed.add_write(key, write, name);
    }
    Ok(parsed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_format_and_json_parse_to_the_same_transaction() {
        let lines =
            b"# a comment\n\ncheck a absent\ncheck b exists\ncheck c version 3\ncheck 'd e' value \"x y\"\ncheck f unchanged-since 9\n\
            put a ''\nappend b more\ndelete c\nincr d\nincr e -2\nput f x ttl 3s\nput g y lease 7\n";
        let document = br#"{"checks": [{"key": "a", "absent": true}, {"key": "b", "exists": true}, {"key": "c", "version": 3},
            {"key_b64": "ZCBl", "value": "x y"}, {"key": "f", "unchanged_since": 9}],
            "writes": [{"op": "put", "key": "a", "value": ""}, {"op": "append", "key": "b", "value_b64": "bW9yZQ=="}, {"op": "delete", "key": "c"},
            {"op": "incr", "key": "d"}, {"op": "incr", "key": "e", "amount": -2},
            {"op": "put", "key": "f", "value": "x", "ttl_ms": 3000}, {"op": "put", "key": "g", "value": "y", "lease": 7}]}"#;
        let namespace = Namespace::new("n");
        let lines = parse(lines, &namespace).expect("it is valid");
        let document = parse(document, &namespace).expect("it is valid");
        assert_eq!(lines.transaction, document.transaction);
        assert_eq!(
            lines.transaction.build().borrow().unwrap().decode_txn().unwrap().compares[0],
            wire::Compare::Key { key: b"n/a", condition: Condition::Absent }
        );
        assert_eq!(
            (lines.checks[2].as_str(), document.checks[2].as_str()),
            ("line 5 (check c)", "checks[2] (key c)")
        );
    }

    #[test]
    fn the_example_transaction_in_the_documentation_parses() {
        let (_, behind) = include_str!("../../../docs/reference/commands.md")
            .split_once("## Several keys at once")
            .expect("the section");
        let example =
            behind.split("```").nth(1).expect("a block").trim_start_matches(|c| c != '\n');
        let parsed = parse(example.as_bytes(), &Namespace::default()).expect("it works");
        assert_eq!((parsed.checks.len(), parsed.writes.len()), (1, 3));
    }

    #[test]
    fn the_error_for_an_invalid_transaction_names_the_line_or_json_element() {
        for (input, why) in [
            ("put a 1\nswap a b", "line 2: expected check KEY"),
            ("put a", "line 1: expected"),
            ("check a", "line 1: check KEY is followed by"),
            ("check-lock a b", "line 1: `b` is not a number"),
            ("check a version x", "line 1: `x` is not a number"),
            (
                "incr a 99999999999999999999",
                "line 1: `99999999999999999999` is not a number, or is too large",
            ),
            ("put a 'b", "line 1: no closing '"),
            ("{\"writes\":[{\"op\":\"swap\",\"key\":\"a\"}]}", "unknown variant `swap`"),
            ("{\"checks\":[{\"key\":\"a\"}]}", "checks[0]: expected one condition"),
            (
                "{\"checks\":[{\"key\":\"a\",\"absent\":true,\"version\":1}]}",
                "checks[0]: expected one condition",
            ),
            (
                "{\"writes\":[{\"op\":\"delete\",\"key\":\"a\",\"value\":\"v\"}]}",
                "writes[0]: put and append have a value",
            ),
            (
                "{\"writes\":[{\"op\":\"put\",\"key\":\"a\"}]}",
                "writes[0]: neither value nor value_b64",
            ),
            ("{\"write\":[]}", "unknown field `write`"),
            ("put '' x", "line 1: rejected: the key is empty"),
            ("put a 1 ttl 5", "line 1: \"5\" is not a duration"),
            ("put a 1 ttl -5s", "line 1: \"-5s\" is not a duration"),
            ("put a 1 ttl 1ms", "line 1: \"1ms\" is too short"),
            ("put a 1 lease x", "line 1: the ID of a lease is a number"),
            (
                "{\"writes\":[{\"op\":\"incr\",\"key\":\"a\",\"lease\":1}]}",
                "writes[0]: only put has a lease",
            ),
        ] {
            let said = parse(input.as_bytes(), &Namespace::default()).expect_err(input);
            assert!(said.contains(why), "{input}: {said}");
        }
    }
}
