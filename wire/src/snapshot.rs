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
mod change; // the optional parts of a change, and the names of its users
mod idempotency; // the idempotency keys of the last hour

pub use access::{SavedLimitedName, SavedRoleStart};
pub use archive::SavedArchive;
use byteorder::{ByteOrder, LE};
pub use change::{ChangeExtras, SavedUserName, UserNumber};
pub use idempotency::{Fingerprint, SavedKeyUsage};
use raft::{DiskId, Index, NodeId, Start};

use crate::client::Written;
use crate::codec::{
    Address, DecodeError, Elsewhere, Field, Later, Name, Reader, Rest, Trailing, decode,
    decode_start, read_list, write_list,
};
use crate::command::import::ImportedRevisions;
use crate::command::lease::LeaseId;
use crate::command::lock::ClaimDetails;
use crate::command::user::{Holder, User};
use crate::command::{Announce, ClusterLevel, Member, SessionId, validate_key};
use crate::limits::{KEY_LEN_MAX, RECORD_LEN_MAX};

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

encoded! {
    /// The first record of a snapshot, with a summary of the state and the members.
    #[derive(Clone, PartialEq, Eq, Default, Debug)]
    pub struct SnapshotHead {
        /// The hash of the state machine that the snapshot holds, as `NodeStatus::state_digest`
        /// reports it.
        pub digest: u64,
        /// The last log index at which any evicted client session was active. An unknown session
        /// that began at or before it may have been evicted, so its writes are refused.
        pub horizon: Index,
        /// The highest version that any deleted key had. New keys start above it.
        pub deleted_version_max: u64,
        /// Number of sessions.
        pub session_count: u64,
        /// Number of keys.
        pub key_count: u64,
        /// The cluster's feature level, which selects the operations and formats that it may use.
        pub level: ClusterLevel,
        /// Whether every initial member has started and registered its data directory, so that the
        /// cluster serves. Once true, it stays true.
        pub formed: bool,
        /// Every member, in order of ids, with the data directory id and addresses that it has
        /// announced, if any.
        pub members: Vec<(Member, Option<Announce>)> as Members,
        /// The names of recently removed members, and the cluster's identifying hash if it was
        /// derived from a removed member.
        pub removed: SavedRemoval as Trailing<SavedRemoval>,
    }

    /// What a snapshot keeps about removed members: their names, and the cluster's identifying hash
    /// if it was derived from one of them.
    #[derive(Clone, PartialEq, Eq, Default, Debug)]
    pub struct SavedRemoval {
        /// The names of the last members that were removed and not added again, the latest last.
        pub names: Vec<String> as Vec<Name>,
        /// The [origin](crate::Origin) of the cluster: a hash that tells a recreated cluster from
        /// an earlier one with the same id. It is derived from the first member's disk id, and so
        /// is stored here only once that member is removed.
        pub origin: Option<u64> as Later<Option<u64>>,
    }

    /// A lease, as a snapshot stores it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SavedLease {
        /// The lease's id.
        pub id: LeaseId,
        /// How long the lease lasts without a renewal, in milliseconds.
        pub ttl_ms: u64,
        /// When the lease expires, in milliseconds of cluster time (the replicated clock by which
        /// leases expire).
        pub end_ms: u64,
        /// The log index at which the lease was granted or last renewed.
        pub renewed: Index,
        /// Whether the lease was created implicitly by a put or lock request with a TTL, and so is
        /// removed with the last key or lock that uses it.
        pub is_own: bool,
        /// Whether every writer may renew the lease, because it had no owner and no keys when a
        /// user first used it.
        pub stays_open: bool as Elsewhere,
        /// The client that has created the lease.
        pub holder: Holder as Trailing<Holder>,
    }

    /// A holder or waiter of a lock, or a cache's reservation of a key prefix, as a snapshot stores
    /// it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SavedClaim<'a> {
        /// The fencing token: the log index at which the client asked for the lock.
        pub token: Index,
        /// The lease whose expiry releases the lock, or removes the client from the lock's queue.
        pub lease: LeaseId,
        /// Whether others may hold the lock at the same time.
        pub shared: bool,
        /// Whether this is no ordinary lock, but a client cache's reservation of the keys that
        /// begin with `name`.
        pub cache: bool,
        /// The name of the lock.
        pub name: &'a [u8] as Key,
        /// The claim's slots and value.
        pub details: ClaimDetails as Elsewhere,
        /// The client that holds or awaits the lock.
        pub holder: Holder as Trailing<Holder>,
    }

    /// A client's session as a snapshot stores it, with the replies that are kept to answer retries
    /// of its writes.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SavedSession {
        /// The session's id, which its client has drawn at random.
        pub id: SessionId,
        /// The log index of the session's last write.
        pub last_active_index: Index,
        /// The time of the session's last write, in milliseconds of cluster time (the replicated
        /// clock by which leases expire).
        pub last_active_ms: u64,
        /// The lowest sequence number for which the client has no reply yet.
        pub first_unanswered: u64,
        /// The replies that are kept to answer retries, in the order in which their writes ran,
        /// each with its sequence number minus `first_unanswered`.
        pub replies: Vec<(u8, Written)> as Replies,
    }

    /// A snapshot record that says up to which log index a user's sessions may have been evicted
    /// because the session table was full.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SavedHorizon {
        /// The user's name.
        pub user: String as Name,
        /// The last index at which an evicted session of this user was active. An unknown session
        /// that began at or before that index is refused.
        pub horizon: Index,
    }

    /// When a key was created, and how often it was written since.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Generation {
        /// The log index of the write that created the key.
        pub created: Index,
        /// The number of writes since the key was created, including the first.
        pub writes: u64,
    }

    /// The settings and counters of the key history.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct SavedHistory {
        /// The configured size of the history, in bytes. `None`: the default.
        pub budget: Option<u64>,
        /// The log index of the last change of any key.
        pub revision: Index,
        /// The log position before which the last explicit compaction has dropped the key history.
        pub compacted: Index,
        /// The size of all changes that were ever added to the key history, in bytes.
        pub added_bytes: u64,
        /// For how long changes are kept, in milliseconds. `None`: the default.
        pub age_ms: Option<u64> as Trailing<Option<u64>>,
    }

    /// What the leaders have logged about the wall clock.
    #[derive(Clone, Default, PartialEq, Eq, Debug)]
    pub struct SavedClocks {
        /// The boot time in the last note of an agreed time.
        pub boot: Option<crate::BootTime>,
        /// The period since the last jump of the clock.
        pub present: crate::OpenPeriod,
        /// The period since the members' clocks began to disagree, while they still do.
        pub dispute: Option<crate::OpenPeriod>,
        /// The periods that have ended, the oldest first.
        pub periods: Vec<crate::ClockPeriod> as crate::codec::Many,
    }

    /// A log position with its wall time.
    #[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub struct Dated {
        /// The log index.
        pub position: Index,
        /// The leader's wall time, in milliseconds since 1970.
        pub wall_ms: u64,
    }

    /// The range of changes that the key history retains, and the limits of its size.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct SavedRetention {
        /// The history size that the members' memory and disks allow.
        pub budget: crate::HistoryBudget,
        /// The log position up to which no key has a history, because of a compaction or a restore.
        pub start: Dated,
        /// The wall time of the first log entry that had one, in milliseconds since 1970. It bounds
        /// the reported age of the key history.
        pub first_wall_ms: u64,
        /// The wall time of the last change of any key, in milliseconds since 1970.
        pub wall_ms: u64,
        /// The boundary between the key history's recent changes, which are complete, and its older
        /// ones, of which some may be dropped. It is the `SavedChange::offset` of the last change
        /// that became an older one.
        pub older_offset: u64,
        /// The log index of the last change that has left the key history's complete record of
        /// recent changes.
        pub older_position: Index,
        /// The time of the last change that has left the key history's complete record of recent
        /// changes, in milliseconds of cluster time (the replicated clock by which leases expire).
        pub older_time_ms: u64,
    }

    /// A node of the tree in which the key history groups its older changes by key prefix. In a
    /// snapshot, the records of its changes or of its child nodes follow it.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedBranch<'a> {
        /// The depth of this branch in the key history's prefix tree: the number of its ancestors.
        pub depth: u16,
        /// Whether this branch of the key history's prefix tree covers only the key that equals
        /// `prefix`, and not all keys that begin with it.
        pub is_key: bool,
        /// The log position up to which the key history may have dropped changes of the keys with
        /// this prefix.
        pub lost: Option<Dated>,
        /// The prefix that all keys in this branch of the key history's prefix tree share.
        pub prefix: &'a [u8],
    }

    /// One change of a key in the key history, as a snapshot stores it.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedChange<'a> {
        /// The total size in bytes of all changes ever added to the key history, up to and
        /// including this one. It orders the changes.
        pub offset: u64,
        /// The change's log index and wall time.
        pub at: Dated,
        /// When the key was changed, in milliseconds of cluster time (the replicated clock by which
        /// leases expire).
        pub time_ms: u64,
        /// The kind of change.
        pub kind: crate::ChangeKind,
        /// For an append: the length of the value before it.
        pub kept_len: u32,
        /// The key that has changed.
        pub key: &'a [u8] as Key,
        /// The key's record before the change, or `None` if it did not exist.
        pub old: Option<SavedOldValue<'a>>,
    }

    /// The value and metadata that a key had before a change in the key history.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedOldValue<'a> {
        /// The old record's version.
        pub version: u64,
        /// The log index of the old record's last write.
        pub modified: Index,
        /// When the key was created, and how often it had been written.
        pub generation: Generation,
        /// The old record's lease.
        pub lease: Option<LeaseId>,
        /// CRC-32C of the whole value.
        pub checksum: u32,
        /// The old value. It is empty for an append, whose new value begins with the old one.
        pub value: &'a [u8] as Rest,
    }

    /// A key with its value.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedKey<'a> {
        /// The key's version, which grows by one with every write. See
        /// `SnapshotHead::deleted_version_max`.
        pub version: u64,
        /// The log index of the last write.
        pub modified: Index,
        /// When the key was created, or `None` if its last write has created it.
        pub generation: Option<Generation> as Elsewhere,
        /// The bytes of the key.
        pub key: &'a [u8] as Key,
        /// The key's value.
        pub value: &'a [u8] as Rest,
    }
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

