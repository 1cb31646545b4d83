//! The records with which a snapshot stores keys and their values.

use raft::Index;

use super::{encode_record, record_type};
use crate::codec::{DecodeError, Elsewhere, Field, Reader, Rest};
use crate::command::lease::LeaseId;
use crate::command::validate_key;
use crate::limits::KEY_LEN_MAX;

encoded! {
    /// A key with its value.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedKey<'a> {
        /// The key's version, which grows by one with every write. See
        /// `SnapshotHead::deleted_version_max`.
        pub version: u64,
        /// The log index of the last write.
        pub modified: Index,
        /// When the key was created, or `None` if its last write has created it.
        pub generation: Option<Generation> as Elsewhere,
        /// The bytes of the key.
        pub key: &'a [u8] as Key,
        /// The key's value.
        pub value: &'a [u8] as Rest,
    }

    /// When a key was created, and how often it was written since.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Generation {
        /// The log index of the write that created the key.
        pub created: Index,
        /// The number of writes since the key was created, including the first.
        pub writes: u64,
    }
}

impl SavedKey<'_> {
    /// Appends the key and its lease to `out`, as the shortest type of snapshot record that can
    /// hold them.
    pub fn encode(&self, lease: Option<LeaseId>, out: &mut Vec<u8>) {
        if let Some(generation) = &self.generation {
            return encode_record(out, record_type::REWRITTEN_KEY, |out| {
                Option::<LeaseId>::write(&lease, out);
                Generation::write(generation, out);
                SavedKey::write(self, out);
            });
        }
        let code = if lease.is_some() { record_type::LEASED_KEY } else { record_type::KEY };
        encode_record(out, code, |out| {
            if let Some(lease) = &lease {
                LeaseId::write(lease, out);
            }
            SavedKey::write(self, out);
        });
    }
}

/// The encoding of a key, whose length is checked when it is decoded.
pub(super) struct Key;

impl<'a> Field<'a, &'a [u8]> for Key {
    fn read(reader: &mut Reader<'a>, what: &'static str) -> Result<&'a [u8], DecodeError> {
        let offset = reader.offset();
        let key = <&[u8]>::read(reader, what)?;
        let is_valid = validate_key(key).is_ok();
        if is_valid {
            Ok(key)
        } else {
            Err(DecodeError::TooLong { what, offset, found: key.len(), max: KEY_LEN_MAX })
        }
    }

    fn write(key: &&'a [u8], out: &mut Vec<u8>) {
        <&[u8]>::write(key, out);
    }
}
