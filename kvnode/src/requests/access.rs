//! Access control. A write is checked when it is proposed, a read when it is answered, with the roles at that time. Applying an entry checks nothing:
//! its writer may have lost a role since.

use raft::EntryId;
use wire::command::Command;
use wire::{BusyReason, LeaseId, LeaseOp, NewLease, Op, Refused, RefusedReason, Reply, Role, TokenHash, User, UserOp, Written};

use crate::node::Node;
use crate::requests::audit::{Author, Operation};
use crate::requests::identities::{Credentials, Identity};
use crate::requests::reads::{Range, ReadQuery};
use crate::requests::request_id::ClientId;
use crate::state::users::FIRST_ADMIN;

/// Longer keys are cut in messages.
const KEY_SHOWN_MAX: usize = 100;

/// The lowest level of the cluster that supports users.
const ADMIN_LEVEL: u16 = 2;

/// Stands in for a client that is not a user: it has no roles.
static NOBODY: User = User { name: String::new(), token: None, grants: Vec::new() };

/// The permission that a user lacks.
enum Missing {
    /// A role, for the keys with this prefix.
    Role(Role, Vec<u8>),
    /// The role to write something that belongs to this lease. The user may not know its name.
    Lease(LeaseId),
}

type Check = Result<(), Missing>;

fn need(user: &User, role: Role, key: &[u8]) -> Check {
    if user.may(role, key) { Ok(()) } else { Err(Missing::Role(role, key.to_vec())) }
}

fn need_range(user: &User, range: &Range) -> Check {
    let is_allowed = user.may_in_range(Role::Read, &range.from, range.to.as_deref());
    if is_allowed { Ok(()) } else { Err(Missing::Role(Role::Read, range.from.to_vec())) }
}

impl Node {
    /// A client has connected, or sends the next request over HTTP. `Err`: no user has its token.
    pub fn identify(&mut self, client: ClientId, credentials: Credentials) -> Result<(), Refused> {
        let Credentials { certificate, token, from } = credentials;
        if token.is_some() && self.replica.is_refilling() {
            let missing = self.replica.missing().map_or(String::new(), |missing| format!(". {missing}"));
            let message = format!("this node does not know the users yet: it has lost entries, and needs a leader that has them{missing}");
            return Err(Refused { reason: RefusedReason::Loading, message });
        }
        let name = match &token {
            None => certificate,
            Some(token) if self.awaited_admin().is_some_and(|admin| admin.matches(token)) => Some(FIRST_ADMIN.to_owned()),
            Some(token) => self.state.users.with_token(token).map(|user| user.name.clone()),
        };
        if name.is_none() && token.is_some() && self.is_restricted() {
            if !self.state.users.are_enforced() {
                return Err(Refused { reason: RefusedReason::Loading, message: "this node does not know the users yet".to_owned() });
            }
            let message = "no user has this token. An admin can make a new one: kvcli user token NAME".to_owned();
            return Err(Refused { reason: RefusedReason::NoUser, message });
        }
        self.requests.identities.set(client, Identity { name, token, from });
        Ok(())
    }

    /// From now on the outbox gets a record of each change by a client whose credentials say where it comes from.
    pub fn keep_audit(&mut self) {
        self.requests.audit.is_kept = true;
    }

    /// The client of a change, if there is an audit log.
    pub(super) fn author(&self, client: ClientId) -> Option<Author> {
        if self.requests.audit.is_kept { self.requests.identities.author(client) } else { None }
    }

    /// The change is in the log. `operation` describes it if its entry does not.
    pub(super) fn audit_appended(&mut self, author: Option<Author>, entry: EntryId, operation: Option<Operation>) {
        if let Some(author) = author {
            self.requests.audit.appended(entry, author, operation);
        }
    }

    /// A repeated call gets its original answer, which may have been given by a node that has failed since.
    pub(super) fn audit_answered(&mut self, client: ClientId, op: &Op<'_>, written: &Written) {
        if let Some(author) = self.author(client) {
            self.requests.audit.answered(&author, op, written);
        }
    }

    /// Whether tokens can exist, so that clients without a certificate may connect.
    pub fn takes_tokens(&self) -> bool {
        self.is_restricted() || self.replica.is_refilling()
    }

    /// Whether access is restricted.
    fn is_restricted(&self) -> bool {
        self.state.users.are_enforced() || self.replica.config.first_admin.is_some()
    }

