//! Judges the answers to watches: all changes between two positions, each once, in the order of the
//! log.

use clerk::{Change, ChangeKind, Request};
use raft::Index;
use wire::Value;

use crate::checks::ledger::Ledger;
use crate::clients::clerks::Call;
use crate::report::failure::must;
use crate::report::words::shown;

/// A change as the ledger knows it: position, key, the value before and after.
type Known<'a> = (Index, &'a [u8], Option<&'a Value>, Option<&'a Value>);

/// `call` was told of these changes, and that there are no others up to `position`.
pub(crate) fn check(call: &Call, position: Index, changes: &[Change], ledger: &Ledger) {
    let Request::Watch { range, since, .. } = &call.request else {
        panic!("changes answer a watch: {:?}", call.request)
    };
    let is_ordered = *since <= position && changes.is_sorted_by_key(|change| change.position);
    must!(
        is_ordered,
        "a watch returns changes in the order of the log",
        "{call}: {changes:?} up to {position}"
    );
    let is_watched = |(at, key, ..): &Known<'_>| {
        *since < *at && *at <= position && range.to.as_ref().is_none_or(|to| *key < &to[..])
    };
    let mut known: Vec<Known<'_>> = ledger.changes_from(&range.from).filter(is_watched).collect();
    known.sort_by_key(|(at, key, ..)| (*at, *key));
    let mut found: Vec<&Change> = changes.iter().collect();
    // a transaction has no order among its writes
    found.sort_by_key(|change| (change.position, &change.key));
    let differs = (0..known.len().max(found.len())).find(|place| {
        match (found.get(*place), known.get(*place)) {
            (Some(found), Some(known)) => !is_same(found, known, range.keys_only),
            _ => true,
        }
    });
    must!(
        differs.is_none(),
        "a watch returns every change once",
        "{call}, up to {position}: {:?} instead of {:?}",
        differs.and_then(|place| found.get(place)),
        differs.and_then(|place| known.get(place)).map(|(at, key, _, after)| (
            at,
            shown(key),
            after
        ))
    );
}

fn is_same(found: &Change, (at, key, before, after): &Known<'_>, keys_only: bool) -> bool {
    let Change { position, kind, key: found_key, version, value, leased } = found;
    let is_value = match (kind, after) {
        (ChangeKind::Delete | ChangeKind::Expire, None) => {
            before.is_some_and(|before| before.version == *version) && value.is_empty()
        }
        (_, Some(after)) if after.version != *version => false,
        (ChangeKind::Put | ChangeKind::Append, Some(_)) if keys_only => value.is_empty(),
        (ChangeKind::Put, Some(after)) => after.value == *value,
        (ChangeKind::Append, Some(after)) => {
            after.value == [before.map_or(&[][..], |before| &before.value), value].concat()
        }
        _ => false,
    };
    let is_leased = after.is_some_and(|after| after.lease.is_some());
    (position, &found_key[..], *leased) == (at, *key, is_leased) && is_value
}
