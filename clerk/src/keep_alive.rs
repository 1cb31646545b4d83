//! Acquires and renews a lock or a lease, without I/O: which request comes next, and what its
//! answer means.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use raft::Index;
use wire::{
    ClaimDetails, ClaimState, LeaseId, LeaseOp, LeaseStatus, LockOp, NewClaim, Op, Query, Reply,
    WriteOutcome,
};

use crate::answer::Answer;
use crate::backoff::Backoff;
use crate::error::{ClerkError, effective};
use crate::request::Request;
use crate::timeout::Timeout;
use crate::transport::micros;

/// The longest time for which a node waits for a lock to become free before it replies anyway.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The longest sleep between two checks of the clock, because timers stop while the machine is
/// suspended.
pub(crate) const SLEEP_MAX: Duration = Duration::from_secs(1);
/// The number of renewals within one TTL, which leaves time to retry one that fails.
const RENEWALS_PER_TTL: u32 = 3;
/// The number of retries that must fit into one TTL, which limits the backoff.
const RETRIES_PER_TTL_MIN: u32 = 10;

/// Returns the time since the machine was started, including suspensions. Locks, leases and caches
/// use this clock.
#[inline]
pub fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from).expect("every Linux has this clock")
}

/// The client-side state of a lock or lease: when it expires, and which request is due next.
/// Applications use guards, which drive this in the background.
#[derive(Clone, Debug)]
pub struct KeepAlive {
    /// The lock to acquire, or `None` for a plain lease.
    lock: Option<Lock>,
    ttl: Duration,
    interval: Duration,
    state: State,
    token: Index,
    expires: Duration,
    renewal_due: Duration,
    paused_until: Duration,
    backoff: Backoff,
    /// Whether the holder of a lock has yet to check that its claim has lasted until the last
    /// renewal. Keys can keep the lease alive after another client has released the lock.
    must_check: bool,
    /// The purpose of the last request.
    job: Job,
    /// The time at which the last request began.
    job_began: Duration,
}

/// The lock that a `KeepAlive` acquires and renews.
#[derive(Clone, Debug)]
struct Lock {
    name: Vec<u8>,
    shared: bool,
    details: ClaimDetails,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum State {
    New,
    /// Other clients hold the lock, and this one is queued for it. If its place in the queue
    /// expires, it queues again at the end.
    Waiting,
    /// The lock or lease was granted, and is held until it expires. An expired lock is never held
    /// again.
    Acquired,
    Failed,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Job {
    Acquire,
    Wait,
    Renew,
}

#[derive(PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Make this request with this timeout, and pass its outcome to `finished`.
    Send(Request, Timeout),
    Sleep(Duration),
}

impl KeepAlive {
    /// Creates the state for a lease that is yet to be granted.
    pub fn lease(ttl: Duration) -> KeepAlive {
        let ttl = Duration::from_millis(micros(ttl) / 1000);
        let zero = Duration::ZERO;
        KeepAlive {
            lock: None,
            ttl,
            interval: ttl / RENEWALS_PER_TTL,
            state: State::New,
            token: Index(0),
            expires: zero,
            renewal_due: zero,
            paused_until: zero,
            backoff: Backoff::default(),
            must_check: false,
            job: Job::Acquire,
            job_began: zero,
        }
    }

    /// Creates the state for a lock that is yet to be requested.
    pub fn lock(
        name: impl AsRef<[u8]>,
        shared: bool,
        details: ClaimDetails,
        ttl: Duration,
    ) -> KeepAlive {
        KeepAlive {
            lock: Some(Lock { name: name.as_ref().to_vec(), shared, details }),
            ..KeepAlive::lease(ttl)
        }
    }

    /// Creates the state for an existing lease, whose status was requested at the time `asked` of
    /// [`since_boot`]. It is renewed at once, and then at this interval.
    pub fn existing(status: &LeaseStatus, asked: Duration, interval: Duration) -> KeepAlive {
        let token = Index(status.lease.0.get());
        let expires = asked + Duration::from_millis(status.remaining_ms);
        KeepAlive {
            state: State::Acquired,
            token,
            expires,
            interval,
            ..KeepAlive::lease(Duration::from_millis(status.ttl_ms))
        }
    }

