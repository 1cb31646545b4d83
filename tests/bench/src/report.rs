//! The results of a run, and where they come from. With `--write` they replace the text between
//! `<!-- begin NAME -->` and `<!-- end NAME -->` in the documentation.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

use anyhow::{Context, Error, Result, ensure};
use clap::ValueEnum;

use crate::cluster::Store::{self, Etcd, Kvetcd, Kvraft, Redis};
use crate::options::Options;
use crate::process::{output, version};
use crate::table::{Row, Section, losses, table};
use crate::{chart, etcd, probe};

const PAGE: &str = "docs/performance.md";
const FIGURES: &str = "tests/bench/FIGURES.md";
const SUMMARY_CHART: &str = "docs/summary.svg";
const GROWTH_CHART: &str = "docs/growth.svg";

pub(crate) struct Report<'a> {
    options: &'a Options,
    /// A description of the run: its command, commit, date, versions and machine.
    origin: String,
    began: Instant,
    rows: Vec<Row>,
    /// Remarks about the run, such as failed trials, as a Markdown list.
    notes: String,
    failures: usize,
    has_ended: bool,
}

impl Report<'_> {
    /// Starts an empty report. It fails now, rather than in the middle of the benchmark, if a
    /// store's program is missing or a page to be updated lacks its `<!-- begin NAME -->` marker.
    pub(crate) fn begin(options: &Options) -> Result<Report<'_>> {
        let args: String = std::env::args().skip(1).map(|arg| format!(" {arg}")).collect();
        let origin = format!(
            "Measured by `cargo xtask bench{args}` at commit {} on {},\nwith {}.\n\
             All nodes and clients shared one machine:\n{}.\n",
            commit(options)?,
            output(Command::new("date").arg("+%F"))?,
            versions(options)?,
            probe::machine()?
        );
        eprintln!("{origin}");
        let notes = format!("- Before the run: {}.\n", probe::measure()?);
        let began = Instant::now();
        let rows = Vec::new();
        let report = Report { options, origin, began, rows, notes, failures: 0, has_ended: false };
        report.save()?;
        Ok(report)
    }

    pub(crate) fn record(&mut self, store: Store, mut row: Row, value: f64) {
        self.progress(store, &format!("{}: {}", row.name, row.unit.show(value)));
        if let Some(known) = self.rows.iter_mut().find(|known| known.name == row.name) {
            known.samples.push((store, value));
        } else {
            row.samples.push((store, value));
            self.rows.push(row);
            self.rows.sort_by_key(|row| (row.section, row.place));
        }
    }

    /// Adds a remark about `store` to the report, and prints it.
    pub(crate) fn note(&mut self, store: Store, text: &str) {
        self.progress(store, text);
        self.notes += &format!("- {}: {text}.\n", store.name());
    }

    pub(crate) fn failed(&mut self, store: Store, section: Section, error: &Error) {
        self.failures += 1;
        self.note(store, &format!("a trial for the table {} failed: {error:#}", marker(section)));
    }

    fn progress(&self, store: Store, text: &str) {
        eprintln!("{:4} s  {}: {text}", self.began.elapsed().as_secs(), store.name());
    }

    pub(crate) fn end(mut self) -> Result<()> {
        let minutes = self.began.elapsed().as_secs().div_ceil(60);
        self.notes += &format!("- After {minutes} min, at its end: {}.\n", probe::measure()?);
        self.has_ended = true;
        for (_, text) in self.sections().iter().filter(|(_, text)| !text.is_empty()) {
            println!("{text}");
        }
        self.save()?;
        ensure!(self.failures == 0, "{} trials failed; the others are shown above", self.failures);
        Ok(())
    }

    /// Writes the results to the documentation, if `--write` is given. Sections without results are
    /// emptied, so that figures of two runs are never mixed.
    pub(crate) fn save(&self) -> Result<()> {
        if !self.options.write {
            return Ok(());
        }
        let stores = &self.options.stores;
        let summary = table(self.rows.iter().filter(|row| row.in_readme), stores, Row::cell);
        replace("README.md", "figures", &format!("{summary}\n{}", self.caption()))?;
        let features = table(self.rows.iter().filter(|row| row.in_summary), stores, Row::cell);
        replace(PAGE, "features", &features)?;
        replace(FIGURES, "caption", &self.caption())?;
        for (name, text) in self.sections() {
            let is_on_page = name == "run" || name == marker(Section::SteadyState);
            let file = if is_on_page { PAGE } else { FIGURES };
            replace(file, &name, &text)?;
        }
        chart::draw_summary(&self.rows, &in_repository(SUMMARY_CHART))?;
        chart::draw_growth(&self.rows, &in_repository(GROWTH_CHART))
    }

    fn caption(&self) -> String {
        self.origin.clone() + if self.has_ended { "" } else { "**This run did not finish.**\n" }
    }

    fn sections(&self) -> Vec<(String, String)> {
        let stores = &self.options.stores;
        let mut sections = vec![("run".into(), format!("{}\n{}", self.caption(), self.notes))];
        for &section in Section::value_variants() {
            let rows = self.rows.iter().filter(|row| row.section == section);
            sections.push((marker(section), table(rows, stores, Row::cell_with_range)));
        }
        let lost = [(Kvraft, Etcd), (Kvetcd, Etcd), (Kvraft, Redis)]
            .into_iter()
            .filter(|(ours, theirs)| stores.contains(ours) && stores.contains(theirs))
            .map(|(ours, theirs)| losses(&self.rows, ours, theirs));
        sections.push(("losses".into(), Vec::from_iter(lost).join("\n")));
        sections
    }
}

