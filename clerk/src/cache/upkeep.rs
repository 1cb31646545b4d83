//! Keeps the content of a cache and the claim under which it may be read. It makes no requests
//! itself: the caller submits them and returns their results. So the simulator runs the same code,
//! with drifting clocks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use raft::Index;
use wire::{
    ClaimState, KeyRecord, LeaseId, LeaseOp, LockOp, Op, Query, RangeRead, Reply, WriteOutcome,
};

use super::content::{Claim, Content, Memory};
use crate::backoff::Backoff;
use crate::error::ClerkError;
use crate::partial::PartialPosition;
use crate::request::Request;
use crate::results::Reading;
use crate::transport::micros;

/// The shortest pause before a cache reserves its prefix again after releasing it for another
/// client's write, since more writes may follow. The pause grows if reservations keep being short.
const UNWANTED_PAUSE_US: u64 = 10_000;
/// The longest pause before a cache reserves its prefix again after releasing it for another
/// client's write.
const UNWANTED_PAUSE_US_MAX: u64 = 1_000_000;
/// The factor by which a cache's reservation of its prefix should outlast the pause before it. If
/// it is released sooner, the pause before the next reservation doubles.
const PAUSES_PER_CLAIM: u64 = 10;
/// The pause after a request that has failed.
const FAILED_PAUSE_US: u64 = 100_000;
/// The safety margin for clock drift, as a divisor of the TTL. A cache stops relying on its
/// reservation of the prefix that much earlier, so the cluster's clocks may run up to 5 % faster.
const MARGIN: u64 = 20;
/// How long the leader holds a cache's long poll for a change of its prefix reservation before it
/// replies anyway.
const WAIT_MS: u32 = 1_000;

/// A request that a cache sends to maintain its claim (its reservation of the prefix in the
/// cluster), or to update its keys.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum Job {
    /// Reserves the cache's prefix, so that other clients cannot write its keys unnoticed.
    Claim,
    /// Renews the cache's reservation of its prefix, which has this fencing token.
    Renew(Index),
    /// Waits until another client wants to write, so that the prefix reservation with this fencing
    /// token must be released.
    Wait(Index),
    /// Tells the leader that the cache no longer uses the prefix reservation with this fencing
    /// token, and waits until the leader has revoked it.
    Leave(Index),
    /// Releases the cache's reservation of its prefix, which has this fencing token.
    Release(Index),
    /// Asks for the changes of the cached keys that the cache has not applied yet.
    Refresh,
}

/// A request that a cache wants its caller to submit.
#[derive(Debug)]
pub struct DueRequest {
    /// The purpose of the request, to be passed to `finished` with its outcome.
    pub job: Job,
    /// The request to submit.
    pub request: Request,
    /// The exact timeout of the request.
    pub timeout_us: u64,
}

/// This client's recent writes of one key.
#[derive(Default, Debug)]
struct OwnWrites {
    in_flight: u32,
    /// The log position up to which the cache must apply changes to include this client's finished
    /// writes of the key.
    until: Index,
}

/// The state machine of a cache, which keeps its prefix reserved in the cluster (its claim) and its
/// keys up to date, without doing I/O. Times are those of one clock that also runs while the
/// machine is suspended, in microseconds.
#[derive(Debug)]
pub struct Upkeep {
    prefix: Vec<u8>,
    /// Whether other clients may cache the keys at the same time. If not, a buffer may have to be
    /// flushed before the reservation of the prefix is released: see `leave`.
    shared: bool,
    ttl_us: u64,
    bytes_max: usize,
    content: Content,
    /// The changes received so far of a log entry that spans several pages. They are applied to the
    /// cache once all have arrived.
    partial: PartialPosition,
    pub(super) memory: Arc<Memory>,
    /// The requests in flight, and when each was submitted.
    jobs: BTreeMap<Job, u64>,
    /// The fencing tokens of the cache's former reservations of its prefix, for which a release
    /// must still be sent.
    released: BTreeSet<Index>,
    /// The fencing tokens of the prefix reservations that the leader is to revoke for a waiting
    /// writer, with the time at which each expires anyway.
    left: BTreeMap<Index, u64>,
    /// The log position up to which changes must be applied for the cached keys to be current.
    needed: Index,
    /// The keys that this client is writing, or whose new values the cache still lacks.
    writing: BTreeMap<Vec<u8>, OwnWrites>,
    /// The time before which the cache sends no request, except to release its prefix.
    paused_until_us: u64,
    refusals: Backoff,
    /// The time at which the cache last asked to reserve its prefix.
    claimed_us: u64,
    unwanted_pause_us: u64,
    /// Whether the cache's exclusive reservation of its prefix must be released, which `leave` does
    /// once the buffer is flushed.
    is_unwanted: bool,
}

