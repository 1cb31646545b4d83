//! Compares the logs of all nodes. Index and term identify one entry and all entries before it (log
//! matching), and every later leader holds all committed entries (leader completeness).

use std::collections::BTreeMap;

use raft::{EntryId, Index, NodeId, Raft, Term};

use crate::machine::disk::{WatchedDisk, Written};
use crate::report::failure::must;

/// All entries that were ever written to a disk, and which of them are committed.
#[derive(Default)]
pub(super) struct Logs {
    /// For each index, the first entry that any node wrote there.
    entries: Vec<Option<(Term, Entry)>>,
    /// The entries of other terms that were written at an index of `entries`.
    rivals: BTreeMap<EntryId, Entry>,
    /// The committed entries, by index.
    committed: Vec<Commit>,
    /// The last entry in the log of every leader at its election.
    elected: BTreeMap<Term, (NodeId, EntryId)>,
    written: Vec<Written>,
}

/// A committed entry at a known index.
#[derive(Clone, Copy, Default)]
struct Commit {
    term: Term,
    /// The earliest term in which a node is known to have regarded the entry as committed.
    known_in: Term,
}

/// The fingerprint of a log entry, by which the logs of nodes are compared.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct Entry {
    digest: u64,
    /// The term of the entry before: if it matches, all earlier entries match too.
    prev_term: Term,
}

impl Logs {
    /// Returns the model for a recovered cluster: the log that ends with `last`, all of it
    /// committed.
    pub(super) fn up_to(&self, last: EntryId) -> Logs {
        let mut entries = vec![None; position(last.index) + 1];
        let mut committed = vec![Commit::default(); position(last.index) + 1];
        let mut at = last;
        while Index(0) < at.index {
            committed[position(at.index)] = Commit { term: at.term, known_in: last.term };
            let known = self.known(at);
            entries[position(at.index)] = known.map(|entry| (at.term, entry));
            at = EntryId {
                index: at.index.prev(),
                term: known.map_or(Term(0), |entry| entry.prev_term),
            };
        }
        Logs { entries, committed, ..Logs::default() }
    }

    /// Checks the entries that a node has written since the last call.
    pub(super) fn take_written(&mut self, id: NodeId, disk: &WatchedDisk) {
        let mut written = std::mem::take(&mut self.written);
        disk.take_written(&mut written);
        for Written { first_index, mut prev_term, entries } in written.drain(..) {
            for (index, (term, digest)) in (first_index.0..).map(Index).zip(entries) {
                let at = EntryId { index, term };
                let entry = Entry { digest, prev_term };
                let known = self.learn(at, entry);
                let rule = "logs that share an entry must agree up to it (log matching, Raft 5.3)";
                must!(
                    known == entry,
                    rule,
                    "{id} wrote {at} as {entry:x?}, but another node as {known:x?}"
                );
                prev_term = term;
            }
        }
        self.written = written;
    }

    /// Returns the known entry at this index and term, and stores the given one if there is none.
    fn learn(&mut self, at: EntryId, entry: Entry) -> Entry {
        let position = position(at.index);
        if self.entries.len() <= position {
            self.entries.resize(position + 1, None);
        }
        match self.entries[position].get_or_insert((at.term, entry)) {
            (term, known) if *term == at.term => *known,
            _ => *self.rivals.entry(at).or_insert(entry),
        }
    }

    fn known(&self, at: EntryId) -> Option<Entry> {
        match self.entries.get(position(at.index))? {
            Some((term, known)) if *term == at.term => Some(*known),
            _ => self.rivals.get(&at).copied(),
        }
    }

