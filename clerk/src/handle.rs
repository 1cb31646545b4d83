//! The clients for applications, blocking and async, and their operations on keys.

pub(crate) mod blocking; // waits for a future
pub(crate) mod guard; // locks and leases
mod history; // reads of the past, and transactions with reads
pub(crate) mod scan; // reading many keys, page by page
pub(crate) mod transaction; // several keys at once, all or nothing
pub(crate) mod watch; // changes of keys, as they happen
pub(crate) mod worker; // the event loop behind a clerk

use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use blocking::blocking_methods;
use parking_lot::Mutex;
use wire::{
    Condition, LeaseId, LeaseOp, LeaseStatus, LockClaim, NewLease, Op, OwnedOp, TxnBuilder,
    WriteOutcome, Written,
};
use worker::{EventLoop, Order, Pending, Worker};

use crate::answer::FromAnswer;
use crate::driver::Driver;
use crate::endpoint::parse_endpoint;
use crate::error::{ClerkError, effective, local};
use crate::lists;
use crate::lists::Listed;
use crate::options::Options;
use crate::request::{Request, TypedRequest};
use crate::requests;
use crate::results::{
    Deleted, Incremented, Listing, Reading, Settled, StaleReading, Stored, Transacted,
};
use crate::resume_token::ResumeToken;
use crate::timeout::Timeout;
use crate::transport::micros;

/// The number of writes of unknown outcome that a clerk keeps so that `Clerk::settle` can retry
/// them.
const UNSETTLED_MAX: usize = 512;

/// A client of one cluster. It finds the leader, follows changes of the members, and retries what
/// is safe to retry.
///
/// Clones are cheap. They share one background thread and its connections, on which the requests of
/// all threads are pipelined.
///
/// A key has 1 byte to 64 KiB, and a value at most 1.5 MiB.
///
/// ```no_run
/// let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
/// clerk.put("city", "Turin")?;
/// let city = clerk.get("city")?.record.expect("nobody deletes it");
/// assert_eq!(city.value, b"Turin");
/// # Ok::<(), clerk::ClerkError>(())
/// ```
///
/// # Errors
/// Methods name only their own errors. Every request can also fail with:
/// - [`ClerkError::NotDone`]: it had no effect within the timeout, and is safe to repeat.
/// - [`ClerkError::Unknown`]: a write may have taken effect. See [`Clerk::settle`].
/// - [`ClerkError::Rejected`]: the request is invalid, for example because a key is too long.
/// - [`ClerkError::Denied`]: the user has no role that allows it.
/// - [`ClerkError::Refused`]: the nodes refuse the connection, for example in another cluster.
/// - [`ClerkError::Local`]: an error of this machine.
#[derive(Clone, Debug)]
pub struct Clerk(pub(crate) AsyncClerk);

/// The async version of [`Clerk`], for tokio or any other executor. A busy executor delays no
/// renewal, since a thread of its own does the I/O.
///
/// **Dropping a future** that was polled drops only its result. The request continues until it is
/// answered or times out, so a write may still take effect, at most once, and even after later
/// writes. A lock or lease that was being acquired is released. Scans and watches lose nothing.
#[derive(Clone, Debug)]
pub struct AsyncClerk {
    pub(crate) worker: Arc<Worker>,
    pub(crate) timeout: Timeout,
    unsettled: Arc<Mutex<VecDeque<(ResumeToken, Request)>>>,
}

impl Clerk {
    /// Creates a client for the cluster at `endpoints`, which are `HOST[:PORT]` of some members or
    /// of a load balancer. The first request connects.
    ///
    /// # Errors
    /// [`ClerkError::Local`] if an endpoint is invalid, if there is none, or if the token file
    /// cannot be read.
    pub fn new(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: Options,
    ) -> Result<Clerk, ClerkError> {
        AsyncClerk::new(endpoints, options).map(Clerk)
    }

    /// Returns a clone whose requests have another timeout.
    pub fn with_timeout(&self, timeout: impl Into<Timeout>) -> Clerk {
        Clerk(self.0.with_timeout(timeout))
    }

