//! Basic types. Each is a type of its own, so that swapping a term and an index does not compile.

use core::fmt;

/// A period with at most one leader (Raft 5.1). 0 before the first election; below 2^56.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Term(pub u64);

/// A position in the log, from 1. 0 is before the first entry. Below 2^56.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct Index(pub u64);

/// The id of a member, from 1. Never reused: a member added later gets the index of the entry that
/// added it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct NodeId(pub u64);

/// Identifies a cluster. Derived from the token and the members given to `kvnode init`, or else by
/// [`ClusterId::descendant`] when a cluster is restored or recovered.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ClusterId(pub u128);

impl ClusterId {
    /// Returns the id for a cluster that is made from this one's data. It keeps the lineage, and
    /// takes its other bits from `random`.
    pub fn descendant(self, random: u128) -> ClusterId {
        ClusterId(random << u32::BITS | self.lineage())
    }

    /// Returns the last eight hexadecimal digits, which a cluster shares with its descendants.
    pub fn lineage(self) -> u128 {
        self.0 & u128::from(u32::MAX)
    }
}

/// Identifies a data directory. Drawn at random by `init`. A member with another disk id has lost
/// its votes and entries.
///
/// Without TLS a member proves its identity with it, like with a password. So text shows only the
/// first 8 of its 32 digits: enough to compare two of them, and useless to readers of logs.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct DiskId(pub u128);

/// Identifies a process. Drawn at random at every start, so that replies to an earlier process do
/// not count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Incarnation(pub u64);

/// The record of one start of a node's process, which is kept in its data directory. The cluster
/// also commits a member's latest start, and so recognises an outdated copy of the directory, which
/// lacks it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct Start {
    /// How many times a node had been started on this data directory, including this time.
    pub number: u32,
    /// The random id of the process that was started.
    pub incarnation: Incarnation,
}

/// The exclusive upper limit of terms and indexes in valid messages. The codec rejects others.
pub const TERM_AND_INDEX_LIMIT: u64 = 1 << 56;

impl Term {
    /// Returns the next term.
    pub fn next(self) -> Term {
        Term(self.0 + 1)
    }
}

impl Index {
    /// Returns the next index.
    pub fn next(self) -> Index {
        Index(self.0 + 1)
    }

    /// Returns the previous index; 0 for 0.
    pub fn prev(self) -> Index {
        Index(self.0.saturating_sub(1))
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "t{}", self.0)
    }
}

impl fmt::Display for Index {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "i{}", self.0)
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:08x}...", self.0 >> 96)
    }
}

impl fmt::Debug for DiskId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Identifies an entry: two entries with the same index and term are the same entry (Log Matching,
/// Raft 5.3).
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Default)]
pub struct EntryId {
    /// The entry's index.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.index, self.term)
    }
}

/// The term and vote, which must be on disk before a node sends anything that relies on them (Raft
/// figure 2, persistent state).
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug, Default)]
pub struct HardState {
    /// The current term.
    pub term: Term,
    /// The candidate for which the node has voted in `term`.
    pub voted_for: Option<NodeId>,
}
