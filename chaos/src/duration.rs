//! Durations in options and in cluster files.

use std::time::Duration;

/// The longest duration that is accepted, which is a year.
const DURATION_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// Parses a duration. It is bounded, so that adding it to a clock cannot overflow.
pub(crate) fn bounded_duration(text: &str) -> Result<Duration, String> {
    let time = cli::parse_duration(text).map_err(|error| error.to_string())?;
    if !time.is_zero() && time <= DURATION_MAX {
        Ok(time)
    } else {
        Err("expected a time above 0 and at most 365d".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::bounded_duration;

    #[test]
    fn a_duration_of_zero_or_over_a_year_is_refused() {
        for bad in ["0s", "366d", "10000000000000000000s", "soon"] {
            assert!(bounded_duration(bad).is_err(), "{bad}");
        }
        for good in ["1ms", "1h", "365d"] {
            assert!(bounded_duration(good).is_ok(), "{good}");
        }
    }
}
