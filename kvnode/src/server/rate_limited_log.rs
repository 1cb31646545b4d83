//! Log lines about closed connections, limited to a few per second.

use std::fmt;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use super::limits::CLOSED_LINES_PER_SECOND_MAX;

/// A rate limiter for log lines about closed connections. It counts the lines of the current
/// second.
#[derive(Debug, Default)]
pub(crate) struct RateLimitedLog {
    second: Option<Instant>,
    written: u32,
    suppressed: u64,
}

impl RateLimitedLog {
    /// Logs that a connection was closed, unless the limit for this second is reached. Returns
    /// whether the line was written.
    pub(crate) fn add(
        &mut self,
        remote: SocketAddr,
        what: impl fmt::Display,
        now: Instant,
    ) -> bool {
        self.summarise(now);
        self.second.get_or_insert(now);
        let is_within_limit = self.written < CLOSED_LINES_PER_SECOND_MAX;
        if is_within_limit {
            self.written += 1;
            tracing::warn!("closed {remote}: {what}");
        } else {
            self.suppressed += 1;
        }
        is_within_limit
    }

    /// If the second is over, logs how many lines were left out. Call it regularly.
    pub(crate) fn summarise(&mut self, now: Instant) {
        if self.second.is_some_and(|second| now.duration_since(second) >= Duration::from_secs(1)) {
            if self.suppressed > 0 {
                tracing::warn!("closed {} more connections for what they sent", self.suppressed);
            }
            *self = RateLimitedLog::default();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suppressed_lines_are_counted_and_the_limit_restarts_every_second() {
        let start = Instant::now();
        let remote = "127.0.0.1:1".parse().unwrap();
        let mut closed_log = RateLimitedLog::default();
        for _ in 0..1000 {
            closed_log.add(remote, "noise", start);
        }
        assert_eq!(
            (closed_log.written, closed_log.suppressed),
            (CLOSED_LINES_PER_SECOND_MAX, 1000 - u64::from(CLOSED_LINES_PER_SECOND_MAX))
        );
        closed_log.add(remote, "noise", start + Duration::from_secs(1));
        assert_eq!((closed_log.written, closed_log.suppressed), (1, 0));
    }
}
