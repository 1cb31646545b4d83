//! The text format of a recording: one JSON object per line.
//!
//! | field | of | meaning |
//! |---|---|---|
//! | `client` | all | number or word |
//! | `op` | all | `get`, `put`, `append`, `delete`, `cas`, `scan`, `txn` |
//! | `key` | all but scan and txn | |
//! | `keys` | get | instead of `key`, for several at one moment: a list of `{key}` |
//! | `value` | put, append, cas | what is written |
//! | `expect` | cas | the value that must be there; null: no such key |
//! | `checks` | txn | what must be there: a list of `{key, value}`; no value: no such key |
//! | `writes` | txn | what happens at one moment if all checks hold: a list of `{op, key, value}`; `op` is put, append or delete |
//! | `from`, `to`, `limit` | scan | absent or null: from the first, to the last, all |
//! | `call_ns`, `return_ns` | all | on one clock; `return_ns` null or absent when unknown |
//! | `outcome` | all | `ok`, `fail`, `unknown` |
//! | `result` | ok | get: value or null; delete, cas: true or false; scan, get of several keys: a list of `{key, value}`. A delete may lack it |
//! | `failed_check` | ok txn | the first check that did not hold, counted from 0: nothing was written. Absent: all held |
//! | `position`, `version`, `session`, `seq`, `node` | all | may be absent |
//!
//! Bytes that are not UTF-8 stand in base 64 in the field of that name with `_b64` behind it.
//! Fields that are not named here are ignored.

use std::borrow::Cow;
use std::io::{self, BufRead, Read, Write};

use data_encoding::BASE64;
use serde::{Deserialize, Deserializer, Serialize};

use crate::recording::{Answer, Call, Name, Op, OpError, Outcome, Recording};

/// The maximum length of an input line in bytes, which bounds the memory for reading it. It is
/// enough for a scan that returns some tens of values of 1 MiB.
pub const LINE_LEN_MAX: usize = 64 << 20;

/// An error from reading a recording, with the line in which it occurred.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    /// Reading from the input failed.
    #[error("line {line}: {source}")]
    Io {
        /// The line number, counted from 1.
        line: u64,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// A line does not describe a valid operation.
    #[error("line {line}: {reason}")]
    Line {
        /// The line number, counted from 1.
        line: u64,
        /// The reason why the line is invalid.
        reason: LineError,
    },
}

