//! A hostile user. It has all roles for one prefix, until the admin removes it. It sends
//! well-formed requests of every kind to any node, with guessed ids and extreme sizes, and never
//! waits for a reply. All checks of the other clients must still hold.

use std::collections::BTreeMap;

use fastrand::Rng;
use node::{ClientId, Credentials};
use raft::Index;
use wire::limits::{KEY_LEN_MAX, KEYS_MAX, TTL_MS_MAX, VALUE_LEN_MAX};
use wire::{
    BusyReason, Condition, EventsRead, HistoryOp, LeaseId, LeaseOp, LockOp, MemberChange, NewLease,
    Op, OwnedOp, Query, RangeRead, Reply, Request, Role, SessionId, Step, TokenHash, Txn,
    TxnBuilder, UserOp, Write, WriteId, WriteOutcome,
};

use crate::clients::past;
use crate::clients::writes::Writes;
use crate::machine::environment::Source;
use crate::machine::process;
use crate::plan::profile::Profile;
use crate::plan::stream;
use crate::report::failure::must;
use crate::report::words::{ShowReply, ShowRequest};
use crate::world::World;
use crate::world::event::Event;

/// The name of the user as which all ordinary clients log in.
pub(crate) const OTHERS: &str = "app";
const NAME: &str = "mallory";
const ADMIN: &str = "admin";
/// The prefix that the hostile user may write. It lies among the keys that others scan, watch and
/// cache.
pub(crate) const PREFIX: &[u8] = b"h~";
const PREFIX_END: &[u8] = b"h\x7f";
/// The client id of the admin's connection. Those of the hostile user follow.
const FIRST_CLIENT: u64 = 1 << 40;
const CONNECTIONS: u64 = 64;

// The indexes of the counters in `Report::hostile`.
const DONE: usize = 0;
const DENIED: usize = 1;
const BUSY: usize = 2;

/// The admin's operations, in order. All but the last set up the users, and the last removes the
/// hostile user later in the run.
const STEPS: [UserOp<'static>; 8] = [
    UserOp::Add { name: OTHERS },
    UserOp::Grant { name: OTHERS, role: Role::Write, prefix: b"" },
    UserOp::Add { name: NAME },
    UserOp::Grant { name: NAME, role: Role::Admin, prefix: PREFIX },
    UserOp::Grant { name: NAME, role: Role::Read, prefix: b"h" },
    UserOp::Add { name: ADMIN },
    UserOp::Grant { name: ADMIN, role: Role::Admin, prefix: b"" },
    UserOp::Remove { name: NAME },
];

pub(crate) struct Hostile {
    rng: Rng,
    /// The log positions of the admin's operations that have succeeded so far.
    done: Vec<Index>,
    removal_us: u64,
    /// The id of the hostile user's latest request. A write also uses its request id as its session
    /// id.
    last_id: u64,
    sent: BTreeMap<u64, Attempt>,
}

impl Hostile {
    /// Returns whether the user of the ordinary clients has its role, which the second step grants.
    pub(crate) fn have_others_their_role(&self) -> bool {
        self.done.len() >= 2
    }
}

/// Whether the hostile user's roles permit a request.
#[derive(Clone, Copy, PartialEq)]
enum Access {
    Allowed,
    Forbidden,
}

impl Access {
    fn allowed_if(has_role: bool) -> Access {
        if has_role { Access::Allowed } else { Access::Forbidden }
    }
}

/// A request of the hostile user that awaits its reply.
struct Attempt {
    shown: String,
    /// Whether the request must be denied, because the user lacks the role or was removed.
    is_forbidden: bool,
    /// The lease id or lock token that the hostile user has guessed for this request, if it uses
    /// one.
    guessed: Option<Index>,
}

pub(crate) fn credentials(user: &str) -> Credentials {
    Credentials { certificate: Some(user.into()), ..Credentials::default() }
}

