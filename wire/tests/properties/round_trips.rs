//! Tests that decoding an encoded message returns the original, for every type of message.

use proptest::prelude::*;
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::{Command, Frame, FrameBuffer, PeerFrame};

use crate::strategies;

/// Sends a frame through a buffer, as a connection would, and hands it to `read`.
fn received<T>(frame: &[u8], read: impl FnOnce(Frame<'_>) -> T) -> T {
    let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    buffer.space()[..frame.len()].copy_from_slice(frame);
    buffer.filled(frame.len());
    let result = read(buffer.next().expect("a good frame").expect("a whole frame"));
    assert_eq!(buffer.next(), Ok(None), "nothing follows");
    result
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(test_support::effort::share(256)))]

    #[test]
    fn any_hello_survives_a_round_trip(hello in strategies::hello()) {
        let mut out = Vec::new();
        wire::encode_hello(&hello, &mut out);
        prop_assert_eq!(received(&out, wire::decode_hello), Ok(hello));
    }

    #[test]
    fn any_welcome_or_refusal_survives_a_round_trip(answer in strategies::welcome()) {
        let mut out = Vec::new();
        match &answer {
            Ok(welcome) => wire::encode_welcome(welcome, &mut out),
            Err(refused) => wire::encode_refused(refused, &mut out),
        }
        prop_assert_eq!(received(&out, wire::decode_welcome), Ok(answer));
    }

    #[test]
    fn any_peer_welcome_or_refusal_survives_a_round_trip(answer in strategies::peer_welcome()) {
        let mut out = Vec::new();
        match &answer {
            Ok(peer) => wire::encode_peer_welcome(peer, &mut out),
            Err(refused) => wire::encode_refused(refused, &mut out),
        }
        prop_assert_eq!(received(&out, wire::decode_peer_welcome), Ok(answer));
    }

    #[test]
    fn any_request_survives_a_round_trip(id in any::<u64>(), request in strategies::request()) {
        let mut out = Vec::new();
        wire::encode_request(id, &request, &mut out);
        received(&out, |frame| assert_eq!(wire::decode_request(frame), Ok((id, request))));
    }

    #[test]
    fn any_reply_survives_a_round_trip(id in any::<u64>(), reply in strategies::reply()) {
        let mut out = Vec::new();
        wire::encode_reply(id, &reply, &mut out);
        prop_assert_eq!(received(&out, wire::decode_reply), Ok((id, reply)));
    }

    #[test]
    fn any_raft_message_survives_a_round_trip((message, entries) in strategies::message()) {
        let mut out = Vec::new();
        wire::encode_raft(&message, &entries, &mut out);
        received(&out, |frame| {
            let expected = PeerFrame::Raft { message: message.clone(), entries: &entries };
            assert_eq!(wire::decode_peer(frame), Ok(expected));
        });
    }

    #[test]
    fn any_non_raft_frame_between_peers_survives_a_round_trip(frame in strategies::peer_frame()) {
        let mut out = Vec::new();
        wire::encode_peer(&frame, &mut out);
        received(&out, |received| assert_eq!(wire::decode_peer(received), Ok(frame)));
    }

    #[test]
    fn any_command_survives_a_round_trip(command in strategies::command()) {
        let mut out = Vec::new();
        command.encode(&mut out);
        prop_assert_eq!(Command::decode(&out), Ok(command));
    }

    #[test]
    fn any_membership_survives_a_round_trip(members in strategies::membership()) {
        let mut out = Vec::new();
        wire::encode_membership(&members, &mut out);
        prop_assert_eq!(wire::decode_membership(&out), Ok(members));
    }
}