impl Upkeep {
    /// Creates an empty cache for the keys with this prefix. Its reservation of the prefix lasts
    /// for `ttl_us` unless renewed. If it is not `shared`, no other client can cache these keys.
    pub fn new(prefix: Vec<u8>, shared: bool, ttl_us: u64, bytes_max: usize) -> Upkeep {
        Upkeep {
            prefix,
            shared,
            ttl_us,
            bytes_max,
            content: Content::default(),
            partial: PartialPosition::default(),
            memory: Arc::default(),
            jobs: BTreeMap::new(),
            released: BTreeSet::new(),
            left: BTreeMap::new(),
            needed: Index(0),
            writing: BTreeMap::new(),
            paused_until_us: 0,
            refusals: Backoff::default(),
            claimed_us: 0,
            unwanted_pause_us: 0,
            is_unwanted: false,
        }
    }

    /// Returns the next request to submit. Call it until it returns `None`, after every other
    /// method.
    pub fn next(&mut self, now_us: u64) -> Option<DueRequest> {
        if let Some(token) = self.released.pop_first() {
            let request = Op::Lock(LockOp::Release { name: &self.prefix, token }).into();
            return self.submit(now_us, Job::Release(token), request, self.ttl_us);
        }
        self.left.retain(|_, until_us| now_us < *until_us);
        if let Some((token, until_us)) =
            self.left.iter().find(|(token, _)| !self.jobs.contains_key(&Job::Leave(**token)))
        {
            let request = Request::Read(Query::WaitLock {
                name: self.prefix.clone(),
                token: *token,
                wait_ms: WAIT_MS,
                unused: true,
            });
            return self.submit(now_us, Job::Leave(*token), request, until_us - now_us);
        }
        let Some(claim) = self.content.claim.clone() else {
            if self.due_us().is_none_or(|due_us| now_us < due_us) {
                return None;
            }
            let request = Op::Lock(LockOp::Cache {
                prefix: &self.prefix,
                shared: self.shared,
                ttl_ms: self.ttl_us / 1000,
            })
            .into();
            return self.submit(now_us, Job::Claim, request, self.ttl_us);
        };
        let token = claim.token;
        let left_us = claim.until_us.load(Ordering::Relaxed).saturating_sub(now_us);
        if left_us == 0 {
            self.end_claim();
            return self.next(now_us);
        }
        if now_us < self.paused_until_us {
            return None;
        }
        // A renewal is due when two thirds of the TTL are left.
        if !self.is_unwanted
            && left_us <= self.ttl_us / 3 * 2
            && !self.jobs.contains_key(&Job::Renew(token))
        {
            if !self.memory.is_used.swap(false, Ordering::Relaxed) {
                // The cache is idle, so do not delay the writes of others.
                self.is_unwanted = true;
                if self.shared {
                    self.end_claim();
                }
                return self.next(now_us);
            }
            return self.submit(
                now_us,
                Job::Renew(token),
                Op::Lease(LeaseOp::Keep { lease: LeaseId::granted_at(token) }).into(),
                left_us,
            );
        }
        if self.needs_refresh() {
            let request =
                self.partial.watch(RangeRead::prefix(&self.prefix), self.content.position, 0);
            return self.submit(now_us, Job::Refresh, request, left_us);
        }
        if !self.is_unwanted && !self.jobs.contains_key(&Job::Wait(token)) {
            let request = Request::Read(Query::WaitLock {
                name: self.prefix.clone(),
                token,
                wait_ms: WAIT_MS,
                unused: false,
            });
            return self.submit(now_us, Job::Wait(token), request, left_us);
        }
        None
    }

    fn submit(
        &mut self,
        now_us: u64,
        job: Job,
        request: Request,
        timeout_us: u64,
    ) -> Option<DueRequest> {
        self.jobs.insert(job, now_us);
        Some(DueRequest { job, request, timeout_us })
    }

