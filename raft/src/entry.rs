//! The encoding of an entry: a header of 24 bytes, then the payload. The leader encodes it once,
//! and all disks and messages have the same bytes. The index is not included: a batch or an append
//! has the index of its first entry, and the rest follow.
//!
//! | offset | size | field       | meaning; all integers are little-endian                                        |
//! |-------:|-----:|-------------|---------------------------------------------------------------------------------|
//! |      0 |    8 | term        | of the leader that created it                                                   |
//! |      8 |    6 | time_ms     | cluster time: the last entry's time plus the time that leaders have served since |
//! |     14 |    6 | wall_ms     | the leader's wall time, since 1970                                              |
//! |     20 |    3 | payload_len | bytes that follow                                                               |
//! |     23 |    1 | kind        | 1 command, 2 no-op, 3 membership                                                |
//!
//! The header has no checksum, since the batch or frame around it does.

use crate::types::{EntryId, Index, Term};

/// Length of an entry's header in bytes.
pub const ENTRY_HEADER_LEN: usize = 24;

/// What a log entry holds: a command, a no-op or a membership. Raft does not look at payloads.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub enum EntryKind {
    /// A command of the state machine.
    Command,
    /// Appended by a new leader, so that it can commit entries of earlier terms (Raft 8).
    NoOp,
    /// The complete new membership.
    Membership,
}

/// The metadata of a log entry. Raft knows nothing else: the caller keeps the payload.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub struct EntryMeta {
    /// The entry's position in the log.
    pub index: Index,
    /// The term of the leader that created the entry.
    pub term: Term,
    /// Length of the payload without the header.
    pub payload_len: u32,
    /// Whether the entry holds a command, a no-op or a membership.
    pub kind: EntryKind,
}

impl EntryMeta {
    /// Returns the entry's index and term.
    pub fn id(&self) -> EntryId {
        EntryId { index: self.index, term: self.term }
    }

    /// Returns the entry's length on disk and in messages, with the header.
    pub fn encoded_len(&self) -> usize {
        ENTRY_HEADER_LEN + self.payload_len as usize
    }
}

/// The header of an encoded entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct EntryHeader {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// When the entry was created, in milliseconds of cluster time (the replicated clock by which
    /// leases expire). It never decreases from one entry to the next.
    pub time_ms: u64,
    /// The leader's wall time in milliseconds since 1970. It only dates the entry, and may go
    /// backwards between entries.
    pub wall_ms: u64,
    /// Length of the payload after the header, below 16 MiB.
    pub payload_len: u32,
    /// Whether the entry holds a command, a no-op or a membership.
    pub kind: EntryKind,
}

/// Why bytes are not a valid header of a log entry.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum EntryHeaderError {
    /// There are fewer than `ENTRY_HEADER_LEN` bytes.
    Short,
    /// The header has this code for the entry's kind, which this version does not know.
    Kind(u8),
}

impl EntryHeader {
    /// Encodes the header. Times stop at 2^48 milliseconds, which are some 8,900 years.
    ///
    /// # Panics
    /// If `payload_len` is 16 MiB or more.
    pub fn encode(&self) -> [u8; ENTRY_HEADER_LEN] {
        let mut bytes = [0; ENTRY_HEADER_LEN];
        bytes[0..8].copy_from_slice(&self.term.0.to_le_bytes());
        let time = |ms: u64| ms.min((1 << 48) - 1).to_le_bytes();
        bytes[8..14].copy_from_slice(&time(self.time_ms)[..6]);
        bytes[14..20].copy_from_slice(&time(self.wall_ms)[..6]);
        bytes[20..24].copy_from_slice(&self.payload_len.to_le_bytes());
        assert_eq!(bytes[23], 0, "a payload is shorter than 16 MiB");
        bytes[23] = match self.kind {
            EntryKind::Command => 1,
            EntryKind::NoOp => 2,
            EntryKind::Membership => 3,
        };
        bytes
    }

    /// Decodes the header at the start of `bytes`, and ignores the rest.
    ///
    /// # Errors
    /// If `bytes` is shorter than a header, or the kind of the entry is unknown.
    pub fn decode(bytes: &[u8]) -> Result<EntryHeader, EntryHeaderError> {
        let (header, _) =
            bytes.split_first_chunk::<ENTRY_HEADER_LEN>().ok_or(EntryHeaderError::Short)?;
        let u64_at = |at: usize| u64::from_le_bytes(core::array::from_fn(|i| header[at + i]));
        let u48_at = |at: usize| {
            let mut number = [0; 8];
            number[..6].copy_from_slice(&header[at..at + 6]);
            u64::from_le_bytes(number)
        };
        let kind = match header[23] {
            1 => EntryKind::Command,
            2 => EntryKind::NoOp,
            3 => EntryKind::Membership,
            other => return Err(EntryHeaderError::Kind(other)),
        };
        Ok(EntryHeader {
            term: Term(u64_at(0)),
            time_ms: u48_at(8),
            wall_ms: u48_at(14),
            payload_len: u32::from_le_bytes([header[20], header[21], header[22], 0]),
            kind,
        })
    }

    /// Returns the metadata of the entry with this header at `index`.
    pub fn meta(&self, index: Index) -> EntryMeta {
        EntryMeta { index, term: self.term, payload_len: self.payload_len, kind: self.kind }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_encoding_of_an_entry_header_never_changes() {
        let header = EntryHeader {
            term: Term(0x0102),
            time_ms: 0x0304,
            wall_ms: 0x0708,
            payload_len: 0x0506,
            kind: EntryKind::Membership,
        };
        let bytes = [2, 1, 0, 0, 0, 0, 0, 0, 4, 3, 0, 0, 0, 0, 8, 7, 0, 0, 0, 0, 6, 5, 0, 3];
        assert_eq!(header.encode(), bytes);
        assert_eq!(EntryHeader::decode(&bytes), Ok(header));
        assert_eq!(EntryHeader::decode(&bytes[..23]), Err(EntryHeaderError::Short));
        assert_eq!(EntryHeader::decode(&[0; 24]), Err(EntryHeaderError::Kind(0)));
    }
}
