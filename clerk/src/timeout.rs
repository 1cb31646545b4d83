//! The time limit of a request.

use std::time::Duration;

/// The adaptive timeout on a healthy cluster, which is long enough for several elections.
const ADAPTIVE_MIN: Duration = Duration::from_secs(5);
/// The limit up to which the adaptive timeout grows.
const ADAPTIVE_MAX: Duration = Duration::from_secs(30);

/// How long a request may take, including all its retries. A `Duration` converts to `Exact`.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub enum Timeout {
    /// The request times out after 5 seconds, or after up to 30 while the cluster replies slowly.
    #[default]
    Adaptive,
    /// The request times out after this time, however slow the cluster is.
    Exact(Duration),
}

impl Timeout {
    /// Returns the time that a request gets on a healthy cluster.
    pub const fn shortest(self) -> Duration {
        match self {
            Timeout::Adaptive => ADAPTIVE_MIN,
            Timeout::Exact(time) => time,
        }
    }

    /// Returns the time that a request gets on a very slow cluster.
    pub const fn longest(self) -> Duration {
        match self {
            Timeout::Adaptive => ADAPTIVE_MAX,
            Timeout::Exact(time) => time,
        }
    }

    /// Adds the time for which a node may wait for a change before it replies.
    pub(crate) fn plus_wait(self, wait: Duration) -> Timeout {
        if wait.is_zero() { self } else { Timeout::Exact(self.shortest().saturating_add(wait)) }
    }

    /// Returns exactly `time` if that is below [`shortest`](Self::shortest), and else this timeout.
    pub(crate) fn shortened_to(self, time: Duration) -> Timeout {
        if time < self.shortest() { Timeout::Exact(time) } else { self }
    }
}

impl From<Duration> for Timeout {
    fn from(time: Duration) -> Timeout {
        Timeout::Exact(time)
    }
}
