//! Users, and what each may do with which keys.

use std::fmt;

use sha2::{Digest as _, Sha256};

use crate::client::reasons::RejectedReason;
use crate::codec::{DecodeError, Field, Many, Name, Reader, Secret};
use crate::command::key::{prefix_end, prefixes_of};
use crate::limits::{KEY_LEN_MAX, NAME_LEN_MAX, TOKEN_LEN_MAX};

/// The secret with which a user logs in. It is sent only in the first message of a connection; the
/// cluster keeps its hash.
#[derive(Clone, PartialEq, Eq)]
pub struct AccessToken(pub String);

/// SHA-256 of an `AccessToken`. Tokens are random, so their hash needs no salt, and the time that
/// it takes to look one up says nothing about a token.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct TokenHash(pub [u8; 32]);

impl AccessToken {
    /// Returns the token in the text of a token file, or `None` unless that text is one word.
    #[doc(hidden)]
    pub fn parse(text: &str) -> Option<AccessToken> {
        let word = text.trim();
        let is_word = !word.contains(|c: char| c.is_whitespace() || c.is_control());
        (is_word && (1..=TOKEN_LEN_MAX).contains(&word.len())).then(|| AccessToken(word.to_owned()))
    }

    /// Returns the token's SHA-256, which the cluster stores instead of the token.
    #[doc(hidden)]
    pub fn hash(&self) -> TokenHash {
        TokenHash(Sha256::digest(&self.0).into())
    }
}

impl fmt::Debug for AccessToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AccessToken")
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

/// The encoding of a user's token hashes, with a count of one byte.
struct Tokens;

impl Field<'_, Vec<TokenHash>> for Tokens {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "count 1, then that many 32";

    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<Vec<TokenHash>, DecodeError> {
        (0..reader.u8(what)?).map(|_| TokenHash::read(reader, what)).collect()
    }

    fn write(tokens: &Vec<TokenHash>, out: &mut Vec<u8>) {
        out.push(u8::try_from(tokens.len()).expect("TOKENS_MAX fits"));
        for token in tokens {
            TokenHash::write(token, out);
        }
    }
}

/// The user that a client's certificate names.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct CertifiedName {
    /// The user's name.
    pub name: String,
    /// When the certificate's key was first certified, in milliseconds since 1970, or 0 if that is
    /// unknown. It tells a user's certificates from those of a removed user of the same name.
    pub since_ms: u64,
}

/// Makes a name whose certificate has an unknown age.
impl From<&str> for CertifiedName {
    fn from(name: &str) -> CertifiedName {
        CertifiedName { name: name.to_owned(), since_ms: 0 }
    }
}

/// The encoding of an optional `CertifiedName`. Without a time it is that of an optional name.
struct Certified;

impl Certified {
    const NONE: u8 = 0;
    const UNDATED: u8 = 1;
    const DATED: u8 = 2;
}

impl Field<'_, Option<CertifiedName>> for Certified {
    #[cfg(test)]
    const TYPE_NAME: &'static str = "0, or 1 and a name, or 2, a name and 8";

    fn read(
        reader: &mut Reader<'_>,
        what: &'static str,
    ) -> Result<Option<CertifiedName>, DecodeError> {
        let offset = reader.offset();
        match reader.u8(what)? {
            Certified::NONE => Ok(None),
            Certified::UNDATED => {
                Ok(Some(CertifiedName { name: Name::read(reader, what)?, since_ms: 0 }))
            }
            Certified::DATED => {
                let name = Name::read(reader, what)?;
                match u64::read(reader, what)? {
                    0 => Err(DecodeError::OutOfRange { what, offset, found: 0 }),
                    since_ms => Ok(Some(CertifiedName { name, since_ms })),
                }
            }
            found => Err(DecodeError::Unknown { what, offset, found: found.into() }),
        }
    }

    fn write(value: &Option<CertifiedName>, out: &mut Vec<u8>) {
        let Some(CertifiedName { name, since_ms }) = value else {
            return out.push(Certified::NONE);
        };
        out.push(if *since_ms == 0 { Certified::UNDATED } else { Certified::DATED });
        Name::write(name, out);
        if *since_ms != 0 {
            u64::write(since_ms, out);
        }
    }
}

