//! Checks keys that are both put and appended to, with unique values. A read is split into words,
//! each from one write, so that a violation can be named exactly.
//!
//! A put replaces the whole value. The reads that begin with it show the appends up to the next
//! put, and each of them must be a prefix of the longest. Violations that are not found here are
//! left to the search.

use std::collections::HashMap;

use crate::model::{Action, Event, Key, Prepared, returned_before};
use crate::recording::Call;
use crate::tiers::append::{Words, Writer};
use crate::verdict::{Anomaly, Explanation, Violation, show, show_value};
use crate::{Judged, Refused};

pub(crate) struct Mixed<'a, 'r> {
    prepared: &'a Prepared<'r>,
    key: Key,
    events: &'a [Event<'r>],
    words: Words,
}

/// The proof that a read misses a write.
pub(crate) struct MissedWrite {
    pub(crate) anomaly: Anomaly,
    /// The ids of the operations that prove the anomaly.
    pub(crate) ops: Vec<usize>,
    pub(crate) why: Vec<Explanation>,
}

pub(crate) fn judge(
    prepared: &Prepared<'_>,
    key: Key,
    events: &[Event<'_>],
    refused: &[Refused<'_>],
) -> Judged {
    match Mixed::new(prepared, key, events, refused).and_then(|mixed| mixed.broken()) {
        Some(violation) => Judged::Broken(violation),
        None => Judged::Undecided,
    }
}

impl<'a, 'r> Mixed<'a, 'r> {
    /// Prepares the check of one key. Returns `None` unless the key has only reads, and puts and
    /// appends of distinguishable values.
    pub(crate) fn new(
        prepared: &'a Prepared<'r>,
        key: Key,
        events: &'a [Event<'r>],
        refused: &[Refused<'_>],
    ) -> Option<Mixed<'a, 'r>> {
        let mut words = Vec::new();
        for (index, event) in events.iter().enumerate() {
            match event.action {
                Action::Put { value, .. } | Action::Append { value, .. } if !value.is_empty() => {
                    words.push((value.to_vec(), Writer::Event(index)))
                }
                Action::Read { found, .. } if found != Some(b"") => {}
                _ => return None,
            }
        }
        for (id, write) in refused {
            match write {
                Call::Put { value, .. } | Call::Append { value, .. } if !value.is_empty() => {
                    words.push((value.clone(), Writer::Refused(*id)))
                }
                _ => {}
            }
        }
        Some(Mixed { prepared, key, events, words: Words::new(words)? })
    }

    fn precedes(&self, first: usize, second: usize) -> bool {
        returned_before(self.events[first].end, self.events[second].call)
    }

    fn is_put(&self, index: usize) -> bool {
        matches!(self.events[index].action, Action::Put { .. })
    }

    fn found(&self, index: usize) -> &'r [u8] {
        match self.events[index].action {
            Action::Read { found, .. } => found.unwrap_or_default(),
            _ => b"",
        }
    }

    fn word(&self, index: usize) -> String {
        match self.events[index].action {
            Action::Put { value, .. } | Action::Append { value, .. } => show(value),
            _ => String::new(),
        }
    }

    fn reads(&self) -> impl Iterator<Item = usize> + '_ {
        (0..self.events.len())
            .filter(|index| matches!(self.events[*index].action, Action::Read { .. }))
    }

    /// Returns the writes whose values make up the result of `read`, if they are unambiguous.
    fn shown(&self, read: usize) -> Option<Vec<usize>> {
        let by_event = |(by, _)| match by {
            Writer::Event(index) => Some(index),
            Writer::Refused(_) => None,
        };
        self.words.split(self.found(read))?.into_iter().map(by_event).collect()
    }

    /// Returns the first write in `shown` if it is a put. `shown` lists the writes that make up the
    /// result of a read.
    fn base(&self, shown: &[usize]) -> Option<usize> {
        shown.first().copied().filter(|first| self.is_put(*first))
    }

    /// Returns a violation that the values of the reads prove. `None` does not mean that the key is
    /// linearizable.
    fn broken(&self) -> Option<Box<Violation>> {
        let mut seen = vec![usize::MAX; self.events.len()];
        let mut longest: HashMap<Option<usize>, usize> = HashMap::new();
        let mut behind_others = None;
        for read in self.reads() {
            let shown = match self.split(read, &mut seen) {
                Ok(shown) => shown,
                Err(violation) => return Some(violation),
            };
            behind_others = behind_others.or_else(|| {
                shown.iter().skip(1).position(|word| self.is_put(*word)).map(|at| (read, at + 1))
            });
            let longest = longest.entry(self.base(&shown)).or_insert(read);
            let one = self.found(*longest);
            let other = self.found(read);
            if !one.starts_with(other) && !other.starts_with(one) {
                return Some(self.fork(*longest, read));
            }
            if one.len() < other.len() {
                *longest = read;
            }
        }
        let (read, at) = behind_others?;
        let shown = self.shown(read)?;
        let before = shown[at - 1];
        let put = shown[at];
        let id = self.events[read].id;
        let before_id = self.events[before].id;
        let put_id = self.events[put].id;
        let mut why = vec![Explanation::Of(
            id,
            format!(
                "shows {} before {}, but the put of the second replaced everything before it",
                self.word(before),
                self.word(put)
            ),
        )];
        let mut ops = vec![id, before_id, put_id];
        let other = longest
            .get(&Some(put))
            .copied()
            .filter(|other| self.shown(*other).is_some_and(|shown| shown.contains(&before)));
        let Some(other) = other else {
            return Some(self.violation(Anomaly::PhantomValue, &ops, &why));
        };
        ops.push(self.events[other].id);
        why.push(Explanation::Of(self.events[other].id, "shows them in the other order".into()));
        Some(self.violation(Anomaly::Fork, &ops, &why))
    }

    /// Splits the result of a read into the writes that made it. Returns a violation if one of them
    /// was called only after the read returned, if it occurs twice, or if their order contradicts
    /// real time.
    fn split(&self, read: usize, seen: &mut [usize]) -> Result<Vec<usize>, Box<Violation>> {
        let id = self.events[read].id;
        let Some(split) = self.words.split(self.found(read)) else {
            return Err(self.violation(
                Anomaly::PhantomValue,
                &[id],
                &[Explanation::Of(id, "shows bytes that no client wrote".into())],
            ));
        };
        let mut shown: Vec<usize> = Vec::with_capacity(split.len());
        let mut last_called: Option<usize> = None;
        for (by, _) in split {
            let index = match by {
                Writer::Event(index) => index,
                Writer::Refused(op) => {
                    let why =
                        Explanation::Of(id, "shows the value of a write that was refused".into());
                    return Err(self.violation(Anomaly::PhantomValue, &[id, op], &[why]));
                }
            };
            let write = self.events[index].id;
            if std::mem::replace(&mut seen[index], read) == read {
                let why = Explanation::Of(
                    id,
                    format!("shows {} twice; it was written once", self.word(index)),
                );
                return Err(self.violation(Anomaly::Duplicate, &[id, write], &[why]));
            }
            if self.precedes(read, index) {
                let why = [
                    Explanation::Before(id, write),
                    Explanation::Of(
                        id,
                        format!("shows {} before any client wrote it", self.word(index)),
                    ),
                ];
                return Err(self.violation(Anomaly::PhantomValue, &[id, write], &why));
            }
            if let Some(before) = last_called.filter(|before| self.precedes(index, *before)) {
                let first = self.events[before].id;
                let why = [
                    Explanation::Before(write, first),
                    Explanation::Of(
                        id,
                        format!("shows {} after {}", self.word(index), self.word(before)),
                    ),
                ];
                return Err(self.violation(Anomaly::ReorderedWrites, &[id, first, write], &why));
            }
            if last_called.is_none_or(|last| self.events[last].call <= self.events[index].call) {
                last_called = Some(index);
            }
            shown.push(index);
        }
        Ok(shown)
    }

    /// Builds the violation for two reads whose results diverge: neither is a prefix of the other,
    /// although both begin with the value of the same put, or both without a put.
    fn fork(&self, one: usize, other: usize) -> Box<Violation> {
        let orders = [one, other].map(|read| self.shown(read).unwrap_or_default());
        let common = orders[0].iter().zip(&orders[1]).take_while(|(a, b)| a == b).count();
        let reads = [one, other].map(|read| self.events[read].id);
        let mut ops = reads.to_vec();
        let mut why = vec![Explanation::Text(format!(
            "Both reads agree on the order of writes up to number {common}"
        ))];
        for (read, order) in reads.into_iter().zip(&orders) {
            if let Some(write) = order.get(common) {
                ops.push(self.events[*write].id);
                why.push(Explanation::Of(read, format!("then shows {}", self.word(*write))));
            }
        }
        why.push(Explanation::Text(
            "An append adds at the end, so a single copy cannot have shown both".into(),
        ));
        self.violation(Anomaly::Fork, &ops, &why)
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

    /// Returns the ids of the writes whose values the read with the id `read` shows.
    pub(crate) fn ops_shown(&self, read: usize) -> Vec<usize> {
        self.index(read)
            .and_then(|read| self.shown(read))
            .unwrap_or_default()
            .into_iter()
            .map(|index| self.events[index].id)
            .collect()
    }

    fn index(&self, op: usize) -> Option<usize> {
        self.reads().find(|read| self.events[*read].id == op)
    }

    /// Looks for a write that the read `op` should show but does not. Returns the anomaly, the
    /// operations that prove it, and the reasons.
    pub(crate) fn missing(&self, op: usize) -> Option<MissedWrite> {
        let read = self.index(op)?;
        let shown = self.shown(read)?;
        let base = self.base(&shown);
        let id = |index: usize| self.events[index].id;
        // An earlier read that shows more appends after the same put.
        let more = self.reads().find_map(|other| {
            let more = self.found(other);
            let later = self.precedes(other, read)
                && more.len() > self.found(read).len()
                && more.starts_with(self.found(read));
            let more = self.shown(other).filter(|more| later && self.base(more) == base)?;
            Some((other, more[shown.len()]))
        });
        if let Some((other, write)) = more {
            let why = vec![
                Explanation::Before(id(other), op),
                Explanation::Of(id(other), format!("shows {}", self.word(write))),
                Explanation::Of(
                    op,
                    format!("no longer shows that, but {}", show_value(Some(self.found(read)))),
                ),
            ];
            let ops = vec![op, id(other), id(write)];
            return Some(MissedWrite { anomaly: Anomaly::NonMonotonicRead, ops, why });
        }
        // The writes that were called after the put had returned, and had returned before the read
        // was called.
        let is_missing = |write: &usize| {
            !matches!(self.events[*write].action, Action::Read { .. })
                && self.precedes(*write, read)
                && base.is_none_or(|base| self.precedes(base, *write))
                && !shown.contains(write)
        };
        let write = (0..self.events.len())
            .filter(is_missing)
            .max_by_key(|write| self.events[*write].end)?;
        let mut why: Vec<Explanation> =
            base.map(|base| Explanation::Before(id(base), id(write))).into_iter().collect();
        why.push(Explanation::Before(id(write), op));
        why.push(Explanation::Of(op, format!("shows nothing of {}", self.word(write))));
        let ops: Vec<usize> = [op, id(write)].into_iter().chain(base.map(id)).collect();
        let is_seen =
            self.reads().any(|other| self.shown(other).is_some_and(|shown| shown.contains(&write)));
        if !is_seen {
            why.push(Explanation::Text("Nor does any other read".into()));
        }
        let anomaly = if is_seen { Anomaly::StaleRead } else { Anomaly::LostWrite };
        Some(MissedWrite { anomaly, ops, why })
    }
}
