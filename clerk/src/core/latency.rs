//! Measures the latency of servers, from which the timeouts of attempts are derived.

/// The limit up to which measured latencies can raise the timeout of an attempt.
pub(crate) const ATTEMPT_US_MAX: u64 = 10_000_000;
/// The divisor of elapsed time by which the latency estimate falls: by one second every `DECAY`
/// seconds.
const DECAY: u64 = 4;

/// The longest recent wait for an answer. It rises at once, and falls with time, also when idle.
#[derive(Clone, Copy, Default, Debug)]
pub(super) struct Latency {
    longest_us: u64,
    at_us: u64,
}

impl Latency {
    pub(super) fn record(&mut self, now_us: u64, took_us: u64) {
        let longest_us = self.longest_us(now_us).max(took_us).min(ATTEMPT_US_MAX / 2);
        *self = Latency { longest_us, at_us: now_us };
    }

    /// Records the latency of a write, after lowering the estimate by a quarter. A write needs the
    /// disks and links of a majority, so a fast one shows that the trouble is ending. A fast read
    /// or refusal does not.
    pub(super) fn record_write(&mut self, now_us: u64, took_us: u64) {
        self.longest_us -= self.longest_us / 4;
        self.record(now_us, took_us);
    }

    /// Returns twice the recent latency, but at least `min_us`.
    pub(super) fn timeout_us(&self, now_us: u64, min_us: u64) -> u64 {
        min_us.max(2 * self.longest_us(now_us))
    }

    fn longest_us(&self, now_us: u64) -> u64 {
        self.longest_us.saturating_sub(now_us.saturating_sub(self.at_us) / DECAY)
    }
}
