//! The next segment, prepared in advance so that no save has to wait for it. `segment` explains the
//! order of the steps. No step makes more than one sync.

use std::io;
use std::ops::Range;

use raft::ClusterId;

use crate::disk::garbage::TEMPORARY;
use crate::disk::{Disk, File, create_anew, exists, never_retried, remove_existing, write_zeros};
use crate::limits::{
    LONG_BATCH_LEN, PREPARE_LEAD, PREPARE_SLICE_LEN, PREPARE_SLICE_LEN_MAX, SEGMENT_LEN_MIN,
};
use crate::log::free_segments::FreeSegments;
use crate::log::salt::Salt;
use crate::log::segment::{LOG_DIR, SEGMENT_HEADER_LEN, Segment, SegmentHeader, SegmentName};

/// The segment after the current one.
#[derive(Debug)]
pub(crate) struct Spare {
    pub(crate) segment: Segment,
    /// Length of the zeros written or allocated so far.
    filled: u64,
    /// Some zeros may not be on disk yet.
    unsynced: bool,
    /// A file was renamed or deleted, and the directory must be synced before the next step.
    is_dir_unsynced: bool,
    is_header_synced: bool,
    /// The empty file after this one. It exists once the header is written and the segment is ready
    /// for batches.
    following: Option<Box<dyn File>>,
}

impl Spare {
    /// A file with nothing but zeros after its header, which is ignored.
    pub(crate) fn unfinished(name: SegmentName, size: u64, file: Box<dyn File>) -> Spare {
        Spare {
            segment: Segment { name, size, salt: Salt::default(), file },
            filled: 0,
            unsynced: false,
            is_dir_unsynced: false,
            is_header_synced: false,
            following: None,
        }
    }

    /// A file of its full length with a header, recycled or found by recovery.
    pub(crate) fn found(segment: Segment) -> Spare {
        Spare {
            filled: segment.size,
            segment,
            unsynced: false,
            is_dir_unsynced: false,
            is_header_synced: false,
            following: None,
        }
    }

    pub(crate) fn is_filled(&self) -> bool {
        self.filled == self.segment.size
    }

    pub(crate) fn is_ready(&self) -> bool {
        self.following.is_some()
    }

    pub(crate) fn is_ready_for(&self, batch_len: u64) -> bool {
        self.is_ready() && SEGMENT_HEADER_LEN as u64 + batch_len <= self.segment.size
    }

    /// Whether the next `prepare_slice` only adds zeros, and makes no sync.
    pub(crate) fn is_filling(&self) -> bool {
        !self.is_dir_unsynced && !self.is_filled() && !self.is_recycled_too_short()
    }

    /// Whether another slice is due: the preparation stays ahead of the current segment's use.
    pub(crate) fn is_behind(&self, used: u64, current_len: u64) -> bool {
        let (filled, size) = (u128::from(self.filled), u128::from(self.segment.size));
        let (used, current_len) = (u128::from(used), u128::from(current_len));
        !self.is_ready()
            && (self.is_filled()
                || filled * current_len < size * (used + current_len / u128::from(PREPARE_LEAD)))
    }

    /// Whether a free segment of this length can replace it: nothing was done for it yet.
    pub(crate) fn is_replaceable(&self, segment_len: u64) -> bool {
        self.filled == 0 && self.segment.size == segment_len
    }

    /// Replaces its file by that of a free segment, unless that is gone.
    pub(crate) fn recycle(
        &mut self,
        disk: &mut dyn Disk,
        cluster_id: ClusterId,
        free: &mut FreeSegments,
        salt: Salt,
    ) -> io::Result<()> {
        let Segment { name, size, .. } = self.segment;
        if !free.reuse(
            disk,
            name,
            &SegmentHeader { cluster_id, name, size, salt }.encode_empty(),
        )? {
            return Ok(());
        }
        *self = Spare::found(Segment { name, size, salt, file: disk.open(&name.path())? });
        (self.is_header_synced, self.is_dir_unsynced) = (true, true);
        Ok(())
    }

    fn is_recycled_too_short(&self) -> bool {
        self.segment.salt.is_recycled() && !self.is_filled()
    }

    /// Replaces a recycled file by an empty one. With a torn header, its old bytes would look like
    /// a damaged log.
    fn undo_recycling(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        let Segment { name, size, .. } = self.segment;
        let empty = name.path() + TEMPORARY;
        create_anew(disk, &empty)?;
        disk.rename(&empty, &name.path())?;
        *self = Spare::unfinished(name, size, disk.open(&name.path())?);
        disk.sync_dir(LOG_DIR).map_err(never_retried)
    }

    /// Fills the next slice without waiting for the disk; once all are filled, syncs them; then
    /// writes the header; then creates the next file.
    pub(crate) fn prepare_slice(
        &mut self,
        disk: &mut dyn Disk,
        cluster_id: ClusterId,
        last_batch_len: u64,
    ) -> io::Result<()> {
        if std::mem::take(&mut self.is_dir_unsynced) {
            disk.sync_dir(LOG_DIR).map_err(never_retried)
        } else if self.is_recycled_too_short() {
            self.undo_recycling(disk)
        } else if !self.is_filled() {
            self.fill_slice(last_batch_len)
        } else if self.unsynced {
            self.sync()
        } else if !self.is_header_synced {
            self.write_header(cluster_id)
        } else {
            self.create_following(disk)
        }
    }

