//! Writes the steps of a plan. A repeated step fails its own check, so no session must be kept
//! for a resume.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::Duration;

use clerk::internal::{Records, requests};
use clerk::{ClerkError, KeyRecord, RejectedReason};
use cli::Progress;
use cli::escape;
use serde::Serialize;
use wire::{Op, TxnBuilder, WriteOutcome, Written};

use super::Skipped;
use super::leases::{LiveLeases, NewLeases};
use super::step::{self, Step};
use crate::client::{self, interrupts::Interrupts};
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::history::reads::ask;
use crate::commands::history::undo::OwnWrites;
use crate::failure::Failure;
use crate::output;

/// How long a transaction may still take after a signal. Its answer says what there is to undo.
const GRACE: Duration = Duration::from_secs(1);

/// The result of a plan so far.
pub(crate) struct Outcome {
    /// What the messages call a key that was written, such as "reverted".
    done: &'static str,
    /// The number of keys that are as the plan wants them.
    pub(crate) written: usize,
    pub(crate) skipped: Skipped,
    pub(crate) writes: OwnWrites,
}

impl Outcome {
    pub(crate) fn new(done: &'static str, skipped: Skipped) -> Outcome {
        Outcome { done, written: 0, skipped, writes: OwnWrites::default() }
    }

    /// Formats the progress through `steps`, such as "3 of 5 keys reverted".
    pub(crate) fn so_far(&self, steps: &[Step]) -> String {
        format!("{} of {} keys {}", self.written, steps.len(), self.done)
    }

    /// Prints the number of written keys, or `document` in the JSON modes.
    pub(crate) fn report(&self, document: &impl Serialize, mode: Mode) -> Result<(), Failure> {
        output::say(|out| match mode {
            Mode::Json | Mode::Jsonl => output::document(out, document),
            Mode::Table => {
                writeln!(out, "{} {}", output::key_count(self.written as u64), self.done)
            }
            Mode::Plain | Mode::Raw => writeln!(out, "{}", self.written),
        })
    }
}

/// The reason why a transaction of a plan was not committed, with the step that failed.
enum Obstacle<'a> {
    Changed(&'a Step),
    LeaseNotFound(&'a Step),
}

impl Obstacle<'_> {
    fn text(&self, settings: &Settings) -> String {
        let name = |step: &Step| {
            escape(step.key.strip_prefix(settings.namespace.prefix()).unwrap_or(&step.key))
        };
        match self {
            Obstacle::Changed(step) => format!("{} has changed meanwhile", name(step)),
            Obstacle::LeaseNotFound(step) => format!("the lease of {} has ended", name(step)),
        }
    }
}

/// Applies all steps in one transaction. `dry_run` is the command that shows whether it has run.
///
/// # Errors
///
/// `Failure::No`, with nothing changed, if a key has changed since the plan was made or its lease
/// no longer exists. `Failure::Unfinished` if the outcome is unknown.
pub(crate) fn at_once(
    steps: &[Step],
    dry_run: &str,
    outcome: &mut Outcome,
    settings: &Settings,
) -> Result<(), Failure> {
    let done = outcome.done;
    match write(&Vec::from_iter(steps), outcome, &Interrupts::catch()?, settings) {
        Ok(None) => Ok(()),
        Ok(Some(obstacle)) => Err(Failure::No(format!(
            "nothing was {done}: {}. Run the command again for a new plan",
            obstacle.text(settings)
        ))),
        Err(
            why @ (Failure::Clerk { error: ClerkError::Unknown { .. }, .. }
            | Failure::Interrupted { error: ClerkError::Unknown { .. }, .. }),
        ) => Err(Failure::Unfinished {
            why: why.into(),
            next: format!("all keys are {done}, or none. To see which: {dry_run}"),
        }),
        Err(why) => Err(why),
    }
}

/// Applies the steps in several transactions, and skips with a warning those that are no longer
/// possible. After each transaction, `record` gets its steps and the numbers of all skipped keys.
/// Fails if a request or `record` fails.
pub(crate) fn in_batches(
    steps: &[Step],
    mut record: impl FnMut(&[Step], Skipped) -> Result<(), Failure>,
    outcome: &mut Outcome,
    settings: &Settings,
) -> Result<(), Failure> {
    let interrupts = Interrupts::catch()?;
    let mut progress = Progress::begin();
    let done = step::batches(steps).try_for_each(|batch| {
        let mut left = Vec::from_iter(batch);
        while let Some(obstacle) = write(&left, outcome, &interrupts, settings)? {
            progress.clear();
            keep_possible(&mut left, &obstacle, outcome, settings)?;
        }
        progress.show(|_| outcome.so_far(steps));
        record(batch, outcome.skipped)
    });
    progress.clear();
    done
}

