//! The files of unneeded segments, kept to be recycled. Their blocks are written already, so they
//! need no zeros, and nothing has to be freed. An operator may delete them at any time.

use std::collections::VecDeque;
use std::io;

use crate::disk::garbage::Garbage;
use crate::disk::{Disk, exists};
use crate::log::segment::{LOG_DIR, SegmentName};

/// Suffix of these files.
const FREE: &str = ".free";

#[derive(Debug)]
pub(crate) struct FreeSegments {
    /// The length of each file.
    segment_len: u64,
    /// Oldest first, so that deleted values do not stay for ever.
    paths: VecDeque<String>,
}

impl FreeSegments {
    /// Finds those of the last process, and deletes any with another length. Their names must be
    /// durable.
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

    /// Takes a segment out of the log, durably. Returns false, and changes nothing, if it has an
    /// unusual length.
    pub(crate) fn try_add(&mut self, disk: &mut dyn Disk, name: SegmentName) -> io::Result<bool> {
        let path = name.path() + FREE;
        if !exists(disk, &name.path())? || disk.open(&name.path())?.size()? != self.segment_len {
            return Ok(false);
        }
        disk.rename(&name.path(), &path)?;
        // Otherwise a crash could bring it back without the next one, which looks like damage.
        disk.sync_dir(LOG_DIR)?;
        self.paths.push_back(path);
        Ok(true)
    }

    /// Gives the oldest file the name of the next segment. Returns false if the file is gone.
    pub(crate) fn reuse(&mut self, disk: &mut dyn Disk, name: SegmentName) -> io::Result<bool> {
        self.take_oldest(|path| disk.rename(path, &name.path()).map(|()| true))
    }

    /// Deletes the oldest file. Unless that `is_urgent`, it returns a large one, to be deleted in
    /// slices.
    pub(crate) fn discard(
        &mut self,
        disk: &mut dyn Disk,
        is_urgent: bool,
    ) -> io::Result<Option<Garbage>> {
        self.take_oldest(|path| {
            if is_urgent { disk.remove(path).map(|()| None) } else { Garbage::discard(disk, path) }
        })
    }

    /// Returns the default if the file is gone.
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

/// A file name without the suffix of free segments.
pub(crate) fn without_suffix(name: &str) -> &str {
    name.strip_suffix(FREE).unwrap_or(name)
}
