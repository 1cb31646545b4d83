//! Removes any number of keys or changes at one position. The work is done in slices, between which
//! the node serves its peers. The size of the slices does not change the result.

use raft::Index;
use wire::client::WriteError;
use wire::limits::ENDED_PER_ENTRY_MAX;
use wire::{ChangeKind, HistoryOp, HistoryStatus, LeaseId, WriteOutcome, Written};

use super::Keyspace;
use crate::state::history::Gone;
use crate::state::history::change::Moment;
use crate::state::leases::Ended;
use crate::state::map::key::{Key, KeyRange};
use crate::work::CHANGE_WORK;

/// Keys or changes that are looked up at once.
const BATCH_COUNT_MAX: usize = 256;

/// What the present entry has still to remove.
#[derive(Debug)]
pub(super) enum Removal {
    EndedLeases { steps_left: usize, begun: Option<LeaseId> },
    Keys { from: Key, to: Option<Key>, has_begun: bool },
    KeysOf(LeaseId),
    ChangesUpTo(Index),
    ChangesAbove { bytes: u64 },
}

impl Keyspace {
    /// Begins an entry. Deletes keys whose lease has ended at this time, then its claims of locks
    /// and the lease. The next entries delete the leases above the limit.
    pub(crate) fn end_leases(&mut self, index: Index, time_ms: u64) {
        (self.now, self.deleted) = (Moment { position: index, time_ms }, 0);
        if self.leases.next_end_ms().is_some_and(|end_ms| end_ms < time_ms) {
            self.removals
                .push_back(Removal::EndedLeases { steps_left: ENDED_PER_ENTRY_MAX, begun: None });
            self.remove_some();
        }
    }

    /// Removes one key, claim or lease that has ended. Returns false if there is none.
    fn remove_ended(&mut self, begun: &mut Option<LeaseId>) -> bool {
        match self.leases.next_ended(self.now.time_ms) {
            None => return false,
            Some(Ended::Key(lease, key)) => {
                if begun.replace(lease) != Some(lease) && self.history.has_level() {
                    self.skip_history_if_lease_is_large(lease);
                }
                self.remove(&key, ChangeKind::Expire);
            }
            Some(Ended::Lease(lease)) => {
                self.work.add(CHANGE_WORK);
                match self.locks.first_of(lease) {
                    Some(claim) => drop(self.release(&claim)),
                    None => self.leases.remove(lease),
                }
            }
        }
        true
    }

    /// From level 5 on, all keys of a lease end at one position.
    pub(super) fn finish_lease(&mut self, lease: LeaseId) {
        if self.history.has_level() {
            self.removals.push_back(Removal::KeysOf(lease));
        }
    }

    /// Leaves these keys to `remove_some`.
    pub(super) fn delete_later(&mut self, range: KeyRange<'_>) {
        let (from, to) = (range.from.into(), range.to.map(Key::from));
        self.removals.push_back(Removal::Keys { from, to, has_begun: false });
    }

    /// Returns the outcome, and the number for `Written::version`.
    pub(super) fn change_history(&mut self, op: HistoryOp) -> (WriteOutcome, u64) {
        let failed = |error| WriteOutcome::WriteFailed { write: 0, error };
        match op {
            HistoryOp::Compact { position, .. } if self.now.position.0 <= position => {
                return (failed(WriteError::NoSuchPosition), 0);
            }
            HistoryOp::Compact { position, keep_changes } => {
                let last = Index(position.saturating_sub(keep_changes.into()));
                if let Err(Gone(oldest)) = self.history.compact(Index(position), last) {
                    return (failed(WriteError::PositionGone), oldest.0);
                }
                self.earlier = None;
                self.removals.push_back(Removal::ChangesUpTo(last));
            }
            HistoryOp::SetBudget { bytes } => {
                if bytes > 0 && !self.history.is_replicated() {
                    self.replicate_history();
                }
                self.history.set_budget(bytes);
                self.trim_history(self.history.budget());
            }
        }
        (WriteOutcome::Done, 0)
    }

    pub(crate) fn trim_history(&mut self, bytes: u64) {
        self.removals.push_back(Removal::ChangesAbove { bytes });
    }

    /// Removes keys or changes until the allowance is spent, but at least one. Returns whether the
    /// entry has nothing left to remove.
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

    /// Returns whether the removal is complete.
    fn advance_removal(&mut self, removal: &mut Removal) -> bool {
        let count = self.batch_count();
        match removal {
            Removal::EndedLeases { steps_left: 0, begun } => {
                begun.is_none_or(|lease| !self.history.has_level() || self.expire_some(lease))
            }
            Removal::EndedLeases { steps_left, begun } => {
                *steps_left -= 1;
                !self.remove_ended(begun)
            }
            Removal::Keys { from, to, has_begun } => {
                self.delete_some(KeyRange { from, to: to.as_deref() }, has_begun)
            }
            Removal::KeysOf(lease) => self.expire_some(*lease),
            Removal::ChangesUpTo(last) => {
                self.work.add(count * CHANGE_WORK);
                self.history.drop_up_to(*last, count)
            }
            Removal::ChangesAbove { bytes } => {
                self.work.add(count * CHANGE_WORK);
                self.history.trim(*bytes, count)
            }
        }
    }

    /// Adds the numbers to the result of `apply` that are known only after the last slice.
    pub(crate) fn finished(&self, written: Written) -> Written {
        match written.outcome {
            WriteOutcome::DeletedMany(_) => {
                Written { outcome: WriteOutcome::DeletedMany(self.deleted), ..written }
            }
            WriteOutcome::Decided { branches, .. } => {
                let deleted = u32::try_from(self.deleted).unwrap_or(u32::MAX);
                Written {
                    outcome: WriteOutcome::Decided { branches, deleted },
                    version: self.history.revision().0,
                    ..written
                }
            }
            _ => written,
        }
    }

    /// Deletes a batch of keys. Returns whether none are left.
    pub(super) fn delete_some(&mut self, range: KeyRange<'_>, has_begun: &mut bool) -> bool {
        if !std::mem::replace(has_begun, true) {
            self.skip_history_if_large(range);
        }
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
        (self.work.left() / CHANGE_WORK).clamp(1, BATCH_COUNT_MAX)
    }

    /// Long values may spend the allowance before the end of the batch.
    fn remove_batch(&mut self, keys: Vec<Key>, kind: ChangeKind) {
        for key in keys {
            self.remove(&key, kind);
            if self.work.is_spent() {
                return;
            }
        }
    }

    /// A delete that does not fit into the history would push out all other changes for nothing.
    fn skip_history_if_large(&mut self, range: KeyRange<'_>) {
        if self.is_large(self.map.ascending(range))
            && let Some(((first, _), (last, _))) =
                self.map.ascending(range).zip(self.map.descending(range)).next()
        {
            self.history.skip(first, last, self.now);
        }
    }

    fn skip_history_if_lease_is_large(&mut self, lease: LeaseId) {
        let keys = || self.leases.keys_from(lease, b"");
        if self.is_large(keys().filter_map(|key| Some((key, self.map.get(key)?))))
            && let Some((first, last)) = keys().next().zip(keys().last())
        {
            self.history.skip(first, last, self.now);
        }
    }

    fn is_large<'a>(
        &self,
        mut keys: impl Iterator<Item = (&'a [u8], super::Slot<&'a [u8]>)>,
    ) -> bool {
        keys.try_fold(self.history.spared_bytes(), |left, (key, slot)| {
            left.checked_sub(HistoryStatus::change_bytes(key, slot.value))
        })
        .is_none()
    }
}
