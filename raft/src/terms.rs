//! The term of each entry. Terms seldom change, so this keeps one entry for each run of the same
//! term.

use alloc::collections::VecDeque;

use crate::types::{EntryId, Index, Term};

/// The term of each log entry, from the last compacted one on. Consecutive entries of one term are
/// stored as a single run.
#[derive(Clone, Debug)]
pub struct Terms {
    /// The first entry of each run of consecutive log entries with the same term. The first run may
    /// begin among the compacted entries. Never empty.
    runs: VecDeque<EntryId>,
}

impl Terms {
    /// Creates the terms of an empty log that begins after `base`.
    pub fn new(base: EntryId) -> Terms {
        Terms { runs: VecDeque::from([base]) }
    }

    /// Records the term of a new last entry.
    pub fn push(&mut self, index: Index, term: Term) {
        if self.last() != term {
            self.runs.push_back(EntryId { index, term });
        }
    }

    /// Returns the term of the last entry, or of the last compacted one if the log is empty.
    pub fn last(&self) -> Term {
        self.runs.back().map_or(Term(0), |run| run.term)
    }

    /// Returns the term of the entry at `index`, which must be in the log or be the last compacted
    /// one.
    pub fn at(&self, index: Index) -> Term {
        if let Some(last) = self.runs.back().filter(|last| last.index <= index) {
            return last.term; // almost always
        }
        let run = self.runs.partition_point(|run| run.index <= index).checked_sub(1);
        run.and_then(|run| self.runs.get(run)).map_or(Term(0), |run| run.term)
    }

    /// Returns the index of the first entry with a term above `term`. `term` must be at least that
    /// of the last compacted entry.
    pub(crate) fn first_above(&self, term: Term) -> Option<Index> {
        self.runs.get(self.runs.partition_point(|run| run.term <= term)).map(|run| run.index)
    }

    /// Forgets the terms of the entries from index `first` on. `first` must be after the last
    /// compacted entry.
    pub fn truncate(&mut self, first: Index) {
        let kept = self.runs.partition_point(|run| run.index < first);
        self.runs.truncate(kept);
    }

    /// Forgets the terms of the entries before `base`.
    pub fn forget_below(&mut self, base: Index) {
        let run = self.runs.partition_point(|run| run.index <= base);
        self.runs.drain(..run.saturating_sub(1));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_are_correct_while_the_log_grows_and_shrinks_at_both_ends() {
        let mut terms = Terms::new(EntryId { index: Index(4), term: Term(2) });
        let mut model = std::collections::BTreeMap::from([(4, 2)]);
        let push =
            |terms: &mut Terms, model: &mut std::collections::BTreeMap<u64, u64>, index, term| {
                terms.push(Index(index), Term(term));
                model.insert(index, term);
            };
        let check = |terms: &Terms, model: &std::collections::BTreeMap<u64, u64>| {
            for (index, term) in model {
                assert_eq!(terms.at(Index(*index)), Term(*term), "{index} in {terms:?}");
            }
            assert_eq!(Some(terms.last().0), model.values().last().copied());
        };
        for (index, term) in (5..).zip([2, 2, 3, 3, 3, 7, 8, 8]) {
            push(&mut terms, &mut model, index, term);
            check(&terms, &model);
        }
        terms.truncate(Index(9));
        model.split_off(&9);
        check(&terms, &model);
        push(&mut terms, &mut model, 9, 9);
        for base in 5..=9 {
            terms.forget_below(Index(base));
            model = model.split_off(&base);
            check(&terms, &model);
        }
        assert_eq!(terms.runs.len(), 1);
    }
}
