//! Messages between nodes. Each variant has exactly its own fields, named as in the paper.

use alloc::vec::Vec;
use core::fmt;

use crate::entry::EntryMeta;
use crate::types::{EntryId, Incarnation, Index, TERM_AND_INDEX_LIMIT, Term};

/// Matches replies to the messages that confirm linearizable reads: a leader's round of heartbeats,
/// or a follower's `ReadIndex` request. It names the process, so that a reply to a tag from before
/// a restart does not count.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct ReadTag {
    /// The random id of the process that created the tag, which changes at each restart.
    pub incarnation: Incarnation,
    /// The number of the heartbeat round or `ReadIndex` request, which counts up within one
    /// process.
    pub round: u64,
}

/// A message from one node to another.
#[derive(Clone, PartialEq, Eq, Hash, Debug)]
pub enum Message {
    /// "Would you vote for me in `term`?" Changes no term (dissertation 9.6).
    PreVote {
        /// The term of the possible campaign: one above the sender's.
        term: Term,
        /// The sender's last entry.
        last_log_index: Index,
        /// The term of the sender's last entry.
        last_log_term: Term,
    },
    /// Answers `PreVote`.
    PreVoteReply {
        /// The requested term if the pre-vote is granted, and otherwise the sender's own.
        term: Term,
        /// Whether the sender would vote for the candidate.
        vote_granted: bool,
    },
    /// A candidate asks for a vote (Raft 5.2). Granted only if its log is at least as up to date as
    /// ours (5.4.1).
    RequestVote {
        /// The candidate's term.
        term: Term,
        /// The candidate's last entry.
        last_log_index: Index,
        /// The term of the sender's last entry.
        last_log_term: Term,
        /// Whether the leader itself has asked for this election (dissertation 3.10), so it may
        /// replace a live leader.
        transfer: bool,
    },
    /// Answers `RequestVote`.
    RequestVoteReply {
        /// The sender's term.
        term: Term,
        /// Whether the candidate gets the vote.
        vote_granted: bool,
    },
    /// A leader's entries (Raft 5.3). Without entries it only checks where the logs agree.
    Append {
        /// The leader's term.
        term: Term,
        /// The entry before the first of `entries`.
        prev_log_index: Index,
        /// The term of the entry at `prev_log_index`.
        prev_log_term: Term,
        /// The leader's commit index.
        leader_commit: Index,
        /// The entries, which are consecutive from `prev_log_index + 1`. Their payloads are sent
        /// along separately.
        entries: Vec<EntryMeta>,
    },
    /// Answers `Append`, and also `InstallSnapshot` if the follower does not need the snapshot.
    AppendReply {
        /// The sender's term: higher than the leader's if the append was stale.
        term: Term,
        /// Whether the follower has accepted the entries.
        outcome: AppendOutcome,
    },
    /// The follower needs entries that the leader has compacted, so it is offered a snapshot
    /// instead (Raft 7). This is only the offer. The data is sent on a connection of its own, and
    /// then [`Raft::install`](crate::Raft::install) is called.
    InstallSnapshot {
        /// The leader's term.
        term: Term,
        /// The last entry that the snapshot covers.
        last_included: EntryId,
    },
    /// Sent by a leader in every heartbeat interval, and to confirm its leadership before it serves
    /// reads (dissertation 6.4).
    Heartbeat {
        /// The leader's term.
        term: Term,
        /// The leader's commit index. The receiver may lack some entries up to there, or have
        /// others in their place.
        leader_commit: Index,
        /// The tag of the newest round of heartbeats for confirming reads, if one is running. The
        /// reply repeats it.
        read_tag: Option<ReadTag>,
    },
    /// Answers `Heartbeat`. It makes no statement about saved data, so it is sent without waiting
    /// for the disk.
    HeartbeatReply {
        /// The sender's term.
        term: Term,
        /// The tag of the heartbeat that this message answers, which tells the leader which pending
        /// reads the reply confirms.
        read_tag: Option<ReadTag>,
        /// Whether the sender's disk is full, so it may not be able to save entries.
        disk_full: bool,
    },
    /// A follower asks its leader for an index to read at (dissertation 6.4).
    ReadIndex {
        /// The follower's term.
        term: Term,
        /// The tag by which the follower recognises the reply.
        tag: ReadTag,
    },
    /// Answers `ReadIndex` after a round of heartbeats has confirmed the leader.
    ReadIndexReply {
        /// The leader's term.
        term: Term,
        /// The tag of the request that this message answers.
        tag: ReadTag,
        /// The index up to which the follower must apply before it reads. It covers everything that
        /// was committed when the request came.
        index: Index,
    },
    /// Tells the target of a leadership transfer to stand for election at once (dissertation 3.10).
    TimeoutNow {
        /// The leader's term.
        term: Term,
    },
}

