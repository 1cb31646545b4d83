//! Messages between clients and nodes. Each request has an id; replies may come in any order.

pub mod health; // what is wrong with a node
pub mod page; // keys with their values, as of one position
pub mod range; // reads of the present and the past
pub mod reasons; // why a node refuses a request
pub mod status; // the status of a node
pub mod watch; // changes of keys

use page::{BackupPart, Page};
use raft::{Index, NodeId};
use reasons::{BusyReason, RejectedReason};
use status::NodeStatus;
use watch::{Change, Watch};

use crate::codec::{
    Address, DecodeError, Explanation, Field, Later, Many, Name, Reader, Reason, Rest, Variants,
};
use crate::command::CallId;
use crate::command::lease::{KeyLease, LeaseStatus};
use crate::command::lock::{ClaimState, LockClaim};
use crate::command::owned_op::OwnedOp;
use crate::command::user::{Holder, User, UserError};
use crate::frame::kind::Kind;
use crate::frame::{Frame, encode_frame};
use crate::hello::{MemberAddress, write_later_fields};
use crate::limits::{COMMAND_LEN_MAX, KEY_LEN_MAX};
use crate::{EventsPage, EventsRead, LeaseId, LeaseKeys, RangePage, RangeRead, validate_range};

encoded! {
    /// A request of a client.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Request<'a> {
        /// A write. The node checks the command and appends the same bytes to its log.
        Write {
            /// Encoded by `encode_write`.
            command: &'a [u8] as Rest,
        } = 1,
        /// A linearizable read of one key, from any node.
        Get {
            /// The key.
            key: &'a [u8],
        } = 2,
        /// The status of the node.
        Status = 3,
        /// The leader and the members that the node knows.
        Members = 4,
        /// A read of what this node has applied. The value may be old.
        GetStale {
            /// The key.
            key: &'a [u8],
        } = 5,
        /// Reads keys in byte order, as of one point in time. The reply is the first page.
        Scan(Scan<'a>) = 6,
        /// Reads the next page of a scan.
        ScanNext {
            /// From the last page.
            scan: u64,
        } = 7,
        /// Changes the membership. Only the leader can.
        ChangeMembers {
            /// If an earlier attempt may have made the change: a log index from before it. Then it
            /// is a success if the change is made.
            tried_after: Option<Index>,
            /// The change.
            change: MemberChange,
        } = 8,
        /// Hands leadership to another voter.
        TransferLeader {
            /// The name of that voter. `None`: the leader chooses.
            to: Option<String> as Option<Name>,
        } = 9,
        /// Keeps the level of the cluster at or below this one, or lets it rise again.
        PinLevel {
            /// `None`: the leader raises the level when all members support the next one.
            level: Option<u16>,
        } = 10,
        /// Reads several keys at one position. The reply is a `Page` with those that exist, in the
        /// order of the request.
        GetMany {
            /// Whether to read what this node has applied; otherwise the read is linearizable.
            stale: bool,
            /// The keys, at most `KEYS_MAX`.
            keys: Vec<&'a [u8]> as Keys,
        } = 11,
        /// Waits for changes of keys. The reply is `Changes` or `PositionGone`.
        Watch(Watch<'a>) = 12,
        /// Lists leases by id: all for a user who may read all keys, otherwise its own.
        Leases {
            /// Only those with a higher id; 0: all.
            after: u64,
        } = 13,
        /// Waits until a claim holds its lock. For that of a cache, the leader replies when it is
        /// unwanted or has ended. The reply is `Claim`.
        WaitLock {
            /// The name of the lock.
            name: &'a [u8],
            /// The token of the claim.
            token: Index,
            /// If nothing has changed after this time, the node replies all the same. It may do so
            /// earlier.
            wait_ms: u32,
            /// For that of a cache: the client reads no more under it, and never will again, so
            /// that the leader may end it.
            unused: bool,
        } = 14,
        /// Lists the claims of locks by name, those of a lock by token.
        Locks {
            /// The name of the first lock, included.
            from: &'a [u8],
            /// Only those of this lock with a higher token; 0: all.
            after: Index,
        } = 15,
        /// Lists the users by name.
        Users = 16,
        /// Asks which user this client is. It is a linearizable read. The reply is `Caller`.
        WhoAmI = 17,
        /// Reads the whole state at one position, part by part. A connection has one backup at a
        /// time.
        Backup {
            /// 0 begins a backup. Each further request has the next number.
            part: u64,
        } = 20,
        /// Reads a range of keys, now or in the past. The reply is `Range` or `PositionGone`.
        Range {
            /// Whether to read what this node has applied; otherwise the read is linearizable.
            stale: bool,
            /// The keys.
            read: RangeRead,
        } = 21,
        /// Reads or awaits changes with their records. The reply is `Events` or `PositionGone`.
        Events(EventsRead) = 22,
        /// Reads a lease and its keys.
        LeaseKeys {
            /// Its id.
            lease: LeaseId,
            /// The first key, included. `None`: no keys are wanted.
            from: Option<&'a [u8]>,
        } = 23,
    }

    /// A change of the membership. Members are named, because people make such changes.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum MemberChange {
        /// Adds a member. It becomes a voter when it has caught up.
        Add {
            /// Its name, which no member has.
            name: String as Name,
            /// Its address for peers, which no member has.
            peer_addr: String as Address,
            /// Whether it stays a learner.
            learner: bool,
        } = 1,
        /// Makes a learner a voter.
        Promote {
            /// Its name.
            name: String as Name,
            /// Even if it is behind, or if fewer than a majority of the new voters answer.
            force: bool,
        } = 2,
        /// Removes a member.
        Remove {
            /// Its name.
            name: String as Name,
            /// Even if fewer than a majority of the remaining voters answer.
            force: bool,
        } = 3,
        /// Removes a member and adds another in its place, which may have its name and address.
        Replace {
            /// The name of the old member.
            old: String as Name,
            /// The name of the new one.
            name: String as Name,
            /// The address for peers of the new one.
            peer_addr: String as Address,
            /// Even if the old one still answers, or if fewer than a majority of the remaining
            /// voters do.
            force: bool,
        } = 4,
    }

    /// The keys to read, and how.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Scan<'a> {
        /// Whether to read what this node has applied; otherwise the scan is linearizable.
        pub stale: bool,
        /// Whether to leave values empty.
        pub keys_only: bool,
        /// The start of the range, included.
        pub from: &'a [u8],
        /// The end of the range, excluded. `None`: no end.
        pub to: Option<&'a [u8]>,
        /// The maximum number of keys.
        pub limit: Option<u64>,
    }

    /// A reply of a node.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Reply {
        /// The write was executed at this position. A lost cas and the like is an outcome, too.
        /// Every retry of the call gets the same reply.
        Written(Written) = 1,
        /// The value of a key.
        Value {
            /// The log index at which it was read.
            position: Index,
            /// `None`: the key does not exist.
            value: Option<Value>,
        } = 2,
        /// The status of this node.
        Status(Box<NodeStatus>) = 3,
        /// The leader and the members that this node knows.
        Members {
            /// The leader; `None`: unknown.
            leader: Option<NodeId>,
            /// All members.
            members: Vec<MemberAddress>,
        } = 4,
        /// Not done, nothing appended. Ask the leader, if it is known.
        NotLeader {
            /// The leader; `None`: unknown.
            leader: Option<NodeId>,
            /// The leader's address for clients. Empty: unknown.
            client_addr: String as Address,
        } = 5,
        /// Not done, nothing appended. Try again later.
        Busy {
            /// The reason.
            reason: BusyReason as Reason,
        } = 6,
        /// Not done, nothing appended. The cluster is not formed yet.
        Forming {
            /// The names of the members that have not been up yet.
            missing: Vec<String> as Vec<Name>,
        } = 7,
        /// This attempt was appended, but another entry has replaced it, so it will never take
        /// effect. It is safe to retry.
        ///
        /// Present nodes never send it. Only a leader has pending writes, and only another leader
        /// can replace its entries; by then all of them were answered with `LeadershipLost`. A node
        /// still compares applied entries with the pending writes: if that order is ever broken,
        /// the client gets a reply that it may retry, not a false *done*.
        Replaced = 8,
        /// This attempt was appended and then leadership was lost, or it was forwarded and no reply
        /// came: it may still take effect. Retry with the same sequence number to find out.
        LeadershipLost = 9,
        /// Refused: the session was evicted, or is unknown and was born at or before the horizon.
        /// The write will never run.
        SessionExpired = 10,
        /// Refused for ever.
        Rejected {
            /// The reason.
            reason: RejectedReason as Reason,
        } = 11,
        /// The value of a key, as this node has applied it.
        StaleValue {
            /// Milliseconds since the node was up to date with its leader. `None`: not since it
            /// started.
            age_ms: Option<u64>,
            /// The log index at which it was read.
            position: Index,
            /// `None`: the key does not exist.
            value: Option<Value>,
        } = 12,
        /// A page of a scan.
        Page(Page) = 13,
        /// The node has dropped this scan: its client was too slow, or the node was restarted.
        /// Start a new one.
        ScanLost = 14,
        /// The membership was changed, or the level pinned.
        Changed {
            /// The log index of the change.
            position: Index,
        } = 15,
        /// Another node leads now.
        Transferred {
            /// The new leader.
            leader: NodeId,
        } = 16,
        /// The request is refused, and nothing was changed. Later versions may answer any request
        /// like this.
        Refused {
            /// For people: why, and what to do.
            message: String as Explanation,
            /// Whether the reason is that no role of the user allows it.
            denied: bool as Later<bool>,
        } = 17,
        /// Not done, nothing appended. This node cannot serve; others may.
        Unavailable {
            /// For people: why, and what to do.
            message: String as Explanation,
        } = 18,
        /// The changes of the watched keys after the position in the request.
        Changes {
            /// There are no others up to here, so this is the position for the next request.
            position: Index,
            /// In the order of the log. Those of one position are never divided between two
            /// replies.
            changes: Vec<Change> as Many,
        } = 19,
        /// This node no longer has the changes after the position in the request.
        PositionGone {
            /// It has those after this one.
            oldest: Index,
            /// Whether other nodes would say the same.
            everywhere: bool as Later<bool>,
        } = 20,
        /// Some leases.
        Leases {
            /// The log index at which they were read.
            position: Index,
            /// Whether there are no more.
            last: bool,
            /// By id.
            leases: Vec<LeaseStatus> as Many,
            /// The holder of each, in the same order.
            holders: Vec<Holder> as Later<Many>,
            /// The present cluster time, in milliseconds.
            time_ms: u64 as Later<u64>,
        } = 21,
        /// What has become of a claim.
        Claim {
            /// The log index at which it was read.
            position: Index,
            /// Whether it holds the lock.
            state: ClaimState,
        } = 22,
        /// Some claims of locks.
        Locks {
            /// The log index at which they were read.
            position: Index,
            /// Whether there are no more.
            last: bool,
            /// By name, those of a lock by token.
            claims: Vec<LockClaim> as Many,
            /// The holder of each, in the same order.
            holders: Vec<Holder> as Later<Many>,
            /// The present cluster time, in milliseconds.
            time_ms: u64 as Later<u64>,
        } = 23,
        /// All users.
        Users {
            /// The log index at which they were read.
            position: Index,
            /// By name.
            users: Vec<User> as Many,
        } = 24,
        /// The user of this client.
        Caller {
            /// `None`: it is not a user.
            user: Option<User>,
            /// Whether roles are enforced. Otherwise every client may do everything.
            enforced: bool,
        } = 25,
        /// A part of a backup.
        Backup(BackupPart) = 28,
        /// Keys of a range.
        Range(RangePage) = 29,
        /// Changes with their records.
        Events(EventsPage) = 30,
        /// A lease and its keys.
        LeaseKeys(LeaseKeys) = 31,
        /// A full transaction has taken effect. Every retry gets the same reads, or none.
        Transacted {
            /// Its outcome is `Decided`.
            written: Written,
            /// A page for each read that was taken. `None`: the history no longer has them.
            reads: Option<Vec<RangePage>> as Option<Many>,
        } = 32,
    }

    /// The result of a write.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Written {
        /// Whether it has changed anything, and if not, why.
        pub outcome: WriteOutcome,
        /// The key's version afterwards; 0 if the key does not exist. With `Decided`: the position
        /// of the last change of any key. With the error `PositionGone`: the oldest position.
        pub version: u64,
        /// The log index of the write.
        pub position: Index,
    }

    /// The outcome of a write. It is part of the replicated state, since replies are kept, so the
    /// codes never change.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum WriteOutcome {
        /// Put, append: done.
        Done = 1,
        /// Delete: the key is gone.
        Deleted = 2,
        /// Delete: the key did not exist.
        NotFound = 3,
        /// Cas: swapped.
        Swapped = 4,
        /// Cas: not as expected, nothing changed.
        NotSwapped = 5,
        /// Append: the value would become too long, nothing changed.
        ValueTooLong = 6,
        /// Incr: the sum, which is the new value.
        Incremented(i64) = 7,
        /// Incr: the value is not a 64-bit number, nothing changed.
        NotANumber = 8,
        /// Incr: the sum does not fit into 64 bits, nothing changed.
        Overflow = 9,
        /// Transaction: all checks held, and all writes have taken effect.
        Committed = 10,
        /// Transaction: this check did not hold, counted from 0. Nothing changed.
        CheckFailed(u16) = 11,
        /// Transaction or compaction: a step is impossible, so nothing changed.
        WriteFailed {
            /// Which one, counted from 0.
            write: u16,
            /// What made it impossible.
            error: WriteError,
        } = 12,
        /// The lease does not exist, or has ended. Nothing changed.
        LeaseNotFound = 13,
        /// Keys with a prefix: so many are gone.
        DeletedMany(u64) = 14,
        /// Lock: others hold it, so the claim waits. `Done`: it holds the lock.
        Waiting = 15,
        /// Lock: there is no claim with this token. Nothing changed.
        ClaimNotFound = 16,
        /// User: nothing changed.
        UserUnchanged(UserError) = 17,
        /// Full transaction: the chosen steps have taken effect.
        Decided {
            /// A bit for each transaction that was reached, in order from the lowest: whether its
            /// compares held.
            branches: u64,
            /// The number of keys that it has deleted.
            deleted: u32,
        } = 18,
        /// A lease with the chosen id exists. Nothing changed.
        LeaseExists = 19,
    }

    /// Why a write of a transaction is impossible.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum WriteError {
        /// Append: the value would become too long.
        ValueTooLong = 1,
        /// Incr: the value is not a 64-bit number.
        NotANumber = 2,
        /// Incr: the sum does not fit into 64 bits.
        Overflow = 3,
        /// The lease does not exist, or has ended.
        LeaseNotFound = 4,
        /// The key to update does not exist.
        KeyNotFound = 5,
        /// Another step writes or deletes the same key.
        KeyWrittenTwice = 6,
        /// It would examine more than `EXAMINED_MAX` keys, return more than `VALUES_LEN_MAX` bytes,
        /// or reach more than 64 transactions.
        TooLarge = 7,
        /// The history no longer has the position.
        PositionGone = 8,
        /// The log has not reached the position.
        NoSuchPosition = 9,
    }

    /// A value with its version.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Value {
        /// Grows by one with every write. A deleted and recreated key repeats no version.
        pub version: u64,
        /// The log index of the last write.
        pub modified: Index,
        /// The bytes.
        pub value: Vec<u8>,
        /// Its lease, if it has one.
        pub lease: Option<KeyLease> as Later<Option<KeyLease>>,
    }
}

