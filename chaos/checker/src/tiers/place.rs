//! Inserts writes of unknown outcome into a given order of all other events: only where an answer
//! needs one, and as late as possible.
//!
//! A step is the next event of the order, or a write that may have happened. If an answer matches
//! the present value, no such write is needed before it. If it does not, only writes that bring the
//! value nearer to the answer are tried. The remaining choice is small: between which events each
//! append took effect.

use std::collections::HashSet;

use crate::model::{Action, Event, Key, Model, Undo, hash_number, returned_before};
use crate::tiers::search::previous_duplicates;

pub(crate) enum Placed {
    Fits,
    /// Some answer stays impossible, wherever the writes of unknown outcome are inserted. This
    /// holds the index of the furthest event whose answer was impossible, and the value of the key
    /// there.
    Stuck(usize, Option<Vec<u8>>),
    GaveUp,
}

/// An event with a known place in the log order, and the conditions under which a write of unknown
/// outcome may be inserted before it.
pub(crate) struct OrderedEvent<'r> {
    pub(crate) event: Event<'r>,
    /// The time by which a write must have been called to be placed before this event. It is the
    /// earliest return of this event and all later ones, on any key.
    pub(crate) deadline: u64,
    /// Whether this event and the previous one are parts of one atomic operation, so that no write
    /// comes between them.
    pub(crate) is_joined: bool,
}

struct Frame {
    /// The index of the next event to replay in the fixed order.
    at: usize,
    /// The next alternative that the search tries here: 0 applies the next event of the fixed
    /// order, and `n` inserts the write of unknown outcome with index `n - 1`.
    choice: usize,
    done: Option<(Option<usize>, Undo)>,
}

