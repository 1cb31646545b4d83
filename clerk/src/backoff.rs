//! Pauses between calls that keep failing, for example because they are denied.

use std::time::Duration;

const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The pause doubles with each consecutive failure.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    /// The pause after a call with this outcome. Zero after a success.
    pub(crate) fn after<T, E>(&mut self, outcome: &Result<T, E>) -> Duration {
        self.0 =
            if outcome.is_ok() { Duration::ZERO } else { (2 * self.0).clamp(PAUSE_MIN, PAUSE_MAX) };
        self.0
    }
}
