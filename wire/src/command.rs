//! The payloads of log entries. A client's write is copied from its request into every log. The
//! leader may add its author.

pub(crate) mod archive; // how far the archives reach
pub(crate) mod clock; // notes about the wall clock
pub mod decoded_op; // an operation with its transaction, decoded once
pub mod history; // compaction, and the size of the history
pub(crate) mod idempotency; // writes with an idempotency key
pub(crate) mod import; // keys from another store, with their revisions
pub(crate) mod key; // the limits of keys, and ranges of them
pub mod lease; // leases: keys that are deleted unless the lease is renewed
pub(crate) mod level; // the level of a cluster
pub mod lock; // named locks
pub(crate) mod member; // members, and what they announce
pub(crate) mod owned_op; // an operation that owns its keys and values
pub mod txn; // transactions
pub(crate) mod txn_builder; // builds a transaction of checks and writes
pub mod user; // users and their roles
pub mod write; // writes of one key, and conditions

use idempotency::IdempotencyKey;
pub use key::validate_key;
use lease::{LeaseOp, NewLease};
pub use level::{ClusterLevel, LEVEL_0_4, LEVEL_0_5, LEVEL_MAX, LEVEL_MIN};
use lock::LockOp;
pub use member::{Announce, Member, MemberRole};
use raft::{Index, NodeId};
use user::{Author, TokenHash, UserOp};
use write::{Condition, Write, validate_values};

use crate::Txn;
use crate::client::reasons::RejectedReason;
use crate::codec::{DecodeError, Field, Many, Name, Reader, newtypes, read_list, write_list};

/// Version of the encoding of commands and memberships: the first byte of each.
pub const COMMAND_VERSION: u8 = 1;