impl Request<'_> {
    /// The memory of its keys and values, in bytes.
    pub fn content_len(&self) -> usize {
        match self {
            Request::GetMany { keys, .. } => {
                keys.iter().map(|key| size_of::<&[u8]>() + key.len()).sum()
            }
            Request::Scan(Scan { from, to, .. }) | Request::Watch(Watch { from, to, .. }) => {
                from.len() + to.map_or(0, <[u8]>::len)
            }
            Request::Range { read: RangeRead { from, to, .. }, .. }
            | Request::Events(EventsRead { from, to, .. }) => {
                from.len() + to.as_ref().map_or(0, Vec::len)
            }
            Request::Write { command } => command.len(),
            request => Request::longest_bytes(request),
        }
    }

    /// Checks the lengths of its fields, except those that decoding has checked. For the operation
    /// of a write see `Op::validate`.
    pub fn validate(&self) -> Result<(), RejectedReason> {
        let at_most = |len, max, reason| if len <= max { Ok(()) } else { Err(reason) };
        match self {
            Request::Get { key } | Request::GetStale { key } => crate::validate_key(key),
            Request::GetMany { keys, .. } => crate::validate_keys(keys),
            Request::Scan(Scan { from, to, .. }) | Request::Watch(Watch { from, to, .. }) => {
                validate_range(from, *to)
            }
            Request::Range { read: RangeRead { from, to, .. }, .. }
            | Request::Events(EventsRead { from, to, .. }) => validate_range(from, to.as_deref()),
            Request::LeaseKeys { from, .. } => validate_range(b"", *from),
            Request::WaitLock { name, .. } | Request::Locks { from: name, .. } => {
                at_most(name.len(), KEY_LEN_MAX, RejectedReason::KeyTooLong)
            }
            Request::Write { command } => {
                at_most(command.len(), COMMAND_LEN_MAX, RejectedReason::ValueTooLong)
            }
            Request::Status
            | Request::Members
            | Request::Users
            | Request::WhoAmI
            | Request::ScanNext { .. }
            | Request::Backup { .. }
            | Request::Leases { .. } => Ok(()),
            Request::ChangeMembers { .. }
            | Request::TransferLeader { .. }
            | Request::PinLevel { .. } => Ok(()),
        }
    }
}

