//! Messages between nodes: those of Raft, parts of snapshots, digests of the state. `Ping`, `Pong`
//! and `Progress` show that a connection is alive.

use raft::{
    AppendOutcome, DiskId, ENTRY_HEADER_LEN, EntryHeader, EntryHeaderError, EntryId, EntryMeta,
    Incarnation, Index, LogReport, Message, NodeId, ReadTag, TERM_AND_INDEX_LIMIT, Term,
};

use crate::client::{Reply, Request};
use crate::codec::{Address, DecodeError, Field, Reader, Rest, Trailing, Variants};
use crate::command::user::Credentials;
use crate::frame::kind::Kind;
use crate::frame::{Frame, encode_frame, encode_kind_and_body};
use crate::hello::Purpose;
use crate::limits::SNAPSHOT_CHUNK_LEN_MAX;

/// The length in bytes of the two timestamps that may follow a heartbeat: the leader's cluster time
/// (the replicated clock by which leases expire) and its wall time.
const HEARTBEAT_TIMES_LEN: usize = 2 * size_of::<u64>();
/// The offset of the kind in an entry's header, where it is the last byte.
const ENTRY_KIND_OFFSET: usize = ENTRY_HEADER_LEN - 1;

encoded! {
    /// A frame between nodes, after the greeting. The codes are those of `Kind`.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum PeerFrame<'a> {
        /// A message of Raft.
        Raft {
            /// The message without the payloads of its entries.
            message: Message,
            /// The encoded entries of an `Append`. After a `Heartbeat`, the leader's cluster time
            /// (the replicated clock by which leases expire) and wall time may follow:
            /// milliseconds, in 8 bytes each. Otherwise empty.
            entries: &'a [u8] as Rest,
        } = 7,
        /// Asks whether the connection is alive. Sent by the side that dialled.
        Ping = 8,
        /// Answers `Ping`.
        Pong {
            /// The sender's disk and commit latencies.
            timings: Timings,
        } = 9,
        /// Requests a part of a snapshot, from `offset` on. A follower sends it to its leader on
        /// the *control* connection: at the start, after each part, and to resume an interrupted
        /// transfer.
        SnapshotFetch {
            /// Identifies the snapshot: the last entry that it covers.
            last: EntryId,
            /// The offset of the first missing byte.
            offset: u64,
            /// Whether the last transfer of this snapshot was damaged, so that the sender's file
            /// may be, too.
            damaged: bool,
        } = 10,
        /// A part of a snapshot, on the *snapshot* connection.
        SnapshotChunk {
            /// Identifies the snapshot: the last entry that it covers.
            last: EntryId,
            /// Length of the whole file in bytes.
            file_len: u64,
            /// The offset of `bytes` in the file.
            offset: u64,
            /// The content of the chunk: at most `SNAPSHOT_CHUNK_LEN_MAX` bytes, within `file_len`.
            bytes: &'a [u8] as Rest,
        } = 11,
        /// A hash of the sender's state machine after it had applied `index`. Nodes with different
        /// digests have diverged.
        StateDigest {
            /// The last applied entry.
            index: Index,
            /// The digest of the whole state.
            digest: u64,
        } = 12,
        /// Tells the sender of a long frame that part of it has arrived. The side that was dialled
        /// sends it once per heartbeat interval: over a slow link an append may take longer than an
        /// election timeout, and pings and replies wait behind it.
        Progress = 13,
        /// Reports the current peer address of a member. Members send it if there is no leader, or
        /// if the log does not have the address yet.
        Moved {
            /// The member's id.
            node: NodeId,
            /// The id of the member's data directory. Values of `start_number` are comparable only
            /// for the same directory.
            disk_id: DiskId,
            /// How often the member's process had been started when it used this address. Of two
            /// reported addresses, the one with the higher number is newer, and wins.
            start_number: u32,
            /// The member's address for peers.
            peer_addr: String as Address,
        } = 15,
        /// A client's request that needs the leader, on the *entries* connection. It is never
        /// passed on again.
        Forward {
            /// The id that the follower has chosen, which the reply repeats.
            id: u64,
            /// The client's credentials, by which the leader looks up the user.
            credentials: Credentials,
            /// The request, as the client has sent it.
            request: Request<'a>,
        } = 16,
        /// The leader's reply, on the *entries* connection.
        ForwardReply {
            /// The id of the forwarded request.
            id: u64,
            /// The reply to pass on to the client.
            reply: Reply,
        } = 17,
    }

    /// The measurements that a node sends in its pongs. Its peers adapt their timeouts to them.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct Timings {
        /// How long the node has lately been unable to answer, because a call to its disk has
        /// blocked it, in milliseconds.
        pub recent_sync_ms: u16,
        /// The expected duration of the node's next sync, however long ago the last one was.
        pub next_sync_ms: u16,
        /// The expected duration of a commit if this node were the leader.
        pub commit_ms: u16,
        /// The history size that the node's memory and disk allow. `None`: it has not measured that
        /// yet.
        pub history_budget: Option<crate::HistoryBudget>,
        /// The node's wall clock, in milliseconds since 1970.
        pub wall_ms: u64,
        /// Where the node's log ends, and whether its disk is stalled. It is left out for a peer
        /// whose program supports less than level 7.
        pub log: Option<LogReport> as Trailing<Option<LogReport>>,
        /// How far the node's planned stop has come. It is left out while there is none, and
        /// whenever `log` is.
        pub stop: Option<StopReport> as Trailing<Option<StopReport>>,
    }

    /// What a stopping node tells its peers, so that nodes that stop together wait for each other.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum StopReport {
        /// The node still has requests to answer.
        Busy = 1,
        /// The node needs its peers no more.
        Done = 2,
    }

    extern struct LogReport {
        last: EntryId,
        is_complete: bool,
        may_lead: bool,
        disk_stalled: bool,
        hears_majority: bool,
    }

    extern enum Message {
        PreVote { term: Term, last_log_index: Index, last_log_term: Term } = 1,
        PreVoteReply { term: Term, vote_granted: bool } = 2,
        RequestVote { term: Term, last_log_index: Index, last_log_term: Term, transfer: bool } = 3,
        RequestVoteReply { term: Term, vote_granted: bool } = 4,
        Append {
            term: Term,
            prev_log_index: Index,
            prev_log_term: Term,
            leader_commit: Index,
            entries: Vec<EntryMeta> as TrailingEntries,
        } = 5,
        AppendReply { term: Term, outcome: AppendOutcome } = 6,
        Heartbeat { term: Term, leader_commit: Index, read_tag: Option<ReadTag> } = 7,
        HeartbeatReply { term: Term, read_tag: Option<ReadTag>, disk_full: bool } = 8,
        ReadIndex { term: Term, tag: ReadTag } = 9,
        ReadIndexReply { term: Term, tag: ReadTag, index: Index } = 10,
        InstallSnapshot { term: Term, last_included: EntryId } = 11,
        TimeoutNow { term: Term } = 12,
    }

    extern enum AppendOutcome {
        Accepted { match_index: Index } = 1,
        Rejected { prev_log_index: Index, hint_index: Index, hint_term: Term } = 2,
    }

    extern struct ReadTag {
        incarnation: Incarnation,
        round: u64,
    }

    extern struct EntryId {
        index: Index,
        term: Term,
    }
}

