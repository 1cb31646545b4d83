//! Tests that users are isolated from each other. `USER` may write `a`, and tries to harm `OTHER`,
//! who may write `a` and `b`.

use wire::limits::{KEY_LEN_MAX, TOKENS_MAX};
use wire::{
    BusyReason, ClaimState, Compare, EventsRead, HistoryOp, Operand, Query, RangeRead,
    RejectedReason, Relation, Step, TokenHash, Txn, UserError, WriteOutcome, Written,
};

use super::*;

const LONG_VALUE_LEN: usize = 1 << 20;

pub(crate) const OTHER: ClientId = ClientId(3);
pub(crate) const MINUTE: NewLease = NewLease::Ttl { ttl_ms: 60_000 };

impl World {
    pub(crate) fn of_two_users() -> World {
        let mut world = World::new();
        world.done(ADMIN, Op::User(UserOp::Add { name: "other" }));
        for (name, prefix) in [("user", b"a"), ("other", b"a"), ("other", b"b")] {
            world.done(ADMIN, Op::User(UserOp::Grant { name, role: Role::Write, prefix }));
        }
        world.connect(OTHER, "other");
        world
    }

    pub(crate) fn connect(&mut self, client: ClientId, name: &str) {
        self.node
            .identify(
                client,
                Credentials {
                    certificate: Some(name.into()),
                    token: None,
                    from: "10.0.0.7:9".to_owned(),
                },
            )
            .unwrap();
    }

    pub(crate) fn answer(&mut self, client: ClientId, op: Op<'_>) -> Reply {
        only(self.write(client, &op))
    }

    #[track_caller]
    pub(crate) fn done(&mut self, client: ClientId, op: Op<'_>) -> Written {
        match self.answer(client, op) {
            Reply::Written(written) => written,
            other => panic!("{other:?}"),
        }
    }

    pub(crate) fn position(&self) -> Index {
        self.node.state().last_applied().index
    }
}

#[track_caller]
pub(crate) fn only(mut replies: Vec<(ClientId, u64, Reply)>) -> Reply {
    assert_eq!(replies.len(), 1, "{replies:?}");
    let (_, _, reply) = replies.remove(0);
    reply
}

pub(crate) fn is_denied(reply: &Reply) -> bool {
    matches!(reply, Reply::Refused { denied: true, .. })
}

pub(crate) fn watch<'a>(from: &'a [u8], to: &'a [u8], since: Index, wait_ms: u32) -> Request<'a> {
    let keys = RangeRead { from: from.into(), to: Some(to.into()), ..RangeRead::default() };
    Request::Read(Query::Events(EventsRead::watch(keys, since, wait_ms)))
}

#[test]
fn using_a_lease_whose_grant_is_not_yet_applied_gets_busy_instead_of_denied() {
    let mut world = World::of_two_users();
    let birth_index = world.position();
    let mut command = Vec::new();
    let write_id = WriteId { session: SessionId(999), birth_index, seq: 1, first_unanswered: 1 };
    wire::encode_write(&write_id, &Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 }), &mut command);
    world.node.request(USER, 0, Request::Write { command: &command }, world.now_us);
    let keep = Op::Lease(LeaseOp::Keep { lease: LeaseId::granted_at(birth_index.next()) });
    let replies = world.write(USER, &keep);
    assert!(replies.iter().any(|(.., reply)| matches!(reply, Reply::Busy { .. })), "{replies:?}");
    assert_eq!(world.done(USER, keep).outcome, WriteOutcome::Done);
}

#[test]
fn releasing_a_lock_whose_claim_is_not_yet_applied_gets_busy_instead_of_denied() {
    let mut world = World::of_two_users();
    let birth_index = world.position();
    let mut command = Vec::new();
    let write_id = WriteId { session: SessionId(999), birth_index, seq: 1, first_unanswered: 1 };
    let claim = Op::Lock(LockOp::Claim { name: b"a", shared: false, lease: MINUTE });
    wire::encode_write(&write_id, &claim, &mut command);
    world.node.request(USER, 0, Request::Write { command: &command }, world.now_us);
    let release = Op::Lock(LockOp::Release { name: b"a", token: birth_index.next() });
    let replies = world.write(USER, &release);
    assert!(replies.iter().any(|(.., reply)| matches!(reply, Reply::Busy { .. })), "{replies:?}");
    assert_eq!(world.done(USER, release).outcome, WriteOutcome::Done);
}

