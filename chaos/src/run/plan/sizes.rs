//! `max_bytes` of a scenario: limits on the log and the snapshot of every node, which are sampled
//! while the clients run.

use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use crate::cluster::Cluster;
use crate::cluster::health::Contact;
use crate::exit::{Exit, Failure};
use crate::report::records::Coverage;
use crate::run::CONVERGE_MAX;
use crate::run::checks::findings::Findings;

const SAMPLE_EVERY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, PartialEq, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MaxBytes {
    log: Option<u64>,
    snapshot: Option<u64>,
    /// The size limit in bytes that is set for the cluster's history of past key values, which is
    /// part of each snapshot.
    history: Option<u64>,
}

/// The largest log and the largest snapshot so far, each with its node.
#[derive(Default)]
pub(crate) struct Sizes {
    max: MaxBytes,
    largest_log: Option<Sample>,
    largest_snapshot: Option<Sample>,
    sampled: Option<Instant>,
}

/// The size of one node's log or snapshot. Samples are ordered by size.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Sample {
    bytes: u64,
    node: String,
}

impl Sizes {
    pub(crate) fn start(max: MaxBytes, contact: &Contact) -> Result<Sizes, Failure> {
        if let Some(bytes) = max.history {
            let op = wire::Op::History(wire::HistoryOp::SetBudget { bytes });
            contact
                .clerk(CONVERGE_MAX)
                .and_then(|clerk| clerk.submit(op.into(), CONVERGE_MAX).wait())
                .map_err(|why| Exit::Late.with_message(format!("max_bytes.history: {why}")))?;
        }
        Ok(Sizes { max, ..Sizes::default() })
    }

    pub(crate) fn sample_if_due(&mut self, cluster: &Cluster) {
        let is_due = self.sampled.is_none_or(|last| SAMPLE_EVERY <= last.elapsed());
        if !is_due || self.max.log.or(self.max.snapshot).is_none() {
            return;
        }
        for row in cluster.monitor().overview().iter().flat_map(|overview| &overview.rows) {
            let Some(status) = row.status() else { continue };
            let sample = |bytes| Some(Sample { bytes, node: row.name().to_string() });
            self.largest_log = self.largest_log.take().max(sample(status.log_bytes));
            self.largest_snapshot = self.largest_snapshot.take().max(sample(status.snapshot_bytes));
        }
        self.sampled = Some(Instant::now());
    }

    pub(crate) fn judge(&self, found: &mut Findings, coverage: &mut Coverage) {
        let limits = [
            ("log", self.max.log, &self.largest_log),
            ("snapshot", self.max.snapshot, &self.largest_snapshot),
        ];
        for (what, max, largest) in limits {
            let (Some(max), Some(Sample { bytes, node })) = (max, largest) else { continue };
            let line = match max {
                0 => format!("whether the nodes keep no {what}"),
                _ => format!("whether {what}s stay within {max} bytes (the largest had {bytes})"),
            };
            coverage.add_checked(line);
            found.wrong((max < *bytes).then(|| {
                format!("{node} had a {what} of {bytes} bytes, but max_bytes.{what} is {max}")
            }));
        }
    }
}
