//! Tests whom the history names for a change, and who may see that.

use wire::{Command, RejectedReason};

use super::isolation::{is_denied, only};
use super::*;

impl World {
    /// Asks for the changes under `a` after `since`: all, or those of `user`.
    fn ask_for_changes(&mut self, client: ClientId, since: Index, user: Option<&str>) -> Reply {
        let read =
            EventsRead { wait_ms: None, ..EventsRead::watch(RangeRead::prefix("a"), since, 0) };
        only(self.ask(client, Request::Read(Query::events(read, user.map(str::to_owned)))))
    }

    /// Returns the users of the changes at `position`, as `client` sees them.
    fn users_at(&mut self, client: ClientId, position: Index, user: Option<&str>) -> Vec<String> {
        let reply = self.ask_for_changes(client, position.prev(), user);
        let Reply::Events(page) = reply else { panic!("{reply:?}") };
        let events = page.events.into_iter().filter(|event| event.position == position);
        events.map(|event| event.user.unwrap_or("-".into())).collect()
    }

    fn let_user_read(&mut self, prefix: &[u8]) {
        self.done(ADMIN, Op::User(UserOp::Grant { name: "user", role: Role::Read, prefix }));
    }
}

#[test]
fn a_users_changes_are_listed_only_for_a_reader_of_their_keys() {
    let mut world = World::new();
    world.let_user_read(b"b");
    assert!(is_denied(&world.ask_for_changes(USER, world.position(), Some("admin"))));
    world.let_user_read(b"a");
    let position = world.done(ADMIN, Op::delete(b"a")).position;
    assert_eq!(world.users_at(USER, position, None), ["admin"]);
    assert_eq!(world.users_at(USER, position, Some("admin")), ["admin"]);
    assert!(world.users_at(USER, position, Some("user")).is_empty());
}

#[test]
fn a_role_shows_no_user_of_a_change_before_its_grant() {
    let mut world = World::new();
    let position = world.done(ADMIN, Op::delete(b"a")).position;
    world.let_user_read(b"a");
    assert_eq!(world.users_at(ADMIN, position, None), ["admin"]);
    assert_eq!(world.users_at(USER, position, None), ["-"]);
    assert!(world.users_at(USER, position, Some("admin")).is_empty());
    // The page must not stop before the hidden change, because that would reveal its user.
    let mut read = EventsRead::watch(RangeRead::prefix("a"), position.prev(), 0);
    read.wait_ms = None;
    read.bytes_max = Some(1);
    let reply = only(world.ask(USER, Request::Read(Query::events(read, Some("admin".into())))));
    assert!(matches!(&reply, Reply::Events(page) if position <= page.position), "{reply:?}");
}

#[test]
fn a_client_that_needs_no_roles_is_named_but_does_not_own_its_lease() {
    let mut world = World::without_admin();
    let stranger = ClientId(3);
    world.connect(stranger, "no user");
    for (client, name) in [(USER, "user"), (stranger, "no user"), (ADMIN, "-")] {
        let put = Op::put_leased(b"a", b"", NewLease::Ttl { ttl_ms: 60_000 });
        let position = world.done(client, put).position;
        assert_eq!(world.users_at(ADMIN, position, None), [name]);
        let reply = only(world.ask(ADMIN, Request::Read(Query::Leases { after: position.0 - 1 })));
        let Reply::Leases { holders, .. } = reply else { panic!("{reply:?}") };
        assert_eq!(holders[0].user, "");
    }
}

#[test]
fn at_level_6_no_name_is_logged_for_a_client_without_roles_and_none_can_be_asked_for() {
    let mut world = World::at_most_at(wire::LEVEL_0_4, None);
    while world.node.state().level().level < wire::LEVEL_0_4 {
        assert!(world.now_us < 1_000 * TICK_US, "the level does not rise");
        world.ask(ADMIN, Request::Status);
    }
    world.connect(USER, "user");
    let position = world.done(USER, Op::delete(b"a")).position;
    // A page is empty while the node reads its disk.
    let read_log = |_| {
        let query = Query::Log { after: Some(position.prev()) };
        match only(world.ask(ADMIN, Request::Read(query))) {
            Reply::Log(page) => Some(page.entries).filter(|entries| !entries.is_empty()),
            other => panic!("{other:?}"),
        }
    };
    let entries = (0..100).find_map(read_log).expect("the entry");
    let command = Command::decode(&entries[raft::ENTRY_HEADER_LEN..]);
    assert!(matches!(command, Ok(Command::Write { .. })), "{command:?}");
    let reply = world.ask_for_changes(USER, position, Some("user"));
    assert_eq!(reply, Reply::Rejected { reason: RejectedReason::Level });
}