/// Whether a follower has accepted an `Append`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum AppendOutcome {
    /// The follower's log agrees with the leader's up to `match_index`, and is on disk.
    Accepted {
        /// The last index that the append has confirmed.
        match_index: Index,
    },
    /// The follower's log has no entry with the append's `prev_log_index` and `prev_log_term`.
    Rejected {
        /// The `prev_log_index` of the rejected append, which tells a delayed rejection from a new
        /// one.
        prev_log_index: Index,
        /// The highest index at which the logs may agree: the follower's last entry at or before
        /// `prev_log_index` with at most the append's term.
        hint_index: Index,
        /// The term of the entry at `hint_index`.
        hint_term: Term,
    },
}

/// The fields of an append, without term and sender.
pub(crate) struct Append {
    pub(crate) prev: EntryId,
    pub(crate) leader_commit: Index,
    pub(crate) entries: Vec<EntryMeta>,
}

impl Message {
    /// Returns the sender's term. `None` for a pre-vote and its reply, which must not change any
    /// term.
    pub fn term(&self) -> Option<Term> {
        match self {
            Message::PreVote { .. } | Message::PreVoteReply { .. } => None,
            Message::RequestVote { term, .. }
            | Message::RequestVoteReply { term, .. }
            | Message::Append { term, .. }
            | Message::AppendReply { term, .. }
            | Message::InstallSnapshot { term, .. }
            | Message::Heartbeat { term, .. }
            | Message::HeartbeatReply { term, .. }
            | Message::ReadIndex { term, .. }
            | Message::ReadIndexReply { term, .. }
            | Message::TimeoutNow { term } => Some(*term),
        }
    }

    /// Whether all terms and indexes in the message are below `TERM_AND_INDEX_LIMIT`. The decoder
    /// rejects other messages, and Raft ignores them so that its counters cannot overflow.
    pub(crate) fn is_within_limits(&self) -> bool {
        let (term, index) = self.highest();
        term.0 < TERM_AND_INDEX_LIMIT && index.0 < TERM_AND_INDEX_LIMIT
    }

    /// Returns the highest term in the message.
    pub fn highest_term(&self) -> Term {
        let (term, _) = self.highest();
        term
    }

