//! Writes with an idempotency key, which the cluster recognises by their user and key instead of by
//! a session that the client has chosen.

use raft::Index;
use sha2::{Digest as _, Sha256};

use super::user::Author;
use super::{COMMAND_VERSION, Command, Op, SHORT_COMMAND_LEN, SessionId, WriteId};

/// The code of `Command::KeyedWrite`.
const KEYED_WRITE: u8 = 9;

encoded! {
    /// The idempotency key of a write. The leader sets `user` and `keys_max`.
    #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
    pub struct IdempotencyKey<'a> {
        /// The text that the client has chosen: 1 to `IDEMPOTENCY_KEY_LEN_MAX` bytes.
        pub text: &'a [u8],
        /// Whether every attempt of the write has the same birth index, which is from before the
        /// first one. Such a write is safe even if the cluster has no memory for its key.
        pub has_since: bool,
        /// The user that the key belongs to. Empty: the client is anonymous.
        pub user: &'a str as crate::codec::Name,
        /// The number of keys for which the members have memory.
        pub keys_max: u32,
    }
}

impl IdempotencyKey<'_> {
    /// Returns a hash of the user and the key.
    pub fn hash(&self) -> u128 {
        truncated(self.hasher())
    }

    /// Returns the session of the write `op`: a hash of the user, the key and `op`. Every release
    /// derives the same one, so retries are recognised during an upgrade.
    ///
    /// # Panics
    /// If the name of a user in `op` exceeds `NAME_LEN_MAX`.
    pub fn session(&self, op: &Op<'_>) -> SessionId {
        let mut encoded = Vec::with_capacity(SHORT_COMMAND_LEN);
        op.encode(&mut encoded);
        SessionId(truncated(self.hasher().chain_update("\n").chain_update(encoded)))
    }

    fn hasher(&self) -> Sha256 {
        // No name has a line feed.
        Sha256::new().chain_update(self.user).chain_update("\n").chain_update(self.text)
    }
}

fn truncated(hasher: Sha256) -> u128 {
    let hash: [u8; 32] = hasher.finalize().into();
    u128::from_le_bytes(*hash.first_chunk().expect("it is longer"))
}

/// Appends the payload of a write with an idempotency key, as in `Request::Write`. `birth_index` is
/// that of the session, which the leader derives.
///
/// # Panics
/// If the name of a user exceeds `NAME_LEN_MAX`, which [`Op::validate`] detects.
pub fn encode_keyed_write(
    key: IdempotencyKey<'_>,
    birth_index: Index,
    op: &Op<'_>,
    out: &mut Vec<u8>,
) {
    let write_id = WriteId { session: SessionId(0), birth_index, seq: 1, first_unanswered: 1 };
    out.reserve(2 * SHORT_COMMAND_LEN);
    Command::KeyedWrite { key, author: Author::default(), write_id, op: *op }.encode(out);
}

/// Returns whether an encoded command is a `Command::KeyedWrite`, without decoding it.
pub fn is_keyed_write(command: &[u8]) -> bool {
    command.starts_with(&[COMMAND_VERSION, KEYED_WRITE])
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::hex::hex;

    const KEY: IdempotencyKey<'_> =
        IdempotencyKey { text: b"key", has_since: true, user: "ann", keys_max: 5 };

    /// A retry may reach a node of another release, which must derive the same session id.
    #[test]
    fn the_hashes_of_an_idempotency_key_stay_the_same_across_releases() {
        assert_eq!(KEY.session(&Op::incr(b"k", 1)), SessionId(0x8851affea88e5a3e5cbc378faa020d29));
        assert_eq!(KEY.hash(), 0xa00c5570c8e4715cfd82db9d847f2cdf);
    }

    #[test]
    fn the_encoding_of_a_keyed_write_never_changes() {
        let mut out = Vec::new();
        encode_keyed_write(KEY, Index(7), &Op::delete(b"k"), &mut out);
        let bytes = "01 09 # version, keyed write
            03000000 6b6579 01 0300 616e6e 05000000 # key
            0000 0000 # author
            00000000000000000000000000000000 0700000000000000 # session, birth index
            0100000000000000 0100000000000000 # seq, first unanswered
            01 01000000 6b 00 03";
        assert_eq!(out, hex(bytes));
        assert!(is_keyed_write(&out));
    }
}
