//! The records with which a snapshot stores what limits a user besides its roles.

use raft::Index;

use super::{encode_record, record_type};
use crate::codec::{Field, Name};

encoded! {
    /// A snapshot record for a name that was granted a role, or whose user was removed. Its clients
    /// need roles even while the cluster has no admin.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedLimitedName<'a> {
        /// The name. Empty: all removed users whose names the cluster has forgotten.
        pub name: &'a str as Name,
        /// When a user of this name was last removed, in milliseconds since 1970.
        pub removed_ms: Option<u64>,
        /// Whether the user has only granted roles to itself, before there was an admin.
        pub is_voluntary: bool,
    }

    /// A snapshot record that says from where on a user may read the past of some keys.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct SavedRoleStart<'a> {
        /// The user's name.
        pub user: &'a str as Name,
        /// The log position of the last change of any key before the user got a role for the keys.
        pub position: Index,
        /// The prefix of the keys.
        pub prefix: &'a [u8],
    }
}

impl SavedLimitedName<'_> {
    /// Appends the name to `out` as a snapshot record.
    ///
    /// # Panics
    /// If the name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::LIMITED_NAME, |out| SavedLimitedName::write(self, out));
    }
}

impl SavedRoleStart<'_> {
    /// Appends the start of a role to `out` as a snapshot record.
    ///
    /// # Panics
    /// If the name exceeds `NAME_LEN_MAX`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::ROLE_START, |out| SavedRoleStart::write(self, out));
    }
}
