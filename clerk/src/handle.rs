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

use blocking::block_on;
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

/// Writes of unknown outcome that are kept for `settle`.
const UNSETTLED_MAX: usize = 512;

/// A client of one cluster. It finds the leader, follows changes of the members, and retries what
/// is safe to retry.
///
/// Clones are cheap. They share one background thread and its connections, on which the calls of
/// all threads are pipelined.
///
/// A key has 1 byte to 64 KiB, and a value at most 1.5 MiB.
///
/// ```no_run
/// let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
/// clerk.put("city", "Turin")?;
/// let city = clerk.get("city")?.value.expect("nobody deletes it");
/// assert_eq!(city.value, b"Turin");
/// # Ok::<(), clerk::ClerkError>(())
/// ```
///
/// # Errors
/// Methods name only their own errors. Every call can also fail with:
/// - [`ClerkError::NotDone`]: it had no effect within the timeout, and is safe to repeat.
/// - [`ClerkError::Unknown`]: a write may have taken effect. See [`Clerk::settle`].
/// - [`ClerkError::Rejected`]: the call is invalid, for example because a key is too long.
/// - [`ClerkError::Denied`]: the user has no role that allows it.
/// - [`ClerkError::Refused`]: the nodes refuse the connection, for example in another cluster.
/// - [`ClerkError::Local`]: an error of this machine.
#[derive(Clone, Debug)]
pub struct Clerk(pub(crate) AsyncClerk);

/// Like [`Clerk`], with futures for tokio or any other executor. A busy executor delays no renewal,
/// since a thread of its own does the I/O.
///
/// **Dropping a future** that was polled drops only its result. The call continues until it is
/// answered or times out, so a write may still take effect, at most once, and even after later
/// writes. A lock or lease that was being acquired is released. Scans and watches lose nothing.
#[derive(Clone, Debug)]
pub struct AsyncClerk {
    pub(crate) worker: Arc<Worker>,
    pub(crate) timeout: Timeout,
    unsettled: Arc<Mutex<VecDeque<(ResumeToken, Request)>>>,
}

impl Clerk {
    /// `endpoints` are `HOST[:PORT]` of some members, or of a load balancer. The first call
    /// connects.
    ///
    /// [`ClerkError::Local`]: an endpoint is invalid, there is none, or the token file cannot be
    /// read.
    pub fn new(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: Options,
    ) -> Result<Clerk, ClerkError> {
        AsyncClerk::new(endpoints, options).map(Clerk)
    }

    /// A clone whose calls have another timeout.
    pub fn with_timeout(&self, timeout: impl Into<Timeout>) -> Clerk {
        Clerk(self.0.with_timeout(timeout))
    }

    /// A client of the same cluster with its own connections, for the status and for changes of the
    /// members.
    pub(crate) fn new_driver(&self) -> Result<Driver, ClerkError> {
        let mut driver = self.0.worker.order(Order::Fork).wait()?;
        driver.options.timeout = self.0.timeout;
        Ok(driver)
    }
}

impl AsyncClerk {
    /// See [`Clerk::new`].
    pub fn new(
        endpoints: impl IntoIterator<Item = impl AsRef<str>>,
        options: Options,
    ) -> Result<AsyncClerk, ClerkError> {
        let (clerk, event_loop) = AsyncClerk::without_thread(endpoints, options)?;
        clerk.worker.run_in_thread(event_loop)?;
        Ok(clerk)
    }

    /// Like `new`, but the caller runs the event loop, which saves each call two switches between
    /// threads. Guards are then renewed only while the caller's executor is not blocked.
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

    /// A clone that blocks.
    pub fn blocking(&self) -> Clerk {
        Clerk(self.clone())
    }

    /// A clone whose calls have another timeout.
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
        self.worker.order(|reply| Order::Call { request, resumed, timeout, reply })
    }

    pub(crate) async fn call<T: FromAnswer>(
        &self,
        request: TypedRequest<T>,
    ) -> Result<T, ClerkError> {
        self.start(request.into(), None, self.timeout).await?.decode()
    }

    pub(crate) fn sleep(&self, time: Duration) -> Pending<()> {
        self.worker.order(|reply| Order::Sleep(time, reply))
    }

    pub(crate) async fn attempt(&self, transaction: TxnBuilder) -> Result<Written, ClerkError> {
        self.call_write(|| transaction.build().into()).await
    }

    /// Keeps the write for `settle` if its outcome is unknown.
    async fn call_write<T: FromAnswer>(
        &self,
        request: impl Fn() -> TypedRequest<T>,
    ) -> Result<T, ClerkError> {
        self.call(request()).await.inspect_err(|error| {
            let mut unsettled = self.unsettled.lock();
            if let Some(token) = error.resume() {
                unsettled.push_front((*token, request().into()));
            }
            unsettled.truncate(UNSETTLED_MAX);
        })
    }

    async fn write(&self, op: Op<'_>) -> Result<Written, ClerkError> {
        effective(self.call_write(|| op.into()).await?)
    }
}

/// Defines each operation for both clients.
macro_rules! operations {
    (
        $(
            $(#[$doc:meta])* async fn $name:ident(
                &$this:ident $(, $argument:ident: $type:ty)*
            ) -> $output:ty $body:block
        )*
    ) => {
        impl AsyncClerk {
            $(
                $(#[$doc])* pub async fn $name(
                    &$this $(, $argument: $type)*
                ) -> Result<$output, ClerkError> $body
            )*
        }

        impl Clerk {
            $($(#[$doc])* pub fn $name(
                &self $(, $argument: $type)*
            ) -> Result<$output, ClerkError> {
                block_on(self.0.$name($($argument),*))
            })*
        }
    };
}
use operations;

