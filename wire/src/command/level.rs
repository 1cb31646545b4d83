//! The level of a cluster: what all its members may use, so that it can be upgraded node by node.

use crate::codec::Version;

/// The highest level that this program supports. An operation or a format that older programs do
/// not know needs a new one.
pub const LEVEL_MAX: u16 = if cfg!(feature = "next-level") { 6 } else { 5 };

/// From this level on, sessions, leases and claims have owners, and a user may have several tokens.
/// Programs that support it accept forwarded requests.
pub const OWNERS_LEVEL: u16 = 4;

/// From this level on, the history is replicated, keys know when they were created, and all keys of
/// a lease end at one position. It adds full transactions, chosen ids of leases, and values above 1
/// MiB.
pub const HISTORY_LEVEL: u16 = 5;

encoded! {
    /// What all members may use: operations, formats, and how the digest of the state is computed.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ClusterLevel {
        /// The level, from 1. It only rises.
        pub level: u16,
        /// The version that introduced it: older programs cannot take part.
        pub version: String as Version,
        /// The leader does not raise the level above this.
        pub pinned: Option<u16>,
    }
}

impl ClusterLevel {
    /// The level of every new cluster.
    pub fn first() -> ClusterLevel {
        ClusterLevel { level: 1, version: "0.2.0".to_owned(), pinned: None }
    }

    /// An entry either raises the level or changes its limit. The other half of it may be out of
    /// date, since it was written before entries in front of it were applied.
    pub fn apply(&mut self, entry: ClusterLevel) {
        if self.level < entry.level {
            if self.pinned.is_none_or(|pinned| entry.level <= pinned) {
                (self.level, self.version) = (entry.level, entry.version);
            }
        } else {
            self.pinned = entry.pinned.map(|pinned| pinned.max(self.level));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_level_never_falls_and_never_passes_its_limit() {
        let entry = |level, pinned| ClusterLevel { level, version: format!("0.{level}"), pinned };
        let mut raised = ClusterLevel::first();
        for next in [entry(2, None), entry(1, Some(1))] {
            raised.apply(next); // the limit was requested before the level rose
        }
        assert_eq!(raised, entry(2, Some(2)));
        let mut pinned = ClusterLevel::first();
        for next in [entry(1, Some(1)), entry(2, None)] {
            pinned.apply(next); // the other way round
        }
        assert_eq!((pinned.level, pinned.pinned), (1, Some(1)));
    }
}
