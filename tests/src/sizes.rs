//! Samples the sizes of the nodes' logs and snapshots during a test, and once more on every node at
//! the end.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use crate::cli::{CommandOutput, kvcli_command};
use crate::wait::let_pass;
use crate::{Cluster, MaxLog, Status, host};

/// The largest sizes so far.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Sizes {
    /// The number of answered status requests.
    pub samples: u64,
    /// Hard state and entries above the snapshot.
    pub log_bytes: u64,
    /// A snapshot, as a file.
    pub snapshot_bytes: u64,
}

impl Sizes {
    fn look(&mut self, status: &Status) {
        let nodes = status.0["nodes"].as_array().map(Vec::as_slice).unwrap_or_default();
        for node in nodes {
            let (Some(log_bytes), Some(snapshot_bytes)) =
                (node["log_bytes"].as_u64(), node["snapshot_bytes"].as_u64())
            else {
                continue;
            };
            self.samples += 1;
            self.log_bytes = self.log_bytes.max(log_bytes);
            self.snapshot_bytes = self.snapshot_bytes.max(snapshot_bytes);
        }
    }

    /// Checks the labs' limits.
    fn check(&self, max: MaxLog) {
        match max {
            MaxLog::Never => assert_eq!(self.snapshot_bytes, 0, "there is a snapshot"),
            MaxLog::Bytes(bytes) => {
                assert!(self.log_bytes <= 8 * bytes, "a log of {} bytes", self.log_bytes)
            }
        }
    }
}

/// Takes samples until it is stopped or dropped.
pub struct Sampler {
    stop: Arc<AtomicBool>,
    thread: Option<JoinHandle<Sizes>>,
}

/// Short enough to see a log between two snapshots, and long enough not to load the nodes.
const PAUSE: Duration = Duration::from_millis(20);

impl Sampler {
    /// Begins to take samples. Nodes may be stopped and started meanwhile.
    pub fn start(cluster: &Cluster) -> Sampler {
        let (stop, endpoints) = (Arc::new(AtomicBool::new(false)), cluster.endpoints());
        let thread = std::thread::spawn({
            let stop = Arc::clone(&stop);
            move || {
                let mut sizes = Sizes::default();
                while !stop.load(Ordering::Relaxed) {
                    let ran = CommandOutput::run(
                        kvcli_command([
                            "--endpoints",
                            &endpoints,
                            "--timeout",
                            "300ms",
                            "-o",
                            "json",
                            "status",
                        ]),
                        b"",
                    );
                    if let Ok(status) = serde_json::from_slice(&ran.stdout) {
                        sizes.look(&Status(status));
                    }
                    let_pass(PAUSE);
                }
                sizes
            }
        });
        Sampler { stop, thread: Some(thread) }
    }

    /// Takes a last sample of every node; all must be up. Panics if any sample has broken the labs'
    /// limits: eight times `max`, or no snapshot if there is none.
    pub fn stop_and_check(mut self, cluster: &Cluster, max: MaxLog, case: &str) -> Sizes {
        self.stop.store(true, Ordering::Relaxed);
        let mut sizes = self
            .thread
            .take()
            .expect("a thread")
            .join()
            .expect("somebody who only looks does not panic");
        assert!(sizes.samples > 0, "nobody was seen under load");
        let status = cluster.status();
        for node in &cluster.nodes {
            let snapshot_index = status
                .number(&node.name, "snapshot_index")
                .unwrap_or_else(|| panic!("{} does not answer", node.name));
            assert_eq!(
                snapshot_index > 0,
                max != MaxLog::Never,
                "{} has a snapshot at {snapshot_index}",
                node.name
            );
        }
        sizes.look(&status);
        host::report(format!("{case}: {sizes:?}"));
        sizes.check(max);
        sizes
    }
}

impl Drop for Sampler {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn the_largest_observed_size_counts_and_stopped_nodes_are_skipped() {
        let mut sizes = Sizes::default();
        sizes.look(&Status(json!({ "verdict": "unreachable" })));
        sizes.look(&Status(json!(
            {
                "nodes": [
                    { "log_bytes": 7, "snapshot_bytes": 0 },
                    { "name": "n2", "reachable": false }
                ]
            }
        )));
        sizes.look(&Status(json!(
            {
                "nodes": [
                    { "log_bytes": 3, "snapshot_bytes": 5 },
                    { "log_bytes": 1, "snapshot_bytes": 0 }
                ]
            }
        )));
        assert_eq!(sizes, Sizes { samples: 3, log_bytes: 7, snapshot_bytes: 5 });
    }

    #[test]
    fn a_log_may_have_eight_times_its_limit_and_without_a_limit_no_snapshot_exists() {
        let passes = |log_bytes, snapshot_bytes, max| {
            let sizes = Sizes { samples: 1, log_bytes, snapshot_bytes };
            std::panic::catch_unwind(|| sizes.check(max)).is_ok()
        };
        assert!(passes(8000, 100_000, MaxLog::LABS) && !passes(8001, 100, MaxLog::LABS));
        assert!(passes(1 << 30, 0, MaxLog::Never) && !passes(16, 1, MaxLog::Never));
    }
}