/// Keys to read.
struct Keys;

impl<'a> Field<'a, Vec<&'a [u8]>> for Keys {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "count 2, then that many bytes";

    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<Vec<&'a [u8]>, DecodeError> {
        (0..u16::read(reader, what)?).map(|_| <&[u8]>::read(reader, what)).collect()
    }

    fn write(keys: &Vec<&'a [u8]>, out: &mut Vec<u8>) {
        u16::write(&u16::try_from(keys.len()).expect("the client has checked their number"), out);
        keys.iter().for_each(|key| <&[u8]>::write(key, out));
    }
}

/// Why a frame is not a valid request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    /// This version does not know the request. Answer `Rejected { Version }`.
    #[error("request {request_id} is of unknown type {code}")]
    Unknown {
        /// For the reply.
        request_id: u64,
        /// The type of the request.
        code: u8,
    },
    /// The frame is invalid. Close the connection.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Appends the frame.
pub fn encode_request(request_id: u64, request: &Request<'_>, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Request, |out| {
        u64::write(&request_id, out);
        Request::write(request, out);
    });
}

/// Appends the frame of a `Request::Write`. The command is encoded in place, which saves a copy of
/// the value.
pub fn encode_write_request(request_id: u64, call: &CallId, op: &OwnedOp, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Request, |out| {
        u64::write(&request_id, out);
        Request::write(&Request::Write { command: &[] }, out);
        op.encode_write(call, out);
    });
}

