//! Shows the progress of a long command on a terminal.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::{Duration, Instant};

/// Interval of progress messages.
const INTERVAL: Duration = Duration::from_millis(200);
/// The terminal codes that go to the start of the line and erase it.
const CLEAR_LINE: &str = "\r\x1b[K";

/// A progress line on standard error, which each message replaces. Shows nothing unless that is a
/// terminal.
pub struct Progress {
    began: Instant,
    /// The time of the last message. `None`: stderr is not a terminal.
    shown: Option<Instant>,
}

impl Progress {
    pub fn begin() -> Progress {
        let began = Instant::now();
        Progress { began, shown: io::stderr().is_terminal().then_some(began) }
    }

    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns how long the caller may block before it should call `show` again.
    pub fn wait(&self) -> Duration {
        if self.shown.is_some() { INTERVAL } else { Duration::from_secs(3600) }
    }

    /// Replaces the progress line, unless it was updated less than `INTERVAL` ago. `text` gets the
    /// time since the beginning.
    pub fn show(&mut self, text: impl FnOnce(Duration) -> String) {
        if let Some(shown) = &mut self.shown
            && shown.elapsed() >= INTERVAL
        {
            *shown = Instant::now();
            // A failure to show progress must not stop the command.
            let _ = write!(io::stderr(), "{CLEAR_LINE}{}", text(self.began.elapsed()));
        }
    }

    /// Shows a progress bar for `done` of `total` bytes, labelled with `doing`. Without a total it
    /// shows only the number of bytes done.
    pub fn show_bytes(&mut self, doing: &str, done: u64, total: Option<u64>) {
        self.show(|time| bar(doing, done, total, time));
    }

    /// Clears the progress line, and turns off all further progress output.
    pub fn hide(&mut self) {
        self.clear();
        self.shown = None;
    }

    pub fn clear(&self) {
        if self.shown.is_some_and(|shown| shown != self.began) {
            let _ = write!(io::stderr(), "{CLEAR_LINE}");
        }
    }
}

fn bar(doing: &str, done: u64, total: Option<u64>, time: Duration) -> String {
    let amount =
        format!("{} MiB, {:.0} MiB/s", done >> 20, (done >> 20) as f64 / time.as_secs_f64());
    let Some(percent) = total.and_then(|total| (done.min(total) * 100).checked_div(total)) else {
        return format!("{doing} {amount}");
    };
    let cells: String = (1..=25).map(|cell| if 4 * cell <= percent { '#' } else { '-' }).collect();
    format!("{doing} [{cells}] {percent:3} %  {amount}")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_progress_bar_is_shown_only_with_a_total_and_stops_at_100_percent() {
        let shown = |total| bar("reading", 8 << 20, total, Duration::from_secs(2));
        assert_eq!(
            shown(Some(40 << 20)),
            "reading [#####--------------------]  20 %  8 MiB, 4 MiB/s"
        );
        assert!(shown(Some(1)).contains("#] 100 %"));
        assert_eq!([shown(None), shown(Some(0))], ["reading 8 MiB, 4 MiB/s"; 2]);
    }
}