impl SnapshotHead {
    /// Appends this summary of the state to `out` as the first record of a snapshot.
    ///
    /// # Panics
    /// If a text or a list exceeds its [limit](crate::limits).
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::HEAD, |out| {
            out.push(CONTENT_VERSION);
            SnapshotHead::write(self, out);
        });
    }
}

impl SavedSession {
    /// Returns the sequence number of a write whose reply is kept for retries, given its distance
    /// from `first_unanswered`.
    pub fn seq(&self, ahead: u8) -> u64 {
        self.first_unanswered.saturating_add(ahead.into())
    }

    /// Appends the session to `out` as a snapshot record. `user` owns the session, or is empty.
    ///
    /// # Panics
    /// If a name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, user: &str, out: &mut Vec<u8>) {
        let code = if user.is_empty() { record_type::SESSION } else { record_type::USER_SESSION };
        encode_record(out, code, |out| {
            Trailing::<Name>::write(&user, out);
            SavedSession::write(self, out);
        });
    }
}

impl SavedHorizon {
    /// Appends the user's name and the last log index of its evicted sessions to `out` as a
    /// snapshot record.
    ///
    /// # Panics
    /// If a name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::HORIZON, |out| SavedHorizon::write(self, out));
    }
}

impl SavedKey<'_> {
    /// Appends the key and its lease to `out`, as the shortest type of snapshot record that can
    /// hold them.
    pub fn encode(&self, lease: Option<LeaseId>, out: &mut Vec<u8>) {
        if let Some(generation) = &self.generation {
            return encode_record(out, record_type::REWRITTEN_KEY, |out| {
                Option::<LeaseId>::write(&lease, out);
                Generation::write(generation, out);
                SavedKey::write(self, out);
            });
        }
        let code = if lease.is_some() { record_type::LEASED_KEY } else { record_type::KEY };
        encode_record(out, code, |out| {
            if let Some(lease) = &lease {
                LeaseId::write(lease, out);
            }
            SavedKey::write(self, out);
        });
    }
}