pub(crate) fn start_hostile(world: &mut World) {
    if world.plan.profile == Profile::Hostile {
        let mut rng = stream(world.plan.seed, "hostile");
        let removal_us = rng.u64(3_000_000..world.plan.faulty_us);
        world.hostile = Some(Hostile {
            rng,
            done: Vec::new(),
            removal_us,
            last_id: STEPS.len() as u64,
            sent: BTreeMap::new(),
        });
        world.after(0, Event::Hostile);
    }
}

/// Sends the admin's next operation, if it is due, and a burst of hostile requests to a random
/// node.
pub(crate) fn attack(world: &mut World) {
    let Some(hostile) = world.hostile.as_mut().filter(|_| !world.calm) else { return };
    let mut rng = hostile.rng.fork();
    let step = hostile.done.len();
    let node = rng.usize(..world.hosts.len());
    let has_roles = step + 1 >= STEPS.len();
    let is_removal_due = hostile.removal_us <= world.now_us;
    world.after(rng.u64(..40_000), Event::Hostile);
    if process::is_paused(world, node) {
        return;
    }
    if let Some(op) = STEPS.get(step).filter(|_| !has_roles || is_removal_due) {
        let command = command(step as u64, &Op::User(*op));
        send_as(
            world,
            ADMIN,
            FIRST_CLIENT,
            node,
            step as u64,
            Request::Write { command: &command },
        );
    }
    if has_roles {
        // Only for a moment is a lease in the log, but not applied. So these ids are tried every
        // time.
        let last = world.clerks.ledger.last_index().0;
        for made in (last + 1..=last + 4).map(Index) {
            attempt(
                world,
                node,
                None,
                Some(Op::Lease(LeaseOp::Keep { lease: LeaseId::granted_at(made) })),
                Access::Allowed,
                Some(made),
            );
        }
        burst(world, node, &mut rng);
        attack_history(world, node, &mut rng);
    }
}

/// Tries to read the history of other users' keys, to compact it, and to hide forbidden steps in
/// nested transactions.
fn attack_history(world: &mut World, node: usize, rng: &mut Rng) {
    let last = world.clerks.ledger.last_index();
    let is_own = rng.bool();
    let key_access = Access::allowed_if(is_own);
    let lease = past::chosen_lease(rng);
    let since = Index(last.0.saturating_sub(rng.u64(..50)));
    let read = RangeRead::prefix(if is_own { PREFIX } else { b"s" }).at(since);
    match rng.u32(..16) {
        0 => attempt(
            world,
            node,
            Some(Request::Read(Query::range(read, rng.bool()))),
            None,
            key_access,
            None,
        ),
        1 => {
            let events = EventsRead {
                from: read.from,
                to: read.to,
                since: Some(since),
                previous_values: true,
                ..EventsRead::default()
            };
            let user = since.0.is_multiple_of(2).then(|| OTHERS.to_owned());
            attempt(
                world,
                node,
                Some(Request::Read(Query::events(events, user))),
                None,
                key_access,
                None,
            );
        }
        2 => attempt(
            world,
            node,
            None,
            Some(Op::History(HistoryOp::Compact { position: last.0, keep_changes: false })),
            Access::Forbidden,
            None,
        ),
        3 | 4 => attempt(
            world,
            node,
            None,
            Some(Op::Lease(LeaseOp::Revoke { lease })),
            Access::Allowed,
            Some(Index(lease.0.get())),
        ),
        5..8 => {
            let keys = &[b"h~0", b"h~1", b"h~2", PREFIX_END];
            let writes = Writes { keys, version_of: &|_| 1, lock: PREFIX, token: last, last };
            let mut txn = writes.txn(2, rng);
            let hidden = if rng.bool() {
                Step::Read(read)
            } else {
                Step::DeleteRange { from: PREFIX, to: None }
            };
            txn.otherwise.extend(
                (!is_own).then(|| Step::Nested(Txn { otherwise: vec![hidden], ..Txn::default() })),
            );
            attempt(world, node, None, OwnedOp::from(&txn).borrow(), key_access, None);
        }
        _ => {}
    }
}

