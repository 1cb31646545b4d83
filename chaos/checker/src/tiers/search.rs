//! The search for an order, for any recording of one key or of keys that are connected by scans.
//!
//! The algorithm is that of Wing and Gong ("Testing and Verifying Concurrent Objects", 1993): an
//! operation may come next if it was called before any remaining one had returned. Try one,
//! continue, and undo it if no order follows. As in Lowe ("Testing for Linearizability", 2017), the
//! operation that returns first is tried first, and a set of operations that has led to the same
//! state before is not tried again.
//!
//! Each write of unknown outcome can double the number of those sets. [`search_with_repeats`]
//! avoids that, at the price of accepting some recordings that are not linearizable.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasherDefault, Hasher};
use std::mem::discriminant;
use std::ops::Range;

use crate::Limits;
use crate::model::{Action, Event, Key, Model, Undo, hash_number, returned_before};
use crate::tiers::visible::Visible;

#[derive(PartialEq, Eq)]
pub(crate) enum Search {
    Fits,
    Impossible,
    TooManySteps,
    TooManyStates,
}

/// A hasher that only folds its input to 64 bits, for keys that are hashes already.
#[derive(Default)]
struct IdentityHasher(u64);

impl Hasher for IdentityHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, bytes: &[u8]) {
        for chunk in bytes.chunks(8) {
            self.0 ^= chunk.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte));
        }
    }
}

/// One level of the depth-first search: the operations that may come next, and how far they have
/// been tried.
struct Frame {
    /// The operations that certainly happened and may come next, ordered by their returns.
    candidates: Vec<usize>,
    next: usize,
    /// This frame's cursor in the circular list of writes of unknown outcome, which are tried after
    /// `candidates`. It starts at the list's head, then names the last write tried, and is `None`
    /// when all were tried.
    maybe: Option<usize>,
    /// The earliest return of a remaining operation. The next operation must have been called by
    /// then.
    first_end: u64,
    /// The operation that led to the next frame, and how to undo it.
    done: Option<(usize, Undo)>,
}

/// The events that the search has not yet put into its order.
struct Remaining<'e, 'r> {
    events: &'e [Event<'r>],
    /// The forward links of two circular lists of the remaining events in order of their calls: one
    /// of the certain and one of the uncertain ones. The last two elements are their heads.
    next: Vec<usize>,
    prev: Vec<usize>,
    is_left: Vec<bool>,
    /// The previous identical write of each uncertain write. The two are interchangeable, so the
    /// later one is tried only after the earlier one.
    duplicate: Vec<Option<usize>>,
    /// The number of remaining events that certainly happened. The search succeeds when it is 0.
    certain_count: usize,
    /// A hash of the set of events that are already in the order.
    hash: u128,
    /// The index of the first read at or after each index, or `None` if the search covers several
    /// keys.
    next_read: Option<Vec<usize>>,
    /// The number of remaining events that can shorten or replace a value.
    resets: usize,
    /// The key and its visible values, if the search covers only one key.
    visible: Option<(Key, Visible<'r>)>,
}

