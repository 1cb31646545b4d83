//! A client that reads as Kubernetes does: it lists keys in pages, watches them from the revision
//! of the list, and resumes at any endpoint. All its watches share one stream.

use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::Client;
use crate::run::CONVERGE_MAX;
use crate::run::checks::watches::{Line, Record, Response, WITNESS, Watcher};
use crate::run::clients::etcd::{
    Connection, Page, Range, WatchCreate, WatchRequest, WatchResponse,
};
use crate::run::clients::perform::now_ns;

pub(super) const PODS: &str = "/registry/pods/";
/// The prefix of the keys that have leases.
pub(super) const EVENTS: &str = "/registry/events/";
/// The prefix of the keys that change in bursts.
pub(super) const NODES: &str = "/registry/nodes/";
/// The prefix of a key that rarely changes.
pub(super) const CONFIG: &str = "/registry/config/";

/// The `watch_id` of the answer to a progress request.
const ALL_WATCHES: i64 = -1;
/// The maximum number of etcd revisions by which a randomly chosen start of a watch or list lies in
/// the past.
const REWIND_MAX: i64 = 500;

struct Informer {
    watcher: Watcher,
    /// The etcd revision from which this informer's next watch starts. `Some(0)` means the current
    /// revision, and `None` that it must list the keys first.
    next: Option<i64>,
}

impl Client {
    /// Acts as Kubernetes informers until the run is over, and then lets them catch up with the
    /// last write.
    pub(super) fn inform(&mut self) {
        let widest = if self.number == WITNESS.client { WITNESS.prefix } else { NODES };
        let mut informers = [widest, PODS, EVENTS, CONFIG].map(|prefix| Informer {
            watcher: Watcher { client: self.number, prefix },
            next: Some(1),
        });
        // Every other client resumes all the time. The rest keep their streams through faults.
        let duration_ms_max = if self.number % 8 == 1 { 200 } else { 20_000 };
        while !self.is_over() {
            let duration = Duration::from_millis(self.rng.u64(..duration_ms_max));
            match self.list_and_watch(&mut informers, duration, None) {
                Ok(()) => {
                    for informer in &mut informers {
                        self.maybe_restart(informer);
                    }
                }
                Err(_) => self.pause(50),
            }
        }
        let began = Instant::now();
        loop {
            let is_final = self.options.judge().writers == 0;
            let goal = self.options.judge().latest();
            if is_final && have_reached(&informers, goal) {
                return;
            }
            let outcome = self.list_and_watch(&mut informers, self.options.timeout, Some(goal));
            if began.elapsed() > CONVERGE_MAX {
                return self.options.judge().late.push(format!(
                    "all faults are healed, but the watches of client {} do not reach revision \
                     {goal}{}",
                    self.number,
                    outcome.err().map_or(String::new(), |error| format!(": {error}"))
                ));
            }
            // sleeps because nothing tells when an endpoint serves again
            std::thread::sleep(Duration::from_millis(50));
        }
    }

    /// Randomly makes a simulated Kubernetes informer drop its progress, so that it next lists all
    /// keys again, watches from a past revision, or watches from the current one.
    fn maybe_restart(&mut self, informer: &mut Informer) {
        match self.rng.u32(..8) {
            _ if informer.watcher == WITNESS => {}
            0 | 1 => informer.next = None,
            2 | 3 => informer.next = Some(self.past_revision(informer.watcher.prefix)),
            4 => informer.next = Some(0),
            _ => {}
        }
    }

    /// Picks a random recent revision. It prefers one that changed a key with `prefix`, because
    /// off-by-one errors show there.
    fn past_revision(&mut self, prefix: &str) -> i64 {
        let judge = self.options.judge();
        let distance_max = self.rng.i64(0..REWIND_MAX);
        let revision = (judge.latest() - self.rng.i64(0..=distance_max)).max(1);
        judge.change_after(revision, prefix).unwrap_or(revision)
    }

