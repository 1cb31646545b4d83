//! Derives a node's limits from the memory that it may use, and gives back what it no longer needs.

use bytesize::ByteSize;
use node::limits::MEMORY_BYTES_MIN;

use crate::exit::{Exit, Failure};

/// The default of `--max-data-bytes` is the memory of the process divided by this number.
/// Installing a snapshot from the leader needs as much again; the rest is for connections, cached
/// log entries and fragmentation.
const PARTS: u64 = 4;

/// The memory below which a node cannot afford the holes that long values leave in its heap.
const SMALL_MEMORY_BYTES: u64 = 2 * MEMORY_BYTES_MIN;

/// The memory limits of a node. Each is `None` if it cannot be determined.
pub(crate) struct Limits {
    /// The limit for the memory of all keys and values together.
    pub(crate) max_data_bytes: Option<u64>,
    /// The memory that the whole process may use.
    pub(crate) memory_bytes: Option<u64>,
}

/// Returns the limit for keys and values, as given or the default, and the memory of this process.
/// Logs both. Fails if the process has less memory than a node needs.
pub(crate) fn bounds(given: Option<u64>) -> Result<Limits, Failure> {
    let Some((limit, source)) = cli::memory_limit() else {
        tracing::warn!(
            "cannot determine the size of the memory: only --max-data-bytes limits keys and values"
        );
        return Ok(Limits { max_data_bytes: given, memory_bytes: None });
    };
    if limit < MEMORY_BYTES_MIN {
        return Err(Exit::Config.with_message(format!(
            "a node needs {} of memory, but {source} is {}",
            ByteSize(MEMORY_BYTES_MIN),
            ByteSize(limit)
        )));
    }
    if limit < SMALL_MEMORY_BYTES {
        map_long_allocations();
    }
    let (max, why) = match given {
        Some(max) => (max, "as --max-data-bytes says"),
        None => (limit / PARTS, "a quarter"),
    };
    tracing::info!(
        "keys and values may take {}, {why}, of {}, {source}",
        ByteSize(max),
        ByteSize(limit)
    );
    Ok(Limits { max_data_bytes: Some(max), memory_bytes: Some(limit) })
}

/// Gives memory back to the system after the state has shrunk, or a crowd of clients has left. By
/// itself, the C library's allocator does that only for the end of its heap, where the newest
/// changes of the key history are.
#[derive(Default)]
pub(crate) struct Releaser {
    /// The largest size of the state since the last release.
    peak_bytes: u64,
    /// The latest size of the state.
    state_bytes: u64,
    /// The size of the state when this second began.
    second_start_bytes: u64,
    /// The most memory that clients have held since the last release.
    clients_peak_bytes: u64,
    /// The most memory that clients have held in this second.
    clients_recent_bytes: u64,
}

impl Releaser {
    /// How far the state must shrink before memory is released. Releasing a whole history at once
    /// could take longer than an election timeout.
    const STEP_BYTES: u64 = 32 << 20;

    /// The least memory that is worth a release.
    const WORTHWHILE_BYTES: u64 = 2 << 20;

    /// Notes the size of the state, and releases memory if it is `STEP_BYTES` below its peak.
    pub(crate) fn follow(&mut self, state_bytes: u64) {
        self.state_bytes = state_bytes;
        self.peak_bytes = self.peak_bytes.max(state_bytes);
        if state_bytes + Releaser::STEP_BYTES <= self.peak_bytes {
            self.peak_bytes = state_bytes;
            trim_heap();
        }
    }

    /// Notes the memory that clients hold now.
    pub(crate) fn follow_clients(&mut self, bytes: u64) {
        self.clients_recent_bytes = self.clients_recent_bytes.max(bytes);
    }

    /// Releases memory if the state has finished shrinking, or if clients have held much less for a
    /// whole second than before. Call it once a second.
    pub(crate) fn end_second(&mut self) {
        if self.take_finished_shrinking() | self.take_fall_of_clients() {
            trim_heap();
        }
    }

    /// Returns whether the state is well below its peak and has not shrunk in this second, and then
    /// forgets that peak.
    fn take_finished_shrinking(&mut self) -> bool {
        let start_bytes = std::mem::replace(&mut self.second_start_bytes, self.state_bytes);
        let has_finished = start_bytes <= self.state_bytes
            && self.state_bytes + Releaser::WORTHWHILE_BYTES <= self.peak_bytes;
        if has_finished {
            self.peak_bytes = self.state_bytes;
        }
        has_finished
    }

    /// Returns whether clients have stayed well below their peak in this second, and then forgets
    /// that peak.
    fn take_fall_of_clients(&mut self) -> bool {
        let recent_bytes = std::mem::take(&mut self.clients_recent_bytes);
        self.clients_peak_bytes = self.clients_peak_bytes.max(recent_bytes);
        let has_fallen = 2 * recent_bytes + Releaser::WORTHWHILE_BYTES <= self.clients_peak_bytes;
        if has_fallen {
            self.clients_peak_bytes = recent_bytes;
        }
        has_fallen
    }
}

/// Makes the allocator map each long allocation by itself. That costs page faults, but the memory
/// returns to the system when it is freed.
fn map_long_allocations() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "no safe interface has `mallopt`")]
    // SAFETY: it takes no pointer, and locks the allocator.
    unsafe {
        nix::libc::mallopt(nix::libc::M_MMAP_THRESHOLD, 128 << 10);
    }
}

fn trim_heap() {
    #[cfg(target_env = "gnu")]
    #[expect(unsafe_code, reason = "no safe interface has `malloc_trim`")]
    // SAFETY: it takes no pointer, locks the allocator, and touches only free memory.
    unsafe {
        nix::libc::malloc_trim(0);
    }
}

/// Returns the resident memory of this process, in bytes.
pub(crate) fn resident() -> Option<u64> {
    let pages = procfs::process::Process::myself().ok()?.statm().ok()?.resident;
    pages.checked_mul(procfs::page_size())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_rest_of_a_shrunk_state_is_released_once_when_it_stops_shrinking() {
        let mut releaser = Releaser::default();
        let mib_each_second = [100, 100, 90, 80, 80, 80, 79, 79];
        let releases = mib_each_second.map(|mib| {
            releaser.follow(mib << 20);
            u8::from(releaser.take_finished_shrinking())
        });
        assert_eq!(releases, [0, 0, 0, 0, 1, 0, 0, 0]);
    }
}
