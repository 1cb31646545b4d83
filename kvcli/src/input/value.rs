//! Reads a value from an argument, a file or standard input, but not more than can be stored.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::PathBuf;

use anyhow::Context;
use cli::escape;
use cli::words::quote;
use wire::limits::VALUE_LEN_MAX;

use crate::command_line::Write;
use crate::failure::Failure;

/// The maximum length of a value from standard input that a resume command spells out.
const REPEATED_LEN_MAX: usize = 1 << 10;

#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Source {
    Literal(Vec<u8>),
    Stdin,
    File(PathBuf),
}

impl Source {
    pub(crate) fn of(write: &Write) -> Source {
        match &write.file {
            Some(file) => Source::File(file.clone()),
            None if write.reads_stdin() => Source::Stdin,
            None => Source::Literal(write.value.clone().unwrap_or_default().into_vec()),
        }
    }

    /// Reads the value. To save memory, it stops one byte after the maximum length.
    ///
    /// # Errors
    ///
    /// `Failure::Local` if the file or standard input cannot be read.
    pub(crate) fn read(&self) -> Result<Vec<u8>, Failure> {
        match self {
            Source::Literal(bytes) => Ok(bytes.clone()),
            Source::Stdin => {
                let stdin = io::stdin().lock();
                if stdin.is_terminal() && io::stderr().is_terminal() {
                    eprintln!("the value, then Ctrl-D:");
                }
                bounded(stdin).context("cannot read standard input").map_err(Failure::Local)
            }
            Source::File(path) => {
                let cannot = || format!("cannot read {}", escape(path.as_os_str().as_bytes()));
                File::open(path).and_then(bounded).with_context(cannot).map_err(Failure::Local)
            }
        }
    }

    /// Returns the KEY and VALUE arguments with which a resume command repeats this write.
    pub(crate) fn repeat(&self, key: &OsStr, value: &[u8]) -> String {
        let key_text = quote(key.as_bytes());
        let dashes = |text: &[u8]| text.first() == Some(&b'-');
        let behind = if dashes(key.as_bytes()) { "-- " } else { "" };
        match self {
            // With `=`, since the name may begin with a dash.
            Source::File(path) => {
                format!("--file={} {behind}{key_text}", quote(path.as_os_str().as_bytes()))
            }
            Source::Stdin if value.len() > REPEATED_LEN_MAX || value.contains(&0) => {
                format!("{behind}{key_text} - # with the same standard input")
            }
            Source::Literal(_) | Source::Stdin => {
                let literal = if value == b"-" { "--literal " } else { "" };
                let behind = if dashes(key.as_bytes()) || dashes(value) { "-- " } else { "" };
                format!("{literal}{behind}{key_text} {}", quote(value))
            }
        }
    }
}

fn bounded(from: impl Read) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    from.take(VALUE_LEN_MAX as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use super::*;

    fn write(value: Option<&str>) -> Write {
        Write { key: "k".into(), value: value.map(OsString::from), file: None, literal: false }
    }

    #[test]
    fn a_value_argument_is_taken_literally_except_that_a_dash_means_standard_input() {
        assert_eq!(Source::of(&write(Some("-1"))), Source::Literal(b"-1".to_vec()));
        assert_eq!(Source::of(&write(Some(""))), Source::Literal(Vec::new()));
        assert_eq!(Source::of(&write(Some("-"))), Source::Stdin);
        let literal = Write { literal: true, ..write(Some("-")) };
        assert_eq!(Source::of(&literal), Source::Literal(b"-".to_vec()));
    }

    #[test]
    fn reading_stops_one_byte_after_the_maximum_length() {
        for (len, read_len) in
            [(0, 0), (VALUE_LEN_MAX, VALUE_LEN_MAX), (VALUE_LEN_MAX + 1, VALUE_LEN_MAX + 1)]
        {
            assert_eq!(bounded(&vec![7; len][..]).unwrap().len(), read_len);
        }
        assert_eq!(bounded(io::repeat(7)).unwrap().len(), VALUE_LEN_MAX + 1);
    }

    #[test]
    fn the_resume_command_quotes_the_value_or_names_its_source() {
        let literal =
            |value: &str| Source::Literal(value.into()).repeat(OsStr::new("k"), value.as_bytes());
        assert_eq!(literal("v"), "k v");
        assert_eq!(literal("two words"), "k 'two words'");
        assert_eq!(literal("-o"), "-- k -o");
        assert_eq!(literal("-"), "--literal -- k -");
        assert_eq!(Source::Stdin.repeat(OsStr::new("-k"), b"a\n"), r"-- -k $'a\n'");
        assert_eq!(
            Source::Stdin.repeat(OsStr::new("k"), &[0]),
            "k - # with the same standard input"
        );
        assert_eq!(Source::File("a b".into()).repeat(OsStr::new("k"), b"v"), "--file='a b' k");
    }

    #[test]
    fn the_resume_command_is_parsed_as_the_same_write() {
        let odd = ["k", "-", "--", "-h", "--help", "--timeout=1s", "two words", "it's"];
        for (key, value) in odd.iter().flat_map(|key| odd.map(|value| (*key, value))) {
            let literal = Source::Literal(value.into());
            for (source, expected) in [
                (Source::Stdin, &literal),
                (literal.clone(), &literal),
                (Source::File(value.into()), &Source::File(value.into())),
            ] {
                let line =
                    format!("kvcli put {}", source.repeat(OsStr::new(key), value.as_bytes()));
                let cli =
                    crate::command_line::parse::parse(&cli::words::split(line.as_bytes()).unwrap())
                        .unwrap_or_else(|error| panic!("{line}: {error}"));
                let write = cli.command.write().unwrap();
                assert_eq!(
                    (write.key.as_os_str(), &Source::of(write)),
                    (OsStr::new(key), expected),
                    "{line}"
                );
            }
        }
    }
}
