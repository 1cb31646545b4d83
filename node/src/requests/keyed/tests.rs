//! Tests of keyed writes on a member of a cluster of three.

use raft::{Index, Message, Term};
use wire::{
    Credentials, LEVEL_0_4, LeaseId, LeaseOp, LockOp, PeerFrame, Purpose, TokenHash, UserOp,
    WriteOutcome,
};

use super::*;
use crate::ClientId;
use crate::fixture::Member;
use crate::outbox::Outbox;
use crate::requests::memory_of;
use crate::requests::shares::Resource;

const CLIENT: ClientId = ClientId(1);
const COUNT: Op<'_> = Op::incr(b"count", 1);
const OLD: TokenHash = TokenHash([1; 32]);
const NEW: TokenHash = TokenHash([2; 32]);

fn keyed(key: IdempotencyKey<'_>, op: &Op<'_>) -> Vec<u8> {
    let mut command = Vec::new();
    wire::encode_keyed_write(key, Index(1 << 40), op, &mut command);
    command
}

fn key(text: &str) -> IdempotencyKey<'_> {
    IdempotencyKey { text: text.as_bytes(), ..IdempotencyKey::default() }
}

/// Keeps a node's replies, and the frames that it forwards.
#[derive(Default)]
struct Sent {
    replies: Vec<Reply>,
    forwarded: Vec<u8>,
}

impl Outbox for Sent {
    fn send(&mut self, _: NodeId, _: &Message, _: &[u8]) {}

    fn send_auxiliary(&mut self, _: NodeId, _: &PeerFrame<'_>) {}

    fn forward(&mut self, _: NodeId, frame: &[u8]) {
        self.forwarded.extend(frame);
    }

    fn flush(&mut self) {}

    fn reply(&mut self, _: ClientId, _: u64, reply: &Reply) {
        self.replies.push(reply.clone());
    }
}

impl Member {
    /// Returns a leader that has raised the level as far as `pinned` allows.
    fn leader_up_to(pinned: u16) -> Member {
        let mut leader = Member::leader();
        leader.node.replica.config.max_log_bytes = crate::MaxLogBytes::Never;
        leader.node.state.level.pinned = Some(pinned);
        while leader.node.state.level.level < pinned {
            leader.pass_tick();
        }
        leader
    }

    fn pass_tick(&mut self) {
        self.tick(1);
        self.drive();
        self.both_accept();
    }

    fn send(&mut self, token: Option<TokenHash>, key: IdempotencyKey<'_>, op: &Op<'_>) {
        self.node.identify(CLIENT, Credentials { token, ..Credentials::default() }).unwrap();
        self.node.request(CLIENT, 1, Request::Write { command: &keyed(key, op) }, self.now_us);
    }

    /// Commits all entries, and returns the replies.
    fn commit(&mut self) -> Vec<Reply> {
        let mut sent = Sent::default();
        let term = self.node.raft().term();
        let match_index = self.node.raft().log().last_index();
        let outcome = raft::AppendOutcome::Accepted { match_index };
        self.node.drive(&mut sent).unwrap();
        for peer in [NodeId(2), NodeId(3)] {
            self.node.peer_message(peer, Message::AppendReply { term, outcome }, &[]).unwrap();
        }
        while self.node.has_work() {
            self.node.drive(&mut sent).unwrap();
        }
        self.node.end_turn(0, self.now_us);
        sent.replies
    }

    /// Sends a keyed increment, and returns the sum in its reply, or else the reply.
    fn count(
        &mut self,
        token: Option<TokenHash>,
        key: IdempotencyKey<'_>,
    ) -> Result<i64, Option<Reply>> {
        self.send(token, key, &COUNT);
        match self.commit().pop() {
            Some(Reply::Written(wire::Written {
                outcome: WriteOutcome::Incremented { sum, .. },
                ..
            })) => Ok(sum),
            other => Err(other),
        }
    }

