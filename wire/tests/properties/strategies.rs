//! Generators of well-formed messages for property tests.
//!
//! They are written by hand, because `proptest-derive` does not support types with lifetimes, and
//! because indexes, texts and lists have limits that it would need to be told field by field.
//!
//! The large strategies are boxed, so that they fit on the stack of an unoptimised test.

use std::num::NonZeroU64;

use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use proptest::sample::select;
use raft::{
    AppendOutcome, ClusterId, DiskId, EntryHeader, EntryId, EntryKind, Incarnation, Index, Message,
    NodeId, ReadTag, Start, Term,
};
use wire::limits::{
    ADDRESS_LEN_MAX, MEMBERS_MAX, MESSAGE_LEN_MAX, NAME_LEN_MAX, TOKEN_LEN_MAX, VERSION_LEN_MAX,
};
use wire::{
    AccessToken, Announce, At, BusyReason, ChangeKind, ClaimState, ClusterLevel, Command,
    Condition, EventsPage, EventsRead, Grant, Hello, HistoryBudget, HistoryOp, KeyEvent, KeyLease,
    KeyRecord, LeaseId, LeaseKeys, LeaseOp, LeaseStatus, LockClaim, LockOp, Member, MemberAddress,
    MemberChange, MemberRole, MemberStatus, NewLease, NodeStatus, Op, PeerFrame, PeerHello,
    Purpose, Query, RangePage, RangeRead, Refused, RefusedReason, RejectedReason, Reply, Request,
    Role, RoleName, SessionId, TokenHash, TxnBuilder, User, UserError, UserOp, Welcome, Write,
    WriteError, WriteId, WriteOutcome, Written,
};

const LIMIT: u64 = raft::TERM_AND_INDEX_LIMIT;

fn term() -> impl Strategy<Value = Term> {
    (0..LIMIT).prop_map(Term)
}

pub(crate) fn index() -> impl Strategy<Value = Index> {
    (0..LIMIT).prop_map(Index)
}

pub(crate) fn entry_id() -> impl Strategy<Value = EntryId> {
    (index(), term()).prop_map(|(index, term)| EntryId { index, term })
}

fn node() -> impl Strategy<Value = NodeId> {
    (1..LIMIT).prop_map(NodeId)
}

fn cluster_id() -> impl Strategy<Value = ClusterId> {
    any::<u128>().prop_map(ClusterId)
}

fn disk_id() -> impl Strategy<Value = DiskId> {
    any::<u128>().prop_map(DiskId)
}

fn bytes() -> impl Strategy<Value = Vec<u8>> {
    vec(any::<u8>(), 0..40)
}

/// Generates short byte strings for messages that borrow them. They are leaked, because a generated
/// value cannot borrow from its generator.
fn slice() -> impl Strategy<Value = &'static [u8]> {
    bytes().prop_map(|bytes| &*bytes.leak())
}

/// Generates names for messages that borrow them, leaked like those of [`slice`].
fn name() -> impl Strategy<Value = &'static str> {
    text(NAME_LEN_MAX).prop_map(|name| &*name.leak())
}

fn token_hash() -> impl Strategy<Value = TokenHash> {
    any::<[u8; 32]>().prop_map(TokenHash)
}

/// Generates text that is mostly short, and sometimes as long as allowed.
fn text(len_max: usize) -> impl Strategy<Value = String> {
    prop_oneof![8 => "\\PC{0,12}", 1 => Just("x".repeat(len_max))]
}

/// Generates lists that are mostly short, and sometimes as long as allowed.
fn list<T: std::fmt::Debug + Clone + 'static>(
    item: impl Strategy<Value = T> + 'static,
) -> impl Strategy<Value = Vec<T>> {
    let item = item.boxed();
    prop_oneof![8 => vec(item.clone(), 0..4), 1 => vec(item, MEMBERS_MAX)]
}

fn peer_hello() -> impl Strategy<Value = PeerHello> {
    let texts = (
        text(NAME_LEN_MAX),
        text(ADDRESS_LEN_MAX),
        text(ADDRESS_LEN_MAX),
        text(ADDRESS_LEN_MAX),
        text(VERSION_LEN_MAX),
    );
    (
        node(),
        option::of(node()),
        disk_id(),
        any::<u64>(),
        texts,
        (any::<u16>(), list(start()), term(), entry_id()),
    )
        .prop_map(
            |(
                node,
                to,
                disk_id,
                incarnation,
                (name, client_addr, peer_addr, http_addr, version),
                (level, starts, term, last_entry),
            )| {
                PeerHello {
                    origin: to.map(|to| to.0),
                    details: wire::hello::PeerDetails {
                        avoids_leading: to.is_some(),
                        wall_ms: incarnation,
                    },
                    node,
                    name,
                    to,
                    disk_id,
                    incarnation: Incarnation(incarnation),
                    client_addr,
                    peer_addr,
                    version,
                    level,
                    starts,
                    term,
                    last_entry,
                    http_addr,
                    max_data_bytes: last_entry.index.0,
                    members: Vec::new(),
                }
            },
        )
}

