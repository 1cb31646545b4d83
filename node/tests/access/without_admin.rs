//! Tests that roles are enforced, and removed users stay out, whether or not there is an admin.
//! `ADMIN` is anonymous until a test gives it a name.

use wire::{BusyReason, CertifiedName, RefusedReason, TokenHash, WriteOutcome};

use super::isolation::{is_denied, only};
use super::*;

const READ_A: UserOp<'_> = UserOp::Grant { name: "user", role: Role::Read, prefix: b"a" };
const TOKEN: TokenHash = TokenHash([7; 32]);

impl World {
    /// Starts a cluster whose only user, that of `USER`, has no roles.
    pub(crate) fn without_admin() -> World {
        let mut world = World::empty(None);
        while world.node.state().level().level < wire::LEVEL_0_5 {
            assert!(world.now_us < 1_000 * TICK_US, "the level does not rise");
            world.ask(ADMIN, Request::Status);
        }
        world.connect(USER, "user");
        world.change(ADMIN, UserOp::Add { name: "user" });
        world
    }

    #[track_caller]
    fn change(&mut self, client: ClientId, op: UserOp<'_>) {
        assert_eq!(self.done(client, Op::User(op)).outcome, WriteOutcome::Done);
    }

    fn may_get(&mut self, client: ClientId, key: &[u8]) -> bool {
        !is_denied(&only(self.ask(client, Request::Read(Query::get(key)))))
    }
}

#[test]
fn a_granted_role_is_enforced_without_an_admin() {
    let mut world = World::without_admin();
    assert!(world.may_get(USER, b"b"), "it has no role yet");
    world.change(ADMIN, READ_A);
    assert!(world.may_get(USER, b"a") && !world.may_get(USER, b"b"));
    let promotion = UserOp::Grant { name: "user", role: Role::Admin, prefix: b"" };
    for op in [Op::delete(b"a"), Op::User(promotion)] {
        assert!(is_denied(&world.answer(USER, op)), "{op:?}");
    }
    let others = whole_state_queries().into_iter().chain([Query::Users]).map(Request::Read);
    for request in others.chain([Request::PinLevel { level: None }]) {
        assert!(is_denied(&only(world.ask(USER, request))));
    }
    assert!(world.may_get(ADMIN, b"b"), "other clients go on as before");
}

#[test]
fn without_an_admin_a_user_lists_only_its_own_locks_and_leases() {
    let mut world = World::without_admin();
    world.change(ADMIN, READ_A);
    let lease = NewLease::Ttl { ttl_ms: 60_000 };
    world.done(ADMIN, Op::Lock(LockOp::Claim { name: b"b", shared: false, lease }));
    let mut list = |query| only(world.ask(USER, Request::Read(query)));
    let locks = list(Query::Locks { from: Vec::new(), after: Index(0) });
    assert!(matches!(locks, Reply::Locks { claims, .. } if claims.is_empty()));
    let leases = list(Query::Leases { after: 0 });
    assert!(matches!(leases, Reply::Leases { leases, .. } if leases.is_empty()));
}

#[test]
fn without_an_admin_losing_the_last_role_or_the_user_gives_no_access_back() {
    let revoke = UserOp::Revoke { name: "user", role: Role::Read, prefix: b"a" };
    let remove = UserOp::Remove { name: "user" };
    for changes in [&[READ_A, revoke][..], &[READ_A, remove], &[remove]] {
        let mut world = World::without_admin();
        for change in changes {
            world.change(ADMIN, *change);
        }
        assert!(!world.may_get(USER, b"a"), "{changes:?}");
    }
}

#[test]
fn without_an_admin_a_revoked_token_is_refused_instead_of_ignored() {
    let mut world = World::without_admin();
    let credentials = Credentials { token: Some(TOKEN), ..Credentials::default() };
    world.change(ADMIN, UserOp::SetToken { name: "user", token: TOKEN });
    world.change(ADMIN, READ_A);
    world.node.identify(USER, credentials.clone()).unwrap();
    assert!(world.may_get(USER, b"a") && !world.may_get(USER, b"b"));
    world.change(ADMIN, UserOp::SetToken { name: "user", token: TokenHash([8; 32]) });
    assert!(!world.may_get(USER, b"a"));
    assert_eq!(world.node.identify(USER, credentials).unwrap_err().reason, RefusedReason::NoUser);
}

