//! The undo journal: how to undo changes that outlive this process. Each step is written and synced
//! *before* the change is made.
//!
//! Namespaces, devices, rules inside them and mounts end with our processes. The journal is for
//! files that were moved or changed, and for processes that may have been left over, which all have
//! the mark of their run.

use std::fs::{File, OpenOptions};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use crate::host::disk::image::Image;

/// The name of the undo journal in a run's directory.
pub(crate) const FILE: &str = "undo.jsonl";
/// The environment variable that marks processes of a run.
pub(crate) const MARK: &str = "CHAOS_RUN";

/// An action that undoes one change. Performing it twice, or when the change was never made, has no
/// effect.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Undo {
    /// Kill all processes whose environment variable `CHAOS_RUN` has this value.
    EndMarked(String),
    /// Move a file or directory back. It replaces whatever is there now.
    MoveBack { from: PathBuf, to: PathBuf },
    /// Write the original bytes back into a damaged file, if it still exists.
    PutBack { file: PathBuf, offset: u64, bytes: Vec<u8> },
    /// Move a node's data out of the image of its disk, after all other steps.
    Unpack(Image),
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Line {
    /// Announces that the change `id` is about to be made, and says how to undo it.
    Begin { id: u64, undo: Undo },
    /// The change with this id needs no undoing any more.
    End { id: u64 },
}

/// The undo journal of one run, open for appending.
#[derive(Debug)]
pub(crate) struct Journal {
    file: File,
    last_id: u64,
}

impl Journal {
    /// Opens the journal in this directory, or creates it. A torn last line is cut off, because the
    /// next line would otherwise continue it.
    pub(crate) fn open(dir: &Path) -> io::Result<Journal> {
        let path = dir.join(FILE);
        let bytes = read(&path)?;
        let last_id = parse(&bytes)?
            .iter()
            .map(|line| match line {
                Line::Begin { id, .. } | Line::End { id } => *id,
            })
            .max()
            .unwrap_or(0);
        let is_new = !path.exists();
        let file = OpenOptions::new().create(true).append(true).open(&path)?;
        if is_new {
            File::open(dir)?.sync_all()?;
        }
        let whole_len = whole_lines(&bytes).len();
        if whole_len < bytes.len() {
            file.set_len(whole_len as u64)?;
        }
        Ok(Journal { file, last_id })
    }

    /// Durably records how to undo a change, and returns the id of the step. Call this before
    /// making the change.
    pub(crate) fn begin(&mut self, undo: Undo) -> io::Result<u64> {
        self.last_id += 1;
        self.write(&Line::Begin { id: self.last_id, undo })?;
        Ok(self.last_id)
    }

    /// Durably records that a step was undone, or need not be.
    pub(crate) fn end(&mut self, id: u64) -> io::Result<()> {
        self.write(&Line::End { id })
    }

    fn write(&mut self, line: &Line) -> io::Result<()> {
        append(&mut self.file, &serde_json::to_string(line)?)?;
        self.file.sync_data()
    }
}

/// Appends a whole line or nothing: on a full disk half a line may be written, and the next one
/// would be appended to it.
pub(crate) fn append(file: &mut File, line: &str) -> io::Result<()> {
    let before = file.metadata()?.len();
    let written = file.write_all(format!("{line}\n").as_bytes());
    if written.is_err() {
        let _ = file.set_len(before); // the first error is the one to report
    }
    written
}

/// Returns whether the undo journal in `dir` shows that chaos has ever started a cluster there.
/// Only then may chaos delete the pid files and the socket in it.
pub(crate) fn had_cluster(dir: &Path) -> io::Result<bool> {
    Ok(lines(&dir.join(FILE))?
        .iter()
        .any(|line| matches!(line, Line::Begin { undo: Undo::EndMarked(_), .. })))
}

/// Returns the id and the action of each unfinished step of the undo journal in `dir`, the newest
/// first.
pub(crate) fn pending_steps(dir: &Path) -> io::Result<Vec<(u64, Undo)>> {
    let mut open: Vec<(u64, Undo)> = Vec::new();
    for line in lines(&dir.join(FILE))? {
        match line {
            Line::Begin { id, undo } => open.push((id, undo)),
            Line::End { id } => open.retain(|(open, _)| *open != id),
        }
    }
    open.reverse();
    Ok(open)
}

fn lines(path: &Path) -> io::Result<Vec<Line>> {
    parse(&read(path)?)
}

/// Returns the bytes of a journal, which are empty if its file does not exist.
fn read(path: &Path) -> io::Result<Vec<u8>> {
    match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        result => result,
    }
}