    /// Returns when to call `next` again if nothing else happens.
    pub fn due_us(&self) -> Option<u64> {
        let Some(claim) = &self.content.claim else {
            let is_wanted =
                self.memory.is_used.load(Ordering::Relaxed) && !self.jobs.contains_key(&Job::Claim);
            return is_wanted.then_some(self.paused_until_us);
        };
        let until_us = claim.until_us.load(Ordering::Relaxed);
        let renewal = (!self.is_unwanted && !self.jobs.contains_key(&Job::Renew(claim.token)))
            .then(|| until_us.saturating_sub(self.ttl_us / 3 * 2));
        let waits = self.is_unwanted || self.jobs.contains_key(&Job::Wait(claim.token));
        let other = (self.needs_refresh() || !waits).then_some(0);
        renewal
            .into_iter()
            .chain(other)
            .min()
            .map_or(Some(until_us), |due_us| Some(until_us.min(due_us.max(self.paused_until_us))))
    }

    fn needs_refresh(&self) -> bool {
        self.content.position < self.needed && !self.jobs.contains_key(&Job::Refresh)
    }

    /// Processes the outcome of a request that `next` has returned.
    pub fn finished(&mut self, now_us: u64, job: Job, outcome: &Result<Reply, ClerkError>) {
        let Some(began_us) = self.jobs.remove(&job) else { return };
        let until_us = began_us + self.ttl_us - self.ttl_us / MARGIN;
        let claim = self.content.claim.clone();
        let is_of = |token: Index| claim.as_ref().is_some_and(|claim| claim.token == token);
        match (job, outcome) {
            // The cluster counts the time from the claim's entry, which came later than the first
            // request.
            (Job::Claim, Ok(Reply::Written(written))) if written.outcome == WriteOutcome::Done => {
                self.content.claim = Some(Arc::new(Claim {
                    token: written.position,
                    until_us: AtomicU64::new(until_us),
                }));
                self.claimed_us = began_us;
                self.refusals = Backoff::default();
                self.needed = self.needed.max(written.position);
                if self.content.position == Index(0) {
                    self.content.position = self.needed; // an empty cache cannot be stale
                }
                self.publish();
            }
            (Job::Renew(token), Ok(Reply::Written(written))) if is_of(token) => {
                if written.outcome == WriteOutcome::Done {
                    if let Some(claim) = &claim {
                        claim.until_us.store(until_us, Ordering::Release);
                    }
                } else {
                    self.end_claim();
                }
            }
            (Job::Wait(token), Ok(Reply::Claim { state: ClaimState::Unwanted, .. }))
                if is_of(token) =>
            {
                self.is_unwanted = true;
                if self.shared {
                    self.leave(now_us);
                    // The leader can end many such claims with one entry.
                    self.released.remove(&token);
                    self.left.insert(token, now_us + self.ttl_us);
                }
            }
            (Job::Wait(token), Ok(Reply::Claim { state: ClaimState::Ended, .. }))
                if is_of(token) =>
            {
                self.end_claim()
            }
            (Job::Leave(token), Ok(Reply::Claim { state: ClaimState::Ended, .. })) => {
                self.left.remove(&token);
            }
            (Job::Refresh, Ok(Reply::Events(page))) if self.partial.bytes() <= self.bytes_max => {
                self.content.change(page.position, self.partial.complete(page.clone()));
                self.writing.retain(|_, own| own.in_flight > 0 || page.position < own.until);
                self.publish();
            }
            // The changes are gone or too large, so start again with an empty cache.
            (Job::Refresh, Ok(_) | Err(ClerkError::PositionGone { .. })) => {
                self.partial = PartialPosition::default();
                self.content.clear();
                self.content.position = self.needed;
                self.writing.retain(|_, own| own.in_flight > 0);
                self.publish();
            }
            (_, Err(ClerkError::Denied { .. } | ClerkError::Refused { .. })) => {
                self.left.clear(); // they expire
                self.paused_until_us = now_us + micros(self.refusals.after(outcome));
            }
            (_, Err(_)) => self.paused_until_us = now_us + FAILED_PAUSE_US,
            _ => {}
        }
    }

    /// Closes the cache, so that its next requests release its reservation of the prefix. Call it
    /// until no requests are left, since a request for a new reservation may be in flight.
    pub fn end(&mut self) {
        self.end_claim();
        self.memory.is_used.store(false, Ordering::Relaxed);
    }