/// Searches for a way to insert writes of unknown outcome into the fixed `order` so that all
/// answers become possible. All events are on `key`.
pub(crate) fn place(
    key: Key,
    order: &[OrderedEvent<'_>],
    uncertain_writes: &[&Event<'_>],
    steps_max: u64,
) -> Placed {
    let mut model = Model::new(key..key + 1);
    let mut used = vec![false; uncertain_writes.len()];
    let mut used_hash = 0u128;
    let mut seen = HashSet::new();
    let duplicate = previous_duplicates(uncertain_writes.iter().copied());
    let is_cas = |write: usize| matches!(uncertain_writes[write].action, Action::Cas { .. });
    let mut cas_left = (0..uncertain_writes.len()).filter(|write| is_cas(*write)).count();
    let mut stuck_at = 0;
    let mut stuck_value = None;
    let mut steps = 0;
    let ahead = look_ahead(order);
    let may_only_append =
        uncertain_writes.iter().all(|maybe| matches!(maybe.action, Action::Append { .. }));
    let mut stack = vec![Frame { at: 0, choice: 0, done: None }];
    while let Some(frame) = stack.last_mut() {
        if let Some((write, undo)) = frame.done.take() {
            model.undo(undo);
            if let Some(write) = write {
                used[write] = false;
                cas_left += usize::from(is_cas(write));
                used_hash ^= hash_number(write as u128 + 1);
            }
        }
        let Some(next) = order.get(frame.at) else { return Placed::Fits };
        let choice = frame.choice;
        frame.choice += 1;
        steps += 1;
        if steps > steps_max {
            return Placed::GaveUp;
        }
        let mut forward = frame.at;
        if choice == 0 {
            let Some(undo) = model.apply(&next.event.action) else {
                if stuck_at <= frame.at {
                    stuck_at = frame.at;
                    stuck_value = model.value(key).map(Into::into);
                }
                continue;
            };
            // The event that will show this append is known, so a wrong position is detected here,
            // not only after all possible later steps.
            if may_only_append
                && let Action::Append { .. } = next.event.action
                && let Lookahead::Found(shown, found) = ahead[frame.at]
                && !model.value(key).is_some_and(|value| found.starts_with(value))
            {
                if stuck_at <= shown {
                    stuck_at = shown;
                    stuck_value = model.value(key).map(Into::into);
                }
                model.undo(undo);
                continue;
            }
            forward += 1;
            frame.done = Some((None, undo));
        } else {
            let Some(maybe) = uncertain_writes.get(choice - 1).filter(|_| !next.is_joined) else {
                stack.pop();
                continue;
            };
            let write = choice - 1;
            let duplicate_is_left = duplicate[write].is_some_and(|other| !used[other]);
            if used[write]
                || duplicate_is_left
                || returned_before(next.deadline, maybe.call)
                || !helps(&model, &next.event.action, ahead[frame.at])
            {
                continue;
            }
            let Some(undo) = model.apply(&maybe.action) else { continue };
            // A cas can replace any value. Without one, only appends that keep the present value as
            // a prefix can follow.
            if !undo.changed()
                || !(cas_left > 0 || leads_to(&model, key, &next.event.action, ahead[frame.at]))
            {
                model.undo(undo);
                continue;
            }
            used[write] = true;
            cas_left -= usize::from(is_cas(write));
            used_hash ^= hash_number(write as u128 + 1);
            frame.done = Some((Some(write), undo));
        }
        if uncertain_writes.is_empty()
            || seen.insert(hash_number(model.hash() ^ hash_number(used_hash ^ forward as u128)))
        {
            stack.push(Frame { at: forward, choice: 0, done: None });
        }
    }
    Placed::Stuck(stuck_at, stuck_value)
}

/// What is known about the next event that observes the result of a run of appends.
#[derive(Clone, Copy)]
enum Lookahead<'r> {
    /// No event observes the appends: the value is replaced before, or the order ends.
    Unobserved,
    /// The next event that observes the key has this index in the order, and found this value.
    Found(usize, &'r [u8]),
    /// An event observes the key, but its answer gives no value to compare with.
    Unknown,
}

/// Returns, for each event in `order`, what the next event other than an append reveals about the
/// key's value.
fn look_ahead<'r>(order: &[OrderedEvent<'r>]) -> Vec<Lookahead<'r>> {
    let mut ahead = vec![Lookahead::Unobserved; order.len()];
    for at in (1..order.len()).rev() {
        ahead[at - 1] = match order[at].event.action {
            Action::Append { .. } => ahead[at],
            Action::Read { found: Some(found), .. }
            | Action::Cas { expect: Some(found), swapped: Some(true), .. } => {
                Lookahead::Found(at, found)
            }
            Action::Put { .. } | Action::Delete { .. } => Lookahead::Unobserved,
            Action::Read { .. } | Action::Cas { .. } | Action::Scan { .. } | Action::Many(_) => {
                Lookahead::Unknown
            }
        };
    }
    ahead
}

/// Returns whether inserting an uncertain write before `action` could help to explain an answer. If
/// the event is possible without it, or replaces the value, the write may as well come later or
/// never.
fn helps(model: &Model, action: &Action<'_>, ahead: Lookahead<'_>) -> bool {
    match action {
        Action::Read { key, found } => model.value(*key) != *found,
        Action::Delete { key, existed } => {
            existed.is_some_and(|existed| existed != model.value(*key).is_some())
        }
        Action::Cas { key, expect, swapped: Some(swapped), .. } => {
            *swapped != (model.value(*key) == *expect)
        }
        Action::Append { .. } => !matches!(ahead, Lookahead::Unobserved),
        Action::Cas { swapped: None, .. } => true,
        Action::Put { .. } | Action::Scan { .. } | Action::Many(_) => false,
    }
}

/// Returns whether the current value of `key` is a prefix of the value that `action` found or, if
/// `action` is an append, that the next read found. Returns true if no such value is known.
fn leads_to(model: &Model, key: Key, action: &Action<'_>, ahead: Lookahead<'_>) -> bool {
    let needs = match (action, ahead) {
        (Action::Read { found, .. }, _) => found,
        (Action::Cas { expect, swapped: Some(true), .. }, _) => expect,
        (Action::Append { .. }, Lookahead::Found(_, found)) => &Some(found),
        _ => return true,
    };
    match (needs, model.value(key)) {
        (Some(needs), Some(value)) => needs.starts_with(value),
        (None, None) | (Some(_), None) => true,
        (None, Some(_)) => false,
    }
}
