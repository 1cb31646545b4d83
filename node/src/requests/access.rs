//! Access control. A read is checked when it is answered, with the roles at that time. A write is
//! checked when it is proposed, and must also be allowed after the entries that precede it.
//! The `authorize` methods have all rules, and no default: a new query or operation does not
//! compile without its own.

use std::borrow::Cow;

use raft::{Index, Raft};
use wire::{
    ArchiveOp, BusyReason, CertifiedName, Compare, Condition, Credentials, DecodedOp, LeaseId,
    LeaseOp, LockOp, NewClaim, Op, Query, Reply, Role, Step, TokenHash, Txn, User, UserOp, WriteId,
};

use super::request_id::{Caller, RequestId};
use super::withdrawals::{Withdrawal, Withdrawals};
use crate::new_cluster::old_holders::RECOVERY;
use crate::replica::Replica;
use crate::state::State;
use crate::state::lease_access::LeaseUse;
use crate::state::locks::ClaimId;
use crate::state::map::key::KeyRange;
use crate::state::past_access::VisibleFrom;
use crate::state::sessions::Admission;
use crate::state::users::{FIRST_ADMIN, is_admin};

/// The number of bytes of a key that an error message shows.
const KEY_SHOWN_MAX: usize = 100;

/// Stands in for a client that is not a user: it has no roles.
static NOBODY: User = User { name: String::new(), tokens: Vec::new(), grants: Vec::new() };

/// Something that a client wants to do, and needs a role for.
#[derive(Clone, Copy)]
pub(super) enum Action<'a> {
    Read(&'a Query),
    Write(&'a WriteId, &'a DecodedOp<'a>),
    /// A change of the members, the level or the leader.
    Administer,
}

/// The permission that a user lacks.
enum Missing {
    /// A role, for the keys with this prefix.
    Role(Role, Vec<u8>),
    /// A role for at least one prefix.
    AnyRole(Role),
    /// The right to use a lease. The user does not own it, or may not write one of its keys or
    /// locks. The error must not reveal which key.
    Lease(LeaseId),
    /// Ownership of the claim (a place in a lock's queue, or a prefix reserved for a cache) with
    /// this token.
    Claim(Index),
    /// Ownership of the session that has begun the write.
    Session,
}

type Check = Result<(), Missing>;

fn need(user: &User, role: Role, key: &[u8]) -> Check {
    if user.may(role, key) { Ok(()) } else { Err(Missing::Role(role, key.to_vec())) }
}

fn need_range(user: &User, role: Role, from: &[u8], to: Option<&[u8]>) -> Check {
    if user.may_in_range(role, from, to) { Ok(()) } else { Err(Missing::Role(role, from.to_vec())) }
}

fn need_any(user: &User, role: Role) -> Check {
    if user.has_role(role) { Ok(()) } else { Err(Missing::AnyRole(role)) }
}

impl Missing {
    /// Makes the error message for the user `name`, with the command that would help.
    fn explain(self, name: &str) -> String {
        let (role, keys, prefix) = match self {
            Missing::Role(role, key) if key.is_empty() => (role, "all keys".to_owned(), "--all"),
            Missing::Role(role, key) => {
                (role, key[..key.len().min(KEY_SHOWN_MAX)].escape_ascii().to_string(), "PREFIX")
            }
            Missing::AnyRole(role) => (role, "keys".to_owned(), "PREFIX"),
            Missing::Lease(lease) => {
                return format!(
                    "lease {lease} is not one of {name}, or has keys or locks that it may not \
                     write. Use another: kvcli lease grant TTL"
                );
            }
            Missing::Claim(token) => {
                return format!(
                    "the claim with token {} is not one of {name}. See who holds it: kvcli lock \
                     --list",
                    token.0
                );
            }
            Missing::Session => {
                return "another user has begun this write: resume it as that user".to_owned();
            }
        };
        let verb = match role {
            Role::Admin => "administer",
            Role::Backup => "back up",
            Role::Read | Role::Write => role.name(),
        };
        match name {
            "" => format!(
                "only users may {verb} {keys}, and this client is not a user: it needs the token \
                 of a user, or its certificate"
            ),
            _ => format!(
                "{name} may not {verb} {keys}. An admin can allow it: kvcli user grant {name} {} \
                 {prefix}",
                role.name()
            ),
        }
    }
}

/// The rules of access, with read-only references to the facts that they depend on.
#[derive(Clone, Copy)]
pub(super) struct Access<'a> {
    state: &'a State,
    raft: &'a Raft,
    /// The token of `kvnode init --admin-token-file`, if that option was given.
    first_admin: &'a Option<TokenHash>,
}

