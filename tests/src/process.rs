//! Child processes that end with the test, in whatever way it ends.

use std::process::Child;

pub use launcher::spawn;
use nix::sys::signal::Signal;
use procfs::process::Process;

/// Sends a signal to a child that has not been waited for yet.
///
/// # Panics
///
/// Panics if the signal cannot be sent.
pub fn signal(child: &Child, signal: Signal) {
    launcher::signal(child, signal)
        .unwrap_or_else(|error| panic!("cannot send {signal} to {}: {error}", child.id()));
}

/// Returns a memory field of `/proc/PID/status` in KiB, such as `VmRSS:` or `VmHWM:`.
///
/// # Panics
///
/// Panics if the process or the field does not exist.
pub fn memory_kib(pid: u32, field: &str) -> u64 {
    let status = std::fs::read_to_string(format!("/proc/{pid}/status")).expect("a process");
    let line = status.lines().find_map(|line| line.strip_prefix(field)).expect("the field");
    line.split_whitespace().next().and_then(|number| number.parse().ok()).expect("a number")
}

/// Returns all processes that this one can see.
///
/// # Panics
///
/// Panics if `/proc` cannot be read.
pub fn all() -> impl Iterator<Item = Process> {
    procfs::process::all_processes().expect("/proc").flatten()
}

/// Returns the arguments of each process, beginning with its program.
pub fn command_lines() -> impl Iterator<Item = Vec<String>> {
    all().filter_map(|process| process.cmdline().ok())
}