    /// Creates a driver for the same cluster, with its own connections.
    pub(crate) fn new_driver(&self) -> Result<Driver, ClerkError> {
        let mut driver = self.0.worker.order(Order::Fork).wait()?;
        driver.options.timeout = self.0.timeout;
        Ok(driver)
    }
}

impl AsyncClerk {
    /// Creates a client for the cluster at `endpoints`, and starts its background thread.
    ///
    /// # Errors
    /// As for [`Clerk::new`].
    pub fn new(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: Options,
    ) -> Result<AsyncClerk, ClerkError> {
        let (clerk, event_loop) = AsyncClerk::without_thread(endpoints, options)?;
        clerk.worker.run_in_thread(event_loop)?;
        Ok(clerk)
    }

    /// Creates a client whose event loop the caller runs, which saves each request two thread
    /// switches. Guards are then renewed only while the caller's executor is not blocked.
    ///
    /// # Errors
    /// As for [`Clerk::new`].
    pub fn without_thread(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: Options,
    ) -> Result<(AsyncClerk, EventLoop), ClerkError> {
        let invalid = |why: String| {
            local("reading the endpoints")(io::Error::new(io::ErrorKind::InvalidInput, why))
        };
        let parsed: Result<Vec<String>, _> =
            endpoints.into_iter().map(|endpoint| parse_endpoint(endpoint.as_ref())).collect();
        let endpoints = parsed.map_err(|error| invalid(error.to_string()))?;
        if endpoints.is_empty() {
            return Err(invalid("there is none: name a node, as in 127.0.0.1:7117".into()));
        }
        let timeout = options.timeout;
        let (worker, event_loop) = Worker::new(endpoints, options.read_token_file()?)?;
        Ok((
            AsyncClerk { worker: Arc::new(worker), timeout, unsettled: Arc::default() },
            event_loop,
        ))
    }

    /// Returns a blocking client that shares this one's connections.
    pub fn blocking(&self) -> Clerk {
        Clerk(self.clone())
    }

    /// Returns a clone whose requests have another timeout.
    pub fn with_timeout(&self, timeout: impl Into<Timeout>) -> AsyncClerk {
        AsyncClerk { timeout: timeout.into(), ..self.clone() }
    }

    /// Passes a request to the event loop. With `resumed`, it repeats a write of unknown outcome.
    pub(crate) fn start(
        &self,
        request: Request,
        resumed: Option<ResumeToken>,
        timeout: Timeout,
    ) -> Pending {
        self.worker.order(|reply| Order::Send { request, resumed, timeout, reply })
    }

    pub(crate) async fn send<T: FromAnswer>(
        &self,
        request: TypedRequest<T>,
    ) -> Result<T, ClerkError> {
        self.start(request.into(), None, self.timeout).await?.decode()
    }

    pub(crate) fn sleep(&self, time: Duration) -> Pending<()> {
        self.worker.order(|reply| Order::Sleep(time, reply))
    }

    pub(crate) async fn attempt(&self, transaction: TxnBuilder) -> Result<Written, ClerkError> {
        self.send_write(|| transaction.build().into()).await
    }

    /// Sends a write, and keeps it for `settle` if its outcome is unknown. `request` builds it
    /// again in that case, so that other writes need no copy.
    async fn send_write<T: FromAnswer>(
        &self,
        request: impl Fn() -> TypedRequest<T>,
    ) -> Result<T, ClerkError> {
        self.send(request()).await.inspect_err(|error| {
            let mut unsettled = self.unsettled.lock();
            if let Some(token) = error.resume() {
                unsettled.push_front((*token, request().into()));
            }
            unsettled.truncate(UNSETTLED_MAX);
        })
    }

    async fn write(&self, op: Op<'_>) -> Result<Written, ClerkError> {
        effective(self.send_write(|| op.into()).await?)
    }
}