#[test]
fn only_the_owner_or_an_admin_may_use_a_lease_or_release_a_claim() {
    let mut world = World::of_two_users();
    let lease = LeaseId::granted_at(
        world.done(OTHER, Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 })).position,
    );
    let token = world
        .done(OTHER, Op::Lock(LockOp::Claim { name: b"a", shared: false, lease: MINUTE }))
        .position;
    let next = world.position().next();
    for (lease, token) in [(lease, token), (LeaseId::granted_at(next), next)] {
        let mut transaction = TxnBuilder::default();
        transaction.write(b"a", Write::Put { lease: Some(lease.into()), value: b"" });
        for op in [
            Op::Lease(LeaseOp::Keep { lease }),
            Op::Lease(LeaseOp::Revoke { lease }),
            Op::put_leased(b"a", b"", lease.into()),
            Op::Lock(LockOp::Claim { name: b"a", shared: false, lease: lease.into() }),
            Op::Lock(LockOp::Release { name: b"a", token }),
            transaction.build().borrow().unwrap(),
        ] {
            assert!(is_denied(&world.answer(USER, op)), "{op:?}");
        }
    }
    assert!(matches!(
        only(world.ask(USER, Request::Read(Query::Leases { after: 0 }))),
        Reply::Leases { leases, .. } if leases.is_empty()
    ));
    let Reply::Locks { holders, .. } =
        only(world.ask(USER, Request::Read(Query::Locks { from: b"".to_vec(), after: Index(0) })))
    else {
        panic!()
    };
    assert_eq!((&*holders[0].user, &*holders[0].host), ("other", "10.0.0.7"));
    assert_eq!(world.done(OTHER, Op::Lease(LeaseOp::Keep { lease })).outcome, WriteOutcome::Done);
    assert_eq!(
        world.done(ADMIN, Op::Lock(LockOp::Release { name: b"a", token })).outcome,
        WriteOutcome::Done
    );
}

/// An admin attaches a key or a lock outside the user's roles to the user's own lease. Revoking the
/// lease would delete it, so that is denied.
#[test]
fn a_user_cannot_revoke_its_own_lease_with_a_key_or_lock_outside_its_roles() {
    let mut world = World::of_two_users();
    let mut grant = |key: &[u8]| {
        let granted = world.done(USER, Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 }));
        let lease = LeaseId::granted_at(granted.position);
        world.done(USER, Op::put_leased(key, b"", lease.into()));
        lease
    };
    let with_key = grant(b"a1");
    let with_lock = grant(b"a2");
    let within_roles = grant(b"a3");
    world.done(ADMIN, Op::put_leased(b"b", b"", with_key.into()));
    world.done(
        ADMIN,
        Op::Lock(LockOp::Claim { name: b"b", shared: false, lease: with_lock.into() }),
    );

    for lease in [with_key, with_lock] {
        let reply = world.answer(USER, Op::Lease(LeaseOp::Revoke { lease }));
        assert!(is_denied(&reply), "{reply:?}");
    }
    assert!(world.node.state().get(b"b").is_some());
    assert_eq!(world.node.state().claims().len(), 1);
    let revoked = world.done(USER, Op::Lease(LeaseOp::Revoke { lease: within_roles }));
    assert_eq!(revoked.outcome, WriteOutcome::Done);
}

#[test]
fn a_transaction_waits_for_its_clients_own_cache_if_its_else_branch_writes_a_cached_key() {
    let mut world = World::of_two_users();
    let cache = Op::Lock(LockOp::Cache { prefix: b"a", shared: true, ttl_ms: 60_000 });
    let condition = Condition::Locked(world.done(USER, cache).position);
    let delete = vec![Step::Write { key: b"ab", write: Write::Delete }];
    for (otherwise, replies) in [(Vec::new(), 1), (delete.clone(), 0)] {
        let compares = vec![Compare::Key { key: b"a", condition }];
        let txn = OwnedOp::from(&Txn { compares, then: delete.clone(), otherwise });
        assert_eq!(world.write(USER, &txn.borrow().unwrap()).len(), replies);
    }
}

