//! Pauses between requests that keep failing, for example because they are denied.

use std::time::Duration;

/// The pause after the first failure.
const PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause, so that a granted role or a new token takes effect soon.
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// An exponential backoff: the current pause, which doubles with each consecutive failure.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub(crate) struct Backoff(Duration);

impl Backoff {
    /// Records the outcome of a request, and returns the pause before the next: zero after a
    /// success.
    pub(crate) fn after<T, E>(&mut self, outcome: &Result<T, E>) -> Duration {
        self.0 =
            if outcome.is_ok() { Duration::ZERO } else { (2 * self.0).clamp(PAUSE_MIN, PAUSE_MAX) };
        self.0
    }
}
