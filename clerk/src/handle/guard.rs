//! Locks and leases as guards: they are renewed in the background, report their loss, and are
//! released when they are dropped.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use raft::Index;
use wire::{ClaimDetails, LeaseId, NewLease};

use crate::error::ClerkError;
use crate::handle::blocking::{block_on, block_within};
use crate::handle::worker::{Order, Pending, Worker};
use crate::handle::{AsyncClerk, Clerk};
use crate::keep_alive::KeepAlive;

/// The default TTL of a lock, which lets a renewal be retried through an election.
const DEFAULT_TTL: Duration = Duration::from_secs(15);

/// The guard of an acquired lock, which releases the lock when it is dropped.
pub type LockGuard = Guard<Fence>;
/// The guard of a lease. Dropping it revokes the lease, which deletes its keys.
pub type LeaseGuard = Guard<LeaseId>;

/// The name and fencing token that identify one acquisition of a lock. A transaction can
/// [require](crate::Transaction::require) it, also in another process.
#[derive(Clone, PartialEq, Eq, Debug)]
#[non_exhaustive]
pub struct Fence {
    /// The name of the lock.
    pub name: Vec<u8>,
    /// The fencing token. Later holders of the lock have higher ones.
    pub token: Index,
}

impl Fence {
    /// Creates the fence for a lock's name and token, for example from another process.
    pub fn new(name: impl AsRef<[u8]>, token: Index) -> Fence {
        Fence { name: name.as_ref().to_vec(), token }
    }
}

/// A lock or lease that is renewed after each third of its TTL. It is lost if no renewal
/// succeeds within the TTL. For a lock that is final. A lease is renewed for as long as its guard
/// exists, and is held again if it has outlasted an outage of the cluster.
///
/// Dropping it releases it. The guard of a [`Clerk`] waits for that; that of an async client leaves
/// it to the background thread.
///
/// A process can be paused just after it has checked [`is_held`](Guard::is_held). Only a [`Fence`]
/// protects against that.
#[derive(Debug)]
#[must_use = "dropping a guard releases it"]
pub struct Guard<T> {
    held: T,
    registration: Registration,
}

/// The handle that keeps a lock or lease registered with the background event loop, and releases it
/// when dropped. It exists from the first request on, so that a dropped future leaves nothing
/// behind.
#[derive(Debug)]
struct Registration {
    worker: Arc<Worker>,
    id: u64,
    kept: Arc<Mutex<KeepAlive>>,
    is_blocking: bool,
}

/// The settings of a lock that is to be acquired by the client `C`.
#[derive(Clone, Debug)]
#[must_use = "nothing is locked before `acquire`"]
pub struct LockRequest<C = Clerk> {
    clerk: C,
    name: Vec<u8>,
    shared: bool,
    details: ClaimDetails,
    ttl: Duration,
}

impl Clerk {
    /// Prepares a request for the lock with this name. Locks are granted in the order of the
    /// requests, and are not reentrant.
    ///
    /// ```no_run
    /// # let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
    /// let guard = clerk.lock("job").acquire(std::time::Duration::from_secs(60))?;
    /// println!("the fencing token is {}", guard.token().0);
    /// guard.release()?;
    /// # Ok::<(), clerk::ClerkError>(())
    /// ```
    pub fn lock(&self, name: impl AsRef<[u8]>) -> LockRequest {
        LockRequest::new(self.clone(), name.as_ref())
    }

    /// Grants a lease that lasts as long as its guard, and `ttl` longer if this process dies.
    ///
    /// ```no_run
    /// # let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
    /// let lease = clerk.lease(std::time::Duration::from_secs(10))?;
    /// clerk.put_leased("web/1", "up", &lease)?;
    /// drop(lease); // deletes the key
    ///     
    /// # Ok::<(), clerk::ClerkError>(())
    /// ```
    ///
    /// # Errors
    /// [`ClerkError::Rejected`] unless the TTL is between 100 ms and ten years. It counts in whole
    /// milliseconds.
    pub fn lease(&self, ttl: Duration) -> Result<LeaseGuard, ClerkError> {
        block_on(self.0.lease(ttl)).map(Guard::blocking)
    }
}

impl AsyncClerk {
    /// Prepares a request for the lock with this name. See [`Clerk::lock`].
    pub fn lock(&self, name: impl AsRef<[u8]>) -> LockRequest<AsyncClerk> {
        LockRequest::new(self.clone(), name.as_ref())
    }

    /// Grants a lease that is renewed for as long as its guard exists.
    ///
    /// # Errors
    /// As for [`Clerk::lease`].
    pub async fn lease(&self, ttl: Duration) -> Result<LeaseGuard, ClerkError> {
        self.acquire(KeepAlive::lease(ttl), self.timeout.shortest(), LeaseId::granted_at).await
    }

    async fn acquire<T>(
        &self,
        kept: KeepAlive,
        wait: Duration,
        held: impl FnOnce(Index) -> T,
    ) -> Result<Guard<T>, ClerkError> {
        let id = self.worker.new_id();
        let kept = Arc::new(Mutex::new(kept));
        let registration = Registration {
            worker: self.worker.clone(),
            id,
            kept: kept.clone(),
            is_blocking: false,
        };
        match self.worker.order(|reply| Order::Acquire { id, kept, wait, reply }).await {
            Ok(token) => Ok(Guard { held: held(token), registration }),
            Err(error) => {
                let _ = registration.release().await; // otherwise the claim expires
                Err(error)
            }
        }
    }
}

