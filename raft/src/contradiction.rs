//! A contradiction: a leader has committed another entry where this node has a committed one.
//!
//! Raft rules that out (5.4), unless other members have lost or rolled back their data. The state
//! of this node is then not that of its cluster, and its log may be the only copy of acknowledged
//! writes. So the node halts: it ignores all input, confirms no read, and changes nothing.

use crate::raft::Raft;
use crate::types::{EntryId, Index};

impl Raft {
    /// Halts this node, because the cluster has committed another entry at `index`. Call it before
    /// any input, at every start after [`Raft::contradicted_at`] has returned an index.
    pub fn set_contradicted(&mut self, index: Index) {
        self.contradicted_at.get_or_insert(index);
        self.become_follower(self.hard_state.term, None);
    }

    /// Returns the index at which the cluster has contradicted this node, if it has.
    pub fn contradicted_at(&self) -> Option<Index> {
        self.contradicted_at
    }

    /// Returns whether `entry`, which is in the leader's log, cannot be in one log with the
    /// committed entries of this node. The caller must ignore the leader's message then.
    ///
    /// The node halts only if the leader has committed that far. Otherwise the leader may just be
    /// deposed, by a term that this node has seen and not saved before a crash.
    pub(crate) fn is_contradicted_by(&mut self, entry: EntryId, leader_commit: Index) -> bool {
        let index = entry.index.min(self.commit_index);
        let conflicts = match self.log.term_at(index) {
            Some(term) if index == entry.index => term != entry.term,
            // Terms never fall along a log.
            Some(term) => entry.term < term,
            None => self.log.base().term < entry.term,
        };
        if conflicts && index <= leader_commit {
            self.set_contradicted(index);
        }
        conflicts
    }
}