/// The reason why a line does not describe a valid operation.
#[derive(Debug, thiserror::Error)]
pub enum LineError {
    /// The line is longer than [`LINE_LEN_MAX`].
    #[error("longer than {LINE_LEN_MAX} bytes")]
    TooLong,
    /// The line is in another encoding, or is not text.
    #[error("this is in another encoding than UTF-8, or is not text: save the file as UTF-8")]
    NotUtf8,
    /// The line is not valid JSON, or a field has the wrong type.
    #[error("{0}")]
    Json(#[from] serde_json::Error),
    /// A field that this kind of operation requires is missing.
    #[error("a {op} must have `{field}`")]
    Missing { op: &'static str, field: &'static str },
    /// The named field is given both as text and in base 64.
    #[error("both `{0}` and `{0}_b64`")]
    Twice(&'static str),
    /// The `_b64` form of the named field is not valid base 64.
    #[error("`{0}_b64` is not base 64")]
    Base64(&'static str),
    /// The fields contradict each other.
    #[error("{0}")]
    Op(#[from] OpError),
}

/// Reads a recording with one JSON object per line, in UTF-8. Blank lines are skipped.
///
/// # Errors
///
/// Fails if `input` cannot be read, or at the first line that is not a valid operation.
pub fn read(mut input: impl BufRead) -> Result<Recording, ReadError> {
    let mut recording = Recording::new();
    let mut text = Vec::new();
    for line in 1.. {
        text.clear();
        input
            .by_ref()
            .take(LINE_LEN_MAX as u64 + 1)
            .read_until(b'\n', &mut text)
            .map_err(|source| ReadError::Io { line, source })?;
        if text.is_empty() {
            break;
        }
        if text.len() > LINE_LEN_MAX {
            return Err(ReadError::Line { line, reason: LineError::TooLong });
        }
        if text.trim_ascii().is_empty() {
            continue;
        }
        parse(&text)
            .and_then(|op| Ok(recording.push(op)?))
            .map_err(|reason| ReadError::Line { line, reason })?;
    }
    Ok(recording)
}

/// Parses one line of JSON as an operation. [`Recording::push`] checks the result further.
///
/// # Errors
///
/// Fails if the line is not JSON, or if a field is missing, given in two forms or invalid.
pub fn parse(line: &[u8]) -> Result<Op, LineError> {
    let line = str::from_utf8(line).map_err(|_| LineError::NotUtf8)?;
    serde_json::from_str::<Line<'_>>(line)?.into_op()
}

/// Writes `op` as one line of JSON, including the line feed.
///
/// # Errors
///
/// Fails if writing to `out` fails.
pub fn write(op: &Op, out: &mut impl Write) -> io::Result<()> {
    serde_json::to_writer(&mut *out, &Line::from_op(op))?;
    out.write_all(b"\n")
}

type Text<'a> = Option<Cow<'a, str>>;

/// Deserializes a field so that null differs from absence. Together with `#[serde(default)]`, an
/// absent field is `None`, and a present one is `Some`, even if it is null.
fn present<'de, D: Deserializer<'de>, T: Deserialize<'de>>(from: D) -> Result<Option<T>, D::Error> {
    T::deserialize(from).map(Some)
}

/// The JSON object of one operation. The table at the top of this module explains the fields.
#[derive(Serialize, Deserialize)]
struct Line<'a> {
    client: Id<'a>,
    op: Kind,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key_b64: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value_b64: Text<'a>,
    #[serde(
        borrow,
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    expect: Option<Text<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    expect_b64: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    from: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    from_b64: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    to: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    to_b64: Text<'a>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<u64>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    keys: Option<Vec<Item<'a>>>,
    #[serde(borrow, default, skip_serializing_if = "Vec::is_empty")]
    checks: Vec<Item<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Vec::is_empty")]
    writes: Vec<Item<'a>>,
    call_ns: u64,
    #[serde(default)]
    return_ns: Option<u64>,
    outcome: End,
    #[serde(
        borrow,
        default,
        deserialize_with = "present",
        skip_serializing_if = "Option::is_none"
    )]
    result: Option<Found<'a>>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    result_b64: Text<'a>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    failed_check: Option<usize>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    position: Option<u64>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    session: Option<Id<'a>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    seq: Option<u64>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    node: Option<Id<'a>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Id<'a> {
    Number(u64),
    Text(Cow<'a, str>),
}

impl<'a> Id<'a> {
    fn name(self) -> Name {
        match self {
            Id::Number(number) => Name::Number(number),
            Id::Text(text) => Name::Text(text.into()),
        }
    }

