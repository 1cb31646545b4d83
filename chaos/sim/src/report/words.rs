//! Commands, replies and frames as text, in the notation of the command line: for traces and error
//! messages.

use std::borrow::Cow;
use std::fmt;

use clerk::{ClerkError, Tried};
use wire::client::{Reply, Request, Written};
use wire::command::{Command, Op};
use wire::frame::FrameBuffer;
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::peer::PeerFrame;
use wire::{At, Compare, Condition, MemberChange, Query, Step, Txn};

use crate::checks::ledger::{SessionSeq, Value};
use crate::clients::contents::shorten;

/// The maximum number of bytes of a key or value that are shown.
const SHOWN_MAX: usize = 64;

/// Decodes a frame between nodes, and passes it to a closure.
pub(crate) fn decoded<T>(bytes: &[u8], look: impl FnOnce(&PeerFrame<'_>) -> T) -> T {
    let mut received = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    received.push(bytes);
    let frame = received.next().expect("a good frame").expect("a whole frame");
    look(&wire::peer::decode_peer(frame).expect("what a node sent"))
}

/// Displays a message between nodes.
pub(crate) struct ShowFrame<'a>(pub(crate) &'a PeerFrame<'a>);

impl fmt::Display for ShowFrame<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            PeerFrame::Raft { message, .. } => message.fmt(f),
            PeerFrame::Ping => f.write_str("ping"),
            PeerFrame::Pong { .. } => f.write_str("pong"),
            PeerFrame::Progress => f.write_str("progress"),
            PeerFrame::SnapshotFetch { last, offset, damaged } => {
                let why = if *damaged { ", the previous one was damaged" } else { "" };
                write!(f, "fetch snapshot {last} from byte {offset}{why}")
            }
            PeerFrame::SnapshotChunk { last, file_len, offset, bytes } => {
                write!(
                    f,
                    "snapshot {last} bytes {offset} to {} of {file_len}",
                    offset + bytes.len() as u64
                )
            }
            PeerFrame::StateDigest { index, digest } => {
                write!(f, "digest of {index} is {digest:016x}")
            }
            PeerFrame::Forward { request, .. } => write!(f, "forwards {}", ShowRequest(request)),
            PeerFrame::ForwardReply { reply, .. } => {
                write!(f, "for a client: {}", ShowReply(reply))
            }
            PeerFrame::Moved { node, peer_addr, .. } => write!(f, "{node} is at {peer_addr}"),
        }
    }
}

/// Displays a request of a client.
pub(crate) struct ShowRequest<'a>(pub(crate) &'a Request<'a>);

impl fmt::Display for ShowRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Request::Write { command } => match Command::decode(command) {
                Ok(Command::Write { write_id, op }) => {
                    write!(f, "{}, {}", ShowOp(&op), ShowWriteId((write_id.session, write_id.seq)))
                }
                Ok(Command::KeyedWrite { key, op, .. }) => {
                    write!(f, "{}, idempotency key {}", ShowOp(&op), shown(key.text))
                }
                Ok(
                    Command::Announce(_)
                    | Command::SetLevel(_)
                    | Command::Expire
                    | Command::Clock(_)
                    | Command::TrimHistory { .. }
                    | Command::WriteBy { .. }
                    | Command::OpenWrite { .. }
                    | Command::EndCaches { .. }
                    | Command::AddAdmin { .. },
                )
                | Err(_) => f.write_str("an internal command"),
            },
            Request::Read(query) => ShowQuery(query).fmt(f),
            Request::Status => f.write_str("status"),
            Request::Members => f.write_str("members"),
            Request::ChangeMembers { change, .. } => show_change(change, f),
            Request::PinLevel { level } => write!(f, "pin level {level:?}"),
            Request::TransferLeader { to } => {
                write!(f, "transfer-leader {}", to.as_deref().unwrap_or_default())
            }
        }
    }
}

/// Displays a clerk's request as a command line.
pub(crate) struct ShowClerkRequest<'a>(pub(crate) &'a clerk::internal::Request);

