//! Shows the progress of a long command on a terminal.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};

/// The interval between two updates. A command that ends sooner shows no progress.
const INTERVAL: Duration = Duration::from_millis(200);
const TEXT: &str = "{msg}";
const BYTES: &str = "{msg} {bytes}, {bytes_per_sec}";
const BYTES_OF_TOTAL: &str = "{msg} [{bar:25}] {percent:>3} %  {bytes}, {bytes_per_sec}";

/// A progress line on standard error, which each message replaces. Shows nothing unless that is a
/// terminal.
pub struct Progress {
    bar: ProgressBar,
    is_visible: bool,
    began: Instant,
    updated: Instant,
}

impl Progress {
    pub fn begin() -> Progress {
        Progress::on(ProgressDrawTarget::stderr())
    }

    fn on(target: ProgressDrawTarget) -> Progress {
        let began = Instant::now();
        let is_visible = !target.is_hidden();
        let bar = ProgressBar::with_draw_target(None, target).with_finish(ProgressFinish::AndClear);
        Progress { bar, is_visible, began, updated: began }
    }

    pub fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns how long the caller may block before it should call `show` again.
    pub fn wait(&self) -> Duration {
        if self.is_visible { INTERVAL } else { Duration::from_secs(3600) }
    }

    /// Replaces the progress line, unless it was updated less than `INTERVAL` ago. `text` gets the
    /// time since the beginning.
    pub fn show(&mut self, text: impl FnOnce(Duration) -> String) {
        if self.is_due() {
            self.draw(TEXT, text(self.elapsed()), 0, 0);
        }
    }

    /// Shows a progress bar for `done` of `total` bytes, labelled with `doing`. Without a total it
    /// shows only the number of bytes done.
    pub fn show_bytes(&mut self, doing: &str, done: u64, total: Option<u64>) {
        if self.is_due() {
            let total = total.unwrap_or(0);
            self.draw(if total == 0 { BYTES } else { BYTES_OF_TOTAL }, doing.into(), done, total);
        }
    }

    /// Clears the progress line, and turns off all further progress output.
    pub fn hide(&mut self) {
        self.clear();
        self.is_visible = false;
    }

    /// Clears the progress line until the next message.
    pub fn clear(&self) {
        self.bar.finish_and_clear();
    }

    fn is_due(&self) -> bool {
        self.is_visible && self.updated.elapsed() >= INTERVAL
    }

    fn draw(&mut self, template: &str, message: String, done: u64, total: u64) {
        self.updated = Instant::now();
        let style = ProgressStyle::with_template(template).expect("the templates are valid");
        self.bar.set_style(style.progress_chars("#-"));
        self.bar.set_message(message);
        if self.bar.is_finished() {
            self.bar.reset();
        }
        self.bar.update(|state| {
            state.set_len(total);
            state.set_pos(done);
        });
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Seek as _;

    use console::Term;

    use super::*;

    /// Returns a progress line that is written to `file`, and is due.
    fn progress_in(file: &File) -> Progress {
        let terminal = Term::read_write_pair(file.try_clone().unwrap(), file.try_clone().unwrap());
        let mut progress = Progress::on(ProgressDrawTarget::term_like(Box::new(terminal)));
        progress.updated -= INTERVAL;
        progress
    }

    /// Returns the last line that is drawn for 8 MiB of `total`.
    fn shown(total: Option<u64>) -> String {
        let mut file = tempfile::tempfile().unwrap();
        progress_in(&file).show_bytes("reading", 8 << 20, total);
        file.rewind().unwrap();
        let written = std::io::read_to_string(file).unwrap();
        written[written.rfind("reading").unwrap()..].to_owned()
    }

    #[test]
    fn a_progress_bar_is_shown_only_with_a_total_and_stops_at_100_percent() {
        let fifth = shown(Some(40 << 20));
        assert!(
            fifth.starts_with("reading [#####--------------------]  20 %  8.00 MiB"),
            "{fifth}"
        );
        assert!(shown(Some(1)).contains("#] 100 %"));
        for total in [None, Some(0)] {
            assert!(shown(total).starts_with("reading 8.00 MiB, "));
        }
    }

    #[test]
    fn errors_in_writing_to_the_terminal_are_ignored() {
        let mut progress = progress_in(&File::options().write(true).open("/dev/full").unwrap());
        progress.show(|_| "nobody sees this".into());
        progress.clear();
        assert!(progress.bar.is_finished());
    }
}
