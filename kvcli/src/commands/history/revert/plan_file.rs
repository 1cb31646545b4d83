//! The file that keeps the steps of a revert that are not done yet.
//!
//! The file has a line with the cluster's id and the numbers of skipped keys, and then a JSON line
//! for each step, **the last step first**. As the revert proceeds, the numbers are overwritten and
//! the file is truncated, so it is valid whenever the process is killed.

use std::fs::File;
use std::io::{BufRead as _, BufReader, BufWriter, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result};
use cli::UnnamedFile;
use cli::words::quote;

use crate::command_line::settings::{Settings, command_line, state_dir};
use crate::commands::plan::Skipped;
use crate::commands::plan::step::Step;

/// The start of the first line of the file that stores the remaining steps of a revert. The cluster
/// id follows it.
const HEADER: &str = "kvcli revert, format 1, cluster ";
/// The word between the cluster id and the numbers of skipped keys. Files of 0.4.0 end before it.
const SKIPPED: &str = " skipped ";

impl Skipped {
    /// Returns the numbers in a fixed width, so that they can be overwritten in a file.
    fn text(self) -> String {
        format!("{:020} {:020}", self.conflicts, self.expired)
    }

    fn parse(text: &str) -> Option<Skipped> {
        let (conflicts, expired) = text.split_once(' ')?;
        let skipped =
            Skipped { conflicts: conflicts.parse().ok()?, expired: expired.parse().ok()? };
        (skipped.text() == text).then_some(skipped)
    }
}

/// The file with the remaining steps of a revert, for `revert --continue`. It is locked while a
/// revert uses it. Only its owner can read it.
pub(super) struct PlanFile {
    path: PathBuf,
    file: File,
    /// The byte offset of the end of each line in the file.
    ends: Vec<u64>,
    /// The byte offset of the numbers of skipped keys, if the file has them.
    skipped_offset: Option<u64>,
}

/// An opened file with the remaining steps of an interrupted revert, and its parsed content.
pub(super) struct SavedPlan {
    pub(super) file: PlanFile,
    /// The id of the cluster whose keys the saved revert applies to.
    pub(super) cluster: String,
    pub(super) steps: Vec<Step>,
    /// The keys that the plan has left out, or that earlier runs have skipped.
    pub(super) skipped: Skipped,
}

impl PlanFile {
    pub(super) fn create(cluster: &str, steps: &[Step], skipped: Skipped) -> Result<PlanFile> {
        let dir = state_dir().unwrap_or_else(std::env::temp_dir);
        PlanFile::write(&dir, cluster, steps, skipped).with_context(|| {
            format!(
                "nothing was changed: cannot save the plan in {} (XDG_STATE_HOME sets another \
                 place)",
                dir.display()
            )
        })
    }

    fn write(dir: &Path, cluster: &str, steps: &[Step], skipped: Skipped) -> Result<PlanFile> {
        let opened_dir = File::open(dir)?;
        // A part of a plan would pass for a plan whose other steps are done.
        let mut out = BufWriter::new(UnnamedFile::create_in(&opened_dir, 0o600)?);
        let mut ends = Vec::new();
        let mut end = 0;
        let lines = steps.iter().rev().map(serde_json::to_string);
        let header = format!("{HEADER}{cluster}{SKIPPED}");
        let skipped_offset = Some(header.len() as u64);
        for line in std::iter::once(Ok(header + &skipped.text())).chain(lines) {
            let line = line? + "\n";
            out.write_all(line.as_bytes())?;
            end += line.len() as u64;
            ends.push(end);
        }
        // This syncs the file, which may soon have the only copy of the old values.
        let written = out.into_inner().map_err(|failed| failed.into_error())?;
        let (name, file) = written.name_uniquely("revert-", "")?;
        file.lock()?;
        opened_dir.sync_all()?;
        let path = std::path::absolute(dir.join(name))?;
        Ok(PlanFile { path, file, ends, skipped_offset })
    }

    /// Opens and locks the file of an interrupted revert, and reads its cluster id and its
    /// remaining steps.
    ///
    /// # Errors
    ///
    /// Fails if the file is unreadable, damaged, not a plan, or in use by another revert.
    pub(super) fn open(path: &Path) -> Result<SavedPlan> {
        PlanFile::read(path).with_context(|| format!("cannot continue with {}", path.display()))
    }

