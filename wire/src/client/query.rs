//! The read requests of clients. A `Query` owns its bytes, so the client keeps it for retries, and
//! the node until it can answer.

use raft::Index;
use smallvec::SmallVec;

use crate::codec::{DecodeError, Field, Name, Reader};
use crate::limits::{KEY_LEN_MAX, KEYS_LEN_MAX, KEYS_MAX, NAME_LEN_MAX};
use crate::{
    EventsRead, LeaseId, RangeRead, RejectedReason, TokenHash, validate_key, validate_range,
};

encoded! {
    /// A read request of a client.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Query {
        /// Reads keys at a single log position. The reply is `Records`.
        Get {
            /// Whether the node answers from its own, possibly outdated state without asking the
            /// leader; otherwise the read is linearizable.
            stale: bool,
            /// The keys to read: at most `KEYS_MAX`, with `KEYS_LEN_MAX` bytes together.
            keys: Keys,
        } = 1,
        /// Reads the first page of a range, now or in the past. The reply is `Range` or
        /// `PositionGone`.
        Range {
            /// Whether the node answers from its own, possibly outdated state without asking the
            /// leader; otherwise the read is linearizable.
            stale: bool,
            /// Whether the node shall keep a frozen view of the keys, from which `ScanNext` reads
            /// the later pages. It has no effect unless [`RangeRead::can_use_view`].
            view: bool,
            /// The range, and the options of the read.
            read: RangeRead,
        } = 2,
        /// Reads the next page of a scan: a range read from a frozen view of the keys, which this
        /// connection has begun.
        ScanNext {
            /// The id of the scan, from its previous page.
            scan: u64,
        } = 3,
        /// Reads the changes of a range of keys, or waits for new ones, with each key's state
        /// before and after. The reply is `Events` or `PositionGone`.
        Events(EventsRead) = 4,
        /// Lists leases by id: all for a user who may read all keys, otherwise its own.
        Leases {
            /// The lease id after which the list starts, or 0 for the first page.
            after: u64,
        } = 5,
        /// Waits until a client that is queued for a lock holds it. A client that has reserved a
        /// prefix for its cache uses it to learn when a writer waits for that reservation, or it is
        /// released. The reply is `Claim`.
        WaitLock {
            /// The name of the lock.
            name: Vec<u8>,
            /// The fencing token that identifies the client's place in the lock's queue.
            token: Index,
            /// The longest time that the node waits for a change before it replies, in
            /// milliseconds. It may reply earlier.
            wait_ms: u32,
            /// Whether the client has stopped reading from its cache for good, so that the leader
            /// may release the cache's reservation of its prefix.
            unused: bool,
        } = 6,
        /// Lists the holders and waiters of locks, sorted by lock name and then by fencing token.
        Locks {
            /// The name of the first lock, included.
            from: Vec<u8>,
            /// The fencing token after which the list continues among the holders and waiters of
            /// the lock `from`, or 0 to list all of them.
            after: Index,
        } = 7,
        /// Lists the users by name.
        Users = 8,
        /// Asks which user this client is. It is a linearizable read. The reply is `Caller`.
        WhoAmI = 9,
        /// Reads the whole state at one log position, part by part. A connection has one backup at
        /// a time.
        Backup {
            /// The number of the part to read. 0 begins a backup. Each further request has the next
            /// number.
            part: u64,
        } = 10,
        /// Reads a lease and its keys.
        LeaseKeys {
            /// The lease's id.
            lease: LeaseId,
            /// The first key, included. `None`: no keys are wanted.
            from: Option<Vec<u8>>,
        } = 11,
        /// Asks which user has a token, as `WhoAmI` would on a new connection with that token. A
        /// gateway uses it to check the tokens of its clients.
        WhoIs {
            /// The SHA-256 of the token.
            token: TokenHash,
        } = 12,
        /// Reads the first part of a base for an archive: a backup that includes the key history,
        /// so that later log entries can be applied to it. `Backup` reads the other parts.
        Base = 13,
        /// Reads applied entries of the log. It is a linearizable read. The reply is `Log`, or
        /// `PositionGone` if this node no longer has the first of them.
        Log {
            /// The log index after which entries are wanted, or `None` to get only the node's
            /// position, digest and time.
            after: Option<Index>,
        } = 14,
        /// Like `Events`, but returns only the changes of one user, and never waits for one. Level
        /// 7.
        EventsBy {
            /// The name of the user, who need not exist any more.
            user: String as Name,
            /// The range, and the options of the read.
            read: EventsRead,
        } = 20,
    }

    /// The reply to `Query::Log`: consecutive log entries, with the answering node's position,
    /// digest and wall time.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct LogPage {
        /// The log index of the last entry that the node has applied.
        pub position: Index,
        /// The digest of the node's state at `position`.
        pub digest: u64,
        /// The present wall time in milliseconds since 1970, or `None` while no majority of the
        /// members' clocks agrees on it.
        pub wall_ms: Option<u64>,
        /// The encoded entries, each with its header. They may end before `position`, and there may
        /// be none if the node must pause before it reads its disk again.
        pub entries: Vec<u8>,
    }

    /// One part of a backup, which a node sends in several replies.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct BackupPart {
        /// The log index of the state that the backup holds, which is the same in all parts.
        pub position: Index,
        /// When the backup began, in milliseconds of cluster time (the replicated clock by which
        /// leases expire).
        pub time_ms: u64,
        /// An estimate of the length of all parts, in bytes.
        pub total_len: u64,
        /// Whether this is the last part.
        pub last: bool,
        /// Records of a snapshot: see [`crate::snapshot`].
        pub records: Vec<u8>,
    }
}