/// A placeholder encoding that writes no bytes for the `entries` field of an append, because the
/// encoded entries follow the whole message. See `PeerFrame::Raft`.
struct TrailingEntries;

impl Field<'_, Vec<EntryMeta>> for TrailingEntries {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "behind the message";

    fn read(_: &mut Reader<'_>, _: &'static str) -> Result<Vec<EntryMeta>, DecodeError> {
        Ok(Vec::new())
    }

    fn write(_: &Vec<EntryMeta>, _: &mut Vec<u8>) {}
}

impl PeerFrame<'_> {
    /// Returns the connection that carries the frame. Pings and their replies travel on all three.
    pub fn purpose(&self) -> Purpose {
        match self {
            PeerFrame::Raft { message, .. } => Purpose::of_message(message),
            PeerFrame::SnapshotChunk { .. } => Purpose::Snapshot,
            PeerFrame::Forward { .. } | PeerFrame::ForwardReply { .. } => Purpose::Entries,
            _ => Purpose::Control,
        }
    }

    /// Returns the highest term in the frame; `Term(0)` if there is none.
    pub fn highest_term(&self) -> Term {
        match self {
            PeerFrame::Raft { message, .. } => message.highest_term(),
            PeerFrame::SnapshotFetch { last, .. } | PeerFrame::SnapshotChunk { last, .. } => {
                last.term
            }
            PeerFrame::Ping
            | PeerFrame::Pong { .. }
            | PeerFrame::Progress
            | PeerFrame::StateDigest { .. }
            | PeerFrame::Moved { .. } => Term(0),
            PeerFrame::Forward { .. } | PeerFrame::ForwardReply { .. } => Term(0),
        }
    }
}

