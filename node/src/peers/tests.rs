//! Frames that no correct member sends. None that can be decoded may stop a node.

use std::time::Duration;

use raft::{EntryId, EntryKind, Index, Message, NodeId, TERM_AND_INDEX_LIMIT, Term};
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::peer::Timings;
use wire::{
    Frame, FrameBuffer, Kind, MemberAddress, PeerFrame, PeerHello, Query, RefusedReason, Reply,
};

use crate::ClientId;
use crate::fixture::{INCARNATION, Member, append, entry, request_write};
use crate::limits::TIMEOUT_US_MAX;

fn heartbeat_at(member: &mut Member, time_ms: u64) {
    let message = Message::Heartbeat { term: Term(5), leader_commit: Index(0), read_tag: None };
    member
        .node
        .peer_message(NodeId(2), message, [time_ms, 0].map(u64::to_le_bytes).as_flattened())
        .expect("no entries");
}

#[test]
fn a_follower_whose_log_may_differ_does_not_adopt_the_leaders_time() {
    let mut member = Member::new();
    heartbeat_at(&mut member, 9_000);
    assert_eq!(member.node.replica.clock.now_ms(), 0);
}

#[test]
fn a_pause_before_an_append_does_not_advance_the_cluster_time() {
    let mut member = Member::new(); // at 0 us on its clock
    let (message, entries) = append(
        Term(5),
        EntryId { index: Index(1), term: Term(0) },
        1,
        &[entry(5, 1_000, EntryKind::NoOp, &[])],
    );
    member
        .node
        .peer_frame(NodeId(2), PeerFrame::Raft { message, entries: &entries }, 30_000_000)
        .expect("a good append");
    heartbeat_at(&mut member, 1_000);
    member.node.tick(3_000, 30_002_000);
    assert_eq!(
        member.node.replica.clock.now_ms(),
        1_002,
        "leases would end early if this node led now"
    );
}

#[test]
fn a_new_leader_takes_no_write_if_users_exist_until_it_knows_if_access_control_is_on() {
    let Member { mut node, .. } = Member::elected();
    node.state.users.apply("", &wire::UserOp::Add { name: "ann" });
    request_write(&mut node);
    assert_eq!(
        node.requests.take_replies()[0].1,
        Reply::Busy { reason: wire::BusyReason::Applying }
    );
}

#[test]
fn a_new_leader_takes_no_write_while_unapplied_entries_may_turn_access_control_on() {
    let mut member = Member::elected();
    member.node.allow_work(0);
    member.both_accept();
    request_write(&mut member.node);
    assert_eq!(
        member.node.requests.take_replies()[0].1,
        Reply::Busy { reason: wire::BusyReason::Applying }
    );
}

#[test]
fn a_leader_that_was_paused_says_that_no_majority_has_confirmed_it() {
    let mut member = Member::leader();
    member.tick(100);
    request_write(&mut member.node);
    assert_eq!(
        member.node.requests.take_replies()[0].1,
        Reply::Busy { reason: wire::BusyReason::Unconfirmed }
    );
}

#[test]
fn a_new_member_answers_no_read_until_it_has_applied_the_entry_that_added_it() {
    let Member { mut node, .. } = Member::new();
    node.replica.config.identity.node = NodeId(900);
    node.request(ClientId(1), 1, wire::Request::Read(Query::get_stale(b"k")), 0);
    let read = node.requests.reads.pop_ready().expect("a stale read needs no leader");
    assert!(matches!(node.answer(read, |_| usize::MAX), Ok(Some((_, Reply::NotLeader { .. })))));
}

#[test]
fn a_leader_waits_for_more_writes_only_if_the_last_batch_had_more() {
    let mut leader = Member::leader();
    leader.disk.set_sync_us(100);
    let mut batch = |count: usize| {
        assert!(leader.node.replica.gather_us() == 0, "there is nothing to save");
        let replica = &mut leader.node.replica;
        let waits: Vec<bool> = (0..count)
            .map(|_| replica.append(b"never applied").is_ok() && replica.gather_us() > 0)
            .collect();
        leader.drive();
        waits
    };
    batch(3);
    assert_eq!(
        [batch(4), batch(1), batch(1)],
        [&[true, true, false, false][..], &[true], &[false]]
    );
}

#[test]
fn an_idle_leader_tells_the_others_what_is_committed_before_the_next_tick() {
    let mut leader = Member::leader();
    let at_us = leader.node.next_turn_us().expect("the others have not heard of the last commit");
    assert!(at_us < leader.now_us + 10_000 && !leader.node.has_work());
    leader.node.pass_time(at_us - 1);
    assert!(!leader.node.has_work());
    leader.node.pass_time(at_us);
    assert!(leader.node.has_work());
    leader.drive();
    assert_eq!(leader.node.next_turn_us(), None, "they have heard of it");
}