impl Query {
    /// Returns a linearizable read of one key.
    pub fn get(key: impl AsRef<[u8]>) -> Query {
        Query::get_many([key], false)
    }

    /// Returns a read of one key that needs no leader. The value may be old.
    pub fn get_stale(key: impl AsRef<[u8]>) -> Query {
        Query::get_many([key], true)
    }

    /// Returns a read of several keys at a single log position.
    pub fn get_many(keys: impl IntoIterator<Item = impl AsRef<[u8]>>, stale: bool) -> Query {
        Query::Get { stale, keys: keys.into_iter().collect() }
    }

    /// Returns a read of no keys, whose reply only tells the current log position. It needs no
    /// permission. Unless it is stale, it proves that a leader serves.
    pub fn position(stale: bool) -> Query {
        Query::Get { stale, keys: Keys::default() }
    }

    /// Returns a range read for which the node keeps no state: any node can serve the later pages
    /// from its key history.
    pub fn range(read: RangeRead, stale: bool) -> Query {
        Query::Range { stale, view: false, read }
    }

    /// Returns the query for the second or a later page of a range read. `rest` is the remainder of
    /// the range, from [`RangeRead::after`].
    ///
    /// The first page has fixed the log position, and every node that has applied it has the same
    /// keys there. So even a linearizable list reads its later pages as stale ones, which wait for
    /// no peer. A node that is further behind first catches up.
    pub fn later_page(rest: RangeRead) -> Query {
        debug_assert!(matches!(rest.at, crate::At::Position(_)));
        let stale = true;
        Query::range(rest, stale)
    }

    /// Returns a range read for which the answering node keeps a frozen view of the keys. Only that
    /// node can serve the later pages.
    pub fn scan(read: RangeRead, stale: bool) -> Query {
        Query::Range { stale, view: true, read }
    }

    /// Returns a read of changes: those of `user`, or all.
    pub fn events(read: EventsRead, user: Option<String>) -> Query {
        match user {
            Some(user) => Query::EventsBy { user, read },
            None => Query::Events(read),
        }
    }

    /// Returns the parts of a read of changes, as `events` takes them, or `None` for other queries.
    pub fn as_events(&self) -> Option<(&EventsRead, Option<&str>)> {
        match self {
            Query::Events(read) => Some((read, None)),
            Query::EventsBy { user, read } => Some((read, Some(user))),
            _ => None,
        }
    }

    /// Whether this is a stale read, which may return an outdated state.
    pub fn is_stale(&self) -> bool {
        matches!(self, Query::Get { stale: true, .. } | Query::Range { stale: true, .. })
    }

