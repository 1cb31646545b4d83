//! The content of a snapshot: the replicated state as records. Their order is the same on every
//! node.
//!
//! A record is a type (1 byte), the length of its body (4 bytes), and the body:
//!
//! | type | body                                | order              |
//! |-----:|-------------------------------------|--------------------|
//! |    1 | `CONTENT_VERSION` and the `SnapshotHead` | the first, and one |
//! |    2 | a `SavedSession`                    | by id              |
//! |    3 | a `SavedKey`                        | by key             |
//! |    4 | a `SavedLease`                      | by id              |
//! |    5 | a lease (8 bytes) and a `SavedKey`  | as those of type 3 |
//! |    6 | a `SavedClaim`                      | by name and token  |
//! |    7 | a `User`                            | by name            |
//! |    8 | a user (name) and a `SavedSession`  | as those of type 2 |
//! |    9 | a `SavedHorizon`                    | by name            |
//! |   10 | an optional lease, a `Generation`, a `SavedKey` | as those of type 3 |
//! |   11 | a `SavedHistory`                    | one                |
//! |   12 | retired: never use it again         |                    |
//! |   13 | a `SavedChange`                     | by branch and offset; then the recent ones |
//! |   14 | a `SavedRetention`                       | one, unless the budget is 0 |
//! |   15 | a `SavedBranch`                     | by prefix          |
//! |   16 | a `SavedKeyUsage`                   | by minute and name; level 7 |
//! |   17 | several `Fingerprint`s              | by the first 16 bits, then by age; level 7 |
//! |   18 | a `SavedLimitedName`                | by name, after type 7; level 7 |
//! |   19 | a `SavedRoleStart`                  | by prefix, after its name; level 7 |
//! |   20 | a `SavedLease` that stays open      | as those of type 4; level 7 |
//! |   23 | the time left (8 bytes) and a `SavedChange` | as those of type 13; level 7 |
//! |   24 | a `SavedClocks`                     | one at most, after type 11; level 7 |
//! |   28 | an `ImportedRevisions`              | one at most, after type 11; level 7 |
//! |   29 | a `SavedArchive`                    | by id, after type 9; level 7 |
//! |   30 | a `SavedUserName`                   | by number, after type 14; level 7 |
//! |   31 | a `UserNumber` and a `SavedChange`  | as those of type 13; level 7 |
//! |   32 | a `UserNumber`, and the body of type 23 | as those of type 13; level 7 |
//! |   33 | `ClaimDetails` and a `SavedClaim`   | as those of type 6; level 7 |
//!
//! Users come first, then horizons, then sessions, then idempotency keys, then leases, then claims
//! of locks, then keys, then the history. The head has the numbers of sessions and keys and the
//! digest of the state, so a truncated or changed snapshot is recognised.
//!
//! A later level may add fields at the end of the head, and types of records. An older program
//! ignores such fields, and refuses the snapshot because of the level in its head, before it meets
//! such a record.

mod access; // what limits a user besides its roles
mod archive; // how far an archive reaches
mod change; // a change of a key, and the names of users
mod head; // the summary of the state, and the members
mod history; // the key history, apart from its changes
mod idempotency; // the idempotency keys of the last hour
mod key; // a key with its value
mod lease; // leases, and the claims of locks
mod session; // the sessions of clients

pub use access::{SavedLimitedName, SavedRoleStart};
pub use archive::SavedArchive;
use byteorder::{ByteOrder, LE};
pub use change::{ChangeExtras, SavedChange, SavedOldValue, SavedUserName, UserNumber};
pub use head::{SavedRemoval, SnapshotHead};
pub use history::{Dated, SavedBranch, SavedClocks, SavedHistory, SavedRetention};
pub use idempotency::{Fingerprint, SavedKeyUsage};
pub use key::{Generation, SavedKey};
pub use lease::{SavedClaim, SavedLease};
pub use session::{SavedHorizon, SavedSession};

use crate::codec::{DecodeError, Field, Name, Reader, decode, decode_start};
use crate::command::SessionId;
use crate::command::import::ImportedRevisions;
use crate::command::lease::LeaseId;
use crate::command::lock::ClaimDetails;
use crate::command::user::User;
use crate::limits::RECORD_LEN_MAX;

