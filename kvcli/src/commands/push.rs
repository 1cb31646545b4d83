//! `kvcli push`: makes the keys with a prefix equal to the files of a directory.
//!
//! All files and keys are read before the first write. A push keeps no state, because a second run
//! finds what the first has left to do.

mod files; // finds and reads the files
mod ignored; // `.gitignore`

use std::ffi::OsString;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;

use clap::Args;
use clerk::{ClerkError, Index, KeyRecord, RangeRead};
use cli::escape;
use cli::words::quote;
use serde::Serialize;

use self::files::Files;
use super::history::diff::Difference;
use super::history::reads::Records;
use super::plan::apply::{self, Outcome};
use super::plan::step::{self, Step};
use super::plan::{Consent, Planner, Skipped};
use super::{prefixes, stored_key};
use crate::client::interrupts::Interrupts;
use crate::command_line::Mode;
use crate::command_line::settings::{Settings, command_line};
use crate::failure::Failure;
use crate::output::{self, key_count};

/// The characters with which a prefix may end. With another, `app` would also cover `apple/`.
const SEPARATORS: &[u8] = b"/:._-";

#[derive(Args, Debug)]
pub(crate) struct PushArgs {
    /// The directory. Files that a .gitignore names, and links that lead out of it, are left out.
    dir: PathBuf,
    /// What stands before the path of a file in its key, such as app/.
    #[arg(required_unless_present = "all")]
    prefix: Option<OsString>,
    /// Use no prefix: compare DIR with all keys, or all keys of the namespace.
    #[arg(long, conflicts_with = "prefix")]
    all: bool,
    /// Also remove the keys that have no file.
    #[arg(long)]
    delete: bool,
    #[command(flatten)]
    consent: Consent,
}

impl PushArgs {
    fn prefix(&self) -> &[u8] {
        self.prefix.as_deref().unwrap_or_default().as_bytes()
    }

    /// Fails if the prefix is probably not what the user meant.
    fn check_prefix(&self) -> Result<(), Failure> {
        let prefix = self.prefix();
        let why = match prefix.last() {
            None if !self.all => "the prefix is empty. For no prefix: kvcli push DIR --all".into(),
            Some(last) if !SEPARATORS.contains(last) => {
                let stem = prefix.strip_suffix(b"*").unwrap_or(prefix);
                let meant = [stem.strip_suffix(b"/").unwrap_or(stem), b"/"].concat();
                format!(
                    "the prefix must end with one of / : . _ - because the names of the files \
                     follow it directly; did you mean {}?",
                    quote(&meant)
                )
            }
            _ => return Ok(()),
        };
        Err(Failure::Usage(why))
    }

    /// Returns the command line of the same push with `option`.
    fn command(&self, option: &str, settings: &Settings) -> String {
        let dir = quote(self.dir.as_os_str().as_bytes());
        let prefix = if self.all { String::new() } else { format!(" {}", quote(self.prefix())) };
        let has_dash = dir.starts_with('-') || prefix.starts_with(" -");
        let flags = [(self.all, " --all"), (self.delete, " --delete"), (has_dash, " --")];
        let flags = String::from_iter(flags.iter().filter(|flag| flag.0).map(|flag| flag.1));
        command_line(settings, &format!("push {option}{flags} {dir}{prefix}"))
    }

    /// Returns the option with which `revert` and `delete` select the keys of this push.
    fn keys_option(&self) -> String {
        prefixes::option(self.prefix(), self.all, "push").unwrap_or_default()
    }
}

#[derive(Serialize)]
struct Pushed {
    pushed: usize,
    conflicts: usize,
    position: Option<u64>,
    undo: Option<String>,
}

/// Runs `kvcli push`.
///
/// # Errors
///
/// `Failure::No` if a dry run finds a difference, the user declines, or a key has changed since the
/// plan. `Failure::Unfinished` if the push stops midway.
pub(crate) fn run(args: &PushArgs, settings: &Settings) -> Result<(), Failure> {
    args.check_prefix()?;
    args.consent.ensure_possible()?;
    let files = Files::read(&args.dir)?;
    args.consent.name_all("skipped", &files.skipped(), settings.mode);
    if files.is_empty() {
        let dir = escape(args.dir.as_os_str().as_bytes());
        let message = format!("{dir} has no files, or only ignored ones");
        if args.delete {
            let delete = command_line(settings, &format!("delete {}", args.keys_option()));
            return Err(Failure::Usage(format!("{message}. To remove all keys: {delete}")));
        }
        output::warn(settings.mode, &message);
    }
    let keys = RangeRead::prefix(settings.namespace.key(args.prefix()));
    let present = Records::open(keys, settings)?;
    let seen_at = present.position;
    let steps = plan(files, present, args, settings)?;
    if !args.consent.ask("push", &steps, settings.mode)? {
        return match steps.len() as u64 {
            0 => Ok(()),
            count => Err(Failure::No(format!("a push would change {}", key_count(count)))),
        };
    }
    // No signal may end the process before it has reported its progress.
    let _interrupts = Interrupts::catch()?;
    let mut outcome = Outcome::new("pushed", Skipped::default());
    write(&steps, seen_at, &mut outcome, args, settings)?;
    report(&outcome, args, settings)
}

