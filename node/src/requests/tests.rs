//! Tests of the checks that a request passes on a member of a cluster of three.

use raft::{AppendOutcome, Index, Message, NodeId};
use wire::{
    AccessToken, BusyReason, Credentials, LEVEL_MIN, LeaseId, LeaseOp, MemberChange, Op, Query,
    RejectedReason, Reply, Request, Role, SessionId, TokenHash, UserOp, WriteId,
};

use super::memory_of;
use super::shares::Resource;
use crate::fixture::Member;
use crate::{ClientId, Node};

const CLIENT: ClientId = ClientId(1);
const ADMIN: ClientId = ClientId(2);
const ADMIN_TOKEN: TokenHash = TokenHash([1; 32]);

/// Sends a write of `CLIENT`, like `write_as`.
fn write(node: &mut Node, op: &Op<'_>) -> Option<Reply> {
    write_as(CLIENT, node, op)
}

/// Sends a write, and returns its reply if the node gives one at once instead of proposing it.
fn write_as(client: ClientId, node: &mut Node, op: &Op<'_>) -> Option<Reply> {
    let session = SessionId(node.raft().log().last_index().0.into());
    let write_id = WriteId { session, birth_index: Index(1), seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(&write_id, op, &mut command);
    node.request(client, 1, Request::Write { command: &command }, 0);
    node.requests.take_replies().pop().map(|(_, reply)| reply)
}

fn busy(reason: BusyReason) -> Option<Reply> {
    Some(Reply::Busy { reason })
}

/// Turns access control on, and identifies `CLIENT` as the user ann, who may write all keys.
fn log_in_as_ann(node: &mut Node) {
    node.state.users.add_admin(ADMIN_TOKEN);
    node.state.users.apply("", &UserOp::Add { name: "ann" });
    node.state.users.apply("", &UserOp::Grant { name: "ann", role: Role::Write, prefix: b"" });
    let credentials = Credentials { certificate: Some("ann".into()), ..Credentials::default() };
    node.identify(CLIENT, credentials).expect("a certificate is never refused");
}

#[test]
fn a_write_above_the_clusters_level_is_rejected_only_by_a_leader_that_will_not_raise_it() {
    let reply_of = |Member { mut node, .. }, pinned| {
        node.state.level.level = LEVEL_MIN - 1;
        node.state.level.pinned = pinned;
        write(&mut node, &Op::delete(b"k"))
    };
    let pinned = Some(LEVEL_MIN - 1);
    assert!(matches!(reply_of(Member::new(), pinned), Some(Reply::NotLeader { .. })));
    assert_eq!(reply_of(Member::elected(), pinned), busy(BusyReason::Applying));
    assert_eq!(reply_of(Member::leader(), None), busy(BusyReason::RaisingLevel));
    let rejected = Reply::Rejected { reason: RejectedReason::Level };
    assert_eq!(reply_of(Member::leader(), pinned), Some(rejected));
}

#[test]
fn a_new_leader_without_users_does_not_wait_to_learn_whether_access_control_is_on() {
    let Member { mut node, .. } = Member::elected();
    let reply = write(&mut node, &Op::delete(b"k"));
    assert!(matches!(reply, Some(Reply::Forming { .. })), "{reply:?}");
}

#[test]
fn the_first_admin_role_is_granted_only_if_some_client_can_log_in_as_that_user() {
    let grant = Op::User(UserOp::Grant { name: "ann", role: Role::Admin, prefix: b"" });
    let is_proposed = |certificate: Option<&str>, token: Option<TokenHash>| {
        let Member { mut node, .. } = Member::leader();
        node.state.users.apply("", &UserOp::Add { name: "ann" });
        if let Some(token) = token {
            node.state.users.apply("", &UserOp::SetToken { name: "ann", token });
        }
        let certificate = certificate.map(Into::into);
        node.identify(CLIENT, Credentials { certificate, ..Credentials::default() }).unwrap();
        match write(&mut node, &grant) {
            None => true,
            Some(Reply::Refused { denied: false, .. }) => false,
            Some(other) => panic!("{other:?}"),
        }
    };
    assert!(!is_proposed(None, None));
    assert!(!is_proposed(Some("bob"), None));
    assert!(is_proposed(Some("ann"), None));
    assert!(is_proposed(None, Some(ADMIN_TOKEN)));
}

/// Returns a leader with the admin of `ADMIN_TOKEN`, who is also the client `ADMIN`. `CLIENT` is
/// the user ann, who may write all keys and administer those under `a`.
fn leader_with_ann() -> Member {
    let mut leader = Member::leader();
    log_in_as_ann(&mut leader.node);
    let grant = UserOp::Grant { name: "ann", role: Role::Admin, prefix: b"a" };
    leader.node.state.users.apply("", &grant);
    let credentials = Credentials { token: Some(ADMIN_TOKEN), ..Credentials::default() };
    leader.node.identify(ADMIN, credentials).expect("the admin's token");
    leader
}

#[test]
fn a_write_is_not_proposed_behind_the_withdrawal_of_a_role_or_user_that_it_needs() {
    let revoke = UserOp::Revoke { name: "ann", role: Role::Admin, prefix: b"a" };
    let grant_again = Op::User(UserOp::Grant { name: "ann", role: Role::Admin, prefix: b"a" });
    for (withdrawal, may_still_put) in [(revoke, true), (UserOp::Remove { name: "ann" }, false)] {
        let mut leader = leader_with_ann();
        assert_eq!(write_as(ADMIN, &mut leader.node, &Op::User(withdrawal)), None);
        assert_eq!(write(&mut leader.node, &grant_again), busy(BusyReason::Applying));
        assert_eq!(write(&mut leader.node, &Op::put(b"k", b"")).is_none(), may_still_put);
        assert_eq!(write_as(ADMIN, &mut leader.node, &Op::put(b"k", b"")), None);
    }
}

#[test]
fn a_write_with_a_token_is_not_proposed_behind_the_withdrawal_of_tokens_until_that_is_applied() {
    let name = crate::state::users::FIRST_ADMIN;
    let mut leader = leader_with_ann();
    let replace = Op::User(UserOp::SetToken { name, token: ADMIN_TOKEN });
    let add = Op::User(UserOp::AddToken { name, token: TokenHash([2; 32]) });
    assert_eq!(write_as(ADMIN, &mut leader.node, &replace), None);
    assert_eq!(write_as(ADMIN, &mut leader.node, &add), busy(BusyReason::Applying));
    leader.drive();
    leader.both_accept();
    assert_eq!(write_as(ADMIN, &mut leader.node, &add), None);
}

#[test]
fn an_anonymous_write_is_not_proposed_behind_the_withdrawal_of_open_access() {
    let Member { mut node, .. } = Member::leader();
    node.state.users.apply("", &UserOp::Add { name: "ann" });
    node.state.users.apply("", &UserOp::SetToken { name: "ann", token: ADMIN_TOKEN });
    let grant = Op::User(UserOp::Grant { name: "ann", role: Role::Admin, prefix: b"" });
    assert_eq!(write(&mut node, &grant), None);
    assert_eq!(write(&mut node, &Op::put(b"k", b"")), busy(BusyReason::Applying));
}

#[test]
fn a_waiting_change_of_the_members_is_not_proposed_after_the_withdrawal_of_its_admins_token() {
    let name = crate::state::users::FIRST_ADMIN;
    for (withdraws, applies) in [(false, true), (true, false), (true, true)] {
        let mut leader = leader_with_ann();
        let before = leader.node.raft().membership_index();
        let change =
            MemberChange::Add { name: "n4".into(), peer_addr: "n4:1".into(), learner: true };
        let request = Request::ChangeMembers { tried_after: None, change, known: before };
        leader.node.request(ADMIN, 2, request, 0);
        if withdraws {
            let replace = UserOp::SetToken { name, token: TokenHash([2; 32]) };
            assert_eq!(write_as(ADMIN, &mut leader.node, &Op::User(replace)), None);
        }
        let last_index = leader.node.raft().log().last_index();
        let match_index = if applies { last_index } else { last_index.prev() };
        let outcome = AppendOutcome::Accepted { match_index };
        let answer = Message::AppendReply { term: leader.node.raft().term(), outcome };
        for _ in 0..4 * leader.node.replica.config.heartbeat_ticks {
            leader.tick(1);
            leader.drive();
            leader.both_send(&answer);
        }
        assert_eq!(leader.node.raft().membership_index() == before, withdraws, "{applies}");
    }
}

#[test]
fn a_node_awaits_the_first_admin_only_while_it_has_a_token_for_one_and_no_admin() {
    let Member { mut node, .. } = Member::new();
    assert!(!node.awaits_first_admin());
    node.replica.config.first_admin = Some(ADMIN_TOKEN);
    assert!(node.awaits_first_admin());
    node.state.users.add_admin(ADMIN_TOKEN);
    assert!(!node.awaits_first_admin());
}

#[test]
fn only_a_node_that_may_be_behind_suspects_that_an_unknown_token_is_valid() {
    let known = AccessToken("known".to_owned());
    let unknown = AccessToken("unknown".to_owned());
    let Member { node: mut behind, .. } = Member::elected();
    assert!(!behind.may_lack_token(&unknown), "there are no users");
    behind.state.users.add_admin(known.hash());
    assert!(behind.may_lack_token(&unknown));
    assert!(!behind.may_lack_token(&known));

    let Member { node: mut leader, .. } = Member::leader();
    leader.state.users.add_admin(known.hash());
    assert!(!leader.may_lack_token(&unknown));
}

#[test]
fn a_leader_logs_an_expire_entry_per_32_written_keys_while_expired_leases_await_removal() {
    let mut leader = Member::leader();
    leader.tick(1);
    let Member { mut node, .. } = leader;
    node.replica.config.max_log_bytes = crate::MaxLogBytes::Never;
    let leases = &mut node.state.keyspace.leases;
    leases.grant(Index(1), 0, 0, crate::state::leases::LeaseKind::Explicit);
    let first = node.raft().log().last_index();
    let write_count = 2 * crate::limits::KEYS_PER_EXPIRY_MAX as u64 + 1;
    for _ in 0..write_count {
        assert_eq!(write(&mut node, &Op::put(b"k", b"")), None);
    }
    assert_eq!(node.raft().log().last_index().0 - first.0, write_count + 3);
}

/// The first write makes the leader log an `Expire` entry, which stays pending. The lease of the
/// second write runs out only after that entry.
#[test]
fn a_write_reports_its_lease_as_ended_only_when_that_lease_is_removed() {
    let lease = LeaseId::granted_at(Index(2));
    for op in [Op::Lease(LeaseOp::Revoke { lease }), Op::put_leased(b"k", b"", lease.into())] {
        let mut leader = Member::leader();
        leader.tick(1);
        leader.node.state.level.level = wire::LEVEL_0_4;
        let now_ms = leader.node.replica.clock.now_ms();
        let leases = &mut leader.node.state.keyspace.leases;
        leases.grant(Index(1), 0, 0, crate::state::leases::LeaseKind::Explicit);
        leases.grant(Index(2), now_ms, 5, crate::state::leases::LeaseKind::Explicit);
        assert_eq!(write(&mut leader.node, &Op::put(b"other", b"")), None);
        leader.tick(1);
        assert_eq!(write(&mut leader.node, &op), None);
        leader.drive();
        leader.both_accept();
        assert!(!leader.node.state.keyspace.leases.contains(lease), "{op:?}");
    }
}

#[test]
fn a_leader_logs_up_to_32_expire_entries_at_once_when_many_leases_are_due() {
    for (lease_count, entry_count) in [(1, 1), (1_000, 8), (10_000, 32)] {
        let mut leader = Member::leader();
        leader.tick(1);
        for id in 1..=lease_count {
            let leases = &mut leader.node.state.keyspace.leases;
            leases.grant(Index(id), 0, 0, crate::state::leases::LeaseKind::Explicit);
        }
        let first = leader.node.raft().log().last_index();
        leader.tick(1);
        leader.tick(1);
        assert_eq!(leader.node.raft().log().last_index().0 - first.0, entry_count);
    }
}

#[test]
fn a_joining_node_takes_tokens_although_it_knows_no_users_yet() {
    let Member { mut node, .. } = Member::new();
    assert!(!node.takes_tokens());
    node.replica.config.identity.node = NodeId(900);
    assert!(node.takes_tokens());
}

#[test]
fn a_write_that_causes_much_work_uses_up_its_users_turn() {
    let mut leader = Member::leader();
    log_in_as_ann(&mut leader.node);
    write(&mut leader.node, &Op::put(b"k", &vec![0; 1 << 20]));
    leader.drive();
    leader.both_accept();
    let node = &mut leader.node;
    node.end_turn(0, 0);
    assert!(node.account(CLIENT).is_limited() && node.account(CLIENT).may_work());
    // An append costs what it adds, but an increment must read the long value.
    assert_eq!(write(node, &Op::append(b"k", b"!")), None);
    assert!(node.account(CLIENT).may_work());
    assert_eq!(write(node, &Op::incr(b"k", 1)), None);
    assert!(!node.account(CLIENT).may_work());
}

#[test]
fn a_change_of_a_user_counts_as_work_in_proportion_to_the_table_of_users() {
    let Member { mut node, .. } = Member::leader();
    log_in_as_ann(&mut node);
    node.state.users.apply("", &UserOp::Grant { name: "ann", role: Role::Admin, prefix: b"a" });
    for byte in *b"xy" {
        let prefix = &[byte; 40_000];
        node.state.users.apply("", &UserOp::Grant { name: "ann", role: Role::Read, prefix });
    }
    let grant = UserOp::Grant { name: "ann", role: Role::Read, prefix: b"a" };
    assert_eq!(write(&mut node, &Op::User(grant)), None);
    assert!(!node.account(CLIENT).may_work());
}

#[test]
fn a_read_beyond_its_users_turn_is_answered_in_the_next_unless_the_client_is_gone() {
    for is_connected in [true, false] {
        let Member { mut node, .. } = Member::leader();
        log_in_as_ann(&mut node);
        node.request(CLIENT, 1, Request::Read(Query::get_stale(b"k")), 0);
        let account = node.account(CLIENT);
        node.requests.shares.charge(&account, 1 << 20);
        let read = node.requests.reads.pop_ready().expect("a stale read needs no leader");
        assert!(node.answer(read, |_| usize::MAX).unwrap().is_none());
        if !is_connected {
            node.requests.callers.remove(CLIENT);
        }
        node.end_turn(0, 0);
        assert_eq!(node.requests.reads.pop_ready().is_some(), is_connected);
    }
}

/// An ordinary user is refused once seven eighths of the memory are used.
#[test]
fn a_full_leader_hands_over_for_a_users_write_only_if_the_others_would_accept_it() {
    for (others_bytes, reason) in
        [(1_100_000, BusyReason::Full), (1_200_000, BusyReason::HandingOver)]
    {
        let mut leader = Member::leader();
        // The followers count as caught up from the next tick on.
        leader.tick(1);
        leader.both_accept();
        let mut node = leader.node;
        log_in_as_ann(&mut node);
        node.replica.config.max_data_bytes = Some(500_000);
        for hello in node.replica.announcements.heard.values_mut() {
            hello.max_data_bytes = others_bytes;
        }
        assert_eq!(write(&mut node, &Op::put(b"k", &vec![0; 1_000_000])), busy(reason));
    }
}

#[test]
fn reading_the_ttl_of_a_lease_counts_against_the_separate_quota_for_renewals() {
    let lease = wire::LeaseId::granted_at(Index(3));
    let resource = |from| memory_of(&Request::Read(Query::LeaseKeys { lease, from })).0;
    assert_eq!(resource(None), Resource::Renewals);
    assert_eq!(resource(Some(Vec::new())), Resource::Requests);
}
