//! The wire protocol and the payloads of log entries: frames, messages and their encoding.
//!
//! This crate does no I/O. It checks a length against its limit before it reserves memory, and a
//! checksum before it reads the data. Invalid input causes errors, never a panic. Keys, values and
//! entries are borrowed from the read buffer, not copied. The types in `encoded!` define their
//! encoding; `docs/reference/protocol.md` shows them as tables, and says what a client must do.
//!
//! ```
//! use raft::Index;
//! use wire::{Command, FrameBuffer, Op, Request, SessionId, WriteId, limits::FRAME_BODY_LEN_MAX};
//!
//! // A client writes a request...
//! let session = SessionId(7);
//! let write_id = WriteId { session, birth_index: Index(5), seq: 1, first_unanswered: 1 };
//! let op = Op::put(b"color", b"green");
//! op.validate().expect("within the limits");
//! let mut command = Vec::new();
//! let mut sent = Vec::new();
//! wire::encode_write(&write_id, &op, &mut command);
//! wire::encode_request(42, &Request::Write { command: &command }, &mut sent);
//!
//! // ...a node reads it, however the stream was cut on the way.
//! // The bytes of `command` go into its log as they are.
//! let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
//! buffer.space()[..sent.len()].copy_from_slice(&sent);
//! buffer.filled(sent.len());
//! let frame = buffer.next()?.expect("a whole frame");
//! let (request_id, request) = wire::decode_request(frame)?;
//! assert_eq!((request_id, &request), (42, &Request::Write { command: &command }));
//! assert_eq!(Command::decode(&command)?, Command::Write { write_id, op });
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![warn(missing_docs)]

#[macro_use]
mod encoded; // defines a message with its encoding

pub mod address; // `HOST:PORT`
pub mod client; // messages between clients and nodes
mod codec; // the encoding of each type of field
pub mod command; // payloads of log entries
pub mod frame; // separates messages in a stream of bytes
pub mod hello; // the first frame on every connection
#[cfg(test)]
mod hex; // hexadecimal digits in tests
pub mod limits; // limits of all input, with their reasons
pub mod peer; // messages between nodes
pub mod snapshot; // the content of a snapshot
#[cfg(test)]
mod tests; // tests that docs/reference/protocol.md agrees with the code

pub use client::query::{BackupPart, Keys, LogPage, Query};
pub use client::range::{At, KeyRecord, RangePage, RangeRead, validate_range};
pub use client::reasons::{BusyReason, RejectedReason};
pub use client::status::{
    ArchiveStatus, AwaitedSnapshot, HistoryStatus, MemberStatus, NodeStatus, RoleName,
};
pub use client::watch::{Change, ChangeKind, EventsPage, EventsRead, KeyEvent};
pub use client::{
    MemberChange, Reply, Request, RequestError, WriteError, WriteOutcome, Written, decode_reply,
    decode_request, encode_reply, encode_request, encode_write_request,
};
pub use codec::DecodeError;
pub use command::archive::{ArchiveId, ArchiveOp};
pub use command::clock::{BootTime, ClockNote, ClockPeriod, OpenPeriod};
pub use command::decoded_op::DecodedOp;
pub use command::history::{HistoryBudget, HistoryLimit, HistoryOp};
pub use command::idempotency::{IdempotencyKey, encode_keyed_write, is_keyed_write};
pub use command::import::{ImportOp, ImportedRevisions};
pub use command::key::{prefix_end, prefixes_of};
pub use command::lease::{KeyLease, LeaseId, LeaseKeys, LeaseOp, LeaseStatus, NewLease};
pub use command::lock::{ClaimDetails, ClaimState, LockClaim, LockOp, NewClaim};
pub use command::owned_op::OwnedOp;
pub use command::txn::{Compare, Operand, Relation, Step, Txn};
pub use command::txn_builder::TxnBuilder;
pub use command::user::{
    AccessToken, Author, CertifiedName, Credentials, Grant, Holder, Role, TokenHash, User,
    UserError, UserOp, parse_user_name,
};
pub use command::write::{Condition, Write};
pub use command::{
    Announce, ClusterLevel, Command, LEVEL_0_4, LEVEL_0_5, LEVEL_MAX, LEVEL_MIN, Member,
    MemberRole, Op, SessionId, WriteId, decode_membership, encode_membership, encode_write,
    validate_key,
};
/// The checksum of frames: CRC-32C.
pub use crc32c::crc32c as checksum;
pub use frame::kind::Kind;
pub use frame::{FRAME_HEADER_LEN, Frame, FrameBuffer, FrameError};
pub use hello::{
    Hello, Invitation, MemberAddress, Origin, PeerHello, Purpose, Refused, RefusedReason, Refuser,
    Welcome, decode_hello, decode_invitation, decode_peer_welcome, decode_welcome, encode_hello,
    encode_invitation, encode_peer_refused, encode_peer_welcome, encode_refused, encode_welcome,
};
pub use peer::{
    PeerFrame, decode_peer, encode_peer, encode_ping, encode_pong, encode_progress, encode_raft,
};