    fn read(path: &Path) -> Result<SavedPlan> {
        let file = File::options().read(true).write(true).open(path)?;
        file.try_lock().context("another revert is using it")?;
        let mut lines = BufReader::new(&file).lines();
        let header = lines.next().transpose()?.unwrap_or_default();
        let rest = header.strip_prefix(HEADER).context("it is not the plan of a revert")?;
        let (cluster, numbers) =
            rest.split_once(SKIPPED).map_or((rest, None), |(id, n)| (id, Some(n)));
        let skipped = numbers
            .map_or(Some(Skipped::default()), Skipped::parse)
            .context("line 1 is damaged")?;
        let skipped_offset = numbers.map(|numbers| (header.len() - numbers.len()) as u64);
        let mut ends = vec![header.len() as u64 + 1];
        let mut steps = Vec::new();
        for line in lines {
            let line = line?;
            ends.push(ends[steps.len()] + line.len() as u64 + 1);
            steps.push(
                serde_json::from_str(&line)
                    .with_context(|| format!("line {} is damaged", ends.len()))?,
            );
        }
        steps.reverse();
        let file = PlanFile { path: path.into(), file, ends, skipped_offset };
        Ok(SavedPlan { file, cluster: cluster.into(), steps, skipped })
    }

    /// Marks the next `count` steps as done, by truncating the file. `skipped` counts all keys that
    /// were skipped so far. Fails if the file cannot be written or synced.
    pub(super) fn advance(&mut self, count: usize, skipped: Skipped) -> Result<()> {
        self.ends.truncate(self.ends.len() - count);
        let shorten = || {
            // A skipped key must be counted on disk before its step disappears.
            if let Some(offset) = self.skipped_offset.filter(|_| skipped != Skipped::default()) {
                self.file.write_all_at(skipped.text().as_bytes(), offset)?;
                self.file.sync_data()?;
            }
            self.file.set_len(self.ends[self.ends.len() - 1])?;
            self.file.sync_data()
        };
        shorten().with_context(|| format!("cannot write {}", self.path.display()))
    }

    pub(super) fn remove(self) {
        let _ = std::fs::remove_file(self.path); // it has no more steps, so it can do no harm
    }

    /// Returns the command line that continues the revert from this file.
    pub(super) fn command(&self, settings: &Settings) -> String {
        command_line(
            settings,
            &format!("revert --continue {}", quote(self.path.as_os_str().as_bytes())),
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_saved_revert_of_version_0_4_can_be_continued() {
        let step =
            r#"{"key":"aw==","seen":null,"seen_at":7,"put":{"value":"","lease":null,"ttl":null}}"#;
        let saved = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&saved, format!("kvcli revert, format 1, cluster c\n{step}\n")).unwrap();
        let SavedPlan { cluster, steps, skipped, .. } = PlanFile::open(saved.path()).unwrap();
        assert_eq!((&*cluster, &*steps[0].key, skipped), ("c", &b"k"[..], Skipped::default()));
    }

    #[test]
    fn the_file_of_a_saved_revert_keeps_only_the_remaining_steps_and_is_locked_while_open() {
        let dir = tempfile::tempdir().unwrap();
        let mut file = PlanFile::write(
            dir.path(),
            "c",
            &[Step::example(1, 0), Step::example(2, 5), Step::example(3, 9)],
            Skipped::default(),
        )
        .unwrap();
        for left in [&[2, 3][..], &[3], &[]] {
            let counted = Skipped { conflicts: 10 - left.len(), expired: 1 };
            file.advance(1, counted).unwrap();
            assert!(PlanFile::open(&file.path).is_err());
            file.file.unlock().unwrap();
            let SavedPlan { file: reopened, cluster, steps, skipped } =
                PlanFile::open(&file.path).unwrap();
            let keys: Vec<u8> = steps.iter().map(|step| step.key[0]).collect();
            assert_eq!((&*cluster, &*keys, skipped), ("c", left, counted));
            file = reopened;
        }
    }
}