#[test]
fn only_the_owner_of_a_cache_may_write_with_its_token_or_release_its_prefix() {
    let mut world = World::of_two_users();
    let token = world
        .done(OTHER, Op::Lock(LockOp::Cache { prefix: b"a", shared: true, ttl_ms: 60_000 }))
        .position;
    let mut transaction = TxnBuilder::default();
    transaction.check(b"a", Condition::Locked(token));
    transaction.write(b"ab", Write::Delete);
    assert!(is_denied(&world.answer(USER, transaction.build().borrow().unwrap())));
    let wait = |unused| Query::WaitLock { name: b"a".to_vec(), token, wait_ms: 0, unused };
    assert!(is_denied(&only(world.ask(USER, Request::Read(wait(true))))));
    let state = only(world.ask(USER, Request::Read(wait(false))));
    assert!(matches!(state, Reply::Claim { state: ClaimState::Held, .. }), "{state:?}");
    assert!(matches!(
        world.done(OTHER, transaction.build().borrow().unwrap()).outcome,
        WriteOutcome::Decided { .. }
    ));
}

#[test]
fn a_user_neither_uses_nor_evicts_the_session_of_another() {
    let mut world = World::of_two_users();
    let session = SessionId(u128::MAX);
    let append = Op::append(b"a", b"+");
    let first = only(world.write_in(session, OTHER, &append));
    assert!(is_denied(&only(world.write_in(session, USER, &append))));
    let write_id = WriteId {
        session: SessionId(0),
        birth_index: world.position(),
        seq: 1,
        first_unanswered: 1,
    };
    let mut own = Vec::new();
    wire::encode_write(&write_id, &append, &mut own);
    world.ask(USER, Request::Write { command: &own });
    for _ in 0..200 {
        world.done(USER, append);
    }
    assert_eq!(only(world.write_in(session, OTHER, &append)), first);
    assert_eq!(
        only(world.ask(USER, Request::Write { command: &own })),
        Reply::SessionExpired,
        "its own were evicted"
    );
    assert!(
        matches!(only(world.ask(OTHER, Request::Write { command: &own })), Reply::Written(_)),
        "the horizon of others is as it was"
    );
}

#[test]
fn a_removed_user_loses_watches_scans_and_access_but_its_lock_stays_held() {
    let mut world = World::of_two_users();
    let token = world
        .done(USER, Op::Lock(LockOp::Claim { name: b"a", shared: false, lease: MINUTE }))
        .position;
    world.ask(USER, Request::Read(Query::scan(RangeRead::prefix("a"), false)));
    assert_eq!(
        (world.ask(USER, watch(b"a", b"b", token, 60_000)), world.node.open_scans()),
        (Vec::new(), 1)
    );
    let replies = world.write(ADMIN, &Op::User(UserOp::Remove { name: "user" }));
    assert!(
        replies.iter().any(|(client, _, reply)| *client == USER && is_denied(reply))
            && world.node.open_scans() == 0,
        "{replies:?}"
    );
    for op in [
        Op::Lease(LeaseOp::Keep { lease: LeaseId::granted_at(token) }),
        TxnBuilder::default().build().borrow().unwrap(),
    ] {
        assert!(is_denied(&world.answer(USER, op)), "{op:?}");
    }
    assert!(is_denied(&only(
        world.ask(USER, Request::Read(Query::Locks { from: b"".to_vec(), after: Index(0) }))
    )));
    assert_eq!(world.node.state().claims().len(), 1);
}

#[test]
fn a_user_gets_only_its_share_of_watches_and_scans() {
    let mut world = World::of_two_users();
    let long = vec![b'a'; KEY_LEN_MAX];
    for request in [
        Request::Read(Query::scan(RangeRead::prefix("a"), false)),
        watch(&long, &long, world.position(), 60_000),
    ] {
        let mut is_busy = |client, name| {
            world.connect(ClientId(client), name);
            matches!(world.ask(ClientId(client), request.clone())[..], [(.., Reply::Busy { .. })])
        };
        assert!((10..400).any(|client| is_busy(client, "user")));
        assert!(!is_busy(OTHER.0, "other") && !is_busy(ADMIN.0, "admin"));
    }
}