    /// Returns the fencing token of the lock, or the id of the lease. 0 before the first answer.
    pub fn token(&self) -> Index {
        self.token
    }

    /// Returns how long the lock or lease lasts after a renewal.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Returns the earliest time of [`since_boot`] at which the lock or lease can expire, if no
    /// clock of the cluster runs faster than this machine's.
    pub fn expires(&self) -> Duration {
        self.expires
    }

    /// Returns the time left until the lock or lease can expire.
    pub fn remaining(&self) -> Duration {
        self.expires.saturating_sub(since_boot())
    }

    /// Returns whether the lock or lease was acquired, and has not expired.
    pub fn is_held(&self) -> bool {
        self.state == State::Acquired && !self.remaining().is_zero()
    }

    /// Returns whether the lock or lease was lost, or cannot be acquired.
    pub fn has_ended(&self) -> bool {
        self.has_ended_at(since_boot())
    }

    fn has_ended_at(&self, now: Duration) -> bool {
        self.state == State::Failed || self.state == State::Acquired && self.expires <= now
    }

    /// Returns whether renewals continue even after the TTL has passed on this machine's clock. The
    /// cluster does not count an outage, so the keys of a lease or the place in a queue may still
    /// be there. The holder of a lock has had to stop its work, and renewals would only keep others
    /// waiting.
    pub(crate) fn outlasts_outages(&self) -> bool {
        let state = if self.lock.is_some() { State::Waiting } else { State::Acquired };
        self.state == state && !self.expires.is_zero()
    }

    /// Returns whether the last request asks for a new lease, or for a new place in a lock's queue.
    pub(crate) fn is_acquiring(&self) -> bool {
        self.job == Job::Acquire
    }

    /// Returns the error that reports the loss of this lock or lease.
    pub(crate) fn loss(&self) -> ClerkError {
        if self.lock.is_some() { ClerkError::LockLost } else { ClerkError::LeaseNotFound }
    }

    /// Returns the request that is due, or how long to sleep. `timeout` is that of the client's
    /// requests. `wait` limits sleeps, renewals and the wait at a node.
    pub(crate) fn next(&mut self, now: Duration, timeout: Timeout, wait: Duration) -> Step {
        let sleep =
            |until: Duration| Step::Sleep(until.saturating_sub(now).min(wait).min(SLEEP_MAX));
        let is_over = self.expires <= now && !self.outlasts_outages();
        let due = if self.state == State::Acquired && now < self.expires {
            let due = if self.must_check { now } else { self.renewal_due };
            due.max(self.paused_until).min(self.expires)
        } else {
            self.paused_until
        };
        let (job, request, timeout) = match &self.lock {
            _ if self.has_ended_at(now) && !self.outlasts_outages() => return sleep(Duration::MAX),
            _ if now < due => return sleep(due),
            Some(Lock { name, shared, details: ClaimDetails { slots, value } }) if is_over => {
                let lease = self.ttl.into();
                let claim = NewClaim { name, shared: *shared, lease, slots: *slots, value };
                (Job::Acquire, Op::Lock(claim.into()).into(), timeout)
            }
            None if is_over => (
                Job::Acquire,
                Op::Lease(LeaseOp::Grant { ttl_ms: micros(self.ttl) / 1000 }).into(),
                timeout,
            ),
            Some(Lock { name, .. }) if now < self.renewal_due => {
                let left = self.renewal_due - now;
                let (wait, limit) = match self.must_check {
                    true => (Duration::ZERO, left),
                    false => (wait.min(left).min(WAIT_MAX), self.interval),
                };
                let wait_ms = u32::try_from(wait.as_micros().div_ceil(1000)).unwrap_or(u32::MAX);
                (
                    Job::Wait,
                    Request::Read(Query::WaitLock {
                        name: name.clone(),
                        token: self.token,
                        wait_ms,
                        unused: false,
                    }),
                    Timeout::Exact(wait + timeout.shortest().min(limit)),
                )
            }
            _ => {
                let left = if now < self.expires { self.expires - now } else { self.ttl };
                // The adaptive timeout could grow beyond the expiry.
                let timeout = timeout.longest();
                (
                    Job::Renew,
                    Op::Lease(LeaseOp::Keep { lease: LeaseId::granted_at(self.token) }).into(),
                    Timeout::Exact(timeout.min(left).min(wait)),
                )
            }
        };
        self.must_check = false;
        self.job = job;
        self.job_began = now;
        Step::Send(request, timeout)
    }

