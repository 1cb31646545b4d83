//! Judges the answers to watches: all changes between two positions, each once, in the order of the
//! log.

use std::collections::BTreeMap;
use std::fmt::Display;

use clerk::{ChangeKind, EventsPage, EventsRead, KeyEvent, KeyRecord};
use raft::Index;
use wire::Query;

use crate::checks::ledger::Ledger;
use crate::checks::past::is_within;
use crate::clients::clerks::Call;
use crate::report::failure::must;

/// An expected change of a key: its log position, and the key's records before and after it.
type Known = (Index, Option<KeyRecord>, Option<KeyRecord>);

/// Checks that a page of a watch has every change up to its position, once and in log order.
pub(crate) fn check(call: &Call, page: &EventsPage, ledger: &Ledger) {
    let asked = call.request.query().and_then(Query::as_events);
    let Some((read, by)) = asked else { panic!("events for {call}") };
    check_page(call, read, by, page, ledger);
}

/// Checks the page of key changes that answers `read` against the changes in the ledger. `call`
/// describes the request in failure messages, and `by` is the user whose changes it asks for.
pub(crate) fn check_page(
    call: &dyn Display,
    read: &EventsRead,
    by: Option<&str>,
    page: &EventsPage,
    ledger: &Ledger,
) {
    let since = read.since.unwrap_or(page.oldest);
    let end = if page.cursor.is_some() { page.position.next() } else { page.position };
    let positions = page.events.iter().map(|event| event.position).chain([end]);
    must!(
        since <= page.position && positions.is_sorted(),
        "a watch must return changes in log order",
        "{call}: {page:?}"
    );
    let changes_of = |key| {
        let all = ledger.records_of(key).scan(None, |before, (at, after)| {
            Some((at, std::mem::replace(before, after.clone()), after))
        });
        (key, all.filter(|(at, ..)| since < *at))
    };
    // By key, because a transaction has no order among its writes.
    let keys = ledger.keys().filter(|key| is_within(key, &read.from, read.to.as_deref()));
    let mut known: BTreeMap<_, _> = keys.map(Vec::as_slice).map(changes_of).collect();
    // The ledger does not say whether a leased key was deleted or has expired, so a change is
    // required only if it is the user's either way.
    let is_required = |(at, before, after): &Known| {
        let lease = before.as_ref().and_then(|before| before.lease).filter(|_| after.is_none());
        by.is_none() || [None, lease].iter().all(|ended| ledger.user_of_change(*at, *ended) == by)
    };
    for event in &page.events {
        let is_next = |known: &Known| known.0 == event.position || is_required(known);
        let next = known.get_mut(event.key()).and_then(|changes| changes.find(is_next));
        must!(
            next.clone().is_some_and(|next| shows(event, next, read)),
            "a watch must return every change once",
            "{call}: {event:?} instead of {next:?}"
        );
        let lease = next.and_then(|(_, before, _)| before?.lease);
        let ended = lease.filter(|_| event.kind == ChangeKind::Expire);
        let user = ledger.user_of_change(event.position, ended);
        must!(
            event.user.as_deref() == user && (by.is_none() || user == by),
            "a change must name its user",
            "{call}: {event:?} is by {user:?}"
        );
    }
    let missing =
        known.into_values().flatten().filter(is_required).find(|(at, ..)| *at <= page.position);
    must!(
        missing.is_none(),
        "a watch must return every change once",
        "{call}: {page:?} lacks {missing:?}"
    );
}

/// Returns whether `event` reports this change, with the details that `read` asks for.
fn shows(event: &KeyEvent, (at, mut before, mut after): Known, read: &EventsRead) -> bool {
    let old = before.as_ref().map_or(&[][..], |before| &before.value);
    let mut kept_len = match (event.kind, &after) {
        (ChangeKind::Delete | ChangeKind::Expire, None) | (ChangeKind::Put, Some(_)) => 0,
        (ChangeKind::Append, Some(after)) if after.value.starts_with(old) => old.len(),
        _ => return false,
    };
    if let Some(after) = after.as_mut().filter(|_| read.brief) {
        after.value.drain(..kept_len);
        before = None;
        kept_len = 0;
    }
    if let Some(before) = before.as_mut().filter(|_| read.keys_only || !read.previous_values) {
        before.value.clear();
    }
    if let Some(after) = after.as_mut().filter(|_| read.keys_only) {
        after.value.clear();
    }
    (event.position, event.kept_len as usize, &event.previous, &event.record)
        == (at, kept_len, &before, &after)
}
