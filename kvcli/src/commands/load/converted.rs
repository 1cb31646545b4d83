//! Converts other input formats to the lines that `load` reads, so that errors, progress and
//! resuming work alike for all of them.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::iter;

use wire::snapshot::Record;

use super::LoadArgs;
use super::redis::Strings;
use crate::input::line_reader::UNTERMINATED;
use crate::input::lines::{self, Expiry, Pair};

/// A reader that presents the records of another format as lines, one per record. An error of the
/// kind `InvalidData` means that the input does not have the format.
pub(super) struct Converted {
    pairs: Box<dyn Iterator<Item = io::Result<Pair>>>,
    line: Vec<u8>,
    /// The number of bytes of `line` that have been returned already.
    read: usize,
}

impl Converted {
    pub(super) fn new(pairs: impl Iterator<Item = io::Result<Pair>> + 'static) -> Converted {
        Converted { pairs: Box::new(pairs), line: Vec::new(), read: 0 }
    }

    /// Converts CSV with a header, in which the columns named `key` and `value` have the keys and
    /// values. Fails if the header cannot be read or lacks one of them.
    pub(super) fn csv(input: impl Read + 'static, key: &str, value: &str) -> io::Result<Converted> {
        let mut reader = csv::Reader::from_reader(CheckedCsv {
            input,
            has_ended: false,
            offset: 0,
            field: Field::Start,
            stray_quote: None,
        });
        let names = reader.byte_headers().map_err(csv_error)?.clone();
        let place = |name: &str| {
            let shown = || names.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(", ");
            names
                .iter()
                .position(|found| found == name.as_bytes())
                .ok_or_else(|| invalid(format!("no column {name}; there are: {}", shown())))
        };
        let key = place(key)?;
        let value = place(value)?;
        let mut record = csv::ByteRecord::new();
        Ok(Converted::new((1_u64..).map_while(move |number| {
            match reader.read_byte_record(&mut record) {
                Ok(false) => None,
                // The parser lets the end of the input end a record, even within quotes.
                Ok(true) if reader.get_ref().has_ended => {
                    Some(Err(invalid(format!("record {number}: {UNTERMINATED}"))))
                }
                Ok(true)
                    if reader
                        .get_ref()
                        .stray_quote
                        .is_some_and(|offset| offset < reader.position().byte()) =>
                {
                    Some(Err(invalid(format!(
                        "record {number}: text follows a closing quote. Close each quoted field, \
                         and double the quotes in it"
                    ))))
                }
                Ok(true) => Some(Ok(Pair {
                    key: record[key].to_vec(),
                    value: record[value].to_vec(),
                    expiry: Expiry::Never,
                })),
                Err(error) => Some(Err(csv_error(error))),
            }
        })))
    }

    /// Converts the output of `redis-cli --csv`: a key, its value, its PTTL, the next key, and so
    /// on. A key without a PTTL gets the expiry that the user has chosen.
    pub(super) fn redis(input: impl Read + 'static, args: LoadArgs) -> Converted {
        let mut strings = Strings::new(io::BufReader::new(input));
        let pair = move |key: Vec<u8>, strings: &mut Strings<_>| {
            let value = strings.next();
            let value =
                value.unwrap_or_else(|| Err(invalid("the last key has no value".into())))?;
            let expiry = match strings.number()? {
                Some(-1) => Expiry::Never,
                Some(ms) => Expiry::AfterMs(ms.try_into().unwrap_or(0)), // -2: it has just expired
                None => args.chosen_expiry(&key).map_err(|why| {
                    invalid(format!("{why}. Better, export the PTTL of each key after its value"))
                })?,
            };
            Ok(Pair { key, value, expiry })
        };
        Converted::new(iter::from_fn(move || {
            Some(strings.next()?.and_then(|key| pair(key, &mut strings)))
        }))
    }

    /// Converts the keys with `prefix` in a backup. `time_ms` is the backup's cluster time, from
    /// which the remaining time of leases is computed.
    pub(super) fn backup(
        mut reader: backup::Reader<impl Read + 'static>,
        prefix: Vec<u8>,
        time_ms: u64,
    ) -> Converted {
        let mut remaining = BTreeMap::new();
        let pieces = iter::from_fn(move || {
            let mut pairs = Vec::new();
            let read = reader.read_some(|record| {
                match record {
                    Record::Lease(lease) => {
                        _ = remaining.insert(lease.id, lease.end_ms.saturating_sub(time_ms))
                    }
                    Record::Key(lease, saved) if saved.key.starts_with(&prefix) => {
                        let expiry = lease.map_or(Expiry::Never, |lease| {
                            Expiry::AfterMs(remaining.get(&lease).copied().unwrap_or(0))
                        });
                        pairs.push(Ok(Pair {
                            key: saved.key.to_vec(),
                            value: saved.value.to_vec(),
                            expiry,
                        }));
                    }
                    _ => {}
                }
                true
            });
            match read {
                Ok(end) => end.is_none().then_some(pairs),
                Err(error) => Some(vec![Err(io::Error::other(error))]),
            }
        });
        Converted::new(pieces.flatten())
    }
}

/// A reader that detects truncated input and text after a closing quote. The CSV parser accepts
/// both, and would silently lose data.
struct CheckedCsv<R> {
    input: R,
    has_ended: bool,
    offset: u64,
    field: Field,
    /// The offset of the first text after a closing quote.
    stray_quote: Option<u64>,
}

#[derive(Clone, Copy)]
enum Field {
    Start,
    Plain,
    Quoted,
    Closed,
}