    /// Lists and then watches keys on a new connection, for about `duration`. It stops sooner when
    /// all informers reach the revision `goal` or, without a goal, when the run is over.
    fn list_and_watch(
        &mut self,
        informers: &mut [Informer],
        duration: Duration,
        goal: Option<i64>,
    ) -> Result<()> {
        let mut etcd = self.connect()?;
        for informer in informers.iter_mut().filter(|informer| informer.next.is_none()) {
            informer.next = Some(self.list(&mut etcd, informer.watcher.prefix)? + 1);
        }
        let mut stream = etcd.watch();
        for Informer { watcher: Watcher { prefix, .. }, next } in informers.iter() {
            let create = WatchCreate {
                key: (*prefix).into(),
                range_end: end_of(prefix),
                start_revision: next.unwrap_or(0),
                progress_notify: true,
                prev_kv: true,
            };
            stream.send(WatchRequest { create: Some(create), progress: None })?;
        }
        etcd.timeout += duration / 4;
        let began = Instant::now();
        let mut ids = Vec::new();
        while (began.elapsed() < duration || ids.len() < informers.len())
            && !goal.map_or(self.is_over(), |goal| have_reached(informers, goal))
        {
            let response = etcd.receive(&mut stream)?;
            if response.created {
                ids.push(response.watch_id);
            }
            for (informer, id) in informers.iter_mut().zip(&ids) {
                if [*id, ALL_WATCHES].contains(&response.watch_id) {
                    self.report(&etcd, informer.take(&response)?);
                }
            }
            ensure!(!response.canceled, "a revision is compacted");
            if ids.len() == informers.len() && (goal.is_some() || self.rng.u32(..16) == 0) {
                stream.send(WatchRequest { create: None, progress: Some(()) })?;
            }
            if self.rng.u32(..2_000) == 0 {
                self.pause(500); // a slow reader
            }
        }
        Ok(())
    }

    /// Lists the keys with `prefix` page by page, at the current or a random past etcd revision.
    /// Reports each page to the checker, and returns the revision.
    fn list(&mut self, etcd: &mut Connection, prefix: &str) -> Result<i64> {
        let revision = if self.rng.u32(..4) == 0 { self.past_revision(prefix) } else { 0 };
        let mut range = Range { key: prefix.into(), range_end: end_of(prefix), limit: 4, revision };
        loop {
            let page: Page = etcd.call("KV/Range", &range).inspect_err(|error| {
                if error.to_string().ends_with("compacted") {
                    self.report(etcd, Record::Listed(range.clone(), None));
                }
            })?;
            if range.revision == 0 {
                range.revision = page.header.revision;
            }
            let next = page.kvs.last().filter(|_| page.more).map(|last| format!("{}\0", last.key));
            self.report(etcd, Record::Listed(range.clone(), Some(page)));
            let Some(next) = next else { return Ok(range.revision) };
            ensure!(next > range.key, "the pages do not advance");
            range.key = next;
            range.limit += 4;
        }
    }

    pub(super) fn connect(&mut self) -> Result<Connection> {
        let endpoints = &self.options.contact.endpoints;
        Connection::open(&endpoints[self.rng.usize(..endpoints.len())], self.options.timeout)
    }

    pub(super) fn report(&self, etcd: &Connection, record: Record) {
        let at_ns = now_ns(self.options.start);
        let endpoint = etcd.endpoint.clone();
        self.options.judge().add(Line { at_ns, endpoint, record });
    }
}

impl Informer {
    /// Advances the informer past a watch response, and returns the response as a record for the
    /// checker.
    fn take(&mut self, response: &WatchResponse) -> Result<Record> {
        if response.compact_revision != 0 && !response.created {
            self.next = None;
            return Ok(Record::Watched(self.watcher, Response::Compacted));
        }
        ensure!(!response.canceled, "a watch was canceled: {}", response.cancel_reason);
        let revision = response.header.revision;
        let next = self.next.filter(|next| *next > 0).unwrap_or(revision + 1);
        let seen = if response.created {
            Response::Created { start: next }
        } else if response.events.is_empty() {
            Response::Progress { revision, is_requested: response.watch_id == ALL_WATCHES }
        } else {
            Response::Events(response.events.clone())
        };
        let record = Record::Watched(self.watcher, seen);
        self.next = Some(next.max(record.revision() + 1));
        Ok(record)
    }
}

fn have_reached(informers: &[Informer], revision: i64) -> bool {
    informers.iter().all(|informer| informer.next > Some(revision))
}

/// Returns the first key after all that begin with `prefix`, which ends with a slash.
fn end_of(prefix: &str) -> String {
    format!("{}0", prefix.trim_end_matches('/'))
}
