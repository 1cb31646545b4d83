//! Runs the tiers of the checker in order.

use std::collections::BTreeMap;
use std::ops::Range;

use crate::explain::explain;
use crate::model::{Action, Event, Key, Prepared};
use crate::recording::Recording;
use crate::tiers::search::{Search, Searcher, is_repeatable, search, search_with_repeats};
use crate::tiers::witness::{Witness, witness};
use crate::tiers::{append, mixed, register, sources, torn, versions};
use crate::verdict::{Anomaly, GaveUp, Verdict, Violation};
use crate::{Judged, Limits, Refused};

/// The lower bound of the step limit for one key's search. The limit is reduced each time that the
/// search on a key exceeds it.
const REDUCED_STEPS_MIN: u64 = 10_000;

/// A search counts as hard after this many steps, plus `EASY_STEPS_PER_EVENT` for each event.
const EASY_STEPS: u64 = 50_000;
const EASY_STEPS_PER_EVENT: u64 = 200;

/// Decides whether `recording` is linearizable. The verdict is [`Verdict::Unknown`] if a search
/// exceeds `limits` and no violation is found.
#[must_use]
pub fn check(recording: &Recording, limits: &Limits) -> Verdict {
    let prepared = Prepared::new(recording);
    let claimed = witness(&prepared, limits);
    if let Witness::Fits = claimed {
        return Verdict::Linearizable;
    }
    if let Some(violation) = torn::read(&prepared) {
        return Verdict::Violation(violation);
    }
    // Either there are no positions, or they contradict the recording. If no operation has several
    // keys, a recording is linearizable if the part of every key is (Herlihy and Wing 1990,
    // locality); otherwise the part of every key must still be linearizable.
    let by_key = prepared.by_key();
    let refused = refused(&prepared);
    let suspect = match &claimed {
        Witness::Broken { key: Some(key), .. } => Some(*key),
        _ => None,
    };
    let mut gave_up = None;
    let mut version_violation = None;
    let ceiling = versions::Ceiling::new(&prepared);
    let mut key_limits = limits.clone();
    // Begin with the key whose replay failed, because it most likely has the violation.
    for key in suspect.into_iter().chain((0..by_key.len()).filter(|key| Some(*key) != suspect)) {
        let events = prepared.of_key(key, &by_key[key]);
        version_violation = version_violation
            .or_else(|| versions::contradiction(&prepared, key, &events, &ceiling));
        match check_key(&prepared, key, &events, &refused[key], &key_limits) {
            Verdict::Linearizable => {}
            Verdict::Violation(violation) => return Verdict::Violation(violation),
            Verdict::Unknown(why) => {
                gave_up = gave_up.or(Some(why));
                // Now the verdict can only change to a violation. A smaller limit keeps many hot
                // keys from taking many times as long.
                key_limits.steps_max =
                    (key_limits.steps_max / 4).max(limits.steps_max.min(REDUCED_STEPS_MIN));
            }
        }
    }
    // Each key is linearizable alone. Keys that share an operation must also agree on one order.
    if gave_up.is_none() {
        for (keys, events) in connected_groups(&prepared) {
            match search_verdict(&prepared, None, keys, &events, limits) {
                Verdict::Linearizable => {}
                Verdict::Violation(violation) => return Verdict::Violation(violation),
                Verdict::Unknown(why) => gave_up = gave_up.or(Some(why)),
            }
        }
    }
    match (claimed, gave_up) {
        // There is an order that explains the answers, but it contradicts the positions.
        (Witness::Broken { violation, certain: true, by_time, .. }, None) => {
            Verdict::Violation(blame_positions(violation, by_time))
        }
        (Witness::Broken { violation, certain: true, .. }, Some(_)) => {
            Verdict::Violation(violation)
        }
        (_, gave_up) => match (version_violation, gave_up) {
            (Some(violation), Some(_)) => Verdict::Violation(violation),
            (Some(mut violation), None) => {
                violation.sentences.push(
                    "The results alone could be linearizable, but they contradict the reported \
                     versions."
                        .into(),
                );
                Verdict::Violation(violation)
            }
            (None, Some(why)) => Verdict::Unknown(why),
            (None, None) => Verdict::Linearizable,
        },
    }
}

/// Adjusts a violation for the case that the results are linearizable, and only the reported log
/// positions are wrong.
fn blame_positions(mut violation: Box<Violation>, by_time: bool) -> Box<Violation> {
    // A cas or a delete that contradicts the order of the log keeps its own anomaly.
    if !by_time
        && !matches!(violation.anomaly, Anomaly::WrongCas { .. } | Anomaly::WrongDelete { .. })
    {
        violation.anomaly = Anomaly::WrongPosition;
    }
    violation.sentences.push(
        "The results alone could be linearizable, but they contradict the reported positions."
            .into(),
    );
    violation
}

/// Returns the refused writes of each key. No read may show their values.
fn refused<'r>(prepared: &Prepared<'r>) -> Vec<Vec<Refused<'r>>> {
    let mut refused = vec![Vec::new(); prepared.keys.len()];
    for (id, op) in prepared.recording.ops().iter().enumerate() {
        for write in op.refused_writes() {
            if let Some(key) = write.key() {
                refused[prepared.keys.partition_point(|other| *other < key)].push((id, write));
            }
        }
    }
    refused
}

