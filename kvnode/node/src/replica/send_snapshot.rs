//! Sends snapshots to peers that need older entries than the log has. The peer requests each chunk,
//! which is the flow control and lets it resume after any break. This side only limits what is sent
//! per tick.

use std::collections::VecDeque;

use raft::{EntryId, NodeId};

use crate::limits::{CHUNKS_PER_TICK_MAX, SNAPSHOT_TRUSTED_US};
use crate::replica::Replica;

/// Transfers to peers.
#[derive(Default)]
pub(crate) struct SnapshotSender {
    /// The last request of each peer that is not answered yet: snapshot and offset. Peers take
    /// turns.
    pub(crate) asked: VecDeque<(NodeId, (EntryId, u64))>,
    /// A peer has reported this snapshot as damaged.
    suspect: Option<EntryId>,
    /// Such reports are ignored until then: the snapshot has just been taken again.
    trusted_until_us: u64,
    /// Chunks that may still be sent in this tick.
    pub(crate) chunks_left: u32,
}

impl Replica {
    /// A peer requests the bytes of a snapshot from `offset` on.
    pub(crate) fn chunk_requested(
        &mut self,
        peer: NodeId,
        last: EntryId,
        offset: u64,
        damaged: bool,
    ) {
        let (sender, now_us) = (&mut self.sender, self.clock.now_us);
        match sender.asked.iter_mut().find(|(other, _)| *other == peer) {
            Some((_, request)) => *request = (last, offset),
            None => sender.asked.push_back((peer, (last, offset))),
        }
        if damaged && sender.trusted_until_us <= now_us {
            sender.suspect = Some(last);
        }
        if let Some(catch_up) = self.catch_ups.get_mut(&peer)
            && catch_up.snapshot == Some(last)
        {
            catch_up.fetched(offset, now_us);
            if damaged {
                self.catch_ups.remove(&peer);
            }
        }
    }

    /// A new snapshot was written. If the peer cannot use this one either, the fault is the peer's.
    pub(super) fn trust_snapshot(&mut self) {
        if let Some(suspect) = self.sender.suspect.take() {
            self.withdraw_snapshot(suspect);
            self.sender.trusted_until_us = self.clock.now_us + SNAPSHOT_TRUSTED_US;
        }
    }
}

impl SnapshotSender {
    /// Whether the file of this snapshot may be damaged, so that a new one must be taken from the
    /// state.
    pub(crate) fn suspects(&self, last: EntryId) -> bool {
        self.suspect == Some(last)
    }

    pub(crate) fn tick(&mut self) {
        self.chunks_left = CHUNKS_PER_TICK_MAX;
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.asked.is_empty() && self.chunks_left > 0
    }
}