    /// Returns the highest term and the highest index in the message.
    fn highest(&self) -> (Term, Index) {
        match self {
            Message::PreVote { term, last_log_index, last_log_term } => {
                ((*term).max(*last_log_term), *last_log_index)
            }
            Message::RequestVote { term, last_log_index, last_log_term, .. } => {
                ((*term).max(*last_log_term), *last_log_index)
            }
            Message::Append { term, prev_log_index, prev_log_term, leader_commit, entries } => {
                let last = Index(prev_log_index.0.saturating_add(entries.len() as u64));
                ((*term).max(*prev_log_term), last.max(*leader_commit))
            }
            Message::AppendReply { term, outcome: AppendOutcome::Accepted { match_index } } => {
                (*term, *match_index)
            }
            Message::AppendReply {
                term,
                outcome: AppendOutcome::Rejected { prev_log_index, hint_index, hint_term },
            } => ((*term).max(*hint_term), (*prev_log_index).max(*hint_index)),
            Message::InstallSnapshot { term, last_included } => {
                ((*term).max(last_included.term), last_included.index)
            }
            Message::Heartbeat { term, leader_commit, .. } => (*term, *leader_commit),
            Message::ReadIndexReply { term, index, .. } => (*term, *index),
            Message::PreVoteReply { term, .. }
            | Message::RequestVoteReply { term, .. }
            | Message::HeartbeatReply { term, .. }
            | Message::ReadIndex { term, .. }
            | Message::TimeoutNow { term } => (*term, Index(0)),
        }
    }
}

/// Formats a message in the notation of logs, scripts and dumps:
/// `append t2 after i3/t1: i4/t2 i5/t2, commit i3`.
impl fmt::Display for Message {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let id = |index: &Index, term: &Term| EntryId { index: *index, term: *term };
        let answer = |granted: &bool| if *granted { "granted" } else { "refused" };
        match self {
            Message::PreVote { term, last_log_index, last_log_term } => {
                write!(f, "pre-vote {term}? last {}", id(last_log_index, last_log_term))
            }
            Message::PreVoteReply { term, vote_granted } => {
                write!(f, "pre-vote {term} {}", answer(vote_granted))
            }
            Message::RequestVote { term, last_log_index, last_log_term, transfer } => {
                write!(
                    f,
                    "vote {term}? last {}{}",
                    id(last_log_index, last_log_term),
                    if *transfer { ", transfer" } else { "" }
                )
            }
            Message::RequestVoteReply { term, vote_granted } => {
                write!(f, "vote {term} {}", answer(vote_granted))
            }
            Message::Append { term, prev_log_index, prev_log_term, leader_commit, entries } => {
                write!(f, "append {term} after {}:", id(prev_log_index, prev_log_term))?;
                match entries.as_slice() {
                    [] => f.write_str(" nothing")?,
                    [first, .., last] if entries.len() > 4 => {
                        write!(f, " {} .. {}", first.id(), last.id())?
                    }
                    few => {
                        for entry in few {
                            write!(f, " {}", entry.id())?;
                        }
                    }
                }
                write!(f, ", commit {leader_commit}")
            }
            Message::AppendReply { term, outcome: AppendOutcome::Accepted { match_index } } => {
                write!(f, "accepted {term} to {match_index}")
            }
            Message::AppendReply {
                term,
                outcome: AppendOutcome::Rejected { prev_log_index, hint_index, hint_term },
            } => {
                write!(
                    f,
                    "rejected {term} after {prev_log_index}, try {}",
                    id(hint_index, hint_term)
                )
            }
            Message::InstallSnapshot { term, last_included } => {
                write!(f, "snapshot {term} of {last_included}")
            }
            Message::Heartbeat { term, leader_commit, read_tag } => {
                write!(f, "heartbeat {term}, commit {leader_commit}")?;
                if let Some(tag) = read_tag {
                    write!(f, ", {tag}")?;
                }
                Ok(())
            }
            Message::HeartbeatReply { term, read_tag, disk_full } => {
                write!(f, "heard {term}")?;
                if let Some(tag) = read_tag {
                    write!(f, ", {tag}")?;
                }
                f.write_str(if *disk_full { ", disk full" } else { "" })
            }
            Message::ReadIndex { term, tag } => write!(f, "read index {term}? {tag}"),
            Message::ReadIndexReply { term, tag, index } => {
                write!(f, "read index {term} is {index}, {tag}")
            }
            Message::TimeoutNow { term } => write!(f, "stand for election after {term}"),
        }
    }
}

impl fmt::Display for ReadTag {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "round {:x}.{}", self.incarnation.0, self.round)
    }
}
