//! Ends the process if a simulation is caught in an endless loop.
//!
//! The simulator itself notices a node that is driven again and again. But if a single call never
//! returns, only another thread can tell.

use std::collections::BTreeMap;
use std::io;
use std::time::Duration;

use sim::{FailureKind, Progress};

use super::failure::print_failure;
use super::recipe::Recipe;
use crate::exit::Exit;
use crate::interrupt::Interrupt;

/// The real seconds for which simulated time may stand still before the run is reported as hung.
/// One step of a simulation takes milliseconds at most.
const STALL_S_MAX: u32 = 30;
/// The real seconds for which virtual time may stand still after Ctrl-C or SIGTERM. A run that
/// makes progress stops by itself.
const INTERRUPTED_STALL_S_MAX: u32 = 2;

/// Starts a thread that watches all simulations of this process.
pub(super) fn start(recipe: Recipe, interrupt: Interrupt) {
    std::thread::spawn(move || {
        let mut stalls = Stalls::default();
        loop {
            // Counting sleeps instead of reading a clock leaves out the time after a Ctrl-Z.
            std::thread::sleep(Duration::from_secs(1));
            stalls.count_second(sim::progress());
            if let Some(run) = stalls.longer_than(STALL_S_MAX) {
                let _ = print_failure(
                    &endless_turn(run),
                    &recipe,
                    false,
                    &interrupt,
                    &mut io::stdout(),
                );
                std::process::exit(Exit::Late as i32);
            }
            if interrupt.is_requested()
                && let Some(run) = stalls.longer_than(INTERRUPTED_STALL_S_MAX)
            {
                crate::print_error(&format!("interrupted while seed {} was stuck", run.seed));
                std::process::exit(Exit::Interrupted as i32);
            }
        }
    });
}

fn endless_turn(run: Progress) -> sim::Failure {
    sim::Failure {
        seed: run.seed,
        kind: FailureKind::Liveness,
        rule: "every turn must end".into(),
        detail: format!("simulated time has stood still for {STALL_S_MAX} real seconds"),
        at_us: run.now_us,
        last_events: Vec::new(),
    }
}

/// The number of seconds for which each simulation has made no progress.
#[derive(Default)]
struct Stalls(BTreeMap<Progress, u32>);

impl Stalls {
    fn count_second(&mut self, runs: Vec<Progress>) {
        let counted = runs.into_iter().map(|run| (run, self.0.get(&run).unwrap_or(&0) + 1));
        self.0 = counted.collect();
    }

    fn longer_than(&self, limit_s: u32) -> Option<Progress> {
        self.0.iter().find(|(_, seconds)| **seconds > limit_s).map(|(run, _)| *run)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_watchdog_reports_only_a_run_whose_simulated_time_stops_advancing() {
        let stuck = Progress { seed: 2, now_us: 5 };
        let mut stalls = Stalls::default();
        for now_us in 0..4 {
            assert_eq!(stalls.longer_than(3), None);
            stalls.count_second(vec![Progress { seed: 1, now_us }, stuck]);
        }
        assert_eq!(stalls.longer_than(3), Some(stuck));
        stalls.count_second(Vec::new());
        assert_eq!(stalls.longer_than(3), None);
    }
}
