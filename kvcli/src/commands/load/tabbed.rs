//! Parses lines with a key, a tab and a value, among which may be lines of JSON.
//!
//! Such lines come from editors, spreadsheets, `scan` and `dump`, which spell some values in
//! different ways. Unless `--lines` names the form, a line with two readings is refused. `dump`
//! writes none of those, but versions up to 0.4.0 did.

use std::io::{self, BufRead, Read as _};

use super::args::LineForm;
use super::format::IF_SETTINGS;
use super::record::{MARK, NOT_UTF_8, Record, UNTERMINATED, invalid};
use crate::input::lines::{self, LINE_LEN_MAX, Pair};

/// The advice for a line that may come from a dump in which every byte counts.
pub(super) const IF_OLD_DUMP: &str = "for a dump of 0.4.0 or earlier, add --lines raw";

/// An iterator over the lines of an input as records.
pub(super) struct Lines<R> {
    input: R,
    form: Option<LineForm>,
    /// The number of the first line to parse. Errors in earlier ones are ignored.
    first: u64,
    line: Vec<u8>,
    number: u64,
    /// Whether a line has ended with a line feed alone.
    has_bare_line_feed: bool,
    /// Whether a plain line has ended with a carriage return.
    has_carriage_return: bool,
    /// The last key, for as long as the input may have been cut off: while it comes from a pipe, or
    /// is in order like a dump.
    last_key: Option<Vec<u8>>,
    is_pipe: bool,
}

impl<R: BufRead> Lines<R> {
    pub(super) fn new(input: R, form: Option<LineForm>, first: u64, is_pipe: bool) -> Lines<R> {
        Lines {
            input,
            form,
            first,
            line: Vec::new(),
            number: 0,
            has_bare_line_feed: false,
            has_carriage_return: false,
            last_key: Some(Vec::new()),
            is_pipe,
        }
    }

    fn read(&mut self) -> io::Result<Option<Record>> {
        self.line.clear();
        let len_max = LINE_LEN_MAX as u64;
        if self.input.by_ref().take(len_max).read_until(b'\n', &mut self.line)? == 0 {
            return Ok(None);
        }
        self.number += 1;
        let number = self.number;
        let refuse = |why: &str| invalid(format!("line {number}: {why}"));
        let is_terminated = self.line.pop_if(|byte| *byte == b'\n').is_some();
        if !is_terminated && self.line.len() == LINE_LEN_MAX {
            return Err(refuse("too long to be a pair"));
        }
        let pair = match self.parse(is_terminated) {
            Err(why) if number >= self.first => return Err(refuse(&why)),
            parsed => parsed.unwrap_or_default(),
        };
        match (&pair, &mut self.last_key) {
            (Some(pair), Some(last)) if *last < pair.key => last.clone_from(&pair.key),
            _ if self.is_pipe => {}
            _ => self.last_key = None,
        }
        Ok(Some(Record { number, pair }))
    }