/// Sends one or many requests of a random kind, on the user's own keys or on those of others.
fn burst(world: &mut World, node: usize, rng: &mut Rng) {
    let kind = rng.u32(0..30);
    let last = world.clerks.ledger.last_index();
    let is_own = rng.u32(0..4) > 0;
    let key_access = Access::allowed_if(is_own);
    let is_flood = rng.u32(0..12) == 0;
    let (mut key, end) = if is_own {
        ([PREFIX, &[rng.u8(b'0'..b'4')]].concat(), PREFIX_END)
    } else {
        (b"s0001".to_vec(), &b"t"[..])
    };
    if is_flood && kind == 2 || rng.u32(0..100) == 0 {
        key.resize(KEY_LEN_MAX + rng.usize(0..3), b'x');
    }
    let value = vec![
        b'1';
        if rng.u32(0..200) == 0 {
            VALUE_LEN_MAX + rng.usize(0..2)
        } else {
            rng.usize(0..1_000)
        }
    ];
    let key = &key[..];
    let value = &value[..];
    let ttl_ms = [100, 300, TTL_MS_MAX, u64::MAX][rng.usize(..4)];
    // Scans and watches hold resources of the node, so they come in the largest floods. Writes that
    // guess the id of a lease or claim get several tries.
    let count = match kind {
        0..=2 if is_flood => 600,
        _ if key.len() + value.len() > 2_000 => 1,
        12..=18 => 8,
        _ if is_flood => 50,
        _ => 1,
    };
    for _ in 0..count {
        let claims: Vec<_> =
            world.clerks.ledger.leases().into_iter().flat_map(|leases| leases.claims()).collect();
        let (name, token) = match rng.choice(&claims).filter(|_| rng.bool()) {
            Some(claim) => (&claim.name[..], claim.token),
            None => (key, Index((last.0 + 5).saturating_sub(rng.u64(0..10)).max(1))),
        };
        let lease = LeaseId::granted_at(token);
        let stale = rng.bool();
        let mut transaction = TxnBuilder::default();
        let mut request = |request, access| attempt(world, node, Some(request), None, access, None);
        let built;
        let (op, access, guessed) = match kind {
            0..=11 => {
                match kind {
                    0 | 1 => request(
                        Request::Read(Query::scan(
                            RangeRead {
                                from: key[..2].to_vec(),
                                to: Some(end.to_vec()),
                                ..RangeRead::default()
                            },
                            stale,
                        )),
                        key_access,
                    ),
                    2 => request(
                        Request::Read(Query::Events(EventsRead::watch(
                            RangeRead::key(key),
                            token.min(last),
                            3_000,
                        ))),
                        key_access,
                    ),
                    3 => request(Request::Read(Query::get_many([key], stale)), key_access),
                    4 => request(
                        Request::Read(Query::get_many(
                            vec![key; rng.usize(1..=KEYS_MAX + 1)],
                            stale,
                        )),
                        key_access,
                    ),
                    5 => request(
                        Request::Read(Query::ScanNext { scan: rng.u64(..2_000) }),
                        Access::Allowed,
                    ),
                    6 => request(
                        Request::Read(Query::WaitLock {
                            name: name.to_vec(),
                            token,
                            wait_ms: 100,
                            unused: stale,
                        }),
                        Access::allowed_if(name.starts_with(b"h")),
                    ),
                    7 => request(
                        if stale {
                            Request::Read(Query::Leases { after: token.0 })
                        } else {
                            Request::Read(Query::Locks { from: b"".to_vec(), after: token })
                        },
                        Access::Allowed,
                    ),
                    8 => request(
                        Request::ChangeMembers {
                            tried_after: None,
                            known: Index(raft::TERM_AND_INDEX_LIMIT - 1),
                            change: MemberChange::Remove { name: "n1".to_owned(), force: true },
                        },
                        Access::Forbidden,
                    ),
                    9 => request(
                        if stale {
                            Request::TransferLeader { to: None }
                        } else {
                            Request::PinLevel { level: None }
                        },
                        Access::Forbidden,
                    ),
                    10 => {
                        let query = match token.0 % 3 {
                            0 => Query::Users,
                            1 => Query::Base,
                            _ => Query::Log { after: Some(token) },
                        };
                        request(Request::Read(query), Access::Forbidden)
                    }
                    _ => request(
                        [Request::Status, Request::Members, Request::Read(Query::WhoAmI)]
                            [rng.usize(..3)]
                        .clone(),
                        Access::Allowed,
                    ),
                }
                continue;
            }
            12 | 13 => (Op::Lease(LeaseOp::Revoke { lease }), Access::Allowed, Some(token)),
            14 => (Op::Lease(LeaseOp::Keep { lease }), Access::Allowed, Some(token)),
            15 => (Op::put_leased(key, value, lease.into()), key_access, Some(token)),
            16 => (
                Op::Lock(LockOp::Release { name, token }),
                Access::allowed_if(name.starts_with(PREFIX)),
                Some(token),
            ),
            17 => (
                Op::Lock(LockOp::Claim { name: key, shared: stale, lease: lease.into() }),
                key_access,
                Some(token),
            ),
            18 => {
                transaction.check(name, Condition::Locked(token));
                transaction.write(key, Write::put(value));
                built = transaction.build();
                (built.borrow().unwrap_or(Op::Txn { encoded: b"invalid" }), key_access, Some(token))
            }
            19 => {
                for number in 0..if count == 1 && stale { KEYS_MAX } else { 0 } {
                    transaction
                        .write(&[PREFIX, number.to_string().as_bytes()].concat(), Write::Delete);
                }
                built = transaction.build();
                (built.borrow().expect("it is valid"), Access::Allowed, None)
            }
            20 => (Op::Lease(LeaseOp::Grant { ttl_ms }), Access::Allowed, None),
            21 => (Op::Lock(LockOp::Cache { prefix: key, shared: true, ttl_ms }), key_access, None),
            22 => (Op::put_leased(key, value, NewLease::Ttl { ttl_ms }), key_access, None),
            23 => (
                Op::User(UserOp::Grant { name: NAME, role: Role::Write, prefix: key }),
                key_access,
                None,
            ),
            24 => (
                Op::User(if stale {
                    UserOp::Remove { name: OTHERS }
                } else {
                    UserOp::AddToken { name: ADMIN, token: TokenHash([0; 32]) }
                }),
                Access::Forbidden,
                None,
            ),
            25 => {
                built = OwnedOp::delete_prefix(key);
                (built.borrow().filter(|_| stale).unwrap_or(Op::delete(key)), key_access, None)
            }
            26 => (
                if stale { Op::append(key, value) } else { Op::incr(key, i64::MAX) },
                key_access,
                None,
            ),
            27 => (Op::cas(key, Condition::Absent, value), key_access, None),
            _ => (Op::put(key, value), key_access, None),
        };
        attempt(world, node, None, Some(op), access, guessed);
    }
}

