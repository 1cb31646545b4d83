//! Looks for a read whose value no write can have supplied. This takes O(n log n), however many
//! writes have an unknown outcome, but it finds only some violations.
//!
//! Suppose that an operation had returned before a read was called, and left the key with another
//! value than the read found. Then some write, the read's *source*, took effect between the two.
//! It did so within the read's *window*, from the call of that operation to the return of the read.
//! A write takes effect only once, so reads whose windows do not overlap need different sources.

use std::collections::{BTreeSet, HashMap};

use crate::model::{Action, Event, returned_before};

/// What is known about the value of a key after an operation.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum After<'r> {
    Is(Option<&'r [u8]>),
    EndsWith(&'r [u8]),
}

impl<'r> After<'r> {
    /// Returns what `action` leaves if it takes effect.
    fn of(action: &Action<'r>) -> Option<After<'r>> {
        match *action {
            Action::Read { found, .. } => Some(After::Is(found)),
            Action::Cas { swapped: Some(false), .. } => None,
            Action::Put { value, .. } | Action::Cas { value, .. } => Some(After::Is(Some(value))),
            Action::Append { value, .. } => Some(After::EndsWith(value)),
            Action::Delete { .. } => Some(After::Is(None)),
            Action::Scan { .. } | Action::Many(_) => None,
        }
    }

    fn allows(self, value: Option<&[u8]>) -> bool {
        match self {
            After::Is(left) => left == value,
            After::EndsWith(end) => value.is_some_and(|value| value.ends_with(end)),
        }
    }
}

/// The time in which the source of a read took effect.
struct Window<'r> {
    from: u64,
    to: u64,
    found: Option<&'r [u8]>,
}

/// The writes with the same effect that have been called so far.
#[derive(Default)]
struct Supply {
    last_end: u64,
    /// The end and the index of each write that no window has used.
    unused: BTreeSet<(u64, usize)>,
    /// The end of the last window that has used one.
    used_at: Option<u64>,
}

impl Supply {
    /// Finds a write for `window`, and returns whether there was one.
    fn serve(&mut self, window: &Window<'_>) -> bool {
        let may_share = self.used_at.is_some_and(|at| !returned_before(at, window.from));
        if may_share {
            return true;
        }
        self.used_at = Some(window.to);
        // The write that ends first is the least useful one for later windows.
        std::iter::from_fn(|| self.unused.pop_first())
            .any(|(end, _)| !returned_before(end, window.from))
    }
}

/// Returns whether some read has no source, which proves that `events` are not linearizable. They
/// must be on one key, in order of their calls.
pub(crate) fn are_lacking(events: &[Event<'_>]) -> bool {
    let mut writes =
        events.iter().enumerate().filter(|(_, event)| !event.action.only_reads()).peekable();
    let mut supplies: HashMap<After<'_>, Supply> = HashMap::new();
    let mut append_lens = BTreeSet::new();
    for window in windows(events) {
        while let Some((index, write)) =
            writes.next_if(|(_, write)| !returned_before(window.to, write.call))
        {
            let Some(after) = After::of(&write.action) else { continue };
            if let After::EndsWith(end) = after {
                append_lens.insert(end.len());
            }
            let supply = supplies.entry(after).or_default();
            supply.last_end = supply.last_end.max(write.end);
            supply.unused.insert((write.end, index));
        }
        let appends = window.found.into_iter().flat_map(|found| {
            let lens = append_lens.range(..=found.len());
            lens.map(move |len| After::EndsWith(&found[found.len() - len..]))
        });
        let mut possible = appends.chain([After::Is(window.found)]).filter(|after| {
            supplies.get(after).is_some_and(|supply| !returned_before(supply.last_end, window.from))
        });
        let is_served = match (possible.next(), possible.next()) {
            (None, _) => false,
            (Some(only), None) => supplies.get_mut(&only).is_some_and(|it| it.serve(&window)),
            // It is open which kind of write the read has used, so none is counted as used.
            (Some(_), Some(_)) => true,
        };
        if !is_served {
            return true;
        }
    }
    false
}

/// Returns the window of each read that needs a source, in order of their ends. A cas that swapped
/// has read the value that it expected.
fn windows<'r>(events: &[Event<'r>]) -> Vec<Window<'r>> {
    let mut by_end: Vec<&Event<'_>> = events.iter().filter(|event| !event.maybe).collect();
    by_end.sort_by_key(|event| event.end);
    let mut by_end = by_end.into_iter().peekable();
    // The two latest calls of operations that have returned, and that left different values.
    let mut latest: Vec<(u64, After<'_>)> = Vec::new();
    let mut windows = Vec::new();
    for read in events.iter().filter(|event| !event.maybe) {
        let Some(found) = read.action.observed_value() else { continue };
        while let Some(earlier) = by_end.next_if(|earlier| earlier.precedes(read)) {
            latest.extend(After::of(&earlier.action).map(|after| (earlier.call, after)));
            latest.sort_by_key(|(call, _)| std::cmp::Reverse(*call));
            latest.dedup_by_key(|(_, after)| *after);
            latest.truncate(2);
        }
        let other = latest.iter().find(|(_, after)| !after.allows(found));
        // The key is missing at first, without any write.
        let from = other.map(|(call, _)| *call).or(found.map(|_| 0));
        windows.extend(from.map(|from| Window { from, to: read.end, found }));
    }
    windows.sort_by_key(|window| window.to);
    windows
}
