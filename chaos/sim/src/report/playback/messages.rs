//! Describes messages between nodes as text for the HTML player. Messages and fields that appear in
//! Figures 2 and 13 of the Raft paper get the paper's names.

use raft::{AppendOutcome, EntryMeta, Message};
use wire::PeerFrame;

use crate::report::words::ShowFrame;

/// Describes a frame, as in `RequestVote: term 2, lastLogIndex 7, lastLogTerm 1`.
pub(super) fn describe(frame: &PeerFrame<'_>) -> String {
    match frame {
        PeerFrame::Raft { message, .. } => describe_message(message),
        PeerFrame::SnapshotFetch { last, offset, .. } => {
            format!("fetch the snapshot: lastIncludedIndex {}, offset {offset}", last.index.0)
        }
        PeerFrame::SnapshotChunk { last, file_len, offset, bytes } => format!(
            "part of the snapshot: lastIncludedIndex {}, offset {offset}, done {}",
            last.index.0,
            offset + bytes.len() as u64 == *file_len
        ),
        other => ShowFrame(other).to_string(),
    }
}

fn describe_message(message: &Message) -> String {
    match message {
        Message::PreVote { term, last_log_index, last_log_term }
        | Message::RequestVote { term, last_log_index, last_log_term, .. } => format!(
            "{}: term {}, lastLogIndex {}, lastLogTerm {}",
            if matches!(message, Message::PreVote { .. }) { "PreVote" } else { "RequestVote" },
            term.0,
            last_log_index.0,
            last_log_term.0
        ),
        Message::PreVoteReply { term, vote_granted } => {
            format!("PreVote reply: term {}, voteGranted {vote_granted}", term.0)
        }
        Message::RequestVoteReply { term, vote_granted } => {
            format!("RequestVote reply: term {}, voteGranted {vote_granted}", term.0)
        }
        Message::Append { term, prev_log_index, prev_log_term, leader_commit, entries } => format!(
            "AppendEntries: term {}, prevLogIndex {}, prevLogTerm {}, entries [{}], \
             leaderCommit {}",
            term.0,
            prev_log_index.0,
            prev_log_term.0,
            indexes(entries),
            leader_commit.0
        ),
        Message::AppendReply { term, outcome } => {
            let outcome = match outcome {
                AppendOutcome::Accepted { match_index } => {
                    format!("true, matchIndex {}", match_index.0)
                }
                AppendOutcome::Rejected { hint_index, hint_term, .. } => format!(
                    "false, the logs may agree up to index {}, where the follower has term {}",
                    hint_index.0, hint_term.0
                ),
            };
            format!("AppendEntries reply: term {}, success {outcome}", term.0)
        }
        Message::InstallSnapshot { term, last_included } => format!(
            "InstallSnapshot: term {}, lastIncludedIndex {}, lastIncludedTerm {}",
            term.0, last_included.index.0, last_included.term.0
        ),
        Message::Heartbeat { term, leader_commit, read_tag } => format!(
            "heartbeat{}: term {}, leaderCommit {}",
            if read_tag.is_some() { " before a read" } else { "" },
            term.0,
            leader_commit.0
        ),
        Message::HeartbeatReply { term, .. } => format!("heartbeat reply: term {}", term.0),
        Message::ReadIndex { term, .. } => format!("ReadIndex: term {}", term.0),
        Message::ReadIndexReply { term, index, .. } => {
            format!("ReadIndex reply: term {}, readIndex {}", term.0, index.0)
        }
        Message::TimeoutNow { term } => format!("TimeoutNow: term {}", term.0),
    }
}

/// Formats the indexes of consecutive entries as `7` or `7–9`.
pub(super) fn indexes(entries: &[EntryMeta]) -> String {
    match entries {
        [] => String::new(),
        [one] => one.index.0.to_string(),
        [first, .., last] => format!("{}–{}", first.index.0, last.index.0),
    }
}