impl<'e, 'r> Remaining<'e, 'r> {
    fn new(events: &'e [Event<'r>], keys: Range<Key>) -> Remaining<'e, 'r> {
        let count = events.len();
        let mut next_read = vec![count; count + 1];
        for index in (0..count).rev() {
            next_read[index] = if matches!(events[index].action, Action::Read { .. }) {
                index
            } else {
                next_read[index + 1]
            };
        }
        let uncertain_writes: Vec<usize> =
            (0..count).filter(|index| events[*index].maybe).collect();
        let mut duplicate = vec![None; count];
        for (index, other) in uncertain_writes
            .iter()
            .zip(previous_duplicates(uncertain_writes.iter().map(|index| &events[*index])))
        {
            duplicate[*index] = other.map(|place| uncertain_writes[place]);
        }
        let mut next: Vec<usize> = (0..count + 2).collect();
        let mut prev = next.clone();
        for (index, event) in events.iter().enumerate() {
            let head = count + usize::from(event.maybe);
            let last = prev[head];
            next[last] = index;
            prev[index] = last;
            next[index] = head;
            prev[head] = index;
        }
        Remaining {
            events,
            next,
            prev,
            is_left: vec![true; count],
            duplicate,
            certain_count: count - uncertain_writes.len(),
            hash: 0,
            next_read: (keys.len() == 1).then_some(next_read),
            visible: (keys.len() == 1).then(|| Some((keys.start, Visible::new(events)?))).flatten(),
            resets: events.iter().filter(|event| resets(&event.action)).count(),
        }
    }

    fn take(&mut self, index: usize) {
        let prev = self.prev[index];
        let next = self.next[index];
        self.next[prev] = next;
        self.prev[next] = prev;
        self.is_left[index] = false;
        self.hash ^= hash_number(index as u128 + 1);
        self.resets -= usize::from(resets(&self.events[index].action));
        self.certain_count -= usize::from(!self.events[index].maybe);
    }

    fn put_back(&mut self, index: usize) {
        let prev = self.prev[index];
        let next = self.next[index];
        self.next[prev] = index;
        self.prev[next] = index;
        self.is_left[index] = true;
        self.hash ^= hash_number(index as u128 + 1);
        self.resets += usize::from(resets(&self.events[index].action));
        self.certain_count += usize::from(!self.events[index].maybe);
    }

    /// Returns a hash of the search's state. States from which the same orders lead on may have the
    /// same hash.
    fn state_hash(&self, model: &Model) -> u128 {
        let is_invisible = self.visible.as_ref().is_some_and(|(key, visible)| {
            model.value(*key).is_some_and(|value| visible.excludes(value))
        });
        self.hash ^ hash_number(if is_invisible { u128::MAX } else { model.hash() })
    }

    /// Returns whether the next remaining read has become impossible: only appends are left, and
    /// the present value is not a prefix of its result.
    fn is_dead_end(&self, model: &Model) -> bool {
        let Some(next_read) = self.next_read.as_ref().filter(|_| self.resets == 0) else {
            return false;
        };
        let head = self.events.len();
        let mut read = next_read[self.next[head]];
        while read < head && !self.is_left[read] {
            read = next_read[read + 1];
        }
        match self.events.get(read).map(|event| &event.action) {
            Some(Action::Read { key, found }) => model.value(*key).is_some_and(|value| {
                !found.unwrap_or_default().starts_with(value) || found.is_none()
            }),
            _ => false,
        }
    }

    /// Returns a frame with the events that may come next, and the number of events examined. If an
    /// event only reads and is possible now, it is the only choice.
    fn frame(&self, model: &mut Model) -> (Frame, u64) {
        let head = self.events.len();
        let mut frame = Frame {
            candidates: Vec::new(),
            next: 0,
            maybe: Some(head + 1),
            first_end: u64::MAX,
            done: None,
        };
        let mut looked_at = 0;
        let mut at = self.next[head];
        while at != head {
            let event = &self.events[at];
            if returned_before(frame.first_end, event.call) {
                break;
            }
            looked_at += 1;
            if event.action.only_reads() {
                if model.apply(&event.action).is_some() {
                    frame.candidates = vec![at];
                    frame.maybe = None;
                    return (frame, looked_at);
                }
            } else {
                frame.candidates.push(at);
            }
            frame.first_end = frame.first_end.min(event.end);
            at = self.next[at];
        }
        frame.candidates.sort_by_key(|index| self.events[*index].end);
        (frame, looked_at)
    }

    /// Returns the next event that a frame has to try. Uncertain events are not stored but searched
    /// again, because many may remain at every step.
    fn following(&self, frame: &mut Frame) -> Option<usize> {
        if let Some(index) = frame.candidates.get(frame.next) {
            frame.next += 1;
            return Some(*index);
        }
        let at = self.next[frame.maybe?];
        let is_candidate =
            self.events.get(at).is_some_and(|event| !returned_before(frame.first_end, event.call));
        frame.maybe = is_candidate.then_some(at);
        frame.maybe
    }
}

