//! Transactions that run in this process's memory and are written together later.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::{FairMutex, FairMutexGuard};
use raft::Index;
use wire::{KeyRecord, Reply, TxnBuilder, Write, WriteOutcome, Written, limits};

use super::cached::{CacheOptions, Cached};
use super::thread::{BufferEvent, ITEM_OVERHEAD, Task, now_us};
use crate::answer::Answer;
use crate::error::{ClerkError, local};
use crate::handle::Clerk;
use crate::handle::transaction::{Keys, Transaction, Writes};
use crate::results::Reading;

/// The longest time that a write stays in the buffer.
const FLUSH_AFTER: Duration = Duration::from_millis(50);
/// The bytes that a flush sets aside in its transaction for checking that the buffer's prefix is
/// still reserved for this client, not counting the key of that check.
const CHECK_LEN: usize = 64;

/// A write buffer for a prefix that this client has claimed exclusively. Transactions run in
/// memory, thousands of them between two writes to the cluster.
///
/// Their results are *buffered*: they are durable only after [`flush`](Buffered::flush). The buffer
/// is also written automatically, all or nothing, within 50 ms and when another client wants to
/// write these keys. If this process dies or cannot reach the cluster, the buffered writes are
/// lost; no other client has seen them. Other clients only see states between two transactions.
///
/// After [`ClerkError::BufferLost`] every further call fails with that error: create a new
/// `Buffered`.
#[derive(Debug)]
pub struct Buffered {
    cached: Cached,
    /// The writes that are not flushed yet. The mutex is fair, so that a busy writer cannot starve
    /// the thread that flushes. A transaction that panics has changed nothing in it.
    buffer: Arc<FairMutex<Buffer>>,
    events: Sender<BufferEvent>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Clone, Copy, Debug)]
struct Lost {
    unknown: bool,
}

/// Writes that the cluster does not have yet.
#[derive(Debug, Default)]
struct Buffer {
    /// The fencing token of the claim (this client's reservation of the prefix) under which the
    /// buffered writes were made.
    token: Index,
    written: Writes,
    /// The number of running transactions that bypass the buffer. Transactions in memory would not
    /// see their writes.
    direct_count: u32,
    /// The failure of the last flush, after which the buffer can no longer be used.
    lost: Option<Lost>,
}

impl Clerk {
    /// Reserves the keys with this prefix for this client, and returns a write buffer whose
    /// transactions run in memory. It has its own connections, and two threads.
    ///
    /// ```no_run
    /// # let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
    /// let scores = clerk.buffered("scores/", clerk::CacheOptions::default())?;
    /// scores.transaction(|keys| {
    ///     keys.put("scores/ada", "7");
    ///     Ok(())
    /// })?;
    /// scores.flush()?;
    /// # Ok::<(), clerk::ClerkError>(())
    /// ```
    ///
    /// # Errors
    /// As for [`Clerk::cached`].
    pub fn buffered(
        &self,
        prefix: impl AsRef<[u8]>,
        options: CacheOptions,
    ) -> Result<Buffered, ClerkError> {
        let (events, received) = channel();
        let clerk = self.new_driver()?;
        let cached = Cached::new(clerk, prefix.as_ref().to_vec(), options, Some(events.clone()))?;
        let mut buffered =
            Buffered { cached: cached.clone(), buffer: Arc::default(), events, thread: None };
        let buffer = buffered.buffer.clone();
        let spawned = std::thread::Builder::new()
            .name("buffer".into())
            .spawn(move || write_in_time(&cached, &buffer, &received));
        buffered.thread = Some(spawned.map_err(local("starting a thread"))?);
        Ok(buffered)
    }
}