    /// Returns whether the cache has no reservation of its prefix, and none that must still be
    /// released.
    pub fn has_ended(&self) -> bool {
        self.content.claim.is_none() && self.released.is_empty() && self.left.is_empty()
    }

    /// Returns whether the cache's exclusive reservation of its prefix must be released. If so,
    /// flush the write buffer, and then call `leave`.
    pub fn is_unwanted(&self) -> bool {
        self.is_unwanted
    }

    /// Releases the cache's reservation of its prefix if `is_unwanted` says so, and makes no new
    /// one before the next read.
    pub fn leave(&mut self, now_us: u64) {
        if self.is_unwanted {
            self.end_claim();
            self.memory.is_used.store(false, Ordering::Relaxed);
            let is_short = now_us - self.claimed_us < PAUSES_PER_CLAIM * self.unwanted_pause_us;
            self.unwanted_pause_us = if is_short {
                UNWANTED_PAUSE_US_MAX.min(2 * self.unwanted_pause_us)
            } else {
                UNWANTED_PAUSE_US
            };
            self.paused_until_us = now_us + self.unwanted_pause_us;
        }
    }

    /// Stops reads from memory, and schedules the release of the cache's reservation of its prefix.
    fn end_claim(&mut self) {
        self.memory.replace(None);
        self.is_unwanted = false;
        if let Some(claim) = self.content.claim.take() {
            self.released.insert(claim.token);
        }
    }

    /// Makes the cached keys visible to readers, if they include all changes from before the cache
    /// reserved its prefix.
    fn publish(&mut self) {
        let is_readable =
            self.content.claim.as_ref().is_some_and(|claim| claim.token <= self.content.position);
        self.content.set_writing(self.writing.keys().cloned());
        self.content.shrink(self.bytes_max);
        self.memory.replace(is_readable.then(|| self.content.clone()));
    }

    /// Marks the cache as recently read. Only a cache in use reserves its prefix in the cluster and
    /// renews that reservation.
    pub fn set_used(&self) {
        self.memory.set_used();
    }

    /// Returns the value of a key, if it may be read from memory now.
    pub fn get(&self, key: &[u8], now_us: u64) -> Option<Reading> {
        self.memory.get(key, || now_us)
    }

    /// Returns whether a value that was read at `position` is still current.
    fn is_current(&self, position: Index) -> bool {
        self.content.claim.is_some()
            && self.needed <= self.content.position
            && self.content.position <= position
    }

    /// Caches the result of a linearizable read, if it is still current.
    pub fn has_read(&mut self, position: Index, key: Vec<u8>, value: Option<KeyRecord>) {
        if self.is_current(position)
            && key.starts_with(&self.prefix)
            && !self.writing.contains_key(&key)
        {
            self.content.set(position, key, value);
            self.publish();
        }
    }

    /// Caches the result of a linearizable scan of the whole prefix, if it is still current.
    pub fn has_read_all(&mut self, position: Index, items: Vec<KeyRecord>) {
        if self.is_current(position) && self.writing.is_empty() {
            self.partial = PartialPosition::default();
            self.content.set_all(position, items);
            self.publish();
        }
    }

    /// Returns the fencing token of the cache's current reservation of its prefix, if there is one.
    pub fn token(&self) -> Option<Index> {
        self.content.claim.as_ref().map(|claim| claim.token)
    }

    /// Announces a write of these keys by this client, which stops reading them from memory.
    /// Returns the fencing token of the prefix reservation that the write must check, if there is
    /// one.
    pub fn writes(&mut self, keys: &[Vec<u8>]) -> Option<Index> {
        let token = self.token()?;
        for key in keys {
            self.writing.entry(key.clone()).or_default().in_flight += 1;
        }
        self.publish();
        Some(token)
    }

