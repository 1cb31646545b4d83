//! Shows the progress of a run on a terminal.

use std::io::Write;
use std::time::{Duration, Instant};

use super::observer::Observer;
use crate::cluster::Cluster;

/// The interval between two updates of the terminal's status line.
const STATUS_EVERY: Duration = Duration::from_millis(250);

/// A line on the terminal that shows a run's request rate, leader and active faults, and is updated
/// in place.
pub(super) struct StatusLine<W> {
    terminal: W,
    is_terminal: bool,
    shown: bool,
    last: Instant,
    done: usize,
}

impl<W: Write> StatusLine<W> {
    pub(super) fn new(terminal: W, is_terminal: bool) -> StatusLine<W> {
        StatusLine { terminal, is_terminal, shown: false, last: Instant::now(), done: 0 }
    }

    pub(super) fn show(
        &mut self,
        at: Duration,
        done: usize,
        cluster: &Cluster,
        observer: &Observer,
    ) {
        if !self.is_terminal || self.last.elapsed() < STATUS_EVERY {
            return;
        }
        let rate = (done - self.done) as f64 / self.last.elapsed().as_secs_f64();
        self.last = Instant::now();
        self.done = done;
        self.shown = true;
        let leader = observer.last().map_or("no leader yet".into(), |seen| seen.to_string());
        let faults: Vec<String> = cluster
            .faults()
            .into_iter()
            .map(|fault| format!("{} ({})", fault.fault, fault.targets.join(",")))
            .collect();
        self.write(&format!(
            "{:7.1} s  {rate:6.0} requests/s  {leader}  {}",
            at.as_secs_f64(),
            faults.join("; ")
        ));
    }

    pub(super) fn clear(&mut self) {
        if std::mem::take(&mut self.shown) {
            self.write("");
        }
    }

    /// Replaces the status line. Errors are ignored: the run goes on if the terminal is closed.
    fn write(&mut self, line: &str) {
        let _ = write!(self.terminal, "\r\x1b[K{line}").and_then(|()| self.terminal.flush());
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;

    use super::*;

    #[test]
    fn the_status_line_ignores_errors_when_writing_to_the_terminal() {
        let full = || File::options().write(true).open("/dev/full").expect("every Linux has it");
        assert!(full().write_all(b"x").is_err(), "it takes nothing");
        let mut status_line = StatusLine::new(full(), true);
        status_line.write("nobody sees this");
        status_line.shown = true;
        status_line.clear();
        assert!(!status_line.shown);
    }
}
