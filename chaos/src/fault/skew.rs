//! The notation of clock skew: `+1h`, `-10s`, `x1.5`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

/// The largest jump of a clock, which is ten years.
const OFFSET_MS_MAX: i64 = 3653 * 24 * 3_600_000;

#[derive(Clone, Copy, PartialEq, Debug)]
pub(crate) enum Skew {
    /// The wall clock jumps, as if somebody had set it. The monotonic clock does not.
    Offset { ms: i64 },
    /// All clocks run at this multiple of their speed.
    Rate(f64),
}

impl FromStr for Skew {
    type Err = String;

    fn from_str(text: &str) -> Result<Skew, String> {
        let offset = |sign: i64, time| {
            let ms = i64::try_from(cli::parse_duration(time).ok()?.as_millis()).ok()?;
            (1..=OFFSET_MS_MAX).contains(&ms).then_some(Skew::Offset { ms: sign * ms })
        };
        let is_rate = |rate: &f64| (0.01..=100.0).contains(rate) && *rate != 1.0;
        let skew = match text.split_at_checked(1) {
            Some(("+", time)) => offset(1, time),
            Some(("-", time)) => offset(-1, time),
            Some(("x", rate)) => rate.parse().ok().filter(is_rate).map(Skew::Rate),
            _ => None,
        };
        skew.ok_or(format!(
            "{text} must be a jump from -10y to +10y, or a rate from x0.01 to x100 except x1"
        ))
    }
}

impl fmt::Display for Skew {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match *self {
            Skew::Offset { ms } => {
                let time = super::one_word(Duration::from_millis(ms.unsigned_abs()));
                write!(f, "{}{time}", if ms < 0 { '-' } else { '+' })
            }
            Skew::Rate(rate) => write!(f, "x{rate}"),
        }
    }
}
