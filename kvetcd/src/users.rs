//! Callers, and a client of the cluster for each token.
//!
//! The token that `Authenticate` returns is the user's own. So it is valid at every gateway, and
//! ends when the cluster revokes it.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use clerk::internal::{Identity, Page, TypedRequest, requests};
use clerk::{AccessToken, AsyncClerk, RangePage, RangeRead};
use futures_util::future::join_all;
use parking_lot::Mutex;
use tokio::sync::{Notify, watch};
use wire::{Op, TokenHash};

use crate::api::counts::Counts;
use crate::buffers::Buffer;
use crate::errors::{Error, Result};
use crate::feed::Feeds;
use crate::gateway::Gateway;
use crate::limits::TOKEN_RECHECK;
use crate::messages::{AuthenticateRequest, AuthenticateResponse};
use crate::shares::Account;

/// The client at the other end of a connection to the gateway.
pub(crate) struct Peer {
    /// The number of the connection.
    pub(crate) id: u64,
    /// The signal that closes the connection at once.
    pub(crate) close: Notify,
    pub(crate) ip: IpAddr,
    /// The address of the gateway that the client has connected to.
    pub(crate) reached: SocketAddr,
    pub(crate) is_encrypted: bool,
    /// The user name in the client's verified certificate, if it has one.
    pub(crate) name: Option<String>,
}

/// The sender of a call: a user, and the connection that it uses. All connections of a user share
/// that user's memory quota.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) user: Arc<User>,
    pub(crate) peer: Arc<Peer>,
}

/// The state shared by all callers with the same credentials.
pub(crate) struct User {
    pub(crate) gateway: Arc<Gateway>,
    /// The options of the user's clerk. `token` is `None` for the gateway's own user.
    pub(crate) settings: clerk::Options,
    pub(crate) clerk: AsyncClerk,
    pub(crate) memory: Memory,
    pub(crate) feeds: Feeds,
    pub(crate) counts: Counts,
    is_revoked: watch::Sender<bool>,
}

/// The memory quotas of a user. Each purpose has its own, so that unread watch events, for example,
/// cannot block writes.
pub(crate) struct Memory {
    pub(crate) calls: Arc<Account>,
    pub(crate) watchers: Arc<Account>,
    pub(crate) backlog: Arc<Account>,
    replies: Arc<Account>,
    pub(crate) events: Arc<Account>,
    /// The quota for HTTP/2 frames that have arrived, but that their gRPC call has not read yet.
    pub(crate) unread: Arc<Account>,
}

pub(crate) struct Users {
    pub(crate) own: Arc<User>,
    pub(crate) memory: Arc<Account>,
    /// The users whose tokens were verified, by the hash of the token.
    known: Mutex<BTreeMap<TokenHash, KnownUser>>,
    /// The user for calls whose token is ignored because the cluster enforces none. It is `own`,
    /// except that it is revoked once the cluster does.
    lenient: Mutex<Option<Arc<User>>>,
}

/// The user of a verified token.
struct KnownUser {
    user: Arc<User>,
    /// The time of the last call, by which idle users are evicted.
    used: Instant,
}

impl Users {
    pub(crate) fn new(gateway: &Arc<Gateway>) -> anyhow::Result<Users> {
        let memory = Account::root(gateway.quotas.buffer_bytes);
        let own = User::new(gateway, gateway.options.clerk()?, gateway.clerk.clone(), &memory);
        Ok(Users { own, memory, known: Mutex::default(), lenient: Mutex::default() })
    }

    pub(crate) fn token_count(&self) -> usize {
        self.known.lock().len()
    }

    /// Returns the user of an already verified token. After `None`, call `check`.
    pub(crate) fn find(&self, peer: &Peer, token: &AccessToken) -> Option<Arc<User>> {
        let mut known = self.known.lock();
        let KnownUser { user, used } =
            known.get_mut(&token.hash()).filter(|_| peer.is_private())?;
        *used = Instant::now();
        Some(user.clone())
    }

    /// Returns the gateway's own user for a caller without a token, if that caller may act as it.
    pub(crate) fn without_token(&self, peer: &Peer) -> Result<Arc<User>> {
        let options = &self.own.gateway.options;
        let is_lent = options.lend_to_loopback
            || peer.name.as_ref().is_some_and(|name| options.lend_to.contains(name));
        // Then the nodes see a client that is no user. With TLS they would require a certificate.
        let is_anonymous = !options.cluster.has_credentials()
            && options.lend_to.is_empty()
            && (peer.name.is_some() || !peer.is_encrypted);
        if is_lent || is_anonymous { Ok(self.own.clone()) } else { Err(Error::NoUser) }
    }

    /// Like `without_token`, for a caller whose token the cluster ignores so far.
    pub(crate) fn with_ignored_token(&self, peer: &Peer) -> Result<Arc<User>> {
        let User { gateway, settings, clerk, .. } = &*self.without_token(peer)?;
        let new = || User::new(gateway, settings.clone(), clerk.clone(), &self.memory);
        Ok(self.lenient.lock().get_or_insert_with(new).clone())
    }