    /// Records the outcome of this client's write under the prefix reservation `token`: its log
    /// position, or `None` if it had no effect. `Err` means that the outcome is unknown, so that
    /// the reservation must be released.
    ///
    /// # Panics
    /// If `writes` has not announced the keys.
    pub fn has_written(
        &mut self,
        token: Index,
        keys: &[Vec<u8>],
        outcome: Result<Option<Index>, ()>,
    ) {
        let position = outcome.unwrap_or_default().unwrap_or_default();
        for key in keys {
            let own = self.writing.get_mut(key).expect("the write was announced");
            own.in_flight -= 1;
            own.until = position.max(own.until);
        }
        self.needed = self.needed.max(position);
        let reached = self.content.position;
        self.writing.retain(|_, own| own.in_flight > 0 || reached < own.until);
        if outcome.is_err() && self.content.claim.as_ref().is_some_and(|claim| claim.token == token)
        {
            self.end_claim();
        } else {
            self.publish();
        }
    }
}

#[cfg(test)]
mod tests {
    use wire::{ChangeKind, EventsPage, KeyEvent, KeyRecord, Written};

    use super::*;

    const TTL_US: u64 = 3_000_000;
    /// How long a cache relies on a reservation of its prefix: the TTL without the safety margin.
    const LASTS_US: u64 = TTL_US - TTL_US / MARGIN;

    /// Returns a cache that has been read, and so wants to reserve its prefix.
    fn upkeep() -> Upkeep {
        let upkeep = Upkeep::new(b"a/".to_vec(), true, TTL_US, 10_000);
        upkeep.set_used();
        upkeep
    }

    fn jobs(upkeep: &mut Upkeep, now_us: u64) -> Vec<Job> {
        std::iter::from_fn(|| upkeep.next(now_us)).map(|due| due.job).collect()
    }

    fn written(outcome: WriteOutcome, position: u64) -> Result<Reply, ClerkError> {
        Ok(Reply::Written(Written { outcome, position: Index(position) }))
    }

    fn value(text: &str, version: u64) -> Option<KeyRecord> {
        let mut record = KeyRecord::default();
        record.version = version;
        record.modified = Index(version);
        record.value = text.into();
        Some(record)
    }

    fn record(key: &str, text: &str, version: u64) -> KeyRecord {
        let mut record = value(text, version).unwrap();
        record.key = key.into();
        record
    }

    /// Returns a change of the key `a/k`.
    fn event(position: u64, kind: ChangeKind, text: &str, version: u64) -> KeyEvent {
        let mut event = KeyEvent::default();
        event.position = Index(position);
        event.kind = kind;
        let record = Some(record("a/k", text, version));
        if kind == ChangeKind::Expire {
            event.previous = record;
        } else {
            event.record = record;
        }
        event
    }

    fn page(position: u64, events: Vec<KeyEvent>) -> EventsPage {
        let mut page = EventsPage::default();
        page.position = Index(position);
        page.events = events;
        page
    }

    /// Reads a key from memory. Returns `None` for a miss, and `Some(None)` if the key is known not
    /// to exist.
    fn read(upkeep: &Upkeep, key: &[u8], now_us: u64) -> Option<Option<String>> {
        let value = upkeep.get(key, now_us)?.record;
        Some(value.map(|value| String::from_utf8(value.value).expect("text")))
    }

    fn text(text: &str) -> Option<Option<String>> {
        Some(Some(text.to_owned()))
    }

    /// Grants the cache's request to reserve its prefix, at this log position and time.
    fn claim(upkeep: &mut Upkeep, position: u64, now_us: u64) {
        assert!(jobs(upkeep, now_us).contains(&Job::Claim));
        upkeep.finished(now_us, Job::Claim, &written(WriteOutcome::Done, position));
    }

    fn changes(upkeep: &mut Upkeep, position: u64, changes: &[(ChangeKind, &str, u64)]) {
        let events =
            changes.iter().map(|&(kind, text, version)| event(position, kind, text, version));
        let page = page(position, events.collect());
        upkeep.finished(0, Job::Refresh, &Ok(Reply::Events(page)));
    }

