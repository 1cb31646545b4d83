//! Tests of a planned stop, with one node whose peers the test plays.

use std::time::Duration;

use raft::{AppendOutcome, Index, Message, Term};
use wire::peer::Timings;
use wire::{
    ClaimState, Credentials, LockOp, NewLease, Op, PeerFrame, Purpose, Query, Reply, Request,
    SessionId, WriteId,
};

use super::*;
use crate::fixture::Member;
use crate::outbox::Outbox;

const PEER: NodeId = NodeId(2);

/// An outbox that keeps the replies to clients and to followers, and the ids of forwarded requests.
#[derive(Default)]
struct Sent {
    replies: Vec<Reply>,
    forwarded: Vec<u64>,
}

impl Outbox for Sent {
    fn send(&mut self, _: NodeId, _: &Message, _: &[u8]) {}

    fn send_auxiliary(&mut self, _: NodeId, frame: &PeerFrame<'_>) {
        if let PeerFrame::ForwardReply { reply, .. } = frame {
            self.replies.push(reply.clone());
        }
    }

    fn forward(&mut self, _: NodeId, frame: &[u8]) {
        let mut frames = wire::FrameBuffer::new(frame.len());
        frames.push(frame);
        if let Ok(PeerFrame::Forward { id, .. }) =
            wire::decode_peer(frames.next().unwrap().unwrap())
        {
            self.forwarded.push(id);
        }
    }

    fn flush(&mut self) {}

    fn reply(&mut self, _: ClientId, _: u64, reply: &Reply) {
        self.replies.push(reply.clone());
    }
}

fn drive(member: &mut Member) -> Sent {
    let mut sent = Sent::default();
    while member.node.has_work() {
        member.node.drive(&mut sent).unwrap();
    }
    sent
}