#[test]
fn a_write_is_not_proposed_behind_the_first_role_of_its_user() {
    let mut world = World::without_admin();
    let birth_index = world.position();
    let write_id = WriteId { session: SessionId(0), birth_index, seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &Op::User(READ_A), &mut command);
    world.node.request(ADMIN, 1, Request::Write { command: &command }, 0);
    let replies = world.write(USER, &Op::delete(b"b"));
    let busy = Reply::Busy { reason: BusyReason::Applying };
    assert!(replies.iter().any(|(client, _, reply)| (*client, reply) == (USER, &busy)));
}

#[test]
fn a_script_that_gives_its_own_user_a_role_can_still_create_the_admin_last() {
    let mut world = World::without_admin();
    world.change(USER, READ_A);
    assert!(!world.may_get(USER, b"b"));
    assert!(!is_denied(&only(world.ask(USER, Request::Read(Query::Users)))));
    world.change(USER, UserOp::Grant { name: "user", role: Role::Write, prefix: b"a" });
    world.change(USER, UserOp::Grant { name: "user", role: Role::Admin, prefix: b"" });
    assert!(world.may_get(USER, b"b"));
}

#[test]
fn a_user_that_has_limited_itself_changes_no_users_once_another_has_stepped_in() {
    let write_a = UserOp::Grant { name: "user", role: Role::Write, prefix: b"a" };
    for change in [write_a, UserOp::Grant { name: "root", role: Role::Admin, prefix: b"" }] {
        let mut world = World::without_admin();
        world.connect(ADMIN, "root");
        world.change(ADMIN, UserOp::Add { name: "root" });
        world.change(USER, READ_A);
        world.change(ADMIN, change);
        assert!(is_denied(&world.answer(USER, Op::User(UserOp::Add { name: "friend" }))));
    }
}

#[test]
fn a_client_without_roles_can_change_users_and_keys_in_one_session() {
    let mut world = World::without_admin();
    let birth_index = world.position();
    for (seq, op) in (1..).zip([Op::User(UserOp::Add { name: "app" }), Op::put(b"a", b"")]) {
        let write_id = WriteId { session: SessionId(0), birth_index, seq, first_unanswered: seq };
        let mut command = Vec::new();
        wire::encode_write(&write_id, &op, &mut command);
        let reply = only(world.ask(USER, Request::Write { command: &command }));
        assert!(matches!(reply, Reply::Written(_)), "{reply:?}");
    }
}

#[test]
fn the_certificate_of_a_removed_user_does_not_identify_a_new_user_of_that_name() {
    for mut world in [World::new(), World::without_admin()] {
        for change in [UserOp::Remove { name: "user" }, UserOp::Add { name: "user" }, READ_A] {
            world.change(ADMIN, change);
        }
        let reply = only(world.ask(USER, Request::Read(Query::get(b"a"))));
        assert!(
            matches!(&reply, Reply::Refused { message, .. } if message.contains("a new key")),
            "{reply:?}"
        );
        let certificate = Some(CertifiedName { name: "user".into(), since_ms: u64::MAX });
        world.node.identify(USER, Credentials { certificate, ..Credentials::default() }).unwrap();
        assert!(world.may_get(USER, b"a"));
    }
}

#[test]
fn a_user_that_has_removed_itself_keeps_its_certificate_only_if_it_adds_itself_again() {
    for (adder, is_recognised) in [(USER, true), (ADMIN, false)] {
        let mut world = World::without_admin();
        world.change(USER, READ_A);
        world.change(USER, UserOp::Remove { name: "user" });
        world.change(adder, UserOp::Add { name: "user" });
        world.change(adder, UserOp::SetToken { name: "user", token: TOKEN });
        world.change(adder, UserOp::Grant { name: "user", role: Role::Admin, prefix: b"" });
        let reply = only(world.ask(USER, Request::Read(Query::get(b"a"))));
        let is_refused = is_denied(&reply) || matches!(reply, Reply::Refused { .. });
        assert_eq!(!is_refused, is_recognised, "{reply:?}");
    }
}