fn marker(section: Section) -> String {
    section.to_possible_value().expect("none is skipped").get_name().to_owned()
}

/// Returns the current commit, with a remark if the measured code may differ from it. Changes to
/// the documentation do not count: they change no figure, and each run makes some.
fn commit(options: &Options) -> Result<String> {
    let git = |args: &str| {
        let mut git = Command::new("git");
        output(git.args(args.split(' ')).current_dir(in_repository("."))).unwrap_or_default()
    };
    let commit = git("rev-parse --short HEAD");
    let changes = git("status --porcelain --untracked-files=no -- :!docs :!*.md");
    let is_known = !commit.is_empty() && changes.is_empty();
    ensure!(is_known || !options.write, "--write needs code that is committed to git\n{changes}");
    Ok(if commit.is_empty() {
        "(unknown)".to_owned()
    } else if options.programs.is_some() {
        commit + " (the programs may be of another)"
    } else if is_known {
        commit
    } else {
        commit + " (with uncommitted changes)"
    })
}

fn versions(options: &Options) -> Result<String> {
    let mut versions = Vec::new();
    for &store in &options.stores {
        let version = version(&options.program(store)?)?;
        let numbers: Vec<u32> = version.split('.').flat_map(str::parse).collect();
        let is_old = store == Etcd && numbers < vec![3, 5];
        ensure!(!is_old, "etcd {version} is too old: {}", etcd::HOW_TO_INSTALL);
        let name = if store == Kvetcd { "kvetcd" } else { store.name() };
        versions.push(format!("{name} {version}"));
    }
    Ok(versions.join(", "))
}

fn replace(file: &str, name: &str, new: &str) -> Result<()> {
    let begin = format!("<!-- begin {name} -->");
    let end = format!("<!-- end {name} -->");
    let path = in_repository(file);
    let text = std::fs::read_to_string(&path)?;
    let (before, rest) =
        text.split_once(&begin).with_context(|| format!("{file} has no {begin}"))?;
    let (_, after) = rest.split_once(&end).with_context(|| format!("{file} has no {end}"))?;
    // If a store has filled the disk, the earlier figures must stay.
    let draft = path.with_extension("new");
    std::fs::write(&draft, format!("{before}{begin}\n\n{new}\n{end}{after}"))?;
    Ok(std::fs::rename(draft, path)?)
}

/// Returns a path in the checkout from which this program was built.
pub(crate) fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}
