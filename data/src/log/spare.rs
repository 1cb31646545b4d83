//! The file of the next segment, prepared in advance so that no save has to wait for it. No step
//! starts more than one request.
//!
//! A new file is filled with zeros in slices, and synced. A write over blocks that are on disk
//! already changes no metadata, so its sync waits only for data. While batches are long, slices are
//! allocated instead of written. A recycled file has its blocks already, and is only renamed.
//! Finally the directory is synced.
//!
//! The content of the file means nothing until `promised` names the segment, so a crash may leave
//! anything in it.

use std::io;

use raft::ClusterId;

use crate::disk::{
    Disk, File, Request, create_anew, exists, is_lost, never_retried, salvage_file, start_zeros,
};
use crate::limits::{
    BLOCK_LEN, LONG_BATCH_LEN, PREPARE_LEAD, PREPARE_SLICE_LEN, PREPARE_SLICE_LEN_MAX,
    SEGMENT_LEN_MAX,
};
use crate::log::batch::BatchFields;
use crate::log::free_segments::FreeSegments;
use crate::log::salt::Salt;
use crate::log::segment::{
    LOG_DIR, SEGMENT_HEADER_LEN, SEGMENT_START_LEN, Segment, SegmentHeader, SegmentName,
    next_segment_len,
};

/// The file of the next segment, and how far its preparation has come.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) name: SegmentName,
    size: u64,
    /// The open file, or `None` until it is created.
    file: Option<Box<dyn File>>,
    is_recycled: bool,
    /// How many bytes of the file are written or allocated.
    filled: u64,
    /// The end of the slice of zeros that is being written.
    filling_to: Option<u64>,
    /// How many of the filled bytes are synced.
    synced: u64,
    is_name_synced: bool,
}

impl Spare {
    fn new(name: SegmentName, size: u64) -> Spare {
        Spare {
            name,
            size,
            file: None,
            is_recycled: false,
            filled: 0,
            filling_to: None,
            synced: 0,
            is_name_synced: false,
        }
    }

    /// Plans the segment that follows `current`, without creating its file. `segment_len` is the
    /// usual length of a segment.
    pub(crate) fn after(current: &SegmentHeader, segment_len: u64) -> Spare {
        Spare::new(current.name.next(), next_segment_len(segment_len, current.size))
    }

    /// Takes over the file that the last process has left, because a full disk may have no space
    /// for another.
    pub(crate) fn adopt_file(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        let file = match disk.open(&self.name.path()) {
            Err(error) if is_lost(&error) => return Ok(()),
            file => file?,
        };
        let file_len = file.size()?.min(SEGMENT_LEN_MAX);
        let mut head = Vec::new();
        salvage_file(&*file, 0, SEGMENT_HEADER_LEN as u64, &mut head)?;
        // A file without a header may have holes after a crash, so it is filled again.
        if let Ok(header) = SegmentHeader::decode_any(&head) {
            self.filled = header.size.min(file_len);
            self.is_recycled = header.is_recycled || header.name != self.name;
        }
        self.size = self.size.max(file_len.next_multiple_of(BLOCK_LEN as u64));
        self.file = Some(file);
        Ok(())
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.synced == self.size && self.is_name_synced
    }

    pub(crate) fn is_ready_for(&self, batch_len: u64) -> bool {
        self.is_ready() && SEGMENT_START_LEN + batch_len <= self.size
    }

    /// Returns whether the file of the next segment is still being filled with zeros, so that the
    /// next `prepare_slice` makes no sync.
    pub(crate) fn is_filling(&self) -> bool {
        self.filled < self.size
    }

    /// Returns whether another step of preparation is due, given that `used` bytes of the current
    /// segment are taken.
    pub(crate) fn is_behind(&self, used: u64, current_len: u64) -> bool {
        let is_ahead = self.size * (used + current_len / PREPARE_LEAD) <= self.filled * current_len;
        if self.is_filling() { !is_ahead } else { !self.is_ready() }
    }

    /// Returns whether a recycled file of this length can be used: the length fits, and no file was
    /// created yet.
    pub(crate) fn is_replaceable(&self, segment_len: u64) -> bool {
        self.file.is_none() && self.size == segment_len
    }