    fn set_token(&mut self, token: TokenHash) {
        self.node.state.users.apply("", &UserOp::Add { name: "ann" });
        self.node.state.users.apply("", &UserOp::SetToken { name: "ann", token });
    }
}

#[test]
fn the_leader_finds_the_user_of_a_key_by_the_credentials_at_either_level() {
    for level in [LEVEL_0_4, LEVEL_0_5] {
        let mut leader = Member::leader_up_to(level);
        leader.set_token(OLD);
        assert_eq!(leader.count(Some(OLD), key("k")), Ok(1));
        leader.set_token(NEW);
        assert_eq!(leader.count(Some(NEW), key("k")), Ok(1));
        assert_eq!(leader.count(None, IdempotencyKey { user: "ann", ..key("k") }), Ok(2));
        assert_eq!(leader.node.state.idempotency_keys.count() == 0, level == LEVEL_0_4);
    }
}

#[test]
fn without_an_admin_a_retry_with_a_token_that_has_ended_does_not_run() {
    let mut leader = Member::leader_up_to(LEVEL_0_5);
    assert_eq!(leader.count(Some(NEW), key("no users")), Ok(1));
    leader.set_token(OLD);
    assert_eq!(leader.count(Some(OLD), key("k")), Ok(2));
    for change in [UserOp::SetToken { name: "ann", token: NEW }, UserOp::Remove { name: "ann" }] {
        leader.node.state.users.apply("", &change);
        let last = leader.node.raft().log().last_index();
        assert!(leader.count(Some(OLD), key("k")).is_err());
        assert_eq!(leader.node.raft().log().last_index(), last);
    }
}

#[test]
fn of_two_pending_requests_with_one_key_only_the_first_runs() {
    let mut leader = Member::leader_up_to(LEVEL_0_5);
    leader.send(None, key("k"), &COUNT);
    leader.send(None, key("k"), &Op::delete(b"count"));
    assert!(matches!(
        leader.commit()[..],
        [Reply::Written(_), Reply::Rejected { reason: RejectedReason::KeyReused }]
    ));
}

#[test]
fn a_keyed_write_waits_while_the_level_is_raised() {
    let mut leader = Member::leader_up_to(LEVEL_0_4);
    leader.node.state.level.pinned = None;
    let busy = Reply::Busy { reason: BusyReason::RaisingLevel };
    assert_eq!(leader.count(None, key("k")), Err(Some(busy.clone())));
    leader.tick(1);
    assert_eq!(leader.count(None, key("k")), Err(Some(busy)));
    assert_eq!(leader.count(None, key("k")), Ok(1));
    assert_eq!(leader.node.state.idempotency_keys.count(), 1);
}

#[test]
fn a_keyed_write_that_a_new_cache_blocks_is_proposed_again_only_with_its_key() {
    let cache = Op::Lock(LockOp::Cache { prefix: b"count", shared: false, ttl_ms: 60_000 });
    for (level, is_retried_by_client) in [(LEVEL_0_4, true), (LEVEL_0_5, false)] {
        let mut leader = Member::leader_up_to(level);
        leader.send(None, key("cache"), &cache);
        leader.send(None, key("k"), &COUNT);
        let busy = Reply::Busy { reason: BusyReason::Unwanted };
        assert_eq!(leader.commit().contains(&busy), is_retried_by_client, "{level}");
    }
}

#[test]
fn a_full_memory_refuses_pending_and_new_keys_and_empties_in_an_idle_cluster() {
    let mut leader = Member::leader_up_to(LEVEL_0_5);
    leader.node.replica.config.memory_bytes = Some(16 * 2 * crate::limits::IDEMPOTENCY_KEY_BYTES);
    let full = Reply::Busy { reason: BusyReason::KeysFull };
    leader.send(None, key("first"), &COUNT);
    leader.send(None, IdempotencyKey { keys_max: u32::MAX, ..key("second") }, &COUNT);
    assert_eq!(leader.commit()[1], full);
    assert_eq!(leader.count(None, key("second")), Err(Some(full)));
    leader.pass_tick();
    leader.node.replica.clock.last_entry_ms += 2 * 3_600_000;
    leader.pass_tick();
    assert_eq!(leader.count(None, key("second")), Ok(2));
}

#[test]
fn a_follower_derives_the_session_only_for_a_leader_that_knows_no_keyed_writes() {
    const LEADER: NodeId = NodeId(2);
    for level in [LEVEL_0_4, LEVEL_0_5] {
        let mut follower = Member::new();
        let heartbeat =
            Message::Heartbeat { term: Term(1), leader_commit: Index(0), read_tag: None };
        follower.node.peer_message(LEADER, heartbeat, &[]).unwrap();
        follower.node.link_opened(LEADER, Purpose::Entries);
        follower.node.replica.announcements.heard.get_mut(&LEADER).unwrap().level = level;
        follower.set_token(OLD);
        follower.send(Some(OLD), key("k"), &COUNT);
        let mut sent = Sent::default();
        follower.node.drive(&mut sent).unwrap();
        let mut expected = keyed(key("k"), &COUNT);
        if level == LEVEL_0_4 {
            let session = IdempotencyKey { user: "ann", ..key("k") }.session(&COUNT);
            let id = WriteId { session, birth_index: Index(1 << 40), seq: 1, first_unanswered: 1 };
            expected.clear();
            wire::encode_write(&id, &COUNT, &mut expected);
        }
        assert!(sent.forwarded.ends_with(&expected), "{level}");
    }
}

#[test]
fn an_empty_or_overlong_key_is_rejected() {
    let mut leader = Member::leader_up_to(LEVEL_0_5);
    for (len, reason) in [(0, RejectedReason::KeyEmpty), (256, RejectedReason::KeyTooLong)] {
        let reply = leader.count(None, key(&"k".repeat(len)));
        assert_eq!(reply, Err(Some(Reply::Rejected { reason })));
    }
}

#[test]
fn a_renewal_with_the_longest_key_has_the_quota_of_renewals() {
    let renewal = Op::Lease(LeaseOp::Keep { lease: LeaseId::granted_at(Index(5)) });
    let command = keyed(key(&"k".repeat(IDEMPOTENCY_KEY_LEN_MAX)), &renewal);
    assert_eq!(memory_of(&Request::Write { command: &command }), (Resource::Renewals, 0));
}
