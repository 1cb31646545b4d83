//! Callers, and a client of the cluster for each token.
//!
//! The token that `Authenticate` returns is the user's own. So it is valid at every gateway, and
//! ends when the cluster revokes it.

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, RandomState};
use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Instant;

use clerk::{AccessToken, Answer, AsyncClerk, Op, RangePage, RangeRead, Request};
use futures_util::future::join_all;
use tokio::sync::watch;
use wire::TokenHash;
use wire::limits::TOKEN_LEN_MAX;

use crate::errors::{Error, Result};
use crate::feed::Feeds;
use crate::gateway::Gateway;
use crate::limits::{TOKEN_CHECK_PAUSE, TOKEN_CHECKS_MAX, TOKEN_RECHECK, TOKENS_MAX};
use crate::locked;
use crate::messages::{AuthenticateRequest, AuthenticateResponse};
use crate::shares::{Account, Pool};

/// The other side of a connection.
pub(crate) struct Peer {
    pub(crate) ip: IpAddr,
    /// The address of the gateway that it has reached.
    pub(crate) reached: SocketAddr,
    pub(crate) is_encrypted: bool,
    /// The name in its certificate, which was verified.
    pub(crate) name: Option<String>,
}

/// All callers with the same credentials.
pub(crate) struct User {
    pub(crate) gateway: Arc<Gateway>,
    /// Empty for the gateway's own.
    name: String,
    pub(crate) clerk: AsyncClerk,
    pub(crate) memory: Arc<Account>,
    pub(crate) feeds: Feeds,
    is_revoked: watch::Sender<bool>,
}

pub(crate) struct Users {
    pub(crate) own: Arc<User>,
    pub(crate) memory: Arc<Pool>,
    /// For the clients of callers. A token takes precedence over the gateway's certificate.
    settings: clerk::Options,
    /// With the time of the last call.
    known: Mutex<BTreeMap<TokenHash, (Arc<User>, Instant)>>,
    /// Indexed by the hash of an address.
    checks: [tokio::sync::Mutex<()>; TOKEN_CHECKS_MAX],
    hasher: RandomState,
}

impl Users {
    pub(crate) fn new(gateway: &Arc<Gateway>) -> anyhow::Result<Users> {
        let memory = Pool::new(gateway.options.max_buffer_bytes);
        Ok(Users {
            own: User::new(gateway, String::new(), gateway.clerk.clone(), memory.account("")),
            memory,
            settings: clerk::Options { token_file: None, ..gateway.options.clerk()? },
            known: Mutex::default(),
            checks: Default::default(),
            hasher: RandomState::new(),
        })
    }

    pub(crate) fn token_count(&self) -> usize {
        locked(&self.known).len()
    }

    /// The user of a call that needs no check at the cluster. `None`: see `check`.
    pub(crate) fn find(&self, peer: &Peer, token: Option<&str>) -> Result<Option<Arc<User>>> {
        let Some(token) = token else { return self.without_token(peer).map(Some) };
        if !peer.is_encrypted && !peer.ip.is_loopback() {
            return Err(Error::invalid(
                "a token came without TLS, so others may know it now. Start the gateway with \
                 --tls, and make a new one: kvcli user token NAME",
            ));
        }
        let hash = AccessToken(token.to_owned()).hash();
        Ok(locked(&self.known).get_mut(&hash).map(|(user, used)| {
            *used = Instant::now();
            user.clone()
        }))
    }

    fn without_token(&self, peer: &Peer) -> Result<Arc<User>> {
        let options = &self.own.gateway.options;
        let is_lent = options.lend_to_loopback
            || peer.name.as_ref().is_some_and(|name| options.lend_to.contains(name));
        // Then the nodes see a client that is no user. With TLS they would require a certificate.
        let is_anonymous = !options.has_credentials()
            && options.lend_to.is_empty()
            && (peer.name.is_some() || !peer.is_encrypted);
        if is_lent || is_anonymous { Ok(self.own.clone()) } else { Err(Error::NoUser) }
    }

    /// Asks the cluster whose token this is, unless that is known.
    pub(crate) async fn check(&self, peer: &Peer, token: &str) -> Result<Arc<User>> {
        if let Some(user) = self.find(peer, Some(token))? {
            return Ok(user);
        }
        let turn = usize::from(self.hasher.hash_one(peer.ip).to_le_bytes()[0]) % TOKEN_CHECKS_MAX;
        let _turn = self.checks[turn].lock().await;
        if let Some(user) = self.find(peer, Some(token))? {
            return Ok(user);
        }
        // The pause comes first, since a caller could hang up before a later one.
        tokio::time::sleep(TOKEN_CHECK_PAUSE).await;
        let token = AccessToken(token.to_owned());
        let (hash, user) = (token.hash(), self.connect(token).await?);
        let mut known = locked(&self.known);
        if known.len() >= TOKENS_MAX {
            let idle = known.iter().filter(|(_, (user, _))| Arc::strong_count(user) == 1);
            let oldest = *idle.min_by_key(|(_, (_, used))| used).ok_or(Error::TooManyRequests)?.0;
            known.remove(&oldest);
        }
        Ok(known.entry(hash).or_insert((user, Instant::now())).0.clone())
    }

