use std::time::Duration;

use humantime::DurationError;

/// The maximum number of digits in a duration, unless it is a single integer with a unit. The limit
/// avoids a panic in `humantime` when fractions add a whole second to `u64::MAX` seconds, which
/// takes more digits to write.
const DIGITS_MAX: usize = 15;

/// Parses a duration such as `300ms` or `1h 30m`.
///
/// # Errors
///
/// Fails if the text has another form, or too many digits.
pub fn parse_duration(text: &str) -> Result<Duration, DurationError> {
    let digit_count = text.bytes().filter(u8::is_ascii_digit).count();
    let leading_count = text.bytes().take_while(u8::is_ascii_digit).count();
    if digit_count > DIGITS_MAX && digit_count > leading_count {
        return Err(DurationError::NumberOverflow);
    }
    humantime::parse_duration(text)
}
