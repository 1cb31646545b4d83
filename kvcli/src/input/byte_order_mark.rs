//! Detects and removes byte order marks. Some programs, mostly on Windows, put one at the beginning
//! of a text file.

const UTF_8: &[u8] = b"\xef\xbb\xbf";
const UTF_16: [&[u8]; 2] = [b"\xff\xfe", b"\xfe\xff"];

/// The length of the longest byte order mark, and so the number of bytes that `skip` needs.
pub(crate) const MARK_LEN_MAX: usize = UTF_8.len();

/// The notice that is printed when a byte order mark was skipped.
pub(crate) const SKIPPED: &str = "skipped a byte order mark at the beginning";

/// Removes a UTF-8 mark from the beginning of a text, and returns whether there was one. UTF-16 is
/// an error that says what to do.
pub(crate) fn skip(text: &mut Vec<u8>) -> Result<bool, String> {
    if UTF_16.iter().any(|mark| text.starts_with(mark)) {
        return Err(
            "this text is UTF-16, not UTF-8; convert it: iconv -f UTF-16 -t UTF-8 FILE".into()
        );
    }
    let is_marked = text.starts_with(UTF_8);
    if is_marked {
        text.drain(..UTF_8.len());
    }
    Ok(is_marked)
}

/// Returns whether `bytes` begin with a byte order mark of UTF-8 or UTF-16.
pub(crate) fn is_at_beginning(bytes: &[u8]) -> bool {
    bytes.starts_with(UTF_8) || UTF_16.iter().any(|mark| bytes.starts_with(mark))
}