impl Buffered {
    /// Runs a transaction in memory, and keeps its writes in the buffer. One transaction runs at a
    /// time. If it uses other keys, or if other clients are writing these, it is written to the
    /// cluster at once, like [`Clerk::transaction`], and may run more than once.
    ///
    /// # Errors
    /// [`ClerkError::BufferLost`] if earlier buffered transactions are lost. This one then has no
    /// effect. Otherwise as for [`Clerk::transaction`].
    pub fn transaction<T>(
        &self,
        run: impl FnMut(&mut Transaction<'_>) -> Result<T, ClerkError>,
    ) -> Result<T, ClerkError> {
        self.try_transaction(run)
    }

    /// Runs a buffered transaction whose closure has its own error type.
    ///
    /// # Errors
    /// As for [`transaction`](Self::transaction), converted to `E`.
    pub fn try_transaction<T, E: From<ClerkError>>(
        &self,
        mut run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> Result<T, E> {
        let mut buffer = self.lock()?;
        if let Some(token) = self.cached.memory.token(now_us)
            && buffer.direct_count == 0
            && (buffer.written.is_empty() || buffer.token == token)
        {
            let mut keys =
                InMemory { cached: &self.cached, written: &buffer.written, needs_cluster: false };
            let (result, written) = Transaction::run(&mut keys, &mut run);
            keys.needs_cluster |= written.is_none(); // only the cluster can check a lock or lease
            let written = written.unwrap_or_default();
            let is_here = !keys.needs_cluster
                && written.keys().all(|key| self.cached.has(key))
                && self.cached.memory.token(now_us) == Some(token);
            let is_small =
                len(&written) <= limits::TRANSACTION_LEN_MAX && written.len() < limits::KEYS_MAX;
            if is_here && is_small {
                let result = result?;
                if !has_capacity(&buffer.written, &written) {
                    buffer.write(&self.cached)?;
                }
                let was_empty = buffer.written.is_empty();
                buffer.token = token;
                buffer.written.extend(written);
                if was_empty && !buffer.written.is_empty() {
                    // without its thread, the next call writes
                    let _ = self.events.send(BufferEvent::Written);
                }
                return Ok(result);
            }
        }
        buffer.write(&self.cached)?;
        buffer.direct_count += 1;
        drop(buffer);
        let _direct = Direct(&self.buffer);
        self.cached.try_transaction(run)
    }

    /// Reads the committed value of a key, after flushing the buffer if that holds a write of the
    /// key.
    ///
    /// # Errors
    /// [`ClerkError::BufferLost`] if this or an earlier flush has failed.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Reading, ClerkError> {
        let mut buffer = self.lock()?;
        if buffer.written.contains_key(key.as_ref()) {
            buffer.write(&self.cached)?;
        }
        drop(buffer);
        self.cached.get(key)
    }

    /// Writes the buffer. After that, all earlier transactions are committed.
    ///
    /// # Errors
    /// [`ClerkError::BufferLost`], which says whether they may still have been committed.
    pub fn flush(&self) -> Result<(), ClerkError> {
        self.lock()?.write(&self.cached)
    }

    /// Locks the buffer. Fails once buffered writes were lost.
    fn lock(&self) -> Result<FairMutexGuard<'_, Buffer>, ClerkError> {
        let buffer = self.buffer.lock();
        buffer.lost.map_or(Ok(buffer), |Lost { unknown }| Err(ClerkError::BufferLost { unknown }))
    }
}

impl Drop for Buffered {
    fn drop(&mut self) {
        let _ = self.events.send(BufferEvent::Closed);
        // The thread flushes the rest of the buffer.
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// A guard that counts a transaction as bypassing the buffer until it is dropped.
struct Direct<'a>(&'a FairMutex<Buffer>);

impl Drop for Direct<'_> {
    fn drop(&mut self) {
        self.0.lock().direct_count -= 1;
    }
}

