//! Reads of a range of keys as they are, or as they were at a position that the history still has.
//!
//! A node usually keeps nothing between two pages. The next one is a read of the rest of the range
//! at the position of the first, so any node can answer it. But under many writes the history is
//! too short for a long read. So a *scan* asks one node to keep a view of the keys instead.

use raft::Index;

use crate::codec::Many;
use crate::limits::KEY_LEN_MAX;
use crate::{LeaseId, RejectedReason, prefix_end};

encoded! {
    /// The point in time at which keys are read.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum At {
        /// The current state.
        #[default]
        Now = 0,
        /// The state after the log entry with this index. It need not have changed a key.
        Position(u64) = 1,
        /// The state this many milliseconds ago, by the leader's wall clock.
        AgeMs(u64) = 2,
        /// The state at this wall time of the leader, in milliseconds since 1970.
        WallMs(u64) = 3,
    }

    /// A range of keys to read, with the options of the read. The default is all keys as they are
    /// now.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct RangeRead {
        /// The start of the range, included.
        pub from: Vec<u8>,
        /// The end of the range, excluded. `None`: no end.
        pub to: Option<Vec<u8>>,
        /// The point in time at which the keys are read.
        pub at: At,
        /// The maximum number of records.
        pub limit: Option<u64>,
        /// Whether to leave values empty.
        pub keys_only: bool,
        /// Whether to begin with the greatest key.
        pub descending: bool,
        /// Whether to count the keys beyond the limit, too.
        pub count: bool,
    }

    /// The result of a `RangeRead`, or its first part.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct RangePage {
        /// The log index of the state that this page shows.
        pub position: Index,
        /// The log index of the last change of any key, at the time of the reply.
        pub revision: Index,
        /// For a stale read: milliseconds since the node was up to date with its leader, if it has
        /// been since its start.
        pub age_ms: Option<u64>,
        /// The number of keys in the part of the range that this page covers.
        pub count: u64,
        /// The key at which the next page starts: the `from` of the next read, or its `to` if the
        /// read descends. `None` on the last page, and if `scan` is used to continue instead.
        pub rest: Option<Vec<u8>>,
        /// The id to pass to `Query::ScanNext` for the next page, if the node keeps a frozen view
        /// of the remaining keys.
        pub scan: Option<u64>,
        /// The keys of this page, in the order of the read.
        pub records: Vec<KeyRecord> as Many,
    }

    /// A key with everything that is stored for it.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub struct KeyRecord {
        /// The bytes of the key.
        pub key: Vec<u8>,
        /// The key's value, or empty if only keys were requested.
        pub value: Vec<u8>,
        /// The key's version, which grows by one with every write. A deleted and recreated key
        /// repeats no version.
        pub version: u64,
        /// The log index of the last write.
        pub modified: Index,
        /// The log index of the write that created the key.
        pub created: Index,
        /// The number of writes since the key was created, including the first.
        pub writes: u64,
        /// The key's lease, if it has one.
        pub lease: Option<LeaseId>,
        /// Milliseconds until the key's lease expires. For a record of the past, it is the time
        /// that the lease had left when the record was replaced, or `None` if that happened below
        /// level 7. Watches and transactions do not report it.
        pub remaining_ms: Option<u64>,
    }
}

impl At {
    /// Parses a log position, `now`, or else an age or a time, with `parse_time`.
    #[doc(hidden)]
    pub fn parse<E>(text: &str, parse_time: impl FnOnce(&str) -> Result<At, E>) -> Result<At, E> {
        let text = text.trim();
        match text.parse() {
            Ok(position) => Ok(At::Position(position)),
            Err(_) if text.eq_ignore_ascii_case("now") => Ok(At::Now),
            Err(_) => parse_time(text),
        }
    }
}

impl From<std::time::SystemTime> for At {
    fn from(time: std::time::SystemTime) -> At {
        let since = time.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        At::WallMs(u64::try_from(since.as_millis()).unwrap_or(u64::MAX))
    }
}

impl From<Index> for At {
    fn from(position: Index) -> At {
        At::Position(position.0)
    }
}

/// Interprets the duration as an age: the state that long ago.
impl From<std::time::Duration> for At {
    fn from(age: std::time::Duration) -> At {
        At::AgeMs(u64::try_from(age.as_millis()).unwrap_or(u64::MAX))
    }
}

impl RangeRead {
    /// Returns a read of one key.
    pub fn key(key: impl AsRef<[u8]>) -> RangeRead {
        let from = key.as_ref().to_vec();
        RangeRead { to: Some([&from[..], &[0]].concat()), from, ..RangeRead::default() }
    }

    /// Returns a read of all keys with this prefix.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> RangeRead {
        let from = prefix.as_ref().to_vec();
        RangeRead { to: prefix_end(&from), from, ..RangeRead::default() }
    }

    /// Whether a node can serve this read's pages from a frozen view of its keys. That works only
    /// for reads of the present state, in ascending order and without `count`.
    #[doc(hidden)]
    pub fn can_use_view(&self) -> bool {
        self.at == At::Now && !self.descending && !self.count
    }

    /// Returns the same read for another point in time.
    pub fn at(self, at: impl Into<At>) -> RangeRead {
        RangeRead { at: at.into(), ..self }
    }

    /// Returns the read for the page after `page`, or `None` if that was the last. Scans continue
    /// with `Query::ScanNext` instead.
    pub fn after(&self, page: &RangePage) -> Option<RangeRead> {
        let limit = self.limit.map(|limit| limit.saturating_sub(page.records.len() as u64));
        let rest = page.rest.clone().filter(|_| self.count || limit != Some(0))?;
        let (from, to) =
            if self.descending { (self.from.clone(), Some(rest)) } else { (rest, self.to.clone()) };
        Some(RangeRead { from, to, limit, at: page.position.into(), ..*self })
    }
}

impl KeyRecord {
    /// An upper bound of a record's encoded length besides key and value, in bytes.
    #[doc(hidden)]
    pub const OVERHEAD: usize = 64;

    /// Returns an upper bound of the record's encoded length, in bytes.
    #[doc(hidden)]
    pub fn encoded_len(&self) -> usize {
        KeyRecord::OVERHEAD + self.key.len() + self.value.len()
    }
}

/// Checks the lengths of a range's bounds. A bound may be one byte longer than a key, because the
/// successor of a key is that key followed by a zero.
///
/// # Errors
/// `KeyTooLong` if a bound is longer than that.
pub fn validate_range(from: &[u8], to: Option<&[u8]>) -> Result<(), RejectedReason> {
    let is_valid = from.len().max(to.map_or(0, <[u8]>::len)) <= KEY_LEN_MAX + 1;
    if is_valid { Ok(()) } else { Err(RejectedReason::KeyTooLong) }
}
