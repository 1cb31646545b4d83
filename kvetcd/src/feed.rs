//! One watch at the cluster for all watchers of the same keys.
//!
//! A *feed* follows a range, and keeps the latest events until its watchers have them. A *watcher*
//! is only a position: it has no queue. It reads from the feed, or from the cluster if it is
//! further behind. So a slow one costs little memory, and delays no other.
//!
//! A watcher is either *parked* at its feed, which moves its position while nothing changes, or
//! *due*: in the queue of its owner, who calls `step`.

use std::collections::{HashMap, VecDeque};
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};

use clerk::{EventsPage, EventsRead, Index, KeyEvent, RangeRead};
use parking_lot::Mutex;
use tokio::sync::mpsc::UnboundedSender;
use tokio::time::sleep;

use crate::buffers::{Buffer, Buffered};
use crate::errors::{Error, Result};
use crate::gateway::RETRY_PAUSE;
use crate::limits::{CHUNK_LEN, FEED_BYTES, FEED_EVENTS_BYTES_MAX, WATCHER_BYTES};
use crate::shares::Share;
use crate::users::{Caller, User};

/// The shortest time for which a node is asked to hold a long poll for watch events. If the node
/// has not answered soon after that time, the gateway tries another.
const WAIT_MS_MIN: u32 = 1_000;
/// The longest time for which a node is asked to hold a long poll for watch events. The time grows
/// by a millisecond for each shared watch (`Feed`), so that many idle ones send no more requests
/// than a few.
const WAIT_MS_MAX: u32 = 5_000;

pub(crate) type Events = Buffered<Vec<KeyEvent>>;

/// What a watcher subscribes to: a range of keys, with or without previous values.
#[derive(Clone, PartialEq, Eq, Hash)]
pub(crate) struct Topic {
    from: Vec<u8>,
    to: Option<Vec<u8>>,
    /// Whether events include the values that changes have replaced.
    pub(crate) prev_kv: bool,
}

pub(crate) struct Watcher {
    /// The id of the watcher within the stream that owns it.
    pub(crate) id: i64,
    feed: Arc<Feed>,
    /// The log position up to which the watcher has returned all events.
    since: AtomicU64,
    caller: Caller,
    due: UnboundedSender<Weak<Watcher>>,
    _memory: Share,
}

/// One user's watches at the cluster, by topic. Each is shared by all of the user's watchers of
/// that topic.
pub(crate) type Feeds = Mutex<HashMap<Topic, Weak<Feed>>>;

/// A watch at the cluster that all of a user's watchers of one topic share. It is owned by its
/// watchers, and by its task while that runs.
pub(crate) struct Feed {
    topic: Topic,
    user: Arc<User>,
    /// The last revision of the cluster that this shared watch has seen in a reply.
    revision: AtomicU64,
    /// The log position and events of the feed, or `None` while its task is not running.
    state: Mutex<Option<Following>>,
    _memory: Share,
}

#[derive(Default)]
struct Following {
    position: u64,
    /// The most recent events, oldest first and without gaps up to `position`.
    batches: VecDeque<Batch>,
    bytes: usize,
    /// The watchers that wait for new events. None of them is behind `position`.
    parked: Vec<Weak<Watcher>>,
}

/// All events after `since` and up to `position`.
struct Batch {
    since: u64,
    position: u64,
    events: Vec<KeyEvent>,
    memory: Share,
}

/// The events that a read has returned. They are complete only up to `position`.
pub(crate) struct EventsUpTo {
    pub(crate) events: Vec<KeyEvent>,
    position: u64,
}

impl Topic {
    pub(crate) fn new(RangeRead { from, to, .. }: RangeRead) -> Topic {
        Topic { from, to, prev_kv: false }
    }

    pub(crate) fn with_prev_kv(self, prev_kv: bool) -> Topic {
        Topic { prev_kv, ..self }
    }

    pub(crate) fn keys(&self) -> RangeRead {
        RangeRead { from: self.from.clone(), to: self.to.clone(), ..RangeRead::default() }
    }

