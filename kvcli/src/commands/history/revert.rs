//! `kvcli revert`: writes the values that keys had at an earlier position.
//!
//! The whole plan is read before the first write, because the writes may push that position out of
//! the history. Each write checks that its key is still as the plan has seen it.

mod apply; // writes the steps
mod archive; // reads a span from an archive
mod leases; // the leases with which keys come back
mod plan; // the steps, and their file
mod span; // what a span has changed, and nobody since

use std::ffi::OsString;
use std::io::{self, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use clerk::internal::requests;
use clerk::{At, ClerkError, Index, RangeRead};
use cli::escape;
use cli::words::quote;

use self::apply::Outcome;
use self::archive::ArchiveArgs;
use self::leases::{Choice, LiveLeases};
use self::plan::{PlanFile, SavedPlan, Skipped, Step};
use self::span::Undo;
use super::diff::{Counts, Difference, Differences, Printer, Sides};
use crate::command_line::settings::{Settings, clerk, command_line};
use crate::command_line::{Mode, parse_at, parse_ttl};
use crate::commands::{operand, prefixes, stored_key};
use crate::failure::{Failure, request_failure};
use crate::input::question;
use crate::output::{self, document, key_count, say};

/// The maximum number of keys in the preview of a revert. `--dry-run` prints all.
const SHOWN_MAX: usize = 10;

#[derive(Args, Debug)]
#[command(group(ArgGroup::new("which").required(true).args(["key", "prefix", "all", "plan"])))]
pub(crate) struct RevertArgs {
    /// Any bytes, at most 64 KiB.
    key: Option<OsString>,
    /// Revert all keys with this prefix. Those that did not exist then are deleted.
    #[arg(long, value_name = "PREFIX", allow_hyphen_values = true)]
    prefix: Option<OsString>,
    /// Revert all keys, or all keys of the namespace.
    #[arg(long)]
    all: bool,
    /// The state to return to: a position, an age such as 10m, or a time such as 14:30.
    #[arg(long = "to", value_name = "WHEN", value_parser = parse_at)]
    #[arg(required_unless_present = "plan")]
    target: Option<At>,
    /// Undo only the changes up to this position, age or time, and leave alone the keys that were
    /// written since.
    #[arg(long, value_name = "WHEN", value_parser = parse_at)]
    until: Option<At>,
    #[command(flatten)]
    archive: ArchiveArgs,
    /// Print every change, and make none.
    #[arg(long)]
    dry_run: bool,
    /// Do not ask. It is required without a terminal.
    #[arg(short, long)]
    yes: bool,
    /// Let keys whose lease has ended expire after this time. By default they get the time that
    /// they had left, and those that had none are not reverted.
    #[arg(long, value_name = "TIME", value_parser = parse_ttl)]
    ttl: Option<Duration>,
    /// Finish the interrupted revert that has printed this option.
    #[arg(long = "continue", value_name = "FILE")]
    #[arg(conflicts_with_all = ["target", "until", "dry_run", "ttl"])]
    plan: Option<PathBuf>,
}

/// Runs `kvcli revert`.
///
/// # Errors
///
/// `Failure::No` if the user declines or a key is not reverted, and `Failure::Unfinished` if
/// the revert stops midway.
pub(crate) fn run(args: &RevertArgs, settings: &Settings) -> Result<(), Failure> {
    if let Some(path) = &args.plan {
        return resume(path, settings);
    }
    let (keys, named) = keys(args, settings)?;
    if !(args.yes || args.dry_run || question::can_ask()) {
        return Err(Failure::Usage(
            "there is no terminal to ask on: see the changes with --dry-run, and make them with \
             --yes"
                .into(),
        ));
    }
    let Plan { steps, expired, left_alone, seen, source } = plan(keys, args, settings)?;
    if steps.is_empty() && expired == 0 && left_alone == 0 {
        prefixes::suggest_prefix(args.key.as_deref().unwrap_or_default().as_bytes(), settings);
        prefixes::warn_of_wildcard(args.prefix.as_deref().unwrap_or_default().as_bytes(), settings);
    }
    let mut outcome = Outcome { skipped: Skipped { expired, conflicts: 0 }, ..Outcome::default() };
    let transactions = plan::batches(&steps).count();
    if transactions > 1 {
        let warning = format!(
            "not atomic: this takes {transactions} transactions, and other clients see the states \
             between them"
        );
        output::warn(settings.mode, &warning);
    }
    if args.dry_run {
        return ensure_complete(outcome.skipped);
    }
    if !args.yes && !steps.is_empty() {
        question::confirm(&format!("revert {}?", key_count(steps.len() as u64)))?;
    }
    if transactions > 1 {
        let file = PlanFile::create(&cluster_id(settings)?, &steps, outcome.skipped)
            .map_err(Failure::Local)?;
        let warning = format!("if it is interrupted, finish it with: {}", file.command(settings));
        output::warn(settings.mode, &warning);
        apply::in_batches(&steps, file, &mut outcome, settings)?;
    } else {
        let dry_run_command = command_line(settings, &format!("revert {source} --dry-run {named}"));
        apply::at_once(&steps, &mut outcome, settings).map_err(|why| match why {
            Failure::Clerk { error: ClerkError::Unknown { .. }, .. }
            | Failure::Interrupted { .. } => Failure::Unfinished {
                why: why.into(),
                next: format!("all keys are reverted, or none. To see which: {dry_run_command}"),
            },
            why => why,
        })?;
    }
    report(&outcome, settings)?;
    // A larger revert may not fit into the history.
    if transactions == 1 {
        super::offer_undo(&named, seen, settings);
    }
    ensure_complete(outcome.skipped)
}

/// Returns the range of keys to revert, and the command-line arguments that select it.
fn keys(args: &RevertArgs, settings: &Settings) -> Result<(RangeRead, String), Failure> {
    if let Some(key) = &args.key {
        return Ok((RangeRead::key(stored_key(settings, key)?), operand(key)));
    }
    let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
    let option = prefixes::option(prefix, args.all, "revert")?;
    Ok((RangeRead::prefix(settings.namespace.key(prefix)), option))
}

/// The steps of a revert, and where they come from.
struct Plan {
    steps: Vec<Step>,
    /// The number of keys that are left out because of their lease.
    expired: usize,
    /// The number of keys that were written after `--until`.
    left_alone: usize,
    /// The position at which the present keys were read.
    seen: Index,
    /// The options that name the same past again.
    source: String,
}

/// Reads the present and the past of `keys`, and prints a preview of the revert.
fn plan(keys: RangeRead, args: &RevertArgs, settings: &Settings) -> Result<Plan, Failure> {
    let target = args.target.unwrap_or_default();
    let Some(until) = args.until else {
        // A revert leads from the present to the past, so the past is the state after it.
        let mut all = Differences::open(keys, Sides { before: At::Now, after: target }, settings)?;
        let positions = all.positions();
        let differences = std::iter::from_fn(|| all.next().transpose());
        let (steps, expired) = make_steps(differences, &positions, args, settings)?;
        let source = format!("--to {}", positions.after.0);
        return Ok(Plan { steps, expired, left_alone: 0, seen: positions.before, source });
    };
    let span = Sides { before: target, after: until };
    let Undo { positions, end, differences, left_alone } =
        Undo::find(&keys, &span, &args.archive, settings)?;
    let summary = format!("the span: after position {}, up to {}", positions.after.0, end.0);
    output::summary(&mut io::stderr(), settings.mode, &summary)?;
    let (steps, expired) = make_steps(differences.into_iter().map(Ok), &positions, args, settings)?;
    let reasons = left_alone.iter().map(|key| (escape(key), "it was written since"));
    name_keys("left alone", &Vec::from_iter(reasons), args, settings);
    let source = format!("--to {} --until {}{}", positions.after.0, end.0, args.archive.words());
    Ok(Plan { steps, expired, left_alone: left_alone.len(), seen: positions.before, source })
}

/// Computes the steps of a revert, and prints a preview. Also returns the number of keys that are
/// left out because their lease has ended, and no time is known to be left.
fn make_steps(
    differences: impl Iterator<Item = Result<Difference, Failure>>,
    positions: &Sides<Index>,
    args: &RevertArgs,
    settings: &Settings,
) -> Result<(Vec<Step>, usize), Failure> {
    let (mut out, printer, shown_max): (Box<dyn io::Write>, _, _) = match settings.mode {
        mode if args.dry_run => {
            (Box::new(BufWriter::new(io::stdout())), Printer::new(mode), usize::MAX)
        }
        Mode::Json | Mode::Jsonl if args.yes => (Box::new(io::sink()), Printer::brief(), 0),
        _ => (Box::new(io::stderr()), Printer::brief(), SHOWN_MAX),
    };
    let mut steps = Vec::new();
    let mut counts = Counts::default();
    let mut left_out = Vec::new();
    let mut leases = LiveLeases::new(settings);
    for difference in differences {
        let mut difference = difference?;
        let mut leave_out = |why| left_out.push((escape(difference.key()), why));
        let replacement = match leases.choose(&difference, args.ttl)? {
            Choice::Same => None,
            Choice::Replace(replacement) => Some(replacement),
            Choice::AlreadyBack => continue,
            Choice::NoTimeLeft => {
                leave_out("its time had run out");
                continue;
            }
            Choice::TimeUnknown => {
                leave_out("the history does not know how much time it had left");
                continue;
            }
        };
        if let Some((record, new)) = difference.after.as_mut().zip(replacement) {
            record.lease = None;
            record.remaining_ms = new.ttl.as_millis().try_into().ok();
        }
        if steps.len() < shown_max {
            printer.write(&mut out, &difference)?;
        }
        counts.add(&difference);
        steps.push(Step::new(difference, positions.before, replacement, &settings.namespace));
    }
    // A full store takes the steps that grow only after the others have made room.
    steps.sort_by_key(|step| step.grows);
    if steps.len() > shown_max {
        writeln!(out, "and {} more; --dry-run prints all", steps.len() - shown_max)?;
    }
    out.flush()?;
    let Index(target) = positions.after;
    let Counts { added, changed, removed } = counts;
    let summary = format!(
        "back to position {target}: {added} to add, {changed} to change, {removed} to remove"
    );
    output::summary(&mut io::stderr(), settings.mode, &summary)?;
    name_keys("left out", &left_out, args, settings);
    Ok((steps, left_out.len()))
}

/// Warns of the keys that a revert does not write, each with the reason.
fn name_keys(label: &str, keys: &[(String, &str)], args: &RevertArgs, settings: &Settings) {
    let named_max = if args.dry_run { usize::MAX } else { SHOWN_MAX };
    for (key, why) in keys.iter().take(named_max) {
        output::warn(settings.mode, &format!("{label}: {key}, because {why}"));
    }
    if keys.len() > named_max {
        let more = keys.len() - named_max;
        output::warn(settings.mode, &format!("{label}: {more} more; --dry-run names all"));
    }
}

fn resume(path: &Path, settings: &Settings) -> Result<(), Failure> {
    let SavedPlan { file, cluster, steps, skipped } =
        PlanFile::open(path).map_err(Failure::Local)?;
    if cluster != cluster_id(settings)? {
        let message = format!(
            "{} is for another cluster, {cluster}: check --endpoints",
            quote(path.as_os_str().as_bytes())
        );
        return Err(request_failure(ClerkError::Refused {
            message,
            resume: None,
            endpoints: Vec::new(),
        }));
    }
    let mut outcome = Outcome { skipped, ..Outcome::default() };
    apply::in_batches(&steps, file, &mut outcome, settings)?;
    report(&outcome, settings)?;
    ensure_complete(outcome.skipped)
}

fn cluster_id(settings: &Settings) -> Result<String, Failure> {
    let mut clerk = clerk(settings)?;
    let no_keys = requests::position(false);
    crate::client::run(&mut clerk, no_keys, settings)?;
    Ok(clerk.cluster_id().expect("a node has answered").to_string())
}

fn report(outcome: &Outcome, settings: &Settings) -> Result<(), Failure> {
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, outcome),
        Mode::Table => writeln!(out, "{} reverted", key_count(outcome.reverted as u64)),
        Mode::Plain | Mode::Raw => writeln!(out, "{}", outcome.reverted),
    })
}

/// Fails unless the revert has brought back every key.
fn ensure_complete(Skipped { conflicts, expired }: Skipped) -> Result<(), Failure> {
    let reasons = [
        (conflicts, "that changed meanwhile"),
        (expired, "whose lease has ended. For a new lease, revert only such keys with: --ttl TIME"),
    ];
    let parts: Vec<String> = reasons
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, why)| format!("{} {why}", key_count(*count as u64)))
        .collect();
    if parts.is_empty() {
        return Ok(());
    }
    Err(Failure::No(format!("not reverted: {}", parts.join(", and "))))
}