fn start() -> impl Strategy<Value = Start> {
    any::<(u32, u64)>()
        .prop_map(|(number, incarnation)| Start { number, incarnation: Incarnation(incarnation) })
}

fn level() -> impl Strategy<Value = ClusterLevel> {
    (any::<u16>(), text(VERSION_LEN_MAX), option::of(any::<u16>()))
        .prop_map(|(level, version, pinned)| ClusterLevel { level, version, pinned })
}

pub(crate) fn hello() -> impl Strategy<Value = Hello> {
    let purpose = select(vec![Purpose::Control, Purpose::Entries, Purpose::Snapshot]);
    prop_oneof![
        (option::of(cluster_id()), option::of(text(TOKEN_LEN_MAX))).prop_map(
            |(cluster_id, token)| Hello::Client { cluster_id, token: token.map(AccessToken) }
        ),
        text(NAME_LEN_MAX).prop_map(|name| Hello::Join { name }),
        (cluster_id(), purpose, peer_hello()).prop_map(|(cluster_id, purpose, peer)| Hello::Peer {
            cluster_id,
            purpose,
            peer
        }),
    ]
}

/// Generates answers to a node's `Hello`.
pub(crate) fn peer_welcome() -> impl Strategy<Value = Result<PeerHello, Refused>> {
    prop_oneof![peer_hello().prop_map(Ok), refused().prop_map(Err)]
}

fn member_addresses() -> impl Strategy<Value = Vec<MemberAddress>> {
    let member = (node(), text(NAME_LEN_MAX), text(ADDRESS_LEN_MAX));
    list(member.prop_map(|(id, name, client_addr)| MemberAddress { id, name, client_addr }))
}

/// Generates answers to a client's `Hello`.
pub(crate) fn welcome() -> impl Strategy<Value = Result<Welcome, Refused>> {
    let welcome = (
        cluster_id(),
        node(),
        index(),
        option::of(node()),
        member_addresses(),
        text(VERSION_LEN_MAX),
    )
        .prop_map(|(cluster_id, node, applied_index, leader, members, version)| Welcome {
            cluster_id,
            node,
            applied_index,
            leader,
            members,
            version,
            origin: wire::Origin::Known(node.0),
            has_foreign_peers: false,
            extra_timeout_us: 0,
        });
    prop_oneof![welcome.prop_map(Ok), refused().prop_map(Err)]
}

fn refused() -> impl Strategy<Value = Refused> {
    use RefusedReason::*;
    let reason = select(vec![
        WrongCluster,
        WrongVersion,
        WrongDisk,
        WrongNode,
        NotAMember,
        NotHello,
        TooManyConnections,
        BadMessage,
        Loading,
        Invited,
        OldCopy,
        NoUser,
        Fresh,
    ]);
    (reason, text(MESSAGE_LEN_MAX)).prop_map(|(reason, message)| Refused { reason, message })
}

pub(crate) fn request() -> impl Strategy<Value = Request<'static>> {
    let other = prop_oneof![
        8 => query().prop_map(Request::Read),
        1 => select(vec![Request::Status, Request::Members]),
        1 => (option::of(index()), member_change(), index())
            .prop_map(|(tried_after, change, known)| {
                Request::ChangeMembers { tried_after, change, known }
            }),
        1 => option::of(text(NAME_LEN_MAX)).prop_map(|to| Request::TransferLeader { to }),
        1 => any::<Option<u16>>().prop_map(|level| Request::PinLevel { level }),
    ];
    prop_oneof![payload().prop_map(|payload| Request::Write { command: payload.leak() }), other]
        .boxed()
}

fn query() -> impl Strategy<Value = Query> {
    let range = (bytes(), option::of(bytes()), any::<([Option<u64>; 2], [bool; 5])>()).prop_map(
        |(from, to, ([at, limit], [stale, view, keys_only, descending, count]))| {
            let at = at.map_or(At::Now, At::Position);
            let read = RangeRead { from, to, at, limit, keys_only, descending, count };
            Query::Range { stale, view, read }
        },
    );
    prop_oneof![
        (vec(bytes(), 0..4), any::<bool>()).prop_map(|(keys, stale)| Query::get_many(keys, stale)),
        range,
        any::<u64>().prop_map(|scan| Query::ScanNext { scan }),
        events_read().prop_map(Query::Events),
        (text(NAME_LEN_MAX), events_read()).prop_map(|(user, read)| Query::EventsBy { user, read }),
        (any::<u64>(), bytes(), index(), lease_id()).prop_flat_map(
            |(number, key, index, lease)| {
                select(vec![
                    Query::Leases { after: number },
                    Query::WaitLock { name: key.clone(), token: index, wait_ms: 500, unused: true },
                    Query::Locks { from: key.clone(), after: index },
                    Query::Users,
                    Query::WhoAmI,
                    Query::Backup { part: number },
                    Query::LeaseKeys { lease, from: Some(key) },
                    Query::WhoIs { token: TokenHash([7; 32]) },
                    Query::Base,
                    Query::Log { after: Some(index) },
                ])
            }
        ),
    ]
}

