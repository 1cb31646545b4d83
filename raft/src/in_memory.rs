//! Which entries a leader can send without reading its disk.
//!
//! Raft sends only those. If a follower needs others, raft says so, and the caller reads them when
//! it has the time. So a follower that is far behind cannot keep the leader at its disk.

use core::ops::Range;

use crate::progress::NextMessage;
use crate::raft::Raft;
use crate::replication::{Voters, window_max};
use crate::types::{Index, NodeId};

/// The entries whose payloads the caller has in memory. By default it has all.
#[derive(Clone, Default, Debug)]
pub struct InMemory {
    /// The index from which all entries are in memory.
    pub newest_from: Index,
    /// A range of older entries that the caller has read back from disk.
    pub loaded: Range<Index>,
}

impl InMemory {
    /// Whether the entry at this index is in memory.
    pub fn contains(&self, index: Index) -> bool {
        self.newest_from <= index || self.loaded.contains(&index)
    }
}

impl Raft {
    /// Sets which entries are in memory. The appends of [`Raft::take_ready`] contain no others.
    pub fn set_in_memory(&mut self, in_memory: InMemory) {
        self.in_memory = in_memory;
    }

    /// Returns the followers that could take entries now if those were in memory, each with the
    /// first one that it lacks. A follower is listed only once the leader has found the index at
    /// which their logs agree.
    pub fn awaited_entries(&self) -> impl Iterator<Item = (NodeId, Index)> {
        self.progress().filter_map(|(peer, progress)| {
            let max = window_max(&self.config, self.timeouts.slowness(peer));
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
            peer.could_lead(timeout)
                && peer.is_replicating()
                && self.in_memory.newest_from <= peer.next_index()
        })
    }
}
