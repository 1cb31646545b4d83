//! `kvcli txn`: reads a transaction, as lines or as one JSON document, and runs it.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, ErrorKind, IsTerminal as _};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;

use clerk::internal::{WriteReply, requests};
use clerk::{ClerkError, Namespace};
use cli::escape;
use cli::words;
use documents::{TxnError, TxnRequest, TxnResult, explain};
use raft::Index;
use wire::{Condition, OwnedOp, TxnBuilder, Write, WriteOutcome};

use crate::client::settle;
use crate::command_line::settings::Settings;
use crate::command_line::{Mode, parse_lease, parse_ttl};
use crate::exit::POSITION_GONE;
use crate::failure::Failure;
use crate::output::{self, Items, document, say};

/// The maximum length of the input, in bytes. JSON may write each byte of a transaction as
/// `\u0000`.
const INPUT_LEN_MAX: usize = 12 << 20;
/// The maximum number of bytes of a key that an error message shows.
const KEY_SHOWN_MAX: usize = 80;

/// A parsed transaction, with a label for each check and write, for error messages.
#[derive(Debug)]
struct Parsed {
    op: OwnedOp,
    checks: Vec<String>,
    /// The labels of the writes. Empty if the transaction has an `else` branch, because a failure
    /// does not tell which branch was taken.
    writes: Vec<String>,
}

/// The lines of a transaction that have been parsed so far.
#[derive(Default)]
struct Lines {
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
    let Parsed { op, checks, writes } = parse(&input, &settings.namespace)?;
    let again = match file {
        Some(file) => format!("-- {}", words::quote(file.as_os_str().as_bytes())),
        None => "# with the same standard input".to_owned(),
    };
    let mut reply = settle(settings, requests::write_with_reads(op), "txn", &again)?;
    for page in reply.reads.iter_mut().flatten() {
        settings.namespace.strip(&mut page.records);
    }
    print(&reply, settings.mode)?;
    let label = |labels: &[String], number: u16| labels.get(usize::from(number)).cloned();
    let why = match reply.written.outcome {
        WriteOutcome::CheckFailed { check, .. } => {
            format!("{} does not hold", label(&checks, check).unwrap_or_default())
        }
        WriteOutcome::Failed { step: None, error } => explain(error).to_owned(),
        WriteOutcome::Failed { step: Some(step), error } => {
            let either = || format!("writes[{step}] or else[{step}]");
            format!("{}: {}", label(&writes, step).unwrap_or_else(either), explain(error))
        }
        WriteOutcome::Decided { branches: 0, .. } => {
            "a check does not hold, so the list `else` has run".to_owned()
        }
        WriteOutcome::Decided { has_reads: true, .. } if reply.reads.is_none() => {
            return Err(Failure::Exited(POSITION_GONE));
        }
        _ => return Ok(()),
    };
    Err(Failure::No(format!("not committed: {why}")))
}

/// Prints the result of a transaction. In output modes other than JSON, a transaction with reads
/// prints the keys that it has read, as `kvcli scan` would.
fn print(WriteReply { written, reads }: &WriteReply, mode: Mode) -> Result<(), Failure> {
    if reads.is_none() && matches!(written.outcome, WriteOutcome::Decided { has_reads: true, .. }) {
        output::warn(mode, "the transaction has run, but the history no longer has its reads");
    }
    say(|out| match (mode, reads) {
        (Mode::Json | Mode::Jsonl, _) => document(out, &TxnResult::new(written, reads.as_deref())),
        (_, Some(pages)) => {
            let mut items = Items::new(mode);
            pages.iter().try_for_each(|page| items.write(out, &page.records))
        }
        (_, None) => output::written(out, mode, written),
    })
}

fn read(file: Option<&Path>) -> Result<String, Failure> {
    let read = match file {
        Some(file) => File::open(file).and_then(|file| text::read(file, INPUT_LEN_MAX)),
        None => {
            if io::stdin().is_terminal() && io::stderr().is_terminal() {
                eprintln!("checks and writes, a line for each, then Ctrl-D:");
            }
            text::read(io::stdin(), INPUT_LEN_MAX)
        }
    };
    read.map_err(|error| match error.kind() {
        ErrorKind::FileTooLarge => {
            Failure::Usage(format!("the transaction has more than {} MiB", INPUT_LEN_MAX >> 20))
        }
        ErrorKind::InvalidData => {
            Failure::Usage(format!("{error}. For other bytes, use JSON with key_b64 or value_b64"))
        }
        _ => {
            let name =
                file.map_or("standard input".into(), |file| escape(file.as_os_str().as_bytes()));
            Failure::Local(anyhow::Error::new(error).context(format!("cannot read {name}")))
        }
    })
}

