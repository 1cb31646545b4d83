//! What a job prints, between two probes of the machine. It is Markdown, and can replace a marked
//! part of docs/performance.md.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result};

use crate::probe;

pub(crate) struct Report(String);

impl Report {
    pub(crate) fn begin(rounds: u32, seconds: f64) -> Result<Report> {
        let date = String::from_utf8(Command::new("date").arg("+%F").output()?.stdout)?;
        let commit = Command::new("git")
            .args(["rev-parse", "--short", "HEAD"])
            .current_dir(in_repository("."))
            .output();
        let commit = commit
            .ok()
            .filter(|git| git.status.success())
            .map_or(Ok("unknown".to_owned()), |git| String::from_utf8(git.stdout))?;
        let (commit, date) = (commit.trim(), date.trim());
        let cores = std::thread::available_parallelism()?;
        let mut report = Report(String::new());
        report.line(&format!(
            "Commit {commit}, {date}, {cores} cores, {rounds} x {seconds} s. In brackets: p50, \
             p99 and maximum in ms."
        ));
        report.line(&format!("The machine before: {}.\n", probe::measure()?));
        Ok(report)
    }

    pub(crate) fn line(&mut self, line: &str) {
        println!("{line}");
        self.0.extend([line, "\n"]);
    }

    /// `part`: the name in the marker comments. `None`: nothing is written.
    pub(crate) async fn end(mut self, part: Option<&str>) -> Result<()> {
        probe::wait_for_idle_disk().await;
        self.line(&format!("\nThe machine afterwards: {}.", probe::measure()?));
        let Some(part) = part else { return Ok(()) };
        let path = in_repository("docs/performance.md");
        let (text, begin, end) = (
            std::fs::read_to_string(&path)?,
            format!("<!-- begin {part} -->"),
            format!("<!-- end {part} -->"),
        );
        let (before, rest) = text
            .split_once(&begin)
            .with_context(|| format!("{} has no {begin}", path.display()))?;
        let (_, after) =
            rest.split_once(&end).with_context(|| format!("{} has no {end}", path.display()))?;
        Ok(std::fs::write(path, format!("{before}{begin}\n\n{}\n{end}{after}", self.0))?)
    }
}

/// A path in the checkout from which this program was built.
pub(crate) fn in_repository(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").join(path)
}