#[test]
fn a_conflicting_entry_replaces_later_entries_even_if_their_terms_match() {
    let mut member = Member::new();
    // In a correct log the entry before an entry of term 3 cannot be both of a lower term and of
    // term 3.
    for (leader_term, terms) in [(5, [1, 3]), (6, [3, 3])] {
        let entries = terms.map(|term| entry(term, 0, EntryKind::NoOp, &[]));
        let (message, entries) =
            append(Term(leader_term), EntryId { index: Index(1), term: Term(0) }, 1, &entries);
        member.node.peer_message(NodeId(2), message, &entries).expect("entries that can be read");
        member.drive();
        assert_eq!(
            [2, 3].map(|index| member.node.raft().log().term_at(Index(index))),
            terms.map(|term| Some(Term(term)))
        );
    }
}

#[test]
fn a_fetch_beyond_the_end_of_a_snapshot_is_answered_with_its_length() {
    let mut member = Member::leader();
    while member.node.raft().snapshot().index == Index(0) {
        member.tick(1);
        member.drive();
    }
    let last = member.node.raft().snapshot();
    for offset in [1 << 40, u64::MAX] {
        member.tick(1);
        member
            .node
            .peer_frame(NodeId(2), PeerFrame::SnapshotFetch { last, offset, damaged: false }, 0)
            .expect("a member may ask");
        let mut received = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        received.push(&member.drive()[0]);
        let answer =
            wire::decode_peer(received.next().expect("a good frame").expect("a whole frame"));
        assert!(
            matches!(
                answer,
                Ok(PeerFrame::SnapshotChunk { file_len, offset, bytes: [], .. })
                    if offset == file_len
            ),
            "{answer:?}"
        );
    }
}

#[test]
fn an_implausibly_high_term_is_refused_in_every_kind_of_frame_and_changes_nothing() {
    let mut member = Member::leader();
    let own = member.node.raft().term();
    let zero = Index(0);
    let frames = |term: Term| {
        let raft = |message| PeerFrame::Raft { message, entries: &[] };
        let last = EntryId { index: zero, term };
        [
            raft(Message::PreVote { term, last_log_index: zero, last_log_term: own }),
            raft(Message::PreVoteReply { term, vote_granted: false }),
            raft(Message::RequestVote {
                term: own,
                last_log_index: zero,
                last_log_term: term,
                transfer: false,
            }),
            raft(Message::RequestVoteReply { term, vote_granted: false }),
            raft(append(term, EntryId { index: zero, term: own }, 0, &[]).0),
            raft(Message::Heartbeat { term, leader_commit: zero, read_tag: None }),
            raft(Message::HeartbeatReply { term, read_tag: None, disk_full: false }),
            raft(Message::InstallSnapshot { term: own, last_included: last }),
            PeerFrame::SnapshotFetch { last, offset: 0, damaged: true },
            PeerFrame::SnapshotChunk { last, file_len: 1, offset: 0, bytes: &[0] },
        ]
    };
    for frame in frames(Term(own.0 + (1 << 32) + 1)) {
        let refused = member.node.peer_frame(NodeId(2), frame.clone(), 0).expect_err("too far");
        assert_eq!(refused.reason, RefusedReason::BadMessage);
        assert!(refused.message.starts_with("n2 sent n1 t42949672"), "{}", refused.message);
        assert_eq!(member.node.raft().term(), own, "{frame:?}");
    }
    for frame in frames(Term(own.0 + (1 << 32))) {
        member.node.peer_frame(NodeId(2), frame, 0).expect("a cluster may have got there");
    }
}

/// An unreadable entry must stay out of the log, because once committed it would stop every node.
#[test]
fn an_entry_that_this_version_cannot_read_is_not_appended() {
    let mut member = Member::new();
    let last = member.node.raft().log().last();
    let mut send = |kind, payload: &[u8]| {
        let (message, entries) = append(Term(1), last, last.index.0, &[entry(1, 0, kind, payload)]);
        let answer =
            member.node.peer_frame(NodeId(2), PeerFrame::Raft { message, entries: &entries }, 0);
        (answer.map_err(|refused| refused.reason), member.node.raft().log().last_index())
    };
    let newer_version = [9, 1, 0];
    for kind in [EntryKind::Command, EntryKind::Membership] {
        assert_eq!(send(kind, &newer_version), (Err(RefusedReason::BadMessage), last.index));
    }
    assert_eq!(send(EntryKind::NoOp, &[]), (Ok(()), last.index.next()));
}

