//! Checks of the decoders that must pass for arbitrary bytes. The fuzz targets run them, and so
//! does `wire/tests/properties/`, with random bytes, on a stable compiler and in every test run.

use wire::limits::{READ_BUFFER_KEPT_LEN, READ_BUFFER_LEN};
use wire::{
    BusyReason, Command, FRAME_HEADER_LEN, Frame, FrameBuffer, FrameError, Kind, NodeStatus,
    RefusedReason, RejectedReason, Reply,
};

/// Asserts that no decoder panics on `body`, and that each accepts only the bytes that its encoder
/// writes.
pub(crate) fn decoders(body: &[u8]) {
    for kind in Kind::ALL {
        let mut again = Vec::new();
        if let Some(open_ended) = encode_again(Frame { kind, body }, &mut again) {
            let again = &again[FRAME_HEADER_LEN..];
            assert!(again == body || open_ended && have_same_start(body, again), "{kind:?}");
        }
    }
    if let Ok(command) = Command::decode(body) {
        let mut again = Vec::new();
        command.encode(&mut again);
        assert_eq!(again, body, "command");
    }
    if let Ok(members) = wire::decode_membership(body) {
        let mut again = Vec::new();
        wire::encode_membership(&members, &mut again);
        assert_eq!(again, body, "membership");
    }
    if let Ok(status) = NodeStatus::decode(body) {
        let mut again = Vec::new();
        status.encode(&mut again);
        assert!(have_same_start(body, &again), "status");
    }
}

/// Returns whether one message is the start of the other. A decoder ignores the last fields of a
/// later version, and fills in those that an earlier one lacks.
fn have_same_start(body: &[u8], again: &[u8]) -> bool {
    body.starts_with(again) || again.starts_with(body)
}

/// Decodes `frame`, encodes it again into `out`, and returns whether its decoder ignores trailing
/// bytes. Returns `None` if the body is invalid, or is a refusal with an unknown reason code, which
/// decoding does not preserve.
pub(crate) fn encode_again(frame: Frame<'_>, out: &mut Vec<u8>) -> Option<bool> {
    // Later versions may add fields to greetings and replies.
    use Kind::{Hello, Invitation, PeerWelcome, Refused, Reply as ToClient, Welcome};
    let may_grow = matches!(
        frame.kind,
        Hello | Welcome | PeerWelcome | Invitation | Refused | ToClient | Kind::ForwardReply
    );
    match frame.kind {
        Kind::Hello => wire::encode_hello(&wire::decode_hello(frame).ok()?, out),
        Kind::Welcome => wire::encode_welcome(
            &wire::decode_welcome(frame).ok()?.expect("the frame is no refusal"),
            out,
        ),
        Kind::PeerWelcome => wire::encode_peer_welcome(
            &wire::decode_peer_welcome(frame).ok()?.expect("the frame is no refusal"),
            out,
        ),
        Kind::Invitation => wire::encode_invitation(
            &wire::decode_invitation(frame).ok()?.expect("the frame is no refusal"),
            out,
        ),
        Kind::Refused => {
            let refused = wire::decode_welcome(frame).ok()?.expect_err("the frame is a refusal");
            if refused.reason == RefusedReason::Other {
                return None;
            }
            wire::encode_refused(&refused, out);
        }
        Kind::Request => {
            let (id, request) = wire::decode_request(frame).ok()?;
            wire::encode_request(id, &request, out);
        }
        Kind::Reply => {
            let (id, reply) = wire::decode_reply(frame).ok()?;
            if matches!(
                reply,
                Reply::Busy { reason: BusyReason::Other }
                    | Reply::Rejected { reason: RejectedReason::Other }
            ) {
                return None;
            }
            wire::encode_reply(id, &reply, out);
        }
        Kind::ForwardReply => {
            // The body is that of a reply, so it may have an unknown reason.
            encode_again(Frame { kind: Kind::Reply, ..frame }, &mut Vec::new())?;
            wire::encode_peer(&wire::decode_peer(frame).ok()?, out);
        }
        Kind::Raft
        | Kind::Ping
        | Kind::Pong
        | Kind::Progress
        | Kind::Moved
        | Kind::Forward
        | Kind::SnapshotFetch
        | Kind::SnapshotChunk
        | Kind::StateDigest => {
            wire::encode_peer(&wire::decode_peer(frame).ok()?, out);
        }
    }
    Some(may_grow)
}