    fn user(&self, client: ClientId) -> &User {
        let (users, identity) = (&self.state.users, self.requests.identities.get(client));
        let user = identity.and_then(|identity| match (&identity.name, &identity.token) {
            (Some(name), None) => users.get(name),
            // It may have got another token since.
            (Some(name), Some(token)) => users.get(name).filter(|user| user.token.is_some_and(|own| own.matches(token))),
            (None, token) => users.with_token(token.as_ref()?),
        });
        user.unwrap_or(&NOBODY)
    }

    fn deny(&self, client: ClientId, check: impl FnOnce(&User) -> Check) -> Option<Reply> {
        let user = self.user(client);
        let missing = check(user).err()?;
        if !self.state.users.are_enforced() {
            let message = "the first admin is added as soon as all members are up and support level 2".to_owned();
            return Some(Reply::Unavailable { message });
        }
        let (role, key) = match missing {
            Missing::Role(role, key) => (role, key),
            Missing::Lease(lease) => {
                let message =
                    format!("lease {} has keys or locks that this client may not write. Use another: kvcli lease grant TTL", lease.0);
                return Some(Reply::Refused { message, denied: true });
            }
        };
        let name = &user.name;
        let verb = if role == Role::Admin { "administer" } else { role.name() };
        let keys = match &key[..] {
            b"" => "all keys".to_owned(),
            key => key[..key.len().min(KEY_SHOWN_MAX)].escape_ascii().to_string(),
        };
        let prefix = if key.is_empty() { "--all" } else { "PREFIX" };
        let message = match name.is_empty() {
            true => {
                format!("only users may {verb} {keys}, and this client is not a user: it needs the token of a user, or its certificate")
            }
            false => format!("{name} may not {verb} {keys}. An admin can allow it: kvcli user grant {name} {} {prefix}", role.name()),
        };
        Some(Reply::Refused { message, denied: true })
    }

    /// The reply if this read is not allowed.
    pub(super) fn deny_read(&self, client: ClientId, wanted: &ReadQuery) -> Option<Reply> {
        if self.is_before_own_entry() {
            return Some(self.not_leader());
        }
        if !self.is_restricted() {
            return None;
        }
        self.deny(client, |user| match wanted {
            ReadQuery::Value(key) | ReadQuery::StaleValue(key) => need(user, Role::Read, key),
            ReadQuery::Claim((name, _)) => need(user, Role::Read, name),
            ReadQuery::Values(keys) | ReadQuery::StaleValues(keys) => keys.iter().try_for_each(|key| need(user, Role::Read, key)),
            ReadQuery::Scan(range) | ReadQuery::StaleScan(range) | ReadQuery::Changes(range, _) => need_range(user, range),
            ReadQuery::Page(scan) => self.requests.scans.range(client, *scan).map_or(Ok(()), |range| need_range(user, range)),
            ReadQuery::Leases(_) => need(user, Role::Read, b""),
            ReadQuery::Claims(_) => Ok(()), // only those that it may read are listed
            ReadQuery::Users => need(user, Role::Admin, b""),
        })
    }

    /// Whether this is a new member that has not applied the entry that added it. Its state may be older than the first admin.
    fn is_before_own_entry(&self) -> bool {
        let me = self.replica.id();
        self.state.last_applied().index.0 < me.0 && !self.state.members.contains(me)
    }

    /// Whether this is a new leader with an entry ahead that may make one of the users the first admin.
    fn may_get_admin(&self) -> bool {
        let raft = &self.replica.raft;
        !self.state.users.is_empty() && raft.is_leader() && self.state.last_applied().term != raft.term()
    }

    pub(super) fn may(&self, client: ClientId, role: Role, key: &[u8]) -> bool {
        !self.is_restricted() || self.user(client).may(role, key)
    }

    pub(super) fn may_read_range(&self, client: ClientId, range: &Range) -> bool {
        !self.is_restricted() || need_range(self.user(client), range).is_ok()
    }

    /// The reply if the client may not do this to the cluster itself.
    pub(super) fn deny_operator(&mut self, client: ClientId, operation: impl FnOnce() -> Operation) -> Option<Reply> {
        if !self.is_restricted() && !self.may_get_admin() {
            return None;
        }
        let denied = self.deny_at_leader(client, |user| need(user, Role::Admin, b""))?;
        if let Some(author) = self.denied_author(client, &denied) {
            self.requests.audit.denied(author, operation());
        }
        Some(denied)
    }

    /// The reply if this write is not allowed.
    pub(super) fn deny_write(&self, client: ClientId, op: &Op<'_>) -> Option<Reply> {
        match op {
            _ if self.is_restricted() || self.may_get_admin() => self.deny_at_leader(client, |user| self.check_write(user, op)),
            // From then on only admins can change users.
            Op::User(UserOp::Grant { name, role: Role::Admin, prefix: b"" }) if !self.can_be_known(client, name) => {
                let message = format!("no client can authenticate as {name} yet. First run: kvcli user token {name}");
                Some(Reply::Refused { message, denied: false })
            }
            _ => None,
        }
    }

