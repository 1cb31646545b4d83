//! The event loop behind a clerk and its clones. It makes their requests, and renews their locks
//! and leases. It usually has a thread, because a guard must be renewed while its owner computes.

mod lanes; // spreads requests over connections

use std::collections::{BTreeMap, BTreeSet};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};
use std::pin::Pin;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::task::{Context, Poll};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use futures_channel::oneshot::{Receiver, Sender, channel};
use nix::sys::eventfd::{EfdFlags, EventFd};
use parking_lot::Mutex;
use raft::Index;

use self::lanes::{Kind, Lanes, Outcome};
use crate::answer::Answer;
use crate::driver::Driver;
use crate::error::{ClerkError, effective, local};
use crate::handle::blocking::block_on;
use crate::keep_alive::{KeepAlive, SLEEP_MAX, Step, since_boot};
use crate::options::Options;
use crate::request::Request;
use crate::resume_token::ResumeToken;
use crate::timeout::Timeout;

/// How long the last clone of a clerk waits for the release of the locks and leases whose guards
/// were dropped.
const CLOSE_MAX: Duration = Duration::from_secs(1);

/// A request in flight. Await it, or [`wait`](Pending::wait). Dropping it drops only the result.
#[derive(Debug)]
#[must_use = "the request may fail"]
pub struct Pending<T = Answer>(Receiver<Result<T, ClerkError>>);

type Reply<T> = Sender<Result<T, ClerkError>>;

impl<T> Pending<T> {
    /// Blocks until the request has finished.
    ///
    /// # Errors
    /// The request's own error, or [`ClerkError::Local`] if its clerk was dropped first. The
    /// outcome is then unknown.
    pub fn wait(self) -> Result<T, ClerkError> {
        block_on(self)
    }
}

impl<T> Future for Pending<T> {
    type Output = Result<T, ClerkError>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let ended = |_| {
            Err(local("waiting for a call")(std::io::Error::other(
                "the thread of its clerk has ended",
            )))
        };
        Pin::new(&mut self.0).poll(context).map(|result| result.unwrap_or_else(ended))
    }
}

/// A message from a clerk to its event loop.
pub(crate) enum Order {
    Send {
        request: Request,
        resumed: Option<ResumeToken>,
        timeout: Timeout,
        reply: Reply<Answer>,
    },
    Sleep(Duration, Reply<()>),
    /// Acquires a lock or lease within this time, replies with its token, and renews it.
    Acquire {
        id: u64,
        kept: Arc<Mutex<KeepAlive>>,
        wait: Duration,
        reply: Reply<Index>,
    },
    /// Waits for the loss of the guard with this id, which is signalled by dropping the reply
    /// channel.
    Observe(u64, Reply<()>),
    Release(u64, Reply<()>),
    Fork(Reply<Driver>),
    Close,
}

/// The handle through which a clerk and its clones reach their event loop. Dropping it stops the
/// loop.
#[derive(Debug)]
pub(crate) struct Worker {
    orders: mpsc::Sender<Order>,
    notifier: Arc<Notifier>,
    thread: OnceLock<JoinHandle<()>>,
    next_id: AtomicU64,
}

/// Wakes the event loop, with one system call for many messages.
#[derive(Debug)]
struct Notifier {
    event: EventFd,
    is_notified: AtomicBool,
}

impl Worker {
    pub(crate) fn new(
        endpoints: Vec<String>,
        options: Options,
    ) -> Result<(Worker, EventLoop), ClerkError> {
        let lanes = Lanes::new(endpoints, options)?;
        let event = EventFd::from_flags(EfdFlags::EFD_NONBLOCK | EfdFlags::EFD_CLOEXEC)
            .map_err(|error| local("making an eventfd")(error.into()))?;
        lanes.transport.watch(event.as_raw_fd()).map_err(local("watching a descriptor"))?;
        let notifier = Arc::new(Notifier { event, is_notified: AtomicBool::new(false) });
        let (orders, received) = mpsc::channel();
        let event_loop = EventLoop {
            orders: received,
            notifier: notifier.clone(),
            lanes,
            guards: BTreeMap::new(),
            due: BTreeSet::new(),
            sleepers: BTreeMap::new(),
            closes: None,
        };
        Ok((
            Worker { orders, notifier, thread: OnceLock::new(), next_id: AtomicU64::new(0) },
            event_loop,
        ))
    }

