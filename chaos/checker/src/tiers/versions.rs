//! Checks the key versions that the store reported. The version of a key grows by one with every
//! write and never repeats. A deleted key that is created again continues above all its earlier
//! versions; how far above depends on the store, which may have one counter for all deleted keys.
//! Before the first delete, a version is the number of writes.
//!
//! A given order limits the possible versions from both sides, up to the writes of unknown outcome.
//! Without an order the clock does that, and a version is a position among the writes of its key.

use std::ops::RangeInclusive;

use crate::model::{Action, Event, Key, Prepared, returned_before};
use crate::tiers::order::{self, Ranked};
use crate::tiers::place::OrderedEvent;
use crate::verdict::{Anomaly, Explanation, OPS_MAX, Violation};

/// The effect of an event on the version of its key.
#[derive(Default)]
struct Effect {
    /// Whether the key certainly did not exist before the event.
    absent_before: bool,
    writes: bool,
    may_write: bool,
    /// Whether the key certainly does not exist after the event.
    absent_after: bool,
    /// Whether the key certainly exists after the event.
    exists: bool,
}

fn effect(action: &Action<'_>) -> Effect {
    let none = Effect::default();
    match action {
        Action::Put { .. } | Action::Append { .. } => Effect { writes: true, exists: true, ..none },
        Action::Cas { expect, swapped: Some(true), .. } => {
            Effect { absent_before: expect.is_none(), writes: true, exists: true, ..none }
        }
        Action::Cas { expect, swapped: Some(false), .. } => {
            Effect { exists: expect.is_none(), ..none }
        }
        Action::Cas { swapped: None, .. } => Effect { may_write: true, ..none },
        Action::Read { found, .. } => {
            Effect { absent_after: found.is_none(), exists: found.is_some(), ..none }
        }
        Action::Delete { .. } => Effect { absent_after: true, ..none },
        Action::Scan { .. } | Action::Many(_) => none,
    }
}

/// Returns the key version that the event's answer reported. Deletes, scans and unanswered
/// operations have none.
fn claimed(event: &Event<'_>) -> Option<u64> {
    event.version.filter(|_| {
        event.end != u64::MAX
            && !matches!(event.action, Action::Delete { .. } | Action::Scan { .. })
    })
}

fn can_delete(action: &Action<'_>) -> bool {
    matches!(action, Action::Delete { existed: None | Some(true), .. })
}

fn can_write(action: &Action<'_>) -> bool {
    !action.only_reads() && !matches!(action, Action::Delete { .. })
}

/// An upper bound, over time, on the version that any key can have.
pub(crate) struct Ceiling {
    /// The call time of the first delete that may have removed a key: before it, new keys begin at
    /// 1.
    first_delete: u64,
    /// The call times of all writes, in order: each write raises the highest version by at most
    /// one.
    writes: Vec<u64>,
}

impl Ceiling {
    pub(crate) fn new(prepared: &Prepared<'_>) -> Ceiling {
        let parts = || {
            prepared
                .events
                .iter()
                .flat_map(|event| event.action.parts().iter().map(|part| (event.call, part)))
        };
        let first_delete =
            parts().find(|(_, part)| can_delete(part)).map_or(u64::MAX, |(call, _)| call);
        Ceiling {
            first_delete,
            writes: parts().filter(|(_, part)| can_write(part)).map(|(call, _)| call).collect(),
        }
    }

    /// Returns the highest possible version for events that took effect by `deadline`. Returns
    /// `None` if no key can have been deleted by then.
    fn at(&self, deadline: u64) -> Option<u64> {
        let can_be_deleted = !returned_before(deadline, self.first_delete);
        can_be_deleted
            .then(|| self.writes.partition_point(|call| !returned_before(deadline, *call)) as u64)
    }
}

/// A summary of the writes that have neither an answer nor a log position, and that may have taken
/// effect before some event.
#[derive(Clone, Copy, Default)]
pub(crate) struct Unplaced {
    writes: u64,
    is_deleted: bool,
}

/// The range of versions that a key can have, which is updated while its events are replayed in log
/// order.
#[derive(Clone, Default)]
pub(crate) struct VersionBounds {
    least: u64,
    /// The highest version that the key can have if no write of unknown outcome took effect.
    most: u64,
    /// The number of compare-and-swaps so far of which it is unknown whether they swapped.
    possible_swaps: u64,
    /// Whether the key certainly exists.
    exists: bool,
}

impl VersionBounds {
    /// Advances the range of the key's possible versions past `event`. If the event's reported
    /// version is impossible, returns the possible ones.
    pub(crate) fn misfit(
        &mut self,
        event: &Event<'_>,
        deadline: u64,
        unplaced: Unplaced,
        ceiling: &Ceiling,
    ) -> Option<RangeInclusive<u64>> {
        let effect = effect(&event.action);
        let was_there = self.exists && !effect.absent_before && !unplaced.is_deleted;
        let ceiling = ceiling.at(deadline);
        if !was_there {
            self.most = self.most.max(ceiling.unwrap_or_default());
        }
        self.least += u64::from(effect.writes);
        self.most += u64::from(effect.writes);
        self.possible_swaps += u64::from(effect.may_write);
        self.exists = effect.exists || was_there && !effect.absent_after;
        let claimed = claimed(event)?;
        if claimed == 0 && !self.exists {
            return None;
        }
        let most =
            (self.most + self.possible_swaps + unplaced.writes).min(ceiling.unwrap_or(u64::MAX));
        let possible = if effect.absent_after { 0..=0 } else { self.least.max(1)..=most };
        if !possible.contains(&claimed) {
            return Some(possible);
        }
        self.least = claimed;
        self.most = self.most.min(claimed);
        self.exists = true;
        None
    }
}