encoded! {
    /// An operation that changes a user, its roles or its tokens.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum UserOp<'a> {
        /// Adds a user without a token and without roles.
        Add {
            /// The new user's name, which must be unique.
            name: &'a str as Name,
        } = 1,
        /// Removes a user.
        Remove {
            /// The user's name.
            name: &'a str as Name,
        } = 2,
        /// Gives a user a role.
        Grant {
            /// The user's name.
            name: &'a str as Name,
            /// The role to grant.
            role: Role,
            /// The prefix of the keys to which the role applies. Empty: all keys.
            prefix: &'a [u8],
        } = 3,
        /// Takes a role from a user.
        Revoke {
            /// The user's name.
            name: &'a str as Name,
            /// The role to revoke.
            role: Role,
            /// The prefix for which the role was granted.
            prefix: &'a [u8],
        } = 4,
        /// Gives a user a token, and revokes all its others.
        SetToken {
            /// The user's name.
            name: &'a str as Name,
            /// The hash of the token.
            token: TokenHash,
        } = 5,
        /// Gives a user one more token.
        AddToken {
            /// The user's name.
            name: &'a str as Name,
            /// The hash of the token.
            token: TokenHash,
        } = 6,
        /// Revokes all tokens of a user but the newest.
        RevokeTokens {
            /// The user's name.
            name: &'a str as Name,
        } = 7,
    }

    /// A user's level of access to some keys. See [`Role::includes`].
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub enum Role {
        /// May read and watch the keys.
        Read = 1,
        /// May also write the keys.
        Write = 2,
        /// May also grant and revoke roles for the keys. An admin of all keys may change users,
        /// members and the cluster's feature level, too.
        Admin = 3,
        /// May take backups and feed an archive, and nothing else. It is only for all keys, and
        /// needs level 7.
        Backup = 4,
    }

    /// A role that a user has for the keys with a prefix.
    #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
    pub struct Grant {
        /// The access that is granted.
        pub role: Role,
        /// The prefix of the keys to which the role applies. Empty: all keys.
        pub prefix: Vec<u8>,
    }

    /// A user with its tokens and roles, as lists and snapshots contain it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct User {
        /// The user's name, as in its certificate.
        pub name: String as Name,
        /// The hashes of the user's tokens, the newest last.
        pub tokens: Vec<TokenHash> as Tokens,
        /// The user's roles, sorted by role and then by prefix.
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
        /// The user is the last admin of all keys, without whom nobody could change the users.
        LastAdmin = 4,
        /// All users together would need more than `USERS_LEN_MAX` bytes, or the admin of a prefix
        /// has used its share of them.
        TooMany = 5,
        /// The user has `TOKENS_MAX` tokens.
        TooManyTokens = 6,
    }

    /// How a client has identified itself. A token takes precedence over a certificate.
    #[derive(Clone, PartialEq, Eq, Default, Debug)]
    pub struct Credentials {
        /// The user that the client's certificate names.
        pub certificate: Option<CertifiedName> as Certified,
        /// The hash of the client's token.
        pub token: Option<TokenHash>,
        /// Where the client has connected from, `IP:PORT`.
        pub from: String as Name,
    }

    /// The client that has sent a write, as the log records it.
    #[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
    pub struct Author<'a> {
        /// The client's user. Empty: the client needs no roles.
        pub user: &'a str as Name,
        /// The client's IP address, if the write may create a lease, ask for a lock, or reserve
        /// keys for a cache.
        pub host: &'a str as Name,
    }

    /// The client that has created a lease or a claim (a place in a lock's queue).
    #[derive(Clone, PartialEq, Eq, Default, Debug)]
    pub struct Holder {
        /// The user that owns the lease, or holds or awaits the lock. Empty: there were no users.
        pub user: String as Name,
        /// The IP address of the client.
        pub host: String as Name,
        /// When the lease was granted or the lock was requested, in milliseconds of cluster time
        /// (the replicated clock by which leases expire).
        pub since_ms: u64,
    }
}

