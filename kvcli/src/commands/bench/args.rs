use clap::ValueEnum;
use wire::limits::{SESSION_WINDOW, VALUE_LEN_MAX};

/// The options of `kvcli bench`.
#[derive(Clone, PartialEq, Eq, Debug, clap::Args)]
pub(crate) struct BenchArgs {
    /// The operation that every client runs.
    #[arg(long, value_enum, default_value_t = BenchOp::Put)]
    pub op: BenchOp,
    /// The number of clients, each with its own connection and session.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 64,
        value_parser = clap::value_parser!(u32).range(1..=10_000)
    )]
    pub clients: u32,
    /// Calls that each client keeps in flight.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 1,
        value_parser =
            clap::value_parser!(u32).range(1..=i64::try_from(SESSION_WINDOW).unwrap_or(1))
    )]
    pub in_flight: u32,
    /// Size of a value, or of what an append adds: 256, 64KiB.
    #[arg(long, value_name = "SIZE", default_value = "256", value_parser = parse_size)]
    pub value_size: usize,
    /// The number of keys, `bench/0000000000` and so on. They are chosen uniformly at random.
    #[arg(
        long,
        value_name = "N",
        default_value_t = 10_000,
        value_parser = clap::value_parser!(u64).range(1..=9_999_999_999)
    )]
    pub keys: u64,
    /// The duration of the measurement, in seconds.
    #[arg(
        long,
        value_name = "S",
        default_value_t = 8,
        value_parser = clap::value_parser!(u32).range(1..=86_400)
    )]
    pub seconds: u32,
    /// The warm-up time before the measurement, in seconds.
    #[arg(
        long,
        value_name = "S",
        default_value_t = 2,
        value_parser = clap::value_parser!(u32).range(0..=86_400)
    )]
    pub warmup: u32,
    /// For runs in which leaders are killed: retry failed calls and settle unknown ones. Only calls
    /// that cannot be settled are errors.
    #[arg(long)]
    pub failover: bool,
    /// Short for `-o json`.
    #[arg(long)]
    pub json: bool,
}

/// The operation that the clients of a benchmark run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, ValueEnum, strum::Display)]
#[strum(serialize_all = "lowercase")]
pub(crate) enum BenchOp {
    /// Write.
    Put,
    /// Read, linearizably.
    Get,
    /// Add to the end of values that are emptied first.
    Append,
    /// Write or read, with equal probability.
    Mixed,
    /// Write two keys at once if both exist.
    Txn,
}

fn parse_size(text: &str) -> Result<usize, String> {
    let size = cli::parse_size(text)
        .map_err(|_| format!("{text:?} is not a size (expected 256, 64KiB)"))?;
    match usize::try_from(size) {
        Ok(len) if len <= VALUE_LEN_MAX => Ok(len),
        _ => Err(format!("a value has at most {VALUE_LEN_MAX} bytes")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_size_may_have_a_unit_and_is_at_most_the_maximum_value_length() {
        assert_eq!(
            [parse_size("0"), parse_size("256"), parse_size("64KiB"), parse_size("1MiB")],
            [Ok(0), Ok(256), Ok(65_536), Ok(1 << 20)]
        );
        assert!(parse_size("2MiB").unwrap_err().contains("1572864"));
        assert!(parse_size("many").unwrap_err().contains("\"many\""));
    }
}
