//! Parses a point in the past: a position, an age, or a date and time.

use wire::At;

/// Parses the argument of an option such as `--at`. A time without an offset is local.
pub(crate) fn parse_at(text: &str) -> Result<At, cli::TimeError> {
    At::parse(text, |text| cli::parse_age_or_time(text, cli::local_zone().as_ref()))
}
