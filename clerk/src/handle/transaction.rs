//! Transactions as a closure that reads and writes keys, and runs again if another client was
//! faster.

mod draft; // the reads and writes of one run

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use wire::{KeyRecord, NewLease, TxnBuilder, Written};

use self::draft::Draft;
pub(crate) use self::draft::{Versions, Writes};
use crate::error::ClerkError;
use crate::handle::blocking::block_on;
use crate::handle::guard::Fence;
use crate::handle::{AsyncClerk, Clerk};

/// The upper bound of the random pause after a transaction's first conflict. It doubles with each
/// further one.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause before a transaction is retried after a conflict.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The store that a transaction runs against: the cluster, a cache, or a write buffer.
pub(crate) trait Keys {
    /// Reads a key.
    fn read(&mut self, key: Vec<u8>) -> Result<Option<KeyRecord>, ClerkError>;

    /// Reads the versions of these keys at one log position, and leaves out keys that do not exist.
    fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<Versions, ClerkError>;

    /// Sends a transaction's checks and writes to the cluster.
    fn commit(&mut self, transaction: TxnBuilder) -> Result<Written, ClerkError>;
}

/// The handle through which the closure of a transaction reads and writes keys. Its writes are sent
/// together, after the closure has returned.
pub struct Transaction<'a> {
    keys: &'a mut dyn Keys,
    draft: Draft,
}

impl<'a> Transaction<'a> {
    /// Runs a transaction's closure once, without committing. Returns the closure's result and its
    /// writes. The writes are `None` if they depend on a lock or lease.
    pub(crate) fn run<T, E>(
        keys: &'a mut dyn Keys,
        run: &mut impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
    ) -> (Result<T, E>, Option<Writes>) {
        let mut transaction = Transaction { keys, draft: Draft::default() };
        (run(&mut transaction), transaction.draft.into_plain_writes())
    }

    /// Reads the value of a key, taking this transaction's own writes into account.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    pub fn get(&mut self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, ClerkError> {
        match self.draft.known(key.as_ref()) {
            Some(value) => Ok(value),
            None => Ok(self.draft.has_read(key.as_ref(), self.keys.read(key.as_ref().to_vec())?)),
        }
    }

    /// Sets the value of a key.
    pub fn put(&mut self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.draft.write(key.as_ref(), Some(value.as_ref()), None);
    }

    /// Sets the value of a key with a lease. If the lease no longer exists, the transaction fails
    /// with [`ClerkError::LeaseNotFound`].
    pub fn put_leased(
        &mut self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: impl Into<NewLease>,
    ) {
        self.draft.write(key.as_ref(), Some(value.as_ref()), Some(lease.into()));
    }

    /// Deletes a key, if it exists.
    pub fn delete(&mut self, key: impl AsRef<[u8]>) {
        self.draft.write(key.as_ref(), None, None);
    }

    /// Makes the commit depend on the guard still holding its lock. Otherwise the transaction fails
    /// with [`ClerkError::LockLost`].
    pub fn require(&mut self, guard: impl Into<Fence>) {
        self.draft.required.push(guard.into());
    }
}

/// The async version of [`Transaction`]. Writes made after the closure's future has completed have
/// no effect.
#[derive(Debug)]
pub struct AsyncTransaction {
    clerk: AsyncClerk,
    draft: Arc<Mutex<Draft>>,
}

impl AsyncTransaction {
    /// Reads the value of a key, taking this transaction's own writes into account.
    ///
    /// # Errors
    /// Only [the common errors](crate::Clerk#errors).
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Vec<u8>>, ClerkError> {
        if let Some(value) = self.draft.lock().known(key.as_ref()) {
            return Ok(value);
        }
        let value = self.clerk.get(key.as_ref()).await?.record;
        Ok(self.draft.lock().has_read(key.as_ref(), value))
    }

    /// Sets the value of a key when the transaction commits.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) {
        self.draft.lock().write(key.as_ref(), Some(value.as_ref()), None);
    }

    /// Sets the value of a key with a lease. See [`Transaction::put_leased`].
    pub fn put_leased(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        lease: impl Into<NewLease>,
    ) {
        self.draft.lock().write(key.as_ref(), Some(value.as_ref()), Some(lease.into()));
    }

    /// Deletes a key, if it exists, when the transaction commits.
    pub fn delete(&self, key: impl AsRef<[u8]>) {
        self.draft.lock().write(key.as_ref(), None, None);
    }

    /// Makes the commit depend on a lock. See [`Transaction::require`].
    pub fn require(&self, guard: impl Into<Fence>) {
        self.draft.lock().required.push(guard.into());
    }
}

impl AsyncClerk {
    /// Runs an optimistic transaction, whose closure has the form `|keys| async move { ... }`.
    ///
    /// # Errors
    /// As for [`Clerk::transaction`].
    pub async fn transaction<T, F: Future<Output = Result<T, ClerkError>>>(
        &self,
        run: impl FnMut(AsyncTransaction) -> F,
    ) -> Result<T, ClerkError> {
        self.try_transaction(run).await
    }

