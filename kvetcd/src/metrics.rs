//! What Prometheus reads at `/metrics`.

use std::time::Duration;

use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::histogram::{Histogram, exponential_buckets};
use prometheus_client::registry::Registry;
use tonic::Code;

pub(crate) struct Metrics {
    seconds: Family<[(&'static str, &'static str); 1], Histogram>,
    failed: Family<[(&'static str, String); 2], Counter>,
    pub(crate) watchers: Gauge,
    pub(crate) feeds: Gauge,
    pub(crate) stalled: Counter,
    pub(crate) refused: Counter,
}

impl Metrics {
    pub(crate) fn new() -> Metrics {
        let histogram = || Histogram::new(exponential_buckets(0.000_25, 2.0, 16));
        Metrics {
            seconds: Family::new_with_constructor(histogram),
            failed: Family::default(),
            watchers: Gauge::default(),
            feeds: Gauge::default(),
            stalled: Counter::default(),
            refused: Counter::default(),
        }
    }

    pub(crate) fn count_call(&self, method: &'static str, error: Option<Code>, took: Duration) {
        self.seconds.get_or_create(&[("method", method)]).observe(took.as_secs_f64());
        if let Some(code) = error {
            let labels = [("method", method.to_owned()), ("code", format!("{code:?}"))];
            self.failed.get_or_create(&labels).inc();
        }
    }

    /// `gauges` are further ones, each with its name, help and value.
    pub(crate) fn encode(&self, gauges: &[(&str, &str, u64)]) -> String {
        let mut all = Registry::with_prefix("kvetcd");
        all.register("call_seconds", "Time until a response begins", self.seconds.clone());
        all.register("failed_calls", "Calls that got an error", self.failed.clone());
        all.register("watchers", "Watchers, also those of waiting locks", self.watchers.clone());
        all.register("feeds", "Watches at the cluster, which watchers share", self.feeds.clone());
        all.register("stalled_streams", "Streams ended as nobody read them", self.stalled.clone());
        all.register("refused_connections", "Over a limit, or bad TLS", self.refused.clone());
        for &(name, help, value) in gauges {
            all.register(name, help, ConstGauge::new(value.cast_signed()));
        }
        let mut text = String::new();
        prometheus_client::encoding::text::encode(&mut text, &all)
            .expect("writing to a String cannot fail");
        text
    }
}