/// Compares the files with the present keys, and prints the plan.
fn plan(
    mut files: Files,
    mut present: Records<'_>,
    args: &PushArgs,
    settings: &Settings,
) -> Result<Vec<Step>, Failure> {
    let prefix = args.prefix();
    let mut wanted = Vec::new();
    for (path, value) in files.take_contents() {
        let key = [prefix, &path].concat();
        stored_key(settings, std::ffi::OsStr::from_bytes(&key))?;
        wanted.push(KeyRecord { key, value, ..KeyRecord::default() });
    }
    let mut wanted = wanted.into_iter().peekable();
    let mut planner = Planner::new(present.position, args.consent, settings);
    let mut kept = Vec::new();
    let mut unasked = 0;
    while let Some(old) = present.next()? {
        while let Some(new) = wanted.next_if(|new| new.key < old.key) {
            planner.add(Difference { before: None, after: Some(new) }, None)?;
        }
        let after = match wanted.next_if(|new| new.key == old.key) {
            Some(new) if new.value == old.value => continue,
            Some(new) => Some(KeyRecord { lease: old.lease, ..new }),
            None => match files.reason_to_keep(&old.key[prefix.len()..]) {
                None if args.delete => None,
                None => {
                    unasked += 1;
                    continue;
                }
                Some(why) => {
                    kept.extend(args.delete.then(|| (escape(&old.key), why)));
                    continue;
                }
            },
        };
        planner.add(Difference { before: Some(old), after }, None)?;
    }
    for new in wanted {
        planner.add(Difference { before: None, after: Some(new) }, None)?;
    }
    let steps = planner.finish(&format!("from {}", escape(args.dir.as_os_str().as_bytes())))?;
    args.consent.name_all("kept", &kept, settings.mode);
    if unasked > 0 {
        let note =
            format!("kept: {} without a file; --delete removes such keys", key_count(unasked));
        output::summary(&mut io::stderr(), settings.mode, &note)?;
    }
    Ok(steps)
}

/// Applies the steps, in one transaction if they fit. `seen_at` is the position of the plan.
fn write(
    steps: &[Step],
    seen_at: Index,
    outcome: &mut Outcome,
    args: &PushArgs,
    settings: &Settings,
) -> Result<(), Failure> {
    if step::batches(steps).count() <= 1 {
        return apply::at_once(steps, &args.command("--dry-run", settings), outcome, settings);
    }
    apply::in_batches(steps, |_, _| Ok(()), outcome, settings).map_err(|why| {
        let again = args.command("--yes", settings);
        let mut next = format!("{}; finish with: {again}", outcome.so_far(steps));
        if let Ok(Some(undo)) = outcome.writes.undo_offline(args.prefix(), settings) {
            next += &format!("\nto undo it: {undo}");
        }
        if let Failure::Clerk { error: ClerkError::Unknown { .. }, .. }
        | Failure::Interrupted { error: ClerkError::Unknown { .. }, .. } = why
        {
            let known = outcome.writes.last().unwrap_or(seen_at.0);
            let later = format!("revert --to {known} {} --dry-run", args.keys_option());
            let later = command_line(settings, &later);
            next +=
                &format!("\none more transaction may have run; to see all later changes: {later}");
        }
        Failure::Unfinished { why: why.into(), next }
    })
}

/// Prints the result, and how to undo it. Fails if a key was skipped.
fn report(outcome: &Outcome, args: &PushArgs, settings: &Settings) -> Result<(), Failure> {
    let position = outcome.writes.last();
    let undo = outcome.writes.undo(args.prefix(), settings);
    // A key whose lease has ended is gone, so that is a change, too.
    let conflicts = outcome.skipped.conflicts + outcome.skipped.expired;
    let command = undo.clone().unwrap_or_default();
    let pushed = Pushed { pushed: outcome.written, conflicts, position, undo: command };
    outcome.report(&pushed, settings.mode)?;
    if let Err(why) = undo {
        output::warn(settings.mode, &format!("this push {why}"));
    }
    if let Some(undo) = pushed.undo.filter(|_| !matches!(settings.mode, Mode::Json | Mode::Jsonl)) {
        let _ = writeln!(io::stderr(), "to undo it: {undo}"); // ignore errors of stderr
    }
    if conflicts > 0 {
        let keys = key_count(conflicts as u64);
        return Err(Failure::No(format!("not pushed: {keys} that changed meanwhile")));
    }
    Ok(())
}
