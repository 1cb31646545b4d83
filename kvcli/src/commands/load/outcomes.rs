//! Keeps account of the lines of a load.

use std::collections::{BTreeMap, HashSet};

use clerk::internal::{Answer, RequestNumber};
use clerk::{ClerkError, Index};
use cli::escape;
use nix::sys::signal::Signal;
use wire::Written;

use super::batch::Batch;
use crate::client;
use crate::command_line::settings::Settings;
use crate::failure::Failure;

/// Tracks which lines of a load are in flight, acknowledged or failed.
#[derive(Debug)]
pub(super) struct LineOutcomes {
    pub(super) first: u64,
    /// The number of the last line that was sent or skipped.
    pub(super) last: u64,
    pub(super) in_flight: BTreeMap<RequestNumber, Batch>,
    /// The keys of lines in flight.
    pub(super) keys_in_flight: HashSet<Vec<u8>>,
    pub(super) acknowledged: u64,
    pub(super) position: Option<u64>,
    /// The log position of the first write and the common prefix of all written keys, which an undo
    /// needs.
    pub(super) written: Option<WrittenKeys>,
    pub(super) failed: BTreeMap<u64, (Batch, ClerkError)>,
}

/// The first log position and the common key prefix of a load's acknowledged writes, for the
/// command that undoes it.
#[derive(Debug)]
pub(super) struct WrittenKeys {
    /// The log position of the earliest write.
    pub(super) first: Index,
    /// The longest common prefix of the written keys.
    pub(super) prefix: Vec<u8>,
}

impl LineOutcomes {
    pub(super) fn new(first: u64) -> LineOutcomes {
        let in_flight = BTreeMap::new();
        let keys_in_flight = HashSet::new();
        let failed = BTreeMap::new();
        LineOutcomes {
            first,
            last: first - 1,
            in_flight,
            keys_in_flight,
            acknowledged: 0,
            position: None,
            written: None,
            failed,
        }
    }

    pub(super) fn settle(&mut self, number: RequestNumber, outcome: Result<Answer, ClerkError>) {
        let Some(batch) = self.in_flight.remove(&number) else { return };
        for pair in &batch.pairs {
            self.keys_in_flight.remove(&pair.key);
        }
        match outcome.and_then(Answer::decode::<Written>) {
            Ok(written) => {
                self.acknowledged += batch.pairs.len() as u64;
                self.position = self.position.max(Some(written.position.0));
                let WrittenKeys { first, prefix } = self.written.get_or_insert_with(|| {
                    WrittenKeys { first: written.position, prefix: batch.pairs[0].key.clone() }
                });
                *first = written.position.min(*first);
                for pair in &batch.pairs {
                    let common = prefix.iter().zip(&pair.key).take_while(|(a, b)| a == b);
                    prefix.truncate(common.count());
                }
            }
            Err(error) => drop(self.failed.insert(batch.number, (batch, error))),
        }
    }

    /// Returns the line number up to which all lines are acknowledged or were skipped.
    pub(super) fn done(&self) -> u64 {
        self.next().map_or(self.last, |batch| batch.number - 1)
    }

    /// Returns the first batch that was sent and is not acknowledged.
    pub(super) fn next(&self) -> Option<&Batch> {
        self.in_flight
            .values()
            .chain(self.failed.values().map(|(batch, _)| batch))
            .min_by_key(|batch| batch.number)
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
        let unknown_count: usize = unknown_batches.map(|(batch, _)| batch.pairs.len()).sum();
        let (Batch { number, last, pairs, .. }, error) = self
            .failed
            .into_values()
            .min_by_key(|(batch, error)| (!unknown(error), batch.number))?;
        if let Some(signal) = interrupted {
            return Some(Failure::Interrupted { signal, error, finish: None });
        }
        let key = escape(&pairs[0].key);
        let line = match unknown_count {
            0 if last > number => format!("lines {number} to {last}, from key {key} on"),
            0 | 1 => format!("line {number}, key {key}"),
            count => format!("line {number}, key {key}, and {} more of unknown outcome", count - 1),
        };
        let hint =
            client::hint(&error, settings).map_or(line.clone(), |hint| format!("{line}\n{hint}"));
        Some(Failure::Clerk { error, finish: None, hint: Some(hint) })
    }
}