/// Checks whether the events of one key are linearizable. It tries the fast checks for special
/// workloads first, and searches for a valid order only if none of them can decide.
fn check_key(
    prepared: &Prepared<'_>,
    key: Key,
    events: &[Event<'_>],
    refused: &[Refused<'_>],
    limits: &Limits,
) -> Verdict {
    for judge in [append::judge, register::judge, mixed::judge] {
        match judge(prepared, key, events, refused) {
            Judged::Fits => return Verdict::Linearizable,
            Judged::Broken(violation) => return Verdict::Violation(violation),
            Judged::Undecided => {}
        }
    }
    search_verdict(prepared, Some(key), key..key + 1, events, limits)
}

/// Groups the keys that are connected by scans or other multi-key operations. Returns, for each
/// group, a range that covers its keys, and the events on these keys.
fn connected_groups<'r>(prepared: &Prepared<'r>) -> Vec<(Range<Key>, Vec<Event<'r>>)> {
    // A union-find forest: each key links to a lower key of its group, and a root to itself.
    let mut links: Vec<Key> = (0..prepared.keys.len()).collect();
    let mut join = |a: Key, b: Key| {
        let a = group_root(&links, a);
        let b = group_root(&links, b);
        links[a.max(b)] = a.min(b);
    };
    // Scans may be many, and their ranges long: each key is joined with the one before it once.
    let mut begins = vec![0; prepared.keys.len() + 1];
    let mut ends = begins.clone();
    for event in &prepared.events {
        match &event.action {
            Action::Scan { from, to, .. } if from < to => {
                begins[*from] += 1;
                ends[*to - 1] += 1;
            }
            action => {
                for pair in action.parts().windows(2) {
                    join(pair[0].key().expect("one key"), pair[1].key().expect("one key"));
                }
            }
        }
    }
    let mut scans = 0;
    for key in 1..prepared.keys.len() {
        scans = scans + begins[key - 1] - ends[key - 1];
        if scans > 0 {
            join(key - 1, key);
        }
    }
    // The group of an event, and the end of a range with its keys.
    let place = |event: &Event<'_>| match &event.action {
        Action::Scan { from, to, .. } => (from < to).then(|| (group_root(&links, *from), *to)),
        action => action
            .parts()
            .iter()
            .filter_map(Action::key)
            .max()
            .map(|key| (group_root(&links, key), key + 1)),
    };
    let several = prepared.events.iter().filter(|event| event.action.key().is_none());
    let mut groups: BTreeMap<Key, (Key, Vec<Event<'_>>)> =
        several.filter_map(place).map(|(group, _)| (group, (group, Vec::new()))).collect();
    for event in &prepared.events {
        if let Some((group, end)) = place(event)
            && let Some((last, events)) = groups.get_mut(&group)
        {
            *last = end.max(*last);
            // Without an answer only a position says that it happened, and positions do not count
            // here.
            events.push(Event { maybe: event.end == u64::MAX, ..event.clone() });
        }
    }
    groups.into_iter().map(|(group, (end, events))| (group..end, events)).collect()
}

/// Returns the lowest key in the group of `key`, which is its root in the union-find forest.
fn group_root(links: &[Key], mut key: Key) -> Key {
    while links[key] != key {
        key = links[key];
    }
    key
}

/// Searches for a valid order of `events`, and turns the result into a verdict. `key` is `None` for
/// a group of keys.
fn search_verdict(
    prepared: &Prepared<'_>,
    key: Option<Key>,
    keys: Range<Key>,
    events: &[Event<'_>],
    limits: &Limits,
) -> Verdict {
    let easy_steps = EASY_STEPS + EASY_STEPS_PER_EVENT * events.len() as u64;
    let easy = Limits { steps_max: easy_steps.min(limits.steps_max), ..*limits };
    let has_no_order = |events: &[Event<'_>], limits: &Limits| {
        search(events, keys.clone(), limits) == Search::Impossible
    };
    let lacks_source = |events: &[Event<'_>], _: &Limits| sources::are_lacking(events);
    let has_no_order_with_repeats = |events: &[Event<'_>], limits: &Limits| {
        search_with_repeats(events, keys.clone(), limits) == Search::Impossible
    };
    let is_hard = |found: &Search| matches!(found, Search::TooManySteps | Search::TooManyStates);
    let mut searcher = Searcher::new(events, keys.clone());
    let mut found = searcher.run(&easy);
    // To prove a violation, the search must try every subset of the writes of unknown outcome. Two
    // weaker tests need not, so they get their turn as soon as the search proves hard.
    if is_hard(&found) && key.is_some() && lacks_source(events, limits) {
        return Verdict::Violation(explain(prepared, key, events, limits, lacks_source));
    }
    let is_refuted = |found: &Search, limits: &Limits| {
        is_hard(found)
            && events.iter().any(is_repeatable)
            && has_no_order_with_repeats(events, limits)
    };
    let refuted =
        || Verdict::Violation(explain(prepared, key, events, limits, has_no_order_with_repeats));
    if is_refuted(&found, &easy) {
        return refuted();
    }
    if is_hard(&found) {
        found = searcher.run(limits);
    }
    drop(searcher); // frees its states before the next search
    if is_refuted(&found, limits) {
        return refuted();
    }
    let name = || key.map(|key| prepared.keys[key].to_vec());
    match found {
        Search::Fits => Verdict::Linearizable,
        Search::Impossible => {
            Verdict::Violation(explain(prepared, key, events, limits, has_no_order))
        }
        Search::TooManySteps => Verdict::Unknown(GaveUp::Steps {
            key: name(),
            ops: events.len(),
            steps_max: limits.steps_max,
        }),
        Search::TooManyStates => Verdict::Unknown(GaveUp::States {
            key: name(),
            ops: events.len(),
            states_max: limits.states_max,
        }),
    }
}
