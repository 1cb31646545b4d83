//! Checks the order given by the positions: replays it on the model and compares it with the clock.
//!
//! A write is at its position; a read comes after the writes up to its own. A write of unknown
//! outcome without a position is inserted where an answer needs it ([`crate::tiers::place`]). If
//! the replay succeeds, the recording is linearizable, even if the positions were invented: they
//! are only a hint at the order. If it fails, the other tiers find out what was violated.

use std::ops::RangeInclusive;

use crate::limits::Limits;
use crate::model::{Action, Event, Key, Model, Prepared};
use crate::tiers::order::{self, Ranked};
use crate::tiers::place::{OrderedEvent, Placed, place};
use crate::tiers::versions::{self, Ceiling, Unplaced, VersionBounds};
use crate::verdict::{Anomaly, Explanation, Violation, show_against, show_value};

/// The result of replaying a recording in the order of its reported log positions.
pub(crate) enum Witness {
    Fits,
    /// The replay found no contradiction, but proves nothing, because some answers have no log
    /// position.
    MissingPositions,
    Broken {
        violation: Box<Violation>,
        key: Option<Key>,
        /// Whether the violation is proven, wherever the writes of unknown outcome are placed.
        certain: bool,
        /// Whether the log positions contradict real time, each other or the versions, as opposed
        /// to the values that were read.
        by_time: bool,
    },
}

pub(crate) fn witness(prepared: &Prepared<'_>, limits: &Limits) -> Witness {
    let events = &prepared.events;
    let lacks_position = |event: &&Event<'_>| event.position.is_none() && !event.maybe;
    let mut ranked: Vec<Ranked> = Vec::with_capacity(events.len());
    for (index, event) in events.iter().enumerate() {
        if let Some(position) = event.position {
            ranked.push(Ranked { state: position, is_read: event.action.only_reads(), index });
        }
    }
    ranked.sort_unstable();
    let without_position =
        key_set(events.iter().filter(lacks_position).filter(|event| !event.action.only_reads()));
    let replay = Replay { prepared, order: &ranked, without_position };
    if let Some((violation, key)) =
        replay.shared_position().or_else(|| replay.real_time_violation())
    {
        return Witness::Broken { violation, key, certain: true, by_time: true };
    }
    match replay.run(limits) {
        Witness::Fits if events.iter().any(|event| lacks_position(&event)) => {
            Witness::MissingPositions
        }
        said => said,
    }
}

/// Returns the distinct keys of `events`, sorted.
fn key_set<'e, 'r: 'e>(events: impl Iterator<Item = &'e Event<'r>>) -> Vec<Key> {
    let mut keys: Vec<Key> =
        events.flat_map(|event| event.action.parts().iter().filter_map(Action::key)).collect();
    keys.sort_unstable();
    keys.dedup();
    keys
}

struct Replay<'a, 'r> {
    prepared: &'a Prepared<'r>,
    /// The rank and index of each event that has a log position, sorted by rank.
    order: &'a [Ranked],
    /// The keys that cannot be replayed, because an acknowledged write to them has no log position.
    without_position: Vec<Key>,
}

