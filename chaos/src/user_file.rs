//! Reads the files that users write or bring.

use std::io;
use std::path::Path;

/// The maximum size in bytes of a Jepsen history, or of a record of a run, which are read into
/// memory as a whole. That is enough for some millions of events.
pub(crate) const RECORDS_LEN_MAX: usize = 512 << 20;

/// Reads the text of a TOML file. Its lines end in a line feed, because the parser keeps carriage
/// returns in strings of several lines, where they would break shell scripts.
pub(crate) fn read_toml(path: &Path) -> io::Result<String> {
    Ok(text::read_file(path)?.replace("\r\n", "\n"))
}