    /// Reuses the oldest free segment as the next one. Does nothing if its file was deleted.
    pub(crate) fn recycle(
        &mut self,
        disk: &mut dyn Disk,
        free: &mut FreeSegments,
    ) -> io::Result<()> {
        if !free.reuse(disk, self.name)? {
            return Ok(());
        }
        self.file = Some(disk.open(&self.name.path())?);
        self.is_recycled = true;
        self.filled = self.size;
        self.synced = self.size;
        self.sync_name(disk);
        Ok(())
    }

    /// Starts one step of preparation, which fills a slice of the file. Once all are filled, it
    /// syncs them, and then the name of the file. The result of its request goes to `finish_step`.
    pub(crate) fn prepare_slice(
        &mut self,
        disk: &mut dyn Disk,
        last_batch_len: u64,
    ) -> io::Result<()> {
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(create_anew(disk, &self.name.path())?),
        };
        if self.filled < self.size {
            // Slices grow with the batches, or a save would finally wait for the whole rest.
            let slice = (2 * last_batch_len).clamp(PREPARE_SLICE_LEN, PREPARE_SLICE_LEN_MAX);
            let to = self.size.min(self.filled + slice);
            if last_batch_len < LONG_BATCH_LEN {
                // The file of the last process may end within a block.
                let from = self.filled - self.filled % BLOCK_LEN as u64;
                start_zeros(&**file, from, usize::try_from(to - from).expect("a slice is short"));
                self.filling_to = Some(to);
            } else {
                file.allocate(self.filled, to)?;
                self.filled = to;
            }
        } else if self.synced < self.size {
            file.start(Request::Sync);
            self.synced = self.size;
        } else {
            self.sync_name(disk);
        }
        Ok(())
    }

    /// Takes the result of a step's request. Only a slice of zeros may be tried again.
    pub(crate) fn finish_step(&mut self, result: io::Result<()>) -> io::Result<()> {
        let Some(to) = self.filling_to.take() else { return result.map_err(never_retried) };
        result.map(|()| self.filled = to)
    }

    fn sync_name(&mut self, disk: &mut dyn Disk) {
        disk.start_sync_dir(LOG_DIR);
        self.is_name_synced = true;
    }

    /// Enlarges the planned segment to hold a batch of this length, and restarts its preparation if
    /// the file was deleted or truncated. It makes no sync.
    pub(crate) fn reserve(&mut self, disk: &mut dyn Disk, batch_len: u64) -> io::Result<()> {
        // Writes to a deleted file would succeed.
        if let Some(file) = &self.file
            && (!exists(disk, &self.name.path())? || file.size()? < self.filled)
        {
            *self = Spare::new(self.name, self.size);
        }
        self.size = self.size.max(SEGMENT_START_LEN + batch_len);
        Ok(())
    }

    /// Turns the prepared file into the log's new segment, by starting to write its beginning.
    /// The preparation must be complete.
    pub(crate) fn begin(
        &mut self,
        cluster_id: ClusterId,
        salt: Salt,
        fields: &BatchFields,
    ) -> Segment {
        let Spare { name, size, is_recycled, .. } = *self;
        let header = SegmentHeader { cluster_id, name, size, salt, is_recycled };
        Segment::begin(self.file.take().expect("it is ready"), header, fields)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::SEGMENT_LEN_MIN;
    use crate::snapshot::files::is_no_space;

    #[test]
    fn a_sync_that_finds_the_disk_full_is_not_retried() {
        let mut disk = crate::FakeDisk::new();
        disk.make_dir(LOG_DIR).unwrap();
        let mut spare = Spare::new(SegmentName(2), SEGMENT_LEN_MIN);
        let mut step = |disk: &mut crate::FakeDisk| {
            spare.prepare_slice(disk, 0).unwrap();
            spare.finish_step(crate::disk::finish_request(disk))
        };
        step(&mut disk).unwrap();
        disk.full_after(0);
        assert!(!is_no_space(&step(&mut disk).unwrap_err()));
    }
}