/// Returns a request with its id. The command of a write is not decoded: see `Command::decode`.
pub fn decode_request(frame: Frame<'_>) -> Result<(u64, Request<'_>), RequestError> {
    let mut reader = Reader::new(frame.expect(Kind::Request)?);
    let request_id = u64::read(&mut reader, "request_id")?;
    let code = reader.u8("request type")?;
    let request = Request::read_variant(code, &mut reader)?
        .ok_or(RequestError::Unknown { request_id, code })?;
    reader.finish()?;
    Ok((request_id, request))
}

/// Appends the frame.
pub fn encode_reply(request_id: u64, reply: &Reply, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Reply, |out| {
        u64::write(&request_id, out);
        Reply::write(reply, out);
        write_later_fields(out);
    });
}

/// Returns a reply with the id of its request. Bytes behind it are ignored: a later version may
/// have added fields there.
pub fn decode_reply(frame: Frame<'_>) -> Result<(u64, Reply), DecodeError> {
    let mut reader = Reader::new(frame.expect(Kind::Reply)?);
    let request_id = u64::read(&mut reader, "request_id")?;
    Ok((request_id, Reply::read(&mut reader, "reply type")?))
}

impl WriteOutcome {
    /// For traces and logs, such as `not_found`.
    pub fn name(self) -> &'static str {
        match self {
            WriteOutcome::Done => "done",
            WriteOutcome::Deleted => "deleted",
            WriteOutcome::NotFound => "not_found",
            WriteOutcome::Swapped => "swapped",
            WriteOutcome::NotSwapped => "not_swapped",
            WriteOutcome::ValueTooLong => "value_too_long",
            WriteOutcome::Incremented(_) => "incremented",
            WriteOutcome::NotANumber => "not_a_number",
            WriteOutcome::Overflow => "overflow",
            WriteOutcome::Committed => "committed",
            WriteOutcome::CheckFailed(_) => "check_failed",
            WriteOutcome::WriteFailed { .. } => "write_failed",
            WriteOutcome::LeaseNotFound => "lease_not_found",
            WriteOutcome::DeletedMany(_) => "deleted_many",
            WriteOutcome::Waiting => "waiting",
            WriteOutcome::ClaimNotFound => "claim_not_found",
            WriteOutcome::UserUnchanged(_) => "user_unchanged",
            WriteOutcome::Decided { branches, .. } if branches & 1 == 1 => "then",
            WriteOutcome::Decided { .. } => "else",
            WriteOutcome::LeaseExists => "lease_exists",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::page::Item;
    use crate::client::watch::ChangeKind;
    use crate::command::lease::LeaseId;
    use crate::hex::hex;

    const ID: u64 = 0x8877_6655_4433_2211;

    fn body(frame: &[u8]) -> &[u8] {
        &frame[crate::FRAME_HEADER_LEN..]
    }

    fn change(tried_after: Option<Index>, change: MemberChange) -> Request<'static> {
        Request::ChangeMembers { tried_after, change }
    }

