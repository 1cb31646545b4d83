//! The clients that are connected, and the methods of `Node` that authenticate them. The rules
//! about what a user may do are in `access`.

use std::collections::BTreeMap;
use std::rc::Rc;

use wire::{Command, Credentials, Query, Refused, RefusedReason, Reply};

use super::access::{Access, Action};
use super::request_id::{Caller, ClientId};
use super::shares::Account;
use crate::node::Node;
use crate::state::users::is_admin;

/// The name of the `Account` whose quotas are shared by all clients with a name that is not, or no
/// longer, that of a user. Health probes have no name, and so another account.
const FORMER_USERS: &str = " ";

/// The credentials of each connected client.
#[derive(Default)]
pub(crate) struct Callers {
    by_client: BTreeMap<ClientId, Rc<Caller>>,
    /// The hash of the table of users at the time when the permissions of open scans and watches
    /// were last checked.
    checked_users: u64,
}

impl Callers {
    /// Returns the caller on a connection. A client that has not authenticated is anonymous.
    pub(super) fn get_or_add(&mut self, client: ClientId) -> Rc<Caller> {
        Rc::clone(self.by_client.entry(client).or_default())
    }

    /// Forgets a client, and returns whether it was known.
    pub(super) fn remove(&mut self, client: ClientId) -> bool {
        self.by_client.remove(&client).is_some()
    }

    pub(super) fn contains(&self, client: ClientId) -> bool {
        self.by_client.contains_key(&client)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.by_client.is_empty()
    }
}

impl Node {
    pub(super) fn access(&self) -> Access<'_> {
        Access::new(&self.state, &self.replica)
    }

    /// Returns whether all clients need roles, because the cluster has an admin or is about to get
    /// one.
    pub fn is_restricted(&self) -> bool {
        self.access().is_restricted()
    }

    /// Authenticates a client that has connected, or sends its next request over HTTP.
    ///
    /// # Errors
    ///
    /// Fails with `NoUser` if no user has the client's token, and with `Loading` if this node is
    /// too far behind to tell.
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
        let name = self.access().name_in(&credentials);
        let users = &self.state.users;
        let knows_tokens = users.are_enforced() || !users.limited.is_empty();
        if name.is_none() && credentials.token.is_some() && (knows_tokens || self.takes_tokens()) {
            if !knows_tokens || self.is_behind() {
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
        self.requests
            .callers
            .by_client
            .insert(client, Rc::new(Caller { credentials, name, via: None }));
        Ok(())
    }

    /// Returns the credentials that [`Node::identify`] has last accepted for a client.
    pub fn credentials(&self, client: ClientId) -> Option<&Credentials> {
        Some(&self.requests.callers.by_client.get(&client)?.credentials)
    }

    /// Returns whether this node does not know an access token, but may only be too far behind to
    /// know it. After a linearizable read it would know.
    pub fn may_lack_token(&self, token: &wire::AccessToken) -> bool {
        (self.is_restricted() || !self.state.users.limited.is_empty())
            && !self.replica.has_applied_own_term(&self.state)
            && self.state.users.with_token(&token.hash()).is_none()
    }

    /// Returns the `Account` whose quotas the requests of this caller count against.
    pub(super) fn account_of(&mut self, caller: &Caller) -> Rc<Account> {
        if !self.is_restricted() {
            return Rc::clone(&self.requests.shares.common);
        }
        let user = Access::new(&self.state, &self.replica).user(caller);
        let name =
            if user.name.is_empty() && caller.name.is_some() { FORMER_USERS } else { &user.name };
        self.requests.shares.account(name, is_admin(user))
    }

    /// Returns the `Account` whose quotas the requests on this connection count against.
    pub fn account(&mut self, client: ClientId) -> Rc<Account> {
        let caller = self.requests.callers.by_client.get(&client).cloned().unwrap_or_default();
        self.account_of(&caller)
    }

    /// Whether tokens can exist, so that clients without a certificate may connect.
    pub fn takes_tokens(&self) -> bool {
        let is_joining = !self.state.members.contains(self.replica.id());
        self.is_restricted() || self.replica.is_refilling() || is_joining
    }

    /// Returns a refusal if the caller may not make this read, or this node may not answer it.
    pub(super) fn deny_read(&self, caller: &Caller, query: &Query) -> Option<Reply> {
        if self.is_before_own_entry() {
            return Some(self.not_leader());
        }
        self.refusal_if_excluded().or_else(|| match self.access().allows(caller, query) {
            true => None,
            false => self.access().deny(caller, Action::Read(query)),
        })
    }

    /// Whether this is a new member that has not applied the entry that added it. Its state may be
    /// older than the first admin.
    fn is_before_own_entry(&self) -> bool {
        let me = self.replica.id();
        self.state.last_applied().index.0 < me.0 && !self.state.members.contains(me)
    }

    /// Closes the scans and watches that are no longer allowed, if the users have changed.
    pub(crate) fn end_denied_reads(&mut self) {
        let users_digest = self.state.users.digest();
        if self.requests.callers.checked_users == users_digest {
            return;
        }
        self.requests.callers.checked_users = users_digest;
        let scans = self.requests.scans.iter().filter(|&(_, caller, read)| {
            !self.access().allows(caller, &Query::scan(read.clone(), false))
        });
        for scan in scans.map(|(scan, ..)| scan).collect::<Vec<_>>() {
            self.requests.scans.close(&mut self.state.keyspace, scan);
        }
        let watches = self
            .requests
            .watches
            .unchanged_where(|request, wanted| !self.access().allows(&request.caller, wanted));
        self.requests.watches.wake(watches);
        self.requests.shares.retain(|name| {
            ["", FORMER_USERS].contains(&name) || self.state.users.get(name).is_some()
        });
    }

    /// Returns whether the first admin is still to be created, so that the file `first-admin` from
    /// `kvnode init` must be kept.
    pub fn awaits_first_admin(&self) -> bool {
        self.access().awaited_admin().is_some() && !self.replica.is_refilling()
    }

    /// Logs the admin that `kvnode init --admin-token-file` has named, once the cluster is formed.
    pub(crate) fn add_first_admin(&mut self) {
        let Some(token) = self.access().awaited_admin() else { return };
        let raft = &self.replica.raft;
        let is_idle = raft.log().last_index() == self.state.last_applied().index;
        if raft.is_leader() && is_idle && self.state.members.formed() {
            let mut payload = Vec::new();
            Command::AddAdmin { token }.encode(&mut payload);
            let _ = self.replica.append(&payload); // if the log is busy, the next tick tries again
        }
    }
}
