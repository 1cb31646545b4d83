//! Keeps the term, the vote and the synced end of the log up to date in the file `promised`. Part
//! of [`Store`].

use raft::{EntryId, Index};

use crate::directory::promised::{Integrity, PROMISED, Promised, Roster};
use crate::error::StoreError;
use crate::log::batch;
use crate::snapshot::files::store_error;
use crate::store::Store;

/// Tracks which changes of the `Promised` record in memory have reached the two files that store
/// it, `promised` and `promised.copy`. All numbers are values of its `sequence`.
#[derive(Debug)]
pub(super) struct Recorded {
    /// The `Promised::sequence` that is stored in each of the files `promised` and `promised.copy`.
    files: [u64; 2],
    /// The first `Promised::sequence` at which the record names the log's current segment.
    pub(super) segment: u64,
    /// The `Promised::sequence` of the last change that must reach both files without delay.
    urgent: u64,
    /// The first `Promised::sequence` at which the record has the term and vote of the last batch.
    vote: u64,
}

impl Recorded {
    /// Returns a tracker for which both copies on disk already hold the record `promised`.
    pub(super) fn up_to_date(promised: &Promised) -> Recorded {
        Recorded { files: [promised.sequence; 2], segment: 0, urgent: 0, vote: 0 }
    }

    /// Returns the sequence number of the last change that has reached both `promised` and
    /// `promised.copy`.
    pub(super) fn in_both(&self) -> u64 {
        self.files[0].min(self.files[1])
    }
}

impl Store {
    pub fn promised(&self) -> &Promised {
        &self.promised
    }

    /// Replaces the saved facts about the cluster's members, so far only in memory. Call
    /// `record_step` until `has_urgent_record` returns false.
    pub fn set_roster(&mut self, roster: Roster) {
        self.recorded.urgent = self.change_record(|promised| promised.roster = roster);
    }

    /// Notes that the log is both applied and saved up to `index`. The next record in `promised`
    /// says that it is committed, which costs no sync of its own.
    pub fn set_applied(&mut self, index: Index) {
        self.applied_index = index;
    }

    /// Replaces the saved doubts about the log, so far only in memory. Call `record_step` until
    /// `has_urgent_record` returns false.
    pub fn set_integrity(&mut self, integrity: Integrity) {
        self.recorded.urgent = self.change_record(|promised| promised.integrity = integrity);
    }

    /// Returns whether a change by `set_roster` or `set_integrity` is not in both files yet.
    pub fn has_urgent_record(&self) -> bool {
        self.recorded.in_both() < self.recorded.urgent
    }

    /// Returns whether the log has batches beyond the synced end that the metadata file `promised`
    /// records. Until `record_step` is called, the loss of all later batches looks like a torn
    /// write.
    pub fn has_unrecorded_reach(&self) -> bool {
        self.promised.offset < self.reach()
    }

    /// Returns whether one of the two copies of the metadata file `promised` is older than the
    /// record in memory.
    pub fn has_lagging_copy(&self) -> bool {
        self.recorded.in_both() < self.promised.sequence
    }

    /// Starts to bring one of the two copies of the metadata file `promised` up to date. That is
    /// the older file, so that a torn write loses nothing.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if the write or sync fails, and [`StoreError::Poisoned`] after an earlier
    /// failure.
    pub fn record_step(&mut self) -> Result<(), StoreError> {
        self.step(Store::start_record)
    }

    pub(super) fn start_record(&mut self) -> Result<(), StoreError> {
        if self.has_unrecorded_reach() {
            self.change_record(|_| {});
        }
        let files = &mut self.recorded.files;
        let older = usize::from(files[1] < files[0]);
        files[older] = self.promised.sequence;
        self.promised
            .start_copy(&mut *self.disk, &self.identity, PROMISED[older])
            .map_err(store_error(PROMISED[older], "write"))?;
        self.expect_sync(PROMISED[older], "write");
        Ok(())
    }

    /// Records how far the log is synced, with the current term and vote, in both copies of the
    /// metadata file `promised`, and waits for that.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a write or sync fails, and [`StoreError::Poisoned`] after an earlier
    /// failure.
    pub fn record_reach(&mut self) -> Result<(), StoreError> {
        self.record(|_| {})
    }

    /// Prepares a clean stop: appends an empty batch that proves the previous one synced, and
    /// records in the metadata file `promised` that the log ends here.
    ///
    /// # Errors
    ///
    /// [`StoreError::Io`] if a write or sync fails, and [`StoreError::Poisoned`] after an earlier
    /// failure.
    pub fn close(&mut self) -> Result<(), StoreError> {
        self.wait()?;
        if self.needs_seal() {
            self.seal()?;
        }
        self.record(|promised| promised.is_closed = true)
    }

    /// Whether the record lacks the term or vote of the last batch, or has the mark of a clean
    /// stop.
    pub(super) fn is_vote_outdated(&self) -> bool {
        self.promised.hard_state != self.hard_state || self.promised.is_closed
    }

    /// Makes the save of the last batch wait until both copies of the metadata file `promised` have
    /// its term and vote.
    pub(super) fn note_vote(&mut self) {
        if self.is_vote_outdated() {
            self.recorded.vote = self.change_record(|_| {});
        }
    }

    pub(super) fn has_unrecorded_vote(&self) -> bool {
        self.recorded.in_both() < self.recorded.vote
    }

    /// Applies `change` to the `Promised` record, and waits until the result is in the files
    /// `promised` and `promised.copy`.
    pub(super) fn record(&mut self, change: impl FnOnce(&mut Promised)) -> Result<(), StoreError> {
        self.wait()?;
        self.change_record(change);
        PROMISED.iter().try_for_each(|_| self.record_step())?;
        self.wait()
    }

    /// Changes the `Promised` record in memory, and updates it with how far the log reaches. The
    /// last batch may still be in flight, but it is synced before a file can get the record.
    /// Returns the new sequence number.
    pub(super) fn change_record(&mut self, change: impl FnOnce(&mut Promised)) -> u64 {
        let last = self.written_last_id();
        let reach = self.reach();
        let promised = &mut self.promised;
        promised.hard_state = self.hard_state;
        promised.last = last;
        promised.commit_index = promised.commit_index.max(self.applied_index).min(last.index);
        promised.offset = promised.offset.max(reach);
        promised.floor.take_if(|floor| floor.rank() <= last.rank());
        promised.is_closed = false;
        change(promised);
        promised.sequence += 1;
        promised.sequence
    }

    /// Returns the byte offset after the last batch in the current segment, not counting a final
    /// seal (an empty batch that proves the previous one synced).
    fn reach(&self) -> u64 {
        if self.sealed { self.used.saturating_sub(batch::padded_len(0)) } else { self.used }
    }

    fn written_last_id(&self) -> EntryId {
        EntryId { index: self.written_last(), term: self.terms.last() }
    }
}
