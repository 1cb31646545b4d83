//! Limits, with their reasons. Those that depend on payloads are set by the embedding: see
//! `Config`.

/// Pending reads in one node. Each needs some 16 bytes, and may stand for many reads of clients.
pub const READS_MAX: usize = 65_536;

/// A follower that has received no new entries for this many election timeouts, although it lacks
/// some, counts as unreachable for entries.
pub(crate) const STALLED_ELECTION_TIMEOUTS: u64 = 10;

/// A gap of a leader counts as this part of an election timeout at most. So one long gap does not
/// depose it, but it steps down soon if it is cut off and has one gap after the other.
pub(crate) const GAPS_PER_TIMEOUT: u32 = 4;