impl<C> LockRequest<C> {
    fn new(clerk: C, name: &[u8]) -> LockRequest<C> {
        let details = ClaimDetails::default();
        LockRequest { clerk, name: name.to_vec(), shared: false, details, ttl: DEFAULT_TTL }
    }

    /// Sets how long the lock lasts without a renewal, for example after this process has died. The
    /// default is 15 seconds.
    pub fn ttl(self, ttl: Duration) -> LockRequest<C> {
        LockRequest { ttl, ..self }
    }

    /// Lets other shared requests hold the lock at the same time.
    pub fn shared(self) -> LockRequest<C> {
        LockRequest { shared: true, ..self }
    }

    /// Makes the lock a semaphore, which up to `slots` clients hold at once. All of them must name
    /// the same number, which is at least 1. It cannot be combined with [`shared`](Self::shared).
    ///
    /// A request without slots waits until all earlier holders are gone, and later requests wait
    /// for it.
    pub fn slots(mut self, slots: u32) -> LockRequest<C> {
        self.details.slots = Some(slots);
        self
    }

    /// Attaches a value of at most 1,024 bytes, such as this program's address. Others see it in
    /// [`Clerk::locks`] for as long as this client holds the lock or waits for it.
    pub fn value(mut self, value: impl AsRef<[u8]>) -> LockRequest<C> {
        self.details.value = value.as_ref().to_vec();
        self
    }

    async fn send(&self, clerk: &AsyncClerk, wait: Duration) -> Result<LockGuard, ClerkError> {
        let kept = KeepAlive::lock(&self.name, self.shared, self.details.clone(), self.ttl);
        clerk.acquire(kept, wait, |token| Fence { name: self.name.clone(), token }).await
    }
}

impl LockRequest<Clerk> {
    /// Waits for the lock for at most `wait`. `Duration::ZERO` tries once, and `Duration::MAX`
    /// waits for ever.
    ///
    /// # Errors
    /// [`ClerkError::LockHeld`] if other clients still hold the lock after `wait`, and
    /// [`ClerkError::SlotsDiffer`] if they have asked for another number of slots.
    pub fn acquire(self, wait: Duration) -> Result<LockGuard, ClerkError> {
        block_on(self.send(&self.clerk.0, wait)).map(Guard::blocking)
    }
}

impl LockRequest<AsyncClerk> {
    /// Waits for the lock for at most `wait`. Dropping the future leaves the queue.
    ///
    /// # Errors
    /// [`ClerkError::LockHeld`] if other clients still hold the lock after `wait`, and
    /// [`ClerkError::SlotsDiffer`] if they have asked for another number of slots.
    pub async fn acquire(self, wait: Duration) -> Result<LockGuard, ClerkError> {
        self.send(&self.clerk, wait).await
    }
}

impl<T> Guard<T> {
    fn blocking(mut self) -> Guard<T> {
        self.registration.is_blocking = true;
        self
    }

    /// Returns whether the lock or lease is still held, as far as this client knows. If another
    /// client revokes it, the next renewal notices that.
    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// Returns how long the lock or lease lasts at least, provided that no clock of the cluster
    /// runs faster than this machine's.
    pub fn remaining(&self) -> Duration {
        self.registration.kept.lock().remaining()
    }

    /// Completes when the lock or lease is lost.
    pub async fn lost(&self) {
        let _ = self
            .registration
            .worker
            .order(|reply| Order::Observe(self.registration.id, reply))
            .await;
    }

    /// Blocks until the lock or lease is lost, for at most `wait`. Returns whether it is lost.
    pub fn wait_lost(&self, wait: Duration) -> bool {
        block_within(wait, self.lost()).is_some() || !self.is_held()
    }

    /// Releases the lock or revokes the lease, and blocks until the cluster has replied.
    ///
    /// # Errors
    /// [`ClerkError::LockLost`] or [`ClerkError::LeaseNotFound`] if it was already gone.
    pub fn release(self) -> Result<(), ClerkError> {
        block_on(self.release_async())
    }

    /// Releases the lock or revokes the lease, without blocking.
    ///
    /// # Errors
    /// As for [`release`](Self::release).
    pub async fn release_async(mut self) -> Result<(), ClerkError> {
        self.registration.is_blocking = false;
        self.registration.release().await
    }
}

impl LockGuard {
    /// Returns the fencing token: later holders have higher ones.
    pub fn token(&self) -> Index {
        self.held.token
    }
}

impl LeaseGuard {
    /// Returns the id of the lease.
    pub fn id(&self) -> LeaseId {
        self.held
    }
}

impl From<&LockGuard> for Fence {
    fn from(guard: &LockGuard) -> Fence {
        guard.held.clone()
    }
}

impl From<&LeaseGuard> for NewLease {
    fn from(guard: &LeaseGuard) -> NewLease {
        guard.held.into()
    }
}

impl Registration {
    /// Tells the event loop to release the lock or lease. Doing so again has no effect.
    fn release(&self) -> Pending<()> {
        self.worker.order(|reply| Order::Release(self.id, reply))
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let released = self.release();
        if self.is_blocking {
            let _ = released.wait(); // otherwise it expires
        }
    }
}