impl Buffer {
    /// Flushes the buffer in one transaction, which checks that the prefix is still reserved for
    /// this client.
    fn write(&mut self, cached: &Cached) -> Result<(), ClerkError> {
        let written = std::mem::take(&mut self.written);
        if written.is_empty() {
            return Ok(());
        }
        let mut transaction = TxnBuilder::default();
        for (key, value) in &written {
            transaction.write(key, value.as_deref().map_or(Write::Delete, Write::put));
        }
        let unknown = match cached.execute(Task::WriteUnder(
            self.token,
            transaction,
            written.into_keys().collect(),
        )) {
            Ok(Answer { reply: Reply::Written(written), .. })
                if matches!(written.outcome, WriteOutcome::Decided { .. }) =>
            {
                return Ok(());
            }
            Err(ClerkError::Unknown { .. } | ClerkError::Local { .. }) => true,
            _ => false,
        };
        self.lost = Some(Lost { unknown });
        Err(ClerkError::BufferLost { unknown })
    }
}

/// Runs the thread that flushes the buffer after `FLUSH_AFTER`, when other clients want to write
/// the keys, and when the buffer is dropped.
fn write_in_time(cached: &Cached, buffer: &FairMutex<Buffer>, events: &Receiver<BufferEvent>) {
    let mut last = None;
    while last != Some(BufferEvent::Closed) {
        last = match last {
            Some(BufferEvent::Written) => {
                events.recv_timeout(FLUSH_AFTER).map(Some).unwrap_or_else(|end| {
                    (end == RecvTimeoutError::Disconnected).then_some(BufferEvent::Closed)
                })
            }
            _ => events.recv().map_or(Some(BufferEvent::Closed), Some),
        };
        if last == Some(BufferEvent::Written) {
            continue;
        }
        let mut buffer = buffer.lock();
        let _ = buffer.write(cached); // the next call returns the error
        if last == Some(BufferEvent::Unwanted) {
            // Keep the buffer locked, so that no transaction begins under the old claim.
            let _ = cached.send(Task::Leave).recv();
        }
    }
}

/// The store of a buffered transaction, which reads from the buffer, then the cache, then the
/// cluster. No other client can write these keys meanwhile.
struct InMemory<'a> {
    cached: &'a Cached,
    written: &'a Writes,
    /// Whether the transaction has read a key that may change although the prefix is reserved for
    /// this client: a key outside the prefix, or one with a lease.
    needs_cluster: bool,
}

impl Keys for InMemory<'_> {
    fn read(&mut self, key: Vec<u8>) -> Result<Option<KeyRecord>, ClerkError> {
        self.needs_cluster |= !self.cached.has(&key);
        match self.written.get(&key) {
            Some(value) => Ok(value.clone().map(|value| {
                let mut record = KeyRecord::default();
                record.key = key;
                record.value = value;
                record
            })),
            None => {
                let value = self.cached.get(key)?.record;
                // A lease may expire at any moment.
                self.needs_cluster |= value.as_ref().is_some_and(|value| value.lease.is_some());
                Ok(value)
            }
        }
    }

    fn versions(&mut self, _: Vec<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, u64>, ClerkError> {
        unreachable!("under a claim nothing is checked again")
    }

    fn commit(&mut self, _: TxnBuilder) -> Result<Written, ClerkError> {
        unreachable!("the buffer is written as a whole")
    }
}

/// Returns whether the buffer and the new writes fit into one transaction that also checks this
/// client's reservation of the prefix.
fn has_capacity(buffer: &Writes, written: &Writes) -> bool {
    buffer.len() + written.len() < limits::KEYS_MAX
        && len(buffer) + len(written) <= limits::TRANSACTION_LEN_MAX
}

/// Returns an upper bound of the size in bytes of a transaction that makes these writes and checks
/// this client's reservation of the prefix.
fn len(written: &Writes) -> usize {
    let write = |(key, value): (&Vec<u8>, &Option<Vec<u8>>)| {
        key.len() + value.as_ref().map_or(0, Vec::len) + ITEM_OVERHEAD
    };
    CHECK_LEN + limits::KEY_LEN_MAX + written.iter().map(write).sum::<usize>()
}