#[test]
fn a_user_at_its_memory_quota_does_not_block_others_and_can_be_removed() {
    let mut world = World::of_two_users();
    let value = vec![0; LONG_VALUE_LEN];
    let fill = |world: &mut World, client: ClientId| {
        for len in [LONG_VALUE_LEN, 20_000, 0] {
            let mut puts = (0..1_000).map(|number| {
                world.answer(
                    client,
                    Op::put(format!("a{} {len} {number}", client.0).as_bytes(), &value[..len]),
                )
            });
            assert!(
                puts.any(|reply| reply == Reply::Busy { reason: BusyReason::Full }) || len == 0
            );
        }
    };
    fill(&mut world, USER);
    // The reserve of a full store gives the user some locks, but not the memory of the others.
    let lease = wire::NewLease::Ttl { ttl_ms: 3_600_000 };
    let lock = Op::Lock(wire::LockOp::Claim { name: &[b'a'; 50_000], shared: true, lease });
    let is_taken = |_: &u32| matches!(world.answer(USER, lock), Reply::Written(_));
    assert!((0..1_000).take_while(is_taken).count() > 1);
    world.done(OTHER, Op::put(b"b", &value));
    fill(&mut world, ADMIN);
    world.done(
        ADMIN,
        Op::User(UserOp::Grant { name: "other", role: Role::Read, prefix: &value[..1_000] }),
    );
    world.done(ADMIN, Op::User(UserOp::Remove { name: "user" }));
    world.done(ADMIN, OwnedOp::delete_prefix(b"a").borrow().unwrap());
}

#[test]
fn a_flood_of_changes_does_not_break_watches_of_other_keys() {
    let mut world = World::of_two_users();
    let since = world.position();
    world.done(ADMIN, Op::put(b"c", b"new"));
    let lease = LeaseId::granted_at(
        world.done(USER, Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 })).position,
    );
    for len in KEY_LEN_MAX - 50..KEY_LEN_MAX {
        world.done(USER, Op::put_leased(&vec![b'a'; len], b"", lease.into()));
    }
    world.done(USER, Op::Lease(LeaseOp::Revoke { lease }));
    assert!(matches!(
        only(world.ask(ADMIN, watch(b"b", b"z", since, 0))),
        Reply::Events(page) if page.events.len() == 1
    ));
    assert!(
        matches!(only(world.ask(ADMIN, watch(b"", b"z", since, 0))), Reply::PositionGone { .. }),
        "nothing is skipped silently"
    );
    for _ in 0..50 {
        world.done(ADMIN, Op::put(b"c", &[0; 100_000]));
    }
    assert!(
        matches!(only(world.ask(OTHER, watch(b"b", b"c", since, 0))), Reply::Events(_)),
        "not even a flood of an admin"
    );
}

#[test]
fn a_large_delete_closes_all_but_eight_of_one_users_scans_of_those_keys() {
    let mut world = World::of_two_users();
    for number in 0..2_000 {
        world.done(USER, Op::put(format!("a{number}").as_bytes(), b""));
    }
    let open = |client| {
        world.connect(ClientId(client), "user");
        let Reply::Range(page) = only(
            world.ask(ClientId(client), Request::Read(Query::scan(RangeRead::prefix("a"), false))),
        ) else {
            panic!()
        };
        (ClientId(client), page.scan.expect("it has more pages"))
    };
    let scans: Vec<_> = (10..40).map(open).collect();
    world.done(USER, OwnedOp::delete_prefix(b"a").borrow().unwrap());
    assert_eq!(
        scans
            .into_iter()
            .filter(|&(client, scan)| only(
                world.ask(client, Request::Read(Query::ScanNext { scan }))
            ) != Reply::ScanLost)
            .count(),
        8
    );
}

