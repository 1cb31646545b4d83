//! Tests that a role shows no value that was replaced or deleted before its grant.

use wire::{At, EventsPage, Step, Txn, WriteError, WriteOutcome};

use super::isolation::only;
use super::*;

const SECRET: &[u8] = b"swordfish";

impl World {
    fn grant(&mut self, role: Role, prefix: &[u8]) {
        self.done(ADMIN, Op::User(UserOp::Grant { name: "user", role, prefix }));
    }

    fn revoke(&mut self, role: Role, prefix: &[u8]) {
        self.done(ADMIN, Op::User(UserOp::Revoke { name: "user", role, prefix }));
    }

    /// Stores `SECRET` under `key`, and replaces it. Returns the position at which it was there.
    fn replace_secret(&mut self, key: &[u8]) -> Index {
        let position = self.done(ADMIN, Op::put(key, SECRET)).position;
        self.done(ADMIN, Op::put(key, b"new"));
        position
    }

    fn read(&mut self, read: RangeRead) -> Reply {
        only(self.ask(USER, Request::Read(Query::range(read, false))))
    }

    /// Returns whether the user can read `key` as it was at `position`.
    fn sees(&mut self, key: &[u8], position: Index) -> bool {
        match self.read(RangeRead::key(key).at(position)) {
            Reply::Range(_) => true,
            Reply::PositionGone { .. } => false,
            other => panic!("{other:?}"),
        }
    }

    /// Returns all changes under `a` after `since`, or the oldest position that can be read.
    fn changes(&mut self, since: Option<Index>) -> Result<EventsPage, Index> {
        let RangeRead { from, to, .. } = RangeRead::prefix("a");
        let read = EventsRead { from, to, since, previous_values: true, ..EventsRead::default() };
        match only(self.ask(USER, Request::Read(Query::Events(read)))) {
            Reply::Events(page) => Ok(page),
            Reply::PositionGone { oldest, .. } => Err(oldest),
            other => panic!("{other:?}"),
        }
    }
}

fn reading(read: RangeRead) -> OwnedOp {
    OwnedOp::from(&Txn { then: vec![Step::Read(read)], ..Txn::default() })
}

#[test]
fn a_role_shows_no_value_that_was_replaced_before_its_grant() {
    for role in ROLES {
        let mut world = World::new();
        let before = world.replace_secret(b"a");
        let start = before.next();
        world.grant(role, b"a");
        let after = world.replace_secret(b"a");
        assert!(!world.sees(b"a", before));
        assert!(world.sees(b"a", start) && world.sees(b"a", after));
        assert_eq!(world.changes(Some(before.prev())), Err(start));
        let all = world.changes(None).unwrap();
        assert_eq!((all.oldest, all.events[0].position), (start, after));
    }
}

#[test]
fn keys_that_were_the_same_at_the_grant_can_be_read_as_of_an_earlier_position() {
    let mut world = World::new();
    let before = world.replace_secret(b"a");
    world.grant(Role::Read, b"a");
    assert!(world.sees(b"ab", before));
}

#[test]
fn a_new_role_lists_and_watches_from_the_current_revision_without_the_values_that_it_replaced() {
    for last_change in [Op::put(b"a", b"new"), Op::delete(b"a")] {
        let mut world = World::new();
        world.done(ADMIN, Op::put(b"a", SECRET));
        world.done(ADMIN, last_change);
        world.grant(Role::Read, b"a");
        let Reply::Range(now) = world.read(RangeRead::prefix("a")) else { panic!() };
        assert!(matches!(world.read(RangeRead::prefix("a").at(now.revision)), Reply::Range(_)));
        assert_eq!(world.changes(Some(now.revision)).unwrap().events, []);
        let page = world.changes(Some(now.revision.prev())).unwrap();
        let [event] = &page.events[..] else { panic!("{page:?}") };
        assert_eq!((event.key(), event.position), (&b"a"[..], now.revision));
        assert!(event.previous.iter().all(|previous| previous.value.is_empty()), "{event:?}");
    }
}

#[test]
fn a_transaction_fails_only_if_its_chosen_branch_reads_from_before_the_grant() {
    let mut world = World::new();
    let before = world.replace_secret(b"a");
    world.grant(Role::Read, b"a");
    let read = RangeRead::key("a").at(before);
    let error = WriteError::PositionGone { oldest: before.next() };
    let outcome = world.done(USER, reading(read.clone()).borrow().unwrap()).outcome;
    assert_eq!(outcome, WriteOutcome::Failed { step: Some(0), error });
    let not_taken = OwnedOp::from(&Txn { otherwise: vec![Step::Read(read)], ..Txn::default() });
    let outcome = world.done(USER, not_taken.borrow().unwrap()).outcome;
    assert!(matches!(outcome, WriteOutcome::Decided { .. }), "{outcome:?}");
}

#[test]
fn the_retry_of_an_old_transaction_reads_nothing_from_before_the_grant() {
    let mut world = World::new();
    world.grant(Role::Read, b"b");
    let before = world.done(ADMIN, Op::put(b"a", SECRET)).position;
    let send = |world: &mut World, read| match only(world.write_in(
        SessionId(0),
        USER,
        &reading(read).borrow().unwrap(),
    )) {
        Reply::Transacted { reads, .. } => reads,
        other => panic!("{other:?}"),
    };
    assert!(send(&mut world, RangeRead::key("b")).is_some());
    world.done(ADMIN, Op::delete(b"a"));
    world.grant(Role::Read, b"a");
    for at in [At::Now, before.into()] {
        assert_eq!(send(&mut world, RangeRead::key("a").at(at)), None);
    }
}

#[test]
fn widening_a_role_keeps_its_start_for_the_keys_that_it_had() {
    let mut world = World::new();
    world.grant(Role::Read, b"ab");
    let inside = world.replace_secret(b"ab");
    let outside = world.replace_secret(b"a");
    for (role, prefix) in [(Role::Read, &b"ab"[..]), (Role::Write, b"ab"), (Role::Write, b"a")] {
        world.grant(role, prefix);
    }
    for role in [Role::Read, Role::Write] {
        world.revoke(role, b"ab");
    }
    assert!(world.sees(b"ab", inside) && !world.sees(b"a", outside));
}

#[test]
fn a_role_that_is_granted_again_after_a_break_starts_anew() {
    let mut world = World::new();
    world.grant(Role::Read, b"a");
    world.revoke(Role::Read, b"a");
    let in_break = world.replace_secret(b"a");
    world.grant(Role::Read, b"a");
    assert!(!world.sees(b"a", in_break));
}

#[test]
fn an_admin_of_all_keys_reads_the_whole_history() {
    let mut world = World::new();
    let before = world.replace_secret(b"a");
    world.grant(Role::Admin, b"");
    assert!(world.sees(b"a", before));
}
