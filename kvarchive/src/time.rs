//! Wall times, which are milliseconds since 1970.

use std::time::{Duration, UNIX_EPOCH};

use jiff::Timestamp;

/// Returns the time of this machine's clock.
pub(crate) fn now_ms() -> u64 {
    millis(UNIX_EPOCH.elapsed().unwrap_or_default())
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Converts milliseconds since 1970 to a `Timestamp`. A time too large for that type becomes
/// `Timestamp::MAX`, in the year 9999.
pub(crate) fn timestamp(wall_ms: u64) -> Timestamp {
    let exact = i64::try_from(wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    exact.unwrap_or(Timestamp::MAX)
}

/// Formats a time in UTC, so that `--at` accepts it.
pub(crate) fn shown(wall_ms: u64) -> String {
    format!("{:.3}", timestamp(wall_ms))
}

/// Formats a duration in whole seconds.
pub(crate) fn shown_age(age_ms: u64) -> String {
    humantime::format_duration(Duration::from_secs(age_ms / 1000)).to_string()
}
