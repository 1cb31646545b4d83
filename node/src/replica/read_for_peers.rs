//! Decides when a leader reads old entries and snapshots for followers that are behind.
//!
//! The node serves nobody while it waits for a read, so a turn makes one at most, and a short one.
//! While clients are active, each read is also followed by a pause, unless their writes need the
//! follower. docs/design/storage.md has the shares of the time.

use data::{CallTotals, DiskCall, StoreError};
use raft::{Index, NodeId};

use crate::config::MaxLogBytes;
use crate::limits::{
    BOOKKEEPING_TIME_PARTS, CATCH_UP_PACE, CLIENTS_ACTIVE_US, HURRIED_TIME_PARTS, LINK_IDLE_US,
    OWED_READ_BYTES_MAX, PACING_SYNC_US_MAX,
};
use crate::replica::Replica;
use crate::state::State;

/// The pacing of a leader's disk reads for followers that are behind.
#[derive(Default)]
pub(crate) struct PeerReads {
    /// The time until which clients count as active.
    clients_until_us: u64,
    /// The time from which the links to peers count as idle: `LINK_IDLE_US` after the last request
    /// of a client.
    link_idle_from_us: u64,
    /// The end of the pause after the last read.
    pause_until_us: u64,
    /// The bytes that the leader must still read from disk for lagging followers, so that they
    /// catch up faster than the log grows.
    owed_bytes: u64,
    /// The follower that has had the last read. Followers take turns.
    last_peer: Option<NodeId>,
}

impl PeerReads {
    /// Notes a request of a client, at this node or at a follower.
    pub(crate) fn client_asked(&mut self, now_us: u64) {
        self.clients_until_us = now_us + CLIENTS_ACTIVE_US;
        self.link_idle_from_us = now_us + LINK_IDLE_US;
    }

    fn pause_after(&mut self, read: CallTotals, now_us: u64) {
        self.owed_bytes = self.owed_bytes.saturating_sub(read.bytes);
        let parts = if self.owed_bytes > 0 { HURRIED_TIME_PARTS } else { BOOKKEEPING_TIME_PARTS };
        self.pause_until_us = now_us + parts * read.took_us.min(PACING_SYNC_US_MAX);
    }
}

/// The data that a follower needs from the leader's disk.
#[derive(Clone, Copy)]
enum Awaited {
    EntriesFrom(Index),
    SnapshotChunk,
}

impl Replica {
    /// Reads for the next follower, if that is due. The next turn sends the bytes. Returns whether
    /// there was a read.
    pub(super) fn read_for_peer(&mut self, state: &State) -> Result<bool, StoreError> {
        self.raft.set_in_memory(self.store.in_memory());
        let now_us = self.clock.now_us;
        let last_peer = self.peer_reads.last_peer;
        let due = self.awaited_reads().filter(|(peer, _)| self.read_due_us(*peer) <= now_us);
        let next = due.min_by_key(|(peer, _)| (Some(*peer) <= last_peer, *peer));
        let Some((peer, awaited)) = next else { return Ok(false) };
        let ((), read) = self.measure_read(|replica| match awaited {
            Awaited::EntriesFrom(index) => replica.load_entries(index, state),
            Awaited::SnapshotChunk => {
                let history_bytes_max = replica.history_bytes_max_for(peer);
                replica.snapshot_handler().read_chunk(peer, history_bytes_max, state)
            }
        })?;
        self.peer_reads.last_peer = Some(peer);
        self.peer_reads.pause_after(read, now_us);
        self.raft.set_in_memory(self.store.in_memory());
        Ok(true)
    }

    /// Raises the bytes that must be read from disk for lagging followers in proportion to the
    /// batch that was just saved, so that they catch up faster than the log grows.
    pub(super) fn owe_reads_for_save(&mut self) {
        let follower_count = self.awaited_reads().count().max(1) as u64;
        let bytes = follower_count * CATCH_UP_PACE * self.store.last_batch_len();
        self.peer_reads.owed_bytes = (self.peer_reads.owed_bytes + bytes).min(OWED_READ_BYTES_MAX);
    }

    /// Returns whether snapshot transfers may run without a rate limit. They may if no client is
    /// using the cluster, or if nothing can be committed before a transfer ends.
    pub(super) fn may_fill_links(&self) -> bool {
        let is_idle = self.peer_reads.link_idle_from_us <= self.clock.now_us
            && self.raft.commit_index() == self.raft.log().last_index();
        is_idle || self.raft.commits_await_catch_up()
    }

    /// Returns the time at which the next disk read for a lagging follower is due, if any follower
    /// waits for one. The time may be in the past.
    pub(crate) fn next_read_us(&self) -> Option<u64> {
        self.awaited_reads().map(|(peer, _)| self.read_due_us(peer)).min()
    }

    /// Runs a step that reads from disk, and returns its result with the count, bytes and duration
    /// of its reads. The duration is also recorded, so that timeouts adapt to a slow disk.
    pub(super) fn measure_read<T>(
        &mut self,
        step: impl FnOnce(&mut Replica) -> Result<T, StoreError>,
    ) -> Result<(T, CallTotals), StoreError> {
        let before = self.store.disk_usage().of(DiskCall::Read);
        let result = step(self)?;
        let read = self.store.disk_usage().of(DiskCall::Read).since(before);
        if read.count > 0 {
            self.timing.has_read(read.took_us, self.clock.now_us);
        }
        Ok((result, read))
    }

    fn awaited_reads(&self) -> impl Iterator<Item = (NodeId, Awaited)> {
        let entries = self
            .raft
            .awaited_entries()
            .filter(|(_, index)| !self.store.is_unreadable_from(*index))
            .map(|(peer, index)| (peer, Awaited::EntriesFrom(index)));
        entries.chain(self.snapshots.waiting_peers().map(|peer| (peer, Awaited::SnapshotChunk)))
    }

    fn read_due_us(&self, peer: NodeId) -> u64 {
        let is_needed =
            self.raft.membership().voters.contains(&peer) && self.raft.commits_await_catch_up();
        if is_needed || self.snapshot_policy().is_short_of_credit(peer) {
            return 0;
        }
        self.peer_reads.pause_until_us.min(self.peer_reads.clients_until_us)
    }

    /// Returns how much history a snapshot for `peer` may have, by that peer's memory. The limit of
    /// the history follows the smallest member, so a shorter snapshot will soon be taken. Returns
    /// `None` if this node cannot take another snapshot.
    fn history_bytes_max_for(&self, peer: NodeId) -> Option<u64> {
        let budget = self.timing.history_budget(peer).unwrap_or_default();
        let can_retake = self.config.max_log_bytes != MaxLogBytes::Never && !self.is_disk_full();
        can_retake.then_some(budget.memory_bytes.into())
    }

    fn load_entries(&mut self, first: Index, state: &State) -> Result<(), StoreError> {
        // On a disk with a long latency, or beside long saves, only long reads gain on the log.
        match self.store.read_ahead(first, self.peer_reads.owed_bytes) {
            // The repair takes a snapshot, and the follower gets that.
            Err(StoreError::Corrupt { index, .. }) if index <= state.last_applied().index => Ok(()),
            read => read,
        }
    }
}
