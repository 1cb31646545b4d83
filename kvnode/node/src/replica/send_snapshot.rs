//! Sends snapshots to peers that need older entries than the log has. The peer requests each chunk,
//! which is the flow control and lets it resume after any break. This side only limits what is sent
//! per tick.

use std::collections::BTreeMap;

use raft::{EntryId, NodeId};

use crate::limits::{
    CHUNKS_PER_TICK_MAX, SNAPSHOT_TRUSTED_US, TRANSFER_SILENT_ELECTIONS, TRANSFER_SILENT_US_MIN,
};

/// Transfers to peers.
pub(crate) struct SnapshotSender {
    /// A transfer ends if the peer requests nothing for this long.
    silent_us_max: u64,
    /// The last request of each peer that is not answered yet: snapshot and offset.
    pub(crate) asked: BTreeMap<NodeId, (EntryId, u64)>,
    transfers: BTreeMap<NodeId, Transfer>,
    /// A peer has reported this snapshot as damaged.
    suspect: Option<EntryId>,
    /// Such reports are ignored until then: the snapshot has just been taken again.
    trusted_until_us: u64,
    /// Chunks that may still be sent in this tick.
    pub(crate) chunks_left: u32,
}

struct Transfer {
    last: EntryId,
    /// When the peer last requested a chunk.
    asked_us: u64,
}

impl SnapshotSender {
    pub(crate) fn new(election_us: u64) -> SnapshotSender {
        let silent_us_max = TRANSFER_SILENT_US_MIN.max(TRANSFER_SILENT_ELECTIONS * election_us);
        SnapshotSender {
            silent_us_max,
            asked: BTreeMap::new(),
            transfers: BTreeMap::new(),
            suspect: None,
            trusted_until_us: 0,
            chunks_left: 0,
        }
    }

    /// A peer requests the bytes of a snapshot from `offset` on.
    pub(crate) fn asked(
        &mut self,
        peer: NodeId,
        last: EntryId,
        offset: u64,
        damaged: bool,
        now_us: u64,
    ) {
        self.asked.insert(peer, (last, offset));
        if damaged && self.trusted_until_us <= now_us {
            self.suspect = Some(last);
        }
        self.transfers.insert(peer, Transfer { last, asked_us: now_us });
    }

    /// Whether the file of this snapshot may be damaged, so that a new one must be taken from the
    /// state.
    pub(crate) fn suspects(&self, last: EntryId) -> bool {
        self.suspect == Some(last)
    }

    /// A new snapshot was written. If the peer cannot use this one either, the fault is the peer's.
    pub(crate) fn trust(&mut self, now_us: u64) {
        if self.suspect.take().is_some() {
            self.trusted_until_us = now_us + SNAPSHOT_TRUSTED_US;
        }
    }

    pub(crate) fn tick(&mut self, now_us: u64) {
        self.chunks_left = CHUNKS_PER_TICK_MAX;
        self.transfers
            .retain(|_, transfer| now_us.saturating_sub(transfer.asked_us) < self.silent_us_max);
    }

    pub(crate) fn has_work(&self) -> bool {
        !self.asked.is_empty() && self.chunks_left > 0
    }

    /// The oldest snapshot being sent. It and the log after it must be kept.
    pub(crate) fn pinned(&self) -> Option<EntryId> {
        self.transfers.values().map(|transfer| transfer.last).min_by_key(|last| last.index)
    }
}
