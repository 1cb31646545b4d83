//! The operations of a recording in the order of time, reduced to what plots and tables need.

use checker::{Op, Outcome};

use super::html::{Bar, unit};
use super::records::Records;

/// The outcome of an operation, without its result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum End {
    Ok,
    Failed,
    Unknown,
}

impl End {
    pub(super) fn count(self, calls: &[Sample]) -> usize {
        calls.iter().filter(|call| call.end == self).count()
    }
}

/// Whether an operation reads or writes.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Access {
    Read,
    Write,
}

/// The time, latency and outcome of one client operation, for the report's plots and tables.
pub(super) struct Sample {
    /// When the operation returned, or when it was called if it never returned.
    at_ns: u64,
    /// How long the client waited, or `None` if the operation did not succeed or the recording does
    /// not tell.
    latency_ns: Option<u64>,
    end: End,
    access: Access,
    /// Whether the operation belongs to the workload, and not to the checks at the start and the
    /// end of a run.
    pub(super) is_load: bool,
}

pub(super) struct Timeline {
    pub(super) calls: Vec<Sample>,
    /// The timestamp at the left end of the time axis. It is 0, or that of the first operation if
    /// more than half of the axis would be empty and there are no faults.
    from_ns: u64,
    /// The length of the time axis, at least 1.
    pub(super) len_ns: u64,
}

impl Timeline {
    pub(super) fn new(ops: &[Op], records: &Records) -> Timeline {
        let checks = ["first", "last", "final"].map(Into::into);
        let [.., final_check] = &checks;
        // `chaos check` may get the recording of a run without its other records.
        let is_run =
            records.run.scenario.is_some() || ops.iter().any(|op| op.client == *final_check);
        let sample = |op: &Op| {
            let at_ns = op.return_ns.unwrap_or(op.call_ns);
            let is_read = op.call.is_read();
            let end = match op.outcome {
                Outcome::Ok(_) => End::Ok,
                Outcome::Fail => End::Failed,
                Outcome::Unknown => End::Unknown,
            };
            // `chaos run` dates stale reads back to 0, and settles unknown writes seconds later.
            let is_stretched = is_read && op.call_ns == 0 || is_run && op.session.is_some();
            let is_load = !(is_run && checks.contains(&op.client));
            let latency_ns =
                (end == End::Ok && is_load && !is_stretched).then(|| at_ns - op.call_ns);
            let access = if is_read { Access::Read } else { Access::Write };
            Sample { at_ns, latency_ns, end, access, is_load }
        };
        let mut calls: Vec<Sample> = ops.iter().map(sample).collect();
        calls.sort_by_key(|call| call.at_ns);
        let first = ops.iter().map(|op| op.call_ns).min().unwrap_or(0);
        let times = calls
            .last()
            .map(|call| call.at_ns)
            .into_iter()
            .chain(records.faults.last().map(|fault| fault.from_ns));
        let last = times.max().unwrap_or(0);
        let from_ns = if records.faults.is_empty() && first > last / 2 { first } else { 0 };
        Timeline { calls, from_ns, len_ns: (last - from_ns).saturating_add(1) }
    }

    /// Returns the requests from `from_ns` until before `to_ns`.
    pub(super) fn between(&self, from_ns: u64, to_ns: u64) -> &[Sample] {
        let rest = &self.calls[self.calls.partition_point(|call| call.at_ns < from_ns)..];
        &rest[..rest.partition_point(|call| call.at_ns < to_ns)]
    }

    /// Returns the requests in each of `count` equal parts of the time axis.
    pub(super) fn buckets(&self, count: u64) -> impl Iterator<Item = &[Sample]> {
        let edge = move |part: u64| {
            self.from_ns + self.len_ns / count * part + self.len_ns % count * part / count
        };
        (0..count).map(move |part| self.between(edge(part), edge(part + 1)))
    }

    /// Returns the longest time in this interval in which no read, or no write, succeeded. Returns
    /// `None` if clients made no such requests then.
    pub(super) fn longest_gap(&self, access: Access, from_ns: u64, to_ns: u64) -> Option<u64> {
        let counts = |call: &&Sample| call.is_load && call.access == access;
        let from_ns = from_ns.max(self.calls.iter().find(counts)?.at_ns);
        let to_ns = to_ns.min(self.calls.iter().rfind(counts)?.at_ns);
        let successes = self
            .between(from_ns, to_ns)
            .iter()
            .filter(counts)
            .filter(|call| call.latency_ns.is_some());
        let times = successes.map(|call| call.at_ns);
        let pairs = [from_ns].into_iter().chain(times.clone()).zip(times.chain([to_ns]));
        pairs.filter_map(|(before, after)| after.checked_sub(before)).max().filter(|gap| *gap > 0)
    }

    /// Returns the bar that covers this interval on the time axis.
    pub(super) fn bar(&self, from_ns: u64, to_ns: u64) -> Bar {
        let percent = |ns: u64| {
            (100.0 * ns.saturating_sub(self.from_ns) as f64 / self.len_ns as f64).min(100.0)
        };
        Bar {
            left: percent(from_ns),
            width: (percent(to_ns) - percent(from_ns)).max(0.0),
            ..Bar::default()
        }
    }

    /// Formats a point in time in the unit of the time axis.
    pub(super) fn moment(&self, ns: u64, decimals: usize) -> String {
        let (name, unit_ns) = unit(self.len_ns as f64);
        let decimals = if self.len_ns < 1000 { 0 } else { decimals };
        format!("{:.decimals$} {name}", ns.saturating_sub(self.from_ns) as f64 / unit_ns)
    }
}

/// Returns the latencies of the successful requests, sorted.
pub(super) fn latencies(calls: &[Sample]) -> Vec<u64> {
    let mut latencies: Vec<u64> = calls.iter().filter_map(|call| call.latency_ns).collect();
    latencies.sort_unstable();
    latencies
}

pub(super) fn percentile(sorted: &[u64], percent: usize) -> Option<u64> {
    sorted.get((sorted.len() * percent).div_ceil(100).checked_sub(1)?).copied()
}
