//! The cache: it reads from memory, and passes all other requests to its thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};
use raft::Index;
use wire::{KeyRecord, LockOp, Op, Query, TxnBuilder, Write, Written, limits};

use super::content::Memory;
use super::thread::{BufferEvent, QueuedTask, Task, Thread, now_us};
use super::upkeep::Upkeep;
use crate::answer::Answer;
use crate::driver::Driver;
use crate::error::{ClerkError, local};
use crate::handle::Clerk;
use crate::handle::transaction::{Keys, Transaction, run_until_done};
use crate::request::{Range, Request};
use crate::results::{Listing, Reading};
use crate::transport::micros;

/// Settings of a cache.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct CacheOptions {
    /// The longest time that writers of the cached keys wait if this client cannot be reached. The
    /// default is 5 seconds.
    pub ttl: Duration,
    /// The memory limit for keys and values, in bytes. The least recently read keys are evicted
    /// first. The default is 64 MiB.
    pub bytes_max: usize,
}

impl CacheOptions {
    /// Sets how long writers wait at most for a cache that cannot be reached.
    #[must_use]
    pub fn with_ttl(self, ttl: Duration) -> Self {
        Self { ttl, ..self }
    }

    /// Sets the memory limit for keys and values, in bytes.
    #[must_use]
    pub fn with_bytes_max(self, bytes_max: usize) -> Self {
        Self { bytes_max, ..self }
    }
}

impl Default for CacheOptions {
    fn default() -> CacheOptions {
        CacheOptions { ttl: Duration::from_secs(5), bytes_max: 64 << 20 }
    }
}

/// A consistent cache of the keys with a prefix. A read sees every write, by any client, that
/// finished before the read began.
///
/// Clones share their memory, and the thread that keeps it up to date. Threads read at the same
/// time without waiting for each other.
#[derive(Clone, Debug)]
pub struct Cached {
    pub(super) memory: Arc<Memory>,
    prefix: Arc<[u8]>,
    thread: Arc<Handle>,
    timeout: Duration,
}

/// The handle of a cache's thread. Dropping it stops the thread within a second.
#[derive(Debug)]
struct Handle {
    requests: Option<Sender<QueuedTask>>,
    thread: Option<JoinHandle<()>>,
    /// An eventfd that wakes the thread when a request was queued.
    wake: Arc<EventFd>,
    misses: AtomicU64,
}

impl Clerk {
    /// Caches the keys with this prefix. The cache has its own connections, and a thread that uses
    /// them.
    ///
    /// ```no_run
    /// # let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
    /// let config = clerk.cached("config/", clerk::CacheOptions::default())?;
    /// println!("{:?}", config.get("config/port")?.record);
    /// # Ok::<(), clerk::ClerkError>(())
    /// ```
    ///
    /// # Errors
    /// [`ClerkError::Rejected`] if the prefix is longer than 256 bytes, or the TTL is not between
    /// 100 ms and 60 s. [`ClerkError::Local`] if a thread cannot be started.
    pub fn cached(
        &self,
        prefix: impl AsRef<[u8]>,
        options: CacheOptions,
    ) -> Result<Cached, ClerkError> {
        Cached::new(self.new_driver()?, prefix.as_ref().to_vec(), options, None)
    }
}