fn written() -> impl Strategy<Value = Written> {
    use WriteOutcome::*;
    let outcome = (any::<u64>(), index()).prop_flat_map(|(version, revision)| {
        select(vec![
            Done,
            Stored { version },
            Swapped { version },
            NotSwapped { version },
            Incremented { sum: -1, version },
            Deleted,
            NotFound,
            Decided { branches: 5, deleted: 3, has_reads: true, revision },
            CheckFailed { check: 2, revision },
            Failed { step: Some(1), error: WriteError::Overflow },
            WriteError::PositionGone { oldest: revision }.into(),
            Waiting,
            ClaimNotFound,
            UserUnchanged(UserError::LastAdmin),
            LeaseExists,
            SlotsDiffer { slots: 3 },
        ])
    });
    (outcome, index()).prop_map(|(outcome, position)| Written { outcome, position })
}

fn lease_id() -> impl Strategy<Value = LeaseId> {
    any::<NonZeroU64>().prop_map(LeaseId)
}

fn lease_status() -> impl Strategy<Value = LeaseStatus> {
    (lease_id(), any::<[u64; 3]>()).prop_map(|(lease, [ttl_ms, remaining_ms, key_count])| {
        LeaseStatus { lease, ttl_ms, remaining_ms, key_count }
    })
}

fn key_lease() -> impl Strategy<Value = KeyLease> {
    (lease_id(), any::<u64>()).prop_map(|(lease, remaining_ms)| KeyLease { lease, remaining_ms })
}

fn claim_details() -> impl Strategy<Value = wire::ClaimDetails> {
    let details = (any::<Option<u32>>(), bytes());
    option::of(details.prop_map(|(slots, value)| wire::ClaimDetails { slots, value }))
        .prop_map(Option::unwrap_or_default)
}

fn lock_claim() -> impl Strategy<Value = LockClaim> {
    (bytes(), index(), any::<[bool; 3]>(), key_lease(), claim_details()).prop_map(
        |(name, token, [shared, held, cache], lease, details)| LockClaim {
            slots: details.slots,
            value: details.value,
            name,
            token,
            shared,
            held,
            cache,
            lease,
        },
    )
}

fn role() -> impl Strategy<Value = Role> {
    select(Role::ALL.to_vec())
}

fn user() -> impl Strategy<Value = User> {
    let grant = (role(), bytes()).prop_map(|(role, prefix)| Grant { role, prefix });
    let tokens = vec(token_hash(), 0..3);
    (text(NAME_LEN_MAX), tokens, vec(grant, 0..4)).prop_map(|(name, tokens, grants)| User {
        name,
        tokens,
        grants,
    })
}

fn holders() -> impl Strategy<Value = Vec<wire::Holder>> {
    vec(
        (text(NAME_LEN_MAX), text(NAME_LEN_MAX), any::<u64>())
            .prop_map(|(user, host, since_ms)| wire::Holder { user, host, since_ms }),
        0..3,
    )
}

prop_compose! {
    fn record()(
        key in bytes(), value in bytes(), [version, writes] in any::<[u64; 2]>(),
        modified in index(), created in index(), lease in option::of(lease_id()),
        remaining_ms in any::<Option<u64>>(),
    ) -> KeyRecord {
        KeyRecord { key, value, version, modified, created, writes, lease, remaining_ms }
    }
}

prop_compose! {
    fn events_read()(
        from in bytes(), to in option::of(bytes()), since in option::of(index()),
        [keys_only, previous_values, brief] in any::<[bool; 3]>(),
        cursor in any::<Option<u64>>(), [wait_ms, bytes_max] in any::<[Option<u32>; 2]>(),
    ) -> EventsRead {
        EventsRead {
            from, to, since, cursor, keys_only, previous_values, brief, wait_ms, bytes_max
        }
    }
}

fn events_page() -> impl Strategy<Value = EventsPage> {
    use ChangeKind::*;
    let records = (option::of(record()), option::of(record()));
    let kind = select(vec![Put, Append, Delete, Expire]);
    let event = (index(), kind, any::<(u64, u32)>(), records, option::of(text(NAME_LEN_MAX)))
        .prop_map(|(position, kind, (age_ms, kept_len), (previous, record), user)| KeyEvent {
            user: user.filter(|name| !name.is_empty()),
            position,
            wall_ms: !age_ms,
            age_ms,
            kind,
            kept_len,
            previous,
            record,
        });
    ([index(), index(), index()], any::<Option<u64>>(), vec(event, 0..4)).prop_map(
        |([position, revision, oldest], cursor, events)| EventsPage {
            position,
            cursor,
            revision,
            oldest,
            events,
        },
    )
}

