//! Tests of access control: a client can neither read nor change more than its roles allow. They
//! use one node, an admin, and a user whose roles are granted and revoked.

#[path = "../common/mod.rs"]
mod common;
mod isolation; // what one user can do to another
mod leases; // leases without an owner
mod names; // who has made a change
mod past; // how much of the history a role shows
mod without_admin; // roles and removed users, also before there is an admin

use std::num::NonZeroU64;

use common::TICK_US;
use data::{FakeDisk, Options};
use node::{Bounds, ClientId, Credentials, Node, NodeConfig, Outbox, Stored};
use proptest::prelude::*;
use raft::{Index, Message, NodeId};
use wire::{
    AccessToken, Condition, EventsRead, LeaseId, LeaseOp, LockOp, NewLease, Op, OwnedOp, PeerFrame,
    Query, RangeRead, Reply, Request, Role, SessionId, TxnBuilder, UserOp, Write, WriteId,
};

const ADMIN: ClientId = ClientId(1);
const USER: ClientId = ClientId(2);
const KEYS: [&[u8]; 6] = [b"a", b"ab", b"abc", b"b", b"ba", b"c"];
const PREFIXES: [&[u8]; 5] = [b"", b"a", b"ab", b"b", b"c"];
const ROLES: [Role; 3] = [Role::Read, Role::Write, Role::Admin];
/// A placeholder key for a request that needs a role on at least one prefix, whichever it is.
const SOME_KEY: &[u8] = b"?";

#[derive(Default)]
struct Replies {
    sent: Vec<(ClientId, u64, Reply)>,
    audited: Vec<node::AuditRecord>,
}

impl Outbox for Replies {
    fn send(&mut self, _: NodeId, _: &Message, _: &[u8]) {}

    fn send_auxiliary(&mut self, _: NodeId, _: &PeerFrame<'_>) {}

    fn flush(&mut self) {}

    fn audited(&mut self, record: node::AuditRecord) {
        self.audited.push(record);
    }
    fn reply(&mut self, client: ClientId, request_id: u64, reply: &Reply) {
        self.sent.push((client, request_id, reply.clone()));
    }
}

/// The permissions that a request needs, each a role and a key or prefix.
type Needs = Vec<(Role, Vec<u8>)>;

struct World {
    node: Node,
    now_us: u64,
    last_request: u64,
    /// The audit records that the node has emitted. They count as unwritten until they are dropped.
    audited: Vec<node::AuditRecord>,
    /// The roles of the user.
    grants: Vec<(Role, Vec<u8>)>,
    /// Requests of the user that are not answered yet.
    asked: Vec<(u64, Needs)>,
    /// A scan of the user that has more pages.
    scan: Option<(u64, Needs)>,
}

impl World {
    /// Starts a node without users, which creates an admin if `first_admin` is a token.
    fn empty(first_admin: Option<wire::TokenHash>) -> World {
        World::at_most_at(wire::LEVEL_MAX, first_admin)
    }

    /// Like `empty`, with a program that supports no level above `level_max`.
    fn at_most_at(level_max: u16, first_admin: Option<wire::TokenHash>) -> World {
        let disk = FakeDisk::new();
        let config = NodeConfig { level_max, ..common::init(&disk) };
        let stored = Stored::open(disk, &config.identity, Options::default(), config.level_max)
            .expect("an intact disk");
        let config = NodeConfig {
            first_admin,
            max_data_bytes: Some(64 << 20),
            memory_bytes: None,
            disk_bytes: None,
            // a scan has several pages
            bounds: Bounds {
                page_bytes_max: 30,
                sessions_max: 64,
                history_bytes_max: 1 << 20,
                ..Bounds::default()
            },
            ..config
        };
        let node = Node::new(config, stored, 0).expect("a recovered log can be read");
        World {
            node,
            now_us: 0,
            last_request: 0,
            audited: Vec::new(),
            grants: Vec::new(),
            asked: Vec::new(),
            scan: None,
        }
    }