    #[test]
    fn a_cache_is_emptied_if_the_changes_of_one_log_entry_exceed_its_memory_limit() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        upkeep.has_read(Index(5), b"a/k".to_vec(), value("old", 2));
        let page = page(5, vec![event(6, ChangeKind::Put, &"x".repeat(20_000), 3)]);
        for expected in [text("old"), None] {
            upkeep.jobs.insert(Job::Refresh, 0);
            upkeep.finished(0, Job::Refresh, &Ok(Reply::Events(page.clone())));
            assert_eq!(read(&upkeep, b"a/k", 0), expected);
        }
        assert_eq!(upkeep.partial.bytes(), 0);
    }

    #[test]
    fn the_ttl_of_a_cache_reservation_counts_from_its_request_and_not_from_the_reply() {
        let mut upkeep = upkeep();
        assert_eq!(jobs(&mut upkeep, 0), [Job::Claim]);
        upkeep.finished(1_000_000, Job::Claim, &written(WriteOutcome::Done, 5));
        upkeep.has_read(Index(5), b"a/k".to_vec(), value("v", 1));
        assert_eq!(
            (read(&upkeep, b"a/k", LASTS_US - 1), read(&upkeep, b"a/k", LASTS_US)),
            (text("v"), None)
        );
        // So does that of a renewal, which is due after a third.
        assert_eq!(jobs(&mut upkeep, 1_000_000), [Job::Renew(Index(5)), Job::Wait(Index(5))]);
        upkeep.finished(2_000_000, Job::Renew(Index(5)), &written(WriteOutcome::Done, 6));
        assert_eq!(
            (
                read(&upkeep, b"a/k", 1_000_000 + LASTS_US - 1),
                read(&upkeep, b"a/k", 1_000_000 + LASTS_US)
            ),
            (text("v"), None)
        );
    }

    #[test]
    fn a_cache_that_reserves_its_prefix_again_serves_keys_only_after_catching_up() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        upkeep.has_read(Index(4), b"a/k".to_vec(), value("older than the claim", 1));
        assert_eq!(read(&upkeep, b"a/k", 0), None);
        upkeep.has_read(Index(5), b"a/k".to_vec(), value("old", 2));
        assert_eq!(jobs(&mut upkeep, 0), [Job::Wait(Index(5))]);
        let details = wire::ClaimDetails::default();
        let unwanted = Reply::Claim { position: Index(5), state: ClaimState::Unwanted, details };
        upkeep.finished(0, Job::Wait(Index(5)), &Ok(unwanted));
        assert_eq!(read(&upkeep, b"a/k", 0), None);
        assert_eq!(jobs(&mut upkeep, 0), [Job::Leave(Index(5))]);
        upkeep.set_used();
        claim(&mut upkeep, 9, UNWANTED_PAUSE_US);
        upkeep.has_read(Index(9), b"a/other".to_vec(), None);
        assert_eq!((read(&upkeep, b"a/k", 0), read(&upkeep, b"a/other", 0)), (None, None));
        assert!(jobs(&mut upkeep, UNWANTED_PAUSE_US).contains(&Job::Refresh));
        changes(&mut upkeep, 8, &[(ChangeKind::Put, "new", 3)]);
        assert_eq!(read(&upkeep, b"a/k", 0), None, "this node has not reached the claim");
        assert!(jobs(&mut upkeep, UNWANTED_PAUSE_US).contains(&Job::Refresh));
        changes(&mut upkeep, 9, &[(ChangeKind::Append, "er", 4)]);
        assert_eq!(read(&upkeep, b"a/k", 0), text("newer"));
    }

    #[test]
    fn a_key_that_one_entry_deletes_and_writes_again_is_cached_with_its_new_value() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        upkeep.has_read(Index(5), b"a/k".to_vec(), value("old", 1));
        assert_eq!(jobs(&mut upkeep, TTL_US), [Job::Release(Index(5)), Job::Claim]);
        upkeep.finished(TTL_US, Job::Claim, &written(WriteOutcome::Done, 9));
        assert!(jobs(&mut upkeep, TTL_US).contains(&Job::Refresh));
        changes(&mut upkeep, 9, &[(ChangeKind::Expire, "", 0), (ChangeKind::Put, "new", 2)]);
        assert_eq!(read(&upkeep, b"a/k", TTL_US), text("new"));
    }

    /// A read has cached the result of an append, which a later request for changes reports again.
    /// That happens if a paused client handles a reply before it notices that its reservation of
    /// the prefix has expired.
    #[test]
    fn a_refresh_does_not_apply_an_already_cached_append_twice() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        upkeep.has_read(Index(8), b"a/k".to_vec(), value("ab", 2));
        assert_eq!(jobs(&mut upkeep, TTL_US), [Job::Release(Index(5)), Job::Claim]);
        upkeep.finished(TTL_US, Job::Claim, &written(WriteOutcome::Done, 9));
        assert!(jobs(&mut upkeep, TTL_US).contains(&Job::Refresh));
        changes(&mut upkeep, 8, &[(ChangeKind::Append, "b", 2)]);
        assert!(jobs(&mut upkeep, TTL_US).contains(&Job::Refresh));
        changes(&mut upkeep, 9, &[]);
        assert_eq!(read(&upkeep, b"a/k", TTL_US), text("ab"), "that was at position 8");
    }

    #[test]
    fn keys_are_read_from_the_cluster_while_this_client_writes_them() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        for key in [b"a/k", b"a/l"] {
            upkeep.has_read(Index(5), key.to_vec(), value("old", 1));
        }
        let keys = [b"a/k".to_vec()];
        let token = upkeep.writes(&keys).expect("it has a claim");
        assert_eq!((read(&upkeep, b"a/k", 0), read(&upkeep, b"a/l", 0)), (None, text("old")));
        upkeep.has_written(token, &keys, Ok(Some(Index(7))));
        upkeep.has_read(Index(6), b"a/k".to_vec(), value("old", 1));
        assert_eq!(read(&upkeep, b"a/k", 0), None, "that read was late");
        assert!(jobs(&mut upkeep, 0).contains(&Job::Refresh));
        changes(&mut upkeep, 7, &[(ChangeKind::Put, "new", 2)]);
        assert_eq!(read(&upkeep, b"a/k", 0), text("new"));
        // It may still take effect, but not after the end of the claim, which it checks.
        let token = upkeep.writes(&keys).expect("it has a claim");
        upkeep.has_written(token, &keys, Err(()));
        assert_eq!(read(&upkeep, b"a/l", 0), None);
        assert!(jobs(&mut upkeep, 0).contains(&Job::Release(token)));
    }

    #[test]
    fn a_full_scan_lets_the_cache_report_missing_keys_until_it_evicts_some() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        let item = |number: u64| record(&format!("a/{number}"), &"x".repeat(100), 1);
        upkeep.has_read_all(Index(5), (0..3).map(item).collect());
        assert_eq!(read(&upkeep, b"a/none", 0), Some(None));
        let (_, scanned) = upkeep.memory.scan(b"a/1", None, || 0).expect("all is known");
        assert_eq!(scanned, [item(1), item(2)]);
        upkeep.has_read_all(Index(5), (0..100).map(item).collect());
        assert_eq!(
            (read(&upkeep, b"a/none", 0), upkeep.memory.scan(b"a/1", None, || 0)),
            (None, None)
        );
        let known: Vec<Vec<u8>> = (0..100)
            .map(|number| item(number).key)
            .filter(|key| upkeep.get(key, 0).is_some())
            .collect();
        assert!((20..40).contains(&known.len()), "{}", known.len());
        for number in 100..110 {
            assert!(upkeep.get(&known[0], 0).is_some(), "it is read all the time");
            upkeep.has_read(Index(5), item(number).key, Some(item(number)));
        }
        assert!(known.iter().any(|key| upkeep.get(key, 0).is_none()), "others were evicted");
    }

    #[test]
    fn an_idle_cache_releases_its_reservation_of_the_prefix() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        assert_eq!(jobs(&mut upkeep, 0), [Job::Wait(Index(5))]);
        let due_us = upkeep.due_us().expect("it is renewed");
        assert_eq!(jobs(&mut upkeep, due_us), [Job::Renew(Index(5))], "it was read once");
        upkeep.finished(due_us, Job::Renew(Index(5)), &written(WriteOutcome::Done, 6));
        let due_us = upkeep.due_us().expect("it is renewed");
        assert_eq!(jobs(&mut upkeep, due_us), [Job::Release(Index(5))]);
        assert_eq!(upkeep.due_us(), None);
    }

    #[test]
    fn a_key_with_a_lease_is_not_read_from_memory() {
        let mut upkeep = upkeep();
        claim(&mut upkeep, 5, 0);
        let mut leased = record("a/k", "v", 1);
        leased.lease = Some(LeaseId::granted_at(Index(2)));
        upkeep.has_read(Index(5), b"a/k".to_vec(), Some(leased));
        upkeep.has_read(Index(5), b"a/l".to_vec(), value("v", 1));
        assert_eq!((read(&upkeep, b"a/k", 0), read(&upkeep, b"a/l", 0)), (None, text("v")));
    }
}
