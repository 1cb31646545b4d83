//! The files of unneeded segments, kept to be recycled. Their blocks are written already, so they
//! need no zeros, and nothing has to be freed. An operator may delete them at any time.

use std::collections::VecDeque;
use std::io;

use crate::disk::garbage::Garbage;
use crate::disk::{Disk, exists};
use crate::log::segment::{LOG_DIR, SegmentName};

/// The file name suffix of segments that wait to be recycled.
const FREE: &str = ".free";

#[derive(Debug)]
pub(crate) struct FreeSegments {
    /// The length in bytes of each segment file that waits to be recycled.
    segment_len: u64,
    /// The paths of the free files. The oldest is reused first, so that deleted values do not stay
    /// on disk for ever.
    paths: VecDeque<String>,
}

impl FreeSegments {
    /// Finds the free segments that the last process left, and deletes those whose length is not
    /// `segment_len`. Their names must be durable.
    pub(crate) fn open(disk: &mut dyn Disk, segment_len: u64) -> io::Result<FreeSegments> {
        let mut paths = VecDeque::new();
        for name in disk
            .list(LOG_DIR)?
            .iter()
            .filter_map(|name| SegmentName::parse(name.strip_suffix(FREE)?))
        {
            let path = name.path() + FREE;
            if disk.open(&path)?.size()? == segment_len {
                paths.push_back(path)
            } else {
                disk.remove(&path)?
            }
        }
        Ok(FreeSegments { segment_len, paths })
    }

    pub(crate) fn count(&self) -> u64 {
        self.paths.len() as u64
    }

    pub(crate) fn total_len(&self) -> u64 {
        self.count() * self.segment_len
    }

    /// Moves a segment from the log to the free list, and starts the sync of its new name.
    /// Returns false, and changes nothing, if it has an unusual length.
    pub(crate) fn try_add(&mut self, disk: &mut dyn Disk, name: SegmentName) -> io::Result<bool> {
        let path = name.path() + FREE;
        if !exists(disk, &name.path())? || disk.open(&name.path())?.size()? != self.segment_len {
            return Ok(false);
        }
        disk.rename(&name.path(), &path)?;
        // Otherwise a crash could bring it back without the next one, which looks like damage.
        disk.start_sync_dir(LOG_DIR);
        self.paths.push_back(path);
        Ok(true)
    }

    /// Recycles the oldest unused segment file by renaming it to `name`, the next segment of the
    /// log. Returns false if the file is gone.
    pub(crate) fn reuse(&mut self, disk: &mut dyn Disk, name: SegmentName) -> io::Result<bool> {
        self.take_oldest(|path| disk.rename(path, &name.path()).map(|()| true))
    }

    /// Deletes the oldest free file. Unless `is_urgent`, a large file is returned instead, to be
    /// deleted in slices.
    pub(crate) fn discard(
        &mut self,
        disk: &mut dyn Disk,
        is_urgent: bool,
    ) -> io::Result<Option<Garbage>> {
        self.take_oldest(|path| {
            if is_urgent { disk.remove(path).map(|()| None) } else { Garbage::discard(disk, path) }
        })
    }

    /// Passes the path of the oldest free file to `take`, and removes it from the list. Returns
    /// `T::default()` if the file no longer exists.
    fn take_oldest<T: Default>(
        &mut self,
        take: impl FnOnce(&str) -> io::Result<T>,
    ) -> io::Result<T> {
        let taken = match take(self.paths.front().expect("the caller has counted them")) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => T::default(),
            taken => taken?,
        };
        self.paths.pop_front();
        Ok(taken)
    }
}

/// Returns a file name without the suffix of free segments.
pub(crate) fn without_suffix(name: &str) -> &str {
    name.strip_suffix(FREE).unwrap_or(name)
}
