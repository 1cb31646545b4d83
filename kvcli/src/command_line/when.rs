//! Parses a point in the past: a position, an age, or a date and time.

use jiff::ZonedDateTime;
use wire::At;

/// Parses the argument of an option such as `--at`. Fails with a message that lists the accepted
/// forms.
pub(crate) fn parse_at(text: &str) -> Result<At, &'static str> {
    let parse_time = |text: &str| match cli::parse_duration(text) {
        Ok(age) => Some(age.into()),
        Err(_) => cli::parse_time(text, &ZonedDateTime::now())
            .map(|time| At::WallMs(time.as_millisecond().try_into().unwrap_or(0))),
    };
    At::parse(text, parse_time).ok_or(
        "expected a position such as 4711, an age such as 10m, a time such as 14:30, 2027-01-31 \
         or 2027-01-31T14:30:00Z, or `now`",
    )
}
