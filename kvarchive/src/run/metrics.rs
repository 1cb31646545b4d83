//! Serves the metrics of an archiver to Prometheus. They hold no keys or values.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use hyper::Response;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::ConstCounter;
use prometheus_client::metrics::gauge::ConstGauge;
use prometheus_client::registry::Registry;
use tokio::net::TcpListener;
use tokio::runtime::Runtime;
use tokio::task::JoinSet;

use super::State;
use crate::failure::{Exit, Failure};
use crate::limits::RETRY_PAUSE;
use crate::trouble;

/// The number of connections that are served at once. Further ones wait.
const CONNECTIONS_MAX: usize = 16;
/// The time after which a connection is closed.
const CONNECTION_TIME_MAX: Duration = Duration::from_secs(5);
/// The maximum size of an HTTP request's line and headers, in bytes.
const REQUEST_LEN_MAX: usize = 16 << 10;
const CONTENT_TYPE: &str = "application/openmetrics-text; version=1.0.0; charset=utf-8";

/// Answers every HTTP request at `address` with the metrics. Fails if it cannot listen there.
pub(super) fn serve(
    address: SocketAddr,
    runtime: &Runtime,
    state: Arc<Mutex<State>>,
) -> Result<(), Failure> {
    let listener = runtime.block_on(TcpListener::bind(address)).map_err(|error| {
        Exit::Local.with_message(format!("--listen-metrics {address}: {error}"))
    })?;
    runtime.spawn(async move {
        let mut connections = JoinSet::new();
        loop {
            // A connection that has ended stays in the set, and is removed at once here.
            if connections.len() == CONNECTIONS_MAX {
                connections.join_next().await;
            }
            let Ok((socket, _)) = listener.accept().await else {
                tokio::time::sleep(RETRY_PAUSE).await;
                continue;
            };
            let text = encode(&state.lock());
            let service = service_fn(move |_| {
                let response = Response::builder().header("content-type", CONTENT_TYPE);
                let response = response.body(text.clone()).expect("the header is valid");
                std::future::ready(Ok::<_, !>(response))
            });
            let connection = http1::Builder::new()
                .keep_alive(false)
                .max_buf_size(REQUEST_LEN_MAX)
                .serve_connection(TokioIo::new(socket), service);
            connections.spawn(tokio::time::timeout(CONNECTION_TIME_MAX, connection));
        }
    });
    Ok(())
}

fn encode(state: &State) -> String {
    let mut registry = Registry::with_prefix("kvarchive");
    registry.register(
        "restorable_timestamp_seconds",
        "The latest time that can be restored, or 0",
        ConstGauge::new(state.restorable_ms as f64 / 1000.0),
    );
    registry.register(
        "queued_bytes",
        "The size of the log objects that wait for the target",
        ConstGauge::new(state.queued_bytes.cast_signed()),
    );
    registry.register(
        "gaps",
        "The times that the nodes have dropped entries before this archiver had read them",
        ConstCounter::new(state.gap_count),
    );
    registry.register(
        "losses",
        "The times that an object which the newest writes need was gone or unreadable",
        ConstCounter::new(state.loss_count),
    );
    registry.register(
        "failures",
        "The failed attempts of any kind",
        ConstCounter::new(trouble::failure_count()),
    );
    registry.register(
        "failing",
        "The number of kinds of failure that last at present",
        ConstGauge::new(trouble::lasting_count().cast_signed()),
    );
    let mut text = String::new();
    prometheus_client::encoding::text::encode(&mut text, &registry).expect("a string takes it");
    text
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn names(text: &str) -> BTreeSet<&str> {
        let words = text.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
        words.filter(|word| word.starts_with("kvarchive_")).collect()
    }

    #[test]
    fn every_metric_is_documented_and_every_metric_of_the_alerts_exists() {
        let text = encode(&State::default()) + &crate::commands::verify::metrics(0);
        let served: BTreeSet<&str> =
            text.lines().filter(|line| !line.starts_with('#')).flat_map(names).collect();
        assert_eq!(names(include_str!("../../../docs/operate/monitoring.md")), served);
        let of_alerts = names(include_str!("../../../packaging/monitoring/alerts.yml"));
        assert!(!of_alerts.is_empty() && of_alerts.is_subset(&served), "{of_alerts:?}");
    }
}
