//! Sends snapshots to peers that need older entries than the log has. The peer asks for its first
//! missing byte after each chunk, which is the flow control and lets it resume after any break. A
//! slow peer is sent some chunks ahead.

use std::collections::BTreeMap;

use data::StoreError;
use raft::{EntryId, NodeId};
use wire::PeerFrame;

use super::SnapshotHandler;
use super::take::exceeds_history;
use crate::limits::{CHUNKS_PER_TICK_MAX, SNAPSHOT_TRUSTED_US};
use crate::outbox::Outbox;
use crate::state::State;

/// The snapshots that this node is sending to peers.
#[derive(Default)]
pub(crate) struct SnapshotSender {
    transfers: BTreeMap<NodeId, Transfer>,
    /// The snapshot chunk that has been read from disk, and waits to be sent.
    unsent: Option<Chunk>,
    /// The snapshot that a peer has reported as damaged.
    suspect: Option<EntryId>,
    /// The time until which reports of damage are ignored, because the snapshot has just been
    /// retaken.
    trusted_until_us: u64,
    /// Chunks that may still be sent in this tick.
    chunks_left: u32,
}

/// The fields of a `PeerFrame::SnapshotChunk`, and its receiver.
struct Chunk {
    peer: NodeId,
    last: EntryId,
    file_len: u64,
    offset: u64,
    bytes: Vec<u8>,
}

struct Transfer {
    last: EntryId,
    /// The offset in the peer's last request.
    asked_offset: u64,
    /// The offset of the next chunk to read, which is never below `asked_offset`.
    next_offset: u64,
    is_at_end: bool,
    /// The number of bytes of the snapshot that may be sent beyond the offset that the peer last
    /// requested.
    window_bytes: u64,
}

impl Transfer {
    fn is_due(&self) -> bool {
        !self.is_at_end && self.next_offset - self.asked_offset < self.window_bytes
    }
}

impl SnapshotHandler<'_> {
    /// Handles a peer's request for the bytes of a snapshot from `offset` on.
    pub(crate) fn chunk_requested(
        &mut self,
        peer: NodeId,
        last: EntryId,
        offset: u64,
        damaged: bool,
    ) {
        let sender = &mut self.snapshots.sender;
        let now_us = self.clock.now_us;
        // A request that is no further than the last one means that chunks were lost.
        let earlier = sender.transfers.remove(&peer);
        let (next_offset, is_at_end) = earlier
            .filter(|one| one.last == last && one.asked_offset < offset && offset < one.next_offset)
            .map_or((offset, false), |earlier| (earlier.next_offset, earlier.is_at_end));
        let chunk_count = u64::from(self.raft.peer_slowness(peer).pow(2));
        let window_bytes = chunk_count * self.config.bounds.chunk_bytes_max as u64;
        let transfer =
            Transfer { last, asked_offset: offset, next_offset, is_at_end, window_bytes };
        sender.transfers.insert(peer, transfer);
        if damaged && sender.trusted_until_us <= now_us {
            sender.suspect = Some(last);
        }
        if let Some(catch_up) = self.snapshots.catch_ups.get_mut(&peer)
            && catch_up.snapshot == Some(last)
        {
            catch_up.fetched(offset, now_us);
            if damaged {
                self.snapshots.catch_ups.remove(&peer);
            }
        }
    }

    /// Sends the snapshot chunk that was last read from disk, if any. Also compacts the log if
    /// entries are no longer kept for some lagging follower.
    pub(crate) fn send_snapshots(
        &mut self,
        state: &State,
        outbox: &mut impl Outbox,
    ) -> Result<(), StoreError> {
        if self.update_catch_ups() {
            self.compact(state)?;
        }
        if let Some(Chunk { peer, last, file_len, offset, bytes }) =
            self.snapshots.sender.unsent.take()
        {
            let frame = PeerFrame::SnapshotChunk { last, file_len, offset, bytes: &bytes };
            outbox.send_auxiliary(peer, &frame);
        }
        Ok(())
    }

    /// Reads the next chunk for one of the `waiting_peers`. A snapshot with clearly more history
    /// than `history_bytes_max` is withdrawn instead.
    pub(crate) fn read_chunk(
        &mut self,
        peer: NodeId,
        history_bytes_max: Option<u64>,
        state: &State,
    ) -> Result<(), StoreError> {
        let Some(transfer) = self.snapshots.sender.transfers.remove(&peer) else { return Ok(()) };
        let Transfer { last, next_offset: offset, .. } = transfer;
        let mut bytes = Vec::new();
        let len_max = self.config.bounds.chunk_bytes_max;
        let file_len = self.store.read_snapshot(last, offset, len_max, &mut bytes)?;
        let is_too_long =
            |len| history_bytes_max.is_some_and(|max| exceeds_history(len, max, state));
        // If the snapshot is gone or too long, send nothing: a heartbeat offers a newer one.
        let Some(file_len) = file_len.filter(|len| !is_too_long(*len)) else {
            self.coverage.mark("a requested snapshot no longer exists");
            self.snapshots.withdraw_snapshot(last);
            return Ok(());
        };
        self.snapshots.sender.chunks_left -= 1;
        let next_offset = offset + bytes.len() as u64;
        let is_at_end = bytes.is_empty() || file_len <= next_offset;
        self.snapshots
            .sender
            .transfers
            .insert(peer, Transfer { next_offset, is_at_end, ..transfer });
        // For an offset after the end, send the end. The peer has bytes of another file, and will
        // start again.
        let offset = offset.min(file_len);
        self.snapshots.sender.unsent = Some(Chunk { peer, last, file_len, offset, bytes });
        Ok(())
    }

    /// Clears a report of damage, after a new snapshot was written. If the peer cannot use this one
    /// either, the fault is the peer's.
    pub(super) fn trust_snapshot(&mut self) {
        if let Some(suspect) = self.snapshots.sender.suspect.take() {
            self.snapshots.withdraw_snapshot(suspect);
            self.snapshots.sender.trusted_until_us = self.clock.now_us + SNAPSHOT_TRUSTED_US;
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
        self.unsent.is_some()
    }

    /// Returns the peers that wait for a snapshot chunk which may be read from disk now.
    pub(super) fn waiting_peers(&self) -> impl Iterator<Item = NodeId> {
        let may_read = self.chunks_left > 0 && self.unsent.is_none();
        let due = self.transfers.iter().filter(move |(_, transfer)| may_read && transfer.is_due());
        due.map(|(peer, _)| *peer)
    }
}
