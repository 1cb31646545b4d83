//! Writes of keys that clients have claimed for their caches. Each such client is told that its
//! claim is unwanted, and stops reading from memory; then the leader ends the claim, and the write
//! follows. Otherwise the claim ends with its lease.
//!
//! This module is only an optimisation: `State::apply` ignores a write until the claims have ended,
//! whatever a leader believes.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::ops::ControlFlow::{Break, Continue};

use raft::Index;
use wire::{BusyReason, Command, LeaseOp, LockOp, Op, Reply};

use super::request_id::{ClientId, RequestId};
use super::shares::Resource;
use super::write_path::{NewWrite, Stop};
use crate::limits::{self, CACHED_WAIT_US_MAX, ENDED_CACHES_MAX};
use crate::node::Node;
use crate::state::locks::ClaimId;
use crate::work::STEP_WORK;

/// A write that the leader holds back until clients have stopped caching its keys.
pub(crate) struct HeldWrite {
    request: RequestId,
    command: Vec<u8>,
    since: Since,
}

/// The moment at which a write began to wait for clients to stop caching its keys. The write that
/// has waited longest goes first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Debug)]
pub(crate) struct Since {
    number: u64,
    at_us: u64,
}

/// The writes that a leader holds back until clients have stopped using their caches.
#[derive(Default)]
pub(crate) struct CachedWrites {
    /// The cache claims (key prefixes that clients have reserved for caching) that are in the way
    /// of a write, by token.
    claims: BTreeMap<Index, Claim>,
    /// The writes that must be proposed again. They had no effect, because an earlier log entry had
    /// just reserved one of their keys for a client's cache.
    refused: Vec<HeldWrite>,
    last_number: u64,
    count: usize,
}

#[derive(Default)]
struct Claim {
    state: ClaimUse,
    /// The writes that wait for this cache to give up its key prefix, oldest first. They may have
    /// to wait for other caches afterwards.
    writes: Vec<HeldWrite>,
}

/// The progress of taking a reserved key prefix away from a client's cache, so that its keys can be
/// written.
#[derive(Clone, Copy, PartialEq, Eq, Default)]
enum ClaimUse {
    /// The client may still read from its cache.
    #[default]
    Used,
    /// The client has confirmed that it no longer reads from its cache.
    Unused,
    /// The entry that releases the cache's key prefix is in the log, so later entries need not
    /// wait.
    Ending,
}

impl Node {
    /// Holds a write back while clients still cache its keys. Once none does, appends an entry that
    /// releases the prefixes of those caches, so that the write can follow.
    pub(super) fn pass_caches(&mut self, write: &mut NewWrite<'_>) -> ControlFlow<Stop> {
        if self.is_unwanted_cache(write) {
            return Stop::busy(BusyReason::Unwanted);
        }
        let NewWrite { ref mut request, command, ref op, since, .. } = *write;
        let claims = self.state.keyspace.locks.caches.conflicting_claims(op);
        write.work += STEP_WORK * claims.len();
        let awaited = self.notify_caches(&claims);
        // Pending claims count like waiting writes, so that a burst of them cannot go far beyond
        // their limit.
        if since.is_none()
            && (awaited.is_some() || matches!(op.op(), Op::Lock(LockOp::Cache { .. })))
        {
            let Some(hold) = request.account().try_hold(Resource::CachedWrites, command.len())
            else {
                return Stop::busy(BusyReason::Unwanted);
            };
            request.hold = hold;
        }
        let Some(claim) = awaited else { return self.end_caches(claims) };
        self.requests.cached.wait(
            claim,
            since,
            self.replica.clock.now_us,
            request.clone(),
            command,
        );
        Break(Stop::Waiting)
    }

    /// Returns whether to refuse a request that makes or renews a cache's reservation of a key
    /// prefix, because writes wait for those keys or the user has too many caches.
    fn is_unwanted_cache(&self, write: &NewWrite<'_>) -> bool {
        let cached = &self.requests.cached;
        let caches = &self.state.keyspace.locks.caches;
        match *write.op.op() {
            Op::Lease(LeaseOp::Keep { lease }) => cached.is_unwanted(Index(lease.0.get())),
            Op::Lock(LockOp::Cache { prefix, .. }) => {
                let has_writers = |token| cached.is_unwanted(token) && cached.is_used(token);
                let is_at_limit = write.request.account().is_limited()
                    && caches.count_of(self.access().owner(&write.request.caller))
                        >= limits::USER_CACHES_MAX;
                is_at_limit
                    || write.since.is_none() && self.caches_of(prefix).into_iter().any(has_writers)
            }
            _ => false,
        }
    }

