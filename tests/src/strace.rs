//! Traces the system calls of a running node, and injects delays or errors into them.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use nix::sys::signal::Signal;

use crate::process;
use crate::wait::{WAIT_MAX, wait_until};

/// The system calls with which a node syncs, with and without AIO, as a list for `strace`.
pub const SYNC_CALLS: &str = "io_submit,io_getevents,fdatasync,fsync";

/// An `strace` that is attached to a process until it is dropped.
pub struct Strace {
    child: Child,
    output: PathBuf,
}

impl Strace {
    /// Attaches `strace` with `args` to the process `pid`, and returns when that is done. The trace
    /// is written to `output`.
    ///
    /// # Panics
    ///
    /// Panics if `strace` cannot be started, or does not attach within [`WAIT_MAX`].
    pub fn attach(pid: u32, output: &Path, args: &[&str]) -> Strace {
        let said = output.with_extension("stderr");
        let mut command = Command::new("strace");
        command.args(["-f", "-p", &pid.to_string(), "-o"]).arg(output).args(args);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&said).expect("a file"));
        let child = process::spawn(command).expect("strace starts");
        wait_until("strace has attached", WAIT_MAX, || {
            std::fs::read_to_string(&said).is_ok_and(|said| said.contains("attached"))
        });
        Strace { child, output: output.to_owned() }
    }

    /// Detaches, and returns the lines of the trace.
    ///
    /// # Panics
    ///
    /// Panics if the trace file cannot be read.
    pub fn detach(self) -> Vec<String> {
        let output = self.output.clone();
        drop(self);
        lines_of(&output)
    }

    /// Returns the lines of the trace so far; the last may be incomplete.
    ///
    /// # Panics
    ///
    /// Panics if the trace file cannot be read.
    pub fn lines(&self) -> Vec<String> {
        lines_of(&self.output)
    }
}

/// Returns whether a line of a trace shows a successful sync, or a synced write.
pub fn is_sync(line: &str) -> bool {
    let has_any = |words: &[&str]| words.iter().any(|word| line.contains(word));
    has_any(&[" fdatasync(", " fsync("]) && line.ends_with("= 0")
        || has_any(&["IOCB_CMD_FDSYNC", "IOCB_CMD_FSYNC", "RWF_DSYNC"])
}

/// Returns the lines of a trace. An `io_submit` stands where `io_getevents` has reported its
/// success, as if it had blocked until then.
fn lines_of(output: &Path) -> Vec<String> {
    let text = std::fs::read(output).expect("strace's output");
    let mut in_flight = None;
    let mut lines = Vec::new();
    for line in String::from_utf8_lossy(&text).lines() {
        if line.contains(" io_submit(") {
            in_flight = Some(line.to_owned());
        } else if !line.contains(" io_getevents(") {
            lines.push(line.to_owned());
        } else if line.ends_with("= 1") {
            lines.extend(in_flight.take().filter(|_| !line.contains("res=-")));
        }
    }
    lines
}

impl Drop for Strace {
    fn drop(&mut self) {
        // Not SIGKILL: strace must first detach from the process and remove its delays.
        if matches!(self.child.try_wait(), Ok(None)) {
            process::signal(&self.child, Signal::SIGINT);
        }
        let _ = self.child.wait();
    }
}
