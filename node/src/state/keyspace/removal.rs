//! Removes any number of keys or changes at one position. The work is done in slices, between which
//! the node serves its peers. The size of the slices does not change the result.

use raft::Index;
use wire::limits::ENDED_PER_ENTRY_MAX;
use wire::{ChangeKind, HistoryOp, LeaseId, WriteError, WriteOutcome, Written};

use super::Keyspace;
use crate::state::history::change::Moment;
use crate::state::leases::Expired;
use crate::state::map::key::{Key, KeyRange};
use crate::work::{CHANGE_WORK, DELETE_WORK};

/// The maximum number of keys that are collected for deletion at once.
const BATCH_COUNT_MAX: usize = 256;

/// The divisor of `Bounds::old_history_bytes` that gives the most work (in units of about one
/// copied byte) that one log entry may spend on dropping changes from the key history.
const TRIM_PARTS: u64 = 16;

/// A deletion that the current entry has yet to finish.
#[derive(Debug)]
pub(super) enum Removal {
    ExpiredLeases { steps_left: usize, begun: Option<LeaseId> },
    Keys { from: Key, to: Option<Key> },
    KeysOf(LeaseId),
    Changes { work_left: u64 },
}

impl Keyspace {
    /// Starts applying the entry at `index` without removing expired leases.
    pub(crate) fn begin_without_expiry(&mut self, index: Index, time_ms: u64) {
        self.now = Moment { position: index, time_ms };
        self.deleted = 0;
    }

    /// Begins an entry by removing the leases that have expired by `time_ms`, each after its keys
    /// and lock claims. Leases beyond `ENDED_PER_ENTRY_MAX` are left to the next entries.
    pub(crate) fn expire_leases(&mut self, index: Index, time_ms: u64) {
        self.begin_without_expiry(index, time_ms);
        if self.leases.has_expired(time_ms) {
            self.removals
                .push_back(Removal::ExpiredLeases { steps_left: ENDED_PER_ENTRY_MAX, begun: None });
            self.remove_some();
        }
    }

    /// Takes one step in removing an expired lease: removes one of its keys, locks or cached
    /// prefixes, or else the lease itself. `begun` tracks the lease whose key this entry removed
    /// last.
    ///
    /// Returns false if no lease has expired, or if the next lease has more keys than `steps_left`
    /// and must wait for a later entry.
    fn remove_expired(&mut self, begun: &mut Option<LeaseId>, steps_left: usize) -> bool {
        match self.leases.next_expired(self.now.time_ms) {
            None => return false,
            Some(Expired::Key(lease, key)) => {
                let is_another = begun.is_some_and(|begun| begun != lease);
                if self.separates_expiries
                    && is_another
                    && self.leases.key_count(lease) > steps_left as u64
                {
                    return false;
                }
                *begun = Some(lease);
                self.remove(&key, ChangeKind::Expire);
            }
            Some(Expired::Lease(lease)) => {
                self.work.add(CHANGE_WORK);
                match self.locks.first_of(lease) {
                    Some(claim) => drop(self.release(&claim)),
                    None => self.leases.remove(lease),
                }
            }
        }
        true
    }

    /// Queues the deletion of a lease's remaining keys, so that all are deleted at one position.
    pub(super) fn finish_lease(&mut self, lease: LeaseId) {
        self.removals.push_back(Removal::KeysOf(lease));
    }

    /// Queues the deletion of a range of keys, which `remove_some` carries out.
    pub(super) fn delete_later(&mut self, range: KeyRange<'_>) {
        let from = range.from.into();
        let to = range.to.map(Key::from);
        self.removals.push_back(Removal::Keys { from, to });
    }

