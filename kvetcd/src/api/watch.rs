//! A stream with any number of watchers. One task does all its work in order, so a notification of
//! progress never overtakes an event, and no event is ahead of a later notification.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use clerk::{KeyEvent, RangePage};
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio::time::{Instant, MissedTickBehavior, interval_at, timeout};
use tonic::{Code, Status};

use super::{Messages, keys_of, read_ahead};
use crate::buffers::Buffered;
use crate::errors::{Error, Result};
use crate::feed::{Events, Topic, Watcher, retry_without_leader};
use crate::limits::{QUEUED_RESPONSE_BYTES, QUEUED_RESPONSES_BYTES_MAX, WATCH_STREAM_BYTES};
use crate::messages::{
    Event, EventKind, Filter, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::shares::Share;
use crate::users::Caller;

/// The id of a response that belongs to no single watcher.
const NO_ID: i64 = -1;
/// The maximum number of watchers on one stream that may read from the cluster concurrently.
const CATCHING_UP_MAX: usize = 32;
/// The maximum number of revisions that a watcher may have read at once, and still get a separate
/// response for each.
const SEPARATE_REVISIONS_MAX: usize = 16;
const STALLED: &str = "kvetcd: the client did not read its events: watch again after the last one";

struct Stream {
    caller: Caller,
    responses: Responses,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    due: mpsc::UnboundedSender<Weak<Watcher>>,
}

/// The queue of responses that a watch stream has yet to send. It holds one response, or several
/// short ones if it has `extra_memory`, so that they can be sent together.
struct Responses {
    queue: mpsc::UnboundedSender<(Result<Buffered<WatchResponse>>, OwnedSemaphorePermit)>,
    /// The free space of the queue, with a permit for each byte.
    room: Arc<Semaphore>,
    /// The memory charged for queueing more than one response. Only a stream with several watchers
    /// requests it.
    extra_memory: Option<Share>,
}

impl Responses {
    /// Waits until the queue has space, and adds a response, or the error that ends the stream.
    async fn send(&self, response: Result<Buffered<WatchResponse>>) {
        let len = response.as_ref().map_or(0, |response| response.value.encoded_len());
        let bytes = match self.extra_memory {
            Some(_) => (QUEUED_RESPONSE_BYTES + len).min(QUEUED_RESPONSES_BYTES_MAX),
            None => QUEUED_RESPONSES_BYTES_MAX,
        };
        let permits = u32::try_from(bytes).expect("the queue is short");
        let room = self.room.clone().acquire_many_owned(permits).await.expect("it stays open");
        let _ = self.queue.send((response, room)); // the stream ends when its client has gone
    }
}

/// A watcher with the options that its client has chosen.
struct Watch {
    watcher: Arc<Watcher>,
    start_revision: u64,
    /// The revision up to which all events were sent to the client. The watcher may have read
    /// further.
    sent: u64,
    wants_puts: bool,
    wants_deletes: bool,
    fragment: bool,
    progress_notify: bool,
    /// Whether no event was sent in the current progress interval.
    is_idle: bool,
}

/// The answers of the cluster that decide at which log position a new watcher starts.
struct Start {
    topic: Topic,
    now: RangePage,
    /// The present log position, if the watched keys have not changed since the requested start
    /// revision. An error cancels the watcher once it is created.
    quiet_until: Result<Option<u64>>,
}

pub(crate) fn watch(
    caller: Caller,
    requests: Messages<WatchRequest>,
) -> Messages<Buffered<WatchResponse>> {
    let (queue, mut sent) = mpsc::unbounded_channel();
    let room = Arc::new(Semaphore::new(QUEUED_RESPONSES_BYTES_MAX));
    let responses = Responses { queue, room, extra_memory: None };
    tokio::spawn(async move {
        let (due, woken) = mpsc::unbounded_channel();
        let client = responses.queue.clone();
        let mut stream = Stream { caller, responses, watches: BTreeMap::new(), next_id: 0, due };
        let result = tokio::select! {
            result = stream.run(requests, woken) => result,
            () = client.closed() => Ok(()),
        };
        if let Err(error) = result {
            stream.end(error).await;
        }
    });
    stream::poll_fn(move |context| sent.poll_recv(context)).map(|(response, _)| response).boxed()
}

impl Stream {
    /// Serves the stream until it has no watcher and the client can send no more requests. Patroni
    /// notices a cancelled watcher only by the end of the stream.
    async fn run(
        &mut self,
        requests: Messages<WatchRequest>,
        mut woken: mpsc::UnboundedReceiver<Weak<Watcher>>,
    ) -> Result<()> {
        let mut requests = read_ahead(&self.caller, requests).ready_chunks(CATCHING_UP_MAX);
        let mut due = Vec::new();
        let interval = self.caller.gateway.options.progress_interval;
        let mut is_open = true;
        let mut ticks = interval_at(Instant::now() + interval, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while is_open || !self.watches.is_empty() {
            tokio::select! {
                arrived = requests.next(), if is_open => match arrived {
                    Some(arrived) => self.serve_all(arrived).await?,
                    None => is_open = false,
                },
                _ = woken.recv_many(&mut due, CATCHING_UP_MAX) => self.step_all(&mut due).await?,
                _ = ticks.tick() => self.notify_idle().await?,
            }
        }
        Ok(())
    }

    /// Ends the stream with an error. The watchers are freed at once, even if the client is not
    /// reading.
    async fn end(mut self, error: Error) {
        let ended: Vec<(i64, u64)> = std::mem::take(&mut self.watches)
            .into_iter()
            .map(|(id, watch)| (id, watch.sent))
            .collect();
        if error == stalled() {
            self.caller.gateway.metrics.stalled.inc();
            for (id, sent) in ended {
                let response = self.canceled(id, sent, STALLED.into());
                self.responses.send(Ok(self.caller.event_buffer().with(response))).await;
            }
        }
        self.responses.send(Err(error)).await;
    }

    /// Reads and sends the next events of the watchers in `due`, before the stream does anything
    /// else.
    async fn step_all(&mut self, due: &mut Vec<Weak<Watcher>>) -> Result<()> {
        let mut steps = FuturesUnordered::new();
        for watcher in due.drain(..).filter_map(|watcher| watcher.upgrade()) {
            steps.push(async move { (watcher.id, watcher.step().await) });
        }
        while let Some((id, read)) = steps.next().await {
            self.deliver(id, read).await?;
        }
        Ok(())
    }

    /// Answers a batch of requests in order. Consecutive requests for new watchers ask the cluster
    /// together.
    async fn serve_all(&mut self, requests: Vec<Result<(WatchRequest, Share)>>) -> Result<()> {
        let mut creates = Vec::new();
        for request in requests {
            if let Ok((WatchRequest { create_request: Some(create), .. }, memory)) = request {
                creates.push((create, memory));
            } else {
                self.create_all(std::mem::take(&mut creates)).await?;
                self.serve(request?.0).await?;
            }
        }
        self.create_all(creates).await
    }

    async fn serve(&mut self, request: WatchRequest) -> Result<()> {
        if let Some(cancel) = request.cancel_request
            && self.watches.remove(&cancel.watch_id).is_some()
        {
            let revision = self.caller.gateway.revision();
            return self.send(self.canceled(cancel.watch_id, revision, String::new())).await;
        }
        if request.progress_request.is_some() {
            let revision = self.catch_up().await?;
            if self.watches.values().all(|watch| watch.has_begun(revision)) {
                self.send(self.response(NO_ID, revision)).await?;
                for watch in self.watches.values_mut() {
                    watch.sent = revision;
                }
            }
        }
        Ok(())
    }

    async fn create_all(&mut self, requests: Vec<(WatchCreateRequest, Share)>) -> Result<()> {
        let starts = join_all(requests.iter().map(|(request, _)| self.read_start(request))).await;
        for ((request, _memory), start) in requests.into_iter().zip(starts) {
            self.create(request, start).await?;
        }
        Ok(())
    }

    async fn read_start(&self, request: &WatchCreateRequest) -> Result<Start> {
        let keys = keys_of(request.key.as_slice().max(&[0]), &request.range_end)?;
        if keys.to.as_ref() == Some(&keys.from) {
            return Err(refused("watcher range is empty"));
        }
        let topic = Topic::new(keys.clone()).with_prev_kv(request.prev_kv);
        let past = async {
            match request.start_revision {
                0 => Ok(None),
                start => topic.quiet_until(&self.caller, start.max(1).cast_unsigned() - 1).await,
            }
        };
        let (now, quiet_until) =
            tokio::join!(retry_without_leader(|| self.caller.probe(&keys)), past);
        Ok(Start { topic, now: now?, quiet_until })
    }

    async fn create(&mut self, request: WatchCreateRequest, start: Result<Start>) -> Result<()> {
        let created = start.and_then(|start| Ok((self.new_watch(request, &start)?, start)));
        let (watch, start) = match created {
            Ok(created) => created,
            Err(error) => {
                let refusal =
                    self.canceled(NO_ID, self.caller.gateway.revision(), self.reason(error));
                return self.send(WatchResponse { created: true, ..refusal }).await;
            }
        };
        let watcher = watch.watcher.clone();
        let revision = start.now.revision.0;
        self.watches.insert(watcher.id, watch);
        if self.watches.len() > 1 && self.responses.extra_memory.is_none() {
            let memory = self.caller.memory.watchers.child(self.caller.peer.id);
            self.responses.extra_memory = memory.take(WATCH_STREAM_BYTES).ok();
        }
        self.send(WatchResponse { created: true, ..self.response(watcher.id, revision) }).await?;
        if watcher.since() < revision
            && let Err(error) = start.quiet_until
        {
            self.cancel(watcher.id, error).await?;
        }
        Ok(())
    }

    fn new_watch(&mut self, request: WatchCreateRequest, start: &Start) -> Result<Watch> {
        if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return Err(refused("duplicate watch ID provided on the WatchStream"));
        }
        let Start { topic, now, quiet_until } = start;
        let start_revision = match request.start_revision {
            0 => now.revision.0 + 1,
            start => start.max(1).cast_unsigned(),
        };
        let (known, present) = match *quiet_until {
            // Nothing has changed between the revision and the position.
            _ if now.revision.0 < start_revision => (now.position.0, now.position.0),
            Ok(Some(position)) => (position, position),
            _ => (0, now.position.0),
        };
        let mut id = request.watch_id;
        if id == 0 {
            id = (self.next_id..).find(|id| !self.watches.contains_key(id)).unwrap_or_default();
            self.next_id = id + 1;
        }
        let since = known.max(start_revision - 1);
        let due = self.due.clone();
        Ok(Watch {
            watcher: Watcher::new(&self.caller, id, topic.clone(), since, present, due)?,
            start_revision,
            sent: now.revision.0.min(start_revision - 1),
            wants_puts: !request.filters.contains(&(Filter::NoPut as i32)),
            wants_deletes: !request.filters.contains(&(Filter::NoDelete as i32)),
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            is_idle: true,
        })
    }

    /// Sends what a watcher has read, or cancels it.
    async fn deliver(&mut self, id: i64, read: Result<Events>) -> Result<()> {
        let Buffered { value: events, buffer } = match read {
            Ok(events) => events,
            Err(error) => return self.cancel(id, error).await,
        };
        for group in group_into_responses(events) {
            self.send_events(id, Buffered { value: group, buffer: buffer.clone() }).await?;
        }
        Ok(())
    }

    /// Sends a watcher the events of whole revisions, in one response or in its fragments.
    async fn send_events(&mut self, id: i64, events: Events) -> Result<()> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        let Buffered { value: events, buffer } = events;
        // Clients resume after the revision of the header, so it is not ahead of the events.
        let revision = events.last().map_or(0, |last| last.position.0);
        let events: Vec<Event> = events.into_iter().filter_map(|one| watch.event(one)).collect();
        if events.is_empty() {
            return Ok(());
        }
        watch.is_idle = false;
        let len_max = self.caller.gateway.options.max_request_bytes;
        let parts = if watch.fragment { fragments(events, len_max) } else { vec![events] };
        for (parts_left, events) in (0..parts.len()).rev().zip(parts) {
            let fragment = parts_left > 0;
            let response = WatchResponse { events, fragment, ..self.response(id, revision) };
            self.send_buffered(Buffered { value: response, buffer: buffer.clone() }).await?;
        }
        if let Some(watch) = self.watches.get_mut(&id) {
            watch.sent = revision;
        }
        Ok(())
    }

    /// Cancels a watcher after an error. A cancel is final, so a transient error ends the stream
    /// instead, after which the client resumes.
    async fn cancel(&mut self, id: i64, error: Error) -> Result<()> {
        let Some(sent) = self.watches.remove(&id).map(|watch| watch.sent) else { return Ok(()) };
        let response = match error {
            Error::TooManyRequests | Error::TimedOut => return Err(Error::TimedOut),
            Error::Compacted(oldest) => {
                let compact_revision = oldest.cast_signed() + 1;
                WatchResponse { compact_revision, canceled: true, ..self.response(id, 0) }
            }
            error => self.canceled(id, sent, self.reason(error)),
        };
        self.send(response).await
    }

    /// Sends the watchers all events up to the present revision, and no later one. Returns that
    /// revision.
    async fn catch_up(&mut self) -> Result<u64> {
        let revision = self.present_revision().await?;
        let watchers = self.watches.values().map(|watch| watch.watcher.clone());
        let mut behind = Vec::from_iter(watchers);
        let mut reads = FuturesUnordered::new();
        loop {
            while let Some(watcher) = behind.pop_if(|_| reads.len() < CATCHING_UP_MAX) {
                if watcher.since() < revision && self.watches.contains_key(&watcher.id) {
                    reads.push(async move { (watcher.read(revision).await, watcher) });
                }
            }
            let Some((read, watcher)) = reads.next().await else { return Ok(revision) };
            self.deliver(watcher.id, read).await?;
            behind.push(watcher);
        }
    }

    /// Returns the present revision, by probing the range of a watcher. The cluster reports its
    /// revision only in reply to a read of keys that the user may access.
    async fn present_revision(&mut self) -> Result<u64> {
        while let Some((&id, watch)) = self.watches.first_key_value() {
            let keys = watch.watcher.topic().keys();
            match retry_without_leader(|| self.caller.probe(&keys)).await {
                Ok(now) => return Ok(now.revision.0),
                Err(error) => self.cancel(id, error).await?,
            }
        }
        Ok(self.caller.gateway.revision())
    }

    /// Sends a progress notification to each idle watcher that has asked for them. That costs the
    /// cluster nothing.
    async fn notify_idle(&mut self) -> Result<()> {
        let mut idle = Vec::new();
        for (id, watch) in &mut self.watches {
            let revision = watch.watcher.progress().max(watch.sent);
            let was_idle = std::mem::replace(&mut watch.is_idle, true);
            if was_idle && watch.progress_notify && watch.has_begun(revision) {
                idle.push((*id, revision));
            }
        }
        for (id, revision) in idle {
            self.send(self.response(id, revision)).await?;
        }
        Ok(())
    }

    async fn send(&self, response: WatchResponse) -> Result<()> {
        self.send_buffered(self.caller.event_buffer().with(response)).await
    }

    async fn send_buffered(&self, response: Buffered<WatchResponse>) -> Result<()> {
        let time_max = self.caller.gateway.options.client_timeout;
        timeout(time_max, self.responses.send(Ok(response))).await.map_err(|_| stalled())
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse {
            header: self.caller.gateway.header(revision),
            watch_id,
            ..Default::default()
        }
    }

    fn canceled(&self, id: i64, revision: u64, cancel_reason: String) -> WatchResponse {
        WatchResponse { canceled: true, cancel_reason, ..self.response(id, revision) }
    }

    /// Formats an error for `cancel_reason` as Go prints it. Clients compare this text, too.
    fn reason(&self, error: Error) -> String {
        let status = Status::from(self.caller.explain(error));
        match status.code() {
            Code::Unknown => status.message().to_owned(),
            code => format!("rpc error: code = {code:?} desc = {}", status.message()),
        }
    }
}

