//! A write operation that owns its keys and values, so that a client can keep it for retries.

use std::fmt;

use crate::client::reasons::RejectedReason;
use crate::codec::{Field, decode};
use crate::command::{COMMAND_VERSION, Op, SHORT_COMMAND_LEN, WriteId};
use crate::limits::{FRAME_BODY_LEN_MAX, KEY_LEN_MAX};
use crate::{Step, Txn, prefix_end};

/// The code of `Command::Write`.
const WRITE: u8 = 1;

/// An encoded [`Op`], valid or not.
#[derive(Clone, PartialEq, Eq)]
pub struct OwnedOp {
    bytes: Vec<u8>,
    /// The result of validating the operation. It is computed before encoding, because an invalid
    /// operation may have no encoding, or one that is decoded as something else.
    validity: Result<(), RejectedReason>,
}

impl From<Op<'_>> for OwnedOp {
    fn from(op: Op<'_>) -> OwnedOp {
        let mut bytes = Vec::with_capacity(SHORT_COMMAND_LEN);
        let validity = op.validate();
        // An invalid write of one key needs its bytes, too: the resume token of a load may have
        // their checksum.
        if validity.is_ok() || op.key().is_some() && Op::longest_bytes(&op) <= FRAME_BODY_LEN_MAX {
            op.encode(&mut bytes);
        }
        OwnedOp { bytes, validity }
    }
}

impl OwnedOp {
    /// Returns a transaction that deletes all keys with this prefix. An empty prefix means all
    /// keys.
    pub fn delete_prefix(prefix: &[u8]) -> OwnedOp {
        if prefix.len() > KEY_LEN_MAX {
            return OwnedOp::invalid(RejectedReason::KeyTooLong);
        }
        let end = prefix_end(prefix);
        let then = vec![Step::DeleteRange { from: prefix, to: end.as_deref() }];
        OwnedOp::from(&Txn { then, ..Txn::default() })
    }

    pub(crate) fn invalid(reason: RejectedReason) -> OwnedOp {
        OwnedOp { bytes: Vec::new(), validity: Err(reason) }
    }

    /// Returns the result of [`Op::validate`].
    ///
    /// # Errors
    /// The reason for which a node would reject the operation.
    pub fn validate(&self) -> Result<(), RejectedReason> {
        self.validity
    }

    /// Returns the decoded operation. `None`: a node would reject it.
    pub fn borrow(&self) -> Option<Op<'_>> {
        self.validity.ok().and_then(|()| decode(&self.bytes).ok())
    }

    /// Returns the CRC-32C of the encoded operation.
    pub fn checksum(&self) -> u32 {
        crc32c::crc32c(&self.bytes)
    }

    /// Appends a `Command::Write` with this operation to `out`, as [`crate::encode_write`] does.
    pub(crate) fn encode_write(&self, write_id: &WriteId, out: &mut Vec<u8>) {
        out.extend([COMMAND_VERSION, WRITE]);
        WriteId::write(write_id, out);
        out.extend_from_slice(&self.bytes);
    }
}

impl fmt::Debug for OwnedOp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.borrow() {
            Some(op) => op.fmt(f),
            None => write!(f, "Invalid({:?})", self.validity.err()),
        }
    }
}

#[cfg(test)]
mod tests {
    use raft::Index;

    use super::*;
    use crate::limits::NAME_LEN_MAX;
    use crate::{
        LeaseOp, Request, SessionId, UserOp, encode_request, encode_write, encode_write_request,
    };

    #[test]
    fn owned_and_borrowed_operations_have_the_same_encoding_and_checksum() {
        let write_id =
            WriteId { session: SessionId(1), birth_index: Index(2), seq: 4, first_unanswered: 3 };
        for key in [b"k".as_slice(), &vec![0; KEY_LEN_MAX + 1]] {
            let op = Op::put(key, b"v");
            let owned = OwnedOp::from(op);
            let mut bytes = Vec::new();
            let mut command = Vec::new();
            let mut expected = Vec::new();
            let mut request = Vec::new();
            op.encode(&mut bytes);
            encode_write(&write_id, &op, &mut command);
            encode_request(7, &Request::Write { command: &command }, &mut expected);
            encode_write_request(7, &write_id, &owned, &mut request);
            assert_eq!((request, owned.checksum()), (expected, crate::checksum(&bytes)));
            assert_eq!(owned.borrow(), op.validate().ok().map(|()| op));
        }
    }

    #[test]
    fn an_operation_too_invalid_to_encode_still_reports_why_it_is_invalid() {
        for (op, reason) in [
            (Op::delete(b""), RejectedReason::KeyEmpty),
            (Op::put(b"k", &vec![0; FRAME_BODY_LEN_MAX + 1]), RejectedReason::ValueTooLong),
            (Op::Lease(LeaseOp::Grant { ttl_ms: 0 }), RejectedReason::Ttl),
            (
                Op::User(UserOp::Remove { name: &"n".repeat(NAME_LEN_MAX + 1) }),
                RejectedReason::TooLarge,
            ),
        ] {
            let owned = OwnedOp::from(op);
            assert_eq!((owned.validate(), owned.borrow()), (Err(reason), None));
        }
    }
}
