//! Users and their roles, a part of the replicated state. What a role allows is decided in
//! `requests/access.rs`.

use std::collections::BTreeMap;

use crc32c::crc32c;
use wire::limits::{TOKENS_MAX, USERS_LEN_MAX};
use wire::{Credentials, Grant, Role, TokenHash, User, UserError, UserOp, WriteOutcome};

use crate::state::hash::mix;

/// The user that `kvnode init --admin-token-file` makes.
pub(crate) const FIRST_ADMIN: &str = "admin";

/// The maximum bytes that role grants may take within the prefixes of an admin who administers only
/// some keys. It decides the outcome of commands, so it must never change.
const PREFIX_ADMIN_BYTES_MAX: usize = 32 << 10;
/// The bytes that each role grant counts towards `PREFIX_ADMIN_BYTES_MAX`, besides its prefix. It
/// decides the outcome of commands, so it must never change.
const GRANT_BYTES: usize = 64;

/// The users of the cluster, with their tokens and roles. Users change rarely and are few, so
/// everything about them is recomputed after each change.
#[derive(Default)]
pub struct Users {
    table: BTreeMap<String, User>,
    by_token: BTreeMap<TokenHash, String>,
    /// The encoded length of all users.
    len: usize,
    /// The number of users who are admins of all keys.
    admin_count: usize,
    /// A hash of all users, or 0 if there are none.
    digest: u64,
}

impl Users {
    /// Whether roles are enforced: only once there is an admin of all keys, who can grant them.
    pub(crate) fn are_enforced(&self) -> bool {
        self.admin_count > 0
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.table.is_empty()
    }

    pub(crate) fn get(&self, name: &str) -> Option<&User> {
        self.table.get(name)
    }

    pub(crate) fn with_token(&self, token: &TokenHash) -> Option<&User> {
        self.get(self.by_token.get(token)?)
    }

    pub(crate) fn with_credentials(&self, credentials: &Credentials) -> Option<&User> {
        match &credentials.token {
            Some(token) => self.with_token(token),
            None => self.get(credentials.certificate.as_ref()?),
        }
    }

    fn grants(&self) -> impl Iterator<Item = &Grant> {
        self.table.values().flat_map(|user| &user.grants)
    }

    pub(crate) fn encoded_len(&self) -> usize {
        self.len
    }

    /// Returns whether `author` administers only some prefixes, and their grants exceed its quota
    /// in the table of users.
    fn is_above_quota(&self, author: &str) -> bool {
        let Some(author) = self.get(author).filter(|author| !is_admin(author)) else {
            return false;
        };
        let own = self.grants().filter(|grant| author.may(Role::Admin, &grant.prefix));
        own.map(|grant| GRANT_BYTES + grant.prefix.len()).sum::<usize>() > PREFIX_ADMIN_BYTES_MAX
            || self.len > USERS_LEN_MAX / 2
    }

    /// Returns all users, sorted by name.
    pub(crate) fn list(&self) -> Vec<User> {
        self.table.values().cloned().collect()
    }

    pub(crate) fn apply(&mut self, author: &str, op: &UserOp<'_>) -> WriteOutcome {
        match self.change(author, op) {
            Ok(()) => WriteOutcome::Done,
            Err(error) => WriteOutcome::UserUnchanged(error),
        }
    }

