//! Messages between clients and nodes. Each request has an id; replies may come in any order.

pub mod query; // reads
pub mod range; // reads of the present and the past
pub mod reasons; // why a node refuses a request
pub mod status; // the status of a node
pub mod watch; // changes of keys

use query::{BackupPart, LogPage, Query};
use raft::{Index, NodeId};
use reasons::{BusyReason, RejectedReason};
use status::NodeStatus;

use crate::codec::{
    Address, DecodeError, Explanation, Field, Many, Name, Reader, Reason, Rest, Trailing,
};
use crate::command::WriteId;
use crate::command::lease::LeaseStatus;
use crate::command::lock::{self, ClaimDetails, ClaimState, LockClaim};
use crate::command::owned_op::OwnedOp;
use crate::command::user::{Holder, User, UserError};
use crate::frame::kind::Kind;
use crate::frame::{Frame, encode_frame};
use crate::hello::MemberAddress;
use crate::limits::COMMAND_LEN_MAX;
use crate::{EventsPage, KeyRecord, LeaseKeys, RangePage};

encoded! {
    /// A request of a client.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Request<'a> {
        /// A write. The node checks the command and appends the same bytes to its log.
        Write {
            /// The command, as `encode_write` has encoded it.
            command: &'a [u8] as Rest,
        } = 1,
        /// A read, which any node can answer.
        Read(Query) = 2,
        /// Asks for the status of the node.
        Status = 3,
        /// Asks for the leader and the members that the node knows.
        Members = 4,
        /// Changes the membership. Only the leader can.
        ChangeMembers {
            /// Set on a retry whose earlier attempt may already have changed the membership: a log
            /// index from before that attempt. The request then also succeeds if the change is
            /// already made.
            tried_after: Option<Index>,
            /// The change to make.
            change: MemberChange,
            /// The highest log index that the client knows. If the members have changed since, the
            /// reply is `PositionGone`, so a delayed copy cannot hit a later member of that name.
            known: Index,
        } = 8,
        /// Hands leadership to another voter.
        TransferLeader {
            /// The name of the voter that should lead. `None`: the leader chooses.
            to: Option<String> as Option<Name>,
        } = 9,
        /// Sets or removes an upper limit for the cluster's feature level, which selects the
        /// operations and formats that it may use.
        PinLevel {
            /// The highest feature level allowed. `None`: the leader raises the level when all
            /// members support the next one.
            level: Option<u16>,
        } = 10,
    }

    /// A change of the membership. Members are identified by name and not by id, because people
    /// make such changes.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum MemberChange {
        /// Adds a member. It becomes a voter when it has caught up.
        Add {
            /// The new member's name, which must be unique.
            name: String as Name,
            /// The new member's address for peers, which must be unique.
            peer_addr: String as Address,
            /// Whether the member stays a learner.
            learner: bool,
        } = 1,
        /// Makes a learner a voter.
        Promote {
            /// The member's name.
            name: String as Name,
            /// Whether to promote the learner even if it is behind, or if fewer than a majority of
            /// the new voters answer.
            force: bool,
        } = 2,
        /// Removes a member.
        Remove {
            /// The member's name.
            name: String as Name,
            /// Whether to remove the member even if fewer than a majority of the remaining voters
            /// answer.
            force: bool,
        } = 3,
        /// Removes a member and adds another in its place, which may have its name and address.
        Replace {
            /// The name of the old member.
            old: String as Name,
            /// The name of the new member.
            name: String as Name,
            /// The address for peers of the new member.
            peer_addr: String as Address,
            /// Whether to proceed even if the old member still answers, or if fewer than a majority
            /// of the remaining voters do.
            force: bool,
        } = 4,
    }

    /// A reply of a node.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Reply {
        /// The write was executed. Its outcome may still be negative, as for a failed
        /// compare-and-swap. Every retry of the write gets the same reply.
        Written(Written) = 1,
        /// The reply to a `Get`.
        Records {
            /// The log index at which the keys were read.
            position: Index,
            /// For a stale read: milliseconds since the node was up to date with its leader, if it
            /// has been since its start.
            age_ms: Option<u64>,
            /// The keys that exist, in the order of the request.
            records: Vec<KeyRecord> as Many,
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
        /// The request was not executed, because this node is not the leader. Ask the leader, if it
        /// is known.
        NotLeader {
            /// The leader; `None`: unknown.
            leader: Option<NodeId>,
            /// The leader's address for clients. Empty: unknown.
            client_addr: String as Address,
        } = 5,
        /// The request was not executed, because the node cannot accept it at present. Try again
        /// later.
        Busy {
            /// Why the node cannot accept the request.
            reason: BusyReason as Reason,
        } = 6,
        /// The request was not executed, because the cluster is new, and still waits for all its
        /// initial members to start.
        Forming {
            /// The names of the members that have not been up yet.
            missing: Vec<String> as Vec<Name>,
        } = 7,
        /// The write was appended, but another entry has replaced it, so this attempt never takes
        /// effect. It is safe to retry.
        ///
        /// Present nodes never send it. Only a leader has pending writes, and only another leader
        /// can replace its entries; by then all of them were answered with `LeadershipLost`. A node
        /// still compares applied entries with the pending writes: if that order is ever broken,
        /// the client gets a reply that it may retry, not a false *done*.
        Replaced = 8,
        /// The write was appended and then leadership was lost, or it was forwarded and no reply
        /// came: it may still take effect. Retry with the same sequence number to find out.
        LeadershipLost = 9,
        /// The write is refused and will never run, because the cluster has evicted the client's
        /// session, by which it recognises retries. An unknown session also gets this reply if it
        /// is old enough to have been evicted.
        SessionExpired = 10,
        /// The request is invalid, so a retry would be rejected again.
        Rejected {
            /// What is wrong with the request.
            reason: RejectedReason as Reason,
        } = 11,
        /// The node has dropped the state of this scan, a range read of several pages: its client
        /// was too slow, or the node was restarted. Start a new one.
        ScanLost = 14,
        /// The requested change of the membership, or of the limit on the cluster's feature level,
        /// was made.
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
            /// An explanation for the user, with advice on what to do.
            message: String as Explanation,
            /// Whether the request was refused because the user's roles do not allow it.
            denied: bool,
        } = 17,
        /// The request was not executed, because this node cannot serve clients. Other nodes may.
        Unavailable {
            /// An explanation for the user, with advice on what to do.
            message: String as Explanation,
        } = 18,
        /// This node's key history no longer reaches back to the log position in the request. As a
        /// reply to `ChangeMembers` it means that nothing was changed: repeat the request with its
        /// field `known` set to `oldest`.
        PositionGone {
            /// The oldest log position after which the node still has all changes of keys.
            oldest: Index,
            /// Whether all nodes have dropped the requested part of the key history, so that asking
            /// another is useless.
            everywhere: bool,
        } = 20,
        /// A page of the list of leases.
        Leases {
            /// The log index at which the leases were read.
            position: Index,
            /// Whether this is the last page.
            last: bool,
            /// The leases, sorted by id.
            leases: Vec<LeaseStatus> as Many,
            /// The client that has created each lease, in the order of `leases`.
            holders: Vec<Holder> as Many,
            /// The present cluster time (the replicated clock by which leases expire), in
            /// milliseconds.
            time_ms: u64,
        } = 21,
        /// The reply to `WaitLock`: whether the client's claim (a place in a lock's queue) holds
        /// the lock by now.
        Claim {
            /// The log index at which the state of the lock was read.
            position: Index,
            /// Whether the client holds the lock, still waits for it, or has lost its place in the
            /// queue.
            state: ClaimState,
            /// The claim's slots and value.
            details: ClaimDetails as Trailing<ClaimDetails>,
        } = 22,
        /// A page of the list of the holders and waiters of all locks.
        Locks {
            /// The log index at which the locks were read.
            position: Index,
            /// Whether this is the last page.
            last: bool,
            /// The holders and waiters of locks, sorted by lock name and then by fencing token.
            claims: Vec<LockClaim> as Many,
            /// The client that has made each of the lock requests in `claims`, in the same order.
            holders: Vec<Holder> as Many,
            /// The present cluster time (the replicated clock by which leases expire), in
            /// milliseconds.
            time_ms: u64,
        } = 23,
        /// The list of all users, in reply to `Query::Users`.
        Users {
            /// The log index at which the users were read.
            position: Index,
            /// The users, sorted by name.
            users: Vec<User> as Many,
        } = 24,
        /// The user as whom the client is logged in, in reply to `WhoAmI` or `WhoIs`.
        Caller {
            /// The user, or `None` if the credentials belong to no user.
            user: Option<User>,
            /// Whether this client needs roles. Otherwise it may do everything.
            enforced: bool,
        } = 25,
        /// A part of a backup.
        Backup(BackupPart) = 28,
        /// A page of the keys in a range.
        Range(RangePage) = 29,
        /// A page of changes of keys, in reply to `Query::Events`.
        Events(EventsPage) = 30,
        /// A lease and its keys.
        LeaseKeys(LeaseKeys) = 31,
        /// A transaction with reads has taken effect. A retry gets the same read results, or none
        /// if the key history no longer has them.
        Transacted {
            /// The result of the transaction, whose outcome is always `Decided`.
            written: Written,
            /// The result of each read step that the transaction has executed. `None`: the key
            /// history no longer reaches back to the transaction, so the results are lost.
            reads: Option<Vec<RangePage>> as Option<Many>,
        } = 32,
        /// Entries of the log, in reply to `Query::Log`.
        Log(LogPage) = 33,
    }

    /// The result of a write.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Written {
        /// Whether the write has changed anything, and if not, why.
        pub outcome: WriteOutcome,
        /// The log index of the write.
        pub position: Index,
    }

    /// The outcome of a write. It is part of the replicated state, since replies are kept, so the
    /// codes never change.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum WriteOutcome {
        /// An operation on a lease, a lock, a user or the key history has succeeded.
        Done = 1,
        /// The key was written.
        Stored {
            /// The key's new version.
            version: u64,
        } = 2,
        /// The condition held, and the key was written.
        Swapped {
            /// The key's new version.
            version: u64,
        } = 3,
        /// The condition of the key did not hold. Nothing changed.
        NotSwapped {
            /// The key's present version; 0 if it does not exist.
            version: u64,
        } = 4,
        /// The number in the key was changed.
        Incremented {
            /// The key's new value.
            sum: i64,
            /// The key's new version.
            version: u64,
        } = 5,
        /// The key was deleted.
        Deleted = 6,
        /// The key to delete did not exist.
        NotFound = 7,
        /// A transaction has evaluated its compares, and the steps of the branch that they chose
        /// have taken effect.
        Decided {
            /// A bit mask that says whose compares held: the lowest bit is for the outermost
            /// transaction, and the next ones for each nested transaction that was reached.
            branches: u64,
            /// The number of keys that the transaction has deleted.
            deleted: u32,
            /// Whether any step that the transaction has executed is a read. Then the reply is
            /// `Transacted`.
            has_reads: bool,
            /// The log index of the last change of any key.
            revision: Index,
        } = 8,
        /// A compare of a transaction without an `otherwise` list did not hold. Nothing changed.
        CheckFailed {
            /// The number of the first compare that failed, counted from 0.
            check: u16,
            /// The log index of the last change of any key.
            revision: Index,
        } = 9,
        /// The operation is impossible. Nothing changed.
        Failed {
            /// The number of the failed step within the branches that the transaction took, counted
            /// from 0. `None` outside a transaction.
            step: Option<u16>,
            /// Why the operation failed.
            error: WriteError,
        } = 10,
        /// The client was queued for the lock, because others hold it. A request that gets the lock
        /// at once has the outcome `Done`.
        Waiting = 11,
        /// The lock has no holder or waiter with the given fencing token. Nothing changed.
        ClaimNotFound = 12,
        /// A change of the users failed for this reason.
        UserUnchanged(UserError) = 13,
        /// A lease with the chosen id exists. Nothing changed.
        LeaseExists = 14,
        /// The holders or waiters of the semaphore have asked for another number of slots. Nothing
        /// changed.
        SlotsDiffer {
            /// The number of slots that they have asked for.
            slots: u32,
        } = 15,
    }

    /// Why an operation, or a step of a transaction, is impossible.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum WriteError {
        /// The value would become too long.
        ValueTooLong = 1,
        /// The value to increment is not a 64-bit integer.
        NotANumber = 2,
        /// The result of an increment does not fit into 64 bits.
        Overflow = 3,
        /// The lease does not exist, has expired or was revoked.
        LeaseNotFound = 4,
        /// The key to update does not exist.
        KeyNotFound = 5,
        /// Another step writes or deletes the same key.
        KeyWrittenTwice = 6,
        /// The transaction would examine more than `EXAMINED_MAX` keys, return more than
        /// `VALUES_LEN_MAX` bytes, or reach more than 64 transactions, counting nested ones.
        TooLarge = 7,
        /// The key history no longer reaches back to the requested log position.
        PositionGone {
            /// The oldest log position that the key history still covers.
            oldest: Index,
        } = 8,
        /// The requested log position is in the future: the log has not reached it.
        NoSuchPosition = 9,
    }
}

