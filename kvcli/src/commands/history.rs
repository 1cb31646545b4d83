//! The commands for the history of keys. This file has `compact`, `cluster history`, and the advice
//! on undoing a write.

pub(crate) mod changes; // `kvcli history`
pub(crate) mod diff; // `kvcli diff`
pub(crate) mod local_clock; // checks a time against this machine's clock
pub(crate) mod reads; // reads at any position
pub(crate) mod revert; // `kvcli revert`
pub(crate) mod undo; // the `revert` that undoes a push or a load

use std::io::{self, Write as _};
use std::time::Duration;

use clerk::internal::requests;
use clerk::{At, ClerkError, Index, RangeRead};
use wire::{HistoryOp, HistoryStatus, Op, RejectedReason, WriteError, WriteOutcome, Written};

use self::reads::Records;
use crate::client;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk, command_line};
use crate::failure::{Failure, request_failure};
use crate::output::{self, document, json, say};

/// Runs `kvcli compact`, which drops the key history before `at`. Fails if that log position is in
/// the future or no longer kept.
pub(crate) fn compact(at: At, settings: &Settings) -> Result<(), Failure> {
    let oldest = match at {
        At::Position(position) => position,
        at => {
            reads::position_of(RangeRead::default().at(at), false, settings)
                .map_err(not_compacted)?
                .0
        }
    };
    let op = HistoryOp::Compact { position: oldest, keep_changes: false };
    let written = change(op, &format!("compact {oldest}"), settings)?;
    match written.outcome {
        WriteOutcome::Failed { error: WriteError::NoSuchPosition, .. } => {
            Err(request_failure(ClerkError::Rejected { reason: RejectedReason::NoSuchPosition }))
        }
        // Compacting at the same position again is not an error.
        WriteOutcome::Failed { error: WriteError::PositionGone { oldest: kept }, .. }
            if oldest < kept.0 =>
        {
            Err(request_failure(ClerkError::PositionGone { oldest: kept }))
        }
        _ => say(|out| match settings.mode {
            Mode::Json | Mode::Jsonl => {
                document(out, &json::Compacted { compacted: oldest, position: written.position.0 })
            }
            Mode::Table => writeln!(out, "the history before position {oldest} is dropped"),
            Mode::Plain | Mode::Raw => Ok(()),
        }),
    }
}

/// Adds advice to the error of `kvcli compact` if the key history can no longer map the given time
/// to a log position. That happens when frequently written keys have lost later changes, although
/// other keys may still have older values.
fn not_compacted(mut failure: Failure) -> Failure {
    if let Failure::Clerk { error: ClerkError::PositionGone { oldest }, hint, .. } = &mut failure {
        *hint = Some(format!(
            "nothing was compacted, and quiet keys may have older values. To drop them: \
             kvcli compact {}",
            oldest.0
        ));
    }
    failure
}

/// Runs `kvcli cluster history`: sets the given limits of the key history, and prints its status.
pub(crate) fn limits(
    bytes: Option<u64>,
    age: Option<Duration>,
    settings: &Settings,
) -> Result<(), Failure> {
    if let Some(bytes) = bytes {
        change(HistoryOp::SetBudget { bytes }, &format!("cluster history {bytes}"), settings)?;
    }
    if let Some(age_ms) = age.map(|age| u64::try_from(age.as_millis()).unwrap_or(u64::MAX)) {
        change(
            HistoryOp::SetAge { age_ms },
            &format!("cluster history --age {age_ms}ms"),
            settings,
        )?;
    }
    let history = status(settings)?;
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &json::History::from(history)),
        _ => writeln!(out, "{}", output::history(history)),
    })
}

/// Compacts the key history or changes one of its limits. These operations are idempotent, so after
/// an unknown outcome the user is told to run `command` again.
fn change(op: HistoryOp, command: &str, settings: &Settings) -> Result<Written, Failure> {
    let again = |_: &_| command_line(settings, command);
    client::run_write(&mut *clerk(settings)?, Op::History(op).into(), settings, again)
}

fn status(settings: &Settings) -> Result<HistoryStatus, Failure> {
    let overview = clerk(settings)?.overview().map_err(request_failure)?;
    overview.history().ok_or_else(|| client::unreachable(settings, &overview))
}

/// Warns if a delete of this prefix would be too large for the key history to keep, so that it
/// could not be undone. Returns whether it has warned.
pub(crate) fn warn_of_final_delete(prefix: &[u8], settings: &Settings) -> Result<bool, Failure> {
    let is_final = !fits(RangeRead::prefix(settings.namespace.key(prefix)), settings)?;
    if is_final {
        output::warn(
            settings.mode,
            "this delete may be too large to be undone. First run `kvcli backup FILE`, or see what \
             limits the history: kvcli cluster history",
        );
    }
    Ok(is_final)
}

/// Returns whether the key history has enough memory to keep these keys if they are deleted. It
/// reads no more values than the history could hold.
fn fits(keys: RangeRead, settings: &Settings) -> Result<bool, Failure> {
    let spared_bytes = HistoryStatus::spared_bytes(status(settings)?.budget_bytes);
    let mut records = Records::open(keys, settings)?;
    let mut bytes = 0;
    while bytes <= spared_bytes {
        let Some(record) = records.next()? else { return Ok(true) };
        bytes += HistoryStatus::change_bytes(&record.key, &record.value);
    }
    Ok(false)
}

/// Returns whether the key history can still undo the changes of this prefix from `position` on, or
/// `None` if the request fails.
pub(crate) fn can_undo(prefix: &[u8], position: Index, settings: &Settings) -> Option<bool> {
    let keys = RangeRead::prefix(settings.namespace.key(prefix)).at(position.prev());
    let read = RangeRead { limit: Some(0), ..keys };
    match clerk(settings).ok()?.execute(requests::range(read, false)) {
        Ok(_) => Some(true),
        Err(ClerkError::PositionGone { .. }) => Some(false),
        Err(_) => None,
    }
}

/// Prints the `revert` command that takes keys back to `position`, in table mode only. `keys` has
/// the arguments that select them.
pub(crate) fn offer_undo(keys: &str, position: Index, settings: &Settings) {
    if settings.mode == Mode::Table {
        let command = command_line(settings, &format!("revert --to {} {keys}", position.0));
        let _ = writeln!(io::stderr(), "to undo it: {command}"); // ignore errors of stderr
    }
}