    /// Asks the cluster whose token this is. A wrong one costs no more than a read.
    pub(crate) async fn check(&self, peer: &Peer, token: AccessToken) -> Result<Arc<User>> {
        let identity = self.own.identity(requests::who_is(token.hash())).await?;
        if !identity.enforced {
            return Err(Error::AuthNotEnabled);
        }
        name_of(peer, identity)?;
        if let Some(user) = self.find(peer, &token) {
            return Ok(user);
        }
        let mut known = self.known.lock();
        if known.len() >= self.own.gateway.quotas.tokens {
            let idle = known.iter().filter(|(_, known)| Arc::strong_count(&known.user) == 1);
            let (&oldest, _) =
                idle.min_by_key(|(_, known)| known.used).ok_or(Error::TooManyRequests)?;
            known.remove(&oldest);
        }
        // A token takes precedence over the gateway's certificate.
        let hash = token.hash();
        let User { gateway, settings, .. } = &*self.own;
        let settings = settings.clone().with_token(token).with_token_file(None);
        let user = User::new(gateway, settings.clone(), gateway.connect(settings)?, &self.memory);
        known.insert(hash, KnownUser { user: user.clone(), used: Instant::now() });
        Ok(user)
    }

    /// Forgets the tokens that the cluster revokes, and ends their streams.
    pub(crate) async fn poll_tokens(&self) {
        loop {
            tokio::time::sleep(TOKEN_RECHECK).await;
            let checks: Vec<_> = self
                .known
                .lock()
                .iter()
                .map(|(hash, known)| self.recheck(*hash, known.user.clone()))
                .collect();
            tokio::join!(join_all(checks), self.recheck_ignored());
        }
    }

    async fn recheck_ignored(&self) {
        let Some(user) = self.lenient.lock().clone() else { return };
        let unknown = requests::who_is(TokenHash([0; 32]));
        if user.identity(unknown).await.is_ok_and(|identity| identity.enforced) {
            *self.lenient.lock() = None;
            user.is_revoked.send_replace(true);
        }
    }

    async fn recheck(&self, hash: TokenHash, user: Arc<User>) {
        if matches!(
            user.identity(requests::who_am_i()).await,
            Ok(Identity { user: None, .. }) | Err(Error::InvalidToken)
        ) {
            self.known.lock().remove(&hash);
            user.is_revoked.send_replace(true);
        }
    }

    pub(crate) async fn authenticate(
        &self,
        peer: &Peer,
        AuthenticateRequest { name, password: token }: AuthenticateRequest,
    ) -> Result<AuthenticateResponse> {
        let identity =
            self.own.identity(requests::who_is(AccessToken(token.clone()).hash())).await?;
        // After this error a client sends no token, and so would escape its first role.
        let is_known = identity.user.as_ref().is_some_and(|user| user.name == name);
        if !(identity.enforced || is_known && peer.is_private()) {
            return Err(Error::AuthNotEnabled);
        }
        match name_of(peer, identity) {
            Ok(owner) if owner == name => {
                let gateway = &self.own.gateway;
                Ok(AuthenticateResponse { header: gateway.header(gateway.revision()), token })
            }
            Ok(_) | Err(Error::InvalidToken) => Err(Error::AuthFailed),
            Err(error) => Err(error),
        }
    }
}

/// Returns the name of the user whose token a client has shown.
fn name_of(peer: &Peer, identity: Identity) -> Result<String> {
    if !peer.is_private() {
        return Err(Error::invalid(
            "a token came without TLS, so others may know it now. Start the gateway with --tls, \
             and make a new one: kvcli user token NAME",
        ));
    }
    Ok(identity.user.ok_or(Error::InvalidToken)?.name)
}

impl Peer {
    /// Returns whether nobody on the network can read what the client sends.
    fn is_private(&self) -> bool {
        self.is_encrypted || self.ip.is_loopback()
    }
}

impl Caller {
    pub(crate) fn reply_buffer(&self) -> Buffer {
        self.gateway.replies.open(&self.memory.replies, &self.peer)
    }

    pub(crate) fn event_buffer(&self) -> Buffer {
        self.gateway.events.open(&self.memory.events, &self.peer)
    }
}

impl std::ops::Deref for Caller {
    type Target = User;

    fn deref(&self) -> &User {
        &self.user
    }
}

impl User {
    fn new(
        gateway: &Arc<Gateway>,
        settings: clerk::Options,
        clerk: AsyncClerk,
        all_memory: &Arc<Account>,
    ) -> Arc<User> {
        // By token, so that what a revoked one still holds does not count for its successor.
        let token = settings.token.as_ref().map(|token| &token.0);
        let [calls, watchers, backlog, replies, events, unread] =
            std::array::from_fn(|purpose| all_memory.child((token, purpose)));
        let memory = Memory { calls, watchers, backlog, replies, events, unread };
        Arc::new(User {
            gateway: gateway.clone(),
            settings,
            clerk,
            memory,
            feeds: Feeds::default(),
            counts: Counts::default(),
            is_revoked: watch::Sender::new(false),
        })
    }

