//! Explains why a search found no order: finds the first answer that contradicts the earlier ones,
//! and the few operations that prove it.

use std::ops::Range;

use crate::Limits;
use crate::model::{Action, Event, Key, Prepared};
use crate::recording::Call;
use crate::tiers::mixed::Mixed;
use crate::verdict::{Anomaly, Explanation, OPS_MAX, Violation, show, show_value};

/// The limits of each search that tries to shrink a counterexample.
const LIMITS: Limits = Limits { steps_max: 50_000, states_max: 50_000 };
/// The maximum number of searches for shrinking a counterexample, which bounds the time that an
/// explanation takes.
const TRIES_MAX: usize = 400;

/// Builds the violation for `events`. `impossible` is the test that has proven that they have no
/// valid order.
pub(crate) fn explain(
    prepared: &Prepared<'_>,
    key: Option<Key>,
    events: &[Event<'_>],
    limits: &Limits,
    impossible: impl Fn(&[Event<'_>], &Limits) -> bool,
) -> Box<Violation> {
    // If the answers up to some moment have no order, later ones cannot change that: find the first
    // answer that contradicts the earlier ones.
    let mut ends: Vec<u64> =
        events.iter().map(|event| event.end).filter(|end| *end != u64::MAX).collect();
    ends.sort_unstable();
    ends.dedup();
    let mut fits = 0;
    let mut fails = ends.len();
    while fits + 1 < fails {
        let middle = usize::midpoint(fits, fails);
        if impossible(&known_at(events, ends[middle - 1]), limits) {
            fails = middle
        } else {
            fits = middle
        }
    }
    let all = known_at(events, ends[fails - 1]);
    let mut core = all.clone();
    // If the answers show which writes they have seen, the specific checks give the explanation.
    let whole: Vec<Event<'_>> = key.map(|key| own(prepared, key)).unwrap_or_default();
    let mixed = key.and_then(|key| Mixed::new(prepared, key, &whole, &[]));
    let lacks =
        |event: &Event<'_>| mixed.as_ref().is_some_and(|mixed| mixed.missing(event.id).is_some());
    // Of several candidates, prefer one that certainly misses a write, or a read: its explanation
    // is clearer.
    let ended = core.iter().filter(|event| event.end == ends[fails - 1]);
    let culprit = ended
        .max_by_key(|event| (lacks(event), event.action.only_reads()))
        .map(|event| event.id)
        .expect("something ended then");
    // Then ignore as many operations as possible. That is sound: a read is left out, and a write
    // may have happened at any time or never.
    let mut size = core.len().div_ceil(2);
    let mut tries = 0;
    while size > 0 && tries < TRIES_MAX {
        let mut from = 0;
        while from < core.len() && tries < TRIES_MAX {
            let less = relaxed(&core, from..(from + size).min(core.len()), culprit);
            tries += usize::from(less.is_some());
            if let Some(less) = less
                && impossible(&less, &LIMITS)
            {
                from += size - (core.len() - less.len()).min(size);
                core = less;
            } else {
                from += size;
            }
        }
        size /= 2;
    }
    classify(prepared, key, mixed.as_ref(), &all, &core, culprit)
}

/// Returns the events as they were known at `moment`: later ones are left out, and those still
/// pending have an unknown outcome.
fn known_at<'r>(events: &[Event<'r>], moment: u64) -> Vec<Event<'r>> {
    events
        .iter()
        .filter(|event| event.call <= moment)
        .filter_map(
            |event| if event.end <= moment { Some(event.clone()) } else { unanswered(event) },
        )
        .collect()
}

/// Returns `event` as if it had never been answered: a write then may or may not have happened.
/// Returns `None` for a read, which proves nothing without its answer.
fn unanswered<'r>(event: &Event<'r>) -> Option<Event<'r>> {
    let action = match event.action.clone() {
        action
            if action.only_reads()
                && !matches!(action, Action::Cas { .. } | Action::Delete { .. }) =>
        {
            return None;
        }
        Action::Delete { key, .. } => Action::Delete { key, existed: None },
        Action::Cas { key, expect, value, .. } => Action::Cas { key, expect, value, swapped: None },
        action => action,
    };
    Some(Event { end: u64::MAX, maybe: true, action, ..event.clone() })
}

/// Returns `events` without the answers of those in `which`, except that of `culprit`. Returns
/// `None` if that changes nothing.
fn relaxed<'r>(
    events: &[Event<'r>],
    which: Range<usize>,
    culprit: usize,
) -> Option<Vec<Event<'r>>> {
    let mut changed = false;
    let relaxed = events
        .iter()
        .enumerate()
        .filter_map(|(index, event)| {
            if !which.contains(&index) || event.id == culprit || event.end == u64::MAX {
                return Some(event.clone());
            }
            changed = true;
            unanswered(event)
        })
        .collect();
    changed.then_some(relaxed)
}

