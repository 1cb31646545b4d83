//! The files of a run: its own directory, and a link `latest` to it.

use std::fs::{self, File};
use std::io::{self, BufWriter, Write as _};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use checker::Op;
use serde::Serialize;

use crate::exit::{Exit, Failure};

/// The name of the file with the clients' recording.
pub(crate) const RECORDING: &str = "history.jsonl";

/// Returns the failure for a file or directory that cannot be written.
pub(crate) fn cannot_write(place: &Path, error: &io::Error) -> Failure {
    Exit::Io.with_message(format!("cannot write to {}: {error}", place.display()))
}

/// The directory of a run, while it is written.
pub(crate) struct Artifacts {
    dir: PathBuf,
    recording: BufWriter<File>,
}

impl Artifacts {
    /// Creates `OUT/TIME-seed-N` and makes `OUT/latest` a link to it.
    pub(crate) fn create(out: &Path, seed: u64) -> io::Result<Artifacts> {
        fs::create_dir_all(out)?;
        let time =
            humantime::format_rfc3339_seconds(SystemTime::now()).to_string().replace(':', "");
        // Two runs with the same seed may begin within a second.
        let names = (1..).map(|count: u32| {
            if count == 1 {
                format!("{time}-seed-{seed}")
            } else {
                format!("{time}-seed-{seed}-{count}")
            }
        });
        let mut name = String::new();
        for candidate in names {
            match fs::create_dir(out.join(&candidate)) {
                Ok(()) => {
                    name = candidate;
                    break;
                }
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
        let dir = out.join(&name).canonicalize()?;
        // Created under another name and renamed: the link always leads to one run or the other.
        let fresh = out.join(format!(".latest-{name}"));
        std::os::unix::fs::symlink(&name, &fresh)?;
        fs::rename(&fresh, out.join("latest"))?;
        Artifacts::create_in(dir)
    }

    /// Creates the files of a run directly in `dir`, without a link `latest`.
    pub(crate) fn create_in(dir: PathBuf) -> io::Result<Artifacts> {
        fs::create_dir_all(&dir)?;
        let recording = BufWriter::new(File::create(dir.join(RECORDING))?);
        Ok(Artifacts { dir, recording })
    }

    pub(crate) fn dir(&self) -> &Path {
        &self.dir
    }

    /// Writes `value` as JSON to the file `name` in the run's directory.
    pub(crate) fn json(&self, name: &str, value: &impl Serialize) -> io::Result<()> {
        let mut text = serde_json::to_string_pretty(value)?;
        text.push('\n');
        fs::write(self.dir.join(name), text)
    }

    /// Writes `values` to the file `name` in the run's directory, as one line of JSON each.
    pub(crate) fn lines<T: Serialize>(&self, name: &str, values: &[T]) -> io::Result<()> {
        let mut text = String::new();
        for value in values {
            text += &serde_json::to_string(value)?;
            text.push('\n');
        }
        fs::write(self.dir.join(name), text)
    }

    /// Appends finished operations to the recording's file.
    pub(crate) fn record(&mut self, ops: &[Op]) -> Result<(), Failure> {
        let written = ops.iter().try_for_each(|op| checker::write(op, &mut self.recording));
        written.map_err(|error| cannot_write(&self.dir.join(RECORDING), &error))
    }

    /// Replaces `history.jsonl` by `ops`, for when log positions were added to operations that are
    /// already in the file.
    pub(crate) fn rewrite(&mut self, ops: &[Op]) -> Result<(), Failure> {
        let fresh = self.dir.join(".history.jsonl");
        let place = self.dir.join(RECORDING);
        self.recording =
            BufWriter::new(File::create(&fresh).map_err(|error| cannot_write(&fresh, &error))?);
        self.record(ops)?;
        self.flush()?;
        fs::rename(fresh, &place).map_err(|error| cannot_write(&place, &error))
    }

    /// Flushes the recording, so that it can be read.
    pub(crate) fn flush(&mut self) -> Result<(), Failure> {
        self.recording.flush().map_err(|error| cannot_write(&self.dir.join(RECORDING), &error))
    }
}

#[cfg(test)]
mod tests {
    use checker::Call;

    use super::*;

    #[test]
    fn recording_operations_on_a_full_disk_fails_with_the_file_name() {
        let recording = BufWriter::new(
            File::options().write(true).open("/dev/full").expect("every Linux has it"),
        );
        let mut artifacts = Artifacts { dir: "runs/x".into(), recording };
        let ops = vec![Op::new(1, Call::Get { key: b"k".into() }, 0); 1000];
        let failure = artifacts.record(&ops).expect_err("it takes nothing");
        assert!(
            failure.to_string().starts_with("cannot write to runs/x/history.jsonl: "),
            "{failure}"
        );
    }

    #[test]
    fn each_run_gets_a_new_directory_and_the_latest_symlink_points_to_the_newest() {
        let out = tempfile::tempdir().expect("a temporary directory");
        let out = out.path().join("runs");
        let runs: Vec<Artifacts> =
            (0..3).map(|_| Artifacts::create(&out, 7).expect("a directory")).collect();
        assert_eq!(out.join("latest").canonicalize().expect("a link"), runs[2].dir());
        assert!(runs[0].dir() != runs[1].dir() && runs[1].dir() != runs[2].dir());
    }
}