encoded! {
    /// A write operation of a client.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum Op<'a> {
        /// Writes or deletes one key.
        Key {
            /// The key to write or delete.
            key: &'a [u8],
            /// A condition that the key must meet. Otherwise nothing changes.
            only_if: Option<Condition<'a>>,
            /// The change to make to the key.
            write: Write<'a>,
        } = 1,
        /// Grants, renews or revokes a lease.
        Lease(LeaseOp) = 8,
        /// Acquires or queues for a lock, reserves a key prefix for a cache, or releases either.
        Lock(LockOp<'a>) = 10,
        /// Changes the users.
        User(UserOp<'a>) = 11,
        /// A transaction. Make it with `OwnedOp::from` or a `TxnBuilder`.
        Txn {
            /// The encoded [`Txn`].
            encoded: &'a [u8],
        } = 12,
        /// Compacts the key history, or sets its maximum size or age.
        History(history::HistoryOp) = 13,
        /// Imports a key from another store, or finishes such an import. Level 7.
        Import(import::ImportOp<'a>) = 14,
        /// Reports how far an archive reaches, or forgets one. Level 7.
        Archive(archive::ArchiveOp<'a>) = 15,
    }

    /// The payload of a command entry, after `COMMAND_VERSION`.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Command<'a> {
        /// A client's write.
        Write {
            /// Identifies the write, so that a retry is not executed again.
            write_id: WriteId,
            /// The operation to execute.
            op: Op<'a>,
        } = 1,
        /// Records a member's data directory id, addresses and highest supported feature level.
        Announce(Announce) = 2,
        /// Raises the cluster's feature level, or changes the upper limit that an admin has set for
        /// it.
        SetLevel(ClusterLevel) = 3,
        /// Advances cluster time (the replicated clock by which leases expire), and does nothing
        /// else. A leader logs it when a lease is due to expire.
        Expire = 4,
        /// Releases the reservations of key prefixes for client caches that are no longer used.
        EndCaches {
            /// The tokens of the cache reservations to release. Each is the log index at which one
            /// was made.
            tokens: Vec<Index> as Many,
        } = 5,
        /// Adds the user `admin`, who may do everything, if nobody is an admin of all keys yet.
        AddAdmin {
            /// The hash of the admin's token.
            token: TokenHash,
        } = 6,
        /// A client's write together with the client's identity, which becomes the owner of any
        /// lease or lock that the write creates. The leader makes it from a `Write`.
        WriteBy {
            /// The client that has sent the write.
            author: Author<'a>,
            /// Identifies the write, so that a retry is not executed again.
            write_id: WriteId,
            /// The operation to execute.
            op: Op<'a>,
        } = 7,
        /// Drops some old changes from the key history, when it exceeds its size or age limit.
        TrimHistory {
            /// The history size that the members' memory and disks allow from now on.
            budget: history::HistoryBudget,
        } = 8,
        /// A client's write with an idempotency key. The leader sets its author and its session.
        /// Below level 7 it logs a `Write` or `WriteBy` instead.
        KeyedWrite {
            /// The key by which the cluster recognises a retry.
            key: IdempotencyKey<'a>,
            /// The client that has sent the write.
            author: Author<'a>,
            /// The only write of the session that `key` and `op` give.
            write_id: WriteId,
            /// The operation to execute.
            op: Op<'a>,
        } = 9,
        /// Records a jump of the wall clock, or the beginning or end of a dispute about it. Level
        /// 7.
        Clock(clock::ClockNote) = 12,
        /// The write of a client that has a name, but needs no roles. The name goes into the key
        /// history, and owns nothing. The leader makes it from a `Write`. Level 7.
        OpenWrite {
            /// The name in the client's certificate, or that of the user with its token.
            user: &'a str as Name,
            /// The client's IP address, as in an `Author`.
            host: &'a str as Name,
            /// Identifies the write, so that a retry is not executed again.
            write_id: WriteId,
            /// The operation to execute.
            op: Op<'a>,
        } = 13,
    }

    /// Identifies a write, which takes effect once, however often it is sent.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct WriteId {
        /// The client's session.
        pub session: SessionId,
        /// A log index from before the session's first write, learnt from a node's `Welcome`. It
        /// tells a new session from an evicted one: an unknown session is refused if this index is
        /// not after the last activity of all evicted sessions.
        pub birth_index: Index,
        /// The number of the write in its session, from 1.
        pub seq: u64,
        /// The lowest sequence number in the session for which the client has no reply yet. The
        /// cluster drops the replies that it has kept for retries of earlier writes.
        pub first_unanswered: u64,
    }
}

/// Identifies a client's session. Drawn at random by the client.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct SessionId(pub u128);

newtypes! {
    SessionId(u128), "16", u128::read;
}

impl<'a> Op<'a> {
    /// Returns an operation that sets the value of a key.
    pub const fn put(key: &'a [u8], value: &'a [u8]) -> Op<'a> {
        Op::Key { key, only_if: None, write: Write::put(value) }
    }

    /// Returns an operation that sets the value of a key that is deleted when its lease expires.
    pub const fn put_leased(key: &'a [u8], value: &'a [u8], lease: NewLease) -> Op<'a> {
        Op::Key { key, only_if: None, write: Write::Put { lease: Some(lease), value } }
    }

    /// Returns a compare-and-swap, which sets the value of a key if the condition holds.
    pub const fn cas(key: &'a [u8], condition: Condition<'a>, value: &'a [u8]) -> Op<'a> {
        Op::Key { key, only_if: Some(condition), write: Write::put(value) }
    }

    /// Returns an operation that appends to the value of a key.
    pub const fn append(key: &'a [u8], value: &'a [u8]) -> Op<'a> {
        Op::Key { key, only_if: None, write: Write::Append { value } }
    }

    /// Returns an operation that removes a key.
    pub const fn delete(key: &'a [u8]) -> Op<'a> {
        Op::Key { key, only_if: None, write: Write::Delete }
    }

    /// Returns an operation that adds to the number that a key holds.
    pub const fn incr(key: &'a [u8], amount: i64) -> Op<'a> {
        Op::Key { key, only_if: None, write: Write::Incr { amount } }
    }

    /// Appends the encoded operation to `out`, without the header of a command.
    ///
    /// # Panics
    /// If the name of a user exceeds `NAME_LEN_MAX`, which [`Op::validate`] detects.
    pub fn encode(&self, out: &mut Vec<u8>) {
        Op::write(self, out);
    }

    /// Returns the key of an `Op::Key` or an imported key, or `None` for other operations.
    pub fn key(&self) -> Option<&'a [u8]> {
        match self {
            Op::Key { key, .. } | Op::Import(import::ImportOp::Key { key, .. }) => Some(key),
            _ => None,
        }
    }

    /// Returns whether the operation is of a kind that can write or delete keys.
    pub fn may_change_keys(&self) -> bool {
        self.key().is_some() || matches!(self, Op::Txn { .. } | Op::Lease(LeaseOp::Revoke { .. }))
    }

    /// Decodes the transaction of an `Op::Txn`, which allocates. Returns `None` for other
    /// operations, and if the bytes are malformed.
    #[inline]
    pub fn decode_txn(&self) -> Option<Txn<'a>> {
        if let Op::Txn { encoded } = self { Txn::decode(encoded).ok() } else { None }
    }

    /// Returns the keys that the operation may write by name, without those of deleted ranges.
    pub fn keys(&self) -> Vec<&'a [u8]> {
        let mut keys = Vec::new();
        self.decoded().for_each_write(|key, _| keys.push(key));
        keys
    }

    /// Checks the limits of key and values. This is separate from decoding, so that a client with
    /// too long a value gets a reply instead of a closed connection.
    ///
    /// # Errors
    /// The first limit that the operation violates, such as `KeyEmpty`, `ValueTooLong` or `Ttl`, or
    /// `Version` for a transaction that cannot be decoded.
    pub fn validate(&self) -> Result<(), RejectedReason> {
        match self {
            Op::Key { key, only_if, write } => write.validate(key).and(validate_values(only_if)),
            Op::Txn { encoded } => Txn::decode(encoded)?.validate(),
            Op::Archive(archive) => archive.validate(),
            Op::History(history) => history.validate(),
            Op::Import(import) => import.validate(),
            Op::Lease(lease) => lease.validate(),
            Op::Lock(lock) => lock.validate(),
            Op::User(user) => user.validate(),
        }
    }
}