    fn new() -> World {
        let token = AccessToken("of the admin".to_owned()).hash();
        let mut world = World::empty(Some(token));
        world
            .node
            .identify(ADMIN, Credentials { token: Some(token), ..Credentials::default() })
            .expect("nobody is refused yet");
        world
            .node
            .identify(
                USER,
                Credentials { certificate: Some("user".into()), ..Credentials::default() },
            )
            .expect("nobody is refused yet");
        let invented = Credentials {
            token: Some(AccessToken("invented".to_owned()).hash()),
            ..Credentials::default()
        };
        assert!(
            world.node.identify(ClientId(3), invented).is_err(),
            "also before the first admin is in the log"
        );
        let add = Op::User(UserOp::Add { name: "user" });
        let is_added = |replies: Vec<(ClientId, u64, Reply)>| {
            replies.iter().any(|(.., reply)| matches!(reply, Reply::Written(_)))
        };
        while !is_added(world.write(ADMIN, &add)) {
            assert!(world.now_us < 1_000 * TICK_US, "there is no admin");
        }
        for key in KEYS {
            world.write(ADMIN, &Op::put(key, key));
        }
        world
    }

    /// Sends a request, runs the node for two ticks, and returns all replies of that time.
    fn ask(&mut self, client: ClientId, request: Request<'_>) -> Vec<(ClientId, u64, Reply)> {
        self.last_request += 1;
        self.node.request(client, self.last_request, request, self.now_us);
        let mut replies = Replies::default();
        for _ in 0..2 {
            self.now_us += TICK_US;
            self.node.tick(1, self.now_us);
            self.node.drive(&mut replies).expect("a disk without faults");
            loop {
                self.node.end_turn(0, self.now_us);
                self.node.maintain().expect("a disk without faults");
                if self.node.next_turn_us() != Some(0) {
                    break;
                }
                self.node.drive(&mut replies).expect("a disk without faults");
            }
        }
        self.audited.extend(replies.audited);
        replies.sent
    }

    fn write(&mut self, client: ClientId, op: &Op<'_>) -> Vec<(ClientId, u64, Reply)> {
        self.write_in(SessionId(u128::from(self.last_request) + 1), client, op)
    }

    fn write_in(
        &mut self,
        session: SessionId,
        client: ClientId,
        op: &Op<'_>,
    ) -> Vec<(ClientId, u64, Reply)> {
        let write_id = WriteId {
            session,
            birth_index: self.node.state().last_applied().index,
            seq: 1,
            first_unanswered: 1,
        };
        let mut command = Vec::new();
        wire::encode_write(&write_id, op, &mut command);
        self.ask(client, Request::Write { command: &command })
    }

    fn may(&self, role: Role, key: &[u8]) -> bool {
        self.grants.iter().any(|(granted, prefix)| {
            role <= *granted && (key.starts_with(prefix) || key == SOME_KEY)
        })
    }

    /// Runs `ask`, which sends a request as the user, and checks that the replies and the changed
    /// keys agree with the user's roles.
    fn check(&mut self, needs: Needs, ask: impl FnOnce(&mut World) -> Vec<(ClientId, u64, Reply)>) {
        let before =
            KEYS.map(|key| self.node.state().get(key).map(|value| (value.value, value.version)));
        self.asked.push((self.last_request + 1, needs));
        let replies = ask(self);
        self.check_replies(&replies);
        for (key, before) in KEYS.iter().zip(before) {
            let now = self.node.state().get(key).map(|value| (value.value, value.version));
            assert!(
                now == before || self.may(Role::Write, key),
                "{key:?} was written: {:?}",
                self.grants
            );
        }
    }

