//! Which entries a leader can send without reading its disk.
//!
//! Raft sends only those. If a follower needs others, raft says so, and the caller reads them when
//! it has the time. So a follower that is far behind cannot keep the leader at its disk.

use alloc::sync::Arc;

use crate::entry::EntryMeta;
use crate::progress::{NextMessage, Progress};
use crate::raft::Raft;
use crate::replication::{Voters, window_max};
use crate::types::{Index, NodeId};

/// The entries whose payloads the caller has in memory. By default it has all.
#[derive(Clone, Default, Debug)]
pub struct InMemory {
    /// The index from which all entries are in memory.
    pub newest_from: Index,
    /// Consecutive older entries that the caller has read back from disk. They may be retained.
    pub loaded: Arc<[EntryMeta]>,
}

impl InMemory {
    /// Whether the entry at this index is in memory.
    pub fn contains(&self, index: Index) -> bool {
        self.newest_from <= index || self.loaded(index).is_some()
    }

    /// Returns the entry at this index if it was read back from disk.
    pub(crate) fn loaded(&self, index: Index) -> Option<EntryMeta> {
        let offset = index.0.checked_sub(self.loaded.first()?.index.0)?;
        self.loaded.get(usize::try_from(offset).ok()?).copied()
    }
}

impl Raft {
    /// Sets which entries are in memory. The appends of [`Raft::take_ready`] contain no others.
    pub fn set_in_memory(&mut self, in_memory: InMemory) {
        let newest_from = in_memory.newest_from.max(self.log.retained_index().next());
        self.in_memory = InMemory { newest_from, ..in_memory };
    }

    /// Returns the followers that could take entries now if those were in memory, each with the
    /// first one that it lacks. A follower is listed only once the leader has found the index at
    /// which their logs agree.
    pub fn awaited_entries(&self) -> impl Iterator<Item = (NodeId, Index)> {
        let max = window_max(&self.config);
        self.progress().filter_map(move |(peer, progress)| {
            let is_awaited = progress.is_replicating()
                && !self.in_memory.contains(progress.next_index())
                && progress.sending(self.log.last_index(), max) == NextMessage::Entries;
            is_awaited.then_some((peer, progress.next_index()))
        })
    }

    /// Whether new entries cannot be committed until lagging followers catch up, because this
    /// leader has no majority without those that need old entries from disk, or a snapshot.
    pub fn commits_await_catch_up(&self) -> bool {
        !self.is_majority(Voters::All, |peer, timeout| {
            peer.could_lead(timeout) && self.gets_newest(peer)
        })
    }

    /// Whether a follower is connected, and needs neither a snapshot nor old entries from disk.
    pub(crate) fn gets_newest(&self, peer: &Progress) -> bool {
        peer.is_replicating() && self.in_memory.newest_from <= peer.next_index()
    }
}