    /// Records and checks the entries that a node has committed since its commit index was `from`.
    pub(super) fn committed(&mut self, raft: &Raft, from: Index) {
        let id = raft.id();
        let log = raft.log();
        let to = raft.commit_index();
        if to == from {
            return;
        }
        if self.committed.is_empty() {
            self.committed.push(Commit::default()); // stands before the first
        }
        let first_new = self.committed.len();
        // The node may have compacted its log in the same turn: then the base of the log stands for
        // all earlier entries.
        let mut at = log.base();
        let mut compacted = Vec::new();
        while first_new as u64 <= at.index.0 {
            compacted.push(at);
            let before = self.known(at);
            must!(
                before.is_some(),
                "a committed entry must be on a disk",
                "{id} has committed {at}, which is on no disk"
            );
            at = EntryId {
                index: at.index.prev(),
                term: before.map_or(Term(0), |entry| entry.prev_term),
            };
        }
        self.committed.extend(
            compacted.iter().rev().map(|at| Commit { term: at.term, known_in: raft.term() }),
        );
        for index in (from.max(log.base().index.prev()).0 + 1..=to.0).map(Index) {
            let Some(term) = log.term_at(index) else { continue };
            let known = self.committed.get(position(index)).map_or(term, |known| known.term);
            let rule = "a committed entry must not be replaced (leader completeness, Raft 5.4)";
            must!(
                known == term,
                rule,
                "{id} committed {index} with {term}, but another node with {known}"
            );
            if position(index) == self.committed.len() {
                self.committed.push(Commit { term, known_in: raft.term() });
            }
        }
        // A deposed leader may learn only now that an entry was on a majority before that majority
        // elected another leader.
        for (later, (leader, last)) in self.elected.range(raft.term().next()..) {
            for index in (first_new..self.committed.len()).map(|index| Index(index as u64)) {
                self.must_hold(*leader, *later, *last, index);
            }
        }
    }

    /// Records that the entries up to `commit` were committed in `term` at the latest, as its
    /// leader reports. The first node that knew of the commit may have seen a later term in the
    /// same event loop turn.
    pub(super) fn committed_in(&mut self, term: Term, commit: Index) {
        let end = self.committed.len().min(position(commit) + 1);
        let later = |commit: &Commit| term < commit.known_in;
        let first =
            end - self.committed[..end].iter().rev().take_while(|known| later(known)).count();
        for commit in &mut self.committed[first..end] {
            commit.known_in = term;
        }
        for (later, (leader, last)) in self.elected.range(term.next()..).filter(|_| first < end) {
            self.must_hold(*leader, *later, *last, Index(end as u64 - 1));
        }
    }

    /// Checks that a new leader holds all entries that were committed before its term. Its votes
    /// may have been late, so later leaders may have been elected and have committed more by now.
    pub(super) fn elected(&mut self, raft: &Raft) {
        let log = raft.log();
        let term = raft.term();
        // Entries of its own term were added after the election.
        let mut last = log.last();
        while last.term == term && log.base().index < last.index {
            let index = last.index.prev();
            last = EntryId { index, term: log.term_at(index).unwrap_or_default() };
        }
        self.elected.insert(term, (raft.id(), last));
        if let Some(index) = self.committed_before(term) {
            self.must_hold(raft.id(), term, last, index);
        }
    }

    /// Returns the last entry that is known to have been committed before this term.
    fn committed_before(&self, term: Term) -> Option<Index> {
        self.committed
            .iter()
            .rposition(|commit| commit.known_in < term)
            .map(|index| Index(index as u64))
    }

    /// Checks that a log which ends with `last` holds the committed entry at `index`, by following
    /// the entries backwards.
    fn must_hold(&self, leader: NodeId, leads: Term, last: EntryId, index: Index) {
        let rule = "a leader must have all committed entries (leader completeness, Raft 5.4)";
        let committed = EntryId { index, term: self.committed[position(index)].term };
        must!(
            index <= last.index,
            rule,
            "{leader} leads {leads} and its log ends at {last}, but {committed} is committed"
        );
        let mut at = last;
        while index < at.index && !self.is_committed(at) {
            let Some(known) = self.known(at) else {
                must!(
                    at.index <= Index(1),
                    rule,
                    "{leader} leads {leads} with {at} in its log, which is on no disk; \
                     {committed} is committed"
                );
                return; // every disk begins with the first entry
            };
            at = EntryId { index: at.index.prev(), term: known.prev_term };
        }
        must!(
            self.is_committed(at),
            rule,
            "{leader} leads {leads} with {at} in its log, but {committed} is committed"
        );
    }