fn parse(input: &str, namespace: &Namespace) -> Result<Parsed, Failure> {
    if input.trim_ascii_start().starts_with('{') {
        parse_document(input.as_bytes(), namespace)
    } else {
        parse_lines(input, namespace).map_err(Failure::Usage)
    }
}

fn parse_lines(input: &str, namespace: &Namespace) -> Result<Parsed, String> {
    let mut parsed = Lines::default();
    for (number, line) in (1..).zip(input.lines()) {
        let at = |why: String| format!("line {number}: {why}");
        let words: Vec<Vec<u8>> = words::split_script_line(line.as_bytes())
            .map_err(at)?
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
    let Lines { transaction, checks, writes } = parsed;
    if checks.is_empty() && writes.is_empty() {
        return Err("the transaction is empty: it has neither checks nor writes".to_owned());
    }
    Ok(Parsed { op: transaction.build(), checks, writes })
}

impl Lines {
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

fn parse_document(input: &[u8], namespace: &Namespace) -> Result<Parsed, Failure> {
    let request = TxnRequest::parse(input, namespace.prefix()).map_err(|error| match error {
        TxnError::Malformed(why) => Failure::Usage(why),
        TxnError::Rejected { place, reason } => Failure::Clerk {
            error: ClerkError::Rejected { reason },
            finish: None,
            hint: Some(format!("see {place}")),
        },
    })?;
    let labels = |list: &str, keys: &[Vec<u8>]| {
        let keys = keys.iter().enumerate();
        keys.map(|(number, key)| format!("{list}[{number}] (key {})", shown(key))).collect()
    };
    let checks = labels("checks", &request.check_keys);
    let writes = if request.has_else { Vec::new() } else { labels("writes", &request.write_keys) };
    Ok(Parsed { op: request.op, checks, writes })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_line_format_and_json_parse_to_the_same_transaction() {
        let lines = "# a comment\n\ncheck a absent\ncheck b exists\ncheck c version 3\ncheck 'd e' value \"x y\"\ncheck f unchanged-since 9\n\
            put a ''\nappend b more\ndelete c\nincr d\nincr e -2\nput f x ttl 3s\nput g y lease 7\n";
        let document = r#"{"checks": [{"key": "a", "absent": true}, {"key": "b", "exists": true}, {"key": "c", "version": 3},
            {"key_b64": "ZCBl", "value": "x y"}, {"key": "f", "unchanged_since": 9}],
            "writes": [{"op": "put", "key": "a", "value": ""}, {"op": "append", "key": "b", "value_b64": "bW9yZQ=="}, {"op": "delete", "key": "c"},
            {"op": "incr", "key": "d"}, {"op": "incr", "key": "e", "amount": -2},
            {"op": "put", "key": "f", "value": "x", "ttl_ms": 3000}, {"op": "put", "key": "g", "value": "y", "lease": 7}]}"#;
        let namespace = Namespace::new("n");
        let lines = parse(lines, &namespace).expect("it is valid");
        let document = parse(document, &namespace).expect("it is valid");
        assert_eq!(lines.op, document.op);
        assert_eq!(
            lines.op.borrow().unwrap().decode_txn().unwrap().compares[0],
            wire::Compare::Key { key: b"n/a", condition: Condition::Absent }
        );
        assert_eq!(
            (lines.checks[2].as_str(), document.checks[2].as_str()),
            ("line 5 (check c)", "checks[2] (key c)")
        );
    }

    #[test]
    fn the_example_transaction_in_the_documentation_parses() {
        let page = include_str!("../../../docs/reference/commands.md");
        let section = ::tests::page::section(page, "Several keys at once");
        let example = ::tests::page::blocks(section)[0].text;
        let parsed = parse(example, &Namespace::default()).expect("it works");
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
            let said = parse(input, &Namespace::default()).expect_err(input).text();
            assert!(said.contains(why), "{input}: {said}");
        }
    }
}