/// A random value for a field, mostly near one of the node's own values.
fn number(random: &mut fastrand::Rng, near: &[u64]) -> u64 {
    match random.u32(0..24) {
        0 => 0,
        1 => TERM_AND_INDEX_LIMIT - 1,
        2 => u64::MAX,
        3 => 1 << random.u32(0..64),
        4 | 5 => random.u64(0..20),
        way => near[random.usize(0..near.len())]
            .saturating_add(u64::from(way % 4 == 0))
            .saturating_sub(u64::from(way % 4 == 1)),
    }
}

/// The body of a random frame, valid or not.
fn any_frame(random: &mut fastrand::Rng, to: &raft::Raft) -> (Kind, Vec<u8>) {
    let log = to.log();
    let snapshot = to.snapshot();
    let terms = [to.term().0, to.term().0, log.last().term.0];
    let indexes = [log.last_index().0, to.commit_index().0, log.base().index.0, snapshot.index.0];
    let index = number(random, &indexes);
    let term_there = match log.term_at(Index(index)) {
        Some(term) if random.u32(0..8) > 0 => term.0,
        _ => number(random, &terms),
    };
    let mut body = Vec::new();
    let put = |body: &mut Vec<u8>, numbers: &[u64]| {
        for number in numbers {
            body.extend(number.to_le_bytes());
        }
    };
    let kind = match random.u32(0..20) {
        0 => Kind::SnapshotFetch,
        1 => Kind::SnapshotChunk,
        2 => Kind::StateDigest,
        _ => Kind::Raft,
    };
    if kind == Kind::StateDigest {
        put(&mut body, &[number(random, &[1024, 2048]), random.u64(..)]);
        return (kind, body);
    }
    if kind != Kind::Raft {
        let offered = if random.bool() {
            snapshot
        } else {
            EntryId { index: Index(index), term: Term(term_there) }
        };
        put(&mut body, &[offered.index.0, offered.term.0, number(random, &[0, 1 << 18])]);
        if kind == Kind::SnapshotChunk {
            put(&mut body, &[number(random, &[0, 1 << 18])]);
            body.resize(body.len() + random.usize(0..100), 7);
        } else {
            body.push(random.u8(0..2));
        }
        return (kind, body);
    }
    let term = if random.u32(0..6) == 0 { number(random, &terms) } else { to.term().0 };
    let code = random.u8(1..16);
    let token = [if random.bool() { INCARNATION.0 } else { random.u64(..) }, number(random, &[1])];
    body.push(code.min(11));
    put(&mut body, &[term]);
    match code {
        1 => put(&mut body, &[index, term_there]),
        2 | 4 => body.push(u8::from(random.u32(0..4) > 0)),
        3 => {
            put(&mut body, &[index, term_there]);
            body.push(random.u8(0..2));
        }
        6 if random.bool() => {
            body.push(1);
            put(&mut body, &[index]);
        }
        6 => {
            body.push(2);
            put(&mut body, &[index, number(random, &indexes), term_there]);
        }
        7 | 8 => {
            if code == 7 {
                put(&mut body, &[number(random, &indexes)]);
            }
            body.push(random.u8(0..2));
            if body.last() == Some(&1) {
                put(&mut body, &token);
            }
            if code == 8 {
                body.push(random.u8(0..2));
            }
        }
        9 => put(&mut body, &token),
        10 => put(&mut body, &[token[0], token[1], index]),
        11 => put(&mut body, &[index, term_there]),
        _ => {
            body[0] = 5;
            put(&mut body, &[index, term_there, number(random, &indexes)]);
            let mut entry_term = term_there;
            for _ in 0..random.u32(0..4) {
                entry_term = if random.u32(0..3) == 0 { term } else { entry_term };
                body.extend(entry(entry_term, number(random, &[5]), EntryKind::NoOp, &[]));
            }
        }
    }
    (kind, body)
}

