//! Locks: one client at a time holds a lock, or several that share it.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};
use raft::Index;
use wire::{ClaimState, LeaseId, LeaseOp, LockClaim, LockOp, NewLease, Op, WriteOutcome};

use crate::ask::Ask;
use crate::clerk::Clerk;
use crate::core::Answer;
use crate::error::ClerkError;

/// A node replies after this time, even if others still hold the lock.
const WAIT_MAX: Duration = Duration::from_secs(5);
/// The longest interval between two checks of the remaining time.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// A lock that this client holds or waits for, as long as it renews it.
///
/// No other client can get the lock until [`left`](Lock::left) is zero. A process can be paused at any moment, so work under the lock must either end by then,
/// or be fenced by its receiver with the [`token`](Lock::token).
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Lock {
    name: Vec<u8>,
    shared: bool,
    token: Index,
    ttl: Duration,
    /// When the last renewal that succeeded was requested. `None`: it has ended.
    renewed: Option<Duration>,
    is_held: bool,
}

impl Lock {
    /// Of two clients that have held a lock, the later one has the higher token. A transaction can check that its claim still holds the lock, with
    /// [`Condition::Locked`](wire::Condition::Locked).
    pub fn token(&self) -> Index {
        self.token
    }

    /// Whether this client has got the lock, and it has not expired.
    pub fn is_held(&self) -> bool {
        self.is_held && !self.left().is_zero()
    }

    /// The time that the lock is sure to last without another renewal, if no clock of the cluster runs faster than this one.
    pub fn left(&self) -> Duration {
        self.renewed.map_or(Duration::ZERO, |renewed| (renewed + self.ttl).saturating_sub(since_boot()))
    }

    /// How long it lasts after a renewal.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// It is renewed when a third of its TTL has passed.
    fn until_renewal(&self) -> Duration {
        self.left().saturating_sub(self.ttl * 2 / 3)
    }
}

/// The time since the machine was started. It also passes while the machine is suspended.
#[inline]
pub(crate) fn since_boot() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).map(Duration::from).expect("every Linux has this clock")
}

impl Clerk {
    /// Gets a lock, which ends `ttl` after its last renewal. Others can hold it at the same time if all have asked for a `shared` one. `None`: it was not
    /// free within this time.
    pub fn lock(&mut self, name: impl Into<Vec<u8>>, shared: bool, ttl: Duration, wait: Duration) -> Result<Option<Lock>, ClerkError> {
        let until = since_boot().saturating_add(wait);
        let mut lock = self.claim_lock(name, shared, ttl)?;
        while !lock.is_held() {
            let left = until.saturating_sub(since_boot());
            if left.is_zero() {
                self.unlock(lock)?;
                return Ok(None);
            }
            self.wait_for_lock(&mut lock, left)?;
        }
        Ok(Some(lock))
    }

    /// Claims a lock, and does not wait until it is held.
    pub fn claim_lock(&mut self, name: impl Into<Vec<u8>>, shared: bool, ttl: Duration) -> Result<Lock, ClerkError> {
        let (name, renewed) = (name.into(), Some(since_boot()));
        let written = self.write(Op::Lock(LockOp::Claim { name: &name, shared, lease: NewLease::from(ttl) }))?;
        Ok(Lock { name, shared, token: written.position, ttl, renewed, is_held: written.outcome == WriteOutcome::Done })
    }

    /// Waits for a claimed lock, and renews the claim when that is due. A claim that has ended is made again, at the end of the queue. It may return earlier,
    /// also when a [watched descriptor](Clerk::watch_descriptor) is readable: call it until the lock is held.
    pub fn wait_for_lock(&mut self, lock: &mut Lock, wait: Duration) -> Result<(), ClerkError> {
        if lock.left().is_zero() {
            return match self.claim_lock(lock.name.clone(), lock.shared, lock.ttl) {
                Ok(again) => {
                    *lock = again;
                    Ok(())
                }
                Err(ClerkError::NotDone { .. } | ClerkError::Unknown { .. }) => Ok(()),
                Err(error) => Err(error),
            };
        }
        if lock.until_renewal().is_zero() {
            return self.keep_lock(lock, wait);
        }
        let wait = wait.min(lock.until_renewal()).min(WAIT_MAX);
        let wait_ms = u32::try_from(wait.as_millis()).unwrap_or(u32::MAX);
        let call = self.submit(
            Ask::WaitLock { name: lock.name.clone(), token: lock.token, wait_ms, unused: false },
            wait.saturating_add(self.options.timeout),
        );
        match self.wait_for(call, Duration::MAX) {
            Ok(Some(Answer::Claim(ClaimState::Held))) => lock.is_held = true,
            Ok(Some(Answer::Claim(ClaimState::Ended))) => lock.renewed = None,
            Ok(Some(_)) => {}
            Ok(None) => self.forget(call),
            Err(ClerkError::NotDone { .. }) => {} // it still waits, as long as it lasts
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Waits for this time, and renews the lock when that is due. It may return earlier, also when a [watched descriptor](Clerk::watch_descriptor) is
    /// readable: call it until the lock is released or has expired.
    pub fn keep_lock(&mut self, lock: &mut Lock, wait: Duration) -> Result<(), ClerkError> {
        if !lock.until_renewal().is_zero() {
            // This timeout does not advance while the machine is suspended, so check again soon.
            return self.step(wait.min(lock.until_renewal()).min(LOOK_AGAIN)).map(drop);
        }
        let began = since_boot();
        let lease = LeaseId::granted_at(lock.token); // it was granted with the claim
        let call = self.submit(Op::Lease(LeaseOp::Keep { lease }).into(), self.options.timeout.min(lock.left()).min(wait));
        match self.wait_for(call, Duration::MAX) {
            Ok(Some(Answer::Written(written))) => lock.renewed = (written.outcome != WriteOutcome::LeaseNotFound).then_some(began),
            Ok(_) => self.forget(call),
            Err(error @ ClerkError::Local { .. }) => return Err(error),
            Err(_) => {} // the next call tries again, as long as it lasts
        }
        Ok(())
    }

    /// Releases a lock, or stops waiting for it. Returns false if it had ended before.
    pub fn unlock(&mut self, lock: Lock) -> Result<bool, ClerkError> {
        let timeout = self.options.timeout.min(lock.left().max(LOOK_AGAIN)); // after that it has ended anyway
        let call = self.submit(Op::Lock(LockOp::Release { name: &lock.name, token: lock.token }).into(), timeout);
        Ok(self.wait_written(call)?.outcome != WriteOutcome::ClaimNotFound)
    }

    /// Lists the holders and waiters of the locks with this prefix.
    pub fn locks(&mut self, prefix: impl Into<Vec<u8>>) -> Result<Vec<LockClaim>, ClerkError> {
        let prefix = prefix.into();
        let (mut all, mut from, mut after) = (Vec::<LockClaim>::new(), prefix.clone(), Index(0));
        loop {
            let call = self.submit(Ask::Locks { from, after }, self.options.timeout);
            let Answer::Locks { claims, last } = self.wait(call)? else { unreachable!("the core answers what was asked") };
            let Some(end) = claims.last().filter(|end| !last && end.name.starts_with(&prefix)) else {
                all.extend(claims.into_iter().filter(|claim| claim.name.starts_with(&prefix)));
                return Ok(all);
            };
            (from, after) = (end.name.clone(), end.token);
            all.extend(claims);
        }
    }
}