/// Returns whether an action can replace or delete a value, as opposed to only extending it.
fn resets(action: &Action<'_>) -> bool {
    action
        .parts()
        .iter()
        .any(|part| matches!(part, Action::Put { .. } | Action::Delete { .. } | Action::Cas { .. }))
}

/// Returns, for each write, the index of the last earlier one with the same effect.
pub(crate) fn previous_duplicates<'e, 'r: 'e>(
    writes: impl Iterator<Item = &'e Event<'r>>,
) -> Vec<Option<usize>> {
    let mut last = HashMap::new();
    let action = |action: &Action<'r>| match *action {
        Action::Put { key, value } => Some((discriminant(action), key, None, value)),
        Action::Append { key, value } => Some((discriminant(action), key, None, value)),
        Action::Delete { key, .. } => Some((discriminant(action), key, None, &b""[..])),
        Action::Cas { key, expect, value, .. } => Some((discriminant(action), key, expect, value)),
        Action::Read { .. } | Action::Scan { .. } | Action::Many(_) => None,
    };
    writes
        .enumerate()
        .map(|(place, write)| action(&write.action).and_then(|action| last.insert(action, place)))
        .collect()
}

/// Searches for an order of `events`, which are in order of their calls.
pub(crate) fn search(events: &[Event<'_>], keys: Range<Key>, limits: &Limits) -> Search {
    Searcher::new(events, keys).run(limits)
}

/// Returns whether `event` is a put, cas or delete of unknown outcome. Repeating those leads to a
/// finite number of values, which is not true of appends.
pub(crate) fn is_repeatable(event: &Event<'_>) -> bool {
    event.maybe && event.action.key().is_some() && resets(&event.action)
}

/// Searches for an order in which repeatable writes may take effect any number of times, so that
/// it need not remember which of them it has used. Every valid order is such an order, so
/// `Impossible` proves a violation. `Fits` proves nothing.
pub(crate) fn search_with_repeats(
    events: &[Event<'_>],
    keys: Range<Key>,
    limits: &Limits,
) -> Search {
    // The first of several identical writes can stand in for the others.
    let mut duplicates =
        previous_duplicates(events.iter().filter(|event| is_repeatable(event))).into_iter();
    let mut events = events.to_vec();
    events.retain(|event| !is_repeatable(event) || duplicates.next().flatten().is_none());
    Searcher { may_repeat: true, ..Searcher::new(&events, keys) }.run(limits)
}

/// A search that can be continued with higher limits.
pub(crate) struct Searcher<'e, 'r> {
    left: Remaining<'e, 'r>,
    model: Model,
    seen: HashSet<u128, BuildHasherDefault<IdentityHasher>>,
    stack: Vec<Frame>,
    steps: u64,
    /// The number of candidates in all frames of `stack`.
    held: usize,
    /// Whether repeatable writes stay in `left` when they take effect.
    may_repeat: bool,
}

impl<'e, 'r> Searcher<'e, 'r> {
    /// Prepares the search for an order of `events`, which are in order of their calls.
    pub(crate) fn new(events: &'e [Event<'r>], keys: Range<Key>) -> Searcher<'e, 'r> {
        let left = Remaining::new(events, keys.clone());
        let mut model = Model::new(keys);
        let (first, steps) = left.frame(&mut model);
        let held = first.candidates.len();
        let seen = HashSet::default();
        Searcher { left, model, seen, stack: vec![first], steps, held, may_repeat: false }
    }

    /// Searches until it has a result, or all runs together have exceeded `limits`.
    pub(crate) fn run(&mut self, limits: &Limits) -> Search {
        let Searcher { left, model, seen, stack, steps, held, may_repeat } = self;
        let events = left.events;
        let is_used_up = |index: usize| !(*may_repeat && is_repeatable(&events[index]));
        while let Some(frame) = stack.last_mut() {
            if left.certain_count == 0 {
                return Search::Fits;
            }
            if *steps > limits.steps_max {
                return Search::TooManySteps;
            }
            if seen.len().max(*held) > limits.states_max {
                return Search::TooManyStates;
            }
            if let Some((index, undo)) = frame.done.take() {
                model.undo(undo);
                if is_used_up(index) {
                    left.put_back(index);
                }
            }
            let Some(index) = left.following(frame) else {
                *held -= frame.candidates.len();
                stack.pop();
                continue;
            };
            *steps += 1;
            if left.duplicate[index].is_some_and(|duplicate| left.is_left[duplicate]) {
                continue;
            }
            let event = &events[index];
            let Some(undo) = model.apply(&event.action) else { continue };
            // An uncertain write that would change nothing now can be done later.
            if event.maybe && !undo.changed() {
                continue;
            }
            if is_used_up(index) {
                left.take(index);
            }
            frame.done = Some((index, undo));
            if !left.is_dead_end(model) && seen.insert(left.state_hash(model)) {
                let (frame, looked_at) = left.frame(model);
                *steps += looked_at;
                *held += frame.candidates.len();
                stack.push(frame);
            }
        }
        Search::Impossible
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(call: u64, end: u64, value: &[u8]) -> Event<'_> {
        let maybe = end == u64::MAX;
        Event {
            id: 0,
            call,
            end,
            maybe,
            position: None,
            version: None,
            action: Action::Put { key: 0, value },
        }
    }

    fn fits(found: &Search) -> bool {
        matches!(found, Search::Fits)
    }

    #[test]
    fn the_search_tries_each_write_of_unknown_outcome_without_storing_it_as_a_candidate() {
        let values: Vec<[u8; 2]> = (0..1000_u16).map(u16::to_be_bytes).collect();
        let mut events: Vec<Event<'_>> =
            values.iter().map(|value| put(1, u64::MAX, value)).collect();
        events.push(put(2, 3, b"known"));
        let (mut frame, _) = Remaining::new(&events, 0..1).frame(&mut Model::new(0..1));
        assert_eq!(frame.candidates, [1000]);
        // And yet each is tried.
        let left = Remaining::new(&events, 0..1);
        assert_eq!(std::iter::from_fn(|| left.following(&mut frame)).count(), 1001);
    }

    #[test]
    fn the_search_gives_up_when_it_exceeds_its_limit_of_steps_or_of_stored_states() {
        // Any order fits, and the first is found with a step for each; 300, then 299 and so on are
        // looked at and held.
        let values: Vec<[u8; 2]> = (0..300_u16).map(u16::to_be_bytes).collect();
        let events: Vec<Event<'_>> = values.iter().map(|value| put(1, 9, value)).collect();
        assert!(fits(&search(&events, 0..1, &Limits { steps_max: 50_000, states_max: 50_000 })));
        assert!(matches!(
            search(&events, 0..1, &Limits { steps_max: 10_000, states_max: 50_000 }),
            Search::TooManySteps
        ));
        assert!(matches!(
            search(&events, 0..1, &Limits { steps_max: 50_000, states_max: 10_000 }),
            Search::TooManyStates
        ));
    }

    /// Finds the only duplicate among a million writes. Comparing all pairs would take hours.
    #[test]
    #[ignore = "full tier"]
    fn identical_writes_among_a_million_are_found_quickly() {
        let values: Vec<[u8; 4]> = (0..1_000_000_u32).map(u32::to_be_bytes).collect();
        let events: Vec<Event<'_>> =
            values.iter().chain(&values[..1]).map(|value| put(1, u64::MAX, value)).collect();
        let previous_duplicates = previous_duplicates(events.iter());
        assert_eq!(
            (
                previous_duplicates[1_000_000],
                previous_duplicates[..1_000_000].iter().flatten().count()
            ),
            (Some(0), 0)
        );
    }
}
