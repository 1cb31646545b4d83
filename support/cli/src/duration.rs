//! Parses a duration, as people type it.

use std::time::Duration;

use humantime::DurationError;

use crate::time::TimeError;

const EXPECTED: &str = "expected a number with a unit, such as 300ms, 30s, 5m, 1h30m or 7d";

/// Parses a duration such as `300ms`, `1h 30m` or `7D`.
///
/// # Errors
///
/// Fails if the text has another form, or could mean two things, as `5M` and `5` do.
pub fn parse_duration(text: &str) -> Result<Duration, TimeError> {
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    // `humantime` gets one term at a time. It reads `1 30s` as `130s`, and panics on some sums.
    let mut sum = Duration::ZERO;
    loop {
        let (number, after) = split_while(rest, |c| c.is_ascii_digit() || c == '.' || c == ',');
        let (unit, after) = split_while(after, char::is_alphabetic);
        sum = sum.checked_add(term(number, unit)?).ok_or_else(out_of_range)?;
        if after.is_empty() {
            return Ok(sum);
        }
        rest = after;
    }
}

/// Splits off the leading characters that `belong`, and skips the spaces after them.
fn split_while(text: &str, belong: impl Fn(char) -> bool) -> (&str, &str) {
    let after = text.trim_start_matches(belong);
    (&text[..text.len() - after.len()], after.trim_start())
}

fn term(number: &str, unit: &str) -> Result<Duration, TimeError> {
    let why = match unit {
        _ if !number.starts_with(|c: char| c.is_ascii_digit()) => EXPECTED.to_owned(),
        _ if number.contains(',') => {
            "a number has no comma: write 1.5h for a fraction, and 1500ms for thousands".to_owned()
        }
        "" => format!(
            "{number} has no unit: write {number}ms, {number}s, {number}m, {number}h or {number}d"
        ),
        "M" => format!("M could be minutes or months: write {number}m or {number}months"),
        _ => match humantime::parse_duration(&format!("{number}{}", unit.to_lowercase())) {
            Ok(duration) => return Ok(duration),
            Err(DurationError::NumberOverflow) => return Err(out_of_range()),
            Err(DurationError::UnknownUnit { .. }) => {
                format!("{unit} is not a unit: write ms, s, m, h, d, w, months or y")
            }
            Err(_) => EXPECTED.to_owned(),
        },
    };
    Err(TimeError(why))
}

fn out_of_range() -> TimeError {
    TimeError("the number is too large, or has too many decimals for its unit".to_owned())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn letter_case_and_spaces_do_not_change_a_duration() {
        for (text, ms) in [
            ("30S", 30_000),
            ("1H", 3_600_000),
            ("5MIN", 300_000),
            ("250MS", 250),
            (" 1h 30 m\r\n", 5_400_000),
            ("1.5 s", 1500),
            ("2 Days", 172_800_000),
            ("1month", 2_630_016_000),
            ("0", 0),
        ] {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
    }

    #[test]
    fn an_ambiguous_duration_is_refused_with_its_right_spellings() {
        for (text, why) in [
            ("5M", "write 5m or 5months"),
            ("1H30M", "write 30m or 30months"),
            ("7", "7 has no unit: write 7ms, 7s, 7m, 7h or 7d"),
            ("1h30", "30 has no unit"),
            ("1 30s", "1 has no unit"),
            ("1,500s", "no comma"),
            ("3mo", "mo is not a unit"),
            ("-5s", EXPECTED),
            ("", EXPECTED),
            ("18446744073709551615s 0.5s 0.5s", "too large"),
        ] {
            let error = parse_duration(text).expect_err(text).to_string();
            assert!(error.contains(why), "{text}: {error}");
        }
    }

    proptest! {
        #[test]
        fn a_printed_duration_can_be_pasted_back(
            seconds in 0..1u64 << 33,
            ns in 0..1_000_000_000u32,
        ) {
            let duration = Duration::new(seconds, ns);
            let printed = humantime::format_duration(duration).to_string();
            prop_assert_eq!(parse_duration(&printed), Ok(duration));
            prop_assert_eq!(parse_duration(&printed.replace(' ', "")), Ok(duration));
        }
    }
}
