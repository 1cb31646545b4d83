//! Other formats, converted to the lines that `load` reads. So errors, progress and resuming are the same for all.

use std::io::{self, ErrorKind, Read};
use std::iter;

use clerk::Item;
use serde::Deserialize;

use super::redis::Strings;
use crate::json;
use crate::lines;

type Pairs = Box<dyn Iterator<Item = io::Result<(Vec<u8>, Vec<u8>)>> + Send>;

/// Reads as one line per record. An error of the kind `InvalidData` means that the input does not have the format.
pub(super) struct Converted {
    pairs: Pairs,
    line: Vec<u8>,
    /// The number of bytes of the line that were read.
    read: usize,
}

impl Converted {
    /// CSV with a header, in which these columns have the keys and the values.
    pub(super) fn csv(input: impl Read + Send + 'static, key: String, value: String) -> Converted {
        Converted::new(move || {
            let mut reader = csv::Reader::from_reader(input);
            let names = reader.byte_headers().map_err(csv_error)?.clone();
            let place = |name: &str| {
                let shown = || names.iter().map(String::from_utf8_lossy).collect::<Vec<_>>().join(", ");
                names
                    .iter()
                    .position(|found| found == name.as_bytes())
                    .ok_or_else(|| invalid(format!("no column {name}; there are: {}", shown())))
            };
            let (key, value) = (place(&key)?, place(&value)?);
            let pair = move |record: csv::ByteRecord| (record[key].to_vec(), record[value].to_vec());
            Ok(Box::new(reader.into_byte_records().map(move |record| record.map(pair).map_err(csv_error))))
        })
    }

    /// The JSON document of `etcdctl get`. It is read as a whole.
    pub(super) fn etcd(input: impl Read + Send + 'static) -> Converted {
        #[derive(Deserialize)]
        struct Answer {
            #[serde(default)]
            kvs: Vec<Pair>,
        }
        #[derive(Deserialize)]
        struct Pair {
            key: String,
            /// An empty one is left out.
            #[serde(default)]
            value: String,
        }
        Converted::new(move || {
            let answer: Answer = serde_json::from_reader(io::BufReader::new(input)).map_err(|error| match error.io_error_kind() {
                Some(kind) => kind.into(),
                None => invalid(format!("not what `etcdctl get -w json` prints: {error}")),
            })?;
            let decoded = |text: &str| json::from_base64(text).ok_or_else(|| invalid(format!("{text:?} is not base 64")));
            Ok(Box::new(answer.kvs.into_iter().map(move |pair| Ok((decoded(&pair.key)?, decoded(&pair.value)?)))))
        })
    }

    /// What `redis-cli --csv` prints: a key, its value, the next key, and so on.
    pub(super) fn redis(input: impl Read + Send + 'static) -> Converted {
        Converted::new(move || {
            let mut strings = Strings::new(io::BufReader::new(input));
            let value = |value: Option<io::Result<_>>| value.unwrap_or_else(|| Err(invalid("the last key has no value".into())));
            Ok(Box::new(iter::from_fn(move || {
                let key = strings.next()?;
                Some(key.and_then(|key| Ok((key, value(strings.next())?))))
            })))
        })
    }

    /// `open` runs with the first read, because it may wait for input.
    fn new(open: impl FnOnce() -> io::Result<Pairs> + Send + 'static) -> Converted {
        let pairs = iter::once_with(open).flat_map(|opened| opened.unwrap_or_else(|error| Box::new(iter::once(Err(error)))));
        Converted { pairs: Box::new(pairs), line: Vec::new(), read: 0 }
    }
}

impl Read for Converted {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        if self.read == self.line.len() {
            self.line.clear();
            self.read = 0;
            let Some((key, value)) = self.pairs.next().transpose()? else { return Ok(0) };
            lines::write(&mut self.line, &Item { key, value, version: 0, modified: raft::Index(0), lease: None })?;
        }
        let count = (&self.line[self.read..]).read(out)?;
        self.read += count;
        Ok(count)
    }
}

fn invalid(why: String) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why)
}

fn csv_error(error: csv::Error) -> io::Error {
    if error.is_io_error() { error.into() } else { invalid(error.to_string()) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(mut converted: Converted) -> Result<String, String> {
        let mut text = String::new();
        converted.read_to_string(&mut text).map_err(|error| format!("{:?}: {error}", error.kind()))?;
        Ok(text)
    }

    fn csv(input: &'static str) -> Result<String, String> {
        text(Converted::csv(input.as_bytes(), "id".into(), "mail".into()))
    }

    #[test]
    fn columns_are_found_by_name_and_quoted_fields_keep_their_bytes() {
        assert_eq!(csv("mail,age,id\r\na@b,7,1\r\n\"x,\"\"y\"\"\",,2\r\n"), Ok("1\ta@b\n2\tx,\"y\"\n".into()));
        assert_eq!(csv("id,mail\n1,\"two\nlines\"\n"), Ok("{\"key\":\"1\",\"value\":\"two\\nlines\"}\n".into()));
        assert_eq!(csv("id,mail\n"), Ok(String::new()));
        assert_eq!(csv("\u{feff}id,mail\n1,2\n"), Ok("1\t2\n".into()), "a byte order mark is skipped");
        for (input, why) in [("id,name\n1,x\n", "no column mail; there are: id, name"), ("id,mail\n1,2\n3\n", "line: 3")] {
            let said = csv(input).unwrap_err();
            assert!(said.starts_with("InvalidData") && said.contains(why), "{said}");
        }
    }

    #[test]
    fn keys_and_values_of_etcd_are_decoded() {
        let input = r#"{"header":{"revision":7},"kvs":[{"key":"YQ==","version":1,"value":"AAk="},{"key":"Yg=="}],"count":2}"#;
        assert_eq!(text(Converted::etcd(input.as_bytes())), Ok("a\t\0\t\nb\t\n".into()));
        assert_eq!(text(Converted::etcd(&b"{\"header\":{}}"[..])), Ok(String::new()));
        for input in ["", "a\tb\n", "{\"kvs\":[{\"key\":\"!\"}]}"] {
            assert!(text(Converted::etcd(input.as_bytes())).unwrap_err().starts_with("InvalidData"), "{input}");
        }
    }

    #[test]
    fn strings_of_redis_keep_their_bytes() {
        let redis = |input: &'static str| text(Converted::redis(input.as_bytes()));
        assert_eq!(redis("\"a\",\"\",\"b\",\"say \\\"\\xc3\\xa9\\\"\"\n"), Ok("a\t\nb\tsay \"é\"\n".into()));
        assert_eq!(redis("\"a\",\"\\\\ \\r\\a\\b\"\n"), Ok("a\t\\ \r\u{7}\u{8}\n".into()));
        assert_eq!(redis(""), Ok(String::new()));
        for (input, why) in [
            ("\"a\",\"1\",\"b\"\n", "the last key has no value"),
            ("\"a\",7\n", "string 2 has no quotes"),
            ("ERROR,\"x\"\n", "string 1 has no quotes"),
            ("\"a\",\"\\xg0\"", "string 2 has an escape"),
            ("\"a\",\"\\q\"", "string 2 has an unknown escape"),
            ("\"a\",\"1", "string 2 does not end"),
        ] {
            let said = redis(input).unwrap_err();
            assert!(said.starts_with("InvalidData") && said.contains(why), "{said}");
        }
    }
}