impl Request<'_> {
    /// Returns the size of the request's keys and values, in bytes.
    pub fn content_len(&self) -> usize {
        match self {
            Request::Read(query) => query.content_len(),
            Request::Write { command } => command.len(),
            _ => 0,
        }
    }

    /// Checks the lengths of the request's fields, except those that decoding has checked. For the
    /// operation of a write see `Op::validate`.
    ///
    /// # Errors
    /// `ValueTooLong` for a command above `COMMAND_LEN_MAX`, and the errors of [`Query::validate`].
    pub fn validate(&self) -> Result<(), RejectedReason> {
        match self {
            Request::Read(query) => query.validate(),
            Request::Write { command } if command.len() > COMMAND_LEN_MAX => {
                Err(RejectedReason::ValueTooLong)
            }
            Request::Write { .. }
            | Request::Status
            | Request::Members
            | Request::ChangeMembers { .. }
            | Request::TransferLeader { .. }
            | Request::PinLevel { .. } => Ok(()),
        }
    }
}

/// Why a frame is not a valid request.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum RequestError {
    /// This version does not know the request. Answer `Rejected { Version }`.
    #[error("request {request_id} is of unknown type {code}")]
    Unknown {
        /// The id of the request, which the reply must repeat.
        request_id: u64,
        /// The type of the request, or of its query.
        code: u64,
    },
    /// The frame is invalid. Close the connection.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Appends a `Request` frame to `out`.
