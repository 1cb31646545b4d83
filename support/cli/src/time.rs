//! Parses a point in time, as people type it, and prints one so that it can be pasted back.

use std::time::{Duration, SystemTime};

use jiff::civil::{Date, DateTime, Time};
use jiff::fmt::strtime;
use jiff::fmt::temporal::Pieces;
use jiff::tz::{AmbiguousOffset, Offset, TimeZone};
use jiff::{SignedDuration, Timestamp};

use crate::duration::parse_duration;

const EXPECTED: &str = "expected a position such as 4711, an age such as 10m, a time such as \
                        14:30, 2027-01-31 or 2027-01-31T14:30:00Z, or `now`";

/// The error for a duration or a time. It names the cause and the right spelling.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct TimeError(pub(crate) String);

/// Parses an age such as `10m`, a timestamp, a date or a time of day. A time without a UTC offset
/// is in the zone `local`, which is `None` if the user's zone is unknown.
///
/// A time without a date is today's, or yesterday's if today's is more than twelve hours ahead. So
/// a time slightly in the future, from a typo or a wrong time zone, does not make `kvcli revert` go
/// back a whole day.
///
/// # Errors
///
/// Fails if the text has another form, or could mean two moments.
pub fn parse_age_or_time<T: From<Duration> + From<SystemTime>>(
    text: &str,
    local: Option<&TimeZone>,
) -> Result<T, TimeError> {
    let text = text.trim();
    let may_be_age = text.starts_with(|c: char| c.is_ascii_digit())
        && !text.contains([':', '/', '-'])
        && text.matches('.').count() < 2;
    match (parse_duration(text), parse_time(text, Timestamp::now(), local)) {
        (Ok(age), _) => Ok(age.into()),
        (_, Ok(time)) => match SystemTime::try_from(time) {
            Ok(time) => Ok(time.into()),
            Err(error) => Err(TimeError(error.to_string())),
        },
        (Err(error), _) if may_be_age => Err(error),
        (_, Err(error)) => Err(error),
    }
}

/// Returns the user's time zone, or `None` if `TZ` names one that is unknown. A machine without any
/// setting is in UTC.
pub fn local_zone() -> Option<TimeZone> {
    TimeZone::try_system().ok().or(std::env::var_os("TZ").is_none().then_some(TimeZone::UTC))
}

/// Formats a time as the clocks in `zone` show it, with milliseconds. The UTC offset makes it mean
/// the same in any other zone, and in an hour that the clocks repeat.
pub fn format_time(time: Timestamp, zone: &TimeZone) -> String {
    format!("{:.3}", time.display_with_offset(zone.to_offset(time)))
}

