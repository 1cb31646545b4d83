//! The format of the lines that `dump` writes and `load` reads.
//!
//! A line is a key, a tab, and a value up to the line feed: any bytes, no escapes. A line that
//! begins with `{` is a JSON document instead: it has `key` or `key_b64`, `value` or `value_b64`,
//! and perhaps `version`, as in `scan -o json`, which is ignored. With `remaining_ms` the key gets
//! a lease of its own for that time. A pair is written as JSON if it has a lease, or if a plain
//! line could be misread.

use std::io::{self, Write};

use serde::{Deserialize, Serialize};
use wire::limits::{KEY_LEN_MAX, TTL_MS_MAX, TTL_MS_MIN, VALUE_LEN_MAX};
use wire::{KeyRecord, NewLease, Op};

use crate::output::json;

/// The maximum length of a line, in bytes. JSON may write each byte of the key and value as
/// `\u0000`, and adds names and brackets.
pub(crate) const LINE_LEN_MAX: usize = 6 * (KEY_LEN_MAX + VALUE_LEN_MAX) + 1024;

/// The last line of a dump that has broken off. Every version of `load` refuses it.
pub(crate) const BROKEN_OFF: &[u8] =
    b"{\"error\":\"this dump has broken off, so keys are missing\"}\n";

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Pair {
    pub(crate) key: Vec<u8>,
    pub(crate) value: Vec<u8>,
    pub(crate) expiry: Expiry,
}

/// When a key expires, as far as its source tells.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Expiry {
    Never,
    AfterMs(u64),
    /// The key has the lease with this id, but the source lacks its remaining time.
    Unknown {
        lease: u64,
    },
}

impl Expiry {
    pub(crate) fn of(record: &KeyRecord) -> Expiry {
        Expiry::new(record.lease.map(|lease| lease.0.get()), record.remaining_ms)
    }

    fn new(lease: Option<u64>, remaining_ms: Option<u64>) -> Expiry {
        match (lease, remaining_ms) {
            (_, Some(ms)) => Expiry::AfterMs(ms),
            (Some(lease), None) => Expiry::Unknown { lease },
            (None, None) => Expiry::Never,
        }
    }
}

impl Pair {
    /// Creates a pair that does not expire. Fails with a message if the key is empty, or the key or
    /// value is too long.
    pub(crate) fn new(key: Vec<u8>, value: Vec<u8>) -> Result<Pair, String> {
        match Op::put(&key, &value).validate() {
            Ok(()) => Ok(Pair { key, value, expiry: Expiry::Never }),
            Err(_) if key.is_empty() => Err("the key is empty".into()),
            Err(_) if key.len() > KEY_LEN_MAX => {
                Err(format!("the key is longer than {KEY_LEN_MAX} bytes"))
            }
            Err(_) => Err(format!("the value is longer than {VALUE_LEN_MAX} bytes")),
        }
    }

    /// Returns the put that stores the pair's value under `key`, with a new lease if the pair
    /// expires.
    ///
    /// # Panics
    ///
    /// If the expiry is unknown. The user must have chosen one by now.
    pub(crate) fn put<'a>(&'a self, key: &'a [u8]) -> Op<'a> {
        let value = &self.value;
        match self.expiry {
            Expiry::Never => Op::put(key, value),
            Expiry::AfterMs(ms) => {
                let ttl_ms = ms.clamp(TTL_MS_MIN, TTL_MS_MAX);
                Op::put_leased(key, value, NewLease::Ttl { ttl_ms })
            }
            Expiry::Unknown { .. } => unreachable!("the user has chosen an expiry"),
        }
    }
}

/// Writes a pair as a line that `parse` reads back.
pub(crate) fn write(out: &mut Vec<u8>, key: &[u8], value: &[u8], expiry: Expiry) -> io::Result<()> {
    #[derive(Serialize)]
    struct Written<'a> {
        #[serde(flatten)]
        pair: json::Pair<'a>,
        #[serde(skip_serializing_if = "Option::is_none")]
        lease: Option<u64>,
        #[serde(skip_serializing_if = "Option::is_none")]
        remaining_ms: Option<u64>,
    }
    if expiry == Expiry::Never && is_unambiguous(key, value) {
        out.extend_from_slice(key);
        out.push(b'\t');
        out.extend_from_slice(value);
    } else {
        let (lease, remaining_ms) = match expiry {
            Expiry::Never => (None, None),
            Expiry::AfterMs(ms) => (None, Some(ms)),
            Expiry::Unknown { lease } => (Some(lease), None),
        };
        let pair = json::Pair::new(key, Some(value));
        serde_json::to_writer(&mut *out, &Written { pair, lease, remaining_ms })?;
    }
    out.write_all(b"\n")
}

