//! The records that every format of `load` is parsed into.

use std::io::{self, ErrorKind};

use clerk::Namespace;
use clerk::internal::Request;

use crate::input::lines::Pair;

/// The error message for a last record that lacks its line feed.
pub(super) const UNTERMINATED: &str =
    "it ends without a line feed, so the input may be cut off. If it is complete, append one";

/// The error message for bytes that are not UTF-8.
pub(super) const NOT_UTF_8: &str = "this is not UTF-8. For text in another encoding, add an option such as --encoding windows-1252";

/// The byte order mark, which begins a later line of a text if files were joined.
pub(super) const MARK: &str = "\u{feff}";

/// A line of the input, or the counterpart of a line in another format.
#[derive(Debug)]
pub(super) struct Record {
    /// The number that `--from-line` refers to, counted from 1.
    pub(super) number: u64,
    /// The key and value, or `None` if there is nothing to write.
    pub(super) pair: Option<Pair>,
}

/// A record that has something to write.
#[derive(Clone, Debug)]
pub(super) struct Line {
    pub(super) number: u64,
    pub(super) pair: Pair,
}

impl Line {
    /// Returns the size of the key and the value, in bytes.
    pub(super) fn len(&self) -> usize {
        self.pair.key.len() + self.pair.value.len()
    }

    /// Returns the request that writes this line alone.
    pub(super) fn put(&self, namespace: &Namespace) -> Request {
        Request::from(self.pair.put(&namespace.key(&self.pair.key)))
    }
}

/// The records of an input, which end at the first error. An error of the kind `InvalidData` means
/// that the input is refused.
pub(super) type Records = Box<dyn Iterator<Item = io::Result<Record>>>;

/// Makes a record of each pair, with numbers from 1.
pub(super) fn numbered(pairs: impl Iterator<Item = io::Result<Pair>> + 'static) -> Records {
    Box::new((1..).zip(pairs).map(|(number, pair)| Ok(Record { number, pair: Some(pair?) })))
}

/// Returns the error for an input that is refused for this reason.
pub(super) fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.into())
}
