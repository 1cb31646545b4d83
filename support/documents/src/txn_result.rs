//! The outcome and the reads of a transaction.

use serde::Serialize;
use wire::{RangePage, WriteError, WriteOutcome, Written};

use crate::{Pair, Record};

/// The result of a transaction, as `kvcli -o json txn` and `POST /txn` report it.
#[derive(Default, Serialize)]
pub struct TxnResult<'a> {
    /// Whether all checks held, and the list `writes` has taken effect.
    committed: bool,
    /// The index of the check that did not hold. `None` if all held, or if the transaction has an
    /// `else` list, in which case the node does not report it.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed_check: Option<u16>,
    /// The index of the step that could not be executed, in `writes` or `else`, whichever the
    /// checks selected.
    #[serde(skip_serializing_if = "Option::is_none")]
    failed_write: Option<u16>,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<&'static str>,
    position: u64,
    /// The records that the transaction's reads found, in one list per read.
    #[serde(skip_serializing_if = "Option::is_none")]
    reads: Option<Vec<Vec<Record<'a>>>>,
    /// Whether the transaction executed reads whose results cannot be returned, because the key
    /// history does not reach back to its position.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    reads_gone: bool,
}

impl<'a> TxnResult<'a> {
    /// Builds the JSON result from a transaction's outcome. `reads` has the result of each read
    /// step, or is `None` if the reply carried no such results.
    pub fn new(written: &Written, reads: Option<&'a [RangePage]>) -> TxnResult<'a> {
        let mut result = TxnResult { position: written.position.0, ..TxnResult::default() };
        match written.outcome {
            WriteOutcome::Decided { branches, has_reads, .. } => {
                result.committed = branches & 1 == 1;
                result.reads = reads.map(|pages| pages.iter().map(records_of).collect());
                result.reads_gone = has_reads && reads.is_none();
            }
            WriteOutcome::CheckFailed { check, .. } => result.failed_check = Some(check),
            WriteOutcome::Failed { step, error } => {
                result.failed_write = step;
                result.error = Some(explain(error));
            }
            _ => {}
        }
        result
    }
}

fn records_of(page: &RangePage) -> Vec<Record<'_>> {
    page.records.iter().map(|record| Record::new(Pair::of(record, false), record, None)).collect()
}

/// Returns the message that tells a user why a step of a transaction could not be executed.
pub fn explain(error: WriteError) -> &'static str {
    match error {
        WriteError::ValueTooLong => "the value would become too long",
        WriteError::NotANumber => "the key does not hold a 64-bit number",
        WriteError::Overflow => "the sum would not fit in 64 bits",
        WriteError::LeaseNotFound => "there is no such lease, or it has ended",
        WriteError::KeyWrittenTwice => "a key is written and also deleted with its prefix",
        WriteError::TooLarge => "the reads find too much: give each scan a lower limit",
        WriteError::KeyNotFound | WriteError::PositionGone { .. } | WriteError::NoSuchPosition => {
            "it is not possible"
        }
    }
}