    fn change(&mut self, author: &str, op: &UserOp<'_>) -> Result<(), UserError> {
        let name = op.name();
        let changed = match (*op, self.table.get(name).cloned()) {
            (UserOp::Add { .. }, Some(_)) => return Err(UserError::Exists),
            (UserOp::Add { .. }, None) => {
                Some(User { name: name.to_owned(), tokens: Vec::new(), grants: Vec::new() })
            }
            (_, None) => return Err(UserError::NotFound),
            (UserOp::Remove { .. }, Some(_)) => None,
            (UserOp::SetToken { token, .. }, Some(user)) => {
                Some(User { tokens: vec![token], ..user })
            }
            (UserOp::AddToken { .. }, Some(user)) if user.tokens.len() >= TOKENS_MAX => {
                return Err(UserError::TooManyTokens);
            }
            (UserOp::AddToken { token, .. }, Some(user)) => {
                Some(User { tokens: [&user.tokens[..], &[token]].concat(), ..user })
            }
            (UserOp::RevokeTokens { .. }, Some(user)) => {
                Some(User { tokens: Vec::from_iter(user.tokens.last().copied()), ..user })
            }
            (UserOp::Grant { role, prefix, .. }, Some(mut user)) => {
                let grant = Grant { role, prefix: prefix.to_vec() };
                if let Err(place) = user.grants.binary_search(&grant) {
                    user.grants.insert(place, grant);
                }
                Some(user)
            }
            (UserOp::Revoke { role, prefix, .. }, Some(mut user)) => {
                let place = user
                    .grants
                    .binary_search(&Grant { role, prefix: prefix.to_vec() })
                    .map_err(|_| UserError::NotGranted)?;
                user.grants.remove(place);
                Some(user)
            }
        };
        // Make the change, check the resulting table, and undo the change if it is not allowed.
        let before = self.table.remove(name);
        self.table.extend(changed.map(|user| (name.to_owned(), user)));
        let refusal = match self.update() {
            len if len > USERS_LEN_MAX => Err(UserError::TooMany),
            _ if matches!(op, UserOp::Grant { .. }) && self.is_above_quota(author) => {
                Err(UserError::TooMany)
            }
            _ if self.admin_count == 0 && before.as_ref().is_some_and(is_admin) => {
                Err(UserError::LastAdmin)
            }
            _ => return Ok(()),
        };
        self.table.remove(name);
        self.table.extend(before.map(|user| (name.to_owned(), user)));
        self.update();
        refusal
    }

    /// Adds the first admin, unless there is an admin already.
    pub(crate) fn add_admin(&mut self, token: TokenHash) {
        if !self.are_enforced() {
            self.set_admin(token);
        }
    }

    /// Makes `FIRST_ADMIN` an admin of all keys, with only this token.
    pub fn set_admin(&mut self, token: TokenHash) {
        let grants = vec![Grant { role: Role::Admin, prefix: Vec::new() }];
        self.table.insert(
            FIRST_ADMIN.to_owned(),
            User { name: FIRST_ADMIN.to_owned(), tokens: vec![token], grants },
        );
        self.update();
    }

    /// Adds a user from a snapshot. Returns false if it does not sort after the last one.
    pub(crate) fn restore(&mut self, user: User) -> bool {
        let is_next = self.table.last_key_value().is_none_or(|(last, _)| *last < user.name);
        if is_next {
            self.table.insert(user.name.clone(), user);
        }
        is_next
    }

    /// Recomputes the fields that are derived from the table. Returns the encoded length of all
    /// users.
    pub(crate) fn update(&mut self) -> usize {
        let mut encoded = Vec::new();
        for user in self.table.values() {
            user.encode(&mut encoded);
        }
        self.admin_count = self.table.values().filter(|user| is_admin(user)).count();
        self.digest = if encoded.is_empty() { 0 } else { mix(crc32c(&encoded).into()) };
        self.by_token = self
            .table
            .values()
            .flat_map(|user| user.tokens.iter().map(|token| (*token, user.name.clone())))
            .collect();
        self.len = encoded.len();
        self.len
    }

    pub(crate) fn digest(&self) -> u64 {
        self.digest
    }
}

/// Returns whether the user is an admin of all keys.
pub(crate) fn is_admin(user: &User) -> bool {
    user.may(Role::Admin, b"")
}

#[cfg(test)]
mod tests {
    use super::*;