impl fmt::Display for ShowClerkRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        use clerk::internal::Request;
        match self.0 {
            Request::Read(query) => ShowQuery(query).fmt(f),
            Request::Status { address } => write!(f, "status of {address}"),
            Request::ChangeMembers(change) => show_change(change, f),
            Request::TransferLeader { to: Some(to) } => write!(f, "transfer-leader {to}"),
            Request::TransferLeader { to: None } => f.write_str("transfer-leader"),
            Request::PinLevel { level: Some(level) } => write!(f, "pin-level {level}"),
            Request::PinLevel { level: None } => f.write_str("pin-level none"),
            write if let Some(op) = write.op() => ShowOp(&op).fmt(f),
            other => write!(f, "{other:?}"),
        }
    }
}

fn show_change(change: &MemberChange, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    match change {
        MemberChange::Add { name, .. } => write!(f, "member add {name}"),
        MemberChange::Remove { name, .. } => write!(f, "member remove {name}"),
        other => write!(f, "{other:?}"),
    }
}

/// Displays a reply to a client.
pub(crate) struct ShowReply<'a>(pub(crate) &'a Reply);

impl fmt::Display for ShowReply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Reply::Written(written) => ShowWritten(written).fmt(f),
            Reply::Records { position, age_ms, records } => {
                match &records[..] {
                    [] => write!(f, "no such key at {position}")?,
                    [one] => {
                        write!(f, "{} at {position}, version {}", shown(&one.value), one.version)?
                    }
                    all => write!(f, "{} keys at {position}", all.len())?,
                }
                if let Some(ms) = age_ms {
                    write!(f, ", {ms} ms old")?;
                }
                Ok(())
            }
            Reply::Range(page) => {
                let end =
                    if page.scan.is_none() && page.rest.is_none() { ", the last" } else { "" };
                write!(f, "{} keys at {}{end}", page.records.len(), page.position)
            }
            Reply::Events(page) => {
                write!(f, "{} changes up to {}", page.events.len(), page.position)
            }
            Reply::Log(page) => {
                write!(f, "{} bytes of the log, at {}", page.entries.len(), page.position)
            }
            Reply::Backup(part) => {
                write!(f, "{} bytes of the state at {}", part.records.len(), part.position)
            }
            Reply::NotLeader { leader: Some(leader), .. } => write!(f, "not leader, {leader} is"),
            Reply::NotLeader { leader: None, .. } => f.write_str("not leader, no leader known"),
            Reply::Busy { reason } => write!(f, "busy: {reason:?}"),
            Reply::Forming { missing } => write!(f, "forming, without {missing:?}"),
            Reply::Unavailable { message } => write!(f, "unavailable: {message}"),
            Reply::Members { leader, .. } => write!(f, "members, leader {leader:?}"),
            Reply::Changed { position } => write!(f, "changed at {position}"),
            Reply::Transferred { leader } => write!(f, "{leader} leads now"),
            Reply::Status(_) => f.write_str("status"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// Displays a write as a command line.
pub(crate) struct ShowOp<'a>(pub(crate) &'a Op<'a>);

impl fmt::Display for ShowOp<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Op::Key { key, only_if, write } => {
                let traits = write.traits();
                write!(f, "{} {}", write.name(*only_if), shown(key))?;
                if let Some(value) = &traits.value {
                    write!(f, " {}", shown(value))?;
                }
                if let Some((_, number)) = &traits.number {
                    write!(f, " {number}")?;
                }
                if let Some(lease) = &traits.lease {
                    write!(f, " with {lease:?}")?;
                }
                match only_if {
                    None => Ok(()),
                    Some(Condition::Absent) => f.write_str(" --absent"),
                    Some(Condition::Value(value)) => write!(f, " --expect {}", shown(value)),
                    Some(Condition::Version(version)) => write!(f, " --version {version}"),
                    Some(other) => write!(f, " if {other:?}"),
                }
            }
            Op::Lease(op) => write!(f, "lease {op:?}"),
            Op::Lock(op) => write!(f, "lock {op:?}"),
            Op::User(op) => write!(f, "user {op:?}"),
            op @ Op::Txn { .. } => show_txn(&op.decode_txn().unwrap_or_default(), f),
            Op::History(op) => write!(f, "{op:?}"),
            Op::Archive(op) => write!(f, "archive {op:?}"),
            Op::Import(op) => write!(f, "import {op:?}"),
        }
    }
}