    /// Whether the user has a token, or is the client itself.
    fn can_be_known(&self, client: ClientId, name: &str) -> bool {
        self.state.users.get(name).is_none_or(|user| user.token.is_some() || self.user(client) == user)
    }

    /// Only a leader that has applied an entry of its own term knows all changes of roles.
    fn deny_at_leader(&self, client: ClientId, check: impl FnOnce(&User) -> Check) -> Option<Reply> {
        let raft = &self.replica.raft;
        if !raft.is_leader() {
            return self.deny(client, check).map(|_| self.not_leader());
        }
        if self.state.last_applied().term != raft.term() {
            return Some(Reply::Busy { reason: BusyReason::Uncommitted });
        }
        self.deny(client, check)
    }

    /// Denied requests are recorded only for users: otherwise any client that can connect could fill the disk.
    fn denied_author(&self, client: ClientId, reply: &Reply) -> Option<Author> {
        let is_denied = matches!(reply, Reply::Refused { denied: true, .. });
        self.author(client).filter(|author| is_denied && author.user.is_some())
    }

    pub(super) fn audit_denied(&mut self, client: ClientId, reply: &Reply, op: &Op<'_>) {
        if let Some(author) = self.denied_author(client, reply) {
            self.requests.audit.ended(&author, op, None, "denied");
        }
    }

    fn check_write(&self, user: &User, op: &Op<'_>) -> Check {
        match *op {
            Op::Transaction(transaction) => {
                transaction.checks().try_for_each(|check| need(user, Role::Read, check.key))?;
                transaction.writes().try_for_each(|write| self.check_write(user, &write.into()))
            }
            // It is of no use to others, and ends by itself.
            Op::Lease(LeaseOp::Grant { .. }) if user.grants.iter().any(|grant| Role::Write <= grant.role) => Ok(()),
            Op::Lease(LeaseOp::Grant { .. }) => need(user, Role::Write, b""),
            Op::Lease(LeaseOp::Keep { lease } | LeaseOp::Revoke { lease }) => self.check_lease(user, lease),
            Op::DeletePrefix { prefix } => need(user, Role::Write, prefix),
            Op::Lock(lock) => {
                need(user, Role::Write, lock.name())?;
                lock.lease().map_or(Ok(()), |lease| self.check_new_lease(user, lease))
            }
            Op::User(change) => need(user, Role::Admin, change.prefix()),
            Op::PutLeased { key, lease, .. } => {
                need(user, Role::Write, key)?;
                self.check_new_lease(user, lease)
            }
            op => op.key().map_or(Ok(()), |key| need(user, Role::Write, key)),
        }
    }

    fn check_new_lease(&self, user: &User, lease: NewLease) -> Check {
        if let NewLease::Existing { lease } = lease { self.check_lease(user, lease) } else { Ok(()) }
    }

    /// A client that uses a lease can end it, and so delete all its keys and locks.
    fn check_lease(&self, user: &User, lease: LeaseId) -> Check {
        let prefixes: Vec<&[u8]> = user.grants.iter().filter(|grant| Role::Write <= grant.role).map(|grant| &grant.prefix[..]).collect();
        self.state.keyspace.outside_of(lease, &prefixes).map_or(Ok(()), |_| Err(Missing::Lease(lease)))
    }

    /// The token of `kvnode init --admin-token-file`, until there is an admin.
    fn awaited_admin(&self) -> Option<TokenHash> {
        self.replica.config.first_admin.filter(|_| !self.state.users.are_enforced())
    }

    /// Whether the file `first-admin` is still needed.
    pub(crate) fn awaits_first_admin(&self) -> bool {
        self.awaited_admin().is_some() && !self.replica.is_refilling()
    }

    /// Logs the admin that `kvnode init --admin-token-file` has named, as soon as the level allows it.
    pub(crate) fn add_first_admin(&mut self) {
        let Some(token) = self.awaited_admin() else { return };
        let raft = &self.replica.raft;
        let is_idle = raft.log().last_index() == self.state.last_applied().index;
        if raft.is_leader() && is_idle && ADMIN_LEVEL <= self.state.level.level {
            let mut payload = Vec::new();
            Command::AddAdmin { token }.encode(&mut payload);
            let _ = self.replica.append(&payload); // if the log is busy, the next tick tries again
        }
    }
}