fn parse(bytes: &[u8]) -> io::Result<Vec<Line>> {
    let lines = whole_lines(bytes).split_inclusive(|byte| *byte == b'\n');
    lines.map(|line| serde_json::from_slice(line).map_err(io::Error::from)).collect()
}

/// Returns a journal without its torn last line, which describes a change that was never made.
fn whole_lines(bytes: &[u8]) -> &[u8] {
    let last_newline = bytes.iter().rposition(|byte| *byte == b'\n');
    last_newline.map_or(&[], |end| &bytes[..=end])
}

impl Undo {
    /// Returns whether this action restores files that a fault has changed.
    pub(crate) fn restores_files(&self) -> bool {
        matches!(self, Undo::MoveBack { .. } | Undo::PutBack { .. })
    }

    /// Performs this undo action if it restores files, and does nothing otherwise.
    pub(crate) fn files(&self) -> io::Result<()> {
        match self {
            Undo::EndMarked(_) | Undo::Unpack(_) => Ok(()),
            Undo::MoveBack { from, to } => {
                if !from.exists() {
                    return Ok(());
                }
                if to.exists() {
                    std::fs::remove_dir_all(to)?;
                }
                std::fs::rename(from, to)
            }
            Undo::PutBack { file, offset, bytes } => {
                use std::os::unix::fs::FileExt as _;
                let file = match OpenOptions::new().write(true).open(file) {
                    // The node has repaired itself, and removed the damaged file.
                    Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
                    opened => opened?,
                };
                file.write_all_at(bytes, *offset)?;
                file.sync_all()
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pending_undo_steps_are_returned_newest_first() {
        let dir = tempfile::tempdir().unwrap();
        let undo = |mark: &str| Undo::EndMarked(mark.to_owned());
        {
            let mut journal = Journal::open(dir.path()).unwrap();
            for mark in ["a", "b", "c"] {
                journal.begin(undo(mark)).unwrap();
            }
            journal.end(2).unwrap();
        }
        assert_eq!(pending_steps(dir.path()).unwrap(), [(3, undo("c")), (1, undo("a"))]);
        // Another run in the same place goes on counting.
        assert_eq!(Journal::open(dir.path()).unwrap().begin(undo("d")).unwrap(), 4);
        // A torn line is one that was never acted on.
        let mut file = OpenOptions::new().append(true).open(dir.path().join(FILE)).unwrap();
        file.write_all(b"{\"begin\":{\"id\":5,").unwrap();
        assert_eq!(pending_steps(dir.path()).unwrap().len(), 3);
    }

    #[test]
    fn a_journal_with_a_torn_last_line_stays_readable_after_further_steps() {
        let undo = |mark: &str| Undo::EndMarked(mark.to_owned());
        // The second line is torn in the middle of a character.
        for torn in [&b"{\"begin\":{\"id\":2,"[..], b"{\"begin\":\"\xc3"] {
            let dir = tempfile::tempdir().unwrap();
            let mut killed = Journal::open(dir.path()).unwrap();
            killed.begin(undo("a")).unwrap();
            killed.file.write_all(torn).unwrap();

            Journal::open(dir.path()).unwrap().begin(undo("b")).unwrap();
            assert_eq!(pending_steps(dir.path()).unwrap(), [(2, undo("b")), (1, undo("a"))]);
        }
    }

    #[test]
    fn restoring_files_is_idempotent_and_harmless_if_they_were_never_changed() {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let undo = Undo::MoveBack { from: path("aside"), to: path("data") };
        std::fs::create_dir(path("data")).unwrap();
        std::fs::write(path("data/file"), "old").unwrap();
        undo.files().unwrap(); // never done
        std::fs::rename(path("data"), path("aside")).unwrap();
        std::fs::create_dir(path("data")).unwrap();
        undo.files().unwrap();
        undo.files().unwrap();
        assert_eq!(std::fs::read_to_string(path("data/file")).unwrap(), "old");

        let undo =
            Undo::PutBack { file: path("data/file"), offset: 1, bytes: b"ld and more".to_vec() };
        std::fs::write(path("data/file"), "o").unwrap();
        undo.files().unwrap();
        undo.files().unwrap();
        assert_eq!(std::fs::read_to_string(path("data/file")).unwrap(), "old and more");
    }

    #[test]
    fn a_damaged_file_that_its_node_has_removed_is_not_restored() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("removed");
        Undo::PutBack { file: file.clone(), offset: 1, bytes: b"old".to_vec() }.files().unwrap();
        assert!(!file.exists());
    }
}