fn show_txn(txn: &Txn<'_>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    if let Some(prefix) = txn.deleted_prefix() {
        return write!(f, "delete --prefix {}", shown(prefix));
    }
    f.write_str("txn")?;
    for compare in &txn.compares {
        match compare {
            Compare::Key { key, condition } => write!(f, "; check {} {condition:?}", shown(key)),
            Compare::Range { .. } => write!(f, "; check {compare:?}"),
        }?;
    }
    for step in &txn.then {
        match *step {
            Step::Write { key, write } => {
                write!(f, "; {}", ShowOp(&Op::Key { key, only_if: None, write }))
            }
            _ => write!(f, "; {step:?}"),
        }?;
    }
    for step in &txn.otherwise {
        write!(f, "; else {step:?}")?;
    }
    Ok(())
}

/// Displays a read as a command line.
pub(crate) struct ShowQuery<'a>(pub(crate) &'a Query);

impl fmt::Display for ShowQuery<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Query::Get { keys, .. } => {
                write!(f, "get {}", Vec::from_iter(keys.iter().map(shown)).join(" "))
            }
            Query::Range { view, read, .. } => {
                f.write_str(if *view { "scan" } else { "range" })?;
                if !read.from.is_empty() {
                    write!(f, " --from {}", shown(&read.from))?;
                }
                if let Some(to) = read.to.as_ref() {
                    write!(f, " --to {}", shown(to))?;
                }
                if let Some(limit) = read.limit {
                    write!(f, " --limit {limit}")?;
                }
                f.write_str(if read.keys_only { " --keys-only" } else { "" })?;
                f.write_str(if read.descending { " --reverse" } else { "" })?;
                f.write_str(if read.count { " --count" } else { "" })?;
                match read.at {
                    At::Now => Ok(()),
                    At::Position(position) => write!(f, " --at {position}"),
                    At::AgeMs(ms) => write!(f, " --at {ms}ms"),
                    At::WallMs(ms) => write!(f, " --at the time {ms} ms"),
                }
            }
            Query::ScanNext { scan } => write!(f, "next page of scan {scan}"),
            Query::Events(read) => {
                let to = read.to.as_deref().map_or(Cow::Borrowed("the end"), shown);
                write!(f, "watch {} to {to}", shown(&read.from))?;
                if let Some(since) = read.since {
                    write!(f, " after {since}")?;
                }
                Ok(())
            }
            Query::EventsBy { user, read } => {
                write!(f, "history from {} --user {user}", shown(&read.from))
            }
            Query::Leases { after } => write!(f, "leases after {after}"),
            Query::WaitLock { name, token, .. } => {
                write!(f, "wait for lock {}, claimed at {token}", shown(name))
            }
            Query::Locks { from, after } => {
                write!(f, "lock --list {} after {after}", shown(from))
            }
            Query::Backup { part } => write!(f, "backup, part {part}"),
            Query::Base => write!(f, "base"),
            Query::Log { after: Some(after) } => write!(f, "log after {after}"),
            Query::Log { after: None } => write!(f, "end of the log"),
            Query::Users => f.write_str("user list"),
            Query::WhoAmI => f.write_str("whoami"),
            Query::WhoIs { .. } => f.write_str("who has this token"),
            Query::LeaseKeys { lease, .. } => write!(f, "lease keys {lease}"),
        }?;
        f.write_str(if self.0.is_stale() { " --stale" } else { "" })
    }
}

/// Displays the session and number of a write.
pub(crate) struct ShowWriteId(pub(crate) SessionSeq);

impl fmt::Display for ShowWriteId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (wire::SessionId(session), seq) = self.0;
        // The sessions of one clerk share their upper bits.
        write!(f, "call {seq} of session {:08x}", (session ^ (session >> 96)) & 0xffff_ffff)
    }
}

/// Displays the result of a write.
pub(crate) struct ShowWritten<'a>(pub(crate) &'a Written);

impl fmt::Display for ShowWritten<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = self.0.outcome.name().replace('_', " ");
        write!(f, "{outcome} at {}, version {}", self.0.position, self.0.version().unwrap_or(0))
    }
}