/// Applies these steps atomically, and counts them in `outcome`. If nothing was
/// written, returns the step that failed and why.
fn write<'a>(
    steps: &[&'a Step],
    outcome: &mut Outcome,
    interrupts: &Interrupts,
    settings: &Settings,
) -> Result<Option<Obstacle<'a>>, Failure> {
    let Some(&first) = steps.first() else { return Ok(None) };
    if let Some(signal) = interrupts.received() {
        let error = ClerkError::NotDone { endpoints: Vec::new() };
        return Err(Failure::Interrupted { signal, error, finish: None });
    }
    let leases = NewLeases::grant(steps, settings)?;
    let mut transaction = TxnBuilder::default();
    for step in steps {
        transaction.check(&step.key, step.condition());
        transaction.write(&step.key, step.write(leases.of(step)));
    }
    // The longest key with the longest value fits into a cas, but into no transaction.
    let op = if transaction.encoded_len() <= wire::limits::TRANSACTION_LEN_MAX {
        transaction.build()
    } else {
        let write = first.write(leases.of(first));
        Op::Key { key: &first.key, only_if: Some(first.condition()), write }.into()
    };
    let answer =
        client::run_with_grace(&mut *clerk(settings)?, op.into(), interrupts, GRACE, settings);
    let written: Written = match answer {
        Ok(written) => written,
        // If the transaction may have run, its keys need their leases.
        Err(failure) if may_have_run(&failure) => return Err(failure),
        Err(failure) => {
            leases.revoke(settings);
            return Err(failure);
        }
    };
    let step = |number: u16| steps.get(usize::from(number)).copied().unwrap_or(first);
    let obstacle = match written.outcome {
        WriteOutcome::NotSwapped { .. } => Some(Obstacle::Changed(first)),
        WriteOutcome::CheckFailed { check, .. } => Some(Obstacle::Changed(step(check))),
        // Nothing else can make a valid put or delete impossible.
        WriteOutcome::Failed { step: number, .. } => {
            Some(Obstacle::LeaseNotFound(number.map_or(first, step)))
        }
        _ => {
            outcome.written += steps.len();
            outcome.writes.add(written.position);
            return Ok(None);
        }
    };
    leases.revoke(settings);
    Ok(obstacle)
}

/// Returns whether a write that has failed in this way may have taken effect all the same.
fn may_have_run(failure: &Failure) -> bool {
    !matches!(
        failure,
        Failure::Clerk { error: ClerkError::Rejected { .. } | ClerkError::Denied { .. }, .. }
    )
}

/// Removes the failed step from `steps`, and all others that would fail or are done already. It has
/// to read the keys, because a transaction reports only its first failure.
fn keep_possible(
    steps: &mut Vec<&Step>,
    obstacle: &Obstacle<'_>,
    outcome: &mut Outcome,
    settings: &Settings,
) -> Result<(), Failure> {
    let items = read(steps, settings)?;
    let present: BTreeMap<_, _> = items.iter().map(|item| (&item.key, item)).collect();
    let skip = |obstacle: Obstacle<'_>, count: &mut usize| {
        output::warn(settings.mode, &format!("skipped: {}", obstacle.text(settings)));
        *count += 1;
    };
    let mut leases = LiveLeases::new(settings);
    let has_lease_of = |step: &Step, failed: &Step| {
        (step.lease(), step.replacement()) == (failed.lease(), failed.replacement())
    };
    for step in std::mem::take(steps) {
        let item = present.get(&step.key).copied();
        let has_changed = step.seen != item.map(|item| item.version)
            || matches!(obstacle, Obstacle::Changed(failed) if failed.key == step.key);
        match obstacle {
            // An earlier run may have done it.
            _ if step.is_done(item, &mut leases)? => outcome.written += 1,
            _ if has_changed => skip(Obstacle::Changed(step), &mut outcome.skipped.conflicts),
            Obstacle::LeaseNotFound(failed) if has_lease_of(step, failed) => {
                skip(Obstacle::LeaseNotFound(step), &mut outcome.skipped.expired);
            }
            _ => steps.push(step),
        }
    }
    Ok(())
}

/// Reads the current records of the steps' keys, in several requests if one reply would be too
/// large.
fn read(steps: &[&Step], settings: &Settings) -> Result<Vec<KeyRecord>, Failure> {
    let keys = steps.iter().map(|step| step.key.clone());
    match ask(requests::get_many(keys, false), settings) {
        Ok(Records { records, .. }) => Ok(records),
        Err(Failure::Clerk {
            error: ClerkError::Rejected { reason: RejectedReason::TooLarge },
            ..
        }) if steps.len() > 1 => {
            let (first, second) = steps.split_at(steps.len() / 2);
            Ok([read(first, settings)?, read(second, settings)?].concat())
        }
        Err(failure) => Err(failure),
    }
}