    fn after(&self, since: u64) -> EventsRead {
        let Topic { from, to, prev_kv: previous_values } = self.clone();
        EventsRead { from, to, since: Some(Index(since)), previous_values, ..Default::default() }
    }

    /// Returns the current log position if the watched keys have not changed after `since`. Fails
    /// if the cluster has compacted that part of its history, even if the gateway still has the
    /// events in memory.
    pub(crate) async fn quiet_until(&self, user: &User, since: u64) -> Result<Option<u64>> {
        let read = || user.clerk.events(EventsRead { keys_only: true, ..self.after(since) });
        match retry_without_leader(|| async { Ok(read().await?) }).await {
            Ok(page) => Ok((page.events.is_empty() && page.is_last()).then_some(page.position.0)),
            Err(Error::FutureRevision) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Reads the watch events after the log position `since` from the cluster: one page, or as many
    /// as are needed to complete the first revision. Returns the events, which are complete only up
    /// to the position that comes with them.
    pub(crate) async fn read(
        &self,
        user: &User,
        since: u64,
        buffer: &mut Buffer,
    ) -> Result<EventsUpTo> {
        let mut read = self.after(since);
        let mut events = Vec::new();
        loop {
            let page = user.clerk.events(read.clone()).await?;
            read = read.after(&page);
            buffer.grow(memory_of(&page.events))?;
            events.extend(page.events);
            if page.cursor.is_none() || since < page.position.0 {
                return Ok(EventsUpTo { events, position: page.position.0 });
            }
        }
    }
}

impl Watcher {
    /// Creates a watcher for the events after `since`, and queues it in `due`. Fails if the caller
    /// is out of memory quota.
    ///
    /// The underlying watch at the cluster starts at once, so that no compaction falls between the
    /// log position `present` and the first request.
    pub(crate) fn new(
        caller: &Caller,
        id: i64,
        topic: Topic,
        since: u64,
        present: u64,
        due: UnboundedSender<Weak<Watcher>>,
    ) -> Result<Arc<Watcher>> {
        let _memory = caller.memory.watchers.child(caller.peer.id).take(WATCHER_BYTES)?;
        let feed = Feed::find(caller, topic)?;
        let caller = caller.clone();
        feed.start(present);
        caller.gateway.metrics.watchers.inc();
        let watcher = Arc::new(Watcher { id, feed, since: since.into(), caller, due, _memory });
        watcher.wake();
        Ok(watcher)
    }

    pub(crate) fn topic(&self) -> &Topic {
        &self.feed.topic
    }

    pub(crate) fn since(&self) -> u64 {
        self.since.load(Relaxed)
    }

    /// Returns the latest revision up to which the watcher is known to have returned all events.
    pub(crate) fn progress(&self) -> u64 {
        self.since().min(self.feed.revision.load(Relaxed))
    }

    fn wake(self: &Arc<Watcher>) {
        let _ = self.due.send(Arc::downgrade(self)); // its owner may be ending
    }

    /// Returns the next events of a watcher that was woken, if any. The watcher then waits for new
    /// events, or is queued again if it is still behind.
    pub(crate) async fn step(self: &Arc<Watcher>) -> Result<Events> {
        let events = match self.feed.position().await? {
            position if self.since() < position => self.read(u64::MAX).await?,
            _ => self.caller.event_buffer().with(Vec::new()),
        };
        match &mut *self.feed.state.lock() {
            Some(feed) if feed.position <= self.since() => {
                feed.parked.push(Arc::downgrade(self));
                feed.drop_delivered_events(&self.feed);
            }
            _ => self.wake(),
        }
        Ok(events)
    }

    /// Returns the watcher's next events up to the log position `end`, in whole revisions. It does
    /// not wait for new ones.
    pub(crate) async fn read(&self, end: u64) -> Result<Events> {
        let mut buffer = self.caller.event_buffer();
        loop {
            let since = self.since();
            if end <= since {
                return Ok(buffer.with(Vec::new()));
            }
            let read = match self.feed.copy_after(since, &mut buffer) {
                Some(copied) => copied,
                None => self.topic().read(&self.caller, since, &mut buffer).await,
            };
            match read {
                Ok(EventsUpTo { mut events, position }) => {
                    let end = end.min(position);
                    let since = self.since.fetch_max(end, Relaxed);
                    events.retain(|event| (since + 1..=end).contains(&event.position.0));
                    return Ok(buffer.with(events));
                }
                // The request of the feed was at the node before the compaction, and survives it.
                Err(Error::Compacted(_)) if self.feed.will_cover(self.since()) => {
                    sleep(RETRY_PAUSE).await;
                }
                Err(Error::NoLeader) => sleep(RETRY_PAUSE).await,
                Err(error) => buffer.recover(error).await?,
            }
        }
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.caller.gateway.metrics.watchers.dec();
    }
}

impl Feed {
    /// Returns the watch at the cluster that the caller's watchers of `topic` share, and creates it
    /// if there is none.
    fn find(caller: &Caller, topic: Topic) -> Result<Arc<Feed>> {
        let mut feeds = caller.feeds.lock();
        if let Some(feed) = feeds.get(&topic).and_then(Weak::upgrade) {
            return Ok(feed);
        }
        // The table, the feed and the clerk each have the keys.
        let keys_len = 3 * (topic.from.len() + topic.to.as_ref().map_or(0, Vec::len));
        let _memory = caller.memory.watchers.child(caller.peer.id).take(FEED_BYTES + keys_len)?;
        let feed = Arc::new(Feed {
            topic,
            user: caller.user.clone(),
            revision: AtomicU64::new(0),
            state: Mutex::new(None),
            _memory,
        });
        feeds.insert(feed.topic.clone(), Arc::downgrade(&feed));
        caller.gateway.metrics.feeds.inc();
        Ok(feed)
    }

    /// Returns the log position up to which this shared watch has received events. If an error has
    /// stopped it, it is restarted at the cluster's current position.
    async fn position(self: &Arc<Feed>) -> Result<u64> {
        if let Some(feed) = &*self.state.lock() {
            return Ok(feed.position);
        }
        let keys = self.topic.keys();
        Ok(self.start(retry_without_leader(|| self.user.probe(&keys)).await?.position.0))
    }

    /// Starts the feed's task at `position` unless it is running. Returns the log position of the
    /// feed.
    fn start(self: &Arc<Feed>, position: u64) -> u64 {
        let begin = || {
            tokio::spawn(self.clone().follow(position));
            Following { position, ..Following::default() }
        };
        self.state.lock().get_or_insert_with(begin).position
    }

    /// Polls the cluster for events for as long as the feed has watchers. On any error but a
    /// missing leader it stops and wakes the watchers, so that each can find out whether the error
    /// affects it too.
    async fn follow(self: Arc<Feed>, mut since: u64) {
        let mut is_behind = false;
        while Arc::strong_count(&self) > 1 {
            let feeds = self.user.gateway.metrics.feeds.get().try_into().unwrap_or(u32::MAX);
            let wait_ms = Some(if is_behind { 0 } else { feeds.clamp(WAIT_MS_MIN, WAIT_MS_MAX) });
            let bytes_max = Some(self.user.gateway.quotas.feed_pages_bytes / feeds);
            let read = EventsRead { wait_ms, bytes_max, ..self.topic.after(since) };
            match self.user.clerk.events(read).await.map_err(Error::from) {
                Ok(page) => {
                    is_behind = !page.is_last();
                    since = self.push(page);
                }
                Err(error) => {
                    sleep(RETRY_PAUSE).await;
                    if error != Error::NoLeader {
                        break;
                    }
                }
            }
        }
        if let Some(mut following) = self.state.lock().take() {
            following.wake_all();
        }
    }

    /// Adds a page of events to the feed, wakes the watchers if needed, and returns the new log
    /// position.
    fn push(self: &Arc<Feed>, page: EventsPage) -> u64 {
        self.revision.fetch_max(page.revision.0, Relaxed);
        let mut state = self.state.lock();
        let feed = state.as_mut().expect("its task runs");
        let EventsPage { position: Index(position), events, revision, .. } = page;
        let since = std::mem::replace(&mut feed.position, position);
        // A page that makes no progress means that the next revision exceeds the feed's
        // `bytes_max`.
        let is_too_long = position <= since && position < revision.0;
        let memory = self.user.memory.events.child("feeds").take(memory_of(&events));
        if !events.is_empty() || is_too_long {
            feed.wake_all();
        }
        feed.parked.retain(|parked| {
            let Some(watcher) = parked.upgrade() else { return false };
            watcher.since.fetch_max(position, Relaxed);
            true
        });
        match (memory, feed.batches.back_mut()) {
            // Watchers read these events from the cluster, each within its own share of memory.
            _ if is_too_long => *feed = Following { position: since + 1, ..Following::default() },
            (Err(_), _) => *feed = Following { position, ..Following::default() },
            (_, Some(last)) if events.is_empty() && last.events.is_empty() => {
                last.position = position;
            }
            (Ok(memory), _) => {
                feed.keep_at_most(FEED_EVENTS_BYTES_MAX);
                feed.bytes += memory.amount();
                feed.batches.push_back(Batch { since, position, events, memory });
            }
        }
        feed.drop_delivered_events(self);
        feed.position
    }

    /// Copies the next events after `since` from the feed, with the log position that they reach.
    /// Returns `None` if the feed does not have them.
    fn copy_after(&self, since: u64, buffer: &mut Buffer) -> Option<Result<EventsUpTo>> {
        let state = self.state.lock();
        let batches = &state.as_ref()?.batches;
        let first = batches.partition_point(|batch| batch.position <= since);
        batches.get(first).filter(|batch| batch.since <= since)?;
        // Short batches go together, so that a watcher that lags catches up.
        let mut events = Vec::new();
        let mut position = since;
        let mut bytes = 0;
        for batch in batches.range(first..) {
            bytes += batch.memory.amount();
            if since < position && CHUNK_LEN < bytes {
                break;
            }
            if let Err(error) = buffer.grow(batch.memory.amount()) {
                return Some(Err(error));
            }
            position = batch.position;
            events.extend(batch.events.iter().filter(|one| one.position.0 <= position).cloned());
        }
        Some(Ok(EventsUpTo { events, position }))
    }

    /// Returns whether the feed has the events after this log position, or is waiting for them.
    fn will_cover(&self, since: u64) -> bool {
        let start = |feed: &Following| feed.batches.front().map_or(feed.position, |one| one.since);
        self.state.lock().as_ref().is_some_and(|feed| start(feed) <= since)
    }
}

impl Drop for Feed {
    fn drop(&mut self) {
        self.user.feeds.lock().remove(&self.topic);
        self.user.gateway.metrics.feeds.dec();
    }
}

impl Following {
    fn wake_all(&mut self) {
        for watcher in self.parked.drain(..).filter_map(|parked| parked.upgrade()) {
            watcher.wake();
        }
    }

    fn drop_delivered_events(&mut self, feed: &Arc<Feed>) {
        // The feed's own task holds one reference.
        let watcher_count = Arc::strong_count(feed) - 1;
        if watcher_count <= self.parked.len() {
            self.keep_at_most(0);
        }
    }

    fn keep_at_most(&mut self, bytes: usize) {
        while let Some(oldest) = self.batches.pop_front_if(|_| self.bytes > bytes) {
            self.bytes -= oldest.memory.amount();
        }
    }
}

fn memory_of(events: &[KeyEvent]) -> usize {
    size_of_val(events) + events.iter().map(KeyEvent::encoded_len).sum::<usize>()
}

/// Repeats a read for as long as the cluster has no leader.
pub(crate) async fn retry_without_leader<T, F: Future<Output = Result<T>>>(
    read: impl Fn() -> F,
) -> Result<T> {
    loop {
        match read().await {
            Err(Error::NoLeader) => sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