    /// Processes the outcome of the last request. Fails with its error, or if it shows that the
    /// lock or lease is lost.
    pub(crate) fn finished(
        &mut self,
        now: Duration,
        outcome: Result<Answer, ClerkError>,
    ) -> Result<(), ClerkError> {
        let began = self.job_began;
        self.paused_until =
            began + self.backoff.after(&outcome).min(self.ttl / RETRIES_PER_TTL_MIN);
        match (self.job, outcome.map(|answer| answer.reply)) {
            (Job::Acquire, Err(error)) => {
                let error = match error {
                    // If it was granted after all, nobody renews it, so it expires.
                    ClerkError::Unknown { endpoints, .. } => ClerkError::NotDone { endpoints },
                    error => error,
                };
                if self.state == State::New || !matches!(error, ClerkError::NotDone { .. }) {
                    self.state = State::Failed;
                }
                return Err(error);
            }
            (_, Err(error)) => {
                let is_outage =
                    matches!(error, ClerkError::NotDone { .. } | ClerkError::Unknown { .. });
                if self.expires <= now && !is_outage {
                    self.expires = Duration::ZERO;
                }
                return Err(error);
            }
            _ if self.has_ended_at(now) && !self.outlasts_outages() => {}
            (Job::Acquire, Ok(reply)) => {
                let written = Answer::from(reply)
                    .decode()
                    .and_then(effective)
                    .inspect_err(|_| self.state = State::Failed)?;
                self.token = written.position;
                self.renewed(began);
                self.state = if written.outcome == WriteOutcome::Done && now < self.expires {
                    State::Acquired
                } else {
                    State::Waiting
                };
            }
            (Job::Renew, Ok(Reply::Written(written))) if written.outcome == WriteOutcome::Done => {
                self.must_check = self.lock.is_some() && self.state == State::Acquired;
                self.renewed(began)
            }
            (Job::Renew, Ok(_))
            | (Job::Wait, Ok(Reply::Claim { state: ClaimState::Ended, .. })) => {
                self.expires = Duration::ZERO;
                return Err(self.loss());
            }
            (Job::Wait, Ok(Reply::Claim { state: ClaimState::Held, .. })) if now < self.expires => {
                self.state = State::Acquired
            }
            (Job::Wait, Ok(_)) => {}
        }
        Ok(())
    }

    /// Restarts the TTL from the time at which the request `began`. That is safe, because the
    /// cluster counts from the later log entry.
    fn renewed(&mut self, began: Duration) {
        self.expires = began + self.ttl;
        self.renewal_due = began + self.interval;
    }