    pub(super) fn change_history(&mut self, op: HistoryOp) -> WriteOutcome {
        match op {
            HistoryOp::Compact { position, .. } if self.now.position.0 <= position => {
                return WriteError::NoSuchPosition.into();
            }
            HistoryOp::Compact { position, keep_changes } => {
                self.planned_reads.clear();
                let last = Index(position.saturating_sub(keep_changes.into()));
                let oldest = self.history.compacted();
                if Index(position) <= oldest {
                    return WriteError::PositionGone { oldest }.into();
                } else if self.compacts_to_last_change {
                    self.history.compact_to_last_change(Index(position), last);
                } else {
                    self.history.compact(Index(position), last);
                }
            }
            HistoryOp::SetBudget { bytes } => self.history.set_budget(bytes, self.now.position),
            HistoryOp::SetAge { age_ms } => self.history.set_age(age_ms),
        }
        self.trim_history();
        WriteOutcome::Done
    }

    /// Queues the removal of a few thousand changes that no longer fit in the history. The leader
    /// logs further entries for the rest, so that no request waits for millions.
    pub(crate) fn trim_history(&mut self) {
        let work_left = self.history.bounds.old_history_bytes / TRIM_PARTS;
        self.removals.push_back(Removal::Changes { work_left });
    }

    /// Continues the deletions of keys or old changes that the current log entry has queued, until
    /// this turn of the event loop reaches its work limit, but by at least one step. Returns
    /// whether the entry has nothing left to remove.
    pub(crate) fn remove_some(&mut self) -> bool {
        while let Some(mut removal) = self.removals.pop_front() {
            if !self.advance_removal(&mut removal) {
                self.removals.push_front(removal);
            }
            if self.work.is_spent() {
                break;
            }
        }
        self.removals.is_empty()
    }

    /// Does the next part of a removal, and returns whether the removal is complete.
    fn advance_removal(&mut self, removal: &mut Removal) -> bool {
        match removal {
            // The entry has reached its limit, but all keys of a lease go at one position.
            Removal::ExpiredLeases { steps_left: 0, begun } => {
                begun.is_none_or(|lease| self.expire_some(lease))
            }
            Removal::ExpiredLeases { steps_left, begun } => {
                let has_removed = self.remove_expired(begun, *steps_left);
                *steps_left -= 1;
                !has_removed
            }
            Removal::Keys { from, to } => self.delete_some(KeyRange { from, to: to.as_deref() }),
            Removal::KeysOf(lease) => self.expire_some(*lease),
            Removal::Changes { work_left } => {
                let Some(work) = self.history.trim(self.now.time_ms) else { return true };
                self.work.add(work);
                *work_left = work_left.saturating_sub(work as u64);
                *work_left == 0
            }
        }
    }

    /// Completes the result of a write with the log position of the last change and the number of
    /// deleted keys, which are known only once its entry is fully applied.
    pub(crate) fn finished(&self, mut written: Written) -> Written {
        match &mut written.outcome {
            WriteOutcome::Decided { deleted, revision, .. } => {
                *deleted = u32::try_from(self.deleted).unwrap_or(u32::MAX);
                *revision = self.history.revision();
            }
            WriteOutcome::CheckFailed { revision, .. } => *revision = self.history.revision(),
            _ => {}
        }
        written
    }

    /// Deletes a batch of keys. Returns whether none are left.
    pub(super) fn delete_some(&mut self, range: KeyRange<'_>) -> bool {
        let keys = self.map.ascending(range).take(self.batch_count()).map(|(key, _)| key.into());
        self.remove_batch(keys.collect(), ChangeKind::Delete);
        self.map.ascending(range).next().is_none()
    }

    /// Deletes a batch of the keys of a lease. Returns whether none are left.
    fn expire_some(&mut self, lease: LeaseId) -> bool {
        let keys = self.leases.keys_from(lease, b"").take(self.batch_count()).map(Key::from);
        self.remove_batch(keys.collect(), ChangeKind::Expire);
        self.leases.keys_from(lease, b"").next().is_none()
    }

    fn batch_count(&self) -> usize {
        (self.work.left() / DELETE_WORK).clamp(1, BATCH_COUNT_MAX)
    }

    /// Removes the keys, but stops early once the turn's allowance of work is spent, as long values
    /// can cause.
    fn remove_batch(&mut self, keys: Vec<Key>, kind: ChangeKind) {
        for key in keys {
            self.remove(&key, kind);
            if self.work.is_spent() {
                return;
            }
        }
    }
}