/// Returns whether a plain line with this pair has only one reading. A control character could be
/// taken for a separator or a part of the line end, a backslash for an escape of `scan`, invalid
/// UTF-8 for another encoding, quotes or a header for those of a spreadsheet, and the start of the
/// key for that of another format.
fn is_unambiguous(key: &[u8], value: &[u8]) -> bool {
    let is_plain_text = |bytes: &[u8]| {
        str::from_utf8(bytes).is_ok()
            && !bytes.iter().any(|byte| byte.is_ascii_control() || *byte == b'\\')
    };
    is_plain_text(key)
        && is_plain_text(value)
        && !matches!(key.first(), Some(b'{' | b'[' | b'<' | b'"'))
        && !backup::is_backup(key)
        && !key.starts_with("\u{feff}".as_bytes())
        && !is_quoted_cell(value)
        && !is_header(key, value)
}

/// Returns whether a spreadsheet may have put the quotes around `field`. It does so for a cell with
/// a separator or a quote, which it doubles.
pub(crate) fn is_quoted_cell(field: &[u8]) -> bool {
    let [b'"', cell @ .., b'"'] = field else { return false };
    let mut quotes = cell.chunk_by(PartialEq::eq).filter(|run| run[0] == b'"');
    cell.iter().any(|byte| b"\",;\t".contains(byte)) && quotes.all(|run| run.len() % 2 == 0)
}

/// Returns whether the pair looks like the names of two columns.
pub(crate) fn is_header(key: &[u8], value: &[u8]) -> bool {
    key.trim_ascii().eq_ignore_ascii_case(b"key")
        && value.trim_ascii().eq_ignore_ascii_case(b"value")
}

/// Splits a plain line at its first tab into the key and the value.
pub(crate) fn split(line: &[u8]) -> Option<(&[u8], &[u8])> {
    let tab = line.iter().position(|byte| *byte == b'\t')?;
    Some((&line[..tab], &line[tab + 1..]))
}

/// Parses a line, without its line feed, into a key/value pair. Fails with a message if it is
/// malformed or exceeds a limit.
pub(crate) fn parse(line: &[u8]) -> Result<Pair, String> {
    if line.starts_with(b"{") { parse_document(line) } else { parse_tabbed(line) }
}

fn parse_tabbed(line: &[u8]) -> Result<Pair, String> {
    let (key, value) = split(line).ok_or("no tab between key and value")?;
    Pair::new(key.to_vec(), value.to_vec())
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    key: Option<String>,
    key_b64: Option<String>,
    value: Option<String>,
    value_b64: Option<String>,
    remaining_ms: Option<u64>,
    lease: Option<u64>,
    lease_id: Option<String>,
    /// Why a dump, or a list of the HTTP API, has broken off here.
    error: Option<String>,
    /// The version of the key in a dump. This field and the following ones are accepted but
    /// ignored.
    #[serde(rename = "version")]
    _version: Option<u64>,
    #[serde(rename = "modified")]
    _modified: Option<u64>,
    #[serde(rename = "created")]
    _created: Option<u64>,
    #[serde(rename = "writes")]
    _writes: Option<u64>,
}

