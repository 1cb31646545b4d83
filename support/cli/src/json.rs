use data_encoding::BASE64;

/// Encodes a key or value for one of two fields of a JSON document, `NAME` and `NAME_b64`: as text
/// if they are UTF-8, else in base 64.
pub fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    }
}