impl Clerk {
    blocking_methods! {
        /// Reads `key`. The read sees every write that finished before it began.
        ///
        /// # Errors
        /// Only [the common errors](Clerk#errors).
        pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Reading, ClerkError>;

        /// Reads `key` from any one node, even without a leader. The result says how old it may be.
        ///
        /// # Errors
        /// Only [the common errors](Clerk#errors).
        pub fn get_stale(&self, key: impl AsRef<[u8]>) -> Result<StaleReading, ClerkError>;

        /// Reads up to 1,024 keys at one log position. Returns those that exist, in the order of
        /// the request.
        ///
        /// # Errors
        /// [`ClerkError::Rejected`] if there are too many keys, or if their values are too large
        /// together.
        pub fn get_many(
            &self,
            keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
        ) -> Result<Listing, ClerkError>;

        /// Sets the value of `key`.
        ///
        /// # Errors
        /// Only [the common errors](Clerk#errors).
        pub fn put(
            &self,
            key: impl AsRef<[u8]>,
            value: impl AsRef<[u8]>,
        ) -> Result<Stored, ClerkError>;

        /// Sets the value of `key`, which is deleted when the lease expires or is revoked. The
        /// lease is a guard, a [`LeaseId`], or a `Duration` for a lease of its own.
        ///
        /// # Errors
        /// [`ClerkError::LeaseNotFound`] if the lease no longer exists.
        pub fn put_leased(
            &self,
            key: impl AsRef<[u8]>,
            value: impl AsRef<[u8]>,
            lease: impl Into<NewLease>,
        ) -> Result<Stored, ClerkError>;

        /// Appends `value` to the value of `key`. A missing key counts as empty.
        ///
        /// # Errors
        /// [`ClerkError::Rejected`] if the value would become longer than 1.5 MiB.
        pub fn append(
            &self,
            key: impl AsRef<[u8]>,
            value: impl AsRef<[u8]>,
        ) -> Result<Stored, ClerkError>;

        /// Sets the value of `key` if the condition `expect` holds (compare-and-swap).
        ///
        /// # Errors
        /// [`ClerkError::NotSwapped`] if the condition does not hold.
        pub fn cas(
            &self,
            key: impl AsRef<[u8]>,
            expect: Condition<'_>,
            value: impl AsRef<[u8]>,
        ) -> Result<Stored, ClerkError>;

        /// Adds `amount` to the decimal number that is stored under `key`. A missing key counts as
        /// 0.
        ///
        /// # Errors
        /// [`ClerkError::NotANumber`] if the value is not a 64-bit number, and
        /// [`ClerkError::Overflow`] if the sum is not.
        pub fn incr(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<Incremented, ClerkError>;

        /// Lets `key` expire after `ttl`, and keeps its value. The key leaves its present lease,
        /// whose other keys are not affected.
        ///
        /// # Errors
        /// [`ClerkError::KeyNotFound`] if the key does not exist. [`ClerkError::Rejected`] if the
        /// cluster is below level 7, or the TTL is not valid for
        /// [`grant_lease`](Self::grant_lease).
        pub fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Stored, ClerkError>;

        /// Deletes `key`.
        ///
        /// # Errors
        /// [`ClerkError::KeyNotFound`] if the key does not exist.
        pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, ClerkError>;

        /// Atomically deletes all keys that begin with `prefix`. There may be none.
        ///
        /// # Errors
        /// Only [the common errors](Clerk#errors).
        pub fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Deleted, ClerkError>;

        /// Grants a lease that the caller must renew. It expires `ttl` after its last renewal,
        /// never earlier. Use [`lease`](Self::lease) to have it renewed in the background.
        ///
        /// # Errors
        /// [`ClerkError::Rejected`] unless the TTL, in whole milliseconds, is between 100 ms and
        /// ten years.
        pub fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, ClerkError>;

        /// Renews a lease, which restarts its TTL.
        ///
        /// # Errors
        /// [`ClerkError::LeaseNotFound`] if the lease no longer exists.
        pub fn keep_lease(&self, lease: LeaseId) -> Result<(), ClerkError>;

        /// Revokes a lease, and deletes its keys.
        ///
        /// # Errors
        /// [`ClerkError::LeaseNotFound`] if the lease no longer exists.
        pub fn revoke_lease(&self, lease: LeaseId) -> Result<(), ClerkError>;

        /// Lists the leases that this user may see, sorted by id.
        ///
        /// # Errors
        /// Only [the common errors](Clerk#errors).
        pub fn leases(&self) -> Result<Vec<Listed<LeaseStatus>>, ClerkError>;

        /// Lists the holders and waiters of the locks whose names begin with `prefix`.
        ///
        /// # Errors
        /// Only [the common errors](Clerk#errors).
        pub fn locks(&self, prefix: impl AsRef<[u8]>) -> Result<Vec<Listed<LockClaim>>, ClerkError>;

        /// Finishes a write or transaction of this clerk that failed with [`ClerkError::Unknown`].
        /// The write takes effect at most once.
        ///
        /// # Errors
        /// The write's own error, such as [`ClerkError::NotSwapped`], if it has changed nothing.
        /// [`ClerkError::Unknown`] without a token if it is not among this clerk's last 512 unknown
        /// writes, or has been settled already.
        pub fn settle(&self, token: &ResumeToken) -> Result<Settled, ClerkError>;
    }
}

impl AsyncClerk {
    /// Reads `key`.
    ///
    /// # Errors
    /// As for [`Clerk::get`].
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Reading, ClerkError> {
        self.send(requests::get(key)).await
    }

