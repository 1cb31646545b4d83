//! Runs the commands of `lock` and `watch --exec`, and terminates all their processes when they
//! must stop.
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
use crate::client::interrupts::{Interrupts, terminating_signals};
use crate::failure::Failure;

/// The `argv[0]` that makes this program run as a supervisor.
pub(crate) const NAME: &str = "kv-supervisor";

/// Returns the signals that are passed on to a command, and SIGCHLD.
pub(crate) fn caught_signals() -> Vec<Signal> {
    [
        terminating_signals(),
        vec![Signal::SIGQUIT, Signal::SIGUSR1, Signal::SIGUSR2, Signal::SIGCHLD],
    ]
    .concat()
}

/// An instruction from `kvcli` to the supervisor, sent as a line of JSON.
#[derive(Clone, Copy, Serialize, Deserialize, Debug)]
pub(crate) enum Order {
    /// Sets the time between the request to stop and SIGKILL.
    Grace(Duration),
    /// Sets when to send SIGTERM and SIGKILL, so that no process outlives the command's lock. The
    /// times are those of `since_boot`.
    Deadlines { stop: Duration, kill: Duration },
    /// Forwards a signal to the command. With `stops`, all processes get it, and the grace period
    /// begins.
    Signal { number: i32, is_typed: bool, stops: bool },
}

/// What the supervisor does with its command after forwarding a signal.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum AfterSignal {
    /// The command decides for itself whether to exit.
    LetRun,
    /// The command is killed unless it exits within the grace period.
    Stop,
}

/// The supervisor's report on how its command has exited.
#[derive(Default, Serialize, Deserialize, Debug)]
pub(crate) struct Report {
    /// The command's exit code, or 128 plus the number of the signal that killed it.
    pub(crate) code: u8,
    /// Whether the command was still running at the deadline of its lock, and had to be stopped.
    pub(crate) missed_deadline: bool,
    /// The reason why the command could not be started.
    pub(crate) error: Option<String>,
}

/// A command that runs under a supervisor process. Dropping it stops its processes, and waits for
/// their end.
pub(crate) struct Supervised {
    supervisor: Child,
    orders: Option<PipeWriter>,
    report: PipeReader,
}

impl Supervised {
    /// Starts the command `words` under a supervisor, which gets the orders `first` before all
    /// others. `prepare` sets the command's environment and input. The caller must catch
    /// `caught_signals`.
    ///
    /// # Errors
    ///
    /// `Failure::Local` if the supervisor cannot be started.
    pub(crate) fn start(
        words: &[impl AsRef<OsStr>],
        first: &[Order],
        prepare: impl FnOnce(&mut Command) -> io::Result<()>,
    ) -> Result<Supervised, Failure> {
        let start = || -> io::Result<Supervised> {
            let (inbox, orders) = io::pipe()?;
            let (report, outbox) = io::pipe()?;
            for order in first {
                send(&orders, order)?;
            }
            // Clear close-on-exec, so that the supervisor inherits its ends of the pipes.
            fcntl(&inbox, FcntlArg::F_SETFD(FdFlag::empty()))?;
            fcntl(&outbox, FcntlArg::F_SETFD(FdFlag::empty()))?;
            // This path leads to the same version of the program, even after an upgrade.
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
        if let Some(orders) = &self.orders {
            let _ = send(orders, &order); // the supervisor may have exited
        }
    }

    /// Forwards the signal that has just arrived to the command.
    pub(crate) fn forward_signal(&self, signals: &Interrupts, after: AfterSignal) {
        self.order(Order::Signal {
            number: signals.last() as i32,
            is_typed: signals.was_typed(),
            stops: after == AfterSignal::Stop,
        });
    }

    /// Returns the report if the command has exited, which SIGCHLD announces.
    ///
    /// # Errors
    ///
    /// `Failure::Local` if the supervisor has died without a report.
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

/// Sends an order to the supervisor in one short write, so that it never reads half a line.
fn send(mut pipe: &PipeWriter, order: &Order) -> io::Result<()> {
    pipe.write_all((serde_json::to_string(order)? + "\n").as_bytes())
}