    #[test]
    fn a_long_explanation_is_cut() {
        let message = "\u{2026}".repeat(1000);
        for reply in [
            Reply::Refused { message: message.clone(), denied: false },
            Reply::Unavailable { message: message.clone() },
        ] {
            let mut out = Vec::new();
            encode_reply(ID, &reply, &mut out);
            let read =
                decode_reply(Frame { kind: Kind::Reply, body: body(&out) }).expect("it is valid").1;
            let (Reply::Refused { message: cut, .. } | Reply::Unavailable { message: cut }) = read
            else {
                panic!("{read:?}")
            };
            assert!((1022..=1024).contains(&cut.len()) && message.starts_with(&cut), "{cut}");
        }
    }

    #[test]
    fn request_bytes_are_fixed_for_ever() {
        for (request, bytes) in [
            (Request::Write { command: b"abc" }, "01 616263"),
            (Request::Get { key: b"k" }, "02 01000000 6b"),
            (Request::Status, "03"),
            (Request::Members, "04"),
            (Request::GetStale { key: b"k" }, "05 01000000 6b"),
            (
                Request::Scan(Scan {
                    stale: false,
                    keys_only: true,
                    from: b"a",
                    to: Some(b"b"),
                    limit: Some(9),
                }),
                "06 00 01 01000000 61 01 01000000 62 01 0900000000000000",
            ),
            (
                Request::Scan(Scan {
                    stale: true,
                    keys_only: false,
                    from: b"",
                    to: None,
                    limit: None,
                }),
                "06 01 00 00000000 00 00",
            ),
            (Request::ScanNext { scan: 7 }, "07 0700000000000000"),
            (
                change(
                    None,
                    MemberChange::Add { name: "n4".into(), peer_addr: "h:4".into(), learner: true },
                ),
                "08 00 01 0200 6e34 0300 683a34 01",
            ),
            (
                change(Some(Index(9)), MemberChange::Promote { name: "n4".into(), force: false }),
                "08 01 0900000000000000 02 0200 6e34 00",
            ),
            (
                change(None, MemberChange::Remove { name: "n4".into(), force: true }),
                "08 00 03 0200 6e34 01",
            ),
            (
                change(
                    None,
                    MemberChange::Replace {
                        old: "n3".into(),
                        name: "n4".into(),
                        peer_addr: "h:4".into(),
                        force: false,
                    },
                ),
                "08 00 04 0200 6e33 0200 6e34 0300 683a34 00",
            ),
            (Request::PinLevel { level: Some(2) }, "0a 01 0200"),
            (
                Request::Watch(Watch {
                    from: b"a",
                    to: Some(b"b"),
                    since: Index(7),
                    keys_only: true,
                    wait_ms: 5000,
                }),
                "0c 01000000 61 01 01000000 62 0700000000000000 01 88130000",
            ),
            (Request::TransferLeader { to: None }, "09 00"),
            (Request::Leases { after: 7 }, "0d 0700000000000000"),
            (
                Request::WaitLock { name: b"k", token: Index(7), wait_ms: 5000, unused: true },
                "0e 01000000 6b 0700000000000000 88130000 01",
            ),
            (Request::Locks { from: b"k", after: Index(7) }, "0f 01000000 6b 0700000000000000"),
            (Request::TransferLeader { to: Some("n2".into()) }, "09 01 0200 6e32"),
        ] {
            let mut out = Vec::new();
            encode_request(ID, &request, &mut out);
            assert_eq!(body(&out), hex(&format!("1122334455667788 {bytes}")));
            assert_eq!(
                decode_request(Frame { kind: Kind::Request, body: body(&out) }),
                Ok((ID, request))
            );
        }
    }

