//! The queues of pending reads. A leader's reads wait for a majority, and a follower's for its
//! leader.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;
use core::mem;

use crate::limits::READS_MAX;
use crate::message::ReadTag;
use crate::types::{Index, NodeId};

/// The id that the caller gives to a read, to recognise its result.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadId(pub u64);

/// Why a read cannot be accepted.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ReadError {
    /// This node does not lead and knows no leader.
    NoLeader,
    /// There are `READS_MAX` pending reads already.
    Busy,
}

/// Who has asked a leader for a read: its own caller, or a follower.
#[derive(Clone, Copy, Hash, Debug)]
pub(crate) enum ReadOrigin {
    Here(ReadId),
    Follower(NodeId, ReadTag),
}

/// A read round: a set of heartbeats that confirms the leader for a batch of reads.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Round {
    pub(crate) number: u64,
    /// The leader's commit index when this round of heartbeats began. Its reads are answered once
    /// that index is applied.
    pub(crate) index: Index,
    pub(crate) origins: Vec<ReadOrigin>,
    /// Whether this round's heartbeats went to all voters, and not only to those that were quickest
    /// to answer an earlier round.
    pub(crate) asks_all: bool,
}

/// Pending reads of a leader.
#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct LeaderReads {
    pub(crate) waiting: Vec<ReadOrigin>,
    /// The rounds of heartbeats that still wait for a majority to confirm their reads, oldest
    /// first.
    pub(crate) rounds: VecDeque<Round>,
    /// The total number of the leader's pending reads: those in `waiting` and in `rounds`.
    pub(crate) count: usize,
    /// The voters that were first to answer a round of heartbeats that went to all. Further reads
    /// are confirmed with only these voters, until the next tick clears the list.
    pub(crate) quickest: Vec<NodeId>,
}

/// Pending reads of a follower.
#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct FollowerReads {
    pub(crate) waiting: Vec<ReadId>,
    pub(crate) asked: BTreeMap<u64, PendingRequest>,
    /// The total number of the follower's pending reads: those in `waiting` and in `asked`.
    pub(crate) count: usize,
}

/// A follower's `ReadIndex` request, with the reads that wait for its reply.
#[derive(Clone, Hash, Debug)]
pub(crate) struct PendingRequest {
    pub(crate) reads: Vec<ReadId>,
    /// The follower's commit index when it asked. No correct answer is below it.
    pub(crate) commit_index: Index,
    pub(crate) ticks: u32,
}

/// The confirmed and failed reads that `take_released` has not returned yet.
#[derive(Clone, Hash, Debug, Default)]
pub(crate) struct ReadResults {
    pub(crate) confirmed: Vec<(ReadId, Index)>,
    pub(crate) failed: Vec<ReadId>,
}

impl LeaderReads {
    pub(crate) fn push(&mut self, origin: ReadOrigin) -> Result<(), ReadError> {
        if self.count >= READS_MAX {
            return Err(ReadError::Busy);
        }
        self.count += 1;
        self.waiting.push(origin);
        Ok(())
    }

    /// Whether the leader must send a new round of heartbeats to confirm reads: reads are waiting,
    /// or a round that asked only the quickest voters was still unanswered at a tick.
    pub(crate) fn needs_round(&self) -> bool {
        !self.waiting.is_empty()
            || self.quickest.is_empty() && self.rounds.back().is_some_and(|round| !round.asks_all)
    }

    /// Whether `voter` gets a heartbeat in the newest round that confirms reads.
    pub(crate) fn asks(&self, voter: NodeId) -> bool {
        self.rounds.back().is_some_and(|round| round.asks_all) || self.quickest.contains(&voter)
    }

    /// Returns the number of the newest unfinished round of heartbeats for confirming reads.
    pub(crate) fn newest_round(&self) -> Option<u64> {
        self.rounds.back().map(|round| round.number)
    }

    pub(crate) fn start_round(&mut self, number: u64, index: Index, asks_all: bool) {
        self.rounds.push_back(Round {
            number,
            index,
            origins: mem::take(&mut self.waiting),
            asks_all,
        });
    }

    /// Returns the ids of the pending reads of this node itself, which fail when leadership ends.
    pub(crate) fn ids(self) -> impl Iterator<Item = ReadId> {
        let asked = self.rounds.into_iter().flat_map(|round| round.origins);
        asked.chain(self.waiting).filter_map(|origin| match origin {
            ReadOrigin::Here(read) => Some(read),
            ReadOrigin::Follower(..) => None, // its own timeout ends it, or its next term
        })
    }
}

impl FollowerReads {
    pub(crate) fn has_waiting(&self) -> bool {
        !self.waiting.is_empty()
    }

    /// Returns the ids of all pending reads.
    pub(crate) fn ids(self) -> impl Iterator<Item = ReadId> {
        self.asked.into_values().flat_map(|asked| asked.reads).chain(self.waiting)
    }

    /// Ages the unanswered `ReadIndex` requests by `ticks`, and removes and returns the reads of
    /// those that have timed out.
    pub(crate) fn tick(&mut self, ticks: u32, ticks_max: u32) -> Vec<ReadId> {
        let mut overdue = Vec::new();
        self.asked.retain(|_, asked| {
            asked.ticks = asked.ticks.saturating_add(ticks);
            if asked.ticks >= ticks_max {
                overdue.append(&mut asked.reads);
            }
            asked.ticks < ticks_max
        });
        self.count -= overdue.len();
        overdue
    }
}