/// Describes how a call ended.
pub(crate) fn ended(outcome: Option<&Result<Reply, ClerkError>>) -> String {
    match outcome {
        None => "is still pending".into(),
        Some(Ok(Reply::Written(written))) => ShowWritten(written).to_string(),
        Some(Ok(_)) => "was answered".into(),
        Some(Err(error)) => error.to_string(),
    }
}

/// Lists the nodes to which a request was sent, and why each attempt failed.
pub(crate) fn tried(endpoints: &[Tried]) -> String {
    endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// Describes the value and version of a key, or its absence.
pub(crate) fn held(value: Option<&Value>) -> String {
    value.map_or("no such key".into(), |value| {
        format!("{}, version {} of {}", shown(&value.value), value.version, value.modified)
    })
}

/// Describes the actual value and the expected one. Of long values only the difference is shown,
/// with a little text before it.
pub(crate) fn instead(found: Option<&Value>, known: Option<&Value>) -> String {
    if let (Some(found), Some(known)) = (found, known)
        && let a = shorten(&found.value)
        && let b = shorten(&known.value)
        && a != b
        && a.len().max(b.len()) > SHOWN_MAX
    {
        let same =
            a.iter().zip(&b).take_while(|(a, b)| a == b).count().saturating_sub(SHOWN_MAX / 4);
        let from =
            |bytes: &[u8]| shown(&bytes[same..bytes.len().min(same + SHOWN_MAX)]).into_owned();
        let lens = format!("{} bytes instead of {}", found.value.len(), known.value.len());
        return format!(
            "{lens}: after {same} equal characters {} instead of {}",
            from(&a),
            from(&b)
        );
    }
    format!("{} instead of {}", held(found), held(known))
}

/// Formats bytes as text, in quotes if there are blanks or special characters. Filler is left out,
/// and so is the middle of text that is still too long.
pub(crate) fn shown(bytes: &[u8]) -> Cow<'static, str> {
    let short = shorten(bytes);
    let text = short.escape_ascii().to_string();
    if text.len() > SHOWN_MAX {
        let first = &text[..SHOWN_MAX / 2];
        let last = &text[text.len() - SHOWN_MAX / 2..];
        return format!("\"{first}\" ... \"{last}\" ({} bytes)", bytes.len()).into();
    }
    let is_word =
        !text.is_empty() && short.iter().all(u8::is_ascii_graphic) && text.len() == short.len();
    if is_word { text.into() } else { format!("\"{text}\"").into() }
}

#[cfg(test)]
mod tests {
    use raft::Index;

    use super::*;
    use crate::clients::contents::word;

    #[test]
    fn bytes_are_shown_as_text_and_long_values_by_their_ends() {
        assert_eq!(shown(b"h1"), "h1");
        assert_eq!(shown(b""), "\"\"");
        assert_eq!(shown(b"two words"), "\"two words\"");
        assert_eq!(shown(b"\xff"), "\"\\xff\"");
        assert_eq!(shown(&word("12", 1 << 20)), "12:1048576;");
        assert_eq!(
            shown(&[b'x'; 100]),
            format!("\"{0}\" ... \"{0}\" (100 bytes)", "x".repeat(SHOWN_MAX / 2))
        );
    }

    #[test]
    fn only_the_difference_of_two_long_values_is_shown() {
        let value = |value: &[u8]| Value {
            value: value.to_vec(),
            version: 3,
            modified: Index(7),
            lease: None,
        };
        let whole = value(&word("12", 5000));
        let cut = value(&word("12", 5000)[..4096]);
        assert_eq!(instead(None, Some(&whole)), "no such key instead of 12:5000;, version 3 of i7");
        let said = instead(Some(&cut), Some(&whole));
        assert!(said.contains("wrong from byte 4096 on: the end"), "{said}");
        let appended = |count| {
            value(&(0..count).flat_map(|name| word(&format!("w{name}"), 0)).collect::<Vec<u8>>())
        };
        let said = instead(Some(&appended(40)), Some(&appended(50)));
        assert!(
            said.starts_with(
                "150 bytes instead of 190: after 134 equal characters w36;w37;w38;w39; instead of \
                 w36;w37;"
            ),
            "{said}"
        );
    }
}
