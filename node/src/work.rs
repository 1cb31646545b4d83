//! Counts work, so that no turn keeps a node from its sockets for long. The unit is about one
//! copied byte, or a nanosecond. No clock is involved, so the simulator runs the same rule.
//!
//! A turn has one allowance for applying entries and one for answering reads, so that neither
//! starves the other. An allowance decides when work is done, but never its result.

use std::cell::Cell;

/// The work (in units of about one copied byte) that is counted for a request, or for a key that is
/// written, besides its bytes.
pub const REQUEST_WORK: usize = 256;
/// The work (in units of about one copied byte) of looking at one item of a table.
pub(crate) const STEP_WORK: usize = 16;
/// The work (in units of about one copied byte) of writing a key, of finding its change in the
/// history, or of applying an entry, besides its bytes.
pub const CHANGE_WORK: usize = 1024;
/// The work (in units of about one copied byte) of deleting a key, which the history must also sort
/// into its tree of deletes.
pub(crate) const DELETE_WORK: usize = 4 * CHANGE_WORK;

/// Work that was done, and how much more may be done. At first there is no limit.
#[derive(Default, Debug)]
pub(crate) struct WorkMeter {
    done: Cell<usize>,
    until: Option<usize>,
}

impl WorkMeter {
    pub(crate) fn add(&self, work: usize) {
        self.done.update(|done| done + work);
    }

    pub(crate) fn done(&self) -> usize {
        self.done.get()
    }

    /// Sets the limit so that `work` more units may be spent from now on, replacing what was left
    /// of the earlier limit.
    pub(crate) fn allow(&mut self, work: usize) {
        self.until = self.done().checked_add(work);
    }

    pub(crate) fn left(&self) -> usize {
        self.until.map_or(usize::MAX, |until| until.saturating_sub(self.done()))
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.left() == 0
    }
}