fn parse_document(line: &[u8]) -> Result<Pair, String> {
    // serde_json adds "at line 1 column N", but this is not line 1.
    let document: Document = serde_json::from_slice(line)
        .map_err(|error| error.to_string().replace(" at line 1 column ", " at byte "))?;
    if let Some(error) = document.error {
        return Err(format!(
            "the input is incomplete, and says: {}",
            cli::escape(error.as_bytes())
        ));
    }
    let key = documents::bytes("key", document.key, document.key_b64)?;
    let value = documents::bytes("value", document.value, document.value_b64)?;
    let lease = document.lease.or(document.lease_id.map(|id| id.parse().unwrap_or_default()));
    Ok(Pair { expiry: Expiry::new(lease, document.remaining_ms), ..Pair::new(key, value)? })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn pair(key: &[u8], value: &[u8]) -> Pair {
        Pair { key: key.to_vec(), value: value.to_vec(), expiry: Expiry::Never }
    }

    fn written(key: &[u8], value: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        write(&mut out, key, value, Expiry::Never).unwrap();
        out
    }

    #[test]
    fn a_pair_is_written_with_a_tab_if_that_cannot_be_misread_and_as_json_otherwise() {
        let cases: [(&[u8], &[u8], &[u8]); 14] = [
            (b"k", b"v", b"k\tv\n"),
            (b"k", b"", b"k\t\n"),
            (b"k", b"{\"a\": \"\xc3\xa9\"}", b"k\t{\"a\": \"\xc3\xa9\"}\n"),
            (b"k", b"v\r", b"{\"key\":\"k\",\"value\":\"v\\r\"}\n"),
            (b"k", b"a\tb", b"{\"key\":\"k\",\"value\":\"a\\tb\"}\n"),
            (b"k", b"C:\\temp", b"{\"key\":\"k\",\"value\":\"C:\\\\temp\"}\n"),
            (b"k", b"\xfe", b"{\"key\":\"k\",\"value_b64\":\"/g==\"}\n"),
            (b"\"k\"", b"v", b"{\"key\":\"\\\"k\\\"\",\"value\":\"v\"}\n"),
            (b"\xff\xfe", b"v", b"{\"key_b64\":\"//4=\",\"value\":\"v\"}\n"),
            (b"\xef\xbb\xbfk", b"v", b"{\"key\":\"\xef\xbb\xbfk\",\"value\":\"v\"}\n"),
            (b"a\tb", b"v", b"{\"key\":\"a\\tb\",\"value\":\"v\"}\n"),
            (b"k", b"two\nlines", b"{\"key\":\"k\",\"value\":\"two\\nlines\"}\n"),
            (b"{k", b"v", b"{\"key\":\"{k\",\"value\":\"v\"}\n"),
            (b"\xff\n", b"\xfe", b"{\"key_b64\":\"/wo=\",\"value_b64\":\"/g==\"}\n"),
        ];
        for (key, value, line) in cases {
            assert_eq!(written(key, value), line, "{}", String::from_utf8_lossy(line));
        }
    }

    #[test]
    fn a_line_keeps_the_expiry_of_its_key() {
        for expiry in [Expiry::AfterMs(1500), Expiry::Unknown { lease: 7 }] {
            let mut line = Vec::new();
            write(&mut line, b"k", b"v", expiry).unwrap();
            assert_eq!(parse(line.trim_ascii_end()).unwrap().expiry, expiry);
        }
        let only_id = parse(br#"{"key":"k","value":"v","lease_id":"7"}"#).unwrap();
        assert_eq!(only_id.expiry, Expiry::Unknown { lease: 7 });
    }

    #[test]
    fn a_line_that_is_not_a_pair_is_refused_with_a_reason() {
        let cases: [(&[u8], &str); 13] = [
            (b"", "no tab"),
            (b"key only", "no tab"),
            (b"\tv", "the key is empty"),
            (b"{\"key\":\"\",\"value\":\"\"}", "the key is empty"),
            (b"{\tv", "at byte 3"),
            (b"{\"key\":\"k\"}", "neither value nor value_b64"),
            (b"{\"value\":\"k\"}", "neither key nor key_b64"),
            (b"{\"key\":\"k\",\"key_b64\":\"aw==\",\"value\":\"\"}", "both key and key_b64"),
            (b"{\"key\":\"k\",\"value_b64\":\"!\"}", "value_b64 is not base 64"),
            (b"{\"key\":\"k\",\"value\":\"v\",\"ttl\":1}", "unknown field `ttl`"),
            (b"{\"key\":\"k\",\"value\":1}", "invalid type"),
            (b"{\"key\":\"k\",\"value\":\"v\"} x", "trailing"),
            (b"{\"key\":\"\xff\",\"value\":\"v\"}", "invalid"),
        ];
        for (line, why) in cases {
            let said = parse(line).unwrap_err();
            assert!(said.contains(why), "{}: {said}", String::from_utf8_lossy(line));
        }
        let too_long = [b"k\t".as_slice(), &vec![b'v'; VALUE_LEN_MAX + 1]].concat();
        assert!(parse(&too_long).unwrap_err().contains("1572864"));
        assert!(parse(&too_long[..too_long.len() - 1]).is_ok());
        let too_long = [&vec![b'k'; KEY_LEN_MAX + 1][..], b"\tv"].concat();
        assert!(parse(&too_long).unwrap_err().contains("65536"));
    }

    #[test]
    fn the_longest_key_and_value_fit_within_the_line_length_limit() {
        let line = written(&[b'\t'; KEY_LEN_MAX], &[0; VALUE_LEN_MAX]);
        assert!((5 * VALUE_LEN_MAX..LINE_LEN_MAX).contains(&line.len()), "{}", line.len());
        assert_eq!(
            parse(line.strip_suffix(b"\n").unwrap()),
            Ok(pair(&[b'\t'; KEY_LEN_MAX], &[0; VALUE_LEN_MAX]))
        );
    }

    proptest! {
        #[test]
        fn a_written_pair_is_parsed_as_the_same_pair(
            key in proptest::collection::vec(
                prop_oneof![any::<u8>(), Just(b'\t'), Just(b'\n'), Just(b'{')], 1..9
            ),
            value in proptest::collection::vec(
                prop_oneof![any::<u8>(), Just(b'\t'), Just(b'\n'), Just(b'\r')], 0..9
            ),
        ) {
            let line = written(&key, &value);
            prop_assert_eq!(line.iter().filter(|byte| **byte == b'\n').count(), 1);
            prop_assert_eq!(parse(line.strip_suffix(b"\n").unwrap()), Ok(pair(&key, &value)));
        }
    }
}
