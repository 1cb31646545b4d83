//! The workload `locks`: clients take a few locks in turns, and write a key under each. Some die
//! with a lock. Others pause until they have lost it, and then write. One of the locks is mostly
//! used as a semaphore.

use std::time::{Duration, Instant};

use clerk::ClerkError;
use clerk::internal::{Answer, Driver, KeepAlive, adaptive_if_default};
use wire::{ClaimDetails, Condition, TxnBuilder, Write, WriteOutcome, Written};

use super::Client;
use crate::run::clients::events::{EventKind, LockMode, LockStep};
use crate::run::clients::perform::now_ns;

/// The prefix of the names of locks. A lock and the key that is written under it have the same
/// name.
const PREFIX: &str = "lock/";
/// The number of locks, which is small so that most clients have to wait.
const LOCKS: usize = 2;
/// The number of slots of the first lock, when it is used as a semaphore.
const SLOTS: u32 = 2;
/// How long one request may wait for a lock. It is short, so that the client notices the end of the
/// run.
const WAIT: Duration = Duration::from_millis(500);
/// How long a client keeps waiting for a lock once the run is over, before it reports that it never
/// got it. No client holds a lock for long by then.
const LAST_WAIT_MAX: Duration = Duration::from_secs(30);

struct Claim {
    name: String,
    mode: LockMode,
    /// Whether the checker has already been told that this lock request was granted.
    is_held: bool,
    lock: KeepAlive,
}

impl Client {
    pub(super) fn watch_locks(&mut self) -> Result<(), String> {
        self.watch(&self.below_prefix(PREFIX))
    }

    /// Acquires and releases random locks until the run is over. After a simulated crash of the
    /// client, it continues with a new session.
    pub(super) fn take_locks(&mut self) -> Result<(), String> {
        while !self.is_over() {
            let mut clerk = self.driver()?;
            while !self.is_over() && self.take_lock(&mut clerk)?.is_some() {}
        }
        Ok(())
    }

    /// Creates a low-level client, which renews locks only when told to. The lock guard of a
    /// `Clerk` would keep renewing during a simulated pause of the client.
    fn driver(&mut self) -> Result<Driver, String> {
        self.clerk()?.driver().map_err(|error| error.to_string())
    }

    /// Waits for a lock, works under it, and releases it. Returns `None` if the client simulates a
    /// crash while holding the lock, or could not join the lock's queue.
    fn take_lock(&mut self, clerk: &mut Driver) -> Result<Option<()>, String> {
        let number = self.rng.usize(..LOCKS);
        let name = format!("{}{number}", self.below_prefix(PREFIX));
        let mode = if number == 0 && self.rng.u32(..8) > 0 {
            LockMode::Slots(SLOTS)
        } else if self.rng.u32(..3) == 0 {
            LockMode::Shared
        } else {
            LockMode::Exclusive
        };
        let slots = if let LockMode::Slots(slots) = mode { Some(slots) } else { None };
        let details = ClaimDetails { slots, ..ClaimDetails::default() };
        let ttl_ms = self.rng.u64(500..1_500);
        let call_ns = now_ns(self.options.start);
        let mut lock = KeepAlive::lock(
            &name,
            mode == LockMode::Shared,
            details,
            Duration::from_millis(ttl_ms),
        );
        match clerk.keep_alive(&mut lock, WAIT) {
            Ok(()) => {}
            // A cluster below level 7 has no semaphores, but its other locks can be tested.
            Err(ClerkError::Rejected { .. }) if slots.is_some() => return Ok(Some(())),
            Err(error) => return self.tolerate(&error).map(|()| None),
        }
        let mut claim = Claim { name, mode, is_held: false, lock };
        self.tell_claim(call_ns, &mut claim)?;
        if self.wait_for_lock(clerk, &mut claim)? {
            self.write_under(clerk, &claim)?;
            let end = Instant::now() + Duration::from_millis(self.rng.u64(..ttl_ms));
            while Instant::now() < end && !self.is_over() {
                let wait = Duration::from_millis(self.rng.u64(10..ttl_ms / 4));
                self.follow(clerk, &mut claim, wait)?;
                self.write_under(clerk, &claim)?;
            }
            match self.rng.u32(..6) {
                0 => return Ok(None),
                1 => {
                    let pause_ms = self.rng.u64(ttl_ms..2 * ttl_ms);
                    self.pause(pause_ms);
                    self.write_under(clerk, &claim)?;
                }
                _ => {}
            }
        }
        self.release(clerk, &claim)?;
        if self.rng.bool() {
            self.write_under(clerk, &claim)?;
        }
        Ok(Some(()))
    }

