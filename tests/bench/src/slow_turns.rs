//! What slow calls have waited for: the slowest turns of a node's event loop, from its metrics.

use std::io::{Read, Write};
use std::net::TcpStream;

use anyhow::{Context, Result};

use crate::load::Figures;
use crate::process::WAIT_MAX;

/// Whether a call took 100 ms, and ten times the median. Under overload all calls are slow, because
/// they wait for each other.
pub(crate) fn has_stall(Figures { latency_us, .. }: &Figures) -> bool {
    latency_us.max() >= u64::max(100_000, 10 * latency_us.value_at_quantile(0.5))
}

/// The steps of the slowest turn in the last two minutes, like `peers 0, clients 2, sync 121, apply
/// 1, send 0, files 0 ms`.
pub(crate) fn slowest(http_addr: &str) -> Result<String> {
    let (mut stream, mut metrics) = (TcpStream::connect(http_addr)?, String::new());
    stream.set_read_timeout(Some(WAIT_MAX))?;
    stream.write_all(
        format!("GET /metrics HTTP/1.1\r\nHost: {http_addr}\r\nConnection: close\r\n\r\n")
            .as_bytes(),
    )?;
    stream.read_to_string(&mut metrics)?;
    let steps = metrics.lines().filter_map(|line| {
        let (step, seconds) =
            line.strip_prefix("kvnode_slow_turn_seconds{rank=\"1\",step=\"")?.split_once("\"} ")?;
        Some(format!("{step} {:.0}", 1e3 * seconds.parse::<f64>().ok()?))
    });
    Ok(steps.reduce(|all, step| format!("{all}, {step}")).context("its metrics have no turns")?
        + " ms")
}