/// Divides the events that a watcher has read among responses.
///
/// etcd sends each revision separately to a watcher that keeps up, and some programs rely on that,
/// for example by looking only at the first event. A watcher that is further behind gets all events
/// together, as with etcd, because that lets it catch up.
fn group_into_responses(events: Vec<KeyEvent>) -> Vec<Vec<KeyEvent>> {
    let revisions = events.chunk_by(|earlier, later| earlier.position == later.position);
    let event_counts = Vec::from_iter(revisions.map(<[KeyEvent]>::len));
    if event_counts.len() > SEPARATE_REVISIONS_MAX {
        return vec![events];
    }
    let mut events = events.into_iter();
    event_counts.into_iter().map(|count| events.by_ref().take(count).collect()).collect()
}

/// Splits events into parts of at most `len_max` bytes, or of one event.
fn fragments(events: Vec<Event>, len_max: usize) -> Vec<Vec<Event>> {
    let mut parts = Vec::<Vec<Event>>::new();
    let mut len = 0;
    for event in events {
        len += event.encoded_len();
        if let Some(part) = parts.last_mut().filter(|_| len <= len_max) {
            part.push(event);
        } else {
            len = event.encoded_len();
            parts.push(vec![event]);
        }
    }
    parts
}

fn refused(why: &str) -> Error {
    Error::Other(Code::Unknown, format!("mvcc: {why}"))
}

fn stalled() -> Error {
    Error::Other(Code::Unavailable, STALLED.into())
}

impl Watch {
    /// Returns whether the watch has started by `revision`, so that this may be reported as
    /// progress. Otherwise a client that resumed from there would get events before its start.
    fn has_begun(&self, revision: u64) -> bool {
        self.start_revision <= revision + 1
    }

    /// Converts a change to etcd's event, or returns `None` if the watch filters it out.
    fn event(&self, event: KeyEvent) -> Option<Event> {
        let (is_wanted, kind, kv) = match event.record {
            Some(record) => (self.wants_puts, EventKind::Put, record.into()),
            None => {
                let key = event.key().to_vec();
                let mod_revision = event.position.0.cast_signed();
                let kv = KeyValue { key, mod_revision, ..KeyValue::default() };
                (self.wants_deletes, EventKind::Delete, kv)
            }
        };
        // A record without writes stands for one from before the user's role.
        let previous = event.previous.filter(|previous| previous.writes > 0);
        let prev_kv = previous.filter(|_| self.watcher.topic().prev_kv).map(KeyValue::from);
        is_wanted.then_some(Event { kind: kind as i32, kv: Some(kv), prev_kv })
    }
}