impl<'a> Command<'a> {
    /// Returns the author, id and operation of a client's write, or `None` for other commands.
    #[inline(always)]
    pub fn into_write(self) -> Option<(Author<'a>, WriteId, Op<'a>)> {
        match self {
            Command::Write { write_id, op } => Some((Author::default(), write_id, op)),
            Command::WriteBy { author, write_id, op }
            | Command::KeyedWrite { author, write_id, op, .. } => Some((author, write_id, op)),
            Command::OpenWrite { host, write_id, op, .. } => {
                Some((Author { user: "", host }, write_id, op))
            }
            _ => None,
        }
    }

    /// Returns the name of the client that has sent a write, whether or not it needs roles. It is
    /// empty for an anonymous client, and for other commands.
    #[inline(always)]
    pub fn user(&self) -> &'a str {
        match *self {
            Command::KeyedWrite { key, author: Author { user: "", .. }, .. } => key.user,
            Command::WriteBy { author, .. } | Command::KeyedWrite { author, .. } => author.user,
            Command::OpenWrite { user, .. } => user,
            _ => "",
        }
    }

    /// Returns the key of a `KeyedWrite`, or `None` for other commands.
    #[inline(always)]
    pub fn idempotency_key(&self) -> Option<IdempotencyKey<'a>> {
        if let Command::KeyedWrite { key, .. } = self { Some(*key) } else { None }
    }

    /// Appends the command to `out`, as the payload of a log entry.
    ///
    /// # Panics
    /// If a name, an address or a version exceeds its [limit](crate::limits).
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(COMMAND_VERSION);
        Command::write(self, out);
    }

    /// Decodes the payload of a log entry, without copying keys or values.
    ///
    /// # Errors
    /// `Unknown` if a newer version wrote the command, and other errors if it is malformed.
    #[inline(always)]
    pub fn decode(bytes: &'a [u8]) -> Result<Command<'a>, DecodeError> {
        let mut reader = versioned(bytes)?;
        let command = Command::read(&mut reader, "command type")?;
        reader.finish()?;
        Ok(command)
    }
}

/// The capacity to reserve before encoding a command. Most are shorter, and so need only one
/// allocation.
pub(crate) const SHORT_COMMAND_LEN: usize = 128;

/// Appends the payload of a write, as in `Request::Write`.
///
/// # Panics
/// If the name of a user exceeds `NAME_LEN_MAX`, which [`Op::validate`] detects.
pub fn encode_write(write_id: &WriteId, op: &Op<'_>, out: &mut Vec<u8>) {
    out.reserve(SHORT_COMMAND_LEN);
    Command::Write { write_id: *write_id, op: *op }.encode(out);
}

