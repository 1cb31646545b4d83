//! The records with which a snapshot stores the sessions of clients.

use raft::Index;

use super::{encode_record, record_type};
use crate::client::Written;
use crate::codec::{DecodeError, Field, Name, Reader, Trailing};
use crate::command::SessionId;

encoded! {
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
