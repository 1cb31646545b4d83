//! Limits, with their reasons. Those that depend on payloads are set by the caller: see `Config`.

/// The maximum number of pending reads in one node. Each needs some 16 bytes, and may stand for
/// many reads of clients.
pub const READS_MAX: usize = 65_536;

/// The number of election timeouts without progress after which a lagging follower counts as
/// stalled.
pub(crate) const STALLED_ELECTION_TIMEOUTS: u64 = 10;

/// The divisor that limits the effect of a stall of the leader's own process: of each stall, at
/// most the election timeout divided by this counts as time in which its followers were silent. So
/// one long pause does not depose it, but it steps down soon if it is cut off and pauses again and
/// again.
pub(crate) const GAPS_PER_TIMEOUT: u32 = 4;
