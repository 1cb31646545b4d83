/// Cluster time: the time in the last entry plus what has passed since on this node's monotonic
/// clock. It uses no wall clock, and a new leader continues from the last entry of its log.
pub(crate) struct ClusterClock {
    pub(crate) last_entry_ms: u64,
    /// This node's clock when it had that entry.
    pub(crate) last_entry_at_us: u64,
    pub(crate) now_us: u64,
}

impl ClusterClock {
    /// This node's clock was read after it had received the bytes that it handles next. An earlier
    /// reading would date a leader's entry, which came after a pause of this node, before that
    /// pause; then this node would count the pause twice, and leases would end early if it led.
    pub(crate) fn read(&mut self, now_us: u64) {
        self.now_us = self.now_us.max(now_us);
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.last_entry_ms.saturating_add(self.now_us.saturating_sub(self.last_entry_at_us) / 1000)
    }

    /// The last entry of the log now has this time.
    pub(crate) fn entry(&mut self, time_ms: u64) {
        self.last_entry_at_us = if time_ms == self.now_ms() {
            // An entry of this node: keep the fraction of a millisecond for the next one. Otherwise
            // more than a thousand entries a second would stop the clock.
            self.last_entry_at_us
                .saturating_add((time_ms - self.last_entry_ms).saturating_mul(1000))
        } else {
            self.now_us
        };
        self.last_entry_ms = time_ms;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_every_300_microseconds_do_not_slow_the_clock() {
        let mut clock = ClusterClock { last_entry_ms: 50, last_entry_at_us: 700, now_us: 700 };
        for _ in 0..10_000 {
            clock.now_us += 300;
            clock.entry(clock.now_ms());
        }
        assert_eq!(clock.last_entry_ms, 50 + 3_000);
    }

    #[test]
    fn the_time_of_another_leaders_entry_is_always_adopted() {
        let mut clock = ClusterClock { last_entry_ms: 50, last_entry_at_us: 0, now_us: 1_700 };
        for time_ms in [70, 40, u64::MAX] {
            clock.entry(time_ms);
            assert_eq!(clock.now_ms(), time_ms);
        }
        clock.now_us += 1_000_000;
        assert_eq!(clock.now_ms(), u64::MAX);
        clock.entry(u64::MAX);
        clock.entry(7);
        clock.now_us += 1_000;
        assert_eq!(clock.now_ms(), 8);
    }
}
