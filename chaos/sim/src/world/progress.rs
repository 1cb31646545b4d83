//! Shows other threads how far each simulation has come. A run that is caught in an endless loop
//! cannot report that itself. Nothing here affects a run.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// The simulations that are handling events.
static ACTIVE: Mutex<Vec<Weak<Gauge>>> = Mutex::new(Vec::new());

/// How far a simulation has come.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub struct Progress {
    pub seed: u64,
    /// The current virtual time of the simulation, in microseconds.
    pub now_us: u64,
}

/// Returns the progress of each simulation of this process that is handling events. A run is not
/// listed while its caller prints, or while the checker judges it.
pub fn progress() -> Vec<Progress> {
    let active = ACTIVE.lock().expect("no holder panics");
    let gauges = active.iter().filter_map(Weak::upgrade);
    gauges
        .map(|gauge| Progress { seed: gauge.seed, now_us: gauge.now_us.load(Ordering::Relaxed) })
        .collect()
}

/// The published virtual time of a simulation, which [`progress`] lists until the gauge is dropped.
pub(super) struct Gauge {
    seed: u64,
    now_us: AtomicU64,
}

impl Gauge {
    pub(super) fn new(seed: u64, now_us: u64) -> Arc<Gauge> {
        let gauge = Arc::new(Gauge { seed, now_us: now_us.into() });
        let mut active = ACTIVE.lock().expect("no holder panics");
        active.retain(|other| other.strong_count() > 0);
        active.push(Arc::downgrade(&gauge));
        gauge
    }

    pub(super) fn set(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::World;
    use crate::{Plan, Profile};

    #[test]
    fn a_run_is_listed_in_progress_only_while_it_handles_events() {
        let seed = u64::MAX / 3; // no other test has it
        World::new(Plan::draw(seed, 3, Profile::Default)).until(1_000_000, |world| {
            assert!(progress().contains(&Progress { seed, now_us: world.now_us }));
            world.now_us > 0
        });
        assert!(progress().iter().all(|run| run.seed != seed));
    }
}