/// The version of the format of a snapshot's content. A node loads no snapshot of another version.
pub const CONTENT_VERSION: u8 = 3;

const RECORD_HEADER_LEN: usize = 1 + size_of::<u32>();

/// The first byte of each type of record, as in the table in the documentation of the `snapshot`
/// module.
mod record_type {
    pub(super) const HEAD: u8 = 1;
    pub(super) const SESSION: u8 = 2;
    pub(super) const KEY: u8 = 3;
    pub(super) const LEASE: u8 = 4;
    pub(super) const LEASED_KEY: u8 = 5;
    pub(super) const CLAIM: u8 = 6;
    pub(super) const USER: u8 = 7;
    pub(super) const USER_SESSION: u8 = 8;
    pub(super) const HORIZON: u8 = 9;
    pub(super) const REWRITTEN_KEY: u8 = 10;
    pub(super) const HISTORY: u8 = 11;
    pub(super) const CHANGE: u8 = 13;
    pub(super) const RETENTION: u8 = 14;
    pub(super) const BRANCH: u8 = 15;
    pub(super) const KEY_USAGE: u8 = 16;
    pub(super) const FINGERPRINTS: u8 = 17;
    pub(super) const LIMITED_NAME: u8 = 18;
    pub(super) const ROLE_START: u8 = 19;
    pub(super) const OPEN_LEASE: u8 = 20;
    pub(super) const LEASED_CHANGE: u8 = 23;
    pub(super) const CLOCKS: u8 = 24;
    pub(super) const IMPORTED: u8 = 28;
    pub(super) const ARCHIVE: u8 = 29;
    pub(super) const USER_NAME: u8 = 30;
    pub(super) const USER_CHANGE: u8 = 31;
    pub(super) const USER_LEASED_CHANGE: u8 = 32;
    pub(super) const DETAILED_CLAIM: u8 = 33;
}