#[test]
fn requests_with_overlong_keys_or_too_much_work_are_rejected() {
    let mut world = World::of_two_users();
    let long = vec![b'a'; LONG_VALUE_LEN];
    for request in [
        Request::Read(Query::scan(
            RangeRead { to: Some(long.clone()), ..RangeRead::prefix("a") },
            false,
        )),
        watch(&long, b"b", Index(0), 0),
        Request::Read(Query::Locks { from: long.clone(), after: Index(0) }),
        Request::Read(Query::WaitLock {
            name: long.clone(),
            token: Index(1),
            wait_ms: 0,
            unused: false,
        }),
    ] {
        assert_eq!(
            only(world.ask(USER, request)),
            Reply::Rejected { reason: RejectedReason::KeyTooLong }
        );
    }
    let mut transaction = TxnBuilder::default();
    for key in (1..=17).map(|len| &long[..len]) {
        world.done(USER, Op::put(key, &long));
        transaction.write(key, Write::Incr { amount: 1 });
    }
    assert_eq!(
        world.answer(USER, transaction.build().borrow().unwrap()),
        Reply::Rejected { reason: RejectedReason::TooLarge }
    );
}

#[test]
fn the_admin_of_a_prefix_cannot_fill_the_table_of_users() {
    let mut world = World::of_two_users();
    let long = vec![b'a'; KEY_LEN_MAX];
    world.done(ADMIN, Op::User(UserOp::Grant { name: "user", role: Role::Admin, prefix: b"a" }));
    let mut grant = |client, len| {
        world
            .done(
                client,
                Op::User(UserOp::Grant { name: "other", role: Role::Read, prefix: &long[..len] }),
            )
            .outcome
    };
    assert!(
        (1_000..1_050)
            .any(|len| grant(USER, len) == WriteOutcome::UserUnchanged(UserError::TooMany))
    );
    assert_eq!(grant(ADMIN, KEY_LEN_MAX), WriteOutcome::Done);
}

#[test]
fn writes_get_busy_while_the_users_unwritten_audit_records_exceed_its_quota() {
    let mut world = World::of_two_users();
    let key = vec![b'a'; KEY_LEN_MAX];
    world.node.keep_audit();
    let done = (0..200)
        .take_while(|_| {
            world.answer(USER, Op::delete(&key)) != Reply::Busy { reason: BusyReason::Audit }
        })
        .count();
    assert!(done < 200 && world.audited.len() == done, "{done}");
    world.done(OTHER, Op::delete(&key));
    world.audited.clear();
    world.done(USER, Op::delete(&key));
}

#[test]
fn a_retry_cannot_forge_an_audit_record_and_many_denials_are_summarised() {
    let mut world = World::of_two_users();
    world.node.keep_audit();
    for key in [&b"a real"[..], b"a forged"] {
        world.write_in(SessionId(0), USER, &Op::put(key, b""));
    }
    let keys: Vec<_> =
        world.audited.drain(..).filter_map(|mut record| record.operations.remove(0).key).collect();
    assert_eq!(keys, [b"a real"]);
    for id in 0..1_000 {
        world.node.request(USER, id, Request::PinLevel { level: None }, world.now_us);
    }
    world.now_us += 1_000_000;
    world.ask(ADMIN, Request::Status);
    let (summary, single) = world.audited.split_last().unwrap();
    assert_eq!(
        (single.len(), summary.operations[0].what.as_deref(), summary.outcome),
        (50, Some("950"), "denied")
    );
}

#[test]
fn old_access_tokens_stay_valid_until_they_are_revoked() {
    let mut world = World::new();
    let add = |number: usize| {
        Op::User(UserOp::AddToken {
            name: "admin",
            token: TokenHash([u8::try_from(number).unwrap(); 32]),
        })
    };
    let revoke = Op::User(UserOp::RevokeTokens { name: "admin" });
    world.done(ADMIN, add(0));
    assert!(
        matches!(world.answer(ADMIN, revoke), Reply::Refused { denied: false, .. }),
        "it may have lost the new one"
    );
    world
        .node
        .identify(OTHER, Credentials { token: Some(TokenHash([0; 32])), ..Credentials::default() })
        .unwrap();
    world.done(OTHER, revoke);
    assert!(is_denied(&world.answer(ADMIN, add(1))));
    let refused = (1..20).find(|number| {
        world.done(OTHER, add(*number)).outcome
            == WriteOutcome::UserUnchanged(UserError::TooManyTokens)
    });
    assert_eq!(refused, Some(TOKENS_MAX));
}

