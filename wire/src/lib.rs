//! The wire protocol and the payloads of log entries: frames, messages and their encoding.
//!
//! This crate does no I/O. It checks a length against its limit before it reserves memory, and a checksum before it reads the data. Invalid input
//! causes errors, never a panic. Keys, values and entries are borrowed from the read buffer, not copied. The types in `encoded!` define their
//! encoding; `docs/reference/protocol.md` shows them as tables, and says what a client must do.
//!
//! ```
//! use raft::Index;
//! use wire::{CallId, Command, FrameBuffer, Op, Request, SessionId, limits::FRAME_BODY_LEN_MAX};
//!
//! // A client writes a request...
//! let call = CallId { session: SessionId(7), birth_index: Index(5), seq: 1, first_unanswered: 1 };
//! let op = Op::Put { key: b"color", value: b"green" };
//! op.validate().expect("within the limits");
//! let (mut command, mut sent) = (Vec::new(), Vec::new());
//! wire::encode_write(&call, &op, &mut command);
//! wire::encode_request(42, &Request::Write { command: &command }, &mut sent);
//!
//! // ...a node reads it, however the stream was cut on the way; the bytes of `command` go into its log as they are.
//! let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
//! buffer.space()[..sent.len()].copy_from_slice(&sent);
//! buffer.filled(sent.len());
//! let frame = buffer.next()?.expect("a whole frame");
//! let (request_id, request) = wire::decode_request(frame)?;
//! assert_eq!((request_id, &request), (42, &Request::Write { command: &command }));
//! assert_eq!(Command::decode(&command)?, Command::Write { call, op });
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
#![warn(missing_docs)]

#[macro_use]
mod encoded; // defines a message with its encoding

pub mod client; // messages between clients and nodes
mod codec; // the encoding of each type of field
pub mod command; // payloads of log entries
#[cfg(test)]
mod document; // tests that docs/reference/protocol.md agrees with the code
pub mod frame; // separates messages in a stream of bytes
pub mod health; // what is wrong with a node
pub mod hello; // the first frame on every connection
#[cfg(test)]
mod hex; // hexadecimal digits in tests
pub mod image; // the content of a snapshot
mod key; // the limits of keys, and ranges of them
mod kind; // kinds of frames
pub mod lease; // leases: keys that are deleted unless the lease is renewed
mod level; // the level of a cluster
pub mod limits; // limits of all input, with their reasons
pub mod lock; // named locks
mod member; // members, and what they announce
mod owned_op; // an operation that owns its keys and values
pub mod page; // keys with their values, as of one position
pub mod peer; // messages between nodes
pub mod reasons; // why a node refuses a request
pub mod status; // the status of a node
pub mod transaction; // checks and writes of several keys
pub mod user; // users and their roles
pub mod watch; // changes of keys

pub use client::{
    MemberChange, Reply, Request, RequestError, Scan, Value, WriteOutcome, Written, decode_reply, decode_request, encode_reply,
    encode_request, encode_write_request,
};
pub use codec::DecodeError;
pub use command::{
    Announce, CallId, ClusterLevel, Command, Expect, LEVEL_MAX, Member, MemberRole, OWNERS_LEVEL, Op, SessionId, decode_membership,
    encode_membership, encode_write, validate_key, validate_keys,
};
/// The checksum of frames: CRC-32C.
pub use crc32c::crc32c as checksum;
pub use frame::{FRAME_HEADER_LEN, Frame, FrameBuffer, FrameError};
pub use hello::{
    Hello, Invitation, MemberAddress, Origin, PeerHello, Purpose, Refused, RefusedReason, Welcome, decode_hello, decode_invitation,
    decode_peer_welcome, decode_welcome, encode_hello, encode_invitation, encode_peer_welcome, encode_refused, encode_welcome,
};
pub use key::{prefix_end, prefixes_of};
pub use kind::Kind;
pub use lease::{KeyLease, LeaseId, LeaseOp, LeaseStatus, NewLease};
pub use lock::{ClaimState, LockClaim, LockOp};
pub use owned_op::OwnedOp;
pub use page::{BackupPart, Item, Page};
pub use peer::{PeerFrame, decode_peer, encode_peer, encode_ping, encode_pong, encode_progress, encode_raft};
pub use reasons::{BusyReason, RejectedReason};
pub use status::{MemberStatus, NodeStatus, RoleName};
pub use transaction::{Condition, KeyWrite, OwnedTransaction, Transaction};
pub use user::{AccessToken, Author, Credentials, Grant, Holder, Role, TokenHash, User, UserError, UserOp};
pub use watch::{Change, ChangeKind, Watch};
