//! Sizes as people write them.

use bytesize::ByteSize;

/// Parses a number of bytes, such as `4096` or `1.5GiB`.
///
/// # Errors
///
/// A message if `text` is no size. A fraction without a unit is none, since the unit was forgotten.
pub fn parse_size(text: &str) -> Result<u64, String> {
    let size = text.parse::<ByteSize>().map_err(|error| error.to_string())?.as_u64();
    if text.trim().parse::<f64>().is_ok() && text.trim().parse::<u64>().is_err() {
        return Err(format!("{text} has no unit, and is no possible number of bytes"));
    }
    Ok(size)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_without_a_unit_must_be_a_whole_number_of_bytes() {
        assert_eq!(parse_size("4096"), Ok(4096));
        assert_eq!(parse_size("1.5KiB"), Ok(1536));
        for text in ["1.5", "0.5 ", "18446744073709551616"] {
            assert!(parse_size(text).is_err_and(|error| error.contains("no unit")), "{text}");
        }
    }
}
