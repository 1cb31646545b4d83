//! Followers that the majority does not need get several small entries in one append.
//!
//! A client that writes one entry after another costs each follower a message, a sync and a reply per entry. So in such a *streak* the leader defers
//! appends to the followers that were too late for the last commit. After a few entries it sends to all again, and the first to reply form the next majority.
//!
//! To a follower this is only a slow network, so safety does not depend on it.

use alloc::vec::Vec;

use crate::limits::{DEFERRED_ENTRIES_MAX, STREAK_COMMITS_MIN};
use crate::types::NodeId;

/// The appends that a leader defers.
#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct Deferral {
    /// Commits in this streak, counted up to `STREAK_COMMITS_MIN`.
    commit_count: u32,
    has_committed_since_tick: bool,
    followers: Vec<NodeId>,
    /// How much more may be deferred.
    entries_left: u32,
    bytes_left: usize,
}

impl Deferral {
    /// Whether appends to this follower are deferred.
    pub(crate) fn includes(&self, follower: NodeId) -> bool {
        self.followers.contains(&follower)
    }

    /// The whole log is committed. The `late` followers were sent all of it, but have not acknowledged it yet.
    pub(crate) fn committed(&mut self, late: impl Iterator<Item = NodeId>, bytes_max: usize) {
        self.has_committed_since_tick = true;
        self.commit_count = STREAK_COMMITS_MIN.min(self.commit_count + 1);
        if self.commit_count == STREAK_COMMITS_MIN && self.followers.is_empty() {
            self.followers.extend(late);
            (self.entries_left, self.bytes_left) = (DEFERRED_ENTRIES_MAX, bytes_max);
        }
    }

    /// The leader has appended an entry. If that exceeds a limit, all followers get it, together with the deferred ones.
    pub(crate) fn appended(&mut self, encoded_len: usize) {
        if self.entries_left == 0 || self.bytes_left < encoded_len {
            self.followers.clear();
        } else {
            self.entries_left -= 1;
            self.bytes_left -= encoded_len;
        }
    }

    /// A whole tick without a commit ends the streak: the client has paused, or a follower of the majority has failed.
    pub(crate) fn tick(&mut self) {
        if !core::mem::take(&mut self.has_committed_since_tick) {
            self.end();
        }
    }

    /// Ends the streak: all followers get their entries now.
    pub(crate) fn end(&mut self) {
        *self = Deferral::default();
    }
}