    /// Reads `key` from any one node, even without a leader.
    ///
    /// # Errors
    /// As for [`Clerk::get_stale`].
    pub async fn get_stale(&self, key: impl AsRef<[u8]>) -> Result<StaleReading, ClerkError> {
        self.send(requests::get_stale(key)).await
    }

    /// Reads up to 1,024 keys at one log position.
    ///
    /// # Errors
    /// As for [`Clerk::get_many`].
    pub async fn get_many(
        &self,
        keys: impl IntoIterator<Item = impl AsRef<[u8]>>,
    ) -> Result<Listing, ClerkError> {
        let found = self.send(requests::get_many(keys, false)).await?;
        Ok(Listing { items: found.records, position: found.position })
    }

    /// Sets the value of `key`.
    ///
    /// # Errors
    /// As for [`Clerk::put`].
    pub async fn put(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Stored, ClerkError> {
        self.write(Op::put(key.as_ref(), value.as_ref())).await.map(Stored::of)
    }

    /// Sets the value of `key`, which is deleted when the lease expires or is revoked.
    ///
    /// # Errors
    /// As for [`Clerk::put_leased`].
    pub async fn put_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: impl Into<NewLease>,
    ) -> Result<Stored, ClerkError> {
        let op = Op::put_leased(key.as_ref(), value.as_ref(), lease.into());
        self.write(op).await.map(Stored::of)
    }

    /// Appends `value` to the value of `key`.
    ///
    /// # Errors
    /// As for [`Clerk::append`].
    pub async fn append(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Stored, ClerkError> {
        self.write(Op::append(key.as_ref(), value.as_ref())).await.map(Stored::of)
    }

    /// Sets the value of `key` if the condition `expect` holds (compare-and-swap).
    ///
    /// # Errors
    /// As for [`Clerk::cas`].
    pub async fn cas(
        &self,
        key: impl AsRef<[u8]>,
        expect: Condition<'_>,
        value: impl AsRef<[u8]>,
    ) -> Result<Stored, ClerkError> {
        self.write(Op::cas(key.as_ref(), expect, value.as_ref())).await.map(Stored::of)
    }

    /// Adds `amount` to the decimal number that is stored under `key`.
    ///
    /// # Errors
    /// As for [`Clerk::incr`].
    pub async fn incr(
        &self,
        key: impl AsRef<[u8]>,
        amount: i64,
    ) -> Result<Incremented, ClerkError> {
        match self.write(Op::incr(key.as_ref(), amount)).await? {
            Written { outcome: WriteOutcome::Incremented { sum: value, version }, position } => {
                Ok(Incremented { value, version, position })
            }
            _ => Err(ClerkError::unknown(None)),
        }
    }

    /// Lets `key` expire after `ttl`, and keeps its value.
    ///
    /// # Errors
    /// As for [`Clerk::expire`].
    pub async fn expire(&self, key: impl AsRef<[u8]>, ttl: Duration) -> Result<Stored, ClerkError> {
        let ttl_ms = u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX);
        let write = wire::Write::Expire { ttl_ms };
        self.write(Op::Key { key: key.as_ref(), only_if: None, write }).await.map(Stored::of)
    }