impl<R: Read> Read for CheckedCsv<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.input.read(buffer)?;
        self.has_ended = count == 0;
        for byte in &buffer[..count] {
            self.field = match (self.field, byte) {
                (Field::Quoted, b'"') => Field::Closed,
                (Field::Quoted, _) | (Field::Start | Field::Closed, b'"') => Field::Quoted,
                (_, b',' | b'\r' | b'\n') => Field::Start,
                (Field::Start | Field::Plain, _) => Field::Plain,
                (Field::Closed, _) => {
                    self.stray_quote.get_or_insert(self.offset);
                    Field::Plain
                }
            };
            self.offset += 1;
        }
        Ok(count)
    }
}

impl Read for Converted {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.read == self.line.len() {
            self.line.clear();
            self.read = 0;
            let Some(Pair { key, value, expiry }) = self.pairs.next().transpose()? else {
                return Ok(0);
            };
            lines::write(&mut self.line, &key, &value, expiry)?;
        }
        let count = (&self.line[self.read..]).read(out)?;
        self.read += count;
        Ok(count)
    }
}

pub(super) fn invalid(why: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

fn csv_error(error: csv::Error) -> io::Error {
    if error.is_io_error() { error.into() } else { invalid(error.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(converted: io::Result<Converted>) -> Result<String, String> {
        let mut text = String::new();
        converted
            .and_then(|mut lines| lines.read_to_string(&mut text))
            .map_err(|error| format!("{:?}: {error}", error.kind()))?;
        Ok(text)
    }

    fn csv(input: &'static str) -> Result<String, String> {
        text(Converted::csv(input.as_bytes(), "id", "mail"))
    }

    #[test]
    fn csv_columns_are_found_by_name_and_quoted_fields_keep_their_bytes() {
        assert_eq!(
            csv("mail,age,id\r\na@b,7,1\r\n\"x,\"\"y\"\"\",,2\r\n"),
            Ok("1\ta@b\n2\tx,\"y\"\n".into())
        );
        assert_eq!(
            csv("id,mail\n1,\"two\nlines\"\n"),
            Ok("{\"key\":\"1\",\"value\":\"two\\nlines\"}\n".into())
        );
        assert_eq!(csv("id,mail\n"), Ok(String::new()));
        assert_eq!(
            csv("\u{feff}id,mail\n1,2\n"),
            Ok("1\t2\n".into()),
            "a byte order mark is skipped"
        );
        for (input, why) in [
            ("id,name\n1,x\n", "no column mail; there are: id, name"),
            ("id,mail\n1,2\n3\n", "line: 3"),
            ("id,mail\n1,2\n3,4", "record 2: it ends without"),
            ("id,mail\n1,\"two\n", "record 1: it ends without"),
        ] {
            let said = csv(input).unwrap_err();
            assert!(said.starts_with("InvalidData") && said.contains(why), "{said}");
        }
    }

    fn redis(input: &'static str, options: &[&str]) -> Result<String, String> {
        let command = <LoadArgs as clap::Args>::augment_args(clap::Command::new("load"));
        let matches = command.get_matches_from([&["load"], options].concat());
        let args = clap::FromArgMatches::from_arg_matches(&matches).unwrap();
        text(Ok(Converted::redis(input.as_bytes(), args)))
    }

    #[test]
    fn a_key_of_redis_keeps_its_pttl_and_is_refused_without_one_unless_the_user_chooses() {
        let expiring = "{\"key\":\"b\",\"value\":\"2\",\"remaining_ms\":5000}\n";
        assert_eq!(
            redis("\"a\",\"1\",-1,\"b\",\"2\",5000\n", &[]),
            Ok(format!("a\t1\n{expiring}"))
        );
        assert!(redis("\"b\",\"2\"\n", &[]).unwrap_err().contains("--lease-ttl"));
        assert_eq!(redis("\"b\",\"2\"\n", &["--lease-ttl=5s"]), Ok(expiring.to_owned()));
        for cut in ["\"b\",\"2\",50", "\"b\",\"2\",", "\"b\",\"2\""] {
            assert!(redis(cut, &["--lease-ttl=never"]).unwrap_err().contains("cut off"), "{cut}");
        }
    }

    #[test]
    fn redis_cli_strings_are_unescaped_and_malformed_ones_are_refused() {
        let redis = |input| redis(input, &["--lease-ttl=never"]);
        assert_eq!(
            redis("\"a\",\"\",\"b\",\"say \\\"\\xc3\\xa9\\\"\"\n"),
            Ok("a\t\nb\tsay \"é\"\n".into())
        );
        assert_eq!(
            redis("\"a\",\"\\\\ \\r\\a\\b\"\n"),
            Ok(r#"{"key":"a","value":"\\ \r\u0007\b"}"#.to_owned() + "\n")
        );
        assert_eq!(redis(""), Ok(String::new()));
        for (input, why) in [
            ("\"a\",\"1\",\"b\"\n", "the last key has no value"),
            ("\"a\",7\n", "string 2 has no quotes"),
            ("ERROR,\"x\"\n", "string 1 has no quotes"),
            ("\"a\",\"\\xg0\"", "string 2 has an escape"),
            ("\"a\",\"\\q\"", "string 2 has an unknown escape"),
            ("\"a\",\"1", "string 2 does not end"),
            ("\"a\",\"1\",", "may be cut off"),
        ] {
            let said = redis(input).unwrap_err();
            assert!(said.starts_with("InvalidData") && said.contains(why), "{said}");
        }
    }
}
