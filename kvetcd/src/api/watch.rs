//! A stream with any number of watchers. One task does all its work in order, so a notification of
//! progress never overtakes an event, and no event is ahead of a later notification.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use clerk::KeyEvent;
use futures_util::{StreamExt as _, stream};
use prost::Message as _;
use tokio::sync::mpsc;
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tonic::{Code, Status};

use super::{Messages, keys_of};
use crate::errors::{Error, Result};
use crate::feed::{Watcher, patiently};
use crate::limits::REQUEST_LEN_MAX;
use crate::messages::{
    Event, EventKind, Filter, KeyValue, WatchCreateRequest, WatchRequest, WatchResponse,
};
use crate::shares::Share;
use crate::users::User;

/// The id of a response that belongs to no single watcher.
const NO_ID: i64 = -1;
const STALLED: &str = "kvetcd: the client did not read its events: watch again after the last one";

struct Stream {
    user: Arc<User>,
    responses: mpsc::Sender<Result<(WatchResponse, Share)>>,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    due: mpsc::UnboundedSender<Weak<Watcher>>,
}

/// A watcher, and what its client wants of it.
struct Watch {
    watcher: Arc<Watcher>,
    start_revision: u64,
    /// All its events up to this revision were sent. The watcher may have read further.
    sent: u64,
    wants_puts: bool,
    wants_deletes: bool,
    fragment: bool,
    progress_notify: bool,
    /// It has had no event in this interval.
    is_idle: bool,
}

pub(crate) fn watch(user: Arc<User>, requests: Messages<WatchRequest>) -> Messages<WatchResponse> {
    let (responses, mut sent) = mpsc::channel(1);
    tokio::spawn(async move {
        let ((due, woken), client) = (mpsc::unbounded_channel(), responses.clone());
        let mut stream = Stream { user, responses, watches: BTreeMap::new(), next_id: 0, due };
        let result = tokio::select! {
            result = stream.run(requests, woken) => result,
            () = client.closed() => Ok(()),
        };
        if let Err(error) = result {
            stream.end(error).await;
        }
    });
    stream::poll_fn(move |context| sent.poll_recv(context).map_ok(|(response, _)| response)).boxed()
}

impl Stream {
    /// Ends when there is no watcher, and no request can come. Patroni notices no other cancel.
    async fn run(
        &mut self,
        mut requests: Messages<WatchRequest>,
        mut woken: mpsc::UnboundedReceiver<Weak<Watcher>>,
    ) -> Result<()> {
        let (interval, mut is_open) = (self.user.gateway.options.progress_interval, true);
        let mut ticks = interval_at(Instant::now() + interval, interval);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        while is_open || !self.watches.is_empty() {
            tokio::select! {
                request = requests.next(), if is_open => match request {
                    Some(request) => self.serve(request?).await?,
                    None => is_open = false,
                },
                Some(watcher) = woken.recv() => if let Some(watcher) = watcher.upgrade() {
                    self.deliver(watcher.id, watcher.step().await).await?;
                },
                _ = ticks.tick() => self.notify_idle().await?,
            }
        }
        Ok(())
    }

    /// Frees the watchers at once, and tells the client whenever it reads.
    async fn end(mut self, error: Error) {
        let ended: Vec<(i64, u64)> = std::mem::take(&mut self.watches)
            .into_iter()
            .map(|(id, watch)| (id, watch.sent))
            .collect();
        if error == stalled() {
            self.user.gateway.metrics.stalled.inc();
            for (id, sent) in ended {
                let response = self.canceled(id, sent, STALLED.into());
                let _ = self.responses.send(Ok((response, self.user.memory.charge(0)))).await;
            }
        }
        let _ = self.responses.send(Err(error)).await;
    }