impl Cached {
    /// Creates a cache, and starts its thread. With `buffer`, the cache reserves its prefix
    /// exclusively, and asks through that channel for a flush before it releases the prefix.
    pub(super) fn new(
        mut clerk: Driver,
        prefix: Vec<u8>,
        options: CacheOptions,
        buffer: Option<Sender<BufferEvent>>,
    ) -> Result<Cached, ClerkError> {
        let wake = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC);
        let wake = Arc::new(wake.map_err(|error| local("making an eventfd")(error.into()))?);
        clerk.watch_descriptor(&*wake)?;
        let ttl_ms = micros(options.ttl) / 1000;
        let claim = Op::Lock(LockOp::Cache { prefix: &prefix, shared: true, ttl_ms });
        claim.validate().map_err(|reason| ClerkError::Rejected { reason })?;
        let upkeep =
            Upkeep::new(prefix.clone(), buffer.is_none(), micros(options.ttl), options.bytes_max);
        let memory = upkeep.memory.clone();
        let timeout = clerk.options.timeout.shortest();
        let (requests, received) = channel();
        let shared_prefix = prefix.as_slice().into();
        let thread = Thread {
            clerk,
            prefix,
            upkeep,
            in_flight: BTreeMap::new(),
            received,
            wake: wake.clone(),
            buffer,
            was_unwanted: false,
        };
        let spawned = std::thread::Builder::new().name("cache".into()).spawn(move || thread.run());
        let thread = Some(spawned.map_err(local("starting a thread"))?);
        Ok(Cached {
            memory,
            prefix: shared_prefix,
            thread: Arc::new(Handle {
                requests: Some(requests),
                thread,
                wake,
                misses: AtomicU64::new(0),
            }),
            timeout,
        })
    }

    /// Returns whether the key begins with the prefix that this cache covers.
    #[inline]
    pub(super) fn has(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
    }

    /// Reads a key, from memory if possible.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    #[inline]
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Reading, ClerkError> {
        self.memory.set_used();
        if self.has(key.as_ref())
            && let Some(reading) = self.memory.get(key.as_ref(), now_us)
        {
            return Ok(reading);
        }
        self.get_from_cluster(key.as_ref())
    }

    #[cold]
    fn get_from_cluster(&self, key: &[u8]) -> Result<Reading, ClerkError> {
        self.execute(Task::Plain(Request::Read(Query::get(key))))?.decode()
    }

    /// Reads a range of keys. They come from memory if the whole prefix was scanned before, and
    /// fits.
    ///
    /// # Errors
    /// [`ClerkError::ScanLost`] if the node drops the scan between two pages.
    pub fn scan(&self, range: Range) -> Result<Listing, ClerkError> {
        self.memory.set_used();
        let ends_within = wire::prefix_end(&self.prefix)
            .is_none_or(|end| range.to.as_ref().is_some_and(|to| *to <= end));
        if self.has(&range.from)
            && ends_within
            && range.limit.is_none()
            && !range.keys_only
            && let Some((position, items)) =
                self.memory.scan(&range.from, range.to.as_deref(), now_us)
        {
            return Ok(Listing { items, position });
        }
        self.execute(Task::Scan(range))?.decode()
    }

    /// Sets the value of a key. Returns the log position of the write.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Index, ClerkError> {
        self.write(key.as_ref(), Write::put(value.as_ref()))
    }

    /// Deletes a key, if it exists. Returns the log position of the write.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Index, ClerkError> {
        self.write(key.as_ref(), Write::Delete)
    }

    fn write(&self, key: &[u8], write: Write<'_>) -> Result<Index, ClerkError> {
        let mut transaction = TxnBuilder::default();
        transaction.write(key, write);
        let task = if transaction.encoded_len() > limits::TRANSACTION_LEN_MAX {
            Task::Plain(Op::Key { key, only_if: None, write }.into())
        } else {
            Task::Write(transaction, vec![key.to_vec()])
        };
        Ok(self.execute(task)?.decode::<Written>()?.position)
    }

    /// Runs an optimistic transaction whose reads come from memory if possible.
    ///
    /// # Errors
    /// As for [`Clerk::transaction`].
    pub fn transaction<T>(
        &self,
        run: impl FnMut(&mut Transaction<'_>) -> Result<T, ClerkError>,
    ) -> Result<T, ClerkError> {
        self.try_transaction(run)
    }

    /// Runs a transaction whose closure has its own error type.
    ///
    /// # Errors
    /// As for [`Clerk::transaction`], converted to `E`.
    pub fn try_transaction<T, E: From<ClerkError>>(
        &self,
        run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        run_until_done(&mut self.clone(), self.timeout, run)
    }

    /// Returns the number of reads, by this cache and its clones, that had to ask the cluster.
    /// Those from memory are not counted, because that would slow them down.
    pub fn misses(&self) -> u64 {
        self.thread.misses.load(Ordering::Relaxed)
    }

    /// Passes a request to the cache's background thread. Returns the channel for its answer, which
    /// stays empty if the thread has ended.
    pub(super) fn send(&self, task: Task) -> Receiver<Result<Answer, ClerkError>> {
        if matches!(&task, Task::Plain(request) if !request.is_write()) {
            self.thread.misses.fetch_add(1, Ordering::Relaxed);
        }
        let (answer, answered) = channel();
        let requests = self.thread.requests.as_ref().expect("they end with the last clone");
        let _ = requests.send(QueuedTask { task, answer });
        self.thread.wake();
        answered
    }

    pub(super) fn execute(&self, task: Task) -> Result<Answer, ClerkError> {
        self.send(task).recv().unwrap_or_else(|_| {
            Err(local("using a cache")(std::io::Error::other("its thread has ended")))
        })
    }
}

impl Keys for Cached {
    fn read(&mut self, key: Vec<u8>) -> Result<Option<KeyRecord>, ClerkError> {
        Ok(self.get(key)?.record)
    }

    fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, u64>, ClerkError> {
        if keys.iter().all(|key| self.has(key))
            && let Some(found) = self.memory.get_many(keys.iter().map(Vec::as_slice), now_us)
        {
            return Ok(keys
                .into_iter()
                .zip(found)
                .filter_map(|(key, reading)| Some((key, reading.record?.version)))
                .collect());
        }
        let found = self
            .execute(Task::Plain(Request::Read(Query::get_many(keys, false))))?
            .decode::<Listing>()?;
        Ok(found.items.into_iter().map(|item| (item.key, item.version)).collect())
    }

    fn commit(&mut self, transaction: TxnBuilder) -> Result<Written, ClerkError> {
        let keys = transaction.build().borrow().iter().flat_map(Op::keys).map(Vec::from).collect();
        self.execute(Task::Write(transaction, keys))?.decode()
    }
}

impl Handle {
    fn wake(&self) {
        let _ = self.wake.write(1); // it fails only if the thread has not read billions of these
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.requests = None;
        self.wake();
        // The thread releases the claim, so that other clients need not wait for its expiry.
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}