    #[test]
    fn a_request_of_a_later_version_can_still_be_answered() {
        for code in ["00", "63", "ff"] {
            let bytes = hex(&format!("1122334455667788 {code} 616263"));
            let error = RequestError::Unknown { request_id: ID, code: bytes[8] };
            assert_eq!(decode_request(Frame { kind: Kind::Request, body: &bytes }), Err(error));
        }
        let short = DecodeError::Truncated { what: "request_id", offset: 0 };
        assert_eq!(decode_request(Frame { kind: Kind::Request, body: &[0; 7] }), Err(short.into()));
        let wrong = DecodeError::WrongKind { expected: Kind::Request, found: Kind::Raft };
        assert_eq!(decode_request(Frame { kind: Kind::Raft, body: &[0; 9] }), Err(wrong.into()));
    }

    fn pinned(reply: Reply, bytes: &str) {
        let mut out = Vec::new();
        encode_reply(ID, &reply, &mut out);
        assert_eq!(body(&out), hex(&format!("1122334455667788 {bytes}")));
        assert_eq!(decode_reply(Frame { kind: Kind::Reply, body: body(&out) }), Ok((ID, reply)));
    }

    #[test]
    fn reply_bytes_are_fixed_for_ever() {
        for (outcome, code) in [
            (WriteOutcome::Done, "01"),
            (WriteOutcome::Deleted, "02"),
            (WriteOutcome::NotFound, "03"),
            (WriteOutcome::Swapped, "04"),
            (WriteOutcome::NotSwapped, "05"),
            (WriteOutcome::ValueTooLong, "06"),
            (WriteOutcome::Incremented(-2), "07 feffffffffffffff"),
            (WriteOutcome::NotANumber, "08"),
            (WriteOutcome::Overflow, "09"),
            (WriteOutcome::LeaseNotFound, "0d"),
            (WriteOutcome::DeletedMany(2), "0e 0200000000000000"),
            (WriteOutcome::Waiting, "0f"),
            (WriteOutcome::ClaimNotFound, "10"),
        ] {
            let written = Written { outcome, version: 2, position: Index(3) };
            pinned(
                Reply::Written(written),
                &format!("01 {code} 0200000000000000 0300000000000000"),
            );
        }
        let position = Index(4);
        pinned(Reply::Value { value: None, position }, "02 0400000000000000 00");
        let value = Value { value: b"v".to_vec(), version: 2, modified: Index(3), lease: None };
        let value_bytes = "0200000000000000 0300000000000000 01000000 76 00";
        pinned(
            Reply::Value { value: Some(value.clone()), position },
            &format!("02 0400000000000000 01 {value_bytes}"),
        );
        pinned(
            Reply::StaleValue { value: Some(value), position, age_ms: None },
            &format!("0c 00 0400000000000000 01 {value_bytes}"),
        );
        let members =
            vec![MemberAddress { id: NodeId(5), name: "n5".into(), client_addr: "c:1".into() }];
        pinned(
            Reply::Members { leader: None, members },
            "04 00 0100 0500000000000000 0200 6e35 0300 633a31",
        );
        pinned(
            Reply::Members { leader: Some(NodeId(5)), members: Vec::new() },
            "04 01 0500000000000000 0000",
        );
        let not_leader = Reply::NotLeader { leader: Some(NodeId(5)), client_addr: "c:1".into() };
        pinned(not_leader, "05 01 0500000000000000 0300 633a31");
        pinned(Reply::NotLeader { leader: None, client_addr: String::new() }, "05 00 0000");
        for (reason, code) in [
            (BusyReason::Uncommitted, "01"),
            (BusyReason::Waiting, "02"),
            (BusyReason::Full, "03"),
            (BusyReason::NoSpace, "04"),
            (BusyReason::Log, "05"),
        ] {
            pinned(Reply::Busy { reason }, &format!("06 {code}"));
        }
        pinned(
            Reply::Forming { missing: vec!["n1".into(), "n2".into()] },
            "07 0200 0200 6e31 0200 6e32",
        );
        pinned(Reply::Replaced, "08");
        pinned(Reply::LeadershipLost, "09");
        pinned(Reply::SessionExpired, "0a");
        for (reason, code) in [
            (RejectedReason::KeyEmpty, "01"),
            (RejectedReason::KeyTooLong, "02"),
            (RejectedReason::ValueTooLong, "03"),
            (RejectedReason::Version, "04"),
            (RejectedReason::Sequence, "05"),
            (RejectedReason::Level, "06"),
            (RejectedReason::TooLarge, "07"),
            (RejectedReason::KeyWrittenTwice, "08"),
            (RejectedReason::Ttl, "09"),
            (RejectedReason::NoSuchPosition, "0a"),
            (RejectedReason::TtlsDiffer, "0b"),
        ] {
            pinned(Reply::Rejected { reason }, &format!("0b {code}"));
        }
        pinned(
            Reply::StaleValue { value: None, position, age_ms: Some(5) },
            "0c 01 0500000000000000 0400000000000000 00",
        );
        let lease = KeyLease { lease: LeaseId::granted_at(Index(5)), remaining_ms: 6 };
        let items = vec![Item {
            key: b"k".to_vec(),
            value: b"v".to_vec(),
            version: 2,
            modified: Index(7),
            lease: Some(lease),
        }];
        let page = Page { scan: 7, position, age_ms: None, last: true, items };
        pinned(
            Reply::Page(page),
            "0d 0700000000000000 0400000000000000 00 01 01000000 01000000 6b 0200000000000000 \
             0700000000000000 01000000 76 01000000 00000000 0500000000000000 0600000000000000",
        );
        let leases =
            vec![LeaseStatus { lease: lease.lease, ttl_ms: 7, remaining_ms: 6, key_count: 8 }];
        pinned(
            Reply::Leases { position, last: true, leases, holders: Vec::new(), time_ms: 0 },
            "15 0400000000000000 01 01000000 0500000000000000 0700000000000000 0600000000000000 \
             0800000000000000 00000000 0000000000000000",
        );
        pinned(Reply::ScanLost, "0e");
        pinned(Reply::Changed { position }, "0f 0400000000000000");
        pinned(Reply::Transferred { leader: NodeId(2) }, "10 0200000000000000");
        pinned(Reply::Refused { message: "no".into(), denied: true }, "11 0200 6e6f 01");
        pinned(Reply::Unavailable { message: "no".into() }, "12 0200 6e6f");
        let change = |kind| Change {
            position,
            kind,
            key: b"k".to_vec(),
            version: 2,
            value: b"v".to_vec(),
            leased: false,
        };
        for (kind, code) in [
            (ChangeKind::Put, "01"),
            (ChangeKind::Append, "02"),
            (ChangeKind::Delete, "03"),
            (ChangeKind::Expire, "04"),
        ] {
            pinned(
                Reply::Changes { position: Index(5), changes: vec![change(kind)] },
                &format!(
                    "13 0500000000000000 01000000 0400000000000000 {code} 01000000 6b \
                     0200000000000000 01000000 76 00"
                ),
            );
        }
        pinned(
            Reply::PositionGone { everywhere: false, oldest: position },
            "14 0400000000000000 00",
        );
    }

