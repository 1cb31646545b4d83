//! Takes snapshots of this node's own state in slices.
//!
//! Each tick encodes one slice. If the log grows faster than that, each save is followed by slices
//! in proportion to its length. So a snapshot always finishes, and heavy writers are slowed down
//! instead of refused.

use data::{StoreError, Unfinished};
use raft::Index;

use super::{SnapshotHandler, SnapshotPolicy, Snapshots};
use crate::config::MaxLogBytes;
use crate::error::NodeError;
use crate::event::Event;
use crate::limits::{
    LOG_ENTRIES_PER_KEYS, LONG_SLICE_SLICES, SMALL_STATE_SLICES, SNAPSHOT_PACE,
    SNAPSHOT_PACE_SHORT, SNAPSHOT_PAUSE_US,
};
use crate::replica::scheduler::Share;
use crate::state::State;
use crate::state::snapshot::{SliceStatus, StateEncoder};

impl Snapshots {
    /// Returns the size of the history that the unfinished snapshot has still to write.
    pub(crate) fn frozen_history_bytes(&self) -> u64 {
        self.own.taking.as_ref().map_or(0, StateEncoder::history_bytes)
    }

    /// Returns the bytes that the snapshot in progress, or else the last one, has written.
    pub(crate) fn written_bytes(&self) -> u64 {
        self.own.done_bytes
    }
}

impl SnapshotPolicy<'_> {
    fn is_log_above_limit(&self, state: &State) -> bool {
        let entries_max = self.config.max_log_entries.or_else(|| self.default_entries_max(state));
        let limit = self.config.log_limit(self.store.snapshot());
        self.store.log_bytes() > limit
            || self.base_for_space(limit) > self.raft.snapshot().index
            || entries_max.is_some_and(|max| self.store.log_entries() >= max)
    }

    /// Returns the index up to which the log must be compacted for its files to fit into `limit`.
    /// Each batch takes a whole block there. The files may take the default size even if the limit
    /// is less.
    pub(super) fn base_for_space(&self, limit: u64) -> Index {
        self.store.base_for_space(limit.max(self.config.bounds.log_bytes_default))
    }

    /// The default limit of entries. `None`: the operator has set a limit of entries or bytes.
    pub(super) fn default_entries_max(&self, state: &State) -> Option<u64> {
        let is_default = self.config.max_log_entries.is_none()
            && self.config.max_log_bytes == MaxLogBytes::Default;
        // A snapshot writes the whole history, so it waits until that has been replaced once.
        let history = &state.keyspace.history;
        let changes = if history.is_replicated() { history.change_count() } else { 0 };
        let for_state = state.keyspace.key_count() / LOG_ENTRIES_PER_KEYS + changes;
        is_default.then(|| self.config.bounds.log_entries_default.max(for_state))
    }

    fn is_snapshot_due(&self, state: &State) -> bool {
        let newest = self.store.snapshot().map_or_else(Default::default, |newest| newest.meta.last);
        let applied = state.last_applied().index;
        // Wait until enough entries are applied: a snapshot before that would free little of the
        // log.
        let gained = applied.0.saturating_sub(newest.index.0);
        let is_worth_it = gained > 0 && 2 * gained >= self.store.log_entries();
        let needs_space =
            self.space.is_some_and(|space| space.wants_snapshot(self.next_snapshot_len(state)));
        let repairs = self.snapshots.sender.suspects(newest)
            || self.store.is_snapshot_damaged()
            || newest.index < self.store.repair_index(applied)
            || self
                .store
                .end_without_parity()
                .is_some_and(|end| newest.index < end && end <= applied);
        is_worth_it && (needs_space || self.has_shrunk(state) || self.is_log_above_limit(state))
            || newest.index <= applied && repairs
    }

    /// Whether a new snapshot would give much disk space back, for example after the key history
    /// has dropped the changes of a burst of writes.
    fn has_shrunk(&self, state: &State) -> bool {
        let slack = self.config.bounds.log_bytes_default;
        let history = &state.keyspace.history;
        let limit = if history.is_replicated() { history.limit_bytes() } else { 0 };
        let is_large = |len| {
            slack < len && slack + 2 * state.snapshot_len_max() < len
                || exceeds_history(len, limit, state)
        };
        self.config.max_log_bytes != MaxLogBytes::Never
            && self.store.snapshot().is_some_and(|snapshot| is_large(snapshot.len))
            && !history.needs_trim(self.clock.now_ms())
    }

    /// Returns whether a step of taking a snapshot is due: starting one, writing its next part, or
    /// concluding it.
    pub(crate) fn has_slice_to_take(&self, state: &State) -> bool {
        match self.snapshots.own.taking {
            Some(_) if self.snapshots.own.is_written => !self.store.snapshot_in_progress(),
            Some(_) => self.snapshots.own.is_step_due() && !self.is_buffer_full(Unfinished::Own),
            // Delete unneeded files first, since the snapshot needs their space.
            None if self.is_space_short(state) && self.store.has_unneeded_files() => false,
            None => {
                self.snapshots.own.pause_until_us <= self.clock.now_us
                    && self.is_snapshot_due(state)
            }
        }
    }

    /// Returns the share of the disk in which this node's own snapshot may take a step now, or
    /// `None` if it has nothing to write.
    pub(in crate::replica) fn share_of_own(&self) -> Option<Share> {
        if !self.store.snapshot_in_progress() {
            None
        } else if self.snapshots.own.is_written || self.is_buffer_full(Unfinished::Own) {
            Some(Share::Urgent)
        } else {
            (0 < self.unwritten_writes(Unfinished::Own)).then_some(Share::Half)
        }
    }

    /// Whether saves must wait, because this node's own snapshot lacks the disk to keep up with
    /// them.
    pub(crate) fn is_behind_log(&self) -> bool {
        let own = &self.snapshots.own;
        !own.is_written && own.done_bytes < own.due_bytes && self.is_buffer_full(Unfinished::Own)
    }

    /// Whether the last snapshot, taken or received, had no space, and one is still needed.
    pub(crate) fn lacks_space_for_snapshot(&self, state: &State) -> bool {
        self.snapshots.own.disk_full
            && (self.is_snapshot_due(state) || self.raft.wanted_snapshot().is_some())
    }

    /// An upper bound for the length of a snapshot, once the proposed entries are applied.
    pub(crate) fn next_snapshot_len(&self, state: &State) -> u64 {
        state.snapshot_len_max() + self.raft.uncommitted_bytes() as u64
    }

    pub(crate) fn is_space_short(&self, state: &State) -> bool {
        self.space.is_some_and(|space| space.is_short(self.next_snapshot_len(state)))
    }
}