pub(crate) fn reply() -> impl Strategy<Value = Reply> {
    let records = (index(), any::<Option<u64>>(), vec(record(), 0..4))
        .prop_map(|(position, age_ms, records)| Reply::Records { position, age_ms, records });
    let numbers = any::<(u64, [Option<u64>; 2])>();
    let page = (index(), index(), numbers, option::of(bytes()), vec(record(), 0..4))
        .prop_map(|(position, revision, (count, [age_ms, scan]), rest, records)| RangePage {
            position,
            revision,
            age_ms,
            count,
            rest,
            scan,
            records,
        })
        .boxed();
    let busy = select(vec![
        BusyReason::Uncommitted,
        BusyReason::Waiting,
        BusyReason::Full,
        BusyReason::NoSpace,
        BusyReason::Log,
        BusyReason::Changing,
        BusyReason::Unwanted,
        BusyReason::Audit,
        BusyReason::Unconfirmed,
        BusyReason::Applying,
        BusyReason::RaisingLevel,
        BusyReason::HandingOver,
        BusyReason::CatchingUp,
        BusyReason::KeysFull,
    ]);
    use RejectedReason::*;
    let rejected = select(vec![
        KeyEmpty,
        KeyTooLong,
        ValueTooLong,
        Version,
        Sequence,
        Level,
        TooLarge,
        KeyWrittenTwice,
        Ttl,
        NoSuchPosition,
        TtlsDiffer,
        LeaseId,
        Budget,
        UnreliableTime,
        KeyReused,
        AlreadyRan,
        Slots,
        LockValueTooLong,
    ]);
    prop_oneof![
        written().prop_map(Reply::Written),
        status().prop_map(|status| Reply::Status(Box::new(status))),
        (option::of(node()), member_addresses())
            .prop_map(|(leader, members)| Reply::Members { leader, members }),
        (option::of(node()), text(ADDRESS_LEN_MAX))
            .prop_map(|(leader, client_addr)| Reply::NotLeader { leader, client_addr }),
        busy.prop_map(|reason| Reply::Busy { reason }),
        list(text(NAME_LEN_MAX)).prop_map(|missing| Reply::Forming { missing }),
        Just(Reply::Replaced),
        Just(Reply::LeadershipLost),
        Just(Reply::SessionExpired),
        records,
        page.clone().prop_map(Reply::Range),
        (written(), option::of(vec(page, 0..3)))
            .prop_map(|(written, reads)| Reply::Transacted { written, reads }),
        (index(), option::of(lease_status()), option::of(bytes()), vec(bytes(), 0..4)).prop_map(
            |(revision, status, rest, keys)| Reply::LeaseKeys(LeaseKeys {
                revision,
                status,
                rest,
                keys
            })
        ),
        events_page().prop_map(Reply::Events),
        index().prop_map(|oldest| Reply::PositionGone { everywhere: false, oldest }),
        (option::of(user()), any::<bool>())
            .prop_map(|(user, enforced)| Reply::Caller { user, enforced }),
        Just(Reply::ScanLost),
        rejected.prop_map(|reason| Reply::Rejected { reason }),
        index().prop_map(|position| Reply::Changed { position }),
        (index(), any::<bool>(), vec(lease_status(), 0..4), holders(), any::<u64>()).prop_map(
            |(position, last, leases, holders, time_ms)| Reply::Leases {
                position,
                last,
                leases,
                holders,
                time_ms
            }
        ),
        (
            index(),
            select(vec![
                ClaimState::Held,
                ClaimState::Waiting,
                ClaimState::Ended,
                ClaimState::Unwanted
            ]),
            claim_details()
        )
            .prop_map(|(position, state, details)| Reply::Claim {
                position,
                state,
                details
            }),
        (index(), any::<bool>(), vec(lock_claim(), 0..4), holders(), any::<u64>()).prop_map(
            |(position, last, claims, holders, time_ms)| Reply::Locks {
                position,
                last,
                claims,
                holders,
                time_ms
            }
        ),
        node().prop_map(|leader| Reply::Transferred { leader }),
        (text(MESSAGE_LEN_MAX), any::<bool>())
            .prop_map(|(message, denied)| Reply::Refused { message, denied }),
        (index(), any::<(u64, u64, bool, Vec<u8>)>()).prop_map(
            |(position, (time_ms, total_len, last, records))| Reply::Backup(wire::BackupPart {
                position,
                time_ms,
                total_len,
                last,
                records
            })
        ),
        (index(), any::<(u64, Option<u64>, Vec<u8>)>()).prop_map(
            |(position, (digest, wall_ms, entries))| {
                Reply::Log(wire::LogPage { position, digest, wall_ms, entries })
            }
        ),
        (index(), vec(user(), 0..4)).prop_map(|(position, users)| Reply::Users { position, users }),
        text(MESSAGE_LEN_MAX).prop_map(|message| Reply::Unavailable { message }),
    ]
    .boxed()
}

