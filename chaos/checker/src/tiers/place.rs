//! Inserts writes of unknown outcome into a given order of all other events: only where an answer
//! needs one, and as late as possible.
//!
//! A step is the next event of the order, or a write that may have happened. If an answer matches
//! the present value, no such write is needed before it. If it does not, only writes that bring the
//! value nearer to the answer are tried. The remaining choice is small: between which events each
//! append took effect.

use std::collections::HashSet;

use crate::model::{Action, Event, Key, Model, Undo, over_before, spread};
use crate::tiers::search::twins;

pub(crate) enum Placed {
    Fits,
    /// No placement explains all answers. This holds the index of the furthest event whose answer
    /// was impossible, and the value of the key there.
    Stuck(usize, Option<Vec<u8>>),
    GaveUp,
}

/// An event whose place in the order is fixed, with the limits on inserting a write before it.
pub(crate) struct Next<'h> {
    pub(crate) event: Event<'h>,
    /// The earliest end of this event and all later ones, on any key: all events before it must
    /// have been called by then.
    pub(crate) over: u64,
    /// Whether this event and the previous one are parts of one atomic operation, so that no write
    /// comes between them.
    pub(crate) is_joined: bool,
}

struct Frame {
    /// The number of events of the order that are done.
    at: usize,
    /// The next alternative to try: 0 is the next event of the order, and `n` is uncertain write `n
    /// - 1`.
    choice: usize,
    done: Option<(Option<usize>, Undo)>,
}

/// Searches for places in `order` at which the uncertain writes `maybes` explain all answers. All
/// events are on `key`.
pub(crate) fn place(key: Key, order: &[Next<'_>], maybes: &[&Event<'_>], steps_max: u64) -> Placed {
    let mut model = Model::new(key..key + 1);
    let mut used = vec![false; maybes.len()];
    let mut used_hash = 0u128;
    let mut seen = HashSet::new();
    let twin = twins(maybes.iter().copied());
    let is_cas = |write: usize| matches!(maybes[write].does, Action::Cas { .. });
    let mut cas_left = (0..maybes.len()).filter(|write| is_cas(*write)).count();
    let mut stuck = (0, None);
    let mut steps = 0;
    let ahead = look_ahead(order);
    let may_only_append = maybes.iter().all(|maybe| matches!(maybe.does, Action::Append { .. }));
    let mut stack = vec![Frame { at: 0, choice: 0, done: None }];
    while let Some(frame) = stack.last_mut() {
        if let Some((write, undo)) = frame.done.take() {
            model.undo(undo);
            if let Some(write) = write {
                used[write] = false;
                cas_left += usize::from(is_cas(write));
                used_hash ^= spread(write as u128 + 1);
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
            let Some(undo) = model.apply(&next.event.does) else {
                if stuck.0 <= frame.at {
                    stuck = (frame.at, model.value(key).map(Into::into));
                }
                continue;
            };
            // The event that will show this append is known, so a wrong position is detected here,
            // not only after all possible later steps.
            if let (Action::Append { .. }, Lookahead::Found(shown, found), true) =
                (&next.event.does, ahead[frame.at], may_only_append)
                && !model.value(key).is_some_and(|value| found.starts_with(value))
            {
                if stuck.0 <= shown {
                    stuck = (shown, model.value(key).map(Into::into));
                }
                model.undo(undo);
                continue;
            }
            forward += 1;
            frame.done = Some((None, undo));
        } else {
            let Some(maybe) = maybes.get(choice - 1).filter(|_| !next.is_joined) else {
                stack.pop();
                continue;
            };
            let write = choice - 1;
            let twin_is_left = twin[write].is_some_and(|other| !used[other]);
            if used[write]
                || twin_is_left
                || over_before(next.over, maybe.call)
                || !helps(&model, &next.event.does, ahead[frame.at])
            {
                continue;
            }
            let Some(undo) = model.apply(&maybe.does) else { continue };
            // A cas can replace any value. Without one, only appends that keep the present value as
            // a prefix can follow.
            if !undo.changed()
                || !(cas_left > 0 || leads_to(&model, key, &next.event.does, ahead[frame.at]))
            {
                model.undo(undo);
                continue;
            }
            used[write] = true;
            cas_left -= usize::from(is_cas(write));
            used_hash ^= spread(write as u128 + 1);
            frame.done = Some((Some(write), undo));
        }
        if maybes.is_empty()
            || seen.insert(spread(model.hash() ^ spread(used_hash ^ forward as u128)))
        {
            stack.push(Frame { at: forward, choice: 0, done: None });
        }
    }
    Placed::Stuck(stuck.0, stuck.1)
}

/// What is known about the next event that observes the result of a run of appends.
#[derive(Clone, Copy)]
enum Lookahead<'h> {
    /// No event observes the appends: the value is replaced before, or the order ends.
    Nobody,
    /// The event with this index found this value.
    Found(usize, &'h [u8]),
    /// An event observes the key, but its answer gives no value to compare with.
    Something,
}

/// Returns, for every event, the later event that shows its effect, if there are only appends in
/// between.
fn look_ahead<'h>(order: &[Next<'h>]) -> Vec<Lookahead<'h>> {
    let mut ahead = vec![Lookahead::Nobody; order.len()];
    for at in (1..order.len()).rev() {
        ahead[at - 1] = match order[at].event.does {
            Action::Append { .. } => ahead[at],
            Action::Read { found: Some(found), .. }
            | Action::Cas { expect: Some(found), swapped: Some(true), .. } => {
                Lookahead::Found(at, found)
            }
            Action::Put { .. } | Action::Delete { .. } => Lookahead::Nobody,
            Action::Read { .. } | Action::Cas { .. } | Action::Scan { .. } | Action::Many(_) => {
                Lookahead::Something
            }
        };
    }
    ahead
}

/// Returns whether an additional write before this event can help. If the event is possible without
/// it, or replaces the value, the write may as well come later or never.
fn helps(model: &Model, does: &Action<'_>, ahead: Lookahead<'_>) -> bool {
    match does {
        Action::Read { key, found } => model.value(*key) != *found,
        Action::Delete { key, existed } => {
            existed.is_some_and(|existed| existed != model.value(*key).is_some())
        }
        Action::Cas { key, expect, swapped: Some(swapped), .. } => {
            *swapped != (model.value(*key) == *expect)
        }
        Action::Append { .. } => !matches!(ahead, Lookahead::Nobody),
        Action::Cas { swapped: None, .. } => true,
        Action::Put { .. } | Action::Scan { .. } | Action::Many(_) => false,
    }
}

/// Returns whether appends can still turn the value into the one that the event found.
fn leads_to(model: &Model, key: Key, does: &Action<'_>, ahead: Lookahead<'_>) -> bool {
    let needs = match (does, ahead) {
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