impl SnapshotHandler<'_> {
    /// Raises the number of snapshot bytes that must be written by now, in proportion to the log
    /// batch that was just saved, so that the snapshot keeps up with the log.
    pub(crate) fn pace_snapshot(&mut self) {
        let pace = if self.store.is_space_short() { SNAPSHOT_PACE_SHORT } else { SNAPSHOT_PACE };
        self.snapshots.own.due_bytes += pace * self.store.last_batch_len();
    }

    /// Lets a snapshot that repairs damage run at full speed, and returns whether a stop must wait
    /// for it. The state in memory may be the only good copy.
    pub(crate) fn hurry_repair(&mut self, state: &State) -> bool {
        let can_repair = self.store.damage().is_some() && !self.snapshots.own.disk_full;
        let must_wait = can_repair
            && (self.snapshots.own.taking.is_some() || self.policy().is_snapshot_due(state));
        self.snapshots.own.slice_due |= must_wait;
        must_wait
    }

    /// Writes the next slice of the snapshot, or starts one that is due. Returns whether it is
    /// complete.
    pub(crate) fn take_slice(&mut self, state: &mut State) -> Result<bool, NodeError> {
        self.use_newest_snapshot();
        if !self.policy().has_slice_to_take(state) {
            return Ok(false);
        }
        self.snapshots.own.slice_due = false;
        let mut taking = match self.snapshots.own.taking.take() {
            Some(taking) => taking,
            // An attempt would take the space that the log needs for deletes.
            None if self.space.is_some_and(|space| space.free < state.snapshot_len_max()) => {
                self.snapshot_lacked_space();
                self.snapshots.own.pause_until_us = self.clock.now_us + SNAPSHOT_PAUSE_US;
                return Ok(false);
            }
            None => {
                self.store.begin_snapshot(state.position);
                self.snapshots.own.is_written = false;
                self.snapshots.own.is_durable = false;
                self.snapshots.own.done_bytes = 0;
                self.snapshots.own.due_bytes = 0;
                StateEncoder::begin(state)
            }
        };
        let is_small = state.keyspace.data_bytes() + state.history_bytes()
            < (SMALL_STATE_SLICES * self.config.bounds.slice_bytes) as u64;
        if !self.snapshots.own.is_written {
            let sliced = self.write_slice(state, &mut taking, is_small);
            state.check_memory()?;
            if sliced == SliceStatus::End {
                self.snapshots.own.is_written = true;
                self.store.end_snapshot(Unfinished::Own);
            }
        }
        if self.snapshots.own.is_durable {
            if self.raft.wanted_snapshot().is_none() {
                self.snapshot_had_space(); // that of the leader may be much larger
            }
            self.trust_snapshot();
            self.use_newest_snapshot();
            self.compact(state)?;
            return Ok(true);
        }
        self.snapshots.own.taking = Some(taking);
        if !self.store.snapshot_in_progress() {
            self.snapshot_lacked_space();
            self.snapshots.own.pause_until_us = self.clock.now_us + SNAPSHOT_PAUSE_US;
            self.abort_snapshot(state)?;
        }
        Ok(false)
    }

    /// Starts the next write or sync of this node's own snapshot, or gives it its name once the log
    /// on disk has caught up with it. Returns whether a step was due.
    pub(crate) fn write_own(&mut self) -> Result<bool, StoreError> {
        if self.store.can_finish_snapshot() {
            self.snapshots.own.is_durable = self.store.finish_snapshot()?.is_some();
            return Ok(true);
        }
        self.store.snapshot_step(Unfinished::Own)
    }

    /// Tells raft about the newest snapshot on disk, taken or received, provided that its last
    /// entry has been applied.
    fn use_newest_snapshot(&mut self) {
        let newest = self.store.snapshot().map(|newest| newest.meta.last);
        let is_usable = |last: &raft::EntryId| {
            self.raft.snapshot().index < last.index && last.index <= self.raft.applied_index()
        };
        if let Some(last) = newest.filter(is_usable) {
            self.raft.snapshot_taken(last);
        }
    }

    fn write_slice(
        &mut self,
        state: &mut State,
        taking: &mut StateEncoder,
        is_small: bool,
    ) -> SliceStatus {
        let own = &mut self.snapshots.own;
        let ordinary = self.config.bounds.slice_bytes;
        // Short entries can replace long values. Then the view grows faster than the log.
        let behind = taking
            .kept_bytes(state)
            .saturating_sub(usize::try_from(own.done_bytes).unwrap_or(usize::MAX));
        let bytes_max = if is_small { usize::MAX } else { behind }
            .clamp(ordinary, LONG_SLICE_SLICES * ordinary);
        own.content.clear();
        let sliced = taking.slice(state, bytes_max, &mut own.content);
        own.done_bytes += own.content.len().max(ordinary) as u64;
        self.store.write_snapshot(&own.content);
        sliced
    }

    /// Forgets that the last snapshot has found the disk full, once no snapshot is needed any more.
    /// A failed attempt says nothing about the next snapshot that becomes due.
    pub(crate) fn forget_failed_snapshot(&mut self, state: &State) {
        self.snapshots.own.disk_full = self.policy().lacks_space_for_snapshot(state);
    }

    /// Notes that a snapshot has found the disk full, and logs that once until one succeeds.
    pub(crate) fn snapshot_lacked_space(&mut self) {
        if !std::mem::replace(&mut self.snapshots.own.disk_full, true) {
            self.events.push(Event::NoSpaceForSnapshot);
        }
    }

    /// Notes that a snapshot was written, and logs that if the last attempt found the disk full.
    pub(crate) fn snapshot_had_space(&mut self) {
        if std::mem::take(&mut self.snapshots.own.disk_full) {
            self.events.push(Event::SpaceForSnapshot);
        }
    }

    pub(crate) fn abort_snapshot(&mut self, state: &mut State) -> Result<(), StoreError> {
        if let Some(taking) = self.snapshots.own.taking.take() {
            taking.close(state);
            self.store.abort_snapshot(Unfinished::Own)?;
        }
        Ok(())
    }
}