/// A record of a snapshot's content.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Record<'a> {
    /// The first record, with a summary of the state.
    Head(SnapshotHead),
    /// A user with its tokens and roles.
    User(User),
    /// A name whose clients need roles even while the cluster has no admin.
    LimitedName(SavedLimitedName<'a>),
    /// The log position from which a user may read the past of some keys.
    RoleStart(SavedRoleStart<'a>),
    /// A session, with the name of its user. Empty: it has none.
    Session(String, SavedSession),
    /// The log index up to which one user's client sessions may have been evicted.
    Horizon(SavedHorizon),
    /// The number of keyed writes of one user in one minute.
    KeyUsage(SavedKeyUsage<'a>),
    /// Some of the idempotency keys that the cluster remembers.
    Fingerprints(Vec<Fingerprint>),
    /// A lease, without its keys.
    Lease(SavedLease),
    /// A holder or waiter of a lock, or a cache's reservation of a key prefix.
    Claim(SavedClaim<'a>),
    /// A key, with its lease if it has one.
    Key(Option<LeaseId>, SavedKey<'a>),
    /// The settings and counters of the key history.
    History(SavedHistory),
    /// The range of changes that the history retains.
    Kept(SavedRetention),
    /// A node of the tree in which the key history groups its older changes by key prefix.
    Branch(SavedBranch<'a>),
    /// The name of a user who has made changes in the key history.
    UserName(SavedUserName<'a>),
    /// One change of a key in the key history.
    Change(ChangeExtras, SavedChange<'a>),
    /// What the leaders have logged about the wall clock.
    Clocks(SavedClocks),
    /// The revisions of an imported store from which its readers can go on.
    Imported(ImportedRevisions),
    /// An archive, and how far it reaches.
    Archive(SavedArchive),
}

fn encode_record(out: &mut Vec<u8>, code: u8, body: impl FnOnce(&mut Vec<u8>)) {
    out.push(code);
    let len_at = out.len();
    u32::write(&0, out);
    body(out);
    let len = out.len() - len_at - size_of::<u32>();
    LE::write_u32(&mut out[len_at..], u32::try_from(len).expect("no record comes near 4 GiB"));
}

impl User {
    /// Appends the user to `out` as a snapshot record.
    ///
    /// # Panics
    /// If the name exceeds `NAME_LEN_MAX`, or the user has more than 255 tokens.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::USER, |out| User::write(self, out));
    }
}

/// Decodes the first record in `bytes`, and returns it with its length. `None`: it is incomplete.
///
/// # Errors
/// `ContentVersion` for the head of another format, `Unknown` for an unknown type of record, and
/// other errors if the record is too long or malformed.
#[inline(always)]
pub fn decode_record(bytes: &[u8]) -> Result<Option<(Record<'_>, usize)>, DecodeError> {
    let Some((code, body)) = type_and_body(bytes)? else { return Ok(None) };
    let record = match code {
        record_type::HEAD => match body.split_first() {
            Some((&CONTENT_VERSION, head)) => Record::Head(decode_start(head)?),
            Some((&found, _)) => return Err(DecodeError::ContentVersion { found }),
            None => return Err(DecodeError::Truncated { what: "image version", offset: 0 }),
        },
        record_type::SESSION => Record::Session(String::new(), decode(body)?),
        record_type::USER_SESSION => {
            let mut reader = Reader::new(body);
            Record::Session(
                Name::read(&mut reader, "user")?,
                SavedSession::read(&mut reader, "session")?,
            )
        }
        record_type::HORIZON => Record::Horizon(decode(body)?),
        record_type::KEY_USAGE => Record::KeyUsage(decode(body)?),
        record_type::FINGERPRINTS => Record::Fingerprints(Fingerprint::decode_all(body)?),
        record_type::KEY => Record::Key(None, decode(body)?),
        record_type::LEASE => Record::Lease(decode(body)?),
        record_type::CLAIM => Record::Claim(decode(body)?),
        record_type::DETAILED_CLAIM => {
            let mut reader = Reader::new(body);
            let details = ClaimDetails::read(&mut reader, "details")?;
            let claim = SavedClaim::read(&mut reader, "claim")?;
            reader.finish()?;
            Record::Claim(SavedClaim { details, ..claim })
        }
        record_type::USER => Record::User(decode(body)?),
        record_type::LIMITED_NAME => Record::LimitedName(decode(body)?),
        record_type::ROLE_START => Record::RoleStart(decode(body)?),
        record_type::OPEN_LEASE => Record::Lease(SavedLease { stays_open: true, ..decode(body)? }),
        record_type::REWRITTEN_KEY => {
            let mut reader = Reader::new(body);
            let lease = Option::<LeaseId>::read(&mut reader, "lease")?;
            let generation = Some(Generation::read(&mut reader, "generation")?);
            Record::Key(lease, SavedKey { generation, ..SavedKey::read(&mut reader, "key")? })
        }
        record_type::HISTORY => Record::History(decode(body)?),
        record_type::USER_NAME => Record::UserName(decode(body)?),
        record_type::CHANGE
        | record_type::LEASED_CHANGE
        | record_type::USER_CHANGE
        | record_type::USER_LEASED_CHANGE => change::decode_change(code, body)?,
        record_type::CLOCKS => Record::Clocks(decode(body)?),
        record_type::IMPORTED => Record::Imported(decode(body)?),
        record_type::ARCHIVE => Record::Archive(decode(body)?),
        record_type::RETENTION => Record::Kept(decode(body)?),
        record_type::BRANCH => Record::Branch(decode(body)?),
        record_type::LEASED_KEY => {
            let mut reader = Reader::new(body);
            Record::Key(
                Some(LeaseId::read(&mut reader, "lease")?),
                SavedKey::read(&mut reader, "key")?,
            )
        }
        _ => return Err(unknown_type(code)),
    };
    Ok(Some((record, RECORD_HEADER_LEN + body.len())))
}

/// Like [`decode_record`], but skips the replies of sessions. A restored cluster has no use for
/// them, so a backup stays readable when their encoding changes.
///
/// # Errors
/// The same as for [`decode_record`].
pub fn decode_backup_record(bytes: &[u8]) -> Result<Option<(Record<'_>, usize)>, DecodeError> {
    const LEN_BEFORE_REPLIES: usize = size_of::<SessionId>() + 3 * size_of::<u64>();
    let Some((code @ (record_type::SESSION | record_type::USER_SESSION), body)) =
        type_and_body(bytes)?
    else {
        return decode_record(bytes);
    };
    let mut reader = Reader::new(body);
    let user = if code == record_type::USER_SESSION {
        Name::read(&mut reader, "user")?
    } else {
        String::new()
    };
    let session = decode(reader.take("session", LEN_BEFORE_REPLIES)?)?;
    Ok(Some((Record::Session(user, session), RECORD_HEADER_LEN + body.len())))
}

/// Returns how many more bytes are needed to complete the snapshot record at the start of `bytes`,
/// or 0 if it is complete. While its header is incomplete, only the header's missing bytes are
/// counted.
pub fn missing_len(bytes: &[u8]) -> usize {
    let body_len = bytes
        .first_chunk::<RECORD_HEADER_LEN>()
        .map_or(0, |&[_, len @ ..]| u32::from_le_bytes(len) as usize);
    body_len.saturating_add(RECORD_HEADER_LEN).saturating_sub(bytes.len())
}

/// Decodes the most common record, a key without a lease, and returns it with its length. This fast
/// path avoids moving a large [`Record`].
///
/// Returns `None` for any other bytes, including incomplete or invalid ones. Pass those to
/// [`decode_record`].
#[inline(always)]
pub fn decode_unleased_key(bytes: &[u8]) -> Option<(SavedKey<'_>, usize)> {
    let Ok(Some((record_type::KEY, body))) = type_and_body(bytes) else { return None };
    Some((decode(body).ok()?, RECORD_HEADER_LEN + body.len()))
}

/// Returns the type and body of the first record. `None`: it is incomplete.
#[inline(always)]
fn type_and_body(bytes: &[u8]) -> Result<Option<(u8, &[u8])>, DecodeError> {
    if bytes.len() < RECORD_HEADER_LEN {
        return Ok(None);
    }
    let mut header = Reader::new(bytes);
    let code = header.u8("record type")?;
    let len = u32::read(&mut header, "record length")? as usize;
    let is_known = (record_type::HEAD..=record_type::OPEN_LEASE).contains(&code)
        || (record_type::LEASED_CHANGE..=record_type::CLOCKS).contains(&code)
        || (record_type::IMPORTED..=record_type::DETAILED_CLAIM).contains(&code);
    if !is_known {
        return Err(unknown_type(code));
    }
    if len > RECORD_LEN_MAX {
        return Err(DecodeError::TooLong {
            what: "record length",
            offset: 1,
            found: len,
            max: RECORD_LEN_MAX,
        });
    }
    Ok(header.rest().get(..len).map(|body| (code, body)))
}

fn unknown_type(code: u8) -> DecodeError {
    DecodeError::Unknown { what: "record type", offset: 0, found: code.into() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft::{DiskId, Incarnation, Index, NodeId, Start};

    use super::*;
    use crate::client::{WriteOutcome, Written};
    use crate::command::user::Holder;
    use crate::command::{Announce, ClusterLevel, Member, MemberRole};
    use crate::hex::hex;

    fn head() -> SnapshotHead {
        let member = |id: u64| Member {
            id: NodeId(id),
            name: format!("n{id}"),
            peer_addr: format!("h{id}:1"),
            role: MemberRole::Voter,
        };
        let announce = |id: u64, peer_addr: &str| Announce {
            node: NodeId(id),
            disk_id: DiskId(0x10 + u128::from(id)),
            client_addr: "c:2".into(),
            peer_addr: peer_addr.into(),
            level: 1,
            start: Start { number: 3, incarnation: Incarnation(4) },
            refused_start: None,
        };
        let members = vec![
            (member(1), Some(announce(1, "h1:1"))),
            (member(2), Some(announce(2, "x:9"))),
            (member(3), None),
        ];
        SnapshotHead {
            digest: 7,
            horizon: Index(5),
            deleted_version_max: 6,
            session_count: 1,
            key_count: 1,
            level: ClusterLevel { level: 1, version: "0.2.0".into(), pinned: None },
            formed: true,
            members,
            removed: SavedRemoval::default(),
        }
    }

    fn session() -> SavedSession {
        let written = Written { outcome: WriteOutcome::Swapped { version: 3 }, position: Index(9) };
        SavedSession {
            id: SessionId(1),
            last_active_index: Index(9),
            last_active_ms: 1000,
            first_unanswered: 2,
            replies: vec![(0, written)],
        }
    }

    const KEY: SavedKey<'static> =
        SavedKey { generation: None, key: b"k", value: b"val", version: 3, modified: Index(9) };

    const LEASE: SavedLease = SavedLease {
        id: LeaseId(std::num::NonZeroU64::new(8).unwrap()),
        ttl_ms: 5,
        end_ms: 6,
        stays_open: false,
        renewed: Index(9),
        is_own: true,
        holder: Holder { user: String::new(), host: String::new(), since_ms: 0 },
    };

    #[test]
    fn snapshot_records_keep_their_encoding() {
        let mut h = Vec::new();
        let mut s = Vec::new();
        let mut k = Vec::new();
        head().encode(&mut h);
        session().encode("", &mut s);
        KEY.encode(None, &mut k);
        assert_eq!(
            h,
            hex("01 c1000000 03 0700000000000000 0500000000000000 0600000000000000 \
                 0100000000000000 0100000000000000 0100 0500 302e322e30 00 01 0300 \
                 0100000000000000 01 0200 6e31 0400 68313a31 01 11000000000000000000000000000000 \
                 0300 633a32 00 0100 03000000 0400000000000000 00 0200000000000000 01 0200 6e32 \
                 0400 68323a31 01 12000000000000000000000000000000 0300 633a32 01 0300 783a39 \
                 0100 03000000 0400000000000000 00 0300000000000000 01 0200 6e33 0400 68333a31 00")
        );
        assert_eq!(
            s,
            hex("02 3a000000 01000000000000000000000000000000 0900000000000000 e803000000000000 \
                 0200000000000000 00 03 0300000000000000 0900000000000000")
        );
        assert_eq!(k, hex("03 18000000 0300000000000000 0900000000000000 01000000 6b 76616c"));
        k.clear();
        KEY.encode(Some(LEASE.id), &mut k);
        assert_eq!(
            k,
            hex(
                "05 20000000 0800000000000000 0300000000000000 0900000000000000 01000000 6b 76616c"
            )
        );
        k.clear();
        LEASE.encode(&mut k);
        assert_eq!(
            k,
            hex("04 21000000 0800000000000000 0500000000000000 0600000000000000 0900000000000000 \
                 01")
        );
        k.clear();
        let claim = SavedClaim {
            token: Index(7),
            lease: LEASE.id,
            shared: true,
            cache: false,
            name: b"k",
            details: ClaimDetails::default(),
            holder: Holder::default(),
        };
        claim.encode(&mut k);
        assert_eq!(k, hex("06 17000000 0700000000000000 0800000000000000 01 00 01000000 6b"));
        k.clear();
        let details = ClaimDetails { slots: Some(2), value: b"v".to_vec() };
        SavedClaim { shared: false, details, ..claim }.encode(&mut k);
        assert_eq!(
            k,
            hex("21 21000000 01 02000000 01000000 76 0700000000000000 0800000000000000 00 00 \
                 01000000 6b")
        );
        k.clear();
        let grant = crate::Grant { role: crate::Role::Write, prefix: b"k".to_vec() };
        User { name: "u".to_owned(), tokens: Vec::new(), grants: vec![grant] }.encode(&mut k);
        assert_eq!(k, hex("07 0e000000 0100 75 00 01000000 02 01000000 6b"));
    }

    #[test]
    fn records_are_decoded_in_order_and_an_incomplete_one_waits_for_more() {
        let mut bytes = Vec::new();
        head().encode(&mut bytes);
        session().encode("", &mut bytes);
        LEASE.encode(&mut bytes);
        KEY.encode(Some(LEASE.id), &mut bytes);
        let mut at = 0;
        let mut found = Vec::new();
        while at < bytes.len() {
            let (record, len) = decode_record(&bytes[at..]).unwrap().unwrap();
            for cut in 0..len {
                assert_eq!(decode_record(&bytes[at..at + cut]), Ok(None), "cut at {cut}");
            }
            found.push(record);
            at += len;
        }
        assert_eq!(
            found,
            [
                Record::Head(head()),
                Record::Session(String::new(), session()),
                Record::Lease(LEASE),
                Record::Key(Some(LEASE.id), KEY)
            ]
        );
    }

    #[test]
    fn the_fast_key_decoder_agrees_with_the_general_one_on_truncated_or_damaged_records() {
        let mut bytes = Vec::new();
        KEY.encode(None, &mut bytes);
        assert_eq!(decode_unleased_key(&bytes), Some((KEY, bytes.len())));
        for (at, byte) in (0..bytes.len()).flat_map(|at| (0..=u8::MAX).map(move |byte| (at, byte)))
        {
            let changed = [&bytes[..at], &[byte], &bytes[at + 1..]].concat();
            for bytes in [&changed[..at], &changed] {
                let expected = if let Ok(Some((Record::Key(None, key), len))) = decode_record(bytes)
                {
                    Some((key, len))
                } else {
                    None
                };
                assert_eq!(decode_unleased_key(bytes), expected, "{bytes:?}");
            }
        }
    }

    #[test]
    fn a_session_in_a_backup_is_decoded_even_if_its_saved_replies_have_unknown_codes() {
        for user in ["", "ann"] {
            let mut bytes = Vec::new();
            session().encode(user, &mut bytes);
            let len = bytes.len();
            bytes[len - 17] = 0xff; // the outcome, in front of version and position
            assert!(decode_record(&bytes).is_err());
            let expected = SavedSession { replies: Vec::new(), ..session() };
            assert_eq!(
                decode_backup_record(&bytes),
                Ok(Some((Record::Session(user.into(), expected), len)))
            );
        }
    }

    #[test]
    fn invalid_records_are_refused_with_a_reason() {
        assert!(matches!(
            decode_record(&[99, 0, 0, 0, 0]),
            Err(DecodeError::Unknown { what: "record type", .. })
        ));
        assert!(matches!(
            decode_record(&[1, 0, 0, 0, 0xff]),
            Err(DecodeError::TooLong { what: "record length", .. })
        ));
        assert!(matches!(
            decode_record(&[1, 1, 0, 0, 0, 1]),
            Err(DecodeError::ContentVersion { found: 1 })
        ));
    }

    fn encode(record: &Record<'_>) -> Vec<u8> {
        let mut bytes = Vec::new();
        let out = &mut bytes;
        match record {
            Record::Head(head) => head.encode(out),
            Record::Session(user, session) => session.encode(user, out),
            Record::Horizon(horizon) => horizon.encode(out),
            Record::KeyUsage(usage) => usage.encode(out),
            Record::Fingerprints(all) => Fingerprint::encode_all(all, out),
            Record::History(history) => history.encode(out),
            Record::Kept(kept) => kept.encode(out),
            Record::Branch(branch) => branch.encode(out),
            Record::UserName(name) => name.encode(out),
            Record::Change(extras, change) => change.encode(*extras, out),
            Record::Clocks(clocks) => clocks.encode(out),
            Record::Imported(imported) => imported.encode(out),
            Record::Archive(archive) => archive.encode(out),
            Record::Key(lease, key) => key.encode(*lease, out),
            Record::Lease(lease) => lease.encode(out),
            Record::Claim(claim) => claim.encode(out),
            Record::User(user) => user.encode(out),
            Record::LimitedName(name) => name.encode(out),
            Record::RoleStart(start) => start.encode(out),
        }
        bytes
    }

    proptest! {
        #[test]
        fn any_bytes_are_decoded_or_refused_without_a_panic(
            // Small bytes make valid lengths and tags.
            bytes in proptest::collection::vec(prop_oneof![9 => 0..2_u8, 1 => any::<u8>()], 0..80)
        ) {
            let _ = decode_record(&bytes);
            for code in record_type::HEAD..=record_type::DETAILED_CLAIM {
                let mut framed = Vec::new();
                encode_record(&mut framed, code, |out| out.extend_from_slice(&bytes));
                let Ok(Some((record, _))) = decode_record(&framed) else { continue };
                let again = encode(&record);
                // The other types have optional fields that may be spelt out although they are
                // empty, or records that a shorter type can hold.
                if (record_type::SESSION..=record_type::USER).contains(&code) {
                    prop_assert_eq!(&again, &framed);
                } else if !again.is_empty() {
                    prop_assert_eq!(decode_record(&again), Ok(Some((record, again.len()))));
                }
            }
        }
    }
}