    pub(crate) fn run_in_thread(&self, mut event_loop: EventLoop) -> Result<(), ClerkError> {
        let run = move || while event_loop.turn(Duration::MAX).is_some() {};
        let thread = thread::Builder::new().name("clerk".into()).spawn(run);
        let _ = self.thread.set(thread.map_err(local("starting a thread"))?); // there is one loop
        Ok(())
    }

    pub(crate) fn order<T>(&self, order: impl FnOnce(Reply<T>) -> Order) -> Pending<T> {
        let (reply, result) = channel();
        let _ = self.orders.send(order(reply)); // the result tells if the thread has ended
        if !self.notifier.is_notified.swap(true, Ordering::SeqCst) {
            let _ = self.notifier.event.write(1); // its counter cannot overflow
        }
        Pending(result)
    }

    /// Returns an unused id for the guard of a lock or lease.
    pub(crate) fn new_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed)
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        drop(self.order::<()>(|_| Order::Close));
        // The thread itself may drop the last clone, with a task that it has woken.
        if let Some(worker) = self.thread.take()
            && worker.thread().id() != thread::current().id()
        {
            let _ = worker.join();
        }
    }
}

/// The sockets and timers of a clerk, for a caller that runs them on its own executor.
///
/// Call [`turn`](Self::turn) whenever its descriptor becomes readable, or the time that the last
/// turn has returned is over.
pub struct EventLoop {
    orders: mpsc::Receiver<Order>,
    notifier: Arc<Notifier>,
    lanes: Lanes<Caller>,
    guards: BTreeMap<u64, Guarded>,
    /// The ids of the lock and lease guards without a request in flight, sorted by the time at
    /// which each is next due, for example for a renewal.
    due: BTreeSet<(Duration, u64)>,
    sleepers: BTreeMap<Duration, Vec<Reply<()>>>,
    /// The deadline for releasing the remaining locks and leases, once the last clerk was dropped.
    closes: Option<Duration>,
}

/// The recipient of a request's outcome.
enum Caller {
    User(Reply<Answer>),
    Guard(u64),
    Release(Reply<()>),
}

/// The event loop's state of one lock or lease that it acquires and renews.
struct Guarded {
    kept: Arc<Mutex<KeepAlive>>,
    /// The caller that waits for the lock or lease, until it is acquired.
    acquiring: Option<Acquiring>,
    observers: Vec<Reply<()>>,
    /// Whether the request for the lock or lease is in flight. A release must wait for the token in
    /// its reply.
    lacks_token: bool,
    released: Option<Reply<()>>,
}

/// A caller that waits for a lock or lease.
struct Acquiring {
    /// The time of `since_boot` at which the wait times out.
    until: Duration,
    reply: Reply<Index>,
}

impl AsFd for EventLoop {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.lanes.transport.descriptor()
    }
}

impl std::fmt::Debug for EventLoop {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("EventLoop").field(&self.lanes.transport).finish()
    }
}

impl EventLoop {
    /// Sends new requests and handles replies, for which it blocks for at most `wait`. Returns the
    /// time until the next turn is due, or `None` if the clerk was dropped or its poll has failed.
    pub fn turn(&mut self, wait: Duration) -> Option<Duration> {
        // every write of the eventfd is a new event, so it is never read
        self.notifier.is_notified.swap(false, Ordering::SeqCst);
        while let Ok(order) = self.orders.try_recv() {
            self.take(order);
        }
        let now = since_boot();
        while let Some((_, id)) = self.due.first().copied().filter(|(due, _)| *due <= now) {
            self.due.pop_first();
            self.advance(id, None);
        }
        while let Some(woken) = self.sleepers.first_entry().filter(|first| *first.key() <= now) {
            for reply in woken.remove() {
                drop(reply.send(Ok(())));
            }
        }
        let is_releasing = || {
            !self.guards.is_empty()
                || self.lanes.callers().any(|caller| matches!(caller, Caller::Release(_)))
        };
        if self.closes.is_some_and(|closes| closes <= now || !is_releasing()) {
            return None;
        }
        for (caller, outcome) in self.lanes.turn(self.until_due(now).min(wait)).ok()? {
            match caller {
                Caller::User(reply) => drop(reply.send(outcome)),
                Caller::Guard(id) => self.advance(id, Some(outcome)),
                Caller::Release(reply) => drop(
                    reply.send(outcome.and_then(|answer| effective(answer.decode()?)).map(drop)),
                ),
            }
        }
        // The poll may have consumed the event of a new order.
        if self.notifier.is_notified.load(Ordering::SeqCst) {
            return Some(Duration::ZERO);
        }
        Some(self.until_due(since_boot()).min(self.lanes.transport.until_due()))
    }

