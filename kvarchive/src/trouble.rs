//! Logs a failure that repeats, without filling the log, and counts it for the metrics.

use std::fmt::Display;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The time after which a failure that lasts is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);

static FAILURE_COUNT: AtomicU64 = AtomicU64::new(0);
static LASTING_COUNT: AtomicU64 = AtomicU64::new(0);

/// Returns the number of failed attempts of any kind in this process.
pub(crate) fn failure_count() -> u64 {
    FAILURE_COUNT.load(Ordering::Relaxed)
}

/// Returns how many kinds of failure have begun and not ended.
pub(crate) fn lasting_count() -> u64 {
    LASTING_COUNT.load(Ordering::Relaxed)
}

/// A logger for one kind of recurring failure. It logs when the failure begins, a reminder every
/// `REMINDER_INTERVAL`, and when it ends.
#[derive(Debug)]
pub(crate) struct Trouble {
    /// The line that is logged when the failure ends.
    recovery: &'static str,
    /// The failure's times, or `None` while all is well.
    lasting: Option<Lasting>,
}

#[derive(Clone, Copy, Debug)]
struct Lasting {
    logged: Instant,
    failed: Instant,
}

impl Trouble {
    pub(crate) fn new(recovery: &'static str) -> Trouble {
        Trouble { recovery, lasting: None }
    }

    pub(crate) fn failed(&mut self, message: impl Display) {
        FAILURE_COUNT.fetch_add(1, Ordering::Relaxed);
        LASTING_COUNT.fetch_add(self.lasting.is_none().into(), Ordering::Relaxed);
        let failed = Instant::now();
        let logged = match self.lasting {
            Some(Lasting { logged, .. }) if failed < logged + REMINDER_INTERVAL => logged,
            _ => {
                crate::log(message);
                failed
            }
        };
        self.lasting = Some(Lasting { logged, failed });
    }

    pub(crate) fn ended(&mut self) {
        self.ended_if_quiet_for(Duration::ZERO);
    }

    /// Ends the failure, unless it has occurred within the last `time`.
    pub(crate) fn ended_if_quiet_for(&mut self, time: Duration) {
        if self.lasting.take_if(|lasting| time <= lasting.failed.elapsed()).is_some() {
            LASTING_COUNT.fetch_sub(1, Ordering::Relaxed);
            crate::log(self.recovery);
        }
    }
}
