//! `kvcli revert`: writes the values that keys had at an earlier position.
//!
//! The whole plan is read before the first write, because the writes may push that position out of
//! the history. Each write checks that its key is still as the plan has seen it.

mod archive; // reads a span from an archive
mod events; // reads who has changed which keys
mod plan_file; // the steps that are left, for `--continue`
mod span; // what a span has changed, and nobody since

use std::ffi::OsString;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::{ArgGroup, Args};
use clerk::internal::requests;
use clerk::{At, ClerkError, Index, RangeRead};
use cli::escape;
use cli::words::quote;
use serde::Serialize;

use self::archive::ArchiveArgs;
use self::plan_file::{PlanFile, SavedPlan};
use self::span::Undo;
use super::diff::{AuthorsByKey, Difference, Differences, Sides};
use super::undo::{Gap, except_option};
use crate::command_line::settings::{Settings, clerk, command_line};
use crate::command_line::{parse_at, parse_ttl};
use crate::commands::plan::apply::{self, Outcome};
use crate::commands::plan::leases::{Choice, LiveLeases};
use crate::commands::plan::step::{self, Step};
use crate::commands::plan::{Consent, Planner, Skipped};
use crate::commands::{operand, prefixes, stored_key};
use crate::failure::{Failure, request_failure};
use crate::output::{self, key_count};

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
    /// Do not undo the writes at these positions, such as 105,110-112.
    #[arg(long, value_name = "POSITIONS", value_delimiter = ',')]
    #[arg(requires = "until", conflicts_with = "archive")]
    except: Vec<Gap>,
    #[command(flatten)]
    archive: ArchiveArgs,
    #[command(flatten)]
    consent: Consent,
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
    args.consent.ensure_possible()?;
    let Plan { steps, expired, left_alone, seen, source } = plan(keys, args, settings)?;
    if steps.is_empty() && expired == 0 && left_alone == 0 {
        prefixes::suggest_prefix(args.key.as_deref().unwrap_or_default().as_bytes(), settings);
        let prefix = args.prefix.as_deref().unwrap_or_default().as_bytes();
        prefixes::warn_of_wildcard(prefix, prefixes::AllKeys::AllOption, settings);
    }
    let mut outcome = Outcome::new("reverted", Skipped { expired, conflicts: 0 });
    if !args.consent.ask("revert", &steps, settings.mode)? {
        return ensure_complete(outcome.skipped);
    }
    let transactions = step::batches(&steps).count();
    if transactions > 1 {
        let file = PlanFile::create(&cluster_id(settings)?, &steps, outcome.skipped)
            .map_err(Failure::Local)?;
        let warning = format!("if it is interrupted, finish it with: {}", file.command(settings));
        output::warn(settings.mode, &warning);
        apply_saved(&steps, file, &mut outcome, settings)?;
    } else {
        let dry_run = command_line(settings, &format!("revert {source} --dry-run {named}"));
        apply::at_once(&steps, &dry_run, &mut outcome, settings)?;
    }
    report(&outcome, settings)?;
    // A larger revert may not fit into the history.
    if transactions == 1 {
        super::offer_undo(&named, seen, settings);
    }
    ensure_complete(outcome.skipped)
}

/// Applies the steps in several transactions, and keeps those that are left in `file`.
fn apply_saved(
    steps: &[Step],
    mut file: PlanFile,
    outcome: &mut Outcome,
    settings: &Settings,
) -> Result<(), Failure> {
    let record =
        |batch: &[Step], skipped| file.advance(batch.len(), skipped).map_err(Failure::Local);
    apply::in_batches(steps, record, outcome, settings).map_err(|why| Failure::Unfinished {
        why: why.into(),
        next: format!("{}; finish safely with: {}", outcome.so_far(steps), file.command(settings)),
    })?;
    file.remove();
    Ok(())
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
    /// The number of keys that were written after `--until`, or at a position of `--except`.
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
        let at = Sides { before: At::Now, after: target };
        let all = Differences::open(keys.clone(), at, settings)?;
        let positions = all.positions();
        let differences = all.into_vec()?;
        let authors =
            events::authors(&differences, &keys, positions.after, positions.before, settings)?;
        let (steps, expired) = make_steps(differences, authors, &positions, args, settings)?;
        let source = format!("--to {}", positions.after.0);
        return Ok(Plan { steps, expired, left_alone: 0, seen: positions.before, source });
    };
    let span = Sides { before: target, after: until };
    let Undo { positions, end, differences, authors, left_alone } =
        Undo::find(&keys, &span, &args.except, &args.archive, settings)?;
    let summary = format!("the span: after position {}, up to {}", positions.after.0, end.0);
    output::summary(&mut io::stderr(), settings.mode, &summary)?;
    let (steps, expired) = make_steps(differences, authors, &positions, args, settings)?;
    let reasons = left_alone.iter().map(|(key, why)| (escape(key), *why));
    args.consent.name_all("left alone", &Vec::from_iter(reasons), settings.mode);
    let options = except_option(&args.except) + &args.archive.words();
    let source = format!("--to {} --until {}{options}", positions.after.0, end.0);
    Ok(Plan { steps, expired, left_alone: left_alone.len(), seen: positions.before, source })
}

/// Computes the steps of a revert, and prints a preview. Also returns the number of keys that are
/// left out because their lease has ended, and no time is known to be left.
fn make_steps(
    differences: Vec<Difference>,
    authors: AuthorsByKey,
    positions: &Sides<Index>,
    args: &RevertArgs,
    settings: &Settings,
) -> Result<(Vec<Step>, usize), Failure> {
    let mut planner = Planner::new(positions.before, args.consent, settings).naming(authors);
    let mut left_out = Vec::new();
    let mut leases = LiveLeases::new(settings);
    for difference in differences {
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
        planner.add(difference, replacement)?;
    }
    let steps = planner.finish(&format!("back to position {}", positions.after.0))?;
    args.consent.name_all("left out", &left_out, settings.mode);
    Ok((steps, left_out.len()))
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
    let mut outcome = Outcome::new("reverted", skipped);
    apply_saved(&steps, file, &mut outcome, settings)?;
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
    #[derive(Serialize)]
    struct Reverted {
        reverted: usize,
        #[serde(flatten)]
        skipped: Skipped,
        position: Option<u64>,
    }
    let position = outcome.writes.last();
    let document = Reverted { reverted: outcome.written, skipped: outcome.skipped, position };
    outcome.report(&document, settings.mode)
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
