//! Commands, replies and frames as text, in the notation of the command line: for traces and error
//! messages.

use std::borrow::Cow;
use std::fmt;

use clerk::{Answer, ClerkError, Range, Tried};
use wire::client::{Reply, Request, Value, Written};
use wire::command::{Command, Expect, Op};
use wire::frame::FrameBuffer;
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::peer::PeerFrame;

use crate::checks::ledger::Identity;
use crate::clients::contents::shorten;

/// The maximum number of bytes of a key or value that are shown.
const SHOWN_MAX: usize = 64;

/// A frame between nodes.
pub(crate) fn on_its_way(mut bytes: &[u8]) -> String {
    let mut received = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    while !bytes.is_empty() {
        let space = received.space();
        let (next, rest) = bytes.split_at(space.len().min(bytes.len()));
        space[..next.len()].copy_from_slice(next);
        received.filled(next.len());
        bytes = rest;
    }
    let frame = received.next().expect("a good frame").expect("a whole frame");
    ShowFrame(&wire::peer::decode_peer(frame).expect("what a node sent")).to_string()
}

/// A message between nodes.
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

/// A request of a client.
pub(crate) struct ShowRequest<'a>(pub(crate) &'a Request<'a>);

impl fmt::Display for ShowRequest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Request::Write { command } => match Command::decode(command) {
                Ok(Command::Write { call, op }) => {
                    write!(f, "{}, {}", ShowOp(&op), Named((call.session, call.seq)))
                }
                Ok(
                    Command::Announce(_)
                    | Command::SetLevel(_)
                    | Command::Expire
                    | Command::TrimHistory { .. }
                    | Command::WriteBy { .. }
                    | Command::EndCaches { .. }
                    | Command::AddAdmin { .. },
                )
                | Err(_) => f.write_str("what no client writes"),
            },
            request @ (Request::Range { .. } | Request::Events(_) | Request::LeaseKeys { .. }) => {
                write!(f, "{request:?}")
            }
            Request::WhoAmI => f.write_str("whoami"),
            Request::Get { key } => write!(f, "get {}", shown(key)),
            Request::GetStale { key } => write!(f, "get {} --stale", shown(key)),
            Request::GetMany { stale, keys } => {
                let keys: Vec<_> = keys.iter().map(|key| shown(key)).collect();
                write!(f, "get {}{}", keys.join(" "), if *stale { " --stale" } else { "" })
            }
            Request::Scan(scan) => {
                let to = scan.to.map_or(Cow::Borrowed("the end"), shown);
                write!(
                    f,
                    "scan {} to {to}{}",
                    shown(scan.from),
                    if scan.stale { " --stale" } else { "" }
                )
            }
            Request::ScanNext { scan } => write!(f, "next page of scan {scan}"),
            Request::Watch(watch) => {
                write!(
                    f,
                    "watch {} to {} after {}",
                    shown(watch.from),
                    watch.to.map_or(Cow::Borrowed("the end"), shown),
                    watch.since
                )
            }
            Request::Leases { after } => write!(f, "leases after {after}"),
            Request::WaitLock { name, token, .. } => {
                write!(f, "wait for lock {}, claimed at {token}", shown(name))
            }
            Request::Locks { from, after } => {
                write!(f, "lock --list {} after {after}", shown(from))
            }
            Request::Backup { part } => write!(f, "backup, part {part}"),
            Request::Users => f.write_str("user list"),
            Request::Status => f.write_str("status"),
            Request::Members => f.write_str("members"),
            Request::ChangeMembers { change, .. } => write!(f, "{change:?}"),
            Request::PinLevel { level } => write!(f, "pin level {level:?}"),
            Request::TransferLeader { to } => write!(f, "transfer leadership to {to:?}"),
        }
    }
}

/// A reply to a client.
pub(crate) struct ShowReply<'a>(pub(crate) &'a Reply);

impl fmt::Display for ShowReply<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Reply::Written(written) => ShowWritten(written).fmt(f),
            Reply::Value { value: None, position } => write!(f, "no such key at {position}"),
            Reply::Value { value: Some(value), position } => {
                write!(f, "{} at {position}, version {}", shown(&value.value), value.version)
            }
            Reply::StaleValue { value, position, age_ms } => {
                let value = value
                    .as_ref()
                    .map_or(Cow::Borrowed("no such key"), |value| shown(&value.value));
                write!(f, "{value} at {position}, {age_ms:?} ms old")
            }
            Reply::Page(page) => {
                write!(
                    f,
                    "{} keys at {}{}",
                    page.items.len(),
                    page.position,
                    if page.last { ", the last" } else { "" }
                )
            }
            Reply::Changes { position, changes } => {
                write!(f, "{} changes up to {position}", changes.len())
            }
            Reply::NotLeader { leader: Some(leader), .. } => write!(f, "not leader, {leader} is"),
            Reply::NotLeader { leader: None, .. } => f.write_str("not leader, no leader known"),
            Reply::Busy { reason } => write!(f, "busy: {reason:?}"),
            Reply::Forming { missing } => write!(f, "forming, without {missing:?}"),
            Reply::Unavailable { message } => write!(f, "unavailable: {message}"),
            Reply::Members { leader, .. } => write!(f, "members, leader {leader:?}"),
            Reply::Status(_) => f.write_str("status"),
            other => write!(f, "{other:?}"),
        }
    }
}