pub(crate) fn status() -> impl Strategy<Value = NodeStatus> {
    use RoleName::*;
    let role = select(vec![Follower, PreCandidate, Candidate, Leader, Learner]);
    let texts =
        (text(NAME_LEN_MAX), text(ADDRESS_LEN_MAX), text(ADDRESS_LEN_MAX), text(VERSION_LEN_MAX));
    let member = (
        node(),
        text(NAME_LEN_MAX),
        text(ADDRESS_LEN_MAX),
        text(ADDRESS_LEN_MAX),
        member_role(),
        any::<bool>(),
    )
        .prop_map(|(id, name, client_addr, peer_addr, role, announced)| MemberStatus {
            id,
            name,
            role,
            client_addr,
            peer_addr,
            announced,
        });
    let numbers = (any::<[u64; 11]>(), vec(index(), 6));
    (
        cluster_id(),
        (node(), option::of(node()), term()),
        texts,
        role,
        any::<[bool; 3]>(),
        numbers,
        list(member),
        level(),
    )
        .prop_map(
            |(
                cluster_id,
                (id, leader, term),
                (name, client_addr, peer_addr, version),
                role,
                [voter, formed, disk_full],
                (n, i),
                members,
                level,
            )| {
                NodeStatus {
                    cluster_id,
                    id,
                    name,
                    client_addr,
                    peer_addr,
                    role,
                    voter,
                    leader,
                    term,
                    first_log_index: i[0],
                    last_log_index: i[1],
                    commit_index: i[2],
                    applied_index: i[3],
                    snapshot_index: i[4],
                    log_bytes: n[0],
                    snapshot_bytes: n[1],
                    keys: n[2],
                    data_bytes: n[3],
                    sessions: n[4],
                    state_digest: n[5],
                    digest_index: i[5],
                    peer_messages_received: n[6],
                    peer_bytes: n[7],
                    fsync_us_p99: n[8],
                    uptime_ms: n[9],
                    version,
                    formed,
                    members,
                    disk_full,
                    max_data_bytes: (!formed).then_some(n[10]),
                    level,
                    level_max: 1,
                    refused: String::new(),
                    setup: wire::client::status::NodeSetup {
                        origin: Some(7),
                        foreign_peers: vec!["n1=h:1".into()],
                        history: Default::default(),
                        disk_free_bytes: Some(n[0]),
                        election_us: n[1],
                        heartbeat_us: n[2],
                        certificate_until_s: voter.then_some(n[3]),
                        scrub_age_ms: disk_full.then_some(5),
                        repairs: disk_full.into(),
                        damage: "a file".into(),
                        refilling: disk_full,
                        settings: vec!["insecure".into()],
                        copy_on_write: disk_full,
                        unreached: leader.into_iter().collect(),
                        audit_stalled: true,
                        service: voter.then(|| "n1".into()),
                        start_error: "a file".into(),
                        warnings: String::new(),
                        lacks_admin: voter,
                        details: Default::default(),
                        integrity: wire::client::status::LogIntegrity {
                            contradicted_at: voter.then_some(i[0]),
                            unverified_after: disk_full.then_some(i[1]),
                            cut_wait_ms: formed.then_some(n[2]),
                        },
                        archives: Vec::new(),
                        disk: wire::client::status::DiskStatus {
                            stalled_ms: n[3],
                            is_aio_refused: voter,
                        },
                        awaited_snapshot: voter.then_some(wire::AwaitedSnapshot {
                            received_bytes: n[0],
                            total_bytes: n[1],
                            idle_ms: n[2],
                        }),
                        measured: Default::default(),
                    },
                }
            },
        )
        .boxed()
}

fn new_lease() -> impl Strategy<Value = NewLease> {
    prop_oneof![
        any::<u64>().prop_map(|ttl_ms| NewLease::Ttl { ttl_ms }),
        lease_id().prop_map(NewLease::from),
    ]
}

fn condition() -> impl Strategy<Value = Condition<'static>> {
    (slice(), any::<u64>(), index())
        .prop_flat_map(|(value, version, index)| {
            select(vec![
                Condition::Absent,
                Condition::Present,
                Condition::Value(value),
                Condition::Version(version),
                Condition::UnchangedSince(index),
                Condition::Locked(index),
                Condition::AbsentSince(index),
                Condition::Versions { list: value, excluded: version % 2 == 0 },
            ])
        })
        .boxed()
}

fn write(lease: impl Strategy<Value = NewLease> + 'static) -> BoxedStrategy<Write<'static>> {
    prop_oneof![
        (option::of(lease), slice()).prop_map(|(lease, value)| Write::Put { lease, value }),
        slice().prop_map(|value| Write::Append { value }),
        Just(Write::Delete),
        any::<i64>().prop_map(|amount| Write::Incr { amount }),
        (option::of(slice()), option::of(option::of(lease_id())))
            .prop_map(|(value, lease)| Write::Update { value, lease }),
        // All new leases of a transaction must have the same TTL.
        Just(Write::Expire { ttl_ms: 500 }),
        any::<i64>().prop_map(|amount| Write::IncrWithTtl { amount, ttl_ms: 500 }),
    ]
    .boxed()
}

/// Generates valid transactions: their keys are not empty, none is written twice, and all new
/// leases have the same TTL.
fn transaction() -> impl Strategy<Value = Op<'static>> {
    let checks = vec((slice(), condition()), 0..4);
    let writes = vec((slice(), write(Just(NewLease::Ttl { ttl_ms: 500 }))), 0..4);
    (checks, writes).prop_map(|(checks, writes)| {
        let mut transaction = TxnBuilder::default();
        for (key, condition) in checks {
            transaction.check(&[b"k", key].concat(), condition);
        }
        for (number, (key, write)) in (0..).zip(writes) {
            transaction.write(&[&[number], key].concat(), write);
        }
        Box::leak(Box::new(transaction.build())).borrow().expect("it is valid")
    })
}