impl<'r> Replay<'_, 'r> {
    fn event(&self, place: usize) -> &Event<'r> {
        &self.prepared.events[self.order[place].index]
    }

    /// Returns a violation, with its key, if two writes report the same log position.
    fn shared_position(&self) -> Option<(Box<Violation>, Option<Key>)> {
        let [first, second] = order::conflicting_writes(self.order)?;
        let one = &self.prepared.events[first.index];
        let other = &self.prepared.events[second.index];
        let why = [Explanation::Text(format!(
            "Both took effect at position {}, so logs differ",
            first.state
        ))];
        Some((
            self.violation(Anomaly::Fork, other.action.key(), &[one.id, other.id], &why),
            other.action.key(),
        ))
    }

    /// Returns a violation, with its key, if the order of the log positions contradicts real time.
    fn real_time_violation(&self) -> Option<(Box<Violation>, Option<Key>)> {
        let (behind, ahead) = order::contradiction(&self.prepared.events, self.order.to_vec())?;
        let behind = &self.prepared.events[behind];
        let ahead = &self.prepared.events[ahead];
        let late = behind.position.unwrap_or_default();
        let early = ahead.position.unwrap_or_default();
        let why = [
            Explanation::Before(behind.id, ahead.id),
            Explanation::Of(behind.id, format!("took effect at position {late}")),
            Explanation::Of(ahead.id, format!("took effect earlier, at {early}")),
        ];
        Some((
            self.violation(
                order::name(behind, ahead),
                ahead.action.key(),
                &[ahead.id, behind.id],
                &why,
            ),
            ahead.action.key(),
        ))
    }

    fn run(&self, limits: &Limits) -> Witness {
        let events = &self.prepared.events;
        let keys = self.prepared.keys.len();
        // Keys with writes without a position are skipped.
        let lacks_position = |key: Key| self.without_position.binary_search(&key).is_ok();
        // Keys with uncertain writes are deferred, because those writes must be placed first.
        let mut deferred_keys = key_set(events.iter().filter(|event| event.maybe));
        deferred_keys.retain(|key| !lacks_position(*key));
        let skip = |key: Key| lacks_position(key) || deferred_keys.binary_search(&key).is_ok();
        let mut deferred_places: Vec<Vec<usize>> = vec![Vec::new(); deferred_keys.len()];
        let mut model = Model::new(0..keys);
        let ceiling = Ceiling::new(self.prepared);
        let mut versions = vec![VersionBounds::default(); keys];
        let mut last_write: Vec<Option<usize>> = vec![None; keys];
        for (place, ranked) in self.order.iter().enumerate() {
            let event = &events[ranked.index];
            if let Action::Scan { from, to, items } = &event.action {
                let range = deferred_keys.partition_point(|key| key < from)
                    ..deferred_keys.partition_point(|key| key < to);
                for places in &mut deferred_places[range] {
                    places.push(place);
                }
                if let Some(key) = model.scan_differs(*from, *to, items, skip) {
                    let read =
                        event.at_key(key).next().expect("a scan reads every key in its range");
                    return self.misfit(key, &read, last_write[key], model.value(key));
                }
                continue;
            }
            // The answers tell what each part did, so each key can be judged alone.
            for part in event.action.parts() {
                let key = part.key().expect("not a scan");
                if lacks_position(key) {
                    continue;
                }
                if let Ok(slot) = deferred_keys.binary_search(&key) {
                    if deferred_places[slot].last() != Some(&place) {
                        deferred_places[slot].push(place);
                    }
                    continue;
                }
                let part = event.part(part.clone());
                if model.apply(&part.action).is_none() {
                    return self.misfit(key, &part, last_write[key], model.value(key));
                }
                if let Some(possible) =
                    versions[key].misfit(&part, event.end, Unplaced::default(), &ceiling)
                {
                    let violation = self.wrong_version(key, &part, last_write[key], &possible);
                    return Witness::Broken {
                        violation,
                        key: Some(key),
                        certain: true,
                        by_time: true,
                    };
                }
                if !part.action.only_reads() {
                    last_write[key] = Some(event.id);
                }
            }
        }
        self.replay_deferred_keys(&deferred_keys, &deferred_places, &ceiling, limits)
    }

    /// Replays the keys that have uncertain writes, inserting those writes where the answers need
    /// them.
    fn replay_deferred_keys(
        &self,
        deferred_keys: &[Key],
        deferred_places: &[Vec<usize>],
        ceiling: &Ceiling,
        limits: &Limits,
    ) -> Witness {
        if deferred_keys.is_empty() {
            return Witness::Fits;
        }
        let mut deadline: Vec<u64> =
            (0..self.order.len()).map(|place| self.event(place).end).collect();
        for place in (1..deadline.len()).rev() {
            deadline[place - 1] = deadline[place - 1].min(deadline[place]);
        }
        // The writes of unknown outcome on each key. Those of a transaction happen together, or not
        // at all.
        let mut uncertain_writes: Vec<Vec<(Event<'_>, bool)>> =
            vec![Vec::new(); deferred_keys.len()];
        for event in self.prepared.events.iter().filter(|event| event.maybe) {
            for part in event.action.parts().iter().filter(|part| !part.only_reads()) {
                if let Some(slot) =
                    part.key().and_then(|key| deferred_keys.binary_search(&key).ok())
                {
                    uncertain_writes[slot]
                        .push((event.part(part.clone()), event.action.key().is_none()));
                }
            }
        }
        let mut open = Witness::Fits;
        for ((key, places), uncertain_writes) in
            deferred_keys.iter().zip(deferred_places).zip(&uncertain_writes)
        {
            let mut order: Vec<OrderedEvent<'_>> = Vec::with_capacity(places.len());
            for place in places {
                let parts = self.event(*place).at_key(*key).enumerate();
                order.extend(parts.map(|(part, event)| OrderedEvent {
                    event,
                    deadline: deadline[*place],
                    is_joined: part > 0,
                }));
            }
            let last_write = |at: usize| {
                order[..at]
                    .iter()
                    .rev()
                    .find(|next| !next.event.action.only_reads())
                    .map(|next| next.event.id)
            };
            let all: Vec<&Event<'_>> = uncertain_writes.iter().map(|(event, _)| event).collect();
            let alone: Vec<&Event<'_>> = uncertain_writes
                .iter()
                .filter(|(_, is_part)| !is_part)
                .map(|(event, _)| event)
                .collect();
            let mut placed = place(*key, &order, &alone, limits.steps_max);
            // If parts of transactions explain the answers of this key, the search must find out
            // whether the whole transactions do.
            if alone.len() < all.len() && !matches!(placed, Placed::Fits) {
                placed = place(*key, &order, &all, limits.steps_max);
                if let Placed::Fits = placed {
                    placed = Placed::GaveUp;
                }
            }
            if let Placed::Stuck(stuck, value) = placed {
                return self.misfit(*key, &order[stuck].event, last_write(stuck), value.as_deref());
            }
            if let Some((at, possible)) = versions::misfit(&order, &all, ceiling) {
                let violation =
                    self.wrong_version(*key, &order[at].event, last_write(at), &possible);
                return Witness::Broken {
                    violation,
                    key: Some(*key),
                    certain: true,
                    by_time: true,
                };
            }
            if let Placed::GaveUp = placed {
                let violation = self.impossible(*key, &order[0].event, None, None);
                open =
                    Witness::Broken { violation, key: Some(*key), certain: false, by_time: false };
            }
        }
        open
    }

    fn misfit(
        &self,
        key: Key,
        event: &Event<'_>,
        last_write: Option<usize>,
        value: Option<&[u8]>,
    ) -> Witness {
        let violation = self.impossible(key, event, last_write, value);
        Witness::Broken { violation, key: Some(key), certain: true, by_time: false }
    }

    /// Builds the violation for an event whose answer is impossible while `key` holds `value`. Of a
    /// multi-key operation, `event` is only the part on this key.
    fn impossible(
        &self,
        key: Key,
        event: &Event<'_>,
        last_write: Option<usize>,
        value: Option<&[u8]>,
    ) -> Box<Violation> {
        let mut ops = vec![event.id];
        ops.extend(last_write);
        let found = event.action.observed_value();
        let was = match (value, found) {
            (Some(value), Some(Some(found))) => show_against(value, found),
            (value, _) => show_value(value),
        };
        let mut why =
            vec![Explanation::Text(format!("By the reported positions, the key held {was}"))];
        let leaves = |action: &Action<'_>| match (action, found) {
            (Action::Put { value, .. } | Action::Cas { value, .. }, Some(Some(found))) => {
                *value == found
            }
            (Action::Append { value, .. }, Some(Some(found))) => found.ends_with(value),
            (Action::Delete { .. }, Some(None)) => true,
            _ => false,
        };
        let source = self
            .prepared
            .events
            .iter()
            .find(|other| other.id != event.id && other.action.on(key).any(leaves));
        let anomaly = match (found, source) {
            (Some(Some(found)), None) => {
                why.push(Explanation::Of(event.id, "found a value that no client wrote".into()));
                if let Some(like) = self.prepared.most_similar_write(key, found) {
                    ops.push(like);
                    why.push(Explanation::Of(like, "wrote the most similar value".into()));
                }
                Anomaly::PhantomValue
            }
            (_, source) => {
                ops.extend(source.map(|source| source.id));
                why.push(Explanation::Of(
                    event.id,
                    "was answered as if the key held another value".into(),
                ));
                match source {
                    Some(source) if source.position > event.position => Anomaly::WrongPosition,
                    _ => Anomaly::StaleRead,
                }
            }
        };
        let whole = self.prepared.events.iter().find(|whole| whole.id == event.id);
        let anomaly = whole.and_then(|whole| whole.action.wrong_condition()).unwrap_or(anomaly);
        self.violation(anomaly, Some(key), &ops, &why)
    }

    /// Builds the violation for an event that reports a version outside the range `possible`.
    fn wrong_version(
        &self,
        key: Key,
        event: &Event<'_>,
        last_write: Option<usize>,
        possible: &RangeInclusive<u64>,
    ) -> Box<Violation> {
        let claimed = event.version.unwrap_or_default();
        let ops: Vec<usize> = [event.id].into_iter().chain(last_write).collect();
        let least = *possible.start();
        let most = *possible.end();
        let known = if least == most {
            format!(
                "reports version {claimed}, but the earlier writes left the key at version {most}"
            )
        } else {
            format!(
                "reports version {claimed}, but the earlier writes left the key at a version from \
                 {least} to {most}"
            )
        };
        let anomaly = if claimed > most { Anomaly::Duplicate } else { Anomaly::LostWrite };
        self.violation(anomaly, Some(key), &ops, &[Explanation::Of(event.id, known)])
    }

    fn violation(
        &self,
        anomaly: Anomaly,
        key: Option<Key>,
        ops: &[usize],
        why: &[Explanation],
    ) -> Box<Violation> {
        Violation::new(
            self.prepared.recording,
            anomaly,
            key.map(|key| self.prepared.keys[key]),
            ops,
            why,
        )
    }
}
