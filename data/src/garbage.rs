//! Deletes large files in slices. Freeing a file takes at least a quarter of a millisecond per megabyte, and every sync waits for it. So a large file
//! is first renamed, durably, and then shortened step by step. After a crash the next start deletes the rest, whose name ends in `.tmp`.

use std::io;

use crate::disk::{Disk, File, parent};
use crate::limits::TRIM_SLICE_LEN;

/// Suffix of unfinished and unneeded files.
pub(crate) const TEMPORARY: &str = ".tmp";

#[derive(Debug)]
pub(crate) struct Garbage {
    path: String,
    file: Box<dyn File>,
    len: u64,
}

impl Garbage {
    /// Removes a file durably from its name. Returns `None` if it was small and is gone.
    pub(crate) fn discard(disk: &mut dyn Disk, path: &str) -> io::Result<Option<Garbage>> {
        let file = disk.open(path)?;
        let len = file.size()?;
        if len <= TRIM_SLICE_LEN {
            disk.remove(path)?;
            disk.sync_dir(parent(path))?;
            return Ok(None);
        }
        let garbage = path.to_owned() + TEMPORARY;
        disk.rename(path, &garbage)?;
        disk.sync_dir(parent(path))?;
        Ok(Some(Garbage { path: garbage, file, len }))
    }

    /// Frees the next slice. Returns `None` after the last.
    pub(crate) fn shorten(mut self, disk: &mut dyn Disk) -> io::Result<Option<Garbage>> {
        if self.len <= TRIM_SLICE_LEN {
            // This needs no sync: the next start deletes the file if the name comes back.
            disk.remove(&self.path)?;
            return Ok(None);
        }
        self.len -= TRIM_SLICE_LEN;
        self.file.set_len(self.len)?;
        Ok(Some(self))
    }

    pub(crate) fn path(&self) -> &str {
        &self.path
    }
}
