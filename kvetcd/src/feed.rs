//! One watch at the cluster for many watchers.
//!
//! A *feed* follows all keys of a prefix that its user may read, and keeps the latest events. A
//! *watcher* is only a range and a position: it has no queue. It reads from the feed, or from the
//! cluster if it is further behind. So a slow one costs no memory, and delays no other.
//!
//! A watcher is either *parked* at a feed, which moves its position past the changes of other keys,
//! or *due*: in the queue of its owner, who calls `step`.

use std::collections::VecDeque;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex, Weak};
use std::time::{Duration, Instant};

use clerk::{EventsRead, Index, KeyEvent, RangeRead};
use tokio::sync::mpsc::UnboundedSender;
use wire::Role;

use crate::api::contains;
use crate::errors::{Error, Result};
use crate::gateway::RETRY_PAUSE;
use crate::limits::{FEED_BYTES_MAX, WATCHER_BYTES};
use crate::locked;
use crate::shares::Share;
use crate::users::User;

/// How long a node may wait for a change. One that has fallen silent is left soon after that.
const WAIT_MS: u32 = 1_000;
/// A feed ends after this time without watchers.
const LINGER: Duration = Duration::from_secs(10);

pub(crate) struct Watcher {
    /// For its owner.
    pub(crate) id: i64,
    pub(crate) keys: RangeRead,
    /// Its owner has all its events up to this position.
    since: AtomicU64,
    /// Whether its owner needs the values that changes have replaced.
    pub(crate) prev_kv: bool,
    user: Arc<User>,
    due: UnboundedSender<Weak<Watcher>>,
    _memory: Share,
}

/// The feeds of one user. The lock is held while one is started.
#[derive(Default)]
pub(crate) struct Feeds(tokio::sync::Mutex<Vec<Arc<Mutex<Feed>>>>);

struct Feed {
    keys: RangeRead,
    position: u64,
    /// Without gaps, up to `position`.
    batches: VecDeque<Arc<Batch>>,
    bytes: usize,
    /// None of them is behind `position`.
    parked: Vec<Weak<Watcher>>,
    has_ended: bool,
}

/// All events of a range after `since` and up to `position`.
struct Batch {
    since: u64,
    position: u64,
    events: Vec<KeyEvent>,
    memory: Share,
}

impl Watcher {
    /// A new watcher is due.
    pub(crate) fn new(
        user: &Arc<User>,
        id: i64,
        keys: RangeRead,
        since: u64,
        prev_kv: bool,
        due: UnboundedSender<Weak<Watcher>>,
    ) -> Result<Arc<Watcher>> {
        let keys_len = keys.from.len() + keys.to.as_ref().map_or(0, Vec::len);
        let (_memory, user) = (user.memory.take(WATCHER_BYTES + keys_len)?, user.clone());
        user.gateway.metrics.watchers.inc();
        let watcher =
            Arc::new(Watcher { id, keys, since: since.into(), prev_kv, user, due, _memory });
        watcher.wake();
        Ok(watcher)
    }

    pub(crate) fn since(&self) -> u64 {
        self.since.load(Relaxed)
    }

    fn wake(self: &Arc<Watcher>) {
        let _ = self.due.send(Arc::downgrade(self)); // its owner may be ending
    }

    /// For one that is due: returns its next events, if any. Then it is parked, or due again.
    pub(crate) async fn step(self: &Arc<Watcher>) -> Result<Vec<KeyEvent>> {
        let feed = self.feed().await?;
        let is_behind = self.since() < locked(&feed).position;
        let events = if is_behind { self.read(u64::MAX).await? } else { Vec::new() };
        let mut feed = locked(&feed);
        if feed.has_ended || self.since() < feed.position {
            self.wake();
        } else {
            feed.parked.push(Arc::downgrade(self));
        }
        Ok(events)
    }

    /// Its next events up to the position `end`, in whole revisions. It does not wait for new ones.
    pub(crate) async fn read(&self, end: u64) -> Result<Vec<KeyEvent>> {
        let feed = self.feed().await?;
        let kept = locked(&feed).batch_after(self.since());
        match kept {
            Some(batch) => Ok(self.take(&batch, end)),
            None => self.read_from_cluster(end).await,
        }
    }

    /// The same without the feed, which does not know of compactions.
    pub(crate) async fn read_from_cluster(&self, end: u64) -> Result<Vec<KeyEvent>> {
        let batch =
            patiently(|| Batch::read(&self.user, &self.keys, self.since(), self.prev_kv, 0))
                .await?;
        Ok(self.take(&batch, end))
    }

    fn take(&self, batch: &Batch, end: u64) -> Vec<KeyEvent> {
        let since = self.since.fetch_max(batch.position.min(end), Relaxed);
        let is_wanted = |event: &&KeyEvent| {
            (since + 1..=end).contains(&event.position.0) && contains(&self.keys, event.key())
        };
        batch.events.iter().filter(is_wanted).cloned().collect()
    }