    fn fill_slice(&mut self, last_batch_len: u64) -> io::Result<()> {
        // Slices of a fixed length fell behind large batches, so that a save finally had to wait
        // for the whole rest.
        let slice = (2 * last_batch_len).clamp(PREPARE_SLICE_LEN, PREPARE_SLICE_LEN_MAX);
        let to = self.segment.size.min(self.filled + slice);
        self.unsynced = true;
        let written_end = written_end(self.filled..to, last_batch_len);
        if self.filled < written_end {
            write_zeros(&*self.segment.file, self.filled, written_end)?;
            self.segment.file.write_behind(self.filled, written_end - self.filled);
        }
        if written_end < to {
            self.segment.file.allocate(written_end, to)?;
        }
        self.filled = to;
        Ok(())
    }

    fn sync(&mut self) -> io::Result<()> {
        self.segment.file.sync().map_err(never_retried)?;
        self.unsynced = false;
        Ok(())
    }

    /// Makes it ready for a batch of this length now, and waits as long as necessary.
    pub(crate) fn make_ready(
        &mut self,
        disk: &mut dyn Disk,
        cluster_id: ClusterId,
        batch_len: u64,
    ) -> io::Result<()> {
        self.reserve(disk, batch_len)?;
        while !self.is_ready() {
            self.prepare_slice(disk, cluster_id, batch_len)?;
        }
        Ok(())
    }

    /// Goes back some steps if the file is lost, or too short for a batch of this length. It makes
    /// no sync.
    pub(crate) fn reserve(&mut self, disk: &mut dyn Disk, batch_len: u64) -> io::Result<()> {
        // Writes to a deleted file would succeed.
        let Segment { name, size, .. } = self.segment;
        if !exists(disk, &name.path())? || self.segment.file.size()? < self.filled {
            *self = Spare::unfinished(name, size, create_anew(disk, &name.path())?);
        }
        let needed = (SEGMENT_HEADER_LEN as u64 + batch_len).next_multiple_of(SEGMENT_LEN_MIN);
        if self.segment.size < needed {
            self.segment.size = needed;
            self.is_header_synced = false;
            // The header will be written again, and a crash may tear it. The next file would then
            // prove it to be damaged.
            if self.following.take().is_some() {
                remove_existing(disk, &name.next().path())?;
                self.is_dir_unsynced = true;
            }
        }
        Ok(())
    }

    /// Makes this the current segment. The file after it becomes the spare, with the length
    /// `spare_len`.
    pub(crate) fn take(&mut self, spare_len: u64, current: &mut Segment) {
        let following = self.following.take().expect("made ready before");
        let spare = Spare::unfinished(self.segment.name.next(), spare_len, following);
        *current = std::mem::replace(self, spare).segment;
    }

    fn write_header(&mut self, cluster_id: ClusterId) -> io::Result<()> {
        let Segment { name, size, salt, file } = &self.segment;
        file.write_at(
            0,
            &SegmentHeader { cluster_id, name: *name, size: *size, salt: *salt }.encode_empty(),
        )?;
        file.sync()?;
        self.is_header_synced = true;
        Ok(())
    }

    fn create_following(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        let path = self.segment.name.next().path();
        let following = match disk.create(&path) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => disk.open(&path)?,
            other => other?,
        };
        disk.sync_dir(LOG_DIR).map_err(never_retried)?;
        self.following = Some(following);
        Ok(())
    }
}

/// The zeros of a slice are written up to here, and the rest is allocated. The beginning of a
/// segment is always written: it may have a torn header.
fn written_end(slice: Range<u64>, last_batch_len: u64) -> u64 {
    if last_batch_len < LONG_BATCH_LEN {
        slice.end
    } else {
        SEGMENT_LEN_MIN.clamp(slice.start, slice.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sync_that_finds_the_disk_full_is_not_retried() {
        let mut disk = crate::FakeDisk::new();
        let mut spare =
            Spare::unfinished(SegmentName(2), SEGMENT_LEN_MIN, disk.create("spare").unwrap());
        spare.prepare_slice(&mut disk, ClusterId(1), 0).unwrap();
        disk.full_after(0);
        assert!(!crate::snapshot::files::is_no_space(
            &spare.prepare_slice(&mut disk, ClusterId(1), 0).unwrap_err()
        ));
    }

    #[test]
    fn after_a_long_batch_only_the_first_block_of_a_segment_is_written() {
        let slices = [0..1 << 20, 1 << 20..2 << 20];
        assert_eq!(slices.clone().map(|slice| written_end(slice, LONG_BATCH_LEN)), [4096, 1 << 20]);
        assert_eq!(slices.map(|slice| written_end(slice, LONG_BATCH_LEN - 1)), [1 << 20, 2 << 20]);
    }
}