    async fn serve(&mut self, request: WatchRequest) -> Result<()> {
        if let Some(create) = request.create_request {
            return self.create(create).await;
        }
        if let Some(cancel) = request.cancel_request
            && self.watches.remove(&cancel.watch_id).is_some()
        {
            let revision = self.user.gateway.revision();
            return self.send(self.canceled(cancel.watch_id, revision, String::new())).await;
        }
        if request.progress_request.is_some() {
            let ids: Vec<i64> = self.watches.keys().copied().collect();
            let revision = self.catch_up(&ids).await?;
            if self.watches.values().all(|watch| watch.has_begun(revision)) {
                self.send(self.response(NO_ID, revision)).await?;
            }
        }
        Ok(())
    }

    async fn create(&mut self, request: WatchCreateRequest) -> Result<()> {
        let (watch, revision) = match self.new_watch(request).await {
            Ok(created) => created,
            Err(error) => {
                let refusal =
                    self.canceled(NO_ID, self.user.gateway.revision(), self.reason(error));
                return self.send(WatchResponse { created: true, ..refusal }).await;
            }
        };
        let watcher = watch.watcher.clone();
        self.watches.insert(watcher.id, watch);
        self.send(WatchResponse { created: true, ..self.response(watcher.id, revision) }).await?;
        if watcher.since() < revision {
            self.deliver(watcher.id, watcher.read_from_cluster(u64::MAX).await).await?;
        }
        Ok(())
    }

    /// Also returns the present revision.
    async fn new_watch(&mut self, request: WatchCreateRequest) -> Result<(Watch, u64)> {
        let refuse = |why: &str| Err(Error::Other(Code::Unknown, format!("mvcc: {why}")));
        let keys = keys_of(request.key.as_slice().max(&[0]), &request.range_end)?;
        if keys.to.as_ref() == Some(&keys.from) {
            return refuse("watcher range is empty");
        }
        if request.watch_id != 0 && self.watches.contains_key(&request.watch_id) {
            return refuse("duplicate watch ID provided on the WatchStream");
        }
        let now = patiently(|| self.user.probe(&keys)).await?;
        let start_revision = match request.start_revision {
            0 => now.revision.0 + 1,
            start => start.max(1).cast_unsigned(),
        };
        // Nothing has changed between the revision and the position.
        let known = if now.revision.0 < start_revision { now.position.0 } else { 0 };
        let mut id = request.watch_id;
        if id == 0 {
            id = (self.next_id..).find(|id| !self.watches.contains_key(id)).unwrap_or_default();
            self.next_id = id + 1;
        }
        let since = known.max(start_revision - 1);
        let watch = Watch {
            watcher: Watcher::new(&self.user, id, keys, since, request.prev_kv, self.due.clone())?,
            start_revision,
            sent: now.revision.0.min(start_revision - 1),
            wants_puts: !request.filters.contains(&(Filter::NoPut as i32)),
            wants_deletes: !request.filters.contains(&(Filter::NoDelete as i32)),
            fragment: request.fragment,
            progress_notify: request.progress_notify,
            is_idle: true,
        };
        Ok((watch, now.revision.0))
    }

    /// Sends what a watcher has read, or cancels it.
    async fn deliver(&mut self, id: i64, read: Result<Vec<KeyEvent>>) -> Result<()> {
        let Some(watch) = self.watches.get_mut(&id) else { return Ok(()) };
        let events = match read {
            Ok(events) => events,
            Err(error) => return self.cancel(id, error).await,
        };
        // Clients resume after the revision of the header, so it is not ahead of the events.
        let revision = events.last().map_or(0, |last| last.position.0);
        let events: Vec<Event> = events.into_iter().filter_map(|one| watch.event(one)).collect();
        if events.is_empty() {
            return Ok(());
        }
        watch.is_idle = false;
        let len_max = if watch.fragment { REQUEST_LEN_MAX } else { usize::MAX };
        let memory = self.user.memory.take(events.iter().map(Event::encoded_len).sum());
        let _memory = memory.map_err(|_| Error::TimedOut)?; // the client resumes on a new stream
        let (mut response, mut len) = (self.response(id, revision), 0);
        for event in events {
            if len > 0 && len + event.encoded_len() > len_max {
                self.send(WatchResponse { fragment: true, ..response }).await?;
                (response, len) = (self.response(id, revision), 0);
            }
            len += event.encoded_len();
            response.events.push(event);
        }
        self.send(response).await?;
        self.watches.entry(id).and_modify(|watch| watch.sent = revision);
        Ok(())
    }