    /// Returns the size of the query's keys, in bytes.
    #[inline]
    pub fn content_len(&self) -> usize {
        match self {
            Query::Get { keys, .. } => keys.encoded.len(),
            Query::Range { read: RangeRead { from, to, .. }, .. }
            | Query::EventsBy { read: EventsRead { from, to, .. }, .. }
            | Query::Events(EventsRead { from, to, .. }) => {
                from.len() + to.as_ref().map_or(0, Vec::len)
            }
            Query::LeaseKeys { from, .. } => from.as_ref().map_or(0, Vec::len),
            Query::WaitLock { name, .. } | Query::Locks { from: name, .. } => name.len(),
            Query::ScanNext { .. }
            | Query::Leases { .. }
            | Query::Users
            | Query::WhoAmI
            | Query::WhoIs { .. }
            | Query::Backup { .. }
            | Query::Base
            | Query::Log { .. } => 0,
        }
    }

    /// Checks the number and the lengths of the query's keys.
    ///
    /// # Errors
    /// `KeyEmpty` or `KeyTooLong` for an invalid key, and `TooLarge` for a get above `KEYS_MAX` or
    /// `KEYS_LEN_MAX`, or a name above `NAME_LEN_MAX`.
    #[inline]
    pub fn validate(&self) -> Result<(), RejectedReason> {
        match self {
            Query::Get { keys, .. } => keys.validate(),
            Query::EventsBy { user, .. } if user.len() > NAME_LEN_MAX => {
                Err(RejectedReason::TooLarge)
            }
            Query::Range { read: RangeRead { from, to, .. }, .. }
            | Query::EventsBy { read: EventsRead { from, to, .. }, .. }
            | Query::Events(EventsRead { from, to, .. }) => validate_range(from, to.as_deref()),
            Query::LeaseKeys { from, .. } => validate_range(b"", from.as_deref()),
            Query::WaitLock { name, .. } | Query::Locks { from: name, .. } => {
                if name.len() <= KEY_LEN_MAX { Ok(()) } else { Err(RejectedReason::KeyTooLong) }
            }
            Query::ScanNext { .. }
            | Query::Leases { .. }
            | Query::Users
            | Query::WhoAmI
            | Query::WhoIs { .. }
            | Query::Backup { .. }
            | Query::Base
            | Query::Log { .. } => Ok(()),
        }
    }
}

/// The keys of a `Get`. They stay encoded, so that a get of one short key needs no allocation.
#[derive(Clone, Default, PartialEq, Eq, Debug)]
pub struct Keys {
    count: usize,
    encoded: SmallVec<u8, 64>,
}

impl Keys {
    /// Returns the keys, in the order of the request.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.encoded.as_slice();
        std::iter::from_fn(move || {
            let (len, after) = rest.split_first_chunk()?;
            let (key, later_keys) = after.split_at(u32::from_le_bytes(*len) as usize);
            rest = later_keys;
            Some(key)
        })
    }

    /// Returns the key, if there is exactly one.
    #[inline]
    pub fn single(&self) -> Option<&[u8]> {
        (self.count == 1).then(|| &self.encoded[size_of::<u32>()..])
    }

    fn validate(&self) -> Result<(), RejectedReason> {
        if let Some(key) = self.single() {
            return validate_key(key);
        }
        if self.count > KEYS_MAX || self.iter().map(<[u8]>::len).sum::<usize>() > KEYS_LEN_MAX {
            return Err(RejectedReason::TooLarge);
        }
        self.iter().try_for_each(validate_key)
    }
}

impl<K: AsRef<[u8]>> FromIterator<K> for Keys {
    fn from_iter<I: IntoIterator<Item = K>>(keys: I) -> Keys {
        let mut all = Keys::default();
        for key in keys {
            let len = u32::try_from(key.as_ref().len()).expect("no key comes near 4 GiB");
            all.encoded.extend_from_slice_copy(&len.to_le_bytes());
            all.encoded.extend_from_slice_copy(key.as_ref());
            all.count += 1;
        }
        all
    }
}

impl Field<'_> for Keys {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "count 2, then that many bytes";

    #[inline(always)]
    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<Keys, DecodeError> {
        let count = u16::read(reader, what)?.into();
        let encoded = reader.consumed_by(|reader| {
            (0..count).try_for_each(|_| <&[u8]>::read(reader, what).map(drop))
        })?;
        Ok(Keys { count, encoded: SmallVec::from(encoded) })
    }

    fn write(keys: &Keys, out: &mut Vec<u8>) {
        u16::write(&u16::try_from(keys.count).expect("the client has checked their number"), out);
        out.extend_from_slice(&keys.encoded);
    }
}