    #[test]
    fn unknown_replies_and_outcomes_are_errors() {
        for (bytes, what, offset, found) in [
            ("00", "reply type", 8, 0),
            ("63", "reply type", 8, 0x63),
            ("01 63 0200000000000000 0300000000000000", "outcome", 9, 0x63),
        ] {
            let bytes = hex(&format!("1122334455667788 {bytes}"));
            assert_eq!(
                decode_reply(Frame { kind: Kind::Reply, body: &bytes }),
                Err(DecodeError::Unknown { what, offset, found })
            );
        }
    }

    #[test]
    fn an_older_node_sends_no_leases() {
        let value = Value { value: b"v".to_vec(), version: 2, modified: Index(3), lease: None };
        let item = Item {
            key: b"k".to_vec(),
            value: b"v".to_vec(),
            version: 2,
            modified: Index(7),
            lease: None,
        };
        let page =
            Page { scan: 7, position: Index(4), age_ms: None, last: true, items: vec![item] };
        for (bytes, reply) in [
            (
                "02 0400000000000000 01 0200000000000000 0300000000000000 01000000 76",
                Reply::Value { value: Some(value), position: Index(4) },
            ),
            (
                "0d 0700000000000000 0400000000000000 00 01 01000000 01000000 6b 0200000000000000 \
                 0700000000000000 01000000 76",
                Reply::Page(page),
            ),
        ] {
            let bytes = hex(&format!("1122334455667788 {bytes}"));
            assert_eq!(decode_reply(Frame { kind: Kind::Reply, body: &bytes }), Ok((ID, reply)));
        }
    }

    #[test]
    fn reasons_and_fields_of_a_later_version_are_no_errors() {
        for (bytes, reply) in [
            ("06 99", Reply::Busy { reason: BusyReason::Other }),
            ("0b 99", Reply::Rejected { reason: RejectedReason::Other }),
            ("0f 0400000000000000 6d6f7265", Reply::Changed { position: Index(4) }),
        ] {
            let bytes = hex(&format!("1122334455667788 {bytes}"));
            assert_eq!(decode_reply(Frame { kind: Kind::Reply, body: &bytes }), Ok((ID, reply)));
        }
    }
}
