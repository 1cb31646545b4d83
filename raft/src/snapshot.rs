//! Snapshots (Raft 7): which entries a log may drop, and what a follower gets that needs them.
//!
//! A follower that needs compacted entries is offered a snapshot. The caller transfers it on a
//! connection of its own, for as long as it takes, while raft continues. Then it calls `install`,
//! when the file is complete and synced, and the state machine has loaded it. If either side
//! crashes meanwhile, the next offer starts again.

use crate::log::LogPositions;
use crate::membership::Membership;
use crate::message::{AppendOutcome, Message};
use crate::raft::Raft;
use crate::ready::SaveId;
use crate::role::Role;
use crate::types::{EntryId, Index, NodeId};

impl Raft {
    /// Reports that a snapshot of the state up to `last` is complete and synced. From now on it is
    /// offered to followers that need compacted entries, and the log may be compacted.
    ///
    /// # Panics
    /// If `last` is older than the previous snapshot, not applied yet, or not in the log.
    pub fn snapshot_taken(&mut self, last: EntryId) {
        assert!(
            self.snapshot.index <= last.index,
            "the snapshot {last} was taken after {}",
            self.snapshot
        );
        assert!(
            last.index <= self.applied_index,
            "the snapshot {last} was taken, but only {} was applied",
            self.applied_index
        );
        assert!(self.log.holds(last), "the snapshot {last} is not of this log");
        self.snapshot = last;
    }

    /// Drops all entries up to `to`, which the snapshot must cover. Followers that need them get
    /// the snapshot.
    ///
    /// # Panics
    /// If `to` is beyond the snapshot, or below the base of the log.
    pub fn compact(&mut self, to: Index) {
        assert!(
            to <= self.snapshot.index,
            "cannot compact to {to}: the snapshot is {}",
            self.snapshot
        );
        self.log.compact(to);
        if let Role::Leader(leader) = &mut self.role {
            for progress in leader.progress.values_mut() {
                progress.compacted(to);
            }
        }
    }

    /// Forgets the lengths and kinds of the entries up to `to`, which the snapshot must cover. They
    /// are still sent to followers, once [`Raft::set_in_memory`] lists them as loaded.
    ///
    /// # Panics
    /// If `to` is beyond the snapshot.
    pub fn retain(&mut self, to: Index) {
        assert!(to <= self.snapshot.index, "cannot retain {to}: the snapshot is {}", self.snapshot);
        self.log.retain(to);
        self.in_memory.newest_from = self.in_memory.newest_from.max(to.next());
    }

    /// Returns the peers that need a snapshot from this leader. Empty on other nodes.
    pub fn peers_in_snapshot(&self) -> impl Iterator<Item = NodeId> {
        self.progress().filter(|(_, progress)| progress.needs_snapshot()).map(|(peer, _)| peer)
    }

    /// Returns the leader from which this node should fetch a snapshot, and the last entry of the
    /// newest one offered. `None`: no offered snapshot is needed. The leader's node may put an
    /// older snapshot into its offers, as long as it keeps the entries after that one.
    pub fn wanted_snapshot(&self) -> Option<(NodeId, EntryId)> {
        let Role::Follower(follower) = &self.role else { return None };
        let offered = follower.offered.filter(|last| self.needs_snapshot(*last))?;
        Some((follower.leader?, offered))
    }

    /// Whether a snapshot that ends with `last` has anything that is not in this node's log.
    pub fn needs_snapshot(&self, last: EntryId) -> bool {
        self.commit_index < last.index && !self.log.holds(last)
    }

    /// Replaces the log by a snapshot that the state machine has loaded. It may come from any
    /// leader, even of an earlier term, since it has only committed entries.
    ///
    /// Returns the id of a save, which consists of the snapshot, an empty log after `last`, and the
    /// current [`Raft::hard_state`]. The snapshot is acknowledged once that is [`Raft::saved`].
    ///
    /// # Panics
    /// If a save is running, [`Raft::needs_snapshot`] is false, `last` is of a future term, or this
    /// node leads: a leader has all committed entries.
    pub fn install(&mut self, last: EntryId, membership: Membership) -> SaveId {
        assert!(!self.is_leader(), "{self} leads, and is to install the snapshot {last}");
        assert!(
            self.needs_snapshot(last),
            "{self} has committed {} and is to install the snapshot {last}",
            self.commit_index
        );
        assert!(
            last.term <= self.hard_state.term,
            "the snapshot {last} is ahead of {}",
            self.hard_state.term
        );
        if self.commit_index < self.log.last_index() {
            self.coverage.mark("a snapshot is installed during appends");
        }
        self.log = LogPositions::recovered(last, alloc::vec::Vec::new());
        self.snapshot = last;
        self.acknowledged_index = last.index;
        self.commit_index = last.index;
        self.handed_out = last.index;
        self.applied_index = last.index;
        self.membership = membership;
        self.membership_index = last.index;
        self.replaced.clear();
        self.saves.forget_acknowledgements();
        let id = self.saves.issue(self.hard_state);
        if let Role::Follower(follower) = &self.role
            && let Some(leader) = follower.leader
        {
            self.acknowledge_committed(leader);
        }
        id
    }

    pub(crate) fn handle_install_snapshot(&mut self, from: NodeId, last_included: EntryId) {
        let is_of_future_term = self.hard_state.term < last_included.term;
        if is_of_future_term
            || !self.follow(from)
            || self.is_contradicted_by(last_included, last_included.index)
        {
            return;
        }
        if self.needs_snapshot(last_included) {
            if let Role::Follower(follower) = &mut self.role {
                // offers may arrive out of order
                follower.offered = follower.offered.max(Some(last_included));
            }
            return;
        }
        // The leader does not know that we have these entries: our reply was lost or is on its way.
        self.commit_to(last_included.index);
        self.acknowledge_committed(from);
    }

    /// Acknowledges all committed entries: every later leader has them, so this is safe without
    /// comparing the logs.
    fn acknowledge_committed(&mut self, leader: NodeId) {
        let outcome = AppendOutcome::Accepted { match_index: self.commit_index };
        self.promise(leader, Message::AppendReply { term: self.hard_state.term, outcome });
    }
}
