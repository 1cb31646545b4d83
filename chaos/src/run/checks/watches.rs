//! Checks etcd's guarantees for watches, while the workload `kubernetes` runs.
//!
//! The log of changes is the union of all acknowledged writes and all events. Only events tell of
//! expiries and of writes of unknown outcome, so one watcher of all keys, the `WITNESS`, never
//! skips a revision. A record is compared with the log once the witness has passed it. If all
//! watchers miss a change, its acknowledgement, the next write of its key or a list shows that.
//!
//! Revisions may have gaps, and a revision may hold more changes than its writer knows of.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use serde::Serialize;

use super::findings::Findings;
use crate::exit::Exit;
use crate::run::clients::etcd::{Event, KeyValue, Page, Range};

/// A client, and the prefix that it watches or lists.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::run) struct Watcher {
    pub(in crate::run) client: usize,
    pub(in crate::run) prefix: &'static str,
}

/// Writes a watcher as `[client, prefix]`, which keeps the lines of `watches.jsonl` short.
impl Serialize for Watcher {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        (self.client, self.prefix).serialize(serializer)
    }
}

/// The reference watcher, which watches all keys and never skips a revision. Other clients' results
/// are checked once it has passed their revision.
pub(in crate::run) const WITNESS: Watcher = Watcher { client: 1, prefix: "/registry/" };

/// The number of further client reports (`Record`) that the watch checker awaits before it checks
/// one, so that a delayed event can be told from a lost one. As many earlier ones are kept as
/// evidence.
const CONTEXT: usize = 5_000;
/// The maximum number of client reports that stay unchecked because the reference watcher,
/// `WITNESS`, has not reached their revision yet.
const PENDING_MAX: usize = 200_000;
/// The maximum number of etcd revisions whose changes the watch checker remembers. That covers
/// minutes, while the server is compacted every few seconds.
const REVISIONS_MAX: usize = 50_000;
/// The minimum number of checks of each category in `NEEDED`, such as watch events. With fewer, the
/// run is inconclusive.
const COUNT_MIN: usize = 10;
const NEEDED: [&str; 7] = [WRITES, EVENTS, SHARED, PREVIOUS, RESUMED, PROGRESS, PAGES];
const WRITES: &str = "writes";
const EVENTS: &str = "events";
const SHARED: &str = "revisions of several keys";
const PREVIOUS: &str = "previous values";
const RESUMED: &str = "watches with an event at their start";
const PROGRESS: &str = "answers to progress requests";
const PAGES: &str = "pages";
const SKIPPED: &str = "changes and pages too old or too new to compare";

/// A write, compaction, list or watch response that a client reports to the checker.
#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::run) enum Record {
    /// An acknowledged transaction, as the events that it must cause.
    Wrote(Vec<Event>),
    /// A compaction is about to be requested.
    Compacting(i64),
    /// A page of a list, or `None` if the server said that the revision is compacted.
    Listed(Range, Option<Page>),
    Watched(Watcher, Response),
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
pub(in crate::run) enum Response {
    Created { start: i64 },
    Events(Vec<Event>),
    Progress { revision: i64, is_requested: bool },
    Compacted,
}

/// A line of `watches.jsonl`.
#[derive(Serialize)]
pub(in crate::run) struct Line {
    pub(in crate::run) at_ns: u64,
    pub(in crate::run) endpoint: String,
    #[serde(flatten)]
    pub(in crate::run) record: Record,
}

/// Who has reported a change: the client that made it, or a watch that received it.
#[derive(Clone, Copy, PartialEq)]
enum Source {
    Writer,
    Watch,
}