    /// Parses the current line, or returns `None` if it is empty.
    fn parse(&mut self, is_terminated: bool) -> Result<Option<Pair>, String> {
        // Files that were joined have a mark each. Only `scan` prints a key that begins with one.
        if self.form != Some(LineForm::Escaped) && self.line.starts_with(MARK.as_bytes()) {
            self.line.drain(..MARK.len());
        }
        let is_json = self.line.starts_with(b"{");
        let has_return =
            self.form != Some(LineForm::Raw) && self.line.pop_if(|byte| *byte == b'\r').is_some();
        let line = &self.line[..];
        if is_empty(line) {
            return Ok(None);
        }
        self.has_bare_line_feed |= is_terminated && !has_return;
        self.has_carriage_return |= has_return && !is_json;
        let parsed = match (self.form, lines::split(line)) {
            (None, _) if self.has_bare_line_feed && self.has_carriage_return => Err(format!(
                "only some lines end with a carriage return (CRLF). To drop it, add --lines text; \
                 {IF_OLD_DUMP}, and load from the first line"
            )),
            (Some(LineForm::Escaped), Some((key, value))) => unescape(key, value),
            (Some(LineForm::Raw), _) => lines::parse(line),
            (_, Some(_)) if !is_json && str::from_utf8(line).is_err() => {
                Err(format!("{NOT_UTF_8}; {IF_OLD_DUMP}"))
            }
            _ if is_json && str::from_utf8(line).is_err() => Err(NOT_UTF_8.to_owned()),
            (None, Some((key, value))) if !is_json => match second_reading(line, key, value) {
                Some(other) => Err(format!("{other}. To store the line as it is, {AS_IT_IS}")),
                None => lines::parse(line),
            },
            (_, None) if !is_json => {
                lines::parse(line).map_err(|why| why + other_format(line, self.number == 1))
            }
            _ if self.number == 1 => lines::parse(line).map_err(|why| match is_json {
                true => format!("{why}. {IF_SETTINGS}"),
                false => why,
            }),
            _ => lines::parse(line),
        };
        // `dump` ends its output within a line until it is complete.
        let may_be_cut = !is_terminated
            && match self.form {
                Some(LineForm::Raw) => true,
                Some(_) => false,
                None => self.last_key.is_some() && !self.has_carriage_return,
            };
        match parsed {
            Ok(pair) if is_json || !may_be_cut => Ok(Some(pair)), // a brace ends JSON
            Ok(pair) if !self.is_pipe && self.last_key.as_ref() > Some(&pair.key) => Ok(Some(pair)),
            Ok(_) if self.form.is_none() => Err(format!("{UNTERMINATED}, or add --lines text")),
            Ok(_) => Err(UNTERMINATED.to_owned()),
            Err(why) if may_be_cut => Err(format!("{why}. Also, {UNTERMINATED}")),
            Err(why) => Err(why),
        }
    }
}

impl<R: BufRead> Iterator for Lines<R> {
    type Item = io::Result<Record>;

    fn next(&mut self) -> Option<io::Result<Record>> {
        self.read().transpose()
    }
}

/// The advice for a line whose other reading is not meant.
const AS_IT_IS: &str = "add --lines text, or --lines raw for a dump of 0.4.0 or earlier";

/// Returns whether a line is blank, or an empty row of a spreadsheet. Spaces before a tab are a
/// key.
fn is_empty(line: &[u8]) -> bool {
    line.trim_ascii().is_empty() && lines::split(line).is_none_or(|(key, _)| key.is_empty())
}

/// Returns what else a plain line could mean than its bytes, with the option for that.
fn second_reading(line: &[u8], key: &[u8], value: &[u8]) -> Option<&'static str> {
    if line.contains(&b'\r') {
        Some("a carriage return within the line may be meant to end it. If so: tr '\\r' '\\n'")
    } else if value.ends_with(b"\t") {
        Some("the tabs at its end may be empty columns. If so, add --lines quoted")
    } else if matches!(key, [b'"', .., b'"']) || lines::is_quoted_cell(value) {
        Some("its quotes may be those of a spreadsheet. To remove them, add --lines quoted")
    } else if value.contains(&b'\t') {
        Some("it may have more than two columns. If so, name two of a header with --csv KEY,VALUE")
    } else if line.contains(&b'\\') && unescaped(line).is_some() {
        Some("its backslashes may be the escapes of `scan`. To decode them, add --lines escaped")
    } else {
        None
    }
}

/// Returns advice on the format that a line without a tab may have.
fn other_format(line: &[u8], is_first: bool) -> &'static str {
    match line.iter().find(|byte| b"=:,;|#".contains(byte)) {
        Some(b'=') => ". For a .env file, add --env",
        Some(b':') => ". For YAML, add --yaml",
        Some(b'#') => ". For a file with comments, add --env or --yaml",
        Some(_) => ". For CSV, name the columns with --csv KEY,VALUE",
        None if line.starts_with(b"---") => ". For YAML, add --yaml",
        None if is_first => ". For a table below a title, name its columns with --csv KEY,VALUE",
        None => "",
    }
}

