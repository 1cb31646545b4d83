//! Deletes large files in slices. Freeing a file takes at least a quarter of a millisecond per
//! megabyte, and every sync waits for it. So a large file is first renamed, durably, and then
//! shortened step by step. After a crash the next start deletes the rest, whose name ends in
//! `.tmp`.

use std::io;

use crate::disk::{Disk, File, parent};
use crate::limits::TRIM_SLICE_LEN;

/// Suffix of unfinished and unneeded files.
pub(crate) const TEMPORARY: &str = ".tmp";

/// A large unneeded file whose disk space is freed in slices.
#[derive(Debug)]
pub(crate) struct Garbage {
    path: String,
    has_name: bool,
    file: Box<dyn File>,
    len: u64,
}

impl Garbage {
    /// Deletes a small file and returns `None`, or renames a large one and returns it for `shorten`
    /// to free. Either way it starts the sync of the directory.
    pub(crate) fn discard(disk: &mut dyn Disk, path: &str) -> io::Result<Option<Garbage>> {
        let file = match disk.open(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
            file => file?,
        };
        let len = file.size()?;
        if len <= TRIM_SLICE_LEN {
            disk.remove(path)?;
            disk.start_sync_dir(parent(path));
            return Ok(None);
        }
        let garbage = path.to_owned() + TEMPORARY;
        disk.rename(path, &garbage)?;
        disk.start_sync_dir(parent(path));
        Ok(Some(Garbage { path: garbage, has_name: true, file, len }))
    }

    /// Opens a large file that is about to be deleted or overwritten. Its blocks then stay until it
    /// is shortened, or the process ends.
    pub(crate) fn hold(disk: &mut dyn Disk, path: &str) -> Option<Garbage> {
        let file = disk.open(path).ok()?;
        let len = file.size().ok().filter(|len| *len > TRIM_SLICE_LEN)?;
        Some(Garbage { path: path.to_owned(), has_name: false, file, len })
    }

    /// Frees disk space by cutting `slice_len` bytes off the file, and returns the rest. If the
    /// file is no longer than that, deletes it and returns `None`.
    pub(crate) fn shorten(
        mut self,
        disk: &mut dyn Disk,
        slice_len: u64,
    ) -> io::Result<Option<Garbage>> {
        if self.len <= slice_len {
            // This needs no sync: the next start deletes the file if the name comes back.
            if self.has_name {
                disk.remove(&self.path)?;
            }
            return Ok(None);
        }
        self.len -= slice_len;
        self.file.set_len(self.len)?;
        Ok(Some(self))
    }

    /// Returns the disk space that the file still takes if it is already unlinked, and otherwise 0.
    pub(crate) fn unlisted_len(&self) -> u64 {
        if self.has_name { 0 } else { self.len }
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }
}