    /// Deletes `key`.
    ///
    /// # Errors
    /// As for [`Clerk::delete`].
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<Deleted, ClerkError> {
        let written = self.write(Op::delete(key.as_ref())).await?;
        Ok(Deleted { count: 1, position: written.position })
    }

    /// Atomically deletes all keys that begin with `prefix`.
    ///
    /// # Errors
    /// As for [`Clerk::delete_prefix`].
    pub async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<Deleted, ClerkError> {
        let op = OwnedOp::delete_prefix(prefix.as_ref());
        let written: Written = self.send_write(|| op.clone().into()).await?;
        let done = Transacted::try_from(written)?;
        Ok(Deleted { count: done.deleted.into(), position: done.position })
    }

    /// Grants a lease that the caller must renew.
    ///
    /// # Errors
    /// As for [`Clerk::grant_lease`].
    pub async fn grant_lease(&self, ttl: Duration) -> Result<LeaseId, ClerkError> {
        let grant = Op::Lease(LeaseOp::Grant { ttl_ms: micros(ttl) / 1000 });
        Ok(LeaseId::granted_at(self.write(grant).await?.position))
    }

    /// Renews a lease, which restarts its TTL.
    ///
    /// # Errors
    /// As for [`Clerk::keep_lease`].
    pub async fn keep_lease(&self, lease: LeaseId) -> Result<(), ClerkError> {
        self.write(Op::Lease(LeaseOp::Keep { lease })).await.map(drop)
    }

    /// Revokes a lease, and deletes its keys.
    ///
    /// # Errors
    /// As for [`Clerk::revoke_lease`].
    pub async fn revoke_lease(&self, lease: LeaseId) -> Result<(), ClerkError> {
        self.write(Op::Lease(LeaseOp::Revoke { lease })).await.map(drop)
    }

    /// Lists the leases that this user may see, sorted by id.
    ///
    /// # Errors
    /// As for [`Clerk::leases`].
    pub async fn leases(&self) -> Result<Vec<Listed<LeaseStatus>>, ClerkError> {
        lists::leases(|request| self.send(request)).await
    }

    /// Lists the holders and waiters of the locks whose names begin with `prefix`.
    ///
    /// # Errors
    /// As for [`Clerk::locks`].
    pub async fn locks(
        &self,
        prefix: impl AsRef<[u8]>,
    ) -> Result<Vec<Listed<LockClaim>>, ClerkError> {
        lists::locks(prefix.as_ref(), |request| self.send(request)).await
    }

    /// Finishes a write or transaction of this clerk that failed with [`ClerkError::Unknown`].
    ///
    /// # Errors
    /// As for [`Clerk::settle`].
    pub async fn settle(&self, token: &ResumeToken) -> Result<Settled, ClerkError> {
        let kept = self.unsettled.lock().iter().find(|(kept, _)| kept == token).cloned();
        let (token, request) = kept.ok_or_else(|| ClerkError::unknown(None))?;
        let written = self.start(request, Some(token), self.timeout).await?.decode()?;
        self.unsettled.lock().retain(|(kept, _)| *kept != token);
        effective(written).map(Settled::of)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_write_operation_of_the_protocol_has_a_public_method_on_clerk() {
        for write in wire::Write::kinds() {
            let method = format!("pub fn {}(", write.traits().name);
            assert!(include_str!("handle.rs").contains(&method), "`Clerk` lacks `{method}`");
        }
    }
}
