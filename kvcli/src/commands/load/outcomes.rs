//! Keeps account of the lines of a load.

use std::collections::BTreeMap;

use clerk::ClerkError;
use clerk::internal::{Answer, RequestNumber};
use cli::escape;
use nix::sys::signal::Signal;
use wire::Written;

use super::batch::Batch;
use super::pending::Pending;
use super::record::Line;
use crate::client;
use crate::command_line::settings::Settings;
use crate::commands::history::undo::OwnWrites;
use crate::failure::Failure;

/// Tracks which lines of a load are pending, in flight, acknowledged or failed.
pub(super) struct LineOutcomes {
    /// The number of the last line that was read.
    pub(super) last: u64,
    pub(super) pending: Pending,
    pub(super) in_flight: BTreeMap<RequestNumber, Batch>,
    pub(super) acknowledged: u64,
    pub(super) writes: OwnWrites,
    /// The longest common prefix of the written keys, which an undo needs.
    pub(super) prefix: Option<Vec<u8>>,
    pub(super) failed: BTreeMap<u64, (Batch, ClerkError)>,
}

impl LineOutcomes {
    pub(super) fn new(first: u64) -> LineOutcomes {
        LineOutcomes {
            last: first - 1,
            pending: Pending::default(),
            in_flight: BTreeMap::new(),
            acknowledged: 0,
            writes: OwnWrites::default(),
            prefix: None,
            failed: BTreeMap::new(),
        }
    }

    pub(super) fn settle(&mut self, number: RequestNumber, outcome: Result<Answer, ClerkError>) {
        let Some(batch) = self.in_flight.remove(&number) else { return };
        match outcome.and_then(Answer::decode::<Written>) {
            Ok(written) => {
                self.acknowledged += batch.lines.len() as u64;
                self.writes.add(written.position);
                let prefix = self.prefix.get_or_insert_with(|| batch.lines[0].pair.key.clone());
                for Line { pair, .. } in &batch.lines {
                    self.pending.release(&pair.key);
                    let common = prefix.iter().zip(&pair.key).take_while(|(a, b)| a == b);
                    prefix.truncate(common.count());
                }
            }
            Err(error) => drop(self.failed.insert(batch.first().number, (batch, error))),
        }
    }

    /// Returns the line number up to which all lines are acknowledged or were skipped.
    pub(super) fn done(&self) -> u64 {
        self.next().map_or(self.last, |line| line.number - 1)
    }

    /// Returns the first line that was read and is not acknowledged.
    pub(super) fn next(&self) -> Option<&Line> {
        let batches = self.in_flight.values().chain(self.failed.values().map(|(batch, _)| batch));
        batches.map(Batch::first).chain(self.pending.lines()).min_by_key(|line| line.number)
    }

    /// Returns the error to report for the load: that of the first line with an unknown outcome, or
    /// else that of the first failed line.
    pub(super) fn failure(
        self,
        settings: &Settings,
        interrupted: Option<Signal>,
    ) -> Option<Failure> {
        let unknown = |error: &ClerkError| matches!(error, ClerkError::Unknown { .. });
        let unknown_batches = self.failed.values().filter(|(_, error)| unknown(error));
        let unknown_count: usize = unknown_batches.map(|(batch, _)| batch.lines.len()).sum();
        let (number, (batch, error)) = self
            .failed
            .into_iter()
            .min_by_key(|(number, (_, error))| (!unknown(error), *number))?;
        if let Some(signal) = interrupted {
            return Some(Failure::Interrupted { signal, error, finish: None });
        }
        let key = escape(&batch.first().pair.key);
        let line = match unknown_count {
            0 if batch.lines.len() > 1 => format!(
                "line {number}, key {key}, and the {} lines in its transaction were not written",
                batch.lines.len() - 1
            ),
            0 | 1 => format!("line {number}, key {key}"),
            count => format!("line {number}, key {key}, and {} more of unknown outcome", count - 1),
        };
        let hint =
            client::hint(&error, settings).map_or(line.clone(), |hint| format!("{line}\n{hint}"));
        Some(Failure::Clerk { error, finish: None, hint: Some(hint) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::input::lines::Pair;

    #[test]
    fn a_line_that_waits_is_not_done_although_later_ones_are() {
        let mut outcomes = LineOutcomes::new(1);
        for (number, key) in (1..).zip(["a", "a", "b"]) {
            outcomes.last = number;
            outcomes.pending.push(Line { number, pair: Pair::new(key.into(), vec![]).unwrap() });
        }
        let sent = std::iter::from_fn(|| outcomes.pending.pop_if(|_| true));
        assert_eq!(Vec::from_iter(sent.map(|line| line.number)), [1, 3]);
        assert_eq!(outcomes.done(), 1);
    }
}