///
/// # Panics
/// If a name, an address, a list or the whole frame exceeds its [limit](crate::limits).
pub fn encode_request(request_id: u64, request: &Request<'_>, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Request, |out| {
        u64::write(&request_id, out);
        Request::write(request, out);
    });
}

/// Appends the frame of a `Request::Write`. The command is encoded in place, which saves a copy of
/// the value.
///
/// # Panics
/// If the frame exceeds `FRAME_BODY_LEN_MAX`, which no valid operation does.
pub fn encode_write_request(request_id: u64, write_id: &WriteId, op: &OwnedOp, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Request, |out| {
        u64::write(&request_id, out);
        Request::write(&Request::Write { command: &[] }, out);
        op.encode_write(write_id, out);
    });
}

/// Decodes a `Request` frame into the request's id and the request. The command of a write is not
/// decoded: see `Command::decode`.
///
/// # Errors
/// `Unknown` if the request has a code that this version does not know, and `Malformed` if the
/// frame is of another kind or otherwise invalid.
pub fn decode_request(frame: Frame<'_>) -> Result<(u64, Request<'_>), RequestError> {
    let mut reader = Reader::new(frame.expect(Kind::Request)?);
    let request_id = u64::read(&mut reader, "request_id")?;
    match Request::read(&mut reader, "request type") {
        Ok(request) => {
            reader.finish()?;
            Ok((request_id, request))
        }
        Err(DecodeError::Unknown { found: code, .. }) => {
            Err(RequestError::Unknown { request_id, code })
        }
        Err(error) => Err(error.into()),
    }
}

