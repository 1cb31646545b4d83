use std::time::Duration;

use hdrhistogram::Histogram;
use nix::sys::resource::{UsageWho, getrusage};
use serde::Serialize;

/// The upper bound of the latency histogram, one hour. Longer latencies are recorded as this value.
const LATENCY_MAX_US: u64 = 3_600_000_000;

/// The results of a bench. The JSON output has the fields in this order.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub(crate) struct Report {
    /// Successful requests per second.
    pub ops_per_s: u64,
    /// The median latency.
    pub p50_us: u64,
    /// The 90th percentile of the latency.
    pub p90_us: u64,
    /// The 99th percentile of the latency.
    pub p99_us: u64,
    /// The 99.9th percentile of the latency.
    pub p999_us: u64,
    pub max_us: u64,
    /// The longest time without a successful write, rounded up. If there are only reads: without a
    /// successful read.
    pub longest_gap_ms: u64,
    /// The number of failed requests and of reads that found nothing, including those before and
    /// after the measurement.
    pub errors: u64,
    #[serde(skip)]
    pub first_error: Option<String>,
    /// Processor time of the bench itself, in percent of one core.
    #[serde(skip)]
    pub cpu_percent: u64,
}

pub(super) struct Meter {
    latencies_us: Histogram<u64>,
    began: Option<Start>,
    longest_gap_us: u64,
    last_us: u64,
    cpu: Duration,
    errors: u64,
    first_error: Option<String>,
}

struct Start {
    cpu: Duration,
}

impl Meter {
    pub(super) fn new() -> Meter {
        let latencies_us =
            Histogram::new_with_bounds(1, LATENCY_MAX_US, 3).expect("bounds that make sense");
        Meter {
            latencies_us,
            began: None,
            longest_gap_us: 0,
            last_us: 0,
            cpu: Duration::ZERO,
            errors: 0,
            first_error: None,
        }
    }

    /// Starts the measurement at `from_us`, unless it has started already.
    pub(super) fn begin(&mut self, from_us: u64) {
        if self.began.is_none() {
            self.began = Some(Start { cpu: cpu_used() });
            self.last_us = from_us;
        }
    }

    /// Records the latency of a successful request.
    pub(super) fn record_latency(&mut self, latency_us: u64) {
        self.latencies_us.saturating_record(latency_us.max(1));
    }

    /// Counts a failed request, and keeps the reason of the first one.
    pub(super) fn record_error(&mut self, why: &str) {
        self.errors += 1;
        self.first_error.get_or_insert_with(|| why.into());
    }

    /// Ends the measurement at `until_us`.
    pub(super) fn end(&mut self, until_us: u64) {
        self.end_gap(until_us);
        self.cpu = cpu_used()
            .saturating_sub(self.began.as_ref().map_or(Duration::ZERO, |began| began.cpu));
    }

    pub(super) fn report(self, measured_us: u64) -> Report {
        let at = |quantile| self.latencies_us.value_at_quantile(quantile);
        Report {
            ops_per_s: (self.latencies_us.len() * 1_000_000 + measured_us / 2) / measured_us,
            p50_us: at(0.5),
            p90_us: at(0.9),
            p99_us: at(0.99),
            p999_us: at(0.999),
            max_us: self.latencies_us.max(),
            longest_gap_ms: self.longest_gap_us.div_ceil(1000),
            errors: self.errors,
            first_error: self.first_error,
            cpu_percent: u64::try_from(self.cpu.as_micros())
                .unwrap_or(u64::MAX)
                .saturating_mul(100)
                / measured_us,
        }
    }

    /// Records progress at `now_us`, and updates the longest time that the benchmark has gone
    /// without any.
    pub(super) fn end_gap(&mut self, now_us: u64) {
        self.longest_gap_us = self.longest_gap_us.max(now_us.saturating_sub(self.last_us));
        self.last_us = now_us;
    }
}

/// Returns the processor time that this process has used so far.
fn cpu_used() -> Duration {
    let Ok(usage) = getrusage(UsageWho::RUSAGE_SELF) else { return Duration::ZERO };
    let micros = |time: nix::sys::time::TimeVal| {
        u64::try_from(time.tv_sec()).unwrap_or(0) * 1_000_000
            + u64::try_from(time.tv_usec()).unwrap_or(0)
    };
    Duration::from_micros(micros(usage.user_time()) + micros(usage.system_time()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_gap_includes_the_time_before_the_first_and_after_the_last_write() {
        let longest = |times_us: &[u64]| {
            let mut meter = Meter::new();
            meter.begin(1_000_000);
            for now_us in times_us {
                meter.record_latency(10);
                meter.end_gap(*now_us);
            }
            meter.end(2_000_000);
            meter.report(1_000_000).longest_gap_ms
        };
        assert_eq!(longest(&[]), 1000);
        assert_eq!(longest(&[1_600_000]), 600);
        assert_eq!(longest(&[1_300_000, 1_300_001]), 700);
        assert_eq!(longest(&[1_300_000, 1_650_001, 1_900_000]), 351, "rounded up");
    }

    #[test]
    fn reads_count_towards_throughput_but_do_not_shorten_the_longest_time_without_a_write() {
        let mut meter = Meter::new();
        meter.begin(0);
        meter.record_latency(10);
        meter.end_gap(100_000);
        meter.record_latency(20);
        meter.end(1_000_000);
        let report = meter.report(1_000_000);
        assert_eq!((report.ops_per_s, report.longest_gap_ms, report.max_us), (2, 900, 20));
    }

    #[test]
    fn the_json_fields_of_a_bench_report_have_a_fixed_order() {
        let mut meter = Meter::new();
        meter.begin(0);
        for us in 1..=1000 {
            meter.record_latency(us);
            meter.end_gap(us * 1000);
        }
        meter.record_error("first");
        meter.record_error("second");
        meter.end(1_000_000);
        let report = meter.report(1_000_000);
        let json = "{\"ops_per_s\":1000,\"p50_us\":500,\"p90_us\":900,\"p99_us\":990,\"p999_us\":\
                    999,\"max_us\":1000,\"longest_gap_ms\":1,\"errors\":2}";
        assert_eq!(serde_json::to_string(&report).unwrap(), json);
        assert_eq!(report.first_error.as_deref(), Some("first"));
    }
}
