//! The progress of the snapshot of this node's own state.

use crate::state::image::ImageEncoder;

#[derive(Default)]
pub(crate) struct OwnSnapshot {
    pub(super) taking: Option<ImageEncoder>,
    /// All slices are written. The next tick finishes the snapshot.
    pub(super) is_written: bool,
    /// Bytes that are written. A slice that has only skipped keys counts, too.
    pub(super) done_bytes: u64,
    /// Bytes that must be written by now, to keep up with the log.
    pub(super) due_bytes: u64,
    /// A tick has passed since the last slice.
    pub(super) slice_due: bool,
    /// Pause after a full disk.
    pub(super) pause_until_us: u64,
    /// As in the last event.
    pub(super) disk_full: bool,
    pub(super) content: Vec<u8>,
}

impl OwnSnapshot {
    pub(crate) fn tick(&mut self) {
        self.slice_due = true;
    }
}
