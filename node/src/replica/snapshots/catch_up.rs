//! Follows how far the other members are, so that the log is retained for those that are behind.
//!
//! Every node does that, since any may become the leader. A leader also keeps one snapshot for each
//! follower that needs one, however many newer ones it takes, for as long as the transfer advances.

use raft::{EntryId, Index, NodeId};

use super::{SnapshotHandler, Snapshots};
use crate::limits::{TRANSFER_FRAME_US_MAX, TRANSFER_SILENT_US};

/// What a node knows of another member's log.
#[derive(Default)]
pub(super) struct CatchUp {
    /// The snapshot that this leader offers to the member, or `None` if it gets entries.
    pub(super) snapshot: Option<EntryId>,
    /// The highest byte offset in the snapshot that the member has requested. Starting over does
    /// not count as progress.
    offset: u64,
    /// The index after which the member needs all entries.
    pub(super) needs_after: Index,
    /// The time of its last progress, if it is behind and still advances.
    progress_us: Option<u64>,
    /// The time at which the member last confirmed part of a long frame.
    receipt_us: u64,
}

impl CatchUp {
    pub(super) fn is_advancing(&self) -> bool {
        self.progress_us.is_some()
    }

    pub(super) fn fetched(&mut self, offset: u64, now_us: u64) {
        if self.offset < offset {
            self.offset = offset;
            self.progress_us = Some(now_us);
        }
    }

    /// Notes that the member's log ends at `index`.
    fn reached(&mut self, index: Index, is_behind: bool, now_us: u64) {
        if self.snapshot.take().is_some() || self.needs_after < index || !is_behind {
            self.progress_us = is_behind.then_some(now_us);
        }
        self.needs_after = index;
    }

    /// Whether the member has been advancing, and has now received nothing for too long.
    fn has_stalled(&self, now_us: u64, timeout_us: u64) -> bool {
        self.progress_us.is_some_and(|progress_us| {
            let alive_us = self.receipt_us.clamp(progress_us, progress_us + TRANSFER_FRAME_US_MAX);
            alive_us + TRANSFER_SILENT_US + timeout_us <= now_us
        })
    }
}

impl Snapshots {
    /// The snapshot to offer to `peer` instead of the newest.
    pub(crate) fn snapshot_for(&self, peer: NodeId) -> Option<EntryId> {
        self.catch_ups.get(&peer)?.snapshot
    }

    /// Stops offering a snapshot that cannot be sent. Its receivers are offered the newest one
    /// instead.
    pub(super) fn withdraw_snapshot(&mut self, last: EntryId) {
        self.catch_ups.retain(|_, catch_up| catch_up.snapshot != Some(last));
    }
}

impl SnapshotHandler<'_> {
    /// Starts to keep a snapshot and later entries for `peer`, if it needs them. Call it after each
    /// message from that peer, so that no snapshot is kept for a follower that is down.
    pub(crate) fn begin_catch_up(&mut self, peer: NodeId) {
        if self.raft.peers_in_snapshot().any(|other| other == peer)
            && self.snapshots.snapshot_for(peer).is_none()
        {
            let catch_up = CatchUp {
                snapshot: Some(self.raft.snapshot()),
                needs_after: self.raft.snapshot().index,
                progress_us: Some(self.clock.now_us),
                ..CatchUp::default()
            };
            self.snapshots.catch_ups.insert(peer, catch_up);
        }
    }

    /// Restarts the timeout of a catch-up, because `peer` has received part of a long frame.
    pub(crate) fn prolong_catch_up(&mut self, peer: NodeId) {
        if let Some(catch_up) = self.snapshots.catch_ups.get_mut(&peer) {
            catch_up.receipt_us = self.clock.now_us;
        }
    }

    /// Notes where a peer says that its log ends. A leader goes by what is acknowledged instead.
    pub(crate) fn peer_reported(&mut self, peer: NodeId, last: Index) {
        if !self.raft.is_leader() && self.snapshots.snapshot_for(peer).is_none() {
            let catch_up = self.snapshots.catch_ups.entry(peer).or_default();
            catch_up.reached(last, last < self.raft.snapshot().index, self.clock.now_us);
        }
    }

    /// Updates the catch-ups from the followers' acknowledgements, and ends those that have
    /// stalled.
    pub(super) fn update_catch_ups(&mut self) {
        let now_us = self.clock.now_us;
        let raft = &*self.raft;
        let catch_ups = &mut self.snapshots.catch_ups;
        for (peer, progress) in raft.progress().filter(|(_, progress)| progress.is_replicating()) {
            let catch_up = catch_ups.entry(peer).or_default();
            catch_up.reached(progress.match_index(), !raft.has_caught_up(peer), now_us);
        }
        // While nobody leads, this node may be elected again.
        let may_send = raft.is_leader() || raft.leader().is_none();
        catch_ups.retain(|peer, catch_up| {
            let timeout_us = u64::from(raft.peer_timeout(*peer).save_ticks) * self.config.tick_us;
            if catch_up.has_stalled(now_us, timeout_us) {
                catch_up.progress_us = None;
            }
            raft.membership().contains(*peer)
                && (catch_up.snapshot.is_none() || may_send && catch_up.is_advancing())
        });
        self.store.pin_snapshots(catch_ups.values().filter_map(|catch_up| catch_up.snapshot));
    }
}