    /// Returns the tokens of all cache claims (key prefixes that clients have reserved for caching)
    /// that overlap `prefix`.
    pub(super) fn caches_of(&self, prefix: &[u8]) -> Vec<Index> {
        let exclusive = Op::Lock(LockOp::Cache { prefix, shared: false, ttl_ms: 0 });
        self.state.keyspace.locks.caches.conflicting_claims(&exclusive.decoded())
    }

    /// Asks clients to stop using the caches that these tokens identify. Returns the token of a
    /// cache that is still in use, for which a write must wait.
    fn notify_caches(&mut self, claims: &[Index]) -> Option<Index> {
        let cached = &mut self.requests.cached;
        for token in claims {
            if cached.want_end(*token)
                && let Some(claim) = self.state.keyspace.locks.cache(*token)
            {
                self.requests.watches.claim_changed(&claim);
            }
        }
        // Clients confirm in about the order in which they were told. A write that waited for the
        // first would be handled again after each.
        claims.iter().copied().rfind(|token| cached.is_used(*token))
    }

    /// Appends entries that release the cache claims (key prefixes that clients have reserved for
    /// caching) with these tokens. None of them is used any more.
    fn end_caches(&mut self, mut tokens: Vec<Index>) -> ControlFlow<Stop> {
        tokens.retain(|token| !self.requests.cached.is_ending(*token));
        for tokens in tokens.chunks(ENDED_CACHES_MAX) {
            let mut payload = Vec::new();
            Command::EndCaches { tokens: tokens.to_vec() }.encode(&mut payload);
            self.append_command(&payload)?;
            for token in tokens {
                self.requests.cached.ending(*token);
            }
        }
        Continue(())
    }

    /// Resumes the writes that were held back for clients' caches. `claims` are the places in lock
    /// queues and the reservations of cached prefixes whose state has just changed.
    pub(crate) fn claims_changed(&mut self, claims: &[ClaimId]) {
        let refused = self.requests.cached.take_refused(self.replica.clock.now_us);
        self.write_again(refused);
        for claim in claims {
            let writes = self.requests.cached.ended(claim.token);
            self.write_again(writes);
        }
    }

    /// Answers *busy* to writes that have waited too long for clients to stop caching their keys,
    /// so that their clients retry instead of treating this node as dead.
    pub(crate) fn time_out_held_writes(&mut self) {
        let timed_out = self.requests.cached.take_timed_out(self.replica.clock.now_us);
        self.requests.replies.extend(
            timed_out
                .into_iter()
                .map(|request| (request, Reply::Busy { reason: BusyReason::Unwanted })),
        );
    }

    /// Retries writes that were held back while a client cached their keys.
    pub(super) fn write_again(&mut self, writes: Vec<HeldWrite>) {
        for HeldWrite { request, command, since } in writes {
            self.resume_write(request, &command, Some(since));
        }
    }
}

impl CachedWrites {
    /// Notes that a write needs the client cache with this token to give up its key prefix. Returns
    /// false if that was noted before.
    pub(crate) fn want_end(&mut self, token: Index) -> bool {
        let is_new = !self.claims.contains_key(&token);
        self.claims.entry(token).or_default();
        is_new
    }

    /// Returns whether no write is held back.
    pub(super) fn is_empty(&self) -> bool {
        self.count == 0 && self.refused.is_empty()
    }

    pub(crate) fn is_unwanted(&self, token: Index) -> bool {
        self.claims.contains_key(&token)
    }

    /// Returns whether the client may still read from the cache with this token, so that writes of
    /// its keys must wait.
    pub(crate) fn is_used(&self, token: Index) -> bool {
        self.claims.get(&token).is_none_or(|claim| claim.state == ClaimUse::Used)
    }

