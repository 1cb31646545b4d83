//! Turns the bytes of a user's file into text. Every reader of text in every program begins here.
//!
//! Text is UTF-8, or UTF-16 with a byte order mark, which is what Windows saves as "Unicode". A
//! mark is not part of the text. No other encoding is guessed.
//!
//! ```
//! assert_eq!(text::decode(b"\xff\xfeo\0k\0").unwrap(), "ok");
//! ```

use std::borrow::Cow;
use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read};
use std::path::Path;

pub use encoding_rs::Encoding;
use encoding_rs_rw::{DecodingReader, MalformedError};

/// The maximum size of a file of settings, tokens, keys or certificates, in bytes.
pub const FILE_LEN_MAX: usize = 16 << 20;

/// The error for bytes that are not text.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
#[error("line {line} is in another encoding than UTF-8, or is not text: save the file as UTF-8")]
pub struct NotText {
    /// The first line that cannot be decoded, counted from 1.
    pub line: usize,
}

/// Decodes `bytes` as text.
///
/// # Errors
///
/// Fails if the bytes are neither UTF-8, nor UTF-16 with a byte order mark.
pub fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, NotText> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    if has_errors {
        let good = text.split(char::REPLACEMENT_CHARACTER).next().unwrap_or_default();
        return Err(NotText { line: 1 + good.matches('\n').count() });
    }
    Ok(text)
}

/// Reads a file of up to `FILE_LEN_MAX` bytes as text.
///
/// # Errors
///
/// Those of `read`, and any error of opening the file.
pub fn read_file(path: impl AsRef<Path>) -> io::Result<String> {
    read(File::open(path)?, FILE_LEN_MAX)
}

/// Reads all of `input` as text.
///
/// # Errors
///
/// `FileTooLarge` as soon as more than `len_max` bytes have been read, and `InvalidData` if they
/// are not text.
pub fn read(input: impl Read, len_max: usize) -> io::Result<String> {
    let bytes = read_bytes(input, len_max)?;
    let text = decode(&bytes).map_err(|error| io::Error::new(ErrorKind::InvalidData, error))?;
    Ok(text.into_owned())
}

/// Reads all of `input`, without decoding it.
///
/// # Errors
///
/// `FileTooLarge` as soon as more than `len_max` bytes have been read.
pub fn read_bytes(input: impl Read, len_max: usize) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    if input.take(len_max as u64 + 1).read_to_end(&mut bytes)? > len_max {
        let why = format!("it is larger than the limit of {len_max} bytes");
        return Err(io::Error::new(ErrorKind::FileTooLarge, why));
    }
    Ok(bytes)
}

/// Returns a reader of `input` as UTF-8, for input that may not fit in memory. If the input has no
/// other encoding, bytes that are not UTF-8 pass unchanged, so that the caller can say which record
/// has them. In another encoding, a malformed character is an error of the kind `InvalidData`.
///
/// # Errors
///
/// Fails if the first bytes cannot be read.
pub fn stream<'a>(input: impl Read + 'a) -> io::Result<Box<dyn Read + 'a>> {
    stream_as(input, None)
}

/// Returns a reader like that of `stream`, for input whose encoding the user may have `named`.
///
/// # Errors
///
/// Fails if the first bytes cannot be read.
pub fn stream_as<'a>(
    mut input: impl Read + 'a,
    named: Option<&'static Encoding>,
) -> io::Result<Box<dyn Read + 'a>> {
    let mut start = Vec::new();
    input.by_ref().take(3).read_to_end(&mut start)?;
    let unmarked = (named.unwrap_or(encoding_rs::UTF_8), 0);
    let (encoding, mark_len) = Encoding::for_bom(&start).unwrap_or(unmarked);
    let rest = Cursor::new(start.split_off(mark_len)).chain(input);
    if encoding == encoding_rs::UTF_8 {
        return Ok(Box::new(rest));
    }
    let decoder = encoding.new_decoder_without_bom_handling();
    Ok(Box::new(Decoded(DecodingReader::new(BufReader::new(rest), decoder), encoding)))
}

/// A decoding reader whose error names its encoding.
struct Decoded<R>(DecodingReader<BufReader<R>>, &'static Encoding);

impl<R: Read> Read for Decoded<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Decoded(reader, encoding) = self;
        reader.read(buffer).map_err(|error| match MalformedError::wrapped_in(&error) {
            Some(_) => {
                let name = encoding.name();
                let why = format!("the input is not valid {name}, or is cut off in a character");
                io::Error::new(ErrorKind::InvalidData, why)
            }
            None => error,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_utf_8_and_utf_16_give_the_same_text_as_plain_utf_8() {
        let text = "straße\r\n\u{1f511}";
        let units = || format!("\u{feff}{text}").encode_utf16().collect::<Vec<_>>().into_iter();
        for bytes in [
            text.as_bytes().to_vec(),
            format!("\u{feff}{text}").into_bytes(),
            units().flat_map(u16::to_le_bytes).collect(),
            units().flat_map(u16::to_be_bytes).collect(),
        ] {
            assert_eq!(decode(&bytes).unwrap(), text);
            assert_eq!(io::read_to_string(stream(&bytes[..]).unwrap()).unwrap(), text);
        }
    }

    #[test]
    fn another_encoding_is_refused_with_its_line() {
        assert_eq!(decode(b"a\nM\xfcnchen\n"), Err(NotText { line: 2 }));
    }

    #[test]
    fn a_malformed_character_in_a_stream_is_an_error_and_is_not_replaced() {
        for (bytes, named) in [
            (&b"\xff\xfea\0\x00\xd8b\0"[..], None),
            (b"\xff\xfea\0b", None),
            (b"a\x81 b", Some(encoding_rs::SHIFT_JIS)),
        ] {
            let error = io::read_to_string(stream_as(bytes, named).unwrap()).unwrap_err();
            assert!(error.to_string().starts_with("the input is not valid"), "{error}");
        }
    }

    #[test]
    fn endless_input_is_refused_at_the_limit() {
        assert_eq!(read(io::repeat(b'x'), 10).unwrap_err().kind(), ErrorKind::FileTooLarge);
        assert_eq!(read(&b"0123456789"[..], 10).unwrap(), "0123456789");
    }
}