/// Sends a request or a write of the hostile user, and remembers how to judge the reply. Each write
/// has a new session.
fn attempt(
    world: &mut World,
    node: usize,
    request: Option<Request<'_>>,
    op: Option<Op<'_>>,
    access: Access,
    guessed: Option<Index>,
) {
    let Some(hostile) = &mut world.hostile else { return };
    hostile.last_id += 1;
    let id = hostile.last_id;
    let is_forbidden =
        access == Access::Forbidden || op.is_some() && hostile.done.len() == STEPS.len();
    let command = op.map(|op| command(id, &op)).unwrap_or_default();
    let request = request.unwrap_or(Request::Write { command: &command });
    let shown = if request.content_len() < 2_000 {
        ShowRequest(&request).to_string()
    } else {
        "a long request".to_owned()
    };
    hostile.sent.insert(id, Attempt { shown, is_forbidden, guessed });
    send_as(world, NAME, FIRST_CLIENT + 1 + id % CONNECTIONS, node, id, request);
}

fn send_as(world: &mut World, user: &str, client: u64, node: usize, id: u64, request: Request<'_>) {
    let now_us = world.hosts[node].clock.micros(world.now_us);
    process::pass_input(world, node, Source::Client, |node| {
        node.identify(ClientId(client), credentials(user)).expect("only tokens are refused");
        node.request(ClientId(client), id, request, now_us);
    });
}

