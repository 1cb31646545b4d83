//! Writes a file under a temporary name, and renames it once it is complete and synced.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// How many bytes are written to a [`NewFile`] between syncs. A larger backlog would delay the
/// syncs of a node on the same disk.
const UNSYNCED_LEN_MAX: usize = 4 << 20;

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

/// A file that is being written under a temporary name, and that only its owner can read. Dropping
/// it without calling [`NewFile::finish`] deletes the file.
pub struct NewFile {
    temporary: NamedTempFile,
    path: PathBuf,
    may_replace: bool,
    unsynced_len: usize,
}

impl NewFile {
    /// Creates a temporary file beside `path`, which [`NewFile::finish`] renames to `path`.
    ///
    /// # Errors
    ///
    /// Fails if the directory cannot be written, or if `path` exists. With `may_replace`, an
    /// existing regular file is not an error.
    pub fn create(path: &Path, may_replace: bool) -> Result<NewFile, NewFileError> {
        match path.symlink_metadata() {
            Ok(present) if !present.is_file() => return Err(NewFileError::NotRegular),
            Ok(_) if !may_replace => return Err(NewFileError::Exists),
            _ => {}
        }
        let name = path.file_name().ok_or(io::Error::from(io::ErrorKind::InvalidFilename))?;
        let mut prefix = name.to_owned();
        prefix.push(".");
        let temporary = tempfile::Builder::new()
            .prefix(&prefix)
            .suffix(".unfinished")
            .tempfile_in(parent(path))?;
        Ok(NewFile { temporary, path: path.to_owned(), may_replace, unsynced_len: 0 })
    }

    /// Syncs the file, renames it to its final path, and syncs the directory.
    ///
    /// # Errors
    ///
    /// Fails on an I/O error, or if the path has been created meanwhile and may not be replaced.
    pub fn finish(self) -> Result<(), NewFileError> {
        self.temporary.as_file().sync_all()?;
        let renamed = match self.may_replace {
            true => self.temporary.persist(&self.path),
            false => self.temporary.persist_noclobber(&self.path),
        };
        renamed.map_err(|failed| match failed.error.kind() {
            io::ErrorKind::AlreadyExists => NewFileError::Exists,
            _ => NewFileError::Io(failed.error),
        })?;
        Ok(File::open(parent(&self.path))?.sync_all()?)
    }
}

impl Write for NewFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let file = self.temporary.as_file_mut();
        let written_len = file.write(bytes)?;
        self.unsynced_len += written_len;
        if self.unsynced_len >= UNSYNCED_LEN_MAX {
            file.sync_data()?;
            self.unsynced_len = 0;
        }
        Ok(written_len)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn parent(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
