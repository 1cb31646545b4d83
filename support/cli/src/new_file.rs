//! Writes a file that appears under its name only once it is complete and synced.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::TempPath;

use crate::unnamed_file::{PostponedSignals, UNFINISHED, UnnamedFile, unique_name};

/// Why a [`NewFile`] cannot be created or finished. Each message is meant to be printed after the
/// file's name.
#[derive(Debug, thiserror::Error)]
pub enum NewFileError {
    #[error("exists, and is not a regular file")]
    NotRegular,
    #[error("exists already: choose another name, or replace it with --force")]
    Exists,
    #[error("cannot be written: {0}")]
    Io(#[from] io::Error),
}

/// A file that is being written. Nothing remains of it if it is dropped, or the process is killed,
/// before [`NewFile::finish`].
pub struct NewFile {
    content: UnnamedFile,
    dir: File,
    path: PathBuf,
    may_replace: bool,
}

impl NewFile {
    /// Begins a file that only its owner can read, and that [`NewFile::finish`] puts at `path`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written, or if `path` exists. With `may_replace`, an
    /// existing regular file is not an error.
    pub fn create(path: &Path, may_replace: bool) -> Result<NewFile, NewFileError> {
        match path.symlink_metadata() {
            Ok(present) if !present.is_file() => Err(NewFileError::NotRegular),
            Ok(_) if !may_replace => Err(NewFileError::Exists),
            _ => Ok(NewFile::begin(path, 0o600, may_replace)?),
        }
    }

    /// Writes a whole file that only its owner can read, unless something exists at `path`.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, and with `AlreadyExists` if `path` exists.
    pub fn write_if_missing(path: &Path, content: &[u8]) -> io::Result<()> {
        if path.symlink_metadata().is_ok() {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let mut file = NewFile::begin(path, 0o600, false)?;
        file.write_all(content)?;
        file.publish()
    }

    /// Writes a whole file with the permissions `mode`, less the umask, in place of any file at
    /// `path`. A reader sees the old content or the new one.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error.
    pub fn replace(path: &Path, content: &[u8], mode: u32) -> io::Result<()> {
        let mut file = NewFile::begin(path, mode, true)?;
        file.write_all(content)?;
        file.publish()
    }

    /// Syncs the file, puts it at its path, and syncs the directory.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the path has been created meanwhile and may not be replaced.
    pub fn finish(self) -> Result<(), NewFileError> {
        self.publish().map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => NewFileError::Exists,
            _ => NewFileError::Io(error),
        })
    }

    fn begin(path: &Path, mode: u32, may_replace: bool) -> io::Result<NewFile> {
        let name = path.file_name().ok_or(io::ErrorKind::InvalidFilename)?;
        // `file_name` ignores a last slash, which says that a directory is meant.
        if !path.as_os_str().as_encoded_bytes().ends_with(name.as_encoded_bytes()) {
            return Err(io::ErrorKind::NotADirectory.into());
        }
        let dir = File::open(parent(path))?;
        let content = UnnamedFile::create_in(&dir, mode)?;
        Ok(NewFile { content, dir, path: path.to_owned(), may_replace })
    }

    fn publish(self) -> io::Result<()> {
        let NewFile { content, dir, path, may_replace } = self;
        let name = path.file_name().expect("`begin` has checked it");
        content.sync()?;
        if content.link(name).is_err() {
            // Only a rename replaces a file atomically, or hides that the content is copied.
            let _postponed = PostponedSignals::new();
            let mut prefix = name.to_owned();
            prefix.push(".");
            let temporary = unique_name(&prefix, UNFINISHED);
            content.name(&temporary)?;
            let temporary = TempPath::try_from_path(path.with_file_name(temporary))?;
            match may_replace {
                true => temporary.persist(&path)?,
                false => temporary.persist_noclobber(&path)?,
            }
        }
        dir.sync_all()
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.content.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents(dir: &Path) -> Vec<String> {
        let read = |path| std::fs::read_to_string(path).unwrap();
        dir.read_dir().unwrap().map(|entry| read(entry.unwrap().path())).collect()
    }

    /// What the directory shows at any moment is what a killed process would leave there.
    #[test]
    fn a_new_file_is_in_no_directory_until_it_is_finished() {
        let dir = tempfile::tempdir().unwrap();
        for (text, before) in [("first", &[][..]), ("second", &["first"])] {
            let mut file = NewFile::create(&dir.path().join("all"), true).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            assert_eq!(contents(dir.path()), before);
            file.finish().unwrap();
            assert_eq!(contents(dir.path()), [text]);
        }
    }

    #[test]
    fn a_file_that_has_appeared_meanwhile_is_not_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("all");
        let file = NewFile::create(&path, false).unwrap();
        std::fs::write(&path, "another's").unwrap();
        assert!(matches!(file.finish(), Err(NewFileError::Exists)));
        assert_eq!(contents(dir.path()), ["another's"]);
    }
}
