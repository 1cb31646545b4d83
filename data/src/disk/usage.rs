//! Counts the calls that a node makes to its disk, and the time that they take.

use strum::{IntoStaticStr, VariantArray};

/// A kind of system call on the data directory, as metrics count it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, IntoStaticStr, VariantArray)]
#[strum(serialize_all = "lowercase")]
pub enum DiskCall {
    Read,
    Write,
    Sync,
    /// Opening, listing, renaming, resizing or deleting files, or asking for sizes.
    Metadata,
}

impl DiskCall {
    pub const ALL: &[DiskCall] = DiskCall::VARIANTS;

    /// Returns the label of this kind of call in metrics.
    pub fn name(self) -> &'static str {
        self.into()
    }
}

/// The number, bytes and duration of all disk calls of one kind.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct CallTotals {
    pub count: u64,
    pub bytes: u64,
    pub took_us: u64,
}

impl CallTotals {
    /// Returns the difference between these totals and an `earlier` reading.
    pub fn since(self, earlier: CallTotals) -> CallTotals {
        CallTotals {
            count: self.count - earlier.count,
            bytes: self.bytes - earlier.bytes,
            took_us: self.took_us - earlier.took_us,
        }
    }
}

/// The totals of all calls to a disk since it was opened.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct DiskUsage([CallTotals; DiskCall::ALL.len()]);

impl DiskUsage {
    /// Counts one disk call with its size and duration.
    pub fn add(&mut self, call: DiskCall, bytes: u64, took_us: u64) {
        let totals = &mut self.0[call as usize];
        totals.count += 1;
        totals.bytes += bytes;
        totals.took_us += took_us;
    }

    /// Returns the totals of one kind of call.
    pub fn of(&self, call: DiskCall) -> CallTotals {
        self.0[call as usize]
    }

    /// The time that all calls have taken together, in microseconds.
    pub fn took_us(&self) -> u64 {
        self.0.iter().map(|totals| totals.took_us).sum()
    }
}
