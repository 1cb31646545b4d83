//! Converts time to ticks: how many are due, and how long the poll may wait for the next.

use std::time::{Duration, Instant};

/// A counter of the ticks that have passed on a monotonic clock.
#[derive(Debug)]
pub struct Clock {
    start: Instant,
    tick: Duration,
    last_tick: Instant,
}

impl Clock {
    /// Creates a clock whose first tick is due one `tick` after `now`.
    pub fn new(tick: Duration, now: Instant) -> Clock {
        Clock { start: now, tick, last_tick: now }
    }

    /// Ticks that have passed since the last call.
    pub fn due(&mut self, now: Instant) -> u32 {
        let passed = now.duration_since(self.last_tick);
        if passed < self.tick {
            return 0; // almost always: there are many turns in a tick
        }
        let ticks = u32::try_from(passed.as_nanos() / self.tick.as_nanos()).unwrap_or(u32::MAX);
        self.last_tick = self.last_tick.checked_add(self.tick.saturating_mul(ticks)).unwrap_or(now);
        ticks
    }

    /// Time until the next tick.
    pub fn wait(&self, now: Instant) -> Duration {
        (self.last_tick + self.tick).saturating_duration_since(now)
    }

    /// Microseconds since the start.
    pub fn micros(&self, now: Instant) -> u64 {
        u64::try_from(now.duration_since(self.start).as_micros()).unwrap_or(u64::MAX)
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "there is no other way to make an `Instant`")]
mod tests {
    use super::*;

    #[test]
    fn the_clock_carries_over_partial_ticks_and_counts_every_tick_of_a_long_pause() {
        let ms = Duration::from_millis;
        let start = Instant::now();
        let mut clock = Clock::new(ms(10), start);
        let due: Vec<u32> = [9, 10, 19, 25, 30, 5034, 5040]
            .into_iter()
            .map(|at| clock.due(start + ms(at)))
            .collect();
        assert_eq!(due, [0, 1, 0, 1, 1, 500, 1]);
        assert_eq!(clock.wait(start + ms(5043)), ms(7));
        assert_eq!(clock.wait(start + ms(9000)), ms(0));
        assert_eq!(clock.micros(start + ms(3)), 3000);
    }
}
