//! Inspects and signals processes through `/proc` and their ids, so they need not be our children.

use std::io;

use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::time::{ClockId, clock_gettime};
use nix::unistd::Pid;
use procfs::process::Stat;
use serde::{Deserialize, Serialize};

/// A process, identified by its id and its start time, so that a later process with the same id is
/// not mistaken for it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(crate) struct Process {
    pub(crate) pid: i32,
    /// When the process started, on the clock of [`uptime_ms`].
    pub(crate) started_ms: u64,
}

impl Process {
    /// Returns the process with this id, or `None` if it has ended, even if its parent has not
    /// waited for it yet.
    pub(crate) fn find(pid: i32) -> Option<Process> {
        let ticks = stat(pid).filter(|stat| stat.state != 'Z')?.starttime;
        Some(Process { pid, started_ms: ticks * 1000 / procfs::ticks_per_second() })
    }

    pub(crate) fn has_ended(self) -> bool {
        Process::find(self.pid) != Some(self)
    }

    /// Returns whether a signal has stopped the process.
    pub(crate) fn is_stopped(self) -> bool {
        !self.has_ended() && stat(self.pid).is_some_and(|stat| stat.state == 'T')
    }

    /// Sends a signal, and returns false if the process has ended.
    pub(crate) fn signal(self, signal: Signal) -> io::Result<bool> {
        if self.has_ended() {
            return Ok(false);
        }
        match kill(Pid::from_raw(self.pid), signal) {
            Ok(()) => Ok(true),
            Err(Errno::ESRCH) => Ok(false),
            Err(errno) => Err(errno.into()),
        }
    }
}

/// Returns the milliseconds since this machine started. Unlike an `Instant`, they also mean
/// something to other processes, and unlike the wall clock, they never jump back.
pub(crate) fn uptime_ms() -> u64 {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("every Linux has this clock");
    u64::try_from(std::time::Duration::from(now).as_millis()).unwrap_or(u64::MAX)
}

/// Returns the kernel's record of a process, or `None` if there is no such process.
pub(crate) fn stat(pid: i32) -> Option<Stat> {
    procfs::process::Process::new(pid).ok()?.stat().ok()
}

/// Returns all processes that this one can see.
pub(crate) fn all() -> impl Iterator<Item = procfs::process::Process> {
    procfs::process::all_processes().into_iter().flatten().flatten()
}