    fn of(name: &'a Name) -> Id<'a> {
        match name {
            Name::Number(number) => Id::Number(*number),
            Name::Text(text) => Id::Text(Cow::Borrowed(text)),
        }
    }
}

#[derive(Clone, Copy, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
enum Kind {
    Get,
    Put,
    Append,
    Delete,
    Cas,
    Scan,
    Txn,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum End {
    Ok,
    Fail,
    Unknown,
}

#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum Found<'a> {
    Absent(()),
    Flag(bool),
    #[serde(borrow)]
    Value(Cow<'a, str>),
    #[serde(borrow)]
    List(Vec<Item<'a>>),
}

/// An element of a JSON list: a key, with an optional value and, for a write, its kind.
#[derive(Serialize, Deserialize)]
struct Item<'a> {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    op: Option<Kind>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    key_b64: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value: Text<'a>,
    #[serde(borrow, default, skip_serializing_if = "Option::is_none")]
    value_b64: Text<'a>,
}

/// Decodes a field that is given either as text or in base 64. Fails if both forms are present.
fn bytes(field: &'static str, text: Text<'_>, b64: Text<'_>) -> Result<Option<Vec<u8>>, LineError> {
    match (text, b64) {
        (Some(_), Some(_)) => Err(LineError::Twice(field)),
        (Some(text), None) => Ok(Some(text.into_owned().into_bytes())),
        (None, Some(b64)) => {
            BASE64.decode(b64.as_bytes()).map(Some).map_err(|_| LineError::Base64(field))
        }
        (None, None) => Ok(None),
    }
}

/// Encodes bytes for a pair of JSON fields: `(Some(text), None)` if they are UTF-8, and otherwise
/// `(None, Some(base64))`.
fn notation(bytes: &[u8]) -> (Text<'_>, Text<'static>) {
    match std::str::from_utf8(bytes) {
        Ok(text) => (Some(Cow::Borrowed(text)), None),
        Err(_) => (None, Some(Cow::Owned(BASE64.encode(bytes)))),
    }
}

impl<'a> Line<'a> {
    fn into_op(self) -> Result<Op, LineError> {
        let op: &'static str = self.op.into();
        let missing = |field| LineError::Missing { op, field };
        let key = bytes("key", self.key, self.key_b64)?;
        let value = bytes("value", self.value, self.value_b64)?;
        let expect_null = self.expect.as_ref().is_some_and(Option::is_none);
        let expect = bytes("expect", self.expect.flatten(), self.expect_b64)?;
        let call = match self.op {
            Kind::Scan => Call::Scan {
                from: bytes("from", self.from, self.from_b64)?,
                to: bytes("to", self.to, self.to_b64)?,
                limit: self.limit,
            },
            Kind::Txn => Call::Transaction {
                checks: self.checks.into_iter().map(Item::into_pair).collect::<Result<_, _>>()?,
                writes: self.writes.into_iter().map(Item::into_write).collect::<Result<_, _>>()?,
            },
            Kind::Get if self.keys.is_some() && key.is_none() => {
                let keys = self.keys.into_iter().flatten().map(|item| Ok(item.into_pair()?.0));
                Call::GetMany { keys: keys.collect::<Result<_, LineError>>()? }
            }
            kind => {
                let key = key.ok_or(missing("key"))?;
                match kind {
                    Kind::Put => Call::Put { key, value: value.ok_or(missing("value"))? },
                    Kind::Append => Call::Append { key, value: value.ok_or(missing("value"))? },
                    Kind::Delete => Call::Delete { key },
                    Kind::Cas if expect.is_none() && !expect_null => return Err(missing("expect")),
                    Kind::Cas => Call::Cas { key, expect, value: value.ok_or(missing("value"))? },
                    Kind::Get | Kind::Scan | Kind::Txn => Call::Get { key },
                }
            }
        };
        let outcome = match self.outcome {
            End::Fail => Outcome::Fail,
            End::Unknown => Outcome::Unknown,
            End::Ok if self.failed_check.is_some() => {
                Outcome::Ok(Answer::CheckFailed(self.failed_check.unwrap_or_default()))
            }
            End::Ok => {
                Outcome::Ok(match (call.is_read() && op != "txn", self.result, self.result_b64) {
                    (_, Some(_), Some(_)) => return Err(LineError::Twice("result")),
                    (true, None, None) => return Err(missing("result")),
                    (_, None, Some(b64)) => Answer::Value(Some(
                        BASE64.decode(b64.as_bytes()).map_err(|_| LineError::Base64("result"))?,
                    )),
                    (_, Some(Found::Value(text)), None) => {
                        Answer::Value(Some(text.into_owned().into_bytes()))
                    }
                    (true, Some(Found::Absent(())), None) => Answer::Value(None),
                    (false, Some(Found::Flag(flag)), None)
                        if matches!(call, Call::Delete { .. } | Call::Cas { .. }) =>
                    {
                        Answer::Flag(flag)
                    }
                    (_, Some(Found::List(items)), None) => Answer::List(
                        items.into_iter().map(Item::into_item).collect::<Result<_, _>>()?,
                    ),
                    // A cas must say whether it swapped: `push` refuses one that does not.
                    (false, None | Some(Found::Absent(())), None) => Answer::Done,
                    (_, Some(Found::Flag(_)), None) => return Err(OpError::WrongAnswer.into()),
                })
            }
        };
        Ok(Op {
            client: self.client.name(),
            call,
            call_ns: self.call_ns,
            return_ns: self.return_ns,
            outcome,
            position: self.position,
            version: self.version,
            session: self.session.map(Id::name),
            seq: self.seq,
            node: self.node.map(Id::name),
        })
    }