    /// Finds or starts a feed with all its keys.
    async fn feed(&self) -> Result<Arc<Mutex<Feed>>> {
        let (user, RangeRead { from, to, .. }) = (&self.user, &self.keys);
        let covers = |wider: &RangeRead| {
            wider.from <= *from && (wider.to.is_none() || to.is_some() && *to <= wider.to)
        };
        let mut feeds = user.feeds.0.lock().await;
        feeds.retain(|feed| !locked(feed).has_ended);
        if let Some(feed) = feeds.iter().find(|feed| covers(&locked(feed).keys)) {
            return Ok(feed.clone());
        }
        let widest = match patiently(|| user.identity()).await? {
            (_, false) => Some(RangeRead::default()),
            (who, true) => {
                who.and_then(|who| who.granted(Role::Read, from).min().map(RangeRead::prefix))
            }
        };
        let keys = widest.filter(covers).ok_or(Error::Denied)?;
        let position = patiently(|| user.probe(&keys)).await?.position.0;
        let (batches, parked) = Default::default();
        let feed = Feed { keys, position, batches, bytes: 0, parked, has_ended: false };
        let feed = Arc::new(Mutex::new(feed));
        tokio::spawn(follow(user.clone(), feed.clone()));
        feeds.push(feed.clone());
        Ok(feed)
    }
}

impl Drop for Watcher {
    fn drop(&mut self) {
        self.user.gateway.metrics.watchers.dec();
    }
}

/// Runs a feed. After an error each of its watchers finds out whether that concerns its own keys.
async fn follow(user: Arc<User>, feed: Arc<Mutex<Feed>>) {
    let (keys, mut used) = (locked(&feed).keys.clone(), Instant::now());
    user.gateway.metrics.feeds.inc();
    while used.elapsed() < LINGER {
        let since = locked(&feed).position;
        let Ok(batch) = patiently(|| Batch::read(&user, &keys, since, true, WAIT_MS)).await else {
            break;
        };
        let mut feed = locked(&feed);
        if !feed.parked.is_empty() {
            used = Instant::now();
        }
        feed.push(batch);
    }
    user.gateway.metrics.feeds.dec();
    let mut feed = locked(&feed);
    feed.has_ended = true;
    feed.batches.clear();
    feed.parked.drain(..).filter_map(|parked| parked.upgrade()).for_each(|one| one.wake());
}

impl Feed {
    fn push(&mut self, batch: Batch) {
        let mut changed: Vec<&[u8]> = batch.events.iter().map(KeyEvent::key).collect();
        changed.sort_unstable();
        self.parked.retain(|parked| {
            let Some(watcher) = parked.upgrade() else { return false };
            let first = changed.get(changed.partition_point(|key| **key < *watcher.keys.from));
            let is_concerned = first.is_some_and(|key| contains(&watcher.keys, key));
            if is_concerned {
                watcher.wake();
            } else {
                watcher.since.fetch_max(batch.position, Relaxed);
            }
            !is_concerned
        });
        while self.bytes > FEED_BYTES_MAX
            && let Some(oldest) = self.batches.pop_front()
        {
            self.bytes -= oldest.memory.amount();
        }
        self.bytes += batch.memory.amount();
        self.position = batch.position;
        self.batches.push_back(Arc::new(batch));
    }

    fn batch_after(&self, since: u64) -> Option<Arc<Batch>> {
        let first = self.batches.partition_point(|batch| batch.position <= since);
        self.batches.get(first).filter(|batch| batch.since <= since).cloned()
    }
}

impl Batch {
    /// Reads one page, or as many as its first revision needs.
    async fn read(
        user: &User,
        keys: &RangeRead,
        since: u64,
        previous_values: bool,
        wait_ms: u32,
    ) -> Result<Batch> {
        let mut read = EventsRead {
            from: keys.from.clone(),
            to: keys.to.clone(),
            since: Some(Index(since)),
            previous_values,
            wait_ms,
            ..EventsRead::default()
        };
        let (mut events, mut memory) = (Vec::new(), user.memory.charge(2 * size_of::<Batch>()));
        loop {
            let page = user.clerk.events(read.clone()).await?;
            read = read.after(&page);
            if !page.events.is_empty() {
                memory.grow(page.events.iter().map(KeyEvent::encoded_len).sum())?;
            }
            events.extend(page.events);
            if page.cursor.is_none() || since < page.position.0 {
                events.retain(|event| event.position <= page.position);
                return Ok(Batch { since, position: page.position.0, events, memory });
            }
        }
    }
}

/// Repeats a read for as long as the cluster has no leader.
pub(crate) async fn patiently<T, F: Future<Output = Result<T>>>(read: impl Fn() -> F) -> Result<T> {
    loop {
        match read().await {
            Err(Error::NoLeader) => tokio::time::sleep(RETRY_PAUSE).await,
            result => return result,
        }
    }
}