    /// Runs a transaction whose closure has its own error type.
    ///
    /// # Errors
    /// As for [`Clerk::transaction`], converted to `E`.
    pub async fn try_transaction<T, E: From<ClerkError>, F: Future<Output = Result<T, E>>>(
        &self,
        mut run: impl FnMut(AsyncTransaction) -> F,
    ) -> Result<T, E> {
        let mut retries = Retries::new(self.timeout.shortest());
        loop {
            let shared = Arc::<Mutex<Draft>>::default();
            let result =
                run(AsyncTransaction { clerk: self.clone(), draft: shared.clone() }).await?;
            let draft = std::mem::take(&mut *shared.lock());
            let is_done = match draft.verify(|keys| self.versions(keys)).await? {
                Some(is_unchanged) => is_unchanged,
                None => draft.is_committed(self.attempt(draft.checked()).await?)?,
            };
            if is_done {
                return Ok(result);
            }
            self.sleep(retries.pause()?).await?;
        }
    }

    async fn versions(&self, keys: Vec<Vec<u8>>) -> Result<Versions, ClerkError> {
        Ok(self
            .get_many(keys)
            .await?
            .items
            .into_iter()
            .map(|item| (item.key, item.version))
            .collect())
    }
}

impl Clerk {
    /// Runs the closure `run` as an optimistic transaction. Its writes take effect atomically if no
    /// key that it has read has changed meanwhile. Otherwise it runs again, with pauses, until the
    /// timeout of this clerk. So `run` must have no other side effects. If it fails, nothing is
    /// written.
    ///
    /// The reads of `run` are consistent only if the transaction succeeds: a run that is repeated
    /// may have seen one key before and another one after a change.
    ///
    /// After [`ClerkError::Unknown`] the writes may have happened: do not run the transaction
    /// again, but pass the token in the error to [`Clerk::settle`].
    ///
    /// ```no_run
    /// # fn main() -> Result<(), clerk::ClerkError> {
    /// # let clerk = clerk::Clerk::new(["127.0.0.1:7117"], clerk::Options::default())?;
    /// let amount = |value: Option<Vec<u8>>| {
    ///     value
    ///         .and_then(|text| String::from_utf8(text).ok()?.parse::<i64>().ok())
    ///         .unwrap_or(0)
    /// };
    /// let is_paid = clerk.transaction(|keys| {
    ///     let alice = amount(keys.get("alice")?);
    ///     let bob = amount(keys.get("bob")?);
    ///     if alice < 5 {
    ///         return Ok(false);
    ///     }
    ///     keys.put("alice", (alice - 5).to_string());
    ///     keys.put("bob", (bob + 5).to_string());
    ///     Ok(true)
    /// })?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`ClerkError::Conflict`] if other clients were faster in every attempt; the error of `run`;
    /// and [the common errors](crate::Clerk#errors).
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
        run_until_done(&mut self.clone(), self.0.timeout.shortest(), run)
    }
}

impl Keys for Clerk {
    fn read(&mut self, key: Vec<u8>) -> Result<Option<KeyRecord>, ClerkError> {
        Ok(self.get(key)?.record)
    }

    fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<Versions, ClerkError> {
        block_on(self.0.versions(keys))
    }

    fn commit(&mut self, transaction: TxnBuilder) -> Result<Written, ClerkError> {
        block_on(self.0.attempt(transaction))
    }
}

/// Runs the closure until it commits: the keys that it has read must be unchanged.
pub(crate) fn run_until_done<T, E: From<ClerkError>>(
    keys: &mut dyn Keys,
    timeout: Duration,
    mut run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
) -> Result<T, E> {
    let mut retries = Retries::new(timeout);
    loop {
        let mut transaction = Transaction { keys, draft: Draft::default() };
        let result = run(&mut transaction)?;
        let draft = transaction.draft;
        let is_done = match block_on(draft.verify(|read| std::future::ready(keys.versions(read))))?
        {
            Some(is_unchanged) => is_unchanged,
            None => draft.is_committed(keys.commit(draft.checked())?)?,
        };
        if is_done {
            return Ok(result);
        }
        std::thread::sleep(retries.pause()?);
    }
}

struct Retries {
    until: Option<Instant>,
    attempts: u32,
}

impl Retries {
    fn new(timeout: Duration) -> Retries {
        Retries { until: Instant::now().checked_add(timeout), attempts: 0 }
    }

    /// Returns the pause after a conflict, so that not all clients try again at once. Fails if the
    /// time is over.
    fn pause(&mut self) -> Result<Duration, ClerkError> {
        let random = fastrand::Rng::with_seed(getrandom::u64().unwrap_or_default()).f64();
        let pause = PAUSE_MAX.min(PAUSE_MIN * 2u32.saturating_pow(self.attempts)).mul_f64(random);
        self.attempts += 1;
        if self.until.is_some_and(|until| until <= Instant::now() + pause) {
            Err(ClerkError::Conflict { attempts: self.attempts })
        } else {
            Ok(pause)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A fake store in which every transaction conflicts.
    struct Contended;

    impl Keys for Contended {
        fn read(&mut self, _: Vec<u8>) -> Result<Option<KeyRecord>, ClerkError> {
            Ok(None)
        }

        fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<Versions, ClerkError> {
            Ok(keys.into_iter().zip(1..).collect())
        }

        fn commit(&mut self, _: TxnBuilder) -> Result<Written, ClerkError> {
            Ok(Written {
                outcome: wire::WriteOutcome::CheckFailed { check: 0, revision: raft::Index(1) },
                position: raft::Index(1),
            })
        }
    }

    #[test]
    fn a_transaction_that_always_conflicts_backs_off_and_times_out() {
        let result = run_until_done(&mut Contended, Duration::from_millis(50), |keys| {
            keys.get("k").map(|_| keys.delete("k"))
        });
        assert!(matches!(result, Err(ClerkError::Conflict { attempts: 1..30 })), "{result:?}");
    }
}
