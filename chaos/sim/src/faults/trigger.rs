//! Faults that wait for a certain event, on any node.

/// Pending triggers. Times in microseconds; the last value of each pair is the downtime of the node.
#[derive(Default)]
pub(crate) struct Triggers {
    pub(crate) in_sync: Vec<SyncTrigger>,
    /// The delay between a read request to the leader and the end of the process that sent it.
    pub(crate) after_read_request: Vec<(u64, u64)>,
    /// Power cuts in the sync after a log truncation.
    pub(crate) in_truncation: Vec<u64>,
    /// Power cuts during the installation of a snapshot: so many disk operations after the rename of the file.
    pub(crate) in_install: Vec<(u64, u64)>,
}

/// A power cut of several machines at one instant, when most of them are in a sync.
pub(crate) struct SyncTrigger {
    /// Node and downtime.
    pub(crate) victims: Vec<(usize, u64)>,
    /// The delay, in thousandths of the sync that completes the majority.
    pub(crate) permille: u64,
    /// At this time the power is cut in any case.
    pub(crate) until_us: u64,
}
