//! The floor: how far the log of a node reached before its disk lost entries.
//!
//! Others may rely on those entries. So until its log on disk is as up to date again, the node does
//! not stand for election, and compares candidates with the floor. It then grants no vote that its
//! intact log would have refused, and it acknowledges only what it holds.

use crate::raft::Raft;
use crate::types::{EntryId, Index, TERM_AND_INDEX_LIMIT, Term};

impl EntryId {
    /// Returns a sort key that orders logs by their last entries: the greater one is more up to
    /// date (Raft 5.4.1).
    pub fn rank(self) -> (Term, Index) {
        (self.term, self.index)
    }

    /// Returns an id that ranks above every real entry of `term`. It stands in for the last entry
    /// of a damaged log whose real end is unknown. Only an entry of a later term surpasses it, so
    /// the node must enter the next term.
    pub fn end_of(term: Term) -> EntryId {
        EntryId { index: Index(TERM_AND_INDEX_LIMIT - 1), term }
    }
}

impl Raft {
    /// Reports that the log reached up to the entry `floor` before the disk lost entries. Until the
    /// log is as up to date again, the node does not stand for election, and votes as if it still
    /// had them. Call it before any input, at every start until [`Raft::floor`] has returned
    /// `None`.
    pub fn set_floor(&mut self, floor: Option<EntryId>) {
        self.floor = floor;
        self.check_floor();
    }

    /// Returns the last entry that the log had before the disk lost entries, or `None` if nothing
    /// was lost or the log on disk is as up to date again.
    pub fn floor(&self) -> Option<EntryId> {
        self.floor
    }

    /// Forgets that the disk has lost entries, once the log on disk has caught up with `floor`, its
    /// last entry before the loss.
    pub(crate) fn check_floor(&mut self) {
        self.floor = self.floor.filter(|floor| !self.has_saved_up_to(*floor));
    }

    /// Whether the log on disk is at least as up to date as one that ends with `last`.
    pub(crate) fn has_saved_up_to(&self, last: EntryId) -> bool {
        let index = self.log.stable_index();
        self.log.term_at(index).is_some_and(|term| last.rank() <= (term, index))
    }
}
