//! The identity of a write.

use wire::command::SessionId;

/// Session and sequence number.
pub(crate) type Identity = (SessionId, u64);
