//! Finds reads of several keys that show a part of a transaction. Two operations prove that, so it
//! is reported before the search begins.
//!
//! A read that shows one write of a transaction came after it. So it cannot show a value that the
//! transaction has found under another key and replaced, if nobody wrote that value again.

use std::collections::HashMap;

use crate::model::{Action, Event, Key, Prepared};
use crate::verdict::{Anomaly, Explanation, Violation, show, show_value};

/// An index of all writes, which tells who can have written a given value to a given key.
struct Writes<'e, 'r> {
    /// The event that wrote each pair of key and value, or `None` if several did.
    of_value: HashMap<(Key, &'r [u8]), Option<&'e Event<'r>>>,
    /// Whether each key was appended to, so that it can hold values that no single write contains.
    is_appended: Vec<bool>,
    is_deleted: Vec<bool>,
}

impl<'e, 'r> Writes<'e, 'r> {
    fn new(prepared: &'e Prepared<'r>) -> Writes<'e, 'r> {
        let none = vec![false; prepared.keys.len()];
        let mut writes =
            Writes { of_value: HashMap::new(), is_appended: none.clone(), is_deleted: none };
        for event in &prepared.events {
            for part in event.action.parts() {
                match *part {
                    Action::Put { key, value }
                    | Action::Cas { key, value, swapped: None | Some(true), .. } => {
                        writes
                            .of_value
                            .entry((key, value))
                            .and_modify(|write| *write = None)
                            .or_insert(Some(event));
                    }
                    Action::Append { key, .. } => writes.is_appended[key] = true,
                    Action::Delete { key, .. } => writes.is_deleted[key] = true,
                    _ => {}
                }
            }
        }
        writes
    }

    /// Returns the only write that can have left this value.
    fn of(&self, key: Key, value: &'r [u8]) -> Option<&'e Event<'r>> {
        self.of_value.get(&(key, value)).copied().flatten().filter(|_| !self.is_appended[key])
    }

    /// Returns whether a key cannot have this value again after it had another one.
    fn is_never_again(&self, key: Key, value: Option<&'r [u8]>) -> bool {
        value.map_or(!self.is_deleted[key], |value| self.of(key, value).is_some())
    }
}

/// Returns a violation if a multi-key read shows one write of a transaction but misses another.
pub(crate) fn read(prepared: &Prepared<'_>) -> Option<Box<Violation>> {
    let reads = || {
        prepared
            .events
            .iter()
            .filter(|event| event.action.key().is_none() && event.action.only_reads())
    };
    reads().next()?;
    let writes = Writes::new(prepared);
    reads().find_map(|read| {
        items(&read.action).into_iter().find_map(|(key, value)| {
            let transaction =
                writes.of(key, value).filter(|write| matches!(write.action, Action::Many(_)))?;
            let is_torn = |(other, old): &(Key, Option<&[u8]>)| {
                let replaces = |part: &Action<'_>| match part {
                    Action::Put { value, .. } => Some(*value) != *old,
                    Action::Delete { .. } => old.is_some(),
                    _ => false,
                };
                shown(&read.action, *other) == Some(*old)
                    && transaction.action.on(*other).any(replaces)
                    && writes.is_never_again(*other, *old)
            };
            let (other, old) = transaction.action.parts().iter().filter_map(found).find(is_torn)?;
            let key = show(prepared.keys[key]);
            let other = show(prepared.keys[other]);
            let why = [
                Explanation::Of(
                    transaction.id,
                    format!("found {} under {other} and replaced it", show_value(old)),
                ),
                Explanation::Of(
                    read.id,
                    format!(
                        "shows {} under {key}, which was written at the same moment, and still \
                         the old state of {other}",
                        show(value)
                    ),
                ),
            ];
            Some(Violation::new(
                prepared.recording,
                Anomaly::TornRead,
                None,
                &[read.id, transaction.id],
                &why,
            ))
        })
    })
}

/// Returns the key and the result of `part`, if it is a read.
fn found<'r>(part: &Action<'r>) -> Option<(Key, Option<&'r [u8]>)> {
    if let Action::Read { key, found } = *part { Some((key, found)) } else { None }
}

/// Returns the keys that a read found, with their values.
fn items<'r>(action: &Action<'r>) -> Vec<(Key, &'r [u8])> {
    match action {
        Action::Scan { items, .. } => items.clone(),
        action => action
            .parts()
            .iter()
            .filter_map(found)
            .filter_map(|(key, value)| Some((key, value?)))
            .collect(),
    }
}

/// Returns the result of a multi-key read for `key`, or `None` if the read does not cover that key.
fn shown<'r>(action: &Action<'r>, key: Key) -> Option<Option<&'r [u8]>> {
    match action {
        Action::Scan { from, to, items } => (*from..*to).contains(&key).then(|| {
            items.binary_search_by_key(&key, |(key, _)| *key).ok().map(|place| items[place].1)
        }),
        action => action.on(key).find_map(found).map(|(_, value)| value),
    }
}
