//! Decides when a node makes the syncs that belong to no save.
//!
//! A node sends no heartbeat while it waits for a sync, so a turn makes at most one of these, at
//! its end. Work that can wait is also *paced*: each of its syncs is followed by a pause nine times
//! as long. Work that the log needs in order to go on is *urgent*, and takes one step in each turn.
//! A turn without such a sync may make one read instead, for a follower or for the scrub,
//! unless it has read for an archiver.

#[cfg(test)]
mod tests;

use data::StoreError;

use crate::limits::{
    BOOKKEEPING_TIME_PARTS, IDLE_SYNCS, IDLE_US, INCOMING_UNSYNCED_BYTES_MAX, PACING_SYNC_US_MAX,
    RECORD_BUSY_SYNCS, RECORD_BUSY_US,
};
use crate::replica::Replica;
use crate::state::State;

/// The schedule of background syncs, such as those for snapshots, new segments and metadata, as
/// opposed to the syncs that save log entries.
#[derive(Default)]
pub(crate) struct Bookkeeping {
    /// Whether installing a snapshot has already used the one background sync that a turn of the
    /// event loop may make.
    pub(super) has_synced: bool,
    /// Whether the next turn is due at once, because the last has made a sync or read and more may
    /// follow.
    pub(crate) wants_turn: bool,
    pause_until_us: u64,
    /// The time since which the file `promised`, which records how far the log is synced, has been
    /// behind the log.
    unrecorded_since_us: Option<u64>,
}

impl Replica {
    /// Works on the files of the node, a little at a time. Call it at the end of each turn.
    pub(crate) fn maintain(&mut self, state: &State) -> Result<(), StoreError> {
        self.store.set_recycling(self.config.log_limit(self.store.snapshot()));
        if !self.store.prepare_will_sync() {
            self.store.prepare_slice()?;
        }
        if self.is_trim_due() && !self.store.trim_will_sync() {
            self.store.trim_slice()?;
        }
        let is_behind = self.store.has_unrecorded_reach() || self.store.has_lagging_copy();
        let since_us = &mut self.bookkeeping.unrecorded_since_us;
        *since_us = is_behind.then_some(since_us.unwrap_or(self.clock.now_us));

        // Each step returns whether it has synced. The reach goes first, to bound its lag.
        let has_synced = std::mem::take(&mut self.bookkeeping.has_synced)
            || self.paced(Replica::reach_step)?
            || self.urgent_step()?
            || self.paced(Replica::deferrable_step)?;
        if has_synced {
            self.timing.synced(self.store.last_disk_sync_us(), self.clock.now_us);
        }
        let has_read = std::mem::take(&mut self.log_readers.has_read);
        self.bookkeeping.wants_turn =
            has_synced || has_read || self.read_for_peer(state)? || self.scrub_step()?;

        self.maintain_repairs(state)?;
        self.measure_space(state)?;
        self.store.set_space_short(self.snapshot_policy().is_space_short(state));
        self.ticked = false;
        Ok(())
    }

    /// Runs a step of background disk work, unless a save is syncing or the pause after the last
    /// such step still lasts. Returns whether it has synced.
    fn paced(
        &mut self,
        step: fn(&mut Replica) -> Result<bool, StoreError>,
    ) -> Result<bool, StoreError> {
        let now_us = self.clock.now_us;
        if now_us < self.bookkeeping.pause_until_us || self.store.is_syncing() || !step(self)? {
            return Ok(false);
        }
        let sync_us = self.store.last_disk_sync_us().min(PACING_SYNC_US_MAX);
        self.bookkeeping.pause_until_us = now_us + BOOKKEEPING_TIME_PARTS * sync_us;
        Ok(true)
    }

    /// Records on disk how far the log is synced, if that is due: see `data::recovery`.
    fn reach_step(&mut self) -> Result<bool, StoreError> {
        let Some(since_us) = self.bookkeeping.unrecorded_since_us else { return Ok(false) };
        let is_due = self.is_log_idle() && self.store.has_unrecorded_reach()
            || since_us + self.syncs_us(RECORD_BUSY_SYNCS).max(RECORD_BUSY_US) <= self.clock.now_us;
        if !is_due || self.store.lacks_descriptors() {
            return Ok(false);
        }
        self.bookkeeping.unrecorded_since_us = None;
        self.store.record_step().map(|()| true)
    }

    /// Makes one sync that cannot wait, and returns whether there was one. The next segment comes
    /// last: heavy writers could need one in every turn, but the other work finishes while their
    /// save waits.
    fn urgent_step(&mut self) -> Result<bool, StoreError> {
        if self.store.has_urgent_record() {
            return self.store.record_step().map(|()| true);
        }
        // A repair ends only when the damaged files are gone.
        let must_trim = self.store.trim_is_urgent() || self.store.damage().is_some();
        let must_sync_incoming = self.snapshots.receiver.is_complete()
            || INCOMING_UNSYNCED_BYTES_MAX <= self.store.incoming_unsynced_len();
        Ok(must_trim && self.trim_step()?
            || self.snapshot_handler().finish_snapshot_step()?
            || must_sync_incoming && self.store.sync_incoming()?
            || self.store.segment_step()?)
    }

    /// Makes one sync in advance that would become urgent later, and returns whether there was one.
    fn deferrable_step(&mut self) -> Result<bool, StoreError> {
        if self.is_log_idle() && self.store.sync_snapshot_part()? || self.trim_step()? {
            return Ok(true);
        }
        if !self.store.needs_prepare()
            || !self.store.prepare_will_sync()
            || self.store.lacks_descriptors()
        {
            return Ok(false);
        }
        self.store.prepare_slice().map(|()| !self.store.no_space())
    }

    fn trim_step(&mut self) -> Result<bool, StoreError> {
        if !self.is_trim_due() || !self.store.trim_will_sync() {
            return Ok(false);
        }
        self.store.trim_slice().map(|()| true)
    }

    /// Returns whether to free part of an old file now. That delays every sync, so it happens once
    /// per tick unless many files are waiting.
    fn is_trim_due(&self) -> bool {
        self.store.needs_trim() && (self.ticked || self.store.trim_is_urgent())
    }

    /// Whether the last save is so long ago that no writer is likely to wait for the next sync.
    fn is_log_idle(&self) -> bool {
        let idle_us = u64::from(self.idle_ticks.unwrap_or(0)) * self.config.tick_us;
        self.syncs_us(IDLE_SYNCS).max(IDLE_US) <= idle_us
    }

    /// The time that this disk needs for `count` saves.
    fn syncs_us(&self, count: u64) -> u64 {
        count * self.store.last_sync_us().min(PACING_SYNC_US_MAX)
    }
}