    fn is_committed(&self, at: EntryId) -> bool {
        self.committed.get(position(at.index)).is_some_and(|commit| commit.term == at.term)
    }

    /// Returns the committed entry at this index.
    pub(super) fn committed_at(&self, index: Index) -> Option<EntryId> {
        let term = self.committed.get(position(index))?.term;
        Some(EntryId { index, term })
    }
}

fn position(index: Index) -> usize {
    usize::try_from(index.0).expect("a log in memory")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::failure::catch;

    /// Returns logs in which 1/t1, 2/t1 and 3/t3 were committed in their terms, and 3/t2 was
    /// written and lost.
    fn logs() -> Logs {
        let mut logs = Logs {
            committed: [0, 1, 1, 3]
                .map(|term| Commit { term: Term(term), known_in: Term(term) })
                .to_vec(),
            ..Logs::default()
        };
        for (index, term, prev_term) in
            [(1, 1, 0), (2, 1, 1), (3, 2, 1), (3, 3, 1), (4, 2, 2), (4, 3, 3)]
        {
            let at = EntryId { index: Index(index), term: Term(term) };
            logs.learn(at, Entry { digest: index, prev_term: Term(prev_term) });
        }
        logs
    }

    #[test]
    fn a_leader_must_have_the_entries_that_were_committed_before_its_term() {
        // The votes of term 2 may come late, when term 3 has committed already.
        assert_eq!(
            [1, 2, 3, 4].map(|term| logs().committed_before(Term(term))),
            [0, 2, 2, 3].map(|index| Some(Index(index)))
        );
    }

    #[test]
    fn the_leader_completeness_check_rejects_a_log_that_is_too_short_or_diverges() {
        let holds = |(last_index, last_term), index| {
            let last = EntryId { index: Index(last_index), term: Term(last_term) };
            catch(|| logs().must_hold(NodeId(1), Term(9), last, Index(index))).is_ok()
        };
        assert!(holds((4, 3), 3) && holds((3, 3), 3) && holds((4, 2), 2) && holds((2, 1), 2));
        assert!(!holds((2, 1), 3), "it is too short");
        assert!(!holds((4, 2), 3) && !holds((3, 2), 3), "it goes on otherwise");
        assert!(!holds((5, 9), 3), "its end is on no disk");
    }

    #[test]
    fn entries_committed_by_a_leader_count_as_committed_before_any_later_term() {
        // The first node that knew of the commit of 3/t3 had seen term 5 in the same turn.
        let mut logs = logs();
        logs.committed[3].known_in = Term(5);
        assert_eq!(logs.committed_before(Term(4)), Some(Index(2)));
        logs.elected.insert(Term(4), (NodeId(2), EntryId { index: Index(4), term: Term(2) }));
        assert!(catch(|| logs.committed_in(Term(3), Index(2))).is_ok(), "nothing new");
        assert!(
            catch(|| logs.committed_in(Term(3), Index(3))).is_err(),
            "the leader of term 4 does not hold it"
        );
        assert_eq!(logs.committed_before(Term(4)), Some(Index(3)));
    }

    #[test]
    fn the_first_entry_seen_for_an_index_and_term_is_kept_for_comparison() {
        let at = EntryId { index: Index(3), term: Term(2) };
        let known = Entry { digest: 3, prev_term: Term(1) };
        for other in [Entry { digest: 4, ..known }, Entry { prev_term: Term(2), ..known }] {
            assert_eq!(logs().learn(at, other), known, "what was first known under the name");
        }
    }
}
