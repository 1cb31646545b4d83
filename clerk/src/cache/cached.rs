//! The cache with its thread, which makes all calls.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::thread::JoinHandle;
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};
use raft::Index;
use wire::{Condition, Item, KeyWrite, OwnedTransaction, Value, WriteOutcome, limits};

use super::content::Memory;
use super::upkeep::{Job, Upkeep};
use crate::answer::{Answer, Page};
use crate::ask::Ask;
use crate::clerk::{Clerk, Reading, local};
use crate::core::CallNumber;
use crate::error::ClerkError;
use crate::lock::since_boot;
use crate::range::Range;
use crate::transaction::{Keys, Transaction, run_until_done};
use crate::transport::micros;

/// The longest interval between two checks of the clock: a timeout does not advance while the machine is suspended.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

/// Settings of a cache.
#[derive(Clone, Copy, Debug)]
pub struct CacheOptions {
    /// If this client cannot be reached, writers of its keys wait for at most this long.
    pub ttl: Duration,
    /// Memory for keys and values, in bytes. The least recently read keys are evicted first.
    pub bytes_max: usize,
}

impl Default for CacheOptions {
    fn default() -> CacheOptions {
        CacheOptions { ttl: Duration::from_secs(5), bytes_max: 64 << 20 }
    }
}

/// All keys in a range, at one position.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Listing {
    /// In byte order.
    pub items: Vec<Item>,
    /// The log index at which they were read.
    pub position: Index,
}

/// Keys with a prefix, read from memory when possible. A read sees every write, by any client, that finished before the read began.
///
/// Clones share their memory, and the thread that keeps it up to date. Threads read at the same time without waiting for each other.
#[derive(Clone, Debug)]
pub struct Cached {
    pub(super) memory: Arc<Memory>,
    prefix: Arc<[u8]>,
    thread: Arc<Handle>,
    timeout: Duration,
}

/// Events for the thread that writes the buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BufferEvent {
    /// There is something in the buffer.
    Written,
    /// Others want to write the keys.
    Unwanted,
    /// The buffer was dropped.
    Closed,
}

/// The thread ends when this is dropped, after a second at the latest.
#[derive(Debug)]
struct Handle {
    requests: Option<Sender<Request>>,
    thread: Option<JoinHandle<()>>,
    /// Wakes it.
    wake: Arc<EventFd>,
    misses: AtomicU64,
}

#[derive(Debug)]
struct Request {
    call: Call,
    answer: Answered,
}

#[derive(Clone, Debug)]
pub(super) enum Call {
    /// A read, or a write that does not fit into a transaction.
    Plain(Ask),
    /// A transaction that needs no check of the claim to be right, with the keys that it writes.
    Write(OwnedTransaction, Vec<Vec<u8>>),
    /// Keys to write if this claim still holds; otherwise nothing happens.
    WriteUnder(Index, OwnedTransaction, Vec<Vec<u8>>),
    /// Ends the claim if it is unwanted.
    Leave,
}

impl Clerk {
    /// Caches the keys with this prefix. The cache has its own connections, and a thread that uses them.
    pub fn cached(&self, prefix: impl Into<Vec<u8>>, options: CacheOptions) -> Result<Cached, ClerkError> {
        Cached::new(Clerk::new(self.endpoints.iter().cloned(), self.options.clone())?, prefix.into(), options, None)
    }
}

