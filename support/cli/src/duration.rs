use std::time::Duration;

use humantime::DurationError;

/// The most digits in a duration that consists of several numbers. humantime panics if fractions
/// add a whole second to `u64::MAX` seconds, and writing that takes more digits.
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
