use data_encoding::BASE64;

/// Encodes a key or value for JSON output. Returns either the bytes as text, if they are UTF-8, or
/// their base 64, for a field such as `key` or `key_b64` respectively.
pub fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    }
}