impl SavedHistory {
    /// Appends the history's settings and counters to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::HISTORY, |out| SavedHistory::write(self, out));
    }
}

impl SavedRetention {
    /// Appends the key history's extent and size limits to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::RETENTION, |out| SavedRetention::write(self, out));
    }
}

impl SavedBranch<'_> {
    /// Appends this node of the key history's prefix tree to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::BRANCH, |out| SavedBranch::write(self, out));
    }
}

impl SavedClocks {
    /// Appends the record of the wall clock to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::CLOCKS, |out| SavedClocks::write(self, out));
    }
}

impl ImportedRevisions {
    /// Appends these revisions to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::IMPORTED, |out| ImportedRevisions::write(self, out));
    }
}

impl SavedLease {
    /// Appends the lease to `out` as a snapshot record.
    ///
    /// # Panics
    /// If a name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let code = if self.stays_open { record_type::OPEN_LEASE } else { record_type::LEASE };
        encode_record(out, code, |out| SavedLease::write(self, out));
    }
}

impl SavedClaim<'_> {
    /// Appends this holder or waiter of a lock to `out` as a snapshot record.
    ///
    /// # Panics
    /// If a name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let is_plain = self.details == ClaimDetails::default();
        let code = if is_plain { record_type::CLAIM } else { record_type::DETAILED_CLAIM };
        encode_record(out, code, |out| {
            Trailing::<ClaimDetails>::write(&self.details, out);
            SavedClaim::write(self, out);
        });
    }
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
            Record::Claim(SavedClaim { details, ..SavedClaim::read(&mut reader, "claim")? })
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

