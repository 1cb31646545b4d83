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

/// What the present entry has still to remove.
#[derive(Debug)]
pub(super) enum Removal {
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
        let mut begun = None;
        for _ in 0..ENDED_PER_ENTRY_MAX {
            match self.leases.next_ended(time_ms) {
                None => return,
                Some(Ended::Key(lease, key)) => {
                    if begun.replace(lease) != Some(lease) && self.history.has_level() {
                        self.skip_history_if_lease_is_large(lease);
                    }
                    self.remove(&key, ChangeKind::Expire);
                }
                Some(Ended::Lease(lease)) => match self.locks.first_of(lease) {
                    Some(claim) => drop(self.release(&claim)),
                    None => self.leases.remove(lease),
                },
            }
        }
        begun.into_iter().for_each(|lease| self.finish_lease(lease));
    }

    /// From level 5 on, all keys of a lease end at one position.
    pub(super) fn finish_lease(&mut self, lease: LeaseId) {
        if self.history.has_level() {
            self.removals.push_back(Removal::KeysOf(lease));
        }
    }

    /// Deletes the keys now if there are fewer than `at_once`, which it counts down. Otherwise
    /// `remove_some` does it.
    pub(super) fn delete_range(&mut self, range: KeyRange<'_>, at_once: &mut usize) {
        *at_once -= self.map.ascending(range).take(*at_once).count();
        if *at_once > 0 {
            self.skip_history_if_large(range);
            self.delete_some(range, usize::MAX);
        } else {
            self.removals.push_back(Removal::Keys {
                from: range.from.into(),
                to: range.to.map(Key::from),
                has_begun: false,
            });
        }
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

    /// Removes about `count_max` keys or changes. Returns whether the entry has nothing left to
    /// remove.
    pub(crate) fn remove_some(&mut self, mut count_max: usize) -> bool {
        while let Some(mut removal) = self.removals.pop_front() {
            let is_done = match &mut removal {
                Removal::Keys { from, to, has_begun } => {
                    let range = KeyRange { from, to: to.as_deref() };
                    if !std::mem::replace(has_begun, true) {
                        self.skip_history_if_large(range);
                    }
                    count_max -= self.delete_some(range, count_max);
                    count_max > 0
                }
                Removal::KeysOf(lease) => {
                    let keys: Vec<Key> =
                        self.leases.keys_from(*lease, b"").take(count_max).map(Key::from).collect();
                    count_max -=
                        keys.iter().filter(|key| self.remove(key, ChangeKind::Expire)).count();
                    count_max > 0
                }
                Removal::ChangesUpTo(last) => self.history.drop_up_to(*last, count_max),
                Removal::ChangesAbove { bytes } => self.history.trim(*bytes, count_max),
            };
            if !is_done {
                self.removals.push_front(removal);
                return false;
            }
        }
        true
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

    /// Returns how many keys it has deleted.
    fn delete_some(&mut self, range: KeyRange<'_>, count_max: usize) -> usize {
        let keys: Vec<Key> =
            self.map.ascending(range).take(count_max).map(|(key, _)| key.into()).collect();
        keys.iter().filter(|key| self.remove(key, ChangeKind::Delete)).count()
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
