//! Wall times, which are milliseconds since 1970.

use std::time::{Duration, UNIX_EPOCH};

pub(crate) use cli::{format_utc as shown, timestamp};

/// Returns the time of this machine's clock.
pub(crate) fn now_ms() -> u64 {
    millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Formats a duration in whole seconds.
pub(crate) fn shown_age(age_ms: u64) -> String {
    humantime::format_duration(Duration::from_secs(age_ms / 1000)).to_string()
}