    fn from_op(op: &'a Op) -> Line<'a> {
        let mut line = Line {
            client: Id::of(&op.client),
            op: Kind::Get,
            key: None,
            key_b64: None,
            value: None,
            value_b64: None,
            expect: None,
            expect_b64: None,
            from: None,
            from_b64: None,
            to: None,
            to_b64: None,
            limit: None,
            keys: None,
            checks: Vec::new(),
            writes: Vec::new(),
            call_ns: op.call_ns,
            return_ns: op.return_ns,
            outcome: End::Unknown,
            result: None,
            result_b64: None,
            failed_check: None,
            position: op.position,
            session: op.session.as_ref().map(Id::of),
            seq: op.seq,
            node: op.node.as_ref().map(Id::of),
            version: op.version,
        };
        (line.key, line.key_b64) = op.call.key().map_or((None, None), notation);
        match &op.call {
            Call::Get { .. } => {}
            Call::Put { value, .. } => {
                line.op = Kind::Put;
                (line.value, line.value_b64) = notation(value);
            }
            Call::Append { value, .. } => {
                line.op = Kind::Append;
                (line.value, line.value_b64) = notation(value);
            }
            Call::Delete { .. } => line.op = Kind::Delete,
            Call::Cas { expect, value, .. } => {
                line.op = Kind::Cas;
                (line.value, line.value_b64) = notation(value);
                match expect.as_deref().map(notation) {
                    None => line.expect = Some(None),
                    Some((text, b64)) => {
                        line.expect = text.map(Some);
                        line.expect_b64 = b64;
                    }
                }
            }
            Call::GetMany { keys } => {
                line.keys = Some(keys.iter().map(|key| Item::of(key, None)).collect())
            }
            Call::Transaction { checks, writes } => {
                line.op = Kind::Txn;
                line.checks =
                    checks.iter().map(|(key, value)| Item::of(key, value.as_deref())).collect();
                line.writes = writes.iter().map(Item::of_write).collect();
            }
            Call::Scan { from, to, limit } => {
                line.op = Kind::Scan;
                (line.from, line.from_b64) = from.as_deref().map_or((None, None), notation);
                (line.to, line.to_b64) = to.as_deref().map_or((None, None), notation);
                line.limit = *limit;
            }
        }
        match &op.outcome {
            Outcome::Unknown => {}
            Outcome::Fail => line.outcome = End::Fail,
            Outcome::Ok(answer) => {
                line.outcome = End::Ok;
                match answer {
                    Answer::Done => {}
                    Answer::Value(None) => line.result = Some(Found::Absent(())),
                    Answer::Value(Some(value)) => {
                        let (text, b64) = notation(value);
                        line.result = text.map(Found::Value);
                        line.result_b64 = b64;
                    }
                    Answer::Flag(flag) => line.result = Some(Found::Flag(*flag)),
                    Answer::List(items) => {
                        line.result = Some(Found::List(
                            items.iter().map(|(key, value)| Item::of(key, Some(value))).collect(),
                        ))
                    }
                    Answer::CheckFailed(check) => line.failed_check = Some(*check),
                }
            }
        }
        line
    }
}

impl<'a> Item<'a> {
    fn into_pair(self) -> Result<(Vec<u8>, Option<Vec<u8>>), LineError> {
        let key = bytes("key", self.key, self.key_b64)?
            .ok_or(LineError::Missing { op: "list's item", field: "key" })?;
        Ok((key, bytes("value", self.value, self.value_b64)?))
    }

    fn into_item(self) -> Result<(Vec<u8>, Vec<u8>), LineError> {
        let (key, value) = self.into_pair()?;
        Ok((key, value.ok_or(LineError::Missing { op: "list's item", field: "value" })?))
    }

    fn into_write(self) -> Result<Call, LineError> {
        let op = self.op;
        let (key, value) = self.into_pair()?;
        match (op, value) {
            (Some(Kind::Put), Some(value)) => Ok(Call::Put { key, value }),
            (Some(Kind::Append), Some(value)) => Ok(Call::Append { key, value }),
            (Some(Kind::Delete), _) => Ok(Call::Delete { key }),
            (Some(Kind::Put | Kind::Append), None) => {
                Err(LineError::Missing { op: "transaction's write", field: "value" })
            }
            (None, _) => Err(LineError::Missing { op: "transaction's write", field: "op" }),
            _ => Err(OpError::WrongWrites.into()),
        }
    }

    fn of(key: &'a [u8], value: Option<&'a [u8]>) -> Item<'a> {
        let (key, key_b64) = notation(key);
        let (value, value_b64) = value.map_or((None, None), notation);
        Item { op: None, key, key_b64, value, value_b64 }
    }

    fn of_write(write: &'a Call) -> Item<'a> {
        let (op, value) = match write {
            Call::Put { value, .. } => (Kind::Put, Some(&value[..])),
            Call::Append { value, .. } => (Kind::Append, Some(&value[..])),
            _ => (Kind::Delete, None),
        };
        Item { op: Some(op), ..Item::of(write.key().unwrap_or_default(), value) }
    }
}
