//! Follows the output of `cargo test`, and ends a test program that hangs.
//!
//! cargo-nextest can do that, too, but a newcomer would first have to install it.

use std::collections::BTreeSet;
use std::io::{self, Read, Write as _};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use crate::{leftovers, shell};

/// The shortest useful timeout, in seconds: Rust's test harness names a running test after 60.
pub(crate) const TIMEOUT_S_MIN: u64 = 65;

/// The result of `cargo test`.
pub(super) struct Outcome {
    pub(super) has_passed: bool,
    /// The names of the tests that were killed.
    pub(super) hung: Vec<String>,
    /// The number of tests that were ignored because only `cargo xtask test --full` runs them.
    pub(super) left_out: usize,
}

/// Runs `cargo test`, and passes its output on. If no test finishes for `timeout`, it kills all
/// other processes that have `marker` in their environment. Cargo then goes on with the next test
/// program.
pub(super) fn run(command: &mut Command, marker: &str, timeout: Duration) -> Result<Outcome> {
    shell::echo(command);
    let mut cargo = command.stdout(Stdio::piped()).spawn().context("cannot run cargo")?;
    let output = read_in_background(cargo.stdout.take().expect("piped"));
    let mut progress = Progress::default();
    let mut hung = Vec::new();
    loop {
        match output.recv_timeout(Duration::from_millis(200)) {
            Ok(bytes) => {
                let text = String::from_utf8_lossy(&bytes);
                print!("{text}");
                io::stdout().flush()?;
                progress.read(&text);
            }
            Err(RecvTimeoutError::Disconnected) => break,
            // A process that a test has left behind can keep the pipe open.
            Err(RecvTimeoutError::Timeout) if cargo.try_wait()?.is_some() => break,
            Err(RecvTimeoutError::Timeout) => {}
        }
        if progress.last_at.is_some_and(|at| at.elapsed() >= timeout) {
            for name in progress.take_running() {
                println!("\n{name} has not finished after {timeout:?}, and is killed");
                hung.push(name);
            }
            leftovers::kill_marked(marker, cargo.id());
        }
    }
    let has_passed = cargo.wait()?.success() && hung.is_empty();
    Ok(Outcome { has_passed, hung, left_out: progress.left_out })
}

/// Reads a pipe on a new thread, and sends on its bytes as they arrive. It does not wait for whole
/// lines, because the name of a running test may not end with a line feed.
fn read_in_background(mut pipe: impl Read + Send + 'static) -> Receiver<Vec<u8>> {
    let (sender, receiver) = mpsc::channel();
    std::thread::spawn(move || {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(len @ 1..) = pipe.read(&mut buffer) {
            if sender.send(buffer[..len].to_vec()).is_err() {
                break;
            }
        }
    });
    receiver
}

/// The progress of the tests, as parsed from the output of `cargo test`.
///
/// With several threads, the harness prints `test NAME ... ` when a test ends, and names each test
/// that has run for a minute. With one thread, it only prints `test NAME ... ` when a test begins.
#[derive(Default)]
struct Progress {
    /// The output since the last line feed or `test NAME ... `.
    line: String,
    /// When a test last began or ended; `None` while Cargo builds.
    last_at: Option<Instant>,
    /// The name of the test that last began or ended.
    last_name: String,
    /// The tests that have run for a minute, and have not ended.
    slow: BTreeSet<String>,
    left_out: usize,
}

impl Progress {
    fn read(&mut self, output: &str) {
        for character in output.chars() {
            self.line.push(character);
            if character == '\n' || self.line.ends_with(" ... ") {
                let line = std::mem::take(&mut self.line);
                self.read_line(line.trim_end());
            }
        }
    }

    fn read_line(&mut self, line: &str) {
        if line.starts_with("running ") && line.trim_end_matches('s').ends_with(" test") {
            self.slow.clear();
            self.last_at = Some(Instant::now());
        }
        let Some((_, rest)) = line.split_once("test ") else { return };
        if let Some(name) = rest.strip_suffix(" ...") {
            self.last_name = name.trim_end_matches(" - should panic").to_owned();
            self.slow.remove(&self.last_name);
            self.last_at = Some(Instant::now());
        } else if let Some((name, _)) = rest.split_once(" has been running for over ") {
            self.slow.insert(name.to_owned());
        } else if rest.starts_with("result: ") {
            let ignored = rest.split("; ").find_map(|part| part.strip_suffix(" ignored"));
            self.left_out += ignored.and_then(|count| count.parse().ok()).unwrap_or(0);
        }
    }

    /// Returns the names of the tests that are still running, and restarts the timeout. The names
    /// are right only if no test has finished for a minute.
    fn take_running(&mut self) -> Vec<String> {
        self.last_at = Some(Instant::now());
        if self.slow.is_empty() {
            return vec![self.last_name.clone()];
        }
        Vec::from_iter(std::mem::take(&mut self.slow))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_test_that_has_finished_is_not_reported_as_hung() {
        let mut progress = Progress::default();
        progress.read("running 3 tests\ntest hangs has been running for over 60 seconds\ntest sl");
        progress.read("ow has been running for over 60 seconds\ntest slow ... ok\n");
        assert_eq!(progress.take_running(), ["hangs"]);
    }

    #[test]
    fn ignored_tests_are_summed_over_all_test_programs() {
        let mut progress = Progress::default();
        progress.read(&"test result: ok. 5 passed; 0 failed; 2 ignored; 0 measured\n".repeat(2));
        assert_eq!(progress.left_out, 4);
    }

    #[test]
    fn a_hanging_test_is_named_and_killed_even_if_it_prints_and_ignores_sigterm() {
        let program =
            "trap '' TERM; printf 'test hangs ... '; while echo noise; do sleep 0.1; done";
        let id = std::process::id().to_string();
        let mut cargo = Command::new("sh");
        cargo.args(["-c", r#"sh -c "$0"; true"#, program]).env("HANGS", &id).stderr(Stdio::null());
        let outcome = run(&mut cargo, &format!("HANGS={id}"), Duration::from_secs(1)).unwrap();
        assert!(!outcome.has_passed);
        assert_eq!(outcome.hung[0], "hangs");
    }
}