    pub(crate) fn is_ending(&self, token: Index) -> bool {
        self.claims.get(&token).is_some_and(|claim| claim.state == ClaimUse::Ending)
    }

    /// Holds a write until the client cache with this token gives up its key prefix. `since` is set
    /// if it has waited for other caches before.
    pub(crate) fn wait(
        &mut self,
        token: Index,
        since: Option<Since>,
        now_us: u64,
        request: RequestId,
        command: &[u8],
    ) {
        self.count += 1;
        let since = since.unwrap_or_else(|| {
            self.last_number += 1;
            Since { number: self.last_number, at_us: now_us }
        });
        let writes = &mut self.claims.entry(token).or_default().writes;
        let place = writes.partition_point(|earlier| earlier.since <= since);
        writes.insert(place, HeldWrite { request, command: command.to_vec(), since });
    }

    /// Keeps a write for another attempt. Its entry had no effect, because an earlier entry had
    /// just reserved one of its keys for a client's cache.
    pub(crate) fn refused(&mut self, request: RequestId, command: Vec<u8>) {
        self.refused.push(HeldWrite { request, command, since: Since::default() });
    }

    /// Removes and returns the writes that must be proposed again, because a new client cache had
    /// blocked their entries. They have waited before, so they go first.
    pub(crate) fn take_refused(&mut self, now_us: u64) -> Vec<HeldWrite> {
        std::mem::take(&mut self.refused)
            .into_iter()
            .map(|write| HeldWrite { since: Since { number: 0, at_us: now_us }, ..write })
            .collect()
    }

    /// Removes the writes that have waited so long that their clients would treat this node as
    /// dead. The caches that they waited for must still give up their prefixes.
    pub(crate) fn take_timed_out(&mut self, now_us: u64) -> Vec<RequestId> {
        if self.count == 0 {
            return Vec::new();
        }
        let has_timed_out = |write: &HeldWrite| write.since.at_us + CACHED_WAIT_US_MAX <= now_us;
        let timed_out = self
            .claims
            .values_mut()
            .flat_map(|claim| claim.writes.extract_if(.., |write| has_timed_out(write)))
            .collect();
        self.taken(timed_out).into_iter().map(|write| write.request).collect()
    }

    /// Notes that a client no longer reads from its cache, and returns the writes that waited for
    /// that.
    pub(crate) fn unused(&mut self, token: Index) -> Vec<HeldWrite> {
        let claim = self.claims.entry(token).or_default();
        if claim.state == ClaimUse::Used {
            claim.state = ClaimUse::Unused;
        }
        let writes = std::mem::take(&mut claim.writes);
        self.taken(writes)
    }

    /// Notes that the log has an entry which releases the key prefix of the client cache with this
    /// token.
    pub(crate) fn ending(&mut self, token: Index) {
        self.claims.entry(token).or_default().state = ClaimUse::Ending;
    }

    /// Forgets a client cache whose key prefix was released, and returns the writes that waited for
    /// it.
    pub(crate) fn ended(&mut self, token: Index) -> Vec<HeldWrite> {
        let writes = self.claims.remove(&token).map(|claim| claim.writes).unwrap_or_default();
        self.taken(writes)
    }

    fn taken(&mut self, writes: Vec<HeldWrite>) -> Vec<HeldWrite> {
        self.count -= writes.len();
        writes
    }

    /// Drops the held writes of a client that has disconnected. None of them is in the log.
    pub(crate) fn client_gone(&mut self, client: ClientId) {
        if self.count > 0 {
            let is_of = |write: &HeldWrite| write.request.client == client;
            let gone = self
                .claims
                .values_mut()
                .flat_map(|claim| claim.writes.extract_if(.., |write| is_of(write)))
                .collect();
            self.taken(gone);
        }
    }

    /// Forgets which client caches block writes, after this node has lost its leadership, and
    /// returns the requests of the held writes. None of them can take effect.
    pub(crate) fn leadership_lost(&mut self) -> impl Iterator<Item = RequestId> {
        let CachedWrites { claims, refused, .. } = std::mem::take(self);
        let waiting = claims.into_values().flat_map(|claim| claim.writes);
        waiting.chain(refused).map(|write| write.request)
    }
}
