//! Transactions as a closure that reads and writes keys, and runs again if another client was faster.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use wire::{Condition, KeyWrite, Op, OwnedTransaction, RejectedReason, Value, WriteOutcome};

use crate::answer::Answer;
use crate::ask::Ask;
use crate::clerk::Clerk;
use crate::error::ClerkError;

/// The pause after a conflict is random, up to this; after each further one up to twice as much.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause.
const PAUSE_MAX: Duration = Duration::from_millis(100);

/// The version and value of each key that was read; `None`: it did not exist.
type Read = BTreeMap<Vec<u8>, Option<(u64, Vec<u8>)>>;

/// The new value of each key; `None`: it is to be deleted.
pub(crate) type Writes = BTreeMap<Vec<u8>, Option<Vec<u8>>>;

/// Where a transaction reads and writes.
pub(crate) trait Keys {
    /// Reads a key.
    fn read(&mut self, key: Vec<u8>) -> Result<Option<Value>, ClerkError>;

    /// The versions of those of these keys that exist, at one position.
    fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, u64>, ClerkError>;

    /// Checks and writes. Returns whether all checks held.
    fn commit(&mut self, transaction: OwnedTransaction) -> Result<bool, ClerkError>;
}

/// The reads and writes of one run of the closure. Its writes are sent together, after it has returned.
pub struct Transaction<'a> {
    keys: &'a mut dyn Keys,
    read: Read,
    written: Writes,
}

impl<'a> Transaction<'a> {
    /// Runs the closure once. Returns its result and its writes.
    pub(crate) fn run<T, E>(keys: &'a mut dyn Keys, run: &mut impl FnMut(&mut Transaction<'_>) -> Result<T, E>) -> (Result<T, E>, Writes) {
        let mut transaction = Transaction { keys, read: BTreeMap::new(), written: BTreeMap::new() };
        (run(&mut transaction), transaction.written)
    }

    /// The value of a key, as this run has written it, or else as it is in the cluster.
    pub fn get(&mut self, key: impl Into<Vec<u8>>) -> Result<Option<Vec<u8>>, ClerkError> {
        let key = key.into();
        if let Some(value) = self.written.get(&key) {
            return Ok(value.clone());
        }
        if !self.read.contains_key(&key) {
            let value = self.keys.read(key.clone())?;
            self.read.insert(key.clone(), value.map(|value| (value.version, value.value)));
        }
        Ok(self.read[&key].as_ref().map(|(_, value)| value.clone()))
    }

    /// Sets the value of a key.
    pub fn put(&mut self, key: impl Into<Vec<u8>>, value: impl Into<Vec<u8>>) {
        self.written.insert(key.into(), Some(value.into()));
    }

    /// Deletes a key.
    pub fn delete(&mut self, key: impl Into<Vec<u8>>) {
        self.written.insert(key.into(), None);
    }
}

impl Clerk {
    /// Runs `run`, and then writes everything that it has written, all or nothing, if no key that it has read has changed meanwhile. Otherwise it runs
    /// again, with pauses, until the timeout of this clerk. So `run` must have no other side effects. If it fails, nothing is written.
    ///
    /// The reads of `run` are consistent only if the transaction succeeds: a run that is repeated may have seen one key before and another one after a
    /// change.
    ///
    /// After [`ClerkError::Unknown`] the writes may have happened: do not run the transaction again, but settle it with [`Clerk::resume`], the token in the
    /// error, and [`Clerk::unsettled`].
    ///
    /// ```no_run
    /// # fn main() -> Result<(), clerk::ClerkError> {
    /// # let mut clerk = clerk::Clerk::new(["127.0.0.1:7117"], clerk::Options::default())?;
    /// let amount = |value: Option<Vec<u8>>| value.and_then(|text| String::from_utf8(text).ok()?.parse::<i64>().ok()).unwrap_or(0);
    /// let is_paid = clerk.transaction(|keys| -> Result<bool, clerk::ClerkError> {
    ///     let (alice, bob) = (amount(keys.get("alice")?), amount(keys.get("bob")?));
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
    pub fn transaction<T, E: From<ClerkError>>(&mut self, run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>) -> Result<T, E> {
        let timeout = self.options.timeout;
        run_until_done(self, timeout, run)
    }

