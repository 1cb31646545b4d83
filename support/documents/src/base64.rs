//! Bytes as base 64 in JSON, for `#[serde(with = "documents::base64")]`.

use data_encoding::BASE64;
use serde::de::Error as _;
use serde::{Deserialize as _, Deserializer, Serializer};

/// Writes `bytes` as a string.
///
/// # Errors
///
/// Those of `out`.
pub fn serialize<S: Serializer>(bytes: &[u8], out: S) -> Result<S::Ok, S::Error> {
    out.serialize_str(&BASE64.encode(bytes))
}

/// Reads the bytes that a string stands for.
///
/// # Errors
///
/// Fails if `input` is not a string in base 64.
pub fn deserialize<'a, D: Deserializer<'a>>(input: D) -> Result<Vec<u8>, D::Error> {
    BASE64.decode(String::deserialize(input)?.as_bytes()).map_err(D::Error::custom)
}
