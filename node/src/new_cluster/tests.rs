//! Tests of what becomes of locks and leases in a cluster that is made from the data of another.

use raft::{AppendOutcome, EntryKind, Message, NodeId};
use wire::{
    Command, LEVEL_0_4, LEVEL_0_5, LEVEL_MIN, LeaseId, LeaseOp, LockOp, NewLease, Op, Request,
    Role, SessionId, UserOp, WriteId,
};

use super::*;
use crate::fixture::{Member, entry};
use crate::{ClientId, Credentials};

const WAIT_MS: u64 = 15_000;
const START: Index = Index(1_000);

fn claim(name: &[u8], shared: bool, ttl_ms: u64) -> Op<'_> {
    Op::Lock(LockOp::Claim { name, shared, lease: NewLease::Ttl { ttl_ms } })
}

fn encode(index: Index, op: Op<'_>) -> Vec<u8> {
    let session = SessionId(index.0.into());
    let write_id = WriteId { session, birth_index: index, seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    Command::Write { write_id, op }.encode(&mut command);
    command
}

fn apply(state: &mut State, time_ms: u64, command: &[u8]) {
    apply_next(state, &entry(1, time_ms, EntryKind::Command, command), wire::LEVEL_MAX).unwrap();
}

/// Applies a write, and returns the lease that it may have granted.
fn write(state: &mut State, time_ms: u64, op: Op<'_>) -> LeaseId {
    let index = state.last_applied().index.next();
    apply(state, time_ms, &encode(index, op));
    LeaseId::granted_at(index)
}

fn pass_to(state: &mut State, time_ms: u64) {
    let mut command = Vec::new();
    Command::Expire.encode(&mut command);
    apply(state, time_ms, &command);
}

fn begin(state: State, is_from_backup: bool) -> State {
    let mut survivor = Survivor { state, hard_state: HardState::default(), is_from_backup };
    survivor.begin_at(START, WAIT_MS);
    survivor.state
}

fn remaining_ms(state: &State, lease: LeaseId) -> Option<u64> {
    state.leases().iter().find(|status| status.lease == lease).map(|status| status.remaining_ms)
}

#[test]
fn known_holders_waiters_and_caches_get_their_full_ttl_again_and_holders_the_whole_wait() {
    for is_from_backup in [false, true] {
        let mut state = State::default();
        let cache = Op::Lock(LockOp::Cache { prefix: b"c", shared: false, ttl_ms: 5_000 });
        let leases = [
            claim(b"long", false, 60_000),
            claim(b"short", true, 5_000),
            claim(b"short", true, 6_000),
            claim(b"short", false, 7_000),
            cache,
        ]
        .map(|op| write(&mut state, 1, op));
        pass_to(&mut state, 4_000);
        let before = state.claims().into_iter().map(|claim| (claim.token, claim.held));
        let state = begin(state, is_from_backup);
        assert!(state.claims().into_iter().map(|claim| (claim.token, claim.held)).eq(before));
        let left = leases.map(|lease| remaining_ms(&state, lease).unwrap());
        assert_eq!(left, [60_000, WAIT_MS, WAIT_MS, 7_000, 5_000]);
    }
}

/// The locks and elections of etcd's clients are keys with an explicit lease.
#[test]
fn recover_restarts_the_leases_that_may_have_been_renewed_and_restore_keeps_their_time() {
    for (is_from_backup, expected) in [(false, [9_000, 9_000, 5_001]), (true, [5_001; 3])] {
        let mut state = State::default();
        let lease = NewLease::Ttl { ttl_ms: 9_000 };
        let explicit = write(&mut state, 1, Op::Lease(LeaseOp::Grant { ttl_ms: 9_000 }));
        let renewed = write(&mut state, 1, Op::put_leased(b"renewed", b"", lease));
        write(&mut state, 1, Op::Lease(LeaseOp::Keep { lease: renewed }));
        let plain = write(&mut state, 1, Op::put_leased(b"plain", b"", lease));
        pass_to(&mut state, 4_000);
        let state = begin(state, is_from_backup);
        let left = [explicit, renewed, plain].map(|lease| remaining_ms(&state, lease).unwrap());
        assert_eq!(left, expected);
    }
}

#[test]
fn a_lease_that_has_expired_but_is_not_removed_yet_stays_expired() {
    let mut state = State::default();
    state.level.level = LEVEL_0_4;
    let lease = write(&mut state, 1, claim(b"l", false, 100));
    write(&mut state, 200, Op::put(b"k", b"an entry that writes keys expires nothing"));
    let mut state = begin(state, false);
    assert_eq!(remaining_ms(&state, lease), Some(0));
    pass_to(&mut state, 200);
    assert_eq!(state.claims(), []);
}

/// Returns a leader at this level, whose state has the recovery lease.
fn recovered_leader(level: u16) -> Member {
    let mut leader = Member::leader();
    let state = &mut leader.node.state;
    state.level.level = level;
    state.level.pinned = Some(level);
    let start = state.moment();
    old_holders::protect(&mut state.keyspace, start, WAIT_MS);
    leader
}

/// Sends a write to a leader and commits it.
fn request(leader: &mut Member, client: u64, op: Op<'_>) {
    let command = &encode(leader.node.raft().log().last_index().next(), op);
    leader.node.request(ClientId(client), 1, Request::Write { command }, leader.now_us);
    leader.drive();
    let term = leader.node.raft().term();
    let outcome = AppendOutcome::Accepted { match_index: leader.node.raft().log().last_index() };
    leader.node.peer_message(NodeId(2), Message::AppendReply { term, outcome }, &[]).unwrap();
    leader.drive();
}

fn held(state: &State) -> Vec<bool> {
    state.claims().iter().map(|claim| claim.held).collect()
}

#[test]
fn at_every_level_new_claims_wait_in_order_until_the_recovery_lease_expires() {
    for level in [LEVEL_MIN, LEVEL_0_4, LEVEL_0_5] {
        let mut leader = recovered_leader(level);
        let end_ms = leader.node.state.time_ms() + WAIT_MS;
        for (name, shared) in [(b"a", true), (b"a", true), (b"a", false), (b"b", false)] {
            request(&mut leader, 1, claim(name, shared, 60_000));
        }
        let state = &mut leader.node.state;
        pass_to(state, end_ms);
        assert_eq!(held(state), [true, false, false, false, true, false], "level {level}");
        pass_to(state, end_ms + 1);
        assert_eq!(held(state), [true, true, false, true], "level {level}");
        assert_eq!(old_holders::recovery_lease_without(&state.keyspace, b"c"), None);
    }
}

#[test]
fn no_slot_of_a_semaphore_is_granted_until_the_recovery_lease_expires() {
    let mut leader = recovered_leader(LEVEL_0_5);
    let end_ms = leader.node.state.time_ms() + WAIT_MS;
    let lease = NewLease::Ttl { ttl_ms: 60_000 };
    let slot = wire::NewClaim { name: b"s", shared: false, lease, slots: Some(2), value: b"" };
    for _ in 0..3 {
        request(&mut leader, 1, Op::Lock(slot.into()));
    }
    let state = &mut leader.node.state;
    pass_to(state, end_ms);
    assert_eq!(held(state), [true, false, false, false]);
    pass_to(state, end_ms + 1);
    assert_eq!(held(state), [true, true, false]);
}

#[test]
fn a_user_can_neither_end_nor_prolong_nor_imitate_the_wait_for_old_holders() {
    let mut leader = recovered_leader(LEVEL_0_5);
    request(&mut leader, 1, claim(b"l", false, 60_000));
    let recovery = leader.node.state.claims().remove(0);
    let lease = recovery.lease.lease;
    for (name, role) in [("root", Role::Admin), ("ann", Role::Write), ("(recovery)", Role::Write)] {
        let users = &mut leader.node.state.users;
        users.apply("", &UserOp::Add { name });
        users.apply("", &UserOp::Grant { name, role, prefix: b"" });
    }
    for (client, name) in [(2, "ann"), (3, "(recovery)")] {
        let credentials =
            Credentials { certificate: Some(name.into()), token: None, from: "10.0.0.1:1".into() };
        leader.node.identify(ClientId(client), credentials).unwrap();
    }
    let last = leader.node.raft().log().last_index();
    for op in [
        Op::Lock(LockOp::Release { name: b"l", token: recovery.token }),
        Op::Lease(LeaseOp::Revoke { lease }),
        Op::Lease(LeaseOp::Keep { lease }),
    ] {
        request(&mut leader, 2, op);
        assert_eq!(leader.node.raft().log().last_index(), last, "{op:?}");
    }
    request(&mut leader, 3, Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 }));
    assert_eq!(leader.node.state.leases().len(), 3);
    assert_eq!(
        old_holders::recovery_lease_without(&leader.node.state.keyspace, b"other"),
        Some(lease)
    );
}

#[test]
fn the_list_of_leases_shows_the_recovery_lease_only_while_it_holds_a_lock() {
    let mut leader = recovered_leader(LEVEL_0_5);
    let is_listed = |leader: &crate::fixture::Member| {
        let reply = leader.node.leases(&Default::default(), 0);
        let wire::Reply::Leases { holders, .. } = reply else { panic!("{reply:?}") };
        holders.iter().any(|holder| holder.host == old_holders::RECOVERY)
    };
    assert!(!is_listed(&leader));
    request(&mut leader, 1, claim(b"l", false, 60_000));
    assert!(is_listed(&leader));
}