/// Appends a `Reply` frame to `out`.
///
/// # Panics
/// If a name, an address, a list or the whole frame exceeds its [limit](crate::limits).
pub fn encode_reply(request_id: u64, reply: &Reply, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Reply, |out| {
        u64::write(&request_id, out);
        Reply::write(reply, out);
        if let Reply::Locks { claims, .. } = reply {
            lock::write_details(claims, out);
        }
    });
}

/// Decodes a `Reply` frame into the request's id and the reply. Trailing bytes are ignored, because
/// a later version may have added fields there.
///
/// # Errors
/// If the frame is of another kind or truncated, or has an invalid field or an unknown code.
pub fn decode_reply(frame: Frame<'_>) -> Result<(u64, Reply), DecodeError> {
    let mut reader = Reader::new(frame.expect(Kind::Reply)?);
    let request_id = u64::read(&mut reader, "request_id")?;
    let mut reply = Reply::read(&mut reader, "reply type")?;
    if let Reply::Locks { claims, .. } = &mut reply {
        lock::read_details(claims, &mut reader)?;
    }
    Ok((request_id, reply))
}

impl Written {
    /// Returns the version that the key of an `Op::Key` has afterwards, which is 0 if it does not
    /// exist. `None` for other operations, and for `Failed`.
    pub fn version(&self) -> Option<u64> {
        match self.outcome {
            WriteOutcome::Stored { version }
            | WriteOutcome::Swapped { version }
            | WriteOutcome::NotSwapped { version }
            | WriteOutcome::Incremented { version, .. } => Some(version),
            WriteOutcome::Deleted | WriteOutcome::NotFound => Some(0),
            _ => None,
        }
    }
}

