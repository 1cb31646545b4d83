//! The four roles, each with its own state. For example, only a leader has `progress`.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::fmt;

use crate::pending_reads::{FollowerReads, LeaderReads};
use crate::progress::Progress;
use crate::types::{EntryId, Index, NodeId};

/// The role of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum RoleName {
    /// The node follows a leader, or waits for one.
    Follower,
    /// The node asks for pre-votes before it starts an election (dissertation 9.6).
    PreCandidate,
    /// The node asks for votes in its term.
    Candidate,
    /// The node is the leader of its term.
    Leader,
}

/// Why a node stands for election.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ElectionReason {
    /// The node has heard no leader for an election timeout.
    Silence,
    /// The process of the node's leader has ended ([`crate::Raft::leader_lost`]).
    LeaderEnded,
    /// The node's leader hands over to it.
    Transfer,
}

impl fmt::Display for ElectionReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            ElectionReason::Silence => "no leader was heard for an election timeout",
            ElectionReason::LeaderEnded => "the leader's process has ended",
            ElectionReason::Transfer => "the leader hands over",
        })
    }
}

#[derive(Clone, Debug)]
pub(crate) enum Role {
    Follower(Follower),
    PreCandidate(VoteTally),
    Candidate(VoteTally),
    Leader(Leader),
}

/// The election timer.
#[derive(Clone, Debug, Default)]
pub(crate) struct Timer {
    /// The ticks since a leader was heard, a vote was given, or an attempt began.
    pub(crate) ticks: u32,
    /// The election timeout in ticks, before `Raft::scaled_timeout` lengthens it for slow disks and
    /// links.
    pub(crate) timeout_ticks: u32,
    /// The remaining number of election attempts with a very short timeout, which a node makes when
    /// it knows that its leader's process has ended. Otherwise `None`.
    pub(crate) quick_attempts_left: Option<u32>,
    /// Whether the election timeout is not lengthened for slow disks and links, because the leader
    /// is known to be gone and there is no slow message to wait for.
    pub(crate) is_prompt: bool,
}

#[derive(Clone, Debug)]
pub(crate) struct Follower {
    /// The leader of this term, if known.
    pub(crate) leader: Option<NodeId>,
    pub(crate) timer: Timer,
    pub(crate) reads: FollowerReads,
    /// The newest snapshot offered by the leader.
    pub(crate) offered: Option<EntryId>,
}

impl Follower {
    /// Creates a follower that has heard nothing from this leader yet.
    pub(crate) fn new(leader: Option<NodeId>, timer: Timer) -> Follower {
        Follower { leader, timer, reads: FollowerReads::default(), offered: None }
    }
}

/// Votes or pre-votes of an election.
#[derive(Clone, Debug)]
pub(crate) struct VoteTally {
    pub(crate) answers: BTreeMap<NodeId, bool>,
    /// The voters that have granted this candidate a pre-vote; empty for a pre-candidate. Until one
    /// of them answers, the candidate waits as long as that voter may need, even if other nodes are
    /// faster.
    pub(crate) supporters: Vec<NodeId>,
    pub(crate) timer: Timer,
    pub(crate) reason: ElectionReason,
}

#[derive(Clone, Debug)]
pub(crate) struct Leader {
    /// The replication state of every other member.
    pub(crate) progress: BTreeMap<NodeId, Progress>,
    /// Ticks since the election.
    pub(crate) now: u64,
    /// When heartbeats were last due.
    pub(crate) heartbeat_at: u64,
    /// Whether heartbeats must be sent with the next `take_ready`.
    pub(crate) heartbeat_due: bool,
    /// Whether followers must be told the new commit index with the next `take_ready`.
    pub(crate) commit_update_due: bool,
    /// The index of this term's no-op entry. Reads wait until it is committed.
    pub(crate) noop_index: Index,
    /// Encoded length of this leader's uncommitted entries.
    pub(crate) uncommitted_bytes: usize,
    pub(crate) reads: LeaderReads,
    /// The transfer of leadership under way.
    pub(crate) transfer: Option<Transfer>,
}

/// A transfer of leadership that is under way.
#[derive(Clone, Hash, Debug)]
pub(crate) struct Transfer {
    pub(crate) to: NodeId,
    /// When the transfer is abandoned, by the leader's clock.
    pub(crate) until: u64,
    /// Whether `TimeoutNow` was sent since the last heartbeat. It is repeated with each one, since
    /// messages can be lost.
    pub(crate) is_sent: bool,
    /// Whether `TimeoutNow` was sent at least once.
    pub(crate) was_sent: bool,
}

impl Role {
    pub(crate) fn name(&self) -> RoleName {
        match self {
            Role::Follower(_) => RoleName::Follower,
            Role::PreCandidate(_) => RoleName::PreCandidate,
            Role::Candidate(_) => RoleName::Candidate,
            Role::Leader(_) => RoleName::Leader,
        }
    }

    /// Returns the election timer, or `None` for a leader.
    pub(crate) fn timer(&self) -> Option<&Timer> {
        match self {
            Role::Follower(follower) => Some(&follower.timer),
            Role::PreCandidate(tally) | Role::Candidate(tally) => Some(&tally.timer),
            Role::Leader(_) => None,
        }
    }

    pub(crate) fn timer_mut(&mut self) -> Option<&mut Timer> {
        match self {
            Role::Follower(follower) => Some(&mut follower.timer),
            Role::PreCandidate(tally) | Role::Candidate(tally) => Some(&mut tally.timer),
            Role::Leader(_) => None,
        }
    }
}

impl fmt::Display for RoleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            RoleName::Follower => "follower",
            RoleName::PreCandidate => "pre-candidate",
            RoleName::Candidate => "candidate",
            RoleName::Leader => "leader",
        })
    }
}