/// Returns whether a snapshot of `len` bytes is clearly longer than the current data plus `limit`
/// bytes of key history would be.
pub(super) fn exceeds_history(len: u64, limit: u64, state: &State) -> bool {
    len.checked_sub(limit + wire::limits::HISTORY_BYTES_MIN)
        .is_some_and(|rest| 2 * (state.snapshot_len_max() - state.history_bytes()) < rest)
}

/// The progress of the snapshot that this node takes of its own state.
#[derive(Default)]
pub(crate) struct OwnSnapshot {
    taking: Option<StateEncoder>,
    /// Whether all slices are written. `write_own` then makes the snapshot durable.
    is_written: bool,
    is_durable: bool,
    /// The number of bytes of the snapshot that are written. A slice that has only skipped keys
    /// counts, too.
    done_bytes: u64,
    /// The number of bytes of the snapshot that must be written by now, to keep up with the log.
    due_bytes: u64,
    /// Whether the next part of the snapshot must be written even if the log has not grown. Each
    /// tick sets this.
    slice_due: bool,
    /// The end of the pause after an attempt that found the disk full.
    pause_until_us: u64,
    /// Whether the last snapshot, taken or received, has found the disk full.
    disk_full: bool,
    content: Vec<u8>,
}

impl OwnSnapshot {
    fn is_step_due(&self) -> bool {
        self.slice_due || self.done_bytes < self.due_bytes
    }

    pub(crate) fn tick(&mut self) {
        self.slice_due = true;
    }
}
