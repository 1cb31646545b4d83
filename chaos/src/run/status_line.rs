//! Shows the progress of a run on a terminal.

use std::time::Duration;

use cli::Progress;

use super::observer::Observer;
use crate::cluster::Cluster;

/// A line on the terminal that shows a run's request rate, leader and active faults, and is updated
/// in place.
pub(super) struct StatusLine {
    progress: Progress,
    /// When the line was last updated, since it began.
    shown_at: Duration,
    /// The number of requests at that time.
    done: usize,
}

impl StatusLine {
    pub(super) fn new() -> StatusLine {
        StatusLine { progress: Progress::begin(), shown_at: Duration::ZERO, done: 0 }
    }

    pub(super) fn show(
        &mut self,
        at: Duration,
        done: usize,
        cluster: &Cluster,
        observer: &Observer,
    ) {
        self.progress.show(|now| {
            let rate = (done - self.done) as f64 / (now - self.shown_at).as_secs_f64();
            self.shown_at = now;
            self.done = done;
            let leader = observer.last().map_or("no leader yet".into(), |seen| seen.to_string());
            let faults: Vec<String> = cluster
                .faults()
                .into_iter()
                .map(|fault| format!("{} ({})", fault.fault, fault.targets.join(",")))
                .collect();
            let seconds = at.as_secs_f64();
            format!("{seconds:7.1} s  {rate:6.0} requests/s  {leader}  {}", faults.join("; "))
        });
    }

    pub(super) fn clear(&self) {
        self.progress.clear();
    }
}
