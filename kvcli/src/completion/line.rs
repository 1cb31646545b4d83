//! Splits a command line of bash or zsh into words. It expands variables, `~/` and `$'...'`, and
//! nothing that would run a command.

use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use cli::words::{self, Expansion, Place, Unfinished};

/// The replacement of something whose meaning only the shell knows, such as `$(date)`. No setting
/// and no offered key has a zero byte, so the word finds nothing. With one byte it could equal the
/// placeholder of the cursor.
const UNKNOWN: &[u8] = b"\0\0";

/// Splits a line that is still being typed.
pub(super) fn split(line: &[u8]) -> Unfinished {
    words::unfinished_with(line, expand)
}

fn expand(text: &[u8], place: Place) -> Option<Expansion> {
    let is_unquoted = place != Place::InDoubleQuotes;
    let known = match text {
        [b'~', b'/', ..] if place == Place::WordStart => variable(b"HOME", 1),
        [b'$', b'\'', ..] if is_unquoted => escaped_text(text),
        [b'$', b'{', rest @ ..] => {
            let name = name_at(rest);
            rest[name.len()..].starts_with(b"}").then(|| variable(name, name.len() + 3)).flatten()
        }
        [b'$', rest @ ..] => variable(name_at(rest), name_at(rest).len() + 1),
        [b'`', ..] => None,
        [b'(' | b'<' | b'>', ..] if is_unquoted => None,
        _ => return None,
    };
    known.or_else(|| Some(unknown()))
}

fn unknown() -> Expansion {
    Expansion { len: 1, replacement: UNKNOWN.into() }
}

/// Returns whether the last word of `line` has a `!` that bash may replace with an earlier command.
pub(super) fn refers_to_history(line: &[u8]) -> bool {
    let mark = |text: &[u8], place| match text {
        [b'!', ..] => Some(unknown()),
        _ => expand(text, place),
    };
    words::unfinished_with(line, mark).word.contains(&0)
}

/// Returns the name of the variable with which `text` begins. It is empty if there is none.
fn name_at(text: &[u8]) -> &[u8] {
    let len = text.iter().take_while(|byte| byte.is_ascii_alphanumeric() || **byte == b'_').count();
    &text[..len]
}

fn variable(name: &[u8], len: usize) -> Option<Expansion> {
    let value = std::env::var_os(OsStr::from_bytes(name))?;
    Some(Expansion { len, replacement: value.into_vec() })
}

/// Decodes the `$'...'` with which `text` begins. Returns `None` if it is not closed, or has an
/// escape that the shells do not write when they quote a word.
fn escaped_text(text: &[u8]) -> Option<Expansion> {
    let mut replacement = Vec::new();
    let mut at = "$'".len();
    loop {
        let (byte, len) = match text[at..] {
            [b'\'', ..] => return Some(Expansion { len: at + 1, replacement }),
            [b'\\', b'0'..=b'3', b'0'..=b'7', b'0'..=b'7', ..] => {
                (u8::from_str_radix(str::from_utf8(&text[at + 1..at + 4]).ok()?, 8).ok()?, 4)
            }
            [b'\\', letter, ..] => {
                let place = b"abefnrtv\\'".iter().position(|known| *known == letter)?;
                (b"\x07\x08\x1b\x0c\n\r\t\x0b\\'"[place], 2)
            }
            [byte, ..] => (byte, 1),
            [] => return None,
        };
        replacement.push(byte);
        at += len;
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn variables_are_expanded_and_commands_are_not() {
        let path = std::env::var("PATH").unwrap();
        for (line, word) in [
            ("$PATH/a", format!("{path}/a")),
            ("\"${PATH}a", format!("{path}a")),
            ("'$PATH'\\$PATH", "$PATH$PATH".into()),
            ("a~/", "a~/".into()),
        ] {
            assert_eq!(split(line.as_bytes()).word, word.as_bytes(), "{line}");
        }
        for line in ["$(id)", "\"`id`", "${PATH:-a}", "$NO_SUCH_VARIABLE", "\"$", "$'a"] {
            assert!(split(line.as_bytes()).word.contains(&0), "{line}");
        }
    }

    proptest! {
        #[test]
        fn a_quoted_word_is_split_into_the_same_bytes(bytes: Vec<u8>) {
            prop_assert_eq!(split(words::quote(&bytes).as_bytes()).word, bytes);
        }
    }
}
