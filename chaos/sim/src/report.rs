//! The results of a run.

pub(crate) mod failure; // a violated rule, as a value
pub(crate) mod reached; // counts rare paths
pub(crate) mod recording; // what the player shows
pub(crate) mod trace; // the events as text, and their digest
pub(crate) mod words; // frames as short text

use reached::Reached;

use crate::faults::effects::Effects;

/// Counters of a run. They show whether the run has tested anything.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Report {
    /// Requests of the hostile user that were done, denied, and refused as busy.
    pub hostile: [u64; 3],
    /// Virtual time, microseconds.
    pub simulated_us: u64,
    /// Calls that have ended, with any outcome.
    pub calls: u64,
    /// Acknowledged writes: each was decided at the position in its reply.
    pub acknowledged: u64,
    /// Transactions that have taken effect.
    pub committed: u64,
    /// Transactions that had no effect because a check did not hold.
    pub checks_failed: u64,
    /// Last writes that ended as unknown during a change of members, and were made again.
    pub last_writes_lost: u64,
    /// Answered reads of a key.
    pub reads: u64,
    /// Answered scans.
    pub scans: u64,
    /// The pages of these scans.
    pub pages: u64,
    /// Changes that watches have returned.
    pub changes: u64,
    /// Answers that have brought news to followers.
    pub followed: u64,
    /// Reads that clerks have answered from their memory.
    pub cached_reads: u64,
    /// Writes that clerks have made in their memory at first.
    pub buffered_writes: u64,
    /// Watches of changes that no node had any more.
    pub positions_gone: u64,
    /// Whether the history has dropped changes for its limits, beyond any compaction.
    pub has_trimmed: bool,
    /// Ranges without a view that were compared with the model.
    pub old_reads: u64,
    /// Lists of leases or locks, and backups, that were compared with it.
    pub lists: u64,
    /// Transactions whose reads were compared with it.
    pub full_transactions: u64,
    /// Length of the longest key that was written, bytes.
    pub longest_key: usize,
    /// Length of the longest value that was read, bytes.
    pub longest_value: usize,
    /// Writes that were sent to nodes again.
    pub retries: u64,
    /// Calls with an unknown outcome.
    pub unknown: u64,
    /// Calls that certainly had no effect.
    pub not_done: u64,
    /// Appends that were refused because the value would have exceeded its limit.
    pub too_long: u64,
    /// Calls of unknown outcome that were resumed.
    pub resumes: u64,
    /// Of these, calls whose outcome is known now.
    pub settled: u64,
    /// Of these, calls that can never be settled, because their session has been evicted.
    pub expired: u64,
    /// Loads that were resumed, with a fence after the earlier writes.
    pub fences: u64,
    /// Keys whose history was proved linearizable without positions.
    pub keys_alone: u64,
    /// Keys for which that search reached its limit.
    pub keys_given_up: u64,
    /// Clerks that were lost during their calls, and replaced.
    pub clerks_lost: u64,
    /// Times that a clerk was cut off from some nodes.
    pub clerk_cuts: u64,
    /// Processes killed.
    pub kills: u64,
    /// Terms that had a leader.
    pub leader_changes: u64,
    /// Snapshots that nodes have taken or received.
    pub snapshots: u64,
    /// Snapshots that a node has received and installed.
    pub installs: u64,
    /// Disks wiped before any node knew that the cluster was formed.
    pub early_wipes: u64,
    /// Disks wiped later.
    pub late_wipes: u64,
    /// Disks that were full for a while.
    pub full_disks: u64,
    /// Syncs that took longer than an election timeout.
    pub slow_syncs: u64,
    /// Receipts for parts of long frames.
    pub receipts: u64,
    /// Connections between nodes that have ended.
    pub breaks: u64,
    /// Turns that handled more than one message or request.
    pub batches: u64,
    /// Log truncations because of conflicting entries.
    pub truncations: u64,
    /// Saves that finished only after a truncation.
    pub overtaken_saves: u64,
    /// Rare paths that nodes have taken.
    pub reached: Reached,
    /// The effects of the faults.
    pub effects: Effects,
    /// Time from the end of the faults for a majority until it served, microseconds.
    pub core_us: u64,
    /// A digest of all events in order: equal for equal seeds.
    pub trace_digest: u64,
}