/// The result of checking one record against etcd's guarantees.
type Checked = Result<(), (&'static str, String)>;

/// The checker of etcd's guarantees for watches.
#[derive(Default)]
pub(crate) struct Judge {
    log: Log,
    pending: VecDeque<Line>,
    judged: VecDeque<Line>,
    watches: BTreeMap<Watcher, Watch>,
    /// The revision up to which the reference watcher of all keys, `WITNESS`, has received every
    /// change.
    witnessed: i64,
    /// The highest revision at which a client has requested a compaction, among the reports checked
    /// so far.
    compacted: i64,
    counts: BTreeMap<&'static str, usize>,
    /// The first violation. Checking stops there, since later violations may only follow from it.
    violation: Option<String>,
    /// The number of clients that may still write.
    pub(in crate::run) writers: usize,
    /// Messages about watchers that did not catch up after the last fault.
    pub(in crate::run) late: Vec<String>,
}

#[derive(Clone, Copy, Default)]
struct Watch {
    start: i64,
    /// The revision of the watch's last event or progress notification.
    reached: Option<i64>,
}

#[derive(Default)]
struct Log {
    /// The keys that each revision has changed.
    revisions: BTreeMap<i64, Vec<String>>,
    keys: BTreeMap<String, BTreeMap<i64, Event>>,
    /// The revision up to which only the last change of each key is kept.
    floor: i64,
}

impl Judge {
    pub(in crate::run) fn witnessed(&self) -> i64 {
        self.witnessed
    }

    /// Returns the revision of the last known change.
    pub(in crate::run) fn latest(&self) -> i64 {
        self.log.revisions.last_key_value().map_or(0, |(revision, _)| *revision)
    }

    /// Returns the first revision after this one that has changed a key with this prefix.
    pub(in crate::run) fn change_after(&self, revision: i64, prefix: &str) -> Option<i64> {
        Some(self.log.after(revision).find(|(_, key)| key.starts_with(prefix))?.0)
    }

    pub(in crate::run) fn add(&mut self, line: Line) {
        if self.violation.is_some() {
            return;
        }
        self.violation = line.explain(self.learn(&line.record));
        self.pending.push_back(line);
        while self.violation.is_none()
            && self.pending.len() > CONTEXT
            && (self.pending[0].record.revision() <= self.witnessed
                || self.pending.len() > PENDING_MAX)
        {
            self.judge_next();
        }
    }

    /// Checks the client reports that are still queued, and adds all problems to `found`. Returns a
    /// line that says how much was checked.
    pub(in crate::run) fn finish(&mut self, found: &mut Findings) -> String {
        while self.violation.is_none() && !self.pending.is_empty() {
            self.judge_next();
        }
        found.wrong(self.violation.clone());
        found.extend(Exit::Late, self.late.drain(..));
        for what in NEEDED {
            let count = *self.counts.entry(what).or_default();
            if count < COUNT_MIN && self.violation.is_none() {
                let why = format!("only {count} {what} were checked: a verdict needs {COUNT_MIN}");
                found.push(Exit::Inconclusive, why);
            }
        }
        if let Some(skipped) = self.counts.get(SKIPPED).filter(|it| **it > self.counts[EVENTS] / 10)
        {
            found.push(Exit::Inconclusive, format!("there were {skipped} {SKIPPED}"));
        }
        let counts = self.counts.iter().map(|(what, count)| format!("{what}: {count}"));
        format!("the guarantees of watches ({})", Vec::from_iter(counts).join(", "))
    }

    /// Returns the client reports just before and after the violation, or the most recent ones if
    /// there was no violation.
    pub(in crate::run) fn evidence(&self) -> Vec<&Line> {
        self.judged.iter().chain(&self.pending).collect()
    }

    /// Adds the key changes in `record` to the checker's log of changes. Fails if the reference
    /// watcher, `WITNESS`, has passed the revision of one without receiving it.
    fn learn(&mut self, record: &Record) -> Checked {
        if matches!(record, Record::Watched(watcher, _) if *watcher == WITNESS) {
            self.witnessed = self.witnessed.max(record.revision());
        }
        let passed = self.watches.get(&WITNESS).map_or(0, Watch::position);
        for event in record.events() {
            if self.log.insert(event) && event.revision() <= passed {
                let why = format!("the watcher of all keys reached {passed} without {event}");
                return Err(("complete", why));
            }
        }
        Ok(())
    }

    fn judge_next(&mut self) {
        let Some(line) = self.pending.pop_front() else { return };
        self.violation = line.explain(self.judge(&line.record));
        self.judged.push_back(line);
        if self.judged.len() > CONTEXT {
            self.judged.pop_front();
        }
    }

    fn judge(&mut self, record: &Record) -> Checked {
        match record {
            Record::Wrote(events) => {
                self.count(WRITES, 1);
                events.iter().try_for_each(|event| self.judge_content(event, Source::Writer))?;
            }
            Record::Compacting(revision) => self.compacted = self.compacted.max(*revision),
            Record::Listed(range, Some(page)) => self.judge_page(range, page)?,
            Record::Listed(range, None) => self.judge_compacted(range.revision)?,
            Record::Watched(watcher, Response::Created { start }) => {
                self.watches.insert(*watcher, Watch { start: *start, reached: None });
            }
            Record::Watched(watcher, Response::Compacted) => {
                self.judge_compacted(self.watches[watcher].position() + 1)?;
            }
            Record::Watched(watcher, Response::Events(events)) => {
                self.judge_order(*watcher, events)?;
                self.advance(*watcher, events, record.revision())?;
                events.iter().try_for_each(|event| self.judge_content(event, Source::Watch))?;
            }
            Record::Watched(watcher, Response::Progress { revision, is_requested }) => {
                if let Some(reached) = self.watches[watcher].reached.filter(|it| it > revision) {
                    let why = format!("progress fell from revision {reached} to {revision}");
                    return Err(("true progress", why));
                }
                self.count(if *is_requested { PROGRESS } else { "progress notifications" }, 1);
                self.advance(*watcher, &[], *revision)?;
            }
        }
        Ok(())
    }

    fn judge_order(&mut self, watcher: Watcher, events: &[Event]) -> Checked {
        let watch = self.watches[&watcher];
        let mut seen = BTreeSet::new();
        for event in events {
            if !event.kv.key.starts_with(watcher.prefix) {
                return Err(("true events", format!("it got {event}, which it does not watch")));
            } else if event.revision() < watch.start {
                return Err(("resumable", format!("it began at {} and got {event}", watch.start)));
            } else if event.revision() <= watch.position() || !seen.insert(event.id()) {
                return Err(("unique", format!("it got {event} again")));
            }
        }
        if let Some([a, b]) = events.array_windows().find(|[a, b]| a.revision() > b.revision()) {
            return Err(("ordered", format!("it got {a} before {b}")));
        }
        let revisions = events.chunk_by(|a, b| a.revision() == b.revision());
        self.count(SHARED, revisions.filter(|events| events.len() > 1).count());
        self.count(RESUMED, usize::from(events[0].revision() == watch.start));
        Ok(())
    }

    /// Advances a watch to revision `to`, and checks that `events` include every change that it
    /// should have received on the way.
    fn advance(&mut self, watcher: Watcher, events: &[Event], to: i64) -> Checked {
        let watch = self.watches[&watcher];
        self.watches.insert(watcher, Watch { reached: Some(to), ..watch });
        let from = watch.position();
        let got = BTreeSet::from_iter(events.iter().map(Event::id));
        let mut due = self.log.after(from).take_while(|(revision, _)| *revision <= to);
        let Some((revision, key)) =
            due.find(|id @ (_, key)| key.starts_with(watcher.prefix) && !got.contains(id))
        else {
            return Ok(());
        };
        let missing = &self.log.keys[key][&revision];
        let comes_later = self.comes_later(watcher, missing);
        let is_partial = events.iter().any(|event| event.revision() == revision);
        let guarantee = match (comes_later, is_partial) {
            (false, false) if revision == watch.start => "resumable",
            _ if events.is_empty() => "true progress",
            (true, true) => "whole revisions",
            (true, false) => "ordered",
            (false, _) => "complete",
        };
        let why = format!(
            "it began at {}, and a response with {} events took it from {from} to {to} without \
             {missing}, which {}",
            watch.start,
            events.len(),
            if comes_later { "came later" } else { "did not follow" }
        );
        Err((guarantee, why))
    }

    fn comes_later(&self, watcher: Watcher, event: &Event) -> bool {
        let records = self.pending.iter().map(|line| &line.record);
        records
            .filter(|record| matches!(record, Record::Watched(other, _) if *other == watcher))
            .take_while(|record| !matches!(record, Record::Watched(_, Response::Created { .. })))
            .any(|record| record.events().iter().any(|later| later.id() == event.id()))
    }

    /// Checks that the new and the previous value in a watch event or an acknowledged write agree
    /// with the checker's log of changes.
    fn judge_content(&mut self, event: &Event, source: Source) -> Checked {
        let is_watched = source == Source::Watch;
        let (revision, key) = event.id();
        if !self.knows(revision) {
            return Ok(());
        }
        let known = &self.log.keys[key][&revision];
        if (known.is_delete, &known.kv) != (event.is_delete, &event.kv) {
            return Err(("true events", format!("it saw {event:?}, but another saw {known:?}")));
        }
        let previous = event.prev_kv.as_ref();
        let expected = self.log.get(key, revision - 1);
        // etcd reads the previous value when it sends the event, unless that is compacted by then.
        let is_excused = is_watched && previous.is_none() && revision <= self.compacted;
        if previous != expected && !is_excused {
            let why = format!("{event} replaced {previous:?}, but the events left {expected:?}");
            return Err((if is_watched { "true previous values" } else { "true guards" }, why));
        }
        if is_watched {
            self.count(EVENTS, 1);
            self.count(PREVIOUS, usize::from(previous.is_some()));
            let has_ended = event.is_delete && previous.is_some_and(|old| old.lease != 0);
            self.count("events of ended leases", usize::from(has_ended));
        }
        Ok(())
    }

    fn judge_page(&mut self, range: &Range, page: &Page) -> Checked {
        if !self.knows(range.revision) {
            return Ok(());
        }
        self.count(PAGES, 1);
        let keys = self.log.keys.keys().filter(|key| (&range.key..&range.range_end).contains(key));
        let mut expected = keys.filter_map(|key| self.log.get(key, range.revision));
        let count = expected.clone().count() as u64;
        let mut listed = page.kvs.iter();
        let mut pairs = (0..range.limit).map(|_| (listed.next(), expected.next()));
        let why = if let Some((got, due)) = pairs.find(|(got, due)| got != due) {
            format!("has {got:?} where the events left {due:?}")
        } else if (page.count, page.more) != (count, count > range.limit) {
            format!("has count {} and more {}, but the events left {count}", page.count, page.more)
        } else {
            return Ok(());
        };
        Err(("true lists", format!("{range:?} {why}")))
    }

    fn judge_compacted(&mut self, needed: i64) -> Checked {
        self.count("refusals of compacted revisions", 1);
        if needed < self.compacted {
            return Ok(());
        }
        let why = format!("{needed} is refused, but nobody compacted beyond {}", self.compacted);
        Err(("true compaction", why))
    }

    /// Returns whether the checker knows the state of all keys at `revision` and just before it. If
    /// not, it counts a skipped check.
    fn knows(&mut self, revision: i64) -> bool {
        let knows = self.log.floor < revision && revision <= self.witnessed;
        self.count(SKIPPED, usize::from(!knows));
        knows
    }

    fn count(&mut self, what: &'static str, count: usize) {
        *self.counts.entry(what).or_default() += count;
    }
}

impl Line {
    fn explain(&self, checked: Checked) -> Option<String> {
        let (guarantee, why) = checked.err()?;
        let who = match self.record {
            Record::Watched(Watcher { client, prefix }, _) => {
                format!("client {client} watching {prefix}")
            }
            _ => "a client".to_owned(),
        };
        Some(format!(
            "the guarantee \"{guarantee}\" is broken at {:.3} s for {who} at {}: {why}. See \
             watches.jsonl",
            self.at_ns as f64 / 1e9,
            self.endpoint
        ))
    }
}

impl Record {
    fn events(&self) -> &[Event] {
        match self {
            Record::Wrote(events) | Record::Watched(_, Response::Events(events)) => events,
            _ => &[],
        }
    }

    /// Returns the etcd revision of this record's list, progress notification or last event, or 0
    /// if it has none.
    pub(in crate::run) fn revision(&self) -> i64 {
        match self {
            Record::Listed(Range { revision, .. }, Some(_))
            | Record::Watched(_, Response::Progress { revision, .. }) => *revision,
            _ => self.events().last().map_or(0, Event::revision),
        }
    }
}

impl Watch {
    /// Returns the revision up to which the watch expects no more events.
    fn position(&self) -> i64 {
        self.reached.unwrap_or(0).max(self.start - 1)
    }
}

impl Log {
    /// Adds a change to the log. Returns whether the change is new.
    fn insert(&mut self, event: &Event) -> bool {
        let (revision, key) = event.id();
        let changes = self.keys.entry(key.into()).or_default();
        if revision <= self.floor || changes.contains_key(&revision) {
            return false;
        }
        changes.insert(revision, Event { prev_kv: None, ..event.clone() });
        self.revisions.entry(revision).or_default().push(key.into());
        if self.revisions.len() > REVISIONS_MAX
            && let Some((oldest, keys)) = self.revisions.pop_first()
        {
            self.floor = oldest;
            for key in keys {
                let changes = self.keys.entry(key).or_default();
                changes.extract_if(..oldest, |_, _| true).for_each(drop);
            }
        }
        true
    }

    fn get(&self, key: &str, revision: i64) -> Option<&KeyValue> {
        let (_, event) = self.keys.get(key)?.range(..=revision).next_back()?;
        (!event.is_delete).then_some(&event.kv)
    }

    fn after(&self, revision: i64) -> impl Iterator<Item = (i64, &str)> {
        let later = self.revisions.range(revision + 1..);
        later.flat_map(|(revision, keys)| keys.iter().map(|key| (*revision, key.as_str())))
    }
}

#[cfg(test)]
mod tests;
