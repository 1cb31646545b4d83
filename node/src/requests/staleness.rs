//! The age of the applied state, which a stale read returns to its client.
//!
//! It is the time since the state last contained everything that the leader had committed. A
//! heartbeat alone does not make the state younger: a node that waits for a snapshot or for disk
//! space gets heartbeats all the time. The unknown delay of the leader's messages is not counted.

use raft::Index;

/// A commit index of the leader, and when this node learnt it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
struct CommitMark {
    commit_index: Index,
    heard_us: u64,
}

/// Tracks how long ago the applied state was last up to date.
#[derive(Default)]
pub(crate) struct Staleness {
    /// When the state last contained everything committed.
    complete_us: Option<u64>,
    /// The oldest and the newest of the leader's commit indexes that this node has learnt but not
    /// yet applied. Under load new ones come faster than the oldest is reached.
    awaited: Option<(CommitMark, CommitMark)>,
}

impl Staleness {
    /// Notes that the leader has committed everything up to `commit_index`.
    pub(crate) fn heard(&mut self, commit_index: Index, now_us: u64) {
        let newest = CommitMark { commit_index, heard_us: now_us };
        self.awaited = Some((self.awaited.map_or(newest, |(oldest, _)| oldest), newest));
    }

    /// Notes that this node has applied everything up to `applied_index`.
    pub(crate) fn applied(&mut self, applied_index: Index) {
        while let Some((oldest, newest)) = self.awaited
            && oldest.commit_index <= applied_index
        {
            self.complete_us = Some(oldest.heard_us);
            self.awaited = (oldest != newest).then_some((newest, newest));
        }
    }

    /// Returns the age of the state, or `None` if it has not been up to date since the node
    /// started.
    pub(crate) fn ms(&self, now_us: u64) -> Option<u64> {
        self.complete_us.map(|complete_us| now_us.saturating_sub(complete_us) / 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staleness_falls_only_when_the_leaders_commit_index_is_applied_and_not_just_heard() {
        let mut age = Staleness::default();
        age.heard(Index(5), 1_000);
        age.applied(Index(4));
        assert_eq!(age.ms(9_000), None);
        age.applied(Index(5));
        assert_eq!(age.ms(9_000), Some(8));
        for second in 1..60 {
            age.heard(Index(7), second * 1_000_000);
            age.applied(Index(6));
        }
        assert_eq!(age.ms(60_000_000), Some(59_999));
        age.applied(Index(7));
        assert_eq!(age.ms(60_000_000), Some(1_000));
    }

    #[test]
    fn a_state_that_always_lags_slightly_is_reported_as_slightly_old() {
        let mut age = Staleness::default();
        for now_ms in 0..1_000 {
            age.heard(Index(now_ms), now_ms * 1_000);
            age.applied(Index(now_ms.saturating_sub(20)));
        }
        assert!(
            age.ms(1_000_000).is_some_and(|ms| (20..=41).contains(&ms)),
            "{:?}",
            age.ms(1_000_000)
        );
    }
}
