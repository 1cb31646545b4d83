//! Users, and what each may do with which keys.

use std::fmt;

use sha2::{Digest as _, Sha256};

use crate::codec::{DecodeError, Field, Many, Name, Reader, Secret};
use crate::key::prefix_end;
use crate::limits::{KEY_LEN_MAX, NAME_LEN_MAX};
use crate::reasons::RejectedReason;

/// The secret of a user. It travels in greetings only; the cluster keeps its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken(pub String);

/// SHA-256 of an `AccessToken`. Tokens are random, so their hash needs no salt.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct TokenHash(pub [u8; 32]);

impl AccessToken {
    /// What the cluster keeps.
    pub fn hash(&self) -> TokenHash {
        TokenHash(Sha256::digest(&self.0).into())
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessToken")
    }
}

impl TokenHash {
    /// Compares all bytes, so that the time tells nothing about them.
    pub fn matches(&self, other: &TokenHash) -> bool {
        self.0.iter().zip(&other.0).fold(0, |difference, (one, other)| difference | (one ^ other)) == 0
    }
}

impl Field<'_> for AccessToken {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "token";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<AccessToken, DecodeError> {
        Secret::read(reader, what).map(AccessToken)
    }

    fn write(value: &AccessToken, out: &mut Vec<u8>) {
        Secret::write(&value.0, out);
    }
}

impl Field<'_> for TokenHash {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "32";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<TokenHash, DecodeError> {
        let bytes = reader.take(what, size_of::<TokenHash>())?;
        Ok(TokenHash(bytes.try_into().expect("as long as requested")))
    }

    fn write(value: &TokenHash, out: &mut Vec<u8>) {
        out.extend_from_slice(&value.0);
    }
}

encoded! {
    /// Changes the users.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum UserOp<'a> {
        /// Adds a user without a token and without roles.
        Add {
            /// The name, which no user has.
            name: &'a str as Name,
        } = 1,
        /// Removes a user.
        Remove {
            /// Its name.
            name: &'a str as Name,
        } = 2,
        /// Gives a user a role.
        Grant {
            /// Its name.
            name: &'a str as Name,
            /// The role.
            role: Role,
            /// For the keys that begin like this. Empty: all keys.
            prefix: &'a [u8],
        } = 3,
        /// Takes a role from a user.
        Revoke {
            /// Its name.
            name: &'a str as Name,
            /// The role.
            role: Role,
            /// As when it was granted.
            prefix: &'a [u8],
        } = 4,
        /// Gives a user a token. The one from before is not valid any more.
        SetToken {
            /// Its name.
            name: &'a str as Name,
            /// The hash of the token.
            token: TokenHash,
        } = 5,
    }

    /// What a user may do with some keys. Each role includes the ones before it.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub enum Role {
        /// Reads and watches them.
        Read = 1,
        /// Writes them.
        Write = 2,
        /// Gives and takes roles for them. For all keys: changes users, members and the level, too.
        Admin = 3,
    }

    /// A role for some keys.
    #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub struct Grant {
        /// The role.
        pub role: Role,
        /// For the keys that begin like this. Empty: all keys.
        pub prefix: Vec<u8>,
    }

    /// A user, in lists and snapshots.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct User {
        /// Its name, as in its certificate.
        pub name: String as Name,
        /// The hash of its token, if it has one.
        pub token: Option<TokenHash>,
        /// Its roles, in order.
        pub grants: Vec<Grant> as Many,
    }

    /// Why the users were not changed.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum UserError {
        /// There is no such user.
        NotFound = 1,
        /// There is such a user already.
        Exists = 2,
        /// The user does not have this role.
        NotGranted = 3,
        /// It is the last admin of all keys: nobody could change the users any more.
        LastAdmin = 4,
        /// All users together would need more than `USERS_LEN_MAX` bytes.
        TooMany = 5,
    }
}

impl<'a> UserOp<'a> {
    /// The name of the user.
    pub fn name(&self) -> &'a str {
        match self {
            UserOp::Add { name } | UserOp::Remove { name } | UserOp::SetToken { name, .. } => name,
            UserOp::Grant { name, .. } | UserOp::Revoke { name, .. } => name,
        }
    }

    /// Only an admin of the keys that begin like this may do it.
    pub fn prefix(&self) -> &'a [u8] {
        match self {
            UserOp::Grant { prefix, .. } | UserOp::Revoke { prefix, .. } => prefix,
            UserOp::Add { .. } | UserOp::Remove { .. } | UserOp::SetToken { .. } => b"",
        }
    }

    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        if self.prefix().len() > KEY_LEN_MAX {
            return Err(RejectedReason::KeyTooLong);
        }
        // Only a client meets a longer name: it cannot be encoded.
        if self.name().len() > NAME_LEN_MAX { Err(RejectedReason::TooLarge) } else { Ok(()) }
    }
}

impl Role {
    /// As people write it.
    pub fn name(self) -> &'static str {
        match self {
            Role::Read => "read",
            Role::Write => "write",
            Role::Admin => "admin",
        }
    }
}

impl User {
    /// Whether a role allows this for the key, or for all keys that begin like this.
    pub fn may(&self, role: Role, key: &[u8]) -> bool {
        self.grants.iter().any(|grant| role <= grant.role && key.starts_with(&grant.prefix))
    }

    /// The same for all keys of a range.
    pub fn may_in_range(&self, role: Role, from: &[u8], to: Option<&[u8]>) -> bool {
        let is_within = |prefix: &[u8]| prefix_end(prefix).is_none_or(|end| to.is_some_and(|to| *to <= *end));
        self.grants.iter().any(|grant| role <= grant.role && from.starts_with(&grant.prefix) && is_within(&grant.prefix))
    }
}
