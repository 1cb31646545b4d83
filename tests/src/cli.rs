//! A finished command, and assertions about it.

use std::ffi::OsStr;
use std::fmt;
use std::io::Write;
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::wait::repeat;
use crate::{process, programs};

/// Exit code and output of a command.
pub struct CommandOutput {
    line: String,
    /// The exit code; after a signal 128 plus its number, as in a shell.
    pub code: i32,
    pub stdout: Vec<u8>,
    pub stderr: String,
    /// The wall-clock time that the command took.
    pub took: Duration,
}

impl CommandOutput {
    /// Runs a command to its end, with these bytes on stdin.
    ///
    /// # Panics
    ///
    /// Panics if the program cannot be started. A failing exit code is only recorded.
    pub fn run(command: Command, stdin: &[u8]) -> CommandOutput {
        let mut command = command;
        let line = format!("{command:?}");
        command
            .stdin(if stdin.is_empty() { Stdio::null() } else { Stdio::piped() })
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let start = Instant::now();
        // `process::spawn` must fork, which is slow in a process with many threads. A `kvcli` that
        // is left behind ends at its timeout.
        let is_client = std::path::Path::new(command.get_program()).ends_with("kvcli");
        let child = if is_client { command.spawn() } else { process::spawn(command) };
        let mut child = child.unwrap_or_else(|error| panic!("cannot run {line}: {error}"));
        let writer = child.stdin.take().map(|mut pipe| {
            let bytes = stdin.to_owned();
            // The command may end without reading all of it.
            std::thread::spawn(move || drop(pipe.write_all(&bytes)))
        });
        let output = child
            .wait_with_output()
            .unwrap_or_else(|error| panic!("cannot wait for {line}: {error}"));
        if let Some(writer) = writer {
            writer.join().expect("the writer of stdin");
        }
        let code =
            output.status.code().unwrap_or_else(|| 128 + output.status.signal().unwrap_or(0));
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        CommandOutput { line, code, stdout: output.stdout, stderr, took: start.elapsed() }
    }

    /// Checks that standard output contains all these words.
    ///
    /// # Panics
    ///
    /// Panics if one is missing.
    #[track_caller]
    pub fn expect_stdout(self, words: &[&str]) -> CommandOutput {
        for word in words {
            assert!(String::from_utf8_lossy(&self.stdout).contains(word), "no {word:?} in\n{self}");
        }
        self
    }

    /// Runs `kvnode` with `args`, and waits for it to exit.
    ///
    /// # Panics
    ///
    /// Panics if the program cannot be started. A failing exit code is only recorded.
    pub fn kvnode<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> CommandOutput {
        let mut command = programs::command(programs::kvnode());
        command.args(args);
        CommandOutput::run(command, b"")
    }

    /// Runs `kvcli` with `args`, and waits for it to exit.
    ///
    /// # Panics
    ///
    /// Panics if the program cannot be started. A failing exit code is only recorded.
    pub fn kvcli<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> CommandOutput {
        CommandOutput::run(kvcli_command(args), b"")
    }

    /// Repeats a command until it exits with `code` and prints all of `words` on stderr. Use it for
    /// commands with a short timeout, which on a stalled machine may expire too early and give one
    /// of the codes in `early`.
    ///
    /// # Panics
    ///
    /// Panics on any other exit code, and after [`crate::wait::WAIT_MAX`].
    #[track_caller]
    pub fn until(
        code: i32,
        words: &[&str],
        early: &[i32],
        run: impl Fn() -> CommandOutput,
    ) -> CommandOutput {
        repeat(&format!("it ends with {code} and says {words:?}"), || {
            let ran = run();
            assert!(
                ran.code == code || early.contains(&ran.code),
                "expected exit code {code}, or {early:?} for a while\n{ran}"
            );
            if ran.code == code && words.iter().all(|word| ran.contains(word)) {
                Ok(ran)
            } else {
                Err(ran)
            }
        })
    }

    fn contains(&self, word: &str) -> bool {
        self.stderr.to_lowercase().contains(&word.to_lowercase())
    }

    /// Asserts that the command exited with `code`.
    ///
    /// # Panics
    ///
    /// Panics on any other exit code, and shows the output.
    #[track_caller]
    pub fn expect_code(self, code: i32) -> CommandOutput {
        self.expect_one_of(&[code])
    }

    /// Asserts that the command exited with one of `codes`.
    ///
    /// # Panics
    ///
    /// Panics on any other exit code, and shows the output.
    #[track_caller]
    pub fn expect_one_of(self, codes: &[i32]) -> CommandOutput {
        assert!(codes.contains(&self.code), "expected exit code {codes:?}\n{self}");
        self
    }

    /// Asserts that stderr contains all of `words`, in any order and ignoring case.
    ///
    /// # Panics
    ///
    /// Panics if a word is missing, and shows the output.
    #[track_caller]
    pub fn expect_output(self, words: &[&str]) -> CommandOutput {
        for word in words {
            assert!(self.contains(word), "expected the error to say {word:?}\n{self}");
        }
        self
    }
}

impl fmt::Display for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let shown = &self.stdout[..self.stdout.len().min(2000)];
        writeln!(f, "$ {}\nended with {} after {:?}", self.line, self.code, self.took)?;
        write!(
            f,
            "stdout ({} bytes): {}\nstderr: {}",
            self.stdout.len(),
            String::from_utf8_lossy(shown),
            self.stderr
        )
    }
}

impl fmt::Debug for CommandOutput {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The value of `KVCLI_TIMEOUT` for tests that are not about time: on a busy machine an election
/// may take longer than the default.
pub const LONG_TIMEOUT: &str = "60s";

/// Returns a command for `kvcli` with these arguments and, by default, a long timeout.
pub fn kvcli_command<A: AsRef<OsStr>>(args: impl IntoIterator<Item = A>) -> Command {
    let mut command = programs::command(programs::kvcli());
    command.args(args).env("KVCLI_TIMEOUT", LONG_TIMEOUT);
    command
}