impl Cached {
    /// `buffer`: the thread that writes under the claim before it ends. With it, the claim is exclusive.
    pub(super) fn new(
        mut clerk: Clerk,
        prefix: Vec<u8>,
        options: CacheOptions,
        buffer: Option<Sender<BufferEvent>>,
    ) -> Result<Cached, ClerkError> {
        let wake = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC);
        let wake = Arc::new(wake.map_err(|error| local("making an eventfd")(error.into()))?);
        clerk.watch_descriptor(&*wake)?;
        let ttl_ms = micros(options.ttl) / 1000;
        let claim = Ask::ClaimCache { prefix: prefix.clone(), shared: true, ttl_ms };
        claim.check().map_err(|reason| ClerkError::Rejected { reason })?;
        let upkeep = Upkeep::new(prefix.clone(), buffer.is_none(), micros(options.ttl), options.bytes_max);
        let (memory, timeout) = (upkeep.memory.clone(), clerk.options.timeout);
        let (requests, received) = channel();
        let shared_prefix = prefix.as_slice().into();
        let thread = Thread { clerk, prefix, upkeep, calls: BTreeMap::new(), received, wake: wake.clone(), buffer, was_unwanted: false };
        let spawned = std::thread::Builder::new().name("cache".into()).spawn(move || thread.run());
        let thread = Some(spawned.map_err(local("starting a thread"))?);
        Ok(Cached {
            memory,
            prefix: shared_prefix,
            thread: Arc::new(Handle { requests: Some(requests), thread, wake, misses: AtomicU64::new(0) }),
            timeout,
        })
    }

    /// Whether the key has the prefix.
    pub(super) fn has(&self, key: &[u8]) -> bool {
        key.starts_with(&self.prefix)
    }

    /// Reads a key.
    pub fn get(&self, key: impl AsRef<[u8]>) -> Result<Reading, ClerkError> {
        self.memory.set_used();
        if self.has(key.as_ref())
            && let Some(reading) = self.memory.get(key.as_ref(), now_us)
        {
            return Ok(reading);
        }
        match self.call(Call::Plain(Ask::Get { key: key.as_ref().to_vec() }))? {
            Answer::Value { value, position } => Ok(Reading { value, position }),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Reads a range of keys. From memory, if all keys with the prefix were read before, and fit.
    pub fn scan(&self, range: Range) -> Result<Listing, ClerkError> {
        self.memory.set_used();
        let ends_within = wire::prefix_end(&self.prefix).is_none_or(|end| range.to.as_ref().is_some_and(|to| *to <= end));
        if self.has(&range.from)
            && ends_within
            && range.limit.is_none()
            && !range.keys_only
            && let Some((position, items)) = self.memory.scan(&range.from, range.to.as_deref(), now_us)
        {
            return Ok(Listing { items, position });
        }
        match self.call(Call::Plain(Ask::Scan(range)))? {
            Answer::Page(Page { items, position, .. }) => Ok(Listing { items, position }),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Sets the value of a key. Returns the position of the write.
    pub fn put(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<Index, ClerkError> {
        self.write(KeyWrite::Put { key: key.as_ref(), value: value.as_ref() })
    }

    /// Deletes a key. Returns the position of the write.
    pub fn delete(&self, key: impl AsRef<[u8]>) -> Result<Index, ClerkError> {
        self.write(KeyWrite::Delete { key: key.as_ref() })
    }

    fn write(&self, write: KeyWrite<'_>) -> Result<Index, ClerkError> {
        let mut transaction = OwnedTransaction::default();
        transaction.write(write);
        let call = match write {
            KeyWrite::Put { key, value } if transaction.borrow().encoded_len() > limits::TRANSACTION_LEN_MAX => {
                Call::Plain(Ask::Put { key: key.to_vec(), value: value.to_vec() })
            }
            write => Call::Write(transaction, vec![write.key().to_vec()]),
        };
        match self.call(call)? {
            Answer::Written(written) => Ok(written.position),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    /// Like [`Clerk::transaction`], with reads from memory.
    pub fn transaction<T, E: From<ClerkError>>(&self, run: impl FnMut(&mut Transaction<'_>) -> Result<T, E>) -> Result<T, E> {
        run_until_done(&mut self.clone(), self.timeout, run)
    }

    /// The number of reads, by this cache and its clones, that had to ask the cluster. Those from memory are not counted, because that would slow them down.
    pub fn misses(&self) -> u64 {
        self.thread.misses.load(Ordering::Relaxed)
    }

    /// Passes a call to the thread. Returns the channel for its answer, which stays empty if the thread has ended.
    pub(super) fn send(&self, call: Call) -> Receiver<Result<Answer, ClerkError>> {
        if matches!(&call, Call::Plain(ask) if !ask.is_write()) {
            self.thread.misses.fetch_add(1, Ordering::Relaxed);
        }
        let (answer, answered) = channel();
        let requests = self.thread.requests.as_ref().expect("they end with the last clone");
        let _ = requests.send(Request { call, answer });
        self.thread.wake();
        answered
    }

    pub(super) fn call(&self, call: Call) -> Result<Answer, ClerkError> {
        self.send(call).recv().unwrap_or_else(|_| Err(local("using a cache")(std::io::Error::other("its thread has ended"))))
    }
}

impl Keys for Cached {
    fn read(&mut self, key: Vec<u8>) -> Result<Option<Value>, ClerkError> {
        Ok(self.get(key)?.value)
    }

    fn versions(&mut self, keys: Vec<Vec<u8>>) -> Result<BTreeMap<Vec<u8>, u64>, ClerkError> {
        if keys.iter().all(|key| self.has(key))
            && let Some(found) = self.memory.get_many(keys.iter().map(Vec::as_slice), now_us)
        {
            return Ok(keys.into_iter().zip(found).filter_map(|(key, reading)| Some((key, reading.value?.version))).collect());
        }
        match self.call(Call::Plain(Ask::GetMany { keys, stale: false }))? {
            Answer::Page(page) => Ok(page.items.into_iter().map(|item| (item.key, item.version)).collect()),
            _ => unreachable!("the core answers what was asked"),
        }
    }

    fn commit(&mut self, transaction: OwnedTransaction) -> Result<bool, ClerkError> {
        let keys = transaction.borrow().writes().map(|write| write.key().to_vec()).collect();
        match self.call(Call::Write(transaction, keys))? {
            Answer::Written(written) => Ok(written.outcome == WriteOutcome::Committed),
            _ => unreachable!("the core answers what was asked"),
        }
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
        self.thread.take().map(JoinHandle::join);
    }
}

pub(super) fn now_us() -> u64 {
    micros(since_boot())
}

/// Makes all calls of a cache.
struct Thread {
    clerk: Clerk,
    prefix: Vec<u8>,
    upkeep: Upkeep,
    calls: BTreeMap<CallNumber, PendingCall>,
    received: Receiver<Request>,
    wake: Arc<EventFd>,
    /// Is notified when the claim becomes unwanted.
    buffer: Option<Sender<BufferEvent>>,
    was_unwanted: bool,
}

/// The channel for the result of a call.
type Answered = Sender<Result<Answer, ClerkError>>;

enum PendingCall {
    Job(Job),
    Plain(Ask, Answered),
    /// A scan of this range, with the pages so far.
    Scan(Range, Vec<Item>, Answered),
    Write(OwnWrite, Answered),
}

/// A write that checks this client's own claim.
struct OwnWrite {
    token: Index,
    keys: Vec<Vec<u8>>,
    /// Which check is that of the claim.
    own_check: usize,
    /// Without that check, to be tried again if the claim has ended.
    again: Option<OwnedTransaction>,
}

impl Thread {
    fn run(mut self) {
        // Set when the cache is dropped: the deadline for ending the claim.
        let mut until = None;
        loop {
            let _ = self.wake.read(); // only resets the event
            loop {
                match self.received.try_recv() {
                    Ok(request) => self.begin(request),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => {
                        until = until.or(Some(since_boot() + LOOK_AGAIN));
                        self.upkeep.end();
                        break;
                    }
                }
            }
            while let Some((job, ask, timeout_us)) = self.upkeep.next(now_us()) {
                let call = self.clerk.submit(ask, Duration::from_micros(timeout_us));
                self.calls.insert(call, PendingCall::Job(job));
            }
            if until.is_some_and(|until| self.calls.is_empty() && self.upkeep.has_ended() || until <= since_boot()) {
                return;
            }
            let is_unwanted = self.upkeep.is_unwanted();
            if is_unwanted && !self.was_unwanted {
                // Without its thread, the claim ends by itself.
                self.buffer.iter().for_each(|buffer| buffer.send(BufferEvent::Unwanted).unwrap_or_default());
            }
            self.was_unwanted = is_unwanted;
            let due = self.upkeep.due_us().map(|due_us| Duration::from_micros(due_us.saturating_sub(now_us())));
            let Ok(finished) = self.clerk.turn(due.unwrap_or(LOOK_AGAIN).min(LOOK_AGAIN)) else { return }; // waiting callers see that the thread has ended
            for (call, outcome) in finished {
                if let Some(pending) = self.calls.remove(&call) {
                    self.finished(pending, outcome);
                }
            }
        }
    }

    fn submit(&mut self, ask: Ask, pending: PendingCall) {
        let timeout = self.clerk.options.timeout;
        let call = self.clerk.submit(ask, timeout);
        self.calls.insert(call, pending);
    }

    fn begin(&mut self, Request { call, answer }: Request) {
        match call {
            Call::Plain(Ask::Scan(range)) => self.submit(Ask::Scan(range.clone()), PendingCall::Scan(range, Vec::new(), answer)),
            Call::Plain(ask) => self.submit(ask.clone(), PendingCall::Plain(ask, answer)),
            Call::Write(transaction, keys) => {
                // Without room for the check, the cluster ends the claim first.
                let token = if has_room(&transaction, &self.prefix) { self.upkeep.writes(&keys) } else { None };
                let Some(token) = token else {
                    let ask = Ask::Transaction(transaction);
                    return self.submit(ask.clone(), PendingCall::Plain(ask, answer));
                };
                let (mut checked, own_check) = (transaction.clone(), transaction.borrow().checks().len());
                checked.check(&self.prefix, Condition::Locked(token));
                let write = OwnWrite { token, keys, own_check, again: Some(transaction) };
                self.submit(Ask::Transaction(checked), PendingCall::Write(write, answer));
            }
            Call::WriteUnder(token, ..) if self.upkeep.token() != Some(token) => {
                drop(answer.send(Err(ClerkError::BufferLost { unknown: false })))
            }
            Call::WriteUnder(token, mut transaction, keys) => {
                self.upkeep.writes(&keys);
                let own_check = transaction.borrow().checks().len();
                transaction.check(&self.prefix, Condition::Locked(token));
                self.submit(Ask::Transaction(transaction), PendingCall::Write(OwnWrite { token, keys, own_check, again: None }, answer));
            }
            Call::Leave => self.upkeep.leave(now_us()),
        }
    }

    fn finished(&mut self, pending: PendingCall, outcome: Result<Answer, ClerkError>) {
        // A caller that does not wait any more needs no answer.
        match (pending, outcome) {
            (PendingCall::Job(job), outcome) => self.upkeep.finished(now_us(), job, &outcome),
            (PendingCall::Scan(range, mut items, answer), Ok(Answer::Page(page))) => {
                items.extend(page.items);
                if let Some(cursor) = page.next {
                    return self.submit(Ask::ScanNext { cursor }, PendingCall::Scan(range, items, answer));
                }
                if range == Range::prefix(&self.prefix[..]) {
                    self.upkeep.has_read_all(page.position, items.clone());
                }
                drop(answer.send(Ok(Answer::Page(Page { items, ..page }))));
            }
            (PendingCall::Plain(Ask::Get { key }, answer), Ok(Answer::Value { value, position })) => {
                self.upkeep.has_read(position, key, value.clone());
                drop(answer.send(Ok(Answer::Value { value, position })));
            }
            (PendingCall::Plain(_, answer) | PendingCall::Scan(_, _, answer), outcome) => drop(answer.send(outcome)),
            (PendingCall::Write(OwnWrite { token, keys, own_check, again }, answer), outcome) => {
                let written = match &outcome {
                    Ok(Answer::Written(written)) => match written.outcome {
                        WriteOutcome::Committed => Ok(Some(written.position)),
                        WriteOutcome::CheckFailed(check) if usize::from(check) == own_check => {
                            self.upkeep.has_written(token, &keys, Err(())); // the claim has ended
                            return match again {
                                Some(transaction) => self.begin(Request { call: Call::Write(transaction, keys), answer }),
                                None => drop(answer.send(outcome)),
                            };
                        }
                        _ => Ok(None),
                    },
                    Err(ClerkError::Unknown { .. }) => Err(()),
                    _ => Ok(None),
                };
                self.upkeep.has_written(token, &keys, written);
                drop(answer.send(outcome));
            }
        }
    }
}

/// Whether the transaction has room for a check of the claim of this prefix.
fn has_room(transaction: &OwnedTransaction, prefix: &[u8]) -> bool {
    let transaction = transaction.borrow();
    transaction.checks().len() < limits::KEYS_MAX && transaction.encoded_len() + prefix.len() + 16 <= limits::TRANSACTION_LEN_MAX
}