/// Appends the payload of a membership entry. The ids must ascend, so that each membership has only
/// one encoding.
///
/// # Panics
/// If the ids do not ascend, or if a name, an address or the number of members exceeds its limit.
pub fn encode_membership(members: &[Member], out: &mut Vec<u8>) {
    assert!(
        members.is_sorted_by(|a, b| a.id < b.id),
        "the ids of a membership must ascend: {members:?}"
    );
    out.push(COMMAND_VERSION);
    write_list(members, out, Member::write);
}

/// Reads the payload of a membership entry.
///
/// # Errors
/// `Unknown` if a newer version wrote the payload, `OutOfRange` if the ids do not ascend, and other
/// errors if it is malformed.
pub fn decode_membership(bytes: &[u8]) -> Result<Vec<Member>, DecodeError> {
    let mut reader = versioned(bytes)?;
    let mut last = NodeId(0);
    let members = read_list(&mut reader, "members", |reader| Member::read_next(reader, &mut last))?;
    reader.finish()?;
    Ok(members)
}

/// Checks the format version in the first byte of a log entry's payload, and returns a reader for
/// the rest.
fn versioned(bytes: &[u8]) -> Result<Reader<'_>, DecodeError> {
    let mut reader = Reader::new(bytes);
    match reader.u8("command version")? {
        COMMAND_VERSION => Ok(reader),
        found => {
            Err(DecodeError::Unknown { what: "command version", offset: 0, found: found.into() })
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::{DiskId, Incarnation, Start};

    use super::*;
    use crate::command::lease::LeaseId;
    use crate::command::user::Role;
    use crate::hex::hex;
    use crate::limits::{COMMAND_LEN_MAX, FRAME_BODY_LEN_MAX, KEY_LEN_MAX, VALUE_LEN_MAX};

    const WRITE_ID: WriteId = WriteId {
        session: SessionId(0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100),
        birth_index: Index(0x11),
        seq: 0x22,
        first_unanswered: 0x21,
    };

    const HASH: TokenHash = TokenHash([7; 32]);

    fn assert_encoding(command: &Command<'_>, bytes: &str) {
        let mut out = Vec::new();
        command.encode(&mut out);
        assert_eq!(out, hex(bytes), "{command:?}");
        assert_eq!(Command::decode(&out).as_ref(), Ok(command));
    }

    #[test]
    fn the_encoding_of_commands_never_changes() {
        let write_id = "01 01 # version, write
            00 01 02 03 04 05 06 07 08 09 0a 0b 0c 0d 0e 0f # session
            1100000000000000 # birth index
            2200000000000000 # seq
            2100000000000000 # first unanswered
            ";
        let key = b"k".as_slice();
        let value = b"vw".as_slice();
        let lease = LeaseId::granted_at(Index(4));
        for (op, bytes) in [
            (Op::put(key, value), "01 01000000 6b 00 01 00 02000000 7677"),
            (Op::append(key, value), "01 01000000 6b 00 02 02000000 7677"),
            (Op::delete(key), "01 01000000 6b 00 03"),
            (Op::cas(key, Condition::Absent, value), "01 01000000 6b 01 00 01 00 02000000 7677"),
            (
                Op::cas(key, Condition::Value(b"x"), value),
                "01 01000000 6b 01 01 01000000 78 01 00 02000000 7677",
            ),
            (
                Op::cas(key, Condition::Version(0x33), value),
                "01 01000000 6b 01 02 3300000000000000 01 00 02000000 7677",
            ),
            (Op::incr(key, -2), "01 01000000 6b 00 04 feffffffffffffff"),
            (Op::Lease(LeaseOp::Grant { ttl_ms: 3 }), "08 01 0300000000000000"),
            (Op::Lease(LeaseOp::Keep { lease }), "08 02 0400000000000000"),
            (Op::Lease(LeaseOp::Revoke { lease }), "08 03 0400000000000000"),
            (
                crate::OwnedOp::delete_prefix(key).borrow().unwrap(),
                "0c 12000000 0000 0100 02 01000000 6b 01 01000000 6c 0000",
            ),
            (
                Op::Lock(LockOp::Claim {
                    name: key,
                    shared: true,
                    lease: NewLease::Ttl { ttl_ms: 3 },
                }),
                "0a 01 01000000 6b 01 01 0300000000000000",
            ),
            (
                Op::Lock(LockOp::ClaimWith(lock::NewClaim {
                    name: key,
                    shared: false,
                    lease: NewLease::Ttl { ttl_ms: 3 },
                    slots: Some(2),
                    value,
                })),
                "0a 04 01000000 6b 00 01 0300000000000000 01 02000000 02000000 7677",
            ),
            (
                Op::Lock(LockOp::Release { name: key, token: Index(5) }),
                "0a 02 01000000 6b 0500000000000000",
            ),
            (Op::User(UserOp::Add { name: "u" }), "0b 01 0100 75"),
            (Op::User(UserOp::Remove { name: "u" }), "0b 02 0100 75"),
            (
                Op::User(UserOp::Grant { name: "u", role: Role::Write, prefix: key }),
                "0b 03 0100 75 02 01000000 6b",
            ),
            (
                Op::User(UserOp::Revoke { name: "u", role: Role::Admin, prefix: b"" }),
                "0b 04 0100 75 03 00000000",
            ),
            (
                Op::User(UserOp::SetToken { name: "u", token: HASH }),
                &format!("0b 05 0100 75 {}", "07".repeat(32)),
            ),
            (
                Op::put_leased(key, value, NewLease::Ttl { ttl_ms: 3 }),
                "01 01000000 6b 00 01 01 01 0300000000000000 02000000 7677",
            ),
            (
                Op::Key {
                    key,
                    only_if: Some(Condition::Absent),
                    write: Write::Put { lease: Some(lease.into()), value },
                },
                "01 01000000 6b 01 00 01 01 02 0400000000000000 02000000 7677",
            ),
        ] {
            assert_encoding(
                &Command::Write { write_id: WRITE_ID, op },
                &format!("{write_id}{bytes}"),
            );
        }
        assert_encoding(&Command::Expire, "01 04");
        assert_encoding(&Command::AddAdmin { token: HASH }, &format!("01 06 {}", "07".repeat(32)));
        assert_encoding(
            &Command::EndCaches { tokens: vec![Index(7)] },
            "01 05 01000000 0700000000000000",
        );
        let announce = Announce {
            node: NodeId(2),
            disk_id: DiskId(1),
            client_addr: "c:1".into(),
            peer_addr: "p:22".into(),
            level: 1,
            start: Start { number: 3, incarnation: Incarnation(4) },
            refused_start: Some(Start { number: 5, incarnation: Incarnation(6) }),
        };
        assert_encoding(
            &Command::Announce(announce),
            "01 02 # version, announce
            0200000000000000 # node
            01000000000000000000000000000000 # disk id
            0300 633a31 # client addr
            0400 703a3232 # peer addr
            0100 03000000 0400000000000000 # level, start
            01 05000000 0600000000000000 # refused",
        );
    }

    #[test]
    fn the_encoding_of_a_membership_never_changes() {
        let members = [
            Member {
                id: NodeId(1),
                name: "n1".into(),
                peer_addr: "h:1".into(),
                role: MemberRole::Voter,
            },
            Member {
                id: NodeId(0x99),
                name: "n2".into(),
                peer_addr: "h:2".into(),
                role: MemberRole::Learner,
            },
        ];
        let mut out = Vec::new();
        encode_membership(&members, &mut out);
        let bytes = "01 0200 # version, count
            0100000000000000 01 0200 6e31 0300 683a31
            9900000000000000 00 0200 6e32 0300 683a32";
        assert_eq!(out, hex(bytes));
        assert_eq!(decode_membership(&out).unwrap(), members);
    }

    #[test]
    fn the_ids_of_a_membership_are_unique_and_sorted() {
        let two_ids = |a: &str, b: &str| {
            hex(&format!("01 0200 {a}00000000000000 01 0000 0000 {b}00000000000000 01 0000 0000"))
        };
        assert_eq!(decode_membership(&two_ids("01", "02")).unwrap().len(), 2);
        for (a, b) in [("01", "01"), ("02", "01")] {
            assert_eq!(
                decode_membership(&two_ids(a, b)),
                Err(DecodeError::OutOfRange { what: "id", offset: 16, found: 1 })
            );
        }
        assert_eq!(
            decode_membership(&two_ids("00", "01")),
            Err(DecodeError::OutOfRange { what: "id", offset: 3, found: 0 })
        );
    }

    #[test]
    fn a_newer_version_or_code_is_reported_as_unknown_not_as_malformed() {
        let mut bytes = Vec::new();
        encode_write(&WRITE_ID, &Op::cas(b"k", Condition::Absent, b""), &mut bytes);
        for (at, what, code) in [
            (0, "command version", 2),
            (1, "command type", 0xff),
            (42, "op", 0xff),
            (49, "only_if", 0xff),
            (50, "write", 0xff),
        ] {
            let mut newer = bytes.clone();
            newer[at] = code;
            assert_eq!(
                Command::decode(&newer),
                Err(DecodeError::Unknown { what, offset: at, found: code.into() })
            );
        }
        assert_eq!(
            decode_membership(&[2]),
            Err(DecodeError::Unknown { what: "command version", offset: 0, found: 2 })
        );
    }

    #[test]
    fn a_command_with_missing_or_trailing_bytes_is_an_error() {
        let mut bytes = Vec::new();
        encode_write(&WRITE_ID, &Op::put(b"key", b"value"), &mut bytes);
        for len in 0..bytes.len() {
            assert!(
                matches!(Command::decode(&bytes[..len]), Err(DecodeError::Truncated { .. })),
                "{len}"
            );
        }
        bytes.push(0);
        let offset = bytes.len() - 1;
        assert_eq!(Command::decode(&bytes), Err(DecodeError::TrailingBytes { offset, count: 1 }));
    }

    #[test]
    fn keys_and_values_are_valid_up_to_their_limits() {
        let bytes = vec![0; VALUE_LEN_MAX + 1];
        for (key_len, verdict) in [
            (0, Err(RejectedReason::KeyEmpty)),
            (1, Ok(())),
            (KEY_LEN_MAX - 1, Ok(())),
            (KEY_LEN_MAX, Ok(())),
            (KEY_LEN_MAX + 1, Err(RejectedReason::KeyTooLong)),
        ] {
            let key = &bytes[..key_len];
            assert_eq!(validate_key(key), verdict);
            for op in [
                Op::put(key, b""),
                Op::append(key, b""),
                Op::delete(key),
                Op::cas(key, Condition::Absent, b""),
                Op::incr(key, 0),
            ] {
                assert_eq!(op.validate(), verdict, "{key_len}");
            }
        }
        for (value_len, verdict) in [
            (0, Ok(())),
            (VALUE_LEN_MAX - 1, Ok(())),
            (VALUE_LEN_MAX, Ok(())),
            (VALUE_LEN_MAX + 1, Err(RejectedReason::ValueTooLong)),
        ] {
            let value = &bytes[..value_len];
            for op in [
                Op::put(b"k", value),
                Op::append(b"k", value),
                Op::cas(b"k", Condition::Version(1), value),
                Op::cas(b"k", Condition::Value(value), b""),
                Op::Key {
                    key: b"k",
                    only_if: Some(Condition::Value(value)),
                    write: Write::Put { lease: Some(NewLease::Ttl { ttl_ms: 60_000 }), value: b"" },
                },
            ] {
                assert_eq!(op.validate(), verdict, "{value_len}");
            }
        }
    }

    #[test]
    fn even_a_command_slightly_above_the_key_and_value_limits_fits_into_a_frame() {
        let bytes = vec![0; VALUE_LEN_MAX + 1];
        let mut out = Vec::new();
        let key = &bytes[..KEY_LEN_MAX];
        let value = &bytes[..VALUE_LEN_MAX];
        let name = "n".repeat(crate::limits::NAME_LEN_MAX);
        let op = Op::Key {
            key,
            only_if: Some(Condition::Value(value)),
            write: Write::Put { lease: Some(NewLease::Ttl { ttl_ms: 100 }), value },
        };
        let author = Author { user: &name, host: &name };
        let text = &bytes[..crate::limits::IDEMPOTENCY_KEY_LEN_MAX];
        let longest = IdempotencyKey { text, user: &name, ..IdempotencyKey::default() };
        Command::KeyedWrite { key: longest, author, write_id: WRITE_ID, op }.encode(&mut out);
        assert!(out.len() <= COMMAND_LEN_MAX && COMMAND_LEN_MAX - out.len() < 32, "{}", out.len());
        out.clear();
        encode_write(
            &WRITE_ID,
            &Op::cas(&bytes[..KEY_LEN_MAX + 1], Condition::Value(&bytes), &bytes),
            &mut out,
        );
        // The rest is for the fields around a command in a request or an append.
        assert!(out.len() + 128 <= FRAME_BODY_LEN_MAX);
    }
}
