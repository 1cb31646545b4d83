//! Checks the workload `registry`: no key is deleted before its lease expires or is revoked, every
//! watcher receives every change once and in order, and all replies agree on which keys existed at
//! each position of the log.
//!
//! A lease has expired too early if the entry that removed it was known less than a TTL after its
//! last renewal was sent.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use super::findings::Findings;
use crate::exit::Exit;
use crate::run::clients::events::{
    Event, EventKind, KeyState, Known, Observation, VIOLATIONS_MAX, real_time_violation,
};

/// The numbers of renewals, changes and expiries that a run has checked.
#[derive(Default, PartialEq, Eq, Debug)]
pub(crate) struct Tested {
    renewals: usize,
    changes: usize,
    /// The number of keys that were deleted because their lease expired without being revoked.
    expired: usize,
}

impl fmt::Display for Tested {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Tested { renewals, changes, expired } = self;
        write!(
            f,
            "whether keys expire with their leases (renewals: {renewals}, expired keys: \
             {expired}, changes seen by watchers: {changes})"
        )
    }
}

/// Checks the events of the workload `registry`, and adds any problems to `found`.
pub(crate) fn judge(events: &[Event], found: &mut Findings) -> Tested {
    let judge = Judge::new(events);
    let mut tested =
        Tested { renewals: judge.renewals.values().map(Vec::len).sum(), ..Tested::default() };
    let mut wrong: Vec<String> = real_time_violation(events).into_iter().collect();
    wrong.extend(judge.changes(&mut tested));
    wrong.extend(judge.states());
    wrong.extend(judge.ends(&mut tested));
    wrong.truncate(VIOLATIONS_MAX);
    found.wrong(wrong);
    if tested.expired == 0 || tested.renewals == 0 {
        found.push(Exit::Inconclusive, "no lease was renewed, or no key has expired".into());
    }
    tested
}

struct Judge<'e> {
    events: &'e [Event],
    known: Known<'e>,
    /// The successful grant and renewals of each lease.
    renewals: BTreeMap<u64, Vec<Renewal<'e>>>,
    /// When the first attempt to revoke a lease began.
    revoked_ns: BTreeMap<u64, u64>,
    /// All writes that clients have made or seen, by key and log position.
    writes: BTreeMap<(&'e str, u64), Write<'e>>,
    /// The lease under which each value was put, except for keys with a lease of their own.
    lease_of: BTreeMap<&'e str, u64>,
}

/// A successful grant or renewal of a lease.
struct Renewal<'e> {
    position: u64,
    /// The time before which the lease must not expire.
    end_ns: u64,
    event: &'e Event,
}

/// A map from a write, given by its key and log position, to a client event that shows its value as
/// present or as gone.
type Observations<'e> = BTreeMap<(&'e str, u64), Observation<'e>>;

/// A write of a key, as clients saw it.
struct Write<'e> {
    /// The key's version after the write, or `None` if no read or watch has shown it.
    version: Option<u64>,
    value: &'e str,
    by: &'e Event,
}

impl Write<'_> {
    fn is(&self, version: u64) -> bool {
        self.version.is_none_or(|known| known == version)
    }
}

