//! Decides how much of the log stays once a snapshot covers it.
//!
//! A short *tail* always stays. Older entries are *retained* for a member that is known to need
//! them, unless they exceed a budget of disk space, or the snapshot would bring it up to date
//! sooner. They are also retained for an archive, as far back as the budget reaches. Writers never
//! wait for either.

use data::StoreError;
use raft::Index;

use super::catch_up::CatchUp;
use super::{SnapshotHandler, SnapshotPolicy};
use crate::limits::{
    RETAINED_BYTES_MAX, RETAINED_DISK_PARTS, RETAINED_PER_MEMORY, STRICT_LOG_BYTES,
};
use crate::state::State;

impl SnapshotPolicy<'_> {
    /// Returns the entry before the tail, which has half the limit of bytes, and by default no more
    /// than for a state of medium size. If disk space is short, it is empty.
    fn tail_start(&self, state: &State) -> Index {
        let covered = self.raft.snapshot().index;
        let limit = if self.is_space_short(state) { 0 } else { self.log_limit() };
        let mut start = self.store.tail_start(limit / 2).max(self.base_for_space(limit));
        if self.default_entries_max(state).is_some() {
            let bounds = &self.config.bounds;
            start = start.max(self.store.tail_start(2 * bounds.log_bytes_default));
            // Each entry needs 24 bytes of memory, and time at a start.
            start = start.max(Index(covered.0.saturating_sub(bounds.log_entries_default / 2)));
        }
        start.min(covered).max(self.store.repair_index(covered))
    }

    /// Whether the entries that a member needs should stay retained.
    fn is_worth_retaining(&self, catch_up: &CatchUp, state: &State) -> bool {
        let needed = self.store.covered_size_after(catch_up.needs_after);
        let snapshot_len = self.store.snapshot().map_or(0, |snapshot| snapshot.len);
        let limit = self.log_limit();
        let bounds = &self.config.bounds;
        let is_strict = limit < STRICT_LOG_BYTES && snapshot_len <= bounds.chunk_bytes_max as u64;
        let is_cheaper = if is_strict {
            catch_up.snapshot.is_some() && needed.entry_bytes <= limit
        } else if !catch_up.is_advancing() {
            needed.disk_bytes <= snapshot_len
        } else {
            // Its link or disk is the limit. The margin pays for starting over.
            needed.entry_bytes <= snapshot_len.saturating_add(limit.max(bounds.log_bytes_default))
        };
        is_cheaper
            && needed.disk_bytes <= self.snapshots.retained_bytes_max
            && self.has_space_to_retain(state)
            && self.store.repair_index(self.raft.snapshot().index) <= catch_up.needs_after
    }

    /// Returns the index after which entries should stay for the archives, if any should. Even a
    /// part of what they need may prevent a gap, because an archive is ahead of its last report.
    fn kept_for_archives(&self, state: &State) -> Option<Index> {
        let needed_after = state.archives.needed_after()?;
        let affordable = self.store.retained_start(self.snapshots.retained_bytes_max);
        let intact = self.store.repair_index(self.raft.snapshot().index);
        (self.has_space_to_retain(state) && STRICT_LOG_BYTES <= self.log_limit())
            .then(|| needed_after.max(affordable).max(intact))
    }

    /// Returns the members' catch-ups that need entries up to `last`, and could get them all.
    fn needing(&self, last: Index) -> impl Iterator<Item = &CatchUp> {
        let present = self.raft.log().base().index..last;
        self.snapshots.catch_ups.values().filter(move |one| present.contains(&one.needs_after))
    }

    fn has_space_to_retain(&self, state: &State) -> bool {
        !(self.is_space_short(state) || self.has_run_out_of_space(state))
    }

    /// Whether a write has found the disk full. A quota does not show in its free space.
    fn has_run_out_of_space(&self, state: &State) -> bool {
        self.store.no_space() || self.lacks_space_for_snapshot(state)
    }

    fn log_limit(&self) -> u64 {
        self.config.log_limit(self.store.snapshot())
    }
}

impl SnapshotHandler<'_> {
    /// Drops or retains the entries that the snapshot covers, except for the tail.
    pub(crate) fn compact(&mut self, state: &State) -> Result<(), StoreError> {
        let to = self.policy().tail_start(state);
        let policy = self.policy();
        let needed = policy.needing(to).map(|catch_up| catch_up.needs_after);
        self.drop_entries(needed.chain(policy.kept_for_archives(state)).fold(to, Index::min))?;
        self.store.retain(to);
        self.raft.retain(to);
        self.release_retained(state)
    }

    /// Adapts the budget for retained entries to the `free` bytes of the disk, and drops those that
    /// exceed it or that nobody needs any more.
    pub(crate) fn fit_retained(&mut self, free: u64, state: &State) -> Result<(), StoreError> {
        let of_disk = free.saturating_add(self.store.retained_bytes()) / RETAINED_DISK_PARTS;
        let of_memory = self.config.memory_bytes.map(|bytes| bytes * RETAINED_PER_MEMORY);
        self.snapshots.retained_bytes_max =
            RETAINED_BYTES_MAX.min(of_disk).min(of_memory.unwrap_or(u64::MAX));
        self.release_retained(state)
    }

    fn release_retained(&mut self, state: &State) -> Result<(), StoreError> {
        let retained = self.raft.log().retained_index();
        let policy = self.policy();
        let wanted = policy.needing(retained).filter(|one| policy.is_worth_retaining(one, state));
        let needed = wanted.map(|catch_up| catch_up.needs_after);
        self.drop_entries(needed.chain(policy.kept_for_archives(state)).fold(retained, Index::min))
    }

    /// Drops the entries up to `to`. A member that needs them gets the newest snapshot.
    fn drop_entries(&mut self, to: Index) -> Result<(), StoreError> {
        // After a start, the store finds earlier entries than raft knows of.
        self.store.compact(to)?;
        if self.raft.log().base().index < to {
            self.raft.compact(to);
            self.snapshots.catch_ups.retain(|_, catch_up| to <= catch_up.needs_after);
        }
        Ok(())
    }
}
