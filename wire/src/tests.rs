//! Tests that docs/reference/protocol.md agrees with the code: its tables with the types, its
//! numbers with `limits`, and its example with the output of the encoder. They fail if only one of
//! them is changed, and print the expected text.

use std::collections::BTreeSet;

use raft::{ClusterId, Index, NodeId};

use crate::client::status::{Measured, RoundTrip};
use crate::codec::Field;
use crate::hex::hex;
use crate::peer::Timings;
use crate::*;

const DOCUMENT: &str = include_str!("../../docs/reference/protocol.md");

/// The modules whose tables are repeated in protocol.md: the name, the source and the number of
/// tables of each.
const SOURCES: [(&str, &str, usize); 3] = [
    ("codec.rs", include_str!("codec.rs"), 1),
    ("frame.rs", include_str!("frame.rs"), 2),
    ("raft/src/entry.rs", include_str!("../../raft/src/entry.rs"), 1),
];

/// Turns an identifier into the words that protocol.md uses: `NotLeader` becomes "not leader", and
/// `client_addr` "client address".
pub(crate) fn words(name: &str) -> String {
    let spaced: String = name
        .chars()
        .flat_map(|c| c.is_uppercase().then_some(' ').into_iter().chain(c.to_lowercase()))
        .collect();
    spaced.trim_start().replace("_addr", " address").replace('_', " ")
}

/// Formats a variant's fields as one table cell. Each is `name: type`, without the type if the name
/// ends in it.
pub(crate) fn inline(fields: &[(&str, String)]) -> String {
    let field = |(name, type_name): &(&str, String)| match words(name) {
        name if name.ends_with(type_name) => name,
        name if name.is_empty() => type_name.clone(),
        name => format!("{name}: {type_name}"),
    };
    fields.iter().map(field).collect::<Vec<_>>().join(", ")
}

/// Returns the tables in a text, as rows of cells without padding.
fn tables<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<Vec<Vec<&'a str>>> {
    let lines: Vec<&str> = lines.map(str::trim).collect();
    let rows = |table: &[&'a str]| {
        let is_text = |line: &&&str| !line.starts_with("|--");
        table.iter().filter(is_text).map(|line| line.split('|').map(str::trim).collect()).collect()
    };
    lines.split(|line| !line.starts_with('|')).filter(|table| !table.is_empty()).map(rows).collect()
}

/// Returns the bytes of the hexadecimal example with this name in protocol.md.
fn example(name: &str) -> Vec<u8> {
    let blocks = page::blocks_marked(DOCUMENT, &format!("hex {name}"));
    hex(blocks.first().unwrap_or_else(|| panic!("no block {name:?}")))
}

/// Asserts that the table for `T` in protocol.md lists the fields or variants that `T` really has.
/// Adds the name of `T` to `described`, and the types of its fields to `mentioned`.
fn compare<'a, T: Field<'a>>(
    tables: &[Vec<Vec<&str>>],
    described: &mut BTreeSet<String>,
    mentioned: &mut BTreeSet<String>,
) {
    let name = T::type_name();
    let mut expected = T::rows();
    if expected.iter().all(|row| row.last().is_some_and(String::is_empty)) {
        // No variant has fields, so the table has no column for them.
        for row in &mut expected {
            row.truncate(2);
        }
    }
    let table = tables
        .iter()
        .find(|table| table[0].contains(&name.as_str()))
        .unwrap_or_else(|| panic!("no table of {name}"));
    let found: Vec<_> = table[1..].iter().map(|row| row[1..=expected[0].len()].to_vec()).collect();
    assert_eq!(found, expected, "the table of {name}");
    mentioned.extend(
        expected
            .concat()
            .iter()
            .flat_map(|cell| cell.split('`').skip(1).step_by(2))
            .map(|name| format!("`{name}`")),
    );
    described.insert(name);
}