/// Finds the first event in `order` that reports an impossible key version, and returns its index
/// with the range of possible versions. All events must be on one key.
pub(crate) fn misfit(
    order: &[OrderedEvent<'_>],
    uncertain_writes: &[&Event<'_>],
    ceiling: &Ceiling,
) -> Option<(usize, RangeInclusive<u64>)> {
    // Both in order of the calls.
    let (deletes, writes): (Vec<&Event<'_>>, Vec<&Event<'_>>) = uncertain_writes
        .iter()
        .copied()
        .partition(|maybe| matches!(maybe.action, Action::Delete { .. }));
    let mut called = 0;
    let mut known = VersionBounds::default();
    order.iter().enumerate().find_map(|(at, next)| {
        while writes.get(called).is_some_and(|write| !returned_before(next.deadline, write.call)) {
            called += 1;
        }
        let is_deleted =
            deletes.first().is_some_and(|delete| !returned_before(next.deadline, delete.call));
        let possible = known.misfit(
            &next.event,
            next.deadline,
            Unplaced { writes: called as u64, is_deleted },
            ceiling,
        )?;
        Some((at, possible))
    })
}

/// Returns a violation if the versions that were reported for a key contradict the real-time order
/// of its operations.
pub(crate) fn contradiction(
    prepared: &Prepared<'_>,
    key: Key,
    events: &[Event<'_>],
    ceiling: &Ceiling,
) -> Option<Box<Violation>> {
    let reported: Vec<(u64, usize)> = events
        .iter()
        .enumerate()
        .filter_map(|(index, event)| Some((claimed(event)?, index)))
        .collect();
    if reported.is_empty() {
        return None;
    }
    let violation = |anomaly, ops: &[usize], why: &[Explanation]| {
        Some(Violation::new(prepared.recording, anomaly, Some(prepared.keys[key]), ops, why))
    };
    let writes: Vec<&Event<'_>> = events.iter().filter(|event| can_write(&event.action)).collect();
    let is_deleted = events.iter().any(|event| can_delete(&event.action));
    let mut sure: Vec<&Event<'_>> =
        events.iter().filter(|event| !event.maybe && effect(&event.action).writes).collect();
    sure.sort_by_key(|event| event.end);
    for (claimed, index) in &reported {
        let event = &events[*index];
        let effect = effect(&event.action);
        if *claimed == 0 && is_deleted && !effect.exists {
            continue;
        }
        let own = writes.partition_point(|write| !returned_before(event.end, write.call));
        let most = ceiling.at(event.end).unwrap_or(own as u64);
        if *claimed > most {
            let ops: Vec<usize> = [event.id]
                .into_iter()
                .chain(writes[..own].iter().rev().map(|write| write.id).take(OPS_MAX - 1))
                .collect();
            let why = Explanation::Of(
                event.id,
                format!(
                    "reports version {claimed}, but at most {most} writes can have happened by then"
                ),
            );
            return violation(Anomaly::Duplicate, &ops, &[why]);
        }
        let completed = sure.partition_point(|write| returned_before(write.end, event.call));
        let least = (completed as u64 + u64::from(effect.writes)).max(u64::from(effect.exists));
        if *claimed < least {
            let ops: Vec<usize> = [event.id]
                .into_iter()
                .chain(sure[..completed].iter().rev().map(|write| write.id).take(OPS_MAX - 1))
                .collect();
            let why = Explanation::Of(
                event.id,
                format!(
                    "reports version {claimed}, but at least {least} writes had happened by then"
                ),
            );
            return violation(Anomaly::LostWrite, &ops, &[why]);
        }
    }
    // If the key was deleted at some time, version 0 is possible at any moment.
    let reported = reported.into_iter().filter(|(claimed, _)| *claimed > 0 || !is_deleted);
    let mut ranked: Vec<Ranked> = reported
        .map(|(claimed, index)| Ranked {
            state: claimed,
            is_read: !effect(&events[index].action).writes,
            index,
        })
        .collect();
    ranked.sort_unstable();
    if let Some([one, other]) = order::conflicting_writes(&ranked) {
        let why = Explanation::Text(format!(
            "Both created version {}, but versions are unique",
            one.state
        ));
        return violation(Anomaly::Fork, &[events[one.index].id, events[other.index].id], &[why]);
    }
    let (behind, ahead) = order::contradiction(events, ranked)?;
    let behind = &events[behind];
    let ahead = &events[ahead];
    let says = |event: &Event<'_>| {
        Explanation::Of(event.id, format!("reports version {}", event.version.unwrap_or_default()))
    };
    let why = [Explanation::Before(behind.id, ahead.id), says(behind), says(ahead)];
    violation(order::name(behind, ahead), &[ahead.id, behind.id], &why)
}
