//! Parses the output of `redis-cli --csv`: strings in quotes and numbers, separated by commas.
//! Bytes that are not printable have escapes as in C.

use std::io::{self, BufRead, Bytes};
use std::iter::{self, Peekable};

use wire::limits::VALUE_LEN_MAX;

use super::LoadArgs;
use super::record::{UNTERMINATED, invalid};
use crate::input::lines::{Expiry, Pair};

/// The length of the longest number of 64 bits, with its sign.
const NUMBER_LEN_MAX: usize = 20;

/// Parses a list of a key, its value, its PTTL, the next key, and so on. A key without a PTTL gets
/// the expiry that the user has chosen.
pub(super) fn pairs(input: impl BufRead, args: LoadArgs) -> impl Iterator<Item = io::Result<Pair>> {
    let mut strings = Strings { input: input.bytes().peekable(), count: 0 };
    let pair = move |key: Vec<u8>, strings: &mut Strings<_>| {
        let value = strings.next().unwrap_or_else(|| Err(invalid("the last key has no value")))?;
        let expiry = match strings.number()? {
            Some(-1) => Expiry::Never,
            Some(ms) => Expiry::AfterMs(ms.try_into().unwrap_or(0)), // -2: it has just expired
            None => args.chosen_expiry(&key).map_err(|why| {
                invalid(format!("{why}. Better, export the PTTL of each key after its value"))
            })?,
        };
        let number = strings.count / 2;
        let pair = Pair::new(key, value).map_err(|why| invalid(format!("line {number}: {why}")))?;
        Ok(Pair { expiry, ..pair })
    };
    iter::from_fn(move || Some(strings.next()?.and_then(|key| pair(key, &mut strings))))
}

/// An iterator over the list of strings that `redis-cli --csv` has printed. An error of the kind
/// `InvalidData` means that the input is not such a list.
struct Strings<R: BufRead> {
    input: Peekable<Bytes<R>>,
    /// The number of the current string, for error messages.
    count: u64,
}

impl<R: BufRead> Strings<R> {
    /// Reads the number that follows the last string on its line, if there is one.
    fn number(&mut self) -> io::Result<Option<i64>> {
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
        Err(invalid(format!("not what `redis-cli --csv` prints: string {} {why}", self.count)))
    }

    /// Reads the next byte of a string, and fails at the end of the input.
    fn byte(&mut self) -> io::Result<u8> {
        self.input.next().unwrap_or_else(|| self.invalid("does not end"))
    }

    /// Reads and unescapes a string whose opening quote has been read.
    fn rest(&mut self) -> io::Result<Vec<u8>> {
        let mut string = Vec::new();
        loop {
            if string.len() > VALUE_LEN_MAX {
                let number = self.count;
                return Err(invalid(format!(
                    "string {number} is longer than {VALUE_LEN_MAX} bytes"
                )));
            }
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

#[cfg(test)]
mod tests {
    use crate::commands::load::source::tests::load;

    fn redis(input: &str, options: &[&str]) -> Result<String, String> {
        load(input, &[&["--redis"], options].concat())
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
            assert!(said.contains(why), "{said}");
        }
    }
}
