//! Parses the output of `redis-cli --csv`: strings in quotes and numbers, separated by commas.
//! Bytes that are not printable have escapes as in C.

use std::io::{self, BufRead, Bytes, ErrorKind};
use std::iter::Peekable;

use crate::input::line_reader::UNTERMINATED;

/// The length of the longest number of 64 bits, with its sign.
const NUMBER_LEN_MAX: usize = 20;

/// An iterator over the list of strings that `redis-cli --csv` has printed. An error of the kind
/// `InvalidData` means that the input is not such a list.
pub(super) struct Strings<R: BufRead> {
    input: Peekable<Bytes<R>>,
    /// The number of the current string, for error messages.
    count: u64,
}

impl<R: BufRead> Strings<R> {
    pub(super) fn new(input: R) -> Strings<R> {
        Strings { input: input.bytes().peekable(), count: 0 }
    }

    /// Reads the number that follows the last string on its line, if there is one.
    pub(super) fn number(&mut self) -> io::Result<Option<i64>> {
        self.next_if(|byte| byte == b',');
        let mut digits = String::new();
        while let Some(digit) = self.next_if(|byte| byte == b'-' || byte.is_ascii_digit()) {
            digits.push(digit.into());
            if digits.len() > NUMBER_LEN_MAX {
                break;
            }
        }
        if self.input.peek().is_none() {
            return self.invalid(&format!("is the last, and {UNTERMINATED}"));
        }
        match digits.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) if digits.is_empty() => Ok(None),
            Err(_) => self.invalid("is followed by an invalid number"),
        }
    }

    fn next_if(&mut self, is_wanted: impl Fn(u8) -> bool) -> Option<u8> {
        self.input.next_if(|byte| byte.as_ref().is_ok_and(|byte| is_wanted(*byte)))?.ok()
    }

    fn invalid<T>(&self, why: &str) -> io::Result<T> {
        Err(io::Error::new(
            ErrorKind::InvalidData,
            format!("not what `redis-cli --csv` prints: string {} {why}", self.count),
        ))
    }

    /// Reads the next byte of a string, and fails at the end of the input.
    fn byte(&mut self) -> io::Result<u8> {
        self.input.next().unwrap_or_else(|| self.invalid("does not end"))
    }

    /// Reads and unescapes a string whose opening quote has been read.
    fn rest(&mut self) -> io::Result<Vec<u8>> {
        let mut string = Vec::new();
        loop {
            string.push(match self.byte()? {
                b'"' => return Ok(string),
                b'\\' => match self.byte()? {
                    byte @ (b'\\' | b'"') => byte,
                    b'n' => b'\n',
                    b'r' => b'\r',
                    b't' => b'\t',
                    b'a' => 0x07, // bell
                    b'b' => 0x08, // backspace
                    b'x' => 16 * self.digit()? + self.digit()?,
                    _ => return self.invalid("has an unknown escape"),
                },
                byte => byte,
            });
        }
    }

    fn digit(&mut self) -> io::Result<u8> {
        match char::from(self.byte()?).to_digit(16).map(u8::try_from) {
            Some(Ok(digit)) => Ok(digit),
            _ => self.invalid("has an escape without two digits"),
        }
    }
}

impl<R: BufRead> Iterator for Strings<R> {
    type Item = io::Result<Vec<u8>>;

    fn next(&mut self) -> Option<io::Result<Vec<u8>>> {
        // Skip separators. The input may only end after a line feed, unless it is empty.
        let mut is_terminated = self.count == 0;
        let first = loop {
            match self.input.next() {
                Some(Ok(byte @ (b',' | b'\r' | b'\n'))) => is_terminated = byte == b'\n',
                Some(first) => break first,
                None if is_terminated => return None,
                None => return Some(self.invalid(&format!("is the last, and {UNTERMINATED}"))),
            }
        };
        self.count += 1;
        Some(match first {
            Ok(b'"') => self.rest(),
            Ok(_) => self.invalid("has no quotes; keys of other types have no single value"),
            Err(error) => Err(error),
        })
    }
}
