//! What a scan must show.

use clerk::Range;
use raft::Index;
use wire::Value;

use crate::checks::ledger::Ledger;
use crate::report::words::shown;

/// An item: its key, value and version.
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
            None => return Some(format!("item {place} is {}, and there are no more", item(found))),
        }
    }
    known.next().map(|known| format!("{} is missing at the end", item(known)))
}

/// The correct result of a scan at `position`.
pub(crate) fn expected<'a>(
    range: &'a Range,
    position: Index,
    ledger: &'a Ledger,
) -> impl Iterator<Item = (&'a [u8], &'a [u8], u64)> {
    let limit =
        range.limit.map_or(usize::MAX, |limit| usize::try_from(limit).expect("a small limit"));
    let is_within = |(key, _): &(&[u8], &Value)| range.to.as_ref().is_none_or(|to| *key < &to[..]);
    let show = |(key, value): (&'a [u8], &'a Value)| {
        let shown = if range.keys_only { &[][..] } else { &value.value };
        (key, shown, value.version)
    };
    let found = ledger.values_from(&range.from, position).take_while(is_within);
    found.map(show).take(limit)
}