    /// A cancel is final. So an error that may pass ends the stream instead: the client resumes.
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

    /// Sends these watchers all events up to the present revision, and no later one. Returns that.
    async fn catch_up(&mut self, ids: &[i64]) -> Result<u64> {
        let mut present = None;
        for id in ids {
            while let Some(watcher) = self.watches.get(id).map(|watch| watch.watcher.clone()) {
                match present {
                    None => match patiently(|| self.user.probe(&watcher.keys)).await {
                        Ok(now) => present = Some(now.revision.0),
                        Err(error) => self.cancel(*id, error).await?,
                    },
                    Some(revision) if watcher.since() < revision => {
                        self.deliver(*id, watcher.read(revision).await).await?;
                    }
                    Some(_) => break,
                }
            }
        }
        Ok(present.unwrap_or(self.user.gateway.revision()))
    }

    async fn notify_idle(&mut self) -> Result<()> {
        let idle = self.watches.iter_mut().filter_map(|(id, watch)| {
            (std::mem::replace(&mut watch.is_idle, true) && watch.progress_notify).then_some(*id)
        });
        let ids: Vec<i64> = idle.collect();
        let revision = self.catch_up(&ids).await?;
        for id in ids {
            if self.watches.get(&id).is_some_and(|watch| watch.has_begun(revision)) {
                self.send(self.response(id, revision)).await?;
            }
        }
        Ok(())
    }

    async fn send(&self, response: WatchResponse) -> Result<()> {
        let memory = self.user.memory.charge(response.encoded_len());
        let timeout = self.user.gateway.options.client_timeout;
        self.responses.send_timeout(Ok((response, memory)), timeout).await.map_err(|_| stalled())
    }

    fn response(&self, watch_id: i64, revision: u64) -> WatchResponse {
        WatchResponse { header: self.user.gateway.header(revision), watch_id, ..Default::default() }
    }

    fn canceled(&self, id: i64, revision: u64, cancel_reason: String) -> WatchResponse {
        WatchResponse { canceled: true, cancel_reason, ..self.response(id, revision) }
    }

    /// An error as Go prints it. Clients compare this text, too.
    fn reason(&self, error: Error) -> String {
        let status = Status::from(self.user.explain(error));
        match status.code() {
            Code::Unknown => status.message().to_owned(),
            code => format!("rpc error: code = {code:?} desc = {}", status.message()),
        }
    }
}

fn stalled() -> Error {
    Error::Other(Code::Unavailable, STALLED.into())
}

impl Watch {
    /// Otherwise a client that resumed after this revision would get events before its start.
    fn has_begun(&self, revision: u64) -> bool {
        self.start_revision <= revision + 1
    }

    /// `None`: a filter drops it.
    fn event(&self, event: KeyEvent) -> Option<Event> {
        let (is_wanted, kind, kv) = match event.record {
            Some(record) => (self.wants_puts, EventKind::Put, record.into()),
            None => {
                let (key, mod_revision) = (event.key().to_vec(), event.position.0.cast_signed());
                let kv = KeyValue { key, mod_revision, ..KeyValue::default() };
                (self.wants_deletes, EventKind::Delete, kv)
            }
        };
        let prev_kv = event.previous.filter(|_| self.watcher.prev_kv).map(KeyValue::from);
        is_wanted.then_some(Event { kind: kind as i32, kv: Some(kv), prev_kv })
    }
}
