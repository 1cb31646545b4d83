//! Escapes text, so that a terminal shows all of it and interprets none of it.

/// Returns `bytes` as text that is safe to print, and from which they can be recovered.
/// Backslashes, unprintable characters and invalid UTF-8 become `\\`, `\n`, `\t`, `\r` or `\xNN`.
pub fn escape(bytes: &[u8]) -> String {
    escape_where(bytes, |c| c == '\\' || is_unprintable(c))
}

/// Escapes `bytes` as [`escape`] does, but for a script, which needs invisible characters such as
/// no-break spaces and the joiners of emoji as they are.
pub fn escape_controls(bytes: &[u8]) -> String {
    escape_where(bytes, |c| c == '\\' || c.is_control())
}

/// Escapes the unprintable characters of `text` as [`escape`] does. Backslashes stay, because parts
/// of the text may be escaped already.
pub fn one_line(text: &str) -> String {
    escape_where(text.as_bytes(), is_unprintable)
}

/// Escapes each line of `text` as [`one_line`] does, and keeps the line feeds between them.
pub fn printable_lines(text: &str) -> String {
    Vec::from_iter(text.lines().map(one_line)).join("\n")
}

/// Escapes an error message or a warning as [`one_line`] does, but keeps the line feeds that two
/// spaces follow. A message indents its further lines in that way, so no text that it quotes can
/// pass for another message.
pub fn printable_message(message: &str) -> String {
    Vec::from_iter(message.split("\n  ").map(one_line)).join("\n  ")
}

/// Returns whether a terminal would interpret `c`, or show it as nothing or as a plain space.
pub(crate) fn is_unprintable(c: char) -> bool {
    c.is_control() || !c.is_ascii() && (c.is_whitespace() || is_default_ignorable(c))
}

/// Returns whether `c` has Unicode's property `Default_Ignorable_Code_Point`, as direction
/// overrides and zero-width characters do. `char::is_default_ignorable` is unstable.
fn is_default_ignorable(c: char) -> bool {
    matches!(
        u32::from(c),
        0xad | 0x34f | 0x61c | 0x115f..=0x1160 | 0x17b4..=0x17b5 | 0x180b..=0x180f
            | 0x200b..=0x200f | 0x202a..=0x202e | 0x2060..=0x206f | 0x3164 | 0xfe00..=0xfe0f
            | 0xfeff | 0xffa0 | 0xfff0..=0xfff8 | 0x1bca0..=0x1bca3 | 0x1d173..=0x1d17a
            | 0xe0000..=0xe0fff
    )
}

fn escape_where(bytes: &[u8], is_escaped: impl Fn(char) -> bool) -> String {
    let mut escaped = Vec::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for text in chunk.valid().split_inclusive(&is_escaped) {
            let last = text.chars().next_back().filter(|c| is_escaped(*c));
            let (plain, last) = text.split_at(text.len() - last.map_or(0, char::len_utf8));
            escaped.extend_from_slice(plain.as_bytes());
            match last {
                "\\" => escaped.extend_from_slice(br"\\"),
                "\n" => escaped.extend_from_slice(br"\n"),
                "\t" => escaped.extend_from_slice(br"\t"),
                "\r" => escaped.extend_from_slice(br"\r"),
                other => hex(&mut escaped, other.as_bytes()),
            }
        }
        hex(&mut escaped, chunk.invalid());
    }
    String::from_utf8(escaped).expect("only whole characters were added")
}

fn hex(escaped: &mut Vec<u8>, bytes: &[u8]) {
    let digit = |value: u8| b"0123456789abcdef"[usize::from(value)];
    for byte in bytes {
        escaped.extend_from_slice(&[b'\\', b'x', digit(byte >> 4), digit(byte & 0xf)]);
    }
}

#[cfg(test)]
mod tests {
    use icu_properties::CodePointSetData;
    use icu_properties::props::DefaultIgnorableCodePoint;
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

    #[test]
    fn invisible_characters_are_escaped_and_letters_of_any_script_are_not() {
        assert_eq!(
            escape("a\u{202e}b\u{200b}\u{a0}".as_bytes()),
            r"a\xe2\x80\xaeb\xe2\x80\x8b\xc2\xa0"
        );
        let readable = "größe e\u{301} 設定 हिन्दी שלום \u{1f511}";
        assert_eq!(escape(readable.as_bytes()), readable);
    }

    #[test]
    fn the_list_of_invisible_characters_is_that_of_unicode() {
        let ignorable = CodePointSetData::new::<DefaultIgnorableCodePoint>();
        let differs = |c: &char| is_default_ignorable(*c) != ignorable.contains(*c);
        assert_eq!((char::MIN..=char::MAX).find(differs), None);
    }

    #[test]
    fn a_message_has_no_further_line_that_is_not_indented() {
        let printed = printable_message("no file a\nkvcli: done\r\x1b[2K\n  or the key a\\tb");
        assert_eq!(printed, "no file a\\nkvcli: done\\r\\x1b[2K\n  or the key a\\tb");
        assert_eq!(printable_message(&printed), printed);
    }
}
