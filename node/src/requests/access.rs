//! Access control. A write is checked when it is proposed, a read when it is answered, with the
//! roles at that time. Applying an entry checks no role: its writer may have lost one since.
//! The `authorize` methods have all rules, and no default: a new query or operation does not
//! compile without its own.

use std::rc::Rc;

use raft::Index;
use wire::{
    BusyReason, Command, Compare, Condition, Credentials, DecodedOp, LeaseId, LeaseOp, LockOp, Op,
    Query, Refused, RefusedReason, Reply, Role, Step, TokenHash, Txn, User, UserOp, WriteId,
};

use super::request_id::{Caller, ClientId, RequestId};
use super::shares::Account;
use crate::node::Node;
use crate::state::sessions::Admission;
use crate::state::users::{FIRST_ADMIN, is_admin};

/// Longer keys are cut in messages.
const KEY_SHOWN_MAX: usize = 100;

/// The account of clients with a name that is not, or no longer, that of a user. Health probes have
/// no name, and so another account.
const FORMER_USERS: &str = " ";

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
    /// This role for any keys.
    AnyRole(Role),
    /// It does not own the lease, or may not write something that belongs to it. It may not know
    /// what.
    Lease(LeaseId),
    /// It does not own the claim with this token.
    Claim(Index),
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
        let verb = if role == Role::Admin { "administer" } else { role.name() };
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

