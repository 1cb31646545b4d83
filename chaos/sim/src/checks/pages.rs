//! Checks the results of gets and range reads against the ledger.

use clerk::{At, KeyRecord, Range, RangePage, RangeRead};
use raft::Index;
use wire::Query;

use crate::checks::ledger::{Ledger, Value, value_of};
use crate::checks::past::{is_within, select};
use crate::clients::clerks::Call;
use crate::report::failure::must;
use crate::report::words::{instead, shown};

const RULE: &str = "a read must show the state at its position";

pub(crate) fn check_get(call: &Call, position: Index, found: &[KeyRecord], ledger: &Ledger) {
    let Some(Query::Get { keys, .. }) = call.request.query() else { panic!("keys for {call}") };
    let known: Vec<_> = keys.iter().filter_map(|key| ledger.record_at(key, position)).collect();
    check_records(call, position, found, &known);
}

/// Checks the result of a range read against the reference model (`Ledger`). `all` has the records
/// and the count of all pages.
pub(crate) fn check_range(call: &Call, all: &RangePage, ledger: &Ledger) {
    let Some(Query::Range { read, .. }) = call.request.query() else {
        panic!("a range for {call}")
    };
    let position =
        if let At::Position(position) = read.at { Index(position) } else { all.position };
    if let At::WallMs(wall_ms) = read.at {
        check_time(call, read, wall_ms, all, ledger);
    }
    let (known, count) = select(&ledger.records_at(position), read);
    check_records(call, position, &all.records, &known);
    must!(
        (all.count, all.position) == (count, position),
        RULE,
        "{call}: {} keys at {} instead of {count} at {position}",
        all.count,
        all.position
    );
}

/// Checks that a read of the keys as of the wall time `wall_ms` shows no change made after that
/// time. It must show every earlier one, unless a previous leader's clock was further ahead.
fn check_time(call: &Call, read: &RangeRead, wall_ms: u64, page: &RangePage, ledger: &Ledger) {
    let is_later = |at: &Index| wall_ms < ledger.wall_ms(*at);
    let first_later = (1..=page.revision.0).map(Index).find(is_later);
    let known_until = first_later.map_or(page.revision, Index::prev);
    // The times start again where the whole history does.
    let start = ledger.renumbered_at.iter().copied().fold(ledger.quiet_lost_until, Index::max);
    let wrong = ledger
        .changes_from(&read.from)
        .filter(|(at, key)| start < *at && is_within(key, &read.from, read.to.as_deref()))
        .map(|(at, _)| at)
        .find(|at| if *at <= page.position { is_later(at) } else { *at <= known_until });
    must!(
        wrong.is_none(),
        "a read of the past must show the state at that time",
        "{call} was answered at {}, despite the change at {}",
        page.position,
        wrong.unwrap_or_default()
    );
}

fn check_records(call: &Call, position: Index, found: &[KeyRecord], known: &[KeyRecord]) {
    let value = |record: Option<&KeyRecord>| record.cloned().map(value_of);
    let origin = |record: Option<&KeyRecord>| {
        record.map_or("no key".into(), |KeyRecord { key, created, writes, .. }| {
            format!("{} with {writes} writes since {created}", shown(key))
        })
    };
    for place in 0..found.len().max(known.len()) {
        let found = found.get(place).map(|found| KeyRecord { remaining_ms: None, ..found.clone() });
        let found = found.as_ref();
        let known = known.get(place);
        must!(
            found == known,
            RULE,
            "{call}, found at {position} {}: {} instead of {}",
            instead(value(found).as_ref(), value(known).as_ref()),
            origin(found),
            origin(known)
        );
    }
}

/// The key, value and version of an item in a scan.
type Shown<'a> = (&'a [u8], &'a [u8], u64);

/// Describes the first item of a scan that is missing, additional or different.
pub(crate) fn first_difference<'a>(
    found: impl Iterator<Item = Shown<'a>>,
    mut known: impl Iterator<Item = Shown<'a>>,
) -> Option<String> {
    let item = |(key, value, version): Shown<'_>| {
        format!("{} with {}, version {version}", shown(key), shown(value))
    };
    for (place, found) in (1..).zip(found) {
        match known.next() {
            Some(known) if known == found => {}
            Some(known) => {
                return Some(format!(
                    "item {place} is {}, and should be {}",
                    item(found),
                    item(known)
                ));
            }
            None => {
                return Some(format!("item {place} is {}, beyond the expected end", item(found)));
            }
        }
    }
    known.next().map(|known| format!("{} is missing at the end", item(known)))
}

/// Returns the keys of a watched range at `position`.
pub(crate) fn expected<'a>(
    range: &'a Range,
    position: Index,
    ledger: &'a Ledger,
) -> impl Iterator<Item = (&'a [u8], &'a [u8], u64)> {
    let is_within = |(key, _): &(&[u8], &Value)| range.to.as_ref().is_none_or(|to| *key < &to[..]);
    let show = |(key, value): (&'a [u8], &'a Value)| {
        let shown = if range.keys_only { &[][..] } else { &value.value };
        (key, shown, value.version)
    };
    let found = ledger.values_from(&range.from, position).take_while(is_within);
    found.map(show)
}
