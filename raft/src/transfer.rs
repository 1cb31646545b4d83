//! Leader transfer (dissertation 3.10): the leader stops accepting proposals, waits until
//! everything is committed and the chosen voter has all of it, and then tells it to stand for
//! election at once. If the wait or the election takes longer than an election timeout, the leader
//! goes on as before.

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::message::Message;
use crate::raft::Raft;
use crate::role::{ElectionReason, Leader, Role, Transfer};
use crate::types::NodeId;

/// Why a leadership transfer was refused. The present leader stays.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum TransferError {
    /// This node does not lead.
    NotLeader,
    /// The chosen node does not vote.
    NotAVoter,
    /// The chosen node, or every other voter, is unreachable, lacks too many entries, or has a full
    /// or stalled disk.
    Behind,
}

impl Raft {
    /// Starts to hand leadership to `to`, or to the [`Raft::successor`] if that is `None`.
    /// Returns the choice. It replaces a transfer under way; a transfer to this node itself only
    /// ends that one. Meanwhile [`Raft::propose`] returns
    /// [`ProposeError::Busy`](crate::ProposeError::Busy).
    ///
    /// # Errors
    /// If this node does not lead, `to` does not vote, or no suitable voter has caught up.
    pub fn transfer_leadership(&mut self, to: Option<NodeId>) -> Result<NodeId, TransferError> {
        let me = self.config.id;
        let to = match to {
            _ if !self.is_leader() => return Err(TransferError::NotLeader),
            Some(to) if !self.membership.voters.contains(&to) => {
                return Err(TransferError::NotAVoter);
            }
            Some(to) if to == me || self.can_take_over(to) => to,
            Some(_) => return Err(TransferError::Behind),
            None => self.successor().ok_or(TransferError::Behind)?,
        };
        if let Role::Leader(leader) = &mut self.role {
            let until = leader.now + u64::from(self.timeouts.of_peer(to).save_ticks);
            leader.transfer =
                (to != me).then_some(Transfer { to, until, is_sent: false, was_sent: false });
        }
        Ok(to)
    }

    /// Sets the order in which voters are chosen as the next leader. Voters that are missing come
    /// last, and among them the longest log decides.
    pub fn set_successors(&mut self, best_first: Vec<NodeId>) {
        self.successors = best_first;
    }

    /// Returns the best voter that could take over from this leader now.
    pub fn successor(&self) -> Option<NodeId> {
        let fit = self.progress().filter(|(peer, _)| self.can_take_over(*peer));
        let best =
            fit.max_by_key(|(peer, progress)| (self.preference(*peer), progress.match_index()));
        best.map(|(peer, _)| peer)
    }

    /// Returns a sort key for `peer` that is greater for a more preferred next leader, or `None` if
    /// `set_successors` has not listed it.
    pub(crate) fn preference(&self, peer: NodeId) -> Option<Reverse<usize>> {
        self.successors.iter().position(|other| *other == peer).map(Reverse)
    }

    fn can_take_over(&self, peer: NodeId) -> bool {
        let can_save = self
            .progress()
            .any(|(id, progress)| id == peer && !progress.disk_full && !progress.disk_stalled);
        can_save && self.membership.voters.contains(&peer) && self.has_caught_up(peer)
    }

    /// Returns the voter to which this leader is handing over.
    pub fn transferring_to(&self) -> Option<NodeId> {
        if let Role::Leader(leader) = &self.role {
            leader.transfer.as_ref().map(|transfer| transfer.to)
        } else {
            None
        }
    }

    /// Returns the `TimeoutNow` message that makes the target of a leadership transfer campaign,
    /// with its receiver, if it can be sent now.
    pub(crate) fn timeout_now(&self) -> Option<(NodeId, Message)> {
        let Role::Leader(Leader { transfer: Some(transfer), progress, .. }) = &self.role else {
            return None;
        };
        let last = self.log.last_index();
        let has_all = self.commit_index == last
            && progress.get(&transfer.to).is_some_and(|progress| progress.match_index() == last);
        (has_all && !transfer.is_sent)
            .then_some((transfer.to, Message::TimeoutNow { term: self.hard_state.term }))
    }

    pub(crate) fn push_timeout_now(&mut self) {
        let message = self.timeout_now();
        if let Role::Leader(Leader { transfer: Some(transfer), now, .. }) = &mut self.role
            && message.is_some()
        {
            transfer.is_sent = true;
            // A new entry would cost the candidate its election, and the term its leader.
            if !core::mem::replace(&mut transfer.was_sent, true) {
                transfer.until = *now + u64::from(self.timeouts.of_peer(transfer.to).save_ticks);
            }
        }
        self.outbox.extend(message);
    }

    /// Abandons a leadership transfer if it has timed out. Otherwise, if `heartbeat_due`, schedules
    /// its `TimeoutNow` message to be sent again.
    pub(crate) fn tick_transfer(&mut self, heartbeat_due: bool) {
        let Role::Leader(Leader { transfer, now, .. }) = &mut self.role else { return };
        if transfer.take_if(|transfer| transfer.until <= *now).is_some() {
            self.coverage.mark("a transfer of leadership is abandoned");
        }
        if let Some(transfer) = transfer
            && heartbeat_due
        {
            transfer.is_sent = false;
        }
    }

    /// Stands for election at once, because the leader hands over to this node. It skips the
    /// pre-vote, since the others still hear that leader.
    pub(crate) fn handle_timeout_now(&mut self, from: NodeId) {
        let is_from_leader =
            matches!(&self.role, Role::Follower(follower) if follower.leader == Some(from));
        if is_from_leader
            && self.may_stand()
            && !self.disk_full
            && self.membership.voters.contains(&self.config.id)
        {
            let timer = self.normal_timer();
            self.become_candidate(timer, ElectionReason::Transfer, Vec::new());
        }
    }
}