#[test]
fn current_roles_govern_reads_of_the_past_and_both_branches_of_a_transaction() {
    let mut world = World::of_two_users();
    let at = world.done(OTHER, Op::put(b"b", b"old")).position;
    world.done(ADMIN, Op::User(UserOp::Revoke { name: "other", role: Role::Write, prefix: b"b" }));
    for (key, is_allowed) in [(b"a", true), (b"b", false)] {
        let read = RangeRead::key(key).at(at);
        let from = &read.from[..];
        let to = read.to.as_deref();
        let events =
            EventsRead { from: from.to_vec(), to: read.to.clone(), ..EventsRead::default() };
        for request in
            [Request::Read(Query::range(read.clone(), true)), Request::Read(Query::Events(events))]
        {
            assert_ne!(is_denied(&only(world.ask(OTHER, request))), is_allowed);
        }
        let compares = vec![Compare::Range {
            from,
            to,
            relation: Relation::Less,
            operand: Operand::Value(b"p"),
        }];
        for step in [
            Step::Read(read.clone()),
            Step::Write { key, write: Write::Delete },
            Step::Write { key, write: Write::Update { value: None, lease: None } },
            Step::DeleteRange { from: b"a", to },
            Step::Nested(Txn { compares, ..Txn::default() }),
        ] {
            let txn = OwnedOp::from(&Txn { otherwise: vec![step], ..Txn::default() });
            assert_ne!(is_denied(&world.answer(OTHER, txn.borrow().unwrap())), is_allowed);
        }
    }
    for op in [
        HistoryOp::Compact { position: at.0, keep_changes: false },
        HistoryOp::SetBudget { bytes: 4 << 20 },
    ] {
        assert!(is_denied(&world.answer(OTHER, Op::History(op))));
    }
}

#[test]
fn only_an_admin_may_import_a_lease_and_only_the_writers_of_its_keys_may_use_it() {
    let mut world = World::of_two_users();
    let lease = LeaseId(std::num::NonZeroU64::MAX);
    let import = Op::Lease(LeaseOp::Import { lease, ttl_ms: 60_000 });
    assert_eq!(import.decoded().level(), wire::LEVEL_0_4);
    assert!(is_denied(&world.answer(USER, import)));
    world.done(ADMIN, import);
    world.done(ADMIN, Op::put_leased(b"b", b"", lease.into()));
    for op in [LeaseOp::Keep { lease }, LeaseOp::Revoke { lease }].map(Op::Lease) {
        assert!(is_denied(&world.answer(USER, op)));
        assert_eq!(world.done(OTHER, op).outcome, WriteOutcome::Done);
    }
}

#[test]
fn only_the_role_backup_and_admins_may_make_the_nodes_keep_their_log() {
    let mut world = World::of_two_users();
    let id = wire::ArchiveId(1);
    let report = wire::ArchiveOp::Report {
        id,
        position: raft::Index(1),
        age_ms: None,
        lacks_base: true,
        target: b"",
    };
    let [report, forget] = [report, wire::ArchiveOp::Forget { id }].map(Op::Archive);
    let grant = |name, role, prefix| Op::User(UserOp::Grant { name, role, prefix });
    world.done(ADMIN, grant("other", Role::Write, b""));
    world.done(ADMIN, grant("other", Role::Admin, b"b"));
    assert!(is_denied(&world.answer(OTHER, report)));
    assert!(matches!(
        world.answer(OTHER, grant("other", Role::Backup, b"b")),
        Reply::Rejected { .. }
    ));
    assert!(is_denied(&world.answer(OTHER, grant("other", Role::Backup, b""))));
    assert_eq!(grant("user", Role::Backup, b"").decoded().level(), wire::LEVEL_0_5);
    world.done(ADMIN, grant("user", Role::Backup, b""));
    world.done(USER, report);
    assert!(is_denied(&world.answer(USER, forget)));
    assert_eq!(world.node.status().setup.archives.len(), 1);
    world.done(ADMIN, forget);
    assert_eq!(world.node.status().setup.archives, []);
}

