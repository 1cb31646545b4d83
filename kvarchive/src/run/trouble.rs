//! Logs a failure that repeats, without filling the log.

use std::fmt::Display;
use std::time::{Duration, Instant};

/// The time after which a failure that lasts is logged again.
const REMINDER_INTERVAL: Duration = Duration::from_secs(300);

/// A logger for one kind of recurring failure. It logs when the failure begins, a reminder every
/// `REMINDER_INTERVAL`, and when it ends.
pub(super) struct Trouble {
    /// The line that is logged when the failure ends.
    recovery: &'static str,
    /// When the failure was last logged, or `None` while all is well.
    logged: Option<Instant>,
}

impl Trouble {
    pub(super) fn new(recovery: &'static str) -> Trouble {
        Trouble { recovery, logged: None }
    }

    pub(super) fn failed(&mut self, message: impl Display) {
        if self.logged.is_none_or(|logged| REMINDER_INTERVAL <= logged.elapsed()) {
            crate::log(message);
            self.logged = Some(Instant::now());
        }
    }

    pub(super) fn ended(&mut self) {
        if self.logged.take().is_some() {
            crate::log(self.recovery);
        }
    }
}