    #[cfg(feature = "internals")]
    pub(crate) fn transport(&mut self) -> &mut crate::transport::Transport {
        &mut self.lanes.transport
    }

    fn until_due(&self, now: Duration) -> Duration {
        let guard = self.due.first().map(|(due, _)| *due);
        let times = [guard, self.sleepers.keys().next().copied(), self.closes];
        times.into_iter().flatten().min().map_or(SLEEP_MAX, |next| next.saturating_sub(now))
    }

    fn take(&mut self, order: Order) {
        match order {
            Order::Send { request, resumed: Some(token), reply, .. } if !token.is_of(&request) => {
                drop(reply.send(Err(ClerkError::Declined {
                    message: "the token was made for another write".into(),
                })));
            }
            Order::Send { request, resumed, timeout, reply } => {
                self.lanes.submit(Kind::Plain, request, resumed, timeout, Caller::User(reply))
            }
            Order::Sleep(time, reply) => {
                self.sleepers.entry(since_boot() + time).or_default().push(reply)
            }
            Order::Acquire { id, kept, wait, reply } => {
                let acquiring = Some(Acquiring { until: since_boot().saturating_add(wait), reply });
                self.guards.insert(
                    id,
                    Guarded {
                        kept,
                        acquiring,
                        observers: Vec::new(),
                        lacks_token: false,
                        released: None,
                    },
                );
                self.advance(id, None);
            }
            Order::Observe(id, reply) => {
                if let Some(guard) =
                    self.guards.get_mut(&id).filter(|guard| !guard.kept.lock().has_ended())
                {
                    guard.observers.retain(|observer| !observer.is_canceled());
                    guard.observers.push(reply);
                }
            }
            Order::Release(id, reply) => {
                let Some(guard) = self.guards.get_mut(&id) else { return };
                guard.released.get_or_insert(reply);
                if !guard.lacks_token {
                    self.advance(id, None);
                }
            }
            Order::Fork(reply) => drop(reply.send(self.lanes.driver())),
            Order::Close => self.closes = Some(since_boot() + CLOSE_MAX),
        }
    }

    /// Acquires, renews or releases a guard's lock or lease, whichever is due. `outcome` is that of
    /// its last request.
    fn advance(&mut self, id: u64, outcome: Option<Outcome>) {
        let Some(guard) = self.guards.get_mut(&id) else { return };
        let shared = guard.kept.clone();
        // The clock is read under the lock, so no answer revives a lock that was seen expired.
        let mut kept = shared.lock();
        let now = since_boot();
        let timeout = self.lanes.options.timeout;
        if kept.has_ended() {
            guard.observers.clear();
        }
        let error = outcome.and_then(|outcome| kept.finished(now, outcome).err());
        guard.lacks_token = false;
        if let Some(reply) = guard.released.take() {
            self.guards.remove(&id);
            return match kept.release(timeout) {
                Some((request, timeout)) => {
                    self.lanes.submit(Kind::Upkeep, request, None, timeout, Caller::Release(reply))
                }
                None => drop(reply.send(Ok(()))),
            };
        }
        let wait = guard
            .acquiring
            .as_ref()
            .filter(|_| !kept.is_held())
            .map_or(Duration::MAX, |acquiring| acquiring.until.saturating_sub(now));
        // Stop if it is lost for good, or if the claim is still queued when the wait times out.
        if kept.has_ended() && !kept.outlasts_outages()
            || wait.is_zero() && kept.token() != Index(0)
        {
            let error = error.unwrap_or_else(|| {
                if kept.remaining().is_zero() { kept.loss() } else { ClerkError::LockHeld }
            });
            drop(kept);
            if let Some(acquiring) = guard.acquiring.take() {
                drop(acquiring.reply.send(Err(error)));
            }
            return guard.observers.clear();
        }
        match kept.next(now, timeout, wait) {
            Step::Sleep(time) => drop(self.due.insert((now + time, id))),
            Step::Send(request, timeout) => {
                guard.lacks_token = kept.is_acquiring();
                self.lanes.submit(Kind::Upkeep, request, None, timeout, Caller::Guard(id));
            }
        }
        let acquired = guard.acquiring.take_if(|_| kept.is_held());
        let token = kept.token();
        drop(kept);
        if let Some(acquired) = acquired {
            drop(acquired.reply.send(Ok(token)));
        }
    }
}
