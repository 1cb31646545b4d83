//! Everything that a replica does with snapshots: taking, sending and receiving them, and
//! compacting the log that they cover.
//!
//! `Snapshots` owns the progress of these tasks. `SnapshotPolicy` decides what is due, and changes
//! nothing. `SnapshotHandler` does the work, for which it may also change raft and the store.

mod catch_up; // how far the other members are
mod compaction; // which entries stay although a snapshot covers them
mod incoming; // a snapshot that is being received
mod receive; // receiving a snapshot from a peer
mod send; // sending a snapshot to a peer
mod take; // taking snapshots of this node's own state

use std::collections::BTreeMap;

use catch_up::CatchUp;
use data::limits::BLOCK_LEN;
use data::{Store, Unfinished};
use incoming::SnapshotReceiver;
use raft::{CoverageMarks, NodeId, Raft};
use send::SnapshotSender;
use take::OwnSnapshot;

use super::Replica;
use super::clock::ClusterClock;
use super::disk_space::Space;
use crate::config::NodeConfig;
use crate::event::Event;
use crate::limits::{BEHIND_LOGGED_AFTER_US, SMALL_STATE_SLICES};
use crate::state::State;

/// The progress of the snapshots that this node takes, sends and receives.
#[derive(Default)]
pub(crate) struct Snapshots {
    own: OwnSnapshot,
    pub(super) sender: SnapshotSender,
    pub(crate) receiver: SnapshotReceiver,
    /// The members of whose logs this node knows the end.
    catch_ups: BTreeMap<NodeId, CatchUp>,
    /// The disk space that retained entries may take.
    retained_bytes_max: u64,
    /// The time at which this follower next logs that it is behind, if it still is.
    report_lag_at_us: u64,
}

/// Decides when snapshots are taken, fetched and installed, from read-only parts of the replica.
pub(crate) struct SnapshotPolicy<'a> {
    snapshots: &'a Snapshots,
    raft: &'a Raft,
    store: &'a Store,
    config: &'a NodeConfig,
    clock: &'a ClusterClock,
    space: &'a Option<Space>,
}

/// Takes, sends and receives snapshots, with the parts of the replica that this needs.
pub(crate) struct SnapshotHandler<'a> {
    snapshots: &'a mut Snapshots,
    raft: &'a mut Raft,
    store: &'a mut Store,
    events: &'a mut Vec<Event>,
    coverage: &'a mut CoverageMarks,
    config: &'a NodeConfig,
    clock: &'a ClusterClock,
    space: &'a Option<Space>,
}

impl Replica {
    pub(crate) fn snapshot_policy(&self) -> SnapshotPolicy<'_> {
        let Replica { snapshots, raft, store, config, clock, space, .. } = self;
        SnapshotPolicy { snapshots, raft, store, config, clock, space }
    }

    pub(crate) fn snapshot_handler(&mut self) -> SnapshotHandler<'_> {
        let Replica { snapshots, raft, store, events, coverage, config, clock, space, .. } = self;
        SnapshotHandler { snapshots, raft, store, events, coverage, config, clock, space }
    }
}

impl Snapshots {
    pub(super) fn new(now_us: u64) -> Snapshots {
        Snapshots { report_lag_at_us: now_us + BEHIND_LOGGED_AFTER_US, ..Snapshots::default() }
    }

    /// Makes the next slice of this node's own snapshot due.
    pub(super) fn tick(&mut self) {
        self.own.tick();
    }

    /// Returns the peers whose next chunk of a snapshot must be read from disk.
    pub(super) fn waiting_peers(&self) -> impl Iterator<Item = NodeId> {
        self.sender.waiting_peers()
    }
}

impl SnapshotPolicy<'_> {
    /// Returns whether any snapshot can advance now.
    pub(crate) fn has_work(&self, state: &State) -> bool {
        self.has_slice_to_take(state)
            || self.can_install()
            || self.has_lost_incoming()
            || self.snapshots.sender.has_work()
            || self.snapshots.receiver.has_work(self.fetch_timeout_us(), self.clock.now_us)
    }
}

impl SnapshotPolicy<'_> {
    /// Returns how many long writes the bytes of an unfinished snapshot that are only in memory
    /// would make. The first is worth starting, and with the second no more bytes should be added.
    fn unwritten_writes(&self, which: Unfinished) -> u64 {
        let write_len = (SMALL_STATE_SLICES * self.config.bounds.slice_bytes).max(BLOCK_LEN);
        self.store.unwritten_len(which) / write_len as u64
    }

    fn is_buffer_full(&self, which: Unfinished) -> bool {
        1 < self.unwritten_writes(which)
    }
}

impl SnapshotHandler<'_> {
    fn policy(&self) -> SnapshotPolicy<'_> {
        let SnapshotHandler { snapshots, raft, store, config, clock, space, .. } = self;
        SnapshotPolicy { snapshots, raft, store, config, clock, space }
    }
}