impl From<WriteError> for WriteOutcome {
    fn from(error: WriteError) -> WriteOutcome {
        WriteOutcome::Failed { step: None, error }
    }
}

impl WriteOutcome {
    /// Returns the outcome's name in traces and logs, such as `not_found`.
    pub fn name(self) -> &'static str {
        match self {
            WriteOutcome::Done | WriteOutcome::Stored { .. } => "done",
            WriteOutcome::Swapped { .. } => "swapped",
            WriteOutcome::NotSwapped { .. } => "not_swapped",
            WriteOutcome::Incremented { .. } => "incremented",
            WriteOutcome::Deleted => "deleted",
            WriteOutcome::NotFound => "not_found",
            WriteOutcome::Decided { branches, .. } if branches & 1 == 1 => "committed",
            WriteOutcome::Decided { .. } => "else",
            WriteOutcome::CheckFailed { .. } => "check_failed",
            WriteOutcome::Failed { step, error } => match (step, error) {
                (None, WriteError::ValueTooLong) => "value_too_long",
                (None, WriteError::NotANumber) => "not_a_number",
                (None, WriteError::Overflow) => "overflow",
                (None, WriteError::LeaseNotFound) => "lease_not_found",
                _ => "write_failed",
            },
            WriteOutcome::Waiting => "waiting",
            WriteOutcome::ClaimNotFound => "claim_not_found",
            WriteOutcome::UserUnchanged(_) => "user_unchanged",
            WriteOutcome::LeaseExists => "lease_exists",
            WriteOutcome::SlotsDiffer { .. } => "slots_differ",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::client::watch::{ChangeKind, KeyEvent};
    use crate::command::lease::LeaseId;
    use crate::hex::hex;
    use crate::{EventsRead, RangeRead};

    const ID: u64 = 0x8877_6655_4433_2211;

    fn body(frame: &[u8]) -> &[u8] {
        &frame[crate::FRAME_HEADER_LEN..]
    }

    fn change(tried_after: Option<Index>, change: MemberChange) -> Request<'static> {
        Request::ChangeMembers { tried_after, change, known: Index(10) }
    }