/// A write as a command line.
pub(crate) struct ShowOp<'a>(pub(crate) &'a Op<'a>);

impl fmt::Display for ShowOp<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Op::Put { key, value } => write!(f, "put {} {}", shown(key), shown(value)),
            Op::Append { key, value } => write!(f, "append {} {}", shown(key), shown(value)),
            Op::Delete { key } => write!(f, "delete {}", shown(key)),
            Op::Cas { key, expect, value } => {
                write!(f, "cas {} {}", shown(key), shown(value))?;
                match expect {
                    Expect::Absent => f.write_str(" --absent"),
                    Expect::Value(value) => write!(f, " --expect {}", shown(value)),
                    Expect::Version(version) => write!(f, " --version {version}"),
                }
            }
            Op::Incr { key, amount } => write!(f, "incr {} {amount}", shown(key)),
            Op::PutLeased { key, lease, value, .. } => {
                write!(f, "put {} {} with {lease:?}", shown(key), shown(value))
            }
            Op::Lease(op) => write!(f, "lease {op:?}"),
            Op::Lock(op) => write!(f, "lock {op:?}"),
            Op::User(op) => write!(f, "user {op:?}"),
            op @ Op::Txn { .. } => write!(f, "{:?}", op.txn().unwrap_or_default()),
            Op::History(op) => write!(f, "{op:?}"),
            Op::DeletePrefix { prefix } => write!(f, "delete --prefix {}", shown(prefix)),
            Op::Transaction(transaction) => {
                f.write_str("txn")?;
                transaction.checks().try_for_each(|check| {
                    write!(f, "; check {} {:?}", shown(check.key), check.condition)
                })?;
                transaction
                    .writes()
                    .try_for_each(|write| write!(f, "; {}", ShowOp(&Op::from(write))))
            }
        }
    }
}

/// The range of a scan as command-line options.
pub(crate) struct Scans<'a>(pub(crate) &'a Range);

impl fmt::Display for Scans<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Range { from, to, limit, keys_only, stale } = self.0;
        f.write_str("scan")?;
        if !from.is_empty() {
            write!(f, " --from {}", shown(from))?;
        }
        to.as_ref().map_or(Ok(()), |to| write!(f, " --to {}", shown(to)))?;
        limit.map_or(Ok(()), |limit| write!(f, " --limit {limit}"))?;
        f.write_str(if *keys_only { " --keys-only" } else { "" })?;
        f.write_str(if *stale { " --stale" } else { "" })
    }
}

/// The session and number of a write.
pub(crate) struct Named(pub(crate) Identity);

impl fmt::Display for Named {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "call {} of session {:08x}", self.0.1, self.0.0.0 >> 96)
    }
}

/// The result of a write.
pub(crate) struct ShowWritten<'a>(pub(crate) &'a Written);

impl fmt::Display for ShowWritten<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let outcome = self.0.outcome.name().replace('_', " ");
        write!(f, "{outcome} at {}, version {}", self.0.position, self.0.version)
    }
}

/// How a call ended.
pub(crate) fn ended(outcome: Option<&Result<Answer, ClerkError>>) -> String {
    match outcome {
        None => "has not ended".into(),
        Some(Ok(Answer::Written(written))) => ShowWritten(written).to_string(),
        Some(Ok(_)) => "was answered".into(),
        Some(Err(error)) => error.to_string(),
    }
}

/// The nodes to which a call was sent, and why each attempt failed.
pub(crate) fn tried(endpoints: &[Tried]) -> String {
    endpoints.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// The value of a key.
pub(crate) fn held(value: Option<&Value>) -> String {
    value.map_or("no such key".into(), |value| {
        format!("{}, version {} of {}", shown(&value.value), value.version, value.modified)
    })
}

/// The actual value and the expected one. Of long values only the difference is shown, with a
/// little text before it.
pub(crate) fn instead(found: Option<&Value>, known: Option<&Value>) -> String {
    if let (Some(found), Some(known)) = (found, known)
        && let (a, b) = (shorten(&found.value), shorten(&known.value))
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

/// Bytes as text: in quotes if there are blanks or special characters. Filler is left out, and so
/// is the middle of text that is still too long.
pub(crate) fn shown(bytes: &[u8]) -> Cow<'static, str> {
    let short = shorten(bytes);
    let text = short.escape_ascii().to_string();
    if text.len() > SHOWN_MAX {
        let (first, last) = (&text[..SHOWN_MAX / 2], &text[text.len() - SHOWN_MAX / 2..]);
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
        let (whole, cut) = (value(&word("12", 5000)), value(&word("12", 5000)[..4096]));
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