/// Returns whether the key can have this value after the operation.
fn leaves(action: &Action<'_>, value: Option<&[u8]>) -> bool {
    match (action, value) {
        (Action::Put { value: left, .. } | Action::Cas { value: left, .. }, Some(value)) => {
            left == &value
        }
        (Action::Append { value: end, .. }, Some(value)) => value.ends_with(end),
        (Action::Delete { .. }, None) => true,
        _ => false,
    }
}

/// Classifies the anomaly that the answer of `culprit` shows, and builds its proof. `all` has the
/// events known when that answer came, and `core` the shrunk counterexample.
fn classify(
    prepared: &Prepared<'_>,
    key: Option<Key>,
    mixed: Option<&Mixed<'_, '_>>,
    all: &[Event<'_>],
    core: &[Event<'_>],
    culprit: usize,
) -> Box<Violation> {
    let end = all.iter().find(|event| event.id == culprit).expect("the culprit answered");
    let mut ops = vec![culprit];
    let mut why = Vec::new();
    let others: Vec<&Event<'_>> =
        all.iter().filter(|event| event.id != culprit && touches(end, event)).collect();
    let known = || others.iter().filter(|event| event.end != u64::MAX);
    let writer = |value: Option<&[u8]>| {
        others.iter().find(|event| {
            event
                .action
                .parts()
                .iter()
                .any(|part| part.key() == end.action.key() && leaves(part, value))
        })
    };
    let shown = mixed.map(|mixed| mixed.ops_shown(culprit)).unwrap_or_default();
    let anomaly = 'anomaly: {
        if let Some(missed) = mixed.and_then(|mixed| mixed.missing(culprit)) {
            ops.extend(missed.ops);
            why.extend(missed.why);
            break 'anomaly missed.anomaly;
        }
        if let Some(value) = end.action.observed_value() {
            // Of several writes of this value, the read has most likely seen the last one.
            let is_source = |event: &&&Event<'_>| {
                event.precedes(end)
                    && event.action.key() == end.action.key()
                    && !event.action.only_reads()
                    && leaves(&event.action, value)
            };
            let from = known().rfind(is_source).or_else(|| writer(value));
            if value.is_some() && from.is_none() {
                why.push(Explanation::Of(
                    culprit,
                    format!(
                        "found {}, which no request can have written by then",
                        show_value(value)
                    ),
                ));
                let key = end.action.key().map(|key| prepared.keys[key]);
                let is_refused = |write: &Call| {
                    write.key() == key
                        && matches!(
                            write, Call::Put { value: refused, .. } if Some(&refused[..]) == value
                        )
                };
                if let Some(refused) = prepared
                    .recording
                    .ops()
                    .iter()
                    .position(|op| op.refused_writes().iter().any(is_refused))
                {
                    ops.push(refused);
                    why.push(Explanation::Of(refused, "was refused".into()));
                }
                break 'anomaly Anomaly::PhantomValue;
            }
            ops.extend(from.map(|event| event.id));
            // Two compare-and-swaps replaced the same value: the second one cannot have found it.
            let rival = known().find(|event| {
                matches!(event.action, Action::Cas { .. })
                    && event.action.observed_value() == Some(value)
            });
            if let Some(rival) = rival
                && let Action::Cas { .. } = end.action
            {
                ops.push(rival.id);
                why.push(Explanation::Of(
                    culprit,
                    format!("found {} and replaced it", show_value(value)),
                ));
                why.push(Explanation::Of(rival.id, "did the same".into()));
                break 'anomaly Anomaly::LostWrite;
            }
            // An earlier read that shows a later value.
            let newer = known()
                .filter(|event| event.action.only_reads() && event.precedes(end))
                .find_map(|event| {
                    let newer = event.action.observed_value().filter(|newer| *newer != value)?;
                    let write = writer(newer)?;
                    from.is_none_or(|from| from.precedes(write)).then_some((event, write))
                });
            if let Some((newer, write)) = newer
                && end.action.only_reads()
            {
                ops.extend([newer.id, write.id]);
                why.extend(from.map(|from| Explanation::Before(from.id, write.id)));
                why.push(Explanation::Before(newer.id, culprit));
                why.push(Explanation::Of(culprit, format!("found {} again", show_value(value))));
                break 'anomaly Anomaly::NonMonotonicRead;
            }
        }
        if let Action::Many(parts) = &end.action {
            // Another transaction has found and replaced the same value.
            let replaced = |event: &Event<'_>, key: Key, value| {
                event.action.on(key).any(|part| part.observed_value() == Some(value))
                    && event.action.on(key).any(|part| !part.only_reads())
            };
            let rival = parts.iter().find_map(|part| {
                let key = part.key()?;
                let value = part.observed_value()?;
                let rival = known()
                    .find(|event| replaced(end, key, value) && replaced(event, key, value))?;
                Some((rival.id, key, value))
            });
            if let Some((rival, key, value)) = rival {
                ops.push(rival);
                why.push(Explanation::Of(
                    culprit,
                    format!(
                        "found {} under {} and replaced it",
                        show_value(value),
                        show(prepared.keys[key])
                    ),
                ));
                why.push(Explanation::Of(rival, "did the same".into()));
            }
            break 'anomaly Anomaly::TornRead;
        }
        let is_unseen = |event: &&&Event<'_>| {
            event.precedes(end) && !event.action.only_reads() && !shown.contains(&event.id)
        };
        let Some(write) = known().filter(is_unseen).max_by_key(|event| (event.end, event.id))
        else {
            why.push(Explanation::Of(
                culprit,
                "cannot have taken effect between its request and its answer".into(),
            ));
            if key.is_none() {
                // Scans that each show a write which another one misses, and these writes.
                let scans = [end].into_iter().chain(
                    core.iter().filter(|event| event.id != culprit && event.end != u64::MAX),
                );
                ops.extend(scans.clone().map(|event| event.id));
                ops.extend(scans.flat_map(|scan| items(&scan.action)).filter_map(|item| {
                    all.iter().find(|event| writes(&event.action, item)).map(|event| event.id)
                }));
                break 'anomaly Anomaly::Fork;
            }
            let is_read = known().any(|event| event.action.only_reads());
            break 'anomaly if is_read { Anomaly::NonMonotonicRead } else { Anomaly::PhantomValue };
        };
        ops.push(write.id);
        why.push(Explanation::Before(write.id, culprit));
        why.push(Explanation::Of(culprit, "was answered as if that had not happened".into()));
        if is_seen(prepared, write) { Anomaly::StaleRead } else { Anomaly::LostWrite }
    };
    let anomaly = end.action.wrong_condition().unwrap_or(anomaly);
    let mut rest: Vec<&Event<'_>> =
        core.iter().filter(|event| event.end != u64::MAX && !ops.contains(&event.id)).collect();
    rest.sort_by_key(|event| std::cmp::Reverse(event.end));
    for event in rest.into_iter().take(OPS_MAX.saturating_sub(ops.len())) {
        if event.precedes(end) {
            why.push(Explanation::Before(event.id, culprit));
        }
        ops.push(event.id);
    }
    why.push(Explanation::Text("No order that fits their times gives all of these results".into()));
    Violation::new(prepared.recording, anomaly, key.map(|key| prepared.keys[key]), &ops, &why)
}

