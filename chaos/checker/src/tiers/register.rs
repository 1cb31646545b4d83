//! Checks keys that are only put, with unique values: every read identifies its write, so no search
//! is necessary (Gibbons and Korach, "Testing Shared Memories", 1997).
//!
//! In any valid order a write and its reads are adjacent. So one value must come before another if
//! one operation on the first had returned before one on the second was called. The recording is
//! linearizable unless two values must each come before the other.

use std::collections::HashMap;

use crate::model::{Action, Event, Key, Prepared, returned_before};
use crate::recording::Call;
use crate::verdict::{Anomaly, Explanation, Violation, show_value};
use crate::{Judged, Refused};

/// The span of time that the put of one value and all reads of that value cover.
struct Zone {
    write: usize,
    is_read: bool,
    /// The index of the operation on this value that returned first.
    first_returned: usize,
    /// The index of the operation on this value that was called last.
    last_called: usize,
}

struct Case<'a, 'r> {
    prepared: &'a Prepared<'r>,
    key: Key,
    events: &'a [Event<'r>],
}

/// Decides whether a key is linearizable, provided that it has only reads and puts of unique
/// values. Any other key is `Undecided`.
pub(crate) fn judge(
    prepared: &Prepared<'_>,
    key: Key,
    events: &[Event<'_>],
    refused: &[Refused<'_>],
) -> Judged {
    let mut zones: Vec<Zone> = Vec::new();
    let mut of_value: HashMap<&[u8], usize> = HashMap::new();
    for (index, event) in events.iter().enumerate() {
        match event.action {
            Action::Put { value, .. } => {
                if of_value.insert(value, zones.len()).is_some() {
                    return Judged::Undecided;
                }
                zones.push(Zone {
                    write: index,
                    is_read: false,
                    first_returned: index,
                    last_called: index,
                });
            }
            Action::Read { .. } => {}
            _ => return Judged::Undecided,
        }
    }
    let case = Case { prepared, key, events };
    match case.judge(&mut zones, &of_value, refused) {
        Some(violation) => Judged::Broken(violation),
        None => Judged::Fits,
    }
}

impl<'r> Case<'_, 'r> {
    fn precedes(&self, first: usize, second: usize) -> bool {
        returned_before(self.events[first].end, self.events[second].call)
    }

    fn found(&self, event: usize) -> Option<&'r [u8]> {
        match self.events[event].action {
            Action::Read { found, .. } => found,
            Action::Put { value, .. } => Some(value),
            _ => None,
        }
    }

    fn judge(
        &self,
        zones: &mut Vec<Zone>,
        of_value: &HashMap<&[u8], usize>,
        refused: &[Refused<'_>],
    ) -> Option<Box<Violation>> {
        let mut last_absent: Option<usize> = None;
        for (index, event) in self.events.iter().enumerate() {
            let Action::Read { found, .. } = event.action else { continue };
            let Some(value) = found else {
                last_absent = Some(index); // events are in order of their calls
                continue;
            };
            let Some(zone) = of_value.get(value) else { return Some(self.phantom(index, refused)) };
            let zone = &mut zones[*zone];
            if self.precedes(index, zone.write) {
                let read = event.id;
                let write = self.events[zone.write].id;
                let why = [
                    Explanation::Before(read, write),
                    Explanation::Of(read, "read it before anybody wrote it".into()),
                ];
                return Some(self.violation(Anomaly::PhantomValue, &[read, write], &why));
            }
            zone.is_read = true;
            if event.end < self.events[zone.first_returned].end {
                zone.first_returned = index;
            }
            if event.call >= self.events[zone.last_called].call {
                zone.last_called = index;
            }
        }
        // A write of unknown outcome that no read shows can be treated as not done.
        zones.retain(|zone| zone.is_read || self.events[zone.write].end != u64::MAX);
        if let Some(absent) = last_absent
            && let Some(zone) = zones.iter().min_by_key(|zone| self.events[zone.first_returned].end)
            && self.precedes(zone.first_returned, absent)
        {
            return Some(self.order_violation(zones, zone, absent, None));
        }
        // If one operation on a value had returned before another was called, the value excludes
        // all others in between. The rest fit anywhere.
        let (mut closed, open): (Vec<&Zone>, Vec<&Zone>) =
            zones.iter().partition(|zone| self.precedes(zone.first_returned, zone.last_called));
        closed.sort_by_key(|zone| self.events[zone.first_returned].end);
        let pair = closed
            .windows(2)
            .map(|pair| (pair[0], pair[1]))
            .find(|(a, b)| self.precedes(b.first_returned, a.last_called));
        let pair = pair.or_else(|| {
            open.into_iter().find_map(|zone| {
                let before = closed
                    .partition_point(|other| self.precedes(other.first_returned, zone.last_called));
                let other = *closed[..before].last()?;
                self.precedes(zone.first_returned, other.last_called).then_some((other, zone))
            })
        });
        let (a, b) = pair?;
        // Each must come before the other. The explanation uses the read that is too old, if
        // possible the one whose write came first.
        let score = |old: &Zone, new: &Zone| {
            let is_read = old.last_called != old.write;
            (is_read, self.precedes(old.write, new.write), new.first_returned == new.write)
        };
        let (old, new) = if score(a, b) >= score(b, a) { (a, b) } else { (b, a) };
        Some(self.order_violation(zones, new, old.last_called, Some(old)))
    }

    /// Builds the violation for a `read` that returned the overwritten value `old` (`None`: no such
    /// key), although a put or read of the later value `new` had already returned.
    fn order_violation(
        &self,
        zones: &[Zone],
        new: &Zone,
        read: usize,
        old: Option<&Zone>,
    ) -> Box<Violation> {
        let id = |index: usize| self.events[index].id;
        let mut ops = vec![id(read), id(new.first_returned), id(new.write)];
        let mut why = Vec::new();
        if let Some(old) = old {
            ops.extend([id(old.write), id(old.first_returned), id(new.last_called)]);
            why.push(Explanation::Before(id(old.first_returned), id(new.last_called)));
            let old = show_value(self.found(old.write));
            let new = show_value(self.found(new.write));
            why.push(Explanation::Text(format!("So {old} was written before {new}")));
        }
        why.push(Explanation::Before(id(new.first_returned), id(read)));
        let anomaly = if new.first_returned != new.write {
            why.push(Explanation::Of(
                id(new.first_returned),
                format!("read {}", show_value(self.found(new.write))),
            ));
            Anomaly::NonMonotonicRead
        } else if !new.is_read && !self.is_overwritten(zones, new) {
            why.push(Explanation::Text(format!(
                "No read ever showed {}",
                show_value(self.found(new.write))
            )));
            Anomaly::LostWrite
        } else {
            Anomaly::StaleRead
        };
        why.push(Explanation::Of(id(read), format!("still read {}", show_value(self.found(read)))));
        self.violation(anomaly, &ops, &why)
    }

    /// Returns whether some read returned a different value whose put may have overwritten the
    /// value of `zone`.
    fn is_overwritten(&self, zones: &[Zone], zone: &Zone) -> bool {
        zones.iter().any(|other| {
            other.is_read
                && other.write != zone.write
                && !self.precedes(other.write, zone.write)
                && self.precedes(zone.write, other.last_called)
        })
    }

    fn phantom(&self, read: usize, refused: &[Refused<'_>]) -> Box<Violation> {
        let id = self.events[read].id;
        let found = self.found(read).unwrap_or_default();
        let by = refused
            .iter()
            .find(|(_, write)| matches!(write, Call::Put { value, .. } if value == found))
            .map(|(id, _)| *id);
        let like =
            if by.is_none() { self.prepared.most_similar_write(self.key, found) } else { None };
        let mut why = vec![match by {
            Some(_) => Explanation::Of(id, "read the value of a put that was refused".into()),
            None => Explanation::Of(id, "read a value that no client wrote".into()),
        }];
        why.extend(like.map(|like| Explanation::Of(like, "wrote the most similar value".into())));
        let ops: Vec<usize> = [id].into_iter().chain(by).chain(like).collect();
        self.violation(Anomaly::PhantomValue, &ops, &why)
    }

    fn violation(&self, anomaly: Anomaly, ops: &[usize], why: &[Explanation]) -> Box<Violation> {
        Violation::new(
            self.prepared.recording,
            anomaly,
            Some(self.prepared.keys[self.key]),
            ops,
            why,
        )
    }
}
