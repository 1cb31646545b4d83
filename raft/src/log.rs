//! The log as raft sees it: index, term, length and kind of every entry, and how much of it is on
//! disk.
//!
//! ```text
//!   base       retained    stable          saving             last
//!    | terms only |  on disk  |  in the save  |  not yet in one  |
//! ```
//! Truncation lowers all marks. So a finished save cannot mark entries as stable that were
//! overwritten while it ran: `saving` is below them, and the new entries belong to the next save.
//! Compaction raises the base, never beyond `stable`; a snapshot covers the dropped entries.
//! It also covers the *retained* ones, which stay on disk only for followers that are behind, and
//! take no memory here.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::hash::{Hash, Hasher};

use crate::entry::{EntryKind, EntryMeta};
use crate::terms::Terms;
use crate::types::{EntryId, Index, Term};

/// The index, term, kind and length of each entry in the Raft log, and how far the log is on disk.
/// The caller keeps the payloads.
#[derive(Clone, Debug)]
pub struct LogPositions {
    /// The entry just before the log's first one: the last that was compacted, or index 0 of term
    /// 0 if none was.
    base: EntryId,
    /// The last retained entry, or the base if there is none.
    retained: Index,
    terms: Terms,
    /// Length and kind of each entry after `retained`. A log may have a million, so their indexes
    /// and terms are not repeated here.
    payloads: VecDeque<PayloadMeta>,
    /// The last entry on disk.
    stable: Index,
    /// The last entry that the caller was asked to write to disk. That write may not have finished.
    saving: Index,
    /// The encoded length of the entries that the caller was not yet asked to write to disk, in
    /// bytes.
    unsaved_bytes: usize,
}

#[derive(Clone, Copy, Debug)]
struct PayloadMeta {
    payload_len: u32,
    kind: EntryKind,
}

impl LogPositions {
    /// Creates the log from entries that were read from disk, and so are all stable.
    pub(crate) fn recovered(base: EntryId, entries: Vec<EntryMeta>) -> LogPositions {
        let payloads = VecDeque::with_capacity(entries.len());
        let mut log = LogPositions {
            base,
            retained: base.index,
            terms: Terms::new(base),
            payloads,
            stable: base.index,
            saving: base.index,
            unsaved_bytes: 0,
        };
        for entry in entries {
            log.append(entry);
        }
        LogPositions { stable: log.last_index(), saving: log.last_index(), unsaved_bytes: 0, ..log }
    }

    /// Returns the entry just before the first one in the log: the last that was compacted, or
    /// index 0 of term 0 if none was.
    pub fn base(&self) -> EntryId {
        self.base
    }

    /// Returns the index of the first entry, which is one past the last if the log is empty.
    pub fn first_index(&self) -> Index {
        self.base.index.next()
    }

    /// Returns the last entry of which only the term is known, or the base if none is retained.
    pub fn retained_index(&self) -> Index {
        self.retained
    }

    /// Returns the index of the last entry.
    pub fn last_index(&self) -> Index {
        Index(self.retained.0 + self.payloads.len() as u64)
    }

    /// Returns the id of the last entry, or that of the last compacted entry if the log is empty.
    pub fn last(&self) -> EntryId {
        EntryId { index: self.last_index(), term: self.terms.last() }
    }

    /// Returns the last index on disk. This node may acknowledge entries up to it.
    pub fn stable_index(&self) -> Index {
        self.stable
    }

    /// Returns the first index that the caller was not yet asked to write to disk, or one past the
    /// last. The caller keeps the payloads from there on.
    pub fn first_unsaved(&self) -> Index {
        self.saving.next()
    }