fn op() -> impl Strategy<Value = Op<'static>> {
    let key = (slice(), option::of(condition()), write(new_lease()))
        .prop_map(|(key, only_if, write)| Op::Key { key, only_if, write });
    let lease = (lease_id(), any::<u64>()).prop_flat_map(|(lease, ttl_ms)| {
        select(vec![
            LeaseOp::Grant { ttl_ms },
            LeaseOp::Keep { lease },
            LeaseOp::Revoke { lease },
            LeaseOp::GrantAs { lease, ttl_ms },
            LeaseOp::Import { lease, ttl_ms },
        ])
    });
    let lock = (slice(), any::<bool>(), new_lease(), index(), any::<(u64, Option<u32>)>(), slice())
        .prop_flat_map(|(name, shared, lease, token, (ttl_ms, slots), value)| {
            select(vec![
                LockOp::Claim { name, shared, lease },
                LockOp::ClaimWith(wire::NewClaim { name, shared, lease, slots, value }),
                LockOp::Release { name, token },
                LockOp::Cache { prefix: name, shared, ttl_ms },
            ])
        });
    let user =
        (name(), role(), slice(), token_hash()).prop_flat_map(|(name, role, prefix, token)| {
            select(vec![
                UserOp::Add { name },
                UserOp::Remove { name },
                UserOp::Grant { name, role, prefix },
                UserOp::Revoke { name, role, prefix },
                UserOp::SetToken { name, token },
                UserOp::AddToken { name, token },
                UserOp::RevokeTokens { name },
            ])
        });
    let history = any::<(u64, bool)>().prop_flat_map(|(number, keep_changes)| {
        select(vec![
            HistoryOp::Compact { position: number, keep_changes },
            HistoryOp::SetBudget { bytes: number },
            HistoryOp::SetAge { age_ms: number },
        ])
    });
    let import = (
        slice(),
        slice(),
        option::of(lease_id()),
        [index(), index(), index()],
        any::<(u64, bool)>(),
    )
        .prop_flat_map(
            |(key, value, lease, [first, last, position], (writes, has_other_keys))| {
                select(vec![
                    wire::ImportOp::Key {
                        key,
                        value,
                        lease,
                        created: first,
                        modified: last,
                        writes,
                    },
                    wire::ImportOp::Finish(wire::ImportedRevisions {
                        first,
                        last,
                        position,
                        has_other_keys,
                    }),
                ])
            },
        );
    let archive = (any::<(u32, Option<u64>)>(), index(), slice()).prop_flat_map(
        |((id, age_ms), position, target)| {
            let id = wire::ArchiveId(id);
            select(vec![
                wire::ArchiveOp::Report {
                    id,
                    position,
                    age_ms,
                    lacks_base: age_ms.is_none(),
                    target,
                },
                wire::ArchiveOp::Forget { id },
            ])
        },
    );
    prop_oneof![
        3 => key,
        2 => transaction(),
        1 => lease.prop_map(Op::Lease),
        1 => lock.prop_map(Op::Lock),
        1 => user.prop_map(Op::User),
        1 => history.prop_map(Op::History),
        1 => import.prop_map(Op::Import),
        1 => archive.prop_map(Op::Archive),
    ]
    .boxed()
}

prop_compose! {
    fn write_id()(
        session in any::<u128>(), birth_index in index(),
        [seq, first_unanswered] in any::<[u64; 2]>(),
    ) -> WriteId {
        WriteId { session: SessionId(session), birth_index, seq, first_unanswered }
    }
}

prop_compose! {
    fn announce()(
        node in node(), disk_id in disk_id(), client_addr in text(ADDRESS_LEN_MAX),
        peer_addr in text(ADDRESS_LEN_MAX), level in any::<u16>(), start in start(),
        refused_start in option::of(start()),
    ) -> Announce {
        Announce { node, disk_id, client_addr, peer_addr, level, start, refused_start }
    }
}

pub(crate) fn command() -> impl Strategy<Value = Command<'static>> {
    let author = || (name(), name()).prop_map(|(user, host)| wire::Author { user, host });
    let key =
        (name(), name(), any::<(bool, u32)>()).prop_map(|(text, user, (has_since, keys_max))| {
            wire::IdempotencyKey { text: text.as_bytes(), has_since, user, keys_max }
        });
    let budget = any::<[u32; 3]>().prop_map(|[memory_bytes, disk_bytes, free_space_bytes]| {
        HistoryBudget { memory_bytes, disk_bytes, free_space_bytes }
    });
    prop_oneof![
        8 => (write_id(), op()).prop_map(|(write_id, op)| Command::Write { write_id, op }),
        1 => (key, author(), write_id(), op()).prop_map(|(key, author, write_id, op)| {
            Command::KeyedWrite { key, author, write_id, op }
        }),
        1 => (author(), write_id(), op())
            .prop_map(|(author, write_id, op)| Command::WriteBy { author, write_id, op }),
        1 => (name(), name(), write_id(), op())
            .prop_map(|(user, host, write_id, op)| Command::OpenWrite { user, host, write_id, op }),
        1 => announce().prop_map(Command::Announce),
        1 => token_hash().prop_map(|token| Command::AddAdmin { token }),
        1 => level().prop_map(Command::SetLevel),
        1 => Just(Command::Expire),
        1 => any::<(bool, i64, bool, u64, Option<(u64, i64)>)>().prop_map(
            |(is_disputed, jump_ms, is_measured, last_change_ms, boot)| {
                let boot = boot.map(|(id, wall_ms)| wire::BootTime { id, wall_ms });
                let note =
                    wire::ClockNote { is_disputed, jump_ms, is_measured, last_change_ms, boot };
                Command::Clock(note)
            }
        ),
        1 => vec(index(), 0..4).prop_map(|tokens| Command::EndCaches { tokens }),
        1 => budget.prop_map(|budget| Command::TrimHistory { budget }),
    ]
    .boxed()
}