    fn check_replies(&mut self, replies: &[(ClientId, u64, Reply)]) {
        for (_, request, reply) in replies.iter().filter(|(client, ..)| *client == USER) {
            let place = self
                .asked
                .iter()
                .position(|(asked, _)| asked == request)
                .expect("one reply to each request");
            let (_, needs) = self.asked.remove(place);
            if let Reply::Range(page) = reply
                && let Some(scan) = page.scan
            {
                self.scan = Some((scan, needs.clone()));
            }
            let is_allowed = needs.iter().all(|(role, key)| self.may(*role, key));
            let is_denied = matches!(reply, Reply::Refused { denied: true, .. });
            assert!(
                is_allowed != is_denied || *reply == Reply::ScanLost,
                "{needs:?} with {:?}: {reply:?}",
                self.grants
            );
            for key in shown(reply) {
                assert!(self.may(Role::Read, &key), "{key:?} with {:?}: {reply:?}", self.grants);
            }
        }
    }
}

/// Returns the keys that a reply reveals. In these tests, the value of each key equals the key.
fn shown(reply: &Reply) -> Vec<Vec<u8>> {
    match reply {
        Reply::Records { records, .. } => records.iter().map(|value| value.value.clone()).collect(),
        Reply::Range(page) => page.records.iter().map(|item| item.key.clone()).collect(),
        Reply::Events(page) => page.events.iter().map(|event| event.key().to_vec()).collect(),
        Reply::Locks { claims, .. } => claims.iter().map(|claim| claim.name.clone()).collect(),
        _ => Vec::new(),
    }
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Grant(usize, usize),
    Revoke(usize, usize),
    /// The admin writes a key, with or without a TTL.
    Put(usize, bool),
    /// The user sends a request, whose kind `user_asks` selects by number.
    Ask(u8, usize, usize, usize),
}

fn step() -> impl Strategy<Value = Step> {
    let key = 0..KEYS.len();
    let prefix = 0..PREFIXES.len();
    let role = 0..ROLES.len();
    prop_oneof![
        2 => (role.clone(), prefix.clone()).prop_map(|(role, prefix)| Step::Grant(role, prefix)),
        1 => (role, prefix.clone()).prop_map(|(role, prefix)| Step::Revoke(role, prefix)),
        1 => (key.clone(), any::<bool>()).prop_map(|(key, leased)| Step::Put(key, leased)),
        6 => (0_u8..28, key.clone(), key, prefix).prop_map(
            |(what, one, other, prefix)| Step::Ask(what, one, other, prefix)
        ),
    ]
}

fn user_asks(world: &mut World, what: u8, key: &[u8], other: &[u8], prefix: &[u8]) {
    let read = |key: &[u8]| (Role::Read, key.to_vec());
    let write = |key: &[u8]| (Role::Write, key.to_vec());
    let scan = |read| Request::Read(Query::scan(read, what.is_multiple_of(2)));
    let watch = |since, wait_ms| {
        Request::Read(Query::Events(EventsRead::watch(RangeRead::prefix(prefix), since, wait_ms)))
    };
    let ask = |world: &mut World, needs: Needs, request: Request<'_>| {
        world.check(needs, |world| world.ask(USER, request))
    };
    let op = |world: &mut World, needs: Needs, op: Op<'_>| {
        world.check(needs, |world| world.write(USER, &op))
    };
    let lease = world.node.state().get(key).and_then(|value| value.lease);
    match what {
        0 => ask(world, vec![read(key)], Request::Read(Query::get(key))),
        1 => ask(world, vec![read(key)], Request::Read(Query::get_stale(key))),
        2 | 3 => ask(
            world,
            vec![read(key), read(other)],
            Request::Read(Query::get_many([key, other], what == 2)),
        ),
        4 | 5 => ask(world, vec![read(prefix)], scan(RangeRead::prefix(prefix))),
        6 => ask(world, vec![read(prefix)], watch(Index(1), 0)),
        // It is answered later, perhaps with other roles.
        7 => ask(world, vec![read(prefix)], watch(world.node.state().last_applied().index, 50)),
        8 => ask(
            world,
            vec![read(SOME_KEY)],
            Request::Read(Query::Locks { from: b"".to_vec(), after: Index(0) }),
        ),
        9 => ask(world, vec![read(SOME_KEY)], Request::Read(Query::Leases { after: 0 })),
        10 => ask(world, vec![(Role::Admin, Vec::new())], Request::Read(Query::Users)),
        11 => op(world, vec![write(key)], Op::put(key, key)),
        12 => op(world, vec![write(key)], Op::delete(key)),
        13 => op(world, vec![write(key)], Op::cas(key, Condition::Value(key), key)),
        14 => op(world, vec![write(prefix)], OwnedOp::delete_prefix(prefix).borrow().unwrap()),
        15 => {
            let mut transaction = TxnBuilder::default();
            transaction.check(key, Condition::Value(key));
            transaction.write(other, Write::put(other));
            op(world, vec![read(key), write(other)], transaction.build().borrow().unwrap());
        }
        16 => op(
            world,
            vec![write(key)],
            Op::Lock(LockOp::Claim {
                name: key,
                shared: true,
                lease: NewLease::Ttl { ttl_ms: 60_000 },
            }),
        ),
        17 => op(
            world,
            vec![(Role::Admin, prefix.to_vec())],
            Op::User(UserOp::Revoke { name: "nobody", role: Role::Read, prefix }),
        ),
        18 => op(world, vec![(Role::Admin, Vec::new())], Op::User(UserOp::Add { name: "admin" })),
        19 => ask(world, vec![(Role::Admin, Vec::new())], Request::PinLevel { level: None }),
        25..28 => {
            let query = whole_state_queries()[usize::from(what - 25)].clone();
            ask(world, vec![(Role::Admin, Vec::new())], Request::Read(query));
        }
        // No prefix but the empty one has such a range.
        23 => ask(
            world,
            vec![read(b"")],
            scan(RangeRead { from: key.to_vec(), ..RangeRead::default() }),
        ),
        22 if let Some((scan, needs)) = world.scan.take() => {
            ask(world, needs, Request::Read(Query::ScanNext { scan }))
        }
        // If it were allowed, writes would wait for it.
        24 if !prefix.is_empty() && !world.may(Role::Write, prefix) => {
            op(
                world,
                vec![write(prefix)],
                Op::Lock(LockOp::Cache { prefix, shared: true, ttl_ms: 60_000 }),
            );
        }
        20 if let Some(lease) = lease => {
            op(world, vec![(Role::Admin, Vec::new())], Op::Lease(LeaseOp::Revoke { lease }))
        }
        21 if let Some(lease) = lease => {
            op(world, vec![(Role::Admin, Vec::new())], Op::put_leased(other, other, lease.into()));
        }
        _ => {
            let lease = LeaseId(NonZeroU64::new(1 << 50).unwrap());
            op(world, vec![(Role::Admin, Vec::new())], Op::Lease(LeaseOp::Keep { lease }));
        }
    }
}