/// Checks a node's reply to any client in a hostile run: the hostile user must stay within its
/// roles, and must not starve the others.
pub(crate) fn check_hostile(world: &mut World, client: ClientId, id: u64, reply: &Reply) {
    let Some(hostile) = &mut world.hostile else { return };
    if client.0 <= FIRST_CLIENT {
        let is_refused =
            matches!(reply, Reply::Busy { reason: BusyReason::Waiting } | Reply::SessionExpired);
        must!(
            !is_refused || !world.plan.kinds.is_empty(),
            "one user must not exhaust a resource",
            "another user was told: {}",
            ShowReply(reply)
        );
        if let (FIRST_CLIENT, Reply::Written(written)) = (client.0, reply)
            && id == hostile.done.len() as u64
        {
            hostile.done.push(written.position);
        }
        return;
    }
    let Some(Attempt { shown, is_forbidden, guessed }) = hostile.sent.remove(&id) else { return };
    let position = match reply {
        Reply::Written(written) | Reply::Transacted { written, .. } => written.position,
        Reply::Range(page) => page.revision.max(page.position),
        Reply::Events(page) => page.revision.max(page.position),
        Reply::Records { position, .. } | Reply::Claim { position, .. } => *position,
        Reply::Users { position, .. }
        | Reply::Leases { position, .. }
        | Reply::Locks { position, .. }
        | Reply::Changed { position } => *position,
        Reply::Transferred { .. } => world.clerks.ledger.last_index(),
        Reply::Refused { .. } => return world.report.hostile[DENIED] += 1,
        Reply::Busy { .. } => return world.report.hostile[BUSY] += 1,
        _ => return,
    };
    world.report.hostile[DONE] += 1;
    // A node that lags may still answer a stale read from before there were users.
    let enforced_at = hostile.done[STEPS.len() - 2];
    let is_late_read = !matches!(reply, Reply::Written(_) | Reply::Transacted { .. })
        && hostile.done.get(STEPS.len() - 1).is_some_and(|removed_at| *removed_at <= position);
    must!(
        position < enforced_at || !is_forbidden && !is_late_read,
        "a user must stay within its roles",
        "{shown}: {}",
        ShowReply(reply)
    );
    let has_worked = matches!(
        reply,
        Reply::Written(written)
            if matches!(
                written.outcome,
                WriteOutcome::Done
                    | WriteOutcome::Stored { .. }
                    | WriteOutcome::Waiting
                    | WriteOutcome::Decided { .. }
            )
    );
    let ledger = &world.clerks.ledger;
    let owner = guessed
        .filter(|_| has_worked)
        .and_then(|id| ledger.author_at(ledger.granted_at(LeaseId::granted_at(id), position)?));
    must!(
        owner != Some(OTHERS),
        "a user must not use the lease or lock of another",
        "{shown}, at {position}"
    );
}

fn command(session: u64, op: &Op<'_>) -> Vec<u8> {
    let write_id = WriteId {
        session: SessionId(session.into()),
        birth_index: Index(1 << 50),
        seq: 1,
        first_unanswered: 1,
    };
    let mut command = Vec::new();
    wire::encode_write(&write_id, op, &mut command);
    command
}