#[test]
fn the_message_tables_of_the_protocol_page_match_the_types() {
    let tables = tables(DOCUMENT.lines());
    let mut described = BTreeSet::new();
    let mut mentioned = BTreeSet::new();
    macro_rules! compare {
        ($($type:ty),* $(,)?) => { $(compare::<$type>(&tables, &mut described, &mut mentioned);)* };
    }
    compare!(
        Hello,
        Invitation,
        MemberChange,
        MemberRole,
        ClusterLevel,
        raft::Start,
        Purpose,
        PeerHello,
        crate::hello::PeerDetails,
        Welcome,
        crate::Origin,
        crate::Refuser,
        crate::BackupPart,
        crate::LogPage,
        MemberAddress,
        Refused,
        RefusedReason,
        Request<'_>,
        Query
    );
    compare!(
        Reply,
        Written,
        WriteOutcome,
        ChangeKind,
        BusyReason,
        RejectedReason,
        NodeStatus,
        crate::client::status::NodeSetup,
        crate::client::status::NodeDetails,
        crate::client::status::LogIntegrity,
        crate::client::status::DiskStatus,
        RoleName,
        MemberStatus
    );
    compare!(Command<'_>, IdempotencyKey<'_>, WriteId, Op<'_>, Announce, Member);
    compare!(Condition<'_>, Write<'_>, client::WriteError);
    compare!(
        At,
        RangeRead,
        RangePage,
        KeyRecord,
        EventsRead,
        EventsPage,
        KeyEvent,
        HistoryOp,
        HistoryLimit,
        HistoryBudget,
        HistoryStatus,
        AwaitedSnapshot
    );
    compare!(Timings, raft::LogReport, crate::peer::StopReport, Measured, RoundTrip);
    compare!(crate::ClockNote, crate::BootTime);
    compare!(crate::ArchiveOp<'_>, crate::ArchiveStatus);
    compare!(crate::ImportOp<'_>, crate::ImportedRevisions);
    compare!(Txn<'_>, Compare<'_>, Relation, Operand<'_>, Step<'_>, LeaseKeys);
    compare!(LeaseOp, NewLease, KeyLease, LeaseStatus, LockOp<'_>, ClaimState, LockClaim);
    compare!(NewClaim<'_>, ClaimDetails);
    compare!(
        UserOp<'_>,
        Role,
        User,
        Grant,
        UserError,
        crate::Credentials,
        crate::Author<'_>,
        crate::Holder
    );
    compare!(PeerFrame<'_>, raft::Message, raft::AppendOutcome, raft::ReadTag, raft::EntryId);
    assert!(
        mentioned.is_subset(&described),
        "types without a table: {:?}",
        mentioned.difference(&described)
    );
}

#[test]
fn the_format_tables_of_the_protocol_page_match_the_module_docs() {
    let in_document = tables(DOCUMENT.lines());
    for (module, source, count) in SOURCES {
        let in_module = tables(source.lines().map_while(|line| line.strip_prefix("//!")));
        assert_eq!(in_module.len(), count, "{module}");
        for table in in_module {
            assert!(
                in_document.contains(&table),
                "docs/reference/protocol.md lacks this table of {module}:\n{table:#?}"
            );
        }
    }
}

#[test]
fn the_limits_on_the_protocol_page_match_the_constants() {
    let source = include_str!("limits.rs");
    let row = |name: &str, value: u64| {
        assert!(source.contains(&format!("pub const {name}: ")), "{name}");
        let found = DOCUMENT
            .lines()
            .find(|line| line.starts_with(&format!("| `{name}` ")))
            .unwrap_or_else(|| panic!("no row {name}"));
        assert_eq!(
            found.split('|').nth(2).map(str::trim),
            Some(value.to_string().as_str()),
            "{name}"
        );
    };
    macro_rules! rows {
        ($($name:ident),*) => { $(row(stringify!($name), limits::$name as u64);)* };
    }
    rows!(
        KEY_LEN_MAX,
        VALUE_LEN_MAX,
        COMMAND_LEN_MAX,
        TOKENS_MAX,
        TXN_ITEMS_MAX,
        TXN_DEPTH_MAX,
        EXAMINED_MAX,
        HISTORY_BYTES_MIN,
        HISTORY_BYTES_MAX,
        CHANGED_VALUES_LEN_MAX,
        HELLO_BODY_LEN_MAX,
        WELCOME_BODY_LEN_MAX,
        FRAME_BODY_LEN_MAX,
        IDEMPOTENCY_KEY_LEN_MAX,
        SESSION_WINDOW,
        SESSIONS_MAX
    );
    rows!(
        KEYS_MAX,
        KEYS_LEN_MAX,
        VALUES_LEN_MAX,
        TRANSACTION_LEN_MAX,
        TTL_MS_MIN,
        TTL_MS_MAX,
        LOCK_VALUE_LEN_MAX,
        LEASES_PER_PAGE_MAX,
        ENDED_PER_ENTRY_MAX,
        SNAPSHOT_CHUNK_LEN_MAX,
        MEMBERS_MAX,
        NAME_LEN_MAX,
        ADDRESS_LEN_MAX,
        VERSION_LEN_MAX,
        MESSAGE_LEN_MAX,
        TOKEN_LEN_MAX,
        USERS_LEN_MAX
    );
}

#[test]
fn the_example_on_the_protocol_page_matches_the_encoder() {
    let mut out = Vec::new();
    encode_hello(&Hello::Client { cluster_id: None, token: None }, &mut out);
    assert_eq!(out, example("hello"));

    let member = |id: u64| MemberAddress {
        id: NodeId(id),
        name: format!("n{id}"),
        client_addr: format!("10.0.0.{id}:7117"),
    };
    let welcome = Welcome {
        origin: crate::Origin::Known(7),
        has_foreign_peers: false,
        extra_timeout_us: 0,
        cluster_id: ClusterId(0x5c8e_1f0b_7a3d_4926_b1e0_d7c4_938a_2f61),
        node: NodeId(1),
        applied_index: Index(17),
        leader: Some(NodeId(2)),
        members: (1..=3).map(member).collect(),
        version: "0.1.0".into(),
    };
    out.clear();
    encode_welcome(&welcome, &mut out);
    assert_eq!(out, example("welcome"));

    let session = SessionId(0x0f1e_2d3c_4b5a_6978_8796_a5b4_c3d2_e1f0);
    let write_id = WriteId { session, birth_index: Index(17), seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    encode_write(&write_id, &Op::put(b"color", b"green"), &mut command);
    out.clear();
    encode_request(42, &Request::Write { command: &command }, &mut out);
    assert_eq!(out, example("put"));

    let written = Written { outcome: WriteOutcome::Stored { version: 1 }, position: Index(18) };
    out.clear();
    encode_reply(42, &Reply::Written(written), &mut out);
    assert_eq!(out, example("written"));

    out.clear();
    encode_reply(
        42,
        &Reply::NotLeader { leader: Some(NodeId(2)), client_addr: "10.0.0.2:7117".into() },
        &mut out,
    );
    assert_eq!(out, example("not leader"));
}
