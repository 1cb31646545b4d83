//! The results of a run.

pub(crate) mod failure; // a violated rule, as a value
pub(crate) mod playback; // what the player shows
pub(crate) mod reached; // counts rare paths
pub(crate) mod trace; // the events as text, and their digest
pub(crate) mod words; // frames as short text

use reached::Reached;

use crate::faults::effects::Effects;

/// Counters of a run. They show whether the run has tested anything.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Report {
    /// The number of requests of the hostile user that were done, denied, and refused as busy.
    pub hostile: [u64; 3],
    /// The duration of the run in microseconds of virtual time.
    pub simulated_us: u64,
    /// The number of calls that have ended, with any outcome.
    pub calls: u64,
    /// The number of acknowledged writes.
    pub acknowledged: u64,
    /// The number of transactions that have taken effect.
    pub committed: u64,
    /// The number of transactions that had no effect because a check did not hold.
    pub checks_failed: u64,
    /// The number of final writes that ended as unknown, and were retried.
    pub last_writes_lost: u64,
    /// The number of answered gets.
    pub reads: u64,
    /// The number of answered range reads.
    pub scans: u64,
    /// The number of pages that range reads have returned.
    pub pages: u64,
    /// The number of changes that watches have returned.
    pub changes: u64,
    /// The number of replies that brought an update to a watching clerk.
    pub followed: u64,
    /// The number of reads that clerks have answered from their caches.
    pub cached_reads: u64,
    /// The number of writes that clerks have buffered in their caches.
    pub buffered_writes: u64,
    /// The number of watches and reads of the past that failed because the history no longer
    /// reached back far enough.
    pub positions_gone: u64,
    /// Whether the key history has dropped changes because of its size or age limit, beyond those
    /// that clients had compacted.
    pub has_trimmed: bool,
    /// The number of range reads that were served from the key history instead of a frozen view of
    /// the keys, and compared with the model.
    pub old_reads: u64,
    /// The number of backups and lists of leases or locks that were compared with the model.
    pub lists: u64,
    /// The number of transactions with reads that were compared with the model.
    pub full_transactions: u64,
    /// The length in bytes of the longest key that was written.
    pub longest_key: usize,
    /// The length in bytes of the longest value that was read or written.
    pub longest_value: usize,
    /// The number of writes that were sent to nodes again.
    pub retries: u64,
    /// The number of calls with an unknown outcome.
    pub unknown: u64,
    /// The number of calls that certainly had no effect.
    pub not_done: u64,
    /// The number of appends that were refused because the value would have exceeded its limit.
    pub too_long: u64,
    /// The number of writes of unknown outcome that were retried with their resume tokens.
    pub resumes: u64,
    /// The number of writes of unknown outcome whose retry with a resume token revealed the
    /// outcome.
    pub settled: u64,
    /// The number of resumed calls whose outcome stays unknown, because their session was evicted.
    pub expired: u64,
    /// The number of bulk loads that were interrupted and resumed. Resuming fences off the load's
    /// earlier writes, so that they can no longer take effect.
    pub fences: u64,
    /// The number of keys whose calls were proved linearizable without the help of log positions.
    pub keys_alone: u64,
    /// The number of keys for which the linearizability search without log positions reached its
    /// limit.
    pub keys_given_up: u64,
    /// The number of clerks that were killed and replaced.
    pub clerks_lost: u64,
    /// The number of times that a clerk was cut off from some nodes.
    pub clerk_cuts: u64,
    /// The number of processes that were ended by a kill, a stop or a power cut.
    pub kills: u64,
    /// The number of terms that had a leader.
    pub leader_changes: u64,
    /// The number of snapshots that nodes have taken or received.
    pub snapshots: u64,
    /// The number of snapshots that a node has received and installed.
    pub installs: u64,
    /// The number of disks wiped before any node knew that the cluster was formed.
    pub early_wipes: u64,
    /// The number of disks wiped after the cluster was formed.
    pub late_wipes: u64,
    /// The number of disks that were full for a while.
    pub full_disks: u64,
    /// The number of syncs that took longer than an election timeout.
    pub slow_syncs: u64,
    /// The number of times that a node acknowledged the arrival of part of a long frame.
    pub receipts: u64,
    /// The number of connections between nodes that have ended.
    pub breaks: u64,
    /// The number of event loop iterations that handled more than one message or request.
    pub batches: u64,
    /// The number of log truncations because of conflicting entries.
    pub truncations: u64,
    /// The number of times that a node truncated its log while a write of that log was still being
    /// synced.
    pub overtaken_saves: u64,
    pub archive: ArchiveCounts,
    /// How often nodes have taken each rare code path.
    pub reached: Reached,
    /// How often each effect of a fault has happened.
    pub effects: Effects,
    /// The time that a majority needed to serve again after the end of its faults.
    pub core_us: u64,
    /// A digest of all events in order: equal for equal seeds.
    pub trace_digest: u64,
}

/// Counters of the archivers of a run, and of the replays of what they have read.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct ArchiveCounts {
    /// The number of successful replays that applied at least one log entry to a base.
    pub replays: u64,
    /// The number of replayed writes that look up a position before their base in the key history,
    /// as a revert does.
    pub writes_on_history: u64,
    /// The number of replayed entries that have raised the level.
    pub level_changes: u64,
    /// The number of replays that stopped, as they must, because the level rose above `LEVEL_MAX`.
    pub refusals: u64,
    /// The number of replayed changes of keys that were compared with the model.
    pub changes: u64,
    /// The number of times that an archiver found that its next entry was gone from the nodes'
    /// logs.
    pub gaps: u64,
    /// The number of requests for the second or a later part of a base.
    pub later_parts: u64,
}