    #[test]
    fn a_long_explanation_in_a_reply_is_truncated() {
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
    fn the_users_of_events_follow_all_that_version_0_4_reads_and_writes() {
        let reply = |users: [Option<&str>; 3]| {
            let event = |user: Option<&str>| KeyEvent {
                user: user.map(str::to_owned),
                ..KeyEvent::default()
            };
            Reply::Events(EventsPage { events: users.map(event).into(), ..EventsPage::default() })
        };
        let [nameless, named] = [[None; 3], [None, Some("u"), None]].map(|users| {
            let mut out = Vec::new();
            encode_reply(ID, &reply(users), &mut out);
            body(&out).to_vec()
        });
        let of_0_4 = nameless.strip_suffix(&[0; 4]).unwrap();
        assert_eq!(named, [of_0_4, &hex("02000000 0000 0100 75")].concat());
        let decoded = decode_reply(Frame { kind: Kind::Reply, body: of_0_4 });
        assert_eq!(decoded, Ok((ID, reply([None; 3]))));
    }

    #[test]
    fn the_encoding_of_requests_never_changes() {
        let keys = RangeRead { limit: Some(9), keys_only: true, ..RangeRead::prefix("a") };
        let reads = [
            (Query::get("k"), "02 01 00 0100 01000000 6b"),
            (Query::get_many(["k", "l"], true), "02 01 01 0200 01000000 6b 01000000 6c"),
            (
                Query::scan(keys, false),
                "02 02 00 01 01000000 61 01 01000000 62 00 01 0900000000000000 01 00 00",
            ),
            (Query::range(RangeRead::default(), true), "02 02 01 00 00000000 00 00 00 00 00 00"),
            (Query::ScanNext { scan: 7 }, "02 03 0700000000000000"),
            (
                Query::Events(EventsRead::watch(RangeRead::prefix("a"), Index(7), 5000)),
                "02 04 01000000 61 01 01000000 62 01 0700000000000000 00 00 00 01 01 88130000 00",
            ),
            (Query::Leases { after: 7 }, "02 05 0700000000000000"),
            (
                Query::WaitLock { name: "k".into(), token: Index(7), wait_ms: 5000, unused: true },
                "02 06 01000000 6b 0700000000000000 88130000 01",
            ),
            (
                Query::Locks { from: "k".into(), after: Index(7) },
                "02 07 01000000 6b 0700000000000000",
            ),
        ]
        .map(|(query, bytes)| (Request::Read(query), bytes));
        let others = [
            (Request::Write { command: b"abc" }, "01 616263"),
            (Request::Status, "03"),
            (Request::Members, "04"),
            (
                change(
                    None,
                    MemberChange::Add { name: "n4".into(), peer_addr: "h:4".into(), learner: true },
                ),
                "08 00 01 0200 6e34 0300 683a34 01 0a00000000000000",
            ),
            (
                change(Some(Index(9)), MemberChange::Promote { name: "n4".into(), force: false }),
                "08 01 0900000000000000 02 0200 6e34 00 0a00000000000000",
            ),
            (
                change(None, MemberChange::Remove { name: "n4".into(), force: true }),
                "08 00 03 0200 6e34 01 0a00000000000000",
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
                "08 00 04 0200 6e33 0200 6e34 0300 683a34 00 0a00000000000000",
            ),
            (Request::PinLevel { level: Some(2) }, "0a 01 0200"),
            (Request::TransferLeader { to: None }, "09 00"),
            (Request::TransferLeader { to: Some("n2".into()) }, "09 01 0200 6e32"),
        ];
        for (request, bytes) in reads.into_iter().chain(others) {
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
    fn the_error_for_an_unknown_request_type_keeps_the_request_id() {
        for (start, code) in [("00", 0), ("63", 0x63), ("ff", 0xff), ("02 63", 0x63)] {
            let bytes = hex(&format!("1122334455667788 {start} 616263"));
            let error = RequestError::Unknown { request_id: ID, code };
            assert_eq!(decode_request(Frame { kind: Kind::Request, body: &bytes }), Err(error));
        }
        let short = DecodeError::Truncated { what: "request_id", offset: 0 };
        assert_eq!(decode_request(Frame { kind: Kind::Request, body: &[0; 7] }), Err(short.into()));
        let wrong = DecodeError::WrongKind { expected: Kind::Request, found: Kind::Raft };
        assert_eq!(decode_request(Frame { kind: Kind::Raft, body: &[0; 9] }), Err(wrong.into()));
    }

    fn assert_encoding(reply: Reply, bytes: &str) {
        let mut out = Vec::new();
        encode_reply(ID, &reply, &mut out);
        assert_eq!(body(&out), hex(&format!("1122334455667788 {bytes}")));
        assert_eq!(decode_reply(Frame { kind: Kind::Reply, body: body(&out) }), Ok((ID, reply)));
    }

    #[test]
    fn the_encoding_of_replies_never_changes() {
        for (outcome, code) in [
            (WriteOutcome::Done, "01"),
            (WriteOutcome::Stored { version: 2 }, "02 0200000000000000"),
            (WriteOutcome::Swapped { version: 2 }, "03 0200000000000000"),
            (WriteOutcome::NotSwapped { version: 2 }, "04 0200000000000000"),
            (
                WriteOutcome::Incremented { sum: -2, version: 2 },
                "05 feffffffffffffff 0200000000000000",
            ),
            (WriteOutcome::Deleted, "06"),
            (WriteOutcome::NotFound, "07"),
            (
                WriteOutcome::Decided {
                    branches: 1,
                    deleted: 2,
                    has_reads: false,
                    revision: Index(3),
                },
                "08 0100000000000000 02000000 00 0300000000000000",
            ),
            (
                WriteOutcome::CheckFailed { check: 1, revision: Index(2) },
                "09 0100 0200000000000000",
            ),
            (WriteError::ValueTooLong.into(), "0a 00 01"),
            (WriteError::NotANumber.into(), "0a 00 02"),
            (WriteOutcome::Failed { step: Some(2), error: WriteError::Overflow }, "0a 01 0200 03"),
            (WriteError::LeaseNotFound.into(), "0a 00 04"),
            (WriteOutcome::Waiting, "0b"),
            (WriteOutcome::ClaimNotFound, "0c"),
            (WriteOutcome::SlotsDiffer { slots: 3 }, "0f 03000000"),
        ] {
            let written = Written { outcome, position: Index(3) };
            assert_encoding(Reply::Written(written), &format!("01 {code} 0300000000000000"));
        }
        let position = Index(4);
        let lease = LeaseId::granted_at(Index(5));
        let record = KeyRecord {
            key: b"k".to_vec(),
            value: b"v".to_vec(),
            version: 2,
            modified: Index(3),
            created: Index(1),
            writes: 7,
            lease: Some(lease),
            remaining_ms: Some(6),
        };
        assert_encoding(
            Reply::Records { position, age_ms: None, records: vec![record] },
            "02 0400000000000000 00 01000000 01000000 6b 01000000 76 0200000000000000 \
             0300000000000000 0100000000000000 0700000000000000 01 0500000000000000 \
             01 0600000000000000",
        );
        let members =
            vec![MemberAddress { id: NodeId(5), name: "n5".into(), client_addr: "c:1".into() }];
        assert_encoding(
            Reply::Members { leader: None, members },
            "04 00 0100 0500000000000000 0200 6e35 0300 633a31",
        );
        assert_encoding(
            Reply::Members { leader: Some(NodeId(5)), members: Vec::new() },
            "04 01 0500000000000000 0000",
        );
        let not_leader = Reply::NotLeader { leader: Some(NodeId(5)), client_addr: "c:1".into() };
        assert_encoding(not_leader, "05 01 0500000000000000 0300 633a31");
        assert_encoding(
            Reply::NotLeader { leader: None, client_addr: String::new() },
            "05 00 0000",
        );
        for (reason, code) in [
            (BusyReason::Uncommitted, "01"),
            (BusyReason::Waiting, "02"),
            (BusyReason::Full, "03"),
            (BusyReason::NoSpace, "04"),
            (BusyReason::Log, "05"),
            (BusyReason::Unconfirmed, "09"),
            (BusyReason::Applying, "0a"),
            (BusyReason::RaisingLevel, "0b"),
            (BusyReason::HandingOver, "0c"),
            (BusyReason::CatchingUp, "0d"),
        ] {
            assert_encoding(Reply::Busy { reason }, &format!("06 {code}"));
        }
        assert_encoding(
            Reply::Forming { missing: vec!["n1".into(), "n2".into()] },
            "07 0200 0200 6e31 0200 6e32",
        );
        assert_encoding(Reply::Replaced, "08");
        assert_encoding(Reply::LeadershipLost, "09");
        assert_encoding(Reply::SessionExpired, "0a");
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
            assert_encoding(Reply::Rejected { reason }, &format!("0b {code}"));
        }
        assert_encoding(
            Reply::Range(RangePage {
                position,
                age_ms: Some(5),
                scan: Some(7),
                ..RangePage::default()
            }),
            "1d 0400000000000000 0000000000000000 01 0500000000000000 0000000000000000 00 \
             01 0700000000000000 00000000",
        );
        let leases = vec![LeaseStatus { lease, ttl_ms: 7, remaining_ms: 6, key_count: 8 }];
        assert_encoding(
            Reply::Leases { position, last: true, leases, holders: Vec::new(), time_ms: 0 },
            "15 0400000000000000 01 01000000 0500000000000000 0700000000000000 0600000000000000 \
             0800000000000000 00000000 0000000000000000",
        );
        assert_encoding(Reply::ScanLost, "0e");
        assert_encoding(Reply::Changed { position }, "0f 0400000000000000");
        assert_encoding(Reply::Transferred { leader: NodeId(2) }, "10 0200000000000000");
        assert_encoding(Reply::Refused { message: "no".into(), denied: true }, "11 0200 6e6f 01");
        assert_encoding(Reply::Unavailable { message: "no".into() }, "12 0200 6e6f");
        let page = |kind| {
            let event = KeyEvent {
                wall_ms: 9,
                position,
                age_ms: 1,
                kind,
                kept_len: 2,
                previous: None,
                record: None,
                user: None,
            };
            EventsPage {
                position: Index(5),
                cursor: None,
                revision: Index(6),
                oldest: Index(3),
                events: vec![event],
            }
        };
        for (kind, code) in [
            (ChangeKind::Put, "01"),
            (ChangeKind::Append, "02"),
            (ChangeKind::Delete, "03"),
            (ChangeKind::Expire, "04"),
        ] {
            assert_encoding(
                Reply::Events(page(kind)),
                &format!(
                    "1e 0500000000000000 00 0600000000000000 0300000000000000 01000000 \
                     0400000000000000 0900000000000000 0100000000000000 {code} 02000000 00 00 \
                     00000000"
                ),
            );
        }
        assert_encoding(
            Reply::PositionGone { everywhere: false, oldest: position },
            "14 0400000000000000 00",
        );
    }

    #[test]
    fn slots_and_values_of_claims_follow_the_fields_that_version_0_4_knows() {
        let position = Index(4);
        let locks = |slots, value: &[u8]| {
            let claim = LockClaim {
                name: b"l".to_vec(),
                token: Index(3),
                shared: false,
                held: true,
                cache: false,
                lease: crate::KeyLease { lease: LeaseId::granted_at(Index(3)), remaining_ms: 6 },
                slots,
                value: value.to_vec(),
            };
            let claims = vec![claim];
            Reply::Locks { position, last: true, claims, holders: Vec::new(), time_ms: 7 }
        };
        let known = "17 0400000000000000 01 01000000 01000000 6c 0300000000000000 00 01 00 \
                     0300000000000000 0600000000000000 00000000 0700000000000000";
        assert_encoding(locks(None, b""), known);
        assert_encoding(locks(Some(2), b"v"), &format!("{known} 01 02000000 01000000 76"));

        let claim = |details| Reply::Claim { position, state: ClaimState::Held, details };
        assert_encoding(claim(ClaimDetails::default()), "16 0400000000000000 01");
        let details = ClaimDetails { slots: None, value: b"v".to_vec() };
        assert_encoding(claim(details), "16 0400000000000000 01 00 01000000 76");
    }

    #[test]
    fn a_reply_with_an_unknown_type_or_write_outcome_fails_to_decode() {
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
    fn a_reply_with_an_unknown_reason_or_extra_fields_is_decoded() {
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