/// Appends the frame of a Raft message. `entries` are as in [`PeerFrame::Raft`].
///
/// # Panics
/// If the length of `entries` does not match the message, or the frame exceeds
/// `FRAME_BODY_LEN_MAX`.
pub fn encode_raft(message: &Message, entries: &[u8], out: &mut Vec<u8>) {
    let entries_len = match message {
        Message::Append { entries, .. } => entries.iter().map(EntryMeta::encoded_len).sum(),
        Message::Heartbeat { .. } if !entries.is_empty() => HEARTBEAT_TIMES_LEN,
        _ => 0,
    };
    assert_eq!(entries.len(), entries_len, "the bytes are not those of the entries in {message:?}");
    encode_frame(out, Kind::Raft, |out| {
        Message::write(message, out);
        out.extend_from_slice(entries);
    });
}

/// Appends a `Ping` frame to `out`.
pub fn encode_ping(out: &mut Vec<u8>) {
    encode_peer(&PeerFrame::Ping, out);
}

/// Appends a `Pong` frame to `out`.
pub fn encode_pong(timings: Timings, out: &mut Vec<u8>) {
    encode_peer(&PeerFrame::Pong { timings }, out);
}

/// Appends a `Progress` frame to `out`.
pub fn encode_progress(out: &mut Vec<u8>) {
    encode_peer(&PeerFrame::Progress, out);
}

/// Appends a frame for another node to `out`.
///
/// # Panics
/// If a snapshot chunk is not within its file, if a field exceeds its [limit](crate::limits), and
/// as [`encode_raft`] does.
pub fn encode_peer(frame: &PeerFrame<'_>, out: &mut Vec<u8>) {
    match frame {
        PeerFrame::Raft { message, entries } => return encode_raft(message, entries, out),
        PeerFrame::SnapshotChunk { file_len, offset, bytes, .. } => {
            assert!(
                bytes.len() <= SNAPSHOT_CHUNK_LEN_MAX,
                "a chunk of {} bytes, at most {SNAPSHOT_CHUNK_LEN_MAX} are allowed",
                bytes.len()
            );
            assert!(
                is_within(*file_len, *offset, bytes),
                "{} bytes from {offset} on, in a file of {file_len}",
                bytes.len()
            );
        }
        _ => {}
    }
    encode_kind_and_body(out, |out| PeerFrame::write(frame, out));
}

