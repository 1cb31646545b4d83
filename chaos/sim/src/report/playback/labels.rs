//! The player's short labels for entries, messages and outcomes, for readers who know only the Raft
//! paper.

use clerk::ClerkError;
use raft::{AppendOutcome, ENTRY_HEADER_LEN, EntryHeader, EntryKind, Index, Message};
use wire::command::{Command, Op, decode_membership};
use wire::{MemberRole, PeerFrame, Reply, Write};

use super::messages::indexes;
use crate::cluster::Outcome;
use crate::report::words::{ShowOp, ShowWriteId, shown};

/// The maximum length of a description, in bytes.
const TEXT_LEN_MAX: usize = 120;

pub(super) fn short(mut text: String) -> String {
    if TEXT_LEN_MAX < text.len() {
        text.replace_range(text.floor_char_boundary(TEXT_LEN_MAX).., "…");
    }
    text
}

pub(super) fn verb(text: &str) -> String {
    text.chars().take_while(char::is_ascii_alphabetic).collect()
}

/// Returns the id of an encoded entry, with a label that fits into its box and a description.
pub(super) fn entry(index: Index, bytes: &[u8]) -> (String, (String, String)) {
    let header = EntryHeader::decode(bytes).expect("a node writes entries");
    let payload = &bytes[ENTRY_HEADER_LEN..];
    let (label, text) = match (header.kind, Command::decode(payload)) {
        (EntryKind::NoOp, _) => ("no-op".into(), "the empty entry of a new leader".into()),
        (EntryKind::Membership, _) => {
            let members = decode_membership(payload).unwrap_or_default();
            let all = members.iter().map(|member| format!("{}: {:?}", member.name, member.role));
            let label = match members.iter().find(|member| member.role != MemberRole::Voter) {
                Some(new) => format!("add {}", new.name),
                None => format!("{} voters", members.len()),
            };
            (label, Vec::from_iter(all).join(", "))
        }
        (_, Ok(command)) if let Some((_, write_id, op)) = command.clone().into_write() => {
            let text =
                format!("{}, {}", ShowOp(&op), ShowWriteId((write_id.session, write_id.seq)));
            (assignment(&op).unwrap_or_else(|| verb(&text)), text)
        }
        (_, Ok(Command::Announce(_))) => ("started".into(), "a member has started".into()),
        _ => ("upkeep".into(), "housekeeping of the leader".into()),
    };
    (header.meta(index).id().to_string(), (label, short(text)))
}

/// Formats an unconditional write as `x=A` or `x+=B`. Of a long value only the name is shown.
fn assignment(op: &Op<'_>) -> Option<String> {
    let Op::Key { key, only_if: None, write } = op else { return None };
    let sign = if matches!(write, Write::Put { .. }) { "=" } else { "+=" };
    let value = shown(write.traits().value?);
    Some(format!("{}{sign}{}", shown(key), value.split([':', ';']).next()?))
}

/// Returns the HTML player's label for a frame, which is empty for a routine message. Returns
/// `None` for a frame that is not shown.
pub(super) fn frame(frame: &PeerFrame<'_>) -> Option<String> {
    let message = match frame {
        PeerFrame::Raft { message, .. } => message,
        PeerFrame::SnapshotFetch { .. } => return Some("send it".into()),
        PeerFrame::SnapshotChunk { .. } => return Some("snapshot".into()),
        PeerFrame::Forward { .. } => return Some("forward".into()),
        PeerFrame::ForwardReply { .. } => return Some("reply".into()),
        _ => return None,
    };
    Some(match message {
        Message::PreVote { .. } => "pre-vote?".into(),
        Message::RequestVote { .. } => "vote?".into(),
        Message::PreVoteReply { vote_granted, .. }
        | Message::RequestVoteReply { vote_granted, .. } => {
            if *vote_granted { "yes" } else { "no" }.into()
        }
        Message::Append { prev_log_index, entries, .. } if entries.is_empty() => {
            format!("have {}?", prev_log_index.0)
        }
        Message::Append { entries, .. } => format!("append {}", indexes(entries)),
        Message::AppendReply { outcome: AppendOutcome::Accepted { match_index }, .. } => {
            format!("ok {}", match_index.0)
        }
        Message::AppendReply { .. } => "no".into(),
        Message::InstallSnapshot { .. } => "snapshot?".into(),
        Message::Heartbeat { read_tag: Some(_), .. } => "still leader?".into(),
        Message::HeartbeatReply { read_tag: Some(_), term, .. } => format!("term {}", term.0),
        Message::Heartbeat { .. } | Message::HeartbeatReply { .. } => String::new(),
        Message::ReadIndex { .. } => "read index?".into(),
        Message::ReadIndexReply { index, .. } => format!("read at {}", index.0),
        Message::TimeoutNow { .. } => "take over".into(),
    })
}

/// Returns the class of an outcome (`ok`, `failed` or `unknown`) and its text.
pub(super) fn outcome(outcome: &Outcome) -> (&'static str, String) {
    match outcome {
        Ok(answer) => ("ok", reply(answer).unwrap_or_else(|| "done".into())),
        Err(ClerkError::Unknown { .. }) => ("unknown", "outcome unknown".into()),
        Err(ClerkError::NotDone { .. }) => ("failed", "not done, safe to retry".into()),
        Err(error) => ("failed", short(error.to_string())),
    }
}

/// Describes the reply to a write or to a read of keys. Returns `None` for other replies.
pub(super) fn reply(reply: &Reply) -> Option<String> {
    Some(short(match reply {
        Reply::Written(written) => {
            let name = written.outcome.name().replace('_', " ");
            format!("{name}, at index {}", written.position.0)
        }
        Reply::Records { records, .. } if records.is_empty() => "no such key".into(),
        Reply::Records { records, .. } => {
            let pairs = records.iter().map(|it| [shown(&it.key), shown(&it.value)].join(" = "));
            Vec::from_iter(pairs).join(", ")
        }
        Reply::Range(page) => format!("keys found: {}", page.records.len()),
        _ => return None,
    }))
}
