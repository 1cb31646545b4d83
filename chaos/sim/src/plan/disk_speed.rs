//! How long the reads and writes of a disk take. Syncs have their own times: see `DiskPlan`.

use data::DiskCall;

/// The most bytes that count as one I/O operation. Cloud volumes count a longer read or write as
/// several operations.
const OPERATION_BYTES_MAX: u64 = 256 << 10;

/// The latency and the limits of a disk. There is no page cache, so every call pays in full.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct DiskSpeed {
    /// The time until the first byte of a read arrives.
    pub read_latency_us: u64,
    /// The bandwidth, for reads and writes together. It must not be 0.
    pub bytes_per_s: u64,
    /// The limit of I/O operations per second (IOPS). It must not be 0.
    pub operations_per_s: u64,
}

impl DiskSpeed {
    /// A disk whose reads and writes take no time.
    pub const UNLIMITED: DiskSpeed =
        DiskSpeed { read_latency_us: 0, bytes_per_s: u64::MAX, operations_per_s: u64::MAX };

    /// The speed of a common cloud volume.
    pub const CLOUD: DiskSpeed =
        DiskSpeed { read_latency_us: 1_000, bytes_per_s: 125 << 20, operations_per_s: 3_000 };

    /// Returns how long a read or a write of this many bytes takes, in microseconds.
    ///
    /// # Panics
    ///
    /// Panics if the bandwidth or the rate of operations is 0.
    pub fn time_us(&self, call: DiskCall, bytes: u64) -> u64 {
        let latency_us = if call == DiskCall::Read { self.read_latency_us } else { 0 };
        let transfer_us = bytes.saturating_mul(1_000_000) / self.bytes_per_s;
        let operations = bytes.div_ceil(OPERATION_BYTES_MAX);
        (latency_us + transfer_us).max(operations.saturating_mul(1_000_000) / self.operations_per_s)
    }
}

impl Default for DiskSpeed {
    fn default() -> DiskSpeed {
        DiskSpeed::UNLIMITED
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn small_disk_io_is_limited_by_iops_and_large_io_by_bandwidth() {
        assert_eq!(DiskSpeed::CLOUD.time_us(DiskCall::Write, 4 << 10), 333);
        assert_eq!(DiskSpeed::CLOUD.time_us(DiskCall::Write, 1 << 20), 8_000);
        assert_eq!(DiskSpeed::CLOUD.time_us(DiskCall::Read, 1 << 20), 9_000);
        assert_eq!(DiskSpeed::UNLIMITED.time_us(DiskCall::Read, 1 << 20), 0);
    }
}
