//! Linearizable reads without a log entry (dissertation 6.4).
//!
//! A leader notes its commit index and sends a heartbeat to all voters. Once a majority has
//! answered it, the read may be served at that index. Many reads share such a round. Rounds are
//! numbered, so that a reply to an earlier one does not count for a later one; the number goes with
//! the incarnation of the process, since a restarted one counts from 1 again. A follower requests
//! such an index from its leader and reads its own state. There are no leases: no clock is trusted.
//!
//! The messages of rounds are most of the work of a leader that serves many reads. So only the
//! first round of a tick goes to all voters. While nothing is written, the others go to the
//! majority that has answered that one first. If one of these fails, the next tick asks all voters
//! again.

use core::mem;

use crate::limits::READS_MAX;
use crate::message::{Message, ReadTag};
use crate::pending_reads::{PendingRequest, ReadError, ReadId, ReadOrigin};
use crate::raft::Raft;
use crate::role::{Leader, Role};
use crate::types::{EntryId, Index, NodeId};

impl Raft {
    /// Starts a linearizable read. It is returned in [`Released::reads`](crate::Released::reads)
    /// with the index to apply before answering, or in
    /// [`Released::reads_failed`](crate::Released::reads_failed).
    ///
    /// # Errors
    /// `NoLeader` if this node knows no leader, and `Busy` if too many reads are pending.
    pub fn read(&mut self, id: ReadId) -> Result<(), ReadError> {
        match &mut self.role {
            Role::Leader(leader) => leader.reads.push(ReadOrigin::Here(id)),
            Role::Follower(follower) if follower.leader.is_some() => {
                if follower.reads.count >= READS_MAX {
                    return Err(ReadError::Busy);
                }
                follower.reads.count += 1;
                follower.reads.waiting.push(id);
                Ok(())
            }
            _ => Err(ReadError::NoLeader),
        }
    }

    /// Queues a follower's request for a read index. If too many reads are pending, the request is
    /// dropped, and times out at the follower.
    pub(crate) fn handle_read_index(&mut self, from: NodeId, tag: ReadTag) {
        if let Role::Leader(leader) = &mut self.role {
            let _dropped_if_busy = leader.reads.push(ReadOrigin::Follower(from, tag));
        }
    }

    /// Confirms the reads that waited for this reply of the leader. Only replies to requests of
    /// this process and this leadership count.
    pub(crate) fn handle_read_index_reply(&mut self, from: NodeId, tag: ReadTag, index: Index) {
        let Role::Follower(follower) = &mut self.role else { return };
        if tag.incarnation != self.config.incarnation {
            return self.coverage.mark("a follower gets a read reply for an earlier incarnation");
        }
        if follower.leader != Some(from) {
            return;
        }
        let Some(asked) = follower.reads.asked.remove(&tag.round) else { return };
        follower.reads.count -= asked.reads.len();
        // This reply may come before any append has compared the logs. It names a committed entry
        // of the leader's own term.
        if index < asked.commit_index {
            self.set_contradicted(index.next());
        }
        self.is_contradicted_by(EntryId { index, term: self.hard_state.term }, index);
        if self.contradicted_at.is_some() {
            self.read_results.failed.extend(asked.reads);
        } else {
            self.read_results.confirmed.extend(asked.reads.into_iter().map(|read| (read, index)));
        }
    }

    /// Whether reads are waiting whose confirmation can start now: with a round of heartbeats on a
    /// leader, or a `ReadIndex` request on a follower.
    pub(crate) fn can_start_reads(&self) -> bool {
        match &self.role {
            Role::Leader(leader) => leader.reads.needs_round() && self.own_term_committed(),
            Role::Follower(follower) => follower.reads.has_waiting(),
            _ => false,
        }
    }

    /// Starts one round of heartbeats that confirms this node's leadership for all waiting reads.
    /// Returns whether it did.
    ///
    /// Waits until an entry of this term is committed: before that a leader may not know everything
    /// that was committed in earlier terms.
    pub(crate) fn start_read_round(&mut self) -> bool {
        if !self.can_start_reads() {
            return false;
        }
        let Role::Leader(leader) = &mut self.role else { return false };
        self.read_rounds += 1;
        // A voter that syncs entries answers late.
        let is_idle = |voter| {
            leader
                .progress
                .get(&voter)
                .is_some_and(|peer| peer.match_index() == self.log.last_index())
        };
        let is_quick = |voter| {
            voter == self.config.id || leader.reads.quickest.contains(&voter) && is_idle(voter)
        };
        let asks_all = leader.reads.quickest.is_empty() || !self.membership.is_quorum(is_quick);
        leader.reads.start_round(self.read_rounds, self.commit_index, asks_all);
        true
    }

    /// Creates the one `ReadIndex` message with which a follower asks its leader about all waiting
    /// reads, and returns it with its receiver.
    pub(crate) fn ask_for_read_index(&mut self) -> Option<(NodeId, Message)> {
        let Role::Follower(follower) = &mut self.role else { return None };
        let leader = follower.leader?;
        if !follower.reads.has_waiting() {
            return None;
        }
        self.read_rounds += 1;
        let tag = ReadTag { incarnation: self.config.incarnation, round: self.read_rounds };
        let asked = PendingRequest {
            reads: mem::take(&mut follower.reads.waiting),
            commit_index: self.commit_index,
            ticks: 0,
        };
        follower.reads.asked.insert(tag.round, asked);
        Some((leader, Message::ReadIndex { term: self.hard_state.term, tag }))
    }

    /// Records that a voter has answered a round of heartbeats for confirming reads. The reply is
    /// ignored if its tag is from before a restart, or has an unknown round number.
    pub(crate) fn acknowledge_round(&mut self, from: NodeId, tag: ReadTag) {
        let Role::Leader(leader) = &mut self.role else { return };
        if tag.incarnation != self.config.incarnation || self.read_rounds < tag.round {
            return;
        }
        if let Some(progress) = leader.progress.get_mut(&from) {
            progress.round_acked = progress.round_acked.max(tag.round);
        }
    }

    /// Confirms the pending reads of each round of heartbeats that a majority has answered. An
    /// answer also counts for all earlier rounds.
    pub(crate) fn confirm_reads(&mut self) {
        let Role::Leader(Leader { reads, progress, .. }) = &mut self.role else { return };
        if reads.rounds.is_empty() {
            return;
        }
        let me = self.config.id;
        let newest = self.read_rounds;
        let confirmed = self.membership.agreed(|voter| {
            if voter == me { newest } else { progress.get(&voter).map_or(0, |p| p.round_acked) }
        });
        while let Some(round) = reads.rounds.pop_front_if(|round| round.number <= confirmed) {
            reads.count -= round.origins.len();
            if round.asks_all && reads.quickest.is_empty() {
                reads.quickest.extend(
                    progress
                        .iter()
                        .filter(|(_, peer)| round.number <= peer.round_acked)
                        .map(|(voter, _)| voter),
                );
            }
            for origin in round.origins {
                match origin {
                    ReadOrigin::Here(read) => self.read_results.confirmed.push((read, round.index)),
                    ReadOrigin::Follower(follower, tag) => {
                        let reply = Message::ReadIndexReply {
                            term: self.hard_state.term,
                            tag,
                            index: round.index,
                        };
                        self.outbox.push((follower, reply));
                    }
                }
            }
        }
    }
}