    /// Returns the request that releases the lock or revokes the lease, with its timeout, or `None`
    /// if nothing was acquired.
    pub(crate) fn release(&self, timeout: Timeout) -> Option<(Request, Timeout)> {
        let op = match &self.lock {
            _ if self.token == Index(0) => return None,
            Some(Lock { name, .. }) => Op::Lock(LockOp::Release { name, token: self.token }),
            None => Op::Lease(LeaseOp::Revoke { lease: LeaseId::granted_at(self.token) }),
        };
        // Waiting longer is pointless, because it expires by itself.
        Some((op.into(), timeout.shortened_to(self.remaining().max(SLEEP_MAX))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Takes the next request, and finishes it with `outcome`. The times are in seconds.
    fn answer(kept: &mut KeepAlive, (began, ended): (u32, u32), outcome: WriteOutcome) {
        assert!(matches!(
            kept.next(began * SECOND, Duration::MAX.into(), Duration::MAX),
            Step::Send(..)
        ));
        kept.finished(
            ended * SECOND,
            Ok(Reply::Written(wire::Written { outcome, position: Index(ended.into()) }).into()),
        )
        .unwrap();
    }

    fn claimed(outcome: WriteOutcome) -> KeepAlive {
        let mut kept = KeepAlive::lock("l", false, ClaimDetails::default(), 30 * SECOND);
        answer(&mut kept, (100, 105), outcome);
        kept
    }

    #[test]
    fn the_ttl_of_a_lock_counts_from_the_request_and_a_reply_after_expiry_is_ignored() {
        let mut kept = claimed(WriteOutcome::Done);
        assert_eq!(kept.expires(), 130 * SECOND);
        answer(&mut kept, (110, 120), WriteOutcome::Done);
        assert_eq!(kept.expires(), 140 * SECOND);
        answer(&mut kept, (139, 141), WriteOutcome::Done);
        assert!(kept.has_ended_at(141 * SECOND));
    }

    #[test]
    fn a_lock_waiter_keeps_its_place_in_the_queue_until_the_cluster_reports_it_expired() {
        let mut kept = claimed(WriteOutcome::Waiting);
        answer(&mut kept, (130, 131), WriteOutcome::Done);
        assert_eq!((kept.token(), kept.state), (Index(105), State::Waiting));
        kept.next(131 * SECOND, SECOND.into(), SECOND);
        let details = ClaimDetails::default();
        let ended = Reply::Claim { position: Index(132), state: ClaimState::Ended, details };
        kept.finished(132 * SECOND, Ok(ended.into())).unwrap_err();
        answer(&mut kept, (132, 133), WriteOutcome::Done);
        assert_eq!((kept.token(), kept.state), (Index(133), State::Acquired));
    }

    #[test]
    fn a_holder_learns_after_a_renewal_that_its_lock_was_released_although_its_lease_lives() {
        let mut kept = claimed(WriteOutcome::Done);
        for (seconds, state) in [(110, ClaimState::Held), (120, ClaimState::Ended)] {
            answer(&mut kept, (seconds, seconds + 1), WriteOutcome::Done);
            let now = (seconds + 1) * SECOND;
            let check = kept.next(now, SECOND.into(), SECOND);
            assert!(matches!(check, Step::Send(Request::Read(Query::WaitLock { .. }), _)));
            let details = ClaimDetails::default();
            let reply = Reply::Claim { position: Index(200), state, details };
            let is_held = kept.finished(now, Ok(reply.into())).is_ok();
            assert_eq!(is_held, state == ClaimState::Held);
            assert_eq!(kept.has_ended_at(now), !is_held);
            assert!(matches!(kept.next(now, SECOND.into(), SECOND), Step::Sleep(_)));
        }
    }

    #[test]
    fn a_lease_is_held_again_if_it_has_outlasted_an_outage() {
        let mut kept = KeepAlive::lease(30 * SECOND);
        answer(&mut kept, (100, 105), WriteOutcome::Done);
        assert!(kept.has_ended_at(200 * SECOND));
        answer(&mut kept, (200, 201), WriteOutcome::Done);
        assert_eq!((kept.token(), kept.expires()), (Index(105), 230 * SECOND));
    }

    #[test]
    fn denied_renewals_are_repeated_with_pauses_until_the_lock_expires() {
        let mut kept = claimed(WriteOutcome::Done);
        let mut now = 105 * SECOND;
        let mut renewals = 0;
        while !kept.has_ended_at(now) && renewals < 100 {
            match kept.next(now, SECOND.into(), Duration::MAX) {
                Step::Sleep(time) => now += time,
                Step::Send(..) => {
                    kept.finished(now, Err(ClerkError::Denied { message: String::new() }))
                        .unwrap_err();
                    renewals += 1;
                }
            }
        }
        assert_eq!((now, renewals), (130 * SECOND, 14));
    }
}