/// The encoding of a snapshot's list of members, each with its `Announce`. It leaves out what that
/// would repeat: the node id, and the peer address if it equals the member's.
struct Members;

impl Field<'_, Vec<(Member, Option<Announce>)>> for Members {
    fn read(
        reader: &mut Reader<'_>,
        what: &'static str,
    ) -> Result<Vec<(Member, Option<Announce>)>, DecodeError> {
        let mut last = NodeId(0);
        read_list(reader, what, |reader| {
            let member = Member::read_next(reader, &mut last)?;
            if !bool::read(reader, "announcement")? {
                return Ok((member, None));
            }
            let announce = Announce {
                node: member.id,
                disk_id: DiskId::read(reader, "disk_id")?,
                client_addr: Address::read(reader, "client_addr")?,
                peer_addr: Option::<Address>::read(reader, "announced peer_addr")?
                    .unwrap_or_else(|| member.peer_addr.clone()),
                level: u16::read(reader, "level")?,
                start: Start::read(reader, "start")?,
                refused_start: Option::<Start>::read(reader, "refused_start")?,
            };
            Ok((member, Some(announce)))
        })
    }

    fn write(members: &Vec<(Member, Option<Announce>)>, out: &mut Vec<u8>) {
        write_list(members, out, |(member, announced), out| {
            Member::write(member, out);
            bool::write(&announced.is_some(), out);
            if let Some(Announce {
                node: _,
                disk_id,
                client_addr,
                peer_addr,
                level,
                start,
                refused_start,
            }) = announced
            {
                DiskId::write(disk_id, out);
                Address::write(client_addr, out);
                Option::<Address>::write(
                    &(*peer_addr != member.peer_addr).then(|| peer_addr.clone()),
                    out,
                );
                u16::write(level, out);
                Start::write(start, out);
                Option::<Start>::write(refused_start, out);
            }
        });
    }
}

