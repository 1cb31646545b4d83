//! Limits, with their reasons. Those that depend on payloads are set by the embedding: see `Config`.

/// Pending reads in one node. Each needs some 16 bytes, and may stand for many reads of clients.
pub const READS_MAX: usize = 65_536;

/// A follower that has received no new entries for this many election timeouts, although it lacks some, counts as unreachable for entries.
pub(crate) const STALLED_ELECTION_TIMEOUTS: u64 = 10;

/// Consecutive commits of the whole log before a leader defers appends. Occasional writes reach all followers at once.
pub(crate) const STREAK_COMMITS_MIN: u32 = 2;

/// Deferred entries of a follower. More would delay watches and stale reads there, for little gain (docs/PERFORMANCE.md).
pub(crate) const DEFERRED_ENTRIES_MAX: u32 = 7;
