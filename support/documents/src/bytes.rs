//! Keys and values in JSON: as text if they are UTF-8, and otherwise in base 64.

use data_encoding::{BASE64, BASE64_NOPAD};

/// Encodes a key or value for JSON output. Returns either the bytes as text, if they are UTF-8, or
/// their base 64, for a field such as `key` or `key_b64` respectively.
pub fn text_or_base64(bytes: &[u8]) -> (Option<&str>, Option<String>) {
    match str::from_utf8(bytes) {
        Ok(text) => (Some(text), None),
        Err(_) => (None, Some(BASE64.encode(bytes))),
    }
}

/// Decodes a key or value from a pair of JSON fields, of which exactly one must be present: `text`
/// is the field called `name`, and `base64` the one with the suffix `_b64`.
///
/// # Errors
///
/// Fails with a message if neither or both are given, or if the base 64 is invalid.
pub fn bytes(name: &str, text: Option<String>, base64: Option<String>) -> Result<Vec<u8>, String> {
    match (text, base64) {
        (Some(text), None) => Ok(text.into_bytes()),
        (None, Some(base64)) => {
            from_base64(&base64).ok_or_else(|| format!("{name}_b64 is not base 64"))
        }
        (None, None) => Err(format!("neither {name} nor {name}_b64")),
        (Some(_), Some(_)) => Err(format!("both {name} and {name}_b64")),
    }
}

/// Decodes standard base 64, with or without padding.
pub fn from_base64(text: &str) -> Option<Vec<u8>> {
    BASE64_NOPAD.decode(text.trim_end_matches('=').as_bytes()).ok()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn base64_with_a_bad_length_stray_characters_or_nonzero_trailing_bits_is_refused() {
        for text in ["Z", "Zh", "Zm9", "Zm9vY", "Zg!", "Zm 8", "Zg==Zg"] {
            assert_eq!(from_base64(text), None, "{text}");
        }
    }

    proptest! {
        #[test]
        fn encoded_base64_is_decoded_to_the_same_bytes(bytes: Vec<u8>) {
            let text = data_encoding::BASE64.encode(&bytes);
            prop_assert_eq!(from_base64(&text), Some(bytes.clone()));
            prop_assert_eq!(from_base64(text.trim_end_matches('=')), Some(bytes));
        }
    }
}
