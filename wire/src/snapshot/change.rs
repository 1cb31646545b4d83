//! The records with which a snapshot stores the changes of the key history, and the names of their
//! users. The type of a change's record says which of its optional parts stand in front.

use std::num::NonZeroU16;

use raft::Index;

use super::key::Key;
use super::{Dated, Generation, Record, encode_record, record_type};
use crate::codec::{DecodeError, Field, Name, Reader, Rest};
use crate::command::lease::LeaseId;

/// The number that stands for the name of a user in the key history.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct UserNumber(pub NonZeroU16);

/// The parts that a change of the key history may have from level 7 on.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct ChangeExtras {
    /// The user who has made the change.
    pub user: Option<UserNumber>,
    /// The time that the lease of the replaced record had left, in milliseconds.
    pub left_ms: Option<u64>,
}

encoded! {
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

    /// A snapshot record with the name of a user who has made changes in the key history.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedUserName<'a> {
        /// The number by which the changes refer to the name.
        pub number: UserNumber,
        /// The name, which the user may no longer have.
        pub name: &'a str as Name,
    }
}

impl Field<'_> for UserNumber {
    #[inline]
    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<UserNumber, DecodeError> {
        let offset = reader.offset();
        let number = NonZeroU16::new(u16::read(reader, what)?);
        number.map(UserNumber).ok_or(DecodeError::OutOfRange { what, offset, found: 0 })
    }

    fn write(number: &UserNumber, out: &mut Vec<u8>) {
        u16::write(&number.0.get(), out);
    }
}

impl SavedUserName<'_> {
    /// Appends the name to `out` as a snapshot record.
    ///
    /// # Panics
    /// If the name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::USER_NAME, |out| SavedUserName::write(self, out));
    }
}

impl SavedChange<'_> {
    /// Appends the change to `out`, as the shortest type of record that can hold its `extras`.
    pub fn encode(&self, ChangeExtras { user, left_ms }: ChangeExtras, out: &mut Vec<u8>) {
        let code = match (user, left_ms) {
            (None, None) => record_type::CHANGE,
            (None, Some(_)) => record_type::LEASED_CHANGE,
            (Some(_), None) => record_type::USER_CHANGE,
            (Some(_), Some(_)) => record_type::USER_LEASED_CHANGE,
        };
        encode_record(out, code, |out| {
            if let Some(user) = &user {
                UserNumber::write(user, out);
            }
            if let Some(left_ms) = &left_ms {
                u64::write(left_ms, out);
            }
            SavedChange::write(self, out);
        });
    }
}

/// Decodes the body of a change's record, whose type is `code`.
#[inline(always)]
pub(super) fn decode_change(code: u8, body: &[u8]) -> Result<Record<'_>, DecodeError> {
    let mut reader = Reader::new(body);
    let mut extras = ChangeExtras::default();
    if matches!(code, record_type::USER_CHANGE | record_type::USER_LEASED_CHANGE) {
        extras.user = Some(UserNumber::read(&mut reader, "user")?);
    }
    if matches!(code, record_type::LEASED_CHANGE | record_type::USER_LEASED_CHANGE) {
        extras.left_ms = Some(u64::read(&mut reader, "time left")?);
    }
    let change = SavedChange::read(&mut reader, "change")?;
    reader.finish()?;
    Ok(Record::Change(extras, change))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ChangeKind;
    use crate::snapshot::decode_record;

    #[test]
    fn the_user_of_a_change_takes_two_bytes_in_a_snapshot() {
        let change = SavedChange {
            offset: 1,
            at: Dated::default(),
            time_ms: 2,
            kind: ChangeKind::Put,
            kept_len: 0,
            key: b"k",
            old: None,
        };
        for left_ms in [None, Some(3)] {
            let [without, with] = [None, Some(UserNumber(NonZeroU16::MAX))].map(|user| {
                let extras = ChangeExtras { user, left_ms };
                let mut bytes = Vec::new();
                change.encode(extras, &mut bytes);
                let expected = (Record::Change(extras, change), bytes.len());
                assert_eq!(decode_record(&bytes), Ok(Some(expected)));
                bytes.len()
            });
            assert_eq!(with, without + 2);
        }
    }
}
