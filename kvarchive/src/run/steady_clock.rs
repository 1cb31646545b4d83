//! The clock by which an archiver judges the age of objects when it prunes. The caller passes in
//! all times, so this module reads no system clock.

use std::time::{Duration, Instant};

use crate::limits::CLOCK_TOLERANCE_MS;
use crate::time::millis;

/// A wall clock that ignores sudden jumps forward, which would make pruning delete recent objects.
///
/// It follows the time on which the nodes and the archiver agree, and runs on while there is none.
/// Agreement alone is not enough, because all their clocks may jump together, for example if they
/// share a machine or a time server.
#[derive(Clone, Copy)]
pub(super) struct SteadyClock {
    /// The last wall-clock time that the clock was set to.
    wall_ms: u64,
    /// When the clock was set to `wall_ms`, by the monotonic clock.
    accepted: Instant,
}

impl SteadyClock {
    pub(super) fn new(wall_ms: u64, now: Instant) -> SteadyClock {
        SteadyClock { wall_ms, accepted: now }
    }

    pub(super) fn wall_ms(&self, now: Instant) -> u64 {
        self.wall_ms + millis(now - self.accepted)
    }

    /// Sets the clock to `agreed_ms`, the time on which the nodes and the archiver agree. A jump
    /// forward is ignored until the clock has not been set for the retention period `keep`. By
    /// then, all objects from before the jump are old enough to prune by either time.
    pub(super) fn set(&mut self, agreed_ms: u64, now: Instant, keep: Duration) {
        let has_jumped = self.wall_ms(now) + CLOCK_TOLERANCE_MS < agreed_ms;
        if !has_jumped || keep <= now - self.accepted {
            *self = SteadyClock::new(agreed_ms, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_clock_for_pruning_runs_on_by_itself_and_follows_only_a_lasting_jump_forward() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let mut clock = SteadyClock::new(500_000, start);
        assert_eq!(clock.wall_ms(at(10)), 510_000);
        for (seconds, agreed_ms, shown_ms) in [
            (20, 521_000, 521_000),
            (30, 900_000, 531_000),
            (79, 949_000, 580_000),
            (80, 950_000, 950_000),
            (90, 100_000, 100_000),
        ] {
            clock.set(agreed_ms, at(seconds), Duration::from_secs(60));
            assert_eq!(clock.wall_ms(at(seconds)), shown_ms, "after {seconds} s");
        }
    }
}
