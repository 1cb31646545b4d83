//! The directory of a demo: a temporary one, locked while the demo runs, or one that the user
//! keeps.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};

/// The prefix of the names of the demo's temporary directories.
const PREFIX: &str = "kvraft-demo-";
/// The prefix of a temporary directory's name until it is locked. Other demos do not delete such a
/// directory.
const PREFIX_UNLOCKED: &str = ".kvraft-demo-new-";

#[derive(Debug)]
pub(super) struct DemoDir {
    path: PathBuf,
    /// An advisory lock on the directory, which the kernel releases when this process ends. `None`:
    /// the directory is kept.
    lock: Option<File>,
}

/// The error for a `--keep` directory that already has files, which must not be mixed with the
/// demo's.
#[derive(Debug, thiserror::Error)]
#[error("{} is not empty: name a directory that is, or that does not exist yet", .0.display())]
pub(super) struct NotEmpty(PathBuf);

impl DemoDir {
    /// Creates a directory under `parent`, which [`DemoDir::leave`] deletes. First deletes those of
    /// killed demos.
    pub(super) fn temporary(parent: &Path) -> io::Result<DemoDir> {
        sweep(parent);
        // Rename it only after it is locked, since other demos delete unlocked directories with the
        // final name.
        let made = tempfile::Builder::new().prefix(PREFIX_UNLOCKED).tempdir_in(parent)?;
        let lock = File::open(made.path())?;
        lock.try_lock()?;
        let name = made
            .path()
            .file_name()
            .unwrap_or_default()
            .to_string_lossy()
            .replace(PREFIX_UNLOCKED, PREFIX);
        let path = parent.join(name);
        fs::rename(made.path(), &path)?;
        let _ = made.keep();
        Ok(DemoDir { path, lock: Some(lock) })
    }

    /// Uses the directory of `--keep`, and creates it if necessary. Fails with [`NotEmpty`] if it
    /// has files.
    pub(super) fn kept(path: &Path) -> Result<DemoDir, anyhow::Error> {
        fs::create_dir_all(path)?;
        if fs::read_dir(path)?.next().is_some() {
            return Err(NotEmpty(path.to_owned()).into());
        }
        Ok(DemoDir { path: fs::canonicalize(path)?, lock: None })
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    pub(super) fn is_kept(&self) -> bool {
        self.lock.is_none()
    }

    /// Deletes the directory, unless the user has asked to keep it.
    pub(super) fn leave(mut self) -> io::Result<()> {
        self.remove()
    }

    fn remove(&mut self) -> io::Result<()> {
        // Delete it before releasing the lock, or another demo might delete it at the same time.
        match self.lock.take() {
            Some(_held) => fs::remove_dir_all(&self.path),
            None => Ok(()),
        }
    }
}

impl Drop for DemoDir {
    fn drop(&mut self) {
        let _ = self.remove();
    }
}

/// Deletes the directories of killed demos: those with our prefix that are not locked. Those of
/// other users stay.
fn sweep(parent: &Path) {
    let Ok(entries) = fs::read_dir(parent) else { return };
    for entry in entries.flatten() {
        let ours = entry.file_name().to_string_lossy().starts_with(PREFIX)
            && entry.file_type().is_ok_and(|kind| kind.is_dir());
        if ours
            && let Ok(lock) = File::open(entry.path())
            && lock.try_lock().is_ok()
        {
            let _ = fs::remove_dir_all(entry.path()); // the next demo tries again
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_temporary_directory_of_a_demo_is_removed_with_its_files_when_the_demo_ends() {
        let parent = tempfile::tempdir().unwrap();
        let dir = DemoDir::temporary(parent.path()).unwrap();
        fs::write(dir.path().join("n1.log"), "x").unwrap();
        dir.leave().unwrap();
        assert_eq!(fs::read_dir(parent.path()).unwrap().count(), 0);
    }

    #[test]
    fn the_next_demo_removes_the_directories_of_dead_demos_only() {
        let parent = tempfile::tempdir().unwrap();
        let live = DemoDir::temporary(parent.path()).unwrap();
        let dead = parent.path().join(format!("{PREFIX}dead"));
        fs::create_dir_all(dead.join("n1/log")).unwrap();
        let others = parent.path().join("somebody-else");
        fs::create_dir(&others).unwrap();
        let _next = DemoDir::temporary(parent.path()).unwrap();
        assert!(!dead.exists());
        assert!(live.path().exists() && others.exists());
    }

    #[test]
    fn a_kept_directory_must_be_empty_and_is_not_removed() {
        let parent = tempfile::tempdir().unwrap();
        let path = parent.path().join("a/b");
        let dir = DemoDir::kept(&path).unwrap();
        assert!(dir.is_kept());
        fs::write(dir.path().join("n1.log"), "x").unwrap();
        dir.leave().unwrap();
        assert!(path.join("n1.log").exists());
        assert!(DemoDir::kept(&path).unwrap_err().to_string().contains("not empty"));
    }
}
