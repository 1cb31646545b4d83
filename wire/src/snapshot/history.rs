//! The records with which a snapshot stores the key history, apart from its changes.

use raft::Index;

use super::{encode_record, record_type};
use crate::codec::{Field, Trailing};
use crate::command::import::ImportedRevisions;

encoded! {
    /// The settings and counters of the key history.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct SavedHistory {
        /// The configured size of the history, in bytes. `None`: the default.
        pub budget: Option<u64>,
        /// The log index of the last change of any key.
        pub revision: Index,
        /// The log position before which the last explicit compaction has dropped the key history.
        pub compacted: Index,
        /// The size of all changes that were ever added to the key history, in bytes.
        pub added_bytes: u64,
        /// For how long changes are kept, in milliseconds. `None`: the default.
        pub age_ms: Option<u64> as Trailing<Option<u64>>,
    }

    /// What the leaders have logged about the wall clock.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct SavedClocks {
        /// The boot time in the last note of an agreed time.
        pub boot: Option<crate::BootTime>,
        /// The period since the last jump of the clock.
        pub present: crate::OpenPeriod,
        /// The period since the members' clocks began to disagree, while they still do.
        pub dispute: Option<crate::OpenPeriod>,
        /// The periods that have ended, the oldest first.
        pub periods: Vec<crate::ClockPeriod> as crate::codec::Many,
    }

    /// A log position with its wall time.
    #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub struct Dated {
        /// The log index.
        pub position: Index,
        /// The leader's wall time, in milliseconds since 1970.
        pub wall_ms: u64,
    }

    /// The range of changes that the key history retains, and the limits of its size.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct SavedRetention {
        /// The history size that the members' memory and disks allow.
        pub budget: crate::HistoryBudget,
        /// The log position up to which no key has a history, because of a compaction or a restore.
        pub start: Dated,
        /// The wall time of the first log entry that had one, in milliseconds since 1970. It bounds
        /// the reported age of the key history.
        pub first_wall_ms: u64,
        /// The wall time of the last change of any key, in milliseconds since 1970.
        pub wall_ms: u64,
        /// The boundary between the key history's recent changes, which are complete, and its older
        /// ones, of which some may be dropped. It is the `SavedChange::offset` of the last change
        /// that became an older one.
        pub older_offset: u64,
        /// The log index of the last change that has left the key history's complete record of
        /// recent changes.
        pub older_position: Index,
        /// The time of the last change that has left the key history's complete record of recent
        /// changes, in milliseconds of cluster time (the replicated clock by which leases expire).
        pub older_time_ms: u64,
    }

    /// A node of the tree in which the key history groups its older changes by key prefix. In a
    /// snapshot, the records of its changes or of its child nodes follow it.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedBranch<'a> {
        /// The depth of this branch in the key history's prefix tree: the number of its ancestors.
        pub depth: u16,
        /// Whether this branch of the key history's prefix tree covers only the key that equals
        /// `prefix`, and not all keys that begin with it.
        pub is_key: bool,
        /// The log position up to which the key history may have dropped changes of the keys with
        /// this prefix.
        pub lost: Option<Dated>,
        /// The prefix that all keys in this branch of the key history's prefix tree share.
        pub prefix: &'a [u8],
    }
}

impl SavedHistory {
    /// Appends the history's settings and counters to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::HISTORY, |out| SavedHistory::write(self, out));
    }
}

impl SavedRetention {
    /// Appends the key history's extent and size limits to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::RETENTION, |out| SavedRetention::write(self, out));
    }
}

impl SavedBranch<'_> {
    /// Appends this node of the key history's prefix tree to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::BRANCH, |out| SavedBranch::write(self, out));
    }
}

impl SavedClocks {
    /// Appends the record of the wall clock to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::CLOCKS, |out| SavedClocks::write(self, out));
    }
}

impl ImportedRevisions {
    /// Appends these revisions to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::IMPORTED, |out| ImportedRevisions::write(self, out));
    }
}