/// Returns the queries that reveal all keys and users.
fn whole_state_queries() -> [Query; 3] {
    [Query::Backup { part: 0 }, Query::Base, Query::Log { after: Some(Index(1)) }]
}

#[test]
fn only_an_admin_of_all_keys_reads_a_backup_a_base_or_the_log() {
    let mut world = World::new();
    let grants: [(Role, &[u8]); 4] =
        [(Role::Read, b""), (Role::Write, b""), (Role::Admin, b"a"), (Role::Admin, b"")];
    for (role, prefix) in grants {
        world.write(ADMIN, &Op::User(UserOp::Grant { name: "user", role, prefix }));
        for query in whole_state_queries() {
            let replies = world.ask(USER, Request::Read(query.clone()));
            let is_right = match role == Role::Admin && prefix.is_empty() {
                true => matches!(replies[..], [(.., Reply::Backup(_) | Reply::Log(_))]),
                false => matches!(replies[..], [(.., Reply::Refused { denied: true, .. })]),
            };
            assert!(is_right, "{query:?} with {role:?} for {prefix:?}: {replies:?}");
        }
    }
}

#[test]
fn a_connection_loses_access_when_its_token_is_replaced() {
    let mut world = World::new();
    let [old, new] = ["old", "new"].map(|token| AccessToken(token.to_owned()).hash());
    world.write(ADMIN, &Op::User(UserOp::SetToken { name: "user", token: old }));
    world.write(ADMIN, &Op::User(UserOp::Grant { name: "user", role: Role::Read, prefix: b"a" }));
    world
        .node
        .identify(USER, Credentials { token: Some(old), ..Credentials::default() })
        .expect("it is the token of the user");
    let get = |world: &mut World| {
        matches!(
            world.ask(USER, Request::Read(Query::get(b"a")))[..],
            [(.., Reply::Records { .. })]
        )
    };
    assert!(get(&mut world));
    world.write(ADMIN, &Op::User(UserOp::SetToken { name: "user", token: new }));
    assert!(!get(&mut world));
    assert!(
        world
            .node
            .identify(USER, Credentials { token: Some(old), ..Credentials::default() })
            .is_err()
    );
}

