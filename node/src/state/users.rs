//! Users and their roles, a part of the replicated state. What a role allows is decided in
//! `requests/access.rs`.

mod limited; // the names whose clients need roles without an admin
mod starts; // since when a user has had its roles

use std::collections::BTreeMap;

use crc32c::crc32c;
use limited::LimitedNames;
use raft::Index;
use wire::limits::{TOKENS_MAX, USERS_LEN_MAX};
use wire::snapshot::Dated;
use wire::{Credentials, Grant, Role, TokenHash, User, UserError, UserOp, WriteOutcome};

use crate::state::hash::mix;
use crate::state::map::key::KeyRange;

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
    pub(crate) limited: LimitedNames,
    /// The encoded length of all users.
    len: usize,
    /// The number of users who are admins of all keys.
    admin_count: usize,
    /// A hash of all users, or 0 if there are none.
    digest: u64,
}

impl Users {
    /// Whether every client needs roles: once there is an admin of all keys, who can grant them.
    pub(crate) fn are_enforced(&self) -> bool {
        self.admin_count > 0
    }

    /// Returns whether a client needs roles even without an admin. That is so if it has the name of
    /// a user who was granted a role or removed, or a token that may have been revoked.
    pub(crate) fn limit(&self, credentials: &Credentials) -> bool {
        if self.limited.is_empty() {
            return false;
        }
        match (&credentials.token, &credentials.certificate) {
            (Some(token), _) => self.by_token.get(token).is_none_or(|it| self.limited.contains(it)),
            (None, Some(certificate)) => {
                self.limits_name(&certificate.name)
                    || self.get(&certificate.name).is_none()
                        && self.limited.may_be_forgotten(certificate)
            }
            (None, None) => false,
        }
    }

    /// Returns whether clients of this name need roles even without an admin.
    pub(crate) fn limits_name(&self, name: &str) -> bool {
        self.limited.contains(name) && self.self_removed(name).is_none()
    }

    /// Returns the name if its user has removed itself while nobody else had limited it. Its
    /// clients are strangers again, and only they can add the user back with its old certificate.
    pub(crate) fn self_removed(&self, name: &str) -> Option<&str> {
        self.limited.voluntary(name).filter(|_| !self.table.contains_key(name))
    }

    /// Returns the start of the user's role for `range`: the first log position at which it may see
    /// those keys.
    pub(crate) fn role_start(&self, user: &User, range: KeyRange<'_>) -> Index {
        let starts = self.limited.starts(&user.name).filter(|_| !is_admin(user));
        starts.and_then(|starts| starts.of(range)).unwrap_or_default()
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
            None => {
                let certificate = credentials.certificate.as_ref()?;
                self.get(&certificate.name).filter(|_| !self.limited.is_outdated(certificate))
            }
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

    /// Changes a user as `apply` does, and keeps track of the limits that level 7 has added. `now`
    /// has the position of the last change of any key, and the present wall time.
    pub(crate) fn apply_at(&mut self, author: &str, op: &UserOp<'_>, now: Dated) -> WriteOutcome {
        let name = op.name();
        let is_voluntary = author == name
            && !self.are_enforced()
            && (!self.limited.contains(name) || self.limited.is_voluntary(name));
        let outcome = self.apply(author, op);
        if outcome != WriteOutcome::Done {
            return outcome;
        }
        match *op {
            UserOp::Add { .. } => self.limited.added(name, is_voluntary),
            UserOp::Grant { prefix, .. } => {
                self.limited.granted(name, prefix, now.position, is_voluntary);
            }
            UserOp::Revoke { .. } => self.limited.revoked(&self.table[name], is_voluntary),
            UserOp::Remove { .. } => {
                self.limited.removed(name, now.wall_ms, is_voluntary, &self.table);
            }
            UserOp::SetToken { .. } | UserOp::AddToken { .. } | UserOp::RevokeTokens { .. } => {}
        }
        self.update();
        outcome
    }

    /// Limits the users who have roles when the cluster reaches level 7. Those roles keep the whole
    /// history.
    pub(crate) fn limit_present_users(&mut self) {
        for user in self.table.values() {
            for grant in &user.grants {
                let is_voluntary = false;
                self.limited.granted(&user.name, &grant.prefix, Index(0), is_voluntary);
            }
        }
        self.update();
    }

    /// Changes a user, its roles or its tokens.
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
        self.len = encoded.len();
        self.limited.encode(&mut encoded);
        self.admin_count = self.table.values().filter(|user| is_admin(user)).count();
        self.digest = if encoded.is_empty() { 0 } else { mix(crc32c(&encoded).into()) };
        self.by_token = self
            .table
            .values()
            .flat_map(|user| user.tokens.iter().map(|token| (*token, user.name.clone())))
            .collect();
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
    use wire::snapshot::SavedLimitedName;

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
    fn roles_from_before_level_7_are_enforced_and_keep_the_whole_history() {
        let mut users = Users::default();
        for op in [ADD, grant(Role::Read, b"a")] {
            users.apply("", &op);
        }
        let ann = Credentials { certificate: Some("ann".into()), ..Credentials::default() };
        assert!(!users.limit(&ann));
        users.limit_present_users();
        assert!(users.limit(&ann));
        for prefix in [b"a", b"b"] {
            users.apply_at(
                "",
                &grant(Role::Write, prefix),
                Dated { position: Index(9), wall_ms: 0 },
            );
        }
        let start = |from: &[u8], to: &[u8]| {
            users.role_start(users.get("ann").unwrap(), KeyRange { from, to: Some(to) })
        };
        assert_eq!((start(b"a", b"b"), start(b"b", b"c")), (Index(0), Index(9)));
    }

    #[test]
    fn the_certificate_of_a_removed_user_stays_out_after_its_name_is_forgotten() {
        let mut users = Users::default();
        users.limited.removed("ann", 5, false, &BTreeMap::new());
        for number in 0..limited::REMOVED_NAMES_MAX {
            let name = &number.to_string();
            let removed_ms = Some(10);
            users.limited.restore(SavedLimitedName { name, removed_ms, is_voluntary: false });
        }
        users.limited.removed("0", 10, false, &BTreeMap::new());
        assert!(!users.limited.contains("ann"));
        let [old, new] = [5, 6].map(|since_ms| Credentials {
            certificate: Some(wire::CertifiedName { name: "ann".into(), since_ms }),
            ..Credentials::default()
        });
        assert!(users.limit(&old) && !users.limit(&new));
        users.apply_at("", &ADD, Dated::default());
        assert!(users.with_credentials(&old).is_none() && users.with_credentials(&new).is_some());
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