/// The encoding of the replies that a session keeps for retries, with their sequence numbers. The
/// list has no count, and extends to the end of the record.
struct Replies;

impl Field<'_, Vec<(u8, Written)>> for Replies {
    fn read(reader: &mut Reader<'_>, _: &'static str) -> Result<Vec<(u8, Written)>, DecodeError> {
        let mut replies = Vec::new();
        while !reader.is_empty() {
            replies.push((reader.u8("seq")?, Written::read(reader, "reply")?));
        }
        Ok(replies)
    }

    fn write(replies: &Vec<(u8, Written)>, out: &mut Vec<u8>) {
        for (seq, written) in replies {
            out.push(*seq);
            Written::write(written, out);
        }
    }
}

/// The encoding of a key, whose length is checked when it is decoded.
struct Key;

impl<'a> Field<'a, &'a [u8]> for Key {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let offset = reader.offset();
        let key = <&[u8]>::read(reader, what)?;
        let is_valid = validate_key(key).is_ok();
        if is_valid {
            Ok(key)
        } else {
            Err(DecodeError::TooLong { what, offset, found: key.len(), max: KEY_LEN_MAX })
        }
    }

    fn write(key: &&'a [u8], out: &mut Vec<u8>) {
        <&[u8]>::write(key, out);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use raft::Incarnation;

    use super::*;
    use crate::client::WriteOutcome;
    use crate::command::MemberRole;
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

    proptest! {
                #[test]
                fn any_bytes_are_decoded_or_refused_without_a_panic(
                    bytes in proptest::collection::vec(any::<u8>(), 0..80), code in 1u8..=7
                ) {
                    let _ = decode_record(&bytes);
                    let mut framed = vec![code];
                    framed.extend_from_slice(&u32::try_from(bytes.len()).unwrap().to_le_bytes());
                    framed.extend_from_slice(&bytes);
                    if let Ok(Some((record, len))) = decode_record(&framed) {
                        let mut again = Vec::new();
                        match record {
                            Record::Head(head) => head.encode(&mut again),
                            Record::Session(user, session) => session.encode(&user, &mut again),
                            Record::Horizon(horizon) => horizon.encode(&mut again),
                        Record::KeyUsage(usage) => usage.encode(&mut again),
                        Record::Fingerprints(all) => Fingerprint::encode_all(&all, &mut again),
                            Record::History(history) => history.encode(&mut again),
                            Record::Kept(kept) => kept.encode(&mut again),
                            Record::Branch(branch) => branch.encode(&mut again),
                            Record::UserName(name) => name.encode(&mut again),
                            Record::Change(extras, change) => change.encode(extras, &mut again),
        Record::Clocks(clocks) => clocks.encode(&mut again),
                            Record::Imported(imported) => imported.encode(&mut again),
    Record::Archive(archive) => archive.encode(&mut again),
                            Record::Key(lease, key) => key.encode(lease, &mut again),
                            Record::Lease(lease) => lease.encode(&mut again),
                            Record::Claim(claim) => claim.encode(&mut again),
                            Record::User(user) => user.encode(&mut again),
                            Record::LimitedName(name) => name.encode(&mut again),
                            Record::RoleStart(start) => start.encode(&mut again),
                        }
                        // An announced address that equals the initial one may be included.
                        // Everything else has only one encoding.
                        prop_assert!(again == framed[..len] || code == 1);
                    }
                }
            }
}