impl Node {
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
            // Today's roles decide about old values, too.
            Query::Range { read, .. } => {
                need_range(user, Role::Read, &read.from, read.to.as_deref())
            }
            Query::Events(read) => need_range(user, Role::Read, &read.from, read.to.as_deref()),
            Query::LeaseKeys { lease, .. } => {
                need(user, Role::Read, b"").or_else(|_| self.need_lease(user, *lease))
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
            Query::Users | Query::Backup { .. } => need(user, Role::Admin, b""),
        }
    }

    fn authorize_write(&self, user: &User, op: &DecodedOp<'_>) -> Check {
        match *op.op() {
            Op::Key { key, .. } | Op::Lock(LockOp::Claim { name: key, .. }) => {
                need(user, Role::Write, key)?;
                op.leases().into_iter().try_for_each(|lease| self.need_lease(user, lease))
            }
            Op::Lock(LockOp::Cache { prefix, .. }) => need(user, Role::Write, prefix),
            Op::Lock(LockOp::Release { name, token }) => self.need_claim(user, name, token),
            Op::Lease(LeaseOp::Grant { .. } | LeaseOp::GrantAs { .. }) => {
                need_any(user, Role::Write)
            }
            Op::Lease(LeaseOp::Keep { lease } | LeaseOp::Revoke { lease }) => {
                self.need_lease(user, lease)
            }
            Op::User(change) => need(user, Role::Admin, change.prefix()),
            Op::History(_) => need(user, Role::Admin, b""),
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
                op.leases().into_iter().try_for_each(|lease| self.need_lease(user, lease))?;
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

    /// Whether the entry with this index is not applied yet. What it creates has no owner so far.
    fn is_ahead(&self, index: Index) -> bool {
        self.state.last_applied().index < index
    }

    /// Whether the user may use what the entry at `made` has created. `owner` is `None` if that
    /// does not exist, and empty if it is older than the users.
    fn owns(&self, user: &User, made: Index, owner: Option<&str>) -> bool {
        !self.is_ahead(made) && owner.is_none_or(|owner| owner.is_empty() || owner == user.name)
    }

    /// A client that uses a lease can end it, and so delete all its keys and locks.
    fn need_lease(&self, user: &User, lease: LeaseId) -> Check {
        need_any(user, Role::Write)?;
        let keyspace = &self.state.keyspace;
        let is_own = self.owns(
            user,
            lease.position().unwrap_or_default(),
            keyspace.leases.holder(lease).map(|holder| &*holder.user),
        );
        if is_admin(user) || is_own && keyspace.outside_of(lease, user).is_none() {
            Ok(())
        } else {
            Err(Missing::Lease(lease))
        }
    }

    fn need_claim(&self, user: &User, name: &[u8], token: Index) -> Check {
        need(user, Role::Write, name)?;
        let owner =
            self.state.keyspace.locks.holder(&(name.into(), token)).map(|holder| &*holder.user);
        if is_admin(user) || self.owns(user, token, owner) {
            Ok(())
        } else {
            Err(Missing::Claim(token))
        }
    }

    // Who a client is.

    /// A client has connected, or sends the next request over HTTP. `Err`: no user has its token.
    pub fn identify(&mut self, client: ClientId, credentials: Credentials) -> Result<(), Refused> {
        if credentials.token.is_some() && self.replica.is_refilling() {
            let missing =
                self.replica.missing().map_or(String::new(), |missing| format!(". {missing}"));
            let message = format!(
                "this node does not know the users yet: it has lost entries, and needs a leader \
                 that has them{missing}"
            );
            return Err(Refused { reason: RefusedReason::Loading, message });
        }
        let name = self.name_in(&credentials);
        if name.is_none() && credentials.token.is_some() && self.takes_tokens() {
            if !self.state.users.are_enforced() || self.is_behind() {
                let message = "this node does not know this token, and may not have heard of it \
                               yet"
                .to_owned();
                return Err(Refused { reason: RefusedReason::Loading, message });
            }
            let message = "no user has this token. An admin can make a new one: kvcli user token \
                           NAME"
                .to_owned();
            return Err(Refused { reason: RefusedReason::NoUser, message });
        }
        self.requests.callers.insert(client, Rc::new(Caller { credentials, name, via: None }));
        Ok(())
    }

    /// Whether this token may be too new for this node. After a linearizable read it would know.
    pub fn may_lack_token(&self, token: &wire::AccessToken) -> bool {
        self.is_restricted()
            && !self.replica.has_applied_own_term(&self.state)
            && self.state.users.with_token(&token.hash()).is_none()
    }

    /// The name that these credentials prove. There may be no such user.
    pub(super) fn name_in(&self, credentials: &Credentials) -> Option<String> {
        match &credentials.token {
            None => credentials.certificate.clone(),
            Some(token) if self.awaited_admin() == Some(*token) => Some(FIRST_ADMIN.to_owned()),
            Some(token) => self.state.users.with_token(token).map(|user| user.name.clone()),
        }
    }

    pub(super) fn user(&self, caller: &Caller) -> &User {
        self.state.users.with_credentials(&caller.credentials).unwrap_or(&NOBODY)
    }

    /// The user that owns what this client creates. Empty while there are no users.
    pub(super) fn owner(&self, caller: &Caller) -> &str {
        if self.is_restricted() { &self.user(caller).name } else { "" }
    }

    pub(super) fn account_of(&mut self, caller: &Caller) -> Rc<Account> {
        if !self.is_restricted() {
            return Rc::clone(&self.requests.shares.common);
        }
        let user = self.state.users.with_credentials(&caller.credentials).unwrap_or(&NOBODY);
        let name =
            if user.name.is_empty() && caller.name.is_some() { FORMER_USERS } else { &user.name };
        self.requests.shares.account(name, is_admin(user))
    }

    pub(super) fn caller(&self, client: ClientId) -> Rc<Caller> {
        self.requests.callers.get(&client).cloned().unwrap_or_default()
    }

    /// The account of a connection.
    pub fn account(&mut self, client: ClientId) -> Rc<Account> {
        self.account_of(&self.caller(client))
    }

    /// Whether tokens can exist, so that clients without a certificate may connect.
    pub fn takes_tokens(&self) -> bool {
        let is_joining = !self.state.members.contains(self.replica.id());
        self.is_restricted() || self.replica.is_refilling() || is_joining
    }

    /// Whether access is restricted.
    pub fn is_restricted(&self) -> bool {
        self.state.users.are_enforced() || self.replica.config.first_admin.is_some()
    }

    // When the rules are applied.

    pub(super) fn allows(&self, caller: &Caller, query: &Query) -> bool {
        !self.is_restricted() || self.authorize_read(self.user(caller), query).is_ok()
    }

    fn deny(&self, caller: &Caller, action: Action<'_>) -> Option<Reply> {
        let user = self.user(caller);
        let missing = self.authorize(user, action).err()?;
        Some(match self.state.users.are_enforced() {
            true => Reply::Refused { message: missing.explain(&user.name), denied: true },
            false => Reply::Unavailable {
                message: "the first admin is added as soon as all members are up".to_owned(),
            },
        })
    }

    /// The reply if this read is not allowed.
    pub(super) fn deny_read(&self, caller: &Caller, query: &Query) -> Option<Reply> {
        if self.is_before_own_entry() {
            return Some(self.not_leader());
        }
        self.refusal_if_excluded().or_else(|| match self.allows(caller, query) {
            true => None,
            false => self.deny(caller, Action::Read(query)),
        })
    }

    /// The reply if this change is not allowed. Only a leader that has applied an entry of its own
    /// term knows all changes of roles.
    pub(super) fn deny_change(&self, id: &RequestId, action: Action<'_>) -> Option<Reply> {
        let raft = &self.replica.raft;
        // After a pause another node may lead, and roles, leases and members may have changed.
        if raft.is_leader() && !raft.has_heard_majority_within(raft.election_ticks()) {
            return Some(Reply::Busy { reason: BusyReason::Unconfirmed });
        }
        if !self.is_restricted() && !self.may_get_admin() {
            return None;
        }
        if !raft.is_leader() {
            return self.deny(&id.caller, action).map(|_| self.not_leader());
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

    /// The reply if nobody might be able to act as an admin after this write.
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

    /// After a change of the users: ends the scans and watches that are no longer allowed.
    pub(crate) fn end_denied_reads(&mut self) {
        if std::mem::replace(&mut self.requests.checked_users, self.state.users.digest())
            == self.requests.checked_users
        {
            return;
        }
        let scans =
            self.requests.scans.iter().filter(|&(_, caller, read)| {
                !self.allows(caller, &Query::scan(read.clone(), false))
            });
        for scan in scans.map(|(scan, ..)| scan).collect::<Vec<_>>() {
            self.requests.scans.close(&mut self.state.keyspace, scan);
        }
        let watches = self
            .requests
            .watches
            .unchanged_where(|request, wanted| !self.allows(&request.caller, wanted));
        self.requests.watches.wake(watches);
        self.requests.shares.retain(|name| {
            ["", FORMER_USERS].contains(&name) || self.state.users.get(name).is_some()
        });
    }

    /// Whether this is a new member that has not applied the entry that added it. Its state may be
    /// older than the first admin.
    fn is_before_own_entry(&self) -> bool {
        let me = self.replica.id();
        self.state.last_applied().index.0 < me.0 && !self.state.members.contains(me)
    }

    /// Whether this is a new leader with an entry ahead that may make one of the users the first
    /// admin.
    fn may_get_admin(&self) -> bool {
        let raft = &self.replica.raft;
        // The entry that adds the user is committed before that one, but may not be applied yet.
        let may_have_users =
            !self.state.users.is_empty() || self.state.last_applied().index < raft.commit_index();
        may_have_users && raft.is_leader() && self.state.last_applied().term != raft.term()
    }

    // The first admin.

    /// The token of `kvnode init --admin-token-file`, until there is an admin.
    fn awaited_admin(&self) -> Option<TokenHash> {
        self.replica.config.first_admin.filter(|_| !self.state.users.are_enforced())
    }

    /// Whether the file `first-admin` is still needed.
    pub fn awaits_first_admin(&self) -> bool {
        self.awaited_admin().is_some() && !self.replica.is_refilling()
    }

    /// Logs the admin that `kvnode init --admin-token-file` has named, once the cluster is formed.
    pub(crate) fn add_first_admin(&mut self) {
        let Some(token) = self.awaited_admin() else { return };
        let raft = &self.replica.raft;
        let is_idle = raft.log().last_index() == self.state.last_applied().index;
        if raft.is_leader() && is_idle && self.state.members.formed() {
            let mut payload = Vec::new();
            Command::AddAdmin { token }.encode(&mut payload);
            let _ = self.replica.append(&payload); // if the log is busy, the next tick tries again
        }
    }
}