impl<'a> UserOp<'a> {
    /// Returns the name of the user.
    pub fn name(&self) -> &'a str {
        match self {
            UserOp::Add { name } | UserOp::Remove { name } | UserOp::SetToken { name, .. } => name,
            UserOp::Grant { name, .. }
            | UserOp::Revoke { name, .. }
            | UserOp::AddToken { name, .. }
            | UserOp::RevokeTokens { name } => name,
        }
    }

    /// Returns the prefix for which the caller must be an admin. It is empty, meaning all keys,
    /// except for grants and revocations.
    pub fn prefix(&self) -> &'a [u8] {
        match self {
            UserOp::Grant { prefix, .. } | UserOp::Revoke { prefix, .. } => prefix,
            UserOp::Add { .. }
            | UserOp::Remove { .. }
            | UserOp::SetToken { .. }
            | UserOp::AddToken { .. }
            | UserOp::RevokeTokens { .. } => b"",
        }
    }

    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        if self.prefix().len() > KEY_LEN_MAX {
            return Err(RejectedReason::KeyTooLong);
        }
        if matches!(self, UserOp::Grant { role: Role::Backup, prefix: [_, ..], .. }) {
            return Err(RejectedReason::KeyTooLong);
        }
        if matches!(self, UserOp::Add { name: "" }) {
            return Err(RejectedReason::KeyEmpty);
        }
        // Only clients can see a longer name, because it cannot be encoded.
        if self.name().len() > NAME_LEN_MAX { Err(RejectedReason::TooLarge) } else { Ok(()) }
    }
}

/// Parses the name by which somebody asks for a user's changes.
///
/// # Errors
/// A message for people, if no user or certificate can have this name.
pub fn parse_user_name(name: &str) -> Result<String, String> {
    if (1..=NAME_LEN_MAX).contains(&name.len()) {
        Ok(name.to_owned())
    } else {
        Err(format!("a name has 1 to {NAME_LEN_MAX} bytes"))
    }
}

impl Role {
    /// All roles, each before those that it includes.
    pub const ALL: [Role; 4] = [Role::Admin, Role::Write, Role::Read, Role::Backup];

    /// Returns whether this role allows all that `other` allows.
    pub fn includes(self, other: Role) -> bool {
        self == other || self == Role::Admin || (self, other) == (Role::Write, Role::Read)
    }

    /// Returns the role's name in commands and output.
    pub fn name(self) -> &'static str {
        match self {
            Role::Read => "read",
            Role::Write => "write",
            Role::Admin => "admin",
            Role::Backup => "backup",
        }
    }
}

impl User {
    /// Whether the user has `role` or a higher one for `key`, and so for all keys with that prefix.
    pub fn may(&self, role: Role, key: &[u8]) -> bool {
        self.granted(role, key).next().is_some()
    }

    /// Whether the user has this role, or a higher one, for any keys.
    pub fn has_role(&self, role: Role) -> bool {
        let has = |held| self.grants.binary_search_by_key(&held, |grant| grant.role).is_ok();
        Role::ALL.into_iter().any(|held| held.includes(role) && has(held))
    }

    /// Returns all prefixes for which the user has this role or a higher one.
    pub fn prefixes(&self, role: Role) -> impl Iterator<Item = &[u8]> {
        let grants = self.grants.iter().filter(move |grant| grant.role.includes(role));
        grants.map(|grant| &grant.prefix[..])
    }

    /// Returns the prefixes of `key` for which the user has this role or a higher one.
    pub fn granted<'a>(&'a self, role: Role, key: &[u8]) -> impl Iterator<Item = &'a [u8]> {
        Role::ALL.into_iter().filter(move |held| held.includes(role)).flat_map(move |held| {
            let floor = move |key: &[u8]| {
                let end = self
                    .grants
                    .partition_point(|grant| (grant.role, &grant.prefix[..]) <= (held, key));
                self.grants[..end]
                    .last()
                    .filter(|grant| grant.role == held)
                    .map(|grant| (&grant.prefix[..], ()))
            };
            prefixes_of(key, floor).map(|(prefix, ())| prefix)
        })
    }

    /// Whether a single grant gives the user `role` or a higher one for all keys of a range.
    pub fn may_in_range(&self, role: Role, from: &[u8], to: Option<&[u8]>) -> bool {
        let is_within =
            |prefix: &[u8]| prefix_end(prefix).is_none_or(|end| to.is_some_and(|to| *to <= *end));
        self.granted(role, from).any(is_within)
    }
}
