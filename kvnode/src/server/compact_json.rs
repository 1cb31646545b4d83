//! JSON whose control characters are not escaped until it is sent.
//!
//! An escape such as `\u0001` has six bytes, so the JSON of one reply could take a fifth of a small
//! node's memory. In compact JSON, each such escape is the one byte that it stands for. JSON and
//! the head of a response have no other use for those bytes.

use serde::Serialize;
use serde_json::ser::{CharEscape, CompactFormatter, Formatter, Serializer};

/// The length of an escape such as `\u0001`.
const ESCAPE_LEN: usize = 6;

/// Appends `document` to `out` as a line of compact JSON.
pub(crate) fn write_line(document: &impl Serialize, out: &mut Vec<u8>) {
    let mut serializer = Serializer::with_formatter(&mut *out, Unescaped);
    document.serialize(&mut serializer).expect("memory does not fail");
    out.push(b'\n');
}

/// Returns the length that compact JSON has when it is sent.
pub(crate) fn expanded_len(compact: &[u8]) -> usize {
    compact.len() + (ESCAPE_LEN - 1) * compact.iter().filter(|byte| is_escape(**byte)).count()
}

/// Converts any part of compact JSON to what is sent.
pub(crate) fn expand(compact: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(expanded_len(compact));
    for &byte in compact {
        if is_escape(byte) {
            let escape = CharEscape::AsciiControl(byte);
            CompactFormatter.write_char_escape(&mut out, escape).expect("memory does not fail");
        } else {
            out.push(byte);
        }
    }
    out
}

/// Returns whether a byte of compact JSON stands for an escape. The five exceptions have escapes of
/// two bytes, which are written at once.
fn is_escape(byte: u8) -> bool {
    byte < b' ' && !matches!(byte, b'\x08' | b'\t' | b'\n' | b'\x0c' | b'\r')
}

struct Unescaped;

impl Formatter for Unescaped {
    fn write_char_escape<W: ?Sized + std::io::Write>(
        &mut self,
        writer: &mut W,
        escape: CharEscape,
    ) -> std::io::Result<()> {
        match escape {
            CharEscape::AsciiControl(byte) => writer.write_all(&[byte]),
            short => CompactFormatter.write_char_escape(writer, short),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn compact_json_takes_two_bytes_for_a_character_at_most_and_expands_to_ordinary_json() {
        for character in '\0'..='\x7f' {
            let text = character.to_string();
            let mut compact = Vec::new();
            write_line(&text, &mut compact);
            assert!(compact.len() <= "\"xx\"\n".len());
            let ordinary = serde_json::to_string(&text).unwrap() + "\n";
            assert_eq!(expand(&compact), ordinary.as_bytes());
            assert_eq!(expanded_len(&compact), ordinary.len());
        }
    }
}