/// Returns the single-key events on `key`, and a read for each scan that covers it.
fn own<'r>(prepared: &Prepared<'r>, key: Key) -> Vec<Event<'r>> {
    let own: Vec<usize> = (0..prepared.events.len())
        .filter(|index| prepared.events[*index].action.key() == Some(key))
        .collect();
    prepared.of_key(key, &own)
}

fn items<'a, 'r>(action: &'a Action<'r>) -> &'a [(Key, &'r [u8])] {
    match action {
        Action::Scan { items, .. } => items,
        _ => &[],
    }
}

fn writes(action: &Action<'_>, (key, value): &(Key, &[u8])) -> bool {
    action.on(*key).any(|part| leaves(part, Some(value)))
}

/// Returns whether two events may have a key in common. That is assumed of every multi-key event.
fn touches(a: &Event<'_>, b: &Event<'_>) -> bool {
    match (a.action.key(), b.action.key()) {
        (Some(a), Some(b)) => a == b,
        _ => true,
    }
}

/// Returns whether any operation of the whole recording found the value that `write` wrote.
fn is_seen(prepared: &Prepared<'_>, write: &Event<'_>) -> bool {
    prepared.events.iter().any(|event| {
        event.id != write.id
            && !event.precedes(write)
            && event.action.parts().iter().any(|part| {
                let is_written = |value| {
                    write
                        .action
                        .parts()
                        .iter()
                        .any(|write| write.key() == part.key() && leaves(write, value))
                };
                part.observed_value().is_some_and(is_written)
            })
    })
}