operations! {
    /// Reads `key`, with the effects of all calls that finished before this one began.
    async fn get(&self, key: impl AsRef<[u8]>) -> Reading {
        self.call(requests::get(key)).await
    }

    /// Reads what any one node has applied under `key`, even without a leader. The result says how
    /// old it may be.
    async fn get_stale(&self, key: impl AsRef<[u8]>) -> StaleReading {
        self.call(requests::get_stale(key)).await
    }

    /// Reads up to 1,024 keys at one position. Returns those that exist, in the order of the
    /// request.
    async fn get_many(&self, keys: impl IntoIterator<Item = impl AsRef<[u8]>>) -> Listing {
        let found = self.call(requests::get_many(keys, false)).await?;
        Ok(Listing { items: found.records, position: found.position })
    }

    /// Sets the value of `key`.
    async fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Stored {
        self.write(Op::put(key.as_ref(), value.as_ref())).await.map(Stored::of)
    }

    /// Sets the value of `key`, which is deleted when the lease ends: a guard, a [`LeaseId`], or a
    /// `Duration` for a lease of its own. Fails with [`ClerkError::LeaseNotFound`] if it has ended.
    async fn put_leased(
        &self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>, lease: impl Into<NewLease>
    ) -> Stored {
        let op = Op::put_leased(key.as_ref(), value.as_ref(), lease.into());
        self.write(op).await.map(Stored::of)
    }

    /// Appends `value` to the value of `key`. A missing key counts as empty.
    ///
    /// # Errors
    /// [`ClerkError::Rejected`] if the value would become longer than 1.5 MiB.
    async fn append(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Stored {
        self.write(Op::append(key.as_ref(), value.as_ref())).await.map(Stored::of)
    }

    /// Sets the value of `key` if it is as expected, and fails with [`ClerkError::NotSwapped`]
    /// otherwise.
    async fn cas(
        &self, key: impl AsRef<[u8]>, expect: Condition<'_>, value: impl AsRef<[u8]>
    ) -> Stored {
        self.write(Op::cas(key.as_ref(), expect, value.as_ref())).await.map(Stored::of)
    }

    /// Adds `amount` to the number in decimal text under `key`. A missing key counts as 0. Fails
    /// with [`ClerkError::NotANumber`] or [`ClerkError::Overflow`] if there is no sum.
    async fn incr(&self, key: impl AsRef<[u8]>, amount: i64) -> Incremented {
        match self.write(Op::incr(key.as_ref(), amount)).await? {
            Written { outcome: WriteOutcome::Incremented { sum: value, version }, position } =>
                Ok(Incremented { value, version, position }),
            _ => Err(ClerkError::unknown_for_good()),
        }
    }

    /// Deletes `key`. Fails with [`ClerkError::KeyNotFound`] if it does not exist.
    async fn delete(&self, key: impl AsRef<[u8]>) -> Deleted {
        Ok(
            Deleted {
                count: 1, position: self.write(Op::delete(key.as_ref())).await?.position
            }
        )
    }

    /// Deletes all keys that begin with `prefix`, at one position. Their number may be 0.
    async fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Deleted {
        let op = OwnedOp::delete_prefix(prefix.as_ref());
        let written: Written = self.call_write(|| op.clone().into()).await?;
        let done = Transacted::try_from(written)?;
        Ok(Deleted { count: done.deleted.into(), position: done.position })
    }

    /// Grants a lease that the caller renews. It ends `ttl` after its last renewal, never earlier.
    /// [`lease`](Self::lease) renews it by itself.
    ///
    /// # Errors
    /// [`ClerkError::Rejected`] unless the TTL is between 100 ms and ten years. It counts in whole
    /// milliseconds.
    async fn grant_lease(&self, ttl: Duration) -> LeaseId {
        Ok(
            LeaseId::granted_at(
                self.write(Op::Lease(LeaseOp::Grant { ttl_ms: micros(ttl) / 1000 })).await?.position
            )
        )
    }

    /// Restarts the TTL of a lease. Fails with [`ClerkError::LeaseNotFound`] if it has ended.
    async fn keep_lease(&self, lease: LeaseId) -> () {
        self.write(Op::Lease(LeaseOp::Keep { lease })).await.map(drop)
    }

    /// Ends a lease, and deletes its keys. Fails with [`ClerkError::LeaseNotFound`] if it has
    /// ended.
    async fn revoke_lease(&self, lease: LeaseId) -> () {
        self.write(Op::Lease(LeaseOp::Revoke { lease })).await.map(drop)
    }

    /// The leases that this user may see, by id.
    async fn leases(&self) -> Vec<Listed<LeaseStatus>> {
        lists::leases(|request| self.call(request)).await
    }

    /// The holders and waiters of the locks with this prefix.
    async fn locks(&self, prefix: impl AsRef<[u8]>) -> Vec<Listed<LockClaim>> {
        lists::locks(prefix.as_ref(), |request| self.call(request)).await
    }

    /// Finishes a write or transaction of this clerk that failed with [`ClerkError::Unknown`]. It
    /// takes effect at most once, and fails if it has changed nothing. The last 512 such writes are
    /// kept; any other stays `Unknown`, without a token.
    async fn settle(&self, token: &ResumeToken) -> Settled {
        let kept = self.unsettled.lock().iter().find(|(kept, _)| kept == token).cloned();
        let (token, request) = kept.ok_or_else(ClerkError::unknown_for_good)?;
        let written = self.start(request, Some(token), self.timeout).await?.decode()?;
        self.unsettled.lock().retain(|(kept, _)| *kept != token);
        effective(written).map(Settled::of)
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn every_write_has_a_method() {
        for write in wire::Write::kinds() {
            let method = format!("async fn {}(", write.traits().name);
            assert!(include_str!("handle.rs").contains(&method), "`operations!` lacks `{method}`");
        }
    }
}
