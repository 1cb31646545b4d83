//! Reactions to a full disk.
//!
//! A node measures its disk, and calls it full while there is still space for deletes and for a
//! snapshot: see `space`. If the measurement was too late or wrong, it notices that it cannot write
//! a snapshot, or create the next segment. From then on a leader refuses writes, and a follower
//! tells its leader. A leader hands over if a majority of the others has space. If too many disks
//! are full, it stays leader and answers reads. It accepts deletes as long as its log has space.
//!
//! It is worse when a save waits for space: the node can neither vote nor acknowledge. If the
//! others commit what it has not saved, they have space, and the leader steps down at once.
//! Otherwise their saves may be waiting too. Then no vote could be saved
//! anywhere, and the cluster would have no leader at all.

use data::StoreError;

use crate::config::MaxLogBytes;
use crate::event::Event;
use crate::limits::{
    FILES_MEASURED_EVERY_US, RESERVED_SEGMENTS, SMALL_STATE_SLICES, SNAPSHOT_PACE_SHORT,
};
use crate::replica::Replica;
use crate::state::State;

impl Replica {
    /// Measures the disk: once per tick, and in every turn while it is nearly full. If space is
    /// short, gives up the files that are only kept for speed.
    pub(super) fn measure_space(&mut self, state: &State) -> Result<(), StoreError> {
        self.snapshot_handler().forget_failed_snapshot(state);
        let is_due = self.space.is_some() || self.ticked;
        // Looking at the files of a stalled disk could block.
        if !is_due || self.config.max_log_bytes == MaxLogBytes::Never || self.stalled_us().is_some()
        {
            return Ok(());
        }
        let free = self.store.disk_free_bytes().unwrap_or(u64::MAX);
        self.snapshot_handler().fit_retained(free, state)?;
        let snapshot = self.snapshot_policy().next_snapshot_len(state);
        let segment = self.segment_len();
        if !(Space { free, usable: free, segment }).is_full(snapshot) {
            self.space = None;
            return Ok(());
        }
        let usable = match self.space {
            Some(space) if self.clock.now_us < self.files_measured_us + FILES_MEASURED_EVERY_US => {
                space.usable
            }
            _ => {
                self.files_measured_us = self.clock.now_us;
                free + self.store.files_len()
            }
        };
        let written =
            if self.store.snapshot_in_progress() { self.snapshots.written_bytes() } else { 0 };
        self.space = Some(Space { free: free + written, usable, segment });
        if self.snapshot_policy().is_space_short(state) {
            self.snapshot_handler().compact(state)
        } else {
            Ok(())
        }
    }

    /// Returns the unit in which the log takes disk space. Tiny segments count as larger, because
    /// they are extended for the writes of one turn.
    fn segment_len(&self) -> u64 {
        self.store.segment_len().max((SMALL_STATE_SLICES * self.config.bounds.slice_bytes) as u64)
    }

    /// Returns the greatest length that a snapshot may have before a disk with `usable` bytes
    /// counts as full: see `Space::is_full`.
    pub(super) fn snapshot_len_max(&self, usable: u64) -> u64 {
        let with_log = (usable / 2).saturating_sub(RESERVED_SEGMENTS * self.segment_len());
        with_log / (SNAPSHOT_PACE_SHORT + 1) * SNAPSHOT_PACE_SHORT
    }

    /// Whether this node has no space for more data.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.disk_full || self.store.no_space()
    }

    /// Whether this leader accepts writes that add no data. They need space only in the logs. If
    /// followers with full disks save nothing any more, it adds no further entries whose outcome
    /// would stay unknown.
    pub(crate) fn has_space_for_deletes(&self) -> bool {
        !self.store.no_space() && (self.raft.majority_has_space() || self.raft.majority_keeps_up())
    }

    fn finds_disk_full(&self, state: &State) -> bool {
        let is_data_too_large = self
            .space
            .is_some_and(|space| space.is_full(self.snapshot_policy().next_snapshot_len(state)));
        is_data_too_large
            || self.store.no_space()
            || self.snapshot_policy().lacks_space_for_snapshot(state)
    }

    /// Returns whether `check_disk_space` is due, because the disk has become full, or has space
    /// again, since that was last reported.
    pub(crate) fn must_check_disk_space(&self, state: &State) -> bool {
        self.disk_full != self.finds_disk_full(state)
    }

    /// Tells raft and the log whether the disk is full. Returns true if this node has stepped down.
    pub(crate) fn check_disk_space(&mut self, state: &State) -> bool {
        let disk_full = self.finds_disk_full(state);
        self.raft.set_disk_full(disk_full);
        if std::mem::replace(&mut self.disk_full, disk_full) != disk_full {
            self.events.push(if disk_full { Event::DiskFull } else { Event::DiskHasSpace });
            // The same entries may fill the other disks. The next heartbeats show that.
            self.succession.wait_until(self.clock.now_us + self.election_us() / 2);
        }
        if !disk_full || !self.raft.is_leader() {
            return false;
        }
        if !self.store.waits_for_space() {
            if self.raft.majority_has_space() && self.try_hand_over() {
                self.coverage.mark("a leader with a full disk hands over");
            }
            return false;
        }
        let steps_down = self.raft.log().stable_index() < self.raft.commit_index();
        if steps_down {
            self.raft.step_down();
        }
        steps_down
    }
}

/// A measurement of a disk. All numbers are bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    /// The space that is free, or taken by the unfinished snapshot.
    pub(crate) free: u64,
    /// The space that is free, or taken by any file of this node.
    pub(crate) usable: u64,
    /// The unit in which the log takes space.
    pub(crate) segment: u64,
}

impl Space {
    /// Returns the space for a snapshot of this length, and for the log that is written meanwhile.
    fn needed(&self, snapshot: u64) -> u64 {
        snapshot + snapshot / SNAPSHOT_PACE_SHORT + RESERVED_SEGMENTS * self.segment
    }

    /// Returns whether the free space is too little for another snapshot of this length.
    pub(crate) fn is_short(&self, snapshot: u64) -> bool {
        self.free < self.needed(snapshot)
    }

    /// Returns whether the disk cannot hold two such snapshots, as it must while one replaces the
    /// other.
    pub(crate) fn is_full(&self, snapshot: u64) -> bool {
        self.usable < 2 * self.needed(snapshot)
    }

    /// Returns whether a snapshot of this length should be taken to free disk space: space is
    /// short, and the node's files would be smaller afterwards.
    pub(crate) fn wants_snapshot(&self, snapshot: u64) -> bool {
        self.is_short(snapshot)
            && self.usable > self.free + snapshot + RESERVED_SEGMENTS * self.segment
    }
}
