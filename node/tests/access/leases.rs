//! Tests of leases without an owner. `OTHER` holds the lease and writes `b`. `USER` is a stranger
//! who knows its id, and may write only `a`.

use wire::WriteOutcome;

use super::isolation::{OTHER, is_denied, only};
use super::*;

const LEASE: LeaseId = LeaseId(NonZeroU64::MAX);
const KEEP: Op<'_> = Op::Lease(LeaseOp::Keep { lease: LEASE });
const REVOKE: Op<'_> = Op::Lease(LeaseOp::Revoke { lease: LEASE });

fn attach(key: &[u8]) -> Op<'_> {
    Op::put_leased(key, b"", LEASE.into())
}

impl World {
    fn with_imported_lease() -> World {
        let mut world = World::of_two_users();
        let revoke = UserOp::Revoke { name: "other", role: Role::Write, prefix: b"a" };
        world.done(ADMIN, Op::User(revoke));
        world.done(ADMIN, Op::Lease(LeaseOp::Import { lease: LEASE, ttl_ms: 60_000 }));
        world
    }

    #[track_caller]
    fn succeeds(&mut self, client: ClientId, op: Op<'_>) {
        let outcome = self.done(client, op).outcome;
        assert!(matches!(outcome, WriteOutcome::Done | WriteOutcome::Stored { .. }), "{outcome:?}");
    }
}

#[test]
fn the_first_user_to_renew_a_lease_without_owner_and_keys_becomes_its_owner() {
    let mut world = World::with_imported_lease();
    world.succeeds(ADMIN, KEEP); // as the import does
    world.succeeds(OTHER, KEEP);
    world.succeeds(USER, KEEP);
    for op in [attach(b"a"), REVOKE] {
        assert!(is_denied(&world.answer(USER, op)), "{op:?}");
    }
    for op in [KEEP, attach(b"b"), REVOKE] {
        world.succeeds(OTHER, op);
    }
}

#[test]
fn a_stranger_who_comes_first_cannot_keep_the_holder_from_renewing_its_lease() {
    for first_steps in [&[attach(b"a")][..], &[KEEP], &[KEEP, attach(b"a")]] {
        let mut world = World::with_imported_lease();
        for op in first_steps {
            world.succeeds(USER, *op);
        }
        world.succeeds(OTHER, KEEP);
        let ttl = Query::LeaseKeys { lease: LEASE, from: None };
        assert!(!is_denied(&only(world.ask(OTHER, Request::Read(ttl)))));
    }
}

#[test]
fn a_strangers_key_does_not_keep_the_holder_from_attaching_its_own_and_is_not_deleted() {
    let mut world = World::with_imported_lease();
    world.succeeds(USER, attach(b"a"));
    world.succeeds(OTHER, attach(b"b"));
    for client in [USER, OTHER] {
        assert!(is_denied(&world.answer(client, REVOKE)));
    }
}

#[test]
fn a_stranger_cannot_attach_a_key_behind_the_renewal_that_gives_a_lease_its_owner() {
    let mut world = World::with_imported_lease();
    let birth_index = world.position();
    let write_id = WriteId { session: SessionId(0), birth_index, seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &KEEP, &mut command);
    world.node.request(OTHER, 1, Request::Write { command: &command }, 0);
    assert_eq!(world.write(USER, &attach(b"a")).len(), 2);
    assert_eq!(world.node.state().get(b"a").unwrap().lease, None);
}

#[test]
fn a_writer_of_one_lock_of_a_lease_without_owner_may_renew_it_but_attach_no_key() {
    let mut world = World::with_imported_lease();
    world.done(ADMIN, Op::Lock(LockOp::Claim { name: b"b", shared: false, lease: LEASE.into() }));
    world.succeeds(ADMIN, attach(b"secret"));
    world.succeeds(OTHER, KEEP);
    for (client, op) in [(OTHER, attach(b"b")), (USER, KEEP), (USER, attach(b"a"))] {
        assert!(is_denied(&world.answer(client, op)), "{op:?}");
    }
}

#[test]
fn a_holder_that_has_renewed_an_imported_lease_keeps_it_after_deleting_its_keys() {
    let mut world = World::with_imported_lease();
    world.succeeds(ADMIN, attach(b"b"));
    world.succeeds(OTHER, KEEP);
    world.done(OTHER, Op::delete(b"b"));
    for op in [KEEP, attach(b"a"), REVOKE] {
        assert!(is_denied(&world.answer(USER, op)), "{op:?}");
    }
    for op in [KEEP, attach(b"b"), REVOKE] {
        world.succeeds(OTHER, op);
    }
}