impl<'e> Judge<'e> {
    fn new(events: &'e [Event]) -> Judge<'e> {
        let mut judge = Judge {
            events,
            known: Known::new(events),
            renewals: BTreeMap::new(),
            revoked_ns: BTreeMap::new(),
            writes: BTreeMap::new(),
            lease_of: BTreeMap::new(),
        };
        for event in events {
            let call_ns = event.call_ns.unwrap_or_default();
            match (&event.what, event.position) {
                (EventKind::Grant { ttl_ms }, Some(at)) => judge.renewed(at, at, *ttl_ms, event),
                (EventKind::Keep { lease, ttl_ms }, Some(at)) => {
                    judge.renewed(*lease, at, *ttl_ms, event)
                }
                (EventKind::PutWithTtl { ttl_ms, .. }, Some(at)) => {
                    judge.renewed(at, at, *ttl_ms, event)
                }
                (EventKind::Put { value, lease, .. }, _) => {
                    judge.lease_of.insert(value, *lease);
                }
                (EventKind::Revoke { lease }, _) => {
                    judge.revoked_ns.entry(*lease).or_insert(call_ns);
                }
                _ => {}
            }
            for KeyState { key, position, version, value } in event.keys() {
                if let Some(value) = value {
                    judge.writes.entry((key, *position)).or_insert(Write {
                        version: Some(*version),
                        value,
                        by: event,
                    });
                }
            }
        }
        for event in events {
            if let (
                EventKind::Put { key, value, .. } | EventKind::PutWithTtl { key, value, .. },
                Some(at),
            ) = (&event.what, event.position)
            {
                judge.writes.entry((key, at)).or_insert(Write { version: None, value, by: event });
            }
        }
        judge
    }

    fn renewed(&mut self, lease: u64, position: u64, ttl_ms: u64, event: &'e Event) {
        let end_ns = event.call_ns.unwrap_or_default() + ttl_ms * 1_000_000;
        self.renewals.entry(lease).or_default().push(Renewal { position, end_ns, event });
    }

    /// Checks that all watchers received the same changes, without gaps, repetitions or reordering.
    /// Returns the first violation.
    fn changes(&self, tested: &mut Tested) -> Option<String> {
        let mut log: BTreeMap<u64, (&Event, Vec<&KeyState>)> = BTreeMap::new();
        let updates = || {
            self.events.iter().filter_map(|event| match &event.what {
                EventKind::Changes { since, changes } => Some((event, *since, changes)),
                _ => None,
            })
        };
        for (event, _, changes) in updates() {
            for of_entry in changes.chunk_by(|a, b| a.position == b.position) {
                log.entry(of_entry[0].position)
                    .or_insert_with(|| (event, of_entry.iter().collect()));
            }
        }
        tested.changes = log.values().map(|(_, changes)| changes.len()).sum();
        updates().find_map(|(event, since, changes)| {
            let to = event.position.filter(|to| since < *to);
            let Some(to) = to else { return Some(format!("{event} did not advance past {since}")) };
            let mut told = changes.iter();
            let missing = log.range(since + 1..=to).find(|(_, (_, expected))| {
                !expected.iter().all(|change| told.next() == Some(change))
            });
            if let Some((position, (other, expected))) = missing {
                return Some(format!(
                    "{event}, after {since}: the changes at {position} are wrong; {other} has \
                     {expected:?}"
                ));
            }
            told.next().map(|change| format!("{event}, after {since}, has an extra {change:?}"))
        })
    }

    /// Returns the last write of `key` at or before the log position `position`, with the write's
    /// own position.
    fn last_write<'a>(&'a self, key: &'a str, position: u64) -> Option<(u64, &'a Write<'a>)> {
        self.writes
            .range((key, 0)..=(key, position))
            .next_back()
            .map(|((_, at), write)| (*at, write))
    }

