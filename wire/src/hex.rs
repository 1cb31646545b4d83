//! Decodes hexadecimal digits in tests and in protocol.md. Blanks are ignored, and `#` begins a
//! comment.

pub(crate) fn hex(text: &str) -> Vec<u8> {
    let lines = text.lines().filter_map(|line| line.split('#').next());
    let digits: String = lines.flat_map(str::split_whitespace).collect();
    let bytes = data_encoding::HEXLOWER_PERMISSIVE.decode(digits.as_bytes());
    bytes.unwrap_or_else(|error| panic!("{error} in {text:?}"))
}
