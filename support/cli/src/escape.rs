//! Escapes bytes, so that a terminal does not interpret them.

/// Returns `bytes` as text that is safe to print. Backslashes, control characters and invalid UTF-8
/// become `\\`, `\n`, `\t`, `\r` or `\xNN`.
pub fn escape(bytes: &[u8]) -> String {
    let mut escaped = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for text in chunk.valid().split_inclusive(is_escaped) {
            let last = text.chars().next_back().filter(|c| is_escaped(*c));
            let (plain, last) = text.split_at(text.len() - last.map_or(0, char::len_utf8));
            escaped.extend_from_slice(plain.as_bytes());
            match last {
                "\\" => escaped.extend_from_slice(br"\\"),
                "\n" => escaped.extend_from_slice(br"\n"),
                "\t" => escaped.extend_from_slice(br"\t"),
                "\r" => escaped.extend_from_slice(br"\r"),
                control => hex(&mut escaped, control.as_bytes()),
            }
        }
        hex(&mut escaped, chunk.invalid());
    }
    String::from_utf8(escaped).expect("only whole characters were added")
}

fn is_escaped(c: char) -> bool {
    c == '\\' || c.is_control()
}

fn hex(escaped: &mut Vec<u8>, bytes: &[u8]) {
    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
    for byte in bytes {
        escaped.extend_from_slice(&[b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn escaped_bytes_hold_no_control_character(bytes: Vec<u8>) {
            prop_assert!(!escape(&bytes).chars().any(char::is_control));
        }

        #[test]
        fn different_bytes_are_escaped_differently(a: Vec<u8>, b: Vec<u8>) {
            prop_assert_eq!(a == b, escape(&a) == escape(&b));
        }
    }

    #[test]
    fn control_characters_and_invalid_utf_8_get_backslash_escapes() {
        assert_eq!(escape(b"a\\b\n\t\r\x1b[0m\xff\xc3\xa9"), "a\\\\b\\n\\t\\r\\x1b[0m\\xff\u{e9}");
        assert_eq!(
            escape("\u{85}".as_bytes()),
            r"\xc2\x85",
            "a control character beyond ASCII drives terminals too"
        );
    }
}