    /// Checks that each write is visible in all replies from its log position until its key is
    /// deleted or overwritten. Returns the violations.
    fn states(&self) -> Vec<String> {
        let mut wrong = Vec::new();
        // For each write the last position at which the key was found with it, and the first one at
        // which it was gone.
        let mut there = Observations::new();
        let mut gone = Observations::new();
        let mut is_there = |key: &'e str, write: u64, position: u64, event: &'e Event| {
            let last = there.entry((key, write)).or_insert(Observation { position, event });
            if last.position < position {
                *last = Observation { position, event };
            }
        };
        let mut is_gone = |key: &'e str, write: u64, position: u64, event: &'e Event| {
            let first = gone.entry((key, write)).or_insert(Observation { position, event });
            if position < first.position {
                *first = Observation { position, event };
            }
        };
        for event in self.events {
            let Some(position) = event.position else { continue };
            match &event.what {
                EventKind::Put { key, value, .. } | EventKind::PutWithTtl { key, value, .. } => {
                    match self.writes.get(&(key.as_str(), position)) {
                        Some(write) if write.value != value => {
                            wrong.push(format!("{event}: {} has another value there", write.by))
                        }
                        _ => {}
                    }
                }
                EventKind::Read { key, found } => {
                    for state in found {
                        match self.last_write(&state.key, position) {
                            Some((at, write))
                                if at == state.position
                                    && write.is(state.version)
                                    && Some(write.value) == state.value.as_deref() =>
                            {
                                is_there(&state.key, at, position, event);
                            }
                            last => {
                                let last = last.map_or("later".into(), |(at, write)| {
                                    format!("at {at} by {}", write.by)
                                });
                                wrong.push(format!(
                                    "{event} shows {state:?}, but the last write was {last}"
                                ));
                            }
                        }
                    }
                    let keys = key.as_deref().map_or_else(|| self.keys(), |key| vec![key]);
                    for key in
                        keys.into_iter().filter(|key| found.iter().all(|state| state.key != *key))
                    {
                        if let Some((at, _)) = self.last_write(key, position) {
                            is_gone(key, at, position, event);
                        }
                    }
                }
                EventKind::Changes { changes, .. } => {
                    for change in changes.iter().filter(|change| change.value.is_none()) {
                        match self.last_write(&change.key, change.position - 1) {
                            Some((at, write)) if write.is(change.version) => {
                                is_there(&change.key, at, change.position - 1, event);
                                is_gone(&change.key, at, change.position, event);
                            }
                            _ => wrong.push(format!(
                                "{event} removes a version that no client has seen: {change:?}"
                            )),
                        }
                    }
                }
                _ => {}
            }
        }
        wrong.extend(there.into_iter().filter_map(|((key, write), seen)| {
            let Observation { position: last, event: sees } = seen;
            let Observation { position: first, event: misses } = gone.get(&(key, write))?;
            (*first <= last).then(|| {
                format!(
                    "{key}, written at {write}, exists at {last} ({sees}), but was already gone at \
                     {first} ({misses})"
                )
            })
        }));
        wrong
    }