/// Decodes a frame that another node has sent after its greeting.
///
/// # Errors
/// If the frame is malformed, or of a kind that peers do not send. That includes entries whose
/// terms fall or exceed the leader's, and chunks outside their file.
pub fn decode_peer(frame: Frame<'_>) -> Result<PeerFrame<'_>, DecodeError> {
    let mut reader = Reader::new(frame.body);
    let wrong_kind = DecodeError::WrongKind { expected: Kind::Raft, found: frame.kind };
    let mut peer_frame =
        PeerFrame::read_variant(frame.kind as u8, &mut reader)?.ok_or(wrong_kind)?;
    if frame.kind != Kind::ForwardReply {
        reader.finish()?; // a later version may add fields to a reply
    }
    match &mut peer_frame {
        PeerFrame::Raft { message, entries } => {
            let offset = frame.body.len() - entries.len();
            match message {
                Message::Append { term, prev_log_index, prev_log_term, entries: metas, .. } => {
                    *metas = read_entries(entries, offset, *prev_log_index, *prev_log_term, *term)?;
                }
                Message::Heartbeat { .. } if entries.len() == HEARTBEAT_TIMES_LEN => {}
                _ if entries.is_empty() => {}
                _ => return Err(DecodeError::TrailingBytes { offset, count: entries.len() }),
            }
        }
        PeerFrame::SnapshotChunk { file_len, offset, bytes, .. } => {
            let bytes_at = frame.body.len() - bytes.len();
            if bytes.len() > SNAPSHOT_CHUNK_LEN_MAX {
                return Err(DecodeError::TooLong {
                    what: "bytes",
                    offset: bytes_at,
                    found: bytes.len(),
                    max: SNAPSHOT_CHUNK_LEN_MAX,
                });
            }
            if !is_within(*file_len, *offset, bytes) {
                return Err(DecodeError::OutOfRange {
                    what: "offset",
                    offset: bytes_at - size_of_val(offset),
                    found: *offset,
                });
            }
        }
        _ => {}
    }
    Ok(peer_frame)
}

/// Whether a file of this length can have these bytes at `offset`.
fn is_within(file_len: u64, offset: u64, bytes: &[u8]) -> bool {
    offset.checked_add(bytes.len() as u64).is_some_and(|end| end <= file_len)
}

/// Returns the metadata of the entries in `bytes`, which begin at offset `base` of the frame's
/// body.
fn read_entries(
    bytes: &[u8],
    base: usize,
    prev: Index,
    prev_term: Term,
    leader_term: Term,
) -> Result<Vec<EntryMeta>, DecodeError> {
    let mut metas = Vec::new();
    let mut index = prev;
    let mut last_term = prev_term;
    let mut rest = bytes;
    while !rest.is_empty() {
        let offset = base + bytes.len() - rest.len();
        let header = EntryHeader::decode(rest).map_err(|error| match error {
            EntryHeaderError::Short => DecodeError::Truncated { what: "entry header", offset },
            EntryHeaderError::Kind(code) => DecodeError::Unknown {
                what: "entry kind",
                offset: offset + ENTRY_KIND_OFFSET,
                found: code.into(),
            },
        })?;
        if header.term < last_term || header.term > leader_term {
            return Err(DecodeError::OutOfRange {
                what: "entry term",
                offset,
                found: header.term.0,
            });
        }
        index = index.next();
        if index.0 >= TERM_AND_INDEX_LIMIT {
            return Err(DecodeError::OutOfRange { what: "entry index", offset, found: index.0 });
        }
        let meta = header.meta(index);
        rest = rest.get(meta.encoded_len()..).ok_or(DecodeError::Truncated {
            what: "entry payload",
            offset: offset + ENTRY_HEADER_LEN,
        })?;
        last_term = header.term;
        metas.push(meta);
    }
    Ok(metas)
}

#[cfg(test)]
mod tests {
    use raft::{EntryKind, Incarnation};

    use super::*;
    use crate::hex::hex;

    const TAG: ReadTag = ReadTag { incarnation: Incarnation(0x8877_6655_4433_2211), round: 0x99 };
    const TAG_BYTES: &str = "1122334455667788 9900000000000000";

    fn decode(body: &[u8]) -> Result<PeerFrame<'_>, DecodeError> {
        decode_peer(Frame { kind: Kind::Raft, body })
    }

    fn assert_encoding(message: Message, bytes: &str) {
        let mut out = Vec::new();
        Message::write(&message, &mut out);
        assert_eq!(out, hex(bytes), "{message:?}");
        assert_eq!(decode(&out), Ok(PeerFrame::Raft { message, entries: &[] }));
    }

    #[test]
    fn the_encoding_of_raft_messages_never_changes() {
        let term = Term(0x0102);
        let last_log_index = Index(0x0304);
        let last_log_term = Term(0x05);
        let t = "0201000000000000";
        let last = "0403000000000000 0500000000000000";
        assert_encoding(
            Message::PreVote { term, last_log_index, last_log_term },
            &format!("01 {t} {last}"),
        );
        assert_encoding(Message::PreVoteReply { term, vote_granted: true }, &format!("02 {t} 01"));
        assert_encoding(
            Message::RequestVote { term, last_log_index, last_log_term, transfer: false },
            &format!("03 {t} {last} 00"),
        );
        assert_encoding(
            Message::RequestVote { term, last_log_index, last_log_term, transfer: true },
            &format!("03 {t} {last} 01"),
        );
        assert_encoding(
            Message::RequestVoteReply { term, vote_granted: false },
            &format!("04 {t} 00"),
        );
        let prev_log_index = Index(6);
        let prev_log_term = Term(5);
        let leader_commit = Index(0x07);
        let probe = Message::Append {
            term,
            prev_log_index,
            prev_log_term,
            leader_commit,
            entries: Vec::new(),
        };
        assert_encoding(
            probe,
            &format!("05 {t} 0600000000000000 0500000000000000 0700000000000000"),
        );
        let accepted = AppendOutcome::Accepted { match_index: Index(8) };
        assert_encoding(
            Message::AppendReply { term, outcome: accepted },
            &format!("06 {t} 01 0800000000000000"),
        );
        let rejected = AppendOutcome::Rejected {
            prev_log_index: Index(9),
            hint_index: Index(4),
            hint_term: Term(3),
        };
        assert_encoding(
            Message::AppendReply { term, outcome: rejected },
            &format!("06 {t} 02 0900000000000000 0400000000000000 0300000000000000"),
        );
        assert_encoding(
            Message::Heartbeat { term, leader_commit, read_tag: None },
            &format!("07 {t} 0700000000000000 00"),
        );
        assert_encoding(
            Message::Heartbeat { term, leader_commit, read_tag: Some(TAG) },
            &format!("07 {t} 0700000000000000 01 {TAG_BYTES}"),
        );
        assert_encoding(
            Message::HeartbeatReply { term, read_tag: None, disk_full: true },
            &format!("08 {t} 00 01"),
        );
        assert_encoding(
            Message::HeartbeatReply { term, read_tag: Some(TAG), disk_full: false },
            &format!("08 {t} 01 {TAG_BYTES} 00"),
        );
        assert_encoding(Message::ReadIndex { term, tag: TAG }, &format!("09 {t} {TAG_BYTES}"));
        let index = Index(0x0a);
        assert_encoding(
            Message::ReadIndexReply { term, tag: TAG, index },
            &format!("0a {t} {TAG_BYTES} 0a00000000000000"),
        );
        let last_included = EntryId { index: last_log_index, term: last_log_term };
        assert_encoding(
            Message::InstallSnapshot { term, last_included },
            &format!("0b {t} {last}"),
        );
        assert_encoding(Message::TimeoutNow { term }, &format!("0c {t}"));
    }

    const LAST: EntryId = EntryId { index: Index(0x0304), term: Term(0x05) };
    const LAST_BYTES: &str = "0403000000000000 0500000000000000";

    fn assert_frame_encoding(frame: PeerFrame<'_>, kind: Kind, bytes: &str) {
        let mut out = Vec::new();
        encode_peer(&frame, &mut out);
        assert_eq!(out[crate::FRAME_HEADER_LEN..], hex(bytes), "{frame:?}");
        assert_eq!(out[8], kind as u8, "{frame:?}");
        assert_eq!(decode_peer(Frame { kind, body: &hex(bytes) }), Ok(frame));
    }

    #[test]
    fn snapshot_and_digest_frames_keep_their_encoding() {
        assert_frame_encoding(
            PeerFrame::Moved {
                node: NodeId(2),
                disk_id: DiskId(4),
                start_number: 3,
                peer_addr: "p:22".into(),
            },
            Kind::Moved,
            "0200000000000000 04000000000000000000000000000000 03000000 0400 703a3232",
        );
        let fetch = PeerFrame::SnapshotFetch { last: LAST, offset: 0x0607, damaged: true };
        assert_frame_encoding(
            fetch,
            Kind::SnapshotFetch,
            &format!("{LAST_BYTES} 0706000000000000 01"),
        );
        let chunk = PeerFrame::SnapshotChunk {
            last: LAST,
            file_len: 0x0a09,
            offset: 0x0607,
            bytes: b"abc",
        };
        assert_frame_encoding(
            chunk,
            Kind::SnapshotChunk,
            &format!("{LAST_BYTES} 090a000000000000 0706000000000000 616263"),
        );
        let digest = PeerFrame::StateDigest { index: Index(0x0400), digest: 0x8877_6655_4433_2211 };
        assert_frame_encoding(digest, Kind::StateDigest, "0004000000000000 1122334455667788");
    }

    #[test]
    fn a_snapshot_chunk_that_is_too_long_or_outside_its_file_is_invalid() {
        let chunk = |file_len: u64, offset: u64, count: usize| {
            let mut body = [0x0304_u64, 5, file_len, offset].map(u64::to_le_bytes).concat();
            body.resize(32 + count, 7);
            decode_peer(Frame { kind: Kind::SnapshotChunk, body: &body }).map(drop)
        };
        assert_eq!(chunk(u64::MAX, 0, SNAPSHOT_CHUNK_LEN_MAX), Ok(()));
        let found = SNAPSHOT_CHUNK_LEN_MAX + 1;
        let max = SNAPSHOT_CHUNK_LEN_MAX;
        assert_eq!(
            chunk(u64::MAX, 0, found),
            Err(DecodeError::TooLong { what: "bytes", offset: 32, found, max })
        );
        assert_eq!((chunk(10, 7, 3), chunk(10, 10, 0), chunk(0, 0, 0)), (Ok(()), Ok(()), Ok(())));
        for (file_len, offset, count) in
            [(10, 8, 3), (10, 11, 0), (10, u64::MAX, 2), (u64::MAX, u64::MAX, 1)]
        {
            let error = DecodeError::OutOfRange { what: "offset", offset: 24, found: offset };
            assert_eq!(
                chunk(file_len, offset, count),
                Err(error),
                "{count} from {offset} on, in {file_len}"
            );
        }
    }

    #[test]
    fn snapshot_and_digest_frames_with_missing_or_extra_bytes_fail_to_decode() {
        for (kind, len) in [(Kind::SnapshotFetch, 25), (Kind::StateDigest, 16)] {
            for count in 0..30 {
                let body = vec![0; count];
                assert_eq!(
                    decode_peer(Frame { kind, body: &body }).is_ok(),
                    count == len,
                    "{kind:?} of {count}"
                );
            }
        }
        for count in 0..32 {
            assert!(
                decode_peer(Frame { kind: Kind::SnapshotChunk, body: &vec![0; count] }).is_err(),
                "a chunk of {count}"
            );
        }
        for (kind, field) in [
            (Kind::SnapshotFetch, 7), // last included index, then its term
            (Kind::SnapshotFetch, 15),
            (Kind::SnapshotChunk, 7),
            (Kind::SnapshotChunk, 15),
            (Kind::StateDigest, 7),
        ] {
            let len = match kind {
                Kind::StateDigest => 16,
                Kind::SnapshotFetch => 25,
                _ => 32,
            };
            let mut body = vec![0; len];
            body[field] = 1; // 2^56
            assert!(
                matches!(
                    decode_peer(Frame { kind, body: &body }),
                    Err(DecodeError::OutOfRange { .. })
                ),
                "{kind:?} {field}"
            );
        }
    }

    const APPEND_HEAD: &str =
        "05 0400000000000000 0600000000000000 0200000000000000 0500000000000000";
    const NO_OP: &str = "0300000000000000 112200000000 330000000000 000000 02";
    const COMMAND: &str = "0400000000000000 112200000000 330000000000 030000 01 616263";

    #[test]
    fn the_encoding_of_an_append_with_entries_never_changes() {
        let metas = vec![
            EntryMeta { index: Index(7), term: Term(3), payload_len: 0, kind: EntryKind::NoOp },
            EntryMeta { index: Index(8), term: Term(4), payload_len: 3, kind: EntryKind::Command },
        ];
        let message = Message::Append {
            term: Term(4),
            prev_log_index: Index(6),
            prev_log_term: Term(2),
            leader_commit: Index(5),
            entries: metas,
        };
        let entries = hex(&format!("{NO_OP} {COMMAND}"));
        let mut out = Vec::new();
        encode_raft(&message, &entries, &mut out);
        let body = hex(&format!("{APPEND_HEAD} {NO_OP} {COMMAND}"));
        assert_eq!(out[crate::FRAME_HEADER_LEN..], body);
        assert_eq!(decode(&body), Ok(PeerFrame::Raft { message, entries: &entries }));
    }

    #[test]
    fn an_append_with_a_truncated_entry_or_trailing_bytes_fails_to_decode() {
        let body = hex(&format!("{APPEND_HEAD} {NO_OP} {COMMAND}"));
        let whole = [33, 33 + 24, 33 + 24 + 27]; // none, one, both
        for len in 33..body.len() {
            assert_eq!(decode(&body[..len]).is_ok(), whole.contains(&len), "{len}");
        }
        let error = DecodeError::Truncated { what: "entry payload", offset: 33 + 24 + 24 };
        assert_eq!(decode(&body[..body.len() - 1]), Err(error));
        assert_eq!(
            decode(&[body.as_slice(), &[0]].concat()),
            Err(DecodeError::Truncated { what: "entry header", offset: body.len() })
        );

        let mut unknown_kind = body.clone();
        unknown_kind[33 + 23] = 4;
        assert_eq!(
            decode(&unknown_kind),
            Err(DecodeError::Unknown { what: "entry kind", offset: 33 + 23, found: 4 })
        );
    }

    #[test]
    fn an_append_whose_entry_terms_decrease_or_exceed_the_leaders_fails_to_decode() {
        let body = |prev_term: &str, first: &str, second: &str| {
            let head = format!(
                "05 0400000000000000 0600000000000000 {prev_term}00000000000000 0500000000000000"
            );
            let entry =
                |term: &str| format!("{term}00000000000000 112200000000 330000000000 000000 02");
            hex(&format!("{head} {} {}", entry(first), entry(second)))
        };
        for (prev_term, first, second, at) in
            [("03", "02", "04", 33), ("02", "04", "03", 57), ("02", "03", "05", 57)]
        {
            let body = body(prev_term, first, second);
            let error =
                DecodeError::OutOfRange { what: "entry term", offset: at, found: body[at].into() };
            assert_eq!(decode(&body), Err(error));
        }
        assert!(decode(&body("03", "03", "04")).is_ok());
    }

    #[test]
    fn every_term_and_index_is_below_2_to_the_56() {
        let over = "0000000000000001";
        let most = "ffffffffffffff00";
        let zero = "0000000000000000";
        let fields: [(&str, usize, &str); 11] = [
            ("01", 3, ""),
            ("02", 1, "00"),
            ("03", 3, "00"),
            ("04", 1, "00"),
            ("05", 4, ""),
            ("07", 2, "00"),
            ("08", 1, "00 00"),
            ("09", 1, TAG_BYTES),
            ("0b", 3, ""),
            ("06", 1, "01 0000000000000000"),
            ("06", 1, "02 0000000000000000 0000000000000000 0000000000000000"),
        ];
        for (code, count, tail) in fields {
            assert!(
                decode(&hex(&format!("{code} {} {tail}", most.repeat(count)))).is_ok(),
                "{code}"
            );
            for bad in 0..count {
                let numbers: String =
                    (0..count).map(|i| if i == bad { over } else { zero }).collect();
                let error = decode(&hex(&format!("{code} {numbers} {tail}"))).unwrap_err();
                assert!(
                    matches!(error, DecodeError::OutOfRange { found: 0x0100_0000_0000_0000, .. }),
                    "{code} {bad}: {error}"
                );
            }
        }
        for outcome in [
            format!("01 {over}"),
            format!("02 {over} {zero} {zero}"),
            format!("02 {zero} {over} {zero}"),
            format!("02 {zero} {zero} {over}"),
        ] {
            assert!(
                matches!(
                    decode(&hex(&format!("06 {zero} {outcome}"))),
                    Err(DecodeError::OutOfRange { .. })
                ),
                "{outcome}"
            );
        }
        let reply = hex(&format!("0a {zero} {TAG_BYTES} {over}"));
        assert!(matches!(decode(&reply), Err(DecodeError::OutOfRange { what: "index", .. })));
        let last_index =
            hex(&format!("05 0400000000000000 {most} 0200000000000000 {zero} {NO_OP}"));
        assert!(matches!(
            decode(&last_index),
            Err(DecodeError::OutOfRange { what: "entry index", .. })
        ));
    }

    #[test]
    fn an_unknown_message_or_an_extra_byte_is_an_error() {
        for code in [0, 13, 255] {
            assert_eq!(
                decode(&[code]),
                Err(DecodeError::Unknown { what: "message", offset: 0, found: code.into() })
            );
        }
        let reply = hex("02 0100000000000000 01 00");
        assert_eq!(decode(&reply), Err(DecodeError::TrailingBytes { offset: 10, count: 1 }));
        assert_eq!(
            decode(&hex("02 0100000000000000 02")),
            Err(DecodeError::OutOfRange { what: "vote_granted", offset: 9, found: 2 })
        );
    }

    #[test]
    fn ping_and_progress_frames_have_no_body_and_a_pong_frame_carries_latencies() {
        let mut ping = Vec::new();
        let mut pong = Vec::new();
        let mut progress = Vec::new();
        encode_ping(&mut ping);
        let timings = Timings {
            recent_sync_ms: 1,
            next_sync_ms: 2,
            commit_ms: 3,
            history_budget: None,
            wall_ms: 4,
            log: None,
            stop: None,
        };
        encode_pong(timings, &mut pong);
        encode_progress(&mut progress);
        assert_eq!(progress, hex("00000000 821f55ed 0d"));
        assert_eq!(decode_peer(Frame { kind: Kind::Progress, body: &[] }), Ok(PeerFrame::Progress));
        assert_eq!(ping, hex("00000000 9e0ba4d8 08"));
        assert_eq!(pong[8..], hex("09 0100 0200 0300 00 0400000000000000"));
        assert_eq!(decode_peer(Frame { kind: Kind::Ping, body: &[] }), Ok(PeerFrame::Ping));
        assert_eq!(
            decode_peer(Frame { kind: Kind::Pong, body: &pong[9..] }),
            Ok(PeerFrame::Pong { timings })
        );
        let error = DecodeError::TrailingBytes { offset: 0, count: 1 };
        assert_eq!(decode_peer(Frame { kind: Kind::Ping, body: &[0] }), Err(error));
        let error = DecodeError::WrongKind { expected: Kind::Raft, found: Kind::Request };
        assert_eq!(decode_peer(Frame { kind: Kind::Request, body: &[] }), Err(error));
    }
}