    /// Returns the term of the entry at `index`, or `None` if `index` is before the last compacted
    /// entry or beyond the end of the log.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        (self.base.index..=self.last_index()).contains(&index).then(|| self.terms.at(index))
    }

    /// Returns the metadata of the entry at `index`, if the log has it and it is not retained.
    pub fn meta(&self, index: Index) -> Option<EntryMeta> {
        let &PayloadMeta { payload_len, kind } = self.payloads.get(self.offset(index)?)?;
        Some(EntryMeta { index, term: self.terms.at(index), payload_len, kind })
    }

    /// Returns the entries from `first` on, without those that are compacted or retained.
    pub fn from(&self, first: Index) -> impl Iterator<Item = EntryMeta> {
        (first.max(self.retained.next()).0..=self.last_index().0)
            .map(|index| self.meta(Index(index)).expect("it is in the log"))
    }

    /// Returns the last entry whose index is at most `index` and whose term is at most `term`. That
    /// may be the last compacted entry; `None` if it would be an earlier one. Terms never decrease
    /// along the log.
    pub(crate) fn last_at_or_before(&self, index: Index, term: Term) -> Option<EntryId> {
        if index < self.base.index || term < self.base.term {
            return None;
        }
        let index = index.min(self.terms.first_above(term).map_or(self.last_index(), Index::prev));
        Some(EntryId { index, term: self.terms.at(index) })
    }

    /// Whether an entry with this index and term is in the log, or is the last one that was
    /// compacted.
    pub fn holds(&self, entry: EntryId) -> bool {
        self.term_at(entry.index) == Some(entry.term)
    }

    /// Whether the log has entries that the caller was not yet asked to write to disk.
    pub(crate) fn has_unsaved(&self) -> bool {
        self.saving < self.last_index()
    }

    /// Returns the encoded length of the entries that the caller was not yet asked to write to
    /// disk.
    pub fn unsaved_bytes(&self) -> usize {
        self.unsaved_bytes
    }

    pub(crate) fn append(&mut self, meta: EntryMeta) {
        let last = self.last();
        assert_eq!(meta.index, last.index.next(), "appended {} after {last}", meta.id());
        assert!(last.term <= meta.term, "terms fall from {last} to {}", meta.id());
        self.unsaved_bytes += meta.encoded_len();
        self.terms.push(meta.index, meta.term);
        self.payloads.push_back(PayloadMeta { payload_len: meta.payload_len, kind: meta.kind });
    }

    /// Removes `from` and all later entries.
    pub(crate) fn truncate(&mut self, from: Index) {
        let Some(offset) = self.offset(from) else {
            panic!("cannot cut at {from}, the base is {}", self.base)
        };
        self.payloads.truncate(offset);
        self.terms.truncate(from);
        self.stable = self.stable.min(from.prev());
        self.saving = self.saving.min(from.prev());
        self.unsaved_bytes = self.from(self.saving.next()).map(|entry| entry.encoded_len()).sum();
    }

    /// Removes all entries up to `to` from the front of the log, and remembers the id of the last
    /// one as `base`.
    pub(crate) fn compact(&mut self, to: Index) {
        let Some(term) = self.term_at(to) else {
            panic!("cannot compact to {to}: the base is {}", self.base)
        };
        self.retain(to);
        self.terms.forget_below(to);
        self.base = EntryId { index: to, term };
    }

    /// Forgets all about the entries up to `to` but their terms. The amortised cost is proportional
    /// to what it forgets.
    pub(crate) fn retain(&mut self, to: Index) {
        assert!(to <= self.stable, "cannot compact to {to}: only {} is on disk", self.stable);
        let Some(count) = self.offset(to).map(|offset| offset + 1) else { return };
        self.payloads.drain(..count);
        // A ring would in time use all of its spare memory. But shrinking moves the rest, so it
        // must be rare.
        if count > self.payloads.len() / 4 {
            self.payloads.shrink_to_fit();
        }
        self.retained = to;
    }

    /// Returns the entries that must be written to disk next, and marks them as being written.
    pub(crate) fn start_save(&mut self) -> Vec<EntryMeta> {
        let entries = self.from(self.saving.next()).collect();
        self.saving = self.last_index();
        self.unsaved_bytes = 0;
        entries
    }

    /// Records that the entries returned by `start_save` are now on disk.
    pub(crate) fn finish_save(&mut self) {
        self.stable = self.saving;
    }

    /// Hashes the log's content, but not its layout in memory, for
    /// [`Raft::hash_without_clocks`](crate::Raft::hash_without_clocks).
    pub(crate) fn hash_content(&self, hasher: &mut impl Hasher) {
        let LogPositions { base, retained, terms: _, payloads, stable, saving, unsaved_bytes: _ } =
            self;
        (base, retained, payloads.len(), stable, saving).hash(hasher);
        for entry in self.from(self.first_index()) {
            entry.hash(hasher);
        }
    }

    fn offset(&self, index: Index) -> Option<usize> {
        index.0.checked_sub(self.retained.0 + 1).and_then(|offset| usize::try_from(offset).ok())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta(index: u64, term: u64) -> EntryMeta {
        EntryMeta {
            index: Index(index),
            term: Term(term),
            payload_len: 6,
            kind: EntryKind::Command,
        }
    }

    fn log((base_index, base_term): (u64, u64), terms: &[u64]) -> LogPositions {
        let base = EntryId { index: Index(base_index), term: Term(base_term) };
        LogPositions::recovered(
            base,
            (base.index.0 + 1..).zip(terms).map(|(index, term)| meta(index, *term)).collect(),
        )
    }

    #[test]
    fn terms_are_known_from_the_last_compacted_entry_to_the_end_of_the_log() {
        let log = log((3, 1), &[1, 2]);
        assert_eq!(
            (2..=6).map(|i| log.term_at(Index(i)).map(|t| t.0)).collect::<Vec<_>>(),
            [None, Some(1), Some(1), Some(2), None]
        );
        assert_eq!(
            (log.first_index(), log.last_index(), log.stable_index()),
            (Index(4), Index(5), Index(5))
        );
    }

    #[test]
    fn a_save_that_finishes_after_a_truncation_covers_only_the_remaining_entries() {
        let mut log = log((0, 0), &[1]);
        log.append(meta(2, 1));
        log.append(meta(3, 1));
        assert_eq!(log.start_save(), [meta(2, 1), meta(3, 1)]);
        log.truncate(Index(3));
        log.append(meta(3, 2));
        log.append(meta(4, 2));
        log.finish_save();
        assert_eq!(log.stable_index(), Index(2), "entry 3 of term 2 is not on disk yet");
        assert_eq!(log.start_save(), [meta(3, 2), meta(4, 2)]);
        log.finish_save();
        assert_eq!(log.stable_index(), Index(4));
    }

    #[test]
    fn the_count_of_unsaved_bytes_stays_right_after_appends_saves_and_truncations() {
        let mut log = log((0, 0), &[1]);
        log.append(meta(2, 1));
        log.append(meta(3, 1));
        assert_eq!(log.unsaved_bytes(), 60);
        log.truncate(Index(3));
        assert_eq!(log.unsaved_bytes(), 30);
        log.start_save();
        assert_eq!((log.unsaved_bytes(), log.has_unsaved()), (0, false));
        log.append(meta(3, 2));
        log.truncate(Index(1));
        assert_eq!(
            (log.unsaved_bytes(), log.has_unsaved(), log.last_index()),
            (0, false, Index(0))
        );
    }

    #[test]
    fn a_log_conflict_hint_is_the_last_entry_not_above_the_given_index_and_term() {
        let log = log((0, 0), &[1, 1, 2, 4, 4]);
        let hint = |index, term| log.last_at_or_before(Index(index), Term(term)).unwrap().index.0;
        assert_eq!(
            [hint(5, 4), hint(5, 3), hint(5, 1), hint(9, 9), hint(1, 9), hint(5, 0), hint(0, 9)],
            [5, 3, 2, 5, 1, 0, 0]
        );
    }

    #[test]
    fn a_log_conflict_hint_never_precedes_the_last_compacted_entry() {
        let log = log((3, 2), &[2, 4]);
        let hint = |index, term| {
            log.last_at_or_before(Index(index), Term(term)).map(|entry| entry.index.0)
        };
        assert_eq!(
            [hint(9, 9), hint(4, 9), hint(3, 9), hint(5, 2), hint(2, 9), hint(9, 1)],
            [Some(5), Some(4), Some(3), Some(4), None, None]
        );
    }

    #[test]
    fn a_compacted_log_keeps_only_eight_bytes_of_memory_per_remaining_entry() {
        let mut log = log((0, 0), &[1; 1000]);
        log.compact(Index(900));
        assert!(log.payloads.capacity() * size_of_val(&log.payloads[0]) <= 100 * 8);
    }

    #[test]
    fn retained_entries_keep_their_terms_and_take_no_memory() {
        let mut log = log((0, 0), &[[1; 500], [2; 500]].concat());
        log.retain(Index(900));
        log.compact(Index(100));
        assert!(log.payloads.capacity() <= 100);
        assert_eq!((log.first_index(), log.last_index()), (Index(101), Index(1000)));
        assert_eq!(log.last_at_or_before(Index(800), Term(1)), Some(meta(500, 1).id()));
        assert_eq!([900, 901].map(|index| log.meta(Index(index))), [None, Some(meta(901, 2))]);
    }

    #[test]
    fn a_compacted_log_equals_a_new_log_with_only_the_remaining_entries() {
        // Compares with a log that was created with the later base, for every base and in steps of
        // different size.
        let terms: Vec<u64> = (0..40).map(|at| 1 + at / 7).collect();
        for step in [1, 2, 3, 7, 19, 40] {
            let mut log = log((0, 0), &terms);
            for to in (step..=40).step_by(step) {
                log.compact(Index(to as u64));
                let mut fresh = self::log((to as u64, terms[to - 1]), &terms[to..]);
                for log in [&mut log, &mut fresh] {
                    log.append(meta(41, 9));
                }
                assert_eq!(
                    (log.base(), log.last(), log.stable_index()),
                    (fresh.base(), fresh.last(), fresh.stable_index())
                );
                assert!(log.from(Index(0)).eq(fresh.from(Index(0))), "compacted to {to} by {step}");
                assert!(
                    (0..=42).map(Index).all(|index| log.term_at(index) == fresh.term_at(index)),
                    "compacted to {to} by {step}"
                );
                assert_eq!(log.unsaved_bytes(), 30);
                log.truncate(Index(41));
            }
        }
    }
}
