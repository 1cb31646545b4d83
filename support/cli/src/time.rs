//! Parses a date or a time of day, as people type them.

use jiff::civil::{DateTime, Time};
use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp, ZonedDateTime};

/// Parses a timestamp, a date or a time of day, or returns `None` if `text` is none of these.
/// Without a UTC offset, `text` is taken to be in the time zone of `now`.
///
/// A time without a date is today's, or yesterday's if today's is more than twelve hours ahead. So
/// a time slightly in the future, from a typo or a wrong time zone, does not make `kvcli revert` go
/// back a whole day.
pub fn parse_time(text: &str, now: &ZonedDateTime) -> Option<Timestamp> {
    if let Ok(time) = text.parse() {
        return Some(time);
    }
    let (text, zone) = match text.strip_suffix('Z') {
        Some(text) => (text, &TimeZone::UTC),
        None => (text, now.time_zone()),
    };
    if let Ok(time) = text.parse::<DateTime>() {
        return zone.to_timestamp(time).ok();
    }
    let formats = ["%H:%M", "%H:%M:%S%.f"];
    let time = formats.into_iter().find_map(|format| Time::strptime(format, text).ok())?;
    // Look an hour ahead, so that a time just after the coming midnight counts as the future, too.
    let today = zone.to_datetime(now.timestamp().checked_add(SignedDuration::from_hours(1)).ok()?);
    let is_today = time.duration_since(today.time()) <= SignedDuration::from_hours(11);
    let date = if is_today { today.date() } else { today.date().yesterday().ok()? };
    zone.to_timestamp(date.to_datetime(time)).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_defaults_to_the_local_zone_and_to_today_or_yesterday() {
        let now = "2027-01-31T10:00:00+02:00[+02:00]".parse().unwrap();
        for (text, expected) in [
            ("9:05", "2027-01-31T07:05:00Z"),
            ("09:05:01.25", "2027-01-31T07:05:01.25Z"),
            ("09:05:01Z", "2027-01-31T09:05:01Z"),
            ("21:00", "2027-01-31T19:00:00Z"),
            ("23:00", "2027-01-30T21:00:00Z"),
            ("2027-01-02", "2027-01-01T22:00:00Z"),
            ("2027-01-02 10:00", "2027-01-02T08:00:00Z"),
            ("2027-01-02T10:00:00-05:00", "2027-01-02T15:00:00Z"),
        ] {
            assert_eq!(parse_time(text, &now), expected.parse().ok(), "{text}");
        }
        for text in ["", "25:00", "2027-02-30", "10:00+05:00", "noon"] {
            assert_eq!(parse_time(text, &now), None, "{text}");
        }
    }
}
