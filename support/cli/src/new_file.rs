//! Writes a file so that it has its name only once it is complete and on disk.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use tempfile::NamedTempFile;

/// The number of bytes after which a file is synced while it is written. If a node uses the same
/// disk, its syncs have to wait for them.
const UNSYNCED_LEN_MAX: usize = 4 << 20;

/// Why a [`NewFile`] cannot be made. The texts follow the name of the file.
#[derive(Debug, thiserror::Error)]
pub enum NewFileError {
    #[error("exists, and is not a regular file")]
    NotRegular,
    #[error("exists already: choose another name, or replace it with --force")]
    Exists,
    #[error("cannot be written: {0}")]
    Io(#[from] io::Error),
}

/// A file that is being written under a temporary name, and that only this user can read. Dropping
/// it deletes the file.
pub struct NewFile {
    temporary: NamedTempFile,
    path: PathBuf,
    may_replace: bool,
    unsynced_len: usize,
}

impl NewFile {
    /// Begins the file `path`.
    ///
    /// # Errors
    ///
    /// Fails if its directory cannot be written, or if the name is taken. With `may_replace`, a
    /// regular file may have it.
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

    /// Syncs the file, and renames it durably.
    ///
    /// # Errors
    ///
    /// Fails if the disk fails, or if another file has taken the name meanwhile.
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