/// Parses the two fields of a line that `scan` has printed.
fn unescape(key: &[u8], value: &[u8]) -> Result<Pair, String> {
    if value.contains(&b'\t') {
        return Err("it has more columns than a key and a value".into());
    }
    let (key, value) = unescaped(key)
        .zip(unescaped(value))
        .ok_or("a backslash begins none of the escapes of `scan`")?;
    Pair::new(key, value)
}

/// Reverses `cli::escape`, or returns `None` if `text` has a backslash that is no escape.
fn unescaped(text: &[u8]) -> Option<Vec<u8>> {
    let mut bytes = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some(&byte) = rest.split_off_first() {
        bytes.push(match byte {
            b'\\' => match rest.split_off_first()? {
                b'\\' => b'\\',
                b'n' => b'\n',
                b't' => b'\t',
                b'r' => b'\r',
                b'x' => data_encoding::HEXLOWER.decode(rest.split_off(..2)?).ok()?[0],
                _ => return None,
            },
            byte => byte,
        });
    }
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::commands::load::source::tests::{dump, load, load_piped};

    #[test]
    fn files_as_people_save_them_load_like_a_clean_one() {
        let utf_16: Vec<u8> =
            "\u{feff}a\t1\r\nb\t2\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        for input in [
            &b"a\t1\r\nb\t2\r\n"[..],
            b"a\t1\r\nb\t2",
            b"\xef\xbb\xbfa\t1\nb\t2\n",
            b"\n  \na\t1\n\t\t\n\r\nb\t2\n\n",
            b"a\t1\n\nb\t2",
            b"\xef\xbb\xbfa\t1\n\xef\xbb\xbfb\t2\n",
            b"{\"key\":\"a\",\"value\":\"1\"}\r\n\n{\"key\":\"b\",\"value\":\"2\"}",
            &utf_16,
        ] {
            assert_eq!(load(input, &[]).as_deref(), Ok("a\t1\nb\t2\n"), "{input:?}");
        }
    }

    #[test]
    fn a_line_with_two_readings_is_refused_and_each_named_option_gives_its_reading() {
        let cases: [(&[u8], &str, &[u8]); 7] = [
            (b"k\tC:\\temp\n", "--lines escaped", b"C:\temp"),
            (b"\"k\"\t\"v\"\n", "--lines quoted", b"v"),
            (b"k\t\"{\"\"a\"\":1}\"\n", "--lines quoted", b"{\"a\":1}"),
            (b"k\tv\t\t\n", "--lines quoted", b"v"),
            (b"k\tM\xfc\n", "--encoding windows-1252", "Mü".as_bytes()),
            (b"k\tv\r\nk\tv\n", "--lines text", b"v"),
            (b"k\tv\tw\n", "--lines text", b"v\tw"),
        ];
        for (input, option, value) in cases {
            let said = load(input, &[]).unwrap_err();
            assert!(said.contains(option) && said.contains("--lines raw"), "{said}");
            let loaded = load(input, &Vec::from_iter(option.split(' '))).unwrap();
            assert!(loaded.starts_with(&dump([(&b"k"[..], value)])), "{option}: {loaded}");
        }
    }

    #[test]
    fn backslashes_and_quotes_with_one_reading_are_part_of_the_value() {
        for value in [r"C:\Users\new", r#"{"a":"x\"y"}"#, r#""alice""#, r#""a", "b""#] {
            assert_eq!(load(format!("k\t{value}\n"), &[]), Ok(dump([("k", value)])));
        }
    }

    #[test]
    fn a_last_line_without_a_line_feed_is_refused_only_if_it_may_be_cut_off() {
        assert_eq!(load("b\t1\na\t2", &[]).as_deref(), Ok("b\t1\na\t2\n"), "dumps are sorted");
        for said in [load("a\t1\nb\t2", &[]), load_piped("b\t1\na\t2", &[])] {
            assert!(said.unwrap_err().contains("may be cut off"));
        }
        assert_eq!(load("a\t1\nb\t2", &["--lines=text"]).as_deref(), Ok("a\t1\nb\t2\n"));
    }

    #[test]
    fn a_resumed_load_ignores_bad_lines_before_its_first_but_not_their_line_ends() {
        assert_eq!(load("bad\na\t1\nb\t2\n", &["--from-line=3"]).as_deref(), Ok("b\t2\n"));
        assert!(load("a\t1\nb\t2\r\n", &["--from-line=2"]).unwrap_err().contains("CRLF"));
    }

    #[test]
    fn an_endless_line_is_refused_as_too_long() {
        let mut lines = Lines::new(io::BufReader::new(io::repeat(b'x')), None, 1, true);
        assert_eq!(lines.next().unwrap().unwrap_err().to_string(), "line 1: too long to be a pair");
    }

    /// Returns keys and values made of the pieces that readers treat specially.
    fn pairs() -> impl Strategy<Value = Vec<(Vec<u8>, Vec<u8>)>> {
        let special = [
            "\t", "\n", "\r", "\\", "\"", "\"\"", ",", "{", "[", "[]", " ", "n", "\u{feff}", "key",
            "value", "#", "=", "<", "\0", "é",
        ];
        let piece = prop_oneof![
            1 => any::<u8>().prop_map(|byte| vec![byte]),
            5 => proptest::sample::select(special.to_vec()).prop_map(Vec::from),
        ];
        let bytes = |min| proptest::collection::vec(piece.clone(), min..5).prop_map(|p| p.concat());
        proptest::collection::vec((bytes(1), bytes(0)), 1..4)
    }

    proptest! {
        #[test]
        fn any_keys_and_values_survive_dump_and_load(pairs in pairs()) {
            let dumped = dump(pairs);
            prop_assert_eq!(&load(&dumped, &[]).unwrap(), &dumped);
            prop_assert_eq!(&load_piped(&dumped, &[]).unwrap(), &dumped);
        }

        #[test]
        fn any_keys_and_values_survive_scan_and_load(pairs in pairs()) {
            let line = |(key, value): &(Vec<u8>, Vec<u8>)| {
                // The place of a byte order mark is taken, as in any text.
                format!("a\tb\n{}\t{}\n", cli::escape(key), cli::escape(value))
            };
            let scanned: String = pairs.iter().map(line).collect();
            let expected = pairs.into_iter().flat_map(|pair| [(b"a".into(), b"b".into()), pair]);
            prop_assert_eq!(load(scanned, &["--lines=escaped"]), Ok(dump(expected)));
        }

        /// Without the option, such a dump may be refused, but never misread.
        #[test]
        fn any_dump_of_version_0_4_loads_exactly_with_the_option_that_is_named(pairs in pairs()) {
            let mut old = Vec::new();
            for (key, value) in &pairs {
                let marks: [&[u8]; 4] = [b"{", b"\xef\xbb\xbf", b"\xff\xfe", b"\xfe\xff"];
                let is_json = marks.iter().any(|mark| key.starts_with(mark))
                    || key.contains(&b'\t')
                    || key.contains(&b'\n')
                    || value.contains(&b'\n');
                match is_json {
                    true => old.extend(dump([(key, value)]).bytes()),
                    false => old.extend([key, &b"\t"[..], value, b"\n"].concat()),
                }
            }
            let expected = dump(pairs);
            prop_assert_eq!(&load(&old, &["--lines=raw"]).unwrap(), &expected);
            let is_all_crlf = old.split_inclusive(|b| *b == b'\n').all(|l| l.ends_with(b"\r\n"));
            match load(&old, &[]) {
                Ok(loaded) => prop_assert!(loaded == expected || is_all_crlf, "{loaded}"),
                Err(said) => prop_assert!(said.contains("--lines raw"), "{said}"),
            }
        }
    }
}
