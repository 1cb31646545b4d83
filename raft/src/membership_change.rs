//! Membership changes (dissertation 4): one voter at a time, and each only after the last is
//! committed.
//!
//! The newest membership in the log is in effect, committed or not (4.1). If its entry is
//! truncated, the one before it returns. So any majority of the old voters and any majority of the
//! new ones share a node, and no two leaders can be elected in one term.
//!
//! A new member begins as a learner: it receives the log and counts for nothing. Once it has caught
//! up ([`Raft::has_caught_up`]), it can be made a voter without a gap in which nothing is committed
//! (4.2.1).

use crate::entry::{EntryKind, EntryMeta};
use crate::membership::{Membership, ReplacedMembership};
use crate::message::Message;
use crate::progress::Progress;
use crate::raft::Raft;
use crate::replication::ProposeError;
use crate::role::{Leader, Role};
use crate::types::{EntryId, Index, NodeId};

/// Why a proposed membership change was refused. Nothing was appended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum MembershipError {
    /// The node accepts no proposals at present, because it is busy or does not lead.
    Proposal(ProposeError),
    /// The previous membership change, or the first entry of this leader's term, is not committed
    /// yet. Try again soon.
    Unsettled,
}

impl Raft {
    /// Proposes a membership change, by appending a log entry with a payload of this length. It
    /// takes effect at once.
    ///
    /// # Errors
    /// As for [`Raft::propose`], and `Unsettled` until the previous change and this leader's no-op
    /// are committed.
    ///
    /// # Panics
    /// If more than one voter is added or removed, or none would be left.
    pub fn propose_membership(
        &mut self,
        membership: Membership,
        payload_len: u32,
    ) -> Result<EntryId, MembershipError> {
        let changed = membership.voters.symmetric_difference(&self.membership.voters).count();
        assert!(
            changed <= 1,
            "{changed} voters would change at once: {:?} to {membership:?}",
            self.membership
        );
        assert!(!membership.voters.is_empty(), "the last voter would be removed");
        self.may_propose(payload_len).map_err(MembershipError::Proposal)?;
        // Without an entry of its own term a leader may not know of a change that was committed
        // before it (the flaw of 4.1 that was found in 2015).
        if !self.replaced.is_empty() || !self.own_term_committed() {
            return Err(MembershipError::Unsettled);
        }
        let meta = EntryMeta {
            index: self.log.last_index().next(),
            term: self.hard_state.term,
            payload_len,
            kind: EntryKind::Membership,
        };
        self.append_own(meta);
        self.membership_appended(meta.index, membership);
        Ok(meta.id())
    }

    /// Reports that the entry at `index`, which is in the log, holds this membership. Call it after
    /// each [`Raft::step`] for every new entry of [`EntryKind::Membership`], before any other
    /// input.
    ///
    /// # Panics
    /// If the log has no membership entry at `index`.
    pub fn membership_appended(&mut self, index: Index, membership: Membership) {
        assert_eq!(
            self.log.meta(index).map(|meta| meta.kind),
            Some(EntryKind::Membership),
            "{index} is no membership"
        );
        let before = core::mem::replace(&mut self.membership, membership);
        let before_index = core::mem::replace(&mut self.membership_index, index);
        if self.commit_index < index {
            self.replaced.push(ReplacedMembership {
                by: index,
                membership: before,
                index: before_index,
            });
        }
        self.membership_changed();
    }

    /// Undoes the membership changes of the truncated entries, which begin at `from`.
    pub(crate) fn membership_truncated(&mut self, from: Index) {
        while let Some(replaced) = self.replaced.truncated(from) {
            self.coverage.mark("a membership is truncated");
            self.membership = replaced.membership;
            self.membership_index = replaced.index;
        }
    }

    /// Whether this node may stand for election.
    pub(crate) fn may_stand(&self) -> bool {
        self.is_eligible() && self.cut_allows(self.log.last()) && !self.disk_stalled
    }

    /// Whether this node could be elected with the right log. One that was removed still can while
    /// that is not committed: perhaps only its log holds the removal, and nobody with a shorter log
    /// can be elected (dissertation 4.2.2).
    pub(crate) fn is_eligible(&self) -> bool {
        self.floor.is_none()
            && self.contradicted_at.is_none()
            && (self.membership.voters.contains(&self.config.id)
                || self.replaced.had_voter(self.config.id))
    }

    /// Adapts a leader's list of followers and its pending reads to a new membership.
    fn membership_changed(&mut self) {
        let Role::Leader(Leader { progress, now, .. }) = &mut self.role else { return };
        progress.retain(|peer, _| self.membership.contains(*peer));
        for peer in self.membership.members().filter(|peer| *peer != self.config.id) {
            progress
                .entry(peer)
                .or_insert_with(|| Progress::new(self.log.last_index().next(), *now));
        }
        self.confirm_reads(); // a smaller majority may have answered already
    }

    /// Hands over and steps down if this leader's removal is committed. It leads until then
    /// (dissertation 4.2.2).
    pub(crate) fn step_down_if_removed(&mut self) {
        if !self.is_leader()
            || self.membership.contains(self.config.id)
            || !self.replaced.is_empty()
        {
            return;
        }
        // It cannot wait for a successor to get the last entries, so the log comes first.
        let best = self
            .progress()
            .filter(|(peer, _)| self.membership.voters.contains(peer))
            .max_by_key(|(peer, progress)| (progress.match_index(), self.preference(*peer)));
        if let Some((peer, _)) = best {
            self.outbox.push((peer, Message::TimeoutNow { term: self.hard_state.term }));
        }
        self.coverage.mark("a leader that was removed steps down");
        self.step_down();
    }

    /// Whether a follower keeps up with this leader: it answers, and has lately needed at most one
    /// election timeout to receive all entries that it lacked.
    pub fn has_caught_up(&self, peer: NodeId) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        leader.progress.get(&peer).is_some_and(|progress| {
            progress.catch_up.is_done && progress.is_heard(self.timeouts.of_peer(peer))
        })
    }

    /// Whether this leader still waits to hear from `member`: it has been silent since the time
    /// `ticks`, but has not timed out yet. `ticks` counts from this leader's election, like
    /// `led_ticks`.
    pub fn awaits_answer_since(&self, member: NodeId, ticks: u64) -> bool {
        self.progress().any(|(peer, progress)| {
            peer == member
                && progress.last_heard <= ticks
                && progress.is_heard(self.timeouts.of_peer(peer))
        })
    }

    /// Returns the ticks since this node became leader, or 0 if it does not lead.
    pub fn led_ticks(&self) -> u64 {
        if let Role::Leader(leader) = &self.role { leader.now } else { 0 }
    }

    /// Whether this leader has heard from `member` after the time `ticks`, which counts from its
    /// election, like `led_ticks`. Always true for the leader itself.
    pub fn has_heard_since(&self, member: NodeId, ticks: u64) -> bool {
        let Role::Leader(leader) = &self.role else { return false };
        member == self.config.id
            || leader.progress.get(&member).is_some_and(|progress| ticks < progress.last_heard)
    }
}
