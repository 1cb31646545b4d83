//! Tracks which hosts can reach each other under the active faults, and how much latency the faults
//! add.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::Cluster;
use super::active::Affected;

/// The highest packet loss at which a link still counts as connected. TCP stalls at higher rates.
const LOSS_MAX: f64 = 0.2;
/// The number of disk syncs or network round trips that one request may need, including those for
/// connecting. Timeouts grow by this multiple of an injected delay.
const STEPS_PER_REQUEST: u32 = 10;
/// The longest injected delay of a sync or round trip for which timeouts are extended. A longer
/// delay counts as a hang.
const STEP_MAX: Duration = Duration::from_secs(3);

/// Which hosts are up and can reach each other, starting at the time `since`.
pub(crate) struct Connectivity {
    pub(crate) since: Instant,
    /// For each host, nodes first: the nodes with which it can exchange packets. A node that is up
    /// reaches itself.
    pub(crate) reaches: Vec<Vec<usize>>,
}

/// The time that the active faults add to a sync or a round trip. Clones share the value.
#[derive(Clone, Default)]
pub(crate) struct Slowdown {
    us: Arc<AtomicU64>,
}

impl Slowdown {
    pub(super) fn extend(&self, timeout: Duration) -> Duration {
        extend(timeout, Duration::from_micros(self.us.load(Ordering::Relaxed)))
    }
}

/// Adapts a timeout to syncs or round trips that take `slowdown` longer than usual.
pub(crate) fn extend(timeout: Duration, slowdown: Duration) -> Duration {
    if slowdown <= STEP_MAX { timeout + STEPS_PER_REQUEST * slowdown } else { timeout }
}

impl Cluster {
    /// Returns every change of connectivity since the cluster started, the oldest first.
    pub(crate) fn connectivity(&self) -> &[Connectivity] {
        &self.connectivity
    }

    /// Records the present connectivity, and updates the added latency. Call it whenever the active
    /// faults change. The nodes in `stopping` are about to be stopped.
    pub(super) fn note_conditions(&mut self, stopping: &[usize]) {
        let stops = |affected: &Affected, host| {
            affected.holds(host)
                && !matches!(affected, Affected::SlowDisks { .. } | Affected::Clocks { .. })
        };
        let sends = |from: usize, to: usize| {
            let policy = self.policy_of(from, to);
            let is_down = stopping.contains(&from)
                || self.active.iter().any(|active| stops(&active.affected, from));
            !is_down && !policy.cut && !policy.reset && policy.loss <= LOSS_MAX
        };
        let reached_by = |host| {
            (0..self.options.nodes)
                .filter(|node| sends(host, *node) && sends(*node, host))
                .collect()
        };
        let reaches = (0..self.options.nodes + self.options.clients).map(reached_by).collect();
        self.connectivity.push(Connectivity { since: Instant::now(), reaches });

        let slowdown: Duration = self.active.iter().map(|active| active.fault.slowdown()).sum();
        let slowdown_us = u64::try_from(slowdown.as_micros()).unwrap_or(u64::MAX);
        self.slowdown.us.store(slowdown_us, Ordering::Relaxed);
    }
}