    fn keys(&self) -> Vec<&'e str> {
        let mut keys: Vec<&str> = self.writes.keys().map(|(key, _)| *key).collect();
        keys.dedup();
        keys
    }

    /// Checks that no lease expired early, and that none was renewed after it was gone. Returns the
    /// violations.
    fn ends(&self, tested: &mut Tested) -> Vec<String> {
        let mut wrong = BTreeMap::new();
        let mut expired = BTreeSet::new();
        for event in self.events {
            if let (EventKind::Refused { lease }, Some(position)) = (&event.what, event.position) {
                wrong.extend(
                    self.ended_early(*lease, position).map(|why| ((*lease, position), why)),
                );
            }
            let EventKind::Changes { changes, .. } = &event.what else { continue };
            for change in changes.iter().filter(|change| change.value.is_none()) {
                let Some((at, write)) = self.last_write(&change.key, change.position - 1) else {
                    continue;
                };
                let lease = self.lease_of.get(write.value).copied().unwrap_or(at);
                if !self.revoked_ns.contains_key(&lease) {
                    expired.insert((&change.key, change.position));
                }
                let why = self.ended_early(lease, change.position);
                wrong.extend(
                    why.map(|why| ((lease, change.position), format!("{}: {why}", change.key))),
                );
            }
        }
        tested.expired = expired.len();
        wrong.into_values().collect()
    }

    /// Describes the violation if this lease, which was gone at `position`, expired too early or
    /// was renewed later.
    fn ended_early(&self, lease: u64, position: u64) -> Option<String> {
        let renewals = self.renewals.get(&lease)?;
        if let Some(Renewal { event: late, .. }) = renewals.iter().find(|it| position < it.position)
        {
            return Some(format!(
                "lease {lease} had ended at position {position}, but was renewed: {late}"
            ));
        }
        let Renewal { end_ns, event: renewal, .. } = renewals.iter().max_by_key(|it| it.end_ns)?;
        let known = self.known.first(position);
        let is_revoked =
            self.revoked_ns.get(&lease).is_some_and(|revoked_ns| *revoked_ns <= known.return_ns);
        let early_ms = end_ns.saturating_sub(known.return_ns) as f64 / 1e6;
        (known.return_ns < *end_ns && !is_revoked).then(|| {
            format!(
                "lease {lease} had ended at position {position}, {early_ms:.3} ms too early: last \
                 renewed by {renewal}; known from {known}"
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::run::clients::events::event;

    const KEY: &str = "service/1/0";

    fn state(position: u64, value: Option<&str>) -> KeyState {
        KeyState { key: KEY.into(), position, version: 1, value: value.map(str::to_owned) }
    }

    /// Returns the events of a correct run, in which a lease of one second is renewed once and then
    /// expires. Two watchers see its key come and go, and then a read finds nothing.
    fn good() -> Vec<Event> {
        let read = |found| EventKind::Read { key: Some(KEY.into()), found };
        vec![
            event(1, Some(0), 1, 5, EventKind::Grant { ttl_ms: 1_000 }),
            event(
                1,
                Some(2),
                3,
                6,
                EventKind::Put { key: KEY.into(), value: "up".into(), lease: 5 },
            ),
            event(1, Some(500), 510, 7, EventKind::Keep { lease: 5, ttl_ms: 1_000 }),
            event(
                2,
                None,
                511,
                7,
                EventKind::Changes { since: 4, changes: vec![state(6, Some("up"))] },
            ),
            event(
                3,
                None,
                1_501,
                9,
                EventKind::Changes {
                    since: 4,
                    changes: vec![state(6, Some("up")), state(9, None)],
                },
            ),
            event(
                2,
                None,
                1_502,
                9,
                EventKind::Changes { since: 7, changes: vec![state(9, None)] },
            ),
            event(4, Some(1_503), 1_504, 9, read(vec![])),
            event(4, None, 1_505, 8, read(vec![state(6, Some("up"))])),
            event(1, Some(1_506), 1_507, 10, EventKind::Refused { lease: 5 }),
        ]
    }

    fn wrong(events: &[Event]) -> String {
        let mut found = Findings::default();
        judge(events, &mut found);
        found.all.into_iter().map(|finding| finding.why + "\n").collect()
    }

    #[test]
    fn a_key_that_expires_with_its_lease_is_no_violation() {
        let mut found = Findings::default();
        let tested = judge(&good(), &mut found);
        assert_eq!((tested, found.all.len()), (Tested { renewals: 2, changes: 2, expired: 1 }, 0));
    }

    #[test]
    fn early_expiries_wrong_watch_events_and_stale_reads_are_violations() {
        type Change = fn(&mut Vec<Event>);
        let cases: [(Change, &str); 10] = [
            (
                |events| events[2].what = EventKind::Keep { lease: 5, ttl_ms: 1_100 },
                "service/1/0: lease 5 had ended at position 9, 99.000 ms too early",
            ),
            (
                |events| events[8].what = EventKind::Keep { lease: 5, ttl_ms: 1_000 },
                "lease 5 had ended at position 9, but was renewed: keep of client 1",
            ),
            (
                |events| events[5].what = EventKind::Changes { since: 7, changes: vec![] },
                "the changes at 9 are wrong",
            ),
            (
                |events| {
                    events[5].what = EventKind::Changes {
                        since: 6,
                        changes: vec![state(6, Some("up")), state(9, None)],
                    }
                },
                "the changes at 9 are wrong",
            ),
            (
                |events| {
                    events[5].what =
                        EventKind::Changes { since: 7, changes: vec![state(9, None); 2] }
                },
                "has an extra",
            ),
            (
                |events| events[5].what = EventKind::Changes { since: 9, changes: vec![] },
                "did not advance past 9",
            ),
            (|events| events[7].position = Some(9), "exists at 9"),
            (|events| events[6].position = Some(8), "is stale: it was sent after"),
            (
                |events| {
                    events[7].what =
                        EventKind::Read { key: None, found: vec![state(6, Some("down"))] }
                },
                "but the last write was",
            ),
            (
                |events| events[7].what = EventKind::Read { key: None, found: vec![] },
                "exists at 8 (watch of client 3",
            ),
        ];
        for (number, (change, with_message)) in cases.into_iter().enumerate() {
            let mut events = good();
            change(&mut events);
            let wrong = wrong(&events);
            assert!(wrong.contains(with_message), "{number}: {with_message}: {wrong:?}");
        }
    }

    #[test]
    fn revoking_a_lease_before_its_ttl_is_no_violation() {
        let mut events = good();
        events[2].what = EventKind::Keep { lease: 5, ttl_ms: 60_000 };
        events.push(event(1, Some(1_499), 1_500, 9, EventKind::Revoke { lease: 5 }));
        assert_eq!(wrong(&events), "no lease was renewed, or no key has expired\n");
    }
}
