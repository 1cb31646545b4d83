//! Splits a line into words and joins words to a line, both like in `sh`, but without variables,
//! globs and the like.
//!
//! The crate `shlex` would not replace this. Completion needs the offset of the last word in a line
//! with an open quote, so the scanner must stay. Also, `shlex` drops the rest of a line after a
//! word that begins with `#`, which is a valid key or value, and it cannot quote control characters
//! as `$'...'`.

use std::ffi::{OsStr, OsString};
use std::fmt::Write as _;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use crate::escape::is_unprintable;

/// The error for a line that ends within quotes, with the missing quote character.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("no closing {0}")]
pub struct Unclosed(char);

/// Splits a line into words at blanks. `'...'` is literal; `"..."` and `\` work like in sh.
///
/// # Errors
/// If a quote is not closed.
pub fn split(line: &[u8]) -> Result<Vec<OsString>, Unclosed> {
    let Scanned { words, quote, .. } = scan(line, |_, _| None);
    match quote {
        Some(quote) => Err(Unclosed(quote.into())),
        None => Ok(words.into_iter().map(|(_, word)| OsString::from_vec(word)).collect()),
    }
}

/// Splits a line of a script as [`split`] does. A comment has no words.
///
/// # Errors
/// If a quote is not closed, or if a carriage return outside quotes joins two lines.
pub fn split_script_line(line: &[u8]) -> Result<Vec<OsString>, String> {
    let words = match line.trim_ascii_start() {
        [b'#', ..] => Vec::new(),
        _ => split(line).map_err(|unclosed| unclosed.to_string())?,
    };
    let returns = |bytes: &[u8]| bytes.iter().filter(|byte| **byte == b'\r').count();
    if returns(line.trim_ascii()) > words.iter().map(|word| returns(word.as_bytes())).sum() {
        return Err(
            "a line ends with a carriage return alone: save the file with LF or CRLF".into()
        );
    }
    Ok(words)
}

/// The words of a line that is still being typed.
#[derive(Debug)]
pub struct Unfinished {
    /// The complete words before the last one.
    pub earlier: Vec<OsString>,
    /// The offset of the last word in the line.
    pub begin: usize,
    /// The last word so far, which is empty after a blank.
    pub word: Vec<u8>,
    /// The quote that is still open.
    pub quote: Option<u8>,
}

/// A place in a word at which a shell may expand something.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Place {
    WordStart,
    Unquoted,
    InDoubleQuotes,
}

/// A part of a line that a shell replaces, such as a variable.
#[derive(Debug)]
pub struct Expansion {
    /// The length of the part in the line, at least 1.
    pub len: usize,
    pub replacement: Vec<u8>,
}

/// Splits a line that is still being typed, for tab completion.
pub fn unfinished(line: &[u8]) -> Unfinished {
    unfinished_with(line, |_, _| None)
}

/// Splits a line like [`unfinished`], for a shell with expansions. `expand` gets the rest of the
/// line wherever one may begin.
pub fn unfinished_with(
    line: &[u8],
    expand: impl Fn(&[u8], Place) -> Option<Expansion>,
) -> Unfinished {
    let Scanned { mut words, in_word, quote } = scan(line, expand);
    let (begin, word) = words.pop_if(|_| in_word).unwrap_or((line.len(), Vec::new()));
    let earlier = words.into_iter().map(|(_, word)| OsString::from_vec(word)).collect();
    Unfinished { earlier, begin, word, quote }
}

struct Scanned {
    /// The words without their quotes, each with its offset in the line.
    words: Vec<(usize, Vec<u8>)>,
    /// Whether the line ends within the last word.
    in_word: bool,
    /// The quote that is still open.
    quote: Option<u8>,
}

fn scan(line: &[u8], expand: impl Fn(&[u8], Place) -> Option<Expansion>) -> Scanned {
    let mut scanned = Scanned { words: Vec::new(), in_word: false, quote: None };
    let mut bytes = line.iter().copied().enumerate();
    while let Some((at, byte)) = bytes.next() {
        if scanned.quote.is_none() && matches!(byte, b' ' | b'\t' | b'\r' | b'\n') {
            scanned.in_word = false;
            continue;
        }
        if !std::mem::replace(&mut scanned.in_word, true) {
            scanned.words.push((at, Vec::new())); // also for '', which is a word
        }
        let Some((begin, word)) = scanned.words.last_mut() else { continue };
        let expansion = match scanned.quote {
            None if at == *begin => expand(&line[at..], Place::WordStart),
            None => expand(&line[at..], Place::Unquoted),
            Some(b'"') => expand(&line[at..], Place::InDoubleQuotes),
            Some(_) => None,
        };
        if let Some(Expansion { len, replacement }) = expansion {
            word.extend(replacement);
            for _ in 1..len {
                bytes.next();
            }
            continue;
        }
        match (scanned.quote, byte) {
            (Some(open), byte) if byte == open => scanned.quote = None,
            (None, b'\'' | b'"') => scanned.quote = Some(byte),
            (None, b'\\') => word.extend(bytes.next().map(|(_, byte)| byte)),
            (Some(b'"'), b'\\') => match bytes.next() {
                Some((_, special @ (b'"' | b'\\' | b'$' | b'`'))) => word.push(special),
                Some((_, other)) => word.extend([b'\\', other]),
                None => {}
            },
            _ => word.push(byte),
        }
    }
    scanned
}

