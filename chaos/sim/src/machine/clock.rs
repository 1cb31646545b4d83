//! The clock of a node, which runs at its own rate. Ticks are counted by the code of the server.

use std::time::{Duration, Instant};

use node::clock::Clock as Ticks;
use node::turn::Uptime;

/// A machine's clock, which counts monotonic time from the start of its process, at its own rate.
#[derive(Debug)]
pub(crate) struct Clock {
    /// The `Instant` that stands for time 0. Only the system can create an `Instant`; its value
    /// does not matter.
    origin: Instant,
    rate_permille: u64,
    started_us: u64,
    ticks: Ticks,
    /// Whether the last tick of an election timeout is withheld, so that a scripted demonstration
    /// can let another node campaign first.
    pub(crate) is_held: bool,
    /// By how much a script has set the wall clock forward.
    pub(crate) wall_offset_us: u64,
    /// The id that a script has given to the machine's boot. Without one, a process cannot tell
    /// its restart from a reboot.
    pub(crate) boot_id: Option<u64>,
}

impl Clock {
    pub(crate) fn new(rate_permille: u64) -> Clock {
        let origin = Instant::now();
        let ticks = Ticks::new(Duration::MAX, origin);
        Clock {
            origin,
            rate_permille,
            started_us: 0,
            ticks,
            is_held: false,
            wall_offset_us: 0,
            boot_id: None,
        }
    }

    /// Resets the clock at the start of a process.
    pub(crate) fn start(&mut self, now_us: u64, tick_us: u64) {
        self.started_us = now_us;
        self.ticks = Ticks::new(Duration::from_micros(tick_us), self.origin);
    }

    /// Returns the microseconds that this clock has counted since the process started, at true time
    /// `now_us`.
    pub(crate) fn micros(&self, now_us: u64) -> u64 {
        (now_us - self.started_us) * self.rate_permille / 1_000
    }

    /// Returns the machine's wall time, which continues across restarts. The machines drift apart.
    pub(crate) fn wall_us(&self, now_us: u64) -> u64 {
        self.wall_offset_us + now_us * self.rate_permille / 1_000
    }

    /// Returns the machine's uptime, which continues across restarts.
    pub(crate) fn uptime(&self, now_us: u64) -> Uptime {
        Uptime { boot_id: self.boot_id, us: now_us * self.rate_permille / 1_000 }
    }

    /// Returns the time on this clock as an `Instant`. Instants of different clocks must not be
    /// compared.
    pub(crate) fn instant(&self, now_us: u64) -> Instant {
        self.origin + Duration::from_micros(self.micros(now_us))
    }

    /// Returns the number of ticks that have passed since the last call.
    pub(crate) fn take_ticks(&mut self, now_us: u64) -> u32 {
        self.ticks.due(self.instant(now_us))
    }

    /// Returns the true time until the next tick is due.
    pub(crate) fn until_tick_us(&self, now_us: u64) -> u64 {
        let wait = self.ticks.wait(self.instant(now_us));
        let due_us =
            self.micros(now_us) + u64::try_from(wait.as_micros()).expect("ticks are short");
        self.true_us(due_us).saturating_sub(now_us)
    }

    /// Returns the true time at which this clock shows `own_us`.
    pub(crate) fn true_us(&self, own_us: u64) -> u64 {
        self.started_us + (own_us * 1_000).div_ceil(self.rate_permille)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fast_clock_ticks_more_often_and_a_pause_counts_in_full() {
        let mut clock = Clock::new(1_200);
        clock.start(5_000, 10_000);
        assert_eq!(clock.until_tick_us(5_000), 8_334);
        let at = |true_us: u64| 5_000 + true_us;
        let ticks: Vec<u32> = [8_333, 8_334, 16_000, 100_000, 3_100_000]
            .map(|true_us| clock.take_ticks(at(true_us)))
            .into();
        assert_eq!(ticks, [0, 1, 0, 11, 360]);
        assert_eq!(
            (clock.micros(at(100_000)), clock.until_tick_us(at(3_101_000))),
            (120_000, 7_334)
        );
    }
}