    /// Waits for the lock, and returns whether the client holds it. One wait in eight is abandoned
    /// within a second.
    fn wait_for_lock(&mut self, clerk: &mut Driver, claim: &mut Claim) -> Result<bool, String> {
        let wait_max = if self.rng.u32(..8) == 0 {
            Duration::from_millis(self.rng.u64(..1_000))
        } else {
            Duration::MAX
        };
        let began = Instant::now();
        let mut over = None;
        while !claim.lock.is_held() {
            if claim.lock.has_ended() {
                return Ok(false);
            }
            if self.is_over() {
                if LAST_WAIT_MAX < over.get_or_insert_with(Instant::now).elapsed() {
                    self.tell_step(None, None, claim, LockStep::GiveUp)?;
                    return Ok(false);
                }
            } else if wait_max < began.elapsed()
                || claim.lock.remaining().is_zero() && self.rng.bool()
            {
                return Ok(false);
            }
            self.follow(clerk, claim, WAIT)?;
        }
        Ok(true)
    }

    /// Sends a request that waits for a lock or renews it, and reports a resulting grant, renewal
    /// or new fencing token to the checker.
    fn follow(
        &mut self,
        clerk: &mut Driver,
        claim: &mut Claim,
        wait: Duration,
    ) -> Result<(), String> {
        let before = claim.lock.clone();
        let call_ns = now_ns(self.options.start);
        if let Err(error @ (ClerkError::Refused { .. } | ClerkError::Local { .. })) =
            clerk.keep_alive(&mut claim.lock, wait)
        {
            return self.go_on_after(clerk, &error);
        }
        if claim.lock.token() != before.token() {
            self.tell_claim(call_ns, claim)
        } else if claim.lock.is_held() && !claim.is_held {
            claim.is_held = true;
            self.tell_step(Some(call_ns), None, claim, LockStep::Hold)
        } else if claim.lock.expires() != before.expires() && !claim.lock.remaining().is_zero() {
            let until_ns = self.until_ns(call_ns, &claim.lock);
            self.tell_step(Some(call_ns), None, claim, LockStep::Renew { until_ns })
        } else {
            Ok(())
        }
    }

    /// Writes the client's fencing token to the lock's key, in a transaction that succeeds only
    /// while that token holds the lock. Reports the outcome to the checker.
    fn write_under(&mut self, clerk: &mut Driver, claim: &Claim) -> Result<(), String> {
        let key = claim.name.as_bytes();
        let token = claim.lock.token();
        let mut transaction = TxnBuilder::default();
        transaction.check(key, Condition::Locked(token));
        transaction.write(key, Write::put(token.to_string().as_bytes()));
        let call_ns = now_ns(self.options.start);
        let call =
            clerk.submit(transaction.build().into(), adaptive_if_default(self.options.timeout));
        match clerk.wait(call).and_then(Answer::decode::<Written>) {
            Ok(written) => {
                let step = LockStep::Write {
                    is_refused: !matches!(written.outcome, WriteOutcome::Decided { .. }),
                };
                self.tell_step(Some(call_ns), Some(written.position.0), claim, step)
            }
            Err(error) => self.go_on_after(clerk, &error),
        }
    }

    fn release(&mut self, clerk: &mut Driver, claim: &Claim) -> Result<(), String> {
        let call_ns = now_ns(self.options.start);
        let released = match clerk.release(&claim.lock) {
            Err(ClerkError::LockLost) => Ok(false),
            released => released.map(|()| true),
        };
        self.tell_step(
            Some(call_ns),
            None,
            claim,
            LockStep::Release { existed: released.as_ref().ok().copied() },
        )?;
        released.map_or_else(|error| self.go_on_after(clerk, &error), |_| Ok(()))
    }

    /// Handles a failed request, and replaces `clerk` by a new client if the nodes refuse it. They
    /// do so when their cluster was recovered under a new id.
    fn go_on_after(&mut self, clerk: &mut Driver, error: &ClerkError) -> Result<(), String> {
        self.tolerate(error)?;
        if let ClerkError::Refused { .. } = error {
            *clerk = self.driver()?;
        }
        Ok(())
    }

    fn tell_claim(&self, call_ns: u64, claim: &mut Claim) -> Result<(), String> {
        claim.is_held = claim.lock.is_held();
        let step = LockStep::Claim {
            mode: claim.mode,
            held: claim.is_held,
            until_ns: self.until_ns(call_ns, &claim.lock),
        };
        self.tell_step(Some(call_ns), Some(claim.lock.token().0), claim, step)
    }

    /// Returns the time before which no other client may get the lock. That is a TTL after
    /// `call_ns`, or when `KeepAlive::remaining` reaches zero if that is later.
    fn until_ns(&self, call_ns: u64, lock: &KeepAlive) -> u64 {
        let ns = |time: Duration| u64::try_from(time.as_nanos()).unwrap_or(u64::MAX);
        let now_ns = now_ns(self.options.start);
        (call_ns + ns(lock.ttl())).max(now_ns + ns(lock.remaining()))
    }

    fn tell_step(
        &self,
        call_ns: Option<u64>,
        position: Option<u64>,
        claim: &Claim,
        step: LockStep,
    ) -> Result<(), String> {
        self.tell(
            call_ns,
            position,
            EventKind::Lock { lock: claim.name.clone(), token: claim.lock.token().0, step },
        )
    }
}
