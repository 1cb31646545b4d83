//! Reactions to a full disk.
//!
//! The log notices it early: it cannot create its next segment while the current one still has room. From then on a leader refuses writes, and a
//! follower tells its leader. A leader steps down if a majority of the others has room, and stands for election after them. If too many disks are
//! full, it stays leader, refuses writes and answers reads.
//!
//! It is worse when a save waits for room: the node can neither vote nor acknowledge, and applies only what was saved before. If the others commit
//! more than that, they have room, and the leader steps down at once. Otherwise their saves may be waiting too. Then no vote could be saved anywhere,
//! and the cluster would have no leader at all.

use crate::event::Event;
use crate::limits::{ELECTION_ROOM_BYTES, STEP_DOWN_EVERY_US};
use crate::replica::Replica;

impl Replica {
    /// Tells raft and the log whether the disk is full. Returns true if this node has stepped down.
    pub(crate) fn check_disk_space(&mut self) -> bool {
        let disk_full = self.store.no_space();
        self.raft.set_disk_full(disk_full);
        if std::mem::replace(&mut self.disk_full, disk_full) != disk_full {
            self.events.push(if disk_full { Event::DiskFull } else { Event::DiskHasRoom });
        }
        if !disk_full || !self.raft.is_leader() || self.is_sole_voter() {
            return false;
        }
        let steps_down = match self.store.waits_for_room() {
            true => self.raft.log().stable_index() < self.raft.commit_index(),
            false => self.raft.majority_has_room() && ELECTION_ROOM_BYTES <= self.store.room_left() && self.may_step_down(),
        };
        if steps_down {
            self.coverage.mark("a leader with a full disk steps down");
            self.stepped_down_us = Some(self.clock.now_us);
            self.raft.step_down();
        }
        steps_down
    }

    /// Limits how often a leader steps down: the others have said that they have room, but may not have noticed yet that they have none.
    fn may_step_down(&self) -> bool {
        self.stepped_down_us.is_none_or(|stepped_down_us| STEP_DOWN_EVERY_US <= self.clock.now_us.saturating_sub(stepped_down_us))
    }
}