fn member_role() -> impl Strategy<Value = MemberRole> {
    select(vec![MemberRole::Learner, MemberRole::Voter, MemberRole::Joining])
}

fn member_change() -> impl Strategy<Value = MemberChange> {
    let name = || text(NAME_LEN_MAX);
    (name(), name(), text(ADDRESS_LEN_MAX), any::<bool>()).prop_flat_map(
        |(old, name, peer_addr, force)| {
            select(vec![
                MemberChange::Add {
                    name: name.clone(),
                    peer_addr: peer_addr.clone(),
                    learner: force,
                },
                MemberChange::Promote { name: name.clone(), force },
                MemberChange::Remove { name: name.clone(), force },
                MemberChange::Replace { old, name, peer_addr, force },
            ])
        },
    )
}

pub(crate) fn membership() -> impl Strategy<Value = Vec<Member>> {
    list((node(), text(NAME_LEN_MAX), text(ADDRESS_LEN_MAX), member_role())).prop_map(|members| {
        let mut members: Vec<_> = members
            .into_iter()
            .map(|(id, name, peer_addr, role)| Member { id, name, peer_addr, role })
            .collect();
        members.sort_by_key(|member| member.id);
        members.dedup_by_key(|member| member.id);
        members
    })
}

/// Generates payloads of log entries: encoded commands and memberships.
pub(crate) fn payload() -> impl Strategy<Value = Vec<u8>> {
    let command = command().prop_map(|command| {
        let mut out = Vec::new();
        command.encode(&mut out);
        out
    });
    let membership = membership().prop_map(|members| {
        let mut out = Vec::new();
        wire::encode_membership(&members, &mut out);
        out
    });
    prop_oneof![4 => command, 1 => membership]
}

fn tag() -> impl Strategy<Value = ReadTag> {
    any::<[u64; 2]>()
        .prop_map(|[incarnation, round]| ReadTag { incarnation: Incarnation(incarnation), round })
}

fn append() -> impl Strategy<Value = (Message, Vec<u8>)> {
    let kind = select(vec![EntryKind::Command, EntryKind::NoOp, EntryKind::Membership]);
    let entry = (any::<u64>(), kind, bytes());
    // Terms rise by small steps from the entry before to the leader's.
    (0..LIMIT / 2, index(), index(), vec((0_u64..3, entry), 0..6), 0_u64..3).prop_map(
        |(prev_term, prev, leader_commit, steps, more)| {
            let prev_log_index = Index(prev.0 / 2);
            let mut term = Term(prev_term);
            let mut index = prev_log_index;
            let mut entries = Vec::new();
            let mut bytes = Vec::new();
            for (step, (time_ms, kind, payload)) in steps {
                term = Term(term.0 + step);
                index = index.next();
                let header = EntryHeader {
                    term,
                    time_ms,
                    wall_ms: 0,
                    payload_len: u32::try_from(payload.len()).unwrap(),
                    kind,
                };
                entries.push(header.meta(index));
                bytes.extend_from_slice(&header.encode());
                bytes.extend_from_slice(&payload);
            }
            let term = Term(term.0 + more);
            (
                Message::Append {
                    term,
                    prev_log_index,
                    prev_log_term: Term(prev_term),
                    leader_commit,
                    entries,
                },
                bytes,
            )
        },
    )
}

/// Generates Raft messages, each with the bytes of its entries.
pub(crate) fn message() -> impl Strategy<Value = (Message, Vec<u8>)> {
    let outcome = prop_oneof![
        index().prop_map(|match_index| AppendOutcome::Accepted { match_index }),
        (index(), index(), term()).prop_map(|(prev_log_index, hint_index, hint_term)| {
            AppendOutcome::Rejected { prev_log_index, hint_index, hint_term }
        }),
    ];
    let bare = prop_oneof![
        (term(), index(), term()).prop_map(|(term, last_log_index, last_log_term)| {
            Message::PreVote { term, last_log_index, last_log_term }
        }),
        (term(), any::<bool>())
            .prop_map(|(term, vote_granted)| Message::PreVoteReply { term, vote_granted }),
        (term(), index(), term(), any::<bool>()).prop_map(
            |(term, last_log_index, last_log_term, transfer)| Message::RequestVote {
                term,
                last_log_index,
                last_log_term,
                transfer
            }
        ),
        (term(), any::<bool>())
            .prop_map(|(term, vote_granted)| Message::RequestVoteReply { term, vote_granted }),
        (term(), outcome).prop_map(|(term, outcome)| Message::AppendReply { term, outcome }),
        (term(), index(), option::of(tag())).prop_map(|(term, leader_commit, read_tag)| {
            Message::Heartbeat { term, leader_commit, read_tag }
        }),
        (term(), option::of(tag()), any::<bool>()).prop_map(|(term, read_tag, disk_full)| {
            Message::HeartbeatReply { term, read_tag, disk_full }
        }),
        (term(), tag()).prop_map(|(term, tag)| Message::ReadIndex { term, tag }),
        (term(), tag(), index()).prop_map(|(term, tag, index)| Message::ReadIndexReply {
            term,
            tag,
            index
        }),
        (term(), entry_id())
            .prop_map(|(term, last_included)| Message::InstallSnapshot { term, last_included }),
        term().prop_map(|term| Message::TimeoutNow { term }),
    ];
    prop_oneof![2 => append(), 5 => bare.prop_map(|message| (message, Vec::new()))]
}

