//! Reads old entries and snapshots for the followers and archivers that are behind. They take
//! turns, with one long read each.

use data::StoreError;
use raft::{Index, NodeId};

use crate::config::MaxLogBytes;
use crate::limits::{INFLIGHT_BYTES_MAX, READ_BYTES_MIN, READ_PACE};
use crate::replica::Replica;
use crate::state::State;

/// The state of a node's reads for others.
#[derive(Default)]
pub(crate) struct PeerReads {
    /// The bytes by which the log has grown since the last read.
    pub(super) written_bytes: u64,
    /// The reader that has had the last turn.
    last: Option<Reader>,
}

/// Somebody who waits for data from this node's disk.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Reader {
    /// A follower that needs the entries from this index on.
    Follower(NodeId, Index),
    /// A peer that needs the next bytes of a snapshot.
    Receiver(NodeId),
    /// An archiver that needs the entries from this index on.
    Archiver(Index),
}

impl Reader {
    fn peer(self) -> Option<NodeId> {
        match self {
            Reader::Follower(peer, _) | Reader::Receiver(peer) => Some(peer),
            Reader::Archiver(_) => None,
        }
    }
}

impl Replica {
    /// Returns the reader whose turn is next, if any waits.
    pub(super) fn next_reader(&self) -> Option<Reader> {
        let followers = self.raft.awaited_entries();
        let followers = followers.filter(|(_, first)| !self.store.is_unreadable_from(*first));
        let readers = followers
            .map(|(peer, first)| Reader::Follower(peer, first))
            .chain(self.snapshots.waiting_peers().map(Reader::Receiver))
            .chain(self.entry_for_archiver().map(Reader::Archiver));
        let last = self.peer_reads.last.map(Reader::peer);
        readers.min_by_key(|reader| (Some(reader.peer()) <= last, reader.peer()))
    }

    /// Whether the read for this reader must not wait: commits wait for it, or else it would not
    /// gain on the log.
    pub(super) fn is_overdue(&self, reader: Reader) -> bool {
        let is_voter = |peer: NodeId| self.raft.membership().voters.contains(&peer);
        reader.peer().is_some_and(is_voter) && self.raft.commits_await_catch_up()
            || self.read_len() <= READ_PACE * self.peer_reads.written_bytes
    }

    /// Starts a read for the `next_reader`.
    pub(super) fn read_for_next_reader(&mut self) -> Result<(), StoreError> {
        let Some(reader) = self.next_reader() else { return Ok(()) };
        self.peer_reads = PeerReads { written_bytes: 0, last: Some(reader) };
        let len = self.read_len();
        match reader {
            Reader::Follower(_, first) => self.read_entries(first),
            Reader::Receiver(peer) => self.snapshot_handler().read_for(peer, len),
            Reader::Archiver(first) => {
                self.log_readers.wanted = None;
                self.read_entries(first)
            }
        }
    }

    /// Starts to read the entries from `first` on.
    pub(super) fn read_entries(&mut self, first: Index) -> Result<(), StoreError> {
        self.store.read_ahead(first, self.read_len())
    }

    /// Returns the length of a read. Reads and saves alternate, so only one that is longer than a
    /// save gains on the log.
    fn read_len(&self) -> u64 {
        let paced = READ_PACE * self.store.last_batch_len();
        paced.clamp(READ_BYTES_MIN, INFLIGHT_BYTES_MAX as u64)
    }

    /// Passes the bytes of a snapshot to their transfer, if a read has brought some.
    pub(super) fn take_snapshot_part(&mut self, state: &State) {
        if let Some(part) = self.store.take_snapshot_part()
            && let Some(Reader::Receiver(peer)) = self.peer_reads.last
        {
            let history_bytes_max = self.history_bytes_max_for(peer);
            self.snapshot_handler().part_read(peer, part, history_bytes_max, state);
        }
    }

    /// Returns how much history a snapshot for `peer` may have, by that peer's memory. The limit of
    /// the history follows the smallest member, so a shorter snapshot will soon be taken. Returns
    /// `None` if this node cannot take another snapshot.
    fn history_bytes_max_for(&self, peer: NodeId) -> Option<u64> {
        let budget = self.timing.history_budget(peer).unwrap_or_default();
        let can_retake = self.config.max_log_bytes != MaxLogBytes::Never && !self.is_disk_full();
        can_retake.then_some(budget.memory_bytes.into())
    }
}