    /// Forgets the tokens that the cluster revokes, and ends their streams.
    pub(crate) async fn poll_tokens(&self) {
        loop {
            tokio::time::sleep(TOKEN_RECHECK).await;
            let checks: Vec<_> = locked(&self.known)
                .iter()
                .map(|(hash, (user, _))| self.recheck(*hash, user.clone()))
                .collect();
            join_all(checks).await;
        }
    }

    async fn recheck(&self, hash: TokenHash, user: Arc<User>) {
        if matches!(user.identity().await, Ok((None, _)) | Err(Error::InvalidToken)) {
            locked(&self.known).remove(&hash);
            user.is_revoked.send_replace(true);
        }
    }

    async fn connect(&self, token: AccessToken) -> Result<Arc<User>> {
        let gateway = &self.own.gateway;
        if !self.own.are_users_enforced().await? {
            return Err(Error::AuthNotEnabled);
        }
        if !(1..=TOKEN_LEN_MAX).contains(&token.0.len()) {
            return Err(Error::InvalidToken);
        }
        // By token, so that what a revoked one still holds does not count for its successor.
        let memory = self.memory.account(format!("{:?}", token.hash()));
        let cluster_id = gateway.node.borrow().as_ref().map(|node| node.cluster_id);
        let origin = gateway.node.borrow().as_ref().and_then(|node| node.origin());
        let settings =
            clerk::Options { token: Some(token), cluster_id, origin, ..self.settings.clone() };
        let clerk = AsyncClerk::new(gateway.addresses(), settings)?;
        match clerk.submit(Request::WhoAmI, gateway.options.timeout).await? {
            Answer::Caller { user: Some(user), .. } => {
                Ok(User::new(gateway, user.name, clerk, memory))
            }
            _ => Err(Error::InvalidToken),
        }
    }

    pub(crate) async fn authenticate(
        &self,
        peer: &Peer,
        AuthenticateRequest { name, password: token }: AuthenticateRequest,
    ) -> Result<AuthenticateResponse> {
        // A known token may have been revoked since.
        match async { self.check(peer, &token).await?.identity().await }.await {
            Ok((Some(user), _)) if user.name == name => {
                let gateway = &self.own.gateway;
                Ok(AuthenticateResponse { header: gateway.header(gateway.revision()), token })
            }
            Ok(_) | Err(Error::InvalidToken) => Err(Error::AuthFailed),
            Err(error) => Err(error),
        }
    }
}

impl User {
    fn new(
        gateway: &Arc<Gateway>,
        name: String,
        clerk: AsyncClerk,
        memory: Arc<Account>,
    ) -> Arc<User> {
        let (gateway, is_revoked) = (gateway.clone(), watch::Sender::new(false));
        Arc::new(User { gateway, name, clerk, memory, feeds: Feeds::default(), is_revoked })
    }

    /// Waits until its token is known to be revoked.
    pub(crate) async fn revoked(&self) {
        let mut is_revoked = self.is_revoked.subscribe();
        let _ = is_revoked.wait_for(|is| *is).await; // `self` has the sender
    }

    /// A caller without credentials is told that it needs some.
    pub(crate) fn explain(&self, error: Error) -> Error {
        let is_anonymous = self.name.is_empty() && !self.gateway.options.has_credentials();
        if is_anonymous && error == Error::Denied { Error::NoUser } else { error }
    }

    async fn call(&self, request: Request) -> Result<Answer> {
        Ok(self.clerk.submit(request, self.gateway.options.timeout).await?)
    }

    /// Unlike the methods of the clerk, it keeps no copy of a write whose outcome is unknown.
    pub(crate) async fn write(&self, op: impl Into<clerk::OwnedOp>) -> Result<Answer> {
        match self.call(Request::Write(op.into())).await? {
            Answer::Written(written) => Ok(Answer::Written(clerk::error::effective(written)?)),
            other => Ok(other),
        }
    }

    /// Makes a write that is no transaction, and returns its position.
    pub(crate) async fn apply(&self, op: Op<'_>) -> Result<u64> {
        let Answer::Written(done) = self.write(op).await? else { return Err(Error::TimedOut) };
        Ok(done.position.0)
    }

    pub(crate) async fn page(&self, read: RangeRead, stale: bool) -> Result<RangePage> {
        match self.call(Request::Range { read, stale }).await? {
            Answer::Range(page) => Ok(page),
            _ => unreachable!("the clerk answers what was asked"),
        }
    }

    /// A page without records: the present revision and position, if the user may read the keys.
    pub(crate) async fn probe(&self, keys: &RangeRead) -> Result<RangePage> {
        self.page(RangeRead { limit: Some(0), ..keys.clone() }, false).await
    }

    /// The present revision. The user must be allowed to write some key, or to read all.
    pub(crate) async fn revision(&self) -> Result<u64> {
        let unused = clerk::LeaseId::granted_at(clerk::Index(1)); // the first entry grants none
        Ok(self.clerk.lease_keys(unused, None).await?.revision.0)
    }

    /// Who it is now, and whether roles are enforced.
    pub(crate) async fn identity(&self) -> Result<(Option<wire::User>, bool)> {
        match self.call(Request::WhoAmI).await? {
            Answer::Caller { user, enforced } => Ok((user, enforced)),
            _ => unreachable!("the clerk answers what was asked"),
        }
    }

    pub(crate) async fn are_users_enforced(&self) -> Result<bool> {
        Ok(self.identity().await?.1)
    }
}