/// Converts milliseconds since 1970 to a `Timestamp`. A time too large for that type becomes
/// `Timestamp::MAX`, in the year 9999.
pub fn timestamp(wall_ms: u64) -> Timestamp {
    let exact = i64::try_from(wall_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    exact.unwrap_or(Timestamp::MAX)
}

/// Formats milliseconds since 1970 in UTC, so that `--at` accepts the time.
pub fn format_utc(wall_ms: u64) -> String {
    format!("{:.3}", timestamp(wall_ms))
}

fn parse_time(
    text: &str,
    now: Timestamp,
    local: Option<&TimeZone>,
) -> Result<Timestamp, TimeError> {
    if let Ok(time) = text.parse() {
        return Ok(time);
    }
    let text = text.to_ascii_uppercase();
    let (civil, zone) = split_zone(&text)?;
    let zone = zone.as_ref().or(local);
    let time = parse_civil(civil, now, zone.unwrap_or(&TimeZone::UTC))?;
    let zone = zone.ok_or_else(|| {
        TimeError(format!("your time zone is not known here: write {time}Z, or add an offset"))
    })?;
    let (before, after, change) = match zone.to_ambiguous_timestamp(time).offset() {
        AmbiguousOffset::Unambiguous { offset } => {
            return offset.to_timestamp(time).map_err(|_| TimeError(EXPECTED.to_owned()));
        }
        AmbiguousOffset::Fold { before, after } => (before, after, "repeats"),
        AmbiguousOffset::Gap { before, after } => (before, after, "skips"),
    };
    let [first, second] = [before, after].map(|offset| Pieces::from(time).with_offset(offset));
    Err(TimeError(format!("a change of the clocks {change} that time: write {first} or {second}")))
}

/// Splits upper-case `text` into its date and time, and the zone that follows them, if any.
fn split_zone(text: &str) -> Result<(&str, Option<TimeZone>), TimeError> {
    if let Some((civil, name)) = text.strip_suffix(']').and_then(|text| text.split_once('[')) {
        let zone = TimeZone::get(name).map_err(|_| not_an_offset(name))?;
        return Ok((civil, Some(zone)));
    }
    let zone_text = match text.find(':') {
        Some(at) => {
            text[at..].trim_start_matches(|c: char| c.is_ascii_digit() || ":.,".contains(c))
        }
        None => ["Z", "UTC", "GMT"].into_iter().find(|it| text.ends_with(it)).unwrap_or_default(),
    };
    let civil = text[..text.len() - zone_text.len()].trim_end();
    let offset = match zone_text.trim_start() {
        "" => return Ok((civil, None)),
        "Z" | "UTC" | "GMT" => Offset::UTC,
        other => parse_offset(other).ok_or_else(|| not_an_offset(other))?,
    };
    Ok((civil, Some(TimeZone::fixed(offset))))
}

/// Parses an offset that some place has, such as `+02:00`, `+0200`, `+02` or `UTC+02:00`.
fn parse_offset(text: &str) -> Option<Offset> {
    let text = text.strip_prefix("UTC").or(text.strip_prefix("GMT")).unwrap_or(text);
    let parse = |format| strtime::parse(format, text).ok()?.offset();
    let offset = ["%:z", "%z", "%:::z"].into_iter().find_map(parse)?;
    (-12 * 3600..=14 * 3600).contains(&offset.seconds()).then_some(offset)
}

fn not_an_offset(text: &str) -> TimeError {
    TimeError(format!(
        "{text} is not a UTC offset: write the time with 24 hours, as 14:30, 14:30Z or 14:30+02:00"
    ))
}

/// Parses a date, a time of day, or both. `now` and `zone` supply a missing date.
fn parse_civil(text: &str, now: Timestamp, zone: &TimeZone) -> Result<DateTime, TimeError> {
    let expected = || TimeError(EXPECTED.to_owned());
    let Some((up_to_hour, _)) = text.split_once(':') else {
        // The library would drop an offset, which `split_zone` finds only after a colon.
        let pieces = Pieces::parse(text).ok().filter(|pieces| pieces.offset().is_none());
        return match pieces {
            Some(pieces) => Ok(pieces.date().to_datetime(pieces.time().unwrap_or_default())),
            None => parse_date(text).map(DateTime::from),
        };
    };
    let (date, clock) = text.split_at(up_to_hour.rfind(['T', ' ']).map_or(0, |at| at + 1));
    let parse_clock = |format| Time::strptime(format, clock.replace(',', ".")).ok();
    let time = ["%H:%M", "%H:%M:%S%.f"].into_iter().find_map(parse_clock).ok_or_else(expected)?;
    let date = match date.trim_end_matches(['T', ' ', ',']) {
        "" => day_of(time, now, zone).ok_or_else(expected)?,
        date => parse_date(date)?,
    };
    Ok(date.to_datetime(time))
}

/// Parses a date that begins with its year, or has the form of HTTP's header `Date`.
fn parse_date(text: &str) -> Result<Date, TimeError> {
    let dashed = text.replace(['/', '.'], "-");
    // `%Y` also takes the two digits of a day or a month.
    let parse = |format| Date::strptime(format, &dashed).ok().filter(|date| date.year() >= 1000);
    if let Some(date) = ["%Y-%m-%d", "%Y%m%d", "%a, %d %b %Y"].into_iter().find_map(parse) {
        return Ok(date);
    }
    Err(TimeError(match (parse("%d-%m-%Y"), parse("%m-%d-%Y")) {
        (Some(one), Some(other)) if one != other => {
            format!("the day or the month could come first: write {one} or {other}")
        }
        (Some(date), _) | (_, Some(date)) => format!("a date begins with its year: write {date}"),
        (None, None) => EXPECTED.to_owned(),
    }))
}

/// Returns the date that is meant by a time of day: today or yesterday.
fn day_of(time: Time, now: Timestamp, zone: &TimeZone) -> Option<Date> {
    // Look an hour ahead, so that a time just after the coming midnight counts as the future, too.
    let today = zone.to_datetime(now.checked_add(SignedDuration::from_hours(1)).ok()?);
    let is_today = time.duration_since(today.time()) <= SignedDuration::from_hours(11);
    if is_today { Some(today.date()) } else { today.date().yesterday().ok() }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// In 2027 its clocks skip 2:00 to 3:00 on 28 March, and repeat that hour on 31 October.
    fn berlin() -> TimeZone {
        TimeZone::posix("CET-1CEST,M3.5.0,M10.5.0/3").unwrap()
    }

    fn parse(text: &str, now: &str) -> Result<Timestamp, TimeError> {
        parse_time(text, now.parse().unwrap(), Some(&berlin()))
    }

    #[test]
    fn a_time_defaults_to_the_local_zone_and_to_today_or_yesterday() {
        for (text, expected) in [
            ("9:05", "2027-01-31T08:05:00Z"),
            ("09:05:01.25", "2027-01-31T08:05:01.25Z"),
            ("21:00", "2027-01-31T20:00:00Z"),
            ("23:00", "2027-01-30T22:00:00Z"),
            ("2027-01-02", "2027-01-01T23:00:00Z"),
            ("2027/1/2 9:00", "2027-01-02T08:00:00Z"),
            ("2027-07-02t10:00", "2027-07-02T08:00:00Z"),
            ("20270102T1000", "2027-01-02T09:00:00Z"),
        ] {
            assert_eq!(parse(text, "2027-01-31T09:00Z"), Ok(expected.parse().unwrap()), "{text}");
        }
    }

    #[test]
    fn every_usual_spelling_of_an_offset_counts() {
        let expected = Ok("2027-01-31T08:00Z".parse().unwrap());
        for date in ["", "2027-01-31T", "2027-01-31t", "2027-01-31 ", "Sun, 31 Jan 2027 "] {
            for time in [
                "08:00Z",
                "08:00:00z",
                "8:00 UTC",
                "08:00:00,000utc",
                "08:00:00 GMT",
                "10:00+02:00",
                "10:00+0200",
                "10:00:00 +0200",
                "10:00+02",
                "10:00 UTC+02:00",
                "02:30-05:30",
                "08:00[UTC]",
            ] {
                let text = format!("{date}{time}");
                assert_eq!(parse(&text, "2027-01-31T09:00Z"), expected, "{text}");
            }
        }
    }

    #[test]
    fn a_time_with_two_readings_is_refused_with_both() {
        for (text, why) in [
            (
                "02:30",
                "repeats that time: write 2027-10-31T02:30:00+02:00 or 2027-10-31T02:30:00+01:00",
            ),
            (
                "2027-03-28 02:30",
                "skips that time: write 2027-03-28T02:30:00+01:00 or 2027-03-28T02:30:00+02:00",
            ),
            ("01/02/2027", "write 2027-02-01 or 2027-01-02"),
            ("1.2.2027 10:00", "write 2027-02-01 or 2027-01-02"),
            ("31.01.2027", "write 2027-01-31"),
            ("2:30 pm", "PM is not a UTC offset"),
            ("14:30 CST", "CST is not a UTC offset"),
            ("14:30-15:00", "-15:00 is not a UTC offset"),
            ("01/02/27", EXPECTED),
            ("25:00", EXPECTED),
            ("2027-02-30", EXPECTED),
            ("noon", EXPECTED),
            ("", EXPECTED),
        ] {
            let error = parse(text, "2027-10-31T09:00Z").expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    #[test]
    fn a_time_needs_an_offset_if_the_local_zone_is_unknown() {
        let error = parse_time("2027-01-31 14:30", Timestamp::UNIX_EPOCH, None).unwrap_err();
        assert!(error.to_string().contains("write 2027-01-31T14:30:00Z"), "{error}");
    }

    proptest! {
        #[test]
        fn a_time_printed_near_a_change_of_the_clocks_can_be_pasted_back_in_any_zone(
            change in prop::sample::select(&["2027-03-28T01:00Z", "2027-10-31T01:00Z"]),
            ms in -7_200_000..7_200_000i64,
        ) {
            let time = change.parse::<Timestamp>().unwrap() + SignedDuration::from_millis(ms);
            let printed = format_time(time, &berlin());
            let (_, time_of_day) = printed.split_once('T').unwrap();
            for zone in [Some(&berlin()), Some(&TimeZone::UTC), None] {
                prop_assert_eq!(parse_time(&printed, time, zone), Ok(time));
                prop_assert_eq!(parse_time(time_of_day, time, zone), Ok(time));
            }
        }

        #[test]
        fn any_text_is_a_time_or_has_a_message(text in "[-+0-9:./, TZé\\[\\]]{0,24}") {
            if let Err(error) = parse(&text, "2027-01-31T09:00Z") {
                prop_assert!(error.to_string().contains("write") || error.to_string() == EXPECTED);
            }
        }
    }
}