/// Generates frames between nodes, except Raft messages.
pub(crate) fn peer_frame() -> impl Strategy<Value = PeerFrame<'static>> {
    let file = prop_oneof![3 => 0_u64..100, 1 => 0..=u64::MAX - 40]
        .prop_flat_map(|offset| (Just(offset), slice(), 0..=u64::MAX - 40 - offset));
    let chunk = (entry_id(), file).prop_map(|(last, (offset, bytes, behind))| {
        let file_len = offset + bytes.len() as u64 + behind;
        PeerFrame::SnapshotChunk { last, file_len, offset, bytes }
    });
    let bare = prop_oneof![
        Just(PeerFrame::Ping),
        any::<[u16; 3]>().prop_map(|[recent_sync_ms, next_sync_ms, commit_ms]| PeerFrame::Pong {
            timings: wire::peer::Timings {
                recent_sync_ms,
                next_sync_ms,
                commit_ms,
                history_budget: Some(Default::default()),
                wall_ms: 7,
                log: (commit_ms % 2 == 0).then(Default::default),
                stop: (commit_ms % 4 == 0).then_some(wire::peer::StopReport::Busy),
            }
        }),
        Just(PeerFrame::Progress),
        (any::<u64>(), option::of(text(NAME_LEN_MAX)), text(NAME_LEN_MAX)).prop_map(
            |(id, certificate, from)| PeerFrame::Forward {
                id,
                credentials: wire::Credentials {
                    certificate: certificate
                        .map(|name| wire::CertifiedName { name, since_ms: id % 2 * id }),
                    token: None,
                    from,
                },
                request: Request::Write { command: b"any" }
            }
        ),
        (any::<u64>(), index()).prop_map(|(id, position)| PeerFrame::ForwardReply {
            id,
            reply: Reply::Changed { position }
        }),
        (entry_id(), any::<u64>(), any::<bool>())
            .prop_map(|(last, offset, damaged)| PeerFrame::SnapshotFetch { last, offset, damaged }),
        (index(), any::<u64>())
            .prop_map(|(index, digest)| PeerFrame::StateDigest { index, digest }),
        (node(), disk_id(), any::<u32>(), text(ADDRESS_LEN_MAX)).prop_map(
            |(node, disk_id, start_number, peer_addr)| PeerFrame::Moved {
                node,
                disk_id,
                start_number,
                peer_addr
            }
        ),
    ];
    prop_oneof![1 => chunk, 3 => bare].boxed()
}

/// Generates encoded frames of every kind.
pub(crate) fn frame() -> impl Strategy<Value = Vec<u8>> {
    let encoded = |encode: &dyn Fn(&mut Vec<u8>)| {
        let mut out = Vec::new();
        encode(&mut out);
        out
    };
    prop_oneof![
        hello().prop_map(move |hello| encoded(&|out| wire::encode_hello(&hello, out))),
        welcome().prop_map(move |answer| encoded(&|out| match &answer {
            Ok(welcome) => wire::encode_welcome(welcome, out),
            Err(refused) => wire::encode_refused(refused, out),
        })),
        peer_welcome().prop_map(move |answer| encoded(&|out| match &answer {
            Ok(peer) => wire::encode_peer_welcome(peer, out),
            Err(refused) => wire::encode_refused(refused, out),
        })),
        (cluster_id(), node(), membership()).prop_map(move |(cluster_id, node, members)| encoded(
            &|out| {
                wire::encode_invitation(
                    &wire::Invitation {
                        cluster_id,
                        node,
                        members: members.clone(),
                        origin: Some(7),
                        has_first_admin: true,
                    },
                    out,
                )
            }
        )),
        (any::<u64>(), request()).prop_map(move |(id, request)| encoded(&|out| {
            wire::encode_request(id, &request, out)
        })),
        (any::<u64>(), reply())
            .prop_map(move |(id, reply)| encoded(&|out| wire::encode_reply(id, &reply, out))),
        message().prop_map(move |(message, entries)| encoded(&|out| wire::encode_raft(
            &message, &entries, out
        ))),
        peer_frame().prop_map(move |frame| encoded(&|out| wire::encode_peer(&frame, out))),
    ]
}