#[test]
fn a_scan_is_dropped_when_its_read_role_is_revoked() {
    let mut world = World::new();
    let name = "user";
    let role = Role::Read;
    let prefix = &b"a"[..];
    world.write(ADMIN, &Op::User(UserOp::Grant { name, role, prefix }));
    world.write(ADMIN, &Op::User(UserOp::Grant { name, role, prefix: b"c" }));
    let first = world.ask(USER, Request::Read(Query::scan(RangeRead::prefix(prefix), false)));
    let [(.., Reply::Range(page))] = &first[..] else { panic!("{first:?}") };
    let scan = page.scan.expect("there are more pages");
    world.write(ADMIN, &Op::User(UserOp::Revoke { name, role, prefix }));
    let next = world.ask(USER, Request::Read(Query::ScanNext { scan }));
    assert!(matches!(next[..], [(.., Reply::ScanLost)]), "{next:?}");
}

#[test]
fn a_refusal_does_not_name_the_keys_of_another_users_lease() {
    let mut world = World::new();
    world.write(ADMIN, &Op::put_leased(b"secret", b"", NewLease::Ttl { ttl_ms: 60_000 }));
    let lease =
        world.node.state().get(b"secret").and_then(|value| value.lease).expect("it has one");
    let replies = world.write(USER, &Op::Lease(LeaseOp::Keep { lease }));
    assert!(
        matches!(
            &replies[..],
            [(.., Reply::Refused { denied: true, message })] if !message.contains("secret")
        ),
        "{replies:?}"
    );
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: test_support::effort::share(256),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn no_reply_reveals_keys_outside_the_clients_roles(
        steps in prop::collection::vec(step(), 1..60)
    ) {
        let mut world = World::new();
        for step in steps {
            match step {
                Step::Grant(role, prefix) => {
                    let role = ROLES[role];
                    let prefix = PREFIXES[prefix];
                    let grant = (role, prefix.to_vec());
                    let replies = world.write(
                        ADMIN,
                        &Op::User(UserOp::Grant { name: "user", role, prefix })
                    );
                    world.grants.retain(|other| *other != grant);
                    world.grants.push(grant);
                    world.check_replies(&replies);
                }
                Step::Revoke(role, prefix) => {
                    let role = ROLES[role];
                    let prefix = PREFIXES[prefix];
                    let grant = (role, prefix.to_vec());
                    let replies = world.write(
                        ADMIN,
                        &Op::User(UserOp::Revoke { name: "user", role, prefix })
                    );
                    world.grants.retain(|other| *other != grant);
                    world.check_replies(&replies);
                }
                Step::Put(key, leased) => {
                    let key = KEYS[key];
                    let lease = NewLease::Ttl { ttl_ms: 60_000 };
                    let op = if leased {
                        Op::put_leased(key, key, lease)
                    } else { Op::put(key, key) };
                    let replies = world.write(ADMIN, &op);
                    world.check_replies(&replies);
                }
                Step::Ask(what, one, other, prefix) =>
                    user_asks(&mut world, what, KEYS[one], KEYS[other], PREFIXES[prefix]),
            }
        }
    }
}
