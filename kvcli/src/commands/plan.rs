//! What `revert` and `push` have in common: a plan of writes is read in full, shown, confirmed, and
//! then applied. Each write checks that its key is still as the plan has seen it.

pub(super) mod apply; // writes the steps
pub(super) mod leases; // the leases with which keys come back
pub(super) mod step; // one write, and batches of them

use std::io::{self, BufWriter, Write as _};

use clap::Args;
use clerk::Index;
use serde::Serialize;

use self::leases::Replacement;
use self::step::Step;
use crate::command_line::Mode;
use crate::command_line::settings::Settings;
use crate::commands::history::diff::{AuthorsByKey, Counts, Difference, Printer};
use crate::failure::Failure;
use crate::input::question;
use crate::output::{self, key_count};

/// The maximum number of keys in a preview, or in a list of warnings. `--dry-run` prints all.
const SHOWN_MAX: usize = 10;

/// The options that say whether a plan is applied.
#[derive(Args, Clone, Copy, Debug)]
pub(super) struct Consent {
    /// Print every change, and make none.
    #[arg(long)]
    pub(super) dry_run: bool,
    /// Do not ask. It is required without a terminal.
    #[arg(short, long)]
    yes: bool,
}

impl Consent {
    /// Fails if the user would have to be asked, but there is no terminal.
    pub(super) fn ensure_possible(self) -> Result<(), Failure> {
        if self.yes || self.dry_run || question::can_ask() {
            return Ok(());
        }
        Err(Failure::Usage(
            "there is no terminal to ask on: see the changes with --dry-run, and make them with \
             --yes"
                .into(),
        ))
    }

    /// Warns if the steps need several transactions, and asks whether to `verb` their keys. Returns
    /// false for a dry run.
    ///
    /// # Errors
    ///
    /// `Failure::No` if the user declines.
    pub(super) fn ask(self, verb: &str, steps: &[Step], mode: Mode) -> Result<bool, Failure> {
        let transactions = step::batches(steps).count();
        if transactions > 1 {
            let warning = format!(
                "not atomic: this takes {transactions} transactions, and other clients see the \
                 states between them"
            );
            output::warn(mode, &warning);
        }
        if !self.dry_run && !self.yes && !steps.is_empty() {
            question::confirm(&format!("{verb} {}?", key_count(steps.len() as u64)))?;
        }
        Ok(!self.dry_run)
    }

    /// Warns of the keys or files that a plan leaves out, each with the reason.
    pub(super) fn name_all(self, label: &str, names: &[(String, &str)], mode: Mode) {
        let named_max = if self.dry_run { usize::MAX } else { SHOWN_MAX };
        for (name, why) in names.iter().take(named_max) {
            output::warn(mode, &format!("{label}: {name}, because {why}"));
        }
        if names.len() > named_max {
            let more = names.len() - named_max;
            output::warn(mode, &format!("{label}: {more} more; --dry-run names all"));
        }
    }
}

/// Turns differences into steps, and prints them: all in a dry run, and otherwise a preview.
pub(super) struct Planner<'a> {
    /// The log position at which the present keys were read.
    seen_at: Index,
    steps: Vec<Step>,
    counts: Counts,
    out: BufWriter<Box<dyn io::Write>>,
    printer: Printer,
    shown_max: usize,
    settings: &'a Settings,
}

impl<'a> Planner<'a> {
    pub(super) fn new(seen_at: Index, consent: Consent, settings: &'a Settings) -> Planner<'a> {
        let (out, printer, shown_max): (Box<dyn io::Write>, _, _) = match settings.mode {
            mode if consent.dry_run => (Box::new(io::stdout()), Printer::new(mode), usize::MAX),
            Mode::Json | Mode::Jsonl if consent.yes => (Box::new(io::sink()), Printer::brief(), 0),
            _ => (Box::new(io::stderr()), Printer::brief(), SHOWN_MAX),
        };
        let out = BufWriter::new(out);
        let counts = Counts::default();
        Planner { seen_at, steps: Vec::new(), counts, out, printer, shown_max, settings }
    }

    /// Lets the plan say who has changed its keys.
    pub(super) fn naming(mut self, authors: AuthorsByKey) -> Planner<'a> {
        self.printer.authors = authors;
        self
    }

    /// Adds the step that makes this difference. The key gets a new lease if there is a
    /// `replacement`.
    pub(super) fn add(
        &mut self,
        mut difference: Difference,
        replacement: Option<Replacement>,
    ) -> io::Result<()> {
        if let Some((record, new)) = difference.after.as_mut().zip(replacement) {
            record.lease = None;
            record.remaining_ms = new.ttl.as_millis().try_into().ok();
        }
        if self.steps.len() < self.shown_max {
            self.printer.write(&mut self.out, &difference)?;
        }
        self.counts.add(&difference);
        self.steps.push(Step::new(difference, self.seen_at, replacement, &self.settings.namespace));
        Ok(())
    }

    /// Prints the numbers of changes after `title`. Returns the steps in the order of their writes.
    pub(super) fn finish(mut self, title: &str) -> io::Result<Vec<Step>> {
        // A full store takes the steps that grow only after the others have made room.
        self.steps.sort_by_key(|step| step.grows);
        if self.steps.len() > self.shown_max {
            let more = self.steps.len() - self.shown_max;
            writeln!(self.out, "and {more} more; --dry-run prints all")?;
        }
        self.out.flush()?;
        let Counts { added, changed, removed } = self.counts;
        let summary = format!("{title}: {added} to add, {changed} to change, {removed} to remove");
        output::summary(&mut io::stderr(), self.settings.mode, &summary)?;
        Ok(self.steps)
    }
}

/// The numbers of keys that a plan has not written.
#[derive(Clone, Copy, Default, PartialEq, Debug, Serialize)]
pub(super) struct Skipped {
    /// The keys that have changed since the plan read them.
    pub(super) conflicts: usize,
    /// The keys whose lease has ended, and cannot be replaced.
    pub(super) expired: usize,
}