#[test]
fn the_role_backup_allows_backups_and_the_log_but_no_change_of_keys_or_users() {
    let mut world = World::new();
    world.done(ADMIN, Op::User(UserOp::Grant { name: "user", role: Role::Backup, prefix: b"" }));
    let mut is_allowed = |query| {
        let replies = world.ask(USER, wire::Request::Read(query));
        !is_denied(&replies[0].2)
    };
    let allowed = [Query::Backup { part: 0 }, Query::Base, Query::Log { after: None }];
    assert!(allowed.into_iter().all(&mut is_allowed));
    assert!(!is_allowed(Query::Users));
    for op in [
        Op::put(b"a", b""),
        Op::delete(b"a"),
        Op::Lease(LeaseOp::Grant { ttl_ms: 60_000 }),
        Op::User(UserOp::Add { name: "new" }),
        Op::User(UserOp::Grant { name: "user", role: Role::Read, prefix: b"a" }),
        Op::History(wire::HistoryOp::Compact { position: 1, keep_changes: false }),
    ] {
        assert!(is_denied(&world.answer(USER, op)), "{op:?}");
    }
}

#[test]
fn the_role_backup_does_not_widen_a_users_other_roles() {
    let mut world = World::of_two_users();
    world.done(ADMIN, Op::User(UserOp::Grant { name: "user", role: Role::Backup, prefix: b"" }));
    let lease = LeaseId(std::num::NonZeroU64::MAX);
    world.done(ADMIN, Op::Lease(LeaseOp::Import { lease, ttl_ms: 60_000 }));
    world.done(ADMIN, Op::Lock(LockOp::Claim { name: b"b", shared: false, lease: lease.into() }));
    assert!(is_denied(&world.answer(USER, Op::Lease(LeaseOp::Keep { lease }))));
    let query = Query::Locks { from: Vec::new(), after: raft::Index(0) };
    let replies = world.ask(USER, wire::Request::Read(query));
    assert!(
        matches!(&replies[0].2, Reply::Locks { claims, .. } if claims.is_empty()),
        "{replies:?}"
    );
}

#[test]
fn only_an_admin_of_all_keys_may_choose_the_revisions_of_a_key() {
    let mut world = World::of_two_users();
    let created = raft::Index(1);
    let key = wire::ImportOp::Key {
        key: b"b",
        value: b"",
        lease: None,
        created,
        modified: created,
        writes: 1,
    };
    assert_eq!(Op::Import(key).decoded().level(), wire::LEVEL_0_5);
    assert!(is_denied(&world.answer(OTHER, Op::Import(key))));
    assert!(matches!(world.done(ADMIN, Op::Import(key)).outcome, WriteOutcome::Stored { .. }));
}

#[test]
fn an_imported_lease_with_another_users_key_can_be_renewed_but_not_revoked_even_in_a_race() {
    let mut world = World::of_two_users();
    let lease = LeaseId(std::num::NonZeroU64::MAX);
    world.done(ADMIN, Op::Lease(LeaseOp::Import { lease, ttl_ms: 60_000 }));
    let birth_index = world.position();
    let write_id = WriteId { session: SessionId(0), birth_index, seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &Op::put_leased(b"b", b"", lease.into()), &mut command);
    world.node.request(OTHER, 1, Request::Write { command: &command }, 0);
    let revoke = Op::Lease(LeaseOp::Revoke { lease });
    assert_eq!(world.write(USER, &revoke).len(), 2);

    world.done(ADMIN, Op::put_leased(b"secret", b"", lease.into()));
    assert_eq!(world.done(OTHER, Op::Lease(LeaseOp::Keep { lease })).outcome, WriteOutcome::Done);
    assert!(is_denied(&world.answer(OTHER, revoke)));
    let mut read = |from| only(world.ask(OTHER, Request::Read(Query::LeaseKeys { lease, from })));
    assert!(!is_denied(&read(None)) && is_denied(&read(Some(Vec::new()))));
}

#[test]
fn a_lease_with_a_chosen_id_belongs_to_its_user_even_before_its_grant_is_applied() {
    let mut world = World::of_two_users();
    let lease = LeaseId(std::num::NonZeroU64::MAX);
    let grant = Op::Lease(LeaseOp::GrantAs { lease, ttl_ms: 60_000 });
    let revoke = Op::Lease(LeaseOp::Revoke { lease });
    let write_id = WriteId {
        session: SessionId(0),
        birth_index: world.position(),
        seq: 1,
        first_unanswered: 1,
    };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &grant, &mut command);
    world.node.request(OTHER, 1, Request::Write { command: &command }, 0);
    assert_eq!(world.write(USER, &revoke).len(), 2);
    assert_eq!(world.done(USER, grant).outcome, WriteOutcome::LeaseExists);
    assert!(
        is_denied(&world.answer(USER, revoke))
            && is_denied(&only(
                world.ask(USER, Request::Read(Query::LeaseKeys { lease, from: None }))
            ))
    );
    assert_eq!(world.done(OTHER, revoke).outcome, WriteOutcome::Done);
}