impl<'a> Access<'a> {
    pub(super) fn new(state: &'a State, replica: &'a Replica) -> Access<'a> {
        Access { state, raft: &replica.raft, first_admin: &replica.config.first_admin }
    }

    // The rules.

    fn authorize(&self, user: &User, action: Action<'_>) -> Check {
        match action {
            Action::Read(query) => self.authorize_read(user, query),
            Action::Administer => need(user, Role::Admin, b""),
            Action::Write(write_id, op) => {
                self.authorize_write(user, op)?;
                if self.state.sessions.check(&user.name, write_id) == Admission::Foreign {
                    Err(Missing::Session)
                } else {
                    Ok(())
                }
            }
        }
    }

    fn authorize_read(&self, user: &User, query: &Query) -> Check {
        match query {
            // A client may always learn why it is denied.
            Query::WhoAmI => Ok(()),
            // The hash of a token is as hard to guess as the token.
            Query::WhoIs { .. } => Ok(()),
            // Without keys it only proves that a majority answers, as `kvcli wait` needs.
            Query::Get { keys, .. } => keys.iter().try_for_each(|key| need(user, Role::Read, key)),
            // Old values need today's roles, and `visible_from` limits how old they may be.
            Query::Range { read, .. } => {
                need_range(user, Role::Read, &read.from, read.to.as_deref())
            }
            Query::Events(read) | Query::EventsBy { read, .. } => {
                need_range(user, Role::Read, &read.from, read.to.as_deref())
            }
            Query::LeaseKeys { lease, from } => {
                // Without keys it returns only the TTL, which a gateway reads with each renewal.
                let usage = if from.is_none() { LeaseUse::Renew } else { LeaseUse::Revoke };
                need(user, Role::Read, b"").or_else(|_| self.need_lease(user, *lease, usage))
            }
            // A scan belongs to its connection, and ends with its role. The lists have only what
            // the user may see.
            Query::ScanNext { .. } | Query::Leases { .. } | Query::Locks { .. } => {
                need_any(user, Role::Read)
            }
            Query::WaitLock { name, unused: false, .. } => need(user, Role::Read, name),
            Query::WaitLock { name, token, unused: true, .. } => {
                self.need_claim(user, name, *token)
            }
            Query::Users if self.is_setting_up(user) => Ok(()),
            Query::Users => need(user, Role::Admin, b""),
            // The last two also hold the values that were overwritten or deleted.
            Query::Backup { .. } | Query::Base | Query::Log { .. } => need(user, Role::Backup, b""),
        }
    }

    fn authorize_write(&self, user: &User, op: &DecodedOp<'_>) -> Check {
        match *op.op() {
            Op::Key { key, .. }
            | Op::Lock(
                LockOp::Claim { name: key, .. } | LockOp::ClaimWith(NewClaim { name: key, .. }),
            ) => {
                need(user, Role::Write, key)?;
                self.need_leases(user, op)
            }
            Op::Lock(LockOp::Cache { prefix, .. }) => need(user, Role::Write, prefix),
            Op::Lock(LockOp::Release { name, token }) => self.need_claim(user, name, token),
            Op::Lease(LeaseOp::Grant { .. } | LeaseOp::GrantAs { .. }) => {
                need_any(user, Role::Write)
            }
            Op::Lease(LeaseOp::Keep { .. } | LeaseOp::Revoke { .. }) => self.need_leases(user, op),
            Op::User(_) if self.is_setting_up(user) => Ok(()),
            Op::User(change) => need(user, Role::Admin, change.prefix()),
            Op::History(_) | Op::Lease(LeaseOp::Import { .. }) => need(user, Role::Admin, b""),
            Op::Import(_) | Op::Archive(ArchiveOp::Forget { .. }) => need(user, Role::Admin, b""),
            Op::Archive(ArchiveOp::Report { .. }) => need(user, Role::Backup, b""),
            Op::Txn { .. } => {
                let empty = Txn::default();
                let txn = op.txn().unwrap_or(&empty);
                txn.all_compares().try_for_each(|compare| self.authorize_compare(user, compare))?;
                // Both lists count, whichever is taken.
                txn.all_steps().try_for_each(|step| match *step {
                    Step::Write { key, .. } => need(user, Role::Write, key),
                    Step::DeleteRange { from, to } => need_range(user, Role::Write, from, to),
                    Step::Read(ref read) => {
                        need_range(user, Role::Read, &read.from, read.to.as_deref())
                    }
                    Step::Nested(_) => Ok(()),
                })?;
                self.need_leases(user, op)?;
                // Even without keys it takes a place in the log.
                need_any(user, if *txn == empty { Role::Write } else { Role::Read })
            }
        }
    }

    fn authorize_compare(&self, user: &User, compare: &Compare<'_>) -> Check {
        let caches = &self.state.keyspace.locks.caches;
        match *compare {
            Compare::Key { key, condition } => match condition {
                // The check of a cache lets the write pass its claim.
                Condition::Locked(token)
                    if self.is_ahead(token) || caches.prefix(token).is_some() =>
                {
                    self.need_claim(user, key, token)
                }
                _ => need(user, Role::Read, key),
            },
            Compare::Range { from, to, .. } => need_range(user, Role::Read, from, to),
        }
    }

    /// Returns whether the user may still change users although it has roles, because it has given
    /// them to itself, and nobody else is an admin yet.
    fn is_setting_up(&self, user: &User) -> bool {
        !self.is_restricted() && self.state.users.limited.is_voluntary(&user.name)
    }

    /// Whether the entry with this index is not applied yet. A lease or lock that it creates has no
    /// owner so far.
    fn is_ahead(&self, index: Index) -> bool {
        self.state.last_applied().index < index
    }

    /// Returns whether the user may use the claim (a place in a lock's queue, or a prefix reserved
    /// for a cache) that the entry at `made` has created. `owner` is `None` if that no longer
    /// exists, and empty if its client needed no roles.
    fn owns(&self, user: &User, made: Index, owner: Option<&str>) -> bool {
        !self.is_ahead(made) && owner.is_none_or(|owner| owner.is_empty() || owner == user.name)
    }

    fn need_lease(&self, user: &User, lease: LeaseId, usage: LeaseUse) -> Check {
        need_any(user, Role::Write)?;
        let is_applied = !self.is_ahead(lease.position().unwrap_or_default());
        if is_admin(user) || is_applied && self.state.may_use_lease(user, lease, usage) {
            Ok(())
        } else {
            Err(Missing::Lease(lease))
        }
    }

    /// Checks the user's right to each existing lease that `op` names.
    fn need_leases(&self, user: &User, op: &DecodedOp<'_>) -> Check {
        let usage = LeaseUse::of(op.op());
        op.leases().into_iter().try_for_each(|lease| self.need_lease(user, lease, usage))
    }

    fn need_claim(&self, user: &User, name: &[u8], token: Index) -> Check {
        need(user, Role::Write, name)?;
        let owner = self
            .state
            .keyspace
            .locks
            .holder(&ClaimId::new(name, token))
            .map(|holder| if holder.host == RECOVERY { RECOVERY } else { &*holder.user });
        if is_admin(user) || self.owns(user, token, owner) {
            Ok(())
        } else {
            Err(Missing::Claim(token))
        }
    }

    // Who a client is.

    /// The name that these credentials prove. There may be no such user.
    pub(super) fn name_in(&self, credentials: &Credentials) -> Option<String> {
        self.borrow_name_in(credentials).map(str::to_owned)
    }

    /// Like `name_in`, without a copy of the name.
    pub(super) fn borrow_name_in<'b>(&self, credentials: &'b Credentials) -> Option<&'b str>
    where
        'a: 'b,
    {
        match &credentials.token {
            None => credentials.certificate.as_ref().map(|certificate| &*certificate.name),
            Some(token) if self.awaited_admin() == Some(*token) => Some(FIRST_ADMIN),
            Some(token) => self.state.users.with_token(token).map(|user| &*user.name),
        }
    }

    pub(super) fn user(&self, caller: &Caller) -> &'a User {
        self.state.users.with_credentials(&caller.credentials).unwrap_or(&NOBODY)
    }

    /// The user that owns what this client creates. Empty if the client needs no roles.
    pub(super) fn owner(&self, caller: &Caller) -> &'a str {
        if self.restricts(&caller.credentials) { &self.user(caller).name } else { "" }
    }

    /// The user that the log names as the author of `op`. From level 7 on, a change of users has
    /// one even if the client needs no roles, because it matters who has limited a user.
    pub(super) fn author(&self, caller: &Caller, op: &Op<'_>) -> &'a str {
        let is_named = matches!(op, Op::User(_)) && wire::LEVEL_0_5 <= self.state.level.level;
        if !is_named {
            return self.owner(caller);
        }
        let self_removed = caller.name.as_ref().and_then(|it| self.state.users.self_removed(it));
        self_removed
            .filter(|_| caller.credentials.token.is_none())
            .unwrap_or(&self.user(caller).name)
    }

    /// Returns whether a client with these credentials needs roles.
    pub(super) fn restricts(&self, credentials: &Credentials) -> bool {
        self.is_restricted() || self.state.users.limit(credentials)
    }

    /// Returns whether all clients need roles, because the cluster has an admin or is about to get
    /// its first one.
    pub(super) fn is_restricted(&self) -> bool {
        self.state.users.are_enforced() || self.first_admin.is_some()
    }

    // When the rules are applied.

    pub(super) fn allows(&self, caller: &Caller, query: &Query) -> bool {
        !self.restricts(&caller.credentials)
            || self.authorize_read(self.user(caller), query).is_ok()
    }

    /// Returns from where on the caller may see the keys of `range`, which its roles let it read.
    pub(super) fn visible_from(&self, caller: &Caller, range: KeyRange<'_>) -> VisibleFrom {
        self.state.visible_from(self.user(caller), range)
    }

    /// Returns the refusal for an action, or `None` if the caller's roles allow it.
    pub(super) fn deny(&self, caller: &Caller, action: Action<'_>) -> Option<Reply> {
        let user = self.user(caller);
        let missing = self.authorize(user, action).err()?;
        if self.awaited_admin().is_some() {
            let message = "the first admin is added as soon as all members are up".to_owned();
            return Some(Reply::Unavailable { message });
        }
        let message = match &caller.credentials {
            Credentials { token: None, certificate: Some(CertifiedName { name, .. }), .. }
                if user.name.is_empty() && self.state.users.get(name).is_some() =>
            {
                format!(
                    "this certificate may be that of a removed user, so {name} needs one with a \
                     new key: delete client-{name}.*, and run kvnode certs client {name}"
                )
            }
            _ => missing.explain(&user.name),
        };
        Some(Reply::Refused { message, denied: true })
    }

    /// Returns a refusal if a write or an admin's change is not allowed, or cannot be judged yet.
    /// Only a leader that has applied an entry of its own term knows all changes of roles.
    pub(super) fn deny_change(
        &self,
        id: &RequestId,
        action: Action<'_>,
        withdrawals: &Withdrawals,
    ) -> Option<Reply> {
        let raft = self.raft;
        // After a pause another node may lead, and roles, leases and members may have changed.
        if raft.is_leader() && !raft.has_heard_majority_within(raft.election_ticks()) {
            return Some(Reply::Busy { reason: BusyReason::Unconfirmed });
        }
        if raft.is_leader() && self.is_being_withdrawn(&id.caller, action, withdrawals) {
            return Some(Reply::Busy { reason: BusyReason::Applying });
        }
        if !self.restricts(&id.caller.credentials) && !self.may_get_admin() {
            return None;
        }
        if !raft.is_leader() {
            return self
                .deny(&id.caller, action)
                .map(|_| super::not_leader(raft, &self.state.members));
        }
        if self.state.last_applied().term != raft.term() {
            return Some(Reply::Busy { reason: BusyReason::Applying });
        }
        let denied = self.deny(&id.caller, action)?;
        // The next leader may have committed that entry, and told its owner.
        let made = match self.authorize(self.user(&id.caller), action) {
            Err(Missing::Lease(lease)) => lease.position(),
            Err(Missing::Claim(token)) => Some(token),
            _ => None,
        };
        let is_open =
            made.is_some_and(|made| self.is_ahead(made) && made <= raft.log().last_index());
        Some(if is_open { Reply::Busy { reason: BusyReason::Applying } } else { denied })
    }

    /// Returns whether an entry that is proposed but not applied may take away the caller's
    /// permission for `action`. Other actions are not held up, so that nobody can stall a user by
    /// revoking roles that this user does not need.
    pub(super) fn is_being_withdrawn(
        &self,
        caller: &Caller,
        action: Action<'_>,
        withdrawals: &Withdrawals,
    ) -> bool {
        if withdrawals.iter().next().is_none() {
            return false;
        }
        let mut user = Cow::Borrowed(self.user(caller));
        let has_token = caller.credentials.token.is_some();
        for withdrawal in withdrawals.iter() {
            match withdrawal {
                Withdrawal::OpenAccess if !self.is_restricted() => return true,
                Withdrawal::OpenAccessOf { name }
                    if !self.is_restricted()
                        && (*name == user.name || has_token && user.name.is_empty()) =>
                {
                    return true;
                }
                Withdrawal::User { name } if *name == user.name => return true,
                Withdrawal::Tokens { name } if *name == user.name && has_token => return true,
                Withdrawal::Role { name, grant } if *name == user.name => {
                    user.to_mut().grants.retain(|own| own != grant);
                }
                _ => {}
            }
        }
        matches!(user, Cow::Owned(user) if self.authorize(&user, action).is_err())
    }

    /// Returns a refusal if this change of a user could leave nobody able to log in as an admin.
    pub(super) fn prevent_lockout(&self, caller: &Caller, op: &Op<'_>) -> Option<Reply> {
        let Op::User(change) = op else { return None };
        let name = change.name();
        let user = self.state.users.get(change.name())?;
        let message = match change {
            UserOp::Grant { role: Role::Admin, prefix: b"", .. }
                if !self.is_restricted() && user.tokens.is_empty() && self.user(caller) != user =>
            {
                format!(
                    "no client can authenticate as {name} yet. First run: kvcli user token {name}"
                )
            }
            UserOp::RevokeTokens { .. }
                if user
                    .tokens
                    .iter()
                    .rev()
                    .skip(1)
                    .any(|token| Some(*token) == caller.credentials.token) =>
            {
                format!(
                    "this would end the token that you are using. Use the newest one of {name}, \
                     or make one: kvcli user token {name} FILE"
                )
            }
            _ => return None,
        };
        Some(Reply::Refused { message, denied: false })
    }

    /// Returns whether this is a new leader whose unapplied entries may create the first admin or
    /// grant a role, and so turn access control on.
    fn may_get_admin(&self) -> bool {
        let raft = self.raft;
        // The entry that adds the user is committed before that one, but may not be applied yet.
        let may_have_users =
            !self.state.users.is_empty() || self.state.last_applied().index < raft.commit_index();
        may_have_users && raft.is_leader() && self.state.last_applied().term != raft.term()
    }

    // The first admin.

    /// Returns the hash of the token from `kvnode init --admin-token-file`, as long as the first
    /// admin is still to be created with it.
    pub(super) fn awaited_admin(&self) -> Option<TokenHash> {
        self.first_admin.filter(|_| !self.state.users.are_enforced())
    }
}