    /// Waits until the user's token is known to be revoked.
    pub(crate) async fn revoked(&self) {
        let mut is_revoked = self.is_revoked.subscribe();
        let _ = is_revoked.wait_for(|is| *is).await; // `self` has the sender
    }

    /// Replaces `Denied` by `NoUser` for an anonymous caller, to say that credentials are needed.
    pub(crate) fn explain(&self, error: Error) -> Error {
        let is_anonymous =
            self.settings.token.is_none() && !self.gateway.options.cluster.has_credentials();
        if is_anonymous && error == Error::Denied { Error::NoUser } else { error }
    }

    /// Runs a transaction at the cluster. Unlike the methods of the clerk, it keeps no copy of a
    /// write whose outcome is unknown.
    pub(crate) async fn txn(&self, txn: &clerk::Txn<'_>) -> Result<clerk::Transacted> {
        Ok(self.clerk.execute(requests::txn(txn)).await?)
    }

    /// Makes a write that is no transaction, and returns its log position.
    pub(crate) async fn apply(&self, op: Op<'_>) -> Result<u64> {
        let done = self.clerk.execute(op.into()).await?;
        Ok(clerk::internal::effective(done)?.position.0)
    }

    /// Returns a page of a range, and the request for the next one.
    pub(crate) async fn page(&self, request: TypedRequest<Page>) -> Result<Page> {
        Ok(self.clerk.execute(request).await?)
    }

    /// Reads a page without records to learn the present revision and log position. Fails unless
    /// the user may read the keys.
    pub(crate) async fn probe(&self, keys: &RangeRead) -> Result<RangePage> {
        let read = RangeRead { limit: Some(0), ..keys.clone() };
        Ok(self.page(requests::range(read, false)).await?.page)
    }

    /// Returns the present revision. The user must be allowed to write some key, or to read all.
    pub(crate) async fn revision(&self) -> Result<u64> {
        let unused = clerk::LeaseId::granted_at(clerk::Index(1)); // the first entry grants none
        Ok(self.clerk.lease_keys(unused, None).await?.revision.0)
    }

    /// Returns the user that a `WhoAmI` or `WhoIs` finds, and whether roles are enforced.
    async fn identity(&self, request: TypedRequest<Identity>) -> Result<Identity> {
        Ok(self.clerk.execute(request).await?)
    }

    pub(crate) async fn are_users_enforced(&self) -> Result<bool> {
        Ok(self.identity(requests::who_am_i()).await?.enforced)
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use clap::Parser as _;
    use wire::{Role, UserOp};

    use super::*;
    use crate::limits::TOKENS_MAX;

    pub(crate) fn peer(ip: [u8; 4]) -> Peer {
        let close = Notify::new();
        let reached = SocketAddr::from((ip, 1));
        Peer { id: 1, close, ip: ip.into(), reached, is_encrypted: false, name: None }
    }

    fn token(number: usize) -> AccessToken {
        AccessToken(format!("u{number}"))
    }

    /// Starts a cluster with `count` users, of whom the first is an admin.
    async fn start(count: usize) -> (::tests::Cluster, Users) {
        let cluster = ::tests::Cluster::start(1);
        let args =
            ["", "--endpoints", &cluster.endpoints(), "--timeout", ::tests::cli::LONG_TIMEOUT];
        let gateway = Gateway::new(crate::options::Options::parse_from(args), u64::MAX).unwrap();
        let users = Users::new(&Arc::new(gateway)).unwrap();
        for token in (0..count).map(token) {
            let name = &token.0;
            let token = token.hash();
            for op in [UserOp::Add { name }, UserOp::AddToken { name, token }] {
                users.own.apply(Op::User(op)).await.unwrap();
            }
        }
        let admin = UserOp::Grant { name: "u0", role: Role::Admin, prefix: b"" };
        users.own.apply(Op::User(admin)).await.unwrap();
        (cluster, users)
    }

    #[tokio::test]
    async fn a_token_from_another_machine_needs_tls_even_if_it_is_known() {
        let (_cluster, users) = start(1).await;
        let remote = peer([192, 0, 2, 1]);
        users.check(&peer([127, 0, 0, 1]), token(0)).await.unwrap();
        assert!(users.find(&remote, &token(0)).is_none());
        assert!(users.check(&remote, token(0)).await.is_err());
        assert!(users.find(&Peer { is_encrypted: true, ..remote }, &token(0)).is_some());
    }

    #[tokio::test]
    async fn a_full_token_table_evicts_only_an_idle_token() {
        ::tests::connections::allow_connections(5 * TOKENS_MAX);
        let (_cluster, users) = start(TOKENS_MAX + 1).await;
        let local = peer([127, 0, 0, 1]);
        let check = |number| users.check(&local, token(number));
        let mut in_use = join_all((0..TOKENS_MAX).map(check)).await;
        assert_eq!(check(TOKENS_MAX).await.err(), Some(Error::TooManyRequests));
        in_use.pop();
        assert!(check(TOKENS_MAX).await.is_ok());
        assert_eq!(users.token_count(), TOKENS_MAX);
    }
}