#[test]
fn a_range_delete_waits_only_if_a_client_caches_keys_within_the_range() {
    let mut world = World::of_two_users();
    world.done(OTHER, Op::Lock(LockOp::Cache { prefix: b"am", shared: true, ttl_ms: 60_000 }));
    for (to, replies) in [(b"am", 1), (b"an", 0)] {
        let txn = OwnedOp::from(&Txn {
            then: vec![Step::DeleteRange { from: b"a", to: Some(to) }],
            ..Txn::default()
        });
        assert_eq!(world.write(USER, &txn.borrow().unwrap()).len(), replies);
    }
}

#[test]
fn a_delayed_duplicate_removal_does_not_remove_a_new_member_of_the_same_name() {
    let mut world = World::new();
    let mut ask = |change: &wire::MemberChange, known| {
        let change = change.clone();
        let mut replies =
            world.ask(ADMIN, Request::ChangeMembers { tried_after: None, change, known });
        // The leader first waits for a few heartbeats.
        replies.extend((0..30).flat_map(|_| world.ask(ADMIN, Request::Members)));
        replies.into_iter().find_map(|(.., reply)| match reply {
            Reply::Changed { position } => Some(position),
            Reply::Members { .. } | Reply::PositionGone { .. } => None,
            other => panic!("{other:?}"),
        })
    };
    let add = wire::MemberChange::Add { name: "n2".into(), peer_addr: "h:2".into(), learner: true };
    let remove = wire::MemberChange::Remove { name: "n2".into(), force: false };
    let added = ask(&add, Index(u64::MAX)).expect("done");
    let removed = ask(&remove, added).expect("done");
    let added_again = ask(&add, removed).expect("done");
    assert_eq!(ask(&remove, added), None);
    assert!(ask(&remove, added_again).is_some());
}

#[test]
fn a_denial_names_the_missing_role_and_the_command_that_grants_it() {
    let mut world = World::of_two_users();
    let stranger = ClientId(9);
    world.connect(stranger, "stranger");
    let add_user = Op::User(UserOp::Add { name: "new" });
    for (client, op, expected) in [
        (
            USER,
            Op::delete(b"b"),
            "user may not write b. An admin can allow it: kvcli user grant user write PREFIX",
        ),
        (
            USER,
            add_user,
            "user may not administer all keys. An admin can allow it: kvcli user grant user admin \
             --all",
        ),
        (
            stranger,
            Op::delete(b"b"),
            "only users may write b, and this client is not a user: it needs the token of a user, \
             or its certificate",
        ),
    ] {
        let denial = Reply::Refused { message: expected.to_owned(), denied: true };
        assert_eq!(world.answer(client, op), denial);
    }
}

#[test]
fn a_reader_may_run_a_transaction_of_checks_but_not_an_empty_one() {
    let mut world = World::new();
    world.done(ADMIN, Op::User(UserOp::Grant { name: "user", role: Role::Read, prefix: b"a" }));
    let mut transaction = TxnBuilder::default();
    assert!(is_denied(&world.answer(USER, transaction.build().borrow().unwrap())));
    transaction.check(b"a", Condition::Value(b"a"));
    world.done(USER, transaction.build().borrow().unwrap());
}

#[test]
fn a_transaction_may_check_that_another_user_holds_a_lock() {
    let mut world = World::of_two_users();
    let claim = Op::Lock(LockOp::Claim { name: b"a", shared: false, lease: MINUTE });
    let token = world.done(OTHER, claim).position;
    let mut transaction = TxnBuilder::default();
    transaction.check(b"a", Condition::Locked(token));
    transaction.write(b"ab", Write::Delete);
    let outcome = world.done(USER, transaction.build().borrow().unwrap()).outcome;
    assert!(matches!(outcome, WriteOutcome::Decided { .. }), "{outcome:?}");
}
