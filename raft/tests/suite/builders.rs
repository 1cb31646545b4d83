//! Constructors of messages, and of nodes in a given role, that keep tests short.

use raft::*;

use crate::cluster::{Cluster, Envelope, Start, meta};

pub(crate) fn append(
    term: u64,
    (prev_index, prev_term): (u64, u64),
    terms: &[u64],
    commit: u64,
) -> Message {
    let entries = (prev_index + 1..).zip(terms).map(|(index, term)| meta(index, *term)).collect();
    let prev_log_index = Index(prev_index);
    let prev_log_term = Term(prev_term);
    Message::Append {
        term: Term(term),
        prev_log_index,
        prev_log_term,
        leader_commit: Index(commit),
        entries,
    }
}

pub(crate) fn accepted(term: u64, match_index: u64) -> Message {
    Message::AppendReply {
        term: Term(term),
        outcome: AppendOutcome::Accepted { match_index: Index(match_index) },
    }
}

pub(crate) fn rejected(term: u64, prev: u64, (hint_index, hint_term): (u64, u64)) -> Message {
    let outcome = AppendOutcome::Rejected {
        prev_log_index: Index(prev),
        hint_index: Index(hint_index),
        hint_term: Term(hint_term),
    };
    Message::AppendReply { term: Term(term), outcome }
}

pub(crate) fn heartbeat(term: u64, commit: u64) -> Message {
    Message::Heartbeat { term: Term(term), leader_commit: Index(commit), read_tag: None }
}

pub(crate) fn heartbeat_reply(term: u64) -> Message {
    Message::HeartbeatReply { term: Term(term), read_tag: None, disk_full: false }
}

pub(crate) fn entry_id(index: u64, term: u64) -> EntryId {
    EntryId { index: Index(index), term: Term(term) }
}

pub(crate) fn offer(term: u64, (last_index, last_term): (u64, u64)) -> Message {
    Message::InstallSnapshot { term: Term(term), last_included: entry_id(last_index, last_term) }
}

pub(crate) fn vote(term: u64, (last_index, last_term): (u64, u64)) -> Message {
    Message::RequestVote {
        term: Term(term),
        last_log_index: Index(last_index),
        last_log_term: Term(last_term),
        transfer: false,
    }
}

pub(crate) fn vote_reply(term: u64, vote_granted: bool) -> Message {
    Message::RequestVoteReply { term: Term(term), vote_granted }
}

pub(crate) fn pre_vote(term: u64, (last_index, last_term): (u64, u64)) -> Message {
    Message::PreVote {
        term: Term(term),
        last_log_index: Index(last_index),
        last_log_term: Term(last_term),
    }
}

pub(crate) fn pre_vote_reply(term: u64, vote_granted: bool) -> Message {
    Message::PreVoteReply { term: Term(term), vote_granted }
}

/// Creates only node 1 of `count` voters, and brings it into `role`. Its messages so far are
/// removed. As a candidate or leader it has the term after that of `start`.
pub(crate) fn node_in_role(role: RoleName, count: u64, start: Start) -> Cluster {
    let mut cluster = Cluster::node_in_role(count, start);
    let term = cluster.raft(1).term().0 + 1;
    if role != RoleName::Follower {
        cluster.campaign(1);
    }
    if matches!(role, RoleName::Candidate | RoleName::Leader) {
        for peer in 2..=count {
            cluster.step(1, peer, pre_vote_reply(term, true));
        }
    }
    if role == RoleName::Leader {
        for peer in 2..=count {
            cluster.step(1, peer, vote_reply(term, true));
        }
    }
    cluster.queue.clear();
    assert_eq!(cluster.raft(1).role(), role);
    cluster
}

/// Creates a leader of term `start.term + 1` whose no-op, and everything before it, every follower
/// has acknowledged.
pub(crate) fn settled_leader(count: u64, start: Start) -> Cluster {
    let mut cluster = node_in_role(RoleName::Leader, count, start);
    let term = cluster.raft(1).term().0;
    let last = cluster.raft(1).log().last_index().0;
    for peer in 2..=count {
        cluster.step(1, peer, accepted(term, last));
    }
    assert_eq!(cluster.commit(1), last);
    cluster.queue.clear();
    cluster
}

/// Removes the messages in transit, and returns them with their receivers.
pub(crate) fn sent_messages(cluster: &mut Cluster) -> Vec<(u64, Message)> {
    cluster.take_sent().into_iter().map(|Envelope { to, message, .. }| (to.0, message)).collect()
}

/// Returns a copy of `message` for each of `peers`.
pub(crate) fn to_each(
    peers: impl IntoIterator<Item = u64>,
    message: &Message,
) -> Vec<(u64, Message)> {
    peers.into_iter().map(|peer| (peer, message.clone())).collect()
}