/// Quotes bytes as one word of a shell command. If they are not plain text, the shell must be bash,
/// zsh or ksh.
pub fn quote(bytes: &[u8]) -> String {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || b"_-./:,=@%+".contains(byte);
    match str::from_utf8(bytes) {
        Ok(text) if !text.is_empty() && bytes.iter().all(is_plain) => text.into(),
        Ok(text) if !text.chars().any(is_unprintable) => {
            format!("'{}'", text.replace('\'', r"'\''"))
        }
        _ => {
            let mut quoted = String::from("$'");
            for chunk in bytes.utf8_chunks() {
                for c in chunk.valid().chars() {
                    match c {
                        '\'' | '\\' => quoted.extend(['\\', c]),
                        '\n' => quoted += r"\n",
                        '\t' => quoted += r"\t",
                        // Three octal digits: after `\x1` a hexadecimal digit of the text would be
                        // taken as part of the number.
                        c if is_unprintable(c) => {
                            for byte in c.encode_utf8(&mut [0; 4]).bytes() {
                                octal(&mut quoted, byte);
                            }
                        }
                        c => quoted.push(c),
                    }
                }
                for byte in chunk.invalid() {
                    octal(&mut quoted, *byte);
                }
            }
            quoted + "'"
        }
    }
}

fn octal(text: &mut String, byte: u8) {
    let _ = write!(text, "\\{byte:03o}"); // writing to a String does not fail
}

/// Quotes words and joins them to a line that a shell splits into the same words.
pub fn join<'a>(words: impl IntoIterator<Item = &'a OsStr>) -> String {
    words.into_iter().map(|word| quote(word.as_bytes())).collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use proptest::prelude::*;

    use super::*;

    fn words(line: &str) -> Vec<String> {
        split(line.as_bytes())
            .unwrap()
            .into_iter()
            .map(|word| word.into_string().unwrap())
            .collect()
    }

    #[test]
    fn blanks_separate_words_except_in_quotes() {
        assert_eq!(words("  put  k\tv \n"), ["put", "k", "v"]);
        assert_eq!(words(r#"put 'a b' "c d"e\ f"#), ["put", "a b", "c de f"]);
        assert_eq!(words("put k ''"), ["put", "k", ""]);
        assert!(words("   ").is_empty());
    }

    #[test]
    fn backslashes_work_as_in_sh() {
        assert_eq!(words(r#""a\"b" "a\nb" 'a\' \'"#), [r#"a"b"#, r"a\nb", r"a\", "'"]);
    }

    #[test]
    fn an_open_quote_is_an_error_not_a_word() {
        assert_eq!(split(b"put 'k"), Err(Unclosed('\'')));
        assert_eq!(split(b"put \"k"), Err(Unclosed('"')));
        assert_eq!(split(b"put \"k\\"), Err(Unclosed('"')));
    }

    #[test]
    fn the_last_word_of_an_unfinished_line_may_have_an_open_quote() {
        for (line, complete, begin, last) in [
            ("", 0, 0, ""),
            ("get", 0, 0, "get"),
            ("get ", 1, 4, ""),
            ("get 'a k", 1, 4, "a k"),
            ("get a\\ k", 1, 4, "a k"),
            ("get ''", 1, 4, ""),
        ] {
            let found = unfinished(line.as_bytes());
            assert_eq!(
                (found.earlier.len(), found.begin, found.word.as_slice()),
                (complete, begin, last.as_bytes()),
                "{line:?}"
            );
        }
    }

    #[test]
    fn words_may_contain_invalid_utf_8() {
        assert_eq!(split(b"put \xff k").unwrap()[1].as_bytes(), b"\xff");
    }

    #[test]
    fn joined_words_split_into_the_same_words() {
        let original = ["kvcli", "append", "greeting", ", world", "it's", "", "a\"b\\c", "$HOME"];
        let line = join(original.iter().map(OsStr::new));
        assert_eq!(words(&line), original);
        assert!(line.starts_with("kvcli append greeting ', world' "), "{line}");
    }

    #[test]
    fn words_are_quoted_only_where_necessary() {
        let cases: [(&[u8], &str); 6] = [
            (b"plain-1.0", "plain-1.0"),
            (b"", "''"),
            (b"two words", "'two words'"),
            (b"it's", r"'it'\''s'"),
            ("naïve".as_bytes(), "'naïve'"),
            (b"a\n\x011\xff'", r"$'a\n\0011\377\''"),
        ];
        for (bytes, quoted) in cases {
            assert_eq!(quote(bytes), quoted);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn a_shell_reads_quoted_words_as_the_same_bytes(
            bytes in proptest::collection::vec(1u8.., 0..40)
        ) {
            let output =
                Command::new("bash").args(["-c", &format!("printf %s {}", quote(&bytes))]).output();
            prop_assume!(output.is_ok()); // no bash here
            prop_assert_eq!(output.unwrap().stdout, bytes);
        }
    }

    #[test]
    fn a_quoted_word_shows_its_invisible_characters() {
        assert_eq!(quote("é\u{202e}".as_bytes()), r"$'é\342\200\256'");
    }
}
