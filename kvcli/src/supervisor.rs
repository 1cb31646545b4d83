//! Runs the commands of `lock` and `watch --exec`, and ends all their processes when that is due.
//!
//! ```text
//! kvcli  -- orders ->  supervisor  ->  command  ->  its descendants
//!        <- report --
//! ```
//!
//! The supervisor is a second process of this program. It adopts orphans, so no descendant escapes
//! it. It knows the deadlines of the lock and sees the end of its pipe, so it also acts if `kvcli`
//! is paused or killed.

mod descendants; // finds and signals processes
mod process; // the supervisor itself

use std::ffi::OsStr;
use std::io::{self, PipeReader, PipeWriter, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::Context as _;
use nix::fcntl::{FcntlArg, FdFlag, fcntl};
use nix::sys::signal::Signal;
use serde::{Deserialize, Serialize};

pub(crate) use self::process::main;
use crate::calls::interrupts::{Interrupts, ending_signals};
use crate::failure::Failure;

/// The program name under which this program is a supervisor.
pub(crate) const NAME: &str = "kv-supervisor";

/// The signals that are passed on to a command, and SIGCHLD.
pub(crate) fn caught_signals() -> Vec<Signal> {
    [ending_signals(), vec![Signal::SIGQUIT, Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGCHLD]]
        .concat()
}

/// Each is a line of JSON.
#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
pub(crate) enum Order {
    /// The time between the request to stop and SIGKILL.
    Grace(Duration),
    /// The command runs under a lock, which none of its processes may outlive. The times are those
    /// of `since_boot`.
    Deadlines { stop: Duration, kill: Duration },
    /// Passes a signal on. With `stops`, all processes get it, and the grace period begins.
    Signal { number: i32, is_typed: bool, stops: bool },
}

/// How a command has ended.
#[derive(Default, Serialize, Deserialize, Debug)]
pub(crate) struct Report {
    /// As a shell reports it.
    pub(crate) code: u8,
    /// It was stopped at a deadline.
    pub(crate) is_late: bool,
    /// Why it could not be started.
    pub(crate) error: Option<String>,
}

/// A command that runs. Dropping it stops its processes, and waits for their end.
pub(crate) struct Supervised {
    supervisor: Child,
    orders: Option<PipeWriter>,
    report: PipeReader,
}

impl Supervised {
    /// `prepare` sets the command's environment and input. The caller must catch `caught_signals`.
    pub(crate) fn start(
        words: &[impl AsRef<OsStr>],
        first: &[Order],
        prepare: impl FnOnce(&mut Command) -> io::Result<()>,
    ) -> Result<Supervised, Failure> {
        let start = || -> io::Result<Supervised> {
            let ((inbox, orders), (report, outbox)) = (io::pipe()?, io::pipe()?);
            first.iter().try_for_each(|order| send(&orders, order))?;
            fcntl(&inbox, FcntlArg::F_SETFD(FdFlag::empty()))?;
            fcntl(&outbox, FcntlArg::F_SETFD(FdFlag::empty()))?;
            // the same version, even after an upgrade
            let mut command = Command::new("/proc/self/exe");
            command
                .arg0(NAME)
                .args([inbox.as_raw_fd(), outbox.as_raw_fd()].map(|number| number.to_string()))
                .args(words);
            prepare(&mut command)?;
            Ok(Supervised { supervisor: command.spawn()?, orders: Some(orders), report })
        };
        start()
            .context("cannot start the supervisor of the command from /proc/self/exe")
            .map_err(Failure::Local)
    }

    pub(crate) fn order(&self, order: Order) {
        self.orders.iter().for_each(|orders| drop(send(orders, &order))); // it may have ended
    }

    /// Passes on the signal that has just arrived.
    pub(crate) fn pass_on(&self, signals: &Interrupts, stops: bool) {
        self.order(Order::Signal {
            number: signals.last() as i32,
            is_typed: signals.was_typed(),
            stops,
        });
    }

    /// Returns the report once the command has ended, which SIGCHLD announces.
    pub(crate) fn ended(&mut self) -> Result<Option<Report>, Failure> {
        let Some(status) = self
            .supervisor
            .try_wait()
            .context("cannot wait for the command")
            .map_err(Failure::Local)?
        else {
            return Ok(None);
        };
        let lost = || {
            format!(
                "the supervisor has ended with {}: processes of the command may still run",
                launcher::describe_exit(status)
            )
        };
        serde_json::from_reader(&self.report)
            .ok()
            .map(Some)
            .with_context(lost)
            .map_err(Failure::Local)
    }
}

impl Drop for Supervised {
    fn drop(&mut self) {
        self.orders = None;
        let _ = self.supervisor.wait();
    }
}

/// One short write, so that the reader never sees half a line.
fn send(mut pipe: &PipeWriter, order: &Order) -> io::Result<()> {
    pipe.write_all((serde_json::to_string(order)? + "\n").as_bytes())
}
