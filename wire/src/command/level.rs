//! The level of a cluster says which operations and formats its members may use, so that it can be
//! upgraded node by node.

use crate::codec::Version;

/// The feature level of every new cluster, which selects the operations and formats that it may
/// use. Lower numbers belong to builds from before the first release.
pub const LEVEL_MIN: u16 = 5;

/// The cluster level that version 0.4.0 introduced. From this level on, leases can be imported, and
/// the keys of a lease are checked against the user's roles again when a write is applied. Also,
/// expired keys are deleted only by entries that write no keys, and fewer at a time.
pub const LEVEL_0_4: u16 = 6;

/// The cluster level of version 0.5.0.
pub const LEVEL_0_5: u16 = 7;

/// The highest cluster feature level that this program supports. A release gets a new one if it
/// adds operations or formats that the release before it does not know.
pub const LEVEL_MAX: u16 = LEVEL_0_5;

encoded! {
    /// The feature level of a cluster, which selects the operations, formats and state digest that
    /// all members use.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct ClusterLevel {
        /// The number of the feature level, from [`LEVEL_MIN`]. It only rises.
        pub level: u16,
        /// The version of kvraft that introduced this feature level: older programs cannot take
        /// part.
        pub version: String as Version,
        /// The limit above which the leader does not raise the feature level, if an admin has set
        /// one.
        pub pinned: Option<u16>,
    }
}

impl Default for ClusterLevel {
    /// Returns the feature level of a new cluster.
    fn default() -> ClusterLevel {
        ClusterLevel { level: LEVEL_MIN, version: "0.3.0".to_owned(), pinned: None }
    }
}

impl ClusterLevel {
    /// Applies a `SetLevel` entry, which either raises the level or changes `pinned`. The entry's
    /// other field is ignored: it may be out of date, since the entry was made before earlier ones
    /// were applied.
    pub fn apply(&mut self, entry: ClusterLevel) {
        if self.level < entry.level {
            if self.pinned.is_none_or(|pinned| entry.level <= pinned) {
                self.level = entry.level;
                self.version = entry.version;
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
    fn the_cluster_level_never_falls_or_exceeds_the_pinned_level() {
        let entry = |level, pinned| ClusterLevel { level, version: format!("0.{level}"), pinned };
        let mut raised = entry(1, None);
        for next in [entry(2, None), entry(1, Some(1))] {
            raised.apply(next); // the limit was requested before the level rose
        }
        assert_eq!(raised, entry(2, Some(2)));
        let mut pinned = entry(1, None);
        for next in [entry(1, Some(1)), entry(2, None)] {
            pinned.apply(next); // the other way round
        }
        assert_eq!((pinned.level, pinned.pinned), (1, Some(1)));
    }
}