/// Encodes `op` as the first write of this session.
fn command(session: u64, op: &Op<'_>) -> Vec<u8> {
    let session = SessionId(session.into());
    let write_id = WriteId { session, birth_index: Index(1), seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(&write_id, op, &mut command);
    command
}

fn write(member: &mut Member, client: u64, op: &Op<'_>) -> Sent {
    let command = &command(client, op);
    member.node.request(ClientId(client), 1, Request::Write { command }, member.now_us);
    drive(member)
}

/// Lets a peer acknowledge the leader's whole log.
fn commit(leader: &mut Member) -> Sent {
    let term = leader.node.raft().term();
    let outcome = AppendOutcome::Accepted { match_index: leader.node.raft().log().last_index() };
    leader.node.peer_message(PEER, Message::AppendReply { term, outcome }, &[]).unwrap();
    drive(leader)
}

fn hear_leader(member: &mut Member, term: Term) {
    let heartbeat = Message::Heartbeat { term, leader_commit: Index(0), read_tag: None };
    member.node.peer_message(PEER, heartbeat, &[]).unwrap();
    member.node.link_opened(PEER, Purpose::Entries);
}

/// Returns a leader whose followers have caught up, so that they could take over.
fn leader() -> Member {
    let mut member = Member::leader();
    member.tick(1);
    member.both_accept();
    member
}

fn follower() -> Member {
    let mut member = Member::new();
    hear_leader(&mut member, Term(1));
    member
}

fn advance(member: &mut Member) -> StopStatus {
    member.node.advance_stop(BTreeSet::new(), false)
}

fn pass(member: &mut Member, time_us: u64) {
    member.now_us += time_us;
    member.node.pass_time(member.now_us);
}

/// Begins the stop of a leader from which nobody takes over, and returns the status after it has
/// given up on that.
fn fail_to_hand_over(leader: &mut Member) -> StopStatus {
    assert_eq!(advance(leader), StopStatus::HandingOver);
    pass(leader, 2 * leader.node.replica.election_us());
    advance(leader)
}

#[test]
fn a_stopping_follower_waits_for_the_reply_to_a_forwarded_write() {
    let mut follower = follower();
    let id = write(&mut follower, 1, &Op::delete(b"k")).forwarded[0];
    assert_eq!(advance(&mut follower), StopStatus::Draining);
    follower.node.forward_reply(id, Reply::SessionExpired);
    assert_eq!(drive(&mut follower).replies, [Reply::SessionExpired]);
    assert_eq!(advance(&mut follower), StopStatus::Drained);
}

#[test]
fn a_draining_node_serves_only_the_clients_that_may_have_sent_before_the_stop() {
    let mut follower = follower();
    follower.node.advance_stop([ClientId(1)].into(), false);
    assert_eq!(write(&mut follower, 1, &Op::delete(b"k")).forwarded.len(), 1);
    let late = write(&mut follower, 2, &Op::delete(b"k"));
    assert!(late.forwarded.is_empty());
    assert!(matches!(late.replies[..], [Reply::NotLeader { leader: Some(PEER), .. }]));
}

#[test]
fn a_leader_that_cannot_hand_over_finishes_forwarded_writes_and_takes_no_new_ones() {
    let mut leader = leader();
    let forward = |leader: &mut Member, session| {
        let command = &command(session, &Op::delete(b"k"));
        leader.node.forwarded(PEER, session, Credentials::default(), Request::Write { command });
        drive(leader).replies
    };
    assert_eq!(forward(&mut leader, 1), []);
    assert_eq!(fail_to_hand_over(&mut leader), StopStatus::Draining);
    assert!(matches!(forward(&mut leader, 2)[..], [Reply::NotLeader { .. }]));
    assert!(matches!(commit(&mut leader).replies[..], [Reply::Written(_)]));
    assert_eq!(advance(&mut leader), StopStatus::Drained);
}

/// Lets both peers send a pong that says `stop`.
fn hear_stop(member: &mut Member, stop: Option<StopReport>) {
    pass(member, 1);
    for peer in [PEER, NodeId(3)] {
        member.node.ponged(
            peer,
            Duration::ZERO,
            Timings { stop, ..Timings::default() },
            member.now_us,
        );
    }
}

#[test]
fn a_drained_node_stays_until_its_peers_have_said_that_they_are_not_draining() {
    for last_report in [None, Some(StopReport::Done)] {
        let mut follower = follower();
        hear_stop(&mut follower, None);
        assert_eq!(follower.node.advance_stop(BTreeSet::new(), true), StopStatus::Draining);
        assert_eq!(follower.node.timings(PEER, 0).stop, Some(StopReport::Busy));
        assert_eq!(advance(&mut follower), StopStatus::AwaitingPeers);
        assert_eq!(follower.node.timings(PEER, 0).stop, Some(StopReport::Done));
        hear_stop(&mut follower, Some(StopReport::Busy));
        assert_eq!(advance(&mut follower), StopStatus::AwaitingPeers);
        hear_stop(&mut follower, last_report);
        assert_eq!(advance(&mut follower), StopStatus::Drained);
    }
}

#[test]
fn the_answer_to_a_ping_from_before_the_stop_does_not_show_that_a_peer_keeps_running() {
    let mut follower = follower();
    hear_stop(&mut follower, None);
    assert_eq!(advance(&mut follower), StopStatus::AwaitingPeers);
    pass(&mut follower, 1);
    for peer in [PEER, NodeId(3)] {
        follower.node.ponged(peer, Duration::from_micros(2), Timings::default(), follower.now_us);
    }
    assert_eq!(advance(&mut follower), StopStatus::AwaitingPeers);
}

#[test]
fn a_stopping_leader_keeps_leading_and_serves_its_followers_if_they_all_stop_too() {
    let mut leader = leader();
    hear_stop(&mut leader, Some(StopReport::Busy));
    assert_eq!(advance(&mut leader), StopStatus::AwaitingPeers);
    let command = &command(1, &Op::delete(b"k"));
    leader.node.forwarded(PEER, 1, Credentials::default(), Request::Write { command });
    assert_eq!(drive(&mut leader).replies, []);
    assert!(matches!(commit(&mut leader).replies[..], [Reply::Written(_)]));
}

#[test]
fn a_leader_that_has_stepped_down_stays_until_it_knows_the_next_leader() {
    let mut leader = leader();
    assert_eq!(advance(&mut leader), StopStatus::HandingOver);
    let term = leader.node.raft().term().next();
    leader.both_send(&Message::RequestVoteReply { term, vote_granted: false });
    assert!(!leader.node.raft().is_leader());
    assert_eq!(advance(&mut leader), StopStatus::HandingOver);
    hear_leader(&mut leader, term);
    assert_eq!(advance(&mut leader), StopStatus::Drained);
}

#[test]
fn a_stop_that_times_out_reports_sent_writes_as_unknown_and_queued_ones_as_not_done() {
    const COUNT: usize = 8;
    for mut member in [follower(), leader()] {
        member.node.replica.config.max_log_bytes = crate::MaxLogBytes::Default;
        let before = member.node.raft().log().last_index();
        let mut sent_count = 0;
        for client in 0..COUNT as u64 {
            sent_count += write(&mut member, client, &Op::put(b"k", &[0; 1 << 20])).forwarded.len();
        }
        sent_count += usize::try_from(member.node.raft().log().last_index().0 - before.0).unwrap();
        assert!((1..COUNT).contains(&sent_count), "some wait for admission: {sent_count}");
        advance(&mut member);
        pass(&mut member, STOP_US_MAX);
        assert_eq!(advance(&mut member), StopStatus::TimedOut);
        member.node.abandon_writes();
        let (unknown, not_done): (Vec<_>, Vec<_>) = drive(&mut member)
            .replies
            .into_iter()
            .partition(|reply| *reply == Reply::LeadershipLost);
        assert_eq!((unknown.len(), not_done.len()), (sent_count, COUNT - sent_count));
        assert!(not_done.iter().all(|reply| matches!(reply, Reply::NotLeader { .. })));
    }
}

#[test]
fn a_node_that_has_long_been_without_a_leader_does_not_wait_for_one() {
    let mut member = Member::new();
    pass(&mut member, STOP_US_MAX);
    assert_eq!(advance(&mut member), StopStatus::TimedOut);
}

#[test]
fn a_draining_node_answers_requests_that_wait_for_a_lock() {
    let wait = |member: &mut Member, token| {
        let query = Query::WaitLock { name: b"l".into(), token, wait_ms: 30_000, unused: false };
        member.node.request(ClientId(3), 1, Request::Read(query), member.now_us);
        assert_eq!(drive(member).replies, []);
    };
    let mut leader = leader();
    let lease = NewLease::Ttl { ttl_ms: 60_000 };
    for client in [1, 2] {
        write(&mut leader, client, &Op::Lock(LockOp::Claim { name: b"l", shared: false, lease }));
    }
    commit(&mut leader);
    let token = leader.node.state().claims()[1].token;
    wait(&mut leader, token);
    assert_eq!(fail_to_hand_over(&mut leader), StopStatus::Drained);
    let replies = drive(&mut leader).replies;
    assert!(
        matches!(replies[..], [Reply::Claim { state: ClaimState::Waiting, .. }]),
        "{replies:?}"
    );

    // This follower has not applied the claim, so it has forwarded the request.
    let mut follower = follower();
    wait(&mut follower, token);
    assert_eq!(advance(&mut follower), StopStatus::Drained);
    assert!(matches!(drive(&mut follower).replies[..], [Reply::NotLeader { .. }]));
}

/// Returns a leader that has a snapshot, and has given up handing over.
fn stopping_with_snapshot() -> Member {
    let mut leader = leader();
    for client in 0..9 {
        write(&mut leader, client, &Op::put(b"k", &[1; 200]));
        commit(&mut leader);
        leader.tick(1);
        leader.drive();
    }
    assert_eq!(fail_to_hand_over(&mut leader), StopStatus::Drained);
    leader
}

fn lose_snapshot(member: &mut Member) {
    member.disk.delete(&data::snapshot_path(member.node.raft().snapshot()));
    for _ in 0..2 {
        while !member.node.replica.store.scrub_slice().unwrap() {}
    }
}

#[test]
fn a_stop_waits_for_the_snapshot_that_repairs_damage_however_long_it_takes() {
    let mut leader = stopping_with_snapshot();
    lose_snapshot(&mut leader);
    pass(&mut leader, STOP_US_MAX);
    assert_eq!(advance(&mut leader), StopStatus::Repairing);
    leader.drive();
    assert_eq!(advance(&mut leader), StopStatus::Drained);
    assert!(!leader.node.store().is_snapshot_damaged());
}

#[test]
fn a_stop_tells_a_repair_on_a_stalled_disk_from_one_that_advances() {
    let mut leader = stopping_with_snapshot();
    lose_snapshot(&mut leader);
    leader.disk.hold_requests(true);
    assert_eq!(advance(&mut leader), StopStatus::Repairing);
    leader.drive();
    pass(&mut leader, STOP_US_MAX);
    assert_eq!(advance(&mut leader), StopStatus::RepairStalled);
}

#[test]
fn a_stop_gives_up_on_a_disk_that_damages_every_snapshot() {
    let mut leader = stopping_with_snapshot();
    for _ in 0..STOP_REPAIR_SNAPSHOTS_MAX {
        lose_snapshot(&mut leader);
        assert_eq!(advance(&mut leader), StopStatus::Repairing);
        leader.drive();
    }
    lose_snapshot(&mut leader);
    assert_eq!(advance(&mut leader), StopStatus::Drained);
}