    /// The last transaction whose outcome is unknown, for [`Clerk::resume`].
    pub fn unsettled(&mut self) -> Option<Ask> {
        self.unsettled.take()
    }
}

impl Keys for Clerk {
    fn read(&mut self, key: Vec<u8>) -> Result<Option<Value>, ClerkError> {
        Ok(self.get(key)?.value)
    }

    fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, u64>, ClerkError> {
        let call = self.submit(Ask::GetMany { keys, stale: false }, self.options.timeout);
        let Answer::Page { page, .. } = self.wait(call)? else { unreachable!("the core answers what was asked") };
        Ok(page.items.into_iter().map(|item| (item.key, item.version)).collect())
    }

    fn commit(&mut self, transaction: OwnedTransaction) -> Result<bool, ClerkError> {
        let op = Op::Transaction(transaction.borrow());
        match self.write(op) {
            Ok(written) => Ok(written.outcome == WriteOutcome::Committed),
            Err(error) => {
                self.unsettled = error.resume().is_some().then(|| op.into());
                Err(error)
            }
        }
    }
}

/// Runs the closure until it commits: the keys that it has read must be unchanged.
pub(crate) fn run_until_done<T, E: From<ClerkError>>(
    keys: &mut dyn Keys,
    timeout: Duration,
    mut run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>,
) -> Result<T, E> {
    let until = Instant::now().checked_add(timeout);
    let (mut attempts, mut pause_max) = (0, PAUSE_MIN);
    let mut random = fastrand::Rng::with_seed(getrandom::u64().unwrap_or_default());
    loop {
        let mut transaction = Transaction { keys, read: BTreeMap::new(), written: BTreeMap::new() };
        let result = run(&mut transaction)?;
        attempts += 1;
        let Transaction { read, written, .. } = transaction;
        let is_done = if written.is_empty() { is_unchanged(keys, &read)? } else { keys.commit(checked(&read, &written))? };
        if is_done {
            return Ok(result);
        }
        let pause = pause_max.mul_f64(random.f64());
        if until.is_some_and(|until| until <= Instant::now() + pause) {
            return Err(ClerkError::Conflict { attempts }.into());
        }
        std::thread::sleep(pause); // so that not all clients try again at once
        pause_max = PAUSE_MAX.min(2 * pause_max);
    }
}

/// Whether the keys that were read are all unchanged at one position. A single read is always consistent.
fn is_unchanged(keys: &mut dyn Keys, read: &Read) -> Result<bool, ClerkError> {
    if read.len() <= 1 {
        return Ok(true);
    }
    let versions = match keys.versions(read.keys().cloned().collect()) {
        // The values do not fit into one reply. Checks need none of them, but an entry in the log.
        Err(ClerkError::Rejected { reason: RejectedReason::TooLarge }) => return keys.commit(checked(read, &Writes::new())),
        versions => versions?,
    };
    Ok(read.iter().all(|(key, value)| versions.get(key).copied() == value.as_ref().map(|(version, _)| *version)))
}

/// A transaction that checks that the keys read are unchanged, and makes the writes.
fn checked(read: &Read, written: &Writes) -> OwnedTransaction {
    let mut transaction = OwnedTransaction::default();
    for (key, read) in read {
        transaction.check(key, read.as_ref().map_or(Condition::Absent, |(version, _)| Condition::Version(*version)));
    }
    for (key, value) in written {
        transaction.write(value.as_ref().map_or(KeyWrite::Delete { key }, |value| KeyWrite::Put { key, value }));
    }
    transaction
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Another client is always faster.
    struct Contended;

    impl Keys for Contended {
        fn read(&mut self, _: Vec<u8>) -> Result<Option<Value>, ClerkError> {
            Ok(None)
        }

        fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, u64>, ClerkError> {
            Ok(keys.into_iter().zip(1..).collect())
        }

        fn commit(&mut self, _: OwnedTransaction) -> Result<bool, ClerkError> {
            Ok(false)
        }
    }

    #[test]
    fn a_transaction_that_always_conflicts_pauses_and_ends_with_its_timeout() {
        let result = run_until_done(&mut Contended, Duration::from_millis(50), |keys| keys.get("k").map(|_| keys.delete("k")));
        assert!(matches!(result, Err(ClerkError::Conflict { attempts: 1..30 })), "{result:?}");
    }
}
