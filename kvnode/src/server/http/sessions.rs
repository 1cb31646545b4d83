//! Gives each HTTP write the id by which the cluster recognises its retries. docs/design/clients.md
//! explains why this is safe.

use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;

use raft::Index;
use wire::limits::IDEMPOTENCY_KEY_LEN_MAX;
use wire::{Credentials, IdempotencyKey, Op, SessionId, TokenHash, WriteId};

use super::parameters::{Parameter, bad, position};
use super::response::Response;
use crate::server::limits::HTTP_IDLE_SESSIONS_MAX;

/// The `Idempotency-Key` header and the `since` parameter of a write, with which the client can
/// retry the write without it taking effect twice.
#[derive(Debug)]
pub(super) struct Idempotency {
    key: String,
    /// A log position from before the client's first attempt.
    pub(super) since: Option<Index>,
}

impl Idempotency {
    /// Parses the header `Idempotency-Key` and the parameter `since`. Returns `None` if the request
    /// has neither, and fails with a 400 response if one is invalid, or `since` comes alone.
    pub(super) fn parse(
        key: Option<&str>,
        since: Parameter,
    ) -> Result<Option<Idempotency>, Response<'static>> {
        let why = "since is a number that GET /position has returned before the first attempt";
        let since = since.map(|since| position(&since).ok_or_else(|| bad(why))).transpose()?;
        // The IETF draft puts the key in quotes, and most clients do not.
        match key.map(|key| key.trim_matches('"')) {
            None if since.is_some() => Err(bad("since needs the header Idempotency-Key")),
            None => Ok(None),
            Some(key) if (1..=IDEMPOTENCY_KEY_LEN_MAX).contains(&key.len()) => {
                Ok(Some(Idempotency { key: key.to_owned(), since }))
            }
            Some(_) => Err(bad(&format!(
                "send one Idempotency-Key with 1 to {IDEMPOTENCY_KEY_LEN_MAX} bytes of text, such \
                 as a UUID"
            ))),
        }
    }

    /// Appends the command for `op` with this key to `out`. `applied`, the node's current log
    /// position, stands in for a missing `since`.
    pub(super) fn encode_write(&self, op: &Op<'_>, applied: Index, out: &mut Vec<u8>) {
        let key = IdempotencyKey {
            text: self.key.as_bytes(),
            has_since: self.since.is_some(),
            ..IdempotencyKey::default()
        };
        wire::encode_keyed_write(key, birth_index(self.since.unwrap_or(applied)), op, out);
    }
}

/// Returns the birth index for a write, given a log position from before its first attempt.
fn birth_index(before: Index) -> Index {
    // With `before` itself, the write would be refused once the session that wrote there is
    // evicted, as happens when an idle hour ends.
    before.next()
}

/// A pool of reusable sessions for HTTP writes without an idempotency key. Each session carries one
/// write at a time. A new session for every write would make the cluster evict the sessions of all
/// other clients within seconds.
pub(crate) struct SessionPool {
    last_id: SessionId,
    idle: IdleSessions,
}

/// The pooled sessions that have no write in progress, with the most recently used one last.
type IdleSessions = Rc<RefCell<VecDeque<Session>>>;

/// A pooled session, with the credentials for which it may be reused. The cluster would refuse it
/// to other users.
#[derive(Clone, Debug)]
struct Session {
    id: SessionId,
    last_seq: u64,
    token: Option<TokenHash>,
    certificate: Option<wire::CertifiedName>,
}

/// A session taken from the pool for one write. It returns to the pool when it is dropped, even if
/// the write's outcome is unknown: the session's next write keeps a delayed copy of this one from
/// running after it.
#[derive(Debug)]
pub(crate) struct BusySession {
    session: Session,
    idle: IdleSessions,
}

impl SessionPool {
    /// Creates an empty pool, whose session ids count up from the random id `random`.
    pub(crate) fn new(random: SessionId) -> SessionPool {
        SessionPool { last_id: random, idle: IdleSessions::default() }
    }

    /// Takes a session for the next write of a client with these credentials.
    pub(super) fn take(&mut self, credentials: &Credentials) -> BusySession {
        let Credentials { token, certificate, .. } = credentials;
        let mut idle = self.idle.borrow_mut();
        let is_own = |idle: &Session| idle.token == *token && idle.certificate == *certificate;
        let place = idle.iter().rposition(is_own);
        let mut session = place.and_then(|place| idle.remove(place)).unwrap_or_else(|| {
            self.last_id = SessionId(self.last_id.0.wrapping_add(1));
            Session {
                id: self.last_id,
                last_seq: 0,
                token: *token,
                certificate: certificate.clone(),
            }
        });
        session.last_seq += 1;
        BusySession { session, idle: Rc::clone(&self.idle) }
    }
}

impl BusySession {
    /// Returns the id of this session's current write. The birth index is derived anew for each
    /// write from `applied`, the node's current log position, so a session that the cluster has
    /// evicted simply opens again.
    pub(super) fn write_id(&self, applied: Index) -> WriteId {
        let Session { id, last_seq: seq, .. } = self.session;
        WriteId { session: id, birth_index: birth_index(applied), seq, first_unanswered: seq }
    }
}

impl Drop for BusySession {
    fn drop(&mut self) {
        let mut idle = self.idle.borrow_mut();
        if idle.len() == HTTP_IDLE_SESSIONS_MAX {
            idle.pop_front();
        }
        idle.push_back(self.session.clone());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pooled_session_is_reused_only_when_it_is_idle_and_only_with_the_same_credentials() {
        let mut pool = SessionPool::new(SessionId(0));
        let id_of = |busy: &BusySession| (busy.session.id.0, busy.session.last_seq);
        let anonymous = Credentials::default();
        let first = pool.take(&anonymous);
        assert_eq!(id_of(&pool.take(&anonymous)), (2, 1));
        drop(first);
        let with_token = Credentials { token: Some(TokenHash([1; 32])), ..Credentials::default() };
        let with_name = Credentials { certificate: Some("ann".into()), ..Credentials::default() };
        assert_eq!(id_of(&pool.take(&with_token)), (3, 1));
        assert_eq!(id_of(&pool.take(&with_name)), (4, 1));
        assert_eq!(id_of(&pool.take(&anonymous)), (1, 2));
    }

    #[test]
    fn the_pool_keeps_a_bounded_number_of_idle_sessions_after_many_concurrent_writes() {
        let mut pool = SessionPool::new(SessionId(0));
        let burst = (0..=HTTP_IDLE_SESSIONS_MAX).map(|_| pool.take(&Credentials::default()));
        drop(Vec::from_iter(burst));
        assert_eq!(pool.idle.borrow().len(), HTTP_IDLE_SESSIONS_MAX);
    }
}