/// Asserts that a `FrameBuffer` finds the same frames and the same error however `stream` is split
/// into reads. Its memory must stay in proportion to the pending bytes, or within what an idle
/// buffer may keep.
pub(crate) fn frames(stream: &[u8], read_lens: &[usize], body_len_max: usize) {
    let (expected, expected_error) = split_whole_stream(stream, body_len_max);
    let mut buffer = FrameBuffer::new(body_len_max);
    let mut found = Vec::new();
    let mut found_error = None;
    let mut pending_len_max = 0;
    let mut rest = stream;
    let mut read_lens = read_lens.iter().copied().chain([usize::MAX]).cycle();
    while !rest.is_empty() && found_error.is_none() {
        let space = buffer.space();
        assert!(!space.is_empty());
        let read_len = read_lens.next().unwrap_or(1).clamp(1, rest.len().min(space.len()));
        space[..read_len].copy_from_slice(&rest[..read_len]);
        buffer.filled(read_len);
        rest = &rest[read_len..];
        pending_len_max = pending_len_max.max(buffer.pending_len());
        loop {
            match buffer.next() {
                Ok(Some(frame)) => found.push((frame.kind, frame.body.to_vec())),
                Ok(None) => break,
                Err(error) => {
                    found_error = Some(error);
                    break;
                }
            }
        }
        let frame_len_max = FRAME_HEADER_LEN + body_len_max;
        let growth = if pending_len_max < READ_BUFFER_KEPT_LEN { 2 } else { 16 };
        let held_len_max = (growth * pending_len_max)
            .max(READ_BUFFER_KEPT_LEN)
            .min(frame_len_max.max(READ_BUFFER_LEN));
        assert!(
            buffer.allocated_len() <= held_len_max,
            "{} bytes held, {held_len_max} allowed",
            buffer.allocated_len()
        );
    }
    assert_eq!(found_error, expected_error);
    assert_eq!(found, expected);
}

/// Splits a whole stream into frames, and returns them with the error that stopped it. This is a
/// simple, independent implementation of the format in `wire::frame`.
fn split_whole_stream(
    mut stream: &[u8],
    body_len_max: usize,
) -> (Vec<(Kind, Vec<u8>)>, Option<FrameError>) {
    let mut frames = Vec::new();
    while let Some((header, rest)) = stream.split_at_checked(FRAME_HEADER_LEN) {
        let number = |at: usize| {
            u32::from_le_bytes([header[at], header[at + 1], header[at + 2], header[at + 3]])
        };
        let len = number(0) as usize;
        let found = number(4);
        if len > body_len_max {
            return (frames, Some(FrameError::TooLong { len, max: body_len_max }));
        }
        let Some((body, behind)) = rest.split_at_checked(len) else { break };
        let computed = wire::checksum(&stream[8..FRAME_HEADER_LEN + len]);
        if found != computed {
            return (frames, Some(FrameError::Checksum { found, computed }));
        }
        let Some(kind) = Kind::ALL.into_iter().find(|kind| *kind as u8 == header[8]) else {
            stream = behind;
            continue;
        };
        frames.push((kind, body.to_vec()));
        stream = behind;
    }
    (frames, None)
}

/// Writes the right checksum into every whole frame, so that random bytes get past it.
pub(crate) fn correct_checksums(mut stream: &mut [u8]) {
    while let Some((header, _)) = stream.split_first_chunk::<FRAME_HEADER_LEN>() {
        let frame_len = FRAME_HEADER_LEN
            + u32::from_le_bytes([header[0], header[1], header[2], header[3]]) as usize;
        let Some((frame, behind)) = stream.split_at_mut_checked(frame_len) else { return };
        let crc = wire::checksum(&frame[8..]).to_le_bytes();
        frame[4..8].copy_from_slice(&crc);
        stream = behind;
    }
}
