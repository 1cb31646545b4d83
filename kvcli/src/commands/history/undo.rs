//! Makes the `revert` command that undoes a push or a load, and leaves alone what other clients
//! wrote between its transactions.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use clerk::internal::requests;
use clerk::{EventsRead, Index, RangeRead};
use itertools::Itertools as _;

use crate::command_line::settings::{Settings, clerk, command_line};
use crate::commands::prefixes;

/// The maximum number of gaps that a command names, which keeps it to a few KiB.
const GAPS_MAX: usize = 256;
/// The size of the page that shows whether a gap has a change, in bytes.
const PROBE_LEN: u32 = 1 << 10;

/// A range of log positions, with both ends. It is typed as `7` or `7-9`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Gap {
    pub(crate) first: Index,
    pub(crate) last: Index,
}

impl fmt::Display for Gap {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.first == self.last {
            true => write!(out, "{}", self.first.0),
            false => write!(out, "{}-{}", self.first.0, self.last.0),
        }
    }
}

impl FromStr for Gap {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Gap, &'static str> {
        let (first, last) = text.split_once('-').unwrap_or((text, text));
        match (first.parse(), last.parse()) {
            (Ok(first @ 1..), Ok(last)) if first <= last => {
                Ok(Gap { first: Index(first), last: Index(last) })
            }
            _ => Err("expected a position such as 105, or a range such as 105-107"),
        }
    }
}

/// The reason why no command can undo some writes.
#[derive(Clone, Copy, Debug, thiserror::Error)]
pub(crate) enum NoUndo {
    #[error("is too large for the history, and cannot be undone")]
    TooLarge,
    #[error("cannot be undone alone, because others have written too often among its keys")]
    Mixed,
}

/// The log positions of the acknowledged writes of one command.
#[derive(Default, Debug)]
pub(crate) struct OwnWrites(BTreeSet<Index>);

impl OwnWrites {
    pub(crate) fn add(&mut self, position: Index) {
        self.0.insert(position);
    }

    pub(crate) fn last(&self) -> Option<u64> {
        self.0.last().map(|last| last.0)
    }

    /// Returns the command that undoes these writes, whose keys all have `prefix`, or `None` if
    /// there are no writes. It asks the cluster, in order to name only the gaps that matter.
    pub(crate) fn undo(
        &self,
        prefix: &[u8],
        settings: &Settings,
    ) -> Result<Option<String>, NoUndo> {
        let Some(&first) = self.0.first() else { return Ok(None) };
        let mut is_reachable = match super::can_undo(prefix, first, settings) {
            Some(false) => return Err(NoUndo::TooLarge),
            answer => answer.is_some(),
        };
        let gaps = self.gaps().filter(|gap| {
            let answer = is_reachable.then(|| may_have_changes(*gap, prefix, settings)).flatten();
            is_reachable = answer.is_some();
            answer.unwrap_or(true)
        });
        self.command(gaps, prefix, settings)
    }

    /// Like `undo`, but without a request, for a command that was stopped.
    pub(crate) fn undo_offline(
        &self,
        prefix: &[u8],
        settings: &Settings,
    ) -> Result<Option<String>, NoUndo> {
        self.command(self.gaps(), prefix, settings)
    }

    /// Returns the ranges between the writes, in which the log has other entries.
    fn gaps(&self) -> impl Iterator<Item = Gap> {
        let between = |(one, next): (&Index, &Index)| Gap { first: one.next(), last: next.prev() };
        self.0.iter().tuple_windows().map(between).filter(|gap| gap.first <= gap.last)
    }

    fn command(
        &self,
        gaps: impl Iterator<Item = Gap>,
        prefix: &[u8],
        settings: &Settings,
    ) -> Result<Option<String>, NoUndo> {
        let Some((first, last)) = self.0.first().zip(self.last()) else { return Ok(None) };
        let gaps = Vec::from_iter(gaps.take(GAPS_MAX + 1));
        if gaps.len() > GAPS_MAX {
            return Err(NoUndo::Mixed);
        }
        let span = format!("--to {} --until {last}{}", first.prev().0, except_option(&gaps));
        let keys = prefixes::option(prefix, prefix.is_empty(), "revert").unwrap_or_default();
        Ok(Some(command_line(settings, &format!("revert {span} {keys}"))))
    }
}

/// Returns the option of `revert` that names these gaps with a space before it, if there are any.
pub(crate) fn except_option(gaps: &[Gap]) -> String {
    if gaps.is_empty() { String::new() } else { format!(" --except {}", gaps.iter().join(",")) }
}

/// Returns whether a key with `prefix` may have changed in `gap`, or `None` if the request fails.
fn may_have_changes(gap: Gap, prefix: &[u8], settings: &Settings) -> Option<bool> {
    let keys = RangeRead::prefix(settings.namespace.key(prefix));
    let mut read = EventsRead::watch(keys, gap.first.prev(), 0);
    read.keys_only = true;
    read.wait_ms = None;
    read.bytes_max = Some(PROBE_LEN);
    let page = clerk(settings).ok()?.execute(requests::events(read)).ok()?;
    let unchanged_until = page.events.first().map_or(page.position, |event| event.position.prev());
    Some(unchanged_until < gap.last)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_gaps_between_writes_are_printed_as_they_are_typed() {
        let writes = OwnWrites([9, 3, 4, 6, 10].map(Index).into());
        let gaps = Vec::from_iter(writes.gaps());
        assert_eq!(except_option(&gaps), " --except 5,7-8");
        assert_eq!(gaps, ["5", "7-8"].map(|text| text.parse::<Gap>().unwrap()));
        for wrong in ["", "0", "8-7", "7-", "5m"] {
            assert!(wrong.parse::<Gap>().is_err(), "{wrong}");
        }
    }
}