    const ADD: UserOp<'_> = UserOp::Add { name: "ann" };
    const REMOVE: UserOp<'_> = UserOp::Remove { name: "ann" };
    const TOKEN: TokenHash = TokenHash([7; 32]);

    fn grant(role: Role, prefix: &[u8]) -> UserOp<'_> {
        UserOp::Grant { name: "ann", role, prefix }
    }

    fn revoke(role: Role, prefix: &[u8]) -> UserOp<'_> {
        UserOp::Revoke { name: "ann", role, prefix }
    }

    #[test]
    fn changing_a_missing_user_or_grant_fails_and_so_does_adding_a_user_twice() {
        let mut users = Users::default();
        for (op, outcome) in [
            (REMOVE, Err(UserError::NotFound)),
            (grant(Role::Read, b"a"), Err(UserError::NotFound)),
            (ADD, Ok(())),
            (ADD, Err(UserError::Exists)),
            (grant(Role::Read, b"a"), Ok(())),
            (grant(Role::Read, b"a"), Ok(())),
            (revoke(Role::Write, b"a"), Err(UserError::NotGranted)),
            (revoke(Role::Read, b""), Err(UserError::NotGranted)),
            (revoke(Role::Read, b"a"), Ok(())),
            (revoke(Role::Read, b"a"), Err(UserError::NotGranted)),
            (REMOVE, Ok(())),
        ] {
            assert_eq!(users.change("", &op), outcome, "{op:?}");
        }
        assert_eq!((users.list(), users.digest()), (Vec::new(), 0));
    }

    #[test]
    fn the_last_admin_of_all_keys_cannot_be_removed_or_demoted() {
        let mut users = Users::default();
        for op in [ADD, grant(Role::Admin, b"a")] {
            assert_eq!(users.change("", &op), Ok(()));
        }
        assert!(!users.are_enforced());
        users.add_admin(TOKEN);
        assert!(users.are_enforced());
        let remove_first = UserOp::Remove { name: FIRST_ADMIN };
        let before = (users.list(), users.digest());
        assert_eq!(users.change("", &remove_first), Err(UserError::LastAdmin));
        assert_eq!((users.list(), users.digest()), before);
        assert_eq!(users.change("", &grant(Role::Admin, b"")), Ok(()));
        assert_eq!(users.change("", &remove_first), Ok(()));
        for op in [revoke(Role::Admin, b""), REMOVE] {
            assert_eq!(users.change("", &op), Err(UserError::LastAdmin));
        }
        users.add_admin(TOKEN);
        assert!(users.get(FIRST_ADMIN).is_none(), "there is an admin");
    }

    #[test]
    fn the_admin_of_a_prefix_cannot_grant_roles_once_the_table_is_half_full() {
        let mut users = Users::default();
        for op in [ADD, grant(Role::Admin, b"a")] {
            assert_eq!(users.change("", &op), Ok(()));
        }
        let long = vec![b'z'; USERS_LEN_MAX / 20 + 1000];
        for len in 1..=10 {
            assert_eq!(users.change("ann", &grant(Role::Read, b"a")), Ok(()));
            assert_eq!(users.change("", &grant(Role::Read, &long[len..])), Ok(()));
        }
        assert_eq!(users.change("ann", &grant(Role::Write, b"a")), Err(UserError::TooMany));
        assert_eq!(users.change("", &grant(Role::Write, b"a")), Ok(()));
    }

    #[test]
    fn the_memory_of_all_users_is_limited() {
        let mut users = Users::default();
        assert_eq!(users.change("", &ADD), Ok(()));
        let long = vec![7; USERS_LEN_MAX / 20 + 1000];
        let prefixes = (1..30).map(|len| &long[len..]);
        let granted = prefixes
            .take_while(|prefix| users.change("", &grant(Role::Read, prefix)) == Ok(()))
            .count();
        assert_eq!(granted, 19);
        assert_eq!(users.change("", &UserOp::Add { name: "bob" }), Ok(()), "it is short");
    }
}