#[test]
#[ignore = "full tier"]
fn random_frames_during_slow_syncs_stop_no_node() {
    let mut taken = 0;
    let mut refused = 0;
    let mut most_entries = 0;
    let mut led = 0;
    for seed in 0..400 {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut member = if seed % 4 == 0 { Member::new() } else { Member::leader() };
        if seed % 4 > 1 {
            let term = member.node.raft().term().next();
            let follows = Message::Heartbeat { term, leader_commit: Index(0), read_tag: None };
            member.node.peer_message(NodeId(2), follows, &[]).expect("no entries");
        }
        member.disk.hold_requests(random.bool());
        for _ in 0..60 {
            for _ in 0..random.u32(0..4) {
                let (kind, body) = any_frame(&mut random, member.node.raft());
                let Ok(frame) = wire::decode_peer(Frame { kind, body: &body }) else { continue };
                match member.node.peer_frame(NodeId(random.u64(2..4)), frame, 0) {
                    Ok(()) => taken += 1,
                    Err(_) => refused += 1,
                }
            }
            if random.u32(0..3) == 0 {
                member.disk.finish_request();
            }
            if random.u32(0..4) == 0 {
                member.tick(random.u32(0..40));
            }
            member.drive();
            led += u32::from(member.node.raft().is_leader());
        }
        most_entries = most_entries.max(member.node.raft().log().last_index().0);
    }
    assert!(most_entries > 6, "hardly anything was ever believed: {most_entries}");
    assert!(
        taken > 10_000 && refused > 100 && led > 100,
        "{taken} taken, {refused} refused, it led {led} times"
    );
}

#[test]
fn an_unknown_certificate_name_is_accepted_once_a_known_member_lists_it_as_a_member() {
    let mut node = Member::leader().node;
    node.state.members.set(node.state.members.without(NodeId(3)).list());
    assert!(
        node.check_peer_name(NodeId(99), "n3", true).is_err()
            && node.check_peer_name(NodeId(99), "web", false).is_err()
    );
    let members =
        vec![MemberAddress { id: NodeId(99), name: "n3".to_owned(), client_addr: String::new() }];
    for (witness, is_member) in [(77, false), (2, true)] {
        let hello = PeerHello {
            node: NodeId(witness),
            disk_id: raft::DiskId(witness.into()),
            members: members.clone(),
            ..node.hello(None)
        };
        node.greeted(&hello).unwrap();
        assert_eq!(node.check_peer_name(NodeId(99), "n3", false).is_ok(), is_member);
    }
}

#[test]
fn a_slow_peer_raises_the_election_timeout_up_to_its_cap_only_if_the_quorum_needs_it() {
    let absurd = Timings { recent_sync_ms: u16::MAX, next_sync_ms: u16::MAX, ..Timings::default() };
    for (third, timeout_us) in [(Timings::default(), 300_000), (absurd, TIMEOUT_US_MAX)] {
        let mut member = Member::leader();
        member.node.ponged(NodeId(2), Duration::from_secs(3_600), absurd, 0);
        member.node.ponged(NodeId(3), Duration::ZERO, third, 0);
        member.tick(1);
        assert_eq!(member.node.replica.election_us(), timeout_us);
        assert_eq!(member.node.peer_timeout(NodeId(2)), Duration::from_micros(TIMEOUT_US_MAX));
    }
}

#[test]
fn a_slow_leader_transfers_leadership_only_after_two_seconds() {
    let mut member = Member::leader();
    let hands_over_in_turn = (1..20).find(|_| {
        member.drive();
        member.both_accept();
        for _ in 0..4 {
            member.node.replica.timing.synced(1_000_000, 0);
        }
        for peer in [2, 3] {
            member.node.ponged(NodeId(peer), Duration::ZERO, Timings::default(), 0);
        }
        member.tick(25);
        member.node.raft().transferring_to().is_some()
    });
    assert_eq!(hands_over_in_turn, Some(8));
}

#[test]
fn the_wall_clock_in_a_long_delayed_pong_is_ignored() {
    let Member { mut node, now_us, .. } = Member::leader();
    let timings = Timings { wall_ms: 3_600_000, ..Timings::default() };
    for peer in [2, 3] {
        node.ponged(NodeId(peer), Duration::from_secs(60), timings, now_us);
    }
    node.replica.read_wall_clock(now_us, now_us, &node.state);
    assert_eq!(node.replica.wall_clock.ahead_ms, 0);
}

#[test]
fn an_absurd_wall_clock_of_one_peer_does_not_affect_the_leaders_wall_time() {
    const WALL_MS: u64 = 1_800_000_000_000;
    for absurd_ms in [0, u64::MAX / 2, u64::MAX] {
        let Member { mut node, now_us, .. } = Member::leader();
        for (peer, wall_ms) in [(2, absurd_ms), (3, WALL_MS)] {
            let timings = Timings { wall_ms, ..Timings::default() };
            node.ponged(NodeId(peer), Duration::from_micros(TIMEOUT_US_MAX), timings, now_us);
        }
        node.replica.read_wall_clock(1000 * WALL_MS, now_us, &node.state);
        assert_eq!(node.replica.wall_ms(), WALL_MS);
        assert_eq!(node.replica.wall_clock.ahead_ms, 0);
    }
}
